//! Functions in SQL. A body is bound once, where it is defined, and each call is replaced by a copy of it. So a function costs
//! what its expression costs, it cannot be recursive, and a job's plan does not know that there was one.

use super::expr::{Clause, ExprScope};
use super::{Typed, operator};
use crate::catalog::{Catalog, ClassFunction, DeclaredFunction, UserFunction};
use crate::columns::ColumnResolver;
use crate::error::{self, PlanError, Pos, Result};
use crate::parse::function::{
    CreateFunction, FunctionImplementation, FunctionLifetime, SqlFunctionBody, positional_name,
};
use crate::parse::name::QualifiedName;
use crate::parse::position::Locate;
use crate::plan::{ExprSize, Template, UdfCallSite};
use crate::types::{self, SqlType};
use arrow::datatypes::{DataType, Field};
use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_common::{Column, DFSchema, ScalarValue, TableReference};
use datafusion_expr::Expr;
use holdfast_functions::nondeterministic::NonDeterministic;
use holdfast_functions::typing::{self, interval};
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;

/// A line of a script has fewer characters than this many bits count.
const COLUMN_BITS: u32 = 20;

/// Binds a definition. A class is not looked at before a call.
pub(crate) fn define(catalog: &Catalog, definition: &CreateFunction) -> Result<DeclaredFunction> {
    Ok(match &definition.implementation {
        FunctionImplementation::Sql(body) => {
            DeclaredFunction::Sql(Rc::new(bind_body(catalog, &definition.name, body)?))
        }
        FunctionImplementation::Class(class) => DeclaredFunction::Class(Rc::new(ClassFunction {
            name: definition.name.last.value.clone(),
            language: class.language,
            class: class.class.clone(),
            is_system: definition.lifetime == FunctionLifetime::TemporarySystem,
            jars: class.jars.clone(),
            stored: Vec::new(),
        })),
    })
}

fn bind_body(
    catalog: &Catalog,
    function: &QualifiedName,
    definition: &SqlFunctionBody,
) -> Result<UserFunction> {
    let pos = function.pos;
    let parameters = &definition.parameters;
    // Each parameter is a column under its position, and another under its name.
    let mut positions: HashMap<String, String> = HashMap::new();
    let mut fields = Vec::new();
    let qualifier = TableReference::bare(function.last.value.clone());
    for (index, (name, ty)) in parameters.iter().enumerate() {
        let position = positional_name(index);
        let own = Some(name.value.clone()).filter(|own| *own != position);
        for column in own.into_iter().chain([position.clone()]) {
            fields.push((
                Some(qualifier.clone()),
                Arc::new(Field::new(&column, ty.data.clone(), true)),
            ));
            if positions.insert(column, position.clone()).is_some() {
                return Err(PlanError::new(
                    pos.ident(name),
                    format!("the parameter '{}' is named twice", name.value),
                ));
            }
        }
    }
    let schema = DFSchema::new_with_metadata(fields, HashMap::new()).map_err(error::at(pos))?;
    let resolver = ColumnResolver::new(&schema);
    let scope = ExprScope::new(catalog, &resolver, Clause::Function, pos);
    let mut body = returned(
        interval::valued(scope.bind(&definition.body)?),
        definition.returns.as_ref(),
    )?;
    if definition.is_strict && !parameters.is_empty() {
        let is_null = |index| Expr::Column(Column::new_unqualified(positional_name(index))).is_null();
        let tests = (0..parameters.len()).map(|index| Typed::new(is_null(index), DataType::Boolean, pos));
        let any_null = operator::logic(tests.collect(), false, pos)?;
        body = typing::case(
            vec![any_null],
            vec![Typed::literal(ScalarValue::Null, pos)],
            Some(body),
            pos,
            catalog.rules(),
        )?;
    }
    let mut parts = 0;
    let positional = body.expr.transform_up(|part| {
        parts += 1 + Template::of(&part).map_or(0, |(template, _)| ExprSize::of(&template.body).parts);
        let position = part.try_as_col().and_then(|column| positions.get(&column.name));
        Ok(match position {
            Some(position) => Transformed::yes(Expr::Column(Column::new_unqualified(position))),
            None => Transformed::no(part),
        })
    });
    let declared = parameters
        .iter()
        .map(|(name, ty)| format!("{} {}", name.value, types::name(&ty.data)));
    Ok(UserFunction {
        signature: format!("{function}({})", declared.collect::<Vec<_>>().join(", ")),
        parameters: parameters.iter().map(|(_, ty)| ty.data.clone()).collect(),
        body: positional.map_err(error::at(pos))?.data,
        result: body.ty,
        parts,
    })
}

/// A body as a value of the declared type.
fn returned(body: Typed, returns: Option<&SqlType>) -> Result<Typed> {
    match returns {
        None => Ok(body),
        Some(ty) if !types::castable(&body.ty, &ty.data) => Err(PlanError::new(
            body.pos,
            format!(
                "the function RETURNS {}, but its body is {}, which cannot be cast to that",
                types::name(&ty.data),
                types::name(&body.ty)
            ),
        )),
        Some(ty) if ty.length.is_none() || body.ty == DataType::Null => typing::coerce(body, &ty.data),
        Some(ty) => Ok(typing::cast_to(body, ty, false)),
    }
}

/// An argument as a value of its parameter's type. It is cast as for an INSERT; a constant also where it fits.
fn argument(function: &UserFunction, value: Typed, ty: &DataType) -> Result<Typed> {
    let fits = value.as_literal().is_some_and(|constant| match &value.ty {
        DataType::Utf8 => types::is_temporal(ty),
        own => types::is_integer(own) && types::is_integer(ty) && constant.cast_to(ty).is_ok(),
    });
    if fits || types::implicit(&value.ty, ty) {
        return typing::coerce(value, ty);
    }
    let text = format!(
        "invalid argument type {} for {}; add a CAST",
        types::name(&value.ty),
        function.signature
    );
    Err(PlanError::new(value.pos, text))
}

/// The body with the arguments of a call in it.
pub(super) fn call(function: &UserFunction, args: Vec<Typed>, pos: Pos) -> Result<Typed> {
    if args.len() != function.parameters.len() {
        return Err(PlanError::new(
            pos,
            format!("wrong number of arguments; expected {}", function.signature),
        ));
    }
    let mut values = HashMap::new();
    for (index, (value, ty)) in args.into_iter().zip(&function.parameters).enumerate() {
        let name = positional_name(index);
        let value = argument(function, interval::valued(value), ty)?;
        values.insert(name, value.expr);
    }
    let mut random_calls = Vec::new();
    let inlined = function.body.clone().transform_up(|part| {
        if let Some(value) = part.try_as_col().and_then(|column| values.get(&column.name)) {
            return Ok(Transformed::yes(value.clone()));
        }
        if let (Some(site), Expr::ScalarFunction(call)) = (UdfCallSite::of(&part), &part) {
            return Ok(Transformed::yes(
                site.clone().drawn_at(pos).applied_to(call.args.clone()),
            ));
        }
        let Some(value) = NonDeterministic::of(&part) else {
            return Ok(Transformed::no(part));
        };
        // Random calls differ by their positions, so each one in the body gets its own beside that of this call.
        let known = random_calls.iter().position(|known| *known == part);
        let index = known.unwrap_or(random_calls.len()) as u32;
        random_calls.extend(known.is_none().then_some(part));
        let column = pos.column.wrapping_add((index + 1) << COLUMN_BITS);
        Ok(Transformed::yes(value.at(Pos { column, ..pos }).call(Vec::new())))
    });
    Ok(Typed::new(
        inlined.map_err(error::at(pos))?.data,
        function.result.clone(),
        pos,
    ))
}
