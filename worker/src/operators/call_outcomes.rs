//! The column by which a function's call shows its Recall which rows have failed ([`FailedRowReplacement::Outcome`]).
//!
//! The column exists only on the edge between the two, and no plan has it. So a dead-letter table changes no operator's uid or
//! stored columns (docs/internals/adr/0110).

use super::{OperatorError, batch_of};
use arrow::array::{AsArray, BooleanArray};
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use holdfast_common::features::CALL_OUTCOMES;
use holdfast_dataflow::failed_rows::FailedRowReplacement;
use holdfast_dataflow::graph::{Edge, JobGraph};
use holdfast_dataflow::operator::OperatorSpec;
use holdfast_dataflow::rows::RowBatch;
use std::sync::Arc;

const COLUMN_NAME: &str = "$failed";

/// What an edge does with the column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EdgeOutcomes {
    /// Its rows have none.
    Absent,
    /// It leads to a Recall.
    Sent,
    /// It leads to another `INSERT` that shares the call, and deletes by key: see [`strip`].
    Stripped,
}

impl EdgeOutcomes {
    /// Of an edge in an attempt at this feature level.
    #[must_use]
    pub fn of(graph: &JobGraph, edge: &Edge, feature_level: u32) -> Self {
        let sender = graph.vertex(edge.from).and_then(|vertex| vertex.chain.last());
        let rule = sender.and_then(|node| node.failed_rows.as_ref());
        let has_outcomes = rule.is_some_and(|rule| rule.replacement == FailedRowReplacement::Outcome);
        let receiver = graph.vertex(edge.to).and_then(|vertex| vertex.chain.first());
        match receiver.map(|node| &node.spec) {
            _ if !has_outcomes || feature_level < CALL_OUTCOMES => Self::Absent,
            Some(OperatorSpec::Recall(_)) => Self::Sent,
            _ => Self::Stripped,
        }
    }

    /// The edge with the columns that travel on it.
    #[must_use]
    pub fn apply(self, edge: &Edge) -> Edge {
        let mut edge = edge.clone();
        if self == Self::Sent {
            edge.schema = with_column(&edge.schema);
        }
        edge
    }
}

fn with_column(schema: &Schema) -> SchemaRef {
    let column = Arc::new(Field::new(COLUMN_NAME, DataType::Boolean, false));
    let fields: Vec<_> = schema.fields().iter().cloned().chain([column]).collect();
    Arc::new(Schema::new(fields))
}

/// The rows with the column.
pub(super) fn append(rows: RowBatch, failed: BooleanArray) -> Result<RowBatch, OperatorError> {
    let mut columns = rows.batch.columns().to_vec();
    columns.push(Arc::new(failed));
    Ok(RowBatch {
        batch: batch_of(&with_column(rows.batch.schema_ref()), columns, rows.len())?,
        kinds: rows.kinds,
    })
}

/// Which rows have failed, if they have the column after their `width` own ones.
pub(super) fn failed(rows: &RowBatch, width: usize) -> Option<&BooleanArray> {
    rows.batch.columns().get(width)?.as_boolean_opt()
}

/// The rows without the column, and without the new rows that have failed. A retraction by key needs no result.
///
/// # Errors
/// If the rows do not have the column.
pub fn strip(rows: &RowBatch) -> Result<RowBatch, OperatorError> {
    let width = rows.batch.num_columns().saturating_sub(1);
    let missing = || OperatorError::internal("the rows of a function call have no outcomes");
    let has_failed = failed(rows, width).ok_or_else(missing)?;
    let is_kept = |row| !has_failed.value(row) || !rows.kind(row).is_accumulate();
    let kept = BooleanArray::from((0..rows.len()).map(is_kept).collect::<Vec<bool>>());
    let mut stripped = rows.clone();
    stripped.batch.remove_column(width);
    Ok(stripped.filter(&kept)?)
}
