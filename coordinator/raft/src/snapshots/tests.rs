//! Snapshot files under crashes at every step and damage at every bit.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::disk::{FileStep, NoFaults};
use crate::types::{LeaderId, LogId, StoredMembership};
use prost::bytes::Bytes;
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::sync::atomic::AtomicUsize;

/// Fails at the n-th step, and at every one after it, as a crash does.
struct CrashAt {
    left: Arc<AtomicUsize>,
}

impl DiskFaults for CrashAt {
    fn before(&self, step: FileStep) -> io::Result<()> {
        let left = self.left.load(Ordering::Relaxed);
        if left == 0 {
            return Err(io::Error::other(format!("crash before {step:?}")));
        }
        self.left.store(left - 1, Ordering::Relaxed);
        Ok(())
    }
}

fn meta(index: u64) -> SnapshotMeta {
    SnapshotMeta {
        last_log_id: Some(LogId::new(LeaderId { term: 1, node_id: 1 }, index)),
        last_membership: StoredMembership::default(),
    }
}

fn store(snapshots: &SnapshotDir, index: u64, body: &[u8]) -> io::Result<()> {
    let stored = snapshots.store(&meta(index), |out| out.write_all(body))?;
    assert!(stored.is_ok(), "no space");
    Ok(())
}

fn read(mut reader: impl Read) -> io::Result<Bytes> {
    let mut bytes = Vec::new();
    reader.read_to_end(&mut bytes).map(|_| bytes.into())
}

fn current(snapshots: &SnapshotDir) -> Option<(SnapshotMeta, Bytes)> {
    let (meta, body) = snapshots.read_current().unwrap()?;
    Some((meta, read(body.reader()).unwrap()))
}

fn reopened(dir: &Path) -> Option<(SnapshotMeta, Bytes)> {
    current(&SnapshotDir::open(dir, "c", Box::new(NoFaults)).unwrap())
}

/// A follower that installed it would stop.
#[test]
fn a_file_that_becomes_corrupt_after_its_verification_is_never_read_whole() {
    let dir = tempfile::tempdir().unwrap();
    let snapshots = SnapshotDir::open(dir.path(), "c", Box::new(NoFaults)).unwrap();
    let content: Bytes = (0..=u8::MAX).cycle().take(CHUNK_BYTES * 3).collect();
    store(&snapshots, 5, &content).unwrap();
    let (_, body) = snapshots.read_current().unwrap().unwrap();
    assert!(read(body.reader()).unwrap() == content);
    let file = File::options().write(true).open(&body.path).unwrap();
    file.write_all_at(b"rot", 1000).unwrap();
    let mut sent = Vec::new();
    assert!(body.reader().read_to_end(&mut sent).is_err() && sent.len() < content.len());
    assert!(snapshots.read_current().is_err(), "it would be sent again");
}

#[test]
fn a_crash_at_any_step_leaves_the_old_snapshot_or_the_new_one() {
    for steps in 0..8 {
        let dir = tempfile::tempdir().unwrap();
        let left = Arc::new(AtomicUsize::new(usize::MAX));
        let faults = CrashAt {
            left: Arc::clone(&left),
        };
        let snapshots = SnapshotDir::open(dir.path(), "c", Box::new(faults)).unwrap();
        store(&snapshots, 5, b"five").unwrap();
        left.store(steps, Ordering::Relaxed);
        let stored = store(&snapshots, 9, b"nine");
        let found = reopened(dir.path()).unwrap();
        let new = (meta(9), Bytes::from_static(b"nine"));
        if stored.is_ok() {
            assert_eq!(found, new, "after {steps} steps");
        } else {
            assert!(
                found == new || found == (meta(5), Bytes::from_static(b"five")),
                "after {steps} steps"
            );
        }
        // Nothing half written is left.
        let files = std::fs::read_dir(dir.path()).unwrap().count();
        assert_eq!(files, 1, "after {steps} steps");
    }
}

#[test]
fn an_older_snapshot_never_replaces_a_newer_one() {
    let dir = tempfile::tempdir().unwrap();
    let snapshots = SnapshotDir::open(dir.path(), "c", Box::new(NoFaults)).unwrap();
    assert_eq!(current(&snapshots), None);
    store(&snapshots, 9, b"nine").unwrap();
    store(&snapshots, 5, b"five").unwrap();
    assert_eq!(reopened(dir.path()).unwrap().0, meta(9));
}

#[test]
fn every_flipped_bit_and_every_cut_is_found() {
    let dir = tempfile::tempdir().unwrap();
    let snapshots = SnapshotDir::open(dir.path(), "c", Box::new(NoFaults)).unwrap();
    store(&snapshots, 9, b"nine").unwrap();
    let path = std::fs::read_dir(dir.path())
        .unwrap()
        .next()
        .unwrap()
        .unwrap()
        .path();
    let good = std::fs::read(&path).unwrap();
    let decode = |bytes: &[u8], cluster: &str| {
        std::fs::write(&path, bytes).unwrap();
        StoredBody::open(&path, cluster)
    };
    assert!(decode(&good, "c").is_ok());
    assert!(decode(&good, "other").is_err(), "another cluster's");
    for bit in 0..good.len() * 8 {
        let mut bad = good.clone();
        bad[bit / 8] ^= 1 << (bit % 8);
        assert!(decode(&bad, "c").is_err(), "bit {bit}");
    }
    for end in 0..good.len() {
        assert!(decode(&good[..end], "c").is_err(), "cut at {end}");
    }
}

/// Writes the next snapshot only once the reader has had its answer.
struct WaitForReader(std::sync::Mutex<std::sync::mpsc::Receiver<()>>);

impl DiskFaults for WaitForReader {
    fn before(&self, step: FileStep) -> io::Result<()> {
        if step == FileStep::Rename {
            self.0.lock().unwrap().recv().map_err(io::Error::other)?;
        }
        Ok(())
    }
}

#[test]
fn the_last_snapshot_can_be_read_while_the_next_one_is_written() {
    let dir = tempfile::tempdir().unwrap();
    let (answered, wait) = std::sync::mpsc::channel();
    let faults = WaitForReader(std::sync::Mutex::new(wait));
    let snapshots = SnapshotDir::open(dir.path(), "c", Box::new(faults)).unwrap();
    answered.send(()).unwrap();
    store(&snapshots, 5, b"five").unwrap();
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| store(&snapshots, 9, b"nine"));
        let five = Some((meta(5), Bytes::from_static(b"five")));
        for _ in 0..2 {
            assert_eq!(current(&snapshots), five);
        }
        answered.send(()).unwrap();
        writer.join().unwrap().unwrap();
    });
    assert_eq!(current(&snapshots).unwrap().0, meta(9));
}

/// It may be what fills the disk, so that nothing else could be written at the start.
#[test]
fn what_was_half_written_goes_first_and_nothing_else() {
    let dir = tempfile::tempdir().unwrap();
    remove_unfinished(&dir.path().join("none")).unwrap();
    let snapshots = SnapshotDir::open(dir.path(), "c", Box::new(NoFaults)).unwrap();
    store(&snapshots, 5, b"five").unwrap();
    let half = dir.path().join("9.snapshot.tmp");
    std::fs::write(&half, b"ni").unwrap();
    remove_unfinished(dir.path()).unwrap();
    assert!(!half.exists());
    assert_eq!(reopened(dir.path()).unwrap().0, meta(5));
}

/// An error would end the leader, and it could not start again although it has everything in memory.
#[tokio::test]
async fn an_unreadable_snapshot_is_rewritten() {
    use crate::fsm::StateMachine;
    use openraft::storage::RaftStateMachine;
    let dir = tempfile::tempdir().unwrap();
    let snapshots = SnapshotDir::open(dir.path(), "c", Box::new(NoFaults)).unwrap();
    let mut machine = StateMachine::new(1, snapshots, 1000);
    let state = holdfast_machine::state::State {
        applied: 5,
        ..Default::default()
    };
    let installed = Bytes::from(state.snapshot_bytes());
    machine
        .install_snapshot(&meta(5), SnapshotBody::Memory(installed.clone()))
        .await
        .unwrap();
    let file = std::fs::read_dir(dir.path()).unwrap().next().unwrap().unwrap();
    let damage = File::options().write(true).open(file.path()).unwrap();
    damage.write_all_at(b"nothing", 0).unwrap();
    let found = machine.get_current_snapshot().await.unwrap().unwrap();
    assert_eq!(read(found.snapshot.reader()).unwrap(), installed);
    assert!(reopened(dir.path()).is_some());
}

#[test]
fn what_cannot_be_read_goes_with_the_next_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let snapshots = SnapshotDir::open(dir.path(), "c", Box::new(NoFaults)).unwrap();
    store(&snapshots, 5, b"five").unwrap();
    snapshots.discard_current();
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    store(&snapshots, 9, b"nine").unwrap();
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    assert_eq!(reopened(dir.path()).unwrap().0, meta(9));
}

#[test]
fn closing_waits_for_the_snapshot_in_progress_and_refuses_the_next() {
    let dir = tempfile::tempdir().unwrap();
    let snapshots = SnapshotDir::open(dir.path(), "c", Box::new(NoFaults)).unwrap();
    let (begin, begun) = std::sync::mpsc::channel();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let write = |out: &mut dyn Write| {
                begin.send(()).unwrap();
                out.write_all(b"state")
            };
            assert!(snapshots.store(&meta(1), write).unwrap().is_ok());
        });
        begun.recv().unwrap();
        snapshots.close();
        assert_eq!(snapshots.current_meta(), Some(meta(1)));
    });
    assert!(store(&snapshots, 2, b"later").is_err());
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
}
