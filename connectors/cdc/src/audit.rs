//! Decides what PostgreSQL's catalog leaves in doubt, by comparing a table's number of rows with the job's.
//!
//! The job's number is the snapshot's rows plus the log's insertions minus its deletions. Rows that came or went without the
//! log leave a difference that no later change, `VACUUM` or `ANALYZE` removes.

use super::database::{CdcDatabase, LoggedTransaction, SnapshotView};
use super::error::CdcResult;
use super::feed::TableFeed;
use super::session::CaptureSession;
use super::shape::SourceTableName;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum SuspectedEffect {
    #[serde(rename = "added")]
    Added,
    #[serde(rename = "removed")]
    Removed,
    /// Also updates, which no count shows.
    #[serde(rename = "any")]
    Any,
}

/// What may have happened to a table's rows without the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SuspectedChange {
    pub table: SourceTableName,
    pub effect: SuspectedEffect,
    /// Continues a sentence whose subject is the table.
    pub how: String,
}

/// The number of a table's rows after the transactions that `view` sees.
pub(super) struct CountedRows {
    pub rows: i64,
    pub view: SnapshotView,
}

pub(super) enum CountOutcome {
    Counted(CountedRows),
    /// A lock or an invisible commit is in the way.
    Postponed,
    /// With the reason.
    Unavailable(String),
}

impl TableFeed<'_> {
    pub(super) fn suspect(&mut self, table: &SourceTableName, effect: SuspectedEffect, how: String) {
        self.position.suspected.push(SuspectedChange {
            table: table.clone(),
            effect,
            how,
        });
    }

    /// The table's key among the position's row counts.
    pub(super) fn oid_of(&self, name: &SourceTableName) -> Option<u32> {
        let (_, table) = self.position.captured.iter().find(|(own, _)| own == name)?;
        table.numeric_oid()
    }

    /// Counts rows of the table that the snapshot is reading.
    pub(super) fn count_snapshot_rows(&mut self, added: i64) {
        self.add_to_row_count(added);
        let oid = self
            .position
            .snapshot
            .tables
            .first()
            .and_then(|name| self.oid_of(name));
        if let Some(rows) = oid.and_then(|oid| self.position.row_counts.get_mut(&oid)) {
            *rows += added;
        }
    }

    /// Counts rows of a table whose snapshot is complete.
    pub(super) fn count_logged_rows(&mut self, oid: u32, added: i64, transaction: &LoggedTransaction) {
        if let Some(rows) = self.position.row_counts.get_mut(&oid) {
            *rows += added;
        }
        if let Some((audited, counted)) = &mut self.audit
            && *audited == oid
            && counted.view.sees(transaction) == Some(false)
        {
            counted.rows += added;
        }
    }

    fn next_audit(&self) -> Option<SourceTableName> {
        let mut names = self.position.suspected.iter().map(|change| &change.table);
        names
            .find(|name| !self.is_ahead && !self.position.snapshot.tables.contains(name))
            .cloned()
    }

    fn warn_of_doubt(&self, name: &SourceTableName, how: &str, reason: &str) {
        self.warn("tables whose rows may differ from the job's", || {
            format!("cannot rule out that {name} {how}: {reason}; if that happened, run `holdfast resnapshot JOB TABLE`")
        });
    }

    /// The log must have passed every transaction that the count has seen.
    fn finish_audit(&mut self, name: &SourceTableName, suspected: &[SuspectedChange]) -> CdcResult<()> {
        let Some((oid, CountedRows { rows, .. })) = self.audit.take() else {
            return Ok(());
        };
        let how = alternatives(suspected);
        // Added and removed rows can be equally many.
        let may_keep_count = |change: &SuspectedChange| {
            change.effect == SuspectedEffect::Any || change.effect != suspected[0].effect
        };
        // Unlike the traces of `VACUUM FULL`, these are likely enough to read the table again unasked.
        let is_exchanged = [SuspectedEffect::Added, SuspectedEffect::Removed]
            .iter()
            .all(|effect| suspected.iter().any(|change| change.effect == *effect));
        if let Some(own) = self
            .position
            .row_counts
            .insert(oid, rows)
            .filter(|own| *own != rows)
        {
            self.diverge(
                name,
                &format!("has {rows} rows where the job has {own}, so it {how}"),
            )?;
        } else if suspected.iter().any(may_keep_count) && !(is_exchanged && self.repairs(name, &how)) {
            self.warn_of_doubt(
                name,
                &how,
                "its number of rows is right, and VACUUM FULL can leave the same traces",
            );
        }
        Ok(())
    }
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

impl<D: CdcDatabase> CaptureSession<'_, D> {
    /// Decides the suspected changes of the tables whose snapshots are complete. Returns false if that must wait.
    pub(super) async fn audit(&mut self) -> CdcResult<bool> {
        for index in 0..self.feeds.len() {
            while let Some(name) = self.feeds[index].next_audit() {
                if !self.audit_table(index, &name).await? {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    async fn audit_table(&mut self, index: usize, name: &SourceTableName) -> CdcResult<bool> {
        let feed = &mut self.feeds[index];
        // They stay in the position until they are decided, so that a restart counts again.
        let (own, others): (Vec<_>, Vec<_>) = feed
            .position
            .suspected
            .iter()
            .cloned()
            .partition(|change| change.table == *name);
        let earlier = ..feed.position.suspected.len();
        match feed
            .oid_of(name)
            .filter(|oid| feed.position.row_counts.contains_key(oid))
        {
            None => feed.warn_of_doubt(
                name,
                &alternatives(&own),
                "the job has not read all of its rows and changes",
            ),
            Some(oid) => match self.database.count_rows(name).await? {
                CountOutcome::Postponed => return Ok(false),
                CountOutcome::Unavailable(reason) => feed.warn_of_doubt(name, &alternatives(&own), &reason),
                CountOutcome::Counted(counted) => {
                    feed.audit = Some((oid, counted));
                    self.catch_up().await?;
                    // What the log has raised meanwhile may have made up for a difference.
                    let feed = &mut self.feeds[index];
                    let mut suspected = feed.position.suspected.clone();
                    suspected.retain(|change| change.table == *name);
                    feed.finish_audit(name, &suspected)?;
                }
            },
        }
        self.feeds[index].position.suspected.splice(earlier, others);
        Ok(true)
    }
}
