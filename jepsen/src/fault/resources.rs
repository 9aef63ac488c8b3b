//! Carries out a plan of [broken resources](crate::plan::resources): breaks one, holds the fault until every job commits again,
//! repairs it, and waits for a whole cluster.

use super::checkpoints::workers_of;
use super::disk::said_by_shim;
use super::process::installed;
use super::{FaultContext, Outcome, carry_out, hdfs, machine, skipped};
use crate::check::events::note;
use crate::check::resources::{
    HELD, HeldFault, JobPlacement, PLACEMENT, Placements, RESOURCES, SETTLED_MS, STUCK, commit_times,
};
use crate::cluster::{Start, resource_file};
use crate::context::unix_time;
use crate::history::Nanos;
use crate::plan::resources::{AddedKill, FailureMode, Resource, ResourceFault, word};
use crate::plan::{Step, Target};
use anyhow::{Context, Result, bail, ensure};
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

const LOOK: Duration = Duration::from_millis(200);
const ANSWER: Duration = Duration::from_secs(2);
/// For a process to meet its fault. A follower reads snapshot storage every 3 s.
const MET: Duration = Duration::from_secs(5);
/// How long a fault outlasts its bound if a job does not recover. The allowance for the machine has to fit in.
const OVERDUE: Duration = Duration::from_secs(25);
const SETTLED: Duration = Duration::from_millis(SETTLED_MS);
/// So many looks of the reader must find new output of a job during a fault. Two of them can belong to a commit that was under
/// way before it.
const COMMITS_DURING: usize = 4;
const COMMITS_BETWEEN: usize = 2;
const DAY_MS: i64 = 86_400_000;

/// Plays the steps one after the other. Answers what could not be installed or healed.
pub(super) fn play(tools: &FaultContext, steps: &[Step]) -> Option<String> {
    let mut steps = steps.iter();
    while settle(tools) {
        let step = steps.next()?;
        tools.active.fetch_add(1, Ordering::SeqCst);
        let failure = carry_out(tools, step);
        tools.active.fetch_sub(1, Ordering::SeqCst);
        if failure.is_some() {
            return failure;
        }
    }
    None
}

/// Tries until it works, the time is over or the phase ends.
fn retry<T>(tools: &FaultContext, longest: Duration, attempt: impl Fn() -> Result<T>) -> Result<T> {
    let end = Instant::now() + longest;
    loop {
        match attempt() {
            Err(_) if Instant::now() < end && !tools.stopping() => std::thread::sleep(LOOK),
            done => return done,
        }
    }
}

/// Waits until all processes are back and all jobs commit, and notes where these run. Answers whether they do.
fn settle(tools: &FaultContext) -> bool {
    let context = tools.cluster.context();
    let since = context.now();
    let settled = retry(tools, SETTLED, || {
        have_committed(tools, since, COMMITS_BETWEEN)?;
        tools.cluster.wait_ready(0, Duration::ZERO)?;
        for name in tools.cluster.coordinators() {
            let leader = tools.cluster.status(&name).and_then(|status| status.leader);
            leader.with_context(|| format!("{name} knows no leader"))?;
        }
        Ok(serde_json::to_value(placements(tools)?)?)
    });
    let event = |f| note(context.now(), "nemesis", RESOURCES, f);
    let is_settled = settled.is_ok();
    match settled {
        Ok(jobs) => context.record(event(PLACEMENT).with("jobs", jobs)),
        Err(_) if tools.stopping() => {}
        Err(missing) => context.record(event(STUCK).with("missing", format!("{missing:#}"))),
    }
    is_settled && !tools.stopping()
}

fn have_committed(tools: &FaultContext, since: Nanos, times: usize) -> Result<()> {
    let context = tools.cluster.context();
    for (name, job) in context.jobs() {
        let commits = context.read_history(|history| commit_times(history, &job.id, &(since..Nanos::MAX)));
        ensure!(commits.len() >= times, "job {name} commits nothing");
    }
    Ok(())
}

fn placements(tools: &FaultContext) -> Result<Placements> {
    let mut placements = Placements::new();
    for (name, job) in tools.cluster.context().jobs() {
        let view = tools.cluster.ask(&format!("/v1/jobs/{}", job.id), ANSWER)?;
        ensure!(view["state"] == "RUNNING", "job {name} is {}", view["state"]);
        let placement = JobPlacement {
            name,
            attempt: view["attempt"].as_u64().context("a job has no attempt")?,
            workers: workers_of(&view),
        };
        placements.insert(job.id, placement);
    }
    Ok(placements)
}

/// A resource while it is broken.
struct Breakdown {
    /// Whether a process has met the fault.
    has_effect: Box<dyn Fn() -> bool + Send>,
    repair: Box<dyn FnOnce() -> Result<()> + Send>,
}

/// Lets the library break a directory of a process, or its log.
fn break_path(
    tools: &FaultContext,
    node: &str,
    path: &Path,
    mode: FailureMode,
    step: u32,
) -> Result<Breakdown> {
    let env = tools.cluster.env();
    let mount_point = env.work_dir().join(format!("mount-point-{step}"));
    std::fs::create_dir(&mount_point)?;
    // As after an unmount, the path is on another file system than before.
    let mounts = std::fs::read_to_string("/proc/self/mountinfo")?;
    let added = format!("0 0 0:0 / {} rw - tmpfs empty rw\n", path.display());
    std::fs::write(mount_point.with_extension("mountinfo"), mounts + &added)?;
    let (own, names) = (tools.clone(), [node.to_owned()]);
    let before = said_by_shim(tools, &names);
    // The process must not read half of the file.
    let file = resource_file(env, node);
    let draft = file.with_extension("new");
    let lines = format!("{}\n{}\n{}", word(mode), path.display(), mount_point.display());
    std::fs::write(&draft, lines)?;
    std::fs::rename(&draft, &file)?;
    Ok(Breakdown {
        has_effect: Box::new(move || said_by_shim(&own, &names) > before),
        repair: Box::new(move || Ok(std::fs::remove_file(file)?)),
    })
}

fn break_clock(tools: &FaultContext, node: &str, mode: FailureMode) -> Result<Breakdown> {
    let (jump_ms, drift_ppm) = match mode {
        FailureMode::Fail => (DAY_MS, 0),
        FailureMode::Hang => (0, -1_000_000),
        FailureMode::Vanish => (-i64::try_from(unix_time().as_millis())?, 0),
    };
    let is_read = machine::reads_clock_file(tools, node);
    match machine::clock(tools, &Target::Node(node.to_owned()), jump_ms, drift_ppm, None)? {
        Outcome::Installed(installed) => Ok(Breakdown {
            has_effect: Box::new(move || is_read),
            repair: Box::new(move || (installed.heal)().map(drop)),
        }),
        Outcome::Skipped(reason) => bail!(reason),
    }
}

fn stop_datanode(tools: &FaultContext) -> Result<Breakdown> {
    let server = hdfs::of_run(tools).context("the run has no HDFS")?.server.clone();
    let before = server.under_replicated_blocks()?;
    server.stop_datanode()?;
    let observed = server.clone();
    Ok(Breakdown {
        has_effect: Box::new(move || observed.under_replicated_blocks().is_ok_and(|now| now > before)),
        repair: Box::new(move || server.restart_datanodes()),
    })
}

pub(super) fn install(tools: &FaultContext, step: u32, fault: &ResourceFault) -> Result<Outcome> {
    let node = match &fault.target {
        Some(target) => tools.resolve(target).pop(),
        None => Some("hdfs".to_owned()),
    };
    let Some(node) = node else {
        return skipped("no process has that role");
    };
    let mut owner = None;
    if fault.resource == Resource::JobDirectory {
        let jobs = retry(tools, SETTLED, || placements(tools))?.into_values();
        let here = Vec::from_iter(jobs.filter(|job| job.workers.contains(&node)));
        owner = here.into_iter().cycle().nth(step as usize).map(|job| job.name);
    }
    // A coordinator has to end when it cannot write its Raft log.
    let ends_process = fault.resource == Resource::RaftDisk && fault.mode != FailureMode::Hang;
    if ends_process {
        tools.cluster.expect_exit(&node, true)?;
    }
    let env = tools.cluster.env();
    let since = tools.cluster.context().now();
    let break_at = |path: &Path| break_path(tools, &node, path, fault.mode, step);
    let breakdown = match (fault.resource, &owner) {
        (Resource::RaftDisk | Resource::LocalDisk, _) => break_at(&env.work_dir().join(&node))?,
        (Resource::SnapshotStorage, _) => break_at(&env.checkpoint_dir())?,
        (Resource::Output, _) => break_at(&env.shared_dir())?,
        (Resource::JobDirectory, Some(job)) => break_at(&env.shared_dir().join(job))?,
        (Resource::JobDirectory, None) => return skipped("the worker has no job"),
        (Resource::Log, _) => break_at(Path::new("log"))?,
        (Resource::Clock, _) => break_clock(tools, &node, fault.mode)?,
        (Resource::Datanode, _) => stop_datanode(tools)?,
    };
    let mut held = HeldFault {
        step,
        fault: fault.clone(),
        node: node.clone(),
        owner,
        checkpoint_ms: tools.cluster.context().checkpoint_ms(),
        during: since..since,
        killed: None,
        has_effect: false,
        has_recovered: false,
    };
    let own = tools.clone();
    let heal = move || {
        let holding = hold(&own, &mut held, &breakdown);
        (breakdown.repair)()?;
        holding?;
        if held.fault.target.is_some() {
            bring_back(&own, &held.node, ends_process)?;
        }
        Ok(Some(held.has_effect))
    };
    Ok(installed(vec![node], fault.name(), heal, None))
}

/// Lets a fault last until its verdict is known, and notes what has happened.
fn hold(tools: &FaultContext, held: &mut HeldFault, breakdown: &Breakdown) -> Result<()> {
    let context = tools.cluster.context();
    let least_until = Instant::now() + Duration::from_millis(held.fault.least_ms);
    if let Some(kill) = &held.fault.kill {
        held.killed = Some(kill_meanwhile(tools, held, kill)?);
    }
    let _ = retry(tools, MET, || {
        (breakdown.has_effect)().then_some(()).context("not met")
    });
    tools.sleep(least_until.saturating_duration_since(Instant::now()));
    let since = context.now();
    let longest = Duration::from_millis(held.bound_ms()) + OVERDUE;
    held.has_recovered = retry(tools, longest, || have_committed(tools, since, COMMITS_DURING)).is_ok();
    held.during.end = context.now();
    held.has_effect = (breakdown.has_effect)();
    let event = note(held.during.end, "nemesis", RESOURCES, HELD);
    context.record(event.with("held", serde_json::to_value(&*held)?));
    Ok(())
}

/// Kills a process and starts it again. Answers which, and when.
fn kill_meanwhile(tools: &FaultContext, held: &HeldFault, kill: &AddedKill) -> Result<(String, Nanos)> {
    tools.sleep(Duration::from_millis(kill.after_ms));
    let victim = match &kill.target {
        // In the middle of an election there is no leader to kill.
        Some(target) => retry(tools, MET, || tools.resolve(target).pop().context("no victim"))
            .or_else(|missing| tools.cluster.coordinators().pop().ok_or(missing))?,
        None => held.node.clone(),
    };
    let at = tools.cluster.context().now();
    tools.cluster.kill(&victim)?;
    // A process may refuse to start without a disk or snapshot storage, and then stays down until the repair.
    let is_needed =
        [Resource::RaftDisk, Resource::LocalDisk, Resource::SnapshotStorage].contains(&held.fault.resource);
    let start = Start {
        expected: is_needed && victim == held.node,
        ..Start::default()
    };
    tools.cluster.start_node(&victim, start)?;
    Ok((victim, at))
}

/// Starts a process again that its fault has ended, or is about to end.
fn bring_back(tools: &FaultContext, node: &str, is_ending: bool) -> Result<()> {
    tools
        .cluster
        .expect_exit(node, is_ending || !tools.cluster.runs(node))?;
    if is_ending || !tools.cluster.runs(node) {
        tools.cluster.kill(node)?;
        tools.cluster.start_node(node, Start::default())?;
    }
    Ok(())
}
