//! The drill of the user's job: a temporary cluster runs the script with replaced connectors, and meets a plan's faults while the
//! input is released. The caller submits the script, and judges the final tables.

mod faults;
mod input;
mod jobs;

pub(crate) use faults::progress_line;

use crate::cases::{self, CaseTarget};
use crate::cluster::{ClusterRequirements, DrillCluster, RelayedLinks, WORKERS};
use crate::plan::DrillPlan;
use crate::timeline::DrillTimeline;
use crate::{DrillError, UnsupportedCase, settings};
use faults::FaultSequence;
use holdfast_common::config::{ConfigError, Configuration, options};
use holdfast_dataflow::graph::TableSpec;
use holdfast_fixtures::FinalTable;
use holdfast_local::Console;
use holdfast_local::exit::Exit;
use jobs::DrilledJobs;
use std::error::Error;
use std::path::{Path, PathBuf};
use tokio::sync::watch;

/// The settings of a script's cluster unless the user has others. Two subtasks on different workers let a shuffle cross the
/// network, and the script's functions may run because the cluster is the user's alone.
const DEFAULTS: [(&str, &str); 3] = [
    (options::PARALLELISM.info.key, "2"),
    (options::LOAD_BALANCE_MODE.info.key, "SLOTS"),
    (options::USER_CODE_MODE.info.key, "uploads"),
];

/// One drill of a script.
#[derive(Debug, Clone)]
pub struct JobDrillOptions {
    pub plan: DrillPlan,
    /// The folder with the tables' input files.
    pub input: PathBuf,
    /// The rows of all input tables that are read as streams.
    pub input_rows: u64,
    /// `None` spreads the input over the plan.
    pub rows_per_second: Option<u64>,
    /// The user's settings; [`cluster_settings`] says what becomes of them.
    pub settings: Configuration,
    /// The directory below which the cluster is created.
    pub scratch: PathBuf,
    /// Whether the cluster uses TLS and tokens.
    pub secure: bool,
    /// The tables to read at the end.
    pub sinks: Vec<TableSpec>,
    pub console: Console,
}

/// What a drill of a script has observed, including before an error or an interruption.
#[derive(Debug)]
pub struct JobDrillRun {
    pub timeline: DrillTimeline,
    /// The final tables of [`JobDrillOptions::sinks`]; `None` unless the jobs finished.
    pub tables: Option<Vec<FinalTable>>,
    /// [`Exit::Ok`], [`Exit::Interrupted`], or the error that ended the drill.
    pub outcome: Result<Exit, DrillError>,
}

/// The settings that a script's temporary cluster gets for the user's.
///
/// # Errors
/// As [`settings::isolated`].
pub fn cluster_settings(of_user: &Configuration) -> Result<Configuration, ConfigError> {
    let mut config = Configuration::from_pairs(DEFAULTS)?;
    config.merge(&settings::isolated(of_user)?);
    Ok(config)
}

/// Runs a drill until it is done, fails, or `stopping` becomes true.
///
/// `submit` submits the script to the cluster in a directory, and returns the jobs' ids. If the jobs need more slots than that
/// cluster has, it is called once more for a larger one.
pub async fn run(
    options: &JobDrillOptions,
    submit: impl AsyncFn(&Path) -> Result<Vec<String>, Box<dyn Error + Send + Sync>>,
    mut stopping: watch::Receiver<bool>,
) -> JobDrillRun {
    let mut run = JobDrillRun {
        timeline: DrillTimeline::default(),
        tables: None,
        outcome: Ok(Exit::Ok),
    };
    run.outcome = run_on_fitting_cluster(options, &submit, &mut stopping, &mut run).await;
    run
}

/// How the drill on one cluster has ended.
enum ClusterOutcome {
    Ended(Exit),
    /// The jobs need so many slots on each worker to survive the loss of one.
    TooSmall {
        slots: u32,
    },
}

async fn run_on_fitting_cluster(
    options: &JobDrillOptions,
    submit: &impl AsyncFn(&Path) -> Result<Vec<String>, Box<dyn Error + Send + Sync>>,
    stopping: &mut watch::Receiver<bool>,
    run: &mut JobDrillRun,
) -> Result<Exit, DrillError> {
    let mut planned = options.plan.faults.iter().map(|fault| fault.case);
    if let Some(case) = planned.find(|case| !cases::applies(*case, CaseTarget::OwnJob)) {
        return Err(UnsupportedCase::NeedsBuiltInJob(cases::name(case)).into());
    }
    settings::report_dropped(&options.settings, options.console);
    let settings = cluster_settings(&options.settings)?;
    let mut wanted = ClusterRequirements {
        settings: &settings,
        scratch: &options.scratch,
        secure: options.secure,
        slots_min: slots_for(settings.get(&options::PARALLELISM)?),
        relays: RelayedLinks::All,
        slowdown: None,
        input: Some(&options.input),
    };
    // A job in reactive mode takes whatever it finds, so the cluster grows only once.
    let mut slots_to_check = Some(wanted.slots());
    loop {
        let Some(cluster) = DrillCluster::start(&wanted, stopping, options.console).await? else {
            return Ok(Exit::Interrupted);
        };
        let outcome = drill(options, &cluster, slots_to_check.take(), submit, stopping, run).await;
        // The logs can explain a failed job, but not a rejected script.
        let keeps_files = outcome
            .as_ref()
            .is_err_and(|error| !matches!(error, DrillError::ScriptRejected(_)));
        cluster.stop(keeps_files).await;
        match outcome? {
            ClusterOutcome::Ended(exit) => return Ok(exit),
            ClusterOutcome::TooSmall { slots } => {
                (options.console.err)("the script needs more slots to survive the loss of a worker");
                wanted.slots_min = slots;
            }
        }
    }
}

/// The slots of each worker with which jobs of this total parallelism survive the loss of one worker.
fn slots_for(parallelism: u32) -> u32 {
    parallelism.div_ceil(WORKERS - 1)
}

async fn drill(
    options: &JobDrillOptions,
    cluster: &DrillCluster,
    slots_to_check: Option<u32>,
    submit: &impl AsyncFn(&Path) -> Result<Vec<String>, Box<dyn Error + Send + Sync>>,
    stopping: &mut watch::Receiver<bool>,
    run: &mut JobDrillRun,
) -> Result<ClusterOutcome, DrillError> {
    let interrupted = Ok(ClusterOutcome::Ended(Exit::Interrupted));
    let submitted = async {
        // A job that is placed before all workers have registered is not spread.
        cluster.wait_healthy().await?;
        let ids = submit(&cluster.dir).await.map_err(DrillError::ScriptRejected)?;
        DrilledJobs::find(cluster, ids).await
    };
    let jobs = tokio::select! {
        jobs = submitted => jobs?,
        _ = stopping.wait_for(|stop| *stop) => return interrupted,
    };
    let slots = slots_for(jobs.parallelism());
    if slots_to_check.is_some_and(|available| available < slots) {
        return Ok(ClusterOutcome::TooSmall { slots });
    }
    let fixtures = cluster
        .fixtures
        .as_ref()
        .ok_or(UnsupportedCase::NeedsScript("this drill"))?;
    let sequence = FaultSequence::new(options, cluster, fixtures, &jobs);
    let finished = tokio::select! {
        finished = sequence.run(&mut run.timeline.faults) => finished.map(|()| true),
        _ = stopping.wait_for(|stop| *stop) => Ok(false),
    };
    run.timeline.commits_ms = jobs.commits_ms();
    run.timeline.end_ms = jobs.now_ms();
    let outputs = fixtures.output_times_ms();
    run.timeline.outputs_ms = outputs
        .iter()
        .flatten()
        .map(|unix_ms| jobs.of_unix_ms(unix_ms.cast_signed()))
        .collect();
    if !finished? {
        return interrupted;
    }
    outputs?;
    let tables = options.sinks.iter().map(|sink| fixtures.final_table(sink));
    run.tables = Some(tables.collect::<Result<_, _>>()?);
    Ok(ClusterOutcome::Ended(Exit::Ok))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_users_settings_override_the_drills_defaults() {
        let of_user = [
            ("parallelism.default", "1"),
            ("high-availability.cluster-id", "prod"),
        ];
        let settings = cluster_settings(&Configuration::from_pairs(of_user).unwrap()).unwrap();
        assert_eq!(settings.get(&options::PARALLELISM), Ok(1));
        assert_eq!(settings.get(&options::LOAD_BALANCE_MODE).unwrap(), "SLOTS");
        assert!(!settings.is_set(options::CLUSTER_NAME.info.key));
    }
}
