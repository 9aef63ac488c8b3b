//! Whether a snapshot row that a source delivers twice is counted twice, and whether a delete needs more than its key.

use super::FakeRegistry;
use holdfast_common::config::Configuration;
use holdfast_common::features::FEATURE_LEVEL;
use holdfast_common::plan_rules::PlanRules;
use holdfast_dataflow::operator::OperatorSpec;
use holdfast_dataflow::retractions::PartialImages;
use holdfast_dataflow::retractions::RepeatedRows::{Count, CountAfterTtl, Harmless};

const TABLES: &str = "
    CREATE TABLE keyed (id INT, n INT, PRIMARY KEY (id) NOT ENFORCED) WITH ('connector' = 'changes');
    CREATE TABLE keyless (id INT, n INT) WITH ('connector' = 'changes');
    CREATE TABLE o (id INT, n INT, PRIMARY KEY (id) NOT ENFORCED) WITH ('connector' = 'jdbc');";

#[test]
fn a_source_knows_whether_a_repeated_row_counts_twice() {
    let after_ttl = CountAfterTtl { ttl_ms: 1000 };
    for (disabled, ttl, statement, wanted) in [
        ("", "0", "SELECT SUM(n) FROM keyed", Harmless),
        ("", "1 s", "SELECT SUM(n) FROM keyed", after_ttl),
        ("normalized-sources", "0", "SELECT SUM(n) FROM keyed", Count),
        ("", "0", "SELECT SUM(n) FROM keyless WHERE n > 0", Count),
        ("", "0", "SELECT n FROM keyless", Harmless),
        ("", "0", "INSERT INTO o SELECT * FROM keyless", Count),
        (
            "",
            "1 s",
            "INSERT INTO o SELECT * FROM keyed WHERE n > 0",
            Harmless,
        ),
        (
            "normalized-sources",
            "0",
            "INSERT INTO o SELECT * FROM keyed WHERE n > 0",
            Harmless,
        ),
        ("", "1 s", "INSERT INTO o SELECT n, id FROM keyed", after_ttl),
    ] {
        let base = Configuration::from_pairs([("pipeline.plan-disabled-rules", disabled)]).unwrap();
        let script = format!("SET 'table.exec.state.ttl' = '{ttl}'; {TABLES} {statement}");
        let graph = crate::plan(&script, &base, &FakeRegistry).unwrap();
        let OperatorSpec::Source(source) = &graph.vertices[0].chain[0].spec else {
            panic!("{statement} begins with no source");
        };
        assert_eq!(
            source.table.repeated_rows, wanted,
            "without '{disabled}', TTL {ttl}: {statement}"
        );
    }
}

#[test]
fn a_source_knows_whether_a_delete_needs_more_than_its_key() {
    use PartialImages::{Harmless, Wrong, WrongInOutdatedPlan};
    let (sum, filtered) = (
        "SELECT SUM(n) FROM keyed WHERE n > 0",
        "INSERT INTO o SELECT * FROM keyed WHERE n > 0",
    );
    for (normalized_sources, ttl, statement, wanted) in [
        (true, "0", sum, Harmless),
        (true, "1 s", sum, Harmless),
        (true, "0", "INSERT INTO o SELECT n, id FROM keyed", Harmless),
        (true, "0", "SELECT SUM(n) FROM keyless", Wrong),
        (false, "0", sum, WrongInOutdatedPlan),
        (false, "1 s", sum, WrongInOutdatedPlan),
        (
            false,
            "0",
            "SELECT * FROM keyed a JOIN keyed b ON a.n = b.id",
            WrongInOutdatedPlan,
        ),
        (false, "0", "SELECT * FROM keyed WHERE n > 0", Wrong),
        (false, "0", filtered, Harmless),
    ] {
        let mut settings = Configuration::new().to_pairs();
        let rules = PlanRules {
            normalized_sources,
            ..PlanRules::ALL
        };
        rules.store(&mut settings, FEATURE_LEVEL).unwrap();
        let script = format!("SET 'table.exec.state.ttl' = '{ttl}'; {TABLES} {statement}");
        let graph = crate::plan(
            &script,
            &Configuration::from_pairs(&settings).unwrap(),
            &FakeRegistry,
        )
        .unwrap();
        for (_, source) in graph.sources() {
            assert_eq!(
                source.table.partial_images, wanted,
                "{normalized_sources}, TTL {ttl}: {statement}"
            );
        }
    }
}
