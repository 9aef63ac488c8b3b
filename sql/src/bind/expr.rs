//! Binds expressions: resolves columns, and hands operators, constants and calls to their files.

use super::query::UNNAMED;
use super::subquery::{self, SelectContext};
use super::{Typed, call, from, literal, nested, operator, period, size, special};
use crate::columns::ColumnResolver;
use crate::error::{PlanError, Pos, Result, did_you_mean, hint};
use crate::functions::decimal::Op;
use crate::functions::{Native, cast, math, pattern, time};
use crate::level;
use crate::plan::precision;
use crate::types;
use arrow::datatypes::DataType;
use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_common::{Column, ScalarValue};
use datafusion_expr::{Expr, Operator};
use sqlparser::ast::{
    self, BinaryOperator, CaseWhen, CastKind, CeilFloorKind, Ident, TrimWhereField, UnaryOperator, Value,
};

/// Where an expression stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    /// SELECT list.
    Select,
    /// HAVING.
    Having,
    /// WHERE.
    Where,
    /// ON, and whatever else stands in FROM.
    On,
    /// QUALIFY.
    Qualify,
    /// ORDER BY of a query.
    OrderBy,
    /// GROUP BY.
    GroupBy,
    /// Inside of an aggregate.
    Aggregate,
    /// A computed column or a watermark.
    Table,
    /// A row of VALUES.
    Values,
}

impl Place {
    /// How errors name it.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Place::Select => "SELECT",
            Place::Having => "HAVING",
            Place::Where => "WHERE",
            Place::On => "ON",
            Place::Qualify => "QUALIFY",
            Place::OrderBy => "ORDER BY",
            Place::GroupBy => "GROUP BY",
            Place::Aggregate => "an aggregate function",
            Place::Values => "VALUES",
            Place::Table => "a table's definition",
        }
    }

    /// Whether aggregates may stand there.
    pub(crate) fn aggregates(self) -> bool {
        matches!(
            self,
            Place::Select | Place::Having | Place::Qualify | Place::OrderBy
        )
    }
}

/// Binds expressions over one set of columns.
#[derive(Clone, Copy)]
pub(crate) struct Scope<'a> {
    /// The columns.
    pub columns: &'a ColumnResolver<'a>,
    /// What the expressions are part of.
    pub place: Place,
    /// Place of nodes for which the parser kept none.
    pub pos: Pos,
    /// The SELECT that they belong to, if any.
    pub pending: Option<&'a SelectContext<'a>>,
}

impl Scope<'_> {
    /// The same columns elsewhere.
    pub(crate) fn at(self, place: Place) -> Self {
        Scope { place, ..self }
    }

    /// Binds an expression.
    pub(crate) fn bind(&self, expr: &ast::Expr) -> Result<Typed> {
        let pos = self.pos.at(expr);
        size::check_chain(expr, pos)?;
        let bound = Scope { pos, ..*self }.any(expr)?;
        size::check(&bound, 1)?;
        Ok(bound)
    }

    /// Binds an expression that stands at `pos`.
    fn any(&self, expr: &ast::Expr) -> Result<Typed> {
        let (scope, pos) = (self, self.pos);
        if let Some(subquery) = subquery::bind(scope, expr) {
            return subquery;
        }
        match expr {
            ast::Expr::Identifier(name)
                if name.value.eq_ignore_ascii_case("PI") && self.columns.named(&name.value).is_empty() =>
            {
                call::plain(scope, "PI", Vec::new())
            }
            ast::Expr::Identifier(name) => scope.name(name),
            ast::Expr::CompoundIdentifier(parts) => scope.compound(parts),
            ast::Expr::CompoundFieldAccess { root, access_chain } => {
                nested::access(scope, root, access_chain)
            }
            ast::Expr::Tuple(items) => {
                nested::row(items.iter().map(|e| scope.bind(e)).collect::<Result<_>>()?, pos)
            }
            ast::Expr::Nested(inner) => scope.bind(inner),
            ast::Expr::Value(value) => literal::value(&value.value, pos.or_span(value.span)),
            ast::Expr::TypedString(typed) => literal::typed_string(typed, pos),
            ast::Expr::Interval(interval) => literal::interval(interval, pos),
            ast::Expr::UnaryOp { op, expr } => scope.unary(op, expr),
            ast::Expr::BinaryOp {
                op: op @ (BinaryOperator::And | BinaryOperator::Or),
                ..
            } => scope.logic(expr, op),
            ast::Expr::BinaryOp {
                left,
                op: BinaryOperator::Overlaps,
                right,
            } => period::overlaps(scope, left, right),
            ast::Expr::BinaryOp { left, op, right } => scope.binary(left, op, right),
            ast::Expr::IsDistinctFrom(a, b) => {
                operator::compare(scope.bind(a)?, Operator::IsDistinctFrom, scope.bind(b)?, pos)
            }
            ast::Expr::IsNotDistinctFrom(a, b) => {
                operator::compare(scope.bind(a)?, Operator::IsNotDistinctFrom, scope.bind(b)?, pos)
            }
            ast::Expr::InList { expr, list, negated } => {
                let list = list.iter().map(|e| scope.bind(e)).collect::<Result<Vec<_>>>()?;
                operator::in_list(scope.bind(expr)?, list, *negated, pos)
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
            } => scope.like(expr, pattern, escape_char.as_ref().map(|v| &v.value), *negated),
            ast::Expr::Cast {
                kind,
                expr,
                data_type,
                array: false,
                format: None,
            } => scope.cast(kind, expr, data_type),
            _ => scope.special(expr),
        }
    }

    /// Syntax that stands for a function.
    fn special(&self, expr: &ast::Expr) -> Result<Typed> {
        let pos = self.pos;
        let truth = |e: &ast::Expr, f: fn(Box<Expr>) -> Expr| {
            let value = operator::boolean(self.bind(e)?, "IS TRUE, IS FALSE and IS UNKNOWN")?;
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
            ast::Expr::Ceil { expr, field } => self.floor_ceil("CEIL", expr, field),
            ast::Expr::Floor { expr, field } => self.floor_ceil("FLOOR", expr, field),
            ast::Expr::SimilarTo {
                negated,
                expr,
                pattern,
                escape_char,
            } => Ok(self
                .similar(expr, pattern, escape_char.as_ref().map(|v| &v.value))?
                .negated(*negated)),
            ast::Expr::Overlay {
                expr,
                overlay_what,
                overlay_from,
                overlay_for,
            } => {
                let args = [expr, overlay_what, overlay_from].into_iter().chain(overlay_for);
                call::plain(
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
                call::plain(self, "SUBSTRING", args)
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
                call::plain(self, name, args)
            }
            other => Err(refused(other, pos)),
        }
    }

    fn is_null(&self, expr: &ast::Expr, f: fn(Box<Expr>) -> Expr) -> Result<Typed> {
        let value = self.bind(expr)?;
        Ok(Typed::new(f(Box::new(value.expr)), DataType::Boolean, self.pos))
    }

    /// A name by itself. ORDER BY looks among the selected columns first, QUALIFY last.
    fn name(&self, name: &Ident) -> Result<Typed> {
        let is_known = !self.columns.named(&name.value).is_empty();
        let is_selected = self.place == Place::OrderBy || (self.place == Place::Qualify && !is_known);
        if let Some(pending) = self.pending.filter(|_| is_selected)
            && let Some((_, value)) = pending
                .selected
                .borrow()
                .iter()
                .find(|(alias, _)| *alias == name.value)
        {
            return Ok(Typed {
                pos: self.pos,
                ..value.clone()
            });
        }
        match self.column(None, name) {
            Err(error) if !is_known => self.outer(std::slice::from_ref(name)).unwrap_or(Err(error)),
            own => own,
        }
    }

    /// `[[[catalog.]database.]table.]column[.field …]`, of this query or of one around it.
    pub(super) fn compound(&self, parts: &[Ident]) -> Result<Typed> {
        self.own(parts)
            .or_else(|error| self.outer(parts).unwrap_or(Err(error)))
    }

    /// What a name is in the queries around a subquery, if they have it.
    fn outer(&self, parts: &[Ident]) -> Option<Result<Typed>> {
        let (plan, value) = self.pending?.binder.outer.iter().rev().find_map(|plan| {
            let columns = &ColumnResolver::new(plan.schema());
            Some((plan, Scope { columns, ..*self }.own(parts).ok()?))
        })?;
        let expr = value.expr.transform_up(|part| match part {
            Expr::Column(column) => {
                let field = plan.schema().field(plan.schema().index_of_column(&column)?);
                Ok(Transformed::yes(Expr::OuterReferenceColumn(
                    field.clone(),
                    column,
                )))
            }
            other => Ok(Transformed::no(other)),
        });
        Some(
            expr.map(|expr| Typed::new(expr.data, value.ty, value.pos))
                .map_err(crate::error::at(self.pos)),
        )
    }

    /// A table with that column goes before a column with that field.
    fn own(&self, parts: &[Ident]) -> Result<Typed> {
        let is_qualified = |pair: &[Ident]| {
            let mut named = self.columns.named(&pair[1].value).iter();
            named.any(|i| {
                self.columns
                    .schema()
                    .qualified_field(*i)
                    .0
                    .is_some_and(|r| r.table() == pair[0].value)
            })
        };
        let is_column = parts
            .first()
            .is_some_and(|first| !self.columns.named(&first.value).is_empty());
        let table = parts
            .windows(2)
            .take(if is_column { 1 } else { 3 })
            .position(is_qualified);
        let (column, fields) = match &parts[table.unwrap_or(0)..] {
            [first, name, fields @ ..] if table.is_some() || !is_column => {
                (self.column(Some(first), name)?, fields)
            }
            [name, fields @ ..] => (self.column(None, name)?, fields),
            [] => return Err(PlanError::syntax(self.pos, "syntax error: expected a name")),
        };
        fields.iter().try_fold(column, nested::field)
    }

    /// The fields that `name.*` stands for, unless the name is a table's.
    pub(super) fn row_fields(&self, name: &ast::ObjectName) -> Result<Option<Vec<(String, Typed)>>> {
        let parts: Vec<Ident> = name
            .0
            .iter()
            .filter_map(|part| part.as_ident().cloned())
            .collect();
        let is_table = |name: &Ident| {
            self.columns
                .schema()
                .iter()
                .any(|(r, _)| r.is_some_and(|r| r.table() == name.value))
        };
        match (parts.as_slice(), self.own(&parts)) {
            ([only], _) if is_table(only) => Ok(None),
            ([.., last], Err(_)) if parts.len() == 1 || is_table(last) => Ok(None),
            (_, row) => nested::all_fields(&row?).map(Some),
        }
    }

    /// Resolves a column, by Flink's rules: names are case-sensitive.
    fn column(&self, table: Option<&Ident>, name: &Ident) -> Result<Typed> {
        let pos = self.pos.ident(name);
        let mut found = None;
        for index in self.columns.named(&name.value) {
            let (relation, field) = self.columns.schema().qualified_field(*index);
            if table.map_or(!from::is_merged(relation), |t| {
                relation.is_some_and(|r| r.table() == t.value)
            }) {
                if found.is_some() {
                    return Err(PlanError::new(
                        pos,
                        format!(
                            "the column '{}' is ambiguous: write it with its table",
                            name.value
                        ),
                    ));
                }
                found = Some((relation, field));
            }
        }
        let Some((relation, field)) = found else {
            return Err(self.unknown_column(table, name, pos));
        };
        let column = Column::new(relation.cloned(), field.name()).with_spans(pos.spans());
        Ok(Typed::new(Expr::Column(column), field.data_type().clone(), pos))
    }

    fn unknown_column(&self, table: Option<&Ident>, name: &Ident, pos: Pos) -> PlanError {
        let schema = self.columns.schema();
        if let Some(table) = table
            && !schema
                .iter()
                .any(|(relation, _)| relation.is_some_and(|r| r.table() == table.value))
        {
            let mut tables: Vec<&str> = schema
                .iter()
                .filter_map(|(r, _)| r.map(|r| r.table()))
                .filter(|table| !table.starts_with(UNNAMED))
                .collect();
            tables.dedup();
            let rows = schema
                .fields()
                .iter()
                .filter(|f| matches!(f.data_type(), DataType::Struct(_)));
            let row = did_you_mean(&table.value, rows.map(|f| f.name().as_str()));
            if !row.is_empty() {
                return PlanError::new(
                    self.pos.ident(table),
                    format!("unknown column '{}'{row}", table.value),
                );
            }
            let here = match tables.as_slice() {
                [only] => format!("; the table here is called '{only}'"),
                all => did_you_mean(&table.value, all.iter().copied()),
            };
            return PlanError::new(
                self.pos.ident(table),
                format!("unknown table '{}' in '{table}.{name}'{here}", table.value),
            );
        }
        let names = schema.fields().iter().map(|f| f.name().as_str());
        let columns = hint(&name.value, "columns", names);
        PlanError::new(pos, format!("unknown column '{}'{columns}", name.value))
    }

    fn unary(&self, op: &UnaryOperator, expr: &ast::Expr) -> Result<Typed> {
        let pos = self.pos;
        let value = self.bind(expr)?;
        match op {
            UnaryOperator::Not => {
                let value = operator::boolean(value, "NOT")?;
                Ok(Typed::new(
                    Expr::Not(Box::new(value.expr)),
                    DataType::Boolean,
                    pos,
                ))
            }
            UnaryOperator::Plus if types::is_numeric(&value.ty) => Ok(value),
            UnaryOperator::Minus => {
                if let Some(negative) = value.as_literal().and_then(literal::negate) {
                    return Ok(Typed::literal(negative, pos));
                }
                if !types::is_numeric(&value.ty) {
                    return Err(PlanError::new(
                        pos,
                        format!("the operator - does not exist for {}", types::name(&value.ty)),
                    ));
                }
                if matches!(value.ty, DataType::Decimal128(..)) {
                    let function = Native::new("-", value.ty.clone(), math::negate_decimal);
                    return Ok(Typed::new(function.call(vec![value.expr]), value.ty, pos));
                }
                // As 0 - x, which wraps for the least integer as in Java.
                let mut zero = ScalarValue::new_zero(&value.ty).map_err(crate::error::at(pos))?;
                // Only -0.0 - x has the other sign for both zeros.
                if types::is_float(&value.ty) && level::has_exact_expressions() {
                    zero = zero.arithmetic_negate().map_err(crate::error::at(pos))?;
                }
                let zero = Typed::literal(zero, pos);
                let ty = value.ty.clone();
                let negative = operator::arithmetic(zero, Op::Subtract, value, pos)?;
                operator::coerce(negative, &ty)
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
        let (a, b) = (self.bind(left)?, self.bind(right)?);
        match op {
            BinaryOperator::Eq => operator::compare(a, Operator::Eq, b, pos),
            BinaryOperator::NotEq => operator::compare(a, Operator::NotEq, b, pos),
            BinaryOperator::Lt => operator::compare(a, Operator::Lt, b, pos),
            BinaryOperator::LtEq => operator::compare(a, Operator::LtEq, b, pos),
            BinaryOperator::Gt => operator::compare(a, Operator::Gt, b, pos),
            BinaryOperator::GtEq => operator::compare(a, Operator::GtEq, b, pos),
            BinaryOperator::Plus => operator::arithmetic(a, Op::Add, b, pos),
            BinaryOperator::Minus => operator::arithmetic(a, Op::Subtract, b, pos),
            BinaryOperator::Multiply => operator::arithmetic(a, Op::Multiply, b, pos),
            BinaryOperator::Divide => operator::arithmetic(a, Op::Divide, b, pos),
            BinaryOperator::Modulo => operator::arithmetic(a, Op::Modulo, b, pos),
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
        let operand = operand.map(|e| self.bind(e)).transpose()?;
        if let Some(operand) = &operand {
            size::check(operand, conditions.len())?;
        }
        let mut whens = Vec::with_capacity(conditions.len());
        let mut results = Vec::with_capacity(conditions.len());
        for branch in conditions {
            let when = self.bind(&branch.condition)?;
            let pos = when.pos;
            whens.push(match &operand {
                Some(operand) => operator::compare(operand.clone(), Operator::Eq, when, pos)?,
                None => when,
            });
            results.push(self.bind(&branch.result)?);
        }
        let otherwise = otherwise.map(|e| self.bind(e)).transpose()?;
        operator::case(whens, results, otherwise, self.pos)
    }

    /// The character behind ESCAPE; empty without one.
    fn escape(&self, escape: Option<&Value>) -> Result<String> {
        match escape {
            None => Ok(String::new()),
            Some(Value::SingleQuotedString(text)) if text.chars().count() == 1 => Ok(text.clone()),
            Some(other) => Err(PlanError::new(
                self.pos,
                format!("ESCAPE takes one character, not {other}"),
            )),
        }
    }

    fn similar(&self, value: &ast::Expr, pattern: &ast::Expr, escape: Option<&Value>) -> Result<Typed> {
        let pattern = self.bind(pattern)?;
        let Some(text) = pattern.as_text() else {
            return Err(PlanError::unsupported(
                pattern.pos,
                "SIMILAR TO a pattern that is no constant",
                "use REGEXP(text, pattern)",
            ));
        };
        let regex = pattern::similar_regex(text, self.escape(escape)?.chars().next())
            .map_err(|e| PlanError::new(pattern.pos, e))?;
        call::plain(
            self,
            "REGEXP",
            vec![self.bind(value)?, Typed::literal(regex.into(), pattern.pos)],
        )
    }

    fn like(
        &self,
        value: &ast::Expr,
        pattern: &ast::Expr,
        escape: Option<&Value>,
        negated: bool,
    ) -> Result<Typed> {
        let pos = self.pos;
        let (value, pattern) = (self.bind(value)?, self.bind(pattern)?);
        for side in [&value, &pattern] {
            if !matches!(side.ty, DataType::Utf8 | DataType::Null) {
                return Err(PlanError::new(
                    side.pos,
                    format!("LIKE takes STRING, not {}", types::name(&side.ty)),
                ));
            }
        }
        let escape = self.escape(escape)?;
        if let Some(text) = pattern.as_text() {
            pattern::like_regex(text, escape.chars().next()).map_err(|e| PlanError::new(pattern.pos, e))?;
        }
        let args = vec![
            operator::coerce(value, &DataType::Utf8)?.expr,
            operator::coerce(pattern, &DataType::Utf8)?.expr,
        ];
        let like = Native::new("LIKE", DataType::Boolean, pattern::like)
            .text(&escape)
            .fallible(!escape.is_empty())
            .call(args);
        let expr = if negated { Expr::Not(Box::new(like)) } else { like };
        Ok(Typed::new(expr, DataType::Boolean, pos))
    }

    fn cast(&self, kind: &CastKind, expr: &ast::Expr, ty: &ast::DataType) -> Result<Typed> {
        let pos = self.pos;
        let is_try = match kind {
            CastKind::Cast => false,
            CastKind::TryCast => true,
            CastKind::SafeCast => {
                return Err(PlanError::new(
                    pos,
                    "SAFE_CAST is written TRY_CAST in Flink's SQL",
                ));
            }
            CastKind::DoubleColon => return Err(PlanError::new(pos, "a cast is written CAST(x AS type)")),
        };
        let value = self.bind(expr)?;
        let target = types::from_ast(ty, pos)?;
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
            return operator::coerce(value, &target.data);
        }
        if value.ty == target.data && target.length.is_none() {
            let input = self.pending.map(|pending| pending.plan);
            let is_widened =
                matches!(value.ty, DataType::Timestamp(..)) && precision::is_declared(&value.expr, input);
            return Ok(match is_widened {
                true => Typed::new(cast::widened(value.expr, &value.ty), value.ty, pos),
                false => Typed { pos, ..value },
            });
        }
        let digits = spelled_digits(expr).filter(|_| level::has_exact_expressions());
        let mut cast = operator::cast_to(value, &target, is_try);
        if let Some(digits) = digits {
            cast.expr = cast::with_source_digits(cast.expr, digits);
        }
        Ok(Typed { pos, ..cast })
    }

    /// `EXTRACT(part FROM time)`
    pub(crate) fn extract(&self, part: &str, expr: &ast::Expr) -> Result<Typed> {
        let value = self.bind(expr)?;
        let part = time::Part::parse(part)
            .ok_or_else(|| PlanError::unsupported(self.pos, &format!("EXTRACT({part} FROM ...)"), ""))?;
        special::extract(part, value, self.pos)
    }

    fn floor_ceil(&self, name: &'static str, expr: &ast::Expr, field: &CeilFloorKind) -> Result<Typed> {
        let value = self.bind(expr)?;
        match field {
            CeilFloorKind::DateTimeField(ast::DateTimeField::NoDateTime) => {
                special::floor_ceil(name, value, self.pos)
            }
            CeilFloorKind::DateTimeField(field) => {
                let part = time::Part::parse(&field.to_string()).filter(|part| part.can_round());
                let part = part.ok_or_else(|| {
                    PlanError::unsupported(self.pos, &format!("{name}(... TO {field})"), "")
                })?;
                special::round_to(name, part, value, self.pos)
            }
            CeilFloorKind::Scale(_) => Err(PlanError::new(
                self.pos,
                format!("{name} takes one argument; use ROUND(x, digits)"),
            )),
        }
    }
}

/// The precision of a constant time, which only its spelling shows.
fn spelled_digits(expr: &ast::Expr) -> Option<u64> {
    match expr {
        ast::Expr::Nested(inner) => spelled_digits(inner),
        ast::Expr::TypedString(typed) => match &typed.value.value {
            Value::SingleQuotedString(text) => Some(text.rsplit_once('.')?.1.len() as u64),
            _ => None,
        },
        _ => None,
    }
}

/// The refusal of an expression by its name.
fn refused(expr: &ast::Expr, pos: Pos) -> PlanError {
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
