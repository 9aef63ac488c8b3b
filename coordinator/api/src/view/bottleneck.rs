//! Which operator a backpressured job waits for.

use super::{ClusterSnapshot, outages};
use holdfast_coordinator::live::LiveTasks;
use holdfast_dataflow::graph::{JobGraph, OperatorNode, Vertex};
use holdfast_dataflow::operator::OperatorSpec;
use holdfast_machine::state::Job;
use holdfast_proto::control::TaskReport;

/// The kind of the problem.
pub const BACK_PRESSURE: &str = "back-pressure";

/// For a job that cannot be planned, or whose reports do not show the cause.
const GENERAL_ADVICE: &str = "`holdfast job` shows which vertex is busy, and which sink is backpressured";

fn is_mostly_backpressured(report: &TaskReport) -> bool {
    report
        .recent
        .is_some_and(|pace| pace.span_ms >= 5000 && pace.backpressured_ms * 10 > pace.span_ms * 9)
}

/// Whether a subtask has waited for nine tenths of the last seconds.
pub(super) fn is_backpressured(cluster_snapshot: ClusterSnapshot<'_>, job: &Job) -> bool {
    let live = cluster_snapshot.live.jobs.get(&job.id);
    live.is_some_and(|live| {
        live.tasks
            .values()
            .any(|task| is_mostly_backpressured(&task.report))
    })
}

/// What to do about a backpressured job.
#[must_use]
pub fn advice(cluster_snapshot: ClusterSnapshot<'_>, job: &Job, graph: Option<&JobGraph>) -> String {
    outages::as_cause(cluster_snapshot, job)
        .or_else(|| bottleneck(graph?, &cluster_snapshot.live.jobs.get(&job.id)?.tasks))
        .unwrap_or_else(|| GENERAL_ADVICE.to_owned())
}

/// Backpressure spreads upstream, so its cause is in the last backpressured vertex or right behind it.
fn bottleneck(graph: &JobGraph, tasks: &LiveTasks) -> Option<String> {
    let (vertex, report) = graph.vertices.iter().rev().find_map(|vertex| {
        let report = reports_of(tasks, vertex).find(|report| is_mostly_backpressured(report))?;
        Some((vertex, report))
    })?;
    let receivers = graph.outputs(vertex.id).filter_map(|edge| graph.vertex(edge.to));
    let busiest = receivers
        .map(|receiver| (busy_percent(tasks, receiver), receiver))
        .max_by_key(|(percent, _)| *percent);
    let operators = vertex.chain.iter().zip(&report.operators);
    let waiting = operators.max_by_key(|(_, own)| own.recent.map_or(0, |pace| pace.backpressured_ms));
    let waiting = waiting.map(|(node, _)| node).or(vertex.chain.last())?;
    // The last operator also waits for the receivers.
    let outside = waits_outside(waiting).filter(|_| busiest.is_none_or(|(percent, _)| percent < 50));
    outside.or_else(|| {
        let (_, receiver) = busiest?;
        Some(format!(
            "the bottleneck is '{}': give the job more parallelism, unless a few keys load one of its subtasks",
            receiver.name
        ))
    })
}

fn reports_of<'a>(tasks: &'a LiveTasks, vertex: &Vertex) -> impl Iterator<Item = &'a TaskReport> + use<'a> {
    let own = tasks.range((vertex.id, 0)..=(vertex.id, u32::MAX));
    own.map(|(_, task)| &task.report)
}

/// Of the busiest subtask.
fn busy_percent(tasks: &LiveTasks, vertex: &Vertex) -> u64 {
    let paces = reports_of(tasks, vertex).filter_map(|report| report.recent);
    let percents = paces.filter_map(|pace| (pace.busy_ms * 100).checked_div(pace.span_ms));
    percents.max().unwrap_or(0)
}

/// The advice for an operator that can wait for something outside the job.
fn waits_outside(node: &OperatorNode) -> Option<String> {
    Some(match &node.spec {
        OperatorSpec::Sink(table) => format!(
            "the bottleneck is the sink '{}' ({}), which waits for its target: make the target faster, or give the sink \
             more parallelism",
            table.name, table.connector
        ),
        OperatorSpec::LookupJoin(lookup) => format!(
            "the bottleneck is the lookup in '{}' ({}): index its key, enable its cache, or give the job more parallelism",
            lookup.table.name, lookup.table.connector
        ),
        other => format!(
            "the bottleneck is the function '{}': make it faster, or give the job more parallelism",
            other.udf_calls().first()?.function.name
        ),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::fixture;
    use super::*;
    use holdfast_proto::control::RecentMetrics;

    /// For the backpressured and busy milliseconds of the source and of the sink, out of 5,000.
    fn bottleneck_at(times_ms: [(u64, u64); 2]) -> Option<String> {
        let (_, mut live) = fixture::running();
        let tasks = &mut live.jobs.get_mut(&fixture::JOB).unwrap().tasks;
        for task in tasks.values_mut() {
            let (backpressured_ms, busy_ms) = times_ms[task.report.vertex as usize];
            task.report.recent = Some(RecentMetrics {
                span_ms: 5000,
                backpressured_ms,
                busy_ms,
                ..RecentMetrics::default()
            });
        }
        bottleneck(&fixture::graph(), tasks)
    }

    #[test]
    fn a_sink_that_waits_for_its_target_is_named() {
        let advice = bottleneck_at([(4900, 100), (5000, 0)]).unwrap();
        assert!(
            advice.starts_with("the bottleneck is the sink 'result' (filesystem)"),
            "{advice}"
        );
    }

    #[test]
    fn a_busy_vertex_behind_the_backpressured_ones_is_named() {
        let advice = bottleneck_at([(4900, 100), (0, 5000)]).unwrap();
        assert!(
            advice.starts_with("the bottleneck is 'Sink: result':"),
            "{advice}"
        );
        assert_eq!(bottleneck_at([(100, 100), (0, 5000)]), None);
    }
}
