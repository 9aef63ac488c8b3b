//! Analysis of conditions: their conjuncts, their equalities, and whether they reject NULL.

use datafusion_common::ScalarValue;
use datafusion_expr::expr::BinaryExpr;
use datafusion_expr::utils::split_conjunction_owned;
use datafusion_expr::{Expr, Operator};
use holdfast_functions::BoundFunction;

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

/// A condition that two values are equal.
pub(crate) struct Equality<'a> {
    pub left: &'a Expr,
    pub right: &'a Expr,
    /// Whether two NULLs are equal too.
    pub nulls_equal: bool,
}

impl<'a> Equality<'a> {
    /// The equality that a condition is, if it is one.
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
