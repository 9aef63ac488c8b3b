//! A window table function by itself.

use super::{ExplainContext, OperatorProperties, WindowKind, name, window};
use crate::zone::Zone;

/// Window table function without aggregation.
#[derive(Debug, Clone)]
pub struct WindowAssignSpec {
    /// The windows.
    pub kind: WindowKind,
    /// The clocks that the windows go by: UTC unless event time is a `TIMESTAMP_LTZ`.
    pub zone: Zone,
    /// The event-time column of the input.
    pub time_column: usize,
}

impl OperatorProperties for WindowAssignSpec {
    fn kind(&self) -> &'static str {
        "window-assign"
    }

    fn name(&self) -> String {
        "WindowAssign".to_owned()
    }

    fn text(&self) -> String {
        format!(
            "WindowAssign {} on {}",
            window::text(self.kind, self.zone),
            self.time_column
        )
    }

    fn explain(&self, context: &ExplainContext<'_>) -> String {
        let time = name(context.inputs, self.time_column);
        format!("WindowAssign {}", window::explain(self.kind, self.zone, &time))
    }
}
