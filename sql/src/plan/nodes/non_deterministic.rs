//! Evaluates non-deterministic calls such as `RAND()` and `PROCTIME()`. The output is the input, then one column for each call.
//!
//! The optimizer sees those columns and not the calls, so it neither folds nor repeats one. It pushes no filter through the node
//! and prunes no column below it. All INSERTs that read one view therefore plan the same operators up to here, and share them
//! and their values.

use crate::error::DataFusionResult;
use crate::plan::extension::exactly;
use crate::plan::pushdown::{self, FilterPushdown};
use crate::plan::time_attributes::{Preserved, is_proctime_call};
use crate::plan::{
    self, ChangelogMode, ColumnLineage, ExtensionNode, InputColumn, KeyContext, KeyRule, LogicalNode,
    QualifiedField, TimeAttributes,
};
use datafusion_common::tree_node::TreeNode;
use datafusion_expr::{Expr, ExprSchemable, LogicalPlan};
use std::sync::Arc;

/// Each row with the values of non-deterministic calls.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct LogicalNonDeterministic {
    pub input: LogicalPlan,
    /// Each aliased to the name of its column.
    pub calls: Vec<Expr>,
    results: Vec<QualifiedField>,
}

impl LogicalNonDeterministic {
    pub(crate) fn new(input: LogicalPlan, calls: Vec<Expr>) -> DataFusionResult<Self> {
        let results = calls
            .iter()
            .map(|call| call.to_field(input.schema()))
            .collect::<DataFusionResult<_>>()?;
        Ok(Self {
            input,
            calls,
            results,
        })
    }
}

impl LogicalNode for LogicalNonDeterministic {
    fn time_attributes(&self) -> TimeAttributes {
        TimeAttributes::passed_through(
            self,
            &[plan::time_attributes(&self.input)],
            &[Preserved::RowtimeAndWindow],
        )
    }

    fn is_proctime(&self, column: usize) -> bool {
        match column.checked_sub(self.input.schema().fields().len()) {
            Some(call) => is_proctime_call(&self.calls[call]),
            None => plan::is_proctime(&self.input, column),
        }
    }

    fn key_rule(&self, _context: KeyContext<'_>) -> KeyRule<'_> {
        KeyRule::AppendsAndRecalls
    }

    fn changelog_mode(&self) -> ChangelogMode {
        ChangelogMode::Inherited
    }

    fn column_lineage(&self, _column: usize) -> ColumnLineage<'_> {
        ColumnLineage::SameName
    }
}

impl ExtensionNode for LogicalNonDeterministic {
    fn name(&self) -> &'static str {
        "NonDeterministic"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.input]
    }

    fn expressions(&self) -> Vec<Expr> {
        Vec::new()
    }

    fn rebuild(
        &self,
        _exprs: Vec<Expr>,
        inputs: Vec<LogicalPlan>,
    ) -> DataFusionResult<Arc<dyn ExtensionNode>> {
        let [input] = exactly(inputs)?;
        Ok(Arc::new(Self::new(input, self.calls.clone())?))
    }

    fn passed_columns(&self) -> DataFusionResult<Vec<InputColumn>> {
        Ok(InputColumn::all(0, &self.input).collect())
    }

    fn added_columns(&self) -> &[QualifiedField] {
        &self.results
    }

    fn pads_input(&self, _input: usize) -> bool {
        false
    }

    fn filter_pushdown(&self) -> FilterPushdown {
        FilterPushdown::Late
    }

    /// The one exception: a node below needs a filter, as `ROW_NUMBER()` needs its rank bound.
    fn push_filters(&self, conditions: &[Expr]) -> DataFusionResult<Option<LogicalPlan>> {
        let needs_filter =
            |plan: &LogicalPlan| Ok(plan::extension(plan).is_some_and(ExtensionNode::needs_filter));
        if !self.input.exists(needs_filter)? {
            return Ok(None);
        }
        let passes = |condition: &Expr| {
            condition
                .column_refs()
                .iter()
                .all(|column| self.input.schema().has_column(column))
        };
        let (below, remaining) = conditions.iter().cloned().partition(passes);
        let input = pushdown::filter_above(self.input.clone(), below)?;
        pushdown::filter_above(Self::new(input, self.calls.clone())?.into_plan()?, remaining).map(Some)
    }

    fn required_columns(&self, _output_columns: &[usize]) -> Option<Vec<Vec<usize>>> {
        Some(vec![(0..self.input.schema().fields().len()).collect()])
    }

    fn prunes_inputs(&self) -> bool {
        false
    }
}
