//! Commits positions to the table's consumer group, from which another job can continue.

use super::position::{Place, Position};
use super::threads;
use holdfast_dataflow::connector::{ConnectorError, SplitState};
use holdfast_kafka::{Cluster, Committed, Error, Settings};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// For each request at a job's end, and for all of them. The leader then asks again, perhaps another worker.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const DEADLINE: Duration = Duration::from_secs(25);

/// Leaves out the positions in topics that were deleted: in a recreated topic they would skip records.
pub(super) async fn commit(
    cluster: &Cluster,
    group: &str,
    positions: &[(Place, Position)],
) -> Result<(), Error> {
    let mut by_topic: BTreeMap<String, Vec<(i32, Position)>> = BTreeMap::new();
    for (place, position) in positions {
        by_topic
            .entry(place.topic.clone())
            .or_default()
            .push((place.partition, *position));
    }
    if by_topic.is_empty() {
        return Ok(());
    }
    let names: Vec<String> = by_topic.keys().cloned().collect();
    let mut result = Ok(());
    for topic in cluster
        .patiently(async || cluster.topics(Some(&names), false).await)
        .await?
    {
        let mut offsets = BTreeMap::new();
        for (partition, position) in by_topic.remove(&topic.name).unwrap_or_default() {
            let is_same_topic = position
                .topic_id
                .zip(topic.id)
                .is_none_or(|(read, current)| read == current);
            if is_same_topic && (partition as usize) < topic.partitions.len() {
                let committed = Committed {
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
    settings: &Arc<Settings>,
    group: &str,
    splits: &[SplitState],
) -> Result<(), ConnectorError> {
    let positions = Position::of_splits(splits)?;
    let cluster = Cluster::new(settings.clone(), REQUEST_TIMEOUT);
    let group = group.to_owned();
    let committed = threads::wait(DEADLINE, move || async move {
        Ok(commit(&cluster, &group, &positions).await)
    })?;
    // A missing right, or a group that has members, must not keep the job from ending.
    committed.map_err(|error| match error.is_passing() {
        true => ConnectorError::Io(error.to_string()),
        false => ConnectorError::Conflict(error.to_string()),
    })
}
