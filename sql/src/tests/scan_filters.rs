//! Which conditions a source gets, and that they hold for every row that the job keeps.

use super::FakeRegistry;
use arrow::array::{Array, ArrayRef, AsArray, Float64Array, Int32Array, RecordBatch, StringArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Decimal128Type, Float64Type, Int32Type};
use holdfast_common::config::Configuration;
use holdfast_dataflow::connector::{
    ConnectorError, ConnectorRegistry, Sink, Source, SourceContext, SourceProperties, SourceReader,
    SplitState,
};
use holdfast_dataflow::descriptor::ConnectorDescriptor;
use holdfast_dataflow::graph::{JobGraph, TableSpec};
use holdfast_dataflow::operator::OperatorSpec;
use holdfast_dataflow::scan_filter::{ColumnCondition, ColumnTest, FilterValue};
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;
use std::sync::Arc;

/// Its sources filter by every column but `other`.
struct FilteringRegistry;

struct FilteringTable(Arc<dyn Source>);

impl ConnectorRegistry for FilteringRegistry {
    fn descriptors(&self) -> Vec<&'static ConnectorDescriptor> {
        FakeRegistry.descriptors()
    }

    fn source(&self, table: &TableSpec) -> Result<Arc<dyn Source>, ConnectorError> {
        Ok(Arc::new(FilteringTable(FakeRegistry.source(table)?)))
    }

    fn sink(&self, table: &TableSpec) -> Result<Arc<dyn Sink>, ConnectorError> {
        FakeRegistry.sink(table)
    }
}

impl Source for FilteringTable {
    fn properties(&self) -> SourceProperties {
        self.0.properties()
    }

    fn can_filter(&self, condition: &ColumnCondition) -> bool {
        condition.field.name() != "other"
    }

    fn reader(
        &self,
        context: SourceContext,
        restored: Vec<SplitState>,
    ) -> Result<Box<dyn SourceReader>, ConnectorError> {
        self.0.reader(context, restored)
    }
}

fn plan(script: &str) -> JobGraph {
    let script = format!("CREATE TABLE o (n INT) WITH ('connector' = 'changes'); {script}");
    crate::plan(&script, &Configuration::new(), &FilteringRegistry).unwrap()
}

fn source_table(graph: &JobGraph) -> Option<&TableSpec> {
    graph
        .sources()
        .map(|(_, source)| &source.table)
        .find(|table| table.name == "t")
}

fn described(script: &str) -> String {
    let graph = plan(script);
    let filter = source_table(&graph).unwrap().scan_filter.as_ref();
    filter.map(|filter| filter.describe()).unwrap_or_default()
}

#[test]
fn a_source_gets_the_comparisons_with_constants() {
    let table = "CREATE TABLE t (n INT, d DECIMAL(5, 2), x DOUBLE, s STRING, ok BOOLEAN, dt DATE, lt TIMESTAMP_LTZ(3), other INT,
        same AS n, later AS n + 1) WITH ('connector' = 'x'); SET 'table.local-time-zone' = 'Asia/Tokyo';";
    for (condition, expected) in [
        ("7 = n", "n = 7"),
        ("same > 7 AND later < 9", "n > 7"),
        ("n BETWEEN 1 AND 5", "(n >= 1 AND n <= 5)"),
        ("n IN (1, 2, 3, 4.5, 5)", "n IN (1, 2, 3, 5)"),
        ("n > -1.5", "n > -2"),
        ("n < 3000000000", "n < 3000000000"),
        ("d < 1.234 OR d IS NULL", "(d <= 1.23 OR d IS NULL)"),
        ("x >= 1.5", "x >= 1.5e0"),
        ("NOT ok", "ok = FALSE"),
        ("s = 'it''s'", "s = 'it''s'"),
        ("dt > '2024-02-29'", "dt > '2024-02-29'"),
        (
            "lt < TIMESTAMP '2024-01-01 09:00:00'",
            "lt < '2024-01-01 00:00:00'",
        ),
        (
            "(n = 1 AND other = 1) OR (n > 5 AND s LIKE '%a')",
            "(n = 1 OR n > 5)",
        ),
        ("n = 1 OR other = 1", ""),
        ("x <> 1", ""),
        ("NOT (x < 1)", ""),
        ("CAST(n AS TINYINT) = 1", ""),
        ("CAST(d AS DECIMAL(4, 1)) = 1.2", ""),
        ("CAST(d AS DECIMAL(3, 2)) IS NULL", ""),
    ] {
        let script = format!("{table} INSERT INTO o SELECT n FROM t WHERE {condition}");
        assert_eq!(described(&script), expected, "{condition}");
    }
}

#[test]
fn a_source_gets_no_filter_that_could_change_a_result() {
    let plain = "INSERT INTO o SELECT n FROM t WHERE n = 1";
    let beside = |other: &str| {
        format!("EXECUTE STATEMENT SET BEGIN {plain}; INSERT INTO o SELECT n FROM t {other}; END")
    };
    let windows = "INSERT INTO o SELECT SUM(n) FROM t WHERE n = 1 GROUP BY TUMBLE(ts, INTERVAL '1' HOUR)";
    for (options, job, expected) in [
        ("'x'", plain, "n = 1"),
        ("'x'", beside("WHERE n > 5").as_str(), "(n = 1 OR n > 5)"),
        ("'x'", beside("").as_str(), ""),
        ("'x'", windows, ""),
        ("'changes'", plain, ""),
        ("'x', 'dead-letter.table' = 'bad'", plain, ""),
    ] {
        let script = format!(
            "CREATE TABLE bad (reason STRING) WITH ('connector' = 'x');
             CREATE TABLE t (n INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH ('connector' = {options}); {job}"
        );
        assert_eq!(described(&script), expected, "{options}: {job}");
    }
}

fn conditions() -> impl Strategy<Value = String> {
    let number = || {
        select(
            &[
                "n",
                "d",
                "x",
                "CAST(n AS TINYINT)",
                "CAST(d AS INT)",
                "CAST(d AS DECIMAL(2, 1))",
            ][..],
        )
    };
    let constant = || {
        select(
            &[
                "-2",
                "-1.5",
                "-1.255",
                "0",
                "1",
                "1.25",
                "1.3",
                "257",
                "1e0",
                "CAST(NULL AS INT)",
            ][..],
        )
    };
    let operator = || {
        select(
            &[
                "=",
                "<>",
                "<",
                "<=",
                ">",
                ">=",
                "IS DISTINCT FROM",
                "IS NOT DISTINCT FROM",
            ][..],
        )
    };
    let not = || select(&["", "NOT"][..]);
    let leaf = prop_oneof![
        (number(), operator(), constant())
            .prop_map(|(value, op, constant)| format!("{value} {op} {constant}")),
        (number(), operator(), constant())
            .prop_map(|(value, op, constant)| format!("{constant} {op} {value}")),
        (number(), not(), prop::collection::vec(constant(), 1..6))
            .prop_map(|(value, not, items)| format!("{value} {not} IN ({})", items.join(", "))),
        (number(), not(), constant(), constant())
            .prop_map(|(value, not, low, high)| format!("{value} {not} BETWEEN {low} AND {high}")),
        (number(), not()).prop_map(|(value, not)| format!("{value} IS {not} NULL")),
        (operator(), select(&["", "a", "b"][..])).prop_map(|(op, text)| format!("s {op} '{text}'")),
    ];
    leaf.prop_recursive(3, 8, 2, |inner| {
        let suffix = select(&["IS TRUE", "IS FALSE", "IS NOT TRUE", "IS NULL"][..]);
        prop_oneof![
            (inner.clone(), select(&["AND", "OR"][..]), inner.clone())
                .prop_map(|(a, op, b)| format!("({a}) {op} ({b})")),
            inner.clone().prop_map(|a| format!("NOT ({a})")),
            (inner, suffix).prop_map(|(a, suffix)| format!("({a}) {suffix}")),
        ]
    })
}

/// All combinations of some values of `n`, `d`, `x` and `s`.
fn combinations() -> Vec<ArrayRef> {
    let n = [None, Some(-2), Some(-1), Some(0), Some(1), Some(2), Some(257)];
    let d = [None, Some(-1.26), Some(-1.25), Some(1.0), Some(1.25), Some(257.0)];
    let x = [None, Some(f64::NAN), Some(-0.0), Some(1.0), Some(-1.5)];
    let s = [None, Some("a"), Some("é")];
    // The first three lengths have no common factor.
    let rows = || 0..n.len() * d.len() * x.len() * s.len();
    let decimals = Float64Array::from_iter(rows().map(|row| d[row % d.len()]));
    vec![
        Arc::new(Int32Array::from_iter(rows().map(|row| n[row % n.len()]))),
        cast(&decimals, &DataType::Decimal128(5, 2)).unwrap(),
        Arc::new(Float64Array::from_iter(rows().map(|row| x[row % x.len()]))),
        Arc::new(StringArray::from_iter(
            rows().map(|row| s[row / (n.len() * d.len() * x.len())]),
        )),
    ]
}

fn holds(test: &ColumnTest, column: &ArrayRef, row: usize) -> bool {
    let value = match column.data_type() {
        _ if column.is_null(row) => return *test == ColumnTest::IsNull,
        DataType::Int32 => FilterValue::Exact(column.as_primitive::<Int32Type>().value(row).into()),
        DataType::Float64 => match column.as_primitive::<Float64Type>().value(row) {
            number if number.is_nan() => return *test == ColumnTest::IsNotNull,
            number => FilterValue::Float(number),
        },
        DataType::Utf8 => FilterValue::Text(column.as_string::<i32>().value(row).into()),
        _ => FilterValue::Exact(column.as_primitive::<Decimal128Type>().value(row)),
    };
    test.may_hold_between(&value, &value)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn every_row_that_the_job_keeps_passes_the_scan_filter(condition in conditions()) {
        let graph = plan(&format!(
            "CREATE TABLE t (n INT, d DECIMAL(5, 2), x DOUBLE, s STRING) WITH ('connector' = 'x');
             INSERT INTO o SELECT n FROM t WHERE {condition}"
        ));
        if let Some(table) = source_table(&graph) && let Some(filter) = &table.scan_filter {
            let rows = RecordBatch::try_new(table.schema.clone(), combinations()).unwrap();
            let own = graph.vertices.iter().flat_map(|vertex| &vertex.chain).find_map(|node| match &node.spec {
                OperatorSpec::Calc(calc) => calc.filter.as_ref(),
                _ => None,
            });
            let is_kept = own.unwrap().evaluate(&rows).unwrap();
            for (row, is_kept) in is_kept.as_boolean().iter().enumerate() {
                let passes = filter.may_match(&|condition| holds(&condition.test, rows.column(condition.column), row));
                prop_assert!(passes || is_kept != Some(true), "{} drops {:?}", filter.describe(), rows.slice(row, 1));
            }
        }
    }
}
