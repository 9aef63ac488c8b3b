//! What becomes of the rows that an operator drops as late: they are counted, their lateness is measured, and a late-rows table
//! gets them ([`holdfast_dataflow::late_rows`]).
//!
//! A row's *lateness* is the least further watermark delay with which it would have been in time.

use super::{END_WATERMARK, NO_WATERMARK};
use crate::flow::partials::PartialColumn;
use holdfast_dataflow::dead_letter::row_as_json;
use holdfast_dataflow::late_rows::NO_DELAY_SUFFICES;
use holdfast_dataflow::rejection::{RecordOrigin, Rejected, Rejections};
use holdfast_dataflow::rows::RowBatch;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The lateness of a row that is late from the watermark `late_from_ms` on; 0 if it is in time.
pub(super) fn lateness_ms(late_from_ms: i64, watermark_ms: i64) -> u64 {
    match watermark_ms {
        END_WATERMARK => NO_DELAY_SUFFICES,
        _ if watermark_ms < late_from_ms => 0,
        _ => watermark_ms.abs_diff(late_from_ms).saturating_add(1),
    }
}

/// The greatest lateness among the rows of one source that the operators of this worker have dropped. The source announces its
/// exact watermark only before rows that may exceed it.
#[derive(Debug, Clone, Default)]
pub struct KnownLateness(Arc<AtomicU64>);

impl KnownLateness {
    pub(super) fn millis(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Where one subtask of an operator reports its late rows.
#[derive(Default)]
pub struct LateRowTargets {
    /// How a row of the late-rows table names the operator.
    pub label: String,
    /// Takes the rows, if the job has a late-rows table.
    pub table: Option<Arc<Rejections>>,
    /// [`holdfast_dataflow::late_rows::reference_delay_ms`].
    pub reference_delay_ms: u64,
    /// The task's counter of that delay plus the greatest lateness.
    pub required_delay_ms: Arc<AtomicU64>,
    /// One for each source of the rows.
    pub sources: Vec<KnownLateness>,
}

/// The late rows of one subtask of an operator.
pub struct LateRows {
    /// Since the task last took it.
    count: u64,
    greatest_lateness_ms: u64,
    sender_watermark_ms: i64,
    targets: LateRowTargets,
}

impl Default for LateRows {
    fn default() -> Self {
        Self {
            count: 0,
            greatest_lateness_ms: 0,
            sender_watermark_ms: NO_WATERMARK,
            targets: LateRowTargets::default(),
        }
    }
}

impl LateRows {
    /// Called once, before any row.
    pub fn report_to(&mut self, targets: LateRowTargets) {
        self.targets = targets;
    }

    /// Sets the watermark of the channel that brings the next rows. The operator has the least of all channels, and that one
    /// depends on how the senders race.
    pub(super) fn set_sender_watermark(&mut self, watermark_ms: i64) {
        self.sender_watermark_ms = watermark_ms;
    }

    /// The operator drops a row at `watermark_ms`. It would have kept the row at any watermark before `late_from_ms`.
    #[cold]
    pub(super) fn add(&mut self, rows: &RowBatch, row: usize, late_from_ms: i64, watermark_ms: i64) {
        self.count += PartialColumn::of(&rows.batch).map_or(1, |partials| partials.rows_of(row)) as u64;
        let lateness_ms = lateness_ms(late_from_ms, watermark_ms.max(self.sender_watermark_ms)).max(1);
        let targets = &self.targets;
        if lateness_ms > self.greatest_lateness_ms {
            self.greatest_lateness_ms = lateness_ms;
            let required_ms = targets.reference_delay_ms.saturating_add(lateness_ms);
            targets
                .required_delay_ms
                .fetch_max(required_ms, Ordering::Relaxed);
            for source in &targets.sources {
                source.0.fetch_max(lateness_ms, Ordering::Relaxed);
            }
        }
        if let Some(table) = &targets.table {
            let kind = rows.kind(row);
            let reason = match kind.is_accumulate() {
                true => format!("{}: the row is late", targets.label),
                false => format!(
                    "retraction ({}): {}: the row is late",
                    kind.short(),
                    targets.label
                ),
            };
            let _written = table.reject(Rejected {
                reason,
                origin: RecordOrigin::Position(String::new()),
                key: None,
                value: Some(row_as_json(&rows.batch, row).into_bytes()),
            });
        }
    }

    /// The number of rows since the last call.
    pub(super) fn take_count(&mut self) -> u64 {
        std::mem::take(&mut self.count)
    }
}
