//! A batch of one side while it probes the other side's rows, and the change that each of its rows makes to its own side's
//! state.
//!
//! A retraction and the row after it are one *change* if they have the same key. Their results are emitted side by side, and no
//! row of the other side loses its last partner between them.

use super::rows::ScanCursor;
use super::{Join, LEFT, OuterEmission};
use crate::keys::column::PhysicalColumn;
use crate::keys::row::{EncodedAhead, RowEncoder};
use crate::operators::{OperatorError, fan_out};
use crate::state::StateError;
use crate::state::row_log::{StateRow, row_hash};
use crate::state::table::EntryIndex;
use arrow::array::Array;
use arrow::buffer::NullBuffer;
use holdfast_dataflow::operator::{JoinSpec, JoinTime};
use holdfast_dataflow::rows::{RowBatch, RowKind};
use std::collections::BTreeSet;

/// Rows with a shorter TTL would mostly be garbage before a checkpoint has them.
const LONG_TTL_MS: i64 = 60_000;

/// One input batch and the progress of its probe. The other side's rows stay where they are until it has ended.
pub struct ProbeBatch {
    pub side: usize,
    pub rows: RowBatch,
    /// Of the rows that are loaded so far.
    pub slots: Vec<EntryIndex>,
    pub times_ms: Vec<i64>,
    /// The pairs of one step: each repeats a row of the probe.
    pub pairs_max: usize,
    encoder: RowEncoder,
    /// Null where a key is NULL that equals nothing, or where the time of an interval join is.
    has_key: Option<NullBuffer>,
    /// The columns of the sink's key, if deletes are forwarded.
    sink_key: Option<Vec<PhysicalColumn>>,
    /// The first row of the next change, and where it goes on among the other side's rows.
    pub row: usize,
    pub cursor: ScanCursor,
    /// The change that a step has left unfinished.
    pub change: Option<ProbeChange>,
    /// Its rows are likely to stay, so wide ones go to the row log at once, and not when their key is next stored.
    logs_rows: bool,
    encoded: EncodedAhead,
}

/// A retracted row, an accumulated one, or both.
#[derive(Clone, Copy)]
pub struct ProbeChange {
    pub old: Option<RetractedRow>,
    pub new: Option<usize>,
    /// The pairs that each has so far.
    pub old_pairs: u32,
    pub new_pairs: u32,
}

#[derive(Clone, Copy)]
pub struct RetractedRow {
    pub row: usize,
    /// Its pairs as the state had counted them; `None` if the state did not hold it.
    pub stored_pairs: Option<u32>,
    /// Whether the sink must see it whatever the state knows.
    pub is_forwarded: bool,
    /// Whether it was emitted without a partner.
    is_emitted_alone: bool,
}

/// Rows to emit, each made of a row of the probe, a candidate's kept row, or both.
#[derive(Default)]
pub struct OutputIndices {
    pub rows: Vec<Option<u32>>,
    pub candidates: Vec<Option<u32>>,
    pub kinds: Vec<RowKind>,
}

impl OutputIndices {
    #[inline]
    pub fn push(&mut self, row: Option<usize>, candidate: Option<usize>, kind: RowKind) {
        self.rows.push(row.map(|row| row as u32));
        self.candidates.push(candidate.map(|candidate| candidate as u32));
        self.kinds.push(kind);
    }
}

pub fn kind_of(adds: bool) -> RowKind {
    if adds { RowKind::Insert } else { RowKind::Delete }
}

/// The columns of a pair: left, then right.
pub fn in_order<T>(side: usize, mine: T, theirs: T) -> [T; 2] {
    if side == LEFT {
        [mine, theirs]
    } else {
        [theirs, mine]
    }
}

impl ProbeBatch {
    pub fn new(
        spec: &JoinSpec,
        side: usize,
        rows: RowBatch,
        slots: Vec<EntryIndex>,
        times_ms: Vec<i64>,
    ) -> Result<Self, OperatorError> {
        let keys = spec.sides[side].keys.iter().zip(&spec.nulls_equal);
        let time = match spec.time {
            Some(JoinTime::Interval { columns, .. }) => columns.map(|columns| columns[side]),
            Some(JoinTime::Window { .. }) | None => None,
        };
        let compared = keys
            .filter(|(_, equal)| !**equal)
            .map(|(key, _)| *key)
            .chain(time);
        let has_key = compared.fold(None, |all, column| {
            NullBuffer::union(all.as_ref(), rows.batch.column(column).logical_nulls().as_ref())
        });
        let forwarded = spec.sides[side].forwards_deletes.as_ref();
        let sink_key = forwarded.filter(|_| rows.kinds.is_some()).map(|forwarded| {
            let columns = forwarded
                .key
                .iter()
                .map(|key| PhysicalColumn::new(rows.batch.column(*key)));
            columns.collect::<Result<_, _>>()
        });
        let own = &spec.sides[side];
        let retracts = rows.kinds.is_some() || own.checks_null_keys || forwarded.is_some();
        let expires_soon = spec.time.is_some() || own.ttl_ms.is_some_and(|ttl_ms| ttl_ms < LONG_TTL_MS);
        Ok(Self {
            side,
            logs_rows: !retracts && !expires_soon,
            pairs_max: fan_out::rows_max(rows.batch.columns()),
            encoder: RowEncoder::new(rows.batch.columns())?,
            sink_key: sink_key.transpose()?,
            rows,
            slots,
            times_ms,
            has_key,
            row: 0,
            cursor: ScanCursor::START,
            change: None,
            encoded: EncodedAhead::default(),
        })
    }

    #[inline]
    pub fn has_key(&self, row: usize) -> bool {
        self.has_key.as_ref().is_none_or(|has_key| has_key.is_valid(row))
    }

    /// How many rows the change has that begins at `row`.
    #[inline]
    pub fn width(&self, row: usize) -> usize {
        let is_update = !self.rows.kind(row).is_accumulate()
            && self.slots.get(row + 1) == Some(&self.slots[row])
            && self.rows.kind(row + 1).is_accumulate();
        1 + usize::from(is_update)
    }

    /// Whether a retraction removes its key from the sink. Half of an update does not: if the other half finds no partner in an
    /// incomplete state, a stale row is the lesser harm.
    fn deletes_sink_key(&self, row: usize) -> bool {
        self.sink_key.as_ref().is_some_and(|key| {
            let is_replaced = row + 1 < self.slots.len()
                && self.rows.kind(row + 1).is_accumulate()
                && key.iter().all(|column| column.same(row, row + 1));
            self.rows.kind(row) == RowKind::Delete && !is_replaced
        })
    }

    #[inline]
    fn encoded(&mut self, row: usize) -> &[u8] {
        self.encoded.row(&self.encoder, row)
    }
}

impl OuterEmission {
    /// Whether a row with so many pairs is in the result by itself.
    #[inline]
    pub(super) fn shows(self, pairs: u32) -> bool {
        match self {
            Self::Never => false,
            Self::Unpaired => pairs == 0,
            Self::Paired => pairs > 0,
        }
    }
}

impl Join {
    /// A retraction compares its row with the logged one. During a lazy restore, those of a batch are fetched together.
    pub(super) fn fetch_retracted(&mut self, probe: &mut ProbeBatch) -> Result<(), StateError> {
        if probe.rows.kinds.is_none() || !self.table.is_loading() {
            return Ok(());
        }
        self.table
            .load_ahead(&self.keys, probe.rows.len(), &mut probe.slots)?;
        let (mut slots, mut hashes) = (Vec::new(), BTreeSet::new());
        for row in 0..probe.rows.len() {
            if !probe.rows.kind(row).is_accumulate() {
                slots.push(probe.slots[row]);
                hashes.insert(row_hash(probe.encoded(row)));
            }
        }
        self.table.fetch_rows(&slots, |row| hashes.contains(&row.hash))
    }

    /// Begins the change at `row`: takes its old row out of the state, and retracts what that row had emitted by itself.
    #[inline]
    pub(super) fn begin(
        &mut self,
        probe: &mut ProbeBatch,
        row: usize,
        picks: &mut OutputIndices,
    ) -> Result<ProbeChange, StateError> {
        let adds = probe.rows.kind(row).is_accumulate();
        Ok(ProbeChange {
            old: (!adds).then(|| self.take_out(probe, row, picks)).transpose()?,
            new: if adds {
                Some(row)
            } else {
                (probe.width(row) == 2).then_some(row + 1)
            },
            old_pairs: 0,
            new_pairs: 0,
        })
    }

    fn take_out(
        &mut self,
        probe: &mut ProbeBatch,
        row: usize,
        picks: &mut OutputIndices,
    ) -> Result<RetractedRow, StateError> {
        let (side, slot) = (probe.side, probe.slots[row]);
        // A row that is not kept has no pairs, and passes the join as it would a filter.
        let stored_pairs = if probe.has_key(row) || self.keeps_null_keys(side) {
            let (kept, mut log) = self.table.get_with_rows(slot);
            kept.sides[side].remove(probe.encoded(row), &mut log)?
        } else {
            Some(0)
        };
        let is_emitted_alone =
            stored_pairs.is_some_and(|pairs| OuterEmission::of(self.spec.kind, side).shows(pairs));
        if is_emitted_alone {
            picks.push(Some(row), None, RowKind::Delete);
        }
        Ok(RetractedRow {
            row,
            stored_pairs,
            is_forwarded: probe.deletes_sink_key(row),
            is_emitted_alone,
        })
    }

    /// Ends a change that has met all rows of the other side, and keeps its new row.
    #[inline]
    pub(super) fn finish(&mut self, probe: &mut ProbeBatch, change: ProbeChange, picks: &mut OutputIndices) {
        if let Some(old) = change.old {
            self.finish_retraction(probe, old, change.old_pairs, picks);
        }
        let Some(row) = change.new else {
            return;
        };
        let (side, has_key) = (probe.side, probe.has_key(row));
        let alone = OuterEmission::of(self.spec.kind, side);
        let waits = alone == OuterEmission::Unpaired && self.spec.time.is_some() && has_key;
        if alone.shows(change.new_pairs) && !waits {
            let retracted = change.old.filter(|old| {
                picks.rows.last() == Some(&Some(old.row as u32)) && picks.candidates.last() == Some(&None)
            });
            match (retracted, picks.kinds.last_mut()) {
                (Some(old), Some(kind)) if old.is_emitted_alone => {
                    *kind = probe.rows.kind(old.row);
                    picks.push(Some(row), None, probe.rows.kind(row));
                }
                _ => picks.push(Some(row), None, RowKind::Insert),
            }
        }
        if !has_key && !self.keeps_null_keys(side) || change.new_pairs > 0 && self.ends_with_first_pair(side)
        {
            return;
        }
        self.keep(probe, row, change.new_pairs);
    }

    #[inline(always)]
    pub(super) fn keep(&mut self, probe: &mut ProbeBatch, row: usize, pairs: u32) {
        if !self.is_needed(probe, row) {
            return;
        }
        let side = probe.side;
        let (time_ms, kept_ms) = (probe.times_ms[row], self.kept_ms(side));
        let (kept, mut log) = self.table.get_with_rows(probe.slots[row]);
        let logs_rows = probe.logs_rows;
        let encoded = StateRow::Inline(probe.encoded(row));
        kept.sides[side].push(
            if logs_rows { log.keep(encoded) } else { encoded },
            pairs,
            time_ms,
        );
        if let Some(due_ms) = kept_ms.map(|kept_ms| time_ms.saturating_add(kept_ms)) {
            kept.due_ms = Some(kept.due_ms.map_or(due_ms, |known_ms| known_ms.min(due_ms)));
        }
    }

    /// Reports a retraction that has missed some of what its row had emitted, and forwards it if the sink needs it.
    fn finish_retraction(
        &mut self,
        probe: &ProbeBatch,
        old: RetractedRow,
        found_pairs: u32,
        picks: &mut OutputIndices,
    ) {
        let has_lost_partners =
            |pairs| self.emits_pairs() && self.partners_expire(probe.side) && found_pairs < pairs;
        let is_incomplete = old.stored_pairs.is_none_or(has_lost_partners);
        // Where rows with a NULL key are not kept, the delete of one looks like a before image with only the primary key. It is
        // not forwarded: it could overtake a later row with that key.
        let is_unchecked = !probe.has_key(old.row) && !self.keeps_null_keys(probe.side);
        if is_incomplete || is_unchecked && old.is_forwarded && !old.is_emitted_alone {
            self.unknown.count();
        }
        let is_emitted = old.is_emitted_alone || self.emits_pairs() && found_pairs > 0;
        let forwarded = self.spec.sides[probe.side].forwards_deletes.as_ref();
        let may_stand_alone = !self.emits_pairs() || forwarded.is_some_and(|forwarded| forwarded.pads);
        if old.is_forwarded && is_incomplete && !is_emitted && may_stand_alone {
            picks.push(Some(old.row), None, RowKind::Delete);
        }
    }

    pub(super) fn keeps_null_keys(&self, side: usize) -> bool {
        self.spec.keeps_null_keys(side)
    }

    /// Whether the partners of a side's rows may expire. Their pairs are then counted in every kind of join, so that a
    /// retraction can tell that it misses some.
    #[inline]
    pub(super) fn partners_expire(&self, side: usize) -> bool {
        self.spec.sides[1 - side].ttl_ms.is_some()
    }

    /// Whether a side's row can emit nothing after its first pair, so that it need not be kept.
    #[inline]
    pub(super) fn ends_with_first_pair(&self, side: usize) -> bool {
        side == LEFT && self.spec.time.is_some() && !self.emits_pairs()
    }
}
