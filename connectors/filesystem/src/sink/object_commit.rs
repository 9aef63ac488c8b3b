//! The commit of the sink on stores: completes multipart uploads or renames hidden files, concurrently and independently.
//!
//! An upload that the store has lost is repeated from its hidden copy, with the same name and bytes. The commit records the
//! visible files and then deletes their copies, so a later try can distinguish a file that a loader has taken (ADR 0101).
//!
//! A request that is in flight when its worker is declared lost can take effect after a recovery has cleaned up.

use super::object::{ObjectTarget, PreparedUpload, part_deadline, wait};
use super::store_witness::StoreWitness;
use futures::future::join_all;
use holdfast_common::limits::SINK_PART_BYTES;
use holdfast_common::markers::COMMITTED_ROWS_LOST;
use holdfast_dataflow::connector::{ConnectorError, ConnectorErrorKind};
use holdfast_storage::StoreRefusal;
use holdfast_storage::object_store::multipart::{MultipartStore, PartId};
use holdfast_storage::object_store::{self, MultipartId, ObjectStoreExt as _};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// Uploads that are completed at once: a store takes tens of milliseconds for each, and a checkpoint after an outage has
/// thousands.
const CONCURRENT_REQUESTS: usize = 16;

/// A file without a copy or a witness is missing. The store has lost it, or a loader has taken it: only a user knows which.
const MAYBE_LOST: ConnectorErrorKind = ConnectorErrorKind::TransactionLost { is_partial: true };

/// Completes uploads; those that are complete already are skipped.
///
/// # Errors
/// [`ConnectorError::io`] if the store is unreachable, once the running requests have ended. A conflict or a lost upload is
/// returned when all others are complete: it would not go away, and they would be lost with it.
pub(super) fn complete_all(
    target: &Arc<ObjectTarget>,
    witness: Option<StoreWitness>,
    uploads: Vec<PreparedUpload>,
) -> Result<(), ConnectorError> {
    let target = Arc::clone(target);
    // Each request has its own timeout.
    wait(Duration::MAX, async move {
        let (mut waiting, mut running) = (uploads.into_iter(), JoinSet::new());
        let (mut failure, mut conflict, mut lost) = (None, None, None);
        let mut completed = Vec::new();
        let outcome = loop {
            let free = match failure {
                None => CONCURRENT_REQUESTS - running.len(),
                Some(_) => 0,
            };
            for upload in waiting.by_ref().take(free) {
                let target = Arc::clone(&target);
                let witness = witness.clone();
                running.spawn(async move {
                    let result = target.complete(&upload, witness.as_ref()).await;
                    result.map(|()| upload)
                });
            }
            let error = match running.join_next().await {
                None => break failure.or(conflict).or(lost).map_or(Ok(()), Err),
                Some(Ok(Ok(upload))) => {
                    completed.push(upload);
                    continue;
                }
                Some(Ok(Err(error))) => error,
                Some(Err(error)) => {
                    ConnectorError::io(format!("a commit was interrupted: {error}")).caused_by(error)
                }
            };
            match error.kind {
                ConnectorErrorKind::Conflict => conflict.get_or_insert(error),
                MAYBE_LOST => lost.get_or_insert(error),
                _ => failure.get_or_insert(error),
            };
        };
        target.delete_copies(completed, witness.as_ref()).await;
        outcome
    })?
}

impl ObjectTarget {
    async fn complete(
        &self,
        prepared: &PreparedUpload,
        witness: Option<&StoreWitness>,
    ) -> Result<(), ConnectorError> {
        match &self.location.multipart {
            Some(multipart) => self.complete_upload(multipart.as_ref(), prepared, witness).await,
            None => self.rename(prepared).await,
        }
    }

    async fn rename(&self, prepared: &PreparedUpload) -> Result<(), ConnectorError> {
        let name = &prepared.name;
        let (hidden, path) = (self.path(&prepared.upload)?, self.path(name)?);
        let renaming = self.location.store.rename_if_not_exists(&hidden, &path);
        let Err(error) = self.request(name, prepared.size, renaming).await? else {
            return Ok(());
        };
        // In this order: another worker's commit may turn the one into the other at any time.
        let is_gone = self.is_missing(&prepared.upload).await?;
        if self.is_complete(prepared).await? {
            Ok(())
        } else if is_gone && self.is_missing(name).await? {
            match prepared.is_witnessed {
                true => Ok(()),
                false => Err(self.maybe_lost(prepared)),
            }
        } else {
            Err(self.failed("rename", name, &error))
        }
    }

    async fn complete_upload(
        &self,
        multipart: &dyn MultipartStore,
        prepared: &PreparedUpload,
        witness: Option<&StoreWitness>,
    ) -> Result<(), ConnectorError> {
        let (name, path) = (&prepared.name, self.path(&prepared.name)?);
        let parts = prepared.parts.iter().map(|id| PartId {
            content_id: id.clone(),
        });
        let completing = multipart.complete_multipart(&path, &prepared.upload, parts.collect());
        // An earlier try may have completed it, or this request's response was lost on the way.
        if let Err(error) = self.request(name, prepared.size, completing).await?
            && !self.is_complete(prepared).await?
        {
            let refusal = StoreRefusal::of(&error);
            if !matches!(
                refusal,
                Some(StoreRefusal::InvalidPart | StoreRefusal::NoSuchUpload)
            ) {
                return Err(self.failed("complete", name, &error));
            }
            match self.copy_of(prepared) {
                Some(copy) => self.repeat_upload(multipart, prepared, copy, witness).await?,
                None if self.is_missing(name).await? => return Err(self.maybe_lost(prepared)),
                None => return Err(self.failed("complete", name, &error)),
            }
        }
        Ok(())
    }

    /// The name of an upload's copy, if that is below this table's path.
    fn copy_of<'a>(&self, prepared: &'a PreparedUpload) -> Option<&'a str> {
        prepared.copy.strip_prefix(&format!("{}/", self.location.url))
    }

    /// Records that the files are visible, and then deletes their copies.
    async fn delete_copies(&self, mut completed: Vec<PreparedUpload>, witness: Option<&StoreWitness>) {
        // A sink without copies could not delete the record either.
        completed.retain(|prepared| self.copy_of(prepared).is_some());
        if let Some(witness) = witness
            && !completed.is_empty()
        {
            witness.record_completed(&completed).await;
        }
        for round in completed.chunks(CONCURRENT_REQUESTS) {
            let deletions = Vec::from_iter(round.iter().map(|prepared| self.delete_copy(prepared)));
            join_all(deletions).await;
        }
    }

    /// A copy that stays costs only space, so a failure does not fail the commit.
    async fn delete_copy(&self, prepared: &PreparedUpload) {
        if let Some(copy) = self.copy_of(prepared)
            && let Err(error) | Ok(Err(error)) = self.request(copy, 0, self.delete(copy)).await
        {
            tracing::warn!(copy = prepared.copy, %error, "the copy of a committed file stays until the job restarts or ends");
        }
    }

    /// Makes the file of a lost upload visible, unless it has been visible before.
    async fn repeat_upload(
        &self,
        multipart: &dyn MultipartStore,
        prepared: &PreparedUpload,
        copy: &str,
        witness: Option<&StoreWitness>,
    ) -> Result<(), ConnectorError> {
        let (name, path) = (&prepared.name, self.path(&prepared.name)?);
        // In this order: another worker's commit may complete the upload, record that and delete the copy at any time.
        let has_copy = !self.is_missing(copy).await?;
        if !self.is_missing(name).await? {
            return Ok(());
        }
        if let Some(witness) = witness
            && self.request(name, 0, witness.read()).await??.contains(name)
        {
            return Ok(());
        }
        // The leader ignores this error from a zombie, whose copies a recovery has deleted.
        if !has_copy {
            return Err(self.maybe_lost(prepared));
        }
        let begun = self.request(name, 0, multipart.create_multipart(&path)).await?;
        let upload = begun.map_err(|e| self.failed("begin the upload of", name, &e))?;
        let copied = self.copy_into(multipart, &upload, prepared, copy).await;
        let useless = if copied.is_ok() { &prepared.upload } else { &upload };
        // Best effort: an upload that stays costs space, nothing else.
        let _ = self
            .request(name, 0, multipart.abort_multipart(&path, useless))
            .await;
        copied
    }

    /// Sends the copy's bytes as the parts of an upload, and completes that.
    async fn copy_into(
        &self,
        multipart: &dyn MultipartStore,
        upload: &MultipartId,
        prepared: &PreparedUpload,
        copy: &str,
    ) -> Result<(), ConnectorError> {
        let name = &prepared.name;
        let (source, path) = (self.path(copy)?, self.path(name)?);
        let (mut parts, mut crc32c) = (Vec::new(), 0);
        for start in (0..prepared.size).step_by(SINK_PART_BYTES) {
            let length = (prepared.size - start).min(SINK_PART_BYTES as u64);
            let reading = self.location.store.get_range(&source, start..start + length);
            let body = self.request(copy, length, reading).await?;
            let body = body.map_err(|e| self.failed("read", copy, &e))?;
            crc32c = crc32c::crc32c_append(crc32c, &body);
            let sending = multipart.put_part(&path, upload, parts.len(), body.into());
            let part = self.request(name, length, sending).await?;
            parts.push(part.map_err(|e| self.failed("upload", name, &e))?);
        }
        if crc32c != prepared.crc32c {
            return Err(ConnectorError::io(format!(
                "the store has lost the upload of {}/{name}, and its copy {} is corrupt: checksum {crc32c:08x} instead of \
                 {:08x}; restore the copy, or delete it and accept the loss of its {} rows",
                self.location.url, prepared.copy, prepared.crc32c, prepared.rows
            )));
        }
        // Another worker's commit, or a recovery, may have deleted the copy meanwhile.
        if self.is_missing(copy).await? {
            return Err(ConnectorError::io(format!(
                "the copy {} was deleted while its upload was repeated",
                prepared.copy
            )));
        }
        let completing = multipart.complete_multipart(&path, upload, parts);
        let completed = self.request(name, prepared.size, completing).await?;
        completed.map(drop).map_err(|e| self.failed("complete", name, &e))
    }

    /// Runs a request about `bytes` of an object. The error is its timeout.
    async fn request<T>(
        &self,
        name: &str,
        bytes: u64,
        request: impl Future<Output = T>,
    ) -> Result<T, ConnectorError> {
        let deadline = part_deadline(bytes);
        tokio::time::timeout(deadline, request).await.map_err(|_| {
            let (url, seconds) = (&self.location.url, deadline.as_secs());
            ConnectorError::io(format!("a request for {url}/{name} timed out after {seconds} s"))
        })
    }

    fn maybe_lost(&self, prepared: &PreparedUpload) -> ConnectorError {
        let message = format!(
            "the upload of {}/{} no longer exists and neither does the object: {} {COMMITTED_ROWS_LOST}, unless a loader has \
             taken the file",
            self.location.url, prepared.name, prepared.rows
        );
        ConnectorError::new(MAYBE_LOST, message)
    }

    async fn is_complete(&self, prepared: &PreparedUpload) -> Result<bool, ConnectorError> {
        let (name, path) = (&prepared.name, self.path(&prepared.name)?);
        match self.request(name, 0, self.location.store.head(&path)).await? {
            Ok(meta) if meta.size == prepared.size => Ok(true),
            Ok(meta) => Err(ConnectorError::conflict(format!(
                "{}/{name} exists with {} bytes instead of {}",
                self.location.url, meta.size, prepared.size
            ))),
            Err(object_store::Error::NotFound { .. }) => Ok(false),
            Err(error) => Err(self.failed("read the metadata of", name, &error)),
        }
    }

    /// Whether the store itself says that there is no such object. Whatever precedes it may say "not found", too, and
    /// that passes; the response to HEAD has no text that would tell them apart.
    pub(super) async fn is_missing(&self, name: &str) -> Result<bool, ConnectorError> {
        let path = self.path(name)?;
        match self.request(name, 0, self.location.store.get(&path)).await? {
            Ok(_) => Ok(false),
            Err(error @ object_store::Error::NotFound { .. })
                if StoreRefusal::of(&error) == Some(StoreRefusal::NoSuchKey) =>
            {
                Ok(true)
            }
            Err(error) => Err(self.failed("read", name, &error)),
        }
    }
}
