//! `ORDER BY` a time attribute. A row waits until the watermark reaches it. As in Flink, one behind the watermark is late only if
//! a later row was emitted already.
//!
//! ```
//! # use holdfast_worker::testing::Example;
//! let mut sorted = Example::of("SELECT v FROM timed ORDER BY ts, v DESC");
//! assert_eq!(sorted.rows("1 1 10, 1 2 10, 1 3 11"), "+I 2, +I 1, +I 3");
//! ```

use crate::keys::canonical::KeyBatch;
use crate::keys::order::OrderEncoder;
use crate::keys::row::{RowDecoder, RowEncoder};
use crate::operators::conversions::RowConversion;
use crate::operators::registry::OperatorContext;
use crate::operators::time::{is_behind_emitted, times_ms};
use crate::operators::unsent::UnsentRows;
use crate::operators::{
    Collector, LateRows, NO_WATERMARK, Operator, OperatorError, RuntimeProperties, batch_of,
};
use crate::state::bytes::{StateReader, StateWriter};
use crate::state::table::{EntryIndex, StateTable, StateValue};
use crate::state::values::queues::TimeOrderedRows;
use crate::state::{KeyedState, StateError};
use arrow::datatypes::SchemaRef;
use holdfast_common::keys::i64_field;
use holdfast_dataflow::operator::TemporalSortSpec;
use holdfast_dataflow::rows::RowBatch;

/// The table's name in checkpoints.
pub(super) const TABLE: &str = "waiting";
/// Rows are stored by slices of time, so that a checkpoint writes only those that have got rows. Keys depend on this length.
const SLICE_MS: i64 = 1000;

/// The operator of a [`TemporalSortSpec`].
pub(super) struct TemporalSort {
    spec: TemporalSortSpec,
    schema: SchemaRef,
    table: StateTable<TimeSlice>,
    decoder: RowDecoder,
    unsent: UnsentRows,
    watermark_ms: i64,
    late_rows: LateRows,
}

/// The state of one key, which is the number of a slice or empty.
#[derive(Clone, Default)]
pub(super) struct TimeSlice {
    /// The prefix of each sorts it among those of its time.
    pub pending: TimeOrderedRows,
    /// Under the empty key: the time of the last row that was emitted.
    emitted_ms: Option<i64>,
}

impl TimeSlice {
    pub fn convert(&mut self, conversion: &RowConversion) -> Result<(), StateError> {
        self.pending.convert(|row| conversion.convert(row))
    }
}

impl TemporalSort {
    pub fn new(spec: &TemporalSortSpec, context: &OperatorContext<'_>) -> Result<Self, OperatorError> {
        let conversions = RowConversion::all(&context.backend.history, 0)?;
        let convert = move |slice: &mut TimeSlice, version: usize| slice.convert(&conversions[version]);
        Ok(Self {
            spec: spec.clone(),
            schema: context.output.clone(),
            table: StateTable::new(TABLE, context.backend, None)?.converting(convert)?,
            decoder: RowDecoder::new(context.output.fields())?,
            unsent: UnsentRows::default(),
            watermark_ms: NO_WATERMARK,
            late_rows: LateRows::default(),
        })
    }

    fn load_progress(&mut self) -> Result<EntryIndex, StateError> {
        let mut keys = KeyBatch::default();
        keys.push(&[]);
        Ok(self.table.load(&keys)?[0])
    }

    /// Some of the rows that are due, in their order.
    fn due_rows(&mut self) -> Result<RowBatch, OperatorError> {
        let (mut peers, mut emitted_ms) = (Vec::new(), None);
        for slot in self.table.load_due(self.watermark_ms)? {
            if self.decoder.is_full() {
                break;
            }
            let pending = &mut self.table.get_mut(slot).pending;
            while let Some(time_ms) = pending.first_ms()
                && time_ms <= self.watermark_ms
                && !self.decoder.is_full()
            {
                peers.extend(std::iter::from_fn(|| pending.pop_at(time_ms)));
                peers.sort_by_key(|row| pending.get(*row).0);
                peers
                    .drain(..)
                    .try_for_each(|row| self.decoder.push(pending.get(row).1))?;
                emitted_ms = Some(time_ms);
            }
        }
        if emitted_ms.is_some() {
            let progress = self.load_progress()?;
            self.table.get_mut(progress).emitted_ms = emitted_ms;
        }
        self.table.end_batch()?;
        let rows = self.decoder.rows();
        Ok(batch_of(&self.schema, self.decoder.finish()?, rows)?.into())
    }
}

impl Operator for TemporalSort {
    fn properties(&self) -> RuntimeProperties {
        RuntimeProperties::PLAIN
    }

    fn state(&mut self) -> Option<&mut dyn KeyedState> {
        Some(&mut self.table)
    }

    fn on_rows(
        &mut self,
        _input: usize,
        rows: RowBatch,
        _out: &mut dyn Collector,
    ) -> Result<(), OperatorError> {
        let times = times_ms(&rows.batch, self.spec.time_column)?;
        let order = OrderEncoder::new(&self.spec.order, &rows.batch)?;
        let values = RowEncoder::new(rows.batch.columns())?;
        let progress = self.load_progress()?;
        let emitted_ms = self.table.get(progress).emitted_ms;
        let mut keys = KeyBatch::default();
        times
            .iter()
            .for_each(|time_ms| keys.push(&i64_field(time_ms.div_euclid(SLICE_MS))));
        for (row, slot) in self.table.load(&keys)?.into_iter().enumerate() {
            if is_behind_emitted(times[row], emitted_ms, self.watermark_ms) {
                self.late_rows
                    .add(&rows, row, times[row].saturating_add(1), self.watermark_ms);
                continue;
            }
            let pending = &mut self.table.get_mut(slot).pending;
            pending.push(times[row], |out| order.put(row, out), |out| values.put(row, out));
            if times[row] <= self.watermark_ms {
                pending.wait_for_advance(self.watermark_ms);
            }
        }
        Ok(self.table.end_batch()?)
    }

    fn on_watermark(&mut self, watermark_ms: i64) -> Result<(), OperatorError> {
        self.watermark_ms = self.watermark_ms.max(watermark_ms);
        Ok(())
    }

    fn has_more(&self) -> bool {
        !self.unsent.is_empty() || self.table.is_due(self.watermark_ms)
    }

    fn drain(&mut self, out: &mut dyn Collector) -> Result<(), OperatorError> {
        if self.unsent.is_empty() {
            self.unsent = UnsentRows::new(self.due_rows()?);
        }
        self.unsent.emit(out)
    }

    fn late_rows(&mut self) -> Option<&mut LateRows> {
        Some(&mut self.late_rows)
    }
}

impl StateValue for TimeSlice {
    fn is_empty(&self) -> bool {
        self.pending.is_empty() && self.emitted_ms.is_none()
    }

    fn heap_bytes(&self) -> usize {
        self.pending.heap_bytes()
    }

    fn due_ms(&self) -> Option<i64> {
        self.pending.due_ms()
    }

    fn encode(&self, out: &mut StateWriter) {
        out.time(self.emitted_ms);
        self.pending.encode(out);
    }

    fn decode(from: &mut StateReader<'_>) -> Result<Self, StateError> {
        Ok(Self {
            emitted_ms: from.time()?,
            pending: TimeOrderedRows::decode(from)?,
        })
    }
}
