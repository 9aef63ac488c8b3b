//! `pendingRecords`: the offsets between a reader's positions and the ends of its partitions.
//!
//! Fetch responses name the ends. A backpressured reader fetches nothing while its lag grows, so the ends are then listed.

use super::position::{PartitionPosition, TopicPartition};
use holdfast_kafka_client::{At, KafkaCluster};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// The age at which an end offset is listed again.
const REFRESH_AFTER: Duration = Duration::from_secs(5);

struct PartitionLag {
    topic_partition: Arc<TopicPartition>,
    position: PartitionPosition,
    /// The offset behind the newest record.
    end: i64,
    end_seen_at: Instant,
}

/// The lag of one reader, by split. A split is missing until its first fetch response.
#[derive(Default)]
pub(super) struct ConsumerLag(Mutex<BTreeMap<usize, PartitionLag>>);

impl ConsumerLag {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<usize, PartitionLag>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the end that a fetch response has named.
    pub(super) fn fetched(
        &self,
        split: usize,
        topic_partition: &Arc<TopicPartition>,
        position: PartitionPosition,
        end: i64,
    ) {
        let lag = PartitionLag {
            topic_partition: Arc::clone(topic_partition),
            position,
            end,
            end_seen_at: Instant::now(),
        };
        self.lock().insert(split, lag);
    }

    pub(super) fn advance(&self, split: usize, position: PartitionPosition) {
        if let Some(lag) = self.lock().get_mut(&split) {
            lag.position = position;
        }
    }

    pub(super) fn remove(&self, split: usize) {
        self.lock().remove(&split);
    }

    pub(super) fn pending_records(&self) -> u64 {
        let pending = |lag: &PartitionLag| lag.end.min(lag.position.stop).saturating_sub(lag.position.next);
        let partitions = self.lock();
        partitions
            .values()
            .map(|lag| pending(lag).max(0).cast_unsigned())
            .sum()
    }

    /// The splits and partitions with an old end offset, by topic.
    fn outdated(&self) -> BTreeMap<String, Vec<(usize, i32)>> {
        let mut by_topic = BTreeMap::<_, Vec<_>>::new();
        for (split, lag) in self.lock().iter() {
            if lag.end_seen_at.elapsed() >= REFRESH_AFTER && !lag.position.is_at_end() {
                let TopicPartition { topic, partition } = &*lag.topic_partition;
                by_topic
                    .entry(topic.clone())
                    .or_default()
                    .push((*split, *partition));
            }
        }
        by_topic
    }

    /// Runs until it is dropped. It connects only once an end offset is outdated.
    pub(super) async fn refresh(self: Arc<Self>, cluster: KafkaCluster) {
        loop {
            tokio::time::sleep(REFRESH_AFTER).await;
            for (topic, splits) in self.outdated() {
                let partitions: Vec<i32> = splits.iter().map(|(_, partition)| *partition).collect();
                // The fetcher reports brokers that do not respond.
                let Ok(ends) = cluster.offsets(&topic, &partitions, At::Latest, false).await else {
                    continue;
                };
                let mut lags = self.lock();
                for (split, partition) in splits {
                    if let Some((lag, end)) = lags.get_mut(&split).zip(ends.get(&partition)) {
                        lag.end = *end;
                    }
                }
            }
        }
    }
}
