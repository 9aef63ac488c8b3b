//! `ORDER BY` and `OFFSET` without `LIMIT`. The output has the input's columns.

use super::rank::RankOrder;
use crate::error::{DataFusionResult, Pos};
use crate::plan::extension::exactly;
use crate::plan::pushdown::FilterPushdown;
use crate::plan::time_attributes::{Preserved, passes_proctime};
use crate::plan::{
    self, ChangelogMode, ColumnLineage, ExtensionNode, InputColumn, KeyContext, KeyRule, LogicalNode,
    QualifiedField, TimeAttributes,
};
use datafusion_expr::{Expr, LogicalPlan};
use std::sync::Arc;

/// All rows in an order.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct LogicalSort {
    pub input: LogicalPlan,
    pub order: Vec<RankOrder>,
    /// How many of the first rows are left out.
    pub offset: u64,
    pub pos: Pos,
}

impl LogicalNode for LogicalSort {
    fn time_attributes(&self) -> TimeAttributes {
        TimeAttributes::passed_through(self, &[plan::time_attributes(&self.input)], &[Preserved::Rowtime])
    }

    fn is_proctime(&self, column: usize) -> bool {
        passes_proctime(self, column)
    }

    fn key_rule(&self, _context: KeyContext<'_>) -> KeyRule<'_> {
        KeyRule::Unknown
    }

    fn changelog_mode(&self) -> ChangelogMode {
        ChangelogMode::Inherited
    }

    fn column_lineage(&self, _column: usize) -> ColumnLineage<'_> {
        ColumnLineage::SameName
    }
}

impl ExtensionNode for LogicalSort {
    fn name(&self) -> &'static str {
        "Sort"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.input]
    }

    fn expressions(&self) -> Vec<Expr> {
        self.order.iter().map(|order| order.column.clone()).collect()
    }

    fn rebuild(
        &self,
        exprs: Vec<Expr>,
        inputs: Vec<LogicalPlan>,
    ) -> DataFusionResult<Arc<dyn ExtensionNode>> {
        let [input] = exactly(inputs)?;
        let order = RankOrder::with_columns(&self.order, exprs);
        Ok(Arc::new(Self {
            input,
            order,
            ..*self
        }))
    }

    fn passed_columns(&self) -> DataFusionResult<Vec<InputColumn>> {
        Ok(InputColumn::all(0, &self.input).collect())
    }

    fn added_columns(&self) -> &[QualifiedField] {
        &[]
    }

    fn pads_input(&self, _input: usize) -> bool {
        false
    }

    fn filter_pushdown(&self) -> FilterPushdown {
        FilterPushdown::Blocked
    }
}
