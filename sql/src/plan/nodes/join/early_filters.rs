//! Lets a filtered table of a batch job drop rows before the joins that precede it.
//!
//! Without statistics, another order of inner joins could multiply rows. A semi join never does. So a filtered `IN` or `EXISTS`
//! moves down to the table that has its keys, and an inner join stays where it is and gets a semi join there.

use super::info::JoinColumns;
use super::{EquiJoinKey, JoinInfo, JoinOptions, LogicalJoin};
use crate::columns::ColumnResolver;
use crate::error::{DataFusionResult, Pos};
use crate::plan::predicates::{Equality, branches, conjuncts, is_harmless, is_movable};
use crate::plan::{self, ExtensionNode};
use datafusion_common::Column;
use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_expr::logical_plan::Projection;
use datafusion_expr::{Expr, LogicalPlan};
use holdfast_dataflow::operator::JoinKind;

/// An added semi join costs about as much as one of the joins that it spares rows.
const SPARED_JOINS_MIN: usize = 2;
/// The search takes cubic time in the joins that it may pass.
const PASSED_JOINS_MAX: usize = 32;

/// Rewrites all joins of an optimized plan.
pub(crate) fn with_early_filters(plan: LogicalPlan) -> DataFusionResult<LogicalPlan> {
    let rewritten = plan.transform_up(|node| {
        let rewritten = match plan::downcast::<LogicalJoin>(&node) {
            Some(join) => rewrite(join)?,
            None => None,
        };
        Ok(rewritten.map_or(Transformed::no(node), Transformed::yes))
    });
    Ok(rewritten?.data)
}

/// Whether a join needs no time attributes. A semi join would not pass those on.
fn is_regular(join: &LogicalJoin) -> bool {
    let attributes = join.inputs.each_ref().map(plan::time_attributes);
    !join.options.is_lookup && join.options.as_of.is_none() && JoinInfo::of(join, &attributes).bound.is_none()
}

fn join_count(plan: &LogicalPlan) -> usize {
    let below: usize = plan.inputs().into_iter().map(join_count).sum();
    below + usize::from(plan::downcast::<LogicalJoin>(plan).is_some())
}

fn rewrite(join: &LogicalJoin) -> DataFusionResult<Option<LogicalPlan>> {
    let [left, right] = &join.inputs;
    let JoinInfo { keys, rest, .. } = JoinInfo::without_bound(join);
    let is_early = |key: &EquiJoinKey| is_movable(&key.condition) && !plan::has_udf_call(&key.condition);
    let is_moved = join.options.kind == JoinKind::Semi && rest.is_empty() && is_filtered(right);
    let is_added = join.options.kind == JoinKind::Inner && is_selection(right, false);
    if keys.is_empty() || !keys.iter().all(is_early) || !is_moved && !is_added {
        return Ok(None);
    }
    if join_count(left) > PASSED_JOINS_MAX || !is_regular(join) {
        return Ok(None);
    }
    let is_key = |column: &Expr| {
        let mut read = keys.iter().flat_map(|key| key.values[1].column_refs());
        read.any(|read| column.try_as_col().is_some_and(|column| column.name == read.name))
    };
    let key_columns: Vec<Expr> = plan::columns(right).into_iter().filter(is_key).collect();
    let filter = EarlyFilter {
        right: plan::projection(key_columns, right.clone())?,
        keys,
        pos: join.pos,
    };
    match filter.below_joins(left)? {
        Some((left, spared)) if is_moved && spared > 0 => Ok(Some(left)),
        Some((left, spared)) if is_added && spared >= SPARED_JOINS_MIN => {
            let join = join.with_parts(join.conditions.clone(), vec![left, right.clone()])?;
            join.into_plan().map(Some)
        }
        _ => Ok(None),
    }
}

/// Whether the last step of a plan, apart from choosing columns, is a filter.
fn is_filtered(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Filter(_) => true,
        LogicalPlan::Projection(projection) => is_filtered(&projection.input),
        LogicalPlan::SubqueryAlias(alias) => is_filtered(&alias.input),
        _ => false,
    }
}

/// Whether a plan selects rows of one table by constants, and may be evaluated twice. `has_constants`: a filter above it does.
fn is_selection(plan: &LogicalPlan, has_constants: bool) -> bool {
    let is_repeatable = |expr: &Expr| is_harmless(expr) && !plan::has_udf_call(expr);
    match plan {
        LogicalPlan::TableScan(_) => has_constants,
        LogicalPlan::SubqueryAlias(alias) => is_selection(&alias.input, has_constants),
        LogicalPlan::Projection(projection) => {
            projection.expr.iter().all(is_repeatable) && is_selection(&projection.input, has_constants)
        }
        LogicalPlan::Filter(filter) => {
            let selects = conjuncts(filter.predicate.clone()).iter().any(names_values);
            is_repeatable(&filter.predicate) && is_selection(&filter.input, has_constants || selects)
        }
        _ => false,
    }
}

/// Whether a condition lists the values that it accepts.
fn names_values(condition: &Expr) -> bool {
    branches(condition).into_iter().all(|branch| match branch {
        Expr::InList(list) => !list.negated,
        _ => Equality::of(branch)
            .is_some_and(|equality| equality.either_way(|_, value| !value.any_column_refs())),
    })
}

/// A semi join that looks for its place.
struct EarlyFilter {
    right: LogicalPlan,
    keys: Vec<EquiJoinKey>,
    pos: Pos,
}

impl EarlyFilter {
    fn left_columns(&self) -> impl Iterator<Item = &Column> {
        self.keys.iter().flat_map(|key| key.values[0].column_refs())
    }

    /// The plan with the semi join below at least one of its joins, and how many inner joins are above that.
    fn below_joins(&self, plan: &LogicalPlan) -> DataFusionResult<Option<(LogicalPlan, usize)>> {
        let input = match plan {
            LogicalPlan::Filter(filter) => &filter.input,
            LogicalPlan::Projection(projection) if self.passes(projection) => &projection.input,
            _ => {
                let join = plan::downcast::<LogicalJoin>(plan).filter(|join| is_regular(join));
                return join.map_or(Ok(None), |join| self.below(join));
            }
        };
        let Some((input, spared)) = self.below_joins(input)? else {
            return Ok(None);
        };
        let rebuilt = plan
            .clone()
            .map_children(|_| Ok(Transformed::yes(input.clone())))?;
        Ok(Some((rebuilt.data, spared)))
    }

    /// Whether the keys mean the same below a projection.
    fn passes(&self, projection: &Projection) -> bool {
        let above = ColumnResolver::new(&projection.schema);
        let below = ColumnResolver::new(projection.input.schema());
        self.left_columns().all(|column| {
            let passed = above
                .index_of(column)
                .and_then(|index| projection.expr[index].try_as_col());
            let origin = passed.and_then(|passed| below.index_of(passed));
            origin.is_some() && origin == below.index_of(column)
        })
    }

    fn below(&self, join: &LogicalJoin) -> DataFusionResult<Option<(LogicalPlan, usize)>> {
        let columns = JoinColumns::new(&join.inputs);
        let has_keys = |side: &usize| {
            join.options.emits_unpadded(*side)
                && self
                    .keys
                    .iter()
                    .all(|key| columns.is_within(&key.values[0], *side))
        };
        let Some(side) = (0..2).find(has_keys) else {
            return Ok(None);
        };
        let filtered = match self.below_joins(&join.inputs[side])? {
            None => self.above(&join.inputs[side])?.map(|input| (input, 0)),
            deeper => deeper,
        };
        let Some((input, spared)) = filtered else {
            return Ok(None);
        };
        let mut inputs = join.inputs.to_vec();
        inputs[side] = input;
        let rebuilt = join.with_parts(join.conditions.clone(), inputs)?.into_plan()?;
        Ok(Some((
            rebuilt,
            spared + usize::from(join.options.kind == JoinKind::Inner),
        )))
    }

    /// The semi join of a plan; `None` if that has a column with a name of the right side.
    fn above(&self, left: &LogicalPlan) -> DataFusionResult<Option<LogicalPlan>> {
        let own = ColumnResolver::new(left.schema());
        let is_ambiguous = |column: &Column| own.index_of(column).is_some();
        let mut read = self.keys.iter().flat_map(|key| key.values[1].column_refs());
        if read.any(is_ambiguous) || left.schema().join(self.right.schema()).is_err() {
            return Ok(None);
        }
        let join = LogicalJoin {
            inputs: [left.clone(), self.right.clone()],
            conditions: self.keys.iter().map(|key| key.condition.clone()).collect(),
            options: JoinOptions {
                is_reordered: true,
                ..JoinOptions::of(JoinKind::Semi)
            },
            pos: self.pos,
        };
        join.into_plan().map(Some)
    }
}
