//! Evaluates a body that reads its arguments several times, or only for some rows. Each argument is evaluated at most once for
//! each row, and only for the rows for which the body reads it.
//!
//! DataFusion evaluates the body over one column, which has the numbers of the rows. Its `CASE` passes only the undecided rows
//! on, so each [`read`] gets the numbers of the rows that need the argument.

use crate::{BoundFunction, FunctionError, Invocation, KernelResult, constant};
use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, RecordBatchOptions, UInt32Array, new_empty_array};
use arrow::compute::{interleave, take};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef, UInt32Type};
use datafusion_common::Column;
use datafusion_expr::Expr;
use datafusion_physical_expr::PhysicalExprRef;
use std::cell::RefCell;
use std::sync::Arc;

/// The column that a body is evaluated over.
const ROW_NUMBER: &str = "$row";
/// The name of the function of [`read`].
const READ: &str = "ARGUMENT";

thread_local! {
    /// The arguments of each body that this thread is evaluating, the innermost last. DataFusion passes only a batch down.
    static SCOPES: RefCell<Vec<Vec<ArgumentValues>>> = const { RefCell::new(Vec::new()) };
}

/// An expression with the columns that it reads.
#[derive(Debug)]
pub struct CompiledPart {
    pub schema: SchemaRef,
    pub expr: PhysicalExprRef,
}

impl CompiledPart {
    fn evaluate(&self, columns: Vec<ArrayRef>, rows: usize) -> KernelResult {
        let options = RecordBatchOptions::new().with_row_count(Some(rows));
        let batch = RecordBatch::try_new_with_options(Arc::clone(&self.schema), columns, &options)?;
        let values = self.expr.evaluate(&batch);
        values
            .and_then(|values| constant::into_array(values, rows))
            .map_err(|error| FunctionError::Operand(Box::new(error)))
    }
}

/// The schema of a body.
pub fn body_schema() -> Schema {
    Schema::new(vec![Field::new(ROW_NUMBER, DataType::UInt32, true)])
}

/// What a body has in the place of the argument with this index.
pub fn read(index: usize, ty: DataType, is_fallible: bool) -> Expr {
    let function = BoundFunction::with_parameters(READ, ty, index, read_argument).fallible(is_fallible);
    function.call(vec![Expr::Column(Column::new_unqualified(ROW_NUMBER))])
}

/// Whether an expression is a [`read`].
pub fn is_read(expr: &Expr) -> bool {
    BoundFunction::of(expr).is_some_and(|function| function.name == READ)
}

/// The function that evaluates a body. Its operands are the columns of the first argument, then those of the second, and so on.
pub fn function(body: CompiledPart, arguments: Vec<CompiledPart>, result: DataType) -> BoundFunction {
    let body = Arc::new(body);
    let arguments: Vec<Arc<CompiledPart>> = arguments.into_iter().map(Arc::new).collect();
    let identity = Arc::as_ptr(&body).addr();
    BoundFunction::with_parameters("LAZY", result, identity, move |call, _| {
        evaluate_body(call, &body, &arguments)
    })
}

fn evaluate_body(
    call: &Invocation<'_>,
    body: &CompiledPart,
    arguments: &[Arc<CompiledPart>],
) -> KernelResult {
    if call.rows == 0 {
        return Ok(new_empty_array(call.result));
    }
    let count = u32::try_from(call.rows).map_err(|_| internal("the batch has too many rows"))?;
    let mut columns = call.args.iter().cloned();
    let scope = arguments.iter().map(|argument| ArgumentValues {
        argument: Arc::clone(argument),
        columns: columns.by_ref().take(argument.schema.fields().len()).collect(),
        rows: call.rows,
        chunks: Vec::new(),
        places: Vec::new(),
    });
    let scope: Vec<ArgumentValues> = scope.collect();
    SCOPES.with_borrow_mut(|scopes| scopes.push(scope));
    let values = body.evaluate(vec![Arc::new(UInt32Array::from_iter_values(0..count))], call.rows);
    SCOPES.with_borrow_mut(Vec::pop);
    values
}

fn read_argument(call: &Invocation<'_>, index: &usize) -> KernelResult {
    if call.rows == 0 {
        return Ok(new_empty_array(call.result));
    }
    let outside = || internal("an argument is read outside of its body");
    let rows = call.args[0]
        .as_primitive_opt::<UInt32Type>()
        .ok_or_else(outside)?;
    // The argument is written in the enclosing body, so its own reads must find that scope.
    let mut scope = SCOPES.with_borrow_mut(Vec::pop).ok_or_else(outside)?;
    let values = scope
        .get_mut(*index)
        .ok_or_else(outside)
        .and_then(|values| values.at(rows));
    SCOPES.with_borrow_mut(|scopes| scopes.push(scope));
    values
}

fn internal(reason: &str) -> FunctionError {
    FunctionError::Internal(reason.to_owned())
}

/// The values that an argument has for one batch, as far as they were read.
struct ArgumentValues {
    argument: Arc<CompiledPart>,
    columns: Vec<ArrayRef>,
    rows: usize,
    /// The result of each evaluation.
    chunks: Vec<ArrayRef>,
    /// For each row, its chunk and its index there, or [`UNREAD`]. Empty if the first evaluation has had all rows.
    places: Vec<(usize, usize)>,
}

const UNREAD: (usize, usize) = (usize::MAX, 0);

impl ArgumentValues {
    /// The values of some rows, whose numbers ascend.
    fn at(&mut self, rows: &UInt32Array) -> KernelResult {
        let has_all_rows = rows.len() == self.rows;
        if self.chunks.is_empty() && has_all_rows {
            self.chunks
                .push(self.argument.evaluate(self.columns.clone(), self.rows)?);
        }
        if let [whole] = self.chunks.as_slice()
            && self.places.is_empty()
        {
            return match has_all_rows {
                true => Ok(Arc::clone(whole)),
                false => Ok(take(whole, rows, None)?),
            };
        }
        self.places.resize(self.rows, UNREAD);
        let numbers = || rows.values().iter().copied();
        let unread = Vec::from_iter(numbers().filter(|row| self.places[*row as usize] == UNREAD));
        if !unread.is_empty() {
            let unread = UInt32Array::from(unread);
            let columns = self.columns.iter().map(|column| take(column, &unread, None));
            let chunk = self
                .argument
                .evaluate(columns.collect::<Result<_, _>>()?, unread.len())?;
            for (index, row) in unread.values().iter().enumerate() {
                self.places[*row as usize] = (self.chunks.len(), index);
            }
            self.chunks.push(Arc::clone(&chunk));
            if unread.len() == rows.len() {
                return Ok(chunk);
            }
        }
        let places = Vec::from_iter(numbers().map(|row| self.places[row as usize]));
        let chunks: Vec<&dyn Array> = self.chunks.iter().map(AsRef::as_ref).collect();
        Ok(interleave(&chunks, &places)?)
    }
}
