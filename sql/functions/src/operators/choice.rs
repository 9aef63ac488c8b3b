//! A CASE that only chooses among columns and constants. DataFusion copies the remaining rows for each branch, so that no
//! branch is evaluated for a row that is decided. That costs more than comparing all rows.

use crate::text_column::{BufferedText, copy_buffered};
use crate::{BoundFunction, Invocation, KernelResult};
use arrow::array::{Array, AsArray};
use arrow::compute::interleave;
use datafusion_common::DFSchema;
use datafusion_expr::{Expr, ExprSchemable, Operator};

/// With more branches, comparing all rows for each of them costs more than it saves.
const BRANCHES_MAX: usize = 16;

/// The kernel that replaces such a CASE. It is for evaluation only: plans and uids keep the CASE.
pub fn replacement(expr: &Expr, schema: &DFSchema) -> Option<Expr> {
    let Expr::Case(case) = expr else { return None };
    let (branches, otherwise) = (&case.when_then_expr, case.else_expr.as_deref()?);
    let ty = is_leaf(otherwise).then(|| otherwise.get_type(schema).ok())??;
    let is_plain = |(when, then): &(Box<Expr>, Box<Expr>)| {
        is_comparison(when) && is_leaf(then) && then.get_type(schema).is_ok_and(|own| own == ty)
    };
    if case.expr.is_some()
        || ty.is_nested()
        || branches.len() > BRANCHES_MAX
        || !branches.iter().all(is_plain)
    {
        return None;
    }
    let conditions = branches.iter().map(|(when, _)| &**when);
    let results = branches.iter().map(|(_, then)| &**then).chain([otherwise]);
    Some(BoundFunction::new("CASE", ty, choose).call(conditions.chain(results).cloned().collect()))
}

fn is_leaf(expr: &Expr) -> bool {
    matches!(expr, Expr::Column(_) | Expr::Literal(..))
}

/// Whether a condition is cheap and cannot fail.
fn is_comparison(expr: &Expr) -> bool {
    use Operator::{And, Eq, Gt, GtEq, Lt, LtEq, NotEq, Or};
    match expr {
        Expr::IsNull(value) | Expr::IsNotNull(value) => is_leaf(value),
        Expr::BinaryExpr(binary) => match binary.op {
            Eq | NotEq | Lt | LtEq | Gt | GtEq => is_leaf(&binary.left) && is_leaf(&binary.right),
            And | Or => is_comparison(&binary.left) && is_comparison(&binary.right),
            _ => false,
        },
        _ => false,
    }
}

/// The arguments are the conditions, then their results, then the result of ELSE.
fn choose(call: &Invocation<'_>) -> KernelResult {
    let (conditions, results) = call.args.split_at(call.args.len() / 2);
    let mut picks: Vec<(usize, usize)> = (0..call.rows).map(|row| (conditions.len(), row)).collect();
    // Backwards, so that the first true condition wins.
    for (branch, condition) in conditions.iter().enumerate().rev() {
        let condition = condition.as_boolean();
        let is_true = match condition.nulls() {
            Some(nulls) => condition.values() & nulls.inner(),
            None => condition.values().clone(),
        };
        is_true.set_indices().for_each(|row| picks[row].0 = branch);
    }
    if let Some(texts) = results
        .iter()
        .map(|result| result.as_string_opt())
        .collect::<Option<Vec<_>>>()
    {
        return copy_buffered(call.rows, |row| BufferedText::at(texts[picks[row].0], row));
    }
    let results: Vec<&dyn Array> = results.iter().map(AsRef::as_ref).collect();
    Ok(interleave(&results, &picks)?)
}
