//! The validated options of a sink table: columns, encoding, rolling policy and partitions. Does no IO.

use super::commit_trigger::CommitTrigger;
use crate::options::TableOptions;
use crate::partition::{PartitionColumns, split_folder};
use holdfast_dataflow::connector::{Changelog, ConnectorError};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::options::Options;
use holdfast_formats::{EncoderFactory, FileCodec, TextCodec};
use std::sync::Arc;

pub(super) enum OutputEncoding {
    Text(Arc<dyn TextCodec>),
    Binary(EncoderFactory),
}

pub(super) struct SinkOptions {
    pub(super) encoding: OutputEncoding,
    pub(super) extension: &'static str,
    pub(super) changelog: Changelog,
    /// Indexes of the columns that are in the files.
    pub(super) stored: Vec<usize>,
    pub(super) partitioning: PartitionColumns,
    pub(super) success: Option<Arc<CommitTrigger>>,
    pub(super) roll_bytes: u64,
}

impl SinkOptions {
    pub(super) fn new(table: &TableSpec) -> Result<(Options<'_>, Arc<Self>), ConnectorError> {
        let (options, checked) = TableOptions::new(table)?;
        if let Some(index) = table.metadata.keys().next() {
            let reason = "is METADATA, which is read-only for files; declare it VIRTUAL";
            return Err(options.invalid_column(table.schema.field(*index).name(), reason));
        }
        let changelog = checked.format.changelog();
        let (extension, encoding) = match checked.format {
            FileCodec::Text(format) => {
                format.check_sink(&options)?;
                (format.extension(), OutputEncoding::Text(format))
            }
            FileCodec::Binary(format) => (
                format.name(),
                OutputEncoding::Binary(format.encoders(&options, &checked.stored_schema)?),
            ),
        };
        let output = Self {
            encoding,
            extension,
            changelog,
            stored: checked.stored,
            success: CommitTrigger::new(&options, &checked.partitioning)?.map(Arc::new),
            partitioning: checked.partitioning,
            roll_bytes: checked.roll_bytes,
        };
        Ok((options, Arc::new(output)))
    }

    /// What goes when a file is abandoned, in order. A partition that loses a visible file is no longer complete.
    pub(super) fn to_remove_with(&self, path: String) -> impl Iterator<Item = String> {
        let (folder, name) = split_folder(&path);
        let rule = self.success.as_ref().filter(|_| !name.starts_with('.'));
        rule.map(|rule| format!("{folder}{}", rule.file_name))
            .into_iter()
            .chain([path])
    }
}
