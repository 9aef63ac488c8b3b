//! Reads the state from the data directory of a stopped coordinator, for `holdfast recover`.
//!
//! It writes nothing there. The disk may be full or read-only, and may hold the last copy.

use crate::api::{LogStoreKind, StartError};
use crate::identity::{DirLock, cluster_name_of};
use crate::snapshots::{newest_snapshot, snapshots_of};
use crate::store;
use crate::types::RaftPayload;
use holdfast_machine::{Proposal, State};
use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use tempfile::TempDir;

/// Bytes of the log that are read at once.
const READ_BYTES: usize = 4 << 20;

/// The state after the last entry on this disk, and the index of the last one that the coordinator knows to be committed.
///
/// The commit index is saved late, so entries after it may have been acknowledged. See [`State::apply_uncommitted`].
///
/// # Errors
/// If the directory is not a coordinator's, is in use, or is corrupt.
pub fn read_state(data_dir: &Path) -> Result<(State, u64), StartError> {
    let unreadable = |source: io::Error| StartError::Storage {
        path: data_dir.to_owned(),
        source,
    };
    let name = cluster_name_of(data_dir).map_err(|error| {
        unreadable(io::Error::new(
            error.kind(),
            format!("not a coordinator's data directory: {error}"),
        ))
    })?;
    let _lock = DirLock::take_for_reading(data_dir)?;
    let kinds = [LogStoreKind::RaftLog, LogStoreKind::RocksDb, LogStoreKind::Sled];
    let mut logs = kinds
        .into_iter()
        .map(|kind| (kind, store::log_dir_of(data_dir, kind)));
    let (kind, log_dir) = logs
        .find(|(_, dir)| dir.is_dir())
        .ok_or_else(|| unreadable(io::Error::new(io::ErrorKind::NotFound, "it has no Raft log")))?;
    // Opening a log repairs its end.
    let copy = copy_to_temporary(&log_dir).map_err(|error| {
        let advice = "set TMPDIR to a directory with enough space";
        unreadable(io::Error::new(
            error.kind(),
            format!("failed to copy its Raft log ({error}); {advice}"),
        ))
    })?;
    let log = store::open_with(kind, copy.path(), unreadable)?.backend();
    let replay = || -> io::Result<(State, u64)> {
        let mut state = match newest_snapshot(&snapshots_of(data_dir), &name)? {
            Some(body) => State::read_snapshot(&mut body.reader()).map_err(io::Error::other)?,
            None => State::default(),
        };
        let committed = log.committed()?.map_or(0, |id| id.index()).max(state.applied);
        let last = log.bounds()?.last.map_or(0, |id| id.index()).max(committed);
        while state.applied < last {
            let next = state.applied + 1;
            let entries = log.read(next..last + 1, READ_BYTES)?;
            if entries.first().is_none_or(|entry| entry.log_id.index() != next) {
                return Err(io::Error::other(format!("entry {next} is missing from its log")));
            }
            for entry in entries {
                let index = entry.log_id.index();
                match entry.payload {
                    RaftPayload::Normal(command) => {
                        let proposal = Proposal::decode(&command.0).map_err(io::Error::other)?;
                        match index <= committed {
                            true => drop(state.apply(index, &proposal)),
                            false => state.apply_uncommitted(index, &proposal),
                        }
                    }
                    RaftPayload::Blank | RaftPayload::Membership(_) => state.skip(index),
                }
            }
        }
        Ok((state, committed))
    };
    replay().map_err(unreadable)
}

fn copy_to_temporary(dir: &Path) -> io::Result<TempDir> {
    let copy = tempfile::Builder::new()
        .prefix("holdfast-log-")
        .permissions(Permissions::from_mode(0o700))
        .tempdir()?;
    copy_tree(dir, copy.path())?;
    Ok(copy)
}

fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let copy = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            std::fs::create_dir(&copy)?;
            copy_tree(&entry.path(), &copy)?;
        } else {
            io::copy(&mut File::open(entry.path())?, &mut File::create(copy)?)?;
        }
    }
    Ok(())
}
