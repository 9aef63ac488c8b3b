//! Applies the binlog's statements to the layouts, and reports what they have done to rows without logging them. Pure.

use super::super::layout::{BinlogLayout, ColumnAlteration};
use super::super::statement::{BinlogStatement, CreatedColumns, IGNORED_ROWS};
use super::{BinlogDecoder, BinlogTransactionState, CatalogQuestion, malformed, unsupported};
use crate::core::error::CdcResult;
use crate::core::log::{ChangeLogEvent, UnloggedEffect};
use crate::core::shape::SourceTableName;
use crate::core::table::CdcTable;
use crate::declared::reformatted_column;
use std::sync::Arc;

impl BinlogDecoder {
    /// Whether the answer to [`ChangeLogEvent::NeedsColumns`] must be the layout at the cursor. Otherwise the current one is
    /// enough, for what a statement has left open.
    pub(in crate::mysql) fn lacks_layout(&self, name: &SourceTableName) -> bool {
        self.unmapped.is_some()
            || self
                .layouts
                .get(name)
                .is_none_or(|layout| layout.header.is_guessed)
    }

    /// Answers [`ChangeLogEvent::NeedsColumns`].
    pub(in crate::mysql) fn explain(&mut self, answer: BinlogLayout) -> CdcResult<()> {
        let name = answer.header.name.clone();
        let layout = match self.layouts.get(&name).filter(|_| !self.lacks_layout(&name)) {
            Some(known) => {
                let mut known = known.clone();
                known.complete(&answer);
                known
            }
            None => answer,
        };
        // The tools of online schema changes fail rather than cut a value.
        if let Some(old) = self
            .replaced
            .remove(&name)
            .filter(|old| !old.header.is_guessed && !layout.header.is_guessed)
        {
            self.report_alterations(&old, &old.differences(&layout), false, true);
        }
        Arc::make_mut(&mut self.layouts).insert_captured(layout);
        match self.unmapped.take() {
            Some((id, body)) => self.map_table(id, &body, false).ok_or_else(malformed),
            None => Ok(()),
        }
    }

    pub(super) fn captured_tables(&self) -> Vec<SourceTableName> {
        self.layouts
            .tables()
            .filter(|name| self.is_captured(name))
            .cloned()
            .collect()
    }

    fn take_layout(&mut self, name: &SourceTableName) -> Option<BinlogLayout> {
        self.layouts.get(name)?;
        self.mapped.clear();
        Arc::make_mut(&mut self.layouts).remove(name)
    }

    /// `layout` may have the name of another table, and is `None` if it is not known.
    fn set_layout(&mut self, name: SourceTableName, layout: Option<BinlogLayout>) {
        self.take_layout(&name);
        let is_needed = self.needs_layout(&name);
        if let Some(mut layout) = layout {
            layout.header.name.clone_from(&name);
            let layouts = Arc::make_mut(&mut self.layouts);
            match is_needed {
                true => layouts.insert_captured(layout),
                false => layouts.insert_shadow(layout),
            }
        }
        if is_needed {
            self.mapped.clear();
            self.events.push_back(ChangeLogEvent::NeedsColumns(name));
        }
    }

    fn create_table(&mut self, table: SourceTableName, columns: CreatedColumns) {
        let layout = match columns {
            CreatedColumns::Listed(columns, charset) => {
                Some(BinlogLayout::new(table.clone(), charset, columns))
            }
            CreatedColumns::Like(other) => self.layouts.get(&other).cloned(),
            CreatedColumns::Selected => None,
        };
        let is_wanted = |layout: &BinlogLayout| {
            let could_read =
                |reader: &Arc<CdcTable>| reader.stored_columns().all(|read| layout.column(read).is_some());
            self.is_captured(&table) || self.tables.iter().any(could_read)
        };
        let layout = layout.filter(is_wanted);
        self.ask_for_foreign_keys(&table);
        self.set_layout(table, layout);
    }

    fn drop_table(&mut self, name: &SourceTableName) {
        Arc::make_mut(&mut self.cascading_keys).drop_table(name);
        if self.take_layout(name).is_some() && self.is_captured(name) {
            self.report_unlogged(name, UnloggedEffect::RemovedRows, "was dropped");
        }
    }

    /// Online schema changes end by swapping the table with its altered copy.
    fn rename_tables(&mut self, pairs: &[(SourceTableName, SourceTableName)]) {
        for (index, (old, new)) in pairs.iter().enumerate() {
            let layout = self.take_layout(old);
            if let Some(layout) = layout.as_ref().filter(|_| self.is_captured(old)) {
                if pairs[index..].iter().any(|(_, later)| later == old) {
                    self.replaced.entry(old.clone()).or_insert_with(|| layout.clone());
                } else {
                    self.report_unlogged(old, UnloggedEffect::RemovedRows, "was renamed");
                }
            }
            if self.is_captured(new) {
                if pairs[..index].iter().any(|(earlier, _)| earlier == new) {
                    let how = format!("was replaced with {old} by RENAME");
                    self.report_unlogged(new, UnloggedEffect::Replaced, &how);
                } else {
                    self.report_unlogged(new, UnloggedEffect::AddedRows, "got its name by RENAME");
                }
            }
            Arc::make_mut(&mut self.cascading_keys).rename_table(old, new);
            self.ask_for_foreign_keys(new);
            self.set_layout(new.clone(), layout);
        }
    }

    fn report_alterations(
        &mut self,
        before: &BinlogLayout,
        alterations: &[ColumnAlteration],
        has_ignore: bool,
        is_strict: bool,
    ) {
        let table = &before.header.name;
        let (is_strict, is_mariadb) = (is_strict && !has_ignore, self.server.is_mariadb);
        for column in &before.columns {
            let name = &column.name;
            let is_rewritten = alterations
                .iter()
                .any(|alteration| alteration.rewrites(column, is_strict, is_mariadb));
            if is_rewritten && has_ignore {
                self.report_unlogged(table, UnloggedEffect::RemovedRows, IGNORED_ROWS);
            }
            let how = if alterations.iter().any(|alteration| alteration.removes(column)) {
                format!(
                    "had its column '{name}' dropped or renamed (change the script in the same way with `holdfast update`)"
                )
            } else if is_rewritten {
                format!("had the values of its column '{name}' rewritten by ALTER TABLE")
            } else {
                if alterations.iter().any(|alteration| alteration.reformats(column)) {
                    self.report_unlogged(
                        table,
                        UnloggedEffect::ChangedText(name.clone()),
                        &reformatted_column(name),
                    );
                }
                continue;
            };
            self.report_unlogged(table, UnloggedEffect::ChangedValues(name.clone()), &how);
        }
    }

    fn write_table(&mut self, table: SourceTableName) {
        if self.is_captured(&table) {
            self.report(unsupported(&table, "by a session whose binlog_format is not ROW"));
        } else if table.schema != "mysql" {
            // Hosted servers write their heartbeats into that schema as statements.
            self.ask(CatalogQuestion::SideEffects(table.clone()));
        }
        if self.state == BinlogTransactionState::OpenXa {
            self.xa.tables.insert(table);
        }
    }

    pub(super) fn apply(&mut self, statement: BinlogStatement, is_strict: bool) {
        match statement {
            BinlogStatement::Create {
                table,
                columns,
                if_not_exists,
            } => {
                if !(if_not_exists && self.layouts.get(&table).is_some()) {
                    self.create_table(table, columns);
                }
            }
            BinlogStatement::Alter {
                table,
                alterations,
                has_ignore,
            } => {
                self.ask_for_foreign_keys(&table);
                if let Some(mut layout) = self.take_layout(&table) {
                    if self.is_captured(&table) {
                        self.report_alterations(&layout, &alterations, has_ignore, is_strict);
                    }
                    layout.alter(&alterations);
                    self.set_layout(table, Some(layout));
                }
            }
            BinlogStatement::Rename(pairs) => self.rename_tables(&pairs),
            BinlogStatement::Drop(table) => self.drop_table(&table),
            BinlogStatement::DropConstraint(table, name) => {
                Arc::make_mut(&mut self.cascading_keys).drop_key(&table, &name);
            }
            BinlogStatement::DropDatabase(database) => {
                let layouts = self.layouts.clone();
                for table in layouts.tables().filter(|name| name.schema == database) {
                    self.drop_table(table);
                }
            }
            BinlogStatement::Empty(table, how) => {
                self.report_unlogged(&table, UnloggedEffect::RemovedRows, how)
            }
            BinlogStatement::Truncate(table) => {
                self.report_unlogged(&table, UnloggedEffect::Truncated, "was emptied by TRUNCATE")
            }
            BinlogStatement::Fill(table, how) => {
                self.report_unlogged(&table, UnloggedEffect::ExchangedRows, how)
            }
            BinlogStatement::Write(table) => self.write_table(table),
            BinlogStatement::Call => self.report_side_effects("a stored function"),
            BinlogStatement::Savepoint(name) => self.held.set_savepoint(&name),
            // The server also ignores accents when it compares the names.
            BinlogStatement::RollbackTo(name) => {
                if !self.held.roll_back_to(&name) {
                    self.held.roll_back();
                    let how =
                        format!("may have been changed before a rollback to the unknown savepoint '{name}'");
                    for table in self.captured_tables() {
                        self.report_unlogged(&table, UnloggedEffect::ExchangedRows, &how);
                    }
                }
            }
        }
    }
}
