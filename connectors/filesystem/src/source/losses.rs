//! The losses of the file source: files that are removed or replaced while their rows matter, lines that continue after
//! they were read, and lines that a drain cannot read.
//!
//! A removal or a replacement is named after its file and not after a position, because the job restarts from an earlier one.
//! The file may be put back and changed again, so an acceptance holds only for a reader's first scan.

use super::file::{SourcePath, stat_of};
use super::position::FilePosition;
use super::segments::{file_of, stem_of};
use super::table::{FileListing, FileTable};
use holdfast_dataflow::connector::{ConnectorError, SourceContext, SplitState};
use holdfast_dataflow::loss::Loss;
use holdfast_dataflow::warnings::Warnings;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

const CHANGED_FILES: &str = "input files that were removed or replaced, so that rows are missing or repeated";
const CONTINUED_LINES: &str = "last lines of files that were continued after they had been read";
const OPEN_LINES: &str = "last lines that a drain has not read because their files were open for writing";
const SKIPPED_KEYS: &str = "listings with objects that are not read because their keys are not valid paths";

/// What has happened to a file.
#[derive(Debug, Clone, Copy)]
pub(super) enum FileChange<'a> {
    /// It was removed or emptied when it was read up to this place.
    Removed(&'a str),
    RemovedUnread,
    /// It has other content since it was read up to this place.
    Replaced(&'a str),
    ReplacedAfterItsEnd,
    /// Its size and its end are as they were, and earlier text differs.
    Edited,
    /// It is gone, and this new file begins with its few bytes.
    MayContinueAs(&'a Path),
}

impl FileChange<'_> {
    /// How many accepted changes of other files cover this one too.
    fn acceptances_to_cover(self) -> usize {
        match self {
            Self::Removed(_) | Self::RemovedUnread => 1,
            Self::Replaced(_) | Self::ReplacedAfterItsEnd | Self::Edited | Self::MayContinueAs(_) => 2,
        }
    }

    fn message(self, path: &Path) -> String {
        let event = match self {
            Self::Removed(place) => format!(
                "was removed or emptied when it had been read up to {place}, so the rest of its rows is missing; put it back to \
                 have them read"
            ),
            Self::RemovedUnread => {
                "was removed before it was read, so its rows are missing; put it back to have them read".to_owned()
            }
            Self::Replaced(place) => format!(
                "was replaced when it had been read up to {place}, so the rest of its rows is missing, and the new version would \
                 be read from its beginning; put the old version back, and write new rows to a new file"
            ),
            Self::ReplacedAfterItsEnd => {
                "was replaced after it had been read, so the rows of both versions would count; put the old version back, and \
                 write new rows to a new file"
                    .to_owned()
            }
            Self::Edited => {
                "was edited after it had been read, so the output has the rows of the old version; correct them there".to_owned()
            }
            Self::MayContinueAs(new) => format!(
                "is gone, and the new file '{}' begins with its rows, which would count twice if it is the same file; give \
                 that file the old name to have only its new rows read",
                new.display()
            ),
        };
        format!("file '{}' {event}", path.display())
    }
}

/// Blocks one reader at the changes of its monitored files.
///
/// One command can remove many files of several subtasks. So an acceptance covers all removals that the first scan after it
/// finds. A replaced file would be read again, so it blocks by its own name. Its message says that a second acceptance covers
/// all changes, because one command can also replace many files.
pub(super) struct FileLosses {
    warnings: Arc<Warnings>,
    root: String,
    /// Until the first scan: the identities of the restored files, of any subtask, whose losses a user has accepted.
    accepted: BTreeSet<u64>,
    /// How many of them the current scan misses.
    scan_acceptances: usize,
    /// How many scans have begun.
    scans: u64,
}

impl FileLosses {
    pub(super) fn new(
        table: &FileTable,
        context: &SourceContext,
        restored: &[SplitState],
    ) -> Result<Self, ConnectorError> {
        let mut losses = Self {
            warnings: Arc::clone(&context.warnings),
            root: table.root.display().to_string(),
            accepted: BTreeSet::new(),
            scan_acceptances: 0,
            scans: 0,
        };
        let is_directory = table.root.is_dir();
        for state in restored.iter().filter(|_| table.monitor.is_some()) {
            let position = FilePosition::decode(&state.split_id, &state.position)?;
            let name = position.moved_to.as_deref().unwrap_or(file_of(&state.split_id));
            let path = match is_directory {
                true => table.root.join(name),
                false => table.root.with_file_name(name),
            };
            let loss = losses.loss(
                &state.split_id,
                &position,
                new_version(&path, &position, false),
                String::new(),
            );
            if !position.is_gone && losses.warnings.has_accepted(&loss) {
                losses
                    .accepted
                    .extend(position.identity.map(|identity| identity.object));
            }
        }
        Ok(losses)
    }

    fn loss(&self, split: &str, position: &FilePosition, new_version: u64, message: String) -> Loss {
        let occurrence = format!("{} {new_version:x}", self.occurrence(split, position));
        Loss::new(CHANGED_FILES, &occurrence, message).recurring()
    }

    /// A change that a later scan finds has happened after the acceptance.
    fn block_at_change(&self, loss: &Loss) -> Result<(), ConnectorError> {
        match self.scans {
            ..=1 => self.warnings.block_unless_accepted(loss),
            _ => Err(loss.to_error()),
        }
    }

    fn occurrence(&self, split: &str, position: &FilePosition) -> String {
        let object = position.identity.map_or(0, |identity| identity.object);
        format!("{}/{} {object:x}", self.root, stem_of(split))
    }

    /// Blocks a drain at a last line without a line break, whose file a process has open for writing.
    pub(super) fn block_at_open_line(
        &self,
        split: &str,
        path: &Path,
        position: &FilePosition,
    ) -> Result<(), ConnectorError> {
        let message = format!(
            "{}, line {}: the line has no line break, and a process has the file open for writing, so the drain would end \
             without its row; close the file, run `holdfast accept`, and repeat the stop. The row is missing if the file is \
             still open then",
            path.display(),
            position.line
        );
        // A writer that goes on has another open line at each try, and the job ends with the first drain that passes one.
        let loss = Loss::new(OPEN_LINES, &self.occurrence(split, position), message);
        self.warnings.block_unless_accepted(&loss)
    }

    /// Blocks at the next file of a gone file's name. The loss is that of a replacement, which a restart from an earlier
    /// checkpoint finds instead.
    pub(super) fn block_at_successor(
        &self,
        split: &str,
        path: &Path,
        position: &FilePosition,
    ) -> Result<(), ConnectorError> {
        let message = format!(
            "file '{}' was replaced after it had been read and then removed or emptied, so the rows of both versions would \
             count; remove the new version, and write only new rows to a new file",
            path.display()
        );
        let loss = self.loss(split, position, new_version(path, position, false), message);
        self.block_at_change(&loss)
    }

    /// Blocks at a file whose backup was read before it.
    pub(super) fn block_at_original(
        &self,
        split: &str,
        path: &Path,
        backup: &Path,
        position: &FilePosition,
    ) -> Result<(), ConnectorError> {
        let message = format!(
            "file '{}' repeats the rows of its backup '{}', which was read as a file of its own, so they would count twice; \
             remove the file, and write only new rows to a new file",
            path.display(),
            backup.display()
        );
        let loss = self.loss(split, position, new_version(path, position, false), message);
        self.block_at_change(&loss)
    }

    /// A file that was put back before its loss was accepted covers no others.
    pub(super) fn begin_scan(&mut self, files: &FileListing) {
        self.scans += 1;
        let is_missing = |object: &u64| files.values().all(|found| found.stat.object != *object);
        self.scan_acceptances = std::mem::take(&mut self.accepted)
            .into_iter()
            .filter(is_missing)
            .count();
    }

    /// `position` is that of the file before the change.
    pub(super) fn block(
        &self,
        split: &str,
        path: &Path,
        position: &FilePosition,
        change: FileChange<'_>,
    ) -> Result<(), ConnectorError> {
        let message = change.message(path);
        if self.scan_acceptances >= change.acceptances_to_cover() {
            self.warnings
                .report(CHANGED_FILES, 1, || format!("accepted: {message}"));
            return Ok(());
        }
        let covered = match self.scan_acceptances {
            0 => "gone",
            _ => "replaced or gone",
        };
        let message = format!(
            "{message}. Accepting this also accepts the table's other files that are {covered} by then"
        );
        let version = new_version(path, position, matches!(change, FileChange::Edited));
        self.block_at_change(&self.loss(split, position, version, message))
    }
}

/// Tells the local files apart that replace the one of `position`, and stays the same while they grow. An edit in place is
/// known by its time. 0 if nothing with content is there, or the old file is.
fn new_version(path: &Path, position: &FilePosition, is_edit: bool) -> u64 {
    let Ok(metadata) = std::fs::metadata(path) else {
        return 0;
    };
    let stat = stat_of(&metadata);
    let is_old = position
        .identity
        .is_some_and(|identity| identity.object == stat.object);
    if is_old && is_edit {
        stat.mtime_ns.cast_unsigned()
    } else if is_old || stat.size == 0 {
        0
    } else {
        stat.object
    }
}

/// Blocks at a file of a bounded table that was emptied when it was read up to `place`.
pub(super) fn block_at_emptied_file(
    context: &SourceContext,
    path: &Path,
    place: &str,
) -> Result<(), ConnectorError> {
    let message = FileChange::Removed(place).message(path);
    let loss = Loss::new(CHANGED_FILES, &path.to_string_lossy(), message);
    context.warnings.block_unless_accepted(&loss)
}

/// Blocks at a last line that was read up to `position` without its line break, and has more text now.
pub(super) fn block_at_continued_line(
    context: &SourceContext,
    path: &Path,
    position: &FilePosition,
) -> Result<(), ConnectorError> {
    let occurrence = format!("{} {} {:?}", path.display(), position.offset, position.tail);
    let message = format!(
        "{}, line {}: the line was read without its line break when the file was closed, and has been continued since, so its \
         row is truncated or counts twice; correct that row in the output, and append only whole lines",
        path.display(),
        position.line.saturating_sub(1)
    );
    context
        .warnings
        .block_unless_accepted(&Loss::new(CONTINUED_LINES, &occurrence, message))
}

/// Blocks at the objects of a table that its listings leave out.
pub(super) fn block_at_skipped_keys(
    context: &SourceContext,
    root: &Path,
    keys: &[String],
) -> Result<(), ConnectorError> {
    let Some(first) = keys.first() else {
        return Ok(());
    };
    let message = format!(
        "the object '{first}' in '{}' cannot be read because its key is not a valid path, so its rows are missing; move it to \
         another key ({} such objects in all)",
        root.display(),
        keys.len()
    );
    let occurrence = format!("{} {keys:?}", root.display());
    context
        .warnings
        .block_unless_accepted(&Loss::new(SKIPPED_KEYS, &occurrence, message))
}

/// Finds the files that were renamed or compressed before their first read, when only their listing is known of them.
pub(super) struct RenamedFiles<'a> {
    files: &'a FileListing,
    objects: BTreeSet<u64>,
    /// By [`SourcePath::content_mark`].
    by_mark: BTreeMap<i64, Vec<&'a str>>,
}

impl<'a> RenamedFiles<'a> {
    pub(super) fn among(files: &'a FileListing) -> Self {
        let mut by_mark = BTreeMap::<i64, Vec<&str>>::new();
        for (name, found) in files {
            let mark = found.path.content_mark(found.stat.size, found.stat.mtime_ns);
            by_mark.entry(mark).or_default().push(name);
        }
        Self {
            files,
            objects: files.values().map(|found| found.stat.object).collect(),
            by_mark,
        }
    }

    /// Whether the file that was listed at `path` is there under another name.
    pub(super) fn has(&self, path: &SourcePath, listed: &FilePosition) -> bool {
        let old_name = path.file_name().unwrap_or_default().as_encoded_bytes();
        let alike = self.by_mark.get(&path.content_mark(listed.size, listed.mtime_ns));
        let mut alike = alike.into_iter().flatten().map(|name| &self.files[*name]);
        let has_identity = listed
            .identity
            .is_some_and(|identity| self.objects.contains(&identity.object));
        has_identity
            || alike.any(|found| {
                let name = found.path.file_name().unwrap_or_default().as_encoded_bytes();
                match path.is_immutable() {
                    true => path.has_same_tag(found.stat, listed.mtime_ns),
                    false => name.starts_with(old_name),
                }
            })
    }
}
