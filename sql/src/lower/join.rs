//! Joins of two inputs: regular ones, and those that an interval or a window bounds.

use super::dag::{Exchange, Node};
use super::flow::{Branch, Lowering, column, ordered_conjunction, substitute};
use super::input::{beside, key};
use crate::error::{self, PlanError, Pos, Result};
use crate::functions::floats;
use crate::level;
use crate::lookup::Columns;
use crate::nodes;
use crate::operation::join::{Bound, Terms};
use crate::operation::{self, Joining, Operation};
use crate::physical::Compiler;
use arrow::datatypes::Schema;
use datafusion_expr::Expr;
use holdfast_common::features::NULL_JOIN_KEYS;
use holdfast_dataflow::expr::ExprRef;
use holdfast_dataflow::operator::{JoinKind, JoinSide, JoinSpec, JoinTime, OperatorSpec};

impl Lowering<'_> {
    pub(super) fn join(&mut self, join: &Operation, joining: Joining) -> Result<Branch> {
        let pos = join.pos;
        let props: Vec<_> = join.inputs.iter().map(nodes::props).collect();
        let Terms { keys, bound, rest } = Terms::of(join, &props);
        let mut side = |side: usize| {
            let values: Vec<Expr> = keys
                .iter()
                .map(|of_pair| key(&of_pair.values[side], &join.inputs[side], floats::as_nested_key))
                .collect();
            self.input(
                &join.inputs[side],
                operation::columns(&join.inputs[side]),
                &values,
                pos,
            )
        };
        let (left, right) = (side(0)?, side(1)?);
        let inputs = [&left.base.inputs[..], &right.base.inputs[..]].concat();
        if let (Some(bound), Some(cause)) = (bound, self.dag.changes(&inputs)) {
            return Err(refusal(bound, cause, pos));
        }
        // Each side has the plan's columns first, and behind them the keys that are computed.
        let pair = beside(left.base.schema.fields().iter().chain(right.base.schema.fields()));
        let widths = [0, 1].map(|side| join.inputs[side].schema().fields().len());
        let right_places = (left.base.schema.fields().len()..).take(widths[1]);
        let mut columns: Vec<Expr> = (0..widths[0])
            .chain(right_places)
            .map(|place| column(&pair, place))
            .collect();
        let condition = compiled(over_pair(join, &rest, &columns)?, &pair, pos)?;
        let side = |keys: &[usize], inputs: &[usize], hinted_ms| JoinSide {
            keys: keys.to_vec(),
            ttl_ms: self.tuning.ttl_ms(hinted_ms).filter(|_| bound.is_none()),
            checks_null_keys: level::reached(NULL_JOIN_KEYS) && self.dag.changes(inputs).is_some(),
            forwards_deletes: None,
        };
        let spec = JoinSpec {
            kind: joining.kind,
            sides: [
                side(&left.places, &left.base.inputs, joining.ttl_ms[0]),
                side(&right.places, &right.base.inputs, joining.ttl_ms[1]),
            ],
            nulls_equal: keys.iter().map(|key| key.nulls_equal).collect(),
            condition,
            time: bound.map(|bound| match bound {
                Bound::Interval {
                    times,
                    lower_ms,
                    upper_ms,
                } => JoinTime::Interval {
                    columns: times,
                    lower_ms,
                    upper_ms,
                },
                Bound::Window { ends, windows } => JoinTime::Window {
                    ends,
                    zone: windows.zone(self.zone),
                },
            }),
        };
        let what = match joining.kind {
            JoinKind::Anti => "the NOT IN, NOT EXISTS or EXCEPT",
            _ => "the outer join or subquery",
        };
        if !joining.pairs() {
            columns.truncate(widths[0]);
        }
        let node = Node {
            spec: OperatorSpec::Join(spec),
            schema: if joining.pairs() { pair } else { left.base.schema },
            exchange: Exchange::Sides {
                left_inputs: left.base.inputs.len(),
                keys: [left.places, right.places],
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
pub(super) fn over_pair(join: &Operation, conditions: &[Expr], columns: &[Expr]) -> Result<Vec<Expr>> {
    let both = join.inputs[0]
        .schema()
        .join(join.inputs[1].schema())
        .map_err(error::at(join.pos))?;
    let both = Columns::new(&both);
    conditions
        .iter()
        .map(|condition| substitute(condition, &both, columns, join.pos))
        .collect()
}

/// All conditions as one, if there are any.
pub(super) fn compiled(conditions: Vec<Expr>, pair: &Schema, pos: Pos) -> Result<Option<ExprRef>> {
    ordered_conjunction(conditions)
        .map(|condition| Compiler::new(pair).compile(&condition, pos))
        .transpose()
}

fn refusal(bound: Bound, cause: &str, pos: Pos) -> PlanError {
    let (name, time) = match bound {
        Bound::Interval { .. } => ("an interval join", "one of its times"),
        Bound::Window { .. } => ("a window join", "window_end"),
    };
    PlanError::new(
        pos,
        format!(
            "{name} takes new rows only, but {cause} also updates or deletes rows: CAST {time} to TIMESTAMP(6) for a regular \
             join, which keeps its rows"
        ),
    )
}
