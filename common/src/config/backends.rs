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
        "this binary was built without RocksDB; install a Holdfast package, which has it, or build with \
         `cargo build --release --features rocksdb`; or set hashmap if the state fits the workers' memory",
    )
}

/// What the user must know if `backend` asks for RocksDB and this binary lacks it: the job runs all the same, in memory.
#[must_use]
pub fn missing_rocksdb_notice(backend: &str) -> Option<&'static str> {
    let is_missing = backend.trim().eq_ignore_ascii_case("rocksdb") && !has_rocksdb();
    is_missing.then_some(
        "this binary was built without RocksDB, so the job's state stays in memory; to get RocksDB, install a Holdfast \
         package or build with `cargo build --release --features rocksdb`",
    )
}
