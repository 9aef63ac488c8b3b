//! Scripts that are deep, long, or grow while they are planned: they are planned or rejected with their position, on a thread
//! whose stack is as small as a runtime's.

use super::{FakeRegistry, evaluate};
use crate::{PlanError, explain, plan};
use arrow::array::{Array, AsArray};
use arrow::datatypes::Int32Type;
use holdfast_common::config::Configuration;
use holdfast_common::limits::{
    SLOT_STACK_BYTES, SQL_CHAIN_MAX, SQL_DEPTH_MAX, SQL_NESTING_MAX, SQL_PARTS_MAX, SQL_TEXT_BYTES_MAX,
};
use holdfast_dataflow::graph::JobGraph;

/// What a runtime's threads have.
const SMALL_STACK_BYTES: usize = 2 << 20;

/// Four lines of tables; the INSERT is on the fifth.
const TABLES: &str = "CREATE TABLE t (i INT, b BOOLEAN, s STRING) WITH ('connector' = 'datagen');
CREATE TABLE ints (x INT) WITH ('connector' = 'print');
CREATE TABLE truths (x BOOLEAN) WITH ('connector' = 'print');
CREATE TABLE texts (x STRING) WITH ('connector' = 'print');
";

fn on_stack<T: Send>(bytes: usize, work: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| {
        let builder = std::thread::Builder::new().stack_size(bytes);
        builder.spawn_scoped(scope, work).unwrap().join().unwrap()
    })
}

fn planned(script: &str) -> Result<JobGraph, PlanError> {
    plan(&format!("{TABLES}{script}"), &Configuration::new(), &FakeRegistry)
}

/// Why a script is rejected. A graph would be dropped on the small stack too.
fn refusal(script: &str) -> PlanError {
    let answer = on_stack(SMALL_STACK_BYTES, || planned(script).map(|_| ()));
    let start: String = script.chars().take(60).collect();
    answer.expect_err(&start)
}

fn joined(operator: &str, count: usize) -> String {
    let conditions: Vec<String> = (100..100 + count).map(|k| format!("i <> {k}")).collect();
    conditions.join(operator)
}

/// A way to write a script of so many levels.
struct Kind {
    name: &'static str,
    script: fn(usize) -> String,
    /// Levels that must be planned.
    good: usize,
    /// Levels that are rejected, with this limit.
    bad: usize,
    limit: usize,
}

fn kinds() -> Vec<Kind> {
    let chain = |name: &'static str, script: fn(usize) -> String| Kind {
        name,
        script,
        good: SQL_DEPTH_MAX,
        bad: SQL_DEPTH_MAX + 1,
        limit: SQL_DEPTH_MAX,
    };
    // One function over all conditions, so that only the parser's tree is deep.
    let logic = |name: &'static str, script: fn(usize) -> String| Kind {
        name,
        script,
        good: SQL_CHAIN_MAX - 10,
        bad: SQL_CHAIN_MAX + 2,
        limit: SQL_CHAIN_MAX,
    };
    // The statement, the expression and its operators take some of these levels themselves.
    let nested = |name: &'static str, script: fn(usize) -> String| Kind {
        name,
        script,
        good: SQL_NESTING_MAX - 10,
        bad: SQL_NESTING_MAX + 1,
        limit: SQL_NESTING_MAX,
    };
    vec![
        chain("+", |n| {
            format!("INSERT INTO ints SELECT i{} FROM t", " + i".repeat(n))
        }),
        chain("||", |n| {
            format!("INSERT INTO texts SELECT s{} FROM t", " || s".repeat(n))
        }),
        logic("AND", |n| {
            format!("INSERT INTO ints SELECT i FROM t WHERE {}", joined(" AND ", n))
        }),
        logic("OR", |n| {
            format!("INSERT INTO ints SELECT i FROM t WHERE {}", joined(" OR ", n))
        }),
        chain("UNION ALL", |n| {
            let more = " UNION ALL SELECT i FROM t".repeat(n - 1);
            format!("INSERT INTO ints SELECT i FROM t{more}")
        }),
        nested("brackets", |n| {
            format!(
                "INSERT INTO ints SELECT {}i{} FROM t",
                "(".repeat(n),
                ")".repeat(n)
            )
        }),
        nested("functions", |n| {
            format!(
                "INSERT INTO ints SELECT {}i{} FROM t",
                "ABS(".repeat(n),
                ")".repeat(n)
            )
        }),
        nested("CASE", |n| {
            let open = "CASE WHEN b THEN 1 ELSE ".repeat(n);
            let close = " END".repeat(n);
            format!("INSERT INTO ints SELECT {open}i{close} FROM t")
        }),
        nested("subqueries", |n| {
            format!(
                "INSERT INTO ints SELECT i FROM {}t{}",
                "(SELECT i FROM ".repeat(n),
                ")".repeat(n)
            )
        }),
        nested("signs", |n| {
            format!("INSERT INTO ints SELECT {}i FROM t", "- ".repeat(n))
        }),
        nested("NOT", |n| {
            format!("INSERT INTO truths SELECT {}b FROM t", "NOT ".repeat(n))
        }),
    ]
}

#[test]
fn what_is_as_deep_as_the_limit_is_planned() {
    for kind in kinds() {
        let script = (kind.script)(kind.good);
        let text = on_stack(SMALL_STACK_BYTES, || {
            let graph = planned(&script).unwrap_or_else(|error| panic!("{}: {error}", kind.name));
            let again = planned(&script).unwrap();
            assert_eq!(graph.fingerprint(), again.fingerprint(), "{}", kind.name);
            explain(&graph)
        });
        assert!(text.contains("Source t"), "{}: {text}", kind.name);
    }
}

#[test]
fn deeper_nesting_is_rejected_with_its_position() {
    for kind in kinds() {
        let error = refusal(&(kind.script)(kind.bad));
        assert_eq!(error.line, 5, "{}: {error}", kind.name);
        assert!(error.column > 20, "{}: {error}", kind.name);
        assert!(
            error.message.contains(&kind.limit.to_string()),
            "{}: {error}",
            kind.name
        );
    }
}

#[test]
fn a_script_that_is_one_chain_is_rejected_with_its_position() {
    for (head, piece) in [
        ("ints SELECT i", " + i"),
        ("texts SELECT s", "||s"),
        ("ints SELECT i FROM t WHERE b", " AND b"),
        ("ints SELECT i FROM t WHERE b", " OR b"),
        ("truths SELECT i", " IS NULL"),
        ("ints SELECT i FROM t", " UNION ALL SELECT i FROM t"),
        ("ints SELECT i FROM t", " PIVOT(SUM(i) FOR s IN ('a'))"),
        ("ints SELECT i FROM t MATCH_RECOGNIZE (PATTERN (A", "|A"),
        ("ints SELECT ", "("),
        ("ints SELECT ", "ABS("),
        ("ints SELECT ", "CAST("),
        ("ints SELECT ", "CASE WHEN b THEN 1 ELSE "),
        ("ints SELECT ", "CASE WHEN "),
        ("ints SELECT ", "- "),
        ("truths SELECT ", "NOT "),
        ("ints SELECT ", "INTERVAL "),
        ("ints SELECT CAST(i AS ", "ARRAY<"),
        ("ints SELECT i FROM ", "(SELECT i FROM "),
    ] {
        let room = SQL_TEXT_BYTES_MAX - TABLES.len() - 100;
        let error = refusal(&format!("INSERT INTO {head}{}", piece.repeat(room / piece.len())));
        assert_eq!(error.line, 5, "{piece}: {error}");
        assert!(error.column > 20, "{piece}: {error}");
    }
}

#[test]
fn what_is_wide_is_planned() {
    let numbers: Vec<String> = (0..20_000).map(|n| n.to_string()).collect();
    let branches: String = (0..1000).map(|n| format!("WHEN i = {n} THEN {n} ")).collect();
    for script in [
        format!(
            "INSERT INTO ints SELECT i FROM t WHERE i IN ({})",
            numbers.join(", ")
        ),
        format!("INSERT INTO ints SELECT CASE {branches} ELSE i END FROM t"),
        format!("INSERT INTO texts SELECT CONCAT(s{}) FROM t", ", s".repeat(1000)),
    ] {
        let planned = on_stack(SMALL_STACK_BYTES, || planned(&script).map(|_| ()));
        assert_eq!(planned, Ok(()), "{}", &script[..60]);
    }
}

#[test]
fn a_slot_evaluates_what_is_as_deep_as_the_limit() {
    let run = |script: &str| {
        let graph = planned(script).unwrap();
        on_stack(SLOT_STACK_BYTES, || evaluate::run(&graph).unwrap())
    };
    // The rows of `i` are 7, the greatest INT, and NULL.
    let rows = run(&format!(
        "INSERT INTO ints SELECT i{} FROM t",
        " + i".repeat(SQL_DEPTH_MAX)
    ));
    let sums = rows.column(0).as_primitive::<Int32Type>();
    let terms = i32::try_from(SQL_DEPTH_MAX).unwrap() + 1;
    assert_eq!(sums.value(0), 7 * terms);
    assert_eq!(sums.value(1), i32::MAX.wrapping_mul(terms));
    assert!(sums.is_null(2));

    for count in [SQL_DEPTH_MAX, 3000] {
        let conditions = joined(" AND ", count);
        let rows = run(&format!("INSERT INTO ints SELECT i FROM t WHERE {conditions}"));
        assert_eq!(rows.num_rows(), 2);
        // A condition that can fail is spared the rows on which those before it decide, and NULL decides nothing.
        let conditions = joined(" OR ", count);
        let rows = run(&format!(
            "INSERT INTO ints SELECT i FROM t WHERE i = 7 OR {conditions} OR 1 / (i - 7) = 1"
        ));
        assert_eq!(rows.num_rows(), 2);
    }

    let open = "CASE WHEN i = 8 THEN 1 ELSE ".repeat(30);
    let close = " END".repeat(30);
    let rows = run(&format!("INSERT INTO ints SELECT {open}i{close} FROM t"));
    assert_eq!(rows.column(0).as_primitive::<Int32Type>().value(0), 7);
}

/// Views that each read the one before, and an INSERT from the last.
fn views(count: usize, query: &str, condition: &str) -> String {
    let mut script = "CREATE VIEW v0 AS SELECT i FROM t; ".to_owned();
    for n in 1..=count {
        let query = query.replace("v", &format!("v{}", n - 1));
        script += &format!("CREATE VIEW v{n} AS {query}; ");
    }
    script + &format!("INSERT INTO ints SELECT i FROM v{count} {condition}")
}

#[test]
fn depth_and_size_count_over_views() {
    assert!(planned(&views(30, "SELECT i + 1 AS i FROM v", "WHERE i > 1")).is_ok());
    let deep = refusal(&views(1000, "SELECT i + 1 AS i FROM v", ""));
    assert!(deep.message.contains("levels deep"), "{deep}");
    let large = refusal(&views(40, "SELECT i FROM v UNION ALL SELECT i FROM v", ""));
    assert!(large.message.contains("once its views are expanded"), "{large}");
    // With copies, `i` would be twice as long in every view.
    assert!(planned(&views(40, "SELECT i + i AS i FROM v", "WHERE i > 1")).is_ok());
}

#[test]
fn functions_that_double_their_bodies_do_not_grow_for_ever() {
    let mut script = "CREATE FUNCTION f0(x INT) RETURN x + 1; ".to_owned();
    for n in 1..30 {
        script += &format!(
            "CREATE FUNCTION f{n}(x INT) RETURN f{0}(x) * f{0}(x + 1); ",
            n - 1
        );
    }
    let error = refusal(&(script + "INSERT INTO ints SELECT f29(i) FROM t"));
    assert!(error.message.contains(&SQL_PARTS_MAX.to_string()), "{error}");
}

/// Where the parser fails inside something that it can take for something else as well, it tries that too.
#[test]
fn a_mistake_inside_of_nested_expressions_is_found_in_time() {
    for script in [
        format!("INSERT INTO ints SELECT {}i AS INT FROM t", "CAST(".repeat(40)),
        format!(
            "INSERT INTO ints SELECT i FROM t WHERE i{}.@ = 1",
            ".x".repeat(40)
        ),
    ] {
        let error = refusal(&script);
        assert_eq!(error.line, 5, "{error}");
    }
}
