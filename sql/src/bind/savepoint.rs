//! The table function `savepoint_metadata('PATH')`: the operators of a savepoint, in Flink's columns.

use crate::catalog::{CatalogTable, ScanSource};
use crate::error::{self, PlanError, Pos, Result};
use arrow::datatypes::{DataType, Field, Schema};
use datafusion_expr::{LogicalPlan, LogicalPlanBuilder};
use holdfast_dataflow::connector::SAVEPOINT_METADATA;
use holdfast_dataflow::graph::TableSpec;
use sqlparser::ast::{Expr, FunctionArg, FunctionArgExpr, Value};
use std::sync::Arc;

const COLUMNS: [(&str, DataType); 9] = [
    ("checkpoint-id", DataType::Int64),
    ("operator-name", DataType::Utf8),
    ("operator-uid", DataType::Utf8),
    ("operator-uid-hash", DataType::Utf8),
    ("operator-parallelism", DataType::Int32),
    ("operator-max-parallelism", DataType::Int32),
    ("operator-subtask-state-count", DataType::Int32),
    ("operator-coordinator-state-size-in-bytes", DataType::Int64),
    ("operator-total-size-in-bytes", DataType::Int64),
];

pub(super) fn metadata(args: &[FunctionArg], pos: Pos) -> Result<LogicalPlan> {
    let path = match args {
        [FunctionArg::Unnamed(FunctionArgExpr::Expr(Expr::Value(value)))] => Some(&value.value),
        _ => None,
    };
    let Some(Value::SingleQuotedString(path)) = path else {
        return Err(PlanError::new(
            pos,
            "savepoint_metadata takes the path of a savepoint in single quotes",
        ));
    };
    let fields = COLUMNS.map(|(name, ty)| Field::new(name, ty, true));
    let spec = TableSpec {
        name: SAVEPOINT_METADATA.to_owned(),
        connector: SAVEPOINT_METADATA.to_owned(),
        options: [("state.path".to_owned(), path.clone())].into(),
        schema: Arc::new(Schema::new(fields.to_vec())),
        ..TableSpec::default()
    };
    let source = Arc::new(ScanSource(Arc::new(CatalogTable::plain(spec, pos))));
    LogicalPlanBuilder::scan(SAVEPOINT_METADATA, source, None)
        .and_then(LogicalPlanBuilder::build)
        .map_err(error::at(pos))
}
