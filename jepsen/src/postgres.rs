//! A PostgreSQL server of a run's own, in a network namespace on the run's switch. The harness talks to it through `psql`
//! and a Unix socket, so no fault meets the harness and no verdict rests on Holdfast's client.

use crate::env::{self, netns};
use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, User};
use std::fs::File;
use std::io::Write;
use std::net::IpAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Where Debian installs each version.
const VERSIONS: &str = "/usr/lib/postgresql";

/// Dropping it stops the server and removes its files.
pub(crate) struct Postgres {
    tag: String,
    /// The data directory, which also has the socket.
    data: PathBuf,
    ip: IpAddr,
    server: Option<Child>,
}

/// A program of the newest installed version, else of the `PATH`.
fn program(name: &str) -> PathBuf {
    let versions = std::fs::read_dir(VERSIONS).into_iter().flatten().flatten();
    let programs = versions.map(|version| version.path().join("bin").join(name));
    let newest = programs.filter(|path| path.is_file()).max();
    newest.unwrap_or_else(|| name.into())
}

impl Postgres {
    /// Starts an empty server that listens on `ip` in `namespace`, and appends its messages to `log`.
    pub(crate) fn start(namespace: &str, ip: IpAddr, log: &Path) -> Result<Self> {
        let (tag, work_dir) = env::new_work_dir()?;
        let mut postgres = Self {
            tag,
            data: work_dir.join("postgres"),
            ip,
            server: None,
        };
        let data = &postgres.data;
        // PostgreSQL refuses to run as root.
        let owner = User::from_name("nobody")?.context("there is no user 'nobody'")?;
        std::fs::create_dir(data)?;
        nix::unistd::chown(data, Some(owner.uid), Some(owner.gid))?;
        let log_file = File::options().create(true).append(true).open(log)?;
        let as_owner = |name: &str| -> Result<Command> {
            let mut command = Command::new(program(name));
            command.uid(owner.uid.as_raw()).gid(owner.gid.as_raw());
            command
                .arg("-D")
                .arg(data)
                .current_dir(&work_dir)
                .process_group(0);
            command
                .stdout(log_file.try_clone()?)
                .stderr(log_file.try_clone()?);
            Ok(command)
        };
        let status = as_owner("initdb")?
            .args([
                "--username=postgres",
                "--auth=trust",
                "--encoding=UTF8",
                "--no-locale",
                "--no-sync",
            ])
            .status()
            .context("cannot run initdb; install the package postgresql")?;
        ensure!(status.success(), "initdb: {status}; see {}", log.display());
        let mut rules = File::options().append(true).open(data.join("pg_hba.conf"))?;
        writeln!(rules, "host all all samenet trust")?;
        let mut server = as_owner("postgres")?;
        // -F turns syncs off: this server is never killed.
        server.args(["-F", "-h", &ip.to_string(), "-k"]).arg(data);
        postgres.server = Some(netns::inside(namespace, move || server.spawn())??);
        let deadline = Instant::now() + START_TIMEOUT;
        while let Err(error) = postgres.query("SELECT 1") {
            if Instant::now() > deadline {
                bail!("PostgreSQL does not start; see {}: {error:#}", log.display());
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        Ok(postgres)
    }

    /// The options with which a `jdbc` table reaches it.
    pub(crate) fn options(&self) -> String {
        format!(
            "'connector' = 'jdbc', 'url' = 'jdbc:postgresql://{}:5432/postgres', 'username' = 'postgres', 'password' = 'unused'",
            self.ip
        )
    }

    /// A `psql` that prints rows only, and ends at the first error.
    pub(crate) fn client(&self) -> Command {
        let mut command = Command::new(program("psql"));
        command
            .args(["--no-psqlrc", "--quiet", "--tuples-only", "--no-align"])
            .args([
                "--set=ON_ERROR_STOP=1",
                "--username=postgres",
                "--port=5432",
                "--host",
            ])
            .arg(&self.data)
            .stdin(Stdio::null())
            .process_group(0);
        command
    }

    /// Runs statements, and returns the rows of the last one, a line each.
    pub(crate) fn query(&self, sql: &str) -> Result<String> {
        let output = self.client().args(["--command", sql]).output();
        let output = output.context("cannot run psql; install the package postgresql")?;
        let complaint = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "psql: {complaint}");
        Ok(String::from_utf8(output.stdout)?)
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        // Unlike SIGKILL, SIGQUIT ends the server's other processes and frees its shared memory.
        if let Some(server) = &mut self.server
            && kill(Pid::from_raw(server.id().cast_signed()), Signal::SIGQUIT).is_ok()
        {
            let _ = server.wait();
        }
        env::clean::remove(&self.tag);
    }
}
