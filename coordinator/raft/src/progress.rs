//! Measures a member's work: whether its commits advance, whether its log keeps up, and whom it serves. Pure: `work.rs` supplies
//! the observations, `handover.rs` compares the members, and `/health` reports them.

use std::time::Duration;
use tokio::time::Instant;

/// A member forgets whom it served as the leader once no caller has waited for this long. A handover is much shorter.
const CALM: Duration = Duration::from_secs(15);

/// The workers and ZooKeeper gateways that reach a coordinator.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CallerCounts {
    /// Those that it serves. `None` unless it has led for long enough that all could attach.
    pub attached: Option<u32>,
    /// Those that keep asking it for the leader.
    pub waiting: u32,
}

/// What a member reports of its work.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct WorkReport {
    /// It can count towards the next commit.
    pub(crate) is_ready: bool,
    /// The committed entries that it has not applied; 0 while it keeps up.
    pub(crate) entries_behind: u64,
    /// Of a leader: for how long entries have waited without any commit.
    pub(crate) commit_wait: Duration,
    /// Of a follower whose leader waits: how long a commit would take under this member, without that leader.
    pub(crate) trial_commit: Option<Duration>,
    /// The leader that it follows, but cannot call with a request of an entry's size.
    pub(crate) missed_leader: Option<u64>,
    /// The voters that respond to it, with itself and without the leader.
    pub(crate) reached_followers: u32,
    pub(crate) callers: CallerCounts,
    /// See [`ServedCallers`].
    pub(crate) attached_as_leader: Option<u32>,
    /// The other coordinators cannot forward requests to it.
    pub(crate) is_rest_closed: bool,
}

impl WorkReport {
    /// The most callers that this follower may serve in the place of a leader that serves `attached`. Attached callers ask no
    /// follower, so they count as reaching it until its own time as the leader has shown otherwise.
    pub(crate) fn callers_at_best(&self, attached: u32) -> u32 {
        let waiting = self.callers.waiting;
        let untried = attached.saturating_add(waiting);
        self.attached_as_leader
            .map_or(untried, |tried| tried.max(waiting).min(untried))
    }
}

/// The time for which a leader's entries have waited without any commit.
#[derive(Debug, Default)]
pub(crate) struct CommitWait(Option<(Option<u64>, Instant)>);

impl CommitWait {
    /// `last` is the leader's last entry, and `None` on a member that does not lead.
    pub(crate) fn observe(&mut self, now: Instant, last: Option<u64>, committed: Option<u64>) -> Duration {
        let unchanged = self.0.filter(|(index, _)| *index == committed);
        self.0 = (last > committed).then(|| unchanged.unwrap_or((committed, now)));
        self.0.map_or(Duration::ZERO, |(_, since)| now - since)
    }
}

/// Whether a follower keeps up with its leader. The lag is a time, because a few entries can be hundreds of megabytes.
#[derive(Debug, Default)]
pub(crate) struct CatchUp {
    /// A committed entry that is not applied yet, and since when that is known.
    awaited: Option<(u64, Instant)>,
    keeps_up: bool,
}

impl CatchUp {
    /// Whether the member applies a committed entry within `lag_max`. A member that has just started, or has had no leader,
    /// must show that first. `committed` is `None` without a leader.
    pub(crate) fn observe(
        &mut self,
        now: Instant,
        committed: Option<u64>,
        applied: u64,
        lag_max: Duration,
    ) -> bool {
        let Some(committed) = committed else {
            *self = Self::default();
            return false;
        };
        if let Some((index, since)) = self.awaited {
            let is_in_time = now <= since + lag_max;
            if applied >= index {
                self.awaited = None;
                self.keeps_up = is_in_time;
            } else {
                self.keeps_up &= is_in_time;
            }
        }
        if applied >= committed {
            self.keeps_up = true;
        } else {
            self.awaited.get_or_insert((committed, now));
        }
        self.keeps_up
    }
}

/// How many callers a member served as the leader while others waited at a follower. It keeps the number for as long as callers
/// wait anywhere, so a lasting partition makes each member try at most once in vain.
#[derive(Debug, Default)]
pub(crate) struct ServedCallers {
    attached: Option<u32>,
    last_wait: Option<Instant>,
}

impl ServedCallers {
    pub(crate) fn observe(
        &mut self,
        now: Instant,
        attached: Option<u32>,
        do_callers_wait: bool,
    ) -> Option<u32> {
        if do_callers_wait {
            self.last_wait = Some(now);
            self.attached = attached.or(self.attached);
        } else if self.last_wait.is_some_and(|at| now > at + CALM) {
            *self = Self::default();
        }
        self.attached
    }
}

/// The time in which a majority of `voters` stores an entry, from the times of those that can.
pub(crate) fn majority_time(mut times: Vec<Duration>, voters: usize) -> Option<Duration> {
    debug_assert!(times.len() <= voters, "only voters count");
    times.sort_unstable();
    times.get(voters / 2).copied()
}

/// How many more of `voters` may fail. `ready` of them count towards the next commit, and the best follower reaches
/// `reached_followers`, from which a successor needs a majority.
pub(crate) fn failures_tolerated(voters: usize, ready: usize, reached_followers: usize) -> usize {
    debug_assert!(ready <= voters, "only voters count");
    ready.min(reached_followers + 1).saturating_sub(voters / 2 + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    #[test]
    fn a_commit_waits_only_while_entries_are_pending_and_none_commits() {
        let (mut wait, start) = (CommitWait::default(), Instant::now());
        let steps = [
            (Some(5), 5, 0),
            (Some(6), 5, 0),
            (Some(9), 5, 1),
            (Some(9), 5, 2),
            (Some(9), 6, 0),
            (None, 6, 0),
        ];
        for (second, (last, committed, expected)) in (0..).zip(steps) {
            let found = wait.observe(start + seconds(second), last, Some(committed));
            assert_eq!(found, seconds(expected), "at {second} s");
        }
    }

    #[test]
    fn a_member_is_behind_until_it_applies_an_entry_in_time() {
        let (mut catch_up, start) = (CatchUp::default(), Instant::now());
        for (second, committed, applied, expected) in [
            (0, Some(400), 3, false),
            (1, Some(400), 399, false),
            // It has what was committed at its start, and lacks what was committed since.
            (30, Some(450), 400, false),
            (31, Some(460), 455, true),
            (32, Some(470), 455, true),
            (34, Some(470), 455, false),
            (40, Some(470), 470, true),
            (41, None, 470, false),
            (42, Some(900), 470, false),
        ] {
            let found = catch_up.observe(start + seconds(second), committed, applied, seconds(2));
            assert_eq!(found, expected, "at {second} s");
        }
    }

    #[test]
    fn the_served_callers_are_kept_until_none_has_waited_for_a_while() {
        let (mut served, start) = (ServedCallers::default(), Instant::now());
        for (second, attached, do_callers_wait, expected) in [
            (0, Some(3), false, None),
            (1, Some(2), true, Some(2)),
            (5, None, false, Some(2)),
            (900, None, true, Some(2)),
            (916, None, false, None),
        ] {
            let found = served.observe(start + seconds(second), attached, do_callers_wait);
            assert_eq!(found, expected, "at {second} s");
        }
    }

    #[test]
    fn a_trial_commit_needs_a_majority() {
        assert_eq!(majority_time(vec![seconds(9), seconds(1)], 3), Some(seconds(9)));
        assert_eq!(majority_time(vec![seconds(1)], 2), None);
        assert_eq!(majority_time(vec![seconds(1), seconds(2)], 5), None);
    }

    #[test]
    fn tolerated_failures_follow_the_ready_voters_and_the_links_between_followers() {
        for (voters, ready, reached_followers, expected) in [
            (1, 1, 0, 0),
            (2, 2, 1, 0),
            (3, 3, 2, 1),
            (3, 2, 2, 0),
            (3, 3, 1, 0),
            (3, 1, 0, 0),
            (4, 4, 3, 1),
            (5, 5, 4, 2),
            (5, 4, 3, 1),
        ] {
            let found = failures_tolerated(voters, ready, reached_followers);
            assert_eq!(found, expected, "{ready} of {voters}");
        }
    }
}
