//! Compares the objects that a job's checkpoints reference with those in snapshot storage. Read-only.
//!
//! Garbage collection runs concurrently. So a fault counts only if its checkpoint is still retained after the comparison,
//! which the callers check.

use super::input::StoredCheckpoint;
use super::io::{ManifestCache, read_manifest};
use super::ports::Snapshots;
use holdfast_common::{CheckpointId, ClusterId, JobId, layout};
use holdfast_proto::snapshot::{Manifest, ObjectRef};
use holdfast_storage::StorageError;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Objects that are read at the same time; a keyed object has up to 8 MB.
pub const READS_AT_ONCE: usize = 4;

/// An object that is not as it was written.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectFault {
    /// Its path in snapshot storage.
    pub path: String,
    /// What does not match; `None` if it is missing.
    pub corruption: Option<String>,
}

impl ObjectFault {
    /// The fault that an error of reading `path` shows.
    ///
    /// # Errors
    /// The same error, if it is the storage's.
    fn of(path: &str, error: StorageError) -> Result<Self, StorageError> {
        let corruption = match error {
            StorageError::NotFound(_) => None,
            StorageError::Damaged { reason, .. } => Some(reason),
            other => return Err(other),
        };
        let path = path.to_owned();
        Ok(Self { path, corruption })
    }
}

impl std::fmt::Display for ObjectFault {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.corruption {
            None => write!(f, "object '{}' is missing", self.path),
            Some(reason) => write!(f, "object '{}' is corrupt: {reason}", self.path),
        }
    }
}

/// The objects in storage that a manifest names. An inline part is none.
pub fn objects_of(manifest: &Manifest) -> impl Iterator<Item = &ObjectRef> {
    state_of(manifest).filter(|object| object.content.is_none())
}

/// The parts and keyed objects of a manifest.
pub fn state_of(manifest: &Manifest) -> impl Iterator<Item = &ObjectRef> {
    let parts = manifest.vertices.iter().flat_map(|vertex| &vertex.parts);
    parts.flat_map(|part| {
        part.keyed
            .iter()
            .flat_map(|keyed| &keyed.object)
            .chain(&part.part)
    })
}

/// Reads objects and compares their checksums.
///
/// # Errors
/// If the storage does not answer; so for all others.
pub async fn verify(
    store: &dyn Snapshots,
    objects: Vec<ObjectRef>,
) -> Result<Vec<ObjectFault>, StorageError> {
    let read = |object: ObjectRef| async move {
        let error = store.verify(&object).await.err();
        error
            .map(|error| ObjectFault::of(&object.path, error))
            .transpose()
    };
    let mut faults = Vec::new();
    // A buffered stream would wait for wakers, and the core simulator has none.
    for some in objects.chunks(READS_AT_ONCE) {
        let found = futures::future::try_join_all(some.iter().cloned().map(read).collect::<Vec<_>>()).await?;
        faults.extend(found.into_iter().flatten());
    }
    Ok(faults)
}

/// The manifests of some checkpoints of one job.
#[derive(Debug, Default)]
pub struct ObjectInventory {
    /// By checkpoint.
    pub manifests: BTreeMap<CheckpointId, Result<Arc<Manifest>, ObjectFault>>,
}

impl ObjectInventory {
    /// Reads the manifests, or takes them from `cache`.
    pub async fn read(
        store: &dyn Snapshots,
        cache: &ManifestCache,
        job: JobId,
        checkpoints: &[StoredCheckpoint],
    ) -> Result<Self, StorageError> {
        let mut manifests = BTreeMap::new();
        for checkpoint in checkpoints {
            let manifest = match read_manifest(store, cache, job, checkpoint).await {
                Ok(manifest) => Ok(manifest),
                Err(error) => Err(ObjectFault::of(&checkpoint.manifest_path, error)?),
            };
            manifests.insert(checkpoint.id, manifest);
        }
        Ok(Self { manifests })
    }

    /// What one checkpoint names; nothing if its manifest cannot be read.
    pub fn objects(&self, checkpoint: CheckpointId) -> impl Iterator<Item = &ObjectRef> {
        let manifest = self
            .manifests
            .get(&checkpoint)
            .and_then(|manifest| manifest.as_ref().ok());
        manifest.into_iter().flat_map(|manifest| objects_of(manifest))
    }

    /// By path, each object with the checkpoints that name it.
    #[must_use]
    pub fn named(&self) -> BTreeMap<&str, (&ObjectRef, Vec<CheckpointId>)> {
        let mut named: BTreeMap<&str, (&ObjectRef, Vec<CheckpointId>)> = BTreeMap::new();
        for id in self.manifests.keys() {
            for object in self.objects(*id) {
                named
                    .entry(&object.path)
                    .or_insert((object, Vec::new()))
                    .1
                    .push(*id);
            }
        }
        named
    }

    /// The named objects that are not `listed`. Each is read too, since a listing of a directory that changes may have gaps.
    pub async fn missing(
        &self,
        store: &dyn Snapshots,
        listed: &BTreeSet<String>,
    ) -> Result<Vec<ObjectFault>, StorageError> {
        let named = self.named().into_values().map(|(object, _)| object);
        let unlisted: Vec<ObjectRef> = named
            .filter(|object| !listed.contains(&object.path))
            .cloned()
            .collect();
        verify(store, unlisted).await
    }

    /// Those of `faults` that spoil a checkpoint, or that of its manifest.
    #[must_use]
    pub fn faults_of(&self, checkpoint: CheckpointId, faults: &[ObjectFault]) -> Vec<ObjectFault> {
        if let Some(Err(fault)) = self.manifests.get(&checkpoint) {
            return vec![fault.clone()];
        }
        let paths: BTreeSet<&str> = self
            .objects(checkpoint)
            .map(|object| object.path.as_str())
            .collect();
        faults
            .iter()
            .filter(|fault| paths.contains(fault.path.as_str()))
            .cloned()
            .collect()
    }

    /// The `listed` objects that belong to none of the `checkpoints`, which were read, nor to any from `undecided` on.
    #[must_use]
    pub fn unreferenced(
        &self,
        (cluster, job): (ClusterId, JobId),
        checkpoints: &[StoredCheckpoint],
        listed: &BTreeSet<String>,
        undecided: CheckpointId,
    ) -> Vec<String> {
        let named = self.named();
        let is_unknown = |c: &&StoredCheckpoint| !matches!(self.manifests.get(&c.id), Some(Ok(_)));
        let unknown: Vec<&StoredCheckpoint> = checkpoints.iter().filter(is_unknown).collect();
        let may_be_named = |path: &str| {
            let Some((writer, attempt)) = layout::parse_checkpoint_path(cluster, job, path) else {
                return false;
            };
            let may_name = |c: &&StoredCheckpoint| {
                (c.id, c.attempt) == (writer, attempt) || (layout::is_keyed(path) && writer < c.id)
            };
            writer >= undecided || unknown.iter().any(may_name)
        };
        let copies: BTreeSet<String> = checkpoints
            .iter()
            .map(|c| layout::manifest_copy(&c.manifest_path))
            .collect();
        let is_referenced = |path: &str| {
            named.contains_key(path)
                || checkpoints.iter().any(|c| c.manifest_path == path)
                || copies.contains(path)
                || may_be_named(path)
        };
        listed
            .iter()
            .filter(|path| !is_referenced(path))
            .cloned()
            .collect()
    }
}

/// The paths of all objects of a job.
pub async fn list(
    store: &dyn Snapshots,
    cluster: ClusterId,
    job: JobId,
) -> Result<BTreeSet<String>, StorageError> {
    Ok(store
        .list(&layout::job_prefix(cluster, job))
        .await?
        .into_iter()
        .collect())
}
