//! Decides which readers of a subplan get the same plan of it.
//!
//! A reader joins another one that needs all of its rows anyway. The shared plan has the columns of both, and the reader's
//! further filters stay above it. So sharing never computes or stores a row that no reader needs.

use super::identity::{is_costly, scanned_tables};
use super::{OptimizedPlan, RepeatedSubplan, SharingOptions, SubplanReader, columns_read};
use crate::error::{self, Result};
use crate::lower::rewrite::optimized;
use crate::plan::nodes::function_call::LogicalFunctionCall;
use crate::plan::nodes::join::{JoinInfo, JoinTimeBound, LogicalJoin};
use crate::plan::nodes::lookup_join::LogicalLookupJoin;
use crate::plan::nodes::over::LogicalOver;
use crate::plan::nodes::rank::LogicalRank;
use crate::plan::nodes::temporal_join::LogicalTemporalJoin;
use crate::plan::predicates::conjuncts;
use crate::plan::{self, ExtensionNode, has_udf_call, pushdown};
use crate::sqltext;
use datafusion_expr::{Expr, LogicalPlan};
use holdfast_dataflow::compatibility::digest;
use holdfast_functions::aggregate::function_of;
use holdfast_functions::typing;
use std::collections::BTreeSet;

/// Readers that get the same plan.
pub(super) struct ReaderGroup {
    pub rows: OptimizedPlan,
    members: Vec<GroupMember>,
}

pub(super) struct GroupMember {
    reader: SubplanReader,
    /// Its conditions that the group's plan does not apply.
    pub remaining: Vec<Expr>,
    /// The ids of those that would move into the subplan.
    pub held_filters: Vec<String>,
}

/// What the optimizer makes of a subplan for one reader alone.
struct ReaderProfile<'a> {
    reader: &'a SubplanReader,
    /// See [`operators`].
    operators: Vec<String>,
    /// The conditions that move into the subplan, each with its id.
    entering: Vec<(&'a Expr, String)>,
    /// Those of them that the settings do not hold above it. They decide which rows the reader needs.
    pushed: Vec<&'a Expr>,
    /// The expressions on which a row can fail.
    fallible: Vec<Expr>,
}

impl ReaderGroup {
    pub(super) fn member(&self, reader: &SubplanReader) -> Option<&GroupMember> {
        self.members.iter().find(|member| member.reader == *reader)
    }

    /// Whether any member would get another plan alone.
    pub(super) fn differs_from_readers(&self) -> bool {
        self.members.len() > 1 || self.members.iter().any(|member| !member.held_filters.is_empty())
    }

    fn new(plan: LogicalPlan, members: Vec<GroupMember>) -> Self {
        let held_filters = BTreeSet::new();
        Self {
            rows: OptimizedPlan { plan, held_filters },
            members,
        }
    }
}

/// The groups of all readers. Their plans are made of `inputs_cut`, which is the subplan without the subplans inside it.
pub(super) fn of(
    subplan: &RepeatedSubplan,
    inputs_cut: &LogicalPlan,
    options: &SharingOptions,
) -> Result<Vec<ReaderGroup>> {
    let planned = |rows: &LogicalPlan, reader: &SubplanReader| {
        let all = plan::columns(rows);
        let picked = reader.columns.iter().map(|index| all[*index].clone()).collect();
        let read = pushdown::filter_above(rows.clone(), reader.conditions.clone())
            .and_then(|filtered| plan::projection(picked, filtered));
        optimized(read.map_err(error::at(subplan.pos))?, subplan.pos, options.rules)
    };
    let mut profiles = Vec::new();
    for reader in &subplan.readers {
        profiles.push(ReaderProfile::of(
            reader,
            &planned(&subplan.plan, reader)?,
            options,
        ));
    }
    profiles.sort_by_key(|profile| profile.pushed.len());
    let mut candidates: Vec<Vec<ReaderProfile<'_>>> = Vec::new();
    for profile in profiles {
        match candidates
            .iter_mut()
            .find(|known| known[0].serves(&profile, options))
        {
            Some(known) => known.push(profile),
            None => candidates.push(vec![profile]),
        }
    }
    let mut groups = Vec::new();
    for profiles in candidates {
        let (needs, members) = merged(&profiles, &subplan.plan);
        let is_alone = members.len() == 1 && members[0].held_filters.is_empty();
        // A condition that stays above the subplan may still have shaped it, as `n IN (1, 3)` bounds a rank.
        if !is_alone && operators(&planned(&subplan.plan, &needs)?) == profiles[0].operators {
            groups.push(ReaderGroup::new(planned(inputs_cut, &needs)?, members));
            continue;
        }
        for profile in profiles {
            let member = GroupMember {
                reader: profile.reader.clone(),
                remaining: Vec::new(),
                held_filters: Vec::new(),
            };
            groups.push(ReaderGroup::new(
                planned(inputs_cut, profile.reader)?,
                vec![member],
            ));
        }
    }
    Ok(groups)
}

/// What readers need of `rows` together, and what each does above that. The first one needs the most rows.
fn merged(profiles: &[ReaderProfile<'_>], rows: &LogicalPlan) -> (SubplanReader, Vec<GroupMember>) {
    let first = &profiles[0];
    let is_shared = |condition: &&Expr| match first.entering.iter().any(|(entering, _)| entering == condition)
    {
        true => first.pushed.contains(condition),
        // A condition that can fail must stay behind those that guard it.
        false => {
            !can_fail(condition)
                && profiles
                    .iter()
                    .all(|profile| profile.reader.conditions.contains(condition))
        }
    };
    let mut needs = SubplanReader {
        columns: BTreeSet::new(),
        conditions: first
            .reader
            .conditions
            .iter()
            .filter(is_shared)
            .cloned()
            .collect(),
    };
    let mut members = Vec::new();
    for profile in profiles {
        let mut remaining = profile.reader.conditions.clone();
        remaining.retain(|condition| !needs.conditions.contains(condition));
        needs.columns.extend(&profile.reader.columns);
        needs.columns.extend(columns_read(&remaining, rows));
        let held = profile
            .entering
            .iter()
            .filter(|(condition, _)| remaining.contains(condition));
        let held_filters = held.map(|(_, id)| id.clone()).collect();
        members.push(GroupMember {
            reader: profile.reader.clone(),
            remaining,
            held_filters,
        });
    }
    (needs, members)
}

impl<'a> ReaderProfile<'a> {
    /// `alone` is the optimized plan of the reader.
    fn of(reader: &'a SubplanReader, alone: &LogicalPlan, options: &SharingOptions) -> Self {
        let staying = conditions_on_top(alone);
        let entering: Vec<&Expr> = reader
            .conditions
            .iter()
            .filter(|condition| !staying.contains(condition))
            .collect();
        // Checkpoints store the ids, so a change of these texts makes an update that removes a reader lose state.
        let mut context: Vec<String> = entering
            .iter()
            .map(|condition| sqltext::text(condition))
            .collect();
        context.extend(scanned_tables(alone).into_iter().map(|table| table.name.clone()));
        context.sort_unstable();
        let with_id = |condition: &'a Expr| {
            let text = sqltext::text(condition);
            (
                condition,
                digest(context.iter().chain([&text]).map(String::as_str)),
            )
        };
        let entering: Vec<(&Expr, String)> = entering.into_iter().map(with_id).collect();
        let pushed = entering
            .iter()
            .filter(|(_, id)| !options.held_filters.contains(id));
        let pushed = pushed.map(|(condition, _)| *condition).collect();
        Self {
            reader,
            operators: operators(alone),
            entering,
            pushed,
            fallible: fallible_expressions(alone),
        }
    }

    /// Whether a plan for this reader can also serve another one, without changing a result of either.
    fn serves(&self, other: &Self, options: &SharingOptions) -> bool {
        let evaluates_all =
            |own: &Self, of: &Self| of.fallible.iter().all(|expr| own.fallible.contains(expr));
        let fails_alike = match options.has_dead_letters {
            // A row that fails for one reader would be missing for the other.
            true => evaluates_all(self, other) && evaluates_all(other, self),
            // The other's filters may keep bad rows from its expressions.
            false => self.pushed.len() == other.pushed.len() || evaluates_all(self, other),
        };
        options.merges_readers
            && self.operators == other.operators
            && self
                .pushed
                .iter()
                .all(|condition| other.pushed.contains(condition))
            && fails_alike
    }
}

/// The conditions of the filters above a plan's first other node than a projection.
fn conditions_on_top(plan: &LogicalPlan) -> Vec<Expr> {
    match plan {
        LogicalPlan::Projection(projection) => conditions_on_top(&projection.input),
        LogicalPlan::Filter(filter) => [
            conjuncts(filter.predicate.clone()),
            conditions_on_top(&filter.input),
        ]
        .concat(),
        _ => Vec::new(),
    }
}

/// The costly nodes of a plan, with all that a reader can change of them beside their rows and columns. A filter can make an
/// outer join an inner one, give a join its key or its interval, and bound a rank. An `OVER` that is not read is dropped, and
/// then neither updates rows nor drops late ones.
pub(super) fn operators(plan: &LogicalPlan) -> Vec<String> {
    let join = plan::downcast::<LogicalJoin>(plan)
        .or_else(|| Some(&plan::downcast::<LogicalLookupJoin>(plan)?.join))
        .or_else(|| Some(&plan::downcast::<LogicalTemporalJoin>(plan)?.join));
    let parameters = if let Some(join) = join {
        let info = JoinInfo::of(join, &join.inputs.each_ref().map(plan::time_attributes));
        let time = info.bound.map(|bound| match bound {
            JoinTimeBound::Interval {
                lower_ms, upper_ms, ..
            } => Some([lower_ms, upper_ms]),
            JoinTimeBound::Window { .. } => None,
        });
        format!("{:?} {} {time:?}", join.options.kind, info.keys.len())
    } else if let Some(rank) = plan::downcast::<LogicalRank>(plan) {
        format!("{} {:?}", rank.first, rank.last)
    } else {
        format!("{:?}", plan::downcast::<LogicalOver>(plan).map(|over| over.bound))
    };
    let name = plan::extension(plan).map_or("Aggregate", ExtensionNode::name);
    let own = is_costly(plan).then(|| format!("{name} {parameters}"));
    own.into_iter()
        .chain(plan.inputs().into_iter().flat_map(operators))
        .collect()
}

fn can_fail(expr: &Expr) -> bool {
    let is_user_aggregate = matches!(expr, Expr::AggregateFunction(_)) && function_of(expr).is_none();
    typing::fallible(expr) || has_udf_call(expr) || is_user_aggregate
}

/// The expressions of a plan that can fail. The call of a function is given by the columns of its results.
fn fallible_expressions(plan: &LogicalPlan) -> Vec<Expr> {
    let mut found: Vec<Expr> = plan
        .expressions()
        .into_iter()
        .map(Expr::unalias)
        .filter(can_fail)
        .collect();
    if let Some(call) = plan::downcast::<LogicalFunctionCall>(plan) {
        let results = call.added_columns().iter();
        found.extend(results.map(|(table, field)| Expr::from((table.as_ref(), field))));
    }
    found.extend(plan.inputs().into_iter().flat_map(fallible_expressions));
    found
}
