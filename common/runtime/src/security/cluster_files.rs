//! Keeps jobs from the files that control the cluster: Raft logs, snapshot storage with its backups, settings, keys, tokens and
//! keytabs.
//!
//! A worker knows only its own settings, and may share its machine and its user with coordinators. So it also recognises their
//! files by what lies beside them. All calls block.

use super::keys::KeyRing;
use holdfast_common::config::{Configuration, options};
use holdfast_common::layout::{IDENTITY_FILE, IDENTITY_MAGIC, MARK_FILE, MARK_TEXT};
use std::collections::HashMap;
use std::fs::{File, Metadata};
use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};
use std::sync::OnceLock;

/// The secret files of `holdfast certificates`, and the public one that every machine has beside them.
const GENERATED_SECRETS: [&str; 10] = [
    "internal.pem",
    "rest.pem",
    "client.pem",
    "zookeeper.pem",
    "zookeeper-client.pem",
    "internal-ca.key",
    "rest-ca.key",
    "zookeeper-ca.key",
    "look.token",
    "change.token",
];
const GENERATED_AUTHORITY: &str = "internal-ca.pem";
/// Far more than two keys with comments, in UTF-16.
const KEY_FILE_BYTES_MAX: u64 = 8 << 10;
/// The folders that `holdfast init` and `holdfast join` create side by side.
const KEYS_FOLDER: &str = "keys";
const SETTINGS_FOLDER: &str = "conf";
const CONFIG_FLAG: &str = "--config";

/// The protected files that this process's settings and flags name, each with its key or flag.
static CONFIGURED: OnceLock<Vec<(&'static str, PathBuf)>> = OnceLock::new();
static CONFIG_FILE: OnceLock<PathBuf> = OnceLock::new();

/// Protects the process's configuration file, which can have the keys of snapshot storage. Call it before
/// [`Security::install`](super::Security::install).
pub fn protect_config_file(path: Option<&Path>) {
    if let Some(path) = path {
        CONFIG_FILE.get_or_init(|| path.to_owned());
    }
}

pub(super) fn install(config: &Configuration) {
    let protected = [
        &options::KEY_FILE,
        &options::SSL_INTERNAL_KEYSTORE,
        &options::SSL_INTERNAL_KEY_FILE,
        &options::SSL_REST_KEYSTORE,
        &options::SSL_REST_KEY_FILE,
        &options::SSL_ZOOKEEPER_KEYSTORE,
        &options::SSL_ZOOKEEPER_KEY_FILE,
        &options::REST_ADMIN_TOKENS,
        &options::REST_READ_ONLY_TOKENS,
        &options::KERBEROS_KEYTAB,
        &options::ZOOKEEPER_JAAS_FILE,
        &options::RAFT_MEMBERS_FILE,
    ];
    let named = protected.into_iter().filter_map(|option| {
        let path = config.get_optional(option).ok()??;
        Some((option.info.key, PathBuf::from(path)))
    });
    let config_file = CONFIG_FILE.get().map(|path| (CONFIG_FLAG, path.clone()));
    CONFIGURED.get_or_init(|| named.chain(config_file).collect());
}

/// What a path leads to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ClusterFileKind {
    #[error("in a coordinator's data directory")]
    RaftDirectory,
    #[error("in a cluster's snapshot storage")]
    SnapshotStorage,
    #[error("a key or a token of the cluster")]
    Generated,
    #[error("in the directory of a machine's keys or settings")]
    MachineDirectory,
    /// The setting with this key, or this flag, names it.
    #[error("the file of '{0}'")]
    Configured(&'static str),
}

/// A job has named a path that it may not use.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "access denied: '{}' is {file}, which no job may read or write; use a path that does not lead there",
    path.display()
)]
pub struct ClusterFileError {
    pub path: PathBuf,
    pub file: ClusterFileKind,
}

/// Checks one path, which need not exist.
///
/// # Errors
/// If it leads to a file of the cluster, also through links or `..`.
pub fn check(path: &Path) -> Result<(), ClusterFileError> {
    ClusterFiles::find().check(path)
}

/// Checks the many paths of one listing. It remembers their directories, so it must not outlive the listing.
#[derive(Debug)]
pub struct ClusterFiles {
    /// By device and inode, so that a hard link counts.
    configured: HashMap<(u64, u64), &'static str>,
    /// The same files by name, also those that do not exist yet.
    named: &'static [(&'static str, PathBuf)],
    directories: HashMap<PathBuf, Option<ClusterFileKind>>,
}

impl ClusterFiles {
    /// Looks at the configured files, which a renewal replaces.
    #[must_use]
    pub fn find() -> Self {
        Self::with_configured(CONFIGURED.get().map_or(&[], Vec::as_slice))
    }

    fn with_configured(configured: &'static [(&'static str, PathBuf)]) -> Self {
        let found = configured.iter().filter_map(|(key, path)| {
            let metadata = path.metadata().ok()?;
            Some(((metadata.dev(), metadata.ino()), *key))
        });
        Self {
            configured: found.collect(),
            named: configured,
            directories: HashMap::new(),
        }
    }

    /// # Errors
    /// As [`check`].
    pub fn check(&mut self, path: &Path) -> Result<(), ClusterFileError> {
        let real = resolve(path);
        let found = match real.metadata() {
            Ok(metadata) if !metadata.is_dir() => {
                let known = self.file(&real, &metadata);
                known.or_else(|| has_key(&real, &metadata).then_some(ClusterFileKind::Generated))
            }
            _ => self.directory(&real).or_else(|| self.reserved(&real)),
        };
        refuse(path, found)
    }

    /// As [`Self::check`], for a file that is no symbolic link. It makes no system call in a directory that it knows.
    ///
    /// # Errors
    /// As [`check`].
    pub fn check_file(&mut self, path: &Path, metadata: &Metadata) -> Result<(), ClusterFileError> {
        refuse(path, self.file(path, metadata))
    }

    fn file(&mut self, path: &Path, metadata: &Metadata) -> Option<ClusterFileKind> {
        if let Some(key) = self.configured.get(&(metadata.dev(), metadata.ino())) {
            return Some(ClusterFileKind::Configured(key));
        }
        let name = path.file_name()?;
        let is_secret = GENERATED_SECRETS.iter().any(|secret| name == *secret);
        // A listing opens only the files whose names suggest a key.
        let is_key = [path.extension(), Some(name)]
            .into_iter()
            .flatten()
            .any(|end| end == "token" || end == "key")
            && has_key(path, metadata);
        match is_key || is_secret && path.with_file_name(GENERATED_AUTHORITY).exists() {
            true => Some(ClusterFileKind::Generated),
            false => self.directory(path.parent()?),
        }
    }

    /// Why a job may create nothing at `real`. A user's own files in a machine's directories stay readable.
    fn reserved(&self, real: &Path) -> Option<ClusterFileKind> {
        if let Some((key, _)) = self.named.iter().find(|(_, path)| resolve(path) == real) {
            return Some(ClusterFileKind::Configured(key));
        }
        let folder_of = |wanted: &str| {
            let (_, path) = self.named.iter().find(|(key, _)| *key == wanted)?;
            Some(std::path::absolute(path).ok()?.parent()?.to_owned())
        };
        // A key in a folder of another name may lie among the user's data.
        let keys = folder_of(options::KEY_FILE.info.key).filter(|folder| folder.ends_with(KEYS_FOLDER))?;
        let settings = resolve(&keys.with_file_name(SETTINGS_FOLDER));
        let has_settings = folder_of(CONFIG_FLAG).is_some_and(|folder| resolve(&folder) == settings);
        let is_inside = real.starts_with(resolve(&keys)) || has_settings && real.starts_with(settings);
        is_inside.then_some(ClusterFileKind::MachineDirectory)
    }

    fn directory(&mut self, path: &Path) -> Option<ClusterFileKind> {
        if let Some(known) = self.directories.get(path) {
            return *known;
        }
        // A link that leads nowhere resolves to itself.
        let real = (path.is_symlink() || path.ends_with("..")).then(|| resolve(path));
        let found = match real.filter(|real| real != path) {
            Some(real) => self.directory(&real),
            None if starts_with(&path.join(IDENTITY_FILE), IDENTITY_MAGIC) => {
                Some(ClusterFileKind::RaftDirectory)
            }
            None if starts_with(&path.join(MARK_FILE), MARK_TEXT.as_bytes()) => {
                Some(ClusterFileKind::SnapshotStorage)
            }
            None => path.parent().and_then(|parent| self.directory(parent)),
        };
        self.directories.insert(path.to_owned(), found);
        found
    }
}

fn refuse(path: &Path, found: Option<ClusterFileKind>) -> Result<(), ClusterFileError> {
    let path = || path.to_owned();
    found.map_or(Ok(()), |file| Err(ClusterFileError { path: path(), file }))
}

/// The absolute path without links and `..`, as it is once its missing directories are created.
fn resolve(path: &Path) -> PathBuf {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    absolute.components().fold(PathBuf::new(), |mut real, component| {
        match component {
            Component::ParentDir => _ = real.pop(),
            _ => real.push(component),
        }
        match real.is_symlink() {
            true => real.canonicalize().unwrap_or(real),
            false => real,
        }
    })
}

/// Whether a file has a key of any cluster, or a token that follows from one. Users copy these to any place.
fn has_key(path: &Path, metadata: &Metadata) -> bool {
    metadata.is_file() && (1..=KEY_FILE_BYTES_MAX).contains(&metadata.len()) && KeyRing::read(path).is_ok()
}

fn starts_with(path: &Path, start: &[u8]) -> bool {
    let mut found = vec![0; start.len()];
    // Opening a pipe would wait for a writer.
    path.is_file()
        && File::open(path).is_ok_and(|mut file| file.read_exact(&mut found).is_ok())
        && found == start
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn a_machine_s_settings_are_refused_and_its_directories_accept_no_output() {
        use ClusterFileKind::{Configured, MachineDirectory};
        let root = tempfile::tempdir().unwrap();
        let at = |path: &str| root.path().join(path);
        for path in [
            "m/conf/holdfast.yaml",
            "m/conf/input.csv",
            "m/keys/join.token",
            "m/keys/db-password",
            "m/secrets/db-password",
            "work/holdfast.yaml",
            "work/join.token",
            "work/members",
            "work/input.csv",
        ] {
            std::fs::create_dir_all(at(path).parent().unwrap()).unwrap();
            std::fs::write(at(path), "").unwrap();
        }
        symlink("m/conf/holdfast.yaml", at("soft.csv")).unwrap();
        symlink("m/keys", at("folder")).unwrap();
        std::fs::hard_link(at("m/conf/holdfast.yaml"), at("hard.csv")).unwrap();
        let members = options::RAFT_MEMBERS_FILE.info.key;
        let process = |files: [&str; 3]| {
            let keys = [CONFIG_FLAG, options::KEY_FILE.info.key, members];
            &*Vec::from_iter(keys.into_iter().zip(files.map(at))).leak()
        };
        let joined = process(["work/../m/conf/holdfast.yaml", "m/keys/join.token", "m/members"]);
        let by_hand = process(["work/holdfast.yaml", "work/join.token", "work/members"]);
        for (configured, path, expected) in [
            (joined, "m/conf/holdfast.yaml", Some(Configured(CONFIG_FLAG))),
            (
                joined,
                "folder/../conf/holdfast.yaml",
                Some(Configured(CONFIG_FLAG)),
            ),
            (joined, "soft.csv", Some(Configured(CONFIG_FLAG))),
            (joined, "hard.csv", Some(Configured(CONFIG_FLAG))),
            (joined, "m/members", Some(Configured(members))),
            (joined, "m/keys", Some(MachineDirectory)),
            (joined, "folder/new/deeper", Some(MachineDirectory)),
            (joined, "m/missing/../conf/new", Some(MachineDirectory)),
            (joined, "m/conf/input.csv", None),
            (joined, "m/keys/db-password", None),
            (joined, "m/secrets/db-password", None),
            (joined, "m/output", None),
            (by_hand, "work/holdfast.yaml", Some(Configured(CONFIG_FLAG))),
            (by_hand, "work/members", Some(Configured(members))),
            (by_hand, "work/input.csv", None),
            (by_hand, "work/output", None),
            (by_hand, "work", None),
        ] {
            let checked = ClusterFiles::with_configured(configured).check(&at(path));
            assert_eq!(checked.err().map(|error| error.file), expected, "{path}");
        }
    }

    #[test]
    fn every_way_to_a_file_of_the_cluster_is_refused_and_its_neighbours_are_not() {
        let root = tempfile::tempdir().unwrap();
        let at = |path: &str| root.path().join(path);
        for (path, content) in [
            ("raft/identity", &IDENTITY_MAGIC[..]),
            ("raft/log/1.wal", b""),
            ("storage/cluster/mark", MARK_TEXT.as_bytes()),
            ("tls/internal-ca.pem", b""),
            ("tls/change.token", b""),
            ("tls/db-password", b""),
            ("own.keytab", b""),
            (
                "data/join.token",
                b"\xef\xbb\xbf# prod\r\nholdfast-cluster-0123456789abcdef0123456789abcdef",
            ),
            ("data/token", b"holdfast-cluster-0123456789abcdef0123456789abcdef"),
            ("data/shop.token", b"of a database"),
            ("data/identity", b"a table's file with that name"),
            ("data/client.pem", b""),
        ] {
            std::fs::create_dir_all(at(path).parent().unwrap()).unwrap();
            std::fs::write(at(path), content).unwrap();
        }
        symlink(at("raft/log"), at("data/log")).unwrap();
        symlink("../tls/change.token", at("data/token.csv")).unwrap();
        symlink("nowhere", at("data/broken")).unwrap();
        std::fs::hard_link(at("own.keytab"), at("data/hard.csv")).unwrap();
        let configured = &*vec![("keytab", at("own.keytab"))].leak();
        for (path, expected) in [
            ("raft", Some(ClusterFileKind::RaftDirectory)),
            ("raft/new/deeper", Some(ClusterFileKind::RaftDirectory)),
            (
                "data/missing/../../raft/new",
                Some(ClusterFileKind::RaftDirectory),
            ),
            ("data/log/1.wal", Some(ClusterFileKind::RaftDirectory)),
            ("data/log/../identity", Some(ClusterFileKind::RaftDirectory)),
            ("storage/cluster/backups", Some(ClusterFileKind::SnapshotStorage)),
            ("data/token.csv", Some(ClusterFileKind::Generated)),
            ("data/hard.csv", Some(ClusterFileKind::Configured("keytab"))),
            ("raft/../data/identity", None),
            ("data/client.pem", None),
            ("data/join.token", Some(ClusterFileKind::Generated)),
            ("data/token", Some(ClusterFileKind::Generated)),
            ("data/shop.token", None),
            ("data/broken/output", None),
            ("storage/output", None),
            ("tls/db-password", None),
        ] {
            let new = || ClusterFiles::with_configured(configured);
            let path = at(path);
            assert_eq!(
                new().check(&path).err().map(|error| error.file),
                expected,
                "{path:?}"
            );
            if path.is_file() && !path.is_symlink() {
                let listed = new().check_file(&path, &path.metadata().unwrap());
                assert_eq!(listed.err().map(|error| error.file), expected, "{path:?}");
            }
        }
    }
}
