//! Checks the dead-letter and late-rows tables of a planned job.

use crate::error::{PlanError, PlanErrorKind, Pos, Result};
use holdfast_dataflow::connector::ConnectorRegistry;
use holdfast_dataflow::dead_letter::SideOutput;
use holdfast_dataflow::graph::{JobGraph, OperatorNode, Vertex};
use holdfast_dataflow::late_rows::LATE_ROWS_TABLE;

/// Their connectors accept them as sinks, and no operator has two late-rows tables.
pub(super) fn check(graph: &JobGraph, registry: &dyn ConnectorRegistry) -> Result<()> {
    for vertex in &graph.vertices {
        check_one_late_rows_table(graph, vertex)?;
        for (side_output, uid, table) in graph.side_sinks(vertex) {
            let writes = |node: &&OperatorNode| node.uid == SideOutput::operator_of(&uid);
            let pos = vertex.chain.iter().find(writes).map(pos_of).unwrap_or_default();
            let kind = PlanErrorKind::InvalidSink {
                table: table.name.clone(),
            };
            registry.sink(table).map_err(|error| {
                PlanError::of_kind(kind, pos, format!("{} {error}", side_output.name())).caused_by(error)
            })?;
        }
    }
    Ok(())
}

/// After a union or a join, an operator cannot tell from which table a row has come.
fn check_one_late_rows_table(graph: &JobGraph, vertex: &Vertex) -> Result<()> {
    let Some((dropper, (_, chosen))) = vertex.late_row_dropper().zip(graph.late_rows_sink(vertex)) else {
        return Ok(());
    };
    let sources = graph.sources_of_late_rows(vertex).into_iter();
    let mut named = sources.filter_map(|source| source.table.late_rows.as_deref());
    match named.find(|table| table.name != chosen.name) {
        None => Ok(()),
        Some(other) => Err(PlanError::new(
            pos_of(dropper),
            format!(
                "the tables that '{}' reads name different late-rows tables, '{}' and '{}'; give them the same \
                 '{LATE_ROWS_TABLE}'",
                dropper.name, chosen.name, other.name
            ),
        )),
    }
}

fn pos_of(node: &OperatorNode) -> Pos {
    let line = node.lines.first().copied().unwrap_or_default();
    Pos { line, column: 1 }
}
