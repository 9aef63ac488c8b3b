//! Partition pruning: derives from the filters that follow a source which partitions it need not read.

use super::branch::ordered_conjunction;
use crate::error::Pos;
use crate::physical::Compiler;
use crate::plan::UdfCallSite;
use arrow::datatypes::{Field, Schema};
use datafusion_common::tree_node::TreeNode;
use datafusion_expr::utils::{disjunction, split_binary, split_conjunction};
use datafusion_expr::{Expr, Operator};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::partition_filter::PartitionFilter;
use holdfast_functions::nondeterministic::NonDeterministic;
use std::sync::Arc;

/// `readers` has the filters of each operator that reads the table, over its physical columns.
pub(super) fn filter_of(table: &TableSpec, readers: &[Vec<Expr>]) -> Option<PartitionFilter> {
    let nullable = |column: &usize| table.schema.field(*column).clone().with_nullable(true);
    let mut fields: Vec<Field> = table.partitioned_by.iter().map(nullable).collect();
    let of_first = |count: usize| {
        let known = &fields[..count];
        let of_readers = readers
            .iter()
            .map(|filters| implied_by_all(filters.iter(), known));
        disjunction(of_readers.collect::<Option<Vec<Expr>>>()?)
    };
    let mut conditions: Vec<Option<Expr>> = (1..=fields.len()).map(of_first).collect();
    let whole = conditions.last()?.clone()?;
    let count = 1 + conditions
        .iter()
        .position(|condition| condition.as_ref() == Some(&whole))?;
    fields.truncate(count);
    conditions.truncate(count);
    let schema = Arc::new(Schema::new(fields));
    let compiler = Compiler::new(&schema);
    let compile = |condition: &Option<Expr>| compiler.compile(condition.as_ref()?, Pos::default()).ok();
    let conditions = conditions.iter().map(compile).collect();
    Some(PartitionFilter {
        schema: Arc::clone(&schema),
        conditions,
    })
}

/// A condition on the `known` columns alone that is true whenever all of `conditions` are.
fn implied_by_all<'a>(conditions: impl Iterator<Item = &'a Expr>, known: &[Field]) -> Option<Expr> {
    let conjuncts = conditions.flat_map(split_conjunction);
    ordered_conjunction(
        conjuncts
            .filter_map(|conjunct| implied_by(conjunct, known))
            .collect(),
    )
}

/// The same for a condition that is no `AND`.
fn implied_by(condition: &Expr, known: &[Field]) -> Option<Expr> {
    let is_unknown = |part: &Expr| {
        let is_other = |name: &String| known.iter().all(|field| field.name() != name);
        Ok(NonDeterministic::of(part).is_some()
            || UdfCallSite::of(part).is_some()
            || part.try_as_col().is_some_and(|column| is_other(&column.name)))
    };
    if !condition.exists(is_unknown).unwrap_or(true) {
        return Some(condition.clone());
    }
    let alternatives = split_binary(condition, Operator::Or);
    if alternatives.len() == 1 {
        return None;
    }
    let implied = alternatives
        .into_iter()
        .map(|alternative| implied_by_all(std::iter::once(alternative), known));
    disjunction(implied.collect::<Option<Vec<Expr>>>()?)
}
