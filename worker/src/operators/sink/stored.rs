//! How a checkpoint stores a sink's held changes: by the key groups of the sink's key, so that a rescale divides them.
//!
//! A chunk has a version, the names and types of the columns as JSON, and then for each change its number, its kind and its
//! row. The numbers restore the order across key groups, which a database can observe through its constraints.

use crate::keys::canonical::KeyBatch;
use crate::keys::row::{RowDecoder, RowEncoder};
use crate::operators::spillable::{KINDS, SpillableBytes, SpillableRows, Spiller};
use crate::operators::{OperatorError, batch_of};
use crate::state::bytes::{StateReader, StateWriter};
use crate::state::{KeyedCapture, StateError};
use arrow::array::{Array, ArrayRef, new_null_array};
use arrow::compute::cast;
use arrow::datatypes::{Field, FieldRef, Schema, SchemaRef};
use bytes::Bytes;
use holdfast_common::keygroup::key_group;
use holdfast_dataflow::compatibility::ColumnType;
use holdfast_dataflow::rows::{RowBatch, RowKind};
use holdfast_proto::snapshot::KeyGroupState;
use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};
use std::sync::Arc;

const TABLE: &str = "held changes";
const VERSION: u8 = 1;
/// The size at which a key group continues in another chunk.
const CHUNK_BYTES: usize = 1 << 20;
/// The size at which all key groups do. A capture and a restore have one chunk of each key group in memory.
const OPEN_BYTES_MAX: usize = 64 << 20;

/// The layout of a sink's rows.
#[derive(Clone)]
pub(super) struct HeldLayout {
    pub schema: SchemaRef,
    pub key: Vec<usize>,
    /// The job's number of key groups.
    pub groups: u32,
}

fn corrupt(what: impl std::fmt::Display) -> StateError {
    StateError::Corrupt(format!("a sink's held changes are corrupt: {what}"))
}

/// The changes of a checkpoint, in their order and in the sink's layout.
pub(super) struct StoredChanges {
    layout: HeldLayout,
    /// The columns with which they were stored.
    stored: Vec<FieldRef>,
    /// The changes of each chunk, without its header.
    chunks: Vec<SpillableBytes>,
    /// The rest of each chunk that is being read. It is empty before and afterwards.
    unread: Vec<Bytes>,
    /// For each chunk that has changes left: the number of its next one, and its own index.
    next: BinaryHeap<Reverse<(u32, usize)>>,
    /// The sink's columns for which some of the changes so far have no value.
    pub missing_columns: BTreeSet<String>,
}

impl HeldLayout {
    /// The changes are encoded off the slot thread.
    pub(super) fn capture(&self, changes: Vec<SpillableRows>, spiller: Spiller) -> KeyedCapture {
        let layout = self.clone();
        KeyedCapture::Chunks(Box::new(move |write| {
            for (group, data) in layout.chunks(changes, spiller)? {
                write(KeyGroupState {
                    table: TABLE.to_owned(),
                    key_group: group,
                    data: data.read()?,
                })?;
            }
            Ok(())
        }))
    }

    /// The chunks with their key groups, in the order of those.
    fn chunks(
        &self,
        changes: Vec<SpillableRows>,
        mut spiller: Spiller,
    ) -> Result<Vec<(u32, SpillableBytes)>, StateError> {
        let header = ColumnType::encode_columns(&self.schema);
        let mut chunks = Vec::new();
        let mut close = |group: u32, data: &mut StateWriter| -> Result<(), StateError> {
            if !data.out.is_empty() {
                chunks.push((group, spiller.keep_bytes(std::mem::take(&mut data.out).into())?));
            }
            Ok(())
        };
        let mut open: Vec<StateWriter> = (0..self.groups).map(|_| StateWriter::default()).collect();
        let (mut keys, mut scratch) = (KeyBatch::default(), Vec::new());
        let mut numbers = 0..=u32::MAX;
        let too_many = || {
            StateError::LimitExceeded("a sink holds more than 2^32 changes; raise its parallelism".to_owned())
        };
        let mut open_bytes = 0;
        for kept in changes {
            if open_bytes > OPEN_BYTES_MAX {
                (0..)
                    .zip(&mut open)
                    .try_for_each(|(group, data)| close(group, data))?;
                open_bytes = 0;
            }
            open_bytes += kept.bytes();
            let rows = kept.read()?;
            keys.fill(&rows.batch, &self.key)?;
            let encoder = RowEncoder::new(rows.batch.columns())?;
            for (row, hash) in keys.hashes.iter().enumerate() {
                let group = key_group(*hash, self.groups);
                let data = &mut open[group as usize];
                if data.out.len() >= CHUNK_BYTES {
                    close(group, data)?;
                }
                if data.out.is_empty() {
                    data.u8(VERSION);
                    data.bytes(&header);
                }
                data.u32(numbers.next().ok_or_else(too_many)?);
                data.u8(rows.kind(row) as u8);
                data.bytes(encoder.row(row, &mut scratch));
            }
        }
        (0..)
            .zip(&mut open)
            .try_for_each(|(group, data)| close(group, data))?;
        chunks.sort_by_key(|(group, _)| *group);
        Ok(chunks)
    }

    pub(super) fn restore(
        &self,
        stored: impl Iterator<Item = Result<KeyGroupState, StateError>>,
        mut spiller: Spiller,
    ) -> Result<StoredChanges, StateError> {
        let (mut columns, mut chunks, mut next) = (Vec::new(), Vec::new(), BinaryHeap::new());
        for chunk in stored {
            let chunk = chunk?;
            let mut from = StateReader::new(&chunk.data);
            let version = from.u8()?;
            if chunk.table != TABLE || version != VERSION {
                let text = format!(
                    "unsupported version {version} of '{}'; expected version {VERSION} of '{TABLE}'",
                    chunk.table
                );
                return Err(StateError::Incompatible(text));
            }
            let header = from.bytes()?;
            if columns.is_empty() {
                for (name, ty) in ColumnType::decode_columns(header).map_err(corrupt)? {
                    columns.push(Arc::new(Field::new(name, ty.data_type()?, true)));
                }
            }
            let changes = chunk.data.slice(chunk.data.len() - from.remaining()..);
            if !changes.is_empty() {
                next.push(Reverse((from.u32()?, chunks.len())));
                chunks.push(spiller.keep_bytes(changes)?);
            }
        }
        Ok(StoredChanges {
            layout: self.clone(),
            stored: columns,
            unread: vec![Bytes::new(); chunks.len()],
            chunks,
            next,
            missing_columns: BTreeSet::new(),
        })
    }

    /// The sink's schema, in which the server decides about a NULL that the table's declaration forbids.
    fn schema_for(&self, columns: &[ArrayRef]) -> SchemaRef {
        let fields = self.schema.fields().iter().zip(columns).map(|(field, column)| {
            let is_nullable = field.is_nullable() || column.null_count() > 0;
            Field::clone(field).with_nullable(is_nullable)
        });
        Arc::new(Schema::new(fields.collect::<Vec<_>>()))
    }
}

impl StoredChanges {
    pub(super) fn next_batch(&mut self) -> Result<Option<RowBatch>, OperatorError> {
        if self.next.is_empty() {
            return Ok(None);
        }
        let mut decoder = RowDecoder::new(&self.stored)?;
        let mut kinds: Vec<RowKind> = Vec::new();
        while !decoder.is_full()
            && let Some(Reverse((_, index))) = self.next.pop()
        {
            let mut unread = std::mem::take(&mut self.unread[index]);
            if unread.is_empty() {
                unread = self.chunks[index].read()?;
            }
            let mut from = StateReader::new(&unread);
            let _number = from.u32()?;
            let kind = KINDS.get(usize::from(from.u8()?));
            kinds.push(*kind.ok_or_else(|| corrupt("unknown row kind"))?);
            decoder.push(from.bytes()?)?;
            if from.remaining() > 0 {
                self.unread[index] = unread.slice(unread.len() - from.remaining()..);
                self.next.push(Reverse((from.u32()?, index)));
            }
        }
        let columns = self.converted(&decoder.finish()?);
        let batch = batch_of(&self.layout.schema_for(&columns), columns, kinds.len())?;
        Ok(Some(RowBatch::new(batch, kinds)))
    }

    /// An update of a job that could not write its changes may have edited the table. A column is found by its name, or by its
    /// position if it was renamed.
    fn converted(&mut self, columns: &[ArrayRef]) -> Vec<ArrayRef> {
        let (schema, stored) = (&self.layout.schema, &self.stored);
        let rows = columns.first().map_or(0, Array::len);
        let mut converted = Vec::new();
        for (position, field) in schema.fields().iter().enumerate() {
            let is_dropped = |at: &usize| {
                stored
                    .get(*at)
                    .is_some_and(|former| schema.index_of(former.name()).is_err())
            };
            let by_name = stored.iter().position(|former| former.name() == field.name());
            let former = by_name
                .or(Some(position).filter(is_dropped))
                .map(|at| &columns[at]);
            let values = former.and_then(|former| cast(former, field.data_type()).ok());
            // A cast makes NULL of a value that does not fit.
            let is_whole = (former.zip(values.as_ref()))
                .is_some_and(|(former, values)| values.logical_null_count() == former.logical_null_count());
            if !is_whole {
                self.missing_columns.insert(field.name().clone());
            }
            converted.push(values.unwrap_or_else(|| new_null_array(field.data_type(), rows)));
        }
        converted
    }
}
