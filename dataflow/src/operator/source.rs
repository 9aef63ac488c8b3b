//! The specification of a source: its physical columns, its computed columns, and its watermark.

use super::semantics::{ChangelogRole, DependsOn, EventTimeRole, Semantics, StateReuse};
use super::{CalcSpec, ExplainContext, InputShape, OperatorProperties, StateShape, StateSignature, name};
use crate::compatibility::lineage::TracedStream;
use crate::compatibility::table::source_form;
use crate::compatibility::values::project;
use crate::expr::ExprRef;
use crate::graph::TableSpec;
use crate::watermark_alignment::WatermarkAlignment;
use arrow::datatypes::{Schema, SchemaRef};
use holdfast_common::config::format_duration;
use std::fmt::Write;
use std::time::Duration;

/// A source table: physical columns, then computed ones, then the watermark, generated per split.
#[derive(Debug, Clone)]
pub struct SourceSpec {
    /// What the connector reads.
    pub table: TableSpec,
    /// Projections over the physical columns that make the table's columns (all of them, in order); `None` if the
    /// table has no computed columns.
    pub computed: Option<CalcSpec>,
    /// `WATERMARK FOR column AS expression`.
    pub watermark: Option<WatermarkSpec>,
    /// Whether the input ends.
    pub bounded: bool,
    /// Whether rows are also updated and deleted.
    pub changes: bool,
    /// See [`crate::connector::SourceProperties::commits_offsets`].
    pub commits_offsets: bool,
}

/// How a source's watermark comes about.
#[derive(Debug, Clone)]
pub struct WatermarkSpec {
    /// The event-time column, an index into the table's columns; a timestamp of any unit.
    pub column: usize,
    /// The watermark that a row yields: a timestamp over the table's columns. A split's watermark is the maximum over its
    /// rows. Unlike Flink's bounded-out-of-orderness strategy, it does not subtract a millisecond: the SQL expression is the
    /// watermark.
    pub expression: ExprRef,
    /// The group whose watermarks it is aligned with. The table's options have it in the fingerprint.
    pub alignment: Option<WatermarkAlignment>,
}

impl OperatorProperties for SourceSpec {
    fn kind(&self) -> &'static str {
        "source"
    }

    fn name(&self) -> String {
        format!("Source: {}", self.table.name)
    }

    fn text(&self) -> String {
        let mut text = format!("Source {}", self.table.identity());
        if let Some(computed) = &self.computed {
            let _ = write!(text, " computed[{}]", computed.identity());
        }
        if let Some(w) = &self.watermark {
            let _ = write!(text, " watermark[{} AS {}]", w.column, w.expression.describe());
        }
        text
    }

    fn explain(&self, context: &ExplainContext<'_>) -> String {
        let bounded = if self.bounded { " bounded" } else { " unbounded" };
        let mut text = format!("Source {}", context.table(&self.table, bounded));
        if let Some(filter) = &self.table.partition_filter {
            let _ = write!(text, "; partitions {}", filter.describe());
        }
        if let Some(filter) = &self.table.scan_filter {
            let _ = write!(text, "; filter {}", filter.describe());
        }
        if let Some(computed) = &self.computed {
            let _ = write!(text, "; columns {}", computed.clauses(context));
        }
        if let Some(watermark) = &self.watermark {
            let schema = self.computed.as_ref().map_or(&self.table.schema, |c| &c.schema);
            let column = name(std::slice::from_ref(schema), watermark.column);
            let _ = write!(
                text,
                "; watermark {column} AS {}",
                watermark.expression.describe()
            );
            if let Some(WatermarkAlignment { group, max_drift_ms }) = &watermark.alignment {
                let drift = format_duration(Duration::from_millis(max_drift_ms.unsigned_abs()));
                let _ = write!(text, "; aligned with group '{group}' within {drift}");
            }
        }
        text
    }

    fn state_signature(&self, _inputs: &[SchemaRef]) -> Option<StateSignature> {
        Some(StateSignature {
            state: format!("source {}", self.table.name),
            about: String::new(),
        })
    }

    fn changes(&self, _input_changes: bool) -> bool {
        self.changes
    }

    fn state_shape(&self) -> Option<StateShape<'_>> {
        Some(StateShape::of_rows(
            source_form(&self.table),
            InputShape::default(),
        ))
    }

    fn trace(&self, stream: &mut TracedStream, _output: &Schema) {
        if let Some(computed) = &self.computed {
            stream.columns = project(computed, std::mem::take(&mut stream.columns), stream.rules);
        }
    }

    fn semantics(&self) -> Semantics<'_> {
        let watermark = self.watermark.iter().map(|watermark| &watermark.expression);
        Semantics {
            event_time: EventTimeRole::Ignores,
            changelog: ChangelogRole::Reads(&self.table),
            depends_on: DependsOn::Rows,
            reuse: StateReuse::ByShape,
            expressions: self
                .computed
                .iter()
                .flat_map(|calc| calc.semantics().expressions)
                .chain(watermark)
                .collect(),
        }
    }
}
