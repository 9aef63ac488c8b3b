//! Jobs with bad rows, through kills and rescales: the result is that of the good rows, and each dead letter is written once.
#![allow(clippy::unwrap_used)]

use crate::testing::tables::fold;
use crate::testing::{TestBackend, TestHarness};

const HEAP: TestBackend = TestBackend::Named("hashmap");
const DEAD_LETTERS: &str = "'dead-letter.table' = 'rejected'";
const FUNCTIONS: &str = "CREATE FUNCTION strict AS 'test.Strict'; CREATE FUNCTION series AS 'test.Series';";
const TTL: &str = "SET 'table.exec.state.ttl' = '1 h';";
const KEY: &str = "PRIMARY KEY (k) NOT ENFORCED";

/// A table `t` with a dead-letter table. The origin of its first row is `#1`.
fn script(columns: &str, rows: &str, rest: &str) -> String {
    format!(
        "CREATE TABLE rejected (table_name STRING, origin STRING) ROWS('');
         CREATE TABLE t ({columns}) ROWS('{rows}', 'has-origins' = 'true', {DEAD_LETTERS}); {rest}"
    )
}

/// The job's rows, and the origins of its dead letters with `?` for an unknown one. With `key` the rows are upserts.
fn outcome(script: &str, key: Option<usize>) -> (String, String) {
    let of_seed = |seed| {
        let changes = TestHarness::with_restores(script, seed, &[HEAP]);
        let changes = changes.unwrap_or_else(|error| panic!("{error}: {script}"));
        let is_letter = |change: &String| change.starts_with("+I t ") || change.starts_with("+I o ");
        let (letters, rows): (Vec<String>, Vec<String>) = changes.into_iter().partition(is_letter);
        let origins = letters.iter().map(|letter| letter["+I t ".len()..].trim());
        let mut origins: Vec<&str> = origins
            .map(|text| if text.is_empty() { "?" } else { text })
            .collect();
        origins.sort_unstable();
        (fold(&rows, key).unwrap().join(", "), origins.join(" "))
    };
    let first = of_seed(0);
    (1..4).for_each(|seed| assert_eq!(of_seed(seed), first, "seed {seed}: {script}"));
    first
}

#[track_caller]
fn check(script: &str, key: Option<usize>, rows: &str, origins: &str) {
    assert_eq!(
        outcome(script, key),
        (rows.to_owned(), origins.to_owned()),
        "{script}"
    );
}

#[test]
fn a_failed_expression_makes_a_dead_letter_wherever_the_plan_has_put_it() {
    let other = "CREATE TABLE u (k INT, n INT) ROWS('1 5, 2 5, 3 5');";
    for (query, rows, origins) in [
        ("SELECT k, CAST(s AS INT) FROM t", "1 10, 3 30, 5 50", "#2 #4"),
        ("SELECT k FROM t WHERE CAST(s AS INT) > 10", "3, 5", "#2 #4"),
        ("SELECT CAST(s AS INT) FROM t WHERE k > 2", "30, 50", "#4"),
        ("SELECT SUM(CAST(s AS INT)) FROM t", "90", "#2 #4"),
        ("SELECT COUNT(*) FROM t GROUP BY CAST(s AS INT) > 10", "1, 2", "#2 #4"),
        ("SELECT COUNT(*) FROM t GROUP BY ROLLUP (CAST(s AS INT) > 10)", "1, 2, 3", "#2 #4"),
        ("SELECT CAST(s AS INT) FROM t UNION ALL SELECT k FROM t WHERE k = 2", "10, 2, 30, 50", "? ?"),
        ("SELECT t.k FROM t JOIN u ON t.k = u.k WHERE CAST(s AS INT) > n", "1, 3", "?"),
        (
            "SELECT t.k, n FROM t LEFT JOIN u ON t.k = u.k AND CAST(s AS INT) > n WHERE t.k < 4",
            "1 5, 2 null, 3 5",
            "?",
        ),
        (
            "SELECT x.k FROM (SELECT *, PROCTIME() AS now FROM t) x JOIN u FOR SYSTEM_TIME AS OF x.now ON x.k = u.k
             WHERE CAST(s AS INT) > n",
            "1, 3",
            "?",
        ),
        ("SELECT n FROM t, UNNEST(ARRAY[CAST(s AS INT)]) AS a (n)", "10, 30, 50", "#2 #4"),
    ] {
        let rest = format!("{other} {query}");
        check(&script("k INT, s STRING", "1 10, 2 x, 3 30, 4 y, 5 50", &rest), None, rows, origins);
    }
}

#[test]
fn computed_columns_watermarks_and_missing_times_make_dead_letters() {
    let computed = "k INT, s STRING, n AS CAST(s AS INT)";
    let rest = "SELECT 60 / (n - 30) FROM t";
    check(
        &script(computed, "1 x, 2 y, 3 30, 4 40, 5 z", rest),
        None,
        "6",
        "#1 #2 #3 #5",
    );
    let delayed = "s STRING, ts TIMESTAMP(3), WATERMARK FOR ts AS TIMESTAMPADD(SECOND, -CAST(s AS INT), ts)";
    let counts = "SELECT COUNT(*) FROM TABLE(TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '10' SECOND))
                  GROUP BY window_start, window_end";
    let rows = "1 1, x 500, 1 2, 1 null, 1 13";
    check(&script(delayed, rows, counts), None, "1, 2", "#2 #4");
    check(
        &script(delayed, rows, "SELECT ts FROM t"),
        None,
        "1, 13, 2, null",
        "#2",
    );
}

#[test]
fn an_exception_makes_a_dead_letter() {
    for (query, rows, origins) in [
        ("SELECT k, strict(n) FROM t WHERE k > 1", "3 2, 5 0", "#2 #4"),
        ("SELECT strict(10 / n) FROM t WHERE k <> 4", "10, 5", "#2 #5"),
        ("SELECT 10 / strict(strict(n) - 1) FROM t", "10", "#1 #2 #4 #5"),
        (
            "SELECT k, m FROM t LEFT JOIN LATERAL TABLE(series(n)) AS s (m) ON TRUE",
            "1 1, 2 null, 3 1, 3 2, 5 null",
            "#4",
        ),
        (
            "SELECT k, 2 / (m - 1) FROM t, LATERAL TABLE(series(2 / n)) AS s (m)",
            "1 2",
            "#1 #3 #5",
        ),
    ] {
        let rest = format!("{FUNCTIONS} {query}");
        check(
            &script("k INT, n BIGINT", "1 1, 2 -1, 3 2, 4 13013, 5 0", &rest),
            None,
            rows,
            origins,
        );
    }
}

#[test]
fn a_dead_runner_is_no_bad_row() {
    let rest = "CREATE FUNCTION crash AS 'test.Exit'; SELECT crash(n) FROM t";
    assert!(TestHarness::with_restores(&script("n BIGINT", "1", rest), 0, &[HEAP]).is_err());
}

/// Key 1 becomes bad, key 2 becomes good, key 3 is bad until it is deleted, and key 4 is always good.
#[test]
fn an_update_of_which_one_half_fails_leaves_the_good_rows() {
    let retractions = "+I 1 1, +I 2 0, +I 3 0, +I 4 4, -U 1 1, +U 1 0, -U 2 0, +U 2 2, -D 3 0";
    let upserts = "+I 1 1, +I 2 0, +I 3 0, +I 4 4, +U 1 0, +U 2 2, -D 3 null";
    let sources = [
        (String::new(), retractions.to_owned()),
        (
            format!(", {KEY}"),
            format!("{retractions}', 'changelog' = 'retract"),
        ),
        (format!(", {KEY}"), upserts.to_owned()),
    ];
    let values = [
        ("", "8 / n"),
        (", v AS 8 / n", "v"),
        ("", "8 / (strict(n - 1) + 1)"),
        ("", "strict(8 / n)"),
    ];
    for ((source_key, rows), (computed, value)) in sources.iter().flat_map(|s| values.map(|value| (s, value)))
    {
        let columns = format!("k INT, n BIGINT{computed}{source_key}");
        for (sink_key, query, wanted) in [
            (None, format!("SELECT k, {value} FROM t"), "2 4, 4 2"),
            (Some(1), format!("SELECT k, {value} FROM t"), "2 4, 4 2"),
            (Some(1), format!("SELECT k, n FROM t WHERE {value} > 2"), "2 2"),
            (
                Some(1),
                format!("SELECT CAST({value} AS INT), k FROM t"),
                "2 4, 4 2",
            ),
            (None, format!("SELECT 0, SUM({value}) FROM t"), "0 6"),
        ] {
            let key = sink_key.map(|_| format!(", {KEY}")).unwrap_or_default();
            let rest =
                format!("{FUNCTIONS} CREATE TABLE o (k INT, v BIGINT{key}) ROWS(''); INSERT INTO o {query}");
            let script = script(&columns, rows, &rest);
            let (result, origins) = outcome(&script, sink_key);
            assert_eq!(result, wanted, "{script}");
            assert!(origins.split(' ').count() >= 3, "{origins}: {script}");
        }
    }
}

/// The function throws in two calls of three, whatever its row is.
#[test]
fn state_stays_right_if_a_function_throws_for_only_one_of_a_row_and_its_retraction() {
    let changes = ["+I", "-D"].map(|kind| (0..30).map(move |k| format!("{kind} {k}, ")).collect::<String>());
    let queries = [
        "SELECT k, COUNT(*), SUM(flaky(k)) FROM t GROUP BY k UNION ALL SELECT -1, COUNT(*), SUM(flaky(k + 1)) FROM t",
        "SELECT k, flaky(k) FROM t",
    ];
    for query in queries
        .iter()
        .flat_map(|query| ["", TTL].map(|ttl| format!("{ttl}{query}")))
    {
        let rest = format!("CREATE FUNCTION flaky AS 'test.Flaky'; {query}");
        let changes =
            TestHarness::with_restores(&script("k BIGINT", &changes.concat(), &rest), 0, &[HEAP]).unwrap();
        let (letters, rows): (Vec<String>, Vec<String>) = changes
            .into_iter()
            .partition(|change| change.starts_with("+I t "));
        assert!(!letters.is_empty() && !rows.is_empty());
        assert_eq!(fold(&rows, None).unwrap(), [""; 0], "{query}");
    }
}

#[test]
fn a_failed_retraction_is_a_loss_only_if_the_outcome_of_its_row_is_unknown() {
    let script = format!(
        "{FUNCTIONS} CREATE TABLE rejected (table_name STRING) ROWS('');
         CREATE TABLE t (n BIGINT) ROWS('', 'fed' = 'retract', 'scan.startup.mode' = 'latest-offset', {DEAD_LETTERS});
         SELECT strict(n) FROM t"
    );
    let written = |job: &mut TestHarness| {
        job.checkpoint().unwrap();
        let mut changes = job.tables.take_written();
        changes.retain(|change| change != "+I t");
        changes
    };
    let mut job = TestHarness::new(&script, 0);
    job.start(2, HEAP).unwrap();
    job.tables.feed("t", "+I -1");
    job.rest().unwrap();
    assert_eq!(written(&mut job), [""; 0]);
    job.start(3, HEAP).unwrap();
    job.tables.feed("t", "-D -1, -D 7");
    job.rest().unwrap();
    assert_eq!(written(&mut job), ["-D 7"]);
    job.tables.feed("t", "-D -2, -D -3");
    let error = job.rest().unwrap_err();
    assert!(error.to_string().contains("stays in the result"), "{error}");
    job.accept(&error).unwrap();
    job.start(1, HEAP).unwrap();
    job.rest().unwrap();
    assert_eq!(written(&mut job), [""; 0]);
}

/// One `INSERT` deletes by key, and the other needs the results of the rows.
#[test]
fn two_inserts_that_share_a_function_lose_no_retraction() {
    let changes = ["+I", "-D"].map(|kind| {
        (0..30)
            .map(move |k| format!("{kind} {k} {k}, "))
            .collect::<String>()
    });
    let rest = format!(
        "CREATE FUNCTION flaky AS 'test.Flaky'; SET 'table.exec.source.cdc-events-duplicate' = 'true';
         CREATE TABLE keyed (k BIGINT, v BIGINT, {KEY}) ROWS(''); CREATE TABLE log (k BIGINT, v BIGINT) ROWS('');
         CREATE VIEW called AS SELECT k, flaky(n) AS v FROM t;
         EXECUTE STATEMENT SET BEGIN
         INSERT INTO keyed SELECT * FROM called; INSERT INTO log SELECT k + 100, v FROM called; END"
    );
    let script = script(&format!("k BIGINT, n BIGINT, {KEY}"), &changes.concat(), &rest);
    let mut rows = TestHarness::with_restores(&script, 0, &[HEAP]).unwrap();
    rows.retain(|change| !change.starts_with("+I t "));
    assert!(!rows.is_empty());
    assert_eq!(fold(&rows, Some(1)).unwrap(), [""; 0]);
}

#[test]
fn the_dead_letter_table_of_the_sinks_serves_a_source_without_one() {
    let script = |options: &str| {
        let script = format!(
            "CREATE TABLE rejected (table_name STRING, record_value STRING, reason STRING) ROWS('');
             CREATE TABLE t (s STRING) ROWS('x');
             CREATE TABLE o (n INT) ROWS(''{options});
             INSERT INTO o SELECT CAST(s AS INT) FROM t"
        );
        let mut job = TestHarness::new(&script, 0);
        job.start(1, HEAP).unwrap();
        job.finish().ok()
    };
    let letter = "+I o {\"s\":\"x\"} operator 'Calc' (script line 4): cannot evaluate CAST(s AS INT): cannot cast 'x' to INT, \
                  for which TRY_CAST returns NULL";
    assert_eq!(script(&format!(", {DEAD_LETTERS}")).unwrap(), [letter]);
    assert_eq!(script(""), None);
}
