//! The batches that wait for a topic's partitions, and which partition a record goes to. Pure.

use crate::kafka::sink::{Partitioner, Target};
use bytes::Bytes;
use holdfast_kafka::{
    Batch, BatchBuilder, Compression, Error, Identity, Producer, Topic, TopicConfig, TopicId, batches,
    partition_of,
};
use std::collections::VecDeque;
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

/// One topic.
pub(super) struct Route {
    pub(super) topic: String,
    pub(super) topic_id: Option<TopicId>,
    pub(super) lanes: Vec<Lane>,
    /// The table's sizes, within Kafka's limits as far as they are known.
    pub(super) batch_bytes: usize,
    pub(super) request_bytes: usize,
    /// `socket.request.max.bytes`, if it is known.
    pub(super) broker_request_bytes: Option<usize>,
    /// The partitions that there were at first.
    first_count: usize,
    subtask: usize,
    /// The lane of the last record without a key.
    at: usize,
}

/// One partition.
#[derive(Default)]
pub(super) struct Lane {
    pub(super) leader: Option<i32>,
    pub(super) queue: VecDeque<Parcel>,
    /// Its first parcel is under way.
    pub(super) busy: bool,
    /// Its first parcel was rejected, and is tried again until the cause is gone.
    pub(super) is_held: bool,
    pub(super) failures: u32,
    pub(super) retry_at: Option<Instant>,
    /// How often the broker has lost the sequence of a writer without transactions, which then takes the next epoch.
    pub(super) epoch_bumps: i16,
    /// Who has written last, and how many records.
    sequence: Option<(Identity, i32)>,
}

/// A batch on its way.
pub(super) struct Parcel {
    pub(super) interval: u64,
    pub(super) batch: BatchBuilder,
    /// As it was first sent: a repetition must be the same for the broker to know it.
    sealed: Option<Bytes>,
    /// The number of each record among the writer's rows.
    pub(super) rows: Vec<u64>,
    pub(super) charge: usize,
    pub(super) since: Instant,
}

impl Parcel {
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
    pub(super) fn records(&self) -> Result<Batch, Error> {
        let batch = self.sealed.as_ref().and_then(|sealed| batches(sealed).next());
        let mut batch = batch.ok_or_else(|| Error::Damaged("a batch that was sent is gone".to_owned()))??;
        batch.unpack()?;
        Ok(batch)
    }
}

impl Lane {
    pub(super) fn takes(&self, interval: u64, charge: usize, bytes_max: usize) -> bool {
        let fits = |last: &Parcel| {
            last.interval == interval && last.sealed.is_none() && last.batch.bytes() + charge <= bytes_max
        };
        self.queue.back().is_some_and(fits)
    }

    /// The first parcel as it is sent. It gets its sequence number the first time.
    pub(super) fn seal(
        &mut self,
        who: Option<Identity>,
        transactional: bool,
        compression: Compression,
    ) -> Result<Bytes, Error> {
        let Some(parcel) = self.queue.front_mut() else {
            return Ok(Bytes::new());
        };
        if parcel.sealed.is_none() {
            let producer = who.map(|mut who| {
                who.epoch = who.epoch.saturating_add(self.epoch_bumps);
                let written = self.sequence.filter(|(last, _)| *last == who);
                let sequence = written.map_or(0, |(_, written)| written);
                // Behind the greatest number comes 0.
                self.sequence = Some((who, sequence.wrapping_add(parcel.batch.count()) & i32::MAX));
                Producer {
                    id: who.id,
                    epoch: who.epoch,
                    sequence,
                    transactional,
                }
            });
            parcel.sealed = Some(parcel.batch.finish(compression, producer)?);
        }
        Ok(parcel.sealed.clone().unwrap_or_default())
    }

    /// Takes off the first parcel, which the broker has not written: the next one gets its sequence number.
    pub(super) fn pop_rejected(&mut self) -> Option<Parcel> {
        let parcel = self.queue.pop_front()?;
        if let Some((_, written)) = &mut self.sequence {
            *written = written.wrapping_sub(parcel.rows.len() as i32) & i32::MAX;
        }
        Some(parcel)
    }

    /// Replaces the first parcel, which the broker has not written, by at most `parts` new ones. Returns how many more there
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
            self.queue.push_front(Parcel {
                batch,
                rows,
                charge,
                ..Parcel::new(whole.interval, whole.since)
            });
        }
        Ok(added)
    }
}

impl Route {
    pub(super) fn new(topic: &Topic, config: TopicConfig, target: &Target, subtask: usize) -> Self {
        let request_bytes = target.request_bytes.unwrap_or(REQUEST_BYTES);
        let mut route = Self {
            topic: topic.name.clone(),
            topic_id: topic.id,
            lanes: Vec::new(),
            batch_bytes: target.batch_bytes.unwrap_or(BATCH_BYTES),
            request_bytes: request_bytes.min(config.request_bytes_max.unwrap_or(usize::MAX)),
            broker_request_bytes: config.request_bytes_max,
            first_count: topic.partitions.len(),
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
        let fits_request = route
            .request_bytes
            .saturating_sub(REQUEST_OVERHEAD + route.overhead())
            / growth
            * 6;
        let fits_topic = config.batch_bytes_max.unwrap_or(usize::MAX);
        route.batch_bytes = route.batch_bytes.min(fits_request).min(fits_topic);
        route.learn(topic);
        route
    }

    /// What a batch adds to a request besides itself.
    pub(super) fn overhead(&self) -> usize {
        self.topic.len() + BATCH_OVERHEAD
    }

    pub(super) fn learn(&mut self, topic: &Topic) {
        self.lanes
            .resize_with(self.lanes.len().max(topic.partitions.len()), Lane::default);
        for (lane, partition) in self.lanes.iter_mut().zip(&topic.partitions) {
            lane.leader = (partition.leader >= 0).then_some(partition.leader);
        }
    }

    /// The partition of the next record.
    #[inline]
    pub(super) fn partition(
        &mut self,
        by: Partitioner,
        key: Option<&[u8]>,
        interval: u64,
        charge: usize,
    ) -> usize {
        match (by, key) {
            (Partitioner::First, _) => 0,
            (Partitioner::ByChangeKey, _) => partition_of(key.unwrap_or_default(), self.first_count),
            (Partitioner::Fixed, _) => self.subtask % self.lanes.len(),
            (Partitioner::RoundRobin, _) => self.advance(),
            (Partitioner::ByKey, Some(key)) => partition_of(key, self.lanes.len()),
            _ if self.lanes[self.at].takes(interval, charge, self.batch_bytes) => self.at,
            _ => self.advance(),
        }
    }

    /// Moves on to the next lane that takes records now, or else to the very next.
    fn advance(&mut self) -> usize {
        let count = self.lanes.len();
        let mut next = (1..=count).map(|step| (self.at + step) % count);
        let sound = next.find(|lane| self.lanes[*lane].leader.is_some() && self.lanes[*lane].failures == 0);
        self.at = sound.unwrap_or((self.at + 1) % count);
        self.at
    }
}
