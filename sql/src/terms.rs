//! Describes a bound expression for updates, which compare it with the lineage in a checkpoint. Checkpoints store digests of all
//! texts that are made here, so those never change.

use crate::error::DataFusionResult;
use crate::physical::Compiler;
use crate::plan::Template;
use crate::sqltext;
use crate::types::{self, Length, SqlType};
use arrow::datatypes::{DataType, Field, Schema, TimeUnit};
use datafusion_common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion_common::{Column, ScalarValue};
use datafusion_expr::{Expr, Operator};
use holdfast_dataflow::compatibility::{ColumnType, widens};
use holdfast_dataflow::expr::{ArgumentOrder, CallMeaning, CallTerm, Connective, Term};
use holdfast_functions::operators::logic;
use holdfast_functions::{BoundFunction, cast};

/// See [`holdfast_dataflow::expr::RowExpr::terms`].
pub(crate) fn of(expr: &Expr, columns: &Compiler<'_>) -> DataFusionResult<Vec<Term>> {
    let mut terms = Vec::new();
    // Of the values that no parent has read yet.
    let mut unread: Vec<DataType> = Vec::new();
    // Each node leaves a placeholder, so that its parent's text has nothing but the parent.
    expr.clone().transform_up(|node| {
        let mut count = 0;
        node.apply_children(|_| {
            count += 1;
            Ok(TreeNodeRecursion::Continue)
        })?;
        let arguments = unread.split_off(unread.len().saturating_sub(count));
        let result = result_type(&node, &arguments, columns);
        terms.extend(match &node {
            Expr::Alias(_) => None,
            _ if Template::of(&node).is_some() => Some(Term::BeginBody(count)),
            // The check changes no value, and its text has the name of a sink.
            _ if is_call_of(&node, "NOT_NULL") => None,
            Expr::Column(column) if let Some((index, _)) = columns.column(&column.name) => {
                Some(Term::Column(index))
            }
            Expr::Literal(value, _) => Some(Term::Call(constant(&node, value))),
            _ => Some(Term::Call(call(&node, &arguments, &result))),
        });
        if let Some((template, _)) = Template::of(&node) {
            terms.extend(of_body(template, arguments)?);
        }
        unread.push(result);
        Ok(Transformed::yes(Expr::Column(Column::new_unqualified("$"))))
    })?;
    // Operators store a plain float as such a key with and without `float_keys`.
    if let Some(Term::Call(last)) = terms.last_mut()
        && last.text == "CANONICAL($)"
        && unread.last().is_some_and(types::is_float)
    {
        last.meaning = CallMeaning::Copy;
    }
    Ok(terms)
}

/// The terms of a template's body over arguments of these types, up to its end.
fn of_body(template: &Template, arguments: Vec<DataType>) -> DataFusionResult<Vec<Term>> {
    let field = |(index, ty): (usize, DataType)| Field::new(Template::parameter(index).name, ty, true);
    let parameters = Schema::new(Vec::from_iter(arguments.into_iter().enumerate().map(field)));
    let terms = of(&template.body, &Compiler::new(&parameters))?
        .into_iter()
        .map(|term| match term {
            Term::Column(index) => Term::Argument(index),
            other => other,
        });
    Ok(terms.chain([Term::EndBody]).collect())
}

fn is_call_of(node: &Expr, name: &str) -> bool {
    BoundFunction::of(node).is_some_and(|function| function.name == name)
}

/// The type of a node whose arguments are placeholders.
fn result_type(node: &Expr, arguments: &[DataType], columns: &Compiler<'_>) -> DataType {
    let known = match node {
        Expr::Column(column) => columns.column(&column.name).map(|(_, ty)| ty.clone()),
        Expr::Literal(value, _) => Some(value.data_type()),
        Expr::ScalarFunction(call) => call.func.return_type(arguments).ok(),
        Expr::Cast(cast) => Some(cast.field.data_type().clone()),
        Expr::TryCast(cast) => Some(cast.field.data_type().clone()),
        Expr::Case(case) => arguments.get(1 + usize::from(case.expr.is_some())).cloned(),
        Expr::Alias(_) | Expr::Negative(_) => arguments.first().cloned(),
        Expr::BinaryExpr(binary) if binary.op.is_numerical_operators() => arguments.first().cloned(),
        _ => Some(DataType::Boolean),
    };
    known.unwrap_or(DataType::Null)
}

/// A name that a type shares with its wider forms.
fn family(ty: &DataType) -> String {
    match ty {
        DataType::Decimal128(..) => "decimal".to_owned(),
        DataType::Float32 | DataType::Float64 => "float".to_owned(),
        DataType::Timestamp(_, None) => "timestamp".to_owned(),
        DataType::Timestamp(_, Some(_)) => "instant".to_owned(),
        _ => encoding(ty),
    }
}

fn encoding(ty: &DataType) -> String {
    ColumnType::of(ty).encoding()
}

fn constant(node: &Expr, value: &ScalarValue) -> CallTerm {
    let (text, ty) = (sqltext::text(node), value.data_type());
    let digits = match ty {
        DataType::Decimal128(..) if text.contains('.') => text.trim_end_matches('0').trim_end_matches('.'),
        _ => text.as_str(),
    };
    CallTerm {
        text: format!("{text} {}", types::name(&ty)),
        ..CallTerm::opaque(format!("{digits} {}", family(&ty)), 0)
    }
}

fn call(node: &Expr, arguments: &[DataType], result: &DataType) -> CallTerm {
    let text = sqltext::text(node);
    let meaning =
        special_meaning(node, arguments, result).unwrap_or_else(|| function(node, &text, arguments, result));
    let bound = BoundFunction::of(node).filter(|_| meaning != CallMeaning::Copy);
    CallTerm {
        text,
        argument_count: arguments.len(),
        meaning,
        reads_zone: bound.is_some_and(|function| reads_zone(function, arguments)),
        hidden_precision: bound.and_then(|function| hidden_precision(function, arguments)),
    }
}

/// The meaning of a call, unless that is [`CallMeaning::Function`].
fn special_meaning(node: &Expr, arguments: &[DataType], result: &DataType) -> Option<CallMeaning> {
    let connective = |is_and: bool| CallMeaning::Logic(if is_and { Connective::And } else { Connective::Or });
    let Some(function) = BoundFunction::of(node) else {
        return match node {
            Expr::BinaryExpr(binary) if binary.op.is_logic_operator() => {
                Some(connective(binary.op == Operator::And))
            }
            Expr::IsNull(_) | Expr::IsNotNull(_) => Some(CallMeaning::NullTest),
            _ => None,
        };
    };
    match (function.name, arguments) {
        ("CAST" | "TRY_CAST", [from]) => {
            let is_exact = widens(from, result) && types::is_float(from) == types::is_float(result);
            (is_exact && cast::target_length(function).is_none()).then_some(CallMeaning::Copy)
        }
        (".", _) => Some(CallMeaning::Field(function.text.clone())),
        ("[]", _) => Some(CallMeaning::Element),
        _ => logic::is_and(function).map(connective),
    }
}

fn function(node: &Expr, text: &str, arguments: &[DataType], result: &DataType) -> CallMeaning {
    let (name, order) = match text {
        "($ > $)" => ("($ < $)", ArgumentOrder::Reversed),
        "($ >= $)" => ("($ <= $)", ArgumentOrder::Reversed),
        "($ = $)" | "($ <> $)" | "($ IS DISTINCT FROM $)" | "($ IS NOT DISTINCT FROM $)" => {
            (text, ArgumentOrder::AnyAfter(0))
        }
        _ if matches!(node, Expr::InList(_)) || is_call_of(node, "IN") => (text, ArgumentOrder::AnyAfter(1)),
        _ => (text, ArgumentOrder::Written),
    };
    let all_types = |name: fn(&DataType) -> String| {
        let names: Vec<String> = arguments.iter().chain([result]).map(name).collect();
        names.join(", ")
    };
    let exact_types = match (node, BoundFunction::of(node).map(|function| function.name)) {
        (_, Some("CAST" | "TRY_CAST")) => all_types(encoding),
        (_, Some("=" | "<>" | "<" | "<=" | ">" | ">=" | "IN" | "CASE" | "COALESCE")) => String::new(),
        (_, Some("/" | "%")) if types::is_integer(result) => String::new(),
        (Expr::BinaryExpr(binary), _) if !binary.op.is_numerical_operators() => String::new(),
        (
            Expr::BinaryExpr(_)
            | Expr::Negative(_)
            | Expr::ScalarFunction(_)
            | Expr::Cast(_)
            | Expr::TryCast(_),
            _,
        ) => all_types(types::name),
        _ => String::new(),
    };
    // The text of a number or a time shows the digits of its type.
    let families = match result {
        DataType::Utf8 => all_types(encoding),
        _ => all_types(family),
    };
    CallMeaning::Function {
        // Release 0.1.0 gave every TIME three digits.
        name: format!("{}|{families}", name.replace("TIME(3)", "TIME")),
        exact_types,
        order,
    }
}

/// See [`CallTerm::hidden_precision`].
fn hidden_precision(function: &BoundFunction, arguments: &[DataType]) -> Option<String> {
    if function.name == "TO_TIMESTAMP_LTZ" && arguments.contains(&DataType::Utf8) {
        let has_millis = matches!(function.result, DataType::Timestamp(TimeUnit::Millisecond, _));
        return (!has_millis).then(|| types::name(&function.result));
    }
    let digits = cast::source_digits(function).filter(|digits| *digits != Length::Digits(0))?;
    let from = arguments.first()?;
    let declared = types::declared_name(&SqlType {
        length: Some(digits),
        ..SqlType::plain(from.clone())
    });
    Some(declared).filter(|declared| *declared != types::name(from))
}

fn holds_instants(ty: &DataType) -> bool {
    matches!(ty, DataType::Timestamp(_, Some(_))) || types::inner(ty).into_iter().any(holds_instants)
}

/// Whether a function's result may depend on the job's time zone. Any that reads or returns a TIMESTAMP_LTZ does, unless it is
/// listed here.
fn reads_zone(function: &BoundFunction, arguments: &[DataType]) -> bool {
    match function.name {
        "FROM_UNIXTIME" | "UNIX_TIMESTAMP" => true,
        "TO_TIMESTAMP_LTZ" => arguments.contains(&DataType::Utf8),
        "." | "[]" | "=" | "<>" | "<" | "<=" | ">" | ">=" => false,
        _ => arguments.iter().chain([&function.result]).any(holds_instants),
    }
}
