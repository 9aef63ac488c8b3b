//! WHERE, HAVING and QUALIFY.

use crate::plan::{self, ChangelogMode, ColumnLineage, KeyContext, KeyRule, LogicalNode, TimeAttributes};
use datafusion_expr::Filter;

impl LogicalNode for Filter {
    fn time_attributes(&self) -> TimeAttributes {
        plan::time_attributes(&self.input)
    }

    fn is_proctime(&self, column: usize) -> bool {
        plan::is_proctime(&self.input, column)
    }

    fn key_rule(&self, _context: KeyContext<'_>) -> KeyRule<'_> {
        KeyRule::Computes {
            input: self.input.schema(),
            filters: std::slice::from_ref(&self.predicate),
            columns: None,
        }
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
