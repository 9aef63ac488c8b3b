//! The brokers that the clients of this process have last seen behind each list of bootstrap addresses.
//!
//! A job keeps making new clients: for commits, for offsets, and after a restart. They find its cluster here once the bootstrap
//! addresses are retired.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

/// More lists than a process uses at a time. Running clients enter theirs again within seconds.
const LISTS_MAX: usize = 1_000;

static SEEN: Mutex<BTreeMap<Vec<String>, SeenCluster>> = Mutex::new(BTreeMap::new());

#[derive(Clone)]
pub(crate) struct SeenCluster {
    /// An address may pass to a broker of another cluster.
    pub(crate) id: String,
    pub(crate) addresses: Vec<String>,
}

pub(crate) fn record(bootstrap: &[String], cluster: SeenCluster) {
    let mut seen = SEEN.lock().unwrap_or_else(PoisonError::into_inner);
    if seen.len() >= LISTS_MAX {
        seen.clear();
    }
    seen.insert(bootstrap.to_vec(), cluster);
}

pub(crate) fn behind(bootstrap: &[String]) -> Option<SeenCluster> {
    let seen = SEEN.lock().unwrap_or_else(PoisonError::into_inner);
    seen.get(bootstrap).cloned()
}
