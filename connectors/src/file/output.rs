//! What a sink table's files are like, wherever they lie: their columns, encoding, size and folders. Knows no files.

use super::partition::{Partitioning, split_folder};
use super::success_rule::SuccessRule;
use super::table::TableOptions;
use holdfast_dataflow::connector::{Changelog, ConnectorError};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::options::Options;
use holdfast_formats::{EncoderFactory, FileCodec, TextCodec};
use std::sync::Arc;

pub(super) enum Encoding {
    Text(Arc<dyn TextCodec>),
    Binary(EncoderFactory),
}

pub(super) struct Output {
    pub(super) encoding: Encoding,
    pub(super) extension: &'static str,
    pub(super) changelog: Changelog,
    /// Places of the columns that stand in the files.
    pub(super) stored: Vec<usize>,
    pub(super) partitioning: Partitioning,
    pub(super) success: Option<Arc<SuccessRule>>,
    pub(super) roll_bytes: u64,
}

impl Output {
    pub(super) fn new(table: &TableSpec) -> Result<(Options<'_>, Arc<Self>), ConnectorError> {
        let (options, checked) = TableOptions::new(table)?;
        if let Some(place) = table.metadata.keys().next() {
            let reason = "is metadata, and that of files can only be read: declare it VIRTUAL";
            return Err(options.invalid_column(table.schema.field(*place).name(), reason));
        }
        let changelog = checked.format.changelog();
        let (extension, encoding) = match checked.format {
            FileCodec::Text(format) => {
                format.check_sink(&options)?;
                (format.extension(), Encoding::Text(format))
            }
            FileCodec::Binary(format) => (
                format.name(),
                Encoding::Binary(format.encoders(&options, &checked.stored_schema)?),
            ),
        };
        let output = Self {
            encoding,
            extension,
            changelog,
            stored: checked.stored,
            success: SuccessRule::new(&options, &checked.partitioning)?.map(Arc::new),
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
