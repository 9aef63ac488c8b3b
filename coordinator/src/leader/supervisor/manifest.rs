//! What an acknowledged checkpoint leaves behind: its manifest in snapshot storage, and its entry in the log.

use super::{Ctx, JobEvent, Purpose, cleanup};
use crate::leader::error::ManifestWriteError;
use crate::leader::independent;
use crate::leader::input::Effect;
use crate::leader::tracker::InFlight;
use holdfast_common::features::{FEATURE_LEVEL, manifest_version};
use holdfast_common::limits::COMMITTABLES_JOB_BYTES_MAX;
use holdfast_common::{VertexId, assert_invariant, keygroup, keys, layout};
use holdfast_machine::command::{CheckpointDetails, Command};
use holdfast_machine::state::{Checkpoint, CheckpointStatus};
use holdfast_proto::snapshot::{Committable, Manifest, SinkCommittables, SubtaskPart, VertexState};
use prost::Message;
use std::collections::BTreeMap;

/// Has the manifest of the checkpoint in flight written.
pub(super) fn write_manifest(ctx: &mut Ctx<'_>) -> Result<(), ManifestWriteError> {
    let job = ctx.job;
    let description = match ctx.shared.tracker.in_flight() {
        Some(c) => ctx.shared.plans.encoded_description(job, c.attempt),
        None => Default::default(),
    };
    let Some((c, shape)) = ctx.shared.tracker.in_flight().zip(ctx.shared.plans.shape()) else {
        return Ok(());
    };
    assert_invariant!(
        c.acks.keys().eq(&c.expected),
        "every task has acknowledged checkpoint {}",
        c.id
    );
    let sinks = merge_sinks(c);
    let bytes: usize = sinks.iter().map(Message::encoded_len).sum();
    if bytes > COMMITTABLES_JOB_BYTES_MAX {
        return Err(ManifestWriteError::CommittablesTooLarge { bytes });
    }
    let vertices = shape.vertices.iter().map(|vertex| VertexState {
        vertex: vertex.id.0,
        operator_uids: vertex.operators.iter().map(|o| o.uid.clone()).collect(),
        parallelism: vertex.parallelism,
        first_slot: vertex.first_slot,
        parts: parts_of(c, vertex.id),
        state_signatures: vertex.state_signatures(),
    });
    // After a rollback, the previous release must refuse state that it would continue with wrong results.
    let level = match ctx.shared.plans.retracts_corrected_values() {
        true => FEATURE_LEVEL,
        false => ctx.state.feature_level,
    };
    let manifest = Manifest {
        cluster_id: ctx.cluster.to_bytes().to_vec().into(),
        job_id: ctx.job_id(),
        checkpoint: c.id.0,
        attempt: c.attempt.0,
        leader_epoch: ctx.epoch.0,
        triggered_ms: c.triggered_ms,
        max_parallelism: shape.max_parallelism,
        key_codec_version: keys::KEY_CODEC_VERSION,
        hash_id: keygroup::HASH_ID.to_owned(),
        plan_fingerprint: shape.fingerprint.clone(),
        engine_version: manifest_version(level).to_owned(),
        vertices: vertices.collect(),
        sinks: sinks.clone(),
        r#final: c.ends_input,
        is_preliminary: c.ends_input && !c.is_final,
        holds_changes: c.acks.values().any(|ack| ack.holds_changes),
        row_totals: c.acks.values().map(|ack| ack.row_totals).sum(),
        description: match c.omits_state {
            true => shape.description_in(job).without_keyed_state().encode().into(),
            false => description,
        },
        savepoint: None,
        has_copy: shape.needs_newest_positions,
        log_position: ctx.state.position(),
    };
    let write = Effect::WriteManifest {
        job: job.id,
        checkpoint: c.id,
        path: layout::manifest(ctx.cluster, job.id, c.id, c.attempt),
        manifest: Box::new(manifest),
        record: ctx.shared.record.update(ctx),
    };
    let begun = JobEvent::ManifestBegun(c.id, sinks);
    ctx.out.push(write);
    ctx.emit(begun);
    Ok(())
}

/// Proposes the entry that completes the checkpoint in flight, whose manifest has this digest.
pub(super) fn propose_complete(ctx: &mut Ctx<'_>, sha256: [u8; 32]) {
    let job = ctx.job;
    let Some(c) = ctx.shared.tracker.in_flight() else {
        return;
    };
    let shape = ctx.shared.plans.shape();
    let mut sinks = c.acks.values().flat_map(|ack| &ack.committables);
    let has_output = sinks.any(|sink| !sink.committables.is_empty());
    let has_offsets = shape.is_some_and(|shape| shape.commits_offsets);
    let has_markers = !job.output_directories.is_empty();
    let needs_commit = has_output || (c.is_final && (has_offsets || has_markers));
    let vertices = shape.into_iter().flat_map(|shape| &shape.vertices);
    let parts: Vec<SubtaskPart> = vertices.flat_map(|vertex| parts_of(c, vertex.id)).collect();
    let sharing = Some(independent::sharing(job, c.id, &parts, ctx.now.wall_ms));
    let checkpoint = Checkpoint {
        id: c.id,
        attempt: c.attempt,
        manifest_path: layout::manifest(ctx.cluster, job.id, c.id, c.attempt),
        manifest_sha256: sha256,
        state_bytes: c.acks.values().map(|ack| ack.state_bytes).sum(),
        triggered_ms: c.triggered_ms,
        completed_ms: ctx.now.wall_ms,
        needs_commit,
        status: CheckpointStatus::initial(needs_commit),
        is_final: c.is_final,
        sharing,
    };
    let operation = ctx.shared.operations.served_by(job, c.id);
    let details = CheckpointDetails {
        operation: operation
            .filter(|_| !c.is_preliminary)
            .map(|o| o.request.id.clone()),
        written_bytes: Some(written_bytes(c)),
        ..cleanup::retention_with(ctx, &checkpoint)
    };
    let purpose = Purpose::Complete(c.id);
    let command = Command::CompleteCheckpoint {
        epoch: ctx.epoch,
        job: job.id,
        attempt: c.attempt,
        checkpoint,
        details,
    };
    ctx.propose(purpose, command);
}

/// The bytes of the objects that a checkpoint does not share with earlier ones.
fn written_bytes(c: &InFlight) -> u64 {
    let objects = c.acks.values().flat_map(|ack| {
        let keyed = ack.keyed.iter().filter_map(|keyed| keyed.object.as_ref());
        keyed
            .filter(|object| layout::writer_of(&object.path) == Some(c.id))
            .chain(&ack.part)
    });
    objects.map(|object| object.size).sum()
}

fn parts_of(c: &InFlight, vertex: VertexId) -> Vec<SubtaskPart> {
    c.acks
        .iter()
        .filter(|((v, _), _)| *v == vertex)
        .filter_map(|((_, subtask), ack)| {
            Some(SubtaskPart {
                subtask: *subtask,
                part: Some(ack.part.clone()?),
                keyed: ack.keyed.clone(),
            })
        })
        .collect()
}

/// Committables of all subtasks by sink; sinks with nothing to commit are left out.
fn merge_sinks(c: &InFlight) -> Vec<SinkCommittables> {
    let mut by_uid: BTreeMap<&str, Vec<Committable>> = BTreeMap::new();
    for sink in c.acks.values().flat_map(|ack| &ack.committables) {
        by_uid
            .entry(&sink.uid)
            .or_default()
            .extend(sink.committables.iter().cloned());
    }
    by_uid
        .into_iter()
        .filter(|(_, committables)| !committables.is_empty())
        .map(|(uid, committables)| SinkCommittables {
            uid: uid.to_owned(),
            committables,
        })
        .collect()
}
