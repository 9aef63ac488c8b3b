//! UNNEST. The output is the input without the array, then the columns of one element.

use crate::columns::ColumnResolver;
use crate::error::{DataFusionResult, Pos};
use crate::plan::extension::exactly;
use crate::plan::pushdown::{self, FilterPushdown};
use crate::plan::time_attributes::{Preserved, passes_proctime};
use crate::plan::{
    self, ChangelogMode, ColumnLineage, Decorrelation, ExtensionNode, InputColumn, KeyContext, KeyRule,
    LogicalNode, QualifiedField, TimeAttributes,
};
use arrow::datatypes::DataType;
use datafusion_common::Column;
use datafusion_expr::{Expr, ExprSchemable, LogicalPlan};
use std::sync::Arc;

/// One row for each element of an array or a map.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct LogicalUnnest {
    pub input: LogicalPlan,
    /// The input column with the arrays.
    pub array: Expr,
    /// The columns of an element, with its ordinality if there is one.
    pub element: Vec<QualifiedField>,
    /// `WITH ORDINALITY`
    pub ordinality: bool,
    /// Whether an empty array gives one row of NULLs: `LEFT JOIN UNNEST`.
    pub outer: bool,
    pub pos: Pos,
}

impl LogicalUnnest {
    /// `CROSS JOIN UNNEST` of the input column named `array`.
    pub(crate) fn new(input: LogicalPlan, array: &str, element: Vec<QualifiedField>, pos: Pos) -> Self {
        let array = Expr::Column(Column::new_unqualified(array));
        Self {
            input,
            array,
            element,
            ordinality: false,
            outer: false,
            pos,
        }
    }
}

impl LogicalNode for LogicalUnnest {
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

    fn column_lineage(&self, column: usize) -> ColumnLineage<'_> {
        let Some(index) = (column + 1).checked_sub(self.input.schema().fields().len()) else {
            return ColumnLineage::SameName;
        };
        match self.array.get_type(self.input.schema()) {
            Ok(DataType::List(element)) if element.data_type() == self.element[index].1.data_type() => {
                ColumnLineage::Computed(&self.array)
            }
            _ => ColumnLineage::Member(&self.array, index),
        }
    }

    fn key_rule(&self, _context: KeyContext<'_>) -> KeyRule<'_> {
        KeyRule::Unknown
    }

    fn changelog_mode(&self) -> ChangelogMode {
        ChangelogMode::Inherited
    }
}

impl ExtensionNode for LogicalUnnest {
    fn name(&self) -> &'static str {
        "Unnest"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.input]
    }

    fn expressions(&self) -> Vec<Expr> {
        vec![self.array.clone()]
    }

    fn rebuild(
        &self,
        exprs: Vec<Expr>,
        inputs: Vec<LogicalPlan>,
    ) -> DataFusionResult<Arc<dyn ExtensionNode>> {
        let [input] = exactly(inputs)?;
        let [array] = exactly(exprs)?;
        Ok(Arc::new(Self {
            input,
            array,
            element: self.element.clone(),
            ..*self
        }))
    }

    fn passed_columns(&self) -> DataFusionResult<Vec<InputColumn>> {
        let array = plan::column_indexes(&self.input, [&self.array])?;
        Ok(InputColumn::all(0, &self.input)
            .filter(|column| !array.contains(&column.index))
            .collect())
    }

    fn added_columns(&self) -> &[QualifiedField] {
        &self.element
    }

    fn pads_input(&self, _input: usize) -> bool {
        false
    }

    fn filter_pushdown(&self) -> FilterPushdown {
        FilterPushdown::Eager
    }

    fn push_filters(&self, conditions: &[Expr]) -> DataFusionResult<Option<LogicalPlan>> {
        let columns = ColumnResolver::new(self.input.schema());
        let (input, remaining) = pushdown::push_if(&self.input, conditions, |column| {
            columns.index_of(column).is_some()
        })?;
        pushdown::filter_above(
            Self {
                input,
                ..self.clone()
            }
            .into_plan()?,
            remaining,
        )
        .map(Some)
    }

    fn decorrelation(&self) -> Decorrelation<'_> {
        Decorrelation::PerRow
    }
}
