//! What a backend gives that holds more than memory: sorted bytes on a local disk, used in batches. Nothing on it outlives its
//! owner; checkpoints are in snapshot storage, in a form that does not depend on the backend.

use super::StateError;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Takes a key and its value; the answer is whether to go on.
pub type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Result<bool, StateError>;

/// Takes the place of a key that was asked for, and its value.
pub type Found<'a> = &'a mut dyn FnMut(usize, &[u8]) -> Result<(), StateError>;

/// A disk's content at one moment, read on a thread for blocking work. A call visits the keys from its first argument on and
/// before its second, in their order.
pub type Frozen = Box<dyn FnMut(&[u8], Option<&[u8]>, Visit<'_>) -> Result<(), StateError> + Send>;

/// Makes disks.
pub trait Disks: Send + Sync {
    /// An empty one.
    fn open(&self) -> Result<Box<dyn Disk>, StateError>;
}

/// Values by key. Every key begins with its key group, two bytes in big endian. An error fails the attempt.
pub trait Disk: Send {
    /// Bytes that the disk's owner may keep in memory beside it.
    fn memory_bytes_max(&self) -> usize;

    /// The size of its files.
    fn file_bytes(&self) -> u64 {
        0
    }

    /// Tells the values of those `keys` that have one. The keys are sorted.
    fn get(&mut self, keys: &[&[u8]], found: Found<'_>) -> Result<(), StateError>;

    /// Sets values, and deletes keys without one. The keys are sorted and distinct.
    fn write(&mut self, changes: &[(&[u8], Option<&[u8]>)]) -> Result<(), StateError>;

    /// Visits the keys from `first` on, in their order.
    fn scan(&mut self, first: &[u8], visit: Visit<'_>) -> Result<(), StateError>;

    /// Keeps the content as it is now, whatever is written afterwards.
    fn freeze(&mut self) -> Result<Frozen, StateError>;
}

/// Disks for tests, in memory. Their owners may keep this many bytes, so that few rows make them write and load.
pub struct Pretended(pub usize);

struct PretendedDisk {
    memory_bytes_max: usize,
    values: Arc<BTreeMap<Vec<u8>, Vec<u8>>>,
}

impl Disks for Pretended {
    fn open(&self) -> Result<Box<dyn Disk>, StateError> {
        Ok(Box::new(PretendedDisk {
            memory_bytes_max: self.0,
            values: Arc::default(),
        }))
    }
}

fn visit_from(values: &BTreeMap<Vec<u8>, Vec<u8>>, first: &[u8], visit: Visit<'_>) -> Result<(), StateError> {
    for (key, value) in values.range(first.to_vec()..) {
        if !visit(key, value)? {
            break;
        }
    }
    Ok(())
}

impl Disk for PretendedDisk {
    fn memory_bytes_max(&self) -> usize {
        self.memory_bytes_max
    }

    fn get(&mut self, keys: &[&[u8]], found: Found<'_>) -> Result<(), StateError> {
        assert!(keys.is_sorted());
        let values = &self.values;
        let mut known = keys
            .iter()
            .enumerate()
            .filter_map(|(at, key)| Some((at, values.get(*key)?)));
        known.try_for_each(|(at, value)| found(at, value))
    }

    fn write(&mut self, changes: &[(&[u8], Option<&[u8]>)]) -> Result<(), StateError> {
        assert!(changes.is_sorted_by(|a, b| a.0 < b.0));
        let values = Arc::make_mut(&mut self.values);
        for (key, value) in changes {
            match value {
                Some(value) => values.insert(key.to_vec(), value.to_vec()),
                None => values.remove(*key),
            };
        }
        Ok(())
    }

    fn scan(&mut self, first: &[u8], visit: Visit<'_>) -> Result<(), StateError> {
        visit_from(&self.values, first, visit)
    }

    fn freeze(&mut self) -> Result<Frozen, StateError> {
        let values = self.values.clone();
        Ok(Box::new(move |first, end, visit| {
            visit_from(&values, first, &mut |key, value| {
                Ok(end.is_none_or(|end| key < end) && visit(key, value)?)
            })
        }))
    }
}
