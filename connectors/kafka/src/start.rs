//! Discovers the partitions, and their starting and stopping offsets, for a job without a checkpoint and for an added topic.

use super::position::{PartitionPosition, TopicPartition};
use super::source::{OffsetSpec, SourceConfig};
use super::table::Topics;
use holdfast_common::JobId;
use holdfast_dataflow::connector::SourceContext;
use holdfast_dataflow::takeover::MidInputStart;
use holdfast_kafka_client::{At, CommittedOffset, Error, KafkaCluster, ResponseError, TopicMetadata};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// For a group's coordinator: a new cluster makes the topic of offsets when the first group is asked for.
pub(super) const GROUP_RETRY_TIMEOUT: Duration = Duration::from_secs(20);

/// By partition.
type PartitionOffsets = BTreeMap<i32, CommittedOffset>;

/// The table's topics that exist.
pub(super) async fn discover(cluster: &KafkaCluster, topics: &Topics) -> Result<Vec<TopicMetadata>, Error> {
    let mut found = match topics {
        Topics::Named(names) => cluster.topics(Some(names), false).await?,
        Topics::Pattern(_) => cluster.topics(None, false).await?,
    };
    found.retain(|topic| topics.contains(&topic.name));
    Ok(found)
}

/// What the table names and Kafka does not have, for messages.
pub(super) fn missing(topics: &Topics, found: &[TopicMetadata]) -> Option<String> {
    match topics {
        Topics::Named(names) => {
            let absent = names
                .iter()
                .find(|name| found.iter().all(|topic| topic.name != **name));
            absent.map(|name| format!("Kafka has no topic '{name}'"))
        }
        Topics::Pattern(_) => found
            .is_empty()
            .then(|| "Kafka has no topic that matches 'topic-pattern'".to_owned()),
    }
}

/// The partitions of a topic that a subtask reads.
pub(super) fn assigned_partitions(topic: &TopicMetadata, context: &SourceContext) -> Vec<TopicPartition> {
    let topic_partitions = topic.partitions.iter().map(|p| TopicPartition {
        topic: topic.name.clone(),
        partition: p.index,
    });
    topic_partitions
        .filter(|topic_partition| topic_partition.owner(context.parallelism) == context.subtask)
        .collect()
}

/// The group that keeps the first offsets until a checkpoint has them, if they depend on when one asks. Without it a
/// restart before the first checkpoint would begin at a later "latest" and skip what came in between.
pub(super) fn start_offsets_group(reading: &SourceConfig, context: &SourceContext) -> Option<String> {
    let prefix = reading.group.as_deref().unwrap_or("holdfast");
    (reading.begin != OffsetSpec::At(At::Earliest))
        .then(|| start_group_name(prefix, context.job, reading.fingerprint))
}

/// Removes the offsets of a [`start_offsets_group`], so that a reset of the source does not start at them again.
pub(super) async fn forget_start_offsets(
    cluster: &KafkaCluster,
    topics: &Topics,
    group: &str,
) -> Result<(), Error> {
    match cluster.delete_group(group).await {
        Err(error) if error.code() != Some(ResponseError::GroupIdNotFound) => {
            clear_offsets(cluster, topics, group).await
        }
        _ => Ok(()),
    }
}

/// Commits "no offset" in the place of a group's offsets. Unlike a deletion, that needs no more rights than any commit.
pub(super) async fn clear_offsets(cluster: &KafkaCluster, topics: &Topics, group: &str) -> Result<(), Error> {
    for topic in discover(cluster, topics).await? {
        let partitions: Vec<i32> = topic.partitions.iter().map(|p| p.index).collect();
        let stored = cluster.committed(group, &topic.name, &partitions).await?;
        let cleared: PartitionOffsets = stored
            .into_keys()
            .map(|partition| (partition, CommittedOffset::from(-1)))
            .collect();
        if !cleared.is_empty() {
            cluster.commit(group, &topic.name, &cleared).await?;
        }
    }
    Ok(())
}

fn start_group_name(prefix: &str, job: JobId, fingerprint: u32) -> String {
    format!("{prefix}-start-{job}-{fingerprint:08x}")
}

/// How a subtask without a checkpoint begins.
#[derive(Default)]
pub(super) struct StartingPositions {
    pub(super) positions: Vec<(TopicPartition, PartitionPosition)>,
    /// The partitions that continue at an offset of the table's group.
    pub(super) continued: BTreeSet<TopicPartition>,
    /// See [`holdfast_dataflow::connector::SourceReader::mid_input_start`].
    pub(super) mid_input: Option<MidInputStart>,
}

/// A subtask's partitions with their first positions.
pub(super) async fn positions(
    cluster: &KafkaCluster,
    reading: &SourceConfig,
    context: &SourceContext,
) -> Result<StartingPositions, Error> {
    let topics = cluster
        .with_retries(async || discover(cluster, &reading.topics).await)
        .await?;
    if let Some(missing) = missing(&reading.topics, &topics).filter(|_| reading.end.is_some()) {
        return Err(Error::Settings(format!(
            "{missing}, and a table with 'scan.bounded.mode' does not wait for it"
        )));
    }
    positions_in(cluster, reading, context, &topics, reading.reset).await
}

/// As [`positions`], in some topics. A partition for which the group has no offset starts at `fallback`.
pub(super) async fn positions_in(
    cluster: &KafkaCluster,
    reading: &SourceConfig,
    context: &SourceContext,
    topics: &[TopicMetadata],
    fallback: Option<At>,
) -> Result<StartingPositions, Error> {
    let mut beginning = StartingPositions::default();
    for topic in topics {
        let topic_partitions = assigned_partitions(topic, context);
        if topic_partitions.is_empty() {
            continue;
        }
        let query = OffsetQuery {
            cluster,
            reading,
            topic,
            partitions: topic_partitions.iter().map(|p| p.partition).collect(),
            precedes_open_transactions: reading.committed_only,
        };
        let mut starts = query.offsets(&reading.begin).await?;
        let continues_job =
            reading.begin == OffsetSpec::Group && starts.values().any(|start| start.offset > 0);
        if reading.begin == OffsetSpec::Group {
            let committed = topic_partitions
                .iter()
                .filter(|p| starts.contains_key(&p.partition));
            beginning.continued.extend(committed.cloned());
        }
        query.reset_beyond_end(&mut starts, context).await?;
        query.complete(&mut starts, fallback).await?;
        if let Some(cut) = &reading.cut {
            for topic_partition in &topic_partitions {
                let start = cut.offsets.get(&topic_partition.id());
                starts.extend(
                    start.map(|(start, _)| (topic_partition.partition, CommittedOffset::from(*start))),
                );
            }
        } else if beginning.mid_input.is_none() {
            beginning.mid_input = mid_input_start(reading, &topic.name, &starts, continues_job);
        }
        if let Some(group) = start_offsets_group(reading, context) {
            match query.keep(&group, &mut starts).await {
                // Flink needs no right to such a group, so its scripts must run without one.
                Err(error @ Error::Refused { .. }) => {
                    let what = "topics whose start moves if the job restarts before its first checkpoint";
                    context.warnings.report(what, 1, || error.to_string());
                }
                other => other?,
            }
        }
        let stops = stops(cluster, reading, topic, query.partitions).await?;
        for (topic_partition, stop) in topic_partitions.into_iter().zip(stops) {
            let start = starts
                .get(&topic_partition.partition)
                .copied()
                .unwrap_or(CommittedOffset::from(0));
            let partition = topic
                .partitions
                .iter()
                .find(|p| p.index == topic_partition.partition);
            let current_epoch = partition.and_then(|p| p.leader_epoch);
            let position = PartitionPosition {
                // Offsets that were copied from another cluster may have its epochs.
                epoch: start.leader_epoch.filter(|epoch| Some(*epoch) <= current_epoch),
                ..PartitionPosition::in_topic(topic, start.offset, stop)
            };
            if reading.trusts_retractions && reading.cut.is_none() && start.offset > 0 {
                let what = "partitions of a changelog whose earlier rows the job has not read";
                context.warnings.report(what, 1, || {
                    format!(
                        "{topic_partition} starts at offset {}, and a sum may subtract values that it never had; declare the \
                         table's PRIMARY KEY, or read the changelog from its beginning",
                        start.offset
                    )
                });
            }
            beginning.positions.push((topic_partition, position));
        }
    }
    Ok(beginning)
}

fn mid_input_start(
    reading: &SourceConfig,
    topic: &str,
    starts: &PartitionOffsets,
    continues_job: bool,
) -> Option<MidInputStart> {
    let (partition, start) = starts.iter().find(|(_, start)| start.offset > 0)?;
    let place = format!(
        "topic '{topic}', partition {partition} starts at offset {}",
        start.offset
    );
    let rebuilds = "'scan.startup.mode' = 'earliest-offset' rebuilds the state";
    let description = match (&reading.begin, &reading.group) {
        (OffsetSpec::Group, Some(group)) if continues_job => {
            format!("{place} of group '{group}'; {rebuilds}")
        }
        (OffsetSpec::At(At::Earliest), _) => {
            format!("{place}, because Kafka has deleted the earlier records")
        }
        _ => format!("{place}; {rebuilds}"),
    };
    Some(MidInputStart {
        continues_job,
        description,
    })
}

/// Where reading ends in each of these partitions of a topic, in their order.
pub(super) async fn stops(
    cluster: &KafkaCluster,
    reading: &SourceConfig,
    topic: &TopicMetadata,
    partitions: Vec<i32>,
) -> Result<Vec<i64>, Error> {
    let Some(end) = &reading.end else {
        return Ok(vec![i64::MAX; partitions.len()]);
    };
    let query = OffsetQuery {
        cluster,
        reading,
        topic,
        partitions,
        precedes_open_transactions: false,
    };
    let stops = query.offsets(end).await?;
    // As in Flink a partition without an end is not read.
    let stop_of = |partition: &i32| stops.get(partition).map_or(0, |stop| stop.offset);
    Ok(query.partitions.iter().map(stop_of).collect())
}

/// Questions about some partitions of one topic.
struct OffsetQuery<'a> {
    cluster: &'a KafkaCluster,
    reading: &'a SourceConfig,
    topic: &'a TopicMetadata,
    partitions: Vec<i32>,
    /// Whether the latest offset is the one before the open transactions. A start there misses none of their records. An end
    /// there would miss the committed records behind them.
    precedes_open_transactions: bool,
}

impl OffsetQuery<'_> {
    /// Of those partitions that the edge says something about.
    async fn offsets(&self, offset_spec: &OffsetSpec) -> Result<PartitionOffsets, Error> {
        let Self {
            cluster,
            reading,
            topic,
            partitions,
            ..
        } = self;
        match (offset_spec, &reading.group) {
            (OffsetSpec::At(at), _) => {
                let before_open = *at == At::Latest && self.precedes_open_transactions;
                let offsets = cluster.offsets(&topic.name, partitions, *at, before_open).await?;
                Ok(offsets
                    .into_iter()
                    .map(|(partition, offset)| (partition, offset.into()))
                    .collect())
            }
            (OffsetSpec::Group, Some(group)) => {
                let cluster = cluster.with_retry_timeout(GROUP_RETRY_TIMEOUT);
                let mut offsets = cluster.committed(group, &topic.name, partitions).await?;
                // Kafka deletes a topic's offsets with it, but a commit may arrive after that.
                let is_stale =
                    |c: &CommittedOffset| c.topic_id.zip(topic.id).is_some_and(|(of, id)| of != id);
                if offsets.values().any(is_stale) {
                    let oldest = cluster
                        .offsets(&topic.name, partitions, At::Earliest, false)
                        .await?;
                    for (partition, committed) in offsets.iter_mut().filter(|(_, c)| is_stale(c)) {
                        *committed = oldest.get(partition).copied().unwrap_or(0).into();
                    }
                }
                Ok(offsets)
            }
            (OffsetSpec::Group, None) => Ok(PartitionOffsets::new()),
            (OffsetSpec::Offsets(given), _) => Ok(partitions
                .iter()
                .filter_map(|p| Some((*p, CommittedOffset::from(*given.get(p)?))))
                .collect()),
        }
    }

    /// Applies `auto.offset.reset` to the offsets of a group or of the script that the log has never reached. An offset that
    /// retention has deleted stays, and the first fetch blocks at it.
    async fn reset_beyond_end(
        &self,
        starts: &mut PartitionOffsets,
        context: &SourceContext,
    ) -> Result<(), Error> {
        let is_given = !matches!(self.reading.begin, OffsetSpec::At(_)) && !starts.is_empty();
        let Some(reset) = self.reading.reset.filter(|_| is_given) else {
            return Ok(());
        };
        let (cluster, topic) = (self.cluster, &self.topic.name);
        let ends = cluster
            .offsets(topic, &self.partitions, At::Latest, false)
            .await?;
        for (partition, target) in self.offsets(&OffsetSpec::At(reset)).await? {
            let Some(start) = starts.get_mut(&partition) else {
                continue;
            };
            let offset = start.offset;
            if ends.get(&partition).is_none_or(|end| offset <= *end) {
                continue;
            }
            let what = "offset resets by 'properties.auto.offset.reset'";
            context.warnings.report(what, 1, || {
                format!(
                    "topic '{topic}', partition {partition} ends before offset {offset}, so reading starts at offset {}",
                    target.offset
                )
            });
            *start = target;
        }
        Ok(())
    }

    /// Adds the partitions that the startup mode says nothing about.
    async fn complete(&self, starts: &mut PartitionOffsets, fallback: Option<At>) -> Result<(), Error> {
        let fallbacks = match &self.reading.begin {
            OffsetSpec::Offsets(_) => vec![OffsetSpec::Group, OffsetSpec::At(At::Earliest)],
            _ => Vec::from_iter(fallback.map(OffsetSpec::At)),
        };
        for offset_spec in fallbacks {
            if starts.len() < self.partitions.len() {
                for (partition, offset) in self.offsets(&offset_spec).await? {
                    starts.entry(partition).or_insert(offset);
                }
            }
        }
        match self
            .partitions
            .iter()
            .find(|partition| !starts.contains_key(*partition))
        {
            None => Ok(()),
            Some(partition) => Err(Error::Settings(format!(
                "group '{}' has committed no offset of '{}', partition {partition}; choose where to start with \
                 'scan.startup.mode' = 'earliest-offset' or 'latest-offset', or set 'properties.auto.offset.reset'",
                self.reading.group.as_deref().unwrap_or_default(),
                self.topic.name
            ))),
        }
    }

    /// Takes the offsets that an earlier attempt has left in the group, and leaves the others there.
    async fn keep(&self, group: &str, starts: &mut PartitionOffsets) -> Result<(), Error> {
        let cluster = self.cluster.with_retry_timeout(GROUP_RETRY_TIMEOUT);
        starts.extend(
            cluster
                .committed(group, &self.topic.name, &self.partitions)
                .await?,
        );
        cluster.commit(group, &self.topic.name, starts).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_start_group_name_stays_as_released() {
        let name = start_group_name("shop", JobId(0xab), 0x1f);
        assert_eq!(name, "shop-start-000000000000000000000000000000ab-0000001f");
    }
}
