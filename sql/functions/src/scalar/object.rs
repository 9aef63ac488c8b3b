//! Flink's functions for structured types. There are no Java classes here, so a structured value is a ROW whose text
//! has the names of its fields.

use crate::error::{PlanError, Result, hint};
use crate::registry::{Category, FunctionCall, generic};
use crate::types;
use crate::typing::Typed;
use crate::{BoundFunction, Invocation, KernelResult, nested};
use arrow::array::{Array, AsArray};
use arrow::datatypes::DataType;
use holdfast_dataflow::nested::row;
use holdfast_dataflow::variant::is_variant;

#[rustfmt::skip]
pub(crate) const CATEGORY: Category = Category {
    title: "Object functions",
    functions: &[
        generic("OBJECT_OF", "OBJECT_OF(class STRING, name STRING, value, ...)", object_of)
            .doc("Builds a structured value: a ROW whose text has the names of its fields.")
            .example("OBJECT_OF('com.example.User', 'name', 'Ann', 'age', 41).age", "41"),
        generic("OBJECT_UPDATE", "OBJECT_UPDATE(object, name STRING, value, ...)", object_update)
            .doc("Returns a ROW with other values in the named fields.")
            .example("OBJECT_UPDATE(OBJECT_OF('com.example.User', 'age', 41), 'age', 42).age", "42"),
    ],
};

/// The names and values after the first argument.
fn fields(call: &FunctionCall) -> Result<Vec<(&str, &Typed)>> {
    if call.args.len() < 3 || call.args.len().is_multiple_of(2) {
        return Err(call.wrong_count());
    }
    let mut fields: Vec<(&str, &Typed)> = Vec::new();
    for pair in call.args[1..].chunks(2) {
        let name = pair[0].as_text();
        let name =
            name.ok_or_else(|| call.invalid(pair[0].pos, "the name of a field is not a string literal"))?;
        if fields.iter().any(|(known, _)| *known == name) {
            return Err(PlanError::new(
                pair[0].pos,
                format!("the field '{name}' is defined twice"),
            ));
        }
        fields.push((name, &pair[1]));
    }
    Ok(fields)
}

fn checked(ty: DataType, call: &FunctionCall) -> Result<DataType> {
    if is_variant(&ty) {
        return Err(call.invalid(call.pos, "a reserved name of a field"));
    }
    types::check_size(&ty, call.pos).map(|()| ty)
}

fn object_of(call: &FunctionCall) -> Result<Typed> {
    let fields = fields(call)?;
    let Some(class) = call.args[0].as_text() else {
        return Err(call.invalid(call.args[0].pos, "the class is not a string literal"));
    };
    let ty = checked(
        row(fields.iter().map(|(name, value)| (*name, value.ty.clone()))),
        call,
    )?;
    let names: Vec<&str> = fields.iter().map(|(name, _)| *name).collect();
    let function =
        BoundFunction::with_parameters(call.name, ty, class.to_owned(), |call, _| nested::row(call))
            .text(names.join(", "));
    Ok(Typed::call(
        function,
        fields.into_iter().map(|(_, value)| value.clone()).collect(),
        call.pos,
    ))
}

fn object_update(call: &FunctionCall) -> Result<Typed> {
    let updates = fields(call)?;
    let object = &call.args[0];
    let (DataType::Struct(known), false) = (&object.ty, is_variant(&object.ty)) else {
        return Err(call.invalid_type(object));
    };
    let mut result: Vec<_> = known
        .iter()
        .map(|field| (field.name(), field.data_type().clone()))
        .collect();
    let (mut indexes, mut args) = (Vec::new(), vec![object.clone()]);
    for (name, value) in &updates {
        let (index, _) = known.find(name).ok_or_else(|| {
            let names = known.iter().map(|field| field.name().as_str());
            PlanError::new(
                value.pos,
                format!("unknown field '{name}'{}", hint(name, "fields", names)),
            )
        })?;
        result[index].1 = value.ty.clone();
        indexes.push(index);
        args.push((*value).clone());
    }
    let names: Vec<&str> = updates.iter().map(|(name, _)| *name).collect();
    let ty = checked(row(result), call)?;
    let function =
        BoundFunction::with_parameters(call.name, ty, indexes, |call, indexes| update(call, indexes));
    Ok(Typed::call(function.text(names.join(", ")), args, call.pos))
}

fn update(call: &Invocation<'_>, indexes: &[usize]) -> KernelResult {
    let objects = call.args[0].as_struct();
    let mut columns = objects.columns().to_vec();
    for (index, values) in indexes.iter().zip(&call.args[1..]) {
        columns[*index] = values.clone();
    }
    nested::rows(columns, objects.nulls().cloned(), call.result)
}
