//! `drill --rest`: a cluster's processes inject faults into themselves, if the setting, the token and the leader allow it.

use anyhow::{Result, ensure};
use serde_json::Value;
use std::process::Command;
use test_kit::binary::{self, Said};
use test_kit::cluster::{Cluster, Options, with_cluster};
use test_kit::rest::Access;
use test_kit::scenario::Running;
use test_kit::wait::LATER;

/// Runs a drill as from another machine, with the token in this file.
fn drill(cluster: &Cluster, cases: &str, token_file: Option<&str>) -> Result<Said> {
    let scheme = if token_file.is_some() { "https" } else { "http" };
    let addresses = cluster.rest().addresses();
    let urls: Vec<String> = addresses
        .iter()
        .map(|address| format!("{scheme}://{address}"))
        .collect();
    let mut command = Command::new(binary::holdfast()?);
    command.args([
        "drill",
        cases,
        "--seed",
        "1",
        "--output",
        "json",
        "--rest",
        &urls.join(","),
    ]);
    command.current_dir(cluster.home()).env_clear();
    if let Some(file) = token_file {
        command
            .env("HOLDFAST_CLIENT_CONFIG", "trust.yaml")
            .env("HOLDFAST_TOKEN_FILE", file);
    }
    binary::run_command(command, format!("drill {cases}"), LATER)
}

#[test]
fn a_cluster_refuses_drills_by_default() {
    with_cluster("drill-remote-off", Options::sized(1, 2), |cluster| {
        let running = Running::start_endless(cluster)?;
        drill(cluster, "worker", None)?
            .expect_code(1)?
            .expect_text("drill.enabled")?;
        running.check_untouched(cluster)
    });
}

#[test]
fn the_leader_refuses_a_lost_quorum_and_an_exit_without_a_restart() {
    let options = Options::sized(1, 2).no_restart().set("drill.enabled", "true");
    with_cluster("drill-remote-refused", options, |cluster| {
        let running = Running::start_endless(cluster)?;
        let refused = drill(cluster, "pause-leader,worker", None)?.expect_code(1)?;
        refused.expect_text("would lose its quorum")?;
        refused.expect_text("nothing would restart it")?;
        running.check_untouched(cluster)
    });
}

#[test]
fn self_injected_faults_need_the_admin_token_and_leave_the_rows_exact() -> Result<()> {
    let options = Options::default().set("drill.enabled", "true");
    let cluster = Cluster::prepare(&std::env::temp_dir(), "drill-remote", options)?;
    let up = "up --secure --detach --workers 3 --slots 2 --config holdfast.yaml";
    cluster.cli(&Vec::from_iter(up.split(' ')))?.expect_code(0)?;
    let file = |name: &str| {
        cluster
            .dir()
            .join("conf/certificates")
            .join(name)
            .display()
            .to_string()
    };
    let trust = format!("security.ssl.rest.truststore: {}", file("rest-ca.pem"));
    std::fs::write(cluster.home().join("trust.yaml"), trust)?;
    cluster.refresh_addresses()?;
    cluster.rest().set_access(Access {
        authority: std::fs::read(file("rest-ca.pem"))?,
        token: Some(std::fs::read_to_string(file("change.token"))?.trim().to_owned()),
    });
    let running = Running::start_endless(&cluster)?;

    drill(&cluster, "worker", Some(&file("look.token")))?
        .expect_code(1)?
        .expect_text("is read-only")?;

    let term = cluster.leader_view()?["term"].as_u64();
    let said = drill(&cluster, "pause-leader,blip,worker", Some(&file("change.token")))?.expect_code(0)?;
    let report: Value = serde_json::from_str(&said.stdout)?;
    let cases = report["cases"].as_array().into_iter().flatten();
    let measured =
        cases.filter(|case| case["faults_that_hit"] == 1 && case["longest_commit_gap_ms"].is_u64());
    ensure!(
        measured.count() == 3 && report["restarts"].as_u64() >= Some(1),
        "{report}"
    );
    ensure!(
        cluster.leader_view()?["term"].as_u64() > term,
        "the silent leader was not replaced"
    );
    let logs = cluster
        .file()?
        .processes
        .into_iter()
        .filter_map(|process| process.log);
    let logs = logs.map(std::fs::read_to_string).collect::<Result<String, _>>()?;
    for expected in [
        "POST /v1/drill/faults action=\"drill\"",
        "fault=Silence",
        "fault=Cut",
        "fault=Exit",
    ] {
        ensure!(logs.contains(expected), "no log has {expected}");
    }
    running.cancel(&cluster)
}
