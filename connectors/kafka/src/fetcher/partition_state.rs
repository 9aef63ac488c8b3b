//! The fetch state of one partition, and how new metadata change it: a new leader, a deleted topic, a recreated one. Pure.

use super::compaction::CatchingUp;
use crate::position::{PartitionPosition, RecordMark};
use holdfast_kafka_client::{Partition, TopicId};
use std::time::Duration;
use tokio::time::Instant;

pub(super) struct PartitionState {
    pub(super) split: usize,
    pub(super) position: PartitionPosition,
    pub(super) leader: Option<i32>,
    pub(super) leader_epoch: Option<i32>,
    /// The leader epoch in which the position was last found to be in the log.
    pub(super) validated_in: Option<i32>,
    /// A fetch has it: another leader is not asked before the reader has that one's records.
    pub(super) busy: bool,
    /// Nothing was read yet, and whatever is oldest is where reading begins.
    pub(super) wants_oldest: bool,
    /// Since when no leader has answered for it, or since that was last reported.
    pub(super) unanswered_since: Instant,
    pub(super) is_deleted: bool,
    pub(super) last_fetch: LastFetch,
    pub(super) catching_up: CatchingUp,
    /// The last record before a restored position, until it has been compared with the log's.
    pub(super) unchecked: Option<RecordMark>,
    /// The last record before the position of the newest checkpoint.
    pub(super) checkpointed: Option<RecordMark>,
    /// The position has jumped in this attempt, so `checkpointed` may be of a log that is known to be gone.
    has_jumped: bool,
    /// The offset up to which the last answer has let the table read.
    pub(super) readable_end: i64,
    /// The position has jumped, and the reader has yet to be told.
    pub(super) is_reset: bool,
    /// Metadata have lacked it since it was last found.
    was_missing: bool,
    /// What all metadata have said since when. Nothing is fetched meanwhile.
    mismatch: Option<(Mismatch, Instant)>,
}

/// How the fetches of a partition have ended since the last good one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LastFetch {
    Served,
    Refused,
    /// At least one got no answer. A broker that has just restarted may not know its topics yet.
    Unanswered,
}

/// How metadata contradict a position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mismatch {
    Missing,
    OtherTopic(Option<TopicId>),
    OlderEpoch,
}

impl Mismatch {
    /// How long it must last. Brokers are asked in turn, and one of them may have stale metadata.
    fn confirmation(self, last_fetch: LastFetch) -> Duration {
        Duration::from_secs(match self {
            Self::OtherTopic(_) => 1,
            Self::Missing if last_fetch != LastFetch::Unanswered => 3,
            // A broker that starts, or is cut off from the others, is wrong for long.
            Self::Missing | Self::OlderEpoch => 30,
        })
    }
}

/// What has become of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TopicChange {
    Deleted,
    /// It has another log, which is read from its beginning. The old one was read up to this offset.
    Recreated {
        read_to: i64,
    },
}

impl PartitionState {
    pub(super) fn new(split: usize, position: PartitionPosition, wants_oldest: bool) -> Self {
        Self {
            split,
            position,
            leader: None,
            leader_epoch: None,
            validated_in: None,
            busy: false,
            wants_oldest,
            unanswered_since: Instant::now(),
            is_deleted: false,
            last_fetch: LastFetch::Served,
            catching_up: CatchingUp::default(),
            unchecked: None,
            checkpointed: None,
            has_jumped: false,
            readable_end: 0,
            is_reset: false,
            was_missing: false,
            mismatch: None,
        }
    }

    /// The position comes from a checkpoint, so the log may have changed in any way since.
    pub(super) fn mark_restored(&mut self) {
        let position = self.position;
        // Releases before 0.5.0 have stored no time.
        let has_read = position.caught_up_ms.is_some() || position.epoch_start.is_some();
        self.catching_up.has_earlier_rows = has_read && !position.is_first_pass;
        self.checkpointed = position.emitted.last;
        self.unchecked = position.emitted.last;
    }

    /// A fetch has got no answer, so the broker may come back with another log.
    pub(super) fn mark_unanswered(&mut self) {
        self.last_fetch = LastFetch::Unanswered;
        self.unchecked = self.checkpointed.filter(|_| !self.has_jumped);
    }

    /// Continues at an offset that does not follow the records which were read.
    pub(super) fn reset_to(&mut self, offset: i64, epoch: Option<i32>) {
        self.position.next = offset;
        self.position.assume_epoch(epoch);
        self.position.emitted.failed = None;
        self.unchecked = None;
        self.is_reset = true;
        self.has_jumped = true;
        self.readable_end = offset;
    }

    /// Whether it has more to read.
    pub(super) fn is_live(&self) -> bool {
        !self.is_deleted && !self.position.is_at_end()
    }

    /// Whether the next metadata are urgent.
    pub(super) fn needs_metadata(&self) -> bool {
        self.mismatch.is_some() || (self.is_live() && self.leader.is_none())
    }

    /// The epoch of its last record, if there has been an election since and the new leader's log may lack that record.
    pub(super) fn epoch_to_validate(&self) -> Option<i32> {
        let current = self.leader_epoch?;
        let is_validated = self.validated_in == Some(current);
        self.position
            .epoch
            .filter(|epoch| *epoch < current && !is_validated)
    }

    /// Takes the partition as the newest metadata show it, with its topic's id.
    pub(super) fn observe(
        &mut self,
        found: Option<(Option<TopicId>, Partition)>,
        now: Instant,
    ) -> Option<TopicChange> {
        self.leader = None;
        let Some((topic_id, partition)) = found else {
            self.was_missing |= self.position.next > 0;
            if self.is_deleted {
                self.mismatch = None;
                return None;
            }
            self.is_deleted = self.is_confirmed(Mismatch::Missing, now);
            return self.is_deleted.then_some(TopicChange::Deleted);
        };
        let is_other = match topic_id.zip(self.position.topic_id) {
            Some((current, known)) => current != known,
            None => self.seems_recreated(partition),
        };
        let epochs = partition.leader_epoch.zip(self.position.epoch);
        let mismatch = match epochs.is_some_and(|(current, read)| current < read) {
            _ if is_other => Some(Mismatch::OtherTopic(topic_id)),
            true => Some(Mismatch::OlderEpoch),
            false => None,
        };
        let mut change = None;
        if let Some(mismatch) = mismatch {
            if !self.is_confirmed(mismatch, now) {
                return None;
            }
            change = Some(TopicChange::Recreated {
                read_to: self.position.next,
            });
            self.position = self.position.at_start();
            self.catching_up = CatchingUp::default();
            self.reset_to(0, None);
            self.wants_oldest = true;
            self.validated_in = None;
        }
        self.mismatch = None;
        self.was_missing = false;
        if std::mem::take(&mut self.is_deleted) {
            self.unanswered_since = now;
        }
        self.position.topic_id = self.position.topic_id.or(topic_id);
        self.leader = (partition.leader >= 0).then_some(partition.leader);
        self.leader_epoch = partition.leader_epoch;
        change
    }

    /// Without topic ids: the topic was gone, also for its leader, and neither a restart nor an election explains that.
    fn seems_recreated(&self, partition: Partition) -> bool {
        let was_gone = match self.last_fetch {
            LastFetch::Served => self.is_deleted,
            LastFetch::Refused => true,
            LastFetch::Unanswered => false,
        };
        let epochs = partition.leader_epoch.zip(self.leader_epoch);
        self.was_missing && was_gone && epochs.is_none_or(|(current, before)| current <= before)
    }

    fn is_confirmed(&mut self, mismatch: Mismatch, now: Instant) -> bool {
        let same = self.mismatch.filter(|(before, _)| *before == mismatch);
        let since = same.map_or(now, |(_, since)| since);
        // A fetch in flight would move the position afterwards.
        let is_confirmed = now - since >= mismatch.confirmation(self.last_fetch) && !self.busy;
        self.mismatch = (!is_confirmed).then_some((mismatch, since));
        is_confirmed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Topic id (0 for none) and leader epoch, or `None` for a missing partition.
    type Seen = Option<(u128, i32)>;

    /// What becomes of offset 7 in epoch 2 of a topic, with metadata at the given seconds. Also says where reading continues.
    fn outcome(topic: u128, looks: &[(u64, Seen)]) -> (Vec<TopicChange>, Option<i64>) {
        outcome_after(LastFetch::Refused, topic, looks)
    }

    fn outcome_after(
        last_fetch: LastFetch,
        topic: u128,
        looks: &[(u64, Seen)],
    ) -> (Vec<TopicChange>, Option<i64>) {
        let id = |number| (number > 0).then(|| TopicId::from_u128(number));
        let position = PartitionPosition {
            topic_id: id(topic),
            epoch: Some(2),
            ..PartitionPosition::new(7, i64::MAX)
        };
        let mut partition_state = PartitionState::new(0, position, false);
        partition_state.last_fetch = last_fetch;
        partition_state.leader_epoch = Some(2);
        let start = Instant::now();
        let changes = looks.iter().filter_map(|(second, seen)| {
            let found = seen.map(|(topic, epoch)| {
                let partition = Partition {
                    index: 0,
                    leader: 1,
                    leader_epoch: Some(epoch),
                };
                (id(topic), partition)
            });
            partition_state.observe(found, start + Duration::from_secs(*second))
        });
        (
            changes.collect(),
            partition_state.leader.map(|_| partition_state.position.next),
        )
    }

    #[test]
    fn stale_metadata_change_nothing() {
        for stale in [None, Some((9, 0)), Some((1, 1))] {
            assert_eq!(outcome(1, &[(0, stale)]), (vec![], None));
            let flapping = [(0, stale), (40, Some((1, 2))), (80, stale), (120, Some((1, 3)))];
            assert_eq!(outcome(1, &flapping), (vec![], Some(7)));
        }
    }

    #[test]
    fn another_log_is_read_from_its_beginning() {
        let recreated = (vec![TopicChange::Recreated { read_to: 7 }], Some(0));
        assert_eq!(
            outcome(1, &[(0, Some((2, 5))), (1, Some((2, 5))), (9, Some((2, 5)))]),
            recreated
        );
        // Without topic ids.
        assert_eq!(
            outcome(0, &[(0, None), (1, Some((0, 2))), (2, Some((0, 2)))]),
            recreated
        );
        assert_eq!(outcome(0, &[(0, Some((0, 0))), (30, Some((0, 0)))]), recreated);
    }

    #[test]
    fn a_restarting_broker_without_topic_ids_repeats_nothing() {
        for (last_fetch, missing_until, epoch) in [
            (LastFetch::Unanswered, 10, 2),
            (LastFetch::Served, 1, 2),
            (LastFetch::Refused, 1, 3),
        ] {
            let looks = [
                (0, None),
                (missing_until, None),
                (11, Some((0, epoch))),
                (20, Some((0, epoch))),
            ];
            assert_eq!(outcome_after(last_fetch, 0, &looks), (vec![], Some(7)));
        }
    }

    #[test]
    fn a_position_without_an_id_adopts_the_current_one() {
        assert_eq!(
            outcome(0, &[(0, Some((1, 2))), (5, Some((1, 2)))]),
            (vec![], Some(7))
        );
        let (changes, _) = outcome(0, &[(0, Some((1, 2))), (5, Some((2, 2))), (6, Some((2, 2)))]);
        assert_eq!(changes, [TopicChange::Recreated { read_to: 7 }]);
    }

    #[test]
    fn a_deletion_is_reported_once_and_the_same_topic_goes_on_where_it_was() {
        let looks = [(0, None), (3, None), (9, None), (10, Some((1, 2)))];
        assert_eq!(outcome(1, &looks), (vec![TopicChange::Deleted], Some(7)));
    }
}
