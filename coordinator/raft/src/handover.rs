//! Decides when a leader hands over because another coordinator can do its work. Pure: `monitor.rs` acts on the decision.
//!
//! Every comparison is between members, so a fault that all of them share moves nothing (ADR 0076).

use crate::health::{HealthHistory, Resource};
use crate::progress::WorkReport;
use holdfast_common::backoff::Backoff;
use std::cmp::Reverse;
use std::time::Duration;
use tokio::time::Instant;

/// Between two handovers of one coordinator for faults that ended in between. A leader's own load can cause such faults, and
/// would cause them on each successor. The first [`PROMPT_REPEATS`] do not wait, because a machine's fault may come and go.
const REPEAT_BACKOFF: Backoff = Backoff::from_millis(30_000, 3_600_000);
const PROMPT_REPEATS: u32 = 3;
/// The backoff starts again after twice its pause and this time without a handover.
const QUIET: Duration = Duration::from_secs(60);

/// The part of a leader's work that a follower does better.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HandoverCause {
    Waits(Resource),
    /// Serving workers and ZooKeeper gateways.
    Callers,
    /// Serving the followers, which pass on their clients' requests.
    Followers,
    /// Serving REST to other machines.
    Rest,
}

/// The most harmful first.
const CAUSES: [HandoverCause; 7] = [
    HandoverCause::Waits(Resource::Quorum),
    HandoverCause::Waits(Resource::EventLoop),
    HandoverCause::Followers,
    HandoverCause::Callers,
    HandoverCause::Waits(Resource::Storage),
    HandoverCause::Rest,
    HandoverCause::Waits(Resource::Disk),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Handover {
    pub(crate) to: u64,
    pub(crate) cause: HandoverCause,
    /// For how long the leader has waited; zero if the cause is not a resource.
    pub(crate) delay: Duration,
}

/// The members as the leader sees them.
pub(crate) struct HandoverCandidates<'a> {
    pub(crate) leader: u64,
    pub(crate) voters: &'a [u64],
    /// The voters that are caught up, the best first.
    pub(crate) targets: &'a [u64],
}

#[derive(Debug, Clone, Copy)]
struct LastHandover {
    cause: HandoverCause,
    at: Instant,
    repeats: u32,
}

#[derive(Debug, Default)]
pub(crate) struct Handovers(Vec<LastHandover>);

impl Handovers {
    /// The handover that is due now, which then counts as done.
    pub(crate) fn decide(
        &mut self,
        now: Instant,
        health: &HealthHistory,
        candidates: &HandoverCandidates<'_>,
    ) -> Option<Handover> {
        CAUSES
            .into_iter()
            .filter_map(|cause| wanted(cause, health, candidates))
            .find(|handover| self.admit(now, handover))
    }

    fn admit(&mut self, now: Instant, handover: &Handover) -> bool {
        let cause = handover.cause;
        // Followers write the same log, so the leader's load cannot slow its disk alone.
        if cause == HandoverCause::Waits(Resource::Disk) {
            return true;
        }
        let Some(last) = self.0.iter_mut().find(|last| last.cause == cause) else {
            self.0.push(LastHandover {
                cause,
                at: now,
                repeats: 0,
            });
            return true;
        };
        let since = now - last.at;
        // The same fault lasts: the transfer has failed, or this coordinator has won an election since.
        if handover.delay >= since {
            return true;
        }
        let pause = last
            .repeats
            .checked_sub(PROMPT_REPEATS)
            .map_or(Duration::ZERO, |waits| REPEAT_BACKOFF.delay(waits));
        if since < pause {
            return false;
        }
        last.repeats = if since < 2 * pause + QUIET {
            last.repeats + 1
        } else {
            0
        };
        last.at = now;
        true
    }
}

fn wanted(
    cause: HandoverCause,
    health: &HealthHistory,
    candidates: &HandoverCandidates<'_>,
) -> Option<Handover> {
    let is_better = |id: &u64| does_better(cause, health, *id, candidates.leader);
    let is_majority_better =
        candidates.voters.iter().copied().filter(is_better).count() > candidates.voters.len() / 2;
    let possible = match cause {
        // Every commit would wait for a slow disk under any leader, and a link that one follower lacks fails in both directions.
        HandoverCause::Waits(Resource::Disk) | HandoverCause::Followers if !is_majority_better => {
            return None;
        }
        // No follower has the entries that wait.
        HandoverCause::Waits(Resource::Quorum) => candidates.voters,
        _ => candidates.targets,
    };
    let able = possible.iter().copied().filter(is_better);
    let mut able = able.filter(|id| *id != candidates.leader && is_fit(cause, health, *id, candidates));
    let to = match cause {
        HandoverCause::Callers => {
            able.min_by_key(|id| Reverse(newest_work(health, *id).map(|work| work.callers.waiting)))
        }
        _ => able.next(),
    }?;
    let delay = match cause {
        HandoverCause::Waits(resource) => health.delay(resource, candidates.leader)?,
        HandoverCause::Callers | HandoverCause::Followers | HandoverCause::Rest => Duration::ZERO,
    };
    Some(Handover { to, cause, delay })
}

fn newest_work(health: &HealthHistory, id: u64) -> Option<WorkReport> {
    health.lasting_work(id)?.first().copied()
}

/// Whether `other` has done this part of the work better than `leader` in all samples that decide a transfer.
fn does_better(cause: HandoverCause, health: &HealthHistory, other: u64, leader: u64) -> bool {
    let lasts = |holds: &dyn Fn(&WorkReport, &WorkReport) -> bool| {
        let both = health.lasting_work(other).zip(health.lasting_work(leader));
        both.is_some_and(|(others, leaders)| {
            others
                .iter()
                .zip(&leaders)
                .all(|(other, leader)| holds(other, leader))
        })
    };
    match cause {
        HandoverCause::Waits(resource) => health.is_much_faster(resource, other, leader),
        HandoverCause::Callers => lasts(&serves_more),
        HandoverCause::Followers => lasts(&|other, _| other.missed_leader == Some(leader)),
        HandoverCause::Rest => lasts(&|other, leader| leader.is_rest_closed && !other.is_rest_closed),
    }
}

fn serves_more(other: &WorkReport, leader: &WorkReport) -> bool {
    let attached = leader.callers.attached;
    attached.is_some_and(|attached| other.callers_at_best(attached) > attached)
}

/// Whether nothing is known that would make a successor hand over in turn, for a cause that is as harmful.
fn is_fit(
    cause: HandoverCause,
    health: &HealthHistory,
    id: u64,
    candidates: &HandoverCandidates<'_>,
) -> bool {
    let Some((other, leader)) = newest_work(health, id).zip(newest_work(health, candidates.leader)) else {
        return health.can_lead(id);
    };
    let reached = other.reached_followers as usize + usize::from(other.missed_leader.is_none());
    // Without these, two faults would move the leadership back and forth.
    let attached = leader.callers.attached.zip(other.attached_as_leader);
    let serves_fewer = attached.is_some_and(|(attached, tried)| tried.max(other.callers.waiting) < attached);
    let is_worse = serves_fewer || (other.is_rest_closed && !leader.is_rest_closed);
    let is_minor = matches!(cause, HandoverCause::Waits(Resource::Disk) | HandoverCause::Rest);
    health.can_lead(id) && reached > candidates.voters.len() / 2 && !(is_minor && is_worse)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::{Report, SAMPLE_INTERVAL, Sample, StorageProbe};
    use crate::progress::{CallerCounts, ServedCallers};
    use proptest::prelude::*;

    /// What a member reports, by the time since its fault began.
    type Member = fn(Duration) -> Report;

    fn storage(delay: Duration, works: bool) -> Report {
        Report {
            storage: Some(StorageProbe { delay, works }),
            ..Report::default()
        }
    }

    fn idle(_: Duration) -> Report {
        Report::default()
    }

    fn writes(_: Duration) -> Report {
        storage(Duration::from_millis(40), true)
    }

    fn cannot_write(since: Duration) -> Report {
        storage(since, false)
    }

    fn has_just_begun_to_probe(_: Duration) -> Report {
        storage(Duration::from_millis(1), false)
    }

    fn stalled(since: Duration) -> Report {
        Report {
            since_step: since,
            ..Report::default()
        }
    }

    fn busy(since: Duration) -> Report {
        stalled(Duration::from_secs(since.as_secs() % 5))
    }

    fn slow_disk(since: Duration) -> Report {
        Report {
            sync: Duration::from_millis(400),
            ..writes(since)
        }
    }

    /// The report of a member that reaches the others, after a change.
    fn working(change: impl FnOnce(&mut WorkReport)) -> Report {
        let mut work = WorkReport {
            reached_followers: 2,
            ..WorkReport::default()
        };
        change(&mut work);
        Report {
            work: Some(work),
            ..Report::default()
        }
    }

    fn connected(_: Duration) -> Report {
        working(|_| {})
    }

    fn commits_nothing(since: Duration) -> Report {
        working(|work| work.commit_wait = since)
    }

    fn would_commit(_: Duration) -> Report {
        working(|work| work.trial_commit = Some(Duration::from_millis(10)))
    }

    /// Samples members 1 to 3 from `start` on, for at most ten minutes, until leader 1 hands over.
    fn first_handover(
        handovers: &mut Handovers,
        start: Instant,
        members: [Member; 3],
    ) -> Option<(Duration, Handover)> {
        let mut health = HealthHistory::default();
        let candidates = HandoverCandidates {
            leader: 1,
            voters: &[1, 2, 3],
            targets: &[2, 3],
        };
        (0..1200).find_map(|round: u32| {
            let since = SAMPLE_INTERVAL * round;
            for (id, member) in (1..).zip(members) {
                let sample = Sample {
                    at: start + since,
                    round_trip: Duration::ZERO,
                    report: member(since),
                };
                health.add(id, sample);
            }
            Some((since, handovers.decide(start + since, &health, &candidates)?))
        })
    }

    #[test]
    fn a_leader_hands_over_within_seconds_and_only_to_a_member_that_can_do_its_work() {
        use Resource::{Disk, EventLoop, Quorum, Storage};
        let check = |members: [Member; 3], expected: Option<(Resource, u64)>| {
            let found = first_handover(&mut Handovers::default(), Instant::now(), members);
            assert!(
                found.is_none_or(|(after, _)| after <= Duration::from_secs(6)),
                "{found:?}"
            );
            let found = found.map(|(_, handover)| (handover.cause, handover.to));
            let expected = expected.map(|(resource, to)| (HandoverCause::Waits(resource), to));
            assert_eq!(found, expected, "{:?}", members.map(|member| member(QUIET)));
        };
        check([cannot_write, writes, writes], Some((Storage, 2)));
        check([cannot_write, cannot_write, writes], Some((Storage, 3)));
        check([cannot_write, cannot_write, slow_disk], Some((Storage, 3)));
        check([cannot_write, cannot_write, cannot_write], None);
        // A member that has not probed yet is not a target.
        check([cannot_write, idle, has_just_begun_to_probe], None);
        check([stalled, idle, idle], Some((EventLoop, 2)));
        check([stalled, cannot_write, idle], Some((EventLoop, 3)));
        check([stalled, stalled, stalled], None);
        check([busy, idle, idle], None);
        check([slow_disk, idle, idle], Some((Disk, 2)));
        check([slow_disk, slow_disk, idle], None);
        check([commits_nothing, connected, would_commit], Some((Quorum, 3)));
        check([commits_nothing, connected, connected], None);
        check([connected, would_commit, would_commit], None);
    }

    #[test]
    fn a_leader_that_most_followers_cannot_call_hands_over() {
        let cause = |members: [Member; 3]| {
            let found = first_handover(&mut Handovers::default(), Instant::now(), members);
            found.map(|(_, handover)| handover.cause)
        };
        let misses_1: Member = |_| working(|work| work.missed_leader = Some(1));
        let missed_predecessor: Member = |_| working(|work| work.missed_leader = Some(4));
        assert_eq!(
            cause([connected, misses_1, misses_1]),
            Some(HandoverCause::Followers)
        );
        assert_eq!(cause([connected, misses_1, connected]), None);
        assert_eq!(cause([connected, missed_predecessor, missed_predecessor]), None);
    }

    #[test]
    fn a_closed_rest_port_is_left_and_not_returned_to() {
        let target = |members: [Member; 3]| {
            let found = first_handover(&mut Handovers::default(), Instant::now(), members);
            found.map(|(_, handover)| handover.to)
        };
        let closed: Member = |_| working(|work| work.is_rest_closed = true);
        let slow: Member = |since| Report {
            sync: Duration::from_millis(400),
            ..connected(since)
        };
        assert_eq!(target([closed, closed, connected]), Some(3));
        assert_eq!(target([closed, closed, closed]), None);
        assert_eq!(target([slow, closed, connected]), Some(3));
        assert_eq!(target([slow, closed, closed]), None);
    }

    /// Runs three members for five minutes, and returns their leaders in order. `reaches` has the members of each worker.
    fn leaders_under_partition(reaches: &[[bool; 3]]) -> Vec<usize> {
        let count = |holds: &dyn Fn(&[bool; 3]) -> bool| {
            reaches.iter().map(|worker| u32::from(holds(worker))).sum::<u32>()
        };
        let mut members: [(Handovers, ServedCallers); 3] = Default::default();
        let (mut health, start) = (HealthHistory::default(), Instant::now());
        let (mut leaders, mut leader) = (vec![0], 0);
        for round in 0..600 {
            let now = start + SAMPLE_INTERVAL * round;
            let waiting = |at: usize| count(&|worker| worker[at] && !worker[leader]);
            for (at, (_, served)) in members.iter_mut().enumerate() {
                let attached = (at == leader).then(|| count(&|worker| worker[leader]));
                let attached_as_leader = served.observe(now, attached, (0..3).any(|at| waiting(at) > 0));
                let report = working(|work| {
                    work.callers = CallerCounts {
                        attached,
                        waiting: waiting(at),
                    };
                    work.attached_as_leader = attached_as_leader;
                });
                health.add(
                    at as u64,
                    Sample {
                        at: now,
                        round_trip: Duration::ZERO,
                        report,
                    },
                );
            }
            let targets: Vec<u64> = (0..3).filter(|id| *id != leader as u64).collect();
            let candidates = HandoverCandidates {
                leader: leader as u64,
                voters: &[0, 1, 2],
                targets: &targets,
            };
            if let Some(handover) = members[leader].0.decide(now, &health, &candidates) {
                leader = handover.to as usize;
                leaders.push(leader);
            }
        }
        leaders
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn the_leadership_settles_at_the_member_that_most_workers_reach(reaches: Vec<[bool; 3]>, count in 0..6_usize) {
            let reaches = &reaches[..count.min(reaches.len())];
            let served = |at: usize| reaches.iter().filter(|worker| worker[at]).count();
            let leaders = leaders_under_partition(reaches);
            prop_assert!(leaders.len() <= 5, "{leaders:?}");
            prop_assert_eq!(leaders.last().copied().map(served), (0..3).map(served).max());
        }
    }

    #[test]
    fn a_slow_disk_is_not_left_for_a_member_without_storage() {
        let lost: Member = |since| cannot_write(since + QUIET);
        let found = first_handover(&mut Handovers::default(), Instant::now(), [slow_disk, lost, lost]);
        assert_eq!(found, None);
    }

    #[test]
    fn faults_that_come_back_with_the_leadership_back_off_and_a_lasting_one_does_not() {
        let mut handovers = Handovers::default();
        let mut now = Instant::now();
        let mut seconds_after = |rest_s: u64, leader: Member| {
            now += Duration::from_secs(rest_s);
            let (after, _) = first_handover(&mut handovers, now, [leader, idle, idle])?;
            now += after;
            Some(after.as_secs())
        };
        let repeated = [0, 10, 10, 10, 10, 10, 10, 3600].map(|rest_s| seconds_after(rest_s, stalled));
        assert_eq!(repeated, [5, 5, 5, 5, 20, 50, 110, 5].map(Some));
        assert_eq!(seconds_after(10, |since| stalled(since + QUIET)), Some(2));
    }
}
