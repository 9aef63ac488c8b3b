//! Problems of a job's sinks: a commit that keeps failing, and a table whose history slows its commits.

use super::ClusterSnapshot;
use holdfast_dataflow::warnings::LONG_HISTORY;
use holdfast_machine::state::Job;
use holdfast_rest::model::JobWarning;

/// The kind of a commit that keeps failing.
pub const COMMIT_FAILS: &str = "commit-fails";
/// The kind of a table whose snapshots do not expire.
pub const HISTORY_GROWS: &str = "table-history-grows";

/// A lost worker and a lost answer are not a problem yet.
const COMMIT_FAILURES_MIN: u32 = 3;

/// `Some` while the job's commit is retried after several failures.
#[must_use]
pub fn failing_commit(cluster_snapshot: ClusterSnapshot<'_>, job: &Job) -> Option<JobWarning> {
    let live = cluster_snapshot.live.jobs.get(&job.id)?;
    let (tries, reason) = live.commit_failures.as_ref()?;
    (*tries >= COMMIT_FAILURES_MIN).then(|| JobWarning {
        kind: COMMIT_FAILS.to_owned(),
        message: format!(
            "a commit of job '{}' has failed {tries} times: {reason}",
            job.name
        ),
        advice:
            "remove the cause; the commit is retried until it succeeds, and no checkpoint completes meanwhile"
                .to_owned(),
    })
}

/// One for each sink that reports a long history.
pub(super) fn long_histories(cluster_snapshot: ClusterSnapshot<'_>, job: &Job) -> Vec<JobWarning> {
    let Some(live) = cluster_snapshot.live.jobs.get(&job.id) else {
        return Vec::new();
    };
    let reported = live.tasks.values().flat_map(|task| &task.report.warnings);
    let long = reported.filter(|warning| warning.message == LONG_HISTORY && warning.count > 0);
    long.map(|warning| JobWarning {
        kind: HISTORY_GROWS.to_owned(),
        message: format!(
            "every commit of job '{}' rewrites a history of {} snapshots",
            job.name, warning.count
        ),
        advice: warning.example.clone(),
    })
    .collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::fixture;
    use super::*;
    use holdfast_proto::snapshot::TaskWarning;

    fn messages(failures: u32, snapshots: u64) -> Vec<String> {
        let (state, mut live) = fixture::running();
        let own = live.jobs.get_mut(&fixture::JOB).unwrap();
        own.commit_failures = Some((failures, "403 Forbidden".to_owned()));
        own.tasks.values_mut().last().unwrap().report.warnings = vec![TaskWarning {
            message: LONG_HISTORY.to_owned(),
            count: snapshots,
            example: String::new(),
        }];
        let cluster_snapshot = ClusterSnapshot {
            state: &state,
            live: &live,
            now_ms: 10_500,
        };
        let job = &state.jobs[&fixture::JOB];
        let commit = failing_commit(cluster_snapshot, job).into_iter();
        let all = commit.chain(long_histories(cluster_snapshot, job));
        all.map(|warning| warning.message).collect()
    }

    #[test]
    fn a_failing_commit_and_a_long_history_are_reported_while_they_last() {
        assert!(messages(2, 0).is_empty());
        let found = messages(3, 600);
        assert_eq!(found.len(), 2);
        assert!(found[0].ends_with("has failed 3 times: 403 Forbidden"));
        assert!(found[1].ends_with("a history of 600 snapshots"));
    }
}
