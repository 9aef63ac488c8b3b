//! Slow snapshot storage: a MinIO server on the loopback, behind a proxy that delays each request; and the waits it needs.

use super::output_gap::STEP;
use anyhow::{Context, Result, ensure};
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::sync_channel;
use std::time::{Duration, Instant};
use tempfile::TempDir;
use test_kit::cluster::Cluster;
use test_kit::job::JobId;
use test_kit::rest::{Call, Rest};
use test_kit::wait::{self, LATER, SOON};

/// What the proxy adds to each round trip. Opening a connection takes no longer.
const LATENCY: Duration = Duration::from_millis(20);
/// The proxy buffers this many reads of a connection, each of limited size: more than arrives within [`LATENCY`].
const IN_FLIGHT: (usize, usize) = (256, 256 << 10);
const BUCKET: &str = "holdfast";
/// Both the access key and the secret key.
const KEY: &str = "benchmark";

/// The setting of `--standby`.
pub const STANDBY: &str = "execution.state-recovery.standby.enabled";

/// A running server; killed when dropped.
#[derive(Debug)]
pub struct SlowS3 {
    server: Child,
    proxy: SocketAddr,
    _data: TempDir,
}

impl SlowS3 {
    /// Starts `minio` with an empty bucket.
    ///
    /// # Errors
    /// If it does not come up.
    pub fn start(minio: &Path) -> Result<Self> {
        let data = tempfile::Builder::new().prefix("holdfast-s3-").tempdir()?;
        std::fs::create_dir_all(data.path().join("objects").join(BUCKET))?;
        let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let proxy = listener.local_addr()?;
        let server = Command::new(minio)
            .args([
                "server",
                "--quiet",
                "--address",
                &address.to_string(),
                "--certs-dir",
            ])
            .args([data.path().join("certs"), data.path().join("objects")])
            .envs([("MINIO_ROOT_USER", KEY), ("MINIO_ROOT_PASSWORD", KEY)])
            .envs([("MINIO_BROWSER", "off"), ("MINIO_UPDATE", "off")])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn()
            .with_context(|| format!("cannot start {}", minio.display()))?;
        let started = Self {
            server,
            proxy,
            _data: data,
        };
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                // The client sees its connection end.
                let _ = relay(client, address);
            }
        });
        let rest = Rest::new()?;
        wait::until_true("the S3 server", LATER, || {
            let asked = Instant::now();
            rest.call_at(&proxy.to_string(), &Call::get("/minio/health/cluster"), SOON)?
                .ok()?;
            ensure!(asked.elapsed() >= LATENCY, "the proxy adds no latency");
            Ok(true)
        })?;
        Ok(started)
    }

    /// For `execution.checkpointing.dir`.
    #[must_use]
    pub fn url(&self) -> String {
        format!("s3://{BUCKET}/checkpoints")
    }

    /// How a cluster reaches it.
    #[must_use]
    pub fn settings(&self) -> [(String, String); 4] {
        [
            ("s3.endpoint", format!("http://{}", self.proxy).as_str()),
            ("s3.access-key", KEY),
            ("s3.secret-key", KEY),
            ("s3.path.style.access", "true"),
        ]
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
    }
}

impl Drop for SlowS3 {
    fn drop(&mut self) {
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}

/// Passes a client's bytes on [`LATENCY`] after they came, and the server's at once.
fn relay(mut client: TcpStream, server: SocketAddr) -> std::io::Result<()> {
    let mut server = TcpStream::connect(server)?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (mut from_server, mut to_client) = (server.try_clone()?, client.try_clone()?);
    std::thread::spawn(move || {
        let mut buffer = vec![0; IN_FLIGHT.1];
        while let Ok(count @ 1..) = from_server.read(&mut buffer)
            && to_client.write_all(&buffer[..count]).is_ok()
        {}
        to_client.shutdown(Shutdown::Both)
    });
    let (sender, delayed) = sync_channel(IN_FLIGHT.0);
    std::thread::spawn(move || {
        let mut buffer = vec![0; IN_FLIGHT.1];
        while let Ok(count @ 1..) = client.read(&mut buffer)
            && sender
                .send((Instant::now() + LATENCY, buffer[..count].to_vec()))
                .is_ok()
        {}
    });
    std::thread::spawn(move || {
        let _ = delayed
            .into_iter()
            .try_for_each(|(due, bytes): (Instant, Vec<u8>)| {
                std::thread::sleep(due.saturating_duration_since(Instant::now()));
                server.write_all(&bytes)
            });
        server.shutdown(Shutdown::Both)
    });
    Ok(())
}

/// Waits until the job, if it asks for standbys, has one for each slot that has copied a checkpoint of now.
///
/// # Errors
/// If it does not in time.
pub fn wait_for_standbys(cluster: &Cluster, job: &JobId) -> Result<()> {
    let (path, newest) = (format!("/v1/jobs/{}", job.0), cluster.checkpoints(job)?.latest);
    wait::until_true("the standbys", STEP, || {
        let details = cluster.rest().get(&path, SOON)?;
        for standby in details["standbys"].as_array().into_iter().flatten() {
            ensure!(standby["checkpoint"].as_u64() >= Some(newest), "{standby}");
        }
        Ok(true)
    })
}

/// Waits until none of these workers has a thread that loads state. What they read from S3 is not among their reads of files.
///
/// # Errors
/// If one still has in the end.
pub fn wait_for_loaders(pids: &[i32]) -> Result<()> {
    let is_loading = |pid: &i32| {
        let threads = std::fs::read_dir(format!("/proc/{pid}/task"))
            .into_iter()
            .flatten()
            .flatten();
        let mut names = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("comm")).ok());
        names.any(|name| name.trim_end() == "state-loader")
    };
    wait::until_true("the state to be loaded", STEP, || {
        Ok(!pids.iter().any(is_loading))
    })
}
