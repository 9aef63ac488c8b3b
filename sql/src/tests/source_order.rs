//! Which sources must keep the order of their rows.

use super::FakeRegistry;
use holdfast_common::config::Configuration;
use holdfast_dataflow::operator::OperatorSpec;

const TABLES: &str = "
    CREATE TABLE orders (k INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH ('connector' = 'datagen');
    CREATE TABLE rates (k INT, v INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH ('connector' = 'datagen');
    CREATE VIEW latest AS SELECT k, v + 1 AS v, ts
      FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY k ORDER BY ts DESC) AS n FROM rates WHERE v > 0) WHERE n = 1;";

#[test]
fn only_the_source_of_a_versioned_view_needs_its_order() {
    for (version, expected) in [("FOR SYSTEM_TIME AS OF o.ts", &["rates"][..]), ("", &[])] {
        let script = format!("{TABLES} SELECT r.v FROM orders o JOIN latest {version} AS r ON o.k = r.k");
        let graph = crate::plan(&script, &Configuration::default(), &FakeRegistry).unwrap();
        let ordered = graph
            .vertices
            .iter()
            .filter_map(|vertex| match &vertex.chain[0].spec {
                OperatorSpec::Source(source) if source.table.needs_order => Some(source.table.name.as_str()),
                _ => None,
            });
        assert_eq!(ordered.collect::<Vec<_>>(), expected);
    }
}
