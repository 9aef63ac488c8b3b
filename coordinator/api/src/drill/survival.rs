//! Whether the cluster and all its jobs survive a fault now. Pure.

use crate::view::ClusterSnapshot;
use holdfast_common::NodeId;
use holdfast_common::clock::millis;
use holdfast_common::config::Configuration;
use holdfast_coordinator::leader::restart::{RestartDecision, RestartStrategy};
use holdfast_machine::state::Job;
use holdfast_rest::model::{ClusterInfo, FaultEffect, FaultProcess, FaultRequest, WorkerInfo};
use holdfast_runtime::faults::DURATION_MAX;
use std::collections::BTreeSet;

/// Why no cluster accepts a request.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum InvalidFault {
    #[error("the fault has no victim")]
    NoVictim,
    #[error("{0} is named twice; a process has one fault at a time")]
    Repeated(FaultProcess),
    #[error("invalid duration-ms {0}: a fault other than an exit lasts from 1 to {max} ms", max = millis(DURATION_MAX))]
    Duration(u64),
    #[error("coordinator {0} has no link to itself")]
    OwnLink(u64),
}

/// Why the leader refuses a fault at this moment.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum FaultRefusal {
    #[error("{0} is not part of the cluster, or does not respond")]
    Absent(FaultProcess),
    #[error("a worker has no link to coordinator {0}, which is not the leader")]
    NotLeader(u64),
    #[error(
        "the cluster would lose its quorum: it tolerates the failure of {tolerated} more coordinators now, and the fault \
         counts as {failing}"
    )]
    Quorum { failing: usize, tolerated: usize },
    #[error("the victim's tasks need {needed} slots, and the other workers have {free} free; add a worker")]
    Slots { needed: u32, free: u32 },
    #[error("job '{job}' would fail instead of restarting: {reason}")]
    NoRestart { job: String, reason: String },
}

pub(super) fn validate(request: &FaultRequest) -> Result<(), InvalidFault> {
    let mut named = BTreeSet::new();
    for victim in &request.victims {
        if !named.insert(&victim.process) {
            return Err(InvalidFault::Repeated(victim.process.clone()));
        }
        let shortest_ms = u64::from(victim.effect != FaultEffect::Exit);
        if !(shortest_ms..=millis(DURATION_MAX)).contains(&request.duration_ms) {
            return Err(InvalidFault::Duration(request.duration_ms));
        }
        if let (FaultProcess::Coordinator(id), FaultEffect::Cut(peer)) = (&victim.process, victim.effect)
            && *id == peer
        {
            return Err(InvalidFault::OwnLink(peer));
        }
    }
    match named.is_empty() {
        true => Err(InvalidFault::NoVictim),
        false => Ok(()),
    }
}

/// Corrects the leader's view by a fresh probe. Heartbeats show a failure only after a while.
pub(super) fn count_as_failed(view: &mut ClusterInfo, unreachable: &[NodeId]) {
    for member in view
        .coordinators
        .iter_mut()
        .filter(|member| unreachable.contains(&NodeId(member.id)))
    {
        member.responding = Some(false);
        if member.ready.replace(false) == Some(true) {
            view.failures_tolerated = view
                .failures_tolerated
                .map(|tolerated| tolerated.saturating_sub(1));
        }
    }
}

/// `view` is the leader's own. A worker counts as lost under every fault, because the leader may move its jobs.
pub(super) fn check(
    request: &FaultRequest,
    view: &ClusterInfo,
    cluster_snapshot: ClusterSnapshot<'_>,
) -> Result<(), FaultRefusal> {
    let require_member = |id: u64| {
        let responds = view
            .coordinators
            .iter()
            .any(|member| member.id == id && member.responding != Some(false));
        responds
            .then_some(())
            .ok_or(FaultRefusal::Absent(FaultProcess::Coordinator(id)))
    };
    // A coordinator as its id twice, or a link as its two ends: the cluster can go on without either end.
    let mut failing = BTreeSet::new();
    let mut lost_workers = Vec::new();
    for victim in &request.victims {
        match (&victim.process, victim.effect) {
            (&FaultProcess::Coordinator(id), effect) => {
                let peer = if let FaultEffect::Cut(peer) = effect {
                    peer
                } else {
                    id
                };
                require_member(id)?;
                require_member(peer)?;
                failing.insert((id.min(peer), id.max(peer)));
            }
            (FaultProcess::Worker(_), FaultEffect::Cut(peer)) if view.leader != Some(peer) => {
                return Err(FaultRefusal::NotLeader(peer));
            }
            (FaultProcess::Worker(name), _) => {
                let worker = attached(view).find(|worker| worker.resource_id == *name);
                lost_workers.push(worker.ok_or_else(|| FaultRefusal::Absent(victim.process.clone()))?);
            }
        }
    }
    let tolerated = view.failures_tolerated.unwrap_or(0);
    if failing.len() > tolerated {
        return Err(FaultRefusal::Quorum {
            failing: failing.len(),
            tolerated,
        });
    }
    check_workers(&lost_workers, view, cluster_snapshot)
}

fn attached(view: &ClusterInfo) -> impl Iterator<Item = &WorkerInfo> {
    view.workers.iter().filter(|worker| worker.attached == Some(true))
}

fn check_workers(
    lost: &[&WorkerInfo],
    view: &ClusterInfo,
    cluster_snapshot: ClusterSnapshot<'_>,
) -> Result<(), FaultRefusal> {
    let state = cluster_snapshot.state;
    let is_lost = |name: &str| lost.iter().any(|worker| worker.resource_id == name);
    let is_usable = |name: &str| !is_lost(name) && !state.blocks.contains_key(name);
    let used: u32 = lost
        .iter()
        .map(|worker| worker.slots.saturating_sub(worker.free_slots))
        .sum();
    // A reactive job takes all slots, and scales down to its lower bound instead of waiting for others.
    let dispensable = |job: &Job| {
        let slots = || job.attempt.iter().flat_map(|attempt| &attempt.assignment);
        let on_victims = slots().filter(|slot| is_lost(&slot.resource_id)).count() as u32;
        let above = |lower: u32| (slots().count() as u32).saturating_sub(lower);
        job.parallelism_bounds()
            .map_or(0, |bounds| on_victims.min(above(bounds.lower)))
    };
    let active = || state.jobs.values().filter(|job| !job.status.is_terminal());
    let needed = used.saturating_sub(active().map(|job| dispensable(job)).sum());
    let free = attached(view)
        .filter(|worker| is_usable(&worker.resource_id))
        .map(|worker| worker.free_slots)
        .sum();
    if needed > free {
        return Err(FaultRefusal::Slots { needed, free });
    }
    for job in active() {
        let mut slots = job.attempt.iter().flat_map(|attempt| &attempt.assignment);
        if slots.any(|slot| is_lost(&slot.resource_id))
            && let Some(reason) = why_no_restart(job, cluster_snapshot.now_ms)
        {
            return Err(FaultRefusal::NoRestart {
                job: job.name.clone(),
                reason,
            });
        }
    }
    Ok(())
}

/// Why the job's restart strategy would not allow one more failure.
fn why_no_restart(job: &Job, now_ms: u64) -> Option<String> {
    let strategy =
        Configuration::from_pairs(&job.settings).and_then(|settings| RestartStrategy::from_config(&settings));
    let earlier = Vec::from_iter(job.failure_times_ms.iter().copied());
    let failures = job.failures_evicted + earlier.len() as u64 + 1;
    match strategy.map(|strategy| strategy.decide(&earlier, failures, now_ms, 0)) {
        Ok(RestartDecision::RestartAt(_)) => None,
        Ok(RestartDecision::GiveUp(reason)) => Some(reason),
        Err(error) => Some(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::view::cluster::{RaftView, cluster};
    use crate::view::fixture;
    use FaultEffect::{Cut, Exit, Silence};
    use FaultProcess::Coordinator;
    use holdfast_machine::blocklist::{BlockKind, WorkerBlock};
    use holdfast_machine::state::State;
    use holdfast_rest::model::{CoordinatorInfo, FaultVictim};
    use std::sync::Arc;

    fn worker(name: &str) -> FaultProcess {
        FaultProcess::Worker(name.to_owned())
    }

    fn request(victims: &[(FaultProcess, FaultEffect)], duration_ms: u64) -> FaultRequest {
        let victims = victims
            .iter()
            .cloned()
            .map(|(process, effect)| FaultVictim { process, effect });
        FaultRequest {
            victims: victims.collect(),
            duration_ms,
        }
    }

    /// Decides for three coordinators under leader 1, a job on both slots of `worker-1`, and an idle `worker-2`.
    fn decide(
        victims: &[(FaultProcess, FaultEffect)],
        change: impl Fn(&mut ClusterInfo, &mut State),
    ) -> Result<(), FaultRefusal> {
        let (mut state, live) = fixture::running();
        let member = |id| CoordinatorInfo {
            id,
            ..CoordinatorInfo::default()
        };
        let raft = RaftView {
            leader: Some(1),
            coordinators: (1..=3).map(member).collect(),
            ..RaftView::default()
        };
        let mut view = cluster(
            ClusterSnapshot {
                state: &state,
                live: &live,
                now_ms: 0,
            },
            raft,
            "",
        );
        view.failures_tolerated = Some(1);
        let idle = WorkerInfo {
            resource_id: "worker-2".to_owned(),
            free_slots: 2,
            ..view.workers[0].clone()
        };
        view.workers.push(idle);
        change(&mut view, &mut state);
        check(
            &request(victims, 1),
            &view,
            ClusterSnapshot {
                state: &state,
                live: &live,
                now_ms: 20_000,
            },
        )
    }

    #[test]
    fn a_fault_must_leave_a_quorum() {
        let quorum = |failing, tolerated| Err(FaultRefusal::Quorum { failing, tolerated });
        let link = [(Coordinator(1), Cut(2)), (Coordinator(2), Cut(1))];
        for (victims, tolerated, expected) in [
            (&[(Coordinator(1), Exit)][..], 1, Ok(())),
            (&[(Coordinator(2), Silence)], 0, quorum(1, 0)),
            (
                &[(Coordinator(1), Exit), (Coordinator(2), Silence)],
                1,
                quorum(2, 1),
            ),
            (&link, 1, Ok(())),
            (&link, 0, quorum(1, 0)),
            (
                &[(Coordinator(1), Cut(2)), (Coordinator(3), Cut(1))],
                1,
                quorum(2, 1),
            ),
            (&[(worker("worker-1"), Exit)], 0, Ok(())),
            (
                &[(Coordinator(1), Cut(4))],
                1,
                Err(FaultRefusal::Absent(Coordinator(4))),
            ),
            (
                &[(worker("worker-1"), Cut(2))],
                1,
                Err(FaultRefusal::NotLeader(2)),
            ),
        ] {
            let decision = decide(victims, |view, _| view.failures_tolerated = Some(tolerated));
            assert_eq!(decision, expected, "{victims:?}");
        }
    }

    #[test]
    fn a_coordinator_that_has_just_failed_counts() {
        let just_failed = |view: &mut ClusterInfo, _: &mut State| {
            view.coordinators[2].ready = Some(true);
            count_as_failed(view, &[NodeId(3)]);
        };
        let quorum = FaultRefusal::Quorum {
            failing: 1,
            tolerated: 0,
        };
        assert_eq!(decide(&[(Coordinator(2), Exit)], just_failed), Err(quorum));
        assert_eq!(
            decide(&[(Coordinator(3), Exit)], just_failed),
            Err(FaultRefusal::Absent(Coordinator(3)))
        );
    }

    #[test]
    fn a_workers_tasks_need_free_slots_on_usable_workers() {
        let victim = [(worker("worker-1"), Silence)];
        let slots = |free| Err(FaultRefusal::Slots { needed: 2, free });
        assert_eq!(decide(&victim, |_, _| {}), Ok(()));
        assert_eq!(
            decide(&victim, |view, _| view.workers[1].free_slots = 1),
            slots(1)
        );
        assert_eq!(
            decide(&victim, |view, _| view.workers[1].attached = Some(false)),
            slots(0)
        );
        assert_eq!(
            decide(&[victim[0].clone(), (worker("worker-2"), Exit)], |_, _| {}),
            slots(0)
        );
        let block = WorkerBlock {
            resource_id: "worker-2".to_owned(),
            incarnation: None,
            kind: BlockKind::Manual,
            cause: String::new(),
            since_ms: 0,
            until_ms: u64::MAX,
        };
        let blocked = decide(&victim, |_, state| {
            drop(state.blocks.insert("worker-2".to_owned(), block.clone()))
        });
        assert_eq!(blocked, slots(0));
        assert_eq!(
            decide(&[(worker("typo"), Exit)], |_, _| {}),
            Err(FaultRefusal::Absent(worker("typo")))
        );
    }

    #[test]
    fn a_reactive_job_needs_only_the_slots_of_its_lower_bound() {
        let with_free_slots = |free| {
            decide(&[(worker("worker-1"), Silence)], |view, state| {
                view.workers[1].free_slots = free;
                let job = Arc::make_mut(state.jobs.values_mut().next().unwrap());
                job.settings
                    .insert("scheduler-mode".to_owned(), "reactive".to_owned());
            })
        };
        assert_eq!(with_free_slots(1), Ok(()));
        assert_eq!(
            with_free_slots(0),
            Err(FaultRefusal::Slots { needed: 1, free: 0 })
        );
    }

    #[test]
    fn no_job_on_the_worker_may_be_out_of_restarts() {
        let without_restarts = |_: &mut ClusterInfo, state: &mut State| {
            let job = Arc::make_mut(state.jobs.values_mut().next().unwrap());
            job.settings
                .insert("restart-strategy.type".to_owned(), "none".to_owned());
        };
        let refusal = decide(&[(worker("worker-1"), Exit)], without_restarts).unwrap_err();
        assert!(matches!(refusal, FaultRefusal::NoRestart { .. }), "{refusal}");
        assert_eq!(decide(&[(worker("worker-2"), Exit)], without_restarts), Ok(()));
    }

    #[test]
    fn a_request_names_each_victim_once_and_has_a_bounded_duration() {
        let silent = [(Coordinator(1), Silence)];
        for (victims, duration_ms, expected) in [
            (&silent[..], 120_000, Ok(())),
            (&[(Coordinator(1), Exit)], 0, Ok(())),
            (&silent, 0, Err(InvalidFault::Duration(0))),
            (&silent, u64::MAX, Err(InvalidFault::Duration(u64::MAX))),
            (&[], 1, Err(InvalidFault::NoVictim)),
            (&[(Coordinator(1), Cut(1))], 1, Err(InvalidFault::OwnLink(1))),
            (
                &[(worker("w"), Exit), (worker("w"), Silence)],
                1,
                Err(InvalidFault::Repeated(worker("w"))),
            ),
        ] {
            assert_eq!(validate(&request(victims, duration_ms)), expected, "{victims:?}");
        }
    }
}
