//! Window table functions. TUMBLE, HOP and CUMULATE stay pending, so that an aggregation above can assign the windows itself.

use super::Lower;
use crate::error::{self, PlanError, Pos, Result};
use crate::lower::Lowering;
use crate::lower::branch::{Branch, Branches, PendingWindow, Upstream, column, with_window};
use crate::plan::nodes::window_tvf::LogicalWindowTvf;
use arrow::datatypes::Schema;
use datafusion_common::DFSchema;
use datafusion_expr::Expr;

impl Lower for LogicalWindowTvf {
    fn lower(&self, lowering: &mut Lowering<'_>, _output: &DFSchema, pos: Pos) -> Result<Branches> {
        let branch = match self.windows.are_sessions() {
            true => lowering.sessions(self, pos)?,
            false => lowering.window(self, pos)?,
        };
        Ok(vec![branch])
    }
}

impl Lowering<'_> {
    fn window(&mut self, tvf: &LogicalWindowTvf, pos: Pos) -> Result<Branch> {
        let mut branches = self.lower_plan(&tvf.input, pos)?;
        let picks = |branch: &Branch| {
            branch.upstream.window.is_none() && branch.columns.iter().all(|c| matches!(c, Expr::Column(_)))
        };
        // A time column that is only picked needs no operator before the window.
        let branch = match branches.pop() {
            Some(only) if branches.is_empty() && picks(&only) => only,
            last => {
                branches.extend(last);
                self.flush(branches, tvf.input.schema(), pos)?
            }
        };
        let index = tvf
            .input
            .schema()
            .index_of_column(&tvf.time)
            .map_err(error::at(pos))?;
        let time = column_index(&branch.columns[index], &branch.upstream.schema)
            .ok_or_else(|| PlanError::new(pos, "the time attribute is not a column"))?;
        let schema = with_window(&branch.upstream.schema, time);
        let width = schema.fields().len();
        let mut columns = branch.columns;
        columns.extend((width - 3..width).map(|i| column(&schema, i)));
        Ok(Branch {
            upstream: Upstream {
                inputs: branch.upstream.inputs,
                schema,
                window: Some(PendingWindow {
                    windows: tvf.windows,
                    time_column: time,
                    line: tvf.line(),
                }),
            },
            columns,
            filters: branch.filters,
        })
    }
}

/// The index of an upstream column, if the expression is one.
fn column_index(expr: &Expr, schema: &Schema) -> Option<usize> {
    match expr {
        Expr::Column(c) => schema.index_of(&c.name).ok(),
        _ => None,
    }
}
