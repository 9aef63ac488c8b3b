//! Puts expressions in the place of columns, without copying a large one.
//!
//! Functions such as `COALESCE` are rewritten to expressions that repeat their arguments, and filters and projections take in the
//! expressions of the views below them. Nested, these copies multiply. So where they would add more than [`REPEATED_PARTS_MAX`]
//! parts, the expression becomes a [`Template`], which has each argument once. Plans show it as `LET($1 = argument IN body)`.

use super::expr_size::{ExprSize, for_each_operand, is_case};
use super::predicates::{for_each_unguarded_column, is_non_deterministic};
use super::{ExprNumbers, has_udf_call};
use crate::columns::ColumnResolver;
use crate::error::DataFusionResult;
use crate::sqltext;
use arrow::datatypes::DataType;
use datafusion_common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion_common::{Column, DataFusionError};
use datafusion_expr::{Expr, ExprSchemable};
use holdfast_common::limits::SQL_PARTS_MAX;
use holdfast_common::plan_rules::PlanRules;
use holdfast_functions::{BoundFunction, FunctionError, typing};
use std::collections::{BTreeMap, BTreeSet};

/// The parts that the copies of one expression may add. Copies within it let the optimizer see through a function. It decides
/// operator uids, so it never changes.
const REPEATED_PARTS_MAX: usize = 256;

/// The parameters of a function that evaluates a body. Its arguments are evaluated only for the rows for which the body reads
/// them. The optimizer sees the arguments, but not the body.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Template {
    /// An expression whose only columns are [`Template::parameter`]s.
    pub body: Expr,
}

impl Template {
    /// The template that an expression calls, and its arguments.
    pub(crate) fn of(expr: &Expr) -> Option<(&Self, &[Expr])> {
        let Expr::ScalarFunction(call) = expr else {
            return None;
        };
        Some((BoundFunction::of(expr)?.parameters()?, &call.args))
    }

    /// The column that stands for the argument with this index.
    pub(crate) fn parameter(index: usize) -> Column {
        Column::new_unqualified(format!("${}", index + 1))
    }

    /// What belongs to a parameter, among values that are in the order of the arguments.
    pub(crate) fn at<'a, T>(parameter: &Column, values: &'a [T]) -> Option<&'a T> {
        let number: usize = parameter.name.strip_prefix('$')?.parse().ok()?;
        values.get(number.checked_sub(1)?)
    }

    /// Whether an expression can be a body. The planner must find the calls that it makes into operators.
    pub(crate) fn can_have(body: &Expr) -> bool {
        !has_udf_call(body) && !is_non_deterministic(body)
    }

    /// Takes an expression apart, into a body and its arguments. Every column must be within an argument.
    pub(crate) fn split(
        expr: Expr,
        is_argument: &dyn Fn(&Expr) -> bool,
    ) -> DataFusionResult<(Self, Vec<Expr>)> {
        let mut arguments = ExprNumbers::default();
        let body = expr.transform_down(|part| {
            if !is_argument(&part) {
                return Ok(Transformed::no(part));
            }
            let parameter = Expr::Column(Self::parameter(arguments.add(&part)));
            Ok(Transformed::new(parameter, true, TreeNodeRecursion::Jump))
        });
        Ok((Self { body: body?.data }, arguments.into_exprs()))
    }

    fn call(self, result: DataType, arguments: Vec<Expr>) -> Expr {
        let text = sqltext::text(&self.body);
        let is_fallible = typing::fallible(&self.body);
        let function = BoundFunction::with_parameters(sqltext::LET, result, self, |_, _| {
            Err(FunctionError::NotEvaluable(
                "a template must be compiled before it is evaluated",
            ))
        });
        function.text(text).fallible(is_fallible).call(arguments)
    }

    /// Changes the body of a template, given its arguments. Any other expression is returned unchanged.
    pub(crate) fn map_body(
        expr: Expr,
        change: impl FnOnce(Expr, &[Expr]) -> DataFusionResult<Transformed<Expr>>,
    ) -> DataFusionResult<Transformed<Expr>> {
        let (Some(function), Some((template, arguments))) = (BoundFunction::of(&expr), Self::of(&expr))
        else {
            return Ok(Transformed::no(expr));
        };
        let body = change(template.body.clone(), arguments)?;
        if !body.transformed {
            return Ok(Transformed::no(expr));
        }
        let changed = Self { body: body.data };
        Ok(Transformed::yes(
            changed.call(function.result.clone(), arguments.to_vec()),
        ))
    }

    /// The body with copies of these expressions in the place of its parameters.
    pub(crate) fn expanded(&self, arguments: &[Expr]) -> DataFusionResult<Expr> {
        let expanded = self.body.clone().transform_up(|part| {
            let argument = part
                .try_as_col()
                .and_then(|parameter| Self::at(parameter, arguments));
            Ok(argument.cloned().map_or(Transformed::no(part), Transformed::yes))
        });
        Ok(expanded?.data)
    }

    /// The indexes of the arguments that the body reads for every row, of `count` in all.
    pub(crate) fn unguarded_arguments(&self, count: usize) -> BTreeSet<usize> {
        let indexes = Vec::from_iter(0..count);
        let mut found = BTreeSet::new();
        for_each_unguarded_column(&self.body, &mut |parameter| {
            found.extend(Self::at(parameter, &indexes).copied());
        });
        found
    }
}

/// The expression that each column of a schema stands for.
#[derive(Clone, Copy)]
pub(crate) struct ColumnDefinitions<'a> {
    pub columns: &'a ColumnResolver<'a>,
    pub exprs: &'a [Expr],
}

impl ColumnDefinitions<'_> {
    /// Replaces each column by a copy of its expression, and drops aliases.
    pub(crate) fn copy_into(&self, expr: Expr) -> DataFusionResult<Expr> {
        let copied = expr.transform_up(|part| match part {
            Expr::Alias(alias) => Ok(Transformed::yes(*alias.expr)),
            Expr::Column(column) => {
                let index = self.columns.require(&column)?;
                Ok(Transformed::yes(unaliased(&self.exprs[index]).clone()))
            }
            other => Ok(Transformed::no(other)),
        });
        Ok(copied?.data)
    }

    /// As [`Self::copy_into`], but the smallest part with all reads of a [`Self::repeated`] column becomes a [`Template`].
    pub(crate) fn inline(&self, expr: Expr, rules: PlanRules) -> DataFusionResult<Expr> {
        let repeated = self.repeated(&expr, rules);
        if repeated.is_empty() {
            return self.copy_into(expr);
        }
        let expr = expr.unalias_nested().data;
        if self.is_repeated_within_operands(&expr, &repeated) || !Template::can_have(&expr) {
            let inlined = expr.map_children(|operand| self.inline(operand, rules).map(Transformed::yes));
            return Ok(inlined?.data);
        }
        let result = expr.get_type(self.columns)?;
        let (template, columns) = Template::split(expr, &|part| matches!(part, Expr::Column(_)))?;
        let arguments = columns.into_iter().map(|column| self.copy_into(column));
        Ok(template.call(result, arguments.collect::<DataFusionResult<_>>()?))
    }

    /// Inlines each condition by itself, so that the conditions can still go to different places.
    pub(crate) fn inline_conditions(
        &self,
        conditions: Vec<Expr>,
        rules: PlanRules,
    ) -> DataFusionResult<Vec<Expr>> {
        let mut parts = 0_usize;
        let mut inlined = Vec::new();
        for condition in conditions {
            let condition = self.inline(condition, rules)?;
            parts = parts.saturating_add(ExprSize::of(&condition).parts);
            if rules.shared_arguments && parts > SQL_PARTS_MAX {
                return Err(DataFusionError::Plan(format!(
                    "the conditions of a filter have more than {SQL_PARTS_MAX} columns, constants and operators once its \
                     views are expanded: write fewer conditions on their computed columns"
                )));
            }
            inlined.extend(datafusion_expr::utils::split_conjunction_owned(condition));
        }
        Ok(inlined)
    }

    /// The indexes of the columns whose expressions are too large to be copied as often as `expr` reads them.
    pub(crate) fn repeated(&self, expr: &Expr, rules: PlanRules) -> BTreeSet<usize> {
        if !rules.shared_arguments {
            return BTreeSet::new();
        }
        let is_too_large = |(index, parts): (usize, usize)| (parts > REPEATED_PARTS_MAX).then_some(index);
        self.repeated_parts(expr).filter_map(is_too_large).collect()
    }

    /// For each computed column that `expr` reads several times, the parts of all copies but the first.
    pub(crate) fn repeated_parts(&self, expr: &Expr) -> impl Iterator<Item = (usize, usize)> {
        let mut reads = BTreeMap::new();
        self.count_reads(expr, 1, &mut reads);
        reads.into_iter().filter_map(move |(index, times)| {
            let definition = unaliased(&self.exprs[index]);
            let is_copied = times > 1 && !matches!(definition, Expr::Column(_) | Expr::Literal(..));
            is_copied.then(|| (index, ExprSize::of(definition).parts.saturating_mul(times - 1)))
        })
    }

    fn index_of(&self, expr: &Expr) -> Option<usize> {
        self.columns.index_of(expr.try_as_col()?)
    }

    fn count_reads(&self, expr: &Expr, times: usize, reads: &mut BTreeMap<usize, usize>) {
        if let Some(index) = self.index_of(expr) {
            let count = reads.entry(index).or_default();
            *count = count.saturating_add(times);
            return;
        }
        let becomes_case = |operand: &Expr| match self.index_of(operand) {
            Some(index) => is_case(unaliased(&self.exprs[index])),
            None => is_case(operand),
        };
        for_each_operand(expr, &becomes_case, &mut |operand, own| {
            self.count_reads(operand, times.saturating_mul(own), reads);
        });
    }

    /// Whether each of the columns is read in only one operand, which the expression does not repeat.
    fn is_repeated_within_operands(&self, expr: &Expr, repeated: &BTreeSet<usize>) -> bool {
        let mut seen = BTreeSet::new();
        let mut is_within = true;
        for_each_operand(expr, &|_| false, &mut |operand, times| {
            let read = operand
                .column_refs()
                .into_iter()
                .filter_map(|column| self.columns.index_of(column));
            for index in read.filter(|index| repeated.contains(index)) {
                is_within &= times == 1 && seen.insert(index);
            }
        });
        is_within
    }
}

fn unaliased(expr: &Expr) -> &Expr {
    match expr {
        Expr::Alias(alias) => unaliased(&alias.expr),
        other => other,
    }
}
