//! What stateful operators emit for updates, and for retractions of rows that their state does not hold.

use holdfast_worker::testing::{Example, TestBackend};

const TTL: &str = "SET 'table.exec.state.ttl' = '10 s';";

#[track_caller]
fn assert_unknown(job: &Example, operator: &str, count: u64) {
    let warnings = job.warnings();
    let beginning =
        format!("retractions of rows that are not in the state of operator '{operator}' (script line");
    let is_it =
        |warning: &String| warning.starts_with(&beginning) && warning.ends_with(&format!(": {count}"));
    assert!(
        matches!(&warnings[..], [warning] if is_it(warning)),
        "{warnings:?}"
    );
}

#[test]
fn a_join_does_not_retract_pairs_of_a_row_that_it_never_had() {
    for kind in ["", "LEFT", "RIGHT", "FULL"] {
        let mut join = Example::of(&format!("SELECT a.v, b.v FROM a {kind} JOIN b ON a.k = b.k"));
        join.rows("1 5");
        join.right("1 7");
        assert_eq!(join.rows("-D 1 6, -D 2 6"), "", "{kind}");
        assert_eq!(
            join.right("-U 1 6, +U 1 8")
                .split(' ')
                .skip(1)
                .collect::<Vec<_>>(),
            ["5", "8"],
            "{kind}"
        );
        assert_unknown(&join, "Join", 3);
        assert_eq!(join.right("-D 1 8"), "-D 5 8", "{kind}");
    }
}

#[test]
fn an_unknown_retraction_does_not_take_a_partner_from_a_semi_or_anti_join() {
    for condition in ["", "AND a.v < b.v"] {
        for (exists, last) in [("EXISTS", "-D 1 5"), ("NOT EXISTS", "+I 1 5")] {
            let query = format!(
                "SELECT * FROM a WHERE {exists} (SELECT * FROM b WHERE a.k = b.k AND b.v > 0 {condition})"
            );
            let mut join = Example::of(&query);
            join.right("1 7");
            join.rows("1 5");
            assert_eq!(join.rows("-D 1 4, -D 2 4") + &join.right("-D 2 8"), "", "{query}");
            assert_eq!(join.right("-U 1 7, +U 1 9"), "", "{query}");
            assert_unknown(&join, "Join", 3);
            assert_eq!(join.right("-D 1 9"), last, "{query}");
        }
    }
}

#[test]
fn an_outer_join_retracts_a_row_with_a_null_key_only_if_it_had_it() {
    let mut join = Example::of("SELECT a.v, b.v FROM a FULL JOIN b ON a.k = b.k");
    assert_eq!(join.rows("null 5"), "+I 5 null");
    assert_eq!(join.right("null 7"), "+I null 7");
    assert_eq!(join.rows("-D null 6, -D null 5"), "-D 5 null");
    assert_unknown(&join, "Join", 1);
}

#[test]
fn a_join_forwards_a_delete_with_only_the_key_but_not_that_of_a_row_without_a_partner() {
    let mut job = Example::of(
        "CREATE TABLE result (id INT, name INT, PRIMARY KEY (id) NOT ENFORCED) ROWS('');
         INSERT INTO result SELECT o.k, b.v FROM upserts o JOIN b ON o.v = b.k",
    );
    job.rows("+U 1 null");
    assert_eq!(job.rows("-D 1 null") + &job.wait(1), "");
    assert_eq!(job.warnings(), [""; 0]);
    assert_eq!(job.rows("-D 2 null") + &job.wait(1), "-D 2 null");
}

#[test]
fn a_row_whose_partner_has_expired_does_not_retract_padding_that_it_never_had() {
    for kind in ["", "LEFT"] {
        let mut join = Example::of(&format!(
            "{TTL} SELECT a.v, b.v FROM a {kind} JOIN b ON a.k = b.k"
        ));
        join.right("1 7");
        join.wait(6);
        assert_eq!(join.rows("1 5"), "+I 5 7");
        join.wait(6);
        assert_eq!(join.rows("-D 1 5"), "", "{kind}");
        assert_unknown(&join, "Join", 1);
    }
}

#[test]
fn a_delete_passes_a_join_that_has_forgotten_its_row_to_a_sink_with_its_key() {
    let script = |kind: &str, name: &str| {
        format!(
            "CREATE TABLE result (id BIGINT, name INT {name}, PRIMARY KEY (id) NOT ENFORCED) ROWS('');
             INSERT INTO result SELECT /*+ STATE_TTL('o' = '10 s', 'b' = '10 s') */ o.k, b.v FROM upserts o {kind} JOIN b ON o.v = b.k"
        )
    };
    for (kind, name, has_partner) in [
        ("", "", true),
        ("", "NOT NULL", true),
        ("LEFT", "", true),
        ("LEFT", "", false),
    ] {
        let mut job = Example::of(&script(kind, name));
        if has_partner {
            job.right("7 70");
        }
        job.rows("+U 1 7");
        job.wait(11);
        if has_partner {
            job.right("7 70");
        }
        // A deletion waits for the end of its round.
        let written = job.rows("-D 1 null") + &job.wait(1);
        assert!(written.starts_with("-D 1 "), "{kind} {name} {has_partner}");
    }
}

#[test]
fn a_join_forwards_neither_half_an_update_nor_a_delete_by_another_key() {
    for (key, change) in [("o.k", "+U 1 8"), ("o.v", "-D 1 null")] {
        let mut job = Example::of(&format!(
            "CREATE TABLE result (id INT, name INT, PRIMARY KEY (id) NOT ENFORCED) ROWS('');
             INSERT INTO result SELECT /*+ STATE_TTL('o' = '10 s', 'b' = '10 s') */ {key}, b.v FROM upserts o JOIN b ON o.v = b.k"
        ));
        job.right("7 70");
        job.rows("+U 1 7");
        job.wait(11);
        assert_eq!(job.rows(change) + &job.wait(1), "", "{key}");
        assert_unknown(&job, "Join", 1);
    }
}

#[test]
fn an_aggregate_ignores_retractions_that_its_group_cannot_have() {
    let cases = [
        ("COUNT(*)", "1 5", "-D 2 5"),
        ("COUNT(v)", "1 null, 1 null", "-D 1 5"),
        ("COUNT(*), SUM(v)", "1 5, 1 6", "-D 1 null"),
        ("SUM(v)", "1 5", "-D 1 3"),
        ("COUNT(*), MAX(v)", "1 5, 1 6", "-D 1 7"),
        ("COUNT(*), COUNT(DISTINCT v)", "1 5, 1 6", "-D 1 7"),
        ("COUNT(*), LAST_VALUE(v)", "1 5, 1 6", "-D 1 7"),
        ("COUNT(*) FILTER (WHERE v > 5)", "1 5, 1 4", "-D 1 7"),
    ];
    for (aggregates, rows, retraction) in cases {
        let mut groups = Example::of(&format!("SELECT k, {aggregates} FROM a GROUP BY k"));
        groups.rows(rows);
        assert_eq!(groups.rows(retraction), "", "{aggregates}");
        assert_unknown(&groups, "GroupAggregate", 1);
    }
}

#[test]
fn a_rank_reports_a_row_that_it_does_not_have() {
    let mut best = Example::of("SELECT * FROM a QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY v) <= 2");
    best.rows("1 5");
    assert_eq!(best.rows("-D 1 4, -U 2 4, +U 2 6"), "+I 2 6");
    assert_unknown(&best, "Rank", 2);
}

#[test]
fn an_unknown_retraction_neither_opens_nor_extends_a_window() {
    let table = "CREATE TABLE c (k INT, v INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts - INTERVAL '1' HOUR)
        ROWS('1 5 1, 1 6 2, -D 1 7 8, -D 1 5 30');";
    for (window, wanted) in [
        ("SESSION(TABLE c PARTITION BY k,", "+I 1 12 2 6"),
        ("TUMBLE(TABLE c,", "+I 0 10 2 6"),
    ] {
        let mut windows = Example::of(&format!(
            "{table} SELECT window_start, window_end, COUNT(*), MAX(v)
             FROM TABLE({window} DESCRIPTOR(ts), INTERVAL '10' SECOND)) GROUP BY k, window_start, window_end"
        ));
        assert_eq!(windows.rows(""), wanted);
        assert!(windows.warnings()[0].ends_with(": 2"), "{window}");
    }
}

#[test]
fn an_update_of_a_row_with_many_partners_is_an_update_of_each_pair() {
    for kind in ["", "LEFT", "FULL"] {
        let mut join = Example::of(&format!("SELECT a.v, b.v FROM a {kind} JOIN b ON a.k = b.k"));
        join.right("1 7");
        join.rows(&(0..6000).map(|v| format!("1 {v},")).collect::<String>());
        let wanted: Vec<String> = (0..6000).map(|v| format!("-U {v} 7, +U {v} 8")).collect();
        assert!(join.right("-U 1 7, +U 1 8") == wanted.join(", "), "{kind}");
    }
}

#[test]
fn an_update_passes_as_an_update() {
    let ranked = "SELECT *, ROW_NUMBER() OVER (PARTITION BY k ORDER BY v) AS n FROM a";
    let cases = [
        ("SELECT k, SUM(v) FROM a GROUP BY k", "1 5", "-U 1 5, +U 1 6"),
        ("SELECT k, COUNT(*) FROM a GROUP BY k", "1 5", ""),
        (
            "SELECT a.v, b.v FROM a LEFT JOIN b ON a.k = b.k",
            "1 5",
            "-U 5 null, +U 6 null",
        ),
        (
            "SELECT * FROM a WHERE NOT EXISTS (SELECT * FROM b WHERE a.k = b.k)",
            "1 5",
            "-U 1 5, +U 1 6",
        ),
        (
            &format!("SELECT k, v FROM ({ranked}) WHERE n = 1"),
            "1 5, 1 9",
            "-U 1 5, +U 1 6",
        ),
        (
            &format!("SELECT k, v FROM ({ranked}) WHERE n <= 2"),
            "1 5, 1 8, 1 9",
            "-U 1 5, +U 1 6",
        ),
        (
            &format!("SELECT v, n FROM ({ranked}) WHERE n <= 2"),
            "1 5, 1 8, 1 9",
            "-U 5 1, +U 6 1",
        ),
    ];
    for (query, rows, wanted) in cases {
        let mut job = Example::of(query);
        job.rows(rows);
        assert_eq!(job.rows("-U 1 5, +U 1 6"), wanted, "{query}");
    }
}

#[test]
fn nan_and_infinity_leave_a_sum_when_they_are_retracted() {
    let x = "CAST(CASE v WHEN 0 THEN 'NaN' WHEN 8 THEN 'Infinity' WHEN 9 THEN '-Infinity' ELSE CAST(v AS STRING) END AS DOUBLE)";
    let mut sums = Example::of_this_release(&format!(
        "SELECT SUM(x), VAR_POP(x), MAX(x) FROM (SELECT {x} AS x FROM a)"
    ));
    let steps = [
        ("1 1, 1 3, 1 0", "+U NaN NaN 3.0"),
        ("1 8, -D 1 0", "+U inf NaN inf"),
        ("1 9", "+U NaN NaN inf"),
        ("-D 1 8", "+U -inf NaN 3.0"),
        ("-D 1 9", "+U 4.0 1.0 3.0"),
    ];
    for (rows, wanted) in steps {
        assert_eq!(sums.rows(rows).rsplit(", ").next(), Some(wanted));
        sums.restore_after(0);
    }
}

#[test]
fn a_group_with_a_long_list_changes_once_for_a_batch() {
    for backend in [TestBackend::Named("hashmap"), TestBackend::Spilling(0)] {
        let mut counts = Example::on("SELECT COLLECT(v)[1] FROM a GROUP BY k", backend);
        assert!(counts.rows(&"1 1,".repeat(20_000)).matches("+U").count() < 300);
        // The next change waits for more rows, but not for long.
        assert_eq!(counts.rows("1 1, 1 1") + &counts.wait(1), "-U 20000, +U 20002");
    }
}

#[test]
fn an_update_has_no_old_row_only_if_the_sink_would_drop_it() {
    let blackhole = "CREATE TABLE result (k INT, v INT) WITH ('connector' = 'blackhole'); INSERT INTO result";
    let rows = "1 5 0, 1 7 0, 1 6 0";
    for (query, expected) in [
        ("SELECT k, MAX(v) + 1 FROM timed GROUP BY k", "+I 1 6, +U 1 8"),
        (
            "SELECT k, v FROM timed QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY v DESC) = 1",
            "+I 1 5, +U 1 7",
        ),
        (
            "SELECT k, MAX(v) FROM timed GROUP BY k HAVING MAX(v) < 7",
            "+I 1 5, -U 1 5",
        ),
    ] {
        assert_eq!(
            Example::of(&format!("{blackhole} {query}")).rows(rows),
            expected,
            "{query}"
        );
    }
    let mut retracting = Example::of("SELECT k, MAX(v) FROM timed GROUP BY k");
    assert_eq!(retracting.rows(rows), "+I 1 5, -U 1 5, +U 1 7");
}

#[test]
fn a_delete_whose_partner_has_expired_passes_the_sink_materializer() {
    let mut job = Example::of(
        "SET 'table.exec.sink.upsert-materialize' = 'FORCE';
         CREATE TABLE result (id INT, k INT, name INT, PRIMARY KEY (id) NOT ENFORCED) ROWS('');
         INSERT INTO result SELECT /*+ STATE_TTL('b' = '10 s') */ o.k, o.v, b.v FROM upserts o JOIN b ON o.v = b.k",
    );
    job.right("7 70");
    assert_eq!(job.rows("+U 1 7"), "+I 1 7 70");
    job.wait(11);
    assert_eq!(job.rows("-D 1 7") + &job.wait(1), "-D 1 7 70");
}
