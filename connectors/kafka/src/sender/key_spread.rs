//! Keeps each key of a changelog in the partition that has its earlier records. A sink with state knows over how many partitions
//! its keys are spread ([`crate::key_partitions`]). A sink without state finds that number from the topic's oldest records.

use super::KafkaSender;
use super::queues::TopicQueues;
use crate::outgoing::EncodedRecords;
use holdfast_dataflow::connector::ConnectorError;
use holdfast_dataflow::loss::Loss;
use holdfast_kafka_client::{
    At, Error, FetchLimits, FetchPosition, KafkaCluster, TopicMetadata, partition_of,
};
use std::collections::BTreeSet;
use std::time::Duration;

/// No further partition is read once the sample has so many keys. A wrong number of partitions fits at most every second key.
const SAMPLE_KEYS: usize = 1000;
/// A broker returns the first batch whatever its size.
const SAMPLE_LIMITS: FetchLimits = FetchLimits {
    wait: Duration::ZERO,
    bytes_min: 0,
    bytes_max: 256 << 10,
    partition_bytes_max: 256 << 10,
};
const MOVED_KEYS: &str = "changelog topics in which keys have moved to other partitions";
const ADVICE: &str = "write to a new topic with `holdfast update`. If the job goes on, a reader may end with a key's old value";

/// Keys that a topic has already.
#[derive(Default)]
pub(super) struct KeySample {
    /// Each with its partition.
    keys: BTreeSet<(Vec<u8>, usize)>,
    /// The number of partitions up to the last one that has records.
    used_partitions: usize,
}

impl KeySample {
    /// The sample is empty if the user may only write.
    pub(super) async fn read(cluster: &KafkaCluster, topic: &TopicMetadata) -> Result<Self, Error> {
        let once = cluster.with_retry_timeout(Duration::ZERO);
        match cluster
            .with_retries(async || Self::try_read(&once, topic).await)
            .await
        {
            Err(error) if !error.is_retriable() => {
                tracing::info!(%error, "cannot read a changelog topic, so its keys are spread over all partitions");
                Ok(Self::default())
            }
            other => other,
        }
    }

    async fn try_read(cluster: &KafkaCluster, topic: &TopicMetadata) -> Result<Self, Error> {
        let indexes = Vec::from_iter(topic.partitions.iter().map(|partition| partition.index));
        let mut starts = cluster
            .offsets(&topic.name, &indexes, At::Earliest, false)
            .await?;
        let ends = cluster.offsets(&topic.name, &indexes, At::Latest, false).await?;
        starts.retain(|index, start| ends.get(index).is_some_and(|end| *end > *start));
        let Some((last, _)) = starts.last_key_value() else {
            return Ok(Self::default());
        };
        let mut sample = Self {
            keys: BTreeSet::new(),
            used_partitions: *last as usize + 1,
        };
        // The leaders may have changed since the last try.
        let current = cluster
            .topics(Some(std::slice::from_ref(&topic.name)), false)
            .await?;
        for partition in current.iter().flat_map(|topic| &topic.partitions) {
            let Some(offset) = starts
                .get(&partition.index)
                .filter(|_| sample.keys.len() < SAMPLE_KEYS)
            else {
                continue;
            };
            let start = FetchPosition {
                topic: topic.name.clone(),
                topic_id: topic.id,
                partition: partition.index,
                leader_epoch: partition.leader_epoch,
                offset: *offset,
            };
            let answer = cluster
                .fetch(partition.leader, &[start], false, SAMPLE_LIMITS)
                .await?;
            if answer.partitions.is_empty() {
                tokio::time::sleep(answer.throttle).await;
                return Err(Error::Unreachable(format!(
                    "Kafka throttles the reading of topic '{}'",
                    topic.name
                )));
            }
            for mut fetched in answer.partitions {
                if let Some(code) = fetched.error {
                    let what = format!(
                        "failed to read topic '{}', partition {}",
                        topic.name, partition.index
                    );
                    return Err(Error::Refused { what, code });
                }
                fetched.records.walk(|_, record| {
                    let key = record.key.filter(|_| record.offset >= *offset);
                    sample
                        .keys
                        .extend(key.map(|key| (key.to_vec(), partition.index as usize)));
                    true
                })?;
            }
        }
        Ok(sample)
    }

    /// The greatest number of partitions that puts every key where it is.
    fn fitting_count(&self, partitions: usize) -> Option<usize> {
        let fits = |count: &usize| {
            self.keys
                .iter()
                .all(|(key, partition)| partition_of(key, *count) == *partition)
        };
        (self.used_partitions.max(1)..=partitions).rev().find(fits)
    }
}

impl KafkaSender {
    /// Decides over how many partitions the keys of a topic are spread.
    pub(super) fn spread_keys(
        &self,
        topic: &TopicMetadata,
        topic_queues: &mut TopicQueues,
        sample: KeySample,
    ) -> Result<(), ConnectorError> {
        let restored = self.key_partitions.counts(topic);
        if restored.len() > 1 {
            let message = format!(
                "topic '{}' grew before all subtasks had found it, so that keys would move to other partitions now; {ADVICE}",
                topic.name
            );
            let loss = Loss::new(MOVED_KEYS, &topic.name, message);
            self.context.warnings.block_unless_accepted(&loss)?;
        }
        let all = topic.partitions.len();
        let stored = restored.first().copied().filter(|partitions| *partitions > 0);
        match stored.or_else(|| sample.fitting_count(all)) {
            Some(partitions) => topic_queues.spread_keys(partitions),
            None => {
                let keys = sample.keys.into_iter();
                topic_queues.misplaced_keys = keys
                    .filter(|(key, partition)| partition_of(key, all) != *partition)
                    .collect();
            }
        }
        Ok(())
    }

    /// Blocks before a record whose key is known to be in another partition.
    pub(super) fn check_keys(&mut self, records: &EncodedRecords) -> Result<(), ConnectorError> {
        if self
            .queues_by_topic
            .iter()
            .all(|topic_queues| topic_queues.misplaced_keys.is_empty())
        {
            return Ok(());
        }
        for entry in &records.entries {
            let topic_queues = &mut self.queues_by_topic[entry.topic];
            let key = records.get(&entry.key).unwrap_or_default();
            if let Some(partition) = topic_queues.misplaced_keys.get(key) {
                let message = format!(
                    "topic '{}' has the key '{:.200}' in partition {partition}, and the sink would write it to partition {}, \
                     because an earlier writer had another partitioner or has moved keys when the topic grew; {ADVICE}",
                    topic_queues.topic,
                    String::from_utf8_lossy(key),
                    partition_of(key, topic_queues.first_count)
                );
                let loss = Loss::new(MOVED_KEYS, &topic_queues.topic, message);
                self.context.warnings.block_unless_accepted(&loss)?;
                topic_queues.misplaced_keys.clear();
            }
        }
        Ok(())
    }
}
