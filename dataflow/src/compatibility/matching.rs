//! Decides which stored state each operator of a plan restores, from the sources to the sinks.
//!
//! An operator keeps the state of a stored one that has its form, and whose keys have the same lineage from the same origins.
//! Over append-only rows anything else may change. Over rows that are retracted, each retraction must still find its row.

use super::fit::{StateFit, fit};
use super::lineage::{InputRoute, PartIndexes, TracedOperator, TracedPlan};
use super::{JobDescription, StateMapping, StateReport, outcome};
use crate::graph::JobGraph;
use crate::operator::{ChangelogRole, DependsOn, OperatorSpec, StateReuse};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// A plan, held against a checkpoint.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Comparison {
    /// For the workers.
    pub mapping: StateMapping,
    /// An explanation for the report.
    pub report: StateReport,
    /// The plan restores the checkpoint as its own, without the mapping.
    pub is_identical: bool,
}

/// What an operator starts with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StartState {
    /// Stored state; for a sink, the rows that it has written.
    Kept,
    /// The rows of a kept `GROUP BY`.
    Filled,
    /// Nothing.
    Empty,
}

/// What becomes of one operator.
pub(super) struct OperatorDecision {
    pub start: StartState,
    /// The stored operator that it continues. One that is filled ends up with the rows that this one had.
    pub stored: Option<usize>,
    /// Another operator is the stored one's successor, and this one takes a copy.
    pub is_copy: bool,
    pub layout: PartIndexes,
    pub traced: TracedOperator,
    /// The routes over which it is filled, as their origins and branches.
    pub fills: Vec<(usize, usize)>,
    pub is_loss: bool,
    pub note: Option<String>,
}

impl OperatorDecision {
    pub fn empty(traced: TracedOperator) -> Self {
        Self {
            start: StartState::Empty,
            stored: None,
            is_copy: false,
            layout: traced.own_layout(),
            traced,
            fills: Vec::new(),
            is_loss: false,
            note: None,
        }
    }
}

/// By the index in the plan.
pub(super) type Decisions = BTreeMap<usize, OperatorDecision>;

/// One comparison.
pub(super) struct Matcher<'a> {
    pub stored: &'a JobDescription,
    pub plan: TracedPlan<'a>,
    pub decisions: Decisions,
    /// Branches that also lead to an operator which must not get the rows again.
    shared_branches: BTreeSet<(usize, usize)>,
    /// For each operator of the plan and each stored one, the sinks that its rows reach.
    sinks: [Vec<BTreeSet<String>>; 2],
}

/// Compares a plan with a checkpoint's description. `is_drained`: the checkpoint was taken after the last watermark.
#[must_use]
pub fn compare(stored: &JobDescription, planned: &JobGraph, is_drained: bool) -> Comparison {
    outcome::comparison(&Matcher::decide(stored, planned), is_drained)
}

impl<'a> Matcher<'a> {
    /// Decides for every operator of a plan.
    pub(super) fn decide(stored: &'a JobDescription, planned: &'a JobGraph) -> Self {
        let mut matcher = Matcher {
            stored,
            plan: TracedPlan::of(planned),
            decisions: Decisions::new(),
            shared_branches: BTreeSet::new(),
            sinks: [reached_sinks(&JobDescription::of(planned)), reached_sinks(stored)],
        };
        loop {
            matcher.decide_all();
            let shared = matcher.find_shared_branches();
            if shared.is_empty() {
                return matcher;
            }
            matcher.shared_branches.extend(shared);
        }
    }
}

/// For each operator, the names and locations of the sinks downstream.
fn reached_sinks(job: &JobDescription) -> Vec<BTreeSet<String>> {
    let mut reached = vec![BTreeSet::new(); job.operators.len()];
    for (index, operator) in job.operators.iter().enumerate().rev() {
        let Some(details) = &operator.details else {
            continue;
        };
        if let Some(table) = details.table.as_ref().filter(|_| operator.kind() == "sink") {
            reached[index].extend(table.locations.iter().chain([&table.name]).cloned());
        }
        let own = reached[index].clone();
        for path in details
            .inputs
            .iter()
            .flat_map(|input| &input.paths)
            .filter(|path| path.from < index)
        {
            reached[path.from].extend(own.iter().cloned());
        }
    }
    reached
}

impl Matcher<'_> {
    fn decide_all(&mut self) {
        self.decisions.clear();
        let mut waves: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        let mut sinks = Vec::new();
        for (index, node) in self.plan.nodes.iter().enumerate() {
            match node.operator.spec {
                OperatorSpec::Sink(_) => sinks.push(index),
                _ => waves.entry(node.depth).or_default().push(index),
            }
        }
        for wave in waves.into_values().chain([sinks]) {
            self.decide_wave(&wave);
        }
    }

    /// Decides for operators that do not read each other. The best pairs are made first.
    fn decide_wave(&mut self, wave: &[usize]) {
        let traced: Vec<(usize, TracedOperator)> = wave
            .iter()
            .filter_map(|index| Some((*index, self.plan.trace(*index)?)))
            .collect();
        let mut candidates = Vec::new();
        for (index, own) in &traced {
            let fits = (0..self.stored.operators.len())
                .filter_map(|stored| Some((stored, self.fit(*index, own, stored)?)));
            candidates.extend(fits.map(|(stored, fit)| (*index, stored, fit)));
        }
        candidates.sort_by_cached_key(|(index, stored, fit)| Reverse(self.score(*index, *stored, fit)));
        let mut taken: BTreeSet<usize> = self
            .decisions
            .values()
            .filter_map(|decision| decision.stored)
            .collect();
        let mut successors: BTreeMap<usize, (usize, &StateFit)> = BTreeMap::new();
        for (index, stored, fit) in &candidates {
            if !successors.contains_key(index) && taken.insert(*stored) {
                successors.insert(*index, (*stored, fit));
            }
        }

        let inputs: BTreeMap<usize, _> = traced
            .iter()
            .map(|(index, own)| (*index, own.row_selection()))
            .collect();
        // Whether the stored operator's successor gets the same rows as this operator.
        let has_twin = |index: usize, stored: usize| {
            successors
                .iter()
                .any(|(other, (taken, _))| *taken == stored && inputs[other] == inputs[&index])
        };
        for (index, traced) in traced {
            let successor = successors.get(&index).copied();
            let copied = candidates.iter().find(|(own, stored, fit)| {
                *own == index && self.may_copy(index, fit) && (fit.has_same_rows || has_twin(index, *stored))
            });
            let decision = match (&self.plan.nodes[index].operator.spec, successor, copied) {
                (OperatorSpec::Sink(table), ..) => {
                    self.decide_sink(table, traced, successor.map(|(stored, _)| stored))
                }
                (_, Some((stored, fit)), _) if fit.conflict.is_none() => keep(traced, stored, fit),
                (_, _, Some((_, stored, fit))) => {
                    let kept = keep(traced, *stored, fit);
                    let note = kept.note.clone().unwrap_or_else(|| {
                        "it takes a copy of the state that another operator keeps".to_owned()
                    });
                    OperatorDecision {
                        is_copy: true,
                        note: Some(note),
                        ..kept
                    }
                }
                _ => self.start_empty(index, traced, successor),
            };
            self.plan
                .set_layout(index, &decision.layout, decision.start == StartState::Kept);
            self.decisions.insert(index, decision);
        }
    }

    fn fit(&self, index: usize, own: &TracedOperator, stored: usize) -> Option<StateFit> {
        let (operator, stored) = (self.plan.nodes[index].operator, &self.stored.operators[stored]);
        if let Some(details) = &stored.details {
            return fit(&self.plan, index, own, details, &self.decisions);
        }
        // A sink that counted as new would get rows that it has already.
        let is_same_sink = matches!(&operator.spec, OperatorSpec::Sink(table) if stored.state == format!("sink {}", table.name));
        (stored.uid == operator.uid || is_same_sink).then(|| StateFit {
            layout: own.own_layout(),
            has_same_rows: true,
            conflict: None,
        })
    }

    /// The greater, the more likely it is that the two are one operator of the script.
    fn score(&self, index: usize, stored: usize, fit: &StateFit) -> impl Ord + use<> {
        let (operator, former) = (self.plan.nodes[index].operator, &self.stored.operators[stored]);
        let (taken, added) = fit.counts();
        let shares_sink = !self.sinks[0][index].is_disjoint(&self.sinks[1][stored]);
        let is_same = [
            operator.uid == former.uid,
            operator.name == former.name,
            fit.has_same_rows && shares_sink,
            fit.has_same_rows && (taken > 0 || added == 0),
            shares_sink,
            fit.conflict.is_none(),
        ];
        (is_same, taken, Reverse(added))
    }

    /// A query that is added to the script often repeats an operator with fewer columns.
    fn may_copy(&self, index: usize, fit: &StateFit) -> bool {
        let (taken, added) = fit.counts();
        let is_table = self.plan.nodes[index].operator.table().is_some();
        !is_table && fit.conflict.is_none() && (taken > 0 || added == 0)
    }

    pub(super) fn start_of(&self, route: &InputRoute) -> StartState {
        self.decisions
            .get(&route.path.from)
            .map_or(StartState::Empty, |origin| origin.start)
    }

    /// Whether the origin of a route can emit all its rows again, and to this route alone.
    pub(super) fn can_fill(&self, route: &InputRoute) -> bool {
        matches!(
            self.plan.nodes[route.path.from].operator.spec.semantics().reuse,
            StateReuse::Fills
        ) && self.start_of(route) == StartState::Kept
            && !self.shared_branches.contains(&(route.path.from, route.branch))
    }

    /// An operator that takes no state. `former` is the stored one whose state it cannot use.
    fn start_empty(
        &self,
        index: usize,
        traced: TracedOperator,
        former: Option<(usize, &StateFit)>,
    ) -> OperatorDecision {
        let routes = || traced.routes.iter().flatten();
        let gets_all =
            |route: &InputRoute| self.can_fill(route) || self.start_of(route) == StartState::Filled;
        let misses_rows =
            |route: &InputRoute| self.start_of(route) == StartState::Kept && !self.can_fill(route);
        let fills = routes()
            .filter(|route| self.can_fill(route))
            .map(|route| (route.path.from, route.branch))
            .collect();
        let (is_filled, is_whole) = (routes().any(gets_all), routes().all(gets_all));
        let is_partial = routes().any(misses_rows);
        let misses_retracted = routes().any(|route| route.path.changes && misses_rows(route));
        let mut decision = OperatorDecision {
            fills,
            start: if is_filled {
                StartState::Filled
            } else {
                StartState::Empty
            },
            ..OperatorDecision::empty(traced)
        };
        let semantics = self.plan.nodes[index].operator.spec.semantics();
        let is_repeatable = semantics.depends_on == DependsOn::Rows;
        if let Some((stored, fit)) = former.filter(|(_, fit)| is_whole && fit.has_same_rows && is_repeatable)
        {
            (decision.stored, decision.layout) = (Some(stored), fit.layout.clone());
        }
        // A materializer passes unknown retractions on, and its sink reports the consequence.
        decision.is_loss = misses_retracted && !matches!(semantics.changelog, ChangelogRole::Materializes(_));
        let consequence = match (decision.is_loss, is_partial) {
            (true, _) => Some("it will get retractions of rows that it has not seen"),
            (false, true) => Some("it sees only the rows that come from now on"),
            (false, false) => None,
        };
        let reasons: Vec<&str> = former
            .and_then(|(_, fit)| fit.conflict)
            .into_iter()
            .chain(consequence)
            .collect();
        decision.note = (!reasons.is_empty()).then(|| reasons.join(": "));
        decision
    }

    /// Branches over which some routes are to be filled and others are not.
    fn find_shared_branches(&self) -> BTreeSet<(usize, usize)> {
        let mut surplus: BTreeMap<(usize, usize), isize> = BTreeMap::new();
        for branch in self.decisions.values().flat_map(|decision| &decision.fills) {
            *surplus.entry(*branch).or_default() += 1;
        }
        for route in self
            .decisions
            .values()
            .flat_map(|decision| decision.traced.routes.iter().flatten())
        {
            surplus
                .entry((route.path.from, route.branch))
                .and_modify(|count| *count -= 1);
        }
        surplus
            .into_iter()
            .filter(|(_, count)| *count != 0)
            .map(|(branch, _)| branch)
            .collect()
    }
}

fn keep(traced: TracedOperator, stored: usize, fit: &StateFit) -> OperatorDecision {
    let note = "its input or condition has changed, which applies to the rows that come from now on";
    OperatorDecision {
        start: StartState::Kept,
        stored: Some(stored),
        layout: fit.layout.clone(),
        note: (!fit.has_same_rows).then(|| note.to_owned()),
        ..OperatorDecision::empty(traced)
    }
}
