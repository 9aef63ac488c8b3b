//! Which processes of a real cluster a planned fault hits, and what each does to itself. Pure.

use crate::cases::DrillCase;
use crate::partition::pick;
use crate::plan::PlannedFault;
use holdfast_rest::model::FaultEffect::{Cut, Exit, HoldReceived, HoldSent, Isolation, Silence};
use holdfast_rest::model::FaultProcess::{Coordinator, Worker};
use holdfast_rest::model::{FaultProcess, FaultRequest, FaultVictim};

/// The processes among which a fault picks.
pub struct VictimCandidates {
    pub leader: u64,
    /// The other voters that respond.
    pub followers: Vec<u64>,
    /// The workers that have tasks of the watched jobs.
    pub workers: Vec<String>,
}

/// Why a fault has no victim.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum MissingVictim {
    #[error("the cluster has no follower that responds")]
    Follower,
    #[error("no worker has a task of the job")]
    Worker,
    #[error("a real cluster does not inject this fault")]
    Unsupported,
}

impl VictimCandidates {
    /// The request for a fault. A lost worker stays away for `heartbeat_timeout_ms` more than planned, so that the leader gives
    /// it up, unless recent pauses have made its timeout grow.
    ///
    /// # Errors
    /// If the cluster has no such process.
    pub fn request(
        &self,
        planned: &PlannedFault,
        heartbeat_timeout_ms: u64,
    ) -> Result<FaultRequest, MissingVictim> {
        let leader = Coordinator(self.leader);
        let follower = |number| {
            pick(&self.followers, number)
                .copied()
                .ok_or(MissingVictim::Follower)
        };
        let worker = |number| {
            pick(&self.workers, number)
                .cloned()
                .map(Worker)
                .ok_or(MissingVictim::Worker)
        };
        let link = |follower| {
            vec![
                (leader.clone(), Cut(follower)),
                (Coordinator(follower), Cut(self.leader)),
            ]
        };
        let number = planned.victim;
        let is_even = number.is_multiple_of(2);
        let victims = match planned.case {
            DrillCase::Leader => vec![(leader, Exit)],
            DrillCase::Follower => vec![(Coordinator(follower(number)?), Exit)],
            DrillCase::Worker => vec![(worker(number)?, Exit)],
            DrillCase::PauseLeader => vec![(leader, Silence)],
            DrillCase::WorkerSilent => vec![(worker(number)?, Silence)],
            DrillCase::Machine => vec![(leader, Silence), (worker(number)?, Silence)],
            DrillCase::PartitionLeader => vec![(leader, Isolation)],
            DrillCase::PartitionBridge => link(follower(number)?),
            DrillCase::Blip if is_even && !self.followers.is_empty() => link(follower(number / 2)?),
            DrillCase::Blip => vec![(worker(number / 2)?, Cut(self.leader))],
            DrillCase::PartitionMinority => {
                let coordinator = if is_even {
                    leader
                } else {
                    Coordinator(follower(number / 2)?)
                };
                vec![(coordinator, Isolation), (worker(number / 2)?, Isolation)]
            }
            DrillCase::PartitionOneWay => {
                let process = if is_even { leader } else { worker(number / 4)? };
                let effect = if (number / 2).is_multiple_of(2) {
                    HoldSent
                } else {
                    HoldReceived
                };
                vec![(process, effect)]
            }
            _ => return Err(MissingVictim::Unsupported),
        };
        let duration_ms = match planned.case {
            DrillCase::Leader | DrillCase::Follower | DrillCase::Worker => 0,
            DrillCase::WorkerSilent | DrillCase::Machine => planned.duration_ms + heartbeat_timeout_ms,
            _ => planned.duration_ms,
        };
        let victims = victims
            .into_iter()
            .map(|(process, effect)| FaultVictim { process, effect });
        Ok(FaultRequest {
            victims: victims.collect(),
            duration_ms,
        })
    }

    /// Whether the process is the leader, or has tasks of the watched jobs.
    pub fn serves_jobs(&self, process: &FaultProcess) -> bool {
        match process {
            Coordinator(id) => *id == self.leader,
            Worker(name) => self.workers.contains(name),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::cases::{self, CaseTarget};

    fn request(followers: &[u64], case: DrillCase, victim: u64) -> Result<FaultRequest, MissingVictim> {
        let candidates = VictimCandidates {
            leader: 2,
            followers: followers.to_vec(),
            workers: vec!["a".to_owned(), "b".to_owned()],
        };
        candidates.request(
            &PlannedFault {
                case,
                pause_before_ms: 0,
                duration_ms: 1000,
                victim,
            },
            2000,
        )
    }

    #[test]
    fn exactly_the_cases_of_a_real_cluster_have_a_request() {
        for case in cases::ALL {
            for victim in (0..8).chain([u64::MAX]) {
                let has_request = request(&[1, 3], case, victim).is_ok();
                assert_eq!(
                    has_request,
                    cases::applies(case, CaseTarget::RealCluster),
                    "{case:?}"
                );
            }
        }
    }

    #[test]
    fn the_victims_number_picks_among_the_candidates() {
        for (case, victim, expected, duration_ms) in [
            (DrillCase::Follower, 1, "coordinator 3 exits", 0),
            (DrillCase::Worker, 2, "worker 'a' exits", 0),
            (
                DrillCase::Machine,
                1,
                "coordinator 2 is silent, worker 'b' is silent",
                3000,
            ),
            (
                DrillCase::Blip,
                0,
                "coordinator 2 does not reach coordinator 1, coordinator 1 does not reach coordinator 2",
                1000,
            ),
            (
                DrillCase::Blip,
                3,
                "worker 'b' does not reach coordinator 2",
                1000,
            ),
            (
                DrillCase::PartitionMinority,
                1,
                "coordinator 1 is isolated, worker 'a' is isolated",
                1000,
            ),
            (DrillCase::PartitionOneWay, 0, "coordinator 2 sends nothing", 1000),
            (DrillCase::PartitionOneWay, 7, "worker 'b' receives nothing", 1000),
        ] {
            let request = request(&[1, 3], case, victim).unwrap();
            let victims: Vec<String> = request.victims.iter().map(ToString::to_string).collect();
            assert_eq!(
                (victims.join(", ").as_str(), request.duration_ms),
                (expected, duration_ms)
            );
        }
    }

    #[test]
    fn a_single_coordinator_has_only_its_links_to_workers() {
        assert_eq!(
            request(&[], DrillCase::PartitionBridge, 0),
            Err(MissingVictim::Follower)
        );
        assert_eq!(
            request(&[], DrillCase::Blip, 0).unwrap().victims[0].effect,
            Cut(2)
        );
    }
}
