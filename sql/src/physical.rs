//! Compiles bound expressions for [`evaluate`], and picks the kernels that replace DataFusion's.

use crate::columns;
use crate::common_subexpressions::{Factoring, shareable};
use crate::error::{self, DataFusionResult, PlanError, Pos, Result};
use crate::{lazy_calls, lower, plan, sqltext, terms};
use arrow::datatypes::{DataType, Schema};
use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_common::{Column, DFSchema, DataFusionError};
use datafusion_expr::Expr;
use datafusion_expr::execution_props::ExecutionProps;
use datafusion_expr::physical_planning_context::PhysicalPlanningContext;
use datafusion_physical_expr::expressions::Column as PhysicalColumn;
use datafusion_physical_expr::{PhysicalExpr, create_physical_expr};
use holdfast_dataflow::expr::{ExprRef, Term};
use holdfast_dataflow::udf::UdfCall;
use holdfast_functions::evaluate::{self, FactoredExpr, with_call_columns};
use holdfast_functions::inline_calls::{self, InlineCall};
use holdfast_functions::nondeterministic::{self, NonDeterministic};
use holdfast_functions::operators::{choice, decimal, short_circuit, text_equality};
use std::borrow::Cow;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

/// Makes expressions over the columns of one schema ready to run.
pub(crate) struct Compiler<'a> {
    schema: &'a Schema,
    indexes: HashMap<&'a str, usize>,
}

impl<'a> Compiler<'a> {
    /// For the columns of a schema, whose names are distinct.
    pub(crate) fn new(schema: &'a Schema) -> Self {
        Compiler {
            schema,
            indexes: columns::indexes_by_name(schema),
        }
    }

    pub(crate) fn all(&self, exprs: &[Expr], pos: Pos) -> Result<Vec<ExprRef>> {
        exprs.iter().map(|expr| self.compile(expr, pos)).collect()
    }

    /// The filter and the projection of a Calc, which compute their common subexpressions once.
    pub(crate) fn calc(
        &self,
        filter: Option<&Expr>,
        projection: &[Expr],
        pos: Pos,
    ) -> Result<(Option<ExprRef>, Vec<ExprRef>)> {
        let shared_filter = filter.map(shareable);
        let shared: Vec<Cow<'_, Expr>> = projection.iter().map(shareable).collect();
        let shared_filter = shared_filter.as_deref();
        let shared = || shared.iter().map(|expr| &**expr);
        let mut factoring = Factoring::new(self, shared_filter.into_iter().chain(shared()), pos);
        let filter = filter.zip(shared_filter).map(|(filter, shared)| {
            factoring.add_unconditional(shared);
            self.compile_with(filter, factoring.factor(shared), pos)
        });
        shared().for_each(|expr| factoring.add_unconditional(expr));
        let projection = projection
            .iter()
            .zip(shared())
            .map(|(expr, shared)| self.compile_with(expr, factoring.factor(shared), pos));
        let projection = projection.collect::<Result<_>>()?;
        Ok((filter.transpose()?, projection))
    }

    /// The index and the type of a column.
    pub(crate) fn column(&self, name: &str) -> Option<(usize, &DataType)> {
        let index = *self.indexes.get(name)?;
        Some((index, self.schema.field(index).data_type()))
    }

    pub(crate) fn compile(&self, expr: &Expr, pos: Pos) -> Result<ExprRef> {
        let shared = shareable(expr);
        let mut factoring = Factoring::new(self, [&*shared], pos);
        factoring.add_unconditional(&shared);
        self.compile_with(expr, factoring.factor(&shared), pos)
    }

    fn compile_with(&self, expr: &Expr, factored: Option<FactoredExpr>, pos: Pos) -> Result<ExprRef> {
        let text = sqltext::text(expr);
        let terms = terms::of(expr, self).map_err(error::at(pos))?;
        if let Expr::Column(column) = expr
            && let Some(index) = self.indexes.get(column.name.as_str())
        {
            let physical = evaluate::column(&column.name, *index);
            return Ok(evaluate::deterministic(text, terms, physical, factored));
        }
        let mut calls = Vec::new();
        let plain = calls_as_columns(expr.clone(), &mut calls).map_err(error::at(pos))?;
        if !calls.is_empty() {
            let calls: Vec<NonDeterministic> = calls.iter().filter_map(NonDeterministic::of).collect();
            let over_columns = Compiler::new(&with_call_columns(&calls, self.schema)).compile(&plain, pos)?;
            return Ok(evaluate::non_deterministic(text, terms, over_columns, calls));
        }
        if plan::has_udf_call(&plain) {
            return self.calling(plain, text, terms, pos);
        }
        let physical = self.physical(plain, pos)?;
        Ok(evaluate::deterministic(text, terms, physical, factored))
    }

    /// An expression with calls of user-defined functions that have not become operators.
    fn calling(&self, expr: Expr, text: String, terms: Vec<Term>, pos: Pos) -> Result<ExprRef> {
        let columns = DFSchema::try_from(self.schema.clone()).map_err(error::at(pos))?;
        let (nodes, rest) = lower::split_calls(expr, Arc::new(columns)).map_err(error::at(pos))?;
        let mut fields = self.schema.fields().to_vec();
        fields.extend(nodes.iter().map(|node| Arc::clone(&node.results[0].1)));
        let extended = Schema::new(fields);
        let compiler = Compiler::new(&extended);
        let mut calls = Vec::new();
        for node in nodes {
            calls.push(InlineCall {
                // The worker keeps an instance for each address.
                call: Arc::new(UdfCall::clone(&node.call)),
                arguments: compiler.all(&node.arguments, pos)?,
                guard: node
                    .guard
                    .map(|guard| compiler.compile(&guard, pos))
                    .transpose()?,
                result: Arc::clone(&node.results[0].1),
            });
        }
        let width = self.schema.fields().len();
        Ok(inline_calls::calling(
            text,
            terms,
            width,
            calls,
            compiler.compile(&rest, pos)?,
        ))
    }

    /// What DataFusion evaluates for a deterministic expression.
    pub(crate) fn physical(&self, expr: Expr, pos: Pos) -> Result<Arc<dyn PhysicalExpr>> {
        let text = sqltext::text(&expr);
        // DataFusion looks through all columns for each name: it gets only those that the expression reads.
        let read: BTreeSet<usize> = expr
            .column_refs()
            .iter()
            .filter_map(|column| self.indexes.get(column.name.as_str()).copied())
            .collect();
        let read: Vec<usize> = read.into_iter().collect();
        let narrow = self
            .schema
            .project(&read)
            .map_err(|e| PlanError::new(pos, e.to_string()))?;
        let columns = DFSchema::try_from(narrow).map_err(error::at(pos))?;
        let expr = lazy_calls::replace(expr, self, pos).map_err(error::at(pos))?;
        let mut flat = merge_cases(expr).map_err(error::at(pos))?;
        for kernel in [
            choice::replacement,
            text_equality::replacement,
            decimal::cast_replacement,
        ] {
            flat = replace(flat, &mut |node| kernel(node, &columns)).map_err(error::at(pos))?;
        }
        let physical = create_physical_expr(
            &flat,
            &columns,
            &ExecutionProps::new(),
            &PhysicalPlanningContext::default(),
        )
        .map_err(|e| PlanError::new(pos, format!("{text}: {}", e.strip_backtrace())))?;
        let in_place = read.iter().enumerate().all(|(narrow, index)| narrow == *index);
        // Columns get their indexes in the whole schema.
        let placed = replace(
            physical,
            &mut |node| match node.downcast_ref::<PhysicalColumn>() {
                Some(column) if !in_place => Some(evaluate::column(column.name(), read[column.index()])),
                _ => short_circuit::replacement(node),
            },
        );
        placed.map_err(error::at(pos))
    }
}

/// Makes a CASE that is the ELSE of another one into further branches of that. DataFusion builds a CASE anew for every one
/// around it, each of which does the same to those inside: its time would double with every level.
fn merge_cases(expr: Expr) -> std::result::Result<Expr, DataFusionError> {
    expr.transform_up(|e| {
        let Expr::Case(mut outer) = e else {
            return Ok(Transformed::no(e));
        };
        match outer.else_expr.take().map(|otherwise| *otherwise) {
            Some(Expr::Case(inner)) if outer.expr.is_none() && inner.expr.is_none() => {
                outer.when_then_expr.extend(inner.when_then_expr);
                outer.else_expr = inner.else_expr;
                Ok(Transformed::yes(Expr::Case(outer)))
            }
            otherwise => {
                outer.else_expr = otherwise.map(Box::new);
                Ok(Transformed::no(Expr::Case(outer)))
            }
        }
    })
    .map(|t| t.data)
}

/// Replaces the nodes that have a replacement, from the leaves up.
fn replace<T: TreeNode>(tree: T, replacement: &mut dyn FnMut(&T) -> Option<T>) -> DataFusionResult<T> {
    let replaced =
        tree.transform_up(|node| Ok(replacement(&node).map_or(Transformed::no(node), Transformed::yes)));
    Ok(replaced?.data)
}

/// Replaces an expression's non-deterministic calls by columns, numbered by their index in `known`, which gets the new ones.
pub(crate) fn calls_as_columns(expr: Expr, known: &mut Vec<Expr>) -> DataFusionResult<Expr> {
    replace(expr, &mut |node| {
        NonDeterministic::of(node)?;
        let n = known.iter().position(|call| call == node).unwrap_or(known.len());
        if n == known.len() {
            known.push(node.clone());
        }
        Some(Column::new_unqualified(nondeterministic::column_name(n)).into())
    })
}
