//! The mapping from the operators of a new plan to the state in a checkpoint.

use super::values::digest;
use super::{ColumnType, SourceEdits, StatePart, UpdateHistory};
use crate::dead_letter::SideOutput;
use crate::graph::{JobGraph, OperatorNode};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Assigns stored state to each operator of a plan. State that no operator takes is dropped, and several operators may take
/// the same.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StateMapping {
    /// By the uid in the new plan, every operator that has state, every sink, and every Calc that deletes rows.
    pub operators: BTreeMap<String, OperatorMapping>,
    /// The checkpoint was taken after the last watermark, so event time starts anew.
    pub resets_event_time: bool,
    /// The sources that have state read nothing until a checkpoint has completed. An operator is backfilled with the rows that
    /// its predecessor had, and a change that overtook one of them would never retract the result that a sink has of it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub holds_sources: bool,
    /// Of an update: the mapping under which the former script restores its own checkpoint if the update fails. `None` if it
    /// needs none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_return: Option<Box<StateMapping>>,
    /// For the next comparison. Workers do not read it.
    #[serde(skip_serializing_if = "UpdateHistory::is_empty")]
    pub history: UpdateHistory,
}

/// Where one operator's state comes from.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct OperatorMapping {
    /// Its uid in the checkpoint; `None` if it starts empty.
    pub from: Option<String>,
    /// For each input, where its aggregates or columns come from; empty if all stay where they are.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub layout: Vec<PartsMapping>,
    /// For each input, the TTL under which the state was stored; empty if no TTL changes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub former_ttl_ms: Vec<Option<i64>>,
    /// It emits all its results once, to those of the operators after its vertex that have these uids, or to the sink in its
    /// vertex.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub fills: Vec<String>,
    /// It retracts the stored results that are no longer valid, to the operators with these uids, as with `fills`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub retracts: Vec<String>,
    /// It starts empty and is backfilled. The stored state only shows which results it must retract.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recomputes: Option<Recomputation>,
    /// Of a Top-N: the first and the last rank that the stored one has emitted, if they may be others.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub former_ranks: Option<[u64; 2]>,
    /// Of a Calc before an upsert sink: until its first checkpoint, it deletes the key of a row that fails its filter. The row
    /// must pass those of [`crate::retractions::CalcByKey::conditions`] that have these indexes, which the stored plan had too.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deletes_filtered: Option<Vec<usize>>,
    /// Of a source: its event time is another column, so the stored watermarks do not apply. A worker also sets it for every
    /// operator under [`StateMapping::resets_event_time`].
    pub resets_watermarks: bool,
    /// Of a source: what its connector applies to the stored positions.
    #[serde(skip_serializing_if = "SourceEdits::is_empty")]
    pub source_edits: SourceEdits,
    /// It retracts the results that only a later state has.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub later: Option<LaterMapping>,
    /// Of an upsert sink: the warning that its table may keep keys from after the restored state.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kept_keys: Option<String>,
    /// Of an upsert sink that needs no held changes otherwise: it holds them until its first checkpoint is complete, because a
    /// rollback could not delete their keys.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub holds_once: bool,
    /// The state has [`crate::outdated_state::OutdatedState::has_former_values`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_former_values: bool,
    /// It starts empty, and its backfill has all rows.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_rebuilt: bool,
    /// The report has a loss for its [`super::StateHistory::ended_inputs`], which may get rows again.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub reopens_inputs: bool,
}

/// How an operator reads the state that its counterpart had later than the restored checkpoint.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LaterMapping {
    /// The counterpart's uid.
    pub from: String,
    /// The last state of the replaced job, whose parts the restored checkpoint gets a copy of. `None` for the checkpoint that
    /// a fallback skips.
    pub location: Option<ReplacedLocation>,
    /// As [`OperatorMapping::layout`].
    pub layout: Vec<PartsMapping>,
    /// As [`OperatorMapping::former_ranks`].
    pub former_ranks: Option<[u64; 2]>,
    /// Only the counterpart's keys can be read. They are these columns of the operator's output.
    pub key_columns: Option<Vec<usize>>,
    /// The operators that get the retractions, as with [`OperatorMapping::fills`].
    pub recipients: BTreeSet<String>,
    /// The operator starts empty, and so compares the two states after its backfill.
    pub follows_backfill: bool,
    /// A filter follows, which a `-D` would pass whatever its values are. The operator emits `-U` instead.
    pub is_filtered: bool,
}

impl LaterMapping {
    /// The uid under which a manifest lists the counterpart. A copy's differs from those of the restored operators.
    #[must_use]
    pub fn listed_uid(&self) -> String {
        match &self.location {
            Some(location) => format!("{}@{}", self.from, digest([location.url.as_str()])),
            None => self.from.clone(),
        }
    }
}

/// A savepoint or a retained checkpoint.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplacedLocation {
    pub url: String,
    /// The digest of its manifest.
    pub sha256: [u8; 32],
}

/// How an operator that is backfilled retracts the results of the stored one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Recomputation {
    /// After the backfill, those that it has not produced again. Its consumers take upserts.
    DeletesStale,
    /// All of them, before the backfill.
    RetractsAll,
}

/// How stored aggregates or columns become those of the plan.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PartsMapping {
    /// Those that are stored.
    pub stored: Vec<StatePart>,
    /// For each of the plan, its index among them; `None` if it starts empty.
    pub from: Vec<Option<usize>>,
    /// For each of the plan, the types that updates have given it since it was stored, in their order; empty if none has any.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub conversions: Vec<Vec<ColumnType>>,
    /// The input's rows were stored as those of the join's other side.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_swapped: bool,
}

impl PartsMapping {
    /// [`Self::conversions`] of one part of the plan.
    #[must_use]
    pub fn conversions_of(&self, part: usize) -> &[ColumnType] {
        self.conversions.get(part).map_or(&[], Vec::as_slice)
    }

    /// Makes it lead to the parts of the plan that `step` leads to from its own.
    pub(super) fn compose(&mut self, step: &Self) {
        let conversions = step.from.iter().enumerate().map(|(part, from)| {
            let earlier = from.map_or(&[][..], |from| self.conversions_of(from));
            [earlier, step.conversions_of(part)].concat()
        });
        self.conversions = conversions.collect();
        if self.conversions.iter().all(Vec::is_empty) {
            self.conversions.clear();
        }
        let through = |index: &Option<usize>| *self.from.get((*index)?)?;
        self.from = step.from.iter().map(through).collect();
        self.is_swapped ^= step.is_swapped;
    }
}

impl OperatorMapping {
    /// Whether a stateful operator has not seen all rows that its input may retract. A source may then skip or repeat changes.
    fn omits_rows(&self) -> bool {
        let starts_empty = self.from.is_none() || self.recomputes.is_some();
        let adds_part = self.layout.iter().any(|input| input.from.contains(&None));
        let was_expiring = self.former_ttl_ms.iter().any(Option::is_some);
        !self.is_rebuilt && (starts_empty || adds_part || was_expiring || !self.source_edits.is_empty())
    }
}

impl StateMapping {
    /// Whether an operator may get retractions of rows that it does not have, because of what this mapping does to it or to one
    /// upstream. The report has shown that to the user.
    #[must_use]
    pub fn leaves_rows_missing(&self, graph: &JobGraph, node: &OperatorNode) -> bool {
        let omits_rows = |node: &OperatorNode| {
            node.spec.is_stateful()
                && self
                    .operators
                    .get(&node.uid)
                    .is_none_or(OperatorMapping::omits_rows)
        };
        graph.takes_changes(node) && graph.uids_from(omits_rows).contains(&node.uid)
    }

    /// The uid under which the new plan commits what the checkpoint lists under this one, if it has that sink or
    /// [`SideOutput`].
    #[must_use]
    pub fn sink_uid(&self, stored: &str) -> Option<String> {
        let operator = SideOutput::operator_of(stored);
        let mut operators = self.operators.iter();
        let (uid, _) = operators.find(|(_, mapping)| mapping.from.as_deref() == Some(operator))?;
        Some(format!("{uid}{}", &stored[operator.len()..]))
    }

    /// The reverse of [`Self::sink_uid`].
    #[must_use]
    pub fn stored_sink_uid(&self, planned: &str) -> Option<String> {
        let operator = SideOutput::operator_of(planned);
        let stored = self.operators.get(operator)?.from.as_deref()?;
        Some(format!("{stored}{}", &planned[operator.len()..]))
    }

    /// As the log holds it.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// The reverse.
    ///
    /// # Errors
    /// If it is not the JSON of a mapping.
    pub fn decode(bytes: &[u8]) -> Result<Self, serde_json::Error> {
        serde_json::from_slice(bytes)
    }
}
