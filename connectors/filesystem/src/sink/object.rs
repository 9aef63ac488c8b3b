//! The `filesystem` sink on stores. Output is written to a temporary file, and uploaded when that is closed. It becomes visible
//! when the checkpoint is complete: an object store then completes the multipart upload, and HDFS renames a hidden file.
//! A store can lose an upload, so a hidden copy keeps the file's bytes until it is visible (ADR 0101). A sink that may
//! not delete keeps no copies.
//!
//! Uploads of abandoned attempts stay invisible. A lifecycle rule of the store removes them, and a recovery the hidden files.

use super::login::UploadLogin;
use super::names::WriterNames;
use super::object_commit::complete_all;
use super::object_recovery::DeletionOutcome;
use super::output::SinkOptions;
use super::part::{PartFile, PartWriter};
use super::rolling;
use super::store_witness::StoreWitness;
use super::uploader::Uploader;
use crate::io_error;
use crate::path::TableStore;
use arrow::record_batch::RecordBatch;
use bytes::Bytes;
use holdfast_common::CheckpointId;
use holdfast_common::limits::{SINK_PART_BYTES, STORAGE_BYTES_PER_SECOND_MIN, STORAGE_DEADLINE};
use holdfast_dataflow::connector::{
    CheckResult, CommitScope, Committable, ConnectorError, ConnectorErrorKind, EarlyWrites, PrepareJob,
    Readiness, RowKind, Sink, SinkContext, SinkPace, SinkProperties, SinkWriter,
};
use holdfast_runtime::io_pool::{self, IoPoolError};
use holdfast_storage::object_store::multipart::MultipartStore;
use holdfast_storage::object_store::path::Path as ObjectPath;
use holdfast_storage::object_store::{self, MultipartId, ObjectStoreExt as _, PutPayload};
use holdfast_storage::{ObjectLocation, StoreRefusal};
use serde::{Deserialize, Serialize};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::OnceCell;

const VERSION: u32 = 1;

/// The deadline of a part doubles with each failure of its upload, so many times. It then suffices for 15 kB a second.
const DEADLINE_DOUBLINGS_MAX: u32 = 5;
/// The free space for temporary files is looked up after rows of this size.
const DISK_CHECK_BYTES: u64 = 4 << 20;
/// A writer's temporary files take at most this part of the space that is still free, so any number of writers leave some.
const FREE_SPACE_DIVISOR: u64 = 4;

pub(super) struct ObjectSink {
    /// See [`TableStore`].
    pub(super) target: Result<Arc<ObjectTarget>, ConnectorError>,
    url: String,
    pub(super) output: Arc<SinkOptions>,
}

pub(super) struct ObjectTarget {
    pub(super) location: ObjectLocation,
    pub(super) output: Arc<SinkOptions>,
    login: Mutex<UploadLogin>,
    /// The outcome of the probe before the first copy.
    probed_deletion: OnceCell<DeletionOutcome>,
}

/// An upload that waits to be completed.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct PreparedUpload {
    v: u32,
    /// Below the sink's path.
    pub(super) name: String,
    /// Its partition, which is part of `name`, too.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    folder: String,
    /// The upload's id, which is empty on Azure. In a store without multipart uploads, the hidden name below the sink's path.
    pub(super) upload: String,
    pub(super) parts: Vec<String>,
    /// The URL of a multipart upload's hidden copy. Release 0.5.0 wrote none, and ignores it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) copy: String,
    pub(super) size: u64,
    pub(super) crc32c: u32,
    pub(super) rows: u64,
    /// A commit has found the hidden file. If the file has neither name afterwards, a loader has taken it.
    #[serde(skip)]
    pub(super) is_witnessed: bool,
}

fn decode(data: &[u8]) -> Result<PreparedUpload, ConnectorError> {
    let wrong =
        |reason: String| ConnectorError::conflict(format!("invalid committable of an upload: {reason}"));
    let prepared: PreparedUpload = serde_json::from_slice(data).map_err(|e| wrong(e.to_string()))?;
    match prepared.v {
        VERSION => Ok(prepared),
        other => Err(wrong(format!("version {other}, this build supports {VERSION}"))),
    }
}

impl ObjectSink {
    pub(super) fn new(store: TableStore, url: String, output: Arc<SinkOptions>) -> Self {
        let target = store.map(|location| {
            Arc::new(ObjectTarget {
                location,
                output: output.clone(),
                login: Mutex::default(),
                probed_deletion: OnceCell::new(),
            })
        });
        Self { target, url, output }
    }
}

impl Sink for ObjectSink {
    fn properties(&self) -> SinkProperties {
        SinkProperties {
            changelog: self.output.changelog,
            own_key: None,
            commits: true,
            has_commit_deadline: false,
            stages_output: true,
            retracts_output: true,
            rejects_rows: false,
            pace: SinkPace::Writes,
            shared_directory: None,
            location: Some(self.url.clone()),
        }
    }

    fn check(&self) -> CheckResult {
        super::check::store(&*self.target.clone()?)
    }

    fn writer(&self, context: SinkContext) -> Result<Box<dyn SinkWriter>, ConnectorError> {
        let target = self.target.clone()?;
        std::fs::create_dir_all(&context.tmp_dir)
            .map_err(|e| io_error("create the directory", &context.tmp_dir, e))?;
        let names = WriterNames::new(
            context.job,
            &context.uid,
            context.attempt,
            context.subtask,
            self.output.extension,
        );
        Ok(Box::new(ObjectWriter {
            parts: PartWriter::new(context.tmp_dir.clone(), names.clone(), self.output.clone()),
            names,
            output: self.output.clone(),
            tmp_dir: context.tmp_dir.clone(),
            keeps_copies: target.location.multipart.is_some(),
            uploader: Uploader::new(target, context),
            early: EarlyFiles::Kept,
            named: 0,
            unchecked_bytes: 0,
            is_disk_short: false,
        }))
    }

    fn commit(&self, _checkpoint: CheckpointId, committables: &[Committable]) -> Result<(), ConnectorError> {
        self.commit_in(&CommitScope::default(), committables)
    }

    fn commit_in(&self, scope: &CommitScope, committables: &[Committable]) -> Result<(), ConnectorError> {
        let target = self.target.clone()?;
        let uploads = committables.iter().map(|c| decode(&c.data));
        let mut uploads: Vec<PreparedUpload> = uploads.collect::<Result<_, _>>()?;
        let witness = StoreWitness::new(&target, scope);
        if let Some(witness) = witness.as_ref().filter(|_| target.location.multipart.is_none()) {
            witness.record(&mut uploads)?;
        }
        complete_all(&target, witness, uploads)
    }

    fn conclude(&self, scope: &CommitScope) -> Result<(), ConnectorError> {
        let target = self.target.as_ref();
        if let Some(witness) = target.ok().and_then(|target| StoreWitness::new(target, scope)) {
            witness.conclude();
        }
        match scope.recovers {
            true => self.target.clone()?.remove_abandoned(scope),
            false => Ok(()),
        }
    }
}

impl ObjectTarget {
    pub(super) fn path(&self, name: &str) -> Result<ObjectPath, ConnectorError> {
        self.location
            .join(name)
            .map_err(|e| ConnectorError::conflict(e.to_string()).caused_by(e))
    }

    pub(super) fn failed(&self, action: &str, name: &str, error: &object_store::Error) -> ConnectorError {
        let full = format!("{}/{name}", self.location.url);
        let error = self.location.error(&full, action, error);
        ConnectorError::io(error.to_string()).caused_by(error)
    }

    fn login(&self) -> MutexGuard<'_, UploadLogin> {
        self.login.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// An upload that the store has not taken. What passes by itself waits for the next checkpoint.
    fn upload_error(&self, action: &str, name: &str, error: &object_store::Error) -> ConnectorError {
        use object_store::Error as E;
        let is_retriable = match error {
            E::Generic { .. } | E::JoinError { .. } | E::AlreadyExists { .. } => true,
            // From whatever precedes the store, unless it says that there is no such bucket.
            E::NotFound { .. } => StoreRefusal::of(error) != Some(StoreRefusal::NoSuchBucket),
            E::PermissionDenied { .. } | E::Unauthenticated { .. } => self.login().on_refused(Instant::now()),
            _ => false,
        };
        let failure = self.failed(action, name, error);
        match is_retriable {
            true => failure.with_kind(ConnectorErrorKind::Postponed),
            false => failure,
        }
    }

    /// Uploads a file so that it is durable and not visible, and returns its record. Each step has its own deadline, which grows
    /// with the `failures` before: the store may only be slow.
    pub(super) async fn upload(&self, file: &ClosedPart, failures: u32) -> Result<Vec<u8>, ConnectorError> {
        let record = self.upload_file(file, failures).await?;
        *self.login() = UploadLogin::Accepted;
        Ok(record)
    }

    async fn upload_file(&self, file: &ClosedPart, failures: u32) -> Result<Vec<u8>, ConnectorError> {
        let deadline = part_deadline(file.part.size.min(SINK_PART_BYTES as u64))
            * (1 << failures.min(DEADLINE_DOUBLINGS_MAX));
        if self.output.stages(&file.part) {
            return rolling::piece_record(self.upload_hidden(file, deadline).await?, &file.part);
        }
        let (upload, parts, copy) = match &self.location.multipart {
            Some(multipart) => {
                let copy = self.upload_copy(file, deadline).await?;
                let (upload, parts) = self.upload_incomplete(multipart.as_ref(), file, deadline).await?;
                (upload, parts, copy.unwrap_or_default())
            }
            None => (
                self.upload_hidden(file, deadline).await?,
                Vec::new(),
                String::new(),
            ),
        };
        let prepared = PreparedUpload {
            v: VERSION,
            name: file.name.clone(),
            folder: file.part.folder.clone(),
            upload,
            parts,
            copy,
            size: file.part.size,
            crc32c: file.part.crc32c,
            rows: file.part.rows,
            is_witnessed: false,
        };
        serde_json::to_vec(&prepared).map_err(|e| {
            ConnectorError::conflict(format!("failed to encode the committable of an upload: {e}"))
                .caused_by(e)
        })
    }

    /// Stores the hidden copy of a file, and returns its URL. `None` if the store would keep the copy for ever.
    async fn upload_copy(
        &self,
        file: &ClosedPart,
        deadline: Duration,
    ) -> Result<Option<String>, ConnectorError> {
        let probe = || self.probe_deletion(format!("{}-probe", file.hidden_name));
        if let DeletionOutcome::Refused(_) = self.probed_deletion.get_or_try_init(probe).await? {
            return Ok(None);
        }
        let hidden_name = self.upload_hidden(file, deadline).await?;
        Ok(Some(format!("{}/{hidden_name}", self.location.url)))
    }

    /// Writes an empty object and deletes it. A retention policy refuses only the deletion of an object that exists.
    async fn probe_deletion(&self, name: String) -> Result<DeletionOutcome, ConnectorError> {
        let path = self.path(&name)?;
        let written = upload_step(
            STORAGE_DEADLINE,
            self.location.store.put(&path, PutPayload::new()),
        )
        .await?;
        written.map_err(|e| self.upload_error("write", &name, &e))?;
        let deletion = upload_step(STORAGE_DEADLINE, self.try_delete(&name)).await?;
        deletion.map_err(|error| error.with_kind(ConnectorErrorKind::Postponed))
    }

    /// Why uploads have no copies. The error names the probe's object, which stays.
    pub(super) fn refused_deletion(&self) -> Option<&ConnectorError> {
        match self.probed_deletion.get()? {
            DeletionOutcome::Done => None,
            DeletionOutcome::Refused(error) => Some(error),
        }
    }

    /// Uploads a file's parts without completing the upload. Returns the ids of the upload and of the parts.
    async fn upload_incomplete(
        &self,
        multipart: &dyn MultipartStore,
        file: &ClosedPart,
        deadline: Duration,
    ) -> Result<(MultipartId, Vec<String>), ConnectorError> {
        let path = self.path(&file.name)?;
        let upload = upload_step(STORAGE_DEADLINE, multipart.create_multipart(&path))
            .await?
            .map_err(|e| self.upload_error("begin the upload of", &file.name, &e))?;
        let put = |index, body| multipart.put_part(&path, &upload, index, body);
        let parts = self.upload_parts(file, deadline, put).await;
        if parts.is_err() {
            // Best effort: an upload that stays costs space, nothing else.
            let _ = upload_step(STORAGE_DEADLINE, multipart.abort_multipart(&path, &upload)).await;
        }
        Ok((upload, parts?.into_iter().map(|id| id.content_id).collect()))
    }

    /// Writes a whole file under its hidden name, and returns that.
    async fn upload_hidden(&self, file: &ClosedPart, deadline: Duration) -> Result<String, ConnectorError> {
        let path = self.path(&file.hidden_name)?;
        let failed = |e: object_store::Error| self.upload_error("write", &file.hidden_name, &e);
        if file.part.size <= SINK_PART_BYTES as u64 {
            let body = read_range(file.part.clone(), 0, file.part.size).await?;
            let request = self.location.store.put(&path, PutPayload::from_bytes(body));
            upload_step(deadline, request).await?.map_err(failed)?;
            return Ok(file.hidden_name.clone());
        }
        let begun = upload_step(STORAGE_DEADLINE, self.location.store.put_multipart(&path)).await?;
        let mut upload = begun.map_err(failed)?;
        let written = self
            .upload_parts(file, deadline, |_, body| upload.put_part(body))
            .await;
        if let Err(error) = written {
            // Best effort: the next recovery removes what stays.
            let _ = upload_step(STORAGE_DEADLINE, upload.abort()).await;
            return Err(error);
        }
        // The last part may still be on its way.
        let closed = upload_step(deadline, upload.complete()).await?;
        closed.map_err(failed)?;
        Ok(file.hidden_name.clone())
    }

    /// Calls `put` with the index and the content of each part, one after the other.
    async fn upload_parts<T, F: Future<Output = object_store::Result<T>>>(
        &self,
        file: &ClosedPart,
        deadline: Duration,
        mut put: impl FnMut(usize, PutPayload) -> F,
    ) -> Result<Vec<T>, ConnectorError> {
        let mut results = Vec::new();
        let mut offset = 0;
        while offset < file.part.size {
            let length = (file.part.size - offset).min(SINK_PART_BYTES as u64);
            let body = read_range(file.part.clone(), offset, length).await?;
            let request = put(results.len(), PutPayload::from_bytes(body));
            let result = upload_step(deadline, request).await?;
            results.push(result.map_err(|e| self.upload_error("upload", &file.name, &e))?);
            offset += length;
        }
        Ok(results)
    }
}

pub(super) fn part_deadline(bytes: u64) -> Duration {
    STORAGE_DEADLINE + Duration::from_secs(bytes / STORAGE_BYTES_PER_SECOND_MIN)
}

/// Reads from a temporary file without blocking the IO pool.
async fn read_range(part: Arc<PartFile>, offset: u64, length: u64) -> Result<Bytes, ConnectorError> {
    let read = holdfast_runtime::blocking(move || {
        let mut body = vec![0; usize::try_from(length).unwrap_or(SINK_PART_BYTES)];
        part.with_file(|file| file.read_exact_at(&mut body, offset))?
            .map_err(|e| io_error("read", part.temp.path(), e))?;
        Ok(Bytes::from(body))
    });
    read.await
        .map_err(|e| ConnectorError::io(format!("an upload was interrupted: {e}")).caused_by(e))?
}

/// A file to be uploaded.
#[derive(Clone)]
pub(super) struct ClosedPart {
    /// Its names below the sink's path: when it is committed, and until then.
    name: String,
    hidden_name: String,
    pub(super) part: Arc<PartFile>,
}

/// What becomes of the files that are closed before a barrier.
#[derive(Clone, Copy)]
enum EarlyFiles {
    /// They wait for the barrier.
    Kept,
    /// They are uploaded, and their names have this checkpoint: the one after the last barrier. The next barrier may have a
    /// greater number, but no checkpoint between the two can complete, so a recovery decides the same for either.
    Uploaded(CheckpointId),
    /// No checkpoint follows.
    Deleted,
}

struct ObjectWriter {
    names: WriterNames,
    output: Arc<SinkOptions>,
    tmp_dir: PathBuf,
    parts: PartWriter,
    /// Whether the hidden files are copies of uploads. They are in the staging directory, which a recovery sweeps.
    keeps_copies: bool,
    uploader: Arc<Uploader>,
    early: EarlyFiles,
    /// Files that were queued since the last barrier.
    named: usize,
    /// Of the rows since the free space was looked up.
    unchecked_bytes: u64,
    is_disk_short: bool,
}

impl ObjectWriter {
    fn name(&mut self, parts: Vec<PartFile>, checkpoint: CheckpointId) -> Vec<ClosedPart> {
        let first = self.named;
        self.named += parts.len();
        let named = parts.into_iter().zip(first..).map(|(part, index)| ClosedPart {
            name: format!("{}{}", part.folder, self.names.committed(checkpoint, index)),
            hidden_name: match self.keeps_copies || self.output.stages(&part) {
                true => self.names.piece(part.number),
                // Outside of its partition, which a recovery then need not visit.
                false => self.names.pending(part.number, checkpoint),
            },
            part: Arc::new(part),
        });
        named.collect()
    }

    /// Returns whether the open files take so much of the disk that they are due. A disk that does not answer limits nothing.
    fn check_disk(&mut self) -> bool {
        if self.unchecked_bytes < DISK_CHECK_BYTES && !self.is_disk_short {
            return false;
        }
        self.unchecked_bytes = 0;
        let free = rustix::fs::statvfs(&self.tmp_dir).map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize));
        let share = (free.unwrap_or(u64::MAX) / FREE_SPACE_DIVISOR).max(2 * DISK_CHECK_BYTES);
        let open_bytes = self.parts.open_file_bytes();
        self.is_disk_short = open_bytes + self.uploader.waiting_file_bytes() > share;
        open_bytes > share / 2
    }
}

impl SinkWriter for ObjectWriter {
    fn write_early(&mut self, terms: EarlyWrites) {
        self.uploader.set_budget(terms.budget);
        self.early = terms
            .next_checkpoint
            .map_or(EarlyFiles::Deleted, EarlyFiles::Uploaded);
    }

    fn memory_bytes(&self) -> usize {
        self.parts.memory_bytes()
    }

    fn poll(&mut self, _now_ms: u64) -> Result<Readiness, ConnectorError> {
        let checkpoint = match self.early {
            EarlyFiles::Kept => return Ok(Readiness::Ready(None)),
            EarlyFiles::Uploaded(checkpoint) => Some(checkpoint),
            EarlyFiles::Deleted => None,
        };
        let is_due = self.check_disk()
            || self
                .uploader
                .is_due(self.parts.open_row_bytes(), self.parts.open_files());
        if is_due && checkpoint.is_none() {
            self.parts.take()?;
        } else if is_due && self.parts.may_close_early() {
            self.parts.close_open()?;
        }
        let closed = self.parts.take_closed();
        if let Some(checkpoint) = checkpoint.filter(|_| !closed.is_empty()) {
            let files = self.name(closed, checkpoint);
            self.uploader.add(files, None);
        }
        self.uploader.poll(
            self.parts.open_row_bytes(),
            self.parts.open_files(),
            self.is_disk_short,
        )
    }

    fn write(&mut self, rows: &RecordBatch) -> Result<(), ConnectorError> {
        self.write_changelog(rows, &[])
    }

    fn write_changelog(&mut self, rows: &RecordBatch, kinds: &[RowKind]) -> Result<(), ConnectorError> {
        let former_bytes = self.parts.open_row_bytes();
        self.parts.write(rows, kinds)?;
        self.unchecked_bytes += self.parts.open_row_bytes() - former_bytes;
        Ok(())
    }

    fn prepare(&mut self, checkpoint: CheckpointId) -> Result<PrepareJob, ConnectorError> {
        let parts = self.parts.take()?;
        let files = self.name(parts, checkpoint);
        self.uploader.add(files, Some(checkpoint));
        self.named = 0;
        if let EarlyFiles::Uploaded(next) = &mut self.early {
            debug_assert!(
                *next <= checkpoint,
                "a name must not have a later checkpoint than its barrier"
            );
            *next = CheckpointId(checkpoint.0 + 1);
        }
        let uploader = self.uploader.clone();
        Ok(Box::new(move || uploader.finish(checkpoint)))
    }
}

/// Runs a request to the store on the IO pool and blocks until it ends.
pub(super) fn wait<T: Send + 'static>(
    deadline: Duration,
    work: impl Future<Output = T> + Send + 'static,
) -> Result<T, ConnectorError> {
    io_pool::block_on(deadline, move || work).map_err(|e| ConnectorError::io(request_failed(e)))
}

/// A step of an upload. After a timeout the upload is repeated.
async fn upload_step<T>(timeout: Duration, request: impl Future<Output = T>) -> Result<T, ConnectorError> {
    let result = tokio::time::timeout(timeout, request).await;
    result.map_err(|_| ConnectorError::postponed(request_failed(IoPoolError::TimedOut(timeout))))
}

fn request_failed(error: IoPoolError) -> String {
    format!("object store request failed: {error}")
}
