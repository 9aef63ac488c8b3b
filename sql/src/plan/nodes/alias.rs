//! A name for a subquery, view or table. It changes no property.

use crate::plan::{self, ChangelogMode, ColumnLineage, KeyContext, LogicalNode, TimeAttributes, UpsertKey};
use datafusion_expr::SubqueryAlias;

impl LogicalNode for SubqueryAlias {
    fn time_attributes(&self) -> TimeAttributes {
        plan::time_attributes(&self.input)
    }

    fn is_proctime(&self, column: usize) -> bool {
        plan::is_proctime(&self.input, column)
    }

    fn upsert_key(&self, context: KeyContext<'_>) -> Option<UpsertKey> {
        plan::upsert_key(&self.input, context)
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
