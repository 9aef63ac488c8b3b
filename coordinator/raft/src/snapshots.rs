//! Snapshot files. They share one directory, and the newest file is current. The state inside is opaque here.
//!
//! Layout, little-endian: magic (8 bytes), format version (u32), header length (u32), crc32c of the header (u32),
//! header (protobuf: cluster name, log position, membership, length and crc32c of the body), body.

use crate::codec::{meta_from, meta_to};
use crate::disk::{DiskFaults, TEMPORARY, replace_file, sync_parent, sync_tree};
use crate::error::FileFormatError;
use crate::snapshot_policy::FREE_BYTES_MIN;
use crate::types::SnapshotMeta;
use holdfast_proto::raft as pb;
use openraft::LogIdOptionExt;
use parking_lot::Mutex;
use prost::Message;
use prost::bytes::Bytes;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const MAGIC: &[u8; 8] = b"HFSNAP\0\0";
const VERSION: u32 = 1;
const PREFIX_BYTES: usize = 8 + 4 + 4 + 4;
const EXTENSION: &str = "snapshot";

/// The directory of a coordinator's snapshots.
pub(crate) fn snapshots_of(data_dir: &Path) -> PathBuf {
    data_dir.join("snapshots")
}

/// The snapshot directory and its known content.
#[derive(Clone)]
pub(crate) struct SnapshotDir {
    inner: Arc<SnapshotDirState>,
}

struct SnapshotDirState {
    dir: PathBuf,
    cluster_name: String,
    faults: Box<dyn DiskFaults>,
    /// Serializes building and installing, so that an older snapshot never replaces a newer one.
    writing: Mutex<()>,
    /// Held for moments only: consensus asks for it while the next one is being written.
    current: Mutex<Option<CurrentSnapshot>>,
    /// Files that cannot be read; the next snapshot replaces them.
    damaged: Mutex<Vec<PathBuf>>,
}

#[derive(Clone)]
struct CurrentSnapshot {
    meta: SnapshotMeta,
    path: PathBuf,
    /// Open, so that it can be read when the next one has taken its place.
    file: Arc<File>,
    /// As it was last read: while a member is down, consensus asks for it several times a second.
    read: Option<Bytes>,
}

/// Removes what a crash or a full disk left half written. Before anything else is written at a start: it may be all that
/// fills the disk.
pub(crate) fn remove_unfinished(dir: &Path) -> io::Result<()> {
    let entries = match std::fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let path = entry?.path();
        if path.to_string_lossy().ends_with(TEMPORARY) {
            std::fs::remove_file(&path)?;
        }
    }
    Ok(())
}

impl SnapshotDir {
    /// Opens the directory, which exists, and removes what a crash left half written.
    pub(crate) fn open(dir: &Path, cluster_name: &str, faults: Box<dyn DiskFaults>) -> io::Result<Self> {
        remove_unfinished(dir)?;
        // The newest one's name may not be durable yet, and those before it are removed below.
        sync_tree(dir)?;
        let mut files = Vec::new();
        for entry in std::fs::read_dir(dir)? {
            let path = entry?.path();
            if path.extension().is_some_and(|e| e == EXTENSION) {
                files.push(path);
            }
        }
        // Names sort by log index. A crash may leave the previous one beside the newest.
        files.sort();
        let newest = files.pop();
        let inner = SnapshotDirState {
            dir: dir.to_owned(),
            cluster_name: cluster_name.to_owned(),
            faults,
            writing: Mutex::new(()),
            current: Mutex::new(None),
            damaged: Mutex::default(),
        };
        if let Some(path) = newest {
            let file = Arc::new(File::open(&path)?);
            let (meta, body) = read_file(&file, &path, cluster_name)?;
            let current = CurrentSnapshot {
                meta,
                path,
                file,
                // Consensus asks for it at once.
                read: Some(body),
            };
            *inner.current.lock() = Some(current);
        }
        for path in files {
            std::fs::remove_file(&path)?;
        }
        Ok(Self {
            inner: Arc::new(inner),
        })
    }

    /// The newest snapshot's position; `None` if there is no snapshot.
    pub(crate) fn current_meta(&self) -> Option<SnapshotMeta> {
        self.inner.current.lock().as_ref().map(|c| c.meta.clone())
    }

    /// The newest snapshot, verified.
    pub(crate) fn read_current(&self) -> io::Result<Option<(SnapshotMeta, Bytes)>> {
        let Some(current) = self.inner.current.lock().clone() else {
            return Ok(None);
        };
        if let Some(body) = current.read {
            return Ok(Some((current.meta, body)));
        }
        let (meta, body) = read_file(&current.file, &current.path, &self.inner.cluster_name)?;
        let mut newest = self.inner.current.lock();
        if let Some(newest) = newest.as_mut().filter(|c| c.path == current.path) {
            newest.read = Some(body.clone());
        }
        Ok(Some((meta, body)))
    }

    /// The newest snapshot cannot be read: the next one takes its place, however old it is. The file stays until then.
    pub(crate) fn discard_current(&self) {
        let damaged = self.inner.current.lock().take();
        self.inner
            .damaged
            .lock()
            .extend(damaged.map(|current| current.path));
    }

    /// The newest snapshot was given up, and there is none in its place yet.
    pub(crate) fn is_discarded(&self) -> bool {
        !self.inner.damaged.lock().is_empty()
    }

    /// Stores a snapshot as [`Self::store`] does. Returns `false` if the disk has no space for it.
    pub(crate) fn store_if_it_fits(&self, meta: &SnapshotMeta, body: &[u8]) -> io::Result<bool> {
        if !self.has_space(body.len()) {
            return Ok(false);
        }
        match self.store(meta, body) {
            Err(error) if error.kind() == io::ErrorKind::StorageFull => Ok(false),
            stored => stored.map(|()| true),
        }
    }

    /// Whether a snapshot of this size leaves space for the log. True if the free space is unknown.
    fn has_space(&self, bytes: usize) -> bool {
        let wanted = FREE_BYTES_MIN.saturating_add(bytes as u64);
        let free = self.inner.faults.free(&self.inner.dir);
        free.is_none_or(|free| free >= wanted)
    }

    /// Stores a snapshot durably, unless a newer one is there; then removes the previous one.
    pub(crate) fn store(&self, meta: &SnapshotMeta, body: &[u8]) -> io::Result<()> {
        let _turn = self.inner.writing.lock();
        if let Some(current) = self.current_meta()
            && current.last_log_id >= meta.last_log_id
        {
            return Ok(());
        }
        let index = meta.last_log_id.next_index().saturating_sub(1);
        let path = self.inner.dir.join(format!("{index:020}.{EXTENSION}"));
        let head = encode_head(&self.inner.cluster_name, meta, body);
        replace_file(&path, &[&head, body], self.inner.faults.as_ref())?;
        let current = CurrentSnapshot {
            meta: meta.clone(),
            path: path.clone(),
            file: Arc::new(File::open(&path)?),
            read: None,
        };
        let previous = self.inner.current.lock().replace(current).map(|p| p.path);
        let mut replaced = std::mem::take(&mut *self.inner.damaged.lock());
        replaced.extend(previous);
        replaced.retain(|old| *old != path);
        for old in &replaced {
            std::fs::remove_file(old)?;
        }
        if !replaced.is_empty() {
            sync_parent(&path)?;
        }
        Ok(())
    }
}

fn encode_head(cluster_name: &str, meta: &SnapshotMeta, body: &[u8]) -> Vec<u8> {
    let header = pb::SnapshotFileHeader {
        cluster_name: cluster_name.to_owned(),
        meta: Some(meta_to(meta)),
        body_bytes: body.len() as u64,
        body_crc32c: crc32c::crc32c(body),
        padding: Bytes::new(),
    }
    .encode_to_vec();
    let length = u32::try_from(header.len()).unwrap_or(u32::MAX);
    let mut bytes = Vec::with_capacity(PREFIX_BYTES + header.len());
    bytes.extend_from_slice(MAGIC);
    bytes.extend_from_slice(&VERSION.to_le_bytes());
    bytes.extend_from_slice(&length.to_le_bytes());
    bytes.extend_from_slice(&crc32c::crc32c(&header).to_le_bytes());
    bytes.extend_from_slice(&header);
    bytes
}

#[derive(Debug, thiserror::Error)]
#[error("invalid snapshot file {}: {source}", path.display())]
struct InvalidSnapshotFile {
    path: PathBuf,
    source: FileFormatError,
}

fn read_file(file: &File, path: &Path, cluster_name: &str) -> io::Result<(SnapshotMeta, Bytes)> {
    let length = usize::try_from(file.metadata()?.len()).map_err(io::Error::other)?;
    let mut bytes = vec![0; length];
    file.read_exact_at(&mut bytes, 0)?;
    decode(&Bytes::from(bytes), cluster_name).map_err(|source| {
        let path = path.to_owned();
        io::Error::new(io::ErrorKind::InvalidData, InvalidSnapshotFile { path, source })
    })
}

fn decode(bytes: &Bytes, cluster_name: &str) -> Result<(SnapshotMeta, Bytes), FileFormatError> {
    if bytes.len() < PREFIX_BYTES || &bytes[..8] != MAGIC {
        return Err(FileFormatError::WrongMagic("snapshot"));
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
    let header_end = PREFIX_BYTES + number(12) as usize;
    let header = bytes
        .get(PREFIX_BYTES..header_end)
        .ok_or(FileFormatError::TruncatedHeader)?;
    if crc32c::crc32c(header) != number(16) {
        return Err(FileFormatError::ChecksumMismatch("header"));
    }
    let header = pb::SnapshotFileHeader::decode(header)?;
    if header.cluster_name != cluster_name {
        return Err(FileFormatError::WrongCluster {
            found: header.cluster_name,
            expected: cluster_name.to_owned(),
        });
    }
    let body = bytes.slice(header_end..);
    if body.len() as u64 != header.body_bytes {
        return Err(FileFormatError::WrongLength {
            found: body.len() as u64,
            expected: header.body_bytes,
        });
    }
    if crc32c::crc32c(&body) != header.body_crc32c {
        return Err(FileFormatError::ChecksumMismatch("body"));
    }
    Ok((meta_from(header.meta)?, body))
}

#[cfg(test)]
mod tests;
