//! Joins of two inputs. Each row probes the other side's rows of its key, and is stored for later probes.
//!
//! A regular outer join emits an unmatched row at once, and retracts it when a match arrives. An interval or window join
//! emits it when the row expires, and is append-only.
//!
//! ```
//! # use holdfast_worker::testing::Example;
//! let mut join = Example::of("SELECT * FROM a LEFT JOIN b ON a.k = b.k");
//! assert_eq!(join.rows("+I 1 5"), "+I 1 5 null null");
//! assert_eq!(join.right("+I 1 7"), "-D 1 5 null null, +I 1 5 1 7");
//! assert_eq!(join.right("-U 1 7, +U 1 8"), "-U 1 5 1 7, +U 1 5 1 8");
//! ```
//!
//! | file | holds |
//! |---|---|
//! | `rows` | the state of one key |
//! | `probe` | a batch that probes the other side's rows |
//! | `candidates` | the kept rows that it meets, and their columns |
//! | `pairs` | how it finds its pairs, and what they emit |
//! | `existence` | the same for semi and anti joins that only ask whether the other side has a row |
//! | `ended` | the rows that need not be stored after the end of an input |
//! | `expiry` | the sweep of a side whose TTL is shorter than the other's |

mod candidates;
mod ended;
mod existence;
mod expiry;
mod factory;
mod pairs;
mod probe;
mod rows;
#[cfg(test)]
mod tests;

pub(super) use factory::join_fields;

use super::conversions::RowConversion;
use super::time::{times_ms, to_millis, window_closes_ms};
use super::unknown_retractions::UnknownRetractions;
use super::{
    Collector, END_WATERMARK, FailedRows, LateRows, NO_WATERMARK, Operator, OperatorError, RuntimeProperties,
    TaskNotice, batch_of,
};
use crate::keys::canonical::KeyBatch;
use crate::operators::processing_time::ProcessingTime;
use crate::state::row_log::RowGatherer;
use crate::state::table::{EntryIndex, StateTable};
use crate::state::{KeyedState, StateBackend};
use arrow::array::{ArrayRef, BooleanArray};
use arrow::datatypes::{Field, Schema, SchemaRef};
use holdfast_dataflow::compatibility::expired_by_ttl;
use holdfast_dataflow::expr::RuntimeContext;
use holdfast_dataflow::operator::{JoinKind, JoinSpec, JoinTime};
use holdfast_dataflow::rows::{RowBatch, RowKind};
use probe::ProbeBatch;
use rows::KeyRows;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const LEFT: usize = 0;
const RIGHT: usize = 1;

/// The operator of a [`JoinSpec`].
pub struct Join {
    spec: JoinSpec,
    schema: SchemaRef,
    pair_schema: SchemaRef,
    /// For each column of a pair, whether the condition reads it.
    condition_columns: Vec<bool>,
    table: StateTable<KeyRows>,
    /// For each side: rows of this time or before have expired under an earlier TTL.
    formerly_expired_ms: [i64; 2],
    /// [`holdfast_dataflow::compatibility::StateHistory::ttl_from_ms`].
    ttl_from_ms: Option<i64>,
    keys: KeyBatch,
    /// For each side's kept rows.
    decoders: [RowGatherer; 2],
    /// A batch whose pairs did not fit one step.
    probe: Option<ProbeBatch>,
    /// The watermark, or processing time in a join that goes by it.
    time_ms: i64,
    late_rows: LateRows,
    unknown: UnknownRetractions,
    failed_rows: Option<FailedRows>,
    ends: ended::JoinEnds,
    sweep: Option<expiry::TtlSweep>,
}

/// Which rows of one side are emitted without a row of the other side.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OuterEmission {
    /// They only come out in pairs.
    Never,
    /// They come out by themselves while they are in no pair.
    Unpaired,
    /// They come out by themselves while they are in a pair.
    Paired,
}

impl OuterEmission {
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
        backend: &StateBackend,
        runtime: &RuntimeContext,
        unknown: UnknownRetractions,
    ) -> Result<Self, OperatorError> {
        let fields = inputs.iter().flat_map(|input| input.fields());
        let fields: Vec<Field> = fields
            .map(|field| Field::clone(field).with_nullable(true))
            .collect();
        let mut spec = spec.clone();
        spec.condition = spec
            .condition
            .map(|expr| expr.with_runtime_context(runtime).unwrap_or(expr));
        // Single rows expire when their key is met or swept. A key goes as a whole once the rows of both sides have.
        let ttls = spec.sides.each_ref().map(|side| side.ttl_ms);
        let expires = spec.time.is_none() && ttls.iter().any(Option::is_some);
        let ttl_ms = ttls
            .iter()
            .map(|ttl_ms| ttl_ms.unwrap_or(i64::MAX))
            .max()
            .filter(|_| expires);
        let conversions = [
            RowConversion::all(&backend.history, LEFT)?,
            RowConversion::all(&backend.history, RIGHT)?,
        ];
        let convert = move |rows: &mut KeyRows, version| rows.convert(&conversions, version);
        Ok(Self {
            condition_columns: candidates::columns_read(spec.condition.as_ref(), fields.len()),
            sweep: expiry::TtlSweep::of(&spec, backend),
            spec,
            schema,
            pair_schema: Arc::new(Schema::new(fields)),
            table: StateTable::new("rows", backend, ttl_ms)?.converting(convert)?,
            formerly_expired_ms: [LEFT, RIGHT].map(|side| backend.history.input_expired_ms(side)),
            ttl_from_ms: backend.history.ttl_from_ms,
            keys: KeyBatch::default(),
            decoders: [
                RowGatherer::new(inputs[LEFT].fields())?,
                RowGatherer::new(inputs[RIGHT].fields())?,
            ],
            probe: None,
            time_ms: NO_WATERMARK,
            late_rows: LateRows::default(),
            unknown,
            failed_rows: None,
            ends: ended::JoinEnds::default(),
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
        self.spec.time.map(|time| time.kept_ms(side))
    }

    /// The rows that are not late, with their times.
    fn timed(&mut self, side: usize, rows: RowBatch) -> Result<(RowBatch, Vec<i64>), OperatorError> {
        let times_ms = match self.spec.time {
            None => vec![self.table.clock_ms(); rows.len()],
            Some(JoinTime::Interval { columns: None, .. }) => vec![self.time_ms; rows.len()],
            Some(JoinTime::Interval {
                columns: Some(columns),
                ..
            }) => match self.emits_pairs() {
                true => times_ms(&rows.batch, columns[side])?.to_vec(),
                // In a subquery, a row without a time has no partner.
                false => to_millis(rows.batch.column(columns[side]))?.0.to_vec(),
            },
            Some(JoinTime::Window { ends, zone }) => {
                let mut times_ms = window_closes_ms(&rows.batch, ends[side], zone)?;
                let in_time: Vec<bool> = times_ms.iter().map(|time_ms| *time_ms > self.time_ms).collect();
                for row in (0..rows.len()).filter(|row| !in_time[*row]) {
                    self.late_rows.add(&rows, row, times_ms[row], self.time_ms);
                }
                times_ms.retain(|time_ms| *time_ms > self.time_ms);
                return Ok((rows.filter(&BooleanArray::from(in_time))?, times_ms));
            }
        };
        Ok((rows, times_ms))
    }

    /// The rows of a side have expired up to this time.
    fn expired_ms(&self, side: usize) -> i64 {
        let ttl_ms = self.spec.sides[side].ttl_ms.filter(|_| self.spec.time.is_none());
        let by_ttl = expired_by_ttl(ttl_ms, self.ttl_from_ms, self.table.clock_ms());
        by_ttl.unwrap_or(i64::MIN).max(self.formerly_expired_ms[side])
    }

    /// Forgets the rows of these keys that have outlived `table.exec.state.ttl`.
    fn forget_expired(&mut self, slots: &[EntryIndex]) {
        for side in [LEFT, RIGHT] {
            let expired_ms = self.expired_ms(side);
            if expired_ms == i64::MIN {
                continue;
            }
            for slot in slots {
                if self.table.get(*slot).sides[side]
                    .at(0)
                    .is_some_and(|oldest| oldest.time_ms <= expired_ms)
                {
                    let (rows, mut log) = self.table.get_with_rows(*slot);
                    rows.sides[side].forget_until(expired_ms, &mut log, |_| true);
                }
            }
        }
    }

    fn emitted(
        &self,
        [mut columns, right]: [Vec<ArrayRef>; 2],
        kinds: Vec<RowKind>,
    ) -> Result<RowBatch, OperatorError> {
        if self.emits_pairs() {
            columns.extend(right);
        }
        Ok(RowBatch::new(
            batch_of(&self.schema, columns, kinds.len())?,
            kinds,
        ))
    }

    /// Forgets some of the rows that can be in no further pair, and emits those that were in none.
    fn forget_due(&mut self) -> Result<RowBatch, OperatorError> {
        let kept_ms = [LEFT, RIGHT].map(|side| self.kept_ms(side).unwrap_or_default());
        let is_interval = matches!(self.spec.time, Some(JoinTime::Interval { .. }));
        for slot in self.table.load_due(self.time_ms)? {
            let (rows, mut log) = self.table.get_with_rows(slot);
            let (group, mut next_ms) = (log.key_group(), [None; 2]);
            for side in [LEFT, RIGHT] {
                let is_outer = OuterEmission::of(self.spec.kind, side) == OuterEmission::Unpaired;
                let last_ms = match self.time_ms {
                    END_WATERMARK => END_WATERMARK,
                    time_ms => time_ms.saturating_sub(kept_ms[side]),
                };
                if is_interval {
                    rows.sides[side].index_times();
                }
                let mut decoded = Ok(());
                let earliest_ms = rows.sides[side].forget_until(last_ms, &mut log, |kept| {
                    // Once the batch is full, the rest stays due.
                    if is_outer && self.decoders[side].is_full() {
                        return false;
                    }
                    if is_outer && kept.pairs == 0 && decoded.is_ok() {
                        decoded = self.decoders[side].push(group, kept.row);
                        self.decoders[1 - side].push_nulls();
                    }
                    true
                });
                decoded?;
                next_ms[side] = earliest_ms.map(|time_ms| time_ms.saturating_add(kept_ms[side]));
            }
            rows.due_ms = next_ms.into_iter().flatten().min();
        }
        self.table.end_batch()?;
        let kinds = vec![RowKind::Insert; self.decoders[LEFT].rows()];
        let columns = [
            self.decoders[LEFT].finish(&mut self.table)?,
            self.decoders[RIGHT].finish(&mut self.table)?,
        ];
        self.emitted(columns, kinds)
    }
}

impl Operator for Join {
    fn properties(&self) -> RuntimeProperties {
        RuntimeProperties {
            processing_time: match self.by_processing_time() {
                true => ProcessingTime::OfAttempt(self.time_ms),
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

    fn on_rows(&mut self, side: usize, rows: RowBatch, out: &mut dyn Collector) -> Result<(), OperatorError> {
        let (rows, times_ms) = self.timed(side, rows)?;
        let rows = self.keyed(side, rows)?;
        if rows.is_empty() {
            return Ok(());
        }
        if let Some(sweep) = &mut self.sweep {
            sweep.on_rows(side, rows.len());
        }
        let mut slots = Vec::with_capacity(rows.len());
        // Else the search for pairs loads the keys as it goes. Rows must not expire then, since it holds their offsets.
        if self.tests_existence() || self.table.expires() || self.formerly_expired_ms != [i64::MIN; 2] {
            self.table.load_ahead(&self.keys, rows.len(), &mut slots)?;
            self.forget_expired(&slots);
        }
        let mut probe = ProbeBatch::new(&self.spec, side, rows, slots, times_ms)?;
        self.fetch_retracted(&mut probe)?;
        self.probe = Some(probe);
        self.drain(out)
    }

    fn on_watermark(&mut self, watermark_ms: i64) -> Result<(), OperatorError> {
        if !self.by_processing_time() || watermark_ms == END_WATERMARK {
            self.time_ms = self.time_ms.max(watermark_ms);
        }
        Ok(())
    }

    fn on_clock(&mut self, now_ms: u64) -> Result<Option<Duration>, OperatorError> {
        if self.by_processing_time() {
            self.time_ms = self.time_ms.max(now_ms as i64);
            let left_ms = self
                .table
                .next_due_ms()
                .map(|due_ms| due_ms.saturating_sub(self.time_ms));
            return Ok(left_ms.map(|left_ms| Duration::from_millis(left_ms.max(1) as u64)));
        }
        Ok(self.sweep_expired()?)
    }

    fn has_more(&self) -> bool {
        self.probe.is_some() || self.table.is_due(self.time_ms)
    }

    fn drain(&mut self, out: &mut dyn Collector) -> Result<(), OperatorError> {
        let Some(mut probe) = self.probe.take() else {
            return out.emit(self.forget_due()?);
        };
        let rows = if self.tests_existence() {
            self.step_existence(&mut probe)?
        } else {
            self.step_pairs(&mut probe)?
        };
        self.unknown.report()?;
        if probe.row < probe.rows.len() {
            self.probe = Some(probe);
        } else {
            self.table.end_batch()?;
        }
        out.emit(rows)
    }

    fn on_notice(&mut self, notice: TaskNotice<'_>) -> Result<(), OperatorError> {
        if let TaskNotice::InputClosed(input) = notice {
            self.ends.on_closed(input);
        }
        Ok(())
    }

    fn after_restore(&mut self, watermark_ms: i64, _: &BTreeMap<u32, i64>) -> Result<(), OperatorError> {
        self.ends.on_restore();
        self.on_watermark(watermark_ms)
    }

    fn late_rows(&mut self) -> Option<&mut LateRows> {
        Some(&mut self.late_rows)
    }
}
