//! The servers that a job's connectors retry or wait for. An outage explains the job's slow checkpoints and its backpressure.

use super::ClusterSnapshot;
use holdfast_machine::state::{Job, JobStatus};
use holdfast_proto::control::ServerOutage;
use holdfast_rest::model::{JobWarning, SERVER_UNAVAILABLE};
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// Servers that one warning names.
const SERVERS_SHOWN: usize = 3;

/// The longest outage of each server, those with an error first.
fn outages<'a>(cluster_snapshot: ClusterSnapshot<'a>, job: &Job) -> Vec<&'a ServerOutage> {
    let attempt = job.attempt.as_ref().filter(|attempt| !attempt.is_stopped);
    let is_active = !job.status.is_terminal() && job.status != JobStatus::Cancelling;
    let live = cluster_snapshot.live.jobs.get(&job.id);
    let live = live.filter(|live| is_active && attempt.is_some_and(|attempt| attempt.id == live.attempt));
    let mut outages: Vec<&ServerOutage> = live.into_iter().flat_map(|live| &live.outages).collect();
    outages.sort_by_key(|outage| (outage.error.is_empty(), Reverse(outage.lasted_ms)));
    let mut servers = BTreeSet::new();
    outages.retain(|outage| servers.insert(outage.server.clone()));
    outages.truncate(SERVERS_SHOWN);
    outages
}

/// Whether a server has returned an error, and is not merely slow.
pub(super) fn has_error(cluster_snapshot: ClusterSnapshot<'_>, job: &Job) -> bool {
    outages(cluster_snapshot, job)
        .iter()
        .any(|outage| !outage.error.is_empty())
}

/// The advice for a problem that an outage explains.
pub(super) fn as_cause(cluster_snapshot: ClusterSnapshot<'_>, job: &Job) -> Option<String> {
    let first = *outages(cluster_snapshot, job).first()?;
    Some(format!(
        "the job waits for {}, so check that server first",
        first.server
    ))
}

/// `Some` while a connector of the job waits for a server.
pub(super) fn warning(cluster_snapshot: ClusterSnapshot<'_>, job: &Job) -> Option<JobWarning> {
    let describe = |outage: &ServerOutage| {
        let seconds = outage.lasted_ms / 1000;
        match outage.error.as_str() {
            "" => format!("has had no answer from {} for {seconds} s", outage.server),
            error => format!("has retried {} for {seconds} s: {error}", outage.server),
        }
    };
    let clauses: Vec<String> = outages(cluster_snapshot, job).into_iter().map(describe).collect();
    (!clauses.is_empty()).then(|| JobWarning {
        kind: SERVER_UNAVAILABLE.to_owned(),
        message: format!("job '{}' {}", job.name, clauses.join("; it ")),
        advice: format!(
            "check that the server runs, is reachable from the workers, and is neither overloaded nor holding a lock; the job \
             continues once it answers. If it has moved, run `holdfast update {} FILE` with its new address",
            job.id
        ),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::cluster::{RaftView, cluster};
    use super::super::problems::{ConsensusHealth, problems};
    use super::super::{fixture, jobs};
    use super::*;
    use holdfast_common::{CheckpointId, VertexId};
    use holdfast_coordinator::live::PendingCheckpoint;
    use std::sync::Arc;

    fn outage(server: &str, error: &str, lasted_ms: u64) -> ServerOutage {
        ServerOutage {
            server: server.to_owned(),
            error: error.to_owned(),
            lasted_ms,
        }
    }

    #[test]
    fn an_outage_is_blamed_instead_of_snapshot_storage() {
        let (mut state, mut live) = fixture::running();
        let job = Arc::make_mut(state.jobs.get_mut(&fixture::JOB).unwrap());
        job.checkpoint_stats.consecutive_failures = 2;
        let reported = live.jobs.get_mut(&fixture::JOB).unwrap();
        reported.outages = vec![
            outage("cache:6379", "", 20_000),
            outage("db:5432", "connection closed", 6_000),
            outage("db:5432", "connection refused", 12_000),
        ];
        reported.pending = Some(PendingCheckpoint {
            id: CheckpointId(4),
            triggered_ms: 0,
            acked: 3,
            expected: 4,
            waiting_for: vec![(VertexId(1), 1)],
            phase: "Triggered",
        });
        let cluster_snapshot = ClusterSnapshot {
            state: &state,
            live: &live,
            now_ms: 10_500,
        };
        let warnings = jobs::details(cluster_snapshot, &state.jobs[&fixture::JOB], None).warnings;
        let [first, slow] = &warnings[..] else {
            panic!("{warnings:?}");
        };
        let expected =
            "has retried db:5432 for 12 s: connection refused; it has had no answer from cache:6379 for 20 s";
        assert!(first.message.ends_with(expected), "{}", first.message);
        assert!(slow.advice.contains("waits for db:5432"), "{}", slow.advice);

        let cluster = cluster(cluster_snapshot, RaftView::default(), "");
        let mut found = problems(cluster_snapshot, &cluster, &ConsensusHealth::default());
        found.retain(|problem| problem.jid.is_some());
        let kinds: Vec<_> = found
            .iter()
            .map(|problem| (problem.kind, problem.severity))
            .collect();
        assert_eq!(
            kinds,
            [(SERVER_UNAVAILABLE, "error"), ("checkpoints-fail", "error")]
        );
        assert!(
            found
                .iter()
                .all(|problem| !problem.advice.contains("snapshot storage")),
            "{found:?}"
        );
    }
}
