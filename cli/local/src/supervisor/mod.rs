//! Keeps the processes of a local cluster alive, and `cluster.json` true. Executes what `policy.rs` decides.

pub mod events;
pub mod policy;

use crate::files::{
    self, ClusterFile, ProcessIdentity, SupervisorFile, cluster_path, supervisor_path, write_json,
};
use crate::layout::{self, ProcessSpec};
use crate::settings::per_process_keys;
use crate::{IoContext, Result, connect, lock, logs, pids};
use events::SupervisorEvents;
use holdfast_common::config::load::{env_name, from_environment};
use holdfast_rest::client::{RestClient, RestRequest};
use holdfast_rest::model::ClusterInfo;
use policy::{ExitReason, ProcessRestartDecision, RestartHistory, can_lose, stop_order};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};
use tokio::process::Command;
use tokio::sync::{broadcast, mpsc, watch};
use tokio::task::JoinHandle;

/// The variable with the supervisor's pid, for the children that it restarts. Processes reject unknown `HOLDFAST_` variables, and
/// a child may be of an older version.
pub const RESTARTER_VARIABLE: &str = "RESTARTED_BY_HOLDFAST_PID";

/// How long a process may take to stop after SIGTERM.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay before retrying a process that could not be spawned.
const RESPAWN_RETRY_DELAY: Duration = Duration::from_secs(10);
const ROTATE_INTERVAL: Duration = Duration::from_secs(5);
/// Lines of a log that are shown when its process is given up.
const TAIL_LINES: usize = 12;
/// Events that are buffered for subscribers; the oldest are dropped.
const EVENTS_MAX: usize = 64;

enum ChildEvent {
    Exited {
        index: usize,
        pid: u32,
        exit_reason: ExitReason,
    },
    Respawn {
        index: usize,
    },
    /// These processes are to run from now on.
    Update(Vec<ProcessSpec>),
}

struct SupervisedChild {
    spec: ProcessSpec,
    running: Option<(ProcessIdentity, Instant)>,
    history: RestartHistory,
    /// Set once the process is never restarted: it was given up, or removed.
    final_decision: Option<ProcessRestartDecision>,
}

impl SupervisedChild {
    fn new(spec: ProcessSpec) -> Self {
        Self {
            spec,
            running: None,
            history: RestartHistory::default(),
            final_decision: None,
        }
    }

    fn is_removed(&self) -> bool {
        self.final_decision == Some(ProcessRestartDecision::Removed)
    }
}

/// The task that watches the children.
struct LocalSupervisor {
    dir: PathBuf,
    /// Of the directory that is held.
    lock_inode: Option<(u64, u64)>,
    binary: PathBuf,
    children: Vec<SupervisedChild>,
    restart_enabled: bool,
    logs_kept: u32,
    child_events: mpsc::UnboundedSender<ChildEvent>,
    given_up: watch::Sender<Vec<String>>,
    event_lines: broadcast::Sender<String>,
}

/// A supervised cluster. If it is dropped without [`Self::stop`], its processes keep running.
pub struct SupervisorHandle {
    stop: watch::Sender<bool>,
    task: JoinHandle<()>,
    child_events: mpsc::UnboundedSender<ChildEvent>,
    given_up: watch::Receiver<Vec<String>>,
    event_lines: SupervisorEvents,
}

impl SupervisorHandle {
    /// Starts every process.
    ///
    /// # Errors
    /// If one cannot be started at all; those that were are stopped.
    pub async fn start(
        dir: &Path,
        specs: Vec<ProcessSpec>,
        restart_enabled: bool,
        logs_kept: u32,
    ) -> Result<Self> {
        let (child_events, inbox) = mpsc::unbounded_channel();
        let (given_up, given_up_reader) = watch::channel(Vec::new());
        let (event_lines, event_reader) = broadcast::channel(EVENTS_MAX);
        let (stop, stop_reader) = watch::channel(false);
        let children = specs.into_iter().map(SupervisedChild::new);
        let mut supervisor = LocalSupervisor {
            dir: dir.to_owned(),
            lock_inode: lock::lock_inode(dir).io_context(|| "failed to read the cluster's directory")?,
            binary: std::env::current_exe().io_context(|| "failed to find the path of this executable")?,
            children: children.collect(),
            restart_enabled,
            logs_kept,
            child_events: child_events.clone(),
            given_up,
            event_lines,
        };
        for index in 0..supervisor.children.len() {
            // Recorded after each spawn: if this process is killed now, the next start finds and stops those that run.
            if let Err(error) = supervisor
                .spawn(index)
                .and_then(|()| supervisor.write_process_files())
            {
                supervisor.stop_all().await;
                return Err(error);
            }
        }
        let task = tokio::spawn(supervisor.watch(inbox, stop_reader));
        Ok(Self {
            stop,
            task,
            child_events,
            given_up: given_up_reader,
            event_lines: event_reader,
        })
    }

    /// A line for every process that died and for every one that runs again, from now on.
    #[must_use]
    pub fn subscribe(&self) -> SupervisorEvents {
        self.event_lines.resubscribe()
    }

    /// Why processes were given up; grows.
    #[must_use]
    pub fn given_up(&self) -> watch::Receiver<Vec<String>> {
        self.given_up.clone()
    }

    /// Stops the processes that are not in `specs`, and starts those that are new or were given up. The others keep running.
    pub fn update(&self, specs: Vec<ProcessSpec>) {
        let _ = self.child_events.send(ChildEvent::Update(specs));
    }

    /// Completes if the supervisor ends by itself, because its directory was removed.
    pub async fn ended(&self) {
        self.child_events.closed().await;
    }

    /// Stops every process in order, and waits.
    pub async fn stop(self) {
        let _ = self.stop.send(true);
        let _ = self.task.await;
    }
}

impl LocalSupervisor {
    async fn watch(
        mut self,
        mut inbox: mpsc::UnboundedReceiver<ChildEvent>,
        mut stop: watch::Receiver<bool>,
    ) {
        let mut rotate = tokio::time::interval(ROTATE_INTERVAL);
        rotate.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            if self.is_dir_replaced() {
                tracing::error!(dir = %self.dir.display(), "the cluster's directory was removed; stopping its processes");
                break;
            }
            tokio::select! {
                Some(event) = inbox.recv() => match event {
                    ChildEvent::Exited { index, pid, exit_reason } => self.on_exit(index, pid, exit_reason),
                    ChildEvent::Respawn { index } => self.respawn(index),
                    ChildEvent::Update(specs) => self.update(specs).await,
                },
                _ = rotate.tick() => self.rotate(),
                () = async { drop(stop.wait_for(|stop| *stop).await) } => break,
            }
        }
        self.stop_all().await;
    }

    /// Whether the directory was removed or moved away. Another cluster may be in its place, which must not be touched.
    fn is_dir_replaced(&self) -> bool {
        lock::lock_inode(&self.dir).is_ok_and(|found| found != self.lock_inode)
    }

    async fn update(&mut self, mut specs: Vec<ProcessSpec>) {
        for child in &mut self.children {
            let wanted = specs.iter().position(|spec| spec.entry == child.spec.entry);
            if let Some(position) = wanted.filter(|_| child.final_decision.is_none()) {
                specs.remove(position);
                continue;
            }
            // The child stays in the list, because pending events name children by their index.
            child.final_decision = Some(ProcessRestartDecision::Removed);
            if let Some((identity, _)) = child.running.take() {
                pids::stop(&[identity], STOP_TIMEOUT).await;
            }
        }
        self.given_up.send_replace(Vec::new());
        for spec in specs {
            self.children.push(SupervisedChild::new(spec));
            self.respawn(self.children.len() - 1);
        }
        self.write_process_files_or_log();
    }

    fn spawn(&mut self, index: usize) -> Result<()> {
        let Some(child) = self.children.get_mut(index).filter(|child| !child.is_removed()) else {
            return Ok(());
        };
        let entry = &child.spec.entry;
        let log = File::options()
            .create(true)
            .append(true)
            .open(&entry.log)
            .io_context(|| format!("failed to open log file {}", entry.log))?;
        let mut command = Command::new(&self.binary);
        // A folder that was deleted meanwhile must not keep a dead process from being started again.
        if child.spec.working_dir.is_dir() {
            command.current_dir(&child.spec.working_dir);
        }
        // An environment variable would override the file, with the same value for all processes.
        for (key, _) in per_process_keys() {
            command.env_remove(env_name(key));
        }
        if !child.spec.inherits_settings {
            let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
            for setting in from_environment(names.map(|name| (name, String::new()))).0 {
                command.env_remove(env_name(&setting.key));
            }
        }
        match self.restart_enabled {
            true => command.env(RESTARTER_VARIABLE, std::process::id().to_string()),
            false => command.env_remove(RESTARTER_VARIABLE),
        };
        let mut process = command
            .arg(&entry.role)
            .arg("--config")
            .arg(&child.spec.config_file)
            .args(&child.spec.extra_args)
            .stdin(Stdio::null())
            .stdout(
                log.try_clone()
                    .io_context(|| "failed to duplicate the log file's descriptor")?,
            )
            .stderr(log)
            // Ctrl-C on the terminal reaches the supervisor alone, which stops all in order.
            .process_group(0)
            .kill_on_drop(false)
            .spawn()
            .io_context(|| format!("failed to start {} {}", entry.role, entry.id))?;
        let pid = process
            .id()
            .ok_or_else(|| std::io::Error::other("it exited at once"))
            .io_context(|| format!("failed to start {} {}", entry.role, entry.id))?;
        child.running = Some((pids::identify(pid), Instant::now()));
        tracing::info!(role = entry.role, id = entry.id, pid, "started");
        let child_events = self.child_events.clone();
        tokio::spawn(async move {
            let exit_reason = match process.wait().await {
                Ok(status) => ExitReason::of(status),
                Err(_) => ExitReason::Signal(0),
            };
            let _ = child_events.send(ChildEvent::Exited {
                index,
                pid,
                exit_reason,
            });
        });
        Ok(())
    }

    fn on_exit(&mut self, index: usize, pid: u32, exit_reason: ExitReason) {
        let restart_enabled = self.restart_enabled;
        let Some(child) = self.children.get_mut(index) else {
            return;
        };
        let Some((_, since)) = child.running.take_if(|(identity, _)| identity.pid == pid) else {
            return;
        };
        let entry = &child.spec.entry;
        let (history, decision) = child
            .history
            .decide(exit_reason, since.elapsed(), restart_enabled);
        child.history = history;
        if matches!(exit_reason, ExitReason::Code(0)) || matches!(decision, ProcessRestartDecision::Removed) {
            tracing::info!(role = entry.role, id = entry.id, pid, exit = %exit_reason, ?decision, "process exited");
        } else {
            tracing::warn!(role = entry.role, id = entry.id, pid, exit = %exit_reason, ?decision, "process exited");
        }
        if let Some(event_lines) = describe_exit(&entry.role, entry.id, pid, exit_reason, decision) {
            // There may be no subscriber.
            let _ = self.event_lines.send(event_lines);
        }
        match decision {
            ProcessRestartDecision::Restart(delay) => {
                let child_events = self.child_events.clone();
                tokio::spawn(async move {
                    tokio::time::sleep(delay).await;
                    let _ = child_events.send(ChildEvent::Respawn { index });
                });
            }
            ProcessRestartDecision::GiveUp => self.give_up(index, exit_reason),
            ProcessRestartDecision::Removed => self.remove_from_layout(index),
            ProcessRestartDecision::LeaveStopped => {}
        }
        self.write_process_files_or_log();
    }

    /// The cluster tolerates the loss of a minority of its coordinators; the loss of any other process is a failure.
    fn give_up(&mut self, index: usize, exit_reason: ExitReason) {
        let Some(child) = self.children.get_mut(index) else {
            return;
        };
        child.final_decision = Some(ProcessRestartDecision::GiveUp);
        let entry = &child.spec.entry;
        let reason = format!(
            "{} {} failed five times in a row ({exit_reason}) and is not restarted; last lines of {}:\n{}",
            entry.role,
            entry.id,
            entry.log,
            logs::tail(Path::new(&entry.log), TAIL_LINES)
        );
        let is_coordinator = entry.role == "coordinator";
        let coordinators = self
            .children
            .iter()
            .filter(|c| c.spec.entry.role == "coordinator");
        let members: Vec<_> = coordinators.filter(|c| !c.is_removed()).collect();
        let lost = members.iter().filter(|c| c.final_decision.is_some()).count();
        if is_coordinator && can_lose(lost, members.len()) {
            tracing::warn!("{reason}");
            let _ = self.event_lines.send(reason);
        } else {
            self.given_up.send_modify(|reasons| reasons.push(reason));
        }
    }

    /// Neither this cluster's files nor a later start know a removed coordinator any more.
    fn remove_from_layout(&mut self, index: usize) {
        let Some(child) = self.children.get_mut(index) else {
            return;
        };
        child.final_decision = Some(ProcessRestartDecision::Removed);
        if let Err(error) = layout::remove_coordinator(&self.dir, child.spec.entry.id) {
            tracing::error!("{error}");
        }
    }

    fn respawn(&mut self, index: usize) {
        if let Err(error) = self.spawn(index) {
            tracing::error!("{error}");
            // No file handles, no memory: later perhaps.
            let child_events = self.child_events.clone();
            tokio::spawn(async move {
                tokio::time::sleep(RESPAWN_RETRY_DELAY).await;
                let _ = child_events.send(ChildEvent::Respawn { index });
            });
        } else if let Some(child) = self.children.get(index)
            && let Some((identity, _)) = child.running
        {
            let entry = &child.spec.entry;
            let event_lines = format!(
                "{} {} was restarted as pid {}",
                entry.role, entry.id, identity.pid
            );
            let _ = self.event_lines.send(event_lines);
        }
        self.write_process_files_or_log();
    }

    fn rotate(&self) {
        for child in &self.children {
            if let Err(error) =
                logs::rotate(Path::new(&child.spec.entry.log), logs::BYTES_MAX, self.logs_kept)
            {
                tracing::warn!(log = child.spec.entry.log, %error, "failed to rotate a log file");
            }
        }
    }

    fn write_process_files_or_log(&self) {
        if let Err(error) = self.write_process_files() {
            tracing::error!("{error}");
        }
    }

    fn write_process_files(&self) -> Result<()> {
        let listed = self.children.iter().filter(|child| !child.is_removed());
        let processes = listed.map(|child| {
            let mut entry = child.spec.entry.clone();
            entry.pid = child.running.map_or(0, |(identity, _)| identity.pid);
            entry
        });
        write_json(
            &cluster_path(&self.dir),
            &ClusterFile {
                processes: processes.collect(),
            },
        )?;
        let children = self.children.iter().filter_map(|child| {
            let (identity, _) = child.running?;
            Some((child.spec.entry.role.clone(), identity))
        });
        let file = SupervisorFile {
            supervisor: pids::identify(std::process::id()),
            children: children.collect(),
            lock: self.lock_inode,
            given_up: self.given_up.borrow().clone(),
        };
        write_json(&supervisor_path(&self.dir), &file)
    }

    /// Workers, then followers, then the leader.
    async fn stop_all(&mut self) {
        let rest: Vec<String> = self
            .children
            .iter()
            .filter_map(|c| c.spec.entry.rest.clone())
            .collect();
        let leader = leader(&self.dir, rest).await;
        let processes: Vec<(&str, u64)> = self
            .children
            .iter()
            .map(|c| (c.spec.entry.role.as_str(), c.spec.entry.id))
            .collect();
        for stage in stop_order(&processes, leader) {
            let identities: Vec<ProcessIdentity> = stage
                .iter()
                .filter_map(|i| self.children.get(*i)?.running)
                .map(|(identity, _)| identity)
                .collect();
            pids::stop(&identities, STOP_TIMEOUT).await;
        }
        if self.is_dir_replaced() {
            return;
        }
        if let Err(error) = files::clear_processes(&self.dir) {
            tracing::error!("{error}");
        }
    }
}

/// The event for an exit. A process that is given up gets a longer report instead, with the end of its log.
fn describe_exit(
    role: &str,
    id: u64,
    pid: u32,
    exit_reason: ExitReason,
    decision: ProcessRestartDecision,
) -> Option<String> {
    let what = match decision {
        ProcessRestartDecision::Restart(_) => format!("has died ({exit_reason})"),
        ProcessRestartDecision::LeaveStopped => {
            format!("has died ({exit_reason}) and is not restarted because of --no-restart")
        }
        ProcessRestartDecision::Removed => {
            "was removed from the cluster and has exited; it is not restarted".to_owned()
        }
        ProcessRestartDecision::GiveUp => return None,
    };
    Some(format!("{role} {id} (pid {pid}) {what}"))
}

/// The leader, if it says so quickly.
async fn leader(dir: &Path, rest: Vec<String>) -> Option<u64> {
    if rest.len() < 2 {
        return None;
    }
    let call = RestRequest::get("/v1/cluster?stale=true").deadline(Duration::from_millis(500));
    RestClient::new(rest, connect::credentials(dir).ok()?)
        .read::<ClusterInfo>(&call)
        .await
        .ok()?
        .leader
}
