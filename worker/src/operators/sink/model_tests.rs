//! A keyed sink against a model of its table, in all orders of rows, barriers, completions, a full writer and restores.
//! The sink has memory for all changes, for one, or for none.

#![allow(clippy::unwrap_used)]

use super::*;
use crate::state::KeyedCapture;
use arrow::array::{ArrayRef, AsArray, Int64Array};
use arrow::datatypes::Int64Type;
use arrow::record_batch::RecordBatch;
use holdfast_common::loss::LossId;
use holdfast_dataflow::connector::PrepareJob;
use holdfast_dataflow::rows::RowKind;
use holdfast_dataflow::warnings::Warnings;
use holdfast_proto::snapshot::KeyGroupState;
use parking_lot::Mutex;
use proptest::prelude::*;
use std::collections::BTreeSet;
use std::time::Duration;

/// A key and its new value. No two changes have the same value.
type Change = (i64, i64);
const CHANGE_BYTES: usize = size_of::<Change>();

/// The database, and the writer's buffer before it.
#[derive(Default)]
struct Server {
    table: BTreeMap<i64, i64>,
    /// A full writer keeps its rows here, and a failure loses them.
    buffer: Vec<Change>,
    is_full: bool,
    /// All that the attempt's writer has got.
    received: Vec<Change>,
    /// The length of `received` at each end of the replay.
    replay_ends: Vec<usize>,
}

impl Server {
    fn flush(&mut self) {
        self.table.extend(self.buffer.drain(..));
    }
}

struct ModelWriter(Arc<Mutex<Server>>);

impl SinkWriter for ModelWriter {
    fn poll(&mut self, _: u64) -> Result<Readiness, ConnectorError> {
        let is_full = self.0.lock().is_full;
        Ok(if is_full {
            Readiness::Full
        } else {
            Readiness::Ready(None)
        })
    }

    fn write(&mut self, rows: &RecordBatch) -> Result<(), ConnectorError> {
        let column = |index: usize| rows.column(index).as_primitive::<Int64Type>().values().to_vec();
        let mut server = self.0.lock();
        for change in column(0).into_iter().zip(column(1)) {
            server.buffer.push(change);
            server.received.push(change);
        }
        if !server.is_full {
            server.flush();
        }
        Ok(())
    }

    fn write_changelog(&mut self, rows: &RecordBatch, _: &[RowKind]) -> Result<(), ConnectorError> {
        self.write(rows)
    }

    fn end_replay(&mut self) -> Result<(), ConnectorError> {
        let mut server = self.0.lock();
        let received = server.received.len();
        server.replay_ends.push(received);
        Ok(())
    }

    fn prepare(&mut self, _: CheckpointId) -> Result<PrepareJob, ConnectorError> {
        self.0.lock().flush();
        Ok(Box::new(|| Ok(Vec::new())))
    }
}

struct NoOutput;

impl Collector for NoOutput {
    fn emit(&mut self, _: RowBatch) -> Result<(), OperatorError> {
        unreachable!("a sink has no output")
    }

    fn watermark(&mut self, _: i64) -> Result<(), OperatorError> {
        unreachable!("a sink has no output")
    }
}

/// How an attempt begins.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Start {
    Restart(HoldPolicy),
    /// An update, whose backfill has key 0.
    Backfill(HoldPolicy),
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Event {
    /// The next change, of the keys 0 and 1 in turn.
    Row,
    /// The task hands one released batch to the writer.
    Drain,
    Barrier,
    /// The oldest pending checkpoint completes.
    CompleteOldest,
    /// The newest pending checkpoint completes, and the others have failed.
    CompleteNewest,
    ToggleFull,
    /// The attempt fails, and the next one restores the last checkpoint whose completion the sink has heard of.
    Restore(Start),
    /// The same, but the newest pending checkpoint has completed too.
    RestorePending(Start),
}

const STARTS: [Start; 4] = [
    Start::Restart(HoldPolicy::Always),
    Start::Restart(HoldPolicy::Never),
    Start::Backfill(HoldPolicy::Always),
    Start::Backfill(HoldPolicy::UntilConfirmed),
];

fn events() -> Vec<Event> {
    use Event::*;
    let mut events = vec![Row, Drain, Barrier, CompleteOldest, CompleteNewest, ToggleFull];
    events.extend(STARTS.map(Restore));
    events.extend(STARTS.map(RestorePending));
    events
}

#[derive(Clone, Default)]
struct ModelCheckpoint {
    id: u64,
    /// All changes before its barrier.
    changes: Vec<Change>,
    stored: Vec<KeyGroupState>,
}

struct Model {
    memory_bytes_max: usize,
    sink: SinkOperator,
    server: Arc<Mutex<Server>>,
    waiting_rows: Arc<AtomicU64>,
    /// All changes since the job began, without those of failed attempts.
    changes: Vec<Change>,
    complete: ModelCheckpoint,
    pending: Vec<ModelCheckpoint>,
    /// Whether the attempt is to write only what a complete checkpoint covers.
    must_hold: bool,
    policy: HoldPolicy,
    /// The attempt's backfill, which replaces the restored changes of its key.
    backfill: Option<Change>,
    /// The keys that a sink has written ahead of the last complete checkpoint. Its planner has proved that a replay repeats them.
    unheld_keys: BTreeSet<(i64, usize)>,
    next_number: i64,
}

fn batch(changes: &[Change]) -> RecordBatch {
    let column = |part: fn(&Change) -> i64| {
        Arc::new(Int64Array::from_iter_values(changes.iter().map(part))) as ArrayRef
    };
    RecordBatch::try_from_iter([("k", column(|change| change.0)), ("v", column(|change| change.1))]).unwrap()
}

fn new_sink(
    policy: HoldPolicy,
    server: &Arc<Mutex<Server>>,
    waiting_rows: &Arc<AtomicU64>,
    memory_bytes_max: usize,
) -> SinkOperator {
    let layout = HeldLayout {
        schema: batch(&[]).schema(),
        key: vec![0],
        groups: 2,
    };
    let reports = HoldReports {
        waiting_rows: waiting_rows.clone(),
        ..HoldReports::default()
    };
    let spiller = Spiller::with_memory(std::env::temp_dir(), memory_bytes_max);
    SinkOperator {
        holding: Some(Holding::new(
            policy,
            layout,
            Duration::from_secs(1),
            reports,
            spiller,
        )),
        replay: ReplayPhase::Ending,
        ..SinkOperator::new(Box::new(ModelWriter(server.clone())), false, Arc::default())
    }
}

impl Model {
    fn new(memory_bytes_max: usize) -> Self {
        let (server, waiting_rows) = (Arc::default(), Arc::default());
        Self {
            memory_bytes_max,
            sink: new_sink(HoldPolicy::Always, &server, &waiting_rows, memory_bytes_max),
            server,
            waiting_rows,
            changes: Vec::new(),
            complete: ModelCheckpoint::default(),
            pending: Vec::new(),
            must_hold: true,
            policy: HoldPolicy::Always,
            backfill: None,
            unheld_keys: BTreeSet::new(),
            next_number: 1,
        }
    }

    fn can(&self, event: Event) -> bool {
        match event {
            Event::Row => !self.sink.has_more(),
            Event::Drain => self.sink.has_more(),
            Event::CompleteOldest | Event::RestorePending(_) => !self.pending.is_empty(),
            Event::CompleteNewest => self.pending.len() > 1,
            Event::Barrier | Event::ToggleFull | Event::Restore(_) => true,
        }
    }

    fn apply(&mut self, event: Event) {
        match event {
            Event::Row => drop(self.row(self.changes.len() as i64 % 2)),
            Event::Drain => {
                assert!(
                    !self.server.lock().is_full,
                    "a full writer gets changes only for a barrier"
                );
                self.sink.drain(&mut NoOutput).unwrap();
            }
            Event::Barrier => self.barrier(),
            Event::CompleteOldest => self.complete(0),
            Event::CompleteNewest => self.complete(self.pending.len() - 1),
            Event::ToggleFull => {
                let mut server = self.server.lock();
                server.is_full = !server.is_full;
                server.flush();
            }
            Event::Restore(start) => self.restore(start),
            Event::RestorePending(start) => {
                self.complete = self.pending.pop().unwrap();
                self.restore(start);
            }
        }
        self.sink.poll(0).unwrap();
        self.check();
    }

    fn row(&mut self, key: i64) -> Change {
        let change = (key, self.next_number);
        self.next_number += 1;
        self.changes.push(change);
        if !self.must_hold {
            self.unheld_keys.insert((key, self.changes.len()));
        }
        self.sink
            .on_rows(0, batch(&[change]).into(), &mut NoOutput)
            .unwrap();
        change
    }

    fn barrier(&mut self) {
        self.sink.flush();
        while self.sink.has_more() {
            self.sink.drain(&mut NoOutput).unwrap();
            self.sink.poll(0).unwrap();
        }
        let id = self.next_number as u64;
        self.next_number += 1;
        let mut stored = Vec::new();
        if let Some(KeyedCapture::Chunks(write_chunks)) = self.sink.snapshot(CheckpointId(id)).unwrap().keyed
        {
            let mut keep = |chunk| {
                stored.push(chunk);
                Ok(())
            };
            write_chunks(&mut keep).unwrap();
        }
        let changes = self.changes.clone();
        self.pending.push(ModelCheckpoint { id, changes, stored });
    }

    fn complete(&mut self, index: usize) {
        self.complete = self.pending.drain(..=index).next_back().unwrap();
        if self.must_hold && self.policy == HoldPolicy::UntilConfirmed {
            self.must_hold = false;
            let later = self.changes.iter().zip(1..).skip(self.complete.changes.len());
            self.unheld_keys
                .extend(later.map(|((key, _), position)| (*key, position)));
        }
        self.sink
            .notify_checkpoint_complete(CheckpointId(self.complete.id));
    }

    fn restore(&mut self, start: Start) {
        let (Start::Restart(policy) | Start::Backfill(policy)) = start;
        let table = std::mem::take(&mut self.server.lock().table);
        self.server = Arc::new(Mutex::new(Server {
            table,
            ..Server::default()
        }));
        self.sink = new_sink(policy, &self.server, &self.waiting_rows, self.memory_bytes_max);
        let holding = self.sink.holding.as_mut().unwrap();
        if start == Start::Backfill(policy) {
            holding.expect_backfill();
        }
        holding
            .restore(self.complete.stored.iter().cloned().map(Ok))
            .unwrap();
        self.pending.clear();
        self.changes.clone_from(&self.complete.changes);
        self.policy = policy;
        self.must_hold = policy != HoldPolicy::Never;
        self.backfill = (start == Start::Backfill(policy)).then(|| self.row(0));
        let covered = self.complete.changes.len();
        let unheld = std::mem::take(&mut self.unheld_keys).into_iter();
        let replayed: BTreeSet<i64> = unheld
            .filter(|(_, position)| *position > covered)
            .map(|(key, _)| key)
            .collect();
        for key in replayed {
            self.row(key);
            self.unheld_keys.insert((key, self.changes.len()));
        }
    }

    fn check(&self) {
        let holding = self.sink.holding.as_ref().unwrap();
        // Inherited changes have their own limit, and an index of two keys.
        assert!(holding.memory_bytes() <= self.memory_bytes_max.saturating_mul(2).saturating_add(48));
        let server = self.server.lock();
        if self.must_hold {
            let is_covered = |change| self.complete.changes.contains(change);
            assert!(
                server.received.iter().all(is_covered),
                "a change precedes its checkpoint"
            );
        }
        if let Some((key, value)) = self.backfill {
            let is_replaced = |change: &Change| change.0 == key && change.1 < value;
            assert!(
                !server.received.iter().any(is_replaced),
                "the backfill replaces a change"
            );
        }
        for key in [0, 1] {
            let values = server.received.iter().filter(|change| change.0 == key);
            assert!(
                values.is_sorted_by(|a, b| a < b),
                "a key's changes are written once and in order"
            );
        }
    }

    /// After a last checkpoint, the table is the result of all changes.
    fn finish(mut self) {
        self.apply(Event::Barrier);
        self.complete(self.pending.len() - 1);
        self.apply(Event::Barrier);
        let server = self.server.lock();
        assert_eq!(server.table, self.changes.iter().copied().collect());
        assert_eq!(self.waiting_rows.load(Ordering::Relaxed), 0);
        assert!(self.pending.iter().all(|checkpoint| checkpoint.stored.is_empty()));
        let [replayed] = server.replay_ends[..] else {
            panic!("the replay has ended {} times", server.replay_ends.len());
        };
        let is_replayed = |change| server.received[..replayed].contains(&change);
        assert!(
            self.backfill.is_none_or(is_replayed),
            "the replay includes the backfill"
        );
    }
}

/// Runs the events, and returns those that can follow.
fn run(history: &[Event], memory_bytes_max: usize) -> Vec<Event> {
    let outcome = std::panic::catch_unwind(|| {
        let mut model = Model::new(memory_bytes_max);
        for event in history {
            if model.can(*event) {
                model.apply(*event);
            }
        }
        let next = events().into_iter().filter(|event| model.can(*event)).collect();
        model.finish();
        next
    });
    outcome.unwrap_or_else(|_| panic!("after {history:?} with {memory_bytes_max} bytes"))
}

/// Returns the number of orders.
fn run_all_orders(history: &mut Vec<Event>, depth: usize, memory_bytes_max: usize) -> usize {
    let next = run(history, memory_bytes_max);
    if depth == 0 {
        return 1;
    }
    let orders = next.into_iter().map(|event| {
        history.push(event);
        let orders = run_all_orders(history, depth - 1, memory_bytes_max);
        history.pop();
        orders
    });
    orders.sum()
}

#[test]
fn the_table_is_exact_after_every_order_of_five_events() {
    // Two changes wait for their checkpoint, so that the first event can already release or restore them.
    let orders = run_all_orders(&mut vec![Event::Row, Event::Row, Event::Barrier], 5, usize::MAX);
    assert!(orders > 7usize.pow(5), "{orders}");
}

#[test]
fn the_table_is_exact_after_every_order_of_three_events_with_spilled_changes() {
    for memory_bytes_max in [0, CHANGE_BYTES] {
        run_all_orders(
            &mut vec![Event::Row, Event::Row, Event::Barrier],
            3,
            memory_bytes_max,
        );
    }
}

proptest! {
    #[test]
    fn the_table_is_exact_after_long_histories(history in prop::collection::vec(
        prop_oneof![4 => prop::sample::select(events()[..6].to_vec()), 1 => prop::sample::select(events())],
        0..80,
    ), memory_bytes_max in prop::sample::select(vec![0, CHANGE_BYTES, usize::MAX])) {
        run(&history, memory_bytes_max);
    }
}

#[test]
fn changes_beyond_the_memory_wait_for_their_checkpoint_and_are_restored_in_their_order() {
    let mut model = Model::new(64 << 10);
    // Each key group has several chunks.
    let changes: Vec<Change> = (0..150_000).map(|number| (number * 7 % 1000, number)).collect();
    for part in changes.chunks(1000) {
        model.sink.on_rows(0, batch(part).into(), &mut NoOutput).unwrap();
    }
    model.barrier();
    assert_eq!(model.server.lock().received, []);
    model.complete = model.pending.pop().unwrap();
    assert!(
        model.complete.stored.len() > 2 && model.complete.stored.is_sorted_by_key(|chunk| chunk.key_group)
    );
    model.restore(Start::Restart(HoldPolicy::Always));
    model.barrier();
    assert!(model.server.lock().received == changes);
}

#[test]
fn a_held_change_without_the_value_of_a_new_column_is_a_loss_unless_the_backfill_replaces_it() {
    let mut model = Model::new(usize::MAX);
    for event in [Event::Row, Event::Barrier, Event::CompleteOldest] {
        model.apply(event);
    }
    let wider = |key: i64| {
        let column = || Arc::new(Int64Array::from(vec![key])) as ArrayRef;
        RecordBatch::try_from_iter([("k", column()), ("v", column()), ("added", column())]).unwrap()
    };
    let update = |backfilled_key: Option<i64>, accepted: Option<LossId>| -> Result<(), OperatorError> {
        let layout = HeldLayout {
            schema: wider(0).schema(),
            key: vec![0],
            groups: 2,
        };
        let reports = HoldReports {
            warnings: Arc::new(Warnings::accepting(accepted.into_iter().collect())),
            ..HoldReports::default()
        };
        let spiller = Spiller::new(std::env::temp_dir());
        let mut holding = Holding::new(
            HoldPolicy::Always,
            layout,
            Duration::from_secs(1),
            reports,
            spiller,
        );
        if backfilled_key.is_some() {
            holding.expect_backfill();
        }
        holding.restore(model.complete.stored.iter().cloned().map(Ok))?;
        if let Some(key) = backfilled_key {
            holding.pass(wider(key).into())?;
            holding.seal(CheckpointId(9))?;
        }
        Ok(())
    };
    update(Some(0), None).unwrap();
    for backfilled_key in [None, Some(1)] {
        let error = update(backfilled_key, None).unwrap_err().to_string();
        assert!(error.contains("NULL in the column 'added'"), "{error}");
        update(backfilled_key, LossId::named_in(&error)).unwrap();
    }
}
