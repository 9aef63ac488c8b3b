//! What a comparison must know of a job's earlier updates. Without it, an edit that is a loss would pass when it is made in two
//! steps. A state mapping has the history up to its own update, and the checkpoints of its plan repeat that in their
//! descriptions.

use super::decision::{OperatorDecision, StartState};
use super::matching::Matcher;
use super::{ColumnType, JobDescription, OperatorDescription, StateDescription, TableIdentity};
use crate::operator::OperatorSpec;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Beyond so many removed sinks, the oldest is forgotten. Every manifest names them.
const REMOVED_SINKS_MAX: usize = 100;

/// The earlier updates of a job, and of the jobs whose state it continues.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UpdateHistory {
    /// By uid, the operators that an update has left a mark on.
    operators: BTreeMap<String, OperatorHistory>,
    /// The tables that the job has written and no longer writes, oldest first.
    removed_sinks: Vec<TableIdentity>,
}

/// The first and the last update that has added some of what a value depends on. Updates count from 1, and 0 stands for the
/// state that its operator has had from its start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddedIn(u32, u32);

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct OperatorHistory {
    /// For each input and part; empty if all are as old as the operator.
    added_in: Vec<Vec<AddedIn>>,
    /// Its state has had a TTL.
    pub has_expired: bool,
    /// Of a source: the [`TableIdentity::locations`] that it has read and no longer reads.
    pub removed_locations: BTreeSet<String>,
    /// See [`super::JobDescription::corrected_uids`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_corrected: bool,
    /// What its state may lack because of earlier plans, beyond what its description says.
    #[serde(skip_serializing_if = "UnstoredState::is_empty")]
    unstored: UnstoredState,
}

/// The state that an operator may not have stored after the end of an input ([`crate::ended_inputs`]).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct UnstoredState {
    /// See [`OperatorDescription::closing_inputs`].
    pub closing_inputs: BTreeSet<usize>,
    /// See [`OperatorDescription::is_omitted`].
    pub is_omitted: bool,
}

impl UnstoredState {
    /// Of an operator of `job`, under its plan and all earlier ones.
    pub fn of(job: &JobDescription, operator: &OperatorDescription) -> Self {
        let mut unstored = job.history.of_operator(&operator.uid).unstored;
        unstored.closing_inputs.extend(&operator.closing_inputs);
        unstored.is_omitted |= operator.is_omitted;
        unstored
    }

    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl AddedIn {
    /// Of a value that reads two others.
    pub(super) fn of_both(first: Option<Self>, second: Option<Self>) -> Option<Self> {
        let both = first.zip(second).map(|(a, b)| Self(a.0.min(b.0), a.1.max(b.1)));
        both.or(first).or(second)
    }

    /// Whether it lacks the first rows of its operator.
    pub(super) fn is_late(self) -> bool {
        self.1 > 0
    }

    /// Whether it combines parts that have seen different rows.
    pub(super) fn is_mixed(self) -> bool {
        self.0 != self.1
    }
}

impl OperatorHistory {
    pub fn added_in(&self, input: usize, part: usize) -> AddedIn {
        let parts = self.added_in.get(input);
        parts
            .and_then(|parts| parts.get(part))
            .copied()
            .unwrap_or_default()
    }
}

impl UpdateHistory {
    /// Whether no update has left a mark.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Those of [`super::JobDescription::corrected_uids`] whose state the updates have kept.
    #[must_use]
    pub fn corrected_uids(&self) -> BTreeSet<String> {
        let corrected = self
            .operators
            .iter()
            .filter(|(_, operator)| operator.is_corrected);
        corrected.map(|(uid, _)| uid.clone()).collect()
    }

    pub(super) fn of_operator(&self, uid: &str) -> OperatorHistory {
        self.operators.get(uid).cloned().unwrap_or_default()
    }

    /// The report has a loss for an operator's [`UnstoredState`], so later updates do not report it again.
    pub(super) fn forget_unstored(&mut self, uid: &str) {
        if let Some(operator) = self.operators.get_mut(uid) {
            operator.unstored = UnstoredState::default();
            if *operator == OperatorHistory::default() {
                self.operators.remove(uid);
            }
        }
    }

    /// Whether an earlier script has written this table.
    pub(super) fn has_written(&self, table: &TableIdentity) -> bool {
        self.removed_sinks.iter().any(|removed| table.continues(removed))
    }

    fn next_update(&self) -> u32 {
        let parts = self
            .operators
            .values()
            .flat_map(|operator| operator.added_in.iter().flatten());
        1 + parts.map(|added_in| added_in.1).max().unwrap_or(0)
    }
}

fn locations(details: &StateDescription) -> BTreeSet<String> {
    let tables = details.table.iter();
    tables.flat_map(|table| table.locations.iter().cloned()).collect()
}

/// [`OperatorHistory::added_in`] after the update with this number.
fn parts_added_in(decision: &OperatorDecision, update: u32) -> Vec<Vec<AddedIn>> {
    let mut inputs = Vec::new();
    for (input, values) in decision.stored_parts().into_iter().enumerate() {
        let mut parts = Vec::new();
        for (value, (own, stored)) in values.iter().zip(decision.parts(input)) {
            // Stored rows have NULL in a field that is added.
            let may_have_new_field = decision.start == StartState::Kept
                && stored
                    .is_some_and(|stored| stored.ty != own.ty && !matches!(own.ty, ColumnType::Scalar(_)));
            parts.push(match value.added_in.unwrap_or_default() {
                _ if value.is_added => AddedIn(update, update),
                AddedIn(first, _) if may_have_new_field => AddedIn(first, update),
                added_in => added_in,
            });
        }
        inputs.push(parts);
    }
    if !inputs.iter().flatten().any(|added_in| added_in.is_late()) {
        inputs.clear();
    }
    inputs
}

impl Matcher<'_> {
    /// What the earlier updates have left on a stored operator.
    pub(super) fn history_of(&self, stored: usize) -> OperatorHistory {
        self.stored
            .history
            .of_operator(&self.stored.operators[stored].uid)
    }

    /// The history with this update.
    pub(super) fn next_history(&self) -> UpdateHistory {
        let update = self.stored.history.next_update();
        let corrected = self.stored.corrected_uids();
        let mut operators = BTreeMap::new();
        for (index, decision) in &self.decisions {
            let (operator, own) = (self.plan.nodes[*index].operator, &decision.traced.details);
            let mut history = OperatorHistory::default();
            if operator.table().is_none() {
                history.added_in = parts_added_in(decision, update);
            }
            let kept = decision.stored.filter(|_| decision.start == StartState::Kept);
            if let Some((stored, former)) = kept.zip(decision.former.as_ref()) {
                let earlier = self.history_of(stored);
                // An unchanged TTL is in the description.
                let had_other_ttl = former.ttl_ms != own.ttl_ms && former.ttl_ms.iter().any(Option::is_some);
                history.has_expired = earlier.has_expired || had_other_ttl;
                history.removed_locations =
                    &(&earlier.removed_locations | &locations(former)) - &locations(own);
            }
            if let Some(stored) = kept {
                let unstored = UnstoredState::of(&self.stored, &self.stored.operators[stored]);
                let closing = unstored.closing_inputs.iter();
                history.unstored = UnstoredState {
                    closing_inputs: closing
                        .map(|input| input ^ usize::from(decision.is_swapped))
                        .filter(|input| !self.planned.operators[*index].closing_inputs.contains(input))
                        .collect(),
                    is_omitted: unstored.is_omitted,
                };
            }
            // A sink's table keeps its rows in any case, but only a kept origin retracts them.
            let keeps_rows = match operator.spec {
                OperatorSpec::Sink(_) => decision
                    .routes()
                    .any(|route| self.start_of(route) == StartState::Kept),
                _ => kept.is_some(),
            };
            let former = decision.stored.map(|stored| &self.stored.operators[stored]);
            history.is_corrected = keeps_rows && former.is_some_and(|former| corrected.contains(&former.uid));
            if history != OperatorHistory::default() {
                operators.insert(operator.uid.clone(), history);
            }
        }
        let stored_sinks = self
            .stored
            .operators
            .iter()
            .filter(|operator| operator.kind() == "sink");
        let stored_tables = stored_sinks.filter_map(|sink| sink.details.as_ref()?.table.as_ref());
        let mut removed_sinks: Vec<TableIdentity> = Vec::new();
        for table in self.stored.history.removed_sinks.iter().chain(stored_tables) {
            if !table.locations.is_empty()
                && !self.planned_sinks.writes(table)
                && !removed_sinks.contains(table)
            {
                removed_sinks.push(table.clone());
            }
        }
        removed_sinks.drain(..removed_sinks.len().saturating_sub(REMOVED_SINKS_MAX));
        UpdateHistory {
            operators,
            removed_sinks,
        }
    }
}
