//! A task's state at a barrier, captured on its slot thread and written elsewhere. Independent of where it is kept.

use crate::flow::cell::RowCounts;
use crate::state::capture::TableCapture;
use crate::state::runs::write::{RunSink, write_runs};
use crate::state::splits::CapturedSplits;
use crate::state::{KeyedCapture, StateError};
use holdfast_dataflow::connector::SinkState;
use holdfast_proto::snapshot::{KeyGroupState, KeyedObject, OperatorState, SubtaskState, TableState};

/// Version of a subtask's state as a whole. Its operators have versions of their own for what they write.
pub const STATE_VERSION: u32 = 1;

/// Version of a state that lists keyed objects. A build that would overlook the list refuses the version.
const OBJECTS_VERSION: u32 = 2;
/// Version of a state that lists runs.
const RUNS_VERSION: u32 = 3;
/// Version of a state that lists objects with splits: the newest that this build reads.
pub const SPLITS_VERSION: u32 = 4;

/// Where an operator's keyed state has gone.
pub enum WrittenKeyed {
    /// Into the part itself.
    Chunks(Vec<KeyGroupState>),
    /// Into keyed objects with chunks.
    Objects(Vec<KeyedObject>),
    Runs(Vec<KeyedObject>, TableState),
}

/// Writes a table as runs, or as chunks for the part if those take `inline_bytes_max` at most.
///
/// # Errors
/// If the state backend or the storage fails.
pub fn write_table(
    mut table: TableCapture,
    inline_bytes_max: usize,
    sink: &mut dyn RunSink,
) -> Result<WrittenKeyed, StateError> {
    if let Some(chunks) = table.small_chunks(inline_bytes_max)? {
        return Ok(WrittenKeyed::Chunks(chunks));
    }
    let state = table.table_state();
    Ok(WrittenKeyed::Runs(write_runs(table, sink)?, state))
}

pub struct CapturedOperator {
    /// Identity of its state.
    pub uid: String,
    /// Keyed state, yet to be written.
    pub keyed: Option<KeyedCapture>,
    /// State of the subtask.
    pub operator: Vec<u8>,
    /// A sink's state, which is stored in the place of [`Self::operator`].
    pub sink: Option<SinkState>,
    /// Where splits go on, for sources.
    pub splits: CapturedSplits,
    /// What updates have changed about its stored values.
    pub history: Vec<u8>,
}

/// All of a task's state at one barrier.
pub struct CapturedState {
    pub operators: Vec<CapturedOperator>,
    /// Event time reached, if any.
    pub watermark_ms: Option<i64>,
    /// Everything had been emitted before the barrier.
    pub ended: bool,
    /// The task's row counts and warnings.
    pub row_counts: RowCounts,
}

impl CapturedState {
    /// Writes it as one message, where `keep` writes the keyed state of each uid. Takes time in proportion to the state: not for
    /// a slot thread.
    ///
    /// # Errors
    /// Those of `keep`.
    pub fn write_with(
        self,
        mut keep: impl FnMut(&str, KeyedCapture) -> Result<WrittenKeyed, StateError>,
    ) -> Result<SubtaskState, StateError> {
        let operators = self.operators.into_iter().map(|o| {
            let written = o.keyed.map(|capture| keep(&o.uid, capture)).transpose()?;
            let (keyed, mut objects, table) = match written {
                None => (Vec::new(), Vec::new(), None),
                Some(WrittenKeyed::Chunks(chunks)) => (chunks, Vec::new(), None),
                Some(WrittenKeyed::Objects(objects)) => (Vec::new(), objects, None),
                Some(WrittenKeyed::Runs(runs, table)) => (Vec::new(), runs, Some(table)),
            };
            let (splits, recent_splits) = match o.splits {
                CapturedSplits::Stored(pages, recent) => {
                    // A source has no keyed state.
                    objects = pages;
                    (Vec::new(), Some(recent))
                }
                other => (other.into_whole()?, None),
            };
            let of_operator = |object| KeyedObject {
                uid: o.uid.clone(),
                ..object
            };
            Ok(OperatorState {
                objects: objects.into_iter().map(of_operator).collect(),
                keyed,
                table,
                uid: o.uid,
                operator: o.sink.map_or(o.operator, |encode| encode()).into(),
                splits,
                recent_splits,
                history: o.history.into(),
            })
        });
        let operators: Vec<OperatorState> = operators.collect::<Result<_, StateError>>()?;
        let version_of = |operator: &OperatorState| match operator {
            _ if operator.recent_splits.is_some() => SPLITS_VERSION,
            OperatorState { table: Some(_), .. } => RUNS_VERSION,
            _ if !operator.objects.is_empty() => OBJECTS_VERSION,
            _ => STATE_VERSION,
        };
        Ok(SubtaskState {
            version: operators.iter().map(version_of).max().unwrap_or(STATE_VERSION),
            operators,
            input_watermarks_ms: self.watermark_ms.into_iter().collect(),
            ended: self.ended,
            warnings: self.row_counts.warnings,
            late_records_dropped: self.row_counts.late,
            required_delay_ms: self.row_counts.required_delay_ms,
            bad_records_skipped: self.row_counts.bad,
        })
    }
}
