//! Every stateful operator through checkpoints and recoveries: any sequence of rows, checkpoints (completed or aborted), lost
//! objects, rollbacks and restores gives the rows of an undisturbed run. `costs` has what these may write and read.
//!
//! `HOLDFAST_TEST_CASES=N` runs N seeds for each query instead of a few, and `HOLDFAST_TEST_SEED=S` begins at S.
#![allow(clippy::unwrap_used)]

mod costs;
mod driver;
mod inputs;

use driver::{RecoveryQuery, check};

const AGGREGATES: &str = "COUNT(*), SUM(v), MIN(v), MAX(s), COUNT(DISTINCT v), FIRST_VALUE(v), LAST_VALUE(s)";

/// Checks a query without a TTL and with one.
fn check_with_ttl(query: RecoveryQuery<'_>) {
    check(query);
    check(RecoveryQuery {
        has_ttl: true,
        ..query
    });
}

fn windows(table: &'static str, function: &str, arguments: &str) {
    let partition = if function == "SESSION" {
        " PARTITION BY k"
    } else {
        ""
    };
    let intervals = arguments
        .split(' ')
        .map(|seconds| format!(", INTERVAL '{seconds}' SECOND"));
    let sql = format!(
        "SELECT k, window_start, window_end, {AGGREGATES}
         FROM TABLE({function}(TABLE {table}{partition}, DESCRIPTOR(ts){})) GROUP BY k, window_start, window_end",
        intervals.collect::<String>()
    );
    check(RecoveryQuery::of(&sql, &[table]));
}

#[test]
fn group_aggregate() {
    for table in ["events", "changes"] {
        let sql = format!("SELECT k, {AGGREGATES} FROM {table} GROUP BY k");
        check_with_ttl(RecoveryQuery::of(&sql, &[table]));
    }
}

#[test]
fn group_aggregate_with_shared_sets() {
    let calls =
        "COUNT(DISTINCT v), SUM(DISTINCT v) FILTER (WHERE k > 20), COUNT(DISTINCT s) FILTER (WHERE v < 3),
                 CARDINALITY(ARRAY_AGG(DISTINCT s)), MAX(v * 1.5), MIN(v * 1e0)";
    for table in ["events", "changes"] {
        let sql = format!("SELECT MOD(k, 7), {calls} FROM {table} GROUP BY MOD(k, 7)");
        check_with_ttl(RecoveryQuery::of(&sql, &[table]));
    }
}

#[test]
fn user_aggregates() {
    let select = "CREATE FUNCTION total AS 'test.Sum'; SELECT k,";
    for table in ["events", "changes"] {
        let sql = format!("{select} total(v), {AGGREGATES} FROM {table} GROUP BY k");
        check_with_ttl(RecoveryQuery::of(&sql, &[table]));
    }
    let window = "ts, INTERVAL '15' SECOND, INTERVAL '45' SECOND";
    for table in ["events", "timed_changes"] {
        let sql = format!(
            "{select} HOP_END({window}), total(v), {AGGREGATES} FROM {table} GROUP BY k, HOP({window})"
        );
        check(RecoveryQuery::of(&sql, &[table]));
        let early = "SET 'table.exec.emit.early-fire.enabled' = 'true'; SET 'table.exec.emit.early-fire.delay' = '0 s';";
        check(RecoveryQuery::of(&format!("{early}{sql}"), &[table]));
        let sql = format!(
            "{select} window_end, total(v), {AGGREGATES}
             FROM TABLE(CUMULATE(TABLE {table}, DESCRIPTOR(ts), INTERVAL '15' SECOND, INTERVAL '60' SECOND))
             GROUP BY k, window_start, window_end"
        );
        check(RecoveryQuery::of(&sql, &[table]));
    }
    let sql = format!("{select} v, total(v) OVER (PARTITION BY k ORDER BY ts) FROM events");
    check(RecoveryQuery::of(&sql, &["events"]));
}

#[test]
fn regular_join() {
    for kind in ["INNER", "FULL"] {
        let sql = format!(
            "SELECT a.k, a.v, b.s FROM changes a {kind} JOIN other_changes b ON a.k = b.k AND a.v <= b.v"
        );
        check_with_ttl(RecoveryQuery::of(&sql, &["changes", "other_changes"]));
    }
}

#[test]
fn semi_and_anti_join() {
    for condition in [
        "EXISTS (SELECT * FROM other_changes b WHERE a.k = b.k)",
        "NOT EXISTS (SELECT * FROM other_changes b WHERE a.k = b.k AND a.v < b.v)",
    ] {
        let sql = format!("SELECT k, v, s FROM changes a WHERE {condition}");
        check_with_ttl(RecoveryQuery::of(&sql, &["changes", "other_changes"]));
    }
}

#[test]
fn interval_and_window_join() {
    let tumbled =
        |table| format!("(SELECT * FROM TABLE(TUMBLE(TABLE {table}, DESCRIPTOR(ts), INTERVAL '20' SECOND)))");
    let interval = "SELECT a.k, a.v, b.s FROM events a FULL JOIN other_events b
                    ON a.k = b.k AND b.ts BETWEEN a.ts - INTERVAL '10' SECOND AND a.ts + INTERVAL '25' SECOND";
    let window = format!(
        "SELECT a.k, a.v, b.s FROM {} a LEFT JOIN {} b
         ON a.k = b.k AND a.window_start = b.window_start AND a.window_end = b.window_end",
        tumbled("events"),
        tumbled("other_events")
    );
    for sql in [interval, &window] {
        check(RecoveryQuery::of(sql, &["events", "other_events"]));
    }
}

#[test]
fn temporal_join() {
    let versions = "CREATE VIEW versions AS
                    SELECT * FROM other_events QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY ts DESC) = 1;";
    for (left, kind) in [("events", "LEFT"), ("timed_changes", "INNER")] {
        let sql = format!(
            "{versions} SELECT a.k, a.v, b.s FROM {left} a {kind} JOIN versions FOR SYSTEM_TIME AS OF a.ts b
             ON a.k = b.k AND a.v <= b.v"
        );
        check(RecoveryQuery::of(&sql, &[left, "other_events"]));
    }
}

#[test]
fn early_and_late_firing() {
    let late =
        "SET 'table.exec.emit.late-fire.enabled' = 'true'; SET 'table.exec.emit.late-fire.delay' = '0 s';
                SET 'table.exec.emit.allow-lateness' = '12 s';";
    let early =
        "SET 'table.exec.emit.early-fire.enabled' = 'true'; SET 'table.exec.emit.early-fire.delay' = '0 s';";
    let window = "ts, INTERVAL '15' SECOND, INTERVAL '45' SECOND";
    for (table, settings) in [
        ("events", late.to_owned()),
        ("timed_changes", [early, late].concat()),
    ] {
        let sql = format!(
            "{settings} SELECT k, HOP_END({window}), {AGGREGATES} FROM {table} GROUP BY k, HOP({window})"
        );
        check(RecoveryQuery::of(&sql, &[table]));
    }
}

#[test]
fn rank() {
    for table in ["events", "changes"] {
        let sql = format!(
            "SELECT k, v, n FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY k ORDER BY v DESC) AS n FROM {table}) WHERE n <= 3"
        );
        check_with_ttl(RecoveryQuery::of(&sql, &[table]));
    }
    let window = "SELECT k, v, n FROM (
                    SELECT *, ROW_NUMBER() OVER (PARTITION BY window_start, window_end, k ORDER BY v) AS n
                    FROM TABLE(TUMBLE(TABLE events, DESCRIPTOR(ts), INTERVAL '30' SECOND))) WHERE n <= 2";
    check(RecoveryQuery::of(window, &["events"]));
}

#[test]
fn rank_with_ties() {
    for table in ["events", "changes"] {
        for (function, shown) in [("RANK", "k, v, s"), ("DENSE_RANK", "k, v, s, n")] {
            let sql = format!(
                "SELECT {shown} FROM (SELECT *, {function}() OVER (PARTITION BY k ORDER BY v DESC) AS n FROM {table})
                 WHERE n <= 3"
            );
            check_with_ttl(RecoveryQuery::of(&sql, &[table]));
        }
    }
}

#[test]
fn deduplication() {
    for order in ["ts", "ts DESC"] {
        let sql = format!(
            "SELECT k, v, s FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY k, v ORDER BY {order}) AS n FROM events) WHERE n = 1"
        );
        check_with_ttl(RecoveryQuery::of(&sql, &["events"]));
    }
}

#[test]
fn over_aggregate() {
    let over = |window: &str| {
        let calls = AGGREGATES.replace("), ", ") OVER w, ");
        format!("SELECT k, v, {calls} OVER w FROM events WINDOW w AS (PARTITION BY k ORDER BY {window})")
    };
    for window in ["ts", "ts ROWS 2 PRECEDING", "PROCTIME() ROWS 2 PRECEDING"] {
        check_with_ttl(RecoveryQuery::of(&over(window), &["events"]));
    }
    check(RecoveryQuery::of(
        &over("ts RANGE INTERVAL '20' SECOND PRECEDING"),
        &["events"],
    ));
    let lag =
        "SELECT k, LAG(s, 2) OVER w, RANK() OVER w FROM events WINDOW w AS (PARTITION BY k ORDER BY ts)";
    check(RecoveryQuery::of(lag, &["events"]));
}

#[test]
fn updating_over_aggregate() {
    let sql =
        "SELECT k, v, SUM(v) OVER w, LAG(s) OVER w FROM changes WINDOW w AS (PARTITION BY k ORDER BY v)";
    check_with_ttl(RecoveryQuery::of(sql, &["changes"]));
}

#[test]
fn temporal_sort() {
    check(RecoveryQuery::of(
        "SELECT k, v, s FROM events ORDER BY ts, v",
        &["events"],
    ));
}

#[test]
fn tumble() {
    windows("events", "TUMBLE", "30");
    windows("events", "TUMBLE", "2");
}

#[test]
fn hop() {
    windows("events", "HOP", "15 45");
    windows("events", "HOP", "5 60");
}

#[test]
fn cumulate() {
    windows("events", "CUMULATE", "5 60");
    windows("events", "CUMULATE", "20 40");
}

#[test]
fn sessions() {
    windows("events", "SESSION", "15");
    let rows = "SELECT k, v, window_start, window_end
                FROM TABLE(SESSION(TABLE events PARTITION BY k, DESCRIPTOR(ts), INTERVAL '15' SECOND))";
    check(RecoveryQuery::of(rows, &["events"]));
}

#[test]
fn windows_over_changelogs() {
    windows("timed_changes", "TUMBLE", "30");
    windows("timed_changes", "HOP", "15 45");
    windows("timed_changes", "CUMULATE", "20 40");
}

#[test]
fn changelog_normalize() {
    check_with_ttl(RecoveryQuery::of("SELECT k, v, s FROM upserts", &["upserts"]));
}

#[test]
fn function_calls() {
    // Calls over append-only input have no state of their own.
    for (table, columns, grouping) in [
        ("events", "k, SUM(twice(v)), COUNT(n)", "GROUP BY k"),
        ("changes", "k, twice(v), n", ""),
    ] {
        let sql = format!(
            "CREATE FUNCTION twice AS 'test.Twice'; CREATE FUNCTION series AS 'test.Series';
             SELECT {columns} FROM {table} LEFT JOIN LATERAL TABLE(series(v)) AS u (n) ON TRUE {grouping}"
        );
        check_with_ttl(RecoveryQuery::of(&sql, &[table]));
    }
}

#[test]
fn upsert_materializer() {
    let sql = "CREATE TABLE sink (k INT, v INT, s STRING, PRIMARY KEY (k) NOT ENFORCED) ROWS('');
               INSERT INTO sink SELECT k, v, s FROM changes";
    check_with_ttl(RecoveryQuery {
        upsert_key_len: Some(1),
        ..RecoveryQuery::of(sql, &["changes"])
    });
}

#[test]
fn match_recognize() {
    for (skip, pattern, define) in [
        ("PAST LAST ROW", "(A+ B)", "A AS A.v > 1"),
        (
            "TO NEXT ROW",
            "(A B*? C) WITHIN INTERVAL '40' SECOND",
            "B AS SUM(B.v) < 9, C AS C.v = A.v",
        ),
        ("TO LAST C", "(A B? C)", "C AS GREATEST(A.v, C.v) > 2"),
    ] {
        let sql = format!(
            "SELECT * FROM events MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts, v, s
             MEASURES FIRST(s) AS s, SUM(B.v) AS b, MATCH_ROWTIME() AS t
             AFTER MATCH SKIP {skip} PATTERN {pattern} DEFINE {define})"
        );
        check(RecoveryQuery::of(&sql, &["events"]));
    }
}
