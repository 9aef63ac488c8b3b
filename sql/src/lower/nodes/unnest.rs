//! UNNEST.

use super::Lower;
use crate::error::{Pos, Result};
use crate::lower::Lowering;
use crate::lower::branch::{Branch, Branches, plain_schema};
use crate::lower::dag::{DagNode, Exchange};
use crate::plan;
use crate::plan::nodes::unnest::LogicalUnnest;
use datafusion_common::DFSchema;
use holdfast_dataflow::operator::{OperatorSpec, UnnestSpec};

impl Lower for LogicalUnnest {
    fn lower(&self, lowering: &mut Lowering<'_>, output: &DFSchema, _pos: Pos) -> Result<Branches> {
        let branch = lowering.unnest(self, output)?;
        Ok(lowering.with_lines(branch, [&self.array]))
    }
}

impl Lowering<'_> {
    fn unnest(&mut self, unnest: &LogicalUnnest, output: &DFSchema) -> Result<Branch> {
        let plan = &unnest.input;
        let input = self.input(
            plan,
            plan::columns(plan),
            std::slice::from_ref(&unnest.array),
            unnest.pos,
        )?;
        let column = input.indexes[0];
        let kept = (0..input.upstream.schema.fields().len())
            .filter(|kept| *kept != column)
            .collect();
        let node = DagNode {
            spec: OperatorSpec::Unnest(UnnestSpec {
                column,
                kept,
                ordinality: unnest.ordinality,
                outer: unnest.outer,
            }),
            schema: plain_schema(output),
            inputs: input.upstream.inputs,
            exchange: Exchange::Forward,
        };
        Ok(self.operator(node, "the UNNEST", unnest.pos))
    }
}
