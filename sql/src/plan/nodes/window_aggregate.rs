//! GROUP BY with `window_start` and `window_end`. A window is bounded, so this is DataFusion's own aggregate node.

use super::window_tvf::LogicalWindowTvf;
use crate::plan::{
    self, ChangelogMode, ColumnLineage, ExtensionNode, KeyContext, KeyRule, LogicalNode, TimeAttributes,
    UpsertKey, WINDOW_COLUMNS, WindowBound,
};
use datafusion_expr::{Aggregate, LogicalPlan};
use holdfast_dataflow::operator::{ResultKey, WindowOutput};

/// Whether early and late firing apply. As in Flink, they do to `GROUP BY TUMBLE(…)` and `GROUP BY HOP(…)` only.
pub(crate) fn can_fire(aggregate: &Aggregate) -> bool {
    let mut below = std::iter::successors(Some(aggregate.input.as_ref()), |plan| match plan {
        LogicalPlan::Aggregate(_) => None,
        _ => plan.inputs().first().copied(),
    });
    below
        .find_map(plan::downcast::<LogicalWindowTvf>)
        .is_some_and(|tvf| {
            let is_table_function = tvf.added_columns()[0].1.name() == WINDOW_COLUMNS[0];
            !is_table_function && !tvf.windows.are_sessions()
        })
}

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

    fn key_rule(&self, context: KeyContext<'_>) -> KeyRule<'_> {
        if !context.fires_windows || !can_fire(self) {
            return KeyRule::Unknown;
        }
        let attributes = self.time_attributes();
        let mut key_count = 0;
        let role = |column: usize| match attributes.bound(column) {
            Some(_) => WindowOutput::End,
            None if column >= self.group_expr.len() => {
                WindowOutput::Aggregate(column - self.group_expr.len())
            }
            None => {
                key_count += 1;
                WindowOutput::Key(key_count - 1)
            }
        };
        let output: Vec<WindowOutput> = (0..self.schema.fields().len()).map(role).collect();
        KeyRule::Own(UpsertKey::of_results(
            ResultKey::Window(key_count, &output),
            output.len(),
        ))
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
