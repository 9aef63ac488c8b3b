//! A cluster on loopback keeps its ports and its files from the machine's other users, and its own files from jobs.

use anyhow::{Context, Result, ensure};
use nix::unistd::{Uid, setfsuid};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use test_kit::binary;
use test_kit::cluster::{Options, with_cluster};
use test_kit::daemon::Daemon;
use test_kit::ports::free_port;
use test_kit::script::csv_table;
use test_kit::wait::{self, LATER, SOON};

const ALLOWED_UID: u32 = 4711;
const OTHER_UID: u32 = 4712;
const HTTP2_PREFACE: &str = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The first bytes of the response. A socket belongs to the file system user of the thread that creates it.
fn ask_as(uid: u32, address: &str, request: &str) -> Result<String> {
    let connect = || {
        setfsuid(Uid::from_raw(uid));
        TcpStream::connect(address)
    };
    let mut stream = std::thread::scope(|scope| scope.spawn(connect).join().unwrap())?;
    stream.set_read_timeout(Some(SOON))?;
    let mut response = Vec::new();
    // A refused connection may be reset, and a served one of HTTP/2 stays open.
    let bytes_max = if request == HTTP2_PREFACE { 9 } else { u64::MAX };
    let _ = stream.write_all(request.as_bytes());
    let _ = stream.take(bytes_max).read_to_end(&mut response);
    Ok(String::from_utf8_lossy(&response).into_owned())
}

#[test]
#[ignore = "needs root"]
fn other_users_get_only_health_and_metrics_unless_they_are_allowed() {
    let options = Options::sized(1, 1).set("security.loopback.allowed-users", &ALLOWED_UID.to_string());
    with_cluster("other-users", options, |cluster| {
        let leader = cluster.leader()?;
        let (rest, rpc) = leader.rest.zip(leader.rpc).context("no addresses")?;
        let ask = |uid, line: &str| {
            ask_as(
                uid,
                &rest,
                &format!("{line} HTTP/1.1\r\nconnection: close\r\n\r\n"),
            )
        };
        for line in ["GET /jobs", "GET /v1/backup", "POST /jobs", "POST /v1/sessions"] {
            let refusal = ask(OTHER_UID, line)?;
            ensure!(refusal.starts_with("HTTP/1.1 403"), "{line}: {refusal}");
            ensure!(
                refusal.contains("add 4712 to 'security.loopback.allowed-users'"),
                "{refusal}"
            );
        }
        for (uid, line) in [
            (OTHER_UID, "GET /health"),
            (OTHER_UID, "GET /v1/metrics"),
            (ALLOWED_UID, "GET /jobs"),
            (0, "GET /jobs"),
        ] {
            let response = ask(uid, line)?;
            ensure!(
                response.starts_with("HTTP/1.1 200"),
                "{line} as {uid}: {response}"
            );
        }
        ensure!(!ask_as(ALLOWED_UID, &rpc, HTTP2_PREFACE)?.is_empty());
        ensure!(ask_as(OTHER_UID, &rpc, HTTP2_PREFACE)?.is_empty());
        let view = cluster.leader_view()?;
        let data = view["workers"][0]["data_addr"].as_str().context("no worker")?;
        ensure!(ask_as(OTHER_UID, data, HTTP2_PREFACE)?.is_empty());
        for log in cluster
            .file()?
            .processes
            .into_iter()
            .filter_map(|process| process.log)
        {
            wait::until_true(format!("the refusal in {}", log.display()), SOON, || {
                Ok(std::fs::read_to_string(&log)?.contains("the client's user id is 4712"))
            })?;
        }
        Ok(())
    });
}

/// The files that every user may read.
fn public_files(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        match entry.metadata() {
            Ok(found) if found.is_dir() && found.mode() & 0o001 != 0 => {
                files.extend(public_files(&entry.path())?)
            }
            Ok(found) if found.is_file() && found.mode() & 0o004 != 0 => files.push(entry.path()),
            _ => {}
        }
    }
    Ok(files)
}

#[test]
fn no_file_that_other_users_may_read_has_a_script() {
    with_cluster("private-files", Options::sized(1, 1), |cluster| {
        let job = cluster.submit_running(
            "SET 'execution.checkpointing.interval' = '200 ms';
             CREATE TABLE t (n INT) WITH ('connector' = 'datagen', 'rows-per-second' = '10');
             CREATE TABLE o (text STRING) WITH ('connector' = 'print');
             INSERT INTO o SELECT 'a-secret-of-this-test' FROM t;",
        )?;
        cluster.wait_checkpoints(&job, 2)?;
        for path in public_files(&cluster.dir())? {
            let content = std::fs::read(&path).unwrap_or_default();
            ensure!(
                !String::from_utf8_lossy(&content).contains("a-secret-of-this-test"),
                "{path:?}"
            );
        }
        let storage = std::fs::read_dir(cluster.dir().join("checkpoints"))?;
        let own = storage.flatten().find(|entry| entry.path().join("mark").exists());
        let mode = own.context("no directory of the cluster")?.metadata()?.mode();
        ensure!(mode & 0o007 == 0 || mode & 0o002 != 0, "{mode:o}");
        Ok(())
    });
}

#[test]
fn a_job_neither_reads_nor_writes_the_raft_directory() {
    with_cluster("cluster-files", Options::sized(1, 1).slots(4), |cluster| {
        let raft = cluster.dir().join("coordinator-1");
        let (linked, plain) = (cluster.home().join("linked"), cluster.home().join("plain"));
        for directory in [&linked, &plain] {
            std::fs::create_dir(directory)?;
            std::fs::write(directory.join("a.csv"), "a\n")?;
        }
        symlink(raft.join("lock"), linked.join("b.csv"))?;
        for (input, output) in [
            (raft.clone(), cluster.out("direct")),
            (linked, cluster.out("linked")),
            (
                plain.clone(),
                plain
                    .join("..")
                    .join(raft.strip_prefix(cluster.home())?)
                    .join("new"),
            ),
        ] {
            let tables = csv_table("t", "line STRING", &input) + &csv_table("o", "line STRING", &output);
            let job = cluster.submit(&format!("{tables}INSERT INTO o SELECT * FROM t;"))?;
            wait::until_true(format!("a refusal of {input:?} to {output:?}"), LATER, || {
                let errors = cluster.exceptions(&job)?.to_string();
                Ok(errors.contains("is in a coordinator's data directory"))
            })?;
            cluster.cancel(&job)?;
        }
        ensure!(!raft.join("new").exists());
        Ok(())
    });
}

#[test]
fn a_job_cannot_read_the_worker_s_configuration_file() {
    with_cluster("config-file", Options::sized(1, 1).slots(4), |cluster| {
        let input = cluster.home().join("input");
        std::fs::create_dir(&input)?;
        symlink(cluster.dir().join("conf/worker-1.yaml"), input.join("a.csv"))?;
        let tables =
            csv_table("t", "line STRING", &input) + &csv_table("o", "line STRING", &cluster.out("o"));
        let job = cluster.submit(&format!("{tables}INSERT INTO o SELECT * FROM t;"))?;
        wait::until_true("a refusal of the configuration file", LATER, || {
            let errors = cluster.exceptions(&job)?.to_string();
            Ok(errors.contains("is the file of '--config'"))
        })?;
        cluster.cancel(&job)?;
        Ok(())
    });
}

#[test]
fn a_zookeeper_gateway_without_the_key_names_the_setting() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (rpc_port, rest_port, client_port) = (free_port()?, free_port()?, free_port()?);
    let command = |line: &str| {
        let mut command = Command::new(binary::holdfast()?);
        command.current_dir(&dir).args(line.split_whitespace());
        anyhow::Ok(command)
    };
    let run = |line: &str| binary::run_command(command(line)?, line.to_owned(), LATER);
    run("key create keys")?.expect_code(0)?;
    let peers = format!("-Dhigh-availability.raft.peers=1@127.0.0.1:{rpc_port}");
    let mut coordinator = command(&format!(
        "coordinator {peers} -Dhigh-availability.raft.id=1 -Drest.port={rest_port} -Dsecurity.key-file=keys/join.token"
    ))?;
    coordinator.arg(format!(
        "-Dexecution.checkpointing.dir={}/snapshots",
        dir.path().display()
    ));
    let mut coordinator = Daemon::start(coordinator, dir.path().join("coordinator.log"))?;
    coordinator.wait_listening(rpc_port)?;
    let said = run(&format!("zookeeper gateway {peers} --port {client_port}"))?.expect_code(3)?;
    said.expect_text("requires TLS, but this gateway has no cluster key")?;
    said.expect_text("security.key-file")
}
