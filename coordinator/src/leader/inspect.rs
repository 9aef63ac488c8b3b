//! The leader's checks of a job's checkpoints. An *audit* of a running job costs one listing, and a [scrub](super::scrub) finds
//! its suspects. A *search* for a restorable checkpoint after damage reads the objects that it needs.

use super::cleaner::stored;
use super::input::StoredCheckpoint;
use super::inventory::{ObjectFault, ObjectInventory, list, verify};
use super::io::{LeaderIo, ManifestCache, read_manifest};
use super::ports::Snapshots;
use super::scrub::{ScrubResult, ScrubStep, scrub};
use super::topology::JobTopology;
use holdfast_common::{CheckpointId, JobId, layout};
use holdfast_dataflow::connector::{Replay, SplitState};
use holdfast_dataflow::replay::Rewind;
use holdfast_machine::state::Job;
use holdfast_proto::snapshot::{Manifest, ObjectRef, SubtaskState};
use holdfast_storage::{StorageError, check_body};
use prost::Message;
use prost::bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Going back by up to this long repeats no more than a restart with a common checkpoint interval does.
const SHORT_REWIND_MS: u64 = 60_000;

#[derive(Debug, Clone)]
pub enum Inspection {
    /// Whether these retained checkpoints, oldest first, have all their objects.
    /// The objects at the given paths are read too.
    Audit(Vec<StoredCheckpoint>, BTreeSet<String>),
    /// Whether the next few of their objects are intact.
    Scrub(ScrubStep),
    /// Which checkpoint a job with damage can restore.
    Search(Search),
}

#[derive(Debug, Clone)]
pub struct Search {
    pub job: Arc<Job>,
    /// The checkpoint that it would restore without the damage.
    pub newest: CheckpointId,
    /// Those that come into question, oldest first.
    pub checkpoints: Vec<StoredCheckpoint>,
    /// Those of them that are not chosen even if they appear intact.
    pub distrusted: BTreeSet<CheckpointId>,
    /// The previous search's result. Its faults are checked first, and the checkpoint that it chose is not read again.
    pub before: Option<SearchResult>,
}

#[derive(Debug)]
pub enum InspectionResult {
    Audit(Result<Audit, StorageError>),
    /// To a step of a scrub.
    Scrub(Result<ScrubResult, StorageError>),
    Search(Result<SearchResult, StorageError>),
}

#[derive(Debug, Clone, Default)]
pub struct Audit {
    /// For each checkpoint, its missing objects and corrupt suspects.
    pub faults: BTreeMap<CheckpointId, Vec<ObjectFault>>,
    /// The newest checkpoint names keyed objects, which later ones may share.
    pub has_keyed_objects: bool,
    /// Storage has objects that a sweep would delete.
    pub has_orphans: bool,
}

#[derive(Debug, Clone, Default)]
pub struct SearchResult {
    /// As in the search.
    pub newest: CheckpointId,
    /// The checkpoints after `restorable` that have faults, with some or all of them.
    pub faults: BTreeMap<CheckpointId, Vec<ObjectFault>>,
    /// The newest checkpoint that can be restored.
    pub restorable: Option<CheckpointId>,
    /// Why the result would not be exact after going back to that one, or to nothing.
    pub obstacles: Vec<String>,
}

pub async fn inspect(io: &LeaderIo, job: JobId, inspection: Inspection) -> InspectionResult {
    match inspection {
        Inspection::Audit(checkpoints, suspects) => {
            InspectionResult::Audit(audit(io, job, &checkpoints, &suspects).await)
        }
        Inspection::Scrub(step) => {
            let _permit = io.cleanup_permits.acquire().await;
            InspectionResult::Scrub(scrub(io.snapshots.as_ref(), &io.manifests, job, &step).await)
        }
        Inspection::Search(wanted) => InspectionResult::Search(search(io, &wanted).await),
    }
}

async fn audit(
    io: &LeaderIo,
    job: JobId,
    checkpoints: &[StoredCheckpoint],
    suspects: &BTreeSet<String>,
) -> Result<Audit, StorageError> {
    let store = io.snapshots.as_ref();
    let mut listed = list(store, io.cluster, job).await?;
    listed.retain(|path| !suspects.contains(path));
    let mut inventory = ObjectInventory::read(store, &io.manifests, job, checkpoints).await?;
    let missing = inventory.missing(store, &listed).await?;
    // The cache outlives a manifest that is deleted.
    let unlisted = checkpoints.iter().filter(|c| !listed.contains(&c.manifest_path));
    let unlisted: Vec<StoredCheckpoint> = unlisted.cloned().collect();
    let uncached = ObjectInventory::read(store, &ManifestCache::default(), job, &unlisted).await?;
    inventory.manifests.extend(uncached.manifests);

    let newest = checkpoints.last().map(|c| c.id).unwrap_or_default();
    let unreferenced = inventory.unreferenced((io.cluster, job), checkpoints, &listed, newest);
    let is_swept = |path: &String| {
        let owner = layout::parse_checkpoint_path(io.cluster, job, path);
        owner.is_some_and(|owner| checkpoints.iter().all(|c| (c.id, c.attempt) != owner))
    };
    let faults = checkpoints
        .iter()
        .map(|c| (c.id, inventory.faults_of(c.id, &missing)));
    let has_keyed_objects = inventory
        .objects(newest)
        .any(|object| layout::is_keyed(&object.path));
    Ok(Audit {
        faults: faults.collect(),
        has_keyed_objects,
        has_orphans: unreferenced.iter().any(is_swept),
    })
}

async fn search(io: &LeaderIo, search: &Search) -> Result<SearchResult, StorageError> {
    let (store, job) = (io.snapshots.as_ref(), search.job.id);
    let listed = list(store, io.cluster, job).await?;
    let inventory = ObjectInventory::read(store, &ManifestCache::default(), job, &search.checkpoints).await?;
    let mut faults = inventory.missing(store, &listed).await?;
    let before = search.before.clone().unwrap_or_default();
    let corrupt = before
        .faults
        .values()
        .flatten()
        .filter(|fault| fault.corruption.is_some());
    let mut read: BTreeSet<String> = corrupt.map(|fault| fault.path.clone()).collect();
    let suspects = inventory.named().into_values().map(|(object, _)| object);
    let suspects: Vec<ObjectRef> = suspects
        .filter(|object| read.contains(&object.path))
        .cloned()
        .collect();
    faults.extend(verify(store, suspects).await?);

    let mut finding = SearchResult {
        newest: search.newest,
        ..SearchResult::default()
    };
    for id in search.checkpoints.iter().rev().map(|c| c.id) {
        if before.restorable != Some(id) && inventory.faults_of(id, &faults).is_empty() {
            let unread = inventory
                .objects(id)
                .filter(|object| read.insert(object.path.clone()));
            let unread: Vec<ObjectRef> = unread.cloned().collect();
            faults.extend(verify(store, unread).await?);
        }
        let own = inventory.faults_of(id, &faults);
        if !own.is_empty() {
            finding.faults.insert(id, own);
        } else if !search.distrusted.contains(&id) {
            finding.restorable = Some(id);
            break;
        }
    }
    if finding.restorable != Some(search.newest) {
        finding.obstacles = obstacles(io, search, &inventory, finding.restorable).await?;
    }
    Ok(finding)
}

async fn obstacles(
    io: &LeaderIo,
    search: &Search,
    inventory: &ObjectInventory,
    restorable: Option<CheckpointId>,
) -> Result<Vec<String>, StorageError> {
    let job = &search.job;
    if job.mapping_of(restorable.unwrap_or_default()).is_some() {
        return Ok(vec![
            "the results since then were computed by another script, or by the job that took the savepoint"
                .to_owned(),
        ]);
    }
    let triggered_ms = |id: CheckpointId| job.checkpoints.get(&id).map(|c| c.triggered_ms);
    let span = restorable.and_then(triggered_ms).zip(triggered_ms(search.newest));
    let mut skipped = restorable.unwrap_or_default().0 + 1..=search.newest.0;
    let has_no_output = |id| {
        job.checkpoints
            .get(&CheckpointId(id))
            .is_some_and(|c| !c.needs_commit)
    };
    let mut rewind = Rewind {
        is_short: span.is_some_and(|(from_ms, to_ms)| to_ms.saturating_sub(from_ms) <= SHORT_REWIND_MS),
        is_without_output: skipped.all(has_no_output),
        ..Rewind::default()
    };
    let manifest_of = |id: CheckpointId| inventory.manifests.get(&id)?.as_ref().ok().cloned();
    // The planner's obstacles name a script that cannot be planned.
    let plan = io.planner.shape(job).await.unwrap_or_default();
    let store = io.snapshots.as_ref();
    let newest = match manifest_of(search.newest) {
        None => manifest_copy(store, search).await?,
        found => found,
    };
    for uid in io.planner.source_uids(job).await {
        let replay = Replay {
            from: splits(store, restorable.and_then(manifest_of), &plan, &uid).await?,
            to: splits(store, newest.clone(), &plan, &uid).await?,
        };
        if replay.from.is_some() == restorable.is_some() {
            rewind.sources.insert(uid, replay);
        }
    }
    Ok(io.planner.obstacles(job, rewind).await)
}

/// The copy of the newest checkpoint's manifest; `None` if it has none, or if that is damaged too.
async fn manifest_copy(
    store: &dyn Snapshots,
    search: &Search,
) -> Result<Option<Arc<Manifest>>, StorageError> {
    let Some(newest) = search.job.checkpoints.get(&search.newest) else {
        return Ok(None);
    };
    let copy = StoredCheckpoint {
        manifest_path: layout::manifest_copy(&newest.manifest_path),
        ..stored(newest)
    };
    match read_manifest(store, &ManifestCache::default(), search.job.id, &copy).await {
        Err(StorageError::NotFound(_) | StorageError::Damaged { .. }) => Ok(None),
        read => read.map(Some),
    }
}

/// The splits of all subtasks of a source of `plan`; `None` if some cannot be read.
///
/// # Errors
/// If the storage does not answer.
pub async fn splits(
    store: &dyn Snapshots,
    manifest: Option<Arc<Manifest>>,
    plan: &JobTopology,
    uid: &str,
) -> Result<Option<Vec<SplitState>>, StorageError> {
    let Some(manifest) = manifest else {
        return Ok(None);
    };
    let stored_uid = plan.stored_uid(&manifest, uid);
    let uid = stored_uid.as_deref().unwrap_or(uid);
    let Some(vertex) = manifest
        .vertices
        .iter()
        .find(|vertex| vertex.operator_uids.iter().any(|known| known == uid))
    else {
        return Ok(None);
    };
    let mut splits = Vec::new();
    for part in &vertex.parts {
        let body = intact_body(store, &part.part.clone().unwrap_or_default()).await?;
        let Some(state) = body.and_then(|body| SubtaskState::decode(body).ok()) else {
            return Ok(None);
        };
        for mut source in state.operators.into_iter().filter(|operator| operator.uid == uid) {
            if let Some((pages, recent)) = source.take_stored_splits() {
                let mut bodies = Vec::new();
                for page in &pages {
                    let Some(body) = intact_body(store, page).await? else {
                        return Ok(None);
                    };
                    bodies.push(body);
                }
                let Ok(Ok(merged)) = holdfast_runtime::blocking(move || recent.merged_with(bodies)).await
                else {
                    return Ok(None);
                };
                source.splits = merged;
            }
            splits.extend(source.splits.into_iter().map(|split| SplitState {
                split_id: split.split_id,
                position: split.position.to_vec(),
                finished: split.finished,
            }));
        }
    }
    Ok(Some(splits))
}

/// An object's content; `None` if it is missing or corrupt.
async fn intact_body(store: &dyn Snapshots, object: &ObjectRef) -> Result<Option<Bytes>, StorageError> {
    let found = match &object.content {
        Some(body) => Ok(body.clone()),
        None => store.get(&object.path).await,
    };
    match found {
        Err(StorageError::NotFound(_)) => Ok(None),
        body => Ok(Some(body?).filter(|body| check_body(object, body).is_ok())),
    }
}
