//! The files of Iceberg tables, in a local directory or on S3. Every call blocks.

use super::error::{IcebergError, Result};
use super::options::{FileAddress, IcebergOptions};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use holdfast_common::limits::STORAGE_DEADLINE;
use holdfast_runtime::io_pool;
use holdfast_storage::{ObjectLocation, S3Settings};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode};
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::io::ErrorKind;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

pub(super) const SSE_TYPE: &str = "s3.sse.type";
/// The slowest upload that is waited for.
const BYTES_PER_SECOND_MIN: u64 = 1 << 20;
/// For the metadata of a table with very many snapshots, and for deleting a directory.
const LONG_DEADLINE: Duration = Duration::from_secs(50);
const REQUESTS_AT_ONCE: usize = 16;
/// Clients that a process keeps. A sink is made anew for each commit, and a client loads certificates and opens connections.
const CLIENTS_KEPT: usize = 64;

/// Clients by what they were made of.
pub(super) struct ClientCache<K, T>(Mutex<Vec<(K, T)>>);

impl<K: PartialEq, T: Clone> ClientCache<K, T> {
    pub(super) const fn new() -> Self {
        Self(Mutex::new(Vec::new()))
    }

    pub(super) fn get(&self, key: K, make: impl FnOnce() -> Result<T>) -> Result<T> {
        let lock = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, client)) = lock().iter().find(|(known, _)| *known == key) {
            return Ok(client.clone());
        }
        let client = make()?;
        let mut clients = lock();
        clients.truncate(CLIENTS_KEPT - 1);
        clients.insert(0, (key, client.clone()));
        Ok(client)
    }
}

/// Bits that no other writer has, for snapshot ids and the names of files.
pub(super) fn unique_bits() -> u64 {
    RandomState::new().hash_one(std::process::id())
}

/// Access to the files of a catalog's tables.
#[derive(Clone)]
pub(super) struct Warehouse {
    s3: S3Settings,
}

/// Lays properties of Iceberg's `S3FileIO` or of Hadoop's S3A over the settings.
fn override_s3(s3: &mut S3Settings, properties: &BTreeMap<String, String>) {
    let first = |keys: &[&str]| {
        let get = |key: &&str| {
            properties
                .get(*key)
                .or_else(|| properties.get(&format!("hadoop.{key}")))
        };
        keys.iter().find_map(get).map(|value| value.trim().to_owned())
    };
    if let Some(endpoint) = first(&["s3.endpoint", "fs.s3a.endpoint"]) {
        let scheme = match first(&["fs.s3a.connection.ssl.enabled"]) {
            _ if endpoint.contains("://") => "",
            Some(flag) if flag.eq_ignore_ascii_case("false") => "http://",
            _ => "https://",
        };
        s3.endpoint = Some(format!("{scheme}{}", endpoint.trim_end_matches('/')));
    }
    if let Some(key) = first(&["s3.access-key-id", "s3.access-key", "fs.s3a.access.key"]) {
        s3.access_key = Some(key);
        s3.secret_key = first(&["s3.secret-access-key", "s3.secret-key", "fs.s3a.secret.key"]);
        s3.session_token = first(&["s3.session-token", "fs.s3a.session.token"]);
    }
    if let Some(flag) = first(&[
        "s3.path-style-access",
        "s3.path.style.access",
        "fs.s3a.path.style.access",
    ]) {
        s3.path_style = flag.eq_ignore_ascii_case("true");
    }
    s3.region = first(&[
        "client.region",
        "s3.region",
        "aws.region",
        "fs.s3a.endpoint.region",
    ])
    .or(s3.region.take());
    if let Some(kind) = first(&[
        SSE_TYPE,
        "fs.s3a.encryption.algorithm",
        "fs.s3a.server-side-encryption-algorithm",
    ]) {
        // The declarations of these options refuse other kinds for a new job.
        s3.encryption = match kind.to_lowercase().as_str() {
            "s3" | "sse-s3" | "aes256" => Some("AES256"),
            "kms" | "sse-kms" | "aws:kms" => Some("aws:kms"),
            "dsse-kms" | "aws:kms:dsse" => Some("aws:kms:dsse"),
            _ => None,
        };
    }
    s3.kms_key = first(&[
        "s3.sse.key",
        "fs.s3a.encryption.key",
        "fs.s3a.server-side-encryption.key",
    ])
    .or(s3.kms_key.take());
}

/// Makes a request for each location, a few at a time. The results are in the order of the locations.
fn for_each_location<L: AsRef<str> + Sync, T: Send>(
    locations: &[L],
    request: impl Fn(&str) -> T + Sync,
) -> Vec<T> {
    let run = |chunk: &[L]| -> Vec<T> { chunk.iter().map(|location| request(location.as_ref())).collect() };
    if locations.len() <= 1 {
        return run(locations);
    }
    let run = &run;
    std::thread::scope(|scope| {
        let chunks = locations.chunks(locations.len().div_ceil(REQUESTS_AT_ONCE));
        let threads: Vec<_> = chunks.map(|chunk| scope.spawn(move || run(chunk))).collect();
        threads
            .into_iter()
            .flat_map(|thread| thread.join().unwrap_or_else(|e| std::panic::resume_unwind(e)))
            .collect()
    })
}

fn failed(
    action: &str,
    location: &str,
    error: impl std::error::Error + Send + Sync + 'static,
) -> IcebergError {
    IcebergError::unavailable(format!("cannot {action} '{location}': {error}")).caused_by(error)
}

fn address(location: &str) -> Result<FileAddress<'_>> {
    FileAddress::of(location).ok_or_else(|| {
        IcebergError::refused(format!(
            "the location '{location}' is not supported: tables must be in file:/// or s3://"
        ))
    })
}

/// `None` for a file that does not exist.
fn if_found<T>(result: std::io::Result<T>) -> std::io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        other => other.map(Some),
    }
}

impl Warehouse {
    /// `defaults` and `overrides` are what a REST catalog says about its store.
    pub(super) fn new(
        table: &IcebergOptions,
        defaults: &BTreeMap<String, String>,
        overrides: &BTreeMap<String, String>,
    ) -> Self {
        let mut s3 = table.s3.clone();
        for properties in [defaults, &table.spec.options, overrides] {
            override_s3(&mut s3, properties);
        }
        let uses_kms = s3.encryption.is_some_and(|kind| kind.starts_with("aws:kms"));
        s3.kms_key = s3.kms_key.take().filter(|key| uses_kms && !key.is_empty());
        Self { s3 }
    }

    /// Runs one request about an object. The directory of a local file is created.
    fn request<T: Send + 'static, F: Future<Output = object_store::Result<T>> + 'static>(
        &self,
        action: &str,
        location: &str,
        timeout: Duration,
        request: impl FnOnce(Arc<dyn ObjectStore>, Path) -> F + Send + 'static,
    ) -> Result<T> {
        static BUCKETS: ClientCache<(String, S3Settings), ObjectLocation> = ClientCache::new();
        let open = |url: &str| ObjectLocation::open(url, &self.s3).map_err(|e| failed(action, location, e));
        let (parent, name) = match address(location)? {
            FileAddress::Local(path) => {
                let (directory, name) = path.rsplit_once('/').unwrap_or_default();
                (open(&format!("file://{directory}"))?, name)
            }
            FileAddress::S3 { bucket, key } => {
                let url = format!("s3://{bucket}");
                (BUCKETS.get((url.clone(), self.s3.clone()), || open(&url))?, key)
            }
        };
        let path = parent
            .join(name)
            .map_err(|e| IcebergError::refused(e.to_string()).caused_by(e))?;
        let response = io_pool::block_on(timeout, move || request(parent.store, path));
        response
            .map_err(|e| failed(action, location, e))?
            .map_err(|e| failed(action, location, e))
    }

    /// A whole file; `None` if it does not exist.
    pub(super) fn read(&self, location: &str) -> Result<Option<Bytes>> {
        if let FileAddress::Local(path) = address(location)? {
            let content = if_found(std::fs::read(path)).map_err(|e| failed("read", location, e))?;
            return Ok(content.map(Bytes::from));
        }
        self.request("read", location, LONG_DEADLINE, async |store, path| {
            match store.get(&path).await {
                Err(object_store::Error::NotFound { .. }) => Ok(None),
                found => found?.bytes().await.map(Some),
            }
        })
    }

    /// A file that the table refers to.
    pub(super) fn read_existing(&self, location: &str) -> Result<Bytes> {
        // Another writer may just have expired it, and the next try begins with newer metadata.
        self.read(location)?
            .ok_or_else(|| failed("read", location, std::io::Error::other("it does not exist")))
    }

    /// Several files that the table refers to.
    pub(super) fn read_all(&self, locations: &[&str]) -> Result<Vec<Bytes>> {
        let contents = for_each_location(locations, |location| self.read_existing(location));
        contents.into_iter().collect()
    }

    pub(super) fn exists(&self, location: &str) -> Result<bool> {
        if let FileAddress::Local(path) = address(location)? {
            let found = if_found(std::fs::metadata(path)).map_err(|e| failed("read", location, e))?;
            return Ok(found.is_some());
        }
        self.request(
            "read",
            location,
            STORAGE_DEADLINE,
            async |store, path| match store.head(&path).await {
                Err(object_store::Error::NotFound { .. }) => Ok(false),
                found => found.map(|_| true),
            },
        )
    }

    /// Whether each of several files exists.
    pub(super) fn exist(&self, locations: &[&str]) -> Result<Vec<bool>> {
        let answers = for_each_location(locations, |location| self.exists(location));
        answers.into_iter().collect()
    }

    fn put(&self, location: &str, content: Bytes, mode: PutMode) -> Result<bool> {
        let timeout = STORAGE_DEADLINE + Duration::from_secs(content.len() as u64 / BYTES_PER_SECOND_MIN);
        self.request("write", location, timeout, async move |store, path| {
            match store.put_opts(&path, content.into(), mode.into()).await {
                Err(object_store::Error::AlreadyExists { .. }) => Ok(false),
                other => other.map(|_| true),
            }
        })
    }

    /// Writes a file atomically and durably.
    pub(super) fn write(&self, location: &str, content: Bytes) -> Result<()> {
        match self.put(location, content, PutMode::Overwrite)? {
            true => Ok(()),
            false => Err(failed(
                "write",
                location,
                std::io::Error::other("another request writes it"),
            )),
        }
    }

    /// As [`Self::write`], unless the file exists. Returns whether it has written.
    pub(super) fn create(&self, location: &str, content: Bytes) -> Result<bool> {
        self.put(location, content, PutMode::Create)
    }

    /// Deletes a file that nothing refers to. One that stays does no harm.
    pub(super) fn discard(&self, location: &str) {
        let deleted = match address(location) {
            Ok(FileAddress::Local(path)) => if_found(std::fs::remove_file(path))
                .map(drop)
                .map_err(|e| failed("delete", location, e)),
            _ => self.request("delete", location, STORAGE_DEADLINE, async |store, path| {
                store.delete(&path).await
            }),
        };
        if let Err(error) = deleted {
            tracing::warn!(%error, "an unused file stays in an Iceberg table's directory");
        }
    }

    /// As [`Self::discard`], of several files.
    pub(super) fn discard_all(&self, locations: &[String]) {
        for_each_location(locations, |location| self.discard(location));
    }

    /// The names directly in a directory. Those of directories end with a slash.
    pub(super) fn list(&self, location: &str) -> Result<Vec<String>> {
        if let FileAddress::Local(path) = address(location)? {
            let name = |entry: std::fs::DirEntry| {
                let slash = if entry.path().is_dir() { "/" } else { "" };
                format!("{}{slash}", entry.file_name().to_string_lossy())
            };
            let entries = if_found(std::fs::read_dir(path));
            let names =
                entries.and_then(|entries| entries.into_iter().flatten().map(|e| e.map(name)).collect());
            return names.map_err(|e| failed("list", location, e));
        }
        self.request("list", location, LONG_DEADLINE, async |store, path| {
            let found = store.list_with_delimiter(Some(&path)).await?;
            let directories = found
                .common_prefixes
                .iter()
                .filter_map(|path| Some(format!("{}/", path.filename()?)));
            let files = found
                .objects
                .iter()
                .filter_map(|file| Some(file.location.filename()?.to_owned()));
            Ok(directories.chain(files).collect())
        })
    }

    /// Deletes a directory with everything in it.
    pub(super) fn delete_directory(&self, location: &str) -> Result<()> {
        if let FileAddress::Local(path) = address(location)? {
            return if_found(std::fs::remove_dir_all(path))
                .map(drop)
                .map_err(|e| failed("delete", location, e));
        }
        self.request("delete", location, LONG_DEADLINE, async |store, path| {
            let files = store.list(Some(&path)).map_ok(|file| file.location).boxed();
            store
                .delete_stream(files)
                .try_for_each(|_| std::future::ready(Ok(())))
                .await
        })
    }
}
