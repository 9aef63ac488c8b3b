//! The problem of workers that have died, and that nothing has restarted or replaced.
//!
//! The cluster has no configured size, so the failover timeline shows what is missing. A replacement may have another name, as
//! on Kubernetes and YARN.

use super::ClusterSnapshot;
use crate::process_problems::first_names;
use holdfast_common::clock::UnixMillis;
use holdfast_coordinator::timeline::TimelineEvent;
use holdfast_proto::command::FailoverKind;
use holdfast_rest::model::ProblemInfo;

/// A loss in the night is still reported in the morning, and a cluster that is meant to stay smaller becomes healthy again.
const LOST_MS: u64 = 24 * 3_600_000;

/// One process of a worker.
#[derive(Debug)]
struct WorkerLife {
    name: String,
    registered_ms: UnixMillis,
}

#[derive(Debug)]
struct EndedWorker {
    life: WorkerLife,
    ended_ms: UnixMillis,
    was_stopped: bool,
    cause: String,
}

/// `None` unless a worker has died within the last day, and no other process has taken its place.
pub(super) fn problem(cluster_snapshot: ClusterSnapshot<'_>) -> Option<ProblemInfo> {
    let state = cluster_snapshot.state;
    let recent = state
        .timeline
        .values()
        .filter(|entry| entry.job.is_none() && cluster_snapshot.now_ms.saturating_sub(entry.at_ms) < LOST_MS);
    let records = recent
        .filter_map(TimelineEvent::from_entry)
        .map(|event| event.record);
    let ended = records
        .filter(|record| record.kind() == FailoverKind::WorkerLost)
        .filter_map(|record| {
            Some(EndedWorker {
                life: WorkerLife {
                    name: record.worker?,
                    registered_ms: record.worker_registered_ms?,
                },
                ended_ms: record.began_ms,
                was_stopped: record.was_stopped,
                cause: record.cause,
            })
        });
    let ended = Vec::from_iter(ended);
    let alive = Vec::from_iter(state.workers.values().map(|worker| WorkerLife {
        name: worker.resource_id.clone(),
        registered_ms: worker.registered_ms,
    }));
    let message = match &unreplaced(&ended, &alive)[..] {
        [] => return None,
        [one] => format!(
            "worker {} is lost, and has not been restarted: {}",
            one.life.name, one.cause
        ),
        many => {
            let names = Vec::from_iter(many.iter().map(|worker| worker.life.name.as_str()));
            format!(
                "workers {} are lost, and have not been restarted",
                first_names(&names)
            )
        }
    };
    Some(ProblemInfo {
        kind: "worker-lost",
        severity: "warning",
        message,
        advice: "look for the cause in the worker's log, and start it again or start another one. Otherwise this warning \
                 ends a day after the loss"
            .to_owned(),
        ..ProblemInfo::default()
    })
}

/// The workers that have died without a successor, oldest first. Each process that registers later succeeds one worker: that
/// of its name, or else the one that has been gone longest.
fn unreplaced<'a>(ended: &'a [EndedWorker], alive: &[WorkerLife]) -> Vec<&'a EndedWorker> {
    let mut lives = Vec::from_iter(ended.iter().map(|worker| &worker.life).chain(alive));
    lives.sort_by_key(|life| life.registered_ms);
    let mut gone = Vec::from_iter(ended);
    gone.sort_by_key(|worker| worker.ended_ms);
    lives.retain(|life| {
        let is_namesake = |worker: &&EndedWorker| {
            worker.life.name == life.name && worker.life.registered_ms < life.registered_ms
        };
        let namesake = gone.iter().position(is_namesake);
        namesake.map(|index| gone.remove(index)).is_none()
    });
    gone.retain(|worker| {
        let is_successor =
            |life: &&WorkerLife| life.name != worker.life.name && life.registered_ms >= worker.ended_ms;
        let successor = lives.iter().position(is_successor);
        successor.map(|index| lives.remove(index)).is_none() && !worker.was_stopped
    });
    gone.retain(|worker| alive.iter().all(|life| life.name != worker.life.name));
    gone
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::fixture;
    use super::*;
    use holdfast_proto::command::Failover;

    /// The names of the missing workers after events such as `+a` (registers), `-a` (dies) and `.a` (is stopped).
    fn missing(events: &str) -> String {
        let (mut ended, mut alive) = (Vec::new(), Vec::<WorkerLife>::new());
        for (event, now_ms) in events.split(' ').zip(1..) {
            let (kind, name) = event.split_at(1);
            if kind == "+" {
                alive.push(WorkerLife {
                    name: name.to_owned(),
                    registered_ms: now_ms,
                });
                continue;
            }
            let index = alive.iter().position(|life| life.name == name).unwrap();
            ended.push(EndedWorker {
                life: alive.remove(index),
                ended_ms: now_ms,
                was_stopped: kind == ".",
                cause: String::new(),
            });
        }
        let missing = unreplaced(&ended, &alive);
        missing.iter().map(|worker| worker.life.name.as_str()).collect()
    }

    #[test]
    fn a_dead_worker_is_missing_until_another_process_takes_its_place() {
        for (events, expected) in [
            ("+a +b -a", "a"),
            ("+a +b .a", ""),
            ("+a +b -a +a", ""),
            ("+a +b -a +c", ""),
            ("+a -a +a -a", "a"),
            ("+a -a +a .a", ""),
            ("+a -a +b -b +c", ""),
            ("+a -a +b -b", "b"),
            ("+a +b -a -b", "ab"),
            ("+a +b -a -b +c", "b"),
            ("+a +b -a -b +b", "a"),
            ("+a +b -a .b +b", "a"),
        ] {
            assert_eq!(missing(events), expected, "{events}");
        }
    }

    #[test]
    fn a_loss_in_the_timeline_is_a_problem_for_a_day() {
        let (mut state, live) = fixture::running();
        let record = Failover {
            kind: FailoverKind::WorkerLost.into(),
            cause: "its connection broke".to_owned(),
            began_ms: 1_000_000,
            worker: Some("worker-9".to_owned()),
            worker_registered_ms: Some(1),
            ..Failover::default()
        };
        let event = TimelineEvent {
            id: "lost".to_owned(),
            job: None,
            record,
        };
        state.timeline.insert(event.id.clone(), event.to_entry());
        let message = |now_ms| {
            let cluster_snapshot = ClusterSnapshot {
                state: &state,
                live: &live,
                now_ms,
            };
            problem(cluster_snapshot).map(|problem| problem.message)
        };
        let expected = "worker worker-9 is lost, and has not been restarted: its connection broke";
        assert_eq!(message(1_000_001).as_deref(), Some(expected));
        assert_eq!(message(1_000_000 + LOST_MS), None);
    }
}
