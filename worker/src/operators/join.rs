//! Joins of two inputs. Each row meets the rows that the other side has for its key, and is kept for those to come.
//!
//! A regular join says at once that a row has no pair, and takes that back when it gets one. A join that is bounded in time
//! says so when it forgets the row, and takes nothing back.
//!
//! ```
//! # use holdfast_worker::rehearsal::Example;
//! let mut join = Example::of("SELECT * FROM a LEFT JOIN b ON a.k = b.k");
//! assert_eq!(join.rows("+I 1 5"), "+I 1 5 null null");
//! assert_eq!(join.right("+I 1 7"), "-D 1 5 null null, +I 1 5 1 7");
//! ```

use super::calc::condition;
use super::join_rows::KeyRows;
use super::time::{times_ms, window_closes_ms};
use super::{
    Collector, END_WATERMARK, NO_WATERMARK, Operator, OperatorError, OperatorSnapshot, SnapshotError,
    batch_of,
};
use crate::keys::canonical::KeyBatch;
use crate::keys::row::{RowDecoder, RowEncoder};
use crate::state::table::{Slot, Table};
use crate::state::{Home, Restored, StateError};
use arrow::array::{Array, ArrayRef, BooleanArray, UInt32Array};
use arrow::buffer::NullBuffer;
use arrow::compute::take;
use arrow::datatypes::{Schema, SchemaRef};
use holdfast_common::CheckpointId;
use holdfast_dataflow::connector::SinkTurn;
use holdfast_dataflow::expr::World;
use holdfast_dataflow::operator::{JoinKind, JoinSpec, JoinTime};
use holdfast_dataflow::rows::{RowKind, Rows};
use std::sync::Arc;
use std::time::Duration;

const LEFT: usize = 0;
const RIGHT: usize = 1;

/// The operator of a [`JoinSpec`].
pub struct Join {
    spec: JoinSpec,
    schema: SchemaRef,
    pair_schema: SchemaRef,
    table: Table<KeyRows>,
    keys: KeyBatch,
    /// For each side's kept rows.
    decoders: [RowDecoder; 2],
    /// A batch whose pairs did not fit one step.
    probe: Option<Probe>,
    /// The watermark, or processing time in a join that goes by it.
    time_ms: i64,
    late_rows: u64,
}

/// A batch of one side on its way through the other side's rows. Those do not change meanwhile, but for their counts.
struct Probe {
    side: usize,
    rows: Rows,
    encoder: RowEncoder,
    slots: Vec<Slot>,
    times_ms: Vec<i64>,
    /// Null where a key is NULL that equals nothing.
    has_key: Option<NullBuffer>,
    /// The next row, where it goes on among the other side's, and how many pairs it has so far.
    row: usize,
    offset: usize,
    pairs: u32,
}

/// Rows of the probe and kept rows with equal keys: for each such pair the row, and where the kept one lies.
#[derive(Default)]
struct Candidates {
    rows: Vec<u32>,
    offsets: Vec<usize>,
}

/// Rows to emit, each made of a row of the probe, a candidate's kept row, or both.
#[derive(Default)]
struct Picks {
    rows: Vec<Option<u32>>,
    candidates: Vec<Option<u32>>,
    kinds: Vec<RowKind>,
}

impl Picks {
    #[inline]
    fn push(&mut self, row: Option<usize>, candidate: Option<usize>, kind: RowKind) {
        self.rows.push(row.map(|row| row as u32));
        self.candidates.push(candidate.map(|candidate| candidate as u32));
        self.kinds.push(kind);
    }
}

fn kind_of(adds: bool) -> RowKind {
    if adds { RowKind::Insert } else { RowKind::Delete }
}

/// Some rows of columns, NULL where the index is.
fn pick(columns: &[ArrayRef], indices: UInt32Array) -> Result<Vec<ArrayRef>, OperatorError> {
    let in_place = indices.null_count() == 0 && (0..).zip(indices.values()).all(|(at, index)| at == *index);
    let column = |column: &ArrayRef| {
        if in_place {
            Ok(column.slice(0, indices.len()))
        } else {
            take(column, &indices, None)
        }
    };
    Ok(columns.iter().map(column).collect::<Result<_, _>>()?)
}

/// The columns of a pair: left, then right.
fn in_order(side: usize, mine: Vec<ArrayRef>, theirs: Vec<ArrayRef>) -> [Vec<ArrayRef>; 2] {
    if side == LEFT {
        [mine, theirs]
    } else {
        [theirs, mine]
    }
}

/// What the kind of a join says of the rows of one side.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Alone {
    /// They only come out in pairs.
    Never,
    /// They come out by themselves while they are in no pair.
    Unpaired,
    /// They come out by themselves while they are in a pair.
    Paired,
}

impl Alone {
    fn of(kind: JoinKind, side: usize) -> Self {
        match (kind, side) {
            (JoinKind::Full, _) | (JoinKind::Left | JoinKind::Anti, LEFT) | (JoinKind::Right, RIGHT) => {
                Self::Unpaired
            }
            (JoinKind::Semi, LEFT) => Self::Paired,
            _ => Self::Never,
        }
    }
}

impl Join {
    pub(super) fn new(
        spec: &JoinSpec,
        inputs: [&SchemaRef; 2],
        schema: SchemaRef,
        home: &Home,
        world: &World,
    ) -> Result<Self, OperatorError> {
        let fields = inputs.iter().flat_map(|input| input.fields().iter().cloned());
        let mut spec = spec.clone();
        spec.condition = spec.condition.map(|expr| expr.in_world(world).unwrap_or(expr));
        // Single rows expire when their key is met. A key goes as a whole once the rows of both sides have.
        let ttls = spec.sides.each_ref().map(|side| side.ttl_ms);
        let expires = spec.time.is_none() && ttls.iter().any(Option::is_some);
        let ttl_ms = ttls
            .iter()
            .map(|ttl_ms| ttl_ms.unwrap_or(i64::MAX))
            .max()
            .filter(|_| expires);
        Ok(Self {
            spec,
            schema,
            pair_schema: Arc::new(Schema::new(fields.collect::<Vec<_>>())),
            table: Table::new("rows", home, ttl_ms)?,
            keys: KeyBatch::default(),
            decoders: [
                RowDecoder::new(inputs[LEFT].fields())?,
                RowDecoder::new(inputs[RIGHT].fields())?,
            ],
            probe: None,
            time_ms: NO_WATERMARK,
            late_rows: 0,
        })
    }

    fn by_processing_time(&self) -> bool {
        matches!(self.spec.time, Some(JoinTime::Interval { columns: None, .. }))
    }

    fn emits_pairs(&self) -> bool {
        !matches!(self.spec.kind, JoinKind::Semi | JoinKind::Anti)
    }

    /// How long after its time a row of a side is forgotten; `None` in a regular join.
    fn kept_ms(&self, side: usize) -> Option<i64> {
        Some(match self.spec.time? {
            // One more, since rows of the watermark's own time may still come.
            JoinTime::Interval { lower_ms, .. } if side == LEFT => 1i64.saturating_sub(lower_ms),
            JoinTime::Interval { upper_ms, .. } => upper_ms.saturating_add(1),
            JoinTime::Window { .. } => 0,
        })
    }

    /// The rows that are not late, with their times.
    fn timed(&mut self, side: usize, rows: Rows) -> Result<(Rows, Vec<i64>), OperatorError> {
        let times_ms = match self.spec.time {
            None => vec![self.table.clock_ms(); rows.len()],
            Some(JoinTime::Interval { columns: None, .. }) => vec![self.time_ms; rows.len()],
            Some(JoinTime::Interval {
                columns: Some(columns),
                ..
            }) => times_ms(&rows.batch, columns[side])?.to_vec(),
            Some(JoinTime::Window { ends, zone }) => {
                let mut times_ms = window_closes_ms(&rows.batch, ends[side], zone)?;
                let in_time: Vec<bool> = times_ms.iter().map(|time_ms| *time_ms > self.time_ms).collect();
                times_ms.retain(|time_ms| *time_ms > self.time_ms);
                self.late_rows += (rows.len() - times_ms.len()) as u64;
                return Ok((rows.filter(&BooleanArray::from(in_time))?, times_ms));
            }
        };
        Ok((rows, times_ms))
    }

    /// Forgets the rows of these keys that have outlived `table.exec.state.ttl`.
    fn forget_expired(&mut self, slots: &[Slot]) {
        for side in [LEFT, RIGHT] {
            let Some(ttl_ms) = self.spec.sides[side].ttl_ms.filter(|_| self.spec.time.is_none()) else {
                continue;
            };
            let expired_ms = self.table.clock_ms().saturating_sub(ttl_ms);
            for slot in slots {
                if self.table.get(*slot).sides[side]
                    .at(0)
                    .is_some_and(|oldest| oldest.time_ms <= expired_ms)
                {
                    self.table.get_mut(*slot).sides[side].retain(|kept| kept.time_ms > expired_ms);
                }
            }
        }
    }

    /// Moves the probe on until a batch of candidates is found. Their kept rows go into the other side's decoder.
    fn candidates(&mut self, probe: &mut Probe) -> Result<Candidates, StateError> {
        let differences = match self.spec.time {
            Some(JoinTime::Interval {
                lower_ms, upper_ms, ..
            }) if probe.side == LEFT => lower_ms..=upper_ms,
            Some(JoinTime::Interval {
                lower_ms, upper_ms, ..
            }) => upper_ms.saturating_neg()..=lower_ms.saturating_neg(),
            _ => i64::MIN..=i64::MAX,
        };
        let (decoder, mut found) = (&mut self.decoders[1 - probe.side], Candidates::default());
        while probe.row < probe.slots.len() {
            self.table
                .fetch_ahead(&probe.slots, probe.row, |rows| rows.prefetch_for(probe.side));
            let theirs = &self.table.get(probe.slots[probe.row]).sides[1 - probe.side];
            // A key that equals nothing has no rows, since none is kept for it.
            while let Some(kept) = theirs.at(probe.offset) {
                if decoder.is_full() {
                    return Ok(found);
                }
                if differences.contains(&probe.times_ms[probe.row].saturating_sub(kept.time_ms)) {
                    decoder.push(kept.row)?;
                    found.rows.push(probe.row as u32);
                    found.offsets.push(kept.offset);
                }
                probe.offset = kept.next;
            }
            (probe.row, probe.offset) = (probe.row + 1, 0);
        }
        Ok(found)
    }

    /// One step of a probe.
    fn step(&mut self, probe: &mut Probe) -> Result<Rows, OperatorError> {
        let (side, first) = (probe.side, probe.row);
        let found = self.candidates(probe)?;
        let theirs = self.decoders[1 - side].finish()?;
        let meets = match &self.spec.condition {
            Some(expr) if !found.rows.is_empty() => {
                let mine = pick(probe.rows.batch.columns(), found.rows.clone().into())?;
                let columns = in_order(side, mine, theirs.clone()).concat();
                Some(condition(
                    expr,
                    &batch_of(&self.pair_schema, columns, found.rows.len())?,
                )?)
            }
            _ => None,
        };
        let (mut picks, mut scratch, mut candidate) = (Picks::default(), Vec::new(), 0);
        for row in first..probe.slots.len().min(probe.row + 1) {
            while found.rows.get(candidate) == Some(&(row as u32)) {
                if meets
                    .as_ref()
                    .is_none_or(|meets| meets.is_valid(candidate) && meets.value(candidate))
                {
                    probe.pairs += 1;
                    self.pair(probe, row, (candidate, found.offsets[candidate]), &mut picks);
                }
                candidate += 1;
            }
            if row < probe.row {
                self.keep(probe, row, &mut picks, &mut scratch);
                probe.pairs = 0;
            }
        }
        let mine = pick(probe.rows.batch.columns(), picks.rows.into())?;
        let theirs = pick(&theirs, picks.candidates.into())?;
        self.emitted(in_order(side, mine, theirs), picks.kinds)
    }

    fn emitted(
        &self,
        [mut columns, right]: [Vec<ArrayRef>; 2],
        kinds: Vec<RowKind>,
    ) -> Result<Rows, OperatorError> {
        if self.emits_pairs() {
            columns.extend(right);
        }
        Ok(Rows::new(batch_of(&self.schema, columns, kinds.len())?, kinds))
    }

    /// A row of the probe makes a pair with a kept row, or ends one.
    #[inline]
    fn pair(&mut self, probe: &Probe, row: usize, (candidate, offset): (usize, usize), picks: &mut Picks) {
        let (kind, other) = (probe.rows.kind(row), 1 - probe.side);
        let (adds, alone) = (kind.adds(), Alone::of(self.spec.kind, other));
        let turns =
            alone != Alone::Never && self.table.get_mut(probe.slots[row]).sides[other].count(offset, adds);
        let by_itself = match alone {
            Alone::Paired if turns => Some(kind_of(adds)),
            Alone::Unpaired if turns && self.spec.time.is_none() => Some(kind_of(!adds)),
            _ => None,
        };
        // What goes is emitted before what takes its place.
        if by_itself == Some(RowKind::Delete) {
            picks.push(None, Some(candidate), RowKind::Delete);
        }
        if self.emits_pairs() {
            let kind = if self.spec.kind == JoinKind::Inner {
                kind
            } else {
                kind_of(adds)
            };
            picks.push(Some(row), Some(candidate), kind);
        }
        if by_itself == Some(RowKind::Insert) {
            picks.push(None, Some(candidate), RowKind::Insert);
        }
    }

    /// A row of the probe has met all kept rows: it is kept itself, or taken out.
    #[inline]
    fn keep(&mut self, probe: &Probe, row: usize, picks: &mut Picks, values: &mut Vec<u8>) {
        let adds = probe.rows.kind(row).adds();
        let has_key = probe.has_key.as_ref().is_none_or(|has_key| has_key.is_valid(row));
        let by_itself = match Alone::of(self.spec.kind, probe.side) {
            Alone::Never => false,
            Alone::Paired => probe.pairs > 0,
            Alone::Unpaired => probe.pairs == 0 && (self.spec.time.is_none() || !has_key),
        };
        if by_itself {
            picks.push(Some(row), None, kind_of(adds));
        }
        if !has_key {
            return;
        }
        values.clear();
        probe.encoder.put(row, values);
        let (time_ms, kept_ms) = (probe.times_ms[row], self.kept_ms(probe.side));
        let kept = self.table.get_mut(probe.slots[row]);
        if !adds {
            return kept.sides[probe.side].remove(values);
        }
        kept.sides[probe.side].push(values, probe.pairs, time_ms);
        if let Some(due_ms) = kept_ms.map(|kept_ms| time_ms.saturating_add(kept_ms)) {
            kept.due_ms = Some(kept.due_ms.map_or(due_ms, |known_ms| known_ms.min(due_ms)));
        }
    }

    /// Forgets some of the rows that can be in no further pair, and emits those that were in none.
    fn forget_due(&mut self) -> Result<Rows, OperatorError> {
        let kept_ms = [LEFT, RIGHT].map(|side| self.kept_ms(side).unwrap_or_default());
        for slot in self.table.load_due(self.time_ms)? {
            let (rows, mut next_ms) = (self.table.get_mut(slot), None::<i64>);
            for side in [LEFT, RIGHT] {
                let is_outer = Alone::of(self.spec.kind, side) == Alone::Unpaired;
                let mut decoded = Ok(());
                rows.sides[side].retain(|kept| {
                    let due_ms = kept.time_ms.saturating_add(kept_ms[side]);
                    let emits = is_outer && kept.pairs == 0;
                    // One that finds the batch full stays due.
                    if due_ms > self.time_ms || emits && self.decoders[side].is_full() {
                        next_ms = Some(next_ms.map_or(due_ms, |next_ms| next_ms.min(due_ms)));
                        return true;
                    }
                    if emits && decoded.is_ok() {
                        decoded = self.decoders[side].push(kept.row);
                        self.decoders[1 - side].push_nulls();
                    }
                    false
                });
                decoded?;
            }
            rows.due_ms = next_ms;
        }
        self.table.settle()?;
        let kinds = vec![RowKind::Insert; self.decoders[LEFT].rows()];
        let columns = [self.decoders[LEFT].finish()?, self.decoders[RIGHT].finish()?];
        self.emitted(columns, kinds)
    }
}

impl Operator for Join {
    fn on_rows(&mut self, side: usize, rows: Rows, out: &mut dyn Collector) -> Result<(), OperatorError> {
        let (rows, times_ms) = self.timed(side, rows)?;
        let keys = &self.spec.sides[side].keys;
        self.keys.fill(&rows.batch, keys)?;
        let strict = keys
            .iter()
            .zip(&self.spec.nulls_equal)
            .filter(|(_, equal)| !**equal);
        let has_key = strict.fold(None, |all, (key, _)| {
            NullBuffer::union(all.as_ref(), rows.batch.column(*key).logical_nulls().as_ref())
        });
        let slots = self.table.load(&self.keys)?;
        self.forget_expired(&slots);
        self.probe = Some(Probe {
            side,
            encoder: RowEncoder::new(rows.batch.columns())?,
            rows,
            slots,
            times_ms,
            has_key,
            row: 0,
            offset: 0,
            pairs: 0,
        });
        self.drain(out)
    }

    fn on_watermark(&mut self, watermark_ms: i64) -> Result<(), OperatorError> {
        if !self.by_processing_time() || watermark_ms == END_WATERMARK {
            self.time_ms = self.time_ms.max(watermark_ms);
        }
        Ok(())
    }

    fn output_watermark(&self, input_ms: i64) -> i64 {
        if input_ms == END_WATERMARK || self.by_processing_time() {
            return input_ms;
        }
        let kept_ms = self.kept_ms(LEFT).max(self.kept_ms(RIGHT));
        input_ms.saturating_sub(kept_ms.unwrap_or_default().max(0))
    }

    fn turn(&mut self, now_ms: u64) -> Result<SinkTurn, OperatorError> {
        let mut again = self.table.tick(now_ms);
        if self.probe.is_none() {
            self.table.tidy()?;
        }
        if self.by_processing_time() {
            self.time_ms = self.time_ms.max(now_ms as i64);
            let left_ms = self
                .table
                .next_due_ms()
                .map(|due_ms| due_ms.saturating_sub(self.time_ms));
            again = left_ms.map(|left_ms| Duration::from_millis(left_ms.max(1) as u64));
        }
        Ok(SinkTurn::Ready(again))
    }

    fn has_more(&self) -> bool {
        self.probe.is_some() || self.table.is_due(self.time_ms)
    }

    fn drain(&mut self, out: &mut dyn Collector) -> Result<(), OperatorError> {
        let Some(mut probe) = self.probe.take() else {
            return out.emit(self.forget_due()?);
        };
        let rows = self.step(&mut probe)?;
        if probe.row < probe.slots.len() {
            self.probe = Some(probe);
        } else {
            self.table.settle()?;
        }
        out.emit(rows)
    }

    fn snapshot(&mut self, _checkpoint: CheckpointId) -> Result<OperatorSnapshot, SnapshotError> {
        OperatorSnapshot::of(self.table.capture())
    }

    fn restore(&mut self, state: Restored<'_>) -> Result<(), OperatorError> {
        self.on_watermark(state.watermark_ms)?;
        Ok(self.table.restore(state)?)
    }

    fn take_late_rows(&mut self) -> u64 {
        std::mem::take(&mut self.late_rows)
    }
}
