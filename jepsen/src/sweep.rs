//! The crash-point sweep: a process ends, loses power, stalls or fails at every named point, in a short run each.

use crate::cli::{Total, print_outcome, word};
use crate::history::Verdict;
use crate::plan::generate::{self, PlanOptions};
use crate::plan::operations::Operation;
use crate::plan::{Fault, Plan, Plane, Shape, Step, Storage, Target};
use crate::report;
use crate::runner::{Outcome, Runner, inject};
use anyhow::{Context, Result, ensure};
use holdfast_common::inject::points::{self, POINTS, Point, Role};
use holdfast_drill::seed::Stream;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// What a point does to its process.
const ACTIONS: [&str; 4] = ["abort", "power", "delay", "error"];
/// How long a point stalls its process, in milliseconds: longer than any lease.
const DELAY_MS: u64 = 3_000;
/// How much longer the second run is, after a point did not fire in the first.
const RETRY_FACTOR: u32 = 4;
/// Which passage fires.
const HITS: [u64; 3] = [1, 2, 5];
/// Parts of the names of points that a process passes once, or a few times in a run: they fire at the first passage.
const RARE: [&str; 21] = [
    "savepoint.metadata",
    "leader.import",
    "leader.switch",
    "operation.end",
    "bootstrap",
    "register",
    "claim",
    "submit",
    "cancel",
    "end-job",
    "membership",
    "truncate",
    "purge",
    "snapshot.install",
    "vote.answer",
    "welcome",
    "restore",
    "reattach",
    "local-copy.read",
    "state.rollback",
    "state.load.before",
];

/// The points that only operations on a job pass, with those operations.
const OF_OPERATIONS: [(&str, &[Operation]); 5] = [
    (
        points::LEADER_SAVEPOINT_OBJECT,
        &[Operation::Restore, Operation::Savepoint],
    ),
    (
        points::LEADER_SAVEPOINT_METADATA,
        &[Operation::Restore, Operation::Savepoint],
    ),
    (points::LEADER_IMPORT, &[Operation::Restore]),
    (
        points::LEADER_SWITCH,
        &[Operation::Update, Operation::Rescale, Operation::UpdateFailing],
    ),
    (
        points::LEADER_OPERATION_END,
        &[Operation::Restore, Operation::Update, Operation::Savepoint],
    ),
];

/// A point and what happens there.
#[derive(Debug, Clone)]
pub struct Combination {
    /// The point.
    pub point: &'static Point,
    /// The action.
    pub action: &'static str,
    /// The passage.
    pub hit: u64,
}

/// The combinations that are asked for. A point at which nothing can fail in production has no `error`.
///
/// # Errors
/// For a name that there is not.
pub fn choose(points: &[String], actions: &[String]) -> Result<Vec<Combination>> {
    for name in points {
        ensure!(
            POINTS.iter().any(|point| point.name == name),
            "unknown crash point '{name}'"
        );
    }
    for name in actions {
        ensure!(
            ACTIONS.contains(&name.as_str()),
            "unknown action '{name}'; expected one of {ACTIONS:?}"
        );
    }
    let mut chosen = Vec::new();
    for (number, point) in POINTS.iter().enumerate() {
        if !points.is_empty() && !points.iter().any(|name| name == point.name) {
            continue;
        }
        for (turn, action) in ACTIONS.into_iter().enumerate() {
            let wanted = actions.iter().any(|name| name == action) && (action != "error" || point.can_fail());
            let hit = match RARE.iter().any(|word| point.name.contains(word)) {
                true => 1,
                false => HITS[(number + turn) % HITS.len()],
            };
            if wanted {
                chosen.push(Combination { point, action, hit });
            }
        }
    }
    Ok(chosen)
}

/// The plan of one combination: the point is armed on every node of its role from its first start, and faults see to it
/// that elections, recoveries, cancellations and changes of membership happen at all.
fn plan(runner: &Runner, combination: &Combination, time: Duration) -> Plan {
    let seed =
        xxhash_rust::xxh3::xxh3_64(format!("{}{}", combination.point.name, combination.action).as_bytes());
    let operations = OF_OPERATIONS
        .iter()
        .find(|(point, _)| *point == combination.point.name);
    let is_of_state = combination.point.name.starts_with("state.") || operations.is_some();
    let workloads: &[&str] = match is_of_state {
        true => &["join", "aggregates"],
        false => &["register", "jobs", "eos", "catalogue"],
    };
    // A purge or a fifth snapshot takes hundreds of entries, which a slow machine does not write in the usual time.
    let name = combination.point.name;
    let time = match name.starts_with("raft.purge") || name.starts_with("raft.snapshot") {
        true => 3 * time,
        false => time,
    };
    let plan_options = PlanOptions {
        faults: Vec::new(),
        swarm: false,
        workloads: workloads.iter().map(|name| (*name).to_owned()).collect(),
        fault_phase_ms: time.as_millis() as u64,
        mode: runner.preflight.mode(),
        object_storage: false,
    };
    let mut plan = generate::draw(seed, &plan_options);
    plan.swarm.voters = 3;
    plan.swarm.workers = 2;
    plan.swarm.storage = Storage::File;
    if is_of_state {
        plan.swarm.keep_state_in_runs();
    }
    let of_copies = [
        points::WORKER_FOLLOW,
        points::WORKER_COPY_WRITE,
        points::WORKER_COPY_READ,
    ];
    if of_copies.contains(&combination.point.name) {
        plan.swarm.add_standbys();
        // A restore takes inline parts from the manifest in snapshot storage, and would read no local copy.
        plan.swarm.inline_threshold_kb = Some(0);
    }
    // A short log: a follower that lags gets a snapshot. It would take the place of cutting entries off.
    plan.swarm.snapshot_after_logs = match combination.point.name.contains("truncate") {
        true => 8192,
        false => 50,
    };
    plan.swarm.checkpoint_ms = 200;
    "standard".clone_into(&mut plan.swarm.profile);
    let action = match combination.action {
        "delay" => format!("delay:{DELAY_MS}"),
        other => other.to_owned(),
    };
    let inject = format!(
        "point={},hit={},action={action}",
        combination.point.name, combination.hit
    );
    for name in armed(combination.point) {
        let environment = BTreeMap::from([("HOLDFAST_INJECT".to_owned(), inject.clone())]);
        plan.first_start.insert((*name).to_owned(), environment);
    }
    plan.steps = stir(
        combination,
        plan_options.fault_phase_ms,
        &mut Stream::new(seed, "stir"),
    );
    if let Some((_, operations)) = operations {
        // On both jobs in turn. Each new leader is armed too, and meets the operation that its predecessor has left.
        for (turn, operation) in (0..6).zip(operations.iter().cycle()) {
            let id = plan.steps.len() as u32 + 1;
            plan.steps
                .push(operation.step(id, 1_000 + turn * 700, turn + turn / 2, seed % 60 + turn));
        }
    }
    plan
}

/// Whose first start is armed: one node, so that a majority goes on, unless it is unknown which node will pass the point.
fn armed(point: &Point) -> &'static [&'static str] {
    let any = |parts: &[&str]| parts.iter().any(|part| point.name.contains(part));
    match point.role {
        Role::Worker => &["w1"],
        Role::Coordinator if any(&["leader.", "membership", "truncate", "snapshot.install"]) => {
            &["c1", "c2", "c3"]
        }
        // The first coordinator is the first leader.
        Role::Coordinator if any(&["replicated", "vote.answer"]) => &["c2"],
        Role::Coordinator => &["c1"],
    }
}

/// What makes the point be passed.
fn stir(combination: &Combination, phase_ms: u64, random: &mut Stream) -> Vec<Step> {
    let step = |id: u32, name: &str, at_ms: u64, for_ms: u64, fault: Fault| Step {
        id,
        name: name.to_owned(),
        at_ms,
        for_ms,
        fault,
    };
    let at = 1_500 + random.below(500);
    let worker = Fault::Kill {
        target: Target::Node("w2".into()),
        again_after_ms: None,
    };
    let name = combination.point.name;
    let cut = |target| Fault::Partition {
        shape: Shape::AmongCoordinators(target),
        plane: Plane::Any,
        flap_ms: None,
    };
    // Clients still reach a leader that is cut off: it logs what no other coordinator has. A follower that is cut off lags
    // behind. Neither starts anew, or it would not be armed any more.
    if name.contains("truncate") {
        return vec![step(1, "partition-leader", at, 3_000, cut(Target::Leader))];
    }
    if name.contains("snapshot.install") {
        // Until the leader has purged the entries that the follower lacks.
        return vec![step(
            1,
            "partition-follower",
            at,
            phase_ms * 3 / 4,
            cut(Target::Follower(0)),
        )];
    }
    let mut steps = vec![step(1, "transfer-leader", at, 300, Fault::Transfer)];
    if name.contains("membership") {
        let target = Target::Follower(0);
        steps.push(step(
            2,
            "member-remove-follower",
            at + 1_000,
            1_000,
            Fault::MemberRemove { target },
        ));
    } else {
        steps.push(step(2, "kill-worker", at + 1_500, 300, worker));
    }
    steps.push(step(3, "transfer-leader", at + 3_500, 300, Fault::Transfer));
    steps
}

/// Runs a combination, and repeats it with a longer fault phase if its point did not fire. On a busy machine, a process may
/// not reach its fifth commit or compaction in the usual time.
fn meet(runner: &Runner, combination: &Combination, time: Duration) -> Result<(Outcome, bool)> {
    let run = |time| -> Result<(Outcome, bool)> {
        let plan = plan(runner, combination, time);
        let outcome = runner.run(&plan)?;
        let fires = inject::fired(&plan, &outcome.dir.join("logs")).unwrap_or(0);
        print_outcome(&outcome);
        Ok((outcome, fires > 0))
    };
    let (outcome, did_fire) = run(time)?;
    let is_vacuous =
        !did_fire && outcome.info.verdict == Verdict::Unknown && outcome.info.harness_error.is_none();
    if is_vacuous && !runner.interrupted.load(Ordering::SeqCst) {
        println!("  it did not fire: once more, {RETRY_FACTOR} times as long");
        return run(RETRY_FACTOR * time);
    }
    Ok((outcome, did_fire))
}

/// Runs every combination and writes `sweep.md` beside the runs. A combination whose point did not fire has shown nothing: it
/// is unknown, and so is the sweep.
///
/// # Errors
/// If a run cannot be written.
pub fn sweep(runner: &Runner, chosen: &[Combination], time: Duration) -> Result<Verdict> {
    let mut total = Total::default();
    let mut table =
        String::from("| point | action | passage | fired | verdict | run |\n|---|---|---|---|---|---|\n");
    let mut did_fire = 0;
    for (number, combination) in chosen.iter().enumerate() {
        if runner.interrupted.load(Ordering::SeqCst) {
            break;
        }
        let name = combination.point.name;
        println!(
            "{} of {}: {name} {} at passage {}",
            number + 1,
            chosen.len(),
            combination.action,
            combination.hit
        );
        let (outcome, fired) = meet(runner, combination, time)?;
        did_fire += usize::from(fired);
        total.add(&outcome);
        let run = outcome
            .dir
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        let yes = if fired { "yes" } else { "no" };
        let _ = writeln!(
            table,
            "| {name} | {} | {} | {yes} | {} | {run} |",
            combination.action,
            combination.hit,
            word(outcome.info.verdict)
        );
    }
    let path = runner.runs.parent().context("no directory")?.join("sweep.md");
    std::fs::write(&path, table).with_context(|| path.display().to_string())?;
    report::write_index(&runner.runs)?;
    println!("{}; {did_fire} of {} points fired", total.line(), chosen.len());
    Ok(total.verdict())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn all() -> Vec<String> {
        ACTIONS.map(str::to_owned).to_vec()
    }

    #[test]
    fn every_point_is_there_and_errors_only_where_they_can_be_answered() {
        let chosen = choose(&[], &all()).unwrap();
        assert!(
            POINTS
                .iter()
                .all(|p| chosen.iter().filter(|c| c.point.name == p.name).count() >= 3)
        );
        let errors: Vec<&Combination> = chosen.iter().filter(|c| c.action == "error").collect();
        assert!(errors.len() >= 40 && errors.iter().all(|c| c.point.can_fail()));
        assert!(choose(&["nowhere".into()], &all()).is_err());
        assert!(choose(&[], &["melt".into()]).is_err());
    }
}
