//! UNNEST.

use super::dag::{Exchange, Node};
use super::flow::{Branch, Lowering, plain_schema};
use crate::error::Result;
use crate::operation::{self, Operation};
use datafusion_expr::logical_plan::UserDefinedLogicalNodeCore;
use holdfast_dataflow::operator::{OperatorSpec, UnnestSpec};

impl Lowering<'_> {
    pub(super) fn unnest(&mut self, unnest: &Operation, ordinality: bool, outer: bool) -> Result<Branch> {
        let plan = &unnest.inputs[0];
        let input = self.input(plan, operation::columns(plan), &unnest.exprs, unnest.pos)?;
        let column = input.places[0];
        let kept = (0..input.base.schema.fields().len())
            .filter(|kept| *kept != column)
            .collect();
        let node = Node {
            spec: OperatorSpec::Unnest(UnnestSpec {
                column,
                kept,
                ordinality,
                outer,
            }),
            schema: plain_schema(unnest.schema()),
            inputs: input.base.inputs,
            exchange: Exchange::Forward,
        };
        Ok(self.operator(node, "the UNNEST", unnest.pos))
    }
}
