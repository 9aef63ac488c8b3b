//! Calls a user-defined scalar or table function in its runner. The operator has no state: barriers, watermarks and further input
//! wait until the rows before them have their results. Meanwhile the task waits without blocking its slot thread.
//!
//! Rows keep their order and their kinds. Each reply is emitted before the next one is read, so a table function may emit any
//! number of rows.
//!
//! ```
//! # use holdfast_worker::testing::Example;
//! let mut series = Example::of("CREATE FUNCTION twice AS 'test.Twice'; CREATE FUNCTION series AS 'test.Series';
//!     SELECT twice(k), n FROM timed LEFT JOIN LATERAL TABLE(series(v)) AS s (n) ON TRUE");
//! assert_eq!(series.rows("1 2 0, 5 0 0"), "+I 2 1, +I 2 2, +I 10 null");
//! ```

mod inline;
mod request;
#[cfg(test)]
mod tests;
mod whole_rows;

pub use inline::SubtaskFunctions;

use super::calc::condition;
use super::failed_rows::split_at_failures;
use super::origins::shortest_prefix;
use super::registry::{BuildError, OperatorContext, OperatorFactory};
use super::user_aggregate::over_lists;
use super::{Collector, FailedRows, Operator, OperatorError, OperatorPoll, RuntimeProperties, batch_of};
use crate::flow::debloat::WaitReason;
use crate::state::KeyedState;
use arrow::array::{ArrayRef, BooleanArray};
use arrow::datatypes::{Field, Schema, SchemaRef};
use arrow::record_batch::RecordBatch;
use holdfast_common::features::CALL_OUTCOMES;
use holdfast_dataflow::failed_rows::FailedRowReplacement;
use holdfast_dataflow::operator::{CallOutput, FunctionCallSpec};
use holdfast_dataflow::retractions::RetractionRule;
use holdfast_dataflow::rows::RowBatch;
use holdfast_dataflow::udf::{CallReply, FunctionChannel};
use request::CalledBatch;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use whole_rows::WholeRows;

/// The operator of a [`FunctionCallSpec`].
struct FunctionCallOperator {
    spec: FunctionCallSpec,
    schema: SchemaRef,
    channel: Box<dyn FunctionChannel>,
    /// Its consumers need only the key of a retraction, whose other values may be missing. Such a row gets NULL without a call.
    retracts_by_key: bool,
    waiting: VecDeque<CalledBatch>,
    /// The next reply, until all its rows are emitted.
    reply: Option<CallReply>,
    failed_rows: Option<FailedRows>,
}

impl FunctionCallOperator {
    /// Selects the rows for which the function is called, and evaluates their arguments. The rows in `failed` are left out.
    fn prepare(&self, rows: RowBatch, failed: &[usize]) -> Result<CalledBatch, OperatorError> {
        let mut called: Option<Vec<usize>> = None;
        let mut selected = RowBatch::from(rows.batch.clone());
        if self.retracts_by_key && rows.kinds.is_some() || !failed.is_empty() {
            let is_called = |row| rows.kind(row).is_accumulate() || !self.retracts_by_key;
            let mut keep: Vec<bool> = (0..rows.len()).map(is_called).collect();
            failed.iter().for_each(|row| keep[*row] = false);
            let keep = BooleanArray::from(keep);
            selected = selected.filter(&keep)?;
            called = Some(true_rows(&keep));
        }
        if let Some(guard) = self.spec.guard.as_ref().filter(|_| !selected.is_empty()) {
            let keep = condition(guard, &selected.batch)?;
            selected = selected.filter(&keep)?;
            let mut kept = true_rows(&keep);
            if let Some(called) = &called {
                kept.iter_mut().for_each(|row| *row = called[*row]);
            }
            called = Some(kept);
        }
        let mut arguments: Vec<ArrayRef> = Vec::new();
        if !selected.is_empty() {
            for argument in &self.spec.arguments {
                arguments.push(argument.evaluate(&selected.batch)?);
            }
        }
        let field = |(index, column): (usize, &ArrayRef)| {
            Field::new(format!("argument{index}"), column.data_type().clone(), true)
        };
        let fields: Vec<Field> = arguments.iter().enumerate().map(field).collect();
        let request = batch_of(&Arc::new(Schema::new(fields)), arguments, selected.len())?;
        let called = called.filter(|called| called.len() < rows.len());
        Ok(CalledBatch::new(rows, called, request))
    }

    /// The error of the first row whose guard or arguments fail. It does not depend on where the batch begins and ends.
    fn first_error(&self, rows: &RowBatch) -> Option<OperatorError> {
        let end = shortest_prefix(rows.len(), |end| self.prepare(rows.slice(0, end), &[]).is_err());
        let row = end.checked_sub(1)?;
        Some(self.prepare(rows.slice(row, 1), &[]).err()?.at_row(row))
    }

    /// As [`Self::prepare`]. The rows whose guard or arguments fail become dead letters.
    fn prepare_or_reject(
        &self,
        rows: RowBatch,
        failed_rows: &FailedRows,
    ) -> Result<CalledBatch, OperatorError> {
        let mut errors: Vec<(usize, OperatorError)> = Vec::new();
        let mut batch = match self.prepare(rows.clone(), &[]) {
            Ok(batch) => batch,
            Err(_) => {
                let prepare =
                    |part: Range<usize>| self.prepare(rows.slice(part.start, part.len()), &[]).map(drop);
                let parts = split_at_failures(rows.len(), prepare)?.into_iter();
                errors.extend(parts.filter_map(|(part, result)| Some((part.start, result.err()?))));
                let failed: Vec<usize> = errors.iter().map(|(row, _)| *row).collect();
                self.prepare(rows, &failed)?
            }
        };
        batch.origins = failed_rows.input_origins();
        for (row, error) in errors {
            batch.reject(row, &error, failed_rows);
        }
        Ok(batch)
    }
}

fn true_rows(keep: &BooleanArray) -> Vec<usize> {
    let rows = keep.iter().enumerate();
    rows.filter_map(|(row, keep)| (keep == Some(true)).then_some(row))
        .collect()
}

impl Operator for FunctionCallOperator {
    fn properties(&self) -> RuntimeProperties {
        RuntimeProperties::PLAIN
    }

    fn state(&mut self) -> Option<&mut dyn KeyedState> {
        None
    }

    fn on_rows(
        &mut self,
        _input: usize,
        rows: RowBatch,
        _out: &mut dyn Collector,
    ) -> Result<(), OperatorError> {
        let batch = match &self.failed_rows {
            Some(failed_rows) => self.prepare_or_reject(rows, failed_rows)?,
            None => {
                let prepared = self.prepare(rows.clone(), &[]);
                prepared.map_err(|error| self.first_error(&rows).unwrap_or(error))?
            }
        };
        if batch.request.num_rows() > 0 {
            self.channel.send(batch.request.clone())?;
        }
        self.waiting.push_back(batch);
        Ok(())
    }

    /// It also polls an idle channel, so that a failed runner fails the task while no row arrives.
    fn poll(&mut self, _now_ms: u64) -> Result<OperatorPoll, OperatorError> {
        if self.reply.is_none() {
            self.reply = self.channel.poll()?;
        }
        let rows = self.waiting.front().map_or(0, |first| first.request.num_rows());
        let awaits_reply = self.reply.is_none() && rows > 0;
        Ok(OperatorPoll::waiting(
            awaits_reply.then_some(WaitReason::Call { rows }),
        ))
    }

    fn poll_close(&mut self) -> Result<bool, OperatorError> {
        Ok(self.channel.poll_close()?)
    }

    fn has_more(&self) -> bool {
        !self.waiting.is_empty()
    }

    fn drain(&mut self, out: &mut dyn Collector) -> Result<(), OperatorError> {
        let Some(batch) = self.waiting.front_mut() else {
            return Ok(());
        };
        let (call, is_called) = (&*self.spec.call, batch.request.num_rows() > 0);
        let failed_rows = self.failed_rows.as_ref();
        if let Some(reply) = self.reply.as_mut().filter(|_| is_called) {
            batch.take_failures(call, reply, failed_rows)?;
        }
        let no_reply;
        let reply = match &self.reply {
            _ if !is_called => {
                no_reply = CallReply {
                    batch: RecordBatch::new_empty(call.reply_schema()),
                    rows_done: 0,
                    failures: Vec::new(),
                };
                &no_reply
            }
            Some(reply) => reply,
            None => return Ok(()),
        };
        let rows = batch.next_output(&self.spec, reply, &self.schema, failed_rows)?;
        if is_called && batch.end_reply(reply) {
            self.reply = None;
        }
        if batch.is_emitted() {
            self.waiting.pop_front();
        }
        out.emit(rows)
    }
}

impl OperatorFactory for FunctionCallSpec {
    fn create(&self, context: OperatorContext<'_>) -> Result<Box<dyn Operator>, BuildError> {
        let mut spec = self.clone();
        for expr in spec.arguments.iter_mut().chain(&mut spec.guard) {
            if let Some(bound) = expr.with_runtime_context(&context.runtime) {
                *expr = bound;
            }
        }
        let takes_null = context
            .output
            .fields()
            .last()
            .is_some_and(|field| field.is_nullable());
        let mut channel = over_lists(&self.call, context.open_function(&self.call)?);
        if context.failed_rows.is_some() && matches!(self.output, CallOutput::Rows { .. }) {
            channel = Box::new(WholeRows::new(channel));
        }
        let mut failed_rows = context.failed_rows;
        if let Some(FailedRows { rule, .. }) = &mut failed_rows
            && rule.replacement == FailedRowReplacement::Outcome
            && context.subtask.feature_level < CALL_OUTCOMES
        {
            rule.replacement = FailedRowReplacement::Nothing;
        }
        Ok(Box::new(FunctionCallOperator {
            spec,
            schema: context.output.clone(),
            channel,
            retracts_by_key: takes_null && matches!(context.retractions, RetractionRule::LookupByKey),
            waiting: VecDeque::new(),
            reply: None,
            failed_rows,
        }))
    }
}
