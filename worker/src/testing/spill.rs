//! A spill store in memory, so that tests exercise spilling without RocksDB.

use crate::state::StateError;
use crate::state::spill::{
    EntryVisitor, LookupVisitor, SpillFile, SpillSnapshot, SpillStore, SpillStoreFactory,
};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

impl SpillFile for Mutex<Vec<u8>> {
    fn append(&self, bytes: &[u8]) -> Result<u64, StateError> {
        let mut all = self.lock();
        all.extend_from_slice(bytes);
        Ok((all.len() - bytes.len()) as u64)
    }

    fn read(&self, offset: u64, len: usize) -> Result<Vec<u8>, StateError> {
        Ok(self.lock()[offset as usize..][..len].to_vec())
    }
}

/// Spill stores for tests, in memory. Their owners may keep this many bytes, so that few rows make them write and load.
pub struct InMemoryStoreFactory(pub usize);

struct InMemoryStore {
    memory_bytes_max: usize,
    values: Arc<BTreeMap<Vec<u8>, Vec<u8>>>,
}

impl SpillStoreFactory for InMemoryStoreFactory {
    fn open(&self) -> Result<Box<dyn SpillStore>, StateError> {
        Ok(Box::new(InMemoryStore {
            memory_bytes_max: self.0,
            values: Arc::default(),
        }))
    }
}

fn visit_from(
    values: &BTreeMap<Vec<u8>, Vec<u8>>,
    first: &[u8],
    visit: EntryVisitor<'_>,
) -> Result<(), StateError> {
    for (key, value) in values.range(first.to_vec()..) {
        if !visit(key, value)? {
            break;
        }
    }
    Ok(())
}

impl SpillStore for InMemoryStore {
    fn memory_bytes_max(&self) -> usize {
        self.memory_bytes_max
    }

    fn get(&mut self, keys: &[&[u8]], found: LookupVisitor<'_>) -> Result<(), StateError> {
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

    fn scan(&mut self, first: &[u8], visit: EntryVisitor<'_>) -> Result<(), StateError> {
        visit_from(&self.values, first, visit)
    }

    fn freeze(&mut self) -> Result<SpillSnapshot, StateError> {
        let values = self.values.clone();
        Ok(Box::new(move |first, end, visit| {
            visit_from(&values, first, &mut |key, value| {
                Ok(end.is_none_or(|end| key < end) && visit(key, value)?)
            })
        }))
    }

    fn spill_file(&self) -> Result<Arc<dyn SpillFile>, StateError> {
        Ok(Arc::new(Mutex::new(Vec::new())))
    }
}
