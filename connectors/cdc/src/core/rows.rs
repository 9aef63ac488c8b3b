//! From a row of the database to a batch. The snapshot and the log both give a value as the text that a query returns, so
//! that a retraction equals the row that it retracts. Pure.

use super::checksum::TableTag;
use super::error::{CdcError, CdcResult};
use super::shape::{SourceColumn, SourceTableName, SourceValueKind, find_column};
use super::table::{CdcColumn, CdcColumnSource, CdcTable};
use super::zone::SourceZone;
use arrow::array::{Array, ArrayRef, make_array, new_null_array};
use arrow::datatypes::{DataType, Field, TimeUnit};
use arrow::record_batch::{RecordBatch, RecordBatchOptions};
use holdfast_dataflow::connector::RowKind;
use holdfast_dataflow::text::time::{self, Separator};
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
    ToLocal,
    ToUtc,
}

/// A time at which the zone's offset is not known.
struct UnknownOffset;

impl TextConversion {
    fn of(stored: SourceValueKind, declared: &Field, zone: &SourceZone) -> Option<Self> {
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
            (SourceValueKind::DateTime, DataType::Timestamp(_, Some(_))) => time(ZoneShift::ToUtc),
            (SourceValueKind::Instant, DataType::Timestamp(_, Some(_)))
            | (SourceValueKind::Date | SourceValueKind::DateTime, _) => time(ZoneShift::None),
            (SourceValueKind::Instant, _) => time(ZoneShift::ToLocal),
            _ => return None,
        })
    }

    /// A text that cannot be converted stays, so that the error names it.
    fn apply<'a>(
        self,
        text: &'a [u8],
        zone: &SourceZone,
        out: &'a mut Vec<u8>,
    ) -> Result<Option<&'a [u8]>, UnknownOffset> {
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
                return Ok((!is_nullable).then_some(&b"1970-01-01"[..]));
            }
            Self::Time { shift, .. } => shift.apply(text, zone, out)?,
        };
        Ok(Some(if written.is_some() { out.as_slice() } else { text }))
    }
}

impl ZoneShift {
    /// `None` if it has written nothing.
    fn apply(self, text: &[u8], zone: &SourceZone, out: &mut Vec<u8>) -> Result<Option<()>, UnknownOffset> {
        if matches!(self, Self::None) {
            return Ok(None);
        }
        let Some((seconds, nanos)) = time::parse_timestamp(text, Separator::Any, false) else {
            return Ok(None);
        };
        let shifted = match self {
            Self::ToLocal => seconds + zone.offset_at_instant_s(seconds).ok_or(UnknownOffset)?,
            _ => seconds - zone.offset_at_local_s(seconds).ok_or(UnknownOffset)?,
        };
        let micros = time::to_unit(shifted, nanos, TimeUnit::Microsecond);
        Ok(micros.map(|micros| time::write_timestamp(out, micros, TimeUnit::Microsecond, b' ')))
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
    zone: SourceZone,
    table: TableTag,
}

impl RowProjection {
    pub(crate) fn new(
        table: &CdcTable,
        name: &SourceTableName,
        columns: &[SourceColumn],
        zone: &SourceZone,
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
            zone: zone.clone(),
            table: TableTag::of(name),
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
    /// For each row, the table to whose checksum it counts. `None` for a deletion of a row that the job may not have.
    pub tables: Vec<Option<TableTag>>,
    scratch: Vec<u8>,
    /// A value that could not be shifted into another zone.
    unshifted: Option<String>,
}

/// A row of [`ChangeRows`] that is kept for later.
pub(crate) struct KeptRow {
    pub values: Vec<Option<Vec<u8>>>,
    table: Option<TableTag>,
}

impl KeptRow {
    pub(super) fn of_nulls(table: &CdcTable) -> Self {
        Self {
            values: vec![None; table.columns.len()],
            table: None,
        }
    }
}

impl ChangeRows {
    pub(crate) fn new(table: &CdcTable) -> Self {
        Self {
            values: TextRows::new(table.columns.len()),
            kinds: Vec::new(),
            tables: Vec::new(),
            scratch: Vec::new(),
            unshifted: None,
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
                ProjectedValue::Column(index, Some(conversion)) => row.value(*index).and_then(|text| {
                    let converted = conversion.apply(text, &projection.zone, &mut self.scratch);
                    converted.unwrap_or_else(|UnknownOffset| {
                        self.unshifted = Some(String::from_utf8_lossy(text).into_owned());
                        None
                    })
                }),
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
        self.tables.push(Some(projection.table));
        self.kinds.len() - 1
    }

    /// Hashes a row's values in the columns with these indexes among those that the job reads.
    pub(crate) fn key_hash<'t>(
        &self,
        row: usize,
        columns: impl Iterator<Item = (usize, &'t CdcColumn)>,
    ) -> u64 {
        key_hash::of(columns.map(|(read, _)| self.values.value(row, read)))
    }

    pub(super) fn value(&self, row: usize, column: usize) -> Option<&[u8]> {
        self.values.value(row, column)
    }

    /// The indexes of the rows that are emitted.
    pub(super) fn emitted(&self) -> impl Iterator<Item = usize> {
        (0..self.kinds.len()).filter(|row| self.kinds[*row].is_some())
    }

    pub(crate) fn keep(&self, row: usize) -> KeptRow {
        KeptRow {
            values: self.values.row(row).map(|value| value.map(Vec::from)).collect(),
            table: self.tables[row],
        }
    }

    pub(crate) fn push_kept(&mut self, row: &KeptRow, kind: Option<RowKind>) {
        for value in &row.values {
            self.values.push(value.as_deref());
        }
        self.kinds.push(kind);
        self.tables.push(row.table);
    }

    /// Removes all rows, and returns those that are emitted, if any.
    pub(crate) fn take_batch(&mut self, table: &CdcTable) -> CdcResult<Option<(RecordBatch, Vec<RowKind>)>> {
        if let Some(text) = &self.unshifted {
            return Err(CdcError::permanent(format!(
                "table '{}': the server does not convert the time {text}, so the offset of its time zone then is not known; name \
                 the zone in 'server-time-zone', or declare the DATETIME column as TIMESTAMP",
                table.name
            )));
        }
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
        self.tables.clear();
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
