//! A hot standby against a fresh restore and the model, whatever checkpoints it skips.

use super::{COMPLETE, GROUPS, KEYS, Model, Outcome, Step, Subject, changed_keys, step, value};
use crate::engine::WrittenKeyed;
use crate::state::retained::RetainedState;
use crate::state::spill::{SpillStore, SpillStoreFactory};
use crate::state::standby::{FollowedCheckpoint, FollowedTable, HotStandbys, StandbyError};
use crate::state::table::ChunkSizes;
use crate::state::{KeyedCapture, StateError, StoredTable};
use crate::testing::objects::InMemoryObjects;
use crate::testing::objects::all_chunks;
use crate::testing::spill::InMemoryStoreFactory;
use holdfast_common::{CheckpointId, JobId};
use holdfast_proto::control::{HotSlot, HotState};
use holdfast_proto::snapshot::KeyGroupState;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

const UNNOTIFIED: Outcome = Outcome {
    completes: true,
    is_notified: false,
};

/// The worker that is the standby of a subject's table.
struct StandbyWorker(Arc<RetainedState>);

impl StandbyWorker {
    fn new() -> Self {
        let retained = Arc::<RetainedState>::default();
        retained.standbys.open(JobId::default());
        Self(retained)
    }

    fn standbys(&self) -> &HotStandbys {
        &self.0.standbys
    }

    fn report(&self) -> HotState {
        self.standbys().report().into_values().next().unwrap()
    }

    /// Follows the newest checkpoint. With `has_newer`, it loads only some of the key groups that it lacks.
    fn follow(&self, subject: &Subject, has_newer: bool) -> Result<(), StandbyError> {
        let (checkpoint, written, _) = subject.completed.as_ref().unwrap();
        let table = match written {
            WrittenKeyed::Runs(runs, table) => Some(FollowedTable {
                uid: String::new(),
                groups: 0..GROUPS,
                slot: 0,
                stored: StoredTable {
                    runs: runs.clone(),
                    tables: vec![table.clone()],
                    reader: subject.objects.clone(),
                },
            }),
            _ => None,
        };
        let followed = FollowedCheckpoint {
            checkpoint: *checkpoint,
            triggered_ms: 0,
            backend: String::new(),
            slots: vec![HotSlot::default()],
            tables: table.into_iter().collect(),
        };
        let round = self.standbys().begin(JobId::default(), followed).unwrap();
        self.standbys()
            .follow(&round, &|| Ok(subject.backend.clone()), &|| has_newer)
    }

    /// The subject's next attempt runs here. Returns the standby of that attempt.
    fn promote(self, subject: &mut Subject) -> Self {
        subject.backend.retained = Some(self.0);
        subject.restart(true).unwrap();
        Self::new()
    }
}

/// Every live record of the subject's table.
fn records(subject: &mut Subject) -> Vec<KeyGroupState> {
    let table = &mut subject.table.encoded;
    let store = table.store.share().unwrap();
    all_chunks(Some(KeyedCapture::Table(Box::new(table.capture_of(store))))).unwrap()
}

/// Promotes the standby, and compares it with a restore on a worker that has nothing.
fn promote_and_compare(standby: StandbyWorker, subject: &mut Subject) -> StandbyWorker {
    subject.restart(false).unwrap();
    let restored = records(subject);
    let next = standby.promote(subject);
    assert!(
        records(subject) == restored,
        "the standby differs from a fresh restore"
    );
    next
}

/// A complete checkpoint with its objects, to which the job can fall back.
struct OlderCheckpoint {
    completed: (CheckpointId, WrittenKeyed, Model),
    objects: Arc<InMemoryObjects>,
}

impl OlderCheckpoint {
    fn of(subject: &Subject) -> Self {
        let (id, written, model) = subject.completed.as_ref().unwrap();
        let written = match written {
            WrittenKeyed::Chunks(chunks) => WrittenKeyed::Chunks(chunks.clone()),
            WrittenKeyed::Runs(runs, table) => WrittenKeyed::Runs(runs.clone(), table.clone()),
            WrittenKeyed::Objects(_) => panic!("a table writes no objects of chunks"),
        };
        let objects = Arc::<InMemoryObjects>::default();
        objects.add_copies_of(&subject.objects);
        Self {
            completed: (*id, written, model.clone()),
            objects,
        }
    }

    fn fall_back(self, subject: &mut Subject) {
        subject.objects.add_copies_of(&self.objects);
        subject.completed = Some(self.completed);
        subject.restart(false).unwrap();
    }
}

#[derive(Debug, Clone)]
enum StandbyStep {
    Owner(Step),
    /// So many checkpoints of a few changes each. Their deltas are merged.
    Checkpoints(u32),
    Follow {
        has_newer: bool,
    },
    Retain,
    FallBack,
    Promote,
}

fn standby_step() -> impl Strategy<Value = StandbyStep> {
    prop_oneof![
        60 => step().prop_map(StandbyStep::Owner),
        2 => (1..70_u32).prop_map(StandbyStep::Checkpoints),
        16 => prop::bool::weighted(0.3).prop_map(|has_newer| StandbyStep::Follow { has_newer }),
        2 => Just(StandbyStep::Retain),
        2 => Just(StandbyStep::FallBack),
        3 => Just(StandbyStep::Promote),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 256,
        rng_seed: RngSeed::Fixed(87),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_follower_equals_a_fresh_restore(
        steps in prop::collection::vec(standby_step(), 0..120),
        spill_memory in prop_oneof![Just(None), Just(Some(0)), Just(Some(20_000))],
        ttl_ms in prop::option::of(Just(3000_i64)),
        chunk_sizes in prop::sample::select(vec![ChunkSizes::WHOLE, ChunkSizes::TINY, ChunkSizes::TINY_PIECES]),
        logs_rows: bool,
    ) {
        let mut subject = Subject::filled(KEYS, spill_memory, ttl_ms);
        subject.backend.chunk_sizes = chunk_sizes;
        subject.logs_rows = logs_rows;
        subject.restart(true).unwrap();
        let (mut standby, mut older) = (StandbyWorker::new(), None);
        for step in steps {
            match step {
                StandbyStep::Owner(step) => subject.run(step),
                StandbyStep::Checkpoints(count) => {
                    for round in 0..count {
                        let len = if round % 3 == 0 { 0 } else { 20 };
                        subject.update(&[round * 5], Some(&value(round as u8, len, Some(round.into()))));
                        subject.checkpoint(0, COMPLETE, |_| {});
                        subject.wait(0);
                    }
                }
                StandbyStep::Follow { has_newer } => standby.follow(&subject, has_newer).unwrap(),
                StandbyStep::Retain => older = Some(OlderCheckpoint::of(&subject)),
                StandbyStep::FallBack => older.take().into_iter().for_each(|older| older.fall_back(&mut subject)),
                StandbyStep::Promote => standby = promote_and_compare(standby, &mut subject),
            }
        }
        promote_and_compare(standby, &mut subject);
        subject.update(&(0..KEYS).collect::<Vec<_>>(), None);
        subject.fire(1000);
    }
}

/// The second delta is relative to the checkpoint before the first, and so says nothing of a key that came and went.
#[test]
fn a_checkpoint_that_its_owner_never_heard_of_leaves_nothing_behind() {
    let mut subject = Subject::filled(10_000, None, None);
    let standby = StandbyWorker::new();
    subject.update(&[20_000], Some(&value(1, 50, None)));
    subject.checkpoint(0, UNNOTIFIED, |_| {});
    standby.follow(&subject, false).unwrap();
    for _ in 0..20 {
        subject.update(&[20_000], Some(&value(1, 0, None)));
        let aborted = Outcome {
            completes: false,
            is_notified: true,
        };
        subject.checkpoint(0, aborted, |_| {});
        subject.wait(0);
    }
    subject.checkpoint(0, COMPLETE, |_| {});
    promote_and_compare(standby, &mut subject);
    subject.update(&[20_000], None);
}

#[test]
fn a_standby_reads_what_checkpoints_write_and_its_promotion_nothing() {
    // With few changes the owner merges deltas, and every third checkpoint is followed.
    for (spill_memory, changed) in [(None, 100), (Some(100_000), 100), (None, 2)] {
        let mut subject = Subject::filled(10_000, spill_memory, None);
        let standby = StandbyWorker::new();
        standby.follow(&subject, false).unwrap();
        let state_bytes = standby.report().memory_bytes;
        subject.take_bytes_written();
        let mut read_bytes = 0;
        for round in 1..=150 {
            subject.update(
                &changed_keys(round, changed, 10_000),
                Some(&value(round as u8, 90, None)),
            );
            subject.checkpoint(0, COMPLETE, |_| {});
            subject.wait(1);
            if round % 3 == 0 {
                subject.take_bytes_read();
                standby.follow(&subject, false).unwrap();
                read_bytes += subject.take_bytes_read();
                let memory_bytes = standby.report().memory_bytes;
                assert!(
                    memory_bytes <= spill_memory.map_or(state_bytes * 3 / 2, |bytes| bytes as u64),
                    "{memory_bytes} of {state_bytes}"
                );
            }
        }
        let written_bytes = subject.take_bytes_written();
        assert!(
            read_bytes <= 2 * written_bytes,
            "{read_bytes} read, {written_bytes} written"
        );
        standby.promote(&mut subject);
        subject.update(&(0..10_000).collect::<Vec<_>>(), None);
        assert_eq!(subject.take_bytes_read(), 0);
    }
}

#[test]
fn the_stale_timers_of_a_standby_do_not_pile_up() {
    let mut subject = Subject::filled(1000, None, None);
    let standby = StandbyWorker::new();
    let mut sizes = Vec::new();
    for round in 0..300 {
        // Key 0 keeps the earliest timer where it is.
        let keys = if round == 0 { vec![0] } else { (1..100).collect() };
        subject.update(&keys, Some(&value(1, 90, Some(round + 1))));
        subject.checkpoint(0, COMPLETE, |_| {});
        standby.follow(&subject, false).unwrap();
        sizes.push(standby.report().memory_bytes);
    }
    let most = |sizes: &[u64]| sizes.iter().copied().max().unwrap();
    assert!(most(&sizes[250..]) < most(&sizes[..50]) * 5 / 4, "{sizes:?}");
    standby.promote(&mut subject);
    subject.fire(299);
    subject.fire(300);
}

#[test]
fn a_standby_gives_way_when_memory_is_short() {
    let mut subject = Subject::filled(10_000, None, None);
    let standby = StandbyWorker::new();
    standby.standbys().set_spare_bytes(100_000);
    let refused = standby.follow(&subject, false);
    assert!(
        matches!(refused, Err(StandbyError::OutOfMemory { .. })),
        "{refused:?}"
    );
    assert!(standby.report().lacks_memory);
    assert_eq!(subject.take_bytes_read(), 0);

    standby.standbys().set_spare_bytes(10_000_000);
    standby.follow(&subject, false).unwrap();
    let report = standby.report();
    assert!(
        !report.lacks_memory && report.checkpoint == 1 && report.memory_bytes > 0,
        "{report:?}"
    );

    assert!(standby.standbys().give_way(&"all of it"));
    let report = standby.report();
    assert!(
        report.lacks_memory && report.slots.is_empty() && report.memory_bytes == 0,
        "{report:?}"
    );
    promote_and_compare(standby, &mut subject);
}

/// Spill stores on a disk with so many free bytes.
struct SmallDisk(AtomicU64);

impl SpillStoreFactory for SmallDisk {
    fn open(&self) -> Result<Box<dyn SpillStore>, StateError> {
        InMemoryStoreFactory(10_000).open()
    }

    fn free_disk_bytes(&self) -> Option<u64> {
        Some(self.0.load(Ordering::Relaxed))
    }
}

#[test]
fn a_standby_gives_way_before_the_disk_is_full() {
    let mut subject = Subject::filled(10_000, None, None);
    let disk = Arc::new(SmallDisk(AtomicU64::new(0)));
    subject.backend.spill_stores = Some(disk.clone());
    let standby = StandbyWorker::new();
    // It is refused, admitted, and dropped although it has nothing more to load.
    for (free_bytes, fits) in [(100_000, false), (10_000_000, true), (10_000, false)] {
        disk.0.store(free_bytes, Ordering::Relaxed);
        let followed = standby.follow(&subject, false);
        assert_eq!(matches!(followed, Err(StandbyError::DiskFull { .. })), !fits);
        assert_eq!(standby.report().slots.len(), usize::from(fits));
        assert_eq!(subject.take_bytes_read() > 0, fits);
    }
}

#[test]
fn a_promoted_table_rolls_back_in_place() {
    let mut subject = Subject::filled(1000, None, None);
    subject.update(&[1, 2, 3], Some(&value(2, 9, Some(5))));
    subject.checkpoint(0, COMPLETE, |_| {});
    let standby = StandbyWorker::new();
    standby.follow(&subject, false).unwrap();
    standby.promote(&mut subject);
    subject.take_bytes_read();
    subject.fire(5);
    subject.restart(true).unwrap();
    subject.fire(5);
    assert_eq!(subject.take_bytes_read(), 0);
}

/// The merged delta has the generation of the older checkpoint's newest one, but not the value that has expired since.
#[test]
fn a_fallback_brings_back_what_had_expired_in_a_merged_delta() {
    let mut subject = Subject::filled(10_000, None, Some(1000));
    let mut older = None;
    for round in 0..70 {
        // The first deltas are the smallest, and so are merged.
        subject.update(
            &[20_000 + round],
            Some(&value(2, if round < 16 { 1 } else { 20 }, None)),
        );
        subject.checkpoint(0, COMPLETE, |_| {});
        if round == 15 {
            older = Some(OlderCheckpoint::of(&subject));
            // Without maintenance, expired values pay for no new bases.
            (subject.now_ms, subject.model.clock_ms) = (1000, 1000);
            subject.table.encoded.tick(1000);
        }
    }
    let standby = StandbyWorker::new();
    standby.follow(&subject, false).unwrap();
    older.unwrap().fall_back(&mut subject);
    promote_and_compare(standby, &mut subject);
    subject.update(&(20_000..20_070).collect::<Vec<_>>(), None);
}
