//! The properties of a sink operator.

use super::{ExplainContext, InputShape, OperatorProperties, StateShape, StateSignature};
use crate::graph::TableSpec;
use arrow::datatypes::SchemaRef;

impl TableSpec {
    /// The table in the text of an operator that reads or writes it.
    pub(super) fn identity(&self) -> String {
        let options: Vec<String> = self.options.iter().map(|(k, v)| format!("'{k}'='{v}'")).collect();
        format!("{} '{}' ({})", self.name, self.connector, options.join(", "))
    }
}

impl OperatorProperties for TableSpec {
    fn kind(&self) -> &'static str {
        "sink"
    }

    fn name(&self) -> String {
        format!("Sink: {}", self.name)
    }

    fn text(&self) -> String {
        format!("Sink {}", self.identity())
    }

    fn explain(&self, context: &ExplainContext<'_>) -> String {
        format!("Sink {}", context.table(self, ""))
    }

    fn state_signature(&self, _inputs: &[SchemaRef]) -> Option<StateSignature> {
        Some(StateSignature {
            state: format!("sink {}", self.name),
            about: String::new(),
        })
    }

    fn state_shape(&self) -> Option<StateShape<'_>> {
        Some(StateShape::of_rows(
            self.connector.clone(),
            InputShape::keyed(&self.primary_key, None),
        ))
    }
}
