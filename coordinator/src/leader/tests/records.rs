//! Job records: what waits for them, and what does not.

use super::harness::{JOB, LeaderHarness};
use crate::leader::ports::Snapshots;
use crate::recovery::{records, takeover};
use holdfast_common::{ClusterId, JobId, generation, layout};
use holdfast_machine::recovery::JobRecord;
use holdfast_machine::state::JobStatus;
use holdfast_storage::{SnapshotStore, StorageError};

fn running() -> LeaderHarness {
    let mut harness = LeaderHarness::new(3, 1, 2, 7);
    harness.lead();
    harness.submit(2, &[("execution.checkpointing.interval", "1 s")]);
    harness.until(10_000, "a checkpoint", |w| {
        w.job().latest_restorable().is_some_and(|c| c.committed)
    });
    harness
}

fn kill_busy_worker(harness: &mut LeaderHarness) {
    let busy = harness
        .workers
        .iter()
        .position(|worker| worker.alive && !worker.attempts.is_empty());
    harness.kill(busy.unwrap());
}

#[test]
fn a_restart_from_the_last_manifest_does_not_wait_for_storage() {
    let mut harness = running();
    let first = harness.attempt();
    harness.storage_up = false;
    kill_busy_worker(&mut harness);
    harness.until(10_000, "the next attempt", |w| {
        w.attempt() != first && w.status() == JobStatus::Running
    });
    let recorded = |w: &LeaderHarness| {
        w.records
            .last()
            .unwrap()
            .job
            .attempt
            .as_ref()
            .map(|attempt| attempt.id.0)
    };
    assert_eq!(recorded(&harness), first);
    harness.storage_up = true;
    harness.until(10_000, "its record", |w| recorded(w) == w.attempt());
}

#[test]
fn output_of_a_manifest_that_recovery_would_take_is_kept_until_the_record_is_stored() {
    let mut harness = running();
    // The manifest is stored, and its leader dies before the log has it.
    harness.storage_slow = true;
    let manifests = harness.manifests.len();
    harness.until(10_000, "a manifest", |w| w.manifests.len() > manifests);
    harness.storage_slow = false;
    harness.storage_up = false;
    harness.depose();
    kill_busy_worker(&mut harness);
    harness.lead();
    harness.advance(20_000);
    assert!(harness.recovered.is_empty() && harness.status() == JobStatus::Restarting);
    let reason = &harness.job().exceptions.back().unwrap().message;
    assert!(reason.contains("no route to storage"), "{reason}");
    assert!(harness.job().failure_times_ms.is_empty());
    harness.storage_up = true;
    harness.until(10_000, "the next attempt", |w| w.status() == JobStatus::Running);
    assert!(!harness.recovered.is_empty());
}

#[tokio::test]
async fn records_are_collected_until_the_cluster_is_taken_over() {
    let config = holdfast_common::config::Configuration::new();
    let store = SnapshotStore::open("memory://records-are-collected", &config).unwrap();
    let (cluster, mut state) = (ClusterId(1), running().state);
    let template = JobRecord::new(&state, &state.jobs[&JOB]);
    state.takeover = Some(holdfast_machine::recovery::Takeover {
        generation: 1,
        founded_as: ClusterId(2),
    });
    let own = |index| generation::number(1, index);
    let write = async |job, position| {
        let mut record = JobRecord {
            position,
            ..template.clone()
        };
        record.job.id = job;
        records::write(&store, cluster, &record).await
    };
    let (forgotten, awaits_script, just_submitted) = (JobId(1), JobId(2), JobId(3));
    let kept = [
        (awaits_script, 5),
        (just_submitted, state.position() + 1),
        (JOB, own(2)),
    ];
    for (job, position) in [(JOB, 5), (JOB, own(1)), (forgotten, 5), (forgotten, own(1))]
        .into_iter()
        .chain(kept)
    {
        write(job, position).await.unwrap();
    }
    let listed = async || {
        Snapshots::list(&store, &layout::records_prefix(cluster))
            .await
            .unwrap()
    };
    records::collect(&store, cluster, &state).await.unwrap();
    assert_eq!(
        listed().await,
        kept.map(|(job, position)| layout::record(cluster, job, position))
    );

    for (successor, generation) in [(2, 1), (2, 1), (3, 2)] {
        assert_eq!(
            takeover::claim(&store, cluster, ClusterId(successor)).await,
            Ok(generation)
        );
    }
    assert!(matches!(write(JOB, own(3)).await, Err(StorageError::Conflict(_))));
    assert!(records::collect(&store, cluster, &state).await.is_err());
    assert_eq!(listed().await.len(), kept.len() + 1);
}
