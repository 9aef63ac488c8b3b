//! What follows from the upsert key: whether a sink gets a materializer, and how its operators treat retractions. `EXPLAIN`
//! and the golden plans show only the first.

use super::FakeRegistry;
use holdfast_common::config::Configuration;
use holdfast_dataflow::operator::OperatorSpec;
use holdfast_dataflow::retractions::RetractionRule;

const TABLES: &str = "
    CREATE TABLE t (k INT, v INT) WITH ('connector' = 'x');
    CREATE TABLE cdc (k INT, v INT, proc AS PROCTIME(), PRIMARY KEY (k) NOT ENFORCED) WITH ('connector' = 'changes');
    CREATE TABLE dim (id INT, name INT, PRIMARY KEY (id) NOT ENFORCED) WITH ('connector' = 'jdbc');
    CREATE TABLE by_k (k BIGINT, v BIGINT, PRIMARY KEY (k) NOT ENFORCED) WITH ('connector' = 'jdbc');
    CREATE TABLE by_both (k BIGINT, v BIGINT, PRIMARY KEY (k, v) NOT ENFORCED) WITH ('connector' = 'jdbc');
    CREATE VIEW counts AS SELECT k, COUNT(*) AS n FROM t GROUP BY k;
    CREATE VIEW ranks AS SELECT k, v, ROW_NUMBER() OVER (PARTITION BY k ORDER BY v) AS n FROM t;";

/// How the changes of a query reach its upsert sink.
#[derive(Debug, PartialEq, Eq)]
enum KeyUse {
    /// Directly, and each `-U` is followed by its `+U`.
    Upserts,
    /// Directly, and the sink deletes by its key.
    Deletes,
    /// Through a materializer whose input has one row for each key.
    MaterializedByKey,
    /// Through a materializer that compares whole rows.
    MaterializedByValue,
}

fn key_use(sink: &str, query: &str) -> KeyUse {
    let script = format!("{TABLES} INSERT INTO {sink} {query}");
    let graph = crate::plan(&script, &Configuration::default(), &FakeRegistry).unwrap();
    let mut operators = graph.vertices.iter().flat_map(|vertex| &vertex.chain);
    let first = operators
        .find(|node| matches!(node.spec, OperatorSpec::Materialize(_) | OperatorSpec::Sink(_)))
        .unwrap();
    match (&first.spec, &first.retractions) {
        (OperatorSpec::Sink(_), RetractionRule::SinkDeletes { .. }) => KeyUse::Deletes,
        (OperatorSpec::Sink(_), _) => KeyUse::Upserts,
        (_, RetractionRule::MaterializeByKey) => KeyUse::MaterializedByKey,
        _ => KeyUse::MaterializedByValue,
    }
}

#[test]
fn plan_nodes_and_operators_pass_the_key_on_alike() {
    use KeyUse::{Deletes, MaterializedByKey, MaterializedByValue, Upserts};
    let lookup = "JOIN dim FOR SYSTEM_TIME AS OF cdc.proc ON v = id";
    for (sink, query, expected) in [
        ("by_k", "SELECT * FROM counts", Upserts),
        ("by_k", "SELECT * FROM counts WHERE n < 5", MaterializedByKey),
        ("by_k", "SELECT k + 1, n FROM counts", MaterializedByValue),
        ("by_k", "SELECT n, k FROM counts", MaterializedByValue),
        ("by_both", "SELECT k, k + 1 FROM counts", Upserts),
        ("by_both", "SELECT * FROM counts", MaterializedByValue),
        (
            "by_k",
            "SELECT * FROM counts UNION ALL SELECT * FROM counts",
            MaterializedByValue,
        ),
        ("by_k", "SELECT k, v FROM ranks WHERE n = 1", Upserts),
        ("by_k", "SELECT k, v FROM ranks WHERE n <= 2", MaterializedByValue),
        ("by_both", "SELECT k, n FROM ranks WHERE n <= 2", Upserts),
        // Only the operators know that the number of a single rank is a constant.
        ("by_both", "SELECT k, n FROM ranks WHERE n = 1", MaterializedByKey),
        ("by_k", "SELECT k, v FROM cdc", Deletes),
        ("by_k", "SELECT k, v FROM cdc WHERE v > 0", Deletes),
        ("by_k", &format!("SELECT k, name FROM cdc LEFT {lookup}"), Deletes),
        ("by_k", &format!("SELECT k, name FROM cdc {lookup}"), Deletes),
        ("by_k", "SELECT k, RAND_INTEGER(9) FROM counts", Upserts),
        // The Recall of a filtered changelog goes by whole rows, and so reorders the changes of a key.
        (
            "by_k",
            "SELECT k, n + RAND_INTEGER(9) FROM counts WHERE n < 5",
            MaterializedByValue,
        ),
    ] {
        assert_eq!(key_use(sink, query), expected, "INSERT INTO {sink} {query}");
    }
}

#[test]
fn on_conflict_do_error_needs_a_query_without_conflicts() {
    let plan = |query: &str, settings: &Configuration| {
        let script = format!("{TABLES} INSERT INTO by_k {query} ON CONFLICT DO ERROR");
        crate::plan(&script, settings, &FakeRegistry).map(drop)
    };
    let former_release = Configuration::from_pairs([("pipeline.plan-level", "5")]).unwrap();
    for query in ["SELECT k, n FROM counts", "SELECT k, v FROM cdc WHERE v > 0"] {
        plan(query, &Configuration::default()).unwrap();
    }
    for query in ["SELECT k, v FROM t", "SELECT n, k FROM counts"] {
        let error = plan(query, &Configuration::default()).unwrap_err().to_string();
        assert!(
            error.contains("conflicting rows for one key of the table 'by_k'"),
            "{error}"
        );
        plan(query, &former_release).unwrap();
    }
}
