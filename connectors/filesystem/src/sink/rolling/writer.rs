//! Puts a subtask's pieces of one checkpoint into one committable, and goes on reporting the time until their files are due.

use super::ledger::{Piece, StagedRows, StagingReport};
use super::small_files::FileCount;
use crate::sink::names::short_uid;
use crate::sink::output::SinkOptions;
use crate::sink::part::PartFile;
use arrow::record_batch::RecordBatch;
use holdfast_common::CheckpointId;
use holdfast_dataflow::connector::{
    Committable, ConnectorError, EarlyWrites, PrepareJob, Readiness, RowKind, SinkContext, SinkWriter,
};
use holdfast_dataflow::warnings::SMALL_FILES;
use serde::{Deserialize, Serialize};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// What a [`StagingReport`] begins with, version included. Records of files begin with a brace.
const REPORT: &[u8] = b"staged 1 ";
/// The same for a piece, which never leaves the writer.
const PIECE: &[u8] = b"piece ";

/// The part that the records of both sinks' files share.
#[derive(Deserialize)]
struct DirectFile {
    #[serde(default)]
    folder: String,
    size: u64,
}

fn wrong_record(error: serde_json::Error) -> ConnectorError {
    ConnectorError::conflict(format!("invalid committable of a file: {error}")).caused_by(error)
}

fn encode(prefix: &[u8], record: &impl Serialize) -> Result<Vec<u8>, ConnectorError> {
    Ok([prefix, &serde_json::to_vec(record).map_err(wrong_record)?].concat())
}

/// What a writer returns in place of a committable, for a file that it has staged under `name`.
pub(in crate::sink) fn piece_record(name: String, part: &PartFile) -> Result<Vec<u8>, ConnectorError> {
    let piece = Piece {
        name,
        size: part.size,
        header: part.header_bytes,
        rows: part.rows,
        level: 0,
    };
    encode(PIECE, &(&part.folder, piece))
}

/// `None` for the committable of a file that is not staged.
pub(super) fn decode_report(data: &[u8]) -> Result<Option<StagingReport>, ConnectorError> {
    let report = data.strip_prefix(REPORT).map(serde_json::from_slice);
    report.transpose().map_err(wrong_record)
}

/// The partitions in which a committable has rows.
pub(in crate::sink) fn folders_of(data: &[u8]) -> Result<Vec<String>, ConnectorError> {
    let Some(report) = decode_report(data)? else {
        let file: DirectFile = serde_json::from_slice(data).map_err(wrong_record)?;
        return Ok(vec![file.folder]);
    };
    let pieces = report.staged.into_iter().flat_map(|staged| staged.pieces);
    Ok(pieces.map(|(folder, _)| folder).collect())
}

pub(super) struct RollingWriter {
    files: Box<dyn SinkWriter>,
    reporter: Arc<Mutex<StagingReporter>>,
    completed: CheckpointId,
    has_ended: bool,
}

/// Shared with the prepare jobs, which run one after the other.
struct StagingReporter {
    context: SinkContext,
    output: Arc<SinkOptions>,
    location: String,
    /// The first checkpoint with pieces.
    first_staged: Option<CheckpointId>,
    /// When all files with this subtask's pieces are due, until a report has said that this time has come.
    due_ms: Option<u64>,
    count: FileCount,
}

/// What a writer knows at a barrier.
#[derive(Clone, Copy)]
struct WriterProgress {
    checkpoint: CheckpointId,
    completed: CheckpointId,
    has_ended: bool,
}

impl RollingWriter {
    pub(super) fn new(
        files: Box<dyn SinkWriter>,
        context: SinkContext,
        output: Arc<SinkOptions>,
        location: String,
    ) -> Self {
        let reporter = StagingReporter {
            context,
            output,
            location,
            first_staged: None,
            due_ms: None,
            count: FileCount::default(),
        };
        Self {
            files,
            reporter: Arc::new(Mutex::new(reporter)),
            completed: CheckpointId(0),
            has_ended: false,
        }
    }
}

impl StagingReporter {
    /// Replaces the records of pieces by a report.
    fn report(
        &mut self,
        progress: WriterProgress,
        records: Vec<Committable>,
    ) -> Result<Vec<Committable>, ConnectorError> {
        let (mut committables, mut sizes) = (Vec::new(), Vec::new());
        let mut pieces: Vec<(String, Piece)> = Vec::new();
        for record in records {
            if let Some(piece) = record.data.strip_prefix(PIECE) {
                pieces.push(serde_json::from_slice(piece).map_err(wrong_record)?);
            } else {
                let file: DirectFile = serde_json::from_slice(&record.data).map_err(wrong_record)?;
                sizes.push(file.size);
                committables.push(record);
            }
        }
        // A failed upload is repeated after later ones.
        pieces.sort_by(|(_, a), (_, b)| (a.name.len(), &a.name).cmp(&(b.name.len(), &b.name)));
        let now_ms = self.context.clock.now_ms();
        self.warn_of_small_files(sizes, &pieces, now_ms);
        let Some(policy) = self.output.rolling else {
            return Ok(committables);
        };
        // The final checkpoint needs a commit, which removes the ledger.
        if pieces.is_empty() && self.due_ms.is_none() && !progress.has_ended {
            return Ok(committables);
        }
        let subtask = self.context.subtask;
        let needs_ledger =
            self.due_ms.is_some() && self.first_staged.is_some_and(|first| first <= progress.completed);
        let staged = (!pieces.is_empty()).then(|| StagedRows {
            group: if policy.compacts { 0 } else { subtask },
            layout: self.output.layout.clone(),
            file_bytes: policy.file_bytes,
            rollover_at_ms: policy.rollover_at_ms(now_ms),
            inactive_at_ms: policy.inactive_at_ms(now_ms),
            pieces,
        });
        if let Some(staged) = &staged {
            self.first_staged.get_or_insert(progress.checkpoint);
            self.due_ms = self
                .due_ms
                .max(Some(staged.rollover_at_ms.min(staged.inactive_at_ms)));
        }
        self.due_ms.take_if(|due_ms| *due_ms <= now_ms);
        let report = StagingReport {
            job: self.context.job,
            sink: short_uid(&self.context.uid),
            attempt: self.context.attempt,
            subtask,
            checkpoint: progress.checkpoint,
            now_ms,
            needs_ledger,
            staged,
        };
        committables.push(Committable {
            checkpoint: progress.checkpoint,
            subtask,
            deadline: None,
            data: encode(REPORT, &report)?,
        });
        Ok(committables)
    }

    fn warn_of_small_files(&mut self, mut sizes: Vec<u64>, pieces: &[(String, Piece)], now_ms: u64) {
        if self.output.rolling.is_some_and(|policy| policy.has_intervals()) {
            return;
        }
        // Compaction alone leaves about as many files as one subtask has pieces.
        if self.context.subtask == 0 {
            let parallelism = u64::from(self.context.parallelism);
            sizes.extend(pieces.iter().map(|(_, piece)| piece.size * parallelism));
        }
        let count = self.count.add(&sizes, now_ms, self.output.roll_bytes);
        self.context.warnings.set(SMALL_FILES, count, || {
            format!(
                "set 'sink.rolling-policy.rollover-interval' on the table at '{}', for example to '15 min', and update the job; \
                 its rows then become visible that much later. With 'auto-compaction' = 'true', all subtasks share a file",
                self.location
            )
        });
    }
}

impl SinkWriter for RollingWriter {
    fn write_early(&mut self, terms: EarlyWrites) {
        self.files.write_early(terms);
    }

    fn debloat(&mut self, target: Duration) {
        self.files.debloat(target);
    }

    fn memory_bytes(&self) -> usize {
        self.files.memory_bytes()
    }

    fn poll(&mut self, now_ms: u64) -> Result<Readiness, ConnectorError> {
        self.files.poll(now_ms)
    }

    fn notify_checkpoint_complete(&mut self, checkpoint: CheckpointId) {
        self.completed = checkpoint;
    }

    fn watermark(&mut self, watermark_ms: i64) {
        self.has_ended |= watermark_ms == i64::MAX;
    }

    fn write(&mut self, rows: &RecordBatch) -> Result<(), ConnectorError> {
        self.files.write(rows)
    }

    fn write_changelog(&mut self, rows: &RecordBatch, kinds: &[RowKind]) -> Result<(), ConnectorError> {
        self.files.write_changelog(rows, kinds)
    }

    fn prepare(&mut self, checkpoint: CheckpointId) -> Result<PrepareJob, ConnectorError> {
        let files = self.files.prepare(checkpoint)?;
        let reporter = self.reporter.clone();
        let progress = WriterProgress {
            checkpoint,
            completed: self.completed,
            has_ended: self.has_ended,
        };
        Ok(Box::new(move || {
            let records = files()?;
            reporter
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .report(progress, records)
        }))
    }
}
