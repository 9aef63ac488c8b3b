//! Stands for a subplan that several queries read, while those are optimized. It has no input that the optimizer sees, so the
//! filters and the projection of each reader collect directly above it. It is replaced before the plan is lowered.

use crate::error::DataFusionResult;
use crate::plan::pushdown::FilterPushdown;
use crate::plan::{
    self, ChangelogMode, ColumnLineage, ExtensionNode, InputColumn, KeyContext, KeyRule, LogicalNode,
    QualifiedField, TimeAttributes,
};
use datafusion_common::tree_node::TreeNode;
use datafusion_expr::{Expr, LogicalPlan};
use std::sync::Arc;

/// The rows of a subplan, with its columns and their properties.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct LogicalShared {
    /// The subplan's number in its job.
    pub number: usize,
    subplan: LogicalPlan,
    columns: Vec<QualifiedField>,
}

impl LogicalShared {
    pub(crate) fn new(number: usize, subplan: LogicalPlan) -> Self {
        let fields = subplan.schema().iter();
        let columns = fields
            .map(|(table, field)| (table.cloned(), Arc::clone(field)))
            .collect();
        Self {
            number,
            subplan,
            columns,
        }
    }
}

impl LogicalNode for LogicalShared {
    fn time_attributes(&self) -> TimeAttributes {
        plan::time_attributes(&self.subplan)
    }

    fn is_proctime(&self, column: usize) -> bool {
        plan::is_proctime(&self.subplan, column)
    }

    fn key_rule(&self, context: KeyContext<'_>) -> KeyRule<'_> {
        KeyRule::Own(plan::upsert_key(&self.subplan, context))
    }

    fn changelog_mode(&self) -> ChangelogMode {
        match plan::has_updating_node(&self.subplan) {
            true => ChangelogMode::Updating,
            false => ChangelogMode::Inherited,
        }
    }

    fn has_at_most_one_row(&self) -> bool {
        plan::has_at_most_one_row(&self.subplan)
    }

    fn column_lineage(&self, _column: usize) -> ColumnLineage<'_> {
        ColumnLineage::SameName
    }
}

impl ExtensionNode for LogicalShared {
    fn name(&self) -> &'static str {
        "Shared"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        Vec::new()
    }

    fn expressions(&self) -> Vec<Expr> {
        Vec::new()
    }

    fn rebuild(
        &self,
        _exprs: Vec<Expr>,
        _inputs: Vec<LogicalPlan>,
    ) -> DataFusionResult<Arc<dyn ExtensionNode>> {
        Ok(Arc::new(self.clone()))
    }

    fn passed_columns(&self) -> DataFusionResult<Vec<InputColumn>> {
        Ok(Vec::new())
    }

    fn added_columns(&self) -> &[QualifiedField] {
        &self.columns
    }

    fn pads_input(&self, _input: usize) -> bool {
        false
    }

    fn filter_pushdown(&self) -> FilterPushdown {
        FilterPushdown::Blocked
    }

    fn needs_filter(&self) -> bool {
        let needs_filter =
            |plan: &LogicalPlan| Ok(plan::extension(plan).is_some_and(ExtensionNode::needs_filter));
        self.subplan.exists(needs_filter).unwrap_or(true)
    }
}
