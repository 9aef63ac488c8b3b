//! How an operator calls a user-defined function without blocking its slot thread.

use super::{UdfCall, UdfError};
use crate::connector::Wake;
use arrow::datatypes::{DataType, Field};
use arrow::record_batch::RecordBatch;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

/// How a worker's memory report names a job's runners, in the place of an operator.
pub const RUNNER_LABEL: &str = "the runner of user-defined functions";
/// How a job's runners are made to fit.
pub const RUNNER_REMEDY: &str = "check the job's functions for a leak, lower 'user-code.memory.size', which also sizes Java's heap, \
                                 or start workers with more memory";

/// The runners of one job on one worker.
pub trait FunctionRuntime: Send + Sync {
    /// Creates an instance of the function. It does not block: a runner that fails to start fails the channel's next poll.
    ///
    /// # Errors
    /// If the worker does not allow the function.
    fn open(&self, call: &UdfCall, context: CallContext) -> Result<Box<dyn FunctionChannel>, UdfError>;

    /// The memory of the runners, which the runtime keeps current; `None` if it has no processes.
    fn memory_bytes(&self) -> Option<Arc<AtomicU64>> {
        None
    }
}

impl std::fmt::Debug for dyn FunctionRuntime {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("FunctionRuntime")
    }
}

/// The subtask that calls a function.
#[derive(Clone)]
pub struct CallContext {
    /// Its index.
    pub subtask: u32,
    /// The number of its vertex's subtasks.
    pub parallelism: u32,
    /// Called when [`FunctionChannel::poll`] has something new to return.
    pub wake: Wake,
}

/// One instance of a function. Requests are answered in their order, and several may be pending. Dropping it closes the instance.
pub trait FunctionChannel: Send {
    /// Queues a request of at least one row. Its columns are the arguments, already cast; a function without arguments gets a
    /// batch without columns. For an aggregate function, [`aggregate_request_fields`] come before them.
    ///
    /// # Errors
    /// If the channel has failed.
    fn send(&mut self, request: RecordBatch) -> Result<(), UdfError>;

    /// The next reply to the oldest request that is not answered completely, if it has arrived.
    ///
    /// # Errors
    /// If the function cannot be opened, or its runner has crashed or timed out. The channel stays failed.
    fn poll(&mut self) -> Result<Option<CallReply>, UdfError>;

    /// Closes the instance after the last reply. Returns whether that is done; the task is woken when it is.
    ///
    /// # Errors
    /// If the channel has failed, or the function's `close` does.
    fn poll_close(&mut self) -> Result<bool, UdfError>;
}

/// A part of the answer to a request.
#[derive(Debug, Clone)]
pub struct CallReply {
    /// It has the schema [`UdfCall::reply_schema`].
    ///
    /// - A scalar or aggregate function gives one row for each row that was done since the previous reply.
    /// - A table function gives its rows in order, each with the index of the request's row. The last ones may belong to the row
    ///   that is not done yet.
    pub batch: RecordBatch,
    /// How many rows of the request are done, those of earlier replies included. The request is answered when all are.
    pub rows_done: usize,
    /// The rows among those done since the previous reply for which the function has thrown an exception, in order. Their values
    /// are NULL and must not be used. An aggregate function stops at its first exception: that reply has no rows and ends the
    /// request, and all values and accumulators of the request are void.
    pub failures: Vec<RowFailure>,
}

/// An exception of a function.
#[derive(Debug, Clone, PartialEq, Eq, serde::Deserialize)]
pub struct RowFailure {
    /// The index of the request's row.
    pub row: usize,
    /// The exception with its stack trace.
    pub message: String,
}

/// What a row of a request does to its group's accumulator. The numbers are part of the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(i8)]
pub enum AggregateAction {
    /// Nothing, as for a row that a `FILTER` excludes, or that only asks for the value.
    Keep = 0,
    /// Calls `accumulate`.
    Accumulate = 1,
    /// Calls `retract`.
    Retract = 2,
    /// Replaces the accumulator by a new one.
    Reset = 3,
}

/// The columns that precede the arguments in a request to an aggregate function. The runner keeps nothing between requests.
///
/// - `group` numbers the request's groups from 0, in the order of their first rows.
/// - `accumulator` is read in a group's first row only. NULL there stands for a new accumulator.
/// - `action` is an [`AggregateAction`].
/// - `emit` asks for the function's value after the action. The reply's `value` is NULL in other rows.
/// - `store` asks for the serialized accumulator after the action and the value. The reply's `accumulator` is NULL in other rows.
#[must_use]
pub fn aggregate_request_fields() -> [Field; 5] {
    [
        Field::new("group", DataType::Int32, false),
        Field::new("accumulator", DataType::Binary, true),
        Field::new("action", DataType::Int8, false),
        Field::new("emit", DataType::Boolean, false),
        Field::new("store", DataType::Boolean, false),
    ]
}
