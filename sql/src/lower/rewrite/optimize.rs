//! The optimizer rules that are right for streams. Nothing here may reorder rows or drop a time attribute.

use super::filters;
use super::pass::Pass;
use super::projections::PruneColumns;
use super::simplify::{Simplify, normalize_comparisons};
use super::unions::FlattenUnions;
use crate::columns::ColumnResolver;
use crate::error::{self, DataFusionResult, Pos, Result};
use crate::plan::nodes::group_aggregate::LogicalGroupAggregate;
use crate::plan::nodes::{join, over};
use crate::plan::pushdown::{self, FilterPushdown};
use crate::plan::{self, ExtensionNode};
use datafusion_common::Column;
use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_expr::logical_plan::Projection;
use datafusion_expr::utils::split_conjunction_owned;
use datafusion_expr::{Expr, LogicalPlan, LogicalPlanBuilder, TableScan};
use datafusion_optimizer::{ApplyOrder, Optimizer, OptimizerConfig, OptimizerContext, OptimizerRule};
use holdfast_common::plan_rules::PlanRules;
use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

/// Folds constants, pushes filters towards the sources, and drops unused columns.
pub(super) fn optimize(plan: LogicalPlan, pos: Pos, rules: PlanRules) -> Result<LogicalPlan> {
    if let Some((scan, picked)) = picked(&plan) {
        return pick(&plan, scan, &picked).map_err(error::at(pos));
    }
    let passes: Vec<Arc<dyn OptimizerRule + Send + Sync>> = vec![
        Arc::new(Pass(Simplify)),
        Arc::new(Pass(FlattenUnions)),
        Arc::new(Pass(PushDown { rules })),
        Arc::new(PruneColumns(rules)),
    ];
    let context = OptimizerContext::new()
        .without_query_execution_start_time()
        .with_skip_failing_rules(false);
    Optimizer::with_rules(passes)
        .optimize(plan, &context, |_, _| {})
        .map_err(error::at(pos))
}

/// DataFusion's rule for filters, together with the pushdown rules of extension nodes and the rewrites of joins.
#[derive(Debug)]
struct PushDown {
    rules: PlanRules,
}

impl OptimizerRule for PushDown {
    fn name(&self) -> &str {
        "push_down"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        Some(ApplyOrder::TopDown)
    }

    fn rewrite(
        &self,
        plan: LogicalPlan,
        config: &dyn OptimizerConfig,
    ) -> DataFusionResult<Transformed<LogicalPlan>> {
        normalize_comparisons(plan)?
            .transform_data(|plan| match &plan {
                // DataFusion pushes a constant condition through any node.
                LogicalPlan::Filter(filter) if has_row_without_input(&filter.input) => {
                    Ok(Transformed::no(plan))
                }
                _ => filters::push_down(plan, config, self.rules),
            })?
            .transform_data(push_into_extension)?
            .transform_data(|plan| match self.rules.bounded_ranks {
                true => over::push_bound(plan),
                false => Ok(Transformed::no(plan)),
            })?
            .transform_data(|plan| match self.rules.join_rewrites {
                true => join::rewrite(plan),
                false => Ok(Transformed::no(plan)),
            })?
            .transform_data(prune_added_columns)?
            .transform_data(project_inputs)
    }
}

fn has_row_without_input(plan: &LogicalPlan) -> bool {
    plan::downcast::<LogicalGroupAggregate>(plan)
        .is_some_and(LogicalGroupAggregate::may_have_row_without_input)
}

/// Pushes a filter into the extension node below it.
fn push_into_extension(plan: LogicalPlan) -> DataFusionResult<Transformed<LogicalPlan>> {
    let LogicalPlan::Filter(filter) = &plan else {
        return Ok(Transformed::no(plan));
    };
    let pushed = match plan::extension(&filter.input) {
        Some(node)
            if matches!(
                node.filter_pushdown(),
                FilterPushdown::Eager | FilterPushdown::Late
            ) =>
        {
            node.push_filters(&split_conjunction_owned(filter.predicate.clone()))?
        }
        _ => None,
    };
    Ok(pushed.map_or(Transformed::no(plan), Transformed::yes))
}

/// Lets the extension node below a projection, or below its filter, drop the added columns that neither reads.
fn prune_added_columns(plan: LogicalPlan) -> DataFusionResult<Transformed<LogicalPlan>> {
    let LogicalPlan::Projection(projection) = &plan else {
        return Ok(Transformed::no(plan));
    };
    let (conditions, below) = match projection.input.as_ref() {
        LogicalPlan::Filter(filter) => (vec![filter.predicate.clone()], filter.input.as_ref()),
        other => (Vec::new(), other),
    };
    let Some(node) = plan::extension(below) else {
        return Ok(Transformed::no(plan));
    };
    let read = projection
        .expr
        .iter()
        .chain(&conditions)
        .flat_map(Expr::column_refs);
    let read: HashSet<&str> = read.map(|column| column.name.as_str()).collect();
    let pruned = node.prune_added_columns(&|name| read.contains(name))?;
    let Some(pruned) = pruned else {
        return Ok(Transformed::no(plan));
    };
    let input = Arc::new(pushdown::filter_above(pruned, conditions)?);
    let projection =
        Projection::try_new_with_schema(projection.expr.clone(), input, Arc::clone(&projection.schema))?;
    Ok(Transformed::yes(LogicalPlan::Projection(projection)))
}

/// Puts a projection over each input of an extension node. The next rule narrows it, so that a column that only a filter below
/// has read is not kept in state.
fn project_inputs(plan: LogicalPlan) -> DataFusionResult<Transformed<LogicalPlan>> {
    if !plan::extension(&plan).is_some_and(ExtensionNode::prunes_inputs) {
        return Ok(Transformed::no(plan));
    }
    plan.map_children(|input| match input {
        LogicalPlan::Projection(_) => Ok(Transformed::no(input)),
        _ => plan::projection(plan::columns(&input), input).map(Transformed::yes),
    })
}

/// The table and its columns, if a plan only picks and renames columns. Such a plan needs no optimizer, and loses its
/// widening casts.
fn picked(plan: &LogicalPlan) -> Option<(&TableScan, Vec<usize>)> {
    match plan {
        LogicalPlan::TableScan(scan) if scan.projection.is_none() && scan.filters.is_empty() => {
            Some((scan, (0..plan.schema().fields().len()).collect()))
        }
        LogicalPlan::SubqueryAlias(alias) => picked(&alias.input),
        LogicalPlan::Projection(projection) => {
            let (scan, below) = picked(&projection.input)?;
            let input = ColumnResolver::new(projection.input.schema());
            let indexes = projection.expr.iter().map(|expr| {
                let index = input.index_of(plan::plain_column(expr)?)?;
                below.get(index).copied()
            });
            Some((scan, indexes.collect::<Option<_>>()?))
        }
        _ => None,
    }
}

/// These columns of a table under the names of `plan`.
fn pick(plan: &LogicalPlan, scan: &TableScan, picked: &[usize]) -> datafusion_common::Result<LogicalPlan> {
    let read: Vec<usize> = picked
        .iter()
        .copied()
        .collect::<BTreeSet<_>>()
        .into_iter()
        .collect();
    let names = scan.source.schema();
    let source = Arc::clone(&scan.source);
    let input = LogicalPlanBuilder::scan(scan.table_name.clone(), source, Some(read))?.build()?;
    let exprs = picked.iter().zip(plan.schema().fields()).map(|(index, field)| {
        let column = Column::new(Some(scan.table_name.clone()), names.field(*index).name());
        Expr::Column(column).alias(field.name())
    });
    let schema = Arc::clone(plan.schema());
    Projection::try_new_with_schema(exprs.collect(), Arc::new(input), schema).map(LogicalPlan::Projection)
}
