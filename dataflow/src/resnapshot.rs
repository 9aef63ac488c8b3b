//! Resnapshots: a source of changes reads its table again while the job keeps its state.
//!
//! The source puts a [`SnapshotMarker`] before and after the rows. An operator that keeps the table's rows by key emits only
//! the rows that differ, and at the end deletes those that did not come. This file finds those operators in a job graph.

use crate::cascade::RowCascade;
use crate::compatibility::table::takes_upserts;
use crate::connector::ConnectorError;
use crate::descriptor::SinkKind;
use crate::expr::{CallMeaning, ExprRef, Term};
use crate::graph::{JobGraph, OperatorNode, Partitioning, TableSpec, Vertex};
use crate::operator::OperatorSpec;
use crate::retractions::{RepeatedRows, RetractionRule};
use crate::warnings::Warnings;
use crate::write_lease::WriteLease;
use arrow::datatypes::DataType;
use holdfast_common::{AttemptId, JobId, VertexId};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Calls [`crate::connector::Sink::truncate`] of each of a source's [`JobGraph::truncated_sinks`]. It blocks.
pub type TruncateSinks = Arc<dyn Fn(&WrittenRows) -> Result<(), ConnectorError> + Send + Sync>;

/// The rows that a job has of a table. A sink's table is emptied only if it has exactly these.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WrittenRows {
    pub count: u64,
    /// `None` if only their number is known.
    pub keys: Option<KeyChecksum>,
}

/// Who empties a sink's table.
#[derive(Debug, Clone)]
pub struct TruncateContext {
    pub job: JobId,
    pub attempt: AttemptId,
    /// A replaced attempt would delete the rows that its successor has loaded under the same keys.
    pub lease: WriteLease,
    pub warnings: Arc<Warnings>,
    /// See [`TruncatedSink::has_constant_key`].
    pub has_constant_key: bool,
}

/// The sum of a hash of each row's key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyChecksum {
    /// The hashed columns, in the table's physical schema.
    pub columns: Vec<usize>,
    /// It wraps.
    pub sum: u64,
}

impl KeyChecksum {
    /// Whether a key column of this type is hashed. Databases round the values of other types, or spell them differently.
    #[must_use]
    pub fn covers(data_type: &DataType) -> bool {
        data_type.is_integer() || matches!(data_type, DataType::Utf8 | DataType::Decimal128(_, 0))
    }
}

/// A sink that is emptied when its source's table is truncated.
#[derive(Debug)]
pub struct TruncatedSink<'a> {
    pub table: &'a TableSpec,
    pub columns: CopiedColumns,
    /// A column of its key is a constant or metadata, as in a table that several shards share. Their other key columns may be
    /// equal, so no checksum shows whose rows the table has.
    pub has_constant_key: bool,
}

impl<'a> TruncatedSink<'a> {
    pub(crate) fn new(source: &TableSpec, projections: &[&[ExprRef]], sink: &'a TableSpec) -> Self {
        let origin = |column: usize| {
            let mut backwards = projections.iter().rev();
            backwards.try_fold(column, |column, projection| {
                copied_column(projection.get(column)?)
            })
        };
        let fields = sink.schema.fields().iter().enumerate();
        let origins =
            fields.map(|(column, field)| origin(column).filter(|_| KeyChecksum::covers(field.data_type())));
        Self {
            table: sink,
            columns: CopiedColumns(origins.collect()),
            has_constant_key: (sink.primary_key.iter())
                .any(|column| !reads_stored_column(source, projections, *column)),
        }
    }
}

/// Whether a column after some projections depends on a column of the source that is not metadata.
fn reads_stored_column(source: &TableSpec, projections: &[&[ExprRef]], column: usize) -> bool {
    let Some((last, earlier)) = projections.split_last() else {
        return !source.metadata.contains_key(&column);
    };
    let mut terms = last
        .get(column)
        .into_iter()
        .flat_map(|expression| expression.terms());
    terms.any(|term| matches!(term, Term::Column(input) if reads_stored_column(source, earlier, input)))
}

/// For each column of a sink, the physical column of its source whose values it gets unchanged.
#[derive(Debug, Clone)]
pub struct CopiedColumns(Vec<Option<usize>>);

impl CopiedColumns {
    /// The source's rows as the sink's table has them. They have no checksum if the query changes or omits a hashed column.
    #[must_use]
    pub fn of(&self, written: &WrittenRows) -> WrittenRows {
        let copy_of = |column: &usize| self.0.iter().position(|origin| *origin == Some(*column));
        let keys = written.keys.as_ref().and_then(|keys| {
            Some(KeyChecksum {
                columns: keys.columns.iter().map(copy_of).collect::<Option<_>>()?,
                sum: keys.sum,
            })
        });
        WrittenRows {
            count: written.count,
            keys,
        }
    }
}

/// The input column whose value an expression has.
pub(crate) fn copied_column(expression: &ExprRef) -> Option<usize> {
    let is_copy = |term: &Term| matches!(term, Term::Call(call) if call.meaning == CallMeaning::Copy);
    match expression.terms().as_slice() {
        [Term::Column(column), calls @ ..] if calls.iter().all(is_copy) => Some(*column),
        _ => None,
    }
}

/// What a source says about its whole table, in order with its rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SnapshotMarker {
    /// Every row of the table comes again before the next [`Self::End`].
    Begin,
    /// The rows that have not come since the last [`Self::Begin`] are gone.
    End,
    /// As [`Self::End`], but the snapshot may have had a filter. A row that has not come is therefore a loss, and is deleted
    /// only after its acceptance. The number is the occurrence of that loss.
    DoubtfulEnd(u64),
    /// All rows are gone.
    Truncate,
    /// A cascade, in the columns of the operator's input. The last one of a [`crate::cascade::CascadeBatch`] applies them all.
    Cascade { cascade: RowCascade, is_last: bool },
}

/// Whether a source can read its table's rows again.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum SnapshotSupport {
    #[default]
    None,
    /// It starts without the table's rows, and reads them only if a user asks for it.
    OnRequest,
    /// It starts with the table's rows, so it may read them again whenever the job needs them.
    Initial,
}

/// What a resnapshot does to the operators after a source. From the best to the worst.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ResnapshotEffect {
    /// State has the old rows, so only the differences go on, deletions included.
    Differences,
    /// Each row replaces the one with its key. A row that is gone from the table may stay in a sink.
    Overwrites,
    /// Rows would count twice.
    #[default]
    Duplicates,
}

/// The first operator with state, or the sink, on one way from a source.
pub(crate) struct SourceConsumer<'a> {
    pub node: &'a OperatorNode,
    pub vertex: VertexId,
    /// The ids of the edges that bring it the source's markers; `None` if those could not stay in order with the rows.
    pub edges: Option<Vec<u32>>,
}

impl SourceConsumer<'_> {
    /// Whether it keeps one row for each key of the source, and gets the source's markers.
    pub(crate) fn keeps_rows(&self) -> bool {
        let is_by_key = matches!(self.node.spec, OperatorSpec::Normalize(_))
            || matches!(self.node.retractions, RetractionRule::MaterializeByKey);
        is_by_key && self.edges.is_some()
    }

    /// What a resnapshot of the source `table` does to it.
    pub(crate) fn effect(&self, table: &TableSpec) -> ResnapshotEffect {
        use ResnapshotEffect::{Differences, Duplicates, Overwrites};
        match &self.node.spec {
            OperatorSpec::Sink(sink)
                if takes_upserts(sink) || sink.descriptor.sink == Some(SinkKind::Discard) =>
            {
                Overwrites
            }
            _ if !self.keeps_rows() => Duplicates,
            OperatorSpec::Normalize(spec) if spec.ttl_ms.is_none() => Differences,
            OperatorSpec::Materialize(spec) if spec.ttl_ms.is_none() => Differences,
            OperatorSpec::Normalize(_) if table.repeated_rows == RepeatedRows::Harmless => Overwrites,
            _ => Duplicates,
        }
    }
}

/// The table of the source with which a vertex begins, if it can be read again.
pub(crate) fn snapshot_table(vertex: &Vertex) -> Option<&TableSpec> {
    match &vertex.chain.first()?.spec {
        OperatorSpec::Source(source) if source.table.snapshots != SnapshotSupport::None => {
            Some(&source.table)
        }
        _ => None,
    }
}

/// The table of the source with which a vertex begins, if it may send markers. A change format sends only that of a `TRUNCATE`.
fn marking_table(vertex: &Vertex) -> Option<&TableSpec> {
    match &vertex.chain.first()?.spec {
        OperatorSpec::Source(source) if source.changes => Some(&source.table),
        _ => snapshot_table(vertex),
    }
}

impl JobGraph {
    /// The consumers of the source with which a vertex begins.
    pub(crate) fn consumers<'a>(&'a self, source: &'a Vertex) -> Vec<SourceConsumer<'a>> {
        let is_consumer = |node: &&OperatorNode| match node.spec {
            OperatorSpec::Source(_) => false,
            OperatorSpec::Sink(_) => true,
            _ => node.spec.is_stateful(),
        };
        let mut consumers = Vec::new();
        let mut seen = BTreeSet::new();
        // With each vertex, whether one of its subtasks gets all rows of the source. Otherwise each would repeat a marker.
        let mut open = vec![(source, Some(Vec::new()), true)];
        while let Some((vertex, edges, is_forwarded)) = open.pop() {
            if let Some(node) = vertex.chain.iter().find(is_consumer) {
                consumers.push(SourceConsumer {
                    node,
                    vertex: vertex.id,
                    edges,
                });
                continue;
            }
            for edge in self.outputs(vertex.id).filter(|edge| seen.insert(edge.to)) {
                let is_ordered = is_forwarded && self.inputs(edge.to).count() == 1;
                let mut longer: Option<Vec<u32>> = edges.clone().filter(|_| is_ordered);
                if let Some(longer) = &mut longer {
                    longer.push(edge.id);
                }
                let is_forward = edge.partitioning == Partitioning::Forward;
                open.extend(self.vertex(edge.to).map(|next| (next, longer, is_forward)));
            }
        }
        consumers
    }

    /// The source tables that can be read again.
    pub fn snapshot_tables(&self) -> impl Iterator<Item = &TableSpec> {
        self.vertices.iter().filter_map(snapshot_table)
    }

    /// The source tables that cannot be read again, although another one of their connector can.
    pub fn unrepaired_tables(&self) -> impl Iterator<Item = &TableSpec> {
        let others = self
            .vertices
            .iter()
            .filter(|vertex| snapshot_table(vertex).is_none());
        let tables = others.filter_map(|vertex| match &vertex.chain.first()?.spec {
            OperatorSpec::Source(source) => Some(&source.table),
            _ => None,
        });
        tables.filter(|table| {
            self.snapshot_tables()
                .any(|other| other.connector == table.connector)
        })
    }

    /// The ids of the edges that carry [`SnapshotMarker`]s.
    #[must_use]
    pub fn marker_edges(&self) -> BTreeSet<u32> {
        let sources = self
            .vertices
            .iter()
            .filter(|vertex| marking_table(vertex).is_some());
        sources
            .flat_map(|source| self.consumers(source))
            .filter(SourceConsumer::keeps_rows)
            .flat_map(|consumer| consumer.edges.unwrap_or_default())
            .collect()
    }

    /// The sinks that must be emptied when the table is truncated with whose source a vertex begins. Empty unless that and
    /// the source's marker together remove all its rows from the job's results.
    #[must_use]
    pub fn truncated_sinks<'a>(&'a self, source: &'a Vertex) -> Vec<TruncatedSink<'a>> {
        let Some(table) = marking_table(source) else {
            return Vec::new();
        };
        let mut sinks = Vec::new();
        for consumer in self.consumers(source) {
            match (&consumer.node.spec, consumer.effect(table)) {
                (_, ResnapshotEffect::Differences) => {}
                (OperatorSpec::Sink(sink), ResnapshotEffect::Overwrites) if sink.descriptor.truncates => {
                    let Some(projections) = self.projections(source, &consumer) else {
                        return Vec::new();
                    };
                    sinks.push(TruncatedSink::new(table, &projections, sink));
                }
                _ => return Vec::new(),
            }
        }
        sinks
    }

    /// The projections between a source and a sink, in their order. `None` unless the sink gets one row for each of the
    /// source's and no others, so that their numbers can be compared.
    fn projections<'a>(
        &'a self,
        source: &'a Vertex,
        consumer: &SourceConsumer<'_>,
    ) -> Option<Vec<&'a [ExprRef]>> {
        let mut vertices = vec![source];
        for id in consumer.edges.as_ref()? {
            let edge = self.edges.iter().find(|edge| edge.id == *id)?;
            vertices.push(self.vertex(edge.to)?);
        }
        let mut projections = Vec::new();
        for node in vertices.into_iter().flat_map(|vertex| &vertex.chain) {
            let calc = match &node.spec {
                OperatorSpec::Source(source) => source.computed.as_ref(),
                OperatorSpec::Calc(calc) if calc.filter.is_none() => Some(calc),
                OperatorSpec::Sink(table) if !table.guarantee.holds() => None,
                _ => return None,
            };
            projections.extend(calc.and_then(|calc| calc.projection.as_deref()));
        }
        Some(projections)
    }

    /// Sets [`TableSpec::resnapshot`] of every source. The tables must have their descriptors.
    pub fn attach_resnapshot_effects(&mut self) {
        let worst = |vertex: &Vertex| {
            let table = marking_table(vertex)?;
            let consumers = self.consumers(vertex).into_iter();
            consumers.map(|consumer| consumer.effect(table)).max()
        };
        let effects: Vec<Option<ResnapshotEffect>> = self.vertices.iter().map(worst).collect();
        for (vertex, effect) in self.vertices.iter_mut().zip(effects) {
            if let Some(OperatorSpec::Source(source)) = vertex.chain.first_mut().map(|node| &mut node.spec) {
                source.table.resnapshot = effect.unwrap_or_default();
            }
        }
    }
}
