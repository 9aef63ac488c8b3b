//! Which sources and sinks are the same after an edit, and what descriptions hold.

use crate::summary;

use holdfast_dataflow::compatibility::{Comparison, JobDescription, compare};
use holdfast_dataflow::graph::JobGraph;
use holdfast_worker::testing::TestHarness;

const SCRIPT: &str = "
CREATE TABLE orders (k INT, a INT) WITH ('connector' = 'kafka', 'topic' = 'one', 'format' = 'json', 'fed' = 'append',
  'properties.bootstrap.servers' = 'here:9092', 'properties.sasl.password' = 'hunter2');
CREATE TABLE totals (k INT, v INT) WITH ('connector' = 'filesystem', 'path' = '/out');
INSERT INTO totals SELECT k, SUM(a) FROM orders GROUP BY k";

fn plan(script: &str) -> JobGraph {
    TestHarness::new("", 0).plan(script).unwrap()
}

fn edited(old: &str, replacements: &[(&str, &str)]) -> Comparison {
    let new = replacements
        .iter()
        .fold(old.to_owned(), |script, (from, to)| script.replace(from, to));
    compare(&JobDescription::of(&plan(old)), &plan(&new), false)
}

#[test]
fn positions_stay_with_their_topic() {
    let lost = "Source: orders starts empty, GroupAggregate starts empty, Sink: totals kept!, Source: orders dropped!, \
                GroupAggregate dropped!";
    let cases: [(&[(&str, &str)], &str); 8] = [
        (&[("here:9092", "there:9093"), ("hunter2", "hunter3")], ""),
        (&[("orders", "purchases"), ("totals", "sums")], ""),
        (
            &[("(k INT, a INT)", "(note STRING, a INT, k INT, twice AS 2 * a)")],
            "",
        ),
        (&[("'one'", "'two;one'")], ""),
        (&[("'/out'", "'file:///out/'")], ""),
        (&[("'one'", "'two'")], lost),
        (
            &[("'/out'", "'/elsewhere'")],
            "Sink: totals filled, Sink: totals dropped",
        ),
        (
            &[("a INT)", "b INT)"), ("SUM(a)", "SUM(b)")],
            "SUM(b) starts empty, Sink: totals kept!, SUM(a) dropped!",
        ),
    ];
    for (replacements, report) in cases {
        let comparison = edited(SCRIPT, replacements);
        assert_eq!(summary(&comparison.report), report, "{replacements:?}");
        assert_eq!(comparison.report.refusal(false).is_some(), report.contains('!'));
        assert_eq!(comparison.report.refusal(true), None);
    }
    let renamed = edited(
        &SCRIPT.replace("json", "csv"),
        &[("a INT)", "b INT)"), ("SUM(a)", "SUM(b)")],
    );
    assert_eq!(summary(&renamed.report), "");
    assert!(edited(SCRIPT, &[]).is_identical);
}

#[test]
fn a_sink_commits_under_its_new_uid() {
    let sink_of = |script: &str| plan(script).sinks().next().unwrap().0;
    let mapping = edited(SCRIPT, &[("here", "there")]).mapping;
    assert_eq!(
        mapping.sink_uid(&sink_of(SCRIPT)),
        Some(sink_of(&SCRIPT.replace("here", "there")))
    );
    assert_eq!(
        edited(SCRIPT, &[("/out", "/elsewhere")])
            .mapping
            .sink_uid(&sink_of(SCRIPT)),
        None
    );
}

#[test]
fn a_description_has_no_options() {
    let stored = String::from_utf8(JobDescription::of(&plan(SCRIPT)).encode()).unwrap();
    assert!(
        ["hunter2", "here", "/out"]
            .iter()
            .all(|option| !stored.contains(option)),
        "{stored}"
    );
    assert!(stored.len() < 3000, "{stored}");
}

#[test]
fn a_checkpoint_without_a_description_matches_by_uid() {
    let stored = JobDescription::of_identities(plan(SCRIPT).identities());
    assert!(compare(&stored, &plan(SCRIPT), false).is_identical);
    let report = compare(&stored, &plan(&SCRIPT.replace("SUM(a)", "MAX(a)")), false).report;
    assert_eq!(
        summary(&report),
        "GroupAggregate starts empty, group-aggregate dropped!"
    );
    assert_eq!(report.warnings.len(), 1);
}
