//! What a position stores of PostgreSQL's catalog, because its log has no DDL. Pure.

use crate::core::position::CdcCatalog;
use crate::core::shape::SourceTableName;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct CapturedCatalog {
    /// The captured tables at the last check.
    pub captured: Arc<Vec<(SourceTableName, CapturedTable)>>,
    /// The transactions before this one had ended by that check.
    pub checked_xid: u32,
    /// From here on, the log must have every column that the job reads. Older changes may precede an added one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub columns_lsn: Option<u64>,
    /// The object ids of the partitions and tables that were attached or published while the job ran, and have had no change yet.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unwritten_partitions: BTreeSet<String>,
    /// The log's end when the last of them was inspected. An older change may have removed the rows that it came with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inspected_lsn: Option<u64>,
    /// The object ids of the tables and partitions that have left the publication while the job ran.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub departed: BTreeSet<String>,
}

impl CdcCatalog for CapturedCatalog {
    fn table_id(&self, name: &SourceTableName) -> Option<u32> {
        let (_, table) = self.captured.iter().find(|(own, _)| own == name)?;
        table.numeric_oid()
    }

    fn begin_resnapshot(&mut self) {
        self.unwritten_partitions.clear();
    }
}

/// The links of a partition whose catalog `pg_upgrade` has written anew.
pub(super) const UNKNOWN_LINKS: &str = "?";

/// A published table, as a position stores it. Its ids are the catalog's texts, which are only compared.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CapturedTable {
    pub(super) oid: String,
    /// The catalog's rows by which the publication has it.
    pub(super) memberships: Vec<String>,
    /// The transaction that last altered the publication's options, name or owner.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) publication_xid: String,
    /// Changes whenever any column is added or altered.
    pub(super) definition: String,
    /// Dropped columns count too. Only release 0.5.0 reads it, after a rollback.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) column_count: Option<u32>,
    /// In a position, only those that the job reads.
    pub(super) columns: BTreeMap<String, CapturedColumn>,
    /// Its partitions, or the table itself, by object id.
    pub(super) leaves: BTreeMap<String, CapturedLeaf>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CapturedColumn {
    pub(super) number: String,
    pub(super) type_name: String,
    /// The transaction that altered it last.
    pub(super) xid: String,
    /// Whether older rows take its value from the catalog. Any rewrite of the table ends that, and so alters the column.
    pub(super) has_missing_value: bool,
    /// A digest of what alters the column without touching its values: `NOT NULL`, the default, privileges and so on.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) properties: String,
    /// For each label of an enum, its id and the transaction that named it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) labels: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CapturedLeaf {
    pub(super) name: String,
    pub(super) file: String,
    /// The transactions that attached it and its ancestors; empty for a table without partitions.
    pub(super) links: String,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_unlogged: bool,
    /// The id of its TOAST table, if it has one. `SET LOGGED` replaces it; `TRUNCATE` and `VACUUM FULL` do not.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) toast: String,
}

impl CapturedLeaf {
    /// Continues a sentence about its table.
    pub(super) fn refilled(&self) -> String {
        match self.links.is_empty() {
            true => "was emptied by TRUNCATE, or was UNLOGGED for a time".to_owned(),
            false => format!(
                "had its partition {} emptied by TRUNCATE, or UNLOGGED for a time",
                self.name
            ),
        }
    }
}

impl CapturedTable {
    pub(crate) fn numeric_oid(&self) -> Option<u32> {
        self.oid.parse().ok()
    }

    pub(super) fn has_leaf(&self, oid: &str) -> bool {
        self.leaves.contains_key(oid)
    }

    /// `pg_upgrade` keeps the ids of tables, files and columns, but writes the catalog's rows anew.
    pub(super) fn forget_transactions(&mut self) {
        self.memberships.clear();
        self.publication_xid.clear();
        self.columns.values_mut().for_each(|column| column.labels.clear());
        for leaf in self.leaves.values_mut().filter(|leaf| !leaf.links.is_empty()) {
            UNKNOWN_LINKS.clone_into(&mut leaf.links);
        }
    }
}
