//! Compares the last record of a checkpoint with the one that the log has at its offset, after a restore and after a lost
//! connection. If they differ, the position counts as out of range, however the log grows.
//!
//! That notices another log where neither the topic id nor the leader epoch does: a broker that was restored from a backup, or
//! a topic that was recreated on Kafka before 2.8. A record that retention or compaction has removed is no evidence.

use super::KafkaFetcher;
use super::fetch::topic_partition_of;
use crate::position::{RecordMark, TopicPartition};
use holdfast_kafka_client::{Error, FetchLimits, FetchPosition, FetchedPartition, ResponseError};
use std::time::Duration;

fn partition_of(fetched: &FetchedPartition) -> TopicPartition {
    TopicPartition {
        topic: fetched.topic.clone(),
        partition: fetched.partition,
    }
}

/// Whether the log has another record in the place of `mark`. `None` if the answer does not tell.
fn is_replaced(mark: RecordMark, fetched: &mut FetchedPartition) -> Option<bool> {
    if let Some(error) = fetched.error {
        return (error == ResponseError::OffsetOutOfRange).then_some(false);
    }
    fetched.records.end_offset()?;
    let mut differs = false;
    // The reader reports a corrupt batch if it needs that batch.
    let _ = fetched.records.walk(|_, record| {
        differs = record.offset == mark.offset && RecordMark::of(record) != mark;
        record.offset < mark.offset
    });
    Some(differs)
}

impl KafkaFetcher {
    /// Checks the last records of these partitions, and resets the positions of those that differ.
    pub(super) async fn check_last_records(
        &self,
        leader: i32,
        starts: &mut [FetchPosition],
    ) -> Result<(), Error> {
        // An answer may have no room for all partitions.
        while self.check_some_records(leader, starts).await? {}
        Ok(())
    }

    /// Whether the records of an answer must be fetched again, because the partition's check has failed.
    pub(super) fn may_be_of_other_log(&self, fetched: &FetchedPartition) -> bool {
        let partitions = self.partitions.borrow();
        let partition_state = partitions.get(&partition_of(fetched));
        fetched.records.end_offset().is_some()
            && partition_state.is_some_and(|state| state.unchecked.is_some())
    }

    /// Sends one request if a record is unchecked. Returns whether it has checked any.
    async fn check_some_records(&self, leader: i32, starts: &mut [FetchPosition]) -> Result<bool, Error> {
        let mut wanted = Vec::new();
        for start in &*starts {
            let unchecked = self.update(&topic_partition_of(start), |partition_state| {
                partition_state.unchecked
            })?;
            wanted.extend(unchecked.map(|mark| FetchPosition {
                offset: mark.offset,
                ..start.clone()
            }));
        }
        if wanted.is_empty() {
            return Ok(false);
        }
        let limits = FetchLimits {
            wait: Duration::ZERO,
            ..self.reading.limits
        };
        let answer = self.cluster.fetch(leader, &wanted, false, limits).await;
        let partitions = self.tolerate(answer)?.map(|answer| answer.partitions);
        let mut has_checked = false;
        for mut fetched in partitions.unwrap_or_default() {
            let topic_partition = partition_of(&fetched);
            let unchecked = self.update(&topic_partition, |partition_state| partition_state.unchecked)?;
            let Some(differs) = unchecked.and_then(|mark| is_replaced(mark, &mut fetched)) else {
                continue;
            };
            if differs {
                let Some(offset) = self.tolerate(self.reset(&topic_partition).await)? else {
                    continue;
                };
                self.update(&topic_partition, |partition_state| {
                    partition_state.reset_to(offset, None)
                })?;
                if let Some(start) = starts
                    .iter_mut()
                    .find(|start| topic_partition_of(start) == topic_partition)
                {
                    start.offset = offset;
                }
            }
            self.update(&topic_partition, |partition_state| {
                partition_state.unchecked = None
            })?;
            has_checked = true;
        }
        Ok(has_checked)
    }
}
