//! What a coordinator remembers of the other members' logs, and what follows if a log is behind that. Pure.

use crate::store::{LogEnd, RaftLogPosition};
use crate::types::{DirId, LeaderId, LogId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// A member's report counts for this long.
const REPORT_LIFETIME: Duration = Duration::from_secs(5);
/// How long a member waits for a leader with an entry that its torn tail has lost. A leader without a quorum pauses its
/// heartbeats for less, and then no member may have the entry.
const TORN_ENTRY_WAIT: Duration = Duration::from_secs(30);
/// How many terms an unconfirmed candidate skips. The least is more than the elections that a lost history is likely to have had.
const SKIPPED_TERMS: std::ops::Range<u64> = 100..10_000;

/// The furthest position at which a data directory's log was seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Sighting {
    pub(super) dir: DirId,
    pub(super) position: RaftLogPosition,
    /// An earlier process of the witness has seen it.
    pub(super) is_stored: bool,
    /// The other voters are a majority, so they can commit the member's removal.
    pub(super) is_replaceable: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LogVerdict {
    Intact,
    /// The log has gone back, and the member continues under a new directory identity.
    Replace,
    /// The log has lost a torn tail, or the other of two voters has every committed entry. In a new term the leader probes the
    /// log again.
    NewTerm,
    /// The log has gone back, and that is only reported.
    Report,
}

impl Sighting {
    /// Judges the log of `dir`, which ends at `end` now.
    pub(super) fn judge(&self, dir: DirId, end: LogEnd, has_dropped_tail: bool) -> LogVerdict {
        if dir != self.dir || !end.is_behind(self.position) {
            return LogVerdict::Intact;
        }
        // Disks that acknowledge a sync too early tear on all members at once, and a majority cannot be replaced.
        let is_torn = has_dropped_tail && end.vote == Some(self.position.leader);
        match (self.is_stored, self.is_replaceable && !is_torn) {
            (_, true) => LogVerdict::Replace,
            (true, false) => LogVerdict::Report,
            (false, false) => LogVerdict::NewTerm,
        }
    }
}

/// A committed entry that the leader's log does not have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LostEntry {
    pub(super) entry: LogId,
    /// The reporting member still has the entry. It takes no part, so that its disk keeps the entry.
    pub(super) is_kept: bool,
}

/// What a member says of its own log in a probe.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct MemberLogReport {
    /// The identities that it has given up, until it is a voter again.
    pub(super) former_dirs: Vec<DirId>,
    pub(super) rpc: String,
    pub(super) loss: Option<LostEntry>,
}

#[derive(Debug, Default)]
pub(crate) struct LogWitness {
    /// The cluster's feature level has sightings.
    pub(super) is_enabled: bool,
    voters: BTreeSet<u64>,
    seen: BTreeMap<u64, Sighting>,
    reports: BTreeMap<u64, (Instant, MemberLogReport)>,
    /// This coordinator's own finding.
    pub(super) loss: Option<LostEntry>,
    /// An entry that this coordinator knew to be committed, and that its log did not have at the start.
    pub(super) missing: Option<LogId>,
    /// [`LogVerdict::Report`] was logged.
    pub(super) has_reported: bool,
    /// The last entry that this coordinator's torn tail is known to have lost, and until when it waits for that entry.
    torn_entry: Option<(LogId, Instant)>,
    /// See [`Self::term_to_skip_to`]; 0 if this process has started without a log.
    unused_term: u64,
    /// The members that have sent a report to this process, and so their sighting of its log.
    heard: BTreeSet<u64>,
}

impl LogWitness {
    /// Records that a member's log has been durable at `position`.
    pub(crate) fn record(&mut self, id: u64, dir: DirId, position: RaftLogPosition) {
        if self.is_enabled {
            self.insert(id, dir, position, false);
        }
    }

    pub(super) fn insert(&mut self, id: u64, dir: DirId, position: RaftLogPosition, is_stored: bool) {
        let is_outdated = |known: &Sighting| known.dir == dir && known.position > position;
        if !self.seen.get(&id).is_some_and(is_outdated) {
            let sighting = Sighting {
                dir,
                position,
                is_stored,
                is_replaceable: false,
            };
            self.seen.insert(id, sighting);
        }
    }

    /// Forgets directories that are not members, so that a removed one is never told to join again.
    pub(super) fn set_members(&mut self, voters: BTreeSet<u64>, dir_of: impl Fn(u64) -> Option<DirId>) {
        self.voters = voters;
        self.seen.retain(|id, seen| dir_of(*id) == Some(seen.dir));
    }

    pub(super) fn sighting(&self, id: u64) -> Option<Sighting> {
        let others = self.voters.iter().filter(|voter| **voter != id).count();
        self.seen.get(&id).map(|seen| Sighting {
            is_replaceable: others > self.voters.len() / 2,
            ..*seen
        })
    }

    pub(super) fn sightings(&self) -> impl Iterator<Item = (u64, Sighting)> {
        self.seen.iter().map(|(id, seen)| (*id, *seen))
    }

    /// Whether a candidate that asks for a pre-vote in `next_term` was seen further by this process. Such a candidate has gone
    /// back and does not know it yet, or its request is outdated.
    pub(crate) fn has_seen_further(&self, id: u64, dir: DirId, next_term: u64, last: Option<LogId>) -> bool {
        self.seen.get(&id).is_some_and(|seen| {
            let vote = Some(LeaderId {
                term: next_term.saturating_sub(1),
                ..seen.position.leader
            });
            seen.dir == dir && !seen.is_stored && LogEnd { vote, last }.is_behind(seen.position)
        })
    }

    /// Records the term of the log with which this process has started.
    pub(super) fn record_start(&mut self, term: u64, random: u64) {
        let skipped = SKIPPED_TERMS.start + random % (SKIPPED_TERMS.end - SKIPPED_TERMS.start);
        self.unused_term = term.saturating_add(skipped);
    }

    /// The term to which candidate `id` must skip before it may win `next_term`.
    ///
    /// Until all voters have confirmed its log, that log may have gone back, and the candidate may have led the next terms
    /// before. Its new entries would then have the ids of lost ones, and the two histories would merge unnoticed.
    pub(crate) fn term_to_skip_to(&self, id: u64, next_term: u64) -> Option<u64> {
        let is_confirmed = self
            .voters
            .iter()
            .all(|voter| *voter == id || self.heard.contains(voter));
        (self.is_enabled && !is_confirmed && next_term <= self.unused_term).then_some(self.unused_term)
    }

    /// Records that this coordinator's log was seen with `entry`, and has lost it with a torn tail.
    pub(super) fn record_torn_entry(&mut self, entry: Option<LogId>, now: Instant) {
        self.torn_entry = self
            .torn_entry
            .max(entry.map(|entry| (entry, now + TORN_ENTRY_WAIT)));
    }

    /// Whether a candidate whose log ends at `last` would lose the entry of [`Self::record_torn_entry`].
    pub(crate) fn misses_torn_entry(&self, last: Option<LogId>, now: Instant) -> bool {
        self.torn_entry
            .is_some_and(|(entry, until)| now < until && last < Some(entry))
    }

    /// Returns whether the report differs from the member's last one.
    pub(super) fn record_report(&mut self, id: u64, report: MemberLogReport, now: Instant) -> bool {
        self.heard.insert(id);
        self.reports.retain(|_, (at, _)| now < *at + REPORT_LIFETIME);
        let is_new = self.reports.get(&id).is_none_or(|(_, last)| *last != report);
        self.reports.insert(id, (now, report));
        is_new
    }

    pub(super) fn reports(&self, now: Instant) -> impl Iterator<Item = (u64, &MemberLogReport)> {
        let current = self
            .reports
            .iter()
            .filter(move |(_, (at, _))| now < *at + REPORT_LIFETIME);
        current.map(|(id, (_, report))| (*id, report))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const DIR: DirId = DirId(7);
    const LEADER: LeaderId = LeaderId { term: 3, node_id: 1 };

    fn at(index: u64) -> RaftLogPosition {
        RaftLogPosition {
            leader: LEADER,
            entry: Some(LogId::new(LEADER, index)),
        }
    }

    fn witness(voters: u64, is_stored: bool) -> LogWitness {
        let mut witness = LogWitness::default();
        witness.insert(2, DIR, at(10), is_stored);
        witness.insert(2, DIR, at(8), false);
        witness.set_members((1..=voters).collect(), |_| Some(DIR));
        witness
    }

    #[test]
    fn a_log_that_is_behind_a_sighting_is_replaced_where_that_can_work() {
        for (voters, is_stored, has_dropped_tail, verdict) in [
            (3, false, false, LogVerdict::Replace),
            (3, false, true, LogVerdict::NewTerm),
            (3, true, false, LogVerdict::Replace),
            (3, true, true, LogVerdict::Report),
            (2, false, false, LogVerdict::NewTerm),
            (2, true, false, LogVerdict::Report),
        ] {
            let seen = witness(voters, is_stored).sighting(2).unwrap();
            let judge = |dir, index| {
                let end = LogEnd {
                    vote: Some(LEADER),
                    last: at(index).entry,
                };
                seen.judge(dir, end, has_dropped_tail)
            };
            assert_eq!(judge(DIR, 9), verdict, "{seen:?}");
            assert_eq!(judge(DIR, 10), LogVerdict::Intact);
            assert_eq!(judge(DirId(8), 9), LogVerdict::Intact);
        }
    }

    #[test]
    fn a_candidate_that_was_seen_further_gets_no_pre_vote() {
        let is_refused = |term, index| witness(3, false).has_seen_further(2, DIR, term, at(index).entry);
        assert!(is_refused(4, 9) && is_refused(3, 10));
        assert!(!is_refused(4, 10) && !is_refused(5, 9));
    }

    #[test]
    fn a_candidate_without_a_torn_entry_waits_for_a_while() {
        let (mut witness, now) = (LogWitness::default(), Instant::now());
        witness.record_torn_entry(at(10).entry, now);
        witness.record_torn_entry(at(8).entry, now);
        assert!(witness.misses_torn_entry(at(9).entry, now));
        assert!(!witness.misses_torn_entry(at(10).entry, now));
        assert!(!witness.misses_torn_entry(at(9).entry, now + TORN_ENTRY_WAIT));
    }

    #[test]
    fn a_restarted_candidate_skips_terms_until_all_voters_have_reported() {
        let mut witness = witness(3, false);
        witness.is_enabled = true;
        assert_eq!(witness.term_to_skip_to(1, 1), None);
        witness.record_start(3, 7);
        witness.record_report(2, MemberLogReport::default(), Instant::now());
        assert_eq!(witness.term_to_skip_to(1, 4), Some(110));
        assert_eq!(witness.term_to_skip_to(1, 111), None);
        witness.record_report(3, MemberLogReport::default(), Instant::now());
        assert_eq!(witness.term_to_skip_to(1, 4), None);
    }

    #[test]
    fn a_removed_directory_is_forgotten() {
        let mut witness = witness(3, false);
        witness.set_members(BTreeSet::from([1, 3]), |_| None);
        assert_eq!(witness.sighting(2), None);
    }
}
