//! What a subtask reads of a table that nobody watches: whole files, and pieces of those that are large. All subtasks decide it
//! alone and alike, from the files of the first start and then from the checkpoint.

use super::bad_input::{SKIP_FILE, report_removed};
use super::head::head;
use super::pieces::{Cutting, file_of, id_of, piece_of};
use super::position::{LISTED, Position, Waiting};
use super::reader::FileReader;
use super::source::Files;
use super::split::Split;
use super::stream::Stream;
use holdfast_dataflow::connector::{ConnectorError, SplitState};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// Splits to be, by file and first piece.
type Shares = BTreeMap<(String, u32), Share>;

#[derive(Default)]
struct Share {
    position: Position,
    finished: bool,
    waiting: Option<Waiting>,
}

/// Refuses a cut file in which a piece has moved while others are still to be read, as when a line before it was fixed with
/// another length. The pieces would no longer meet, and a row would be lost or repeated.
fn check_pieces_in_place(restored: &[SplitState], files: &Files) -> Result<(), ConnectorError> {
    let unfinished = restored.iter().filter(|state| !state.finished);
    let unfinished: BTreeSet<&str> = unfinished.map(|state| file_of(&state.split_id)).collect();
    for state in restored {
        let name = file_of(&state.split_id);
        let Some(found) = files
            .get(name)
            .filter(|found| found.stamp.size > 0 && unfinished.contains(name))
        else {
            continue;
        };
        let position = Position::decode(&state.split_id, &state.position)?;
        if position.piece.is_some() && position.tail.is_some() {
            Stream::open(&found.path, &position)?;
        }
    }
    Ok(())
}

impl FileReader {
    /// The files that are there now.
    pub(super) fn share_out(&mut self, files: &Files) -> Result<(), ConnectorError> {
        let me = self.context.subtask;
        let mut shares = Shares::new();
        for (name, found) in files {
            let mut cutting = Cutting::new(found.stamp.size, self.table.piece_bytes);
            if cutting.count > 1 && (self.shares_by_name() || !self.may_be_cut(&found.path)?) {
                cutting.count = 1;
            }
            let mine = (0..cutting.count).filter(|piece| self.owner(name, *piece) == me);
            let pieces: Vec<u32> = mine.collect();
            let Some(first) = pieces.first().copied() else {
                continue;
            };
            let share = Share {
                waiting: (cutting.count > 1).then_some(Waiting { cutting, pieces }),
                ..Share::default()
            };
            shares.insert((name.clone(), first), share);
        }
        self.take_shares(shares, files)
    }

    fn may_be_cut(&self, path: &Path) -> Result<bool, ConnectorError> {
        let (stream, _) = Stream::open(path, &Position::default())?;
        let split = Split::new(String::new(), 0, path.to_owned(), Position::default(), true);
        Ok(
            stream.is_plain()
                && head(&*self.decoder, &split)?.is_some_and(|head| head.layout.is_splittable()),
        )
    }

    /// What a checkpoint says is left, whatever the number of subtasks was.
    pub(super) fn share_rest(
        &mut self,
        restored: Vec<SplitState>,
        files: &Files,
    ) -> Result<(), ConnectorError> {
        let me = self.context.subtask;
        check_pieces_in_place(&restored, files)?;
        let (mut shares, mut waiting) = (Shares::new(), BTreeMap::<String, Waiting>::new());
        for state in restored {
            let (name, piece) = (file_of(&state.split_id).to_owned(), piece_of(&state.split_id));
            if state.split_id == LISTED {
                continue;
            }
            let position = Position::decode(&state.split_id, &state.position)?;
            if let Some(Waiting { cutting, pieces }) = &position.waiting {
                let mine = pieces
                    .iter()
                    .copied()
                    .filter(|piece| self.owner(&name, *piece) == me);
                let mine: Vec<u32> = mine.collect();
                let none = || Waiting {
                    cutting: *cutting,
                    pieces: Vec::new(),
                };
                waiting.entry(name).or_insert_with(none).pieces.extend(mine);
            } else if self.owner(&name, piece) == me {
                let share = Share {
                    position,
                    finished: state.finished,
                    waiting: None,
                };
                shares.insert((name, piece), share);
            }
        }
        for (name, mut rest) in waiting {
            rest.pieces.sort_unstable();
            // What comes before a piece that was begun is a split of its own: its rows would be late behind that.
            let begun = shares.range_mut((name.clone(), 0)..=(name.clone(), u32::MAX));
            let last = begun.rev().map(|(_, share)| share).find(|share| !share.finished);
            let reached = last
                .as_ref()
                .and_then(|share| share.position.piece)
                .map(|piece| piece.number);
            let behind = rest
                .pieces
                .partition_point(|piece| reached.is_none_or(|reached| *piece < reached));
            let later = Waiting {
                cutting: rest.cutting,
                pieces: rest.pieces.split_off(behind),
            };
            if let Some(last) = last {
                last.waiting = Some(later);
            }
            if let Some(first) = rest.pieces.first().copied() {
                let share = Share {
                    waiting: Some(rest),
                    ..Share::default()
                };
                shares.insert((name, first), share);
            }
        }
        self.take_shares(shares, files)
    }

    fn take_shares(&mut self, shares: Shares, files: &Files) -> Result<(), ConnectorError> {
        for ((name, piece), share) in shares {
            let found = files.get(&name);
            if !share.finished && found.is_none() {
                return Err(self.missing(&name, &share.position));
            }
            let path = found.map_or_else(|| self.table.root.join(&name), |found| found.path.clone());
            let is_begun = share.position.offset > 0 || share.waiting.is_some();
            let is_emptied = !share.finished && is_begun && found.is_some_and(|found| found.stamp.size == 0);
            if is_emptied {
                report_removed(&self.context, &path, &share.position.place());
            }
            let split = self.push(
                id_of(&name, piece),
                path,
                share.position,
                share.finished || is_emptied,
            );
            split.waiting = share.waiting.filter(|_| !is_emptied);
        }
        Ok(())
    }

    /// The error for a file that is gone and was not read to its end.
    pub(super) fn missing(&self, name: &str, position: &Position) -> ConnectorError {
        ConnectorError::Data(format!(
            "file '{name}' in '{}' is gone; the job had read it up to {}. Is its file system mounted here? If it was \
             removed on purpose, {SKIP_FILE}",
            self.table.root.display(),
            position.place()
        ))
    }
}
