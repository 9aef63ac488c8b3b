//! Keeps the markers in snapshot storage. They are written once, so a lifecycle rule that expires old objects deletes them first.

use super::takeover;
use crate::leader::log::ReplicatedLog;
use crate::leader::ports::Snapshots;
use holdfast_common::{ClusterId, layout};
use holdfast_machine::State;
use holdfast_machine::state::Checkpoint;
use holdfast_storage::StorageError;
use std::convert::Infallible;
use std::time::Duration;

/// Checkpoints by which a storage without a marker is recognised.
const KNOWN_MAX: usize = 16;
/// Between two looks at the marker. Checkpoints fail while it is missing.
const LOOK_INTERVAL: Duration = Duration::from_secs(10);
/// The delay before a leader's first marking is retried.
const FIRST_RETRY: Duration = Duration::from_secs(1);

/// What this leader has seen of the cluster's marker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MarkerHistory {
    /// Nothing, so its storage may be the wrong one, or a new one.
    Unseen,
    /// It was at the storage's address.
    Seen,
}

/// Marks snapshot storage as soon as it is available, and again whenever the marker is gone, for as long as it is polled.
pub(crate) async fn keep(store: &dyn Snapshots, log: &dyn ReplicatedLog, cluster: ClusterId) -> Infallible {
    let mut history = MarkerHistory::Unseen;
    let mut logged = String::new();
    loop {
        // Read each time, because a user whose old storage is lost for good cancels its jobs and starts over.
        let marked = restore(store, cluster, &log.state(), history).await;
        match marked {
            // A cluster that only serves ZooKeeper's clients has no storage.
            Ok(()) if store.store().await.is_err() => std::future::pending().await,
            Ok(()) => {
                history = MarkerHistory::Seen;
                logged.clear();
            }
            Err(error) if logged == error.to_string() => {}
            Err(error) => {
                logged = error.to_string();
                tracing::error!(
                    reason = logged,
                    "snapshot storage is not usable; checkpoints will fail"
                );
            }
        }
        let pause = match history {
            MarkerHistory::Unseen => FIRST_RETRY,
            MarkerHistory::Seen => LOOK_INTERVAL,
        };
        tokio::time::sleep(pause).await;
    }
}

/// Writes the markers that are missing, if this is the cluster's storage.
pub(crate) async fn restore(
    store: &dyn Snapshots,
    cluster: ClusterId,
    state: &State,
    history: MarkerHistory,
) -> Result<(), StorageError> {
    let marker = layout::mark(cluster);
    let is_seen = history == MarkerHistory::Seen;
    if is_seen && store.exists(&marker).await? {
        return takeover::restore(store, cluster, state).await;
    }
    let mut known = newest_manifests(state);
    // A bucket cannot be unmounted, and a rule may have deleted all that an idle cluster had.
    let trusts_bucket = is_seen || known.is_empty();
    let has_used_storage = is_seen || state.jobs.values().any(|job| job.is_cleaned_up);
    if has_used_storage && known.is_empty() {
        // With nothing to look for, any storage would be marked.
        known.push(marker.clone());
    }
    let mut marked = store.mark(cluster, known).await;
    // A running job would take the checkpoints for lost that a storage with only other objects does not have.
    let has_live_state = state
        .jobs
        .values()
        .any(|job| !job.status.is_terminal() && job.latest_restorable().is_some());
    if marked.is_err()
        && !has_live_state
        && let Some(proof) = other_proof(store, cluster, trusts_bucket).await
    {
        marked = store.mark(cluster, proof).await;
    }
    marked?;
    if is_seen {
        tracing::warn!(
            marker,
            "restored the marker of snapshot storage; exempt the storage from rules that expire objects"
        );
    }
    takeover::restore(store, cluster, state).await
}

/// The manifests that a rule by age deletes last.
fn newest_manifests(state: &State) -> Vec<String> {
    let checkpoints = state.jobs.values().flat_map(|job| job.checkpoints.values());
    let mut kept: Vec<&Checkpoint> = checkpoints.filter(|c| c.is_restorable()).collect();
    kept.sort_unstable_by_key(|c| std::cmp::Reverse(c.completed_ms));
    kept.iter()
        .take(KNOWN_MAX)
        .map(|c| c.manifest_path.clone())
        .collect()
}

/// An object of the cluster that is not a manifest, or none where none is needed. `None` if nothing identifies the storage.
async fn other_proof(store: &dyn Snapshots, cluster: ClusterId, trusts_bucket: bool) -> Option<Vec<String>> {
    let store = store.store().await.ok()?;
    if trusts_bucket && store.is_bucket() {
        return Some(Vec::new());
    }
    for prefix in [layout::records_prefix(cluster), layout::backups_prefix(cluster)] {
        if let Some((path, _)) = store.list_sizes(&prefix).await.ok()?.pop() {
            return Some(vec![path]);
        }
    }
    None
}
