//! The window table function `SESSION` without an aggregation. It keeps each row until its session has ended.

use super::semantics::{ChangelogRole, DependsOn, EventTimeRole, Semantics, StateReuse};
use super::{
    ExplainContext, InputShape, OperatorProperties, StateShape, StateSignature, WindowKind, all, name, names,
    numbers, types, window,
};
use crate::compatibility::lineage::TracedStream;
use crate::zone::Zone;
use arrow::datatypes::{Schema, SchemaRef};

/// `SESSION` without aggregation. The input only inserts.
#[derive(Debug, Clone)]
pub struct SessionAssignSpec {
    /// How long a session goes on behind its last row.
    pub gap_ms: i64,
    /// The clocks that the bounds are read on: UTC unless the time is a `TIMESTAMP_LTZ`.
    pub zone: Zone,
    /// The time attribute of the input.
    pub time_column: usize,
    /// Whether a row's time is the moment at which it reaches the operator, and the clock ends sessions.
    pub processing_time: bool,
    /// `PARTITION BY`. The in-edge is hashed by them; with none, the vertex has parallelism 1.
    pub keys: Vec<usize>,
}

impl SessionAssignSpec {
    fn sessions(&self) -> WindowKind {
        WindowKind::Session { gap_ms: self.gap_ms }
    }

    fn sessions_text(&self) -> String {
        window::text(self.sessions(), self.zone) + window::clock(self.processing_time)
    }
}

impl OperatorProperties for SessionAssignSpec {
    fn kind(&self) -> &'static str {
        "session-assign"
    }

    fn name(&self) -> String {
        "SessionAssign".to_owned()
    }

    fn text(&self) -> String {
        format!(
            "SessionAssign {} on {} keys [{}]",
            self.sessions_text(),
            self.time_column,
            numbers(&self.keys)
        )
    }

    fn explain(&self, context: &ExplainContext<'_>) -> String {
        format!(
            "SessionAssign {}{} by({})",
            window::explain(
                self.sessions(),
                self.zone,
                &name(context.inputs, self.time_column)
            ),
            window::clock(self.processing_time),
            names(context.inputs, &self.keys)
        )
    }

    fn state_signature(&self, inputs: &[SchemaRef]) -> Option<StateSignature> {
        let (keys, all) = (&self.keys, all(inputs));
        Some(StateSignature {
            state: format!(
                "rows in {} by [{}] of [{}]",
                self.sessions_text(),
                types(inputs, keys),
                types(inputs, &all)
            ),
            about: format!("by [{}] of [{}]", names(inputs, keys), names(inputs, &all)),
        })
    }

    fn changes(&self, _input_changes: bool) -> bool {
        false
    }

    fn state_shape(&self) -> Option<StateShape<'_>> {
        let kind = WindowKind::Session { gap_ms: self.gap_ms };
        Some(StateShape::of_rows(
            window::state_parameters(kind, self.zone, self.processing_time),
            InputShape::windowed(&self.keys, self.time_column, self.processing_time),
        ))
    }

    fn trace(&self, stream: &mut TracedStream, output: &Schema) {
        stream.append_own(output);
    }

    fn semantics(&self) -> Semantics<'_> {
        let sessions = EventTimeRole::ClosesWindows {
            kind: WindowKind::Session { gap_ms: self.gap_ms },
            zone: self.zone,
            allowed_lateness_ms: 0,
        };
        Semantics {
            event_time: sessions.unless(self.processing_time),
            changelog: ChangelogRole::ByValue,
            depends_on: DependsOn::Rows,
            reuse: StateReuse::ByShape,
            expressions: Vec::new(),
        }
    }
}
