//! Which parts of a plan can be shared, and when two of them are the same.

use crate::catalog::{CatalogTable, scanned_table};
use crate::error::{DataFusionResult, Pos};
use crate::lower::late_filters::is_stateful;
use crate::plan::nodes::group_aggregate::LogicalGroupAggregate;
use crate::plan::nodes::join::LogicalJoin;
use crate::plan::nodes::lookup_join::LogicalLookupJoin;
use crate::plan::nodes::non_deterministic::LogicalNonDeterministic;
use crate::plan::nodes::over::LogicalOver;
use crate::plan::nodes::rank::LogicalRank;
use crate::plan::{self, ExtensionNode};
use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_expr::LogicalPlan;
use std::collections::{BTreeMap, BTreeSet};

/// Equal for subplans that give the same rows under the same names, wherever the script has them.
#[derive(PartialEq, Eq, Hash)]
pub(super) struct SubplanKey {
    plan: LogicalPlan,
    /// DataFusion compares scans by their names, but a hint or a later `CREATE TABLE` gives a name another meaning.
    tables: Vec<SharedTableIdentity>,
}

#[derive(PartialEq, Eq, Hash)]
struct SharedTableIdentity {
    name: String,
    /// The line and the column of its `CREATE TABLE`.
    declared: [u32; 2],
    options: BTreeMap<String, String>,
}

impl SubplanKey {
    /// `None` unless the plan's root is worth sharing. A join that `is_in_join` is not: the optimizer reorders the whole tree.
    pub(super) fn of(plan: &LogicalPlan, is_in_join: bool) -> DataFusionResult<Option<Self>> {
        if !is_costly(plan) || is_in_join && plan::downcast::<LogicalJoin>(plan).is_some() {
            return Ok(None);
        }
        let definition = |table: &CatalogTable| SharedTableIdentity {
            name: table.name.clone(),
            declared: [table.declared.line, table.declared.column],
            options: table.spec.options.clone(),
        };
        Ok(Some(Self {
            plan: plan.clone().transform_up(without_position)?.data,
            tables: scanned_tables(plan).into_iter().map(definition).collect(),
        }))
    }
}

/// Whether a plan's root keeps state or queries a table.
pub(super) fn is_costly(plan: &LogicalPlan) -> bool {
    is_stateful(plan) && plan::downcast::<LogicalNonDeterministic>(plan).is_none()
        || plan::downcast::<LogicalLookupJoin>(plan).is_some()
}

/// Whether the inputs of a plan's root are those of a join, apart from filters. `is_in_join` says so of the root.
pub(super) fn has_inputs_in_join(plan: &LogicalPlan, is_in_join: bool) -> bool {
    plan::downcast::<LogicalJoin>(plan).is_some() || is_in_join && matches!(plan, LogicalPlan::Filter(_))
}

/// The table of each scan, from left to right.
pub(in crate::lower) fn scanned_tables(plan: &LogicalPlan) -> Vec<&CatalogTable> {
    match plan {
        LogicalPlan::TableScan(scan) => Vec::from_iter(scanned_table(&scan.source).map(|table| &**table)),
        _ => plan.inputs().into_iter().flat_map(scanned_tables).collect(),
    }
}

/// Without that, plans have no repeated subplan.
pub(super) fn reads_a_table_twice<'a>(plans: impl Iterator<Item = &'a LogicalPlan>) -> bool {
    let mut names = BTreeSet::new();
    plans
        .flat_map(scanned_tables)
        .any(|table| !names.insert(&table.name))
}

/// A node of another kind keeps its position, and so equals only the same part of one view or WITH query.
fn without_position(plan: LogicalPlan) -> DataFusionResult<Transformed<LogicalPlan>> {
    let pos = Pos::default();
    let placeless = if let Some(node) = plan::downcast::<LogicalJoin>(&plan) {
        LogicalJoin { pos, ..node.clone() }.into_plan()
    } else if let Some(node) = plan::downcast::<LogicalGroupAggregate>(&plan) {
        LogicalGroupAggregate { pos, ..node.clone() }.into_plan()
    } else if let Some(node) = plan::downcast::<LogicalRank>(&plan) {
        LogicalRank { pos, ..node.clone() }.into_plan()
    } else if let Some(node) = plan::downcast::<LogicalOver>(&plan) {
        LogicalOver { pos, ..node.clone() }.into_plan()
    } else {
        return Ok(Transformed::no(plan));
    };
    placeless.map(Transformed::yes)
}
