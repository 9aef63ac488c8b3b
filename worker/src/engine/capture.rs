//! A task's state at a barrier, captured on its slot thread and written elsewhere. Must not know where it is kept.
//!
//! Capturing shares columns, so the first batch after a checkpoint copies those that it changes: a part of the pause lies
//! there. The benchmark of standstills does not measure it.

use crate::flow::cell::Tally;
use crate::state::{KeyedCapture, StateError, collect};
use holdfast_proto::snapshot::{KeyGroupState, OperatorState, SplitState, SubtaskState};

/// Version of a subtask's state as a whole. Its operators have versions of their own for what they write.
pub const STATE_VERSION: u32 = 1;

/// One operator's part.
pub struct CapturedOperator {
    /// Identity of its state.
    pub uid: String,
    /// Keyed state, yet to be written.
    pub keyed: Option<KeyedCapture>,
    /// State of the subtask.
    pub operator: Vec<u8>,
    /// Where splits go on, for sources.
    pub splits: Vec<SplitState>,
}

/// All of a task's state at one barrier.
pub struct CapturedState {
    /// Operator by operator.
    pub operators: Vec<CapturedOperator>,
    /// Event time reached, if any.
    pub watermark_ms: Option<i64>,
    /// Everything had been emitted before the barrier.
    pub ended: bool,
    /// What the task had told and counted.
    pub tally: Tally,
}

impl CapturedState {
    /// Writes it as one message. Takes time in proportion to the state: not for a slot thread.
    ///
    /// # Errors
    /// If a backend cannot be read.
    pub fn write(self) -> Result<SubtaskState, StateError> {
        self.write_with(|_, capture| collect(Some(capture)))
    }

    /// The same, where `keep` reads the keyed state of each uid and answers what of it the message is to hold.
    ///
    /// # Errors
    /// Those of `keep`.
    pub fn write_with(
        self,
        mut keep: impl FnMut(&str, KeyedCapture) -> Result<Vec<KeyGroupState>, StateError>,
    ) -> Result<SubtaskState, StateError> {
        let operators = self.operators.into_iter().map(|o| {
            Ok(OperatorState {
                keyed: o.keyed.map_or(Ok(Vec::new()), |capture| keep(&o.uid, capture))?,
                uid: o.uid,
                operator: o.operator.into(),
                splits: o.splits,
                objects: Vec::new(),
            })
        });
        Ok(SubtaskState {
            operators: operators.collect::<Result<_, StateError>>()?,
            input_watermarks_ms: self.watermark_ms.into_iter().collect(),
            ended: self.ended,
            notes: self.tally.notes,
            late_records_dropped: self.tally.late,
            bad_records_skipped: self.tally.bad,
            version: STATE_VERSION,
        })
    }
}
