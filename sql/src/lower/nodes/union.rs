//! UNION ALL. It adds no operator: the next one reads all its inputs.

use super::Lower;
use crate::error::{Pos, Result};
use crate::lower::Lowering;
use crate::lower::branch::Branches;
use datafusion_common::DFSchema;
use datafusion_expr::Union;

impl Lower for Union {
    fn lower(&self, lowering: &mut Lowering<'_>, _output: &DFSchema, pos: Pos) -> Result<Branches> {
        let mut all = Vec::new();
        let path = lowering.path;
        for input in &self.inputs {
            // A stateful operator in one input is not on the path from the next input to the sink.
            lowering.path = path;
            all.extend(lowering.lower_plan(input, pos)?);
        }
        Ok(all)
    }
}
