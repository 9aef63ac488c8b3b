//! The sink of a `kafka` or `upsert-kafka` table, and the validation of its options.

use super::commit;
use super::metadata::KafkaMetadata;
use super::properties;
use super::table::{self, RecordLayout, RecordPart, Topics};
use super::transactional_ids::JobPrefix;
use super::writer::KafkaWriter;
use holdfast_common::CheckpointId;
use holdfast_dataflow::connector::{
    Changelog, CheckResult, CommitScope, Committable, ConnectorError, Sink, SinkContext, SinkPace,
    SinkProperties, SinkWriter, TableFinding,
};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::options::Options;
use holdfast_formats::MessageCodec;
use holdfast_kafka_client::{ClientSettings, Compression};
use std::sync::Arc;
use std::time::Duration;

/// Kafka's client has 32 MiB. A checkpoint waits for all of it.
const BUFFER_BYTES: usize = 16 << 20;
/// As in Kafka's client since 4.0.
const LINGER: Duration = Duration::from_millis(5);
/// Rows of a transaction show at its commit, and a barrier ends their wait.
const TRANSACTION_LINGER: Duration = Duration::from_millis(25);
/// As in Kafka's client.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(120);
/// As in Kafka's client; Azure Event Hubs asks for more than 20 s.
const PRODUCE_TIMEOUT: Duration = Duration::from_secs(30);
/// What a broker allows at most unless it is set up otherwise. Flink asks for an hour and is refused there.
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// Which partition a record goes to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KafkaPartitioner {
    /// By the hash of its key; sticky without one.
    ByKey,
    /// All to one until its batch is sent or full, then to the next.
    Sticky,
    /// All of a subtask to one.
    Fixed,
    /// Each to the next.
    RoundRobin,
    /// Changes: by the hash of their key, also of a NULL one, among the partitions that the sink first found in the topic.
    ByChangeKey,
    /// Changes of an unknown key: all to partition 0.
    First,
}

/// What writers and their senders need to know.
pub(super) struct SinkConfig {
    pub(super) settings: Arc<ClientSettings>,
    pub(super) topics: Topics,
    pub(super) partitioner: KafkaPartitioner,
    /// Reported for a topic with several partitions.
    pub(super) partitioning_warning: Option<&'static str>,
    /// If not, a key only chooses the partition.
    pub(super) writes_keys: bool,
    /// With exactly-once.
    pub(super) transaction_prefix: Option<String>,
    pub(super) compression: Compression,
    pub(super) acks: i16,
    pub(super) idempotent: bool,
    /// `batch.size` and `max.request.size`, if they are set.
    pub(super) batch_bytes: Option<usize>,
    pub(super) request_bytes: Option<usize>,
    pub(super) buffer_bytes: usize,
    pub(super) linger: Duration,
    pub(super) produce_timeout: Duration,
    pub(super) delivery_timeout: Duration,
    pub(super) transaction_timeout: Duration,
    /// `sink.buffer-flush.*`: keys and time.
    pub(super) buffer_flush: Option<(usize, Duration)>,
}

pub(crate) struct KafkaSink {
    target: Arc<SinkConfig>,
    layout: RecordLayout,
    /// What a check leaves out.
    unchecked: Option<TableFinding>,
}

impl KafkaSink {
    pub(crate) fn new(table: &TableSpec) -> Result<Self, ConnectorError> {
        let options = table::options(table)?;
        let topics = Topics::new(&options)?;
        let mut layout = RecordLayout::new(table, &options, &topics, true)?;
        let has = |metadata| layout.column_of(metadata).is_some();
        if topics.single().is_none() && !has(KafkaMetadata::Topic) {
            return Err(table::refuse(
                table,
                "a sink with several topics needs a column `topic` STRING METADATA that chooses one",
            ));
        }
        if has(KafkaMetadata::Headers) && has(KafkaMetadata::HeaderList) {
            return Err(table::refuse(
                table,
                "only one of 'headers' and 'header-list' can be written; declare the other VIRTUAL",
            ));
        }
        let millis =
            |key, default| Ok::<_, ConnectorError>(properties::millis(&options, key)?.unwrap_or(default));
        let bytes = |key| -> Result<Option<usize>, ConnectorError> {
            let set = options.value::<u64>(key)?;
            Ok(set.map(|set| usize::try_from(set).unwrap_or(usize::MAX).max(1)))
        };
        let transaction_prefix = transaction_prefix(&options)?;
        let acks = match options.choice("properties.acks", &["all", "-1", "1", "0"])? {
            // Without any answer losses would go unnoticed, and a leader's costs nothing here.
            "1" | "0" if transaction_prefix.is_none() => 1,
            _ => -1,
        };
        let writes_keys = layout.key.is_some();
        let chosen = partitioner(&options, writes_keys)?;
        let (partitioner, partitioning_warning) = match layout.changelog {
            Changelog::Append => (chosen, None),
            _ => change_partitioner(table, &mut layout, chosen),
        };
        let target = SinkConfig {
            settings: Arc::new(properties::settings(
                &options,
                &format!("holdfast-{}", table.name),
            )?),
            topics,
            partitioner,
            partitioning_warning,
            writes_keys,
            compression: properties::compression(&options)?,
            acks,
            // A new leader may lack what only the old one had, and would refuse the next sequence number.
            idempotent: options.value("properties.enable.idempotence")?.unwrap_or(true) && acks == -1,
            batch_bytes: bytes("properties.batch.size")?,
            request_bytes: bytes("properties.max.request.size")?,
            buffer_bytes: bytes("properties.buffer.memory")?.unwrap_or(BUFFER_BYTES),
            linger: millis(
                "properties.linger.ms",
                if transaction_prefix.is_some() {
                    TRANSACTION_LINGER
                } else {
                    LINGER
                },
            )?,
            produce_timeout: millis("properties.request.timeout.ms", PRODUCE_TIMEOUT)?,
            delivery_timeout: millis("properties.delivery.timeout.ms", DELIVERY_TIMEOUT)?,
            transaction_timeout: millis("properties.transaction.timeout.ms", TRANSACTION_TIMEOUT)?,
            transaction_prefix,
            buffer_flush: buffer_flush(table, &options)?,
        };
        Ok(Self {
            target: Arc::new(target),
            unchecked: super::check::unchecked_registry(table),
            layout,
        })
    }
}

fn transaction_prefix(options: &Options<'_>) -> Result<Option<String>, ConnectorError> {
    options.choice("sink.transaction-naming-strategy", &["INCREMENTING", "POOLING"])?;
    // `sink.semantic` is from before Flink 1.14, which had no prefix yet.
    let is_old = options.text("sink.semantic").is_some();
    let key = if is_old {
        "sink.semantic"
    } else {
        "sink.delivery-guarantee"
    };
    // `none` is at-least-once: a job's last checkpoint is what waits for its last rows.
    let modes = [
        "at-least-once",
        "exactly-once",
        "none",
        "AT_LEAST_ONCE",
        "EXACTLY_ONCE",
    ];
    if !matches!(options.choice(key, &modes)?, "exactly-once" | "EXACTLY_ONCE") {
        return Ok(None);
    }
    match options.required(
        "sink.transactional-id-prefix",
        "the prefix of its transactional ids",
    ) {
        Err(_) if is_old => Ok(Some("holdfast".to_owned())),
        prefix => Ok(Some(prefix?.to_owned())),
    }
}

fn partitioner(options: &Options<'_>, has_key: bool) -> Result<KafkaPartitioner, ConnectorError> {
    let key = "sink.partitioner";
    let class = options
        .text("properties.partitioner.class")
        .and_then(|class| class.trim().rsplit('.').next());
    match (options.choice(key, &["default", "fixed", "round-robin"]), class) {
        (Ok("fixed"), _) => Ok(KafkaPartitioner::Fixed),
        (Ok("round-robin"), _) if has_key => Err(options.invalid(key, "works only without 'key.fields'")),
        (Ok("round-robin"), _) | (Ok(_), Some("RoundRobinPartitioner")) => Ok(KafkaPartitioner::RoundRobin),
        (Ok(_), Some("UniformStickyPartitioner")) => Ok(KafkaPartitioner::Sticky),
        (Ok(_), None) if options.flag("properties.partitioner.ignore.keys")? => Ok(KafkaPartitioner::Sticky),
        (Ok(_), None | Some("DefaultPartitioner")) => Ok(KafkaPartitioner::ByKey),
        (Ok(_), Some(_)) => Err(options.invalid(
            "properties.partitioner.class",
            "names a Java class, which is not supported; see 'sink.partitioner'",
        )),
        (Err(_), _) => Err(options.invalid(
            key,
            "is not one of default, fixed, round-robin; Java classes are not supported",
        )),
    }
}

/// How changes are partitioned, and what to warn of. Kafka orders records only within a partition, so all changes of a key go
/// to one, whatever the table has `chosen`. A table whose records have no key gets one that is not written.
fn change_partitioner(
    table: &TableSpec,
    layout: &mut RecordLayout,
    chosen: KafkaPartitioner,
) -> (KafkaPartitioner, Option<&'static str>) {
    if layout.key.is_none() {
        layout.key = primary_key_as_json(table);
    }
    let Some(key) = &layout.key else {
        let warning =
            "all changes go to partition 0 to keep their order; a PRIMARY KEY or 'key.fields' spreads them";
        return (KafkaPartitioner::First, Some(warning));
    };
    let primary_key = &table.primary_key;
    let warning = if !primary_key.is_empty() && key.columns.iter().any(|column| !primary_key.contains(column))
    {
        Some(
            "'key.fields' has columns outside the PRIMARY KEY; an update of them moves the row to another partition",
        )
    } else if chosen != KafkaPartitioner::ByKey {
        Some(
            "changes are partitioned by their key to keep their order; the table's partitioner has no effect",
        )
    } else {
        None
    };
    (KafkaPartitioner::ByChangeKey, warning)
}

/// The PRIMARY KEY as `upsert-kafka` writes it in JSON, if there is one that JSON can hold.
fn primary_key_as_json(table: &TableSpec) -> Option<RecordPart> {
    let columns = Some(table.primary_key.clone()).filter(|key| !key.is_empty())?;
    let with_json_key = TableSpec {
        options: [("key.format".to_owned(), "json".to_owned())].into(),
        ..table.clone()
    };
    let schema = Arc::new(table.schema.project(&columns).ok()?);
    let format = MessageCodec::new(&with_json_key, "key.", schema, None).ok()?;
    Some(RecordPart { columns, format })
}

fn buffer_flush(
    table: &TableSpec,
    options: &Options<'_>,
) -> Result<Option<(usize, Duration)>, ConnectorError> {
    let keys: u32 = options.value("sink.buffer-flush.max-rows")?.unwrap_or(0);
    let interval: Duration = options.value("sink.buffer-flush.interval")?.unwrap_or_default();
    if (keys == 0) != interval.is_zero() {
        return Err(table::refuse(
            table,
            "set both of 'sink.buffer-flush.max-rows' and 'sink.buffer-flush.interval' above 0, or neither",
        ));
    }
    Ok((keys > 0).then_some((keys as usize, interval)))
}

impl Sink for KafkaSink {
    fn properties(&self) -> SinkProperties {
        SinkProperties {
            changelog: self.layout.changelog,
            own_key: None,
            commits: self.target.transaction_prefix.is_some(),
            has_commit_deadline: self.target.transaction_prefix.is_some(),
            stages_output: false,
            retracts_output: false,
            rejects_rows: true,
            pace: SinkPace::Server,
            shared_directory: None,
            location: self
                .target
                .topics
                .single()
                .map(|topic| format!("kafka://{topic}")),
        }
    }

    fn check(&self) -> CheckResult {
        let mut findings = super::check::sink(&self.target.settings, &self.target.topics)?;
        findings.extend(self.unchecked.clone());
        Ok(findings)
    }

    fn writer(&self, context: SinkContext) -> Result<Box<dyn SinkWriter>, ConnectorError> {
        Ok(Box::new(KafkaWriter::new(&self.target, &self.layout, context)?))
    }

    fn commit(&self, _: CheckpointId, committables: &[Committable]) -> Result<(), ConnectorError> {
        commit::commit(
            &self.target.settings,
            committables,
            self.target.transaction_timeout,
        )
    }

    fn conclude(&self, scope: &CommitScope) -> Result<(), ConnectorError> {
        match &self.target.transaction_prefix {
            Some(prefix) if scope.recovers => commit::recover(
                &self.target.settings,
                JobPrefix::new(prefix, scope.job),
                scope.attempt,
                scope.checkpoint,
            ),
            _ => Ok(()),
        }
    }
}
