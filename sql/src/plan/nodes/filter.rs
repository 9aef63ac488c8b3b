//! WHERE, HAVING and QUALIFY.

use crate::columns::ColumnResolver;
use crate::plan::{self, ChangelogMode, ColumnLineage, KeyContext, LogicalNode, TimeAttributes, UpsertKey};
use datafusion_expr::Filter;

impl LogicalNode for Filter {
    fn time_attributes(&self) -> TimeAttributes {
        plan::time_attributes(&self.input)
    }

    fn is_proctime(&self, column: usize) -> bool {
        plan::is_proctime(&self.input, column)
    }

    fn upsert_key(&self, context: KeyContext<'_>) -> Option<UpsertKey> {
        let input = ColumnResolver::new(self.input.schema());
        // A condition on other columns may let a `-U` pass and drop its `+U`.
        plan::upsert_key(&self.input, context)
            .filter(|key| context.allows_filters || key.determines(&self.predicate, &input))
    }

    fn changelog_mode(&self) -> ChangelogMode {
        ChangelogMode::Inherited
    }

    fn has_at_most_one_row(&self) -> bool {
        plan::has_at_most_one_row(&self.input)
    }

    fn column_lineage(&self, _column: usize) -> ColumnLineage<'_> {
        ColumnLineage::SameName
    }
}
