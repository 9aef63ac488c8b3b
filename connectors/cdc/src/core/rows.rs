//! From a row of the database to a batch. The snapshot and the log both give a value as the text that a query returns, so
//! that a retraction equals the row that it retracts. Pure.

use super::error::{CdcError, CdcResult};
use super::shape::{SourceColumn, SourceTableName, SourceValueKind, find_column};
use super::table::{CdcColumnSource, CdcTable};
use arrow::array::{Array, ArrayRef, make_array, new_null_array};
use arrow::datatypes::{DataType, Field, TimeUnit};
use arrow::record_batch::{RecordBatch, RecordBatchOptions};
use holdfast_dataflow::connector::RowKind;
use holdfast_dataflow::text::time::{self, Separator};
use holdfast_dataflow::zone::Zone;
use holdfast_jdbc::{array, decode, key_hash};
use holdfast_sql_client::TextRows;
use std::io::Write;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ImageCell {
    Null,
    /// The log does not have the value.
    Absent,
    /// Where it starts and ends in [`RowImage::text`].
    Text(usize, usize),
}

/// One row, with a cell for each column of the database's table.
#[derive(Clone, Default)]
pub(crate) struct RowImage {
    pub text: Vec<u8>,
    pub cells: Vec<ImageCell>,
}

impl RowImage {
    pub(crate) fn clear(&mut self) {
        self.text.clear();
        self.cells.clear();
    }

    pub(crate) fn push(&mut self, value: Option<&[u8]>) {
        let start = self.text.len();
        self.text.extend_from_slice(value.unwrap_or_default());
        self.cells
            .push(value.map_or(ImageCell::Null, |_| ImageCell::Text(start, self.text.len())));
    }

    /// Replaces the value of an existing column.
    pub(crate) fn set(&mut self, column: usize, value: Option<&[u8]>) {
        self.push(value);
        self.cells.swap_remove(column);
    }

    pub(crate) fn value(&self, column: usize) -> Option<&[u8]> {
        match self.cells.get(column)? {
            ImageCell::Text(start, end) => Some(&self.text[*start..*end]),
            ImageCell::Null | ImageCell::Absent => None,
        }
    }
}

/// What turns a value's text into one that the declared type reads.
#[derive(Clone, Copy)]
enum TextConversion {
    Float,
    Double,
    Bits,
    SetToArray,
    /// Zero dates become NULL, or 1970 in a NOT NULL column.
    Time {
        is_nullable: bool,
        shift: ZoneShift,
    },
}

#[derive(Clone, Copy)]
enum ZoneShift {
    None,
    ToLocal(Zone),
    ToUtc(Zone),
}

impl TextConversion {
    fn of(stored: SourceValueKind, declared: &Field, zone: Zone) -> Option<Self> {
        let time = |shift| Self::Time {
            is_nullable: declared.is_nullable(),
            shift: if zone.is_utc() { ZoneShift::None } else { shift },
        };
        Some(match (stored, declared.data_type()) {
            (SourceValueKind::Float, DataType::Float32)
            | (SourceValueKind::Double, DataType::Float64)
            | (SourceValueKind::Bits, DataType::Binary) => return None,
            (SourceValueKind::Float, _) => Self::Float,
            (SourceValueKind::Double, _) => Self::Double,
            (SourceValueKind::Bits, _) => Self::Bits,
            (SourceValueKind::Set, DataType::List(_)) => Self::SetToArray,
            (SourceValueKind::DateTime, DataType::Timestamp(_, Some(_))) => time(ZoneShift::ToUtc(zone)),
            (SourceValueKind::Instant, DataType::Timestamp(_, Some(_)))
            | (SourceValueKind::Date | SourceValueKind::DateTime, _) => time(ZoneShift::None),
            (SourceValueKind::Instant, _) => time(ZoneShift::ToLocal(zone)),
            _ => return None,
        })
    }

    /// A text that cannot be converted stays, so that the error names it.
    fn apply<'a>(self, text: &'a [u8], out: &'a mut Vec<u8>) -> Option<&'a [u8]> {
        out.clear();
        let written = match self {
            Self::Float => lexical_core::parse::<f32>(text)
                .ok()
                .and_then(|number| write!(out, "{number}").ok()),
            Self::Double => lexical_core::parse::<f64>(text)
                .ok()
                .and_then(|number| write!(out, "{number}").ok()),
            Self::Bits => write!(
                out,
                "{}",
                text.iter().fold(0, |bits, byte| (bits << 8) | u64::from(*byte))
            )
            .ok(),
            Self::SetToArray => {
                out.push(b'{');
                for member in text
                    .split(|byte| *byte == b',')
                    .filter(|member| !member.is_empty())
                {
                    out.extend((out.len() > 1).then_some(b','));
                    array::quote(out, member);
                }
                out.write_all(b"}").ok()
            }
            Self::Time { is_nullable, .. }
                if text.get(5..7) == Some(b"00") || text.get(8..10) == Some(b"00") =>
            {
                return (!is_nullable).then_some(b"1970-01-01");
            }
            Self::Time { shift, .. } => shift.apply(text, out),
        };
        Some(if written.is_some() { out } else { text })
    }
}

impl ZoneShift {
    fn apply(self, text: &[u8], out: &mut Vec<u8>) -> Option<()> {
        let (Self::ToLocal(zone) | Self::ToUtc(zone)) = self else {
            return None;
        };
        let (seconds, nanos) = time::parse_timestamp(text, Separator::Any, false)?;
        let shifted = match self {
            Self::ToLocal(_) => seconds + zone.offset_at_instant_s(seconds),
            _ => seconds - zone.offset_at_local_s(seconds),
        };
        let micros = time::to_unit(shifted, nanos, TimeUnit::Microsecond)?;
        time::write_timestamp(out, micros, TimeUnit::Microsecond, b' ');
        Some(())
    }
}

enum ProjectedValue {
    Column(usize, Option<TextConversion>),
    Constant(String),
    CommitTime,
    Null,
}

/// Picks the columns that the job reads from the rows of one table of the database.
pub(crate) struct RowProjection {
    values: Vec<ProjectedValue>,
    /// The indexes of the declared primary key's columns in a row of the database.
    pub primary_key: Vec<usize>,
    /// The declared columns that the table lacks. They are NULL.
    pub missing: Vec<String>,
}

impl RowProjection {
    pub(crate) fn new(
        table: &CdcTable,
        name: &SourceTableName,
        columns: &[SourceColumn],
        zone: Zone,
    ) -> Self {
        let (mut primary_key, mut missing) = (Vec::new(), Vec::new());
        let mut values = Vec::new();
        for column in &table.columns {
            let field = table.schema.field(column.field);
            values.push(match (column.source, find_column(columns, field.name())) {
                (CdcColumnSource::Stored, Some(index)) => {
                    primary_key.extend(column.is_key.then_some(index));
                    ProjectedValue::Column(index, TextConversion::of(columns[index].kind, field, zone))
                }
                (CdcColumnSource::Stored, None) => {
                    missing.push(field.name().clone());
                    ProjectedValue::Null
                }
                (CdcColumnSource::DatabaseName, _) => {
                    ProjectedValue::Constant(table.database_name.as_ref().unwrap_or(&name.schema).clone())
                }
                (CdcColumnSource::SchemaName, _) => ProjectedValue::Constant(name.schema.clone()),
                (CdcColumnSource::TableName, _) => ProjectedValue::Constant(name.table.clone()),
                (CdcColumnSource::CommitTime, _) => ProjectedValue::CommitTime,
                (CdcColumnSource::RowKind, _) => ProjectedValue::Null,
            });
        }
        values.extend(values.is_empty().then_some(ProjectedValue::Null));
        Self {
            values,
            primary_key,
            missing,
        }
    }

    /// The indexes of the database's columns that are read.
    pub(crate) fn columns(&self) -> impl Iterator<Item = usize> {
        self.values.iter().filter_map(|value| match value {
            ProjectedValue::Column(index, _) => Some(*index),
            _ => None,
        })
    }
}

/// Rows on their way to a batch.
pub(crate) struct ChangeRows {
    values: TextRows,
    /// `None` for a row that is not emitted.
    pub kinds: Vec<Option<RowKind>>,
    scratch: Vec<u8>,
}

/// A row of [`ChangeRows`] that is kept for later.
pub(crate) type KeptRow = Vec<Option<Vec<u8>>>;

impl ChangeRows {
    pub(crate) fn new(table: &CdcTable) -> Self {
        Self {
            values: TextRows::new(table.columns.len()),
            kinds: Vec::new(),
            scratch: Vec::new(),
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.values.bytes()
    }

    /// Absent values become NULL. Returns the row's index.
    pub(crate) fn push(
        &mut self,
        projection: &RowProjection,
        row: &RowImage,
        kind: Option<RowKind>,
        commit_ms: i64,
    ) -> usize {
        for value in &projection.values {
            self.values.push(match value {
                ProjectedValue::Column(index, None) => row.value(*index),
                ProjectedValue::Column(index, Some(conversion)) => row
                    .value(*index)
                    .and_then(|text| conversion.apply(text, &mut self.scratch)),
                ProjectedValue::Constant(text) => Some(text.as_bytes()),
                ProjectedValue::CommitTime => {
                    self.scratch.clear();
                    time::write_timestamp(&mut self.scratch, commit_ms, TimeUnit::Millisecond, b' ');
                    Some(&self.scratch)
                }
                ProjectedValue::Null => None,
            });
        }
        self.kinds.push(kind);
        self.kinds.len() - 1
    }

    pub(crate) fn key_hash(&self, table: &CdcTable, row: usize) -> u64 {
        key_hash::of(
            table
                .hashed_columns()
                .map(|(read, _)| self.values.value(row, read)),
        )
    }

    pub(crate) fn keep(&self, row: usize) -> KeptRow {
        self.values.row(row).map(|value| value.map(Vec::from)).collect()
    }

    pub(crate) fn push_kept(&mut self, row: &KeptRow, kind: Option<RowKind>) {
        for value in row {
            self.values.push(value.as_deref());
        }
        self.kinds.push(kind);
    }

    /// Removes all rows, and returns those that are emitted, if any.
    pub(crate) fn take_batch(&mut self, table: &CdcTable) -> CdcResult<Option<(RecordBatch, Vec<RowKind>)>> {
        let emitted = self
            .kinds
            .drain(..)
            .enumerate()
            .filter_map(|(row, kind)| Some((row, kind?)));
        let (rows, kinds): (Vec<usize>, Vec<RowKind>) = emitted.unzip();
        let batch = (!rows.is_empty())
            .then(|| self.batch(table, &rows, &kinds))
            .transpose();
        self.values.clear();
        Ok(batch?.map(|batch| (batch, kinds)))
    }

    fn batch(&self, table: &CdcTable, rows: &[usize], kinds: &[RowKind]) -> CdcResult<RecordBatch> {
        let mut arrays = Vec::new();
        let mut texts: Vec<Option<&[u8]>> = Vec::with_capacity(rows.len());
        for (index, field) in table.schema.fields().iter().enumerate() {
            let Ok(read) = table.columns.binary_search_by_key(&index, |column| column.field) else {
                arrays.push(new_null_array(field.data_type(), rows.len()));
                continue;
            };
            texts.clear();
            match table.columns[read].source {
                CdcColumnSource::RowKind => {
                    texts.extend(kinds.iter().map(|kind| Some(kind.short().as_bytes())))
                }
                _ => texts.extend(rows.iter().map(|row| self.values.value(*row, read))),
            }
            let invalid = |reason: &dyn std::fmt::Display| {
                CdcError::permanent(format!(
                    "table '{}': column '{}': {reason}",
                    table.name,
                    field.name()
                ))
            };
            let mut array =
                decode::column(&texts, field.data_type(), table.dialect).map_err(|error| invalid(&error))?;
            if !field.is_nullable() && array.null_count() > 0 {
                let is_needed = |kind: &RowKind| {
                    kind.is_accumulate() || table.columns[read].is_key || !table.retracts_by_key
                };
                if texts
                    .iter()
                    .zip(kinds)
                    .any(|(text, kind)| text.is_none() && is_needed(kind))
                {
                    return Err(invalid(&"contains NULL, but is declared NOT NULL or PRIMARY KEY"));
                }
                array = without_nulls(&array).map_err(|error| invalid(&error))?;
            }
            arrays.push(array);
        }
        let options = RecordBatchOptions::new().with_row_count(Some(rows.len()));
        RecordBatch::try_new_with_options(table.schema.clone(), arrays, &options)
            .map_err(|error| CdcError::permanent(format!("table '{}': {error}", table.name)))
    }
}

/// The deletion of a key has zeros and empty texts in the NOT NULL columns that the log lacks.
fn without_nulls(array: &ArrayRef) -> Result<ArrayRef, arrow::error::ArrowError> {
    array.to_data().into_builder().nulls(None).build().map(make_array)
}
