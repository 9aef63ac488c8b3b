//! Operators: synchronous, non-blocking transformations of batches, and the chain that runs several in one task. Independent
//! of threads, channels or sockets.

mod backfill;
mod calc;
mod calc_by_key;
pub mod call_outcomes;
mod chain;
mod combiner;
mod conversions;
mod error;
mod failed_rows;
mod fan_out;
mod function_call;
mod group_aggregate;
mod inspector;
mod join;
mod late_rows;
mod later_state;
mod lookup_join;
mod match_recognize;
mod muted_source;
mod origins;
mod over;
pub(crate) mod processing_time;
mod rank;
mod rank_with_ties;
mod registry;
mod retraction_guard;
mod sink;
mod sort;
mod source;
mod spillable;
mod temporal_join;
mod time;
mod unknown_retractions;
mod unnest;
mod unsent;
mod upsert;
mod user_aggregate;
mod watermark;
mod watermark_alignment;
mod watermark_holder;
pub(crate) mod window;

pub use calc::Calc;
pub use chain::{Chain, ChainNode};
pub use combiner::Combiner;
pub use error::{ErrorKind, OperatorError, OperatorFailure, operator_label};
pub use failed_rows::FailedRows;
pub use function_call::SubtaskFunctions;
pub use inspector::{StoredRows, stored_fields, stored_rows};
pub use late_rows::{KnownLateness, LateRowTargets, LateRows};
pub use later_state::{LaterState, LaterStateLoss};
pub use muted_source::{CutGuard, UnopenedReader};
pub use origins::{BatchOrigins, OriginSlot, RowTracer};
pub use processing_time::ProcessingTime;
pub use registry::{BuildError, OperatorContext, build};
pub use retraction_guard::RetractionGuard;
pub use sink::SinkOperator;
pub use source::{SourceHead, SourceStep, SourceTiming};
pub use time::to_millis;
pub use watermark_alignment::{AlignedSubtask, AlignmentGroups};
pub use window::{GroupTimes, WindowAggregate, WindowAssign, WindowEnds};

use crate::flow::debloat::WaitReason;
use crate::flow::rounds::Rounds;
use crate::state::{KeyedCapture, KeyedState, RestoredState, StateError};
use arrow::array::{Array, ArrayRef, UInt32Array};
use arrow::compute::take;
use arrow::datatypes::SchemaRef;
use arrow::record_batch::{RecordBatch, RecordBatchOptions};
use holdfast_common::CheckpointId;
use holdfast_dataflow::connector::{Committable, PrepareJob};
use holdfast_dataflow::resnapshot::SnapshotMarker;
use holdfast_dataflow::rows::RowBatch;
use std::collections::BTreeMap;
use std::time::Duration;

pub const NO_WATERMARK: i64 = i64::MIN;
/// Nothing will ever be late again: the input has ended.
pub const END_WATERMARK: i64 = i64::MAX;

/// The edges of a task that get its rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recipients {
    All,
    /// [`holdfast_dataflow::compatibility::OperatorMapping::fills`].
    Filled,
    /// [`holdfast_dataflow::compatibility::OperatorMapping::retracts`].
    Retracted,
    /// [`holdfast_dataflow::compatibility::LaterMapping::recipients`].
    Rewound,
}

/// Takes what an operator emits.
pub trait Collector {
    /// Passes rows on.
    ///
    /// # Errors
    /// If an operator downstream in the same task fails.
    fn emit(&mut self, rows: RowBatch) -> Result<(), OperatorError>;

    /// Passes the watermark on, after everything that was emitted before.
    ///
    /// # Errors
    /// As [`Self::emit`].
    fn watermark(&mut self, watermark_ms: i64) -> Result<(), OperatorError>;

    /// Rows go only to these recipients, until the task has emitted all that is due.
    fn address(&mut self, _recipients: Recipients) {}
}

/// A batch of `rows` rows, which may have no columns.
fn batch_of(schema: &SchemaRef, columns: Vec<ArrayRef>, rows: usize) -> Result<RecordBatch, OperatorError> {
    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    Ok(RecordBatch::try_new_with_options(
        schema.clone(),
        columns,
        &options,
    )?)
}

/// Some rows of columns, NULL where the index is.
fn pick(columns: &[ArrayRef], indices: UInt32Array) -> Result<Vec<ArrayRef>, OperatorError> {
    let first = indices.values().first().copied().unwrap_or(0);
    let is_slice =
        indices.null_count() == 0 && (first..).zip(indices.values()).all(|(at, index)| at == *index);
    let column = |column: &ArrayRef| match is_slice {
        true => Ok(column.slice(first as usize, indices.len())),
        false => take(column, &indices, None),
    };
    Ok(columns.iter().map(column).collect::<Result<_, _>>()?)
}

/// What an operator contributes to a checkpoint.
#[derive(Default)]
pub struct OperatorSnapshot {
    /// Keyed state by key group.
    pub keyed: Option<KeyedCapture>,
    /// State of the subtask, in the operator's own versioned form.
    pub operator: Vec<u8>,
    /// What a sink must still do for its output to be durable.
    pub prepare: Option<PrepareJob>,
    /// What a sink prepared for checkpoints that did not complete.
    pub pending: Vec<Committable>,
    /// A sink's state, which is stored in the place of [`Self::operator`].
    pub sink: Option<holdfast_dataflow::connector::SinkState>,
}

/// Why an operator gives no snapshot.
#[derive(Debug, Clone)]
pub enum SnapshotError {
    /// This checkpoint cannot be had; the task goes on.
    Declined(String),
    /// The same, since a sink is still preparing its output for an earlier one.
    Busy(String),
    Failed(OperatorError),
}

/// What a running operator declares to its task. The fields have no defaults, so that no operator can overlook one. What follows
/// from the plan alone is in [`holdfast_dataflow::operator::OperatorProperties`].
#[derive(Debug, Clone, Copy)]
pub struct RuntimeProperties {
    /// The greatest time that [`Operator::on_clock`] has got, if results depend on it.
    pub processing_time: ProcessingTime,
    /// The time that a restore continues from, if that is not the inputs' watermark. All output that was due by it is emitted.
    pub reached_ms: Option<i64>,
    /// Whether its due output may wait, so that the first operator of a chain takes input up to a barrier and is captured.
    pub can_pause: bool,
    /// Whether it holds input rows that it has not processed yet, as in a mini-batch. Their round is not over.
    pub is_buffering: bool,
}

impl RuntimeProperties {
    /// For an operator that reads no clock, buffers no input, and emits its due output before a barrier.
    pub const PLAIN: Self = Self {
        processing_time: ProcessingTime::Unused,
        reached_ms: None,
        can_pause: false,
        is_buffering: false,
    };
}

/// The result of [`Operator::poll`], or of polling several operators.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct OperatorPoll {
    /// Why the task can neither give the operator rows nor drain it.
    pub wait: Option<WaitReason>,
    /// The operator must be polled again after this time at the latest.
    pub timer: Option<Duration>,
    /// The rows that wait for later input, as in an upsert buffer, unless the operator limits them itself. The task slows down
    /// while they grow.
    pub held_rows: usize,
}

impl OperatorPoll {
    /// Of an operator without a timer and without held rows.
    #[must_use]
    pub fn waiting(wait: Option<WaitReason>) -> Self {
        Self {
            wait,
            ..Self::default()
        }
    }

    /// Both results together. If both wait, the reason is that of `next`.
    #[must_use]
    pub fn and(self, next: Self) -> Self {
        Self {
            wait: next.wait.or(self.wait),
            timer: self.timer.into_iter().chain(next.timer).min(),
            held_rows: self.held_rows + next.held_rows,
        }
    }
}

/// What a task tells all its operators. Most of them need none of it.
#[derive(Debug, Clone, Copy)]
pub enum TaskNotice<'a> {
    /// Mini-batches that begin from now on collect no more rows than this.
    MiniBatchLimit(usize),
    /// The rounds of the task's input have advanced.
    Rounds(Rounds),
    /// See [`holdfast_dataflow::connector::SinkWriter::end_replay`]. No output is due.
    EndOfReplay,
    /// The source of the rows has sent a marker ([`holdfast_dataflow::graph::JobGraph::marker_edges`]). No output is due.
    Marker(SnapshotMarker),
    /// One of the [`holdfast_dataflow::graph::JobGraph::closing_inputs`] of the task's join is exhausted.
    InputClosed(usize),
    /// The result of a prepare job. Only the operator that has made the job gets it.
    Prepared(CheckpointId, &'a [Committable]),
    /// A checkpoint is complete in the log.
    CheckpointComplete(CheckpointId),
}

/// Polls an operator that does not wait: maintains its state, and advances its processing time.
fn maintain(operator: &mut (impl Operator + ?Sized), now_ms: u64) -> Result<OperatorPoll, OperatorError> {
    let upkeep = operator
        .state()
        .map_or(Ok(None), |state| state.maintain(now_ms))?;
    Ok(OperatorPoll {
        timer: upkeep.into_iter().chain(operator.on_clock(now_ms)?).min(),
        ..OperatorPoll::default()
    })
}

/// One operator of a chain. An error fails the attempt. A call emits one batch at most; more waits for [`Self::drain`].
pub trait Operator: Send {
    /// What its task must know of it at this moment.
    fn properties(&self) -> RuntimeProperties;

    /// Its keyed state, which [`Self::poll`] maintains, [`Self::snapshot`] captures and [`Self::restore`] restores.
    fn state(&mut self) -> Option<&mut dyn KeyedState>;

    /// Takes rows of the input with this number.
    fn on_rows(&mut self, input: usize, rows: RowBatch, out: &mut dyn Collector)
    -> Result<(), OperatorError>;

    /// Event time has advanced on all inputs.
    fn on_watermark(&mut self, _watermark_ms: i64) -> Result<(), OperatorError> {
        Ok(())
    }

    /// Called with the current time before each unit of work. An operator that can wait says here why, and for how long.
    fn poll(&mut self, now_ms: u64) -> Result<OperatorPoll, OperatorError> {
        maintain(self, now_ms)
    }

    /// Processing time has advanced. Returns how soon the operator needs to know that again.
    fn on_clock(&mut self, _now_ms: u64) -> Result<Option<Duration>, OperatorError> {
        Ok(None)
    }

    /// Whether output is due. Until it is drained or pauses, the operator gets no input and no barrier passes.
    fn has_more(&self) -> bool {
        false
    }

    /// Emits one batch of what is due.
    fn drain(&mut self, _out: &mut dyn Collector) -> Result<(), OperatorError> {
        Ok(())
    }

    /// A barrier comes: rows that wait for company become due.
    fn flush(&mut self) {}

    /// Something has happened that concerns only some operators.
    fn on_notice(&mut self, _notice: TaskNotice<'_>) -> Result<(), OperatorError> {
        Ok(())
    }

    /// Captures the state between two inputs.
    fn snapshot(&mut self, _checkpoint: CheckpointId) -> Result<OperatorSnapshot, SnapshotError> {
        let failed = |error: StateError| SnapshotError::Failed(error.into());
        let operator = self.before_capture().map_err(failed)?;
        let keyed = self
            .state()
            .map(KeyedState::capture)
            .transpose()
            .map_err(failed)?;
        Ok(OperatorSnapshot {
            keyed,
            operator,
            ..OperatorSnapshot::default()
        })
    }

    /// The keyed state is about to be captured. Returns [`OperatorSnapshot::operator`].
    fn before_capture(&mut self) -> Result<Vec<u8>, StateError> {
        Ok(Vec::new())
    }

    /// Restores captured state, before any input.
    fn restore(&mut self, restored: RestoredState<'_>) -> Result<(), OperatorError> {
        let Some(state) = self.state() else {
            return Ok(());
        };
        let watermark_ms = restored.watermark_ms;
        let reached = restored.reached.clone();
        state.restore(restored)?;
        self.after_restore(watermark_ms, &reached)
    }

    /// The keyed state is restored, and event time goes on from the times of the [`RestoredState`].
    fn after_restore(
        &mut self,
        watermark_ms: i64,
        _reached: &BTreeMap<u32, i64>,
    ) -> Result<(), OperatorError> {
        self.on_watermark(watermark_ms)
    }

    /// The input has ended, and all output is emitted. Closes its user-defined functions, and returns whether that is done.
    fn poll_close(&mut self) -> Result<bool, OperatorError> {
        Ok(true)
    }

    /// Takes the rows that it drops as late, if its specification says that it drops any.
    fn late_rows(&mut self) -> Option<&mut LateRows> {
        None
    }

    /// Rows dropped because they came too late, since the last call.
    fn take_late_rows(&mut self) -> u64 {
        self.late_rows().map_or(0, LateRows::take_count)
    }
}

#[cfg(test)]
mod recovery_tests;
#[cfg(test)]
mod rescale_tests;
#[cfg(test)]
mod tests;
