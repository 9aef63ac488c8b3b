//! Pauses a job's sources at the last checkpoint of its attempt. Rows that they read after its barrier would be processed
//! twice. If the attempt continues after all, its next checkpoint resumes them.
//!
//! A drain ends the sources as if their input had. A reader that is paced by checkpoints first gets the time to catch up, and
//! one that holds records back emits them.

// A method that a source gets must be passed on here.
#![deny(clippy::missing_trait_methods)]

use holdfast_common::{CheckpointId, JobId};
use holdfast_dataflow::cascade::CascadeTargets;
use holdfast_dataflow::compatibility::SourceEdits;
use holdfast_dataflow::connector::{
    ConnectorError, Lookup, LookupContext, Replay, Rerun, ServerLeftover, SnapshotChanges, Source,
    SourceContext, SourceLag, SourcePoll, SourceProperties, SourceReader, SplitDemand, SplitState, Wake,
};
use holdfast_dataflow::rejection::RowOrigins;
use holdfast_dataflow::resnapshot::TruncateSinks;
use holdfast_dataflow::scan_filter::ColumnCondition;
use holdfast_dataflow::takeover::{LogExtent, MidInputStart};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// Without a time to wait it does not count as silence, which would move watermarks on.
const HELD: SourcePoll = SourcePoll::Pending(Duration::ZERO);

/// What a reader does instead of reading.
#[derive(Default)]
struct PauseFlags {
    is_paused: AtomicBool,
    is_drained: AtomicBool,
    wake: Wake,
}

/// A reader's job and switches.
type RegisteredReader = (JobId, Weak<PauseFlags>);

/// The readers of a worker.
#[derive(Clone, Default)]
pub struct SourcePauses {
    readers: Arc<Mutex<Vec<RegisteredReader>>>,
}

impl SourcePauses {
    /// The same source, whose readers can be held.
    pub(super) fn around(&self, source: Arc<dyn Source>) -> Arc<dyn Source> {
        Arc::new(PausableSource {
            source,
            source_pauses: self.clone(),
        })
    }

    /// The readers that a job has now, and none of a later attempt.
    fn of_job(&self, job: JobId) -> Vec<Arc<PauseFlags>> {
        let readers = self.readers.lock();
        let of_job = readers.iter().filter(|(of, _)| *of == job);
        of_job.filter_map(|(_, paused)| paused.upgrade()).collect()
    }

    /// Holds a job's readers, or lets them go on.
    pub(super) fn set_paused(&self, job: JobId, is_paused: bool) {
        for reader in self.of_job(job) {
            reader.is_paused.store(is_paused, Ordering::SeqCst);
        }
    }

    /// The jobs whose readers are held.
    pub(super) fn paused_jobs(&self) -> std::collections::BTreeSet<JobId> {
        let is_paused = |flags: &Weak<PauseFlags>| {
            flags
                .upgrade()
                .is_some_and(|flags| flags.is_paused.load(Ordering::SeqCst))
        };
        let readers = self.readers.lock();
        readers
            .iter()
            .filter(|(_, flags)| is_paused(flags))
            .map(|(job, _)| *job)
            .collect()
    }

    /// Ends a job's readers.
    pub(super) fn drain(&self, job: JobId) {
        for reader in self.of_job(job) {
            reader.is_drained.store(true, Ordering::SeqCst);
            reader.wake.wake();
        }
    }

    fn add(&self, job: JobId, wake: Wake) -> Arc<PauseFlags> {
        let paused = Arc::new(PauseFlags {
            wake,
            ..PauseFlags::default()
        });
        let mut readers = self.readers.lock();
        readers.retain(|(_, paused)| paused.strong_count() > 0);
        readers.push((job, Arc::downgrade(&paused)));
        paused
    }
}

struct PausableSource {
    source: Arc<dyn Source>,
    source_pauses: SourcePauses,
}

#[deny(clippy::missing_trait_methods)]
impl Source for PausableSource {
    fn properties(&self) -> SourceProperties {
        self.source.properties()
    }

    fn can_filter(&self, condition: &ColumnCondition) -> bool {
        self.source.can_filter(condition)
    }

    fn can_read_twice(&self) -> bool {
        self.source.can_read_twice()
    }

    fn size_bytes(&self) -> Option<u64> {
        self.source.size_bytes()
    }

    fn reader(
        &self,
        context: SourceContext,
        restored: Vec<SplitState>,
    ) -> Result<Box<dyn SourceReader>, ConnectorError> {
        let paused = self.source_pauses.add(context.job, context.wake.clone());
        let reader = self.source.reader(context, restored)?;
        Ok(Box::new(PausableReader::new(reader, paused)))
    }

    fn adapt_splits(
        &self,
        context: &SourceContext,
        restored: Vec<SplitState>,
        edits: &SourceEdits,
    ) -> Result<Vec<SplitState>, ConnectorError> {
        self.source.adapt_splits(context, restored, edits)
    }

    fn check(&self) -> holdfast_dataflow::connector::CheckResult {
        self.source.check()
    }

    fn commit_offsets(&self, splits: &[SplitState]) -> Result<(), ConnectorError> {
        self.source.commit_offsets(splits)
    }

    fn check_replay(&self, replay: &Replay) -> Result<(), ConnectorError> {
        self.source.check_replay(replay)
    }

    fn missing_input(&self, rerun: &Rerun) -> Result<Option<String>, ConnectorError> {
        self.source.missing_input(rerun)
    }

    fn log_extents(&self) -> Result<BTreeMap<String, LogExtent>, ConnectorError> {
        self.source.log_extents()
    }

    fn find_leftover(&self) -> Result<Option<ServerLeftover>, ConnectorError> {
        self.source.find_leftover()
    }

    fn delete_leftover(&self) -> Result<(), ConnectorError> {
        self.source.delete_leftover()
    }

    fn lookup(&self, keys: &[usize], context: LookupContext) -> Result<Box<dyn Lookup>, ConnectorError> {
        self.source.lookup(keys, context)
    }
}

struct PausableReader {
    reader: Box<dyn SourceReader>,
    paused: Arc<PauseFlags>,
    /// See [`SourceReader::pace_by_checkpoints`].
    catch_up_time: Duration,
    drained_at: Option<Instant>,
    /// See [`SourceReader::end_input`].
    ends_itself: bool,
}

impl PausableReader {
    fn new(reader: Box<dyn SourceReader>, paused: Arc<PauseFlags>) -> Self {
        Self {
            reader,
            paused,
            catch_up_time: Duration::ZERO,
            drained_at: None,
            ends_itself: false,
        }
    }

    /// Polls the reader, unless it is paused or its drain is complete.
    fn poll_with(
        &mut self,
        poll: impl FnOnce(&mut dyn SourceReader) -> Result<SourcePoll, ConnectorError>,
    ) -> Result<SourcePoll, ConnectorError> {
        let is_paused = self.paused.is_paused.load(Ordering::SeqCst);
        if !self.paused.is_drained.load(Ordering::SeqCst) {
            return if is_paused {
                Ok(HELD)
            } else {
                poll(&mut *self.reader)
            };
        }
        if self.drained_at.is_none() {
            self.ends_itself = self.reader.end_input();
        }
        let drained_at = self.drained_at.get_or_insert_with(Instant::now);
        let left = self.catch_up_time.saturating_sub(drained_at.elapsed());
        if self.ends_itself {
            return poll(&mut *self.reader);
        }
        if is_paused || left.is_zero() {
            return Ok(SourcePoll::End);
        }
        Ok(match poll(&mut *self.reader)? {
            SourcePoll::Pending(wait) => SourcePoll::Pending(wait.min(left)),
            other => other,
        })
    }
}

#[deny(clippy::missing_trait_methods)]
impl SourceReader for PausableReader {
    fn poll(&mut self, max_rows: usize) -> Result<SourcePoll, ConnectorError> {
        self.poll_with(|reader| reader.poll(max_rows))
    }

    fn poll_by_event_time(
        &mut self,
        demand: &dyn Fn(usize) -> SplitDemand,
    ) -> Result<SourcePoll, ConnectorError> {
        self.poll_with(|reader| reader.poll_by_event_time(demand))
    }

    fn pace_by_checkpoints(&mut self, interval: Duration) -> Duration {
        self.catch_up_time = self.reader.pace_by_checkpoints(interval);
        self.catch_up_time
    }

    fn end_input(&mut self) -> bool {
        self.reader.end_input()
    }

    fn truncate_sinks_with(&mut self, truncate: TruncateSinks) {
        self.reader.truncate_sinks_with(truncate);
    }

    fn apply_cascades_with(&mut self, targets: CascadeTargets) {
        self.reader.apply_cascades_with(targets);
    }

    fn origins(&self) -> Option<RowOrigins> {
        self.reader.origins()
    }

    fn shared_connection(&self) -> Option<usize> {
        self.reader.shared_connection()
    }

    fn splits(&self) -> Vec<String> {
        self.reader.splits()
    }

    fn splits_from(&self, first: usize) -> Vec<String> {
        self.reader.splits_from(first)
    }

    fn mid_input_start(&self) -> Option<MidInputStart> {
        self.reader.mid_input_start()
    }

    fn has_no_assigned_splits(&self) -> bool {
        self.reader.has_no_assigned_splits()
    }

    fn idle_time(&self, split: usize) -> Option<Duration> {
        self.reader.idle_time(split)
    }

    fn has_caught_up(&self, is_waiting: bool) -> bool {
        let is_paused = self.paused.is_paused.load(Ordering::SeqCst);
        self.reader.has_caught_up(is_waiting && !is_paused)
    }

    fn lag(&self) -> SourceLag {
        self.reader.lag()
    }

    fn snapshot(&mut self) -> Result<Vec<SplitState>, ConnectorError> {
        self.reader.snapshot()
    }

    fn snapshot_changes(&mut self) -> Option<SnapshotChanges> {
        self.reader.snapshot_changes()
    }

    fn notify_checkpoint_complete(&mut self, checkpoint: CheckpointId) {
        self.reader.notify_checkpoint_complete(checkpoint);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::missing_trait_methods)]
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    /// Needs the checkpoint interval to catch up, and never has a record.
    struct QuietReader;

    impl SourceReader for QuietReader {
        fn poll(&mut self, _max_rows: usize) -> Result<SourcePoll, ConnectorError> {
            Ok(SourcePoll::Pending(2 * HOUR))
        }

        fn pace_by_checkpoints(&mut self, interval: Duration) -> Duration {
            interval
        }

        fn splits(&self) -> Vec<String> {
            Vec::new()
        }

        fn snapshot(&mut self) -> Result<Vec<SplitState>, ConnectorError> {
            Ok(Vec::new())
        }
    }

    /// Holds one event back until its input ends.
    struct HoldingReader(Option<SourcePoll>);

    impl SourceReader for HoldingReader {
        fn poll(&mut self, _max_rows: usize) -> Result<SourcePoll, ConnectorError> {
            Ok(self.0.take().unwrap_or(SourcePoll::End))
        }

        fn end_input(&mut self) -> bool {
            self.0 = Some(SourcePoll::SplitFinished(0));
            true
        }

        fn splits(&self) -> Vec<String> {
            Vec::new()
        }

        fn snapshot(&mut self) -> Result<Vec<SplitState>, ConnectorError> {
            Ok(Vec::new())
        }
    }

    #[test]
    fn a_drain_polls_a_reader_that_holds_records_back_until_it_ends() {
        let mut reader = PausableReader::new(Box::new(HoldingReader(None)), Arc::default());
        reader.paused.is_drained.store(true, Ordering::SeqCst);
        assert!(matches!(reader.poll(1).unwrap(), SourcePoll::SplitFinished(0)));
        assert!(matches!(reader.poll(1).unwrap(), SourcePoll::End));
    }

    #[test]
    fn a_drain_ends_a_paced_reader_once_it_has_had_the_time_to_catch_up() {
        let drained = |interval| {
            let mut reader = PausableReader::new(Box::new(QuietReader), Arc::default());
            reader.pace_by_checkpoints(interval);
            reader.paused.is_drained.store(true, Ordering::SeqCst);
            reader.poll(1).unwrap();
            std::thread::sleep(Duration::from_millis(2));
            reader.poll(1).unwrap()
        };
        assert!(matches!(drained(HOUR), SourcePoll::Pending(wait) if wait < HOUR));
        assert!(matches!(drained(Duration::from_millis(1)), SourcePoll::End));
        assert!(matches!(drained(Duration::ZERO), SourcePoll::End));
    }
}
