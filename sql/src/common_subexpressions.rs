//! Computes a subexpression once that occurs several times in the filter and the projection of a Calc. Plans and uids do not
//! show it: each expression keeps its plain form, and gets a second one that reads the common values as columns.
//!
//! A subexpression is computed for all rows only if one of its occurrences is. If the second form fails, the plain one runs
//! and decides whether and how the job fails.

use crate::error::Pos;
use crate::physical::Compiler;
use crate::plan::{Template, UdfCallSite};
use arrow::datatypes::{DataType, Field, Schema};
use datafusion_common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion_common::{Column, DataFusionError, Result};
use datafusion_expr::{Expr, Operator};
use holdfast_functions::BoundFunction;
use holdfast_functions::evaluate::{ExprInput, FactoredExpr};
use holdfast_functions::nondeterministic::NonDeterministic;
use holdfast_functions::operators::logic;
use holdfast_functions::scalar::json;
use holdfast_functions::typing::fallible;
use std::borrow::Cow;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

/// The form of an expression to factor. The parsing of a JSON document is a subexpression in it, so that paths share it.
pub(crate) fn shareable(expr: &Expr) -> Cow<'_, Expr> {
    if !expr.exists(|node| Ok(json::is_path_call(node))).unwrap_or(false) {
        return Cow::Borrowed(expr);
    }
    let indexed = expr
        .clone()
        .transform_up(|node| Ok(Transformed::yes(json::with_indexed_document(node))));
    indexed.map_or(Cow::Borrowed(expr), |indexed| Cow::Owned(indexed.data))
}

/// Finds the common subexpressions of some expressions, and compiles each once.
pub(crate) struct Factoring<'a> {
    compiler: &'a Compiler<'a>,
    pos: Pos,
    repeated: HashSet<&'a Expr>,
    /// Those of them that are computed for all rows.
    common: HashSet<&'a Expr>,
    compiled: HashMap<&'a Expr, Arc<FactoredExpr>>,
}

impl<'a> Factoring<'a> {
    pub(crate) fn new(
        compiler: &'a Compiler<'a>,
        exprs: impl IntoIterator<Item = &'a Expr>,
        pos: Pos,
    ) -> Self {
        let (mut seen, mut repeated) = (HashSet::new(), HashSet::new());
        for expr in exprs {
            let _ = expr.apply(|node| {
                if !is_costly(node) || seen.insert(node) || !node.any_column_refs() {
                    return Ok(TreeNodeRecursion::Continue);
                }
                // Its parts are computed with it.
                repeated.insert(node);
                Ok(TreeNodeRecursion::Jump)
            });
        }
        Self {
            compiler,
            pos,
            repeated,
            common: HashSet::new(),
            compiled: HashMap::new(),
        }
    }

    /// Notes an expression that is evaluated for all rows which the expressions factored from now on will see.
    pub(crate) fn add_unconditional(&mut self, expr: &'a Expr) {
        if self.repeated.is_empty()
            || is_costly(expr) && self.repeated.contains(expr) && !self.common.insert(expr)
        {
            return;
        }
        if let Some((template, arguments)) = Template::of(expr) {
            let unguarded = template.unguarded_arguments(arguments.len()).into_iter();
            return unguarded.for_each(|index| self.add_unconditional(&arguments[index]));
        }
        if let Expr::Case(case) = expr {
            let first = case
                .expr
                .as_ref()
                .or(case.when_then_expr.first().map(|(when, _)| when));
            return first.into_iter().for_each(|first| self.add_unconditional(first));
        }
        let short_circuits = match expr {
            Expr::BinaryExpr(binary) => matches!(binary.op, Operator::And | Operator::Or),
            _ => BoundFunction::of(expr).and_then(logic::is_and).is_some(),
        };
        let mut is_first = true;
        let _ = expr.apply_children(|child| {
            if std::mem::take(&mut is_first) || !short_circuits || !fallible(child) {
                self.add_unconditional(child);
            }
            Ok(TreeNodeRecursion::Continue)
        });
    }

    /// The second form of an expression; `None` if it has no common subexpression, or is not deterministic.
    pub(crate) fn factor(&mut self, expr: &Expr) -> Option<FactoredExpr> {
        let has = |wanted: &dyn Fn(&Expr) -> bool| expr.exists(|node| Ok(wanted(node))).unwrap_or(false);
        if self.common.is_empty()
            || !has(&|node| is_costly(node) && self.common.contains(node))
            || has(&|node| NonDeterministic::of(node).is_some() || UdfCallSite::of(node).is_some())
        {
            return None;
        }
        self.compile(expr, false).ok()
    }

    /// `is_common`: the expression is the common one itself, so only its parts are replaced.
    fn compile(&mut self, expr: &Expr, mut is_common: bool) -> Result<FactoredExpr> {
        let (mut inputs, mut fields, mut names) = (Vec::new(), Vec::new(), HashMap::new());
        let over_inputs = expr.clone().transform_down(|node| {
            if std::mem::take(&mut is_common) {
                return Ok(Transformed::no(node));
            }
            let Some((input, ty)) = self.input(&node)? else {
                return Ok(Transformed::no(node));
            };
            let name: &String = names.entry(node).or_insert_with(|| {
                let name = format!("${}", inputs.len());
                inputs.push(input);
                fields.push(Field::new(&name, ty, true));
                name
            });
            let column = Expr::Column(Column::new_unqualified(name));
            Ok(Transformed::new(column, true, TreeNodeRecursion::Jump))
        })?;
        let schema = Arc::new(Schema::new(fields));
        let over_inputs = Compiler::new(&schema)
            .physical(over_inputs.data, self.pos)
            .map_err(|error| DataFusionError::Plan(error.message))?;
        Ok(FactoredExpr {
            result: over_inputs.data_type(&schema)?,
            inputs,
            schema,
            over_inputs,
        })
    }

    /// What stands for a node, with its type, if it is a column or a common subexpression.
    fn input(&mut self, node: &Expr) -> Result<Option<(ExprInput, DataType)>> {
        if let Expr::Column(column) = node {
            let found = self.compiler.column(&column.name);
            return Ok(found.map(|(index, ty)| (ExprInput::Column(index), ty.clone())));
        }
        let Some(common) = is_costly(node).then(|| self.common.get(node).copied()).flatten() else {
            return Ok(None);
        };
        let compiled = match self.compiled.get(common) {
            Some(compiled) => Arc::clone(compiled),
            None => Arc::new(self.compile(common, true)?),
        };
        self.compiled.insert(common, Arc::clone(&compiled));
        let ty = compiled.result.clone();
        Ok(Some((ExprInput::Common(compiled), ty)))
    }
}

/// Comparisons and the arithmetic of integers cost less than keeping their values.
pub(crate) fn is_costly(expr: &Expr) -> bool {
    matches!(expr, Expr::ScalarFunction(_) | Expr::Case(_))
}
