//! Assigns the files and segments of a bounded table to subtasks. Every subtask computes the same assignment by itself: from
//! the listing at the first start, and from the checkpoint afterwards.

use super::bad_input::SKIP_FILE;
use super::file::SourcePath;
use super::header::head;
use super::losses::block_at_emptied_file;
use super::objects::Prefetch;
use super::position::{FilePosition, LISTED, PendingSegments};
use super::segments::{Segmentation, file_of, id_of, owner, segment_of};
use super::split::FileSplit;
use super::stream::TextStream;
use super::table::FileListing;
use super::text_reader::TextFileReader;
use holdfast_dataflow::connector::{ConnectorError, SplitState};
use std::collections::{BTreeMap, BTreeSet};

/// Splits to be, by file and first segment.
type Assignments = BTreeMap<(String, u32), Assignment>;

#[derive(Default)]
struct Assignment {
    position: FilePosition,
    finished: bool,
    waiting: Option<PendingSegments>,
}

/// Refuses a cut file in which a segment has moved while others are still to be read, as when a line before it was fixed with
/// another length. The segments would no longer meet, and a row would be lost or repeated.
fn check_segments_in_place(restored: &[SplitState], files: &FileListing) -> Result<(), ConnectorError> {
    let unfinished = restored.iter().filter(|state| !state.finished);
    let unfinished: BTreeSet<&str> = unfinished.map(|state| file_of(&state.split_id)).collect();
    for state in restored {
        let name = file_of(&state.split_id);
        let Some(found) = files
            .get(name)
            .filter(|found| found.stat.size > 0 && unfinished.contains(name))
        else {
            continue;
        };
        let position = FilePosition::decode(&state.split_id, &state.position)?;
        if position.segment.is_some() && position.tail.is_some() {
            TextStream::open(&found.path, &position)?;
        }
    }
    Ok(())
}

impl TextFileReader {
    /// Whether this subtask reads a segment.
    pub(super) fn owns(&self, name: &str, segment: u32) -> bool {
        owner(name, segment, self.context.parallelism) == self.context.subtask
    }

    /// The files that are there now.
    pub(super) fn assign_files(&mut self, files: &FileListing) -> Result<(), ConnectorError> {
        let mut shares = Assignments::new();
        let large = files
            .values()
            .filter(|found| found.stat.size > self.table.segment_bytes);
        self.table
            .root
            .prefetch(large.map(|found| (&found.path, Prefetch::BEGINNING)));
        for (name, found) in files {
            let mut segmentation = Segmentation::new(found.stat.size, self.table.segment_bytes);
            if segmentation.count > 1 && !self.may_be_cut(&found.path)? {
                segmentation.count = 1;
            }
            let mine = (0..segmentation.count).filter(|segment| self.owns(name, *segment));
            let segments: Vec<u32> = mine.collect();
            let Some(first) = segments.first().copied() else {
                continue;
            };
            let share = Assignment {
                waiting: (segmentation.count > 1).then_some(PendingSegments {
                    segmentation,
                    segments,
                }),
                ..Assignment::default()
            };
            shares.insert((name.clone(), first), share);
        }
        self.add_assignments(shares, files)
    }

    fn may_be_cut(&self, path: &SourcePath) -> Result<bool, ConnectorError> {
        let (stream, _) = TextStream::open(path, &FilePosition::default())?;
        let mut split = FileSplit::new(String::new(), 0, path.clone(), FilePosition::default(), true);
        split.find_line_ends(&*self.format)?;
        Ok(
            stream.is_plain()
                && head(&*self.decoder, &split)?.is_some_and(|head| head.layout.is_splittable()),
        )
    }

    /// What a checkpoint says is left, whatever the number of subtasks was.
    pub(super) fn assign_restored(
        &mut self,
        restored: Vec<SplitState>,
        files: &FileListing,
    ) -> Result<(), ConnectorError> {
        check_segments_in_place(&restored, files)?;
        let (mut shares, mut waiting) = (Assignments::new(), BTreeMap::<String, PendingSegments>::new());
        for state in restored {
            let (name, segment) = (file_of(&state.split_id).to_owned(), segment_of(&state.split_id));
            if state.split_id == LISTED {
                continue;
            }
            let position = FilePosition::decode(&state.split_id, &state.position)?;
            if let Some(PendingSegments {
                segmentation,
                segments,
            }) = &position.waiting
            {
                let mine = segments
                    .iter()
                    .copied()
                    .filter(|segment| self.owns(&name, *segment));
                let mine: Vec<u32> = mine.collect();
                let none = || PendingSegments {
                    segmentation: *segmentation,
                    segments: Vec::new(),
                };
                waiting.entry(name).or_insert_with(none).segments.extend(mine);
            } else if self.owns(&name, segment) {
                let share = Assignment {
                    position,
                    finished: state.finished,
                    waiting: None,
                };
                shares.insert((name, segment), share);
            }
        }
        for (name, mut rest) in waiting {
            rest.segments.sort_unstable();
            // What comes before a segment that was begun is a split of its own: its rows would be late behind that.
            let begun = shares.range_mut((name.clone(), 0)..=(name.clone(), u32::MAX));
            let last = begun.rev().map(|(_, share)| share).find(|share| !share.finished);
            let reached = last
                .as_ref()
                .and_then(|share| share.position.segment)
                .map(|segment| segment.number);
            let behind = rest
                .segments
                .partition_point(|segment| reached.is_none_or(|reached| *segment < reached));
            let later = PendingSegments {
                segmentation: rest.segmentation,
                segments: rest.segments.split_off(behind),
            };
            if let Some(last) = last {
                last.waiting = Some(later);
            }
            if let Some(first) = rest.segments.first().copied() {
                let share = Assignment {
                    waiting: Some(rest),
                    ..Assignment::default()
                };
                shares.insert((name, first), share);
            }
        }
        self.add_assignments(shares, files)
    }

    fn add_assignments(&mut self, shares: Assignments, files: &FileListing) -> Result<(), ConnectorError> {
        for ((name, segment), share) in shares {
            let found = files.get(&name);
            if !share.finished && found.is_none() {
                return Err(self.missing(&name, &share.position));
            }
            let path = found.map_or_else(|| self.table.root.join(&name), |found| found.path.clone());
            let is_begun = share.position.offset > 0 || share.waiting.is_some();
            let is_emptied = !share.finished && is_begun && found.is_some_and(|found| found.stat.size == 0);
            if is_emptied {
                block_at_emptied_file(&self.context, &path, &share.position.location())?;
            }
            let split = self.push(
                id_of(&name, segment),
                path,
                share.position,
                share.finished || is_emptied,
            );
            split.waiting = share.waiting.filter(|_| !is_emptied);
        }
        Ok(())
    }

    /// The error for a file that is gone and was not read to its end.
    pub(super) fn missing(&self, name: &str, position: &FilePosition) -> ConnectorError {
        ConnectorError::data(format!(
            "file '{name}' in '{}' is gone; the job had read it up to {}. Is its file system mounted here? If it was \
             removed on purpose, {SKIP_FILE}",
            self.table.root.display(),
            position.location()
        ))
    }
}
