//! A table against a plain map, through checkpoints, aborts, rollbacks and lazy restores.
#![allow(clippy::unwrap_used)]

mod bundled;
mod chunked;
mod row_log;
mod standby;

use crate::engine::{WrittenKeyed, write_table};
use crate::keys::canonical::KeyBatch;
use crate::state::bytes::{StateReader, StateWriter};
use crate::state::retained::{RetainedState, StateOwner};
use crate::state::row_log::{GroupRows, RowRef, StateRow};
use crate::state::table::{ReadRow, SmallBytes, StateTable, StateValue};
use crate::state::values::changes::{ChangeWriter, Incremental};
use crate::state::values::logged::LoggedTree;
use crate::state::{KeyedCapture, KeyedState, RestoredState, StateBackend, StateError, StoredTable};
use crate::testing::objects::InMemoryObjects;
use crate::testing::spill::InMemoryStoreFactory;
use holdfast_common::CheckpointId;
use holdfast_common::config::Configuration;
use holdfast_proto::snapshot::KeyedObject;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

const GROUPS: u32 = 16;

/// It is empty without `bytes`, which may be in the row log.
#[derive(Debug, Clone, Default)]
struct Value {
    bytes: Vec<u8>,
    due_ms: Option<i64>,
    outlives_ttl: bool,
    rows: LoggedTree<SmallBytes>,
    is_loggable: bool,
    logged: Option<RowRef>,
}

impl PartialEq for Value {
    fn eq(&self, other: &Self) -> bool {
        (&self.bytes, self.due_ms, self.outlives_ttl) == (&other.bytes, other.due_ms, other.outlives_ttl)
            && self.rows.iter().eq(other.rows.iter())
    }
}

impl Value {
    fn encode_fields(&self, out: &mut StateWriter) {
        out.bytes(&self.bytes);
        out.time(self.due_ms);
        out.u8(u8::from(self.outlives_ttl) | u8::from(self.logged.is_some()) << 1);
        out.out.extend(self.logged.iter().flat_map(|row| row.to_bytes()));
    }

    fn decode_fields(&mut self, from: &mut StateReader<'_>) -> Result<(), StateError> {
        self.bytes = from.bytes()?.to_vec();
        self.due_ms = from.time()?;
        let bits = from.u8()?;
        self.outlives_ttl = bits & 1 != 0;
        let reference = from.take(usize::from(bits >> 1) * RowRef::BYTES)?;
        self.logged = reference.first_chunk().map(RowRef::from_bytes);
        Ok(())
    }
}

impl Incremental for Value {
    fn encode_changes(&mut self, out: &mut ChangeWriter) {
        self.encode_fields(out);
        self.rows.encode_changes(out);
    }

    fn apply_changes(&mut self, from: &mut StateReader<'_>) -> Result<(), StateError> {
        self.decode_fields(from)?;
        self.rows.apply_changes(from)
    }
}

impl StateValue for Value {
    const LOGS_ROWS: bool = true;

    fn log_rows(&mut self, log: &mut GroupRows<'_>) {
        if self.is_loggable
            && let StateRow::Logged(row) = log.keep(StateRow::Inline(&self.bytes))
        {
            (self.bytes, self.logged) = (Vec::new(), Some(row));
        }
    }

    fn visit_logged(&self, visit: &mut dyn FnMut(RowRef)) {
        self.logged.into_iter().for_each(visit);
    }

    fn inline_rows(&mut self, read: ReadRow<'_>) -> Result<(), StateError> {
        if let Some(row) = self.logged.take() {
            self.bytes = read(row)?;
        }
        Ok(())
    }

    fn is_empty(&self) -> bool {
        self.bytes.is_empty() && self.logged.is_none()
    }

    fn heap_bytes(&self) -> usize {
        self.bytes.len() + self.rows.heap_bytes()
    }

    fn due_ms(&self) -> Option<i64> {
        self.due_ms
    }

    fn outlives_ttl(&self) -> bool {
        self.outlives_ttl
    }

    fn encode(&self, out: &mut StateWriter) {
        self.encode_fields(out);
        if !self.rows.is_empty() {
            self.rows.encode(out);
        }
    }

    fn decode(from: &mut StateReader<'_>) -> Result<Self, StateError> {
        let mut value = Self::default();
        value.decode_fields(from)?;
        if from.remaining() > 0 {
            value.rows = LoggedTree::decode(from)?;
        }
        Ok(value)
    }

    fn incremental(&mut self) -> Option<&mut dyn Incremental> {
        Some(self)
    }
}

/// Each key's value with the time of its last change, and the table's clock.
#[derive(Clone, Default)]
struct Model {
    values: BTreeMap<u32, (Value, i64)>,
    clock_ms: i64,
}

/// One subtask through its attempts, beside what it must hold.
struct Subject {
    table: StateTable<Value>,
    backend: StateBackend,
    ttl_ms: Option<i64>,
    /// Whether values outlive the TTL, from the next attempt on.
    may_outlive: bool,
    /// Whether the values that [`Self::update`] sets may go to the row log.
    logs_rows: bool,
    objects: Arc<InMemoryObjects>,
    now_ms: u64,
    checkpoints: u64,
    model: Model,
    completed: Option<(CheckpointId, WrittenKeyed, Model)>,
}

/// What becomes of a checkpoint, and whether the task is notified.
#[derive(Debug, Clone, Copy)]
struct Outcome {
    completes: bool,
    is_notified: bool,
}

const COMPLETE: Outcome = Outcome {
    completes: true,
    is_notified: true,
};

fn batch(keys: &[u32]) -> KeyBatch {
    let mut batch = KeyBatch::default();
    keys.iter().for_each(|key| batch.push(&key.to_le_bytes()));
    batch
}

impl Subject {
    fn new(spill_memory: Option<usize>, ttl_ms: Option<i64>) -> Self {
        let backend = StateBackend {
            spill_stores: spill_memory.map(|bytes| Arc::new(InMemoryStoreFactory(bytes)) as _),
            retained: Some(Arc::default()),
            owner: StateOwner {
                groups: 0..GROUPS,
                ..StateOwner::default()
            },
            chunk_sizes: super::ChunkSizes::WHOLE,
            ..StateBackend::of(&Configuration::new(), GROUPS).unwrap()
        };
        let mut table = StateTable::new("values", &backend, ttl_ms).unwrap();
        table.encoded.tick(0);
        Self {
            table,
            backend,
            ttl_ms,
            may_outlive: false,
            logs_rows: false,
            objects: Arc::default(),
            now_ms: 0,
            checkpoints: 0,
            model: Model::default(),
            completed: None,
        }
    }

    fn expected(&self, key: u32) -> Value {
        let is_live = |changed_ms: i64| {
            self.ttl_ms
                .is_none_or(|ttl_ms| changed_ms > self.model.clock_ms - ttl_ms)
        };
        let found = self
            .model
            .values
            .get(&key)
            .filter(|(value, changed_ms)| value.outlives_ttl || is_live(*changed_ms));
        found.map(|(value, _)| value.clone()).unwrap_or_default()
    }

    /// Checks each key's value, and sets it to `value` if there is one.
    fn update(&mut self, keys: &[u32], value: Option<&Value>) {
        for (key, slot) in keys.iter().zip(self.table.load(&batch(keys)).unwrap()) {
            let expected = self.expected(*key);
            assert_eq!(*self.table.get_inlined(slot).unwrap(), expected, "key {key}");
            if let Some(value) = value {
                self.table.take(slot);
                *self.table.get_mut(slot) = Value {
                    is_loggable: self.logs_rows,
                    ..value.clone()
                };
                self.model
                    .values
                    .insert(*key, (value.clone(), self.model.clock_ms));
            }
        }
        self.table.end_batch().unwrap();
    }

    /// Deletes the values that are due, which must be exactly those that the model has.
    fn fire(&mut self, time_ms: i64) {
        let is_due = |key: &u32| self.expected(*key).due_ms.is_some_and(|due_ms| due_ms <= time_ms);
        let expected: Vec<u32> = self.model.values.keys().copied().filter(is_due).collect();
        let mut fired = Vec::new();
        while self.table.is_due(time_ms) {
            for slot in self.table.load_due(time_ms).unwrap() {
                if !self.table.take(slot).is_empty() {
                    fired.push(u32::from_le_bytes(self.table.key(slot).try_into().unwrap()));
                }
            }
            self.table.end_batch().unwrap();
        }
        fired.sort_unstable();
        assert_eq!(fired, expected);
        self.model.values.retain(|key, _| !expected.contains(key));
    }

    fn wait(&mut self, millis: u64) {
        self.now_ms += millis;
        self.model.clock_ms += self.ttl_ms.map_or(0, |_| millis as i64);
        self.table.maintain(self.now_ms).unwrap();
    }

    /// `meanwhile` runs between the barrier and the writing.
    fn checkpoint(&mut self, inline_bytes_max: usize, outcome: Outcome, meanwhile: impl FnOnce(&mut Self)) {
        self.checkpoints += 1;
        let (id, model) = (CheckpointId(self.checkpoints), self.model.clone());
        self.backend.checkpoints.on_capture(id);
        let KeyedCapture::Table(capture) = self.table.capture().unwrap() else {
            panic!("a table captures itself");
        };
        meanwhile(self);
        let written = write_table(*capture, inline_bytes_max, &mut self.objects).unwrap();
        if outcome.completes {
            self.completed = Some((id, written, model));
        }
        let paths = self
            .runs()
            .iter()
            .map(|run| run.object.as_ref().unwrap().path.as_str());
        self.objects.retain(&paths.collect()).unwrap();
        match outcome {
            Outcome {
                is_notified: false, ..
            } => {}
            Outcome { completes: true, .. } => self.backend.checkpoints.on_complete(id),
            Outcome { completes: false, .. } => self.backend.checkpoints.on_abort(id),
        }
    }

    fn runs(&self) -> &[KeyedObject] {
        match &self.completed {
            Some((_, WrittenKeyed::Runs(runs, _), _)) => runs,
            _ => &[],
        }
    }

    /// Starts another attempt, on the same worker or on another one.
    fn restart(&mut self, is_same_worker: bool) -> Result<(), StateError> {
        self.backend.checkpoints = Arc::default();
        if !is_same_worker {
            self.backend.retained = Some(Arc::<RetainedState>::default());
        }
        self.table = StateTable::new("values", &self.backend, self.ttl_ms)?;
        self.table.encoded.tick(self.now_ms);
        self.table.encoded.store.may_outlive = self.may_outlive;
        self.model = Model::default();
        let Some((checkpoint, written, model)) = &self.completed else {
            return Ok(());
        };
        self.model = model.clone();
        let (chunks, stored) = match written {
            WrittenKeyed::Chunks(chunks) => (chunks.clone(), None),
            WrittenKeyed::Runs(runs, table) => {
                let (runs, tables, reader) = (runs.clone(), vec![table.clone()], self.objects.clone());
                (Vec::new(), Some(StoredTable { runs, tables, reader }))
            }
            WrittenKeyed::Objects(_) => panic!("a table writes no objects of chunks"),
        };
        self.table.restore(RestoredState {
            checkpoint: *checkpoint,
            stored,
            check_cancelled: &|| Ok(()),
            keyed: &mut chunks.into_iter().map(Ok),
            groups: 0..GROUPS,
            watermark_ms: 0,
            reached: BTreeMap::new(),
        })?;
        assert_eq!(self.table.clock_ms(), model.clock_ms);
        Ok(())
    }

    /// Gives so many keys 90 bytes each, and takes a checkpoint.
    fn filled(keys: u32, spill_memory: Option<usize>, ttl_ms: Option<i64>) -> Self {
        let mut subject = Self::new(spill_memory, ttl_ms);
        subject.update(&(0..keys).collect::<Vec<_>>(), Some(&value(1, 90, None)));
        subject.checkpoint(0, COMPLETE, |_| {});
        subject
    }

    fn take_bytes_written(&self) -> u64 {
        self.objects.bytes_written.swap(0, Ordering::Relaxed)
    }

    fn take_bytes_read(&self) -> u64 {
        self.objects.bytes_read.swap(0, Ordering::Relaxed)
    }
}

fn value(byte: u8, len: usize, due_ms: Option<i64>) -> Value {
    Value {
        bytes: vec![byte; len],
        due_ms: due_ms.filter(|_| len > 0),
        ..Value::default()
    }
}

#[derive(Debug, Clone)]
enum Step {
    Update(Vec<u32>, Value),
    Fire(i64),
    Wait(u64),
    Checkpoint(usize, Outcome, Vec<u32>),
    Restart { is_same_worker: bool },
}

impl Subject {
    fn run(&mut self, step: Step) {
        match step {
            Step::Update(keys, value) => self.update(&keys, Some(&value)),
            Step::Fire(time_ms) => self.fire(time_ms),
            Step::Wait(millis) => self.wait(millis),
            Step::Checkpoint(inline, outcome, keys) => self.checkpoint(inline, outcome, |subject| {
                subject.update(&keys, Some(&value(7, 7, Some(500))));
                subject.wait(10);
            }),
            Step::Restart { is_same_worker } => self.restart(is_same_worker).unwrap(),
        }
    }
}

const KEYS: u32 = 400;

fn step() -> impl Strategy<Value = Step> {
    let keys = || prop::collection::vec(0..KEYS, 0..12);
    let len = prop_oneof![3 => Just(0), 8 => 1..200_usize, 1 => Just(9000)];
    let new_value =
        (any::<u8>(), len, prop::option::of(0..1000_i64)).prop_map(|(byte, len, due)| value(byte, len, due));
    let outcome = (prop::bool::weighted(0.8), prop::bool::weighted(0.8));
    let outcome = outcome.prop_map(|(completes, is_notified)| Outcome {
        completes,
        is_notified,
    });
    let inline = prop_oneof![30 => Just(0), 1 => Just(usize::MAX)];
    prop_oneof![
        8 => (keys(), new_value).prop_map(|(keys, value)| Step::Update(keys, value)),
        1 => (0..300_i64).prop_map(Step::Fire),
        4 => (0..300_u64).prop_map(Step::Wait),
        5 => (inline, outcome, keys()).prop_map(|(inline, outcome, keys)| Step::Checkpoint(inline, outcome, keys)),
        2 => any::<bool>().prop_map(|is_same_worker| Step::Restart { is_same_worker }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 256,
        rng_seed: RngSeed::Fixed(31),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_table_holds_what_a_map_holds(
        steps in prop::collection::vec(step(), 0..120),
        spill_memory in prop_oneof![Just(None), Just(Some(0)), Just(Some(20_000))],
        ttl_ms in prop::option::of(Just(3000_i64)),
    ) {
        let mut subject = Subject::filled(KEYS, spill_memory, ttl_ms);
        steps.into_iter().for_each(|step| subject.run(step));
        subject.update(&(0..KEYS).collect::<Vec<_>>(), None);
        subject.fire(1000);
    }
}

/// The keys that change in a round: `count` of `keys`, spread evenly.
fn changed_keys(round: u32, count: u32, keys: u32) -> Vec<u32> {
    (0..count)
        .map(|nth| (nth * (keys / count) + round * 7) % keys)
        .collect()
}

#[test]
fn checkpoints_write_three_times_their_change_and_storage_stays_bounded() {
    for spill_memory in [None, Some(100_000)] {
        let mut subject = Subject::filled(10_000, spill_memory, None);
        let state_bytes = subject.take_bytes_written();
        for round in 0..150 {
            subject.update(
                &changed_keys(round, 100, 10_000),
                Some(&value(round as u8, 90, None)),
            );
            subject.checkpoint(0, COMPLETE, |_| {});
            subject.wait(1);
            assert!(subject.objects.bytes() <= 2 * state_bytes, "round {round}");
        }
        let ratio = subject.take_bytes_written() as f64 / (1.5 * state_bytes as f64);
        assert!((2.5..=3.5).contains(&ratio), "{ratio}");
        subject.checkpoint(0, COMPLETE, |_| {});
        assert_eq!(subject.take_bytes_written(), 0);
    }
}

#[test]
fn new_keys_cost_little_compaction_and_half_of_them_stay_in_bases() {
    for spill_memory in [None, Some(100_000)] {
        let mut subject = Subject::filled(2000, spill_memory, None);
        let first_bytes = subject.take_bytes_written();
        for round in 0..50 {
            let first = 2000 + 400 * round;
            subject.update(
                &(first..first + 400).collect::<Vec<_>>(),
                Some(&value(1, 90, None)),
            );
            subject.checkpoint(0, COMPLETE, |_| {});
        }
        let ratio = subject.take_bytes_written() as f64 / (10 * first_bytes) as f64;
        assert!((1.3..=1.7).contains(&ratio), "{ratio}");
        let base_bytes = subject.table.encoded.store.listings.lock().confirmed.base_bytes();
        assert!(3 * base_bytes > 11 * first_bytes, "{base_bytes} bytes");
        subject.restart(false).unwrap();
        subject.update(&(0..23_000).collect::<Vec<_>>(), None);
    }
}

/// The bytes that one key lost earned compaction twice if another key gained them.
#[test]
fn keys_that_replace_other_keys_cost_three_times_their_bytes() {
    let mut subject = Subject::filled(10_000, None, None);
    let state_bytes = subject.take_bytes_written();
    for first in (0..15_000).step_by(100) {
        let (gone, new) = (first..first + 100, first + 10_000..first + 10_100);
        subject.update(&gone.collect::<Vec<_>>(), Some(&Value::default()));
        subject.update(&new.collect::<Vec<_>>(), Some(&value(1, 90, None)));
        subject.checkpoint(0, COMPLETE, |_| {});
        subject.wait(1);
        assert!(subject.objects.bytes() <= 2 * state_bytes, "key {first}");
    }
    let ratio = subject.take_bytes_written() as f64 / (1.5 * state_bytes as f64);
    assert!((2.5..=3.5).contains(&ratio), "{ratio}");
}

#[test]
fn small_deltas_are_merged() {
    let mut subject = Subject::filled(10_000, None, None);
    for round in 0..300 {
        let len = if round % 3 == 0 { 0 } else { 50 };
        subject.update(
            &[round, round / 2],
            Some(&value(round as u8, len, Some(round.into()))),
        );
        subject.checkpoint(0, COMPLETE, |_| {});
        assert!(
            subject.runs().len() <= 64 + GROUPS as usize,
            "{} runs",
            subject.runs().len()
        );
    }
    subject.restart(false).unwrap();
    subject.fire(100);
    subject.update(&(0..10_000).collect::<Vec<_>>(), None);
}

#[test]
fn a_survivor_reads_nothing_and_a_replacement_only_what_it_needs() {
    for spill_memory in [None, Some(100_000)] {
        let mut subject = Subject::filled(10_000, spill_memory, None);
        let state_bytes = subject.take_bytes_written();
        subject.update(&[1, 2, 3], Some(&value(9, 9, None)));
        subject.checkpoint(
            0,
            Outcome {
                completes: false,
                is_notified: false,
            },
            |_| {},
        );
        subject.restart(true).unwrap();
        subject.update(&(0..10_000).collect::<Vec<_>>(), None);
        assert_eq!(subject.take_bytes_read(), 0);

        subject.restart(false).unwrap();
        subject.take_bytes_written();
        subject.update(&[1, 2, 3], Some(&value(9, 9, None)));
        subject.checkpoint(0, COMPLETE, |_| {});
        let (read, written) = (subject.take_bytes_read(), subject.take_bytes_written());
        assert!(
            read < state_bytes / 20 && written < 200,
            "{read} read, {written} written"
        );
    }
}

#[test]
fn expired_and_deleted_values_leave_memory_and_storage() {
    for ttl_ms in [Some(1000), None] {
        let mut subject = Subject::filled(10_000, None, ttl_ms);
        let state_bytes = subject.objects.bytes();
        if ttl_ms.is_none() {
            subject.update(&(0..10_000).collect::<Vec<_>>(), Some(&Value::default()));
        }
        for _ in 0..4 {
            subject.wait(1000);
            subject.checkpoint(0, COMPLETE, |_| {});
        }
        subject.wait(0);
        assert!(
            subject.objects.bytes() < state_bytes / 100,
            "{} bytes",
            subject.objects.bytes()
        );
        subject.restart(true).unwrap();
        subject.wait(0);
        assert_eq!(subject.backend.memory_bytes.load(Ordering::Relaxed), 0);
    }
}

/// The rows that had once waited in a partition of `OVER` came back when the partition expired.
#[test]
fn an_expired_value_hides_an_older_one_that_outlived_the_ttl() {
    for is_same_worker in [true, false] {
        let mut subject = Subject::new(None, Some(1000));
        subject.may_outlive = true;
        subject.restart(false).unwrap();
        let outliving = Value {
            outlives_ttl: true,
            ..value(1, 90, None)
        };
        subject.update(&(0..1000).collect::<Vec<_>>(), Some(&outliving));
        subject.checkpoint(0, COMPLETE, |_| {});
        subject.update(&[1], Some(&value(2, 90, None)));
        // The value expires in a segment, or on its way into a delta.
        if is_same_worker {
            subject.checkpoint(0, COMPLETE, |_| {});
        }
        subject.wait(1000);
        subject.checkpoint(0, COMPLETE, |_| {});
        subject.wait(0);
        subject.restart(is_same_worker).unwrap();
        assert!(subject.expected(1).is_empty());
        subject.update(&[0, 1, 2], None);
    }
}

#[test]
fn damage_that_shows_during_a_lazy_load_fails_the_next_restore_at_once() {
    let mut subject = Subject::filled(10_000, None, None);
    let path = subject.runs()[0].object.as_ref().unwrap().path.clone();
    subject.objects.flip_bit(&path, 100);
    subject.restart(false).unwrap();
    let error = subject.table.maintain(subject.now_ms).unwrap_err().to_string();
    assert!(error.contains(&path) && error.contains("checksum"), "{error}");
    assert_eq!(subject.restart(true).unwrap_err().to_string(), error);
}

#[test]
fn keys_that_change_again_and_again_do_not_fill_the_disk() {
    let mut subject = Subject::filled(1000, Some(0), None);
    let state_bytes = subject.take_bytes_written();
    for round in 0..500 {
        subject.update(&[1, 2, 3], Some(&value(round as u8, 90, None)));
    }
    subject.backend.checkpoints.on_capture(CheckpointId(2));
    let KeyedCapture::Table(capture) = subject.table.capture().unwrap() else {
        panic!("a table captures itself");
    };
    assert!(
        capture.store.changed_bytes < state_bytes / 10,
        "{}",
        capture.store.changed_bytes
    );
}

/// Sessions that began and ended during an outage of snapshot storage filled the worker.
#[test]
fn keys_that_come_and_go_take_no_memory_while_checkpoints_fail() {
    let aborted = Outcome {
        completes: false,
        is_notified: true,
    };
    let mut subject = Subject::filled(100, None, None);
    let mut sizes = Vec::new();
    for round in 1..=40 {
        let keys: Vec<u32> = (round * 1000..round * 1000 + 500).collect();
        subject.update(&keys, Some(&value(1, 20, Some(round.into()))));
        subject.checkpoint(0, aborted, |_| {});
        subject.fire(round.into());
        subject.wait(0);
        sizes.push(subject.backend.memory_bytes.load(Ordering::Relaxed));
    }
    assert!(sizes[39] < 2 * sizes[4], "{sizes:?}");
    subject.restart(true).unwrap();
    subject.update(&[0, 99, 1000, 40_000], None);
}
