//! Appends the bounds of a row's windows to the row, once per window. Must not know state: nothing is kept.

use super::bounds::Windows;
use crate::operators::time::{from_millis, to_millis};
use crate::operators::{Collector, Operator, OperatorError};
use arrow::buffer::ScalarBuffer;
use arrow::datatypes::{DataType, SchemaRef};
use arrow::record_batch::RecordBatch;
use holdfast_dataflow::operator::WindowAssignSpec;
use holdfast_dataflow::rows::Rows;
use holdfast_dataflow::zone::Zone;

/// The operator of a [`WindowAssignSpec`].
pub struct WindowAssign {
    windows: Windows,
    time_column: usize,
    /// Input columns, then start, end and rowtime.
    schema: SchemaRef,
    /// A batch whose windows are still being emitted: rows, their panes, windows done. A hopping window may multiply
    /// rows a thousandfold, so one window's copy goes out at a time.
    open: Option<(Rows, Vec<i64>, i64)>,
}

impl WindowAssign {
    /// From its specification and output schema.
    ///
    /// # Errors
    /// If the windows are impossible or the schema lacks their columns.
    pub fn new(spec: &WindowAssignSpec, schema: SchemaRef) -> Result<Self, OperatorError> {
        if schema.fields().len() < 3 {
            return Err(OperatorError(
                "a window's output has no columns for its bounds".to_owned(),
            ));
        }
        Ok(Self {
            windows: Windows::new(spec.kind).map_err(OperatorError)?.in_zone(spec.zone),
            time_column: spec.time_column,
            schema,
            open: None,
        })
    }
}

impl Operator for WindowAssign {
    fn on_rows(&mut self, _input: usize, rows: Rows, out: &mut dyn Collector) -> Result<(), OperatorError> {
        let times = clock_times(&rows.batch, self.time_column, self.windows.zone)?;
        let panes = times.iter().map(|t| self.windows.pane_of(*t)).collect();
        self.open = Some((rows, panes, 0));
        self.drain(out)
    }

    fn has_more(&self) -> bool {
        self.open.is_some()
    }

    fn drain(&mut self, out: &mut dyn Collector) -> Result<(), OperatorError> {
        let Some((rows, panes, done)) = self.open.take() else {
            return Ok(());
        };
        let earlier_ms = (self.windows.per_row() - 1 - done) * self.windows.slide_ms;
        let starts: Vec<i64> = panes.iter().map(|p| p.saturating_sub(earlier_ms)).collect();
        let ends: Vec<i64> = starts
            .iter()
            .map(|s| s.saturating_add(self.windows.size_ms))
            .collect();
        let times: Vec<i64> = ends.iter().map(|e| self.windows.rowtime(*e)).collect();
        let input_columns = self.schema.fields().len() - 3;
        let mut columns = rows.batch.columns().to_vec();
        for (i, values) in [starts, ends, times].iter().enumerate() {
            let data_type = self.schema.field(input_columns + i).data_type();
            columns.push(from_millis(values, data_type)?);
        }
        let assigned = Rows {
            batch: RecordBatch::try_new(self.schema.clone(), columns)?,
            kinds: rows.kinds.clone(),
        };
        if done + 1 < self.windows.per_row() {
            self.open = Some((rows, panes, done + 1));
        }
        out.emit(assigned)
    }
}

/// The event times of rows in milliseconds, as the clocks of a zone show them.
pub(super) fn clock_times(
    batch: &RecordBatch,
    column: usize,
    zone: Zone,
) -> Result<ScalarBuffer<i64>, OperatorError> {
    let array = batch.column(column);
    let (times, None) = to_millis(array)? else {
        return Err(null_rowtime(batch, column));
    };
    if zone.is_utc() || matches!(array.data_type(), DataType::Timestamp(_, None)) {
        return Ok(times);
    }
    Ok(times
        .iter()
        .map(|instant_ms| zone.to_local_ms(*instant_ms))
        .collect())
}

/// The failure of a row without event time.
fn null_rowtime(batch: &RecordBatch, column: usize) -> OperatorError {
    let schema = batch.schema();
    OperatorError(format!(
        "the event-time column '{}' is NULL in a row that reaches a window; filter such rows out before the window \
         (WHERE {} IS NOT NULL)",
        schema.field(column).name(),
        schema.field(column).name()
    ))
}
