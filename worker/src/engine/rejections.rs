//! Handles the records that a task's source, operators or sink reject: it writes them to dead-letter tables, names their
//! origin in errors, and reports a sink that is retrying a row.

use super::api::Deployment;
use super::dead_letters::{DeadLetterRows, DeadLetterSink, DeadLetters};
use crate::flow::cell::TaskCell;
use crate::operators::{
    Calc, FailedRows, OperatorError, OperatorPoll, OriginSlot, RowTracer, operator_label,
};
use arrow::record_batch::RecordBatch;
use holdfast_common::CheckpointId;
use holdfast_dataflow::connector::{
    ConnectorError, ConnectorRegistry, PrepareJob, Sink, SinkContext, SinkWriter,
};
use holdfast_dataflow::dead_letter::SideOutput;
use holdfast_dataflow::expr::RuntimeContext;
use holdfast_dataflow::graph::{OperatorNode, TableSpec, Vertex};
use holdfast_dataflow::operator::OperatorSpec;
use holdfast_dataflow::rejection::{RecordOrigin, RejectionPolicy, Rejections};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

/// The rejections of a task's source, operators and sink.
#[derive(Default)]
pub struct TaskRejections {
    pub(super) of_source: Arc<Rejections>,
    pub(super) of_sink: Arc<Rejections>,
    sink_label: String,
    /// By the uids of the operators whose failed rows become dead letters.
    failed_rows: BTreeMap<String, FailedRows>,
    /// Takes the origins of the source's batches, if such an operator needs them.
    pub(super) source_origins: Option<OriginSlot>,
    /// Of a task that has a source.
    pub(super) tracer: Option<Arc<RowTracer>>,
    /// Takes the rows that its operators drop as late, if a table does.
    pub(super) late_rows: Option<Arc<Rejections>>,
    /// The writers of its dead-letter and late-rows tables.
    pub(super) dead_letters: Vec<DeadLetters>,
    /// The rejections of each dead-letter table's own writer, with the table's label.
    of_dead_letter_tables: Vec<(String, Arc<Rejections>)>,
    /// The row that the task's report names as held.
    reported: Option<PendingRejection>,
}

/// A dead-letter or late-rows table that a task writes.
struct SideTable<'a> {
    kind: SideOutput,
    target: &'a TableSpec,
    /// The table whose rows it takes.
    table_name: &'a str,
    rejections: &'a Arc<Rejections>,
    /// See [`DeadLetterSink::sink_rows`].
    sink_rows: Arc<AtomicU64>,
}

/// A row that a writer holds.
#[derive(PartialEq, Eq)]
struct PendingRejection {
    /// Of the sink or the dead-letter table.
    label: String,
    origin: RecordOrigin,
    reason: String,
}

/// Replaces a sink's writer in a dry run.
pub(super) struct DiscardingWriter;

impl SinkWriter for DiscardingWriter {
    fn write(&mut self, _rows: &RecordBatch) -> Result<(), ConnectorError> {
        Ok(())
    }

    fn write_changelog(
        &mut self,
        _rows: &RecordBatch,
        _kinds: &[holdfast_dataflow::rows::RowKind],
    ) -> Result<(), ConnectorError> {
        Ok(())
    }

    fn prepare(&mut self, _checkpoint: CheckpointId) -> Result<PrepareJob, ConnectorError> {
        Ok(Box::new(|| Ok(Vec::new())))
    }
}

/// Whether a sink's rows are discarded. One that stages its output writes in a dry run too, so that its errors repeat.
pub(super) fn is_discarded(deployment: &Deployment, sink: &dyn Sink) -> bool {
    deployment.errors.is_dry_run && !sink.properties().stages_output
}

impl TaskRejections {
    /// For a subtask of a vertex. `context` makes the context of a writer with the given uid.
    pub(super) fn new(
        deployment: &Deployment,
        vertex: &Vertex,
        registry: &dyn ConnectorRegistry,
        runtime: &RuntimeContext,
        cell: &TaskCell,
        context: impl Fn(String) -> SinkContext,
    ) -> Result<Self, ConnectorError> {
        let mut this = Self {
            tracer: tracer(vertex, registry, runtime)?,
            ..Self::default()
        };
        let mut of_operators = Arc::default();
        for node in &vertex.chain {
            let is_sink = matches!(node.spec, OperatorSpec::Sink(_));
            let rule = node.failed_rows.as_ref().filter(|rule| rule.has_writer);
            let policy = RejectionPolicy {
                dead_letters: node.dead_letter_sink().is_some(),
                blocks_sink: is_sink && deployment.errors.retry_rejected_rows,
            };
            let holds = node.table().is_some_and(|table| table.guarantee.holds());
            let rejections = Arc::new(Rejections::new(policy).of_held_changes(holds));
            let table_name = rule
                .map(|rule| &rule.table_name)
                .or(node.table().map(|table| &table.name));
            if let Some(((uid, target), table_name)) = node.dead_letter_sink().zip(table_name) {
                let table = SideTable {
                    kind: SideOutput::DeadLetters,
                    target,
                    table_name,
                    rejections: &rejections,
                    sink_rows: match is_sink {
                        true => Arc::clone(&cell.counters.records_out),
                        false => Arc::default(),
                    },
                };
                this.open(table, deployment, registry, cell, context(uid))?;
                if !is_sink {
                    of_operators = Arc::clone(&rejections);
                }
            }
            if is_sink {
                this.of_sink = rejections;
                this.sink_label = operator_label(&node.name, &node.lines);
            } else if node.table().is_some() && rule.is_none() {
                // A sink's dead-letter table takes a source's failed rows, but not the records that it cannot decode.
                this.of_source = rejections;
            }
        }
        if let Some((uid, target)) = deployment.graph.late_rows_sink(vertex) {
            let sources = deployment.graph.sources_of_late_rows(vertex).into_iter();
            let naming = sources.filter(|source| source.table.late_rows.is_some());
            let names: BTreeSet<&str> = naming.map(|source| source.table.name.as_str()).collect();
            let rejections = Arc::new(Rejections::new(RejectionPolicy {
                dead_letters: true,
                blocks_sink: false,
            }));
            let table_name = Vec::from_iter(names).join(", ");
            let table = SideTable {
                kind: SideOutput::LateRows,
                target,
                table_name: &table_name,
                rejections: &rejections,
                sink_rows: Arc::default(),
            };
            this.open(table, deployment, registry, cell, context(uid))?;
            this.late_rows = Some(rejections);
        }
        this.of_source
            .set_earlier_failures(deployment.errors.failed_records.clone());
        this.connect_operators(vertex, &of_operators);
        Ok(this)
    }

    /// Gives each operator with a rule its [`FailedRows`], and passes origins along as far as the operators can follow them.
    fn connect_operators(&mut self, vertex: &Vertex, rejections: &Arc<Rejections>) {
        let mut origins: Option<OriginSlot> = None;
        for (index, node) in vertex.chain.iter().enumerate() {
            let is_needed = vertex.chain[index + 1..]
                .iter()
                .any(|later| later.failed_rows.is_some());
            let input = origins.take();
            origins = match (&node.spec, &node.failed_rows) {
                (OperatorSpec::Source(_), _) => {
                    self.source_origins = is_needed.then(OriginSlot::default);
                    self.source_origins.clone()
                }
                // It only picks columns.
                (OperatorSpec::Calc(_), None) => input.clone(),
                (OperatorSpec::Calc(_) | OperatorSpec::FunctionCall(_), Some(_)) => {
                    (is_needed && input.is_some()).then(OriginSlot::default)
                }
                _ => None,
            };
            if let Some(failed_rows) = failed_rows_of(node, rejections) {
                let failed_rows = FailedRows {
                    input,
                    output: origins.clone(),
                    ..failed_rows
                };
                self.failed_rows.insert(node.uid.clone(), failed_rows);
            }
        }
    }

    /// Where the operator with this uid sends the rows on which it fails.
    pub(super) fn failed_rows(&self, uid: &str) -> Option<FailedRows> {
        self.failed_rows.get(uid).cloned()
    }

    /// Opens the task's writer of a table.
    fn open(
        &mut self,
        table: SideTable<'_>,
        deployment: &Deployment,
        registry: &dyn ConnectorRegistry,
        cell: &TaskCell,
        context: SinkContext,
    ) -> Result<(), ConnectorError> {
        let sink = registry.sink(table.target)?;
        // A dead letter that is itself rejected is held like any row: a restart would repeat the job's output.
        let context = SinkContext {
            rejections: Arc::new(Rejections::new(RejectionPolicy {
                dead_letters: false,
                blocks_sink: deployment.errors.retry_rejected_rows,
            })),
            ..context
        };
        let rows = DeadLetterRows {
            kind: table.kind,
            table_name: table.table_name.to_owned(),
            dead_letter_table: table.target.name.clone(),
            schema: Arc::clone(&table.target.schema),
            rejections: Arc::clone(table.rejections),
            tracer: self.tracer.clone(),
            warnings: Arc::clone(&context.warnings),
            written: Arc::clone(&cell.counters.dead_letters),
            clock: context.clock.clone(),
        };
        self.of_dead_letter_tables
            .push((rows.label(), Arc::clone(&context.rejections)));
        let sink = DeadLetterSink {
            uid: context.uid.clone(),
            commits: sink.properties().commits,
            sink_rows: table.sink_rows,
            wake: context.wake.clone(),
            writer: match deployment.errors.is_dry_run {
                true => Box::new(DiscardingWriter),
                false => sink.writer(context)?,
            },
        };
        self.dead_letters.push(DeadLetters::new(rows, sink));
        Ok(())
    }

    /// Writes the dead letters that wait. Returns whether the task may take input.
    pub(super) fn poll(&mut self, now_ms: u64) -> Result<OperatorPoll, OperatorError> {
        let mut tables = self.dead_letters.iter_mut();
        tables.try_fold(OperatorPoll::default(), |all, table| {
            Ok(all.and(table.poll(now_ms)?))
        })
    }

    /// The row that the sink holds, or else a dead-letter table.
    fn held(&self) -> Option<PendingRejection> {
        if let Some((origin, reason)) = self.of_sink.blocked_on() {
            let label = self.sink_label.clone();
            return Some(PendingRejection {
                label,
                origin,
                reason,
            });
        }
        self.of_dead_letter_tables.iter().find_map(|(label, rejections)| {
            let (_, reason) = rejections.blocked_on()?;
            Some(PendingRejection {
                label: label.clone(),
                // Its row numbers count dead letters, which the tracer does not know.
                origin: RecordOrigin::Table,
                reason,
            })
        })
    }

    /// Puts the row that a writer holds into the task's report, or takes it out.
    pub(super) fn report_blocked_row(&mut self, cell: &TaskCell, now_ms: u64) {
        let held = self.held();
        if held == self.reported {
            return;
        }
        let error = held.as_ref().map(|held| {
            let error = OperatorError::invalid_row(held.reason.as_str()).in_operator(&held.label);
            error.caused_by(self.trace(&held.origin)).to_string()
        });
        match &error {
            Some(error) => tracing::warn!(task = %cell.id, error, "the sink rejected a row; retrying it"),
            None => tracing::info!(task = %cell.id, "the sink accepted the retried row"),
        }
        cell.set_blocked_row(error, now_ms);
        self.reported = held;
    }

    /// Adds the origin of the row that a function or the sink has failed on, and how to get past that row.
    pub(super) fn explain(&self, error: OperatorError) -> OperatorError {
        let origin = self
            .tracer
            .as_ref()
            .and_then(|tracer| tracer.origin_of_call(&error));
        let error = match self.of_source.failed() {
            Some(RecordOrigin::Position(record)) => error.of_undecoded_record(record),
            _ => error.caused_by(origin),
        };
        let rejected = self.of_source.failed().or_else(|| self.of_sink.failed());
        let error = error.skippable(rejected.is_some_and(|origin| origin != RecordOrigin::Table));
        let error = match self.of_sink.failed() {
            Some(origin) => error.in_operator(&self.sink_label).caused_by(self.trace(&origin)),
            None => error,
        };
        error.with_record_remedy(self.of_source.record_remedy())
    }

    fn trace(&self, origin: &RecordOrigin) -> Option<String> {
        match origin {
            RecordOrigin::Row(number) => self.tracer.as_ref()?.origin_of(*number),
            RecordOrigin::Position(_) | RecordOrigin::Table => None,
        }
    }
}

fn failed_rows_of(node: &OperatorNode, rejections: &Arc<Rejections>) -> Option<FailedRows> {
    Some(FailedRows {
        rule: node.failed_rows.clone()?,
        label: operator_label(&node.name, &node.lines),
        rejections: Arc::clone(rejections),
        input: None,
        output: None,
    })
}

/// The tracer of a vertex that begins with a source.
fn tracer(
    vertex: &Vertex,
    registry: &dyn ConnectorRegistry,
    runtime: &RuntimeContext,
) -> Result<Option<Arc<RowTracer>>, ConnectorError> {
    let [
        OperatorNode {
            spec: OperatorSpec::Source(_),
            ..
        },
        rest @ ..,
    ] = vertex.chain.as_slice()
    else {
        return Ok(None);
    };
    let calcs = rest.iter().map_while(|node| match &node.spec {
        OperatorSpec::Calc(spec) => Some((
            operator_label(&node.name, &node.lines),
            Calc::new(spec.clone())
                .with_rule(&node.retractions)
                .with_failed_rows(failed_rows_of(node, &Arc::default()))
                .with_runtime_context(runtime),
        )),
        _ => None,
    });
    let calcs: Vec<_> = calcs.collect();
    let remembers = match rest.get(calcs.len()).map(|node| &node.spec) {
        Some(OperatorSpec::Sink(table)) => registry.sink(table)?.properties().rejects_rows,
        _ => false,
    };
    let label = |node: &OperatorNode| operator_label(&node.name, &node.lines);
    let call = match &rest[calcs.len()..] {
        // An error names its operator by the label alone.
        [node, later @ ..] if matches!(node.spec, OperatorSpec::FunctionCall(_)) => {
            Some(label(node)).filter(|own| later.iter().all(|other| label(other) != *own))
        }
        _ => None,
    };
    Ok(Some(Arc::new(RowTracer::new(calcs, remembers).before_call(call))))
}
