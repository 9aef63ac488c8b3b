//! Aggregate functions and GROUP BY. The functions carry Flink's result types; workers evaluate them.

use super::expr::{Place, Scope};
use super::{Typed, composed, operator, query};
use crate::error::{self, DataFusionResult, PlanError, Pos, Result};
use crate::functions::any_arguments;
use crate::plan::nodes::group_aggregate::LogicalGroupAggregate;
use crate::plan::{self, ExtensionNode, WindowBound};
use crate::{columns, sqltext, types};
use arrow::datatypes::{DataType, Field};
use datafusion_common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion_common::{Column, DataFusionError};
use datafusion_expr::expr::AggregateFunction as AggregateExpr;
use datafusion_expr::function::AccumulatorArgs;
use datafusion_expr::logical_plan::{Aggregate, Projection};
use datafusion_expr::{
    Accumulator, AggregateUDF, AggregateUDFImpl, Expr, ExprSchemable, LogicalPlan, Signature,
};
use holdfast_dataflow::operator::AggregateFunction;
use sqlparser::ast::{self, DuplicateTreatment, FunctionArg, FunctionArgExpr, FunctionArguments};
use std::sync::Arc;

/// The aggregates that exist.
pub(crate) const NAMES: &[&str] = &[
    "COUNT",
    "SUM",
    "AVG",
    "MIN",
    "MAX",
    "STDDEV",
    "STDDEV_POP",
    "STDDEV_SAMP",
    "VARIANCE",
    "VAR_POP",
    "VAR_SAMP",
    "FIRST_VALUE",
    "LAST_VALUE",
    "LISTAGG",
    "ARRAY_AGG",
    "APPROX_COUNT_DISTINCT",
    "COLLECT",
    "JSON_ARRAYAGG",
    "JSON_OBJECTAGG",
    "PERCENTILE",
];

/// Aggregates and ranking functions of Flink that are not there yet.
const MISSING: &[&str] = &[
    "ROW_NUMBER",
    "RANK",
    "DENSE_RANK",
    "PERCENT_RANK",
    "NTILE",
    "LAG",
    "LEAD",
    "CUME_DIST",
    "SINGLE_VALUE",
];

/// Whether a name is an aggregate's.
pub(crate) fn is_aggregate(name: &str) -> bool {
    NAMES.contains(&name) || MISSING.contains(&name)
}

/// A function by name, with its result type fixed.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct FlinkAggregate {
    function: AggregateFunction,
    result: DataType,
    signature: Signature,
}

impl FlinkAggregate {
    /// The form of the job graph.
    pub(crate) fn function(&self) -> AggregateFunction {
        self.function
    }

    /// Type of the result.
    pub(crate) fn result(&self) -> &DataType {
        &self.result
    }
}

impl AggregateUDFImpl for FlinkAggregate {
    fn name(&self) -> &str {
        self.function.name()
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _args: &[DataType]) -> datafusion_common::Result<DataType> {
        Ok(self.result.clone())
    }

    fn accumulator(&self, _args: AccumulatorArgs<'_>) -> datafusion_common::Result<Box<dyn Accumulator>> {
        Err(DataFusionError::NotImplemented(
            "aggregates are evaluated by workers".into(),
        ))
    }
}

/// The type of an aggregate's result, by Flink's rules.
fn result_type(name: &str, arg: &DataType) -> Option<DataType> {
    match (name, arg) {
        ("COUNT", _) => Some(DataType::Int64),
        (_, ty) if ty.is_null() || types::is_interval(ty) => None,
        ("FIRST_VALUE" | "LAST_VALUE", ty) => Some(ty.clone()),
        ("ARRAY_AGG", ty) => Some(holdfast_dataflow::nested::array(ty.clone())),
        ("MIN" | "MAX", ty) => (types::is_numeric(ty)
            || types::is_temporal(ty)
            || matches!(ty, DataType::Utf8 | DataType::Boolean))
        .then(|| ty.clone()),
        ("SUM", DataType::Decimal128(_, s)) => Some(DataType::Decimal128(types::DECIMAL_MAX, *s)),
        ("AVG", DataType::Decimal128(_, s)) => Some(DataType::Decimal128(types::DECIMAL_MAX, (*s).max(6))),
        (_, ty) => types::is_numeric(ty).then(|| ty.clone()),
    }
}

/// `IGNORE NULLS` after an argument that ends with a call. The parser gives it to that call, as in
/// `ARRAY_AGG(ABS(x) IGNORE NULLS)`.
fn trailing_null_treatment(argument: &ast::Expr) -> Option<ast::NullTreatment> {
    use ast::Expr as E;
    match argument {
        E::Function(call) => call.null_treatment,
        E::BinaryOp { right: last, .. }
        | E::UnaryOp { expr: last, .. }
        | E::Between { high: last, .. }
        | E::Like { pattern: last, .. }
        | E::SimilarTo { pattern: last, .. }
        | E::IsDistinctFrom(_, last)
        | E::IsNotDistinctFrom(_, last) => trailing_null_treatment(last),
        _ => None,
    }
}

/// Binds a call of an aggregate.
pub(crate) fn call(scope: &Scope<'_>, name: &str, call: &ast::Function) -> Result<Typed> {
    let pos = scope.pos;
    let Some(name) = NAMES.iter().copied().find(|known| *known == name) else {
        return Err(match name {
            "ROW_NUMBER" => PlanError::new(pos, "ROW_NUMBER() needs OVER (PARTITION BY ... ORDER BY ...)"),
            _ => PlanError::unsupported(pos, &format!("the aggregate {name}"), ""),
        });
    };
    if !scope.place.aggregates() {
        return Err(PlanError::new(
            pos,
            format!("the aggregate {name} cannot stand in {}", scope.place.name()),
        ));
    }
    let FunctionArguments::List(list) = &call.args else {
        return Err(PlanError::new(pos, format!("{name} takes one argument")));
    };
    let mut nulls = call.null_treatment;
    if let ("ARRAY_AGG", [FunctionArg::Unnamed(FunctionArgExpr::Expr(value))]) = (name, list.args.as_slice())
        && crate::level::has_exact_expressions()
    {
        nulls = nulls.or_else(|| trailing_null_treatment(value));
    }
    for clause in &list.clauses {
        let ast::FunctionArgumentClause::IgnoreOrRespectNulls(treatment) = clause else {
            return Err(PlanError::unsupported(
                pos,
                &format!("ORDER BY or LIMIT in {name}"),
                "",
            ));
        };
        nulls = Some(*treatment);
    }
    if nulls == Some(ast::NullTreatment::RespectNulls) && name != "ARRAY_AGG" {
        return Err(PlanError::unsupported(
            pos,
            &format!("RESPECT NULLS in {name}"),
            "",
        ));
    }
    let inner = scope.at(Place::Aggregate);
    let filter = call
        .filter
        .as_ref()
        .map(|filter| operator::boolean(inner.bind(filter)?, "FILTER"));
    let mut rows = Rows {
        distinct: list.duplicate_treatment == Some(DuplicateTreatment::Distinct)
            || name == "APPROX_COUNT_DISTINCT",
        filter: filter.transpose()?.map(|filter| filter.expr),
        pos,
    };
    let all = || {
        let values = list.args.iter().map(|arg| match arg {
            FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) => inner.bind(value),
            other => Err(PlanError::new(
                pos,
                format!("{name} does not take {other} beside other arguments"),
            )),
        });
        values.collect::<Result<Vec<_>>>()
    };
    let value = match list.args.as_slice() {
        _ if name.starts_with("JSON_") => return composed::json(&rows, name, &all()?),
        _ if name == "PERCENTILE" => return composed::percentile(&rows, &all()?),
        [FunctionArg::Unnamed(FunctionArgExpr::Wildcard)] if name == "COUNT" && !rows.distinct => {
            return rows.aggregate(AggregateFunction::Count, None);
        }
        [FunctionArg::Unnamed(FunctionArgExpr::Expr(value))] => inner.bind(value)?,
        [
            FunctionArg::Unnamed(FunctionArgExpr::Expr(value)),
            FunctionArg::Unnamed(FunctionArgExpr::Expr(separator)),
        ] if name == "LISTAGG" => {
            return composed::listagg(&rows, inner.bind(value)?, Some(&inner.bind(separator)?));
        }
        [_, _, ..] if name == "COUNT" => {
            let values = all()?;
            if let Some(nested) = values.iter().find(|value| value.ty.is_nested()) {
                let feature = format!(
                    "COUNT of a whole {} beside other arguments",
                    types::name(&nested.ty)
                );
                return Err(PlanError::unsupported(
                    nested.pos,
                    &feature,
                    "name its fields, or CAST it to STRING",
                ));
            }
            composed::tuple(values, pos)
        }
        [_, _, ..] => {
            return Err(PlanError::unsupported(
                pos,
                &format!("{name} of several arguments"),
                "",
            ));
        }
        _ => return Err(PlanError::new(pos, format!("{name} takes one argument"))),
    };
    if nulls == Some(ast::NullTreatment::IgnoreNulls) {
        let has_value = value.expr.clone().is_not_null();
        rows.filter = Some(rows.filter.into_iter().fold(has_value, Expr::and));
    }
    let function = match name {
        "COUNT" | "APPROX_COUNT_DISTINCT" => AggregateFunction::Count,
        "SUM" => AggregateFunction::Sum,
        "AVG" => AggregateFunction::Avg,
        "MIN" => AggregateFunction::Min,
        "MAX" => AggregateFunction::Max,
        "FIRST_VALUE" => AggregateFunction::First,
        "LAST_VALUE" => AggregateFunction::Last,
        "ARRAY_AGG" => AggregateFunction::List,
        "COLLECT" => return composed::collect(&rows, value),
        "LISTAGG" => return composed::listagg(&rows, value, None),
        _ => return composed::spread(&rows, name, value),
    };
    rows.aggregate(function, Some(value))
}

/// Which rows of its group a call takes.
pub(super) struct Rows {
    distinct: bool,
    filter: Option<Expr>,
    pub pos: Pos,
}

impl Rows {
    /// All of them.
    pub(super) fn all(pos: Pos) -> Self {
        Rows {
            distinct: false,
            filter: None,
            pos,
        }
    }

    /// Those that meet a condition.
    pub(super) fn only(self, filter: Option<Expr>) -> Self {
        Rows { filter, ..self }
    }

    /// An aggregate that workers know, over these rows.
    pub(super) fn aggregate(&self, function: AggregateFunction, argument: Option<Typed>) -> Result<Typed> {
        let name = function.name();
        // The number of rows of a constant is the number of rows.
        let counts = function == AggregateFunction::Count && !self.distinct;
        let argument = argument.filter(|a| !(counts && a.as_literal().is_some_and(|v| !v.is_null())));
        let result = match &argument {
            None => DataType::Int64,
            Some(arg) => result_type(name, &arg.ty).ok_or_else(|| {
                PlanError::new(arg.pos, format!("{name} does not take {}", types::name(&arg.ty)))
            })?,
        };
        let compared = |value: Typed| match self.distinct {
            true => crate::functions::floats::as_nested_key(value.expr, &value.ty),
            false => value.expr,
        };
        let function = FlinkAggregate {
            function,
            result: result.clone(),
            signature: any_arguments(),
        };
        let expr = Expr::AggregateFunction(AggregateExpr::new_udf(
            Arc::new(AggregateUDF::new_from_impl(function)),
            argument.into_iter().map(compared).collect(),
            self.distinct,
            self.filter.clone().map(Box::new),
            Vec::new(),
            None,
        ));
        Ok(Typed::new(expr, result, self.pos))
    }
}

/// The function of an aggregate's call.
pub(crate) fn function_of(call: &Expr) -> Option<AggregateFunction> {
    match call {
        Expr::AggregateFunction(call) => Some(call.func.inner().downcast_ref::<FlinkAggregate>()?.function),
        _ => None,
    }
}

/// `GROUP BY (a, b), c` is `GROUP BY a, b, c`.
pub(super) fn unbracketed(exprs: &[ast::Expr]) -> impl Iterator<Item = &ast::Expr> {
    exprs.iter().flat_map(|expr| match expr {
        ast::Expr::Tuple(inner) => inner.as_slice(),
        ast::Expr::Nested(inner) => std::slice::from_ref(&**inner),
        _ => std::slice::from_ref(expr),
    })
}

/// Whether an expression holds an aggregate.
pub(crate) fn has_aggregate(expr: &Expr) -> bool {
    expr.exists(|e| Ok(matches!(e, Expr::AggregateFunction(_))))
        .unwrap_or(false)
}

/// Each row of a plan once.
pub(super) fn distinct(plan: LogicalPlan, pos: Pos) -> Result<LogicalPlan> {
    let keys = Typed::columns(&plan, pos);
    aggregate(plan, keys, Vec::new(), None, pos)
}

/// Puts an aggregation over `input` and rewrites `outputs` (SELECT list, HAVING and so on) to refer to it. It goes by windows if
/// their bounds are among the keys; otherwise its state lives as long as a hint says.
pub(super) fn aggregate(
    input: LogicalPlan,
    named: Vec<Typed>,
    outputs: Vec<&mut Typed>,
    ttl_ms: Option<i64>,
    pos: Pos,
) -> Result<LogicalPlan> {
    // Generated SQL may name a key twice. The aggregation has it once, and what follows goes by position.
    let mut keys: Vec<Typed> = Vec::with_capacity(named.len());
    for key in named {
        if !keys.iter().any(|known| known.expr == key.expr) {
            keys.push(key);
        }
    }
    let is_windowed = is_windowed(&input, &keys);
    let mut calls: Vec<Expr> = Vec::new();
    for output in outputs.iter() {
        output
            .expr
            .apply(|e| {
                if matches!(e, Expr::AggregateFunction(_)) && !calls.contains(e) {
                    calls.push(e.clone());
                }
                Ok(TreeNodeRecursion::Continue)
            })
            .map_err(error::at(output.pos))?;
    }
    // One group needs something to show that it is there.
    if keys.is_empty() && calls.is_empty() {
        calls.push(Rows::all(pos).aggregate(AggregateFunction::Count, None)?.expr);
    }
    let mut prepared = Prepared::new(&input);
    let groups: Vec<Expr> = keys.iter().map(|k| prepared.column(&k.expr)).collect();
    let aggregates: Vec<Expr> = calls.iter().map(|c| prepared.aggregate(c)).collect();
    let input = prepared.plan(input).map_err(error::at(pos))?;
    let plan = match is_windowed {
        true => Aggregate::try_new(Arc::new(input), groups, aggregates).map(LogicalPlan::Aggregate),
        false => {
            let place = keys
                .first()
                .or(outputs.iter().find(|o| has_aggregate(&o.expr)).map(|o| &**o));
            endless(
                input,
                groups,
                aggregates,
                ttl_ms,
                place.map_or(pos, |first| first.pos),
            )
        }
    };
    let plan = plan.map_err(error::at(pos))?;
    let produced: Vec<Expr> = plan
        .schema()
        .iter()
        .map(|(relation, field)| Expr::Column(Column::new(relation.cloned(), field.name())))
        .collect();
    let known: Vec<(&Expr, &Expr)> = keys
        .iter()
        .map(|k| &k.expr)
        .chain(&calls)
        .zip(&produced)
        .collect();
    for output in outputs {
        output.expr = rebase(output.expr.clone(), &known, output.pos)?;
    }
    Ok(plan)
}

/// An aggregation without a window.
fn endless(
    input: LogicalPlan,
    keys: Vec<Expr>,
    calls: Vec<Expr>,
    ttl_ms: Option<i64>,
    pos: Pos,
) -> DataFusionResult<LogicalPlan> {
    let taken = input.schema().fields().iter().map(|field| field.name().clone());
    let names = columns::distinct(taken.chain(calls.iter().map(sqltext::text)), 1, |name, n| {
        format!("{name}_{n}")
    });
    let results = calls
        .iter()
        .zip(&names[input.schema().fields().len()..])
        .map(|(call, name)| {
            Ok((
                None,
                Arc::new(Field::new(name, call.get_type(input.schema())?, true)),
            ))
        });
    let results = results.collect::<DataFusionResult<_>>()?;
    LogicalGroupAggregate {
        input,
        keys,
        calls,
        results,
        ttl_ms,
        pos,
    }
    .into_plan()
}

/// Replaces keys and aggregates by the aggregation's columns; what is neither is an error.
fn rebase(expr: Expr, known: &[(&Expr, &Expr)], pos: Pos) -> Result<Expr> {
    let mut stray = None;
    let rebased = expr
        .transform_down(|e| {
            if let Some((_, column)) = known.iter().find(|(from, _)| **from == e) {
                return Ok(Transformed::new((*column).clone(), true, TreeNodeRecursion::Jump));
            }
            // What subqueries and ROW_NUMBER give comes behind the aggregation.
            if let Expr::Column(column) = &e
                && !query::is_fresh(column)
            {
                stray = stray.take().or_else(|| Some(column.clone()));
            }
            Ok(Transformed::no(e))
        })
        .map_err(error::at(pos))?;
    match stray {
        None => Ok(rebased.data),
        Some(column) => Err(PlanError::new(
            column_pos(&column, pos),
            format!(
                "the column '{}' must be in GROUP BY or inside of an aggregate function",
                column.name
            ),
        )),
    }
}

fn column_pos(column: &Column, fallback: Pos) -> Pos {
    let clamp = |n: u64| u32::try_from(n).unwrap_or(u32::MAX);
    column.spans.first().map_or(fallback, |span| Pos {
        line: clamp(span.start.line),
        column: clamp(span.start.column),
    })
}

/// Whether the start and the end of a window are among some keys.
fn is_windowed(input: &LogicalPlan, keys: &[Typed]) -> bool {
    let props = plan::time_attributes(input);
    let role = |key: &Typed| match &key.expr {
        Expr::Column(column) => input
            .schema()
            .maybe_index_of_column(column)
            .and_then(|i| props.bound(i)),
        _ => None,
    };
    let has = |wanted: WindowBound| keys.iter().any(|key| role(key) == Some(wanted));
    has(WindowBound::Start) && has(WindowBound::End)
}

/// Computes keys and arguments that are no plain columns before the aggregation.
pub(super) struct Prepared {
    columns: Vec<Expr>,
    added: Vec<Expr>,
}

impl Prepared {
    pub(super) fn new(input: &LogicalPlan) -> Self {
        let columns = input
            .schema()
            .iter()
            .map(|(relation, field)| Expr::Column(Column::new(relation.cloned(), field.name())))
            .collect();
        Prepared {
            columns,
            added: Vec::new(),
        }
    }

    /// The name of an added column. An aggregation below may have left some of its own.
    fn name(&self, index: usize) -> String {
        let is_free = |name: &String| {
            self.columns
                .iter()
                .all(|c| c.try_as_col().is_none_or(|c| c.name != *name))
        };
        (0..)
            .map(|n| format!("$expr{n}"))
            .filter(is_free)
            .nth(index)
            .unwrap_or_default()
    }

    /// The column that holds an expression's value.
    pub(super) fn column(&mut self, expr: &Expr) -> Expr {
        if matches!(expr, Expr::Column(_)) {
            return expr.clone();
        }
        let index = self.added.iter().position(|e| e == expr).unwrap_or_else(|| {
            self.added.push(expr.clone());
            self.added.len() - 1
        });
        Expr::Column(Column::new_unqualified(self.name(index)))
    }

    fn aggregate(&mut self, expr: &Expr) -> Expr {
        let Expr::AggregateFunction(call) = expr else {
            return expr.clone();
        };
        let mut call = call.clone();
        call.params.args = call.params.args.iter().map(|a| self.column(a)).collect();
        call.params.filter = call.params.filter.as_ref().map(|f| Box::new(self.column(f)));
        Expr::AggregateFunction(call)
    }

    pub(super) fn plan(self, input: LogicalPlan) -> datafusion_common::Result<LogicalPlan> {
        if self.added.is_empty() {
            return Ok(input);
        }
        let mut exprs = self.columns.clone();
        for (index, expr) in self.added.iter().enumerate() {
            exprs.push(expr.clone().alias(self.name(index)));
        }
        Projection::try_new(exprs, Arc::new(input)).map(LogicalPlan::Projection)
    }
}
