//! The optimizer rules that are right for streams. Nothing here may reorder rows or drop a time attribute.

use super::drawn::Drawing;
use super::simplify::{Simplify, normalize_comparisons};
use crate::error::{self, Pos, Result};
use crate::lookup::Columns;
use crate::nodes;
use crate::operation::{self, Action, Operation, Planned, filters};
use datafusion_common::Column;
use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_expr::logical_plan::{Extension, Projection};
use datafusion_expr::utils::split_conjunction_owned;
use datafusion_expr::{Expr, LogicalPlan, LogicalPlanBuilder, TableScan};
use datafusion_optimizer::optimize_projections::OptimizeProjections;
use datafusion_optimizer::optimize_unions::OptimizeUnions;
use datafusion_optimizer::push_down_filter::PushDownFilter;
use datafusion_optimizer::{ApplyOrder, Optimizer, OptimizerConfig, OptimizerContext, OptimizerRule};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Folds constants, pushes filters towards the sources, and drops columns that nobody reads.
pub(crate) fn optimize(plan: LogicalPlan, pos: Pos) -> Result<LogicalPlan> {
    if let Some((scan, picked)) = picked(&plan) {
        return pick(&plan, scan, &picked).map_err(error::at(pos));
    }
    let rules: Vec<Arc<dyn OptimizerRule + Send + Sync>> = vec![
        Arc::new(Simplify),
        Arc::new(OptimizeUnions::new()),
        Arc::new(PushDown),
        Arc::new(OptimizeProjections::new()),
    ];
    let context = OptimizerContext::new()
        .without_query_execution_start_time()
        .with_skip_failing_rules(false);
    Optimizer::with_rules(rules)
        .optimize(plan, &context, |_, _| {})
        .map_err(error::at(pos))
}

/// DataFusion's rule for filters, together with what is done to operations on the same way down.
#[derive(Debug)]
struct PushDown;

impl OptimizerRule for PushDown {
    fn name(&self) -> &str {
        "push_down"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        Some(ApplyOrder::TopDown)
    }

    fn rewrite(&self, plan: LogicalPlan, config: &dyn OptimizerConfig) -> Planned<Transformed<LogicalPlan>> {
        normalize_comparisons(plan)?
            .transform_data(|plan| PushDownFilter::new().rewrite(plan, config))?
            .transform_data(into_operation)?
            .transform_data(without_number)?
            .transform_data(with_picked_inputs)
    }
}

fn into_operation(plan: LogicalPlan) -> Planned<Transformed<LogicalPlan>> {
    let is_unbounded = |node: &LogicalPlan| {
        Ok(Operation::of(node)
            .is_some_and(|rank| matches!(&rank.action, Action::Rank(ranking) if ranking.last.is_none())))
    };
    let LogicalPlan::Filter(filter) = &plan else {
        return Ok(Transformed::no(plan));
    };
    let conditions = || split_conjunction_owned(filter.predicate.clone());
    match filter.input.as_ref() {
        input if Operation::of(input).is_some() => {
            filters::filtered(input.clone(), conditions()).map(Transformed::yes)
        }
        // Nothing else goes through draws, but a rank cannot do without its bounds.
        LogicalPlan::Extension(node)
            if let Some(drawing) = Drawing::of(node)
                && drawing.input.exists(is_unbounded)? =>
        {
            let passes = |condition: &Expr| {
                condition
                    .column_refs()
                    .iter()
                    .all(|column| drawing.input.schema().has_column(column))
            };
            let (passing, staying) = conditions().into_iter().partition(passes);
            let node = Arc::new(Drawing::new(
                filters::above(drawing.input.clone(), passing)?,
                drawing.draws.clone(),
            )?);
            filters::above(LogicalPlan::Extension(Extension { node }), staying).map(Transformed::yes)
        }
        _ => Ok(Transformed::no(plan)),
    }
}

/// Takes the number from a rank if nobody reads it: a new first row then does not update all others.
fn without_number(plan: LogicalPlan) -> Planned<Transformed<LogicalPlan>> {
    let LogicalPlan::Projection(projection) = &plan else {
        return Ok(Transformed::no(plan));
    };
    let (conditions, below) = match projection.input.as_ref() {
        LogicalPlan::Filter(filter) => (vec![filter.predicate.clone()], filter.input.as_ref()),
        other => (Vec::new(), other),
    };
    let is_read = |name: &String| {
        projection
            .expr
            .iter()
            .chain(&conditions)
            .flat_map(Expr::column_refs)
            .any(|c| c.name == *name)
    };
    match Operation::of(below) {
        Some(rank)
            if matches!(rank.action, Action::Rank(_))
                && rank.added.iter().any(|(_, number)| !is_read(number.name())) =>
        {
            let input = filters::above(rank.clone().adding(Vec::new()).plan()?, conditions)?;
            let picked = Projection::try_new_with_schema(
                projection.expr.clone(),
                Arc::new(input),
                Arc::clone(&projection.schema),
            );
            Ok(Transformed::yes(LogicalPlan::Projection(picked?)))
        }
        _ => Ok(Transformed::no(plan)),
    }
}

/// Puts a projection over each input of an operation. The next rule narrows it, so that a column that only a condition below
/// has read is not kept in state.
fn with_picked_inputs(plan: LogicalPlan) -> Planned<Transformed<LogicalPlan>> {
    if Operation::of(&plan).is_none() {
        return Ok(Transformed::no(plan));
    }
    plan.map_children(|input| match input {
        LogicalPlan::Projection(_) => Ok(Transformed::no(input)),
        _ => nodes::projection(operation::columns(&input), input).map(Transformed::yes),
    })
}

/// The table and its columns, if a plan only picks and renames columns. The optimizer looks for each of them among all, again
/// and again, which takes seconds where a table has thousands.
fn picked(plan: &LogicalPlan) -> Option<(&TableScan, Vec<usize>)> {
    match plan {
        LogicalPlan::TableScan(scan) if scan.projection.is_none() && scan.filters.is_empty() => {
            Some((scan, (0..plan.schema().fields().len()).collect()))
        }
        LogicalPlan::SubqueryAlias(alias) => picked(&alias.input),
        LogicalPlan::Projection(projection) => {
            let (scan, below) = picked(&projection.input)?;
            let input = Columns::new(projection.input.schema());
            let places = projection.expr.iter().map(|expr| {
                let index = input.index_of(nodes::plain_column(expr)?)?;
                below.get(index).copied()
            });
            Some((scan, places.collect::<Option<_>>()?))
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
