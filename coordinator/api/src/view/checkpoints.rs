//! `/v1/jobs/:id/checkpoints`: counts, summary, latest and history of a job's checkpoints.
//!
//! All of it comes from the log, so it survives every change of the leader; only the checkpoint in flight is live.

use super::{ClusterSnapshot, precise};
use holdfast_common::config::{ConfigValue, OptionInfo, options};
use holdfast_common::layout;
use holdfast_coordinator::leader::independent::independent;
use holdfast_coordinator::live::PendingCheckpoint;
use holdfast_machine::operations::{Operation, OperationKind, OperationStatus};
use holdfast_machine::state::{Checkpoint, CheckpointDefect, CheckpointOutcome, Job};
use holdfast_rest::model::{
    CheckpointConfigInfo, CheckpointCounts, CheckpointInfo, CheckpointStatistics, CheckpointSummary,
    Externalization, LatestCheckpoints, RestoredCheckpoint, StatsSummary,
};
use std::time::Duration;

#[must_use]
pub fn checkpoints(cluster_snapshot: ClusterSnapshot<'_>, job: &Job) -> CheckpointStatistics {
    let stats = &job.checkpoint_stats;
    let pending = cluster_snapshot
        .live
        .jobs
        .get(&job.id)
        .and_then(|l| l.pending.as_ref());
    let pending = pending.filter(|p| !job.checkpoints.contains_key(&p.id) && !job.status.is_terminal());
    let in_progress = u64::from(pending.is_some());
    let mut history: Vec<CheckpointInfo> = pending
        .map(|p| in_flight(cluster_snapshot, p))
        .into_iter()
        .collect();
    history.extend(stats.history.iter().rev().map(|outcome| info(job, outcome)));
    let newest = |status: &str| history.iter().find(|c| c.status == status).cloned();
    CheckpointStatistics {
        counts: CheckpointCounts {
            restored: stats.restored,
            total: stats.completed + stats.failed + in_progress,
            in_progress,
            completed: stats.completed,
            failed: stats.failed,
        },
        summary: summary(job),
        latest: LatestCheckpoints {
            completed: match newest("COMPLETED").or_else(|| newest_in_catalogue(job)) {
                // Users restore this one, and the job goes on without a checkpoint that it could not commit.
                Some(c)
                    if (job.status.is_terminal() || c.discarded)
                        && c.damaged
                        && c.committed == Some(false) =>
                {
                    job.latest_restorable().map(|record| of_record(job, record))
                }
                completed => completed,
            },
            savepoint: job
                .operations
                .iter()
                .rev()
                .find_map(|operation| savepoint(job, operation)),
            failed: newest("FAILED"),
            restored: restored(job),
            independent: independent(job).map(|record| of_record(job, record)),
        },
        history,
    }
}

/// The newest completed one, when failures have pushed it out of the history.
fn newest_in_catalogue(job: &Job) -> Option<CheckpointInfo> {
    Some(of_record(job, job.checkpoints.values().next_back()?))
}

fn of_record(job: &Job, record: &Checkpoint) -> CheckpointInfo {
    let outcome = CheckpointOutcome {
        id: record.id,
        triggered_ms: record.triggered_ms,
        ended_ms: record.completed_ms,
        state_bytes: record.state_bytes,
        written_bytes: None,
        failure: None,
    };
    info(job, &outcome)
}

fn savepoint(job: &Job, operation: &Operation) -> Option<CheckpointInfo> {
    let (OperationKind::Savepoint { location, .. }, OperationStatus::Completed) =
        (&operation.request.kind, &operation.status)
    else {
        return None;
    };
    let outcome = CheckpointOutcome {
        ended_ms: operation.ended_ms?,
        ..operation.checkpoint.clone()?
    };
    Some(CheckpointInfo {
        is_savepoint: true,
        checkpoint_type: if operation.is_stop() {
            "SYNC_SAVEPOINT"
        } else {
            "SAVEPOINT"
        }
        .to_owned(),
        external_path: Some(location.clone()),
        discarded: false,
        ..info(job, &outcome)
    })
}

fn restored(job: &Job) -> Option<RestoredCheckpoint> {
    let attempt = job.attempt.as_ref()?;
    let id = attempt.restored?;
    let source = job
        .operations
        .iter()
        .find_map(|operation| match &operation.request.kind {
            OperationKind::Restore { location, .. } if operation.checkpoint.as_ref()?.id == id => {
                Some(location)
            }
            _ => None,
        });
    let own = job.checkpoints.get(&id).map(|c| &c.manifest_path);
    Some(RestoredCheckpoint {
        id: id.0,
        restore_timestamp: attempt.started_ms,
        is_savepoint: source.is_some_and(|url| layout::split_checkpoint_url(url).is_none()),
        external_path: source.or(own).cloned(),
    })
}

fn in_flight(cluster_snapshot: ClusterSnapshot<'_>, pending: &PendingCheckpoint) -> CheckpointInfo {
    CheckpointInfo {
        class_name: "in_progress".to_owned(),
        id: pending.id.0,
        status: "IN_PROGRESS".to_owned(),
        checkpoint_type: "CHECKPOINT".to_owned(),
        trigger_timestamp: pending.triggered_ms,
        latest_ack_timestamp: -1,
        end_to_end_duration: cluster_snapshot.now_ms.saturating_sub(pending.triggered_ms),
        num_subtasks: pending.expected,
        num_acknowledged_subtasks: pending.acked,
        phase: Some(pending.phase.to_owned()),
        ..CheckpointInfo::default()
    }
}

fn info(job: &Job, outcome: &CheckpointOutcome) -> CheckpointInfo {
    let record: Option<&Checkpoint> = job.checkpoints.get(&outcome.id);
    let is_lost = record.is_some_and(|r| r.defect() == Some(CheckpointDefect::LostTransaction));
    let completed = outcome.failure.is_none();
    let status = if completed { "COMPLETED" } else { "FAILED" };
    CheckpointInfo {
        class_name: status.to_lowercase(),
        id: outcome.id.0,
        status: status.to_owned(),
        checkpoint_type: "CHECKPOINT".to_owned(),
        trigger_timestamp: outcome.triggered_ms,
        latest_ack_timestamp: super::time_or_minus_one(Some(outcome.ended_ms)),
        state_size: outcome.state_bytes,
        checkpointed_size: outcome.written_bytes.unwrap_or(outcome.state_bytes),
        end_to_end_duration: outcome.ended_ms.saturating_sub(outcome.triggered_ms),
        failure_message: outcome.failure.clone(),
        failure_timestamp: outcome.failure.as_ref().map(|_| outcome.ended_ms),
        external_path: record.filter(|_| !is_lost).map(|r| r.manifest_path.clone()),
        discarded: is_lost || (completed && record.is_none_or(|r| r.is_retired())),
        committed: record.map(|r| r.is_committed()),
        damaged: record.is_some_and(|r| r.has_defect()),
        is_final: record.is_some_and(|r| r.is_final),
        attempt_id: record.map(|r| r.attempt.0),
        ..CheckpointInfo::default()
    }
}

fn summary(job: &Job) -> CheckpointSummary {
    let done = || {
        job.checkpoint_stats
            .history
            .iter()
            .filter(|c| c.failure.is_none())
    };
    let sizes = spread(done().map(|c| c.state_bytes).collect());
    CheckpointSummary {
        checkpointed_size: spread(done().map(|c| c.written_bytes.unwrap_or(c.state_bytes)).collect()),
        state_size: sizes,
        end_to_end_duration: spread(
            done()
                .map(|c| c.ended_ms.saturating_sub(c.triggered_ms))
                .collect(),
        ),
        alignment_buffered: StatsSummary::default(),
        processed_data: StatsSummary::default(),
        persisted_data: StatsSummary::default(),
    }
}

/// Nearest-rank quantiles.
pub(crate) fn spread(mut values: Vec<u64>) -> StatsSummary {
    values.sort_unstable();
    let (Some(min), Some(max)) = (values.first().copied(), values.last().copied()) else {
        return StatsSummary::default();
    };
    let quantile = |per_mille: usize| {
        let rank = (values.len() * per_mille).div_ceil(1000).max(1);
        values.get(rank - 1).map_or(0.0, |v| precise(*v))
    };
    StatsSummary {
        min,
        max,
        avg: values.iter().sum::<u64>() / values.len() as u64,
        p50: quantile(500),
        p90: quantile(900),
        p95: quantile(950),
        p99: quantile(990),
        p999: quantile(999),
    }
}

/// A job's setting, or the key's default, as text.
#[must_use]
pub fn setting(job: &Job, info: &OptionInfo) -> String {
    job.settings
        .get(info.key)
        .map(String::as_str)
        .or(info.default)
        .unwrap_or_default()
        .to_owned()
}

fn millis(job: &Job, info: &OptionInfo) -> u64 {
    let value = Duration::parse(&setting(job, info)).unwrap_or_default();
    holdfast_common::clock::millis(value)
}

fn number(job: &Job, info: &OptionInfo) -> u32 {
    u32::parse(&setting(job, info)).unwrap_or_default()
}

/// The settings that govern a job's checkpoints.
#[must_use]
pub fn config(job: &Job) -> CheckpointConfigInfo {
    let retention = setting(job, &options::CHECKPOINT_RETENTION.info);
    CheckpointConfigInfo {
        mode: setting(job, &options::CHECKPOINT_MODE.info).to_lowercase(),
        interval: millis(job, &options::CHECKPOINT_INTERVAL.info),
        timeout: millis(job, &options::CHECKPOINT_TIMEOUT.info),
        min_pause: millis(job, &options::CHECKPOINT_MIN_PAUSE.info),
        max_concurrent: 1,
        externalization: Externalization {
            enabled: true,
            delete_on_cancellation: retention != "RETAIN_ON_CANCELLATION",
        },
        state_backend: setting(job, &options::STATE_BACKEND.info),
        tolerable_failed_checkpoints: number(job, &options::CHECKPOINT_TOLERABLE.info),
        num_retained: number(job, &options::CHECKPOINT_RETAINED.info),
        checkpoint_storage: "FileSystemCheckpointStorage".to_owned(),
        unaligned_checkpoints: false,
        aligned_checkpoint_timeout: 0,
        state_changelog_enabled: false,
        changelog_periodic_materialization_interval: 0,
        checkpoints_after_tasks_finish: true,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::fixture;
    use super::*;
    use holdfast_common::CheckpointId;
    use holdfast_machine::state::{CheckpointDefect, CheckpointStatus};
    use std::sync::Arc;

    #[test]
    fn counts_latest_and_history() {
        let (state, mut live) = fixture::running();
        live.jobs.get_mut(&fixture::JOB).unwrap().pending = Some(PendingCheckpoint {
            id: CheckpointId(4),
            triggered_ms: 10_450,
            acked: 1,
            expected: 4,
            waiting_for: Vec::new(),
            phase: "Writing",
        });
        let cluster_snapshot = ClusterSnapshot {
            state: &state,
            live: &live,
            now_ms: 10_500,
        };
        let answer = checkpoints(cluster_snapshot, &state.jobs[&fixture::JOB]).of_subtasks(4);
        let json = serde_json::to_value(&answer).unwrap();
        let acked =
            |c: &serde_json::Value| (c["num_acknowledged_subtasks"].clone(), c["num_subtasks"].clone());
        assert_eq!(acked(&json["latest"]["completed"]), (4.into(), 4.into()));
        assert_eq!(acked(&json["latest"]["failed"]), (0.into(), 4.into()));
        assert_eq!(
            json["counts"],
            serde_json::json!({"restored":1,"total":4,"in_progress":1,"completed":2,"failed":1})
        );
        assert_eq!(json["history"][0]["status"], "IN_PROGRESS");
        assert_eq!(json["history"][0]["num_acknowledged_subtasks"], 1);
        assert_eq!(
            json["history"][1]["failure_message"],
            "snapshot storage is unavailable"
        );
        assert_eq!(json["latest"]["completed"]["id"], 2);
        assert_eq!(json["latest"]["completed"]["end_to_end_duration"], 40);
        assert_eq!(json["latest"]["completed"]["discarded"], false);
        assert_eq!(json["latest"]["completed"]["committed"], true);
        assert_eq!(json["latest"]["failed"]["id"], 3);
        assert_eq!(json["latest"]["restored"]["id"], 1);
        assert_eq!(json["latest"]["savepoint"], serde_json::Value::Null);
        // The first one is in the history but no longer in the catalogue.
        assert_eq!(json["history"][3]["discarded"], true);
        assert_eq!(answer.summary.state_size.max, 2_000);
        assert_eq!(answer.summary.end_to_end_duration.avg, 30);
    }

    #[test]
    fn the_newest_completed_one_is_found_behind_a_history_of_failures() {
        let (mut state, live) = fixture::running();
        let job = Arc::make_mut(state.jobs.get_mut(&fixture::JOB).unwrap());
        job.checkpoint_stats.history.retain(|c| c.failure.is_some());
        let cluster_snapshot = ClusterSnapshot {
            state: &state,
            live: &live,
            now_ms: 10_500,
        };
        let answer = checkpoints(cluster_snapshot, &state.jobs[&fixture::JOB]);
        assert_eq!(answer.latest.completed.unwrap().id, 2);
    }

    #[test]
    fn the_latest_checkpoint_of_an_ended_job_is_not_a_discarded_one() {
        let (mut state, live) = fixture::running();
        let job = Arc::make_mut(state.jobs.get_mut(&fixture::JOB).unwrap());
        job.status = holdfast_machine::state::JobStatus::Canceled;
        let discarded = job.checkpoints.values_mut().next().unwrap();
        let previous = Checkpoint {
            id: holdfast_common::CheckpointId(1),
            ..discarded.clone()
        };
        discarded.status = CheckpointStatus::Unusable {
            defect: CheckpointDefect::LostTransaction,
            is_committed: false,
        };
        job.checkpoints.insert(previous.id, previous);
        let cluster_snapshot = ClusterSnapshot {
            state: &state,
            live: &live,
            now_ms: 10_500,
        };
        let answer = checkpoints(cluster_snapshot, &state.jobs[&fixture::JOB]);
        assert_eq!(answer.latest.completed.unwrap().id, 1);
        let mut job = Job::clone(&state.jobs[&fixture::JOB]);
        job.status = holdfast_machine::state::JobStatus::Running;
        let answer = checkpoints(cluster_snapshot, &job);
        assert_eq!(answer.latest.completed.unwrap().id, 1);
        let mut lost = answer.history.iter().filter(|c| c.damaged);
        assert!(lost.all(|c| c.discarded && c.external_path.is_none()));
    }

    #[test]
    fn the_configuration_shows_defaults() {
        let (state, _) = fixture::running();
        let config = config(&state.jobs[&fixture::JOB]);
        assert_eq!((config.interval, config.timeout), (1_000, 600_000));
        assert_eq!(config.mode, "exactly_once");
        assert!(!config.externalization.delete_on_cancellation);
    }

    #[test]
    fn quantiles_are_nearest_rank() {
        let spread = spread((1..=100).collect());
        assert_eq!((spread.min, spread.max, spread.avg), (1, 100, 50));
        assert!((spread.p90 - 90.0).abs() < f64::EPSILON);
        assert!((spread.p999 - 100.0).abs() < f64::EPSILON);
    }
}
