//! Refuses a new job that would spoil what another job has written or still needs.

use super::restore::allows_loss;
use super::updates::{is_same_job, is_same_script};
use crate::replication_slots::is_same_slot;
use crate::{Api, results};
use holdfast_common::JobId;
use holdfast_common::config::options::JOB_NAME;
use holdfast_dataflow::compatibility::{keeps_rows, may_share_data};
use holdfast_dataflow::graph::{JobGraph, OperatorNode, TableSpec, Vertex};
use holdfast_dataflow::operator::OperatorSpec;
use holdfast_dataflow::takeover::RequiredHistory;
use holdfast_machine::state::{Job, JobStatus};
use std::cmp::Reverse;
use std::sync::Arc;

/// The latest jobs that are compared with a new one, beside those of its name. Each may have to be planned.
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

/// The name of a table that keeps its rows, that the `other` plan writes, and that one of these vertices writes.
fn shared_table(other: &JobGraph, vertices: &[&Vertex]) -> Option<String> {
    let nodes = vertices.iter().flat_map(|vertex| &vertex.chain);
    let sinks = nodes.filter(|node| matches!(node.spec, OperatorSpec::Sink(_)));
    let mut tables = sinks.filter_map(OperatorNode::table);
    let is_shared = |table: &TableSpec| other.sinks().any(|(_, theirs)| may_share_data(table, theirs));
    let table = tables.find(|table| keeps_rows(table) && is_shared(table))?;
    Some(table.name.clone())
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

/// Tells the earlier jobs of the submission with this idempotency key. Its later jobs have the first one's key with a number.
fn siblings<'a>(api: &Api, key: Option<&'a str>) -> impl Fn(&Job) -> bool + use<'a> {
    let first_key = key.and_then(|key| Some(key.rsplit_once('#')?.0));
    let first_key = first_key.filter(|key| api.deps.handle.state().submissions.contains_key(*key));
    move |job: &Job| {
        let rest = first_key.and_then(|first| job.idempotency_key.as_ref()?.strip_prefix(first));
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('#'))
    }
}

/// The refusal of a job whose script or name a running job has, if both write one table. `key` is the idempotency key of the
/// submission, whose jobs may share both.
pub(super) async fn duplicate(api: &Api, sql: &str, planned: &JobGraph, key: Option<&str>) -> Option<String> {
    if allows_loss(planned) {
        return None;
    }
    let is_sibling = siblings(api, key);
    // The statements of a session share its name, and may each add a batch of rows to one table.
    let is_endless = planned.sources().any(|(_, source)| !source.bounded);
    let is_named = is_endless && planned.settings.contains_key(JOB_NAME.info.key);
    // A generated name consists of the sinks, so a script with another layout has it too.
    let is_alike = |job: &Job| job.name == planned.name || is_same_script(&job.sql, sql);
    for job in jobs(api, |job| is_active(job) && !is_sibling(job) && is_alike(job)) {
        if (is_named || is_same_job(api, &job, sql, planned).await)
            && let Some(other) = api.graph(&job).await
            && let Some(table) = shared_table(&other, &Vec::from_iter(&planned.vertices))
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

/// Whether a source that starts in the middle of its input may skip rows that an earlier job with the plan `other` has written.
fn may_continue(table: &TableSpec, job: &Job, other: &JobGraph) -> bool {
    let is = |key: &str, value: &str| (table.options.get(key)).map(|own| own.eq_ignore_ascii_case(value));
    let group = |table: &TableSpec| table.options.get("properties.group.id").cloned();
    let mut sources = other.sources().map(|(_, source)| &source.table);
    // Running jobs may each fill a table from an input of their own.
    if is_active(job)
        && !other
            .sources()
            .any(|(_, source)| may_share_data(table, &source.table))
    {
        return false;
    }
    let has_checkpoint = job.checkpoint_stats.completed > 0 || !job.ancestors.is_empty();
    let has_run =
        job.exceptions.is_empty() && job.attempt.as_ref().is_some_and(|own| own.running_ms.is_some());
    let may_skip_to_end = is("scan.startup.mode", "group-offsets") == Some(false)
        || is("properties.auto.offset.reset", "latest") == Some(true);
    match may_skip_to_end {
        true => has_checkpoint || has_run,
        // A group has offsets only after a checkpoint. One that the job has not used is how users read a topic again.
        false => has_checkpoint && sources.any(|other| group(other) == group(table)),
    }
}

/// The refusal of a job without state whose results would continue an earlier job's table, but lack the earlier rows.
pub(super) async fn lost_totals(api: &Api, planned: &JobGraph, key: Option<&str>) -> Option<String> {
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
    let is_sibling = siblings(api, key);
    let has_started = |job: &Job| job.attempts > 0 || !job.ancestors.is_empty();
    let earlier = jobs(api, |job| has_started(job) && !is_sibling(job));
    for (rank, job) in earlier.iter().enumerate() {
        let is_finished_batch = job.status == JobStatus::Finished && job.last_state().is_none();
        if is_finished_batch || (rank >= COMPARED_JOBS_MAX && job.name != planned.name) {
            continue;
        }
        if let Some(other) = api.graph(job).await
            && !other.is_muted()
            && let Some((source, operator, table)) = gaps
                .iter()
                .filter(|(source, ..)| may_continue(source, job, &other))
                .find_map(|(source, operator, fed)| Some((source, operator, shared_table(&other, fed)?)))
        {
            let id = job.id;
            return Some(format!(
                "job {id} has written table '{table}', and '{}' would continue it with empty state, without the earlier rows of \
                 '{}'; continue that job with `holdfast update {id} FILE`, or start from a savepoint, or read the input from its \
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
    let may_resume = |job: &Job| {
        job.last_state().is_some()
            && job.summary.is_none_or(|ended| ended.has_server_leftovers)
            && !state.has_successor_that_ran(job)
    };
    for job in jobs(api, |job| {
        Some(job.id) != own && (is_active(job) || (!has_state && may_resume(job)))
    }) {
        let Some(other) = api.graph(&job).await else {
            continue;
        };
        // A new job replaces an ended one of the same name. Unrelated scripts can have the same generated name.
        let is_replaced = !is_active(&job)
            && job.name == planned.name
            && (planned.settings.contains_key(JOB_NAME.info.key)
                || shared_table(&other, &Vec::from_iter(&planned.vertices)).is_some()
                || !other.sinks().any(|(_, table)| keeps_rows(table)));
        if !is_replaced && let Some(table) = table_with_slot_of(api, planned, &other).await {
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
