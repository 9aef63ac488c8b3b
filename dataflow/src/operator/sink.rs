//! The properties of a sink operator.

use super::semantics::{ChangelogRole, DependsOn, EventTimeRole, Semantics, StateReuse};
use super::{ExplainContext, InputShape, OperatorProperties, StateShape, StateSignature};
use crate::compatibility::lineage::TracedStream;
use crate::graph::TableSpec;
use arrow::datatypes::{Schema, SchemaRef};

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

    fn trace(&self, _stream: &mut TracedStream, _output: &Schema) {}

    fn changes(&self, input_changes: bool) -> bool {
        input_changes
    }

    fn semantics(&self) -> Semantics<'_> {
        let trigger = self.options.get("sink.partition-commit.trigger");
        let is_by_event_time = trigger.is_some_and(|trigger| trigger.eq_ignore_ascii_case("partition-time"));
        let commits = EventTimeRole::CleansUp {
            watermark_delay_ms: 0,
        };
        Semantics {
            event_time: commits.unless(!is_by_event_time),
            changelog: ChangelogRole::Writes(self),
            depends_on: DependsOn::Rows,
            reuse: StateReuse::ByShape,
            expressions: Vec::new(),
        }
    }
}
