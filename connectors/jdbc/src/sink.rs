//! The table as an asynchronous sink: its options, and rows as the texts that the database parses.

use super::encode::ColumnEncoder;
use super::flusher;
use super::key_hash;
use super::table::{self, JdbcTable};
use arrow::record_batch::RecordBatch;
use holdfast_base::async_sink::{AsyncTable, BufferFill, FlushPolicy, FlushQueue};
use holdfast_base::lease::{confirmation, until_suspended};
use holdfast_common::limits::BATCH_ROWS;
use holdfast_dataflow::cascade::SinkCascade;
use holdfast_dataflow::connector::{Changelog, CheckResult, ConnectorError, RowKind, SinkContext};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::resnapshot::{TruncateContext, WrittenRows};
use holdfast_runtime::io_pool;
use holdfast_sql_client::{ChangeBuffer, ExpectedRows, JdbcErrorKind, TableSharing};
use std::time::Duration;

/// A buffer of this size is flushed whatever the options say.
const BUFFER_BYTES_MAX: usize = 8 << 20;
/// While the server is busy, a flush grows to so many rows. That spreads the fixed cost of a transaction, but the checkpoint
/// after a sudden slowdown waits for two such flushes.
const BUFFER_ROWS_MAX: usize = BATCH_ROWS;
/// A `DELETE` of all rows takes as long as the table is large.
const TRUNCATE_TIMEOUT: Duration = Duration::from_secs(3600);
const CONSTANT_KEY: &str = "another writer's keys may differ from the job's only in a constant or metadata, which is not \
    compared, so set 'sink.truncate.enabled' = 'false' with `holdfast update` before you delete any rows";

/// A submission waits so long to learn whether the table has a row.
const EMPTINESS_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct JdbcSink {
    table: JdbcTable,
    flush: FlushPolicy,
    retries_max: u32,
    /// The option `sink.truncate.enabled`, which declares whether the table has no other writer.
    is_exclusive: Option<bool>,
}

impl JdbcSink {
    pub(crate) fn new(spec: &TableSpec) -> Result<Self, ConnectorError> {
        let options = table::options(spec)?;
        let interval = options
            .value("sink.buffer-flush.interval")?
            .unwrap_or(Duration::from_secs(1));
        let table = JdbcTable::new(spec, &options)?;
        let rows = table::rows(&options, "sink.buffer-flush.max-rows", 100)?.unwrap_or(usize::MAX);
        Ok(Self {
            table,
            flush: FlushPolicy {
                rows,
                interval: (!interval.is_zero()).then_some(interval),
                rows_max: rows.max(BUFFER_ROWS_MAX),
                bytes_max: BUFFER_BYTES_MAX,
                flushes_max: 1,
            },
            retries_max: options.value("sink.max-retries")?.unwrap_or(3),
            is_exclusive: options.value("sink.truncate.enabled")?,
        })
    }
}

impl std::fmt::Display for JdbcSink {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.table.fmt(f)
    }
}

impl AsyncTable for JdbcSink {
    type Buffer = ChangeBuffer;
    const TASK_ENDED: &str = table::TASK_ENDED;

    fn changelog(&self) -> Changelog {
        match self.table.remote.key.is_empty() {
            true => Changelog::Append,
            false => Changelog::Upsert,
        }
    }

    fn own_key(&self) -> Option<Vec<usize>> {
        None
    }

    /// A suspended transaction would keep its locks, so the client asks for the confirmation before it begins and commits.
    fn needs_confirmed_lease(&self) -> bool {
        false
    }

    fn flush_policy(&self) -> FlushPolicy {
        self.flush
    }

    fn buffer(&self) -> ChangeBuffer {
        ChangeBuffer::new(self.table.remote.columns.len())
    }

    fn fill(buffer: &ChangeBuffer) -> BufferFill {
        BufferFill {
            rows: buffer.rows.count(),
            bytes: buffer.rows.bytes(),
        }
    }

    fn encode(
        &self,
        buffer: &mut ChangeBuffer,
        rows: &RecordBatch,
        kinds: &[RowKind],
        _: u64,
        _: &SinkContext,
    ) -> Result<(), ConnectorError> {
        let table = &self.table;
        if !kinds.is_empty() && self.changelog() == Changelog::Append {
            return Err(ConnectorError::definition(format!(
                "{table} needs a PRIMARY KEY to accept updates"
            )));
        }
        let encoders = rows
            .columns()
            .iter()
            .map(|column| ColumnEncoder::new(column.as_ref(), table.remote.database.dialect));
        let encoders: Result<Vec<_>, _> = encoders.collect();
        let encoders = encoders.map_err(|e| ConnectorError::data(format!("{table}: {e}")).caused_by(e))?;
        for row in 0..rows.num_rows() {
            for encoder in &encoders {
                match encoder.is_null(row) {
                    true => buffer.rows.push(None),
                    false => buffer.rows.push_with(|text| encoder.write(text, row)),
                }
            }
            let is_delete = matches!(kinds.get(row), Some(RowKind::UpdateBefore | RowKind::Delete));
            buffer.deletes.push(is_delete);
        }
        Ok(())
    }

    fn is_known_empty(&self) -> bool {
        let remote = self.table.remote.clone();
        let answer = io_pool::block_on(EMPTINESS_TIMEOUT, move || async move { remote.is_empty().await });
        matches!(answer, Ok(Ok(true)))
    }

    fn truncate(&self, written: &WrittenRows, context: &TruncateContext) -> Result<(), ConnectorError> {
        let keys = written.keys.as_ref();
        let expected = ExpectedRows {
            count: written.count,
            columns: keys.map(|keys| keys.columns.clone()).unwrap_or_default(),
            hash: |values| key_hash::of(values.iter().map(Option::as_deref)),
            checksum: keys.map_or(0, |keys| keys.sum),
        };
        let remote = self.table.remote.clone();
        let sharing = match self.is_exclusive {
            Some(true) => TableSharing::Exclusive,
            Some(false) => TableSharing::Shared,
            None if context.has_constant_key => TableSharing::UnknownByKeys,
            None => TableSharing::Unknown,
        };
        let warnings = context.warnings.clone();
        let name = self.table.name.clone();
        let accept = move |loss| table::accept(&warnings, &name, loss);
        let fence = table::fence(context.job, context.attempt, &format!("truncate {self}"));
        let lease = context.lease.clone();
        let outcome = io_pool::block_on(TRUNCATE_TIMEOUT, move || async move {
            // A suspended transaction would keep its locks, also after its attempt has ended. So it is dropped and retried.
            let truncation = async {
                confirmation(&lease).await;
                let may_commit = || lease.is_confirmed();
                remote
                    .truncate(&expected, sharing, fence, accept, may_commit)
                    .await
            };
            until_suspended(&lease, Box::pin(truncation).as_mut()).await
        });
        outcome
            .map_err(|error| ConnectorError::io(format!("{self}: {error}")).caused_by(error))?
            .ok_or_else(|| {
                ConnectorError::io(format!("{self}: the worker was paused, or its attempt has ended"))
            })?
            .map_err(|error| {
                let mut failure = self.table.failed(&error);
                let may_be_shared = context.has_constant_key && sharing != TableSharing::Shared;
                if may_be_shared && error.kind == JdbcErrorKind::Refused {
                    failure.message = format!("{}; {CONSTANT_KEY}", failure.message);
                }
                failure
            })
    }

    fn cascade(&self, request: &SinkCascade, context: &TruncateContext) -> Result<Vec<u64>, ConnectorError> {
        super::cascade::apply(&self.table, self.is_exclusive, request, context)
    }

    async fn check(&self) -> CheckResult {
        let remote = &self.table.remote;
        Ok(super::check::findings(remote, remote.check_writing().await))
    }

    async fn run(
        &self,
        context: &SinkContext,
        queue: &mut FlushQueue<ChangeBuffer>,
    ) -> Result<(), ConnectorError> {
        flusher::run(&self.table, self.retries_max, context, queue).await
    }
}
