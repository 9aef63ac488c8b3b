//! The failover timeline reports of a lost worker, the restart and a lost leader, and is in the log: the next leader has it.

use anyhow::{Result, ensure};
use serde_json::Value;
use test_kit::cluster::{Cluster, Options, with_cluster};
use test_kit::scenario::Running;
use test_kit::wait::{SOON, until};

/// The newest event that is `wanted`, as one coordinator's own state has it.
fn event(cluster: &Cluster, address: &str, what: &str, wanted: impl Fn(&Value) -> bool) -> Result<Value> {
    let call = test_kit::rest::Call::get("/v1/timeline?stale=true");
    until(what, SOON, || {
        let timeline = cluster.rest().call_at(address, &call, SOON)?.ok()?.json()?;
        Ok(timeline["events"]
            .as_array()
            .into_iter()
            .flatten()
            .find(|event| wanted(event))
            .cloned())
    })
}

fn phases(event: &Value) -> Vec<&str> {
    let phases = event["phases"].as_array().into_iter().flatten();
    phases.filter_map(|phase| phase["name"].as_str()).collect()
}

#[test]
fn the_timeline_outlives_the_leader_that_wrote_it() {
    with_cluster("timeline", Options::relaxed(), |cluster| {
        let running = Running::start(cluster, 600)?;
        cluster.kill_9(&running.busy_worker(cluster)?)?;
        let addresses = cluster.rest().addresses();
        let figures = [
            "output-silent",
            "checkpoint-gap",
            "rows-repeated",
            "tasks-restarted",
            "worker",
        ];
        let is_whole =
            |event: &Value| event["open"] == false && figures.iter().all(|name| !event[name].is_null());
        for address in &addresses {
            let restart = event(cluster, address, "every coordinator has the restart", is_whole)?;
            ensure!(
                phases(&restart) == ["noticed", "placed", "restored", "running", "caught-up"],
                "{restart}"
            );
        }

        let leader = cluster.leader()?;
        let former = leader.number()?;
        cluster.kill_9(&leader)?;
        let is_change = |event: &Value| {
            event["former-leader"] == former && event["open"] == false && event["output-silent"].is_u64()
        };
        let change = event(cluster, &addresses[0], "the leader change is over", is_change)?;
        ensure!(
            phases(&change) == ["noticed", "elected", "restored", "running", "caught-up"],
            "{change}"
        );
        let said = cluster
            .cli(&["job", &running.id.0, "--timeline"])?
            .expect_code(0)?;
        said.expect_text("restart from checkpoint")?;
        said.expect_text(&format!("coordinator {former}"))?;
        cluster.cancel(&running.id)
    });
}
