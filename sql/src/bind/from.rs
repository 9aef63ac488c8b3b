//! FROM with several tables: joins of every kind, LATERAL, UNNEST, and lookup and temporal joins by `FOR SYSTEM_TIME AS OF`.

use super::expr::{Clause, ExprScope};
use super::query::{Binder, UNNAMED, aliased};
use super::{Typed, correlation, size, temporal_join, window};
use crate::columns::ColumnResolver;
use crate::error::{self, PlanError, Pos, Result, hint};
use crate::parse::hints::StateTtl;
use crate::parse::name;
use crate::parse::position::Locate;
use crate::plan::nodes::join::{JoinOptions, LogicalJoin};
use crate::plan::nodes::lookup_join::LogicalLookupJoin;
use crate::plan::nodes::temporal_join::LogicalTemporalJoin;
use crate::plan::nodes::unnest::LogicalUnnest;
use crate::plan::{self, ColumnLineage, ExprNumbers, ExtensionNode, pushdown};
use crate::types;
use arrow::datatypes::{DataType, Field};
use datafusion_common::TableReference;
use datafusion_expr::{Expr, LogicalPlan, Operator};
use holdfast_common::plan_rules::PlanRules;
use holdfast_dataflow::nested;
use holdfast_dataflow::operator::{AggregateFunction, JoinKind};
use holdfast_functions::aggregate::function_of;
use holdfast_functions::internal;
use holdfast_functions::nondeterministic::NonDeterministic;
use holdfast_functions::typing;
use sqlparser::ast::{
    self, FunctionArg, FunctionArgExpr, Ident, JoinConstraint, JoinOperator, TableAlias, TableFactor,
    TableVersion, TableWithJoins,
};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The "database" of a column that USING has merged with another: only its table's name finds it, and `*` leaves it out.
const MERGED: &str = "__merged";

/// Whether the column of a table is one that USING has merged.
pub(super) fn is_merged(table: Option<&TableReference>) -> bool {
    table.is_some_and(|table| table.schema() == Some(MERGED))
}

/// The names of the tables that a plan's columns belong to.
pub(super) fn tables(plan: &LogicalPlan) -> BTreeSet<&str> {
    let tables = plan.schema().iter().filter_map(|(table, _)| table);
    tables.map(TableReference::table).collect()
}

/// The name of a table that has none, unlike those of `plans`.
pub(super) fn unnamed(plans: &[&LogicalPlan]) -> TableReference {
    let taken: BTreeSet<&str> = plans.iter().flat_map(|plan| tables(plan)).collect();
    let mut names = (1..).map(|n| format!("{UNNAMED}{n}"));
    TableReference::bare(
        names
            .find(|name| !taken.contains(name.as_str()))
            .unwrap_or_default(),
    )
}

/// Gives the columns that have no table one that `other` has not: both may have columns of the same name.
fn disambiguated(plan: LogicalPlan, other: &LogicalPlan, pos: Pos) -> Result<LogicalPlan> {
    let taken = tables(other);
    let is_nameless = |table: Option<&TableReference>| {
        table.is_none_or(|table| table.table().starts_with(UNNAMED) && taken.contains(table.table()))
    };
    if !plan.schema().iter().any(|(table, _)| is_nameless(table)) {
        return Ok(plan);
    }
    let name = unnamed(&[&plan, other]);
    let columns = plan
        .schema()
        .iter()
        .map(|(table, field)| match Expr::from((table, field)) {
            column if is_nameless(table) => column.alias_qualified(Some(name.clone()), field.name()),
            column => column,
        });
    plan::projection(columns.collect(), plan).map_err(error::at(pos))
}

/// Rejects a table whose name is there already.
pub(super) fn check_names<'a>(
    left: &LogicalPlan,
    mut names: impl Iterator<Item = &'a str>,
    pos: Pos,
) -> Result<()> {
    let taken = tables(left);
    match names.find(|name| taken.contains(name)) {
        Some(name) => Err(PlanError::new(
            pos,
            format!("duplicate table name '{name}' in FROM: give one of the tables an alias with AS"),
        )),
        None => Ok(()),
    }
}

/// Two plans joined, with conditions as far down as they go.
pub(super) fn join(
    options: JoinOptions,
    inputs: [LogicalPlan; 2],
    conditions: Vec<Expr>,
    pos: Pos,
) -> Result<LogicalPlan> {
    // One SELECT may have any number of subqueries, each of which is a level.
    size::check_levels(&inputs[0], pos)?;
    let join = LogicalJoin {
        inputs,
        conditions,
        options,
        pos,
    };
    let plan = match options.as_of {
        Some(times) => LogicalTemporalJoin::new(join, times).into_plan(),
        None if options.is_lookup => LogicalLookupJoin { join }.into_plan(),
        None => join.into_plan(),
    };
    plan.and_then(|plan| pushdown::filtered(plan, Vec::new()))
        .map_err(error::at(pos))
}

/// How a table is joined with those before it.
#[derive(Clone, Copy)]
pub(super) struct JoinClause<'a> {
    pub kind: JoinKind,
    pub constraint: &'a JoinConstraint,
    ttl: &'a StateTtl,
    pub pos: Pos,
}

impl JoinClause<'_> {
    /// Rejects a join other than those in which each left row looks for its partners.
    pub(super) fn check_from_left(&self, what: &str) -> Result<()> {
        match self.kind {
            JoinKind::Inner | JoinKind::Left => Ok(()),
            _ => Err(PlanError::new(
                self.pos,
                format!(
                    "{what} must follow JOIN, LEFT JOIN, CROSS JOIN or a comma, not RIGHT JOIN or FULL JOIN"
                ),
            )),
        }
    }
}

impl Binder<'_> {
    /// Binds the tables of FROM; `None` if there are none.
    pub(super) fn tables(
        &self,
        from: &[TableWithJoins],
        ttl: &StateTtl,
        pos: Pos,
    ) -> Result<Option<LogicalPlan>> {
        let mut plan = None;
        for TableWithJoins { relation, joins } in from {
            let comma = JoinClause {
                kind: JoinKind::Inner,
                constraint: &JoinConstraint::None,
                ttl,
                pos: pos.at(relation),
            };
            let mut left = match plan {
                Some(left) => self.join_factor(left, relation, comma)?,
                None if unnest_call(relation).is_some() => {
                    // Its arrays are constants, or come from a query around this one.
                    let nothing = plan::projection(Vec::new(), super::values::numbers(1, pos)?);
                    self.join_factor(nothing.map_err(error::at(pos))?, relation, comma)?
                }
                None => self.table_factor(relation, ttl, comma.pos)?,
            };
            for join in joins {
                let pos = pos.at(&join.relation);
                let (kind, constraint) = kind_of(&join.join_operator, pos)?;
                left = self.join_factor(
                    left,
                    &join.relation,
                    JoinClause {
                        kind,
                        constraint,
                        ttl,
                        pos,
                    },
                )?;
            }
            plan = Some(left);
        }
        Ok(plan)
    }

    fn join_factor(
        &self,
        left: LogicalPlan,
        factor: &TableFactor,
        clause: JoinClause<'_>,
    ) -> Result<LogicalPlan> {
        let pos = clause.pos;
        let mut options = JoinOptions::of(clause.kind);
        // A subquery may repeat everything to its left.
        size::check_query(&left, pos)?;
        if let Some(call) = unnest_call(factor) {
            return self.unnest(left, &call, clause);
        }
        if let Some(syntax) = self.table_function_syntax(factor, pos)?
            && syntax.is_correlated(clause)
        {
            return self.join_table_function(left, &syntax, clause);
        }
        let right = match factor {
            TableFactor::Derived {
                lateral: true,
                subquery,
                alias,
                sample: None,
            } => {
                return self.lateral(left, subquery, alias.as_ref(), clause);
            }
            TableFactor::Table {
                name,
                alias,
                args: None,
                version: Some(version),
                ..
            } => {
                clause.check_from_left("FOR SYSTEM_TIME AS OF")?;
                let as_of = self.as_of(&left, version, pos)?;
                let right = aliased(self.named(&name::parts(name), pos)?, alias.as_ref(), pos)?;
                options.is_lookup = is_processing_time(&left, &as_of.expr)
                    || is_aggregated_processing_time(&left, &as_of.expr);
                if !options.is_lookup {
                    options.as_of = Some(temporal_join::times(&left, &as_of, &right, pos)?);
                }
                right
            }
            TableFactor::Function {
                name, args, alias, ..
            } => {
                let plan = match args.as_slice() {
                    [FunctionArg::Unnamed(FunctionArgExpr::Expr(call))]
                        if name.to_string().eq_ignore_ascii_case("TABLE") =>
                    {
                        window::table_expression(self, call, pos)?
                    }
                    _ => window::table_function(self, &name.to_string(), args, pos)?,
                };
                aliased(plan, alias.as_ref(), pos)?
            }
            _ => self.table_factor(factor, clause.ttl, pos)?,
        };
        let right = disambiguated(right, &left, pos)?;
        let left = disambiguated(left, &right, pos)?;
        check_names(&left, tables(&right).into_iter(), pos)?;
        options.ttl_ms = [clause.ttl.of(&tables(&left))?, clause.ttl.of(&tables(&right))?];
        let inputs = [left, right];
        match clause.constraint {
            JoinConstraint::None => join(options, inputs, Vec::new(), pos),
            JoinConstraint::On(on) if clause.kind == JoinKind::Inner => {
                self.restricted(join(options, inputs, Vec::new(), pos)?, on, Clause::On, pos)
            }
            JoinConstraint::On(on) => self.outer_join(options, inputs, on, pos),
            JoinConstraint::Using(names) => {
                let names: Vec<Ident> = names.iter().flat_map(name::parts).collect();
                using(options, inputs, &names, pos, self.catalog.rules())
            }
            JoinConstraint::UsingAlias(..) => Err(PlanError::unsupported(
                pos,
                "an alias after USING",
                "leave the alias out",
            )),
            JoinConstraint::Natural => {
                let right = BTreeSet::from_iter(visible(&inputs[1]));
                let common = visible(&inputs[0]).filter(|name| right.contains(name));
                let names: Vec<Ident> = common.map(Ident::new).collect();
                using(options, inputs, &names, pos, self.catalog.rules())
            }
        }
    }

    /// The time that follows `FOR SYSTEM_TIME AS OF`.
    fn as_of(&self, left: &LogicalPlan, version: &TableVersion, pos: Pos) -> Result<Typed> {
        let TableVersion::ForSystemTimeAsOf(time) = version else {
            return Err(PlanError::syntax(
                pos,
                "syntax error: expected FOR SYSTEM_TIME AS OF",
            ));
        };
        self.over(left, time, Clause::On, pos)
    }

    /// `LATERAL (SELECT …)`, which may read the columns to its left.
    fn lateral(
        &self,
        left: LogicalPlan,
        query: &ast::Query,
        alias: Option<&TableAlias>,
        clause: JoinClause<'_>,
    ) -> Result<LogicalPlan> {
        let pos = clause.pos;
        clause.check_from_left("LATERAL")?;
        let name = alias.map_or_else(
            || unnamed(&[&left]),
            |alias| TableReference::bare(alias.name.value.clone()),
        );
        check_names(&left, std::iter::once(name.table()), pos)?;
        let plan = aliased(self.inside_of(&left).table(query, pos)?, alias, pos)?;
        let names: Vec<String> = plan
            .schema()
            .fields()
            .iter()
            .map(|field| field.name().clone())
            .collect();
        let decorrelated = correlation::decorrelate(self, plan, &left, false, pos)?;
        let named = decorrelated.outputs.into_iter().zip(names);
        let named = named.map(|(output, column)| output.expr.alias_qualified(Some(name.clone()), column));
        let right = correlation::with_columns(decorrelated.plan, named.collect(), pos)?;
        let mut shown = plan::columns(&left);
        shown.extend(
            right
                .schema()
                .iter()
                .filter(|(table, _)| table.is_some())
                .map(Expr::from),
        );
        let options = JoinOptions::of(clause.kind);
        let inputs = [left, right];
        let mut conditions = decorrelated.conditions;
        match clause.constraint {
            JoinConstraint::None => {}
            JoinConstraint::On(on) => {
                let pairs = join(options, inputs.clone(), Vec::new(), pos)?;
                conditions.push(typing::boolean(self.over(&pairs, on, Clause::On, pos)?, "ON")?.expr);
            }
            _ => {
                return Err(PlanError::unsupported(
                    pos,
                    "LATERAL with USING or NATURAL",
                    "write ON",
                ));
            }
        }
        plan::projection(shown, join(options, inputs, conditions, pos)?).map_err(error::at(pos))
    }

    fn unnest(
        &self,
        left: LogicalPlan,
        call: &UnnestCall<'_>,
        clause: JoinClause<'_>,
    ) -> Result<LogicalPlan> {
        let pos = clause.pos;
        clause.check_from_left("UNNEST")?;
        let [FunctionArg::Unnamed(FunctionArgExpr::Expr(array))] = call.args else {
            return Err(PlanError::new(pos, "UNNEST takes one ARRAY or MAP"));
        };
        let mut array = self.over(&left, array, Clause::On, pos)?;
        let names = call.alias.map_or(&[][..], |alias| &alias.columns);
        // A MULTISET is a map to numbers. It has one column, where a map has two.
        if let Some((element, DataType::Int32)) = nested::map_types(&array.ty)
            && names.len() == 1 + usize::from(call.ordinality)
        {
            let elements = internal::multiset_elements(element.clone());
            array = Typed::call(elements, vec![array], pos);
        }
        let mut columns = element_columns(&array)?;
        if call.ordinality {
            columns.push(("ORDINALITY".to_owned(), DataType::Int32));
        }
        if !names.is_empty() && names.len() != columns.len() {
            let text = format!(
                "the alias has {}, but UNNEST returns {}",
                error::plural(names.len(), "column name"),
                error::plural(columns.len(), "column")
            );
            return Err(PlanError::new(pos, text));
        }
        match (call.alias, columns.as_mut_slice()) {
            // `UNNEST(tags) AS tag` names the only column, too.
            (Some(alias), [(only, _)]) if names.is_empty() && only == "EXPR$0" => {
                only.clone_from(&alias.name.value)
            }
            (_, columns) => columns
                .iter_mut()
                .zip(names)
                .for_each(|(column, given)| column.0.clone_from(&given.name.value)),
        }
        let table = call.alias.map_or_else(
            || unnamed(&[&left]),
            |alias| TableReference::bare(alias.name.value.clone()),
        );
        check_names(&left, call.alias.map(|_| table.table()).into_iter(), pos)?;
        let added = columns
            .into_iter()
            .map(|(name, ty)| (Some(table.clone()), Arc::new(Field::new(name, ty, true))));
        let input = correlation::with_columns(left, vec![array.expr.alias(ARRAY)], pos)?;
        let outer = clause.kind == JoinKind::Left;
        let unnest = LogicalUnnest {
            ordinality: call.ordinality,
            outer,
            ..LogicalUnnest::new(input, ARRAY, added.collect(), pos)
        };
        let plan = unnest.into_plan().map_err(error::at(pos))?;
        match clause.constraint {
            JoinConstraint::None => Ok(plan),
            JoinConstraint::On(on) if !outer => self.restricted(plan, on, Clause::On, pos),
            JoinConstraint::On(on)
                if self.over(&plan, on, Clause::On, pos)?.expr == datafusion_expr::lit(true) =>
            {
                Ok(plan)
            }
            _ => Err(PlanError::new(
                pos,
                "UNNEST must be joined with CROSS JOIN, JOIN ... ON or LEFT JOIN ... ON TRUE: move the condition \
                 to WHERE",
            )),
        }
    }

    /// Binds an expression without subqueries over the columns of a plan.
    fn over(&self, plan: &LogicalPlan, expr: &ast::Expr, clause: Clause, pos: Pos) -> Result<Typed> {
        let pending = super::subquery::SelectContext::without_subqueries(self, plan);
        let resolver = ColumnResolver::new(plan.schema());
        let scope = ExprScope::new(self.catalog, &resolver, clause, pos).within(&pending);
        scope.bind(expr)
    }
}

/// The column that UNNEST takes apart.
const ARRAY: &str = "$array";

/// Whether an expression over a plan is its processing time.
pub(super) fn is_processing_time(plan: &LogicalPlan, expr: &Expr) -> bool {
    let column = expr
        .try_as_col()
        .and_then(|column| plan.schema().maybe_index_of_column(column));
    NonDeterministic::of(expr) == Some(NonDeterministic::Proctime)
        || column.is_some_and(|column| plan::is_proctime(plan, column))
}

/// Whether an expression over a plan is a processing time that has passed aggregates such as `MAX`. That is no time attribute,
/// but a lookup join does not read its value.
fn is_aggregated_processing_time(plan: &LogicalPlan, expr: &Expr) -> bool {
    use AggregateFunction::{First, Last, Max, Min};
    let column = match expr {
        Expr::Alias(alias) => return is_aggregated_processing_time(plan, &alias.expr),
        Expr::AggregateFunction(call) if matches!(function_of(expr), Some(Max | Min | First | Last)) => {
            let mut arguments = call.params.args.iter();
            return arguments.any(|value| is_aggregated_processing_time(plan, value));
        }
        _ if is_processing_time(plan, expr) => return true,
        _ => expr
            .try_as_col()
            .and_then(|column| plan.schema().maybe_index_of_column(column)),
    };
    let Some((node, column)) = plan::node(plan).zip(column) else {
        return false;
    };
    let mut inputs = plan.inputs().into_iter();
    match node.column_lineage(column) {
        ColumnLineage::SameName => inputs.any(|input| is_aggregated_processing_time(input, expr)),
        ColumnLineage::SameIndex => {
            inputs.all(|input| is_aggregated_processing_time(input, &plan::columns(input)[column]))
        }
        ColumnLineage::Computed(value) => inputs.any(|input| is_aggregated_processing_time(input, value)),
        ColumnLineage::Member(..) | ColumnLineage::Table(_) => false,
    }
}

fn kind_of(operator: &JoinOperator, pos: Pos) -> Result<(JoinKind, &JoinConstraint)> {
    let (kind, constraint) = match operator {
        JoinOperator::Join(constraint) | JoinOperator::Inner(constraint) => (JoinKind::Inner, constraint),
        JoinOperator::Left(constraint) | JoinOperator::LeftOuter(constraint) => (JoinKind::Left, constraint),
        JoinOperator::Right(constraint) | JoinOperator::RightOuter(constraint) => {
            (JoinKind::Right, constraint)
        }
        JoinOperator::FullOuter(constraint) => (JoinKind::Full, constraint),
        JoinOperator::CrossJoin(constraint) => return Ok((JoinKind::Inner, constraint)),
        _ => {
            let text = "syntax error: invalid join type; expected INNER, LEFT, RIGHT, FULL or CROSS; write IN or EXISTS for \
                 a semi join";
            return Err(PlanError::syntax(pos, text));
        }
    };
    if *constraint == JoinConstraint::None {
        return Err(PlanError::new(
            pos,
            "the JOIN needs ON or USING; use CROSS JOIN to pair all rows",
        ));
    }
    Ok((kind, constraint))
}

/// The names of the columns that `*` expands to.
fn visible(plan: &LogicalPlan) -> impl Iterator<Item = &str> + Clone {
    let columns = plan.schema().iter().filter(|(table, _)| !is_merged(*table));
    Vec::from_iter(columns.map(|(_, field)| field.name().as_str())).into_iter()
}

/// A join by columns of equal names. Each pair is merged into one column, and these come first.
fn using(
    options: JoinOptions,
    inputs: [LogicalPlan; 2],
    names: &[Ident],
    pos: Pos,
    rules: PlanRules,
) -> Result<LogicalPlan> {
    let table = unnamed(&[&inputs[0], &inputs[1]]);
    let mut conditions = Vec::new();
    let mut columns = Vec::new();
    let mut merged = ExprNumbers::default();
    let resolvers = inputs.each_ref().map(|plan| ColumnResolver::new(plan.schema()));
    for name in names {
        let pos = pos.ident(name);
        let [left, right] = [(0, "left"), (1, "right")].map(|(input, side)| {
            let plan = &inputs[input];
            let named = resolvers[input].named(&name.value).iter().copied();
            let mut found = named.filter(|index| !is_merged(plan.schema().qualified_field(*index).0));
            let reason = match (found.next(), found.next()) {
                (Some(index), None) => {
                    let (table, field) = plan.schema().qualified_field(index);
                    return Ok(Typed::new(
                        Expr::from((table, field)),
                        field.data_type().clone(),
                        pos,
                    ));
                }
                (None, _) => format!(
                    "no column '{}'{}",
                    name.value,
                    hint(&name.value, "columns", visible(plan))
                ),
                _ => format!("several columns '{}': write ON", name.value),
            };
            Err(PlanError::new(
                pos,
                format!("the {side} side of the join has {reason}"),
            ))
        });
        let left = left?;
        let right = right?;
        super::raw::check_same(&left.ty, &right.ty, pos)?;
        conditions.push(typing::compare(left.clone(), Operator::Eq, right.clone(), pos, rules)?.expr);
        merged.add(&left.expr);
        merged.add(&right.expr);
        let ty = types::common(&left.ty, &right.ty, rules).unwrap_or_else(|| left.ty.clone());
        let value = match options.kind {
            JoinKind::Full => {
                let has_left = Typed::new(left.expr.clone().is_not_null(), DataType::Boolean, pos);
                typing::case(vec![has_left], vec![left], Some(right), pos, rules)?
            }
            JoinKind::Right => typing::coerce(right, &ty)?,
            _ => typing::coerce(left, &ty)?,
        };
        columns.push(value.expr.alias_qualified(Some(table.clone()), &name.value));
    }
    let plan = join(options, inputs, conditions, pos)?;
    columns.extend(
        plan.schema()
            .iter()
            .map(|(table, field)| match (Expr::from((table, field)), table) {
                (column, Some(table)) if merged.get(&column).is_some() => {
                    column.alias_qualified(Some(TableReference::partial(MERGED, table.table())), field.name())
                }
                (column, _) => column,
            }),
    );
    plan::projection(columns, plan).map_err(error::at(pos))
}

/// `UNNEST(…) [WITH ORDINALITY] [AS t (…)]`
struct UnnestCall<'a> {
    args: &'a [FunctionArg],
    ordinality: bool,
    alias: Option<&'a TableAlias>,
}

fn unnest_call(factor: &TableFactor) -> Option<UnnestCall<'_>> {
    let (name, args, ordinality, alias) = match factor {
        TableFactor::Table {
            name,
            args: Some(args),
            with_ordinality,
            alias,
            ..
        } => (name, &args.args, *with_ordinality, alias),
        TableFactor::Function {
            name,
            args,
            with_ordinality,
            alias,
            ..
        } => (name, args, *with_ordinality, alias),
        _ => return None,
    };
    let alias = alias.as_ref();
    name.to_string()
        .eq_ignore_ascii_case("UNNEST")
        .then_some(UnnestCall {
            args,
            ordinality,
            alias,
        })
}

/// The columns that UNNEST makes of an element.
fn element_columns(array: &Typed) -> Result<Vec<(String, DataType)>> {
    // The operator would take it apart like a row.
    if let DataType::List(element) = &array.ty
        && crate::parse::sql_type::raw_identity(element.data_type()).is_some()
    {
        super::raw::refuse(&array.ty, "as an element in UNNEST", array.pos)?;
    }
    match (&array.ty, nested::map_types(&array.ty)) {
        (_, Some((key, value))) => Ok(vec![
            ("KEY".to_owned(), key.clone()),
            ("VALUE".to_owned(), value.clone()),
        ]),
        (DataType::List(element), _) => Ok(match element.data_type() {
            DataType::Struct(fields) => fields
                .iter()
                .map(|f| (f.name().clone(), f.data_type().clone()))
                .collect(),
            other => vec![("EXPR$0".to_owned(), other.clone())],
        }),
        (other, _) => Err(PlanError::new(
            array.pos,
            format!("UNNEST takes an ARRAY or a MAP, not {}", types::name(other)),
        )),
    }
}
