//! The `print` connector: writes rows to the worker's standard output or standard error, in Flink's format.

use arrow::record_batch::RecordBatch;
use holdfast_base::factory::{ConnectorFactory, FactoryContext};
use holdfast_common::CheckpointId;
use holdfast_dataflow::connector::{
    Changelog, CheckResult, Committable, ConnectorError, PrepareJob, RowKind, Sink, SinkContext, SinkPace,
    SinkProperties, SinkWriter,
};
use holdfast_dataflow::descriptor::{ConnectorDescriptor, SinkKind};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::option_table;
use holdfast_dataflow::option_table::{OptionTable, keys_of};
use holdfast_dataflow::options::Options;
use holdfast_formats::{TextColumn, TextStyle, check_schema};
use std::io::Write as _;
use std::sync::Arc;

pub(crate) const OPTIONS: OptionTable = option_table! { "print":
    Used ["print-identifier"] = "None", "A prefix for each printed row";
    Used ["standard-error"] = "`false`", "With `true`, the sink writes to standard error.";
};

/// `'connector' = 'print'`.
pub(crate) struct PrintFactory;

impl ConnectorFactory for PrintFactory {
    fn descriptor(&self) -> &'static ConnectorDescriptor {
        const {
            &ConnectorDescriptor {
                sink: Some(SinkKind::Append),
                ..ConnectorDescriptor::new("print")
            }
        }
    }

    fn resolves_references(&self) -> bool {
        false
    }

    fn sink(&self, table: &TableSpec, _: &FactoryContext) -> Result<Arc<dyn Sink>, ConnectorError> {
        Ok(Arc::new(PrintSink::new(table)?))
    }
}

/// A `print` table.
pub(crate) struct PrintSink {
    identifier: Option<String>,
    to_stderr: bool,
}

impl PrintSink {
    pub(crate) fn new(table: &TableSpec) -> Result<Self, ConnectorError> {
        let options = Options::new(table, &keys_of(&[OPTIONS]))?;
        check_schema(&table.name, &table.schema)?;
        Ok(Self {
            identifier: options.text("print-identifier").map(str::to_owned),
            to_stderr: options.flag("standard-error")?,
        })
    }
}

impl Sink for PrintSink {
    fn properties(&self) -> SinkProperties {
        SinkProperties {
            changelog: Changelog::Retract,
            own_key: None,
            commits: false,
            has_commit_deadline: false,
            stages_output: false,
            retracts_output: false,
            rejects_rows: false,
            pace: SinkPace::Writes,
            shared_directory: None,
            location: None,
        }
    }

    fn check(&self) -> CheckResult {
        Ok(Vec::new())
    }

    fn writer(&self, context: SinkContext) -> Result<Box<dyn SinkWriter>, ConnectorError> {
        Ok(Box::new(PrintWriter {
            prefix: prefix(self.identifier.as_deref(), context.subtask, context.parallelism),
            to_stderr: self.to_stderr,
        }))
    }

    fn commit(&self, _: CheckpointId, _: &[Committable]) -> Result<(), ConnectorError> {
        Ok(())
    }
}

/// What precedes each row, as in Flink: the identifier and, if there are several, the subtask, counted from 1.
fn prefix(identifier: Option<&str>, subtask: u32, parallelism: u32) -> String {
    let number = (parallelism > 1).then(|| (subtask + 1).to_string());
    match (identifier, number) {
        (Some(id), Some(number)) => format!("{id}:{number}> "),
        (Some(id), None) => format!("{id}> "),
        (None, Some(number)) => format!("{number}> "),
        (None, None) => String::new(),
    }
}

struct PrintWriter {
    prefix: String,
    to_stderr: bool,
}

/// Rows as Flink prints them. Without `kinds` all are new.
fn printed(prefix: &str, rows: &RecordBatch, kinds: &[RowKind]) -> Result<Vec<u8>, ConnectorError> {
    let columns: Vec<TextColumn<'_>> = rows
        .columns()
        .iter()
        .map(TextColumn::new)
        .collect::<Result<_, _>>()?;
    let mut out = Vec::new();
    for row in 0..rows.num_rows() {
        out.extend_from_slice(prefix.as_bytes());
        out.extend_from_slice(kinds.get(row).unwrap_or(&RowKind::Insert).short().as_bytes());
        out.push(b'[');
        for (index, column) in columns.iter().enumerate() {
            if index > 0 {
                out.extend_from_slice(b", ");
            }
            if column.is_null(row) {
                out.extend_from_slice(b"null");
            } else {
                column.write(&mut out, row, TextStyle::Java);
            }
        }
        out.extend_from_slice(b"]\n");
    }
    Ok(out)
}

impl SinkWriter for PrintWriter {
    fn write(&mut self, rows: &RecordBatch) -> Result<(), ConnectorError> {
        self.write_changelog(rows, &[])
    }

    fn write_changelog(&mut self, rows: &RecordBatch, kinds: &[RowKind]) -> Result<(), ConnectorError> {
        let text = printed(&self.prefix, rows, kinds)?;
        let result = if self.to_stderr {
            std::io::stderr().lock().write_all(&text)
        } else {
            let mut out = std::io::stdout().lock();
            out.write_all(&text).and_then(|()| out.flush())
        };
        result.map_err(|e| ConnectorError::io(format!("cannot print rows: {e}")).caused_by(e))
    }

    fn prepare(&mut self, _: CheckpointId) -> Result<PrepareJob, ConnectorError> {
        Ok(Box::new(|| Ok(Vec::new())))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use arrow::array::{Float64Array, StringArray, TimestampMillisecondArray};
    use holdfast_base::testing::test_table;
    use std::sync::Arc;

    #[test]
    fn rows_are_printed_as_in_flink() {
        let rows = RecordBatch::try_from_iter([
            (
                "t",
                Arc::new(TimestampMillisecondArray::from(vec![0, 1_357_017_301_250])) as _,
            ),
            ("s", Arc::new(StringArray::from(vec![Some("a, b"), None])) as _),
            ("d", Arc::new(Float64Array::from(vec![1.0, 0.5])) as _),
        ])
        .unwrap();
        assert_eq!(
            String::from_utf8(printed("x:1> ", &rows, &[RowKind::Insert, RowKind::UpdateBefore]).unwrap())
                .unwrap(),
            "x:1> +I[1970-01-01T00:00, a, b, 1.0]\nx:1> -U[2013-01-01T05:15:01.250, null, 0.5]\n"
        );
    }

    #[test]
    fn the_prefix_is_flinks() {
        assert_eq!(prefix(Some("x"), 0, 2), "x:1> ");
        assert_eq!(prefix(Some("x"), 0, 1), "x> ");
        assert_eq!(prefix(None, 1, 2), "2> ");
        assert_eq!(prefix(None, 0, 1), "");
    }

    #[test]
    fn options_are_checked() {
        assert!(
            crate::blackhole::BlackholeSink::new(&test_table("blackhole", &[("format", "csv")], &[]))
                .is_err()
        );
        let columns = [("a", arrow::datatypes::DataType::Int32)];
        assert!(PrintSink::new(&test_table("print", &[("print-identifier", "p")], &columns)).is_ok());
        assert!(PrintSink::new(&test_table("print", &[("print-identifer", "p")], &columns)).is_err());
    }
}
