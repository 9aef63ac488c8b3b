//! Windows that are kept key by key, in a table: sessions, whose bounds follow from a key's rows, and all windows over an
//! input with retractions, which panes cannot do. A window is emitted as its aggregates, or as its rows.
//!
//! As in Flink, a row is late for sessions if its own would have ended and it touches none that is open. A row that is
//! retracted leaves its session's bounds as they are. In processing time a retraction counts in the window in which it arrives,
//! whichever has its row, so counts and sums may be negative.
//!
//! ```
//! # use holdfast_worker::testing::Example;
//! let mut visits = Example::of(
//!     "SELECT k, window_start, window_end, SUM(v)
//!      FROM TABLE(SESSION(TABLE timed PARTITION BY k, DESCRIPTOR(ts), INTERVAL '10' SECOND))
//!      GROUP BY k, window_start, window_end",
//! );
//! assert_eq!(visits.rows("1 5 3, 2 1 4, 1 2 8"), "");
//! assert_eq!(visits.rows("2 1 19"), "+I 1 3 18 7, +I 2 4 14 1");
//! ```

use super::assign::clock_times;
use super::bounds::WindowBounds;
use super::clock::WindowClock;
use super::key_windows::{KeyWindows, OpenWindow};
use crate::aggregates::{
    AggregateArgument, AggregateCall, Direction, ResultBuilder, RetractableAccumulator, can_retract,
};
use crate::keys::canonical::{KeyBatch, KeyDecoder};
use crate::keys::row::{BATCH_BYTES_MAX, RowDecoder, RowEncoder};
use crate::operators::conversions::{AggregateConversions, RowConversion};
use crate::operators::time::from_millis;
use crate::operators::unknown_retractions::UnknownRetractions;
use crate::operators::{Collector, Operator, OperatorError, RuntimeProperties, batch_of};
use crate::state::bytes::{StateReader, StateWriter};
use crate::state::table::{EntryIndex, SmallBytes, StateTable};
use crate::state::{KeyedState, StateBackend, StateError};
use arrow::array::ArrayRef;
use arrow::datatypes::{Schema, SchemaRef};
use arrow::record_batch::RecordBatch;
use holdfast_common::features::FIRST_LEVEL;
use holdfast_common::limits::BATCH_ROWS;
use holdfast_dataflow::operator::{SessionAssignSpec, WindowAggregateSpec, WindowKind, WindowOutput};
use holdfast_dataflow::rows::RowBatch;
use holdfast_dataflow::zone::Zone;
use std::collections::BTreeMap;
use std::collections::VecDeque;
use std::time::Duration;

/// The operator of a [`SessionAssignSpec`], and of a [`WindowAggregateSpec`] that has no panes.
pub struct KeyedWindows {
    spec: WindowAggregateSpec,
    shape: WindowShape,
    plans: Vec<AggregateCall>,
    key_decoder: KeyDecoder,
    /// Where windows are emitted as their rows, whose columns precede the spec's output.
    row_decoder: Option<RowDecoder>,
    schema: SchemaRef,
    table: StateTable<KeyWindows>,
    time: WindowClock,
    keys: KeyBatch,
    /// Windows that have ended, with their keys, and how many bytes of the first one's rows have come out.
    ended: VecDeque<(SmallBytes, OpenWindow)>,
    emitted_bytes: usize,
    late_rows: u64,
    unknown: UnknownRetractions,
}

#[derive(Clone, Copy)]
enum WindowShape {
    /// With this gap. Bounds are instants, so that a gap is as long where clocks are turned.
    Sessions(i64),
    /// Bounds are on the clocks of the zone.
    Fixed(WindowBounds),
}

impl WindowShape {
    /// The watermark that closes a window, which is the time of its result.
    fn due_ms(self, end_ms: i64) -> i64 {
        match self {
            Self::Sessions(_) => end_ms.saturating_sub(1),
            Self::Fixed(windows) => windows.rowtime(end_ms),
        }
    }
}

/// A batch on its way into windows.
struct IncomingBatch<'a> {
    rows: &'a RowBatch,
    arguments: Vec<AggregateArgument>,
    encoder: Option<RowEncoder>,
    scratch: Vec<u8>,
}

impl IncomingBatch<'_> {
    /// Whether a retracted row may be in a window.
    fn may_be_in(&mut self, row: usize, window: &mut OpenWindow) -> bool {
        can_retract(
            window.count,
            &mut window.running,
            &self.arguments,
            row,
            &mut self.scratch,
        )
    }

    /// Adds a row to a window, or takes it back.
    fn apply(
        &mut self,
        row: usize,
        window: &mut OpenWindow,
        plans: &[AggregateCall],
    ) -> Result<(), StateError> {
        let adds = self.rows.kind(row).is_accumulate();
        window.count += if adds { 1 } else { -1 };
        for ((running, plan), argument) in window.running.iter_mut().zip(plans).zip(&self.arguments) {
            running.apply(plan, argument, row, Direction::of(adds), &mut self.scratch)?;
        }
        if let Some(encoder) = &self.encoder {
            self.scratch.clear();
            encoder.put(row, &mut self.scratch);
            let mut out = StateWriter {
                out: std::mem::take(&mut window.rows),
            };
            out.bytes(&self.scratch);
            window.rows = out.out;
        }
        Ok(())
    }
}

/// The aggregates of windows that are kept key by key.
pub(super) fn aggregate_calls(
    spec: &WindowAggregateSpec,
    input: &Schema,
    feature_level: u32,
) -> Result<Vec<AggregateCall>, OperatorError> {
    let mut calls = Vec::with_capacity(spec.aggregates.len());
    for call in &spec.aggregates {
        let call = AggregateCall::new(call, input)?.retracting(spec.retracts, feature_level);
        calls.push(call.signed(spec.retracts && spec.processing_time));
    }
    Ok(calls)
}

impl KeyedWindows {
    /// Emits the aggregates of each window.
    pub(in crate::operators) fn aggregating(
        spec: &WindowAggregateSpec,
        input: &Schema,
        schema: SchemaRef,
        backend: &StateBackend,
        feature_level: u32,
        unknown: UnknownRetractions,
    ) -> Result<Self, OperatorError> {
        let plans = aggregate_calls(spec, input, feature_level)?;
        let conversions = AggregateConversions::new(&backend.history, &plans, spec.retracts)?;
        let convert = move |key: &mut KeyWindows, version| key.convert_aggregates(&conversions, version);
        Ok(Self {
            shape: match spec.kind {
                WindowKind::Session { gap_ms } => WindowShape::Sessions(gap_ms),
                kind => WindowShape::Fixed(WindowBounds::new(kind)?.in_zone(spec.zone)),
            },
            plans,
            key_decoder: KeyDecoder::new(spec.keys.iter().map(|key| input.field(*key).data_type().clone()))?,
            row_decoder: None,
            schema,
            table: StateTable::new("key windows", backend, None)?.converting(convert)?,
            time: WindowClock::new(spec.processing_time, backend.groups),
            keys: KeyBatch::default(),
            ended: VecDeque::new(),
            emitted_bytes: 0,
            late_rows: 0,
            unknown,
            spec: spec.clone(),
        })
    }

    /// Emits the rows of each session with its bounds.
    pub(in crate::operators) fn assigning(
        spec: &SessionAssignSpec,
        input: &Schema,
        schema: SchemaRef,
        backend: &StateBackend,
        unknown: UnknownRetractions,
    ) -> Result<Self, OperatorError> {
        let bounds = WindowAggregateSpec {
            kind: WindowKind::Session { gap_ms: spec.gap_ms },
            zone: spec.zone,
            time_column: spec.time_column,
            processing_time: spec.processing_time,
            retracts: false,
            keys: spec.keys.clone(),
            aggregates: Vec::new(),
            output: vec![WindowOutput::Start, WindowOutput::End, WindowOutput::Time],
        };
        let windows = Self::aggregating(&bounds, input, schema, backend, FIRST_LEVEL, unknown)?;
        let conversions = RowConversion::all(&backend.history, 0)?;
        let convert = move |key: &mut KeyWindows, version: usize| key.convert_rows(&conversions[version]);
        Ok(Self {
            row_decoder: Some(RowDecoder::new(input.fields())?),
            table: windows.table.converting(convert)?,
            ..windows
        })
    }

    /// Puts a row into its windows that are open at `watermark_ms`. Returns whether there are any.
    fn assign_windows(
        &mut self,
        slot: EntryIndex,
        (row, time_ms): (usize, i64),
        watermark_ms: i64,
        batch: &mut IncomingBatch<'_>,
    ) -> Result<bool, StateError> {
        let (plans, retracts) = (&self.plans, self.spec.retracts);
        let new = |start_ms, end_ms| OpenWindow {
            start_ms,
            end_ms,
            running: plans
                .iter()
                .map(|plan| RetractableAccumulator::new(plan, retracts))
                .collect(),
            ..OpenWindow::default()
        };
        let key = self.table.get_mut(slot);
        let needs_its_row = !batch.rows.kind(row).is_accumulate() && !self.spec.processing_time;
        match self.shape {
            WindowShape::Sessions(gap_ms) => {
                let end_ms = time_ms.saturating_add(gap_ms);
                let (touched, due_ms) = (key.touched(time_ms, end_ms), self.shape.due_ms(end_ms));
                if touched.is_empty() && due_ms <= watermark_ms {
                    return Ok(false);
                }
                if needs_its_row {
                    // A session that has the row spans the row's own, and so is the only one that this touches.
                    let session = key.open.get_mut(touched.start);
                    let session = session.filter(|open| open.start_ms <= time_ms && end_ms <= open.end_ms);
                    match session.and_then(|open| batch.may_be_in(row, open).then_some(open)) {
                        Some(session) => batch.apply(row, session, plans)?,
                        None => self.unknown.count(),
                    }
                    return Ok(true);
                }
                if touched.is_empty() {
                    key.insert(touched.start, new(time_ms, end_ms), due_ms);
                }
                key.merge(touched.clone(), plans)?;
                if let Some(session) = key.open.get_mut(touched.start) {
                    (session.start_ms, session.end_ms) =
                        (session.start_ms.min(time_ms), session.end_ms.max(end_ms));
                    batch.apply(row, session, plans)?;
                }
                Ok(true)
            }
            WindowShape::Fixed(windows) => {
                let next = |closed| windows.next_end(windows.pane_of(time_ms), closed);
                let first = next(windows.closed_end(watermark_ms));
                let ends = || std::iter::successors(first, |end_ms| next(Some(*end_ms)));
                if needs_its_row
                    && !ends().all(|end_ms| {
                        key.ending_at(end_ms)
                            .is_some_and(|open| batch.may_be_in(row, open))
                    })
                {
                    self.unknown.count();
                    return Ok(true);
                }
                for end_ms in ends() {
                    let at = key.open.partition_point(|open| open.end_ms < end_ms);
                    if key.open.get(at).is_none_or(|open| open.end_ms != end_ms) {
                        key.insert(
                            at,
                            new(windows.start_of(end_ms), end_ms),
                            self.shape.due_ms(end_ms),
                        );
                    }
                    if let Some(window) = key.open.get_mut(at) {
                        batch.apply(row, window, plans)?;
                    }
                }
                Ok(first.is_some())
            }
        }
    }

    /// Takes the windows that have ended out of some keys.
    fn take_ended(&mut self) -> Result<(), StateError> {
        let (shape, watermark_ms) = (self.shape, self.time.watermark_ms);
        for slot in self.table.load_due(watermark_ms)? {
            let name = SmallBytes::from_slice(self.table.key(slot));
            let key = self.table.get_mut(slot);
            let count = key
                .open
                .partition_point(|open| shape.due_ms(open.end_ms) <= watermark_ms);
            let filled = (0..count)
                .map(|_| key.open.remove(0))
                .filter(|open| open.count != 0);
            self.ended.extend(filled.map(|open| (name.clone(), open)));
            key.due_ms = key.open.get(0).map_or(0, |open| shape.due_ms(open.end_ms));
        }
        self.table.end_batch()
    }

    /// A batch of the rows of ended windows.
    fn next_rows(&mut self, decoder: &mut RowDecoder) -> Result<RecordBatch, OperatorError> {
        let mut bounds = Vec::new();
        while let Some((_, window)) = self.ended.front().filter(|_| !decoder.is_full()) {
            let mut from = StateReader::new(&window.rows[self.emitted_bytes..]);
            decoder.push(from.bytes()?)?;
            bounds.push((window.start_ms, window.end_ms));
            self.emitted_bytes = window.rows.len() - from.remaining();
            if from.remaining() == 0 {
                self.ended.pop_front();
                self.emitted_bytes = 0;
            }
        }
        self.batch(decoder.finish()?, &bounds, &[], &[])
    }

    /// A batch of the results of ended windows.
    fn next_results(&mut self) -> Result<RecordBatch, OperatorError> {
        let mut results: Vec<_> = self.plans.iter().map(ResultBuilder::new).collect();
        let (mut ended, mut key_bytes) = (Vec::new(), 0);
        while ended.len() < BATCH_ROWS
            && key_bytes + results.iter().map(ResultBuilder::bytes).sum::<usize>() < BATCH_BYTES_MAX
            && let Some((key, window)) = self.ended.pop_front()
        {
            if window.running.len() != results.len() {
                return Err(OperatorError::invalid_plan(
                    "a window's state does not match the operator's aggregates".to_owned(),
                ));
            }
            let mut pairs = results.iter_mut().zip(&window.running);
            pairs.try_for_each(|(column, running)| column.push(running))?;
            key_bytes += key.len();
            ended.push((key, window));
        }
        let results = results
            .into_iter()
            .map(ResultBuilder::finish)
            .collect::<Result<Vec<_>, _>>()?;
        let keys = self.key_decoder.decode(ended.iter().map(|(key, _)| &key[..]))?;
        let bounds: Vec<_> = ended
            .iter()
            .map(|(_, open)| (open.start_ms, open.end_ms))
            .collect();
        self.batch(Vec::new(), &bounds, &keys, &results)
    }

    /// `columns`, then the spec's output.
    fn batch(
        &self,
        mut columns: Vec<ArrayRef>,
        bounds: &[(i64, i64)],
        keys: &[ArrayRef],
        results: &[ArrayRef],
    ) -> Result<RecordBatch, OperatorError> {
        let shown = |bound_ms| match self.shape {
            WindowShape::Sessions(_) => self.spec.zone.to_local_ms(bound_ms),
            WindowShape::Fixed(_) => bound_ms,
        };
        for (output, field) in self
            .spec
            .output
            .iter()
            .zip(self.schema.fields().iter().skip(columns.len()))
        {
            let times = |of: &dyn Fn(&(i64, i64)) -> i64| {
                from_millis(&bounds.iter().map(of).collect::<Vec<_>>(), field.data_type())
            };
            let missing =
                || OperatorError::invalid_plan(format!("there is no column for '{}'", field.name()));
            columns.push(match *output {
                WindowOutput::Key(key) => keys.get(key).cloned().ok_or_else(missing)?,
                WindowOutput::Start => times(&|(start_ms, _)| shown(*start_ms))?,
                WindowOutput::End => times(&|(_, end_ms)| shown(*end_ms))?,
                WindowOutput::Time => times(&|(_, end_ms)| self.shape.due_ms(*end_ms))?,
                WindowOutput::Aggregate(call) => results.get(call).cloned().ok_or_else(missing)?,
            });
        }
        batch_of(&self.schema, columns, bounds.len())
    }
}

impl Operator for KeyedWindows {
    fn properties(&self) -> RuntimeProperties {
        RuntimeProperties {
            processing_time: self.time.processing_time(),
            reached_ms: Some(self.time.watermark_ms),
            can_pause: false,
            is_buffering: false,
        }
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
        let zone = match self.shape {
            WindowShape::Sessions(_) => Zone::UTC,
            WindowShape::Fixed(windows) => windows.zone,
        };
        let times = match self.time.clock_ms {
            Some(clock_ms) => vec![zone.to_local_ms(clock_ms); rows.len()].into(),
            None => clock_times(&rows.batch, self.spec.time_column, zone)?,
        };
        let arguments = self.plans.iter().map(|plan| plan.argument(&rows.batch));
        let encoder = self
            .row_decoder
            .as_ref()
            .map(|_| RowEncoder::new(rows.batch.columns()));
        let mut batch = IncomingBatch {
            rows: &rows,
            arguments: arguments.collect::<Result<_, _>>()?,
            encoder: encoder.transpose()?,
            scratch: Vec::new(),
        };
        // Key groups ahead matter to rows alone: their windows that had ended are no longer in the table.
        self.time.ahead.advance(self.time.watermark_ms);
        self.keys.fill(&rows.batch, &self.spec.keys)?;
        for (row, slot) in self.table.load(&self.keys)?.into_iter().enumerate() {
            let mut watermark_ms = self.time.watermark_ms;
            if !self.time.ahead.is_empty() {
                watermark_ms = watermark_ms.max(self.time.ahead_of(self.keys.hashes[row]));
            }
            let is_placed = self.assign_windows(slot, (row, times[row]), watermark_ms, &mut batch)?;
            self.late_rows += u64::from(!is_placed);
        }
        self.unknown.report();
        Ok(self.table.end_batch()?)
    }

    fn on_watermark(&mut self, watermark_ms: i64) -> Result<(), OperatorError> {
        self.time.on_watermark(watermark_ms);
        Ok(())
    }

    fn on_clock(&mut self, now_ms: u64) -> Result<Option<Duration>, OperatorError> {
        self.time.on_clock(now_ms);
        Ok(self.time.wait(|| self.table.next_due_ms()))
    }

    fn has_more(&self) -> bool {
        !self.ended.is_empty() || self.table.is_due(self.time.watermark_ms)
    }

    fn drain(&mut self, out: &mut dyn Collector) -> Result<(), OperatorError> {
        if self.ended.is_empty() {
            self.take_ended()?;
        }
        if self.ended.is_empty() {
            return Ok(());
        }
        let Some(mut decoder) = self.row_decoder.take() else {
            return out.emit(self.next_results()?.into());
        };
        let batch = self.next_rows(&mut decoder);
        self.row_decoder = Some(decoder);
        out.emit(batch?.into())
    }

    fn before_capture(&mut self) -> Result<Vec<u8>, StateError> {
        Ok(self.time.ahead.encode())
    }

    fn after_restore(
        &mut self,
        watermark_ms: i64,
        reached: &BTreeMap<u32, i64>,
    ) -> Result<(), OperatorError> {
        self.time.restore(watermark_ms, reached);
        Ok(())
    }

    fn take_late_rows(&mut self) -> u64 {
        std::mem::take(&mut self.late_rows)
    }
}
