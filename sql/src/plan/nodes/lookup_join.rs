//! `FOR SYSTEM_TIME AS OF` processing time. It has a join's schema and pushdown, but keeps no rows: the right input is a table
//! that is queried for each left row.

use super::join::LogicalJoin;
use crate::error::DataFusionResult;
use crate::plan::pushdown::{self, FilterPushdown};
use crate::plan::time_attributes::{Preserved, passes_proctime};
use crate::plan::{
    self, ChangelogMode, ColumnLineage, Decorrelation, ExtensionNode, InputColumn, KeyContext, KeyRule,
    LogicalNode, QualifiedField, TimeAttributes,
};
use datafusion_expr::{Expr, LogicalPlan};
use std::sync::Arc;

/// An inner or left join with a lookup table.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct LogicalLookupJoin {
    pub join: LogicalJoin,
}

impl LogicalNode for LogicalLookupJoin {
    fn time_attributes(&self) -> TimeAttributes {
        let inputs = self.join.inputs.each_ref().map(plan::time_attributes);
        TimeAttributes::passed_through(self, &inputs, &[Preserved::RowtimeAndWindow, Preserved::Nothing])
    }

    fn is_proctime(&self, column: usize) -> bool {
        passes_proctime(self, column)
    }

    fn key_rule(&self, _context: KeyContext<'_>) -> KeyRule<'_> {
        // An outer lookup emits every row, whatever it finds.
        KeyRule::Appends {
            is_filter: !self.join.options.pads(1),
        }
    }

    fn changelog_mode(&self) -> ChangelogMode {
        ChangelogMode::Inherited
    }

    fn column_lineage(&self, _column: usize) -> ColumnLineage<'_> {
        ColumnLineage::SameName
    }
}

impl ExtensionNode for LogicalLookupJoin {
    fn name(&self) -> &'static str {
        "LookupJoin"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        self.join.inputs()
    }

    fn expressions(&self) -> Vec<Expr> {
        self.join.expressions()
    }

    fn rebuild(
        &self,
        exprs: Vec<Expr>,
        inputs: Vec<LogicalPlan>,
    ) -> DataFusionResult<Arc<dyn ExtensionNode>> {
        let join = self.join.with_parts(exprs, inputs)?;
        Ok(Arc::new(Self { join }))
    }

    fn passed_columns(&self) -> DataFusionResult<Vec<InputColumn>> {
        self.join.passed_columns()
    }

    fn added_columns(&self) -> &[QualifiedField] {
        &[]
    }

    fn filter_pushdown(&self) -> FilterPushdown {
        FilterPushdown::Eager
    }

    fn pads_input(&self, input: usize) -> bool {
        self.join.options.pads(input)
    }

    fn streams_input(&self, input: usize) -> bool {
        input == 0
    }

    fn push_filters(&self, conditions: &[Expr]) -> DataFusionResult<Option<LogicalPlan>> {
        let (join, remaining) = self.join.with_filters(conditions)?;
        pushdown::filter_above(Self { join }.into_plan()?, remaining).map(Some)
    }

    fn decorrelation(&self) -> Decorrelation<'_> {
        self.join.decorrelation()
    }
}
