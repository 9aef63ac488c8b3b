//! Top-N: the first rows of each key in a sort order. With N = 1 it is deduplication.
//!
//! ```
//! # use holdfast_worker::testing::Example;
//! let mut best = Example::of("SELECT * FROM a QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY v DESC) <= 2");
//! assert_eq!(best.rows("+I 1 5, +I 1 3, +I 1 1, +I 1 4"), "+I 1 5, +I 1 3, -D 1 3, +I 1 4");
//! assert_eq!(best.rows("-U 1 4, +U 1 6"), "-U 1 4, +U 1 6");
//! ```

mod factory;
mod output;
mod state;
mod stored;

use super::backfill::Backfill;
use super::conversions::RowConversion;
use super::time::{times_ms, window_closes_ms};
use super::unknown_retractions::UnknownRetractions;
use super::{Collector, LateRows, NO_WATERMARK, Operator, OperatorError, RuntimeProperties};
use crate::keys::canonical::KeyBatch;
use crate::keys::order::OrderEncoder;
use crate::keys::row::{EncodedAhead, RowEncoder};
use crate::state::row_log::{RowGatherer, SoughtRow, StateRow, row_hash};
use crate::state::table::{EntryIndex, StateTable};
use crate::state::values::sequenced::{SequencedItem, Ties};
use crate::state::{KeyedState, StateBackend, StateError};
use arrow::datatypes::{Schema, SchemaRef};
use holdfast_dataflow::operator::{RankEmit, RankSpec};
use holdfast_dataflow::retractions::RetractionRule;
use holdfast_dataflow::rows::{RowBatch, RowKind};
use output::RankOutput;
use state::{RankState, RankedRow};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The operator of a [`RankSpec`].
pub struct Rank {
    spec: RankSpec,
    /// The indexes of the rows that are emitted.
    shown: Range<usize>,
    /// Those that were emitted before an update.
    formerly_shown: Range<usize>,
    /// Those that a later state has emitted.
    later_shown: Range<usize>,
    backfill: Backfill<RankState>,
    table: StateTable<RankState>,
    keys: KeyBatch,
    /// A batch whose changes did not fit one step.
    open: Option<PendingBatch>,
    output: RankOutput,
    watermark_ms: i64,
    late_rows: LateRows,
    unknown: UnknownRetractions,
}

struct PendingBatch {
    rows: RowBatch,
    encoder: RowEncoder,
    order: OrderEncoder,
    /// Of the rows that are loaded so far.
    slots: Vec<EntryIndex>,
    /// When each row is final, unless changes are emitted at once.
    due_ms: Option<Vec<i64>>,
    next: usize,
}

impl PendingBatch {
    fn ranked(&self, row: usize, scratch: &mut RankScratch) -> RankedRow {
        RankedRow::new(
            self.order.row(row, &mut scratch.order),
            scratch.row.row(&self.encoder, row),
        )
    }
}

/// Buffers for the two parts of a [`RankedRow`].
#[derive(Default)]
struct RankScratch {
    order: Vec<u8>,
    row: EncodedAhead,
}

/// The indexes of the rows from the first rank to the last.
fn indexes([first, last]: [u64; 2]) -> Range<usize> {
    let index = |index: u64| usize::try_from(index).unwrap_or(usize::MAX);
    index(first.saturating_sub(1))..index(last)
}

impl Rank {
    pub(super) fn new(
        spec: &RankSpec,
        input: &Schema,
        schema: SchemaRef,
        backend: &StateBackend,
        unknown: UnknownRetractions,
    ) -> Result<Self, OperatorError> {
        let is_windowed = matches!(spec.emit, RankEmit::AtWindowEnd { .. });
        let conversions = RowConversion::all(&backend.history, 0)?;
        let convert = move |ranking: &mut RankState, version: usize| ranking.convert(&conversions[version]);
        Ok(Self {
            spec: spec.clone(),
            shown: indexes([spec.first, spec.last]),
            formerly_shown: indexes(backend.edit.former_ranks.unwrap_or([spec.first, spec.last])),
            later_shown: indexes([spec.first, spec.last]),
            backfill: Backfill::new(&backend.edit),
            table: StateTable::new("ranks", backend, spec.ttl_ms.filter(|_| !is_windowed))?
                .converting(convert)?,
            keys: KeyBatch::default(),
            open: None,
            output: RankOutput {
                schema,
                rows: RowGatherer::new(input.fields())?,
                row_numbers: spec.numbered.then(Vec::new),
                kinds: Vec::new(),
                input_rows: Vec::new(),
                emits_update_before: true,
            },
            watermark_ms: NO_WATERMARK,
            late_rows: LateRows::default(),
            unknown,
        })
    }

    /// Treats retractions as the planner has decided.
    fn with_rule(mut self, rule: &RetractionRule) -> Self {
        self.output.emits_update_before = !matches!(rule, RetractionRule::OmitUpdateBefore);
        self
    }

    fn ties(&self) -> Ties {
        if self.spec.newest_first {
            Ties::First
        } else {
            Ties::Last
        }
    }

    fn add(&mut self, open: &PendingBatch, row: usize, scratch: &mut RankScratch) -> Result<(), StateError> {
        let (slot, due_ms) = (open.slots[row], open.due_ms.as_ref().map(|due_ms| due_ms[row]));
        let ranking = self.table.get(slot);
        if ranking.is_done {
            return Ok(());
        }
        // A row of the watermark's own time is not late, but a window ends with it.
        let at_end = matches!(self.spec.emit, RankEmit::AtWindowEnd { .. });
        if let Some(late_from_ms) = due_ms.map(|due_ms| due_ms.saturating_add(i64::from(!at_end)))
            && late_from_ms <= self.watermark_ms
        {
            self.late_rows
                .add(&open.rows, row, late_from_ms, self.watermark_ms);
            return Ok(());
        }
        let ties = self.ties();
        let order = open.order.row(row, &mut scratch.order);
        let index = ranking.rows.index_for(order, ties);
        if index >= self.shown.end && !self.spec.retracts {
            return Ok(());
        }
        let (ranking, mut log) = self.table.get_with_rows(slot);
        let values = scratch.row.row(&open.encoder, row);
        if self.shown == (0..1) && !self.spec.retracts && due_ms.is_none() {
            // Deduplication: a key never needs room for two rows.
            let old = ranking.rows.get(0).map(RankedRow::row);
            match self.output.emits_update_before || open.rows.kinds.is_some() {
                true => (self.output).replace(&mut log, old, Some(StateRow::Inline(values)), 0, true)?,
                false => self.output.replace_by_input(&mut log, old, values, row)?,
            }
            if ranking.rows.len() == 1 {
                old.into_iter().for_each(|old| log.release(old));
                ranking.rows.change_only(|only| only.set(order, values));
                return Ok(());
            }
            // State from before an update may have the rows of further ranks.
            while !ranking.rows.is_empty() {
                log.release(ranking.rows.remove(ranking.rows.len() - 1).row());
            }
            ranking.rows.insert(0, RankedRow::new(order, values), ties);
            return Ok(());
        }
        ranking.rows.insert(index, RankedRow::new(order, values), ties);
        match due_ms {
            Some(due_ms) => {
                ranking.due_ms = Some(ranking.due_ms.map_or(due_ms, |known_ms| known_ms.min(due_ms)))
            }
            None => self
                .output
                .shift(&mut log, &ranking.rows, &self.shown, index, true)?,
        }
        // State from before an update may have the rows of further ranks.
        while ranking.rows.len() > self.shown.end && !self.spec.retracts {
            log.release(ranking.rows.remove(self.shown.end).row());
        }
        Ok(())
    }

    /// Applies a retraction, together with the next row if that adds to the same key: no other row enters the result between
    /// the two. Returns how many rows are done.
    fn retract(
        &mut self,
        open: &PendingBatch,
        row: usize,
        scratch: &mut RankScratch,
    ) -> Result<usize, StateError> {
        let (slot, ties) = (open.slots[row], self.ties());
        let (RankState { rows, .. }, mut log) = self.table.get_with_rows(slot);
        let order = open.order.row(row, &mut scratch.order);
        let sought = SoughtRow::new(scratch.row.row(&open.encoder, row));
        let is_it = |ranked: &RankedRow| log.is(ranked.row(), &sought);
        let Some(from) = rows.find_by(order, || sought.hash().into(), is_it)? else {
            self.unknown.count();
            return Ok(1);
        };
        if open.slots.get(row + 1) != Some(&slot) || !open.rows.kind(row + 1).is_accumulate() {
            self.output.shift(&mut log, rows, &self.shown, from, false)?;
            log.release(rows.remove(from).row());
            return Ok(1);
        }
        let old = rows.remove(from);
        log.release(old.row());
        let new = open.ranked(row + 1, scratch);
        let to = rows.index_for(new.order(), ties);
        rows.insert(to, new, ties);
        let is_update = open.rows.kind(row) == RowKind::UpdateBefore;
        self.output
            .exchange(&mut log, rows, &self.shown, &old, (from, to), is_update)?;
        Ok(2)
    }

    /// A row is compared with the logged ones that have its hash. During a lazy restore, those of a batch are fetched together.
    fn fetch_equal_rows(&mut self, open: &mut PendingBatch) -> Result<(), StateError> {
        self.table
            .load_ahead(&self.keys, open.rows.len(), &mut open.slots)?;
        let mut scratch = Vec::new();
        let hashes = std::cell::LazyCell::new(|| -> BTreeSet<u32> {
            let rows = 0..open.rows.len();
            rows.map(|row| row_hash(open.encoder.row(row, &mut scratch)))
                .collect()
        });
        self.table
            .fetch_rows(&open.slots, |row| hashes.contains(&row.hash))
    }

    /// Works rows until the output is full.
    fn step(&mut self, open: &mut PendingBatch) -> Result<(), OperatorError> {
        let mut scratch = RankScratch::default();
        while open.next < open.rows.len() && !self.output.rows.is_full() {
            // A retraction looks at the next row too.
            self.table
                .load_ahead(&self.keys, open.next + 2, &mut open.slots)?;
            self.table
                .fetch_ahead(&open.slots, open.next, |ranking| ranking.rows.prefetch_last());

            if open.rows.kind(open.next).is_accumulate() {
                self.add(open, open.next, &mut scratch)?;
                open.next += 1;
            } else {
                open.next += self.retract(open, open.next, &mut scratch)?;
            }
        }
        self.unknown.report()?;
        Ok(())
    }

    /// Emits some of the rankings that are final.
    fn emit_due(&mut self) -> Result<(), StateError> {
        for slot in self.table.load_due(self.watermark_ms)? {
            if self.output.rows.is_full() {
                break;
            }
            let (ranking, group) = (self.table.take(slot), self.table.key_group(slot));
            self.table.get_mut(slot).is_done = matches!(self.spec.emit, RankEmit::FirstInTime { .. });
            for (index, row) in ranking.rows_in(&self.shown) {
                self.output.push(group, row, index, RowKind::Insert)?;
            }
        }
        Ok(())
    }
}

impl Operator for Rank {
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
        out: &mut dyn Collector,
    ) -> Result<(), OperatorError> {
        self.keys.fill(&rows.batch, &self.spec.keys)?;
        let mut open = PendingBatch {
            encoder: RowEncoder::new(rows.batch.columns())?,
            order: OrderEncoder::new(&self.spec.order, &rows.batch)?,
            slots: Vec::with_capacity(rows.len()),
            due_ms: match self.spec.emit {
                RankEmit::Changes => None,
                RankEmit::AtWindowEnd { column, zone } => Some(window_closes_ms(&rows.batch, column, zone)?),
                RankEmit::FirstInTime { column } => Some(times_ms(&rows.batch, column)?.to_vec()),
            },
            rows,
            next: 0,
        };
        if self.table.is_loading() {
            self.fetch_equal_rows(&mut open)?;
        }
        self.open = Some(open);
        self.drain(out)
    }

    fn on_watermark(&mut self, watermark_ms: i64) -> Result<(), OperatorError> {
        self.watermark_ms = self.watermark_ms.max(watermark_ms);
        self.backfill.on_watermark(watermark_ms);
        Ok(())
    }

    fn has_more(&self) -> bool {
        self.open.is_some() || self.backfill.is_due() || self.table.is_due(self.watermark_ms)
    }

    fn drain(&mut self, out: &mut dyn Collector) -> Result<(), OperatorError> {
        let mut input = None;
        match self.open.take() {
            Some(mut open) => {
                self.step(&mut open)?;
                input = Some(open.rows.batch.clone());
                self.open = Some(open).filter(|open| open.next < open.rows.len());
            }
            None if self.backfill.is_due() => self.push_stored(out)?,
            None => self.emit_due()?,
        }
        if self.open.is_none() {
            self.table.end_batch()?;
        }
        out.emit(self.output.finish(&mut self.table, input.as_ref())?)
    }

    fn flush(&mut self) {
        self.backfill.flush();
    }

    fn after_restore(&mut self, watermark_ms: i64, _: &BTreeMap<u32, i64>) -> Result<(), OperatorError> {
        self.backfill.begin(&mut self.table)?;
        self.on_watermark(watermark_ms)
    }

    fn late_rows(&mut self) -> Option<&mut LateRows> {
        Some(&mut self.late_rows)
    }
}
