//! An endless source, and slow sinks, functions and lookup tables, all on one simulated clock.

use crate::testing::functions::TestFunctions;
use crate::testing::tables::TextTables;
use arrow::array::{ArrayRef, Int64Array};
use arrow::datatypes::SchemaRef;
use arrow::record_batch::RecordBatch;
use holdfast_common::CheckpointId;
use holdfast_common::clock::{Clock, Random};
use holdfast_dataflow::buffer_limit::BufferLimit;
use holdfast_dataflow::connector::*;
use holdfast_dataflow::descriptor::ConnectorDescriptor;
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::resnapshot::SnapshotSupport;
use holdfast_dataflow::udf::{CallContext, CallReply, FunctionChannel, FunctionRuntime, UdfCall, UdfError};
use holdfast_dataflow::write_budget::{DurableWrite, WriteBudget};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The size of a row in a file.
const WIDE_ROW_BYTES: u64 = 2000;

/// How a sink spends its time. Each one sizes its buffer as the connectors do that it stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SinkModel {
    /// It takes no time, and declares this pace.
    Fast(SinkPace),
    /// `print`: a write blocks the slot thread.
    Pipe,
    /// `jdbc` and Kafka: it flushes in the background, and makes probes.
    Server { commits: bool },
    /// The sink of a `SELECT`: the same without probes.
    Client,
    /// `filesystem`: it syncs or uploads in the background, within a budget.
    Files,
}

/// The clock, and the speed of whatever is slow in a job.
pub(super) struct Simulation {
    pub sink: SinkModel,
    /// What a call, a write or an upload takes beside its rows.
    pub latency_us: u64,
    pub row_us: u64,
    pub now_us: AtomicU64,
    /// When the sinks have written all rows before their last barrier.
    pub durable_us: AtomicU64,
    pub written_rows: AtomicU64,
    pub deleted_rows: AtomicU64,
}

impl Simulation {
    fn time_us(&self, rows: usize) -> u64 {
        self.latency_us + self.row_us * rows as u64
    }
}

impl Clock for Simulation {
    fn now_ms(&self) -> u64 {
        self.now_us() / 1000
    }

    fn now_us(&self) -> u64 {
        self.now_us.load(Relaxed)
    }
}

/// Makes `UUID()` an expression that keeps the CPU busy.
impl Random for Simulation {
    fn next_u64(&self) -> u64 {
        0
    }

    fn next_u128(&self) -> u128 {
        self.now_us.fetch_add(self.row_us, Relaxed).into()
    }
}

/// The connectors and functions of a simulation.
pub(super) struct SlowParts(pub Arc<Simulation>);

struct SlowTable(Arc<Simulation>, TableSpec);

impl ConnectorRegistry for SlowParts {
    fn descriptors(&self) -> Vec<&'static ConnectorDescriptor> {
        Arc::new(TextTables::default()).registry().descriptors()
    }

    fn source(&self, table: &TableSpec) -> Result<Arc<dyn Source>, ConnectorError> {
        Ok(Arc::new(SlowTable(self.0.clone(), table.clone())))
    }

    fn sink(&self, table: &TableSpec) -> Result<Arc<dyn Sink>, ConnectorError> {
        Ok(Arc::new(SlowTable(self.0.clone(), table.clone())))
    }
}

impl Source for SlowTable {
    fn properties(&self) -> SourceProperties {
        SourceProperties {
            is_bounded: false,
            changelog: Changelog::Append,
            snapshots: SnapshotSupport::None,
            idle_timeout: None,
            watermark_interval: None,
            commits_offsets: false,
            leftover: None,
            has_lookup: Ok(true),
        }
    }

    fn reader(
        &self,
        context: SourceContext,
        _: Vec<SplitState>,
    ) -> Result<Box<dyn SourceReader>, ConnectorError> {
        Ok(Box::new(NumberReader {
            schema: self.1.schema.clone(),
            next: i64::from(context.subtask) << 40,
        }))
    }

    fn lookup(&self, _: &[usize], _: LookupContext) -> Result<Box<dyn Lookup>, ConnectorError> {
        Ok(Box::new(SlowLookup {
            simulation: self.0.clone(),
            schema: self.1.schema.clone(),
            request: None,
        }))
    }
}

/// Has as many consecutive numbers as it is asked for.
struct NumberReader {
    schema: SchemaRef,
    next: i64,
}

impl SourceReader for NumberReader {
    fn poll(&mut self, max_rows: usize) -> Result<SourcePoll, ConnectorError> {
        let numbers = self.next..self.next + max_rows as i64;
        self.next = numbers.end;
        let column = Arc::new(Int64Array::from_iter_values(numbers));
        let rows = RecordBatch::try_new(self.schema.clone(), vec![column]).unwrap();
        Ok(SourcePoll::Batch(SourceBatch { split: 0, rows }))
    }

    fn splits(&self) -> Vec<String> {
        vec!["numbers".to_owned()]
    }

    fn snapshot(&mut self) -> Result<Vec<SplitState>, ConnectorError> {
        Ok(Vec::new())
    }
}

/// Finds nothing.
struct SlowLookup {
    simulation: Arc<Simulation>,
    schema: SchemaRef,
    /// Its keys, and the time of its result.
    request: Option<(usize, u64)>,
}

impl Lookup for SlowLookup {
    fn request(&mut self, keys: &[ArrayRef]) -> Result<(), ConnectorError> {
        let keys = keys[0].len();
        self.request = Some((keys, self.simulation.now_us() + self.simulation.time_us(keys)));
        Ok(())
    }

    fn poll_result(&mut self) -> Result<Option<LookupResult>, ConnectorError> {
        let answered = self
            .request
            .take_if(|(_, due_us)| *due_us <= self.simulation.now_us());
        Ok(answered.map(|(keys, _)| LookupResult {
            rows: RecordBatch::new_empty(self.schema.clone()),
            ranges: vec![0..0; keys],
        }))
    }
}

impl FunctionRuntime for SlowParts {
    fn open(&self, call: &UdfCall, context: CallContext) -> Result<Box<dyn FunctionChannel>, UdfError> {
        Ok(Box::new(SlowFunction {
            simulation: self.0.clone(),
            function: TestFunctions::default().open(call, context)?,
            due_us: 0,
        }))
    }
}

struct SlowFunction {
    simulation: Arc<Simulation>,
    function: Box<dyn FunctionChannel>,
    due_us: u64,
}

impl FunctionChannel for SlowFunction {
    fn send(&mut self, request: RecordBatch) -> Result<(), UdfError> {
        self.due_us = self.due_us.max(self.simulation.now_us()) + self.simulation.time_us(request.num_rows());
        self.function.send(request)
    }

    fn poll(&mut self) -> Result<Option<CallReply>, UdfError> {
        match self.due_us <= self.simulation.now_us() {
            true => self.function.poll(),
            false => Ok(None),
        }
    }

    fn poll_close(&mut self) -> Result<bool, UdfError> {
        self.function.poll_close()
    }
}

impl Sink for SlowTable {
    fn properties(&self) -> SinkProperties {
        SinkProperties {
            changelog: match self.1.primary_key.is_empty() {
                true => Changelog::Retract,
                false => Changelog::Upsert,
            },
            own_key: None,
            commits: self.0.sink != SinkModel::Server { commits: false },
            has_commit_deadline: false,
            stages_output: false,
            retracts_output: false,
            rejects_rows: false,
            pace: match self.0.sink {
                SinkModel::Fast(pace) => pace,
                SinkModel::Pipe | SinkModel::Files => SinkPace::Writes,
                SinkModel::Server { .. } | SinkModel::Client => SinkPace::Server,
            },
            shared_directory: None,
            location: None,
        }
    }

    fn writer(&self, _: SinkContext) -> Result<Box<dyn SinkWriter>, ConnectorError> {
        Ok(Box::new(SlowWriter {
            simulation: self.0.clone(),
            limit: None,
            budget: WriteBudget::new(None),
            buffered_rows: 0,
            wants_flush: false,
            flushes: VecDeque::new(),
        }))
    }

    fn commit(&self, _: CheckpointId, _: &[Committable]) -> Result<(), ConnectorError> {
        Ok(())
    }
}

struct SlowWriter {
    simulation: Arc<Simulation>,
    limit: Option<BufferLimit>,
    budget: WriteBudget,
    buffered_rows: usize,
    wants_flush: bool,
    /// The rows and the end of each unfinished one.
    flushes: VecDeque<(usize, u64)>,
}

impl SlowWriter {
    /// Returns when all rows so far are written.
    fn flush(&mut self) -> u64 {
        let busy_us = self.flushes.back().map_or(0, |(_, end_us)| *end_us);
        let mut end_us = busy_us.max(self.simulation.now_us());
        let rows = std::mem::take(&mut self.buffered_rows);
        self.wants_flush = false;
        if rows > 0 {
            end_us += self.simulation.time_us(rows);
            self.flushes.push_back((rows, end_us));
        }
        end_us
    }
}

impl SinkWriter for SlowWriter {
    fn debloat(&mut self, target: Duration) {
        let (first_rows, least_rows) = match self.simulation.sink {
            SinkModel::Client => (32, 32),
            _ => (8, 1),
        };
        self.limit = Some(BufferLimit::new(target, first_rows, least_rows..=1 << 20));
    }

    fn write_early(&mut self, terms: EarlyWrites) {
        self.budget = terms.budget;
    }

    fn poll(&mut self, _: u64) -> Result<Readiness, ConnectorError> {
        let (simulation, limit) = (&self.simulation, self.limit.as_mut().unwrap());
        let took = |rows| Duration::from_micros(simulation.time_us(rows));
        while let Some((rows, _)) = self
            .flushes
            .pop_front_if(|(_, end_us)| *end_us <= simulation.now_us())
        {
            match simulation.sink {
                SinkModel::Server { .. } => limit.on_write(rows, took(rows)),
                SinkModel::Files => self.budget.on_durable(DurableWrite {
                    bytes: rows as u64 * WIDE_ROW_BYTES,
                    rounds: 1,
                    took: took(rows),
                }),
                _ => limit.on_unprobed_write(rows, took(rows)),
            }
            if matches!(simulation.sink, SinkModel::Server { .. }) && limit.wants_probe() {
                limit.on_probe(took(1));
            }
        }
        if simulation.sink == SinkModel::Files {
            if self.buffered_rows as u64 * WIDE_ROW_BYTES >= self.budget.bytes(1) {
                self.flush();
            }
            let unfinished_rows: usize = self.flushes.iter().map(|(rows, _)| rows).sum();
            let [open, unfinished] =
                [self.buffered_rows, unfinished_rows].map(|rows| rows as u64 * WIDE_ROW_BYTES);
            return Ok(self.budget.readiness(open, unfinished, 1));
        }
        let is_full = self.buffered_rows >= limit.get();
        if is_full && !self.flushes.is_empty() {
            return Ok(Readiness::Full);
        }
        if (is_full || self.wants_flush) && self.flushes.is_empty() {
            self.flush();
        }
        Ok(Readiness::Ready(None))
    }

    fn flush_soon(&mut self) {
        self.wants_flush = true;
    }

    fn is_writing(&self) -> bool {
        self.buffered_rows > 0 || !self.flushes.is_empty()
    }

    fn write(&mut self, rows: &RecordBatch) -> Result<(), ConnectorError> {
        self.write_changelog(rows, &[])
    }

    fn write_changelog(&mut self, rows: &RecordBatch, kinds: &[RowKind]) -> Result<(), ConnectorError> {
        let (simulation, rows) = (&self.simulation, rows.num_rows());
        simulation.written_rows.fetch_add(rows as u64, Relaxed);
        let deleted = kinds.iter().filter(|kind| !kind.is_accumulate()).count();
        simulation.deleted_rows.fetch_add(deleted as u64, Relaxed);
        match simulation.sink {
            SinkModel::Fast(_) => {}
            SinkModel::Pipe => {
                simulation.now_us.fetch_add(simulation.time_us(rows), Relaxed);
            }
            _ => self.buffered_rows += rows,
        }
        Ok(())
    }

    fn prepare(&mut self, _: CheckpointId) -> Result<PrepareJob, ConnectorError> {
        let end_us = self.flush();
        self.simulation.durable_us.fetch_max(end_us, Relaxed);
        Ok(Box::new(|| Ok(Vec::new())))
    }
}
