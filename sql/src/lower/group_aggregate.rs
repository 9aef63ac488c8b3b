//! GROUP BY without a window, and DISTINCT.

use super::dag::{Exchange, Node};
use super::flow::{Branch, Lowering, plain_schema};
use super::input::key;
use crate::bind::aggregate::function_of;
use crate::error::{PlanError, Result};
use crate::functions::floats;
use crate::operation::Operation;
use datafusion_expr::Expr;
use datafusion_expr::logical_plan::UserDefinedLogicalNodeCore;
use holdfast_dataflow::operator::{AggregateSpec, GroupAggregateSpec, OperatorSpec};

impl Lowering<'_> {
    pub(super) fn group_aggregate(
        &mut self,
        group: &Operation,
        hinted_ttl_ms: Option<i64>,
    ) -> Result<Branch> {
        let (pos, keys) = (group.pos, group.keys());
        let as_key = |value| key(value, &group.inputs[0], floats::as_key);
        let mut values: Vec<Expr> = keys.iter().map(as_key).collect();
        let mut aggregates = Vec::new();
        for (call, (_, result)) in group.exprs[keys.len()..].iter().zip(&group.added) {
            let (Expr::AggregateFunction(called), Some(function)) = (call, function_of(call)) else {
                return Err(PlanError::new(pos, format!("{call} is no aggregate")));
            };
            let mut ask = |value: &Expr| {
                values.push(value.clone());
                values.len() - 1
            };
            aggregates.push(AggregateSpec {
                function,
                argument: called.params.args.first().map(&mut ask),
                filter: called.params.filter.as_deref().map(&mut ask),
                distinct: called.params.distinct,
                result: result.data_type().clone(),
            });
        }
        let input = self.input(&group.inputs[0], Vec::new(), &values, pos)?;
        for aggregate in &mut aggregates {
            aggregate.argument = aggregate.argument.map(|asked| input.places[asked]);
            aggregate.filter = aggregate.filter.map(|asked| input.places[asked]);
        }
        let keys = input.places[..keys.len()].to_vec();
        let what = if keys.is_empty() {
            "the aggregate"
        } else {
            "the GROUP BY without window_start and window_end"
        };
        let node = Node {
            exchange: Exchange::by(&keys),
            spec: OperatorSpec::GroupAggregate(GroupAggregateSpec {
                keys,
                aggregates,
                retracts: self.dag.changes(&input.base.inputs).is_some(),
                mini_batch: self.tuning.mini_batch(pos)?,
                ttl_ms: self.tuning.ttl_ms(hinted_ttl_ms),
            }),
            schema: plain_schema(group.schema()),
            inputs: input.base.inputs,
        };
        Ok(self.operator(node, what, pos))
    }
}
