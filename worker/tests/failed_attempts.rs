//! A keyed sink without transactions has, after any failures, the table that it would have had without them.
#![allow(clippy::unwrap_used)]

use holdfast_common::loss::LossId;
use holdfast_dataflow::guarantee::SinkGuarantee::{
    self, AtLeastOnce, Held, Overwritten, Transactional, Unprotected,
};
use holdfast_worker::testing::tables::fold;
use holdfast_worker::testing::{TestBackend, TestCheckpointOutcome, TestHarness};

const TABLES: &str = "
CREATE TABLE a (k INT, v INT, ts AS TO_TIMESTAMP_LTZ(v, 0), now AS PROCTIME(), WATERMARK FOR ts AS ts)
  WITH ('connector' = 'rows', 'fed' = 'append');
CREATE TABLE b (k INT, v INT) WITH ('connector' = 'rows', 'fed' = 'append');
CREATE TABLE c (k INT, v INT, PRIMARY KEY (k) NOT ENFORCED) WITH ('connector' = 'rows', 'fed' = 'upsert');
CREATE TABLE d (k INT, v INT, PRIMARY KEY (k) NOT ENFORCED) WITH ('connector' = 'cdc', 'fed' = 'upsert');
CREATE TABLE t (k INT, v BIGINT, PRIMARY KEY (k) NOT ENFORCED) WITH ('connector' = 'rows', 'writes-at-once' = '');
CREATE TABLE pairs (k INT, v INT, PRIMARY KEY (k, v) NOT ENFORCED) WITH ('connector' = 'rows', 'writes-at-once' = '');
CREATE TABLE log (k INT, v INT) WITH ('connector' = 'rows', 'writes-at-once' = '');
CREATE TABLE committed (k INT, v INT, PRIMARY KEY (k) NOT ENFORCED) ROWS('');
CREATE VIEW ab AS SELECT k, v FROM a UNION ALL SELECT k, v FROM b;
";
const HASHMAP: TestBackend = TestBackend::Named("hashmap");
const WRITES_AT_ONCE: &str = "SET 'table.exec.sink.hold-until-checkpoint' = 'false';";
const ANTI_JOIN: &str =
    "INSERT INTO t SELECT DISTINCT k, 0 FROM a WHERE NOT EXISTS (SELECT 1 FROM b WHERE a.k = b.k)";

/// Their result does not depend on the order of their input.
const DETERMINISTIC: &[(&str, SinkGuarantee)] = &[
    ("INSERT INTO pairs SELECT k, v FROM ab WHERE v > 3", Overwritten),
    (
        "INSERT INTO t SELECT k, SUM(v - 10) FROM ab GROUP BY k",
        Overwritten,
    ),
    ("INSERT INTO t SELECT * FROM c WHERE v > 9", Overwritten),
    (
        "INSERT INTO t SELECT a.k, COUNT(*) FROM a JOIN b ON a.k = b.k GROUP BY a.k",
        Overwritten,
    ),
    (
        "INSERT INTO t SELECT k, v FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY k ORDER BY v) AS n FROM ab) WHERE n = 1",
        Overwritten,
    ),
    (ANTI_JOIN, Held),
    (
        "INSERT INTO t SELECT k, SUM(v - 10) FROM ab GROUP BY k HAVING SUM(v - 10) > 3",
        Held,
    ),
    (
        "INSERT INTO pairs SELECT b.k, b.v FROM b JOIN c ON b.k = c.k WHERE c.v > 9",
        Held,
    ),
    (
        "INSERT INTO t SELECT n, COUNT(*) FROM (SELECT SUM(v) AS n FROM ab GROUP BY k) GROUP BY n",
        Held,
    ),
    (
        "INSERT INTO pairs SELECT k, v FROM (SELECT *, ROW_NUMBER() OVER (ORDER BY v DESC, k) AS n FROM ab) WHERE n <= 3",
        Held,
    ),
];

fn guarantee(script: &str) -> SinkGuarantee {
    let graph = TestHarness::new("", 0).plan(&format!("{TABLES}{script}"));
    let graph = graph.unwrap_or_else(|error| panic!("{script}: {error}"));
    graph.sinks().next().unwrap().1.guarantee
}

#[test]
fn only_a_sink_whose_replay_may_miss_keys_holds_its_changes() {
    let lookup = "b FOR SYSTEM_TIME AS OF a.now ON a.k = b.k";
    let mini_batch = "SET 'table.exec.mini-batch.enabled' = 'true'; SET 'table.exec.mini-batch.size' = '2';
        SET 'table.exec.mini-batch.allow-latency' = '1 s';";
    let others: &[(&str, SinkGuarantee)] = &[
        ("INSERT INTO t SELECT k, UNIX_TIMESTAMP() FROM a", Overwritten),
        ("INSERT INTO t SELECT * FROM d", Overwritten),
        (
            &format!("INSERT INTO t SELECT a.k, b.v FROM a LEFT JOIN {lookup}"),
            Overwritten,
        ),
        (
            &format!("INSERT INTO t SELECT a.k, b.v FROM a JOIN {lookup}"),
            Held,
        ),
        (
            &format!("INSERT INTO t SELECT b.v, a.v FROM a LEFT JOIN {lookup}"),
            Held,
        ),
        ("INSERT INTO t SELECT * FROM d WHERE v > 9", Held),
        ("INSERT INTO t SELECT RAND_INTEGER(9), v FROM a", Held),
        (
            "INSERT INTO t SELECT k, v FROM a WHERE v < UNIX_TIMESTAMP()",
            Held,
        ),
        (
            "INSERT INTO t SELECT k, v FROM a WHERE ts > CURRENT_WATERMARK(ts)",
            Held,
        ),
        (
            "INSERT INTO t SELECT k, COUNT(*) FROM a GROUP BY k, TUMBLE(ts, INTERVAL '1' SECOND)",
            Held,
        ),
        (
            "SET 'table.exec.state.ttl' = '1 h'; INSERT INTO t SELECT a.k, b.v FROM a JOIN b ON a.k = b.k",
            Held,
        ),
        (
            &format!("{mini_batch} INSERT INTO t SELECT k, SUM(v) FROM a GROUP BY k"),
            Held,
        ),
        (&format!("{WRITES_AT_ONCE} {ANTI_JOIN}"), Unprotected),
        ("INSERT INTO log SELECT k, v FROM a", AtLeastOnce),
        (
            "INSERT INTO committed SELECT a.k, b.v FROM a LEFT JOIN b ON a.k = b.k",
            Transactional,
        ),
    ];
    for (script, expected) in DETERMINISTIC.iter().chain(others) {
        assert_eq!(guarantee(script), *expected, "{script}");
    }
}

fn start(script: &str, seed: u64) -> TestHarness {
    let mut job = TestHarness::new(&format!("{TABLES}{script}"), seed);
    job.start(1 + job.below(3), HASHMAP).unwrap();
    job
}

/// All changes that the sink has written, once a checkpoint has released the last ones.
fn written(job: &mut TestHarness) -> Vec<String> {
    job.rest().unwrap();
    job.checkpoint().unwrap();
    job.rest().unwrap();
    job.tables.take_written()
}

/// Whether a job that is killed and rescaled, and whose checkpoints fail, ends with the table of one that is left alone.
fn survives_failures(script: &str, seed: u64) -> bool {
    let (mut job, mut undisturbed) = (start(script, seed), start(script, seed));
    for _ in 0..40 {
        let (table, row) = (
            ["a", "b", "c"][job.below(3)],
            format!("{} {}", job.below(12), job.below(20)),
        );
        job.tables.feed(table, &row);
        undisturbed.tables.feed(table, &row);
        (0..job.below(40)).try_for_each(|_| job.step()).unwrap();
        match job.below(10) {
            0 => {
                let outcome = TestCheckpointOutcome {
                    completes: job.below(4) > 0,
                    is_notified: job.below(4) > 0,
                };
                job.begin_checkpoint().unwrap();
                job.end_checkpoint(outcome, |job| job.below(2) == 0).unwrap();
            }
            1 => job.start(1 + job.below(3), HASHMAP).unwrap(),
            _ => {}
        }
    }
    let key = Some(if script.contains("INTO pairs") { 2 } else { 1 });
    fold(&written(&mut job), key).unwrap() == fold(&written(&mut undisturbed), key).unwrap()
}

#[test]
fn a_failed_attempt_leaves_nothing_behind() {
    for (script, _) in DETERMINISTIC {
        for seed in 0..12 {
            assert!(survives_failures(script, seed), "seed {seed}: {script}");
        }
    }
}

#[test]
fn the_same_failures_leave_rows_in_a_sink_that_writes_at_once() {
    for (script, _) in DETERMINISTIC.iter().filter(|(_, guarantee)| *guarantee == Held) {
        let script = format!("{WRITES_AT_ONCE} {script}");
        assert!((0..60).any(|seed| !survives_failures(&script, seed)), "{script}");
    }
}

/// A job whose checkpoint is complete, and that has not written the changes in it.
fn stopped_before_release(script: &str, rows: &str) -> TestHarness {
    let mut job = TestHarness::new(&format!("{TABLES}{script}"), 0);
    job.start(1, HASHMAP).unwrap();
    job.tables.feed("a", rows);
    job.rest().unwrap();
    job.begin_checkpoint().unwrap();
    let outcome = TestCheckpointOutcome {
        completes: true,
        is_notified: false,
    };
    job.end_checkpoint(outcome, |_| true).unwrap();
    job.rest().unwrap();
    assert_eq!(job.tables.take_written(), [""; 0]);
    job
}

const FILTERED: &str = "INSERT INTO t SELECT k, v FROM a WHERE RAND() < 2";

#[test]
fn a_restore_writes_held_changes_in_their_order() {
    let rows: Vec<String> = (0..300).map(|row| format!("{} {row}", row * 7 % 100)).collect();
    let mut job = stopped_before_release(FILTERED, &rows.join(","));
    job.start(1, HASHMAP).unwrap();
    let expected: Vec<String> = rows.iter().map(|row| format!("+I {row}")).collect();
    assert_eq!(written(&mut job), expected);
}

#[test]
fn an_update_writes_the_changes_that_the_former_script_held() {
    let edited = |columns: &str, values: &str| {
        let table = TABLES.replace("t (k INT, v BIGINT,", &format!("t ({columns},"));
        format!("{table} INSERT INTO t SELECT {values} FROM a")
    };
    let cases = [
        (edited("k INT, v BIGINT", "k, v"), "+I 1 5", 0),
        (edited("v STRING, k BIGINT", "CAST(v AS STRING), k"), "+I 5 1", 0),
        (edited("k INT, renamed BIGINT", "k, v"), "+I 1 5", 0),
        (edited("k INT, added INT, v BIGINT", "k, v, v"), "+I 1 null 5", 1),
    ];
    for (script, expected, losses) in cases {
        let mut job = stopped_before_release(FILTERED, "1 5");
        job.update(&script, false).unwrap();
        if losses > 0 {
            let refusal = job.start(2, HASHMAP).unwrap_err().to_string();
            assert!(refusal.contains("NULL in the column 'added'"), "{refusal}");
            job.accepted_losses.extend(LossId::named_in(&refusal));
        }
        job.start(2, HASHMAP).unwrap();
        job.rest().unwrap();
        assert_eq!(job.tables.take_written(), [expected], "{script}");
        assert_eq!(job.warnings().len(), losses, "{script}");
    }
}

#[test]
fn the_backfill_of_an_update_replaces_the_changes_that_the_former_script_held() {
    let totals =
        |total: &str| format!("INSERT INTO t SELECT k, {total} FROM a GROUP BY k HAVING SUM(v) < 50");
    let mut job = stopped_before_release(&totals("SUM(v) * 1000"), "1 5");
    job.update(&format!("{TABLES}{}", totals("SUM(v)")), false)
        .unwrap();
    job.start(1, HASHMAP).unwrap();
    let changes = written(&mut job);
    assert!(changes.len() == 1 && changes[0].ends_with(" 1 5"), "{changes:?}");
}

#[test]
fn an_update_without_a_backfill_keeps_the_changes_that_the_former_script_held() {
    let mut job = stopped_before_release(FILTERED, "1 5");
    job.update(&format!("{TABLES}{FILTERED} AND v > 0"), false)
        .unwrap();
    job.start(1, HASHMAP).unwrap();
    assert_eq!(written(&mut job), ["+I 1 5"]);
}
