//! The `filesystem` sink on object stores. Output is buffered in a temporary file and uploaded in parts at the barrier. The
//! upload is completed, and becomes visible, when the checkpoint is complete.
//!
//! Uploads of abandoned attempts stay invisible; a lifecycle rule of the store removes them.

use super::multipart_commit::complete_all;
use super::names::{self, WriterNames};
use super::output::SinkOptions;
use super::part::{PartFile, PartWriter};
use crate::io_error;
use crate::partition::split_folder;
use arrow::record_batch::RecordBatch;
use bytes::Bytes;
use futures::future::join_all;
use holdfast_common::limits::{SINK_PART_BYTES, STORAGE_BYTES_PER_SECOND_MIN, STORAGE_DEADLINE};
use holdfast_common::{AttemptId, CheckpointId, JobId};
use holdfast_dataflow::connector::{
    Changelog, Committable, ConnectorError, ConnectorErrorKind, PrepareJob, RowKind, Sink, SinkContext,
    SinkWriter,
};
use holdfast_dataflow::options::Options;
use holdfast_runtime::io_pool::{self, IoPoolError};
use holdfast_storage::object_store::list::PaginatedListOptions;
use holdfast_storage::object_store::multipart::MultipartStore;
use holdfast_storage::object_store::path::Path as ObjectPath;
use holdfast_storage::object_store::{self, MultipartId, ObjectStore as _, ObjectStoreExt as _, PutPayload};
use holdfast_storage::{ObjectLocation, S3Settings, StorageError, StoreRefusal};
use serde::{Deserialize, Serialize};
use std::future::{Future, poll_fn};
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
    target: Arc<ObjectTarget>,
}

pub(super) struct ObjectTarget {
    pub(super) location: ObjectLocation,
    pub(super) multipart: Arc<dyn MultipartStore>,
    output: Arc<SinkOptions>,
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
    pub(super) fn open(
        options: &Options<'_>,
        url: &str,
        s3: &S3Settings,
        output: Arc<SinkOptions>,
    ) -> Result<Self, ConnectorError> {
        let location = ObjectLocation::open(url, s3)
            .map_err(|e| options.invalid("path", &format!("is invalid: {e}")))?;
        let Some(multipart) = location.multipart.clone() else {
            return Err(options.invalid("path", "is in a store that does not support multipart uploads"));
        };
        Ok(Self {
            target: Arc::new(ObjectTarget {
                location,
                multipart,
                output,
            }),
        })
    }
}

impl Sink for ObjectSink {
    fn changelog(&self) -> Changelog {
        self.target.output.changelog
    }

    fn writer(&self, context: SinkContext) -> Result<Box<dyn SinkWriter>, ConnectorError> {
        std::fs::create_dir_all(&context.tmp_dir)
            .map_err(|e| io_error("create the directory", &context.tmp_dir, e))?;
        let names = WriterNames::new(
            context.job,
            &context.uid,
            context.attempt,
            context.subtask,
            self.target.output.extension,
        );
        let parts = PartWriter::new(context.tmp_dir, names.clone(), self.target.output.clone());
        Ok(Box::new(ObjectWriter {
            target: self.target.clone(),
            names,
            subtask: context.subtask,
            parts,
            waiting: Arc::default(),
        }))
    }

    fn commits(&self) -> bool {
        true
    }

    fn stages_output(&self) -> bool {
        true
    }

    fn commit(&self, _checkpoint: CheckpointId, committables: &[Committable]) -> Result<(), ConnectorError> {
        let uploads = committables.iter().map(|c| decode(&c.data));
        complete_all(&self.target, uploads.collect::<Result<_, _>>()?)
    }

    fn recover(
        &self,
        job: JobId,
        attempt: AttemptId,
        restored: Option<CheckpointId>,
    ) -> Result<(), ConnectorError> {
        self.target.remove_abandoned(job, attempt, restored)
    }

    fn location(&self) -> Option<String> {
        Some(self.target.location.url.clone())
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
        let error = StorageError::from_store(&full, action, error);
        ConnectorError::io(error.to_string()).caused_by(error)
    }

    fn remove_abandoned(
        &self,
        job: JobId,
        attempt: AttemptId,
        restored: Option<CheckpointId>,
    ) -> Result<(), ConnectorError> {
        let abandoned = self.abandoned(job, attempt, restored)?;
        for name in abandoned
            .iter()
            .flat_map(|path| self.output.to_remove_with(self.location.strip(path)))
        {
            let path = self.path(&name)?;
            let (store, target) = (self.location.store.clone(), path);
            // S3 accepts the deletion of a missing object, so "not found" comes from a proxy.
            let deleted = wait(STORAGE_DEADLINE, async move { store.delete(&target).await })?;
            deleted.map_err(|e| self.failed("delete", &name, &e))?;
        }
        Ok(())
    }

    /// Visible objects that the restored checkpoint does not know. A job that has run for long has many that it knows; they
    /// are skipped where the store lists by name.
    fn abandoned(
        &self,
        job: JobId,
        attempt: AttemptId,
        restored: Option<CheckpointId>,
    ) -> Result<Vec<ObjectPath>, ConnectorError> {
        let Some(pages) = &self.location.pages else {
            return self.abandoned_among_all(job, attempt, restored);
        };
        // Nothing but the job's own names: those of others may be no paths for the client, which fails for the whole page then.
        // Partitions are listed all in one, since a request for each would take too long.
        let own = names::results_of(job);
        let prefix = self
            .path(self.output.partitioning.prefix(0).unwrap_or(&own))?
            .to_string();
        let (mut found, mut options) = (Vec::new(), PaginatedListOptions::default());
        loop {
            let (pages, prefix) = (pages.clone(), prefix.clone());
            let listed = wait(STORAGE_DEADLINE, async move {
                pages.list_paginated(Some(&prefix), options).await
            })?;
            let page = match listed {
                Err(object_store::Error::NotFound { .. }) => return Ok(found),
                page => page.map_err(|e| self.failed("list", "", &e))?,
            };
            let mut skip_until = String::new();
            for object in page.result.objects {
                let text = self.location.strip(&object.location);
                if text <= skip_until {
                    continue;
                }
                skip_until.clear();
                let (folder, file) = split_folder(&text);
                let Some(name) = names::parse(file, job, self.output.extension) else {
                    continue;
                };
                if name.is_abandoned(attempt, restored) {
                    found.push(object.location);
                } else if let Some(position) = names::skip_past_known(name, file, restored) {
                    skip_until = format!("{folder}{position}");
                }
            }
            options = PaginatedListOptions::default();
            match page.page_token {
                None => return Ok(found),
                Some(_) if !skip_until.is_empty() => {
                    options.offset = Some(self.path(&skip_until)?.to_string())
                }
                token => options.page_token = token,
            }
        }
    }

    /// The same for stores that list whole directories only.
    fn abandoned_among_all(
        &self,
        job: JobId,
        attempt: AttemptId,
        restored: Option<CheckpointId>,
    ) -> Result<Vec<ObjectPath>, ConnectorError> {
        let mut listing = self.location.store.list(Some(&self.location.prefix));
        let mut found = Vec::new();
        loop {
            // The deadline is for the next object, not for however many there are.
            let (rest, next) = wait(STORAGE_DEADLINE, async move {
                let next = poll_fn(|context| listing.as_mut().poll_next(context)).await;
                (listing, next)
            })?;
            listing = rest;
            let object = match next {
                Some(Ok(object)) => object,
                None | Some(Err(object_store::Error::NotFound { .. })) => return Ok(found),
                Some(Err(e)) => return Err(self.failed("list", "", &e)),
            };
            let name = names::parse(
                split_folder(&self.location.strip(&object.location)).1,
                job,
                self.output.extension,
            );
            if name.is_some_and(|name| name.is_abandoned(attempt, restored)) {
                found.push(object.location);
            }
        }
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
        let uploads = wait(Duration::MAX, async move {
            join_all(files.iter().map(|(_, name, part)| target.upload(name, part))).await
        })?;
        let records = uploads.into_iter().map(|prepared| {
            serde_json::to_vec(&prepared?).map_err(|e| {
                ConnectorError::conflict(format!("failed to encode the committable of an upload: {e}"))
                    .caused_by(e)
            })
        });
        Ok(records.collect())
    }

    /// Uploads a file's parts without completing the upload.
    async fn upload(&self, name: &str, part: &Arc<PartFile>) -> Result<PreparedUpload, ConnectorError> {
        let path = self.path(name)?;
        let upload = upload_step(STORAGE_DEADLINE, self.multipart.create_multipart(&path))
            .await?
            .map_err(|e| self.upload_error("begin the upload of", name, &e))?;
        let result = self.upload_parts(&path, &upload, name, part).await;
        if result.is_err() {
            // Best effort: an upload that stays costs space, nothing else.
            let _ = upload_step(STORAGE_DEADLINE, self.multipart.abort_multipart(&path, &upload)).await;
        }
        result
    }

    async fn upload_parts(
        &self,
        path: &ObjectPath,
        upload: &MultipartId,
        name: &str,
        part: &Arc<PartFile>,
    ) -> Result<PreparedUpload, ConnectorError> {
        let mut ids = Vec::new();
        let mut offset = 0;
        while offset < part.size {
            let length = (part.size - offset).min(SINK_PART_BYTES as u64);
            let body = read_range(part.clone(), offset, length).await?;
            let deadline = STORAGE_DEADLINE + Duration::from_secs(length / STORAGE_BYTES_PER_SECOND_MIN);
            let put = self
                .multipart
                .put_part(path, upload, ids.len(), PutPayload::from_bytes(body));
            let id = upload_step(deadline, put)
                .await?
                .map_err(|e| self.upload_error("upload", name, &e))?;
            ids.push(id.content_id);
            offset += length;
        }
        Ok(PreparedUpload {
            v: VERSION,
            name: name.to_owned(),
            folder: part.folder.clone(),
            upload: upload.to_owned(),
            parts: ids,
            size: part.size,
            crc32c: part.crc32c,
            rows: part.rows,
        })
    }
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

/// A file to be uploaded, with its checkpoint and its name in the store.
type ClosedPart = (CheckpointId, String, Arc<PartFile>);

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
            .map(|(index, part)| {
                let name = format!("{}{}", part.folder, self.names.committed(checkpoint, index));
                (checkpoint, name, Arc::new(part))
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
                        let (checkpoint, ..) = waiting.closed.remove(at);
                        waiting.done.push(Committable {
                            checkpoint,
                            subtask,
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
