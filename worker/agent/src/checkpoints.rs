//! The asynchronous phase of a checkpoint: runs the sinks' prepare jobs, uploads the state, and acknowledges or declines.

use crate::job_faults::{is_of_connector_disk, is_of_state_disk};
use crate::services::WorkerServices;
use crate::snapshots::write::{SnapshotOwner, SnapshotWriter, UploadError};
use holdfast_common::ClusterId;
use holdfast_common::clock::{millis, millis_or};
use holdfast_common::inject::{self, points};
use holdfast_common::limits::COMMITTABLES_TASK_BYTES_MAX;
use holdfast_dataflow::connector::{Committable, ConnectorError, ConnectorErrorKind, PrepareJob};
use holdfast_proto::control::worker_message::Body;
use holdfast_proto::control::{Ack, Declined};
use holdfast_proto::snapshot::{self, SinkCommittables};
use holdfast_runtime::hung_calls::{self, CallKind, JobCall};
use holdfast_worker::engine::CapturedState;
use prost::Message;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Deadline of what a sink does to make its output durable; then its task fails, since the output would be lost.
pub(super) const PREPARE_DEADLINE: Duration = Duration::from_secs(600);

pub struct PendingSnapshot {
    pub origin: SnapshotOwner,
    pub state: CapturedState,
    /// What sinks have yet to do, by uid.
    pub prepares: Vec<(String, PrepareJob)>,
    /// What sinks prepared for checkpoints that never completed, by uid.
    pub pending: Vec<(String, Vec<Committable>)>,
    /// Microseconds that the task was paused.
    pub sync_us: u32,
    /// Milliseconds from the first barrier to the last.
    pub alignment_ms: u32,
    /// A moment after the leader has triggered the checkpoint. Deadlines count from it, so that the leader can count them from
    /// its trigger: that needs no common clock, and holds however late the acknowledgement arrives.
    pub triggered: std::time::Instant,
}

/// Makes it durable. Returns an acknowledgement or a decline. Once its checkpoint or its attempt is `over` no upload goes on.
pub async fn make_durable(
    services: Arc<WorkerServices>,
    writer: Arc<SnapshotWriter>,
    cluster: ClusterId,
    captured: PendingSnapshot,
    over: CancellationToken,
) -> Body {
    let begun = Instant::now();
    let engine = &services.engine;
    let origin = captured.origin;
    let (job, attempt, vertex, subtask) = (origin.job, origin.attempt, origin.vertex, origin.subtask);
    let fail = |text: String| {
        engine.fail_task(job, attempt, vertex, subtask, text.clone());
        declined(origin, text, false)
    };
    let records_in = Some(captured.state.row_counts.records_in);
    let row_totals = Some(captured.state.row_counts.job_rows);
    let holds_changes = captured.state.row_counts.held_changes > 0;
    let mut sinks: BTreeMap<String, Vec<Committable>> = captured.pending.into_iter().collect();
    let is_retrying_row = || engine.is_retrying_row(job, attempt, vertex, subtask);
    let call = JobCall {
        job,
        attempt,
        kind: CallKind::Checkpoint,
    };
    // Other sinks wait for servers, which is backpressure.
    let watch_local = |(uid, prepare): (String, PrepareJob)| -> (String, PrepareJob) {
        match services.directories.has_sink(job, attempt, &uid) {
            true => (uid, Box::new(move || hung_calls::watched(call, prepare))),
            false => (
                uid,
                Box::new(move || holdfast_runtime::servers::on_behalf_of(call, prepare)),
            ),
        }
    };
    let prepares = captured.prepares.into_iter().map(watch_local).collect();
    let prepared = prepare_all(prepares, is_retrying_row, |uid, committables| {
        let copy = committables.clone();
        engine.prepared(job, attempt, origin.checkpoint, vertex, subtask, &uid, copy);
        sinks.entry(uid).or_default().extend(committables);
    });
    match prepared.await {
        Ok(None) => {}
        Ok(Some(reason)) => {
            // The output is often in the same store, and little state would not show that this worker has lost it.
            if reason.kind == ConnectorErrorKind::Postponed {
                services.suspicions.suspect_storage();
            }
            let text = format!("a sink deferred its output to the next checkpoint: {reason}");
            return declined(origin, text, reason.kind == ConnectorErrorKind::Replaying);
        }
        Err(error) => {
            if is_of_connector_disk(&error) {
                services.job_faults.disk_failed(job, attempt, &error);
            }
            return fail(format!("a sink could not finish its output: {error}"));
        }
    }
    let commit_within_ms = commit_within_ms(sinks.values().flatten(), captured.triggered);
    let committables: Vec<SinkCommittables> = sinks.into_iter().map(to_record).collect();
    if let Err(error) = check_size(&committables) {
        return fail(error.to_string());
    }
    let upload = writer.write(&services.store, cluster, origin, captured.state, &over);
    let uploaded = services
        .suspicions
        .watch_storage(upload, |result| matches!(result, Err(UploadError::Storage(_))))
        .await;
    match &uploaded {
        Err(UploadError::State(error)) if is_of_state_disk(error) => {
            services.job_faults.disk_failed(job, attempt, error);
        }
        Err(UploadError::Storage(error)) => services.job_faults.upload_failed(job, attempt, error),
        Err(_) => {}
        Ok(_) => services.suspicions.check_idle_storage(&services.store, cluster),
    }
    let acknowledged = uploaded.and_then(|written| {
        inject::point(points::WORKER_UPLOAD_AFTER).map_err(UploadError::Injected)?;
        Ok(written)
    });
    let written = match acknowledged {
        Ok(written) => written,
        Err(error) => return declined(origin, error.to_string(), false),
    };
    for error in &written.damage {
        engine.report_repaired(job, attempt, vertex, subtask, error.clone());
    }
    let bytes = written.bytes();
    tracing::debug!(
        checkpoint = origin.checkpoint.0,
        vertex = origin.vertex.0,
        subtask = origin.subtask,
        bytes,
        sync_us = captured.sync_us,
        "state is durable"
    );
    Body::Ack(Ack {
        job_id: origin.job.to_bytes().to_vec().into(),
        attempt: origin.attempt.0,
        checkpoint: origin.checkpoint.0,
        vertex: origin.vertex.0,
        subtask: origin.subtask,
        state_bytes: bytes,
        part: written.part,
        keyed: written.keyed,
        committables,
        sync_us: captured.sync_us,
        async_ms: millis_or(begun.elapsed(), u32::MAX),
        alignment_ms: captured.alignment_ms,
        records_in,
        holds_changes,
        row_totals,
        commit_within_ms,
    })
}

/// The time from `triggered` to the earliest deadline, if a committable has one.
fn commit_within_ms<'a>(
    committables: impl Iterator<Item = &'a Committable>,
    triggered: std::time::Instant,
) -> Option<u64> {
    let deadline = committables
        .filter_map(|committable| committable.deadline)
        .min()?;
    Some(millis(deadline.saturating_duration_since(triggered)))
}

/// A task's pending committables do not fit its acknowledgement.
#[derive(Debug, thiserror::Error)]
#[error(
    "{count} committables of {bytes} bytes are waiting for a checkpoint to complete, more than the \
     {COMMITTABLES_TASK_BYTES_MAX} bytes that one task may have: too many checkpoints have failed since the last complete one, \
     or a sink has written too many files for one checkpoint"
)]
struct TooManyCommittables {
    count: usize,
    bytes: usize,
}

/// What waits for a checkpoint to complete must fit the message that names it.
fn check_size(sinks: &[SinkCommittables]) -> Result<(), TooManyCommittables> {
    let bytes: usize = sinks.iter().map(Message::encoded_len).sum();
    if bytes <= COMMITTABLES_TASK_BYTES_MAX {
        return Ok(());
    }
    let count: usize = sinks.iter().map(|s| s.committables.len()).sum();
    Err(TooManyCommittables { count, bytes })
}

fn injected(error: std::io::Error) -> ConnectorError {
    ConnectorError::io(error.to_string()).caused_by(error)
}

/// Runs the sinks' prepare jobs and reports each result. Returns a reason if some output is deferred to the next checkpoint;
/// the other jobs still run, since their output would be lost otherwise.
async fn prepare_all(
    prepares: Vec<(String, PrepareJob)>,
    is_retrying_row: impl Fn() -> bool,
    mut report: impl FnMut(String, Vec<Committable>),
) -> Result<Option<ConnectorError>, ConnectorError> {
    let mut waits = None;
    for (uid, prepare) in prepares {
        match run_prepare(prepare, &is_retrying_row).await {
            Ok(committables) => report(uid, committables),
            Err(reason)
                if matches!(
                    reason.kind,
                    ConnectorErrorKind::Postponed | ConnectorErrorKind::Replaying
                ) =>
            {
                report(uid, Vec::new());
                waits = Some(reason);
            }
            Err(error) => return Err(error),
        }
    }
    Ok(waits)
}

/// The deadline does not apply while the sink holds a rejected row: a restart would write the rows before it again.
async fn run_prepare(
    prepare: PrepareJob,
    is_retrying_row: &impl Fn() -> bool,
) -> Result<Vec<Committable>, ConnectorError> {
    let job = move || {
        inject::point(points::WORKER_PREPARE_BEFORE).map_err(injected)?;
        let prepared = prepare()?;
        inject::point(points::WORKER_PREPARE_AFTER).map_err(injected)?;
        Ok::<_, ConnectorError>(prepared)
    };
    let mut running = std::pin::pin!(holdfast_runtime::blocking(job));
    let outcome = loop {
        let outcome = tokio::time::timeout(PREPARE_DEADLINE, &mut running).await;
        if outcome.is_ok() || !is_retrying_row() {
            break outcome;
        }
    };
    match outcome {
        Ok(Ok(result)) => result,
        Ok(Err(panic)) => Err(ConnectorError::io(format!("it panicked: {panic}"))),
        Err(_) => Err(ConnectorError::io(format!(
            "it timed out after {} s",
            PREPARE_DEADLINE.as_secs()
        ))),
    }
}

/// A refusal to take part in a checkpoint.
#[must_use]
pub fn declined(origin: SnapshotOwner, reason: String, busy: bool) -> Body {
    Body::Declined(Declined {
        job_id: origin.job.to_bytes().to_vec().into(),
        attempt: origin.attempt.0,
        checkpoint: origin.checkpoint.0,
        vertex: origin.vertex.0,
        subtask: origin.subtask,
        reason,
        busy,
    })
}

fn to_record((uid, committables): (String, Vec<Committable>)) -> SinkCommittables {
    SinkCommittables {
        uid,
        committables: committables
            .into_iter()
            .map(|c| snapshot::Committable {
                checkpoint: c.checkpoint.0,
                subtask: c.subtask,
                data: c.data.into(),
            })
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use holdfast_common::CheckpointId;

    #[test]
    fn output_that_no_acknowledgement_could_name_is_refused_with_its_size() {
        let waiting = |count: usize| {
            let committable = Committable {
                checkpoint: CheckpointId(1),
                subtask: 0,
                deadline: None,
                data: vec![1; 1024],
            };
            [to_record(("sink".to_owned(), vec![committable; count]))]
        };
        check_size(&waiting(1000)).unwrap();
        let refused = check_size(&waiting(9000)).unwrap_err().to_string();
        assert!(refused.contains("9000 committables"), "{refused}");
    }

    #[test]
    fn the_earliest_deadline_counts_from_the_trigger() {
        let began = std::time::Instant::now();
        let at = |seconds| began + Duration::from_secs(seconds);
        let within_ms = |deadlines: &[Option<u64>]| {
            let committable = |seconds: &Option<u64>| Committable {
                checkpoint: CheckpointId(1),
                subtask: 0,
                deadline: seconds.map(at),
                data: Vec::new(),
            };
            let committables: Vec<Committable> = deadlines.iter().map(committable).collect();
            commit_within_ms(committables.iter(), at(10))
        };
        assert_eq!(within_ms(&[None]), None);
        assert_eq!(within_ms(&[Some(30), None, Some(12)]), Some(2_000));
        assert_eq!(within_ms(&[Some(30), Some(5)]), Some(0));
    }

    #[tokio::test]
    async fn output_that_waits_for_an_object_store_fails_only_the_checkpoint() {
        let committable = Committable {
            checkpoint: CheckpointId(1),
            subtask: 0,
            deadline: None,
            data: Vec::new(),
        };
        let late: PrepareJob = Box::new(|| Err(ConnectorError::postponed("no answer".to_owned())));
        let fine: PrepareJob = Box::new(move || Ok(vec![committable]));
        let mut reported = Vec::new();
        let prepares = vec![("a".to_owned(), late), ("b".to_owned(), fine)];
        let waits = prepare_all(
            prepares,
            || false,
            |uid, committables| reported.push((uid, committables.len())),
        )
        .await;
        assert!(waits.unwrap().unwrap().message.contains("no answer"));
        assert_eq!(reported, [("a".to_owned(), 0), ("b".to_owned(), 1)]);
    }
}
