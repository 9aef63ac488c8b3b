//! Scripts that are planned with a warning.

use super::FakeRegistry;
use crate::{SqlSession, explain, plan};
use holdfast_common::config::Configuration;

const TABLES: &str = "
CREATE TABLE t (k INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts, PRIMARY KEY (k) NOT ENFORCED) WITH ('connector' = 'x');
CREATE TABLE files (n BIGINT) WITH ('connector' = 'filesystem'); CREATE TABLE log (n BIGINT) WITH ('connector' = 'changes');
";
const EARLY: &str =
    "SET 'table.exec.emit.early-fire.enabled' = 'true'; SET 'table.exec.emit.early-fire.delay' = '1 s';";
const TUMBLE: &str = "SELECT COUNT(*) FROM t GROUP BY TUMBLE(ts, INTERVAL '1' HOUR)";

/// The plan or the error.
fn planned(sql: &str) -> String {
    plan(&format!("{TABLES}{sql}"), &Configuration::new(), &FakeRegistry)
        .map_or_else(|error| error.to_string(), |graph| explain(&graph))
}

fn warnings(sql: &str) -> Vec<String> {
    let script = SqlSession::default()
        .read(&format!("{TABLES}{sql}"), &FakeRegistry)
        .unwrap();
    script
        .warnings
        .into_iter()
        .map(|warning| warning.message)
        .collect()
}

#[test]
fn firing_that_flink_refuses_has_no_effect_and_a_warning() {
    let late = "SET 'table.exec.emit.late-fire.enabled' = 'true';";
    let tvf = "SELECT COUNT(*) FROM TABLE(TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '1' HOUR)) GROUP BY window_start, window_end";
    for (sql, warning) in [
        (
            format!("{EARLY} INSERT INTO files {TUMBLE}"),
            "because the table 'files' is append-only",
        ),
        (
            format!("{EARLY} {tvf}"),
            "no effect on sessions and window table functions",
        ),
        (
            format!("{EARLY} {}", TUMBLE.replace("TUMBLE", "SESSION")),
            "no effect on sessions",
        ),
        (
            format!("{late} {TUMBLE}"),
            "without 'table.exec.emit.late-fire.delay'",
        ),
        (
            format!("{late} SET 'table.exec.emit.late-fire.delay' = '0'; {TUMBLE}"),
            "without 'table.exec.emit.allow-lateness'",
        ),
        (
            format!("SET 'table.exec.emit.allow-lateness' = '1 h'; {TUMBLE}"),
            "without late firing",
        ),
        (
            format!("{EARLY} SET 'table.exec.emit.late-fire.delay' = 'soon'; INSERT INTO files {TUMBLE}"),
            "append-only",
        ),
    ] {
        let (found, plan) = (warnings(&sql), planned(&sql));
        assert!(
            matches!(&found[..], [only] if only.contains(warning)),
            "{sql}: {found:?}"
        );
        assert!(
            plan.starts_with("job ") && !plan.contains("early(") && !plan.contains("late("),
            "{sql}: {plan}"
        );
    }
}

#[test]
fn each_insert_of_a_statement_set_fires_if_its_sink_takes_updates() {
    let sql = format!(
        "{EARLY} EXECUTE STATEMENT SET BEGIN INSERT INTO files {TUMBLE}; INSERT INTO log {TUMBLE}; END"
    );
    let plan = planned(&sql);
    assert_eq!(
        [
            plan.matches("  WindowAggregate").count(),
            plan.matches("early(1 s)").count()
        ],
        [2, 1],
        "{plan}"
    );
    assert_eq!(warnings(&sql).len(), 1);
}

#[test]
fn an_unknown_key_is_a_warning_once_and_names_the_nearest() {
    let mut session = SqlSession::default();
    let first = session
        .read("SET 'table.exec.state.tll' = '1 h';", &FakeRegistry)
        .unwrap();
    assert_eq!(
        first.warnings.iter().map(ToString::to_string).collect::<Vec<_>>(),
        [
            "line 1, column 5: the unknown configuration key 'table.exec.state.tll' has no effect; did you mean \
          'table.exec.state.ttl'?"
        ]
    );
    assert!(
        session
            .read("SELECT 1", &FakeRegistry)
            .unwrap()
            .warnings
            .is_empty()
    );
}

#[test]
fn a_batch_job_does_not_fire_early_and_has_no_temporal_join() {
    let batch = "SET 'execution.runtime-mode' = 'batch';";
    let plan = planned(&format!("{batch} {EARLY} {TUMBLE}"));
    assert!(plan.starts_with("job ") && !plan.contains("early("), "{plan}");
    let join = "SELECT a.k FROM t a JOIN t FOR SYSTEM_TIME AS OF a.ts b ON a.k = b.k";
    assert!(planned(&format!("{batch} {join}")).contains("does not run in batch mode"));
}

#[test]
fn watermark_alignment_needs_a_group_a_drift_and_a_watermark() {
    let hinted = |table: &str, options: &[&str]| {
        let options: Vec<String> = options
            .iter()
            .map(|option| format!("'scan.watermark.alignment.{option}"))
            .collect();
        format!("SELECT * FROM {table} /*+ OPTIONS({}) */", options.join(", "))
    };
    let (group, drift) = ("group' = 'g'", "max-drift' = '1min'");
    let aligned = hinted("t", &[group, drift]);
    assert!(warnings(&aligned).is_empty());
    for (sql, expected) in [
        (aligned, "; aligned with group 'g' within 1 min"),
        (
            hinted("t", &[group]),
            "needs the option 'scan.watermark.alignment.max-drift'",
        ),
        (
            hinted("t", &[drift]),
            "needs the option 'scan.watermark.alignment.group'",
        ),
        (hinted("t", &[group, "max-drift' = 'soon'"]), "is not a Duration"),
    ] {
        let plan = planned(&sql);
        assert!(plan.contains(expected), "{sql}: {plan}");
    }
    for (sql, expected) in [
        (
            hinted("files", &[group]),
            "has no effect, because the table has no 'WATERMARK'",
        ),
        (
            hinted("t", &[group, drift, "update-interval' = '1 s'"]),
            "update-interval' has no effect, because",
        ),
    ] {
        let found = warnings(&sql);
        assert!(
            matches!(&found[..], [only] if only.contains(expected)),
            "{sql}: {found:?}"
        );
    }
}

#[test]
fn a_rank_without_a_bound_gets_a_warning_in_a_stream() {
    let ranked = "SELECT k FROM (SELECT k, DENSE_RANK() OVER (ORDER BY k) AS n FROM t)";
    for (sql, count) in [
        (format!("{ranked} WHERE n <= 3"), 0),
        (format!("{ranked} WHERE n IN (2, 4)"), 0),
        (ranked.to_owned(), 0),
        (format!("{ranked} WHERE n > 3"), 1),
        (format!("{ranked} WHERE n <= k"), 1),
        (format!("{ranked} WHERE n <= 3 OR k = 1"), 1),
        (
            format!("SET 'execution.runtime-mode' = 'batch'; {ranked} WHERE n > 3"),
            0,
        ),
        ("SELECT RANK() OVER (ORDER BY ts) FROM t".to_owned(), 0),
    ] {
        let found = warnings(&sql);
        assert_eq!(found.len(), count, "{sql}: {found:?}");
        assert!(
            found
                .iter()
                .all(|warning| warning.starts_with("DENSE_RANK has no bound"))
        );
    }
}
