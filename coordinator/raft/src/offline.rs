//! Reads the state from the data directory of a stopped coordinator, for `holdfast recover`.
//!
//! It writes nothing there. The disk may be full or read-only, and may hold the last copy.

use crate::api::{LogStoreKind, StartError};
use crate::identity::{DirLock, cluster_name_of};
use crate::reversion::stored_commit_index;
use crate::snapshots::{newest_snapshot, snapshots_of};
use crate::store::{self, LogBackend, OnCorruption};
use crate::types::RaftPayload;
use holdfast_machine::{Proposal, State};
use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use tempfile::TempDir;

/// Bytes of the log that are read at once.
const READ_BYTES: usize = 4 << 20;

/// What a coordinator's disk has of its cluster.
#[derive(Debug)]
pub struct DiskState {
    /// The state after the last intact entry.
    pub state: State,
    /// The index of the last entry that the coordinator knows to be committed. It is saved late, so later entries may have been
    /// acknowledged. See [`State::apply_uncommitted`].
    pub committed: u64,
    /// Why only a prefix of the log was read.
    pub corruption: Option<String>,
}

/// Reads the newest snapshot, and the log up to its first corrupt record.
///
/// # Errors
/// If the directory is not a coordinator's or is in use, if its snapshot is corrupt, or if nothing of its log is intact.
pub fn read_state(data_dir: &Path) -> Result<DiskState, StartError> {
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
    let mut state = match newest_snapshot(&snapshots_of(data_dir), &name).map_err(unreadable)? {
        Some(body) => {
            State::read_snapshot(&mut body.reader()).map_err(|error| unreadable(io::Error::other(error)))?
        }
        None => State::default(),
    };
    let open = |on_corruption| store::open_with(kind, copy.path(), on_corruption, unreadable);
    let (log, mut corruption) = match open(OnCorruption::Refuse) {
        Ok(log) => (Some(log), None),
        Err(error @ StartError::Storage { .. }) => (open(OnCorruption::KeepPrefix).ok(), Some(error)),
        Err(error) => return Err(error),
    };
    let mut committed = state.applied;
    if let Some(log) = log.map(|log| log.backend()) {
        committed = committed.max(log.committed().map_err(unreadable)?.map_or(0, |id| id.index()));
        let replayed = replay(&*log, &mut state, committed).map_err(unreadable)?;
        corruption = corruption.or(replayed.map(unreadable));
    }
    // sled drops a corrupt record with all later ones in silence, and a truncated file looks intact in every store.
    let missing = stored_commit_index(data_dir).filter(|index| *index > state.applied);
    let corruption = corruption.or(missing.map(|index| {
        let last = state.applied;
        unreadable(io::Error::other(format!(
            "its log ends at entry {last}, but entry {index} was committed"
        )))
    }));
    // The copy is deleted, so a message names the original files.
    let (copy, log_dir) = (copy.path().to_string_lossy(), log_dir.to_string_lossy());
    match corruption {
        Some(StartError::Storage { source, .. }) if state.cluster.is_none() => {
            let cause = source.to_string().replace(&*copy, &log_dir);
            let advice =
                "use another coordinator's disk, or recover from snapshot storage without --from-disk";
            let text = format!("no entry of its Raft log can be read ({cause}); {advice}");
            Err(unreadable(io::Error::new(source.kind(), text)))
        }
        _ => Ok(DiskState {
            committed: committed.min(state.applied),
            state,
            corruption: corruption.map(|error| error.to_string().replace(&*copy, &log_dir)),
        }),
    }
}

/// Applies the entries after `state`. Returns why it has stopped before the end of the log, if it has.
///
/// # Errors
/// If an intact entry is of a later release.
fn replay(log: &dyn LogBackend, state: &mut State, committed: u64) -> io::Result<Option<io::Error>> {
    let last = log.bounds()?.last.map_or(0, |id| id.index()).max(committed);
    while state.applied < last {
        let next = state.applied + 1;
        let entries = match log.read(next..last + 1, READ_BYTES) {
            Ok(entries) => entries,
            Err(error) => return Ok(Some(error)),
        };
        if entries.first().is_none_or(|entry| entry.log_id.index() != next) {
            return Ok(Some(io::Error::other(format!(
                "entry {next} is missing from its log"
            ))));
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
    Ok(None)
}

fn copy_to_temporary(dir: &Path) -> io::Result<TempDir> {
    let copy = tempfile::Builder::new()
        .prefix("holdfast-log-")
        .permissions(Permissions::from_mode(0o700))
        .tempdir()?;
    copy_tree(dir, copy.path())?;
    Ok(copy)
}

pub(crate) fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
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
