//! Checks that the files which a job would replay are unchanged, by their names, sizes, modification times and the
//! checksums in their positions.

use super::fingerprint::bytes_before;
use super::position::{FilePosition, LISTED};
use super::segments::file_of;
use super::stream::checksum;
use super::table::{FileListing, FileTable, ListedFile};
use crate::io_error;
use holdfast_dataflow::connector::{ConnectorError, Replay, SplitState};
use holdfast_formats::{FileCodec, identify};
use std::collections::{BTreeMap, BTreeSet};

/// See [`holdfast_dataflow::connector::Source::check_replay`].
pub(super) fn check(table: &FileTable, format: &FileCodec, replay: &Replay) -> Result<(), ConnectorError> {
    let files = table.files()?;
    let is_watched = table.monitor.is_some();
    if let Some(from) = replay.from.as_ref().filter(|_| !is_watched) {
        // The restored checkpoint lists all files that the job will ever read.
        let mut unfinished = splits(from).filter(|split| !split.finished);
        return unfinished.try_for_each(|split| check_file(&files, format, split));
    }
    let before = splits(replay.from.as_deref().unwrap_or_default());
    let before: BTreeMap<&str, &SplitState> = before.map(|split| (split.split_id.as_str(), split)).collect();
    let newest = replay.known_end()?;
    for split in splits(newest) {
        let earlier = before.get(split.split_id.as_str()).copied();
        if progress(split)? != earlier.map(progress).transpose()?.unwrap_or_default() {
            check_file(&files, format, split)?;
        }
    }
    let known: BTreeSet<&str> = splits(newest).map(|split| file_of(&split.split_id)).collect();
    let mut added = files
        .iter()
        .filter(|(name, file)| file.is_wanted && !known.contains(name.as_str()));
    match added.next().filter(|_| !is_watched) {
        Some((name, _)) => Err(ConnectorError::conflict(format!(
            "file '{name}' was added after the job's start"
        ))),
        None => Ok(()),
    }
}

/// See [`holdfast_dataflow::connector::Source::missing_input`].
pub(super) fn missing_file(
    table: &FileTable,
    format: &FileCodec,
    read: &[SplitState],
) -> Result<Option<String>, ConnectorError> {
    if read.is_empty() {
        return Ok(None);
    }
    let files = table.files()?;
    let by_object: BTreeMap<u64, &ListedFile> = files.values().map(|file| (file.stat.object, file)).collect();
    for split in splits(read) {
        let position = FilePosition::decode(&split.split_id, &split.position)?;
        let name = position.moved_to.as_deref().unwrap_or(file_of(&split.split_id));
        let renamed = position
            .identity
            .and_then(|identity| by_object.get(&identity.object).copied());
        let mut is_there = position.offset == 0;
        for file in files.get(name).into_iter().chain(renamed) {
            is_there = is_there || has_read_rows(file, format, &position)?;
        }
        if !is_there {
            return Ok(Some(format!("file '{name}' was removed or replaced")));
        }
    }
    Ok(None)
}

/// Whether a file has the rows before a position, also if it was copied or has grown.
fn has_read_rows(
    file: &ListedFile,
    format: &FileCodec,
    position: &FilePosition,
) -> Result<bool, ConnectorError> {
    let stat = &file.stat;
    if stat.size == position.size && stat.mtime_ns == position.mtime_ns {
        return Ok(true);
    }
    // An object that the job was still reading has no size in its position.
    let may_have_grown = !file.path.is_immutable() || position.size == 0;
    let may_have_rows = position.tail.is_some() || stat.size >= position.size;
    Ok(may_have_grown && may_have_rows && has_same_content(file, format, position)?)
}

fn splits(all: &[SplitState]) -> impl Iterator<Item = &SplitState> {
    all.iter()
        .filter(|split| ![LISTED, super::repeated_snapshots::SPLIT_ID].contains(&split.split_id.as_str()))
}

/// The offset and the segment up to which a split is read, and whether that is its end.
fn progress(split: &SplitState) -> Result<(u64, u32, bool), ConnectorError> {
    let position = FilePosition::decode(&split.split_id, &split.position)?;
    let segment = position.segment.map_or(0, |segment| segment.number);
    Ok((position.offset, segment, split.finished))
}

fn check_file(files: &FileListing, format: &FileCodec, split: &SplitState) -> Result<(), ConnectorError> {
    let position = FilePosition::decode(&split.split_id, &split.position)?;
    let name = position.moved_to.as_deref().unwrap_or(file_of(&split.split_id));
    let Some(file) = files.get(name) else {
        return Err(ConnectorError::conflict(format!("file '{name}' is gone")));
    };
    let stat = &file.stat;
    let is_same = stat.size == position.size && stat.mtime_ns == position.mtime_ns;
    let is_same_file = position
        .identity
        .is_none_or(|identity| identity.object == stat.object);
    let has_grown =
        stat.size > position.size && is_same_file && !position.is_gone && !file.path.is_immutable();
    let was_never_opened = position.mtime_ns == 0 && position.offset == 0;
    match was_never_opened || ((is_same || has_grown) && has_same_content(file, format, &position)?) {
        true => Ok(()),
        false => Err(ConnectorError::conflict(format!("file '{name}' has changed"))),
    }
}

/// Compares what a position knows of its file's content. In an object store, the time has a hash of the entity tag instead.
fn has_same_content(
    file: &ListedFile,
    format: &FileCodec,
    position: &FilePosition,
) -> Result<bool, ConnectorError> {
    match (format, position.tail, position.identity) {
        _ if file.path.is_immutable() => Ok(true),
        (FileCodec::Text(_), Some(tail), _) => {
            Ok(bytes_before(&file.path, position.offset)?.is_some_and(|bytes| checksum(&bytes) == tail))
        }
        // A monitored file that was interrupted has no size.
        (FileCodec::Binary(format), _, Some(identity)) if position.size > 0 => {
            let (opened, _) = file.path.open().map_err(|e| io_error("open", &file.path, e))?;
            Ok(identify(&**format, &opened, position.size)
                .is_ok_and(|found| found == Some(identity.first_line)))
        }
        _ => Ok(true),
    }
}
