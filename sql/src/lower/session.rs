//! `SESSION`. Its rows get an operator that keeps them until their sessions end. An aggregation by the same keys takes that
//! operator's place, and keeps aggregates instead.

use super::dag::{Dag, Exchange, Node};
use super::flow::{Base, Branch, Lowering, column, with_window};
use crate::error::{self, PlanError, Pos, Result};
use crate::nodes::{Shape, WindowTvf, Windows};
use datafusion_expr::Expr;
use holdfast_dataflow::operator::{OperatorSpec, SessionAssignSpec};
use std::collections::HashSet;
use std::sync::Arc;

impl Lowering<'_> {
    pub(super) fn sessions(&mut self, tvf: &WindowTvf, pos: Pos) -> Result<Branch> {
        let flow = self.flow(&tvf.input, pos)?;
        let input = self.settle(flow, tvf.input.schema(), pos)?.base;
        let place = |column| tvf.input.schema().index_of_column(column).map_err(error::at(pos));
        let keys = tvf.keys.iter().map(place).collect::<Result<Vec<_>>>()?;
        let time_column = place(&tvf.time)?;
        let schema = with_window(&input.schema, time_column);
        self.dag.note(tvf.line());
        let id = self.dag.add(Node {
            exchange: Exchange::by(&keys),
            spec: OperatorSpec::SessionAssign(SessionAssignSpec {
                gap_ms: tvf.windows.size_ms,
                zone: tvf.windows.zone(self.zone),
                time_column,
                processing_time: tvf.windows.processing_time,
                keys,
            }),
            schema: Arc::clone(&schema),
            inputs: input.inputs,
        });
        Ok(Base {
            inputs: vec![id],
            schema,
            window: None,
        }
        .all())
    }

    /// A branch with its sessions still to be found, if they are those of the columns `keys`. As in Flink, its filters then
    /// leave rows out before there are sessions.
    pub(super) fn before_sessions(
        &self,
        branch: &Branch,
        windows: Windows,
        keys: &[usize],
    ) -> Option<Branch> {
        let ([id], None) = (&branch.base.inputs[..], branch.base.window) else {
            return None;
        };
        let node = &self.dag.nodes[*id];
        let OperatorSpec::SessionAssign(spec) = &node.spec else {
            return None;
        };
        let grouped: HashSet<Expr> = keys.iter().map(|key| branch.columns[*key].clone()).collect();
        let partitioned = spec.keys.iter().map(|key| column(&node.schema, *key)).collect();
        (windows.shape == Shape::GroupSessions || grouped == partitioned).then(|| Branch {
            base: Base {
                inputs: node.inputs.clone(),
                schema: Arc::clone(&node.schema),
                window: Some((windows, spec.time_column, self.dag.lines(*id)[0])),
            },
            ..branch.clone()
        })
    }
}

/// Refuses sessions of rows that change, where no aggregation has taken their place.
pub(super) fn check_inserts(dag: &Dag) -> Result<()> {
    for (id, node) in dag.nodes.iter().enumerate() {
        if let (OperatorSpec::SessionAssign(_), Some(cause)) = (&node.spec, dag.changes(&node.inputs)) {
            let line = dag.lines(id).first().copied().unwrap_or_default();
            return Err(PlanError::new(
                Pos { line, column: 1 },
                format!(
                    "SESSION takes new rows only, but {cause} also updates or deletes rows: aggregate them, with GROUP BY \
                     window_start, window_end and the columns of PARTITION BY"
                ),
            ));
        }
    }
    Ok(())
}
