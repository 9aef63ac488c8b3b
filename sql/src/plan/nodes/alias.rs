//! A name for a subquery, view or table. It changes no property.

use crate::plan::{self, ChangelogMode, ColumnLineage, KeyContext, KeyRule, LogicalNode, TimeAttributes};
use datafusion_expr::SubqueryAlias;

impl LogicalNode for SubqueryAlias {
    fn time_attributes(&self) -> TimeAttributes {
        plan::time_attributes(&self.input)
    }

    fn is_proctime(&self, column: usize) -> bool {
        plan::is_proctime(&self.input, column)
    }

    fn key_rule(&self, _context: KeyContext<'_>) -> KeyRule<'_> {
        KeyRule::Appends { is_filter: false }
    }

    fn changelog_mode(&self) -> ChangelogMode {
        ChangelogMode::Inherited
    }

    fn has_at_most_one_row(&self) -> bool {
        plan::has_at_most_one_row(&self.input)
    }

    fn column_lineage(&self, _column: usize) -> ColumnLineage<'_> {
        ColumnLineage::SameIndex
    }
}
