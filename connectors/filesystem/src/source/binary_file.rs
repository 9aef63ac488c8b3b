//! Opens a Parquet or Avro file at a position, after checking that it is still the file of that position.

use super::bad_input::SKIP_FILE;
use super::file::SourcePath;
use super::position::{FileIdentity, FilePosition};
use super::table::FileTable;
use arrow::datatypes::Fields;
use holdfast_dataflow::connector::SourceContext;
use holdfast_formats::{BinaryCodec, FileError, OpenedFile, Selection, identify, missing_fields};
use std::path::Path;
use std::sync::Arc;

/// What opening a file finds.
pub(super) enum OpenOutcome {
    Open(OpenedFile),
    /// It has no bytes. It may have had some when it was listed.
    Empty {
        had_content: bool,
    },
    /// A monitored file is no longer the one that the last scan has found.
    Other,
}

/// Opens a file at a position.
pub(super) fn open(
    table: &FileTable,
    format: &dyn BinaryCodec,
    path: &SourcePath,
    position: &mut FilePosition,
    context: &SourceContext,
) -> Result<OpenOutcome, FileError> {
    let is_watched = table.monitor.is_some();
    let (file, stat) = match path.open() {
        Err(_) if is_watched && path.is_gone() => return Ok(OpenOutcome::Other),
        file => file?,
    };
    let is_begun = position.offset > 0;
    if position.size == 0 && is_watched || stat.size == 0 && !is_watched {
        let had_content = position.size > 0;
        return Ok(OpenOutcome::Empty { had_content });
    }
    // A file that was not begun may be fixed while the job restarts.
    if !is_watched && !is_begun && position.segment.is_none() {
        position.size = stat.size;
    }
    let fingerprint = identify(format, &file, position.size.min(stat.size))?;
    let is_other = fingerprint != position.identity.map(|identity| identity.first_line);
    if is_watched && is_other {
        return Ok(OpenOutcome::Other);
    }
    if (is_begun && is_other) || stat.size < position.size {
        let rows = position.offset;
        return Err(FileError::Modified(format!(
            "it was changed after {rows} rows had been read, and files of a source must not change: restore it, \
             or else {SKIP_FILE}"
        )));
    }
    let first_line = fingerprint.ok_or_else(|| {
        let reason =
            "it is incomplete: truncated, corrupt, or still being written; copy it again once it is complete";
        FileError::Incomplete(reason.to_owned())
    })?;
    position.identity = Some(FileIdentity {
        first_line,
        object: stat.object,
    });
    position.mtime_ns = stat.mtime_ns;
    let (warnings, name) = (Arc::clone(&context.warnings), path.display().to_string());
    let selection = Selection {
        bytes: position.segment.map_or(0..position.size, |segment| {
            segment.begin..segment.segmentation.begin_of(segment.number + 1)
        }),
        skip: position.offset,
        columns: Some(&table.origins.content),
        filter: table.scan_filter.as_deref(),
        report: Arc::new(move |warning| {
            warnings.report(warning.what, warning.count, || {
                format!("{name}: {}", warning.example)
            });
        }),
    };
    format.read(file, &selection).map(OpenOutcome::Open)
}

pub(super) fn report_missing_fields(table: &FileTable, context: &SourceContext, path: &Path, found: &Fields) {
    for missing in missing_fields(found, table.origins.content.fields()) {
        let example = || {
            let (path, name) = (path.display(), &missing.path);
            format!("{path} has no column '{name}'; it has {:?}", missing.present)
        };
        let what = "columns that a file lacks and that are NULL in its rows";
        context.warnings.report(what, 1, example);
    }
}
