//! The source: divides a table into splits, and converts the fetched rows into batches on the slot thread.

use super::condition;
use super::decode::{self, JdbcDecodeError};
use super::fetcher::{FetchedRows, JdbcFetcher, ScanEvent, ScanSplit};
use super::lookup::{JdbcLookup, LookupOptions};
use super::position::ScanPosition;
use super::table::{self, JdbcTable};
use arrow::array::new_null_array;
use arrow::record_batch::{RecordBatch, RecordBatchOptions};
use holdfast_common::limits::BATCH_ROWS;
use holdfast_dataflow::connector::{
    Changelog, CheckResult, ConnectorError, Lookup, LookupContext, Source, SourceBatch, SourceContext,
    SourcePoll, SourceProperties, SourceReader, SplitState,
};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::options::Options;
use holdfast_dataflow::resnapshot::SnapshotSupport;
use holdfast_dataflow::scan_filter::{ColumnCondition, ScanFilter};
use holdfast_dataflow::table_check::CHECK_REQUEST_TIMEOUT;
use holdfast_sql_client::{Range, TextRows};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::{self, error::TryRecvError};
use tokio_util::task::AbortOnDropHandle;

/// Each partition is a query, and an entry in every checkpoint.
const PARTITIONS_MAX: i64 = 100_000;
/// Pieces that wait for the reader.
const ARRIVALS_MAX: usize = 2;
/// The reader is woken when something arrives; this is for a fetcher that has died.
const FALLBACK_POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone)]
pub(crate) struct JdbcSource {
    pub(super) table: Arc<JdbcTable>,
    /// The indexes of the columns that are read, ascending.
    pub(super) columns: Vec<usize>,
    partitions: Arc<[Option<Range>]>,
    batch_rows: usize,
    needs_order: bool,
    pushes_filters: bool,
    filter: Option<ScanFilter>,
    /// They matter only to a lookup join.
    lookup: Result<LookupOptions, ConnectorError>,
}

impl JdbcSource {
    pub(crate) fn new(spec: &TableSpec) -> Result<Self, ConnectorError> {
        let options = table::options(spec)?;
        // Flink needs it to make PostgreSQL's driver stream. Here a scan always streams.
        options.flag("scan.auto-commit")?;
        Ok(Self {
            table: Arc::new(JdbcTable::new(spec, &options)?),
            columns: (0..spec.schema.fields().len())
                .filter(|index| !spec.unread.contains(index))
                .collect(),
            partitions: partitions(&options)?.into(),
            batch_rows: table::rows(&options, "scan.fetch-size", 0)?
                .map_or(BATCH_ROWS, |rows| rows.min(BATCH_ROWS)),
            needs_order: spec.needs_order,
            // Running jobs may have any value, which had no effect.
            pushes_filters: !options
                .text("filter.handling.policy")
                .is_some_and(|policy| policy.trim().eq_ignore_ascii_case("never")),
            filter: spec.scan_filter.clone(),
            lookup: LookupOptions::new(&options),
        })
    }

    /// Rows that begin with the columns that are read, as the table's.
    pub(super) fn batch(&self, rows: &TextRows) -> Result<RecordBatch, ConnectorError> {
        self.decode(rows)
            .map_err(|reason| ConnectorError::data(format!("{}: {reason}", self.table)).caused_by(reason))
    }

    fn decode(&self, rows: &TextRows) -> Result<RecordBatch, JdbcDecodeError> {
        let mut arrays = Vec::new();
        for (index, field) in self.table.schema.fields().iter().enumerate() {
            let Ok(fetched) = self.columns.binary_search(&index) else {
                arrays.push(new_null_array(field.data_type(), rows.count()));
                continue;
            };
            let values: Vec<_> = (0..rows.count()).map(|row| rows.value(row, fetched)).collect();
            if !field.is_nullable() && values.contains(&None) {
                return Err(JdbcDecodeError::UnexpectedNull(field.name().clone()));
            }
            let array = decode::column(&values, field.data_type(), self.table.remote.database.dialect);
            arrays.push(array.map_err(|error| JdbcDecodeError::Column {
                column: field.name().clone(),
                source: Box::new(error),
            })?);
        }
        let options = RecordBatchOptions::new().with_row_count(Some(rows.count()));
        RecordBatch::try_new_with_options(self.table.schema.clone(), arrays, &options)
            .map_err(JdbcDecodeError::Arrow)
    }
}

fn partitions(options: &Options<'_>) -> Result<Vec<Option<Range>>, ConnectorError> {
    let keys = ["column", "num", "lower-bound", "upper-bound"].map(|name| format!("scan.partition.{name}"));
    if keys.iter().all(|key| options.text(key).is_none()) {
        return Ok(vec![None]);
    }
    let required = |key| options.required(key, "the four options scan.partition.* must be set together");
    let number = |key| {
        required(key)
            .and_then(|_| table::integer(options, key))
            .map(Option::unwrap_or_default)
    };
    let [column_key, count_key, lower_key, upper_key] = keys.each_ref().map(String::as_str);
    let (count, lower, upper) = (number(count_key)?, number(lower_key)?, number(upper_key)?);
    if !(1..=PARTITIONS_MAX).contains(&count) {
        return Err(options.invalid(count_key, &format!("is not between 1 and {PARTITIONS_MAX}")));
    }
    if lower > upper {
        return Err(options.invalid(lower_key, &format!("is above '{upper_key}'")));
    }
    Ok(ranges(required(column_key)?, lower, upper, count)
        .map(Some)
        .collect())
}

/// Each range ends where the next begins, so that no fractional value falls between two.
pub(super) fn ranges(column: &str, lower: i64, upper: i64, count: i64) -> impl Iterator<Item = Range> {
    let values = i128::from(upper) - i128::from(lower) + 1;
    let count = values.min(count.into());
    let edge = move |at| {
        i64::try_from(i128::from(lower) + values * at / count).map_or(upper, |edge: i64| edge.min(upper))
    };
    (0..count).map(move |at| Range {
        column: column.to_owned(),
        from: edge(at),
        to: edge(at + 1),
        inclusive: at + 1 == count,
    })
}

impl Source for JdbcSource {
    fn properties(&self) -> SourceProperties {
        SourceProperties {
            is_bounded: true,
            changelog: Changelog::Append,
            snapshots: SnapshotSupport::None,
            idle_timeout: None,
            watermark_interval: None,
            commits_offsets: false,
            leftover: None,
            has_lookup: self.lookup.clone().map(|_| true),
        }
    }

    fn can_filter(&self, condition: &ColumnCondition) -> bool {
        self.pushes_filters && condition::is_supported(condition)
    }

    fn check(&self) -> CheckResult {
        let source = self.clone();
        let outcome = holdfast_runtime::io_pool::block_on(2 * CHECK_REQUEST_TIMEOUT, move || async move {
            let range = source.partitions.first().and_then(Option::as_ref);
            let partition_column = range.map(|range| range.column.as_str());
            let remote = &source.table.remote;
            super::check::findings(
                remote,
                remote.check_reading(&source.columns, partition_column).await,
            )
        });
        outcome.map_err(|error| ConnectorError::io(format!("{}: {error}", self.table)).caused_by(error))
    }

    fn lookup(&self, keys: &[usize], context: LookupContext) -> Result<Box<dyn Lookup>, ConnectorError> {
        let mut source = self.clone();
        // A row that is found needs a column to be counted by.
        if source.columns.is_empty() {
            source.columns.extend(keys.first());
        }
        Ok(Box::new(JdbcLookup::new(
            source,
            self.lookup.clone()?,
            keys,
            context,
        )))
    }

    fn reader(
        &self,
        context: SourceContext,
        restored: Vec<SplitState>,
    ) -> Result<Box<dyn SourceReader>, ConnectorError> {
        let positions = || {
            restored
                .iter()
                .filter_map(|state| ScanPosition::decode(&state.position))
        };
        let first_location = positions().find_map(|position| position.location);
        let losses = positions().map(|position| position.losses).max();
        let restored: BTreeMap<_, _> = restored.iter().map(|state| (&state.split_id, state)).collect();
        let all = self.partitions.iter().enumerate();
        let mut splits = Vec::new();
        for (number, range) in all
            .skip(context.subtask as usize)
            .step_by(context.parallelism.max(1) as usize)
        {
            let id = format!("partition {number}");
            let state = restored.get(&id);
            let position = state.map_or(Some(ScanPosition::default()), |state| {
                ScanPosition::decode(&state.position)
            });
            let unknown = || {
                ConnectorError::conflict(format!(
                    "{}: the position of {id} was written by a newer version",
                    self.table
                ))
            };
            splits.push(ScanSplit {
                position: position.ok_or_else(unknown)?,
                finished: state.is_some_and(|state| state.finished),
                range: range.clone(),
                id,
            });
        }
        let (sender, arrivals) = mpsc::channel(ARRIVALS_MAX);
        let fetcher = JdbcFetcher {
            table: self.table.clone(),
            columns: self.columns.clone(),
            filter: self.filter.clone(),
            batch_rows: self.batch_rows,
            keeps_stored_order: self.needs_order,
            first_location,
            losses: losses.unwrap_or(0),
            arrivals: sender,
            context,
        };
        Ok(Box::new(JdbcReader {
            source: self.clone(),
            splits: splits.clone(),
            arrivals,
            pending: None,
            _fetcher: holdfast_runtime::io_pool::spawn_owned(move || fetcher.run(splits)),
        }))
    }
}

struct JdbcReader {
    source: JdbcSource,
    splits: Vec<ScanSplit>,
    arrivals: mpsc::Receiver<ScanEvent>,
    pending: Option<PendingRows>,
    _fetcher: AbortOnDropHandle<()>,
}

/// Rows that have arrived, of which a poll may want only some.
struct PendingRows {
    split: usize,
    rows: RecordBatch,
    fetched: Box<FetchedRows>,
    emitted: usize,
}

impl JdbcReader {
    fn emit(&mut self, mut pending: PendingRows, max_rows: usize) -> SourcePoll {
        let count = max_rows.max(1).min(pending.rows.num_rows() - pending.emitted);
        let batch = SourceBatch {
            split: pending.split,
            rows: pending.rows.slice(pending.emitted, count),
        };
        pending.emitted += count;
        self.splits[pending.split].position = pending.fetched.position_after(pending.emitted - 1);
        self.pending = (pending.emitted < pending.rows.num_rows()).then_some(pending);
        SourcePoll::Batch(batch)
    }
}

impl SourceReader for JdbcReader {
    fn poll(&mut self, max_rows: usize) -> Result<SourcePoll, ConnectorError> {
        if let Some(pending) = self.pending.take() {
            return Ok(self.emit(pending, max_rows));
        }
        let table = &self.source.table;
        match self.arrivals.try_recv() {
            Ok(ScanEvent::Rows(split, fetched)) => {
                let pending = PendingRows {
                    split,
                    rows: self.source.batch(&fetched.rows)?,
                    fetched,
                    emitted: 0,
                };
                Ok(self.emit(pending, max_rows))
            }
            Ok(ScanEvent::Finished(split)) => {
                self.splits[split].finished = true;
                // A clause may be long, and a scan may have thousands of splits.
                self.splits[split].position.condition = None;
                Ok(SourcePoll::SplitFinished(split))
            }
            Ok(ScanEvent::Failed(error)) => Err(error),
            Err(_) if self.splits.iter().rev().all(|split| split.finished) => Ok(SourcePoll::End),
            Err(TryRecvError::Empty) => Ok(SourcePoll::Pending(FALLBACK_POLL_INTERVAL)),
            Err(TryRecvError::Disconnected) => Err(table.ended()),
        }
    }

    fn splits(&self) -> Vec<String> {
        self.splits_from(0)
    }

    fn splits_from(&self, first: usize) -> Vec<String> {
        self.splits
            .iter()
            .skip(first)
            .map(|split| split.id.clone())
            .collect()
    }

    /// A scan waits only for its server, and catches up by ending.
    fn has_caught_up(&self, _is_waiting: bool) -> bool {
        false
    }

    /// A split that waits for the server or for an earlier split is not idle: its rows would be late.
    fn idle_time(&self, _split: usize) -> Option<Duration> {
        Some(Duration::ZERO)
    }

    fn snapshot(&mut self) -> Result<Vec<SplitState>, ConnectorError> {
        let states = self.splits.iter().map(|split| SplitState {
            split_id: split.id.clone(),
            position: split.position.encode(),
            finished: split.finished,
        });
        Ok(states.collect())
    }
}
