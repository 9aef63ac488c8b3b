//! Finds the files that would repeat another file's rows: its backups, and its next version
//! (docs/internals/filesystem-connector.md).

use super::file::{FileStat, SourcePath};
use super::fingerprint::first_rows;
use super::names::{is_autosave, original_of_backup};
use super::position::FilePosition;
use super::row_sample::{RowSample, SEARCHED_BYTES, SampleMatch, is_half_in, is_mostly_in};
use super::segments::file_of;
use super::split::FileSplit;
use super::stream::text_before;
use super::table::{FileListing, ListedFile};
use super::text_reader::TextFileReader;
use holdfast_common::features::ROW_SAMPLES;
use holdfast_dataflow::connector::ConnectorError;
use std::collections::BTreeMap;

const BACKUPS: &str = "backups of input files, which are not read";

/// The comparison of a file with a gone file of its name.
#[derive(Debug, Clone, Copy)]
pub(super) struct SuccessorComparison {
    stat: FileStat,
    /// The length and the checksum of the compared rows.
    rows: (usize, u32),
}

impl SuccessorComparison {
    /// Whether `rows` are those of the compared file, which may have grown, or have been touched or written again.
    fn is_continued_by(&self, rows: &[u8]) -> bool {
        let (bytes, checksum) = self.rows;
        rows.get(..bytes)
            .is_some_and(|start| crc32c::crc32c(start) == checksum)
    }
}

/// The files of a listing that a backup in it is named after.
pub(super) fn backed_up_files(files: &FileListing) -> FileListing {
    let names = files.keys().filter_map(|name| original_of_backup(name));
    let originals = names.filter_map(|name| files.get_key_value(&name));
    originals
        .filter(|(_, found)| found.is_wanted)
        .map(|(name, found)| (name.clone(), found.clone()))
        .collect()
}

/// The name under which a repetition of a split's rows is looked for: its own, or the original's if a backup was read.
fn successor_name(split: &FileSplit) -> String {
    let is_in_place = !split.position.is_gone && split.position.moved_to.is_none();
    let original = original_of_backup(split.name()).filter(|_| is_in_place);
    original.unwrap_or_else(|| split.name().to_owned())
}

/// Whether a file has just the text that was read up to a position.
fn has_same_text(found: &ListedFile, position: &FilePosition) -> bool {
    position.has_read_all()
        && found.stat.size == position.size
        && text_before(&found.path, position.offset)
            .is_some_and(|text| Some(text.checksum) == position.checksum)
}

impl TextFileReader {
    /// Whether the position of a new file gets a sample.
    pub(super) fn is_sampled(&self, path: &SourcePath) -> bool {
        self.context.feature_level >= ROW_SAMPLES && !path.is_immutable()
    }

    fn find_sample(&self, path: &SourcePath, sample: &RowSample) -> Result<SampleMatch, ConnectorError> {
        let rows = first_rows(path, &*self.format, &*self.decoder)?;
        Ok(sample.find_in(&rows, self.format.has_delimited_records()))
    }

    /// Whether half of a file's rows are in another file.
    fn is_half_in(&self, path: &SourcePath, other: &SourcePath) -> Result<bool, ConnectorError> {
        let rows = first_rows(path, &*self.format, &*self.decoder)?;
        let others = first_rows(other, &*self.format, &*self.decoder)?;
        Ok(is_half_in(&rows, &others, self.format.has_delimited_records()))
    }

    /// Whether the file at `path` is the next log after a split's, which was renamed: most of its rows are new.
    pub(super) fn is_next_log(&self, path: &SourcePath, split: &FileSplit) -> Result<bool, ConnectorError> {
        if *split.path == **path || original_of_backup(split.name()).is_some() {
            return Ok(false);
        }
        let is_json = self.format.has_delimited_records();
        let new = first_rows(path, &*self.format, &*self.decoder)?;
        let old = first_rows(&split.path, &*self.format, &*self.decoder)?;
        // Other rows do not outweigh a repetition of the old file.
        Ok(!is_half_in(&new, &old, is_json) && !is_mostly_in(&old, &new, is_json))
    }

    /// Whether the file that has taken a file's name would repeat its rows. `position` is that of the old file.
    pub(super) fn is_new_version(
        &self,
        path: &SourcePath,
        position: &FilePosition,
    ) -> Result<bool, ConnectorError> {
        // The next backup takes the place of this one, and is not read.
        let is_backup = position
            .moved_to
            .as_deref()
            .and_then(original_of_backup)
            .is_some();
        match &position.sample {
            Some(sample) if !is_backup => Ok(self.find_sample(path, sample)?.is_version),
            _ => Ok(false),
        }
    }

    /// The files that may have taken the name of a split's file, each with the index of that split. The listing must still
    /// have all files: a successor that is being read has a split of its own.
    pub(super) fn successors(&self, files: &FileListing) -> Vec<(usize, ListedFile)> {
        let mut successors = Vec::new();
        for (index, split) in self.splits.iter().enumerate() {
            if !split.is_dropped
                && split
                    .position
                    .sample
                    .as_ref()
                    .is_some_and(RowSample::awaits_successor)
                && let Some(found) = files.get(&successor_name(split))
                && found.is_wanted
                && !split.looks_like(found.stat)
            {
                successors.push((index, found.clone()));
            }
        }
        successors
    }

    /// Compares the [`Self::successors`]. Returns those whose rows have not decided yet, by name. Their splits must read no more
    /// than was compared, so that a repetition blocks before the rows that show it.
    pub(super) fn compare_successors(
        &mut self,
        successors: &[(usize, ListedFile)],
    ) -> Result<BTreeMap<String, FileStat>, ConnectorError> {
        let mut undecided = BTreeMap::new();
        for (index, found) in successors {
            if self.compare_successor(*index, found)? {
                undecided.insert(successor_name(&self.splits[*index]), found.stat);
            }
        }
        Ok(undecided)
    }

    /// Blocks if the next file of a gone file's name repeats its rows, or the original of a backup that was read. That file may
    /// still grow. Returns whether it is compared again after its next change.
    fn compare_successor(&mut self, index: usize, found: &ListedFile) -> Result<bool, ConnectorError> {
        let split = &self.splits[index];
        let position = &split.position;
        let is_original = original_of_backup(split.name()).is_some() && *found.path != *split.path;
        // Rotation passes the later names of a log from file to file. An interrupted file that is back stays gone for a scan.
        let has_successor = (position.is_gone || is_original)
            && position.moved_to.is_none()
            && split.found != Some(found.stat);
        let sample = position.sample.as_ref();
        let Some(sample) = sample.filter(|sample| has_successor && sample.awaits_successor()) else {
            return Ok(false);
        };
        if found.stat.size == 0 || split.successor.is_some_and(|last| last.stat == found.stat) {
            return Ok(true);
        }
        let text = first_rows(&found.path, &*self.format, &*self.decoder)?;
        let rows = sample.find_in(&text, self.format.has_delimited_records());
        let is_repetition = rows.is_version
            && match is_original {
                true => self.is_half_in(&split.path, &found.path)?,
                false => rows.repeated > 1 || has_same_text(found, position),
            };
        if is_repetition && is_original {
            self.losses
                .block_at_original(&split.id, &found.path, &split.path, position)?;
        } else if is_repetition {
            self.losses.block_at_successor(&split.id, &found.path, position)?;
        }
        // Otherwise each file of a name that is used again and again would be compared with all earlier ones.
        let is_later_file =
            rows.is_conclusive && split.successor.is_some_and(|last| !last.is_continued_by(&text));
        let is_searched = found.stat.size > SEARCHED_BYTES as u64;
        let is_judged = is_repetition || is_later_file || is_searched;
        let split = &mut self.splits[index];
        split.successor = Some(SuccessorComparison {
            stat: found.stat,
            rows: (text.len(), crc32c::crc32c(&text)),
        });
        split.position.set_successor_judged(is_judged);
        Ok(!is_judged)
    }

    /// Whether a new file has the name of a backup, and the rows of the file that it is named after. `originals` are the
    /// listing's [`backed_up_files`], which may be unread or another subtask's. An empty file is judged again when it changes.
    pub(super) fn is_backup(
        &self,
        name: &str,
        found: &ListedFile,
        originals: &FileListing,
    ) -> Result<bool, ConnectorError> {
        let Some(original) = original_of_backup(name) else {
            return Ok(false);
        };
        if found.stat.size == 0 {
            return Ok(true);
        }
        let is_backup =
            (is_autosave(name) && !self.is_one_file) || self.repeats_original(found, &original, originals)?;
        if is_backup {
            let example = || found.path.display().to_string();
            self.context.warnings.report(BACKUPS, 1, example);
        }
        Ok(is_backup)
    }

    /// Whether a file is a version of the file `original`, and half of its rows are that file's.
    fn repeats_original(
        &self,
        found: &ListedFile,
        original: &str,
        originals: &FileListing,
    ) -> Result<bool, ConnectorError> {
        let is_json = self.format.has_delimited_records();
        let splits = self.splits.iter().filter(|split| !split.is_dropped);
        let namesakes = splits.filter(|split| split.name() == original || file_of(&split.id) == original);
        let mut samples = Vec::from_iter(namesakes.filter_map(|split| split.position.sample.clone()));
        samples.extend(self.restored_samples.get(original).into_iter().flatten().cloned());
        let mut original_rows = Vec::new();
        if let Some(listed) = originals
            .get(original)
            .filter(|listed| self.is_sampled(&listed.path))
        {
            original_rows = first_rows(&listed.path, &*self.format, &*self.decoder)?;
            let mut sample = RowSample::default();
            sample.add(&original_rows, 0, is_json);
            samples.push(sample);
        }
        if samples.is_empty() {
            return Ok(false);
        }
        let rows = first_rows(&found.path, &*self.format, &*self.decoder)?;
        let mut own = RowSample::default();
        own.add(&rows, 0, is_json);
        Ok(samples.iter().any(|sample| {
            sample.find_in(&rows, is_json).is_version
                && (own.is_half_in(sample) || is_half_in(&rows, &original_rows, is_json))
        }))
    }
}
