//! Drops unread columns and merges consecutive projections.
//!
//! The plans are those of DataFusion's `OptimizeProjections`, because uids are digests of them. That rule searches all columns
//! for each one that is read, which took seconds for a table of a thousand.

use crate::columns::ColumnResolver;
use crate::error::DataFusionResult;
use crate::plan::{ColumnDefinitions, schemas};
use datafusion_common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion_common::{
    Column, DFSchema, DFSchemaRef, DataFusionError, get_required_group_by_exprs_indices,
};
use datafusion_expr::expr_rewriter::NamePreserver;
use datafusion_expr::{Aggregate, Expr, LogicalPlan, Projection, TableScanBuilder};
use datafusion_optimizer::optimize_projections::is_projection_unnecessary;
use datafusion_optimizer::{OptimizerConfig, OptimizerRule};
use holdfast_common::plan_rules::PlanRules;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

/// The indexes of the output columns of a plan that are read.
type RequiredColumns = BTreeSet<usize>;

#[derive(Debug)]
pub(super) struct PruneColumns(pub(super) PlanRules);

impl OptimizerRule for PruneColumns {
    fn name(&self) -> &str {
        "prune_columns"
    }

    fn rewrite(
        &self,
        plan: LogicalPlan,
        _config: &dyn OptimizerConfig,
    ) -> DataFusionResult<Transformed<LogicalPlan>> {
        #[cfg(test)]
        tests::check(&plan, _config, self.0);
        let required = all_columns(&plan);
        self.prune(plan, &required).map(Transformed::yes)
    }
}

impl PruneColumns {
    /// A plan with at least the required columns, in their order.
    fn prune(&self, plan: LogicalPlan, required: &RequiredColumns) -> DataFusionResult<LogicalPlan> {
        match plan {
            LogicalPlan::Projection(projection) => self.prune_projection(self.merged(projection)?, required),
            LogicalPlan::Aggregate(aggregate) => self.prune_aggregate(aggregate, required),
            LogicalPlan::TableScan(scan) => {
                let in_table = |index: &usize| scan.projection.as_ref().map_or(*index, |read| read[*index]);
                let read = required.iter().map(in_table).collect();
                let scan = TableScanBuilder::from(scan).with_projection(Some(read));
                scan.build().map(LogicalPlan::TableScan)
            }
            other => self.prune_inputs(other, required),
        }
    }

    /// A plan with exactly the required columns.
    fn prune_exactly(&self, plan: LogicalPlan, required: &RequiredColumns) -> DataFusionResult<LogicalPlan> {
        let column = |index: &usize| Expr::from(plan.schema().qualified_field(*index));
        let columns: Vec<Expr> = required.iter().map(column).collect();
        let pruned = self.prune(plan, required)?;
        if columns.len() >= pruned.schema().fields().len() {
            return Ok(pruned);
        }
        schemas::projection(columns, Arc::new(pruned)).map(LogicalPlan::Projection)
    }

    fn prune_inputs(&self, plan: LogicalPlan, required: &RequiredColumns) -> DataFusionResult<LogicalPlan> {
        let inputs = plan.inputs();
        let passes_all = matches!(
            plan,
            LogicalPlan::Filter(_) | LogicalPlan::Union(_) | LogicalPlan::SubqueryAlias(_)
        );
        let passed = match &plan {
            LogicalPlan::Extension(extension) => {
                let required = Vec::from_iter(required.iter().copied());
                extension.node.necessary_children_exprs(&required)
            }
            _ => passes_all.then(|| vec![Vec::from_iter(required.iter().copied()); inputs.len()]),
        };
        let exprs = plan.expressions();
        let of_input = |(number, input): (usize, &&LogicalPlan)| -> RequiredColumns {
            let Some(passed) = passed.as_ref().and_then(|passed| passed.get(number)) else {
                return all_columns(input);
            };
            let mut columns = read_columns(&exprs, input.schema());
            columns.extend(passed.iter().copied());
            columns
        };
        let mut of_inputs = Vec::from_iter(inputs.iter().enumerate().map(of_input)).into_iter();
        let pruned = plan.map_children(|input| {
            let missing =
                || DataFusionError::Internal("a plan node has more inputs than it lists".to_owned());
            let required = of_inputs.next().ok_or_else(missing)?;
            match passes_all {
                true => self.prune_exactly(input, &required).map(Transformed::yes),
                false => self.prune(input, &required).map(Transformed::yes),
            }
        });
        schemas::recompute(pruned?.data)
    }

    fn prune_aggregate(
        &self,
        aggregate: Aggregate,
        required: &RequiredColumns,
    ) -> DataFusionResult<LogicalPlan> {
        let key_count = aggregate.group_expr.len();
        let calls = required
            .range(key_count..)
            .map(|index| aggregate.aggr_expr[index - key_count].clone());
        let calls: Vec<Expr> = calls.collect();
        let input = aggregate.input.schema();
        // Above another aggregation, an unread key that the other keys determine is dropped.
        let determining = if input.functional_dependencies().is_empty() {
            None
        } else {
            let columns = ColumnResolver::new(input);
            let keys = aggregate
                .group_expr
                .iter()
                .map(|key| schemas::copied_index(key, &columns));
            get_required_group_by_exprs_indices(input, &Vec::from_iter(keys))
        };
        let keys: Vec<Expr> = match determining {
            Some(determining) => {
                let kept: BTreeSet<usize> = required.range(..key_count).copied().chain(determining).collect();
                kept.iter()
                    .map(|index| aggregate.group_expr[*index].clone())
                    .collect()
            }
            None => aggregate.group_expr,
        };
        let read = read_columns(keys.iter().chain(&calls), input);
        let input = self.prune_exactly(Arc::unwrap_or_clone(aggregate.input), &read)?;
        schemas::aggregate(Arc::new(input), keys, calls)
    }

    fn prune_projection(
        &self,
        projection: Projection,
        required: &RequiredColumns,
    ) -> DataFusionResult<LogicalPlan> {
        let exprs = projection.expr.into_iter().enumerate();
        let exprs =
            Vec::from_iter(exprs.filter_map(|(index, expr)| required.contains(&index).then_some(expr)));
        let former = Arc::clone(projection.input.schema());
        let read = read_columns(&exprs, &former);
        let input = self.prune(Arc::unwrap_or_clone(projection.input), &read)?;
        if is_projection_unnecessary(&input, &exprs)? {
            return Ok(input);
        }
        let pruned = match has_same_fields(&former, input.schema(), &read) {
            true => Projection::try_new_with_schema(
                exprs,
                Arc::new(input),
                narrowed(projection.schema, required)?,
            ),
            false => schemas::projection(exprs, Arc::new(input)),
        };
        pruned.map(LogicalPlan::Projection)
    }

    /// Merges a projection with those directly below it, as long as it reads no computed column twice.
    fn merged(&self, mut projection: Projection) -> DataFusionResult<Projection> {
        while let LogicalPlan::Projection(below) = Arc::clone(&projection.input).as_ref() {
            let columns = ColumnResolver::new(&below.schema);
            let mut reads: HashMap<&Column, usize> = HashMap::new();
            for expr in &projection.expr {
                let _ = expr.apply(|part| {
                    if let Expr::Column(column) = part {
                        *reads.entry(column).or_default() += 1;
                    }
                    Ok(TreeNodeRecursion::Continue)
                });
            }
            let is_computed = |column: &Column| {
                let index = columns.index_of(column);
                index.is_some_and(|index| !below.expr[index].placement().should_push_to_leaves())
            };
            if reads.is_empty()
                || reads
                    .into_iter()
                    .any(|(column, count)| count > 1 && is_computed(column))
            {
                break;
            }
            let definitions = ColumnDefinitions {
                columns: &columns,
                exprs: &below.expr,
            };
            let exprs = projection
                .expr
                .into_iter()
                .map(|expr| self.inlined(expr, definitions));
            projection =
                schemas::projection(exprs.collect::<DataFusionResult<_>>()?, Arc::clone(&below.input))?;
        }
        Ok(projection)
    }

    /// An expression of a projection over the input of the projection below, under its former name.
    fn inlined(&self, expr: Expr, definitions: ColumnDefinitions<'_>) -> DataFusionResult<Expr> {
        let name = NamePreserver::new_for_projection().save(&expr);
        let inlined = match expr {
            Expr::Alias(alias) => {
                let value = definitions.inline(*alias.expr, self.0)?;
                let has_name = value.schema_name().to_string() == alias.name;
                match has_name {
                    true => value,
                    false => value.alias_qualified(alias.relation, alias.name),
                }
            }
            other => definitions.inline(other, self.0)?,
        };
        Ok(name.restore(inlined))
    }
}

fn all_columns(plan: &LogicalPlan) -> RequiredColumns {
    (0..plan.schema().fields().len()).collect()
}

/// The columns of a schema that some expressions read.
fn read_columns<'a>(exprs: impl IntoIterator<Item = &'a Expr>, schema: &DFSchema) -> RequiredColumns {
    let columns = ColumnResolver::new(schema);
    let mut read = RequiredColumns::new();
    for expr in exprs {
        let _ = expr.apply(|part| {
            if let Expr::Column(column) | Expr::OuterReferenceColumn(_, column) = part {
                read.extend(columns.index_of(column));
            }
            Ok(TreeNodeRecursion::Continue)
        });
    }
    read
}

/// Whether the columns that are read have kept their fields, in a schema that has all of its former columns or only those.
fn has_same_fields(former: &DFSchema, pruned: &DFSchema, read: &RequiredColumns) -> bool {
    let width = pruned.fields().len();
    if width == former.fields().len() {
        return read
            .iter()
            .all(|index| former.field(*index) == pruned.field(*index));
    }
    let mut pairs = read.iter().zip(pruned.fields());
    width == read.len() && pairs.all(|(index, field)| former.field(*index) == field)
}

fn narrowed(schema: DFSchemaRef, kept: &RequiredColumns) -> DataFusionResult<DFSchemaRef> {
    if kept.len() == schema.fields().len() {
        return Ok(schema);
    }
    let kept = Vec::from_iter(kept.iter().copied());
    let fields = kept.iter().map(|index| {
        let (table, field) = schema.qualified_field(*index);
        (table.cloned(), Arc::clone(field))
    });
    let dependencies = schema
        .functional_dependencies()
        .project_functional_dependencies(&kept, kept.len());
    let narrow = DFSchema::new_with_metadata(fields.collect(), schema.metadata().clone())?;
    narrow.with_functional_dependencies(dependencies).map(Arc::new)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use datafusion_optimizer::optimize_projections::OptimizeProjections;

    /// Wider plans would slow the tests down.
    const CHECKED_COLUMNS_MAX: usize = 100;

    /// Compares the rule with DataFusion's. Every plan of the crate's tests passes through here.
    pub(super) fn check(plan: &LogicalPlan, config: &dyn OptimizerConfig, mut rules: PlanRules) {
        let is_wide = |node: &LogicalPlan| Ok(node.schema().fields().len() > CHECKED_COLUMNS_MAX);
        if plan.exists(is_wide).unwrap() {
            return;
        }
        rules.shared_arguments = false;
        let own = PruneColumns(rules)
            .prune(plan.clone(), &all_columns(plan))
            .unwrap();
        let expected = OptimizeProjections::new()
            .rewrite(plan.clone(), config)
            .unwrap()
            .data;
        assert!(
            own == expected,
            "{}\n{}",
            own.display_indent_schema(),
            expected.display_indent_schema()
        );
    }
}
