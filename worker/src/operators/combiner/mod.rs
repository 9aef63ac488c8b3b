//! Aggregation before the shuffle. A combiner is a buffer of one edge that keeps a partial aggregate for each key and pane
//! instead of the rows. It is no operator of the plan, and it is empty at each barrier, so it has neither a uid nor state.
//!
//! | receiver | partial aggregates are sent |
//! |---|---|
//! | Windows of event time | before a watermark that ends a window, and before a barrier, idleness or the end |
//! | Mini-batches, windows of processing time, `FIRST_VALUE` and `LAST_VALUE` | whenever the edge sends buffered rows |
//!
//! Either way the receiver finds the same rows late. [`crate::flow::partials`] has the form in which they travel.

mod sampler;

use super::window::{WindowBounds, clock_times};
use super::{OperatorError, batch_of};
use crate::aggregates::{AggregateCall, PartialStates, PartialSupport};
use crate::flow::event::{Signal, batch_bytes};
use crate::flow::partials::with_partials;
use crate::keys::canonical::KeyBatch;
use crate::keys::interner::Interner;
use arrow::array::UInt32Array;
use arrow::compute::{concat_batches, take};
use arrow::record_batch::RecordBatch;
use holdfast_dataflow::graph::{Edge, JobGraph, Partitioning};
use holdfast_dataflow::operator::OperatorSpec;
use sampler::{Reduction, ReductionSampler};

/// Groups that a combiner holds at most, so that its table stays in the processor's cache.
const GROUPS_MAX: usize = 1 << 15;
/// Bytes of keys and values that it holds at most. One partial aggregate may have all of them, and must fit a frame.
const HELD_BYTES_MAX: usize = 8 << 20;
/// About what a `DISTINCT` value adds to a partial aggregate, if it is a number.
const VALUE_BYTES: usize = 16;

/// Aggregates the rows of one edge for the aggregation at its end.
pub struct Combiner {
    key_columns: Vec<usize>,
    calls: Vec<AggregateCall>,
    /// The arguments of the calls that keep strings or all distinct values.
    kept_columns: Vec<usize>,
    is_for_windows: bool,
    /// `None` unless the receiver has windows of event time.
    panes: Option<EventTimePanes>,
    /// Whether groups may wait for longer than buffered rows do.
    waits_for_window_end: bool,
    /// `None` if it always aggregates.
    sampler: Option<ReductionSampler>,
    held: HeldGroups,
    keys: KeyBatch,
}

/// How the receiver assigns rows to panes.
struct EventTimePanes {
    bounds: WindowBounds,
    time_column: usize,
    /// The last window end that the sender's watermark has reached.
    closed_ms: Option<i64>,
}

/// The groups since the last partial aggregates were sent, numbered in the order of their first rows.
#[derive(Default)]
struct HeldGroups {
    numbers: Interner,
    first_rows: Vec<RecordBatch>,
    counts: Vec<usize>,
    /// One for each call.
    states: Vec<PartialStates>,
    /// An estimate from above for the first rows and the values that are kept.
    bytes: usize,
    /// Whether the sender's watermark has ended a window of one of the rows.
    has_late_rows: bool,
}

impl EventTimePanes {
    /// Adds the start of each row's pane to its hash, so that one key has another group in each pane. Returns whether a window
    /// of one of the rows has ended.
    fn add_to_hashes(&self, times_ms: &[i64], hashes: &mut [u64]) -> bool {
        let mut pane = 0..0;
        let mut has_late_rows = false;
        for (time_ms, hash) in times_ms.iter().zip(hashes) {
            if !pane.contains(time_ms) {
                let start_ms = self.bounds.pane_of(*time_ms);
                pane = start_ms..start_ms.saturating_add(self.bounds.slide_ms);
                has_late_rows |= Some(start_ms) < self.closed_ms;
            }
            *hash = hash.wrapping_add_signed(pane.start);
        }
        has_late_rows
    }
}

impl Combiner {
    /// The combiner of an edge, given `table.optimizer.agg-phase-strategy`. `None` if the edge carries only rows.
    /// The receiver reports a specification that is invalid.
    #[must_use]
    pub fn for_edge(graph: &JobGraph, edge: &Edge, strategy: &str) -> Option<Self> {
        let (sender, receiver) = (graph.vertex(edge.from)?, graph.vertex(edge.to)?);
        let is_forced = strategy == "TWO_PHASE";
        let shuffles =
            edge.partitioning != Partitioning::Forward && sender.parallelism.max(receiver.parallelism) > 1;
        let is_wanted = is_forced || (strategy == "AUTO" && shuffles);
        // A late-rows table needs each row, and only the receiver knows which are late.
        if !is_wanted || edge.changes || graph.late_rows_sink(receiver).is_some() {
            return None;
        }
        // A retraction is checked against the state of its group, and without mini-batches every row emits a change.
        let (key_columns, aggregates, window) = match &receiver.chain.first()?.spec {
            OperatorSpec::WindowAggregate(spec) if spec.pane_ms().is_some() => {
                (&spec.keys, &spec.aggregates, Some(spec))
            }
            OperatorSpec::GroupAggregate(spec) if spec.mini_batch.is_some() && !spec.retracts => {
                (&spec.keys, &spec.aggregates, None)
            }
            _ => return None,
        };
        let calls = aggregates
            .iter()
            .map(|spec| AggregateCall::new(spec, &edge.schema).ok());
        let calls = calls.collect::<Option<Vec<_>>>()?;
        let has_call = |support| calls.iter().any(|call| call.partial_support() == support);
        if has_call(PartialSupport::Never) {
            return None;
        }
        let panes = match window.filter(|spec| !spec.processing_time) {
            Some(spec) => Some(EventTimePanes {
                bounds: WindowBounds::new(spec.kind).ok()?.in_zone(spec.zone),
                time_column: spec.time_column,
                closed_ms: None,
            }),
            None => None,
        };
        let waits_for_window_end = panes.is_some() && !has_call(PartialSupport::InArrivalOrder);
        let keeping = calls.iter().filter(|call| call.has_indirect_state());
        let kept_columns = keeping.filter_map(|call| call.spec.argument).collect();
        Some(Self {
            key_columns: key_columns.clone(),
            calls,
            kept_columns,
            is_for_windows: window.is_some(),
            panes,
            waits_for_window_end,
            sampler: (!is_forced).then(|| ReductionSampler::new(receiver.parallelism as usize)),
            held: HeldGroups::default(),
            keys: KeyBatch::default(),
        })
    }

    /// Aggregates a batch. If it returns false, the caller sends [`Self::take_partials`] and then the batch itself.
    ///
    /// # Errors
    /// If the batch does not have the edge's types.
    pub fn add(&mut self, batch: &RecordBatch) -> Result<bool, OperatorError> {
        let len = batch.num_rows();
        if self.sampler.as_mut().is_some_and(|sampler| sampler.passes(len)) {
            return Ok(false);
        }
        let kept_bytes =
            batch_bytes(&batch.project(&self.kept_columns)?) + VALUE_BYTES * len * self.kept_columns.len();
        if kept_bytes > HELD_BYTES_MAX {
            return Ok(false);
        }
        self.keys.fill(batch, &self.key_columns)?;
        if let Some(panes) = &self.panes {
            // The window operator reports a row without a time, under its own name.
            let Ok(times_ms) = clock_times(batch, panes.time_column, panes.bounds.zone) else {
                return Ok(false);
            };
            self.held.has_late_rows |= panes.add_to_hashes(&times_ms, &mut self.keys.hashes);
        }
        let groups = self.held.number_rows(batch, &self.keys)?;
        if self.held.states.is_empty() {
            let empty = |call: &AggregateCall| match self.is_for_windows {
                true => PartialStates::Columnar(call.accumulator()),
                false => PartialStates::PerGroup(Vec::new()),
            };
            self.held.states = self.calls.iter().map(empty).collect();
        }
        for (call, states) in self.calls.iter().zip(&mut self.held.states) {
            states.update(call, batch, &groups, self.held.counts.len())?;
        }
        self.held.bytes += kept_bytes;
        Ok(true)
    }

    /// How many groups it holds.
    #[must_use]
    pub fn groups(&self) -> usize {
        self.held.counts.len()
    }

    /// Whether they have to be sent, whatever the edge may buffer.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.groups() >= GROUPS_MAX || self.held.bytes >= HELD_BYTES_MAX
    }

    /// Whether it has groups that wait no longer than buffered rows do. Late rows are among them, so that they are counted soon.
    #[must_use]
    pub fn is_lingering(&self) -> bool {
        !self.held.counts.is_empty() && (!self.waits_for_window_end || self.held.has_late_rows)
    }

    /// The edge is about to send a signal. Returns whether the partial aggregates have to precede it.
    pub fn on_signal(&mut self, signal: Signal) -> bool {
        let may_overtake = match (signal, &mut self.panes) {
            (Signal::Watermark(watermark_ms), Some(panes)) => {
                let closed_ms = panes.bounds.closed_end(watermark_ms);
                std::mem::replace(&mut panes.closed_ms, closed_ms) == closed_ms
            }
            (Signal::Rounds(_), _) => true,
            (Signal::Idle, _) => {
                // The receiver ignores this sender's watermark until it has caught up, which the sender cannot see.
                self.waits_for_window_end = false;
                false
            }
            _ => false,
        };
        !may_overtake || self.is_lingering()
    }

    /// A row for each group that it holds, with its partial aggregate in one more column. It then holds none.
    ///
    /// # Errors
    /// If the batches of the edge differ in their columns.
    pub fn take_partials(&mut self) -> Result<Option<RecordBatch>, OperatorError> {
        let held = std::mem::take(&mut self.held);
        let Some(first) = held.first_rows.first() else {
            return Ok(None);
        };
        let first_rows = concat_batches(first.schema_ref(), &held.first_rows)?;
        let mut distinct_bytes = 0;
        let partials = with_partials(&first_rows, &held.counts, |group, out| {
            for (call, states) in self.calls.iter().zip(&held.states) {
                let start = out.out.len();
                states.encode(group, out);
                if call.is_distinct() {
                    distinct_bytes += out.out.len() - start;
                }
            }
        })?;
        if let Some(sampler) = &mut self.sampler {
            // All distinct values may be those of the most frequent key.
            let values = distinct_bytes / VALUE_BYTES;
            let hottest = held.counts.iter().copied().max().unwrap_or(0);
            sampler.on_sent(Reduction {
                rows: held.counts.iter().sum(),
                sent: held.counts.len() + values,
                saved_of_hottest: hottest.saturating_sub(1 + values),
            });
        }
        Ok(Some(partials))
    }
}

impl HeldGroups {
    /// Counts each row in its group, and keeps the first rows of new groups. Returns the number of each row's group.
    fn number_rows(&mut self, batch: &RecordBatch, keys: &KeyBatch) -> Result<Vec<u32>, OperatorError> {
        let mut groups = Vec::with_capacity(batch.num_rows());
        let mut new_rows = Vec::new();
        for (row, hash) in keys.hashes.iter().enumerate() {
            let (group, is_new) = self.numbers.intern(*hash, keys.key(row));
            if is_new {
                new_rows.push(row as u32);
                self.counts.push(0);
            }
            self.counts[group as usize] += 1;
            groups.push(group);
        }
        if !new_rows.is_empty() {
            let new_rows = UInt32Array::from(new_rows);
            let columns = batch.columns().iter().map(|column| take(column, &new_rows, None));
            let columns = columns.collect::<Result<Vec<_>, _>>()?;
            let first_rows = batch_of(batch.schema_ref(), columns, new_rows.len())?;
            self.bytes += batch_bytes(&first_rows);
            self.first_rows.push(first_rows);
        }
        Ok(groups)
    }
}

#[cfg(test)]
mod tests;
