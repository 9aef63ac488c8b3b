//! What the sinks' tables have got since a savepoint or a retained checkpoint was taken (docs/internals/adr/0047).

use super::replaced_state::{LaterWriter, ReplacedStates};
use crate::view::tasks::last_output_ms;
use crate::{Api, ApiError, ApiSnapshot};
use holdfast_dataflow::compatibility::{JobDescription, LaterKeys, LaterOutput, shared_sinks};
use holdfast_dataflow::graph::JobGraph;
use holdfast_machine::ancestry::StateOrigin;
use holdfast_machine::state::Job;
use holdfast_proto::snapshot::Manifest;
use holdfast_storage::savepoint::Savepoint;
use std::collections::BTreeMap;

/// Whether the job that took the state is known to have completed a later checkpoint.
pub(super) async fn has_continued(
    api: &Api,
    source: &Savepoint,
    origin: StateOrigin,
) -> Result<bool, ApiError> {
    let state = api.deps.handle.state();
    Ok(match state.jobs.get(&origin.job) {
        Some(job) => job.has_continued_from(origin.checkpoint),
        None => source.is_checkpoint() && source.later_checkpoint().await?.is_some(),
    })
}

/// Whether the workers' reports show that a sink of the job has had no row since the manifest's checkpoint.
fn is_idle(moment: &ApiSnapshot, job: &Job, graph: &JobGraph, sink: &str, manifest: &Manifest) -> bool {
    // The reports are those of the last attempt.
    let attempt = job.attempt.as_ref();
    let is_reported = attempt.is_some_and(|attempt| attempt.number == 1 || attempt.id.0 == manifest.attempt);
    let mut vertices = graph.vertices.iter();
    let vertex = vertices.find(|vertex| vertex.chain.iter().any(|node| node.uid == sink));
    let last_ms = vertex.and_then(|vertex| last_output_ms(moment.cluster_snapshot(), job, vertex));
    is_reported && last_ms.is_some_and(|last_ms| last_ms < manifest.triggered_ms)
}

/// Whether a sink's output becomes visible only with a checkpoint.
fn is_exactly_once(api: &Api, graph: &JobGraph, sink: &str) -> bool {
    let table = graph.sinks().find(|(uid, _)| uid == sink);
    table.is_some_and(|(_, table)| {
        api.deps
            .registry
            .sink(table)
            .is_ok_and(|sink| sink.properties().commits)
    })
}

/// By the uids of the plan's sinks. `has_continued` is the result of [`has_continued`].
pub(super) async fn later_output(
    api: &Api,
    source: &Savepoint,
    (origin, has_continued): (StateOrigin, bool),
    stored: &JobDescription,
    planned: &JobGraph,
) -> BTreeMap<String, LaterOutput> {
    let (moment, manifest) = (api.moment(), &source.manifest);
    let stored_sinks = shared_sinks(stored, planned);
    let mut found: BTreeMap<String, LaterOutput> = BTreeMap::new();
    let about = manifest.savepoint.as_ref();
    // The job is another cluster's, or has left the history.
    if !moment.state.jobs.contains_key(&origin.job)
        && (has_continued || about.is_some_and(|about| about.job_continues))
    {
        let output = LaterOutput {
            job: origin.job,
            is_certain: has_continued,
            keys: LaterKeys::unknown(format!("the cluster does not know job {}", origin.job)),
        };
        found.extend(stored_sinks.keys().map(|sink| (sink.clone(), output.clone())));
    }
    let names = [
        planned.name.as_str(),
        about.map_or("", |about| about.job_name.as_str()),
    ];
    let mut writers: BTreeMap<String, Vec<LaterWriter<'_>>> = BTreeMap::new();
    for run in moment.state.runs_since(origin, manifest.triggered_ms, &names) {
        let graph = api.graph(run.job).await;
        // For each sink, whether it is idle. An update may have removed one that has written before.
        let mut sinks: BTreeMap<String, bool> = BTreeMap::new();
        // A job of the same family may write other rows of the table on purpose. A sink's uid stands for its whole query.
        let is_namesake = run.job.is_named() && names.contains(&run.job.name.as_str());
        let is_replaced = |sink: &str| {
            let has_query = |graph: &JobGraph| graph.sinks().any(|(uid, _)| uid == sink);
            run.job.id == origin.job || is_namesake || graph.as_deref().is_some_and(has_query)
        };
        if graph.is_none() || run.job.id == origin.job {
            sinks.extend(stored_sinks.keys().map(|sink| (sink.clone(), false)));
        }
        if let Some(graph) = &graph {
            for (sink, own) in shared_sinks(&JobDescription::of(graph), planned) {
                sinks.insert(sink, is_idle(&moment, run.job, graph, &own, manifest));
            }
        }
        for (sink, is_idle) in sinks {
            if !run.has_checkpoint && (is_idle || is_exactly_once(api, planned, &sink)) {
                continue;
            }
            // The last report may be older than the last checkpoint, so an idle sink is still mentioned.
            let output = LaterOutput {
                job: run.job.id,
                is_certain: run.has_checkpoint && !is_idle,
                keys: LaterKeys::default(),
            };
            // After a job's last checkpoint, the replay is that of any restart.
            if run.has_checkpoint || run.job.id != origin.job || !source.is_checkpoint() {
                let is_replaced = is_replaced(&sink);
                writers
                    .entry(sink.clone())
                    .or_default()
                    .push(LaterWriter { run, is_replaced });
            }
            if output.is_certain || !found.contains_key(&sink) {
                found.insert(sink, output);
            }
        }
    }
    let mut states = ReplacedStates::new(api, manifest.max_parallelism);
    for (sink, writers) in &writers {
        let keys = states.later_keys(writers).await;
        if let Some(output) = found.get_mut(sink) {
            output.keys = keys;
        }
    }
    found
}
