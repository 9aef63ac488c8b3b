//! User-defined functions that run in the test's thread: `CREATE FUNCTION twice AS 'test.Twice'`. Replies come late and in parts.
//!
//! | class | kind | result |
//! |---|---|---|
//! | `test.Twice` | scalar | Twice its argument, or three times if a jar has `v2` in its name |
//! | `test.Strict` | scalar | Its argument. It throws for NULL and for a negative number. |
//! | `test.Random` | scalar | A random number below 1,000, for any arguments. It claims to be deterministic. |
//! | `test.Draw` | scalar | A random number below its argument. It throws unless that is positive. |
//! | `test.Flaky` | scalar | Its argument. It throws in two calls of three, at random. |
//! | `test.Exit` | scalar | Its runner crashes. |
//! | `test.Series` | table | The numbers from 1 to its argument |
//! | `test.RandomRows` | table | Up to three random numbers below 5. It claims to be deterministic. |
//! | `test.Sum`, `test.WholeSum` | aggregate | The sum. The first can retract, and the second needs whole groups. |
//! | `test.Count` | aggregate | The number of values |
//! | `test.Max` | aggregate | The greatest number. It is the only one that cannot merge. |
//! | `test.Concat` | aggregate | Its strings, joined by vertical bars |
//!
//! All numbers are `BIGINT`s, and every function throws for 13013. A jar named `layout` changes the accumulators' type,
//! and one named `tenfold` multiplies sums by ten. With one named `released`, a call is described as release 0.4.0 did.
//! With one named `unmerged`, no function can merge.

use super::aggregate_functions::TestAggregator;
use super::{HarnessError, SeededCounter};
use arrow::array::{Array, ArrayRef, AsArray, BinaryArray, Int32Array, Int64Array, StringArray, StructArray};
use arrow::datatypes::{DataType, Int64Type};
use arrow::error::ArrowError;
use arrow::record_batch::RecordBatch;
use holdfast_common::clock::Random;
use holdfast_common::keygroup::key_hash;
use holdfast_common::limits::BATCH_ROWS;
use holdfast_dataflow::connector::{ConnectorRegistry, Wake};
use holdfast_dataflow::udf::{
    Artifact, ArtifactKind, CallContext, CallDescription, CallReply, DescribeRequest, FunctionChannel,
    FunctionKind, FunctionResolver, FunctionRuntime, RowFailure, UdfCall, UdfError, UdfErrorKind,
    UdfIdentity,
};
use holdfast_sql::SqlSession;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

const BAD_NUMBER: i64 = 13013;
const EXCEPTION: &str =
    "java.lang.IllegalArgumentException: bad number\n\tat test.Function.eval(Function.java:7)";

/// The script of the one job in `script`, with the descriptions of its calls. A script without test functions stays as it is.
///
/// # Errors
/// If the script is wrong.
pub fn resolve_functions(script: &str, registry: &dyn ConnectorRegistry) -> Result<String, HarnessError> {
    if !script.contains(" AS 'test.") {
        return Ok(script.to_owned());
    }
    let mut session = SqlSession::default();
    session.functions = Some(Arc::new(TestFunctionResolver));
    let analyzed = session.read(script, registry)?;
    let job = analyzed.scripts().next().ok_or("the script has no job")?;
    Ok(job.to_owned())
}

#[derive(Debug)]
struct TestFunctionResolver;

fn has_jar(function: &UdfIdentity, word: &str) -> bool {
    function.artifacts.iter().any(|jar| jar.name.contains(word))
}

impl FunctionResolver for TestFunctionResolver {
    fn artifact(&self, kind: ArtifactKind, location: &str) -> Result<Artifact, UdfError> {
        Ok(Artifact {
            kind,
            name: location.to_owned(),
            sha256: format!("{:016x}", key_hash(location.as_bytes())).repeat(4),
            bytes: 1,
        })
    }

    fn describe(&self, request: &DescribeRequest) -> Result<CallDescription, UdfError> {
        let class = request.function.class.as_str();
        let (kind, argument, result) = match class {
            "test.Twice" | "test.Strict" | "test.Random" | "test.Draw" | "test.Flaky" | "test.Exit" => {
                (FunctionKind::Scalar, "BIGINT", "BIGINT")
            }
            "test.Series" | "test.RandomRows" => (FunctionKind::Table, "BIGINT", "ROW<`n` BIGINT>"),
            "test.Sum" | "test.WholeSum" | "test.Max" | "test.Count" => {
                (FunctionKind::Aggregate, "BIGINT", "BIGINT")
            }
            "test.Concat" => (FunctionKind::Aggregate, "STRING", "STRING"),
            _ => {
                return Err(UdfError::new(
                    UdfErrorKind::NotFound,
                    format!("class {class} not found"),
                ));
            }
        };
        let layout = if has_jar(&request.function, "layout") {
            "other values"
        } else {
            "values"
        };
        Ok(CallDescription {
            descriptor_set: None,
            kind,
            arguments: vec![argument.to_owned(); request.arguments.len()],
            result: result.to_owned(),
            accumulator: (kind == FunctionKind::Aggregate).then(|| layout.to_owned()),
            is_deterministic: class != "test.Draw",
            can_retract: class == "test.Sum",
            can_merge: (kind == FunctionKind::Aggregate && !has_jar(&request.function, "released"))
                .then_some(class != "test.Max" && !has_jar(&request.function, "unmerged")),
            needs_whole_group: class == "test.WholeSum",
            requires_over: false,
        })
    }
}

/// Runs the test functions of one job, through all its attempts. Clones share their counters.
#[derive(Clone, Default)]
pub struct TestFunctions {
    random: Arc<SeededCounter>,
    rows_sent: Arc<AtomicU64>,
    aggregate_calls: Arc<AtomicU64>,
    view_bytes_sent: Arc<AtomicU64>,
    has_worked: Arc<AtomicBool>,
}

impl TestFunctions {
    /// The rows of all requests so far.
    #[must_use]
    pub fn rows_sent(&self) -> u64 {
        self.rows_sent.load(Ordering::Relaxed)
    }

    /// The calls of `accumulate`, `retract` and `merge` so far.
    #[must_use]
    pub fn aggregate_calls(&self) -> u64 {
        self.aggregate_calls.load(Ordering::Relaxed)
    }

    /// The bytes of view logs in all requests so far.
    #[must_use]
    pub fn view_bytes_sent(&self) -> u64 {
        self.view_bytes_sent.load(Ordering::Relaxed)
    }

    /// Whether a request has been pending since the last call. A task that waits for a reply looks idle.
    pub(super) fn take_has_worked(&self) -> bool {
        self.has_worked.swap(false, Ordering::Relaxed)
    }

    fn below(&self, end: usize) -> usize {
        (self.random.next_u64() % end as u64) as usize
    }
}

impl FunctionRuntime for TestFunctions {
    fn open(&self, call: &UdfCall, context: CallContext) -> Result<Box<dyn FunctionChannel>, UdfError> {
        Ok(Box::new(TestFunctionChannel {
            call: call.clone(),
            shared: self.clone(),
            wake: context.wake,
            aggregator: TestAggregator::default(),
            answers: VecDeque::new(),
            is_due: false,
        }))
    }
}

/// The whole answer to a request.
struct TestAnswer {
    batch: RecordBatch,
    /// For each of its rows, the request's row.
    request_rows: Vec<usize>,
    request_len: usize,
    failures: Vec<RowFailure>,
    /// Its rows that earlier replies had.
    sent: usize,
}

struct TestFunctionChannel {
    call: UdfCall,
    shared: TestFunctions,
    wake: Wake,
    aggregator: TestAggregator,
    answers: VecDeque<TestAnswer>,
    /// Every other poll finds nothing.
    is_due: bool,
}

fn failure_of(row: usize) -> RowFailure {
    RowFailure {
        row,
        message: EXCEPTION.to_owned(),
    }
}

impl TestFunctionChannel {
    /// What a scalar or table function emits for one row; `None` if it throws.
    fn evaluate(&self, argument: Option<i64>) -> Option<Vec<Option<i64>>> {
        let random = |end: usize| Some(self.shared.below(end) as i64);
        let factor = if has_jar(&self.call.function, "v2") { 3 } else { 2 };
        Some(match self.call.function.class.as_str() {
            _ if argument == Some(BAD_NUMBER) => return None,
            "test.Twice" => vec![argument.map(|number| number * factor)],
            "test.Random" => vec![random(1000)],
            "test.Draw" => vec![random(usize::try_from(argument?).ok().filter(|end| *end > 0)?)],
            "test.Flaky" => (self.shared.below(3) == 0).then(|| vec![argument])?,
            "test.Series" => (1..=argument.unwrap_or(0)).map(Some).collect(),
            "test.RandomRows" => (0..self.shared.below(4)).map(|_| random(5)).collect(),
            _ => vec![Some(argument.filter(|number| *number >= 0)?)],
        })
    }

    fn answer_rows(&self, request: &RecordBatch) -> Result<TestAnswer, ArrowError> {
        let numbers = request
            .columns()
            .first()
            .map(|column| column.as_primitive::<Int64Type>());
        let (mut values, mut request_rows, mut failures) =
            (Vec::<Option<i64>>::new(), Vec::<usize>::new(), Vec::new());
        for row in 0..request.num_rows() {
            let argument = numbers
                .filter(|numbers| numbers.is_valid(row))
                .map(|numbers| numbers.value(row));
            match self.evaluate(argument) {
                Some(results) => values.extend(results),
                None => {
                    failures.push(failure_of(row));
                    values.extend((self.call.description.kind == FunctionKind::Scalar).then_some(None));
                }
            }
            request_rows.resize(values.len(), row);
        }
        let values: ArrayRef = Arc::new(Int64Array::from(values));
        let columns: Vec<ArrayRef> = match &self.call.result {
            DataType::Struct(fields) => vec![
                Arc::new(StructArray::try_new(fields.clone(), vec![values], None)?) as ArrayRef,
                Arc::new(Int32Array::from_iter_values(
                    request_rows.iter().map(|row| *row as i32),
                )),
            ],
            _ => vec![values],
        };
        Ok(TestAnswer {
            batch: RecordBatch::try_new(self.call.reply_schema(), columns)?,
            request_rows,
            request_len: request.num_rows(),
            failures,
            sent: 0,
        })
    }

    fn answer_groups(&mut self, request: &RecordBatch) -> Result<TestAnswer, ArrowError> {
        let function = &self.call.function;
        let rows = self
            .aggregator
            .answer(request, &BAD_NUMBER.to_string(), |group| {
                value_of(function, group)
            })?;
        let logs = request.column(5).as_binary::<i32>().value_data().len();
        self.shared
            .aggregate_calls
            .fetch_add(rows.calls, Ordering::Relaxed);
        self.shared
            .view_bytes_sent
            .fetch_add(logs as u64, Ordering::Relaxed);
        let values = arrow::compute::cast(&StringArray::from(rows.values), &self.call.result)?;
        let accumulators: ArrayRef = Arc::new(rows.accumulators.into_iter().collect::<BinaryArray>());
        let views: ArrayRef = Arc::new(rows.views.into_iter().collect::<BinaryArray>());
        let batch = RecordBatch::try_new(self.call.reply_schema(), vec![values, accumulators, views])?;
        let replied = rows.failed_row.map_or(request.num_rows(), |_| 0);
        Ok(TestAnswer {
            batch: batch.slice(0, replied),
            request_rows: (0..replied).collect(),
            request_len: request.num_rows(),
            failures: rows.failed_row.into_iter().map(failure_of).collect(),
            sent: 0,
        })
    }
}

/// An aggregate function's value as text. All but a count are NULL without values.
fn value_of(function: &UdfIdentity, group: &[String]) -> Option<String> {
    let numbers = group.iter().filter_map(|text| text.parse::<i64>().ok());
    match function.class.as_str() {
        "test.Count" => Some(group.len().to_string()),
        _ if group.is_empty() => None,
        "test.Concat" => Some(group.join("|")),
        "test.Max" => numbers.max().map(|max| max.to_string()),
        _ if has_jar(function, "tenfold") => Some((10 * numbers.sum::<i64>()).to_string()),
        _ => Some(numbers.sum::<i64>().to_string()),
    }
}

impl FunctionChannel for TestFunctionChannel {
    fn send(&mut self, request: RecordBatch) -> Result<(), UdfError> {
        assert!(request.num_rows() > 0, "a request has no rows");
        self.shared
            .rows_sent
            .fetch_add(request.num_rows() as u64, Ordering::Relaxed);
        self.shared.has_worked.store(true, Ordering::Relaxed);
        let answer = match self.call.description.kind {
            FunctionKind::Aggregate => self.answer_groups(&request),
            FunctionKind::Scalar | FunctionKind::Table => self.answer_rows(&request),
        };
        let answer = answer.map_err(|error| UdfError::new(UdfErrorKind::Invalid, error.to_string()))?;
        self.answers.push_back(answer);
        Ok(())
    }

    fn poll_close(&mut self) -> Result<bool, UdfError> {
        assert!(
            self.answers.is_empty(),
            "a function is closed before its last reply"
        );
        Ok(true)
    }

    fn poll(&mut self) -> Result<Option<CallReply>, UdfError> {
        if self.call.function.class == "test.Exit" {
            return Err(UdfError::new(UdfErrorKind::Crashed, "the runner has exited"));
        }
        let Some(answer) = self.answers.front_mut() else {
            return Ok(None);
        };
        self.shared.has_worked.store(true, Ordering::Relaxed);
        self.wake.wake();
        self.is_due = !self.is_due;
        if self.is_due {
            return Ok(None);
        }
        let left = answer.request_rows.len() - answer.sent;
        let len = left.min(BATCH_ROWS).min(1 + self.shared.below(left + 2));
        let batch = answer.batch.slice(answer.sent, len);
        answer.sent += len;
        let next = answer.request_rows.get(answer.sent);
        let rows_done = next.copied().unwrap_or(answer.request_len);
        let failures = answer
            .failures
            .extract_if(.., |failure| failure.row < rows_done)
            .collect();
        if rows_done == answer.request_len {
            self.answers.pop_front();
        }
        Ok(Some(CallReply {
            batch,
            rows_done,
            failures,
        }))
    }
}
