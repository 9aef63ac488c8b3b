//! Records of one partition become columns: keys and values by their formats, and metadata beside them.

use super::metadata::{KafkaMetadata, cast};
use super::position::TopicPartition;
use super::table::{RecordLayout, RecordPart};
use arrow::array::{
    ArrayBuilder, ArrayRef, BinaryBuilder, Int32Array, Int64Array, ListArray, MapArray, StringArray,
    StringBuilder, StructArray, TimestampMillisecondArray, UInt64Array, make_array, new_null_array,
};
use arrow::buffer::OffsetBuffer;
use arrow::compute::{interleave, take_arrays};
use arrow::datatypes::{DataType, Field};
use arrow::error::ArrowError;
use arrow::record_batch::RecordBatch;
use holdfast_base::snapshot_rows::SnapshotWarning;
use holdfast_dataflow::connector::{Changelog, ConnectorError, RowKind, SourceContext, Wake};
use holdfast_dataflow::nested;
use holdfast_formats::{MessageDecoder, SnapshotRow};
use holdfast_kafka_client::{KafkaBatch, KafkaRecord};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Rows of a record whose key and value are both arrays: each key goes with each value.
const PAIRS_MAX: usize = 1 << 20;
/// Headers in the rows of one record, which repeats them for each.
const HEADER_BYTES_MAX: usize = 256 << 20;

const NO_KEY: &str = "the record has no key, which 'key.format' requires; a table of connector 'kafka' without 'key.format' \
    reads it, and a 'dead-letter.table' sets it aside";

/// The record that a row comes from.
struct RowSource {
    key_row: usize,
    /// `None` of a record that deletes its key.
    value_row: Option<usize>,
    offset: i64,
    timestamp_ms: i64,
    leader_epoch: i32,
    log_append_time: bool,
}

/// What became of a record.
pub(super) enum PushOutcome {
    /// It has so many rows.
    Rows(usize),
    /// A format has to fetch its schema first, and will wake the slot.
    AwaitsSchema,
    /// It is a truncate event that the job can apply.
    Truncate,
}

/// Builds the rows of fetched records.
pub(super) struct RowAssembler {
    layout: RecordLayout,
    key: Option<MessageDecoder>,
    value: MessageDecoder,
    /// Of each row; empty if values are all that the table has.
    origins: Vec<RowSource>,
    /// Of each row.
    offsets: Vec<i64>,
    /// By column.
    headers: BTreeMap<usize, HeaderColumn>,
    /// Otherwise a record without a key is a bad record.
    skips_keyless: bool,
    /// The skipped records without a key.
    keyless: u64,
    snapshot_warning: SnapshotWarning,
}

impl RowAssembler {
    pub(super) fn new(
        layout: &RecordLayout,
        unread: &[usize],
        wake: &Wake,
        snapshot_warning: SnapshotWarning,
        skips_keyless: bool,
    ) -> Self {
        let decoder = |part: &RecordPart| {
            let indexes = (0..part.columns.len()).filter(|index| unread.contains(&part.columns[*index]));
            part.format.decoder(&indexes.collect::<Vec<_>>(), wake.clone())
        };
        let headers = layout
            .metadata
            .iter()
            .filter(|(_, m)| matches!(m, KafkaMetadata::Headers | KafkaMetadata::HeaderList));
        let headers = headers.map(|(column, _)| {
            (
                *column,
                HeaderColumn::new(layout.schema.field(*column).data_type()),
            )
        });
        Self {
            layout: layout.clone(),
            key: layout.key.as_ref().map(decoder),
            value: decoder(&layout.value),
            origins: Vec::new(),
            offsets: Vec::new(),
            headers: headers.collect(),
            skips_keyless,
            keyless: 0,
            snapshot_warning,
        }
    }

    fn has_values_only(&self) -> bool {
        self.key.is_none() && self.layout.metadata.is_empty()
    }

    /// The next records are those of the split with this index.
    pub(super) fn set_partition(&mut self, split: usize) {
        self.value.set_partition(split);
    }

    /// Takes a record. One that fails adds no row.
    pub(super) fn push(
        &mut self,
        batch: &KafkaBatch,
        record: &KafkaRecord<'_>,
    ) -> Result<PushOutcome, ConnectorError> {
        let key_is_ready = self.key.as_mut().map_or(Ok(true), |key| key.ready(record.key))?;
        if !(self.value.ready(record.value)? && key_is_ready) {
            return Ok(PushOutcome::AwaitsSchema);
        }
        let deletes = self.layout.changelog == Changelog::Upsert && record.value.is_none();
        let values = match deletes {
            true => 1,
            false => match self.value.decode(record.value) {
                Ok(values) => values,
                Err(error) if error.is_truncate() => return Ok(PushOutcome::Truncate),
                Err(error) => return Err(ConnectorError::data(error.to_string()).caused_by(error)),
            },
        };
        if self.has_values_only() || values == 0 {
            self.offsets.extend(std::iter::repeat_n(record.offset, values));
            return Ok(PushOutcome::Rows(values));
        }
        let key_rows = match &mut self.key {
            Some(key) => {
                let keys = key
                    .decode(record.key)
                    .map_err(|reason| ConnectorError::data(format!("its key: {reason}")).caused_by(reason))?;
                key.rows() - keys..key.rows()
            }
            None => 0..1,
        };
        // A key that its format has skipped is counted there.
        if key_rows.is_empty() && record.key.is_none_or(<[u8]>::is_empty) {
            if !self.skips_keyless {
                return Err(ConnectorError::data(NO_KEY.to_owned()));
            }
            self.keyless += 1;
        }
        let rows = values.saturating_mul(key_rows.len());
        if key_rows.len() > 1 && rows > PAIRS_MAX {
            return Err(ConnectorError::data(format!(
                "its keys and values make {rows} rows, more than {PAIRS_MAX}"
            )));
        }
        if !self.headers.is_empty() && record.header_bytes().saturating_mul(rows) > HEADER_BYTES_MAX {
            return Err(ConnectorError::data(format!(
                "the headers of its rows have more than {HEADER_BYTES_MAX} bytes"
            )));
        }
        self.offsets.extend(std::iter::repeat_n(record.offset, rows));
        for from_last in (1..=values).rev() {
            let value_row = (!deletes).then(|| self.value.rows() - from_last);
            for key_row in key_rows.clone() {
                self.origins.push(RowSource {
                    key_row,
                    value_row,
                    offset: record.offset,
                    timestamp_ms: record.timestamp_ms,
                    leader_epoch: batch.leader_epoch,
                    log_append_time: batch.log_append_time,
                });
                for headers in self.headers.values_mut() {
                    headers.push(record);
                }
            }
        }
        Ok(PushOutcome::Rows(rows))
    }

    /// The part of a snapshot that the last record was, if it was one.
    pub(super) fn take_snapshot_row(&mut self) -> Option<SnapshotRow> {
        self.value.take_snapshot_row()
    }

    /// Leaves the `rows` of the last record out of the next flush. No other record may be pushed before it.
    pub(super) fn discard_last(&mut self, rows: usize) {
        self.offsets.truncate(self.offsets.len() - rows);
    }

    /// The offset of each row since the last call.
    pub(super) fn take_offsets(&mut self) -> Vec<i64> {
        let next = Vec::with_capacity(self.offsets.len());
        std::mem::replace(&mut self.offsets, next)
    }

    /// The rows since the last call, with their kinds if the table has changes. They come from before the offset `next`.
    pub(super) fn flush(
        &mut self,
        table: &str,
        topic_partition: &TopicPartition,
        next: i64,
        context: &SourceContext,
    ) -> Result<(RecordBatch, Vec<RowKind>), ConnectorError> {
        for loss in self.value.take_losses() {
            loss.block_unless_accepted(
                table,
                &format!("{topic_partition}, before offset {next}"),
                context,
            )?;
        }
        let (rows, mut kinds) = self.flush_all(topic_partition, next, context)?;
        let kept = self.offsets.len();
        kinds.truncate(kept);
        Ok(match kept < rows.num_rows() {
            true => (rows.slice(0, kept), kinds),
            false => (rows, kinds),
        })
    }

    fn flush_all(
        &mut self,
        topic_partition: &TopicPartition,
        next: i64,
        context: &SourceContext,
    ) -> Result<(RecordBatch, Vec<RowKind>), ConnectorError> {
        let here = |what: &str| format!("{topic_partition}, before offset {next}: {what}");
        let flush = |decoder: &mut MessageDecoder| -> Result<RecordBatch, ConnectorError> {
            let (rows, skipped) = decoder.flush()?;
            context.bad_records.fetch_add(skipped, Ordering::Relaxed);
            for warning in decoder.take_warnings() {
                context
                    .warnings
                    .report(warning.what, warning.count, || here(&warning.example));
            }
            Ok(rows)
        };
        let origin = || format!("{topic_partition}, before offset {next}");
        self.snapshot_warning
            .count(self.value.take_snapshot_rows(), context, origin);
        let kinds = self.value.take_kinds();
        let values = flush(&mut self.value)?;
        if self.has_values_only() {
            return Ok((values, kinds));
        }
        let keys = self.key.as_mut().map(flush).transpose()?;
        context.warnings.report(
            "records skipped because they have no key",
            std::mem::take(&mut self.keyless),
            || here("a table of connector 'kafka' without 'key.format' reads them"),
        );
        let rows = self.assemble(keys.as_ref(), &values, topic_partition);
        let rows = rows.map_err(|e| {
            ConnectorError::data(here(&format!("metadata do not fit their column: {e}"))).caused_by(e)
        });
        let kind = |origin: RowSource| match (self.layout.changelog, origin.value_row) {
            (Changelog::Append, _) => None,
            (_, None) => Some(RowKind::Delete),
            (Changelog::Upsert, Some(_)) => Some(RowKind::UpdateAfter),
            (Changelog::Retract, Some(row)) => kinds.get(row).copied(),
        };
        Ok((rows?, self.origins.drain(..).filter_map(kind).collect()))
    }

    fn assemble(
        &mut self,
        keys: Option<&RecordBatch>,
        values: &RecordBatch,
        topic_partition: &TopicPartition,
    ) -> Result<RecordBatch, ArrowError> {
        let origins = || self.origins.iter();
        let lined_up = |rows: &RecordBatch, row: fn(&RowSource) -> usize| match origins()
            .map(row)
            .eq(0..rows.num_rows())
        {
            true => Ok(rows.columns().to_vec()),
            false => take_arrays(
                rows.columns(),
                &UInt64Array::from_iter_values(origins().map(|o| row(o) as u64)),
                None,
            ),
        };
        let mut columns: BTreeMap<usize, ArrayRef> = BTreeMap::new();
        if let Some((part, keys)) = self.layout.key.as_ref().zip(keys) {
            columns.extend(part.columns.iter().copied().zip(lined_up(keys, |o| o.key_row)?));
        }
        // A column in both key and value is read from the value, as in Flink.
        let indexes = self.layout.value.columns.iter().copied();
        if origins().all(|o| o.value_row.is_some()) {
            columns.extend(indexes.zip(lined_up(values, |o| o.value_row.unwrap_or_default())?));
        } else {
            let source = |(row, o): (usize, &RowSource)| o.value_row.map_or((1, row), |row| (0, row));
            let sources: Vec<_> = origins().enumerate().map(source).collect();
            for (index, values) in indexes.zip(values.columns()) {
                let deleted = match columns.get(&index) {
                    Some(key) => key.clone(),
                    None => blank(self.layout.schema.field(index), sources.len())?,
                };
                columns.insert(index, interleave(&[values, &deleted], &sources)?);
            }
        }
        for (column, metadata) in &self.layout.metadata {
            let own: ArrayRef = match metadata {
                KafkaMetadata::Topic => Arc::new(StringArray::from_iter_values(
                    origins().map(|_| &topic_partition.topic),
                )),
                KafkaMetadata::Partition => Arc::new(Int32Array::from_value(
                    topic_partition.partition,
                    self.origins.len(),
                )),
                KafkaMetadata::Offset => Arc::new(Int64Array::from_iter_values(origins().map(|o| o.offset))),
                KafkaMetadata::LeaderEpoch => Arc::new(Int32Array::from_iter(
                    origins().map(|o| (o.leader_epoch >= 0).then_some(o.leader_epoch)),
                )),
                KafkaMetadata::Timestamp => Arc::new(TimestampMillisecondArray::from_iter_values(
                    origins().map(|o| o.timestamp_ms),
                )),
                KafkaMetadata::TimestampType => {
                    let name = |o: &RowSource| {
                        if o.log_append_time {
                            "LogAppendTime"
                        } else {
                            "CreateTime"
                        }
                    };
                    Arc::new(StringArray::from_iter_values(origins().map(name)))
                }
                KafkaMetadata::Headers | KafkaMetadata::HeaderList => {
                    self.headers.entry(*column).or_default().finish()?
                }
            };
            columns.insert(
                *column,
                cast(&own, self.layout.schema.field(*column).data_type())?,
            );
        }
        RecordBatch::try_new(self.layout.schema.clone(), columns.into_values().collect())
    }
}

/// What deletions have in a column that is not in their key: NULL, or the type's zero where that cannot be.
fn blank(field: &Field, rows: usize) -> Result<ArrayRef, ArrowError> {
    let nulls = new_null_array(field.data_type(), rows);
    match field.is_nullable() {
        true => Ok(nulls),
        false => Ok(make_array(nulls.to_data().into_builder().nulls(None).build()?)),
    }
}

#[derive(Default)]
struct HeaderColumn {
    is_map: bool,
    /// Values are declared as STRING: bytes that are not UTF-8 become U+FFFD, as in Flink's cast.
    as_text: bool,
    names: StringBuilder,
    values: BinaryBuilder,
    counts: Vec<usize>,
}

impl HeaderColumn {
    fn new(declared: &DataType) -> Self {
        let map = nested::map_types(declared);
        Self {
            is_map: map.is_some(),
            as_text: map.is_some_and(|(_, value)| *value == DataType::Utf8),
            ..Self::default()
        }
    }

    fn push(&mut self, record: &KafkaRecord<'_>) {
        let before = self.names.len();
        let mut rest = record.headers();
        while let Some((name, value)) = rest.next() {
            // In a map the last of equal names counts.
            if self.is_map && rest.clone().any(|(later, _)| later == name) {
                continue;
            }
            self.names.append_value(name);
            match value {
                Some(value) if self.as_text => self
                    .values
                    .append_value(String::from_utf8_lossy(value).as_bytes()),
                value => self.values.append_option(value),
            }
        }
        self.counts.push(self.names.len() - before);
    }

    fn finish(&mut self) -> Result<ArrayRef, ArrowError> {
        let fields = vec![
            Field::new("key", DataType::Utf8, !self.is_map),
            Field::new("value", DataType::Binary, true),
        ];
        let columns: Vec<ArrayRef> = vec![Arc::new(self.names.finish()), Arc::new(self.values.finish())];
        let entries = StructArray::try_new(fields.clone().into(), columns, None)?;
        let offsets = OffsetBuffer::from_lengths(self.counts.drain(..));
        Ok(match self.is_map {
            true => Arc::new(MapArray::try_new(
                Field::new_struct("entries", fields, false).into(),
                offsets,
                entries,
                None,
                false,
            )?),
            false => Arc::new(ListArray::try_new(
                Field::new_struct("item", fields, true).into(),
                offsets,
                Arc::new(entries),
                None,
            )?),
        })
    }
}
