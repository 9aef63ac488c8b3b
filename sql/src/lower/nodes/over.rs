//! Functions with `OVER`, and `ROW_NUMBER()` without a rank bound. The order, the bound and the runtime mode
//! choose the operator.

use super::Lower;
use super::sort::sort_keys;
use super::udf_aggregate::user_aggregate;
use crate::error::{PlanError, Pos, Result};
use crate::lower::Lowering;
use crate::lower::branch::{Branch, Branches};
use crate::lower::dag::{DagNode, Exchange};
use crate::lower::input::{append_fields, key};
use crate::lower::sink::SinkPath;
use crate::plan::nodes::over::LogicalOver;
use crate::plan::nodes::rank::LogicalRank;
use crate::plan::{self, ExtensionNode};
use arrow::datatypes::{DataType, Field};
use datafusion_common::DFSchema;
use datafusion_expr::{Expr, lit};
use holdfast_dataflow::operator::{
    BatchSortSpec, BuiltInAggregation, FrameUnit, OperatorSpec, OverAggregateSpec, OverFrame, OverFunction,
    OverWindowSpec, RankBound, RankWithTiesSpec, SortOutput, TiedRanking, UpdatingOverSpec,
};
use holdfast_functions::floats;
use std::sync::Arc;

impl Lower for LogicalOver {
    fn lower(&self, lowering: &mut Lowering<'_>, _output: &DFSchema, _pos: Pos) -> Result<Branches> {
        lowering.path = SinkPath::ThroughState;
        let branch = match self.bound {
            Some(bound) if lowering.is_batch => lowering.filtered_over(self, bound)?,
            _ => lowering.over(self)?,
        };
        Ok(lowering.with_lines(branch, &self.expressions()))
    }
}

impl Lowering<'_> {
    /// A rank that no condition has bounded.
    pub(super) fn row_numbers(&mut self, rank: &LogicalRank) -> Result<Branch> {
        if rank.newest_first {
            return Err(PlanError::new(
                rank.pos,
                "ROW_NUMBER() by descending processing time needs a rank bound: add a condition like rn = 1 in \
                 QUALIFY or in the WHERE of an outer query",
            ));
        }
        let unread = || (None, Arc::new(Field::new("$number", DataType::Int64, false)));
        let mut branch = self.over(&LogicalOver {
            input: rank.input.clone(),
            keys: rank.keys.clone(),
            order: rank.order.clone(),
            by_arrival: rank.order.is_empty(),
            frame: OverFrame {
                unit: FrameUnit::Rows,
                ..OverFrame::DEFAULT
            },
            arguments: Vec::new(),
            calls: vec![OverFunction::RowNumber],
            user_call: None,
            bound: None,
            results: vec![rank.number.clone().unwrap_or_else(unread)],
            pos: rank.pos,
        })?;
        let first = lit(i64::try_from(rank.first).unwrap_or(i64::MAX));
        let number = branch.columns.last().filter(|_| rank.first > 1);
        branch
            .filters
            .extend(number.map(|number| number.clone().gt_eq(first)));
        branch.columns.truncate(rank.width());
        Ok(branch)
    }

    /// A batch sort spills, whereas a Top-N would keep every partition in the state backend. The sort drops most rows beyond the
    /// bound as they come, and a filter drops the others.
    fn filtered_over(&mut self, over: &LogicalOver, bound: RankBound) -> Result<Branch> {
        let mut ranked = over.clone();
        let function = bound.ranking.function();
        let call = over.calls.iter().position(|call| *call == function);
        if call.is_none() {
            ranked.calls.push(function);
            ranked
                .results
                .push((None, Arc::new(Field::new("$rank", DataType::Int64, true))));
        }
        let mut branch = self.over(&ranked)?;
        let rank = &branch.columns[over.input.schema().fields().len() + call.unwrap_or(over.calls.len())];
        let last = lit(i64::try_from(bound.last).unwrap_or(i64::MAX));
        branch.filters.push(rank.clone().lt_eq(last));
        branch.columns.truncate(over.width());
        Ok(branch)
    }

    fn over(&mut self, over: &LogicalOver) -> Result<Branch> {
        let (plan, pos) = (&over.input, over.pos);
        let mut values: Vec<Expr> = over.expressions();
        for value in &mut values[..over.keys.len()] {
            *value = key(value, plan, floats::as_nested_key, self.rules);
        }
        let mut input = self.input(plan, plan::columns(plan), &values, pos)?;
        let (keys, rest) = input.indexes.split_at(over.keys.len());
        let (sorted, arguments) = rest.split_at(over.order.len());
        let window = OverWindowSpec {
            keys: keys.to_vec(),
            order: sort_keys(sorted, &over.order),
            frame: over.frame,
            arguments: arguments.to_vec(),
            calls: over.calls.clone(),
            bound: None,
        };
        let width = input.upstream.schema.fields().len();
        let cause = self.dag.update_cause(&input.upstream.inputs);
        let ttl_ms = self.exec_options.ttl_ms(None);
        let spec = if self.is_batch && !over.by_arrival && over.user_call.is_none() {
            OperatorSpec::BatchSort(BatchSortSpec {
                output: SortOutput::Over(OverWindowSpec {
                    bound: over.bound.filter(|_| cause.is_none()),
                    ..window
                }),
                keys: keys.to_vec(),
                width,
                retracts: cause.is_some(),
            })
        } else if let Some(problem) = streaming_problem(over, cause) {
            return Err(PlanError::new(pos, problem));
        } else if over.is_by_time() {
            // Time itself empties a frame of an interval.
            let expires = over.frame.unit == FrameUnit::Rows || over.frame.start.is_none();
            let ttl_ms = ttl_ms.filter(|_| expires);
            let spec = OverAggregateSpec { window, ttl_ms };
            match &over.user_call {
                Some(call) => {
                    let calls = vec![call.with_columns(|at| arguments[at])];
                    user_aggregate(BuiltInAggregation::Frames(spec), calls, cause, pos)?
                }
                None => OperatorSpec::OverAggregate(spec),
            }
        } else {
            let top = over.bound.map(|bound| RankWithTiesSpec {
                keys: window.keys.clone(),
                order: window.order.clone(),
                bound,
                numbers: Vec::new(),
                retracts: cause.is_some(),
                ttl_ms,
            });
            match (
                top,
                over.calls.iter().map(TiedRanking::of).collect::<Option<Vec<_>>>(),
            ) {
                (Some(top), Some(numbers)) => OperatorSpec::RankWithTies(RankWithTiesSpec { numbers, ..top }),
                // The other calls read only the rows within the bound.
                (top, _) => {
                    if let Some(top) = top {
                        self.dag.add_line(pos.line);
                        input.upstream = self.by_key(OperatorSpec::RankWithTies(top), input.upstream, keys);
                    }
                    OperatorSpec::UpdatingOver(UpdatingOverSpec {
                        window,
                        width,
                        ttl_ms,
                    })
                }
            }
        };
        let results = over.results.iter().map(|(_, field)| field);
        let node = DagNode {
            spec,
            schema: append_fields(&input.upstream.schema, results),
            inputs: input.upstream.inputs,
            exchange: Exchange::by(keys),
        };
        let mut branch = self.operator(node, "the OVER without an ascending time attribute", pos);
        branch.columns.drain(plan.schema().fields().len()..width);
        Ok(branch)
    }
}

/// Why a window cannot be computed as its rows arrive, if it cannot.
fn streaming_problem(over: &LogicalOver, update_cause: Option<&str>) -> Option<String> {
    let batch = match over.by_arrival {
        true => "order by a column and set 'execution.runtime-mode' to 'batch' for bounded tables",
        false => "set 'execution.runtime-mode' to 'batch' for bounded tables",
    };
    if let Some(call) = over.calls.iter().find(|call| call.looks_ahead()) {
        return Some(format!(
            "{} reads later rows, which a stream does not have yet: {batch}",
            call.name()
        ));
    }
    if over.order.is_empty() && !over.by_arrival {
        return Some(format!(
            "OVER needs ORDER BY in a stream: order by a time attribute, or {batch}"
        ));
    }
    if over.frame.end != Some(0) {
        return Some(format!(
            "a frame must end with CURRENT ROW in a stream: change it, or {batch}"
        ));
    }
    match (over.is_by_time(), update_cause) {
        (true, Some(cause)) => Some(format!(
            "OVER by a time attribute needs append-only input, but {cause} produces updates or deletes: order by \
             another column"
        )),
        (false, _) if over.frame.start.is_some() => Some(format!(
            "a frame that does not start with UNBOUNDED PRECEDING needs an ascending time attribute as its only \
             order in a stream: order by a WATERMARK or PROCTIME() column, or {batch}"
        )),
        _ => None,
    }
}
