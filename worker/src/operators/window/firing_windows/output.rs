//! Turns the firings of one step into changes: each result is compared with the one that its window emitted last.

use super::FiringWindows;
use super::state::FiringWindow;
use crate::aggregates::{AggregateCall, ResultBuilder};
use crate::keys::row::{BATCH_BYTES_MAX, RowEncoder};
use crate::operators::time::from_millis;
use crate::operators::{OperatorError, batch_of};
use crate::state::StateError;
use crate::state::table::EntryIndex;
use holdfast_common::limits::BATCH_ROWS;
use holdfast_dataflow::operator::WindowOutput;
use holdfast_dataflow::rows::{RowBatch, RowKind};

/// A window that has fired.
#[derive(Clone, Copy)]
struct Firing {
    slot: EntryIndex,
    start_ms: i64,
    end_ms: i64,
    /// The index of its results; `None` if it has no rows.
    results: Option<usize>,
}

/// The windows that fire in one step, with their results at that moment.
pub struct Firings<'a> {
    fired: Vec<Firing>,
    results: Vec<ResultBuilder<'a>>,
    result_count: usize,
    key_bytes: usize,
}

impl<'a> Firings<'a> {
    pub fn new(calls: &'a [AggregateCall]) -> Self {
        Self {
            fired: Vec::new(),
            results: calls.iter().map(ResultBuilder::new).collect(),
            result_count: 0,
            key_bytes: 0,
        }
    }

    /// Whether they make a batch. A firing emits up to two rows.
    pub fn is_full(&self) -> bool {
        let bytes: usize = self.results.iter().map(ResultBuilder::bytes).sum();
        2 * self.fired.len() >= BATCH_ROWS || 2 * (bytes + self.key_bytes) >= BATCH_BYTES_MAX
    }

    /// Fires a window of the key in `slot`, which has `key_bytes`.
    pub fn push(
        &mut self,
        slot: EntryIndex,
        key_bytes: usize,
        window: &mut FiringWindow,
    ) -> Result<(), StateError> {
        self.key_bytes += key_bytes;
        window.fires_ms = None;
        let results = (window.count != 0).then_some(self.result_count);
        if results.is_some() {
            let mut columns = self.results.iter_mut().zip(&window.running);
            columns.try_for_each(|(column, running)| column.push(running))?;
            self.result_count += 1;
        }
        self.fired.push(Firing {
            slot,
            start_ms: window.start_ms,
            end_ms: window.end_ms,
            results,
        });
        Ok(())
    }
}

impl FiringWindows {
    /// The changes that firings make, if any. The table's batch must still be open.
    pub(super) fn changes(&mut self, firings: Firings<'_>) -> Result<Option<RowBatch>, OperatorError> {
        let columns = firings.results.into_iter().filter(|_| firings.result_count > 0);
        let columns = columns
            .map(ResultBuilder::finish)
            .collect::<Result<Vec<_>, _>>()?;
        let encoder = RowEncoder::new(&columns)?;
        let (mut emitted, mut kinds) = (Vec::new(), Vec::new());
        for firing in firings.fired {
            let Some(window) = self.table.get_mut(firing.slot).ending_at(firing.end_ms) else {
                continue;
            };
            let new = firing.results.map(|index| {
                let mut row = Vec::new();
                encoder.put(index, &mut row);
                row
            });
            let old = std::mem::replace(&mut window.emitted, new);
            let (old_kind, new_kind) = match (&old, &window.emitted) {
                (old, new) if old == new => continue,
                (Some(_), Some(_)) => (RowKind::UpdateBefore, RowKind::UpdateAfter),
                _ => (RowKind::Delete, RowKind::Insert),
            };
            for (row, kind) in [(&old, old_kind), (&window.emitted, new_kind)] {
                if let Some(row) = row {
                    self.result_decoder.push(row)?;
                    emitted.push(firing);
                    kinds.push(kind);
                }
            }
        }
        if emitted.is_empty() {
            return Ok(None);
        }
        let results = self.result_decoder.finish()?;
        let keys = self
            .key_decoder
            .decode(emitted.iter().map(|firing| self.table.key(firing.slot)))?;
        let mut columns = Vec::with_capacity(self.spec.output.len());
        for (output, field) in self.spec.output.iter().zip(self.schema.fields()) {
            let times = |of: &dyn Fn(&Firing) -> i64| {
                from_millis(&emitted.iter().map(of).collect::<Vec<_>>(), field.data_type())
            };
            let missing =
                || OperatorError::invalid_plan(format!("there is no column for '{}'", field.name()));
            columns.push(match *output {
                WindowOutput::Key(key) => keys.get(key).cloned().ok_or_else(missing)?,
                WindowOutput::Start => times(&|firing| firing.start_ms)?,
                WindowOutput::End => times(&|firing| firing.end_ms)?,
                WindowOutput::Time => times(&|firing| self.bounds.rowtime(firing.end_ms))?,
                WindowOutput::Aggregate(call) => results.get(call).cloned().ok_or_else(missing)?,
            });
        }
        Ok(Some(RowBatch::new(
            batch_of(&self.schema, columns, kinds.len())?,
            kinds,
        )))
    }
}
