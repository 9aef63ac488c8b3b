//! The plans of calls of functions in Java and Python: which rows reach a function, how often, and what follows for retractions.

use super::function_pins::FakeResolver;
use super::{FakeRegistry, golden, invariants};
use crate::{PlanError, explain, plan, with_function_pins};
use holdfast_common::config::Configuration;
use holdfast_dataflow::graph::{JobGraph, OperatorNode};
use holdfast_dataflow::operator::{CallOutput, FunctionCallSpec, OperatorSpec};
use holdfast_dataflow::retractions::RetractionRule;
use std::sync::Arc;

fn planned_after(prelude: &str, sql: &str) -> Result<JobGraph, PlanError> {
    let resolver = Arc::new(FakeResolver::default());
    let pinned = with_function_pins(
        &format!("{}\n{sql}", prelude.replace('\n', " ")),
        resolver,
        &FakeRegistry,
    )?;
    let graph = plan(&pinned, &Configuration::new(), &FakeRegistry)?;
    invariants::check(&graph);
    Ok(graph)
}

/// Plans a script after the tables and functions of the golden file.
fn attempt(sql: &str) -> Result<JobGraph, PlanError> {
    planned_after(&golden::read(&golden::folder().join("function_calls.txt")).0, sql)
}

fn planned(sql: &str) -> JobGraph {
    attempt(sql).unwrap_or_else(|error| panic!("{sql}: {error}"))
}

fn operators(graph: &JobGraph) -> impl Iterator<Item = &OperatorNode> {
    graph.vertices.iter().flat_map(|vertex| &vertex.chain)
}

fn calls(graph: &JobGraph) -> Vec<&FunctionCallSpec> {
    let specs = operators(graph).filter_map(|node| match &node.spec {
        OperatorSpec::FunctionCall(spec) => Some(spec),
        _ => None,
    });
    specs.collect()
}

fn has(graph: &JobGraph, is_wanted: fn(&OperatorSpec) -> bool) -> bool {
    operators(graph).any(|node| is_wanted(&node.spec))
}

/// Whether a filter comes before the first call.
fn filters_first(graph: &JobGraph) -> bool {
    let mut before = operators(graph).take_while(|node| !matches!(node.spec, OperatorSpec::FunctionCall(_)));
    before.any(|node| matches!(&node.spec, OperatorSpec::Calc(calc) if calc.filter.is_some()))
}

#[test]
fn plans() {
    golden::check(&golden::folder().join("function_calls.txt"), |prelude, sql| {
        planned_after(prelude, sql).map_or_else(|error| error.to_string(), |graph| explain(&graph))
    });
}

#[test]
fn a_function_is_called_once_and_only_for_the_rows_that_reach_it() {
    // For each operator, whether it has a guard.
    let cases: &[(&str, &[bool])] = &[
        ("SELECT up('constant') FROM t", &[false]),
        ("SELECT up(up(s)) FROM t", &[false, false]),
        (
            "SELECT y, y || y FROM (SELECT up(s) AS y FROM t) WHERE y <> ''",
            &[false],
        ),
        ("SELECT up(s) FROM t WHERE up(s) <> '' AND up(s) <> 'X'", &[false]),
        ("SELECT COALESCE(up(s), 'none') FROM t", &[false]),
        ("SELECT COALESCE(s, up(r), 'none') FROM t", &[true]),
        ("SELECT IF(k > 0, up(s), up(r)) FROM t", &[true, true]),
        ("SELECT k > 0 AND is_valid(s) FROM t", &[true]),
        ("SELECT k FROM t WHERE is_valid(s) OR is_valid(r)", &[false, true]),
        ("SELECT IF(k > 0, up(s), ''), up(s) FROM t", &[true, true]),
        ("VALUES (up('a')), (up('b'))", &[true, true]),
        ("SELECT draw(k), draw(k) FROM t", &[false, false]),
        ("SELECT draw(k) BETWEEN 0.1 AND 0.2 FROM t", &[false]),
        ("SELECT draw(k), COUNT(*) FROM t GROUP BY draw(k)", &[false]),
        (
            "CREATE FUNCTION g(x BIGINT) RETURN draw(x); SELECT g(k), g(k) FROM t",
            &[false, false],
        ),
        (
            "SELECT k FROM (SELECT k, up(s), up(r), up(s || r), twice(k), twice(k + 1) FROM t)",
            &[],
        ),
        ("SELECT loud FROM computed", &[false]),
        ("SELECT s FROM computed", &[]),
        ("SELECT IF(s <> '', loud, '') FROM computed", &[true]),
        ("SELECT IF(s <> '', loud, ''), NOW() FROM computed", &[true]),
        (
            "SELECT IF(s <> '', loud, UUID()) FROM computed WHERE RAND() < 2",
            &[true],
        ),
        (
            "SELECT IF(k > 0, y, 0), NOW() FROM (SELECT k, draw(k) AS y FROM t) WHERE y < 0.5",
            &[false],
        ),
        (
            "SELECT IF(k > 0, y, 0), NOW() FROM (SELECT k, draw(k) AS y FROM t)",
            &[true],
        ),
        (
            "SELECT y FROM (SELECT k, draw(k) AS y FROM t) WHERE y < RAND() AND y > 0.1",
            &[false],
        ),
        (
            "SELECT IF(k > 0, z, ''), y, UUID() FROM (SELECT k, draw(k) AS y, up(s) AS z FROM t) WHERE y < 0.5",
            &[false, true],
        ),
        (
            "SELECT IF(is_valid(s), y, '') FROM (SELECT * FROM (SELECT s, up(s) AS y FROM t))",
            &[false, true],
        ),
        (
            "SELECT MAX(IF(k > 0, y, '')) FROM (SELECT k, up(s) AS y FROM t)",
            &[true],
        ),
        (
            "SELECT k FROM (SELECT k, up(s) AS y FROM t) WHERE k > 0 OR y <> ''",
            &[true],
        ),
    ];
    for (sql, expected) in cases {
        let graph = planned(sql);
        let guards: Vec<bool> = calls(&graph).iter().map(|call| call.guard.is_some()).collect();
        assert_eq!(guards, *expected, "{sql}\n{}", explain(&graph));
    }
}

#[test]
fn an_inline_call_is_as_deterministic_as_its_function() {
    for (millis, expected) in [("up('1')", true), ("draw(k)", false)] {
        let graph = planned(&format!(
            "CREATE TABLE w (k BIGINT, ts AS TO_TIMESTAMP_LTZ(CAST({millis} AS BIGINT), 3), WATERMARK FOR ts AS ts)
             WITH ('connector' = 'x'); SELECT ts FROM w"
        ));
        let OperatorSpec::Source(source) = &graph.vertices[0].chain[0].spec else {
            panic!("{}", explain(&graph));
        };
        let values = source
            .computed
            .iter()
            .flat_map(|calc| calc.projection.iter().flatten());
        let calling = values.filter(|value| !value.udf_calls().is_empty());
        assert_eq!(
            Vec::from_iter(calling.map(|value| value.is_deterministic())),
            [expected]
        );
    }
}

#[test]
fn filters_go_before_a_call_unless_it_protects_them() {
    for (sql, expected) in [
        ("SELECT loud FROM computed WHERE s <> ''", true),
        ("SELECT k FROM t WHERE CAST(s AS INT) > 0 AND is_valid(s)", true),
        ("SELECT k FROM t WHERE is_valid(s) AND CAST(s AS INT) > 0", false),
        ("SELECT word FROM t, LATERAL TABLE(words(s)) WHERE k > 0", true),
        ("SELECT word FROM t, LATERAL TABLE(words(s)) WHERE n > 0", false),
    ] {
        assert_eq!(filters_first(&planned(sql)), expected, "{sql}");
    }
}

#[test]
fn a_call_in_an_equality_is_a_join_key() {
    for sql in [
        "SELECT a.k FROM t a JOIN t b ON up(a.s) = b.r",
        "SELECT a.k FROM t a, t b WHERE up(a.s) = up(b.r) AND is_valid(a.s || b.s)",
        "SELECT a.k FROM t a FULL JOIN t b ON a.s = up(b.r) AND is_valid(a.r)",
        "SELECT a.k FROM t a JOIN t b ON draw(a.k) = CAST(b.k AS DOUBLE)",
        "SELECT k FROM t WHERE up(s) IN (SELECT s FROM computed)",
    ] {
        let graph = planned(sql);
        let keys = operators(&graph).filter_map(|node| match &node.spec {
            OperatorSpec::Join(join) => Some(join.sides[0].keys.len()),
            _ => None,
        });
        assert_eq!(keys.collect::<Vec<_>>(), [1], "{sql}");
    }
}

#[test]
fn a_window_aggregation_still_assigns_its_windows() {
    for sql in [
        "SELECT SUM(twice(k)) FROM TABLE(HOP(TABLE t, DESCRIPTOR(ts), INTERVAL '1' MINUTE, INTERVAL '1' HOUR)) w
         WHERE is_valid(s) GROUP BY window_start, window_end, up(r)",
        "SELECT SUM(twice(k)) FROM t GROUP BY SESSION(ts, INTERVAL '1' MINUTE)",
    ] {
        let graph = planned(sql);
        assert!(has(&graph, |spec| matches!(spec, OperatorSpec::WindowAggregate(_))), "{sql}");
        let assigns = |spec: &OperatorSpec| matches!(spec, OperatorSpec::WindowAssign(_) | OperatorSpec::SessionAssign(_));
        assert!(!has(&graph, assigns), "{sql}");
    }
}

#[test]
fn results_are_recalled_where_retractions_need_them() {
    const TRUST: &str = "SET 'user-code.trust-deterministic' = 'true';";
    for (settings, sql, expected) in [
        ("", "SELECT up(s) FROM t", false),
        ("", "SELECT up(s) FROM upserts", true),
        ("", "SELECT k FROM upserts WHERE is_valid(s)", true),
        ("", "SELECT word FROM upserts, LATERAL TABLE(words(s))", true),
        ("", "INSERT INTO by_key SELECT twice(k), s FROM upserts", true),
        ("", "INSERT INTO by_key SELECT k, up(s) FROM upserts", false),
        (TRUST, "SELECT up(s) FROM upserts", false),
        (TRUST, "SELECT draw(k) FROM upserts", true),
        (
            TRUST,
            "SELECT word FROM upserts, LATERAL TABLE(words(UUID()))",
            true,
        ),
    ] {
        let graph = planned(&format!("{settings} {sql}"));
        assert_eq!(
            has(&graph, |spec| matches!(spec, OperatorSpec::Recall(_))),
            expected,
            "{sql}"
        );
        let call = calls(&graph)[0];
        assert_eq!(call.is_recalled, expected, "{sql}");
        assert_eq!(call.output == CallOutput::Array, sql.contains("LATERAL"), "{sql}");
    }
}

#[test]
fn a_delete_that_has_only_its_key_is_not_sent() {
    for sql in [
        "INSERT INTO by_key SELECT k, up(s) FROM upserts",
        "INSERT INTO by_key SELECT k, up(s) FROM changes WHERE is_valid(s)",
        "CREATE VIEW v AS SELECT k, up(s) AS y, ts FROM upserts WHERE s <> '';
         SELECT y FROM t JOIN v FOR SYSTEM_TIME AS OF t.ts ON t.k = v.k",
    ] {
        let graph = planned(sql);
        for node in operators(&graph).filter(|node| matches!(node.spec, OperatorSpec::FunctionCall(_))) {
            assert!(matches!(node.retractions, RetractionRule::LookupByKey), "{sql}");
        }
        // A version that fails the view's WHERE must still reach the join.
        if sql.contains("VIEW") {
            assert!(calls(&graph)[0].guard.is_some() && !filters_first(&graph));
        }
    }
}

#[test]
fn arguments_are_described_as_flink_types_them() {
    let graph = planned(
        "SELECT anything('ab', 1, 1.50, NULL, CAST(NULL AS INT), TRUE, X'0A', INTERVAL '2' SECOND, DATE '2024-02-29', k, k + 1,
                         s, r, COALESCE(s, ''), ts, size => 2) FROM t",
    );
    let arguments = &calls(&graph)[0].call.arguments;
    let described = arguments
        .iter()
        .map(|argument| (argument.sql_type.as_str(), argument.literal.as_deref()));
    assert_eq!(
        described.collect::<Vec<_>>(),
        [
            ("CHAR(2) NOT NULL", Some("ab")),
            ("INT NOT NULL", Some("1")),
            ("DECIMAL(3, 2) NOT NULL", Some("1.50")),
            ("NULL", None),
            ("INT", None),
            ("BOOLEAN NOT NULL", Some("TRUE")),
            ("BINARY(1) NOT NULL", Some("0a")),
            ("INTERVAL SECOND(3) NOT NULL", Some("2000")),
            ("DATE NOT NULL", Some("2024-02-29")),
            ("BIGINT NOT NULL", None),
            ("BIGINT NOT NULL", None),
            ("STRING", None),
            ("VARCHAR(8)", None),
            ("STRING NOT NULL", None),
            ("TIMESTAMP(3)", None),
            ("INT NOT NULL", Some("2")),
        ]
    );
    assert!(arguments[3].is_null && arguments[4].is_null && !arguments[11].is_null);
    assert_eq!(arguments[15].name.as_deref(), Some("size"));
    let cast = planned("SELECT anything(CAST('a' AS STRING), CAST(r AS STRING), CAST(s AS CHAR(3))) FROM t");
    let types = calls(&cast)[0]
        .call
        .arguments
        .iter()
        .map(|argument| argument.sql_type.clone());
    assert_eq!(
        types.collect::<Vec<_>>(),
        ["STRING NOT NULL", "STRING", "CHAR(3)"]
    );
    let padded = planned("SELECT anything(b.k, a.*) FROM upserts a LEFT JOIN t b ON a.s = b.s");
    let types = calls(&padded)[0]
        .call
        .arguments
        .iter()
        .map(|argument| argument.sql_type.as_str());
    assert_eq!(
        types.collect::<Vec<_>>(),
        ["BIGINT", "BIGINT NOT NULL", "STRING", "TIMESTAMP(3)"]
    );
}

/// A primitive parameter is an overload only for such an argument.
#[test]
fn values_and_aggregates_of_groups_stay_not_null() {
    for (sql, expected) in [
        (
            "SELECT anything(a) FROM (VALUES (1), (2)) AS v (a)",
            "INT NOT NULL",
        ),
        (
            "SELECT anything(a) FROM (VALUES (1), (CAST(NULL AS INT))) AS v (a)",
            "INT",
        ),
        (
            "SELECT anything(m) FROM (SELECT MAX(k) AS m FROM upserts GROUP BY s)",
            "BIGINT NOT NULL",
        ),
        (
            "SELECT anything(m) FROM (SELECT MAX(k) AS m FROM upserts)",
            "BIGINT",
        ),
        (
            "SELECT anything(m) FROM (SELECT MAX(k) FILTER (WHERE k > 0) AS m FROM upserts GROUP BY s)",
            "BIGINT",
        ),
    ] {
        let graph = planned(sql);
        assert_eq!(calls(&graph)[0].call.arguments[0].sql_type, expected, "{sql}");
    }
}

#[test]
fn only_a_system_function_hides_a_built_in_one() {
    for (create, call, expected) in [
        ("TEMPORARY SYSTEM", "lower", 1),
        ("TEMPORARY", "lower", 0),
        ("TEMPORARY", "default_database.lower", 1),
    ] {
        let graph = planned(&format!(
            "CREATE {create} FUNCTION lower AS 'x.Up'; SELECT {call}(s) FROM t"
        ));
        assert_eq!(calls(&graph).len(), expected, "{create} {call}");
    }
}

#[test]
fn a_call_that_no_operator_can_make_is_inline() {
    for sql in [
        "SELECT 1 FROM t a LEFT JOIN t b ON is_valid(a.s || b.s)",
        "SELECT k FROM t a WHERE NOT EXISTS (SELECT 1 FROM t b WHERE a.k = b.k AND is_valid(a.s || b.s))",
        "CREATE TABLE w (s STRING, ts AS TO_TIMESTAMP(up(s)), WATERMARK FOR ts AS ts) WITH ('connector' = 'x'); SELECT s FROM w",
        "CREATE TABLE d (k BIGINT, s STRING, y AS up(s)) WITH ('connector' = 'jdbc');
         SELECT y FROM t JOIN d FOR SYSTEM_TIME AS OF PROCTIME() ON d.k = t.k",
    ] {
        assert!(has(&planned(sql), |spec| spec.inline_calls().len() == 1), "{sql}");
    }
}

#[test]
fn other_positions_are_rejected_by_name() {
    for (sql, expected) in [
        (
            "SELECT 1 FROM upserts a LEFT JOIN t b ON draw(a.k + b.k) > 0.5",
            "'draw' is not deterministic",
        ),
        ("SELECT words(s) FROM t", "words is a table function"),
        (
            "SELECT * FROM t, LATERAL TABLE(up(s))",
            "up is not a table function",
        ),
        (
            "SELECT * FROM t LEFT JOIN LATERAL TABLE(words(s)) ON n > 0",
            "ON TRUE",
        ),
        ("SELECT * FROM TABLE(words(TABLE t))", "process table function"),
    ] {
        let error = attempt(sql).map(drop).unwrap_err();
        assert!(error.message.contains(expected), "{sql}: {error}");
        assert_eq!(error.line, 2, "{sql}: {error}");
    }
}

fn attempt_with_raw(sql: &str) -> Result<JobGraph, PlanError> {
    attempt(&format!(
        "CREATE FUNCTION to_point AS 'x.Point'; CREATE FUNCTION to_bits AS 'x.Bits'; CREATE FUNCTION as_text AS 'x.Text';
         CREATE VIEW v AS SELECT k, to_point(k) AS p, to_bits(k) AS b FROM t; {sql}"
    ))
}

#[test]
fn raw_values_pass_between_functions() {
    for sql in [
        "SELECT as_text(to_point(k)) FROM t",
        "SELECT as_text(COALESCE(p, to_point(0))) FROM v WHERE b IS NOT NULL",
        "SELECT as_text(CASE WHEN k > 0 THEN p END, ARRAY[p, p]) FROM v",
        "SELECT as_text(v.p, w.b) FROM v JOIN v AS w ON v.k = w.k",
        "SELECT as_text(p), COUNT(b) FROM v GROUP BY p",
    ] {
        attempt_with_raw(sql).unwrap_or_else(|error| panic!("{sql}: {error}"));
    }
}

#[test]
fn raw_values_are_neither_shown_nor_converted() {
    for (sql, expected) in [
        ("SELECT p FROM v", "RAW('x.Geometry') in the result's column 'p'"),
        ("SELECT ARRAY[b] FROM v", "BITMAP in the result's column"),
        ("INSERT INTO by_key SELECT k, p FROM v", "in the column by_key.s"),
        ("SELECT CAST(p AS STRING) FROM v", "in a cast"),
        ("SELECT CONCAT('a', (p)) FROM v", "in a cast"),
        ("SELECT up(p) FROM v", "with another type"),
        ("SELECT as_text(COALESCE(p, b)) FROM v", "with another type"),
        ("SELECT p FROM v UNION ALL SELECT b FROM v", "with another type"),
        ("SELECT k FROM v, UNNEST(ARRAY[p]) AS u(e)", "in UNNEST"),
        (
            "SELECT as_text(CAST(NULL AS ROW<`$raw BITMAP` BYTES>))",
            "cannot be declared",
        ),
    ] {
        let error = attempt_with_raw(sql).map(drop).unwrap_err().to_string();
        assert!(error.contains(expected), "{sql}: {error}");
    }
}
