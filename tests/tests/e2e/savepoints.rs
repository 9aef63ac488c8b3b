//! A job is stopped with a savepoint or cancelled with retained checkpoints, and another one goes on from there.

use anyhow::{Context, Result, ensure};
use hyper::Method;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::time::Duration;
use test_kit::cluster::{Cluster, Options, with_cluster};
use test_kit::job::JobId;
use test_kit::output::visible_lines;
use test_kit::rest::Call;
use test_kit::script::Numbers;
use test_kit::wait::{self, SOON};

/// Those of `datagen`.
const SPLITS: u64 = 16;
const PATH: &str = "execution.state-recovery.path";

/// A job that takes an hour, and 2,000 rows of event time a second.
pub fn endless(out: &Path) -> Numbers {
    Numbers {
        rate: 2_000,
        rows: 7_200_000,
        ..Numbers::lasting(1, out)
    }
}

fn start(cluster: &Cluster, spec: &Numbers) -> Result<JobId> {
    let id = cluster.submit_running(&spec.sql())?;
    cluster.wait_checkpoints(&id, 2)?;
    Ok(id)
}

fn location(operation: &Value) -> Result<PathBuf> {
    let url = operation["location"]
        .as_str()
        .and_then(|url| url.strip_prefix("file://"));
    url.map(PathBuf::from).with_context(|| operation.to_string())
}

fn from(spec: &Numbers, path: &Path) -> Numbers {
    spec.clone().set(PATH, &path.display().to_string())
}

/// Drains a job: every number that it has read is visible once, and counted in exactly one window.
pub fn drain_and_check(cluster: &Cluster, id: &JobId, spec: &Numbers) -> Result<PathBuf> {
    let savepoint = location(&cluster.operate(id, "stop", r#"{"drain": true}"#)?)?;
    cluster.wait_state(id, "FINISHED", SOON)?;
    let mut numbers = visible_lines(&spec.raw)?
        .iter()
        .map(|n| n.parse())
        .collect::<Result<Vec<u64>, _>>()?;
    numbers.sort_unstable();
    ensure!(
        numbers.windows(2).all(|pair| pair[0] < pair[1]),
        "a number is visible twice"
    );
    // The source's splits stride the numbers, and each is read in order.
    let follows_gap = |n: &&u64| {
        n.checked_sub(SPLITS)
            .is_some_and(|before| numbers.binary_search(&before).is_err())
    };
    ensure!(numbers.iter().find(follows_gap).is_none(), "a number is missing");
    let windows = visible_lines(&spec.windows)?;
    let sum_of = |field: usize| {
        windows
            .iter()
            .filter_map(|line| line.split(',').nth(field)?.parse::<u64>().ok())
            .sum::<u64>()
    };
    let expected = (numbers.len() as u64, numbers.iter().sum::<u64>());
    ensure!(
        expected.0 > 0 && (sum_of(2), sum_of(3)) == expected,
        "windows have {:?} of {expected:?}",
        (sum_of(2), sum_of(3))
    );
    Ok(savepoint)
}

#[test]
fn a_stopped_job_goes_on_in_another_cluster_from_a_moved_savepoint() {
    let shared = tempfile::tempdir().unwrap();
    let spec = endless(shared.path());
    let moved = shared.path().join("moved");
    with_cluster("savepoint-first", Options::relaxed(), |cluster| {
        let id = start(cluster, &spec)?;
        let leader = cluster.leader()?;
        let request = cluster.request_operation(
            &id,
            "stop",
            &json!({ "targetDirectory": shared.path() }).to_string(),
        )?;
        cluster.kill_9(&leader)?;
        let stop = cluster.wait_operation(&id, &request)?;
        ensure!(stop["status"] == "COMPLETED", "{stop}");
        cluster.wait_state(&id, "FINISHED", SOON)?;
        let flinks = cluster
            .rest()
            .get(&format!("/jobs/{}/savepoints/{request}", id.0), SOON)?;
        ensure!(flinks["operation"]["location"] == stop["location"], "{flinks}");
        ensure!(cluster.checkpoints_json(&id)?["latest"]["savepoint"]["external_path"] == stop["location"]);
        Ok(std::fs::rename(location(&stop)?, &moved)?)
    });
    with_cluster("savepoint-second", Options::relaxed(), |cluster| {
        let mut wider = from(&spec, &moved).set("execution.state-recovery.claim-mode", "CLAIM");
        wider.parallelism = 3;
        let id = start(cluster, &wider)?;
        wait::until_true(
            "the claimed savepoint to be deleted",
            SOON,
            || Ok(!moved.exists()),
        )?;
        drain_and_check(cluster, &id, &spec).map(drop)
    });
}

#[test]
fn a_savepoint_leaves_the_job_running_and_bad_ones_are_refused_by_name() {
    with_cluster("savepoint-running", Options::relaxed(), |cluster| {
        let mut spec = endless(&cluster.home().join("out"));
        spec.checkpoint = Duration::ZERO;
        let id = cluster.submit_running(&spec.sql())?;
        let checkpoint = cluster.operate(&id, "checkpoints", r#"{"checkpointType": "FULL"}"#)?;
        ensure!(checkpoint["checkpoint"] == cluster.checkpoints(&id)?.latest);
        let savepoint = location(&cluster.operate(&id, "savepoints", "")?)?;
        let refusal = cluster
            .post_to_job(&id, "stop", r#"{"targetDirectory": "/proc/none"}"#)?
            .text();
        ensure!(refusal.contains("/proc/none"), "{refusal}");
        let job = cluster.job(&id)?;
        ensure!(job.state == "RUNNING" && job.restarts == 0, "{job:?}");

        let copy = from(&endless(&cluster.home().join("copy")), &savepoint)
            .set("execution.state-recovery.ignore-unclaimed-state", "true");
        let explain = Call::new(Method::POST, "/sql/explain").body(copy.sql());
        let warnings = cluster.rest().call(&explain, SOON)?.ok()?.json()?["state"]["warnings"].to_string();
        ensure!(warnings.contains(&id.0), "{warnings}");
        let part = savepoint.join("v0-1.part");
        let bytes = std::fs::read(&part)?;
        for damage in [Some(vec![7; bytes.len()]), None] {
            match damage {
                Some(other) => std::fs::write(&part, other)?,
                None => std::fs::remove_file(&part)?,
            }
            let refusal = cluster.post_job(&copy.sql(), "copy")?;
            ensure!(
                refusal.status == 400 && refusal.text().contains(&part.display().to_string()),
                "{}",
                refusal.text()
            );
        }
        ensure!(savepoint.join("_metadata").exists());

        let dispose = Call::new(Method::POST, "/savepoint-disposal")
            .body(json!({ "savepoint-path": savepoint }).to_string());
        let request = cluster.rest().call(&dispose, SOON)?.ok()?.json()?;
        let status = cluster.rest().get(
            &format!("/savepoint-disposal/{}", request["request-id"].as_str().unwrap()),
            SOON,
        )?;
        ensure!(
            status["status"]["id"] == "COMPLETED" && !savepoint.exists(),
            "{status}"
        );
        drain_and_check(cluster, &id, &spec).map(drop)
    });
}

#[test]
fn a_retained_checkpoint_restores_by_its_external_path() {
    with_cluster("savepoint-retained", Options::relaxed(), |cluster| {
        let retention = "execution.checkpointing.externalized-checkpoint-retention";
        let spec = endless(&cluster.home().join("out")).set(retention, "RETAIN_ON_CANCELLATION");
        let first = start(cluster, &spec)?;
        cluster.cancel(&first)?;
        cluster.wait_state(&first, "CANCELED", SOON)?;
        let checkpoints = cluster.checkpoints_json(&first)?;
        let url = checkpoints["latest"]["completed"]["external_path"]
            .as_str()
            .unwrap();
        let second = start(cluster, &spec.clone().set(PATH, url))?;
        ensure!(cluster.checkpoints_json(&second)?["latest"]["restored"]["external_path"] == url);

        // The cluster has forgotten a job, and a user keeps notes beside its checkpoint.
        let manifest = Path::new(url.trim_start_matches("file://"));
        let jobs = manifest
            .ancestors()
            .find(|path| path.ends_with("jobs"))
            .context("no jobs")?;
        let forgotten = jobs.join("f".repeat(32));
        std::fs::create_dir_all(forgotten.join("chk/0000000001/a1"))?;
        std::fs::write(forgotten.join("chk/0000000001/a1/manifest"), "seven b")?;
        std::fs::write(forgotten.join("notes"), "")?;
        let leftovers = |flags: &[&str]| {
            let said = cluster.cli(&[&["checkpoints", "leftovers", "-o", "json"][..], flags].concat())?;
            anyhow::Ok(serde_json::from_str::<Value>(&said.expect_code(0)?.stdout)?["leftovers"].take())
        };
        for flags in [&[][..], &["--delete"]] {
            let listed = leftovers(flags)?;
            let reason = format!("job {} has started from its checkpoint", second.0);
            ensure!(
                listed[0]["id"] == first.0.as_str() && listed[0]["kept_because"] == reason,
                "{listed}"
            );
            ensure!(
                listed[1]["state"] == "FORGOTTEN" && listed[1]["bytes"] == 7 && listed[2].is_null(),
                "{listed}"
            );
        }
        ensure!(manifest.exists() && forgotten.join("notes").exists() && !forgotten.join("chk").exists());
        cluster
            .cli(&["checkpoints", "leftovers", &second.0, "--delete"])?
            .expect_code(1)?;

        drain_and_check(cluster, &second, &spec)?;
        leftovers(&["--delete"])?;
        ensure!(!manifest.exists() && leftovers(&[])? == json!([]));
        Ok(())
    });
}
