//! Writes what a task's source, operators or sink reject to their dead-letter table, and its late rows to their late-rows
//! table.
//!
//! A dead letter belongs to the same checkpoint as its record, so it is committed exactly once with the job's output. A
//! source or an operator rejects a record before the barrier passes. A sink may reject a row from before the barrier until
//! its prepare job returns, so the dead letters are prepared by a job that runs after the sink's, and those of later rows
//! wait for the next checkpoint.

use crate::operators::{
    ErrorKind, Operator, OperatorError, OperatorPoll, OperatorSnapshot, RowTracer, SinkOperator,
    SnapshotError,
};
use arrow::datatypes::SchemaRef;
use arrow::record_batch::RecordBatch;
use holdfast_common::CheckpointId;
use holdfast_common::clock::SharedClock;
use holdfast_dataflow::connector::{Committable, ConnectorError, PrepareJob, Readiness, SinkWriter, Wake};
use holdfast_dataflow::dead_letter::{self, DeadLetter, SideOutput};
use holdfast_dataflow::rejection::{RecordOrigin, Rejections};
use holdfast_dataflow::warnings::Warnings;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Dead letters that may wait for the writer. Beyond it the task takes no input.
const WAITING_BYTES_MAX: usize = 16 << 20;

/// Turns rejected records into rows of the dead-letter table.
pub(super) struct DeadLetterRows {
    pub kind: SideOutput,
    /// The table that rejects them.
    pub table_name: String,
    pub dead_letter_table: String,
    pub schema: SchemaRef,
    pub rejections: Arc<Rejections>,
    /// Of a task that has a source.
    pub tracer: Option<Arc<RowTracer>>,
    pub warnings: Arc<Warnings>,
    /// The task's count of dead letters.
    pub written: Arc<AtomicU64>,
    pub clock: SharedClock,
}

impl DeadLetterRows {
    /// How errors name the table that takes the rows.
    pub(super) fn label(&self) -> String {
        format!("{} table '{}'", self.kind.name(), self.dead_letter_table)
    }

    /// The waiting ones, except those of a sink's rows from `rows_end` on.
    fn take(&self, rows_end: u64) -> Result<Option<RecordBatch>, ConnectorError> {
        let records = self.rejections.take_dead_letters(rows_end).into_iter();
        let letters: Vec<DeadLetter> = records
            .map(|record| DeadLetter {
                origin: match &record.origin {
                    RecordOrigin::Position(position) => {
                        Some(position.clone()).filter(|text| !text.is_empty())
                    }
                    RecordOrigin::Row(number) => {
                        self.tracer.as_ref().and_then(|tracer| tracer.origin_of(*number))
                    }
                    RecordOrigin::Table => None,
                },
                record,
            })
            .collect();
        let Some(first) = letters.first() else {
            return Ok(None);
        };
        // Late rows have their own counter, from which the job's warning follows.
        if self.kind == SideOutput::DeadLetters {
            self.written.fetch_add(letters.len() as u64, Ordering::Relaxed);
            let what = format!("records of '{}' written to the {}", self.table_name, self.label());
            self.warnings
                .report(&what, letters.len() as u64, || match &first.origin {
                    Some(origin) => format!("{origin}: {}", first.record.reason),
                    None => first.record.reason.clone(),
                });
        }
        let now_ms = i64::try_from(self.clock.now_ms()).unwrap_or(i64::MAX);
        let rows = dead_letter::rows(self.kind, &self.schema, &self.table_name, &letters, now_ms);
        rows.map(Some)
            .map_err(|error| ConnectorError::data(error.to_string()).caused_by(error))
    }
}

struct SharedDeadLetterRows {
    rows: DeadLetterRows,
    /// `None` while a prepare job has it.
    writer: Mutex<Option<Box<dyn SinkWriter>>>,
    /// Rows that the task's sink was given.
    sink_rows: Arc<AtomicU64>,
    wake: Wake,
}

/// The dead-letter table's writer, fed from the rejections instead of an input.
struct DeadLetterWriter(Arc<SharedDeadLetterRows>);

impl SinkWriter for DeadLetterWriter {
    fn poll(&mut self, now_ms: u64) -> Result<Readiness, ConnectorError> {
        let SharedDeadLetterRows { rows, writer, .. } = &*self.0;
        let mut due = None;
        if let Some(writer) = writer.lock().as_mut()
            && let Readiness::Ready(writer_due) = writer.poll(now_ms)?
        {
            due = writer_due;
            if let Some(batch) = rows.take(u64::MAX)? {
                writer.write(&batch)?;
                // A writer decides in `poll` when to flush what it has buffered.
                due = Some(Duration::ZERO);
            }
        }
        Ok(match rows.rejections.dead_letter_bytes() > WAITING_BYTES_MAX {
            true => Readiness::Full,
            false => Readiness::Ready(due),
        })
    }

    fn write(&mut self, _rows: &RecordBatch) -> Result<(), ConnectorError> {
        Err(ConnectorError::definition(
            "a dead-letter writer has no input".to_owned(),
        ))
    }

    fn prepare(&mut self, checkpoint: CheckpointId) -> Result<PrepareJob, ConnectorError> {
        let shared = Arc::clone(&self.0);
        let busy = || ConnectorError::io("the dead-letter table is still preparing a checkpoint".to_owned());
        let mut writer = shared.writer.lock().take().ok_or_else(busy)?;
        // A source's dead letters are taken now: those that come later belong to the next checkpoint.
        if let Some(batch) = shared.rows.take(0)? {
            writer.write(&batch)?;
        }
        let rows_end = shared.sink_rows.load(Ordering::Relaxed);
        Ok(Box::new(move || {
            if rows_end > 0
                && let Some(batch) = shared.rows.take(rows_end)?
            {
                writer.write(&batch)?;
            }
            let job = writer.prepare(checkpoint)?;
            *shared.writer.lock() = Some(writer);
            shared.wake.wake();
            job()
        }))
    }

    fn notify_checkpoint_complete(&mut self, checkpoint: CheckpointId) {
        // A writer that is busy is notified of a later checkpoint, which covers this one.
        if let Some(writer) = self.0.writer.lock().as_mut() {
            writer.notify_checkpoint_complete(checkpoint);
        }
    }
}

/// One dead-letter table of a task.
pub struct DeadLetters {
    uid: String,
    label: String,
    shared: Arc<SharedDeadLetterRows>,
    sink: SinkOperator,
}

/// What [`DeadLetters`] writes to.
pub(super) struct DeadLetterSink {
    /// Names its committables.
    pub uid: String,
    pub writer: Box<dyn SinkWriter>,
    pub commits: bool,
    /// Counts the rows of the sink that rejects; stays 0 for a source.
    pub sink_rows: Arc<AtomicU64>,
    pub wake: Wake,
}

impl DeadLetters {
    pub(super) fn new(rows: DeadLetterRows, sink: DeadLetterSink) -> Self {
        let label = rows.label();
        let shared = Arc::new(SharedDeadLetterRows {
            rows,
            writer: Mutex::new(Some(sink.writer)),
            sink_rows: sink.sink_rows,
            wake: sink.wake,
        });
        Self {
            uid: sink.uid,
            label,
            sink: SinkOperator::new(
                Box::new(DeadLetterWriter(Arc::clone(&shared))),
                sink.commits,
                Arc::default(),
            ),
            shared,
        }
    }

    /// Writes the pending rows. Returns whether the task may take input.
    pub(super) fn poll(&mut self, now_ms: u64) -> Result<OperatorPoll, OperatorError> {
        let polled = self.sink.poll(now_ms);
        polled.map_err(|error| error.with_kind(ErrorKind::Retriable).in_operator(&self.label))
    }

    /// Whether [`Self::snapshot`] would be declined. Asked before any operator prepares its output.
    pub(super) fn check_ready(&self) -> Result<(), SnapshotError> {
        if self.shared.writer.lock().is_none() {
            return Err(SnapshotError::Busy(format!(
                "{} is still preparing a checkpoint",
                self.label
            )));
        }
        self.sink.pending().map(drop)
    }

    /// Its uid, and a prepare job that must run after those of the task's operators.
    pub(super) fn snapshot(
        &mut self,
        checkpoint: CheckpointId,
    ) -> Result<(String, OperatorSnapshot), SnapshotError> {
        Ok((self.uid.clone(), self.sink.snapshot(checkpoint)?))
    }

    pub(super) fn notify_checkpoint_complete(&mut self, checkpoint: CheckpointId) {
        self.sink.notify_checkpoint_complete(checkpoint);
    }

    pub(super) fn prepared(&mut self, uid: &str, checkpoint: CheckpointId, committables: &[Committable]) {
        if uid == self.uid {
            self.sink.prepared(checkpoint, committables.to_vec());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::datatypes::{DataType, Field, Schema};
    use holdfast_common::clock::SystemClock;
    use holdfast_dataflow::rejection::{Rejected, RejectionAction, RejectionPolicy};

    struct IdleWriter;

    impl SinkWriter for IdleWriter {
        fn write(&mut self, _rows: &RecordBatch) -> Result<(), ConnectorError> {
            Ok(())
        }

        fn prepare(&mut self, _checkpoint: CheckpointId) -> Result<PrepareJob, ConnectorError> {
            Ok(Box::new(|| Ok(Vec::new())))
        }
    }

    #[test]
    fn the_writer_is_polled_right_after_a_dead_letter() -> Result<(), ConnectorError> {
        let rejections = Arc::new(Rejections::new(RejectionPolicy {
            dead_letters: true,
            blocks_sink: false,
        }));
        let mut writer = DeadLetterWriter(Arc::new(SharedDeadLetterRows {
            rows: DeadLetterRows {
                kind: SideOutput::DeadLetters,
                table_name: "orders".to_owned(),
                dead_letter_table: "rejected".to_owned(),
                schema: Arc::new(Schema::new(vec![Field::new("reason", DataType::Utf8, true)])),
                rejections: Arc::clone(&rejections),
                tracer: None,
                warnings: Arc::default(),
                written: Arc::default(),
                clock: Arc::new(SystemClock),
            },
            writer: Mutex::new(Some(Box::new(IdleWriter))),
            sink_rows: Arc::default(),
            wake: Wake::new(|| ()),
        }));
        let action = rejections.reject(Rejected {
            reason: "the value is too long".to_owned(),
            origin: RecordOrigin::Row(0),
            key: None,
            value: None,
        });
        assert_eq!(action, RejectionAction::DeadLettered);
        assert_eq!(writer.poll(0)?, Readiness::Ready(Some(Duration::ZERO)));
        assert_eq!(writer.poll(0)?, Readiness::Ready(None));
        Ok(())
    }
}
