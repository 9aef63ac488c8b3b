//! Filters, projections and aliases. They add no operator: their expressions stay pending in the branches.

use super::Lower;
use crate::columns::ColumnResolver;
use crate::error::{Pos, Result};
use crate::lower::Lowering;
use crate::lower::branch::{Branch, Branches};
use crate::lower::rewrite::deferred_columns::guards_a_column;
use datafusion_common::DFSchema;
use datafusion_common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion_expr::{Expr, Filter, Projection, SubqueryAlias};

impl Lower for SubqueryAlias {
    fn lower(&self, lowering: &mut Lowering<'_>, _output: &DFSchema, pos: Pos) -> Result<Branches> {
        lowering.lower_plan(&self.input, pos)
    }
}

impl Lower for Filter {
    fn lower(&self, lowering: &mut Lowering<'_>, _output: &DFSchema, pos: Pos) -> Result<Branches> {
        let mut branches = lowering.lower_plan(&self.input, pos)?;
        let input = ColumnResolver::new(self.input.schema());
        lowering.dag.add_lines_of([&self.predicate]);
        for branch in &mut branches {
            branch.filter(&self.predicate, &input, lowering.rules, pos)?;
        }
        Ok(branches)
    }
}

impl Lower for Projection {
    fn lower(&self, lowering: &mut Lowering<'_>, _output: &DFSchema, pos: Pos) -> Result<Branches> {
        let input = ColumnResolver::new(self.input.schema());
        let mut branches = lowering.lower_plan(&self.input, pos)?;
        if branches
            .iter()
            .any(|branch| repeats_work(&self.expr, &input, branch))
            && !branches
                .iter()
                .any(|branch| guards_a_column(&self.expr, &input, branch))
        {
            branches = vec![lowering.flush(branches, input.schema(), pos)?];
        }
        lowering.dag.add_lines_of(&self.expr);
        for branch in &mut branches {
            branch.project(&self.expr, &input, lowering.rules, pos)?;
        }
        Ok(branches)
    }
}

/// Whether a projection would compute a pending expression more than once.
fn repeats_work(exprs: &[Expr], input: &ColumnResolver<'_>, branch: &Branch) -> bool {
    let mut uses = vec![0usize; branch.columns.len()];
    for expr in exprs {
        let _ = expr.apply(|e| {
            if let Expr::Column(c) = e
                && let Some(index) = input.index_of(c)
            {
                uses[index] += 1;
            }
            Ok(TreeNodeRecursion::Continue)
        });
    }
    uses.iter()
        .zip(&branch.columns)
        .any(|(uses, column)| *uses > 1 && !matches!(column, Expr::Column(_) | Expr::Literal(..)))
}
