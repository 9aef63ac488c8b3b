//! GROUP BY without a window, and DISTINCT.

use super::Lower;
use super::udf_aggregate::{AggregateColumns, user_aggregate, user_call};
use crate::error::{PlanError, Pos, Result};
use crate::lower::Lowering;
use crate::lower::branch::{Branch, Branches};
use crate::lower::dag::{DagNode, Exchange};
use crate::lower::input;
use crate::lower::sink::SinkPath;
use crate::plan::nodes::group_aggregate::LogicalGroupAggregate;
use datafusion_common::DFSchema;
use datafusion_expr::Expr;
use holdfast_dataflow::operator::{AggregateSpec, BuiltInAggregation, GroupAggregateSpec, OperatorSpec};
use holdfast_functions::aggregate::function_of;
use holdfast_functions::floats;

impl Lower for LogicalGroupAggregate {
    fn lower(&self, lowering: &mut Lowering<'_>, output: &DFSchema, _pos: Pos) -> Result<Branches> {
        lowering.path = SinkPath::ThroughState;
        let branch = lowering.group_aggregate(self, output)?;
        Ok(lowering.with_lines(branch, self.keys.iter().chain(&self.calls)))
    }
}

impl Lowering<'_> {
    fn group_aggregate(&mut self, group: &LogicalGroupAggregate, output: &DFSchema) -> Result<Branch> {
        let pos = group.pos;
        if group.needs_whole_groups && !self.is_batch {
            return Err(PlanError::new(
                pos,
                "a pandas aggregate function needs all rows of a group, which a stream has only in a window: group by a \
                 window, use a general Python aggregate function, or set 'execution.runtime-mode' to 'batch'",
            ));
        }
        let keys = &group.keys;
        let mut values = input::keys(keys, &group.input, floats::as_key, self.rules);
        let mut aggregates = Vec::new();
        let mut user_calls = Vec::new();
        for (call, (_, result)) in group.calls.iter().zip(&group.results) {
            let mut request = |value: &Expr| {
                values.push(value.clone());
                values.len() - 1
            };
            if let Some(call) = user_call(call, |value| Ok(request(value)))? {
                user_calls.push(call);
                continue;
            }
            let (Expr::AggregateFunction(called), Some(function)) = (call, function_of(call)) else {
                return Err(PlanError::new(pos, format!("{call} is not an aggregate call")));
            };
            aggregates.push(AggregateSpec {
                function,
                argument: called.params.args.first().map(&mut request),
                filter: called.params.filter.as_deref().map(&mut request),
                distinct: called.params.distinct,
                result: result.data_type().clone(),
            });
        }
        let input = self.input(&group.input, Vec::new(), &values, pos)?;
        for aggregate in &mut aggregates {
            aggregate.argument = aggregate.argument.map(|value| input.indexes[value]);
            aggregate.filter = aggregate.filter.map(|value| input.indexes[value]);
        }
        let keys = input.indexes[..keys.len()].to_vec();
        let what = if keys.is_empty() {
            "the aggregate"
        } else {
            "the GROUP BY without window_start and window_end"
        };
        let exchange = Exchange::by(&keys);
        let cause = self.dag.update_cause(&input.upstream.inputs);
        // DISTINCT never updates a row, and an aggregate without keys has a row also for an empty input.
        let updates_groups = !keys.is_empty() && !aggregates.is_empty() && user_calls.is_empty();
        let spec = GroupAggregateSpec {
            is_final: self.emits_final_rows && self.rules.batch_plans && updates_groups && cause.is_none(),
            keys,
            aggregates,
            retracts: cause.is_some(),
            mini_batch: self.exec_options.mini_batch(pos)?.or(self.batch_mini_batch()),
            ttl_ms: self.exec_options.ttl_ms(group.ttl_ms),
        };
        let spec = if user_calls.is_empty() {
            OperatorSpec::GroupAggregate(spec)
        } else {
            let groups = BuiltInAggregation::Groups {
                has_row_without_input: spec.keys.is_empty() && self.emits_final_rows,
                spec,
            };
            let calls = user_calls
                .iter()
                .map(|call| call.with_columns(|value| input.indexes[value]));
            user_aggregate(groups, calls.collect(), cause, pos)?
        };
        let columns = AggregateColumns::new(group.keys.len(), &group.calls);
        let node = DagNode {
            exchange,
            spec,
            schema: columns.schema(output),
            inputs: input.upstream.inputs,
        };
        let mut branch = self.operator(node, what, pos);
        branch.columns = columns.in_plan_order(branch.columns);
        Ok(branch)
    }
}
