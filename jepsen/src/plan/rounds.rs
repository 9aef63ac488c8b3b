//! Plans for `kafka`, `sinks` and the stateful workloads: short faults in bursts, called rounds. The steps within one
//! [`ROUND_MS`] of the plan are a round. The next round begins when every job has committed again, so a slow machine gets
//! through fewer.

use super::operations::Operation;
use super::{Fault, Mode, Plan, Plane, Shape, StateBackend, Step, Storage, Swarm, Target};
use crate::check::results::DEBEZIUM;
use crate::check::sinks::SINKS;
use crate::kafka::TOOLS;
use crate::model::queries::Query;
use crate::model::sinks::jobs::{JOBS, SinkStore};
use anyhow::{Result, ensure};
use holdfast_common::inject::points;
use holdfast_drill::seed::Stream;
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

/// Names of faults, each with its weight.
type Weights = [(&'static str, usize)];

/// Faults that open a round of `kafka`. They need a running job, or take seconds.
const OPENING: &Weights = &[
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

/// Faults that open a round of stateful workloads. Most make the jobs restore their state.
const STATEFUL_OPENING: &Weights = &[
    ("kill-worker", 4),
    ("kill-workers", 2),
    ("kill-all", 2),
    ("term-worker", 2),
    ("power-loss-worker", 2),
    ("pause-worker-long", 3),
    ("partition-worker-long", 3),
    ("pause-suspect", 2),
    ("pause-machine", 1),
    ("partition-machine", 1),
    ("kill-loading", 3),
    ("kill-compacting", 2),
    ("damage-loading", 3),
    ("kill-broker", 1),
    ("pause-broker", 1),
];

/// More of those, where jobs have standbys.
const STANDBY_OPENING: &Weights = &[("lag-standby", 4)];

/// More of those, where the standbys are hot.
const HOT_STANDBY_OPENING: &Weights = &[("kill-standby", 3)];

/// Freezes the disk with the checkpoints for longer than [`CHECKPOINT_TIMEOUT_MS`]. No other fault is in its round, so the jobs
/// go on with the changes that an aborted checkpoint has already captured.
const ABORT_CHECKPOINTS: &str = "disk-stall-checkpoints";
/// The checkpoint timeout of the jobs whose checkpoints are to be aborted.
pub(crate) const CHECKPOINT_TIMEOUT_MS: u64 = 2_000;

/// More faults that open a round, where there is such a job.
const ABORTING_OPENING: &Weights = &[(ABORT_CHECKPOINTS, 12)];

/// Faults that follow in a round of stateful workloads, beside [`FOLLOWING`].
const STATEFUL_FOLLOWING: &Weights = &[("partition-worker-database", 2)];

/// Faults that follow in a round.
const FOLLOWING: &Weights = &[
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

/// Faults that open a round of `sinks`. Each makes jobs restart.
const SINKS_OPENING: &Weights = &[
    ("kill-busy-worker", 2),
    ("pause-busy-worker", 2),
    ("kill-workers", 1),
];

/// Faults that follow in a round of `sinks`.
const SINKS_FOLLOWING: &Weights = &[
    ("kill-busy-worker", 2),
    ("pause-busy-worker", 1),
    ("kill-leader", 1),
    ("pause-leader", 1),
    ("rescale", 3),
    ("stall-postgres", 1),
    ("stall-mysql", 1),
    ("stall-kafka", 1),
    ("stall-opensearch", 1),
    ("stall-redis", 1),
];

/// Names in a drawn order. Each comes as often as its weight says before any comes again.
struct Bag {
    all: Vec<&'static str>,
    left: Vec<&'static str>,
}

impl Bag {
    fn new(weights: &Weights, wanted: impl Fn(&str) -> bool) -> Self {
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

/// How many faults a plan has, and which.
pub struct Density<'a> {
    /// Length of the fault phase.
    pub fault_phase_ms: u64,
    /// Faults of a round, on average.
    pub burst: u64,
    /// Beginnings of names; empty means all faults.
    pub only: &'a [String],
}

/// The standbys of a plan's jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum PlannedStandbys {
    /// Only those that planned moves create for themselves.
    None,
    /// They keep copies of checkpoints on their disks.
    Warm,
    /// They follow checkpoints in their state backends.
    Hot,
}

/// Whether a fault meets only jobs that use Kafka or the database.
#[must_use]
pub fn meets_services(name: &str) -> bool {
    ["-broker", "-kafka", "-answers", "-database"]
        .iter()
        .any(|word| name.contains(word))
}

/// Draws a plan for the workload `kafka`.
///
/// # Errors
/// If one of `density.only` begins no name.
pub fn draw_kafka(seed: u64, brokers: u8, density: &Density<'_>) -> Result<Plan> {
    let steps = draw_steps(seed, OPENING, FOLLOWING, brokers, density)?;
    Ok(plan(seed, brokers, vec!["kafka".to_owned()], steps, density))
}

/// Draws a plan for stateful workloads, on the same cluster with more slots.
///
/// # Errors
/// If one of `density.only` begins no name.
pub fn draw_stateful(
    seed: u64,
    workloads: &[String],
    backend: StateBackend,
    standbys: PlannedStandbys,
    density: &Density<'_>,
) -> Result<Plan> {
    let brokers = u8::from(workloads.iter().any(|name| name == DEBEZIUM));
    let following = [FOLLOWING, STATEFUL_FOLLOWING].concat();
    let mut opening = match standbys {
        PlannedStandbys::None => STATEFUL_OPENING.to_vec(),
        PlannedStandbys::Warm => [STATEFUL_OPENING, STANDBY_OPENING].concat(),
        PlannedStandbys::Hot => [STATEFUL_OPENING, STANDBY_OPENING, HOT_STANDBY_OPENING].concat(),
    };
    if workloads.iter().any(|name| Query::needs_aborts(name)) {
        opening.extend(ABORTING_OPENING);
    }
    let steps = draw_steps(seed, &opening, &following, brokers, density)?;
    let mut plan = plan(seed, brokers, workloads.to_vec(), steps, density);
    // Two workers can run all jobs of three subtasks, so state is restored on other workers too.
    plan.swarm.slots = u32::try_from(3 * workloads.len())?.div_ceil(2).max(9);
    match standbys {
        PlannedStandbys::None => {}
        PlannedStandbys::Warm => plan.swarm.add_standbys(),
        PlannedStandbys::Hot => plan.swarm.add_hot_standbys(),
    }
    plan.swarm.checkpoint_ms = Stream::new(seed, "swarm").between(200, 400);
    plan.swarm.state_backend = backend;
    // The larger tables then are in keyed objects of their own, and the others in their subtasks' parts.
    plan.swarm.inline_threshold_kb = Some(64);
    Ok(plan)
}

/// Draws a plan for the workload `sinks`, which starts its own servers on loopback.
///
/// # Errors
/// If one of `density.only` begins no name.
pub fn draw_sinks(seed: u64, density: &Density<'_>) -> Result<Plan> {
    let steps = draw_steps(seed, SINKS_OPENING, SINKS_FOLLOWING, 1, density)?;
    let mut plan = plan(seed, 0, vec![SINKS.to_owned()], steps, density);
    plan.mode = Mode::Loopback;
    // Rescales then ask for up to three subtasks, and two workers can usually run all jobs.
    plan.swarm.slots = JOBS + 2;
    Ok(plan)
}

fn plan(seed: u64, brokers: u8, workloads: Vec<String>, steps: Vec<Step>, density: &Density<'_>) -> Plan {
    let swarm = Swarm {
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
        state_backend: StateBackend::default(),
        parallelism: None,
        features: super::features::JobFeatures::default(),
        inline_threshold_kb: None,
        standby: false,
        zookeeper: false,
        user_code: false,
        slow: false,
        breaks_resources: false,
    };
    Plan {
        version: 1,
        seed,
        mode: Mode::Isolated,
        swarm,
        workloads,
        fault_phase_ms: density.fault_phase_ms,
        steps,
        in_rounds: true,
        administration: None,
        environment: BTreeMap::new(),
        first_start: BTreeMap::new(),
    }
}

fn draw_steps(
    seed: u64,
    opening: &Weights,
    following: &Weights,
    brokers: u8,
    density: &Density<'_>,
) -> Result<Vec<Step>> {
    let only = density.only;
    let names: Vec<&str> = opening.iter().chain(following).map(|(name, _)| *name).collect();
    for start in only {
        let known = names.iter().any(|name| name.starts_with(start));
        ensure!(known, "no fault begins with '{start}'; there are {names:?}");
    }
    let wanted = |name: &str| {
        let possible = match brokers {
            0 => !meets_services(name),
            1 => !name.ends_with("-brokers"),
            _ => true,
        };
        possible && (only.is_empty() || only.iter().any(|start| name.starts_with(start)))
    };
    let (mut opening, mut following) = (Bag::new(opening, wanted), Bag::new(following, wanted));
    let mut random = Stream::new(seed, "rounds");
    let mut steps = Vec::new();
    for round in 0..density.fault_phase_ms.div_ceil(ROUND_MS) {
        for place in 0..random.between(1, (density.burst * 2).saturating_sub(1)) {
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
            if name == ABORT_CHECKPOINTS {
                break;
            }
        }
    }
    Ok(steps)
}

fn parameters(name: &str, random: &mut Stream) -> (Fault, u64) {
    use Target::{
        All, Broker, Brokers, BusyWorker, Coordinators, Follower, Leader, Machine, Standby, Worker, Workers,
    };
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
    let stall = |store| (Fault::StallStore { store }, long);
    let late = |request| (Fault::Late { request }, dead);
    let kill_at = |point: &str, hit| {
        let (target, point) = (Worker(n), point.to_owned());
        (Fault::KillAtPoint { target, point, hit }, dead)
    };
    match name {
        "kill-loading" => kill_at(points::STATE_LOAD_BETWEEN, 1 + n),
        "kill-compacting" => kill_at(points::STATE_COMPACT_BETWEEN, 1 + n % 4),
        "damage-loading" => (
            Fault::DamageLoading {
                target: Worker(n),
                at: long,
            },
            0,
        ),
        "lag-standby" => (Fault::LagStandby { target: Worker(n) }, dead),
        "kill-standby" => kill(Standby(n)),
        // Long enough for a suspicion, and too short for the heartbeat timeout.
        "pause-suspect" => (
            Fault::Pause {
                target: BusyWorker(n),
            },
            500 + 4 * n,
        ),
        "pause-machine" => (Fault::Pause { target: Machine(n) }, long + short),
        "partition-machine" => cut(Shape::Alone(Machine(n)), long + short),
        ABORT_CHECKPOINTS => (
            Fault::DiskStall { target: Worker(n) },
            CHECKPOINT_TIMEOUT_MS + 1_000,
        ),
        "late-commit" => late(Request::EndTxn),
        "late-init" => late(Request::InitProducerId),
        "late-begin" => late(Request::AddPartitionsToTxn),
        "late-write" => late(Request::Produce),
        "late-recovery" => late(Request::ListTransactions),
        "kill-committer" => (Fault::KillCommitter, dead),
        "kill-all" => kill(All),
        "kill-worker" => kill(Worker(n)),
        "kill-busy-worker" => kill(BusyWorker(n)),
        // It wakes up while its successors write, or after they have.
        "pause-busy-worker" => (
            Fault::Pause {
                target: BusyWorker(n),
            },
            long + short,
        ),
        "stall-postgres" => stall(SinkStore::Postgres),
        "stall-mysql" => stall(SinkStore::Mysql),
        "stall-kafka" => stall(SinkStore::Kafka),
        "stall-opensearch" => stall(SinkStore::Opensearch),
        "stall-redis" => stall(SinkStore::Redis),
        "rescale" => (
            Fault::Operate {
                operation: Operation::Rescale,
                job: n,
                choice: short,
            },
            0,
        ),
        "kill-workers" => kill(Workers),
        "term-worker" => (Fault::Term { target: Worker(n) }, dead),
        "power-loss-worker" => (
            Fault::PowerLoss {
                target: Worker(n),
                torn: false,
            },
            dead,
        ),
        // The worker is replaced meanwhile, and then goes on with what it had.
        "pause-worker-long" => (Fault::Pause { target: Worker(n) }, long),
        "partition-worker-long" => cut(Shape::Alone(Worker(n)), long),
        "partition-worker-database" => cut(Shape::Between(Worker(n), Target::Node(TOOLS.to_owned())), short),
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

    fn density(only: &[String]) -> Density<'_> {
        Density {
            fault_phase_ms: 60_000,
            burst: 7,
            only,
        }
    }

    fn names(brokers: u8, only: &[String]) -> BTreeSet<String> {
        let plan = draw_kafka(7, brokers, &density(only)).unwrap();
        plan.steps.into_iter().map(|step| step.name).collect()
    }

    #[test]
    fn a_seed_draws_one_plan_that_can_be_read_again() {
        let plan = |seed| draw_kafka(seed, 3, &density(&[])).unwrap();
        let text = serde_json::to_string(&plan(1)).unwrap();
        assert_eq!(serde_json::from_str::<Plan>(&text).unwrap(), plan(1));
        assert_ne!(plan(1).steps, plan(2).steps);
    }

    #[test]
    fn a_plan_has_every_fault_that_is_possible_and_wanted() {
        assert_eq!(names(3, &[]).len(), OPENING.len() + FOLLOWING.len());
        assert!(!names(1, &[]).contains("partition-among-brokers"));
        assert_eq!(names(3, &["late".to_owned()]).len(), 5);
        assert!(draw_kafka(1, 3, &density(&["lame".to_owned()])).is_err());
    }

    #[test]
    fn a_plan_for_sinks_has_all_its_faults_and_its_pauses_outlast_the_heartbeat_timeout() {
        let plan = draw_sinks(7, &density(&[])).unwrap();
        for (name, _) in SINKS_OPENING.iter().chain(SINKS_FOLLOWING) {
            assert!(plan.steps.iter().any(|step| step.name == *name), "{name}");
        }
        let mut pauses = plan.steps.iter().filter(|step| step.name == "pause-busy-worker");
        assert!(pauses.all(|step| step.for_ms >= 2 * plan.swarm.heartbeat_timeout_ms));
    }

    #[test]
    fn checkpoints_are_aborted_in_rounds_of_their_own_and_a_suspect_returns_in_time() {
        let workloads = [Query::AppendJoin.name().to_owned()];
        let plan = draw_stateful(
            7,
            &workloads,
            StateBackend::Hashmap,
            PlannedStandbys::Hot,
            &density(&[]),
        )
        .unwrap();
        assert!(plan.swarm.features.hot_standby && !plan.swarm.standby);
        let rounds = plan
            .steps
            .chunk_by(|a, b| a.at_ms / ROUND_MS == b.at_ms / ROUND_MS);
        let aborting: Vec<_> = rounds
            .filter(|round| round[0].name == ABORT_CHECKPOINTS)
            .collect();
        assert!(!aborting.is_empty() && aborting.iter().all(|round| round.len() == 1));
        let mut suspects = plan.steps.iter().filter(|step| step.name == "pause-suspect");
        assert!(suspects.all(|step| step.for_ms < plan.swarm.heartbeat_timeout_ms));
    }

    #[test]
    fn only_a_plan_with_debezium_has_a_broker_and_faults_of_services() {
        for (workload, has_services) in [("join", false), (DEBEZIUM, true)] {
            let plan = draw_stateful(
                7,
                &[workload.to_owned()],
                StateBackend::Rocksdb,
                PlannedStandbys::None,
                &density(&[]),
            )
            .unwrap();
            assert_eq!(plan.swarm.brokers, u8::from(has_services));
            let names: BTreeSet<&str> = plan.steps.iter().map(|step| step.name.as_str()).collect();
            for (name, _) in STATEFUL_OPENING.iter().chain(STATEFUL_FOLLOWING) {
                assert_eq!(
                    names.contains(name),
                    has_services || !meets_services(name),
                    "{name}"
                );
            }
        }
    }
}
