//! Copies a checkpoint out into a savepoint, and a savepoint in as a job's first checkpoint. Every object's checksum is compared
//! on the way, and the manifest is written last. Both can be repeated, also by another process.

use super::{SAVEPOINT_VERSION, Savepoint, SavepointError, open_store, read_part};
use crate::{SnapshotStore, StorageError, manifest_encode, manifest_sha256};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use holdfast_common::inject::{self, points};
use holdfast_common::{AttemptId, CheckpointId, ClusterId, JobId, VertexId, layout};
use holdfast_proto::snapshot::{
    self, KeyedObject, Manifest, ObjectRef, SinkCommittables, SubtaskPart, VertexState,
};
use prost::Message;
use std::collections::BTreeMap;

/// Objects on their way at the same time, each of 8 MB at most as a rule.
const OBJECTS_AT_ONCE: usize = 4;
/// The name of the object that tests a directory.
const PROBE: &str = "_probe";

fn crash_point(name: &'static str) -> Result<(), SavepointError> {
    inject::point(name).map_err(|error| SavepointError::Unavailable(error.to_string()))
}

struct Copier<'a> {
    from: &'a SnapshotStore,
    to: &'a SnapshotStore,
    /// What the copies' paths begin with.
    prefix: &'a str,
    /// By its old path, each keyed object with its new one.
    keyed: BTreeMap<String, (ObjectRef, String)>,
}

impl Copier<'_> {
    fn part_path(&self, vertex: u32, subtask: u32) -> String {
        format!("{}{}", self.prefix, layout::part_name(VertexId(vertex), subtask))
    }

    fn rename(&self, objects: &mut [KeyedObject]) {
        for object in objects.iter_mut().filter_map(|keyed| keyed.object.as_mut()) {
            if let Some((_, path)) = self.keyed.get(&object.path) {
                object.path.clone_from(path);
            }
        }
    }

    async fn put(&self, path: &str, body: Bytes) -> Result<ObjectRef, SavepointError> {
        let stored = self.to.put_new(path, body).await;
        let stored = stored.map_err(|error| SavepointError::from_storage(self.to.url(), error))?;
        crash_point(points::LEADER_SAVEPOINT_OBJECT)?;
        Ok(stored)
    }

    async fn copy_keyed(&self, object: &ObjectRef, path: &str) -> Result<(), SavepointError> {
        let body = self.from.get(object).await;
        let body = body.map_err(|error| SavepointError::from_storage(self.from.url(), error))?;
        self.put(path, body).await.map(drop)
    }

    /// A part lists its keyed objects by their paths, so it is rewritten. The copy of an inline part is an object too.
    async fn copy_part(&self, vertex: u32, part: &mut SubtaskPart) -> Result<(), SavepointError> {
        let Some(object) = &part.part else { return Ok(()) };
        let state = read_part(self.from, object).await;
        let mut state = state.map_err(|error| SavepointError::from_storage(self.from.url(), error))?;
        for operator in &mut state.operators {
            self.rename(&mut operator.objects);
        }
        self.rename(&mut part.keyed);
        let path = self.part_path(vertex, part.subtask);
        part.part = Some(self.put(&path, state.encode_to_vec().into()).await?);
        Ok(())
    }
}

/// Copies the objects of some vertices, and gives these the new paths.
async fn copy_objects(
    (from, to): (&SnapshotStore, &SnapshotStore),
    vertices: &mut [VertexState],
    prefix: &str,
) -> Result<(), SavepointError> {
    let mut copier = Copier {
        from,
        to,
        prefix,
        keyed: BTreeMap::new(),
    };
    for vertex in &*vertices {
        for part in &vertex.parts {
            let part_path = copier.part_path(vertex.vertex, part.subtask);
            for (number, object) in part
                .keyed
                .iter()
                .filter_map(|keyed| keyed.object.as_ref())
                .enumerate()
            {
                let renamed = || (object.clone(), layout::keyed(&part_path, number));
                copier.keyed.entry(object.path.clone()).or_insert_with(renamed);
            }
        }
    }
    let copies: Vec<_> = copier
        .keyed
        .values()
        .map(|(object, path)| copier.copy_keyed(object, path))
        .collect();
    stream::iter(copies)
        .buffer_unordered(OBJECTS_AT_ONCE)
        .try_collect::<()>()
        .await?;
    let mut copies = Vec::new();
    for vertex in vertices {
        for part in &mut vertex.parts {
            copies.push(copier.copy_part(vertex.vertex, part));
        }
    }
    stream::iter(copies)
        .buffer_unordered(OBJECTS_AT_ONCE)
        .try_collect::<()>()
        .await
}

/// Writes a manifest whose objects are copied. The answer is its digest.
async fn write_manifest(
    to: &SnapshotStore,
    manifest: &Manifest,
    manifest_path: &str,
) -> Result<[u8; 32], SavepointError> {
    crash_point(points::LEADER_SAVEPOINT_METADATA)?;
    let body = manifest_encode(manifest);
    let sha256 = manifest_sha256(&body);
    let stored = to.put_new(manifest_path, body).await;
    stored.map_err(|error| SavepointError::from_storage(to.url(), error))?;
    Ok(sha256)
}

/// Copies an artifact of snapshot storage into a savepoint.
async fn copy_artifact(
    from: &SnapshotStore,
    to: &SnapshotStore,
    path: &str,
) -> Result<ObjectRef, SavepointError> {
    let cluster = path
        .split('/')
        .next()
        .and_then(|cluster| cluster.parse::<ClusterId>().ok());
    let Some((cluster, (sha256, _))) = cluster.zip(layout::parse_artifact(path)) else {
        return Err(SavepointError::Refused(format!("'{path}' is not an artifact")));
    };
    let body = from.get_artifact(cluster, sha256).await.map_err(|error| match error {
        StorageError::NotFound(_) | StorageError::Damaged { .. } => SavepointError::Refused(format!(
            "cannot copy a file of the job's functions: {error}; `holdfast explain` of the job's script uploads it again"
        )),
        error => SavepointError::from_storage(from.url(), error),
    })?;
    let stored = to.put_verified(&layout::savepoint_artifact(sha256), body).await;
    stored.map_err(|error| SavepointError::from_storage(to.url(), error))
}

/// Writes a committed checkpoint of snapshot storage as a savepoint at `url`. The artifacts of `about` need only their paths in
/// snapshot storage, and are copied too.
///
/// # Errors
/// If the checkpoint is corrupt, or a store refuses.
pub async fn export(
    store: &SnapshotStore,
    checkpoint: &Manifest,
    mut about: snapshot::Savepoint,
    url: &str,
) -> Result<(), SavepointError> {
    let target = open_store(url, &store.settings, true).await?;
    // An earlier leader has finished it, perhaps with other settings than the job has after a rescale.
    if Savepoint::open(url, &store.settings)
        .await
        .is_ok_and(|found| found.manifest.checkpoint == checkpoint.checkpoint)
    {
        return Ok(());
    }
    target.make_private(layout::SAVEPOINT_METADATA).await;
    for artifact in &mut about.artifacts {
        *artifact = copy_artifact(store, &target, &artifact.path).await?;
    }
    let mut manifest = Manifest {
        sinks: Vec::new(),
        has_copy: false,
        savepoint: Some(snapshot::Savepoint {
            version: SAVEPOINT_VERSION,
            ..about
        }),
        ..checkpoint.clone()
    };
    copy_objects((store, &target), &mut manifest.vertices, "").await?;
    write_manifest(&target, &manifest, layout::SAVEPOINT_METADATA)
        .await
        .map(drop)
}

/// Copies a savepoint into snapshot storage as a checkpoint of attempt 0 of a new job, with these committables. It keeps its
/// number, since runs are ordered by the numbers of their checkpoints. `imported` are further vertices, from
/// [`import_operator`]. The answer is the new manifest and its digest.
///
/// # Errors
/// If the savepoint is corrupt, or a store refuses.
pub async fn import(
    savepoint: &Savepoint,
    store: &SnapshotStore,
    (cluster, job): (ClusterId, JobId),
    sinks: Vec<SinkCommittables>,
    imported: Vec<VertexState>,
) -> Result<(Manifest, [u8; 32]), SavepointError> {
    let mut manifest = Manifest {
        cluster_id: cluster.to_bytes().to_vec().into(),
        job_id: job.to_bytes().to_vec().into(),
        attempt: 0,
        leader_epoch: 0,
        sinks,
        savepoint: None,
        // The new job counts its own rows.
        row_totals: None,
        ..savepoint.manifest.clone()
    };
    let id = CheckpointId(manifest.checkpoint);
    let prefix = import_prefix((cluster, job), id);
    let manifest_path = layout::manifest(cluster, job, id, AttemptId(0));
    copy_objects((&savepoint.store, store), &mut manifest.vertices, &prefix).await?;
    manifest.vertices.extend(imported);
    let sha256 = write_manifest(store, &manifest, &manifest_path).await?;
    Ok((manifest, sha256))
}

fn import_prefix((cluster, job): (ClusterId, JobId), id: CheckpointId) -> String {
    format!("{}/", layout::checkpoint_prefix(cluster, job, id, AttemptId(0)))
}

/// Copies the state of one operator of `other` into the checkpoint that [`import`] then makes of `savepoint`. The answer is
/// its vertex, which lists it as `listed_uid`. `index` counts such operators.
///
/// # Errors
/// If `other` is corrupt or has no such operator, or a store refuses.
pub async fn import_operator(
    savepoint: &Savepoint,
    store: &SnapshotStore,
    job: (ClusterId, JobId),
    (other, uid): (&Savepoint, &str),
    (index, listed_uid): (u32, &str),
) -> Result<VertexState, SavepointError> {
    let mut stored = other.manifest.vertices.iter();
    let stored = stored.find(|vertex| vertex.operator_uids.iter().any(|known| known == uid));
    let missing = || SavepointError::Refused(format!("'{}' has no operator '{uid}'", other.url));
    let stored = stored.ok_or_else(missing)?;
    let ids = savepoint.manifest.vertices.iter().map(|vertex| vertex.vertex);
    let mut vertex = VertexState {
        vertex: ids.max().unwrap_or(0) + 1 + index,
        operator_uids: vec![listed_uid.to_owned()],
        state_signatures: Vec::new(),
        ..stored.clone()
    };
    let prefix = import_prefix(job, CheckpointId(savepoint.manifest.checkpoint));
    copy_objects((&other.store, store), std::slice::from_mut(&mut vertex), &prefix).await?;
    Ok(vertex)
}

/// Finds out whether a savepoint can be written at `url`, before a job is stopped for it. Leaves nothing there.
///
/// # Errors
/// If it cannot.
pub async fn probe(store: &SnapshotStore, url: &str) -> Result<(), SavepointError> {
    let target = open_store(url, &store.settings, true).await?;
    let refused = |error| match error {
        StorageError::NotFound(_) => {
            SavepointError::Refused(format!("cannot write to '{url}': the bucket does not exist"))
        }
        error => SavepointError::from_storage(url, error),
    };
    target.put_new(PROBE, Bytes::new()).await.map_err(refused)?;
    target.delete(vec![PROBE.to_owned()]).await.map_err(refused)?;
    target.delete_empty_root().await;
    Ok(())
}

/// Deletes what was written of a savepoint that has failed, in the directory that was made for it.
///
/// # Errors
/// If the store refuses.
pub async fn discard(store: &SnapshotStore, url: &str) -> Result<(), SavepointError> {
    let target = open_store(url, &store.settings, false).await?;
    let refused = |error| SavepointError::from_storage(url, error);
    // The metadata go first: without them the rest is not a savepoint.
    target
        .delete(vec![layout::SAVEPOINT_METADATA.to_owned()])
        .await
        .map_err(refused)?;
    target
        .delete(target.list("").await.map_err(refused)?)
        .await
        .map_err(refused)?;
    target.delete_empty_root().await;
    Ok(())
}
