//! UNION ALL. A column is an event-time attribute or a window bound only if it is one in every input.

use crate::plan::time_attributes::AttachedWindow;
use crate::plan::{self, ChangelogMode, ColumnLineage, KeyContext, KeyRule, LogicalNode, TimeAttributes};
use datafusion_expr::Union;

impl LogicalNode for Union {
    fn time_attributes(&self) -> TimeAttributes {
        let inputs = self.inputs.iter().map(|input| plan::time_attributes(input));
        inputs
            .reduce(common)
            .unwrap_or_else(|| TimeAttributes::none(self.schema.fields().len()))
    }

    fn is_proctime(&self, column: usize) -> bool {
        self.inputs.iter().any(|input| plan::is_proctime(input, column))
    }

    fn key_rule(&self, _context: KeyContext<'_>) -> KeyRule<'_> {
        KeyRule::Unknown
    }

    fn changelog_mode(&self) -> ChangelogMode {
        ChangelogMode::Inherited
    }

    fn column_lineage(&self, _column: usize) -> ColumnLineage<'_> {
        ColumnLineage::SameIndex
    }
}

fn common(left: TimeAttributes, right: TimeAttributes) -> TimeAttributes {
    let windows = left
        .window
        .zip(right.window)
        .filter(|(left, right)| left.windows == right.windows);
    TimeAttributes {
        rowtime: left
            .rowtime
            .into_iter()
            .zip(right.rowtime)
            .map(|(left, right)| left && right)
            .collect(),
        window: windows.map(|(left, right)| AttachedWindow {
            windows: left.windows,
            bounds: left
                .bounds
                .into_iter()
                .zip(right.bounds)
                .map(|(left, right)| left.filter(|_| left == right))
                .collect(),
        }),
    }
}
