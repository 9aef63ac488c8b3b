//! Reads a generator. Splits stride over the row numbers, so any parallelism emits each row exactly once. Rate limiting
//! decides when a row is emitted, never its values.

use arrow::record_batch::RecordBatch;
use holdfast_base::monotonic_time::MonotonicTime;
use holdfast_common::limits::SOURCE_POLL_BYTES_MAX;
use holdfast_dataflow::connector::{
    Changelog, CheckResult, ConnectorError, Source, SourceBatch, SourceContext, SourceLag, SourcePoll,
    SourceProperties, SourceReader, SplitDemand, SplitState,
};
use holdfast_dataflow::resnapshot::SnapshotSupport;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

const VERSION: u8 = 1;
/// Longest time between two looks at the clock, so that a changed clock is noticed.
const WAIT_MS_MAX: u64 = 100;
/// Pacing makes up for at most this much lost time, so that a pause is not followed by a flood.
const CATCH_UP_MS: u64 = 1_000;

/// A table whose rows are a function of their number.
pub(crate) trait Generator: Send + Sync + 'static {
    /// Number of splits: split i holds rows i, i + splits, i + 2 * splits...
    fn splits(&self) -> u32;
    /// Number of rows; `None` is without end.
    fn rows(&self) -> Option<u64>;
    /// Rows per second over all splits; `None` is as fast as possible.
    fn rate(&self) -> Option<u64>;
    /// Bytes of a row, at most and about: rows of megabytes come a few at a time.
    fn row_bytes(&self) -> u64 {
        1
    }
    /// Whether the source keeps running after its last row.
    fn keeps_alive(&self) -> bool {
        false
    }
    /// `count` rows: `first`, `first + stride`... `now_ms` is for values that are relative to the present.
    fn generate(
        &self,
        first: u64,
        stride: u64,
        count: usize,
        now_ms: u64,
    ) -> Result<RecordBatch, ConnectorError>;
}

pub(crate) struct GeneratedSource {
    generator: Arc<dyn Generator>,
}

impl GeneratedSource {
    pub(crate) fn new(generator: Arc<dyn Generator>) -> Self {
        Self { generator }
    }
}

impl Source for GeneratedSource {
    fn properties(&self) -> SourceProperties {
        SourceProperties {
            is_bounded: self.generator.rows().is_some() && !self.generator.keeps_alive(),
            changelog: Changelog::Append,
            snapshots: SnapshotSupport::None,
            idle_timeout: None,
            watermark_interval: None,
            commits_offsets: false,
            leftover: None,
            has_lookup: Ok(false),
        }
    }

    fn size_bytes(&self) -> Option<u64> {
        Some(self.generator.rows()?.saturating_mul(self.generator.row_bytes()))
    }

    fn check(&self) -> CheckResult {
        Ok(Vec::new())
    }

    fn check_replay(&self, _: &holdfast_dataflow::connector::Replay) -> Result<(), ConnectorError> {
        Ok(())
    }

    fn reader(
        &self,
        context: SourceContext,
        restored: Vec<SplitState>,
    ) -> Result<Box<dyn SourceReader>, ConnectorError> {
        let generator = self.generator.clone();
        let splits = generator.splits();
        let mut mine: Vec<GeneratorSplit> = (0..splits)
            .filter(|split| split % context.parallelism.max(1) == context.subtask)
            .map(|number| GeneratorSplit { number, next: 0 })
            .collect();
        for state in restored {
            let (number, next) = decode(&state, splits)?;
            if let Some(split) = mine.iter_mut().find(|s| s.number == number) {
                split.next = next;
            }
        }
        let finished = (0..mine.len())
            .filter(|i| is_finished(&*generator, &mine[*i]))
            .collect();
        Ok(Box::new(GeneratorReader {
            context,
            generator,
            splits: mine,
            finished,
            time: MonotonicTime::default(),
            pace: None,
        }))
    }
}

struct GeneratorSplit {
    number: u32,
    /// Rows emitted.
    next: u64,
}

struct GeneratorReader {
    context: SourceContext,
    generator: Arc<dyn Generator>,
    splits: Vec<GeneratorSplit>,
    /// Splits whose end was not reported yet.
    finished: VecDeque<usize>,
    time: MonotonicTime,
    pace: Option<RateLimiter>,
}

/// When pacing began and what was emitted since.
struct RateLimiter {
    since_ms: u64,
    emitted: u64,
}

fn split_id(number: u32) -> String {
    format!("gen-{number}")
}

fn encode(splits: u32, next: u64) -> Vec<u8> {
    let mut out = vec![VERSION];
    out.extend_from_slice(&splits.to_le_bytes());
    out.extend_from_slice(&next.to_le_bytes());
    out
}

fn decode(state: &SplitState, splits: u32) -> Result<(u32, u64), ConnectorError> {
    let wrong = |reason: String| {
        ConnectorError::conflict(format!("position of split '{}': {reason}", state.split_id))
    };
    let bytes = state.position.as_slice();
    if bytes.first() != Some(&VERSION) || bytes.len() != 13 {
        return Err(wrong("written by another version".into()));
    }
    let number = |range: std::ops::Range<usize>| {
        bytes[range]
            .iter()
            .rev()
            .fold(0u64, |value, byte| (value << 8) | u64::from(*byte))
    };
    if number(1..5) != u64::from(splits) {
        return Err(wrong(format!(
            "the table had {} splits and has {splits} now; 'scan.splits' must not change",
            number(1..5)
        )));
    }
    let id = state.split_id.strip_prefix("gen-").and_then(|n| n.parse().ok());
    let id = id
        .filter(|n| *n < splits)
        .ok_or_else(|| wrong("no such split".into()))?;
    Ok((id, number(5..13)))
}

/// Rows that a split has still to emit.
fn remaining(generator: &dyn Generator, split: &GeneratorSplit) -> u64 {
    let Some(rows) = generator.rows() else {
        return u64::MAX;
    };
    let stride = u64::from(generator.splits());
    let in_split = rows.saturating_sub(u64::from(split.number)).div_ceil(stride);
    in_split.saturating_sub(split.next)
}

fn is_finished(generator: &dyn Generator, split: &GeneratorSplit) -> bool {
    !generator.keeps_alive() && remaining(generator, split) == 0
}

impl GeneratorReader {
    fn next_row(&self, split: &GeneratorSplit) -> u64 {
        split.next * u64::from(self.generator.splits()) + u64::from(split.number)
    }

    /// Rows that may be emitted now, or how long to wait for the next.
    fn allowance(&mut self) -> Result<u64, Duration> {
        let Some(rate) = self.generator.rate() else {
            return Ok(u64::MAX);
        };
        // This reader's share of the rate, in rows per 1000 * splits seconds: no rounding, however small the rate.
        let own = u128::from(rate) * self.splits.len() as u128;
        let unit = 1000 * u128::from(self.generator.splits());
        let now = self.time.at(self.context.clock.now_ms(), u64::MAX);
        let pace = self.pace.get_or_insert(RateLimiter {
            since_ms: now,
            emitted: 0,
        });
        let elapsed = u128::from(now.saturating_sub(pace.since_ms));
        // One row is due at once.
        let due = u64::try_from(elapsed * own / unit)
            .unwrap_or(u64::MAX)
            .saturating_add(1);
        let lag_max = u64::try_from(u128::from(CATCH_UP_MS) * own / unit)
            .unwrap_or(u64::MAX)
            .max(1);
        let behind = due.saturating_sub(pace.emitted);
        if behind > lag_max {
            pace.emitted = due - lag_max;
            return Ok(lag_max);
        }
        if behind > 0 {
            return Ok(behind);
        }
        let next_ms =
            u64::try_from((u128::from(pace.emitted) * unit).div_ceil(own.max(1))).unwrap_or(u64::MAX);
        let wait = next_ms.saturating_sub(u64::try_from(elapsed).unwrap_or(u64::MAX));
        Err(Duration::from_millis(wait.clamp(1, WAIT_MS_MAX)))
    }
}

impl SourceReader for GeneratorReader {
    fn lag(&self) -> SourceLag {
        SourceLag::GeneratedTimes
    }

    fn poll(&mut self, max_rows: usize) -> Result<SourcePoll, ConnectorError> {
        self.poll_by_event_time(&|_| SplitDemand::new(max_rows, 0))
    }

    fn poll_by_event_time(
        &mut self,
        demand: &dyn Fn(usize) -> SplitDemand,
    ) -> Result<SourcePoll, ConnectorError> {
        if let Some(index) = self.finished.pop_front() {
            return Ok(SourcePoll::SplitFinished(index));
        }
        // The split that is furthest behind, so that splits stay within a batch of each other.
        let open = |s: &&GeneratorSplit| remaining(&*self.generator, s) > 0;
        let Some((index, first)) = self
            .splits
            .iter()
            .enumerate()
            .filter(|(_, s)| open(s))
            .map(|(index, s)| (index, self.next_row(s)))
            .min_by_key(|(_, row)| *row)
        else {
            return Ok(match self.generator.keeps_alive() && !self.splits.is_empty() {
                true => SourcePoll::Pending(Duration::from_millis(WAIT_MS_MAX)),
                false => SourcePoll::End,
            });
        };
        let allowed = match self.allowance() {
            Ok(u64::MAX) => u64::MAX,
            Ok(rows) => rows.div_ceil(self.splits.len() as u64),
            Err(wait) => return Ok(SourcePoll::Pending(wait)),
        };
        let count = remaining(&*self.generator, &self.splits[index])
            .min(allowed)
            .min(demand(index).rows_max.max(1) as u64)
            .min((SOURCE_POLL_BYTES_MAX as u64 / self.generator.row_bytes().max(1)).max(1));
        let stride = u64::from(self.generator.splits());
        let rows = self.generator.generate(
            first,
            stride,
            usize::try_from(count).unwrap_or(1),
            self.context.clock.now_ms(),
        )?;
        self.splits[index].next += count;
        if let Some(pace) = &mut self.pace {
            pace.emitted += count;
        }
        if is_finished(&*self.generator, &self.splits[index]) {
            self.finished.push_back(index);
        }
        Ok(SourcePoll::Batch(SourceBatch { split: index, rows }))
    }

    fn splits(&self) -> Vec<String> {
        self.splits.iter().map(|s| split_id(s.number)).collect()
    }

    fn snapshot(&mut self) -> Result<Vec<SplitState>, ConnectorError> {
        let state = |s: &GeneratorSplit| SplitState {
            split_id: split_id(s.number),
            position: encode(self.generator.splits(), s.next),
            finished: is_finished(&*self.generator, s),
        };
        Ok(self.splits.iter().map(state).collect())
    }
}
