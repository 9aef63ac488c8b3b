//! An input gate: how it combines watermarks, and when it wakes its task.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::flow::channel::Credit;
use crate::flow::waker::Waker;
use crate::testing::fixtures::graph;
use crate::testing::generator::GeneratedInput;

/// A gate over `count` channels, and the channels' sending ends.
fn gate(count: usize, watermark_ms: i64) -> (InputGate, Vec<Arc<Inbox>>) {
    let demand = WatermarkDemand::Continuous(Duration::ZERO);
    gate_of(Arc::default(), count, watermark_ms, demand)
}

fn gate_of(
    waker: Arc<Waker>,
    count: usize,
    watermark_ms: i64,
    demand: WatermarkDemand,
) -> (InputGate, Vec<Arc<Inbox>>) {
    let queues = Arc::new(SharedQueues::new(waker));
    let inboxes: Vec<Arc<Inbox>> = (0..count)
        .map(|_| Arc::new(Inbox::new(queues.clone(), Arc::new(Credit::new(Arc::default())))))
        .collect();
    let channels = inboxes
        .iter()
        .map(|inbox| InputChannel::new(inbox.clone(), GeneratedInput::schema()))
        .collect();
    let gate = InputGate::new(queues, channels, CheckpointId(0), watermark_ms, demand);
    (gate, inboxes)
}

fn send(gate: &mut InputGate, inbox: &Inbox, signal: Signal) -> String {
    assert!(inbox.push(QueuedEvent::Signal(signal), 0));
    match gate.poll(0).unwrap() {
        InputPoll::Watermark(at) => format!("watermark {at}"),
        InputPoll::Aligned(_) => match gate.after_end() {
            InputPoll::Watermark(at) => format!("end, watermark {at}"),
            InputPoll::Idle(at) => format!("end, idle at {at}"),
            _ => "end".to_owned(),
        },
        other => format!("{other:?}"),
    }
}

/// A task with 64 channels, which reads them only when it is woken.
struct WideTask {
    waker: Arc<Waker>,
    gate: InputGate,
    inboxes: Vec<Arc<Inbox>>,
    /// The timer that the gate has asked for.
    timeout: Option<Duration>,
}

impl WideTask {
    fn new(demand: WatermarkDemand) -> Self {
        let waker = Arc::<Waker>::default();
        let (gate, inboxes) = gate_of(waker.clone(), 64, 0, demand);
        let mut task = Self {
            waker,
            gate,
            inboxes,
            timeout: None,
        };
        assert!(task.read(0).is_empty());
        task
    }

    /// Reads all that has arrived. Returns the watermarks and the checkpoints that follow from it.
    fn read(&mut self, now_ms: u64) -> Vec<i64> {
        self.waker.reset();
        let mut results = Vec::new();
        loop {
            match self.gate.poll(now_ms).unwrap() {
                InputPoll::Watermark(at_ms) => results.push(at_ms),
                InputPoll::Aligned(outcome) => results.extend(outcome.capture.map(|id| id.0 as i64)),
                InputPoll::Empty(timeout) => {
                    self.timeout = timeout;
                    return results;
                }
                _ => {}
            }
        }
    }

    /// Sends a signal on one channel after the other. Returns those that woke the task, each with what it then read.
    fn wakes(&mut self, now_ms: u64, signal: impl Fn(i64) -> Signal) -> Vec<(usize, Vec<i64>)> {
        let mut wakes = Vec::new();
        for channel in 0..self.inboxes.len() {
            assert!(self.inboxes[channel].push(QueuedEvent::Signal(signal(channel as i64)), 0));
            if self.waker.is_woken() {
                wakes.push((channel, self.read(now_ms)));
            }
        }
        wakes
    }
}

#[test]
fn only_the_last_channel_wakes_a_task_and_only_for_the_end_of_a_window() {
    let mut task = WideTask::new(WatermarkDemand::of(&graph(64, 1000, 1000, 0), Duration::ZERO));
    assert_eq!(task.wakes(0, |_| Signal::Watermark(998)), []);
    assert_eq!(
        task.wakes(0, |channel| Signal::Watermark(999 + channel)),
        [(63, vec![999])]
    );
    assert_eq!(task.wakes(0, |_| Signal::Watermark(1500)), []);
    assert_eq!(task.read(0), [1500]);

    let rounds = Rounds { oldest: 5, newest: 5 };
    assert_eq!(task.wakes(0, |_| Signal::Rounds(rounds)), [(63, vec![])]);
    assert_eq!(task.gate.rounds(), rounds);

    let barrier = Barrier {
        checkpoint: CheckpointId(7),
        last_completed: CheckpointId(0),
    };
    assert_eq!(
        task.wakes(0, |_| Signal::Barrier(barrier)),
        [(0, vec![]), (63, vec![7])]
    );
}

/// The slowest channel is always the next to speak, so each watermark advances the least one.
#[test]
fn watermarks_wake_a_wide_task_four_times_in_their_interval_at_most() {
    let mut task = WideTask::new(WatermarkDemand::Continuous(Duration::from_millis(200)));
    assert_eq!(
        task.wakes(0, |channel| Signal::Watermark(100 + channel)),
        [(63, vec![100])]
    );
    assert_eq!(task.timeout, Some(Duration::from_millis(50)));
    assert_eq!(task.wakes(20, |channel| Signal::Watermark(200 + channel)), []);
    assert_eq!(task.read(50), [200]);
    assert!(task.read(100).is_empty());
    assert_eq!(task.timeout, None);
    assert_eq!(
        task.wakes(110, |channel| Signal::Watermark(300 + channel)),
        [(0, vec![201])]
    );
}

#[test]
fn an_input_that_resumes_with_old_rows_does_not_hold_back_the_watermark() {
    let (mut gate, i) = gate(2, NO_WATERMARK);
    assert_eq!(send(&mut gate, &i[0], Signal::Watermark(100)), "Again");
    assert_eq!(send(&mut gate, &i[1], Signal::Watermark(50)), "watermark 50");
    assert_eq!(send(&mut gate, &i[1], Signal::Idle), "watermark 100");
    assert_eq!(send(&mut gate, &i[1], Signal::Watermark(60)), "Again");
    assert_eq!(send(&mut gate, &i[0], Signal::Watermark(120)), "watermark 120");
    assert_eq!(send(&mut gate, &i[1], Signal::Watermark(130)), "Again");
    assert_eq!(send(&mut gate, &i[0], Signal::Watermark(150)), "watermark 130");
    // Alone among silent ones it keeps event time where it is.
    assert_eq!(send(&mut gate, &i[0], Signal::Idle), "Again");
    assert_eq!(send(&mut gate, &i[1], Signal::Idle), "Idle(150)");
    assert_eq!(send(&mut gate, &i[1], Signal::Watermark(140)), "watermark 150");
    assert_eq!(send(&mut gate, &i[1], Signal::Watermark(160)), "watermark 160");
}

#[test]
fn inputs_that_return_together_wait_for_each_other() {
    let (mut gate, i) = gate(2, NO_WATERMARK);
    assert_eq!(send(&mut gate, &i[0], Signal::Watermark(100)), "Again");
    assert_eq!(send(&mut gate, &i[1], Signal::Watermark(150)), "watermark 100");
    assert_eq!(send(&mut gate, &i[0], Signal::Idle), "watermark 150");
    assert_eq!(send(&mut gate, &i[1], Signal::Idle), "Idle(150)");
    assert_eq!(send(&mut gate, &i[1], Signal::Watermark(150)), "watermark 150");
    assert_eq!(send(&mut gate, &i[0], Signal::Watermark(100)), "Again");
    assert_eq!(send(&mut gate, &i[1], Signal::Watermark(300)), "Again");
    assert_eq!(send(&mut gate, &i[0], Signal::Watermark(250)), "watermark 250");
}

#[test]
fn the_least_watermark_counts_and_never_goes_back() {
    let (mut gate, i) = gate(2, 10);
    assert_eq!(send(&mut gate, &i[0], Signal::Watermark(50)), "Again");
    assert_eq!(send(&mut gate, &i[1], Signal::Watermark(5)), "Again");
    assert_eq!(send(&mut gate, &i[1], Signal::Watermark(20)), "watermark 20");
    assert_eq!(send(&mut gate, &i[1], Signal::Watermark(7)), "Again");
    assert_eq!(send(&mut gate, &i[1], Signal::End), "end, watermark 50");
    assert_eq!(
        send(&mut gate, &i[0], Signal::End),
        format!("end, watermark {END_WATERMARK}")
    );
}

#[test]
fn idle_inputs_are_ignored_until_they_are_active_again() {
    let (mut gate, i) = gate(3, NO_WATERMARK);
    assert_eq!(send(&mut gate, &i[0], Signal::Watermark(50)), "Again");
    assert_eq!(send(&mut gate, &i[1], Signal::Idle), "Again");
    assert_eq!(send(&mut gate, &i[2], Signal::Idle), "watermark 50");
    assert_eq!(send(&mut gate, &i[0], Signal::Idle), "Idle(50)");
    assert_eq!(send(&mut gate, &i[1], Signal::Watermark(30)), "watermark 50");
    assert_eq!(send(&mut gate, &i[1], Signal::End), "end, idle at 50");
    assert_eq!(send(&mut gate, &i[0], Signal::Watermark(60)), "watermark 60");
}

/// The end of one input does not advance another that is idle.
#[test]
fn an_input_that_ends_beside_an_idle_one_does_not_end_event_time() {
    let (mut gate, i) = gate(2, 10);
    assert_eq!(send(&mut gate, &i[0], Signal::Watermark(20)), "Again");
    assert_eq!(send(&mut gate, &i[1], Signal::Idle), "watermark 20");
    assert_eq!(send(&mut gate, &i[0], Signal::Watermark(END_WATERMARK)), "Again");
    assert_eq!(send(&mut gate, &i[0], Signal::End), "end, idle at 20");
    assert_eq!(send(&mut gate, &i[1], Signal::Watermark(50)), "watermark 50");
}

#[test]
fn a_finished_input_counts_once_the_others_are_idle() {
    let (mut gate, i) = gate(2, NO_WATERMARK);
    assert_eq!(send(&mut gate, &i[0], Signal::Watermark(20)), "Again");
    assert_eq!(send(&mut gate, &i[0], Signal::End), "end");
    assert_eq!(send(&mut gate, &i[1], Signal::Idle), "Idle(20)");
}

#[test]
fn the_furthest_input_counts_whichever_becomes_idle_last() {
    for last in 0..2 {
        let (mut gate, i) = gate(2, NO_WATERMARK);
        send(&mut gate, &i[0], Signal::Watermark(50));
        assert_eq!(send(&mut gate, &i[1], Signal::Watermark(100)), "watermark 50");
        send(&mut gate, &i[1 - last], Signal::Idle);
        assert_eq!(send(&mut gate, &i[last], Signal::Idle), "Idle(100)");
    }
}
