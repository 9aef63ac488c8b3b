//! Prepares an operator's input: the columns that it keeps, and the keys and arguments that are computed for it.

use super::Lowering;
use super::branch::{Branch, Upstream, distinct_names, substitute};
use super::dag::{DagNode, Exchange};
use crate::columns::ColumnResolver;
use crate::error::{self, Pos, Result};
use crate::plan::ExprNumbers;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion_common::ExprSchema;
use datafusion_expr::{Expr, ExprSchemable, LogicalPlan, lit};
use holdfast_common::plan_rules::PlanRules;
use holdfast_dataflow::operator::OperatorSpec;
use std::sync::Arc;

/// Operators that emit what another one takes.
pub(super) struct OperatorInput {
    pub upstream: Upstream,
    /// The column of each requested value.
    pub indexes: Vec<usize>,
}

impl Lowering<'_> {
    /// The rows of `plan` with the columns that are `kept`, then with those of `values` that are not among them.
    pub(super) fn input(
        &mut self,
        plan: &LogicalPlan,
        kept: Vec<Expr>,
        values: &[Expr],
        pos: Pos,
    ) -> Result<OperatorInput> {
        let mut numbers = ExprNumbers::starting_with(kept);
        let indexes = values.iter().map(|value| numbers.add(value)).collect();
        let mut exprs = numbers.into_exprs();
        // Rows travel and are kept by their columns, so they have one even where only their number counts.
        if exprs.is_empty() {
            exprs.push(lit(true));
        }
        let columns = ColumnResolver::new(plan.schema());
        let field = |expr: &Expr| match expr.try_as_col().and_then(|column| columns.index_of(column)) {
            Some(index) => {
                let field = plan.schema().field(index);
                Ok((field.name().clone(), field.data_type().clone()))
            }
            None => Ok((
                "$value".to_owned(),
                expr.get_type(&columns).map_err(error::at(pos))?,
            )),
        };
        let wanted = schema_of(exprs.iter().map(field).collect::<Result<_>>()?);
        let mut branches = self.lower_plan(plan, pos)?;
        for branch in &mut branches {
            let computed = exprs
                .iter()
                .map(|expr| substitute(expr, &columns, &branch.columns, pos));
            branch.columns = computed.collect::<Result<_>>()?;
        }
        let upstream = self.flush_as(branches, &wanted, pos)?;
        Ok(OperatorInput { upstream, indexes })
    }

    /// Adds an operator that the script has at `pos`, and returns its columns. If it emits retractions, `what` names it.
    pub(super) fn operator(&mut self, node: DagNode, what: &str, pos: Pos) -> Branch {
        let schema = Arc::clone(&node.schema);
        self.dag.add_line(pos.line);
        let id = self.dag.add(node);
        self.dag
            .set_update_cause(id, format!("{what} in line {}", pos.line));
        Upstream {
            inputs: vec![id],
            schema,
            window: None,
        }
        .all()
    }

    /// Adds an operator that emits the columns that it takes, and has all rows of a key.
    pub(super) fn by_key(&mut self, spec: OperatorSpec, upstream: Upstream, keys: &[usize]) -> Upstream {
        let id = self.dag.add(DagNode {
            spec,
            schema: Arc::clone(&upstream.schema),
            inputs: upstream.inputs,
            exchange: Exchange::by(keys),
        });
        Upstream {
            inputs: vec![id],
            ..upstream
        }
    }
}

/// A value over `plan` in the form that `as_key` gives to its type.
pub(super) fn key(
    value: &Expr,
    plan: &LogicalPlan,
    as_key: fn(Expr, &DataType, PlanRules) -> Expr,
    rules: PlanRules,
) -> Expr {
    key_over(value, plan.schema(), as_key, rules)
}

/// The [`key`] of each value.
pub(super) fn keys(
    values: &[Expr],
    plan: &LogicalPlan,
    as_key: fn(Expr, &DataType, PlanRules) -> Expr,
    rules: PlanRules,
) -> Vec<Expr> {
    let columns = ColumnResolver::new(plan.schema());
    Vec::from_iter(
        values
            .iter()
            .map(|value| key_over(value, &columns, as_key, rules)),
    )
}

fn key_over(
    value: &Expr,
    columns: &dyn ExprSchema,
    as_key: fn(Expr, &DataType, PlanRules) -> Expr,
    rules: PlanRules,
) -> Expr {
    match value.get_type(columns) {
        Ok(ty) => as_key(value.clone(), &ty, rules),
        Err(_) => value.clone(),
    }
}

/// Columns of these names and types, the names made distinct.
pub(super) fn schema_of(columns: Vec<(String, DataType)>) -> SchemaRef {
    let (names, types): (Vec<_>, Vec<_>) = columns.into_iter().unzip();
    let fields = distinct_names(names.into_iter()).into_iter().zip(types);
    Arc::new(Schema::new(
        fields
            .map(|(name, ty)| Field::new(name, ty, true))
            .collect::<Vec<_>>(),
    ))
}

/// The columns of `schema`, then `added`.
pub(super) fn append_fields<'a>(
    schema: &'a SchemaRef,
    added: impl IntoIterator<Item = &'a Arc<Field>>,
) -> SchemaRef {
    concat_fields(schema.fields().iter().chain(added))
}

/// The columns of several schemas side by side.
pub(super) fn concat_fields<'a>(fields: impl IntoIterator<Item = &'a Arc<Field>>) -> SchemaRef {
    schema_of(
        fields
            .into_iter()
            .map(|field| (field.name().clone(), field.data_type().clone()))
            .collect(),
    )
}
