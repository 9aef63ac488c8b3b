//! UNION, INTERSECT and EXCEPT beyond UNION ALL, made of groups and joins. Two NULLs are equal in them.

use super::aggregate;
use super::query::{alias, union};
use super::{Typed, correlation, from, operator};
use crate::error::{self, Pos, Result};
use crate::functions::aggregate::AggregateInput;
use crate::functions::internal;
use crate::plan::nodes::join::JoinOptions;
use crate::plan::nodes::unnest::LogicalUnnest;
use crate::plan::{self, ExtensionNode};

use arrow::datatypes::{DataType, Field};
use datafusion_common::TableReference;
use datafusion_expr::{Expr, LogicalPlan, Operator, lit};

use holdfast_dataflow::operator::{AggregateFunction, JoinKind};
use std::sync::Arc;

/// The column that tells the two sides apart, and the one with an element for each copy of a row.
const IS_LEFT: &str = "$left";
const COPIES: &str = "$copies";

/// INTERSECT or EXCEPT of two queries that have the same names and types.
pub(super) fn distinct(
    left: LogicalPlan,
    right: LogicalPlan,
    intersects: bool,
    pos: Pos,
) -> Result<LogicalPlan> {
    let left = alias(
        aggregate::distinct(left, pos)?,
        TableReference::bare("__left"),
        pos,
    )?;
    let right = alias(right, TableReference::bare("__right"), pos)?;
    let pairs = Typed::columns(&left, pos)
        .into_iter()
        .zip(Typed::columns(&right, pos));
    let same = pairs.map(|(a, b)| Ok(operator::compare(a, Operator::IsNotDistinctFrom, b, pos)?.expr));
    let conditions = same.collect::<Result<_>>()?;
    let kind = if intersects {
        JoinKind::Semi
    } else {
        JoinKind::Anti
    };
    let plan = from::join(JoinOptions::of(kind), [left, right], conditions, pos)?;
    let bare = plan
        .schema()
        .iter()
        .map(|(table, field)| Expr::from((table, field)).alias(field.name()));
    plan::projection(bare.collect(), plan).map_err(error::at(pos))
}

/// The same with ALL: each row is counted on both sides, and comes as often as the two numbers say.
pub(super) fn all(left: LogicalPlan, right: LogicalPlan, intersects: bool, pos: Pos) -> Result<LogicalPlan> {
    let shown = plan::columns(&left);
    let marked =
        |plan, is_left: bool| correlation::with_columns(plan, vec![lit(is_left).alias(IS_LEFT)], pos);
    let both = union(marked(left, true)?, marked(right, false)?, "UNION ALL", pos)?;
    let mut keys = Typed::columns(&both, pos);
    let is_left = keys.pop().map(|mark| mark.expr);
    let counts = [is_left.clone(), is_left.map(|is_left| !is_left)];
    let counts = counts.map(|filter| {
        AggregateInput::all(pos)
            .only(filter)
            .aggregate(AggregateFunction::Count, None)
    });
    let function = match intersects {
        true => internal::intersect_all_copies(),
        false => internal::except_all_copies(),
    };
    let mut copies = Typed::call(function, counts.into_iter().collect::<Result<_>>()?, pos);
    let counted = aggregate::aggregate(both, keys, vec![&mut copies], None, pos)?;
    let input = correlation::with_columns(counted, vec![copies.expr.alias(COPIES)], pos)?;
    let copy = (None, Arc::new(Field::new("$copy", DataType::Boolean, true)));
    LogicalUnnest::new(input, COPIES, vec![copy], pos)
        .into_plan()
        .and_then(|plan| plan::projection(shown, plan))
        .map_err(error::at(pos))
}
