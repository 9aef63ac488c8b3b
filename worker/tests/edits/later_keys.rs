//! The keys that an upsert table has got after the restored state, or from an update that fails.

use crate::{TABLES, feed, restart, started};
use holdfast_common::JobId;
use holdfast_dataflow::compatibility::{
    Comparison, JobDescription, LaterKeys, LaterOutput, ReplacedLocation, ReplacedState, StateMapping,
    StateReport, compare, on_fallback, rewind, rewind_again, shared_sinks,
};
use holdfast_dataflow::graph::JobGraph;
use holdfast_dataflow::warnings::KEPT_KEYS;
use holdfast_worker::testing::tables::fold;
use holdfast_worker::testing::{TestBackend, TestHarness, TestSavepoint};
use std::sync::Arc;

/// Each table has the key `(k, n)`.
const SINKS: &str = "
CREATE TABLE p (k INT, n BIGINT, v BIGINT, PRIMARY KEY (k, n) NOT ENFORCED) ROWS('', 'path' = '/p', 'writes-at-once' = '');
CREATE TABLE q (k INT, n BIGINT, v BIGINT, PRIMARY KEY (k, n) NOT ENFORCED) ROWS('', 'path' = '/q', 'writes-at-once' = '');
";
const SUMS: &str = "SELECT k, b, SUM(a) FROM t GROUP BY k, b";

fn script(query: &str) -> String {
    format!("{SINKS}EXECUTE STATEMENT SET BEGIN INSERT INTO p {query}; END;")
}

fn having(least: u32) -> String {
    format!("{SUMS} HAVING SUM(a) > {least}")
}

fn top(count: u32) -> String {
    format!(
        "SELECT k, n, a FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY k ORDER BY a DESC) n FROM t) WHERE n <= {count}"
    )
}

/// `count` rows for each of `t` and `up`, with keys below `keys`. No two rows of `t` tie.
fn rows(job: &TestHarness, first: usize, count: usize, keys: usize) -> String {
    let append = |a: usize| format!("{} {a} {} 0", job.below(keys), job.below(3));
    let change = |a: usize| {
        let kind = if job.below(4) == 0 { "-D" } else { "+U" };
        format!("{kind} {} {a} {}", job.below(keys), job.below(3))
    };
    let appended: Vec<String> = (first..first + count).map(append).collect();
    let changed: Vec<String> = (first..first + count).map(change).collect();
    format!("t: {}; up: {}", appended.join(", "), changed.join(", "))
}

/// Adds what the job writes by itself to `written`. Returns the table, which has the rows of failed attempts too.
fn table(job: &mut TestHarness, written: &mut Vec<String>) -> Vec<String> {
    job.rest().unwrap();
    job.checkpoint().unwrap();
    job.rest().unwrap();
    written.extend(job.tables.take_written());
    fold(written, Some(2)).unwrap()
}

/// The table of a job that has read only these rows.
fn undisturbed(query: &str, inputs: &[&str]) -> Vec<String> {
    let mut job = started(&script(query), 0);
    inputs.iter().for_each(|rows| feed(&mut job, rows));
    table(&mut job, &mut Vec::new())
}

fn rewound(stored: &JobDescription, planned: &JobGraph, keys: LaterKeys) -> Comparison {
    let output = LaterOutput {
        job: JobId(7),
        is_certain: true,
        keys,
    };
    let sinks = shared_sinks(stored, planned).into_keys();
    let later = sinks.map(|sink| (sink, output.clone())).collect();
    let mut comparison = compare(stored, planned, false);
    rewind(&mut comparison, planned, &later);
    comparison
}

fn keys_in(last: &TestSavepoint) -> LaterKeys {
    LaterKeys {
        state: Some(ReplacedState {
            description: Arc::new(last.description.clone()),
            location: None,
        }),
        unknown: None,
    }
}

/// A job that has gone on after a savepoint, and has been stopped. The later rows are gone from its input.
struct StoppedJob {
    job: TestHarness,
    written: Vec<String>,
    rows_before: String,
    savepoint: TestSavepoint,
    last: TestSavepoint,
}

impl StoppedJob {
    /// It runs `first` until the savepoint, and `second` afterwards.
    fn new(first: &str, second: &str, seed: u64) -> Self {
        let mut job = started(first, seed);
        let (rows_before, rows_after) = (rows(&job, 0, 12, 5), rows(&job, 12, 30, 9));
        let mut written = Vec::new();
        feed(&mut job, &rows_before);
        table(&mut job, &mut written);
        let savepoint = job.savepoint().unwrap();
        job.update(&format!("{TABLES}{second}"), false).unwrap();
        restart(&mut job);
        feed(&mut job, &rows_after);
        table(&mut job, &mut written);
        let last = job.savepoint().unwrap();
        job.tables.truncate("t", 12);
        job.tables.truncate("up", 12);
        Self {
            job,
            written,
            rows_before,
            savepoint,
            last,
        }
    }

    fn restore_by(
        &mut self,
        script: &str,
        comparison: impl FnOnce(&JobDescription, &JobGraph) -> Comparison,
    ) -> StateReport {
        let script = format!("{TABLES}{script}");
        let report = self
            .job
            .restore(&self.savepoint, Some(&self.last), &script, comparison);
        restart(&mut self.job);
        report.unwrap()
    }

    fn restore(&mut self, script: &str) -> StateReport {
        let keys = keys_in(&self.last);
        self.restore_by(script, |stored, planned| rewound(stored, planned, keys))
    }

    /// As [`Self::restore`] of a job whose last state is at a location, and is lost.
    fn restore_past_loss(&mut self, script: &str) {
        let mut keys = keys_in(&self.last);
        keys.state.as_mut().unwrap().location = Some(ReplacedLocation::default());
        let comparison = |stored: &JobDescription, planned: &JobGraph| rewound(stored, planned, keys);
        let script = format!("{TABLES}{script}");
        self.job
            .restore(&self.savepoint, Some(&self.last), &script, comparison)
            .unwrap();
        let started = self.job.start(2, TestBackend::Named("hashmap"));
        let error = started.and_then(|()| self.job.rest()).unwrap_err();
        self.job.accept(&error).unwrap();
        restart(&mut self.job);
    }

    fn table(&mut self) -> Vec<String> {
        table(&mut self.job, &mut self.written)
    }

    fn warning(&self) -> String {
        let mut warnings = self.job.warnings().into_iter();
        let found = warnings.find(|warning| warning.what == KEPT_KEYS);
        found.map(|warning| warning.example).unwrap_or_default()
    }
}

/// The scripts before the savepoint, after it, and of the restore. Attempts die during the restore.
fn is_exact_after_restore(first: &str, second: &str, third: &str) {
    let mut has_deleted = false;
    for seed in 0..6 {
        let case = format!("{first} / {second} / {third}, seed {seed}");
        let mut stopped = StoppedJob::new(&script(first), &script(second), seed);
        let report = stopped.restore(&script(third));
        assert_eq!(report.warnings, [""; 0], "{case}");
        assert!(
            !report.refusal(false).unwrap_or_default().contains("keep keys"),
            "{case}"
        );
        for _ in 0..seed % 3 {
            (0..stopped.job.below(12)).for_each(|_| stopped.job.step().unwrap());
            restart(&mut stopped.job);
        }
        let restored = stopped.written.len();
        assert_eq!(
            stopped.table(),
            undisturbed(third, &[&stopped.rows_before]),
            "{case}"
        );
        has_deleted |= stopped.written[restored..]
            .iter()
            .any(|change| change.starts_with("-D"));

        let next = rows(&stopped.job, 50, 10, 9);
        restart(&mut stopped.job);
        feed(&mut stopped.job, &next);
        assert_eq!(
            stopped.table(),
            undisturbed(third, &[&stopped.rows_before, &next]),
            "{case}"
        );
        assert_eq!(stopped.warning(), "", "{case}");
    }
    assert!(has_deleted, "{first} / {second} / {third}");
}

#[test]
fn a_restore_leaves_the_table_that_the_savepoint_had() {
    for query in [
        SUMS,
        &having(5),
        &top(3),
        "SELECT k, 0, SUM(a) / COUNT(*) FROM t GROUP BY k",
        "SELECT k, 0, a FROM t QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY a DESC) = 1",
        "SELECT a, 0, k FROM t QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY a DESC) <= 2",
        "SELECT t.a, 0, up.a FROM t JOIN up ON t.k = up.k",
        "SELECT t.a, 0, up.a FROM t LEFT JOIN up ON t.k = up.k",
        "SELECT a, 0, k FROM t WHERE NOT EXISTS (SELECT 1 FROM up WHERE up.k = t.k)",
        "SELECT k, 0, a FROM up WHERE b > 0",
        "SELECT a, b, SUM(k) FROM up GROUP BY a, b",
        "SELECT k, 0, SUM(a) FROM t GROUP BY k UNION ALL SELECT k, 1, a FROM up",
    ] {
        is_exact_after_restore(query, query, query);
    }
}

#[test]
fn a_restore_deletes_the_keys_of_a_mistaken_update() {
    let filtered = "SELECT k, b, SUM(a) FROM t WHERE k < 3 OR a < 12 GROUP BY k, b";
    for (right, mistaken) in [
        (SUMS, "SELECT k, b, SUM(a) * 100 FROM t GROUP BY k, b"),
        (SUMS, "SELECT k, b, MAX(a) FROM t GROUP BY k, b"),
        (SUMS, "SELECT a, b, SUM(k) FROM t GROUP BY a, b"),
        (filtered, SUMS),
        (&having(8), &having(2)),
        (&top(2), &top(4)),
    ] {
        is_exact_after_restore(right, mistaken, right);
    }
}

#[test]
fn operators_of_different_kinds_compare_their_keys() {
    is_exact_after_restore(&having(8), SUMS, &having(8));
    is_exact_after_restore(SUMS, &having(8), SUMS);
}

#[test]
fn a_corrected_script_deletes_later_keys_after_its_backfill() {
    is_exact_after_restore(&having(2), &having(2), &having(8));
    is_exact_after_restore(&having(8), &having(8), &having(2));
    is_exact_after_restore(SUMS, SUMS, &having(8));
}

#[test]
fn a_row_that_has_failed_the_filter_may_be_that_of_another_writer() {
    let copies = script("SELECT k, 0, a FROM up WHERE b > 0");
    let mut job = started(&copies, 1);
    feed(&mut job, "up: +U 1 10 1");
    table(&mut job, &mut Vec::new());
    let savepoint = job.savepoint().unwrap();
    feed(&mut job, "up: +U 2 20 1, +U 3 30 0");
    table(&mut job, &mut Vec::new());
    let last = job.savepoint().unwrap();
    job.tables.truncate("up", 1);
    let comparison = |stored: &JobDescription, planned: &JobGraph| rewound(stored, planned, keys_in(&last));
    job.restore(&savepoint, Some(&last), &format!("{TABLES}{copies}"), comparison)
        .unwrap();
    restart(&mut job);
    let mut written = ["+I 1 0 10", "+I 2 0 20", "+I 3 0 99"]
        .map(str::to_owned)
        .to_vec();
    assert_eq!(table(&mut job, &mut written), ["1 0 10", "3 0 99"]);
}

#[test]
fn a_sink_that_finds_rows_by_their_values_gets_the_later_values() {
    let by_value = |query: &str| script(query).replace("'/p',", "'/p', 'needs-old-rows' = '',");
    let doubled = "SELECT k, b, 2 * SUM(a) FROM t GROUP BY k, b";
    for query in [doubled, &having(5)] {
        let mut stopped = StoppedJob::new(&by_value(query), &by_value(query), 1);
        assert_eq!(stopped.restore(&by_value(query)).warnings, [""; 0]);
        let (before, restored) = (fold(&stopped.written, Some(2)).unwrap(), stopped.written.len());
        assert_eq!(stopped.table(), undisturbed(query, &[&stopped.rows_before]));
        let mut retractions = stopped.written[restored..]
            .iter()
            .filter(|change| change.starts_with('-'));
        assert!(
            retractions.all(|change| before.iter().any(|row| *row == change[3..])),
            "{query}"
        );
    }
    let mut stopped = StoppedJob::new(&by_value(SUMS), &by_value(doubled), 1);
    assert!(
        stopped
            .restore(&by_value(SUMS))
            .warnings
            .concat()
            .contains("another query")
    );
}

#[test]
fn each_table_of_a_shared_operator_loses_its_own_later_keys() {
    let both = format!("{SUMS}; INSERT INTO q SELECT k, b + 10, SUM(a) FROM t GROUP BY k, b");
    is_exact_after_restore(&both, &both, &both);
}

#[test]
fn keys_that_cannot_be_deleted_are_a_loss_in_the_report_and_a_warning_at_the_job() {
    let expiring = format!("SET 'table.exec.state.ttl' = '1 h'; {}", script(SUMS));
    let twice = format!("{SUMS}; INSERT INTO p SELECT k, b + 10, MAX(a) FROM t GROUP BY k, b");
    let copies = script("SELECT a, b, k FROM t");
    for (first, second, reason) in [
        (&copies, &copies, "no operator holds"),
        (&expiring, &expiring, "expires"),
        (&script(&twice), &script(&twice), "several INSERT"),
        (&script(SUMS), &script(&top(2)), "another query"),
    ] {
        let mut stopped = StoppedJob::new(first, second, 1);
        let report = stopped.restore(first);
        assert!(report.warnings.concat().contains(reason), "{report:?}");
        assert!(report.refusal(false).unwrap().contains(reason) && report.refusal(true).is_none());
        let restored = stopped.written.len();
        stopped.table();
        assert!(
            stopped.warning().contains(reason),
            "{reason}: {}",
            stopped.warning()
        );
        assert!(
            stopped.written[restored..]
                .iter()
                .all(|change| !change.starts_with("-D")),
            "{reason}"
        );
    }
}

#[test]
fn later_state_that_is_lost_blocks_the_job_until_that_is_accepted() {
    let mut stopped = StoppedJob::new(&script(SUMS), &script(SUMS), 1);
    stopped.last.state.vertices.clear();
    stopped.restore_past_loss(&script(SUMS));
    stopped.table();
    assert!(
        stopped.warning().contains("missing or corrupt"),
        "{}",
        stopped.warning()
    );

    let mut stopped = StoppedJob::new(&script(SUMS), &script(SUMS), 1);
    let parts = stopped
        .last
        .state
        .vertices
        .values_mut()
        .flat_map(|vertex| &mut vertex.parts);
    for operator in parts.flat_map(|(_, part)| &mut part.operators) {
        let objects = operator.objects.iter_mut().flat_map(|keyed| &mut keyed.object);
        objects.for_each(|object| object.path.push_str("-lost"));
        operator.keyed.iter_mut().for_each(|chunk| chunk.data.truncate(2));
    }
    stopped.restore_past_loss(&script(SUMS));
    let table = stopped.table();
    assert!(
        stopped.warning().contains("cannot read the state"),
        "{}",
        stopped.warning()
    );
    let wanted = undisturbed(SUMS, &[&stopped.rows_before]);
    assert!(
        wanted.iter().all(|row| table.contains(row)),
        "the backfill is missing"
    );
}

#[test]
fn a_fallback_deletes_the_keys_of_the_checkpoint_that_it_skips() {
    for is_readable in [true, false] {
        let mut stopped = StoppedJob::new(&script(&top(2)), &script(&top(2)), 2);
        let skipped = is_readable.then(|| stopped.last.description.clone());
        stopped.restore_by(&script(&top(2)), |_, planned| Comparison {
            mapping: on_fallback(JobId(7), planned, None, skipped).unwrap(),
            ..Comparison::default()
        });
        let is_exact = stopped.table() == undisturbed(&top(2), &[&stopped.rows_before]);
        assert_eq!(is_exact, is_readable);
        assert_eq!(stopped.warning().contains("cannot be read"), !is_readable);
    }
    let appends = TestHarness::new("", 0).plan(&format!("{TABLES}{SUMS}")).unwrap();
    assert_eq!(on_fallback(JobId(7), &appends, None, None), None);
}

#[test]
fn a_warning_outlives_an_early_update() {
    let planned = TestHarness::new("", 0)
        .plan(&format!("{TABLES}{}", script(SUMS)))
        .unwrap();
    let stored = JobDescription::of(&planned);
    let warns = |mapping: &StateMapping| mapping.operators.values().any(|own| own.kept_keys.is_some());
    let restore = rewound(&stored, &planned, LaterKeys::unknown("of this"));
    assert!(restore.report.warnings.concat().contains("because of this"));
    assert!(warns(&restore.mapping));
    let mut update = compare(&stored, &planned, false);
    rewind_again(&mut update, &planned, JobId(7), &restore.mapping);
    assert!(warns(&update.mapping));
    assert_eq!(
        update.report.refusal(false),
        None,
        "the restore's loss was accepted"
    );

    let state = Some(ReplacedState {
        description: Arc::new(stored.clone()),
        location: None,
    });
    let deleting = rewound(&stored, &planned, LaterKeys { state, unknown: None });
    let mut update = compare(&stored, &planned, false);
    rewind_again(&mut update, &planned, JobId(7), &deleting.mapping);
    assert!(
        update
            .report
            .refusal(false)
            .unwrap()
            .contains("before the first checkpoint")
    );
}

#[test]
fn an_update_that_fails_leaves_no_key() {
    let filtered = "SELECT k, b, SUM(a) FROM t WHERE a < 20 GROUP BY k, b";
    for (former, failed, waits) in [
        (filtered, SUMS, true),
        (&having(8), SUMS, true),
        (SUMS, &having(8), false),
        ("SELECT a, b, k FROM t", "SELECT a + 100, b, k FROM t", true),
        (SUMS, "SELECT k, b, SUM(a) * 100 FROM t GROUP BY k, b", false),
        (SUMS, "SELECT k, b, MAX(a) FROM t GROUP BY k, b", false),
    ] {
        for seed in 0..4 {
            let mut job = started(&script(former), seed);
            let (before, after) = (rows(&job, 0, 12, 5), rows(&job, 12, 30, 9));
            let mut written = Vec::new();
            feed(&mut job, &before);
            table(&mut job, &mut written);
            let former_plan = job.plan(&format!("{TABLES}{}", script(former))).unwrap();
            let update = |stored: &JobDescription, planned: &JobGraph| {
                let mut comparison = compare(stored, planned, false);
                comparison.mapping.prepare_return(&former_plan, planned);
                let mut operators = comparison.mapping.operators.values();
                assert_eq!(operators.any(|own| own.holds_once), waits, "{failed}");
                comparison
            };
            job.update_by(&format!("{TABLES}{}", script(failed)), update)
                .unwrap();
            restart(&mut job);
            feed(&mut job, &after);
            if seed == 0 {
                let table = table(&mut job, &mut written);
                assert_ne!(
                    table,
                    undisturbed(former, &[&before]),
                    "the rows must not wait for ever"
                );
                continue;
            }
            job.revert().unwrap();
            restart(&mut job);
            assert_eq!(
                table(&mut job, &mut written),
                undisturbed(former, &[&before, &after]),
                "{failed}"
            );
        }
    }
}

#[test]
fn the_rollback_of_an_update_that_may_not_hold_its_changes_warns() {
    let mut job = started(&script(SUMS), 1);
    feed(&mut job, "t: 1 10 1 0");
    table(&mut job, &mut Vec::new());
    let failed = format!(
        "SET 'table.exec.sink.hold-until-checkpoint' = 'false'; {TABLES}{}",
        script(&top(2))
    );
    job.update(&failed, false).unwrap();
    job.revert().unwrap();
    restart(&mut job);
    let warnings = job.warnings();
    assert!(
        warnings
            .iter()
            .any(|warning| warning.example.contains("rolled back")),
        "{warnings:?}"
    );
}
