//! The task that reads a subtask's splits from the database, one after the other.
//!
//! A split is read in the order of a key, and resumes after the last key that it has emitted. Without a key it resumes by
//! skipping as many rows as it has emitted, and their checksum must be unchanged (docs/internals/adr/0102). Those rows are
//! counted under the `WHERE` clause that has selected them, also if the job's filter has changed (docs/internals/adr/0130).

use super::condition::where_clause;
use super::position::{RowChecksum, ScanPosition};
use super::table::JdbcTable;
use holdfast_common::features::SCAN_KEYS;
use holdfast_dataflow::connector::{ConnectorError, SourceContext};
use holdfast_dataflow::loss::Loss;
use holdfast_dataflow::scan_filter::ScanFilter;
use holdfast_sql_client::{Error, Range, ScanCondition, ScanRows, TableLocation, TableScanner, TextRows};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::mpsc;

/// Long rows end a batch early.
const BATCH_BYTES_MAX: usize = 4 << 20;
/// New connections for one split; after them the job's restart strategy decides.
const RETRIES_MAX: u32 = 3;
const READ_AGAIN: &str = "partitions that a scan has read again, so that their rows can count twice";

#[derive(Clone)]
pub(super) struct ScanSplit {
    pub id: String,
    /// `None` is the whole table.
    pub range: Option<Range>,
    pub position: ScanPosition,
    pub finished: bool,
}

/// A batch, and the split's position after each of its rows.
pub(super) struct FetchedRows {
    /// Each has `width` values of the table's columns, and then those of the key.
    pub rows: TextRows,
    width: usize,
    before: ScanPosition,
    checksums: Vec<RowChecksum>,
}

impl FetchedRows {
    pub(super) fn position_after(&self, row: usize) -> ScanPosition {
        let key = self.rows.row(row).skip(self.width).take(self.before.key.len());
        ScanPosition {
            emitted: self.checksums[row],
            last_key: key.map(|value| value.map(Vec::from)).collect(),
            ..self.before.clone()
        }
    }
}

pub(super) enum ScanEvent {
    /// Rows of the split with this index.
    Rows(usize, Box<FetchedRows>),
    Finished(usize),
    Failed(ConnectorError),
}

enum ScanOutcome {
    Finished,
    /// The rows that were emitted cannot be told from the others.
    Changed,
}

pub(super) struct JdbcFetcher {
    pub table: Arc<JdbcTable>,
    /// The indexes of the columns that are read.
    pub columns: Vec<usize>,
    pub filter: Option<ScanFilter>,
    pub batch_rows: usize,
    /// Sorting by a key would make rows late.
    pub keeps_stored_order: bool,
    /// The [`ScanPosition::location`] of any restored split.
    pub first_location: Option<TableLocation>,
    /// The greatest [`ScanPosition::losses`] of all restored splits, which is the same in all subtasks.
    pub losses: u32,
    pub arrivals: mpsc::Sender<ScanEvent>,
    pub context: SourceContext,
}

impl JdbcFetcher {
    pub(super) async fn run(self, splits: Vec<ScanSplit>) {
        if splits.iter().any(|split| !split.finished)
            && let Err(error) = self.read_all(splits).await
        {
            self.send(ScanEvent::Failed(error)).await;
        }
    }

    async fn send(&self, arrival: ScanEvent) {
        // A reader that is gone ends this task too.
        let _ = self.arrivals.send(arrival).await;
        self.context.wake.wake();
    }

    async fn read_all(&self, splits: Vec<ScanSplit>) -> Result<(), ConnectorError> {
        let failed = |error: Error| self.table.failed(&error);
        let opening = TableScanner::open(&self.table.remote, self.first_location.as_ref());
        let mut scanner = opening.await.map_err(failed)?;
        let condition = self.condition(&mut scanner).await.map_err(failed)?;
        for (index, mut split) in splits
            .into_iter()
            .enumerate()
            .filter(|(_, split)| !split.finished)
        {
            let restored = split.position.clone();
            let mut retries = 0;
            loop {
                match self
                    .read(&mut scanner, condition.as_ref(), index, &mut split)
                    .await
                {
                    Ok(ScanOutcome::Finished) => break,
                    Ok(ScanOutcome::Changed) => self.begin_again(&mut split, &restored)?,
                    Err(error) if error.kind.is_retriable() && retries < RETRIES_MAX => {
                        retries += 1;
                        tracing::warn!(table = self.table.remote.name, %error, retries, "resuming the scan on a new connection");
                    }
                    Err(error) => return Err(failed(error)),
                }
                scanner = scanner.reopen().await.map_err(failed)?;
            }
            self.send(ScanEvent::Finished(index)).await;
        }
        Ok(())
    }

    /// The `WHERE` clause for the job's filter, if the server can evaluate any of it.
    async fn condition(&self, scanner: &mut TableScanner) -> Result<Option<Arc<str>>, Error> {
        let Some(filter) = self
            .filter
            .as_ref()
            .filter(|_| self.context.feature_level >= SCAN_KEYS)
        else {
            return Ok(None);
        };
        let tested: BTreeSet<usize> = filter
            .conditions()
            .iter()
            .map(|condition| condition.column)
            .collect();
        let columns = scanner.comparable(&Vec::from_iter(tested)).await?;
        let Some(sql) = where_clause(filter, &columns) else {
            return Ok(None);
        };
        Ok(scanner.accepts(&sql).await?.then(|| sql.into()))
    }

    /// Resets a split whose emitted rows have changed, if a user has accepted that they are repeated.
    fn begin_again(&self, split: &mut ScanSplit, restored: &ScanPosition) -> Result<(), ConnectorError> {
        let changed = format!(
            "{}: the first {} rows of {} have changed while their scan was interrupted, and it has no key to resume by",
            self.table, split.position.emitted.rows, split.id
        );
        // The rows up to the last checkpoint may be unchanged.
        if split.position != *restored {
            return Err(ConnectorError::io(changed));
        }
        let message = format!(
            "{changed}; run the job again while the table does not change, or give the table a primary key; if the job goes on, \
             it reads the partition again, and those rows count twice"
        );
        let occurrence = format!("{} {}", self.table.name, self.losses);
        let loss = Loss::new(READ_AGAIN, &occurrence, message);
        self.context.warnings.block_unless_accepted(&loss)?;
        split.position = ScanPosition {
            losses: self.losses + 1,
            ..ScanPosition::default()
        };
        Ok(())
    }

    /// Chooses the order of a split that has emitted no row.
    fn begin(&self, scanner: &TableScanner, position: &mut ScanPosition) {
        if self.context.feature_level >= SCAN_KEYS {
            position.location = scanner.location().cloned();
            position.key = match self.keeps_stored_order {
                true => scanner.clustered_key(),
                false => scanner.key(),
            };
        }
    }

    async fn read(
        &self,
        scanner: &mut TableScanner,
        condition: Option<&Arc<str>>,
        index: usize,
        split: &mut ScanSplit,
    ) -> Result<ScanOutcome, Error> {
        let range = split.range.as_ref();
        let position = &mut split.position;
        let locations = position.location.as_ref().zip(scanner.location());
        let is_same_table = locations.is_none_or(|(stored, found)| stored.is_same_table(found));
        let bound = if position.emitted.rows == 0 {
            self.begin(scanner, position);
            None
        } else if is_same_table {
            scanner
                .bound_after(&position.key, &position.last_key, range)
                .await?
        } else {
            None
        };
        let is_counted = position.emitted.rows > 0 && bound.is_none();
        if !is_counted {
            position.condition = condition.cloned();
        }
        let stored = position.condition.clone();
        // A former clause only finds the end of the emitted rows: the job may now keep rows that it does not select.
        let is_former = stored.is_some() && stored.as_ref() != condition;
        let scan_condition = stored.as_deref().map(|sql| match is_former {
            true => ScanCondition::Marks(sql),
            false => ScanCondition::Selects(sql),
        });
        let mut rows = scanner
            .scan(
                &self.columns,
                range,
                &position.key,
                bound.as_ref(),
                scan_condition,
            )
            .await?;
        // A scan without columns has one NULL in each row.
        let width = self.columns.len().max(1);
        if is_counted && !skip_emitted(&mut rows, width, is_former, position).await? {
            return Ok(ScanOutcome::Changed);
        }
        let mut checksum = position.emitted;
        loop {
            let mut batch = Box::new(FetchedRows {
                rows: rows.buffer(),
                width,
                before: position.clone(),
                checksums: Vec::new(),
            });
            let mut has_ended = false;
            while batch.checksums.len() < self.batch_rows && batch.rows.bytes() < BATCH_BYTES_MAX {
                has_ended = !rows.append_next(&mut batch.rows).await?;
                if has_ended {
                    break;
                }
                checksum.add(batch.rows.row(batch.checksums.len()).take(width));
                batch.checksums.push(checksum);
            }
            if let Some(last) = batch.checksums.len().checked_sub(1) {
                *position = batch.position_after(last);
                self.send(ScanEvent::Rows(index, batch)).await;
            }
            if has_ended {
                return Ok(ScanOutcome::Finished);
            }
        }
    }
}

/// Reads up to the last emitted row. Returns whether the emitted rows are unchanged. If the rows are marked by the position's
/// condition, the position then counts all rows up to there, and has no condition.
async fn skip_emitted(
    rows: &mut ScanRows<'_>,
    width: usize,
    is_marked: bool,
    position: &mut ScanPosition,
) -> Result<bool, Error> {
    let mut selected = RowChecksum::default();
    let mut all = RowChecksum::default();
    let mut row = rows.buffer();
    while selected.rows < position.emitted.rows && rows.append_next(&mut row).await? {
        if is_marked {
            all.add(row.row(0).take(width));
        }
        if !is_marked || row.row(0).last().flatten().is_some() {
            selected.add(row.row(0).take(width));
        }
        row.clear();
    }
    if selected != position.emitted {
        return Ok(false);
    }
    if is_marked {
        position.emitted = all;
        position.condition = None;
    }
    Ok(true)
}
