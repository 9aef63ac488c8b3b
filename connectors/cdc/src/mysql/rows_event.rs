//! The binlog's table maps, which give a table's column types, and the rows events that follow them. Pure.

use super::cascades::{ParentRow, ParentValue};
use super::layout::{BinlogColumn, BinlogLayout};
use super::metadata::{ENUM, SET, TableMapMetadata};
use super::value::BinlogType;
use super::visibility::BinlogTransaction;
use crate::bytes::LogBytes;
use crate::core::error::{CdcError, CdcResult, START_AGAIN};
use crate::core::log::{LoggedChange, LoggedTable, RowOperation};
use crate::core::rows::{ImageCell, RowImage};
use crate::core::shape::{SourceColumn, SourceTableName, integer};
use crate::core::table::CdcTable;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

const BIGINT: u8 = 8;

/// What a binlog means depends on its server.
#[derive(Clone, Default)]
pub(super) struct BinlogServer {
    /// MySQL's UUID, or MariaDB's id.
    pub id: String,
    pub is_mariadb: bool,
    pub has_checksums: bool,
    pub folds_case: bool,
    /// Character set names by collation id.
    pub charsets: Arc<BTreeMap<usize, String>>,
}

/// A table map after its table id and flags.
pub(super) struct TableMapEvent<'a> {
    pub name: SourceTableName,
    codes: &'a [u8],
    /// The lengths and precisions of the types.
    metadata: &'a [u8],
    optional: TableMapMetadata<'a>,
}

/// Whether a table map can have this real type code for the column.
fn fits(column: &BinlogColumn, code: u8) -> bool {
    match column
        .declared
        .as_ref()
        .map_or("", |declared| declared.base.as_str())
    {
        "tinyint" => code == 1,
        "smallint" => code == 2,
        "mediumint" => code == 9,
        "int" | "integer" => code == 3,
        "bigint" => code == BIGINT,
        "decimal" => code == 246,
        "date" => matches!(code, 10 | 14),
        "time" => matches!(code, 11 | 19),
        "datetime" => matches!(code, 12 | 18),
        "timestamp" => matches!(code, 7 | 17),
        "enum" => code == ENUM,
        "set" => code == SET,
        "char" | "varchar" | "text" => matches!(code, 15 | 140 | 141 | 252..=254),
        _ => true,
    }
}

impl<'a> TableMapEvent<'a> {
    pub(super) fn parse(body: &'a [u8]) -> Option<Self> {
        let mut body = LogBytes(body);
        let mut name = || body.byte().and_then(|_| body.terminated());
        let name = SourceTableName {
            schema: name()?,
            table: name()?,
        };
        let (codes, metadata) = (body.packed_bytes()?, body.packed_bytes()?);
        body.take(codes.len().div_ceil(8))?;
        Some(Self {
            name,
            codes,
            metadata,
            optional: TableMapMetadata::parse(body)?,
        })
    }

    /// `ENUM` and `SET` are logged with the code of `CHAR`.
    fn real_codes(&self) -> Vec<u8> {
        let mut metadata = LogBytes(self.metadata);
        let unknown = BinlogColumn::default();
        let real = |code: &u8| match BinlogType::parse(*code, &mut metadata, &unknown, false) {
            Some(BinlogType::Enum { .. }) => ENUM,
            Some(BinlogType::Set { .. }) => SET,
            _ => *code,
        };
        self.codes.iter().map(real).collect()
    }

    /// The columns of its rows; `None` if it does not name them and the layout cannot be theirs.
    pub(super) fn columns(&self, layout: &BinlogLayout, server: &BinlogServer) -> Option<Vec<BinlogColumn>> {
        let codes = self.real_codes();
        let names = self.optional.names();
        let mut columns: Vec<BinlogColumn> = if names.len() == codes.len() {
            let by_name = |(name, code): (&String, &u8)| {
                let known = layout.column(name).filter(|column| fits(column, *code));
                known.cloned().unwrap_or_else(|| BinlogColumn::named(name))
            };
            names.iter().zip(&codes).map(by_name).collect()
        } else {
            // MariaDB keeps the hash of each long UNIQUE key in a hidden column at the end.
            let hidden = codes.get(layout.columns.len()..)?;
            let is_theirs = !layout.header.is_guessed
                && hidden.iter().all(|code| server.is_mariadb && *code == BIGINT)
                && layout
                    .columns
                    .iter()
                    .zip(&codes)
                    .all(|(column, code)| fits(column, *code));
            is_theirs.then(|| layout.columns.clone())?
        };
        columns.resize_with(codes.len(), BinlogColumn::default);
        self.optional.correct(&mut columns, &codes, &server.charsets);
        Some(columns)
    }

    /// `layout` is the result of [`Self::columns`].
    pub(super) fn resolve(
        self,
        layout: Option<Vec<BinlogColumn>>,
        tables: &[Arc<CdcTable>],
    ) -> CdcResult<BinlogTable> {
        let name = self.name;
        let Some(layout) = layout else {
            return Err(CdcError::permanent(format!(
                "the binlog has rows of {name} whose columns are not known: the table was altered or replaced since, and its \
                 earlier definition is not in the binlog that the job has read; to prevent this, set binlog_row_metadata = \
                 FULL on the server; {START_AGAIN}"
            )));
        };
        let readers: Vec<usize> = (0..tables.len())
            .filter(|index| tables[*index].matches(&name))
            .collect();
        let mut metadata = LogBytes(self.metadata);
        let (mut types, mut columns) = (Vec::new(), Vec::new());
        for (column, code) in layout.into_iter().zip(self.codes) {
            let is_read = readers
                .iter()
                .any(|index| tables[*index].stored_columns().any(|read| column.is_named(read)));
            let unknown = || {
                CdcError::permanent(format!(
                    "column '{}' of {name} has the unsupported type {code}",
                    column.name
                ))
            };
            let stored = BinlogType::parse(*code, &mut metadata, &column, is_read).ok_or_else(unknown)?;
            columns.push(SourceColumn {
                kind: stored.kind(),
                name: column.name,
                is_identity: true,
            });
            types.push(stored);
        }
        Ok(BinlogTable {
            logged: Rc::new(LoggedTable {
                name,
                columns,
                readers,
            }),
            types,
        })
    }
}

pub(super) struct BinlogTable {
    pub logged: Rc<LoggedTable>,
    types: Vec<BinlogType>,
}

fn has_bit(bitmap: &[u8], index: usize) -> bool {
    bitmap
        .get(index / 8)
        .is_some_and(|byte| (byte >> (index % 8)) & 1 == 1)
}

impl BinlogTable {
    /// `present` tells which columns the row has.
    fn read_row(&self, present: &[u8], rows: &mut LogBytes<'_>, image: &mut RowImage) -> Option<()> {
        self.read_row_with(present, rows, image, BinlogType::read)
    }

    fn read_row_with(
        &self,
        present: &[u8],
        rows: &mut LogBytes<'_>,
        image: &mut RowImage,
        read_value: impl Fn(&BinlogType, &mut LogBytes<'_>, &mut RowImage) -> Option<()>,
    ) -> Option<()> {
        image.clear();
        let count = (0..self.types.len())
            .filter(|index| has_bit(present, *index))
            .count();
        let nulls = rows.take(count.div_ceil(8).max(1))?;
        let mut logged = 0;
        for (index, stored) in self.types.iter().enumerate() {
            if !has_bit(present, index) {
                image.cells.push(ImageCell::Absent);
                continue;
            }
            if has_bit(nulls, logged) {
                image.cells.push(ImageCell::Null);
            } else {
                read_value(stored, rows, image)?;
            }
            logged += 1;
        }
        Some(())
    }

    /// For each column, whether any row of an update changes its bytes. `rows` begins with the number of columns.
    pub(super) fn changed_columns(&self, mut rows: LogBytes<'_>) -> Option<Vec<bool>> {
        let count = rows.packed().filter(|count| *count == self.types.len())?;
        let old_columns = rows.take(count.div_ceil(8))?;
        let new_columns = rows.take(count.div_ceil(8))?;
        let mut changed = vec![false; count];
        let [mut before, mut after] = [RowImage::default(), RowImage::default()];
        while !rows.0.is_empty() {
            self.read_row_with(old_columns, &mut rows, &mut before, read_bytes)?;
            self.read_row_with(new_columns, &mut rows, &mut after, read_bytes)?;
            for index in (0..count).filter(|index| has_bit(new_columns, *index)) {
                changed[index] |= !has_bit(old_columns, index) || before.value(index) != after.value(index);
            }
        }
        Some(changed)
    }

    /// The old rows of a deletion or an update, each with the new one of an update. `rows` begins with the number of columns.
    pub(super) fn integer_rows(&self, mut rows: LogBytes<'_>, is_update: bool) -> Option<Vec<ParentRow>> {
        let count = rows.packed().filter(|count| *count == self.types.len())?;
        let old_columns = rows.take(count.div_ceil(8))?;
        let new_columns = if is_update {
            Some(rows.take(count.div_ceil(8))?)
        } else {
            None
        };
        let mut image = RowImage::default();
        let mut all = Vec::new();
        while !rows.0.is_empty() {
            self.read_row(old_columns, &mut rows, &mut image)?;
            let before = self.integers(&image);
            let mut after = None;
            if let Some(new_columns) = new_columns {
                self.read_row(new_columns, &mut rows, &mut image)?;
                after = Some(self.integers(&image));
            }
            all.push(ParentRow { before, after });
        }
        Some(all)
    }

    fn integers(&self, image: &RowImage) -> Vec<ParentValue> {
        let value = |(index, stored): (usize, &BinlogType)| {
            let number = image
                .value(index)
                .filter(|_| matches!(stored, BinlogType::Integer { .. }));
            match number.and_then(|text| i64::try_from(integer(text)?).ok()) {
                Some(number) => ParentValue::Integer(number),
                None if image.cells[index] == ImageCell::Null => ParentValue::Null,
                None => ParentValue::Other,
            }
        };
        self.types.iter().enumerate().map(value).collect()
    }
}

/// Reads a value as the binlog has it, which needs neither its character set nor its labels.
fn read_bytes(stored: &BinlogType, rows: &mut LogBytes<'_>, image: &mut RowImage) -> Option<()> {
    let bytes = rows.0;
    stored.read(rows, image)?;
    image.cells.pop();
    image.push(Some(&bytes[..bytes.len() - rows.0.len()]));
    Some(())
}

/// The rows of the event that is being read.
#[derive(Default)]
pub(super) struct RowsEventCursor {
    /// `None` when all rows are read.
    pub table: Option<Rc<BinlogTable>>,
    operation: RowOperation,
    /// The bitmaps of the present columns, then the rows.
    bytes: Vec<u8>,
    next: usize,
}

impl RowsEventCursor {
    /// `body` begins with the number of columns.
    pub(super) fn begin(
        &mut self,
        table: Rc<BinlogTable>,
        operation: RowOperation,
        mut body: LogBytes<'_>,
    ) -> Option<()> {
        let bitmap_bytes = body
            .packed()
            .filter(|count| *count == table.types.len())?
            .div_ceil(8);
        self.bytes.clear();
        self.bytes.extend_from_slice(body.0);
        self.next = bitmap_bytes * if operation == RowOperation::Update { 2 } else { 1 };
        self.operation = operation;
        self.table = (self.next < self.bytes.len()).then_some(table);
        Some(())
    }

    /// Reads the next row into `change`, and returns its table. `None` if it is malformed.
    pub(super) fn read(&mut self, change: &mut LoggedChange<BinlogTransaction>) -> Option<Rc<LoggedTable>> {
        let table = self.table.take()?;
        let mut rows = LogBytes(&self.bytes[self.next..]);
        let mut present = &self.bytes[..];
        change.operation = self.operation;
        if self.operation != RowOperation::Insert {
            table.read_row(present, &mut rows, &mut change.before)?;
            present = present.get(table.types.len().div_ceil(8)..)?;
        }
        if self.operation != RowOperation::Delete {
            table.read_row(present, &mut rows, &mut change.after)?;
        }
        self.next = self.bytes.len() - rows.0.len();
        let logged = table.logged.clone();
        self.table = (!rows.0.is_empty()).then_some(table);
        Some(logged)
    }
}
