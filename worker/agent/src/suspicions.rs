//! Notices that this worker's storage or CPU may be faulty. The leader has that verified by probes.

use holdfast_common::{ClusterId, layout};
use holdfast_runtime::hung_calls;
use holdfast_storage::SnapshotStore;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};

/// Work on storage that takes longer may hang. Its own deadline is much later.
const SLOW_STORAGE: Duration = Duration::from_secs(2);
/// A worker whose checkpoints upload nothing for this long reads the storage's marker.
const IDLE_STORAGE: Duration = Duration::from_secs(10);
/// Half the period of a cgroup's CPU quota, so that a throttled process is late for this timer.
const STALL_TIMER: Duration = Duration::from_millis(50);

/// What a worker has noticed.
#[derive(Debug, Default)]
pub struct Suspicions {
    storage: AtomicBool,
    stalled_us: AtomicU64,
    /// Objects that its tasks have stored.
    pub(super) uploads: Arc<AtomicU64>,
    /// When storage was last known to be in use, and the count of uploads then.
    storage_used: Mutex<Option<(Instant, u64)>>,
}

impl Suspicions {
    /// Begins to measure the process's stalls and to look for hung calls, until the result is dropped.
    pub(super) fn start() -> Arc<Self> {
        let suspicions = Arc::new(Self::default());
        let weak = Arc::downgrade(&suspicions);
        if !holdfast_runtime::is_simulated() {
            tokio::spawn(async move {
                let mut sample_at = Instant::now();
                loop {
                    let due = Instant::now() + STALL_TIMER;
                    sleep_until(due).await;
                    let Some(suspicions) = weak.upgrade() else { return };
                    let late_us = u64::try_from(due.elapsed().as_micros()).unwrap_or(0);
                    suspicions.stalled_us.fetch_add(late_us, Relaxed);
                    if due >= sample_at {
                        // After a pause of the process, the missed samples are not made up for.
                        sample_at = sample_at.max(due - STALL_TIMER) + hung_calls::SAMPLE_INTERVAL;
                        hung_calls::sample();
                        // The call may wait for snapshot storage, and its job cannot move without that.
                        if !hung_calls::hung(SLOW_STORAGE).is_empty() {
                            suspicions.suspect_storage();
                        }
                    }
                }
            });
        }
        suspicions
    }

    /// Runs an upload or a restore. Storage is suspected while it is slow, and if its result `is_failure`.
    pub(super) async fn watch_storage<T>(
        &self,
        work: impl Future<Output = T>,
        is_failure: impl FnOnce(&T) -> bool,
    ) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            match timeout(SLOW_STORAGE, &mut work).await {
                Ok(result) => {
                    self.storage.fetch_or(is_failure(&result), Relaxed);
                    return result;
                }
                Err(_) => self.suspect_storage(),
            }
        }
    }

    /// Called after a checkpoint. Little state travels in acknowledgements, so a worker would otherwise notice that it has lost
    /// the storage only when a job has to restore there. The checkpoint does not wait for the result.
    pub(super) fn check_idle_storage(self: &Arc<Self>, store: &SnapshotStore, cluster: ClusterId) {
        let uploads = self.uploads.load(Relaxed);
        let mut used = self.storage_used.lock();
        let idle_since = used.filter(|(_, before)| *before == uploads).map(|(at, _)| at);
        if idle_since.is_some_and(|since| since.elapsed() < IDLE_STORAGE) {
            return;
        }
        *used = Some((Instant::now(), uploads));
        if idle_since.is_some() {
            let (suspicions, store) = (Arc::clone(self), store.clone());
            tokio::spawn(async move {
                let path = layout::probe(cluster);
                let _ = suspicions
                    .watch_storage(store.require_marker(&path), Result::is_err)
                    .await;
            });
        }
    }

    /// Has the leader check whether this worker and others can write to snapshot storage.
    pub(super) fn suspect_storage(&self) {
        self.storage.store(true, Relaxed);
    }

    /// Whether storage was suspected since the last call.
    pub(super) fn take_storage(&self) -> bool {
        self.storage.swap(false, Relaxed)
    }

    /// By how much the process's timers have been late in all.
    pub(super) fn stalled_ms(&self) -> u64 {
        self.stalled_us.load(Relaxed) / 1000
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_worker_that_uploads_nothing_notices_that_it_has_lost_the_storage() {
        let config = holdfast_common::config::Configuration::new();
        for (name, is_mounted, uploads, expected) in [
            ("a", true, 0, false),
            ("b", false, 0, true),
            ("c", false, 1, false),
        ] {
            let store = SnapshotStore::open(&format!("memory://idle-{name}"), &config).unwrap();
            let (store, cluster) = (store.requiring_marker(), ClusterId(3));
            if is_mounted {
                store.mark(cluster, &[]).await.unwrap();
            }
            let suspicions = Arc::new(Suspicions::default());
            for second in 0..=IDLE_STORAGE.as_secs() {
                assert!(!suspicions.take_storage(), "{name} after {second} s");
                suspicions.uploads.fetch_add(uploads, Relaxed);
                suspicions.check_idle_storage(&store, cluster);
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            assert_eq!(suspicions.take_storage(), expected, "{name}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn storage_is_suspected_when_work_fails_or_is_slow() {
        let suspicions = Suspicions::default();
        for (takes_ms, fails, expected) in [(100, false, false), (100, true, true), (2_100, false, true)] {
            let work = tokio::time::sleep(Duration::from_millis(takes_ms));
            suspicions.watch_storage(work, |()| fails).await;
            assert_eq!(suspicions.take_storage(), expected, "{takes_ms} ms");
        }
    }
}
