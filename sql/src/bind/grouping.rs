//! GROUP BY with its GROUPING SETS, ROLLUP and CUBE. With several sets each row is repeated for each of them, with the set's
//! number as a further key and NULL for the keys that the set lacks.

use super::expr::{Clause, ExprScope};
use super::{Typed, aggregate, correlation, group_window};
use crate::error::{self, PlanError, Pos, Result};
use crate::parse::position::Locate;
use crate::plan::nodes::unnest::LogicalUnnest;
use crate::plan::{ExprNumbers, ExtensionNode};
use arrow::datatypes::{DataType, Field};
use datafusion_common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion_common::{Column, ScalarValue};
use datafusion_expr::{Expr, LogicalPlan, lit};
use holdfast_common::plan_rules::PlanRules;
use holdfast_functions::BoundFunction;
use holdfast_functions::aggregate::grouping::{self, UNRESOLVED};
use holdfast_functions::typing::{self, nested};
use sqlparser::ast::{self, GroupByExpr};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Sets of one GROUP BY: those of a CUBE of 12 keys. Each costs as much as the whole query does without.
const SETS_MAX: usize = 4096;

/// The columns with the numbers of all sets, and with that of a row's.
const SETS: &str = "$sets";
const SET: &str = "$set";
/// What the columns of computed keys begin with.
const KEY: &str = "$key";

/// What a query groups by.
pub(super) struct Grouping {
    keys: Vec<Typed>,
    /// The index of each key.
    indexes: ExprNumbers,
    /// Each by the indexes of its keys.
    sets: Vec<BTreeSet<usize>>,
    /// Whether there is a GROUP BY, be it `()`.
    pub is_written: bool,
}

impl Grouping {
    pub(super) fn bind(scope: &ExprScope<'_>, group_by: &GroupByExpr) -> Result<Self> {
        let exprs = match group_by {
            GroupByExpr::Expressions(exprs, modifiers) if modifiers.is_empty() => exprs,
            _ => {
                let text = "syntax error: write GROUP BY a, GROUPING SETS (...), with a comma";
                return Err(PlanError::syntax(scope.pos, text));
            }
        };
        let mut grouping = Grouping {
            keys: Vec::new(),
            indexes: ExprNumbers::default(),
            sets: vec![BTreeSet::new()],
            is_written: !exprs.is_empty(),
        };
        for expr in exprs {
            let too_many = || {
                PlanError::new(
                    scope.pos.at(expr),
                    format!("GROUP BY has more than {SETS_MAX} grouping sets"),
                )
            };
            let mut each = |lists: &[Vec<ast::Expr>]| {
                lists
                    .iter()
                    .map(|list| grouping.set(scope, list))
                    .collect::<Result<Vec<_>>>()
            };
            let sets = match expr {
                ast::Expr::GroupingSets(sets) => each(sets)?,
                ast::Expr::Rollup(parts) => {
                    let parts = each(parts)?;
                    (0..=parts.len())
                        .rev()
                        .map(|length| parts[..length].iter().flatten().copied().collect())
                        .collect()
                }
                ast::Expr::Cube(parts) if parts.len() > SETS_MAX.ilog2() as usize => return Err(too_many()),
                ast::Expr::Cube(parts) => {
                    let with_or_without = |sets: Vec<_>, part| product(&sets, &[part, BTreeSet::new()]);
                    each(parts)?
                        .into_iter()
                        .fold(vec![BTreeSet::new()], with_or_without)
                }
                plain => vec![grouping.set(scope, std::slice::from_ref(plain))?],
            };
            if grouping.sets.len() * sets.len() > SETS_MAX {
                return Err(too_many());
            }
            match sets.as_slice() {
                [keys] => grouping.sets.iter_mut().for_each(|set| set.extend(keys)),
                _ => grouping.sets = product(&grouping.sets, &sets),
            }
        }
        Ok(grouping)
    }

    /// Binds the keys of one set. Generated SQL may name a key twice.
    fn set(&mut self, scope: &ExprScope<'_>, exprs: &[ast::Expr]) -> Result<BTreeSet<usize>> {
        let mut set = BTreeSet::new();
        for expr in aggregate::unbracketed(exprs) {
            let keys = match group_window::window_call(expr) {
                Some((name, call)) => group_window::keys(scope, &name, call)?,
                None => vec![scope.at(Clause::GroupBy).bind(expr)?],
            };
            for key in keys {
                if key.as_literal().is_some() && key.as_text().is_none() {
                    let text = "GROUP BY takes columns and expressions, not constants or positions";
                    return Err(PlanError::new(key.pos, text));
                }
                let index = self.indexes.add(&key.expr);
                set.insert(index);
                if index == self.keys.len() {
                    self.keys.push(key);
                }
            }
        }
        Ok(set)
    }

    /// Groups `input`, and rewrites `outputs` to read the groups.
    pub(super) fn apply(
        self,
        mut input: LogicalPlan,
        mut outputs: Vec<&mut Typed>,
        ttl_ms: Option<i64>,
        pos: Pos,
        rules: PlanRules,
    ) -> Result<LogicalPlan> {
        let aggregates = self.is_written
            || outputs
                .iter()
                .any(|output| aggregate::has_aggregate(&output.expr));
        if !aggregates && let Some(output) = outputs.iter().find(|output| is_called(&output.expr)) {
            return Err(PlanError::new(
                output.pos,
                "GROUPING and GROUP_ID require GROUP BY",
            ));
        }
        let mut keys = self.keys.clone();
        if self.sets.len() > 1 {
            let mut computed = Vec::new();
            for (index, key) in keys.iter_mut().enumerate() {
                let having = (0..).zip(&self.sets).filter(|(_, set)| set.contains(&index));
                let having: Vec<Expr> = having.map(|(number, _): (i32, _)| lit(number)).collect();
                if having.len() < self.sets.len() {
                    // A row whose key fails must be left out of the sets without that key too, or the totals would count it.
                    if key.expr.try_as_col().is_none() && !key.expr.contains_outer() {
                        let name = format!("{KEY}{index}");
                        let column = Expr::Column(Column::new_unqualified(name.as_str()));
                        computed.push(std::mem::replace(&mut key.expr, column).alias(name));
                    }
                    let is_key = Typed::new(set_number().in_list(having, false), DataType::Boolean, pos);
                    *key = typing::case(vec![is_key], vec![key.clone()], None, key.pos, rules)?;
                }
            }
            input = self.repeated(input, computed, pos, rules)?;
            keys.push(Typed::new(set_number(), DataType::Int32, pos));
        }
        for output in &mut outputs {
            output.expr = self.of_set(output, &keys)?;
        }
        aggregate::aggregate(input, keys, outputs, ttl_ms, pos, rules)
    }

    /// Each row once for each set, with the further columns `computed`.
    fn repeated(
        &self,
        input: LogicalPlan,
        mut computed: Vec<Expr>,
        pos: Pos,
        rules: PlanRules,
    ) -> Result<LogicalPlan> {
        let numbers = (0..)
            .zip(&self.sets)
            .map(|(number, _)| Typed::literal(ScalarValue::Int32(Some(number)), pos));
        let numbers = nested::array(numbers.collect(), pos, rules)?.expr.alias(SETS);
        computed.push(numbers);
        let input = correlation::with_columns(input, computed, pos)?;

        let number = (None, Arc::new(Field::new(SET, DataType::Int32, true)));
        LogicalUnnest::new(input, SETS, vec![number], pos)
            .into_plan()
            .map_err(error::at(pos))
    }

    /// An output as a set has it: over the keys that are `grouped` by, and with the values of GROUPING. Aggregates keep their
    /// arguments.
    fn of_set(&self, output: &Typed, grouped: &[Typed]) -> Result<Expr> {
        let index = |expr: &Expr| self.indexes.get(expr);
        let mut has_stray = false;
        let rewritten = output.expr.clone().transform_down(|expr| {
            let done = |expr| Ok(Transformed::new(expr, true, TreeNodeRecursion::Jump));
            match (&expr, index(&expr)) {
                (_, Some(index)) => done(grouped[index].expr.clone()),
                (Expr::AggregateFunction(_), _) => done(expr),
                (Expr::ScalarFunction(call), _)
                    if BoundFunction::of(&expr).is_some_and(|f| f.name == UNRESOLVED) =>
                {
                    if call.args.is_empty() {
                        return done(self.occurrences());
                    }
                    let indexes: Option<Vec<usize>> = call.args.iter().map(index).collect();
                    has_stray |= indexes.is_none();
                    done(self.bits(&indexes.unwrap_or_default()))
                }
                _ => Ok(Transformed::no(expr)),
            }
        });
        if has_stray {
            return Err(PlanError::new(
                output.pos,
                "the arguments of GROUPING must be expressions of GROUP BY",
            ));
        }
        Ok(rewritten.map_err(error::at(output.pos))?.data)
    }

    /// The value of GROUPING: a bit for each of these keys, which is 1 if the row's set lacks it.
    fn bits(&self, keys: &[usize]) -> Expr {
        let of_set = |set: &BTreeSet<usize>| {
            keys.iter()
                .fold(0, |bits, key| bits << 1 | i64::from(!set.contains(key)))
        };
        by_set(self.sets.iter().map(of_set).collect())
    }

    /// The value of GROUP_ID: how many equal sets come before the row's.
    fn occurrences(&self) -> Expr {
        let mut seen = BTreeMap::new();
        let earlier = |set| *seen.entry(set).and_modify(|count| *count += 1).or_insert(0);
        by_set(self.sets.iter().map(earlier).collect())
    }
}

/// The value for the row's set, of one for each set.
fn by_set(values: Vec<i64>) -> Expr {
    match values[..] {
        [only] => lit(only),
        _ => grouping::resolved(values).call(vec![set_number()]),
    }
}

fn set_number() -> Expr {
    Expr::Column(Column::new_unqualified(SET))
}

/// Each set of `a` together with each of `b`.
fn product(a: &[BTreeSet<usize>], b: &[BTreeSet<usize>]) -> Vec<BTreeSet<usize>> {
    a.iter().flat_map(|a| b.iter().map(move |b| a | b)).collect()
}

pub(super) fn is_called(expr: &Expr) -> bool {
    let is_call =
        |part: &Expr| Ok(BoundFunction::of(part).is_some_and(|function| function.name == UNRESOLVED));
    expr.exists(is_call).unwrap_or(false)
}
