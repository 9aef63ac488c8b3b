//! Where operators keep their state: tables by key group, in memory or over a disk, and the pieces in which state is captured
//! and restored. Must not know tasks, channels or connectors.

pub mod bytes;
pub mod disk;
mod hot;
mod pages;
#[cfg(feature = "rocksdb")]
mod rocksdb;
pub mod scratch;
pub mod sequenced;
pub mod sorted;
pub mod table;

use disk::{Disk, Disks};
use holdfast_common::config::{ConfigError, Configuration, options};
use holdfast_proto::snapshot::KeyGroupState;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// Why state cannot be read, or a column cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct StateError(pub String);

impl From<arrow::error::ArrowError> for StateError {
    fn from(error: arrow::error::ArrowError) -> Self {
        Self(error.to_string())
    }
}

impl From<ConfigError> for StateError {
    fn from(error: ConfigError) -> Self {
        Self(error.to_string())
    }
}

/// The state backend of one attempt on one worker.
#[derive(Clone)]
pub struct Home {
    /// The job's number of key groups.
    pub groups: u32,
    /// Where state goes that memory does not hold; `None` for `hashmap`, where memory holds all.
    pub disks: Option<Arc<dyn Disks>>,
}

/// Lets this process's configuration take the backends that this build has. Comes before any is read.
pub fn admit_backends() {
    if cfg!(feature = "rocksdb") {
        holdfast_common::config::backends::admit_rocksdb();
    }
}

impl Home {
    /// The backend that `state.backend.type` names.
    ///
    /// # Errors
    /// If this build does not have it.
    pub fn of(settings: &Configuration, groups: u32) -> Result<Self, StateError> {
        let disks: Option<Arc<dyn Disks>> = match settings.get(&options::STATE_BACKEND)?.as_str() {
            "hashmap" => None,
            #[cfg(feature = "rocksdb")]
            "rocksdb" => Some(Arc::new(rocksdb::RocksDisks::of(settings)?)),
            other => return Err(StateError(format!("this worker has no state backend '{other}'"))),
        };
        Ok(Self { groups, disks })
    }

    /// An empty disk for one table, if the backend has any.
    ///
    /// # Errors
    /// If it cannot be made.
    pub fn disk(&self) -> Result<Option<Box<dyn Disk>>, StateError> {
        self.disks.as_ref().map(|disks| disks.open()).transpose()
    }
}

/// Takes the pieces of captured state. They come in the order of their key groups, and a key group may have several.
pub type WritePiece<'a> = &'a mut dyn FnMut(KeyGroupState) -> Result<(), StateError>;

/// Keyed state that was captured, and is yet to be written: runs on a thread for blocking work.
pub type KeyedCapture = Box<dyn FnOnce(WritePiece<'_>) -> Result<(), StateError> + Send>;

/// All pieces of a capture, in memory.
///
/// # Errors
/// If the backend cannot be read.
pub fn collect(capture: Option<KeyedCapture>) -> Result<Vec<KeyGroupState>, StateError> {
    let mut pieces = Vec::new();
    if let Some(capture) = capture {
        capture(&mut |piece| {
            pieces.push(piece);
            Ok(())
        })?;
    }
    Ok(pieces)
}

/// What one subtask of an operator goes on from.
pub struct Restored<'a> {
    /// The pieces of its key groups. All of them together may exceed memory.
    pub keyed: &'a mut dyn Iterator<Item = Result<KeyGroupState, StateError>>,
    /// Its key groups.
    pub groups: Range<u32>,
    /// Its event time.
    pub watermark_ms: i64,
    /// The event time that each of its key groups had reached, which may be further.
    pub reached: BTreeMap<u32, i64>,
}
