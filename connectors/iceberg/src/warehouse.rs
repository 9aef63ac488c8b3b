//! The files of Iceberg tables, in a local directory or in a store. Every call blocks.

use super::error::{IcebergError, Result};
use super::options::{FileAddress, IcebergOptions, hadoop_property, store_of};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use holdfast_aws::AwsRole;
use holdfast_common::limits::STORAGE_DEADLINE;
use holdfast_common::location::StoreKind;
use holdfast_runtime::io_pool;
use holdfast_runtime::security::cluster_files;
use holdfast_storage::mounts::mount_of;
use holdfast_storage::{ObjectLocation, S3Settings, StoreSettings};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode};
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::io::ErrorKind;
use std::path::PathBuf;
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
    stores: StoreSettings,
    /// The local directories of one table, as they were when it was loaded.
    mounts: Arc<[MountedDirectory]>,
}

struct MountedDirectory {
    path: PathBuf,
    /// See [`mount_of`].
    mount: String,
    existed: bool,
}

/// Lays properties of Iceberg's `S3FileIO` or of Hadoop's S3A over the settings, with the role that belongs to them.
pub(super) fn override_s3(
    s3: &mut S3Settings,
    properties: &BTreeMap<String, String>,
    role: Option<&AwsRole>,
) {
    for of_bucket in s3.buckets.values_mut() {
        override_s3(of_bucket, properties, role);
    }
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
        "the catalog's 's3.access-key-id'".clone_into(&mut s3.keys_origin);
        // A role belongs to the keys beside which it is named. Those that a REST catalog hands out assume none.
        s3.role = None;
    }
    s3.role = role.cloned().or(s3.role.take());
    if let Some(flag) = first(&[
        "s3.path-style-access",
        "s3.path.style.access",
        "fs.s3a.path.style.access",
    ]) {
        s3.path_style = flag.eq_ignore_ascii_case("true");
    }
    s3.region = first(&[
        "client.assume-role.region",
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

fn address(location: &str) -> Result<FileAddress> {
    let address = FileAddress::of(location).map_err(|e| {
        IcebergError::refused(format!("the location of a table's file is not supported: {e}")).caused_by(e)
    })?;
    if let FileAddress::Local(path) = &address {
        cluster_files::check(path).map_err(|e| IcebergError::refused(e.to_string()).caused_by(e))?;
    }
    Ok(address)
}

/// The properties of Iceberg's `ADLSFileIO` for logins, by Hadoop's names. A REST catalog hands out SAS tokens in them.
fn azure_properties(properties: &BTreeMap<String, String>) -> Vec<(String, String)> {
    let mut found = Vec::new();
    let mut add = |account: &str, kind: &str, name: &str, secret: &str| {
        let domain = if account.contains('.') {
            ""
        } else {
            ".dfs.core.windows.net"
        };
        found.push((
            format!("fs.azure.account.auth.type.{account}{domain}"),
            kind.to_owned(),
        ));
        found.push((format!("{name}.{account}{domain}"), secret.to_owned()));
    };
    let shared_key = |part: &str| properties.get(&format!("adls.auth.shared-key.account.{part}"));
    if let Some((account, key)) = shared_key("name").zip(shared_key("key")) {
        add(account, "SharedKey", "fs.azure.account.key", key);
    }
    for (key, token) in properties {
        if let Some(account) = key.strip_prefix("adls.sas-token.") {
            add(account, "SAS", "fs.azure.sas.fixed.token", token);
        }
    }
    found
}

/// Azure and Google refuse to delete what does not exist.
async fn delete_if_found(store: &dyn ObjectStore, path: &Path) -> object_store::Result<()> {
    match store.delete(path).await {
        Err(object_store::Error::NotFound { .. }) => Ok(()),
        deleted => deleted,
    }
}

/// Deletes a directory that contains only directories.
async fn delete_empty_tree(store: &dyn ObjectStore, root: Path) -> object_store::Result<()> {
    let (mut unlisted, mut listed) = (vec![root], Vec::new());
    while let Some(directory) = unlisted.pop() {
        unlisted.extend(store.list_with_delimiter(Some(&directory)).await?.common_prefixes);
        listed.push(directory);
    }
    for directory in listed.iter().rev() {
        delete_if_found(store, directory).await?;
    }
    Ok(())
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
        // Hadoop's properties can name files and token servers, so a catalog's server may not set them.
        let options = table.spec.options.iter();
        let of_hadoop = options.filter_map(|(key, value)| Some((hadoop_property(key)?, value)));
        let mut stores = table.stores.clone().with_hadoop_properties(of_hadoop);
        // Nor may it choose a role.
        let role = crate::aws::assumed_role(&table.spec.options);
        for (properties, role) in [
            (defaults, None),
            (&table.spec.options, role.as_ref()),
            (overrides, None),
        ] {
            override_s3(&mut stores.s3, properties, role);
            stores = stores.with_hadoop_properties(azure_properties(properties));
        }
        Self {
            stores,
            mounts: Arc::new([]),
        }
    }

    /// Has every write fail while one of these directories is not on the file system that has it now. A file below an empty
    /// mount point would be lost to the table.
    pub(super) fn pin(&mut self, directories: &[String]) {
        let mounted = |location: &String| match address(location) {
            Ok(FileAddress::Local(path)) => Some(MountedDirectory {
                mount: mount_of(&path),
                existed: path.is_dir(),
                path,
            }),
            _ => None,
        };
        self.mounts = directories.iter().filter_map(mounted).collect();
    }

    /// Takes the credentials of `newer`, and keeps the pinned directories.
    pub(super) fn renew(&mut self, newer: Self) {
        self.stores = newer.stores;
    }

    /// Fails in a way that is retried unless the pinned directories are still mounted.
    pub(super) fn require_mounted(&self) -> Result<()> {
        let is_gone = |directory: &&MountedDirectory| {
            (directory.existed && !directory.path.is_dir()) || mount_of(&directory.path) != directory.mount
        };
        match self.mounts.iter().find(is_gone) {
            Some(gone) => Err(IcebergError::unavailable(format!(
                "the table's directory '{}' was on {}, and is no longer there: mount it again",
                gone.path.display(),
                gone.mount
            ))),
            None => Ok(()),
        }
    }

    /// Runs one request about an object. The directory of a local file is created.
    fn request<T: Send + 'static, F: Future<Output = object_store::Result<T>> + 'static>(
        &self,
        action: &str,
        location: &str,
        timeout: Duration,
        request: impl FnOnce(Arc<dyn ObjectStore>, Path) -> F + Send + 'static,
    ) -> Result<T> {
        static STORES: ClientCache<(String, StoreSettings), ObjectLocation> = ClientCache::new();
        let open =
            |url: &str| ObjectLocation::open(url, &self.stores).map_err(|e| failed(action, location, e));
        let (parent, name) = match address(location)? {
            FileAddress::Local(path) => {
                let path = path.to_string_lossy();
                let (directory, name) = path.rsplit_once('/').unwrap_or_default();
                (open(&format!("file://{directory}/"))?, name.to_owned())
            }
            FileAddress::Remote(remote) => {
                let url = remote.root().to_string();
                let root = STORES.get((url.clone(), self.stores.clone()), || open(&url))?;
                (root, remote.path().to_owned())
            }
        };
        let path = parent
            .join(&name)
            .map_err(|e| IcebergError::refused(e.to_string()).caused_by(e))?;
        let store = Arc::clone(&parent.store);
        let response = io_pool::block_on(timeout, move || request(store, path));
        response.map_err(|e| failed(action, location, e))?.map_err(|e| {
            let error = parent.error(location, action, &e);
            IcebergError::unavailable(error.to_string()).caused_by(error)
        })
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

    /// As [`Self::read`], of several files.
    pub(super) fn read_each(&self, locations: &[String]) -> Result<Vec<Option<Bytes>>> {
        let contents = for_each_location(locations, |location| self.read(location));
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
        self.require_mounted()?;
        let is_written = self.request("write", location, timeout, async move |store, path| {
            match store.put_opts(&path, content.into(), mode.into()).await {
                Err(object_store::Error::AlreadyExists { .. }) => Ok(false),
                other => other.map(|_| true),
            }
        })?;
        self.require_mounted().map(|()| is_written)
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

    /// As [`Self::write`], of several files.
    pub(super) fn write_all(&self, files: &[(String, Bytes)]) -> Result<()> {
        let contents: BTreeMap<&str, &Bytes> =
            files.iter().map(|(at, content)| (at.as_str(), content)).collect();
        let locations: Vec<&str> = contents.keys().copied().collect();
        let written = for_each_location(&locations, |location| {
            self.write(location, Bytes::clone(contents[location]))
        });
        written.into_iter().collect()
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
                delete_if_found(&*store, &path).await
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

    /// As [`Self::delete_directory`], of several directories.
    pub(super) fn delete_directories(&self, locations: &[String]) -> Result<()> {
        let deleted = for_each_location(locations, |location| self.delete_directory(location));
        deleted.into_iter().collect()
    }

    /// Deletes a directory with everything in it.
    pub(super) fn delete_directory(&self, location: &str) -> Result<()> {
        if let FileAddress::Local(path) = address(location)? {
            return if_found(std::fs::remove_dir_all(path))
                .map(drop)
                .map_err(|e| failed("delete", location, e));
        }
        let may_have_directories = matches!(store_of(location), Some(StoreKind::Hdfs | StoreKind::Azure));
        self.request("delete", location, LONG_DEADLINE, async move |store, path| {
            let files = store.list(Some(&path)).map_ok(|file| file.location).boxed();
            let mut deletions = store.delete_stream(files);
            while let Some(deleted) = deletions.next().await {
                // Another worker may delete the same directory.
                if !matches!(deleted, Err(object_store::Error::NotFound { .. })) {
                    deleted?;
                }
            }
            match may_have_directories {
                true => delete_empty_tree(&*store, path).await,
                false => Ok(()),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use holdfast_base::testing::test_table;

    #[test]
    fn a_catalogs_server_sets_azures_tokens_and_none_of_hadoops_properties() {
        let options = [
            ("catalog-type", "hadoop"),
            ("warehouse", "abfss://c@a.dfs.core.windows.net/lake"),
            ("hadoop.fs.azure.always.use.https", "true"),
            ("adls.auth.shared-key.account.name", "a"),
            ("adls.auth.shared-key.account.key", "k"),
        ];
        let table =
            IcebergOptions::new(&test_table("iceberg", &options, &[]), &StoreSettings::default()).unwrap();
        let of_server = [
            ("adls.sas-token.a.dfs.core.windows.net", "sig=s"),
            ("fs.azure.account.oauth2.token.file", "/token"),
        ];
        let of_server = BTreeMap::from(of_server.map(|(key, value)| (key.to_owned(), value.to_owned())));
        let expected = StoreSettings::default().with_hadoop_properties([
            ("fs.azure.always.use.https", "true"),
            ("fs.azure.account.key.a.dfs.core.windows.net", "k"),
            ("fs.azure.account.auth.type.a.dfs.core.windows.net", "SAS"),
            ("fs.azure.sas.fixed.token.a.dfs.core.windows.net", "sig=s"),
        ]);
        assert_eq!(
            Warehouse::new(&table, &BTreeMap::new(), &of_server).stores,
            expected
        );
    }
}
