//! The source of a `kafka` or `upsert-kafka` table, and the validation of its options.

use super::group;
use super::position::TopicPartition;
use super::properties;
use super::reader::KafkaReader;
use super::rows::RowAssembler;
use super::snapshots::MissingRows;
use super::table::{self, RecordLayout, Topics};
use holdfast_base::snapshot_rows::SnapshotRisk;
use holdfast_common::features::KAFKA_SWEEPS;
use holdfast_dataflow::compatibility::SourceEdits;
use holdfast_dataflow::connector::{
    Changelog, CheckResult, ConnectorError, Rerun, Source, SourceContext, SourceProperties, SourceReader,
    SplitState, TableFinding,
};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::options::Options;
use holdfast_dataflow::resnapshot::{ResnapshotEffect, SnapshotSupport};
use holdfast_dataflow::retractions::{PartialImages, RepeatedRows};
use holdfast_dataflow::takeover::{LogExtent, SourceCut};
use holdfast_dataflow::truncate_events::TruncateEvents;
use holdfast_kafka_client::{At, ClientSettings, FetchLimits};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Kafka's defaults.
const FETCH_WAIT: Duration = Duration::from_millis(500);
const PARTITION_BYTES: i32 = 1 << 20;
/// Kafka's client has 50 MiB. A subtask holds an answer of each broker, and two more.
const FETCH_BYTES: i32 = 16 << 20;
/// What `on-event` comes to. Which rows are late does not depend on the interval here, only how soon a window fires.
const ON_EVENT_INTERVAL: Duration = Duration::from_millis(5);

/// Where reading begins or ends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum OffsetSpec {
    At(At),
    /// What the group has committed.
    Group,
    /// By partition.
    Offsets(BTreeMap<i32, i64>),
}

/// When new partitions and topics are looked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Discovery {
    /// Only when the job starts, and while a topic is missing.
    Off,
    Every(Duration),
    /// As often as the size of the metadata allows.
    Continuous,
}

/// What is read, by all subtasks alike.
pub(super) struct SourceConfig {
    /// The table's name.
    pub(super) table: String,
    pub(super) settings: Arc<ClientSettings>,
    pub(super) topics: Topics,
    pub(super) begin: OffsetSpec,
    pub(super) end: Option<OffsetSpec>,
    /// `auto.offset.reset`. It chooses a start, and never moves a position that the job has.
    pub(super) reset: Option<At>,
    pub(super) discovery: Discovery,
    pub(super) committed_only: bool,
    pub(super) group: Option<String>,
    commits_offsets: bool,
    /// The group's offsets stay one checkpoint behind, so that a job which continues from them misses no row.
    pub(super) precedes_held_sink: bool,
    /// Set while the job is muted for a takeover.
    pub(super) cut: Option<Arc<SourceCut>>,
    pub(super) limits: FetchLimits,
    /// The table says how long a fetch waits, so the checkpoint interval does not.
    pub(super) has_fetch_wait: bool,
    pub(super) changelog: Changelog,
    /// The table has retractions, and no state has its rows by a key, so an aggregate accepts any retraction.
    pub(super) trusts_retractions: bool,
    /// The plan takes the values of a retraction as they come, so it needs every change of a key.
    pub(super) needs_every_change: bool,
    /// State has all rows of the table by their keys, and no record is set aside as a dead letter.
    is_sweepable: bool,
    pub(super) missing_rows: MissingRows,
    /// Has the database tables that the messages have named.
    pub(super) truncate_events: Option<Arc<TruncateEvents>>,
    /// Tells this table's start from that of a job's other tables.
    pub(super) fingerprint: u32,
}

impl SourceConfig {
    /// The first offset of a partition that the job may not read before its takeover ends.
    pub(super) fn cut_of(&self, topic_partition: &TopicPartition) -> i64 {
        self.cut.as_ref().map_or(i64::MAX, |cut| {
            cut.offsets.get(&topic_partition.id()).map_or(0, |(_, end)| *end)
        })
    }

    /// Whether a partition without a position or a group offset starts at whatever is oldest when it first fetches.
    pub(super) fn starts_at_oldest(&self) -> bool {
        let falls_back = self.begin == OffsetSpec::Group && self.reset == Some(At::Earliest);
        self.cut.is_none() && (self.begin == OffsetSpec::At(At::Earliest) || falls_back)
    }

    /// Whether a mark and sweep of state repairs a gap in the changelog.
    pub(super) fn may_sweep(&self, context: &SourceContext) -> bool {
        self.is_sweepable && context.feature_level >= KAFKA_SWEEPS
    }

    /// The group that offsets are committed to.
    pub(super) fn commit_group(&self) -> Option<&str> {
        self.group.as_deref().filter(|_| self.commits_offsets)
    }
}

pub(crate) struct KafkaSource {
    pub(super) reading: Arc<SourceConfig>,
    pub(super) layout: RecordLayout,
    unread: Vec<usize>,
    /// A format has `ignore-parse-errors`.
    skips_bad_records: bool,
    snapshot_risk: SnapshotRisk,
    idle_timeout: Option<Duration>,
    on_event: bool,
    /// What a check leaves out.
    unchecked: Option<TableFinding>,
}

impl KafkaSource {
    pub(crate) fn new(table: &TableSpec) -> Result<Self, ConnectorError> {
        let options = table::options(table)?;
        let topics = Topics::new(&options)?;
        let size = |key: &str, default: i32| -> Result<i32, ConnectorError> {
            let bytes: Option<u32> = options.value(key)?;
            Ok(bytes.map_or(default, |b| i32::try_from(b).unwrap_or(i32::MAX).max(1)))
        };
        let starts = [
            "group-offsets",
            "earliest-offset",
            "latest-offset",
            "timestamp",
            "specific-offsets",
        ];
        let ends = [
            "unbounded",
            "latest-offset",
            "group-offsets",
            "timestamp",
            "specific-offsets",
        ];
        let settings = Arc::new(properties::settings(
            &options,
            &format!("holdfast-{}", table.name),
        )?);
        let begin = match table::is_upsert(table) {
            // A key's last row may be anywhere in the topic.
            true => OffsetSpec::At(At::Earliest),
            // The cut has the start of each partition that Flink has read.
            false if table.cut.is_some() => OffsetSpec::At(At::Earliest),
            false => offset_spec(
                &options,
                &topics,
                "scan.startup",
                options.choice("scan.startup.mode", &starts)?,
            )?,
        };
        let end = match options.choice("scan.bounded.mode", &ends)? {
            "unbounded" => None,
            mode => Some(offset_spec(&options, &topics, "scan.bounded", mode)?),
        };
        let reset = match options.choice("properties.auto.offset.reset", &["none", "earliest", "latest"]) {
            Ok("none") => None,
            Ok("latest") => Some(At::Latest),
            Ok(_) => Some(At::Earliest),
            Err(error) if begin == OffsetSpec::Group => return Err(error),
            // Flink does not look at it in the other modes, so scripts have all sorts of words there.
            Err(_) => None,
        };
        let interval = options.value("scan.topic-partition-discovery.interval")?;
        let property = properties::millis(&options, "properties.partition.discovery.interval.ms");
        let discovery = match interval.or(property.ok().flatten()) {
            None => Discovery::Continuous,
            Some(Duration::ZERO) => Discovery::Off,
            Some(interval) => Discovery::Every(interval),
        };
        let isolation = options.choice(
            "properties.isolation.level",
            &["read_committed", "read_uncommitted"],
        )?;
        let missing_rows = match options.choice("scan.snapshot.missing-rows", &["block", "delete", "keep"])? {
            "block" => MissingRows::Block,
            "delete" => MissingRows::Delete,
            _ => MissingRows::Keep,
        };
        let layout = RecordLayout::new(table, &options, &topics, false)?;
        let reading = SourceConfig {
            fingerprint: crc32c::crc32c(start_signature(&table.name, &begin, reset).as_bytes()),
            settings,
            topics,
            begin,
            end,
            reset,
            discovery,
            committed_only: isolation == "read_committed",
            group: options
                .text("properties.group.id")
                .filter(|group| !group.is_empty())
                .map(str::to_owned),
            commits_offsets: options
                .value("properties.commit.offsets.on.checkpoint")?
                .unwrap_or(true)
                && !table.is_muted,
            cut: table.cut.clone(),
            precedes_held_sink: table.precedes_held_sink,
            changelog: layout.changelog,
            trusts_retractions: layout.changelog == Changelog::Retract
                && table.repeated_rows == RepeatedRows::Count,
            needs_every_change: layout.changelog == Changelog::Retract
                && table.partial_images != PartialImages::Harmless,
            is_sweepable: table.resnapshot == ResnapshotEffect::Differences && table.dead_letter.is_none(),
            missing_rows,
            truncate_events: table.truncate_events.clone(),
            table: table.name.clone(),
            has_fetch_wait: ["properties.fetch.max.wait.ms", "properties.fetch.min.bytes"]
                .iter()
                .any(|key| options.text(key).is_some()),
            limits: FetchLimits {
                wait: properties::millis(&options, "properties.fetch.max.wait.ms")?.unwrap_or(FETCH_WAIT),
                bytes_min: size("properties.fetch.min.bytes", 1)?,
                bytes_max: size("properties.fetch.max.bytes", FETCH_BYTES)?,
                partition_bytes_max: size("properties.max.partition.fetch.bytes", PARTITION_BYTES)?,
            },
        };
        Ok(Self {
            reading: Arc::new(reading),
            snapshot_risk: SnapshotRisk::of(table),
            unchecked: super::check::unchecked_registry(table),
            layout,
            unread: table.unread.clone(),
            skips_bad_records: (table.options.iter()).any(|(key, value)| {
                key.ends_with(".ignore-parse-errors") && value.eq_ignore_ascii_case("true")
            }),
            idle_timeout: options.value("scan.watermark.idle-timeout")?,
            on_event: options.choice("scan.watermark.emit.strategy", &["on-periodic", "on-event"])?
                == "on-event",
        })
    }
}

impl Source for KafkaSource {
    fn properties(&self) -> SourceProperties {
        SourceProperties {
            is_bounded: self.reading.end.is_some(),
            changelog: self.layout.changelog,
            snapshots: SnapshotSupport::None,
            idle_timeout: self.idle_timeout,
            watermark_interval: self.on_event.then_some(ON_EVENT_INTERVAL),
            commits_offsets: self.reading.commit_group().is_some(),
            leftover: None,
            has_lookup: Ok(false),
        }
    }

    fn check(&self) -> CheckResult {
        let mut findings = super::check::source(&self.reading)?;
        findings.extend(self.unchecked.clone());
        Ok(findings)
    }

    fn adapt_splits(
        &self,
        context: &SourceContext,
        restored: Vec<SplitState>,
        edits: &SourceEdits,
    ) -> Result<Vec<SplitState>, ConnectorError> {
        super::edits::adapt(&self.reading, context, &restored, edits)
    }

    fn check_replay(&self, replay: &holdfast_dataflow::connector::Replay) -> Result<(), ConnectorError> {
        super::replay::check(&self.reading, replay)
    }

    fn missing_input(&self, rerun: &Rerun) -> Result<Option<String>, ConnectorError> {
        super::replay::missing_input(&self.reading, rerun)
    }

    fn log_extents(&self) -> Result<BTreeMap<String, LogExtent>, ConnectorError> {
        super::extents::list(&self.reading)
    }

    fn commit_offsets(&self, splits: &[SplitState]) -> Result<(), ConnectorError> {
        let group = self.reading.commit_group();
        group.map_or(Ok(()), |name| {
            group::commit_last(&self.reading.settings, name, splits)
        })
    }

    fn reader(
        &self,
        context: SourceContext,
        restored: Vec<SplitState>,
    ) -> Result<Box<dyn SourceReader>, ConnectorError> {
        context.rejections.set_record_remedy(
            "if the record is wrong, delete the records of its partition up to this one, and no later one",
        );
        let snapshot_warning = self.snapshot_risk.warning(&context, !restored.is_empty());
        let rows = RowAssembler::new(
            &self.layout,
            &self.unread,
            &context.wake,
            snapshot_warning,
            self.skips_bad_records,
        );
        Ok(Box::new(KafkaReader::new(
            &self.reading,
            rows,
            context,
            &restored,
        )?))
    }
}

/// The edge of a mode, from the options that begin with `side`.
fn offset_spec(
    options: &Options<'_>,
    topics: &Topics,
    side: &str,
    mode: &str,
) -> Result<OffsetSpec, ConnectorError> {
    match mode {
        "earliest-offset" => Ok(OffsetSpec::At(At::Earliest)),
        "latest-offset" => Ok(OffsetSpec::At(At::Latest)),
        "timestamp" => {
            let key = format!("{side}.timestamp-millis");
            let time = options
                .required(&key, "milliseconds since 1970")?
                .parse()
                .ok()
                .filter(|ms| *ms >= 0);
            time.map(|ms| OffsetSpec::At(At::Time(ms)))
                .ok_or_else(|| options.invalid(&key, "is invalid; expected a number of milliseconds"))
        }
        "specific-offsets" => {
            let key = format!("{side}.specific-offsets");
            let example = "like partition:0,offset:42;partition:1,offset:300";
            let items = table::list(options.required(&key, &format!("offsets, {example}"))?);
            if topics.single().is_none() {
                return Err(options.invalid(&key, "is for a table with one topic"));
            }
            let pair = |item: &String| -> Option<(i32, i64)> {
                let (partition, offset) = item.split_once(',')?;
                let partition = partition.trim().strip_prefix("partition:")?.trim().parse().ok()?;
                let offset = offset.trim().strip_prefix("offset:")?.trim().parse().ok()?;
                (partition >= 0 && offset >= 0).then_some((partition, offset))
            };
            let pairs: Option<_> = items.iter().map(pair).collect();
            pairs
                .map(OffsetSpec::Offsets)
                .ok_or_else(|| options.invalid(&key, &format!("is invalid; expected offsets {example}")))
        }
        _ => {
            let meaning =
                format!("the group for 'group-offsets'; or set another '{side}.mode', like 'latest-offset'");
            options
                .required("properties.group.id", &meaning)
                .map(|_| OffsetSpec::Group)
        }
    }
}

/// The text whose checksum is part of a consumer group's name ([`super::start::start_offsets_group`]). It must never change:
/// a job that is upgraded before its first checkpoint would lose its starting offsets.
fn start_signature(table: &str, begin: &OffsetSpec, reset: Option<At>) -> String {
    let spell = |at: At| match at {
        At::Earliest => "Earliest".to_owned(),
        At::Latest => "Latest".to_owned(),
        At::Time(ms) => format!("Time({ms})"),
    };
    let begin = match begin {
        OffsetSpec::At(at) => format!("At({})", spell(*at)),
        OffsetSpec::Group => "Group".to_owned(),
        OffsetSpec::Offsets(offsets) => {
            let pairs: Vec<_> = offsets
                .iter()
                .map(|(partition, offset)| format!("{partition}: {offset}"))
                .collect();
            format!("Offsets({{{}}})", pairs.join(", "))
        }
    };
    let reset = reset.map_or_else(|| "None".to_owned(), |at| format!("Some({})", spell(at)));
    format!("{table} {begin} {reset}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_start_signature_stays_as_released() {
        let offsets = OffsetSpec::Offsets([(0, 42), (1, 300)].into());
        for (begin, reset, released) in [
            (OffsetSpec::At(At::Latest), None, "t At(Latest) None"),
            (
                OffsetSpec::At(At::Time(5)),
                Some(At::Latest),
                "t At(Time(5)) Some(Latest)",
            ),
            (OffsetSpec::Group, Some(At::Earliest), "t Group Some(Earliest)"),
            (offsets, None, "t Offsets({0: 42, 1: 300}) None"),
        ] {
            assert_eq!(start_signature("t", &begin, reset), released);
        }
    }
}
