//! Starts and stops a machine's processes: through systemd, or under a background supervisor.

use super::home::MachineHome;
use super::settings::MachineFile;
use crate::error::CliError;
use crate::setup::config::load_file;
use holdfast_common::config::options;
use holdfast_local::exit::Exit;
use holdfast_local::files::{ProcessIdentity, SupervisorFile, read_json, supervisor_path};
use holdfast_local::lock::{self, DirectoryLock};
use holdfast_local::supervisor::SupervisorHandle;
use holdfast_local::{IoContext, launcher, logs, machine, pids};
use nix::sys::signal::Signal;
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep};

const WORKER_STOP_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Longer than the supervisor waits for a process to stop.
const SUPERVISOR_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MachineProcess {
    Coordinator,
    Worker,
}

impl MachineProcess {
    fn role(self) -> &'static str {
        match self {
            Self::Coordinator => "coordinator",
            Self::Worker => "worker",
        }
    }

    fn unit(self) -> String {
        format!("holdfast-{}", self.role())
    }

    /// The unit's state, such as `active` or `failed`.
    fn unit_state(self) -> String {
        let output = systemctl(&["is-active", &self.unit()]).map(|output| output.stdout);
        String::from_utf8_lossy(&output.unwrap_or_default())
            .trim()
            .to_owned()
    }

    fn unit_has_exited_with(self, exit: Exit) -> bool {
        let output = systemctl(&["show", "--property=ExecMainStatus", "--value", &self.unit()]);
        output.is_ok_and(|output| String::from_utf8_lossy(&output.stdout).trim().parse() == Ok(exit.code()))
    }
}

fn systemctl(words: &[&str]) -> std::io::Result<Output> {
    Command::new("systemctl").args(words).output()
}

fn switch_unit(verb: &str, process: MachineProcess) -> Result<(), CliError> {
    let unit = process.unit();
    let output = systemctl(&[verb, "--now", &unit]).io_context(|| "failed to run systemctl")?;
    match output.status.success() {
        true => Ok(()),
        false => Err(CliError::error(format!(
            "`systemctl {verb} --now {unit}` failed: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        ))),
    }
}

fn supervisor_file(dir: &Path) -> SupervisorFile {
    let file = read_json::<SupervisorFile>(&supervisor_path(dir)).ok().flatten();
    // A copy of a running machine's directory names that machine's processes.
    file.filter(|file| lock::lock_inode(dir).is_ok_and(|lock| lock == file.lock))
        .unwrap_or_default()
}

pub(super) fn is_running(home: &MachineHome, process: MachineProcess) -> bool {
    match home {
        MachineHome::Package => process.unit_state() == "active",
        MachineHome::Directory(dir) => !instances(dir, process).is_empty(),
    }
}

/// Includes a process whose supervisor was killed before it could record it.
fn instances(dir: &Path, process: MachineProcess) -> Vec<ProcessIdentity> {
    let mut found = supervisor_file(dir).children;
    found.extend(pids::configured_in(&dir.join("conf")));
    found.retain(|(role, identity)| role == process.role() && pids::alive(*identity));
    found.into_iter().map(|(_, identity)| identity).collect()
}

/// Makes a running worker read its settings again. The supervisor starts it after its exit.
pub(super) async fn restart_worker(home: &MachineHome) -> Result<(), CliError> {
    match home {
        MachineHome::Package => {
            let unit = MachineProcess::Worker.unit();
            systemctl(&["try-restart", &unit]).io_context(|| "failed to run systemctl")?;
        }
        MachineHome::Directory(dir) => {
            pids::stop(&instances(dir, MachineProcess::Worker), WORKER_STOP_TIMEOUT).await
        }
    }
    Ok(())
}

/// Writes the settings, and makes the processes match them.
pub(super) async fn apply(home: &MachineHome, file: &MachineFile) -> Result<(), CliError> {
    home.write_settings(file)?;
    start(home, file).await
}

/// Makes the processes match the stored settings. A process that runs and stays is not restarted.
pub(super) async fn start(home: &MachineHome, file: &MachineFile) -> Result<(), CliError> {
    let has_coordinator = file.coordinator().is_some();
    let MachineHome::Directory(dir) = home else {
        switch_unit(
            if has_coordinator { "enable" } else { "disable" },
            MachineProcess::Coordinator,
        )?;
        return switch_unit("enable", MachineProcess::Worker);
    };
    let supervisor = supervisor_file(dir).supervisor;
    let mut started = None;
    if pids::alive(supervisor) {
        pids::send(supervisor, Signal::SIGUSR1);
    } else {
        let (mut command, _) = launcher::supervisor_command(dir)?;
        started = Some(command.spawn().io_context(|| "failed to start the supervisor")?);
    }
    let deadline = Instant::now() + SUPERVISOR_TIMEOUT;
    loop {
        let recorded = supervisor_file(dir);
        let listed = holdfast_local::files::processes(dir)?;
        let lists_coordinator = listed
            .iter()
            .any(|entry| entry.role == MachineProcess::Coordinator.role());
        if pids::alive(recorded.supervisor)
            && recorded.given_up.is_empty()
            && lists_coordinator == has_coordinator
        {
            return Ok(());
        }
        let has_exited = started
            .as_mut()
            .is_some_and(|child| child.try_wait().is_ok_and(|exit| exit.is_some()));
        // An interrupted command may have started a supervisor, which then has won the directory.
        if has_exited && !pids::alive(recorded.supervisor) || Instant::now() > deadline {
            let log = machine::log_path(dir, "supervisor");
            return Err(CliError::error(format!(
                "the supervisor has not started this machine's processes; last lines of {}:\n{}",
                log.display(),
                logs::tail(&log, 12)
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Why a process of this machine is not started any more, if that is so.
pub(super) fn failure(home: &MachineHome, file: &MachineFile) -> Option<String> {
    let removed = |id: u64| {
        format!(
            "coordinator {id} was removed or replaced: run `holdfast join OTHER_HOST --token-file join.token` here"
        )
    };
    let MachineHome::Directory(dir) = home else {
        let coordinator = file.coordinator().map(|_| MachineProcess::Coordinator);
        let mut processes = coordinator.into_iter().chain([MachineProcess::Worker]);
        let failed = processes.find(|process| process.unit_state() == "failed")?;
        if failed.unit_has_exited_with(Exit::Removed) {
            return file.coordinator().map(removed);
        }
        let unit = failed.unit();
        return Some(format!(
            "the service {unit} has failed; `journalctl -u {unit}` shows why"
        ));
    };
    let recorded = supervisor_file(dir);
    let listed = holdfast_local::files::processes(dir).unwrap_or_default();
    // The supervisor drops a removed coordinator from its list.
    if let (Some(id), [_worker]) = (file.coordinator(), listed.as_slice()) {
        return Some(removed(id));
    }
    let has_ended = || format!("this machine's processes were stopped; {}", where_logs_are(home));
    recorded
        .given_up
        .first()
        .cloned()
        .or_else(|| (!pids::alive(recorded.supervisor)).then(has_ended))
}

pub(super) fn where_logs_are(home: &MachineHome) -> String {
    match home {
        MachineHome::Package => "`journalctl -u 'holdfast-*'` shows the logs".to_owned(),
        MachineHome::Directory(dir) => format!("the logs are in {}", dir.join("log").display()),
    }
}

/// Supervises the processes of a machine's directory until `stop`. SIGUSR1 makes it follow a changed configuration file. The
/// caller holds the directory.
///
/// # Errors
/// If the settings are invalid, or a process cannot be spawned.
pub async fn supervise(
    dir: &Path,
    _held: &DirectoryLock,
    stop: impl Future<Output = ()>,
) -> Result<Exit, CliError> {
    let mut changed = signal(SignalKind::user_defined1()).io_context(|| "failed to listen for SIGUSR1")?;
    let load = || {
        let config = load_file(&machine::settings_path(dir))?.config;
        Ok::<_, CliError>((
            machine::process_specs(dir, &config)?,
            config.get(&options::LOG_MAX)?,
        ))
    };
    let (specs, logs_kept) = load()?;
    lock::stop_orphans(dir).await;
    let running = SupervisorHandle::start(dir, specs, true, logs_kept).await?;
    tokio::pin!(stop);
    loop {
        tokio::select! {
            _ = changed.recv() => match load() {
                Ok((specs, _)) => running.update(specs),
                Err(error) => tracing::error!("{error}"),
            },
            () = running.ended() => break,
            () = &mut stop => break,
        }
    }
    running.stop().await;
    Ok(Exit::Ok)
}
