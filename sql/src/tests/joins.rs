//! What the optimizer makes of joins: their keys, their order, the filters of their inputs, and the warning without a key.

use super::FakeRegistry;
use crate::{SqlSession, explain, plan};
use holdfast_common::config::Configuration;

const TABLES: &str = "
CREATE TABLE a (k INT, x INT, s STRING, d DOUBLE, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH ('connector' = 'x');
CREATE TABLE b (k INT, x INT, s STRING, d DOUBLE) WITH ('connector' = 'x');
CREATE TABLE c (k INT, x INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH ('connector' = 'x');
CREATE TABLE wide (k BIGINT, x INT) WITH ('connector' = 'x');
";
const UNLUCKY: &str = "SELECT a.x, b.x, c.x FROM a, b, c WHERE a.k = c.k AND b.k = c.x";
const NO_REWRITES: [(&str, &str); 1] = [("pipeline.plan-disabled-rules", "join-rewrites")];
const AS_WRITTEN: [(&str, &str); 1] = [("pipeline.plan-rewrites-joins", "false")];

fn plan_with(settings: &[(&str, &str)], query: &str) -> String {
    let base = Configuration::from_pairs(settings.iter().copied()).unwrap();
    let graph = plan(&format!("{TABLES}{query}"), &base, &FakeRegistry);
    explain(&graph.unwrap_or_else(|error| panic!("{query}: {error}")))
}

fn joins_without_key(plan: &str) -> usize {
    let joins = plan.lines().filter(|line| line.starts_with("  Join "));
    joins.filter(|line| !line.contains(" on(")).count()
}

/// The tables whose rows are filtered in the vertex that reads them.
fn filtered_tables(plan: &str) -> String {
    let is_filtered = |table: &&str| {
        let mut vertices = plan.split("\n\n");
        vertices.any(|vertex| vertex.contains(&format!("  Source {table} ")) && vertex.contains(" where("))
    };
    let tables: Vec<&str> = ["a", "b", "c", "wide"].into_iter().filter(is_filtered).collect();
    tables.join(" ")
}

fn warnings(query: &str) -> Vec<String> {
    let script = SqlSession::default()
        .read(&format!("{TABLES}{query}"), &FakeRegistry)
        .unwrap();
    script.warnings.iter().map(ToString::to_string).collect()
}

#[test]
fn every_join_gets_the_key_that_the_query_has() {
    let many: Vec<String> = (0..300)
        .map(|n| format!("(a.k = b.k AND a.x + b.x = {n})"))
        .collect();
    let long_or = format!("SELECT a.x FROM a, b WHERE {}", many.join(" OR "));
    for query in [
        UNLUCKY,
        "SELECT * FROM a CROSS JOIN b JOIN c ON a.k = c.k AND b.k = c.x",
        "SELECT * FROM a JOIN (b CROSS JOIN c) ON a.k = b.k AND a.x = c.x",
        "SELECT * FROM (SELECT a.k AS p, b.k AS q, c.k AS r, c.x AS t FROM a, b, c) WHERE p = r AND q = t",
        "SELECT * FROM a, b LEFT JOIN wide ON b.x = wide.x, c WHERE a.k = c.k AND b.k = c.x",
        "SELECT a.x FROM a, b, c WHERE a.k = c.k AND b.k = c.x AND a.x IN (SELECT x FROM wide)",
        "SELECT a.x FROM a, b, c WHERE (a.k = b.k AND a.x = c.k AND b.x = 1) OR (b.k = a.k AND c.k = a.x AND c.x = 2)",
        "SELECT a.x FROM a, b, c WHERE (a.k = c.k AND b.k = c.x AND a.x = 1) OR (a.k = c.k AND b.k = c.x AND b.x = 2)",
        "SELECT a.x FROM a LEFT JOIN b ON (a.k + 1 = b.k + 2 AND a.x = 1) OR (b.k + 2 = a.k + 1 AND b.x = 2)",
        "SELECT x FROM a WHERE EXISTS (SELECT 1 FROM b WHERE (b.k = a.k AND b.x < 3) OR (a.k = b.k AND b.x > 97))",
        "SELECT x FROM a WHERE NOT EXISTS (SELECT 1 FROM b WHERE (b.k = a.k AND b.x < a.x) OR (b.k = a.k AND b.s = a.s))",
        "SELECT (SELECT COUNT(*) FROM b WHERE (b.k = a.k AND b.x < 3) OR (b.k = a.k AND b.x > 97)) FROM a",
        long_or.as_str(),
    ] {
        let plan = plan_with(&[], query);
        assert_eq!(joins_without_key(&plan), 0, "{query}\n{plan}");
        assert_eq!(warnings(query), [""; 0], "{query}");
        for settings in [NO_REWRITES, AS_WRITTEN] {
            let plan = plan_with(&settings, query);
            assert!(joins_without_key(&plan) > 0, "{settings:?}: {query}\n{plan}");
        }
    }
}

#[test]
fn filters_reach_the_inputs_that_they_are_implied_for() {
    for (from, tables) in [
        (
            "a JOIN b ON a.k = b.k WHERE (a.x = 1 AND b.x = 2) OR (a.x = 3 AND b.x = 4)",
            "a b",
        ),
        (
            "a JOIN b ON a.k = b.k WHERE (a.x = 1 AND b.x = 2) OR a.x = 3",
            "a",
        ),
        ("a JOIN b ON a.k = b.k WHERE a.x = 1 OR b.x = 2", ""),
        ("a JOIN b ON a.k = b.k WHERE a.k = 1 OR b.k = 2", "a b"),
        ("a JOIN b ON a.k = b.k WHERE b.k BETWEEN 1 AND 5", "a b"),
        ("a JOIN b ON a.s = b.s WHERE a.s LIKE 'x%'", "a b"),
        ("a JOIN b USING (k) WHERE k > 5", "a b"),
        ("a JOIN b ON a.k = b.k AND a.k > 5 JOIN c ON c.k = b.k", "a b c"),
        (
            "a, b, c WHERE a.x = b.x AND a.k = c.k AND b.k = c.k AND c.k > 5",
            "a b c",
        ),
        ("a JOIN wide ON a.k = wide.k WHERE wide.k > 5", "a wide"),
        (
            "a JOIN wide ON a.k = wide.k WHERE a.k IN (1, 2, 3, 4, 5)",
            "a wide",
        ),
        ("a WHERE k > 5 AND k IN (SELECT k FROM b)", "a b"),
        (
            "a WHERE k > 5 AND NOT EXISTS (SELECT 1 FROM b WHERE b.k = a.k)",
            "a b",
        ),
        // Rows that are emitted without a match are all needed.
        ("a LEFT JOIN b ON a.k = b.k WHERE a.k > 5", "a b"),
        ("a LEFT JOIN b ON a.k = b.k AND a.k > 5", "b"),
        ("a LEFT JOIN b ON a.k = b.k AND b.k > 5", "b"),
        ("a FULL JOIN b ON a.k = b.k AND a.k > 5", ""),
        (
            "a LEFT JOIN b ON a.x = b.x AND b.k > 5 JOIN c ON c.k IS NOT DISTINCT FROM b.k",
            "b",
        ),
        // The two zeros are equal, and have different texts.
        ("a JOIN b ON a.d = b.d WHERE CAST(a.d AS STRING) = '0.0'", "a"),
        // The cast could fail for a row of `b` that has no match.
        ("a JOIN b ON a.s = b.s WHERE CAST(a.s AS INT) > 5", "a"),
        // An update may change this filter for new rows only.
        ("(SELECT * FROM a WHERE k > 5) a JOIN b ON a.k = b.k", "a"),
    ] {
        let plan = plan_with(&[], &format!("SELECT a.x FROM {from}"));
        assert_eq!(filtered_tables(&plan), tables, "{from}\n{plan}");
    }
}

#[test]
fn a_join_by_many_keys_gets_the_filters_of_exactly_the_equal_ones() {
    let columns = Vec::from_iter((0..1000).map(|n| format!("c{n} INT"))).join(", ");
    let tables = ["l", "r"].map(|name| format!("CREATE TABLE {name} ({columns}) WITH ('connector' = 'x');"));
    let query = "SELECT c0 FROM l NATURAL JOIN r WHERE l.c7 = r.c200 AND l.c7 > 5 AND l.c100 < 9";
    let plan = plan_with(&[], &(tables.concat() + query));
    let mut vertices = plan.split("\n\n");
    let right = vertices.find(|vertex| vertex.contains("  Source r ")).unwrap();
    let (_, filter) = right.split_once(" where(").unwrap();
    for implied in ["(c7 > 5)", "(c200 > 5)", "(c100 < 9)"] {
        assert!(filter.contains(implied), "{implied}: {filter}");
    }
    assert_eq!(
        filter.matches(" > 5").count() + filter.matches(" < 9").count(),
        3,
        "{filter}"
    );
}

#[test]
fn a_plan_that_needs_no_rewrite_stays_as_it_is() {
    for query in [
        "SELECT * FROM a, c, b WHERE a.k = c.k AND b.k = c.x AND a.x > 1 AND a.x < b.x",
        "SELECT * FROM a, b, c WHERE a.k = c.k",
        "SELECT * FROM a JOIN b ON a.k = b.k JOIN (c JOIN wide ON c.k = wide.k) ON b.x = wide.x",
    ] {
        let operators = |settings: &[(&str, &str)]| {
            let plan = plan_with(settings, query);
            plan.split_once("\n\n").unwrap().1.to_owned()
        };
        assert_eq!(operators(&[]), operators(&AS_WRITTEN), "{query}");
    }
}

#[test]
fn reordered_tables_keep_their_ttl_and_their_regular_joins() {
    let hinted = UNLUCKY.replace(
        "SELECT",
        "SELECT /*+ STATE_TTL('a' = '1 h', 'b' = '2 h', 'c' = '3 h') */",
    );
    let plan = plan_with(
        &[],
        &format!("{hinted} AND c.ts BETWEEN a.ts AND a.ts + INTERVAL '1' MINUTE"),
    );
    let joins: Vec<&str> = plan.lines().filter(|line| line.starts_with("  Join ")).collect();
    assert!(
        matches!(joins[..], [first, second] if first.contains("ttl(1 h) ttl(3 h)") && second.contains("ttl(2 h)")),
        "{plan}"
    );
}

#[test]
fn a_key_that_rejects_values_stays_behind_the_conditions_that_guard_it() {
    for query in [
        "SELECT a.x FROM a LEFT JOIN b ON (a.x = 1 AND CAST(a.s AS INT) = b.k) OR (a.x = 2 AND b.k = CAST(a.s AS INT))",
        "SELECT a.x FROM a JOIN b ON a.x < b.x JOIN c ON CAST(a.s AS INT) = c.k AND c.x = b.k",
    ] {
        assert_eq!(joins_without_key(&plan_with(&[], query)), 1, "{query}");
        let tolerant = plan_with(&[], &query.replace("CAST", "TRY_CAST"));
        assert_eq!(joins_without_key(&tolerant), 0, "{tolerant}");
    }
    let unguarded = plan_with(
        &[],
        "SELECT a.x FROM a, b, c WHERE CAST(a.s AS INT) = c.k AND c.x = b.k",
    );
    assert_eq!(joins_without_key(&unguarded), 0, "{unguarded}");
}

#[test]
fn a_join_without_a_key_is_a_warning_unless_one_side_is_small() {
    let found = warnings("SELECT a.x FROM a\nJOIN b ON a.k = b.k OR a.x = b.x");
    assert!(
        matches!(&found[..], [only] if only.starts_with("line 7, column 6: the join has no key")),
        "{found:?}"
    );
    for (query, count) in [
        ("SELECT * FROM a, b, c WHERE a.k = c.k", 1),
        ("SELECT a.x FROM a JOIN c ON a.ts = c.ts", 1),
        ("SELECT a.x FROM a JOIN c ON a.ts = c.ts AND a.k = c.k", 0),
        ("SELECT * FROM a WHERE k > ANY (SELECT k FROM b)", 1),
        ("SELECT * FROM a WHERE k > (SELECT MAX(k) FROM b)", 0),
        ("SELECT * FROM a WHERE k NOT IN (SELECT k FROM b)", 0),
        (
            "SELECT k > ALL (SELECT k FROM b), EXISTS (SELECT 1 FROM c) FROM a",
            0,
        ),
        ("SELECT * FROM a, (VALUES (1), (2)) AS v (n)", 0),
    ] {
        assert_eq!(warnings(query).len(), count, "{query}");
    }
}

#[test]
fn a_time_condition_bounds_a_subquery_over_append_only_rows() {
    let changes = "CREATE TABLE d WITH ('connector' = 'changes') LIKE c;";
    let near = |table: &str| {
        format!("FROM {table} o WHERE o.k = a.k AND o.ts BETWEEN a.ts AND a.ts + INTERVAL '1' MINUTE")
    };
    let (c, d) = (near("c"), near("d"));
    for (condition, bounded) in [
        (format!("EXISTS (SELECT 1 {c})"), 1),
        (format!("NOT EXISTS (SELECT 1 {c})"), 1),
        (format!("x IN (SELECT x {c})"), 1),
        (format!("x NOT IN (SELECT x {c})"), 1),
        (
            "EXISTS (SELECT 1 FROM c WHERE c.k = a.k AND a.ts BETWEEN c.ts - INTERVAL '1' HOUR AND c.ts)"
                .to_owned(),
            1,
        ),
        ("ts IN (SELECT ts FROM c)".to_owned(), 1),
        (
            format!("NOT EXISTS (SELECT 1 {c} AND x = 1) AND EXISTS (SELECT 1 {c})"),
            2,
        ),
        (format!("x IN (SELECT DISTINCT x {c})"), 1),
        (format!("x NOT IN (SELECT x {c} GROUP BY x)"), 1),
        (format!("EXISTS (SELECT * {c} LIMIT 1)"), 1),
        (
            format!("NOT EXISTS (SELECT DISTINCT x {c} ORDER BY x LIMIT 2)"),
            1,
        ),
        (format!("EXISTS (SELECT * {c} LIMIT 1 OFFSET 1)"), 0),
        (format!("x IN (SELECT x {c} ORDER BY x LIMIT 1)"), 0),
        (format!("x = 1 OR EXISTS (SELECT 1 {c})"), 0),
        (format!("(SELECT COUNT(*) {c}) > 1"), 0),
        (format!("EXISTS (SELECT 1 {d})"), 0),
        (
            "EXISTS (SELECT 1 FROM c WHERE c.k = a.k AND c.ts > a.ts)".to_owned(),
            0,
        ),
    ] {
        let query = format!("{changes} SELECT k FROM a WHERE {condition}");
        let interval_joins = |settings: &[(&str, &str)]| {
            let plan = plan_with(settings, &query);
            let joins = plan.lines().filter(|line| line.starts_with("  IntervalJoin "));
            joins.filter(|line| line.contains(" on(")).count()
        };
        assert_eq!(interval_joins(&[]), bounded, "{condition}");
        assert_eq!(
            interval_joins(&[("pipeline.plan-disabled-rules", "bounded-subqueries")]),
            0,
            "{condition}"
        );
        assert_eq!(interval_joins(&AS_WRITTEN), 0, "{condition}");
        let warned = |script: &str| {
            warnings(script)
                .iter()
                .filter(|text| text.contains("time condition"))
                .count()
        };
        assert_eq!(warned(&query), usize::from(bounded == 0), "{condition}");
        assert_eq!(
            warned(&format!("SET 'table.exec.state.ttl' = '1 h'; {query}")),
            0,
            "{condition}"
        );
    }
    let joined = format!(
        "{changes} SELECT e.k FROM (SELECT * FROM a WHERE EXISTS (SELECT 1 {c})) e JOIN d ON e.k = d.k AND e.ts = d.ts"
    );
    assert!(!plan_with(&[], &joined).contains("IntervalJoin"));
}

#[test]
fn state_that_the_ttl_does_not_bound_is_a_warning() {
    let sums = "(SELECT k, SUM(x) AS n FROM a GROUP BY k)";
    let pattern = |within: &str| {
        format!(
            "SELECT * FROM a MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts MEASURES P.x AS y PATTERN (P Q) {within}
             DEFINE P AS P.x = 1, Q AS Q.x = 2)"
        )
    };
    for (query, subject) in [
        (
            "SELECT k, COUNT(DISTINCT s) FROM a GROUP BY k".to_owned(),
            Some("DISTINCT"),
        ),
        (
            "SELECT k, LISTAGG(s) FROM a GROUP BY k".to_owned(),
            Some("LISTAGG"),
        ),
        (format!("SELECT MAX(n) FROM {sums}"), Some("MAX")),
        (format!("SELECT * FROM {sums} ORDER BY n LIMIT 3"), Some("Top-N")),
        (
            "SELECT COUNT(DISTINCT x) OVER (PARTITION BY k ORDER BY ts) FROM a".to_owned(),
            Some("DISTINCT"),
        ),
        (
            "SELECT SUM(x) OVER (PARTITION BY k ORDER BY x) FROM a".to_owned(),
            Some("OVER"),
        ),
        (pattern(""), Some("WITHIN")),
        (pattern("WITHIN INTERVAL '1' HOUR"), None),
        ("SELECT k, MAX(x), COUNT(*) FROM a GROUP BY k".to_owned(), None),
        (format!("SELECT SUM(n) FROM {sums}"), None),
        ("SELECT * FROM a ORDER BY x LIMIT 3".to_owned(), None),
        (
            "SELECT COUNT(DISTINCT s) FROM a GROUP BY TUMBLE(ts, INTERVAL '1' HOUR)".to_owned(),
            None,
        ),
    ] {
        assert_eq!(warnings(&query), [""; 0], "{query}");
        let found = warnings(&format!("SET 'table.exec.state.ttl' = '1 h'; {query}"));
        assert_eq!(found.len(), usize::from(subject.is_some()), "{query}: {found:?}");
        assert!(
            found
                .iter()
                .zip(subject)
                .all(|(text, subject)| text.contains(subject)),
            "{found:?}"
        );
    }
    let hinted = warnings("SELECT /*+ STATE_TTL('a' = '1 h') */ k, COUNT(DISTINCT s) FROM a GROUP BY k");
    assert!(
        matches!(&hinted[..], [only] if only.starts_with("line 6, column 1: the state TTL")),
        "{hinted:?}"
    );
}
