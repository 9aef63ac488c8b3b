//! The two ends of a changing stream: normalizing makes changes of a source's upserts, materializing makes a sink's upserts
//! of changes. Both keep whole rows by a primary key.
//!
//! ```
//! # use holdfast_worker::rehearsal::Example;
//! let mut source = Example::of("SELECT * FROM upserts");
//! assert_eq!(source.rows("+U 1 5, +U 1 7, -D 1 null"), "+I 1 5, -U 1 5, +U 1 7, -D 1 7");
//! ```

use super::{Collector, Operator, OperatorError, OperatorSnapshot, SnapshotError, batch_of};
use crate::keys::canonical::KeyBatch;
use crate::keys::row::{RowDecoder, RowEncoder};
use crate::state::bytes::{Reader, Writer};
use crate::state::table::{Slot, Stored, Table};
use crate::state::{Home, Restored, StateError};
use arrow::datatypes::SchemaRef;
use holdfast_common::CheckpointId;
use holdfast_dataflow::connector::SinkTurn;
use holdfast_dataflow::operator::{MaterializeSpec, NormalizeSpec, RecallSpec};
use holdfast_dataflow::rows::{RowKind, Rows};
use smallvec::SmallVec;
use std::collections::HashSet;

/// The rows of one key, the newest last.
#[derive(Clone, Default)]
struct Versions(SmallVec<[Box<[u8]>; 1]>);

/// What an operator does with a batch, given each row's slot.
type Rule = fn(&mut ByKey, &Rows, &RowEncoder, &[Slot]) -> Result<(), StateError>;

/// The operator of a [`NormalizeSpec`], a [`MaterializeSpec`] or a [`RecallSpec`].
pub struct ByKey {
    rule: Rule,
    key: Vec<usize>,
    schema: SchemaRef,
    table: Table<Versions>,
    keys: KeyBatch,
    decoder: RowDecoder,
    kinds: Vec<RowKind>,
}

impl ByKey {
    pub(super) fn normalizing(
        spec: &NormalizeSpec,
        schema: SchemaRef,
        home: &Home,
    ) -> Result<Self, OperatorError> {
        Self::new(Self::normalize, &spec.keys, spec.ttl_ms, schema, home)
    }

    pub(super) fn materializing(
        spec: &MaterializeSpec,
        schema: SchemaRef,
        home: &Home,
    ) -> Result<Self, OperatorError> {
        Self::new(Self::materialize, &spec.keys, spec.ttl_ms, schema, home)
    }

    pub(super) fn recalling(
        spec: &RecallSpec,
        schema: SchemaRef,
        home: &Home,
    ) -> Result<Self, OperatorError> {
        Self::new(Self::recall, &spec.keys, spec.ttl_ms, schema, home)
    }

    fn new(
        rule: Rule,
        key: &[usize],
        ttl_ms: Option<i64>,
        schema: SchemaRef,
        home: &Home,
    ) -> Result<Self, OperatorError> {
        Ok(Self {
            rule,
            key: key.to_vec(),
            table: Table::new("versions", home, ttl_ms)?,
            keys: KeyBatch::default(),
            decoder: RowDecoder::new(schema.fields())?,
            kinds: Vec::new(),
            schema,
        })
    }

    fn emit(&mut self, row: &[u8], kind: RowKind) -> Result<(), StateError> {
        self.kinds.push(kind);
        self.decoder.push(row)
    }

    fn normalize(&mut self, rows: &Rows, encoder: &RowEncoder, slots: &[Slot]) -> Result<(), StateError> {
        let mut new = Vec::new();
        for (row, slot) in slots.iter().enumerate() {
            let kind = rows.kind(row);
            // A source that repeats its changes also has `-U`. It only deletes where the update changes the key.
            if kind == RowKind::UpdateBefore && slots.get(row + 1) == Some(slot) && rows.kind(row + 1).adds()
            {
                continue;
            }
            let old = self.table.get_mut(*slot).0.pop();
            if !kind.adds() {
                old.map_or(Ok(()), |old| self.emit(&old, RowKind::Delete))?;
                continue;
            }
            new.clear();
            encoder.put(row, &mut new);
            match old {
                None => self.emit(&new, RowKind::Insert)?,
                Some(old) if old[..] == new[..] && !self.table.expires() => {}
                Some(old) => {
                    self.emit(&old, RowKind::UpdateBefore)?;
                    self.emit(&new, RowKind::UpdateAfter)?;
                }
            }
            self.table.get_mut(*slot).0.push(new[..].into());
        }
        Ok(())
    }

    /// A row that has expired, or came before the job began, is taken back as it is.
    fn recall(&mut self, rows: &Rows, encoder: &RowEncoder, slots: &[Slot]) -> Result<(), StateError> {
        let mut values = Vec::new();
        for (row, slot) in slots.iter().enumerate() {
            values.clear();
            encoder.put(row, &mut values);
            let (kind, versions) = (rows.kind(row), &mut self.table.get_mut(*slot).0);
            let earlier = if kind.adds() { None } else { versions.pop() };
            versions.extend(kind.adds().then(|| values[..].into()));
            self.emit(earlier.as_deref().unwrap_or(&values), kind)?;
        }
        Ok(())
    }

    /// Each key changes once for a whole batch, so that an update does not show as a deletion and an insert.
    fn materialize(&mut self, rows: &Rows, encoder: &RowEncoder, slots: &[Slot]) -> Result<(), StateError> {
        let (mut met, mut before, mut values) = (HashSet::new(), Vec::new(), Vec::new());
        for (row, slot) in slots.iter().enumerate() {
            let versions = &mut self.table.get_mut(*slot).0;
            if met.insert(*slot) {
                before.push((*slot, versions.last().cloned()));
            }
            values.clear();
            encoder.put(row, &mut values);
            if rows.kind(row).adds() {
                versions.push(values[..].into());
            } else if let Some(at) = versions.iter().position(|known| known[..] == values[..]) {
                versions.remove(at);
            }
        }
        for (slot, old) in before {
            match (old, self.table.get(slot).0.last().cloned()) {
                (None, Some(new)) => self.emit(&new, RowKind::Insert)?,
                (Some(old), Some(new)) if old != new => self.emit(&new, RowKind::UpdateAfter)?,
                (Some(old), None) => self.emit(&old, RowKind::Delete)?,
                _ => {}
            }
        }
        Ok(())
    }
}

impl Operator for ByKey {
    fn on_rows(&mut self, _input: usize, rows: Rows, out: &mut dyn Collector) -> Result<(), OperatorError> {
        self.keys.fill(&rows.batch, &self.key)?;
        let slots = self.table.load(&self.keys)?;
        (self.rule)(self, &rows, &RowEncoder::new(rows.batch.columns())?, &slots)?;
        self.table.settle()?;
        let kinds = std::mem::take(&mut self.kinds);
        let batch = batch_of(&self.schema, self.decoder.finish()?, kinds.len())?;
        out.emit(Rows::new(batch, kinds))
    }

    fn turn(&mut self, now_ms: u64) -> Result<SinkTurn, OperatorError> {
        let again = self.table.tick(now_ms);
        self.table.tidy()?;
        Ok(SinkTurn::Ready(again))
    }

    fn snapshot(&mut self, _checkpoint: CheckpointId) -> Result<OperatorSnapshot, SnapshotError> {
        OperatorSnapshot::of(self.table.capture())
    }

    fn restore(&mut self, state: Restored<'_>) -> Result<(), OperatorError> {
        Ok(self.table.restore(state)?)
    }
}

impl Stored for Versions {
    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn heap_bytes(&self) -> usize {
        self.0.last().map_or(0, |row| (row.len() + 16) * self.0.len())
    }

    fn encode(&self, out: &mut Writer) {
        self.0.iter().for_each(|row| out.bytes(row));
    }

    fn decode(from: &mut Reader<'_>) -> Result<Self, StateError> {
        let mut versions = Self::default();
        while from.remaining() > 0 {
            versions.0.push(from.bytes()?.into());
        }
        Ok(versions)
    }
}
