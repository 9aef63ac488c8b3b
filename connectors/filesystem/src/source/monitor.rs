//! Tracks the files of a monitored directory by their content and inode, not by their names alone.
//!
//! Logs are rotated, files are archived after they were read, and uploads are renamed when they are complete: none of these
//! is a new file. The bytes before the position are the strongest evidence. Two files may start alike and both must be read,
//! so a renamed file also needs the same inode or the same modification time. The inode alone is not enough: it is reused
//! after a deletion, and some network file systems change it.
//!
//! With several subtasks, the hash of a file's first line decides which one reads it, because its name may change. An
//! immutable object keeps its name, so that decides, and no other subtask fetches it.

use super::file::{FileStat, SourcePath};
use super::fingerprint::{
    ContentMatch, FirstLineHashes, content_match, first_line, first_line_hashes, is_copy_of,
};
use super::losses::{FileChange, RenamedFiles, block_at_continued_line};
use super::names::{NAMESAKES_MAX, NameIndex, base_name};
use super::objects::Prefetch;
use super::position::{FileIdentity, FilePosition};
use super::row_sample::RowSample;
use super::segments::{file_of, stem_of};
use super::split::FileSplit;
use super::stream::text_before;
use super::table::{FileListing, ListedFile};
use super::text_reader::TextFileReader;
use super::versions::backed_up_files;
use holdfast_dataflow::connector::{ConnectorError, SplitState};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// Files that are gone and still remembered, should they come back. Each new file takes the place of the oldest one, so that
/// the files of a directory that is unmounted for a while are not forgotten.
pub(super) const GONE_FILES_MAX: usize = 10_000;

/// Bytes that are not the same in two files by chance. A file that begins with so many of another and has its name is that file:
/// programs write a file again when something is added to it, and keep the old one under another name.
const DISTINCTIVE_BYTES: u64 = 256;

/// How a file is found that is no longer as it was.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MatchStrategy {
    /// It has its name, and has grown.
    InPlace,
    /// The file system knows it under another name.
    Renamed,
    /// It was copied, or compressed.
    SameContent,
}

impl TextFileReader {
    /// Takes up this subtask's files where a checkpoint left them.
    pub(super) fn restore_watched(&mut self, restored: Vec<SplitState>) -> Result<(), ConnectorError> {
        // A checkpoint of release 0.1.0 may have all splits of a file, of which the last one continues.
        let mut newest: BTreeMap<String, (FilePosition, SplitState)> = BTreeMap::new();
        for state in restored {
            let position = FilePosition::decode(&state.split_id, &state.position)?;
            let stem = stem_of(&state.split_id).to_owned();
            // A split that has just begun has the offset at which the previous one ended.
            let rank = (position.offset, !state.finished);
            let is_newer = newest
                .get(&stem)
                .is_none_or(|(p, s)| (p.offset, !s.finished) < rank);
            let name = file_of(&state.split_id);
            if position.offset > 0 && is_newer {
                newest.insert(stem, (position, state));
            } else if position.offset == 0 && !state.finished && self.owns(name, 0) {
                // The first scan finds it again, as a new file.
                let path = match self.is_one_file {
                    true => self.table.root.clone(),
                    false => self.table.root.join(name),
                };
                let split = FileSplit::new(state.split_id, 0, path, position, false);
                self.restored_unread.push(split);
            }
        }
        for (position, state) in newest.into_values() {
            let name = position.moved_to.as_deref().unwrap_or(file_of(&state.split_id));
            let path = match (self.is_one_file, &position.moved_to) {
                (true, None) => self.table.root.clone(),
                (true, Some(name)) => self.table.root.with_file_name(name),
                (false, _) => self.table.root.join(name),
            };
            let mut line = position.first_line();
            if line.is_none() && self.assigns_by_first_line() {
                line = self.first_line_of(&path)?.for_assignment;
            }
            if self.reads(name, line) {
                // Such an id says that the file has grown after a pause.
                let has_paused =
                    stem_of(&state.split_id) != state.split_id && !state.split_id.ends_with("//0");
                let split = self.push(state.split_id, path, position, state.finished);
                split.has_pausing_writer = has_paused && !split.finished;
            } else if let Some(sample) = &position.sample {
                for known_as in BTreeSet::from([name, file_of(&state.split_id)]) {
                    let samples = self.restored_samples.entry(known_as.to_owned()).or_default();
                    samples.push(sample.clone());
                }
            }
        }
        Ok(())
    }

    /// Looks through the directory.
    pub(super) fn scan(&mut self) -> Result<(), ConnectorError> {
        for (index, stream) in &self.open {
            self.splits[*index].position.tail = stream.tail();
        }
        let mut free = self.table.files_if_there(self.is_one_file)?;
        if self.unfinished().any(|split| !free.contains_key(split.name())) {
            // A listing can miss a file that is renamed meanwhile.
            free = self.table.files_if_there(self.is_one_file)?;
        }
        self.losses.begin_scan(&free);
        self.block_at_removed_unread(&free)?;
        self.restored_unread = Vec::new();
        free.retain(|_, found| !found.path.is_being_written());
        self.splits.iter_mut().for_each(FileSplit::check_writer);
        let backed_up = backed_up_files(&free);
        let successors = self.successors(&free);
        let (mut lost, mut unread) = (Vec::new(), Vec::new());
        let splits = self.splits.iter().enumerate();
        for (index, split) in splits.filter(|(_, split)| !split.is_dropped) {
            let found = free.get(split.name());
            if split.position.offset == 0 && !self.open.contains_key(&index) {
                // It may turn out to be one that was lost.
                unread.push(index);
            } else if found.is_some_and(|found| split.looks_like(found.stat)) {
                free.remove(split.name());
            } else {
                lost.push(index);
            }
        }
        let changed = lost.iter().filter(|index| !self.splits[**index].position.is_gone);
        let changed: Vec<(usize, String, FilePosition)> = changed
            .map(|index| (*index, &self.splits[*index]))
            .map(|(index, split)| (index, split.name().to_owned(), split.position.clone()))
            .collect();
        for strategy in [
            MatchStrategy::InPlace,
            MatchStrategy::Renamed,
            MatchStrategy::SameContent,
        ] {
            let is_new = |index: &usize| !self.splits[*index].position.is_gone;
            if strategy == MatchStrategy::Renamed && self.is_one_file && lost.iter().any(is_new) {
                free.extend(self.table.neighbours());
            }
            lost = self.find(lost, &mut free, strategy)?;
        }
        if self.table.root.is_renamed_without_identity() && !lost.is_empty() {
            lost = self.find_grown(lost, &mut free)?;
        }
        for (index, name, position) in changed {
            // The old version is still followed, under another name or because it is open.
            let split = &self.splits[index];
            if (split.name() != name || self.open.contains_key(&index))
                && let Some(successor) = free.get(&name).filter(|found| found.is_wanted)
                && self.is_new_version(&successor.path, &position)?
                && !self.is_next_log(&successor.path, split)?
            {
                let change = FileChange::ReplacedAfterItsEnd;
                self.losses.block(&split.id, &successor.path, &position, change)?;
            }
        }
        for index in lost {
            let name = self.splits[index].name().to_owned();
            let replacement = free.get(&name).map(|found| found.stat);
            match replacement {
                Some(stat) if self.adopt_rewritten(index, stat)? => drop(free.remove(&name)),
                _ => self.handle_missing(index, replacement)?,
            }
        }
        let undecided = self.compare_successors(&successors)?;
        if !unread.is_empty() {
            let originals = self.originals();
            for index in unread {
                match free.remove(self.splits[index].name()) {
                    Some(found) => self.find_unread(index, &found, &originals)?,
                    None => self.drop_split(index),
                }
            }
        }
        self.add_new_files(free, &backed_up)?;
        for split in self.splits.iter_mut().filter(|split| !split.finished) {
            split.compared = undecided.get(split.name()).copied();
        }
        Ok(())
    }

    fn unfinished(&self) -> impl Iterator<Item = &FileSplit> {
        let splits = self.splits.iter().filter(|split| !split.finished);
        splits.chain(&self.restored_unread)
    }

    /// Blocks at the files that had rows when they were listed, and are gone before their first read.
    fn block_at_removed_unread(&self, files: &FileListing) -> Result<(), ConnectorError> {
        let closed = self.splits.iter().enumerate();
        let closed = closed.filter(|(index, split)| !split.is_dropped && !self.open.contains_key(index));
        let mut removed: Vec<&FileSplit> = closed
            .map(|(_, split)| split)
            .chain(&self.restored_unread)
            .collect();
        removed.retain(|split| {
            let has_rows = (split.position.size > 0 && !split.finished) || split.has_unfinished_line();
            let is_there = || {
                files
                    .get(split.name())
                    .is_some_and(|found| found.stat.size > 0 || found.path.is_being_written())
            };
            split.position.offset == 0
                && has_rows
                && !split.is_copy
                && !is_there()
                && self.table.wanted(&split.path)
        });
        if removed.is_empty() {
            return Ok(());
        }
        let mut files = files.clone();
        if self.is_one_file {
            files.extend(self.table.neighbours());
        }
        // A log that is emptied was copied first.
        let names = NameIndex::of(files.keys().map(String::as_str));
        removed.retain(|split| {
            let is_whole = |name: &String| files[name].stat.size >= split.position.size;
            !(files.contains_key(split.name()) && names.named_after(split.name()).iter().any(is_whole))
        });
        // An emptied file still has its identity.
        files.retain(|_, found| found.stat.size > 0);
        let renamed = RenamedFiles::among(&files);
        removed.retain(|split| !renamed.has(&split.path, &split.position));
        removed
            .into_iter()
            .try_for_each(|split| self.block(split, FileChange::RemovedUnread))
    }

    fn block(&self, split: &FileSplit, change: FileChange<'_>) -> Result<(), ConnectorError> {
        self.losses.block(&split.id, &split.path, &split.position, change)
    }

    /// Finds lost files among those of which nothing was read yet. Returns the others.
    fn find(
        &mut self,
        lost: Vec<usize>,
        free: &mut FileListing,
        strategy: MatchStrategy,
    ) -> Result<Vec<usize>, ConnectorError> {
        let mut by_mark = BTreeMap::<i64, Vec<String>>::new();
        if !lost.is_empty() && strategy != MatchStrategy::InPlace {
            for (name, found) in free.iter() {
                let alike = by_mark.entry(strategy.mark(found.stat)).or_default();
                alike.push(name.clone());
            }
        }
        let (mut copies, mut others) = (NameIndex::default(), NameIndex::default());
        if !lost.is_empty() && strategy == MatchStrategy::SameContent {
            let splits = self
                .splits
                .iter()
                .filter(|split| split.is_copy && !split.is_dropped);
            copies = NameIndex::of(splits.map(FileSplit::name));
            others = NameIndex::of(free.keys().map(String::as_str));
        }
        let mut left = Vec::new();
        for index in lost {
            let mut names = candidates(&self.splits[index], free, strategy, &copies, &others);
            let mark = self.splits[index].last_seen().map(|stat| strategy.mark(stat));
            let marked = mark.and_then(|mark| by_mark.get(&mark));
            names.extend(marked.into_iter().flatten().cloned());
            match self.first_match(index, names, free)? {
                Some((name, found, content_match)) => self.rebind(index, name, &found, content_match)?,
                None => left.push(index),
            }
        }
        Ok(left)
    }

    /// Finds lost files that were both appended to and renamed, among the new files with the same first line. Returns the others.
    fn find_grown(&mut self, lost: Vec<usize>, free: &mut FileListing) -> Result<Vec<usize>, ConnectorError> {
        let splits = self
            .splits
            .iter()
            .filter(|split| !split.is_dropped && !split.position.is_gone);
        let known: BTreeSet<&str> = splits.map(FileSplit::name).collect();
        let mut by_line = BTreeMap::<u64, Vec<String>>::new();
        for (name, found) in free.iter() {
            let is_new = found.is_wanted && !known.contains(name.as_str()) && !self.others.contains_key(name);
            if is_new && let Some(line) = first_line(&found.path, &*self.format, &*self.decoder)? {
                by_line.entry(line).or_default().push(name.clone());
            }
        }
        let mut left = Vec::new();
        for index in lost {
            let position = &self.splits[index].position;
            let alike = position.first_line().and_then(|line| by_line.get(&line));
            let is_longer = |name: &&String| {
                free.get(*name)
                    .is_some_and(|found| found.stat.size > position.size)
            };
            let names = alike.into_iter().flatten().filter(is_longer).cloned().collect();
            let is_distinctive = position.offset >= DISTINCTIVE_BYTES;
            match self.first_match(index, names, free)? {
                Some((name, found, content_match)) if is_distinctive => {
                    self.rebind(index, name, &found, content_match)?;
                    continue;
                }
                Some((name, found, _)) => {
                    if !position.is_gone {
                        self.block(&self.splits[index], FileChange::MayContinueAs(&found.path))?;
                    }
                    free.insert(name, found);
                }
                None => {}
            }
            left.push(index);
        }
        Ok(left)
    }

    /// Takes the first of some files that holds what was read of a split's.
    fn first_match(
        &self,
        index: usize,
        names: Vec<String>,
        free: &mut FileListing,
    ) -> Result<Option<(String, ListedFile, ContentMatch)>, ConnectorError> {
        for name in names {
            let Some(found) = free.get(&name) else {
                continue;
            };
            if let Some(content_match) =
                content_match(found, &self.splits[index].position, &*self.format, &*self.decoder)?
            {
                let taken = free.remove_entry(&name);
                return Ok(taken.map(|(name, found)| (name, found, content_match)));
            }
        }
        Ok(None)
    }

    /// A file that was lost is this one.
    fn rebind(
        &mut self,
        index: usize,
        name: String,
        found: &ListedFile,
        content_match: ContentMatch,
    ) -> Result<(), ConnectorError> {
        let split = &mut self.splits[index];
        let before = split.position.clone();
        let has_same_name = split.name() == name;
        let position = &mut split.position;
        split.path.clone_from(&found.path);
        split.found = Some(found.stat);
        position.moved_to = (name != file_of(&split.id)).then_some(name);
        let is_resumed = was_interrupted(position) && content_match == ContentMatch::Same;
        // While the reader starts it cannot add a split: the next scan finds the file again.
        position.is_gone = is_resumed && self.is_starting;
        position.set_successor_judged(false);
        if let Some(identity) = &mut position.identity {
            identity.object = found.stat.object;
        }
        if content_match == ContentMatch::Compressed {
            // What was not read of it by then is read out of that.
            let has_read_all = position.has_read_all();
            position.tail = None;
            (position.size, position.mtime_ns) = (found.stat.size, found.stat.mtime_ns);
            if has_read_all {
                self.end_split(index);
            }
            return Ok(());
        }
        let has_grown = position.tail.is_some() && found.stat.size > position.size;
        let is_replaced = match found.path.is_remote() {
            true => found.path.is_immutable() && !found.path.has_same_tag(found.stat, position.mtime_ns),
            false => has_same_name && found.stat.mtime_ns != position.mtime_ns,
        };
        if is_replaced && split.finished && !has_grown && !is_resumed {
            let is_same =
                |known| text_before(&found.path, position.offset).is_some_and(|text| text.checksum == known);
            // Releases before 0.5.0 stored no checksum, and then nothing shows an edit.
            if !position.checksum.is_none_or(is_same) {
                self.losses
                    .block(&split.id, &found.path, &before, FileChange::Edited)?;
            }
            position.mtime_ns = found.stat.mtime_ns;
        }
        if !split.finished || !(has_grown || is_resumed) || self.is_starting {
            return Ok(());
        }
        let is_mid_line = position.mid_line && !is_resumed;
        if !self.claim(index)? {
            // Another subtask reads the file from its beginning.
            return match is_mid_line {
                true => block_at_continued_line(&self.context, &found.path, &before),
                false => Ok(()),
            };
        }
        let split = &mut self.splits[index];
        if is_mid_line && split.skip_rest_of_line(&*self.format)? {
            block_at_continued_line(&self.context, &found.path, &before)?;
            split.has_pausing_writer = true;
        }
        // Some writers begin each record with the line end of the one before.
        split.has_pausing_writer |= has_grown && !is_mid_line && !split.was_opened_as(found.stat);
        if is_mid_line && split.position.mid_line {
            return Ok(());
        }
        // In the place of the old one, or every pause of a growing file would leave a split behind for ever.
        self.splits[index].continue_after_append(self.listed);
        self.listed += 1;
        Ok(())
    }

    /// Whether the new version of a compressed or UTF-16 file has the text that was read, as when the same bytes are uploaded
    /// again. Only all of its text can show that.
    fn adopt_rewritten(&mut self, index: usize, stat: FileStat) -> Result<bool, ConnectorError> {
        let split = &mut self.splits[index];
        let position = &split.position;
        if position.tail.is_some()
            || position.is_gone
            || self.open.contains_key(&index)
            || first_line(&split.path, &*self.format, &*self.decoder)? != position.first_line()
        {
            return Ok(false);
        }
        let Some(text) = text_before(&split.path, position.offset) else {
            return Ok(false);
        };
        let has_grown = split.finished && !text.is_all;
        let is_same = match position.checksum {
            Some(known) => known == text.checksum,
            None => split.finished && text.is_all && stat.size == position.size,
        };
        if !is_same || (has_grown && (position.mid_line || !split.path.is_immutable())) {
            return Ok(false);
        }
        if position.checksum.is_none() {
            let what =
                "files that were replaced by one with the same size and first row, and are not read again";
            self.context
                .warnings
                .report(what, 1, || split.path.display().to_string());
        }
        if has_grown && self.is_starting {
            // The next scan adds the split.
            return Ok(true);
        }
        split.adopt(stat);
        if has_grown {
            split.continue_after_append(self.listed);
            self.listed += 1;
        }
        Ok(true)
    }

    /// A file of which nothing was read is still there.
    fn find_unread(
        &mut self,
        index: usize,
        found: &ListedFile,
        originals: &OriginalFiles,
    ) -> Result<(), ConnectorError> {
        let split = &mut self.splits[index];
        split.is_copy = is_copy(found, originals)?;
        if split.has_more(found.stat) && !self.is_starting {
            // It was empty, or had only a part of a line.
            split.continue_after_append(self.listed);
            self.listed += 1;
        }
        Ok(())
    }

    /// A file is neither where it was nor anywhere else. `replacement` has its name now.
    fn handle_missing(&mut self, index: usize, replacement: Option<FileStat>) -> Result<(), ConnectorError> {
        let split = &self.splits[index];
        let position = &split.position;
        if self.open.contains_key(&index) || position.is_gone {
            // It can be read to its end as long as it is open.
            return Ok(());
        }
        if split.path.is_being_written() {
            // Whether that is the same file shows when it is closed.
            return Ok(());
        }
        let is_coded = position.tail.is_none();
        let is_replaced = replacement.is_some();
        let is_object = split.path.is_immutable();
        let new_line = match is_replaced && !is_object {
            true => Some(self.first_line_of(&split.path)?),
            false => None,
        };
        let begins_alike = new_line.is_some_and(|line| line.complete == position.first_line());
        // A position of release 0.5.0 has no sample.
        let has_same_row =
            position.sample.is_none() && begins_alike && new_line.is_some_and(|line| !line.is_header);
        let has_content = replacement.is_some_and(|stat| stat.size > 0);
        let has_rest = !split.finished && (is_coded || !position.has_read_all());
        let mut is_accepted = false;
        if is_object && !self.table.wanted(&split.path) {
            // An update has changed the pattern, and listings leave the object out.
        } else if has_rest && !is_replaced && !split.path.was_removed(position.mtime_ns) {
            return Err(self.missing(split.name(), position));
        } else if has_rest || split.has_unfinished_line() {
            let place = position.location();
            let change = match has_content {
                true => FileChange::Replaced(&place),
                false => FileChange::Removed(&place),
            };
            self.block(split, change)?;
            is_accepted = has_content;
        } else if has_content && (is_object || has_same_row || self.is_new_version(&split.path, position)?) {
            // Elsewhere a name is used again for other rows, as by a log that is rotated.
            self.block(split, FileChange::ReplacedAfterItsEnd)?;
            is_accepted = true;
        }
        self.splits[index].position.set_successor_judged(is_accepted);
        self.splits[index].position.is_gone = true;
        self.end_split(index);
        Ok(())
    }

    /// Adds the files that match no split.
    fn add_new_files(&mut self, free: FileListing, backed_up: &FileListing) -> Result<(), ConnectorError> {
        let known = std::mem::take(&mut self.others);
        let mut new = Vec::new();
        if self.assigns_by_first_line() {
            let unknown = free
                .iter()
                .filter(|(name, found)| found.is_wanted && known.get(*name) != Some(&found.stat));
            self.table
                .root
                .prefetch(unknown.map(|(_, found)| (&found.path, Prefetch::BEGINNING)));
        }
        for (name, found) in free.into_iter().filter(|(_, found)| found.is_wanted) {
            let mut line = FirstLineHashes::default();
            let is_known = known.get(&name) == Some(&found.stat);
            if !is_known && self.assigns_by_first_line() {
                line = self.first_line_of(&found.path)?;
            }
            if is_known
                || !self.reads(&name, line.for_assignment)
                || self.is_backup(&name, &found, backed_up)?
            {
                self.others.insert(name, found.stat);
            } else {
                new.push((name, found, line));
            }
        }
        if new.is_empty() {
            return Ok(());
        }
        self.forget(new.len());
        let originals = self.originals();
        let stems = self.splits.iter().filter(|split| !split.is_dropped);
        let mut stems: BTreeSet<String> = stems.map(|split| stem_of(&split.id).to_owned()).collect();
        for (name, found, line) in new {
            let is_copy = is_copy(&found, &originals)?;
            let mut id = name.clone();
            // Another file had its name before, or has it for another subtask.
            if self.assigns_by_first_line() || stems.contains(&id) {
                id = format!("{name}//~{:x}", line.complete.unwrap_or(found.stat.object));
            }
            while !stems.insert(id.clone()) {
                id.push('+');
            }
            let identity = FileIdentity {
                first_line: line.complete.unwrap_or(0),
                object: found.stat.object,
            };
            let position = FilePosition {
                identity: Some(identity),
                sample: self.is_sampled(&found.path).then(RowSample::default),
                checksum: Some(0),
                size: found.stat.size,
                mtime_ns: found.stat.mtime_ns,
                ..FilePosition::default()
            };
            self.push(id, found.path, position, false).is_copy = is_copy;
        }
        Ok(())
    }

    /// Forgets up to `count` of the files that are gone, the oldest first, if there are too many.
    fn forget(&mut self, count: usize) {
        let gone = self.splits.iter().enumerate();
        let gone = gone.filter(|(_, split)| split.position.is_gone && !split.is_dropped);
        let mut gone: Vec<usize> = gone.map(|(index, _)| index).collect();
        let too_many = gone.len().saturating_sub(GONE_FILES_MAX);
        gone.sort_unstable_by_key(|index| self.splits[*index].number);
        for index in gone.into_iter().take(count.min(too_many)) {
            self.drop_split(index);
        }
    }

    /// Whether the first lines of files say which subtask reads them.
    pub(super) fn assigns_by_first_line(&self) -> bool {
        self.context.parallelism > 1 && !self.is_one_file && !self.table.root.is_immutable()
    }

    fn first_line_of(&self, path: &SourcePath) -> Result<FirstLineHashes, ConnectorError> {
        first_line_hashes(path, &*self.format, &*self.decoder)
    }

    /// Whether this subtask reads a file. A file without a row is assigned by its name until it has one.
    fn reads(&self, name: &str, first_line: Option<u64>) -> bool {
        match first_line {
            _ if self.is_one_file => self.owns(&self.table.own_name(), 0),
            Some(line) if self.assigns_by_first_line() => {
                line % u64::from(self.context.parallelism) == u64::from(self.context.subtask)
            }
            _ => self.owns(name, 0),
        }
    }

    /// Before the first row of a file is read: whether it is this subtask's. Otherwise its split ends.
    pub(super) fn claim(&mut self, index: usize) -> Result<bool, ConnectorError> {
        let split = &self.splits[index];
        if split.position.first_line().is_some() {
            return Ok(true);
        }
        let line = self.first_line_of(&split.path)?;
        let is_mine = self.reads(split.name(), line.for_assignment);
        if !is_mine {
            self.drop_split(index);
        } else if let Some(identity) = &mut self.splits[index].position.identity {
            identity.first_line = line.complete.unwrap_or(0);
        }
        Ok(is_mine)
    }

    fn end_split(&mut self, index: usize) {
        let split = &mut self.splits[index];
        if !std::mem::replace(&mut split.finished, true) {
            self.finished.push_back(split.number);
        }
    }

    fn drop_split(&mut self, index: usize) {
        self.end_split(index);
        self.splits[index].is_dropped = true;
        self.open.remove(&index);
        self.vacant.push(index);
    }

    /// Files that were read and are in their place, by their names without directories.
    fn originals(&self) -> OriginalFiles {
        let mut originals = OriginalFiles::new();
        if self.table.root.is_remote() {
            // Logs are not rotated by copy and truncate there, and each comparison would be a request.
            return originals;
        }
        for split in &self.splits {
            if split.position.offset > 0 && !split.is_dropped && !split.position.is_gone {
                let name = base_name(split.name()).to_owned();
                originals.entry(name).or_default().push(split.path.clone());
            }
        }
        for paths in originals.values_mut() {
            paths.sort_unstable_by(|a, b| Path::cmp(a, b));
        }
        originals
    }
}

/// Files that could be a lost one by their names. `copies` looked like copies while the original was there, and `others` has
/// the names of `free`.
fn candidates(
    split: &FileSplit,
    free: &FileListing,
    strategy: MatchStrategy,
    copies: &NameIndex,
    others: &NameIndex,
) -> Vec<String> {
    let mut names = Vec::new();
    let Some(own) = free.get(split.name()) else {
        return copies.named_after(split.name());
    };
    let is_own_object = split
        .last_seen()
        .is_none_or(|seen| seen.object == own.stat.object);
    let is_distinctive = split.position.offset >= DISTINCTIVE_BYTES;
    let is_likely = match strategy {
        MatchStrategy::InPlace => is_own_object || is_distinctive,
        MatchStrategy::Renamed => false,
        MatchStrategy::SameContent => true,
    };
    // A file that was moved away to be fixed comes back under its name.
    let may_return = is_distinctive && was_interrupted(&split.position);
    if is_likely && (!split.position.is_gone || may_return) {
        names.push(split.name().to_owned());
    }
    if is_own_object {
        // Emptied in place after what was in it was copied.
        names.extend(others.named_after(split.name()));
    }
    names
}

/// Whether a file is gone that was not read to its end.
fn was_interrupted(position: &FilePosition) -> bool {
    let has_more = position.text_tail.is_some() || (position.tail.is_some() && !position.has_read_all());
    position.is_gone && has_more
}

type OriginalFiles = BTreeMap<String, Vec<SourcePath>>;

/// Whether a file may be the copy of a log that is about to be emptied: it is called after one that is still there, and has its
/// bytes.
fn is_copy(found: &ListedFile, originals: &OriginalFiles) -> Result<bool, ConnectorError> {
    let name = found.path.file_name().unwrap_or_default().to_string_lossy();
    let beginnings = (1..=name.len()).filter_map(|length| name.get(..length));
    for (name, paths) in beginnings.filter_map(|name| originals.get_key_value(name)) {
        let mut compared = &paths[..];
        if paths.len() > NAMESAKES_MAX {
            let sibling = found.path.with_file_name(name);
            let place = paths.binary_search_by(|path| Path::cmp(path, &sibling));
            compared = place.map_or(&[][..], |place| &paths[place..=place]);
        }
        for original in compared {
            if **original != *found.path && is_copy_of(found, original)? {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

impl MatchStrategy {
    fn mark(self, stat: FileStat) -> i64 {
        match self {
            Self::InPlace | Self::Renamed => stat.object.cast_signed(),
            Self::SameContent => stat.mtime_ns,
        }
    }
}
