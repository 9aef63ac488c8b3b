//! `SESSION`. Its rows get an operator that keeps them until their sessions end. An aggregation by the same keys takes that
//! operator's place, and keeps aggregates instead.

use super::dag::{Dag, Exchange, Node};
use super::flow::{Base, Branch, Lowering, column, with_window};
use super::input::beside;
use super::retractions::Lineage;
use crate::error::{self, PlanError, Pos, Result};
use crate::functions::floats;
use crate::nodes::{Shape, WindowTvf, Windows};
use datafusion_expr::Expr;
use holdfast_dataflow::operator::{OperatorSpec, SessionAssignSpec};
use std::collections::HashSet;
use std::sync::Arc;

impl Lowering<'_> {
    pub(super) fn sessions(&mut self, tvf: &WindowTvf, pos: Pos) -> Result<Branch> {
        let flow = self.flow(&tvf.input, pos)?;
        let input = self.settle(flow, tvf.input.schema(), pos)?;
        let width = input.columns.len();
        let place = |column| tvf.input.schema().index_of_column(column).map_err(error::at(pos));
        let partitioned_by = tvf.keys.iter().map(place).collect::<Result<Vec<_>>>()?;
        let (input, keys) = self.with_canonical_keys(input, &partitioned_by, pos)?;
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
        self.dag.set_lineage(id, Lineage::Sessions { partitioned_by });
        let base = Base {
            inputs: vec![id],
            schema,
            window: None,
        };
        let mut branch = base.all();
        branch.columns.drain(width..input.schema.fields().len());
        Ok(branch)
    }

    /// Appends a copy with one zero and one NaN of each nested key that has floats, so that the rows keep their own values.
    /// Also returns where the keys are then.
    fn with_canonical_keys(
        &mut self,
        mut input: Branch,
        keys: &[usize],
        pos: Pos,
    ) -> Result<(Base, Vec<usize>)> {
        let mut fields = input.base.schema.fields().to_vec();
        let mut keys = keys.to_vec();
        for key in &mut keys {
            let field = Arc::clone(&fields[*key]);
            let canonical = floats::as_nested_key(input.columns[*key].clone(), field.data_type());
            if canonical != input.columns[*key] {
                *key = fields.len();
                fields.push(field);
                input.columns.push(canonical);
            }
        }
        if fields.len() == input.base.schema.fields().len() {
            return Ok((input.base, keys));
        }
        Ok((self.materialize(vec![input], &beside(&fields), pos)?, keys))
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
        let (OperatorSpec::SessionAssign(spec), Lineage::Sessions { partitioned_by }) =
            (&node.spec, self.dag.lineage(*id))
        else {
            return None;
        };
        let grouped: HashSet<Expr> = keys.iter().map(|key| branch.columns[*key].clone()).collect();
        let partitioned = partitioned_by
            .iter()
            .map(|key| column(&node.schema, *key))
            .collect();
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
