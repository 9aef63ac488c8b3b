//! Plans for the workload `kafka`: short faults in bursts, called rounds. The steps within one [`ROUND_MS`] of the plan are a
//! round. The nemesis begins the next round when the job has committed again, so a slow machine gets through fewer of them.

use super::{Fault, Mode, Plan, Plane, Shape, Step, Storage, Swarm, Target};
use crate::seed::Stream;
use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The span in which the faults of one round begin.
pub const ROUND_MS: u64 = 1_500;
/// The time that a round's first fault has the running job to itself.
const HEAD_START_MS: u64 = 300;

/// A request of Kafka's protocol, with its number there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Writes rows.
    Produce = 0,
    /// Takes a transaction's name over and aborts what is open under it.
    InitProducerId = 22,
    /// Opens a transaction.
    AddPartitionsToTxn = 24,
    /// Commits.
    EndTxn = 26,
    /// Finds what earlier attempts left open.
    ListTransactions = 66,
}

/// Faults that open a round, with their weights. They need a running job, or take seconds.
const OPENING: &[(&str, usize)] = &[
    ("late-commit", 4),
    ("late-init", 1),
    ("late-begin", 1),
    ("late-write", 1),
    ("late-recovery", 1),
    ("kill-committer", 2),
    ("kill-all", 1),
    ("kill-broker", 3),
    ("pause-broker", 1),
    ("partition-broker", 1),
    ("partition-among-brokers", 1),
];

/// Faults that follow in a round, with their weights.
const FOLLOWING: &[(&str, usize)] = &[
    ("kill-worker", 3),
    ("kill-leader", 2),
    ("kill-follower", 1),
    ("pause-worker", 2),
    ("pause-leader", 1),
    ("pause-follower", 1),
    ("partition-leader", 1),
    ("partition-worker", 1),
    ("partition-control", 1),
    ("partition-data", 1),
    ("partition-worker-kafka", 2),
    ("partition-workers-broker", 2),
    ("partition-answers", 2),
    ("partition-two-brokers", 2),
];

/// Names in a drawn order. Each comes as often as its weight says before any comes again.
struct Bag {
    all: Vec<&'static str>,
    left: Vec<&'static str>,
}

impl Bag {
    fn new(weights: &[(&'static str, usize)], wanted: impl Fn(&str) -> bool) -> Self {
        let names = weights.iter().flat_map(|(name, weight)| vec![*name; *weight]);
        Self {
            all: names.filter(|name| wanted(name)).collect(),
            left: Vec::new(),
        }
    }

    fn draw(&mut self, random: &mut Stream) -> Option<&'static str> {
        if self.left.is_empty() {
            self.left.clone_from(&self.all);
            random.shuffle(&mut self.left);
        }
        self.left.pop()
    }
}

/// Draws a plan with `burst` faults a round on average. `only` holds beginnings of names; empty means all faults.
///
/// # Errors
/// If one of `only` begins no name.
pub fn draw(seed: u64, brokers: u8, fault_phase_ms: u64, burst: u64, only: &[String]) -> Result<Plan> {
    let names: Vec<&str> = OPENING.iter().chain(FOLLOWING).map(|(name, _)| *name).collect();
    for start in only {
        let known = names.iter().any(|name| name.starts_with(start));
        ensure!(known, "no fault begins with '{start}'; there are {names:?}");
    }
    let wanted = |name: &str| {
        let possible = brokers > 1 || !name.ends_with("-brokers");
        possible && (only.is_empty() || only.iter().any(|start| name.starts_with(start)))
    };
    let (mut opening, mut following) = (Bag::new(OPENING, wanted), Bag::new(FOLLOWING, wanted));
    let mut random = Stream::new(seed, "rounds");
    let mut steps = Vec::new();
    for round in 0..fault_phase_ms.div_ceil(ROUND_MS) {
        for place in 0..random.between(1, (burst * 2).saturating_sub(1)) {
            let (name, after_ms) = match place {
                0 => (opening.draw(&mut random), 0),
                _ => (
                    following.draw(&mut random),
                    random.between(HEAD_START_MS, ROUND_MS - 1),
                ),
            };
            let Some(name) = name else { continue };
            let (fault, for_ms) = parameters(name, &mut random);
            let (id, at_ms) = (steps.len() as u32 + 1, round * ROUND_MS + after_ms);
            steps.push(Step {
                id,
                name: name.to_owned(),
                at_ms,
                for_ms,
                fault,
            });
        }
    }
    Ok(Plan {
        version: 1,
        seed,
        mode: Mode::Isolated,
        swarm: Swarm {
            voters: 3,
            spares: 0,
            workers: 3,
            // One worker can run the whole job while another is held back and a third is dead.
            slots: 3,
            snapshot_after_logs: 1000,
            checkpoint_ms: Stream::new(seed, "swarm").between(100, 250),
            profile: "standard".to_owned(),
            heartbeat_timeout_ms: 1000,
            storage: Storage::File,
            sinks: Storage::File,
            clients: 1,
            brokers,
        },
        workloads: vec!["kafka".to_owned()],
        fault_phase_ms,
        steps,
        environment: BTreeMap::new(),
        first_start: BTreeMap::new(),
    })
}

fn parameters(name: &str, random: &mut Stream) -> (Fault, u64) {
    use Target::{All, Broker, Brokers, Coordinators, Follower, Leader, Worker, Workers};
    let n = random.below(60);
    let dead = random.between(20, 300);
    // Some outlast the timeouts of Holdfast's heartbeats, and the long ones those of the brokers' sessions.
    let (short, long) = (random.between(200, 1300), random.between(1800, 3000));
    let kill = |target| {
        (
            Fault::Kill {
                target,
                again_after_ms: None,
            },
            dead,
        )
    };
    let pause = |target| (Fault::Pause { target }, short);
    let cut = |shape, for_ms| {
        (
            Fault::Partition {
                shape,
                plane: Plane::Any,
                flap_ms: None,
            },
            for_ms,
        )
    };
    let late = |request| (Fault::Late { request }, dead);
    match name {
        "late-commit" => late(Request::EndTxn),
        "late-init" => late(Request::InitProducerId),
        "late-begin" => late(Request::AddPartitionsToTxn),
        "late-write" => late(Request::Produce),
        "late-recovery" => late(Request::ListTransactions),
        "kill-committer" => (Fault::KillCommitter, dead),
        "kill-all" => kill(All),
        "kill-worker" => kill(Worker(n)),
        "kill-leader" => kill(Leader),
        "kill-follower" => kill(Follower(n)),
        "kill-broker" => (Fault::KillBroker { number: n }, dead),
        "pause-broker" => (Fault::PauseBroker { number: n }, long),
        "pause-worker" => pause(Worker(n)),
        "pause-leader" => pause(Leader),
        "pause-follower" => pause(Follower(n)),
        "partition-broker" => cut(Shape::Alone(Broker(n)), long),
        "partition-among-brokers" => cut(Shape::Between(Broker(n), Brokers), long),
        "partition-two-brokers" => cut(Shape::Between(Broker(n), Broker(n + 1)), short),
        "partition-leader" => cut(Shape::Alone(Leader), short),
        "partition-worker" => cut(Shape::Alone(Worker(n)), short),
        "partition-control" => cut(Shape::Between(Worker(n), Coordinators), short),
        "partition-data" => cut(Shape::WorkersApart, short),
        "partition-worker-kafka" => cut(Shape::Between(Worker(n), Brokers), short),
        "partition-workers-broker" => cut(Shape::Between(Broker(n), Workers), short),
        "partition-answers" => cut(Shape::OneWay(Broker(n), Workers), short),
        _ => unreachable!("the fault {name} has a weight and no parameters"),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::collections::BTreeSet;

    fn names(brokers: u8, only: &[String]) -> BTreeSet<String> {
        let plan = draw(7, brokers, 60_000, 7, only).unwrap();
        plan.steps.into_iter().map(|step| step.name).collect()
    }

    #[test]
    fn a_seed_draws_one_plan_that_can_be_read_again() {
        let plan = |seed| draw(seed, 3, 60_000, 7, &[]).unwrap();
        let text = serde_json::to_string(&plan(1)).unwrap();
        assert_eq!(serde_json::from_str::<Plan>(&text).unwrap(), plan(1));
        assert_ne!(plan(1).steps, plan(2).steps);
    }

    #[test]
    fn a_plan_has_every_fault_that_is_possible_and_wanted() {
        assert_eq!(names(3, &[]).len(), OPENING.len() + FOLLOWING.len());
        assert!(!names(1, &[]).contains("partition-among-brokers"));
        assert_eq!(names(3, &["late".to_owned()]).len(), 5);
        assert!(draw(1, 3, 1000, 7, &["lame".to_owned()]).is_err());
    }
}
