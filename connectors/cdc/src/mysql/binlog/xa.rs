//! XA transactions. Their rows are logged when they are prepared, and their outcome as a later transaction. Pure.
//!
//! The rows wait in memory for the commit. Those that do not fit, or were prepared before the session, are read again.

use super::super::transaction::{HELD_BYTES_MAX, HeldTransaction};
use super::{BinlogDecoder, BinlogPurpose, BinlogTransactionState};
use crate::core::log::{ChangeLogEvent, UnloggedEffect};
use crate::core::shape::SourceTableName;
use crate::position::BinlogPosition;
use std::collections::{BTreeMap, BTreeSet};

/// What a transaction does to the position's prepared XA transactions.
enum XaStep {
    Prepared(String),
    Ended(String),
}

#[derive(Default)]
pub(super) struct XaTransactions {
    step: Option<XaStep>,
    /// The tables that the open XA transaction changes. A table that is not captured may be by the time of its commit.
    pub tables: BTreeSet<SourceTableName>,
    /// The rows of prepared transactions, by id.
    held: BTreeMap<String, HeldTransaction>,
    /// For the rows of the transaction that is being committed, if they are not held.
    decoder: Option<Box<BinlogDecoder>>,
}

impl XaTransactions {
    pub(super) fn begin(&mut self) {
        self.step = None;
        self.tables.clear();
    }

    /// Whether the open transaction is the one with this id, and has all its rows.
    pub(super) fn prepares(&self, id: &str) -> bool {
        matches!(&self.step, Some(XaStep::Prepared(own)) if own == id)
    }

    /// `position` is still that before the transaction.
    pub(super) fn pass_commit(&mut self, position: &mut BinlogPosition) {
        match self.step.take() {
            Some(XaStep::Prepared(id)) => {
                let after = BinlogPosition {
                    file: position.file.clone(),
                    offset: position.offset,
                    gtids: position.gtids.clone(),
                    ..BinlogPosition::default()
                };
                position.prepared_after.insert(id.clone(), after);
                position.prepared.insert(id, std::mem::take(&mut self.tables));
            }
            Some(XaStep::Ended(id)) => {
                position.prepared_after.remove(&id);
                position.prepared.remove(&id);
                self.held.remove(&id);
            }
            None => {}
        }
    }
}

impl BinlogDecoder {
    /// After [`ChangeLogEvent::NeedsRewind`]: the decoder whose changes come before this one's next event, if that is the reason.
    pub(in crate::mysql) fn take_prepared_decoder(&mut self) -> Option<Self> {
        self.xa.decoder.take().map(|decoder| *decoder)
    }

    /// Whether such a decoder has passed its transaction.
    pub(in crate::mysql) fn has_read_prepared(&self) -> bool {
        matches!(&self.purpose, BinlogPurpose::Prepared { id, .. } if self.position.prepared.contains_key(id))
    }

    /// `statement` follows `XA`.
    pub(super) fn follow_xa(&mut self, statement: &str) {
        let (verb, id) = statement.split_once(' ').unwrap_or_default();
        match verb {
            "START" => self.state = BinlogTransactionState::OpenXa,
            "END" => self.xa.step = Some(XaStep::Prepared(id.to_owned())),
            _ => {
                match (verb, &self.purpose) {
                    ("ROLLBACK", _) => self.held.roll_back(),
                    (_, BinlogPurpose::Follow) if self.state == BinlogTransactionState::Announced => {
                        self.commit_prepared(id);
                    }
                    _ => {}
                }
                self.xa.step = Some(XaStep::Ended(id.to_owned()));
                self.commit();
            }
        }
    }

    pub(super) fn prepare(&mut self, is_one_phase: bool) {
        if is_one_phase {
            self.xa.step = None;
        } else if !matches!(self.purpose, BinlogPurpose::Prepared { .. }) {
            let rows = std::mem::take(&mut self.held);
            let held_bytes: usize = self.xa.held.values().map(HeldTransaction::held_bytes).sum();
            if let Some(XaStep::Prepared(id)) = &self.xa.step
                && rows.is_complete()
                && held_bytes + rows.held_bytes() <= HELD_BYTES_MAX
            {
                self.xa.held.insert(id.clone(), rows);
            }
        }
        self.commit();
    }

    fn commit_prepared(&mut self, id: &str) {
        if let Some(rows) = self.xa.held.remove(id) {
            self.held = rows;
            self.held.set_time(self.event_ms);
            return;
        }
        let Some(mut tables) = self.position.prepared.get(id).cloned() else {
            let how = format!(
                "may have been changed by the XA transaction {id}, which was prepared before the job began"
            );
            for table in self.captured_tables() {
                self.report_unlogged(&table, UnloggedEffect::ExchangedRows, &how);
            }
            return;
        };
        tables.retain(|table| self.is_captured(table) || self.cascading_keys.has_parent(table));
        let Some(after) = self
            .position
            .prepared_after
            .get(id)
            .filter(|_| !tables.is_empty())
        else {
            let how = format!(
                "was changed by the XA transaction {id}, which was prepared while an older release ran the job"
            );
            for table in tables {
                self.report_unlogged(&table, UnloggedEffect::ExchangedRows, &how);
            }
            return;
        };
        // A prepared transaction locks its tables, so they still have the columns of its rows.
        let from = BinlogPosition {
            layouts: self.layouts.clone(),
            cascading_keys: self.cascading_keys.clone(),
            ..after.clone()
        };
        let mut decoder = Self::new(self.server.clone(), self.tables.clone(), from);
        decoder.change.transaction = self.change.transaction;
        decoder.purpose = BinlogPurpose::Prepared {
            id: id.to_owned(),
            commit_ms: self.event_ms,
        };
        self.xa.decoder = Some(Box::new(decoder));
        self.events.push_back(ChangeLogEvent::NeedsRewind);
    }
}
