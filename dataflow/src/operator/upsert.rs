//! The two ends of a changing stream: from a source's upserts to changes, and from changes to a sink's upserts. Both emit the
//! columns that they take, and their in-edges are hashed by their keys.

use super::{ExplainContext, OperatorProperties, all, names, numbers, ttl, types};
use arrow::datatypes::SchemaRef;

/// Keeps the last row of each key, so that an update or a deletion can name it.
#[derive(Debug, Clone)]
pub struct NormalizeSpec {
    /// The source's primary key.
    pub keys: Vec<usize>,
    /// `table.exec.state.ttl`.
    pub ttl_ms: Option<i64>,
}

/// Keeps all rows of each key that were not taken back, and emits the newest as `+I` or `+U`, or `-D` when none is left.
///
/// An upsert sink needs this operator unless each of its keys has one row at a time, whose changes come in their order.
#[derive(Debug, Clone)]
pub struct MaterializeSpec {
    /// The sink's primary key.
    pub keys: Vec<usize>,
    /// `table.exec.state.ttl`.
    pub ttl_ms: Option<i64>,
}

/// Keeps the rows of each key, and emits the newest in the place of one that is taken back.
///
/// It stands behind values such as `NOW()`, which are others by then: nobody would find the row that is meant.
#[derive(Debug, Clone)]
pub struct RecallSpec {
    /// Columns that tell rows apart without those values; with none, the vertex has parallelism 1.
    pub keys: Vec<usize>,
    /// `table.exec.state.ttl`.
    pub ttl_ms: Option<i64>,
}

impl OperatorProperties for RecallSpec {
    fn kind(&self) -> &'static str {
        "recall"
    }

    fn name(&self) -> String {
        "Recall".to_owned()
    }

    fn text(&self) -> String {
        format!("Recall keys [{}]{}", numbers(&self.keys), ttl(self.ttl_ms))
    }

    fn explain(&self, context: &ExplainContext<'_>) -> String {
        format!(
            "Recall by({}){}",
            names(context.inputs, &self.keys),
            ttl(self.ttl_ms)
        )
    }

    fn state_signature(&self, inputs: &[SchemaRef]) -> Option<(String, String)> {
        Some(state_signature("drawn rows", inputs, &self.keys))
    }
}

impl OperatorProperties for NormalizeSpec {
    fn kind(&self) -> &'static str {
        "normalize"
    }

    fn name(&self) -> String {
        "ChangelogNormalize".to_owned()
    }

    fn text(&self) -> String {
        format!(
            "ChangelogNormalize keys [{}]{}",
            numbers(&self.keys),
            ttl(self.ttl_ms)
        )
    }

    fn explain(&self, context: &ExplainContext<'_>) -> String {
        format!(
            "ChangelogNormalize by({}){}",
            names(context.inputs, &self.keys),
            ttl(self.ttl_ms)
        )
    }

    fn state_signature(&self, inputs: &[SchemaRef]) -> Option<(String, String)> {
        Some(state_signature("last rows", inputs, &self.keys))
    }
}

impl OperatorProperties for MaterializeSpec {
    fn kind(&self) -> &'static str {
        "materialize"
    }

    fn name(&self) -> String {
        "SinkMaterializer".to_owned()
    }

    fn text(&self) -> String {
        format!(
            "SinkMaterializer keys [{}]{}",
            numbers(&self.keys),
            ttl(self.ttl_ms)
        )
    }

    fn explain(&self, context: &ExplainContext<'_>) -> String {
        format!(
            "SinkMaterializer by({}){}",
            names(context.inputs, &self.keys),
            ttl(self.ttl_ms)
        )
    }

    fn state_signature(&self, inputs: &[SchemaRef]) -> Option<(String, String)> {
        Some(state_signature("all rows", inputs, &self.keys))
    }
}

fn state_signature(what: &str, inputs: &[SchemaRef], keys: &[usize]) -> (String, String) {
    let columns = all(inputs);
    (
        format!(
            "{what} of [{}] by [{}]",
            types(inputs, &columns),
            types(inputs, keys)
        ),
        format!("of [{}] by [{}]", names(inputs, &columns), names(inputs, keys)),
    )
}
