//! Traces a row that fails in a source's task back to the input record it came from.
//!
//! Rows carry no positions. An expression's error is traced by evaluating parts of the batch again. A sink rejects a row
//! later and knows only its number, so the task remembers the origins of its recent batches. A user-defined
//! function fails later too, but before the task reads its next batch.

use super::{Calc, OperatorError};
use arrow::array::BooleanArray;
use holdfast_dataflow::rejection::RowOrigins;
use holdfast_dataflow::rows::RowBatch;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

/// Batches that are remembered. Sinks buffer a few thousand rows, and a slow source gives one row a batch.
const BATCHES_MAX: usize = 4096;
/// Rows of the remembered batches.
const ROWS_MAX: usize = 1 << 16;
/// Bytes of the rows that are kept in order to evaluate a filter again.
const KEPT_BYTES_MAX: usize = 16 << 20;

/// The origins of consecutive rows of a reader's batch.
#[derive(Clone)]
pub struct BatchOrigins {
    origins: RowOrigins,
    first: usize,
}

/// The origins of the batch that one operator of a chain gives to the next.
pub type OriginSlot = Arc<Mutex<Option<BatchOrigins>>>;

impl BatchOrigins {
    /// Of a whole batch.
    #[must_use]
    pub fn new(origins: RowOrigins) -> Self {
        Self { origins, first: 0 }
    }

    /// Those of the next `rows` rows; `self` moves past them.
    #[must_use]
    pub fn take(&mut self, rows: usize) -> Self {
        let taken = self.clone();
        self.first += rows;
        taken
    }

    /// Those of a batch that is made of these rows. `input_row` gives for each of its rows the one that it comes from.
    pub(super) fn mapped(self, input_row: impl Fn(usize) -> usize + Send + Sync + 'static) -> Self {
        Self::new(Arc::new(move |row| self.of(input_row(row))))
    }

    /// Those of the rows for which `kept` is true, or of all without it.
    pub(super) fn filtered(self, kept: Option<BooleanArray>) -> Self {
        let Some(kept) = kept else {
            return self;
        };
        self.mapped(move |row| {
            let mut kept_rows = kept
                .iter()
                .enumerate()
                .filter(|(_, is_kept)| *is_kept == Some(true));
            kept_rows.nth(row).map_or(0, |(input_row, _)| input_row)
        })
    }

    /// Where a row came from.
    #[must_use]
    pub fn of(&self, row: usize) -> String {
        (self.origins)(self.first + row)
    }
}

/// The least `n` in `1..=rows` for which `holds(n)`, given that it holds for `rows` and for everything above the result.
pub(super) fn shortest_prefix(rows: usize, holds: impl Fn(usize) -> bool) -> usize {
    let (mut low, mut high) = (1, rows);
    while low < high {
        let middle = low.midpoint(high);
        if holds(middle) {
            high = middle;
        } else {
            low = middle + 1;
        }
    }
    high
}

/// The error of the first row for which `apply` fails, with that row's origin. Unlike the error of the whole batch, it does
/// not depend on where the batch begins and ends. `None` if no single row fails.
pub(super) fn first_error(
    rows: &RowBatch,
    origins: Option<&BatchOrigins>,
    apply: impl Fn(RowBatch) -> Result<RowBatch, OperatorError>,
) -> Option<OperatorError> {
    let row = shortest_prefix(rows.len(), |end| apply(rows.slice(0, end)).is_err()).checked_sub(1)?;
    let error = apply(rows.slice(row, 1)).err()?;
    Some(error.caused_by(origins.map(|origins| origins.of(row))))
}

/// A batch whose rows have gone to the sink.
struct WrittenBatch {
    /// Their numbers at the sink.
    numbers: Range<u64>,
    origins: BatchOrigins,
    rows: usize,
    /// No row of it is a change. A sink of upserts drops and merges changes.
    is_append_only: bool,
    /// The rows themselves with their size, if a filter has dropped some.
    filtered: Option<(RowBatch, usize)>,
}

#[derive(Default)]
struct RecentBatches {
    batches: VecDeque<WrittenBatch>,
    rows: usize,
    kept_bytes: usize,
}

/// Finds the input record of a failing row.
pub struct RowTracer {
    /// The Calcs at the start of the chain, with their labels.
    calcs: Vec<(String, Calc)>,
    /// `None` unless those lead straight to a sink that rejects rows.
    recent: Option<Mutex<RecentBatches>>,
    /// The label of the call of a user-defined function that those lead to, if they do.
    call: Option<String>,
    /// The source's last batch, if there is such a call.
    last_batch: Mutex<Option<(RowBatch, BatchOrigins)>>,
}

impl RowTracer {
    /// For a chain that begins with these Calcs. `remembers`: whether a sink follows them which rejects rows.
    #[must_use]
    pub fn new(calcs: Vec<(String, Calc)>, remembers: bool) -> Self {
        Self {
            calcs,
            recent: remembers.then(Mutex::default),
            call: None,
            last_batch: Mutex::default(),
        }
    }

    /// A call of a user-defined function with this label follows the Calcs.
    #[must_use]
    pub fn before_call(self, call: Option<String>) -> Self {
        Self { call, ..self }
    }

    /// Remembers the source's newest batch, if a call may fail on it later.
    pub fn read(&self, rows: &RowBatch, origins: Option<&BatchOrigins>) {
        if self.call.is_some() {
            *self.last_batch.lock() = origins.map(|origins| (rows.clone(), origins.clone()));
        }
    }

    /// Where the row came from that the call has failed on, if this is its error.
    #[must_use]
    pub fn origin_of_call(&self, error: &OperatorError) -> Option<String> {
        let before = error.row_in(self.call.as_deref()?)?;
        let (rows, origins) = self.last_batch.lock().take()?;
        Some(origins.of(self.unfiltered_row(&rows, before)))
    }

    /// The index among `rows` of the one that leaves the Calcs after so many others.
    fn unfiltered_row(&self, rows: &RowBatch, before: usize) -> usize {
        let reaches = |end| {
            self.apply(rows.slice(0, end))
                .is_ok_and(|kept| kept.len() > before)
        };
        shortest_prefix(rows.len(), reaches) - 1
    }

    fn apply(&self, rows: RowBatch) -> Result<RowBatch, OperatorError> {
        self.calcs.iter().try_fold(rows, |rows, (label, calc)| {
            calc.apply(rows).map_err(|error| error.in_operator(label))
        })
    }

    /// The error of the first of these rows that a Calc fails on, if there is one.
    #[must_use]
    pub fn first_error(&self, rows: &RowBatch, origins: Option<&BatchOrigins>) -> Option<OperatorError> {
        first_error(rows, origins, |rows| self.apply(rows))
    }

    /// Remembers that the sink was given these rows, less those that were filtered out, under these numbers.
    pub fn written(&self, rows: RowBatch, origins: BatchOrigins, numbers: Range<u64>) {
        let Some(recent) = self.recent.as_ref().filter(|_| !numbers.is_empty()) else {
            return;
        };
        let (count, is_append_only) = (rows.len(), rows.kinds.is_none());
        let is_filtered = is_append_only && numbers.end - numbers.start != count as u64;
        let filtered = is_filtered.then(|| {
            let bytes = rows.batch.get_array_memory_size();
            (rows, bytes)
        });
        let mut recent = recent.lock();
        recent.rows += count;
        recent.kept_bytes += filtered.as_ref().map_or(0, |(_, bytes)| *bytes);
        recent.batches.push_back(WrittenBatch {
            numbers,
            origins,
            rows: count,
            is_append_only,
            filtered,
        });
        while recent.batches.len() > 1
            && (recent.batches.len() > BATCHES_MAX
                || recent.rows > ROWS_MAX
                || recent.kept_bytes > KEPT_BYTES_MAX)
            && let Some(oldest) = recent.batches.pop_front()
        {
            recent.rows -= oldest.rows;
            recent.kept_bytes -= oldest.filtered.map_or(0, |(_, bytes)| bytes);
        }
    }

    /// Where the sink's row of this number came from, if its batch is still remembered.
    #[must_use]
    pub fn origin_of(&self, number: u64) -> Option<String> {
        let recent = self.recent.as_ref()?.lock();
        let index = recent
            .batches
            .partition_point(|batch| batch.numbers.end <= number);
        let batch = recent.batches.get(index)?;
        let before = usize::try_from(number.checked_sub(batch.numbers.start)?).ok()?;
        let last = batch.origins.of(batch.rows - 1);
        Some(match &batch.filtered {
            _ if !batch.is_append_only => format!("at or before {last}"),
            None => batch.origins.of(before),
            Some((rows, _)) => batch.origins.of(self.unfiltered_row(rows, before)),
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use arrow::array::{ArrayRef, AsArray, Int64Array};
    use arrow::datatypes::Int64Type;
    use arrow::record_batch::RecordBatch;

    fn numbers(values: Range<i64>) -> RowBatch {
        let column: ArrayRef = Arc::new(Int64Array::from_iter_values(values));
        RecordBatch::try_from_iter([("n", column)]).unwrap().into()
    }

    fn offsets(first: usize) -> BatchOrigins {
        BatchOrigins::new(Arc::new(move |row| format!("offset {}", first + row)))
    }

    #[test]
    fn the_first_failing_row_is_named_wherever_the_batch_begins() {
        // Like an expression that meets the later of two bad values first.
        let apply = |rows: RowBatch| {
            let values = rows.batch.column(0).as_primitive::<Int64Type>().values();
            match values.iter().rfind(|value| [41, 77].contains(*value)) {
                Some(bad) => Err(OperatorError::invalid_row(format!("{bad} is bad"))),
                None => Ok(rows),
            }
        };
        for first in [0, 17, 41] {
            let error = first_error(&numbers(first..100), Some(&offsets(first as usize)), apply).unwrap();
            assert_eq!(error.to_string(), "41 is bad (input: offset 41)");
        }
        assert!(first_error(&numbers(0..41), None, apply).is_none());
        assert!(first_error(&numbers(0..0), None, apply).is_none());
    }

    #[test]
    fn only_the_call_after_the_calcs_is_traced() {
        let tracer = RowTracer::new(Vec::new(), false).before_call(Some("f".to_owned()));
        tracer.read(&numbers(0..10), Some(&offsets(500)));
        let error = |label: &str| OperatorError::invalid_row("bad").at_row(3).in_operator(label);
        assert_eq!(tracer.origin_of_call(&error("g")), None);
        assert_eq!(tracer.origin_of_call(&error("f")).unwrap(), "offset 503");
    }

    #[test]
    fn a_sinks_row_is_traced_while_its_batch_is_remembered() {
        let tracer = RowTracer::new(Vec::new(), true);
        let mut origins = offsets(500);
        tracer.written(numbers(0..10), origins.take(10), 0..10);
        tracer.written(numbers(10..30), origins.take(20), 10..30);
        assert_eq!(tracer.origin_of(9).unwrap(), "offset 509");
        assert_eq!(tracer.origin_of(10).unwrap(), "offset 510");
        assert_eq!(tracer.origin_of(30), None);
        tracer.written(numbers(0..ROWS_MAX as i64), offsets(0), 30..30 + ROWS_MAX as u64);
        assert_eq!(tracer.origin_of(10), None);
    }
}
