//! What is visible when, on a local directory and on an in-memory object store.

use super::*;
use holdfast_dataflow::connector::{CommitScope, ConnectorErrorKind};

#[test]
fn nothing_is_visible_before_the_commit_and_a_commit_may_be_repeated() {
    both(|harness| {
        let mut writers = [harness.writer(1, 0), harness.writer(1, 1)];
        writers[0].write(&rows(0..2)).unwrap();
        writers[1].write(&rows(2..3)).unwrap();
        let mut committables = prepare(&mut *writers[0], 7);
        committables.extend(prepare(&mut *writers[1], 7));
        writers[0].write(&rows(3..4)).unwrap();
        assert_eq!(harness.visible().len(), 0);
        for _ in 0..3 {
            harness.sink.commit(CheckpointId(7), &committables).unwrap();
            assert_eq!(harness.content(), "0,\"a,0\"\n1,\n2,\"a,2\"\n");
        }
        let names: Vec<String> = harness.visible().into_keys().collect();
        assert!(
            names[0].starts_with("part-abcdef0123456789-") && names[0].ends_with("-00000007-1-0-0.csv"),
            "{names:?}"
        );
        // A checkpoint without rows has no files.
        assert_eq!(prepare(&mut *writers[1], 8), Vec::new());
        let next = prepare(&mut *writers[0], 8);
        harness.sink.commit(CheckpointId(8), &next).unwrap();
        assert_eq!(harness.visible().len(), 3);
    });
}

#[test]
fn a_commit_that_died_half_way_is_finished_by_another() {
    both(|harness| {
        let mut writer = harness.writer(1, 0);
        writer.write(&rows(0..1)).unwrap();
        let mut committables = prepare(&mut *writer, 3);
        writer.write(&rows(1..2)).unwrap();
        // Checkpoint 3 was aborted; its file rides into 4.
        committables.extend(prepare(&mut *writer, 4));
        harness.sink.commit(CheckpointId(4), &committables[1..]).unwrap();
        assert_eq!(harness.content(), "1,\n");
        harness.sink.commit(CheckpointId(4), &committables).unwrap();
        assert_eq!(harness.content(), "0,\"a,0\"\n1,\n");
    });
}

#[test]
fn a_prepared_file_that_is_gone_is_a_conflict_that_names_both() {
    let harness = SinkHarness::new(None, &[]);
    let mut writer = harness.writer(1, 0);
    writer.write(&rows(0..1)).unwrap();
    let committables = prepare(&mut *writer, 3);
    let (pending, content) = harness.all().pop_first().unwrap();
    let pending_path = std::path::Path::new(&harness.path).join(&pending);
    std::fs::write(&pending_path, "0,\n").unwrap();
    let error = harness.sink.commit(CheckpointId(3), &committables).unwrap_err();
    assert!(
        error.kind == ConnectorErrorKind::Conflict && error.message.contains("3 bytes instead of 8"),
        "{error}"
    );
    std::fs::remove_file(&pending_path).unwrap();
    let error = harness.sink.commit(CheckpointId(3), &committables).unwrap_err();
    let text = error.to_string();
    assert!(
        error.kind == ConnectorErrorKind::Conflict
            && text.contains(&pending)
            && text.contains("-00000003-1-0-0.csv"),
        "{text}"
    );
    // Both there: the same content is taken, another is not.
    std::fs::write(&pending_path, &content).unwrap();
    harness.sink.commit(CheckpointId(3), &committables).unwrap();
    std::fs::write(&pending_path, &content).unwrap();
    harness.sink.commit(CheckpointId(3), &committables).unwrap();
    assert_eq!(harness.all().len(), 1);
    let (name, _) = harness.visible().pop_first().unwrap();
    std::fs::write(std::path::Path::new(&harness.path).join(name), "0,\"b,0\"\n").unwrap();
    let error = harness.sink.commit(CheckpointId(3), &committables).unwrap_err();
    assert!(
        error.kind == ConnectorErrorKind::Conflict && error.message.contains("its content differs"),
        "{error}"
    );
}

#[test]
fn recovery_removes_what_the_restored_checkpoint_does_not_know_and_nothing_else() {
    both(|harness| {
        let mut writer = harness.writer(5, 0);
        let mut committed = Vec::new();
        for checkpoint in 1..4 {
            writer.write(&rows(checkpoint..checkpoint + 1)).unwrap();
            let committables = prepare(&mut *writer, checkpoint.cast_unsigned());
            harness
                .sink
                .commit(CheckpointId(checkpoint.cast_unsigned()), &committables)
                .unwrap();
            committed.push(committables);
        }
        writer.write(&rows(10..11)).unwrap();
        let _pending = prepare(&mut *writer, 4);
        writer.write(&rows(11..12)).unwrap();
        let local = !harness.path.starts_with("memory");
        let foreign = [
            "part-1.csv",
            ".hidden",
            "part-00000000-00000000-00000009-1-0-0.csv",
            ".part-00000000-00000000-1-0-0.inprogress",
        ];
        if local {
            for name in foreign {
                std::fs::write(std::path::Path::new(&harness.path).join(name), "foreign").unwrap();
            }
            assert_eq!(harness.all().len(), 3 + 2 + foreign.len());
        }
        // A clean-up of an attempt that was replaced long ago comes too late to do harm.
        let before = harness.visible();
        harness.recover(5, None);
        assert_eq!(harness.visible(), before);
        harness.recover(6, Some(2));
        // Nothing of another job or of the restored checkpoint is touched.
        let mine = |harness: &SinkHarness| {
            let mut visible = harness.visible();
            visible.retain(|name, _| name.starts_with("part-abcdef0123456789"));
            visible
        };
        assert_eq!(
            mine(&harness).into_values().collect::<String>(),
            "1,\n2,\"a,2\"\n"
        );
        if local {
            assert_eq!(harness.all().len(), 2 + foreign.len());
        }
        harness.sink.commit(CheckpointId(2), &committed[1]).unwrap();
        // From nothing: all of this job's output goes.
        harness.recover(7, None);
        assert_eq!(mine(&harness).len(), 0);
        if local {
            assert_eq!(harness.all().len(), foreign.len());
        }
    });
}

#[test]
fn the_current_attempts_files_and_waiting_commits_survive_recovery() {
    let harness = SinkHarness::new(None, &[]);
    let (mut old, mut current) = (harness.writer(5, 0), harness.writer(6, 0));
    old.write(&rows(0..1)).unwrap();
    let waiting = prepare(&mut *old, 4);
    old.write(&rows(1..2)).unwrap();
    current.write(&rows(2..3)).unwrap();
    harness.recover(6, Some(4));
    harness.sink.commit(CheckpointId(4), &waiting).unwrap();
    let next = prepare(&mut *current, 5);
    harness.sink.commit(CheckpointId(5), &next).unwrap();
    assert_eq!(harness.content(), "0,\"a,0\"\n2,\"a,2\"\n");
    // The zombie finds its file gone and can prepare nothing more.
    assert!(old.prepare(CheckpointId(5)).unwrap()().is_err());
    assert!(old.write(&rows(1..2)).is_err());
}

#[test]
fn files_roll_at_their_size() {
    for path in [None, Some("memory://")] {
        let harness = SinkHarness::new(path, &[("sink.rolling-policy.file-size", "20 b")]);
        let mut writer = harness.writer(1, 0);
        writer.write(&rows(0..20)).unwrap();
        let committables = prepare(&mut *writer, 1);
        assert!(committables.len() > 4, "{}", committables.len());
        harness.sink.commit(CheckpointId(1), &committables).unwrap();
        assert_eq!(harness.visible().len(), committables.len());
        assert_eq!(harness.content().lines().count(), 20);
    }
}

#[test]
fn a_cancelled_writer_leaves_nothing_and_failures_stick() {
    let harness = SinkHarness::new(None, &[]);
    let mut writer = harness.writer(1, 0);
    writer.write(&rows(0..1)).unwrap();
    assert_eq!(harness.all().len(), 1);
    drop(writer);
    assert_eq!(harness.all().len(), 0);
    // A prepare job that is never run has lost rows: the attempt must not continue.
    let mut writer = harness.writer(2, 0);
    writer.write(&rows(0..1)).unwrap();
    drop(writer.prepare(CheckpointId(1)).unwrap());
    assert!(
        writer
            .write(&rows(1..2))
            .unwrap_err()
            .to_string()
            .contains("checkpoint 1")
    );
    // The directory vanishes.
    let mut writer = harness.writer(3, 0);
    std::fs::remove_dir_all(&harness.path).unwrap();
    let error = writer.write(&rows(0..1)).unwrap_err();
    assert!(
        error.kind == ConnectorErrorKind::Io && error.message.contains(".inprogress"),
        "{error}"
    );
    assert_eq!(writer.prepare(CheckpointId(2)).err(), Some(error));
}

#[test]
fn an_upload_that_was_not_run_goes_with_the_next() {
    let harness = SinkHarness::new(Some("memory://"), &[]);
    let mut writer = harness.writer(1, 0);
    writer.write(&rows(0..1)).unwrap();
    drop(writer.prepare(CheckpointId(1)).unwrap());
    writer.write(&rows(1..2)).unwrap();
    let committables = prepare(&mut *writer, 2);
    assert_eq!(
        committables.iter().map(|c| c.checkpoint.0).collect::<Vec<_>>(),
        [1, 2]
    );
    harness.sink.commit(CheckpointId(2), &committables).unwrap();
    assert_eq!(harness.content(), "0,\"a,0\"\n1,\n");
    assert_eq!(
        std::fs::read_dir(harness.dir.path().join("tmp")).unwrap().count(),
        0
    );
}

#[test]
fn an_upload_without_a_copy_that_no_longer_exists_is_lost() {
    let harness = SinkHarness::new(Some("memory://"), &[]);
    let mut writer = harness.writer(1, 0);
    writer.write(&rows(0..1)).unwrap();
    let committables = without_copies(prepare(&mut *writer, 1));
    harness.sink.commit(CheckpointId(1), &committables).unwrap();
    harness.recover(2, None);
    let error = harness.sink.commit(CheckpointId(1), &committables).unwrap_err();
    assert!(
        error.kind == ConnectorErrorKind::TransactionLost { is_partial: true }
            && error.message.contains("no longer exists"),
        "{error}"
    );
}

#[test]
fn json_lines_and_damaged_records() {
    let harness = SinkHarness::new(None, &[("format", "json")]);
    let mut writer = harness.writer(1, 0);
    writer.write(&rows(0..2)).unwrap();
    let mut committables = prepare(&mut *writer, 1);
    harness.sink.commit(CheckpointId(1), &committables).unwrap();
    assert_eq!(
        harness.content(),
        "{\"id\":0,\"s\":\"a,0\"}\n{\"id\":1,\"s\":null}\n"
    );
    committables[0].data = b"{\"v\":2}".to_vec();
    assert!(matches!(
        harness.sink.commit(CheckpointId(1), &committables),
        Err(ref e) if e.kind == ConnectorErrorKind::Conflict
    ));
    assert_eq!(harness.sink.properties().location, Some(harness.path.clone()));
}

/// A sink on `harness`'s directory that makes directories durable in its own way.
fn local(harness: &SinkHarness, sync: crate::sink::local::SyncFile) -> crate::sink::local::LocalSink {
    let table = test_table("filesystem", &[("path", "x"), ("format", "csv")], &COLUMNS);
    let (_, output) = crate::sink::output::SinkOptions::new(&table).unwrap();
    crate::sink::local::LocalSink::new(harness.path.clone().into(), output).syncing_by(sync)
}

#[test]
fn a_failed_directory_sync_is_not_retriable() {
    let harness = SinkHarness::new(None, &[]);
    let mut writer = harness.writer(1, 0);
    writer.write(&rows(0..1)).unwrap();
    let committables = prepare(&mut *writer, 1);
    let broken = local(&harness, |_| Err(std::io::Error::other("the disk is gone")));
    for result in [
        broken.commit(CheckpointId(1), &committables),
        broken.recover(JOB, AttemptId(2), Some(CheckpointId(1))),
    ] {
        let error = result.unwrap_err();
        assert!(
            error.kind == ConnectorErrorKind::Sync && error.message.contains("the disk is gone"),
            "{error}"
        );
    }
    // A writer whose output cannot be made durable has lost it: the attempt fails with it.
    let context = SinkContext {
        job: JOB,
        attempt: AttemptId(2),
        parallelism: 2,
        tmp_dir: harness.dir.path().join("tmp"),
        ..holdfast_base::testing::sink_context()
    };
    let mut writer = broken.writer(context).unwrap();
    writer.write(&rows(1..2)).unwrap();
    assert!(matches!(
        writer.prepare(CheckpointId(2)).unwrap()(),
        Err(ref e) if e.kind == ConnectorErrorKind::Sync
    ));
    assert!(writer.write(&rows(2..3)).is_err());
    assert!(writer.prepare(CheckpointId(3)).is_err());
}

#[test]
fn recovery_syncs_the_directory_even_if_nothing_was_left_to_remove() {
    use std::sync::atomic::{AtomicU32, Ordering};
    static SYNCS: AtomicU32 = AtomicU32::new(0);
    let harness = SinkHarness::new(None, &[]);
    let sink = local(&harness, |_| {
        SYNCS.fetch_add(1, Ordering::SeqCst);
        Ok(())
    });
    // Without a directory there is nothing to sync.
    sink.recover(JOB, AttemptId(2), None).unwrap();
    assert_eq!(SYNCS.load(Ordering::SeqCst), 0);
    drop(harness.writer(1, 0));
    sink.recover(JOB, AttemptId(2), None).unwrap();
    assert_eq!(SYNCS.load(Ordering::SeqCst), 1);
}

#[test]
fn a_restart_does_not_wait_for_the_listing_of_a_large_directory() {
    use std::sync::Barrier;
    static SYNC: Barrier = Barrier::new(2);
    let harness = SinkHarness::new(None, &[]);
    let mut writer = harness.writer(1, 0);
    writer.write(&rows(0..1)).unwrap();
    prepare(&mut *writer, 2);
    let directory = std::path::Path::new(&harness.path);
    let pending = directory.join(harness.all().pop_first().unwrap().0);
    for number in 0..crate::sink::local::NAMES_WAITED_FOR {
        std::fs::hard_link(&pending, directory.join(number.to_string())).unwrap();
    }
    // The sync ends the removal, and would block a recovery that waits for it.
    let sink = local(&harness, |_| {
        SYNC.wait();
        Ok(())
    });
    let scope = CommitScope {
        is_newest: true,
        ..CommitScope::of_recovery(JOB, AttemptId(2), Some(CheckpointId(1)))
    };
    sink.conclude(&scope).unwrap();
    SYNC.wait();
    assert!(!pending.exists());
}

/// A worker that only seemed dead commits checkpoint 4 while another one goes back to checkpoint 3.
#[test]
fn a_commit_that_still_runs_cannot_bring_back_what_recovery_undoes() {
    let harness = SinkHarness::new(None, &[]);
    let mut writer = harness.writer(5, 0);
    let mut committables = Vec::new();
    for checkpoint in [3, 4] {
        writer.write(&rows(checkpoint..checkpoint + 1)).unwrap();
        committables.push(prepare(&mut *writer, checkpoint.cast_unsigned()));
    }
    harness.sink.commit(CheckpointId(3), &committables[0]).unwrap();
    let is_abandoned = |name: &str| {
        let name = crate::sink::names::parse(name, JOB, "csv");
        name.is_some_and(|name| name.is_abandoned(AttemptId(6), Some(CheckpointId(3))))
    };
    let sink = local(&harness, |_| Ok(()));
    let mut listings = 0;
    let list = || {
        listings += 1;
        let mut names: Vec<String> = harness.all().into_keys().collect();
        if listings == 1 {
            // The stale commit renames its file in the middle of the first listing, which shows neither name.
            names.retain(|name| !is_abandoned(name));
            harness.sink.commit(CheckpointId(4), &committables[1]).unwrap();
        }
        Ok(names)
    };
    sink.sweep(list, is_abandoned).unwrap();
    assert!(listings >= 3, "{listings}");
    assert_eq!(harness.content(), "3,\n");
    // And what it does later fails.
    assert!(matches!(
        harness.sink.commit(CheckpointId(4), &committables[1]),
        Err(ref e) if e.kind == ConnectorErrorKind::Conflict
    ));
    assert_eq!(harness.content(), "3,\n");
}
