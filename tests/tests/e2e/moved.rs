//! Coordinators come back under new addresses while their names lead elsewhere: peers and workers find them all the same.

use anyhow::Result;
use hyper::Method;
use std::path::Path;
use std::process::{Child, Command};
use test_kit::binary;
use test_kit::cluster::Turn;
use test_kit::ports::free_port;
use test_kit::rest::{Call, Rest};
use test_kit::wait::{self, SOON};

/// Three names that the C library reads as 127.0.0.1 without asking DNS. No coordinator listens there.
const NAMES: [&str; 3] = ["0x7f000001", "0x7f.1", "0x7f.0.1"];

/// A process that is killed when it is dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

fn start(role: &str, home: &Path, settings: impl IntoIterator<Item = String>) -> Result<Running> {
    let mut command = Command::new(binary::holdfast()?);
    command.arg(role).current_dir(home).env("TMPDIR", home);
    command.args(
        settings
            .into_iter()
            .flat_map(|setting| ["-D".to_owned(), setting]),
    );
    Ok(Running(command.spawn()?))
}

#[test]
fn coordinators_are_found_where_they_say_they_are() -> Result<()> {
    let (_turn, home, rest) = (Turn::shared(), tempfile::tempdir()?, Rest::new()?);
    let (rpc_port, rest_port) = (free_port()?, free_port()?);
    let peers: Vec<String> = (1..)
        .zip(NAMES)
        .map(|(id, name)| format!("{id}@{name}:{rpc_port}"))
        .collect();
    let shared = [
        format!("high-availability.raft.peers={}", peers.join(",")),
        format!("execution.checkpointing.dir={}/snapshots", home.path().display()),
        format!("rest.port={rest_port}"),
    ];
    let worker = || start("worker", home.path(), shared.clone());
    let mut workers = vec![worker()?];
    // The second time all move at once. One worker knows the old addresses, and one none.
    for network in ["127.0.1", "127.0.2"] {
        let coordinator = |id| {
            let own = [
                format!("high-availability.raft.id={id}"),
                format!("jobmanager.bind-host={network}.{id}"),
                format!("rest.bind-address={network}.{id}"),
            ];
            start("coordinator", home.path(), shared.iter().cloned().chain(own))
        };
        let _coordinators = (1..=3).map(coordinator).collect::<Result<Vec<_>>>()?;
        for id in 1..=3 {
            // Two of them pass these on to the leader.
            let address = format!("{network}.{id}:{rest_port}");
            wait::until_true(format!("a write and all workers at {address}"), SOON, || {
                let write = Call::new(Method::PUT, "/v1/kv/network").body(network);
                rest.call_at(&address, &write, SOON)?.ok()?;
                let view = rest
                    .call_at(&address, &Call::get("/v1/cluster"), SOON)?
                    .ok()?
                    .json()?;
                let listed = view["workers"].as_array().into_iter().flatten();
                Ok(listed
                    .filter(|worker| worker["heartbeat_age_ms"].is_u64())
                    .count()
                    >= workers.len())
            })?;
        }
        workers.push(worker()?);
    }
    Ok(())
}
