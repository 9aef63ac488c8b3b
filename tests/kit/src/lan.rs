//! Machines on one private network. Each is a network namespace with one address and no way out. It needs root.
//!
//! The namespaces have no names, so they end with their last process. All machines share the file system.

use crate::binary::{self, Said};
use crate::cluster::{Cluster, Options};
use crate::daemon::Daemon;
use crate::process;
use crate::rest::Access;
use crate::wait::{self, LATER, SOON};
use anyhow::{Context, Result, anyhow, ensure};
use holdfast_local::logs;
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::Signal;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU8, Ordering};

const SUBNET: &str = "10.91.0";
const LOG_TAIL_LINES: usize = 30;

/// The network. The thread that runs the test has an address in it, and so have the threads that it starts.
pub struct Lan {
    /// The directory of all machines, and the REST client with its helpers for jobs. It starts no process.
    pub cluster: Cluster,
    hosts: AtomicU8,
}

/// Runs a test on a new network, with its files below `dir`. A failed test prints the logs and keeps the files.
///
/// # Errors
/// Those of the test, or if the network cannot be made.
pub fn with_lan(dir: &Path, name: &str, test: impl FnOnce(&Lan) -> Result<()> + Send) -> Result<()> {
    in_new_namespace(|| {
        ip("link set lo up")?;
        ip("link add name switch up type bridge")?;
        ip(&format!("address add {SUBNET}.254/24 dev switch"))?;
        // A bridge would otherwise take the address of a port, and change it when that port goes.
        ip("link set switch address 02:00:00:00:00:fe")?;
        let mut lan = Lan {
            cluster: Cluster::prepare(dir, name, Options::default())?,
            hosts: AtomicU8::new(0),
        };
        let result = test(&lan);
        if result.is_err()
            && let Some(home) = lan.cluster.keep()
        {
            print_logs(&home);
            println!("==== {name}: kept {}", home.display());
        }
        result
    })
}

fn in_new_namespace<T: Send>(work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    let inside = || {
        unshare(CloneFlags::CLONE_NEWNET).context("a network namespace needs root")?;
        work()
    };
    std::thread::scope(|scope| scope.spawn(inside).join()).map_err(|_| anyhow!("the test has panicked"))?
}

fn ip(arguments: &str) -> Result<()> {
    let output = Command::new("ip").args(arguments.split(' ')).output()?;
    ensure!(
        output.status.success(),
        "ip {arguments}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}

fn print_logs(dir: &Path) {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    for path in BTreeSet::from_iter(entries.map(|entry| entry.path())) {
        if path.is_dir() && !path.ends_with("coordinator") {
            print_logs(&path);
        } else if path.extension().is_some_and(|extension| extension == "log") {
            println!("---- {}\n{}", path.display(), logs::tail(&path, LOG_TAIL_LINES));
        }
    }
}

impl Lan {
    /// A new machine with the next address.
    ///
    /// # Errors
    /// If `ip` fails.
    pub fn add_host(&self) -> Result<Host> {
        let number = self.hosts.fetch_add(1, Ordering::Relaxed) + 1;
        let host = Host {
            address: format!("{SUBNET}.{number}"),
            home: self.cluster.home().join(format!("machine-{number}")),
            namespace: in_new_namespace(|| Ok(File::open("/proc/thread-self/ns/net")?))?,
        };
        std::fs::create_dir(&host.home)?;
        let namespace = host.namespace_path();
        ip(&format!(
            "link add name port{number} up master switch type veth peer name eth0 netns {namespace}"
        ))?;
        host.ip("link set lo up")?;
        host.ip(&format!("address add {}/24 dev eth0", host.address))?;
        host.ip("link set eth0 up")?;
        Ok(host)
    }

    /// The URL of the snapshot storage that all machines share.
    #[must_use]
    pub fn storage(&self) -> String {
        format!("file://{}/snapshots", self.cluster.home().display())
    }

    /// From now on, the REST client asks these machines.
    pub fn ask(&self, hosts: &[&Host]) {
        self.cluster
            .rest()
            .set_addresses(hosts.iter().map(|host| host.rest()).collect());
    }

    /// From now on, the REST client has the admin token and the authority of this machine.
    ///
    /// # Errors
    /// If the machine has no cluster key.
    pub fn use_keys_of(&self, host: &Host) -> Result<()> {
        self.cluster.rest().set_access(Access::of_admin(&host.keys())?);
        Ok(())
    }

    /// The leader's view of the cluster.
    ///
    /// # Errors
    /// If no leader answers in time.
    pub fn view(&self) -> Result<Value> {
        wait::until("the leader's view", SOON, || {
            let view = self.cluster.view()?;
            Ok((view["answered_by"] == view["leader"]).then_some(view))
        })
    }

    /// Checks that exactly these machines vote, and that exactly these have an attached worker.
    ///
    /// # Errors
    /// Names the difference.
    pub fn check_members(&self, voters: &[&Host], workers: &[&Host]) -> Result<()> {
        let view = self.view()?;
        let attached = listed_hosts(&view["workers"], "data_addr", |worker| worker["attached"] == true);
        for (role, found, expected) in [
            ("voters", voters_of(&view), voters),
            ("workers", attached, workers),
        ] {
            let mut expected = Vec::from_iter(expected.iter().map(|host| host.address.as_str()));
            expected.sort_unstable();
            ensure!(
                found == expected,
                "the {role} are {found:?}, not {expected:?}: {view}"
            );
        }
        Ok(())
    }

    /// Waits until [`Self::check_members`] passes.
    ///
    /// # Errors
    /// If it does not in time.
    pub fn wait_members(&self, voters: &[&Host], workers: &[&Host]) -> Result<()> {
        wait::until("the members", SOON, || {
            self.check_members(voters, workers).map(Some)
        })
    }

    /// Writes one configuration for all machines, with these coordinators as a fixed list. Returns its path.
    ///
    /// # Errors
    /// If it cannot be written.
    pub fn write_fixed_config(&self, coordinators: &[&Host], more: &str) -> Result<String> {
        let peers = (1..)
            .zip(coordinators)
            .map(|(id, host)| format!("{id}@{}:6123", host.address));
        let text = format!(
            "high-availability.raft.peers: {}\nhigh-availability.storageDir: ./coordinator\nexecution.checkpointing.dir: {}\n\
             heartbeat.timeout: 5 s\ntaskmanager.numberOfTaskSlots: 1\n{more}",
            Vec::from_iter(peers).join(","),
            self.storage()
        );
        let path = self.cluster.home().join("fixed.yaml");
        std::fs::write(&path, text)?;
        Ok(path.display().to_string())
    }
}

/// The addresses of the voters in a view of the cluster, sorted.
#[must_use]
pub fn voters_of(view: &Value) -> Vec<&str> {
    listed_hosts(&view["coordinators"], "rpc", |member| member["role"] != "learner")
}

fn listed_hosts<'a>(list: &'a Value, field: &str, counts: fn(&Value) -> bool) -> Vec<&'a str> {
    let entries = list
        .as_array()
        .into_iter()
        .flatten()
        .filter(|entry| counts(entry));
    let mut hosts = Vec::from_iter(entries.filter_map(|entry| entry[field].as_str()?.split(':').next()));
    hosts.sort_unstable();
    hosts
}

/// A machine. Dropping it kills its processes.
pub struct Host {
    /// Its IP address, which is also its name.
    pub address: String,
    /// The working directory and the home of its user.
    pub home: PathBuf,
    namespace: File,
}

impl Host {
    fn namespace_path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.namespace.as_raw_fd())
    }

    /// A command on this machine. The arguments are separated by spaces.
    #[must_use]
    pub fn command(&self, program: &Path, arguments: &str) -> Command {
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--net={}", self.namespace_path()))
            .arg(program)
            .args(arguments.split_whitespace());
        command.current_dir(&self.home).stdin(Stdio::null());
        command
            .env_clear()
            .envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        command.env("HOME", &self.home).env("TMPDIR", &self.home);
        command
    }

    fn ip(&self, arguments: &str) -> Result<()> {
        binary::output_of(self.command(Path::new("ip"), arguments), SOON).map(drop)
    }

    /// Runs `holdfast ARGUMENTS` to its end.
    ///
    /// # Errors
    /// If it does not end in time.
    pub fn run(&self, arguments: &str) -> Result<Said> {
        let call = format!("{}$ holdfast {arguments}", self.address);
        binary::run_command(self.command(&binary::holdfast()?, arguments), call, LATER)
    }

    /// The full arguments of an `init` or a `join`, for one slot and a busy test machine.
    /// Without `--dir`, root's command would configure a package that is installed on that machine.
    #[must_use]
    pub fn setup_arguments(&self, arguments: &str) -> String {
        let dir = self.home.join("holdfast-data");
        format!(
            "{arguments} --dir {} -Dheartbeat.timeout=5s -Dtaskmanager.numberOfTaskSlots=1",
            dir.display()
        )
    }

    /// Runs an `init` or a `join`.
    ///
    /// # Errors
    /// If it fails.
    pub fn set_up(&self, arguments: &str) -> Result<Said> {
        self.run(&self.setup_arguments(arguments))?.expect_code(0)
    }

    /// Starts a `coordinator` or a `worker` of some build.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn start(&self, program: &Path, role: &str, arguments: &str) -> Result<Daemon> {
        let command = self.command(program, &format!("{role} {arguments}"));
        Daemon::start(command, self.home.join(format!("{role}.log")))
    }

    /// Where `init` and `join` put the key files.
    #[must_use]
    pub fn keys(&self) -> PathBuf {
        self.home.join("holdfast-data/keys")
    }

    /// Copies a key file of another machine into this one's home.
    ///
    /// # Errors
    /// If the other has no such file.
    pub fn copy_key(&self, from: &Self, name: &str) -> Result<()> {
        std::fs::copy(from.keys().join(name), self.home.join(name))
            .with_context(|| format!("{name} of {}", from.address))?;
        Ok(())
    }

    /// Its REST address.
    #[must_use]
    pub fn rest(&self) -> String {
        format!("{}:8081", self.address)
    }

    /// Its processes, each with its first argument.
    #[must_use]
    pub fn processes(&self) -> Vec<(i32, String)> {
        let own = self.namespace.metadata().ok().map(|namespace| namespace.ino());
        let describe = |entry: std::fs::DirEntry| {
            let pid = entry.file_name().to_str()?.parse().ok()?;
            if std::fs::metadata(entry.path().join("ns/net")).ok()?.ino() != own? {
                return None;
            }
            let line = std::fs::read_to_string(entry.path().join("cmdline")).ok()?;
            Some((pid, line.split('\0').nth(1).unwrap_or_default().to_owned()))
        };
        let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
        entries.filter_map(describe).collect()
    }

    /// `kill -9` of all its processes.
    ///
    /// # Errors
    /// If one survives.
    pub fn kill_all(&self) -> Result<()> {
        let mut left = Vec::new();
        wait::until_true(
            format!("the end of the processes of {}", self.address),
            SOON,
            || {
                left.retain(|pid| process::alive(*pid));
                for (pid, _) in self.processes() {
                    process::send(pid, Signal::SIGKILL)?;
                    left.push(pid);
                }
                Ok(left.is_empty())
            },
        )
    }

    /// The machine disappears without closing its connections.
    ///
    /// # Errors
    /// If `ip` fails, or a process survives.
    pub fn lose(&self) -> Result<()> {
        self.ip("link set eth0 down")?;
        self.kill_all()
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.kill_all().ok();
    }
}
