//! Snapshot storage in memory. It keeps only what the newest complete checkpoint names, as the collector may.

use crate::engine::{CapturedState, KeyedObjects, RestoreState, StateChunks, WrittenKeyed, write_table};
use crate::state::runs::write::RunSink;
use crate::state::runs::{Loading, ObjectReader, RangeRequest};
use crate::state::{KeyedCapture, StateError};
use bytes::Bytes;
use holdfast_proto::snapshot::{KeyGroupState, ObjectRef, SubtaskState};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The objects of a job's checkpoints.
#[derive(Debug, Default)]
pub struct InMemoryObjects {
    objects: Mutex<BTreeMap<String, Bytes>>,
    /// Objects whose loss a worker has noticed.
    lost: Mutex<BTreeSet<String>>,
    count: AtomicU64,
    /// Bytes of all objects that were ever written.
    pub bytes_written: AtomicU64,
    /// Bytes that were read.
    pub bytes_read: AtomicU64,
    /// Whether a restore loads everything before it starts.
    pub is_eager: AtomicBool,
}

/// All of captured keyed state as chunks, however large it is.
///
/// # Errors
/// If the state backend fails.
pub fn all_chunks(capture: Option<KeyedCapture>) -> Result<Vec<KeyGroupState>, StateError> {
    let mut chunks = Vec::new();
    let mut push = |chunk| {
        chunks.push(chunk);
        Ok(())
    };
    match capture {
        Some(KeyedCapture::Chunks(write_chunks)) => write_chunks(&mut push)?,
        Some(KeyedCapture::Table(mut table)) => {
            for group in table.key_groups() {
                table.group_chunks(group, &mut push)?;
            }
        }
        None => {}
    }
    Ok(chunks)
}

/// A task's state as a part that names no objects.
///
/// # Errors
/// If the state backend fails.
pub fn whole_part(state: CapturedState) -> Result<SubtaskState, StateError> {
    state.write_with(|_, capture| all_chunks(Some(capture)).map(WrittenKeyed::Chunks))
}

impl InMemoryObjects {
    /// Writes a task's state. A table of more than `inline_bytes_max` goes into runs.
    ///
    /// # Errors
    /// If the state backend fails.
    pub fn write(
        self: &Arc<Self>,
        state: CapturedState,
        inline_bytes_max: usize,
    ) -> Result<SubtaskState, StateError> {
        state.write_with(|_, capture| match capture {
            KeyedCapture::Table(table) => write_table(*table, inline_bytes_max, &mut Arc::clone(self)),
            chunks => all_chunks(Some(chunks)).map(WrittenKeyed::Chunks),
        })
    }

    /// Deletes what a complete checkpoint does not name.
    ///
    /// # Errors
    /// If it names an object that was deleted before.
    pub fn collect(&self, newest: &RestoreState) -> Result<(), StateError> {
        let parts = newest.vertices.values().flat_map(|vertex| &vertex.parts);
        let keyed = parts
            .flat_map(|(_, part)| &part.operators)
            .flat_map(|operator| &operator.objects);
        self.retain(
            &keyed
                .filter_map(|keyed| Some(keyed.object.as_ref()?.path.as_str()))
                .collect(),
        )
    }

    /// Deletes all objects but these.
    ///
    /// # Errors
    /// If one of them was deleted before.
    pub fn retain(&self, paths: &BTreeSet<&str>) -> Result<(), StateError> {
        let mut objects = self.objects.lock();
        objects.retain(|path, _| paths.contains(path.as_str()));
        match paths.iter().find(|path| !objects.contains_key(**path)) {
            Some(path) => Err(StateError::Corrupt(format!(
                "a checkpoint names the deleted object '{path}'"
            ))),
            None => Ok(()),
        }
    }

    /// Adds the objects of another storage, as if an older checkpoint had been retained.
    pub fn add_copies_of(&self, other: &Self) {
        self.objects.lock().extend(other.objects.lock().clone());
    }

    /// Bytes of all objects.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.objects.lock().values().map(|body| body.len() as u64).sum()
    }

    /// Deletes the `nth` object, counted round, and lets workers notice. False if there is none.
    pub fn lose(&self, nth: usize) -> bool {
        let mut objects = self.objects.lock();
        let path = objects.keys().cycle().nth(nth).cloned();
        path.is_some_and(|path| objects.remove(&path).is_some() && self.lost.lock().insert(path))
    }

    /// Changes one bit of an object.
    pub fn flip_bit(&self, path: &str, offset: usize) {
        if let Some(body) = self.objects.lock().get_mut(path) {
            let mut bytes = body.to_vec();
            bytes[offset] ^= 1;
            *body = bytes.into();
        }
    }
}

impl RunSink for Arc<InMemoryObjects> {
    fn put(&mut self, body: Bytes) -> Result<ObjectRef, StateError> {
        let object = ObjectRef {
            path: format!("{}.keyed", self.count.fetch_add(1, Ordering::Relaxed)),
            size: body.len() as u64,
            crc32c: crc32c::crc32c(&body),
            content: None,
        };
        self.bytes_written.fetch_add(object.size, Ordering::Relaxed);
        self.objects.lock().insert(object.path.clone(), body);
        Ok(object)
    }

    fn may_reuse(&self, path: &str) -> bool {
        !self.lost.lock().contains(path)
    }

    fn reader(&self) -> Option<Arc<dyn ObjectReader>> {
        Some(self.clone())
    }
}

impl ObjectReader for InMemoryObjects {
    fn read_ranges(&self, requests: &[RangeRequest<'_>]) -> Result<Vec<Vec<Bytes>>, StateError> {
        let objects = self.objects.lock();
        let read = |(object, ranges): &RangeRequest<'_>| {
            let body = objects
                .get(&object.path)
                .ok_or_else(|| self.damaged(object, "it is missing"))?;
            self.bytes_read.fetch_add(
                ranges.iter().map(|range| range.end - range.start).sum(),
                Ordering::Relaxed,
            );
            Ok(ranges
                .iter()
                .map(|range| body.slice(range.start as usize..range.end as usize))
                .collect())
        };
        requests.iter().map(read).collect()
    }

    fn damaged(&self, object: &ObjectRef, reason: &str) -> StateError {
        StateError::Corrupt(format!("object '{}' is corrupt: {reason}", object.path))
    }

    fn loading(&self) -> Loading {
        match self.is_eager.load(Ordering::Relaxed) {
            true => Loading::Eager,
            false => Loading::Stepwise,
        }
    }
}

impl KeyedObjects for InMemoryObjects {
    fn read(&self, objects: Vec<ObjectRef>) -> StateChunks<'_> {
        Box::new(
            objects
                .into_iter()
                .map(|object| Err(self.damaged(&object, "it holds no chunks"))),
        )
    }
}
