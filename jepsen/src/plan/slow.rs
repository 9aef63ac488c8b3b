//! Plans of `jepsen slow`: no process dies, but disks, links and processes are slow or half broken. Pure.
//!
//! A plan has three parts. *Delays* come one after the other, and must disturb nothing. In an *episode*, a few faults last
//! together for longer than the bounds of [`crate::check::slow`]. In the *storm*, short faults of all kinds overlap.

use super::{Fault, Mode, Plan, Plane, Shape, StateBackend, Step, Storage, Swarm, Target};
use crate::check::slow::{DELAY_MAX_MS, Slowness};
use crate::workload::STATEFUL;
use anyhow::{Result, ensure};
use clap::Args;
use holdfast_drill::seed::Stream;
use std::collections::BTreeMap;

/// Before the first fault: the jobs start.
const QUIET_MS: u64 = 2_500;
/// After each part and episode: blocks are lifted.
const REST_MS: u64 = 3_000;
/// By which an episode outlasts its bound: the faults before it linger, and an observer has to look once more.
const MARGIN_MS: u64 = 6_000;
/// Between the faults of an episode.
const STAGGER_MS: u64 = 700;

/// Kinds of faults that can meet any members.
const KINDS: [&str; 9] = [
    "fsync-slow",
    "disk-stall",
    "delay",
    "jitter",
    "loss",
    "one-way",
    "partial",
    "mtu",
    "cpu-squeeze",
];
/// Whom they meet. A fault's name is its kind and one of these.
const MEMBERS: [&str; 7] = [
    "leader",
    "follower",
    "worker",
    "majority",
    "coordinators",
    "workers",
    "all",
];
/// Kinds of faults that meet one worker.
const WORKER_KINDS: [&str; 4] = [
    "data-port-refuse",
    "data-port-drop",
    "storage-refuse",
    "storage-hang",
];

/// An episode has at most one fault of each of these lists. Together they leave a majority and enough workers.
const EPISODE: [&[&str]; 3] = [
    &[
        "fsync-slow-leader",
        "fsync-slow-follower",
        "fsync-slow-majority",
        "fsync-slow-coordinators",
        "disk-stall-leader",
        "disk-stall-follower",
        "one-way-leader",
        "one-way-follower",
        "partial-leader",
        "partial-follower",
        "mtu-leader",
        "mtu-follower",
        "cpu-squeeze-leader",
        "cpu-squeeze-majority",
        "cpu-squeeze-coordinators",
    ],
    &[
        "data-port-refuse-worker",
        "data-port-drop-worker",
        "storage-refuse-worker",
        "storage-hang-worker",
        "one-way-worker",
        "disk-stall-worker",
        "fsync-slow-worker",
        "fsync-slow-workers",
        "cpu-squeeze-worker",
    ],
    &[
        "delay-all",
        "delay-leader",
        "delay-worker",
        "jitter-all",
        "jitter-majority",
        "loss-all",
        "loss-leader",
        "loss-worker",
    ],
];

/// What is asked of a plan.
#[derive(Debug, Clone, Args)]
pub struct SlowOptions {
    /// The faults of every episode, such as `fsync-slow-leader,storage-refuse-worker`; by the seed without any.
    #[arg(long, value_delimiter = ',')]
    pub faults: Vec<String>,
    /// Workloads; without any, `register`, `eos`, a stateful query by the seed, and `zookeeper` for every third seed.
    #[arg(long, value_delimiter = ',')]
    pub workloads: Vec<String>,
    /// How many pure delays come first.
    #[arg(long, default_value_t = 3)]
    pub delays: u32,
    /// How many episodes of lasting faults follow.
    #[arg(long, default_value_t = 2)]
    pub episodes: u32,
    /// Length of the storm of short faults at the end.
    #[arg(long, default_value_t = 30)]
    pub storm_seconds: u64,
}

/// Every fault's name.
#[must_use]
pub fn names() -> Vec<String> {
    let of_any = KINDS
        .iter()
        .flat_map(|kind| MEMBERS.map(|members| format!("{kind}-{members}")));
    of_any
        .chain(WORKER_KINDS.map(|kind| format!("{kind}-worker")))
        .collect()
}

/// A fault's kind and whom it meets, by its name.
#[must_use]
pub fn split(name: &str) -> (&str, &str) {
    name.rsplit_once('-').unwrap_or((name, ""))
}

/// Draws a plan.
///
/// # Errors
/// For an unknown fault.
pub fn draw(seed: u64, options: &SlowOptions) -> Result<Plan> {
    let known = names();
    for name in &options.faults {
        ensure!(
            known.contains(name),
            "unknown fault '{name}'; expected one of {known:?}"
        );
    }
    let mut schedule = Schedule {
        random: Stream::new(seed, "slow"),
        steps: Vec::new(),
        at_ms: QUIET_MS,
    };
    schedule.add_delays(options.delays);
    for _ in 0..options.episodes {
        schedule.add_episode(&options.faults);
    }
    schedule.add_storm(options.storm_seconds * 1000);
    let ends = schedule.steps.iter().map(|step| step.at_ms + step.for_ms);
    let workloads = workloads(seed, &options.workloads);
    Ok(Plan {
        version: 1,
        seed,
        mode: Mode::Isolated,
        swarm: swarm(&workloads),
        workloads,
        fault_phase_ms: ends.max().unwrap_or(0) + 200,
        steps: schedule.steps,
        in_rounds: false,
        administration: None,
        environment: BTreeMap::new(),
        first_start: BTreeMap::new(),
    })
}

fn workloads(seed: u64, asked: &[String]) -> Vec<String> {
    let mut workloads = asked.to_vec();
    if workloads.is_empty() {
        // The first needs Kafka and PostgreSQL.
        let queries = &STATEFUL[1..];
        let query = queries[(seed % queries.len() as u64) as usize];
        workloads.extend(["register", "eos", query].map(str::to_owned));
        workloads.extend(seed.is_multiple_of(3).then(|| "zookeeper".to_owned()));
    }
    workloads.push("slow".to_owned());
    workloads
}

/// The product's default timeouts, and two workers that can run all jobs without the third.
fn swarm(workloads: &[String]) -> Swarm {
    Swarm {
        voters: 3,
        spares: 0,
        workers: 3,
        slots: 4 * workloads.len() as u32,
        snapshot_after_logs: 1000,
        checkpoint_ms: 500,
        profile: "standard".to_owned(),
        heartbeat_timeout_ms: 2000,
        storage: Storage::S3,
        sinks: Storage::File,
        clients: 2,
        brokers: 0,
        state_backend: StateBackend::default(),
        parallelism: None,
        features: super::features::JobFeatures::default(),
        // With inline state, a job would not need its workers to reach snapshot storage.
        inline_threshold_kb: Some(0),
        standby: false,
        zookeeper: workloads.iter().any(|name| name == "zookeeper"),
        user_code: super::needs_user_code(workloads),
        slow: true,
        breaks_resources: false,
    }
}

/// The steps so far, and when the next one begins.
struct Schedule {
    random: Stream,
    steps: Vec<Step>,
    at_ms: u64,
}

impl Schedule {
    fn push(&mut self, name: &str, fault: Fault, for_ms: u64) {
        self.steps.push(Step {
            id: self.steps.len() as u32 + 1,
            name: name.to_owned(),
            at_ms: self.at_ms,
            for_ms,
            fault,
        });
    }

    fn pick<'a>(&mut self, names: &[&'a str]) -> &'a str {
        self.random.pick(names).copied().unwrap_or_default()
    }

    fn add_delays(&mut self, count: u32) {
        for _ in 0..count {
            let name = format!("delay-{}", self.pick(&MEMBERS));
            let (fault, for_ms) = (fault(&name, &mut self.random), self.random.between(3_000, 5_000));
            self.push(&name, fault, for_ms);
            self.at_ms += for_ms + 500;
        }
        if count > 0 {
            self.at_ms += REST_MS;
        }
    }

    fn add_episode(&mut self, asked: &[String]) {
        let mut names: Vec<&str> = asked.iter().map(String::as_str).collect();
        if names.is_empty() {
            names.extend(EPISODE.map(|list| self.pick(list)));
            self.random.shuffle(&mut names);
            // Fewer faults have a tighter bound.
            names.truncate(self.random.between(1, 3) as usize);
        }
        let faults: Vec<Fault> = names.iter().map(|name| fault(name, &mut self.random)).collect();
        let met = names
            .iter()
            .zip(&faults)
            .map(|(name, fault)| (fault, example_nodes(name)));
        let bound_ms = Slowness::of(met, 3, 3).jobs_bound_ms().unwrap_or(0);
        let end_ms = self.at_ms + STAGGER_MS * (names.len() as u64 - 1) + bound_ms + MARGIN_MS;
        for (name, fault) in names.into_iter().zip(faults) {
            self.push(name, fault, end_ms - self.at_ms);
            self.at_ms += STAGGER_MS;
        }
        self.at_ms = end_ms + REST_MS;
    }

    fn add_storm(&mut self, length_ms: u64) {
        let end_ms = self.at_ms + length_ms;
        let kinds = [&KINDS[..], &WORKER_KINDS].concat();
        while self.at_ms < end_ms {
            let kind = self.pick(&kinds);
            let members = match (WORKER_KINDS.contains(&kind), self.random.per_mille(500)) {
                (true, _) => "worker",
                (false, true) => self.pick(&MEMBERS[..3]),
                (false, false) => self.pick(&MEMBERS),
            };
            let name = format!("{kind}-{members}");
            let (fault, for_ms) = (fault(&name, &mut self.random), self.random.between(800, 3_000));
            self.push(&name, fault, for_ms);
            self.at_ms += self.random.between(50, 450);
        }
    }
}

/// Nodes that a fault may meet, to compute its bound in advance.
fn example_nodes(name: &str) -> &'static [&'static str] {
    match split(name).1 {
        "leader" => &["c1"],
        "follower" => &["c2"],
        "worker" => &["w1"],
        "majority" => &["c1", "c2"],
        "coordinators" => &["c1", "c2", "c3"],
        "workers" => &["w1", "w2", "w3"],
        _ => &["c1", "c2", "c3", "w1", "w2", "w3"],
    }
}

fn fault(name: &str, random: &mut Stream) -> Fault {
    let (kind, members) = split(name);
    let n = random.below(60);
    let target = match members {
        "leader" => Target::Leader,
        "follower" => Target::Follower(n),
        "worker" => Target::BusyWorker(n),
        "majority" => Target::Majority,
        "coordinators" => Target::Coordinators,
        "workers" => Target::Workers,
        _ => Target::All,
    };
    let mut pick = |values: &[u64]| random.pick(values).copied().unwrap_or(0);
    let packets = |target, delay_ms: u64, jitter_ms: u64, loss: u64| Fault::Packets {
        target,
        delay_ms: delay_ms as u32,
        jitter_ms: jitter_ms as u32,
        loss: loss as u32,
        duplicate: 0,
        reorder: 0,
    };
    let dropping = |shape, plane| Fault::Partition {
        shape,
        plane,
        flap_ms: None,
    };
    match kind {
        "fsync-slow" => Fault::SlowSyncs {
            target,
            delay_ms: Some(pick(&[150, 300, 500, 1000, 2000])),
        },
        // A frozen file system holds writes up too, but the workers share theirs.
        "disk-stall" if example_nodes(name).iter().all(|node| node.starts_with('c')) => {
            Fault::DiskStall { target }
        }
        "disk-stall" => Fault::SlowSyncs {
            target,
            delay_ms: None,
        },
        "delay" => packets(target, pick(&[50, 100, 200, 350, DELAY_MAX_MS]) / 2, 0, 0),
        "jitter" => packets(target, pick(&[0, 20, 100]), pick(&[20, 50, 150]), 0),
        "loss" => packets(target, 0, 0, pick(&[10, 30, 50, 100])),
        "one-way" if n.is_multiple_of(2) => dropping(Shape::OneWayIn(target), Plane::Any),
        "one-way" => dropping(Shape::OneWayOut(target), Plane::Any),
        "partial" => {
            let others = match pick(&[0, 1, 2, 3]) {
                0 if target != Target::Leader => Target::Leader,
                1 => Target::Follower(n + 1),
                2 => Target::BusyWorker(n + 1),
                _ => Target::Workers,
            };
            dropping(Shape::Between(target, others), Plane::Any)
        }
        "mtu" => Fault::WrongMtu {
            shape: Shape::Alone(target),
            frame_bytes_max: 1400,
        },
        "data-port-refuse" => Fault::Refuse {
            shape: Shape::OneWayIn(target),
            plane: Plane::DataPort,
        },
        "data-port-drop" => dropping(Shape::OneWayIn(target), Plane::DataPort),
        "storage-refuse" => Fault::Refuse {
            shape: Shape::ToStorage(target),
            plane: Plane::Storage,
        },
        "storage-hang" => dropping(Shape::ToStorage(target), Plane::Storage),
        _ => Fault::Cpu {
            target,
            percent: pick(&[5, 10]) as u32,
        },
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::collections::BTreeSet;

    fn options(delays: u32, episodes: u32, storm_seconds: u64) -> SlowOptions {
        SlowOptions {
            faults: Vec::new(),
            workloads: Vec::new(),
            delays,
            episodes,
            storm_seconds,
        }
    }

    #[test]
    fn storms_draw_every_kind_for_all_members() {
        let steps = (0..20).flat_map(|seed| draw(seed, &options(0, 0, 30)).unwrap().steps);
        let drawn: BTreeSet<String> = steps.map(|step| step.name).collect();
        assert_eq!(drawn, names().into_iter().collect());
    }

    #[test]
    fn every_episode_has_bounds_and_outlasts_them() {
        for seed in 0..300 {
            let steps = draw(seed, &options(0, 1, 0)).unwrap().steps;
            let slowness = Slowness::of(
                steps.iter().map(|step| (&step.fault, example_nodes(&step.name))),
                3,
                3,
            );
            let shortest_ms = steps.iter().map(|step| step.for_ms).min();
            for bound_ms in [slowness.writes_bound_ms(), slowness.jobs_bound_ms()] {
                assert!(bound_ms.is_some() && bound_ms < shortest_ms, "{steps:?}");
            }
        }
    }

    #[test]
    fn a_plan_survives_its_file_and_names_only_known_faults() {
        let plan = draw(7, &options(3, 2, 10)).unwrap();
        let stored = serde_json::to_string(&plan).unwrap();
        assert_eq!(serde_json::from_str::<Plan>(&stored).unwrap(), plan);
        assert!(
            EPISODE
                .concat()
                .iter()
                .all(|name| names().iter().any(|known| known == name))
        );
        let unknown = SlowOptions {
            faults: vec!["storage-hang-leader".to_owned()],
            ..options(0, 1, 0)
        };
        assert!(draw(7, &unknown).is_err());
    }
}
