//! Builds the requests of one step to an operator's user-defined aggregate functions, and collects their replies.

use crate::flow::debloat::WaitReason;
use crate::operators::OperatorError;
use crate::operators::registry::OperatorContext;
use crate::state::StateError;
use crate::state::bytes::{StateReader, StateWriter};
use crate::state::table::{EntryIndex, SmallBytes};
use arrow::array::{
    Array, ArrayRef, AsArray, BinaryArray, BinaryBuilder, BooleanArray, Int8Array, Int32Array, UInt32Array,
    new_null_array,
};
use arrow::compute::{concat_batches, take};
use arrow::datatypes::{Field, Schema};
use arrow::error::ArrowError;
use arrow::record_batch::RecordBatch;
use holdfast_dataflow::operator::UserAggregateCall;
use holdfast_dataflow::udf::{
    AggregateAction, FunctionChannel, UdfError, UdfErrorKind, aggregate_request_fields,
};
use std::sync::Arc;

/// Bytes of accumulators after which a step accepts no further group. It is twice the default limit of one accumulator.
const ACCUMULATOR_BYTES_MAX: usize = 32 << 20;
/// Bytes of results after which a step ends: each row of a growing list repeats the whole list.
pub(super) const RESULT_BYTES_MAX: usize = 16 << 20;
/// Results that any group may have in one step. A larger group may double its rows, so that the size of the last step's results
/// predicts that of the next one's.
const GROUP_RESULTS_MIN: i64 = 512;

/// The serialized accumulators of one group.
#[derive(Clone, Default)]
pub(super) struct UserAccumulators {
    /// One for each call; none before the group's first step has ended.
    serialized: Box<[SmallBytes]>,
    /// The group's number in the current step. Not stored.
    number: Option<u32>,
}

impl UserAccumulators {
    /// Whether the current step has the group.
    pub fn is_requested(&self) -> bool {
        self.number.is_some()
    }

    pub fn serialized(&self) -> &[SmallBytes] {
        &self.serialized
    }

    pub fn heap_bytes(&self) -> usize {
        let bytes = |one: &SmallBytes| size_of::<SmallBytes>() + one.heap_bytes();
        self.serialized.iter().map(bytes).sum()
    }

    pub fn encode(&self, out: &mut StateWriter) {
        out.u32(self.serialized.len() as u32);
        self.serialized.iter().for_each(|one| out.bytes(one));
    }

    pub fn decode(from: &mut StateReader<'_>) -> Result<Self, StateError> {
        let mut serialized = Vec::new();
        for _ in 0..from.u32()? {
            serialized.push(SmallBytes::from_slice(from.bytes()?));
        }
        Ok(Self {
            serialized: serialized.into(),
            number: None,
        })
    }
}

/// Where an operator finds a group again when its step ends.
#[derive(Clone, Copy)]
pub(super) struct GroupPlace {
    pub slot: EntryIndex,
    /// The end of its window; 0 without one.
    pub end_ms: i64,
}

impl GroupPlace {
    /// The only group of a key.
    pub fn of(slot: EntryIndex) -> Self {
        Self { slot, end_ms: 0 }
    }
}

/// The rows of a request, apart from accumulators and arguments.
#[derive(Default)]
pub(super) struct RequestRows {
    groups: Vec<i32>,
    /// The row that has the arguments, if there are any.
    inputs: Vec<Option<u32>>,
    actions: Vec<AggregateAction>,
    pub emits: Vec<bool>,
    stores: Vec<bool>,
}

impl RequestRows {
    pub fn row_count(&self) -> usize {
        self.groups.len()
    }

    #[inline]
    pub fn push(&mut self, group: usize, input: Option<usize>, action: AggregateAction) {
        self.groups.push(group as i32);
        self.inputs.push(input.map(|row| row as u32));
        self.actions.push(action);
        self.emits.push(false);
        self.stores.push(false);
    }

    /// The request. A row whose input fails the `filter` leaves its accumulator as it is.
    pub fn batch(
        &self,
        accumulators: BinaryArray,
        arguments: &[ArrayRef],
        filter: Option<&BooleanArray>,
    ) -> Result<RecordBatch, ArrowError> {
        let action = |(action, input): (&AggregateAction, &Option<u32>)| match filter.zip(*input) {
            Some((filter, row)) if filter.is_null(row as usize) || !filter.value(row as usize) => {
                AggregateAction::Keep as i8
            }
            _ => *action as i8,
        };
        let actions = self.actions.iter().zip(&self.inputs).map(action);
        let mut columns: Vec<ArrayRef> = vec![
            Arc::new(Int32Array::from(self.groups.clone())),
            Arc::new(accumulators),
            Arc::new(Int8Array::from_iter_values(actions)),
            Arc::new(BooleanArray::from(self.emits.clone())),
            Arc::new(BooleanArray::from(self.stores.clone())),
        ];
        let mut fields = aggregate_request_fields().to_vec();
        let inputs: UInt32Array = self.inputs.iter().copied().collect();
        for (index, argument) in arguments.iter().enumerate() {
            let ty = argument.data_type();
            fields.push(Field::new(format!("argument{index}"), ty.clone(), true));
            columns.push(match argument.is_empty() {
                true => new_null_array(ty, inputs.len()),
                false => take(argument, &inputs, None)?,
            });
        }
        RecordBatch::try_new(Arc::new(Schema::new(fields)), columns)
    }
}

/// One group of the current step.
struct RequestedGroup {
    /// `None` if its accumulators are not needed after the step.
    place: Option<GroupPlace>,
    last_row: usize,
    results: i64,
}

/// The instance of one function, with its part of the current step.
struct OpenCall {
    spec: UserAggregateCall,
    channel: Box<dyn FunctionChannel>,
    accumulators: BinaryBuilder,
    /// The arguments that were sent, for the message of an exception.
    arguments: Vec<ArrayRef>,
    replies: Vec<RecordBatch>,
    awaited_rows: usize,
}

/// The functions of an operator, and its current step.
pub(super) struct UserCalls {
    calls: Vec<OpenCall>,
    rows: RequestRows,
    groups: Vec<RequestedGroup>,
    /// For each result, its row of the request.
    results: Vec<u32>,
    accumulator_bytes: usize,
    /// The mean size of the last step's results.
    bytes_per_result: usize,
    has_fast_growing_group: bool,
}

/// What the functions have made of one step.
pub(super) struct StepReplies {
    /// For each function, one value for each call of [`UserCalls::emit`].
    pub values: Vec<ArrayRef>,
    /// The groups that go on, each with its row for [`Self::store`].
    pub groups: Vec<(GroupPlace, usize)>,
    accumulators: Vec<BinaryArray>,
}

impl StepReplies {
    /// Gives a group its new accumulators.
    #[inline]
    pub fn store(&self, row: usize, group: &mut UserAccumulators) {
        if group.serialized.len() != self.accumulators.len() {
            group.serialized = vec![SmallBytes::default(); self.accumulators.len()].into();
        }
        for (stored, replied) in group.serialized.iter_mut().zip(&self.accumulators) {
            stored.set(replied.value(row), &[]);
        }
        group.number = None;
    }
}

/// The error for a reply that does not answer its request.
pub(super) fn reply_mismatch(function: &str) -> UdfError {
    let message =
        format!("protocol error in the runner of function '{function}': a reply does not match its request");
    UdfError::new(UdfErrorKind::Crashed, message)
}

impl UserCalls {
    pub fn open(specs: &[UserAggregateCall], context: &OperatorContext<'_>) -> Result<Self, OperatorError> {
        let mut calls = Vec::with_capacity(specs.len());
        for spec in specs {
            calls.push(OpenCall {
                spec: spec.clone(),
                channel: context.open_function(&spec.call)?,
                accumulators: BinaryBuilder::new(),
                arguments: Vec::new(),
                replies: Vec::new(),
                awaited_rows: 0,
            });
        }
        Ok(Self {
            calls,
            rows: RequestRows::default(),
            groups: Vec::new(),
            results: Vec::new(),
            accumulator_bytes: 0,
            bytes_per_result: 0,
            has_fast_growing_group: false,
        })
    }

    /// The rows of the step so far.
    pub fn row_count(&self) -> usize {
        self.rows.row_count()
    }

    /// Whether the step is to end before the next row. `is_requested`: the step has that row's group already.
    #[inline]
    pub fn is_full(&self, is_requested: bool) -> bool {
        self.has_fast_growing_group
            || self.results.len() * self.bytes_per_result > RESULT_BYTES_MAX
            || !is_requested && self.accumulator_bytes >= ACCUMULATOR_BYTES_MAX
    }

    /// Adds an action on a group, with the arguments of an input row. Only a group with a `place` gets new accumulators.
    #[inline]
    pub fn push(
        &mut self,
        place: Option<GroupPlace>,
        group: &mut UserAccumulators,
        input: Option<usize>,
        action: AggregateAction,
    ) {
        let is_first = group.number.is_none();
        let number = *group.number.get_or_insert(self.groups.len() as u32) as usize;
        if is_first {
            self.groups.push(RequestedGroup {
                place,
                last_row: 0,
                results: 0,
            });
        }
        for (index, call) in self.calls.iter_mut().enumerate() {
            match group.serialized.get(index).filter(|_| is_first) {
                Some(bytes) => {
                    self.accumulator_bytes += bytes.len();
                    call.accumulators.append_value(&bytes[..]);
                }
                None => call.accumulators.append_null(),
            }
        }
        self.groups[number].last_row = self.rows.row_count();
        self.rows.push(number, input, action);
    }

    /// Asks for the values of a group of so many rows, after its last action in this step.
    #[inline]
    pub fn emit(&mut self, group: &UserAccumulators, rows: i64) {
        debug_assert!(
            group.is_requested(),
            "a result is asked of a group that the step lacks"
        );
        let requested = &mut self.groups[group.number.unwrap_or(0) as usize];
        requested.results += 1;
        self.has_fast_growing_group |= requested.results >= GROUP_RESULTS_MIN.max(rows / 2);
        self.rows.emits[requested.last_row] = true;
        self.results.push(requested.last_row as u32);
    }

    /// Drops the accumulators of a group that has lost its last row.
    pub fn forget(&mut self, group: &mut UserAccumulators) {
        if let Some(number) = std::mem::take(group).number {
            self.groups[number as usize].place = None;
        }
    }

    /// Sends the step's requests. `input` has the rows that it names.
    pub fn send(&mut self, input: &RecordBatch) -> Result<(), OperatorError> {
        if self.groups.is_empty() {
            return Ok(());
        }
        for group in &self.groups {
            self.rows.stores[group.last_row] = group.place.is_some();
        }
        for call in &mut self.calls {
            let arguments: Vec<ArrayRef> = call
                .spec
                .arguments
                .iter()
                .map(|at| input.column(*at).clone())
                .collect();
            let not_boolean =
                || OperatorError::invalid_plan("the FILTER column of an aggregate is not boolean");
            let filter = call
                .spec
                .filter
                .map(|at| input.column(at).as_boolean_opt().ok_or_else(not_boolean));
            let request = self
                .rows
                .batch(call.accumulators.finish(), &arguments, filter.transpose()?)?;
            call.arguments = request.columns()[request.num_columns() - arguments.len()..].to_vec();
            call.awaited_rows = request.num_rows();
            call.channel.send(request)?;
        }
        Ok(())
    }

    /// See [`FunctionChannel::poll_close`].
    pub fn poll_close(&mut self) -> Result<bool, OperatorError> {
        let mut calls = self.calls.iter_mut();
        calls.try_fold(true, |is_done, call| Ok(is_done && call.channel.poll_close()?))
    }

    /// Collects the replies that have arrived, and returns the wait for the others. It also notices a runner that fails between
    /// two steps.
    pub fn poll(&mut self) -> Result<Option<WaitReason>, OperatorError> {
        for call in &mut self.calls {
            while let Some(reply) = call.channel.poll()? {
                if let Some(failure) = reply.failures.first() {
                    return Err(OperatorError::function_exception(
                        &call.spec.call,
                        &call.arguments,
                        failure,
                    ));
                }
                let left = call.awaited_rows.checked_sub(reply.batch.num_rows());
                call.awaited_rows = left.ok_or_else(|| reply_mismatch(&call.spec.call.function.name))?;
                call.replies.push(reply.batch);
            }
        }
        let rows = self.row_count();
        Ok(self.is_waiting().then_some(WaitReason::Call { rows }))
    }

    /// Whether a reply is missing.
    pub fn is_waiting(&self) -> bool {
        self.calls.iter().any(|call| call.awaited_rows > 0)
    }

    /// Ends a step whose replies have all arrived.
    pub fn finish(&mut self) -> Result<StepReplies, OperatorError> {
        let results = UInt32Array::from(std::mem::take(&mut self.results));
        let stored = |group: RequestedGroup| Some((group.place?, group.last_row));
        let mut replies = StepReplies {
            values: Vec::new(),
            groups: self.groups.drain(..).filter_map(stored).collect(),
            accumulators: Vec::new(),
        };
        for call in &mut self.calls {
            let reply = concat_batches(&call.spec.call.reply_schema(), &std::mem::take(&mut call.replies))?;
            let has_all = |column: &&BinaryArray| replies.groups.iter().all(|(_, row)| column.is_valid(*row));
            let Some(accumulators) = reply.column(1).as_binary_opt::<i32>().filter(has_all) else {
                return Err(reply_mismatch(&call.spec.call.function.name).into());
            };
            replies.accumulators.push(accumulators.clone());
            replies.values.push(take(reply.column(0), &results, None)?);
            call.arguments.clear();
        }
        let bytes: usize = replies
            .values
            .iter()
            .map(|values| values.get_buffer_memory_size())
            .sum();
        self.bytes_per_result = bytes.checked_div(results.len()).unwrap_or(self.bytes_per_result);
        self.rows = RequestRows::default();
        self.accumulator_bytes = 0;
        self.has_fast_growing_group = false;
        Ok(replies)
    }
}
