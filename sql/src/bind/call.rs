//! Binds function calls: looks the name up in the registry, and passes the call to the declaration's body.

use super::expr::ExprScope;
use super::{Typed, group_window, match_recognize, over, user_function};
use crate::catalog::UserFunctions;
use crate::error::{PlanError, Result};
use crate::functions::aggregate;
use crate::functions::registry::{self, FunctionBody, FunctionCall};
use crate::parse::name::{self, QualifiedName};
use sqlparser::ast::{self, FunctionArg, FunctionArgExpr, FunctionArguments};

/// Binds a call.
pub(crate) fn function(scope: &ExprScope<'_>, syntax: &ast::Function) -> Result<Typed> {
    let name = syntax.name.to_string().replace('`', "").to_uppercase();
    let pos = scope.pos;
    if let Some(of_match) = match_recognize::call(scope, &name, syntax) {
        return of_match;
    }
    // A script's own function hides a built-in one, so that a release which adds that name changes no job.
    if let FunctionArguments::List(_) = syntax.args
        && let Ok(written) = QualifiedName::of(&name::parts(&syntax.name), pos)
        && let Some(function) = UserFunctions::find(&written)?
    {
        if syntax.over.is_some() || syntax.filter.is_some() || !syntax.within_group.is_empty() {
            let text = format!("{written} is a scalar function, which takes no OVER, FILTER or WITHIN GROUP");
            return Err(PlanError::new(pos, text));
        }
        return user_function::call(&function, arguments(scope, &name, &syntax.args)?, pos);
    }
    if let Some(over) = &syntax.over {
        return over::call(scope, &name, syntax, over);
    }
    if !syntax.within_group.is_empty() {
        return Err(PlanError::unsupported(pos, "WITHIN GROUP", ""));
    }
    if group_window::is_function(&name) {
        return group_window::bound(scope, &name, syntax);
    }
    if let Some(call) = FunctionCall::lookup(&name, scope) {
        match (call.definition.body, &syntax.args) {
            (FunctionBody::Aggregate(bind), _) => return aggregate::bind(scope, &call, syntax, bind),
            (FunctionBody::Ranking, _) => {
                return Err(PlanError::new(
                    pos,
                    format!("{name}() requires OVER (PARTITION BY ... ORDER BY ...)"),
                ));
            }
            (FunctionBody::Syntax(bind), FunctionArguments::List(list)) if syntax.filter.is_none() => {
                return bind(scope, &call, &list.args);
            }
            _ => {}
        }
    }
    if syntax.filter.is_some() {
        return Err(PlanError::new(
            pos,
            format!("FILTER is allowed only with aggregate functions, not with {name}"),
        ));
    }
    by_name(scope, &name, arguments(scope, &name, &syntax.args)?)
}

/// Binds a call of a scalar function whose arguments are bound.
pub(crate) fn by_name(scope: &ExprScope<'_>, name: &str, args: Vec<Typed>) -> Result<Typed> {
    let call = FunctionCall::lookup(name, scope).ok_or_else(|| registry::unknown(name, scope.pos))?;
    let args = args.into_iter().map(super::interval::valued).collect();
    let call = FunctionCall { args, ..call };
    match call.definition.body {
        FunctionBody::Kernel(function) => function.bind(&call),
        FunctionBody::Generic(bind) => bind(&call),
        FunctionBody::Syntax(_) => Err(call.wrong_count()),
        FunctionBody::Unsupported | FunctionBody::Aggregate(_) | FunctionBody::Ranking => Err(
            PlanError::unsupported(call.pos, &format!("the function {name}"), ""),
        ),
    }
}

/// Binds the arguments of a function that takes only expressions.
pub(super) fn arguments(scope: &ExprScope<'_>, name: &str, args: &FunctionArguments) -> Result<Vec<Typed>> {
    let list = match args {
        FunctionArguments::None => return Ok(Vec::new()),
        FunctionArguments::Subquery(_) => {
            return Err(PlanError::unsupported(
                scope.pos,
                &format!("a subquery in {name}"),
                "",
            ));
        }
        FunctionArguments::List(list) => list,
    };
    if list.duplicate_treatment.is_some() {
        return Err(PlanError::new(
            scope.pos,
            format!("DISTINCT is allowed only in aggregate functions, not in {name}"),
        ));
    }
    list.args
        .iter()
        .map(|arg| match arg {
            FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => scope.bind(expr),
            other => Err(PlanError::new(
                scope.pos.at(other),
                format!("invalid argument {other} for {name}; expected an expression"),
            )),
        })
        .collect()
}
