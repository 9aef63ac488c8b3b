//! Syncs a local sink's files between barriers, and backpressures the sink while the disk is behind. The page cache would
//! otherwise hide a slow disk, and a checkpoint would have to sync all that the job can write in an interval.
//!
//! The kernel reports a failed write once to each descriptor that is open, or else only to the first sync. So the barrier's sync
//! of a file without a descriptor of its own waits for the background sync, and fails with it.

use super::local::{SyncFile, sync_error};
use super::part::{PartWriter, UnsyncedFiles};
use holdfast_common::clock::SharedClock;
use holdfast_dataflow::connector::{ConnectorError, Readiness, Wake};
use holdfast_dataflow::write_budget::{DurableWrite, WriteBudget};
use holdfast_runtime::io_pool;
use std::fs::File;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

/// What a writer shares with its syncs.
struct SyncProgress {
    /// `None` if nothing is synced before a barrier.
    budget: Option<WriteBudget>,
    /// Of the rows and the files in the syncs that have not ended.
    unfinished_bytes: u64,
    unfinished_files: usize,
}

/// The syncs of one writer. Those in the background run one at a time.
pub(super) struct Writeback {
    progress: Arc<Mutex<SyncProgress>>,
    /// It is set when the last background sync has ended.
    background: Option<Arc<OnceLock<()>>>,
    sync: SyncFile,
    clock: SharedClock,
    wake: Wake,
}

/// A sync whose rows count against the budget until it is dropped.
pub(super) struct UnfinishedSync {
    progress: Arc<Mutex<SyncProgress>>,
    bytes: u64,
    files: usize,
    /// The background sync that has begun before it.
    earlier: Option<Arc<OnceLock<()>>>,
    clock: SharedClock,
    wake: Wake,
}

fn locked(progress: &Mutex<SyncProgress>) -> MutexGuard<'_, SyncProgress> {
    progress.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A file that cannot be opened is skipped: a checkpoint may have renamed it.
fn sync_files(sync: SyncFile, files: &UnsyncedFiles) -> Result<(), ConnectorError> {
    files.paths.iter().try_for_each(|path| match File::open(path) {
        Ok(file) => sync(&file).map_err(|e| sync_error(path, e)),
        Err(_) => Ok(()),
    })
}

impl UnfinishedSync {
    /// Blocks until the earlier background sync has ended, and has recorded its failure.
    pub(super) fn wait_for_earlier(&self) {
        if let Some(ended) = &self.earlier {
            ended.wait();
        }
    }

    /// Runs the sync, and adapts the budget to its duration.
    pub(super) fn measure<T>(&self, sync: impl FnOnce() -> T) -> T {
        let began_us = self.clock.now_us();
        let result = sync();
        let write = DurableWrite {
            bytes: self.bytes,
            rounds: self.files,
            took: Duration::from_micros(self.clock.now_us().saturating_sub(began_us)),
        };
        if let Some(budget) = &mut locked(&self.progress).budget {
            budget.on_durable(write);
        }
        result
    }
}

impl Drop for UnfinishedSync {
    fn drop(&mut self) {
        let mut progress = locked(&self.progress);
        progress.unfinished_bytes -= self.bytes;
        progress.unfinished_files -= self.files;
        drop(progress);
        if self.bytes > 0 {
            self.wake.wake();
        }
    }
}

impl Writeback {
    pub(super) fn new(sync: SyncFile, clock: SharedClock, wake: Wake) -> Self {
        let progress = SyncProgress {
            budget: None,
            unfinished_bytes: 0,
            unfinished_files: 0,
        };
        Self {
            progress: Arc::new(Mutex::new(progress)),
            background: None,
            sync,
            clock,
            wake,
        }
    }

    pub(super) fn set_budget(&mut self, budget: WriteBudget) {
        locked(&self.progress).budget = Some(budget);
    }

    /// Counts rows of so many bytes, in so many files, as being synced.
    pub(super) fn begin(&self, bytes: u64, files: usize) -> UnfinishedSync {
        let mut progress = locked(&self.progress);
        progress.unfinished_bytes += bytes;
        progress.unfinished_files += files;
        UnfinishedSync {
            progress: self.progress.clone(),
            bytes,
            files,
            earlier: self.background.clone(),
            clock: self.clock.clone(),
            wake: self.wake.clone(),
        }
    }

    /// Starts a sync if one is due and no other is under way.
    pub(super) fn poll(&mut self, parts: &mut PartWriter) -> Result<Readiness, ConnectorError> {
        let progress = locked(&self.progress);
        let Some(budget) = &progress.budget else {
            return Ok(Readiness::Ready(None));
        };
        let (bytes, files) = (parts.open_row_bytes(), parts.open_files());
        if bytes < budget.bytes(files) || progress.unfinished_bytes > 0 {
            return Ok(budget.readiness(
                bytes,
                progress.unfinished_bytes,
                files.max(progress.unfinished_files),
            ));
        }
        drop(progress);
        let (files, failure, sync) = (parts.take_unsynced()?, parts.failure.clone(), self.sync);
        let unfinished = self.begin(bytes, files.paths.len());
        let ended = self.background.insert(Arc::default()).clone();
        io_pool::spawn(move || async move {
            let work = move || {
                if let Err(error) = unfinished.measure(|| sync_files(sync, &files)) {
                    failure.set(&error);
                }
            };
            let _ = holdfast_runtime::blocking(work).await;
            ended.get_or_init(|| ());
        });
        Ok(Readiness::Ready(None))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::sink::local::LocalSink;
    use crate::sink::output::SinkOptions;
    use crate::sink::tests::{COLUMNS, early_writes, prepare, rows};
    use arrow::array::{Int64Array, StringArray};
    use arrow::record_batch::RecordBatch;
    use holdfast_base::testing::{sink_context, test_table};
    use holdfast_common::CheckpointId;
    use holdfast_dataflow::connector::{Sink as _, SinkContext, SinkWriter};
    use std::path::Path;
    use std::sync::mpsc::Receiver;

    /// With the channel of its wakes. If `is_partitioned`, each value of `id` is a partition.
    fn writer(dir: &Path, is_partitioned: bool, sync: SyncFile) -> (Box<dyn SinkWriter>, Receiver<()>) {
        let options = [("path", dir.to_str().unwrap()), ("format", "csv")];
        let mut table = test_table("filesystem", &options, &COLUMNS);
        table.partitioned_by = if is_partitioned { vec![0] } else { Vec::new() };
        let sink = LocalSink::new(dir.to_owned(), SinkOptions::new(&table).unwrap().1).syncing_by(sync);
        let (wake, woken) = std::sync::mpsc::channel();
        let context = SinkContext {
            wake: Wake::new(move || _ = wake.send(())),
            ..sink_context()
        };
        let mut writer = sink.writer(context).unwrap();
        writer.write_early(early_writes(1));
        (writer, woken)
    }

    /// 20 kB of text, divided among 100 values of `id`.
    fn wide_rows() -> RecordBatch {
        let ids = Int64Array::from_iter_values(0..100);
        let texts = StringArray::from_iter_values((0..100).map(|_| "x".repeat(200)));
        RecordBatch::try_new(rows(0..1).schema(), vec![Arc::new(ids), Arc::new(texts)]).unwrap()
    }

    /// Writes until the writer is throttled, and returns after how many batches.
    fn fill(writer: &mut dyn SinkWriter) -> Option<usize> {
        (0..400).find(|_| {
            writer.write(&wide_rows()).unwrap();
            writer.poll(0).unwrap() != Readiness::Ready(None)
        })
    }

    #[test]
    fn a_sync_that_lags_backpressures_the_writer_until_it_ends() {
        static DISK: Mutex<()> = Mutex::new(());
        for (is_partitioned, batches, files) in [(false, 20..30, 1), (true, 140..170, 100)] {
            let dir = tempfile::tempdir().unwrap();
            let (mut writer, woken) = writer(dir.path(), is_partitioned, |_| {
                drop(DISK.lock().unwrap());
                Ok(())
            });
            let stalled = DISK.lock().unwrap();
            let full_after = fill(&mut *writer);
            assert!(
                full_after.is_some_and(|after| batches.contains(&after)),
                "{full_after:?}"
            );
            drop(stalled);
            woken.recv().unwrap();
            assert_eq!(writer.poll(0).unwrap(), Readiness::Ready(None));
            assert_eq!(prepare(&mut *writer, 1).len(), files);
        }
    }

    #[test]
    fn the_sync_of_a_barrier_counts_against_the_budget() {
        let dir = tempfile::tempdir().unwrap();
        let (mut writer, _) = writer(dir.path(), false, File::sync_all);
        writer.write(&wide_rows()).unwrap();
        let job = writer.prepare(CheckpointId(1)).unwrap();
        assert!(fill(&mut *writer).is_some_and(|after| after < 30));
        assert_eq!(job().unwrap().len(), 1);
        assert_eq!(writer.poll(0).unwrap(), Readiness::Ready(None));
    }

    #[test]
    fn a_failed_background_sync_fails_the_checkpoint_of_files_without_a_descriptor() {
        static DISK: Mutex<()> = Mutex::new(());
        let dir = tempfile::tempdir().unwrap();
        let (mut writer, _) = writer(dir.path(), true, |file| {
            drop(DISK.lock().unwrap());
            match file.metadata()?.is_dir() {
                true => Ok(()),
                false => Err(std::io::Error::other("bad sector")),
            }
        });
        let stalled = DISK.lock().unwrap();
        fill(&mut *writer).unwrap();
        let job = writer.prepare(CheckpointId(1)).unwrap();
        drop(stalled);
        assert!(job().unwrap_err().to_string().contains("bad sector"));
    }
}
