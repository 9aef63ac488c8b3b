//! Which state backends this binary has. It says so at its start: a feature of this crate would make a build with RocksDB
//! compile every other crate anew.

use super::allowed::Allowed;
use std::sync::atomic::{AtomicBool, Ordering};

static ROCKSDB: AtomicBool = AtomicBool::new(false);

/// From now on `state.backend.type` takes `rocksdb`.
pub fn admit_rocksdb() {
    ROCKSDB.store(true, Ordering::Relaxed);
}

/// Whether it does.
#[must_use]
pub fn has_rocksdb() -> bool {
    ROCKSDB.load(Ordering::Relaxed)
}

pub(super) fn allowed() -> &'static Allowed {
    if has_rocksdb() {
        return &Allowed::Words(&["hashmap", "rocksdb"], "rocksdb holds more state than memory");
    }
    &Allowed::Words(
        &["hashmap"],
        "this binary was built without RocksDB; build it with `cargo build --release --features rocksdb`, or set hashmap if \
         the state fits the workers' memory",
    )
}
