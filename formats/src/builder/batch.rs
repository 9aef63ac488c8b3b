//! The columns of a batch that is filled from text, record by record, and what went wrong with its records. Where errors
//! are ignored, as in Flink, a field that does not parse is NULL. Pure.

use super::column::Column;
use super::nested::{self, Damage};
use crate::cdc::connect;
use crate::{DecodeWarning, RowLines};
use arrow::array::ArrayRef;
use arrow::datatypes::{DataType, Schema, SchemaRef, TimeUnit};
use arrow::record_batch::{RecordBatch, RecordBatchOptions};
use holdfast_dataflow::connector::{ConnectorError, RowKind};

/// Refuses columns of types that the text formats do not have.
pub fn check_schema(table: &str, schema: &Schema) -> Result<(), ConnectorError> {
    if schema.fields().is_empty() {
        return Err(ConnectorError::Definition(format!(
            "table '{table}' has no columns"
        )));
    }
    for field in schema.fields() {
        if !supported(field.data_type()) {
            return Err(ConnectorError::Definition(format!(
                "table '{table}': column '{}' has type {}, which text formats do not support",
                field.name(),
                field.data_type()
            )));
        }
    }
    Ok(())
}

fn supported(data_type: &DataType) -> bool {
    use DataType as D;
    let inner = nested::inner_fields(data_type);
    if !inner.is_empty() {
        return inner.iter().all(|field| supported(field.data_type()));
    }
    matches!(
        data_type,
        D::Boolean
            | D::Int8
            | D::Int16
            | D::Int32
            | D::Int64
            | D::Float32
            | D::Float64
            | D::Decimal128(_, 0..)
            | D::Utf8
            | D::Binary
            | D::Date32
            | D::Time32(TimeUnit::Second | TimeUnit::Millisecond)
            | D::Time64(TimeUnit::Microsecond | TimeUnit::Nanosecond)
            | D::Timestamp(_, _)
    )
}

/// The columns being filled.
pub struct Columns {
    schema: SchemaRef,
    pub(crate) columns: Vec<Column>,
    ignore_errors: bool,
    rows: usize,
    /// One for each row, in a format that carries changes.
    pub(crate) kinds: Vec<RowKind>,
    /// Rows that may belong to a database's snapshot, since the reader last asked.
    pub(crate) snapshot_rows: u64,
    /// Line of the current record, for remarks.
    pub(crate) line: u64,
    /// Of a file's rows.
    pub(crate) row_lines: RowLines,
    /// The current record has a field that did not parse.
    damaged: bool,
    /// Records with errors, dropped or not.
    bad: u64,
    warnings: Vec<DecodeWarning>,
    /// The rows may be Debezium's without their envelope.
    pub(crate) reports_placeholders: bool,
}

impl Columns {
    pub(crate) fn new(schema: &SchemaRef, unread: &[usize], ignore_errors: bool) -> Self {
        let mut columns: Vec<Column> = schema.fields().iter().map(|field| Column::new(field)).collect();
        for (index, column) in columns.iter_mut().enumerate() {
            column.unread = unread.contains(&index);
        }
        Self {
            schema: schema.clone(),
            columns,
            ignore_errors,
            rows: 0,
            kinds: Vec::new(),
            snapshot_rows: 0,
            line: 1,
            row_lines: RowLines::default(),
            damaged: false,
            bad: 0,
            warnings: Vec::new(),
            reports_placeholders: false,
        }
    }

    pub(crate) fn rows(&self) -> usize {
        self.rows
    }

    /// The next record of a file starts on `line`.
    #[inline]
    pub(crate) fn start_record(&mut self, line: u64) {
        self.line = line;
        self.row_lines.record(self.rows, line);
    }

    /// What filling a column of the current record comes to.
    #[inline]
    pub(crate) fn settle(&mut self, column: usize, result: Result<(), String>) -> Result<(), String> {
        match result {
            Err(reason) if self.ignore_errors => self.settle_bad(column, reason),
            result => result,
        }
    }

    #[cold]
    fn settle_bad(&mut self, column: usize, reason: String) -> Result<(), String> {
        // A column that is NOT NULL cannot take it: the record is dropped for the reason itself.
        if self.columns[column].null().is_err() {
            return Err(reason);
        }
        self.damage(reason);
        Ok(())
    }

    fn damage(&mut self, reason: String) {
        self.damaged = true;
        self.warning("fields that could not be read and are NULL now", || reason);
    }

    /// Fills a nested column of the current record. Where errors are ignored, only the innermost bad value is NULL.
    #[inline(never)]
    pub(crate) fn fill_nested(
        &mut self,
        column: usize,
        fill: impl FnOnce(&mut Column, &mut Damage) -> Result<(), String>,
    ) -> Result<(), String> {
        let mut damage = Damage::new(self.ignore_errors);
        let result = fill(&mut self.columns[column], &mut damage);
        if let Some(reason) = damage.first {
            self.damage(reason);
        }
        self.settle(column, result)
    }

    /// A record is complete.
    #[inline]
    pub(crate) fn end_row(&mut self) {
        self.rows += 1;
        self.bad += u64::from(std::mem::take(&mut self.damaged));
    }

    /// A row of a format that carries changes is complete.
    pub(crate) fn end_change(&mut self, kind: RowKind) {
        self.kinds.push(kind);
        self.end_row();
    }

    /// `rows` records are complete.
    pub(crate) fn end_rows(&mut self, rows: usize) {
        self.rows += rows;
    }

    /// A record failed: whatever part of it was appended is taken back.
    #[cold]
    pub(crate) fn drop_row(&mut self, reason: String) {
        self.bad += 1;
        self.damaged = false;
        self.take_back();
        self.warning("rows left out since they could not be read", || reason);
    }

    /// A record is none that people want to have; nothing of it was appended.
    pub(crate) fn leave_out(&mut self, what: &'static str, example: impl FnOnce() -> String) {
        self.bad += 1;
        self.warning(what, example);
    }

    /// Takes back what was appended since the last complete record.
    pub(crate) fn take_back(&mut self) {
        for column in self.columns.iter_mut().filter(|column| !column.unread) {
            column.truncate(self.rows);
        }
    }

    /// Takes back all that came after the first `rows` records.
    #[cold]
    pub(crate) fn truncate(&mut self, rows: usize) {
        self.rows = rows;
        self.kinds.truncate(rows);
        self.take_back();
    }

    /// Counts something that people should know of the current record.
    pub(crate) fn warning(&mut self, what: &'static str, example: impl FnOnce() -> String) {
        match self.warnings.iter_mut().find(|warning| warning.what == what) {
            Some(warning) => warning.count += 1,
            None => self.warnings.push(DecodeWarning {
                what,
                count: 1,
                line: self.line,
                example: example(),
            }),
        }
    }

    /// Reports what was assumed of the current record's values.
    pub(crate) fn report_assumptions(&mut self) {
        let mut columns = std::mem::take(&mut self.columns);
        connect::for_each_column(&mut columns, &mut |column| {
            if let Some(assumption) = column.encoding.assumption.take() {
                self.warning(assumption.what(), || assumption.explain(&column.name));
            }
        });
        self.columns = columns;
    }

    /// The remarks since the last call.
    pub(crate) fn take_warnings(&mut self) -> Vec<DecodeWarning> {
        std::mem::take(&mut self.warnings)
    }

    /// The rows, and how many records had errors.
    pub(crate) fn finish(&mut self) -> Result<(RecordBatch, u64), ConnectorError> {
        let internal =
            |e: arrow::error::ArrowError| ConnectorError::Data(format!("cannot build a batch: {e}"));
        if self.reports_placeholders {
            crate::cdc::images::report_placeholders(self);
        }
        let rows = std::mem::take(&mut self.rows);
        let arrays: Result<Vec<ArrayRef>, _> = self.columns.iter_mut().map(|c| c.finish(rows)).collect();
        let options = RecordBatchOptions::new().with_row_count(Some(rows));
        let batch =
            RecordBatch::try_new_with_options(self.schema.clone(), arrays.map_err(internal)?, &options);
        Ok((batch.map_err(internal)?, std::mem::take(&mut self.bad)))
    }
}
