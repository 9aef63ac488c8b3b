//! What a container asks of the processes: a worker answers probes, and plain HTTP to S3 needs no CA certificates.

use anyhow::Result;
use std::path::Path;
use std::process::{Child, Command};
use test_kit::binary;
use test_kit::ports::free_port;
use test_kit::rest::{Call, Rest};
use test_kit::wait::{self, SOON};

/// A process that is killed when it is dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// A process that finds no CA certificates.
fn process(role: &str, home: &Path, settings: &[String]) -> Result<Command> {
    let mut command = Command::new(binary::holdfast()?);
    command.arg(role).current_dir(home).env_clear();
    command.env("SSL_CERT_FILE", "/dev/null").env("TMPDIR", home);
    command.args(settings.iter().flat_map(|setting| ["-D", setting]));
    Ok(command)
}

fn wait_health(port: u16, status: u16) -> Result<()> {
    let (rest, address) = (Rest::new()?, format!("127.0.0.1:{port}"));
    wait::until_true(format!("health {status}"), SOON, || {
        Ok(rest.call_at(&address, &Call::get("/health"), SOON)?.status == status)
    })
}

#[test]
fn a_worker_is_healthy_while_it_has_a_leader() -> Result<()> {
    let (home, port) = (tempfile::tempdir()?, free_port()?);
    let settings = [
        "high-availability.raft.id=1".to_owned(),
        format!("high-availability.raft.peers=1@127.0.0.1:{}", free_port()?),
        format!("rest.port={}", free_port()?),
        format!("taskmanager.health.port={port}"),
        format!("execution.checkpointing.dir={}/snapshots", home.path().display()),
    ];
    let _worker = Running(process("worker", home.path(), &settings)?.spawn()?);
    wait_health(port, 503)?;
    let coordinator = Running(process("coordinator", home.path(), &settings)?.spawn()?);
    wait_health(port, 200)?;
    drop(coordinator);
    wait_health(port, 503)
}

#[test]
fn only_https_needs_ca_certificates() -> Result<()> {
    let (home, port) = (tempfile::tempdir()?, free_port()?);
    let silent = std::net::TcpListener::bind("127.0.0.1:0")?;
    let address = silent.local_addr()?;
    let worker = |scheme: &str| {
        let settings = [
            format!("high-availability.raft.peers=1@{address}"),
            format!("taskmanager.health.port={port}"),
            format!("s3.endpoint={scheme}://{address}"),
            "s3.access-key=test".to_owned(),
            "s3.secret-key=test".to_owned(),
            "execution.checkpointing.dir=s3://bucket/snapshots".to_owned(),
        ];
        process("worker", home.path(), &settings)
    };
    let said = binary::run_command(worker("https")?, "worker".to_owned(), SOON)?;
    said.expect_text("install ca-certificates")?;
    let _worker = Running(worker("http")?.spawn()?);
    wait_health(port, 503)
}
