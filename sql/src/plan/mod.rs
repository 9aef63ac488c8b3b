//! Logical plans. Each kind of node has one file in `nodes/`, which implements [`LogicalNode`]: its time attributes, upsert key
//! and changelog mode. The nodes that DataFusion does not have also implement [`ExtensionNode`]: their schema, and how filters
//! and projections are pushed through them.
//!
//! The binder and the optimizer call these traits and do not list the kinds of nodes.

mod expr_numbers;
mod expr_size;
mod extension;
pub(crate) mod nodes;
pub(crate) mod precision;
pub(crate) mod predicates;
pub(crate) mod pushdown;
pub(crate) mod schemas;
mod template;
mod time_attributes;
mod udf_aggregate;
mod udf_call;
mod upsert_key;
mod window;

pub(crate) use expr_numbers::ExprNumbers;
pub(crate) use expr_size::ExprSize;
pub(crate) use extension::{Decorrelation, ExtensionNode, InputColumn, KeyedNode, QualifiedField, extension};
pub(crate) use nodes::projection::{may_be_null, projection};
pub(crate) use template::{ColumnDefinitions, Template};
pub(crate) use time_attributes::{TimeAttributes, is_proctime, time_attributes};
pub(crate) use udf_aggregate::UdfAggregate;
pub(crate) use udf_call::{UdfCallSite, has_udf_call};
pub(crate) use upsert_key::{KeyContext, KeyRule, UpsertKey, copied_column, upsert_key};
pub(crate) use window::{LogicalWindow, WINDOW_COLUMNS, WindowBound, WindowLayout, window_types};

use crate::catalog::CatalogTable;
use crate::columns::ColumnResolver;
use crate::error::DataFusionResult;
use datafusion_common::tree_node::TreeNode;
use datafusion_common::{Column, DataFusionError};
use datafusion_expr::{Expr, LogicalPlan};
use std::any::Any;

/// The streaming properties of a node of a logical plan.
pub(crate) trait LogicalNode: Any {
    /// Which output columns are event-time attributes or window bounds.
    fn time_attributes(&self) -> TimeAttributes;

    /// Whether an output column is a processing-time attribute.
    fn is_proctime(&self, column: usize) -> bool;

    /// How the upsert key of the output follows from that of the first input.
    fn key_rule(&self, context: KeyContext<'_>) -> KeyRule<'_>;

    /// Whether the node can turn append-only input into updates.
    fn changelog_mode(&self) -> ChangelogMode;

    /// Whether the output never has two rows at a time. A scalar subquery then needs no check at run time.
    fn has_at_most_one_row(&self) -> bool {
        false
    }

    fn column_lineage(&self, column: usize) -> ColumnLineage<'_>;
}

/// What a node does to the changelog of its inputs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ChangelogMode {
    /// The output is append-only if the inputs are.
    Inherited,
    /// The node may retract rows even if its inputs are append-only.
    Updating,
}

/// Where the values of an output column come from.
pub(crate) enum ColumnLineage<'a> {
    /// From the input column of the same name, if there is one.
    SameName,
    /// From the column at the same index of every input.
    SameIndex,
    /// From an expression over the inputs.
    Computed(&'a Expr),
    /// From this field of the rows, or of the map's entries, that an expression over the inputs has.
    Member(&'a Expr, usize),
    Table(&'a CatalogTable),
}

/// The root of a plan; `None` for a node of DataFusion's that the binder never creates.
pub(crate) fn node(plan: &LogicalPlan) -> Option<&dyn LogicalNode> {
    Some(match plan {
        LogicalPlan::TableScan(scan) => scan,
        LogicalPlan::Filter(filter) => filter,
        LogicalPlan::Projection(projection) => projection,
        LogicalPlan::SubqueryAlias(alias) => alias,
        LogicalPlan::Union(union) => union,
        LogicalPlan::Aggregate(aggregate) => aggregate,
        _ => extension(plan)?,
    })
}

/// The root of a plan, if it is an `N`.
pub(crate) fn downcast<N: LogicalNode>(plan: &LogicalPlan) -> Option<&N> {
    let node: &dyn Any = node(plan)?;
    node.downcast_ref()
}

/// Whether any node of a plan is [`ChangelogMode::Updating`].
pub(crate) fn has_updating_node(plan: &LogicalPlan) -> bool {
    let is_updating = |node: &dyn LogicalNode| node.changelog_mode() == ChangelogMode::Updating;
    plan.exists(|plan| Ok(node(plan).is_some_and(is_updating)))
        .unwrap_or(false)
}

pub(crate) fn has_at_most_one_row(plan: &LogicalPlan) -> bool {
    node(plan).is_some_and(LogicalNode::has_at_most_one_row)
}

pub(crate) fn columns(plan: &LogicalPlan) -> Vec<Expr> {
    plan.schema().iter().map(Expr::from).collect()
}

/// The column that an expression refers to, ignoring aliases and widening casts.
pub(crate) fn plain_column(expr: &Expr) -> Option<&Column> {
    match expr {
        Expr::Column(column) => Some(column),
        Expr::Alias(alias) => plain_column(&alias.expr),
        _ => plain_column(holdfast_functions::cast::widened_value(expr)?),
    }
}

/// The indexes of column references in the schema of `input`.
fn column_indexes<'a>(
    input: &LogicalPlan,
    columns: impl IntoIterator<Item = &'a Expr>,
) -> DataFusionResult<Vec<usize>> {
    let input = ColumnResolver::new(input.schema());
    let index = |expr: &Expr| {
        let index = plain_column(expr).and_then(|column| input.index_of(column));
        index.ok_or_else(|| DataFusionError::Plan(format!("{expr} is not a column of the input")))
    };
    columns.into_iter().map(index).collect()
}
