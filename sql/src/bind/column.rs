//! Resolves names in expressions: columns, their fields, select aliases, and the columns of outer queries.

use super::expr::{Clause, ExprScope};
use super::query::UNNAMED;
use super::{Typed, from, match_recognize};
use crate::columns::ColumnResolver;
use crate::error::{PlanError, Pos, Result, did_you_mean, hint};
use crate::parse::position::Locate;
use arrow::datatypes::DataType;
use datafusion_common::Column;
use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_expr::Expr;
use holdfast_functions::typing::nested;
use sqlparser::ast::{self, AccessExpr, Ident, Subscript};

impl ExprScope<'_> {
    /// A name by itself. ORDER BY looks among the selected columns first, QUALIFY last.
    pub(super) fn name(&self, name: &Ident) -> Result<Typed> {
        if let Some(of_match) = match_recognize::column(self, std::slice::from_ref(name)) {
            return of_match;
        }
        let is_known = !self.columns.named(&name.value).is_empty();
        let is_selected = self.clause == Clause::OrderBy || (self.clause == Clause::Qualify && !is_known);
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
        if let Some(of_match) = match_recognize::column(self, parts) {
            return of_match;
        }
        self.local(parts)
            .or_else(|error| self.outer(parts).unwrap_or(Err(error)))
    }

    /// Resolves a name in the outer queries of a subquery.
    fn outer(&self, parts: &[Ident]) -> Option<Result<Typed>> {
        let (plan, value) = self.pending?.binder.outer.iter().rev().find_map(|plan| {
            let columns = &ColumnResolver::new(plan.schema());
            Some((plan, ExprScope { columns, ..*self }.local(parts).ok()?))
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

    /// Resolves a name in this query. A table with that column takes precedence over a column with that field.
    fn local(&self, parts: &[Ident]) -> Result<Typed> {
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
        fields.iter().try_fold(column, field)
    }

    /// The fields to which `name.*` expands, unless the name is a table's.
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
        match (parts.as_slice(), self.local(&parts)) {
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
                            "the column '{}' is ambiguous; qualify it with its table",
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
        let omission = self.catalog.queried.omission_of(&name.value);
        PlanError::new(pos, format!("unknown column '{}'{omission}{columns}", name.value))
    }
}

/// `t.items[1].price`
pub(super) fn access(scope: &ExprScope<'_>, root: &ast::Expr, mut chain: &[AccessExpr]) -> Result<Typed> {
    let mut value = match root {
        ast::Expr::Identifier(first) => {
            let mut parts = vec![first.clone()];
            while let [AccessExpr::Dot(ast::Expr::Identifier(name)), rest @ ..] = chain {
                parts.push(name.clone());
                chain = rest;
            }
            scope.compound(&parts)?
        }
        other => scope.bind(other)?,
    };
    for step in chain {
        value = match step {
            AccessExpr::Dot(ast::Expr::Identifier(name)) => field(value, name)?,
            AccessExpr::Subscript(Subscript::Index { index }) => nested::item(value, scope.bind(index)?)?,
            other => {
                return Err(PlanError::syntax(
                    scope.pos.at(other),
                    format!("syntax error: expected .field or [index], found {other}"),
                ));
            }
        };
    }
    Ok(value)
}

fn field(row: Typed, name: &Ident) -> Result<Typed> {
    let name_pos = row.pos.ident(name);
    nested::field(row, &name.value, name_pos)
}
