//! Joins the rows of one batch with the replies of a function, which arrive in parts.

use crate::operators::unnest::columns_of;
use crate::operators::{BatchOrigins, FailedRows, OperatorError, batch_of, call_outcomes, fan_out};
use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, ListArray, UInt32Array, new_null_array};
use arrow::buffer::OffsetBuffer;
use arrow::compute::{concat, take, take_arrays};
use arrow::datatypes::{DataType, Int32Type, SchemaRef};
use arrow::record_batch::RecordBatch;
use holdfast_dataflow::failed_rows::FailedRowReplacement;
use holdfast_dataflow::operator::{CallOutput, FunctionCallSpec};
use holdfast_dataflow::rows::RowBatch;
use holdfast_dataflow::udf::{CallReply, FunctionKind, UdfCall, UdfError, UdfErrorKind};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Bytes that a table function may emit for one row if they are kept until the row is done. They are copied a few times.
pub(super) const COLLECTED_BYTES_MAX: usize = 64 << 20;

/// A batch of input, with the request that was sent for it.
pub(super) struct CalledBatch {
    rows: RowBatch,
    /// For each row of the request, its row of the input; `None` if the request has all.
    called: Option<Vec<usize>>,
    /// The arguments. It was not sent if it has no rows.
    pub request: RecordBatch,
    /// The rows of the request that the earlier replies have answered.
    rows_done: usize,
    /// The first row of the input that is not emitted completely.
    next_row: usize,
    /// Whether a table function has emitted something for that row.
    has_result: bool,
    /// The rows of the current reply that are used.
    replied: usize,
    /// What a table function has emitted for that row, if its rows are collected.
    collected: Vec<ArrayRef>,
    collected_bytes: usize,
    /// The rows of the input that have become dead letters.
    failed: BTreeSet<usize>,
    /// Those of the input, if failed rows become dead letters.
    pub origins: Option<BatchOrigins>,
}

/// For each row of a table function's reply, its row of the request.
pub(super) fn request_rows(reply: &CallReply) -> &[i32] {
    let column = reply.batch.columns().get(1);
    match column.and_then(|column| column.as_primitive_opt::<Int32Type>()) {
        Some(rows) => rows.values(),
        None => &[],
    }
}

/// The values at these indexes, and NULL where there is none.
fn take_or_null(values: &ArrayRef, indexes: Vec<Option<u32>>) -> Result<ArrayRef, OperatorError> {
    Ok(match values.is_empty() {
        true => new_null_array(values.data_type(), indexes.len()),
        false => take(values, &UInt32Array::from(indexes), None)?,
    })
}

impl CalledBatch {
    pub fn new(rows: RowBatch, called: Option<Vec<usize>>, request: RecordBatch) -> Self {
        Self {
            rows,
            called,
            request,
            rows_done: 0,
            next_row: 0,
            has_result: false,
            replied: 0,
            collected: Vec::new(),
            collected_bytes: 0,
            failed: BTreeSet::new(),
            origins: None,
        }
    }

    /// The input's row for one of the request. The request's end gives the input's end.
    fn input_row(&self, request_row: usize) -> usize {
        match &self.called {
            Some(called) => called.get(request_row).copied().unwrap_or(self.rows.len()),
            None => request_row,
        }
    }

    /// Whether all its rows are emitted.
    pub fn is_emitted(&self) -> bool {
        self.next_row == self.rows.len()
    }

    /// Moves past a reply if all its rows are emitted. Returns whether they are.
    pub fn end_reply(&mut self, reply: &CallReply) -> bool {
        let is_used =
            self.replied == reply.batch.num_rows() && self.next_row == self.input_row(reply.rows_done);
        if is_used {
            (self.rows_done, self.replied) = (reply.rows_done, 0);
        }
        is_used
    }

    /// Makes a dead letter of a row of the input.
    pub fn reject(&mut self, row: usize, error: &OperatorError, failed_rows: &FailedRows) {
        let replaced_by = failed_rows.rule.replacement.kind_for(self.rows.kind(row));
        failed_rows.reject(&self.rows, row, self.origins.as_ref(), error, replaced_by);
        self.failed.insert(row);
    }

    /// Takes the function's exceptions out of a reply. Each becomes a dead letter, or else fails the attempt.
    pub fn take_failures(
        &mut self,
        call: &UdfCall,
        reply: &mut CallReply,
        failed_rows: Option<&FailedRows>,
    ) -> Result<(), OperatorError> {
        for failure in std::mem::take(&mut reply.failures) {
            let row = self.input_row(failure.row);
            let error = OperatorError::function_exception(call, self.request.columns(), &failure);
            // Results that are emitted already cannot be taken back.
            let is_whole = row < self.rows.len() && !(self.has_result && row == self.next_row);
            match failed_rows.filter(|_| is_whole) {
                Some(failed_rows) => self.reject(row, &error, failed_rows),
                None => return Err(error.at_row(row)),
            }
        }
        Ok(())
    }

    /// Removes or replaces the failed rows among those that were completed last, and passes on the origins of the others.
    fn without_failed(&self, rows: RowBatch, failed_rows: &FailedRows) -> Result<RowBatch, OperatorError> {
        let first = self.next_row - rows.len();
        let mut failed = self.failed.range(first..self.next_row).peekable();
        let origins = || Some(self.origins.clone()?.mapped(move |row| first + row));
        if failed_rows.rule.replacement == FailedRowReplacement::Outcome {
            let mut has_failed = vec![false; rows.len()];
            failed.for_each(|row| has_failed[row - first] = true);
            return call_outcomes::append(rows, has_failed.into());
        }
        if failed.peek().is_none() {
            failed_rows.pass_origins(origins);
            return Ok(rows);
        }
        let mut kinds: Vec<_> = (0..rows.len()).map(|row| rows.kind(row)).collect();
        let mut kept = vec![true; rows.len()];
        for row in failed.map(|row| row - first) {
            match failed_rows.rule.replacement.kind_for(kinds[row]) {
                Some(kind) => kinds[row] = kind,
                None => kept[row] = false,
            }
        }
        let kept = BooleanArray::from(kept);
        let rows = RowBatch::new(rows.batch, kinds).filter(&kept)?;
        failed_rows.pass_origins(|| Some(origins()?.filtered(Some(kept))));
        Ok(rows)
    }

    /// The next batch of output that a reply allows.
    pub fn next_output(
        &mut self,
        spec: &FunctionCallSpec,
        reply: &CallReply,
        schema: &SchemaRef,
        failed_rows: Option<&FailedRows>,
    ) -> Result<RowBatch, OperatorError> {
        self.check(&spec.call, reply)?;
        let rows = match spec.output {
            CallOutput::Value => self.with_values(reply, schema)?,
            CallOutput::Array => self.with_arrays(&spec.call, reply, schema)?,
            CallOutput::Rows { is_outer } => return self.with_rows(reply, is_outer, schema, failed_rows),
        };
        match failed_rows {
            Some(failed_rows) => self.without_failed(rows, failed_rows),
            None => Ok(rows),
        }
    }

    /// Fails if the reply does not continue the earlier ones.
    fn check(&self, call: &UdfCall, reply: &CallReply) -> Result<(), OperatorError> {
        let (len, rows) = (self.request.num_rows(), request_rows(reply));
        let possible = self.rows_done..len.min(reply.rows_done.saturating_add(1));
        let is_possible = |row: &i32| usize::try_from(*row).is_ok_and(|row| possible.contains(&row));
        let is_valid = (self.rows_done..=len).contains(&reply.rows_done)
            && match call.description.kind {
                FunctionKind::Table => {
                    rows.len() == reply.batch.num_rows()
                        && (self.replied > 0 || rows.is_sorted() && rows.iter().all(is_possible))
                }
                _ => reply.batch.num_rows() == reply.rows_done - self.rows_done,
            };
        if is_valid {
            return Ok(());
        }
        let name = &call.function.name;
        let message =
            format!("protocol error in the runner of function '{name}': a reply does not match its request");
        Err(UdfError::new(UdfErrorKind::Crashed, message).into())
    }

    /// The next rows of the input, up to `end`, with one more column.
    fn append(
        &mut self,
        end: usize,
        column: ArrayRef,
        schema: &SchemaRef,
    ) -> Result<RowBatch, OperatorError> {
        let rows = self.rows.slice(self.next_row, end - self.next_row);
        self.next_row = end;
        let mut columns = rows.batch.columns().to_vec();
        columns.push(column);
        Ok(RowBatch {
            batch: batch_of(schema, columns, rows.len())?,
            kinds: rows.kinds,
        })
    }

    /// The rows that a reply of a scalar function completes, with their values.
    fn with_values(&mut self, reply: &CallReply, schema: &SchemaRef) -> Result<RowBatch, OperatorError> {
        let end = self.input_row(reply.rows_done);
        let mut values = reply.batch.column(0).clone();
        self.replied = values.len();
        if let Some(called) = &self.called {
            let mut indexes = vec![None; end - self.next_row];
            for (index, row) in called[self.rows_done..reply.rows_done].iter().enumerate() {
                indexes[row - self.next_row] = Some(index as u32);
            }
            values = take_or_null(&values, indexes)?;
        }
        self.append(end, values, schema)
    }

    /// The next batch of a table function's rows, each with its row of the input.
    fn with_rows(
        &mut self,
        reply: &CallReply,
        is_outer: bool,
        schema: &SchemaRef,
        failed_rows: Option<&FailedRows>,
    ) -> Result<RowBatch, OperatorError> {
        let rows_max = fan_out::rows_max(self.rows.batch.columns());
        let request_rows = request_rows(reply);
        let (mut inputs, mut results) = (Vec::<u32>::new(), Vec::new());
        while inputs.len() < rows_max {
            let request_row = request_rows.get(self.replied).map(|row| *row as usize);
            if self.next_row < self.input_row(request_row.unwrap_or(reply.rows_done)) {
                if !std::mem::take(&mut self.has_result) && is_outer && !self.failed.contains(&self.next_row)
                {
                    inputs.push(self.next_row as u32);
                    results.push(None);
                }
                self.next_row += 1;
            } else if request_row.is_some() && self.failed.contains(&self.next_row) {
                self.replied += 1;
            } else if request_row.is_some() {
                inputs.push(self.next_row as u32);
                results.push(Some(self.replied as u32));
                self.replied += 1;
                self.has_result = true;
            } else {
                break;
            }
        }
        let kinds = inputs.iter().map(|row| self.rows.kind(*row as usize)).collect();
        let inputs = UInt32Array::from(inputs);
        let mut columns = take_arrays(self.rows.batch.columns(), &inputs, None)?;
        columns.extend(columns_of(take_or_null(reply.batch.column(0), results)?)?);
        let rows = RowBatch::new(batch_of(schema, columns, inputs.len())?, kinds);
        if let Some(failed_rows) = failed_rows {
            failed_rows.pass_origins(|| {
                Some(
                    self.origins
                        .clone()?
                        .mapped(move |row| inputs.value(row) as usize),
                )
            });
        }
        Ok(rows)
    }

    /// The rows that a reply of a table function completes, each with an array of all that the function has emitted for it.
    fn with_arrays(
        &mut self,
        call: &UdfCall,
        reply: &CallReply,
        schema: &SchemaRef,
    ) -> Result<RowBatch, OperatorError> {
        let Some(DataType::List(element)) = schema.fields().last().map(|field| field.data_type()) else {
            return Err(OperatorError::invalid_plan(
                "the rows of a table function are collected into an ARRAY",
            ));
        };
        let (values, request_rows) = (reply.batch.column(0), request_rows(reply));
        let end = self.input_row(reply.rows_done);
        let complete = request_rows.partition_point(|row| (*row as usize) < reply.rows_done);
        let mut lengths = vec![0usize; end - self.next_row];
        let mut parts: Vec<ArrayRef> = Vec::new();
        if let Some(first) = lengths.first_mut() {
            parts = std::mem::take(&mut self.collected);
            self.collected_bytes = 0;
            *first = parts.iter().map(|part| part.len()).sum::<usize>();
        }
        for row in &request_rows[..complete] {
            lengths[self.input_row(*row as usize) - self.next_row] += 1;
        }
        parts.push(values.slice(0, complete));
        if complete < values.len() {
            self.collect(call, values.slice(complete, values.len() - complete), end)?;
        }
        self.replied = values.len();
        let parts: Vec<&dyn Array> = parts.iter().map(|part| part.as_ref()).collect();
        let offsets = OffsetBuffer::from_lengths(lengths);
        let arrays = ListArray::try_new(element.clone(), offsets, concat(&parts)?, None)?;
        self.append(end, Arc::new(arrays), schema)
    }

    /// Keeps results for this row of the input, which is not done yet.
    fn collect(&mut self, call: &UdfCall, values: ArrayRef, row: usize) -> Result<(), OperatorError> {
        self.collected_bytes += values.to_data().get_slice_memory_size()?;
        self.collected.push(values);
        if self.collected_bytes <= COLLECTED_BYTES_MAX {
            return Ok(());
        }
        let message = format!(
            "table function '{}' has emitted more than {} MiB for one row, which state must keep for the row's retraction; if \
             the function is deterministic, set 'user-code.trust-deterministic' = 'true'",
            call.function.name,
            COLLECTED_BYTES_MAX >> 20
        );
        Err(OperatorError::invalid_row(message).at_row(row))
    }
}
