//! `MATCH_RECOGNIZE`: sorts the rows of each key by time, and advances the key's partial matches with each row.
//!
//! ```
//! # use holdfast_worker::testing::Example;
//! let mut falls = Example::of(
//!     "SELECT * FROM timed MATCH_RECOGNIZE (
//!        PARTITION BY k ORDER BY ts
//!        MEASURES A.v AS high, B.v AS low
//!        PATTERN (A B) DEFINE B AS B.v < A.v)",
//! );
//! assert_eq!(falls.rows("1 5 1, 1 7 2, 2 9 3"), "");
//! assert_eq!(falls.rows("1 4 4"), "+I 1 7 4");
//! ```
//!
//! `state` holds the rows and matches of a key, `matcher` advances them, `conditions` and `scalar` evaluate `DEFINE`, and `terms`
//! builds columns from matches.

mod conditions;
mod factory;
mod matcher;
mod queue;
mod scalar;
mod state;
mod terms;
mod values;

#[cfg(test)]
mod tests;

use super::conversions::RowConversion;
use super::registry::OperatorContext;
use super::time::times_ms;
use super::{Collector, END_WATERMARK, LateRows, NO_WATERMARK, Operator, OperatorError, RuntimeProperties};
use crate::keys::canonical::KeyBatch;
use crate::keys::order::OrderEncoder;
use crate::keys::row::RowEncoder;
use crate::operators::processing_time::ProcessingTime;
use crate::state::KeyedState;
use crate::state::table::{EntryIndex, StateTable};
use conditions::{PatternConditions, VariableSet};
use holdfast_dataflow::operator::MatchSpec;
use holdfast_dataflow::rows::{RowBatch, RowKind};
use matcher::PatternMatcher;
use state::{PatternRow, PatternState};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use terms::TermColumns;
use values::ValueColumn;

/// Its state table in checkpoints.
const TABLE: &str = "matches";
/// One call advances about so many partial matches by a row, so that the slot's other tasks get their turn.
const STEPS_PER_CALL: usize = 1 << 16;
/// An operator that waits for a processing time looks at the clock this often, which may be set forward meanwhile.
const WAIT_MS_MAX: i64 = 1000;

/// The operator of a [`MatchSpec`].
pub struct MatchRecognize {
    spec: Arc<MatchSpec>,
    table: StateTable<PatternState>,
    keys: KeyBatch,
    conditions: PatternConditions,
    matcher: PatternMatcher,
    output: TermColumns,
    /// Rows and timeouts up to this time are due: the watermark, or the clock.
    reached_ms: i64,
    late_rows: LateRows,
    /// The keys that have a row in this round, each with where its partial matches begin in `fitting`.
    round: Vec<(EntryIndex, usize)>,
    /// For each of those partial matches, the variables that the row fits.
    fitting: Vec<VariableSet>,
}

impl MatchRecognize {
    fn new(spec: &MatchSpec, context: &OperatorContext<'_>) -> Result<Self, OperatorError> {
        let row_values = spec.row_values.iter();
        let spec = Arc::new(MatchSpec {
            row_values: row_values
                .map(|value| terms::in_runtime(value, &context.runtime))
                .collect(),
            ..spec.clone()
        });
        let input = context.input(0)?;
        let conversions = RowConversion::all(&context.backend.history, 0)?;
        let convert = move |state: &mut PatternState, version: usize| state.convert(&conversions[version]);
        Ok(Self {
            table: StateTable::new(TABLE, context.backend, None)?.converting(convert)?,
            keys: KeyBatch::default(),
            conditions: PatternConditions::new(&spec, input, &context.runtime)?,
            matcher: PatternMatcher::new(&spec),
            output: TermColumns::new(&spec.output, input, context.output, &context.runtime)?,
            reached_ms: NO_WATERMARK,
            late_rows: LateRows::default(),
            round: Vec::new(),
            fitting: Vec::new(),
            spec,
        })
    }

    /// Gives each of these keys its due rows, one row of each key in a round. Returns the steps that are left of `budget`.
    fn advance(&mut self, slots: &[EntryIndex], mut budget: usize) -> Result<usize, OperatorError> {
        self.round.clear();
        self.round.extend(slots.iter().map(|slot| (*slot, 0)));
        while !self.round.is_empty() && budget > 0 && !self.output.is_full() {
            self.fitting.clear();
            let mut active = 0;
            for index in 0..self.round.len() {
                let (slot, _) = self.round[index];
                let state = self.table.get_mut(slot);
                if self.matcher.admit(state, self.reached_ms, &mut self.output)? {
                    self.round[active] = (slot, self.fitting.len());
                    active += 1;
                    self.conditions.test(state, &mut self.fitting)?;
                }
            }
            self.round.truncate(active);
            self.conditions.finish(&mut self.fitting)?;
            for (slot, first) in &self.round {
                let state = self.table.get_mut(*slot);
                self.matcher
                    .step(state, &self.fitting[*first..], &mut self.output)?;
            }
            budget = budget.saturating_sub(self.fitting.len());
        }
        Ok(budget)
    }
}

impl Operator for MatchRecognize {
    fn properties(&self) -> RuntimeProperties {
        RuntimeProperties {
            processing_time: match self.spec.time_column.is_none() {
                true => ProcessingTime::OfAttempt(self.reached_ms),
                false => ProcessingTime::Unused,
            },
            reached_ms: None,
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
        let batch = &rows.batch;
        let times_ms = self
            .spec
            .time_column
            .map(|column| times_ms(batch, column))
            .transpose()?;
        let order = OrderEncoder::new(&self.spec.order, batch)?;
        let values = self
            .spec
            .row_values
            .iter()
            .map(|value| ValueColumn::new(value, batch));
        let values = values.collect::<Result<Vec<_>, _>>()?;
        let encoder = RowEncoder::new(batch.columns())?;
        self.keys.fill(batch, &self.spec.keys)?;
        let mut bytes = Vec::new();
        for (row, slot) in self.table.load(&self.keys)?.into_iter().enumerate() {
            let time_ms = times_ms
                .as_ref()
                .map_or(self.reached_ms, |times_ms| times_ms[row]);
            // After a rescale, a key may have come further than its new subtask.
            let is_behind = time_ms <= self.reached_ms || time_ms < self.table.get(slot).latest_ms();
            if times_ms.is_some() && is_behind {
                let reached_ms = self.reached_ms.max(self.table.get(slot).latest_ms());
                self.late_rows.add(&rows, row, time_ms, reached_ms);
                continue;
            }
            bytes.clear();
            order.put(row, &mut bytes);
            let values_at = bytes.len();
            values.iter().for_each(|column| column.put(row, &mut bytes));
            let columns_at = bytes.len();
            encoder.put(row, &mut bytes);
            let row = PatternRow::new(time_ms, &bytes, values_at, columns_at);
            self.table.get_mut(slot).buffer(row);
        }
        Ok(self.table.end_batch()?)
    }

    fn on_watermark(&mut self, watermark_ms: i64) -> Result<(), OperatorError> {
        // The end of the input ends processing time too.
        if self.spec.time_column.is_some() || watermark_ms == END_WATERMARK {
            self.reached_ms = self.reached_ms.max(watermark_ms);
        }
        Ok(())
    }

    fn on_clock(&mut self, now_ms: u64) -> Result<Option<Duration>, OperatorError> {
        if self.spec.time_column.is_none() {
            self.reached_ms = self.reached_ms.max(i64::try_from(now_ms).unwrap_or(i64::MAX));
            let wait = self.table.next_due_ms().map(|due_ms| {
                let left_ms = due_ms.saturating_sub(self.reached_ms).clamp(1, WAIT_MS_MAX);
                Duration::from_millis(left_ms.unsigned_abs())
            });
            return Ok(wait);
        }
        Ok(None)
    }

    fn has_more(&self) -> bool {
        self.table.is_due(self.reached_ms)
    }

    fn drain(&mut self, out: &mut dyn Collector) -> Result<(), OperatorError> {
        let due = self.table.load_due(self.reached_ms)?;
        // Keys advance together only to share Arrow's batches. One at a time, a key stays in the processor's cache.
        let together = if self.conditions.has_batched() {
            due.len()
        } else {
            1
        };
        let mut budget = STEPS_PER_CALL;
        for slots in due.chunks(together.max(1)) {
            budget = self.advance(slots, budget)?;
        }
        self.table.end_batch()?;
        if self.output.is_empty() {
            return Ok(());
        }
        let batch = self.output.finish()?;
        let kinds = vec![RowKind::Insert; batch.num_rows()];
        out.emit(RowBatch::new(batch, kinds))
    }

    fn after_restore(&mut self, watermark_ms: i64, _: &BTreeMap<u32, i64>) -> Result<(), OperatorError> {
        if self.spec.time_column.is_some() {
            self.reached_ms = watermark_ms;
        }
        Ok(())
    }

    fn late_rows(&mut self) -> Option<&mut LateRows> {
        Some(&mut self.late_rows)
    }
}
