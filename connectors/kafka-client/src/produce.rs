//! Writing record batches.

use crate::cluster::{KafkaCluster, text, topic_name};
use crate::error::Error;
use bytes::Bytes;
use holdfast_common::clock::millis_or;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{ProduceRequest, TransactionalId};
use std::collections::BTreeMap;
use std::time::Duration;

/// A batch for a partition.
#[derive(Debug, Clone)]
pub struct Outbound {
    pub topic: String,
    pub partition: i32,
    /// From [`crate::BatchBuilder::finish`].
    pub batch: Bytes,
}

/// What became of a request.
#[derive(Debug)]
pub struct Produced {
    /// For each batch, the offset of its first record if the broker reports that. After a retriable error it is not known
    /// whether the batch was written.
    pub outcomes: Vec<Result<Option<i64>, Error>>,
    /// How long the next request has to wait because of a quota.
    pub throttle: Duration,
}

impl KafkaCluster {
    /// Writes a batch to each of some partitions that one broker leads. `acks` is -1 for all in-sync replicas, 1 for the
    /// leader. `timeout` is how long the broker waits for its replicas.
    pub async fn produce(
        &self,
        leader: i32,
        transaction: Option<&str>,
        acks: i16,
        timeout: Duration,
        batches: &[Outbound],
    ) -> Produced {
        let mut topics: BTreeMap<&str, Vec<PartitionProduceData>> = BTreeMap::new();
        for outbound in batches {
            let data = PartitionProduceData::default()
                .with_index(outbound.partition)
                .with_records(Some(outbound.batch.clone()));
            topics.entry(&outbound.topic).or_default().push(data);
        }
        let topic = |(name, data)| {
            TopicProduceData::default()
                .with_name(topic_name(name))
                .with_partition_data(data)
        };
        let request = ProduceRequest::default()
            .with_transactional_id(transaction.map(|id| TransactionalId(text(id))))
            .with_acks(acks)
            .with_timeout_ms(millis_or(timeout, i32::MAX))
            .with_topic_data(topics.into_iter().map(topic).collect());
        // From version 12 on a transaction's partitions are announced by this request alone. The extra second lets the
        // broker say that its replicas were too slow.
        let wait = timeout.saturating_sub(self.settings().request_timeout) + Duration::from_secs(1);
        let response = self
            .request_throttled(leader, &request, 11, wait, |response| response.throttle_time_ms)
            .await;
        let outcome = |Outbound { topic, partition, .. }: &Outbound| {
            let topics = response.as_ref().map_err(Error::clone)?.0.responses.iter();
            let mut partitions = topics
                .filter(|t| t.name.as_str() == topic)
                .flat_map(|t| &t.partition_responses);
            let Some(found) = partitions.find(|p| p.index == *partition) else {
                return Err(Error::Unreachable(format!(
                    "Kafka's response lacks topic '{topic}', partition {partition}"
                )));
            };
            if found.error_code == ResponseError::DuplicateSequenceNumber.code() {
                return Ok(None);
            }
            Error::check(found.error_code, || {
                // The broker's texts about single records have times and offsets, which differ at each attempt, as
                // does the partition of a record without a key.
                let broker_message = found
                    .error_message
                    .as_deref()
                    .filter(|_| found.record_errors.is_empty());
                let broker_message = broker_message
                    .map(|broker_message| format!(" ({broker_message:.300})"))
                    .unwrap_or_default();
                format!("topic '{topic}' rejects the write{broker_message}")
            })?;
            Ok(Some(found.base_offset).filter(|offset| *offset >= 0))
        };
        Produced {
            outcomes: batches.iter().map(outcome).collect(),
            throttle: response
                .as_ref()
                .map_or(Duration::ZERO, |(_, throttle)| *throttle),
        }
    }
}

/// The partition that Kafka's Java client gives a key: MurmurHash2 with Kafka's seed.
#[must_use]
pub fn partition_of(key: &[u8], partitions: usize) -> usize {
    const FACTOR: u32 = 0x5bd1_e995;
    let (words, tail) = key.as_chunks::<4>();
    let mut hash = 0x9747_b28c ^ key.len() as u32;
    for word in words {
        let mixed = u32::from_le_bytes(*word).wrapping_mul(FACTOR);
        hash = hash.wrapping_mul(FACTOR) ^ (mixed ^ (mixed >> 24)).wrapping_mul(FACTOR);
    }
    if !tail.is_empty() {
        let word = tail.iter().rfold(0, |word, byte| (word << 8) | u32::from(*byte));
        hash = (hash ^ word).wrapping_mul(FACTOR);
    }
    hash = (hash ^ (hash >> 13)).wrapping_mul(FACTOR);
    ((hash ^ (hash >> 15)) & 0x7fff_ffff) as usize % partitions.max(1)
}
