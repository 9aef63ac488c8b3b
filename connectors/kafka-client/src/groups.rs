//! The offsets that consumer groups have committed. The client never joins a group.

use crate::cluster::{CoordinatorKey, KafkaCluster, TopicId, text, topic_name};
use crate::error::Error;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::{DeleteGroupsRequest, GroupId, OffsetCommitRequest, OffsetFetchRequest};
use std::collections::BTreeMap;

/// Precedes the topic id in the metadata of an offset.
const TOPIC_ID: &str = "holdfast-topic-id=";

/// A group's position in a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CommittedOffset {
    /// The next offset to read.
    pub offset: i64,
    /// The leader epoch of the record before it.
    pub leader_epoch: Option<i32>,
    /// The topic that the offset belongs to. Other clients do not store it.
    pub topic_id: Option<TopicId>,
}

impl From<i64> for CommittedOffset {
    fn from(offset: i64) -> Self {
        Self {
            offset,
            leader_epoch: None,
            topic_id: None,
        }
    }
}

impl KafkaCluster {
    /// What a group has committed of a topic; partitions without a commit are left out. Open transactions do not count.
    ///
    /// # Errors
    /// If the group's coordinator refuses.
    pub async fn committed(
        &self,
        group: &str,
        topic: &str,
        partitions: &[i32],
    ) -> Result<BTreeMap<i32, CommittedOffset>, Error> {
        let wanted = OffsetFetchRequestTopic::default()
            .with_name(topic_name(topic))
            .with_partition_indexes(partitions.to_vec());
        let request = OffsetFetchRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_topics(Some(vec![wanted]));
        let what = || format!("failed to fetch the offsets of group '{group}'");
        let of = CoordinatorKey::Group(group.to_owned());
        self.request_coordinator(of, &request, 7, |response| {
            Error::check(response.error_code, what)?;
            let mut offsets = BTreeMap::new();
            for partition in response.topics.iter().flat_map(|t| &t.partitions) {
                Error::check(partition.error_code, what)?;
                if partition.committed_offset >= 0 {
                    let epoch = partition.committed_leader_epoch;
                    let metadata = partition.metadata.as_deref().unwrap_or_default();
                    let committed = CommittedOffset {
                        offset: partition.committed_offset,
                        leader_epoch: (epoch >= 0).then_some(epoch),
                        topic_id: metadata.strip_prefix(TOPIC_ID).and_then(|id| id.parse().ok()),
                    };
                    offsets.insert(partition.partition_index, committed);
                }
            }
            Ok(offsets)
        })
        .await
    }

    /// Tells a group's coordinator how far a topic was read.
    ///
    /// # Errors
    /// If it refuses.
    pub async fn commit(
        &self,
        group: &str,
        topic: &str,
        offsets: &BTreeMap<i32, CommittedOffset>,
    ) -> Result<(), Error> {
        let partition = |(index, committed): (&i32, &CommittedOffset)| {
            let metadata = committed.topic_id.map(|id| format!("{TOPIC_ID}{id}"));
            OffsetCommitRequestPartition::default()
                .with_partition_index(*index)
                .with_committed_offset(committed.offset)
                .with_committed_leader_epoch(committed.leader_epoch.unwrap_or(-1))
                .with_committed_metadata(Some(text(&metadata.unwrap_or_default())))
        };
        let topics = OffsetCommitRequestTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(offsets.iter().map(partition).collect());
        let request = OffsetCommitRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_generation_id_or_member_epoch(-1)
            .with_retention_time_ms(-1)
            .with_topics(vec![topics]);
        let of = CoordinatorKey::Group(group.to_owned());
        self.request_coordinator(of, &request, 8, |response| {
            for partition in response.topics.iter().flat_map(|t| &t.partitions) {
                Error::check(partition.error_code, || {
                    format!("failed to commit offsets to group '{group}'")
                })?;
            }
            Ok(())
        })
        .await
    }

    /// Deletes a group with its offsets.
    ///
    /// # Errors
    /// If its coordinator refuses, or has no such group.
    pub async fn delete_group(&self, group: &str) -> Result<(), Error> {
        let request = DeleteGroupsRequest::default().with_groups_names(vec![GroupId(text(group))]);
        let what = || format!("failed to delete group '{group}'");
        self.request_coordinator(CoordinatorKey::Group(group.to_owned()), &request, 2, |response| {
            response
                .results
                .iter()
                .try_for_each(|result| Error::check(result.error_code, what))
        })
        .await
    }
}
