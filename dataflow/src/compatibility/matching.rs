//! Decides which stored state each operator of a plan restores, from the sources to the sinks.
//!
//! An operator keeps the state of a stored one that has its form, and whose keys have the same lineage from the same origins.
//! Over append-only rows its filters may change too, if it still belongs to the same query. Over rows that are retracted, each
//! retraction must still find its row.

use super::decision::{Decisions, OperatorDecision, StartState};
use super::fit::StateFit;
use super::lineage::{InputRoute, TracedOperator, TracedPlan};
use super::reach::ReachedSinks;
use super::values::LineageRules;
use super::{JobDescription, StateMapping, StateReport, outcome};
use crate::graph::JobGraph;
use crate::operator::OperatorSpec;
use holdfast_common::plan_rules::PlanRelease;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

const EDITED_INPUT: &str =
    "its input or condition has changed, which applies to the rows that come from now on";
const OTHER_RANKS: &str = "it emits other ranks of its stored rows";

/// A plan, held against a checkpoint.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Comparison {
    pub mapping: StateMapping,
    pub report: StateReport,
    /// The plan restores the checkpoint as its own, without the mapping.
    pub is_identical: bool,
    /// The uids of the operators from whose state no row will be missing.
    pub exact: BTreeSet<String>,
}

pub(super) struct Matcher<'a> {
    /// With the form of lineage that [`TracedPlan::rules`] name.
    pub stored: JobDescription,
    pub plan: TracedPlan<'a>,
    /// The description of that plan, whose operators have the same indexes.
    pub planned: JobDescription,
    pub decisions: Decisions,
    /// Branches that also lead to an operator which must not get the rows again.
    pub shared_branches: BTreeSet<(usize, usize)>,
    pub planned_sinks: ReachedSinks,
    pub stored_sinks: ReachedSinks,
}

/// An operator of the plan and a stored one that it may continue.
struct Candidate {
    index: usize,
    stored: usize,
    fit: StateFit,
}

/// Compares a plan with a checkpoint's description. `is_drained`: the checkpoint was taken after the last watermark.
#[must_use]
pub fn compare(stored: &JobDescription, planned: &JobGraph, is_drained: bool) -> Comparison {
    outcome::comparison(&Matcher::decide(stored, planned), is_drained)
}

impl<'a> Matcher<'a> {
    /// Decides for every operator of a plan.
    pub(super) fn decide(stored: &JobDescription, planned: &'a JobGraph) -> Self {
        let description = JobDescription::of(planned);
        let canonical = stored.canonical();
        let rules = LineageRules {
            is_canonical: canonical.is_some(),
            is_zone_changed: stored.time_zone.is_some() && stored.time_zone != description.time_zone,
            has_search_paths: stored.release() >= PlanRelease::V0_5,
            retracts: false,
        };
        let mut matcher = Matcher {
            stored: canonical.unwrap_or_else(|| stored.clone()),
            plan: TracedPlan::of(planned, rules),
            decisions: Decisions::new(),
            shared_branches: BTreeSet::new(),
            planned_sinks: ReachedSinks::of(&description),
            stored_sinks: ReachedSinks::of(stored),
            planned: description,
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

    /// Decides for operators that do not read each other.
    fn decide_wave(&mut self, wave: &[usize]) {
        let traced: BTreeMap<usize, TracedOperator> = wave
            .iter()
            .filter_map(|index| Some((*index, self.plan.trace(*index)?)))
            .collect();
        let mut candidates = Vec::new();
        for (&index, own) in &traced {
            let candidate = |stored| {
                Some(Candidate {
                    index,
                    stored,
                    fit: self.fit_of(index, own, stored)?,
                })
            };
            candidates.extend((0..self.stored.operators.len()).filter_map(candidate));
        }
        candidates.sort_by_cached_key(|candidate| Reverse(self.score(candidate)));
        let successors = self.successors(&candidates, &traced);
        let mut copies = BTreeMap::new();
        for candidate in &candidates {
            if !copies.contains_key(&candidate.index) && self.may_copy(candidate, &successors, &traced) {
                copies.insert(candidate.index, candidate);
            }
        }
        for (index, traced) in traced {
            let successor = successors.get(&index).copied();
            let mut decision = match (
                &self.plan.nodes[index].operator.spec,
                successor,
                copies.get(&index),
            ) {
                (OperatorSpec::Sink(table), ..) => {
                    self.decide_sink(table, traced, successor.map(|successor| successor.stored))
                }
                (_, Some(successor), _) if successor.fit.conflict.is_none() => self.keep(traced, successor),
                (_, _, Some(copied)) => {
                    let mut copy = self.keep(traced, copied);
                    copy.is_copy = true;
                    copy.note.get_or_insert_with(|| {
                        "it takes a copy of the state that another operator keeps".to_owned()
                    });
                    copy
                }
                _ => self.start_empty(
                    index,
                    traced,
                    successor.map(|former| (former.stored, &former.fit)),
                ),
            };
            decision.lose(self.loss_of_values(index, &decision));
            self.plan.set_parts(index, &decision.stored_parts());
            self.decisions.insert(index, decision);
        }
    }

    /// Gives each stored operator to one of the plan at most, by the index of that. The best candidates come first.
    fn successors<'c>(
        &self,
        candidates: &'c [Candidate],
        traced: &BTreeMap<usize, TracedOperator>,
    ) -> BTreeMap<usize, &'c Candidate> {
        let mut taken: BTreeSet<usize> = self
            .decisions
            .values()
            .filter_map(OperatorDecision::continued)
            .collect();
        let mut successors = BTreeMap::new();
        let mut ambiguous = BTreeSet::new();
        let inputs_of = |stored: usize| {
            self.stored.operators[stored]
                .details
                .as_ref()
                .map(|details| &details.inputs)
        };
        for candidate in candidates {
            let Candidate { index, stored, .. } = *candidate;
            let is_free =
                |other: &Candidate| !successors.contains_key(&other.index) && !taken.contains(&other.stored);
            if !is_free(candidate) || ambiguous.contains(&index) {
                continue;
            }
            // With other filters, it is the same operator only if it belongs to the same query, and no other fits as well.
            if !candidate.fit.has_same_rows {
                if !self.shares_sink(candidate) {
                    continue;
                }
                let is_rival = |other: &Candidate| {
                    let competes = match (other.index == index, other.stored == stored) {
                        (true, false) => inputs_of(other.stored) != inputs_of(stored),
                        (false, true) => {
                            let mut sinks = self.planned_sinks.from(index);
                            !traced[&index].has_rows_of(&traced[&other.index])
                                && sinks.any(|sink| self.planned_sinks.reaches(other.index, sink))
                        }
                        _ => false,
                    };
                    competes && is_free(other) && self.score(other) == self.score(candidate)
                };
                if candidates.iter().any(is_rival) {
                    ambiguous.insert(index);
                    continue;
                }
            }
            taken.insert(stored);
            successors.insert(index, candidate);
        }
        successors
    }

    fn shares_sink(&self, candidate: &Candidate) -> bool {
        let mut sinks = self.planned_sinks.from(candidate.index);
        sinks.any(|sink| self.stored_sinks.reaches(candidate.stored, sink))
    }

    fn keep(&self, traced: TracedOperator, candidate: &Candidate) -> OperatorDecision {
        let Candidate { index, stored, fit } = candidate;
        let node = &self.plan.nodes[*index];
        let details = self.stored.operators[*stored].details.as_ref();
        let former = details.map(|details| {
            if fit.is_swapped {
                details.mirrored()
            } else {
                details.clone()
            }
        });
        let note = (!fit.has_same_rows).then_some(EDITED_INPUT);
        let history = self.history_of(*stored);
        let ttl_ms = &former.as_ref().unwrap_or(&traced.details).ttl_ms;
        let mut decision = OperatorDecision {
            start: StartState::Kept,
            stored: Some(*stored),
            is_exact: !history.has_expired && ttl_ms.iter().all(Option::is_none),
            history,
            former,
            is_swapped: fit.is_swapped,
            former_ranks: fit.former_ranks,
            layout: fit.layout.clone(),
            note: note.or(fit.former_ranks.map(|_| OTHER_RANKS)).map(str::to_owned),
            ..OperatorDecision::empty(traced)
        };
        let has_wider_sum = matches!(&node.operator.spec, OperatorSpec::GroupAggregate(groups) if !groups.is_final)
            && decision
                .parts(0)
                .any(|(own, stored)| stored.is_some_and(|stored| stored.wraps_before(&own.ty)));
        decision.corrects = has_wider_sum || fit.former_ranks.is_some() && node.changes;
        let is_corrected = |route: &&InputRoute| self.origin_of(route).is_some_and(|origin| origin.corrects);
        let retractions = decision
            .routes()
            .filter(is_corrected)
            .map(InputRoute::id)
            .collect();
        decision.requests.retractions = retractions;
        decision.lose(self.loss_of_state(*index, &decision, fit));
        decision
    }

    fn fit_of(&self, index: usize, own: &TracedOperator, stored: usize) -> Option<StateFit> {
        let (operator, stored) = (self.plan.nodes[index].operator, &self.stored.operators[stored]);
        if let Some(details) = &stored.details {
            return self.fit(index, own, details);
        }
        // A sink that counted as new would get rows that it has already.
        let is_same_sink = matches!(&operator.spec, OperatorSpec::Sink(table) if stored.state == format!("sink {}", table.name));
        (stored.uid == operator.uid || is_same_sink).then(|| StateFit {
            layout: own.own_layout(),
            has_same_rows: true,
            ..StateFit::default()
        })
    }

    /// The greater, the more likely it is that the two are one operator of the script.
    fn score(&self, candidate: &Candidate) -> impl Ord + use<> {
        let Candidate { index, stored, fit } = candidate;
        let (operator, former) = (self.plan.nodes[*index].operator, &self.stored.operators[*stored]);
        let (taken, added) = fit.counts();
        let shares_sink = self.shares_sink(candidate);
        let is_same = [
            operator.uid == former.uid,
            operator.name == former.name,
            fit.has_same_rows && shares_sink,
            fit.has_same_rows && (taken > 0 || added == 0),
            shares_sink,
            fit.conflict.is_none(),
            fit.former_ranks.is_none(),
        ];
        (is_same, Reverse(fit.distance), taken, Reverse(added))
    }

    /// Whether an operator may take a copy of state. Either an edit splits an operator that two sinks shared, or an added query
    /// repeats one with fewer columns.
    fn may_copy(
        &self,
        candidate: &Candidate,
        successors: &BTreeMap<usize, &Candidate>,
        traced: &BTreeMap<usize, TracedOperator>,
    ) -> bool {
        let Candidate { index, stored, fit } = candidate;
        let (taken, added) = fit.counts();
        let is_table = self.plan.nodes[*index].operator.table().is_some();
        if is_table || fit.conflict.is_some() || taken == 0 && added > 0 {
            return false;
        }
        let successor = successors.values().find(|successor| successor.stored == *stored);
        let is_split = successor.is_some_and(|successor| {
            self.planned_sinks.from(*index).any(|sink| {
                self.stored_sinks.reaches(*stored, sink) && !self.planned_sinks.reaches(successor.index, sink)
            })
        });
        let is_twin = successor.is_some_and(|successor| traced[index].has_rows_of(&traced[&successor.index]));
        is_split || (fit.has_same_rows || is_twin) && (added == 0 || self.shares_sink(candidate))
    }
}
