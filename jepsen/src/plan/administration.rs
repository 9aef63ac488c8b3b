//! Plans of an administrator: rounds of a server's routine operations, each with a condition that the job is in meanwhile.

use super::generate::{self, PlanOptions};
use super::{Mode, Plan};
use crate::check::administrator::ADMINISTRATOR;
use holdfast_drill::seed::Stream;
use serde::{Deserialize, Serialize};

/// The server that is administered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum ServerKind {
    /// PostgreSQL 18, which the job reads.
    Postgres,
    /// MySQL, which the job reads.
    Mysql,
    /// MariaDB, which the job reads.
    Mariadb,
    /// Iceberg tables in a REST catalog, which the job writes.
    Iceberg,
}

const OF_DATABASES: &[&str] = &[
    "add-column",
    "add-generated-column",
    "drop-column",
    "widen-column",
    "index",
    "optimize",
    "add-partition",
    "bulk-update",
    "two-phase-commit",
    "other-table",
    "rotate-log",
    "end-sessions",
];
const OF_BINLOGS: &[&str] = &["move-column", "online-migration", "row-metadata", "other-gtids"];
/// Compaction comes twice, because Java reads every delete file again for each older data file.
const OF_ICEBERG: &[&str] = &[
    "compact",
    "compact",
    "expire",
    "expire-metadata",
    "rewrite-manifests",
    "remove-orphans",
    "add-column",
    "drop-column",
    "rename-column",
    "evolve-partitions",
];
const MAJOR_OF_DATABASES: &[&str] = &[
    "crash",
    "failover",
    "restore",
    "lose-log",
    "truncate",
    "truncate-partition",
    "drop-partition",
    "exchange-partition",
    "rename-column",
    "rewrite-values",
    "new-table",
];

impl ServerKind {
    /// The operations that fill a round.
    #[must_use]
    pub fn minor_operations(self) -> Vec<&'static str> {
        match self {
            Self::Postgres => [OF_DATABASES, &["cluster", "replica-identity"]].concat(),
            Self::Mysql => [OF_DATABASES, OF_BINLOGS, &["compressed-transaction"]].concat(),
            Self::Mariadb => [OF_DATABASES, OF_BINLOGS].concat(),
            Self::Iceberg => OF_ICEBERG.to_vec(),
        }
    }

    /// The operations that take long or may stop the job. A round has one, so that a stop has one cause.
    #[must_use]
    pub fn major_operations(self) -> Vec<&'static str> {
        match self {
            Self::Postgres => [MAJOR_OF_DATABASES, &["swap-table"]].concat(),
            Self::Mysql | Self::Mariadb => MAJOR_OF_DATABASES.to_vec(),
            Self::Iceberg => vec!["rename-table", "upgrade-table"],
        }
    }
}

/// What the job does during a round's operations.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum JobCondition {
    /// Its worker is killed in the middle of the round, and again while its advice is followed.
    Crashing,
    /// It has stopped with a savepoint, and is resumed afterwards.
    Stopped,
    /// Its worker is paused, so it falls behind and keeps its connections.
    Paused,
    /// It runs.
    Running,
    /// Its worker is dead, so it falls behind and restores a checkpoint.
    Down,
}

/// Operations with the application's writes between them. Afterwards the copy is compared with its source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Round {
    /// What the job does meanwhile.
    pub condition: JobCondition,
    /// The operations' names.
    pub operations: Vec<String>,
}

/// What an administrator does in a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Administration {
    /// To which server.
    pub server: ServerKind,
    /// In this order.
    pub rounds: Vec<Round>,
}

/// An endless order of names, in which each comes once before one comes twice. It is empty if all are excepted.
fn shuffled(
    mut names: Vec<&'static str>,
    except: &[String],
    mut random: Stream,
) -> impl Iterator<Item = String> {
    names.retain(|name| !except.iter().any(|excepted| excepted == name));
    let pass = move || {
        random.shuffle(&mut names);
        (!names.is_empty()).then(|| names.clone())
    };
    std::iter::from_fn(pass).flatten().map(str::to_owned)
}

/// Draws a plan with `count` operations, none of which is named in `except`.
#[must_use]
pub fn draw(seed: u64, server: ServerKind, count: usize, except: &[String]) -> Plan {
    use JobCondition::{Crashing, Down, Paused, Running, Stopped};
    let stream = |concern: &str| Stream::new(seed, &format!("{server:?} {concern}"));
    let mut minor = shuffled(server.minor_operations(), except, stream("minor"));
    let mut major = shuffled(server.major_operations(), except, stream("major"));
    let mut random = stream("rounds");
    let mut rounds = Vec::new();
    let mut left = count;
    for condition in [Crashing, Stopped, Paused, Running, Down].into_iter().cycle() {
        let size = left.min(random.between(6, 14) as usize);
        let mut operations: Vec<String> = major.next().into_iter().chain(&mut minor).take(size).collect();
        if operations.is_empty() {
            break;
        }
        random.shuffle(&mut operations);
        left -= operations.len();
        rounds.push(Round {
            condition,
            operations,
        });
    }
    let options = PlanOptions {
        faults: Vec::new(),
        swarm: false,
        workloads: vec![ADMINISTRATOR.to_owned()],
        fault_phase_ms: 0,
        mode: Mode::Loopback,
        object_storage: false,
    };
    let mut plan = generate::draw_with_profile(seed, &options, Some("standard"));
    // The processors are for the server.
    plan.swarm.voters = 1;
    plan.swarm.workers = 1;
    plan.swarm.snapshot_after_logs = 1000;
    plan.swarm.heartbeat_timeout_ms = 3000;
    plan.swarm.checkpoint_ms = if server == ServerKind::Iceberg { 400 } else { 200 };
    plan.administration = Some(Administration { server, rounds });
    plan
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use clap::ValueEnum;
    use std::collections::BTreeSet;

    fn rounds(seed: u64, server: ServerKind, except: &[String]) -> Vec<Round> {
        draw(seed, server, 500, except).administration.unwrap().rounds
    }

    #[test]
    fn five_hundred_operations_have_every_kind_and_one_major_one_in_each_round() {
        for (seed, server) in (0..12).zip(ServerKind::value_variants().iter().cycle()) {
            let drawn = rounds(seed, *server, &[]);
            assert_eq!(drawn, rounds(seed, *server, &[]));
            assert_ne!(drawn, rounds(seed + 1, *server, &[]));
            let names = drawn.iter().flat_map(|round| &round.operations);
            assert_eq!(names.clone().count(), 500);
            let major = server.major_operations();
            let all = BTreeSet::from_iter([server.minor_operations(), major.clone()].concat());
            assert_eq!(names.map(String::as_str).collect::<BTreeSet<_>>(), all);
            for round in &drawn {
                let majors = round
                    .operations
                    .iter()
                    .filter(|name| major.contains(&name.as_str()));
                assert_eq!(majors.count(), 1, "{round:?}");
            }
        }
    }

    #[test]
    fn excepted_operations_are_replaced_by_others() {
        let except = ["rename-table", "upgrade-table", "compact"].map(str::to_owned);
        let drawn = rounds(1, ServerKind::Iceberg, &except);
        let names = drawn.iter().flat_map(|round| &round.operations);
        assert_eq!(names.filter(|name| !except.contains(name)).count(), 500);
    }
}
