//! GROUP BY with `window_start` and `window_end`. A window is bounded, so this is DataFusion's own aggregate node.

use crate::plan::{
    ChangelogMode, ColumnLineage, KeyContext, LogicalNode, TimeAttributes, UpsertKey, WindowBound,
};
use datafusion_expr::Aggregate;

impl LogicalNode for Aggregate {
    fn time_attributes(&self) -> TimeAttributes {
        let width = self.schema.fields().len();
        let mut attributes = TimeAttributes::projected(&self.input, &self.group_expr);
        if let Some(window) = &mut attributes.window {
            window.bounds.resize(width, None);
        }
        let is_rowtime = |column| {
            attributes.bound(column) == Some(WindowBound::Time) && attributes.has_event_time_window()
        };
        attributes.rowtime = (0..width).map(is_rowtime).collect();
        attributes
    }

    fn is_proctime(&self, column: usize) -> bool {
        let attributes = self.time_attributes();
        attributes.bound(column) == Some(WindowBound::Time) && !attributes.has_event_time_window()
    }

    fn upsert_key(&self, _context: KeyContext<'_>) -> Option<UpsertKey> {
        None
    }

    fn changelog_mode(&self) -> ChangelogMode {
        ChangelogMode::Inherited
    }

    fn column_lineage(&self, column: usize) -> ColumnLineage<'_> {
        let mut exprs = self.group_expr.iter().chain(&self.aggr_expr);
        exprs
            .nth(column)
            .map_or(ColumnLineage::SameName, ColumnLineage::Computed)
    }
}
