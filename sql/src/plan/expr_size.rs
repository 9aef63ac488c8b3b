//! The size of an expression, by how often the optimizer copies or visits each of its parts.

use super::Template;
use datafusion_common::Column;
use datafusion_common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion_expr::Expr;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ExprSize {
    /// Operators and functions over its deepest column or constant.
    pub depth: usize,
    /// Columns, constants and operators, as often as the optimizer looks at them.
    pub parts: usize,
}

impl ExprSize {
    pub(crate) fn of(expr: &Expr) -> Self {
        Self::expanded(expr, &|_| 1)
    }

    /// The size if each column stands for so many parts.
    pub(crate) fn expanded(expr: &Expr, columns: &dyn Fn(&Column) -> usize) -> Self {
        let mut size = Self { depth: 0, parts: 1 };
        match expr {
            Expr::Column(column) => size.parts = columns(column),
            Expr::Alias(alias) => return Self::expanded(&alias.expr, columns),
            _ => for_each_operand(expr, &is_case, &mut |operand, times| {
                let operand = Self::expanded(operand, columns);
                size.depth = size.depth.max(operand.depth + 1);
                size.parts = size.parts.saturating_add(operand.parts.saturating_mul(times));
            }),
        }
        if let Some((template, _)) = Template::of(expr) {
            let body = Self::of(&template.body);
            size.depth += body.depth.saturating_sub(1);
            size.parts = size.parts.saturating_add(body.parts);
        }
        size
    }
}

pub(super) fn is_case(expr: &Expr) -> bool {
    matches!(expr, Expr::Case(_))
}

/// Visits the operands of an expression, each with the number of times that the optimizer copies it or looks at it.
pub(super) fn for_each_operand(
    expr: &Expr,
    is_case: &dyn Fn(&Expr) -> bool,
    visit: &mut dyn FnMut(&Expr, usize),
) {
    match expr {
        // DataFusion asks a result for its type and whether it can be NULL, and a CASE in there both for what is in it: its
        // time doubles with every level. Of conditions it makes three copies where the results are BOOLEAN. Only a CASE in
        // an ELSE is neither asked nor copied more than once.
        Expr::Case(case) => {
            if let Some(operand) = &case.expr {
                visit(operand, 1);
            }
            for (when, then) in &case.when_then_expr {
                visit(when, 3);
                visit(then, 2);
            }
            if let Some(otherwise) = &case.else_expr {
                visit(otherwise, if is_case(otherwise) { 1 } else { 2 });
            }
        }
        // It becomes two comparisons.
        Expr::Between(between) => {
            visit(&between.expr, 2);
            visit(&between.low, 1);
            visit(&between.high, 1);
        }
        _ => {
            let _ = expr.apply_children(|operand| {
                visit(operand, 1);
                Ok(TreeNodeRecursion::Continue)
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use datafusion_expr::{col, lit, when};

    fn size(expr: &Expr) -> (usize, usize, usize) {
        let size = ExprSize::of(expr);
        let expanded = ExprSize::expanded(expr, &|column| if column.name == "x" { 10 } else { 1 });
        (size.depth, size.parts, expanded.parts)
    }

    #[test]
    fn columns_count_as_their_expressions() {
        assert_eq!(size(&col("a").alias("b")), (0, 1, 1));
        assert_eq!(size(&(col("a") + col("x") + lit(1))), (2, 5, 14));
    }

    #[test]
    fn a_case_counts_its_inside_more_than_once_but_not_a_case_in_its_else() -> datafusion_common::Result<()> {
        let inner = when(col("a"), lit(1)).otherwise(lit(2))?;
        assert_eq!(size(&inner), (1, 8, 8));
        assert_eq!(
            size(&when(col("a"), lit(1)).otherwise(inner.clone())?),
            (2, 14, 14)
        );
        assert_eq!(size(&when(col("a"), inner).otherwise(lit(1))?), (2, 22, 22));
        Ok(())
    }
}
