//! The binlog's table maps, which give a table's column types, and the rows events that follow them. Pure.

use super::layout::BinlogColumn;
use super::value::BinlogType;
use crate::bytes::LogBytes;
use crate::database::{LoggedChange, LoggedTable, RowOperation};
use crate::error::{CdcError, CdcResult, START_AGAIN};
use crate::rows::{ImageCell, RowImage};
use crate::shape::{SourceColumn, SourceTableName};
use crate::table::CdcTable;
use std::rc::Rc;
use std::sync::Arc;

/// The field of a table map that `binlog_row_metadata = FULL` adds.
const COLUMN_NAMES: u8 = 4;

/// A table map after its table id and flags.
pub(super) struct TableMapEvent<'a> {
    pub name: SourceTableName,
    codes: &'a [u8],
    metadata: &'a [u8],
    pub column_names: Option<Vec<String>>,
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
        let mut column_names = None;
        while let Some(field) = body.byte() {
            let mut value = LogBytes(body.packed_bytes()?);
            if field == COLUMN_NAMES {
                let names = codes
                    .iter()
                    .map(|_| Some(String::from_utf8_lossy(value.packed_bytes()?).into_owned()));
                column_names = Some(names.collect::<Option<_>>()?);
            }
        }
        Some(Self {
            name,
            codes,
            metadata,
            column_names,
        })
    }

    pub(super) fn resolve(self, layout: &[BinlogColumn], tables: &[Arc<CdcTable>]) -> CdcResult<BinlogTable> {
        let name = self.name;
        let by_name = |name: &String| {
            let known = layout.iter().find(|column| column.is_named(name));
            known.cloned().unwrap_or_else(|| BinlogColumn::named(name))
        };
        let layout = self
            .column_names
            .map_or_else(|| layout.to_vec(), |names| names.iter().map(by_name).collect());
        if layout.len() != self.codes.len() {
            return Err(CdcError::permanent(format!(
                "the binlog has rows of {name} with {} columns, but the job knows of {}: the table was altered after the \
                 start position or outside the binlog, or has hidden columns; set binlog_row_metadata = FULL on the \
                 server; {START_AGAIN}",
                self.codes.len(),
                layout.len()
            )));
        }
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
            types.push(BinlogType::parse(*code, &mut metadata, &column, is_read).ok_or_else(unknown)?);
            columns.push(SourceColumn {
                kind: column.kind(),
                name: column.name,
                is_identity: true,
            });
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
                stored.read(rows, image)?;
            }
            logged += 1;
        }
        Some(())
    }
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
    pub(super) fn read(&mut self, change: &mut LoggedChange) -> Option<Rc<LoggedTable>> {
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
