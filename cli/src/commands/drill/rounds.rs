//! Runs the rounds of a drill on the built-in job, a script or a real cluster, and collects them in a report.

use super::{command_line, flags};
use crate::args::{ClusterTarget, DrillArgs};
use crate::client::connect::connect;
use crate::commands::version::VERSION_AND_COMMIT;
use crate::error::CliError;
use crate::output::console::CONSOLE;
use crate::output::{counted, printable};
use crate::script_test::{self, PreparedScript};
use crate::setup::signals::stop_signal;
use holdfast_common::config::{Configuration, options};
use holdfast_drill::cases::{self, FailoverTiming};
use holdfast_drill::own_job::{self, JobDrillOptions};
use holdfast_drill::plan::DrillPlan;
use holdfast_drill::remote::{self, RemoteDrillOptions};
use holdfast_drill::report::{DrillReport, DrillRound, NamedSettings, RoundEnd, RoundMeasurement, compare};
use holdfast_drill::verdict::{self, Reference, RowVerdict, SinkReference, SinkVerdict};
use holdfast_drill::{DrillError, DrillOptions, DrillTarget, settings};
use holdfast_fixtures::FinalTable;
use holdfast_local::exit::Exit;
use std::path::{Path, PathBuf};
use tokio::sync::watch;

/// The settings that the built-in job's script overrides.
const SET_BY_BUILT_IN_JOB: [&str; 3] = [
    options::CHECKPOINT_INTERVAL.info.key,
    options::PARALLELISM.info.key,
    options::LOAD_BALANCE_MODE.info.key,
];

/// The job under one set of settings.
enum RoundJob {
    BuiltIn(DrillOptions),
    Script(Box<DrilledScript>),
}

struct DrilledScript {
    script: PreparedScript,
    reference: Reference,
    options: JobDrillOptions,
}

/// Runs the drill. Returns what it has measured, and how its last round has ended.
///
/// # Errors
/// If the settings, the script or its input are invalid.
pub async fn run(
    args: &DrillArgs,
    plan: Option<DrillPlan>,
) -> Result<(DrillReport, Result<Exit, CliError>), CliError> {
    let mut report = DrillReport {
        subject: subject(args),
        version: VERSION_AND_COMMIT.to_owned(),
        command: command_line::repeat(args, plan.as_ref()),
        plan: plan.clone(),
        criteria: flags::criteria(args),
        settings: Vec::new(),
        rounds: Vec::new(),
    };
    let outcome = match plan.filter(|_| args.rest.is_some()) {
        Some(plan) => on_real_cluster(args, plan, &mut report).await?,
        None => on_local_clusters(args, &mut report).await?,
    };
    Ok((report, outcome.map_err(cli_error)))
}

/// A rejected script keeps the exit code of its submission.
fn cli_error(error: DrillError) -> CliError {
    if let DrillError::ScriptRejected(cause) = &error
        && let Some(exit) = cause.downcast_ref::<CliError>().map(|cause| cause.exit)
    {
        return CliError::caused_by(exit, error);
    }
    error.into()
}

fn subject(args: &DrillArgs) -> String {
    match (&args.job, &args.watch) {
        (Some(script), _) => script.display().to_string(),
        (None, Some(job)) => format!("job {job} on a real cluster"),
        (None, None) if args.rest.is_some() => "the jobs of a real cluster".to_owned(),
        (None, None) => "the built-in job".to_owned(),
    }
}

/// Becomes true at Ctrl-C. From this call on, the signal no longer ends the process.
fn stopping() -> Result<watch::Receiver<bool>, CliError> {
    let stop = stop_signal()?;
    let (stopped, stopping) = watch::channel(false);
    tokio::spawn(async move {
        stop.await;
        let _ = stopped.send(true);
    });
    Ok(stopping)
}

fn announce(plan: &DrillPlan) {
    notify!(
        "seed {}: {}",
        plan.seed,
        counted(plan.faults.len() as u64, "fault")
    );
}

fn end_of(outcome: &Result<Exit, DrillError>) -> RoundEnd {
    match outcome {
        Ok(Exit::Ok) => RoundEnd::Complete,
        Ok(_) => RoundEnd::Interrupted,
        Err(error) => RoundEnd::Failed(error.to_string()),
    }
}

async fn on_real_cluster(
    args: &DrillArgs,
    plan: DrillPlan,
    report: &mut DrillReport,
) -> Result<Result<Exit, DrillError>, CliError> {
    let client = connect(&ClusterTarget {
        dir: None,
        rest: args.rest.clone(),
        output: args.output,
    })?;
    announce(&plan);
    let options = RemoteDrillOptions {
        plan,
        client,
        job: args.watch.clone(),
        console: CONSOLE,
    };
    let run = remote::run(&options, stopping()?).await;
    report.version = run.version;
    report.settings.push(NamedSettings {
        name: String::new(),
        values: run.settings,
    });
    report.rounds.push(DrillRound {
        side: 0,
        measured: RoundMeasurement::RealCluster {
            timeline: run.timeline,
        },
        end: end_of(&run.outcome),
    });
    Ok(run.outcome)
}

async fn on_local_clusters(
    args: &DrillArgs,
    report: &mut DrillReport,
) -> Result<Result<Exit, DrillError>, CliError> {
    let jobs = prepare(args, report).await?;
    let sides: Vec<usize> = match report.is_comparison() {
        true => compare::order(args.rounds.unwrap_or(compare::ROUNDS_MIN)).collect(),
        false => vec![0],
    };
    if let Some(plan) = &report.plan {
        announce(plan);
    }
    let stopping = stopping()?;
    for (index, side) in sides.iter().copied().enumerate() {
        if report.is_comparison() {
            notify!(
                "drill {} of {}: {}",
                index + 1,
                sides.len(),
                printable(&report.side_name(side))
            );
        }
        let (measured, outcome) = match &jobs[side] {
            RoundJob::Script(script) => script.run(stopping.clone()).await,
            RoundJob::BuiltIn(options) => {
                let run = holdfast_drill::run(options, stopping.clone()).await;
                let timing = run
                    .timing
                    .map_or_else(|| FailoverTiming::of(&Configuration::new()), Ok)?;
                if args.against.is_some() {
                    report.settings[side].values = run.settings;
                }
                (
                    RoundMeasurement::BuiltInJob {
                        cases: run.cases,
                        timing,
                    },
                    run.outcome,
                )
            }
        };
        report.rounds.push(DrillRound {
            side,
            measured,
            end: end_of(&outcome),
        });
        if !matches!(outcome, Ok(Exit::Ok)) {
            return Ok(outcome);
        }
    }
    Ok(Ok(Exit::Ok))
}

/// Makes the job of each side, and gives the report the settings that its cluster gets.
async fn prepare(args: &DrillArgs, report: &mut DrillReport) -> Result<Vec<RoundJob>, CliError> {
    if let Some(dir) = &args.against {
        let dir = std::fs::canonicalize(dir)
            .map_err(|e| CliError::invalid(e).context(format!("failed to access {}", dir.display())))?;
        report.settings.push(NamedSettings {
            name: String::new(),
            values: Configuration::new(),
        });
        return Ok(vec![built_in_job(args, DrillTarget::Existing(dir))]);
    }
    let mut jobs = Vec::new();
    for NamedSettings { name, values } in flags::settings(args)? {
        let (job, values) = match (&args.job, &args.input, &report.plan) {
            (Some(file), Some(input), Some(plan)) => {
                let effective = own_job::cluster_settings(&values)?;
                let script = script_test::prepare(file, &args.script_inputs, &effective).await?;
                let script = DrilledScript::new(args, script, input, plan.clone(), values)?;
                (RoundJob::Script(Box::new(script)), effective)
            }
            _ => {
                let effective = settings::isolated(&values)?;
                let target = DrillTarget::Temporary {
                    settings: values,
                    scratch: scratch(args),
                    secure: args.secure,
                };
                (built_in_job(args, target), effective)
            }
        };
        jobs.push(job);
        report.settings.push(NamedSettings { name, values });
    }
    if let ([a, b], [job, _]) = (&report.settings[..], &jobs[..]) {
        check_difference(&a.values, &b.values, job)?;
    }
    Ok(jobs)
}

/// Refuses a comparison of a setting that the job's own `SET` overrides.
fn check_difference(a: &Configuration, b: &Configuration, job: &RoundJob) -> Result<(), CliError> {
    let differing = compare::differing_keys(a, b);
    if differing.is_empty() {
        notify!(
            "note: both files give a temporary cluster the same settings, so the ratios show only this machine's noise"
        );
    }
    for key in differing {
        let remedy = match job {
            RoundJob::BuiltIn(_) if SET_BY_BUILT_IN_JOB.contains(&key.as_str()) => {
                "compare it on a script with --job"
            }
            RoundJob::Script(drilled) if drilled.script.sets(&key) => "remove the SET from the script",
            RoundJob::BuiltIn(_) | RoundJob::Script(_) => continue,
        };
        return Err(CliError::usage(format!(
            "--compare cannot vary {key}, because the job sets it itself: {remedy}"
        )));
    }
    Ok(())
}

fn scratch(args: &DrillArgs) -> PathBuf {
    args.scratch.clone().unwrap_or_else(std::env::temp_dir)
}

fn built_in_job(args: &DrillArgs, target: DrillTarget) -> RoundJob {
    RoundJob::BuiltIn(DrillOptions {
        cases: args.cases.clone(),
        runs: flags::runs(args),
        load: args.load.unwrap_or(flags::LOAD),
        state_bytes: args.state,
        checkpoint_interval: args
            .checkpoint_interval
            .unwrap_or(cases::DEFAULT_CHECKPOINT_INTERVAL),
        sync_delay: args.sync_delay.unwrap_or(cases::DEFAULT_SYNC_DELAY),
        round_trip: args.round_trip.unwrap_or(cases::DEFAULT_ROUND_TRIP),
        target,
        console: CONSOLE,
    })
}

impl DrilledScript {
    /// Runs the script without faults, for the reference.
    fn new(
        args: &DrillArgs,
        script: PreparedScript,
        input: &Path,
        plan: DrillPlan,
        settings: Configuration,
    ) -> Result<Self, CliError> {
        notify!("running the script without faults");
        let reference = tokio::task::block_in_place(|| script.reference(input))?;
        let options = JobDrillOptions {
            plan,
            input: input.to_owned(),
            input_rows: reference.input_rows,
            rows_per_second: args.load,
            settings,
            scratch: scratch(args),
            secure: args.secure,
            sinks: reference.sinks.iter().map(|sink| sink.table.clone()).collect(),
            console: CONSOLE,
        };
        Ok(Self {
            script,
            reference,
            options,
        })
    }

    async fn run(&self, stopping: watch::Receiver<bool>) -> (RoundMeasurement, Result<Exit, DrillError>) {
        let submit = async |cluster_dir: &Path| self.script.submit(cluster_dir).await.map_err(Into::into);
        let run = own_job::run(&self.options, submit, stopping.clone()).await;
        let sinks = run.tables.and_then(|tables| self.judge(&tables, &stopping));
        let outcome = match run.outcome {
            Ok(Exit::Ok) if sinks.is_none() => Ok(Exit::Interrupted),
            outcome => outcome,
        };
        let timeline = run.timeline;
        (RoundMeasurement::OwnJob { timeline, sinks }, outcome)
    }

    /// `None` after Ctrl-C. Only rows that seem wrong need the further runs without faults, which take long.
    fn judge(&self, tables: &[FinalTable], stopping: &watch::Receiver<bool>) -> Option<Vec<SinkVerdict>> {
        let judge_by = |references: &[SinkReference]| -> Vec<SinkVerdict> {
            let pairs = references.iter().zip(tables);
            pairs
                .map(|(reference, actual)| verdict::judge(reference, actual))
                .collect()
        };
        let verdicts = judge_by(&self.reference.sinks);
        if verdicts.iter().all(|sink| sink.verdict != RowVerdict::Wrong) {
            return Some(verdicts);
        }
        notify!("the rows differ: checking whether they can differ without faults");
        let vary = || {
            self.script
                .varied_sinks(&self.options.input, || *stopping.borrow())
        };
        match tokio::task::block_in_place(vary) {
            Ok(varied) => varied.map(|references| judge_by(&references)),
            Err(error) => {
                notify!("warning: failed to repeat the run without faults: {error}");
                Some(verdicts)
            }
        }
    }
}
