//! [`TableFiles`] on HDFS or in an object store.

use super::ledger::Piece;
use super::staging::{Append, TableFiles};
use crate::sink::object::{ObjectTarget, part_deadline, wait};
use crate::sink::object_recovery::DeletionOutcome;
use bytes::Bytes;
use futures::future::try_join_all;
use holdfast_common::limits::{SINK_PART_BYTES, STORAGE_DEADLINE};
use holdfast_common::location::StoreKind;
use holdfast_dataflow::connector::ConnectorError;
use holdfast_formats::{FileBytes, InputFile};
use holdfast_storage::object_store::path::Path as ObjectPath;
use holdfast_storage::object_store::{
    self, MultipartUpload, ObjectStore, ObjectStoreExt as _, PutMode, PutPayload,
};
use std::ops::Range;
use std::sync::Arc;

/// Deletions at a time.
const CONCURRENT_REQUESTS: usize = 32;

pub(super) struct RemoteFiles(pub(super) Arc<ObjectTarget>);

/// A piece that is fetched as a whole.
struct Fetched(Bytes);

impl FileBytes for Fetched {
    fn size(&self) -> std::io::Result<u64> {
        Ok(self.0.len() as u64)
    }

    fn read_some(&self, target: &mut [u8], offset: u64) -> std::io::Result<usize> {
        let start = usize::try_from(offset).unwrap_or(usize::MAX);
        let rest = self.0.get(start..).unwrap_or_default();
        let length = rest.len().min(target.len());
        target[..length].copy_from_slice(&rest[..length]);
        Ok(length)
    }

    fn read_ahead(self: Arc<Self>, _: Vec<Range<u64>>) -> Arc<dyn FileBytes> {
        self
    }
}

async fn fetch(target: Arc<ObjectTarget>, name: String) -> Result<Bytes, ConnectorError> {
    let path = target.path(&name)?;
    let body = async { target.location.store.get(&path).await?.bytes().await };
    body.await.map_err(|e| target.failed("read", &name, &e))
}

impl RemoteFiles {
    /// Runs a request that carries about `bytes`. The outer error is its timeout.
    fn request<T: Send + 'static, F: Future<Output = object_store::Result<T>> + Send + 'static>(
        &self,
        name: &str,
        bytes: usize,
        request: impl FnOnce(Arc<dyn ObjectStore>, ObjectPath) -> F,
    ) -> Result<object_store::Result<T>, ConnectorError> {
        wait(
            part_deadline(bytes as u64),
            request(self.0.location.store.clone(), self.0.path(name)?),
        )
    }

    /// Sends a part, and begins the upload before the first one.
    fn put_part(
        &self,
        name: &str,
        upload: &mut Option<Box<dyn MultipartUpload>>,
        part: Vec<u8>,
    ) -> Result<(), ConnectorError> {
        let begun = upload.take();
        let sent = self.request(name, SINK_PART_BYTES, |store, path| async move {
            let mut begun = match begun {
                Some(begun) => begun,
                None => store.put_multipart(&path).await?,
            };
            let sent = begun.put_part(part.into()).await;
            Ok((begun, sent))
        })?;
        let (begun, sent) = sent.map_err(|e| self.0.failed("write", name, &e))?;
        *upload = Some(begun);
        sent.map_err(|e| self.0.failed("write", name, &e))
    }
}

impl TableFiles for RemoteFiles {
    fn url(&self) -> String {
        self.0.location.url.clone()
    }

    fn list(&self, folder: &str) -> Result<Vec<String>, ConnectorError> {
        let directory = folder.trim_end_matches('/');
        let listed = self.request(directory, SINK_PART_BYTES, |store, path| async move {
            store.list_with_delimiter(Some(&path)).await
        })?;
        let objects = listed.map_err(|e| self.0.failed("list", folder, &e))?.objects;
        Ok(objects
            .iter()
            .filter_map(|object| object.location.filename())
            .map(str::to_owned)
            .collect())
    }

    fn has(&self, name: &str) -> Result<bool, ConnectorError> {
        let (target, name) = (self.0.clone(), name.to_owned());
        wait(
            2 * STORAGE_DEADLINE,
            async move { target.is_missing(&name).await },
        )?
        .map(|is_missing| !is_missing)
    }

    fn read(&self, name: &str) -> Result<Vec<u8>, ConnectorError> {
        wait(
            part_deadline(SINK_PART_BYTES as u64),
            fetch(self.0.clone(), name.to_owned()),
        )?
        .map(Vec::from)
    }

    fn open(&self, pieces: &[Piece]) -> Result<Vec<InputFile>, ConnectorError> {
        let deadline = part_deadline(pieces.iter().map(|piece| piece.size).sum());
        let requests = pieces
            .iter()
            .map(|piece| fetch(self.0.clone(), piece.name.clone()));
        let bodies = wait(deadline, try_join_all(Vec::from_iter(requests)))??;
        Ok(bodies
            .into_iter()
            .map(|body| InputFile::new(Arc::new(Fetched(body))))
            .collect())
    }

    fn create(
        &self,
        name: &str,
        temp: &str,
        fill: &dyn Fn(Append<'_>) -> Result<(), ConnectorError>,
    ) -> Result<bool, ConnectorError> {
        // HDFS's client would leave its unfinished file in the partition, where no recovery looks for it.
        let renames = self.0.location.has_atomic_rename();
        let written = if renames { temp } else { name };
        let (mut upload, mut buffer) = (None, Vec::new());
        let mut filled = fill(&mut |bytes| {
            buffer.extend_from_slice(bytes);
            while buffer.len() > SINK_PART_BYTES {
                let part = buffer.drain(..SINK_PART_BYTES).collect();
                self.put_part(written, &mut upload, part)?;
            }
            Ok(())
        });
        if filled.is_ok() && upload.is_some() {
            filled = self.put_part(written, &mut upload, std::mem::take(&mut buffer));
        }
        let created = match (upload, filled) {
            (None, filled) => filled.and_then(|()| self.create_exclusively(written, temp, &buffer))?,
            (Some(mut upload), Ok(())) => {
                // The store may take a while to put the parts together.
                let completed = self.request(written, 4 * SINK_PART_BYTES, |_, _| async move {
                    upload.complete().await
                })?;
                completed.map_err(|e| self.0.failed("write", written, &e))?;
                true
            }
            (Some(mut upload), Err(error)) => {
                // Best effort: an upload that stays costs space, nothing else.
                let _ = self.request(written, 0, |_, _| async move { upload.abort().await });
                return Err(error);
            }
        };
        match renames {
            true => self.rename(temp, name),
            false => Ok(created),
        }
    }

    fn create_exclusively(&self, name: &str, _temp: &str, content: &[u8]) -> Result<bool, ConnectorError> {
        let body = content.to_vec();
        let created = self.request(name, content.len(), |store, path| async move {
            store.put_opts(&path, body.into(), PutMode::Create.into()).await
        })?;
        match created {
            Ok(_) => Ok(true),
            Err(object_store::Error::AlreadyExists { .. } | object_store::Error::Precondition { .. }) => {
                Ok(false)
            }
            Err(e) => Err(self.0.failed("write", name, &e)),
        }
    }

    fn rename(&self, from: &str, to: &str) -> Result<bool, ConnectorError> {
        if !self.0.location.has_atomic_rename() {
            return Ok(false);
        }
        let target = self.0.path(to)?;
        let renamed = self.request(from, 0, |store, path| async move {
            store.rename_if_not_exists(&path, &target).await
        })?;
        renamed
            .map(|()| true)
            .map_err(|e| self.0.failed("rename", from, &e))
    }

    fn delete(&self, names: &[String]) -> Result<(), ConnectorError> {
        for round in names.chunks(CONCURRENT_REQUESTS) {
            let (target, round) = (self.0.clone(), round.to_vec());
            let deletions = async move { try_join_all(round.iter().map(|name| target.delete(name))).await };
            wait(2 * STORAGE_DEADLINE, deletions)??;
        }
        Ok(())
    }

    fn touch(&self, name: &str) -> Result<(), ConnectorError> {
        let written = self.request(name, 0, |store, path| async move {
            store.put(&path, PutPayload::new()).await
        })?;
        written.map(drop).map_err(|e| self.0.failed("write", name, &e))
    }

    fn sweep(&self, names: &[String]) -> Result<(), ConnectorError> {
        for round in names.chunks(CONCURRENT_REQUESTS) {
            let (target, round) = (self.0.clone(), round.to_vec());
            let deletions =
                async move { try_join_all(round.iter().map(|name| target.try_delete(name))).await };
            for deletion in wait(2 * STORAGE_DEADLINE, deletions)?? {
                if let DeletionOutcome::Refused(error) = deletion {
                    tracing::warn!(objects = names.len(), %error, "abandoned objects stay in a sink's staging directory");
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    fn delete_folder(&self, folder: &str) -> Result<(), ConnectorError> {
        if matches!(self.0.location.kind, StoreKind::Hdfs | StoreKind::Azure) {
            // The store refuses if the directory is missing or not empty.
            let _ = self.request(folder.trim_end_matches('/'), 0, |store, path| async move {
                store.delete(&path).await
            });
        }
        Ok(())
    }
}
