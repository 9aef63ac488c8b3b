//! Rewrites a bound plan into the one that is lowered.

pub(super) mod deferred_columns;
mod filters;
mod function_calls;
mod non_deterministic;
mod optimize;
mod pass;
mod projections;
pub(super) mod sharing;
mod simplify;
pub(super) mod subquery_bounds;
pub(super) mod time_zone;
mod unions;

pub(super) use function_calls::CallNumbers;
pub(crate) use function_calls::split_calls;

use crate::error::{Pos, Result};
use crate::plan::precision;
use datafusion_expr::{Expr, LogicalPlan};
use holdfast_common::plan_rules::PlanRules;
use holdfast_dataflow::zone::Zone;

/// Applies the rewrites before the optimizer. `known_calls` are the non-deterministic calls of the job's earlier INSERTs.
pub(super) fn prepare(
    plan: LogicalPlan,
    zone: Zone,
    known_calls: &mut Vec<Expr>,
    call_numbers: &CallNumbers,
    guards_views: &dyn Fn(&LogicalPlan) -> bool,
    pos: Pos,
    rules: PlanRules,
) -> Result<LogicalPlan> {
    // The optimizer comes last: it folds constants, whose values depend on the steps before it.
    let plan = precision::plan(plan, pos)?;
    let plan = match rules.deferred_columns {
        true => deferred_columns::computed_columns(plan, pos)?,
        false => plan,
    };
    let plan = time_zone::plan(plan, zone, pos)?;
    let plan = non_deterministic::separate(plan, known_calls, guards_views, pos, rules)?;
    function_calls::separate(plan, call_numbers, pos, rules)
}

/// Optimizes a plan of [`prepare`] by itself.
pub(super) fn optimized(mut plan: LogicalPlan, pos: Pos, rules: PlanRules) -> Result<LogicalPlan> {
    // The optimizer makes few passes. Each call that it drops as unread, and each one that moves, may give it more to do.
    loop {
        let calls = function_calls::count(&plan);
        plan = optimize::optimize(plan, pos, rules)?;
        if calls == 0 {
            return Ok(plan);
        }
        let moved = function_calls::below_windows(plan, pos)?;
        plan = moved.data;
        if !moved.transformed && function_calls::count(&plan) >= calls {
            return Ok(plan);
        }
    }
}
