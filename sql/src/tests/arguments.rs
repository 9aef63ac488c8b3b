//! An argument is planned once, however deeply the functions and views that repeat it are nested.

use super::evaluate::{evaluate, run};
use super::{FakeRegistry, plan_after};
use crate::{PlanError, explain};
use arrow::array::AsArray;
use arrow::datatypes::Int32Type;
use holdfast_common::config::Configuration;
use holdfast_common::features::FEATURE_LEVEL;
use holdfast_common::plan_rules::{PlanRule, PlanRules};
use holdfast_dataflow::compatibility::{JobDescription, compare};
use holdfast_dataflow::graph::JobGraph;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use std::collections::BTreeMap;

const PRELUDE: &str = "
    CREATE TABLE t (i INT, j INT, b BOOLEAN, f DOUBLE, ts TIMESTAMP(3), us TIMESTAMP(4)) WITH ('connector' = 'datagen');
    CREATE TABLE o (x INT) WITH ('connector' = 'print');
    CREATE FUNCTION grown(a INT, b INT) RETURNS INT RETURN CASE WHEN b = 0 THEN a ELSE a % b + a END;";

/// The values of `i` and `j` in the rows of `t`.
const ROWS: [(Option<i32>, i32); 3] = [(Some(7), 2), (Some(i32::MAX), 0), (None, -3)];

/// What a step reads: the value so far, the row, and a constant.
#[derive(Clone, Copy)]
struct StepInput {
    x: Option<i32>,
    i: Option<i32>,
    j: i32,
    c: i32,
}

/// An expression with `#` for the value so far and `@` for the constant, and its result.
type NestingStep = (&'static str, fn(StepInput) -> Option<i32>);

const STEPS: &[NestingStep] = &[
    ("NULLIF(#, @)", |s| s.x.filter(|x| *x != s.c)),
    ("IFNULL(#, @)", |s| s.x.or(Some(s.c))),
    ("COALESCE(#, j, i / (j - j))", |s| s.x.or(Some(s.j))),
    ("COALESCE(NULLIF(i, 7), #, @)", |s| {
        s.i.filter(|i| *i != 7).or(s.x).or(Some(s.c))
    }),
    ("IF(j <> 0, #, @)", |s| if s.j != 0 { s.x } else { Some(s.c) }),
    ("CASE # WHEN @ THEN j WHEN 7, 2 THEN @ END", |s| match s.x? {
        x if x == s.c => Some(s.j),
        7 | 2 => Some(s.c),
        _ => None,
    }),
    ("IF(# BETWEEN @ AND 7, j, @)", |s| {
        Some(if s.x.is_some_and(|x| s.c <= x && x <= 7) {
            s.j
        } else {
            s.c
        })
    }),
    ("IF(# IN (j, i, @), @, i)", |s| {
        let is_in = s.x.is_some() && [Some(s.j), s.i, Some(s.c)].contains(&s.x);
        if is_in { Some(s.c) } else { s.i }
    }),
    (
        "CASE WHEN j = 0 THEN @ WHEN i / j > # THEN 1 ELSE 2 END",
        |s| match (s.i, s.x) {
            _ if s.j == 0 => Some(s.c),
            (Some(i), Some(x)) if i / s.j > x => Some(1),
            _ => Some(2),
        },
    ),
    ("IF(# NOT BETWEEN SYMMETRIC j AND @, i, j)", |s| {
        let is_outside = s.x.is_some_and(|x| x < s.j.min(s.c) || x > s.j.max(s.c));
        if is_outside { s.i } else { Some(s.j) }
    }),
    ("grown(#, j)", |s| {
        s.x.map(|x| if s.j == 0 { x } else { (x % s.j).wrapping_add(x) })
    }),
];

fn applied(step: usize, inner: &str, constant: i32) -> String {
    STEPS[step]
        .0
        .replace('@', &constant.to_string())
        .replace('#', inner)
}

fn values(graph: &JobGraph) -> Vec<Option<i32>> {
    let rows = run(graph).unwrap();
    rows.column(0).as_primitive::<Int32Type>().iter().collect()
}

fn nested(around: &str, innermost: &str, levels: usize) -> String {
    (0..levels).fold(innermost.to_owned(), |inner, _| around.replace('#', &inner))
}

fn planned_with(has_rule: bool, query: &str) -> Result<JobGraph, PlanError> {
    let mut settings = BTreeMap::new();
    let rules = PlanRules::ALL.with(PlanRule::SharedArguments, has_rule);
    rules.store(&mut settings, FEATURE_LEVEL).unwrap();
    let config = Configuration::from_pairs(settings).unwrap();
    crate::plan(&format!("{PRELUDE}\n{query}"), &config, &FakeRegistry)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    /// A step ends its view if its last number is 0, and also filters that view if it is 1.
    #[test]
    fn nested_functions_and_views_have_the_values_of_their_steps(
        steps in prop::collection::vec((0..STEPS.len(), 0..9_i32, 0..6_u8), 1..30)
    ) {
        let mut script = "CREATE VIEW v0 AS SELECT i AS x, i, j FROM t;".to_owned();
        let mut rows = ROWS.map(|(i, j)| StepInput { x: i, i, j, c: 0 }).to_vec();
        let (mut views, mut levels) = (0, 0);
        let mut value = "x".to_owned();
        for (step, c, end) in steps {
            value = applied(step, &value, c);
            rows.iter_mut().for_each(|row| row.x = STEPS[step].1(StepInput { c, ..*row }));
            levels += 1;
            if end > 1 && levels < 10 {
                continue;
            }
            let mut query = format!("SELECT {value} AS x, i, j FROM v{views}");
            if end == 1 {
                query = format!("SELECT * FROM ({query}) WHERE x IS NULL OR x <> {c}");
                rows.retain(|row| row.x != Some(c));
            }
            views += 1;
            script += &format!("CREATE VIEW v{views} AS {query};");
            (value, levels) = ("x".to_owned(), 0);
        }
        script += &format!("INSERT INTO o SELECT {value} FROM v{views}");
        let expected = Vec::from_iter(rows.iter().map(|row| row.x));
        prop_assert_eq!(values(&plan_after(PRELUDE, &script).unwrap()), expected, "{}", script);
    }
}

#[test]
fn a_plan_grows_as_its_nested_functions_do() {
    let steps = (0..STEPS.len()).map(|step| (applied(step, "#", 3), "i"));
    let others = [
        ("(# BETWEEN b AND TRUE)", "b"),
        ("(# BETWEEN SYMMETRIC b AND TRUE)", "b"),
        ("(# IN (b, j > 0))", "b"),
        ("CASE WHEN # THEN b ELSE j > 0 END", "b"),
        ("IF(# BETWEEN f AND 1, f, 2)", "f"),
        ("IF(ARRAY[#] IN (ARRAY[1], ARRAY[2]), i, j)", "i"),
        ("IF((#, INTERVAL '1' DAY) OVERLAPS (ts, ts), ts, NULL)", "ts"),
    ];
    for (around, innermost) in steps.chain(others.map(|(around, innermost)| (around.to_owned(), innermost))) {
        let [half, whole] = [10, 20].map(|levels| {
            let query = format!("SELECT {} FROM t", nested(&around, innermost, levels));
            let graph = plan_after(PRELUDE, &query).unwrap_or_else(|error| panic!("{around}: {error}"));
            explain(&graph).len()
        });
        assert!(whole < 3 * half, "{around}: {half} and {whole} bytes");
    }
}

/// Views that each apply `step` to the column `x` of the one before, and a query of the last.
fn views(count: usize, step: &str, other_columns: &str, condition: &str) -> String {
    let mut script = "CREATE VIEW v0 AS SELECT i AS x, j FROM t;".to_owned();
    for n in 1..=count {
        let others = if n == count { other_columns } else { "" };
        script += &format!(
            "CREATE VIEW v{n} AS SELECT {step} AS x, j{others} FROM v{};",
            n - 1
        );
    }
    let value = if other_columns.is_empty() { "x" } else { "x + y" };
    script + &format!("INSERT INTO o SELECT {value} FROM v{count} WHERE {condition}")
}

#[test]
fn a_filter_stops_above_the_views_that_it_would_repeat() {
    let step = "COALESCE(NULLIF(ABS(x), 7), j)";
    let graph = plan_after(PRELUDE, &views(40, step, "", "x > 2")).unwrap();
    assert_eq!(values(&graph), [Some(i32::MAX), Some(3)]);
    let text = explain(&graph);
    let first = text
        .lines()
        .find(|line| line.trim_start().starts_with("Calc "))
        .unwrap();
    assert!(!first.contains("where"), "{text}");
}

#[test]
fn a_filter_still_precedes_a_column_that_can_fail() {
    // Only the row with `j = 0` has the greatest INT.
    for step in [
        "COALESCE(NULLIF(ABS(x), 7), j)",
        "CASE WHEN j < 9 THEN x ELSE 1 END",
    ] {
        let script = views(40, step, ", 6 / j AS y", "IFNULL(x, 3) BETWEEN 3 AND 6");
        let expected = step.starts_with("COALESCE").then_some(1);
        assert_eq!(
            values(&plan_after(PRELUDE, &script).unwrap()),
            [expected],
            "{step}"
        );
    }
}

#[test]
fn a_shared_argument_keeps_its_precision_and_gets_the_time_zone() {
    let value = nested("COALESCE(#, us)", "us", 12);
    let text = evaluate(PRELUDE, &format!("CAST({value} AS STRING) WHERE j = 0"));
    assert_eq!(text, "STRING: 2012-02-29 00:00:00.0000");

    let prelude = format!(
        "SET 'table.local-time-zone' = 'Asia/Tokyo'; {PRELUDE}
         CREATE FUNCTION shown(n INT, moment TIMESTAMP(6)) RETURN IF(n > 0 AND n < 9, FROM_UNIXTIME(n), CAST(moment AS STRING));"
    );
    let text = evaluate(
        &prelude,
        &format!("shown({}, us) WHERE j >= 0", nested("IFNULL(#, 1)", "i", 12)),
    );
    assert_eq!(text, "STRING: 1970-01-01 09:00:07 | 2012-02-29 00:00:00.0000");
}

#[test]
fn a_job_without_the_rule_has_copies_and_their_lineage() {
    let query = |last: i32| {
        let value = nested("NULLIF(#, 1)", "ABS(i)", 4);
        format!("SELECT NULLIF({value}, {last}), COUNT(*) FROM t GROUP BY NULLIF({value}, {last})")
    };
    let [shared, copied] = [true, false].map(|has_rule| planned_with(has_rule, &query(2)).unwrap());
    assert!(explain(&shared).contains("LET(") && !explain(&copied).contains("LET("));
    let losses = |planned: &JobGraph| {
        compare(&JobDescription::of(&copied), planned, false)
            .report
            .loss_count()
    };
    assert_eq!(losses(&shared), 0);
    assert!(losses(&planned_with(true, &query(3)).unwrap()) > 0);
}

#[test]
fn copies_without_the_rule_have_a_limit() {
    let query = format!("SELECT {} FROM t", nested("NULLIF(#, 1)", "i", 30));
    let error = planned_with(false, &query).unwrap_err();
    assert!(error.message.contains("grows beyond"), "{error}");
    let error = planned_with(false, &views(40, "x + x", "", "x > 1")).unwrap_err();
    assert!(error.message.contains("once its views are expanded"), "{error}");
}
