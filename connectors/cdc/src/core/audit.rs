//! Decides what a database's catalog or log leaves in doubt, by comparing the table with the job's rows.
//!
//! The job's number of rows is the snapshot's plus the log's insertions minus its deletions. Rows that came or went without the
//! log leave a difference that no later change, `VACUUM` or `ANALYZE` removes. So an equal number rules out a change that can
//! only add rows, or only remove them. Any other change needs a checksum (`checksum.rs`), or is a gap.

use super::checksum::{TableTag, ValueChecksum};
use super::error::CdcResult;
use super::feed::TableFeed;
use super::gap::LogGap;
use super::position::{CdcCatalog, CdcPosition, LogPosition, SuspectedChange, SuspectedEffect};
use super::shape::SourceTableName;

/// The number of a table's rows after the transactions that `view` sees.
pub(crate) struct CountedRows<V> {
    pub rows: i64,
    pub view: V,
}

pub(crate) enum CountOutcome<V> {
    Counted(CountedRows<V>),
    /// A lock or an invisible commit is in the way.
    Postponed,
    TimedOut,
    /// The table cannot be read, for this reason.
    Unavailable(String),
}

/// A table with suspected changes whose snapshot is complete.
pub(super) fn next_table<L: LogPosition>(feed: &TableFeed<'_, L>) -> Option<SourceTableName> {
    let position = &feed.position;
    // A plain copy compares the keys of all its tables together.
    let is_copying =
        feed.table.is_plain_copy() && (position.resnapshot.is_some() || !position.snapshot.tables.is_empty());
    let must_wait = |change: &SuspectedChange| {
        feed.is_ahead
            || position.snapshot.tables.contains(&change.table)
            || is_copying && change.effect == SuspectedEffect::Any
    };
    let next = position.suspected.iter().find(|change| !must_wait(change));
    next.map(|change| change.table.clone())
}

/// The suspected changes of one table.
pub(super) struct TableSuspicion {
    table: SourceTableName,
    changes: Vec<SuspectedChange>,
}

impl TableSuspicion {
    pub(super) fn of<L: LogPosition>(feed: &TableFeed<'_, L>, name: &SourceTableName) -> Self {
        let all = feed.position.suspected.iter();
        Self {
            table: name.clone(),
            changes: all.filter(|change| change.table == *name).cloned().collect(),
        }
    }

    pub(super) fn has(&self, effect: SuspectedEffect) -> bool {
        self.changes.iter().any(|change| change.effect == effect)
    }

    fn only_adds(&self) -> bool {
        !self.has(SuspectedEffect::Removed) && !self.has(SuspectedEffect::Any)
    }

    fn how(&self) -> String {
        alternatives(&self.changes)
    }

    /// Nothing shows that the rows are the same, so the changes are a gap.
    pub(super) fn presume<L: LogPosition>(&self, feed: &mut TableFeed<'_, L>, reason: &str) -> CdcResult<()> {
        let gap = match self.only_adds() {
            true if feed.awaits_resnapshot() => return Ok(()),
            true => LogGap::KeptKeys,
            false => LogGap::UnknownKeys,
        };
        let evidence = format!("cannot be compared ({reason}), so the job must assume that it ");
        feed.diverge_by(&self.table, gap, &evidence, &self.how())
    }

    /// The gap and the evidence if the table has `rows`, and the job `own`.
    fn judge_difference(&self, rows: i64, own: i64) -> (LogGap, String) {
        let gap = match self.only_adds() && rows > own {
            true => LogGap::KeptKeys,
            false => LogGap::RemovedRows,
        };
        (gap, format!("has {rows} rows where the job has {own}, so it "))
    }

    /// Compares the job's number with `rows`, which the table with this id has at the log's position.
    pub(super) fn judge_count<L: LogPosition>(
        &self,
        feed: &mut TableFeed<'_, L>,
        id: u32,
        rows: i64,
    ) -> CdcResult<()> {
        let own = feed.position.row_counts.insert(id, rows);
        if let Some(own) = own.filter(|own| *own != rows) {
            let (gap, evidence) = self.judge_difference(rows, own);
            return feed.diverge_by(&self.table, gap, &evidence, &self.how());
        }
        if self.has(SuspectedEffect::Added) && self.has(SuspectedEffect::Removed) {
            return feed.doubt(
                &self.table,
                "may have got as many rows as it has lost: it ",
                self.how(),
            );
        }
        if self.has(SuspectedEffect::Any) {
            return feed.doubt(
                &self.table,
                "has as many rows as the job, which must still assume that it ",
                self.how(),
            );
        }
        Ok(())
    }

    /// Compares the job's checksum with that of the table at the log's position. Returns what the job's lacks.
    pub(super) fn judge_checksum<L: LogPosition>(
        &self,
        feed: &mut TableFeed<'_, L>,
        found: ValueChecksum,
    ) -> CdcResult<ValueChecksum> {
        let Some(own) = feed.position.checksums.as_ref().map(|sums| sums.of(&self.table)) else {
            self.presume(feed, "the log lacks the old values of some rows")?;
            return Ok(ValueChecksum::default());
        };
        // Only the first change names the loss, because a restart may meet further ones before it compares.
        if let Some((first, later)) = self.changes.split_first().filter(|_| found != own) {
            let (gap, mut evidence) = match found.rows == own.rows {
                true => (
                    LogGap::UnknownKeys,
                    "has other values than the job, so it ".to_owned(),
                ),
                false => self.judge_difference(found.rows, own.rows),
            };
            if !later.is_empty() {
                evidence += &format!("{}, or ", alternatives(later));
            }
            feed.diverge_by(&self.table, gap, &evidence, &first.how)?;
        }
        let mut difference = found;
        difference.add(own.negated());
        Ok(difference)
    }

    /// Ends the suspicion in a position. The next comparison must not find an accepted `difference` again.
    pub(super) fn settle<L: LogPosition>(&self, position: &mut CdcPosition<L>, difference: ValueChecksum) {
        position.suspected.retain(|change| change.table != self.table);
        if let Some(checksums) = &mut position.checksums {
            checksums.add(TableTag::of(&self.table), difference);
        }
        let id = position.catalog.table_id(&self.table);
        if let Some(rows) = id.and_then(|id| position.row_counts.get_mut(&id)) {
            *rows += difference.rows;
        }
    }
}

fn alternatives(changes: &[SuspectedChange]) -> String {
    /// A table can have thousands of partitions.
    const NAMED_MAX: usize = 5;
    let named = changes.iter().take(NAMED_MAX);
    let mut causes: Vec<_> = named.map(|change| change.how.as_str()).collect();
    causes.extend((changes.len() > NAMED_MAX).then_some("had such a change of another partition"));
    causes.dedup();
    causes.join(", or ")
}
