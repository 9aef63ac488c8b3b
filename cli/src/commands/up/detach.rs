//! `up --detach`, and the hidden command `supervise` that it leaves running in the background.

use super::{
    LOCK_HANDOVER_TIMEOUT, STOP_TIMEOUT, base_settings, keep_running, no_cluster, print_ready,
    report_resumed_jobs, runner,
};
use crate::args::{SuperviseArgs, UpArgs};
use crate::client::script::ScriptFile;
use crate::error::CliError;
use crate::output::console::{CONSOLE, print};
use crate::setup::signals::stop_signal;
use crate::shell::AfterSubmit;
use holdfast_local::exit::Exit;
use holdfast_local::files::{
    ClusterLayout, ProcessIdentity, SupervisorFile, layout_path, read_json, supervisor_path,
};
use holdfast_local::health;
use holdfast_local::launcher::{self, StartOptions};
use holdfast_local::layout;
use holdfast_local::lock::DirectoryLock;
use holdfast_local::ports::PortLocks;
use holdfast_local::settings::SettingsRollback;
use holdfast_local::supervisor::policy::ExitReason;
use holdfast_local::{IoContext, connect, logs, machine, pids};
use nix::sys::signal::Signal;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::watch;

/// How often the files of a background supervisor are read.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Starts the supervisor in the background, waits until the cluster is healthy, submits, and leaves.
pub(super) async fn detached(
    dir: &Path,
    args: &UpArgs,
    scripts: &[ScriptFile],
    rollback: &SettingsRollback,
) -> Result<Exit, CliError> {
    let (mut command, log_path) = launcher::supervisor_command(dir)?;
    for (flag, set) in [("--no-restart", args.no_restart), ("--relays", args.relays)] {
        command.args(set.then_some(flag));
    }
    // A signal that comes from here on stops the supervisor; it outlives this process otherwise.
    let stop = stop_signal()?;
    let mut child = command
        .kill_on_drop(false)
        .spawn()
        .io_context(|| "failed to start the supervisor")?;
    let pid = child
        .id()
        .ok_or_else(|| CliError::error("the supervisor exited at once"))?;
    let supervisor = pids::identify(pid);
    let (ended, mut failures) = watch::channel(Vec::new());
    tokio::spawn(forward_failures(dir.to_owned(), supervisor, ended.clone()));
    let watched = log_path.clone();
    tokio::spawn(async move {
        if let Ok(status) = child.wait().await {
            let reason = format!(
                "the supervisor has exited ({}); last lines of {}:\n{}",
                ExitReason::of(status),
                watched.display(),
                logs::tail(&watched, 12)
            );
            ended.send_modify(|reasons| reasons.push(reason));
        }
    });
    let outcome = tokio::select! {
        outcome = leave_running(dir, &mut failures, scripts, rollback) => outcome,
        () = stop => Ok(Exit::Interrupted),
    };
    if !matches!(outcome, Ok(Exit::Ok)) {
        print("stopping the cluster\n");
        pids::send(supervisor, Signal::SIGTERM);
        pids::wait_gone(&[supervisor], STOP_TIMEOUT).await;
    }
    outcome
}

/// Forwards the failures on which a background supervisor has given up, until the receiver is dropped.
async fn forward_failures(dir: PathBuf, supervisor: ProcessIdentity, failures: watch::Sender<Vec<String>>) {
    while !failures.is_closed() {
        // Until it has written its own, there may be an older one's.
        let file = read_json::<SupervisorFile>(&supervisor_path(&dir)).ok().flatten();
        if let Some(file) = file.filter(|file| file.supervisor == supervisor && !file.given_up.is_empty()) {
            failures.send_modify(|reasons| reasons.extend(file.given_up));
            return;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn leave_running(
    dir: &Path,
    failures: &mut watch::Receiver<Vec<String>>,
    scripts: &[ScriptFile],
    rollback: &SettingsRollback,
) -> Result<Exit, CliError> {
    let healthy = health::wait(dir, failures, CONSOLE).await?;
    rollback.commit();
    print_ready(dir, &healthy);
    let client = connect::client(dir)?;
    if !scripts.is_empty() {
        report_resumed_jobs(&client).await?;
    }
    let mut runner = runner(dir, AfterSubmit::Detach);
    let scripts = ScriptFile::scripts(scripts, &runner.target, &[]).await?;
    let exit = runner.run(&scripts, std::future::pending()).await?;
    if exit != Exit::Ok {
        return Ok(exit);
    }
    print(&format!(
        "the cluster keeps running; `holdfast down --dir {}` stops it\n",
        dir.display()
    ));
    Ok(Exit::Ok)
}

/// `supervise`: what `up --detach` leaves running.
///
/// # Errors
/// If the directory has no layout, is held by another, or its ports are taken.
pub async fn supervise(args: &SuperviseArgs) -> Result<Exit, CliError> {
    // A session of its own: closing the terminal does not reach it. It fails only if this process leads one already.
    if let Err(error) = nix::unistd::setsid() {
        tracing::debug!(%error, "failed to create a new session");
    }
    let stop = stop_signal()?;
    let dir = &args.dir;
    let dir_lock = DirectoryLock::acquire_within(dir, LOCK_HANDOVER_TIMEOUT).await?;
    if machine::is_machine(dir) {
        return crate::machine::supervise(dir, &dir_lock, stop).await;
    }
    let layout: Option<ClusterLayout> = read_json(&layout_path(dir))?;
    let layout = layout.ok_or_else(|| no_cluster(dir))?;
    let mut locks = PortLocks::default();
    layout::reserve_ports(&layout, &mut locks)?;
    let base = base_settings(dir, None)?;
    let (running, relays) = launcher::start(
        dir,
        &layout,
        &base,
        StartOptions {
            restart: !args.no_restart,
            relays: args.relays,
        },
    )
    .await?;
    tokio::select! {
        outcome = keep_running(running.given_up(), None) => { outcome?; }
        () = stop => {}
    }
    running.stop().await;
    drop((relays, dir_lock, locks));
    Ok(Exit::Ok)
}
