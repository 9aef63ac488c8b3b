//! Kernels that work on whole columns give what they give for each row alone.

use crate::testing::{bind_expression, function_examples};
use arrow::array::{
    Array, ArrayRef, BooleanArray, Int32Array, Int64Array, RecordBatch, StringArray,
    TimestampMillisecondArray,
};
use proptest::prelude::*;
use std::sync::Arc;

const COLUMNS: &str = "s STRING, p STRING, n INT, l BIGINT, ts TIMESTAMP(3)";

fn batch(rows: &[(Option<String>, String, i32, Option<i64>)]) -> RecordBatch {
    let numbers = || rows.iter().map(|row| row.3);
    let columns: [(&str, ArrayRef, bool); 5] = [
        (
            "s",
            Arc::new(rows.iter().map(|row| row.0.as_deref()).collect::<StringArray>()),
            true,
        ),
        (
            "p",
            Arc::new(StringArray::from_iter_values(rows.iter().map(|row| &row.1))),
            true,
        ),
        (
            "n",
            Arc::new(Int32Array::from_iter_values(rows.iter().map(|row| row.2))),
            true,
        ),
        ("l", Arc::new(numbers().collect::<Int64Array>()), true),
        (
            "ts",
            Arc::new(numbers().collect::<TimestampMillisecondArray>()),
            true,
        ),
    ];
    RecordBatch::try_from_iter_with_nullable(columns).unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn a_row_does_not_depend_on_its_neighbours(
        rows in prop::collection::vec(
            (prop::option::of("[aB/]{0,20}|[aBÄΣ/]{0,5}"), "[a/]{0,2}", -4..5, prop::option::of(-2000i64..2000)),
            1..12,
        ),
    ) {
        let batch = batch(&rows);
        for text in [
            "LOWER(s)", "CHAR_LENGTH(s)", "REPLACE(s, p, 'x')", "SPLIT_INDEX(s, p, n)", "LOCATE(p, s)", "s LIKE p",
            "REGEXP_EXTRACT(s, p)", "DATE_FORMAT(ts, 'yyyy-MM-dd HH:mm:ss')", "DATE_FORMAT(ts, 'ss.SSS')",
            "EXTRACT(SECOND FROM ts)", "CAST(ts AS DATE)", "CAST(l AS DECIMAL(4, 1)) * 0.5",
            "PRINTF(p || '%5s %,d', s, l)", "JSON_OBJECT(p VALUE s, 'a' VALUE l ABSENT ON NULL)", "JSON_STRING(MAP[p, ts, 'a', ts])",
            "JSON_QUERY(JSON_STRING(SPLIT(s, p)), '$[' || CAST(n AS STRING) || ':]')", "ARRAY_DISTINCT(SPLIT(s, p))",
            "ARRAY_EXCEPT(SPLIT(s, '/'), SPLIT(s, p))", "ARRAY_SORT(ARRAY[s, p, 'a'], n > 0, l > 0)", "STR_TO_MAP(s, '/', 'B')",
            "ARRAY_SLICE(SPLIT(s, p), n, CAST(l AS INT))", "REGEXP_EXTRACT_ALL(s, '(a)?B')", "CAST(ROW(s, ARRAY[l]) AS STRING)",
        ] {
            let expr = bind_expression(COLUMNS, text, batch.schema_ref()).unwrap();
            let all = expr.evaluate(&batch).unwrap();
            for row in 0..rows.len() {
                let alone = expr.evaluate(&batch.slice(row, 1)).unwrap();
                prop_assert_eq!(all.slice(row, 1).to_data(), alone.to_data(), "{} of row {}", text, row);
            }
        }
    }

    #[test]
    fn strings_equal_constants_of_any_length(
        texts in prop::collection::vec(prop::option::of("(aaaaaa|a{254})?[ab\0]{0,2}"), 200),
        constants in prop::collection::vec("(aaaaaa|a{254})?[ab]{0,2}", 1..5),
    ) {
        let rows: Vec<_> = texts.iter().map(|text| (text.clone(), String::new(), 0, None)).collect();
        let batch = batch(&rows);
        let expr = bind_expression(COLUMNS, &format!("s IN ('{}')", constants.join("', '")), batch.schema_ref()).unwrap();
        let expected: BooleanArray = texts.iter().map(|text| Some(constants.contains(text.as_ref()?))).collect();
        prop_assert_eq!(expr.evaluate(&batch).unwrap().to_data(), expected.to_data());
    }

    #[test]
    fn strings_are_cut_and_converted_by_characters(text in "[aB]{0,6}|[aBÄΣß]{0,6}", n in -8..8) {
        let batch = batch(&[(Some(text.clone()), String::new(), n, None)]);
        let (count, wanted) = (text.chars().count() as i32, n.max(0));
        let part = |skip: i32, take: i32| text.chars().skip(skip as usize).take(take as usize).collect::<String>();
        let start = if n < 0 { count + n } else { (n - 1).max(0) };
        for (call, expected) in [
            ("LOWER(s)", text.to_lowercase()),
            ("UPPER(s)", text.to_uppercase()),
            ("LEFT(s, n)", part(0, wanted)),
            ("RIGHT(s, n)", part((count - wanted).max(0), wanted)),
            ("SUBSTRING(s, n, 2)", if start < 0 { String::new() } else { part(start, 2) }),
        ] {
            let found = bind_expression(COLUMNS, call, batch.schema_ref()).unwrap().evaluate(&batch).unwrap();
            prop_assert_eq!(found.to_data(), StringArray::from(vec![expected]).to_data(), "{}", call);
        }
    }
}

/// The benchmark of functions must have something to measure for each of them.
#[test]
fn the_examples_run_over_a_column() {
    let examples = function_examples(3).unwrap();
    assert!(examples.len() > 100);
    for example in examples {
        let runtime = super::non_deterministic::runtime_context();
        let expr = example
            .expr
            .with_runtime_context(&runtime)
            .unwrap_or(example.expr);
        assert_eq!(
            expr.evaluate(&example.input).map(|values| values.len()),
            Ok(3),
            "{}",
            example.text
        );
    }
}
