//! The declared precision of TIME and TIMESTAMP values, for their text. Arrow's timestamps have 0, 3, 6 or 9 digits, and
//! `CAST(ts AS STRING)` of a `TIMESTAMP(4)` has four. So each such cast is given the precision of the column or cast that its
//! value comes from. What a nested type declares ([`crate::members`]) is traced in the same way.

use super::nodes::match_recognize::MatchReference;
use super::{ColumnLineage, Template, UdfAggregate, UdfCallSite};
use crate::catalog::CatalogTable;
use crate::columns::ColumnResolver;
use crate::error::{self, Pos, Result};
use crate::members::{self, greatest};
use crate::types::{self, Length};
use arrow::datatypes::DataType;
use datafusion_common::Column;
use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_expr::{Expr, LogicalPlan};
use holdfast_functions::scalar::temporal::arithmetic::AddedToDate;
use holdfast_functions::typing::nested::MapLookup;
use holdfast_functions::{BoundFunction, cast, time_text};
use std::cell::RefCell;
use std::collections::HashMap;

/// A plan as it was bound, before constants are folded.
pub(crate) fn plan(plan: LogicalPlan, pos: Pos) -> Result<LogicalPlan> {
    let annotated = plan.transform_up(|node| {
        let inputs: Vec<LogicalPlan> = node.inputs().into_iter().cloned().collect();
        let trace = PrecisionTrace::default();
        node.map_expressions(|expr| annotate_casts(expr, &|column| trace.in_inputs(&inputs, column)))
    });
    annotated.map(|plan| plan.data).map_err(error::at(pos))
}

pub(crate) fn computed(expr: Expr, table: &CatalogTable, pos: Pos) -> Result<Expr> {
    let annotated = annotate_casts(expr, &|column| declared(table, &column.name));
    annotated.map(|expr| expr.data).map_err(error::at(pos))
}

/// Whether a value over the columns of `input` may be declared with another precision than its Arrow type has. Without a
/// plan, any column may be.
pub(crate) fn is_declared(value: &Expr, input: Option<&LogicalPlan>) -> bool {
    let of_column =
        |column: &Column| input.map_or(Some(Length::Digits(0)), |input| in_inputs([input], column));
    digits(value, &of_column).is_some()
}

/// The declared precision of a value over the columns of `input`; `None` if it is that of its Arrow type.
pub(crate) fn of(value: &Expr, input: Option<&LogicalPlan>) -> Option<Length> {
    digits(value, &|column| in_inputs(input, column))
}

/// The declared precision of each column of a plan.
pub(crate) fn of_columns(plan: &LogicalPlan) -> Vec<Option<Length>> {
    let trace = PrecisionTrace::default();
    Vec::from_iter((0..plan.schema().fields().len()).map(|index| trace.of_output(plan, index)))
}

/// The precision of a column, where it is known.
type OfColumn<'a> = &'a dyn Fn(&Column) -> Option<Length>;

fn annotate_casts(expr: Expr, of_column: OfColumn<'_>) -> datafusion_common::Result<Transformed<Expr>> {
    expr.transform_up(|part| {
        if Template::of(&part).is_some() {
            return Template::map_body(part, |body, arguments| {
                annotate_casts(body, &|parameter| {
                    digits(Template::at(parameter, arguments)?, of_column)
                })
            });
        }
        Ok(
            match cast::written_value(&part).and_then(|value| digits(value, of_column)) {
                Some(digits) => Transformed::yes(cast::with_source_digits(part, &digits)),
                None => Transformed::no(part),
            },
        )
    })
}

/// The precision of a value; `None` if it is that of its Arrow type.
fn digits(expr: &Expr, of_column: OfColumn<'_>) -> Option<Length> {
    match expr {
        Expr::Column(column) => of_column(column),
        Expr::Alias(alias) => digits(&alias.expr, of_column),
        _ if let Some((function, _)) = UdfAggregate::of(expr) => function.length.clone(),
        _ if let Some((template, arguments)) = Template::of(expr) => {
            let declared = Vec::from_iter(arguments.iter().map(|argument| digits(argument, of_column)));
            digits(&template.body, &|parameter| {
                Template::at(parameter, &declared)?.clone()
            })
        }
        Expr::AggregateFunction(call) => digits(call.params.args.first()?, of_column),
        Expr::Case(case) => {
            let results = case
                .when_then_expr
                .iter()
                .map(|(_, then)| then)
                .chain(&case.else_expr);
            of_all(results.map(Box::as_ref), of_column)
        }
        Expr::ScalarFunction(call) if call.name() == "VALUES" => {
            greatest(call.args.iter().skip(1).map(|value| digits(value, of_column)))
        }
        Expr::ScalarFunction(call) => of_call(BoundFunction::of(expr)?, &call.args, of_column),
        _ => None,
    }
}

fn of_call(function: &BoundFunction, args: &[Expr], of_column: OfColumn<'_>) -> Option<Length> {
    let of = |index: usize| digits(args.get(index)?, of_column);
    let member = |index| members::at(of(0).as_ref(), index).cloned();
    match function.name {
        _ if !can_be_declared(&function.result) => None,
        _ if function.parameters::<AddedToDate>().is_some() => Some(Length::Digits(6)),
        _ if cast::is_implicit(function) => of(0),
        "." => member(*function.parameters::<usize>()?),
        "[]" if function.parameters::<MapLookup>().is_some() => member(1),
        UdfCallSite::NAME => function.parameters::<UdfCallSite>()?.length.clone(),
        "COLLECT" => members::declare(None, [of(0), None]),
        "MAP_KEYS" => member(0),
        "MAP_VALUES" => member(1),
        "+" | "[]" | "ELEMENT" | "MAP_ENTRIES" | MatchReference::NAME => of(0),
        "INTERVAL" | "TIMESTAMPADD" | "FLOOR" | "CEIL" => digits(args.last()?, of_column),
        "GREATEST" | "LEAST" | "MAP_UNION" | "ARRAY_APPEND" | "ARRAY_PREPEND" | "ARRAY_CONCAT"
        | "ARRAY_UNION" => of_all(args.iter(), of_column),
        "ARRAY" => of_all(args.iter(), of_column),
        name if name.starts_with("ARRAY_") => of(0),
        "ROW" | "MAP" | "MAP_FROM_ARRAYS" => constructed(function.name, args.len(), &of),
        "OBJECT_OF" => members::declare(Some(function.parameters::<String>()?), (0..args.len()).map(of)),
        "OBJECT_UPDATE" => {
            let object = of(0);
            let updated = function.parameters::<Vec<usize>>()?;
            let of_field = |field| match updated.iter().position(|index| *index == field) {
                Some(position) => of(position + 1),
                None => members::at(object.as_ref(), field).cloned(),
            };
            members::declare(
                members::class(object.as_ref()),
                (0..types::inner(&function.result).len()).map(of_field),
            )
        }
        "TO_TIMESTAMP_LTZ" => {
            let pattern = args.get(1)?.as_literal()?.try_as_str()??;
            Some(Length::Digits(time_text::parsed_digits(pattern)))
        }
        _ => cast::target_digits(function),
    }
}

/// What the constructor with this name makes of its arguments' precisions; `None` for another function.
pub(crate) fn constructed(
    name: &str,
    arguments: usize,
    of: &dyn Fn(usize) -> Option<Length>,
) -> Option<Length> {
    match name {
        "ARRAY" => greatest((0..arguments).map(of)),
        "ROW" => members::declare(None, (0..arguments).map(of)),
        "MAP" | "MAP_FROM_ARRAYS" => members::declare(
            None,
            [0, 1].map(|first| greatest((first..arguments).step_by(2).map(of))),
        ),
        _ => None,
    }
}

/// The precision of the common type of values. A NULL has none of its own.
fn of_all<'a>(values: impl Iterator<Item = &'a Expr>, of_column: OfColumn<'_>) -> Option<Length> {
    let values = values.filter(|value| !value.as_literal().is_some_and(|value| value.is_null()));
    greatest(values.map(|value| digits(value, of_column)))
}

fn can_be_declared(ty: &DataType) -> bool {
    ty.is_nested() || types::is_temporal(ty)
}

fn declared(table: &CatalogTable, column: &str) -> Option<Length> {
    match table.lengths.get(column)? {
        length @ (Length::Digits(_) | Length::Members(_)) => Some(length.clone()),
        Length::Fixed(_) | Length::Max(_) => None,
    }
}

fn in_inputs<'a>(inputs: impl IntoIterator<Item = &'a LogicalPlan>, column: &Column) -> Option<Length> {
    PrecisionTrace::default().in_inputs(inputs, column)
}

/// A search through plans, whose nodes are identified by their addresses.
#[derive(Default)]
struct PrecisionTrace<'a> {
    /// The columns that it has visited. Without them, views that each rebuild a ROW would take exponential time.
    known: RefCell<HashMap<PlanColumn, Option<Length>>>,
    /// The nodes in which it has looked for a column. A resolver pays off from the second column on.
    resolvers: RefCell<HashMap<*const LogicalPlan, Option<ColumnResolver<'a>>>>,
}

/// A node, and the index of a column.
type PlanColumn = (*const LogicalPlan, usize);

impl<'a> PrecisionTrace<'a> {
    fn in_inputs(
        &self,
        inputs: impl IntoIterator<Item = &'a LogicalPlan>,
        column: &Column,
    ) -> Option<Length> {
        let mut inputs = inputs.into_iter();
        let (input, index) = inputs.find_map(|input| Some((input, self.index_of(input, column)?)))?;
        self.of_output(input, index)
    }

    fn index_of(&self, plan: &'a LogicalPlan, column: &Column) -> Option<usize> {
        let mut resolvers = self.resolvers.borrow_mut();
        let address = std::ptr::from_ref(plan);
        let Some(resolver) = resolvers.get_mut(&address) else {
            resolvers.insert(address, None);
            return plan.schema().maybe_index_of_column(column);
        };
        resolver
            .get_or_insert_with(|| ColumnResolver::new(plan.schema()))
            .index_of(column)
    }

    /// The precision of a plan's column.
    fn of_output(&self, plan: &'a LogicalPlan, index: usize) -> Option<Length> {
        let (relation, field) = plan.schema().qualified_field(index);
        if !can_be_declared(field.data_type()) {
            return None;
        }
        let key = (std::ptr::from_ref(plan), index);
        if let Some(known) = self.known.borrow().get(&key) {
            return known.clone();
        }
        let of_input = |column: &Column| self.in_inputs(plan.inputs(), column);
        let found = match super::node(plan)?.column_lineage(index) {
            ColumnLineage::Table(table) => match &table.computed {
                Some(exprs) => digits(exprs.get(index)?, &|column| declared(table, &column.name)),
                None => declared(table, field.name()),
            },
            ColumnLineage::Computed(expr) => digits(expr, &of_input),
            ColumnLineage::Member(expr, member) => {
                members::at(digits(expr, &of_input).as_ref(), member).cloned()
            }
            ColumnLineage::SameIndex => greatest(
                plan.inputs()
                    .into_iter()
                    .map(|input| self.of_output(input, index)),
            ),
            ColumnLineage::SameName => of_input(&Column::new(relation.cloned(), field.name())),
        };
        self.known.borrow_mut().insert(key, found.clone());
        found
    }
}
