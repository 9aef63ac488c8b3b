//! The `filesystem` sink on stores. Output is buffered in a temporary file, and uploaded at the barrier. It becomes visible when
//! the checkpoint is complete: an object store then completes the multipart upload, and HDFS renames a hidden file.
//!
//! Uploads of abandoned attempts stay invisible. A lifecycle rule of the store removes them, and a recovery the hidden files.

use super::names::WriterNames;
use super::object_commit::complete_all;
use super::output::SinkOptions;
use super::part::{PartFile, PartWriter};
use super::rolling;
use crate::io_error;
use crate::path::{TableStore, require_level};
use arrow::record_batch::RecordBatch;
use bytes::Bytes;
use futures::future::join_all;
use holdfast_common::limits::{SINK_PART_BYTES, STORAGE_BYTES_PER_SECOND_MIN, STORAGE_DEADLINE};
use holdfast_common::location::StoreKind;
use holdfast_common::{AttemptId, CheckpointId, JobId};
use holdfast_dataflow::connector::{
    CommitScope, Committable, ConnectorError, ConnectorErrorKind, PrepareJob, RowKind, Sink, SinkContext,
    SinkPace, SinkProperties, SinkWriter,
};
use holdfast_runtime::io_pool::{self, IoPoolError};
use holdfast_storage::object_store::multipart::MultipartStore;
use holdfast_storage::object_store::path::Path as ObjectPath;
use holdfast_storage::object_store::{self, MultipartId, ObjectStoreExt as _, PutPayload};
use holdfast_storage::{ObjectLocation, StoreRefusal};
use serde::{Deserialize, Serialize};
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

const VERSION: u32 = 1;

/// How long one checkpoint's uploads may take: what is done stays done, the rest goes with the next checkpoint. Well below the
/// deadline after which a task fails.
const UPLOAD_TIME_PER_CHECKPOINT: Duration = Duration::from_secs(300);

/// Files that are uploaded concurrently: many partitions make many small files. Each holds one part in memory.
const CONCURRENT_UPLOADS: usize = 8;

/// A checked sink table.
pub(super) struct ObjectSink {
    /// See [`TableStore`].
    pub(super) target: Result<Arc<ObjectTarget>, ConnectorError>,
    url: String,
    pub(super) output: Arc<SinkOptions>,
}

pub(super) struct ObjectTarget {
    pub(super) location: ObjectLocation,
    pub(super) output: Arc<SinkOptions>,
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
    pub(super) size: u64,
    crc32c: u32,
    pub(super) rows: u64,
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
            pace: SinkPace::Uploads,
            shared_directory: None,
            location: Some(self.url.clone()),
        }
    }

    fn writer(&self, context: SinkContext) -> Result<Box<dyn SinkWriter>, ConnectorError> {
        let target = self.target.clone()?;
        if !matches!(target.location.kind, StoreKind::S3 | StoreKind::Memory) {
            require_level(context.feature_level, &self.url)?;
        }
        std::fs::create_dir_all(&context.tmp_dir)
            .map_err(|e| io_error("create the directory", &context.tmp_dir, e))?;
        let names = WriterNames::new(
            context.job,
            &context.uid,
            context.attempt,
            context.subtask,
            self.output.extension,
        );
        let parts = PartWriter::new(context.tmp_dir, names.clone(), self.output.clone());
        Ok(Box::new(ObjectWriter {
            target,
            names,
            subtask: context.subtask,
            parts,
            waiting: Arc::default(),
        }))
    }

    fn commit(&self, _checkpoint: CheckpointId, committables: &[Committable]) -> Result<(), ConnectorError> {
        let uploads = committables.iter().map(|c| decode(&c.data));
        complete_all(&self.target.clone()?, uploads.collect::<Result<_, _>>()?)
    }

    fn recover(
        &self,
        job: JobId,
        attempt: AttemptId,
        restored: Option<CheckpointId>,
    ) -> Result<(), ConnectorError> {
        self.conclude(&CommitScope::of_recovery(job, attempt, restored))
    }

    fn conclude(&self, scope: &CommitScope) -> Result<(), ConnectorError> {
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

    /// An upload that the store has not taken. What passes by itself waits for the next checkpoint.
    fn upload_error(&self, action: &str, name: &str, error: &object_store::Error) -> ConnectorError {
        use object_store::Error as E;
        let is_retriable = match error {
            E::Generic { .. } | E::JoinError { .. } | E::AlreadyExists { .. } => true,
            // From whatever precedes the store, unless it says that there is no such bucket.
            E::NotFound { .. } => StoreRefusal::of(error) != Some(StoreRefusal::NoSuchBucket),
            _ => false,
        };
        let failure = self.failed(action, name, error);
        match is_retriable {
            true => failure.with_kind(ConnectorErrorKind::Postponed),
            false => failure,
        }
    }

    /// Uploads files concurrently, and returns their records in the same order.
    fn upload_all(
        self: &Arc<Self>,
        files: &[ClosedPart],
    ) -> Result<Vec<Result<Vec<u8>, ConnectorError>>, ConnectorError> {
        let (target, files) = (self.clone(), files.to_vec());
        // Each step of an upload has its own timeout. The caller keeps the last reference to each temporary file.
        let uploads = io_pool::block_on(Duration::MAX, move || async move {
            join_all(files.iter().map(|file| target.upload(file))).await
        });
        uploads.map_err(|e| ConnectorError::io(request_failed(e)))
    }

    /// Uploads a file so that it is durable and not visible, and returns its record.
    async fn upload(&self, file: &ClosedPart) -> Result<Vec<u8>, ConnectorError> {
        if self.output.stages(&file.part) {
            return rolling::piece_record(self.upload_hidden(file).await?, &file.part);
        }
        let (upload, parts) = match &self.location.multipart {
            Some(multipart) => self.upload_incomplete(multipart.as_ref(), file).await?,
            None => (self.upload_hidden(file).await?, Vec::new()),
        };
        let prepared = PreparedUpload {
            v: VERSION,
            name: file.name.clone(),
            folder: file.part.folder.clone(),
            upload,
            parts,
            size: file.part.size,
            crc32c: file.part.crc32c,
            rows: file.part.rows,
        };
        serde_json::to_vec(&prepared).map_err(|e| {
            ConnectorError::conflict(format!("failed to encode the committable of an upload: {e}"))
                .caused_by(e)
        })
    }

    /// Uploads a file's parts without completing the upload. Returns the ids of the upload and of the parts.
    async fn upload_incomplete(
        &self,
        multipart: &dyn MultipartStore,
        file: &ClosedPart,
    ) -> Result<(MultipartId, Vec<String>), ConnectorError> {
        let path = self.path(&file.name)?;
        let upload = upload_step(STORAGE_DEADLINE, multipart.create_multipart(&path))
            .await?
            .map_err(|e| self.upload_error("begin the upload of", &file.name, &e))?;
        let put = |index, body| multipart.put_part(&path, &upload, index, body);
        let parts = self.upload_parts(file, put).await;
        if parts.is_err() {
            // Best effort: an upload that stays costs space, nothing else.
            let _ = upload_step(STORAGE_DEADLINE, multipart.abort_multipart(&path, &upload)).await;
        }
        Ok((upload, parts?.into_iter().map(|id| id.content_id).collect()))
    }

    /// Writes a whole file under its hidden name, and returns that.
    async fn upload_hidden(&self, file: &ClosedPart) -> Result<String, ConnectorError> {
        let path = self.path(&file.hidden_name)?;
        let failed = |e: object_store::Error| self.upload_error("write", &file.hidden_name, &e);
        if file.part.size <= SINK_PART_BYTES as u64 {
            let body = read_range(file.part.clone(), 0, file.part.size).await?;
            let request = self.location.store.put(&path, PutPayload::from_bytes(body));
            upload_step(part_deadline(file.part.size), request)
                .await?
                .map_err(failed)?;
            return Ok(file.hidden_name.clone());
        }
        let begun = upload_step(STORAGE_DEADLINE, self.location.store.put_multipart(&path)).await?;
        let mut upload = begun.map_err(failed)?;
        let written = self.upload_parts(file, |_, body| upload.put_part(body)).await;
        if let Err(error) = written {
            // Best effort: the next recovery removes what stays.
            let _ = upload_step(STORAGE_DEADLINE, upload.abort()).await;
            return Err(error);
        }
        // The last part may still be on its way.
        let closed = upload_step(part_deadline(SINK_PART_BYTES as u64), upload.complete()).await?;
        closed.map_err(failed)?;
        Ok(file.hidden_name.clone())
    }

    /// Calls `put` with the index and the content of each part, one after the other.
    async fn upload_parts<T, F: Future<Output = object_store::Result<T>>>(
        &self,
        file: &ClosedPart,
        mut put: impl FnMut(usize, PutPayload) -> F,
    ) -> Result<Vec<T>, ConnectorError> {
        let mut results = Vec::new();
        let mut offset = 0;
        while offset < file.part.size {
            let length = (file.part.size - offset).min(SINK_PART_BYTES as u64);
            let body = read_range(file.part.clone(), offset, length).await?;
            let request = put(results.len(), PutPayload::from_bytes(body));
            let result = upload_step(part_deadline(length), request).await?;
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
struct ClosedPart {
    checkpoint: CheckpointId,
    /// Its names below the sink's path: when it is committed, and until then in a store that renames or if it is staged.
    name: String,
    hidden_name: String,
    part: Arc<PartFile>,
}

struct ObjectWriter {
    target: Arc<ObjectTarget>,
    names: WriterNames,
    subtask: u32,
    parts: PartWriter,
    /// Uploads that are due. An outage of the store leaves them here for the next checkpoint, so that the job lives on.
    waiting: Arc<Mutex<UploadQueue>>,
}

#[derive(Default)]
struct UploadQueue {
    closed: Vec<ClosedPart>,
    done: Vec<Committable>,
}

impl SinkWriter for ObjectWriter {
    fn write(&mut self, rows: &RecordBatch) -> Result<(), ConnectorError> {
        self.parts.write(rows, &[])
    }

    fn write_changelog(&mut self, rows: &RecordBatch, kinds: &[RowKind]) -> Result<(), ConnectorError> {
        self.parts.write(rows, kinds)
    }

    fn prepare(&mut self, checkpoint: CheckpointId) -> Result<PrepareJob, ConnectorError> {
        let parts = self.parts.take()?;
        let (target, waiting, subtask) = (self.target.clone(), self.waiting.clone(), self.subtask);
        let named: Vec<_> = parts
            .into_iter()
            .enumerate()
            .map(|(index, part)| ClosedPart {
                checkpoint,
                name: format!("{}{}", part.folder, self.names.committed(checkpoint, index)),
                hidden_name: match target.output.stages(&part) {
                    true => self.names.piece(part.number),
                    // Outside of its partition, which a recovery then need not visit.
                    false => self.names.pending(part.number, checkpoint),
                },
                part: Arc::new(part),
            })
            .collect();
        let mut queue = Some(named);
        // An earlier job may hold the lock for as long as its uploads take; this thread must not wait for it.
        if let Ok(mut free) = self.waiting.try_lock() {
            free.closed.extend(queue.take().into_iter().flatten());
        }
        let rest = PendingUploads {
            parts: queue.unwrap_or_default(),
            waiting,
        };
        Ok(Box::new(move || rest.upload(&target, subtask)))
    }
}

/// Parts that could not be queued when they were closed; they are queued when the job runs or is dropped.
struct PendingUploads {
    parts: Vec<ClosedPart>,
    waiting: Arc<Mutex<UploadQueue>>,
}

impl PendingUploads {
    fn upload(
        mut self,
        target: &Arc<ObjectTarget>,
        subtask: u32,
    ) -> Result<Vec<Committable>, ConnectorError> {
        // Also the time for which an earlier job holds the lock.
        let begun = Instant::now();
        let mut guard = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        let waiting = &mut *guard;
        waiting.closed.append(&mut self.parts);
        while !waiting.closed.is_empty() {
            if begun.elapsed() >= UPLOAD_TIME_PER_CHECKPOINT {
                let left = waiting.closed.len();
                return Err(ConnectorError::postponed(format!(
                    "{left} files are still to be uploaded after {} s",
                    UPLOAD_TIME_PER_CHECKPOINT.as_secs()
                )));
            }
            let round = &waiting.closed[..waiting.closed.len().min(CONCURRENT_UPLOADS)];
            let mut failure = None;
            let mut at = 0;
            for result in target.upload_all(round)? {
                match result {
                    Ok(data) => {
                        let checkpoint = waiting.closed.remove(at).checkpoint;
                        waiting.done.push(Committable {
                            checkpoint,
                            subtask,
                            deadline: None,
                            data,
                        });
                    }
                    Err(error) => {
                        failure.get_or_insert(error);
                        at += 1;
                    }
                }
            }
            failure.map_or(Ok(()), Err)?;
        }
        Ok(std::mem::take(&mut waiting.done))
    }
}

impl Drop for PendingUploads {
    fn drop(&mut self) {
        if !self.parts.is_empty() {
            let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
            waiting.closed.append(&mut self.parts);
        }
    }
}

/// Runs a request to the store on the IO pool and blocks until it ends.
pub(super) fn wait<T: Send + 'static>(
    deadline: Duration,
    work: impl Future<Output = T> + Send + 'static,
) -> Result<T, ConnectorError> {
    io_pool::block_on(deadline, move || work).map_err(|e| ConnectorError::io(request_failed(e)))
}

/// A step of an upload. After a timeout the next checkpoint repeats the upload.
async fn upload_step<T>(timeout: Duration, request: impl Future<Output = T>) -> Result<T, ConnectorError> {
    let result = tokio::time::timeout(timeout, request).await;
    result.map_err(|_| ConnectorError::postponed(request_failed(IoPoolError::TimedOut(timeout))))
}

fn request_failed(error: IoPoolError) -> String {
    format!("object store request failed: {error}")
}
