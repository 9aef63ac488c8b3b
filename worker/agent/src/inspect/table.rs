//! The connector `savepoint`: a bounded source with the rows of one operator's state. It also serves `savepoint_metadata`.
//!
//! It decodes state as the worker does, and so is added to the other connectors here. A thread reads ahead for each subtask.

use super::keys::{selected_keys, selects_keys};
use super::operator::StoredOperator;
use super::{InspectError, description_of, metadata, stateful};
use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::{Field, FieldRef, SchemaRef};
use holdfast_common::limits::BATCH_ROWS;
use holdfast_dataflow::catalog::{CatalogRequest, CatalogResponse};
use holdfast_dataflow::compatibility::ColumnType;
use holdfast_dataflow::connector::{
    COLLECT, Cells, Changelog, ConnectorError, ConnectorRegistry, SAVEPOINT_METADATA, Sink, Source,
    SourceBatch, SourceContext, SourcePoll, SourceProperties, SourceReader, SplitState, Wake,
};
use holdfast_dataflow::descriptor::{ConnectorDescriptor, LocationOption, TableDirection, require_connector};
use holdfast_dataflow::graph::{SCAN_PARALLELISM, TableSpec};
use holdfast_dataflow::resnapshot::SnapshotSupport;
use holdfast_dataflow::scan_filter::ColumnCondition;
use holdfast_dataflow::state_query::{
    COLUMNS_OPTION, JOB_OPTION, KEY_COLUMNS_OPTION, PATH_OPTION as PATH, SAVEPOINT_CONNECTOR as CONNECTOR,
    UID_OPTION as UID,
};
use holdfast_dataflow::watermark_alignment::ALIGNMENT_OPTIONS;
use holdfast_storage::StoreSettings;
use holdfast_storage::savepoint::{Savepoint, SavepointError, normalize_url};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};
use std::time::Duration;

/// Flink's option. A savepoint is the same for every backend.
const BACKEND: &str = "state.backend.type";
/// The splits that subtasks share. Each has every such split of the operator.
const SHARES: usize = 128;
const BATCHES_AHEAD: usize = 4;
/// The thread wakes the task, so this is only a fallback.
const POLL_EVERY: Duration = Duration::from_millis(100);

/// Some connectors, and `savepoint`.
#[must_use]
pub fn with_savepoints(
    others: Arc<dyn ConnectorRegistry>,
    stores: StoreSettings,
) -> Arc<dyn ConnectorRegistry> {
    Arc::new(SavepointRegistry { others, stores })
}

struct SavepointRegistry {
    others: Arc<dyn ConnectorRegistry>,
    stores: StoreSettings,
}

const fn descriptor(identifier: &'static str) -> ConnectorDescriptor {
    ConnectorDescriptor {
        is_source: true,
        location_options: &[LocationOption::Path(PATH), LocationOption::Name(UID)],
        ..ConnectorDescriptor::new(identifier)
    }
}

static SAVEPOINT: ConnectorDescriptor = descriptor(CONNECTOR);
static METADATA: ConnectorDescriptor = descriptor(SAVEPOINT_METADATA);

impl ConnectorRegistry for SavepointRegistry {
    fn descriptors(&self) -> Vec<&'static ConnectorDescriptor> {
        [self.others.descriptors(), vec![&SAVEPOINT, &METADATA]].concat()
    }

    fn source(&self, table: &TableSpec) -> Result<Arc<dyn Source>, ConnectorError> {
        // The other connectors would leave this one out of their error's list.
        require_connector(self, table, TableDirection::Source)?;
        match table.connector.as_str() {
            CONNECTOR | SAVEPOINT_METADATA => Ok(Arc::new(SavepointTable::new(table, &self.stores)?)),
            _ => self.others.source(table),
        }
    }

    fn ineffective_options(
        &self,
        table: &TableSpec,
    ) -> Vec<holdfast_dataflow::ineffective_options::IneffectiveOption> {
        self.others.ineffective_options(table)
    }

    fn sink(&self, table: &TableSpec) -> Result<Arc<dyn Sink>, ConnectorError> {
        if table.connector != COLLECT {
            require_connector(self, table, TableDirection::Sink)?;
        }
        self.others.sink(table)
    }

    fn catalog(&self, request: &CatalogRequest) -> Result<CatalogResponse, ConnectorError> {
        self.others.catalog(request)
    }

    fn cells(&self, rows: &RecordBatch) -> Result<Vec<Cells>, ConnectorError> {
        self.others.cells(rows)
    }
}

fn invalid(table: &TableSpec, reason: &str) -> ConnectorError {
    ConnectorError::definition(format!("table '{}': {reason}", table.name))
}

#[derive(Clone)]
struct SavepointTable {
    name: String,
    url: String,
    /// `None` for the metadata.
    uid: Option<String>,
    schema: SchemaRef,
    stores: StoreSettings,
    /// `None` if a script has declared the table.
    queried: Option<QueriedColumns>,
}

/// What the planner says about a table of a state query.
#[derive(Clone)]
struct QueriedColumns {
    /// Of each column among the stored ones.
    positions: Vec<usize>,
    /// The columns that are the operator's key.
    key_columns: Vec<usize>,
    /// The only keys whose rows the query keeps.
    keys: Option<Arc<BTreeSet<Vec<u8>>>>,
}

impl QueriedColumns {
    fn of(table: &TableSpec) -> Result<Self, ConnectorError> {
        let numbers = |key: &str| {
            let list = table.options.get(key).map(String::as_str).unwrap_or_default();
            let numbers: Result<Vec<usize>, _> = list.split_terminator(',').map(str::parse).collect();
            numbers.map_err(|_| {
                invalid(
                    table,
                    &format!("invalid '{key}' '{list}'; only the planner sets it"),
                )
            })
        };
        let key_columns = numbers(KEY_COLUMNS_OPTION)?;
        let filter = table.scan_filter.as_ref();
        let keys = filter.and_then(|filter| selected_keys(filter, &table.schema, &key_columns));
        Ok(Self {
            positions: numbers(COLUMNS_OPTION)?,
            key_columns,
            keys: keys.map(Arc::new),
        })
    }
}

/// The rows of an opened table.
struct TableContent {
    fields: Vec<Field>,
    split_count: usize,
    read: Box<dyn Fn(usize) -> Result<Batches, InspectError>>,
}

type Batches = Vec<Vec<ArrayRef>>;

/// From the thread: rows of a share by its index among the subtask's, or the end of that share.
type ReaderMessage = Result<(usize, Option<RecordBatch>), InspectError>;

impl SavepointTable {
    fn new(table: &TableSpec, stores: &StoreSettings) -> Result<Self, ConnectorError> {
        let is_queried = table.options.contains_key(JOB_OPTION);
        let is_known = |key: &&String| {
            [PATH, UID, BACKEND, SCAN_PARALLELISM].contains(&key.as_str())
                || is_queried && [JOB_OPTION, COLUMNS_OPTION, KEY_COLUMNS_OPTION].contains(&key.as_str())
                || ALIGNMENT_OPTIONS.keys().any(|known| known == key.as_str())
        };
        if let Some(key) = table.options.keys().find(|key| !is_known(key)) {
            return Err(invalid(
                table,
                &format!("unknown option '{key}'; connector 'savepoint' has '{PATH}' and '{UID}'"),
            ));
        }
        if !table.metadata.is_empty() {
            return Err(invalid(table, "connector 'savepoint' has no METADATA columns"));
        }
        let required = |key: &str| {
            let missing = format!(
                "option '{key}' is missing; `holdfast state inspect PATH` prints the table of each operator"
            );
            table.options.get(key).ok_or_else(|| invalid(table, &missing))
        };
        Ok(Self {
            name: table.name.clone(),
            url: match is_queried && !table.options.contains_key(PATH) {
                // A state query gets its checkpoint when it has been planned.
                true => String::new(),
                false => {
                    normalize_url(required(PATH)?).map_err(|error| invalid(table, &error.to_string()))?
                }
            },
            uid: (table.connector == CONNECTOR)
                .then(|| required(UID).cloned())
                .transpose()?,
            schema: table.schema.clone(),
            stores: stores.clone(),
            queried: is_queried.then(|| QueriedColumns::of(table)).transpose()?,
        })
    }

    async fn open(&self) -> Result<TableContent, InspectError> {
        let savepoint = Savepoint::open(&self.url, &self.stores).await?;
        let Some(uid) = &self.uid else {
            let batch = metadata(&savepoint).await?;
            return Ok(TableContent {
                fields: batch
                    .schema()
                    .fields()
                    .iter()
                    .map(|field| Field::clone(field))
                    .collect(),
                split_count: 1,
                read: Box::new(move |_| Ok(vec![batch.columns().to_vec()])),
            });
        };
        let description = description_of(&savepoint)?;
        let Some(operator) = stateful(&description).find(|operator| operator.uid == *uid) else {
            let uids: Vec<&str> = stateful(&description)
                .map(|operator| operator.uid.as_str())
                .collect();
            let (url, uids) = (&self.url, uids.join(", "));
            return Err(InspectError::Unreadable(format!(
                "'{url}' has no state of operator '{uid}'; it has {uids}"
            )));
        };
        let stored = StoredOperator::open(&savepoint, operator).await?;
        let keys = self.queried.as_ref().and_then(|queried| queried.keys.clone());
        Ok(TableContent {
            fields: stored.fields.clone(),
            split_count: stored.split_count(),
            read: Box::new(move |split| Ok(stored.read(split, keys.as_deref())?.batches)),
        })
    }

    /// For each column of the table, its index among the stored ones.
    fn projection(&self, stored: &[Field]) -> Result<Vec<usize>, InspectError> {
        let declared = |field: &Field| {
            format!(
                "`{}` {}",
                field.name(),
                holdfast_sql::type_name(field.data_type())
            )
        };
        let index_of = |(column, wanted): (usize, &FieldRef)| {
            let has_type = |position: &usize| {
                let ty = stored
                    .get(*position)
                    .map(|field| ColumnType::of(field.data_type()));
                ty == Some(ColumnType::of(wanted.data_type()))
            };
            let position = match &self.queried {
                Some(queried) => queried.positions.get(column).copied().filter(has_type),
                None => stored
                    .iter()
                    .position(|field| declared(field) == declared(wanted)),
            };
            position.ok_or_else(|| {
                let all: Vec<String> = stored.iter().map(declared).collect();
                let (wanted, all) = (declared(wanted), all.join(", "));
                InspectError::Unreadable(format!(
                    "the operator's state has no column {wanted}; it has {all}"
                ))
            })
        };
        self.schema.fields().iter().enumerate().map(index_of).collect()
    }

    fn batch(&self, projection: &[usize], columns: &[ArrayRef]) -> Result<RecordBatch, InspectError> {
        let picked = projection.iter().zip(self.schema.fields());
        let picked = picked.map(|(index, field)| arrow::compute::cast(&columns[*index], field.data_type()));
        let batch = picked
            .collect::<Result<_, _>>()
            .and_then(|columns| RecordBatch::try_new(self.schema.clone(), columns));
        batch.map_err(|error| InspectError::Unreadable(error.to_string()))
    }

    /// Sends the rows of some shares after those that were read before. It ends when the reader is gone.
    fn send(
        &self,
        shares: &[AssignedSplit],
        sender: &SyncSender<ReaderMessage>,
        wake: &Wake,
    ) -> Result<(), InspectError> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build();
        let runtime =
            runtime.map_err(|error| InspectError::Unavailable(format!("cannot start a thread: {error}")))?;
        let stored = runtime.block_on(self.open())?;
        let projection = self.projection(&stored.fields)?;
        let deliver = |index, batch| sender.send(Ok((index, batch))).inspect(|()| wake.wake()).is_ok();
        for (index, share) in shares.iter().enumerate().filter(|(_, share)| !share.is_finished) {
            let mut skipped = share.rows;
            for split in (share.number..stored.split_count).step_by(SHARES) {
                for columns in (stored.read)(split)? {
                    let rows = columns.first().map_or(0, |column| column.len());
                    let first = usize::try_from(skipped).map_or(rows, |skipped| skipped.min(rows));
                    skipped -= first as u64;
                    for start in (first..rows).step_by(BATCH_ROWS) {
                        let slice = |column: &ArrayRef| column.slice(start, BATCH_ROWS.min(rows - start));
                        let batch =
                            self.batch(&projection, &columns.iter().map(slice).collect::<Vec<_>>())?;
                        if !deliver(index, Some(batch)) {
                            return Ok(());
                        }
                    }
                }
            }
            if !deliver(index, None) {
                break;
            }
        }
        Ok(())
    }
}

impl Source for SavepointTable {
    fn properties(&self) -> SourceProperties {
        SourceProperties {
            is_bounded: true,
            changelog: Changelog::Append,
            snapshots: SnapshotSupport::None,
            idle_timeout: None,
            watermark_interval: None,
            commits_offsets: false,
            leftover: None,
            has_lookup: Ok(false),
        }
    }

    fn can_filter(&self, condition: &ColumnCondition) -> bool {
        // A position counts the rows of the selected keys. No update changes those of a state query.
        let queried = self.queried.as_ref();
        queried.is_some_and(|queried| selects_keys(condition, &queried.key_columns))
    }

    fn reader(
        &self,
        context: SourceContext,
        restored: Vec<SplitState>,
    ) -> Result<Box<dyn SourceReader>, ConnectorError> {
        let restored: BTreeMap<&str, &SplitState> = restored
            .iter()
            .map(|split| (split.split_id.as_str(), split))
            .collect();
        let share = |number: usize| {
            let split = restored.get(number.to_string().as_str());
            let position = split.and_then(|split| split.position.first_chunk());
            AssignedSplit {
                number,
                rows: position.map_or(0, |bytes| u64::from_le_bytes(*bytes)),
                is_finished: split.is_some_and(|split| split.finished),
            }
        };
        let shares: Vec<AssignedSplit> = (context.subtask as usize..SHARES)
            .step_by(context.parallelism as usize)
            .map(share)
            .collect();
        let (sender, receiver) = sync_channel(BATCHES_AHEAD);
        let (table, unread) = (self.clone(), shares.clone());
        let read = move || {
            if let Err(error) = table.send(&unread, &sender, &context.wake) {
                let _ = sender.send(Err(error));
                context.wake.wake();
            }
        };
        let spawned = std::thread::Builder::new()
            .name("savepoint-reader".to_owned())
            .spawn(read);
        spawned.map_err(|error| {
            ConnectorError::io(format!("cannot start a thread to read '{}': {error}", self.url))
                .caused_by(error)
        })?;
        Ok(Box::new(SavepointReader {
            table: self.name.clone(),
            shares,
            receiver,
            rest: None,
        }))
    }
}

#[derive(Clone)]
struct AssignedSplit {
    number: usize,
    /// How many of its rows were emitted.
    rows: u64,
    is_finished: bool,
}

struct SavepointReader {
    table: String,
    shares: Vec<AssignedSplit>,
    receiver: Receiver<ReaderMessage>,
    /// Of a batch that had more rows than were asked for.
    rest: Option<(usize, Option<RecordBatch>)>,
}

impl SourceReader for SavepointReader {
    fn poll(&mut self, max_rows: usize) -> Result<SourcePoll, ConnectorError> {
        if self.shares.iter().all(|share| share.is_finished) {
            return Ok(SourcePoll::End);
        }
        let message = match self
            .rest
            .take()
            .map_or_else(|| self.receiver.try_recv(), |rest| Ok(Ok(rest)))
        {
            Ok(message) => message,
            Err(TryRecvError::Empty) => return Ok(SourcePoll::Pending(POLL_EVERY)),
            Err(TryRecvError::Disconnected) => Err(InspectError::Unavailable(
                "the reader thread has stopped".to_owned(),
            )),
        };
        let (split, batch) = message.map_err(|error| {
            let text = format!("table '{}': {error}", self.table);
            match error {
                InspectError::Unavailable(_) | InspectError::Savepoint(SavepointError::Unavailable(_)) => {
                    ConnectorError::io(text)
                }
                _ => ConnectorError::data(text),
            }
        })?;
        let Some(batch) = batch else {
            self.shares[split].is_finished = true;
            return Ok(SourcePoll::SplitFinished(split));
        };
        let count = batch.num_rows().min(max_rows.max(1));
        self.rest =
            (count < batch.num_rows()).then(|| (split, Some(batch.slice(count, batch.num_rows() - count))));
        self.shares[split].rows += count as u64;
        let rows = batch.slice(0, count);
        Ok(SourcePoll::Batch(SourceBatch { split, rows }))
    }

    fn splits(&self) -> Vec<String> {
        self.shares.iter().map(|share| share.number.to_string()).collect()
    }

    fn snapshot(&mut self) -> Result<Vec<SplitState>, ConnectorError> {
        let state = |share: &AssignedSplit| SplitState {
            split_id: share.number.to_string(),
            position: share.rows.to_le_bytes().to_vec(),
            finished: share.is_finished,
        };
        Ok(self.shares.iter().map(state).collect())
    }
}
