//! The commit of the sink on stores: completes multipart uploads or renames hidden files, concurrently and independently.
//!
//! A request that is in flight when its worker is declared lost can take effect after a recovery has cleaned up. One that is
//! interrupted can destroy its upload: MinIO deletes the records of the parts first, and stops when its client disconnects.

use super::object::{ObjectTarget, PreparedUpload, wait};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use holdfast_common::limits::{STORAGE_BYTES_PER_SECOND_MIN, STORAGE_DEADLINE};
use holdfast_common::location::StoreKind;
use holdfast_common::markers::COMMITTED_ROWS_LOST;
use holdfast_dataflow::connector::{ConnectorError, ConnectorErrorKind};
use holdfast_storage::StoreRefusal;
use holdfast_storage::object_store::multipart::PartId;
use holdfast_storage::object_store::path::Path as ObjectPath;
use holdfast_storage::object_store::{self, ObjectStoreExt as _};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// Uploads that are completed at once: a store takes tens of milliseconds for each, and a checkpoint after an outage has
/// thousands.
const CONCURRENT_REQUESTS: usize = 16;

/// How long an upload must be gone, and its object not be there, before its rows count as lost. A store may take minutes to make
/// one object of many parts, and answers in the meantime as if there had never been an upload.
const GONE_FOR: Duration = Duration::from_secs(600);
/// Uploads that are remembered as gone. One that is forgotten is waited for once more.
const GONE_MAX: usize = 10_000;

/// How long a store may go on with a request whose client has disconnected.
const INTERRUPTED_REQUEST_WAIT: Duration = Duration::from_secs(1);

/// The store has destroyed the upload.
const LOST: ConnectorErrorKind = ConnectorErrorKind::TransactionLost { is_partial: false };
/// The store has lost the upload, or a loader has taken its object. Only a user knows which.
const MAYBE_LOST: ConnectorErrorKind = ConnectorErrorKind::TransactionLost { is_partial: true };

/// Since when uploads are gone, as this process has seen it. A commit is tried again and again, each time again.
#[derive(Debug, Default)]
struct MissingUploads(BTreeMap<String, Instant>);

impl MissingUploads {
    /// For how long an upload has been gone, now that it is.
    fn see(&mut self, upload: &str, now: Instant) -> Duration {
        if self.0.len() >= GONE_MAX && !self.0.contains_key(upload) {
            self.0.clear();
        }
        let since = *self.0.entry(upload.to_owned()).or_insert(now);
        now.saturating_duration_since(since)
    }
}

fn gone_for(upload: &str) -> Duration {
    static GONE: Mutex<MissingUploads> = Mutex::new(MissingUploads(BTreeMap::new()));
    let mut gone = GONE.lock().unwrap_or_else(PoisonError::into_inner);
    gone.see(upload, Instant::now())
}

/// Parts are put together faster than they were sent.
fn deadline(upload: &PreparedUpload) -> Duration {
    STORAGE_DEADLINE + Duration::from_secs(upload.size / STORAGE_BYTES_PER_SECOND_MIN)
}

/// Whether MinIO has made this id, from that of its deployment, a dot and another UUID. The client shows no response headers.
fn is_minio_upload(id: &str) -> bool {
    let shape = |byte: &u8| {
        if byte.is_ascii_hexdigit() {
            '0'
        } else {
            char::from(*byte)
        }
    };
    let text: String = URL_SAFE_NO_PAD
        .decode(id)
        .unwrap_or_default()
        .iter()
        .map(shape)
        .collect();
    text.starts_with("00000000-0000-0000-0000-000000000000.00000000-0000-")
}

/// Completes uploads; those that are complete already are skipped. `is_recent` is false if the commit may have ended long
/// ago, as after a disaster recovery.
///
/// # Errors
/// [`ConnectorError::io`] if the store is unreachable, once the running requests have ended. A conflict or a lost upload is
/// returned when all others are complete: it would not go away, and they would be lost with it.
pub(super) fn complete_all(
    target: &Arc<ObjectTarget>,
    uploads: Vec<PreparedUpload>,
    is_recent: bool,
) -> Result<(), ConnectorError> {
    let rounds = u32::try_from(uploads.len().div_ceil(CONCURRENT_REQUESTS)).unwrap_or(u32::MAX);
    // The call that completes, three looks, and a moment more.
    let longest = uploads.iter().map(deadline).max().unwrap_or_default();
    let deadline = (longest + 3 * STORAGE_DEADLINE).saturating_mul(rounds) + STORAGE_DEADLINE;
    let target = Arc::clone(target);
    wait(deadline, async move {
        let (mut waiting, mut running) = (uploads.into_iter(), JoinSet::new());
        let (mut failure, mut later, mut conflict, mut lost) = (None, None, None, None);
        loop {
            let free = match failure {
                None => CONCURRENT_REQUESTS - running.len(),
                Some(_) => 0,
            };
            for upload in waiting.by_ref().take(free) {
                let target = Arc::clone(&target);
                running.spawn(async move { target.complete(&upload, is_recent).await });
            }
            let error = match running.join_next().await {
                // What may still be made is waited for first.
                None => return failure.or(later).or(conflict).or(lost).map_or(Ok(()), Err),
                Some(Ok(Ok(()))) => continue,
                Some(Ok(Err(error))) => error,
                Some(Err(error)) => {
                    ConnectorError::io(format!("a commit was interrupted: {error}")).caused_by(error)
                }
            };
            match error.kind {
                ConnectorErrorKind::Postponed => later.get_or_insert(error.with_kind(ConnectorErrorKind::Io)),
                ConnectorErrorKind::Conflict => conflict.get_or_insert(error),
                LOST => lost.get_or_insert(error),
                MAYBE_LOST => lost.insert(error),
                _ => failure.get_or_insert(error),
            };
        }
    })?
}

impl ObjectTarget {
    async fn complete(&self, prepared: &PreparedUpload, is_recent: bool) -> Result<(), ConnectorError> {
        let path = self.path(&prepared.name)?;
        let deadline = deadline(prepared);
        let outcome = match &self.location.multipart {
            Some(multipart) => {
                let parts = prepared.parts.iter().map(|id| PartId {
                    content_id: id.clone(),
                });
                let completing = multipart.complete_multipart(&path, &prepared.upload, parts.collect());
                tokio::time::timeout(deadline, completing)
                    .await
                    .map(|result| result.map(drop))
            }
            None => {
                let hidden = self.path(&prepared.upload)?;
                let renaming = self.location.store.rename_if_not_exists(&hidden, &path);
                tokio::time::timeout(deadline, renaming).await
            }
        };
        let reason = match outcome {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => Some(error),
            Err(_) => None,
        };
        // An earlier run may have completed it, or this call's answer was lost on the way.
        if self.is_complete(&path, prepared).await? {
            return Ok(());
        }
        let Some(error) = reason else {
            return Err(ConnectorError::io(format!(
                "failed to complete the upload of {}/{}: timed out after {} s",
                self.location.url,
                prepared.name,
                deadline.as_secs()
            )));
        };
        let is_destroyed = match StoreRefusal::of(&error) {
            Some(StoreRefusal::InvalidPart) => true,
            // Otherwise a loader is the likelier cause.
            Some(StoreRefusal::NoSuchUpload) => is_recent && is_minio_upload(&prepared.upload),
            _ => false,
        };
        if is_destroyed {
            tokio::time::sleep(INTERRUPTED_REQUEST_WAIT).await;
            if self.is_missing(&prepared.name).await? {
                let message = format!(
                    "the store has lost the upload of {}/{}, as MinIO does if a commit is interrupted",
                    self.location.url, prepared.name
                );
                return Err(ConnectorError::new(LOST, message).caused_by(error));
            }
        }
        // In this order: another worker's commit may turn the one into the other at any time.
        let is_upload_gone = match self.location.multipart {
            Some(_) => StoreRefusal::of(&error) == Some(StoreRefusal::NoSuchUpload),
            None => self.is_missing(&prepared.upload).await?,
        };
        if is_upload_gone && self.is_missing(&prepared.name).await? {
            return Err(self.gone(prepared));
        }
        Err(self.failed("complete", &prepared.name, &error))
    }

    /// The error if there is neither the upload nor its object.
    fn gone(&self, prepared: &PreparedUpload) -> ConnectorError {
        let url = format!("{}/{}", self.location.url, prepared.name);
        let gone = match prepared.upload.as_str() {
            "" => format!("the uncommitted blocks of {url} no longer exist and neither does the object"),
            upload => format!("upload '{upload}' of {url} no longer exists and neither does the object"),
        };
        let is_ever_in_between = !matches!(self.location.kind, StoreKind::Memory | StoreKind::Hdfs);
        if is_ever_in_between && gone_for(&url) < GONE_FOR {
            return ConnectorError::postponed(format!(
                "{gone}: the store may still be completing it; retrying for {} minutes before it counts as lost",
                GONE_FOR.as_secs() / 60
            ));
        }
        ConnectorError::new(
            MAYBE_LOST,
            format!(
                "{gone}: {} {COMMITTED_ROWS_LOST}, unless a loader has taken the file",
                prepared.rows
            ),
        )
    }

    async fn is_complete(
        &self,
        path: &ObjectPath,
        prepared: &PreparedUpload,
    ) -> Result<bool, ConnectorError> {
        let looking = self.location.store.head(path);
        let found = tokio::time::timeout(STORAGE_DEADLINE, looking).await;
        let late = |_| {
            ConnectorError::io(format!(
                "{}/{}: the HEAD request timed out",
                self.location.url, prepared.name
            ))
        };
        match found.map_err(late)? {
            Ok(meta) if meta.size == prepared.size => Ok(true),
            Ok(meta) => Err(ConnectorError::conflict(format!(
                "{}/{} exists with {} bytes instead of {}",
                self.location.url, prepared.name, meta.size, prepared.size
            ))),
            Err(object_store::Error::NotFound { .. }) => Ok(false),
            Err(error) => Err(self.failed("read the metadata of", &prepared.name, &error)),
        }
    }
}

impl ObjectTarget {
    /// Whether the store itself says that there is no such object. Whatever precedes it may say "not found", too, and
    /// that passes; the answer to a look has no text that would tell them apart.
    pub(super) async fn is_missing(&self, name: &str) -> Result<bool, ConnectorError> {
        let path = self.path(name)?;
        let asked = tokio::time::timeout(STORAGE_DEADLINE, self.location.store.get(&path)).await;
        match asked {
            Ok(Ok(_)) => Ok(false),
            Ok(Err(error @ object_store::Error::NotFound { .. }))
                if StoreRefusal::of(&error) == Some(StoreRefusal::NoSuchKey) =>
            {
                Ok(true)
            }
            Ok(Err(error)) => Err(self.failed("read", name, &error)),
            Err(_) => Err(ConnectorError::io(format!(
                "{}/{name}: the GET request timed out",
                self.location.url
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_ids_of_minio_are_recognised() {
        let minio =
            "08185db4-3a2d-479f-977b-b7e0ba8172b2.bf7570f9-8c1a-4911-bff2-f8ac9dcaf118x1799083859142112693";
        assert!(is_minio_upload(&URL_SAFE_NO_PAD.encode(minio)));
        for other in [
            "",
            "7",
            minio,
            "2~Ar2EkPhlZdCLnBHzFnYbfzPZe9sBq7x",
            &URL_SAFE_NO_PAD.encode(&minio[37..]),
        ] {
            assert!(!is_minio_upload(other), "{other}");
        }
    }

    #[test]
    fn an_upload_is_gone_since_it_was_first_seen_to_be() {
        let (mut gone, begin) = (MissingUploads::default(), Instant::now());
        let at = |seconds| begin + Duration::from_secs(seconds);
        assert_eq!(gone.see("a", at(0)), Duration::ZERO);
        assert_eq!(gone.see("b", at(50)), Duration::ZERO);
        assert_eq!(gone.see("a", at(700)), Duration::from_secs(700));
        for n in 0..2 * GONE_MAX {
            gone.see(&n.to_string(), at(800));
        }
        assert!(gone.0.len() <= GONE_MAX);
    }
}
