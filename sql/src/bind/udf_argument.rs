//! Describes an argument of a function in Java or Python as Flink types it.
//!
//! A stored job finds its pins by these descriptions. So they rely on nothing that DataFusion infers, and must not change.

use super::Typed;
use super::expr::ExprScope;
use crate::catalog::scanned_table;
use crate::error::{self, Result};
use crate::parse::sql_type;
use crate::physical::Compiler;
use crate::plan::nodes::group_aggregate::LogicalGroupAggregate;
use crate::plan::{self, Template, UdfCallSite, precision};
use crate::types::{self, Length, SqlType};
use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, Schema};
use datafusion_common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion_common::{Column, ScalarValue};
use datafusion_expr::{Expr, LogicalPlan};
use holdfast_dataflow::operator::AggregateFunction;
use holdfast_dataflow::udf::CallArgument;
use holdfast_functions::aggregate::function_of;
use holdfast_functions::{BoundFunction, cast, typing};
use sqlparser::ast::{self, FunctionArg, FunctionArgExpr};
use std::cell::Cell;
use std::sync::Arc;

/// Columns that one argument is traced through. Views that each use a column twice double their number.
const TRACED_COLUMNS_MAX: usize = 4096;

/// Functions whose result is not NULL if no argument is.
const NOT_NULL_PRESERVING: &[&str] = &[
    "+",
    "-",
    "*",
    "/",
    "%",
    "||",
    "=",
    "<>",
    "<",
    "<=",
    ">",
    ">=",
    "CAST",
    "UPPER",
    "LOWER",
    "CHAR_LENGTH",
    "ABS",
    "MOD",
    "ROUND",
    "FLOOR",
    "CEIL",
    "EXTRACT",
];

/// Describes a value of the argument `syntax`.
pub(super) fn described(scope: &ExprScope<'_>, value: &Typed, syntax: &FunctionArg) -> Result<CallArgument> {
    let input = scope.pending.map(|select| select.plan);
    let trace = DeclarationTrace::default();
    let declared = trace.of_value(&value.expr, &|column| match input {
        Some(input) => trace.of_column(input, column),
        // A computed column reads the physical ones.
        None => {
            let index = scope.columns.index_of(column);
            ValueDeclaration::plain(
                index.is_some_and(|index| !scope.columns.schema().field(index).is_nullable()),
            )
        }
    });
    let length = match &value.ty {
        DataType::Utf8 | DataType::Binary => match cast_target(syntax) {
            // A cast to STRING or BYTES leaves no trace in the bound value.
            Some(target) => sql_type::from_script(target, value.pos)?.length,
            None => declared.length,
        },
        _ => precision::of(&value.expr, input),
    };
    let mut sql_type = match &value.ty {
        DataType::Interval(_) => "INTERVAL MONTH".to_owned(),
        DataType::Duration(_) => "INTERVAL SECOND(3)".to_owned(),
        other => types::declared_name(&SqlType {
            length,
            ..SqlType::plain(other.clone())
        }),
    };
    if declared.is_not_null && value.ty != DataType::Null {
        sql_type += " NOT NULL";
    }
    Ok(CallArgument {
        sql_type,
        literal: literal_text(value)?,
        is_null: value.as_literal().is_some_and(ScalarValue::is_null),
        name: match syntax {
            FunctionArg::Named { name, .. } => Some(name.value.clone()),
            _ => None,
        },
    })
}

/// The type that an argument is cast to in the script.
fn cast_target(syntax: &FunctionArg) -> Option<&ast::DataType> {
    let (FunctionArg::Unnamed(value) | FunctionArg::Named { arg: value, .. }) = syntax else {
        return None;
    };
    match value {
        FunctionArgExpr::Expr(ast::Expr::Cast { data_type, .. }) => Some(data_type),
        _ => None,
    }
}

/// See [`CallArgument::literal`].
fn literal_text(value: &Typed) -> Result<Option<String>> {
    let Some(constant) = value.as_literal().filter(|constant| !constant.is_null()) else {
        return Ok(None);
    };
    Ok(match constant {
        ScalarValue::Utf8(text) => text.clone(),
        ScalarValue::Binary(Some(bytes)) => Some(bytes.iter().map(|byte| format!("{byte:02x}")).collect()),
        ScalarValue::IntervalYearMonth(Some(months)) => Some(months.to_string()),
        ScalarValue::DurationMillisecond(Some(millis)) => Some(millis.to_string()),
        _ => {
            let text = typing::cast_to(value.clone(), &SqlType::plain(DataType::Utf8), false);
            let no_columns = Arc::new(Schema::empty());
            let compiled = Compiler::new(&no_columns).physical(text.expr, value.pos)?;
            let evaluated = compiled.evaluate(&RecordBatch::new_empty(no_columns));
            let text = evaluated.and_then(|text| ScalarValue::try_from_array(&text.into_array(1)?, 0));
            text.map_err(error::at(value.pos))?
                .try_as_str()
                .flatten()
                .map(str::to_owned)
        }
    })
}

/// What is certain of a value beyond its Arrow type.
#[derive(Default)]
struct ValueDeclaration {
    is_not_null: bool,
    /// Of a text or a binary string.
    length: Option<Length>,
}

impl ValueDeclaration {
    fn plain(is_not_null: bool) -> Self {
        Self {
            is_not_null,
            length: None,
        }
    }
}

/// Follows values to the columns that tables declare.
#[derive(Default)]
struct DeclarationTrace {
    columns: Cell<usize>,
}

impl DeclarationTrace {
    fn of_value(&self, value: &Expr, of_column: &dyn Fn(&Column) -> ValueDeclaration) -> ValueDeclaration {
        let is_not_null = |value: &Expr| self.of_value(value, of_column).is_not_null;
        let has_no_null_operand = || {
            let mut all = true;
            let _ = value.apply_children(|operand| {
                all = all && is_not_null(operand);
                Ok(TreeNodeRecursion::Continue)
            });
            all
        };
        match value {
            Expr::Column(column) => of_column(column),
            Expr::Alias(alias) => self.of_value(&alias.expr, of_column),
            Expr::Literal(constant, _) => ValueDeclaration {
                is_not_null: !constant.is_null(),
                length: match constant {
                    ScalarValue::Utf8(Some(text)) => Some(Length::Fixed(text.chars().count() as u64)),
                    ScalarValue::Binary(Some(bytes)) => Some(Length::Fixed(bytes.len() as u64)),
                    _ => None,
                },
            },
            Expr::IsNull(_)
            | Expr::IsNotNull(_)
            | Expr::IsTrue(_)
            | Expr::IsNotTrue(_)
            | Expr::IsFalse(_)
            | Expr::IsNotFalse(_) => ValueDeclaration::plain(true),
            Expr::BinaryExpr(_) | Expr::Not(_) => ValueDeclaration::plain(has_no_null_operand()),
            Expr::Case(case) => {
                // COALESCE tests each result.
                let mut branches = case.when_then_expr.iter();
                let has_results = branches.all(|(when, then)| {
                    matches!(&**when, Expr::IsNotNull(tested) if tested == then) || is_not_null(then)
                });
                ValueDeclaration::plain(has_results && case.else_expr.as_deref().is_some_and(is_not_null))
            }
            // Its first operand is the number of the row.
            Expr::ScalarFunction(call) if call.name() == "VALUES" => {
                ValueDeclaration::plain(call.args.iter().skip(1).all(is_not_null))
            }
            _ if let Some((template, arguments)) = Template::of(value) => {
                let declared = Vec::from_iter(arguments.iter().map(is_not_null));
                let of_parameter = |parameter: &Column| {
                    ValueDeclaration::plain(Template::at(parameter, &declared) == Some(&true))
                };
                self.of_value(&template.body, &of_parameter)
            }
            _ if let Some(site) = UdfCallSite::of(value) => ValueDeclaration {
                is_not_null: site.call.description.result.ends_with(" NOT NULL"),
                length: site.length.clone(),
            },
            _ if let Some(function) = BoundFunction::of(value) => ValueDeclaration {
                is_not_null: matches!(
                    function.name,
                    "ROW" | "ARRAY" | "MAP" | "NOW" | "PROCTIME" | "UUID" | "RAND"
                ) || NOT_NULL_PRESERVING.contains(&function.name) && has_no_null_operand(),
                length: cast::target_length(function),
            },
            _ => ValueDeclaration::plain(function_of(value) == Some(AggregateFunction::Count)),
        }
    }

    fn of_column(&self, plan: &LogicalPlan, column: &Column) -> ValueDeclaration {
        let index = plan.schema().maybe_index_of_column(column);
        index.map(|index| self.of_output(plan, index)).unwrap_or_default()
    }

    fn of_output(&self, plan: &LogicalPlan, index: usize) -> ValueDeclaration {
        if self.columns.replace(self.columns.get() + 1) > TRACED_COLUMNS_MAX {
            return ValueDeclaration::default();
        }
        let computed = |input: &LogicalPlan, value: Option<&Expr>| {
            let declared = value.map(|value| self.of_value(value, &|column| self.of_column(input, column)));
            declared.unwrap_or_default()
        };
        // A group has a row, so only a global aggregate or a filter can leave these without a value.
        let aggregated = |input: &LogicalPlan, value: Option<&Expr>, has_keys: bool| {
            use AggregateFunction::{Avg, Max, Min, Sum};
            match &value.map(|value| value.clone().unalias()) {
                Some(whole @ Expr::AggregateFunction(call))
                    if has_keys
                        && call.params.filter.is_none()
                        && matches!(function_of(whole), Some(Sum | Avg | Min | Max)) =>
                {
                    ValueDeclaration::plain(computed(input, call.params.args.first()).is_not_null)
                }
                _ => computed(input, value),
            }
        };
        match plan {
            LogicalPlan::TableScan(scan) => {
                let field = plan.schema().field(index);
                let table = scanned_table(&scan.source);
                ValueDeclaration {
                    is_not_null: !field.is_nullable(),
                    length: table.and_then(|table| table.lengths.get(field.name()).cloned()),
                }
            }
            LogicalPlan::Projection(projection) => computed(&projection.input, projection.expr.get(index)),
            LogicalPlan::Aggregate(node) => aggregated(
                &node.input,
                node.group_expr.iter().chain(&node.aggr_expr).nth(index),
                !node.group_expr.is_empty(),
            ),
            LogicalPlan::Filter(filter) => self.of_output(&filter.input, index),
            LogicalPlan::SubqueryAlias(alias) => self.of_output(&alias.input, index),
            LogicalPlan::Union(union) => ValueDeclaration::plain(
                union
                    .inputs
                    .iter()
                    .all(|input| self.of_output(input, index).is_not_null),
            ),
            _ if let Some(group) = plan::downcast::<LogicalGroupAggregate>(plan) => aggregated(
                &group.input,
                group.keys.iter().chain(&group.calls).nth(index),
                !group.keys.is_empty(),
            ),
            _ => self.of_passed(plan, index).unwrap_or_default(),
        }
    }

    /// A column that an extension node emits unchanged.
    fn of_passed(&self, plan: &LogicalPlan, index: usize) -> Option<ValueDeclaration> {
        let node = plan::extension(plan)?;
        let column = *node.passed_columns().ok()?.get(index)?;
        let mut declared = self.of_output(node.inputs()[column.input], column.index);
        declared.is_not_null &= !node.pads_input(column.input);
        Some(declared)
    }
}
