//! A Calc computes a repeated subexpression once, and only for the rows for which it would be computed anyway.

use super::evaluate::{calc, evaluate};
use super::non_deterministic::runtime_context;
use crate::error::Pos;
use crate::physical::Compiler;
use arrow::array::{Int32Array, RecordBatch};
use arrow::datatypes::{DataType, Field, Schema};
use datafusion_expr::{Expr, col, lit, when};
use holdfast_dataflow::operator::CalcSpec;
use holdfast_functions::BoundFunction;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Runs a Calc over the numbers 0 to 9. `build` gets a function that returns them. Returns how many rows that function has
/// seen, and the last column.
fn run(build: impl Fn(&dyn Fn() -> Expr) -> (Option<Expr>, Vec<Expr>)) -> (usize, Vec<i32>) {
    let seen = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&seen);
    let function = BoundFunction::with_parameters("COUNTED", DataType::Int32, (), move |call, ()| {
        counter.fetch_add(call.rows, Ordering::Relaxed);
        Ok(Arc::clone(&call.args[0]))
    });
    let (filter, projection) = build(&|| function.clone().fallible(true).call(vec![col("n")]));
    let field = |name: String| Field::new(name, DataType::Int32, true);
    let input = Arc::new(Schema::new(vec![field("n".into())]));
    let fields: Vec<Field> = (0..projection.len()).map(|n| field(n.to_string())).collect();
    let (filter, projection) = Compiler::new(&input)
        .calc(filter.as_ref(), &projection, Pos::default())
        .unwrap();
    let spec = CalcSpec {
        filter,
        projection: Some(projection),
        schema: Arc::new(Schema::new(fields)),
    };
    let batch = RecordBatch::try_new(input, vec![Arc::new(Int32Array::from_iter_values(0..10))]).unwrap();
    let rows = calc(&spec, batch, &runtime_context()).unwrap();
    let last = Int32Array::from(rows.columns().last().unwrap().to_data());
    (seen.load(Ordering::Relaxed), last.values().to_vec())
}

#[test]
fn the_filter_and_the_projection_share_values() {
    let found = run(|f| (Some(f().gt(lit(2)).and(f().lt(lit(6)))), vec![f(), f() + f()]));
    assert_eq!(found, (10, vec![6, 8, 10]));
}

#[test]
fn what_only_the_projection_needs_is_computed_after_the_filter() {
    let found = run(|f| (Some(col("n").gt(lit(7))), vec![f(), f() + lit(1)]));
    assert_eq!(found, (2, vec![9, 10]));
}

#[test]
fn what_is_guarded_everywhere_is_not_computed_for_other_rows() {
    let guarded = |value: Expr| when(col("n").gt(lit(7)), value).otherwise(lit(0)).unwrap();
    assert_eq!(run(|f| (None, vec![guarded(f()), guarded(f() + lit(1))])).0, 4);
    let found = run(|f| (Some(col("n").gt(lit(7)).and(f().gt(lit(8)))), vec![f()]));
    assert_eq!(found, (3, vec![9]));
}

#[test]
fn a_value_that_a_branch_tests_and_returns_is_computed_once() {
    let found = run(|f| {
        let later = when(f().gt(lit(8)), f()).otherwise(f() + lit(10)).unwrap();
        (
            None,
            vec![when(col("n").lt(lit(7)), lit(0)).otherwise(later).unwrap()],
        )
    });
    assert_eq!(found, (3, vec![0, 0, 0, 0, 0, 0, 0, 17, 18, 9]));
}

#[test]
fn results_and_errors_are_those_of_the_plain_expression() {
    let table = "CREATE TABLE t (i INT, j INT, s STRING) WITH ('connector' = 'datagen')";
    for (expression, expected) in [
        (
            "CASE WHEN j <> 0 THEN i / j + i / j ELSE 0 END",
            "INT: 6 | 0 | NULL",
        ),
        (
            "s IN ('a', ' 42 ', 'Hello, world', '')",
            "BOOLEAN: false | true | NULL",
        ),
        (
            "LOWER(s) = 'hello, world' OR LOWER(s) = ' 43 '",
            "BOOLEAN: true | false | NULL",
        ),
        ("i / j WHERE j <> 0 AND i / j > 1", "INT: 3"),
        (
            "i / j + i / j",
            "INT: error: cannot evaluate ((i / j) + (i / j)): division by zero",
        ),
        (
            "COALESCE(UPPER(LOWER(s)), LOWER(s), '-')",
            "STRING: HELLO, WORLD |  42  | -",
        ),
        (
            "CASE LOWER(s) WHEN ' 42 ' THEN 'a' WHEN 'hello, world' THEN LOWER(s) ELSE 'c' END",
            "STRING: hello, world | a | c",
        ),
        (
            "CASE WHEN i > 0 THEN j WHEN i > 5 THEN 9 WHEN j < 0 THEN i ELSE 1 END",
            "INT: 2 | 0 | NULL",
        ),
    ] {
        assert_eq!(evaluate(table, expression), expected, "{expression}");
    }
}

#[test]
fn paths_share_their_document() {
    let table = "CREATE TABLE t (i INT, j INT, s STRING) WITH ('connector' = 'datagen')";
    let document = r#"('{"a": "' || s || '", "b": {"c": [1, 2]}}')"#;
    for (expression, expected) in [
        (
            "JSON_VALUE(#, '$.a') || JSON_VALUE(#, '$.b.c[1]') || JSON_QUERY(#, '$.b')",
            r#"STRING: Hello, World2{"c":[1,2]} |  42 2{"c":[1,2]} | NULL"#,
        ),
        (
            "JSON_VALUE(#, '$.b.c[0]' RETURNING INT) WHERE JSON_VALUE(#, '$.a') = ' 42 '",
            "INT: 1",
        ),
        (
            "CASE WHEN JSON_EXISTS(#, '$.b.d') THEN 'd' WHEN j <> 0 THEN JSON_VALUE(#, '$.a') ELSE '-' END",
            "STRING: Hello, World | - | NULL",
        ),
    ] {
        assert_eq!(
            evaluate(table, &expression.replace('#', document)),
            expected,
            "{expression}"
        );
    }
}
