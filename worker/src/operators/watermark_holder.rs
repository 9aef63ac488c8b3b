//! Finds the split that holds back the watermark of a source subtask, for the subtask's report. It samples the splits'
//! watermarks once a second, so that rows cost nothing. The leader compares the reports of all subtasks and decides whether
//! event time is stalled.

use super::NO_WATERMARK;
use super::watermark::{MinWatermarkSplit, SplitWatermarks};
use holdfast_dataflow::connector::SourceReader;
use holdfast_proto::control::{EventTimeReport, SlowestSplit, StallCause};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

const SAMPLE_MS: u64 = 1000;
/// A watermark that has not advanced for this long has a holder. Shorter pauses are common: a leader election in Kafka, a
/// directory that is listed every few seconds.
const HELD_MS: u64 = 15_000;
/// Of that time the subtask must have waited for input this long. Otherwise it is busy or backpressured, and no split is at
/// fault.
const WAITED_MS: u64 = 5000;
/// A split that has brought a row within so much waiting still delivers.
const DELIVERS_MS: u64 = 10_000;

/// Where a subtask's newest report is published.
pub type EventTimeSlot = Arc<Mutex<Option<EventTimeReport>>>;

/// A moment on both clocks of a source subtask.
#[derive(Debug, Clone, Copy, Default)]
pub struct SourceClock {
    /// The worker's clock.
    pub now_ms: u64,
    /// The time in which the subtask has waited for input.
    pub waited_ms: u64,
}

/// Samples the watermarks of one subtask's splits.
#[derive(Debug, Default)]
pub struct HolderTracker {
    slot: EventTimeSlot,
    sampled_ms: Option<u64>,
    /// The subtask's watermark and its slowest split at the sample since which neither has moved.
    stalled: Option<StalledWatermark>,
    /// The greatest watermark of any split, and when it was first seen.
    furthest: Option<(i64, u64)>,
    /// The subtask has an alignment group.
    pub is_aligned: bool,
}

#[derive(Debug, Clone, Copy)]
struct StalledWatermark {
    watermark_ms: i64,
    slowest: Option<MinWatermarkSplit>,
    since: SourceClock,
}

impl StalledWatermark {
    fn position(&self) -> (i64, Option<(usize, i64)>) {
        let slowest = self.slowest.map(|slowest| (slowest.split, slowest.watermark_ms));
        (self.watermark_ms, slowest)
    }
}

impl HolderTracker {
    /// One that publishes its reports in `slot`.
    #[must_use]
    pub fn new(slot: EventTimeSlot) -> Self {
        Self {
            slot,
            ..Self::default()
        }
    }

    /// Publishes a new report if it is time for one. An idle subtask holds nothing back, and neither does a paused split.
    pub fn sample(
        &mut self,
        clock: SourceClock,
        marks: &SplitWatermarks,
        reader: &dyn SourceReader,
        is_idle: bool,
    ) {
        if self
            .sampled_ms
            .is_some_and(|at_ms| clock.now_ms.abs_diff(at_ms) < SAMPLE_MS)
        {
            return;
        }
        self.sampled_ms = Some(clock.now_ms);
        let now = StalledWatermark {
            watermark_ms: marks.reached_ms(),
            slowest: marks.slowest(),
            since: clock,
        };
        let is_paused = now.slowest.is_some_and(|slowest| marks.is_paused(slowest.split));
        let before = self
            .stalled
            .filter(|before| !is_idle && !is_paused && before.position() == now.position());
        let first = *self.stalled.insert(before.unwrap_or(now));
        let age_ms = clock.now_ms.saturating_sub(first.since.now_ms);
        // An aligned subtask reads the split that is furthest behind, if it can.
        let reads_others = self.is_aligned
            && self
                .furthest
                .is_some_and(|(known_ms, _)| known_ms < marks.furthest_ms());
        let is_queued = reads_others
            && now
                .slowest
                .is_some_and(|slowest| slowest.watermark_ms < marks.furthest_ms());
        let cause = (age_ms >= HELD_MS)
            .then(|| cause(&first, &now, reader).or(is_queued.then_some(StallCause::Queued)))
            .flatten();
        let holder = cause.map(|cause| SlowestSplit {
            split: now
                .slowest
                .map(|slowest| name(reader, slowest.split))
                .unwrap_or_default(),
            cause: cause.into(),
            watermark_ms: now.watermark_ms,
            since_ms: first.since.now_ms,
            age_ms,
            other_splits: now.slowest.map_or(0, |slowest| {
                u32::try_from(marks.count_at(slowest.watermark_ms) - 1).unwrap_or(u32::MAX)
            }),
            idle_timeout_ms: marks.idle_timeout_ms(),
        });
        self.publish(clock.now_ms, marks, holder);
    }

    /// Publishes the last report: a subtask whose input has ended holds nothing back.
    pub fn finish(&mut self, now_ms: u64, marks: &SplitWatermarks) {
        self.publish(now_ms, marks, None);
        // Nothing refreshes this report, and its age must not look like recent progress.
        if let Some(report) = self.slot.lock().as_mut() {
            report.max_watermark_age_ms = u64::MAX;
            report.is_paused = false;
        }
    }

    fn publish(&mut self, now_ms: u64, marks: &SplitWatermarks, holder: Option<SlowestSplit>) {
        let furthest_ms = marks.furthest_ms();
        let known = self.furthest.filter(|(known_ms, _)| *known_ms == furthest_ms);
        let (_, seen_ms) = *self.furthest.insert(known.unwrap_or((furthest_ms, now_ms)));
        *self.slot.lock() = Some(EventTimeReport {
            max_watermark_ms: furthest_ms,
            max_watermark_age_ms: now_ms.saturating_sub(seen_ms),
            row_spacing_ms: marks.row_spacing_ms().filter(|_| furthest_ms != NO_WATERMARK),
            slowest_split: holder,
            is_paused: marks.any_paused(),
        });
    }
}

fn name(reader: &dyn SourceReader, split: usize) -> String {
    reader.splits_from(split).into_iter().next().unwrap_or_default()
}

/// Why the watermark has not moved between two samples; `None` if the subtask had no time to find out.
fn cause(first: &StalledWatermark, now: &StalledWatermark, reader: &dyn SourceReader) -> Option<StallCause> {
    let silence = now.slowest.and_then(|slowest| reader.idle_time(slowest.split));
    if silence.is_some_and(|silence| silence >= Duration::from_millis(WAITED_MS)) {
        return Some(StallCause::NoRows);
    }
    if now.since.waited_ms.saturating_sub(first.since.waited_ms) < WAITED_MS {
        return None;
    }
    let delivers = first.slowest.zip(now.slowest).is_some_and(|(first, slowest)| {
        slowest.last_active_ms > first.last_active_ms
            && now.since.waited_ms.saturating_sub(slowest.last_active_ms) < DELIVERS_MS
    });
    Some(match silence {
        _ if delivers => StallCause::NoLaterTime,
        Some(_) => StallCause::Unavailable,
        None => StallCause::NoRows,
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use holdfast_dataflow::connector::{ConnectorError, SourcePoll, SplitState};

    /// Three splits, all with the same silence.
    struct Reader(Option<Duration>);

    impl SourceReader for Reader {
        fn poll(&mut self, _: usize) -> Result<SourcePoll, ConnectorError> {
            Ok(SourcePoll::End)
        }

        fn splits(&self) -> Vec<String> {
            (0..3).map(|partition| format!("t-{partition}")).collect()
        }

        fn idle_time(&self, _split: usize) -> Option<Duration> {
            self.0
        }

        fn snapshot(&mut self) -> Result<Vec<SplitState>, ConnectorError> {
            Ok(Vec::new())
        }
    }

    /// The first split has brought five rows, and the others none.
    fn marks() -> SplitWatermarks {
        let mut marks = SplitWatermarks::new(0);
        (0..3).for_each(|_| marks.add(NO_WATERMARK, false, 0));
        marks.observe(0, Some(500), 0);
        marks.count_rows(0, 5, || Some(100));
        marks
    }

    fn sample(
        tracker: &mut HolderTracker,
        now_ms: u64,
        waited_ms: u64,
        marks: &SplitWatermarks,
        reader: &Reader,
    ) -> EventTimeReport {
        tracker.sample(SourceClock { now_ms, waited_ms }, marks, reader, false);
        tracker.slot.lock().clone().unwrap()
    }

    #[test]
    fn an_empty_split_is_the_holder_until_it_brings_rows() {
        let (mut tracker, mut marks, reader) = (HolderTracker::default(), marks(), Reader(None));
        assert_eq!(sample(&mut tracker, 1000, 0, &marks, &reader).slowest_split, None);
        assert_eq!(
            sample(&mut tracker, 15_000, 14_000, &marks, &reader).slowest_split,
            None
        );
        let report = sample(&mut tracker, 16_000, 15_000, &marks, &reader);
        assert_eq!(
            (
                report.max_watermark_ms,
                report.max_watermark_age_ms,
                report.row_spacing_ms
            ),
            (500, 15_000, Some(100))
        );
        let holder = report.slowest_split.unwrap();
        assert_eq!((holder.split.as_str(), holder.other_splits), ("t-1", 1));
        assert_eq!((holder.cause(), holder.since_ms), (StallCause::NoRows, 1000));
        marks.observe(1, Some(200), 15_500);
        marks.observe(2, Some(300), 15_500);
        marks.combined();
        assert_eq!(
            sample(&mut tracker, 17_000, 16_000, &marks, &reader).slowest_split,
            None
        );
    }

    #[test]
    fn the_cause_follows_from_silence_rows_and_waiting() {
        let seconds = |seconds| Some(Duration::from_secs(seconds));
        for (silence, waited_ms, brings_rows, expected) in [
            (seconds(20), 0, false, Some(StallCause::NoRows)),
            (seconds(0), 20_000, false, Some(StallCause::Unavailable)),
            (seconds(0), 20_000, true, Some(StallCause::NoLaterTime)),
            (seconds(0), 100, false, None),
            (None, 100, false, None),
        ] {
            let (mut tracker, mut marks, reader) = (HolderTracker::default(), marks(), Reader(silence));
            sample(&mut tracker, 0, 0, &marks, &reader);
            if brings_rows {
                marks.observe(1, None, waited_ms);
            }
            let holder = sample(&mut tracker, 20_000, waited_ms, &marks, &reader).slowest_split;
            assert_eq!(
                holder.map(|holder| holder.cause()),
                expected,
                "{silence:?} {waited_ms}"
            );
        }
    }

    #[test]
    fn idle_and_finished_subtasks_have_no_holder() {
        let (mut tracker, marks, reader) = (HolderTracker::default(), marks(), Reader(None));
        sample(&mut tracker, 0, 0, &marks, &reader);
        assert!(
            sample(&mut tracker, 20_000, 20_000, &marks, &reader)
                .slowest_split
                .is_some()
        );
        tracker.finish(20_000, &marks);
        assert_eq!(tracker.slot.lock().clone().unwrap().slowest_split, None);
        let clock = SourceClock {
            now_ms: 30_000,
            waited_ms: 30_000,
        };
        tracker.sample(clock, &marks, &reader, true);
        assert_eq!(tracker.slot.lock().clone().unwrap().slowest_split, None);
    }
}
