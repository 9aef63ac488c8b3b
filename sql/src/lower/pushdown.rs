//! Filter pushdown into sources: derives from the filters that follow a source which partitions and rows it need not read. It
//! runs once all operators are known, because all readers of a table share one source. The filters stay in the plan.

use super::branch::substitute;
use super::dag::Dag;
use super::retractions::OperatorLineage;
use super::{partition_pruning, scan_filter};
use crate::columns::ColumnResolver;
use datafusion_common::DFSchema;
use datafusion_expr::Expr;
use holdfast_dataflow::connector::Source;
use holdfast_dataflow::operator::{EventTimeRole, OperatorSpec};
use std::collections::BTreeMap;
use std::sync::Arc;

/// What the pushdown needs of a source beside its operator.
pub(super) struct ScannedSource {
    /// Its columns, as expressions over the physical ones.
    pub columns: Vec<Expr>,
    pub connector: Arc<dyn Source>,
}

/// Gives the sources with these ids their filters.
pub(super) fn mark(dag: &mut Dag, sources: &BTreeMap<usize, ScannedSource>) {
    let uses_event_time = uses_event_time(dag);
    for (id, scanned) in sources {
        let Some(readers) = filters_of_readers(dag, *id, &scanned.columns) else {
            continue;
        };
        let OperatorSpec::Source(source) = &mut dag.nodes[*id].spec else {
            continue;
        };
        // An update that a filter drops may delete its key.
        if source.changes {
            continue;
        }
        // Event time also advances by the rows that a filter drops. Without them it may stop, unless the input ends.
        let has_event_time = uses_event_time && source.watermark.is_some();
        let table = &mut source.table;
        if source.bounded || !has_event_time {
            table.partition_filter = partition_pruning::filter_of(table, &readers);
        }
        // A source may ignore a scan filter, and that must not decide which rows are late or become dead letters.
        if !has_event_time && table.dead_letter.is_none() {
            table.scan_filter = scan_filter::filter_of(&table.schema, scanned.connector.as_ref(), &readers);
        }
    }
}

/// For each operator that reads a source, its filters over the physical columns. `None` if one of them has no filter.
fn filters_of_readers(dag: &Dag, id: usize, columns: &[Expr]) -> Option<Vec<Vec<Expr>>> {
    let output = DFSchema::try_from(Arc::clone(&dag.nodes[id].schema)).ok()?;
    let output = ColumnResolver::new(&output);
    let filters_of = |consumer: usize| match dag.lineage(consumer) {
        OperatorLineage::Calc { filters, pos, .. } if !filters.is_empty() => {
            let physical = |filter| substitute(filter, &output, columns, *pos).ok();
            filters.iter().map(physical).collect::<Option<Vec<Expr>>>()
        }
        _ => None,
    };
    dag.consumer_ids(id).map(filters_of).collect()
}

fn uses_event_time(dag: &Dag) -> bool {
    dag.nodes.iter().any(|node| {
        let semantics = node.spec.semantics();
        !matches!(semantics.event_time, EventTimeRole::Ignores)
            || semantics
                .expressions
                .iter()
                .any(|expression| expression.reads_watermark())
    })
}
