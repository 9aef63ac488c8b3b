//! Joins of two streams: regular, interval and window joins.

use super::Lower;
use crate::columns::ColumnResolver;
use crate::error::{self, PlanError, Pos, Result};
use crate::lower::Lowering;
use crate::lower::branch::{Branch, Branches, column, ordered_conjunction, substitute};
use crate::lower::dag::{DagNode, Exchange};
use crate::lower::input::{self, append_fields};
use crate::lower::sink::SinkPath;
use crate::physical::Compiler;
use crate::plan;
use crate::plan::nodes::join::{JoinInfo, JoinTimeBound, LogicalJoin};
use arrow::datatypes::Schema;
use datafusion_common::DFSchema;
use datafusion_expr::Expr;
use holdfast_dataflow::expr::ExprRef;
use holdfast_dataflow::operator::{JoinKind, JoinSide, JoinSpec, JoinTime, OperatorSpec};
use holdfast_functions::floats;

impl Lower for LogicalJoin {
    fn lower(&self, lowering: &mut Lowering<'_>, _output: &DFSchema, _pos: Pos) -> Result<Branches> {
        lowering.path = SinkPath::ThroughState;
        let branch = lowering.join(self)?;
        Ok(lowering.with_lines(branch, &self.conditions))
    }
}

impl Lowering<'_> {
    fn join(&mut self, join: &LogicalJoin) -> Result<Branch> {
        let pos = join.pos;
        let attributes: Vec<_> = join.inputs.iter().map(plan::time_attributes).collect();
        let JoinInfo { keys, bound, rest } = JoinInfo::of(join, &attributes);
        let side = |lowering: &mut Self, side: usize| {
            let values = Vec::from_iter(keys.iter().map(|of_pair| of_pair.values[side].clone()));
            let values = input::keys(&values, &join.inputs[side], floats::as_nested_key, lowering.rules);
            lowering.input(
                &join.inputs[side],
                plan::columns(&join.inputs[side]),
                &values,
                pos,
            )
        };
        let left = side(self, 0)?;
        self.unshared_sources = self.sources_to_avoid(&left.upstream.inputs, &join.inputs[1]);
        let right = side(self, 1)?;
        self.unshared_sources.clear();
        let inputs = [&left.upstream.inputs[..], &right.upstream.inputs[..]].concat();
        if let (Some(bound), Some(cause)) = (bound, self.dag.update_cause(&inputs)) {
            return Err(rejection(bound, cause, pos));
        }
        // Each side has the plan's columns first, and after them the keys that are computed.
        let pair = append_fields(&left.upstream.schema, right.upstream.schema.fields());
        let widths = [0, 1].map(|side| join.inputs[side].schema().fields().len());
        let right_indexes = (left.upstream.schema.fields().len()..).take(widths[1]);
        let mut columns: Vec<Expr> = (0..widths[0])
            .chain(right_indexes)
            .map(|index| column(&pair, index))
            .collect();
        let condition = compiled(over_pair(join, &rest, &columns)?, &pair, pos)?;
        let side = |keys: &[usize], inputs: &[usize], hinted_ms| JoinSide {
            keys: keys.to_vec(),
            ttl_ms: self.exec_options.ttl_ms(hinted_ms).filter(|_| bound.is_none()),
            checks_null_keys: self.rules.null_join_keys && self.dag.update_cause(inputs).is_some(),
            forwards_deletes: None,
        };
        let spec = JoinSpec {
            kind: join.options.kind,
            sides: [
                side(&left.indexes, &left.upstream.inputs, join.options.ttl_ms[0]),
                side(&right.indexes, &right.upstream.inputs, join.options.ttl_ms[1]),
            ],
            nulls_equal: keys.iter().map(|key| key.nulls_equal).collect(),
            condition,
            time: bound.map(|bound| match bound {
                JoinTimeBound::Interval {
                    times,
                    lower_ms,
                    upper_ms,
                } => JoinTime::Interval {
                    columns: times,
                    lower_ms,
                    upper_ms,
                },
                JoinTimeBound::Window { ends, windows } => JoinTime::Window {
                    ends,
                    zone: windows.zone(self.zone),
                },
            }),
        };
        let what = match join.options.kind {
            JoinKind::Anti => "the NOT IN, NOT EXISTS or EXCEPT",
            _ => "the outer join or subquery",
        };
        if !join.options.emits_both_sides() {
            columns.truncate(widths[0]);
        }
        let node = DagNode {
            spec: OperatorSpec::Join(spec),
            schema: if join.options.emits_both_sides() {
                pair
            } else {
                left.upstream.schema
            },
            exchange: Exchange::Sides {
                left_inputs: left.upstream.inputs.len(),
                keys: [left.indexes, right.indexes],
            },
            inputs,
        };
        Ok(Branch {
            columns,
            ..self.operator(node, what, pos)
        })
    }
}

/// Conditions over both inputs of a join, with `columns` for the columns of these.
pub(super) fn over_pair(join: &LogicalJoin, conditions: &[Expr], columns: &[Expr]) -> Result<Vec<Expr>> {
    let both = join.inputs[0]
        .schema()
        .join(join.inputs[1].schema())
        .map_err(error::at(join.pos))?;
    let both = ColumnResolver::new(&both);
    conditions
        .iter()
        .map(|condition| substitute(condition, &both, columns, join.pos))
        .collect()
}

pub(super) fn compiled(conditions: Vec<Expr>, pair: &Schema, pos: Pos) -> Result<Option<ExprRef>> {
    ordered_conjunction(conditions)
        .map(|condition| Compiler::new(pair).compile(&condition, pos))
        .transpose()
}

fn rejection(bound: JoinTimeBound, cause: &str, pos: Pos) -> PlanError {
    let (name, time) = match bound {
        JoinTimeBound::Interval { .. } => ("an interval join", "one of its times"),
        JoinTimeBound::Window { .. } => ("a window join", "window_end"),
    };
    PlanError::new(
        pos,
        format!(
            "{name} needs append-only input, but {cause} produces updates or deletes: CAST {time} to TIMESTAMP(6) \
             for a regular join, which keeps all rows in state"
        ),
    )
}
