//! One process of the product: its command line, environment, log, end.

use super::{Setup, config};
use crate::check::events::note;
use crate::context::RunContext;
use crate::env::{Env, NodeAddresses, Role, netns};
use crate::history::Event;
use crate::plan::{Fault, Step, Swarm};
use crate::platform::Servers;
use crate::runner::binary::is_closed_by_default;
use crate::runner::inject;
use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

/// Longest that a killed process may take to go; one that waits for a frozen disk takes until the thaw.
const GONE: Duration = Duration::from_secs(25);
/// A process that a fault has ended may be gone only so long after the fault, on a machine with much to do.
const LATE: Duration = Duration::from_secs(2);
/// The exit code of a process that says why it ends: a full disk, a log that cannot be written.
const FAILED: i32 = 1;

/// How a process is started.
#[derive(Debug, Clone, Default)]
pub struct Start {
    /// Further environment, for this start only.
    pub extra: BTreeMap<String, String>,
    /// The other release's binary from now on (`Some(true)`), or this one's again.
    pub other_release: Option<bool>,
    /// Whether its end will be no surprise.
    pub expected: bool,
}

/// What is added to a coordinator's id when it comes back with an empty disk.
const NEXT_ID: u32 = 100;

/// A process of the product, running or not.
pub(crate) struct Node {
    place: NodeAddresses,
    /// A coordinator's id: first its number, then another one after each renewal.
    id: u32,
    swarm: Swarm,
    binary: PathBuf,
    other_binary: Option<PathBuf>,
    use_other: bool,
    args: Vec<String>,
    environment: BTreeMap<String, String>,
    log: PathBuf,
    child: Option<Child>,
    stdin: Option<ChildStdin>,
    /// Whether its end is not a surprise.
    expected: bool,
    /// Until when the end that a healed fault has caused may show.
    late_until: Option<Instant>,
    /// Crash points that have fired and whose end of the process has been seen.
    points_seen: u64,
    /// When the supervisor starts it again.
    pub(super) again_at: Option<Instant>,
    /// How much of the log was read.
    pub(super) read: u64,
}

impl Node {
    pub(super) fn new(env: &Env, place: &NodeAddresses, setup: &Setup<'_>) -> Result<Self> {
        let mut environment = setup.plan.environment.clone();
        environment.insert("RUST_BACKTRACE".into(), "1".into());
        environment.insert(
            "HOLDFAST_INJECT_LOG".into(),
            setup
                .logs
                .join(format!("{}.inject", place.name))
                .display()
                .to_string(),
        );
        let (binary, args) = match place.role {
            Role::Objects => {
                let me = std::env::current_exe().context("failed to find the path of this program")?;
                let log = setup.logs.join("objects.jsonl").display().to_string();
                let listen = place.main.to_string();
                let seed = setup.plan.seed.to_string();
                let args = ["objd", "--listen", &listen, "--log", &log, "--seed", &seed].map(str::to_owned);
                let mut args = args.to_vec();
                if let Some(Servers::Azure(azurite)) = env.platform().map(|platform| &platform.servers) {
                    args.push(format!("--azurite={}", azurite.address));
                }
                (me, args)
            }
            _ => {
                let file = env.work_dir().join(format!("{}.yaml", place.name));
                std::fs::write(
                    &file,
                    config::yaml(
                        env,
                        &setup.plan.swarm,
                        place,
                        &config::Ids::new(),
                        place.role != Role::Coordinator,
                    ),
                )?;
                let role = if place.role == Role::Coordinator {
                    "coordinator"
                } else {
                    "worker"
                };
                let args = vec![role.to_owned(), "--config".into(), file.display().to_string()];
                (setup.binary.to_owned(), args)
            }
        };
        // A clock can only be moved in a process that was started with the library.
        let is_of_clock = |step: &Step| matches!(step.fault, Fault::Clock { .. });
        let clocks = setup.plan.swarm.breaks_resources || setup.plan.steps.iter().any(is_of_clock);
        if let (true, Some(shim), true) = (clocks, setup.shim, place.role != Role::Objects) {
            let clock = clock_file(env, &place.name);
            std::fs::write(&clock, [0u8; 16])?;
            environment.insert("LD_PRELOAD".into(), shim.display().to_string());
            environment.insert("SHIM_CLOCK_FILE".into(), clock.display().to_string());
        }
        let disks = setup.plan.swarm.slow || setup.plan.swarm.breaks_resources;
        if let (true, Some(shim), true) = (disks, setup.shim, place.role != Role::Objects) {
            let paths = [
                ("LD_PRELOAD", shim.to_owned()),
                ("SHIM_DIR", env.work_dir().to_owned()),
                ("SHIM_LOG", setup.logs.join(format!("{}.shim", place.name))),
                ("SHIM_FSYNC_DELAY_FILE", sync_delay_file(env, &place.name)),
                ("SHIM_RESOURCE_FILE", resource_file(env, &place.name)),
            ];
            environment.extend(paths.map(|(name, path)| (name.to_owned(), path.display().to_string())));
        }
        Ok(Self {
            place: place.clone(),
            id: place.number,
            swarm: setup.plan.swarm.clone(),
            binary,
            other_binary: setup.other_binary.map(Path::to_owned),
            use_other: false,
            args,
            environment,
            log: setup.logs.join(format!("{}.log", place.name)),
            child: None,
            stdin: None,
            expected: false,
            late_until: None,
            points_seen: 0,
            again_at: None,
            read: 0,
        })
    }

    pub(super) fn id(&self) -> u32 {
        self.id
    }

    /// Gives a coordinator that is down an empty disk and an id that no coordinator has had.
    pub(super) fn renew(&mut self, env: &Env, context: &RunContext, mut ids: config::Ids) -> Result<u32> {
        ensure!(self.child.is_none(), "{} runs", self.place.name);
        let data = env.data_dir(&self.place.name);
        if data.exists() {
            std::fs::remove_dir_all(&data).with_context(|| data.display().to_string())?;
        }
        self.id += NEXT_ID;
        ids.insert(self.place.name.clone(), self.id);
        let file = env.work_dir().join(format!("{}.yaml", self.place.name));
        std::fs::write(&file, config::yaml(env, &self.swarm, &self.place, &ids, false))
            .with_context(|| file.display().to_string())?;
        context.record(self.event(context, "renew").with("id", self.id));
        Ok(self.id)
    }

    /// From its next start on, a coordinator reaches the others through relays.
    pub(super) fn use_relays(&self, env: &Env) -> Result<()> {
        let file = env.work_dir().join(format!("{}.yaml", self.place.name));
        let yaml = config::yaml(env, &self.swarm, &self.place, &config::Ids::new(), true);
        std::fs::write(&file, yaml).with_context(|| file.display().to_string())
    }

    pub(super) fn role(&self) -> Role {
        self.place.role
    }

    pub(super) fn log(&self) -> &Path {
        &self.log
    }

    pub(super) fn name(&self) -> &str {
        &self.place.name
    }

    pub(super) fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    pub(super) fn runs(&mut self) -> bool {
        self.child
            .as_mut()
            .is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }

    pub(super) fn start(&mut self, env: &Env, context: &RunContext, start: Start) -> Result<()> {
        ensure!(self.child.is_none(), "{} runs already", self.place.name);
        if let Some(other) = start.other_release {
            self.use_other = other;
        }
        let binary = self
            .other_binary
            .as_ref()
            .filter(|_| self.use_other)
            .unwrap_or(&self.binary);
        let log = File::options()
            .create(true)
            .append(true)
            .open(&self.log)
            .with_context(|| self.log.display().to_string())?;
        let piped = self.place.role == Role::Objects;
        let mut command = Command::new(binary);
        command
            .args(&self.args)
            .envs(&self.environment)
            .envs(&start.extra)
            .current_dir(env.work_dir())
            .stdin(if piped { Stdio::piped() } else { Stdio::null() })
            .stdout(log.try_clone()?)
            .stderr(log)
            // A Ctrl-C is for the harness, which then ends them in order.
            .process_group(0);
        // The clients speak plain text, and a namespace's address is beyond loopback.
        if self.place.namespace.is_some() && self.place.role != Role::Objects && is_closed_by_default(binary)?
        {
            command.args(["-D", "security.insecure=true"]);
        }
        let mut spawn = move || command.spawn();
        let spawned = match &self.place.namespace {
            Some(namespace) => netns::inside(namespace, spawn)?,
            None => spawn(),
        };
        let mut child = spawned.with_context(|| binary.display().to_string())?;
        if let Some(cgroup) = env.cgroup(&self.place.name)
            && let Err(error) = cgroup.adopt(child.id())
        {
            // It may have ended already; the watcher tells.
            eprintln!("jepsen: {}: {error:#}", self.place.name);
        }
        self.stdin = child.stdin.take();
        self.expected = start.expected;
        self.late_until = None;
        self.again_at = None;
        let mut event = self.event(context, "start").with("pid", child.id());
        if self.place.role == Role::Worker {
            // Another release may not say what it accepts.
            event = event.with("fences", !self.use_other);
        }
        context.record(event);
        self.child = Some(child);
        Ok(())
    }

    pub(super) fn event(&self, context: &RunContext, f: &str) -> Event {
        note(context.now(), &format!("node:{}", self.place.name), "cluster", f)
    }

    pub(super) fn signal(&mut self, signal: Signal) -> Result<()> {
        let Some(child) = self.child.as_mut() else {
            bail!("{} does not run", self.place.name);
        };
        // A pid is only signalled while its process is known not to have been reaped.
        ensure!(
            matches!(child.try_wait(), Ok(None)),
            "{} does not run",
            self.place.name
        );
        let pid = Pid::from_raw(i32::try_from(child.id())?);
        kill(pid, signal).with_context(|| format!("{signal} to {}", self.place.name))
    }

    pub(super) fn kill(&mut self, context: &RunContext) -> Result<()> {
        self.expected = true;
        self.again_at = None;
        let Some(child) = self.child.as_mut() else {
            return Ok(());
        };
        // Rust's kill does nothing to a process that has ended; a stopped one dies all the same.
        child.kill().ok();
        let end = Instant::now() + GONE;
        let status = loop {
            if let Some(status) = child.try_wait()? {
                break status;
            }
            ensure!(
                Instant::now() < end,
                "{} is not gone within {GONE:?}",
                self.place.name
            );
            std::thread::sleep(Duration::from_millis(1));
        };
        self.ended(context, status);
        Ok(())
    }

    pub(super) fn expect_exit(&mut self, expected: bool) {
        let was_expected = std::mem::replace(&mut self.expected, expected);
        if expected {
            self.again_at = None;
        } else if was_expected {
            self.late_until = Some(Instant::now() + LATE);
        }
    }

    /// Looks whether it has ended; answers whether that was unexpected.
    pub(super) fn look(&mut self, context: &RunContext) -> bool {
        let Some(child) = self.child.as_mut() else {
            return false;
        };
        match child.try_wait() {
            Ok(Some(status)) => self.ended(context, status),
            _ => false,
        }
    }

    fn ended(&mut self, context: &RunContext, status: ExitStatus) -> bool {
        self.child = None;
        self.stdin = None;
        // A point that was armed ends its process, as it should, and once only.
        let log = self.environment.get("HOLDFAST_INJECT_LOG");
        let ending = log.map_or(0, |log| inject::ending(Path::new(log)));
        let fired = ending.saturating_sub(std::mem::replace(&mut self.points_seen, ending));
        let late = self.late_until.is_some_and(|until| Instant::now() < until);
        let expected = self.expected && !is_violent(status) || fired > 0 || (late && may_be_late(status));
        let mut event = self
            .event(context, "exit")
            .with("expected", expected)
            .with("fired", fired);
        if let Some(code) = status.code() {
            event = event.with("code", code);
        }
        if let Some(signal) = status.signal() {
            event = event.with("signal", signal);
        }
        context.record(event.because(status.to_string()));
        !self.expected
    }

    pub(super) fn send_line(&mut self, line: &str) -> Result<()> {
        let stdin = self
            .stdin
            .as_mut()
            .with_context(|| format!("{} does not listen", self.place.name))?;
        writeln!(stdin, "{line}")?;
        Ok(stdin.flush()?)
    }

    /// Kills without record: the end of the run.
    pub(super) fn end(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().ok();
            child.wait().ok();
        }
    }
}

/// Whether it was ended by its own mistake: no fault excuses that.
fn is_violent(status: ExitStatus) -> bool {
    use Signal::{SIGABRT, SIGBUS, SIGFPE, SIGILL, SIGSEGV};
    let own = [SIGABRT, SIGBUS, SIGFPE, SIGILL, SIGSEGV];
    status
        .signal()
        .is_some_and(|signal| own.iter().any(|own| *own as i32 == signal))
}

/// Whether a fault that ends processes may have ended one like this: it refused to go on, or the kernel took its memory.
/// A panic, an abort or a damaged address is never excused.
fn may_be_late(status: ExitStatus) -> bool {
    status.code() == Some(FAILED) || status.signal() == Some(Signal::SIGKILL as i32)
}

/// The file by which a process's clock is moved: offset in nanoseconds, drift in parts per million.
#[must_use]
pub fn clock_file(env: &Env, name: &str) -> PathBuf {
    env.work_dir().join(format!("clock-{name}"))
}

/// The file by which a process's syncs are slowed down: microseconds, as text.
#[must_use]
pub fn sync_delay_file(env: &Env, name: &str) -> PathBuf {
    env.work_dir().join(format!("sync-delay-{name}"))
}

/// The file by which one of a process's directories is broken, or its log.
#[must_use]
pub fn resource_file(env: &Env, name: &str) -> PathBuf {
    env.work_dir().join(format!("resource-{name}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_a_fault_does_is_excused_afterwards() {
        // As wait(2) tells it: the exit code in the second byte, or the signal in the first.
        let exited = |code: i32| ExitStatus::from_raw(code << 8);
        assert!(may_be_late(exited(FAILED)));
        assert!(may_be_late(ExitStatus::from_raw(Signal::SIGKILL as i32)));
        for other in [
            exited(0),
            exited(101),
            ExitStatus::from_raw(Signal::SIGABRT as i32),
        ] {
            assert!(!may_be_late(other), "{other}");
        }
    }
}
