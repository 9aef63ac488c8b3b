//! Reports what a write of one table may have done to the captured ones: through foreign keys, and in statement format also
//! through triggers, views and stored functions. Pure.

use super::super::cascades::{CascadingKey, ParentChange, ParentRows};
use super::super::tokens::{is_word, tokens};
use super::super::transaction::HeldEvent;
use super::{BinlogDecoder, MappedTable, code, rows_of};
use crate::bytes::LogBytes;
use crate::core::log::{ChangeLogEvent, RowOperation, UnloggedEffect};
use crate::core::shape::{SourceTableName, find_column};
use std::sync::Arc;

/// The flag of a rows event whose session has `foreign_key_checks = 0`, which turns the actions off too.
const NO_FOREIGN_KEY_CHECKS: u8 = 2;
/// The manual's privileges do not show triggers, so a table without visible ones may have some.
const STATEMENT_FORMAT: &str = "statements of sessions whose binlog_format is not ROW; without the privilege TRIGGER, the job \
    misses what they change in its tables through triggers";

/// What [`ChangeLogEvent::NeedsCatalog`] asks about a table.
pub(in crate::mysql) enum CatalogQuestion {
    /// A statement may have given it foreign keys.
    ForeignKeys(SourceTableName),
    /// It was written in statement format. Does it have a trigger, or is it a view?
    SideEffects(SourceTableName),
}

impl BinlogDecoder {
    pub(super) fn ask(&mut self, question: CatalogQuestion) {
        self.questions.push(question);
        self.events.push_back(ChangeLogEvent::NeedsCatalog);
    }

    pub(super) fn ask_for_foreign_keys(&mut self, table: &SourceTableName) {
        if self.is_captured(table) || self.cascading_keys.has_parent(table) {
            self.ask(CatalogQuestion::ForeignKeys(table.clone()));
        }
    }

    /// Answers [`CatalogQuestion::ForeignKeys`].
    pub(in crate::mysql) fn replace_cascading_keys(&mut self, keys: Vec<CascadingKey>) {
        for key in keys {
            Arc::make_mut(&mut self.cascading_keys).replace(key);
            self.mapped.clear();
        }
    }

    /// Answers [`CatalogQuestion::SideEffects`].
    pub(in crate::mysql) fn explain_side_effects(&mut self, table: &SourceTableName, has_any: bool) {
        if has_any {
            return self.report_side_effects(&format!("the trigger or view of {table}"));
        }
        let example = || format!("a statement about {table}");
        self.warnings.entry(STATEMENT_FORMAT).or_insert_with(example);
    }

    pub(super) fn report_side_effects(&mut self, means: &str) {
        let how =
            format!("may have been changed through {means}, by a session whose binlog_format is not ROW");
        for table in self.captured_tables() {
            self.report_unlogged(&table, UnloggedEffect::SideEffects, &how);
        }
    }

    /// Holds what changes of a table do through foreign keys. A rollback undoes that like the changes themselves.
    pub(super) fn hold_cascades(&mut self, cascades: Vec<ChangeLogEvent>) {
        for event in cascades {
            let is_captured = match &event {
                ChangeLogEvent::Unlogged(table, ..) => self.is_captured(table),
                ChangeLogEvent::Cascade(cascade) => self.is_captured(&cascade.table),
                _ => false,
            };
            if is_captured {
                self.held.push(HeldEvent::UnreadableRows(Box::new(event)), &[]);
            }
        }
    }

    /// For a write in statement format, which does not show the columns that it has changed.
    pub(super) fn cascade_statement(&mut self, table: &SourceTableName, sql: &str) {
        if !self.cascading_keys.has_parent(table) {
            return;
        }
        let tokens = tokens(sql);
        let has = |word| tokens.iter().any(|token| is_word(token, word));
        let updated = self
            .cascading_keys
            .updated_columns(table)
            .filter(|_| has("UPDATE"));
        let mut changes: Vec<_> = updated.cloned().map(ParentChange::Updated).collect();
        changes.extend((has("DELETE") || has("REPLACE")).then_some(ParentChange::Deleted));
        self.hold_cascades(self.cascading_keys.follow(table, &changes, None));
    }

    /// What a rows event does through foreign keys. `body` begins with the event's flags.
    pub(super) fn cascades_of(
        &self,
        mapped: &MappedTable,
        kind: u8,
        operation: RowOperation,
        body: LogBytes<'_>,
    ) -> Vec<ChangeLogEvent> {
        let changes = self.parent_changes(mapped, kind, operation, body);
        if changes.is_empty() {
            return Vec::new();
        }
        let is_readable = kind != code::PARTIAL_UPDATE_ROWS && kind < code::COMPRESSED_ROWS_FIRST;
        let parents = match mapped {
            MappedTable::Read(table) if is_readable => rows_of(kind, body)
                .and_then(|rows| table.integer_rows(rows, operation == RowOperation::Update))
                .map(|rows| ParentRows {
                    columns: &table.logged.columns,
                    rows,
                }),
            _ => None,
        };
        self.cascading_keys
            .follow(mapped.name(), &changes, parents.as_ref())
    }

    /// The changes of a rows event that can cascade.
    fn parent_changes(
        &self,
        mapped: &MappedTable,
        kind: u8,
        operation: RowOperation,
        body: LogBytes<'_>,
    ) -> Vec<ParentChange> {
        let name = mapped.name();
        let is_checked = body
            .0
            .first()
            .is_some_and(|flags| flags & NO_FOREIGN_KEY_CHECKS == 0);
        if operation == RowOperation::Insert || !is_checked || !self.cascading_keys.has_parent(name) {
            return Vec::new();
        }
        if operation == RowOperation::Delete {
            return vec![ParentChange::Deleted];
        }
        let referenced: Vec<_> = self.cascading_keys.updated_columns(name).collect();
        let is_readable = matches!(kind, code::UPDATE_ROWS_V1 | code::UPDATE_ROWS);
        let changed = match mapped {
            MappedTable::Read(table) if is_readable && !referenced.is_empty() => rows_of(kind, body)
                .and_then(|rows| table.changed_columns(rows))
                .map(|changed| (table, changed)),
            _ => None,
        };
        // Rows that cannot be read may have changed any column.
        let may_have_changed = |column: &&String| {
            changed.as_ref().is_none_or(|(table, changed)| {
                find_column(&table.logged.columns, column).is_none_or(|index| changed[index])
            })
        };
        let updated = referenced.into_iter().filter(may_have_changed);
        updated.cloned().map(ParentChange::Updated).collect()
    }
}
