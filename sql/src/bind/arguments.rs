//! Binds a function or an operator so that each large argument is planned once, however often its rewrite reads it.

use super::{Typed, raw, size};
use crate::columns::ColumnResolver;
use crate::error::{self, Pos, Result};
use crate::plan::{ColumnDefinitions, Template};
use arrow::datatypes::Field;
use datafusion_common::DFSchema;
use datafusion_expr::Expr;
use holdfast_common::plan_rules::PlanRules;
use holdfast_functions::typing::interval::valued;
use std::collections::HashMap;
use std::sync::Arc;

/// What `rewrite` makes of the arguments, or a [`Template`] of it if it would copy a large one. `rewrite` is first tried with
/// columns in their place, so it must have no other effect than its result.
pub(super) fn once(
    args: Vec<Typed>,
    pos: Pos,
    rules: PlanRules,
    rewrite: impl Fn(Vec<Typed>) -> Result<Typed>,
) -> Result<Typed> {
    if args
        .iter()
        .all(|arg| matches!(arg.expr, Expr::Column(_) | Expr::Literal(..)))
    {
        return rewrite(args);
    }
    let mut fields = Vec::new();
    let mut exprs = Vec::new();
    let mut parameters = Vec::new();
    for arg in args.iter().cloned().map(valued) {
        if arg.as_literal().is_some() {
            parameters.push(arg);
            continue;
        }
        let parameter = Template::parameter(exprs.len());
        fields.push((None, Arc::new(Field::new(&parameter.name, arg.ty.clone(), true))));
        parameters.push(Typed::new(Expr::Column(parameter), arg.ty, arg.pos));
        exprs.push(arg.expr);
    }
    // The rewrite may need to see an argument. Otherwise it reports the same mistake again.
    let Ok(body) = rewrite(parameters) else {
        return rewrite(args);
    };
    let schema = DFSchema::new_with_metadata(fields, HashMap::new()).map_err(error::at(pos))?;
    let definitions = ColumnDefinitions {
        columns: &ColumnResolver::new(&schema),
        exprs: &exprs,
    };
    if !rules.shared_arguments || !Template::can_have(&body.expr) {
        let copies = definitions.repeated_parts(&body.expr).map(|(_, parts)| parts);
        size::check_expression_parts(copies.fold(0, usize::saturating_add), pos)?;
    }
    if definitions.repeated(&body.expr, rules).is_empty() {
        return rewrite(args);
    }
    raw::check_casts(&body)?;
    let shared = definitions.inline(body.expr, rules).map_err(error::at(pos))?;
    Ok(Typed::new(shared, body.ty, body.pos))
}

/// [`once`] for a fixed number of arguments.
pub(super) fn once_each<const N: usize>(
    args: [Typed; N],
    pos: Pos,
    rules: PlanRules,
    rewrite: impl Fn([Typed; N]) -> Result<Typed>,
) -> Result<Typed> {
    once(args.into(), pos, rules, |args| {
        rewrite(std::array::from_fn(|index| args[index].clone()))
    })
}
