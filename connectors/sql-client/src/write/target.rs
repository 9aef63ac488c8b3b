//! What a writer knows of the database's table, and the warnings that follow from it. Pure.

use super::bulk::BulkSupport;
use crate::sql::Sql;
use crate::stored::StoredColumn;
use crate::{SqlDialect, TableDefinition};

/// Something that the job's operators should know about its target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableWarning {
    /// Its kind, as a plural that a number can follow.
    pub what: &'static str,
    /// The case, and what to do about it.
    pub example: String,
}

/// A foreign key by which a delete changes other rows of its own table. The columns are lists in SQL.
#[derive(Debug, Clone)]
pub(crate) struct SelfReference {
    pub referring: String,
    pub referenced: String,
}

/// A unique index or an exclusion constraint.
#[derive(Debug, Clone, Default)]
pub(crate) struct UniqueIndex {
    pub name: String,
    /// The declared columns that it covers; `None` for another column or an expression.
    pub columns: Vec<Option<usize>>,
    /// It compares less than whole values, or covers only some rows.
    pub is_partial: bool,
}

/// The database's side of a sink.
#[derive(Debug, Clone)]
pub(crate) struct TargetTable {
    /// One for each declared column.
    pub columns: Vec<StoredColumn>,
    /// Without those on a generated number that the job does not write.
    pub unique_indexes: Vec<UniqueIndex>,
    /// A change can run code or touch other rows: triggers, rules, foreign keys, or a view of which nothing is known.
    pub has_side_effects: bool,
    /// It has columns that the job does not write.
    pub has_other_columns: bool,
    pub self_references: Vec<SelfReference>,
    pub has_deferrable_constraints: bool,
    /// A statement that fails leaves nothing behind.
    pub is_transactional: bool,
    /// A value that does not fit is an error.
    pub is_strict: bool,
    /// MySQL's `max_allowed_packet`.
    pub packet_bytes_max: usize,
    /// `None` if each value must be a parameter of its own.
    pub bulk: Option<BulkSupport>,
}

impl UniqueIndex {
    fn is_within_key(&self, table: &TableDefinition) -> bool {
        let is_key = |column: &Option<usize>| column.is_some_and(|index| table.key.contains(&index));
        self.columns.iter().all(is_key)
    }

    /// Rows with different keys cannot collide in it.
    fn contains_key(&self, table: &TableDefinition) -> bool {
        !self.is_partial && table.key.iter().all(|index| self.columns.contains(&Some(*index)))
    }
}

impl TargetTable {
    /// What is assumed of a table whose definition cannot be read.
    pub(crate) fn unknown(table: &TableDefinition) -> Self {
        Self {
            columns: vec![StoredColumn::default(); table.columns.len()],
            unique_indexes: Vec::new(),
            has_side_effects: true,
            has_other_columns: true,
            self_references: Vec::new(),
            has_deferrable_constraints: false,
            is_transactional: true,
            is_strict: true,
            packet_bytes_max: usize::MAX,
            bulk: None,
        }
    }

    /// See [`BulkSupport::array_types`].
    pub(crate) fn array_types(&self) -> Option<&[u32]> {
        self.bulk.as_ref()?.array_types.as_deref()
    }

    /// See [`BulkSupport::has_copy`].
    pub(crate) fn has_copy(&self) -> bool {
        self.bulk.as_ref().is_some_and(|bulk| bulk.has_copy)
    }

    pub(crate) fn sql<'a>(&'a self, table: &'a TableDefinition) -> Sql<'a> {
        Sql {
            table,
            stored: &self.columns,
        }
    }

    /// Whether the result can depend on the order of changes to different keys, or on a key's intermediate values.
    pub(crate) fn observes_order(&self, table: &TableDefinition) -> bool {
        self.has_side_effects || self.other_indexes(table).next().is_some()
    }

    /// Whether a row that is deleted and inserted again in one transaction is as if it had been updated.
    pub(crate) fn may_replace_rows(&self) -> bool {
        self.is_transactional && !self.has_side_effects && !self.has_other_columns
    }

    /// Whether an upsert would append: no unique index finds the row of a key. PostgreSQL refuses such an upsert.
    pub(crate) fn lacks_key_index(&self, table: &TableDefinition) -> bool {
        table.database.dialect == SqlDialect::MySql
            && !table.key.is_empty()
            && !self.unique_indexes.iter().any(|index| index.is_within_key(table))
    }

    /// The indexes in which rows with different keys can collide.
    fn other_indexes<'a>(&'a self, table: &'a TableDefinition) -> impl Iterator<Item = &'a UniqueIndex> {
        self.unique_indexes
            .iter()
            .filter(|index| !index.contains_key(table))
    }

    /// The reasons for which the database can take rows with different keys for duplicates, each with its remedy.
    pub(crate) fn collisions(&self, table: &TableDefinition) -> Vec<TableWarning> {
        let by_index = self.other_indexes(table).map(|index| TableWarning {
            what: "unique indexes that differ from the PRIMARY KEY; a row that collides with another key's row is rejected",
            example: format!(
                "unique index '{}' {} the PRIMARY KEY ({}); drop it, or keep its values unique",
                index.name,
                if index.is_within_key(table) { "covers only a prefix or a part of" } else { "is not on" },
                table.column_list(&table.key)
            ),
        });
        let binary = match table.database.dialect {
            SqlDialect::Postgres => "the type text and a deterministic collation",
            SqlDialect::MySql => "the collation utf8mb4_nopad_bin (MariaDB) or utf8mb4_0900_bin (MySQL)",
        };
        let loose = table.key.iter().filter(|index| self.sql(table).is_loose(**index));
        let by_collation = loose.map(|index| TableWarning {
            what: "key columns whose collation ignores case, accents or trailing blanks; a key that collides with another is rejected",
            example: format!(
                "column '{}' compares by {}; give it {binary}",
                table.columns[*index].name,
                self.columns[*index].loose_collation.as_deref().unwrap_or_default()
            ),
        });
        let has_upserts = !table.key.is_empty();
        let has_index = !self.lacks_key_index(table);
        let by_collation = by_collation.filter(|_| has_index);
        by_index.chain(by_collation).filter(|_| has_upserts).collect()
    }

    /// For a sink with so many subtasks.
    pub(crate) fn warnings(&self, table: &TableDefinition, parallelism: u32) -> Vec<TableWarning> {
        let mut warnings = self.collisions(table);
        let mut warn = |what, example| warnings.push(TableWarning { what, example });
        if self.lacks_key_index(table) {
            warn(
                "tables that show no unique index on the PRIMARY KEY; each row is searched for and updated, which is slow",
                format!("add a unique index on ({})", table.column_list(&table.key)),
            );
        }
        for (column, stored) in table.columns.iter().zip(&self.columns) {
            if stored.data_type.is_narrower_than(column.kind) {
                warn(
                    "columns that are narrower in the database than declared; larger values are rejected and fractions lose precision",
                    format!("column '{}' is {}", column.name, stored.type_name),
                );
            }
        }
        if !self.self_references.is_empty() && parallelism > 1 {
            warn(
                "tables with a foreign key to themselves that several subtasks write; a delete that would cascade blocks the job",
                "SET 'parallelism.default' = '1' keeps the order of all changes".to_owned(),
            );
        }
        if !self.is_strict {
            warn(
                "tables written without a strict sql_mode; the database truncates values that do not fit",
                "remove jdbcCompliantTruncation=false from the URL".to_owned(),
            );
        }
        if self.needs_single_rows(table) {
            warn(
                "tables without transactions; rows are written one at a time, which is slow",
                "use the engine InnoDB".to_owned(),
            );
        }
        warnings
    }

    /// Whether a statement that fails halfway could be neither rolled back nor repeated.
    pub(crate) fn needs_single_rows(&self, table: &TableDefinition) -> bool {
        !self.is_transactional && (table.key.is_empty() || self.observes_order(table))
    }
}
