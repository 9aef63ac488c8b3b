//! A lazy load from storage that fails for a while, and from copies that are damaged.
#![allow(clippy::unwrap_used)]

use crate::state::StateError;
use crate::state::runs::format::RunBuilder;
use crate::state::runs::listing::RunListing;
use crate::state::runs::loader::StateLoader;
use crate::state::runs::read::RunSet;
use crate::state::runs::{Loading, ObjectReader, RangeRequest};
use crate::state::store::record::{StateRecord, position};
use bytes::Bytes;
use holdfast_common::keygroup::key_hash;
use holdfast_proto::snapshot::{KeyedObject, ObjectRef, Run};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};

const KEY: &[u8] = b"key";
const VALUE: &[u8] = b"a value of some length";

/// One object in storage, and perhaps a copy of it.
#[derive(Debug, Default)]
struct Storage {
    object: Bytes,
    copy: Option<Bytes>,
    /// Reads that fail before the storage answers again.
    failures: u32,
    has_found_damage: bool,
}

impl ObjectReader for Mutex<Storage> {
    fn read_ranges(&self, requests: &[RangeRequest<'_>]) -> Result<Vec<Vec<Bytes>>, StateError> {
        let mut storage = self.lock();
        if storage.failures > 0 {
            storage.failures -= 1;
            return Err(StateError::storage(std::io::Error::other("no route to storage")));
        }
        let body = storage.copy.as_ref().unwrap_or(&storage.object);
        let slice = |range: &std::ops::Range<u64>| body.slice(range.start as usize..range.end as usize);
        Ok(requests
            .iter()
            .map(|(_, ranges)| ranges.iter().map(slice).collect())
            .collect())
    }

    fn damaged(&self, _object: &ObjectRef, reason: &str) -> StateError {
        self.lock().has_found_damage = true;
        StateError::Corrupt(reason.to_owned())
    }

    fn has_found_damage(&self) -> bool {
        self.lock().has_found_damage
    }

    fn discard_copy(&self, _object: &ObjectRef) {
        self.lock().copy = None;
    }

    fn loading(&self) -> Loading {
        Loading::Remote
    }
}

/// Loads a base with one key after `spoil`. Returns the key's value, and whether damage was found.
fn load(spoil: impl FnOnce(&mut Storage)) -> (Result<Vec<u8>, StateError>, bool) {
    let (mut builder, hash) = (RunBuilder::default(), key_hash(KEY));
    let (key, value) = (KEY, VALUE);
    builder.push(position(hash, 1), &StateRecord { hash, key, value }, None);
    let built = builder.finish(false);
    let keyed = KeyedObject {
        object: Some(ObjectRef {
            size: built.body.len() as u64,
            ..ObjectRef::default()
        }),
        run: Some(Run {
            generation: 1,
            is_base: true,
            index_offset: built.index_offset,
            index_crc32c: built.index_crc32c,
        }),
        ..KeyedObject::default()
    };
    let storage = Arc::new(Mutex::new(Storage {
        object: built.body,
        ..Storage::default()
    }));
    let listing = RunListing {
        runs: vec![keyed],
        ..RunListing::default()
    };
    let runs = RunSet::open(storage.clone(), 1, &listing, |_| true).unwrap();
    spoil(&mut storage.lock());
    let mut loader = StateLoader::new(runs, Loading::Remote, i64::MIN, None).in_memory();
    let begun = Instant::now();
    let value = loop {
        match loader.poll().map(|mut loaded| loaded.pop()) {
            Ok(None) => std::thread::sleep(Duration::from_millis(1)),
            Ok(Some(loaded)) => break Ok(loaded.segment.get(hash, KEY).unwrap().to_vec()),
            Err(error) => break Err(error),
        }
        assert!(begun.elapsed() < Duration::from_secs(60), "the load does not end");
    };
    (value, storage.has_found_damage())
}

fn flipped(body: &Bytes) -> Bytes {
    let mut body = body.to_vec();
    body[10] ^= 1;
    body.into()
}

#[test]
fn an_outage_and_a_damaged_copy_cost_only_time() {
    assert!(matches!(load(|storage| storage.failures = 2), (Ok(value), false) if value == VALUE));
    let from_damaged_copy = load(|storage| storage.copy = Some(flipped(&storage.object)));
    assert!(matches!(from_damaged_copy, (Ok(value), false) if value == VALUE));
}

#[test]
fn a_damaged_object_ends_the_load() {
    let (value, has_found_damage) = load(|storage| storage.object = flipped(&storage.object));
    assert!(value.unwrap_err().to_string().contains("wrong checksum") && has_found_damage);
}
