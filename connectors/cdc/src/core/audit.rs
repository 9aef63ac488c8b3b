//! Decides what a database's catalog leaves in doubt, by comparing a table's number of rows with the job's.
//!
//! The job's number is the snapshot's rows plus the log's insertions minus its deletions. Rows that came or went without the
//! log leave a difference that no later change, `VACUUM` or `ANALYZE` removes.

use super::error::CdcResult;
use super::feed::TableFeed;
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

pub(super) fn warn_of_doubt<L: LogPosition>(feed: &TableFeed<'_, L>, name: &SourceTableName, reason: &str) {
    feed.warn("tables whose rows may differ from the job's", || {
        let how = alternatives(&suspected_of(feed, name));
        format!("cannot rule out that {name} {how}: {reason}; if that happened, run `holdfast resnapshot JOB TABLE`")
    });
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
    // Added and removed rows can be equally many.
    let may_keep_count = |change: &SuspectedChange| {
        change.effect == SuspectedEffect::Any || change.effect != suspected[0].effect
    };
    // Unlike the traces of `VACUUM FULL`, these are likely enough to read the table again unasked.
    let is_exchanged = [SuspectedEffect::Added, SuspectedEffect::Removed]
        .iter()
        .all(|effect| suspected.iter().any(|change| change.effect == *effect));
    let own = feed.position.row_counts.insert(id, rows);
    if let Some(own) = own.filter(|own| *own != rows) {
        let how = format!("has {rows} rows where the job has {own}, so it {how}");
        feed.diverge(name, &how)?;
    } else if suspected.iter().any(may_keep_count) && !(is_exchanged && feed.repairs(name, &how)) {
        let reason = "its number of rows is right, and VACUUM FULL can leave the same traces";
        warn_of_doubt(feed, name, reason);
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
