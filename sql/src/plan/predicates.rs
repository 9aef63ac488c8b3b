//! Analysis of conditions: their conjuncts and branches, their equalities, and whether they reject NULL.

use super::{Template, UdfCallSite};
use datafusion_common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion_common::{Column, ScalarValue};
use datafusion_expr::expr::BinaryExpr;
use datafusion_expr::utils::{conjunction, disjunction, split_binary, split_conjunction_owned};
use datafusion_expr::{Expr, Operator};
use holdfast_common::limits::SQL_DEPTH_MAX;
use holdfast_functions::nondeterministic::NonDeterministic;
use holdfast_functions::operators::logic;
use holdfast_functions::{BoundFunction, typing};

/// The conditions that AND joins. BETWEEN is two of them, and TRUE is none.
pub(crate) fn conjuncts(condition: Expr) -> Vec<Expr> {
    let parts = |part| match part {
        Expr::Between(between) if !between.negated => {
            vec![
                between.expr.clone().gt_eq(*between.low),
                between.expr.lt_eq(*between.high),
            ]
        }
        Expr::Literal(ScalarValue::Boolean(Some(true)), _) => Vec::new(),
        other => vec![other],
    };
    split_conjunction_owned(condition)
        .into_iter()
        .flat_map(parts)
        .collect()
}

/// The conditions that OR joins.
pub(super) fn branches(condition: &Expr) -> Vec<&Expr> {
    match (condition, BoundFunction::of(condition).and_then(logic::is_and)) {
        (Expr::ScalarFunction(call), Some(false)) => call.args.iter().collect(),
        _ => split_binary(condition, Operator::Or),
    }
}

/// OR of all branches, if there are any. A chain that would be too deep as a tree is one function.
pub(super) fn any_branch(branches: Vec<Expr>) -> Option<Expr> {
    match branches.len() > SQL_DEPTH_MAX {
        true => Some(logic::all_or_any(false).call(branches)),
        false => disjunction(branches),
    }
}

/// As [`conjuncts`], and with the terms that all branches of an OR have taken out of it: `(a AND b) OR (a AND c)` is `a` and
/// `b OR c`.
pub(crate) fn factored(condition: Expr) -> Vec<Expr> {
    conjuncts(condition)
        .into_iter()
        .flat_map(factored_branches)
        .collect()
}

fn factored_branches(condition: Expr) -> Vec<Expr> {
    let alternatives = branches(&condition);
    if alternatives.len() == 1 {
        return vec![condition];
    }
    let terms: Vec<Vec<Expr>> = alternatives.into_iter().cloned().map(factored).collect();
    let has = |terms: &[Expr], wanted: &Expr| terms.iter().any(|term| is_same_condition(term, wanted));
    let is_common = |term: &&Expr| terms.iter().all(|branch| has(branch, term)) && is_movable(term);
    let mut common: Vec<Expr> = terms
        .iter()
        .take(1)
        .flatten()
        .filter(is_common)
        .cloned()
        .collect();
    if common.is_empty() {
        return vec![condition];
    }
    // A branch that has no other term makes the rest true.
    let rest: Option<Vec<Expr>> = terms
        .into_iter()
        .map(|branch| conjunction(branch.into_iter().filter(|term| !has(&common, term))))
        .collect();
    common.extend(rest.and_then(any_branch));
    common
}

fn is_same_condition(one: &Expr, other: &Expr) -> bool {
    match (Equality::of(one), Equality::of(other)) {
        (Some(one), Some(other)) => {
            one.nulls_equal == other.nulls_equal
                && one.either_way(|left, right| left == other.left && right == other.right)
        }
        _ => one == other,
    }
}

/// Visits the columns that an expression reads for every row.
pub(crate) fn for_each_unguarded_column(expr: &Expr, visit: &mut dyn FnMut(&Column)) {
    let _ = expr.apply(|part| {
        if let Some((template, arguments)) = Template::of(part) {
            for index in template.unguarded_arguments(arguments.len()) {
                for_each_unguarded_column(&arguments[index], visit);
            }
            return Ok(TreeNodeRecursion::Jump);
        }
        let first = match part {
            Expr::Case(case) => case.when_then_expr.first().map(|(when, _)| when.as_ref()),
            Expr::BinaryExpr(both) if matches!(both.op, Operator::And | Operator::Or) => {
                Some(both.left.as_ref())
            }
            Expr::ScalarFunction(call) if BoundFunction::of(part).and_then(logic::is_and).is_some() => {
                call.args.first()
            }
            _ => None,
        };
        if let Some(first) = first {
            for_each_unguarded_column(first, visit);
            return Ok(TreeNodeRecursion::Jump);
        }
        if let Expr::Column(column) = part {
            visit(column);
        }
        Ok(TreeNodeRecursion::Continue)
    });
}

/// Whether an expression has a call such as `RAND()`.
pub(crate) fn is_non_deterministic(expr: &Expr) -> bool {
    expr.exists(|part| Ok(NonDeterministic::of(part).is_some()))
        .unwrap_or(true)
}

/// Whether a condition calls a user-defined function that says it is not deterministic, and cannot be the key of a join. It is
/// then evaluated for each joined row, and not for one side.
pub(crate) fn samples_rows(condition: &Expr) -> bool {
    let calls = UdfCallSite::all_in(condition);
    calls.iter().any(|site| !site.call.description.is_deterministic) && !is_key_candidate(condition)
}

/// Whether a condition may be evaluated once more, and for rows that would not have reached it.
pub(super) fn is_harmless(condition: &Expr) -> bool {
    !typing::fallible(condition) && !is_non_deterministic(condition)
}

/// Whether a condition is an equality in which neither value is a constant.
pub(super) fn is_key_candidate(condition: &Expr) -> bool {
    let varies = |value: &Expr| value.any_column_refs() || value.contains_outer();
    Equality::of(condition).is_some_and(|equality| varies(equality.left) && varies(equality.right))
}

/// Whether a condition calls a function that rejects some values, such as a cast of a text. Implicit casts reject none.
pub(super) fn rejects_values(condition: &Expr) -> bool {
    condition
        .exists(|part| Ok(BoundFunction::of(part).is_some_and(|function| function.fallible)))
        .unwrap_or(true)
}

/// Whether a condition may leave the OR that it is written in. One that rejects values may rely on the terms beside it.
pub(crate) fn is_movable(condition: &Expr) -> bool {
    is_harmless(condition)
        || is_key_candidate(condition) && !is_non_deterministic(condition) && !rejects_values(condition)
}

pub(crate) struct Equality<'a> {
    pub left: &'a Expr,
    pub right: &'a Expr,
    /// Whether two NULLs are equal too.
    pub nulls_equal: bool,
}

impl<'a> Equality<'a> {
    pub(crate) fn of(condition: &'a Expr) -> Option<Self> {
        let equality = |left: &'a Expr, right: &'a Expr, nulls_equal| {
            Some(Equality {
                left,
                right,
                nulls_equal,
            })
        };
        match condition {
            Expr::BinaryExpr(BinaryExpr { left, op, right }) => match op {
                Operator::Eq => equality(left, right, false),
                Operator::IsNotDistinctFrom => equality(left, right, true),
                // `a = b OR (a IS NULL AND b IS NULL)`
                Operator::Or => [(left, right), (right, left)]
                    .into_iter()
                    .find_map(|(equal, nulls)| {
                        let equal = Equality::of(equal)?;
                        let is_null_test =
                            |a: &Expr, b: &Expr| **nulls == a.clone().is_null().and(b.clone().is_null());
                        equality(equal.left, equal.right, true).filter(|_| equal.either_way(is_null_test))
                    }),
                _ => None,
            },
            Expr::ScalarFunction(call) => match (BoundFunction::of(condition)?.name, call.args.as_slice()) {
                ("=", [left, right]) => equality(left, right, false),
                ("IS NOT DISTINCT FROM", [left, right]) => equality(left, right, true),
                _ => None,
            },
            _ => None,
        }
    }

    /// Whether `test` holds for the two values in either order.
    pub(crate) fn either_way(&self, test: impl Fn(&Expr, &Expr) -> bool) -> bool {
        test(self.left, self.right) || test(self.right, self.left)
    }
}

/// Functions whose result is NULL if any argument is. The list is not complete.
const STRICT: &[&str] = &[
    "=",
    "<>",
    "<",
    "<=",
    ">",
    ">=",
    "+",
    "-",
    "*",
    "/",
    "%",
    "||",
    ".",
    "[]",
    "CAST",
    "TRY_CAST",
    "SATURATE",
    "LIKE",
    "INTERVAL",
    "EXTRACT",
    "UPPER",
    "LOWER",
    "TRIM",
    "CHAR_LENGTH",
    "SUBSTRING",
    "ABS",
    "ROUND",
    "FLOOR",
    "CEIL",
    "MOD",
    "DATE_FORMAT",
    "TIMESTAMPADD",
    "TIMESTAMPDIFF",
];

/// Whether an expression is sure to be NULL where some columns are.
pub(crate) fn is_null(expr: &Expr, is_null_column: &dyn Fn(&Expr) -> bool) -> bool {
    let null = |expr: &Expr| is_null(expr, is_null_column);
    match expr {
        Expr::Column(_) => is_null_column(expr),
        Expr::Alias(alias) => null(&alias.expr),
        Expr::Not(value) | Expr::Negative(value) => null(value),
        Expr::Between(between) => null(&between.expr),
        Expr::InList(list) => null(&list.expr),
        Expr::BinaryExpr(BinaryExpr { left, op, right }) => match op {
            Operator::And | Operator::Or => null(left) && null(right),
            Operator::IsDistinctFrom | Operator::IsNotDistinctFrom => false,
            _ => null(left) || null(right),
        },
        Expr::ScalarFunction(call) => {
            BoundFunction::of(expr).is_some_and(|function| STRICT.contains(&function.name))
                && call.args.iter().any(null)
        }
        _ => false,
    }
}

/// Whether a condition is certain not to hold where some columns are NULL.
pub(super) fn is_never_true(condition: &Expr, is_null_column: &dyn Fn(&Expr) -> bool) -> bool {
    let never = |condition: &Expr| is_never_true(condition, is_null_column);
    match condition {
        Expr::BinaryExpr(both) if both.op == Operator::And => never(&both.left) || never(&both.right),
        Expr::BinaryExpr(either) if either.op == Operator::Or => never(&either.left) && never(&either.right),
        Expr::IsNotNull(value) | Expr::IsTrue(value) | Expr::IsFalse(value) => is_null(value, is_null_column),
        other => is_null(other, is_null_column),
    }
}
