//! `up`, `down` and what runs between them: a local cluster of processes of this binary.

mod claim;
mod health;
mod layout;
pub mod local;
mod logs;
mod policy;
mod ports;
mod settings;
mod size;
mod supervisor;

use crate::args::{DirArgs, Output, SuperviseArgs, Target, UpArgs};
use crate::commands::{planned_here, print};
use crate::connect;
use crate::connect::credentials;
use crate::exit::{Exit, Failure};
use crate::files::{Layout, PidStamp, SupervisorFile, here, layout_path, read_json, supervisor_path};
use crate::links::{self, Served};
use crate::news::{self, News};
use crate::output::several;
use crate::process::stop_signal;
use crate::sql::{Afterwards, Runner, Script};
use crate::{follow, pids};
use anyhow::Context;
use claim::{Claim, Held};
use health::Healthy;
use holdfast_common::config::{Configuration, options};
use holdfast_rest::client::{RestClient, RestRequest};
use holdfast_rest::model::JobsOverview;
use nix::sys::signal::Signal;
use ports::PortLocks;
use settings::{Replaced, base_settings, keep_settings, overridden};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use supervisor::Running;
use tokio::sync::watch;

/// A supervisor in the background takes the directory over from the command that started it.
const HANDOVER: Duration = Duration::from_secs(5);
/// Between two looks at what a supervisor in the background says.
const LOOK: Duration = Duration::from_millis(200);
/// Three stages of ten seconds, and the kills.
const DOWN_PATIENCE: Duration = Duration::from_secs(60);

/// `up`.
///
/// # Errors
/// See [`crate::exit`].
pub async fn up(args: &UpArgs) -> Result<Exit, Failure> {
    // A wrong script is refused before anything is started.
    let scripts = scripts(&args.jobs)?;
    std::fs::create_dir_all(&args.dir).with_context(|| format!("cannot make {}", args.dir.display()))?;
    let dir =
        std::fs::canonicalize(&args.dir).with_context(|| format!("cannot use {}", args.dir.display()))?;
    let claim = Claim::take(&dir).map_err(|held| occupied(&dir, held))?;
    let left = claim::stop_left_running(&dir).await;
    if left > 0 {
        print(&format!(
            "stopped {left} processes that an earlier cluster in {} had left running\n",
            dir.display()
        ));
    }
    let mut locks = PortLocks::default();
    let base = base_settings(&dir, args.config.as_deref())?;
    let layout = layout::settle(&dir, args, &base, &mut locks)?;
    let replaced = keep_settings(&dir, args.config.as_deref())?;
    introduce(&dir, &layout);
    if let Some(file) = &args.config {
        let unused = overridden(&base, &layout::children(&dir, &layout, &base)?);
        if !unused.is_empty() {
            say!(
                "{}: not used, since `up` decides it for every process: {}",
                file.display(),
                unused.join(", ")
            );
        }
    }
    if args.relays && form(&dir, &layout, &base).await? == Exit::Interrupted {
        return Ok(Exit::Interrupted);
    }
    if args.detach {
        // This command needs the credentials before the supervisor gets to writing them.
        layout::write(&dir, &layout::children(&dir, &layout, &base)?)?;
        drop((claim, locks));
        return detached(&dir, args, &scripts, &replaced).await;
    }
    // Before the first process exists: a signal that comes while they are being started must stop them too.
    let stop = stop_signal().map_err(|e| Failure::error(format!("cannot listen for signals: {e}")))?;
    let (running, relays) = start(&dir, &layout, &base, !args.no_restart, args.relays).await?;
    let mut runner = runner(&dir, Afterwards::Follow);
    let outcome = tokio::select! {
        outcome = use_cluster(&dir, &running, &mut runner, &scripts, &replaced) => outcome,
        () = stop => Ok(if scripts.is_empty() { Exit::Ok } else { Exit::Interrupted }),
    };
    runner.cancel_queries().await;
    if outcome.as_ref().is_ok_and(|exit| *exit == Exit::Interrupted)
        && let Ok(client) = connect::client_of(&dir)
    {
        follow::tell_unfinished(&client, None).await;
    }
    print("stopping the cluster\n");
    if outcome.as_ref().is_ok_and(|exit| *exit == Exit::Interrupted) {
        print(
            "jobs that have not ended go on when it is started again; `holdfast cancel ID` ends them then\n",
        );
    }
    running.stop().await;
    // In this order: the directory is given free last.
    drop((replaced, relays, locks, claim));
    outcome
}

/// Starts the cluster without relays once, until it is whole, and stops it: coordinators form a cluster only if all are told
/// the same addresses.
async fn form(dir: &Path, layout: &Layout, base: &Configuration) -> Result<Exit, Failure> {
    let stop = stop_signal().map_err(|e| Failure::error(format!("cannot listen for signals: {e}")))?;
    let (running, _) = start(dir, layout, base, true, false).await?;
    let mut given_up = running.given_up();
    tokio::pin!(stop);
    let outcome = tokio::select! {
        healthy = health::wait(dir, &mut given_up) => healthy.map(|_| Exit::Ok),
        () = &mut stop => Ok(Exit::Interrupted),
    };
    running.stop().await;
    match outcome {
        // Told to stop while it stopped.
        Ok(Exit::Ok) if tokio::time::timeout(Duration::ZERO, stop).await.is_ok() => Ok(Exit::Interrupted),
        outcome => outcome,
    }
}

/// Says what is about to start, and where relative paths begin if that is not here.
fn introduce(dir: &Path, layout: &Layout) {
    print(&format!(
        "starting {} in {}\n",
        size::processes(layout),
        dir.display()
    ));
    for note in size::notes(layout.coordinators.len(), layout.workers) {
        say!("note: {note}");
    }
    if layout.working_dir != here() {
        print(&format!(
            "relative paths in scripts begin in {}, where this cluster was first started\n",
            layout.working_dir.display()
        ));
    }
}

fn scripts(files: &[PathBuf]) -> Result<Vec<Script>, Failure> {
    let mut scripts = Vec::new();
    for file in files {
        let script = Script::with_jobs(file)?;
        for sql in script.agenda.scripts() {
            planned_here(&script, sql)?;
        }
        scripts.push(script);
    }
    Ok(scripts)
}

fn occupied(dir: &Path, held: Held) -> Failure {
    match held {
        Held::By(supervisor) => Failure::error(format!(
            "a cluster runs in {} already{}: submit with `holdfast run FILE.sql --dir {}`, or stop it with `holdfast down --dir \
             {}`",
            dir.display(),
            supervisor
                .map(|s| format!(" (supervisor {})", s.pid))
                .unwrap_or_default(),
            dir.display(),
            dir.display()
        )),
        Held::Broken(failure) => failure,
    }
}

async fn start(
    dir: &Path,
    layout: &Layout,
    base: &Configuration,
    restarts: bool,
    relays: bool,
) -> Result<(Running, Option<Served>), Failure> {
    let mut specs = layout::children(dir, layout, base)?;
    let served = match relays {
        true => Some(links::serve(dir, links::through_relays(&mut specs).await?)?),
        false => None,
    };
    layout::write(dir, &specs)?;
    let logs_kept = base
        .get(&options::LOG_MAX)
        .map_err(|e| Failure::usage(e.to_string()))?;
    Ok((Running::start(dir, specs, restarts, logs_kept).await?, served))
}

/// What happens between start and stop: health, jobs, results; without jobs it lasts for ever.
async fn use_cluster(
    dir: &Path,
    running: &Running,
    runner: &mut Runner,
    scripts: &[Script],
    replaced: &Replaced,
) -> Result<Exit, Failure> {
    let mut given_up = running.given_up();
    let healthy = health::wait(dir, &mut given_up).await?;
    replaced.settle();
    announce(dir, &healthy);
    if scripts.is_empty() {
        print("Ctrl-C stops it\n");
        return stay(given_up, Some(running.news())).await;
    }
    let client = connect::client_of(dir)?;
    tell_of_earlier_jobs(&client).await?;
    runner.news = Some(running.news());
    tokio::select! {
        outcome = runner.run(scripts, std::future::pending()) => outcome,
        failure = broken(given_up) => Err(failure),
    }
}

/// Tells of processes that are given up, and other news, for as long as the cluster stays.
async fn stay(mut given_up: watch::Receiver<Vec<String>>, mut news: Option<News>) -> Result<Exit, Failure> {
    let mut told = 0;
    loop {
        let reasons = given_up.borrow_and_update().clone();
        for reason in reasons.iter().skip(told) {
            say!("{reason}");
        }
        told = reasons.len();
        tokio::select! {
            changed = given_up.changed() => if changed.is_err() {
                return Err(Failure::error("the supervisor has ended: nobody starts processes again that die"));
            },
            text = news::next(&mut news) => say!("{text}"),
        }
    }
}

/// Completes when a process is given up while jobs are followed.
async fn broken(mut given_up: watch::Receiver<Vec<String>>) -> Failure {
    let reason = match given_up.wait_for(|reasons| !reasons.is_empty()).await {
        Ok(reasons) => reasons.first().cloned(),
        Err(_) => None,
    };
    Failure::error(reason.unwrap_or_else(|| "the supervisor has ended".to_owned()))
}

fn announce(dir: &Path, Healthy { info, unwell }: &Healthy) {
    let slots: u32 = info.workers.iter().map(|w| w.slots).sum();
    let has_tls = credentials::kept(dir).is_ok_and(|kept| kept.get(&options::SSL_REST) == Ok(true));
    let scheme = if has_tls { "https" } else { "http" };
    let rest: Vec<String> = info
        .coordinators
        .iter()
        .map(|c| format!("{scheme}://{}", c.rest))
        .collect();
    print(&format!(
        "the cluster is up: leader {}, {}, {}, {}; logs in {}\nREST {}\n",
        info.leader.map_or_else(|| "none".to_owned(), |l| l.to_string()),
        size::coordinators(info.coordinators.len(), *unwell),
        several(info.workers.len(), "worker"),
        several(slots as usize, "slot"),
        dir.join("log").display(),
        rest.join(" ")
    ));
}

/// Jobs of an earlier start go on, and may be the very script that is about to be submitted.
async fn tell_of_earlier_jobs(client: &RestClient) -> Result<(), Failure> {
    let known: JobsOverview = client.read(&RestRequest::get("/v1/jobs/overview")).await?;
    let over = ["FINISHED", "CANCELED", "FAILED"];
    for job in known
        .jobs
        .iter()
        .filter(|job| !over.contains(&job.state.as_str()))
    {
        print(&format!(
            "job {} ({}) of an earlier start goes on; `holdfast cancel {}` ends it\n",
            job.name, job.state, job.jid
        ));
    }
    Ok(())
}

fn runner(dir: &Path, afterwards: Afterwards) -> Runner {
    let target = Target {
        dir: Some(dir.to_owned()),
        rest: None,
        output: Output::Table,
    };
    let mut runner = Runner::new(target, afterwards);
    runner.names_files = true;
    runner
}

/// Starts the supervisor in the background, waits until the cluster is healthy, submits, and leaves.
async fn detached(
    dir: &Path,
    args: &UpArgs,
    scripts: &[Script],
    replaced: &Replaced,
) -> Result<Exit, Failure> {
    let log_dir = dir.join("log");
    std::fs::create_dir_all(&log_dir).with_context(|| format!("cannot make {}", log_dir.display()))?;
    let log_path = log_dir.join("supervisor.log");
    let log = std::fs::File::options()
        .create(true)
        .append(true)
        .open(&log_path)
        .with_context(|| format!("cannot open {}", log_path.display()))?;
    let binary = std::env::current_exe().context("cannot find this program's own file")?;
    let mut command = tokio::process::Command::new(binary);
    command.arg("supervise").arg("--dir").arg(dir);
    for (flag, set) in [("--no-restart", args.no_restart), ("--relays", args.relays)] {
        command.args(set.then_some(flag));
    }
    let second = log.try_clone().context("cannot share the log file")?;
    command.stdin(Stdio::null()).stdout(log).stderr(second);
    // A signal that comes from here on stops the supervisor; it outlives this process otherwise.
    let stop = stop_signal().map_err(|e| Failure::error(format!("cannot listen for signals: {e}")))?;
    let mut child = command
        .kill_on_drop(false)
        .spawn()
        .context("cannot start the supervisor")?;
    let pid = child.id().context("the supervisor has ended before it began")?;
    let supervisor = pids::stamp(pid);
    let (ended, mut trouble) = watch::channel(Vec::new());
    tokio::spawn(pass_on(dir.to_owned(), supervisor, ended.clone()));
    let watched = log_path.clone();
    tokio::spawn(async move {
        if let Ok(status) = child.wait().await {
            let reason = format!(
                "the supervisor has ended ({}); the end of {}:\n{}",
                policy::Death::of(status),
                watched.display(),
                logs::tail(&watched, 12)
            );
            ended.send_modify(|reasons| reasons.push(reason));
        }
    });
    let outcome = tokio::select! {
        outcome = leave_running(dir, &mut trouble, scripts, replaced) => outcome,
        () = stop => Ok(Exit::Interrupted),
    };
    if !matches!(outcome, Ok(Exit::Ok)) {
        print("stopping the cluster\n");
        pids::send(supervisor, Signal::SIGTERM);
        pids::wait_gone(&[supervisor], DOWN_PATIENCE).await;
    }
    outcome
}

/// Tells what a supervisor in the background has given up, for as long as somebody listens.
async fn pass_on(dir: PathBuf, supervisor: PidStamp, trouble: watch::Sender<Vec<String>>) {
    while !trouble.is_closed() {
        // Until it has written its own, there may be an older one's.
        let file = read_json::<SupervisorFile>(&supervisor_path(&dir)).ok().flatten();
        if let Some(file) = file.filter(|file| file.supervisor == supervisor && !file.given_up.is_empty()) {
            trouble.send_modify(|reasons| reasons.extend(file.given_up));
            return;
        }
        tokio::time::sleep(LOOK).await;
    }
}

async fn leave_running(
    dir: &Path,
    trouble: &mut watch::Receiver<Vec<String>>,
    scripts: &[Script],
    replaced: &Replaced,
) -> Result<Exit, Failure> {
    let healthy = health::wait(dir, trouble).await?;
    replaced.settle();
    announce(dir, &healthy);
    let client = connect::client_of(dir)?;
    if !scripts.is_empty() {
        tell_of_earlier_jobs(&client).await?;
    }
    let exit = runner(dir, Afterwards::Detach)
        .run(scripts, std::future::pending())
        .await?;
    if exit != Exit::Ok {
        return Ok(exit);
    }
    print(&format!(
        "it stays; `holdfast down --dir {}` stops it\n",
        dir.display()
    ));
    Ok(Exit::Ok)
}

/// `supervise`: what `up --detach` leaves running.
///
/// # Errors
/// If the directory has no layout, is held by another, or its ports are taken.
pub async fn supervise(args: &SuperviseArgs) -> Result<Exit, Failure> {
    // A session of its own: closing the terminal does not reach it. It fails only if this process leads one already.
    if let Err(error) = nix::unistd::setsid() {
        tracing::debug!(%error, "no session of its own");
    }
    let stop = stop_signal().map_err(|e| Failure::error(format!("cannot listen for signals: {e}")))?;
    let dir = &args.dir;
    let claim = Claim::take_soon(dir, HANDOVER)
        .await
        .map_err(|held| occupied(dir, held))?;
    let layout: Option<Layout> = read_json(&layout_path(dir))?;
    let layout = layout.ok_or_else(|| no_cluster(dir))?;
    let mut locks = PortLocks::default();
    layout::hold(&layout, &mut locks)?;
    let base = base_settings(dir, None)?;
    let (running, relays) = start(dir, &layout, &base, !args.no_restart, args.relays).await?;
    tokio::select! {
        outcome = stay(running.given_up(), None) => { outcome?; }
        () = stop => {}
    }
    running.stop().await;
    drop((relays, claim, locks));
    Ok(Exit::Ok)
}

fn no_cluster(dir: &Path) -> Failure {
    Failure::usage(format!(
        "{} holds no cluster: start one with `holdfast up --dir …`",
        dir.display()
    ))
}

/// `down`.
///
/// # Errors
/// If something does not stop.
pub async fn down(args: &DirArgs) -> Result<Exit, Failure> {
    let dir = std::fs::canonicalize(&args.dir)
        .map_err(|e| Failure::usage(format!("cannot use {}: {e}", args.dir.display())))?;
    if !layout_path(&dir).exists() {
        return Err(no_cluster(&dir));
    }
    let claim = match Claim::take(&dir) {
        Ok(claim) => claim,
        Err(Held::Broken(failure)) => return Err(failure),
        Err(Held::By(Some(supervisor))) => {
            print(&format!("stopping the cluster in {}\n", dir.display()));
            pids::send(supervisor, Signal::SIGTERM);
            pids::send(supervisor, Signal::SIGCONT);
            let left = pids::wait_gone(&[supervisor], DOWN_PATIENCE).await;
            if !left.is_empty() {
                return Err(Failure::error(format!(
                    "supervisor {} has not stopped within {} s",
                    supervisor.pid,
                    DOWN_PATIENCE.as_secs()
                )));
            }
            Claim::take_soon(&dir, HANDOVER)
                .await
                .map_err(|held| occupied(&dir, held))?
        }
        Err(Held::By(None)) => {
            return Err(Failure::error(format!(
                "another process is working on {} (another `up` or `down`?); try again in a moment",
                dir.display()
            )));
        }
    };
    let left = claim::stop_left_running(&dir).await;
    if left > 0 {
        print(&format!("stopped {left} processes that had no supervisor\n"));
    }
    // Said first: a full disk must not hide it.
    print("the cluster is stopped\n");
    clear(&dir)?;
    drop(claim);
    Ok(Exit::Ok)
}

/// What is stopped is not listed any more.
fn clear(dir: &Path) -> Result<(), Failure> {
    use crate::files::{ClusterFile, cluster_path, write_json};
    if cluster_path(dir).exists() {
        write_json(&cluster_path(dir), &ClusterFile::default())?;
        write_json(&supervisor_path(dir), &SupervisorFile::default())?;
    }
    Ok(())
}
