//! Conversions between upserts and retract changelogs. ChangelogNormalize, Recall and the SinkMaterializer keep whole rows by
//! a key, and differ only in their [`UpsertRule`]. [`UpsertBuffer`] is the part of an upsert sink that distinguishes updates
//! from deletions.

mod buffer;
mod factory;
mod materialize;
mod normalize;
mod recall;
mod versions;

pub use buffer::UpsertBuffer;
use materialize::Materialize;
use normalize::Normalize;
use recall::Recall;

use super::conversions::RowConversion;
use super::{Collector, Operator, OperatorError, batch_of};
use crate::keys::canonical::KeyBatch;
use crate::keys::row::RowDecoder;
use crate::state::table::{EntryIndex, StateTable};
use crate::state::{KeyedState, StateBackend, StateError};
use arrow::datatypes::SchemaRef;
use arrow::record_batch::RecordBatch;
use arrow::util::display::array_value_to_string;
use holdfast_dataflow::rows::{RowBatch, RowKind};
use versions::Versions;

/// What an operator does with a batch, given the slot of each row's key.
pub(super) trait UpsertRule: Send {
    fn apply(&self, state: &mut KeyedRows, rows: &RowBatch, slots: &[EntryIndex]) -> Result<(), StateError>;
}

/// The rows that an operator keeps, and those that it is about to emit.
pub(super) struct KeyedRows {
    key: Vec<usize>,
    table: StateTable<Versions>,
    decoder: RowDecoder,
    kinds: Vec<RowKind>,
}

impl KeyedRows {
    fn emit(&mut self, row: &[u8], kind: RowKind) -> Result<(), StateError> {
        self.kinds.push(kind);
        self.decoder.push(row)
    }
}

/// An operator that emits the columns that it takes, and keeps rows by a key.
pub(super) struct ByKey<R> {
    rule: R,
    state: KeyedRows,
    schema: SchemaRef,
    keys: KeyBatch,
}

impl<R> ByKey<R> {
    pub(super) fn new(
        rule: R,
        key: &[usize],
        ttl_ms: Option<i64>,
        schema: SchemaRef,
        backend: &StateBackend,
    ) -> Result<Self, OperatorError> {
        let conversions = RowConversion::all(&backend.history, 0)?;
        let convert = move |versions: &mut Versions, version: usize| versions.convert(&conversions[version]);
        let state = KeyedRows {
            key: key.to_vec(),
            table: StateTable::new("versions", backend, ttl_ms)?.converting(convert)?,
            decoder: RowDecoder::new(schema.fields())?,
            kinds: Vec::new(),
        };
        Ok(Self {
            rule,
            state,
            schema,
            keys: KeyBatch::default(),
        })
    }
}

impl<R: UpsertRule> Operator for ByKey<R> {
    fn state(&mut self) -> Option<&mut dyn KeyedState> {
        Some(&mut self.state.table)
    }

    fn on_rows(
        &mut self,
        _input: usize,
        rows: RowBatch,
        out: &mut dyn Collector,
    ) -> Result<(), OperatorError> {
        self.keys.fill(&rows.batch, &self.state.key)?;
        let slots = self.state.table.load(&self.keys)?;
        self.rule.apply(&mut self.state, &rows, &slots)?;
        self.state.table.end_batch()?;
        let kinds = std::mem::take(&mut self.state.kinds);
        let batch = batch_of(&self.schema, self.state.decoder.finish()?, kinds.len())?;
        out.emit(RowBatch::new(batch, kinds))
    }
}

/// The key of a row for a warning, like `id = 7, region = eu`.
fn describe_key(batch: &RecordBatch, key: &[usize], row: usize) -> String {
    let part = |column: &usize| {
        let value = array_value_to_string(batch.column(*column), row).unwrap_or_default();
        format!("{} = {value}", batch.schema_ref().field(*column).name())
    };
    key.iter().map(part).collect::<Vec<_>>().join(", ")
}
