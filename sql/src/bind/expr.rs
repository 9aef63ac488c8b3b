//! Binds expressions: dispatches names, operators, literals and calls to their files.

use super::subquery::{self, SelectContext};
use super::{Typed, arguments, call, column, empty_aggregate, literal, operator, raw, size};
use crate::catalog::Catalog;
use crate::columns::ColumnResolver;
use crate::error::{PlanError, Pos, Result};
use crate::members;
use crate::parse::dialect::{BETWEEN_SYMMETRIC, NOT_BETWEEN_SYMMETRIC};
use crate::parse::position::Locate;
use crate::parse::sql_type;
use crate::plan::precision;
use crate::types::{self, Length};
use arrow::datatypes::DataType;
use datafusion_common::ScalarValue;
use datafusion_expr::{Expr, Operator};
use holdfast_common::plan_rules::PlanRules;
use holdfast_functions::operators::decimal::ArithmeticOp;
use holdfast_functions::operators::like;
use holdfast_functions::scalar::math::{self, Rounding};
use holdfast_functions::scalar::temporal::field::{TimeField, bind_extract, bind_round_to};
use holdfast_functions::typing::{self, interval, nested};
use holdfast_functions::{BoundFunction, cast};
use sqlparser::ast::{
    self, BinaryOperator, CaseWhen, CastKind, CeilFloorKind, TrimWhereField, UnaryOperator, Value,
};

/// The clause that contains an expression.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Clause {
    Select,
    Having,
    Where,
    /// ON, and any other expression in FROM.
    On,
    Qualify,
    OrderBy,
    GroupBy,
    /// The argument of an aggregate function.
    Aggregate,
    /// The arguments and the window of a call with OVER.
    Over,
    /// A computed column or a watermark.
    Table,
    /// A row of VALUES.
    Values,
    /// MEASURES or DEFINE.
    Pattern,
    /// The body of a function in SQL.
    Function,
}

impl Clause {
    /// How errors name it.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Clause::Select => "SELECT",
            Clause::Having => "HAVING",
            Clause::Where => "WHERE",
            Clause::On => "ON",
            Clause::Qualify => "QUALIFY",
            Clause::OrderBy => "ORDER BY",
            Clause::GroupBy => "GROUP BY",
            Clause::Aggregate => "an aggregate function",
            Clause::Over => "a call with OVER",
            Clause::Values => "VALUES",
            Clause::Table => "a table definition",
            Clause::Pattern => "MATCH_RECOGNIZE",
            Clause::Function => "the body of a function",
        }
    }

    /// Whether aggregate functions are allowed in it.
    pub(crate) fn allows_aggregates(self) -> bool {
        matches!(
            self,
            Clause::Select
                | Clause::Having
                | Clause::Qualify
                | Clause::OrderBy
                | Clause::Over
                | Clause::Pattern
        )
    }
}

/// Binds expressions over one set of columns.
#[derive(Clone, Copy)]
pub(crate) struct ExprScope<'a> {
    /// It has the script's functions and its plan rules.
    pub catalog: &'a Catalog,
    pub columns: &'a ColumnResolver<'a>,
    /// What the expressions are part of.
    pub clause: Clause,
    /// The position of nodes for which the parser kept none.
    pub pos: Pos,
    /// The SELECT that they belong to, if any.
    pub pending: Option<&'a SelectContext<'a>>,
    /// Whether they may have the type RAW or BITMAP.
    pub takes_raw: bool,
}

impl<'a> ExprScope<'a> {
    pub(super) fn new(
        catalog: &'a Catalog,
        columns: &'a ColumnResolver<'a>,
        clause: Clause,
        pos: Pos,
    ) -> Self {
        ExprScope {
            catalog,
            columns,
            clause,
            pos,
            pending: None,
            takes_raw: true,
        }
    }

    /// The same as a part of a SELECT.
    pub(super) fn within(mut self, select: &'a SelectContext<'a>) -> Self {
        self.pending = Some(select);
        self
    }

    pub(super) fn rules(&self) -> PlanRules {
        self.catalog.rules()
    }

    /// The same columns in another clause.
    pub(crate) fn at(self, clause: Clause) -> Self {
        ExprScope { clause, ..self }
    }

    pub(crate) fn bind(&self, expr: &ast::Expr) -> Result<Typed> {
        let pos = self.pos.at(expr);
        size::check_chain(expr, pos)?;
        let operands = ExprScope {
            pos,
            takes_raw: raw::is_carried_by(expr),
            ..*self
        };
        let bound = operands.dispatch(expr)?;
        size::check(&bound)?;
        if !self.takes_raw {
            raw::refuse(&bound.ty, "in a cast, an operator or a function in SQL", pos)?;
        }
        raw::check_casts(&bound)?;
        Ok(bound)
    }

    /// Binds an expression whose position is `self.pos`.
    fn dispatch(&self, expr: &ast::Expr) -> Result<Typed> {
        let (scope, pos) = (self, self.pos);
        if let Some(subquery) = subquery::bind(scope, expr) {
            return subquery;
        }
        match expr {
            ast::Expr::Identifier(name)
                if name.value.eq_ignore_ascii_case("PI") && self.columns.named(&name.value).is_empty() =>
            {
                call::by_name(scope, "PI", Vec::new())
            }
            ast::Expr::Identifier(name) => scope.name(name),
            ast::Expr::CompoundIdentifier(parts) => scope.compound(parts),
            ast::Expr::CompoundFieldAccess { root, access_chain } => {
                column::access(scope, root, access_chain)
            }
            ast::Expr::Tuple(items) => {
                nested::row(items.iter().map(|e| scope.bind(e)).collect::<Result<_>>()?, pos)
            }
            ast::Expr::Nested(inner) => scope.bind(inner),
            ast::Expr::Value(value) => literal::value(&value.value, pos.or_span(value.span)),
            ast::Expr::TypedString(typed) => literal::typed_string(typed, pos),
            ast::Expr::Interval(syntax) => literal::interval_expression(scope, syntax),
            ast::Expr::UnaryOp { op, expr } => scope.unary(op, expr),
            ast::Expr::BinaryOp {
                op: op @ (BinaryOperator::And | BinaryOperator::Or),
                ..
            } => scope.logic(expr, op),
            ast::Expr::BinaryOp {
                left,
                op: BinaryOperator::Overlaps,
                right,
            } => operator::overlaps(scope, left, right),
            ast::Expr::BinaryOp {
                left,
                op: BinaryOperator::Custom(name),
                right,
            } if [BETWEEN_SYMMETRIC, NOT_BETWEEN_SYMMETRIC].contains(&name.as_str())
                && let ast::Expr::BinaryOp {
                    left: low,
                    right: high,
                    ..
                } = &**right =>
            {
                operator::between_symmetric(scope, left, name == NOT_BETWEEN_SYMMETRIC, low, high)
            }
            ast::Expr::BinaryOp { left, op, right } => scope.binary(left, op, right),
            ast::Expr::IsDistinctFrom(a, b) => typing::compare(
                scope.bind(a)?,
                Operator::IsDistinctFrom,
                scope.bind(b)?,
                pos,
                self.rules(),
            ),
            ast::Expr::IsNotDistinctFrom(a, b) => typing::compare(
                scope.bind(a)?,
                Operator::IsNotDistinctFrom,
                scope.bind(b)?,
                pos,
                self.rules(),
            ),
            ast::Expr::In {
                expr,
                target: ast::InTarget::List(list),
                negated,
                global: false,
            } => {
                let list = list.iter().map(|e| scope.bind(e)).collect::<Result<Vec<_>>>()?;
                operator::in_list(scope.bind(expr)?, list, *negated, pos, self.rules())
            }
            ast::Expr::Between {
                expr,
                negated,
                low,
                high,
            } => operator::between(
                scope.bind(expr)?,
                *negated,
                scope.bind(low)?,
                scope.bind(high)?,
                pos,
                self.rules(),
            ),
            ast::Expr::Case {
                operand,
                conditions,
                else_result,
                ..
            } => scope.case(operand.as_deref(), conditions, else_result.as_deref()),
            ast::Expr::Like {
                negated,
                any: false,
                expr,
                pattern,
                escape_char,
            } => scope.like(expr, pattern, escape_char.as_deref(), *negated),
            ast::Expr::Cast {
                kind,
                expr,
                data_type,
                format: None,
            } => scope.cast(kind, expr, data_type),
            _ => scope.function_syntax(expr),
        }
    }

    /// Special syntax that is bound as a function call.
    fn function_syntax(&self, expr: &ast::Expr) -> Result<Typed> {
        let pos = self.pos;
        let truth = |e: &ast::Expr, f: fn(Box<Expr>) -> Expr| {
            let value = typing::boolean(self.bind(e)?, "IS TRUE, IS FALSE and IS UNKNOWN")?;
            Ok(Typed::new(f(Box::new(value.expr)), DataType::Boolean, pos))
        };
        match expr {
            ast::Expr::IsNull(e) => self.is_null(e, Expr::IsNull),
            ast::Expr::IsNotNull(e) => self.is_null(e, Expr::IsNotNull),
            ast::Expr::IsTrue(e) => truth(e, Expr::IsTrue),
            ast::Expr::IsNotTrue(e) => truth(e, Expr::IsNotTrue),
            ast::Expr::IsFalse(e) => truth(e, Expr::IsFalse),
            ast::Expr::IsNotFalse(e) => truth(e, Expr::IsNotFalse),
            ast::Expr::IsUnknown(e) => truth(e, Expr::IsUnknown),
            ast::Expr::IsNotUnknown(e) => truth(e, Expr::IsNotUnknown),
            ast::Expr::Function(function) => call::function(self, function),
            ast::Expr::Extract { field, expr, .. } => self.extract(&field.to_string(), expr),
            ast::Expr::Ceil { expr, field } => self.floor_ceil(Rounding::Ceil, expr, field),
            ast::Expr::Floor { expr, field } => self.floor_ceil(Rounding::Floor, expr, field),
            ast::Expr::SimilarTo {
                negated,
                expr,
                pattern,
                escape_char,
            } => Ok(self
                .similar(expr, pattern, escape_char.as_deref())?
                .negated(*negated)),
            ast::Expr::Overlay {
                expr,
                overlay_what,
                overlay_from,
                overlay_for,
            } => {
                let args = [expr, overlay_what, overlay_from].into_iter().chain(overlay_for);
                call::by_name(
                    self,
                    "OVERLAY",
                    args.map(|e| self.bind(e)).collect::<Result<_>>()?,
                )
            }
            ast::Expr::Substring {
                expr,
                substring_from,
                substring_for,
                ..
            } => {
                let mut args = vec![self.bind(expr)?];
                for part in [substring_from, substring_for].into_iter().flatten() {
                    args.push(self.bind(part)?);
                }
                call::by_name(self, "SUBSTRING", args)
            }
            ast::Expr::Trim {
                trim_where,
                trim_what,
                expr,
                trim_characters: None,
            } => {
                let name = match trim_where {
                    Some(TrimWhereField::Leading) => "LTRIM",
                    Some(TrimWhereField::Trailing) => "RTRIM",
                    _ => "TRIM",
                };
                let mut args = vec![self.bind(expr)?];
                if let Some(what) = trim_what {
                    args.push(self.bind(what)?);
                }
                call::by_name(self, name, args)
            }
            other => Err(unsupported(other, pos)),
        }
    }

    fn is_null(&self, expr: &ast::Expr, f: fn(Box<Expr>) -> Expr) -> Result<Typed> {
        let value = interval::valued(self.bind(expr)?);
        Ok(Typed::new(f(Box::new(value.expr)), DataType::Boolean, self.pos))
    }

    fn unary(&self, op: &UnaryOperator, expr: &ast::Expr) -> Result<Typed> {
        let pos = self.pos;
        let value = self.bind(expr)?;
        match op {
            UnaryOperator::Not => {
                let value = typing::boolean(value, "NOT")?;
                Ok(Typed::new(
                    Expr::Not(Box::new(value.expr)),
                    DataType::Boolean,
                    pos,
                ))
            }
            UnaryOperator::Plus if types::is_numeric(&value.ty) || types::is_interval(&value.ty) => Ok(value),
            UnaryOperator::Minus => {
                if let Some(negative) = value.as_literal().and_then(literal::negate) {
                    return Ok(Typed::literal(negative, pos));
                }
                if types::is_interval(&value.ty) {
                    return Ok(interval::negated(value));
                }
                if !types::is_numeric(&value.ty) {
                    return Err(PlanError::new(
                        pos,
                        format!("the operator - cannot be applied to {}", types::name(&value.ty)),
                    ));
                }
                if matches!(value.ty, DataType::Decimal128(..)) {
                    let function = BoundFunction::new("-", value.ty.clone(), math::negate_decimal);
                    return Ok(Typed::new(function.call(vec![value.expr]), value.ty, pos));
                }
                // As 0 - x, which wraps for the least integer as in Java.
                let mut zero = ScalarValue::new_zero(&value.ty).map_err(crate::error::at(pos))?;
                // Only -0.0 - x has the other sign for both zeros.
                if types::is_float(&value.ty) {
                    zero = zero.arithmetic_negate().map_err(crate::error::at(pos))?;
                }
                let zero = Typed::literal(zero, pos);
                let ty = value.ty.clone();
                let negative = typing::arithmetic(zero, ArithmeticOp::Subtract, value, pos, self.rules())?;
                typing::coerce(negative, &ty)
            }
            other => Err(PlanError::unsupported(pos, &format!("the operator {other}"), "")),
        }
    }

    /// A chain of ANDs or of ORs, however long it is.
    fn logic(&self, expr: &ast::Expr, chained: &BinaryOperator) -> Result<Typed> {
        let mut operands = Vec::new();
        let mut next = expr;
        while let ast::Expr::BinaryOp { left, op, right } = next
            && op == chained
        {
            operands.push(right.as_ref());
            next = left;
        }
        operands.push(next);
        let conditions = operands.into_iter().rev().map(|e| self.bind(e));
        let conditions = conditions.collect::<Result<Vec<_>>>()?;
        operator::logic(conditions, *chained == BinaryOperator::And, self.pos)
    }

    fn binary(&self, left: &ast::Expr, op: &BinaryOperator, right: &ast::Expr) -> Result<Typed> {
        let pos = self.pos;
        let (a, mut b) = (self.bind(left)?, self.bind(right)?);
        if matches!(op, BinaryOperator::Divide | BinaryOperator::Modulo) {
            b = empty_aggregate::divisor(self, b)?;
        }
        match op {
            BinaryOperator::Eq => typing::compare(a, Operator::Eq, b, pos, self.rules()),
            BinaryOperator::NotEq => typing::compare(a, Operator::NotEq, b, pos, self.rules()),
            BinaryOperator::Lt => typing::compare(a, Operator::Lt, b, pos, self.rules()),
            BinaryOperator::LtEq => typing::compare(a, Operator::LtEq, b, pos, self.rules()),
            BinaryOperator::Gt => typing::compare(a, Operator::Gt, b, pos, self.rules()),
            BinaryOperator::GtEq => typing::compare(a, Operator::GtEq, b, pos, self.rules()),
            BinaryOperator::Plus => typing::arithmetic(a, ArithmeticOp::Add, b, pos, self.rules()),
            BinaryOperator::Minus => typing::arithmetic(a, ArithmeticOp::Subtract, b, pos, self.rules()),
            BinaryOperator::Multiply => typing::arithmetic(a, ArithmeticOp::Multiply, b, pos, self.rules()),
            BinaryOperator::Divide => typing::arithmetic(a, ArithmeticOp::Divide, b, pos, self.rules()),
            BinaryOperator::Modulo => typing::arithmetic(a, ArithmeticOp::Modulo, b, pos, self.rules()),
            BinaryOperator::StringConcat => operator::concat(a, b, pos),
            other => Err(PlanError::unsupported(pos, &format!("the operator {other}"), "")),
        }
    }

    fn case(
        &self,
        operand: Option<&ast::Expr>,
        conditions: &[CaseWhen],
        otherwise: Option<&ast::Expr>,
    ) -> Result<Typed> {
        // The values of each WHEN. For `WHEN 1, 2`, see `parse::short_forms`.
        let tested = conditions
            .iter()
            .map(|branch| match (operand, &branch.condition) {
                (Some(_), ast::Expr::Array(values)) => values.elem.as_slice(),
                (_, value) => std::slice::from_ref(value),
            });
        let tested: Vec<&[ast::Expr]> = tested.collect();
        let branches = tested.iter().zip(conditions);
        let branches = branches.flat_map(|(values, branch)| values.iter().chain([&branch.result]));
        let args = operand.into_iter().chain(branches).chain(otherwise);
        let args = args.map(|e| self.bind(e)).collect::<Result<Vec<Typed>>>()?;
        let (pos, rules) = (self.pos, self.rules());
        arguments::once(args, pos, rules, |args| {
            let mut args = args.into_iter();
            let operand = operand.and_then(|_| args.next());
            let mut whens = Vec::with_capacity(tested.len());
            let mut results = Vec::with_capacity(tested.len());
            for values in &tested {
                let values = args.by_ref().take(values.len());
                if let Some(operand) = &operand {
                    let equal = |value: Typed| {
                        let pos = value.pos;
                        typing::compare(operand.clone(), Operator::Eq, value, pos, rules)
                    };
                    whens.push(operator::logic(
                        values.map(equal).collect::<Result<_>>()?,
                        false,
                        pos,
                    )?);
                } else {
                    whens.extend(values);
                }
                results.extend(args.next());
            }
            typing::case(whens, results, args.next(), pos, rules)
        })
    }

    /// The character of an ESCAPE clause.
    fn escape(&self, escape: Option<&ast::Expr>) -> Result<Option<char>> {
        match escape {
            None => Ok(None),
            Some(ast::Expr::Value(ast::ValueWithSpan {
                value: Value::SingleQuotedString(text),
                ..
            })) if text.chars().count() <= 1 => Ok(text.chars().next()),
            Some(other) => Err(PlanError::new(
                self.pos,
                format!("invalid ESCAPE {other}; expected one character"),
            )),
        }
    }

    fn similar(&self, value: &ast::Expr, pattern: &ast::Expr, escape: Option<&ast::Expr>) -> Result<Typed> {
        let pattern = self.bind(pattern)?;
        let Some(text) = pattern.as_text() else {
            return Err(PlanError::unsupported(
                pattern.pos,
                "SIMILAR TO with a non-constant pattern",
                "use REGEXP(text, pattern)",
            ));
        };
        let regex = like::similar_regex(text, self.escape(escape)?).map_err(|error| error.at(pattern.pos))?;
        call::by_name(
            self,
            "REGEXP",
            vec![self.bind(value)?, Typed::literal(regex.into(), pattern.pos)],
        )
    }

    fn like(
        &self,
        value: &ast::Expr,
        pattern: &ast::Expr,
        escape: Option<&ast::Expr>,
        negated: bool,
    ) -> Result<Typed> {
        let pos = self.pos;
        let (value, pattern) = (self.bind(value)?, self.bind(pattern)?);
        for side in [&value, &pattern] {
            if !matches!(side.ty, DataType::Utf8 | DataType::Null) {
                return Err(PlanError::new(
                    side.pos,
                    format!(
                        "invalid operand type {} for LIKE; expected STRING",
                        types::name(&side.ty)
                    ),
                ));
            }
        }
        let escape = self.escape(escape)?;
        if let Some(text) = pattern.as_text() {
            like::like_regex(text, escape).map_err(|error| error.at(pattern.pos))?;
        }
        let args = vec![
            typing::coerce_atomic(value, &DataType::Utf8)?.expr,
            typing::coerce_atomic(pattern, &DataType::Utf8)?.expr,
        ];
        let like = like::function(escape).call(args);
        let expr = if negated { Expr::Not(Box::new(like)) } else { like };
        Ok(Typed::new(expr, DataType::Boolean, pos))
    }

    fn cast(&self, kind: &CastKind, expr: &ast::Expr, ty: &ast::DataType) -> Result<Typed> {
        let pos = self.pos;
        let is_try = match kind {
            CastKind::Cast => false,
            CastKind::TryCast => true,
            CastKind::SafeCast => {
                return Err(PlanError::new(pos, "SAFE_CAST is not Flink SQL; use TRY_CAST"));
            }
            CastKind::DoubleColon => {
                return Err(PlanError::new(
                    pos,
                    "the operator :: is not Flink SQL; use CAST(x AS type)",
                ));
            }
        };
        let value = interval::valued(self.bind(expr)?);
        let target = sql_type::from_script(ty, pos)?;
        if !types::castable(&value.ty, &target.data) {
            let advice = match (&value.ty, &target.data) {
                (from, DataType::Timestamp(..)) if types::is_numeric(from) => ": use TO_TIMESTAMP_LTZ",
                (DataType::Timestamp(..), to) if types::is_numeric(to) => ": use TIMESTAMPDIFF or EXTRACT",
                _ => "",
            };
            return Err(PlanError::new(
                pos,
                format!(
                    "{} cannot be cast to {}{advice}",
                    types::name(&value.ty),
                    types::name(&target.data)
                ),
            ));
        }
        if value.ty == DataType::Null {
            return typing::coerce(value, &target.data);
        }
        // Release 0.1.0 ignored these casts of a column. As a key, one would add a column to the stored rows.
        let was_ignored = matches!(value.ty, DataType::Time32(_) | DataType::Binary) || value.ty.is_nested();
        if !self.rules().result_types
            && was_ignored
            && value.ty == target.data
            && matches!(value.expr, Expr::Column(_))
        {
            return Ok(Typed { pos, ..value });
        }
        if value.ty == target.data && target.length.is_none() {
            let input = self.pending.map(|pending| pending.plan);
            let may_be_declared = value.ty.is_nested() || types::holds_timestamps(&value.ty);
            let is_widened = may_be_declared && precision::is_declared(&value.expr, input);
            return Ok(match is_widened {
                true => Typed::new(cast::widened(value.expr, &value.ty), value.ty, pos),
                false => Typed { pos, ..value },
            });
        }
        let mut cast = typing::cast_to(value, &target, is_try);
        if let Some(digits) = literal_digits(expr) {
            cast.expr = cast::with_source_digits(cast.expr, &digits);
        }
        Ok(Typed { pos, ..cast })
    }

    /// `EXTRACT(part FROM time)`
    pub(crate) fn extract(&self, part: &str, expr: &ast::Expr) -> Result<Typed> {
        let value = self.bind(expr)?;
        let part = TimeField::parse(part)
            .ok_or_else(|| PlanError::unsupported(self.pos, &format!("EXTRACT({part} FROM ...)"), ""))?;
        bind_extract(part, value, self.pos, self.rules())
    }

    fn floor_ceil(&self, rounding: Rounding, expr: &ast::Expr, field: &CeilFloorKind) -> Result<Typed> {
        let name = rounding.name();
        let value = self.bind(expr)?;
        match field {
            CeilFloorKind::DateTimeField(ast::DateTimeField::NoDateTime) => {
                math::bind_floor_ceil(rounding, value, self.pos)
            }
            CeilFloorKind::DateTimeField(field) => {
                let part = TimeField::parse(&field.to_string()).filter(|part| part.can_round());
                let part = part.ok_or_else(|| {
                    PlanError::unsupported(self.pos, &format!("{name}(... TO {field})"), "")
                })?;
                bind_round_to(rounding, part, value, self.pos)
            }
            CeilFloorKind::Scale(_) => Err(PlanError::new(
                self.pos,
                format!("{name} takes one argument; use ROUND(x, digits)"),
            )),
        }
    }
}

/// The precision of a time literal or an array of them, which only its text shows.
fn literal_digits(expr: &ast::Expr) -> Option<Length> {
    match expr {
        ast::Expr::Nested(inner) => literal_digits(inner),
        ast::Expr::Tuple(fields) => members::declare(None, fields.iter().map(literal_digits)),
        ast::Expr::Function(ast::Function {
            name,
            args: ast::FunctionArguments::List(list),
            ..
        }) => {
            let of_argument = |index: usize| match &list.args[index] {
                ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(value)) => literal_digits(value),
                _ => None,
            };
            match name.to_string().to_uppercase().as_str() {
                "OBJECT_OF" => members::declare(None, (2..list.args.len()).step_by(2).map(of_argument)),
                other => precision::constructed(other, list.args.len(), &of_argument),
            }
        }
        ast::Expr::TypedString(typed) => match &typed.value.value {
            Value::SingleQuotedString(text) => Some(Length::Digits(text.rsplit_once('.')?.1.len() as u64)),
            _ => None,
        },
        _ => None,
    }
}

/// The error for an expression that is not supported.
fn unsupported(expr: &ast::Expr, pos: Pos) -> PlanError {
    let (name, advice) = match expr {
        ast::Expr::ILike { .. } => ("ILIKE", "use LOWER(text) LIKE pattern"),
        ast::Expr::RLike { .. } => ("RLIKE", "use REGEXP(text, pattern)"),

        ast::Expr::AtTimeZone { .. } => ("AT TIME ZONE", ""),
        ast::Expr::AnyOp { .. } | ast::Expr::AllOp { .. } => {
            ("ANY or ALL without a subquery", "write IN (...)")
        }
        other => return PlanError::unsupported(pos, &format!("the expression {other}"), ""),
    };
    PlanError::unsupported(pos, name, advice)
}
