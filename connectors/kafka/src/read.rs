//! Reading: where partitions begin and end, what groups have committed, and fetches.

use crate::cluster::{Cluster, Coordinated, text, topic_name};
use crate::cursor::Cursor;
use crate::error::Error;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::{
    BrokerId, DeleteGroupsRequest, FetchRequest, GroupId, ListOffsetsRequest, OffsetCommitRequest,
    OffsetFetchRequest,
};
use std::collections::BTreeMap;
use std::time::Duration;

/// A place in a partition, by what it means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum At {
    /// The oldest record that is there.
    Earliest,
    /// Behind the newest one.
    Latest,
    /// The first one that is not older than this, in milliseconds since 1970; the end if there is none.
    Time(i64),
}

/// From where a partition is to be fetched.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Start {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: i32,
    /// The next offset to read.
    pub offset: i64,
}

/// What a fetch brought of one partition.
#[derive(Debug)]
pub struct Fetched {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: i32,
    /// Its records.
    pub records: Cursor,
    /// The offset behind its newest record, those of open transactions included.
    pub high_watermark: i64,
    /// What the broker had to say instead.
    pub error: Option<ResponseError>,
}

/// How much a fetch may bring; a single batch may be larger.
#[derive(Debug, Clone, Copy)]
pub struct FetchLimits {
    /// How long the broker waits for `bytes_min`.
    pub wait: Duration,
    /// `fetch.min.bytes`
    pub bytes_min: i32,
    /// `fetch.max.bytes`
    pub bytes_max: i32,
    /// `max.partition.fetch.bytes`
    pub partition_bytes_max: i32,
}

impl Cluster {
    /// The offsets of a place in some partitions of a topic.
    ///
    /// # Errors
    /// If a partition's leader does not answer for longer than an election takes.
    pub async fn offsets(
        &self,
        topic: &str,
        partitions: &[i32],
        at: At,
        committed_only: bool,
    ) -> Result<BTreeMap<i32, i64>, Error> {
        self.patiently(async || {
            let known = self.topics(Some(&[topic.to_owned()]), false).await?;
            let mut by_leader: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
            for partition in known.iter().flat_map(|t| &t.partitions) {
                if partitions.contains(&partition.index) {
                    by_leader
                        .entry(partition.leader)
                        .or_default()
                        .push(partition.index);
                }
            }
            let mut found = BTreeMap::new();
            for (leader, partitions) in by_leader {
                // The end is asked for first, so that a record that comes between the two questions lies behind it.
                if matches!(at, At::Time(_)) {
                    found.extend(
                        self.offsets_of(leader, topic, &partitions, At::Latest, committed_only)
                            .await?,
                    );
                }
                found.extend(
                    self.offsets_of(leader, topic, &partitions, at, committed_only)
                        .await?,
                );
            }
            match partitions
                .iter()
                .find(|partition| !found.contains_key(*partition))
            {
                None => Ok(found),
                Some(partition) => Err(Error::Refused {
                    what: format!("topic '{topic}' has no partition {partition}"),
                    code: ResponseError::UnknownTopicOrPartition,
                }),
            }
        })
        .await
    }

    async fn offsets_of(
        &self,
        leader: i32,
        topic: &str,
        partitions: &[i32],
        at: At,
        committed_only: bool,
    ) -> Result<Vec<(i32, i64)>, Error> {
        let timestamp = match at {
            At::Earliest => -2,
            At::Latest => -1,
            At::Time(ms) => ms,
        };
        let partition = |index: &i32| {
            ListOffsetsPartition::default()
                .with_partition_index(*index)
                .with_current_leader_epoch(-1)
                .with_timestamp(timestamp)
        };
        let wanted = ListOffsetsTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(partitions.iter().map(partition).collect());
        let request = ListOffsetsRequest::default()
            .with_replica_id(BrokerId(-1))
            .with_isolation_level(i8::from(committed_only))
            .with_topics(vec![wanted]);
        let answer = self.ask_broker(leader, &request, 7, Duration::ZERO).await?;
        let mut offsets = Vec::new();
        for partition in answer.topics.iter().flat_map(|t| &t.partitions) {
            let index = partition.partition_index;
            Error::check(partition.error_code, || {
                format!("the offsets of '{topic}', partition {index}")
            })?;
            if partition.offset >= 0 {
                offsets.push((index, partition.offset));
            }
        }
        Ok(offsets)
    }

    /// What a group has committed of a topic; partitions without a commit are left out. Open transactions do not count.
    ///
    /// # Errors
    /// If the group's coordinator refuses.
    pub async fn committed(
        &self,
        group: &str,
        topic: &str,
        partitions: &[i32],
    ) -> Result<BTreeMap<i32, i64>, Error> {
        let wanted = OffsetFetchRequestTopic::default()
            .with_name(topic_name(topic))
            .with_partition_indexes(partitions.to_vec());
        let request = OffsetFetchRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_topics(Some(vec![wanted]));
        let what = || format!("the offsets of group '{group}'");
        let of = Coordinated::Group(group.to_owned());
        self.coordinated(of, &request, 7, |answer| {
            Error::check(answer.error_code, what)?;
            let mut offsets = BTreeMap::new();
            for partition in answer.topics.iter().flat_map(|t| &t.partitions) {
                Error::check(partition.error_code, what)?;
                if partition.committed_offset >= 0 {
                    offsets.insert(partition.partition_index, partition.committed_offset);
                }
            }
            Ok(offsets)
        })
        .await
    }

    /// Tells a group's coordinator how far a topic was read, for people and tools to see.
    ///
    /// # Errors
    /// If it refuses.
    pub async fn commit(&self, group: &str, topic: &str, offsets: &BTreeMap<i32, i64>) -> Result<(), Error> {
        let partition = |(index, offset): (&i32, &i64)| {
            OffsetCommitRequestPartition::default()
                .with_partition_index(*index)
                .with_committed_offset(*offset)
                .with_committed_leader_epoch(-1)
        };
        let topics = OffsetCommitRequestTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(offsets.iter().map(partition).collect());
        let request = OffsetCommitRequest::default()
            .with_group_id(GroupId(text(group)))
            .with_generation_id_or_member_epoch(-1)
            .with_retention_time_ms(-1)
            .with_topics(vec![topics]);
        let of = Coordinated::Group(group.to_owned());
        self.coordinated(of, &request, 8, |answer| {
            for partition in answer.topics.iter().flat_map(|t| &t.partitions) {
                Error::check(partition.error_code, || {
                    format!("group '{group}' takes no offsets")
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
        let what = || format!("Kafka does not delete group '{group}'");
        self.coordinated(Coordinated::Group(group.to_owned()), &request, 2, |answer| {
            answer
                .results
                .iter()
                .try_for_each(|result| Error::check(result.error_code, what))
        })
        .await
    }

    /// Fetches what one broker has of some partitions. The first ones are served first.
    ///
    /// # Errors
    /// If the broker cannot be asked. What it says of single partitions stands in the answer.
    pub async fn fetch(
        &self,
        leader: i32,
        starts: &[Start],
        committed_only: bool,
        limits: FetchLimits,
    ) -> Result<Vec<Fetched>, Error> {
        let partition = |start: &Start| {
            FetchPartition::default()
                .with_partition(start.partition)
                .with_fetch_offset(start.offset)
                .with_partition_max_bytes(limits.partition_bytes_max)
        };
        let topic = |starts: &[Start]| {
            FetchTopic::default()
                .with_topic(topic_name(&starts[0].topic))
                .with_partitions(starts.iter().map(partition).collect())
        };
        let request = FetchRequest::default()
            .with_replica_id(BrokerId(-1))
            .with_max_wait_ms(i32::try_from(limits.wait.as_millis()).unwrap_or(i32::MAX))
            .with_min_bytes(limits.bytes_min)
            .with_max_bytes(limits.bytes_max)
            .with_isolation_level(i8::from(committed_only))
            // No fetch session: the whole question each time.
            .with_session_epoch(-1)
            .with_topics(starts.chunk_by(|a, b| a.topic == b.topic).map(topic).collect());
        let answer = self.ask_broker(leader, &request, 12, limits.wait).await?;
        Error::check(answer.error_code, || {
            format!("Kafka's broker {leader} gives no records")
        })?;
        let mut all = Vec::new();
        for topic in answer.responses {
            for partition in topic.partitions {
                let aborted = partition.aborted_transactions.iter().flatten();
                let aborted = aborted.map(|a| (a.producer_id.0, a.first_offset)).collect();
                all.push(Fetched {
                    topic: topic.topic.0.to_string(),
                    partition: partition.partition_index,
                    records: Cursor::new(partition.records.unwrap_or_default(), aborted),
                    high_watermark: partition.high_watermark,
                    error: ResponseError::try_from_code(partition.error_code),
                });
            }
        }
        Ok(all)
    }
}
