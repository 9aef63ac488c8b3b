//! The spill store of a backend that holds more than memory: sorted keys on a local disk, accessed in batches. Its content
//! does not outlive its owner; checkpoints are in snapshot storage, in a format that does not depend on the backend.

pub(super) mod bundle;
pub mod files;
#[cfg(feature = "rocksdb")]
pub(super) mod rocksdb;
pub mod scratch;

use super::StateError;
use holdfast_common::config::options;
use std::fmt::Debug;
use std::sync::Arc;

/// Takes a key and its value; returns whether to continue.
pub type EntryVisitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Result<bool, StateError>;

/// Takes the index of a requested key, and its value.
pub type LookupVisitor<'a> = &'a mut dyn FnMut(usize, &[u8]) -> Result<(), StateError>;

/// A spill store's content at one moment, read on a thread for blocking work. A call visits the keys from its first argument on
/// and before its second, in their order.
pub type SpillSnapshot =
    Box<dyn FnMut(&[u8], Option<&[u8]>, EntryVisitor<'_>) -> Result<(), StateError> + Send>;

pub trait SpillStoreFactory: Send + Sync {
    fn open(&self) -> Result<Box<dyn SpillStore>, StateError>;

    /// The free space of their disk, if it is known.
    fn free_disk_bytes(&self) -> Option<u64> {
        None
    }
}

/// Values by key. Every key begins with its key group, two bytes in big endian. An error fails the attempt.
pub trait SpillStore: Send {
    /// Bytes that the spill store's owner may keep in memory beside it.
    fn memory_bytes_max(&self) -> usize;

    /// The first write may come soon. It does not block.
    fn prepare(&mut self) -> Result<(), StateError> {
        Ok(())
    }

    /// Whether further writes would soon have to wait.
    fn is_behind(&self) -> bool {
        false
    }

    fn file_bytes(&self) -> u64 {
        0
    }

    /// Visits the values of those `keys` that have one. The keys are sorted.
    fn get(&mut self, keys: &[&[u8]], found: LookupVisitor<'_>) -> Result<(), StateError>;

    /// Sets values, and deletes keys without one. The keys are sorted and distinct.
    fn write(&mut self, changes: &[(&[u8], Option<&[u8]>)]) -> Result<(), StateError>;

    /// Merges a bundle (`bundle.rs`) into the value of each key. The keys are sorted and distinct.
    fn merge(&mut self, bundles: &[(&[u8], &[u8])]) -> Result<(), StateError> {
        let keys: Vec<&[u8]> = bundles.iter().map(|(key, _)| *key).collect();
        let mut values: Vec<Option<Vec<u8>>> = vec![None; keys.len()];
        self.get(&keys, &mut |at, value| {
            values[at] = Some(value.to_vec());
            Ok(())
        })?;
        for ((key, newer), value) in bundles.iter().zip(&mut values) {
            let merged = bundle::merge(key, value.as_deref().into_iter().chain([*newer]), true);
            *value = Some(merged);
        }
        let changes: Vec<_> = keys
            .into_iter()
            .zip(values.iter().map(Option::as_deref))
            .collect();
        self.write(&changes)
    }

    /// Visits the keys from `first` on, in their order.
    fn scan(&mut self, first: &[u8], visit: EntryVisitor<'_>) -> Result<(), StateError>;

    /// Keeps the content as it is now, whatever is written afterwards.
    fn freeze(&mut self) -> Result<SpillSnapshot, StateError>;

    /// An empty file beside the values.
    fn spill_file(&self) -> Result<Arc<dyn SpillFile>, StateError>;
}

/// Bytes that are written once. The file ends with its last owner.
pub trait SpillFile: Debug + Send + Sync {
    /// Returns the offset of the bytes.
    fn append(&self, bytes: &[u8]) -> Result<u64, StateError>;

    /// Reads bytes that were appended.
    fn read(&self, offset: u64, len: usize) -> Result<Vec<u8>, StateError>;
}

/// Some bytes in a [`SpillFile`].
#[derive(Debug, Clone)]
pub struct SpilledCopy {
    file: Arc<dyn SpillFile>,
    offset: u64,
    len: usize,
    crc32c: u32,
}

impl SpilledCopy {
    /// Appends the bytes to the file.
    pub fn write(file: &Arc<dyn SpillFile>, bytes: &[u8]) -> Result<Self, StateError> {
        Ok(Self {
            file: file.clone(),
            offset: file.append(bytes)?,
            len: bytes.len(),
            crc32c: crc32c::crc32c(bytes),
        })
    }

    /// The bytes as they were written, or an error.
    pub fn read(&self) -> Result<Vec<u8>, StateError> {
        let bytes = self.file.read(self.offset, self.len)?;
        if crc32c::crc32c(&bytes) != self.crc32c {
            return Err(checksum_mismatch());
        }
        Ok(bytes)
    }
}

/// The error for bytes of a [`SpillFile`] that are not those that were written.
pub(super) fn checksum_mismatch() -> StateError {
    StateError::Corrupt(format!(
        "checksum mismatch in spilled state; check the disk of '{}'",
        options::ROCKSDB_DIR.info.key
    ))
}
