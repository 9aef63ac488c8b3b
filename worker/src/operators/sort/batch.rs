//! The blocking operator of batch jobs: `ORDER BY`, `OVER`, and the final rows of an updating result. It stores its input as
//! sorted runs, and merges them when the input has ended. Checkpoints go on meanwhile, and record how many rows were emitted.
//!
//! ```
//! # use holdfast_worker::testing::{TestBackend, TestHarness};
//! let mut job = TestHarness::new(
//!     "SET 'execution.runtime-mode' = 'batch';
//!      CREATE TABLE t (k INT, v INT) ROWS('1 5, 2 9, 1 2');
//!      SELECT k, SUM(v) FROM t GROUP BY k ORDER BY 2 DESC",
//!     0,
//! );
//! job.start(2, TestBackend::Named("hashmap"))?;
//! assert_eq!(job.finish()?, ["+I 2 9", "+I 1 7"]);
//! # Ok::<(), holdfast_worker::testing::HarnessError>(())
//! ```

use super::cutoffs::RankCutoffs;
use super::merge::RunMerger;
use super::runs::SortedRuns;
use crate::keys::row::RowDecoder;
use crate::operators::over::sorted::SortedOver;
use crate::operators::registry::OperatorContext;
use crate::operators::unknown_retractions::UnknownRetractions;
use crate::operators::{
    Collector, END_WATERMARK, NO_WATERMARK, Operator, OperatorError, ProcessingTime, RuntimeProperties,
    batch_of,
};
use crate::state::spill::files::FileStoreFactory;
use crate::state::{KeyedState, StateError};
use arrow::array::{ArrayRef, Int64Array, new_null_array};
use arrow::datatypes::{FieldRef, SchemaRef};
use arrow::record_batch::RecordBatch;
use holdfast_common::limits::BATCH_ROWS;
use holdfast_dataflow::operator::{BatchSortSpec, SortOutput};
use holdfast_dataflow::rows::RowBatch;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// Bytes of blocks that stay in memory if the state backend has no spill store of its own.
const TABLE_BYTES_MAX: usize = 32 << 20;
/// Blocks that one step deletes.
const DELETED_BLOCKS_MAX: u32 = 256;

/// The operator of a [`BatchSortSpec`].
pub(super) struct BatchSort {
    schema: SchemaRef,
    runs: SortedRuns,
    /// The indexes of the rows of the result that are emitted.
    shown: Range<u64>,
    /// The row for an input without rows, if there is one.
    row_for_empty_input: Option<RecordBatch>,
    over: Option<SortedOver>,
    cutoffs: Option<RankCutoffs>,
    decoder: RowDecoder,
    /// Once the input has ended: the lanes that are not finished.
    lanes: Option<Range<u32>>,
    /// Of the first of them.
    merge: Option<LaneMerge>,
    unknown: UnknownRetractions,
}

struct LaneMerge {
    merger: RunMerger,
    /// Rows of the result that this attempt has computed, and those that any attempt has.
    computed_rows: u64,
    passed_rows: u64,
}

impl BatchSort {
    pub fn new(spec: &BatchSortSpec, context: &OperatorContext<'_>) -> Result<Self, OperatorError> {
        let mut files = FileStoreFactory {
            directory: context.subtask.tmp_dir.clone(),
            memory_bytes_max: TABLE_BYTES_MAX,
        };
        let mut backend = context.backend.clone();
        backend
            .spill_stores
            .get_or_insert_with(|| Arc::new(files.clone()));
        let mut sort = Self {
            schema: context.output.clone(),
            runs: SortedRuns::new(spec, &backend)?,
            shown: 0..u64::MAX,
            row_for_empty_input: None,
            over: None,
            cutoffs: None,
            decoder: RowDecoder::new(context.input(0)?.fields())?,
            lanes: None,
            merge: None,
            unknown: context.unknown_retractions(false),
        };
        match &spec.output {
            SortOutput::FinalRows => {}
            SortOutput::FinalAggregates { counts } => {
                let value = |(index, field): (usize, &FieldRef)| match counts.contains(&index) {
                    true => Arc::new(Int64Array::from(vec![0])) as ArrayRef,
                    false => new_null_array(field.data_type(), 1),
                };
                let columns = sort.schema.fields().iter().enumerate().map(value).collect();
                sort.row_for_empty_input = Some(batch_of(&sort.schema, columns, 1)?);
            }
            SortOutput::Ordered { offset, limit, .. } => {
                sort.shown = *offset..limit.map_or(u64::MAX, |rows| rows.saturating_add(*offset));
            }
            SortOutput::Over(window) => {
                files.memory_bytes_max = sort.runs.buffer_bytes_max();
                sort.over = Some(SortedOver::new(window, context, files)?);
                sort.cutoffs = RankCutoffs::of(window);
            }
        }
        Ok(sort)
    }

    /// The next rows of a lane's result, which may be none yet; `None` at its end.
    fn next_rows(&mut self, merger: &mut RunMerger) -> Result<Option<RecordBatch>, OperatorError> {
        let Some(over) = &mut self.over else {
            while !self.decoder.is_full()
                && let Some(record) = merger.peek(&mut self.runs, &mut self.unknown)?
            {
                self.decoder.push(record.row())?;
                merger.advance();
            }
            let rows = self.decoder.rows();
            return (rows > 0)
                .then(|| batch_of(&self.schema, self.decoder.finish()?, rows))
                .transpose();
        };
        for _ in 0..4 * BATCH_ROWS {
            if over.has_results() {
                return over.take_results().map(Some);
            }
            let Some(record) = merger.peek(&mut self.runs, &mut self.unknown)? else {
                over.complete()?;
                return over.has_results().then(|| over.take_results()).transpose();
            };
            if over.offer(record.order(), record.partition_len(), record.row())? {
                merger.advance();
            }
        }
        Ok(Some(RecordBatch::new_empty(self.schema.clone())))
    }

    /// Goes on with the merge of a lane.
    fn continue_merge(
        &mut self,
        lane: u32,
        mut merge: LaneMerge,
        out: &mut dyn Collector,
    ) -> Result<(), OperatorError> {
        let next = match merge.computed_rows < self.shown.end {
            true => self.next_rows(&mut merge.merger)?,
            false => None,
        };
        self.unknown.report()?;
        let Some(batch) = next else {
            self.runs.delete_blocks(lane, DELETED_BLOCKS_MAX)?;
            let row = self
                .row_for_empty_input
                .take()
                .filter(|_| merge.computed_rows == 0);
            return row.map_or(Ok(()), |row| out.emit(row.into()));
        };
        let first = merge.computed_rows;
        merge.computed_rows += batch.num_rows() as u64;
        let end = merge.computed_rows.min(self.shown.end);
        let start = merge.passed_rows.max(self.shown.start).clamp(first, end);
        merge.passed_rows = merge.passed_rows.max(merge.computed_rows);
        self.merge = Some(merge);
        out.emit(
            batch
                .slice((start - first) as usize, (end - start) as usize)
                .into(),
        )
    }

    fn current_lane(&self) -> Option<u32> {
        self.lanes.clone()?.next()
    }
}

impl Operator for BatchSort {
    fn properties(&self) -> RuntimeProperties {
        RuntimeProperties {
            processing_time: ProcessingTime::Unused,
            reached_ms: self.has_more().then_some(NO_WATERMARK),
            can_pause: true,
            is_buffering: false,
        }
    }

    fn state(&mut self) -> Option<&mut dyn KeyedState> {
        Some(&mut self.runs.table)
    }

    fn on_rows(
        &mut self,
        _input: usize,
        rows: RowBatch,
        _out: &mut dyn Collector,
    ) -> Result<(), OperatorError> {
        if self.lanes.is_some() {
            return Err(OperatorError::invalid_row(
                "a batch job got rows after the end of its input; submit it again without its earlier state",
            ));
        }
        let rows = match &mut self.cutoffs {
            Some(cutoffs) => cutoffs.candidates(rows)?,
            None => rows,
        };
        Ok(self.runs.add(&rows)?)
    }

    fn on_watermark(&mut self, watermark_ms: i64) -> Result<(), OperatorError> {
        if watermark_ms == END_WATERMARK && self.lanes.is_none() {
            self.runs.end_input()?;
            self.lanes = Some(self.runs.lanes.clone());
        }
        Ok(())
    }

    fn has_more(&self) -> bool {
        self.current_lane().is_some()
    }

    fn drain(&mut self, out: &mut dyn Collector) -> Result<(), OperatorError> {
        while let Some(lane) = self.current_lane() {
            if let Some(merge) = self.merge.take() {
                return self.continue_merge(lane, merge, out);
            }
            let directory = self.runs.directory(lane)?;
            let has_blocks = !directory.run_ends.is_empty();
            if directory.is_done && has_blocks {
                return Ok(self.runs.delete_blocks(lane, DELETED_BLOCKS_MAX)?);
            }
            if directory.is_done || !has_blocks && self.row_for_empty_input.is_none() {
                self.lanes = Some(lane + 1..self.runs.lanes.end);
                continue;
            }
            self.merge = Some(LaneMerge {
                merger: RunMerger::new(&mut self.runs, lane, &directory)?,
                computed_rows: 0,
                passed_rows: directory.passed_rows,
            });
        }
        Ok(())
    }

    fn before_capture(&mut self) -> Result<Vec<u8>, StateError> {
        self.runs.flush()?;
        if let Some((lane, merge)) = self.current_lane().zip(self.merge.as_ref()) {
            let mut directory = self.runs.directory(lane)?;
            directory.passed_rows = merge.passed_rows;
            self.runs.set_directory(lane, directory)?;
        }
        Ok(Vec::new())
    }

    /// The merge begins only when the inputs end again.
    fn after_restore(&mut self, _: i64, _: &BTreeMap<u32, i64>) -> Result<(), OperatorError> {
        Ok(())
    }
}
