//! The `GROUP BY` of a batch job, which emits each group once, when its input has ended. Checkpoints go on meanwhile, and have
//! the groups that are yet to be emitted.

use super::GroupAggregate;
use super::changelog::{GroupChange, ResultLog};
use crate::keys::canonical::{KeyBatch, KeyDecoder};
use crate::operators::{
    Collector, END_WATERMARK, NO_WATERMARK, Operator, OperatorError, RuntimeProperties, TaskNotice,
};
use crate::state::table::StateValue;
use crate::state::table::scan::TableScan;
use crate::state::{KeyedState, StateError};
use holdfast_common::limits::BATCH_ROWS;
use holdfast_dataflow::rows::RowBatch;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Bytes of groups after which a batch ends.
const STEP_BYTES_MAX: usize = 2 << 20;
/// Emitted groups are deleted only for a checkpoint, or beyond so many bytes of their keys. That bounds the time of a capture.
const EMITTED_BYTES_MAX: usize = 16 << 20;
/// What a key takes in a [`KeyBatch`] beside its bytes.
const KEY_OVERHEAD_BYTES: usize = 16;

/// Takes the results that are not final.
struct DiscardedResults;

impl Collector for DiscardedResults {
    fn emit(&mut self, _: RowBatch) -> Result<(), OperatorError> {
        Ok(())
    }

    fn watermark(&mut self, _: i64) -> Result<(), OperatorError> {
        Ok(())
    }
}

enum FinalOutput {
    /// The input goes on.
    Collecting,
    /// A scan of the remaining groups is to begin.
    Due,
    Scanning {
        scan: Box<TableScan>,
        /// It reads the objects of a restored checkpoint, which later checkpoints may release.
        reads_restored: bool,
    },
    Done,
}

/// The operator of a [`holdfast_dataflow::operator::GroupAggregateSpec`] that is final.
pub(super) struct FinalGroups<const INLINE: usize> {
    inner: GroupAggregate<INLINE>,
    output: FinalOutput,
    /// The keys that are emitted and still in the table, by batch, with their bytes.
    emitted: VecDeque<(KeyBatch, usize)>,
    emitted_bytes: usize,
}

impl<const INLINE: usize> FinalGroups<INLINE> {
    pub fn new(inner: GroupAggregate<INLINE>) -> Self {
        Self {
            inner,
            output: FinalOutput::Collecting,
            emitted: VecDeque::new(),
            emitted_bytes: 0,
        }
    }

    fn is_emitting(&self) -> bool {
        matches!(self.output, FinalOutput::Due | FinalOutput::Scanning { .. })
    }

    /// Deletes emitted groups until the keys of the others take `bytes_max` at most.
    fn delete_emitted(&mut self, bytes_max: usize) -> Result<(), StateError> {
        while self.emitted_bytes > bytes_max
            && let Some((keys, bytes)) = self.emitted.pop_front()
        {
            self.emitted_bytes -= bytes;
            for slot in self.inner.groups.load(&keys)? {
                self.inner.groups.take(slot);
            }
            self.inner.groups.end_batch()?;
        }
        Ok(())
    }

    /// Reads one batch of groups.
    fn next_groups(&mut self, scan: &mut TableScan) -> Result<Option<RowBatch>, OperatorError> {
        let inner = &self.inner;
        let mut log = ResultLog::new(inner.layout.calls(), 0);
        let (mut keys, mut changes) = (KeyBatch::default(), Vec::new());
        let (mut key_bytes, mut group_bytes) = (0, 0);
        while changes.len() < BATCH_ROWS
            && key_bytes + group_bytes < STEP_BYTES_MAX
            && let Some((key, group)) = inner.groups.next_scanned(scan)?
        {
            let mut change = GroupChange::new(changes.len(), None);
            change.after = log.record_stored(&group)?;
            changes.push(change);
            keys.push(key);
            key_bytes += key.len() + KEY_OVERHEAD_BYTES;
            group_bytes += group.heap_bytes();
        }
        if changes.is_empty() {
            return Ok(None);
        }
        let results = log.finish()?;
        let key_fields = inner.output.schema.fields().iter().take(inner.spec.keys.len());
        let decoder = KeyDecoder::new(key_fields.map(|field| field.data_type().clone()))?;
        let key_columns = decoder.decode((0..changes.len()).map(|row| keys.key(row)))?;
        let rows = inner.output.changelog(&key_columns, &changes, &results)?;
        self.emitted.push_back((keys, key_bytes));
        self.emitted_bytes += key_bytes;
        Ok(Some(rows.batch.into()))
    }
}

impl<const INLINE: usize> Operator for FinalGroups<INLINE> {
    fn properties(&self) -> RuntimeProperties {
        RuntimeProperties {
            reached_ms: self.is_emitting().then_some(NO_WATERMARK),
            can_pause: !self.inner.has_more(),
            ..self.inner.properties()
        }
    }

    fn state(&mut self) -> Option<&mut dyn KeyedState> {
        self.inner.state()
    }

    fn on_rows(&mut self, input: usize, rows: RowBatch, _: &mut dyn Collector) -> Result<(), OperatorError> {
        if !matches!(self.output, FinalOutput::Collecting) {
            return Err(OperatorError::invalid_row(
                "a batch job got rows after the end of its input; submit it again without its earlier state",
            ));
        }
        self.inner.on_rows(input, rows, &mut DiscardedResults)
    }

    fn on_watermark(&mut self, watermark_ms: i64) -> Result<(), OperatorError> {
        if watermark_ms == END_WATERMARK && matches!(self.output, FinalOutput::Collecting) {
            self.output = FinalOutput::Due;
        }
        self.inner.on_watermark(watermark_ms)
    }

    fn on_clock(&mut self, now_ms: u64) -> Result<Option<Duration>, OperatorError> {
        self.inner.on_clock(now_ms)
    }

    fn has_more(&self) -> bool {
        self.inner.has_more() || self.is_emitting()
    }

    fn drain(&mut self, out: &mut dyn Collector) -> Result<(), OperatorError> {
        if self.inner.has_more() {
            return self.inner.drain(&mut DiscardedResults);
        }
        let (mut scan, reads_restored) = match std::mem::replace(&mut self.output, FinalOutput::Done) {
            FinalOutput::Due => (
                Box::new(self.inner.groups.scan()?),
                self.inner.groups.is_loading(),
            ),
            FinalOutput::Scanning { scan, reads_restored } => (scan, reads_restored),
            idle => {
                self.output = idle;
                return Ok(());
            }
        };
        self.delete_emitted(EMITTED_BYTES_MAX)?;
        let rows = self.next_groups(&mut scan)?;
        if !scan.is_done() {
            self.output = FinalOutput::Scanning { scan, reads_restored };
        }
        rows.map_or(Ok(()), |rows| out.emit(rows))
    }

    fn flush(&mut self) {
        self.inner.flush();
    }

    fn on_notice(&mut self, notice: TaskNotice<'_>) -> Result<(), OperatorError> {
        self.inner.on_notice(notice)
    }

    fn before_capture(&mut self) -> Result<Vec<u8>, StateError> {
        self.delete_emitted(0)?;
        if let FinalOutput::Scanning {
            reads_restored: true, ..
        } = self.output
        {
            self.output = FinalOutput::Due;
        }
        Ok(Vec::new())
    }

    /// The output begins only when the inputs end again.
    fn after_restore(&mut self, _: i64, reached: &BTreeMap<u32, i64>) -> Result<(), OperatorError> {
        self.inner.after_restore(NO_WATERMARK, reached)
    }
}
