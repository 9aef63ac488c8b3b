//! Ownership of the data directory: a lock against a second process, and an identity that is lost with the disk.
//!
//! The identity is generated at the first start and stored in the cluster's membership beside the coordinator's id. A
//! coordinator whose disk was wiped returns with another identity. It has lost its votes and entries, so no coordinator
//! counts it as the former member, not even itself: it waits to join as a new one (`joining.rs`).
//! A coordinator whose log has gone back gives its identity up for a new one (`reversion/`).

use crate::api::{DirIdentity, MemberAddr, RaftConfig, StartError};
use crate::codec::{dir_from, dir_to};
use crate::disk::{NoFaults, create_dir, replace_file};
use crate::error::{BootstrapError, FileFormatError};
use crate::types::DirId;
use holdfast_common::features::FEATURE_LEVEL;
use holdfast_common::layout::{IDENTITY_FILE, IDENTITY_MAGIC as MAGIC};
use holdfast_common::{ClusterId, Incarnation, NodeId};
use holdfast_proto::raft as pb;
use parking_lot::Mutex;
use prost::Message;
use prost::bytes::Bytes;
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, Write};
use std::path::{Path, PathBuf};

const VERSION: u32 = 1;
const LOCK_FILE: &str = "lock";
const PREFIX_BYTES: usize = 8 + 4 + 4;

/// Holds the directory against other processes until dropped, even by a crash.
#[derive(Debug)]
pub(crate) struct DirLock {
    _file: File,
}

impl DirLock {
    /// Takes the lock, or reports which process holds it.
    pub(crate) fn take(data_dir: &Path) -> Result<Self, StartError> {
        let storage = |error: io::Error| StartError::Storage {
            path: data_dir.to_owned(),
            source: error,
        };
        create_dir(data_dir).map_err(storage)?;
        let path = data_dir.join(LOCK_FILE);
        let mut file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)
            .map_err(storage)?;
        lock(&mut file, data_dir)?;
        // Only for diagnostics and for the error above. It may be missing on a full disk.
        file.set_len(0).map_err(storage)?;
        file.rewind().map_err(storage)?;
        match file.write_all(std::process::id().to_string().as_bytes()) {
            Err(error) if error.kind() != io::ErrorKind::StorageFull => Err(storage(error)),
            _ => Ok(Self { _file: file }),
        }
    }

    /// Takes the lock without writing. `None` if the directory has no lock file, so that no coordinator runs on it.
    pub(crate) fn take_for_reading(data_dir: &Path) -> Result<Option<Self>, StartError> {
        let Ok(mut file) = File::open(data_dir.join(LOCK_FILE)) else {
            return Ok(None);
        };
        match lock(&mut file, data_dir) {
            Err(locked @ StartError::Locked { .. }) => Err(locked),
            // NFS locks only files that are open for writing.
            _ => Ok(Some(Self { _file: file })),
        }
    }
}

fn lock(file: &mut File, data_dir: &Path) -> Result<(), StartError> {
    let path = data_dir.to_owned();
    match rustix::fs::flock(&*file, rustix::fs::FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(()),
        Err(rustix::io::Errno::WOULDBLOCK) => {
            let mut text = String::new();
            let holder = file
                .read_to_string(&mut text)
                .ok()
                .and_then(|_| text.trim().parse().ok());
            Err(StartError::Locked { path, holder })
        }
        Err(error) => Err(StartError::Storage {
            path,
            source: error.into(),
        }),
    }
}

#[derive(Debug)]
pub(crate) struct IdentityFile {
    path: PathBuf,
    record: Mutex<IdentityRecord>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct IdentityRecord {
    cluster_name: String,
    node_id: u64,
    dir: DirId,
    cluster_id: Option<ClusterId>,
    joined: bool,
    peers_hash: u64,
    former_dirs: Vec<DirId>,
}

fn file(data_dir: &Path) -> PathBuf {
    data_dir.join(IDENTITY_FILE)
}

/// Whether a coordinator has been started with this directory before.
#[must_use]
pub fn was_started(data_dir: &Path) -> bool {
    file(data_dir).exists()
}

/// The name of the cluster that a directory belongs to.
pub(crate) fn cluster_name_of(data_dir: &Path) -> io::Result<String> {
    let bytes = std::fs::read(file(data_dir))?;
    Ok(decode(&bytes)?.cluster_name)
}

impl IdentityFile {
    /// Reads the file, or creates it with the directory id `dir`.
    pub(crate) fn open(config: &RaftConfig, dir: DirId) -> Result<Self, StartError> {
        let path = file(&config.data_dir);
        let storage = |source: io::Error| StartError::Storage {
            path: path.clone(),
            source,
        };
        let record = match std::fs::read(&path) {
            Ok(bytes) => decode(&bytes).map_err(|error| storage(error.into()))?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => IdentityRecord {
                cluster_name: config.cluster_name.clone(),
                node_id: config.id.0,
                dir,
                cluster_id: None,
                joined: false,
                peers_hash: peers_hash(&config.peers),
                former_dirs: Vec::new(),
            },
            Err(error) => return Err(storage(error)),
        };
        check(&record, config)?;
        let identity = Self {
            path: path.clone(),
            record: Mutex::new(record),
        };
        identity.write().map_err(storage)?;
        Ok(identity)
    }

    pub(crate) fn dir(&self) -> DirId {
        self.record.lock().dir
    }

    pub(crate) fn joined(&self) -> bool {
        self.record.lock().joined
    }

    pub(crate) fn cluster_id(&self) -> Option<ClusterId> {
        self.record.lock().cluster_id
    }

    /// Records that the log is no longer empty. Call it before acknowledging a vote or an entry.
    pub(crate) fn set_joined(&self) -> io::Result<()> {
        self.change(|record| record.joined = true)
    }

    /// The ids that the directory has given up, until it is a voter again.
    pub(crate) fn former_dirs(&self) -> Vec<DirId> {
        self.record.lock().former_dirs.clone()
    }

    /// Whether it has former ids.
    pub(crate) fn is_renewed(&self) -> bool {
        !self.record.lock().former_dirs.is_empty()
    }

    /// Gives up the id `reverted` for `new`, unless that has happened already.
    pub(crate) fn renew(&self, reverted: DirId, new: DirId) -> io::Result<()> {
        self.change(|record| {
            if record.dir == reverted {
                record.former_dirs.push(reverted);
                record.dir = new;
            }
        })
    }

    /// Ends the renewal, if the directory still has the id `voter`.
    pub(crate) fn forget_former_dirs(&self, voter: DirId) -> io::Result<()> {
        self.change(|record| {
            if record.dir == voter {
                record.former_dirs.clear();
            }
        })
    }

    /// A change is durable before it shows.
    fn change(&self, change: impl FnOnce(&mut IdentityRecord)) -> io::Result<()> {
        let mut record = self.record.lock();
        let mut changed = record.clone();
        change(&mut changed);
        if changed != *record {
            write_record(&self.path, &changed)?;
            *record = changed;
        }
        Ok(())
    }

    /// Records the cluster's id. A different id than before is an error, because entries of two clusters must not mix.
    pub(crate) fn set_cluster_id(&self, id: ClusterId) -> Result<(), BootstrapError> {
        let mut record = self.record.lock();
        match record.cluster_id {
            Some(known) if known == id => Ok(()),
            Some(known) => Err(BootstrapError::ClusterMismatch {
                directory: known,
                log: id,
            }),
            None => {
                let named = IdentityRecord {
                    cluster_id: Some(id),
                    ..record.clone()
                };
                write_record(&self.path, &named).map_err(BootstrapError::IdentityFile)?;
                *record = named;
                Ok(())
            }
        }
    }

    pub(crate) fn public(&self) -> DirIdentity {
        let record = self.record.lock();
        DirIdentity {
            cluster_name: record.cluster_name.clone(),
            cluster_id: record.cluster_id,
            node_id: NodeId(record.node_id),
            first_incarnation: Incarnation(record.dir.0),
        }
    }

    fn write(&self) -> io::Result<()> {
        write_record(&self.path, &self.record.lock())
    }
}

fn check(record: &IdentityRecord, config: &RaftConfig) -> Result<(), StartError> {
    let dir = config.data_dir.display();
    if record.cluster_name != config.cluster_name {
        return Err(StartError::Identity(format!(
            "the data directory {dir} belongs to cluster '{}', but the configuration names '{}'",
            record.cluster_name, config.cluster_name
        )));
    }
    if record.node_id != config.id.0 {
        return Err(StartError::Identity(format!(
            "the data directory {dir} belongs to coordinator {}, but the configuration names {}",
            record.node_id, config.id
        )));
    }
    Ok(())
}

/// Equal configurations of initial peers have equal hashes, within one feature level: only equal builds found a cluster
/// together, since it begins at their level.
pub(crate) fn peers_hash(peers: &BTreeMap<NodeId, MemberAddr>) -> u64 {
    // It guards against mistakes, not against malice.
    let text: String = peers
        .iter()
        .map(|(id, addr)| format!("{id}@{};", addr.rpc))
        .collect();
    let crc = crc32c::crc32c(text.as_bytes());
    (u64::from(crc ^ FEATURE_LEVEL) << 32) | text.len() as u64
}

fn write_record(path: &Path, record: &IdentityRecord) -> io::Result<()> {
    let body = pb::Identity {
        cluster_name: record.cluster_name.clone(),
        node_id: record.node_id,
        dir: dir_to(record.dir),
        cluster_id: record
            .cluster_id
            .map_or_else(Bytes::new, |id| Bytes::copy_from_slice(&id.to_bytes())),
        joined: record.joined,
        peers_hash: record.peers_hash,
        former_dirs: record.former_dirs.iter().copied().map(dir_to).collect(),
    }
    .encode_to_vec();
    let mut head = Vec::with_capacity(PREFIX_BYTES);
    head.extend_from_slice(MAGIC);
    head.extend_from_slice(&VERSION.to_le_bytes());
    head.extend_from_slice(&crc32c::crc32c(&body).to_le_bytes());
    replace_file(path, &[&head, &body], &NoFaults)
}

fn decode(bytes: &[u8]) -> Result<IdentityRecord, FileFormatError> {
    if bytes.len() < PREFIX_BYTES || &bytes[..8] != MAGIC {
        return Err(FileFormatError::WrongMagic("identity"));
    }
    let number = |at: usize| {
        let mut array = [0; 4];
        array.copy_from_slice(&bytes[at..at + 4]);
        u32::from_le_bytes(array)
    };
    if number(8) != VERSION {
        return Err(FileFormatError::UnsupportedVersion {
            found: number(8),
            supported: VERSION,
        });
    }
    let body = &bytes[PREFIX_BYTES..];
    if crc32c::crc32c(body) != number(12) {
        return Err(FileFormatError::ChecksumMismatch("body"));
    }
    let wire = pb::Identity::decode(body)?;
    let cluster_id = match wire.cluster_id.as_ref() {
        [] => None,
        bytes => Some(ClusterId::from_bytes(bytes)?),
    };
    Ok(IdentityRecord {
        cluster_name: wire.cluster_name,
        node_id: wire.node_id,
        dir: dir_from(&wire.dir)?,
        cluster_id,
        joined: wire.joined,
        peers_hash: wire.peers_hash,
        former_dirs: wire
            .former_dirs
            .iter()
            .map(|dir| dir_from(dir))
            .collect::<Result<_, _>>()?,
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::api::{LogStoreKind, TimingProfile};

    fn config(dir: &Path, id: u64, name: &str) -> RaftConfig {
        RaftConfig {
            id: NodeId(id),
            cluster_name: name.to_owned(),
            peers: BTreeMap::new(),
            data_dir: dir.to_owned(),
            profile: TimingProfile::Standard,
            log_store: LogStoreKind::RaftLog,
            setup: crate::MemberSetup::PeerList,
            snapshot_after_logs: 100,
            feature_level: holdfast_common::features::FEATURE_LEVEL,
            incarnation: Incarnation(1),
        }
    }

    #[test]
    fn an_identity_is_generated_once_and_kept() {
        let dir = tempfile::tempdir().unwrap();
        let first = IdentityFile::open(&config(dir.path(), 1, "a"), DirId(7)).unwrap();
        first.set_joined().unwrap();
        first.set_cluster_id(ClusterId(9)).unwrap();
        let again = IdentityFile::open(&config(dir.path(), 1, "a"), DirId(8)).unwrap();
        assert_eq!(again.dir(), DirId(7));
        assert!(again.joined());
        assert_eq!(again.cluster_id(), Some(ClusterId(9)));
        assert!(again.set_cluster_id(ClusterId(10)).is_err());
        assert!(matches!(
            IdentityFile::open(&config(dir.path(), 2, "a"), DirId(8)),
            Err(StartError::Identity(_))
        ));
        assert!(matches!(
            IdentityFile::open(&config(dir.path(), 1, "b"), DirId(8)),
            Err(StartError::Identity(_))
        ));
    }

    #[test]
    fn every_flipped_bit_and_every_cut_is_found() {
        let dir = tempfile::tempdir().unwrap();
        let config = config(dir.path(), 1, "a");
        IdentityFile::open(&config, DirId(7)).unwrap();
        let path = dir.path().join("identity");
        let good = std::fs::read(&path).unwrap();
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(&bad).is_err(), "bit {bit}");
        }
        for end in 0..good.len() {
            assert!(decode(&good[..end]).is_err(), "cut at {end}");
        }
    }

    #[test]
    fn a_directory_is_held_by_one_process() {
        let dir = tempfile::tempdir().unwrap();
        let held = DirLock::take(dir.path()).unwrap();
        let error = DirLock::take(dir.path()).unwrap_err();
        let me = std::process::id();
        assert!(
            matches!(error, StartError::Locked { holder: Some(pid), .. } if pid == me),
            "{error}"
        );
        drop(held);
        DirLock::take(dir.path()).unwrap();
    }
}
