//! Where others must reach a process, it listens at all addresses of its machine and tells them one.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::net::TcpStream;
use std::time::Duration;
use test_kit::binary;
use test_kit::cluster::{Options, with_cluster};
use test_kit::scenario::Running;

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
        for process in cluster.file()?.processes {
            let log = std::fs::read_to_string(process.log.context("no log")?)?;
            let ports = 1 + usize::from(process.rest.is_some());
            ensure!(
                log.matches("open to the network").count() == ports,
                "one warning a port: {log}"
            );
        }
        running.finish(cluster)?;
        Ok(())
    });
}

#[test]
fn an_address_that_nobody_can_connect_to_is_not_told() -> Result<()> {
    let dir = tempfile::tempdir()?;
    for (role, address, bind) in [
        ("coordinator", "rest.address", "rest.bind-address"),
        ("worker", "taskmanager.host", "taskmanager.bind-host"),
    ] {
        let wrong = format!("{address}={ALL}");
        let args = [
            role,
            "-D",
            "high-availability.raft.id=1",
            "-D",
            "high-availability.raft.peers=1@127.0.0.1:1",
            "-D",
            &wrong,
        ];
        let said = binary::run(dir.path(), &args, Duration::from_secs(30))?.expect_code(2)?;
        said.expect_text(address)?;
        said.expect_text(bind)?;
    }
    Ok(())
}
