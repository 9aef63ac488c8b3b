//! Debloaters and real credits in a model of a job: a source, a line of tasks that multiply rows, and a sink with a rate.

use super::*;
use crate::flow::channel::{Credit, CreditReturn};
use proptest::prelude::*;
use std::collections::VecDeque;
use std::sync::Arc;

const TARGET_MS: u64 = 100;
const ROW_BYTES: usize = 16;
/// Units of work that a task does in a millisecond at most.
const POLLS_PER_MS: usize = 4;

fn settings(starts_small: bool) -> Debloating {
    Debloating {
        target: Duration::from_millis(TARGET_MS),
        starts_small,
        follows_input: starts_small,
    }
}

/// A task with the channel before it. The first one reads a source instead.
struct Stage {
    debloater: Debloater,
    credit: Credit,
    /// Time of arrival, rows and charge of each batch in the channel.
    channel: VecDeque<(u64, usize, u32)>,
    fan_out: usize,
    /// Rows that it has made and not passed on.
    output: usize,
    /// What its function needs for each call, and for each row.
    function_ms: (u64, f64),
    reply_at_ms: u64,
}

struct Model {
    stages: Vec<Stage>,
    latency_ms: u64,
    /// Rows a millisecond that the last task can work, and that its sink can write.
    cpu_rate: f64,
    sink_rate: f64,
    cpu_backlog: f64,
    sink_backlog: f64,
    written: f64,
    now_ms: u64,
}

impl Model {
    fn new(fan_outs: &[usize], starts_small: bool, latency_ms: u64) -> Self {
        let stage = |(index, fan_out): (usize, &usize)| {
            let debloater = Debloater::new(settings(starts_small), index.min(1));
            let credit = Credit::new(Arc::default());
            debloater.grants().for_each(|grant| credit.grant(grant));
            Stage {
                debloater,
                credit,
                channel: VecDeque::new(),
                fan_out: *fan_out,
                output: 0,
                function_ms: (0, 0.0),
                reply_at_ms: 0,
            }
        };
        Self {
            stages: fan_outs.iter().enumerate().map(stage).collect(),
            latency_ms,
            cpu_rate: f64::MAX,
            sink_rate: f64::MAX,
            cpu_backlog: 0.0,
            sink_backlog: 0.0,
            written: 0.0,
            now_ms: 0,
        }
    }

    /// Returns the rows a millisecond that the sink has written meanwhile.
    fn run(&mut self, millis: u64) -> f64 {
        let before = self.written;
        for _ in 0..millis {
            self.now_ms += 1;
            let written = self.sink_backlog.min(self.sink_rate);
            self.sink_backlog -= written;
            self.written += written;
            self.cpu_backlog = (self.cpu_backlog - self.cpu_rate).max(0.0);
            for index in 0..self.stages.len() {
                self.stages[index].debloater.on_step(self.now_ms * 1000);
                match (0..POLLS_PER_MS).try_for_each(|_| self.step_once(index)) {
                    Err(Some(wait)) => {
                        let Stage {
                            debloater, credit, ..
                        } = &mut self.stages[index];
                        if debloater.on_wait(wait) {
                            debloater.grants().for_each(|grant| credit.grant(grant));
                        }
                    }
                    Err(None) => {
                        self.stages[index].debloater.on_worked((self.now_ms + 1) * 1000);
                    }
                    Ok(()) => {}
                }
            }
        }
        (self.written - before) / millis as f64
    }

    /// One unit of work, or what the task waits for instead. With `None` it works for the whole millisecond.
    fn step_once(&mut self, index: usize) -> Result<(), Option<WaitReason>> {
        if self.now_ms < self.stages[index].reply_at_ms {
            let rows = self.stages[index].output;
            return Err(Some(WaitReason::Call { rows }));
        }
        self.pass_on(index)?;
        let stage = &mut self.stages[index];
        if stage.debloater.update(0) {
            stage
                .debloater
                .grants()
                .for_each(|grant| stage.credit.grant(grant));
        }
        let mut rows = stage.debloater.source_batch_rows();
        if index > 0 {
            let arrived = stage.channel.pop_front_if(|(at_ms, ..)| *at_ms <= self.now_ms);
            let (_, batch_rows, charge) = arrived.ok_or(Some(WaitReason::Input))?;
            stage.credit.give_back(charge);
            rows = batch_rows;
        }
        stage.debloater.on_rows((index > 0).then_some(0), rows);
        stage.output = rows * stage.fan_out;
        let (call_ms, row_ms) = stage.function_ms;
        stage.reply_at_ms = self.now_ms + call_ms + (row_ms * rows as f64) as u64;
        match stage.reply_at_ms > self.now_ms {
            true => Err(Some(WaitReason::Call { rows })),
            false => Ok(()),
        }
    }

    fn pass_on(&mut self, index: usize) -> Result<(), Option<WaitReason>> {
        let (before, after) = self.stages.split_at_mut(index + 1);
        let output = &mut before[index].output;
        let Some(next) = after.first_mut() else {
            let rows = std::mem::take(output) as f64;
            self.cpu_backlog += rows;
            self.sink_backlog += rows;
            if self.cpu_backlog > self.cpu_rate {
                return Err(None);
            }
            let is_full = self.sink_backlog > self.sink_rate * TARGET_MS as f64;
            return if is_full {
                Err(Some(WaitReason::Full))
            } else {
                Ok(())
            };
        };
        while *output > 0 {
            let grant = next.credit.granted();
            let rows = grant.first_rows(*output).min(BATCH_ROWS);
            let charge = grant.charge(rows, rows * ROW_BYTES);
            if !next.credit.take(charge) {
                return Err(Some(WaitReason::Receiver(grant.backpressure)));
            }
            next.channel
                .push_back((self.now_ms + self.latency_ms, rows, charge));
            *output -= rows;
        }
        Ok(())
    }

    /// How long the sink needs for all that was read: the time of a barrier.
    fn queue_ms(&self) -> f64 {
        let rows = self.stages.iter().fold(0, |upstream, stage| {
            let queued: usize = stage.channel.iter().map(|(_, rows, _)| rows).sum();
            (upstream + queued) * stage.fan_out + stage.output
        });
        (rows as f64 + self.sink_backlog) / self.sink_rate
    }

    /// Three target times for each task and the sink, and five rows of the source for each, which cannot be divided.
    fn queue_ms_max(&self) -> f64 {
        let fan_out: usize = self.stages.iter().map(|stage| stage.fan_out).product();
        (self.stages.len() + 1) as f64 * (3.0 * TARGET_MS as f64 + 5.0 * fan_out as f64 / self.sink_rate)
    }

    fn has_full_batches(&self) -> bool {
        let is_full = |stage: &Stage| stage.credit.granted().batch_rows() >= BATCH_ROWS;
        self.stages[0].debloater.source_batch_rows() == BATCH_ROWS && self.stages[1..].iter().all(is_full)
    }
}

fn fan_outs() -> impl Strategy<Value = Vec<usize>> {
    prop::collection::vec(prop::sample::select(vec![1, 1, 1, 2, 7]), 1..4)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// From the start on, and without a deadlock: the sink is never left without rows.
    #[test]
    fn a_slow_sink_is_kept_busy_by_short_queues(fan_outs in fan_outs(), rate in 0.2..50.0, latency_ms in 0u64..20) {
        let mut job = Model::new(&fan_outs, true, latency_ms);
        job.sink_rate = rate;
        for second in 0..8 {
            let written = job.run(1000);
            prop_assert!(job.queue_ms() <= job.queue_ms_max(), "{} ms in second {second}", job.queue_ms());
            prop_assert!(second < 3 || written >= 0.99 * rate, "{written} rows/ms in second {second}");
        }
    }

    #[test]
    fn queues_follow_a_sink_that_slows_down_and_recovers(starts_small: bool, tasks in 1usize..4, rate in 20.0..100.0) {
        let mut job = Model::new(&vec![1; tasks], starts_small, 1);
        job.run(500);
        job.sink_rate = rate;
        // What the channels hold by then has to be written first.
        job.run(2 * job.queue_ms() as u64 + 3000);
        prop_assert!(job.queue_ms() <= job.queue_ms_max(), "{} ms", job.queue_ms());
        job.sink_rate = f64::MAX;
        job.run(500);
        prop_assert!(job.has_full_batches());
    }

    /// Such as a pandas function that sends each batch to a model. The rows alone would allow one in a millisecond.
    #[test]
    fn the_latency_of_a_function_leaves_it_large_batches(tasks in 1usize..4, at in 0usize..3, call_ms in 10u64..1000) {
        let mut job = Model::new(&vec![1; tasks], true, 1);
        job.stages[at % tasks].function_ms = (call_ms, 1.0);
        job.run(300 * call_ms);
        let rate = job.run(50 * call_ms);
        prop_assert!(rate >= 0.33, "{rate} rows/ms");
        job.sink_rate = rate;
        let queue_ms_max = 2 * tasks as u64 * (TARGET_MS + 4 * call_ms);
        prop_assert!(job.queue_ms() <= queue_ms_max as f64, "{} ms", job.queue_ms());
    }

    #[test]
    fn queues_are_short_again_when_a_function_has_lost_its_latency(tasks in 1usize..4, row_ms in 1.0..10.0) {
        let mut job = Model::new(&vec![1; tasks], true, 1);
        job.stages[tasks - 1].function_ms = (3000, row_ms);
        job.run(10_000);
        job.stages[tasks - 1].function_ms = (0, row_ms);
        job.run(30_000);
        job.sink_rate = 1.0 / row_ms;
        prop_assert!(job.queue_ms() <= job.queue_ms_max(), "{} ms", job.queue_ms());
    }

    #[test]
    fn a_fast_job_that_is_bound_by_cpu_has_full_batches(starts_small: bool, tasks in 1usize..4, rate in 150.0..2000.0) {
        let mut job = Model::new(&vec![1; tasks], starts_small, 1);
        job.cpu_rate = rate;
        job.run(5000);
        prop_assert!(job.has_full_batches());
        prop_assert!(job.stages.iter().all(|stage| stage.debloater.mini_batch_rows() >= 10 * BATCH_ROWS));
    }
}

#[test]
fn round_trips_longer_than_the_target_do_not_shrink_a_channel() {
    let mut job = Model::new(&[1, 1], true, 2 * TARGET_MS);
    job.run(10_000);
    assert!(job.has_full_batches());
}

#[test]
fn a_quiet_task_meets_a_burst_with_a_small_limit() {
    let mut debloater = Debloater::new(settings(true), 0);
    // A hundred rows a second, for an hour.
    for second in 0..3600 {
        debloater.on_step(second * 1_000_000);
        debloater.update(0);
        debloater.on_rows(None, 100);
        debloater.on_wait(WaitReason::Input);
    }
    assert!((45..=55).contains(&debloater.source_batch_rows()));
}

#[test]
fn backpressure_takes_the_room_for_a_burst_away_at_once() {
    let mut debloater = Debloater::new(settings(true), 1);
    // A thousand rows in each target time.
    for period in 0..1000 {
        debloater.on_step(period * TARGET_MS * 1000);
        debloater.update(0);
        debloater.on_rows(Some(0), 1000);
        assert!(!debloater.on_wait(WaitReason::Input));
    }
    let granted = |debloater: &Debloater| debloater.grants().map(|grant| grant.rows).sum::<u32>();
    assert!((9000..=11_000).contains(&granted(&debloater)), "{debloater:?}");
    assert!(!debloater.on_wait(WaitReason::Receiver(None)));
    assert!(debloater.on_wait(WaitReason::Full));
    assert!((900..=1100).contains(&granted(&debloater)), "{debloater:?}");
    assert!(debloater.grants().all(|grant| grant.backpressure.is_some()));
}

#[test]
fn mini_batches_start_small_if_limits_do() {
    let mut debloater = Debloater::new(settings(true), 1);
    assert_eq!(debloater.mini_batch_rows(), 256);
    debloater.on_rows(Some(0), 1000);
    assert_eq!(debloater.mini_batch_rows(), 1000);
    assert_eq!(Debloater::new(settings(false), 1).mini_batch_rows(), usize::MAX);
}

#[test]
fn work_sets_the_limit_and_waits_for_input_do_not() {
    let settings = Debloating {
        follows_input: false,
        ..settings(true)
    };
    for (row_us, batch_rows) in [(500, 99..=100), (1, BATCH_ROWS..=BATCH_ROWS)] {
        let mut debloater = Debloater::new(settings, 0);
        for second in 0..100 {
            debloater.on_step(second * 1_000_000);
            debloater.update(0);
            let rows = debloater.source_batch_rows();
            debloater.on_rows(None, rows);
            assert!(!debloater.on_worked(second * 1_000_000 + row_us * rows as u64));
            debloater.on_wait(WaitReason::Input);
        }
        assert!(
            batch_rows.contains(&debloater.source_batch_rows()),
            "{debloater:?}"
        );
        assert!(debloater.on_worked(99_000_000 + TARGET_MS * 1000));
    }
}

#[test]
fn the_only_busy_channel_gets_the_whole_limit() {
    let mut debloater = Debloater::new(settings(true), 10);
    for period in 0..100 {
        debloater.on_rows(Some(3), 1000);
        debloater.on_wait(WaitReason::Full);
        debloater.on_step((period + 1) * TARGET_MS * 1000);
        assert!(debloater.update(0));
    }
    let rows: Vec<u32> = debloater
        .grants()
        .map(|grant| (grant.rows + 5) / 10 * 10)
        .collect();
    assert_eq!(rows, [100, 100, 100, 1000, 100, 100, 100, 100, 100, 100]);
}

#[test]
fn a_growing_upsert_buffer_pauses_its_task_and_never_stops_it() {
    let mut debloater = Debloater::new(settings(true), 1);
    let mut pause_left_ms = |held_rows, now_ms| {
        debloater.update(held_rows);
        debloater.pause_left_ms(now_ms)
    };
    assert_eq!(pause_left_ms(HELD_ROWS_MIN, 1000), None);
    let held_rows = HELD_ROWS_MIN + HELD_ROWS_MIN / 4;
    assert_eq!(pause_left_ms(held_rows, 1000), Some(TARGET_MS / 2));
    assert_eq!(pause_left_ms(held_rows, 1049), Some(1));
    assert_eq!(pause_left_ms(held_rows, 1050), None);
    assert_eq!(pause_left_ms(held_rows, 1051), None);
    assert_eq!(pause_left_ms(1 << 30, 1051), Some(TARGET_MS));
    assert!(debloater.grants().all(|grant| grant.backpressure.is_some()));

    let mut unlimited = Debloater::new(settings(false), 1);
    unlimited.update(1 << 30);
    assert_eq!(unlimited.pause_left_ms(0), None);
}

/// Holding a row costs no time, and says nothing about the sink's speed.
#[test]
fn rows_raise_the_limit_only_when_they_leave_the_upsert_buffer() {
    let mut debloater = Debloater::new(settings(true), 0);
    for batches in 1..=100 {
        debloater.on_rows(None, 2);
        assert!(!debloater.update(batches * 20));
    }
    assert!(debloater.update(0));
    assert_eq!(debloater.source_batch_rows(), 3);
}
