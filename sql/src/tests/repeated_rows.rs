//! Whether a snapshot row that a source delivers twice is counted twice.

use super::FakeRegistry;
use holdfast_common::config::Configuration;
use holdfast_dataflow::operator::OperatorSpec;
use holdfast_dataflow::retractions::RepeatedRows::{Count, CountAfterTtl, Harmless};

const TABLES: &str = "
    CREATE TABLE keyed (id INT, n INT, PRIMARY KEY (id) NOT ENFORCED) WITH ('connector' = 'changes');
    CREATE TABLE keyless (id INT, n INT) WITH ('connector' = 'changes');
    CREATE TABLE o (id INT, n INT, PRIMARY KEY (id) NOT ENFORCED) WITH ('connector' = 'jdbc');";

#[test]
fn a_source_knows_whether_a_repeated_row_counts_twice() {
    let after_ttl = CountAfterTtl { ttl_ms: 1000 };
    for (level, ttl, statement, wanted) in [
        ("3", "0", "SELECT SUM(n) FROM keyed", Harmless),
        ("3", "1 s", "SELECT SUM(n) FROM keyed", after_ttl),
        ("2", "0", "SELECT SUM(n) FROM keyed", Count),
        ("3", "0", "SELECT SUM(n) FROM keyless WHERE n > 0", Count),
        ("3", "0", "SELECT n FROM keyless", Harmless),
        ("3", "0", "INSERT INTO o SELECT * FROM keyless", Count),
        (
            "3",
            "1 s",
            "INSERT INTO o SELECT * FROM keyed WHERE n > 0",
            Harmless,
        ),
        (
            "2",
            "0",
            "INSERT INTO o SELECT * FROM keyed WHERE n > 0",
            Harmless,
        ),
        ("3", "1 s", "INSERT INTO o SELECT n, id FROM keyed", after_ttl),
    ] {
        let base = Configuration::from_pairs([("pipeline.plan-level", level)]).unwrap();
        let script = format!("SET 'table.exec.state.ttl' = '{ttl}'; {TABLES} {statement}");
        let graph = crate::plan(&script, &base, &FakeRegistry).unwrap();
        let OperatorSpec::Source(source) = &graph.vertices[0].chain[0].spec else {
            panic!("{statement} begins with no source");
        };
        assert_eq!(
            source.table.repeated_rows, wanted,
            "level {level}, TTL {ttl}: {statement}"
        );
    }
}
