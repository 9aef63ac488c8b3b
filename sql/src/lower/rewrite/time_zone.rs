//! Puts bound expressions into the job's time zone. Binding knows no zone: as in Flink, tables and views get the zone of the
//! job that reads them, also if it is set after them.

use crate::error::{self, Pos, Result};
use crate::plan::Template;
use arrow::datatypes::DataType;
use datafusion_common::ScalarValue;
use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_expr::{Expr, LogicalPlan};
use holdfast_dataflow::zone::Zone;
use holdfast_functions::{BoundFunction, time};

/// A plan as it was bound, before constants are folded.
pub(super) fn plan(plan: LogicalPlan, zone: Zone, pos: Pos) -> Result<LogicalPlan> {
    if zone.is_utc() {
        return Ok(plan);
    }
    let moved = plan.transform_up(|node| node.map_expressions(|expr| moved(expr, zone)));
    moved.map(|plan| plan.data).map_err(error::at(pos))
}

pub(crate) fn expr(expr: &Expr, zone: Zone, pos: Pos) -> Result<Expr> {
    moved(expr.clone(), zone)
        .map(|expr| expr.data)
        .map_err(error::at(pos))
}

fn moved(expr: Expr, zone: Zone) -> datafusion_common::Result<Transformed<Expr>> {
    expr.transform_up(|e| {
        if Template::of(&e).is_some() {
            return Template::map_body(e, |body, _| moved(body, zone));
        }
        Ok(match (BoundFunction::of(&e).cloned(), e) {
            (Some(function), Expr::ScalarFunction(call)) => {
                Transformed::yes(function.zone(zone).call(call.args))
            }
            // Binding makes such a constant only from a text, which names a time on the zone's clocks.
            (_, Expr::Literal(value, _)) if matches!(value.data_type(), DataType::Timestamp(_, Some(_))) => {
                let local = std::iter::once(time::instant_at(&value.to_array()?, 0));
                let instant = time::from_locals(local, &value.data_type(), zone)?;
                Transformed::yes(Expr::Literal(ScalarValue::try_from_array(&instant, 0)?, None))
            }
            (_, e) => Transformed::no(e),
        })
    })
}
