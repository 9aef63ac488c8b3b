//! Decides what a database's catalog leaves in doubt, by comparing a table's number of rows with the job's.
//!
//! The job's number is the snapshot's rows plus the log's insertions minus its deletions. Rows that came or went without the
//! log leave a difference that no later change, `VACUUM` or `ANALYZE` removes.

use super::error::CdcResult;
use super::feed::TableFeed;
use super::gap::LogGap;
use super::position::{LogPosition, SuspectedChange, SuspectedEffect};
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
    /// With the reason.
    Unavailable(String),
}

/// A table with suspected changes whose snapshot is complete.
pub(super) fn next_table<L: LogPosition>(feed: &TableFeed<'_, L>) -> Option<SourceTableName> {
    let mut names = feed.position.suspected.iter().map(|change| &change.table);
    let is_read = |name: &&SourceTableName| !feed.is_ahead && !feed.position.snapshot.tables.contains(name);
    names.find(is_read).cloned()
}

fn suspected_of<L: LogPosition>(feed: &TableFeed<'_, L>, name: &SourceTableName) -> Vec<SuspectedChange> {
    let all = feed.position.suspected.iter();
    all.filter(|change| change.table == *name).cloned().collect()
}

/// For suspected changes that no count decides.
pub(super) fn leave_in_doubt<L: LogPosition>(
    feed: &mut TableFeed<'_, L>,
    name: &SourceTableName,
    reason: &str,
) {
    let suspected = suspected_of(feed, name);
    let how = alternatives(&suspected);
    if !(are_additions(&suspected) && feed.repairs(name, LogGap::KeptKeys, &how)) {
        feed.doubt(name, &how, reason);
    }
}

fn are_additions(suspected: &[SuspectedChange]) -> bool {
    suspected
        .iter()
        .all(|change| change.effect == SuspectedEffect::Added)
}

/// Compares the job's number with `rows`, which the table with this id has at the log's position.
pub(super) fn judge<L: LogPosition>(
    feed: &mut TableFeed<'_, L>,
    name: &SourceTableName,
    id: u32,
    rows: i64,
) -> CdcResult<()> {
    // What the log has raised since the count may have made up for a difference.
    let suspected = suspected_of(feed, name);
    let how = alternatives(&suspected);
    let has = |effect| suspected.iter().any(|change| change.effect == effect);
    let own = feed.position.row_counts.insert(id, rows);
    if let Some(own) = own.filter(|own| *own != rows) {
        let gap = match are_additions(&suspected) && rows > own {
            true => LogGap::KeptKeys,
            false => LogGap::RemovedRows,
        };
        let evidence = format!("has {rows} rows where the job has {own}, so it ");
        return feed.diverge_by(name, gap, &evidence, &how);
    }
    if has(SuspectedEffect::Added) && has(SuspectedEffect::Removed) {
        let evidence = "may have got as many rows as it has lost: it ";
        return feed.diverge_by(name, LogGap::UnknownKeys, evidence, &how);
    }
    if has(SuspectedEffect::Any) {
        let reason = "its number of rows is right, and VACUUM FULL can leave the same traces";
        feed.doubt(name, &how, reason);
    }
    Ok(())
}

fn alternatives(suspected: &[SuspectedChange]) -> String {
    /// A table can have thousands of partitions.
    const NAMED_MAX: usize = 5;
    let mut causes: Vec<_> = suspected
        .iter()
        .take(NAMED_MAX)
        .map(|change| change.how.as_str())
        .collect();
    causes.extend((suspected.len() > NAMED_MAX).then_some("had such a change of another partition"));
    causes.join(", or ")
}
