//! Source operators in alignment groups, on a model of workers whose messages take time. A tick is a millisecond.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::operators::{SourceHead, SourceStep, SourceTiming, WindowEnds};
use crate::testing::fixtures::Minus;
use crate::testing::generator::GeneratedInput;
use arrow::array::AsArray;
use arrow::datatypes::TimestampMillisecondType;
use holdfast_dataflow::connector::{
    ConnectorError, SourceBatch, SourcePoll, SourceReader, SplitDemand, SplitState,
};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::operator::{SourceSpec, WatermarkSpec};
use proptest::prelude::*;
use std::collections::VecDeque;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

const DRIFT_MS: i64 = 1000;
const NEVER: i64 = i64::MAX;

/// A split with a row at every multiple of its spacing. Those up to `written_ms` can be read.
struct EvenSplit {
    spacing_ms: i64,
    next_ms: i64,
    written_ms: Arc<AtomicI64>,
}

struct EvenReader {
    splits: Vec<EvenSplit>,
    end_ms: i64,
}

impl SourceReader for EvenReader {
    fn poll(&mut self, _: usize) -> Result<SourcePoll, ConnectorError> {
        unreachable!("the table has a watermark")
    }

    fn poll_by_event_time(
        &mut self,
        demand: &dyn Fn(usize) -> SplitDemand,
    ) -> Result<SourcePoll, ConnectorError> {
        let end_ms = self.end_ms;
        if self.splits.iter().all(|split| split.next_ms > end_ms) {
            return Ok(SourcePoll::End);
        }
        let last_ms = |split: &EvenSplit| split.written_ms.load(Relaxed).min(end_ms);
        let all = self.splits.iter_mut().enumerate();
        let readable =
            all.filter(|(index, split)| !demand(*index).is_paused && split.next_ms <= last_ms(split));
        let Some((index, split)) = readable.min_by_key(|(index, _)| demand(*index).event_time_ms) else {
            return Ok(SourcePoll::Pending(Duration::from_millis(1)));
        };
        let mut rows = Vec::new();
        while rows.len() < demand(index).rows_max && split.next_ms <= last_ms(split) {
            rows.push((None, None, String::new(), split.next_ms));
            split.next_ms += split.spacing_ms;
        }
        Ok(SourcePoll::Batch(SourceBatch {
            split: index,
            rows: GeneratedInput::batch(&rows),
        }))
    }

    fn splits(&self) -> Vec<String> {
        (0..self.splits.len()).map(|split| split.to_string()).collect()
    }

    fn snapshot(&mut self) -> Result<Vec<SplitState>, ConnectorError> {
        Ok(Vec::new())
    }
}

fn alignment() -> WatermarkAlignment {
    WatermarkAlignment {
        group: "g".to_owned(),
        max_drift_ms: DRIFT_MS,
    }
}

fn member(groups: &AlignmentGroups) -> AlignedSubtask {
    groups.join(Some(&alignment()), None, Wake::default()).unwrap()
}

fn one_worker() -> AlignmentGroups {
    AlignmentGroups::new(&[&alignment()], None)
}

/// A source subtask, and what it has emitted.
struct ModelSubtask {
    head: SourceHead,
    /// For each split.
    written_ms: Vec<Arc<AtomicI64>>,
    latest_row_ms: i64,
    watermark_ms: i64,
    was_idle: bool,
    has_ended: bool,
}

impl ModelSubtask {
    /// All its rows are written.
    fn new(member: AlignedSubtask, spacings_ms: &[i64], end_ms: i64, idle_ms: u64) -> Self {
        let split = |spacing_ms: &i64| EvenSplit {
            spacing_ms: *spacing_ms,
            next_ms: 0,
            written_ms: Arc::new(AtomicI64::new(NEVER)),
        };
        let splits: Vec<EvenSplit> = spacings_ms.iter().map(split).collect();
        let written_ms = splits.iter().map(|split| Arc::clone(&split.written_ms)).collect();
        let spec = SourceSpec {
            table: TableSpec::default(),
            computed: None,
            watermark: Some(WatermarkSpec {
                column: 3,
                expression: Arc::new(Minus(3, 0)),
                alignment: Some(alignment()),
            }),
            bounded: false,
            changes: false,
            commits_offsets: false,
        };
        let timing = SourceTiming {
            watermark_interval: Duration::from_millis(200),
            idle_timeout: Duration::from_millis(idle_ms),
            window_ends: WindowEnds::default(),
        };
        let head = SourceHead::new(&spec, Box::new(EvenReader { splits, end_ms }), &[], timing, 0).unwrap();
        Self {
            head: head.aligned_as(Some(member)),
            written_ms,
            latest_row_ms: 0,
            watermark_ms: 0,
            was_idle: false,
            has_ended: false,
        }
    }

    fn write_up_to(&self, time_ms: i64) {
        self.written_ms
            .iter()
            .for_each(|split| split.store(time_ms, Relaxed));
    }

    fn tick(&mut self, now_ms: u64) {
        for step in 0.. {
            if self.has_ended || (step >= 8 && !self.head.holds_rows()) {
                return;
            }
            match self.head.step(now_ms).unwrap() {
                SourceStep::Rows(rows) => {
                    let times = rows.batch.column(3).as_primitive::<TimestampMillisecondType>();
                    self.latest_row_ms = times.values().iter().copied().fold(self.latest_row_ms, i64::max);
                }
                SourceStep::Watermark(watermark_ms) => self.watermark_ms = watermark_ms,
                SourceStep::Idle => self.was_idle = true,
                SourceStep::End => self.has_ended = true,
                SourceStep::Wait(_) => return assert!(!self.head.holds_rows(), "a barrier could not pass"),
                SourceStep::Again | SourceStep::Marker(_) => {}
            }
        }
    }

    /// Whether it has stopped soon after the limit that this least watermark sets.
    fn is_paused_at(&self, least_ms: i64) -> bool {
        (least_ms + DRIFT_MS + 1..=least_ms + 2 * DRIFT_MS).contains(&self.latest_row_ms)
    }
}

fn run(subtasks: &mut [ModelSubtask], ticks: std::ops::Range<u64>) {
    for now_ms in ticks {
        subtasks.iter_mut().for_each(|subtask| subtask.tick(now_ms));
    }
}

/// Workers that learn each other's watermarks after a delay, and only if they have asked to report them.
struct ModelCluster {
    workers: Vec<(AlignmentGroups, Arc<AtomicBool>)>,
    delay_ms: u64,
    reported_ms: Vec<i64>,
    in_flight: VecDeque<(u64, usize, i64)>,
}

impl ModelCluster {
    fn new(workers: usize, delay_ms: u64) -> Self {
        let worker = |_| {
            // A worker also reports when its tasks start.
            let has_news = Arc::new(AtomicBool::new(true));
            let flag = Arc::clone(&has_news);
            let wake = Wake::new(move || flag.store(true, Relaxed));
            (AlignmentGroups::new(&[&alignment()], Some(&wake)), has_news)
        };
        Self {
            workers: (0..workers).map(worker).collect(),
            delay_ms,
            reported_ms: vec![NO_WATERMARK; workers],
            in_flight: VecDeque::new(),
        }
    }

    fn exchange(&mut self, now_ms: u64) {
        for (worker, (groups, has_news)) in self.workers.iter().enumerate() {
            if has_news.swap(false, Relaxed) {
                self.in_flight
                    .push_back((now_ms + self.delay_ms, worker, groups.take_report()["g"]));
            }
        }
        while let Some((_, sender, watermark_ms)) = self
            .in_flight
            .front()
            .copied()
            .filter(|(due_ms, ..)| *due_ms <= now_ms)
        {
            self.in_flight.pop_front();
            self.reported_ms[sender] = watermark_ms;
        }
        for (worker, (groups, _)) in self.workers.iter().enumerate() {
            let others = self
                .reported_ms
                .iter()
                .enumerate()
                .filter(|(other, _)| *other != worker);
            let remote_ms = others
                .map(|(_, watermark_ms)| *watermark_ms)
                .fold(END_WATERMARK, i64::min);
            groups.set_remote(&[("g".to_owned(), remote_ms)].into());
        }
    }
}

fn spacings() -> impl Strategy<Value = Vec<i64>> {
    prop::collection::vec(20..=DRIFT_MS / 2, 1..4)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// The slow input passes five drifts between two heartbeats or periodic watermarks.
    #[test]
    fn the_lead_is_bounded_and_the_slowest_input_keeps_its_rate(
        workers in 1..4_usize,
        delay_ms in 0..9_u64,
        slow in spacings(),
        fast in prop::collection::vec((0..6_usize, spacings(), 0..40_000_i64), 1..5),
    ) {
        const TICKS: u64 = 600;
        let written_ms = |now_ms: u64| now_ms as i64 * DRIFT_MS / 40;
        let mut cluster = ModelCluster::new(workers, delay_ms);
        let mut subtasks = vec![ModelSubtask::new(member(&cluster.workers[0].0), &slow, NEVER, 0)];
        for (worker, spacings_ms, end_ms) in &fast {
            let member = member(&cluster.workers[worker % workers].0);
            subtasks.push(ModelSubtask::new(member, spacings_ms, *end_ms, 0));
        }
        for now_ms in 0..TICKS {
            subtasks[0].write_up_to(written_ms(now_ms));
            run(&mut subtasks, now_ms..now_ms + 1);
            cluster.exchange(now_ms);
            let running = subtasks.iter().filter(|subtask| !subtask.has_ended);
            let least_ms = running.map(|subtask| subtask.watermark_ms).min().unwrap();
            let latest_ms = subtasks.iter().map(|subtask| subtask.latest_row_ms).max().unwrap();
            prop_assert!(latest_ms - least_ms <= 2 * DRIFT_MS, "{} and {} at {}", latest_ms, least_ms, now_ms);
        }
        let reached_ms = subtasks[0].watermark_ms;
        prop_assert!(reached_ms >= written_ms(TICKS) * 9 / 10, "{}", reached_ms);
    }
}

#[test]
fn a_paused_subtask_does_not_become_idle_and_an_idle_one_leaves_the_group() {
    let groups = one_worker();
    let mut subtasks = [2_000, 100].map(|idle_ms| ModelSubtask::new(member(&groups), &[100], NEVER, idle_ms));
    subtasks[0].write_up_to(3_000);
    run(&mut subtasks, 0..1_900);
    assert!(subtasks[1].is_paused_at(3_000) && !subtasks[1].was_idle);
    run(&mut subtasks, 1_900..2_400);
    assert!(subtasks[0].was_idle && !subtasks[1].was_idle);
    assert!(subtasks[1].latest_row_ms > 100 * DRIFT_MS);

    let ahead_ms = subtasks[1].latest_row_ms;
    subtasks[0].write_up_to(4_000);
    run(&mut subtasks, 2_400..2_500);
    assert_eq!(
        subtasks[1].latest_row_ms, ahead_ms,
        "the group waits for it again"
    );
}

#[test]
fn a_paused_split_does_not_become_idle_while_its_subtask_waits_for_another() {
    let groups = one_worker();
    let mut subtasks = [
        ModelSubtask::new(member(&groups), &[100], NEVER, 0),
        ModelSubtask::new(member(&groups), &[100, 100], NEVER, 100),
    ];
    subtasks[0].write_up_to(3_000);
    subtasks[1].written_ms[0].store(0, Relaxed);
    run(&mut subtasks, 0..1_000);
    assert!(subtasks[1].is_paused_at(3_000) && !subtasks[1].was_idle);
}

#[test]
fn a_split_without_rows_holds_the_group_only_at_first() {
    let groups = one_worker();
    let mut subtasks = [0, 1].map(|_| ModelSubtask::new(member(&groups), &[100], NEVER, 0));
    subtasks[0].write_up_to(-1);
    run(&mut subtasks, 0..FIRST_ROW_WAIT_MS);
    assert_eq!(subtasks[1].latest_row_ms, 0);
    run(&mut subtasks, FIRST_ROW_WAIT_MS..FIRST_ROW_WAIT_MS + 100);
    assert!(subtasks[1].latest_row_ms > 10 * DRIFT_MS);
}

#[test]
fn without_a_leader_subtasks_wait_only_for_their_own_worker() {
    let groups = AlignmentGroups::new(&[&alignment()], Some(&Wake::default()));
    let mut subtasks = [0, 1].map(|_| ModelSubtask::new(member(&groups), &[100], NEVER, 0));
    subtasks[0].write_up_to(9_000);
    groups.set_remote(&[("g".to_owned(), 2_000)].into());
    run(&mut subtasks, 0..100);
    assert!(subtasks.iter().all(|subtask| subtask.is_paused_at(2_000)));
    groups.set_remote(&BTreeMap::new());
    run(&mut subtasks, 100..200);
    assert!(subtasks[1].is_paused_at(9_000));
}

#[test]
fn subtasks_of_one_connection_are_paused_together_unless_the_group_waits_for_one_of_them() {
    let groups = one_worker();
    let sharing =
        |source: Option<&WatermarkAlignment>| groups.join(source, Some(7), Wake::default()).unwrap();
    let aligned = alignment();
    let mut subtasks = [
        ModelSubtask::new(member(&groups), &[100], NEVER, 0),
        ModelSubtask::new(sharing(Some(&aligned)), &[100], NEVER, 0),
        ModelSubtask::new(sharing(Some(&aligned)), &[100], NEVER, 0),
        ModelSubtask::new(sharing(None), &[100], NEVER, 500),
    ];
    subtasks[0].write_up_to(5_000);
    subtasks[1].write_up_to(20_000);
    subtasks[2].write_up_to(3_000);
    subtasks[3].write_up_to(0);
    run(&mut subtasks, 0..100);
    assert_eq!(
        subtasks[1].latest_row_ms, 20_000,
        "the rows of the last one may follow"
    );

    subtasks[1..]
        .iter()
        .for_each(|subtask| subtask.write_up_to(NEVER));
    subtasks[3].write_up_to(0);
    run(&mut subtasks, 100..200);
    let reached_ms = [subtasks[1].latest_row_ms, subtasks[2].latest_row_ms];
    assert!(
        reached_ms[0] < 30_000 && (5_000..=7_000).contains(&reached_ms[1]),
        "{reached_ms:?}"
    );
    run(&mut subtasks, 200..2_000);
    assert_eq!([subtasks[1].latest_row_ms, subtasks[2].latest_row_ms], reached_ms);
    assert!(!subtasks[3].was_idle);

    subtasks[0].write_up_to(60_000);
    run(&mut subtasks, 2_000..2_200);
    assert_eq!(subtasks[0].latest_row_ms, 60_000);
}
