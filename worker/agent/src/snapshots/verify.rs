//! Checks the stored objects that a task reuses, a few with each checkpoint. The state of a missing or damaged one is written
//! anew from the live state, before a restore needs it.

use futures::StreamExt;
use holdfast_proto::snapshot::ObjectRef;
use holdfast_storage::{SnapshotStore, StorageError};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Every object is looked for this often. An object store charges for each request, and a task has some hundred objects.
const EXISTS_EVERY: Duration = Duration::from_secs(20);
/// Every object is read and its checksum compared about this often.
const CHECKSUM_EVERY: Duration = Duration::from_secs(600);
const CHECKS_AT_ONCE: usize = 8;
/// A checkpoint waits for its checks no longer than this. Those that have begun go on, and the others come first the next
/// time.
const CHECKS_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy)]
struct LastChecks {
    exists_at: Instant,
    checksum_at: Instant,
}

/// Verifies the reused objects of one task.
#[derive(Debug, Default)]
pub(super) struct ObjectVerifier {
    /// By path, when each object's checks are due.
    due: Mutex<BTreeMap<String, LastChecks>>,
    damaged: Mutex<BTreeSet<String>>,
    /// What was found wrong, until a checkpoint reports it.
    unreported: Mutex<Vec<String>>,
}

/// The first checks of objects are spread over their periods, by the objects' checksums.
fn first_checks(object: &ObjectRef, now: Instant) -> LastChecks {
    let share = f64::from(object.crc32c) / f64::from(u32::MAX);
    LastChecks {
        exists_at: now + EXISTS_EVERY.mul_f64(share),
        checksum_at: now + CHECKSUM_EVERY.mul_f64(share),
    }
}

impl ObjectVerifier {
    /// The paths of the objects that must not be named again.
    pub(super) fn damaged(&self) -> BTreeSet<String> {
        self.damaged.lock().clone()
    }

    pub(super) fn add_damaged(&self, paths: impl Iterator<Item = String>) {
        self.damaged.lock().extend(paths);
    }

    /// Checks those of the `named` objects that are due, and the `suspects`. Returns the newly found damage.
    /// Unavailable storage does not count as damage.
    pub(super) async fn verify(
        self: &Arc<Self>,
        store: &SnapshotStore,
        named: impl Iterator<Item = &ObjectRef>,
        suspects: &BTreeSet<String>,
    ) -> Vec<String> {
        let (now, mut checks) = (Instant::now(), Vec::new());
        {
            let mut due = self.due.lock();
            let mut before = std::mem::take(&mut *due);
            for object in named {
                let checked = before
                    .remove(&object.path)
                    .unwrap_or_else(|| first_checks(object, now));
                due.insert(object.path.clone(), checked);
                if checked.exists_at.min(checked.checksum_at) <= now || suspects.contains(&object.path) {
                    checks.push((checked, object.clone()));
                }
            }
        }
        checks.sort_by_key(|(checked, _)| checked.exists_at);
        let check = |(checked, object): (LastChecks, ObjectRef)| {
            tokio::spawn(Arc::clone(self).check(store.clone(), checked, object))
        };
        let checks = futures::stream::iter(checks)
            .map(check)
            .buffer_unordered(CHECKS_AT_ONCE);
        let in_time = checks.take_until(tokio::time::sleep(CHECKS_TIMEOUT));
        in_time.count().await;
        std::mem::take(&mut self.unreported.lock())
    }

    async fn check(self: Arc<Self>, store: SnapshotStore, mut checked: LastChecks, object: ObjectRef) {
        let now = Instant::now();
        let reads = checked.checksum_at <= now;
        checked.exists_at = now + EXISTS_EVERY;
        if reads {
            checked.checksum_at = now + CHECKSUM_EVERY;
        }
        self.due.lock().insert(object.path.clone(), checked);
        let outcome = match reads {
            true => store.get(&object).await.map(drop),
            false => store.check_size(&object).await,
        };
        if let Err(error @ (StorageError::NotFound(_) | StorageError::Damaged { .. })) = outcome {
            tracing::error!(%error, "a checkpoint's object is corrupt; writing its state again");
            if self.damaged.lock().insert(object.path) {
                self.unreported.lock().push(error.to_string());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use holdfast_common::config::Configuration;

    /// Each checkpoint began the same reads again, and none of them ever ended.
    #[tokio::test(start_paused = true)]
    async fn a_check_outlasts_its_checkpoint_on_slow_storage() {
        let store = SnapshotStore::open("memory://verify-test", &Configuration::new()).unwrap();
        let mut object = store.put_new("slowly-verified", "state".into()).await.unwrap();
        object.crc32c = 0;
        let _faults =
            crate::snapshots::tests::slow_reads(|path| path == "slowly-verified", 2 * CHECKS_TIMEOUT).await;
        let (verifier, suspects) = (Arc::<ObjectVerifier>::default(), BTreeSet::new());
        let verify = || verifier.verify(&store, std::iter::once(&object), &suspects);
        assert_eq!(verify().await, [""; 0]);
        tokio::time::sleep(10 * CHECKS_TIMEOUT).await;
        assert_eq!(verify().await.len(), 1);
        assert_eq!(verifier.damaged(), BTreeSet::from([object.path.clone()]));
    }
}
