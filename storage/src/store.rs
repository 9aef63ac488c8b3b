//! The snapshot store: create once, read checked, list, delete. Every call has a deadline. Knows no layout.

use crate::StoreRefusal::{NoSuchBucket, NoSuchKey};
use crate::directory::{create_parents, sync_directory};
use crate::error::describe;
use crate::location::ObjectLocation;
use crate::{StorageError, StoreRefusal, StoreSettings, fault_injection, read_files, staged};
use bytes::Bytes;
use futures::StreamExt;
use holdfast_common::config::Configuration;
use holdfast_common::limits;
use holdfast_common::location::StoreKind;
use holdfast_proto::snapshot::ObjectRef;
use holdfast_runtime::ThreadQuota;
use object_store::{ObjectStore, ObjectStoreExt, PutMode, PutOptions, PutPayload};
use std::future::Future;
use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

/// Reads once more what came damaged: a proxy may have answered in the store's place, or a bit have flipped on the way. What
/// is corrupt in the store fails again. The second read matters because a discarded checkpoint never comes back.
///
/// # Errors
/// As `read`.
pub async fn retry_if_damaged<T, F>(read: impl Fn() -> F) -> Result<T, StorageError>
where
    F: Future<Output = Result<T, StorageError>>,
{
    match read().await {
        Err(StorageError::Damaged { .. }) => read().await,
        found => found,
    }
}

/// The checksum that an [`ObjectRef`] holds.
#[must_use]
pub fn checksum(body: &[u8]) -> u32 {
    crc32c::crc32c(body)
}

/// The reference to the object with this body at a path.
#[must_use]
pub fn object_ref(path: &str, body: &[u8]) -> ObjectRef {
    ObjectRef {
        path: path.to_owned(),
        size: body.len() as u64,
        crc32c: checksum(body),
        content: None,
    }
}

/// A reference that holds the body itself, so that no object is stored. Its path only names it in messages.
#[must_use]
pub fn inline_ref(path: &str, body: &Bytes) -> ObjectRef {
    ObjectRef {
        content: Some(body.clone()),
        ..object_ref(path, body)
    }
}

/// Checks that an object's bytes are those that were written.
///
/// # Errors
/// [`StorageError::Damaged`].
pub fn check_body(object: &ObjectRef, body: &[u8]) -> Result<(), StorageError> {
    let damaged = |reason: String| StorageError::Damaged {
        path: object.path.clone(),
        reason,
    };
    if body.len() as u64 != object.size {
        return Err(damaged(format!(
            "{} bytes instead of {}",
            body.len(),
            object.size
        )));
    }
    let crc = checksum(body);
    if crc != object.crc32c {
        return Err(damaged(format!(
            "checksum {crc:08x} instead of {:08x}",
            object.crc32c
        )));
    }
    Ok(())
}

/// Shared storage for snapshots.
#[derive(Clone)]
pub struct SnapshotStore {
    pub(crate) location: ObjectLocation,
    /// Whether it serves only clusters that have marked it; see [`crate::marker`].
    pub(crate) requires_marker: bool,
    /// For savepoints, which are in other places.
    pub(crate) settings: StoreSettings,
    /// Of a directory's reads, writes and syncs. Its other calls wait while these have taken all.
    pub(crate) threads: ThreadQuota,
}

impl std::fmt::Debug for SnapshotStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("SnapshotStore").field(&self.location.url).finish()
    }
}

impl SnapshotStore {
    /// Opens the store behind a URL, as [`ObjectLocation::open`] does.
    ///
    /// # Errors
    /// [`StorageError::Invalid`] for a wrong URL or setting, [`StorageError::Unavailable`] for a directory that cannot be
    /// created.
    pub fn open(url: &str, config: &Configuration) -> Result<Self, StorageError> {
        let settings =
            StoreSettings::from_config(config).map_err(|e| StorageError::Invalid(e.to_string()))?;
        Self::open_with(url, settings)
    }

    pub(crate) fn open_with(url: &str, settings: StoreSettings) -> Result<Self, StorageError> {
        Ok(Self {
            location: ObjectLocation::open(url, &settings)?,
            requires_marker: false,
            threads: ThreadQuota::new(limits::DIRECTORY_THREADS_MAX),
            settings,
        })
    }

    /// How it reaches object stores.
    #[must_use]
    pub fn settings(&self) -> &StoreSettings {
        &self.settings
    }

    /// The store's URL, for messages.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.location.url
    }

    /// Creates an object that must not exist yet and returns once it is durable. If it exists with the same content,
    /// that is success: an earlier call whose answer was lost.
    ///
    /// # Errors
    /// [`StorageError::Conflict`] if it exists with other content.
    pub async fn put_new(&self, path: &str, body: Bytes) -> Result<ObjectRef, StorageError> {
        self.beside_marker(path, self.create(path, body)).await
    }

    /// As [`Self::put_new`], for a caller that has recently passed [`Self::require_marker`]. Only a directory is checked again:
    /// its disk can be unmounted at any moment, and the check is free there.
    ///
    /// # Errors
    /// As [`Self::put_new`].
    pub async fn put_new_marked(&self, path: &str, body: Bytes) -> Result<ObjectRef, StorageError> {
        match self.location.is_directory() {
            true => self.put_new(path, body).await,
            false => self.create(path, body).await,
        }
    }

    pub(crate) async fn create(&self, path: &str, body: Bytes) -> Result<ObjectRef, StorageError> {
        let full = self.location.join(path)?;
        let object = object_ref(path, &body);
        match self.put_once(&full, &object, &body).await? {
            Put::Created => return Ok(object),
            Put::Exists => {}
        }
        let existing = match self.get_by_path(path).await {
            // S3 answers 409 while another call for the same name is in flight, one of ours perhaps that was given up.
            Err(StorageError::NotFound(_)) => match self.put_once(&full, &object, &body).await? {
                Put::Created => return Ok(object),
                Put::Exists => self.get_by_path(path).await.map_err(still_busy)?,
            },
            found => found?,
        };
        if existing == body {
            self.make_durable(path, full).await?;
            return Ok(object);
        }
        Err(StorageError::Conflict(format!(
            "object '{path}' in {} exists with different content ({} bytes, not {}): two writers used one name",
            self.location.url,
            existing.len(),
            body.len()
        )))
    }

    /// Whether the store creates an object that exists. It then has this body.
    pub(crate) async fn overwrites(&self, path: &str, body: Bytes) -> Result<bool, StorageError> {
        let object = object_ref(path, &body);
        let put = self.put_once(&self.location.join(path)?, &object, &body).await?;
        Ok(matches!(put, Put::Created))
    }

    async fn put_once(
        &self,
        full: &object_store::path::Path,
        object: &ObjectRef,
        body: &Bytes,
    ) -> Result<Put, StorageError> {
        let (path, options) = (&object.path, PutOptions::from(PutMode::Create));
        let payload = PutPayload::from_bytes(body.clone());
        let put = self.put_counted(full, payload, options);
        match self
            .with_timeout(deadline(object.size), "write", path, put)
            .await?
        {
            Ok(_) if self.location.is_durable => Ok(Put::Created),
            Ok(_) => self.make_durable(path, full.clone()).await.map(|()| Put::Created),
            Err(object_store::Error::AlreadyExists { .. } | object_store::Error::Precondition { .. }) => {
                Ok(Put::Exists)
            }
            Err(e) => Err(self.location.error(path, "write", &e)),
        }
    }

    /// A directory's write goes on after its timeout, so a task of its own holds its share of the threads.
    ///
    /// The local store would sync each new directory and its parent before the file, one after the other, and a checkpoint has
    /// two new ones. Here those syncs run beside the write, so only two follow each other: the file's, and that of its name.
    async fn put_counted(
        &self,
        full: &object_store::path::Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> object_store::Result<object_store::PutResult> {
        let Some(file) = self.location.on_disk(full) else {
            return self.location.store.put_opts(full, payload, options).await;
        };
        let thread = self.threads.take().await;
        let (store, full, threads) = (self.location.store.clone(), full.clone(), self.threads.clone());
        let put = tokio::spawn(async move {
            let changed = holdfast_runtime::blocking(move || create_parents(&file)).await;
            let mut syncs = Vec::new();
            for directory in changed.unwrap_or_default() {
                syncs.push(sync_parent(threads.clone(), directory));
            }
            let write = async move {
                // The syncs may be waiting for this thread.
                let _thread = thread;
                store.put_opts(&full, payload, options).await
            };
            let (written, synced) = futures::future::join(write, futures::future::join_all(syncs)).await;
            synced
                .into_iter()
                .collect::<object_store::Result<()>>()
                .and(written)
        });
        put.await
            .map_err(|source| object_store::Error::JoinError { source })?
    }

    /// Reads an object, unless the reference holds its body, and checks its size and checksum.
    ///
    /// # Errors
    /// [`StorageError::NotFound`], [`StorageError::Damaged`].
    pub async fn get(&self, object: &ObjectRef) -> Result<Bytes, StorageError> {
        retry_if_damaged(|| self.get_once(object)).await
    }

    async fn get_once(&self, object: &ObjectRef) -> Result<Bytes, StorageError> {
        let body = match &object.content {
            Some(body) => body.clone(),
            None => self.read(&object.path, object.size).await?,
        };
        check_body(object, &body)?;
        Ok(body)
    }

    /// Whether it is a directory or in memory, so that reading a few bytes takes microseconds.
    #[must_use]
    pub fn is_local(&self) -> bool {
        matches!(self.location.kind, StoreKind::Local | StoreKind::Memory)
    }

    /// Reads parts of several objects of a directory, unchecked. `None` for another kind of store, and for an
    /// object that cannot be read: [`Self::get_ranges`] reports why.
    ///
    /// # Errors
    /// [`StorageError::Unavailable`] if the file system does not answer.
    pub async fn get_file_ranges(
        &self,
        requests: &[(ObjectRef, Vec<Range<u64>>)],
    ) -> Result<Vec<Option<Vec<Bytes>>>, StorageError> {
        let (mut files, mut bytes) = (Vec::with_capacity(requests.len()), 0);
        for (object, ranges) in requests {
            let Some(file) = self.location.file_of(&object.path) else {
                return Ok(vec![None; requests.len()]);
            };
            bytes += ranges.iter().map(|range| range.end - range.start).sum::<u64>();
            files.push((file, ranges.clone()));
        }
        let path = requests.first().map_or("", |(object, _)| &object.path);
        let found = self
            .with_timeout(deadline(bytes), "read", path, read_files(files))
            .await?;
        Ok(found.into_iter().map(Result::ok).collect())
    }

    /// The file of an object, if the store is a directory. It does not block.
    #[must_use]
    pub fn file_of(&self, path: &str) -> Option<PathBuf> {
        self.location.file_of(path)
    }

    /// Reads parts of an object, unchecked.
    ///
    /// # Errors
    /// As [`Self::check_size`].
    pub async fn get_ranges(
        &self,
        object: &ObjectRef,
        ranges: &[Range<u64>],
    ) -> Result<Vec<Bytes>, StorageError> {
        let full = self.location.join(&object.path)?;
        let bytes = ranges.iter().map(|range| range.end - range.start).sum();
        let get = self.location.store.get_ranges(&full, ranges);
        match self
            .with_timeout(deadline(bytes), "read", &object.path, get)
            .await?
        {
            Ok(found) => Ok(found),
            // Whether the object is missing, or too short for a range, is decided in one place.
            Err(error) => self
                .check_size(object)
                .await
                .and(Err(StorageError::Unavailable(format!(
                    "cannot read '{}': {}",
                    object.path,
                    describe(&error)
                )))),
        }
    }

    /// Checks that an object is there and has its size, as a rule without reading it.
    ///
    /// # Errors
    /// [`StorageError::NotFound`], [`StorageError::Damaged`].
    pub async fn check_size(&self, object: &ObjectRef) -> Result<(), StorageError> {
        let full = self.location.join(&object.path)?;
        let head = self.location.store.head(&full);
        match self
            .with_timeout(limits::STORAGE_DEADLINE, "read", &object.path, head)
            .await?
        {
            Ok(meta) if meta.size == object.size => Ok(()),
            // A store that throttles or fails is not asked for the whole object as well.
            Err(error @ object_store::Error::Generic { .. }) => {
                Err(self.location.error(&object.path, "read", &error))
            }
            // The response to a HEAD has no error code. Only a read distinguishes damage from a proxy's error or a missing mount.
            _ => self.get(object).await.map(drop),
        }
    }

    /// Reads an object of unknown size, unchecked.
    ///
    /// # Errors
    /// [`StorageError::NotFound`] if there is none.
    pub async fn get_by_path(&self, path: &str) -> Result<Bytes, StorageError> {
        self.read(path, 0).await
    }

    /// Paths of all objects below a prefix of whole path parts, sorted; and of what was left behind of unfinished ones.
    ///
    /// # Errors
    /// If the store does not answer.
    pub async fn list(&self, prefix: &str) -> Result<Vec<String>, StorageError> {
        let paths = self.list_unmarked(prefix).await?;
        if paths.is_empty() {
            // A caller that deletes what is listed would mistake an unmounted disk for a finished clean-up.
            self.require_marker(prefix).await?;
        }
        Ok(paths)
    }

    pub(crate) async fn list_unmarked(&self, prefix: &str) -> Result<Vec<String>, StorageError> {
        let listed = self.list_sizes(prefix).await?;
        Ok(listed.into_iter().map(|(path, _)| path).collect())
    }

    /// As [`Self::list`], with each object's size in bytes. It does not look for the cluster's marker.
    ///
    /// # Errors
    /// If the store does not answer.
    pub async fn list_sizes(&self, prefix: &str) -> Result<Vec<(String, u64)>, StorageError> {
        let full = self.location.join(prefix)?;
        let mut listing = self.location.store.list(Some(&full));
        let mut paths = Vec::new();
        let mut next = self
            .with_timeout(limits::STORAGE_DEADLINE, "list", prefix, listing.next())
            .await?;
        loop {
            match next {
                Some(Ok(meta)) => paths.push((self.location.strip(&meta.location), meta.size)),
                None => break,
                Some(Err(object_store::Error::NotFound { .. })) => {
                    paths.clear();
                    break;
                }
                Some(Err(e)) => return Err(self.location.error(prefix, "list", &e)),
            }
            // Each page is a request, with its own deadline.
            next = tokio::time::timeout(limits::STORAGE_DEADLINE, listing.next())
                .await
                .map_err(|_| self.timed_out(limits::STORAGE_DEADLINE, "list", prefix))?;
        }
        if let Some(directory) = self.location.on_disk(&full) {
            let left = self
                .on_files("list", prefix, move || staged::find(&directory))
                .await?;
            let base = prefix.trim_end_matches('/');
            paths.extend(left.into_iter().map(|(path, size)| match base {
                "" => (path, size),
                _ => (format!("{base}/{path}"), size),
            }));
        }
        paths.sort_unstable();
        Ok(paths)
    }

    /// Deletes objects, many with each request; those that do not exist count as deleted. Goes through all of them even if
    /// some fail, then returns the first failure.
    ///
    /// # Errors
    /// If an object may still be there.
    pub async fn delete(&self, paths: Vec<String>) -> Result<(), StorageError> {
        let (unfinished, objects): (Vec<String>, Vec<String>) = paths
            .into_iter()
            .partition(|path| self.location.is_directory() && staged::is_staged(path));
        let batches = objects.chunks(limits::STORAGE_DELETE_OBJECTS_MAX);
        let requests: Vec<_> = batches.map(|batch| self.delete_batch(batch)).collect();
        let mut results: Vec<Result<(), StorageError>> = futures::stream::iter(requests)
            .buffer_unordered(limits::STORAGE_DELETES_CONCURRENT)
            .collect()
            .await;
        for path in &unfinished {
            results.push(self.delete_staged(path).await);
        }
        self.delete_empty_parents(&objects).await;
        results.into_iter().collect()
    }

    pub(crate) async fn make_durable(
        &self,
        path: &str,
        full: object_store::path::Path,
    ) -> Result<(), StorageError> {
        let location = self.location.clone();
        self.on_files("sync", path, move || location.make_durable(&full))
            .await
    }

    /// Does what the store does not do to a local directory.
    async fn on_files<T: Send + 'static>(
        &self,
        action: &str,
        path: &str,
        work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
    ) -> Result<T, StorageError> {
        let failed =
            |reason: String| StorageError::Unavailable(format!("cannot {action} '{path}': {reason}"));
        let work = self.threads.blocking(work);
        match self
            .with_timeout(limits::STORAGE_DEADLINE, action, path, work)
            .await?
        {
            Ok(result) => result.map_err(|e| failed(e.to_string())),
            Err(e) => Err(failed(e.to_string())),
        }
    }

    async fn delete_staged(&self, path: &str) -> Result<(), StorageError> {
        let file = self
            .location
            .on_disk(&self.location.join(path)?)
            .unwrap_or_default();
        let root = self.location.on_disk(&self.location.prefix).unwrap_or_default();
        self.on_files("delete", path, move || staged::remove(&root, &file))
            .await
    }

    async fn delete_batch(&self, paths: &[String]) -> Result<(), StorageError> {
        let first = paths.first().map_or("", String::as_str);
        let mut locations = Vec::with_capacity(paths.len());
        for path in paths {
            locations.push(Ok(self.location.join(path)?));
        }
        let deletions = self
            .location
            .store
            .delete_stream(futures::stream::iter(locations).boxed());
        let results = self
            .with_timeout(
                limits::STORAGE_DEADLINE,
                "delete",
                first,
                deletions.collect::<Vec<_>>(),
            )
            .await?;
        let mut is_any_missing = false;
        for result in results {
            match result {
                Ok(_) => {}
                Err(object_store::Error::NotFound { .. }) => is_any_missing = true,
                Err(error) => return Err(self.location.deletion_error(first, paths.len(), error)),
            }
        }
        if is_any_missing {
            // On an unmounted disk everything is missing, and nothing is deleted.
            self.require_marker(first).await?;
        }
        Ok(())
    }

    pub(crate) async fn read(&self, path: &str, size_hint: u64) -> Result<Bytes, StorageError> {
        let found = self.read_unchecked(path, size_hint).await;
        if let Err(StorageError::NotFound(_)) = found {
            self.require_marker(path).await?;
            // A disk may have been mounted in between, or a proxy have found its store again: what is missing permanently, and
            // makes a checkpoint count as damaged, is missing beside the mark.
            return self.read_unchecked(path, size_hint).await;
        }
        found
    }

    pub(crate) async fn read_unchecked(&self, path: &str, size_hint: u64) -> Result<Bytes, StorageError> {
        let full = self.location.join(path)?;
        let get = async {
            // A file that cannot be read is tried again below, where errors get their kinds.
            if let Some(file) = self.location.on_disk(&full) {
                match self.threads.blocking(move || std::fs::read(file)).await {
                    Ok(Ok(body)) => return Ok(Some(Bytes::from(body))),
                    // The leader looks for a takeover marker twice for each checkpoint.
                    Ok(Err(error)) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
                    _ => {}
                }
            }
            self.location.store.get(&full).await?.bytes().await.map(Some)
        };
        self.with_timeout(deadline(size_hint), "read", path, get)
            .await?
            .map_err(|e| match &e {
                object_store::Error::NotFound { .. } if !matches!(StoreRefusal::of(&e), Some(NoSuchKey | NoSuchBucket)) => {
                    StorageError::Unavailable(format!(
                        "'{path}' was reported as not found, but by a proxy or gateway rather than by the store: \
                         {e}"
                    ))
                }
                _ => self.location.error(path, "read", &e),
            })?
            .ok_or_else(|| StorageError::NotFound(path.to_owned()))
    }

    pub(crate) async fn with_timeout<T>(
        &self,
        deadline: Duration,
        action: &str,
        path: &str,
        work: impl Future<Output = T>,
    ) -> Result<T, StorageError> {
        let fault = fault_injection::fault(action, path);
        if fault.fails_before {
            return Err(fault_injection::failed(action, path));
        }
        let work = async {
            if !fault.delay.is_zero() {
                tokio::time::sleep(fault.delay).await;
            }
            if self.location.is_directory() {
                drop(self.threads.take().await);
            }
            work.await
        };
        let done = tokio::time::timeout(deadline, work)
            .await
            .map_err(|_| self.timed_out(deadline, action, path))?;
        if fault.fails_after {
            return Err(fault_injection::failed(action, path));
        }
        Ok(done)
    }

    fn timed_out(&self, deadline: Duration, action: &str, path: &str) -> StorageError {
        StorageError::Unavailable(format!(
            "cannot {action} '{path}': request to {} timed out after {} s",
            self.location.url,
            deadline.as_secs()
        ))
    }
}

/// Makes a new directory's entry in its parent durable.
async fn sync_parent(threads: ThreadQuota, parent: PathBuf) -> object_store::Result<()> {
    let sync = move || match sync_directory(&parent) {
        // A deletion has removed it while it was empty. The local store then creates it again, durably.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        synced => synced.map_err(|error| {
            let text = format!("cannot sync the directory {}: {error}", parent.display());
            std::io::Error::new(error.kind(), text)
        }),
    };
    let source: Box<dyn std::error::Error + Send + Sync> = match threads.blocking(sync).await {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(error)) => error.into(),
        Err(error) => error.into(),
    };
    Err(object_store::Error::Generic {
        store: "LocalFileSystem",
        source,
    })
}

/// What came of a conditional put.
enum Put {
    Created,
    /// Or so the store says.
    Exists,
}

/// An object that can neither be written nor read may be there later.
fn still_busy(error: StorageError) -> StorageError {
    match error {
        StorageError::NotFound(path) => StorageError::Unavailable(format!(
            "cannot write '{path}': the store is busy with another request for the same object"
        )),
        other => other,
    }
}

/// Large objects get the time that a slow store needs for them.
pub(crate) fn deadline(size: u64) -> Duration {
    limits::STORAGE_DEADLINE + Duration::from_secs(size / limits::STORAGE_BYTES_PER_SECOND_MIN)
}

#[cfg(test)]
mod tests;
