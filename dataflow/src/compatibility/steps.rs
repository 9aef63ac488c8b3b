//! The comparison of an update or a restore: [`compare`], with what the user resets and what the state's origin implies.

use super::{
    Comparison, JobDescription, OperatorDescription, OperatorMapping, StateEntry, StateOutcome, compare,
    reopened_inputs, replanning, resnapshots, source_edits, takeover,
};
use crate::graph::{JobGraph, OperatorNode};
use crate::operator::{BuiltInAggregation, OperatorSpec, UserAggregateSpec};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

const DRAINED: &str = "the savepoint is drained, so all windows have fired: event time starts over, and a window that was open \
                       fires again with only its later rows";
const WATERMARKS_RESET: &str = "the watermarks are reset: event time starts over, and a window that has fired fires again if it \
                                gets rows, with an incomplete result";
const PARTITIONS_STAY: &str =
    "a partition goes on dropping the rows that are earlier than the last one that it has emitted";
const SOURCE_RESET: &str =
    "it is reset, and starts where its options say; rows that it reads again count again";
const STATE_RESET: &str = "the state is reset: every source starts where its options say, and every operator starts empty; the \
                           sinks' tables keep their rows";

/// What the user asks of an update or a restore. An update stores it in the log as JSON, whose fields are only ever added to.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CompareOptions {
    /// `--reset-source`: the tables that start where their options say. The state downstream of them is kept.
    pub reset_sources: BTreeSet<String>,
    /// `--reset-watermarks`: event time starts over in all operators.
    pub resets_watermarks: bool,
    /// `--reset-state`: every source starts where its options say, and every operator starts empty.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub resets_state: bool,
    /// `--resnapshot`: the tables that read their snapshot again.
    pub resnapshots: BTreeSet<String>,
    /// Set by the update that ends a takeover: the uids of the sinks that it backfills.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub takeover_end: Option<BTreeSet<String>>,
}

impl CompareOptions {
    /// Whether nothing is asked for.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// As the log holds it; nothing if [`Self::is_empty`].
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        match self.is_empty() {
            true => Vec::new(),
            false => serde_json::to_vec(self).unwrap_or_default(),
        }
    }

    /// The reverse.
    ///
    /// # Errors
    /// If it is not the JSON of such options.
    pub fn decode(bytes: &[u8]) -> Result<Self, serde_json::Error> {
        match bytes {
            [] => Ok(Self::default()),
            json => serde_json::from_slice(json),
        }
    }
}

/// As [`compare`], with the user's options. A table that the plan does not read is among the report's refusals.
#[must_use]
pub fn compare_with(
    stored: &JobDescription,
    planned: &JobGraph,
    is_drained: bool,
    options: &CompareOptions,
) -> Comparison {
    if options.resets_state {
        return reset_state(stored, planned, options);
    }
    let (mut stored, mut read_again) = resnapshots::with_new_selections(stored, planned);
    read_again.extend(resnapshots::rename_columns(&mut stored, planned));
    let stored = &stored;
    let moved = &options.reset_sources | &source_edits::repositioned_tables(stored, planned);
    let continued = with_planned_sources(stored, planned, &moved);
    let mut comparison = compare(&continued, planned, is_drained);
    for table in &options.reset_sources {
        reset_source(&mut comparison, planned, table);
    }
    if is_drained {
        comparison.report.warnings.push(DRAINED.to_owned());
    } else if options.resets_watermarks {
        comparison.mapping.resets_event_time = true;
        comparison.is_identical = false;
        comparison.report.warnings.push(WATERMARKS_RESET.to_owned());
        mark_ordered_partitions(&mut comparison, planned);
    }
    source_edits::mark(&mut comparison, stored, planned);
    resnapshots::mark(&mut comparison, planned, &(&options.resnapshots | &read_again));
    reopened_inputs::mark(&mut comparison, stored, planned);
    replanning::mark(&mut comparison, stored, planned);
    takeover::mark(&mut comparison, stored, planned, options.takeover_end.as_ref());
    comparison
}

/// Only the sinks continue, so that they commit the checkpoint's output and write the changes that they hold.
fn reset_state(stored: &JobDescription, planned: &JobGraph, options: &CompareOptions) -> Comparison {
    let mut unusable = stored.clone();
    for operator in &mut unusable.operators {
        if operator.has_state() && operator.kind() != "sink" {
            // No operator has an empty form.
            operator.details.get_or_insert_default().form.clear();
        }
    }
    let mut comparison = compare(&unusable, planned, false);
    comparison.mapping.resets_event_time = true;
    comparison.report.warnings.push(STATE_RESET.to_owned());
    takeover::mark(&mut comparison, stored, planned, options.takeover_end.as_ref());
    comparison
}

/// `OVER` by event time remembers how far each partition has got, and its frames cannot go back.
fn mark_ordered_partitions(comparison: &mut Comparison, planned: &JobGraph) {
    let orders = |node: &&OperatorNode| match &node.spec {
        OperatorSpec::OverAggregate(over)
        | OperatorSpec::UserAggregate(UserAggregateSpec {
            built_in: BuiltInAggregation::Frames(over),
            ..
        }) => over.time_column().is_some(),
        _ => false,
    };
    for node in operators(planned).filter(orders) {
        let entry = comparison.entry_of(planned, node);
        if let Some(entry) = entry.filter(|entry| entry.outcome == StateOutcome::Kept) {
            entry.is_loss = true;
            entry.append_note(PARTITIONS_STAY);
        }
    }
}

/// The description as if these tables had always read what they read now, so that the operators after them keep their state.
fn with_planned_sources(
    stored: &JobDescription,
    planned: &JobGraph,
    tables: &BTreeSet<String>,
) -> JobDescription {
    let mut continued = stored.clone();
    for table in tables {
        let reads_it = |operator: &OperatorDescription| {
            let identity = operator
                .details
                .as_ref()
                .and_then(|details| details.table.as_ref());
            operator.kind() == "source" && identity.is_some_and(|identity| identity.name == *table)
        };
        let formers = continued
            .operators
            .iter_mut()
            .filter(|operator| reads_it(operator));
        let sources = JobDescription::of(planned).operators.into_iter().filter(reads_it);
        for (former, source) in formers.zip(sources) {
            if let Some((former, source)) = former.details.as_mut().zip(source.details) {
                (former.form, former.table) = (source.form, source.table);
            }
        }
    }
    continued
}

fn reset_source(comparison: &mut Comparison, planned: &JobGraph, table: &str) {
    let sources: Vec<(&OperatorNode, &str)> = operators(planned)
        .filter_map(|node| match &node.spec {
            OperatorSpec::Source(source) => Some((node, source.table.name.as_str())),
            _ => None,
        })
        .collect();
    let known: BTreeSet<&str> = sources.iter().map(|(_, name)| *name).collect();
    if !known.contains(table) {
        let known: Vec<String> = known.iter().map(|name| format!("'{name}'")).collect();
        comparison.report.refusals.push(format!(
            "cannot reset source '{table}': the job reads no such table; its sources are {}",
            known.join(", ")
        ));
    }
    for (node, _) in sources.into_iter().filter(|(_, name)| *name == table) {
        if let Some(entry) = comparison.discard(planned, node, StateOutcome::StartsEmpty) {
            entry.is_loss = false;
            entry.note = Some(SOURCE_RESET.to_owned());
        }
    }
}

/// All operators of a plan, in the order of the report.
pub(super) fn operators(graph: &JobGraph) -> impl Iterator<Item = &OperatorNode> {
    graph.vertices.iter().flat_map(|vertex| &vertex.chain)
}

impl Comparison {
    /// The report's entry for one of the plan's operators as a whole.
    pub(super) fn entry_of(&mut self, planned: &JobGraph, node: &OperatorNode) -> Option<&mut StateEntry> {
        let mut namesakes = operators(planned).filter(|other| other.name == node.name);
        let index = namesakes.position(|other| other.uid == node.uid)?;
        let entries = self.report.entries.iter_mut();
        entries
            .filter(|entry| entry.operator == node.name && entry.part.is_none())
            .nth(index)
    }

    /// An operator takes no stored state after all. Returns its entry.
    pub(super) fn discard(
        &mut self,
        planned: &JobGraph,
        node: &OperatorNode,
        outcome: StateOutcome,
    ) -> Option<&mut StateEntry> {
        self.is_identical = false;
        self.mapping
            .operators
            .insert(node.uid.clone(), OperatorMapping::default());
        let entry = self.entry_of(planned, node)?;
        entry.outcome = outcome;
        entry.stored_uid = None;
        Some(entry)
    }
}

impl StateEntry {
    /// Adds a note after the one that it has.
    pub(super) fn append_note(&mut self, note: &str) {
        self.note = Some(match self.note.take() {
            Some(earlier) => format!("{earlier}; {note}"),
            None => note.to_owned(),
        });
    }
}
