//! Writes a task's captured state. A thread for blocking work reads the state and makes objects of it, while those before
//! are uploaded: memory holds a few objects, however large the state is. The part is written last.

use super::LISTING_VERSION;
use super::cut::{Cutter, OBJECT_BYTES};
use super::reuse::{Digest, Reusable, digest};
use crate::engine::CapturedState;
use crate::state::{KeyedCapture, StateError, collect};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use holdfast_common::config::{ConfigError, Configuration, options};
use holdfast_common::features::KEYED_OBJECTS;
use holdfast_common::inject::{self, points};
use holdfast_common::limits::KEYED_OBJECTS_TASK_MAX;
use holdfast_common::{AttemptId, CheckpointId, ClusterId, JobId, VertexId, layout};
use holdfast_proto::snapshot::{KeyGroupState, KeyedObject, KeyedPieces, ObjectRef, SubtaskState};
use holdfast_storage::SnapshotStore;
use parking_lot::Mutex;
use prost::Message;
use std::collections::BTreeMap;
use std::fmt::Display;
use tokio::sync::mpsc::{self, error::TrySendError};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;

/// Objects of one task that are uploaded at the same time.
const UPLOADS_AT_ONCE: usize = 3;

/// Why state is not uploaded, or not to its end.
const OVER: &str = "its checkpoint or its attempt is over";

/// Whose state it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Origin {
    /// The job.
    pub job: JobId,
    /// The attempt.
    pub attempt: AttemptId,
    /// The checkpoint.
    pub checkpoint: CheckpointId,
    /// The vertex.
    pub vertex: VertexId,
    /// The subtask.
    pub subtask: u32,
}

/// A task's state in storage.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Written {
    /// Its part.
    pub part: Option<ObjectRef>,
    /// The objects that the part lists.
    pub keyed: Vec<KeyedObject>,
}

impl Written {
    /// Bytes of all objects, older ones among them.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        let keyed = self.keyed.iter().filter_map(|keyed| keyed.object.as_ref());
        keyed.chain(&self.part).map(|object| object.size).sum()
    }
}

/// Writes the snapshots of one attempt's tasks on this worker. By default each is one part.
#[derive(Debug, Default)]
pub struct SnapshotWriter {
    /// An operator's keyed state beyond this goes into keyed objects; `None` while the cluster has builds without them.
    inline_bytes_max: Option<usize>,
    reuses: bool,
    tasks: Mutex<BTreeMap<(VertexId, u32), Reusable>>,
}

impl SnapshotWriter {
    /// For an attempt with these settings and this feature level.
    ///
    /// # Errors
    /// If a setting is wrong.
    pub fn new(settings: &Configuration, feature_level: u32) -> Result<Self, ConfigError> {
        let inline_bytes_max = settings
            .get(&options::CHECKPOINT_INLINE)?
            .0
            .try_into()
            .unwrap_or(usize::MAX);
        Ok(Self {
            inline_bytes_max: (feature_level >= KEYED_OBJECTS).then_some(inline_bytes_max),
            reuses: settings
                .get_optional(&options::CHECKPOINT_INCREMENTAL)?
                .unwrap_or(true),
            tasks: Mutex::default(),
        })
    }

    /// The checkpoint is complete, so later ones may name its objects.
    pub fn settled(&self, checkpoint: CheckpointId) {
        if self.reuses {
            self.tasks
                .lock()
                .values_mut()
                .for_each(|task| task.settled(checkpoint));
        }
    }

    /// Makes the state durable. Once its checkpoint or its attempt is `over` no upload goes on.
    ///
    /// # Errors
    /// Why the task declines the checkpoint.
    pub async fn write(
        &self,
        store: &SnapshotStore,
        cluster: ClusterId,
        origin: Origin,
        state: CapturedState,
        over: &CancellationToken,
    ) -> Result<Written, String> {
        // The store gives large state its time; an attempt that is over has none, so that nothing lands long after its end.
        tokio::select! {
            biased;
            () = over.cancelled() => Err(OVER.to_owned()),
            written = self.upload(store, cluster, origin, state) => written,
        }
    }

    async fn upload(
        &self,
        store: &SnapshotStore,
        cluster: ClusterId,
        origin: Origin,
        state: CapturedState,
    ) -> Result<Written, String> {
        let task = (origin.vertex, origin.subtask);
        let path = layout::part(
            cluster,
            origin.job,
            origin.checkpoint,
            origin.attempt,
            task.0,
            task.1,
        );
        // A simulator runs blocking work on the thread that would have to make room.
        let room = if holdfast_runtime::is_simulated() {
            KEYED_OBJECTS_TASK_MAX
        } else {
            1
        };
        let (to, made) = mpsc::channel(room);
        let mut maker = Maker {
            inline_bytes_max: self.inline_bytes_max,
            reusable: self.tasks.lock().get(&task).cloned().unwrap_or_default(),
            count: 0,
            to,
        };
        let making = off_thread(move || {
            inject::point(points::WORKER_UPLOAD_BEFORE).map_err(not_stored)?;
            state
                .write_with(|uid, capture| maker.take(uid, capture))
                .map_err(not_stored)
        });
        let uploads = ReceiverStream::new(made)
            .enumerate()
            .map(|(number, made)| made.store(store, layout::keyed(&path, number)))
            .buffered(UPLOADS_AT_ONCE);
        // Uploads come first: when they fail, the maker only learns that nobody listens.
        let (objects, state): (Vec<_>, _) = futures::future::try_join(uploads.try_collect(), making).await?;
        let keyed: Vec<KeyedObject> = objects.iter().map(|(_, keyed)| keyed.clone()).collect();
        let state = with_list(state, &keyed);
        let body = off_thread(move || Ok(Bytes::from(state.encode_to_vec()))).await?;
        let part = store.put_new(&path, body).await.map_err(not_stored)?;
        self.tasks
            .lock()
            .entry(task)
            .or_default()
            .acknowledge(origin.checkpoint, objects);
        Ok(Written {
            part: Some(part),
            keyed,
        })
    }
}

/// Writing takes time in proportion to the state: not on a thread that serves sockets, and not on a slot's.
async fn off_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let done = holdfast_runtime::blocking(work).await;
    done.map_err(|panic| format!("its state could not be written: {panic}"))?
}

/// Why a checkpoint is declined whose state is not in storage.
pub fn not_stored(reason: impl Display) -> String {
    format!("its state could not be stored: {reason}")
}

fn with_list(mut state: SubtaskState, keyed: &[KeyedObject]) -> SubtaskState {
    for operator in &mut state.operators {
        operator.objects = keyed
            .iter()
            .filter(|keyed| keyed.uid == operator.uid)
            .cloned()
            .collect();
    }
    if !keyed.is_empty() {
        state.version = LISTING_VERSION;
    }
    state
}

/// A keyed object on its way.
struct Made {
    digest: Digest,
    /// Names an object already if storage has the content.
    keyed: KeyedObject,
    body: Bytes,
}

impl Made {
    async fn store(mut self, store: &SnapshotStore, path: String) -> Result<(Digest, KeyedObject), String> {
        if self.keyed.object.is_none() {
            self.keyed.object = Some(store.put_new(&path, self.body).await.map_err(not_stored)?);
        }
        Ok((self.digest, self.keyed))
    }
}

/// Makes a task's keyed objects.
struct Maker {
    inline_bytes_max: Option<usize>,
    reusable: Reusable,
    count: usize,
    to: mpsc::Sender<Made>,
}

impl Maker {
    /// Reads an operator's keyed state. The answer is what stays in the part: all of it, or nothing.
    fn take(&mut self, uid: &str, capture: KeyedCapture) -> Result<Vec<KeyGroupState>, StateError> {
        let Some(inline_bytes_max) = self.inline_bytes_max else {
            return collect(Some(capture));
        };
        let mut cutter = Cutter::new(OBJECT_BYTES, &self.reusable.last_of(uid));
        capture(&mut |piece| cutter.push(piece).map_or(Ok(()), |pieces| self.send(uid, pieces)))?;
        if cutter.is_within(inline_bytes_max) {
            return Ok(cutter.rest());
        }
        self.send(uid, cutter.rest()).map(|()| Vec::new())
    }

    fn send(&mut self, uid: &str, pieces: Vec<KeyGroupState>) -> Result<(), StateError> {
        self.count += 1;
        if self.count > KEYED_OBJECTS_TASK_MAX {
            return Err(StateError(format!(
                "it fills more than the {KEYED_OBJECTS_TASK_MAX} objects that one task may have; run the job with a greater \
                 parallelism.default"
            )));
        }
        let groups = || pieces.iter().map(|piece| piece.key_group);
        let (first_group, last_group) = (groups().min().unwrap_or(0), groups().max().unwrap_or(0));
        let body = Bytes::from(KeyedPieces { pieces }.encode_to_vec());
        let digest = digest(&body);
        let keyed = KeyedObject {
            object: self.reusable.find(digest).cloned(),
            uid: uid.to_owned(),
            first_group,
            last_group,
        };
        let is_heard = match self.to.try_send(Made { digest, keyed, body }) {
            Err(TrySendError::Full(made)) => self.to.blocking_send(made).is_ok(),
            sent => sent.is_ok(),
        };
        is_heard.then_some(()).ok_or_else(|| StateError(OVER.to_owned()))
    }
}
