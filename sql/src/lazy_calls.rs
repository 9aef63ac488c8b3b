//! Compiles what must evaluate an argument once although it reads it several times: a [`Template`], and an expression that tests
//! a value and then uses it, as `COALESCE` does. Plans and uids do not show the latter.

use crate::common_subexpressions::is_costly;
use crate::error::{DataFusionResult, Pos};
use crate::physical::Compiler;
use crate::plan::Template;
use arrow::datatypes::{Field, Schema};
use datafusion_common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion_common::{Column, DataFusionError};
use datafusion_expr::Expr;
use holdfast_functions::lazy_arguments::{self, CompiledPart};
use holdfast_functions::operators::logic;
use holdfast_functions::{BoundFunction, typing};
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

/// Replaces such expressions by calls of their compiled forms.
pub(crate) fn replace(expr: Expr, compiler: &Compiler<'_>, pos: Pos) -> DataFusionResult<Expr> {
    let mut tested = TestedValues::default();
    tested.visit(&expr, false);
    if !tested.repeated.is_empty() {
        // The read of an enclosing body's argument works only in that body's scope, as arguments have it.
        let is_argument = |part: &Expr| match part {
            Expr::Column(_) => true,
            _ => lazy_arguments::is_read(part) || is_costly(part) && tested.repeated.contains(part),
        };
        let (template, arguments) = Template::split(expr.clone(), &is_argument)?;
        return compiled(&template, &arguments, compiler, pos);
    }
    let replaced = expr.transform_down(|part| {
        let Some((template, arguments)) = Template::of(&part) else {
            return Ok(Transformed::no(part));
        };
        let call = compiled(template, arguments, compiler, pos)?;
        Ok(Transformed::new(call, true, TreeNodeRecursion::Jump))
    });
    Ok(replaced?.data)
}

/// Finds the calls that a condition has, and that occur again after it.
#[derive(Default)]
struct TestedValues<'a> {
    seen: HashSet<&'a Expr>,
    repeated: HashSet<&'a Expr>,
}

impl<'a> TestedValues<'a> {
    fn visit(&mut self, expr: &'a Expr, is_condition: bool) {
        let may_be_shared = is_costly(expr) && !lazy_arguments::is_read(expr);
        if may_be_shared && !self.seen.is_empty() && self.seen.contains(expr) {
            self.repeated.insert(expr);
            return;
        }
        if may_be_shared && is_condition && expr.any_column_refs() {
            self.seen.insert(expr);
        }
        if let Expr::Case(case) = expr {
            for (when, then) in &case.when_then_expr {
                self.visit(when, true);
                self.visit(then, is_condition);
            }
            case.else_expr
                .iter()
                .for_each(|otherwise| self.visit(otherwise, is_condition));
            return;
        }
        let joins_conditions = match expr {
            Expr::BinaryExpr(binary) => binary.op.is_logic_operator(),
            _ => BoundFunction::of(expr).and_then(logic::is_and).is_some(),
        };
        let _ = expr.apply_children(|operand| {
            self.visit(operand, is_condition || joins_conditions);
            Ok(TreeNodeRecursion::Continue)
        });
    }
}

/// A call that evaluates a template over the columns that its arguments read.
fn compiled(
    template: &Template,
    arguments: &[Expr],
    compiler: &Compiler<'_>,
    pos: Pos,
) -> DataFusionResult<Expr> {
    let mut parts = Vec::new();
    let mut reads = Vec::new();
    let mut columns = Vec::new();
    for (index, argument) in arguments.iter().enumerate() {
        let part = compile_part(argument.clone(), read_schema(argument, compiler), pos)?;
        let ty = part.expr.data_type(&part.schema)?;
        reads.push(lazy_arguments::read(index, ty, typing::fallible(argument)));
        let names = part.schema.fields().iter().map(|field| field.name());
        columns.extend(names.map(|name| Expr::Column(Column::new_unqualified(name))));
        parts.push(part);
    }
    let body = template.expanded(&reads)?;
    let is_fallible = typing::fallible(&body);
    let body = compile_part(body, lazy_arguments::body_schema(), pos)?;
    let result = body.expr.data_type(&body.schema)?;
    Ok(lazy_arguments::function(body, parts, result)
        .fallible(is_fallible)
        .call(columns))
}

fn compile_part(expr: Expr, schema: Schema, pos: Pos) -> DataFusionResult<CompiledPart> {
    let expr = Compiler::new(&schema).physical(expr, pos);
    Ok(CompiledPart {
        expr: expr.map_err(|error| DataFusionError::Plan(error.message))?,
        schema: Arc::new(schema),
    })
}

/// The columns that an expression reads.
fn read_schema(expr: &Expr, compiler: &Compiler<'_>) -> Schema {
    let fields = expr.column_refs().into_iter().filter_map(|column| {
        let (index, ty) = compiler.column(&column.name)?;
        Some((index, Field::new(&column.name, ty.clone(), true)))
    });
    Schema::new(Vec::from_iter(BTreeMap::from_iter(fields).into_values()))
}
