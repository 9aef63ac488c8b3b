//! Tells whether a server's log is the one that a position was read from.
//!
//! A server that is restored from a copy of its files keeps its identifier and timeline, and gives out the same positions again.
//! One that is restored with its memory even keeps its start time. So a position also has the last transaction before it. Unless
//! the slot has passed the position, the log is read again from that transaction to the position, and must have that
//! transaction and no other. Later writes cannot make a failed check pass.

use super::server::{PostgresSource, parse_lsn};
use super::stream::lsn_text;
use crate::core::error::{CdcError, CdcResult, START_AGAIN};
use crate::core::log::{ChangeLog, ChangeLogEvent};
use crate::core::position::{SuspectedChange, SuspectedEffect};
use crate::position::{ChangeLogPosition, ServerPosition, ServerSubscription, WalCommit, WalPosition};
use std::sync::Arc;

/// `pg_upgrade` keeps the slots of a server of this version or a later one.
const KEEPS_SLOTS_VERSION: u32 = 17;

/// Compares the log before a position with what the job has read there. Pure.
struct HistoryCheck {
    /// Where the log is read from.
    start_lsn: u64,
    /// The transactions before this are compared.
    end_lsn: u64,
    last: WalCommit,
    /// Whether `last` has yet to come.
    is_pending: bool,
}

impl HistoryCheck {
    /// The slot passes a transaction only after the job has read it from this server.
    fn new(lsn: u64, last: WalCommit, confirmed_lsn: u64) -> Self {
        let is_pending = last.time_us.is_some() && last.lsn >= confirmed_lsn;
        Self {
            start_lsn: last.lsn.max(confirmed_lsn),
            // A position amid a transaction is that of its commit.
            end_lsn: lsn.max(if is_pending { last.lsn + 1 } else { 0 }),
            last,
            is_pending,
        }
    }

    /// Takes a boundary of the log and the last transaction up to it. Returns whether the log is the same, once that is known.
    fn verdict(&mut self, lsn: u64, commit: WalCommit) -> Option<bool> {
        if commit.time_us.is_some() && commit.lsn < self.end_lsn {
            if commit != self.last {
                return Some(false);
            }
            self.is_pending = false;
            if commit.lsn + 1 == self.end_lsn {
                return Some(true);
            }
        }
        (lsn >= self.end_lsn).then_some(!self.is_pending)
    }
}

impl PostgresSource {
    /// `pg_upgrade` gives a server another identifier, and creates the slot anew only if all of its changes were confirmed.
    pub(super) fn follow_upgrade(&self, subscription: &ServerSubscription, position: &mut ServerPosition) {
        let Some(ChangeLogPosition::Wal(old)) = &position.log else {
            return;
        };
        let versions = KEEPS_SLOTS_VERSION..self.version / 10_000;
        let is_upgraded = old.system != self.server.system
            && old
                .history
                .is_some_and(|history| versions.contains(&history.version))
            && old.lsn < self.confirmed_lsn
            && position.rows_skipped == 0;
        if !is_upgraded {
            return;
        }
        let start = self.position(self.confirmed_lsn, WalCommit::none_since(self.confirmed_lsn));
        position.log = Some(ChangeLogPosition::Wal(start));
        for (name, table) in Arc::make_mut(&mut position.catalog.captured) {
            table.forget_transactions();
            // Nothing tells a slot that was kept from one that was created by hand.
            position.suspected.push(SuspectedChange {
                table: name.clone(),
                effect: SuspectedEffect::Any,
                how: "was written before the upgraded server got its replication slot".to_owned(),
            });
        }
        subscription.warnings.report("upgrades of the server by pg_upgrade", 1, || {
            format!(
                "table '{}' continues at the replication slot '{}', and is compared with the job's rows or read again",
                subscription.table.name, self.access.slot
            )
        });
    }

    /// PostgreSQL silently starts a stream at the slot's position if an older one is asked for, so this must be checked before.
    pub(super) async fn check_history(&mut self, position: &WalPosition) -> CdcResult<()> {
        if self.verified.contains(position) {
            return Ok(());
        }
        let lsn = lsn_text(position.lsn);
        let is_in_log = self
            .timeline_end(position)
            .await?
            .is_some_and(|end| position.lsn <= end);
        if is_in_log && position.lsn < self.confirmed_lsn {
            return Err(CdcError::permanent(format!(
                "the replication slot '{}' has advanced past the job's position {lsn}, so changes are lost: the slot was \
                 created anew, or another job has used it, or the job was restored from an old savepoint; {START_AGAIN}",
                self.access.slot
            )));
        }
        // One text for both, so that a blocked job keeps its error while the log grows.
        if !is_in_log || !self.has_same_transactions(position).await? {
            return Err(CdcError::permanent(format!(
                "the server's log does not contain the job's position {lsn}: it is another server, or a database failover \
                 or a restored backup has lost transactions that the job has read; {START_AGAIN}"
            )));
        }
        self.verified.push(*position);
        Ok(())
    }

    /// How far the server has followed the position's timeline; `None` if it was never on it.
    async fn timeline_end(&mut self, position: &WalPosition) -> CdcResult<Option<u64>> {
        let now = self.identify().await?;
        if position.system != now.system || position.timeline > now.timeline {
            return Ok(None);
        }
        if position.timeline == now.timeline {
            return Ok(Some(now.lsn));
        }
        let command = format!("TIMELINE_HISTORY {}", now.timeline);
        let [_, history] = self.replication().await?.query_row(&command).await?;
        let prefix = format!("{}\t", position.timeline);
        let switch = history
            .lines()
            .find_map(|line| line.strip_prefix(prefix.as_str()));
        switch
            .and_then(|rest| rest.split('\t').next())
            .map(parse_lsn)
            .transpose()
    }

    async fn has_same_transactions(&mut self, position: &WalPosition) -> CdcResult<bool> {
        let Some(history) = position.history else {
            return Ok(true);
        };
        let mut check = HistoryCheck::new(position.lsn, history.last, self.confirmed_lsn);
        if check.start_lsn >= check.end_lsn {
            return Ok(true);
        }
        let start = self.position(check.start_lsn, WalCommit::none_since(check.start_lsn));
        // Without readers it confirms nothing.
        let mut log = self.stream(start, Vec::new()).await?;
        let is_same = loop {
            match log.next_event()? {
                ChangeLogEvent::NeedsInput => drop(log.connection.fill().await?),
                ChangeLogEvent::Boundary => {
                    let (lsn, commit) = log.boundary();
                    if let Some(is_same) = check.verdict(lsn, commit) {
                        break is_same;
                    }
                }
                _ => {}
            }
        };
        log.end().await;
        drop(log);
        self.acquire_slot(true).await?;
        Ok(is_same)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMMIT_BYTES: u64 = 8;

    fn commit(lsn: u64, time_us: u64) -> WalCommit {
        WalCommit {
            lsn,
            time_us: Some(time_us),
        }
    }

    /// Feeds the check the boundaries that a server with these transactions sends, and a keepalive at its log's end.
    fn is_same(lsn: u64, last: WalCommit, confirmed_lsn: u64, log: &[WalCommit]) -> Option<bool> {
        let mut check = HistoryCheck::new(lsn, last, confirmed_lsn);
        let mut newest = WalCommit::none_since(check.start_lsn);
        let mut boundaries = Vec::new();
        for sent in log.iter().filter(|sent| sent.lsn >= check.start_lsn) {
            boundaries.extend([
                (sent.lsn, newest),
                (sent.lsn, *sent),
                (sent.lsn + COMMIT_BYTES, *sent),
            ]);
            newest = *sent;
        }
        boundaries.push((1000, newest));
        boundaries
            .into_iter()
            .find_map(|(lsn, commit)| check.verdict(lsn, commit))
    }

    #[test]
    fn a_log_is_the_same_if_it_has_the_last_transaction_and_no_other_before_the_position() {
        let (older, last) = (commit(50, 1), commit(100, 2));
        let began = WalCommit::none_since(100);
        // The position, its last transaction, the slot's position, the server's transactions, and the verdict.
        let cases: [(u64, WalCommit, u64, &[WalCommit], bool); 13] = [
            (200, last, 10, &[older, last], true),
            (200, last, 100, &[older, last, commit(200, 3)], true),
            (100, last, 10, &[older, last, commit(108, 3)], true),
            (108, last, 10, &[older, last, commit(108, 3)], true),
            (200, last, 150, &[older, last], true),
            (200, began, 10, &[older, commit(300, 3)], true),
            (200, last, 10, &[older], false),
            (100, last, 10, &[older, commit(300, 3)], false),
            (100, last, 10, &[older, commit(100, 3)], false),
            (200, last, 10, &[older, commit(120, 3)], false),
            (200, last, 10, &[older, last, commit(160, 3)], false),
            (200, last, 150, &[older, last, commit(160, 3)], false),
            (200, began, 10, &[commit(100, 3)], false),
        ];
        for (index, (lsn, last, confirmed_lsn, log, expected)) in cases.into_iter().enumerate() {
            assert_eq!(
                is_same(lsn, last, confirmed_lsn, log),
                Some(expected),
                "case {index}"
            );
        }
    }
}
