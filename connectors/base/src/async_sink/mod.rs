//! The at-least-once sink for a server, like Flink's `AsyncSinkBase`. A connector implements [`AsyncTable`] and [`Flusher`].
//!
//! The `writer` buffers rows on the slot thread. A task on the IO pool takes the buffers from a `queue` and writes them in order.
//! A checkpoint waits until the server has acknowledged all rows before its barrier, so there is nothing to commit afterwards.

pub mod pipeline;
mod queue;
mod sizing;
#[cfg(test)]
mod tests;
mod writer;

pub use queue::{FlushQueue, Flusher, SinkRetries, WriteObstacle, WriteReport, reject, resume};

use arrow::record_batch::RecordBatch;
use holdfast_common::CheckpointId;
use holdfast_dataflow::cascade::SinkCascade;
use holdfast_dataflow::connector::{
    Changelog, CheckResult, Committable, ConnectorError, RowKind, Sink, SinkContext, SinkPace,
    SinkProperties, SinkWriter,
};
use holdfast_dataflow::resnapshot::{TruncateContext, WrittenRows};
use holdfast_dataflow::table_check::CHECK_REQUEST_TIMEOUT;
use holdfast_runtime::io_pool;
use std::sync::Arc;
use std::time::Duration;

/// When a buffer is flushed, apart from checkpoints.
#[derive(Debug, Clone, Copy)]
pub struct FlushPolicy {
    /// So many rows start a flush.
    pub rows: usize,
    /// A row waits at most this long for more rows.
    pub interval: Option<Duration>,
    /// While the server is busy, the buffer grows to so many rows, or to fewer with buffer debloating. Then the sink is
    /// backpressured.
    pub rows_max: usize,
    /// The same limit in bytes.
    pub bytes_max: usize,
    /// With so many unfinished flushes the server counts as busy. They are still written one at a time.
    pub flushes_max: usize,
}

/// How much a buffer holds.
#[derive(Debug, Clone, Copy)]
pub struct BufferFill {
    /// Rows, or the items that they have become.
    pub rows: usize,
    /// About their memory.
    pub bytes: usize,
}

/// A validated table on a server. Its `Display` names it in messages.
pub trait AsyncTable: std::fmt::Display + Send + Sync + 'static {
    /// The encoded rows of one flush.
    type Buffer: Send;
    /// The message for a task that has ended without an error, as after a panic.
    const TASK_ENDED: &str;

    /// See [`SinkProperties::changelog`].
    fn changelog(&self) -> Changelog;

    /// See [`SinkProperties::own_key`].
    fn own_key(&self) -> Option<Vec<usize>>;

    /// Whether its task runs only while the lease [is confirmed](holdfast_dataflow::write_lease::WriteLease::is_confirmed).
    /// That suits a table whose writes overwrite keys and hold no locks.
    fn needs_confirmed_lease(&self) -> bool;

    /// When its buffers are flushed.
    fn flush_policy(&self) -> FlushPolicy;

    fn buffer(&self) -> Self::Buffer;

    /// How much a buffer holds.
    fn fill(buffer: &Self::Buffer) -> BufferFill;

    /// Whether the buffer holds rows back that later ones may replace. They are not part of its [`Self::fill`].
    fn holds_rows(_buffer: &Self::Buffer) -> bool {
        false
    }

    /// Ends the wait of `all` held rows, or else of those that were already held at the last call.
    fn release(&self, _buffer: &mut Self::Buffer, _all: bool) {}

    /// The rows of a flush. Held rows stay.
    fn take(&self, buffer: &mut Self::Buffer) -> Self::Buffer {
        std::mem::replace(buffer, self.buffer())
    }

    /// Appends rows, on the slot thread. Without `kinds`, all are insertions. The writer was given `ordinal` rows before them.
    fn encode(
        &self,
        buffer: &mut Self::Buffer,
        rows: &RecordBatch,
        kinds: &[RowKind],
        ordinal: u64,
        context: &SinkContext,
    ) -> Result<(), ConnectorError>;

    /// See [`Sink::check`]. It runs on the IO pool, with a timeout.
    fn check(&self) -> impl Future<Output = CheckResult>;

    /// See [`Sink::is_known_empty`].
    fn is_known_empty(&self) -> bool {
        false
    }

    /// See [`Sink::truncate`].
    fn truncate(&self, _written: &WrittenRows, _context: &TruncateContext) -> Result<(), ConnectorError> {
        Err(ConnectorError::definition(format!("{self} cannot be truncated")))
    }

    /// See [`Sink::cascade`].
    fn cascade(
        &self,
        _request: &SinkCascade,
        _context: &TruncateContext,
    ) -> Result<Vec<u64>, ConnectorError> {
        Err(ConnectorError::definition(format!(
            "{self} cannot apply a cascade"
        )))
    }

    /// The task of one subtask: makes a [`Flusher`] and passes it to [`FlushQueue::serve`]. An error fails the attempt.
    fn run(
        &self,
        context: &SinkContext,
        queue: &mut FlushQueue<Self::Buffer>,
    ) -> impl Future<Output = Result<(), ConnectorError>>;
}

pub fn sink(table: impl AsyncTable) -> Arc<dyn Sink> {
    Arc::new(AsyncSink(Arc::new(table)))
}

struct AsyncSink<T>(Arc<T>);

impl<T: AsyncTable> Sink for AsyncSink<T> {
    fn properties(&self) -> SinkProperties {
        SinkProperties {
            changelog: self.0.changelog(),
            own_key: self.0.own_key(),
            commits: false,
            has_commit_deadline: false,
            stages_output: false,
            retracts_output: false,
            rejects_rows: true,
            pace: SinkPace::Server,
            shared_directory: None,
            location: None,
        }
    }

    fn check(&self) -> CheckResult {
        let table = Arc::clone(&self.0);
        let outcome = io_pool::block_on(
            2 * CHECK_REQUEST_TIMEOUT,
            move || async move { table.check().await },
        );
        outcome.map_err(|error| ConnectorError::io(format!("{}: {error}", self.0)).caused_by(error))?
    }

    fn writer(&self, context: SinkContext) -> Result<Box<dyn SinkWriter>, ConnectorError> {
        Ok(Box::new(writer::AsyncWriter::start(self.0.clone(), context)))
    }

    fn is_known_empty(&self) -> bool {
        self.0.is_known_empty()
    }

    fn truncate(&self, written: &WrittenRows, context: &TruncateContext) -> Result<(), ConnectorError> {
        self.0.truncate(written, context)
    }

    fn cascade(&self, request: &SinkCascade, context: &TruncateContext) -> Result<Vec<u64>, ConnectorError> {
        self.0.cascade(request, context)
    }

    fn commit(&self, _: CheckpointId, _: &[Committable]) -> Result<(), ConnectorError> {
        Ok(())
    }
}
