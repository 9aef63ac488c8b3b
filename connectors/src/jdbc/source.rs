//! The source: divides a table into splits, and turns what the fetcher brings into batches on the slot's thread.

use super::decode;
use super::fetcher::{Arrival, Fetcher, Position, Split};
use super::lookup::{JdbcLookup, LookupOptions};
use super::table::{self, JdbcTable, KEYS};
use arrow::array::new_null_array;
use arrow::record_batch::{RecordBatch, RecordBatchOptions};
use holdfast_common::limits::BATCH_ROWS;
use holdfast_dataflow::connector::{
    ConnectorError, Lookup, LookupContext, Source, SourceBatch, SourceContext, SourcePoll, SourceReader,
    SplitState,
};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::options::Options;
use holdfast_jdbc::{Range, Rows};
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
const LOOK_AGAIN: Duration = Duration::from_millis(200);

#[derive(Clone)]
pub(crate) struct JdbcSource {
    pub(super) table: Arc<JdbcTable>,
    /// The places of the columns that are read, ascending.
    pub(super) columns: Vec<usize>,
    partitions: Arc<[Option<Range>]>,
    piece_rows: usize,
    /// They matter only to a lookup join.
    lookup: Result<LookupOptions, ConnectorError>,
}

impl JdbcSource {
    pub(crate) fn new(spec: &TableSpec) -> Result<Self, ConnectorError> {
        let options = Options::new(spec, KEYS)?;
        // Flink needs it to make PostgreSQL's driver stream. Here a scan always streams.
        options.flag("scan.auto-commit")?;
        Ok(Self {
            table: Arc::new(JdbcTable::new(spec, &options)?),
            columns: (0..spec.schema.fields().len())
                .filter(|place| !spec.unread.contains(place))
                .collect(),
            partitions: partitions(&options)?.into(),
            piece_rows: table::rows(&options, "scan.fetch-size", 0)?
                .map_or(BATCH_ROWS, |rows| rows.min(BATCH_ROWS)),
            lookup: LookupOptions::new(&options),
        })
    }

    /// Rows of the columns that are read, as the table's.
    pub(super) fn batch(&self, rows: &Rows) -> Result<RecordBatch, ConnectorError> {
        self.decode(rows)
            .map_err(|reason| ConnectorError::Data(format!("{}: {reason}", self.table)))
    }

    fn decode(&self, rows: &Rows) -> Result<RecordBatch, String> {
        let mut arrays = Vec::new();
        for (place, field) in self.table.schema.fields().iter().enumerate() {
            let Ok(fetched) = self.columns.binary_search(&place) else {
                arrays.push(new_null_array(field.data_type(), rows.count()));
                continue;
            };
            let values: Vec<_> = (0..rows.count()).map(|row| rows.value(row, fetched)).collect();
            if !field.is_nullable() && values.contains(&None) {
                return Err(format!(
                    "column '{}' holds a NULL, but is declared NOT NULL or PRIMARY KEY",
                    field.name()
                ));
            }
            let array = decode::column(&values, field.data_type(), self.table.remote.database.dialect);
            arrays.push(array.map_err(|reason| format!("column '{}': {reason}", field.name()))?);
        }
        let options = RecordBatchOptions::new().with_row_count(Some(rows.count()));
        RecordBatch::try_new_with_options(self.table.schema.clone(), arrays, &options)
            .map_err(|e| e.to_string())
    }
}

fn partitions(options: &Options<'_>) -> Result<Vec<Option<Range>>, ConnectorError> {
    let keys = ["column", "num", "lower-bound", "upper-bound"].map(|name| format!("scan.partition.{name}"));
    if keys.iter().all(|key| options.text(key).is_none()) {
        return Ok(vec![None]);
    }
    let required = |key| options.required(key, "the four options scan.partition.* go together");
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

/// Each range ends where the next begins, so that no fraction lies between two.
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
    fn bounded(&self) -> bool {
        true
    }

    fn has_lookup(&self) -> Result<bool, ConnectorError> {
        self.lookup.clone().map(|_| true)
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
        let restored: BTreeMap<_, _> = restored.iter().map(|state| (&state.split_id, state)).collect();
        let all = self.partitions.iter().enumerate();
        let mut splits = Vec::new();
        for (number, range) in all
            .skip(context.subtask as usize)
            .step_by(context.parallelism.max(1) as usize)
        {
            let id = format!("partition {number}");
            let state = restored.get(&id);
            let position = state.map_or(Some(Position::default()), |state| {
                Position::decode(&state.position)
            });
            let unknown = || {
                ConnectorError::Conflict(format!(
                    "{}: the position of {id} is of a newer version",
                    self.table
                ))
            };
            splits.push(Split {
                position: position.ok_or_else(unknown)?,
                finished: state.is_some_and(|state| state.finished),
                range: range.clone(),
                id,
            });
        }
        let (sender, arrivals) = mpsc::channel(ARRIVALS_MAX);
        let fetcher = Fetcher {
            table: self.table.clone(),
            columns: self.columns.clone(),
            piece_rows: self.piece_rows,
            arrivals: sender,
            context,
        };
        Ok(Box::new(JdbcReader {
            source: self.clone(),
            splits: splits.clone(),
            arrivals,
            piece: None,
            _fetcher: holdfast_runtime::io_pool::spawn_owned(move || fetcher.run(splits)),
        }))
    }
}

struct JdbcReader {
    source: JdbcSource,
    splits: Vec<Split>,
    arrivals: mpsc::Receiver<Arrival>,
    piece: Option<Piece>,
    _fetcher: AbortOnDropHandle<()>,
}

/// Rows that have arrived, of which a poll may want only some.
struct Piece {
    split: usize,
    rows: RecordBatch,
    /// The split's position behind each row.
    positions: Vec<Position>,
    emitted: usize,
}

impl JdbcReader {
    fn emit(&mut self, mut piece: Piece, max_rows: usize) -> SourcePoll {
        let count = max_rows.max(1).min(piece.rows.num_rows() - piece.emitted);
        let batch = SourceBatch {
            split: piece.split,
            rows: piece.rows.slice(piece.emitted, count),
        };
        piece.emitted += count;
        self.splits[piece.split].position = piece.positions[piece.emitted - 1];
        self.piece = (piece.emitted < piece.rows.num_rows()).then_some(piece);
        SourcePoll::Batch(batch)
    }
}

impl SourceReader for JdbcReader {
    fn poll(&mut self, max_rows: usize) -> Result<SourcePoll, ConnectorError> {
        if let Some(piece) = self.piece.take() {
            return Ok(self.emit(piece, max_rows));
        }
        let table = &self.source.table;
        match self.arrivals.try_recv() {
            Ok(Arrival::Rows(split, rows, positions)) => {
                let piece = Piece {
                    split,
                    rows: self.source.batch(&rows)?,
                    positions,
                    emitted: 0,
                };
                Ok(self.emit(piece, max_rows))
            }
            Ok(Arrival::Finished(split)) => {
                self.splits[split].finished = true;
                Ok(SourcePoll::SplitFinished(split))
            }
            Ok(Arrival::Failed(error)) => Err(table.failed(&error)),
            Err(_) if self.splits.iter().rev().all(|split| split.finished) => Ok(SourcePoll::End),
            Err(TryRecvError::Empty) => Ok(SourcePoll::Pending(LOOK_AGAIN)),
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

    /// A split that waits for the server or for its turn is not idle: its rows would come late.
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
