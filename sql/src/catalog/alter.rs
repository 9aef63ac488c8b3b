//! Applies `ALTER TABLE … ADD`, `MODIFY`, `DROP` and `RENAME` to a definition. Binding the result finds what else is wrong,
//! such as a watermark on a column that is gone.

use crate::error::{PlanError, Pos, Result, hint};
use crate::parse::alter::{ColumnPosition, SchemaChange, SchemaElements};
use crate::parse::ddl::CreateTable;
use crate::parse::position::Locate;
use sqlparser::ast::Ident;

impl CreateTable {
    /// `pos` is that of the table's name in the statement.
    pub(crate) fn change_schema(&mut self, change: &SchemaChange, pos: Pos) -> Result<()> {
        match change {
            SchemaChange::Add(elements) => self.merge(elements, false, pos)?,
            SchemaChange::Modify(elements) => self.merge(elements, true, pos)?,
            SchemaChange::DropColumns(names) => {
                for name in names {
                    self.columns.remove(self.column_index(name, pos)?);
                }
            }
            SchemaChange::DropPrimaryKey => {
                check("PRIMARY KEY", self.primary_key.take().is_some(), true, pos)?
            }
            SchemaChange::DropWatermark => check("WATERMARK", self.watermark.take().is_some(), true, pos)?,
            SchemaChange::RenameColumn { from, to } => {
                let index = self.column_index(from, pos)?;
                self.columns[index].name = to.clone();
                let key = self.primary_key.iter_mut().flat_map(|(_, columns)| columns);
                key.filter(|name| name.value == from.value)
                    .for_each(|name| name.clone_from(to));
            }
        }
        Ok(())
    }

    fn merge(&mut self, elements: &SchemaElements, replaces: bool, pos: Pos) -> Result<()> {
        for (column, position) in elements.table.columns.iter().zip(&elements.positions) {
            let mut column = column.clone();
            let mut index = self.columns.len();
            if replaces {
                index = self.column_index(&column.name, pos)?;
                let old = self.columns.remove(index);
                column.comment = column.comment.or(old.comment);
            }
            let index = match position {
                ColumnPosition::Default => index,
                ColumnPosition::First => 0,
                ColumnPosition::After(other) => self.column_index(other, pos)? + 1,
            };
            self.columns.insert(index, column);
        }
        if let Some(key) = elements.table.primary_key.clone() {
            check(
                "PRIMARY KEY",
                self.primary_key.replace(key).is_some(),
                replaces,
                pos,
            )?;
        }
        if let Some(watermark) = elements.table.watermark.clone() {
            check(
                "WATERMARK",
                self.watermark.replace(watermark).is_some(),
                replaces,
                pos,
            )?;
        }
        Ok(())
    }

    fn column_index(&self, name: &Ident, pos: Pos) -> Result<usize> {
        let names = || self.columns.iter().map(|column| column.name.value.as_str());
        names().position(|known| known == name.value).ok_or_else(|| {
            let hint = hint(&name.value, "columns", names());
            PlanError::new(pos.ident(name), format!("unknown column '{}'{hint}", name.value))
        })
    }
}

fn check(part: &str, exists: bool, must_exist: bool, pos: Pos) -> Result<()> {
    let text = match (exists, must_exist) {
        (true, false) => format!("the table already has a {part}: change it with MODIFY"),
        (false, true) => format!("the table has no {part} to modify or drop"),
        _ => return Ok(()),
    };
    Err(PlanError::new(pos, text))
}
