//! A flipped byte in the newest checkpoint: its checksum tells, and a user accepts the previous one.

use anyhow::{Context, Result, ensure};
use std::path::{Path, PathBuf};
use std::time::Duration;
use test_kit::cluster::{Cluster, Options, with_cluster};
use test_kit::output::check_numbers_job;
use test_kit::script::Numbers;
use test_kit::wait::{self, LATER, SOON};

/// All files below a directory.
fn files_below(dir: &Path, found: &mut Vec<PathBuf>) -> Result<()> {
    for entry in std::fs::read_dir(dir).with_context(|| dir.display().to_string())? {
        let path = entry?.path();
        if path.is_dir() {
            files_below(&path, found)?;
        } else {
            found.push(path);
        }
    }
    Ok(())
}

/// Flips a bit in the middle of every file of a checkpoint whose name has this ending.
fn damage(storage: &Path, checkpoint: u64, ending: &str) -> Result<usize> {
    let mut files = Vec::new();
    files_below(storage, &mut files)?;
    let number = format!("{checkpoint:010}");
    let mut damaged = 0;
    for file in files {
        let ours = file.components().any(|c| c.as_os_str() == number.as_str());
        if !ours || !file.to_string_lossy().ends_with(ending) {
            continue;
        }
        let mut bytes = std::fs::read(&file)?;
        let middle = bytes.len() / 2;
        if let Some(byte) = bytes.get_mut(middle) {
            *byte ^= 0x10;
            damaged += 1;
        }
        std::fs::write(&file, bytes)?;
    }
    Ok(damaged)
}

#[test]
fn corrupt_snapshot_falls_back_and_is_reported() {
    with_cluster("corrupt-snapshot", Options::relaxed(), |cluster| {
        // It holds all of this small state.
        falls_back(cluster, "manifest")
    });
}

/// `STATE_BACKEND=rocksdb` tries a binary that has it.
#[test]
fn a_damaged_object_of_large_state_falls_back_too() {
    let backend = std::env::var("STATE_BACKEND").unwrap_or_else(|_| "hashmap".to_owned());
    let local = tempfile::tempdir().expect("a directory");
    let options = Options::relaxed()
        .set("execution.checkpointing.data-inline-threshold", "0")
        .set("state.backend.type", &backend)
        .set(
            "state.backend.rocksdb.localdir",
            &local.path().display().to_string(),
        );
    with_cluster("corrupt-object", options, |cluster| {
        falls_back(cluster, "keyed")?;
        wait::until_true("the directories of killed and of ended tasks to go", SOON, || {
            Ok(std::fs::read_dir(local.path())?.next().is_none())
        })
    });
}

fn falls_back(cluster: &mut Cluster, ending: &str) -> Result<()> {
    let mut spec = Numbers::lasting(20, &cluster.home().join("out"));
    // Long enough that no checkpoint completes between the look and the kill.
    spec.checkpoint = Duration::from_secs(3);
    let id = cluster.submit_running(&spec.sql())?;
    cluster.wait_checkpoints(&id, 2)?;
    let newest = cluster.wait_checkpoints(&id, 1)?.latest;
    cluster.kill_all()?;
    let damaged = damage(&cluster.dir().join("checkpoints"), newest, ending)?;
    ensure!(
        damaged > 0,
        "checkpoint {newest} has no state file below {}",
        cluster.dir().display()
    );
    println!("    damaged {damaged} files of checkpoint {newest}");
    cluster.up()?;
    wait::until_true("the question before visible files are replaced", LATER, || {
        cluster.accept_fallback(&id)
    })?;
    cluster.wait_running(&id)?;
    let told = wait::until("the damaged checkpoint among the exceptions", SOON, || {
        let exceptions = cluster.exceptions(&id)?.to_string();
        Ok(exceptions.contains("checkpoint").then_some(exceptions))
    })?;
    ensure!(
        told.contains(&format!("checkpoint {newest} cannot be restored")),
        "the exceptions do not name checkpoint {newest}: {told}"
    );
    wait::until_true("a restore of an older checkpoint", SOON, || {
        let checkpoints = cluster.checkpoints_json(&id)?;
        let restored = checkpoints["latest"]["restored"]["id"].as_u64();
        Ok(restored.is_some_and(|restored| restored < newest))
    })?;
    cluster.wait_state(&id, "FINISHED", LATER)?;
    check_numbers_job(&spec)?;
    Ok(())
}
