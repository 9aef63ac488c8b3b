//! The open windows of one key, as a state table stores them.

use crate::aggregates::{AggregateCall, RetractableAccumulator};
use crate::operators::conversions::{AggregateConversions, RowConversion};
use crate::state::StateError;
use crate::state::bytes::{StateReader, StateWriter};
use crate::state::table::StateValue;
use crate::state::values::sorted::CountedTree;
use std::ops::Range;

/// Windows of a key whose memory is added up; that of more is extrapolated, since it is asked for after every batch.
const WINDOWS_MEASURED: usize = 64;
/// Bytes of rows up to which a session is copied to keep the rows of merged sessions in order.
const ORDERED_BYTES_MAX: usize = 4096;

/// One window of one key.
#[derive(Clone, Default)]
pub struct OpenWindow {
    pub start_ms: i64,
    pub end_ms: i64,
    /// How many rows it has.
    pub count: i64,
    /// One for each aggregate.
    pub running: Box<[RetractableAccumulator]>,
    /// Its rows, where nothing is aggregated: the length and the bytes of each.
    pub rows: Vec<u8>,
}

/// The state of one key.
#[derive(Clone, Default)]
pub struct KeyWindows {
    /// In the order of their ends.
    pub open: CountedTree<OpenWindow>,
    /// Not after the first one is due. It stays when a session grows, or every batch would set a timer.
    pub due_ms: i64,
}

impl KeyWindows {
    /// The sessions that a span overlaps or touches, as Flink's `TimeWindow.intersects` has it.
    pub fn touched(&self, start_ms: i64, end_ms: i64) -> Range<usize> {
        let first = self.open.partition_point(|open| open.end_ms < start_ms);
        first
            ..self
                .open
                .partition_point(|open| open.start_ms <= end_ms)
                .max(first)
    }

    /// The window with this end.
    pub fn ending_at(&mut self, end_ms: i64) -> Option<&mut OpenWindow> {
        let at = self.open.partition_point(|open| open.end_ms < end_ms);
        self.open.get_mut(at).filter(|open| open.end_ms == end_ms)
    }

    /// Merges several sessions into the first.
    ///
    /// # Errors
    /// If the state is of another kind than the plans.
    pub fn merge(&mut self, sessions: Range<usize>, plans: &[AggregateCall]) -> Result<(), StateError> {
        for _ in 1..sessions.len() {
            let mut later = self.open.remove(sessions.start + 1);
            let Some(first) = self.open.get_mut(sessions.start) else {
                break;
            };
            (first.end_ms, first.count) = (later.end_ms, first.count + later.count);
            // Small sessions may join a large one many times.
            if later.rows.len() > first.rows.len().max(ORDERED_BYTES_MAX) {
                std::mem::swap(&mut first.rows, &mut later.rows);
            }
            first.rows.extend_from_slice(&later.rows);
            for ((mine, theirs), plan) in first.running.iter_mut().zip(later.running).zip(plans) {
                mine.merge(plan, theirs)?;
            }
        }
        Ok(())
    }

    fn convert_each(
        &mut self,
        mut convert: impl FnMut(&mut OpenWindow) -> Result<(), StateError>,
    ) -> Result<(), StateError> {
        (0..self.open.len()).try_for_each(|at| self.open.get_mut(at).map_or(Ok(()), &mut convert))
    }

    /// Gives the windows the aggregates of the current layout.
    pub fn convert_aggregates(
        &mut self,
        conversions: &AggregateConversions,
        version: usize,
    ) -> Result<(), StateError> {
        self.convert_each(|open| conversions.convert(&mut open.running, version))
    }

    /// Gives their rows its columns.
    pub fn convert_rows(&mut self, conversion: &RowConversion) -> Result<(), StateError> {
        self.convert_each(|open| {
            let (mut from, mut converted) = (StateReader::new(&open.rows), StateWriter::default());
            while from.remaining() > 0 {
                converted.bytes(&conversion.convert(from.bytes()?)?);
            }
            open.rows = converted.out;
            Ok(())
        })
    }

    /// Puts in a window that is due at `due_ms`.
    pub fn insert(&mut self, at: usize, window: OpenWindow, due_ms: i64) {
        self.due_ms = if self.open.is_empty() {
            due_ms
        } else {
            self.due_ms.min(due_ms)
        };
        self.open.insert(at, window);
    }
}

impl StateValue for KeyWindows {
    fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    fn heap_bytes(&self) -> usize {
        let bytes = |open: &OpenWindow| {
            let running = open
                .running
                .iter()
                .map(|running| size_of::<RetractableAccumulator>() + running.heap_bytes());
            size_of::<OpenWindow>() + open.rows.capacity() + running.sum::<usize>()
        };
        let stride = self.open.len().div_ceil(WINDOWS_MEASURED).max(1);
        let measured = (0..self.open.len())
            .step_by(stride)
            .filter_map(|at| self.open.get(at));
        stride * measured.map(bytes).sum::<usize>()
    }

    fn due_ms(&self) -> Option<i64> {
        (!self.open.is_empty()).then_some(self.due_ms)
    }

    fn encode(&self, out: &mut StateWriter) {
        out.i64(self.due_ms);
        for open in self.open.iter() {
            [open.start_ms, open.end_ms, open.count]
                .into_iter()
                .for_each(|number| out.i64(number));
            out.u32(open.running.len() as u32);
            open.running.iter().for_each(|running| running.encode(out));
            out.bytes(&open.rows);
        }
    }

    fn decode(from: &mut StateReader<'_>) -> Result<Self, StateError> {
        let (due_ms, mut open) = (from.i64()?, CountedTree::default());
        while from.remaining() > 0 {
            open.push(OpenWindow {
                start_ms: from.i64()?,
                end_ms: from.i64()?,
                count: from.i64()?,
                running: (0..from.u32()?)
                    .map(|_| RetractableAccumulator::decode(from))
                    .collect::<Result<_, _>>()?,
                rows: from.bytes()?.to_vec(),
            });
        }
        Ok(Self { open, due_ms })
    }
}
