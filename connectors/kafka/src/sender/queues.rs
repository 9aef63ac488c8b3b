//! The queues of batches for a topic's partitions, and the partitioning of records. Pure.

use crate::sink::{KafkaPartitioner, SinkConfig};
use bytes::Bytes;
use holdfast_kafka_client::{
    BatchBuilder, Compression, Error, KafkaBatch, Producer, ProducerIdentity, TopicConfig, TopicId,
    TopicMetadata, batches, partition_of,
};
use std::collections::{HashMap, VecDeque};
use tokio::time::Instant;

/// The default of `batch.size`. Kafka's client has 16 KiB, which costs a request and a checksum every few rows; brokers take a
/// megabyte.
const BATCH_BYTES: usize = 512 << 10;
/// The default of `max.request.size`.
const REQUEST_BYTES: usize = 4 << 20;
/// What a request has besides its batches: header, client id and transactional id.
pub(super) const REQUEST_OVERHEAD: usize = 1024;
/// What each batch adds besides itself and its topic's name.
const BATCH_OVERHEAD: usize = 32;

pub(super) struct TopicQueues {
    pub(super) topic: String,
    pub(super) topic_id: Option<TopicId>,
    pub(super) queues: Vec<PartitionQueue>,
    /// The table's sizes, within Kafka's limits as far as they are known.
    pub(super) batch_bytes: usize,
    pub(super) request_bytes: usize,
    /// `socket.request.max.bytes`, if it is known.
    pub(super) broker_request_bytes: Option<usize>,
    /// The number of partitions over which the keys of changes are spread.
    pub(super) first_count: usize,
    /// Keys that the topic has in another partition than the sink would choose, with that partition.
    pub(super) misplaced_keys: HashMap<Vec<u8>, usize>,
    subtask: usize,
    /// The partition queue of the last record without a key.
    at: usize,
}

#[derive(Default)]
pub(super) struct PartitionQueue {
    pub(super) leader: Option<i32>,
    pub(super) queue: VecDeque<ProducerBatch>,
    /// Its first batch is in flight.
    pub(super) busy: bool,
    /// Its first batch was rejected, and is tried again until the cause is gone.
    pub(super) is_blocked: bool,
    pub(super) failures: u32,
    pub(super) retry_at: Option<Instant>,
    /// How often the broker has lost the sequence of a writer without transactions, which then takes the next epoch.
    pub(super) epoch_bumps: i16,
    /// The offset behind the last batch that the broker has acknowledged.
    pub(super) acknowledged_end: Option<i64>,
    /// Who has written last, and how many records.
    sequence: Option<(ProducerIdentity, i32)>,
    /// The size of the batch that was sent last, before compression.
    sent_bytes: usize,
}

/// A batch on its way.
pub(super) struct ProducerBatch {
    pub(super) interval: u64,
    pub(super) batch: BatchBuilder,
    /// As it was first sent: a repetition must be the same for the broker to know it.
    sealed: Option<Bytes>,
    /// The number of each record among the writer's rows.
    pub(super) rows: Vec<u64>,
    pub(super) charge: usize,
    pub(super) since: Instant,
}

impl ProducerBatch {
    pub(super) fn new(interval: u64, now: Instant) -> Self {
        Self {
            interval,
            batch: BatchBuilder::default(),
            sealed: None,
            rows: Vec::new(),
            charge: 0,
            since: now,
        }
    }

    /// Its records, once it was sent.
    pub(super) fn records(&self) -> Result<KafkaBatch, Error> {
        let batch = self.sealed.as_ref().and_then(|sealed| batches(sealed).next());
        let mut batch = batch.ok_or_else(|| Error::Damaged("a batch that was sent is gone".to_owned()))??;
        batch.unpack()?;
        Ok(batch)
    }
}

impl PartitionQueue {
    /// Appends an empty batch. It has room for a little more than the one before: growing would copy its records.
    pub(super) fn open_batch(&mut self, interval: u64, bytes_max: usize, now: Instant) {
        let before = self.queue.back().filter(|last| last.sealed.is_none());
        let bytes = before.map_or(self.sent_bytes, |last| last.batch.bytes());
        self.queue.push_back(ProducerBatch {
            batch: BatchBuilder::with_capacity((bytes + bytes / 4).min(bytes_max)),
            ..ProducerBatch::new(interval, now)
        });
    }

    pub(super) fn takes(&self, interval: u64, charge: usize, bytes_max: usize) -> bool {
        let fits = |last: &ProducerBatch| {
            last.interval == interval && last.sealed.is_none() && last.batch.bytes() + charge <= bytes_max
        };
        self.queue.back().is_some_and(fits)
    }

    /// The first batch as it is sent. It gets its sequence number the first time.
    pub(super) fn seal(
        &mut self,
        producer_identity: Option<ProducerIdentity>,
        transactional: bool,
        compression: Compression,
    ) -> Result<Bytes, Error> {
        let Some(pending) = self.queue.front_mut() else {
            return Ok(Bytes::new());
        };
        if pending.sealed.is_none() {
            let producer = producer_identity.map(|mut producer_identity| {
                producer_identity.epoch = producer_identity.epoch.saturating_add(self.epoch_bumps);
                let written = self.sequence.filter(|(last, _)| *last == producer_identity);
                let sequence = written.map_or(0, |(_, written)| written);
                // Behind the greatest number comes 0.
                self.sequence = Some((
                    producer_identity,
                    sequence.wrapping_add(pending.batch.count()) & i32::MAX,
                ));
                Producer {
                    id: producer_identity.id,
                    epoch: producer_identity.epoch,
                    sequence,
                    transactional,
                }
            });
            self.sent_bytes = pending.batch.bytes();
            pending.sealed = Some(pending.batch.finish(compression, producer)?);
        }
        Ok(pending.sealed.clone().unwrap_or_default())
    }

    /// Takes off the first batch, which the broker has not written: the next one gets its sequence number.
    pub(super) fn pop_rejected(&mut self) -> Option<ProducerBatch> {
        let pending = self.queue.pop_front()?;
        if let Some((_, written)) = &mut self.sequence {
            *written = written.wrapping_sub(pending.rows.len() as i32) & i32::MAX;
        }
        Some(pending)
    }

    /// Replaces the first batch, which the broker has not written, by at most `parts` new ones. Returns how many more there
    /// are now.
    pub(super) fn split(&mut self, parts: usize) -> Result<usize, Error> {
        let Some(mut whole) = self.pop_rejected() else {
            return Ok(0);
        };
        let builders = whole.records()?.split(parts)?;
        let added = builders.len().saturating_sub(1);
        for batch in builders.into_iter().rev() {
            let rows = whole.rows.split_off(whole.rows.len() - batch.count() as usize);
            let charge = if whole.rows.is_empty() {
                whole.charge
            } else {
                batch.bytes().min(whole.charge)
            };
            whole.charge -= charge;
            self.queue.push_front(ProducerBatch {
                batch,
                rows,
                charge,
                ..ProducerBatch::new(whole.interval, whole.since)
            });
        }
        Ok(added)
    }
}

impl TopicQueues {
    pub(super) fn new(
        topic: &TopicMetadata,
        config: TopicConfig,
        target: &SinkConfig,
        subtask: usize,
    ) -> Self {
        let request_bytes = target.request_bytes.unwrap_or(REQUEST_BYTES);
        let mut topic_queues = Self {
            topic: topic.name.clone(),
            topic_id: topic.id,
            queues: Vec::new(),
            batch_bytes: target.batch_bytes.unwrap_or(BATCH_BYTES),
            request_bytes: request_bytes.min(config.request_bytes_max.unwrap_or(usize::MAX)),
            broker_request_bytes: config.request_bytes_max,
            first_count: topic.partitions.len(),
            misplaced_keys: HashMap::new(),
            subtask,
            // Subtasks begin at different partitions.
            at: subtask % topic.partitions.len(),
        };
        // Compression makes random bytes longer by up to a sixth (snappy).
        let growth = if target.compression == Compression::None {
            6
        } else {
            7
        };
        let fits_request = topic_queues
            .request_bytes
            .saturating_sub(REQUEST_OVERHEAD + topic_queues.overhead())
            / growth
            * 6;
        let fits_topic = config.batch_bytes_max.unwrap_or(usize::MAX);
        topic_queues.batch_bytes = topic_queues.batch_bytes.min(fits_request).min(fits_topic);
        topic_queues.learn(topic);
        topic_queues
    }

    /// Spreads the keys of changes over so many partitions. Stale metadata may lack some, which then wait for their leaders.
    pub(super) fn spread_keys(&mut self, partitions: usize) {
        self.first_count = partitions;
        self.queues
            .resize_with(self.queues.len().max(partitions), PartitionQueue::default);
    }

    /// What a batch adds to a request besides itself.
    pub(super) fn overhead(&self) -> usize {
        self.topic.len() + BATCH_OVERHEAD
    }

    pub(super) fn learn(&mut self, topic: &TopicMetadata) {
        self.queues.resize_with(
            self.queues.len().max(topic.partitions.len()),
            PartitionQueue::default,
        );
        for (partition_queue, partition) in self.queues.iter_mut().zip(&topic.partitions) {
            partition_queue.leader = (partition.leader >= 0).then_some(partition.leader);
        }
    }

    /// The partition of the next record.
    #[inline]
    pub(super) fn partition(
        &mut self,
        by: KafkaPartitioner,
        key: Option<&[u8]>,
        interval: u64,
        charge: usize,
    ) -> usize {
        match (by, key) {
            (KafkaPartitioner::First, _) => 0,
            (KafkaPartitioner::ByChangeKey, _) => partition_of(key.unwrap_or_default(), self.first_count),
            (KafkaPartitioner::Fixed, _) => self.subtask % self.queues.len(),
            (KafkaPartitioner::RoundRobin, _) => self.advance(),
            (KafkaPartitioner::ByKey, Some(key)) => partition_of(key, self.queues.len()),
            _ if self.queues[self.at].takes(interval, charge, self.batch_bytes) => self.at,
            _ => self.advance(),
        }
    }

    /// Moves on to the next partition queue that takes records now, or else to the very next.
    fn advance(&mut self) -> usize {
        let count = self.queues.len();
        let mut next = (1..=count).map(|step| (self.at + step) % count);
        let sound = next.find(|partition_queue| {
            self.queues[*partition_queue].leader.is_some() && self.queues[*partition_queue].failures == 0
        });
        self.at = sound.unwrap_or((self.at + 1) % count);
        self.at
    }
}

/// Whether [`TopicQueues::partition`] gives a record the partition of the one before, as long as that one's batch has room.
/// `has_key` says whether either has a key.
#[inline]
pub(super) fn keeps_partition(by: KafkaPartitioner, has_key: bool) -> bool {
    match by {
        KafkaPartitioner::ByChangeKey | KafkaPartitioner::RoundRobin => false,
        KafkaPartitioner::ByKey => !has_key,
        _ => true,
    }
}
