//! The validated options of a sink table: columns, encoding, rolling policy and partitions. Does no IO.

use super::commit_trigger::CommitTrigger;
use super::part::PartFile;
use super::rolling::Layout;
use crate::options::TableOptions;
use crate::partition::{PartitionColumns, split_folder};
use crate::rolling_policy::RollingPolicy;
use arrow::datatypes::SchemaRef;
use holdfast_dataflow::connector::{Changelog, ConnectorError};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::options::Options;
use holdfast_formats::{BinaryCodec, EncoderFactory, FileCodec, TextCodec};
use std::sync::Arc;

pub(super) enum OutputEncoding {
    Text(Arc<dyn TextCodec>),
    Binary(BinaryOutput),
}

/// A format whose files carry their own schema.
pub(super) struct BinaryOutput {
    pub(super) codec: Arc<dyn BinaryCodec>,
    pub(super) encoders: EncoderFactory,
    pub(super) schema: SchemaRef,
}

impl BinaryOutput {
    pub(super) fn new(
        codec: Arc<dyn BinaryCodec>,
        options: &Options<'_>,
        schema: SchemaRef,
    ) -> Result<Self, ConnectorError> {
        Ok(Self {
            encoders: codec.encoders(options, &schema)?,
            codec,
            schema,
        })
    }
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
    pub(super) rolling: Option<RollingPolicy>,
    pub(super) layout: Layout,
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
                OutputEncoding::Binary(BinaryOutput::new(format, &options, checked.stored_schema)?),
            ),
        };
        let output = Self {
            layout: Layout::new(table, extension, &encoding),
            rolling: checked.rolling,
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

    /// Whether a closed file waits to be merged with others. A large one would gain little by that, and all of a fast job's
    /// output would pass through the one worker that commits. Changes always wait, because they must keep their order.
    pub(super) fn stages(&self, part: &PartFile) -> bool {
        self.rolling
            .is_some_and(|policy| part.size < policy.file_bytes / 2 || self.changelog != Changelog::Append)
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
