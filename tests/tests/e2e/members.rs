//! The coordinator set changes while a job runs: add, hand over, remove; a wiped coordinator is replaced.

use anyhow::{Context, Result, anyhow, ensure};
use std::path::PathBuf;
use test_kit::cluster::{Cluster, CommandLine, Options, with_cluster};
use test_kit::ports::free_port;
use test_kit::process::Process;
use test_kit::rest::Call;
use test_kit::scenario::Running;
use test_kit::wait::{self, SOON};

/// The first members in the form of the configuration.
pub fn peers(cluster: &Cluster) -> Result<String> {
    let all = cluster.coordinators()?;
    let peers: Vec<String> = all
        .iter()
        .map(|p| format!("{}@{}", p.id(), p.rpc.clone().unwrap_or_default()))
        .collect();
    Ok(peers.join(","))
}

/// The cluster's configured name, which `up` draws.
fn cluster_name(cluster: &Cluster) -> Result<String> {
    let view = cluster.view()?;
    view["cluster_name"]
        .as_str()
        .map(str::to_owned)
        .ok_or_else(|| anyhow!("no cluster_name in {view}"))
}

/// Writes the configuration of a coordinator that `up` does not know, and says how to call it.
pub fn coordinator_config(cluster: &Cluster, id: u64, lines: &[(&str, String)]) -> Result<CommandLine> {
    let path = cluster.home().join(format!("coordinator-{id}-by-hand.yaml"));
    let name = cluster_name(cluster)?;
    let mut text = format!("high-availability.raft.id: {id}\nhigh-availability.cluster-id: \"{name}\"\n");
    text.push_str("high-availability.raft.profile: relaxed\nheartbeat.timeout: 20 s\n");
    for (key, value) in lines {
        text.push_str(&format!("{key}: \"{value}\"\n"));
    }
    std::fs::write(&path, text)?;
    Ok(CommandLine {
        place: format!("coordinator {id} by hand"),
        args: vec![
            "coordinator".into(),
            "--config".into(),
            path.to_string_lossy().into_owned(),
        ],
        cwd: cluster.home().to_path_buf(),
        log: cluster.home().join(format!("coordinator-{id}-by-hand.log")),
    })
}

struct Fourth {
    rpc: String,
    rest: String,
    data: PathBuf,
}

fn start_fourth(cluster: &mut Cluster) -> Result<Fourth> {
    let (rpc, rest) = (free_port()?, free_port()?);
    let data = cluster.home().join("fourth");
    let lines = [
        (
            "high-availability.raft.peers",
            format!("{},4@127.0.0.1:{rpc}", peers(cluster)?),
        ),
        ("high-availability.storageDir", data.display().to_string()),
        ("jobmanager.rpc.port", rpc.to_string()),
        ("rest.port", rest.to_string()),
        (
            "execution.checkpointing.dir",
            format!("file://{}", cluster.dir().join("checkpoints").display()),
        ),
    ];
    let line = coordinator_config(cluster, 4, &lines)?;
    cluster.start_by_hand(&line)?;
    Ok(Fourth {
        rpc: format!("127.0.0.1:{rpc}"),
        rest: format!("127.0.0.1:{rest}"),
        data,
    })
}

fn member_ids(cluster: &Cluster) -> Result<Vec<u64>> {
    let view = cluster.view()?;
    Ok(view["coordinators"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|c| c["id"].as_u64())
        .collect())
}

fn leader_id(cluster: &Cluster) -> Result<u64> {
    wait::until("a leader", SOON, || Ok(cluster.view()?["leader"].as_u64()))
}

/// On a busy machine a handover may not come about in time; then it is asked for again.
pub fn hand_over(cluster: &Cluster, to: u64) -> Result<()> {
    wait::until_true(format!("member {to} to lead"), SOON, || {
        if leader_id(cluster)? == to {
            return Ok(true);
        }
        cluster.cli(&["members", "transfer", &to.to_string()])?;
        Ok(false)
    })
}

/// Removes a coordinator that `up` looks after, and waits until it has ended. Answers where it was.
fn remove_one_of_up(cluster: &Cluster) -> Result<Process> {
    let one = cluster.followers()?.pop().context("there is no follower")?;
    let id = one.id().to_string();
    cluster.cli(&["members", "remove", &id])?.expect_code(0)?;
    wait::until_true("the removed coordinator to end", SOON, || {
        has_ended(cluster, &one)
    })?;
    Ok(one)
}

/// `up` takes a removed coordinator out of `cluster.json` when its process has ended.
fn has_ended(cluster: &Cluster, one: &Process) -> Result<bool> {
    let all = cluster.coordinators()?;
    Ok(!one.alive() && !all.iter().any(|p| p.same_addresses(one)))
}

#[test]
fn members_add_transfer_remove() {
    with_cluster("members", Options::relaxed(), |cluster| {
        let running = Running::start(cluster, 40)?;
        let fourth = start_fourth(cluster)?;
        cluster
            .cli(&["members", "add", "4", &fourth.rpc])?
            .expect_code(0)?;
        wait::until_true("member 4", SOON, || Ok(member_ids(cluster)?.contains(&4)))?;
        // The others pass requests on to it when it leads, so they must know where.
        let listed = cluster.view()?["coordinators"].to_string();
        ensure!(
            listed.contains(&fourth.rest),
            "{} is not in {listed}",
            fourth.rest
        );
        ensure!(fourth.data.exists(), "{} was not made", fourth.data.display());
        hand_over(cluster, 4)?;
        cluster.wait_checkpoints(&running.id, 2)?;
        running.check_untouched(cluster)?;
        hand_over(cluster, 2)?;
        cluster.cli(&["members", "remove", "4"])?.expect_code(0)?;
        wait::until_true("member 4 to be gone", SOON, || {
            Ok(!member_ids(cluster)?.contains(&4))
        })?;
        // It is told, says so, and ends for good.
        let code = cluster.wait_end_by_hand("coordinator 4 by hand", SOON)?;
        ensure!(code == Some(5), "a removed coordinator ended with {code:?}");
        let log = std::fs::read_to_string(cluster.home().join("coordinator-4-by-hand.log"))?;
        ensure!(
            log.contains("was removed from the cluster"),
            "its log does not say why:\n{log}"
        );
        let removed = remove_one_of_up(cluster)?;
        // One that does not run is refused with its address, which a timeout would not name.
        let nobody = format!("127.0.0.1:{}", free_port()?);
        let said = cluster
            .cli(&["members", "add", "5", &nobody, &nobody])?
            .expect_code(1)?;
        said.expect_text(&nobody)?;
        // Nonsense is refused and harms nothing.
        for args in [["members", "transfer", "77"], ["members", "remove", "77"]] {
            let said = cluster.cli(&args)?;
            ensure!(
                said.code.is_some_and(|code| code != 0),
                "nonsense was accepted: {said}"
            );
        }
        cluster.wait_checkpoints(&running.id, 2)?;
        running.check_untouched(cluster)?;
        running.finish(cluster)?;
        // It was not started again in all that time: it has ended once.
        ensure!(
            has_ended(cluster, &removed)?,
            "the removed coordinator runs again"
        );
        let log = std::fs::read_to_string(removed.log.as_ref().context("it has no log")?)?;
        let ends = log.lines().filter(|line| line.contains("code=5")).count();
        ensure!(ends == 1, "the removed coordinator ended {ends} times:\n{log}");
        let said = format!(
            "coordinator {} (pid {}) was removed from the cluster",
            removed.id(),
            removed.pid
        );
        let printed = cluster.printed()?;
        ensure!(printed.contains(&said), "`up` does not say '{said}':\n{printed}");
        Ok(())
    });
}

#[test]
fn removed_coordinator_is_not_waited_for_at_the_next_start() {
    with_cluster("removed-restart", Options::relaxed(), |cluster| {
        let removed = remove_one_of_up(cluster)?;
        cluster.down()?;
        // It ends as soon as the cluster is healthy.
        cluster.cli(&["up", "--detach"])?.expect_code(0)?;
        let left = cluster.coordinators()?;
        ensure!(
            left.len() == 2 && !left.iter().any(|p| p.same_addresses(&removed)),
            "cluster.json lists {left:?}"
        );
        cluster.down()
    });
}

#[test]
fn wiped_coordinator_waits_and_one_command_replaces_it() {
    with_cluster("wiped", Options::relaxed().no_restart(), |cluster| {
        let running = Running::start(cluster, 8)?;
        let victim = cluster.leader()?;
        let (id, line) = (victim.id().to_string(), cluster.command_line(&victim)?);
        let data = victim.data_dir.clone().context("it has no data_dir")?;
        let replace = ["members", "replace", &id];
        cluster.cli(&replace)?.expect_code(0)?.expect_text("nothing")?;
        cluster.kill_9(&victim)?;
        std::fs::remove_dir_all(&data).with_context(|| data.display().to_string())?;
        cluster.start_by_hand(&line)?;
        wait::until_true("its log to name the command", SOON, || {
            Ok(std::fs::read_to_string(&line.log)?.contains(&format!("holdfast members replace {id}")))
        })?;
        let (rest, health) = (
            victim.rest.clone().context("it has no REST")?,
            Call::get("/health"),
        );
        let status = cluster.rest().call_at(&rest, &health, SOON)?.status;
        ensure!(status == 503, "an empty disk is ready: {status}");
        // The command line is sent on to a coordinator that knows the cluster.
        let status = cluster.cli(&["status"])?.expect_code(0)?;
        status.expect_text("worker-1")?;
        let rpc = victim.rpc.clone().context("it has no RPC")?;
        let added = cluster.cli(&["members", "add", &id, &rpc])?;
        added.expect_code(1)?.expect_text("members replace")?;
        cluster.cli(&replace)?.expect_code(0)?.expect_text("a voter")?;
        // The new disk is half of the majority now.
        hand_over(cluster, victim.number()?)?;
        cluster.kill_9(&cluster.followers()?.pop().context("there is no follower")?)?;
        let write = Call::new(hyper::Method::PUT, "/v1/kv/still-there").body("1");
        cluster.rest().call(&write, SOON)?.ok()?;
        running.finish(cluster).map(drop)
    });
}

#[test]
fn a_wrong_address_for_the_leader_in_a_list_of_peers_is_reported() {
    with_cluster("wrong-peer", Options::relaxed().no_restart(), |cluster| {
        cluster.kill_up_alone();
        let (leader, follower) = (cluster.leader()?, cluster.followers()?.remove(0));
        let right = leader.rpc.as_deref().context("the leader has no RPC address")?;
        let wrong = format!("127.0.0.1:{}", free_port()?);
        let mut line = cluster.command_line(&follower)?;
        let list = peers(cluster)?.replace(right, &wrong);
        line.args.push(format!("-Dhigh-availability.raft.peers={list}"));
        cluster.kill_9(&follower)?;
        cluster.start_by_hand(&line)?;
        let expected = format!("has the address {wrong} for member {}", leader.number()?);
        let own = follower
            .rest
            .as_deref()
            .context("the follower has no REST address")?;
        wait::until_true("the problem", SOON, || {
            let problems = cluster.rest().call_at(own, &Call::get("/v1/problems"), SOON)?;
            Ok(problems.text().contains(&expected))
        })
    });
}
