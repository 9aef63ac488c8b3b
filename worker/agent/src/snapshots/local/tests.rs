//! Local copies: followed, bounded, taken over by the next process, and never trusted.
#![allow(clippy::unwrap_used)]

use crate::snapshots::follow::CheckpointFollowers;
use crate::snapshots::local::LocalCopies;
use crate::snapshots::read::StoredObjects;
use bytes::Bytes;
use holdfast_common::config::Configuration;
use holdfast_common::{AttemptId, CheckpointId, ClusterId, JobId, VertexId, layout};
use holdfast_proto::control::{CacheCheckpoint, LocalState, Restore};
use holdfast_proto::snapshot::{KeyedObject, Manifest, ObjectRef, SubtaskPart, VertexState};
use holdfast_storage::{SnapshotStore, inline_ref, manifest_encode, manifest_sha256};
use holdfast_worker::state::runs::ObjectReader;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const JOB: JobId = JobId(5);

fn open(root: &Path, size: &str) -> Arc<LocalCopies> {
    let settings = Configuration::from_pairs([
        ("taskmanager.state.local.root-dirs", root.to_str().unwrap()),
        ("execution.checkpointing.local-backup.max-size", size),
        // The result must not depend on how full this machine's disk is.
        ("execution.checkpointing.local-backup.min-free-percent", "0"),
    ]);
    Arc::new(LocalCopies::open(&settings.unwrap()).unwrap())
}

#[test]
fn copies_leave_the_configured_share_of_the_disk_free() {
    let root = tempfile::tempdir().unwrap();
    open(root.path(), "1 mb").check_space(1).unwrap();
    let settings = Configuration::from_pairs([
        ("taskmanager.state.local.root-dirs", root.path().to_str().unwrap()),
        ("execution.checkpointing.local-backup.min-free-percent", "100"),
    ]);
    let error = LocalCopies::open(&settings.unwrap())
        .unwrap()
        .check_space(1)
        .unwrap_err();
    assert!(
        matches!(
            error,
            super::LocalCopyError::LowDiskSpace {
                free_percent_min: 100,
                ..
            }
        ),
        "{error}"
    );
}

fn store(name: &str) -> SnapshotStore {
    SnapshotStore::open(&format!("memory://local-{name}"), &Configuration::new()).unwrap()
}

fn path(checkpoint: u64, subtask: u32) -> String {
    let part = layout::part(
        ClusterId(1),
        JOB,
        CheckpointId(checkpoint),
        AttemptId(2),
        VertexId(0),
        subtask,
    );
    layout::keyed(&part, 0)
}

async fn object(store: &SnapshotStore, checkpoint: u64, subtask: u32) -> ObjectRef {
    let body = vec![checkpoint as u8; 10_000].into();
    store.put_new(&path(checkpoint, subtask), body).await.unwrap()
}

/// A checkpoint in which each of two subtasks names one object of each of some checkpoints.
async fn follow(store: &SnapshotStore, id: u64, named: &[u64], slots: &[u32]) -> CacheCheckpoint {
    let mut vertex = VertexState::default();
    for subtask in 0..2 {
        let mut keyed = Vec::new();
        for checkpoint in named {
            keyed.push(KeyedObject {
                object: Some(object(store, *checkpoint, subtask).await),
                ..KeyedObject::default()
            });
        }
        // It has no copy of its own.
        let part = Some(inline_ref(
            &format!("v0-{subtask}.part"),
            &Bytes::from_static(b"small"),
        ));
        vertex.parts.push(SubtaskPart { subtask, part, keyed });
    }
    let body = manifest_encode(&Manifest {
        vertices: vec![vertex],
        ..Manifest::default()
    });
    let checkpoint = Restore {
        checkpoint: id,
        attempt: 2,
        manifest_path: layout::manifest(ClusterId(1), JOB, CheckpointId(id), AttemptId(2)),
        manifest_sha256: manifest_sha256(&body).to_vec().into(),
    };
    store.put_new(&checkpoint.manifest_path, body).await.unwrap();
    CacheCheckpoint {
        checkpoint: Some(checkpoint),
        slots: slots.to_vec(),
        ..CacheCheckpoint::default()
    }
}

async fn until(copies: &LocalCopies, is_done: impl Fn(&[LocalState]) -> bool) {
    let wait = async {
        while !is_done(&copies.report()) {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), wait).await.unwrap();
}

fn files(root: &Path) -> Vec<PathBuf> {
    let entries = |path: &Path| {
        std::fs::read_dir(path)
            .unwrap()
            .map(|entry| entry.unwrap().path())
    };
    entries(root).flat_map(|directory| entries(&directory)).collect()
}

/// Which of the first five checkpoints' objects of a subtask are there.
fn held(copies: &LocalCopies, subtask: u32) -> Vec<u64> {
    (1..=5)
        .filter(|id| copies.size_of(&path(*id, subtask)).is_some())
        .collect()
}

#[tokio::test]
async fn copies_follow_the_checkpoints_and_outlive_the_process() {
    let (root, store) = (tempfile::tempdir().unwrap(), store("follow"));
    let copies = open(root.path(), "1 mb");
    let mut followers = CheckpointFollowers::new(store.clone(), copies.clone());
    followers.follow(JOB, follow(&store, 2, &[1, 2], &[1]).await);
    until(&copies, |states| states[0].checkpoint == 2).await;
    assert_eq!((held(&copies, 0), held(&copies, 1)), (vec![], vec![1, 2]));
    // Checkpoint 4 is being written while 3 is followed, and is then aborted.
    copies.write_through(&path(4, 1), Bytes::from_static(b"4")).await;
    followers.follow(JOB, follow(&store, 3, &[2, 3], &[1]).await);
    until(&copies, |states| states[0].checkpoint == 3).await;
    assert_eq!(held(&copies, 1), [2, 3, 4]);
    copies.write_through(&path(5, 1), Bytes::from_static(b"5")).await;
    assert_eq!(held(&copies, 1), [2, 3, 5]);
    assert_eq!(files(root.path()).len(), 5, "with the manifest and the record");

    assert_eq!(
        open(root.path(), "1 mb").report(),
        [],
        "the directory has an owner"
    );
    let before = copies.report();
    drop((followers, copies));
    // The follower's task holds the lock until it has ended.
    let copies = loop {
        tokio::time::sleep(Duration::from_millis(2)).await;
        match open(root.path(), "1 mb") {
            copies if copies.report().is_empty() => {}
            copies => break copies,
        }
    };
    assert_eq!((copies.report(), held(&copies, 1)), (before, vec![2, 3, 5]));
    let mut followers = CheckpointFollowers::new(store, copies.clone());
    followers.follow(JOB, CacheCheckpoint::default());
    until(&copies, <[LocalState]>::is_empty).await;
    assert_eq!(files(root.path()), [] as [PathBuf; 0]);
}

#[tokio::test]
async fn what_does_not_fit_is_left_out_and_reported() {
    let (root, store) = (tempfile::tempdir().unwrap(), store("bound"));
    let copies = open(root.path(), "25 kb");
    let mut followers = CheckpointFollowers::new(store.clone(), copies.clone());
    followers.follow(JOB, follow(&store, 3, &[1, 2, 3], &[0]).await);
    until(&copies, |states| {
        states[0].error.contains("local-backup.max-size")
    })
    .await;
    assert_eq!((held(&copies, 0).len(), copies.report()[0].checkpoint), (2, 0));
    followers.follow(JOB, follow(&store, 4, &[3, 4], &[0]).await);
    until(&copies, |states| {
        states[0].checkpoint == 4 && states[0].error.is_empty()
    })
    .await;
    assert_eq!(held(&copies, 0), [3, 4]);
}

#[tokio::test]
async fn a_copy_is_read_in_place_of_its_object_unless_it_is_short_or_gone() {
    let (root, store) = (tempfile::tempdir().unwrap(), store("read"));
    let copies = open(root.path(), "1 mb");
    let object = object(&store, 1, 0).await;
    let objects = Arc::new(StoredObjects::new(store).with_copies(copies.clone()));
    let last_byte = || {
        let (objects, object) = (objects.clone(), object.clone());
        let read = move || {
            objects
                .read_ranges(&[(&object, vec![0..1, 9_999..10_000])])
                .unwrap()[0][1][0]
        };
        async { holdfast_runtime::blocking(read).await.unwrap() }
    };
    let spoilers: [&dyn Fn(&Path); 3] = [
        &|file| std::fs::write(file, "short").unwrap(),
        &|file| std::fs::remove_file(file).unwrap(),
        &|_| objects.discard_copy(&object),
    ];
    for spoil in spoilers {
        copies.write(&object.path, &[9; 10_000]).unwrap();
        assert_eq!(last_byte().await, 9);
        spoil(&files(root.path())[0]);
        assert_eq!(last_byte().await, 1);
        assert!(files(root.path()).is_empty() && !objects.has_found_damage());
    }
    // A deleted directory is made again.
    std::fs::remove_dir_all(root.path()).unwrap();
    assert!(copies.write(&object.path, &[9; 10_000]).is_err());
    copies.write(&object.path, &[9; 10_000]).unwrap();
    assert_eq!(last_byte().await, 9);
}
