//! Syncs a local sink's files between barriers, and backpressures the sink while the disk is behind. The page cache would
//! otherwise hide a slow disk, and a checkpoint would have to sync all that the job can write in an interval.
//!
//! Durability does not depend on these syncs. They use descriptors of their own, so the barrier's sync still sees every error.

use super::local::{SyncFile, sync_error};
use super::part::{PartWriter, UnsyncedFiles};
use holdfast_common::clock::SharedClock;
use holdfast_common::limits::SINK_BUFFER_BYTES;
use holdfast_dataflow::buffer_limit::BufferLimit;
use holdfast_dataflow::connector::{ConnectorError, Readiness, Wake};
use holdfast_runtime::io_pool;
use std::fs::File;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Debloating target times that a sync may take. A checkpoint waits for two syncs, and an interval has ten such times.
const TARGETS_PER_SYNC: u32 = 4;

/// The bytes that may wait for a sync. Pure: the caller measures the times.
struct UnsyncedLimit {
    bytes: BufferLimit,
    is_syncing: bool,
}

impl UnsyncedLimit {
    fn new(debloat_target: Duration) -> Self {
        let target = debloat_target * TARGETS_PER_SYNC;
        Self {
            bytes: BufferLimit::new(target, SINK_BUFFER_BYTES, SINK_BUFFER_BYTES..=usize::MAX),
            is_syncing: false,
        }
    }

    fn on_synced(&mut self, bytes: usize, took: Duration) {
        self.is_syncing = false;
        self.bytes.on_unprobed_write(bytes, took);
    }
}

/// The background syncs of one writer, one at a time.
pub(super) struct Writeback {
    /// `None` without buffer debloating.
    limit: Option<Arc<Mutex<UnsyncedLimit>>>,
    sync: SyncFile,
    clock: SharedClock,
    wake: Wake,
}

fn locked(limit: &Mutex<UnsyncedLimit>) -> MutexGuard<'_, UnsyncedLimit> {
    limit.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A file that cannot be opened is skipped: a checkpoint may have renamed it.
fn sync_files(sync: SyncFile, files: &UnsyncedFiles) -> Result<(), ConnectorError> {
    files.paths.iter().try_for_each(|path| match File::open(path) {
        Ok(file) => sync(&file).map_err(|e| sync_error(path, e)),
        Err(_) => Ok(()),
    })
}

impl Writeback {
    pub(super) fn new(sync: SyncFile, clock: SharedClock, wake: Wake) -> Self {
        Self {
            limit: None,
            sync,
            clock,
            wake,
        }
    }

    pub(super) fn debloat(&mut self, target: Duration) {
        self.limit = Some(Arc::new(Mutex::new(UnsyncedLimit::new(target))));
    }

    /// Starts a sync if one is due. The writer is full while that must wait for the previous one.
    pub(super) fn poll(&self, parts: &mut PartWriter) -> Readiness {
        let Some(shared) = &self.limit else {
            return Readiness::Ready(None);
        };
        let mut limit = locked(shared);
        if parts.unsynced.bytes < limit.bytes.get() {
            return Readiness::Ready(None);
        }
        if std::mem::replace(&mut limit.is_syncing, true) {
            return Readiness::Full;
        }
        drop(limit);
        let (files, failure) = (std::mem::take(&mut parts.unsynced), parts.failure.clone());
        let (shared, clock, wake) = (shared.clone(), self.clock.clone(), self.wake.clone());
        let (sync, bytes) = (self.sync, files.bytes);
        io_pool::spawn(move || async move {
            let began_us = clock.now_us();
            if let Ok(Err(error)) = holdfast_runtime::blocking(move || sync_files(sync, &files)).await {
                failure.set(&error);
            }
            let took = Duration::from_micros(clock.now_us().saturating_sub(began_us));
            locked(&shared).on_synced(bytes, took);
            wake.wake();
        });
        Readiness::Ready(None)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::sink::local::LocalSink;
    use crate::sink::output::SinkOptions;
    use crate::sink::tests::{COLUMNS, prepare, rows};
    use holdfast_base::testing::{sink_context, test_table};
    use holdfast_dataflow::connector::{Sink as _, SinkContext};

    const TARGET: Duration = Duration::from_millis(100);

    #[test]
    fn syncs_stay_short_and_use_half_of_the_disks_speed() {
        for (latency_ms, bytes_per_ms) in [
            (1_usize, 2_000_usize),
            (5, 20_000),
            (1, 1_000_000),
            (300, 100_000),
        ] {
            let mut limit = UnsyncedLimit::new(TARGET);
            let took_ms = |bytes: usize| (latency_ms + bytes / bytes_per_ms) as u64;
            for _ in 0..20 {
                let bytes = limit.bytes.get();
                // The two syncs before a checkpoint take less than the two intervals of 1 s that are left of three.
                assert!(took_ms(bytes) < 1_000 || latency_ms > 100, "{bytes} bytes");
                limit.on_synced(bytes, Duration::from_millis(took_ms(bytes)));
            }
            assert!(limit.bytes.get() / bytes_per_ms >= latency_ms.max(300));
        }
    }

    #[test]
    fn a_sync_that_lags_backpressures_the_writer_until_it_ends() {
        static DISK: Mutex<()> = Mutex::new(());
        let dir = tempfile::tempdir().unwrap();
        let options = [("path", dir.path().to_str().unwrap()), ("format", "csv")];
        let table = test_table("filesystem", &options, &COLUMNS);
        let sink = LocalSink::new(dir.path().to_owned(), SinkOptions::new(&table).unwrap().1);
        let sink = sink.syncing_by(|file| {
            drop(DISK.lock().unwrap());
            file.sync_all()
        });
        let (wake, woken) = std::sync::mpsc::channel();
        let context = SinkContext {
            wake: Wake::new(move || _ = wake.send(())),
            ..sink_context()
        };
        let mut writer = sink.writer(context).unwrap();
        writer.debloat(TARGET);

        let stalled = DISK.lock().unwrap();
        // 10 kB each.
        let batch = rows(10_000..11_000);
        let full_after = (0..100).find(|_| {
            writer.write(&batch).unwrap();
            writer.poll(0).unwrap() == Readiness::Full
        });
        assert!(full_after.is_some_and(|batches| batches > 40), "{full_after:?}");
        drop(stalled);
        woken.recv().unwrap();
        assert_eq!(writer.poll(0).unwrap(), Readiness::Ready(None));
        assert_eq!(prepare(&mut *writer, 1).len(), 1);
    }
}
