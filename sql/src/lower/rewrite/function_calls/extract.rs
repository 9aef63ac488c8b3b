//! Replaces the calls in expressions by columns, and adds the nodes that compute them.
//!
//! A *guard* lists the conditions under which a part of an expression is evaluated. None of them is ever NULL, and each may rely
//! on those before it.

use crate::error::DataFusionResult;
use crate::plan::nodes::function_call::LogicalFunctionCall;
use crate::plan::{ExtensionNode, Template, UdfCallSite, has_udf_call, pushdown};
use arrow::datatypes::Field;
use datafusion_common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion_common::{Column, DataFusionError};
use datafusion_expr::utils::{conjunction, disjunction};
use datafusion_expr::{Case, Expr, LogicalPlan, Operator, lit};
use holdfast_common::limits::{SQL_DEPTH_MAX, SQL_FUNCTION_CALLS_MAX};
use holdfast_functions::BoundFunction;
use holdfast_functions::operators::logic;
use std::cell::RefCell;
use std::mem::take;
use std::sync::Arc;

/// The templates that are expanded to find the guards of one node's calls. Nested ones are expanded once for each copy.
const EXPANSIONS_MAX: usize = 8 * SQL_FUNCTION_CALLS_MAX;

/// The calls of a job so far. Their numbers name their columns, so that only the operators of equal calls are shared.
#[derive(Default)]
pub(in crate::lower) struct CallNumbers(RefCell<Vec<Expr>>);

impl CallNumbers {
    fn of(&self, call: &Expr) -> usize {
        let mut known = self.0.borrow_mut();
        let number = known
            .iter()
            .position(|known| known == call)
            .unwrap_or(known.len());
        if number == known.len() {
            known.push(call.clone());
        }
        number
    }
}

struct CallEvaluation {
    /// As it was bound.
    call: Expr,
    guard: Vec<Expr>,
    column: Expr,
}

/// Adds the calls of expressions to the plan that they read. It calls a function at most once for each row and call.
pub(super) struct CallExtractor<'a> {
    pub plan: LogicalPlan,
    numbers: &'a CallNumbers,
    /// Distinguishes its columns from those on the other side of a join.
    pub suffix: &'static str,
    evaluations: Vec<CallEvaluation>,
    expansions: usize,
}

fn all_of(conditions: Vec<Expr>) -> Option<Expr> {
    match conditions.len() > SQL_DEPTH_MAX {
        true => Some(logic::all_or_any(true).call(conditions)),
        false => conjunction(conditions),
    }
}

/// The value of the only one of `others` and `last` that is computed for a row. The rest are NULL there.
fn computed_value(others: &[Expr], last: Expr) -> Expr {
    if others.is_empty() {
        return last;
    }
    let branch = |column: &Expr| (Box::new(column.clone().is_not_null()), Box::new(column.clone()));
    Expr::Case(Case::new(
        None,
        others.iter().map(branch).collect(),
        Some(Box::new(last)),
    ))
}

impl<'a> CallExtractor<'a> {
    pub(super) fn new(plan: LogicalPlan, numbers: &'a CallNumbers) -> Self {
        Self {
            plan,
            numbers,
            suffix: "",
            evaluations: Vec::new(),
            expansions: 0,
        }
    }

    /// Keeps the rows that meet all conditions. A function gets only the rows that meet those before its own.
    pub(super) fn filter(&mut self, conditions: Vec<Expr>) -> DataFusionResult<()> {
        let mut pending = Vec::new();
        for condition in conditions {
            if has_udf_call(&condition) {
                self.plan = pushdown::filter_above(take(&mut self.plan), take(&mut pending))?;
            }
            pending.push(self.replace(condition, &[])?);
        }
        self.plan = pushdown::filter_above(take(&mut self.plan), pending)?;
        Ok(())
    }

    /// An expression without calls that has the value of `expr` for the rows that meet `guard`.
    pub(super) fn replace(&mut self, expr: Expr, guard: &[Expr]) -> DataFusionResult<Expr> {
        if !has_udf_call(&expr) {
            return Ok(expr);
        }
        if let (Some(site), Expr::ScalarFunction(call)) = (UdfCallSite::of(&expr), &expr) {
            return self.value(&expr, site, &call.args, guard);
        }
        if let Some((template, arguments)) = Template::of(&expr) {
            self.add_calls_of(template, arguments, guard)?;
            return self.with_results(expr);
        }
        match expr {
            Expr::Case(case) if case.expr.is_none() => self.replace_in_case(case, guard).map(Expr::Case),
            other => self.replace_in_operands(other, guard),
        }
    }

    /// Adds the calls in a template's arguments, for the rows for which its body reads them.
    fn add_calls_of(
        &mut self,
        template: &Template,
        arguments: &[Expr],
        guard: &[Expr],
    ) -> DataFusionResult<()> {
        let mut arguments = arguments.to_vec();
        for index in template.unguarded_arguments(arguments.len()) {
            arguments[index] = self.replace(take(&mut arguments[index]), guard)?;
        }
        if !arguments.iter().any(has_udf_call) {
            return Ok(());
        }
        self.expansions += 1;
        if self.expansions > EXPANSIONS_MAX {
            let text = "the calls of user-defined functions are nested in too many conditional expressions: compute the inner \
                        ones in a view";
            return Err(DataFusionError::Plan(text.to_owned()));
        }
        self.replace(template.expanded(&arguments)?, guard).map(drop)
    }

    /// Replaces calls that have been added by their results.
    fn with_results(&self, expr: Expr) -> DataFusionResult<Expr> {
        let replaced = expr.transform_down(|part| {
            let evaluations = self.evaluations.iter().filter(|known| known.call == part);
            let mut columns: Vec<Expr> = evaluations.map(|known| known.column.clone()).collect();
            Ok(match columns.pop() {
                Some(last) => Transformed::new(computed_value(&columns, last), true, TreeNodeRecursion::Jump),
                None => Transformed::no(part),
            })
        });
        Ok(replaced?.data)
    }

    fn replace_in_case(&mut self, mut case: Case, guard: &[Expr]) -> DataFusionResult<Case> {
        let mut undecided = guard.to_vec();
        for (when, then) in &mut case.when_then_expr {
            let condition = self.replace(take(&mut **when), &undecided)?;
            undecided.push(condition.clone().is_true());
            **then = self.replace(take(&mut **then), &undecided)?;
            undecided.pop();
            undecided.push(condition.clone().is_not_true());
            **when = condition;
        }
        if let Some(otherwise) = &mut case.else_expr {
            **otherwise = self.replace(take(&mut **otherwise), &undecided)?;
        }
        Ok(case)
    }

    fn replace_in_operands(&mut self, expr: Expr, guard: &[Expr]) -> DataFusionResult<Expr> {
        let is_and = match &expr {
            Expr::BinaryExpr(both) if matches!(both.op, Operator::And | Operator::Or) => {
                Some(both.op == Operator::And)
            }
            other => BoundFunction::of(other).and_then(logic::is_and),
        };
        // Its first operand is the number of the row, and the others are the values of all rows.
        let is_values = matches!(&expr, Expr::ScalarFunction(call) if call.name() == "VALUES");
        let mut before: Vec<Expr> = Vec::new();
        let replaced = expr.map_children(|mut operand| {
            if has_udf_call(&operand) {
                let mut reached = guard.to_vec();
                match (is_and, before.first()) {
                    (Some(true), _) => reached.extend(before.iter().cloned().map(Expr::is_not_false)),
                    (Some(false), _) => reached.extend(before.iter().cloned().map(Expr::is_not_true)),
                    (None, Some(row)) if is_values => {
                        reached.push(row.clone().eq(lit(before.len() as i64 - 1)))
                    }
                    (None, _) => {}
                }
                operand = self.replace(operand, &reached)?;
            }
            before.push(operand.clone());
            Ok(Transformed::yes(operand))
        });
        Ok(replaced?.data)
    }

    fn value(
        &mut self,
        call: &Expr,
        site: &UdfCallSite,
        args: &[Expr],
        guard: &[Expr],
    ) -> DataFusionResult<Expr> {
        let earlier: Vec<&CallEvaluation> = self
            .evaluations
            .iter()
            .filter(|known| known.call == *call)
            .collect();
        let columns: Vec<Expr> = earlier.iter().map(|known| known.column.clone()).collect();
        let is_covered = earlier
            .iter()
            .any(|known| known.guard.iter().all(|condition| guard.contains(condition)));
        if let Some((last, others)) = columns.split_last().filter(|_| is_covered) {
            return Ok(computed_value(others, last.clone()));
        }
        let has_value = disjunction(earlier.iter().filter_map(|known| all_of(known.guard.clone())));
        let mut sent = guard.to_vec();
        sent.extend(has_value.map(Expr::is_not_true));
        let arguments = args.iter().map(|arg| self.replace(arg.clone(), &sent));
        let arguments = arguments.collect::<DataFusionResult<Vec<Expr>>>()?;

        // The name is part of operator uids and must never change.
        let mut name = format!("$call{}{}", self.numbers.of(call), self.suffix);
        if !columns.is_empty() {
            name += &format!("_{}", columns.len());
        }
        let result = (None, Arc::new(Field::new(&name, site.call.result.clone(), true)));
        let mut node = LogicalFunctionCall::new(take(&mut self.plan), site.clone(), arguments, vec![result]);
        node.guard = all_of(sent);
        self.plan = node.into_plan()?;
        let column = Expr::Column(Column::new_unqualified(name));
        self.evaluations.push(CallEvaluation {
            call: call.clone(),
            guard: guard.to_vec(),
            column: column.clone(),
        });
        Ok(computed_value(&columns, column))
    }
}
