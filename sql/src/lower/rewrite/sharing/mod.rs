//! Optimizes the queries of a job so that a subplan which several of them read, such as a view, is computed once (ADR 0131).
//!
//! Equal operators over equal inputs are shared when they are lowered. But the optimizer gives each reader of a view its own
//! columns and filters, so it must plan the view for all readers together:
//!
//! 1. Each repeated subplan is cut out, and the queries are optimized. That leaves a [`SubplanReader`] above each cut.
//! 2. `groups` decides which readers get the same plan of the subplan. Those plans may read further subplans.
//! 3. The plans are put back.

mod groups;
mod identity;

pub(in crate::lower) use identity::scanned_tables;

use super::optimized;
use crate::columns::ColumnResolver;
use crate::error::{self, DataFusionResult, Pos, Result};
use crate::plan::nodes::shared::LogicalShared;
use crate::plan::predicates::conjuncts;
use crate::plan::{self, ExtensionNode, pushdown};
use datafusion_common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion_expr::logical_plan::Projection;
use datafusion_expr::{Expr, LogicalPlan};
use groups::ReaderGroup;
use holdfast_common::plan_rules::PlanRules;
use identity::SubplanKey;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

/// What decides which readers share a subplan.
pub(in crate::lower) struct SharingOptions {
    pub rules: PlanRules,
    /// Whether readers with different columns or filters may share one.
    pub merges_readers: bool,
    /// `pipeline.plan-held-filters`: filters that stay above their subplan even without another reader.
    pub held_filters: BTreeSet<String>,
    /// Whether a row on which an expression fails is set aside, instead of blocking the job.
    pub has_dead_letters: bool,
}

/// A plan that can be lowered.
#[derive(Clone)]
pub(in crate::lower) struct OptimizedPlan {
    pub plan: LogicalPlan,
    /// The ids of its *held filters*. They would move into a subplan, but stay above it because other readers need all rows.
    pub held_filters: BTreeSet<String>,
}

/// What a query needs of a subplan.
#[derive(Clone, PartialEq)]
struct SubplanReader {
    /// The indexes of the columns that are read after the conditions.
    columns: BTreeSet<usize>,
    conditions: Vec<Expr>,
}

struct RepeatedSubplan {
    /// Not optimized.
    plan: LogicalPlan,
    /// That of the first INSERT that reads it.
    pos: Pos,
    occurrences: usize,
    /// The distinct ones.
    readers: Vec<SubplanReader>,
    groups: Vec<ReaderGroup>,
}

/// The subplans of a job. Each comes after those that it reads.
#[derive(Default)]
struct JobSubplans {
    all: Vec<RepeatedSubplan>,
    numbers: HashMap<SubplanKey, usize>,
}

/// The optimized plan of each query, which is at the position beside it.
pub(in crate::lower) fn optimize_together(
    queries: Vec<(LogicalPlan, Pos)>,
    options: &SharingOptions,
) -> Result<Vec<OptimizedPlan>> {
    let may_share =
        options.merges_readers && identity::reads_a_table_twice(queries.iter().map(|(plan, _)| plan));
    let shared = match may_share || !options.held_filters.is_empty() {
        true => with_shared_subplans(&queries, options)?,
        false => None,
    };
    let optimize = |(plan, pos): (LogicalPlan, Pos)| {
        Ok(OptimizedPlan {
            plan: optimized(plan, pos, options.rules)?,
            held_filters: BTreeSet::new(),
        })
    };
    let alone: Vec<OptimizedPlan> = queries.into_iter().map(optimize).collect::<Result<_>>()?;
    let is_faithful = |shared: &Vec<OptimizedPlan>| {
        let mut pairs = shared.iter().zip(&alone);
        pairs.all(|(shared, alone)| shared.is_faithful_to(&alone.plan))
    };
    Ok(match shared.filter(is_faithful) {
        Some(shared) => shared,
        None => alone,
    })
}

impl OptimizedPlan {
    /// Whether the plan differs from its query's unshared one only in columns and held filters. A cut hides its subplan from the
    /// optimizer. That must neither cost a rank its bound, nor leave a filter above state without an id that updates compare.
    fn is_faithful_to(&self, alone: &LogicalPlan) -> bool {
        groups::operators(&self.plan) == groups::operators(alone)
            && (!self.held_filters.is_empty()
                || condition_depths(&self.plan, 0) == condition_depths(alone, 0))
    }
}

/// The sum, over all conditions of a plan, of the costly nodes above them. `depth` of those are above the plan.
fn condition_depths(plan: &LogicalPlan, depth: usize) -> usize {
    let depth = depth + usize::from(identity::is_costly(plan));
    let has_conditions = matches!(plan, LogicalPlan::Filter(_)) || plan.inputs().len() > 1;
    let own = match has_conditions {
        true => plan.expressions().into_iter().flat_map(conjuncts).count(),
        false => 0,
    };
    let below = plan
        .inputs()
        .into_iter()
        .map(|input| condition_depths(input, depth));
    own * depth + below.sum::<usize>()
}

/// `None` if each reader gets the plan that it would get alone.
fn with_shared_subplans(
    queries: &[(LogicalPlan, Pos)],
    options: &SharingOptions,
) -> Result<Option<Vec<OptimizedPlan>>> {
    let mut subplans = JobSubplans::default();
    for (plan, pos) in queries {
        subplans.find(plan, false, *pos).map_err(error::at(*pos))?;
    }
    if options.held_filters.is_empty() {
        let all = &subplans.all;
        subplans.numbers.retain(|_, number| all[*number].occurrences > 1);
    }
    if subplans.numbers.is_empty() {
        return Ok(None);
    }
    let mut tops = Vec::new();
    for (plan, pos) in queries {
        let cut = subplans.cut(plan.clone(), false).map_err(error::at(*pos))?;
        let top = optimized(cut, *pos, options.rules)?;
        subplans.add_readers(&top);
        tops.push((top, *pos));
    }
    let mut is_changed = false;
    for number in (0..subplans.all.len()).rev() {
        let subplan = &subplans.all[number];
        if subplan.readers.is_empty() {
            continue;
        }
        let pos = subplan.pos;
        let inputs_cut = subplans
            .cut_inputs(subplan.plan.clone(), false)
            .map_err(error::at(pos))?;
        let groups = groups::of(subplan, &inputs_cut, options)?;
        is_changed |= groups.iter().any(ReaderGroup::differs_from_readers);
        groups
            .iter()
            .for_each(|group| subplans.add_readers(&group.rows.plan));
        subplans.all[number].groups = groups;
    }
    if !is_changed {
        return Ok(None);
    }
    for number in 0..subplans.all.len() {
        let mut groups = std::mem::take(&mut subplans.all[number].groups);
        for group in &mut groups {
            let restored = subplans.restore(group.rows.plan.clone());
            group.rows = restored.map_err(error::at(subplans.all[number].pos))?;
        }
        subplans.all[number].groups = groups;
    }
    let restored = |(top, pos): (LogicalPlan, Pos)| subplans.restore(top).map_err(error::at(pos));
    tops.into_iter().map(restored).collect::<Result<_>>().map(Some)
}

impl JobSubplans {
    /// Counts the subplans of a plan. Those inside a repeated one count once. `is_in_join` is as for [`SubplanKey::of`].
    fn find(&mut self, plan: &LogicalPlan, is_in_join: bool, pos: Pos) -> DataFusionResult<()> {
        let key = SubplanKey::of(plan, is_in_join)?;
        if let Some(number) = key.as_ref().and_then(|key| self.numbers.get(key)) {
            self.all[*number].occurrences += 1;
            return Ok(());
        }
        for input in plan.inputs() {
            self.find(input, identity::has_inputs_in_join(plan, is_in_join), pos)?;
        }
        if let Some(key) = key {
            self.numbers.insert(key, self.all.len());
            self.all.push(RepeatedSubplan {
                plan: plan.clone(),
                pos,
                occurrences: 1,
                readers: Vec::new(),
                groups: Vec::new(),
            });
        }
        Ok(())
    }

    /// A plan with a [`LogicalShared`] in the place of each outermost subplan.
    fn cut(&self, plan: LogicalPlan, is_in_join: bool) -> DataFusionResult<LogicalPlan> {
        match SubplanKey::of(&plan, is_in_join)?.and_then(|key| self.numbers.get(&key)) {
            Some(number) => LogicalShared::new(*number, plan).into_plan(),
            None => self.cut_inputs(plan, is_in_join),
        }
    }

    fn cut_inputs(&self, plan: LogicalPlan, is_in_join: bool) -> DataFusionResult<LogicalPlan> {
        let is_in_join = identity::has_inputs_in_join(&plan, is_in_join);
        let cut = plan.map_children(|input| self.cut(input, is_in_join).map(Transformed::yes));
        Ok(cut?.data)
    }

    /// Records the readers of an optimized plan.
    fn add_readers(&mut self, plan: &LogicalPlan) {
        let Some((number, reader)) = reader_at(plan) else {
            return plan
                .inputs()
                .into_iter()
                .for_each(|input| self.add_readers(input));
        };
        let readers = &mut self.all[number].readers;
        if !readers.contains(&reader) {
            readers.push(reader);
        }
    }

    /// An optimized plan with the plan of each reader's group in the place of its [`LogicalShared`].
    fn restore(&self, plan: LogicalPlan) -> DataFusionResult<OptimizedPlan> {
        let mut held_filters = BTreeSet::new();
        let restored = plan.transform_down(|node| {
            let found = reader_at(&node).and_then(|(number, reader)| {
                let mut groups = self.all[number].groups.iter();
                groups.find_map(|group| Some((group, group.member(&reader)?)))
            });
            let Some((group, member)) = found else {
                return Ok(Transformed::no(node));
            };
            held_filters.extend(
                group
                    .rows
                    .held_filters
                    .iter()
                    .chain(&member.held_filters)
                    .cloned(),
            );
            let rows = pushdown::filter_above(group.rows.plan.clone(), member.remaining.clone())?;
            let read = match node {
                LogicalPlan::Projection(picked) => {
                    let read = Projection::try_new_with_schema(picked.expr, Arc::new(rows), picked.schema);
                    LogicalPlan::Projection(read?)
                }
                other => plan::projection(plan::columns(&other), rows)?,
            };
            Ok(Transformed::new(read, true, TreeNodeRecursion::Jump))
        })?;
        Ok(OptimizedPlan {
            plan: restored.data,
            held_filters,
        })
    }
}

/// The number of the subplan that a plan reads, if that is a [`LogicalShared`] with at most a filter and then a projection.
fn reader_at(plan: &LogicalPlan) -> Option<(usize, SubplanReader)> {
    let (picked, below) = match plan {
        LogicalPlan::Projection(projection) => (Some(&projection.expr), projection.input.as_ref()),
        other => (None, other),
    };
    let (condition, rows) = match below {
        LogicalPlan::Filter(filter) => (Some(&filter.predicate), without_pruning(&filter.input)),
        other => (None, other),
    };
    let number = plan::downcast::<LogicalShared>(rows)?.number;
    let reader = SubplanReader {
        columns: match picked {
            Some(exprs) => columns_read(exprs, rows),
            None => columns_read(&plan::columns(plan), rows),
        },
        conditions: condition.cloned().map(conjuncts).unwrap_or_default(),
    };
    Some((number, reader))
}

/// The optimizer drops unread columns before a filter, by a projection that neither computes nor renames any.
fn without_pruning(plan: &LogicalPlan) -> &LogicalPlan {
    match plan {
        LogicalPlan::Projection(picked) if picked.expr.iter().all(|expr| matches!(expr, Expr::Column(_))) => {
            without_pruning(&picked.input)
        }
        other => other,
    }
}

/// The indexes of the columns of `rows` that expressions read.
fn columns_read(exprs: &[Expr], rows: &LogicalPlan) -> BTreeSet<usize> {
    let resolver = ColumnResolver::new(rows.schema());
    let read = exprs.iter().flat_map(Expr::column_refs);
    read.filter_map(|column| {
        resolver
            .index_of(column)
            .or_else(|| rows.schema().maybe_index_of_column(column))
    })
    .collect()
}
