//! Runs the cases of a drill, on as few clusters as they allow, and collects the measurements.

use crate::cases::{self, CaseTarget, DrillCase, FailoverTiming};
use crate::cluster::{ClusterRequirements, DrillCluster, RelayedLinks};
use crate::format::ms;
use crate::result::{CaseResult, FaultMeasurement};
use crate::session::DrillSession;
use crate::slowdown::{self, Slowdown};
use crate::{DrillError, UnsupportedCase, change, fault, settings};
use holdfast_common::config::{Configuration, options};
use holdfast_local::Console;
use holdfast_local::exit::Exit;
use holdfast_local::time::Timebase;
use std::fmt::Write;
use std::path::PathBuf;
use std::time::Duration;
use tokio::sync::watch;

#[derive(Debug, Clone)]
pub struct DrillOptions {
    /// The cases, and groups of them.
    pub cases: Vec<DrillCase>,
    /// Faults per case.
    pub runs: u32,
    /// Rows per second of the job.
    pub load: u64,
    /// The approximate size of the keyed state with which the job is filled first.
    pub state_bytes: Option<u64>,
    pub checkpoint_interval: Duration,
    /// What `slow-disk` adds to a sync.
    pub sync_delay: Duration,
    /// What `slow-network` adds to a round trip.
    pub round_trip: Duration,
    pub target: DrillTarget,
    pub console: Console,
}

/// The cluster that a drill runs on.
#[derive(Debug, Clone)]
pub enum DrillTarget {
    /// One that `up` has started in this canonical directory.
    Existing(PathBuf),
    /// One that the drill starts and removes.
    Temporary {
        /// The settings of all its processes.
        settings: Configuration,
        /// The directory below which it is created.
        scratch: PathBuf,
        /// Whether it uses TLS and tokens.
        secure: bool,
    },
}

/// What a drill has measured, including before an error or an interruption.
#[derive(Debug)]
pub struct DrillRun {
    /// The cases with at least one measurement.
    pub cases: Vec<CaseResult>,
    /// The timing of the last cluster; `None` if none came up.
    pub timing: Option<FailoverTiming>,
    /// The settings of the last cluster.
    pub settings: Configuration,
    /// [`Exit::Ok`], [`Exit::Interrupted`], or the error that ended the drill.
    pub outcome: Result<Exit, DrillError>,
}

struct CaseGroup {
    cases: Vec<DrillCase>,
    relays: RelayedLinks,
    /// Of a slow case, which has a cluster for each run: what is slow, and the run's number.
    slow_run: Option<(Slowdown, u32)>,
}

fn slowdown_of(drill: &DrillOptions, case: DrillCase) -> Option<Slowdown> {
    match case {
        DrillCase::SlowDisk => Some(Slowdown::Disk(drill.sync_delay)),
        DrillCase::SlowNetwork => Some(Slowdown::Network(drill.round_trip)),
        DrillCase::SlowWorker => Some(Slowdown::Worker),
        _ => None,
    }
}

fn groups(drill: &DrillOptions) -> Vec<CaseGroup> {
    let wanted = cases::expand(&drill.cases, CaseTarget::BuiltInJob);
    if matches!(drill.target, DrillTarget::Existing(_)) {
        return vec![CaseGroup {
            cases: wanted,
            relays: RelayedLinks::None,
            slow_run: None,
        }];
    }
    let (slow, others): (Vec<_>, Vec<_>) = wanted.into_iter().partition(|case| cases::is_slowdown(*case));
    let slow_runs = slow.into_iter().flat_map(|case| {
        (1..=drill.runs).map(move |number| CaseGroup {
            cases: vec![case],
            relays: RelayedLinks::of(case),
            slow_run: slowdown_of(drill, case).map(|slowdown| (slowdown, number)),
        })
    });
    // A relay costs time, so a case gets only those that it needs.
    [RelayedLinks::None, RelayedLinks::Coordinators, RelayedLinks::All]
        .into_iter()
        .map(|relays| {
            let cases = others.iter().filter(|case| RelayedLinks::of(**case) == relays);
            (cases.copied().collect::<Vec<_>>(), relays)
        })
        .filter(|(cases, _)| !cases.is_empty())
        .map(|(cases, relays)| CaseGroup {
            cases,
            relays,
            slow_run: None,
        })
        .chain(slow_runs)
        .collect()
}

/// Runs a drill until it is done, fails, or `stopping` becomes true.
pub async fn run(drill: &DrillOptions, stopping: watch::Receiver<bool>) -> DrillRun {
    let mut run = DrillRun {
        cases: Vec::new(),
        timing: None,
        settings: Configuration::new(),
        outcome: Ok(Exit::Ok),
    };
    if let Some(case) = drill.cases.iter().find(|case| cases::cuts_tables(**case)) {
        run.outcome = Err(UnsupportedCase::NeedsScript(cases::name(*case)).into());
        return run;
    }
    if let DrillTarget::Temporary { settings, .. } = &drill.target {
        settings::report_dropped(settings, drill.console);
    }
    for group in groups(drill) {
        run.outcome = run_group(drill, &group, &mut run, stopping.clone()).await;
        if !matches!(run.outcome, Ok(Exit::Ok)) {
            break;
        }
    }
    run.cases.retain(|case| !case.failures.is_empty());
    run
}

async fn run_group(
    drill: &DrillOptions,
    group: &CaseGroup,
    run: &mut DrillRun,
    mut stopping: watch::Receiver<bool>,
) -> Result<Exit, DrillError> {
    let cluster = match &drill.target {
        DrillTarget::Existing(dir) => Some(DrillCluster::attach(dir, drill.console).await?),
        DrillTarget::Temporary {
            settings,
            scratch,
            secure,
        } => {
            let requirements = ClusterRequirements {
                settings,
                scratch,
                secure: *secure,
                slots_min: 1,
                relays: group.relays,
                slowdown: group.slow_run.map(|(slowdown, _)| slowdown),
                input: None,
            };
            DrillCluster::start(&requirements, &mut stopping, drill.console).await?
        }
    };
    let Some(cluster) = cluster else {
        return Ok(Exit::Interrupted);
    };
    if !cluster.is_own()
        && cluster.links.is_some()
        && !group.cases.iter().all(|case| cases::needs_relays(*case))
    {
        cluster.report("this cluster's connections go through relays, which add to the measured times");
    }
    let mut supported = Vec::new();
    for case in &group.cases {
        match fault::check_supported(*case, &cluster).and(change::check_supported(*case, &cluster).await) {
            Ok(()) => supported.push(*case),
            Err(reason) if !drill.cases.contains(case) => cluster.report(&format!("skipped: {reason}")),
            Err(reason) => {
                cluster.stop(false).await;
                return Err(reason.into());
            }
        }
    }
    run.settings = cluster.settings.clone();
    let timing = *run.timing.insert(FailoverTiming::of(&cluster.settings)?);
    let session = match DrillSession::open(cluster, drill, timing, Timebase::new()).await {
        Ok(session) => session,
        Err(failed) => {
            let (cluster, error) = *failed;
            cluster.stop(true).await;
            return Err(error);
        }
    };
    let outcome = measure(
        drill,
        &session,
        &supported,
        group.slow_run,
        &mut run.cases,
        stopping,
    )
    .await;
    let keep_files = outcome.is_err() || !run.cases.iter().all(CaseResult::is_exactly_once);
    session.close(keep_files).await;
    outcome
}

async fn measure(
    drill: &DrillOptions,
    session: &DrillSession,
    wanted: &[DrillCase],
    slow_run: Option<(Slowdown, u32)>,
    results: &mut Vec<CaseResult>,
    mut stopping: watch::Receiver<bool>,
) -> Result<Exit, DrillError> {
    let profile = session.cluster().settings.get(&options::RAFT_PROFILE)?;
    tokio::select! {
        filled = session.fill() => filled?,
        _ = stopping.wait_for(|stop| *stop) => return Ok(Exit::Interrupted),
    }
    for case in wanted {
        if slow_run.is_none_or(|(_, number)| number == 1) {
            let delay = slow_run.and_then(|(slowdown, _)| slowdown.delay());
            let by = delay.map(|delay| format!(" by {} ms", delay.as_millis()));
            results.push(CaseResult {
                case: cases::name(*case).to_owned(),
                about: format!("{}{}", cases::about(*case), by.unwrap_or_default()),
                load: drill.load,
                profile: profile.clone(),
                failures: Vec::new(),
            });
        }
        // An even number of rescales leaves the job as the next case expects it.
        let runs = drill
            .runs
            .next_multiple_of(if *case == DrillCase::Rescale { 2 } else { 1 });
        for number in slow_run.map_or(1..=runs, |(_, number)| number..=number) {
            let measured = tokio::select! {
                measured = session.fail(*case, number) => measured?,
                never = session.follow_checkpoints() => match never {},
                _ = stopping.wait_for(|stop| *stop) => return Ok(Exit::Interrupted),
            };
            session
                .cluster()
                .report(&progress_line(cases::name(*case), runs, &measured));
            let verdict = judge(session.cluster(), *case, &measured);
            if let Some(result) = results.last_mut() {
                result.failures.push(measured);
            }
            verdict?;
        }
    }
    Ok(Exit::Ok)
}

/// Fails a run of a slow case that has broken a promise, and reports one that has missed a target.
fn judge(cluster: &DrillCluster, case: DrillCase, measured: &FaultMeasurement) -> Result<(), DrillError> {
    let Some((slowdown, slow)) = cluster.slowdown.zip(measured.slowdown.as_ref()) else {
        return Ok(());
    };
    if let Some(target) = slowdown::missed_target(slowdown, slow) {
        cluster.report(&format!("warning: this run has missed a target: {target}"));
    }
    slowdown::check(slowdown, measured).map_err(|source| DrillError::SlowdownFailed {
        case: cases::name(case),
        run: measured.number,
        victim: measured.victim.clone(),
        source,
    })
}

fn progress_line(case: &str, runs: u32, measured: &FaultMeasurement) -> String {
    let mut line = format!(
        "{case} {}/{runs}: {}: writes {} ms, reads {} ms, output {} ms (from {} ms on), next commit after {} ms, \
         restarted {}, replayed {}, lost {}, duplicated {}",
        measured.number,
        measured.victim,
        ms(Some(measured.write_gap_ms)),
        ms(Some(measured.read_gap_ms)),
        ms(Some(measured.output_gap_ms)),
        ms(Some(measured.output_gap_from_ms)),
        ms(measured.moments.next_commit),
        measured.tasks_restarted,
        measured.records_replayed,
        measured.rows_lost,
        measured.rows_doubled
    );
    if let Some(moved) = measured.slowdown.as_ref().and_then(|slow| slow.moved) {
        let _ = write!(line, ", moved after {} ms", ms(Some(moved)));
    }
    line
}
