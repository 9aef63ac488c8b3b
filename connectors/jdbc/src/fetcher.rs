//! The task that reads a subtask's splits from the database, one after the other.
//!
//! A split is read in the order of a key, and resumes after the last key that it has emitted. Without a key it resumes by
//! skipping as many rows as it has emitted, and their checksum must be unchanged (docs/internals/adr/0102).

use super::position::{RowChecksum, ScanPosition};
use super::table::JdbcTable;
use futures::TryStreamExt;
use holdfast_common::features::SCAN_KEYS;
use holdfast_dataflow::connector::{ConnectorError, SourceContext};
use holdfast_dataflow::loss::Loss;
use holdfast_sql_client::{Error, Range, TableLocation, TableScanner, TextRows};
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

/// The split's position after each row of a batch.
pub(super) struct BatchPositions {
    before: ScanPosition,
    checksums: Vec<RowChecksum>,
    keys: TextRows,
}

impl BatchPositions {
    fn new(before: &ScanPosition) -> Self {
        Self {
            before: before.clone(),
            checksums: Vec::new(),
            keys: TextRows::new(before.key.len()),
        }
    }

    pub(super) fn after(&self, row: usize) -> ScanPosition {
        let key = self.keys.row(row).take(self.before.key.len());
        ScanPosition {
            emitted: self.checksums[row],
            last_key: key.map(|value| value.map(Vec::from)).collect(),
            ..self.before.clone()
        }
    }
}

pub(super) enum ScanEvent {
    /// Rows of the split with this index.
    Rows(usize, TextRows, Box<BatchPositions>),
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
        for (index, mut split) in splits
            .into_iter()
            .enumerate()
            .filter(|(_, split)| !split.finished)
        {
            let restored = split.position.clone();
            let mut retries = 0;
            loop {
                match self.read(&mut scanner, index, &mut split).await {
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
        let mut rows = scanner
            .scan(&self.columns, range, &position.key, bound.as_ref())
            .await?;
        // A scan without columns has one NULL in each row.
        let width = self.columns.len().max(1);
        let mut checksum = bound.map_or_else(RowChecksum::default, |_| position.emitted);
        while checksum.rows < position.emitted.rows
            && let Some(row) = rows.try_next().await?
        {
            checksum.add(&row[..width]);
        }
        if checksum != position.emitted {
            return Ok(ScanOutcome::Changed);
        }
        loop {
            let mut batch = TextRows::new(width);
            let mut positions = Box::new(BatchPositions::new(position));
            let mut has_ended = false;
            while batch.count() < self.batch_rows && batch.bytes() < BATCH_BYTES_MAX {
                let Some(row) = rows.try_next().await? else {
                    has_ended = true;
                    break;
                };
                let (values, key) = row.split_at(width);
                checksum.add(values);
                positions.checksums.push(checksum);
                values.iter().for_each(|value| batch.push(value.as_deref()));
                key.iter().for_each(|value| positions.keys.push(value.as_deref()));
            }
            if let Some(last) = batch.count().checked_sub(1) {
                *position = positions.after(last);
                self.send(ScanEvent::Rows(index, batch, positions)).await;
            }
            if has_ended {
                return Ok(ScanOutcome::Finished);
            }
        }
    }
}
