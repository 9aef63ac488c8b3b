//! The task that reads a subtask's splits from the database, one after the other.
//!
//! Rows come in the table's own order, as in Flink: sorting by other columns would make rows late. After an interruption a
//! split resumes by skipping the rows that were emitted. Their checksum shows whether they are unchanged; if not, the split
//! is read again and the job reports a warning.

use super::table::JdbcTable;
use futures::TryStreamExt;
use holdfast_dataflow::connector::SourceContext;
use holdfast_sql_client::{Error, Range, TableScanner, TextRows};
use std::sync::Arc;
use tokio::sync::mpsc;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Long rows end a batch early.
const BATCH_BYTES_MAX: usize = 4 << 20;
/// New connections for one split; after them the job's restart strategy decides.
const RETRIES_MAX: u32 = 3;

/// What was emitted of a split.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct ScanPosition {
    rows: u64,
    /// The sum of the rows' hashes, which does not depend on their order.
    checksum: u64,
}

impl ScanPosition {
    const VERSION: u8 = 1;

    pub(super) fn pass(&mut self, row: &[Option<Vec<u8>>]) {
        let hash = row.iter().fold(0, |hash: u64, value| match value {
            Some(text) => xxh3_64_with_seed(text, hash),
            None => xxh3_64_with_seed(b"", !hash),
        });
        self.rows += 1;
        self.checksum = self.checksum.wrapping_add(hash);
    }

    pub(super) fn encode(self) -> Vec<u8> {
        [
            &[Self::VERSION][..],
            &self.rows.to_le_bytes(),
            &self.checksum.to_le_bytes(),
        ]
        .concat()
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (rows, checksum) = bytes.strip_prefix(&[Self::VERSION])?.split_first_chunk()?;
        Some(Self {
            rows: u64::from_le_bytes(*rows),
            checksum: u64::from_le_bytes(checksum.try_into().ok()?),
        })
    }
}

#[derive(Clone)]
pub(super) struct ScanSplit {
    pub id: String,
    /// `None` is the whole table.
    pub range: Option<Range>,
    pub position: ScanPosition,
    pub finished: bool,
}

pub(super) enum ScanEvent {
    /// Rows of the split with this index, and its position behind each.
    Rows(usize, TextRows, Vec<ScanPosition>),
    Finished(usize),
    Failed(Error),
}

enum ScanOutcome {
    Finished,
    Changed,
}

pub(super) struct JdbcFetcher {
    pub table: Arc<JdbcTable>,
    /// The indexes of the columns that are read.
    pub columns: Vec<usize>,
    pub batch_rows: usize,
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

    async fn read_all(&self, splits: Vec<ScanSplit>) -> Result<(), Error> {
        let mut scanner = TableScanner::open(&self.table.remote).await?;
        for (index, mut split) in splits
            .into_iter()
            .enumerate()
            .filter(|(_, split)| !split.finished)
        {
            let mut retries = 0;
            loop {
                match self.read(&mut scanner, index, &mut split).await {
                    Ok(ScanOutcome::Finished) => break,
                    Ok(ScanOutcome::Changed) => {
                        let what = "rows may be repeated: their table changed while its scan was interrupted";
                        let emitted = std::mem::take(&mut split.position).rows;
                        self.context
                            .warnings
                            .report(what, emitted, || format!("{}, {}", self.table, split.id));
                    }
                    Err(error) if error.kind.is_retriable() && retries < RETRIES_MAX => {
                        retries += 1;
                        tracing::warn!(table = self.table.remote.name, %error, retries, "resuming the scan on a new connection");
                    }
                    Err(error) => return Err(error),
                }
                scanner = scanner.reopen().await?;
            }
            self.send(ScanEvent::Finished(index)).await;
        }
        Ok(())
    }

    async fn read(
        &self,
        scanner: &mut TableScanner<'_>,
        index: usize,
        split: &mut ScanSplit,
    ) -> Result<ScanOutcome, Error> {
        let mut rows = scanner.scan(&self.columns, split.range.as_ref()).await?;
        let mut position = ScanPosition::default();
        while position.rows < split.position.rows
            && let Some(row) = rows.try_next().await?
        {
            position.pass(&row);
        }
        if position != split.position {
            return Ok(ScanOutcome::Changed);
        }
        let mut pending = TextRows::new(self.columns.len());
        let mut positions = Vec::new();
        while let Some(row) = rows.try_next().await? {
            position.pass(&row);
            positions.push(position);
            for value in &row {
                pending.push(value.as_deref());
            }
            if pending.count() >= self.batch_rows || pending.bytes() >= BATCH_BYTES_MAX {
                let full = std::mem::replace(&mut pending, TextRows::new(self.columns.len()));
                self.send(ScanEvent::Rows(index, full, std::mem::take(&mut positions)))
                    .await;
                split.position = position;
            }
        }
        if pending.count() > 0 {
            self.send(ScanEvent::Rows(index, pending, positions)).await;
        }
        Ok(ScanOutcome::Finished)
    }
}
