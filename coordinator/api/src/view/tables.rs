//! Problems of a job's tables, which its connectors report as warnings for as long as they last.

use super::ClusterSnapshot;
use holdfast_dataflow::warnings::{REFUSED_WRITES, REPLAY_CONFLICTS, UNFINISHED_LINES};
use holdfast_machine::state::Job;
use holdfast_rest::model::ProblemInfo;

/// The warning, the problem's kind and its advice.
const TABLE_PROBLEMS: [(&str, &str, &str); 3] = [
    (
        REFUSED_WRITES,
        "table-refuses-writes",
        "the application's writes fail until the table has a usable replica identity",
    ),
    (
        REPLAY_CONFLICTS,
        "replay-conflicts",
        "no checkpoint completes for up to 10 minutes; if the conflict is real, correct the table or drop the constraint",
    ),
    (
        UNFINISHED_LINES,
        "last-line-waits",
        "if the file is complete, append a line break with `echo >> FILE`, or upload the file again with one",
    ),
];

/// One problem of each kind that a task of the job reports.
pub(super) fn problems(cluster_snapshot: ClusterSnapshot<'_>, job: &Job) -> Vec<ProblemInfo> {
    let Some(live) = cluster_snapshot
        .live
        .jobs
        .get(&job.id)
        .filter(|_| !job.status.is_terminal())
    else {
        return Vec::new();
    };
    let problem = |(what, kind, advice): (&str, &'static str, &str)| {
        let mut reported = live.tasks.values().flat_map(|task| &task.report.warnings);
        let warning = reported.find(|warning| warning.message == what && warning.count > 0)?;
        Some(ProblemInfo {
            kind,
            severity: "error",
            message: format!("job '{}' has {what}: {}", job.name, warning.example),
            advice: advice.to_owned(),
            ..ProblemInfo::default()
        })
    };
    TABLE_PROBLEMS.into_iter().filter_map(problem).collect()
}
