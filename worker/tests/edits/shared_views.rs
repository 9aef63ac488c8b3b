//! Updates that add a sink to a view, or remove one.

use crate::{TABLES, feed, output, restart, started, summary};
use holdfast_common::config::options::{PLAN_DISABLED_RULES, PLAN_HELD_FILTERS};
use holdfast_dataflow::compatibility::{JobDescription, StateReport, compare, held_filters};
use holdfast_worker::testing::TestHarness;

const DEFINITIONS: &str = "
CREATE TABLE o1 (name STRING, v BIGINT) ROWS('', 'path' = '/o1');
CREATE TABLE o2 (name STRING, v BIGINT) ROWS('', 'path' = '/o2');
CREATE VIEW pairs AS SELECT a, b, x FROM t JOIN u ON t.k = u.k;
CREATE VIEW totals AS SELECT k, COUNT(*) AS n FROM t GROUP BY k;
";
const ALL: &str = "o1 SELECT 'all', a FROM pairs";
const SOME: &str = "o2 SELECT 'some', b FROM pairs WHERE x > 5";

fn script(inserts: &[&str]) -> String {
    let inserts: String = inserts
        .iter()
        .map(|insert| format!("INSERT INTO {insert};"))
        .collect();
    format!("{DEFINITIONS} EXECUTE STATEMENT SET BEGIN {inserts} END;")
}

fn description(job: &TestHarness, inserts: &[&str]) -> JobDescription {
    JobDescription::of(&job.plan(&format!("{TABLES}{}", script(inserts))).unwrap())
}

fn joins(description: &JobDescription) -> usize {
    description
        .operators
        .iter()
        .filter(|operator| operator.kind() == "join")
        .count()
}

fn losses(job: &TestHarness, stored: &JobDescription, inserts: &[&str]) -> usize {
    let planned = job.plan(&format!("{TABLES}{}", script(inserts))).unwrap();
    compare(stored, &planned, false).report.loss_count()
}

/// The job's settings may have changed since it took the checkpoint that `stored` describes.
fn update(job: &mut TestHarness, stored: &JobDescription, inserts: &[&str]) -> StateReport {
    let script = format!("{TABLES}{}", script(inserts));
    let report = job
        .update_by(&script, |_, planned| compare(stored, planned, false))
        .unwrap();
    assert_eq!(report.loss_count(), 0, "{}", summary(&report));
    restart(job);
    report
}

/// A job whose join has one row of `u` on each side of the filter.
fn joining(inserts: &[&str]) -> (TestHarness, JobDescription) {
    let mut job = started(&script(inserts), 0);
    feed(&mut job, "u: 1 3 low, 1 9 high");
    job.checkpoint().unwrap();
    let stored = description(&job, inserts);
    (job, stored)
}

#[test]
fn the_remaining_sink_keeps_the_state_of_the_view() {
    let (mut job, stored) = joining(&[ALL, SOME]);
    assert_eq!(joins(&stored), 1);
    update(&mut job, &stored, &[ALL]);
    assert_eq!(output(&mut job, "t: 1 10 20 0"), "+I all 10, +I all 10");
}

#[test]
fn a_held_filter_stays_after_the_view_when_its_sink_is_the_last_one() {
    let (mut job, stored) = joining(&[ALL, SOME]);
    // In the join's input, the filter would not apply to the stored row that fails it.
    assert!(losses(&job, &stored, &[SOME]) > 0);
    let held = held_filters(&stored);
    assert_eq!(held.len(), 1);
    job.settings
        .set(PLAN_HELD_FILTERS.info.key, held.first().unwrap())
        .unwrap();
    assert_eq!(held_filters(&description(&job, &[SOME])), held);
    update(&mut job, &stored, &[SOME]);
    assert_eq!(output(&mut job, "t: 1 10 20 0"), "+I some 20");
}

#[test]
fn an_added_sink_that_needs_dropped_rows_gets_operators_of_its_own() {
    let (mut job, stored) = joining(&[SOME]);
    assert!(losses(&job, &stored, &[ALL, SOME]) > 0);
    job.settings
        .set(PLAN_DISABLED_RULES.info.key, "shared-views")
        .unwrap();
    assert_eq!(joins(&description(&job, &[ALL, SOME])), 2);
    update(&mut job, &stored, &[ALL, SOME]);
    assert_eq!(output(&mut job, "t: 1 10 20 0"), "+I some 20");
}

#[test]
fn an_added_sink_gets_no_null_for_a_column_that_the_stored_rows_lack() {
    let other = "o2 SELECT 'other', x FROM pairs";
    let (mut job, stored) = joining(&[ALL]);
    assert_eq!(
        losses(&job, &stored, &[ALL, "o2 SELECT 'other', a FROM pairs"]),
        0
    );
    assert_eq!(losses(&job, &stored, &[ALL, other]), 1);
    job.settings
        .set(PLAN_DISABLED_RULES.info.key, "shared-views")
        .unwrap();
    update(&mut job, &stored, &[ALL, other]);
    assert_eq!(
        output(&mut job, "t: 1 10 20 0; u: 1 4 new"),
        "+I all 10, +I all 10, +I all 10, +I other 4"
    );
}

#[test]
fn an_added_sink_with_a_filter_is_backfilled_from_the_view() {
    let all = "o1 SELECT CAST(k AS STRING), n FROM totals";
    let mut job = started(&script(&[all]), 0);
    feed(&mut job, "t: 1 0 0 0, 2 0 0 0, 2 0 0 0");
    job.checkpoint().unwrap();
    let stored = description(&job, &[all]);
    update(
        &mut job,
        &stored,
        &[all, "o2 SELECT 'second', n FROM totals WHERE k = 2"],
    );
    assert_eq!(output(&mut job, ""), "+I second 2");
}

#[test]
fn sinks_that_shared_a_view_each_keep_its_state_without_the_rule() {
    let other = "o2 SELECT 'other', x FROM pairs";
    let (mut job, stored) = joining(&[ALL, other]);
    job.settings
        .set(PLAN_DISABLED_RULES.info.key, "shared-views")
        .unwrap();
    update(&mut job, &stored, &[ALL, other]);
    assert_eq!(
        output(&mut job, "t: 1 10 20 0"),
        "+I all 10, +I all 10, +I other 3, +I other 9"
    );
}

#[test]
fn a_job_without_the_rule_does_not_get_it_at_the_cost_of_a_join() {
    let mut job = TestHarness::new("", 0);
    job.settings
        .set(PLAN_DISABLED_RULES.info.key, "shared-views")
        .unwrap();
    let stored = description(&job, &[ALL, SOME]);
    assert_eq!((joins(&stored), losses(&job, &stored, &[ALL, SOME])), (2, 0));
    assert!(losses(&TestHarness::new("", 0), &stored, &[ALL, SOME]) > 0);
}

#[test]
fn a_late_row_of_a_shared_window_counts_once() {
    let script = format!(
        "{DEFINITIONS} CREATE VIEW w AS SELECT k, COUNT(*) AS n, MAX(a) AS top
         FROM TABLE(TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '10' SECOND)) GROUP BY k, window_start, window_end;
         EXECUTE STATEMENT SET BEGIN
           INSERT INTO o1 SELECT 'count', n FROM w; INSERT INTO o2 SELECT 'top', top FROM w WHERE k = 1;
         END;"
    );
    let mut job = started(&script, 0);
    assert_eq!(
        output(&mut job, "t: 1 7 0 1; t: 1 0 0 500; t: 1 8 0 2"),
        "+I count 1, +I top 7"
    );
    assert_eq!(
        job.reports()
            .iter()
            .map(|report| report.late_records_dropped)
            .sum::<u64>(),
        1
    );
}
