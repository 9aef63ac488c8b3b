//! `up`, `down` and what runs between them: a local cluster of processes of this binary.

mod detach;
mod down;
mod size;

pub use detach::supervise;
pub use down::down;

use crate::args::{ClusterTarget, OutputFormat, UpArgs};
use crate::client::plan::plan_locally;
use crate::client::script::ScriptFile;
use crate::error::CliError;
use crate::output::console::{CONSOLE, print};
use crate::output::plural;
use crate::setup::config::load_file;
use crate::setup::signals::stop_signal;
use crate::shell::{AfterSubmit, RunningJobs, ScriptRunner, follow};
use detach::detached;
use holdfast_common::config::{Configuration, options};
use holdfast_local::exit::Exit;
use holdfast_local::files::{ClusterLayout, current_dir};
use holdfast_local::health::{self, HealthyCluster};
use holdfast_local::launcher::{self, StartOptions};
use holdfast_local::layout::{self, LayoutOptions};
use holdfast_local::lock::{self, DirectoryLock};
use holdfast_local::ports::PortLocks;
use holdfast_local::settings::{self, SettingsRollback, overridden};
use holdfast_local::supervisor::SupervisorHandle;
use holdfast_local::supervisor::events::{self, SupervisorEvents};
use holdfast_local::{certificates, connect, machine, zookeeper};
use holdfast_rest::client::{RestClient, RestRequest};
use holdfast_rest::model::{JobsOverview, is_terminal_state};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::watch;

/// A supervisor in the background takes the directory over from the command that started it.
const LOCK_HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);
/// A killed supervisor holds the directory until it has exited. One that runs delays the error by this time.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);
/// Three stages of ten seconds, and the kills.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// `up`.
///
/// # Errors
/// See [`crate::exit`].
pub async fn up(args: &UpArgs) -> Result<Exit, CliError> {
    // A wrong script is rejected before anything is started.
    let scripts = scripts(&args.jobs)?;
    if machine::is_machine(&args.dir) {
        return Err(CliError::usage(format!(
            "{} belongs to a machine of a cluster: repeat its `holdfast init` or `holdfast join` to start it, or choose \
             another directory with --dir",
            args.dir.display()
        )));
    }
    let dir = launcher::create_dir(&args.dir)?;
    let dir_lock = DirectoryLock::acquire_after_exit(&dir, KILL_TIMEOUT).await?;
    let left = lock::stop_orphans(&dir).await;
    if left > 0 {
        print(&format!(
            "stopped {left} orphaned processes of an earlier cluster in {}\n",
            dir.display()
        ));
    }
    let mut locks = PortLocks::default();
    let mut base = base_settings(&dir, args.config.as_deref())?;
    if args.user_code {
        base.set(options::USER_CODE_MODE.info.key, "uploads")?;
    }
    let layout = layout::resolve(&dir, &layout_options(args), &base, &mut locks)?;
    let is_changed = args.config.is_some() || args.user_code;
    let rollback = settings::store(&dir, is_changed.then_some(&base), CONSOLE)?;
    print_start(&dir, &layout);
    if let Some(file) = &args.config {
        let unused = overridden(&base, &layout::process_specs(&dir, &layout, &base)?);
        if !unused.is_empty() {
            notify!(
                "{}: ignored, because `up` sets it for each process: {}",
                file.display(),
                unused.join(", ")
            );
        }
    }
    if args.relays && bootstrap(&dir, &layout, &base).await? == Exit::Interrupted {
        return Ok(Exit::Interrupted);
    }
    if args.detach {
        // This command needs the credentials before the supervisor gets to writing them.
        layout::write(&dir, &layout::process_specs(&dir, &layout, &base)?)?;
        drop((dir_lock, locks));
        return detached(&dir, args, &scripts, &rollback).await;
    }
    // Before the first process exists: a signal that comes while they are being started must stop them too.
    let stop = stop_signal()?;
    let (running, relays) = launcher::start(
        &dir,
        &layout,
        &base,
        StartOptions {
            restart: !args.no_restart,
            relays: args.relays,
        },
    )
    .await?;
    let mut runner = runner(&dir, AfterSubmit::Follow);
    let outcome = tokio::select! {
        outcome = use_cluster(&dir, &running, &mut runner, &scripts, &rollback) => outcome,
        () = stop => Ok(if scripts.is_empty() { Exit::Ok } else { Exit::Interrupted }),
    };
    runner.cancel_queries().await;
    if outcome.as_ref().is_ok_and(|exit| *exit == Exit::Interrupted)
        && let Ok(client) = connect::client(&dir)
    {
        follow::report_unfinished(&client, None).await;
    }
    print("stopping the cluster\n");
    if outcome.as_ref().is_ok_and(|exit| *exit == Exit::Interrupted) {
        print(
            "unfinished jobs resume when the cluster is started again; `holdfast cancel ID` then cancels them\n",
        );
    }
    running.stop().await;
    // In this order: the directory is given free last.
    drop((rollback, relays, locks, dir_lock));
    outcome
}

/// Starts the cluster once without relays, waits until it is healthy, and stops it: coordinators bootstrap only if all have
/// the same peer addresses.
async fn bootstrap(dir: &Path, layout: &ClusterLayout, base: &Configuration) -> Result<Exit, CliError> {
    let stop = stop_signal()?;
    let (running, _) = launcher::start(
        dir,
        layout,
        base,
        StartOptions {
            restart: true,
            relays: false,
        },
    )
    .await?;
    let mut given_up = running.given_up();
    tokio::pin!(stop);
    let outcome = tokio::select! {
        healthy = health::wait(dir, &mut given_up, CONSOLE) => healthy.map(|_| Exit::Ok).map_err(CliError::from),
        () = &mut stop => Ok(Exit::Interrupted),
    };
    running.stop().await;
    match outcome {
        // A signal arrived during the shutdown.
        Ok(Exit::Ok) if tokio::time::timeout(Duration::ZERO, stop).await.is_ok() => Ok(Exit::Interrupted),
        outcome => outcome,
    }
}

/// Prints what is about to start, and the working directory if it is not the current one.
fn print_start(dir: &Path, layout: &ClusterLayout) {
    print(&format!(
        "starting {} in {}\n",
        size::processes(layout),
        dir.display()
    ));
    let serves_zookeeper = layout
        .coordinators
        .iter()
        .any(|ports| ports.zookeeper_port.is_some());
    for note in size::warnings(
        layout.coordinators.len(),
        layout.workers == 0 && !serves_zookeeper,
    ) {
        notify!("note: {note}");
    }
    if layout.working_dir != current_dir() {
        print(&format!(
            "relative paths in scripts are resolved against {}, where this cluster was first started\n",
            layout.working_dir.display()
        ));
    }
}

fn scripts(files: &[PathBuf]) -> Result<Vec<ScriptFile>, CliError> {
    let mut scripts = Vec::new();
    for file in files {
        let file = ScriptFile::read(file)?;
        if let Some(script) = &file.script {
            for sql in script.analyzed.scripts() {
                plan_locally(script, sql)?;
            }
        }
        scripts.push(file);
    }
    Ok(scripts)
}

/// What happens between start and stop: health, jobs, results; without jobs it lasts for ever.
async fn use_cluster(
    dir: &Path,
    running: &SupervisorHandle,
    runner: &mut ScriptRunner,
    scripts: &[ScriptFile],
    rollback: &SettingsRollback,
) -> Result<Exit, CliError> {
    let mut given_up = running.given_up();
    let healthy = health::wait(dir, &mut given_up, CONSOLE).await?;
    rollback.commit();
    print_ready(dir, &healthy);
    if scripts.is_empty() {
        print("Ctrl-C stops it\n");
        return keep_running(given_up, Some(running.subscribe())).await;
    }
    let client = connect::client(dir)?;
    report_resumed_jobs(&client).await?;
    let scripts = ScriptFile::scripts(scripts, &runner.target, &[]).await?;
    runner.supervisor_events = Some(running.subscribe());
    tokio::select! {
        outcome = runner.run(&scripts, std::future::pending()) => outcome,
        failure = first_failure(given_up) => Err(failure),
    }
}

/// Prints the supervisor's events and failures for as long as the cluster runs.
async fn keep_running(
    mut given_up: watch::Receiver<Vec<String>>,
    mut supervisor_events: Option<SupervisorEvents>,
) -> Result<Exit, CliError> {
    let mut reported = 0;
    loop {
        let reasons = given_up.borrow_and_update().clone();
        for reason in reasons.iter().skip(reported) {
            notify!("{reason}");
        }
        reported = reasons.len();
        tokio::select! {
            changed = given_up.changed() => if changed.is_err() {
                return Err(CliError::error("the supervisor has exited; processes that die are no longer restarted"));
            },
            text = events::next(&mut supervisor_events) => notify!("{text}"),
        }
    }
}

/// Completes when a process is given up while jobs are followed.
async fn first_failure(mut given_up: watch::Receiver<Vec<String>>) -> CliError {
    let reason = match given_up.wait_for(|reasons| !reasons.is_empty()).await {
        Ok(reasons) => reasons.first().cloned(),
        Err(_) => None,
    };
    CliError::error(reason.unwrap_or_else(|| "the supervisor has exited".to_owned()))
}

fn print_ready(dir: &Path, HealthyCluster { info, unhealthy }: &HealthyCluster) {
    let slots: u32 = info.workers.iter().map(|w| w.slots).sum();
    let has_tls = connect::credentials(dir).is_ok_and(|credentials| credentials.tls.is_some());
    let scheme = if has_tls { "https" } else { "http" };
    let rest: Vec<String> = info
        .coordinators
        .iter()
        .map(|c| format!("{scheme}://{}", c.rest))
        .collect();
    print(&format!(
        "the cluster is up: leader {}, {}, {}, {}; logs in {}\nREST {}\n",
        info.leader.map_or_else(|| "none".to_owned(), |l| l.to_string()),
        size::coordinators(info.coordinators.len(), *unhealthy),
        plural(info.workers.len(), "worker"),
        plural(slots as usize, "slot"),
        dir.join("log").display(),
        rest.join(" ")
    ));
    print_zookeeper(dir);
}

/// The connect string, alone on its line for scripts, and what a client of a TLS port needs.
fn print_zookeeper(dir: &Path) {
    let Ok(Some(hosts)) = zookeeper::connect_string(dir) else {
        return;
    };
    print(&format!("ZooKeeper {hosts}\n"));
    let certificates_dir = dir.join(layout::CERTIFICATES_DIR);
    let generated = certificates_dir.join(certificates::ZOOKEEPER_KEYSTORE);
    let keystore = connect::security_settings(dir).map(|kept| kept.get(&options::SSL_ZOOKEEPER_KEYSTORE));
    if matches!(keystore, Ok(Ok(path)) if Path::new(&path) == generated) {
        print(&format!(
            "its clients need TLS and a certificate; Java's settings are in {}\n",
            certificates_dir
                .join(certificates::ZOOKEEPER_CLIENT_FILE)
                .display()
        ));
    }
}

/// Jobs of an earlier start resume, and may be the very script that is about to be submitted.
async fn report_resumed_jobs(client: &RestClient) -> Result<(), CliError> {
    let known: JobsOverview = client.read(&RestRequest::get("/v1/jobs/overview")).await?;
    for job in known.jobs.iter().filter(|job| !is_terminal_state(&job.state)) {
        print(&format!(
            "job {} ({}) from an earlier start is resuming; `holdfast cancel {}` cancels it\n",
            job.name, job.state, job.jid
        ));
    }
    Ok(())
}

fn runner(dir: &Path, after_submit: AfterSubmit) -> ScriptRunner {
    let target = ClusterTarget {
        dir: Some(dir.to_owned()),
        rest: None,
        output: OutputFormat::Table,
    };
    let mut runner = ScriptRunner::new(target, after_submit);
    runner.names_files = true;
    runner.running_jobs = RunningJobs::Continue;
    runner
}

fn no_cluster(dir: &Path) -> CliError {
    CliError::usage(format!(
        "{} contains no cluster: start one with `holdfast up --dir …`",
        dir.display()
    ))
}

fn layout_options(args: &UpArgs) -> LayoutOptions {
    LayoutOptions {
        coordinators: args.coordinators,
        workers: args.workers,
        slots: args.slots,
        has_new_settings: args.config.is_some(),
        secure: args.secure,
        zookeeper: args.zookeeper,
    }
}

/// The settings of `--config`, or else those that an earlier start has stored.
fn base_settings(dir: &Path, given: Option<&Path>) -> Result<Configuration, CliError> {
    let stored = settings::stored_path(dir);
    let file = match given {
        Some(file) => file,
        None if stored.exists() => &stored,
        None => return Ok(Configuration::new()),
    };
    let loaded = load_file(file)?;
    if let Some(warning) = loaded.news() {
        notify!("{warning}");
    }
    Ok(loaded.config)
}
