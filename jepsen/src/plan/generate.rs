//! From a seed to a plan. Pure: the same seed and wishes give the same plan.

use super::operations::Operation;
use super::{
    FAULTS, FLIP_CHECKPOINT, Fault, Mode, Plan, Plane, Shape, StateBackend, Step, Storage, Swarm, Target,
    disks,
};
use crate::model::queries::Query;
use holdfast_drill::seed::Stream;
use std::collections::BTreeMap;

/// What is asked of a plan.
#[derive(Debug, Clone)]
pub struct PlanOptions {
    /// Faults by name; empty: a control run.
    pub faults: Vec<&'static str>,
    /// Whether half of the faults are left out by the seed, so that runs differ in kind.
    pub swarm: bool,
    /// Workloads.
    pub workloads: Vec<String>,
    /// Length of the fault phase in milliseconds.
    pub fault_phase_ms: u64,
    /// How nodes are made.
    pub mode: Mode,
    /// Whether checkpoints may are on an object server.
    pub object_storage: bool,
}

/// Quiet time before the first fault: leaders lead and jobs run.
const QUIET_MS: u64 = 1_500;

/// Faults that nodes without namespaces, disks and cgroups can bear.
const LOOPBACK: &[&str] = &[
    "kill-",
    "term-",
    "pause-",
    "partition-leader",
    "partition-follower",
    "partition-halves",
    "partition-ring",
    "partition-bridge",
    "partition-one-way-in",
    "partition-one-way-out",
    "partition-flapping",
    "partition-control",
    "partition-worker",
    "rolling-",
    "member-",
    "transfer-",
    "fsync-",
    "clock-",
    "storage-",
    FLIP_CHECKPOINT,
    "savepoint",
    "restore",
    "update",
    "rescale",
];

/// Draws a plan.
#[must_use]
pub fn draw(seed: u64, plan_options: &PlanOptions) -> Plan {
    draw_with_profile(seed, plan_options, None)
}

/// Draws a plan for this timing profile, or for one that the seed chooses. The length of most faults follows the profile.
#[must_use]
pub fn draw_with_profile(seed: u64, plan_options: &PlanOptions, profile: Option<&str>) -> Plan {
    let mut faults = plan_options.faults.clone();
    // They are shuffled below: in whatever order they are wished for, a seed draws the same.
    faults.sort_unstable();
    if plan_options.mode == Mode::Loopback {
        faults.retain(|name| LOOPBACK.iter().any(|start| name.starts_with(start)));
    }
    if !plan_options
        .workloads
        .iter()
        .any(|name| Query::by_name(name).is_some())
    {
        faults.retain(|name| Operation::by_name(name).is_none());
    }
    let mut choice = Stream::new(seed, "choice");
    if plan_options.swarm && faults.len() > 6 {
        choice.shuffle(&mut faults);
        faults.truncate(faults.len().div_ceil(2));
        faults.sort_unstable();
    }
    if plan_options.object_storage {
        choose_storage(seed, &mut faults);
    }
    let mut swarm = draw_swarm(seed, &faults, plan_options);
    if let Some(profile) = profile {
        profile.clone_into(&mut swarm.profile);
    }
    let steps = draw_steps(seed, &faults, plan_options.fault_phase_ms, &swarm);
    Plan {
        version: 1,
        seed,
        mode: plan_options.mode,
        swarm,
        workloads: plan_options.workloads.clone(),
        fault_phase_ms: plan_options.fault_phase_ms,
        steps,
        in_rounds: false,
        administration: None,
        environment: BTreeMap::new(),
        first_start: BTreeMap::new(),
    }
}

/// Whether a fault needs an object server.
fn is_of_server(name: &str) -> bool {
    name.starts_with("storage-") || name == "partition-storage"
}

/// Checkpoints are in one place in a run: in files, which can be damaged, or on an object server, which can misbehave. Of a plan
/// that asks for faults of both, the seed keeps those of one.
fn choose_storage(seed: u64, faults: &mut Vec<&'static str>) {
    if faults.contains(&FLIP_CHECKPOINT) && faults.iter().any(|name| is_of_server(name)) {
        let in_files = Stream::new(seed, "storage").per_mille(500);
        faults.retain(|name| match in_files {
            true => !is_of_server(name),
            false => *name != FLIP_CHECKPOINT,
        });
    }
}

fn draw_swarm(seed: u64, faults: &[&str], plan_options: &PlanOptions) -> Swarm {
    let mut random = Stream::new(seed, "swarm");
    let profiles = ["adaptive", "standard", "fast", "relaxed"];
    let storage_faults = faults.iter().any(|name| is_of_server(name));
    let object_storage = random.per_mille(330) || storage_faults;
    // A number taken by each draw whatever comes of it, so that wishes do not shift the rest.
    let five = random.per_mille(250);
    let pick = |random: &mut Stream, list: &[u64]| random.pick(list).copied().unwrap_or(1);
    let storage = if object_storage && plan_options.object_storage && !faults.contains(&FLIP_CHECKPOINT) {
        Storage::S3
    } else {
        Storage::File
    };
    Swarm {
        voters: if five && plan_options.mode == Mode::Isolated {
            5
        } else {
            3
        },
        spares: u32::from(faults.contains(&"member-add")),
        workers: random.between(2, 3) as u32,
        slots: 4,
        snapshot_after_logs: pick(&mut random, &[50, 100, 1000]),
        checkpoint_ms: pick(&mut random, &[50, 100, 200, 500, 1000, 5000]),
        profile: random.pick(&profiles).copied().unwrap_or("standard").to_owned(),
        heartbeat_timeout_ms: pick(&mut random, &[1000, 2000]),
        storage,
        // Drawn by itself: the rest of a plan stays as it was before sinks wrote to object servers.
        sinks: if storage == Storage::S3 && Stream::new(seed, "sinks").per_mille(600) {
            Storage::S3
        } else {
            Storage::File
        },
        clients: 2,
        brokers: 0,
        state_backend: StateBackend::default(),
        parallelism: None,
        features: super::features::JobFeatures::default(),
        inline_threshold_kb: None,
        standby: false,
        zookeeper: plan_options.workloads.iter().any(|name| name == "zookeeper"),
        user_code: super::needs_user_code(&plan_options.workloads),
        slow: false,
        breaks_resources: false,
    }
}

fn draw_steps(seed: u64, faults: &[&'static str], phase_ms: u64, swarm: &Swarm) -> Vec<Step> {
    let mut random = Stream::new(seed, "faults");
    let mut steps = Vec::new();
    let mut at_ms = QUIET_MS + random.below(500);
    // Every fault comes once before one comes twice.
    let mut bag: Vec<&'static str> = Vec::new();
    while at_ms + 500 < phase_ms {
        if bag.is_empty() {
            bag = faults.to_vec();
            random.shuffle(&mut bag);
        }
        let Some(name) = bag.pop() else { break };
        let (fault, for_ms) = parameters(name, &mut random, swarm);
        let for_ms = for_ms.min(phase_ms.saturating_sub(at_ms));
        steps.push(Step {
            id: steps.len() as u32 + 1,
            name: name.to_owned(),
            at_ms,
            for_ms,
            fault,
        });
        // Some faults begin while others last, most have the stage to themselves.
        let overlap = random.per_mille(300);
        let rest = random.between(300, 1800);
        at_ms += if overlap {
            random.between(100, for_ms.max(101))
        } else {
            for_ms + rest
        };
    }
    steps
}

/// The leader's lease by the profile, in milliseconds.
fn lease_ms(swarm: &Swarm) -> u64 {
    match swarm.profile.as_str() {
        "fast" => 100,
        "relaxed" => 800,
        _ => 200,
    }
}

/// The timeout of ZooKeeper's sessions in milliseconds: longer than an election, and shorter than many partitions.
pub(crate) fn session_timeout_ms(swarm: &Swarm) -> u64 {
    let shortest = if swarm.slow { 4000 } else { 1000 };
    (lease_ms(swarm) * 4).max(shortest)
}

fn parameters(name: &str, random: &mut Stream, swarm: &Swarm) -> (Fault, u64) {
    if let Some(operation) = Operation::by_name(name) {
        let (job, choice) = (random.below(60), random.below(60));
        return (
            Fault::Operate {
                operation,
                job,
                choice,
            },
            0,
        );
    }
    let lease = lease_ms(swarm);
    // What a leader whose process is gone takes to be replaced, with room. One that is silent is borne for twice as long.
    let election = lease * 2;
    let n = random.next_u64() % 64;
    let short = random.between(100, 1500);
    let long = random.between(election, election * 6).max(500);
    let paused = random.between(lease / 2, lease * 10);
    let timeout = swarm.heartbeat_timeout_ms;
    let more = random.between(0, 2000);
    // Most are noticed, a few are too short for that, and a few last for up to ten times as long as it takes.
    let silent = match n / 8 {
        0 => timeout / 2 + timeout * more / 5000,
        1 => timeout * (3 + more % 8),
        _ => timeout + more,
    };
    match name {
        "term-leader" => (
            Fault::Term {
                target: Target::Leader,
            },
            short,
        ),
        "term-worker" => (
            Fault::Term {
                target: Target::Worker(n),
            },
            short,
        ),
        "rolling-restart" | "upgrade" => {
            let pause_ms = random.between(100, 1500);
            let upgrade = name == "upgrade";
            (Fault::Rolling { pause_ms, upgrade }, 10)
        }
        "pause-leader" => (
            Fault::Pause {
                target: Target::Leader,
            },
            paused,
        ),
        "pause-follower" => (
            Fault::Pause {
                target: Target::Follower(n),
            },
            paused,
        ),
        "pause-worker" => (
            Fault::Pause {
                target: Target::Worker(n),
            },
            silent,
        ),
        "freeze-leader" => (
            Fault::Freeze {
                target: Target::Leader,
            },
            paused,
        ),
        "freeze-worker" => (
            Fault::Freeze {
                target: Target::Worker(n),
            },
            silent,
        ),
        "transfer-leader" => (Fault::Transfer, 1000),
        "member-add" => (Fault::MemberAdd, random.between(1000, 4000)),
        "member-remove-follower" => (
            Fault::MemberRemove {
                target: Target::Follower(n),
            },
            long,
        ),
        "member-remove-leader" => (
            Fault::MemberRemove {
                target: Target::Leader,
            },
            long,
        ),
        "cpu-squeeze" => {
            let target = random
                .pick(&[Target::Leader, Target::Workers, Target::Coordinators])
                .cloned();
            let percent = random.between(5, 20) as u32;
            (
                Fault::Cpu {
                    target: target.unwrap_or(Target::Leader),
                    percent,
                },
                long,
            )
        }
        "memory-squeeze" => {
            let above_mib = random.between(1, 8) as u32;
            (
                Fault::Memory {
                    target: Target::Worker(n),
                    above_mib,
                },
                long,
            )
        }
        _ if name.starts_with("kill-") => kill(name, random, n, short),
        _ if name.starts_with("partition-") => partition(name, random, n, long, silent, election),
        _ if name.starts_with("clock-") => clock(name, random, n, long),
        _ if name.starts_with("storage-") => storage(name, random, long),
        _ if ["delay", "loss", "duplicate", "reorder", "slow-link"].contains(&name) => {
            packets(name, random, n, long)
        }
        _ => disks::of_workers(name, random, n, swarm.checkpoint_ms + long)
            .unwrap_or_else(|| disks::of_coordinators(name, random, n, short, long)),
    }
}

fn kill(name: &str, random: &mut Stream, n: u64, short: u64) -> (Fault, u64) {
    let target = match name {
        "kill-follower" => Target::Follower(n),
        "kill-majority" => Target::Majority,
        "kill-all" => Target::All,
        "kill-worker" => Target::Worker(n),
        "kill-workers" => Target::Workers,
        _ => Target::Leader,
    };
    let fault = match name {
        "kill-next-leader" => Fault::KillNextLeader {
            after_ms: random.between(0, 500),
        },
        "kill-next-worker" => Fault::KillNextWorker {
            target: Target::Worker(n),
            after_ms: random.between(0, 300),
        },
        _ => Fault::Kill {
            target,
            again_after_ms: (name == "kill-double").then(|| random.between(100, 2000)),
        },
    };
    (fault, short)
}

fn partition(name: &str, random: &mut Stream, n: u64, long: u64, silent: u64, election: u64) -> (Fault, u64) {
    let one = if n.is_multiple_of(2) {
        Target::Leader
    } else {
        Target::Follower(n)
    };
    let (shape, plane, for_ms) = match name {
        "partition-leader" => (Shape::Alone(Target::Leader), Plane::Any, long),
        "partition-follower" => (Shape::Alone(Target::Follower(n)), Plane::Any, long),
        "partition-halves" => {
            let leader_minor = random.per_mille(500);
            (Shape::Halves { leader_minor }, Plane::Any, long)
        }
        "partition-ring" => (Shape::Ring, Plane::Any, long),
        "partition-bridge" => (Shape::Bridge, Plane::Any, long),
        "partition-one-way-in" => (Shape::OneWayIn(one), Plane::Any, long),
        "partition-one-way-out" => (Shape::OneWayOut(one), Plane::Any, long),
        "partition-control" => (Shape::Alone(one), Plane::Control, long),
        "partition-data" => (Shape::WorkersApart, Plane::Data, long),
        "partition-workers" => (
            Shape::WorkersFromCoordinators(Target::Workers),
            Plane::Any,
            silent,
        ),
        "partition-worker" => (Shape::Alone(Target::Worker(n)), Plane::Any, silent),
        "partition-storage" => (Shape::FromStorage(Target::All), Plane::Any, long),
        _ => (Shape::AmongCoordinators(Target::Leader), Plane::Any, election * 6),
    };
    let flap_ms =
        (name == "partition-flapping").then(|| random.between(election * 3 / 10, election * 12 / 10));
    (
        Fault::Partition {
            shape,
            plane,
            flap_ms,
        },
        for_ms,
    )
}

fn packets(name: &str, random: &mut Stream, n: u64, long: u64) -> (Fault, u64) {
    let wide = [Target::All, Target::Leader, Target::Workers, Target::Follower(n)];
    let target = random.pick(&wide).cloned().unwrap_or(Target::All);
    let (mut delay_ms, mut jitter_ms, mut loss, mut duplicate, mut reorder) = (0, 0, 0, 0, 0);
    match name {
        "delay" => (delay_ms, jitter_ms) = (random.between(2, 60) as u32, random.between(0, 40) as u32),
        "loss" => loss = random.between(10, 200) as u32,
        "duplicate" => duplicate = random.between(50, 400) as u32,
        "reorder" => reorder = random.between(50, 400) as u32,
        _ => (delay_ms, jitter_ms) = (random.between(100, 500) as u32, 50),
    }
    let fault = Fault::Packets {
        target,
        delay_ms,
        jitter_ms,
        loss,
        duplicate,
        reorder,
    };
    (fault, long)
}

fn clock(name: &str, random: &mut Stream, n: u64, long: u64) -> (Fault, u64) {
    let targets = [
        Target::Leader,
        Target::Follower(n),
        Target::Worker(n),
        Target::Coordinators,
        Target::All,
    ];
    let target = random.pick(&targets).cloned().unwrap_or(Target::Leader);
    // From a tenth of a second to a day, both ways.
    let size = random
        .pick(&[100i64, 1_000, 60_000, 3_600_000, 86_400_000])
        .copied()
        .unwrap_or(1000);
    let jump = if random.per_mille(500) { size } else { -size };
    let (jump_ms, drift_ppm, strobe_ms) = match name {
        "clock-drift" => (0, if jump > 0 { 50_000 } else { -50_000 }, None),
        "clock-strobe" => (jump, 0, Some(random.between(5, 100))),
        _ => (jump, 0, None),
    };
    let fault = Fault::Clock {
        target,
        jump_ms,
        drift_ppm,
        strobe_ms,
    };
    (fault, long)
}

pub(super) fn storage(name: &str, random: &mut Stream, long: u64) -> (Fault, u64) {
    let mode = name.trim_start_matches("storage-").to_owned();
    let (share, ms) = match mode.as_str() {
        "slow" => (1000, random.between(20, 800) as u32),
        "errors" => (random.between(200, 900) as u32, 0),
        "hang" => (random.between(50, 500) as u32, 0),
        "apply-drop" => (random.between(100, 500) as u32, 0),
        "late-list" => (1000, random.between(200, 3000) as u32),
        _ => (1000, 0),
    };
    (Fault::Storage { mode, share, ms }, long)
}

/// Every name of [`FAULTS`].
#[must_use]
pub fn every_fault() -> Vec<&'static str> {
    FAULTS
        .iter()
        .flat_map(|(_, members)| members.iter().copied())
        .collect()
}

#[cfg(test)]
mod tests;
