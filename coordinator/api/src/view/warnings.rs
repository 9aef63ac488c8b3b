//! A job's warnings: those that its tasks report, and those that follow from their counters.

use super::{ClusterSnapshot, late_rows};
use holdfast_coordinator::live::{warnings_from_log, warnings_of};
use holdfast_dataflow::graph::JobGraph;
use holdfast_machine::state::{Job, JobStatus};
use holdfast_proto::snapshot::TaskWarning;
use holdfast_rest::model::{LEFTOVERS, RowWarning, VertexInfo};
use std::collections::BTreeSet;

/// All kinds, in the order of the job's vertices; leftovers are first, and rows that came too late are last.
#[must_use]
pub fn warnings(
    cluster_snapshot: ClusterSnapshot<'_>,
    job: &Job,
    graph: &JobGraph,
    vertices: &[VertexInfo],
) -> Vec<RowWarning> {
    let reported = match cluster_snapshot.live.jobs.get(&job.id) {
        _ if job.status.is_terminal() => warnings_from_log(&job.last_reports),
        Some(live) if Some(live.attempt) == job.attempt.as_ref().map(|a| a.id) => warnings_of(&live.tasks),
        _ => Vec::new(),
    };
    let bad = vertices.iter().map(|v| v.metrics.bad_records_skipped).sum();
    let late = vertices.iter().map(|v| v.metrics.late_records_dropped).sum();
    let untold = untold(&reported, bad);
    let reported = reported.into_iter().map(|note| RowWarning {
        message: note.message,
        count: note.count,
        first_example: note.example,
        advice: String::new(),
    });
    leftovers(job.status, graph)
        .into_iter()
        .chain(reported)
        .chain(untold)
        .chain((late > 0).then(|| {
            late_rows::warning(
                graph,
                late,
                &late_rows::watermark_delays(cluster_snapshot, job, graph),
            )
        }))
        .collect()
}

/// What the sources of a job that has ended, or is ending, leave on their servers.
fn leftovers(status: JobStatus, graph: &JobGraph) -> Option<RowWarning> {
    let tables = graph.tables_with_leftovers();
    let left: BTreeSet<&str> = tables.filter_map(|table| table.leftover.as_deref()).collect();
    let is_over = status.is_terminal() || status == JobStatus::Cancelling;
    (is_over && !left.is_empty()).then(|| RowWarning {
        message: LEFTOVERS.to_owned(),
        count: left.len() as u64,
        first_example: String::new(),
        advice: Vec::from_iter(left).join("; "),
    })
}

/// Bad rows of a connector that counts them without reporting a warning.
fn untold(reported: &[TaskWarning], bad: u64) -> Option<RowWarning> {
    let reported = reported.iter().map(|note| note.count).sum();
    (bad > reported).then(|| RowWarning {
        message: "rows with errors, which were left out or have NULL for what could not be read".to_owned(),
        count: bad,
        first_example: String::new(),
        advice: "without 'ignore-parse-errors' the job stops at the first of them and reports its position"
            .to_owned(),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::{fixture, tasks};
    use super::*;
    use holdfast_coordinator::live::LiveView;
    use holdfast_dataflow::operator::OperatorSpec;

    fn shown(live: &LiveView) -> Vec<RowWarning> {
        let (state, _) = fixture::running();
        let graph = fixture::graph();
        let cluster_snapshot = ClusterSnapshot {
            state: &state,
            live,
            now_ms: 10_500,
        };
        let job = &state.jobs[&fixture::JOB];
        warnings(
            cluster_snapshot,
            job,
            &graph,
            &tasks::vertices(cluster_snapshot, job, &graph),
        )
    }

    #[test]
    fn leftovers_are_named_once_a_job_ends() {
        let mut graph = fixture::graph();
        assert_eq!(leftovers(JobStatus::Canceled, &graph), None);
        let OperatorSpec::Sink(table) = &mut graph.vertices[1].chain[0].spec else {
            panic!("the fixture ends with a sink");
        };
        table.leftover = Some("a slot".to_owned());
        assert_eq!(leftovers(JobStatus::Restarting, &graph), None);
        for status in [JobStatus::Cancelling, JobStatus::Finished, JobStatus::Failed] {
            assert_eq!(leftovers(status, &graph).unwrap().advice, "a slot");
        }
    }

    #[test]
    fn late_rows_come_last_with_the_option_that_collects_them() {
        let (_, live) = fixture::running();
        let shown = shown(&live);
        assert_eq!((shown.len(), shown[0].count, shown[1].count), (2, 8, 2));
        assert_eq!(
            shown[1].advice,
            "the table option 'late-rows.table' collects them"
        );
    }

    #[test]
    fn bad_rows_are_reported_even_if_their_connector_only_counts_them() {
        let (_, mut live) = fixture::running();
        for task in live.jobs.get_mut(&fixture::JOB).unwrap().tasks.values_mut() {
            task.report.warnings.clear();
            task.report.late_records_dropped = 0;
        }
        let shown = shown(&live);
        assert_eq!((shown.len(), shown[0].count), (1, 8));
        assert!(
            shown[0].message.starts_with("rows with errors"),
            "{}",
            shown[0].message
        );
    }
}
