//! When queries see a commit that is in the binlog: after its thread has finished committing. With semi-synchronous
//! replication, that is after a replica's answer.

use super::gtid::{Gtid, GtidSet};
use crate::core::log::SnapshotView;
use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, Instant};

/// MySQL without GTIDs cannot say which commits a query sees. One that waits for no replica, and that no sample shows as
/// running, is taken to need at most this time.
const COMMIT_TIME_MAX: Duration = Duration::from_secs(1);
/// A commit in the binlog is in one of three stages, each with a group that waits once. The fourth wait begins after it.
const WAITS_UNTIL_VISIBLE: u64 = 4;

#[derive(Clone, Copy, Default, PartialEq)]
pub(crate) struct BinlogTransaction {
    /// The file number and offset at which it begins.
    pub start: (u64, u64),
    pub gtid: Option<Gtid>,
    pub read_at: Option<Instant>,
}

/// The transactions that a query sees.
pub(crate) enum BinlogView {
    /// MariaDB: exactly those before this file and offset.
    UpTo((u64, u64)),
    /// MySQL: at least these.
    Gtids(GtidSet),
    /// MySQL without GTIDs: at least those that were read from the log before this time.
    ReadBefore(Instant),
}

impl SnapshotView<BinlogTransaction> for BinlogView {
    fn sees(&self, transaction: &BinlogTransaction) -> Option<bool> {
        match self {
            Self::UpTo(end) => Some(transaction.start < *end),
            Self::Gtids(executed) => executed.contains(&transaction.gtid?).then_some(true),
            Self::ReadBefore(time) => (transaction.read_at? < *time).then_some(true),
        }
    }
}

/// The commits at one moment.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct CommitSample {
    /// The waits for a semi-synchronous replica.
    pub(super) running: u64,
    pub(super) ended: u64,
    /// The thread and the event of each running commit.
    pub(super) committing: BTreeSet<[String; 2]>,
}

/// For MySQL without GTIDs.
pub(super) struct VisibilityHorizon {
    /// Queries see what was in the binlog at this time.
    time: Instant,
    /// The later ones, oldest first.
    samples: VecDeque<(Instant, CommitSample)>,
}

impl VisibilityHorizon {
    /// Before anything is read from the binlog.
    pub(super) fn new(time: Instant) -> Self {
        Self {
            time,
            samples: VecDeque::new(),
        }
    }

    pub(super) fn advance(&mut self, now: Instant, waits: CommitSample) -> Instant {
        let is_visible = |(time, then): &(Instant, CommitSample)| {
            let has_none_waited = waits.running == 0 && then.running == 0 && then.ended == waits.ended;
            now - *time >= COMMIT_TIME_MAX
                && then.committing.is_disjoint(&waits.committing)
                && (has_none_waited || waits.ended >= then.ended + WAITS_UNTIL_VISIBLE)
        };
        if let Some(newest) = self.samples.iter().rposition(is_visible) {
            self.time = self.samples[newest].0;
            self.samples.drain(..=newest);
        }
        if waits.running == 0 || self.samples.back().is_none_or(|(_, last)| *last != waits) {
            self.samples.push_back((now, waits));
        }
        self.time
    }
}

/// What the first chunk of a session must see.
pub(super) struct EarlierCommits {
    pub(super) time: Instant,
    pub(super) binlog_end: (u64, u64),
    /// Rows of `XA RECOVER`.
    pub(super) prepared: Vec<[String; 4]>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_horizon_stays_before_a_waiting_commit_and_advances_under_load() {
        let start = Instant::now();
        let mut horizon = VisibilityHorizon::new(start);
        // The second, the running and the ended waits, and the horizon's second.
        for (second, running, ended, expected) in [
            (1, 0, 0, 0),
            (2, 0, 0, 1),
            (3, 1, 0, 1),
            (60, 1, 0, 1),
            (61, 0, 1, 1),
            (62, 0, 1, 61),
            (63, 1, 50, 62),
            (64, 1, 99, 63),
        ] {
            let time = horizon.advance(
                start + Duration::from_secs(second),
                CommitSample {
                    running,
                    ended,
                    committing: BTreeSet::new(),
                },
            );
            assert_eq!((time - start).as_secs(), expected, "at second {second}");
        }
    }

    #[test]
    fn the_horizon_stays_before_a_slow_commit() {
        let start = Instant::now();
        let mut horizon = VisibilityHorizon::new(start);
        // The second, the transaction that one thread is committing, and the horizon's second.
        for (second, transaction, expected) in [(1, 1, 0), (2, 2, 1), (3, 2, 1), (60, 2, 1), (61, 3, 60)] {
            let sample = CommitSample {
                running: 0,
                ended: 0,
                committing: BTreeSet::from([["41".to_owned(), transaction.to_string()]]),
            };
            let time = horizon.advance(start + Duration::from_secs(second), sample);
            assert_eq!((time - start).as_secs(), expected, "at second {second}");
        }
    }
}
