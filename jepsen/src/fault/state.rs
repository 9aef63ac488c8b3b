//! Faults in the middle of a step of keyed state: a lazy load, a compaction, a standby's copying. Such a step lasts
//! milliseconds, so a worker is started with a crash point in it.

use super::checkpoints::{accept_fallback, is_missing, manifest_file, newest};
use super::process::{installed, start_all};
use super::recovery::wait;
use super::{FaultContext, Outcome, skipped};
use crate::check::events::note;
use crate::check::faults::DAMAGED_OBJECT;
use crate::check::results::DEBEZIUM;
use crate::cluster::Start;
use crate::env::SHARED;
use crate::env::disk::{Flipped, files_below, flip};
use crate::plan::Target;
use crate::runner::inject;
use anyhow::Result;
use holdfast_common::inject::points::WORKER_FOLLOW;
use holdfast_common::markers::NOT_RESTORABLE;
use holdfast_drill::seed::Stream;
use nix::sys::signal::Signal;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

/// Longest answer.
const ANSWER: Duration = Duration::from_secs(1);
/// Longest wait for a worker to come to a crash point or to a damaged object. Otherwise the fault had no effect.
const REACHED: Duration = Duration::from_secs(6);
/// Between two questions whether the damage was found.
const LOOK: Duration = Duration::from_millis(50);
/// For which a standby stalls, and after how much of that it has to take over: some checkpoints later.
const LAG: Duration = Duration::from_millis(2000);
const LAG_BEFORE_KILL: Duration = Duration::from_millis(900);

/// A worker that was started with a crash point.
struct Armed {
    worker: String,
    fired_before: u64,
}

impl Armed {
    /// Starts a worker that is down. `arming` is the value of `HOLDFAST_INJECT`.
    fn start(tools: &FaultContext, worker: &str, arming: String, ends: bool) -> Result<Self> {
        let fired_before = inject::times_fired(&tools.logs, worker);
        let start = Start {
            extra: BTreeMap::from([("HOLDFAST_INJECT".to_owned(), arming)]),
            expected: ends,
            ..Start::default()
        };
        tools.cluster.start_node(worker, start)?;
        Ok(Self {
            worker: worker.to_owned(),
            fired_before,
        })
    }

    /// Whether it comes to its point in time.
    fn fires(&self, tools: &FaultContext) -> bool {
        let has_fired = || (inject::times_fired(&tools.logs, &self.worker) > self.fired_before).then_some(());
        wait(tools, REACHED, has_fired).is_some()
    }
}

/// One worker, and the others.
fn choose(tools: &FaultContext, target: &Target) -> Option<(String, Vec<String>)> {
    let mut others = tools.cluster.workers();
    let one = tools.resolve_among(target, &others).pop()?;
    others.retain(|other| *other != one);
    Some((one, others))
}

pub(super) fn kill_at_point(tools: &FaultContext, target: &Target, point: &str, hit: u64) -> Result<Outcome> {
    let Some((victim, others)) = choose(tools, target) else {
        return skipped("there is no worker");
    };
    let (Some(lease), Some(of_others)) = (tools.lease(std::slice::from_ref(&victim)), tools.lease(&others))
    else {
        return skipped("a worker is not free");
    };
    let targets = tools.cluster.workers();
    targets.iter().try_for_each(|worker| tools.cluster.kill(worker))?;
    let armed = Armed::start(
        tools,
        &victim,
        format!("point={point},hit={hit},action=abort"),
        true,
    )?;
    start_all(tools, &others)?;
    drop(of_others);
    let has_fired = armed.fires(tools);
    // One that has not come to its point must not come to it later.
    tools.cluster.kill(&victim)?;
    let detail = format!("SIGKILL, then {victim} at passage {hit} of {point}");
    let own = tools.clone();
    let heal = move || start_all(&own, &[victim]).map(|()| Some(has_fired));
    Ok(installed(targets, detail, heal, Some(lease)))
}

pub(super) fn lag_standby(tools: &FaultContext, target: &Target) -> Result<Outcome> {
    let targets = tools.cluster.workers();
    let (Some((standby, others)), Some(lease)) = (choose(tools, target), tools.lease(&targets)) else {
        return skipped("a worker is not free");
    };
    tools.cluster.kill(&standby)?;
    let arming = format!("point={WORKER_FOLLOW},hit=8,action=delay:{}", LAG.as_millis());
    let lags = Armed::start(tools, &standby, arming, false)?.fires(tools);
    if lags {
        tools.sleep(LAG_BEFORE_KILL);
    }
    others.iter().try_for_each(|worker| tools.cluster.kill(worker))?;
    let own = tools.clone();
    let heal = move || start_all(&own, &others).map(|()| Some(lags));
    let detail = format!("{standby} stalls as a standby, SIGKILL to the others");
    Ok(installed(targets, detail, heal, Some(lease)))
}

/// A keyed object that a job's newest checkpoint has written. No older checkpoint names it.
struct NewObject {
    job: String,
    checkpoint: u64,
    file: PathBuf,
}

pub(super) fn damage_loading(tools: &FaultContext, target: &Target, at: u64) -> Result<Outcome> {
    let Some((worker, _)) = choose(tools, target) else {
        return skipped("there is no worker");
    };
    // No other fault may take the disk away meanwhile.
    let Some(lease) = tools.lease(&[worker.clone(), SHARED.to_owned()]) else {
        return skipped("the worker or its disk is not free");
    };
    // Its jobs complete no more checkpoints.
    tools.cluster.signal(&worker, Signal::SIGSTOP)?;
    let object = new_object(
        tools,
        &worker,
        &mut Stream::new(tools.seed ^ at, "damage-loading"),
    );
    // Records come first in a run, and its index last: the index is read before the task starts.
    let bit = object.as_ref().map(|object| Flipped {
        file: object.file.clone(),
        offset: at % 8,
        bit: 0,
    });
    let is_flipped = bit.as_ref().map(flip_if_there).transpose();
    tools.cluster.kill(&worker)?;
    start_all(tools, std::slice::from_ref(&worker))?;
    let (Some(object), Some(bit), Some(true)) = (object, bit, is_flipped?) else {
        let detail = "SIGKILL; its newest checkpoints had no keyed object of their own";
        return Ok(installed(vec![worker], detail, || Ok(Some(false)), Some(lease)));
    };
    let is_found = wait(tools, REACHED, || outcome_of_damage(tools, &object)).unwrap_or(false);
    if is_found {
        accept_fallback(tools, &object.job);
    }
    flip_if_there(&bit)?;
    // One more may be under way. If no coordinator answers, any later one may have named the object.
    let last = latest(tools, &object.job).map_or(object.checkpoint + 100, |latest| latest + 1);
    let context = tools.cluster.context();
    let damaged = note(context.now(), "harness", "harness", DAMAGED_OBJECT).with("job", object.job);
    context.record(damaged.with("first", object.checkpoint).with("last", last));
    let detail = format!("{} byte {}, then SIGKILL", bit.file.display(), bit.offset);
    Ok(installed(
        vec![worker],
        detail,
        move || Ok(Some(is_found)),
        Some(lease),
    ))
}

/// Flips a bit, unless the collector has deleted the file.
fn flip_if_there(bit: &Flipped) -> Result<bool> {
    match flip(bit) {
        Err(error) if is_missing(&error) => Ok(false),
        flipped => flipped.map(|()| true),
    }
}

fn latest(tools: &FaultContext, job: &str) -> Option<u64> {
    let list = tools
        .cluster
        .ask(&format!("/v1/jobs/{job}/checkpoints"), ANSWER)
        .ok()?;
    list["history"]
        .as_array()?
        .iter()
        .filter_map(|checkpoint| checkpoint["id"].as_u64())
        .max()
}

/// True once the job has given the checkpoint up. False once it has gone on without reading the object, from a local copy:
/// soon no retained checkpoint would be whole.
fn outcome_of_damage(tools: &FaultContext, object: &NewObject) -> Option<bool> {
    std::thread::sleep(LOOK);
    let exceptions = tools
        .cluster
        .ask(&format!("/v1/jobs/{}/exceptions", object.job), ANSWER)
        .ok()?;
    let text = exceptions.to_string();
    let mut naming = object.checkpoint..=object.checkpoint + 1;
    if naming.any(|checkpoint| text.contains(&format!("checkpoint {checkpoint} {NOT_RESTORABLE}"))) {
        return Some(true);
    }
    let list = tools
        .cluster
        .ask(&format!("/v1/jobs/{}/checkpoints", object.job), ANSWER)
        .ok()?;
    let restored = list["latest"]["restored"]["id"].as_u64()?;
    (restored >= object.checkpoint && list["latest"]["completed"]["id"].as_u64()? > restored).then_some(false)
}

/// Of any job with a way back. PostgreSQL cannot take rows back, so that job has none.
fn new_object(tools: &FaultContext, worker: &str, random: &mut Stream) -> Option<NewObject> {
    let ask = |path: &str| tools.cluster.ask(path, ANSWER).ok();
    let overview = ask("/v1/jobs/overview")?;
    let jobs = overview["jobs"]
        .as_array()?
        .iter()
        .filter(|job| job["name"] != DEBEZIUM && job["state"] != "FINISHED");
    let mut jobs: Vec<&str> = jobs.filter_map(|job| job["jid"].as_str()).collect();
    random.shuffle(&mut jobs);
    jobs.into_iter().find_map(|job| {
        let subtasks = subtasks_on(&ask(&format!("/v1/jobs/{job}"))?, worker);
        let (checkpoint, manifest) = newest(&ask(&format!("/v1/jobs/{job}/checkpoints"))?, &tools.damaged())?;
        let manifest = manifest_file(tools, &manifest);
        let mut files = files_below(manifest.parent()?).ok()?;
        files.retain(|(path, _)| {
            path.to_str()
                .and_then(subtask_of)
                .is_some_and(|subtask| subtasks.contains(&subtask))
        });
        let (file, _) = files.into_iter().max_by_key(|(_, size)| *size)?;
        Some(NewObject {
            job: job.to_owned(),
            checkpoint,
            file,
        })
    })
}

/// The numbers of a job's subtasks on a worker.
fn subtasks_on(job: &Value, worker: &str) -> BTreeSet<u64> {
    let vertices = job["vertices"].as_array().into_iter().flatten();
    let subtasks = vertices.flat_map(|vertex| vertex["subtasks"].as_array().into_iter().flatten());
    let here = subtasks.filter(|subtask| subtask["taskmanager-id"] == worker);
    here.filter_map(|subtask| subtask["subtask"].as_u64()).collect()
}

/// The subtask that wrote a keyed object, `…/vVERTEX-SUBTASK-N.keyed`.
fn subtask_of(path: &str) -> Option<u64> {
    path.strip_suffix(".keyed")?.rsplit('-').nth(1)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_common::layout;

    #[test]
    fn a_keyed_object_names_its_subtask() {
        let part = "c-1/chk/0000000007/a3/v2-1.part";
        assert_eq!(subtask_of(&layout::keyed(part, 0)), Some(1));
        assert_eq!(subtask_of(part), None);
    }
}
