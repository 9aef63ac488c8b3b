//! Compares a table as the log describes it with the last check of the catalog. Pure.
//!
//! The catalog shows only the present. The log shows the names, columns and partitions that a table had between two checks.

use super::captured::CapturedTable;
use super::catalog::{joined_with_rows, lose_partition};
use crate::core::error::CdcResult;
use crate::core::gap::LogGap;
use crate::core::log::{LoggedTable, RowOperation};
use crate::core::position::SuspectedEffect;
use crate::core::shape::{SourceTableName, find_column};
use crate::position::ServerFeed;
use std::rc::Rc;

/// Where a change took place.
pub(crate) struct DescribedRelation {
    pub table: Rc<LoggedTable>,
    pub oid: String,
    /// The partition, or else the table itself.
    pub leaf_oid: String,
    pub leaf_name: SourceTableName,
    /// `None` for `TRUNCATE`.
    pub operation: Option<RowOperation>,
    pub commit_lsn: u64,
}

impl DescribedRelation {
    fn captured<'a>(&self, feed: &'a ServerFeed<'_>) -> Option<&'a (SourceTableName, CapturedTable)> {
        feed.position
            .catalog
            .captured
            .iter()
            .find(|(_, table)| table.oid == self.oid)
    }

    /// Whether the feed takes the change, but has not found its table or partition in the catalog.
    pub(crate) fn is_unknown_to(&self, feed: &ServerFeed<'_>) -> bool {
        self.operation.is_some()
            && feed.table.matches(&self.table.name)
            && self
                .captured(feed)
                .is_none_or(|(_, table)| !table.has_leaf(&self.leaf_oid))
    }

    /// If it is unknown to the feed, the last check must have seen the change's transaction.
    pub(crate) fn check(&self, feed: &mut ServerFeed<'_>) -> CdcResult<()> {
        let is_first_change = feed.position.catalog.unwritten_partitions.remove(&self.leaf_oid);
        let logged_name = &self.table.name;
        let name = self.captured(feed).map_or(logged_name, |(name, _)| name);
        if feed.is_ahead || !feed.table.matches(name) || feed.awaits_snapshot(name) {
            return Ok(());
        }
        let leaf = &self.leaf_name;
        let needs_all_columns = feed
            .position
            .catalog
            .columns_lsn
            .is_some_and(|lsn| lsn <= self.commit_lsn);
        let is_missing =
            |column: &&str| needs_all_columns && find_column(&self.table.columns, column).is_none();
        let joined = || joined_with_rows((self.leaf_oid != self.oid).then_some(&leaf.to_string()));
        let mut gap = LogGap::UnknownKeys;
        let how = if name != logged_name {
            format!("was changed while it was renamed to {logged_name}")
        } else if self.is_unknown_to(feed) && self.captured(feed).is_none() {
            "was dropped, renamed or removed from the publication".to_owned()
        } else if self.is_unknown_to(feed) {
            if feed.position.catalog.departed.contains(&self.leaf_oid) {
                return Ok(());
            }
            // It came and went between two checks. With any other first change, it came with rows.
            if self.operation == Some(RowOperation::Insert) {
                return lose_partition(feed, logged_name, &self.leaf_oid, &leaf.to_string());
            }
            format!("had its partition {leaf} dropped or detached")
        } else if is_first_change
            && matches!(self.operation, Some(RowOperation::Update | RowOperation::Delete))
            && !feed.table.skipped_operations.contains(&b'c')
        {
            gap = LogGap::KeptKeys;
            joined()
        } else if let Some(column) = feed.table.stored_columns().find(is_missing) {
            format!("was changed while its column '{column}' was renamed or not published")
        } else {
            if is_first_change
                && feed
                    .position
                    .catalog
                    .inspected_lsn
                    .is_some_and(|lsn| self.commit_lsn < lsn)
            {
                feed.suspect(logged_name, SuspectedEffect::Added, joined());
            }
            return Ok(());
        };
        let name = name.clone();
        feed.diverge(&name, gap, &how)
    }
}
