//! Reads a checkpoint: the manifest by its digest, parts and keyed objects by their checksums. What is missing or does not
//! match is damage; unavailable storage is not. Keyed objects are read while the tasks are built.
//!
//! State is found by operators' uids alone (`engine/remap.rs`).

use super::local::LocalCopies;
use super::ranges::RangeReader;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use holdfast_common::inject::{self, points};
use holdfast_common::{CheckpointId, VertexId};
use holdfast_dataflow::compatibility::StateMapping;
use holdfast_dataflow::connector::Committable;
use holdfast_dataflow::graph::{JobGraph, Vertex};
use holdfast_proto::control::Restore;
use holdfast_proto::snapshot::{
    KeyedChunks, Manifest, ObjectRef, SinkCommittables, SplitState, SubtaskState, VertexState,
};
use holdfast_storage::{CachedFile, SnapshotStore, StorageError, manifest_decode, retry_if_damaged};
use holdfast_worker::state::StateError;
use holdfast_worker::state::runs::{CachedObject, Loading, ObjectReader, RangeRequest};
use parking_lot::Mutex;
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::runtime::Handle;

use holdfast_worker::engine::{
    KeyedObjects, RestoreState, SPLITS_VERSION, StateChunks, VertexRestore, remap,
};

/// Parts read at the same time: enough to hide a store's latency, few enough for its connections.
const PARTS_AT_ONCE: usize = 16;
/// Vertices whose parts are read at the same time.
const VERTICES_AT_ONCE: usize = 8;
/// Keyed objects that are read ahead of the task that is built.
const OBJECTS_AT_ONCE: usize = 4;

/// Why a checkpoint cannot be read.
#[derive(Debug, Clone, thiserror::Error)]
pub enum RestoreError {
    /// Snapshot storage failed, or an object is missing or fails its checksum.
    #[error(transparent)]
    Storage(Arc<StorageError>),
    /// An object has the right checksum but cannot be decoded.
    #[error("object '{path}' is damaged: {source}")]
    Decode {
        path: String,
        source: prost::DecodeError,
    },
    /// A later release wrote the object.
    #[error(
        "object '{path}' has state of version {version}, and this build reads up to {SPLITS_VERSION}; use the release that \
         wrote it"
    )]
    UnsupportedVersion { path: String, version: u32 },
    /// The checkpoint does not match the plan.
    #[error("checkpoint {checkpoint} has {source}")]
    Remap {
        checkpoint: u64,
        source: remap::RemapError,
    },
    /// The leader's command has a malformed digest.
    #[error("invalid manifest digest; expected 32 bytes")]
    InvalidDigest,
    /// The task that read an object was cancelled or panicked.
    #[error("reading an object was interrupted: {0}")]
    Interrupted(#[source] Arc<tokio::task::JoinError>),
    /// Merging a source's splits panicked.
    #[error("cannot merge the splits of a source: {0}")]
    Panic(#[source] Arc<holdfast_runtime::BlockingError>),
    /// A crash point was armed to fail.
    #[error(transparent)]
    Injected(Arc<std::io::Error>),
}

impl RestoreError {
    /// Whether the checkpoint itself is damaged, so that no worker can restore it.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        match self {
            Self::Storage(error) => {
                matches!(**error, StorageError::NotFound(_) | StorageError::Damaged { .. })
            }
            Self::Decode { .. } => true,
            _ => false,
        }
    }
}

impl From<StorageError> for RestoreError {
    fn from(error: StorageError) -> Self {
        Self::Storage(Arc::new(error))
    }
}

/// The objects of snapshot storage, for one deployment. A local copy is read instead of its object, unless it is damaged.
#[derive(Debug)]
pub struct StoredObjects {
    store: SnapshotStore,
    runtime: Handle,
    ranges: RangeReader,
    /// By path, what was read in advance.
    loaded: Mutex<BTreeMap<String, Result<Bytes, RestoreError>>>,
    failure: Mutex<Option<RestoreError>>,
    damaged_paths: Mutex<BTreeSet<String>>,
}

impl StoredObjects {
    /// Reads on the current runtime.
    #[must_use]
    pub fn new(store: SnapshotStore) -> Self {
        Self {
            ranges: RangeReader::new(store.clone()),
            store,
            runtime: Handle::current(),
            loaded: Mutex::default(),
            failure: Mutex::default(),
            damaged_paths: Mutex::default(),
        }
    }

    /// Prefers the worker's copies.
    #[must_use]
    pub fn with_copies(mut self, copies: Arc<LocalCopies>) -> Self {
        self.ranges.copies = Some(copies);
        self
    }

    /// Why an object could not be read.
    #[must_use]
    pub fn failure(&self) -> Option<RestoreError> {
        self.failure.lock().clone()
    }

    /// The runs that were found missing or damaged.
    #[must_use]
    pub fn damaged_paths(&self) -> BTreeSet<String> {
        self.damaged_paths.lock().clone()
    }

    fn failed(&self, path: &str, error: RestoreError) -> StateError {
        if error.is_damaged() {
            self.damaged_paths.lock().insert(path.to_owned());
        }
        let text = StateError::storage(error.clone());
        self.failure.lock().get_or_insert(error);
        text
    }

    /// The ranges, if their object was read in advance.
    fn ranges_at_hand(
        &self,
        (object, ranges): &RangeRequest<'_>,
    ) -> Result<Option<Vec<Bytes>>, RestoreError> {
        let loaded = self.loaded.lock().get(&object.path).cloned();
        let slices = |body: Bytes| {
            let slice = |range: &std::ops::Range<u64>| body.slice(range.start as usize..range.end as usize);
            ranges.iter().map(slice).collect()
        };
        Ok(loaded.transpose()?.map(slices))
    }

    /// Reads an object and checks it.
    pub(super) fn get(&self, object: ObjectRef) -> impl Future<Output = Result<Bytes, RestoreError>> + use<> {
        let store = self.store.clone();
        let copies = self.ranges.copies.clone().filter(|_| object.content.is_none());
        async move {
            let check = |body: Bytes| {
                (body.len() as u64 == object.size && crc32c::crc32c(&body) == object.crc32c).then_some(body)
            };
            if let Some(copies) = copies
                && let Some(body) = copies.read_checked(&object.path, check).await
            {
                return Ok(body);
            }
            Ok(store.get(&object).await?)
        }
    }

    /// A simulator builds tasks on the thread that would have to read for them.
    pub(super) async fn load_all(&self, state: &RestoreState) {
        let parts = state.vertices.values().flat_map(|vertex| &vertex.parts);
        let listed = parts
            .flat_map(|(_, part)| &part.operators)
            .chain(state.vertices.values().flat_map(|vertex| &vertex.sink))
            .flat_map(|operator| &operator.objects);
        for keyed in listed.cloned().collect::<Vec<_>>() {
            let object = keyed.object.unwrap_or_default();
            // A run's blocks are checked when they are used, so that its damage shows as late as in a real lazy load.
            let body = match self.store.get_by_path(&object.path).await {
                Ok(body) if keyed.run.is_some() && body.len() as u64 == object.size => Ok(body),
                _ => self.get(object.clone()).await,
            };
            self.loaded.lock().insert(object.path, body);
        }
    }
}

fn interrupted(error: tokio::task::JoinError) -> RestoreError {
    RestoreError::Interrupted(Arc::new(error))
}

/// The open file of a run, or of its copy.
#[derive(Debug)]
struct RunFile(CachedFile);

impl CachedObject for RunFile {
    fn read(&self, offset: u64, buffer: &mut [u8]) -> bool {
        self.0.read(offset, buffer)
    }
}

impl ObjectReader for StoredObjects {
    fn read_ranges(&self, requests: &[RangeRequest<'_>]) -> Result<Vec<Vec<Bytes>>, StateError> {
        let (mut answers, mut remote) = (Vec::with_capacity(requests.len()), Vec::new());
        for (at, request) in requests.iter().enumerate() {
            let found = self.ranges_at_hand(request);
            let found = found.map_err(|error| self.failed(&request.0.path, error))?;
            if found.is_none() {
                remote.push(at);
            }
            answers.push(found.unwrap_or_default());
        }
        if remote.is_empty() {
            return Ok(answers);
        }
        let wanted = remote
            .iter()
            .map(|at| (requests[*at].0.clone(), requests[*at].1.clone()));
        let read = self.runtime.spawn(self.ranges.clone().read(wanted.collect()));
        let found = futures::executor::block_on(read)
            .map_err(|error| self.failed("", interrupted(error)))?
            .map_err(|(path, error)| self.failed(&path, error.into()))?;
        holdfast_runtime::hung_calls::progress();
        for (at, found) in remote.into_iter().zip(found) {
            answers[at] = found;
        }
        Ok(answers)
    }

    fn open_cached(&self, objects: &[&ObjectRef]) -> Vec<Option<Box<dyn CachedObject>>> {
        let has_files = objects.iter().any(|object| self.ranges.has_file(&object.path));
        if !has_files || holdfast_runtime::is_simulated() {
            return Vec::new();
        }
        let paths = objects.iter().map(|object| object.path.clone()).collect();
        let opening = self.runtime.spawn(self.ranges.clone().open_files(paths));
        let files = futures::executor::block_on(opening).unwrap_or_default();
        let boxed = |file: CachedFile| -> Box<dyn CachedObject> { Box::new(RunFile(file)) };
        files.into_iter().map(|file| file.map(boxed)).collect()
    }

    fn has_found_damage(&self) -> bool {
        !self.damaged_paths.lock().is_empty()
    }

    fn discard_copy(&self, object: &ObjectRef) {
        if let Some(copies) = &self.ranges.copies {
            copies.discard(&object.path, "wrong checksum");
        }
    }

    fn damaged(&self, object: &ObjectRef, reason: &str) -> StateError {
        let error = StorageError::Damaged {
            path: object.path.clone(),
            reason: reason.to_owned(),
        };
        self.failed(&object.path, error.into())
    }

    fn loading(&self) -> Loading {
        match self.store.is_local() {
            _ if holdfast_runtime::is_simulated() => Loading::Stepwise,
            true => Loading::Background,
            false => Loading::Remote,
        }
    }
}

impl KeyedObjects for StoredObjects {
    fn read(&self, objects: Vec<ObjectRef>) -> StateChunks<'_> {
        let reads = stream::iter(objects).map(move |object| async move {
            let loaded = self.loaded.lock().get(&object.path).cloned();
            if let Some(loaded) = loaded {
                return decode(&object, loaded?);
            }
            let get = self.get(object.clone());
            let read = self
                .runtime
                .spawn(async move { decode::<KeyedChunks>(&object, get.await?) });
            read.await.map_err(interrupted)?
        });
        let objects = futures::executor::block_on_stream(Box::pin(reads.buffered(OBJECTS_AT_ONCE)));
        let objects = objects.inspect(|_| holdfast_runtime::hung_calls::progress());
        Box::new(objects.flat_map(|object| match object {
            Ok(object) => object.chunks.into_iter().map(Ok).collect(),
            Err(error) => {
                let text = StateError::storage(error.clone());
                self.failure.lock().get_or_insert(error);
                vec![Err(text)]
            }
        }))
    }
}

fn committables_of(sink: &SinkCommittables) -> (String, Arc<[Committable]>) {
    (sink.uid.clone(), crate::commits::from_record(sink).into())
}

/// Reads the parts of the given vertices.
///
/// # Errors
/// If the manifest or a part is damaged or cannot be read.
pub async fn fetch(
    objects: &Arc<StoredObjects>,
    restore: &Restore,
    graph: &JobGraph,
    mapping: Option<Arc<StateMapping>>,
    vertices: &BTreeSet<VertexId>,
) -> Result<RestoreState, RestoreError> {
    inject::point(points::WORKER_RESTORE).map_err(|error| RestoreError::Injected(Arc::new(error)))?;
    let manifest = fetch_manifest(objects, restore).await?;
    let mut state = RestoreState {
        checkpoint: CheckpointId(restore.checkpoint),
        vertices: Default::default(),
        objects: Some(objects.clone()),
        mapping,
        committables: manifest.sinks.iter().map(committables_of).collect(),
        later: BTreeMap::new(),
    };
    let stored: Vec<&[String]> = manifest
        .vertices
        .iter()
        .map(|vertex| &vertex.operator_uids[..])
        .collect();
    let here: Vec<&Vertex> = graph
        .vertices
        .iter()
        .filter(|v| vertices.contains(&v.id))
        .collect();
    let mut reads = Vec::new();
    for vertex in here.iter().copied() {
        let former = remap::former_vertex(&stored, vertex, state.mapping.as_deref()).map_err(|source| {
            RestoreError::Remap {
                checkpoint: manifest.checkpoint,
                source,
            }
        })?;
        let mapping = state.mapping.clone();
        let of_sink = remap::former_sink_vertex(&stored, vertex, mapping.as_deref(), former);
        let of_lookups = remap::former_lookup_vertices(&stored, vertex, former).into_iter();
        let of_lookups: Vec<_> = of_lookups.map(|index| &manifest.vertices[index]).collect();
        let [former, of_sink] = [former, of_sink].map(|index| index.map(|index| &manifest.vertices[index]));
        let has_ended = manifest.is_preliminary && mapping.is_none();
        reads.push(async move {
            let mut restored = match former {
                Some(former) => fetch_vertex(objects, former).await?,
                // It keeps nothing or starts empty.
                None => VertexRestore::default(),
            };
            if let Some(of_sink) = of_sink {
                let mut parts = fetch_vertex(objects, of_sink).await?;
                restored.sink = remap::take_sink_states(&mut parts, vertex, mapping.as_deref());
            }
            for of_lookup in of_lookups {
                let mut parts = fetch_vertex(objects, of_lookup).await?;
                restored.lookups.extend(remap::take_lookup_states(&mut parts));
            }
            restored.has_ended = has_ended;
            Ok::<_, RestoreError>(restored)
        });
    }
    let fetched: Vec<VertexRestore> = stream::iter(reads)
        .buffered(VERTICES_AT_ONCE)
        .try_collect()
        .await?;
    for (vertex, mut restored) in here.into_iter().zip(fetched) {
        remap::adapt(&mut restored, graph, vertex, state.mapping.as_deref());
        restored.job_rows = manifest.row_totals.filter(|_| vertex.id == VertexId(0));
        state.vertices.insert(vertex.id, restored);
    }
    if holdfast_runtime::is_simulated() {
        objects.load_all(&state).await;
    }
    Ok(state)
}

/// Reads the parts that have an operator's state, as the only vertex.
///
/// # Errors
/// As [`fetch`].
pub async fn fetch_operator(
    objects: &Arc<StoredObjects>,
    manifest: &Manifest,
    uid: &str,
) -> Result<RestoreState, RestoreError> {
    let mut vertices = BTreeMap::new();
    if let Some(vertex) = manifest
        .vertices
        .iter()
        .find(|vertex| vertex.operator_uids.iter().any(|known| known == uid))
    {
        vertices.insert(VertexId(vertex.vertex), fetch_vertex(objects, vertex).await?);
    }
    Ok(RestoreState {
        checkpoint: CheckpointId(manifest.checkpoint),
        vertices,
        objects: Some(objects.clone()),
        mapping: None,
        committables: BTreeMap::new(),
        later: BTreeMap::new(),
    })
}

/// Reads the splits that all subtasks of a source have in a checkpoint. `None` if the checkpoint has held changes, which a job
/// that continued from those positions would lose.
///
/// # Errors
/// As [`fetch`].
pub async fn fetch_written_splits(
    store: &SnapshotStore,
    checkpoint: &Restore,
    uid: &str,
) -> Result<Option<Vec<SplitState>>, RestoreError> {
    let objects = &Arc::new(StoredObjects::new(store.clone()));
    let manifest = fetch_manifest(objects, checkpoint).await?;
    if manifest.holds_changes {
        return Ok(None);
    }
    let vertices = fetch_operator(objects, &manifest, uid)
        .await?
        .vertices
        .into_values();
    let operators = vertices
        .flat_map(|vertex| vertex.parts)
        .flat_map(|(_, part)| part.operators);
    let sources = operators.filter(|operator| operator.uid == uid);
    Ok(Some(sources.flat_map(|source| source.splits).collect()))
}

pub(super) async fn fetch_manifest(
    objects: &StoredObjects,
    restore: &Restore,
) -> Result<Manifest, RestoreError> {
    let sha256: [u8; 32] = restore
        .manifest_sha256
        .as_ref()
        .try_into()
        .map_err(|_| RestoreError::InvalidDigest)?;
    let check = |body: Bytes| manifest_decode(&body, Some(sha256)).ok();
    if let Some(copies) = &objects.ranges.copies
        && let Some(manifest) = copies.read_checked(&restore.manifest_path, check).await
    {
        return Ok(manifest);
    }
    Ok(read_manifest(&objects.store, &restore.manifest_path, sha256)
        .await?
        .0)
}

/// A manifest in snapshot storage, and its bytes.
pub(super) async fn read_manifest(
    store: &SnapshotStore,
    path: &str,
    sha256: [u8; 32],
) -> Result<(Manifest, Bytes), StorageError> {
    let read = || async {
        let body = store.get_by_path(path).await?;
        Ok((manifest_decode(&body, Some(sha256))?, body))
    };
    retry_if_damaged(read).await
}

async fn fetch_vertex(objects: &StoredObjects, vertex: &VertexState) -> Result<VertexRestore, RestoreError> {
    let reads = vertex.parts.iter().filter_map(|part| {
        let object = part.part.clone()?;
        Some(fetch_part(objects, part.subtask, object))
    });
    let reads: Vec<_> = reads.collect();
    let mut parts: Vec<(u32, SubtaskState)> = stream::iter(reads)
        .buffer_unordered(PARTS_AT_ONCE)
        .try_collect()
        .await?;
    parts.sort_by_key(|(subtask, _)| *subtask);
    Ok(VertexRestore {
        old_parallelism: vertex.parallelism,
        parts,
        ..VertexRestore::default()
    })
}

pub(super) fn decode<M: Message + Default>(object: &ObjectRef, body: Bytes) -> Result<M, RestoreError> {
    M::decode(body).map_err(|source| RestoreError::Decode {
        path: object.path.clone(),
        source,
    })
}

pub(super) async fn fetch_part(
    objects: &StoredObjects,
    subtask: u32,
    object: ObjectRef,
) -> Result<(u32, SubtaskState), RestoreError> {
    let mut state: SubtaskState = decode(&object, objects.get(object.clone()).await?)?;
    if state.version > SPLITS_VERSION {
        return Err(RestoreError::UnsupportedVersion {
            path: object.path.clone(),
            version: state.version,
        });
    }
    for operator in &mut state.operators {
        let Some((pages, recent)) = operator.take_stored_splits() else {
            continue;
        };
        let reads: Vec<_> = pages.into_iter().map(|page| objects.get(page)).collect();
        let bodies: Vec<Bytes> = stream::iter(reads)
            .buffered(OBJECTS_AT_ONCE)
            .try_collect()
            .await?;
        // A million splits take seconds, which the threads that serve sockets do not have.
        let merged = holdfast_runtime::blocking(move || recent.merged_with(bodies)).await;
        let merged = merged.map_err(|panic| RestoreError::Panic(Arc::new(panic)))?;
        operator.splits = merged.map_err(|source| RestoreError::Decode {
            path: object.path.clone(),
            source,
        })?;
    }
    Ok((subtask, state))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use holdfast_common::config::Configuration;
    use holdfast_proto::snapshot::SubtaskPart;
    use holdfast_storage::{manifest_encode, manifest_sha256};
    use holdfast_worker::testing::fixtures::graph;

    fn objects(store: &SnapshotStore) -> Arc<StoredObjects> {
        Arc::new(StoredObjects::new(store.clone()))
    }

    /// A checkpoint of two subtasks, whose states differ in what they repeat so often.
    async fn checkpoint(store: &SnapshotStore, root: &str, size: usize) -> Restore {
        let mut parts = Vec::new();
        for subtask in 0..2 {
            let state = SubtaskState {
                input_watermarks_ms: vec![i64::from(subtask); size],
                ..SubtaskState::default()
            };
            let path = format!("{root}/v0-{subtask}.part");
            let part = store.put_new(&path, state.encode_to_vec().into()).await.unwrap();
            parts.push(SubtaskPart {
                subtask,
                part: Some(part),
                keyed: Vec::new(),
            });
        }
        let manifest = Manifest {
            checkpoint: 7,
            vertices: vec![VertexState {
                vertex: 3,
                operator_uids: vec!["src".to_owned()],
                parallelism: 2,
                parts,
                ..VertexState::default()
            }],
            ..Manifest::default()
        };
        let body = manifest_encode(&manifest);
        let sha256 = manifest_sha256(&body).to_vec();
        let manifest_path = format!("{root}/manifest");
        store.put_new(&manifest_path, body).await.unwrap();
        Restore {
            checkpoint: 7,
            attempt: 1,
            manifest_path,
            manifest_sha256: sha256.into(),
        }
    }

    #[tokio::test]
    async fn state_is_read_back_and_damage_differs_from_unavailable_storage() {
        let store = SnapshotStore::open("memory://restore-test", &Configuration::new()).unwrap();
        let restore = checkpoint(&store, "a", 1).await;
        let (wanted, graph) = (BTreeSet::from([VertexId(0)]), graph(2, 1, 1, 0));
        let state = fetch(&objects(&store), &restore, &graph, None, &wanted)
            .await
            .unwrap();
        let vertex = &state.vertices[&VertexId(0)];
        assert_eq!((vertex.old_parallelism, vertex.parts.len()), (2, 2));
        assert_eq!(vertex.parts[1].1.input_watermarks_ms, vec![1]);
        assert!(
            fetch(&objects(&store), &restore, &graph, None, &BTreeSet::new())
                .await
                .unwrap()
                .vertices
                .is_empty()
        );

        let other = Restore {
            manifest_sha256: vec![0; 32].into(),
            ..restore.clone()
        };
        assert!(
            fetch(&objects(&store), &other, &graph, None, &wanted)
                .await
                .unwrap_err()
                .is_damaged(),
            "another manifest"
        );
        store.delete(vec!["a/v0-1.part".to_owned()]).await.unwrap();
        let error = fetch(&objects(&store), &restore, &graph, None, &wanted)
            .await
            .unwrap_err();
        assert!(
            error.is_damaged() && error.to_string().contains("a/v0-1.part"),
            "{error}"
        );
        let unavailable = RestoreError::from(StorageError::Unavailable("no route".into()));
        assert!(!unavailable.is_damaged());
    }

    /// Subtasks read side by side, so a large state takes longer than any single answer may.
    #[tokio::test(start_paused = true)]
    async fn large_state_has_its_time() {
        let store = SnapshotStore::open("memory://large-restore-test", &Configuration::new()).unwrap();
        let restore = checkpoint(&store, "large", 12 << 20).await;
        let is_slow = |path: &str| path.starts_with("large/") && path.ends_with(".part");
        let _faults = crate::snapshots::tests::slow_reads(is_slow, std::time::Duration::from_secs(18)).await;
        let state = fetch(
            &objects(&store),
            &restore,
            &graph(2, 1, 1, 0),
            None,
            &BTreeSet::from([VertexId(0)]),
        )
        .await;
        assert_eq!(state.unwrap().vertices[&VertexId(0)].parts.len(), 2);
    }
}
