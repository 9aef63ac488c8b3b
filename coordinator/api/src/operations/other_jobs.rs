//! Refuses a new job that would spoil what another job has written or still needs.

use super::restore::allows_loss;
use super::updates::is_same_script;
use crate::replication_slots::is_same_slot;
use crate::{Api, results};
use holdfast_common::JobId;
use holdfast_common::config::options::JOB_NAME;
use holdfast_dataflow::compatibility::{JobDescription, shared_sinks};
use holdfast_dataflow::graph::{JobGraph, OperatorNode, TableSpec, Vertex};
use holdfast_dataflow::operator::OperatorSpec;
use holdfast_dataflow::takeover::RequiredHistory;
use holdfast_machine::state::{Job, JobStatus};
use std::cmp::Reverse;
use std::sync::Arc;

/// The latest ended jobs that are compared with a new one, beside those of its name. Each may have to be planned.
const COMPARED_JOBS_MAX: usize = 100;
const ACCEPT: &str = "or accept it with --allow-non-restored-state";

fn is_active(job: &Job) -> bool {
    !job.status.is_terminal() && job.status != JobStatus::Cancelling
}

/// The jobs that satisfy `is_wanted`, the latest first.
fn jobs(api: &Api, is_wanted: impl Fn(&Job) -> bool) -> Vec<Arc<Job>> {
    let state = api.deps.handle.state();
    let mut jobs: Vec<Arc<Job>> = state
        .jobs
        .values()
        .filter(|job| is_wanted(job))
        .cloned()
        .collect();
    jobs.sort_by_key(|job| Reverse(job.submitted_ms));
    jobs
}

/// The name of a table that keeps its rows, that the `other` plan writes, and that one of these vertices of `planned` writes.
fn shared_table(other: &JobGraph, planned: &JobGraph, vertices: &[&Vertex]) -> Option<String> {
    let shared = shared_sinks(&JobDescription::of(other), planned);
    let mut nodes = vertices.iter().flat_map(|vertex| &vertex.chain);
    let sink = nodes.find(|node| shared.contains_key(&node.uid))?;
    Some(sink.table()?.name.clone())
}

/// A vertex, and those that get its rows.
fn downstream<'a>(graph: &'a JobGraph, first: &'a Vertex) -> Vec<&'a Vertex> {
    let mut reached = vec![first];
    // Vertices are in topological order.
    for vertex in &graph.vertices {
        let mut inputs = graph.inputs(vertex.id);
        if inputs.any(|edge| reached.iter().any(|known| known.id == edge.from)) {
            reached.push(vertex);
        }
    }
    reached
}

/// The refusal of a job whose script or name a running job has, if both write one table. `key` is the idempotency key of the
/// submission, whose jobs may share both.
pub(super) async fn duplicate(api: &Api, sql: &str, planned: &JobGraph, key: Option<&str>) -> Option<String> {
    if allows_loss(planned) {
        return None;
    }
    // The later jobs of a submission have the first one's key with a number.
    let first_key = key.and_then(|key| Some(key.rsplit_once('#')?.0));
    let first_key = first_key.filter(|key| api.deps.handle.state().submissions.contains_key(*key));
    let is_sibling = |job: &Job| {
        let rest = first_key.and_then(|first| job.idempotency_key.as_ref()?.strip_prefix(first));
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('#'))
    };
    // The statements of a session share its name, and may each add a batch of rows to one table.
    let is_endless = planned.sources().any(|(_, source)| !source.bounded);
    let is_named = is_endless && planned.settings.contains_key(JOB_NAME.info.key);
    let is_alike = |job: &Job| (is_named && job.name == planned.name) || is_same_script(&job.sql, sql);
    for job in jobs(api, |job| is_active(job) && !is_sibling(job) && is_alike(job)) {
        if let Some(other) = api.graph(&job).await
            && let Some(table) = shared_table(&other, planned, &Vec::from_iter(&planned.vertices))
        {
            return Some(format!(
                "job {} ('{}') is already running, and table '{table}' would get the rows of both; change that job with \
                 `holdfast update`, {ACCEPT}",
                job.id, job.name
            ));
        }
    }
    None
}

/// Whether an operator computes results from earlier rows. The others with state only keep a copy right.
fn needs_earlier_rows(node: &OperatorNode) -> bool {
    let serves_a_copy = matches!(
        node.spec,
        OperatorSpec::Normalize(_) | OperatorSpec::Materialize(_) | OperatorSpec::Recall(_)
    );
    node.spec.is_stateful()
        && !serves_a_copy
        && RequiredHistory::of(&node.spec, 0) != RequiredHistory::Nothing
}

fn source_of(node: &OperatorNode) -> Option<&TableSpec> {
    node.table()
        .filter(|_| matches!(node.spec, OperatorSpec::Source(_)))
}

/// Whether a source that starts in the middle of its input may skip rows that the `other` job has read. A consumer group that
/// the other job has not used is how users read a topic again.
fn may_continue(table: &TableSpec, other: &JobGraph) -> bool {
    let mode = table.options.get("scan.startup.mode");
    let group = |table: &TableSpec| table.options.get("properties.group.id").cloned();
    let nodes = other.vertices.iter().flat_map(|vertex| &vertex.chain);
    mode.is_some_and(|mode| !mode.eq_ignore_ascii_case("group-offsets"))
        || nodes
            .filter_map(source_of)
            .any(|other| group(other) == group(table))
}

/// The refusal of a job without state whose results would continue an ended job's table, but lack the earlier rows.
pub(super) async fn lost_totals(api: &Api, planned: &JobGraph) -> Option<String> {
    // A source that starts in the middle, an operator that needs its earlier rows, and the vertices that get the results.
    let mut gaps: Vec<(&TableSpec, &OperatorNode, Vec<&Vertex>)> = Vec::new();
    for vertex in &planned.vertices {
        let source = vertex.chain.first().and_then(source_of);
        if let Some(table) = source.filter(|table| table.starts_mid_input()) {
            for vertex in downstream(planned, vertex) {
                let stateful = vertex.chain.iter().find(|node| needs_earlier_rows(node));
                gaps.extend(stateful.map(|node| (table, node, downstream(planned, vertex))));
            }
        }
    }
    // A takeover rebuilds the state.
    if gaps.is_empty() || allows_loss(planned) || planned.is_muted() || results::collecting(planned).is_some()
    {
        return None;
    }
    let has_output = |job: &Job| job.checkpoint_stats.completed > 0 || !job.ancestors.is_empty();
    for (rank, job) in jobs(api, |job| !is_active(job) && has_output(job))
        .iter()
        .enumerate()
    {
        let is_finished_batch = job.status == JobStatus::Finished && job.last_state().is_none();
        if is_finished_batch || (rank >= COMPARED_JOBS_MAX && job.name != planned.name) {
            continue;
        }
        if let Some(other) = api.graph(job).await
            && !other.is_muted()
            && let Some((source, operator, table)) = gaps
                .iter()
                .filter(|(source, ..)| may_continue(source, &other))
                .find_map(|(source, operator, fed)| {
                    Some((source, operator, shared_table(&other, planned, fed)?))
                })
        {
            let id = job.id;
            return Some(format!(
                "job {id} has written table '{table}', and '{}' would continue it with empty state, without the earlier rows of \
                 '{}'; resume that job with `holdfast update {id} FILE`, or start from a savepoint, or read the input from its \
                 beginning, {ACCEPT}",
                operator.name, source.name
            ));
        }
    }
    None
}

/// The refusal of a plan that names the replication slot of another job. `own` is the job that gets the plan, or that the plan
/// continues. A plan that `has_state` may continue any ended job.
pub(super) async fn taken_slot(
    api: &Api,
    planned: &JobGraph,
    own: Option<JobId>,
    has_state: bool,
) -> Option<String> {
    if planned.tables_with_leftovers().next().is_none() || allows_loss(planned) {
        return None;
    }
    let state = api.deps.handle.state();
    // A new job replaces an ended one of the same name.
    let may_resume = |job: &Job| {
        job.name != planned.name
            && job.last_state().is_some()
            && job.summary.is_none_or(|ended| ended.has_server_leftovers)
            && !state.has_successor_that_ran(job)
    };
    for job in jobs(api, |job| {
        Some(job.id) != own && (is_active(job) || (!has_state && may_resume(job)))
    }) {
        let Some(other) = api.graph(&job).await else {
            continue;
        };
        if let Some(table) = table_with_slot_of(api, planned, &other).await {
            return Some(format!(
                "table '{table}' names the replication slot of job {} ('{}'), which would miss the changes that this job \
                 reads; set another 'slot.name', {ACCEPT}",
                job.id, job.name
            ));
        }
    }
    None
}

/// The refusal of a plan that names the replication slot of an earlier job of its own submission, which the log does not have
/// yet.
pub(crate) async fn slot_of_sibling(
    api: &Api,
    planned: &JobGraph,
    siblings: &[Arc<JobGraph>],
) -> Option<String> {
    if allows_loss(planned) {
        return None;
    }
    for sibling in siblings {
        if let Some(table) = table_with_slot_of(api, planned, sibling).await {
            return Some(format!(
                "table '{table}' names the replication slot of the script's earlier job '{}', and each job would miss the \
                 changes that the other reads; put both statements into one STATEMENT SET, or set another 'slot.name', {ACCEPT}",
                sibling.name
            ));
        }
    }
    None
}

/// The name of a table of `planned` whose replication slot the `other` plan names too.
async fn table_with_slot_of(api: &Api, planned: &JobGraph, other: &JobGraph) -> Option<String> {
    for table in planned.tables_with_leftovers().collect::<Vec<_>>() {
        for theirs in other.tables_with_leftovers().collect::<Vec<_>>() {
            if is_same_slot(api, table, theirs).await {
                return Some(table.name.clone());
            }
        }
    }
    None
}
