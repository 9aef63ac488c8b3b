//! Compares one operator of a plan with one stored operator.

use super::lineage::{InputRoute, PartIndexes, TracedOperator, TracedPlan};
use super::matching::{Decisions, StartState};
use super::{PathDescription, StateDescription, table};
use crate::operator::{ChangelogRole, JoinKind, StateReuse};

/// What the two have in common, given that they have the same form and the same keys.
#[derive(Debug, Clone, Default)]
pub(super) struct StateFit {
    pub layout: PartIndexes,
    /// The operator gets the same rows as the stored one, apart from their columns.
    pub has_same_rows: bool,
    /// Why the stored state would give wrong results, if it would.
    pub conflict: Option<&'static str>,
}

impl StateFit {
    /// How many parts it takes, and how many start empty.
    pub fn counts(&self) -> (usize, usize) {
        let parts = self.layout.iter().flatten();
        let taken = parts.clone().flatten().count();
        (taken, parts.count() - taken)
    }
}

/// The routes of one input, each with the stored path that it continues, and the stored paths that have ended.
pub(super) struct RoutePairing<'a> {
    pub routes: Vec<(&'a InputRoute, Option<&'a PathDescription>)>,
    pub ended: Vec<&'a PathDescription>,
}

/// A route continues a path from the same origin. `needs_keys`: only if it also has the same keys.
pub(super) fn pair<'a>(
    routes: &'a [InputRoute],
    paths: &'a [PathDescription],
    decisions: &Decisions,
    needs_keys: bool,
) -> RoutePairing<'a> {
    let mut pairing = RoutePairing {
        routes: routes.iter().map(|route| (route, None)).collect(),
        ended: paths.iter().collect(),
    };
    for needs_conditions in [true, false] {
        for (route, partner) in pairing.routes.iter_mut().filter(|(_, partner)| partner.is_none()) {
            let own = &route.path;
            let origin = decisions.get(&own.from).and_then(|origin| origin.stored);
            let may_continue = |path: &PathDescription| {
                Some(path.from) == origin
                    && path.changes == own.changes
                    && (!needs_keys || path.keys == own.keys)
                    && (!needs_conditions || path.conditions == own.conditions)
            };
            let shared =
                |path: &PathDescription| own.parts.iter().filter(|part| path.parts.contains(part)).count();
            let candidates = pairing
                .ended
                .iter()
                .enumerate()
                .filter(|(_, path)| may_continue(path));
            let best = candidates.rev().max_by_key(|(_, path)| shared(path));
            if let Some(index) = best.map(|(index, _)| index) {
                *partner = Some(pairing.ended.remove(index));
            }
        }
    }
    pairing
}

/// `None` if the two are different operators.
pub(super) fn fit(
    plan: &TracedPlan<'_>,
    index: usize,
    own: &TracedOperator,
    stored: &StateDescription,
    decisions: &Decisions,
) -> Option<StateFit> {
    if own.details.form != stored.form || own.routes.len() != stored.inputs.len() {
        return None;
    }
    let spec = &plan.nodes[index].operator.spec;
    let mut fit = StateFit {
        has_same_rows: true,
        ..StateFit::default()
    };
    if let Some((table, identity)) = plan.nodes[index].operator.table().zip(own.details.table.as_ref()) {
        fit.layout = vec![table::same_columns(
            table,
            &own.details.inputs[0].parts,
            &stored.inputs[0].parts,
        )];
        return identity.continues(stored.table.as_ref()?).then_some(fit);
    }
    let semantics = spec.semantics();
    // ChangelogNormalize retracts the rows that it has stored, whatever values the input has.
    let needs_whole_retractions = !matches!(semantics.changelog, ChangelogRole::Normalizes { .. });
    for (routes, input) in own.routes.iter().zip(&stored.inputs) {
        let pairing = pair(routes, &input.paths, decisions, true);
        let pairs = || {
            pairing
                .routes
                .iter()
                .filter_map(|(route, path)| Some((*route, (*path)?)))
        };
        let part_count = pairs().next()?.0.parts.len();
        let stored_index = |part: usize| {
            let agrees = |stored: &usize| {
                pairs().all(|(route, path)| path.parts.get(*stored) == Some(&route.parts[part].id))
            };
            [part].into_iter().chain(0..input.parts.len()).find(agrees)
        };
        let layout: Vec<Option<usize>> = (0..part_count).map(stored_index).collect();
        for (route, path) in &pairing.routes {
            let is_same = path.is_some_and(|path| path.conditions == route.path.conditions);
            let origin = decisions.get(&route.path.from).map(|origin| origin.start);
            let misses_values = route
                .parts
                .iter()
                .zip(&layout)
                .any(|(part, stored)| stored.is_none() && !part.was_null);
            let conflict = match (origin, route.path.changes) {
                (Some(StartState::Filled), _) => Some("the upstream operator emits all its rows again"),
                (Some(StartState::Kept), true) if !is_same => {
                    Some("its input retracts rows, and is filtered differently")
                }
                (Some(StartState::Kept), true) if misses_values && needs_whole_retractions => {
                    Some("its input retracts rows, and its state lacks the values needed to apply them")
                }
                _ => None,
            };
            fit.has_same_rows &= is_same;
            fit.conflict = fit.conflict.or(conflict);
        }
        fit.has_same_rows &= pairing.ended.is_empty();
        if pairing.ended.iter().any(|path| path.changes) {
            fit.conflict = fit
                .conflict
                .or(Some("it holds rows of an input that will never retract them"));
        }
        fit.layout.push(layout);
    }
    if let StateReuse::Joined(join) = semantics.reuse
        && plan.condition(index, &fit.layout) != stored.condition
    {
        fit.has_same_rows = false;
        let retracts = own.routes.iter().flatten().any(|route| route.path.changes);
        if retracts || join.kind != JoinKind::Inner {
            fit.conflict = fit
                .conflict
                .or(Some("its rows were joined with a different condition"));
        }
    }
    if matches!(semantics.reuse, StateReuse::Unjoined(_)) {
        fit.has_same_rows &= plan.condition(index, &fit.layout) == stored.condition;
    }
    Some(fit)
}
