//! Partition pruning: decides by the name of a directory whether the job can keep any of its rows. Pure.

use super::columns::ColumnSources;
use super::position::{FilePosition, LISTED};
use super::segments::file_of;
use crate::partition::{split_folder, value_in};
use arrow::array::ArrayRef;
use holdfast_dataflow::connector::SplitState;
use holdfast_dataflow::partition_filter::PartitionFilter;
use std::collections::{BTreeSet, HashMap};

/// Which files of a directory are read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FolderSelection {
    Nothing,
    /// The directories in it decide.
    Partial,
    Everything,
}

/// Applies a job's filter to the directories of a table.
pub(super) struct PartitionPruner {
    pub(super) filter: PartitionFilter,
    pub(super) origins: ColumnSources,
    /// The table's path, which may itself be a partition.
    pub(super) root: String,
}

impl PartitionPruner {
    /// `folder` is below the table's path, and ends with a slash.
    pub(super) fn select(&self, folder: &str) -> FolderSelection {
        let fields = self.filter.schema.fields();
        // A value in the table's own path may still be overridden by a directory further down.
        let innermost = fields
            .iter()
            .rposition(|field| value_in(folder, field.name()).is_some());
        let named = fields.iter().take(innermost.map_or(0, |index| index + 1));
        let path = format!("{}/{folder}", self.root);
        let values: Vec<ArrayRef> = named
            .map_while(|field| self.origins.partition_value(&path, field))
            .collect();
        if self.filter.excludes(&values) {
            FolderSelection::Nothing
        } else if values.len() == fields.len() {
            FolderSelection::Everything
        } else {
            FolderSelection::Partial
        }
    }

    /// Takes out the splits whose files are not listed. An earlier script has read them, and a later one may select them
    /// again, so their positions must be kept.
    pub(super) fn take_pruned(&self, splits: &mut Vec<SplitState>) -> Vec<SplitState> {
        let mut selections = HashMap::<String, FolderSelection>::new();
        let mut is_pruned = |name: &str| {
            // A store's marker of a directory is an empty file with the directory's name.
            let path = format!("{name}/");
            let mut folders = path.match_indices('/').map(|(slash, _)| &path[..=slash]);
            let decision = folders.find_map(|folder| {
                let selection = selections
                    .entry(folder.to_owned())
                    .or_insert_with(|| self.select(folder));
                Some(*selection).filter(|selection| *selection != FolderSelection::Partial)
            });
            decision == Some(FolderSelection::Nothing)
        };
        let pruned = splits.extract_if(.., |split| {
            let position = FilePosition::decode(&split.split_id, &split.position).ok();
            let moved_to = position.and_then(|position| position.moved_to);
            split.split_id != LISTED
                && is_pruned(file_of(&split.split_id))
                && moved_to.is_none_or(|name| is_pruned(&name))
        });
        pruned.collect()
    }
}

/// Splits for those of a bounded table's files whose directories have no split yet. The files of the other directories were
/// fixed when the job started.
pub(super) fn splits_of_new_partitions<'a>(
    restored: &[SplitState],
    names: impl Iterator<Item = &'a String>,
) -> Vec<SplitState> {
    let files = restored.iter().filter(|split| split.split_id != LISTED);
    let known: BTreeSet<&str> = files
        .map(|split| split_folder(file_of(&split.split_id)).0)
        .collect();
    let new = names.filter(|name| !known.contains(split_folder(name).0));
    let unread = |name: &String| SplitState {
        split_id: name.clone(),
        position: FilePosition::default().encode(),
        finished: false,
    };
    new.map(unread).collect()
}
