//! The loop, with the test as its server. An item is a row's ordinal, and its key is its parity.
#![allow(clippy::unwrap_used)]

use super::pipeline::{ItemOutcome, PipelinedTable, settle};
use super::*;
use crate::testing::sink_context;
use arrow::array::{ArrayRef, NullArray};
use holdfast_common::backoff::Backoff;
use holdfast_dataflow::connector::{PrepareJob, Readiness};
use holdfast_dataflow::rejection::{RecordOrigin, Rejected, RejectionPolicy, Rejections};
use holdfast_dataflow::write_lease::WriteLease;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use tokio::sync::oneshot;

const TIMEOUT: Duration = Duration::from_secs(60);
/// A reply has a character for each item: `.` written, `~` retriable, `x` bad row, `T` bad table.
/// After `>` the flusher reads ahead.
type Reply = oneshot::Sender<&'static str>;

struct TestTable(Sender<(Vec<u64>, Reply)>);

impl std::fmt::Display for TestTable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("t")
    }
}

impl AsyncTable for TestTable {
    type Buffer = Vec<u64>;
    const TASK_ENDED: &str = "ended";

    async fn check(&self) -> CheckResult {
        Ok(Vec::new())
    }

    fn changelog(&self) -> Changelog {
        Changelog::Upsert
    }

    fn own_key(&self) -> Option<Vec<usize>> {
        None
    }

    fn needs_confirmed_lease(&self) -> bool {
        true
    }

    fn flush_policy(&self) -> FlushPolicy {
        FlushPolicy {
            rows: 2,
            interval: Some(Duration::from_secs(1)),
            rows_max: 4,
            bytes_max: usize::MAX,
            flushes_max: 1,
        }
    }

    fn buffer(&self) -> Vec<u64> {
        Vec::new()
    }

    fn fill(buffer: &Vec<u64>) -> BufferFill {
        BufferFill {
            rows: buffer.len(),
            bytes: 8 * buffer.len(),
        }
    }

    fn encode(
        &self,
        buffer: &mut Vec<u64>,
        rows: &RecordBatch,
        _: &[RowKind],
        ordinal: u64,
        _: &SinkContext,
    ) -> Result<(), ConnectorError> {
        buffer.extend((ordinal..).take(rows.num_rows()));
        Ok(())
    }

    async fn run(
        &self,
        context: &SinkContext,
        queue: &mut FlushQueue<Vec<u64>>,
    ) -> Result<(), ConnectorError> {
        queue.serve(TestFlusher(self, context, VecDeque::new())).await
    }
}

impl PipelinedTable for TestTable {
    type Item = u64;
    const SERVER: &str = "the server";

    fn retries(&self) -> SinkRetries {
        SinkRetries {
            backoff: Backoff::from_millis(0, 0),
            retries_max: 1,
            option: "retries",
            action: "a request",
            warning: "retried",
        }
    }

    fn key<'a>(&self, item: &'a u64) -> Option<&'a [u8]> {
        Some(if item % 2 == 1 { b"1" } else { b"0" })
    }

    fn bad_row(&self, item: &u64, reason: &str, _: &SinkContext) -> Option<Rejected> {
        Some(Rejected {
            reason: reason.to_owned(),
            origin: RecordOrigin::Row(*item),
            key: None,
            value: None,
        })
    }
}

struct TestFlusher<'a>(&'a TestTable, &'a SinkContext, VecDeque<u64>);

impl Flusher<Vec<u64>> for TestFlusher<'_> {
    fn accept(&mut self, buffer: Vec<u64>) {
        self.2.extend(buffer);
    }

    fn is_idle(&self) -> bool {
        self.2.is_empty()
    }

    async fn write(
        &mut self,
        rows_max: usize,
        queue: &mut FlushQueue<Vec<u64>>,
    ) -> Result<WriteReport, ConnectorError> {
        let Self(table, context, pending) = self;
        queue.pass_barriers(pending[0]);
        let (reply, replied) = oneshot::channel();
        let items = pending.iter().copied().take(rows_max).collect();
        table.0.send((items, reply)).unwrap();
        let reply = replied.await.unwrap();
        if reply == ">" {
            let deadline = tokio::time::Instant::now() + TIMEOUT;
            pending.extend(queue.read_ahead(deadline).await.unwrap());
            return Ok(WriteObstacle::Handled.into());
        }
        let outcome = |mark| match mark {
            '.' => ItemOutcome::Written,
            '~' => ItemOutcome::Retriable("busy".to_owned()),
            'x' => ItemOutcome::BadRow("bad".to_owned()),
            _ => ItemOutcome::BadTable("closed".to_owned()),
        };
        settle(
            *table,
            context,
            pending,
            reply.chars().map(outcome).collect(),
            |_| {},
        )
    }

    fn disconnect(&mut self) {}
}

struct TestSink {
    writer: Box<dyn SinkWriter>,
    context: SinkContext,
    requests: Receiver<(Vec<u64>, Reply)>,
}

impl TestSink {
    fn new(policy: RejectionPolicy) -> Self {
        Self::with_lease(policy, WriteLease::default())
    }

    fn with_lease(policy: RejectionPolicy, lease: WriteLease) -> Self {
        let (server, requests) = channel();
        let mut context = sink_context();
        context.lease = lease;
        context.rejections = Arc::new(Rejections::new(policy));
        Self {
            writer: sink(TestTable(server)).writer(context.clone()).unwrap(),
            context,
            requests,
        }
    }

    fn write(&mut self, rows: usize) -> &mut dyn SinkWriter {
        let column: ArrayRef = Arc::new(NullArray::new(rows));
        let rows = RecordBatch::try_from_iter([("c", column)]).unwrap();
        self.writer.write(&rows).unwrap();
        &mut *self.writer
    }

    fn barrier_after(&mut self, rows: usize) -> PrepareJob {
        self.write(rows).prepare(CheckpointId(1)).unwrap()
    }

    fn expect(&self, items: &[u64]) -> Reply {
        let (sent, reply) = self.requests.recv_timeout(TIMEOUT).unwrap();
        assert_eq!(sent, items);
        reply
    }

    fn answer(&self, items: &[u64], reply: &'static str) {
        self.expect(items).send(reply).unwrap();
    }
}

#[test]
fn a_flush_waits_for_its_interval_and_the_next_grows_until_it_is_full() {
    let mut sink = TestSink::new(RejectionPolicy::default());
    let ready = |ms: Option<u64>| Ok(Readiness::Ready(ms.map(Duration::from_millis)));
    assert_eq!(sink.write(1).poll(5_000), ready(Some(1_000)));
    assert_eq!(sink.writer.poll(6_000), ready(None));
    assert_eq!(sink.write(3).poll(9_000), ready(None));
    assert_eq!(sink.write(1).poll(9_000), Ok(Readiness::Full));
    let barrier = sink.barrier_after(0);
    sink.answer(&[0], ".");
    sink.answer(&[1, 2, 3, 4], "....");
    barrier().unwrap();
    assert_eq!(sink.write(2).poll(9_000), ready(None));
    sink.answer(&[5, 6], "..");
}

#[test]
fn retries_keep_the_order_of_a_key_and_end_without_progress() {
    let mut sink = TestSink::new(RejectionPolicy::default());
    let barriers = [sink.barrier_after(4), sink.barrier_after(1)];
    sink.answer(&[0, 1, 2, 3], "~...");
    sink.answer(&[0, 2], ".~");
    sink.answer(&[2], "~");
    let message = "t: a request failed after 1 retries: busy; check the server, or raise 'retries'";
    let failure = ConnectorError::io(message.to_owned());
    for barrier in barriers {
        assert_eq!(barrier(), Err(failure.clone()));
    }
    assert_eq!(sink.writer.poll(0), Err(failure));
    assert_eq!(sink.context.warnings.list()[0].count, 2);
}

#[test]
fn a_bad_row_is_dead_lettered_and_a_bad_table_blocks_until_it_is_fixed() {
    let mut sink = TestSink::new(RejectionPolicy {
        dead_letters: true,
        blocks_sink: true,
    });
    let barrier = sink.barrier_after(2);
    sink.answer(&[0, 1], "xT");
    let reply = sink.expect(&[1]);
    let rejections = &sink.context.rejections;
    let reason = "t: the server does not accept writes: closed".to_owned();
    assert_eq!(rejections.blocked_on(), Some((RecordOrigin::Table, reason)));
    reply.send(".").unwrap();
    barrier().unwrap();
    assert_eq!(rejections.blocked_on(), None);
    assert_eq!(rejections.take_dead_letters(2)[0].origin, RecordOrigin::Row(0));
}

#[test]
fn after_reading_ahead_a_barrier_waits_for_its_own_rows_only() {
    let mut sink = TestSink::new(RejectionPolicy::default());
    let first = sink.barrier_after(1);
    let second = sink.barrier_after(1);
    sink.answer(&[0], ">");
    sink.answer(&[0, 1], ".~");
    sink.answer(&[1], "x");
    first().unwrap();
    assert_eq!(second(), Err(ConnectorError::data("bad".to_owned())));
}

#[test]
fn a_slow_write_shrinks_the_buffer_and_is_followed_by_a_probe() {
    let mut sink = TestSink::new(RejectionPolicy::default());
    sink.writer.debloat(Duration::from_nanos(1));
    let barrier = sink.barrier_after(2);
    sink.answer(&[0, 1], "..");
    barrier().unwrap();
    sink.write(3).poll(0).unwrap();
    assert_eq!(sink.write(1).poll(0), Ok(Readiness::Full));
    sink.answer(&[2], ".");
    sink.answer(&[3, 4], "..");
}

#[test]
fn a_task_that_panics_fails_the_checkpoint() {
    let mut sink = TestSink::new(RejectionPolicy::default());
    let barrier = sink.barrier_after(1);
    drop(sink.expect(&[0]));
    assert_eq!(barrier(), Err(ConnectorError::io("t: ended".to_owned())));
}

#[test]
fn a_buffer_counts_as_memory_until_the_server_has_acknowledged_it() {
    let mut sink = TestSink::new(RejectionPolicy::default());
    let barrier = sink.barrier_after(2);
    let reply = sink.expect(&[0, 1]);
    assert_eq!(sink.writer.memory_bytes(), 16);
    reply.send("..").unwrap();
    barrier().unwrap();
    assert_eq!(sink.writer.memory_bytes(), 0);
}

#[test]
fn nothing_is_sent_or_repeated_while_the_lease_is_suspended() {
    nothing_is_sent_unless(WriteLease::new);
}

#[test]
fn no_key_is_overwritten_while_the_lease_is_not_confirmed() {
    nothing_is_sent_unless(|check| WriteLease::default().confirmed_by(check));
}

fn nothing_is_sent_unless(lease_with: impl Fn(Box<dyn Fn() -> bool + Send + Sync>) -> WriteLease) {
    let is_valid = Arc::new(AtomicBool::new(true));
    let (refused, refusals) = channel();
    let shared = is_valid.clone();
    let lease = lease_with(Box::new(move || {
        shared.load(Ordering::SeqCst) || refused.send(()).is_err()
    }));
    let mut sink = TestSink::with_lease(RejectionPolicy::default(), lease);
    let barrier = sink.barrier_after(2);
    let reply = sink.expect(&[0, 1]);
    is_valid.store(false, Ordering::SeqCst);
    reply.send(".~").unwrap();
    for _ in 0..3 {
        refusals.recv_timeout(TIMEOUT).unwrap();
    }
    assert!(sink.requests.try_recv().is_err());
    is_valid.store(true, Ordering::SeqCst);
    sink.answer(&[1], ".");
    barrier().unwrap();
}
