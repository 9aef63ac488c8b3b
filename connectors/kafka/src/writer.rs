//! Encodes rows as records, on the slot's thread, and hands them to its sender.

use super::commit;
use super::key_partitions::KeyPartitions;
use super::metadata::{KafkaMetadata, cast};
use super::outgoing::{EncodedRecord, EncodedRecords, LastByKey};
use super::sender::{KafkaSender, SenderCommand};
use super::sender_status::SenderStatus;
use super::sink::{KafkaPartitioner, SinkConfig};
use super::table::{RecordLayout, RecordPart};
use super::transactional_ids::{JobPrefix, TransactionalIds};
use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::TimestampMillisecondType;
use arrow::record_batch::RecordBatch;
use holdfast_base::lease::while_leased;
use holdfast_common::CheckpointId;
use holdfast_dataflow::connector::{
    Changelog, ConnectorError, ConnectorErrorKind, PrepareJob, Readiness, RowKind, SinkContext, SinkState,
    SinkWriter,
};
use holdfast_dataflow::rejection::{RecordOrigin, Rejected, RejectionAction};
use holdfast_dataflow::write_lease::WriteLease;
use holdfast_formats::MessageEncoder;
use holdfast_kafka_client::put_headers;
use holdfast_runtime::io_pool;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio_util::task::AbortOnDropHandle;

/// Topics that rows may name. A broker makes each on demand, so that a wrong column would flood it.
const TOPICS_MAX: usize = 10_000;

pub(super) struct KafkaWriter {
    target: Arc<SinkConfig>,
    layout: RecordLayout,
    context: SinkContext,
    key: Option<MessageEncoder>,
    value: MessageEncoder,
    topics: HashMap<String, usize>,
    /// The size of a record in the last batch of rows.
    record_bytes: usize,
    /// Rows that were encoded or rejected.
    rows: u64,
    /// A row cannot be encoded, and so no later row or checkpoint of this attempt is written.
    is_blocked: bool,
    buffer: LastByKey,
    buffered_since_ms: Option<u64>,
    commands: UnboundedSender<SenderCommand>,
    status: Arc<SenderStatus>,
    key_partitions: Arc<KeyPartitions>,
    completed: CheckpointId,
    _sweep: Option<AbortOnDropHandle<()>>,
    /// Without transactions.
    _sender: Option<AbortOnDropHandle<()>>,
}

impl KafkaWriter {
    pub(super) fn new(
        target: &Arc<SinkConfig>,
        layout: &RecordLayout,
        context: SinkContext,
    ) -> Result<Self, ConnectorError> {
        let encoder = |part: &RecordPart| part.format.encoder(context.wake.clone());
        let (key, value) = (
            layout.key.as_ref().map(encoder).transpose()?,
            encoder(&layout.value)?,
        );
        let states = context
            .restored
            .as_ref()
            .map_or(&[][..], |restored| &restored.states[..]);
        let key_partitions = Arc::new(KeyPartitions::restore(states)?);
        let SinkContext {
            job,
            attempt,
            subtask,
            ..
        } = context;
        let job = target
            .transaction_prefix
            .as_ref()
            .map(|prefix| JobPrefix::new(prefix, job));
        let names = job
            .as_ref()
            .map(|job| TransactionalIds::new(job, attempt, &context.uid, subtask));
        let sweep = job.filter(|_| subtask == 0).map(|job| {
            let settings = target.settings.clone();
            io_pool::spawn_owned(move || commit::sweep(settings, job, attempt))
        });
        let status = Arc::new(SenderStatus::new(
            target.buffer_bytes,
            context.wake.clone(),
            context.rejections.clone(),
        ));
        let (commands, commands_out) = unbounded_channel();
        if let Some(topic) = target.topics.single() {
            let _ = commands.send(SenderCommand::Topic(topic.to_owned()));
        }
        let shared = (
            target.clone(),
            status.clone(),
            key_partitions.clone(),
            context.clone(),
        );
        let lease = names.is_none().then(|| match layout.changelog {
            Changelog::Append => context.lease.clone(),
            _ => changelog_lease(context.lease.clone(), status.clone()),
        });
        let run = move || KafkaSender::new(shared.0, shared.1, shared.2, shared.3, names).run(commands_out);
        let sender = match lease {
            Some(lease) => Some(io_pool::spawn_owned(move || while_leased(lease, run()))),
            None => {
                // The sender outlives this writer by the time that it takes to abort.
                io_pool::spawn(run);
                None
            }
        };
        Ok(Self {
            target: target.clone(),
            layout: layout.clone(),
            context,
            key,
            value,
            topics: HashMap::new(),
            record_bytes: 0,
            rows: 0,
            is_blocked: false,
            buffer: LastByKey::default(),
            buffered_since_ms: None,
            commands,
            status,
            key_partitions,
            completed: CheckpointId::default(),
            _sweep: sweep,
            _sender: sender,
        })
    }

    fn command(&self, command: SenderCommand) {
        // A sender that has ended has left its error in the status, for the next poll and the next checkpoint.
        let _ = self.commands.send(command);
    }

    fn send(&self, records: EncodedRecords) {
        self.status
            .charge(records.entries.iter().map(EncodedRecord::charge).sum());
        self.command(SenderCommand::Records(records));
    }

    fn flush_buffer(&mut self) {
        if self.buffered_since_ms.take().is_some() {
            let records = self.buffer.take();
            self.send(records);
        }
    }

    fn metadata(
        &self,
        rows: &RecordBatch,
        metadata: KafkaMetadata,
    ) -> Result<Option<ArrayRef>, ConnectorError> {
        let own = |column| {
            cast(rows.column(column), &metadata.data_type()).map_err(|e| {
                ConnectorError::data(format!(
                    "column '{}': {e}",
                    self.layout.schema.field(column).name()
                ))
                .caused_by(e)
            })
        };
        self.layout.column_of(metadata).map(own).transpose()
    }

    /// The number of each row's topic. Empty for a table with one topic, whose column `topic` does not count, as in Flink.
    fn topics_of(&mut self, rows: &RecordBatch) -> Result<Vec<usize>, ConnectorError> {
        let Some(names) = self
            .metadata(rows, KafkaMetadata::Topic)?
            .filter(|_| self.target.topics.single().is_none())
        else {
            return Ok(Vec::new());
        };
        let number = |name: Option<&str>| {
            let name = name.ok_or_else(|| ConnectorError::data("a row's topic is NULL".to_owned()))?;
            if let Some(number) = self.topics.get(name) {
                return Ok(*number);
            }
            if !self.target.topics.contains(name) {
                return Err(ConnectorError::data(format!(
                    "a row's topic '{name:.250}' is not among the table's 'topic' or 'topic-pattern'"
                )));
            }
            if self.topics.len() >= TOPICS_MAX {
                return Err(ConnectorError::data(format!(
                    "rows name more than {TOPICS_MAX} topics, the last is '{name}'"
                )));
            }
            self.command(SenderCommand::Topic(name.to_owned()));
            self.topics.insert(name.to_owned(), self.topics.len());
            Ok(self.topics.len() - 1)
        };
        names.as_string::<i32>().iter().map(number).collect()
    }

    fn encode(
        &mut self,
        rows: &RecordBatch,
        kinds: &[RowKind],
        now_ms: u64,
    ) -> Result<EncodedRecords, ConnectorError> {
        let topics = self.topics_of(rows)?;
        let times = self.metadata(rows, KafkaMetadata::Timestamp)?;
        let times = times
            .as_ref()
            .map(|times| times.as_primitive::<TimestampMillisecondType>());
        let headers = self
            .metadata(rows, KafkaMetadata::Headers)?
            .or(self.metadata(rows, KafkaMetadata::HeaderList)?);
        let project = |part: &RecordPart| {
            rows.project(&part.columns)
                .map_err(|e| ConnectorError::data(e.to_string()).caused_by(e))
        };
        let (key_rows, value_rows) = (
            self.layout.key.as_ref().map(project).transpose()?,
            project(&self.layout.value)?,
        );
        let keys = self
            .key
            .as_ref()
            .zip(key_rows.as_ref())
            .map(|(encoder, rows)| encoder.batch(rows, &[]))
            .transpose()?;
        let values = self.value.batch(&value_rows, kinds)?;
        let count = rows.num_rows();
        let mut bytes = Vec::with_capacity((self.record_bytes * count / 8 * 9).min(self.target.buffer_bytes));
        let mut entries = Vec::with_capacity(count);
        put_headers(&mut bytes, std::iter::empty());
        let no_headers = 0..bytes.len();
        for row in 0..count {
            let is_tombstone = self.layout.changelog == Changelog::Upsert
                && kinds.get(row).is_some_and(|kind| !kind.is_accumulate());
            // Plain numbers stay in registers. Ranges within results would be copied through memory, which stalls the loop.
            let key_begin = bytes.len();
            let has_key = match &keys {
                Some(keys) => keys.write(&mut bytes, row)?,
                None => false,
            };
            let value_begin = bytes.len();
            let has_value = !is_tombstone && values.write(&mut bytes, row)?;
            let value_end = bytes.len();
            let timestamp_ms = times
                .filter(|times| times.is_valid(row))
                .map_or(now_ms.cast_signed(), |times| times.value(row));
            if timestamp_ms < 0 {
                return Err(ConnectorError::data(format!(
                    "a row's timestamp is before 1970 ({timestamp_ms} ms), which Kafka does not accept"
                )));
            }
            let headers = match headers.as_ref().filter(|headers| headers.is_valid(row)) {
                Some(headers) => write_headers(&mut bytes, headers, row),
                None => no_headers.clone(),
            };
            entries.push(EncodedRecord {
                topic: topics.get(row).copied().unwrap_or(0),
                row: self.rows + row as u64,
                timestamp_ms,
                key: has_key.then_some(key_begin..value_begin),
                value: has_value.then_some(value_begin..value_end),
                headers,
            });
        }
        self.record_bytes = bytes.len() / count.max(1);
        // The outbox counts lengths.
        bytes.shrink_to(bytes.len() * 2);
        Ok(EncodedRecords { bytes, entries })
    }

    /// Writes the halves of rows that cannot be encoded, until the row at fault is alone.
    #[cold]
    fn find_bad_row(
        &mut self,
        rows: &RecordBatch,
        kinds: &[RowKind],
        reason: String,
    ) -> Result<(), ConnectorError> {
        let count = rows.num_rows();
        if count > 1 {
            let half = count / 2;
            let (first, second) = kinds.split_at(half.min(kinds.len()));
            self.write_changelog(&rows.slice(0, half), first)?;
            return self.write_changelog(&rows.slice(half, count - half), second);
        }
        let rejected = Rejected {
            reason: reason.clone(),
            origin: if count == 0 {
                RecordOrigin::Table
            } else {
                RecordOrigin::Row(self.rows)
            },
            key: None,
            value: as_json(rows),
        };
        self.rows += count as u64;
        match self.status.reject(rejected, &mut self.is_blocked) {
            RejectionAction::Fail => return Err(ConnectorError::data(reason)),
            RejectionAction::Block => self.flush_buffer(),
            RejectionAction::DeadLettered => {}
        }
        Ok(())
    }
}

/// A late change would replace a newer one, so the sender waits for a leader. That wait is no timeout of the brokers.
fn changelog_lease(lease: WriteLease, status: Arc<SenderStatus>) -> WriteLease {
    WriteLease::new(move || {
        let is_confirmed = lease.is_confirmed();
        if !is_confirmed {
            status.restart_timeouts();
        }
        is_confirmed
    })
}

/// A single row as an object of texts.
fn as_json(row: &RecordBatch) -> Option<Vec<u8>> {
    let cells = holdfast_base::display::cells(row).ok()?.pop()?;
    let names = row.schema_ref().fields().iter().map(|field| field.name().clone());
    let object: serde_json::Map<_, _> = names
        .zip(cells.into_iter().map(serde_json::Value::from))
        .collect();
    serde_json::to_vec(&object).ok()
}

/// Appends a row's headers. As in Flink a map's entries without a value are left out.
fn write_headers(out: &mut Vec<u8>, column: &ArrayRef, row: usize) -> std::ops::Range<usize> {
    let (offsets, entries, is_list) = match column.as_map_opt() {
        Some(map) => (map.value_offsets(), map.entries(), false),
        None => (
            column.as_list::<i32>().value_offsets(),
            column.as_list::<i32>().values().as_struct(),
            true,
        ),
    };
    let (names, values) = (
        entries.column(0).as_string::<i32>(),
        entries.column(1).as_binary::<i32>(),
    );
    let headers = (offsets[row] as usize..offsets[row + 1] as usize)
        .filter(|at| entries.is_valid(*at) && names.is_valid(*at) && (is_list || values.is_valid(*at)))
        .map(|at| (names.value(at), values.is_valid(at).then(|| values.value(at))));
    let begin = out.len();
    put_headers(out, headers);
    begin..out.len()
}

impl SinkWriter for KafkaWriter {
    fn debloat(&mut self, target: Duration) {
        // Records that are meant to linger for longer need the whole buffer.
        if self.target.linger < target {
            self.status.debloat(target);
        }
    }

    fn poll(&mut self, now_ms: u64) -> Result<Readiness, ConnectorError> {
        if !(self.status.has_room()?
            && self.value.ready()?
            && self.key.as_mut().map_or(Ok(true), MessageEncoder::ready)?)
        {
            return Ok(Readiness::Full);
        }
        let Some(((_, interval), since_ms)) = self.target.buffer_flush.zip(self.buffered_since_ms) else {
            return Ok(Readiness::Ready(None));
        };
        // A clock that was set back must not hold rows up.
        let left = interval.saturating_sub(Duration::from_millis(now_ms.abs_diff(since_ms)));
        if left.is_zero() {
            self.flush_buffer();
        }
        Ok(Readiness::Ready((!left.is_zero()).then_some(left)))
    }

    fn flush_soon(&mut self) {
        self.flush_buffer();
    }

    fn is_writing(&self) -> bool {
        self.buffered_since_ms.is_some() || self.status.has_backlog()
    }

    fn memory_bytes(&self) -> usize {
        self.buffer.bytes() + self.status.backlog_bytes()
    }

    fn write(&mut self, rows: &RecordBatch) -> Result<(), ConnectorError> {
        self.write_changelog(rows, &[])
    }

    fn write_changelog(&mut self, rows: &RecordBatch, kinds: &[RowKind]) -> Result<(), ConnectorError> {
        if self.is_blocked {
            return Ok(());
        }
        let now_ms = self.context.clock.now_ms();
        let records = match self.encode(rows, kinds, now_ms) {
            Err(error) if error.kind == ConnectorErrorKind::Data => {
                return self.find_bad_row(rows, kinds, error.message);
            }
            encoded => encoded?,
        };
        self.rows += rows.num_rows() as u64;
        let Some((keys_max, _)) = self.target.buffer_flush else {
            self.send(records);
            return Ok(());
        };
        for entry in &records.entries {
            self.buffer.put(&records, entry);
            self.buffered_since_ms.get_or_insert(now_ms);
            if self.buffer.keys() >= keys_max || self.buffer.bytes() >= self.target.buffer_bytes {
                self.flush_buffer();
            }
        }
        Ok(())
    }

    fn state(&self) -> Option<SinkState> {
        if self.target.partitioner != KafkaPartitioner::ByChangeKey {
            return None;
        }
        // When the prepare job has ended, the sender has found the topics of all rows before the barrier.
        let key_partitions = self.key_partitions.clone();
        Some(Box::new(move || key_partitions.encode()))
    }

    fn prepare(&mut self, checkpoint: CheckpointId) -> Result<PrepareJob, ConnectorError> {
        self.flush_buffer();
        if !self.is_blocked {
            self.command(SenderCommand::Barrier {
                checkpoint,
                completed: self.completed,
            });
        }
        let (status, subtask) = (self.status.clone(), self.context.subtask);
        Ok(Box::new(move || {
            status
                .wait(checkpoint)?
                .iter()
                .map(|prepared| prepared.committable(subtask))
                .collect()
        }))
    }

    fn notify_checkpoint_complete(&mut self, checkpoint: CheckpointId) {
        self.completed = self.completed.max(checkpoint);
    }
}
