//! Tables that cannot be read as they are defined, which shows only when their files are listed.

use super::objects::ObjectFiles;
use holdfast_common::limits::SOURCE_FILES_MAX;
use holdfast_dataflow::connector::{ConnectorError, SourcePoll, SourceReader, SplitState};
use std::path::Path;

/// What to do instead of a glob in `path`.
pub(super) const NO_WILDCARDS: &str = "'path' does not support wildcards; name the directory, and select its files with \
                                       'source.path.regex-pattern'";

/// Whether a path looks like a glob. A file may have such a name, so that matters only if there is none.
pub(super) fn has_wildcard(path: &Path) -> bool {
    path.to_string_lossy().contains(['*', '?', '[', '{'])
}

/// The error for a path that [`has_wildcard`], and names nothing.
pub(super) fn unexpanded_wildcard(path: &Path) -> ConnectorError {
    ConnectorError::definition(format!(
        "cannot read '{}': there is no such file, and {NO_WILDCARDS}",
        path.display()
    ))
}

/// Refuses the first start of a bounded table in a store, whose `objects` are listed, if it would end without its rows.
pub(super) fn require_objects(root: &Path, objects: &ObjectFiles) -> Result<(), ConnectorError> {
    if let Some(path) = objects.empty_open_files()?.into_iter().min() {
        return Err(ConnectorError::io(format!(
            "cannot read '{}': a writer still has it open; close it, or set 'source.monitor-interval'",
            path.display()
        )));
    }
    if !objects.is_prefix_empty() {
        return Ok(());
    }
    if has_wildcard(root) {
        return Err(unexpanded_wildcard(root));
    }
    Err(ConnectorError::io(format!(
        "cannot read '{}': there is no such file, and none below it",
        root.display()
    )))
}

pub(super) fn too_many_files(path: &Path) -> ConnectorError {
    ConnectorError::definition(format!(
        "'{}' contains more than {SOURCE_FILES_MAX} files, the limit of a source table; remove or compact files, or read \
         fewer with a filter on partition columns or with 'source.path.regex-pattern'",
        path.display()
    ))
}

/// Stands in for a reader that was refused. A job repeats a failed deployment for ever, but is blocked by the permanent error
/// of a task, and resumes when the cause is gone.
pub(super) struct RefusedReader(pub(super) ConnectorError);

impl SourceReader for RefusedReader {
    fn poll(&mut self, _max_rows: usize) -> Result<SourcePoll, ConnectorError> {
        Err(self.0.clone())
    }

    fn splits(&self) -> Vec<String> {
        Vec::new()
    }

    /// An empty snapshot would lose the restored positions.
    fn snapshot(&mut self) -> Result<Vec<SplitState>, ConnectorError> {
        Err(self.0.clone())
    }
}
