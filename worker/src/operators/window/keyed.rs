//! Windows that are kept key by key, in a table: sessions, whose bounds follow from a key's rows, and all windows that columnar
//! panes cannot do, because their input has retractions or their aggregates are user-defined. A window is emitted as its
//! aggregates, or as its rows.
//!
//! With user-defined functions the operator works in [steps](crate::operators::user_aggregate), and `HOP` and `CUMULATE` keep
//! [panes](super::key_panes) if all functions have `merge`. A window that was opened without panes, as by release 0.4.0, keeps
//! its own aggregates until it fires.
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

use super::bounds::WindowBounds;
use super::clock::WindowClock;
use super::key_panes::PaneMerging;
use super::key_windows::{KeyWindows, OpenWindow};
use super::user_windows::UserWindows;
use crate::aggregates::AggregateCall;
use crate::keys::canonical::{KeyBatch, KeyDecoder};
use crate::keys::row::{BATCH_BYTES_MAX, RowDecoder, RowEncoder};
use crate::operators::conversions::{AggregateConversions, RowConversion};
use crate::operators::registry::OperatorContext;
use crate::operators::time::from_millis;
use crate::operators::unknown_retractions::UnknownRetractions;
use crate::operators::user_aggregate::{GroupPlace, MixedInput, MixedResults, UserCalls};
use crate::operators::{
    Collector, LateRows, Operator, OperatorError, OperatorPoll, RuntimeProperties, batch_of, maintain,
};
use crate::state::bytes::{StateReader, StateWriter};
use crate::state::table::{EntryIndex, StateTable, StateValue};
use crate::state::{KeyedState, StateBackend, StateError};
use arrow::array::ArrayRef;
use arrow::datatypes::{Schema, SchemaRef};
use arrow::record_batch::RecordBatch;
use holdfast_common::limits::BATCH_ROWS;
use holdfast_dataflow::operator::{
    SessionAssignSpec, UserAggregateSpec, WindowAggregateSpec, WindowKind, WindowOutput,
};
use holdfast_dataflow::rows::RowBatch;
use holdfast_dataflow::warnings::Warnings;
use holdfast_dataflow::zone::Zone;
use std::borrow::BorrowMut;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// The operator of a [`SessionAssignSpec`], of a [`WindowAggregateSpec`] that has no columnar panes, and of windows with
/// user-defined aggregates. `V` is the form in which a key is stored.
pub(in crate::operators) struct KeyedWindows<V: StateValue> {
    spec: WindowAggregateSpec,
    shape: WindowShape,
    plans: Arc<[AggregateCall]>,
    calls: UserCalls,
    /// `None` if each window has its own aggregates.
    merging: Option<PaneMerging>,
    /// Gets a warning if functions that may have `merge` go without panes.
    outdated: Option<Arc<Warnings>>,
    key_decoder: KeyDecoder,
    /// Where windows are emitted as their rows, whose columns precede the spec's output.
    row_decoder: Option<RowDecoder>,
    input: SchemaRef,
    schema: SchemaRef,
    table: StateTable<V>,
    time: WindowClock,
    keys: KeyBatch,
    /// Rows that no step has taken yet.
    arrived: VecDeque<RowBatch>,
    step: Option<WindowStep>,
    /// Sessions that have ended, and how many bytes of the first one's rows have come out.
    ended: VecDeque<OpenWindow>,
    emitted_bytes: usize,
    late_rows: LateRows,
    /// Rows that were accumulated more than once, since the last warning.
    repeated_rows: u64,
    unknown: UnknownRetractions,
}

/// A step that awaits its replies. The table's batch is open meanwhile.
#[derive(Default)]
struct WindowStep {
    /// The windows that it emits.
    rows: usize,
    /// Their columns before the results of the functions.
    columns: Vec<ArrayRef>,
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
    input: MixedInput<'a>,
    encoder: Option<RowEncoder>,
    scratch: Vec<u8>,
}

impl IncomingBatch<'_> {
    /// Whether a retracted row may be in a window.
    fn may_be_in(&mut self, row: usize, window: Option<&mut OpenWindow>) -> bool {
        window.is_some_and(|window| self.input.may_be_in(row, &mut window.aggregates))
    }

    /// Adds a row to a window or a pane, or retracts it.
    fn apply(
        &mut self,
        row: usize,
        place: GroupPlace,
        window: &mut OpenWindow,
        calls: &mut UserCalls,
    ) -> Result<(), StateError> {
        self.input.apply(row, place, &mut window.aggregates, calls)?;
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
) -> Result<Vec<AggregateCall>, OperatorError> {
    let mut calls = Vec::with_capacity(spec.aggregates.len());
    for call in &spec.aggregates {
        let call = AggregateCall::new(call, input)?.retracting(spec.retracts);
        calls.push(call.signed(spec.retracts && spec.processing_time));
    }
    Ok(calls)
}

impl KeyedWindows<UserWindows> {
    /// Emits the aggregates of each window, and then the results of the functions of `user`, which `calls` has opened.
    pub fn calling(
        spec: &WindowAggregateSpec,
        is_newest_first: bool,
        user: &UserAggregateSpec,
        calls: UserCalls,
        context: &OperatorContext<'_>,
    ) -> Result<Self, OperatorError> {
        let input = context.input(0)?;
        let plans = aggregate_calls(spec, input)?;
        // An update that changes an aggregate does not keep this state.
        let table = StateTable::new(UserWindows::TABLE, context.backend, None)?.converting(|_, _| Ok(()))?;
        let bounds = WindowBounds::new(spec.kind)?.in_zone(spec.zone);
        let may_merge = user.pane_ms().is_some();
        let has_panes = may_merge && user.knows_merge();
        let merging = PaneMerging {
            bounds,
            is_newest_first,
            retracts: spec.retracts,
        };
        let unknown = context.unknown_retractions(false);
        Ok(Self {
            calls,
            merging: has_panes.then_some(merging),
            outdated: may_merge.then(|| context.warnings.clone()),
            ..Self::new(
                spec,
                plans,
                input,
                context.output.clone(),
                table,
                context.backend,
                unknown,
            )?
        })
    }
}

impl KeyedWindows<KeyWindows> {
    /// Emits the aggregates of each window.
    pub(in crate::operators) fn aggregating(
        spec: &WindowAggregateSpec,
        input: &Schema,
        schema: SchemaRef,
        backend: &StateBackend,
        unknown: UnknownRetractions,
    ) -> Result<Self, OperatorError> {
        let plans = aggregate_calls(spec, input)?;
        let conversions = AggregateConversions::new(&backend.history, &plans, spec.retracts)?;
        let convert = move |key: &mut KeyWindows, version| key.convert_aggregates(&conversions, version);
        let table = StateTable::new("key windows", backend, None)?.converting(convert)?;
        Self::new(spec, plans, input, schema, table, backend, unknown)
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
        let windows = Self::aggregating(&bounds, input, schema, backend, unknown)?;
        let conversions = RowConversion::all(&backend.history, 0)?;
        let convert = move |key: &mut KeyWindows, version: usize| key.convert_rows(&conversions[version]);
        Ok(Self {
            row_decoder: Some(RowDecoder::new(input.fields())?),
            table: windows.table.converting(convert)?,
            ..windows
        })
    }
}

impl<V: StateValue + BorrowMut<KeyWindows>> KeyedWindows<V> {
    fn new(
        spec: &WindowAggregateSpec,
        plans: Vec<AggregateCall>,
        input: &Schema,
        schema: SchemaRef,
        table: StateTable<V>,
        backend: &StateBackend,
        unknown: UnknownRetractions,
    ) -> Result<Self, OperatorError> {
        Ok(Self {
            shape: match spec.kind {
                WindowKind::Session { gap_ms } => WindowShape::Sessions(gap_ms),
                kind => WindowShape::Fixed(WindowBounds::new(kind)?.in_zone(spec.zone)),
            },
            plans: plans.into(),
            calls: UserCalls::default(),
            merging: None,
            outdated: None,
            key_decoder: KeyDecoder::new(spec.keys.iter().map(|key| input.field(*key).data_type().clone()))?,
            row_decoder: None,
            input: Arc::new(input.clone()),
            schema,
            table,
            time: WindowClock::new(spec.processing_time, backend.groups),
            keys: KeyBatch::default(),
            arrived: VecDeque::new(),
            step: None,
            ended: VecDeque::new(),
            emitted_bytes: 0,
            late_rows: LateRows::default(),
            repeated_rows: 0,
            unknown,
            spec: spec.clone(),
        })
    }

    /// Begins a step that puts rows, or the first of them, into their open windows.
    fn accumulate(&mut self, rows: &RowBatch) -> Result<WindowStep, OperatorError> {
        let zone = match self.shape {
            WindowShape::Sessions(_) => Zone::UTC,
            WindowShape::Fixed(windows) => windows.zone,
        };
        let times = self.time.row_times(&rows.batch, self.spec.time_column, zone)?;
        let plans = self.plans.clone();
        let encoder = self
            .row_decoder
            .as_ref()
            .map(|_| RowEncoder::new(rows.batch.columns()));
        let mut batch = IncomingBatch {
            rows,
            input: MixedInput::new(rows, &plans, self.spec.retracts)?,
            encoder: encoder.transpose()?,
            scratch: Vec::new(),
        };
        // Key groups ahead matter to rows alone: their windows that had ended are no longer in the table.
        self.time.ahead.advance(self.time.watermark_ms);
        self.keys.fill(&rows.batch, &self.spec.keys)?;
        for (row, slot) in self.table.load(&self.keys)?.into_iter().enumerate() {
            if self.calls.is_window_step_full(false) && !self.has_room_for(slot) {
                self.arrived.push_front(rows.slice(row, rows.len() - row));
                break;
            }
            let watermark_ms = self.time.watermark_of(self.keys.hashes[row]);
            let at = (row, times[row]);
            let is_placed = match self.shape {
                WindowShape::Sessions(gap_ms) => {
                    self.assign_session(slot, at, gap_ms, watermark_ms, &mut batch)?
                }
                WindowShape::Fixed(windows) => {
                    self.assign_windows(slot, at, &windows, watermark_ms, &mut batch)?
                }
            };
            if !is_placed {
                let late_from_ms = match self.shape {
                    WindowShape::Sessions(gap_ms) => self.shape.due_ms(times[row].saturating_add(gap_ms)),
                    WindowShape::Fixed(windows) => windows.late_from_ms(times[row]),
                };
                self.late_rows.add(rows, row, late_from_ms, watermark_ms);
            }
        }
        self.unknown.report()?;
        self.report_repeated_rows();
        self.calls.send(&rows.batch)?;
        Ok(WindowStep::default())
    }

    /// Whether a full step accepts a row of this key, because it has the accumulators that the row most likely needs.
    fn has_room_for(&self, slot: EntryIndex) -> bool {
        let key: &KeyWindows = self.table.get(slot).borrow();
        let newest = key
            .panes
            .as_ref()
            .and_then(|key| key.panes.back())
            .or(key.open.last());
        let is_requested = newest.is_some_and(|window| window.aggregates.accumulators.is_requested());
        !self.calls.is_window_step_full(is_requested)
    }

    fn report_repeated_rows(&mut self) {
        let rows = std::mem::take(&mut self.repeated_rows);
        let Some(warnings) = self.outdated.as_ref().filter(|_| rows > 0) else {
            return;
        };
        let remedy = match self.merging {
            Some(_) => "This ends when the windows that were open before the job had panes have fired",
            None => "Update the job with its script",
        };
        let what =
            "rows that a user-defined aggregate function has accumulated once for each of their windows";
        let cause = || {
            format!("the result is wrong if the function remembers rows outside its accumulator. {remedy}")
        };
        warnings.report(what, rows, cause);
    }

    /// Puts a row into its session. Returns whether that is open at `watermark_ms`.
    fn assign_session(
        &mut self,
        slot: EntryIndex,
        (row, time_ms): (usize, i64),
        gap_ms: i64,
        watermark_ms: i64,
        batch: &mut IncomingBatch<'_>,
    ) -> Result<bool, StateError> {
        let key: &mut KeyWindows = self.table.get_mut(slot).borrow_mut();
        let end_ms = time_ms.saturating_add(gap_ms);
        let (touched, due_ms) = (key.touched(time_ms, end_ms), self.shape.due_ms(end_ms));
        if touched.is_empty() && due_ms <= watermark_ms {
            return Ok(false);
        }
        if !batch.rows.kind(row).is_accumulate() && !self.spec.processing_time {
            // A session that has the row spans the row's own, and so is the only one that this touches.
            let session = key.open.get_mut(touched.start);
            if !batch.may_be_in(
                row,
                session.filter(|open| open.start_ms <= time_ms && end_ms <= open.end_ms),
            ) {
                self.unknown.count();
                return Ok(true);
            }
        } else if touched.is_empty() {
            key.insert(touched.start, OpenWindow::new(time_ms, end_ms, due_ms));
        } else {
            key.merge(touched.clone(), &self.plans)?;
        }
        if let Some(session) = key.open.get_mut(touched.start) {
            session.start_ms = session.start_ms.min(time_ms);
            session.end_ms = session.end_ms.max(end_ms);
            batch.apply(row, GroupPlace::of(slot), session, &mut self.calls)?;
        }
        Ok(true)
    }

    /// Puts a row into its windows that are open at `watermark_ms`. Returns whether there are any.
    fn assign_windows(
        &mut self,
        slot: EntryIndex,
        (row, time_ms): (usize, i64),
        windows: &WindowBounds,
        watermark_ms: i64,
        batch: &mut IncomingBatch<'_>,
    ) -> Result<bool, StateError> {
        let pane_ms = windows.pane_of(time_ms);
        let Some(first_ms) = windows.next_end(pane_ms, windows.closed_end(watermark_ms)) else {
            return Ok(false);
        };
        let last_ms = windows.last_end(pane_ms);
        let count = 1 + last_ms
            .abs_diff(first_ms)
            .div_ceil(windows.slide_ms.unsigned_abs()) as usize;
        let key: &mut KeyWindows = self.table.get_mut(slot).borrow_mut();
        if key.panes.is_some() && self.merging.is_none() {
            return Err(merge_is_missing());
        }
        // Its windows that have aggregates of their own.
        let mut own = key.open.partition_point(|open| open.end_ms < first_ms)
            ..key.open.partition_point(|open| open.end_ms <= last_ms);
        let has_all = own.len() >= count;
        let merging = self.merging.filter(|_| !has_all);
        let target_ms = merging.map(|merging| merging.target_of(pane_ms, first_ms));
        if !batch.rows.kind(row).is_accumulate() && !self.spec.processing_time {
            let pane = key.panes.as_mut().zip(target_ms);
            let pane = pane.and_then(|(panes, start_ms)| panes.starting_at(start_ms));
            let is_in_pane = has_all || batch.may_be_in(row, pane);
            if !(is_in_pane && own.clone().all(|at| batch.may_be_in(row, key.open.get_mut(at)))) {
                self.unknown.count();
                return Ok(true);
            }
        }
        if let Some(start_ms) = target_ms {
            if key
                .panes
                .as_ref()
                .is_none_or(|panes| first_ms < panes.next_end_ms)
            {
                key.schedule(windows.rowtime(first_ms));
                key.panes.get_or_insert_default().next_end_ms = first_ms;
            }
            let pane = key.panes.get_or_insert_default().open(start_ms, windows);
            batch.apply(row, GroupPlace::of_pane(slot, start_ms), pane, &mut self.calls)?;
        } else if !has_all {
            own.end = own.start;
            for end_ms in
                std::iter::successors(Some(first_ms), |end_ms| windows.next_end(pane_ms, Some(*end_ms)))
            {
                if key.open.get(own.end).is_none_or(|open| open.end_ms != end_ms) {
                    let window = OpenWindow::new(windows.start_of(end_ms), end_ms, windows.rowtime(end_ms));
                    key.insert(own.end, window);
                }
                own.end += 1;
            }
        }
        self.repeated_rows += u64::from(own.len() + usize::from(target_ms.is_some()) > 1);
        for at in own {
            if let Some(window) = key.open.get_mut(at) {
                batch.apply(
                    row,
                    GroupPlace::of_window(slot, window.end_ms),
                    window,
                    &mut self.calls,
                )?;
            }
        }
        Ok(true)
    }

    /// Begins a step that emits some of the windows that have ended. Windows that are emitted as their rows go to `ended`.
    fn fire(&mut self) -> Result<WindowStep, OperatorError> {
        let (shape, watermark_ms) = (self.shape, self.time.watermark_ms);
        let plans = self.plans.clone();
        let mut results = MixedResults::new(&plans);
        let mut slots: Vec<EntryIndex> = Vec::new();
        let mut bounds = Vec::new();
        let mut key_bytes = 0;
        'keys: for slot in self.table.load_due(watermark_ms)? {
            loop {
                // A key that is still due is loaded again.
                if bounds.len() >= BATCH_ROWS
                    || key_bytes + results.bytes() >= BATCH_BYTES_MAX
                    || self.calls.is_window_step_full(false)
                {
                    break 'keys;
                }
                let key: &mut KeyWindows = self.table.get_mut(slot).borrow_mut();
                let next_ms = key.next_end_ms();
                key.due_ms = next_ms.map_or(0, |end_ms| shape.due_ms(end_ms));
                let Some(end_ms) = next_ms.filter(|_| key.due_ms <= watermark_ms) else {
                    break;
                };
                let own = key.open.get(0).is_some_and(|open| open.end_ms == end_ms);
                let own = own.then(|| key.open.remove(0));
                let mut start_ms = None;
                if let Some(panes) = key
                    .panes
                    .as_deref_mut()
                    .filter(|panes| panes.next_end_ms == end_ms)
                {
                    let merging = self.merging.ok_or_else(merge_is_missing)?;
                    if own.is_none() && panes.fire(slot, &merging, &mut results, &mut self.calls)? {
                        start_ms = Some(merging.bounds.start_of(end_ms));
                    }
                    if !panes.advance(&merging.bounds, &mut self.calls) {
                        key.panes = None;
                    }
                }
                if let Some(mut window) = own.filter(|window| window.aggregates.rows != 0) {
                    if self.row_decoder.is_some() {
                        self.ended.push_back(window);
                    } else {
                        results.push_window(None, &mut window.aggregates, &mut self.calls)?;
                        start_ms = Some(window.start_ms);
                    }
                }
                if let Some(start_ms) = start_ms {
                    bounds.push((start_ms, end_ms));
                    slots.push(slot);
                    key_bytes += self.table.key(slot).len();
                }
            }
        }
        self.calls.send(&RecordBatch::new_empty(self.input.clone()))?;
        if bounds.is_empty() {
            return Ok(WindowStep::default());
        }
        let keys = self
            .key_decoder
            .decode(slots.iter().map(|slot| self.table.key(*slot)))?;
        Ok(WindowStep {
            rows: bounds.len(),
            columns: self.columns(Vec::new(), &bounds, &keys, &results.finish()?)?,
        })
    }

    /// Ends the current step if all its replies have arrived: stores the accumulators, and emits its windows.
    fn end_step(&mut self, out: &mut dyn Collector) -> Result<(), OperatorError> {
        let Some(mut step) = self.step.take_if(|_| !self.calls.is_waiting()) else {
            return Ok(());
        };
        let replies = self.calls.finish()?;
        for (place, row) in &replies.groups {
            let key: &mut KeyWindows = self.table.get_mut(place.slot).borrow_mut();
            let window = match place.is_pane {
                true => key
                    .panes
                    .as_mut()
                    .and_then(|panes| panes.starting_at(place.time_ms)),
                false => key.ending_at(place.time_ms),
            };
            let missing =
                || OperatorError::invalid_plan("a window has ended while its functions were called");
            replies.store(*row, &mut window.ok_or_else(missing)?.aggregates.accumulators);
        }
        self.table.end_batch()?;
        if step.rows == 0 {
            return Ok(());
        }
        step.columns.extend(replies.values);
        out.emit(batch_of(&self.schema, step.columns, step.rows)?.into())
    }

    /// A batch of the rows of ended windows.
    fn next_rows(&mut self, decoder: &mut RowDecoder) -> Result<RecordBatch, OperatorError> {
        let mut bounds = Vec::new();
        while let Some(window) = self.ended.front().filter(|_| !decoder.is_full()) {
            let mut from = StateReader::new(&window.rows[self.emitted_bytes..]);
            decoder.push(from.bytes()?)?;
            bounds.push((window.start_ms, window.end_ms));
            self.emitted_bytes = window.rows.len() - from.remaining();
            if from.remaining() == 0 {
                self.ended.pop_front();
                self.emitted_bytes = 0;
            }
        }
        let columns = self.columns(decoder.finish()?, &bounds, &[], &[])?;
        batch_of(&self.schema, columns, bounds.len())
    }

    /// `columns`, then the spec's output.
    fn columns(
        &self,
        mut columns: Vec<ArrayRef>,
        bounds: &[(i64, i64)],
        keys: &[ArrayRef],
        results: &[ArrayRef],
    ) -> Result<Vec<ArrayRef>, OperatorError> {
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
        Ok(columns)
    }
}

#[cold]
fn merge_is_missing() -> StateError {
    let message = "the state has panes, but a user-defined aggregate function has no 'merge' method any more: restore the \
                   method, or start the job without this state";
    StateError::Incompatible(message.to_owned())
}

impl<V: StateValue + BorrowMut<KeyWindows>> Operator for KeyedWindows<V> {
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
        out: &mut dyn Collector,
    ) -> Result<(), OperatorError> {
        if !self.calls.is_empty() {
            self.arrived.push_back(rows);
            return Ok(());
        }
        self.step = Some(self.accumulate(&rows)?);
        self.end_step(out)
    }

    fn poll(&mut self, now_ms: u64) -> Result<OperatorPoll, OperatorError> {
        match self.calls.poll()? {
            None => maintain(self, now_ms),
            wait => Ok(OperatorPoll::waiting(wait)),
        }
    }

    fn poll_close(&mut self) -> Result<bool, OperatorError> {
        self.calls.poll_close()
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
        self.step.is_some()
            || !self.arrived.is_empty()
            || !self.ended.is_empty()
            || self.table.is_due(self.time.watermark_ms)
    }

    fn drain(&mut self, out: &mut dyn Collector) -> Result<(), OperatorError> {
        if self.step.is_none() && self.ended.is_empty() {
            self.step = Some(match self.arrived.pop_front() {
                Some(rows) => self.accumulate(&rows)?,
                None => self.fire()?,
            });
        }
        self.end_step(out)?;
        let Some(mut decoder) = self.row_decoder.take_if(|_| !self.ended.is_empty()) else {
            return Ok(());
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

    fn late_rows(&mut self) -> Option<&mut LateRows> {
        Some(&mut self.late_rows)
    }
}
