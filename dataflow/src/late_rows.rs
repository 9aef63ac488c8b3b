//! Which operators drop late rows, whose watermarks decide that, and which table takes the rows (ADR 0133). Pure.
//!
//! All of it follows from the graph. No operator, edge or uid depends on the option, so an update that edits it keeps all state.

use crate::dead_letter::SideOutput;
use crate::graph::{Edge, JobGraph, OperatorNode, TableSpec, Vertex};
use crate::operator::{EventTimeRole, OperatorSpec, SourceSpec, WatermarkSpec};
use arrow::array::{ArrayRef, AsArray, TimestampMillisecondArray, new_null_array};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, Schema, TimeUnit, TimestampMillisecondType};
use arrow::record_batch::RecordBatch;
use holdfast_common::VertexId;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The option of a table with a watermark that names its late-rows table.
pub const LATE_ROWS_TABLE: &str = "late-rows.table";

/// The required delay of a row that has come after the end of event time, so that no delay keeps it.
pub const NO_DELAY_SUFFICES: u64 = u64::MAX;

/// Times in winter and in summer that differ in every field, at which a watermark's delay is measured.
const SAMPLE_TIMES_MS: [i64; 2] = [978_307_200_000, 1_594_816_496_000];

impl OperatorSpec {
    /// Whether the operator leaves out rows that the watermark has passed.
    #[must_use]
    pub fn drops_late_rows(&self) -> bool {
        match self.semantics().event_time {
            EventTimeRole::ClosesAssignedWindows
            | EventTimeRole::ClosesWindows { .. }
            | EventTimeRole::DropsBehind
            | EventTimeRole::DropsReached => true,
            // A temporal join looks for the version of a late row too.
            EventTimeRole::OrdersRows => !matches!(self, Self::TemporalJoin(_)),
            EventTimeRole::Ignores | EventTimeRole::AssignsWindows(..) | EventTimeRole::CleansUp { .. } => {
                false
            }
        }
    }
}

impl Vertex {
    /// Its first operator that drops late rows.
    #[must_use]
    pub fn late_row_dropper(&self) -> Option<&OperatorNode> {
        self.chain.iter().find(|node| node.spec.drops_late_rows())
    }
}

/// A source that has a watermark.
#[derive(Debug, Clone, Copy)]
pub struct WatermarkedSource<'a> {
    pub vertex: VertexId,
    pub table: &'a TableSpec,
    /// With its computed columns.
    schema: &'a Schema,
    watermark: &'a WatermarkSpec,
}

impl<'a> WatermarkedSource<'a> {
    fn of(vertex: &'a Vertex) -> Option<Self> {
        let node = vertex.chain.first()?;
        let OperatorSpec::Source(SourceSpec { table, watermark, .. }) = &node.spec else {
            return None;
        };
        Some(Self {
            vertex: vertex.id,
            table,
            schema: &node.schema,
            watermark: watermark.as_ref()?,
        })
    }

    /// The name of its event-time column.
    #[must_use]
    pub fn column(&self) -> &'a str {
        self.schema.field(self.watermark.column).name()
    }

    /// How far the watermark of a row is behind the row's time. `None` unless that is a constant.
    #[must_use]
    pub fn delay_ms(&self) -> Option<u64> {
        let samples = TimestampMillisecondArray::from(SAMPLE_TIMES_MS.to_vec());
        let DataType::Timestamp(_, zone) = self.schema.field(self.watermark.column).data_type() else {
            return None;
        };
        let samples = samples.with_timezone_opt(zone.clone());
        let values = |(index, field): (usize, &Arc<Field>)| match index == self.watermark.column {
            true => cast(&samples, field.data_type()).ok(),
            false => Some(new_null_array(field.data_type(), SAMPLE_TIMES_MS.len())),
        };
        let columns: Option<Vec<ArrayRef>> = self.schema.fields().iter().enumerate().map(values).collect();
        let nullable = |field: &Arc<Field>| Field::clone(field).with_nullable(true);
        let fields: Vec<Field> = self.schema.fields().iter().map(nullable).collect();
        let rows = RecordBatch::try_new(Arc::new(Schema::new(fields)), columns?).ok()?;
        let marks = self.watermark.expression.evaluate(&rows).ok()?;
        let marks = cast(&marks, &DataType::Timestamp(TimeUnit::Millisecond, zone.clone())).ok()?;
        let marks = marks.as_primitive_opt::<TimestampMillisecondType>()?;
        let mut delays = (marks.iter().zip(SAMPLE_TIMES_MS))
            .map(|(mark_ms, time_ms)| u64::try_from(time_ms.checked_sub(mark_ms?)?).ok());
        let first = delays.next()??;
        delays.all(|other| other == Some(first)).then_some(first)
    }
}

/// The delay from which a vertex with these sources counts its required delay: the greatest of theirs. A checkpoint has the sum
/// instead of the missing part, so that the figure stays true when an update changes the delay.
#[must_use]
pub fn reference_delay_ms(sources: &[WatermarkedSource<'_>]) -> u64 {
    let delays = sources.iter().filter_map(WatermarkedSource::delay_ms);
    delays.max().unwrap_or(0)
}

impl JobGraph {
    /// The vertices whose event times reach this one, itself included. The versions of a temporal join give its result no time.
    fn event_time_origins(&self, vertex: &Vertex) -> BTreeSet<VertexId> {
        let mut reached = BTreeSet::from([vertex.id]);
        // Vertices are in topological order.
        for receiver in self.vertices.iter().rev() {
            if reached.contains(&receiver.id) {
                let first = receiver.chain.first().map(|node| &node.spec);
                let joins_versions = matches!(first, Some(OperatorSpec::TemporalJoin(_)));
                let has_times = |edge: &&Edge| !joins_versions || edge.input == 0;
                reached.extend(self.inputs(receiver.id).filter(has_times).map(|edge| edge.from));
            }
        }
        reached
    }

    /// The sources of the rows that a vertex may drop as late. Empty if it drops none.
    #[must_use]
    pub fn sources_of_late_rows(&self, vertex: &Vertex) -> Vec<WatermarkedSource<'_>> {
        if vertex.late_row_dropper().is_none() {
            return Vec::new();
        }
        let origins = self.event_time_origins(vertex).into_iter();
        origins
            .filter_map(|id| WatermarkedSource::of(self.vertex(id)?))
            .collect()
    }

    /// The vertices between a source and an operator that drops its late rows.
    #[must_use]
    pub fn carriers_of_late_rows(&self) -> BTreeSet<VertexId> {
        let drops = |vertex: &&Vertex| vertex.late_row_dropper().is_some();
        let carries = |id: &VertexId| {
            self.inputs(*id).next().is_some() && self.vertex(*id).is_some_and(|vertex| !drops(&vertex))
        };
        let droppers = self.vertices.iter().filter(drops);
        droppers
            .flat_map(|vertex| self.event_time_origins(vertex))
            .filter(carries)
            .collect()
    }

    /// The late-rows table that a vertex writes, with the uid that names its committables and files.
    #[must_use]
    pub fn late_rows_sink(&self, vertex: &Vertex) -> Option<(String, &TableSpec)> {
        let dropper = vertex.late_row_dropper()?;
        let mut sources = self.sources_of_late_rows(vertex).into_iter();
        let table = sources.find_map(|source| source.table.late_rows.as_deref())?;
        Some((SideOutput::LateRows.uid(&dropper.uid), table))
    }
}
