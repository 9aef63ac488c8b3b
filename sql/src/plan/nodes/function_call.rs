//! A call of a scalar or table function in Java or Python. The output is the input, then the function's value or columns.
//!
//! The optimizer sees those columns and the arguments, but not the call, so it neither folds nor repeats it.

use crate::columns::ColumnResolver;
use crate::error::{DataFusionResult, Pos};
use crate::plan::extension::exactly;
use crate::plan::pushdown::{self, FilterPushdown};
use crate::plan::time_attributes::{Preserved, passes_proctime};
use crate::plan::{
    self, ChangelogMode, ColumnLineage, Decorrelation, ExtensionNode, InputColumn, KeyContext, KeyRule,
    LogicalNode, QualifiedField, TimeAttributes, UdfCallSite,
};
use datafusion_expr::{Expr, LogicalPlan};
use holdfast_dataflow::udf::{FunctionKind, UdfCall};
use holdfast_functions::typing;
use std::sync::Arc;

/// Each row with a scalar function's value, or once for each row of a table function.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct LogicalFunctionCall {
    pub input: LogicalPlan,
    pub call: Arc<UdfCall>,
    pub arguments: Vec<Expr>,
    /// Only rows for which it is true are sent to the function. The others get NULL.
    pub guard: Option<Expr>,
    /// Whether a row stays for which a table function emits nothing: `LEFT JOIN`.
    pub is_outer: bool,
    pub results: Vec<QualifiedField>,
    /// The call without its arguments, which has the declared precision of the results.
    declaration: Expr,
    pub pos: Pos,
}

impl LogicalFunctionCall {
    /// A call for all rows.
    pub(crate) fn new(
        input: LogicalPlan,
        site: UdfCallSite,
        arguments: Vec<Expr>,
        results: Vec<QualifiedField>,
    ) -> Self {
        Self {
            input,
            call: Arc::clone(&site.call),
            arguments,
            guard: None,
            is_outer: false,
            results,
            pos: site.pos(),
            declaration: site.applied_to(Vec::new()),
        }
    }

    /// The root of a plan, if it is the call of a scalar function.
    pub(crate) fn scalar(plan: &LogicalPlan) -> Option<&Self> {
        plan::downcast::<Self>(plan).filter(|node| node.is_scalar())
    }

    /// Whether it has one value for each row. So has an aggregate function that gets its whole group as an array.
    pub(crate) fn is_scalar(&self) -> bool {
        self.call.description.kind != FunctionKind::Table
    }

    /// The same call over another input, with replacements for [`ExtensionNode::expressions`].
    pub(crate) fn over(&self, input: LogicalPlan, mut exprs: Vec<Expr>) -> Self {
        let guard = exprs.split_off(self.arguments.len()).pop();
        Self {
            input,
            arguments: exprs,
            guard,
            ..self.clone()
        }
    }
}

impl LogicalNode for LogicalFunctionCall {
    fn time_attributes(&self) -> TimeAttributes {
        TimeAttributes::passed_through(
            self,
            &[plan::time_attributes(&self.input)],
            &[Preserved::RowtimeAndWindow],
        )
    }

    fn is_proctime(&self, column: usize) -> bool {
        passes_proctime(self, column)
    }

    fn key_rule(&self, _context: KeyContext<'_>) -> KeyRule<'_> {
        match self.is_scalar() {
            true => KeyRule::Appends { is_filter: false },
            false => KeyRule::Unknown,
        }
    }

    fn changelog_mode(&self) -> ChangelogMode {
        ChangelogMode::Inherited
    }

    fn has_at_most_one_row(&self) -> bool {
        self.is_scalar() && plan::has_at_most_one_row(&self.input)
    }

    fn column_lineage(&self, column: usize) -> ColumnLineage<'_> {
        match column.checked_sub(self.input.schema().fields().len()) {
            None => ColumnLineage::SameName,
            Some(_) if self.is_scalar() => ColumnLineage::Computed(&self.declaration),
            Some(field) => ColumnLineage::Member(&self.declaration, field),
        }
    }
}

impl ExtensionNode for LogicalFunctionCall {
    fn name(&self) -> &'static str {
        "FunctionCall"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.input]
    }

    fn expressions(&self) -> Vec<Expr> {
        self.arguments.iter().chain(&self.guard).cloned().collect()
    }

    fn rebuild(
        &self,
        exprs: Vec<Expr>,
        inputs: Vec<LogicalPlan>,
    ) -> DataFusionResult<Arc<dyn ExtensionNode>> {
        let [input] = exactly(inputs)?;
        Ok(Arc::new(self.over(input, exprs)))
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
        match self.is_scalar() {
            true => FilterPushdown::Late,
            false => FilterPushdown::Eager,
        }
    }

    fn push_filters(&self, conditions: &[Expr]) -> DataFusionResult<Option<LogicalPlan>> {
        let columns = ColumnResolver::new(self.input.schema());
        let is_passed = |condition: &Expr| {
            let read = condition.column_refs();
            read.into_iter().all(|column| columns.index_of(column).is_some())
        };
        // In `is_number(s) AND CAST(s AS INT) > 0`, the function keeps rows from the cast.
        let protects = self.is_scalar() && !conditions.iter().all(is_passed);
        let goes_below =
            |condition: &Expr| is_passed(condition) && !(protects && typing::fallible(condition));
        let (below, remaining): (Vec<Expr>, Vec<Expr>) = conditions.iter().cloned().partition(goes_below);
        let input = pushdown::filtered_input(&self.input, below)?;
        pushdown::filter_above(self.over(input, self.expressions()).into_plan()?, remaining).map(Some)
    }

    fn prune_added_columns(&self, is_read: &dyn Fn(&str) -> bool) -> DataFusionResult<Option<LogicalPlan>> {
        let is_needed = !self.is_scalar() || self.results.iter().any(|(_, result)| is_read(result.name()));
        Ok((!is_needed).then(|| self.input.clone()))
    }

    fn decorrelation(&self) -> Decorrelation<'_> {
        Decorrelation::PerRow
    }
}
