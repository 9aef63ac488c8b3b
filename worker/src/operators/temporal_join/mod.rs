//! The event-time temporal join. A left row waits until the watermark of both inputs reaches its time, and is then joined with
//! the version of its key that was valid at that time. Of the versions behind the watermark only the last one is kept.
//!
//! ```
//! # use holdfast_worker::testing::Example;
//! let mut join = Example::of(
//!     "CREATE VIEW rates AS SELECT * FROM other QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY ts DESC) = 1;
//!      SELECT t.v, r.v FROM timed t JOIN rates FOR SYSTEM_TIME AS OF t.ts r ON t.k = r.k",
//! );
//! assert_eq!(join.rows("1 100 5, 1 200 12, 1 300 30"), "");
//! assert_eq!(join.right("1 7 0, 1 8 10, 1 9 20"), "+I 100 7, +I 200 8");
//! ```

mod factory;
mod state;
#[cfg(test)]
mod tests;

use super::FailedRows;
use super::failed_rows::join_condition;
use super::time::{times_ms, to_millis};
use super::{Collector, Operator, OperatorError, OperatorPoll, RuntimeProperties, batch_of};
use crate::keys::canonical::KeyBatch;
use crate::keys::row::{RowDecoder, RowEncoder};
use crate::state::KeyedState;
use crate::state::table::{SmallBytes, StateTable};
use arrow::array::{Array, BooleanArray, UInt32Array};
use arrow::compute::{filter_record_batch, take};
use arrow::datatypes::SchemaRef;
use arrow::record_batch::RecordBatch;
use holdfast_dataflow::operator::TemporalJoinSpec;
use holdfast_dataflow::rows::{RowBatch, RowKind};
use holdfast_dataflow::warnings::Warnings;
use state::{KeyHistory, TimedRow};
use std::sync::Arc;

const LEFT: usize = 0;
const RIGHT: usize = 1;

const LOST_VERSIONS: &str = "late rows of a temporal join whose version was already cleaned up";
const LOST_VERSIONS_ADVICE: &str =
    "such a row finds no match; increase the delay of the left table's WATERMARK";

/// The operator of a [`TemporalJoinSpec`].
pub struct TemporalJoin {
    spec: TemporalJoinSpec,
    schema: SchemaRef,
    table: StateTable<KeyHistory>,
    keys: KeyBatch,
    decoders: [RowDecoder; 2],
    watermark_ms: i64,
    ttl_clock: TtlClock,
    warnings: Arc<Warnings>,
    failed_rows: Option<FailedRows>,
}

/// The clock by which keys expire. It stops while event time is stalled, so that the rows which are yet to come find their
/// versions.
#[derive(Default)]
struct TtlClock {
    now_ms: u64,
    polled_ms: Option<u64>,
    /// How far it has run since the watermark last advanced.
    stalled_ms: u64,
}

impl TtlClock {
    /// Follows the worker's clock, but by no more than `stall_ms_max` between two watermarks.
    fn advance(&mut self, now_ms: u64, stall_ms_max: Option<u64>) -> u64 {
        let mut elapsed_ms = now_ms.saturating_sub(self.polled_ms.replace(now_ms).unwrap_or(now_ms));
        match stall_ms_max {
            Some(stall_ms_max) => {
                elapsed_ms = elapsed_ms.min(stall_ms_max.saturating_sub(self.stalled_ms));
                self.stalled_ms += elapsed_ms;
            }
            None => self.stalled_ms = 0,
        }
        self.now_ms += elapsed_ms;
        self.now_ms
    }
}

impl TemporalJoin {
    fn add_rows(&mut self, rows: &RowBatch) -> Result<(), OperatorError> {
        let times_ms = times_ms(&rows.batch, self.spec.times[LEFT])?;
        let encoder = RowEncoder::new(rows.batch.columns())?;
        let mut values = Vec::new();
        for (row, slot) in self.table.load(&self.keys)?.into_iter().enumerate() {
            values.clear();
            encoder.put(row, &mut values);
            self.table.get_mut(slot).push_waiting(TimedRow {
                time_ms: times_ms[row],
                kind: rows.kind(row),
                values: SmallBytes::from_slice(&values),
            });
        }
        Ok(())
    }

    fn add_versions(&mut self, rows: &RowBatch) -> Result<(), OperatorError> {
        let time_column = self.spec.times[RIGHT];
        // A delete may have nothing but its key.
        let (times_ms, nulls) = to_millis(rows.batch.column(time_column))?;
        let keys = self.spec.keys[RIGHT].iter().zip(&self.spec.nulls_equal);
        let strict_keys = keys.filter(|(_, nulls_equal)| !**nulls_equal);
        let strict_keys: Vec<_> = strict_keys.map(|(key, _)| rows.batch.column(*key)).collect();
        let encoder = RowEncoder::new(rows.batch.columns())?;
        let mut values = Vec::new();
        for (row, slot) in self.table.load(&self.keys)?.into_iter().enumerate() {
            if strict_keys.iter().any(|key| key.is_null(row)) {
                continue;
            }
            let time_ms = nulls
                .as_ref()
                .is_none_or(|nulls| nulls.is_valid(row))
                .then(|| times_ms[row]);
            let (history, kind) = (self.table.get_mut(slot), rows.kind(row));
            if !kind.is_accumulate() {
                history.retract_version(kind, time_ms);
                continue;
            }
            let Some(time_ms) = time_ms else {
                return Err(OperatorError::invalid_row(format!(
                    "the event time '{}' of a version is NULL; give such rows a time with COALESCE",
                    rows.batch.schema().field(time_column).name()
                )));
            };
            values.clear();
            encoder.put(row, &mut values);
            let values = SmallBytes::from_slice(&values);
            history.put_version(TimedRow {
                time_ms,
                kind,
                values,
            });
        }
        Ok(())
    }

    /// Puts some of the due rows and their versions into the decoders. Returns their kinds, and which have a version.
    fn take_due(&mut self) -> Result<(Vec<RowKind>, Vec<bool>), OperatorError> {
        let (mut kinds, mut has_version, mut lost) = (Vec::new(), Vec::new(), 0);
        for slot in self.table.load_due(self.watermark_ms)? {
            let history = self.table.get_mut(slot);
            // Once the batch is full, the rest stays due.
            while !self.decoders.iter().any(RowDecoder::is_full)
                && let Some(row) = history.pop_due(self.watermark_ms)
            {
                let version = history.version_at(row.time_ms);
                lost += u64::from(
                    version.is_none() && row.kind.is_accumulate() && history.may_have_lost(row.time_ms),
                );
                match version {
                    Some(version) => self.decoders[RIGHT].push(version)?,
                    None if self.spec.outer => self.decoders[RIGHT].push_nulls(),
                    None => continue,
                }
                self.decoders[LEFT].push(&row.values)?;
                kinds.push(row.kind);
                has_version.push(version.is_some());
            }
            history.prune(self.watermark_ms);
        }
        self.table.end_batch()?;
        if lost > 0 {
            self.warnings
                .report(LOST_VERSIONS, lost, || LOST_VERSIONS_ADVICE.to_owned());
        }
        Ok((kinds, has_version))
    }

    /// Which of the pairs that have a version meet the condition. It is not evaluated for the others.
    fn matches(&self, pairs: &RecordBatch, mut has_version: Vec<bool>) -> Result<Vec<bool>, OperatorError> {
        let Some(expr) = self
            .spec
            .condition
            .as_ref()
            .filter(|_| has_version.contains(&true))
        else {
            return Ok(has_version);
        };
        let candidates = filter_record_batch(pairs, &BooleanArray::from(has_version.clone()))?;
        let meets = join_condition(expr, &candidates, self.failed_rows.as_ref())?;
        for (matches, meets) in has_version.iter_mut().filter(|has| **has).zip(&meets) {
            *matches = meets == Some(true);
        }
        Ok(has_version)
    }
}

impl Operator for TemporalJoin {
    fn properties(&self) -> RuntimeProperties {
        RuntimeProperties::PLAIN
    }

    fn state(&mut self) -> Option<&mut dyn KeyedState> {
        Some(&mut self.table)
    }

    fn on_rows(
        &mut self,
        side: usize,
        rows: RowBatch,
        _out: &mut dyn Collector,
    ) -> Result<(), OperatorError> {
        self.keys.fill(&rows.batch, &self.spec.keys[side])?;
        match side {
            LEFT => self.add_rows(&rows)?,
            _ => self.add_versions(&rows)?,
        }
        Ok(self.table.end_batch()?)
    }

    fn on_watermark(&mut self, watermark_ms: i64) -> Result<(), OperatorError> {
        if watermark_ms > self.watermark_ms {
            self.watermark_ms = watermark_ms;
            self.ttl_clock.stalled_ms = 0;
        }
        Ok(())
    }

    fn poll(&mut self, now_ms: u64) -> Result<OperatorPoll, OperatorError> {
        let waiting_ttl_ms = self.table.next_due_ms().and(self.spec.ttl_ms);
        let stall_ms_max = waiting_ttl_ms.map(|ttl_ms| ttl_ms.unsigned_abs() / 2);
        let timer = self
            .table
            .maintain(self.ttl_clock.advance(now_ms, stall_ms_max))?;
        Ok(OperatorPoll {
            timer,
            ..OperatorPoll::default()
        })
    }

    fn has_more(&self) -> bool {
        self.table.is_due(self.watermark_ms)
    }

    fn drain(&mut self, out: &mut dyn Collector) -> Result<(), OperatorError> {
        let (kinds, has_version) = self.take_due()?;
        if kinds.is_empty() {
            return Ok(());
        }
        let left = self.decoders[LEFT].finish()?;
        let right = self.decoders[RIGHT].finish()?;
        let pairs = batch_of(&self.schema, [&left[..], &right[..]].concat(), kinds.len())?;
        if self.spec.condition.is_none() {
            return out.emit(RowBatch::new(pairs, kinds));
        }
        let matches = self.matches(&pairs, has_version)?;
        if !self.spec.outer {
            return out.emit(RowBatch::new(pairs, kinds).filter(&BooleanArray::from(matches))?);
        }
        let matched: UInt32Array = (0u32..)
            .zip(matches)
            .map(|(row, matches)| matches.then_some(row))
            .collect();
        let mut columns = left;
        for column in &right {
            columns.push(take(column, &matched, None)?);
        }
        out.emit(RowBatch::new(
            batch_of(&self.schema, columns, kinds.len())?,
            kinds,
        ))
    }
}
