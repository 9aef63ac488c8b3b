//! The restore of state that is older than the sinks' tables. An append sink gets rows twice, which is a loss. An upsert sink may
//! hold values that the script would never overwrite, so it is backfilled where the state has all its rows. Its later keys
//! are deleted. Keys that stay are a loss too.

use super::backfill::holds_results;
use super::later_keys::{NOT_HELD, delete_later_keys};
use super::steps::operators;
use super::{
    Comparison, JobDescription, LaterKeys, ReplacedState, StateMapping, StateOutcome, compare, table,
};
use crate::descriptor::SinkKind;
use crate::graph::{JobGraph, OperatorNode, TableSpec, Vertex};
use crate::operator::{ChangelogRole, DependsOn, EventTimeRole, OperatorSpec, ResultKey};
use holdfast_common::{JobId, VertexId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const REPEATED: &str = "those rows will be written twice";
const REWOUND: &str =
    "the backfill overwrites those values, and the keys that only its last state has are deleted";
const REPAIRED: &str =
    "the backfill overwrites those values, but deletes no key that the script does not write";
const NOT_REPAIRED: &str =
    "it cannot be backfilled, so rows are written again, and those that the script does not overwrite stay";

/// What a sink's table has got since the restored state was taken.
#[derive(Debug, Clone)]
pub struct LaterOutput {
    /// The job that has written it.
    pub job: JobId,
    /// Without it, the job has run, but may have written nothing.
    pub is_certain: bool,
    /// Of an upsert table: where its later keys are known.
    pub keys: LaterKeys,
}

/// Whether a table keeps what is written to it, unlike a printed or a discarded one.
#[must_use]
pub fn keeps_rows(table: &TableSpec) -> bool {
    match table.descriptor.sink {
        Some(SinkKind::Upsert) => true,
        Some(SinkKind::Append) => !table.descriptor.location_options.is_empty(),
        Some(SinkKind::Discard) | None => false,
    }
}

/// Whether an operator is the sink of a table that keeps one row for each key.
pub(super) fn is_keyed(node: &OperatorNode) -> bool {
    matches!(&node.spec, OperatorSpec::Sink(spec) if table::takes_upserts(spec) && keeps_rows(spec))
}

/// The warning that a table may keep later keys.
pub(super) fn kept_keys(table: &TableSpec, reason: &str) -> String {
    format!(
        "table '{}' may keep keys that were written after the restored state, because {reason}; delete the keys that the job \
         does not write again",
        table.name
    )
}

/// The sinks of a plan whose tables keep rows and are also written by another job: for each uid, that of the other job's sink.
#[must_use]
pub fn shared_sinks(other: &JobDescription, planned: &JobGraph) -> BTreeMap<String, String> {
    let mut mapped = compare(other, planned, false).mapping.operators;
    operators(planned)
        .filter(|node| matches!(&node.spec, OperatorSpec::Sink(table) if keeps_rows(table)))
        .filter_map(|node| Some((node.uid.clone(), mapped.remove(&node.uid)?.from?)))
        .collect()
}

/// How a sink gets all its rows again.
#[derive(Default)]
struct SinkBackfill<'a> {
    /// The operators that emit their state, each with the operator that gets it ([`super::OperatorMapping::fills`]).
    fills: Vec<(&'a str, &'a str)>,
    /// The vertices between those and the sink, which get all their input again.
    replayed: BTreeSet<VertexId>,
}

impl<'a> SinkBackfill<'a> {
    /// Makes a vertex emit all its rows to `consumer`. False if it cannot.
    fn add(
        &mut self,
        graph: &'a JobGraph,
        mapping: &StateMapping,
        vertex: &'a Vertex,
        consumer: &'a str,
    ) -> bool {
        // A stateful operator is the first of its vertex.
        let Some(head) = vertex.chain.first() else {
            return false;
        };
        if holds_results(&head.spec) {
            self.fills.push((head.uid.as_str(), consumer));
            // A backfill never overwrites a column with values that start empty.
            return mapping.operators.get(&head.uid).is_some_and(|own| {
                own.from.is_some()
                    && own.retracts.is_empty()
                    && own.layout.iter().all(|input| !input.from.contains(&None))
            });
        }
        if head.spec.is_stateful() && !can_be_rebuilt(head) {
            return false;
        }
        !self.replayed.insert(vertex.id)
            || graph.inputs(vertex.id).all(|edge| {
                let producer = graph.vertex(edge.from);
                producer.is_some_and(|producer| self.add(graph, mapping, producer, &head.uid))
            })
    }
}

/// Whether a stateful operator that starts empty gets its state back from its input's current rows.
fn can_be_rebuilt(node: &OperatorNode) -> bool {
    let semantics = node.spec.semantics();
    let holds_its_input = match semantics.changelog {
        ChangelogRole::Materializes(_) => true,
        ChangelogRole::Joins(join) => join.time.is_none(),
        ChangelogRole::Updates { key, .. } => matches!(key, ResultKey::Rank { .. }),
        _ => false,
    };
    holds_its_input
        && semantics.depends_on == DependsOn::Rows
        && matches!(semantics.event_time, EventTimeRole::Ignores)
}

/// Drops the backfills whose rows would also reach an operator or a sink that must not get them again.
fn retain_exclusive(graph: &JobGraph, backfills: &mut BTreeMap<&str, SinkBackfill<'_>>) {
    loop {
        let replayed: BTreeSet<VertexId> = backfills
            .values()
            .flat_map(|own| &own.replayed)
            .copied()
            .collect();
        let count = backfills.len();
        backfills.retain(|_, own| {
            let mut outputs = own.replayed.iter().flat_map(|vertex| graph.outputs(*vertex));
            outputs.all(|edge| replayed.contains(&edge.to))
        });
        if backfills.len() == count {
            return;
        }
    }
}

fn apply_backfill(comparison: &mut Comparison, planned: &JobGraph, backfill: &SinkBackfill<'_>) {
    comparison.is_identical = false;
    for &(origin, consumer) in &backfill.fills {
        let own = comparison.mapping.operators.get_mut(origin);
        if let Some(own) = own.filter(|own| own.fills.iter().all(|known| known != consumer)) {
            own.fills.push(consumer.to_owned());
        }
    }
    let heads = backfill
        .replayed
        .iter()
        .filter_map(|vertex| planned.vertex(*vertex)?.chain.first());
    for head in heads.filter(|head| head.spec.is_stateful()) {
        comparison.discard(planned, head, StateOutcome::Filled);
    }
}

/// Backfills those of the chosen sinks that take upserts, as far as the restored state has their rows. Returns their uids.
pub(super) fn backfill_sinks<'a>(
    comparison: &mut Comparison,
    planned: &'a JobGraph,
    is_chosen: impl Fn(&str) -> bool,
) -> BTreeSet<&'a str> {
    let mut backfills = BTreeMap::new();
    for vertex in &planned.vertices {
        let Some(node) = vertex.chain.last().filter(|node| is_chosen(&node.uid)) else {
            continue;
        };
        // An Iceberg table appends an input of inserts, even with a primary key.
        let mut backfill = SinkBackfill::default();
        if matches!(&node.spec, OperatorSpec::Sink(spec) if table::takes_upserts(spec) && !spec.gets_only_inserts)
            && backfill.add(planned, &comparison.mapping, vertex, &node.uid)
        {
            backfills.insert(node.uid.as_str(), backfill);
        }
    }
    retain_exclusive(planned, &mut backfills);
    for backfill in backfills.values() {
        apply_backfill(comparison, planned, backfill);
    }
    backfills.into_keys().collect()
}

/// Has the later keys of the upsert sinks deleted, as far as they are known. Returns why that is not possible for some sinks.
fn delete_keys(
    comparison: &mut Comparison,
    planned: &JobGraph,
    later: &BTreeMap<String, LaterOutput>,
    filled: &BTreeSet<&str>,
) -> BTreeMap<String, &'static str> {
    let mut failed = BTreeMap::new();
    let mut by_state: Vec<(&ReplacedState, BTreeSet<&str>)> = Vec::new();
    for (uid, output) in later {
        let Some(state) = &output.keys.state else {
            continue;
        };
        let known = by_state
            .iter_mut()
            .find(|(known, _)| known.location == state.location);
        match known {
            _ if !filled.contains(uid.as_str()) => _ = failed.insert(uid.clone(), NOT_HELD),
            Some((_, sinks)) => _ = sinks.insert(uid.as_str()),
            None => by_state.push((state, BTreeSet::from([uid.as_str()]))),
        }
    }
    for (state, sinks) in by_state {
        failed.extend(delete_later_keys(comparison, planned, state, &sinks));
    }
    failed
}

/// Adds to a restore what follows from the later output of its sinks, given by their uids.
pub fn rewind(comparison: &mut Comparison, planned: &JobGraph, later: &BTreeMap<String, LaterOutput>) {
    let mut filled = backfill_sinks(comparison, planned, |uid| later.contains_key(uid));
    for node in operators(planned).filter(|node| is_keyed(node)) {
        let entry = comparison.entry_of(planned, node);
        if entry.is_some_and(|entry| entry.outcome == StateOutcome::Filled) {
            filled.insert(&node.uid);
        }
    }
    let undeleted = delete_keys(comparison, planned, later, &filled);
    for node in operators(planned) {
        let (OperatorSpec::Sink(spec), Some(output)) = (&node.spec, later.get(&node.uid)) else {
            continue;
        };
        let failure = undeleted.get(&node.uid).copied();
        let why_keys_stay = failure
            .or(output.keys.unknown.as_deref())
            .filter(|_| is_keyed(node));
        if let Some(reason) = why_keys_stay {
            let warning = kept_keys(spec, reason);
            let own = comparison.mapping.operators.entry(node.uid.clone()).or_default();
            own.kept_keys = Some(warning.clone());
            comparison.is_identical = false;
            comparison.report.warnings.push(warning);
        }
        let Some(entry) = comparison.entry_of(planned, node) else {
            continue;
        };
        let takes_upserts = table::takes_upserts(spec);
        let is_filled = filled.contains(node.uid.as_str());
        if is_filled {
            entry.outcome = StateOutcome::Filled;
        }
        let consequence = match (takes_upserts, is_filled) {
            (false, _) => REPEATED,
            (true, true) if output.keys.state.is_some() && failure.is_none() => REWOUND,
            (true, true) => REPAIRED,
            (true, false) => NOT_REPAIRED,
        };
        let verb = if output.is_certain { "has" } else { "may have" };
        entry.is_loss |= output.is_certain && (!takes_upserts || why_keys_stay.is_some());
        entry.append_note(&format!(
            "job {} {verb} written to its table since this state: {consequence}",
            output.job
        ));
        if let Some(reason) = why_keys_stay.filter(|_| output.is_certain) {
            entry.append_note(&format!("the table may keep keys, because {reason}"));
        }
    }
}

/// [`rewind`] for all upsert sinks of a job, which has written to them itself. False if it has none.
fn rewind_own_output(comparison: &mut Comparison, planned: &JobGraph, output: &LaterOutput) -> bool {
    let sinks = operators(planned).filter(|node| is_keyed(node));
    let later: BTreeMap<String, LaterOutput> = sinks.map(|node| (node.uid.clone(), output.clone())).collect();
    rewind(comparison, planned, &later);
    !later.is_empty()
}

/// Adds to an update what the restore under `pending` has left to do, because the job has completed no checkpoint since.
pub fn rewind_again(comparison: &mut Comparison, planned: &JobGraph, job: JobId, pending: &StateMapping) {
    let deletes_keys = pending.operators.values().any(|own| own.later.is_some());
    let keeps_keys = pending.operators.values().any(|own| own.kept_keys.is_some());
    if deletes_keys || keeps_keys {
        let output = LaterOutput {
            job,
            // The user has accepted the keys that the restore keeps.
            is_certain: !keeps_keys,
            keys: LaterKeys::unknown("the job was updated before the first checkpoint after its restore"),
        };
        rewind_own_output(comparison, planned, &output);
    }
}

/// The mapping under which a job falls back to an older checkpoint. `mapping` is the one that this
/// checkpoint needs anyway, and `skipped` describes the newest checkpoint if its manifest can be read.
#[must_use]
pub fn on_fallback(
    job: JobId,
    planned: &JobGraph,
    mapping: Option<StateMapping>,
    skipped: Option<JobDescription>,
) -> Option<StateMapping> {
    let mut comparison = match mapping.clone() {
        Some(mapping) => Comparison {
            mapping,
            ..Comparison::default()
        },
        None => compare(&JobDescription::of(planned), planned, false),
    };
    let keys = match skipped {
        Some(description) => LaterKeys {
            state: Some(ReplacedState {
                description: Arc::new(description),
                location: None,
            }),
            ..LaterKeys::unknown("the table may differ from the checkpoint that the job skips")
        },
        None => LaterKeys::unknown("the checkpoint that the job skips cannot be read"),
    };
    let output = LaterOutput {
        job,
        is_certain: false,
        keys,
    };
    match rewind_own_output(&mut comparison, planned, &output) {
        true => Some(comparison.mapping),
        false => mapping,
    }
}
