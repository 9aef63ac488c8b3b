//! Garbage collection of retired and incomplete checkpoints. It deletes nothing that a retained manifest references. A
//! retired manifest is deleted after its objects, so that an interrupted collection can resume.
//!
//! A pending checkpoint references only its own objects and those of the newest complete checkpoint, which is always
//! retained.

use super::cleaner::is_orphan;
use super::input::{CollectWork, StoredCheckpoint};
use super::inventory::objects_of;
use super::io::{ManifestCache, read_manifest};
use super::ports::Snapshots;
use holdfast_common::inject::{self, bugs};
use holdfast_common::{AttemptId, CheckpointId, ClusterId, JobId, layout};
use holdfast_proto::snapshot::Manifest;
use holdfast_storage::StorageError;
use std::collections::{BTreeSet, VecDeque};

/// Checkpoints whose deletion fails, at either end, before the storage is taken for the reason.
const FAILURES_MAX: usize = 3;
/// Objects deleted by one call.
const DELETE_BATCH: usize = 500;

/// Executes one round of garbage collection. Returns the retired checkpoints whose objects are deleted.
///
/// # Errors
/// If the storage fails. The collection can be retried.
pub async fn collect(
    store: &dyn Snapshots,
    manifests: &ManifestCache,
    cluster: ClusterId,
    job: JobId,
    work: &CollectWork,
) -> Result<BTreeSet<CheckpointId>, StorageError> {
    let needed = referenced(store, manifests, cluster, job, &work.kept).await?;
    let mut gone = BTreeSet::new();
    let mut failures = Vec::new();
    let mut rest: VecDeque<&StoredCheckpoint> = work.retired.iter().collect();
    // From the oldest on; if those cannot be deleted, from the newest.
    while let Some(checkpoint) = match failures.len() < FAILURES_MAX {
        true => rest.pop_front(),
        false => rest.pop_back(),
    } {
        match delete_checkpoint(store, manifests, cluster, job, checkpoint, &needed).await {
            Ok(()) => {
                manifests.forget(job, checkpoint.id);
                gone.insert(checkpoint.id);
            }
            // One object that cannot be deleted must not keep the others.
            Err(error) => failures.push(error),
        }
        if failures.len() >= 2 * FAILURES_MAX {
            break;
        }
    }
    if let Some(error) = failures.into_iter().next() {
        if gone.is_empty() {
            return Err(error);
        }
        tracing::warn!(%job, %error, "failed to delete some objects of retired checkpoints");
    }
    if inject::bug(bugs::COLLECT_BY_AGE)
        && let Some(newest) = work.kept.last()
    {
        let nothing = ReferencedObjects::nothing(cluster, job);
        delete_checkpoint(store, manifests, cluster, job, newest, &nothing).await?;
    }
    if work.orphans_below.is_some() {
        let listed = store.list(&layout::job_prefix(cluster, job)).await?;
        let (orphaned_manifests, others) = listed
            .into_iter()
            .filter(|path| {
                layout::parse_checkpoint_path(cluster, job, path)
                    .is_some_and(|(checkpoint, attempt)| is_orphan(work, checkpoint, attempt))
            })
            .filter(|path| !needed.contains(path))
            .partition(|path| path.ends_with("/manifest"));
        // `holdfast recover` takes every manifest for a whole checkpoint.
        delete_all(store, orphaned_manifests).await?;
        delete_all(store, others).await?;
    }
    Ok(gone)
}

/// What must not be deleted.
struct ReferencedObjects {
    cluster: ClusterId,
    job: JobId,
    paths: BTreeSet<String>,
    /// The newest attempt with a kept manifest that cannot be read. Its tasks may run on, and name any keyed object of their
    /// own or of an earlier attempt again.
    unknown: Option<AttemptId>,
}

impl ReferencedObjects {
    fn nothing(cluster: ClusterId, job: JobId) -> Self {
        Self {
            cluster,
            job,
            paths: BTreeSet::new(),
            unknown: None,
        }
    }

    fn contains(&self, path: &str) -> bool {
        let owner = || layout::parse_checkpoint_path(self.cluster, self.job, path);
        self.paths.contains(path)
            || (layout::is_keyed(path) && owner().is_some_and(|(_, attempt)| Some(attempt) <= self.unknown))
    }
}

/// Everything that kept manifests refer to. One that the log knows as damaged refers to nothing that will be read, and its
/// attempt is over; its own objects stay, since the log owns them.
async fn referenced(
    store: &dyn Snapshots,
    manifests: &ManifestCache,
    cluster: ClusterId,
    job: JobId,
    kept: &[StoredCheckpoint],
) -> Result<ReferencedObjects, StorageError> {
    let mut needed = ReferencedObjects::nothing(cluster, job);
    for checkpoint in kept.iter().filter(|c| !c.damaged) {
        match read_manifest(store, manifests, job, checkpoint).await {
            Ok(manifest) => needed.paths.extend(paths_of(&manifest)),
            Err(StorageError::NotFound(_) | StorageError::Damaged { .. }) => {
                tracing::error!(%job, checkpoint = %checkpoint.id, path = checkpoint.manifest_path, "manifest of a retained checkpoint is damaged");
                needed.unknown = needed.unknown.max(Some(checkpoint.attempt));
            }
            Err(error) => return Err(error),
        }
        needed.paths.insert(checkpoint.manifest_path.clone());
    }
    Ok(needed)
}

async fn delete_checkpoint(
    store: &dyn Snapshots,
    manifests: &ManifestCache,
    cluster: ClusterId,
    job: JobId,
    checkpoint: &StoredCheckpoint,
    needed: &ReferencedObjects,
) -> Result<(), StorageError> {
    let prefix = layout::checkpoint_prefix(cluster, job, checkpoint.id, checkpoint.attempt);
    let listed = store.list(&prefix).await?;
    let mut paths: BTreeSet<String> = listed.into_iter().collect();
    if !checkpoint.damaged {
        match read_manifest(store, manifests, job, checkpoint).await {
            Ok(manifest) => paths.extend(paths_of(&manifest)),
            Err(StorageError::NotFound(_) | StorageError::Damaged { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    paths.remove(&checkpoint.manifest_path);
    paths.retain(|path| !needed.contains(path));
    delete_all(store, paths.into_iter().collect()).await?;
    if needed.contains(&checkpoint.manifest_path) {
        return Ok(());
    }
    delete_all(store, vec![checkpoint.manifest_path.clone()]).await
}

async fn delete_all(store: &dyn Snapshots, paths: Vec<String>) -> Result<(), StorageError> {
    for batch in paths.chunks(DELETE_BATCH) {
        store.delete(batch.to_vec()).await?;
    }
    Ok(())
}

fn paths_of(manifest: &Manifest) -> impl Iterator<Item = String> {
    objects_of(manifest).map(|object| object.path.clone())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use holdfast_common::VertexId;
    use holdfast_common::config::Configuration;
    use holdfast_proto::snapshot::{KeyedObject, ObjectRef, SubtaskPart, VertexState};
    use holdfast_storage::{SnapshotStore, manifest_encode, manifest_sha256};

    const CLUSTER: ClusterId = ClusterId(1);
    const JOB: JobId = JobId(2);
    const ATTEMPT: AttemptId = AttemptId(3);

    /// The keyed object that a checkpoint writes.
    fn keyed(checkpoint: u64) -> String {
        let part = layout::part(CLUSTER, JOB, CheckpointId(checkpoint), ATTEMPT, VertexId(0), 0);
        layout::keyed(&part, 0)
    }

    async fn checkpoint(store: &SnapshotStore, number: u64, names: &[u64]) -> StoredCheckpoint {
        let named = |of: &u64| KeyedObject {
            object: Some(ObjectRef {
                path: keyed(*of),
                ..ObjectRef::default()
            }),
            ..KeyedObject::default()
        };
        let part = SubtaskPart {
            keyed: names.iter().map(named).collect(),
            ..SubtaskPart::default()
        };
        let vertex = VertexState {
            parts: vec![part],
            ..VertexState::default()
        };
        let body = manifest_encode(&Manifest {
            vertices: vec![vertex],
            ..Manifest::default()
        });
        let stored = StoredCheckpoint {
            id: CheckpointId(number),
            attempt: ATTEMPT,
            manifest_path: layout::manifest(CLUSTER, JOB, CheckpointId(number), ATTEMPT),
            sha256: manifest_sha256(&body),
            damaged: false,
        };
        store.put_new(&keyed(number), "state".into()).await.unwrap();
        store.put_new(&stored.manifest_path, body).await.unwrap();
        stored
    }

    /// The checkpoints whose keyed objects are left by a collection that looks for orphans too.
    async fn left(store: &SnapshotStore, retired: &StoredCheckpoint, kept: &StoredCheckpoint) -> Vec<u64> {
        let work = CollectWork {
            retired: vec![retired.clone()],
            kept: vec![kept.clone()],
            orphans_below: Some(CheckpointId(kept.id.0 + 1)),
        };
        collect(store, &ManifestCache::default(), CLUSTER, JOB, &work)
            .await
            .unwrap();
        let listed = store.list("").await.unwrap();
        (1..=5)
            .filter(|number| listed.contains(&keyed(*number)))
            .collect()
    }

    #[tokio::test]
    async fn a_shared_object_stays_while_a_kept_manifest_names_it_or_cannot_be_read() {
        let store = SnapshotStore::open("memory://collect-shared", &Configuration::new()).unwrap();
        let first = checkpoint(&store, 1, &[1]).await;
        let second = checkpoint(&store, 2, &[1, 2]).await;
        assert_eq!(left(&store, &first, &second).await, [1, 2]);
        let third = checkpoint(&store, 3, &[1, 3]).await;
        assert_eq!(left(&store, &second, &third).await, [1, 3]);
        let fourth = checkpoint(&store, 4, &[1, 4]).await;
        store.delete(vec![fourth.manifest_path.clone()]).await.unwrap();
        assert_eq!(left(&store, &third, &fourth).await, [1, 3, 4]);
        let fifth = checkpoint(&store, 5, &[4, 5]).await;
        assert_eq!(left(&store, &fourth, &fifth).await, [4, 5]);
    }
}
