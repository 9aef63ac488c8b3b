//! Window table functions: `TABLE(TUMBLE(...))`, HOP, CUMULATE and SESSION. The output is the input, then the window's start,
//! end and time.

use crate::error::{DataFusionResult, PlanError, Pos, Result};
use crate::plan::extension::exactly;
use crate::plan::pushdown::FilterPushdown;
use crate::plan::time_attributes::AttachedWindow;
use crate::plan::{
    ChangelogMode, ColumnLineage, ExtensionNode, InputColumn, KeyContext, KeyRule, LogicalNode,
    LogicalWindow, QualifiedField, TimeAttributes, WindowBound, WindowLayout, window_types,
};
use crate::types;
use arrow::datatypes::{DataType, Field};
use datafusion_common::{Column, ExprSchema};
use datafusion_expr::{Expr, LogicalPlan};
use std::sync::Arc;

/// Each row once for each of its windows.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct LogicalWindowTvf {
    pub input: LogicalPlan,
    /// The input's time attribute.
    pub time: Column,
    /// `PARTITION BY` of session windows.
    pub keys: Vec<Column>,
    pub windows: LogicalWindow,
    /// Start, end and time.
    bounds: [QualifiedField; 3],
}

impl LogicalWindowTvf {
    /// `names` are those of the start, end and time columns.
    pub(crate) fn new(
        input: LogicalPlan,
        time: Column,
        keys: Vec<Column>,
        mut windows: LogicalWindow,
        names: [&str; 3],
    ) -> DataFusionResult<Self> {
        let time_type = input.schema().field_from_column(&time)?.data_type();
        windows.over_instants = matches!(time_type, DataType::Timestamp(_, Some(_)));
        let types = window_types(time_type);
        let bounds = std::array::from_fn(|bound| {
            (
                None,
                Arc::new(Field::new(names[bound], types[bound].clone(), true)),
            )
        });
        Ok(Self {
            input,
            time,
            keys,
            windows,
            bounds,
        })
    }

    /// The line in which the script names the time attribute.
    pub(crate) fn line(&self) -> u32 {
        let span = self.time.spans.first();
        span.and_then(|span| span.start.line.try_into().ok()).unwrap_or(0)
    }

    /// Rejects windows over a plain timestamp: no watermark would close them.
    pub(crate) fn check_streaming(&self, statement: Pos) -> Result<()> {
        let windows = self.windows;
        let field = self.input.schema().field_from_column(&self.time).ok();
        let Some(field) = field.filter(|_| windows.over_plain_time) else {
            return Ok(());
        };
        let name = match windows.layout {
            WindowLayout::Sliding if windows.slide_ms == windows.size_ms => "TUMBLE",
            WindowLayout::Sliding => "HOP",
            WindowLayout::Cumulating => "CUMULATE",
            WindowLayout::Sessions | WindowLayout::GroupSessions => "SESSION",
        };
        let pos = self.time.spans.first().map_or(statement, |span| Pos {
            line: self.line(),
            column: span.start.column.try_into().unwrap_or(0),
        });
        if !has_join_that_ends_event_time(&self.input) {
            return Err(no_time_attribute(name, field, pos));
        }
        Err(PlanError::new(
            pos,
            format!(
                "{name} needs a time attribute, but '{}' is a plain {} after a regular join: use a temporal or lookup \
                 join (FOR SYSTEM_TIME AS OF) or an interval join, which keep time attributes, or join after the window",
                field.name(),
                types::name(field.data_type())
            ),
        ))
    }
}

/// Whether a plan has no event time, and a regular join in it has received one.
fn has_join_that_ends_event_time(rows: &LogicalPlan) -> bool {
    let has_rowtime = |rows: &LogicalPlan| crate::plan::time_attributes(rows).rowtime.contains(&true);
    let is_join = crate::plan::downcast::<super::join::LogicalJoin>(rows).is_some();
    let mut inputs = rows.inputs().into_iter();
    !has_rowtime(rows)
        && inputs.any(|input| is_join && has_rowtime(input) || has_join_that_ends_event_time(input))
}

/// The error for the window function `name` over a column that is not a time attribute.
pub(crate) fn no_time_attribute(name: &str, field: &Field, pos: Pos) -> PlanError {
    PlanError::new(
        pos,
        format!(
            "{name} needs a time attribute, but '{}' is a plain {}: use a table's WATERMARK or PROCTIME() \
             column, selected unchanged through views and subqueries, or window_time",
            field.name(),
            types::name(field.data_type())
        ),
    )
}

impl LogicalNode for LogicalWindowTvf {
    fn time_attributes(&self) -> TimeAttributes {
        let input_width = self.input.schema().fields().len();
        let mut rowtime = vec![false; input_width];
        rowtime.extend([false, false, !self.windows.processing_time]);
        let mut bounds = vec![None; input_width];
        bounds.extend([WindowBound::Start, WindowBound::End, WindowBound::Time].map(Some));
        TimeAttributes {
            rowtime,
            window: Some(AttachedWindow {
                windows: self.windows,
                bounds,
            }),
        }
    }

    fn is_proctime(&self, column: usize) -> bool {
        self.windows.processing_time && column + 1 == self.width()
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

impl ExtensionNode for LogicalWindowTvf {
    fn name(&self) -> &'static str {
        "WindowTvf"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.input]
    }

    fn expressions(&self) -> Vec<Expr> {
        std::iter::once(&self.time)
            .chain(&self.keys)
            .cloned()
            .map(Expr::Column)
            .collect()
    }

    fn rebuild(
        &self,
        exprs: Vec<Expr>,
        inputs: Vec<LogicalPlan>,
    ) -> DataFusionResult<Arc<dyn ExtensionNode>> {
        let [input] = exactly(inputs)?;
        let column = |index: usize, former: &Column| {
            exprs
                .get(index)
                .and_then(Expr::try_as_col)
                .unwrap_or(former)
                .clone()
        };
        let keys = (1..)
            .zip(&self.keys)
            .map(|(index, key)| column(index, key))
            .collect();
        let names = self.bounds.each_ref().map(|(_, field)| field.name().as_str());
        Ok(Arc::new(Self::new(
            input,
            column(0, &self.time),
            keys,
            self.windows,
            names,
        )?))
    }

    fn passed_columns(&self) -> DataFusionResult<Vec<InputColumn>> {
        Ok(InputColumn::all(0, &self.input).collect())
    }

    fn added_columns(&self) -> &[QualifiedField] {
        &self.bounds
    }

    fn pads_input(&self, _input: usize) -> bool {
        false
    }

    fn filter_pushdown(&self) -> FilterPushdown {
        // A row that is filtered out may have merged two sessions.
        match self.windows.are_sessions() {
            true => FilterPushdown::Blocked,
            false => FilterPushdown::PassedColumns,
        }
    }

    fn prunes_inputs(&self) -> bool {
        false
    }
}
