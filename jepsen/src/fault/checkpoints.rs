//! Damage at rest: a bit of a job's newest checkpoint is flipped while all processes run, and one of the job's workers is
//! killed, so that the next attempt comes upon it. The bit is flipped back afterwards. Output that is committed is never touched.

use super::process::installed;
use super::{FaultContext, Outcome, skipped};
use crate::cluster::Start;
use crate::env::disk::{self, Flipped, files_below, flip_in};
use crate::env::{OBJECTS, SHARED};
use crate::plan::Target;
use anyhow::{Context, Result};
use holdfast_common::markers::{NOT_RESTORABLE, REPLACES_VISIBLE_FILES};
use holdfast_drill::seed::Stream;
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Longest answer.
const ANSWER: Duration = Duration::from_secs(1);
/// Longest that is waited for a worker to detect the damage, once the worker is back.
const FOUND: Duration = Duration::from_secs(3);

/// A checkpoint that can be damaged.
struct Victim {
    job: String,
    checkpoint: u64,
    /// Its `external_path`.
    manifest: String,
    /// Whose end makes the job restore it.
    worker: String,
}

pub(super) fn flip(tools: &FaultContext, target: &Target, at: u64) -> Result<Outcome> {
    if tools.cluster.runs(OBJECTS) {
        return skipped("snapshots are stored on an object server in this run");
    }
    let mut random = Stream::new(tools.seed ^ at, "flip-checkpoint");
    let Some(victim) = find(tools, target, &mut random) else {
        return skipped("no job runs whose newest checkpoint has a whole one before it");
    };
    // No other fault may take the disk away meanwhile.
    let leased = [victim.worker.clone(), SHARED.to_owned()];
    let Some(lease) = tools.lease(&leased) else {
        return skipped("the worker or its disk is not free");
    };
    let manifest = manifest_file(tools, &victim.manifest);
    let dir = manifest.parent().context("a manifest without a directory")?;
    let Some(flipped) = damage(dir, &mut random)? else {
        return skipped("the checkpoint is gone: its job has just ended");
    };
    tools.damaged().insert(victim.manifest);
    tools.cluster.kill(&victim.worker)?;
    // The checkers read from the path which checkpoint it was.
    let detail = format!(
        "{} byte {} bit {}, then SIGKILL",
        flipped.file.display(),
        flipped.offset,
        flipped.bit
    );
    let targets = vec![victim.worker.clone()];
    let own = tools.clone();
    let heal = move || {
        own.cluster.start_node(&victim.worker, Start::default())?;
        let was_found = was_found(&own, &victim.job, victim.checkpoint);
        if was_found == Some(true) {
            accept_fallback(&own, &victim.job);
        }
        // A job that cannot go back exactly waits for this. One that has gone back may have deleted the file.
        match disk::flip(&flipped) {
            Err(error) if !is_missing(&error) => Err(error),
            _ => Ok(was_found),
        }
    };
    Ok(installed(targets, detail, heal, Some(lease)))
}

/// Any job that runs, has a task on a worker that is meant, and has a way back.
fn find(tools: &FaultContext, target: &Target, random: &mut Stream) -> Option<Victim> {
    let ask = |path: &str| tools.cluster.ask(path, ANSWER).ok();
    let mut jobs = running(&ask("/v1/jobs/overview")?);
    random.shuffle(&mut jobs);
    jobs.into_iter().find_map(|job| {
        let busy = workers_of(&ask(&format!("/v1/jobs/{job}"))?);
        let mut workers = tools.cluster.workers();
        workers.retain(|name| busy.contains(name));
        let worker = tools.resolve_among(target, &workers).pop()?;
        // Asked for last: at short intervals it is the newest one only for a moment.
        let list = ask(&format!("/v1/jobs/{job}/checkpoints"))?;
        let (checkpoint, manifest) = newest(&list, &tools.damaged())?;
        Some(Victim {
            job,
            checkpoint,
            manifest,
            worker,
        })
    })
}

fn running(overview: &Value) -> Vec<String> {
    let jobs = overview["jobs"].as_array().into_iter().flatten();
    let running = jobs.filter(|job| job["state"] == "RUNNING");
    running
        .filter_map(|job| job["jid"].as_str().map(str::to_owned))
        .collect()
}

/// On which workers a job's tasks are.
pub(super) fn workers_of(job: &Value) -> BTreeSet<String> {
    let vertices = job["vertices"].as_array().into_iter().flatten();
    let subtasks = vertices.flat_map(|vertex| vertex["subtasks"].as_array().into_iter().flatten());
    subtasks
        .filter_map(|subtask| subtask["taskmanager-id"].as_str().map(str::to_owned))
        .collect()
}

/// The number and the manifest of a job's newest whole checkpoint, if the one before it is whole as well: with nothing to go back
/// to, the job would begin anew or wait.
pub(super) fn newest(list: &Value, damaged: &BTreeSet<String>) -> Option<(u64, String)> {
    let history = list["history"].as_array().into_iter().flatten();
    let kept =
        history.filter(|c| c["status"] == "COMPLETED" && c["discarded"] == false && c["damaged"] != true);
    let mut whole: Vec<(u64, &str)> = kept
        .filter_map(|c| Some((c["id"].as_u64()?, c["external_path"].as_str()?)))
        .filter(|(_, manifest)| !damaged.contains(*manifest))
        .collect();
    whole.sort_unstable();
    let (checkpoint, manifest) = whole.pop()?;
    (!whole.is_empty()).then(|| (checkpoint, manifest.to_owned()))
}

/// The file that an `external_path` names.
pub(super) fn manifest_file(tools: &FaultContext, external_path: &str) -> PathBuf {
    // An absolute path replaces the directory. Released versions give one below it.
    tools
        .cluster
        .env()
        .checkpoint_dir()
        .join(external_path.trim_start_matches("file://"))
}

/// Flips a bit of one of a checkpoint's files; `None` if they are gone.
fn damage(dir: &Path, random: &mut Stream) -> Result<Option<Flipped>> {
    let flipped = files_below(dir).and_then(|files| match choose(files, random) {
        Some((file, size)) => flip_in(file, size, random).map(Some),
        None => Ok(None),
    });
    match flipped {
        Err(error) if is_missing(&error) => Ok(None),
        flipped => flipped,
    }
}

pub(super) fn is_missing(error: &anyhow::Error) -> bool {
    let io = error.downcast_ref::<std::io::Error>();
    io.is_some_and(|error| error.kind() == std::io::ErrorKind::NotFound)
}

/// The manifest in one of four cases, since without it nothing else is found; otherwise the state of a subtask.
fn choose(files: Vec<(PathBuf, u64)>, random: &mut Stream) -> Option<(PathBuf, u64)> {
    let is_manifest = |path: &Path| path.ends_with("manifest");
    let (manifest, mut parts): (Vec<_>, Vec<_>) = files.into_iter().partition(|(path, _)| is_manifest(path));
    parts.retain(|(path, size)| *size > 0 && path.extension().is_some_and(|e| e == "part"));
    let wanted = match parts.is_empty() || random.per_mille(250) {
        true => &manifest,
        false => &parts,
    };
    random.pick(wanted).cloned()
}

/// Lets a job replace its visible files, if its fallback is otherwise exact. A job that is not asked in time resumes when the bit
/// is flipped back.
pub(super) fn accept_fallback(tools: &FaultContext, job: &str) {
    let end = Instant::now() + FOUND;
    while Instant::now() < end {
        let details = tools
            .cluster
            .ask(&format!("/v1/jobs/{job}"), ANSWER)
            .unwrap_or_default();
        if details["state"] == "RUNNING" {
            return;
        }
        let damage = &details["damage"];
        if let Some(obstacles) = damage["obstacles"].as_array() {
            let is_exact = obstacles
                .iter()
                .all(|text| text.to_string().contains(REPLACES_VISIBLE_FILES));
            let from = damage["restorable"].as_u64().filter(|_| is_exact);
            if let Some((from, leader)) = from.zip(tools.cluster.leader()) {
                let path = format!("/v1/jobs/{job}/checkpoints/restore?from={from}");
                let _ = tools.cluster.rest(&leader, "POST", &path, ANSWER);
            }
            return;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Whether an attempt has come upon the damage; `None` if no coordinator answers.
fn was_found(tools: &FaultContext, job: &str, checkpoint: u64) -> Option<bool> {
    let description = format!("checkpoint {checkpoint} {NOT_RESTORABLE}");
    let end = Instant::now() + FOUND;
    loop {
        let exceptions = tools.cluster.ask(&format!("/v1/jobs/{job}/exceptions"), ANSWER);
        let found = exceptions
            .ok()
            .map(|view| view.to_string().contains(&description));
        if found == Some(true) || Instant::now() > end {
            return found;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use serde_json::json;

    #[test]
    fn the_newest_checkpoint_is_damaged_only_if_there_is_a_way_back() {
        let entry = |id: u64, status: &str, discarded: bool, damaged: bool| {
            json!({ "id": id, "status": status, "discarded": discarded, "damaged": damaged,
                "external_path": format!("m{id}") })
        };
        let list = json!({ "history": [
            { "id": 9, "status": "IN_PROGRESS", "discarded": false, "damaged": false },
            entry(8, "COMPLETED", false, true),
            entry(7, "COMPLETED", false, false),
            { "id": 6, "status": "FAILED", "discarded": false, "damaged": false },
            entry(5, "COMPLETED", false, false),
            entry(4, "COMPLETED", false, false),
            entry(3, "COMPLETED", true, false),
        ] });
        let after = |damaged: &[&str]| {
            let damaged = damaged.iter().map(|m| (*m).to_owned()).collect();
            newest(&list, &damaged)
        };
        assert_eq!(after(&[]), Some((7, "m7".to_owned())));
        assert_eq!(after(&["m7"]), Some((5, "m5".to_owned())));
        assert_eq!(after(&["m7", "m5"]), None, "only 4 is left");
        assert_eq!(newest(&json!({}), &BTreeSet::new()), None);
    }

    #[test]
    fn a_job_s_workers_are_those_of_its_subtasks() {
        let subtask = |worker: &str| json!({ "taskmanager-id": worker });
        let job = json!({ "vertices": [
            { "subtasks": [subtask("w1"), subtask("w3")] },
            { "subtasks": [subtask("w3")] },
        ] });
        assert_eq!(
            workers_of(&job),
            BTreeSet::from(["w1".to_owned(), "w3".to_owned()])
        );
        let jobs =
            json!({ "jobs": [{ "jid": "a", "state": "RUNNING" }, { "jid": "b", "state": "FINISHED" }] });
        assert_eq!(running(&jobs), ["a"]);
    }

    #[test]
    fn one_bit_of_one_object_is_flipped_and_a_checkpoint_that_is_gone_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let files = ["manifest", "v0-0.part", "v1-0.part", "v1-0.part#1"];
        let mut met = BTreeSet::new();
        for seed in 0..40 {
            for name in files {
                std::fs::write(dir.path().join(name), [0_u8; 64]).unwrap();
            }
            let flipped = damage(dir.path(), &mut Stream::new(seed, "test"))
                .unwrap()
                .unwrap();
            let bits = |name: &str| -> u32 {
                let bytes = std::fs::read(dir.path().join(name)).unwrap();
                bytes.iter().map(|byte| byte.count_ones()).sum()
            };
            assert_eq!(files.map(bits).iter().sum::<u32>(), 1);
            met.insert(flipped.file.file_name().unwrap().to_owned());
        }
        assert_eq!(met.len(), 3, "{met:?}");
        let gone = damage(&dir.path().join("gone"), &mut Stream::new(1, "test")).unwrap();
        assert_eq!(gone, None);
    }
}
