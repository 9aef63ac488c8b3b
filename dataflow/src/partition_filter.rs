//! Partition pruning: which partitions of a source can have rows that its job keeps.

use crate::expr::ExprRef;
use arrow::array::{Array, ArrayRef, AsArray, new_null_array};
use arrow::datatypes::SchemaRef;
use arrow::record_batch::RecordBatch;

/// What the filters of all readers of a table require of its partition columns. The filters themselves stay in the plan, so
/// it is never wrong to read a partition.
#[derive(Debug, Clone)]
pub struct PartitionFilter {
    /// The columns of `PARTITIONED BY` in its order, up to the last one that the filters read. All may be NULL.
    pub schema: SchemaRef,
    /// For each of them, what follows for it and the columns before it, if anything does.
    pub conditions: Vec<Option<ExprRef>>,
}

impl PartitionFilter {
    /// Whether the job drops all rows whose first partition columns have these values, each given as an array of one. A
    /// condition that fails excludes nothing: the rows then report the error.
    #[must_use]
    pub fn excludes(&self, values: &[ArrayRef]) -> bool {
        let Some(condition) = self.conditions.iter().take(values.len()).flatten().next_back() else {
            return false;
        };
        let unknown = self.schema.fields().iter().skip(values.len());
        let unknown = unknown.map(|field| new_null_array(field.data_type(), 1));
        let row = RecordBatch::try_new(
            self.schema.clone(),
            values.iter().cloned().chain(unknown).collect(),
        );
        let result = row.ok().and_then(|row| condition.evaluate(&row).ok());
        let result = result.as_ref().and_then(|result| result.as_boolean_opt());
        result.is_some_and(|result| result.is_null(0) || !result.value(0))
    }

    /// The text of the whole condition.
    #[must_use]
    pub fn describe(&self) -> String {
        let whole = self.conditions.iter().flatten().next_back();
        whole.map(|condition| condition.describe()).unwrap_or_default()
    }
}
