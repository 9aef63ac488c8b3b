//! Where others must reach a process, it listens at all addresses of its machine and tells them one.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::net::TcpStream;
use std::process::Command;
use test_kit::binary;
use test_kit::cluster::{Options, with_cluster};
use test_kit::daemon::Daemon;
use test_kit::ports::free_port;
use test_kit::scenario::Running;
use test_kit::wait::SOON;

const ALL: &str = "0.0.0.0";

/// Every address that `GET /v1/cluster` tells: RPC and REST of coordinators, data of workers.
fn told(view: &Value) -> Vec<String> {
    let of = |list: &str, field: &str| -> Vec<String> {
        let entries = view[list].as_array().into_iter().flatten();
        entries
            .map(|entry| entry[field].as_str().unwrap_or_default().to_owned())
            .collect()
    };
    [
        of("coordinators", "rpc"),
        of("coordinators", "rest"),
        of("workers", "data_addr"),
    ]
    .concat()
}

#[test]
fn processes_bind_all_addresses_and_advertise_one() {
    let options = Options::relaxed()
        .set("security.insecure", "true")
        .set("jobmanager.bind-host", ALL)
        .set("rest.bind-address", ALL)
        .set("taskmanager.bind-host", ALL);
    with_cluster("bind-address", options, |cluster| {
        let running = Running::start(cluster, 6)?;
        let told = told(&cluster.leader_view()?);
        ensure!(told.len() == 9, "three processes of each role: {told:?}");
        for address in told {
            let port = address
                .strip_prefix("127.0.0.1:")
                .with_context(|| format!("'{address}' is told to others"))?;
            // All of 127.0.0.0/8 is this machine: a port that is bound at 127.0.0.1 alone refuses here.
            TcpStream::connect(("127.0.0.2", port.parse()?))
                .with_context(|| format!("{address} is bound at that address only"))?;
        }
        let problems = cluster.rest().get("/v1/problems", SOON)?.to_string();
        ensure!(problems.contains("cluster-insecure"), "{problems}");
        running.finish(cluster)?;
        Ok(())
    });
}

#[test]
fn a_process_refuses_to_open_an_unprotected_port() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (rpc_port, rest_port) = (free_port()?, free_port()?);
    let command = |role: &str| {
        let mut command = Command::new(binary::holdfast()?);
        command.current_dir(&dir).args([
            role,
            &format!("-Dhigh-availability.raft.peers=1@127.0.0.1:{rpc_port}"),
            "-Dhigh-availability.raft.id=1",
            &format!("-Drest.port={rest_port}"),
            &format!("-Dexecution.checkpointing.dir={}/snapshots", dir.path().display()),
        ]);
        anyhow::Ok(command)
    };
    let expect_refusal = |role: &str, key: &str| {
        let mut open = command(role)?;
        open.arg(format!("-D{key}={ALL}"));
        let said = binary::run_command(open, format!("{role} with {key}"), SOON)?.expect_code(2)?;
        said.expect_text("security.key-file")?;
        said.expect_text("security.insecure")
    };
    for key in ["jobmanager.bind-host", "rest.bind-address", "rest.address"] {
        expect_refusal("coordinator", key)?;
    }
    // A worker first asks whether its cluster is from release 0.5.0.
    let _coordinator = Daemon::start(command("coordinator")?, dir.path().join("coordinator.log"))?;
    expect_refusal("worker", "taskmanager.bind-host")?;
    expect_refusal("worker", "taskmanager.host")
}
