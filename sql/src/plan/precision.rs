//! The declared precision of TIME and TIMESTAMP values, for their text. Arrow's timestamps have 0, 3, 6 or 9 digits, and
//! `CAST(ts AS STRING)` of a `TIMESTAMP(4)` has four. So each such cast is given the precision of the column or cast that its
//! value comes from.

use super::ColumnLineage;
use super::nodes::match_recognize::MatchReference;
use crate::catalog::CatalogTable;
use crate::error::{self, Pos, Result};
use crate::functions::scalar::temporal::arithmetic::AddedToDate;
use crate::functions::{BoundFunction, cast, time_text};
use crate::level;
use crate::types::Length;
use datafusion_common::Column;
use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_expr::{Expr, LogicalPlan};

/// A plan as it was bound, before constants are folded.
pub(crate) fn plan(plan: LogicalPlan, pos: Pos) -> Result<LogicalPlan> {
    if !level::has_exact_expressions() {
        return Ok(plan);
    }
    let annotated = plan.transform_up(|node| {
        let inputs: Vec<LogicalPlan> = node.inputs().into_iter().cloned().collect();
        node.map_expressions(|expr| annotate_casts(expr, &|column| in_inputs(&inputs, column)))
    });
    annotated.map(|plan| plan.data).map_err(error::at(pos))
}

/// A computed column of a table.
pub(crate) fn computed(expr: Expr, table: &CatalogTable, pos: Pos) -> Result<Expr> {
    if !level::has_exact_expressions() {
        return Ok(expr);
    }
    let annotated = annotate_casts(expr, &|column| declared(table, &column.name));
    annotated.map(|expr| expr.data).map_err(error::at(pos))
}

/// Whether a value over the columns of `input` may be declared with another precision than its Arrow type has. Without a
/// plan, any column may be.
pub(crate) fn is_declared(value: &Expr, input: Option<&LogicalPlan>) -> bool {
    let of_column = |column: &Column| input.map_or(Some(0), |input| in_inputs([input], column));
    level::has_exact_expressions() && digits(value, &of_column).is_some()
}

/// The declared precision of a value over the columns of `input`; `None` if it is that of its Arrow type.
pub(crate) fn of(value: &Expr, input: Option<&LogicalPlan>) -> Option<u64> {
    digits(value, &|column| in_inputs(input, column))
}

/// The precision of a column, where it is known.
type OfColumn<'a> = &'a dyn Fn(&Column) -> Option<u64>;

fn annotate_casts(expr: Expr, of_column: OfColumn<'_>) -> datafusion_common::Result<Transformed<Expr>> {
    expr.transform_up(|part| {
        Ok(
            match cast::written_value(&part).and_then(|value| digits(value, of_column)) {
                Some(digits) => Transformed::yes(cast::with_source_digits(part, digits)),
                None => Transformed::no(part),
            },
        )
    })
}

/// The precision of a value; `None` if it is that of its Arrow type.
fn digits(expr: &Expr, of_column: OfColumn<'_>) -> Option<u64> {
    match expr {
        Expr::Column(column) => of_column(column),
        Expr::Alias(alias) => digits(&alias.expr, of_column),
        Expr::AggregateFunction(call) => digits(call.params.args.first()?, of_column),
        Expr::Case(case) => {
            let results = case
                .when_then_expr
                .iter()
                .map(|(_, then)| then)
                .chain(&case.else_expr);
            let values = results.filter(|result| !result.as_literal().is_some_and(|value| value.is_null()));
            greatest(values.map(|value| digits(value, of_column)))
        }
        Expr::ScalarFunction(call) if call.name() == "VALUES" => {
            greatest(call.args.iter().skip(1).map(|value| digits(value, of_column)))
        }
        Expr::ScalarFunction(call) => {
            let function = BoundFunction::of(expr)?;
            match function.name {
                _ if function.parameters::<AddedToDate>().is_some() => Some(6),
                "+" | "[]" => digits(call.args.first()?, of_column),
                "INTERVAL" | "TIMESTAMPADD" | "FLOOR" | "CEIL" => digits(call.args.last()?, of_column),
                MatchReference::NAME => digits(call.args.first()?, of_column),
                "GREATEST" | "LEAST" | "ARRAY" => {
                    greatest(call.args.iter().map(|arg| digits(arg, of_column)))
                }
                "TO_TIMESTAMP_LTZ" => {
                    let pattern = call.args.get(1)?.as_literal()?.try_as_str()??;
                    Some(time_text::parsed_digits(pattern))
                }
                _ => cast::target_digits(function),
            }
        }
        _ => None,
    }
}

fn greatest(mut all: impl Iterator<Item = Option<u64>>) -> Option<u64> {
    let first = all.next()??;
    all.try_fold(first, |most, next| Some(most.max(next?)))
}

fn declared(table: &CatalogTable, column: &str) -> Option<u64> {
    match table.lengths.get(column)? {
        Length::Digits(digits) => Some(*digits),
        Length::Fixed(_) | Length::Max(_) => None,
    }
}

fn in_inputs<'a>(inputs: impl IntoIterator<Item = &'a LogicalPlan>, column: &Column) -> Option<u64> {
    let mut inputs = inputs.into_iter();
    let (input, index) =
        inputs.find_map(|input| Some((input, input.schema().maybe_index_of_column(column)?)))?;
    of_output(input, index)
}

/// The precision of a plan's column.
fn of_output(plan: &LogicalPlan, index: usize) -> Option<u64> {
    let (relation, field) = plan.schema().qualified_field(index);
    if !crate::types::is_temporal(crate::types::innermost(field.data_type())) {
        return None;
    }
    match super::node(plan)?.column_lineage(index) {
        ColumnLineage::Table(table) => match &table.computed {
            Some(exprs) => digits(exprs.get(index)?, &|column| declared(table, &column.name)),
            None => declared(table, field.name()),
        },
        ColumnLineage::Computed(expr) => digits(expr, &|column| in_inputs(plan.inputs(), column)),
        ColumnLineage::SameIndex => greatest(plan.inputs().into_iter().map(|input| of_output(input, index))),
        ColumnLineage::SameName => in_inputs(plan.inputs(), &Column::new(relation.cloned(), field.name())),
    }
}
