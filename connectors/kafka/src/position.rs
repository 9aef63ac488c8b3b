//! The checkpointed position of a partition. Pure.

use super::snapshots::{SnapshotHistory, SnapshotPhase};
use bytes::Buf;
use holdfast_dataflow::connector::{ConnectorError, SplitState};
use holdfast_kafka_client::{EpochEnd, KafkaRecord, TopicId, TopicMetadata};
use std::collections::BTreeMap;

/// Version 1 has the two offsets. Version 2 adds the leader epoch and its start (-1 for none), and the topic id (zeros for none).
/// Version 3 has the cluster's checksum before the topic id. A position that has none is stored as version 2.
/// Version 4 has the time of catching up (0 for none), the [`RecordMark`] (offset -1 for none) and the [`SnapshotPhase`], and
/// then a whole position of an earlier version. The phase's byte also has the bit [`NEXT_HAS_FAILED`].
/// Version 5 has flags, the numbers of the next repeated snapshot and the next gap, and the snapshots' table, and then a whole
/// position of version 4. It is stored only if one of them is set.
/// Version 6 has the first offset, and then a whole position of version 4 or 5. It is stored only if that offset is not 0.
const OFFSETS_ONLY: u8 = 1;
const WITH_TOPIC_ID: u8 = 2;
const WITH_CLUSTER: u8 = 3;
const WITH_HISTORY: u8 = 4;
const WITH_SWEEPS: u8 = 5;
const WITH_FIRST: u8 = 6;
const NEXT_HAS_FAILED: u8 = 0x80;
/// The flags of version 5.
const IS_FIRST_PASS: u8 = 1;
const IS_SWEEPING: u8 = 2;
const HAS_TABLE: u8 = 4;
const HAS_SEVERAL_TABLES: u8 = 8;

/// A topic's partition, as split and in messages.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TopicPartition {
    pub(super) topic: String,
    pub(super) partition: i32,
}

impl std::fmt::Display for TopicPartition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "topic '{}', partition {}", self.topic, self.partition)
    }
}

impl TopicPartition {
    /// The split's name: Kafka's own way to write a partition.
    pub(super) fn id(&self) -> String {
        format!("{}-{}", self.topic, self.partition)
    }

    pub(super) fn parse(id: &str) -> Option<Self> {
        let (topic, partition) = id.rsplit_once('-')?;
        Some(Self {
            topic: topic.to_owned(),
            partition: partition.parse().ok()?,
        })
    }

    /// The origin of a record, for errors and dead letters.
    pub(super) fn origin(&self, offset: i64) -> String {
        format!("{self}, offset {offset}")
    }

    /// The inverse of [`Self::origin`]. `None` for a record of other input.
    pub(super) fn offset_of(&self, origin: &str) -> Option<i64> {
        let offset = origin.rsplit(' ').next()?.parse().ok()?;
        (self.origin(offset) == origin).then_some(offset)
    }

    /// The subtask that reads it, as in Flink: partitions of a topic go round, and topics begin at different subtasks.
    pub(super) fn owner(&self, parallelism: u32) -> u32 {
        let java_hash = self.topic.encode_utf16().fold(0i32, |hash, unit| {
            hash.wrapping_mul(31).wrapping_add(i32::from(unit))
        });
        let first = (java_hash.wrapping_mul(31) & 0x7fff_ffff).cast_unsigned();
        let partition = self.partition.cast_unsigned();
        (first % parallelism.max(1) + partition % parallelism.max(1)) % parallelism.max(1)
    }
}

/// Tells a record from another one that has taken its offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RecordMark {
    pub(super) offset: i64,
    timestamp_ms: i64,
    bytes: u32,
}

impl RecordMark {
    /// Of what costs nothing to read, and what compaction does not change.
    #[inline]
    pub(super) fn of(record: &KafkaRecord<'_>) -> Self {
        let bytes = record.key.map_or(0, <[u8]>::len) + record.value.map_or(0, <[u8]>::len);
        Self {
            offset: record.offset,
            timestamp_ms: record.timestamp_ms,
            bytes: bytes as u32,
        }
    }
}

/// What the reader has emitted of a partition. The fetcher's copy stays as it was restored.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct EmittedRecords {
    pub(super) last: Option<RecordMark>,
    pub(super) snapshots: SnapshotHistory,
    /// The offset of a record on which the job has failed. It counts only while that record is the next.
    pub(super) failed: Option<i64>,
}

/// The next offset to emit, and the first that is not read any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PartitionPosition {
    pub(super) next: i64,
    /// `i64::MAX` if reading never ends.
    pub(super) stop: i64,
    /// The offset at which the job began to read; 0 if that is not known.
    pub(super) first: i64,
    /// The topic that the offsets belong to.
    pub(super) topic_id: Option<TopicId>,
    /// The cluster of that topic ([`cluster_of`]).
    pub(super) cluster: Option<u32>,
    /// The leader epoch of the record before `next`, or of a leader whose log has reached `next`.
    pub(super) epoch: Option<i32>,
    /// From this offset on, all records that were read have that epoch. `None` if none was read in it.
    pub(super) epoch_start: Option<i64>,
    /// Of a changelog: the records from `next` on were written after this time, or reading has begun at this time.
    pub(super) caught_up_ms: Option<u64>,
    /// Of a changelog: the job has not reached the end that the log had when reading began.
    pub(super) is_first_pass: bool,
    /// The [number](crate::loss_numbers) of the loss at its next gap.
    pub(super) accepted_gaps: u32,
    pub(super) emitted: EmittedRecords,
}

/// The checksum of the id of a topic's cluster.
pub(super) fn cluster_of(topic: &TopicMetadata) -> Option<u32> {
    let id = topic.cluster_id.as_deref().filter(|id| !id.is_empty())?;
    Some(crc32c::crc32c(id.as_bytes()))
}

impl PartitionPosition {
    pub(super) fn new(next: i64, stop: i64) -> Self {
        Self {
            next,
            stop,
            first: 0,
            topic_id: None,
            cluster: None,
            epoch: None,
            epoch_start: None,
            caught_up_ms: None,
            is_first_pass: false,
            accepted_gaps: 0,
            emitted: EmittedRecords::default(),
        }
    }

    /// The position at which a job begins to read a partition.
    pub(super) fn in_topic(topic: &TopicMetadata, next: i64, stop: i64) -> Self {
        Self {
            first: next,
            topic_id: topic.id,
            cluster: cluster_of(topic),
            ..Self::new(next, stop)
        }
    }

    /// Whether the topic that has its name now is known to be in another cluster.
    pub(super) fn is_of_other_cluster(self, topic: &TopicMetadata) -> bool {
        let has_same_id = self.topic_id.is_some() && self.topic_id == topic.id;
        let clusters = self.cluster.zip(cluster_of(topic));
        !has_same_id && clusters.is_some_and(|(read, current)| read != current)
    }

    /// Whether the topic that has its name now is known to be another one.
    pub(super) fn is_of_other_topic(self, topic: &TopicMetadata) -> bool {
        let ids = self.topic_id.zip(topic.id);
        ids.is_some_and(|(read, current)| read != current) || self.is_of_other_cluster(topic)
    }

    /// As a checkpoint holds it.
    pub(super) fn to_split(self, topic_partition: &TopicPartition) -> SplitState {
        SplitState {
            split_id: topic_partition.id(),
            position: self.encode(),
            finished: self.is_at_end(),
        }
    }

    /// Sets an epoch in which no record was read.
    pub(super) fn assume_epoch(&mut self, epoch: Option<i32>) {
        self.epoch = epoch;
        self.epoch_start = None;
    }

    /// The records from the offset `first` on were written in `epoch`, and the leader that has served them is in `leader_epoch`.
    #[inline]
    pub(super) fn read_in_epoch(&mut self, epoch: i32, first: i64, leader_epoch: Option<i32>) {
        if Some(epoch) > leader_epoch {
            // Servers that are not Apache Kafka may have other epochs in records than in metadata.
            self.assume_epoch(leader_epoch);
        } else if self.epoch != Some(epoch) || self.epoch_start.is_none() {
            self.epoch = Some(epoch);
            self.epoch_start = Some(first);
        }
    }

    /// The first offset at which a log differs from what was read, given where the position's epoch ends in it.
    pub(super) fn divergence(self, end: EpochEnd) -> Option<i64> {
        // A log without that epoch has other records in the place of all that were read in it, however long it is.
        let lacks_epoch = Some(end.epoch) < self.epoch;
        let replaced_from = self.epoch_start.filter(|_| lacks_epoch);
        let offset = replaced_from.map_or(end.offset, |start| start.min(end.offset));
        (offset < self.next).then_some(offset)
    }

    /// The beginning of whichever topic has the name next.
    pub(super) fn at_start(self) -> Self {
        Self::new(0, self.stop)
    }

    /// Identifies the offsets of all partitions of a checkpoint, in any order. `splits` are the positions among `restored`.
    pub(super) fn digest(restored: &[SplitState], splits: &[(TopicPartition, Self)]) -> u64 {
        let passed = restored.iter().find(|split| split.split_id == DIGEST_SPLIT);
        if let Some(digest) = passed.and_then(|split| split.position.first_chunk()) {
            return u64::from_le_bytes(*digest);
        }
        let hash = |(split, position): &(TopicPartition, Self)| {
            xxhash_rust::xxh3::xxh3_64_with_seed(split.id().as_bytes(), position.next.cast_unsigned())
        };
        splits.iter().map(hash).fold(0, u64::wrapping_add)
    }

    /// Without what release 0.5.0 cannot read ([`holdfast_common::features::KAFKA_SWEEPS`]).
    pub(super) fn without_sweeps(mut self) -> Self {
        self.first = 0;
        self.is_first_pass = false;
        self.accepted_gaps = 0;
        self.emitted.snapshots = SnapshotHistory {
            phase: self.emitted.snapshots.phase,
            ..SnapshotHistory::default()
        };
        self
    }

    pub(super) fn encode(self) -> Vec<u8> {
        let snapshots = self.emitted.snapshots;
        let mut out = Vec::new();
        if self.first != 0 {
            out.push(WITH_FIRST);
            out.extend_from_slice(&self.first.to_le_bytes());
        }
        let without_first = Self { first: 0, ..self };
        if without_first != self.without_sweeps() {
            let flags = [
                (self.is_first_pass, IS_FIRST_PASS),
                (snapshots.is_sweeping, IS_SWEEPING),
                (snapshots.table.is_some(), HAS_TABLE),
                (snapshots.has_several_tables, HAS_SEVERAL_TABLES),
            ];
            let flags = flags
                .iter()
                .filter(|(is_set, _)| *is_set)
                .map(|(_, flag)| flag)
                .sum();
            out.extend([WITH_SWEEPS, flags]);
            out.extend_from_slice(&snapshots.repetitions.to_le_bytes());
            out.extend_from_slice(&self.accepted_gaps.to_le_bytes());
            out.extend_from_slice(&snapshots.table.unwrap_or(0).to_le_bytes());
        }
        let last = self.emitted.last;
        out.push(WITH_HISTORY);
        out.extend_from_slice(&self.caught_up_ms.unwrap_or(0).to_le_bytes());
        out.extend_from_slice(&last.map_or(-1, |last| last.offset).to_le_bytes());
        out.extend_from_slice(&last.map_or(0, |last| last.timestamp_ms).to_le_bytes());
        out.extend_from_slice(&last.map_or(0, |last| last.bytes).to_le_bytes());
        let flag = if self.is_at_failed_record() {
            NEXT_HAS_FAILED
        } else {
            0
        };
        out.push(snapshots.phase as u8 | flag);
        out.push(self.cluster.map_or(WITH_TOPIC_ID, |_| WITH_CLUSTER));
        out.extend_from_slice(&self.next.to_le_bytes());
        out.extend_from_slice(&self.stop.to_le_bytes());
        out.extend_from_slice(&self.epoch.unwrap_or(-1).to_le_bytes());
        out.extend_from_slice(&self.epoch_start.unwrap_or(-1).to_le_bytes());
        out.extend(self.cluster.into_iter().flat_map(u32::to_le_bytes));
        out.extend_from_slice(self.topic_id.unwrap_or_default().as_bytes());
        out
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let Some(mut bytes) = bytes.strip_prefix(&[WITH_FIRST]) else {
            return Self::decode_sweeps(bytes);
        };
        let first = bytes.try_get_i64_le().ok()?;
        let position = Self::decode_sweeps(bytes)?;
        Some(Self { first, ..position })
    }

    fn decode_sweeps(bytes: &[u8]) -> Option<Self> {
        let [WITH_SWEEPS, flags, rest @ ..] = bytes else {
            return Self::decode_history(bytes);
        };
        let (repetitions, rest) = rest.split_first_chunk()?;
        let (accepted_gaps, rest) = rest.split_first_chunk()?;
        let (table, rest) = rest.split_first_chunk()?;
        let mut position = Self::decode_history(rest)?;
        position.is_first_pass = flags & IS_FIRST_PASS != 0;
        position.accepted_gaps = u32::from_le_bytes(*accepted_gaps);
        position.emitted.snapshots = SnapshotHistory {
            phase: position.emitted.snapshots.phase,
            table: (flags & HAS_TABLE != 0).then_some(u32::from_le_bytes(*table)),
            has_several_tables: flags & HAS_SEVERAL_TABLES != 0,
            repetitions: u32::from_le_bytes(*repetitions),
            is_sweeping: flags & IS_SWEEPING != 0,
        };
        Some(position)
    }

    fn decode_history(bytes: &[u8]) -> Option<Self> {
        let Some(mut bytes) = bytes.strip_prefix(&[WITH_HISTORY]) else {
            return Self::decode_offsets(bytes);
        };
        let caught_up_ms = Some(bytes.try_get_u64_le().ok()?).filter(|ms| *ms > 0);
        let last = RecordMark {
            offset: bytes.try_get_i64_le().ok()?,
            timestamp_ms: bytes.try_get_i64_le().ok()?,
            bytes: bytes.try_get_u32_le().ok()?,
        };
        let flags = bytes.try_get_u8().ok()?;
        let offsets = Self::decode_offsets(bytes)?;
        let emitted = EmittedRecords {
            last: (last.offset >= 0).then_some(last),
            snapshots: SnapshotHistory {
                phase: SnapshotPhase::of_code(flags & !NEXT_HAS_FAILED)?,
                ..SnapshotHistory::default()
            },
            failed: (flags & NEXT_HAS_FAILED != 0).then_some(offsets.next),
        };
        Some(Self {
            caught_up_ms,
            emitted,
            ..offsets
        })
    }

    fn decode_offsets(mut bytes: &[u8]) -> Option<Self> {
        let version = bytes.try_get_u8().ok()?;
        let mut position = Self::new(bytes.try_get_i64_le().ok()?, bytes.try_get_i64_le().ok()?);
        if version >= WITH_TOPIC_ID {
            position.epoch = Some(bytes.try_get_i32_le().ok()?).filter(|epoch| *epoch >= 0);
            position.epoch_start = Some(bytes.try_get_i64_le().ok()?).filter(|start| *start >= 0);
            if version == WITH_CLUSTER {
                position.cluster = Some(bytes.try_get_u32_le().ok()?);
            }
            position.topic_id =
                Some(TopicId::from_u128(bytes.try_get_u128().ok()?)).filter(|id| !id.is_nil());
        }
        (matches!(version, OFFSETS_ONLY..=WITH_CLUSTER) && bytes.is_empty()).then_some(position)
    }

    pub(super) fn of_splits(splits: &[SplitState]) -> Result<Vec<(TopicPartition, Self)>, ConnectorError> {
        let topic_partitions = splits
            .iter()
            .filter_map(|split| Some((TopicPartition::parse(&split.split_id)?, split)));
        let decode =
            |(topic_partition, split): (TopicPartition, &SplitState)| match Self::decode(&split.position) {
                Some(position) => Ok((topic_partition, position)),
                None => Err(ConnectorError::conflict(format!(
                    "position of split '{}': written by another version, or corrupt",
                    split.split_id
                ))),
            };
        topic_partitions.map(decode).collect()
    }

    pub(super) fn is_at_failed_record(self) -> bool {
        self.emitted.failed == Some(self.next)
    }

    pub(super) fn is_at_end(self) -> bool {
        self.next >= self.stop
    }
}

/// The topics of which any subtask has a position. A partition that is added to one of them starts at offset 0, so that the job
/// notices if retention has deleted its first records.
#[derive(Default)]
pub(super) struct KnownTopics(BTreeMap<String, PartitionPosition>);

impl KnownTopics {
    pub(super) fn of(splits: &[(TopicPartition, PartitionPosition)]) -> Self {
        let by_topic = splits
            .iter()
            .map(|(split, position)| (split.topic.clone(), *position));
        Self(by_topic.collect())
    }

    pub(super) fn contains(&self, topic: &TopicMetadata) -> bool {
        let position = self.0.get(&topic.name);
        position.is_some_and(|position| !position.is_of_other_topic(topic))
    }
}

/// No partition has this id.
const DIGEST_SPLIT: &str = "checkpoint digest";

/// Passes a [`PartitionPosition::digest`] to a reader that gets only its own positions. It is never stored.
pub(super) fn digest_split(digest: u64) -> SplitState {
    SplitState {
        split_id: DIGEST_SPLIT.to_owned(),
        position: digest.to_le_bytes().to_vec(),
        finished: true,
    }
}

/// What a subtask without partitions stores, so that its restart is none without state: partitions that come later are read from
/// their beginning.
pub(super) fn placeholder_split() -> SplitState {
    SplitState {
        split_id: String::new(),
        position: Vec::new(),
        finished: true,
    }
}

/// Checks that a partition's position which decodes survives a round trip.
#[cfg(feature = "fuzzing")]
pub fn kafka_position(input: &[u8]) {
    if let Some(position) = PartitionPosition::decode(input) {
        assert_eq!(PartitionPosition::decode(&position.encode()), Some(position));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn partitions_go_round_and_read_back() {
        let topic_partition = |partition| TopicPartition {
            topic: "a-b.c".to_owned(),
            partition,
        };
        assert_eq!(
            TopicPartition::parse(&topic_partition(7).id()).unwrap(),
            topic_partition(7)
        );
        let owners: Vec<u32> = (0..6).map(|p| topic_partition(p).owner(3)).collect();
        assert_eq!(owners[..3], owners[3..]);
        let mut three = owners[..3].to_vec();
        three.sort_unstable();
        assert_eq!(three, [0, 1, 2]);
    }

    #[test]
    fn only_an_epoch_whose_records_were_read_can_be_missing() {
        let end = |epoch, offset| EpochEnd { epoch, offset };
        let mut position = PartitionPosition::new(7, i64::MAX);
        position.assume_epoch(Some(2));
        assert_eq!(position.divergence(end(1, 7)), None);
        position.read_in_epoch(2, 7, Some(2));
        position.read_in_epoch(2, 8, Some(2));
        position.next = 9;
        let ends = [end(2, 9), end(2, 8), end(1, 20), end(1, 4)];
        assert_eq!(
            ends.map(|end| position.divergence(end)),
            [None, Some(8), Some(7), Some(4)]
        );
    }

    /// From a checkpoint of release c9aec77, after five records.
    const RELEASED: &[u8] = b"\x01\x05\0\0\0\0\0\0\0\xff\xff\xff\xff\xff\xff\xff\x7f";

    #[test]
    fn positions_of_every_release_open() {
        let offsets = PartitionPosition::new(5, i64::MAX);
        let with_topic_id = PartitionPosition {
            topic_id: Some(TopicId::from_u128(0x0102_0304)),
            epoch: Some(0),
            epoch_start: Some(3),
            ..offsets
        };
        let with_cluster = PartitionPosition {
            cluster: Some(7),
            ..with_topic_id
        };
        let last = RecordMark {
            offset: 4,
            timestamp_ms: 8,
            bytes: 9,
        };
        let with_history = PartitionPosition {
            caught_up_ms: Some(6),
            emitted: EmittedRecords {
                last: Some(last),
                snapshots: SnapshotHistory {
                    phase: SnapshotPhase::After,
                    ..SnapshotHistory::default()
                },
                failed: Some(5),
            },
            ..with_cluster
        };
        let epoch = b"\0\0\0\0\x03\0\0\0\0\0\0\0";
        let topic_id = b"\0\0\0\0\0\0\0\0\0\0\0\0\x01\x02\x03\x04";
        let history = b"\x06\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\x08\0\0\0\0\0\0\0\x09\0\0\0\x82";
        let of_0_3_0 = [&[2], &RELEASED[1..], epoch, topic_id].concat();
        let of_0_4_0 = [&[3], &RELEASED[1..], epoch, &[7, 0, 0, 0], topic_id].concat();
        let of_0_5_0 = [&[4], &history[..], &of_0_4_0].concat();
        let mut with_sweeps = with_history;
        with_sweeps.is_first_pass = true;
        with_sweeps.accepted_gaps = 3;
        with_sweeps.emitted.snapshots.is_sweeping = true;
        with_sweeps.emitted.snapshots.repetitions = 2;
        with_sweeps.emitted.snapshots.table = Some(9);
        let of_0_6_0 = [&[5, 7, 2, 0, 0, 0, 3, 0, 0, 0, 9, 0, 0, 0], &of_0_5_0[..]].concat();
        let with_first = PartitionPosition {
            first: 2,
            ..with_sweeps
        };
        let from_offset_2 = [&[6, 2, 0, 0, 0, 0, 0, 0, 0], &of_0_6_0[..]].concat();
        assert_eq!(with_first.without_sweeps().encode(), of_0_5_0);
        for (stored, position) in [
            (RELEASED, offsets),
            (&of_0_3_0, with_topic_id),
            (&of_0_4_0, with_cluster),
            (&of_0_5_0, with_history),
            (&of_0_6_0, with_sweeps),
            (&from_offset_2, with_first),
        ] {
            assert_eq!(PartitionPosition::decode(stored), Some(position));
            assert_eq!(PartitionPosition::decode(&stored[..stored.len() - 1]), None);
            assert_eq!(PartitionPosition::decode(&position.encode()), Some(position));
        }
        assert_eq!(PartitionPosition::decode(&[&[4], &RELEASED[1..]].concat()), None);
    }
}
