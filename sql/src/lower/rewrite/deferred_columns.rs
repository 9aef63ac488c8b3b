//! Keeps expressions that can fail from being evaluated for rows that a condition leaves out.
//!
//! A source evaluates its table's computed columns for every row. Those that can fail move into a projection above the scan
//! instead, where filters go below them and unread ones are dropped. In the same way, a subquery's column that only a branch of
//! a CASE reads is evaluated in that branch.

use crate::catalog::{CatalogTable, ScanSource, scanned_table};
use crate::columns::{self, ColumnResolver};
use crate::error::{self, DataFusionResult, Pos, Result};
use crate::lower::branch::Branch;
use crate::plan::predicates::for_each_unguarded_column;
use crate::plan::{self, Template};
use arrow::datatypes::Schema;
use datafusion_common::Column;
use datafusion_common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion_expr::{Expr, LogicalPlan, LogicalPlanBuilder, TableScan};
use holdfast_functions::nondeterministic::NonDeterministic;
use holdfast_functions::typing;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

/// Parts that a projection may grow to by repeating a subquery's expressions. Nested views multiply them.
pub(super) const INLINED_PARTS_MAX: usize = 2000;

/// A plan as it was bound, with the computed columns that can fail above their scans.
pub(super) fn computed_columns(plan: LogicalPlan, pos: Pos) -> Result<LogicalPlan> {
    defer(plan).map(|plan| plan.data).map_err(error::at(pos))
}

fn defer(plan: LogicalPlan) -> DataFusionResult<Transformed<LogicalPlan>> {
    if let LogicalPlan::TableScan(scan) = &plan {
        return Ok(above_scan(scan)?.map_or(Transformed::no(plan), Transformed::yes));
    }
    // A lookup evaluates computed columns only for the rows that it finds.
    let is_streamed = |input| plan::extension(&plan).is_none_or(|node| node.streams_input(input));
    let mut streamed = (0..plan.inputs().len())
        .map(is_streamed)
        .collect::<Vec<_>>()
        .into_iter();
    plan.map_children(|input| match streamed.next().unwrap_or(true) {
        true => defer(input),
        false => Ok(Transformed::no(input)),
    })
}

/// The scan's columns as a projection over a narrower scan, if any of them is deferred.
fn above_scan(scan: &TableScan) -> DataFusionResult<Option<LogicalPlan>> {
    let Some((table, exprs)) =
        scanned_table(&scan.source).and_then(|table| Some((table, table.computed.as_ref()?)))
    else {
        return Ok(None);
    };
    let indexes = columns::indexes_by_name(&table.schema);
    let deferred: BTreeSet<usize> = (0..exprs.len())
        .filter(|index| is_deferred(table, exprs, &indexes, *index))
        .collect();
    if deferred.is_empty() {
        return Ok(None);
    }
    let qualified = |name: &str| Expr::Column(Column::new(Some(scan.table_name.clone()), name));
    let mut columns = Vec::with_capacity(exprs.len());
    for (index, field) in table.schema.fields().iter().enumerate() {
        if !deferred.contains(&index) {
            columns.push(qualified(field.name()));
            continue;
        }
        let expr = exprs[index].clone().transform_down(|part| {
            let name = part.try_as_col().map(|column| &column.name);
            Ok(
                match name
                    .or_else(|| local_time_column(table, exprs, &indexes, &part))
                    .cloned()
                {
                    Some(name) => Transformed::new(qualified(&name), true, TreeNodeRecursion::Jump),
                    None => Transformed::no(part),
                },
            )
        })?;
        columns.push(
            expr.data
                .alias_qualified(Some(scan.table_name.clone()), field.name()),
        );
    }
    let source = Arc::new(ScanSource(Arc::new(without(table, exprs, &deferred))));
    let narrower = LogicalPlanBuilder::scan(scan.table_name.clone(), source, None)?.build()?;
    plan::projection(columns, narrower).map(Some)
}

/// The metadata column that an expression is. The source emits one that is an instant as local time, by a cast.
fn local_time_column<'a>(
    table: &'a CatalogTable,
    exprs: &[Expr],
    indexes: &HashMap<&str, usize>,
    part: &Expr,
) -> Option<&'a String> {
    let mut metadata = table
        .spec
        .metadata
        .keys()
        .map(|index| table.physical.field(*index).name());
    metadata.find(|name| {
        indexes
            .get(name.as_str())
            .is_some_and(|index| exprs[*index] == *part)
    })
}

/// Whether a column can fail, and the source needs it neither for the watermark nor to fix a non-deterministic value.
fn is_deferred(table: &CatalogTable, exprs: &[Expr], indexes: &HashMap<&str, usize>, index: usize) -> bool {
    let expr = &exprs[index];
    let name = table.schema.field(index).name();
    let makes_watermark = table.watermark.as_ref().is_some_and(|(time, watermark)| {
        *time == index || watermark.column_refs().iter().any(|column| column.name == *name)
    });
    // A source would block its thread while it calls a function in Java or Python.
    if plan::has_udf_call(expr) {
        return !makes_watermark;
    }
    if !typing::fallible(expr)
        || expr
            .exists(|part| Ok(NonDeterministic::of(part).is_some()))
            .unwrap_or(true)
    {
        return false;
    }
    // The source emits metadata that is an instant as local time, and the expression reads the instant.
    let is_emitted = |column: &&Column| {
        let index = indexes.get(column.name.as_str());
        index.is_some_and(|index| matches!(exprs[*index], Expr::Column(_)))
    };
    !makes_watermark && expr.column_refs().iter().all(is_emitted)
}

fn without(table: &CatalogTable, exprs: &[Expr], removed: &BTreeSet<usize>) -> CatalogTable {
    let kept = || (0..exprs.len()).filter(|index| !removed.contains(index));
    let mut narrower = table.clone();
    let fields: Vec<_> = kept()
        .map(|index| Arc::clone(&table.schema.fields()[index]))
        .collect();
    narrower.schema = Arc::new(Schema::new(fields));
    let is_physical =
        narrower.schema == table.physical && kept().all(|index| matches!(exprs[index], Expr::Column(_)));
    narrower.computed = (!is_physical).then(|| kept().map(|index| exprs[index].clone()).collect());
    if let Some((time, _)) = &mut narrower.watermark {
        *time -= removed.range(..*time).count();
    }
    narrower
}

/// Whether a projection reads a column of `branch` that can fail only under a condition. Evaluating the branch's columns first,
/// to save work, would then fail for rows that the condition leaves out.
pub(crate) fn guards_a_column(exprs: &[Expr], input: &ColumnResolver<'_>, branch: &Branch) -> bool {
    let mut unguarded = BTreeSet::new();
    exprs
        .iter()
        .for_each(|expr| unguarded_columns(expr, input, &mut unguarded));
    let mut is_guarded = false;
    let mut parts = 0;
    for expr in exprs {
        let _ = expr.apply(|part| {
            if let Some(index) = part.try_as_col().and_then(|column| input.index_of(column)) {
                let column = &branch.columns[index];
                is_guarded |= !unguarded.contains(&index) && typing::fallible(column);
                parts += part_count(column) - 1;
            }
            Ok(TreeNodeRecursion::Continue)
        });
    }
    is_guarded && parts <= INLINED_PARTS_MAX
}

/// Collects the columns that an expression reads for every row.
pub(super) fn unguarded_columns(expr: &Expr, input: &ColumnResolver<'_>, found: &mut BTreeSet<usize>) {
    for_each_unguarded_column(expr, &mut |column| found.extend(input.index_of(column)));
}

pub(super) fn part_count(expr: &Expr) -> usize {
    let mut count = 0;
    let _ = expr.apply(|part| {
        count += 1 + Template::of(part).map_or(0, |(template, _)| part_count(&template.body));
        Ok(TreeNodeRecursion::Continue)
    });
    count
}
