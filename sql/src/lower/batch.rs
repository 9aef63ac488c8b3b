//! Batch mode. A batch job has the operators of a stream, and each one that updates its result is followed by one that emits the
//! final rows at the end of the input. So all others see append-only input, and never a result that is not final.

use super::Lowering;
use super::branch::Branches;
use super::dag::{DagNode, Exchange};
use super::sink::SinkPath;
use crate::bind::insert::BoundInsert;
use crate::catalog::scanned_table;
use crate::error::{self, PlanError, Result};
use crate::plan;
use crate::plan::nodes::window_tvf::LogicalWindowTvf;
use datafusion_common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion_expr::LogicalPlan;
use holdfast_common::config::{Configuration, options};
use holdfast_common::plan_rules::PlanRules;
use holdfast_dataflow::connector::{Changelog, ConnectorRegistry, Source};
use holdfast_dataflow::operator::{
    AggregateFunction, BatchSortSpec, ChangelogRole, MiniBatch, OperatorSpec, SortOutput,
};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Only a group's last result counts, so its rows are collected.
const MINI_BATCH: MiniBatch = MiniBatch {
    latency_ms: 1000,
    rows: 1 << 16,
};

/// Whether the INSERTs are planned as a batch job.
pub(super) fn is_batch(
    inserts: &[BoundInsert],
    config: &Configuration,
    registry: &dyn ConnectorRegistry,
    rules: PlanRules,
) -> Result<bool> {
    let mode = config.get(&options::RUNTIME_MODE).map_err(PlanError::config)?;
    let is_unbounded =
        |insert: &BoundInsert| reads(&insert.plan, registry, |source| !source.properties().is_bounded);
    let is_chosen = mode.eq_ignore_ascii_case("BATCH")
        || mode.eq_ignore_ascii_case("AUTOMATIC") && !inserts.iter().any(is_unbounded);
    Ok(is_chosen && rules.batch_mode)
}

/// Whether a plan streams a table of this kind.
pub(super) fn reads(
    plan: &LogicalPlan,
    registry: &dyn ConnectorRegistry,
    is_wanted: fn(&dyn Source) -> bool,
) -> bool {
    if let LogicalPlan::TableScan(scan) = plan {
        let source = scanned_table(&scan.source).and_then(|table| registry.source(&table.spec).ok());
        return source.is_some_and(|source| is_wanted(source.as_ref()));
    }
    let is_streamed = |input| plan::extension(plan).is_none_or(|node| node.streams_input(input));
    let mut inputs = plan.inputs().into_iter().enumerate();
    inputs.any(|(index, input)| is_streamed(index) && reads(input, registry, is_wanted))
}

fn is_plain_table(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Filter(filter) => is_plain_table(&filter.input),
        LogicalPlan::Projection(projection) => is_plain_table(&projection.input),
        LogicalPlan::SubqueryAlias(alias) => is_plain_table(&alias.input),
        other => matches!(other, LogicalPlan::TableScan(_)),
    }
}

/// Rejects the windows that only a batch job can have.
pub(super) fn check_streaming(insert: &BoundInsert) -> Result<()> {
    let mut checked = Ok(());
    let visited = insert.plan.apply(|node| {
        if let Some(tvf) = plan::downcast::<LogicalWindowTvf>(node).filter(|_| checked.is_ok()) {
            checked = tvf.check_streaming(insert.pos);
        }
        Ok(TreeNodeRecursion::Continue)
    });
    visited.map_err(error::at(insert.pos)).and(checked)
}

impl Lowering<'_> {
    /// Decides whether an INSERT emits only final rows. A changelog that is copied to a sink of changes keeps its deletes, which
    /// may name rows that the sink had before.
    pub(super) fn choose_final_rows(&mut self, plan: &LogicalPlan, sink_takes_changes: bool) {
        let copies_changes = || {
            sink_takes_changes
                && reads(plan, self.registry, |source| {
                    source.properties().changelog != Changelog::Append
                })
        };
        self.emits_final_rows = self.is_batch && !copies_changes();
        if self.emits_final_rows {
            self.path = SinkPath::ThroughState;
        }
    }

    /// The mini-batches of a GROUP BY for which the job sets none.
    pub(super) fn batch_mini_batch(&self) -> Option<MiniBatch> {
        self.emits_final_rows.then_some(MINI_BATCH)
    }

    /// The sources that the right input of a join should not share with the `left` one. If it is a plain table, a source of its
    /// own can wait until the join has all left rows, which spares storing its rows.
    pub(super) fn sources_to_avoid(&self, left: &[usize], right: &LogicalPlan) -> BTreeSet<usize> {
        match self.is_batch && self.rules.batch_plans && is_plain_table(right) {
            true => self.dag.sources_of(left),
            false => BTreeSet::new(),
        }
    }

    /// The branches of a node, with their final rows instead of their changes if the job emits only those.
    pub(super) fn final_rows(&mut self, mut branches: Branches) -> Branches {
        for upstream in branches.iter_mut().map(|branch| &mut branch.upstream) {
            if !self.emits_final_rows || self.dag.update_cause(&upstream.inputs).is_none() {
                continue;
            }
            let first = &self.dag.nodes[upstream.inputs[0]];
            let schema = Arc::clone(&first.schema);
            let width = schema.fields().len();
            let output = match first.spec.semantics().changelog {
                ChangelogRole::Updates {
                    global_aggregates: Some(aggregates),
                    ..
                } => {
                    let is_count = |call: &usize| aggregates[*call].function == AggregateFunction::Count;
                    let counts = (0..aggregates.len()).filter(is_count).collect();
                    SortOutput::FinalAggregates { counts }
                }
                _ => SortOutput::FinalRows,
            };
            let keys: Vec<usize> = match first.exchange {
                Exchange::Single => Vec::new(),
                _ => (0..width).collect(),
            };
            let node = DagNode {
                exchange: Exchange::by(&keys),
                spec: OperatorSpec::BatchSort(BatchSortSpec {
                    output,
                    keys,
                    width,
                    retracts: true,
                }),
                schema,
                inputs: std::mem::take(&mut upstream.inputs),
            };
            upstream.inputs = vec![self.dag.add(node)];
        }
        branches
    }
}
