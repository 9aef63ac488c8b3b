//! The sink of a bare `SELECT` as the planner sees it, and the text of its rows. The worker provides the writer, because that
//! needs the connection to the leader.

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::{DataType, TimeUnit};
use arrow::record_batch::RecordBatch;
use holdfast_common::{AttemptId, CheckpointId, JobId};
use holdfast_dataflow::connector::{
    Cells, Changelog, Committable, ConnectorError, Sink, SinkContext, SinkWriter,
};
use holdfast_dataflow::graph::TableSpec;
use holdfast_formats::{TextColumn, TextStyle};

pub(crate) struct CollectSink;

impl CollectSink {
    pub(crate) fn new(table: &TableSpec) -> Result<Self, ConnectorError> {
        for field in table.schema.fields() {
            if texts(&arrow::array::new_empty_array(field.data_type())).is_err() {
                return Err(ConnectorError::Definition(format!(
                    "column '{}' has a type that cannot be displayed; CAST it to another type",
                    field.name()
                )));
            }
        }
        Ok(Self)
    }
}

impl Sink for CollectSink {
    fn changelog(&self) -> Changelog {
        Changelog::Retract
    }

    fn writer(&self, _: SinkContext) -> Result<Box<dyn SinkWriter>, ConnectorError> {
        Err(ConnectorError::Definition(
            "the results of a SELECT can be sent to a client only by a cluster's worker".to_owned(),
        ))
    }

    fn commits(&self) -> bool {
        false
    }

    fn commit(&self, _: CheckpointId, _: &[Committable]) -> Result<(), ConnectorError> {
        Ok(())
    }

    fn recover(&self, _: JobId, _: AttemptId, _: Option<CheckpointId>) -> Result<(), ConnectorError> {
        Ok(())
    }
}

/// Rows as Flink's SQL client shows them; nested values as `print` does.
pub(crate) fn cells(batch: &RecordBatch) -> Result<Vec<Cells>, ConnectorError> {
    let mut rows: Vec<Cells> = (0..batch.num_rows())
        .map(|_| Vec::with_capacity(batch.num_columns()))
        .collect();
    for column in batch.columns() {
        rows.iter_mut()
            .zip(texts(column)?)
            .for_each(|(row, text)| row.push(text));
    }
    Ok(rows)
}

fn texts(array: &ArrayRef) -> Result<Vec<Option<String>>, ConnectorError> {
    if array.data_type().is_null() {
        return Ok(vec![None; array.len()]);
    }
    let column = TextColumn::new(array)?;
    let written = |row, style| {
        let mut out = Vec::new();
        column.write(&mut out, row, style);
        String::from_utf8_lossy(&out).into_owned()
    };
    let text = |row| match array.data_type() {
        DataType::Boolean => written(row, TextStyle::Sql).to_uppercase(),
        DataType::Binary => {
            let bytes = array.as_binary::<i32>().value(row).iter();
            format!(
                "x'{}'",
                bytes.map(|byte| format!("{byte:02x}")).collect::<String>()
            )
        }
        DataType::Timestamp(unit, _) => with_all_digits(&written(row, TextStyle::Sql), *unit),
        nested if nested.is_nested() => written(row, TextStyle::Java),
        _ => written(row, TextStyle::Sql),
    };
    Ok((0..array.len())
        .map(|row| (!column.is_null(row)).then(|| text(row)))
        .collect())
}

/// The timestamps of a column have one width.
fn with_all_digits(timestamp: &str, unit: TimeUnit) -> String {
    let digits = match unit {
        TimeUnit::Second => return timestamp.to_owned(),
        TimeUnit::Millisecond => 3,
        TimeUnit::Microsecond => 6,
        TimeUnit::Nanosecond => 9,
    };
    let (time, zone) = timestamp.split_at(timestamp.trim_end_matches('Z').len());
    let (seconds, fraction) = time.split_once('.').unwrap_or((time, ""));
    format!("{seconds}.{fraction:0<digits$}{zone}")
}
