//! Reading files as the first release does, for as long as a cluster may have workers of that release or go back to it.
//! Subtasks share files without a word to each other, so two rules in one attempt would lose some files and double others.

use super::pieces;
use super::position::Position;
use super::reader::FileReader;
use super::split::Split;
use holdfast_common::features::FILE_PIECES;

impl FileReader {
    /// Whether files are shared whole, by their names alone.
    pub(super) fn shares_by_name(&self) -> bool {
        self.context.feature_level < FILE_PIECES
    }

    /// The subtask that reads a piece.
    pub(super) fn owner(&self, name: &str, piece: u32) -> u32 {
        let all = self.context.parallelism;
        if !self.shares_by_name() {
            return pieces::owner(name, piece, all);
        }
        let hash = xxhash_rust::xxh3::xxh3_64(name.as_bytes());
        u32::try_from(hash % u64::from(all.max(1))).unwrap_or(0)
    }
}

/// A watched file's position as the first release stores it. `None` if the file has another name now, or has taken the name
/// of another: that release would read wrong rows then, and refuses the newer form instead.
pub(super) fn position(split: &Split) -> Option<Position> {
    let is_known_by_name = pieces::stem_of(&split.id) == split.name();
    (is_known_by_name && split.position.identity.is_some()).then(|| Position {
        identity: None,
        is_gone: false,
        ..split.position.clone()
    })
}
