//! A SELECT list.

use crate::columns::ColumnResolver;
use crate::plan::time_attributes::is_proctime_call;
use crate::plan::{
    self, ChangelogMode, ColumnLineage, KeyContext, KeyRule, LogicalNode, TimeAttributes, plain_column,
};
use arrow::datatypes::FieldRef;
use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_common::{DFSchema, DataFusionError, ExprSchema, TableReference};
use datafusion_expr::{BinaryExpr, Expr, ExprSchemable, LogicalPlan, Operator, Projection};
use std::sync::Arc;

/// Builds a projection. DataFusion's constructor searches the whole input for each column, which is slow for wide tables.
pub(crate) fn projection(exprs: Vec<Expr>, input: LogicalPlan) -> Result<LogicalPlan, DataFusionError> {
    let columns = ColumnResolver::new(input.schema());
    let field = |expr: &Expr| match (
        expr,
        plain_column(expr).and_then(|column| columns.index_of(column)),
    ) {
        (Expr::Alias(alias), Some(index)) => {
            let field = input.schema().field(index).as_ref().clone();
            Ok((alias.relation.clone(), Arc::new(field.with_name(&alias.name))))
        }
        _ => projected_field(expr, &columns),
    };
    let fields = exprs.iter().map(field).collect::<Result<Vec<_>, _>>()?;
    let schema = DFSchema::new_with_metadata(fields, arrow::datatypes::Metadata::default())?;
    Projection::try_new_with_schema(exprs, Arc::new(input), Arc::new(schema)).map(LogicalPlan::Projection)
}

fn projected_field(
    expr: &Expr,
    input: &dyn ExprSchema,
) -> Result<(Option<TableReference>, FieldRef), DataFusionError> {
    let (relation, mut field) = expr.to_field(input)?;
    if !field.is_nullable() && has_nullable_distinct_test(expr, input)? {
        field = Arc::new(field.as_ref().clone().with_nullable(true));
    }
    Ok((relation, field))
}

/// Whether the planner treats an expression as nullable. That decides operators and lineage, which checkpoints store.
pub(crate) fn may_be_null(expr: &Expr, input: &dyn ExprSchema) -> Result<bool, DataFusionError> {
    Ok(expr.nullable(input)? || has_nullable_distinct_test(expr, input)?)
}

/// Whether an expression has an `IS [NOT] DISTINCT FROM`, and is nullable if that counts as `=`, as it does in release 0.5.0.
fn has_nullable_distinct_test(expr: &Expr, input: &dyn ExprSchema) -> Result<bool, DataFusionError> {
    let compared = expr.clone().transform_up(|part| {
        Ok(match part {
            Expr::BinaryExpr(BinaryExpr {
                left,
                op: Operator::IsDistinctFrom | Operator::IsNotDistinctFrom,
                right,
            }) => Transformed::yes(Expr::BinaryExpr(BinaryExpr::new(left, Operator::Eq, right))),
            other => Transformed::no(other),
        })
    })?;
    Ok(compared.transformed && compared.data.nullable(input)?)
}

impl LogicalNode for Projection {
    fn time_attributes(&self) -> TimeAttributes {
        TimeAttributes::projected(&self.input, &self.expr)
    }

    fn is_proctime(&self, column: usize) -> bool {
        let expr = &self.expr[column];
        match plain_column(expr).and_then(|column| self.input.schema().maybe_index_of_column(column)) {
            Some(index) => plan::is_proctime(&self.input, index),
            None => is_proctime_call(expr),
        }
    }

    fn key_rule(&self, _context: KeyContext<'_>) -> KeyRule<'_> {
        KeyRule::Computes {
            input: self.input.schema(),
            filters: &[],
            columns: Some(&self.expr),
        }
    }

    fn changelog_mode(&self) -> ChangelogMode {
        ChangelogMode::Inherited
    }

    fn has_at_most_one_row(&self) -> bool {
        plan::has_at_most_one_row(&self.input)
    }

    fn column_lineage(&self, column: usize) -> ColumnLineage<'_> {
        ColumnLineage::Computed(&self.expr[column])
    }
}
