//! Builds the source and the operators of one task, and restores their state.

use super::{InheritedState, TaskBuilder};
use crate::engine::debloating::{commit_interval, early_writes};
use crate::engine::error::EngineError;
use crate::engine::rejections::{DiscardingWriter, TaskRejections, is_discarded};
use crate::engine::restore::VertexState;
use crate::flow::cell::TaskCell;
use crate::operators;
use crate::operators::processing_time::{self, ProcessingTime};
use crate::operators::{
    AlignedSubtask, CutGuard, Operator, OperatorContext, SinkOperator, SourceHead, SourceTiming,
    UnopenedReader, WindowEnds, operator_label,
};
use crate::state::retained::StateOwner;
use crate::state::{RestoredState, StateBackend, StateError};
use arrow::datatypes::SchemaRef;
use holdfast_common::config::options::{CHECKPOINT_MIN_PAUSE, IDLE_TIMEOUT, WATERMARK_INTERVAL};
use holdfast_common::features::CASCADE_MARKERS;
use holdfast_common::inject;
use holdfast_common::inject::bugs;
use holdfast_common::keygroup::range_of;
use holdfast_common::limits::HELD_CHANGES_INTERVAL;
use holdfast_common::plan_rules::PlanRelease;
use holdfast_dataflow::cascade::{CascadeTargets, SinkCascade};
use holdfast_dataflow::compatibility::{OperatorMapping, StateHistory, StateMapping};
use holdfast_dataflow::connector::{ConnectorError, SinkContext, SourceContext, SourceReader, SplitState};
use holdfast_dataflow::corrected_expressions::corrected_retraction_loss;
use holdfast_dataflow::expr::CurrentWatermark;
use holdfast_dataflow::graph::{OperatorNode, Vertex};
use holdfast_dataflow::loss::Loss;
use holdfast_dataflow::operator::{OperatorSpec, SourceSpec};
use holdfast_dataflow::outdated_state::{has_rounded_sums, rounded_sums_loss};
use holdfast_dataflow::rejection::Rejections;
use holdfast_dataflow::resnapshot::{SnapshotSupport, TruncateContext, TruncatedSink, WrittenRows};
use holdfast_dataflow::takeover::{MidInputStart, RequiredHistory, TakeoverRole};
use holdfast_dataflow::warnings::Warnings;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

impl TaskBuilder<'_> {
    /// Present if another script or job has taken the checkpoint.
    pub(super) fn state_mapping(&self) -> Option<&StateMapping> {
        self.deployment.restore.as_ref()?.mapping.as_deref()
    }

    /// Whether a source waits for a backfill. One without state may have to read before it can take a checkpoint.
    pub(super) fn holds_source(&self, uid: &str) -> bool {
        let mapping = self.state_mapping().filter(|mapping| mapping.holds_sources);
        let own = mapping.and_then(|mapping| mapping.operators.get(uid));
        own.is_some_and(|own| own.from.is_some())
    }

    pub(super) fn inherited<'s>(
        &self,
        node: &'s OperatorNode,
        state: Option<VertexState<'s>>,
    ) -> Result<InheritedState<'s>, EngineError> {
        let edit = match self.state_mapping() {
            Some(mapping) => {
                let mut edit = mapping.operators.get(&node.uid).cloned().unwrap_or_default();
                edit.resets_watermarks |= mapping.resets_event_time;
                edit
            }
            None => OperatorMapping {
                from: Some(node.uid.clone()),
                ..OperatorMapping::default()
            },
        };
        if !node.spec.is_stateful() {
            return Ok(InheritedState {
                state: state.filter(|_| matches!(node.spec, OperatorSpec::Sink(_))),
                edit: Arc::new(edit),
                ..InheritedState::default()
            });
        }
        let misses_rows = (self.state_mapping())
            .is_some_and(|mapping| mapping.leaves_rows_missing(&self.deployment.graph, node));
        let Some(state) = state.filter(|_| edit.from.is_some()) else {
            return Ok(InheritedState {
                history: Arc::new(StateHistory {
                    misses_rows,
                    ..StateHistory::default()
                }),
                ..InheritedState::default()
            });
        };
        let mut history = state.history(&node.uid, &edit)?;
        history.misses_rows |= misses_rows;
        Ok(InheritedState {
            state: Some(state),
            history: Arc::new(history),
            edit: Arc::new(edit),
        })
    }

    pub(super) fn source(
        &self,
        vertex: &Vertex,
        spec: &SourceSpec,
        uid: &str,
        subtask: u32,
        state: Option<VertexState<'_>>,
        rejections: &TaskRejections,
    ) -> Result<SourceHead, EngineError> {
        let mut splits = state.map(|s| s.splits(uid)).unwrap_or_default();
        let cell = self.cell(vertex.id, subtask)?;
        let counters = &cell.counters;
        let context = SourceContext {
            job: self.deployment.job,
            subtask,
            parallelism: vertex.parallelism,
            clock: self.env.clock.clone(),
            bad_records: counters.bad.clone(),
            warnings: counters.warnings.clone(),
            wake: cell.wake(),
            feature_level: self.deployment.feature_level,
            rejections: Arc::clone(&rejections.of_source),
        };
        let mut restored: Vec<SplitState> = splits
            .iter()
            .map(|s| SplitState {
                split_id: s.split_id.clone(),
                position: s.position.to_vec(),
                finished: s.finished,
            })
            .collect();
        let source = self.env.registry.source(&spec.table)?;
        let mapping = self
            .state_mapping()
            .and_then(|mapping| mapping.operators.get(uid));
        if let Some(mapping) = mapping.filter(|_| !restored.is_empty()) {
            restored = source.adapt_splits(&context, restored, &mapping.source_edits)?;
            // A split that goes on holds the watermark again. The reader reports those that are still at their end.
            let finished = restored.iter().filter(|split| split.finished);
            let finished: BTreeSet<&str> = finished.map(|split| split.split_id.as_str()).collect();
            for split in &mut splits {
                split.finished &=
                    !mapping.source_edits.has_new_end && finished.contains(split.split_id.as_str());
            }
        }
        let mut reader: Box<dyn SourceReader> = match TakeoverRole::of(spec) {
            Some(TakeoverRole::SnapshotsLater) if spec.table.is_muted => Box::new(UnopenedReader),
            _ => source.reader(context, restored)?,
        };
        if let Some(interval) = commit_interval(self.deployment, &*self.env.registry)? {
            reader.pace_by_checkpoints(interval);
        }
        let open = |sink: TruncatedSink<'_>| {
            let context = TruncateContext {
                job: self.deployment.job,
                attempt: self.deployment.attempt,
                lease: self.deployment.lease.clone(),
                warnings: counters.warnings.clone(),
                has_constant_key: sink.has_constant_key,
            };
            Ok::<_, EngineError>((self.env.registry.sink(sink.table)?, sink.columns, context))
        };
        if let Some((routes, sinks)) = self.deployment.graph.cascade_routes(vertex)
            && (routes.state.is_empty() || self.deployment.feature_level >= CASCADE_MARKERS)
        {
            let sinks = sinks.into_iter().map(open).collect::<Result<Vec<_>, _>>()?;
            let sink_routes = routes.sinks.clone();
            let apply_to_sinks = Arc::new(move |request: &SinkCascade| {
                let mut deleted = Vec::new();
                for ((sink, _, context), route) in sinks.iter().zip(&sink_routes) {
                    deleted = sink.cascade(&route.request(request)?, context)?;
                }
                Ok::<_, ConnectorError>(deleted)
            });
            reader.apply_cascades_with(CascadeTargets {
                routes,
                apply_to_sinks,
            });
        }
        let truncated = self.deployment.graph.truncated_sinks(vertex).into_iter();
        let sinks = truncated.map(open).collect::<Result<Vec<_>, _>>()?;
        if !sinks.is_empty() {
            reader.truncate_sinks_with(Arc::new(move |written: &WrittenRows| {
                for (sink, columns, context) in &sinks {
                    sink.truncate(&columns.of(written), context)?;
                }
                Ok(())
            }));
        }
        counters.source_lag.get_or_init(|| reader.lag());
        // A CDC table has one reader, which begins with its log if it reads no snapshot.
        let skips_snapshot = spec.table.snapshots == SnapshotSupport::OnRequest && !spec.bounded;
        let without_snapshot = (skips_snapshot && splits.is_empty() && subtask == 0).then(|| MidInputStart {
            continues_job: false,
            description: format!(
                "table '{}' starts without a snapshot; 'scan.startup.mode' = 'initial' reads its rows",
                spec.table.name
            ),
        });
        if let Some(start) = reader.mid_input_start().or(without_snapshot) {
            self.warn_of_missed_input(vertex, &start, &counters.warnings);
        }
        let setting = |option| self.deployment.settings.get(option);
        let timing = SourceTiming {
            watermark_interval: source
                .properties()
                .watermark_interval
                .unwrap_or(setting(&WATERMARK_INTERVAL)?),
            idle_timeout: source
                .properties()
                .idle_timeout
                .unwrap_or(setting(&IDLE_TIMEOUT)?),
            window_ends: WindowEnds::of(&self.deployment.graph),
        };
        let connection = reader.shared_connection();
        let runtime = self.runtime(vertex, subtask)?;
        SourceHead::new(spec, reader, &splits, timing, self.env.clock.now_ms())
            .map(|head| head.with_runtime_context(&runtime))
            .map(|head| head.with_failed_rows(rejections.failed_rows(uid)))
            .map(|head| head.with_known_lateness(self.late_row_plan.known_lateness(vertex.id)))
            .map(|head| head.reporting_to(counters.event_time.clone()))
            .map(|head| head.aligned_as(self.join_alignment_group(spec, uid, connection, &cell)))
            .map(|head| head.guarded_by(CutGuard::of(spec, &counters.warnings)))
            .map_err(EngineError::Build)
    }

    /// Warns if state lacks the rows before a source's start. Windows fill up soon, so they count only where a job continues
    /// the output of another.
    fn warn_of_missed_input(&self, vertex: &Vertex, start: &MidInputStart, warnings: &Warnings) {
        let stateful = self.deployment.graph.stateful_from(vertex);
        let unbounded = stateful
            .iter()
            .find(|node| RequiredHistory::of(&node.spec, 0) == RequiredHistory::All);
        let (what, operator, remedy) = match start.continues_job {
            true => (
                "source subtasks that continue from an earlier job's offsets with empty state",
                unbounded.or(stateful.first()),
                "`holdfast update` or, from Flink, `holdfast takeover` would keep",
            ),
            false => (
                "source subtasks that start unbounded state in the middle of their input",
                unbounded,
                "`holdfast takeover` would rebuild for a job of Flink",
            ),
        };
        if let Some(operator) = operator {
            warnings.report(what, 1, || {
                format!(
                    "'{}' has not seen the earlier rows, whose state {remedy}: {}",
                    operator.name, start.description
                )
            });
        }
    }

    fn join_alignment_group(
        &self,
        spec: &SourceSpec,
        uid: &str,
        connection: Option<usize>,
        cell: &TaskCell,
    ) -> Option<AlignedSubtask> {
        // A muted source that waits at its cut could pause another one before that one's cut for ever.
        let watermark = spec.watermark.as_ref().filter(|_| !spec.table.is_muted)?;
        let alignment = watermark.alignment.as_ref();
        let mut member = self.alignment.join(alignment, connection, cell.wake())?;
        if self.holds_source(uid) {
            // It waits for a checkpoint, which another source may only take after it has read.
            member.leave();
        }
        Some(member)
    }

    pub(super) fn sink_context(
        &self,
        vertex: &Vertex,
        cell: &TaskCell,
        uid: String,
        rejections: Arc<Rejections>,
    ) -> SinkContext {
        SinkContext {
            job: self.deployment.job,
            attempt: self.deployment.attempt,
            restored: self
                .deployment
                .restore
                .as_ref()
                .and_then(|state| state.sink(&uid)),
            uid,
            subtask: cell.id.subtask,
            parallelism: vertex.parallelism,
            clock: self.env.clock.clone(),
            tmp_dir: self.env.tmp_dir.clone(),
            wake: cell.wake(),
            warnings: cell.counters.warnings.clone(),
            feature_level: self.deployment.feature_level,
            rejections,
            lease: self.deployment.lease.clone(),
            is_replaying: false,
        }
    }

    pub(super) fn operator(
        &self,
        vertex: &Vertex,
        node: &OperatorNode,
        inputs: &[SchemaRef],
        cell: &TaskCell,
        inherited: &InheritedState<'_>,
        rejections: &TaskRejections,
    ) -> Result<(Box<dyn Operator>, CurrentWatermark), EngineError> {
        let runtime = self.runtime(vertex, cell.id.subtask)?;
        let watermark = runtime.watermark.clone();
        if let OperatorSpec::Sink(table) = &node.spec {
            let sink = self.env.registry.sink(table)?;
            if is_discarded(self.deployment, sink.as_ref()) {
                let sink = SinkOperator::new(Box::new(DiscardingWriter), false, Arc::default());
                return Ok((Box::new(sink), watermark));
            }
        }
        let (subtask, groups) = (cell.id.subtask, self.deployment.graph.max_parallelism);
        let range = range_of(subtask, groups, vertex.parallelism);
        let memory = self.env.memory.operator(&node.uid, subtask);
        let memory = memory
            .or_else(|| self.env.memory.sink(&node.uid, subtask))
            .unwrap_or_default();
        let formerly_reached = match inherited
            .state
            .filter(|_| inherited.edit.resets_watermarks && node.spec.is_stateful())
        {
            Some(state) => state.stored_times(&node.uid, &range, groups)?,
            None => BTreeMap::new(),
        };
        let backend = StateBackend {
            formerly_reached: Arc::new(formerly_reached),
            owner: StateOwner {
                job: self.deployment.job,
                attempt: self.deployment.attempt,
                uid: node.uid.clone(),
                groups: range.clone(),
                restored: inherited
                    .state
                    .map(|state| state.checkpoint)
                    .zip(inherited.edit.from.clone()),
            },
            history: inherited.history.clone(),
            edit: inherited.edit.clone(),
            checkpoints: cell.checkpoints.clone(),
            retained: Some(self.env.retained.clone()),
            memory_bytes: memory.gauge(),
            memory,
            ..self.backend.clone()
        };
        let has_former_values = node.outdated.has_former_values || inherited.history.has_former_values;
        // The acceptance of the job's loss covers the retractions that then miss their rows.
        let may_miss_rows = has_former_values
            && (cell.counters.warnings).has_accepted(&corrected_retraction_loss(self.deployment.job));
        let is_outdated = node.outdated.misses_rule || has_former_values && !may_miss_rows;
        let context = OperatorContext {
            inputs,
            output: &node.schema,
            retractions: &node.retractions,
            closing_inputs: self.deployment.graph.closing_inputs(vertex),
            has_former_values,
            blocked_job: (is_outdated && !self.expects_missing_rows(node, &inherited.history))
                .then_some(self.deployment.job),
            unknown_retraction_loss: (self.deployment.graph)
                .unknown_retraction_loss(node, &inherited.history)
                .filter(|_| !may_miss_rows),
            failed_rows: rejections.failed_rows(&node.uid),
            backend: &backend,
            later: self.later_state(node, cell, &backend)?,
            lookup_states: (self.deployment.restore.as_ref())
                .and_then(|state| state.vertices.get(&vertex.id))
                .map_or(&[][..], |restored| &restored.lookups[..]),
            runtime,
            registry: &*self.env.registry,
            functions: self.deployment.functions.clone(),
            subtask: SinkContext {
                is_replaying: self.tracks_replay,
                ..self.sink_context(vertex, cell, node.uid.clone(), Arc::clone(&rejections.of_sink))
            },
            label: operator_label(&node.name, &node.lines),
            written: cell.counters.records_out.clone(),
            debloating: self.debloating,
            held_changes: cell.counters.held_changes.clone(),
            held_interval: HELD_CHANGES_INTERVAL.max(self.deployment.settings.get(&CHECKPOINT_MIN_PAUSE)?),
            early_writes: early_writes(self.deployment, &*self.env.registry, self.debloating.is_some())?,
            warnings: cell.counters.warnings.clone(),
        };
        let mut operator = operators::build(&node.spec, context)?;
        match operator.late_rows() {
            Some(late_rows) => late_rows.report_to(self.late_row_plan.targets(node, cell, rejections)),
            None => debug_assert!(!node.spec.drops_late_rows(), "{} reports no late rows", node.name),
        }
        if let Some(state) = inherited.state {
            if has_rounded_sums(PlanRelease::of_job(&self.deployment.graph.settings), &node.spec) {
                let loss = rounded_sums_loss(self.deployment.job, &operator_label(&node.name, &node.lines));
                cell.counters.warnings.block_unless_accepted(&loss)?;
            }
            let is_rescaled = state.parallelism() != vertex.parallelism;
            let read =
                range.start..range.end - u32::from(is_rescaled && inject::bug(bugs::RESCALE_LOSES_KEY_GROUP));
            let check_cancelled = || match self.env.stop.is_cancelled() {
                true => Err(StateError::Cancelled),
                false => Ok(()),
            };
            let mut mine = state
                .keyed(&node.uid, read.clone())
                .map(|chunk| check_cancelled().and(chunk));
            let mut restored = RestoredState {
                checkpoint: state.checkpoint,
                stored: state.stored_table(&node.uid, &read)?,
                check_cancelled: &check_cancelled,
                keyed: &mut mine,
                groups: range.clone(),
                watermark_ms: state.watermark_ms(subtask, vertex.parallelism),
                reached: match node.spec {
                    OperatorSpec::Sink(_) => BTreeMap::new(),
                    _ => state.reached(&node.uid, &range, groups)?,
                },
            };
            if matches!(operator.properties().processing_time, ProcessingTime::Stored(_)) {
                self.rewind_processing_time(&mut restored, cell)?;
            }
            operator.restore(restored).map_err(EngineError::Restore)?;
        }
        Ok((operator, watermark))
    }

    /// Whether something that the script asks for would explain a row that is missing from an operator's state.
    fn expects_missing_rows(&self, node: &OperatorNode, history: &StateHistory) -> bool {
        history.expired_ms.iter().any(Option::is_some)
            || self.deployment.graph.expects_unknown_retractions(node)
    }

    fn rewind_processing_time(
        &self,
        restored: &mut RestoredState<'_>,
        cell: &TaskCell,
    ) -> Result<(), EngineError> {
        let stored = restored.reached.values_mut().chain([&mut restored.watermark_ms]);
        let Some(ahead_ms) = processing_time::rewind(stored, self.env.clock.now_ms()) else {
            return Ok(());
        };
        let message = format!(
            "the processing time of checkpoint {} is {} s ahead of the clock. If the job goes on, windows of that period can \
             fire again with other rows, and those that were open fire when the clock reaches them. Check the clocks first",
            restored.checkpoint,
            ahead_ms / 1000
        );
        let kind = "restores whose processing time was ahead of the clock";
        let loss = Loss::new(kind, &restored.checkpoint.to_string(), message);
        Ok(cell.counters.warnings.block_unless_accepted(&loss)?)
    }
}
