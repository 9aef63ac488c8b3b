//! Turns logical nodes into operators: one file for each kind of node, and one line in [`LOWERINGS`].

mod calc;
mod function_call;
mod group_aggregate;
mod join;
mod lookup_join;
mod match_recognize;
mod non_deterministic;
mod over;
mod rank;
mod scan;
pub(super) mod session_window;
mod sort;
mod temporal_join;
pub(super) mod udf_aggregate;
mod union;
mod unnest;
mod window_aggregate;
mod window_tvf;

use super::Lowering;
use super::branch::{Branch, Branches, Upstream};
use crate::error::{PlanError, Pos, Result};
use crate::plan::{self, KeyContext, LogicalNode, nodes};
use datafusion_common::DFSchema;
use datafusion_expr::{Expr, LogicalPlan};
use holdfast_dataflow::operator::{OperatorSpec, RecallSpec};

/// A logical node that can become operators.
trait Lower {
    /// Lowers the node's inputs and the node. `output` is its schema, and `pos` the position of the INSERT.
    ///
    /// A node whose state needs exact retractions sets `lowering.path` to `SinkPath::ThroughState` before it lowers its inputs.
    fn lower(&self, lowering: &mut Lowering<'_>, output: &DFSchema, pos: Pos) -> Result<Branches>;
}

/// Finds the lowering of a plan's root, if that is a node of one kind.
type FindLowering = fn(&LogicalPlan) -> Option<&dyn Lower>;

/// Every kind of node that can be lowered.
const LOWERINGS: &[FindLowering] = &[
    find::<datafusion_expr::Aggregate>,
    find::<datafusion_expr::Filter>,
    find::<datafusion_expr::Projection>,
    find::<datafusion_expr::SubqueryAlias>,
    find::<datafusion_expr::TableScan>,
    find::<datafusion_expr::Union>,
    find::<nodes::function_call::LogicalFunctionCall>,
    find::<nodes::group_aggregate::LogicalGroupAggregate>,
    find::<nodes::join::LogicalJoin>,
    find::<nodes::lookup_join::LogicalLookupJoin>,
    find::<nodes::match_recognize::LogicalMatch>,
    find::<nodes::non_deterministic::LogicalNonDeterministic>,
    find::<nodes::over::LogicalOver>,
    find::<nodes::rank::LogicalRank>,
    find::<nodes::sort::LogicalSort>,
    find::<nodes::temporal_join::LogicalTemporalJoin>,
    find::<nodes::unnest::LogicalUnnest>,
    find::<nodes::window_tvf::LogicalWindowTvf>,
];

fn find<N: LogicalNode + Lower>(plan: &LogicalPlan) -> Option<&dyn Lower> {
    Some(plan::downcast::<N>(plan)?)
}

impl Lowering<'_> {
    /// Adds the operators of a plan, and returns what is still to be computed from them.
    pub(super) fn lower_plan(&mut self, plan: &LogicalPlan, pos: Pos) -> Result<Branches> {
        match LOWERINGS.iter().find_map(|find| find(plan)) {
            Some(node) => {
                let branches = node.lower(self, plan.schema(), pos)?;
                if let [branch] = &branches[..]
                    && let [last] = branch.upstream.inputs[..]
                {
                    self.dag.add_plan(last, plan);
                }
                Ok(self.final_rows(branches))
            }
            None => Err(PlanError::unsupported(
                pos,
                &format!("the plan node {}", plan.display()),
                "",
            )),
        }
    }

    pub(super) fn key_context(&self) -> KeyContext<'_> {
        KeyContext {
            rules: self.rules,
            registry: self.registry,
            fires_windows: self.emit.firing.is_some(),
        }
    }

    /// Adds a Recall after an operator that has appended columns to the `width` columns that it got of `input`. It goes by the
    /// upsert key of `input`, or else by all of those columns.
    fn recall(&mut self, upstream: Upstream, input: &LogicalPlan, width: usize) -> Upstream {
        let key = plan::upsert_key(input, self.key_context()).and_then(|key| key.unfiltered()?.columns());
        let keys = key.unwrap_or_else(|| (0..width).collect());
        let spec = RecallSpec {
            keys: keys.clone(),
            ttl_ms: self.exec_options.ttl_ms(None),
        };
        self.by_key(OperatorSpec::Recall(spec), upstream, &keys)
    }

    /// Attributes the script lines of a node's expressions to its operator, for errors and the web page.
    fn with_lines<'e>(&mut self, branch: Branch, exprs: impl IntoIterator<Item = &'e Expr>) -> Branches {
        self.dag.add_lines_of(exprs);
        self.dag.assign_lines(&branch.upstream.inputs);
        vec![branch]
    }
}
