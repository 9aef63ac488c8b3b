//! Binds function calls: looks the name up in the registry, and passes the call to the declaration's body.

use super::arguments::once;
use super::expr::ExprScope;
use super::{
    Typed, aggregate_call, current_watermark, empty_aggregate, group_window, introspection, match_recognize,
    over, raw, udf, user_function,
};
use crate::catalog::{ClassFunction, DeclaredFunction};
use crate::error::{PlanError, Pos, Result};
use crate::parse::name::{self, QualifiedName};
use crate::parse::position::Locate;
use holdfast_functions::registry::{self, FunctionBody, FunctionCall, SyntaxFunction};
use holdfast_functions::scalar::temporal::arithmetic::step;
use holdfast_functions::scalar::temporal::field::TimeField;
use holdfast_functions::typing::interval;
use sqlparser::ast::{self, FunctionArg, FunctionArgExpr, FunctionArguments};

pub(crate) fn function(scope: &ExprScope<'_>, syntax: &ast::Function) -> Result<Typed> {
    let name = syntax.name.to_string().replace('`', "").to_uppercase();
    let pos = scope.pos;
    reject_where(syntax, pos)?;
    if let Some(of_match) = match_recognize::call(scope, &name, syntax) {
        return of_match;
    }
    // A function in SQL hides a built-in one, so that a release which adds that name changes no job.
    if let FunctionArguments::List(_) = syntax.args
        && let Ok(written) = QualifiedName::of(&name::parts(&syntax.name), pos)
        && let Some(function) = scope.catalog.functions.find(&written, &scope.catalog.databases)?
        && !matches!(&function, DeclaredFunction::Class(class) if yields_to_built_in(class, &name, scope))
    {
        let function = match function {
            DeclaredFunction::Class(class) => return udf::call(scope, &class, syntax),
            DeclaredFunction::Sql(function) => function,
        };
        if syntax.over.is_some() || syntax.filter.is_some() || !syntax.within_group.is_empty() {
            let text = format!("{written} is a scalar function, which takes no OVER, FILTER or WITHIN GROUP");
            return Err(PlanError::new(pos, text));
        }
        let args = arguments(scope, &name, &syntax.args)?;
        return once(args, pos, scope.rules(), |args| {
            user_function::call(&function, args, pos)
        });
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
    if let Some(call) = lookup(&name, scope) {
        match (call.definition.body, &syntax.args) {
            (FunctionBody::Aggregate(bind), _) => return aggregate_call::bind(scope, &call, syntax, bind),
            (FunctionBody::Ranking, _) => {
                return Err(PlanError::new(
                    pos,
                    format!("{name}() requires OVER (PARTITION BY ... ORDER BY ...)"),
                ));
            }
            (FunctionBody::Syntax(function), FunctionArguments::List(list)) if syntax.filter.is_none() => {
                return match function {
                    SyntaxFunction::WithUnit(bind) => {
                        let (unit, args) = unit_and_arguments(scope, &call, &list.args)?;
                        bind(&call, unit, args)
                    }
                    SyntaxFunction::CurrentWatermark => current_watermark::bind(scope, &call, &list.args),
                    SyntaxFunction::CurrentDatabase => {
                        introspection::current_database(scope, &call, &list.args)
                    }
                    SyntaxFunction::TypeOf => introspection::type_of(scope, &call, &list.args),
                };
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

/// As in Flink, a built-in function comes before a catalog's function in Java or Python; the script is warned of that. So a new
/// built-in function must not take its name from the jobs of earlier releases.
fn yields_to_built_in(function: &ClassFunction, name: &str, scope: &ExprScope<'_>) -> bool {
    let is_built_in =
        lookup(name, scope).is_some_and(|call| !matches!(call.definition.body, FunctionBody::Unsupported));
    let yields = is_built_in && !function.is_system;
    if yields {
        scope.catalog.user_code().warnings.insert(format!(
            "the built-in function {name} hides the user-defined one: qualify the call with its database, or write CREATE \
             TEMPORARY SYSTEM FUNCTION"
        ));
    }
    yields
}

/// Binds a call of a scalar function whose arguments are bound.
pub(crate) fn by_name(scope: &ExprScope<'_>, name: &str, args: Vec<Typed>) -> Result<Typed> {
    let call = lookup(name, scope).ok_or_else(|| registry::unknown(name, scope.pos))?;
    let mut args: Vec<Typed> = args.into_iter().map(interval::valued).collect();
    if name == "MOD"
        && let Some(divisor) = args.pop()
    {
        args.push(empty_aggregate::divisor(scope, divisor)?);
    }
    let value = match call.definition.body {
        FunctionBody::Kernel(function) => function.bind(&FunctionCall { args, ..call }),
        FunctionBody::Generic(bind) => once(args, call.pos, call.rules, |args| {
            bind(&FunctionCall { args, ..call })
        }),
        FunctionBody::Syntax(_) => Err(call.wrong_count()),
        FunctionBody::Unsupported | FunctionBody::Aggregate(_) | FunctionBody::Ranking => Err(
            PlanError::unsupported(call.pos, &format!("the function {name}"), ""),
        ),
    }?;
    if !raw::is_carried_by_function(name) {
        raw::refuse(&value.ty, "as the result of a built-in function", scope.pos)?;
    }
    Ok(value)
}

/// The parser accepts `f(x WHERE condition)` in every call. Flink SQL has no such clause.
pub(super) fn reject_where(syntax: &ast::Function, pos: Pos) -> Result<()> {
    let is_where =
        |clause: &ast::FunctionArgumentClause| matches!(clause, ast::FunctionArgumentClause::Where(_));
    match &syntax.args {
        FunctionArguments::List(list) if list.clauses.iter().any(is_where) => Err(PlanError::syntax(
            pos,
            "syntax error: WHERE is not allowed among a function's arguments; an aggregate takes FILTER (WHERE ...)",
        )),
        _ => Ok(()),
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

/// Binds `(unit, first, second)`.
fn unit_and_arguments(
    scope: &ExprScope<'_>,
    call: &FunctionCall,
    args: &[FunctionArg],
) -> Result<(TimeField, [Typed; 2])> {
    let [
        FunctionArg::Unnamed(FunctionArgExpr::Expr(ast::Expr::Identifier(name))),
        FunctionArg::Unnamed(FunctionArgExpr::Expr(first)),
        FunctionArg::Unnamed(FunctionArgExpr::Expr(second)),
    ] = args
    else {
        return Err(call.invalid(call.pos, "invalid arguments"));
    };
    let Some(unit) = TimeField::parse(&name.value).filter(|unit| step(*unit, 1).is_some()) else {
        let message = format!(
            "invalid time unit '{}'; expected YEAR, QUARTER, MONTH, WEEK, DAY, HOUR, MINUTE, SECOND or MILLISECOND",
            name.value
        );
        return Err(PlanError::new(call.pos.ident(name), message));
    };
    Ok((unit, [scope.bind(first)?, scope.bind(second)?]))
}

/// Looks up a built-in function by its name in upper case.
pub(super) fn lookup(name: &str, scope: &ExprScope<'_>) -> Option<FunctionCall> {
    FunctionCall::lookup(name, scope.pos, scope.clause.allows_aggregates(), scope.rules())
}
