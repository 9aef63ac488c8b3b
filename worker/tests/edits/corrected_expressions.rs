//! Jobs from before 0.4.0 block at a retraction that passes a corrected expression. The script has `$` in that expression's
//! place, and another constant stands for the expression as the earlier release has planned it.

use crate::{TABLES, feed, output, restart, summary};
use holdfast_common::config::options::PLAN_LEVEL;
use holdfast_dataflow::adopt::adopted_uids;
use holdfast_dataflow::compatibility::{CompareOptions, JobDescription, compare_with};
use holdfast_worker::testing::TestHarness;

const OTHER_TABLES: &str = "
CREATE TABLE computed (k INT, a INT, c AS a / $) ROWS('', 'fed' = 'retract');
CREATE TABLE changes (k INT, a INT, c AS a / $, PRIMARY KEY (k) NOT ENFORCED) ROWS('', 'fed' = 'upsert');
CREATE TABLE o (k INT, v BIGINT, PRIMARY KEY (k) NOT ENFORCED) ROWS('', 'path' = '/o');
";
const GROUPS: &str = "INSERT INTO o SELECT k / $, COUNT(*) FROM r GROUP BY k / $";

fn former(query: &str) -> String {
    format!("{TABLES}{OTHER_TABLES}{query}").replace('$', "2")
}

fn corrected(query: &str) -> String {
    format!("{TABLES}{OTHER_TABLES}{query}").replace('$', "3")
}

fn job_of_level(level: u32, query: &str) -> TestHarness {
    let mut job = TestHarness::new(&former(query), 0);
    job.settings.set(PLAN_LEVEL.info.key, &level.to_string()).unwrap();
    job
}

/// The job's description at its first restart after the upgrade, as a checkpoint stores it.
fn upgraded(job: &TestHarness, query: &str) -> JobDescription {
    let [stored, planned] = [former(query), corrected(query)].map(|script| job.plan(&script).unwrap());
    let mut description = JobDescription::of(&planned);
    description.adopt(&adopted_uids(&stored.identities(), &planned.identities(), |_| true).unwrap());
    JobDescription::decode(&description.encode()).unwrap()
}

/// A job that has stored `rows` before the upgrade, and was updated with its unchanged script after it.
fn updated(query: &str, rows: &str) -> TestHarness {
    let mut job = job_of_level(2, query);
    restart(&mut job);
    feed(&mut job, rows);
    job.checkpoint().unwrap();
    let stored = upgraded(&job, query);
    let report = job.update_by(&corrected(query), |_, planned| {
        compare_with(&stored, planned, false, &CompareOptions::default())
    });
    let report = report.unwrap();
    assert_eq!(summary(&report), "", "{query}");
    assert!(
        report.warnings.concat().contains("before its correction"),
        "{report:?}"
    );
    restart(&mut job);
    job
}

#[test]
fn only_a_correction_that_retractions_depend_on_counts() {
    for (query, expected) in [
        (GROUPS, "group-aggregate"),
        ("SELECT k, a / $ FROM r", "sink"),
        ("SELECT COUNT(*) FROM r WHERE a / $ > 1", "group-aggregate"),
        ("SELECT c, COUNT(*) + 1 FROM computed GROUP BY c", "source"),
        ("SELECT r.a, x FROM r JOIN u ON r.k = u.k AND r.a / $ > x", "join"),
        // The second correction is found behind the first, whose rows are append-only.
        (
            "SELECT g, COUNT(*) / $ FROM (SELECT k / $ AS g FROM t) GROUP BY g",
            "sink",
        ),
        (
            "SELECT g, COUNT(*) + 1 FROM (SELECT k / $ AS g FROM t) GROUP BY g",
            "",
        ),
        (
            "SELECT r.a + 1, x FROM r JOIN (SELECT k, x FROM u WHERE x > 1) v ON r.k = v.k",
            "",
        ),
        // The column is unused, is retracted from the state of a ChangelogNormalize, or is replaced by its key.
        ("SELECT k, SUM(a) + 1 FROM computed GROUP BY k", ""),
        ("SELECT c, COUNT(*) FROM changes GROUP BY c", ""),
        ("INSERT INTO o SELECT k, COUNT(*) / $ FROM t GROUP BY k", ""),
    ] {
        let description = upgraded(&job_of_level(2, query), query);
        let uids = description.corrected_uids();
        let kinds = Vec::from_iter(uids.iter().map(|uid| uid.rsplit_once('-').unwrap().0));
        assert_eq!(kinds.join(" "), expected, "{query}");
    }
}

#[test]
fn later_releases_have_fewer_corrections() {
    let times = "SELECT COUNT(*) FROM r GROUP BY CAST(CAST(a / $ AS STRING) AS TIME(0))";
    for (level, query, is_corrected) in [(3, times, true), (3, GROUPS, false), (4, times, false)] {
        let uids = upgraded(&job_of_level(level, query), query).corrected_uids();
        assert_eq!(!uids.is_empty(), is_corrected, "{level}: {query}");
    }
}

#[test]
fn the_first_retraction_blocks_before_any_output_and_one_acceptance_covers_all() {
    let filtered = "INSERT INTO o SELECT b, COUNT(*) FROM r WHERE k / $ > 1 GROUP BY b";
    let of_source = "INSERT INTO o SELECT c, COUNT(*) FROM computed GROUP BY c";
    for (query, table, rows, inserted, retracted) in [
        // Today's expression would retract the row from the group of the first one.
        (
            GROUPS,
            "r",
            "+I 2 0 0, +I 4 0 0, +I 30 0 0",
            "+I 9 0 0",
            ["-D 4 0 0", "-D 30 0 0"],
        ),
        (
            filtered,
            "r",
            "+I 4 0 0, +I 5 0 0",
            "+I 9 0 0",
            ["-D 4 0 0", "-D 5 0 0"],
        ),
        (
            of_source,
            "computed",
            "+I 1 2, +I 2 4, +I 3 30",
            "+I 4 9",
            ["-D 2 4", "-D 3 30"],
        ),
    ] {
        let mut job = updated(query, &format!("{table}: {rows}"));
        assert_ne!(output(&mut job, &format!("{table}: {inserted}")), "", "{query}");
        // A second update keeps the guard.
        job.update(&corrected(query), false).unwrap();
        restart(&mut job);
        job.tables.take_written();
        job.tables.feed(table, retracted[0]);
        let error = job.rest().unwrap_err();
        assert!(
            error
                .to_string()
                .contains("FILE --reset-state --allow-non-restored-state`"),
            "{error}"
        );
        assert_eq!(job.tables.take_written(), [""; 0], "{query}");

        job.accept(&error).unwrap();
        restart(&mut job);
        output(&mut job, &format!("{table}: {}", retracted[1]));
    }
}

#[test]
fn a_reset_removes_the_guard() {
    for query in [GROUPS, "SELECT k, a / $ FROM r"] {
        let mut job = updated(query, "r: +I 4 4 0");
        job.checkpoint().unwrap();
        let options = CompareOptions {
            resets_state: true,
            ..CompareOptions::default()
        };
        job.update_by(&corrected(query), |stored, planned| {
            assert_eq!(stored.corrected_uids().len(), 1, "{query}");
            compare_with(stored, planned, false, &options)
        })
        .unwrap();
        restart(&mut job);
        output(&mut job, "r: -D 4 4 0");
    }
}
