//! The layout that a table had at an earlier point of the binlog, if the job has not seen its definition.
//!
//! The catalog has only the present. So the binlog is read ahead to its end, and the statements in between are undone.

use super::layout::{BinlogColumn, BinlogLayout, ColumnAlteration, ColumnPlacement, UNKNOWN_CHARSET};
use super::statement::{BinlogStatement, CreatedColumns};
use crate::core::shape::SourceTableName;
use crate::position::BinlogPosition;

/// A statement that changes which columns a table's name stands for.
pub(super) struct LaterStatement {
    /// The file number and offset at which it begins.
    start: (u64, u64),
    statement: BinlogStatement,
}

impl LaterStatement {
    /// `None` for other statements.
    pub(super) fn new(start: (u64, u64), statement: BinlogStatement) -> Option<Self> {
        let statement = match statement {
            // If it has created the table, an earlier statement has removed that of the same name.
            BinlogStatement::Create {
                if_not_exists: true, ..
            } => return None,
            // Neither tells anything about the table that had the name before.
            BinlogStatement::Create {
                table,
                columns: CreatedColumns::Listed(..) | CreatedColumns::Selected,
                ..
            } => BinlogStatement::Drop(table),
            kept @ (BinlogStatement::Create { .. }
            | BinlogStatement::Alter { .. }
            | BinlogStatement::Rename(_)
            | BinlogStatement::Drop(_)
            | BinlogStatement::DropDatabase(_)) => kept,
            _ => return None,
        };
        Some(Self { start, statement })
    }
}

/// A part of the binlog that was read ahead. It serves all tables.
pub(super) struct BinlogLookAhead {
    pub(super) start: (u64, u64),
    pub(super) end: (u64, u64),
    /// From where it continues.
    pub(super) next: BinlogPosition,
    pub(super) statements: Vec<LaterStatement>,
}

impl BinlogLookAhead {
    /// Whether a statement after the cursor may have changed a table's definition.
    pub(super) fn redefines(&self, name: &SourceTableName, cursor: (u64, u64)) -> bool {
        let mut later = self.statements.iter().filter(|later| later.start >= cursor);
        later.any(|later| match &later.statement {
            BinlogStatement::Alter { table, .. }
            | BinlogStatement::Create { table, .. }
            | BinlogStatement::Drop(table) => table == name,
            BinlogStatement::Rename(pairs) => pairs.iter().any(|(_, new)| new == name),
            _ => false,
        })
    }
}

fn forget_charset(column: &mut BinlogColumn) {
    if column.is_text() {
        UNKNOWN_CHARSET.clone_into(&mut column.charset);
    }
}

/// A statement tells neither the place of a column that it drops or moves, nor the old definition of one that it changes.
fn undo_alter(layout: &mut BinlogLayout, alterations: &[ColumnAlteration]) {
    use ColumnAlteration::{Add, Change, ConvertAll, DefaultCharset, Drop, Rename};
    let undone = |mut column: BinlogColumn| {
        let is_result = |alteration: &&ColumnAlteration| match alteration {
            Add { name, .. } | Change { name, .. } | Rename { name, .. } => column.is_named(name),
            _ => false,
        };
        match alterations.iter().find(is_result) {
            Some(Add { .. }) => return None,
            Some(Rename { old, .. }) => column.name.clone_from(old),
            Some(Change { old, .. }) => {
                forget_charset(&mut column);
                column.name.clone_from(old);
                column.declared = None;
            }
            _ => {}
        }
        Some(column)
    };
    layout.columns = std::mem::take(&mut layout.columns)
        .into_iter()
        .filter_map(undone)
        .collect();
    for alteration in alterations {
        match alteration {
            Drop(name) => {
                layout.columns.push(BinlogColumn::named(name));
                layout.header.is_guessed = true;
            }
            Change { placement, .. } => layout.header.is_guessed |= *placement != ColumnPlacement::Default,
            ConvertAll(_) => {
                layout.columns.iter_mut().for_each(forget_charset);
                layout.header.charset.clear();
            }
            DefaultCharset(_) => layout.header.charset.clear(),
            Add { .. } | Rename { .. } => {}
        }
    }
}

/// Turns a table's current layout into that at the cursor. It follows the table back through the tables that it was renamed
/// or copied from, which must lead to its own name. Pure.
pub(super) fn undo(layout: &mut BinlogLayout, statements: &[LaterStatement], cursor: (u64, u64)) {
    let own_name = layout.header.name.clone();
    let mut name: &SourceTableName = &own_name;
    for later in statements.iter().rev().take_while(|later| later.start >= cursor) {
        match &later.statement {
            BinlogStatement::Alter {
                table, alterations, ..
            } if table == name => undo_alter(layout, alterations),
            BinlogStatement::Create {
                table,
                columns: CreatedColumns::Like(original),
                ..
            } if table == name => name = original,
            BinlogStatement::Rename(pairs) => {
                for (old, new) in pairs.iter().rev() {
                    layout.header.is_guessed |= old == name;
                    if new == name {
                        name = old;
                    }
                }
            }
            BinlogStatement::Drop(table) => layout.header.is_guessed |= table == name,
            BinlogStatement::DropDatabase(database) => layout.header.is_guessed |= *database == name.schema,
            _ => {}
        }
    }
    layout.header.is_guessed |= *name != own_name;
}

#[cfg(test)]
mod tests {
    use super::super::statement::{declared_type, parse};
    use super::*;

    #[test]
    fn later_statements_are_undone_as_far_as_they_tell() {
        let swap = "CREATE TABLE new LIKE t; ALTER TABLE new ADD b INT AFTER a; RENAME TABLE t TO old, new TO t; DROP TABLE old";
        // The current columns are a, b and c. A `?` marks an unknown definition.
        for (statements, expected) in [
            (
                "ALTER TABLE t ADD INDEX (a); ALTER TABLE other DROP a",
                Some("a b c"),
            ),
            ("CREATE TABLE IF NOT EXISTS t (z INT)", Some("a b c")),
            (
                "ALTER TABLE t ADD z INT FIRST; ALTER TABLE t RENAME COLUMN z TO a",
                Some("b c"),
            ),
            ("ALTER TABLE t CHANGE a b INT, CHANGE b a INT", Some("b? a? c")),
            (swap, Some("a c")),
            ("ALTER TABLE t DROP z, ADD c INT", None),
            ("ALTER TABLE t MODIFY a INT FIRST", None),
            ("RENAME TABLE t TO old, new TO t", None),
            ("DROP TABLE t; CREATE TABLE t (a INT, b INT, c INT)", None),
        ] {
            let name = SourceTableName {
                schema: "shop".to_owned(),
                table: "t".to_owned(),
            };
            let columns = ["a", "b", "c"].map(|name| BinlogColumn::defined(name, declared_type("int")));
            let mut layout = BinlogLayout::new(name, String::new(), columns.to_vec());
            let all = format!("ALTER TABLE t DROP before_the_cursor; {statements}");
            let parsed = all.split(';').flat_map(|sql| parse(sql, "shop", false));
            let later: Vec<_> = parsed
                .zip(0..)
                .filter_map(|(statement, offset)| LaterStatement::new((1, offset), statement))
                .collect();
            undo(&mut layout, &later, (1, 1));
            let show = |column: &BinlogColumn| {
                format!(
                    "{}{}",
                    column.name,
                    if column.declared.is_some() { "" } else { "?" }
                )
            };
            let shown = layout.columns.iter().map(show).collect::<Vec<_>>().join(" ");
            assert_eq!(
                (!layout.header.is_guessed).then_some(shown.as_str()),
                expected,
                "{statements}"
            );
        }
    }
}
