//! Decodes PostgreSQL's replication stream with the messages of `pgoutput`, version 1. Pure.
//!
//! `pgoutput` is part of every server since version 10. It sends committed transactions whole and in commit order.

use super::relation::DescribedRelation;
use crate::bytes::LogBytes;
use crate::core::log::{
    BeforeImage, ChangeLogEvent, LoggedChange, LoggedTable, RowOperation, UnloggedEffect,
};
use crate::core::rows::{ImageCell, RowImage};
use crate::core::shape::{SourceColumn, SourceTableName, SourceValueKind};
use crate::core::table::CdcTable;
use crate::position::WalCommit;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

/// PostgreSQL counts time from the year 2000.
const EPOCH_MS: i64 = 946_684_800_000;

pub(crate) struct PgOutputDecoder {
    tables: Vec<Arc<CdcTable>>,
    relations: BTreeMap<u64, Rc<LoggedTable>>,
    /// The relation that was described last, until the change that it precedes. A partition is described after its root.
    described: Option<u64>,
    /// By root and partition: the columns of each replica identity that lacks some of its root's. The partition decides which
    /// old values a change has, but the change names only the root.
    narrow_identities: BTreeMap<u64, BTreeMap<u64, Vec<String>>>,
    pub is_in_transaction: bool,
    /// That of the last boundary.
    pub lsn: u64,
    /// Of the last transaction that has begun.
    pub last_commit: WalCommit,
    pub change: LoggedChange<u32>,
    pub events: VecDeque<ChangeLogEvent<DescribedRelation>>,
    /// Whether the server has asked for a status update.
    pub owes_reply: bool,
}

fn tuple(message: &mut LogBytes<'_>, row: &mut RowImage) -> Option<()> {
    row.clear();
    for _ in 0..message.big(2)? {
        match message.byte()? {
            b'n' => row.push(None),
            b'u' => row.cells.push(ImageCell::Absent),
            b't' => {
                let length = message.big(4)?.try_into().ok()?;
                row.push(Some(message.take(length)?));
            }
            _ => return None,
        }
    }
    Some(())
}

impl PgOutputDecoder {
    pub(crate) fn new(tables: Vec<Arc<CdcTable>>, lsn: u64, last_commit: WalCommit) -> Self {
        Self {
            tables,
            relations: BTreeMap::new(),
            described: None,
            narrow_identities: BTreeMap::new(),
            is_in_transaction: false,
            lsn,
            last_commit,
            change: LoggedChange::default(),
            events: VecDeque::new(),
            owes_reply: false,
        }
    }

    /// Adds the message's events. `None` if it is malformed.
    pub(crate) fn decode(&mut self, message: &[u8]) -> Option<()> {
        let mut message = LogBytes(message);
        if message.byte()? == b'k' {
            // A keepalive says how far the server has read. This lets the slot advance while the tables are idle.
            let lsn = message.big(8)?;
            self.owes_reply |= message.take(9)?[8] != 0;
            if !self.is_in_transaction && lsn > self.lsn {
                self.advance(lsn);
            }
            return Some(());
        }
        message.take(24)?;
        match message.byte()? {
            b'B' => {
                let lsn = message.big(8)?;
                let time_us = message.big(8)?;
                self.advance(lsn);
                self.last_commit = WalCommit {
                    lsn,
                    time_us: Some(time_us),
                };
                self.change.commit_ms = time_us.cast_signed().div_euclid(1000) + EPOCH_MS;
                self.change.transaction = message.big(4)?.try_into().ok()?;
                self.is_in_transaction = true;
            }
            b'C' => {
                message.take(9)?;
                self.advance(message.big(8)?);
                self.is_in_transaction = false;
            }
            b'R' => self.relation(message)?,
            b'I' => self.row(RowOperation::Insert, message)?,
            b'U' => self.row(RowOperation::Update, message)?,
            b'D' => self.row(RowOperation::Delete, message)?,
            b'T' => {
                let count = message.big(4)?;
                message.byte()?;
                self.described = None;
                for _ in 0..count {
                    let id = message.big(4)?;
                    self.describe(id, id, None)?;
                    let name = self.relations.get(&id)?.name.clone();
                    let how = "was emptied by TRUNCATE".to_owned();
                    self.events
                        .push_back(ChangeLogEvent::Unlogged(name, UnloggedEffect::Truncated, how));
                }
            }
            // Origins, types and logical messages.
            _ => {}
        }
        Some(())
    }

    fn advance(&mut self, lsn: u64) {
        self.lsn = self.lsn.max(lsn);
        self.events.push_back(ChangeLogEvent::Boundary);
    }

    fn relation(&mut self, mut message: LogBytes<'_>) -> Option<()> {
        let id = message.big(4)?;
        let name = SourceTableName {
            schema: message.terminated()?,
            table: message.terminated()?,
        };
        message.byte()?;
        let mut columns = Vec::new();
        for _ in 0..message.big(2)? {
            columns.push(SourceColumn {
                is_identity: message.byte()? & 1 != 0,
                name: message.terminated()?,
                kind: SourceValueKind::Plain,
            });
            // The type and its modifier.
            message.take(8)?;
        }
        let readers = (0..self.tables.len())
            .filter(|index| self.tables[*index].matches(&name))
            .collect();
        self.described = Some(id);
        self.relations.insert(
            id,
            Rc::new(LoggedTable {
                name,
                columns,
                readers,
            }),
        );
        Some(())
    }

    fn describe(&mut self, id: u64, leaf: u64, operation: Option<RowOperation>) -> Option<()> {
        let relation = DescribedRelation {
            table: self.relations.get(&id)?.clone(),
            oid: id.to_string(),
            leaf_oid: leaf.to_string(),
            leaf_name: self.relations.get(&leaf)?.name.clone(),
            operation,
            commit_lsn: self.lsn,
        };
        self.events.push_back(ChangeLogEvent::Described(
            relation.table.clone(),
            Box::new(relation),
        ));
        Some(())
    }

    /// Notes a partition's replica identity, and leaves in its root's only the columns that all partitions log.
    fn narrow_identity(&mut self, root: u64, partition: u64) -> Option<()> {
        let columns = self.relations.get(&partition)?.columns.iter();
        let identity: Vec<_> = columns
            .filter(|column| column.is_identity)
            .map(|column| column.name.clone())
            .collect();
        let table = Rc::make_mut(self.relations.get_mut(&root)?);
        let narrow = self.narrow_identities.entry(root).or_default();
        let is_lacking = |column: &SourceColumn| column.is_identity && !identity.contains(&column.name);
        // A partition without any takes no update and no deletion.
        match !identity.is_empty() && table.columns.iter().any(is_lacking) {
            true => narrow.insert(partition, identity),
            false => narrow.remove(&partition),
        };
        for column in &mut table.columns {
            column.is_identity &= narrow.values().all(|identity| identity.contains(&column.name));
        }
        Some(())
    }

    fn row(&mut self, operation: RowOperation, mut message: LogBytes<'_>) -> Option<()> {
        let id = message.big(4)?;
        if let Some(leaf) = self.described.take() {
            if leaf != id {
                self.narrow_identity(id, leaf)?;
            }
            self.describe(id, leaf, Some(operation))?;
        }
        let table = self.relations.get(&id)?;
        if table.readers.is_empty() {
            return Some(());
        }
        let change = &mut self.change;
        change.operation = operation;
        change.before_image = match message.byte()? {
            b'O' => BeforeImage::Complete,
            b'K' => BeforeImage::Identity,
            _ => BeforeImage::Omitted,
        };
        change.before.clear();
        if change.before_image != BeforeImage::Omitted {
            tuple(&mut message, &mut change.before)?;
            let has_only = |identity: &Vec<String>| {
                let mut cells = table.columns.iter().zip(&change.before.cells);
                cells.all(|(column, cell)| *cell == ImageCell::Null || identity.contains(&column.name))
            };
            if self
                .narrow_identities
                .get(&id)
                .is_some_and(|narrow| narrow.values().any(has_only))
            {
                change.before_image = BeforeImage::Identity;
            }
            // The tag of the new row, if there is one.
            message.byte();
        }
        if operation != RowOperation::Delete {
            tuple(&mut message, &mut change.after)?;
            // An unchanged TOAST value is only in the old row.
            for (index, cell) in change
                .after
                .cells
                .iter_mut()
                .enumerate()
                .filter(|(_, cell)| **cell == ImageCell::Absent)
            {
                if let Some(value) = change.before.value(index) {
                    let start = change.after.text.len();
                    change.after.text.extend_from_slice(value);
                    *cell = ImageCell::Text(start, change.after.text.len());
                }
            }
        }
        self.events.push_back(ChangeLogEvent::Change(table.clone()));
        Some(())
    }
}
