//! The table as an asynchronous sink: rows become commands, which are flushed at once.

use super::client::RedisClient;
use super::flusher::RedisFlusher;
use super::layout::RedisWrite;
use super::options::RedisTable;
use arrow::record_batch::RecordBatch;
use holdfast_base::async_sink::{AsyncTable, BufferFill, FlushPolicy, FlushQueue};
use holdfast_dataflow::connector::{Changelog, CheckResult, ConnectorError, RowKind, SinkContext};
use holdfast_dataflow::loss::Loss;
use std::collections::VecDeque;

/// Two, so that the next pipeline is ready when the server answers.
const FLUSHES_MAX: usize = 2;
/// For those flushes and the buffer together.
const PENDING_BYTES_MAX: usize = 1 << 20;
const NOT_RETRACTED: &str =
    "batches with retractions that were skipped because their Redis command cannot be undone";
pub(super) const NEEDS_UPSERTS: &str =
    "its Redis command cannot be undone, so write an updating result with SET, HSET, SADD or ZADD";
const EXTRA_COLUMNS: &str = "rows with more columns than their Redis command writes";

#[derive(Default)]
pub(super) struct RedisBuffer {
    pub writes: Vec<RedisWrite>,
    bytes: usize,
}

impl AsyncTable for RedisTable {
    type Buffer = RedisBuffer;
    const TASK_ENDED: &str = "the task that writes to Redis has ended";

    fn changelog(&self) -> Changelog {
        self.layout.changelog()
    }

    fn own_key(&self) -> Option<Vec<usize>> {
        Some(self.layout.key())
    }

    fn needs_confirmed_lease(&self) -> bool {
        self.layout.changelog() == Changelog::Upsert
    }

    fn flush_policy(&self) -> FlushPolicy {
        FlushPolicy {
            rows: 1,
            interval: None,
            rows_max: usize::MAX,
            bytes_max: PENDING_BYTES_MAX / (FLUSHES_MAX + 1),
            flushes_max: FLUSHES_MAX,
        }
    }

    fn buffer(&self) -> RedisBuffer {
        RedisBuffer::default()
    }

    fn fill(buffer: &RedisBuffer) -> BufferFill {
        BufferFill {
            rows: buffer.writes.len(),
            bytes: buffer.bytes,
        }
    }

    fn encode(
        &self,
        buffer: &mut RedisBuffer,
        rows: &RecordBatch,
        kinds: &[RowKind],
        ordinal: u64,
        context: &SinkContext,
    ) -> Result<(), ConnectorError> {
        let writes = self.layout.writes(rows, kinds, ordinal)?;
        if writes.len() < rows.num_rows() {
            let message = format!(
                "{self}: a row was updated or deleted, but {NEEDS_UPSERTS}. If the job goes on, it skips this and all later \
                 retractions"
            );
            let loss = Loss::new(NOT_RETRACTED, &self.to_string(), message);
            context.warnings.block_unless_accepted(&loss)?;
        }
        if self.layout.columns < rows.num_columns() {
            let advice = || format!("{self}: remove the last columns, or set 'value.data.structure' = 'row'");
            context
                .warnings
                .report(EXTRA_COLUMNS, rows.num_rows() as u64, advice);
        }
        buffer.bytes += writes.iter().map(RedisWrite::bytes).sum::<usize>();
        buffer.writes.extend(writes);
        Ok(())
    }

    async fn check(&self) -> CheckResult {
        Ok(self.endpoint.check().await)
    }

    async fn run(
        &self,
        context: &SinkContext,
        queue: &mut FlushQueue<RedisBuffer>,
    ) -> Result<(), ConnectorError> {
        let flusher = RedisFlusher {
            table: self,
            context,
            client: RedisClient::new(&self.endpoint, &self.layout, context),
            pending: VecDeque::new(),
        };
        queue.serve(flusher).await
    }
}
