//! Has a worker open the tables of a job without writing anything. Only a worker has the job's secrets, mounts and network.

use crate::worker_requests::{POLL_INTERVAL, WORKER_WAIT, WorkerAbilities, WorkerRequests};
use holdfast_common::features::TABLE_CHECKS;
use holdfast_dataflow::table_check::{CHECK_DEADLINE, TableCheckReport};
use holdfast_proto::control::CheckTables;
use holdfast_proto::control::coordinator_message::Body;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// What a worker may take beyond [`CHECK_DEADLINE`], to plan the job and to reply.
const PLANNING_ALLOWANCE: Duration = Duration::from_secs(15);

fn unchecked(reason: String) -> TableCheckReport {
    TableCheckReport {
        unchecked: Some(reason),
        ..TableCheckReport::default()
    }
}

/// Asks one worker, and another if that one is lost. The report says why if none has checked the tables.
pub async fn check_tables(
    workers: &WorkerRequests,
    sql: &str,
    settings: &BTreeMap<String, String>,
) -> TableCheckReport {
    let started = Instant::now();
    let deadline = started + WORKER_WAIT + PLANNING_ALLOWANCE + CHECK_DEADLINE;
    let is_able = |worker: &WorkerAbilities| worker.feature_level >= TABLE_CHECKS;
    let request = |id| {
        Body::CheckTables(CheckTables {
            id,
            sql: sql.to_owned(),
            config: settings.clone(),
        })
    };
    let mut tried = BTreeSet::new();
    let mut lost = None;
    loop {
        let Some(mut pending) = workers.send(is_able, &mut tried, request) else {
            if started.elapsed() < WORKER_WAIT {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
            return unchecked(match lost {
                Some(worker) => format!("worker '{worker}' was lost during the check; try again"),
                None if workers.has_workers() => {
                    format!("no worker's version has feature level {TABLE_CHECKS}; upgrade the workers")
                }
                None => "no worker is registered".to_owned(),
            });
        };
        let worker = pending.worker.clone();
        match tokio::time::timeout_at(deadline, pending.reply()).await {
            Ok(Some(json)) => {
                let invalid =
                    |error| unchecked(format!("worker '{worker}' has sent an invalid report: {error}"));
                return serde_json::from_slice(&json).unwrap_or_else(invalid);
            }
            Ok(None) => lost = Some(worker),
            Err(_) => return unchecked(format!("the request to worker '{worker}' timed out; see its log")),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::worker_requests::RequestTarget;
    use holdfast_proto::control::CoordinatorMessage;
    use tokio::sync::mpsc;

    /// Checks with workers of these feature levels. Each replies, or else is lost when it is asked.
    async fn check_with(workers: &[(u32, bool)]) -> TableCheckReport {
        let requests = WorkerRequests::default();
        for (session, &(feature_level, replies)) in (1..).zip(workers) {
            let name = format!("w{session}");
            let abilities = WorkerAbilities {
                name: name.clone(),
                feature_level,
                ..WorkerAbilities::default()
            };
            let (stream, mut messages) = mpsc::channel(1);
            requests.attach(session, RequestTarget::new(abilities, stream.downgrade()));
            let requests = requests.clone();
            tokio::spawn(async move {
                let message: CoordinatorMessage = messages.recv().await.unwrap().unwrap();
                if let (Some(Body::CheckTables(asked)), true) = (message.body, replies) {
                    let report = TableCheckReport {
                        worker: Some(name),
                        ..TableCheckReport::default()
                    };
                    requests.answered(session, asked.id, serde_json::to_vec(&report).unwrap().into());
                }
                drop(stream);
            });
        }
        check_tables(&requests, "", &BTreeMap::new()).await
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_worker_that_knows_the_request_gets_it() {
        let old = (TABLE_CHECKS - 1, true);
        let report = check_with(&[old, (TABLE_CHECKS, false), (TABLE_CHECKS, true)]).await;
        assert_eq!((report.worker.as_deref(), report.unchecked), (Some("w3"), None));
        for (workers, reason) in [
            (&[][..], "no worker is registered"),
            (&[old][..], "upgrade the workers"),
            (&[(TABLE_CHECKS, false)][..], "worker 'w1' was lost"),
        ] {
            assert!(check_with(workers).await.unchecked.unwrap().contains(reason));
        }
    }
}
