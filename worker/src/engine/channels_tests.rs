//! One shuffle between several workers, with real outputs, connections and gates. A seed decides who runs, what is sent and how
//! much credit there is. A task that waits runs only after it was woken, so a lost wake-up is a deadlock.
#![allow(clippy::unwrap_used)]

use super::input::{InputChannel, InputGate, InputPoll};
use super::output::{ChannelTarget, OutEdge, OutputChannel, TaskOutput};
use super::partition::RowPartitioner;
use super::watermark_demand::WatermarkDemand;
use crate::exchange::{ConnectionChannel, DelayMeter, PeerConnection, RemoteOutput};
use crate::flow::cell::{TaskCell, TaskId};
use crate::flow::channel::{Credit, Grant};
use crate::flow::event::Barrier;
use crate::flow::inbox::Inbox;
use crate::flow::rounds::Rounds;
use crate::operators::{Collector, END_WATERMARK, NO_WATERMARK};
use crate::testing::fixtures::graph;
use crate::testing::generator::SeededRandom;
use arrow::array::{ArrayRef, AsArray, Int64Array};
use arrow::datatypes::Int64Type;
use arrow::record_batch::RecordBatch;
use holdfast_common::{AttemptId, CheckpointId, JobId, VertexId};
use holdfast_dataflow::resnapshot::SnapshotMarker;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, DuplexStream};
use tokio_util::sync::CancellationToken;

/// A task with a waker of its own.
pub(super) fn cell() -> Arc<TaskCell> {
    let id = TaskId {
        job: JobId(1),
        attempt: AttemptId(1),
        vertex: VertexId(1),
        subtask: 0,
    };
    Arc::new(TaskCell::new(id, 1, false, Arc::default(), 0))
}

fn run(test: impl Future<Output = ()>) {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder
        .enable_time()
        .start_paused(true)
        .build()
        .unwrap()
        .block_on(test);
}

/// Returns when the connections have nothing left to do, since the paused clock advances only then.
async fn deliver() {
    tokio::time::sleep(Duration::from_millis(1)).await;
}

fn connect(peer: usize, stream: DuplexStream) -> Arc<PeerConnection> {
    let connection = PeerConnection::new(
        peer.to_string(),
        Duration::from_secs(60),
        CancellationToken::new(),
    );
    let (reader, writer) = tokio::io::split(stream);
    let running = connection.clone();
    tokio::spawn(async move {
        running.run(reader, writer, &DelayMeter::default()).await;
    });
    connection
}

fn remote_target(connection: &Arc<PeerConnection>, id: u32, sender: &Arc<TaskCell>) -> ChannelTarget {
    let credit = Arc::new(Credit::new(sender.waker.clone()));
    let channel = ConnectionChannel::Out {
        credit: credit.clone(),
        task: sender.clone(),
    };
    connection.add(id, channel);
    ChannelTarget::Remote(RemoteOutput::new(connection.clone(), id, credit))
}

/// What a sender has sent before a row. The row carries it.
#[derive(Debug, Clone, Copy, Default)]
struct Stamp {
    rows: i64,
    sender: i64,
    checkpoint: i64,
    watermark_ms: i64,
    round: i64,
    markers: i64,
}

impl Stamp {
    fn batch(stamps: &[Self]) -> RecordBatch {
        let column = |field: fn(&Self) -> i64| -> ArrayRef {
            Arc::new(Int64Array::from_iter_values(stamps.iter().map(field)))
        };
        let columns = [
            ("rows", column(|stamp| stamp.rows)),
            ("sender", column(|stamp| stamp.sender)),
            ("checkpoint", column(|stamp| stamp.checkpoint)),
            ("watermark_ms", column(|stamp| stamp.watermark_ms)),
            ("round", column(|stamp| stamp.round)),
            ("markers", column(|stamp| stamp.markers)),
        ];
        RecordBatch::try_from_iter(columns).unwrap()
    }

    fn of(batch: &RecordBatch, row: usize) -> Self {
        let value = |column: usize| batch.column(column).as_primitive::<Int64Type>().value(row);
        Self {
            rows: value(0),
            sender: value(1),
            checkpoint: value(2),
            watermark_ms: value(3),
            round: value(4),
            markers: value(5),
        }
    }
}

#[derive(Debug, Clone)]
struct Shape {
    senders: usize,
    receivers: usize,
    workers: usize,
    window_bytes: usize,
    has_idleness: bool,
    demand: WatermarkDemand,
}

struct Sender {
    cell: Arc<TaskCell>,
    output: TaskOutput,
    sent: Stamp,
    /// Events that it has yet to emit. The last one is its end.
    events_left: u64,
    is_idle: bool,
    is_blocked: bool,
}

impl Sender {
    fn can_run(&self) -> bool {
        match self.is_blocked {
            true => self.cell.waker.is_woken(),
            false => self.events_left > 0,
        }
    }

    fn step(&mut self, shape: &Shape, random: &mut SeededRandom, now_ms: u64) {
        self.cell.waker.reset();
        if self.output.flush(now_ms).unwrap() && self.events_left > 0 {
            self.events_left -= 1;
            self.emit(shape, random);
        }
        self.is_blocked = !self.output.flush(now_ms).unwrap();
    }

    fn emit(&mut self, shape: &Shape, random: &mut SeededRandom) {
        let (output, sent) = (&mut self.output, &mut self.sent);
        let emitted = match random.below(12) {
            _ if self.events_left == 0 => output.watermark(END_WATERMARK).and_then(|()| output.end(false)),
            0 => {
                sent.checkpoint += 1;
                output.barrier(Barrier {
                    checkpoint: CheckpointId(sent.checkpoint as u64),
                    last_completed: CheckpointId(0),
                })
            }
            1 => {
                sent.round += 1;
                let round = sent.round as u64;
                output.rounds(Rounds {
                    oldest: round,
                    newest: round,
                })
            }
            2 => {
                sent.markers += 1;
                output.marker(SnapshotMarker::Begin)
            }
            3 if shape.has_idleness => {
                self.is_idle = true;
                output.idle()
            }
            choice if choice < 8 || self.is_idle => {
                self.is_idle = false;
                sent.watermark_ms = sent.watermark_ms.max(0) + random.below(8) as i64;
                output.watermark(sent.watermark_ms)
            }
            _ => {
                let first = sent.rows;
                sent.rows += 1 + random.below(12) as i64;
                let stamps: Vec<Stamp> = (first..sent.rows).map(|rows| Stamp { rows, ..*sent }).collect();
                output.emit(Stamp::batch(&stamps).into())
            }
        };
        emitted.unwrap();
    }
}

struct Receiver {
    cell: Arc<TaskCell>,
    gate: InputGate,
    is_waiting: bool,
    watermark_ms: i64,
    /// The last checkpoint that it has captured, and the number of those that it has captured or given up.
    captured: i64,
    checkpoints: i64,
    markers: i64,
    rows: i64,
    /// By sender.
    last_rows: BTreeMap<i64, Stamp>,
}

impl Receiver {
    fn can_run(&self) -> bool {
        !self.is_waiting || self.cell.waker.is_woken()
    }

    /// Polls once, and returns whether that brought anything that the task should have been woken for.
    fn step(&mut self, shape: &Shape) -> bool {
        self.cell.waker.reset();
        let oldest_round = self.gate.rounds().oldest;
        let polled = self.gate.poll(0).unwrap();
        self.is_waiting = matches!(polled, InputPoll::Empty(_));
        self.take(shape, polled) || self.gate.rounds().oldest > oldest_round
    }

    fn take(&mut self, shape: &Shape, polled: InputPoll) -> bool {
        match polled {
            InputPoll::Rows {
                rows,
                channel,
                charge,
                ..
            } => {
                (0..rows.len()).for_each(|row| self.check_row(shape, Stamp::of(&rows.batch, row)));
                self.gate.release(channel, charge);
            }
            InputPoll::Watermark(at_ms) => {
                let before_ms = std::mem::replace(&mut self.watermark_ms, at_ms);
                assert!(at_ms >= before_ms);
                return at_ms >= shape.demand.next_due_ms(before_ms);
            }
            InputPoll::Idle(at_ms) => self.watermark_ms = at_ms,
            InputPoll::Marker(_) => self.markers += 1,
            InputPoll::Aligned(outcome) => {
                assert_eq!(outcome.declined, None);
                if let Some(checkpoint) = outcome.capture {
                    self.captured = checkpoint.0 as i64;
                    self.checkpoints += 1;
                    let is_before = |row: &Stamp| row.checkpoint < self.captured;
                    assert!(self.last_rows.values().all(is_before), "a row overtook a barrier");
                }
                let following = self.gate.after_end();
                self.take(shape, following);
            }
            InputPoll::Again | InputPoll::Empty(_) => return false,
        }
        true
    }

    fn check_row(&mut self, shape: &Shape, row: Stamp) {
        self.rows += 1;
        let before = self.last_rows.insert(row.sender, row);
        assert!(
            before.is_none_or(|before| before.rows < row.rows),
            "rows changed their order"
        );
        assert!(row.checkpoint >= self.captured, "a barrier overtook {row:?}");
        let rounds = self.gate.rounds();
        assert!(
            (rounds.oldest..=rounds.newest).contains(&(row.round as u64)),
            "{row:?} in {rounds:?}"
        );
        assert!(row.markers <= self.markers, "{row:?} overtook a marker");
        assert!(
            shape.has_idleness || self.watermark_ms <= row.watermark_ms,
            "a watermark overtook {row:?}"
        );
        if shape.senders == 1 {
            assert_eq!(row.markers, self.markers, "a marker overtook {row:?}");
            let due_ms = shape.demand.next_due_ms(self.watermark_ms);
            assert!(
                row.watermark_ms < due_ms,
                "{row:?} overtook a watermark that makes it late"
            );
        }
    }

    /// As the leader's mail does, which also wakes the task.
    fn abort_alignment(&mut self) {
        if let Some(checkpoint) = self.gate.aligner().aligning() {
            self.gate.aligner().on_abort(checkpoint);
            self.checkpoints += 1;
            self.is_waiting = false;
        }
    }
}

/// Subtask `i` runs on worker `i % workers`.
fn build(shape: &Shape, random: &mut SeededRandom) -> (Vec<Sender>, Vec<Receiver>) {
    let receiving: Vec<_> = (0..shape.receivers).map(|_| cell()).collect();
    let mut inputs: Vec<Vec<InputChannel>> = receiving.iter().map(|_| Vec::new()).collect();
    let mut connections = BTreeMap::new();
    let mut senders = Vec::new();
    for from in 0..shape.senders {
        let sender = cell();
        let mut outlets = Vec::new();
        for (to, receiver) in receiving.iter().enumerate() {
            let (here, there) = (from % shape.workers, to % shape.workers);
            let (inbox, target) = if here == there {
                let credit = Arc::new(Credit::new(sender.waker.clone()));
                let inbox = Arc::new(Inbox::new(receiver.queues.clone(), credit.clone()));
                (inbox.clone(), ChannelTarget::Local(inbox, credit))
            } else {
                let (outbound, inbound) = &*connections.entry((here, there)).or_insert_with(|| {
                    let (near, far) = tokio::io::duplex(1 << 16);
                    (connect(there, near), connect(here, far))
                });
                let id = (from * shape.receivers + to) as u32;
                let inbox = Arc::new(Inbox::new(receiver.queues.clone(), inbound.credit_return(id)));
                let channel = ConnectionChannel::In {
                    inbox: inbox.clone(),
                    task: receiver.clone(),
                };
                inbound.add(id, channel);
                (inbox, remote_target(outbound, id, &sender))
            };
            inputs[to].push(InputChannel::new(inbox, Stamp::batch(&[]).schema()));
            outlets.push(OutputChannel::new(target, shape.window_bytes));
        }
        let partitioner = RowPartitioner::hash(vec![0], 128, shape.receivers, shape.window_bytes);
        let edge = OutEdge::new(partitioner, outlets, None);
        let mut output = TaskOutput::new(vec![edge], sender.clone(), random.below(20), shape.demand.clone());
        output.set_marker_edges(vec![0]);
        senders.push(Sender {
            cell: sender,
            output,
            sent: Stamp {
                sender: from as i64,
                watermark_ms: NO_WATERMARK,
                ..Stamp::default()
            },
            events_left: 1 + random.below(60),
            is_idle: false,
            is_blocked: false,
        });
    }
    let receivers = receiving
        .into_iter()
        .zip(inputs)
        .map(|(cell, channels)| Receiver {
            gate: InputGate::new(
                cell.queues.clone(),
                channels,
                CheckpointId(0),
                NO_WATERMARK,
                shape.demand.clone(),
            ),
            cell,
            is_waiting: false,
            watermark_ms: NO_WATERMARK,
            captured: 0,
            checkpoints: 0,
            markers: 0,
            rows: 0,
            last_rows: BTreeMap::new(),
        });
    (senders, receivers.collect())
}

async fn shuffle(shape: &Shape, seed: u64) {
    let mut random = SeededRandom(seed);
    let (mut senders, mut receivers) = build(shape, &mut random);
    let can_run = |senders: &[Sender], receivers: &[Receiver]| {
        senders.iter().any(Sender::can_run) || receivers.iter().any(Receiver::can_run)
    };
    for now_ms in 0_u64.. {
        if !can_run(&senders, &receivers) {
            deliver().await;
            if !can_run(&senders, &receivers) {
                break;
            }
        }
        let sender = &mut senders[random.below(shape.senders as u64) as usize];
        let receiver = &mut receivers[random.below(shape.receivers as u64) as usize];
        match random.below(100) {
            0..5 => deliver().await,
            5 if seed.is_multiple_of(2) => receiver.abort_alignment(),
            6 => {
                let grant = Grant {
                    rows: [1, 2, 9, u32::MAX][random.below(4) as usize],
                    backpressure: std::num::NonZeroU8::new(u8::from(random.below(2) == 0)),
                };
                receiver.gate.grant(std::iter::repeat(grant));
            }
            7..12 if !receiver.can_run() => loop {
                assert!(!receiver.step(shape), "the receiver was not woken");
                if receiver.is_waiting {
                    break;
                }
            },
            12..30 if sender.can_run() => sender.step(shape, &mut random, now_ms),
            30.. if receiver.can_run() => {
                receiver.step(shape);
            }
            _ => {}
        }
    }
    let sent: Vec<Stamp> = senders.iter().map(|sender| sender.sent).collect();
    for receiver in &mut receivers {
        assert!(receiver.cell.receive().is_empty(), "a connection was lost");
        assert!(receiver.gate.aligner().all_ended(), "deadlock");
        assert_eq!(receiver.watermark_ms, END_WATERMARK);
        assert_eq!(
            Some(receiver.checkpoints),
            sent.iter().map(|sent| sent.checkpoint).max()
        );
        assert_eq!(
            receiver.markers,
            sent.iter().map(|sent| sent.markers).sum::<i64>()
        );
    }
    let received: i64 = receivers.iter().map(|receiver| receiver.rows).sum();
    assert_eq!(received, sent.iter().map(|sent| sent.rows).sum::<i64>());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]
    #[test]
    fn signals_and_rows_keep_their_order_and_nothing_deadlocks_under_any_credit(
        seed: u64,
        senders in 1_usize..6,
        receivers in 1_usize..9,
        workers in 1_usize..4,
        window_bytes in prop::sample::select(vec![1_usize, 2000, 6000, 1 << 20]),
        has_idleness: bool,
        has_windows: bool,
    ) {
        let demand = match has_windows {
            true => WatermarkDemand::of(&graph(1, 10, 10, 0), Duration::ZERO),
            false => WatermarkDemand::Continuous(Duration::ZERO),
        };
        let shape = Shape { senders, receivers, workers, window_bytes, has_idleness, demand };
        run(shuffle(&shape, seed));
    }
}

/// The bytes that a watermark takes to each of two workers, which run 32 receivers in turn.
async fn watermark_bytes() -> Vec<usize> {
    let sender = cell();
    let (connections, streams): (Vec<_>, Vec<_>) = (0..2)
        .map(|peer| {
            let (near, far) = tokio::io::duplex(1 << 16);
            (connect(peer, near), far)
        })
        .unzip();
    let outlets = (0..32_u32)
        .map(|id| OutputChannel::new(remote_target(&connections[id as usize % 2], id, &sender), 1))
        .collect();
    let edge = OutEdge::new(RowPartitioner::round_robin(32, 0), outlets, None);
    let mut output = TaskOutput::new(vec![edge], sender, 0, WatermarkDemand::Continuous(Duration::ZERO));
    output.watermark(5).unwrap();
    deliver().await;
    let mut bytes = Vec::new();
    for mut stream in streams {
        bytes.push(stream.read(&mut [0; 4096]).await.unwrap());
    }
    bytes
}

#[test]
fn a_signal_takes_one_frame_for_each_worker() {
    // The announcement of packets, and a packet with one frame.
    run(async { assert_eq!(watermark_bytes().await, [21 + 13; 2]) });
}
