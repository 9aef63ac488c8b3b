//! DataFusion's constructors of plan nodes, with the same schemas in linear time. DataFusion's own search all input columns for
//! each column that they read.

use super::QualifiedField;
use crate::columns::ColumnResolver;
use crate::error::DataFusionResult;
use datafusion_common::DFSchema;
use datafusion_expr::utils::grouping_set_to_exprlist;
use datafusion_expr::{Aggregate, Expr, ExprSchemable, LogicalPlan, Projection};
use std::sync::Arc;

fn schema_of<'a>(
    exprs: impl IntoIterator<Item = &'a Expr>,
    input: &ColumnResolver<'_>,
) -> DataFusionResult<DFSchema> {
    let fields = exprs.into_iter().map(|expr| expr.to_field(input));
    let fields = fields.collect::<DataFusionResult<Vec<QualifiedField>>>()?;
    DFSchema::new_with_metadata(fields, input.schema().metadata().clone())
}

/// As [`Projection::try_new`].
pub(crate) fn projection(exprs: Vec<Expr>, input: Arc<LogicalPlan>) -> DataFusionResult<Projection> {
    let columns = ColumnResolver::new(input.schema());
    let copied = Vec::from_iter(
        exprs
            .iter()
            .map(|expr| copied_index(expr, &columns).unwrap_or(usize::MAX)),
    );
    let dependencies = input.schema().functional_dependencies();
    let dependencies = dependencies.project_functional_dependencies(&copied, exprs.len());
    let schema = schema_of(&exprs, &columns)?.with_functional_dependencies(dependencies)?;
    Projection::try_new_with_schema(exprs, input, Arc::new(schema))
}

/// The index of the column that an expression is.
pub(crate) fn copied_index(expr: &Expr, input: &ColumnResolver<'_>) -> Option<usize> {
    match expr {
        Expr::Alias(alias) => copied_index(&alias.expr, input),
        other => input.index_of(other.try_as_col()?),
    }
}

/// As [`Aggregate::try_new`], without grouping sets.
pub(crate) fn aggregate(
    input: Arc<LogicalPlan>,
    keys: Vec<Expr>,
    calls: Vec<Expr>,
) -> DataFusionResult<LogicalPlan> {
    let exprs = grouping_set_to_exprlist(&keys)?.into_iter().chain(&calls);
    let schema = schema_of(exprs, &ColumnResolver::new(input.schema()))?;
    Aggregate::try_new_with_schema(input, keys, calls, Arc::new(schema)).map(LogicalPlan::Aggregate)
}

/// As [`LogicalPlan::recompute_schema`].
pub(crate) fn recompute(plan: LogicalPlan) -> DataFusionResult<LogicalPlan> {
    match plan {
        LogicalPlan::Projection(old) => projection(old.expr, old.input).map(LogicalPlan::Projection),
        LogicalPlan::Aggregate(old) => aggregate(old.input, old.group_expr, old.aggr_expr),
        other => other.recompute_schema(),
    }
}
