//! `takeover`: continues a Flink job without losing or repeating a row (docs/internals/adr/0092).
//!
//! | file | job |
//! |---|---|
//! | `analysis.rs`, `uncertain.rs` | what the plan needs, and why a result could differ |
//! | `flink/` | where Flink's job was, from its savepoint |
//! | `cut.rs`, `watermarks.rs`, `probe.rs` | which records the muted job reads, and which watermark it holds |
//! | `report.rs` | what the user is told, and what is refused |
//! | `job.rs` | the steps in the cluster |

mod analysis;
mod cut;
mod flink;
mod job;
mod probe;
mod report;
#[cfg(test)]
mod tests;
mod uncertain;
mod watermarks;

use crate::args::{OutputFormat, TakeoverArgs};
use crate::client::script::SqlScript;
use crate::client::submit::{absolute, settings_query};
use crate::client::{catalog, connect};
use crate::error::CliError;
use crate::output::console::{print, print_json};
use crate::output::{count, span};
use analysis::PlanAnalysis;
use cut::{CutRequest, TakeoverLogs};
use flink::FlinkPosition;
use holdfast_common::clock::millis;
use holdfast_common::config::{Configuration, options};
use holdfast_common::features::FEATURE_LEVEL;
use holdfast_dataflow::connector::{Changelog, ConnectorError, ConnectorRegistry};
use holdfast_dataflow::graph::JobGraph;
use holdfast_dataflow::operator::SourceSpec;
use holdfast_dataflow::takeover::{LogExtent, TakeoverCut};
use holdfast_local::exit::Exit;
use job::TakeoverJob;
use probe::{OffsetRanges, TimeSample};
use report::TakeoverAssessment;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use watermarks::GivenWatermark;

/// The warm-up ends with a round that is so short, or after so many rounds, which then get no shorter.
const WARM_ROUND: Duration = Duration::from_secs(3);
const WARM_ROUNDS_MAX: usize = 8;

/// A job of the script, with what its takeover is decided from.
struct TakeoverPlan {
    sql: String,
    graph: JobGraph,
    analysis: PlanAnalysis,
    registry: Arc<dyn ConnectorRegistry>,
    watermarks: Vec<GivenWatermark>,
    other_sinks: Vec<String>,
    is_final: bool,
}

impl TakeoverLogs for TakeoverPlan {
    fn extents(&self, source: &SourceSpec) -> Result<BTreeMap<String, LogExtent>, ConnectorError> {
        self.registry.source(&source.table)?.log_extents()
    }

    fn changelog(&self, source: &SourceSpec) -> Changelog {
        let checked = self.registry.source(&source.table);
        checked.map_or(Changelog::Append, |source| source.properties().changelog)
    }

    fn sample(&self, source: &SourceSpec, ranges: OffsetRanges) -> BTreeMap<String, TimeSample> {
        probe::sample(self.registry.as_ref(), source, ranges)
    }
}

impl TakeoverPlan {
    async fn decide(
        self: &Arc<Self>,
        flink: Option<&FlinkPosition>,
        previous: Option<&TakeoverCut>,
    ) -> Result<(TakeoverCut, TakeoverAssessment), CliError> {
        let (plan, flink, previous) = (Arc::clone(self), flink.cloned(), previous.cloned());
        let decided = tokio::task::spawn_blocking(move || {
            let request = CutRequest {
                graph: &plan.graph,
                analysis: &plan.analysis,
                flink: flink.as_ref(),
                is_final: plan.is_final,
                watermarks: &plan.watermarks,
                other_sinks: &plan.other_sinks,
                previous: previous.as_ref(),
            };
            request.decide(plan.as_ref())
        });
        decided.await.map_err(CliError::failed)?.map_err(CliError::failed)
    }
}

/// A configuration with the plan level that the cluster gives a new job. Without it a plan counts as one of an old release.
fn at_current_level(mut config: Configuration) -> Result<Configuration, CliError> {
    config.set(options::PLAN_LEVEL.info.key, &FEATURE_LEVEL.to_string())?;
    Ok(config)
}

/// The jobs of the script that the command means.
fn plans(
    args: &TakeoverArgs,
    script: &SqlScript,
    config: &Configuration,
) -> Result<Vec<Arc<TakeoverPlan>>, CliError> {
    let registry = crate::setup::connectors(config);
    let watermarks = args.watermark.iter().map(|text| GivenWatermark::parse(text));
    let watermarks: Vec<GivenWatermark> = watermarks.collect::<Result<_, _>>()?;
    let mut jobs = Vec::new();
    for job in crate::commands::lifecycle::inserts(script)? {
        let planned = holdfast_sql::plan(&job.sql, config, registry.as_ref());
        jobs.push((&job.sql, planned.map_err(|error| script.locate(error.into()))?));
    }
    let names = Vec::from_iter(jobs.iter().map(|(_, graph)| format!("'{}'", graph.name)));
    let mut plans = Vec::new();
    for (index, (sql, graph)) in jobs.iter().enumerate() {
        if args.job.as_ref().is_some_and(|name| *name != graph.name) {
            continue;
        }
        let others = jobs.iter().enumerate().filter(|(other, _)| *other != index);
        let other_sinks = others.flat_map(|(_, (_, other))| other.sinks());
        plans.push(Arc::new(TakeoverPlan {
            sql: String::clone(sql),
            analysis: PlanAnalysis::of(graph),
            graph: graph.clone(),
            registry: Arc::clone(&registry),
            watermarks: watermarks.clone(),
            other_sinks: other_sinks.map(|(_, table)| table.name.clone()).collect(),
            is_final: args.savepoint.is_some(),
        }));
    }
    let has_position = args.savepoint.is_some() || args.warm_up.is_some();
    if plans.is_empty() || plans.len() > 1 && has_position {
        return Err(script.locate(CliError::usage(format!(
            "a takeover moves one job; choose it with --job NAME among the script's jobs: {}",
            names.join(", ")
        ))));
    }
    let restores =
        |plan: &Arc<TakeoverPlan>| plan.graph.settings.contains_key(options::RECOVERY_PATH.info.key);
    if plans.iter().any(restores) {
        return Err(script.locate(CliError::usage(format!(
            "a takeover starts without state; remove '{}', and pass Flink's savepoint with --savepoint",
            options::RECOVERY_PATH.info.key
        ))));
    }
    Ok(plans)
}

async fn flink_position(
    args: &TakeoverArgs,
    config: &Configuration,
) -> Result<Option<FlinkPosition>, CliError> {
    Ok(match (&args.savepoint, &args.warm_up) {
        (Some(savepoint), _) => Some(FlinkPosition::read(&absolute(savepoint), config).await?),
        (None, Some(checkpoints)) => Some(FlinkPosition::read_newest(&absolute(checkpoints), config).await?),
        (None, None) => None,
    })
}

async fn dry_run(
    args: &TakeoverArgs,
    plans: &[Arc<TakeoverPlan>],
    config: &Configuration,
) -> Result<Exit, CliError> {
    let flink = flink_position(args, config).await?;
    let mut jobs = Vec::new();
    for plan in plans {
        jobs.push(plan.decide(flink.as_ref(), None).await?.1);
    }
    match args.target.output {
        OutputFormat::Json => print_json(&json!({ "jobs": jobs }))?,
        OutputFormat::Table => print(&Vec::from_iter(jobs.iter().map(TakeoverAssessment::text)).join("\n")),
    }
    jobs.iter()
        .try_for_each(|job| job.require_acceptable(args.allow_differences))?;
    Ok(Exit::Ok)
}

pub async fn takeover(args: &TakeoverArgs) -> Result<Exit, CliError> {
    let began = Instant::now();
    let settings = args.settings();
    let config = crate::setup::config::load(args.config.as_deref(), &settings)?.config;
    let config = at_current_level(config)?;
    holdfast_runtime::kerberos::install(&config).map_err(CliError::invalid)?;
    let script = SqlScript::with_flags(&settings)
        .then_job_file(&args.file, &args.target)
        .await?;
    let plans = plans(args, &script, &config)?;
    let (Some(plan), false) = (plans.first(), args.dry_run) else {
        return dry_run(args, &plans, &config).await;
    };
    let client = connect::connect(&args.target)?;
    let query = settings_query(&settings)?;
    let name = &plan.graph.name;
    let mut job = TakeoverJob::find(&client, name, &plan.sql, &query).await?;
    if let (Some(id), None) = (&job.id, &job.cut) {
        return Err(CliError::usage(format!(
            "job '{name}' ({id}) is writing to its sinks already, so there is nothing to take over"
        )));
    }
    let mut first_assessment = None;
    let mut reached = None;
    for _ in 0..WARM_ROUNDS_MAX {
        let round_began = Instant::now();
        let flink = flink_position(args, &config).await?;
        let Some(flink) = flink.filter(|flink| reached != Some(flink.checkpoint)) else {
            break;
        };
        let (cut, assessment) = plan.decide(Some(&flink), job.cut.as_ref()).await?;
        if first_assessment.is_none() && args.target.output == OutputFormat::Table {
            print(&assessment.text());
        }
        assessment.require_acceptable(args.allow_differences)?;
        let records = assessment.sources.iter().map(|source| source.records).sum();
        first_assessment.get_or_insert(assessment);
        if job.id.is_none() {
            catalog::change_all(&client, &script).await?;
        }
        job.reach(&cut, records).await?;
        reached = Some(flink.checkpoint);
        notify!(
            "caught up with Flink's checkpoint {}: {} records in {}",
            flink.checkpoint,
            count(records),
            span(millis(round_began.elapsed()))
        );
        if plan.is_final {
            // The files come first, because a repeated command finds nothing to do once the job is unmuted.
            let open_files = || flink.operators.iter().flat_map(|operator| &operator.open_files);
            open_files().try_for_each(flink::OpenPartFile::publish)?;
            let hide = || open_files().try_for_each(flink::OpenPartFile::hide);
            job.unmute(&plan.analysis.backfills, hide).await?;
        }
        if plan.is_final || round_began.elapsed() < WARM_ROUND {
            break;
        }
    }
    let id = job.id.unwrap_or_default();
    let duration_ms = millis(began.elapsed());
    match (args.target.output, plan.is_final) {
        (OutputFormat::Json, is_final) => print_json(&json!({
            "jobid": id, "muted": !is_final, "duration_ms": duration_ms, "assessment": first_assessment,
        }))?,
        (OutputFormat::Table, true) => print(&format!(
            "job {id} has taken over in {}, and writes from where Flink has stopped\n",
            span(duration_ms)
        )),
        (OutputFormat::Table, false) => print(&format!(
            "job {id} is warm, and its sinks are muted; now run `flink stop`, and repeat this command with --savepoint PATH in \
             the place of --warm-up\n"
        )),
    }
    Ok(Exit::Ok)
}
