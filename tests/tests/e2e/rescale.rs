//! A job changes its parallelism on request and with the workers that there are, and returns from an update that fails.

use crate::savepoints::{drain_and_check, endless};
use anyhow::{Result, ensure};
use hyper::Method;
use serde_json::json;
use test_kit::cluster::{Cluster, Options, with_cluster};
use test_kit::job::JobId;
use test_kit::rest::Call;
use test_kit::scenario::busy_worker;
use test_kit::wait::{self, LATER, SOON};

fn wait_for_parallelism(cluster: &Cluster, id: &JobId, parallelism: u64) -> Result<()> {
    wait::until_true(format!("parallelism {parallelism}"), LATER, || {
        let job = cluster.job(id)?;
        let widest = job.subtasks.keys().map(|(_, subtask)| subtask + 1).max();
        Ok(job.all_running() && widest == Some(parallelism))
    })
}

#[test]
fn rescales_and_a_failed_update_lose_and_double_no_row() {
    with_cluster("rescale", Options::relaxed(), |cluster| {
        let spec = endless(&cluster.home().join("out"));
        let id = cluster.submit_running(&spec.sql())?;
        cluster.wait_checkpoints(&id, 2)?;
        let refusal = cluster.post_to_job(&id, "rescales", r#"{"parallelism": 7}"#)?;
        ensure!(
            refusal.status == 409 && refusal.text().contains("7 slots"),
            "{}",
            refusal.text()
        );
        for parallelism in [4, 1, 3] {
            cluster.operate(
                &id,
                "rescales",
                &json!({ "parallelism": parallelism }).to_string(),
            )?;
            wait_for_parallelism(cluster, &id, parallelism)?;
        }
        ensure!(cluster.exceptions(&id)?["exceptionHistory"]["entries"] == json!([]));
        ensure!(cluster.post_to_job(&id, "updates", &spec.sql())?.json()?["unchanged"] == true);

        let failing = spec
            .sql()
            .replace("SELECT n FROM numbers;", "SELECT n / (n - n) FROM numbers;");
        // The job may read no row before the first checkpoint, which would confirm the update.
        let failing = failing.replace("'200 ms'", "'1 h'");
        let update = cluster.wait_operation(&id, &cluster.request_operation(&id, "updates", &failing)?)?;
        ensure!(
            update["status"] == "FAILED" && update["failure"].to_string().contains("zero"),
            "{update}"
        );
        wait_for_parallelism(cluster, &id, 3)?;
        cluster.wait_checkpoints(&id, 1)?;
        drain_and_check(cluster, &id, &spec).map(drop)
    });
}

#[test]
fn a_reactive_job_follows_workers_and_flinks_resource_requirements() {
    with_cluster("reactive", Options::relaxed().no_restart(), |cluster| {
        let spec = endless(&cluster.home().join("out"))
            .set("scheduler-mode", "reactive")
            .set(
                "jobmanager.adaptive-scheduler.executing.resource-stabilization-timeout",
                "200 ms",
            )
            .set(
                "jobmanager.adaptive-scheduler.executing.cooldown-after-rescaling",
                "200 ms",
            );
        let id = cluster.submit(&spec.sql())?;
        wait_for_parallelism(cluster, &id, 6)?;
        cluster.wait_checkpoints(&id, 1)?;
        let worker = busy_worker(cluster, &id)?;
        let command_line = cluster.command_line(&worker)?;
        cluster.kill_9(&worker)?;
        wait_for_parallelism(cluster, &id, 4)?;
        cluster.start_by_hand(&command_line)?;
        wait_for_parallelism(cluster, &id, 6)?;

        let path = format!("/jobs/{}/resource-requirements", id.0);
        let mut requirements = cluster.rest().get(&path, SOON)?;
        for vertex in requirements.as_object_mut().unwrap().values_mut() {
            ensure!(
                vertex["parallelism"] == json!({ "lowerBound": 1, "upperBound": 128 }),
                "{vertex}"
            );
            vertex["parallelism"]["upperBound"] = 2.into();
        }
        let put = Call::new(Method::PUT, path).body(requirements.to_string());
        cluster.rest().call(&put, SOON)?.ok()?;
        wait_for_parallelism(cluster, &id, 2)?;
        cluster.wait_checkpoints(&id, 1)?;
        drain_and_check(cluster, &id, &spec).map(drop)
    });
}
