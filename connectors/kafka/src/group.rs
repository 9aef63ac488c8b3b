//! Commits positions to the table's consumer group, from which another job can continue.

use super::errors;
use super::position::{PartitionPosition, TopicPartition};
use holdfast_dataflow::connector::{ConnectorError, SplitState};
use holdfast_kafka_client::{ClientSettings, CommittedOffset, Error, KafkaCluster};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// For each request at a job's end, and for all of them. The leader then asks again, perhaps another worker.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const DEADLINE: Duration = Duration::from_secs(25);

/// Leaves out the positions in topics that were deleted: in a recreated topic they would skip records.
pub(super) async fn commit(
    cluster: &KafkaCluster,
    group: &str,
    positions: &[(TopicPartition, PartitionPosition)],
) -> Result<(), Error> {
    let mut by_topic: BTreeMap<String, Vec<(i32, PartitionPosition)>> = BTreeMap::new();
    for (topic_partition, position) in positions {
        by_topic
            .entry(topic_partition.topic.clone())
            .or_default()
            .push((topic_partition.partition, *position));
    }
    if by_topic.is_empty() {
        return Ok(());
    }
    let names: Vec<String> = by_topic.keys().cloned().collect();
    let mut result = Ok(());
    for topic in cluster
        .with_retries(async || cluster.topics(Some(&names), false).await)
        .await?
    {
        let mut offsets = BTreeMap::new();
        for (partition, position) in by_topic.remove(&topic.name).unwrap_or_default() {
            let is_same_topic = position
                .topic_id
                .zip(topic.id)
                .is_none_or(|(read, current)| read == current);
            if is_same_topic && (partition as usize) < topic.partitions.len() {
                let committed = CommittedOffset {
                    offset: position.next,
                    leader_epoch: position.epoch,
                    topic_id: position.topic_id,
                };
                offsets.insert(partition, committed);
            }
        }
        if !offsets.is_empty() {
            result = result.and(cluster.commit(group, &topic.name, &offsets).await);
        }
    }
    result
}

/// See [`holdfast_dataflow::connector::Source::commit_offsets`].
pub(super) fn commit_last(
    settings: &Arc<ClientSettings>,
    group: &str,
    splits: &[SplitState],
) -> Result<(), ConnectorError> {
    let positions = PartitionPosition::of_splits(splits)?;
    let cluster = KafkaCluster::new(settings.clone(), REQUEST_TIMEOUT);
    let group = group.to_owned();
    let committed = errors::wait(DEADLINE, move || async move {
        Ok(commit(&cluster, &group, &positions).await)
    })?;
    // A missing right, or a group that has members, must not keep the job from ending.
    committed.map_err(|error| match error.is_retriable() {
        true => ConnectorError::io(error.to_string()).caused_by(error),
        false => ConnectorError::conflict(error.to_string()).caused_by(error),
    })
}
