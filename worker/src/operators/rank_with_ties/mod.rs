//! `RANK` and `DENSE_RANK` with a bound: the first rows of each partition, with all rows that tie with the last of them.
//!
//! The operator emits the difference between the results before and after each batch. Ranks that change and change back within a
//! batch cost nothing, however many rows tie for them.
//!
//! ```
//! # use holdfast_worker::testing::Example;
//! let mut best = Example::of("SELECT v, RANK() OVER (PARTITION BY k ORDER BY v DESC) AS n FROM a QUALIFY n <= 2");
//! assert_eq!(best.rows("+I 1 5, +I 1 3, +I 1 3, +I 1 1"), "+I 5 1, +I 3 2, +I 3 2");
//! assert_eq!(best.rows("+I 1 7"), "-U 5 1, +U 5 2, -D 3 2, -D 3 2, +I 7 1");
//! ```

mod partition;
#[cfg(test)]
mod tests;

use super::conversions::RowConversion;
use super::inspector::{CheckpointTable, StateInspector, StoredRows, input_fields};
use super::registry::{BuildError, OperatorContext, OperatorFactory};
use super::unknown_retractions::UnknownRetractions;
use super::unsent::UnsentRows;
use super::{Collector, Operator, OperatorError, RuntimeProperties, batch_of};
use crate::keys::canonical::KeyBatch;
use crate::keys::order::OrderEncoder;
use crate::keys::row::{RowDecoder, RowEncoder};
use crate::state::table::{EntryIndex, StateTable};
use crate::state::{KeyedState, StateError};
use arrow::array::{ArrayRef, Int64Array};
use arrow::datatypes::SchemaRef;
use holdfast_dataflow::operator::RankWithTiesSpec;
use holdfast_dataflow::rows::{RowBatch, RowKind};
use partition::{TiedPartition, TiedRanks, TiedRow};
use std::sync::Arc;

/// The table's name in checkpoints.
const TABLE: &str = "tied-ranks";

/// The operator of a [`RankWithTiesSpec`].
struct RankWithTies {
    spec: RankWithTiesSpec,
    schema: SchemaRef,
    table: StateTable<TiedPartition>,
    keys: KeyBatch,
    decoder: RowDecoder,
    unsent: UnsentRows,
    unknown: UnknownRetractions,
}

/// A row of the input that may change the result.
struct TiedChange {
    /// The hash of its key. It orders the partitions of a batch, as their slots would not after a restore.
    key_hash: u64,
    slot: EntryIndex,
    row: TiedRow,
    is_added: bool,
}

impl RankWithTies {
    fn new(spec: &RankWithTiesSpec, context: &OperatorContext<'_>) -> Result<Self, OperatorError> {
        let conversions = RowConversion::all(&context.backend.history, 0)?;
        let convert =
            move |partition: &mut TiedPartition, version: usize| partition.convert(&conversions[version]);
        Ok(Self {
            spec: spec.clone(),
            schema: context.output.clone(),
            table: StateTable::new(TABLE, context.backend, spec.ttl_ms)?.converting(convert)?,
            keys: KeyBatch::default(),
            decoder: RowDecoder::new(context.input(0)?.fields())?,
            unsent: UnsentRows::default(),
            unknown: context.unknown_retractions(spec.ttl_ms.is_some()),
        })
    }

    /// The rows of a batch that may change the result, by partition and in their order. Equal rows stay in arrival order.
    fn changes(&mut self, rows: &RowBatch) -> Result<Vec<TiedChange>, StateError> {
        let orders = OrderEncoder::new(&self.spec.order, &rows.batch)?;
        let values = RowEncoder::new(rows.batch.columns())?;
        self.keys.fill(&rows.batch, &self.spec.keys)?;
        let mut order_scratch = Vec::new();
        let mut row_scratch = Vec::new();
        let mut changes = Vec::new();
        for (row, slot) in self.table.load(&self.keys)?.into_iter().enumerate() {
            let order = orders.row(row, &mut order_scratch);
            if self.spec.retracts || self.table.get(slot).admits(order, self.spec.bound) {
                changes.push(TiedChange {
                    key_hash: self.keys.hashes[row],
                    slot,
                    row: TiedRow::new(order, values.row(row, &mut row_scratch)),
                    is_added: rows.kind(row).is_accumulate(),
                });
            }
        }
        changes.sort_by(|a, b| (a.key_hash, a.slot, a.row.bytes()).cmp(&(b.key_hash, b.slot, b.row.bytes())));
        Ok(changes)
    }

    /// Applies a batch, and returns how the result changes.
    fn apply(&mut self, rows: &RowBatch) -> Result<RowBatch, OperatorError> {
        let changes = self.changes(rows)?;
        let mut kinds = Vec::new();
        let mut numbers: Vec<Vec<i64>> = vec![Vec::new(); self.spec.numbers.len()];
        let mut emit = |kind: RowKind, row: &[u8], ranks: TiedRanks| {
            kinds.push(kind);
            for (column, ranking) in numbers.iter_mut().zip(&self.spec.numbers) {
                column.push(ranks.of(*ranking));
            }
            self.decoder.push(row)
        };
        for changes in changes.chunk_by(|a, b| a.slot == b.slot) {
            let partition = self.table.get_mut(changes[0].slot);
            let mut net = Vec::new();
            for equal in changes.chunk_by(|a, b| a.row.bytes() == b.row.bytes()) {
                let row = &equal[0].row;
                let retracts = equal.iter().any(|change| !change.is_added);
                let stored = if retracts { partition.copies_of(row) } else { 0 };
                let mut copies = stored;
                for change in equal {
                    match (change.is_added, copies) {
                        (true, _) => copies += 1,
                        (false, 0) => self.unknown.count(),
                        (false, _) => copies -= 1,
                    }
                }
                net.extend((copies != stored).then_some((row, copies - stored)));
            }
            partition.apply(&self.spec, &net, &mut emit)?;
        }
        self.unknown.report()?;
        self.table.end_batch()?;
        let mut columns = self.decoder.finish()?;
        let as_column = |ranks: Vec<i64>| Arc::new(Int64Array::from(ranks)) as ArrayRef;
        columns.extend(numbers.into_iter().map(as_column));
        Ok(RowBatch::new(
            batch_of(&self.schema, columns, kinds.len())?,
            kinds,
        ))
    }
}

impl Operator for RankWithTies {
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
        self.unsent = UnsentRows::new(self.apply(&rows)?);
        self.drain(out)
    }

    fn has_more(&self) -> bool {
        !self.unsent.is_empty()
    }

    fn drain(&mut self, out: &mut dyn Collector) -> Result<(), OperatorError> {
        self.unsent.emit(out)
    }
}

impl OperatorFactory for RankWithTiesSpec {
    const STATE_INSPECTOR: Option<StateInspector> = Some(StateInspector {
        kinds: &["rank-with-ties"],
        input_count: 1,
        fields: input_fields,
        rows: stored_rows,
    });

    fn create(&self, context: OperatorContext<'_>) -> Result<Box<dyn Operator>, BuildError> {
        Ok(Box::new(RankWithTies::new(self, &context)?))
    }
}

fn stored_rows(table: CheckpointTable<'_, '_>) -> Result<StoredRows, StateError> {
    let conversions = table.row_conversions(0)?;
    let mut decoder = table.row_decoder(0)?;
    let convert =
        move |partition: &mut TiedPartition, version: usize| partition.convert(&conversions[version]);
    let keys = table.read(TABLE, convert, |_, partition| {
        partition.rows().try_for_each(|row| decoder.push(row))
    })?;
    Ok(StoredRows::new(keys, decoder.finish()?))
}
