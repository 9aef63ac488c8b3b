//! The file assignment of the first release, used while a cluster may have workers of that release or be rolled back to it.
//! Subtasks assign files without coordination, so two rules in one attempt would lose some files and duplicate others.

use super::position::FilePosition;
use super::segments;
use super::split::FileSplit;
use super::text_reader::TextFileReader;
use holdfast_common::features::FILE_SPLITS;

impl TextFileReader {
    /// Whether files are shared whole, by their names alone.
    pub(super) fn assigns_by_name(&self) -> bool {
        self.context.feature_level < FILE_SPLITS
    }

    /// The subtask that reads a segment.
    pub(super) fn owner(&self, name: &str, segment: u32) -> u32 {
        let all = self.context.parallelism;
        if !self.assigns_by_name() {
            return segments::owner(name, segment, all);
        }
        let hash = xxhash_rust::xxh3::xxh3_64(name.as_bytes());
        u32::try_from(hash % u64::from(all.max(1))).unwrap_or(0)
    }
}

/// A monitored file's position as the first release stores it. `None` if the file has another name now, or has taken the name
/// of another: that release would read wrong rows then, and refuses the newer form instead.
pub(super) fn position(split: &FileSplit) -> Option<FilePosition> {
    let is_known_by_name = segments::stem_of(&split.id) == split.name();
    (is_known_by_name && split.position.identity.is_some()).then(|| FilePosition {
        identity: None,
        is_gone: false,
        ..split.position.clone()
    })
}
