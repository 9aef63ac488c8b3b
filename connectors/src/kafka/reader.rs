//! Turns what was fetched into rows, on the slot's thread, and keeps the positions of what it has emitted.

use super::fetcher::{Arrival, Fetcher, Portion, Progress};
use super::position::{Place, Position};
use super::rows::Rows;
use super::source::Reading;
use super::{start, threads};
use holdfast_common::CheckpointId;
use holdfast_dataflow::connector::{
    ConnectorError, SourceBatch, SourceContext, SourcePoll, SourceReader, SplitState,
};
use holdfast_kafka::Cluster;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

/// Answers that wait for the reader, each of at most `fetch.max.bytes`.
const ARRIVALS_MAX: usize = 1;
/// Keys and values in one batch of rows, so that large records make short batches.
const BATCH_BYTES_MAX: usize = 4 << 20;
/// The reader is woken when something arrives; this is for a ring that was missed.
const LOOK_AGAIN: Duration = Duration::from_millis(200);
/// For each question at a job's first start, when somebody waits to hear of a wrong address, and for all of them.
const START_PATIENCE: Duration = Duration::from_secs(5);
const START_DEADLINE: Duration = Duration::from_secs(120);

struct Split {
    place: Place,
    position: Position,
    /// The last answer that was not silent, or the first of all, and the last answer.
    silent: Option<(Instant, Instant)>,
}

pub(super) struct KafkaReader {
    context: SourceContext,
    rows: Rows,
    arrivals: mpsc::Receiver<Arrival>,
    progress: watch::Sender<Progress>,
    splits: Vec<Split>,
    /// What is left of the last answer.
    portions: Vec<Portion>,
    /// Splits at their end that were not reported yet.
    finished: Vec<usize>,
    /// Whether the table is known to have partitions.
    listed: bool,
    bounded: bool,
    /// What the last snapshot had, for when its checkpoint is complete.
    saved: Progress,
}

impl KafkaReader {
    /// Without a checkpoint this waits for the first offsets, so that a job that shows as running misses no later record.
    pub(super) fn new(
        reading: &Arc<Reading>,
        rows: Rows,
        context: SourceContext,
        restored: &[SplitState],
    ) -> Result<Self, ConnectorError> {
        let cluster = Cluster::new(reading.settings.clone(), START_PATIENCE);
        let is_restored = !restored.is_empty();
        let mut splits = Vec::new();
        for state in restored {
            let is_own = |place: &Place| place.owner(context.parallelism) == context.subtask;
            if let Some(place) = Place::parse(&state.split_id).filter(is_own) {
                splits.push((place, Position::decode(&state.split_id, &state.position)?));
            }
        }
        if !is_restored {
            // Connections belong to the thread that opened them, so the fetcher gets its own.
            let cluster = Cluster::new(reading.settings.clone(), START_PATIENCE);
            let (reading, context) = (reading.clone(), context.clone());
            splits = threads::wait(START_DEADLINE, move || async move {
                start::positions(&cluster, &reading, &context).await
            })?;
        }
        let (arrivals_in, arrivals) = mpsc::channel(ARRIVALS_MAX);
        let (progress, progress_out) = watch::channel(Progress::new());
        let fetcher = Fetcher::new(cluster, reading.clone(), context.clone(), arrivals_in);
        let followed = splits.clone();
        threads::spawn(move || fetcher.run(followed, is_restored, progress_out));
        let mut reader = Self {
            context,
            rows,
            arrivals,
            progress,
            splits: Vec::new(),
            portions: Vec::new(),
            finished: Vec::new(),
            listed: false,
            bounded: reading.end.is_some(),
            saved: Progress::new(),
        };
        reader.add(splits);
        Ok(reader)
    }

    fn add(&mut self, splits: Vec<(Place, Position)>) {
        for (place, position) in splits {
            if position.is_at_end() {
                self.finished.push(self.splits.len());
            }
            self.splits.push(Split {
                place,
                position,
                silent: None,
            });
        }
    }

    fn take(&mut self, arrival: Arrival) -> Result<(), ConnectorError> {
        match arrival {
            Arrival::Failed(error) => return Err(threads::failed(&error)),
            Arrival::Partitions(splits) => {
                self.listed = true;
                self.add(splits);
            }
            Arrival::Portions(portions) => {
                for portion in portions {
                    let split = &mut self.splits[portion.split];
                    let since = split
                        .silent
                        .filter(|_| portion.is_silent)
                        .map_or(portion.at, |(since, _)| since);
                    split.silent = Some((since, portion.at));
                    if portion.to != split.position.next || portion.records.bytes() > 0 {
                        split.position.next = portion.from;
                        self.portions.push(portion);
                    }
                }
            }
        }
        Ok(())
    }

    /// Reads on in a portion, across its record batches, until there are enough rows.
    fn read(&mut self, index: usize, max_rows: usize) -> Result<SourcePoll, ConnectorError> {
        let portion = &mut self.portions[index];
        let split = portion.split;
        let Split { place, position, .. } = &mut self.splits[split];
        let (mut work, mut bytes, mut waits, mut failure) = (0, 0, false, None);
        let walked = portion.records.walk(|batch, record| {
            if !(position.next..position.stop).contains(&record.offset) {
                return true;
            }
            if work >= max_rows || bytes >= BATCH_BYTES_MAX {
                return false;
            }
            match self.rows.push(batch, record) {
                Ok(Some(rows)) => {
                    work += rows.max(1);
                    bytes += record.key.map_or(0, <[u8]>::len) + record.value.map_or(0, <[u8]>::len);
                    position.next = record.offset + 1;
                    return true;
                }
                Ok(None) => waits = true,
                Err(error) => {
                    failure = Some(ConnectorError::Data(format!(
                        "{place}, offset {}: {error}",
                        record.offset
                    )))
                }
            }
            false
        });
        failure.map_or(Ok(()), Err)?;
        if walked.map_err(|e| ConnectorError::Data(format!("{place}: {e}")))? {
            // The last offsets may be markers, or records that were aborted or compacted away.
            position.next = position.next.max(portion.to.min(position.stop));
            self.portions.swap_remove(index);
            if position.is_at_end() {
                self.finished.push(split);
            }
        }
        let (rows, kinds) = self.rows.flush(place, position.next, &self.context)?;
        Ok(match waits && rows.num_rows() == 0 {
            true => SourcePoll::Pending(LOOK_AGAIN),
            false if kinds.is_empty() => SourcePoll::Batch(SourceBatch { split, rows }),
            false => SourcePoll::Changes(SourceBatch { split, rows }, kinds),
        })
    }
}

impl SourceReader for KafkaReader {
    fn poll(&mut self, max_rows: usize) -> Result<SourcePoll, ConnectorError> {
        self.poll_least(max_rows, &|_| 0)
    }

    fn poll_least(
        &mut self,
        max_rows: usize,
        event_time_ms: &dyn Fn(usize) -> i64,
    ) -> Result<SourcePoll, ConnectorError> {
        loop {
            if let Some(split) = self.finished.pop() {
                return Ok(SourcePoll::SplitFinished(split));
            }
            if let Some(index) =
                (0..self.portions.len()).min_by_key(|index| event_time_ms(self.portions[*index].split))
            {
                return self.read(index, max_rows.max(1));
            }
            if self.bounded && self.splits.iter().all(|split| split.position.is_at_end()) {
                return Ok(SourcePoll::End);
            }
            match self.arrivals.try_recv() {
                Ok(arrival) => self.take(arrival)?,
                Err(mpsc::error::TryRecvError::Empty) => return Ok(SourcePoll::Pending(LOOK_AGAIN)),
                Err(mpsc::error::TryRecvError::Disconnected) => {
                    return Err(ConnectorError::Io(
                        "the task that reads from Kafka has ended".to_owned(),
                    ));
                }
            }
        }
    }

    fn splits(&self) -> Vec<String> {
        self.splits_from(0)
    }

    fn splits_from(&self, first: usize) -> Vec<String> {
        self.splits
            .iter()
            .skip(first)
            .map(|split| split.place.id())
            .collect()
    }

    fn is_spare(&self) -> bool {
        self.listed && self.splits.is_empty()
    }

    fn silence(&self, split: usize) -> Option<Duration> {
        Some(
            self.splits
                .get(split)?
                .silent
                .map_or(Duration::ZERO, |(since, until)| until - since),
        )
    }

    fn snapshot(&mut self) -> Result<Vec<SplitState>, ConnectorError> {
        let mut states = Vec::new();
        for Split { place, position, .. } in &self.splits {
            self.saved
                .entry(place.topic.clone())
                .or_default()
                .insert(place.partition, position.next);
            states.push(SplitState {
                split_id: place.id(),
                position: position.encode(),
                finished: position.is_at_end(),
            });
        }
        if states.is_empty() {
            // So that a restart is none without state: partitions that come later are read from their beginning.
            states.push(SplitState {
                split_id: String::new(),
                position: Vec::new(),
                finished: true,
            });
        }
        Ok(states)
    }

    fn settled(&mut self, _: CheckpointId) {
        // Only one checkpoint is under way at a time.
        self.progress.send_replace(std::mem::take(&mut self.saved));
    }
}
