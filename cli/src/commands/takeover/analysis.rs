//! What follows for a takeover from the plan alone: the history that each query needs, and why its result could differ. Pure.
//!
//! One pass follows the rows from the sources to the sinks. What an operator finds travels with them, so each query reports the
//! findings on its own way.

use super::report::{QueryAssessment, TakeoverFinding};
use super::uncertain::{Uncertainty, projected};
use holdfast_dataflow::compatibility::backfillable_sinks;
use holdfast_dataflow::descriptor::SinkKind;
use holdfast_dataflow::expr::ExprRef;
use holdfast_dataflow::graph::{JobGraph, OperatorNode, TableSpec, VALUES_TABLE};
use holdfast_dataflow::operator::{
    AggregateFunction, CalcSpec, ChangelogRole, DependsOn, EventTimeRole, JoinKind, OperatorSpec, RankEmit,
    RankSpec, ResultKey, SourceSpec,
};
use holdfast_dataflow::resnapshot::SnapshotSupport;
use holdfast_dataflow::takeover::{RequiredHistory, TakeoverRole};
use std::collections::{BTreeMap, BTreeSet};

/// An operator that emits rows when the watermark passes them.
#[derive(Debug, Clone)]
pub struct FiringOperator {
    /// The uids of the sources whose watermarks it gets.
    pub sources: BTreeSet<String>,
    /// How far the operators before it hold those back.
    pub delay_ms: i64,
    /// Its watermark is that of the windows before it.
    pub follows_windows: bool,
    /// Flink stores its watermark if the script uses window table functions.
    pub is_window: bool,
}

/// What a plan needs of a takeover.
#[derive(Debug, Default)]
pub struct PlanAnalysis {
    pub queries: Vec<QueryAssessment>,
    /// By the uid of each source, for all queries together.
    pub history: BTreeMap<String, RequiredHistory>,
    /// The uids of the sources whose watermarks any operator uses.
    pub timed_sources: BTreeSet<String>,
    pub firing: Vec<FiringOperator>,
    /// The uids of the keyed sinks whose rows Flink may have chosen differently.
    pub backfills: BTreeSet<String>,
}

/// What is known of the rows that an operator emits.
#[derive(Debug, Clone, Default)]
struct AnalyzedRows {
    /// By the uid of each source.
    history: BTreeMap<String, RequiredHistory>,
    findings: BTreeSet<TakeoverFinding>,
    delay_ms: i64,
    /// They have all passed windows that close.
    are_windowed: bool,
    /// The name of an operator that has dropped late rows.
    drops_late: Option<String>,
    /// The name of a window join that has emitted them at once, where Flink waits for the end of their window.
    are_early: Option<String>,
    /// They depend on the order in which partitions were read.
    order: Option<Uncertainty>,
    /// They depend on the moment at which they were computed.
    moment: Option<Uncertainty>,
    /// A later change does not overwrite each row that Flink has chosen differently.
    needs_backfill: bool,
    unique_key: Option<Vec<usize>>,
    /// The name of a CDC table whose snapshot they include.
    snapshot: Option<String>,
}

fn label(node: &OperatorNode) -> String {
    let line = node.lines.first().map(|line| format!(" (line {line})"));
    format!("{}{}", node.name, line.unwrap_or_default())
}

fn evaluates(expression: &ExprRef) -> String {
    format!("{} may have other values in a replay", expression.describe())
}

impl AnalyzedRows {
    fn differs(&mut self, text: String) {
        self.findings.insert(TakeoverFinding::difference(text));
    }

    fn note(&mut self, text: String) {
        self.findings.insert(TakeoverFinding::note(text));
    }

    /// The rows of two edges. Their columns need not correspond, so what was uncertain about some is so about the rows.
    fn merge(mut self, other: Self) -> Self {
        for (source, history) in other.history {
            let known = self.history.entry(source).or_insert(history);
            *known = history.max(*known);
        }
        self.findings.extend(other.findings);
        Self {
            delay_ms: self.delay_ms.max(other.delay_ms),
            are_windowed: self.are_windowed && other.are_windowed,
            drops_late: self.drops_late.or(other.drops_late),
            are_early: self.are_early.or(other.are_early),
            order: (self.order.or(other.order)).map(|order| Uncertainty::of_rows(order.cause)),
            moment: Uncertainty::merge(self.moment, other.moment),
            needs_backfill: self.needs_backfill || other.needs_backfill,
            unique_key: None,
            snapshot: self.snapshot.or(other.snapshot),
            ..self
        }
    }

    fn of_source(node: &OperatorNode, source: &SourceSpec) -> Self {
        let mut rows = Self::default();
        let name = &source.table.name;
        rows.history.insert(node.uid.clone(), RequiredHistory::Nothing);
        match TakeoverRole::of(source) {
            Some(TakeoverRole::ReadsToCut) => {}
            Some(TakeoverRole::ReadsAll) if source.table.name == VALUES_TABLE => {}
            Some(TakeoverRole::ReadsAll) => rows.differs(format!(
                "the bounded table '{name}' is read again with muted sinks, which is right only if Flink has read all of it, and it has not changed"
            )),
            Some(TakeoverRole::SnapshotsLater) => rows.snapshot = Some(name.clone()),
            None if source.table.snapshots == SnapshotSupport::OnRequest => {
                rows.findings.insert(TakeoverFinding::error(format!(
                    "the CDC table '{name}' must start with a new snapshot; set 'scan.startup.mode' = 'initial'"
                )));
            }
            None => {
                rows.findings.insert(TakeoverFinding::error(format!(
                    "Flink's position in table '{name}' ({}) cannot be taken over; only Kafka, CDC and bounded tables can",
                    source.table.connector
                )));
            }
        }
        if let Some(computed) = &source.computed {
            rows.project(computed);
        }
        rows
    }

    fn project(&mut self, calc: &CalcSpec) {
        self.order = self.order.take().and_then(|order| order.through(calc));
        self.unique_key = self.unique_key.take().and_then(|key| projected(key, calc));
        self.moment = self.moment.take().and_then(|moment| moment.through(calc));
        let filter = calc.filter.as_ref().filter(|filter| !filter.is_deterministic());
        let mut own = filter.map(|filter| Uncertainty::of_rows(evaluates(filter)));
        for (column, value) in calc.projection.iter().flatten().enumerate() {
            if !value.is_deterministic() {
                own = Uncertainty::merge(own, Uncertainty::of_columns(evaluates(value), [column]));
            }
        }
        self.moment = Uncertainty::merge(self.moment.take(), own);
    }

    /// An operator without state that appends columns or makes rows.
    fn enrich(&mut self, node: &OperatorNode) {
        let semantics = node.spec.semantics();
        let calls = node.spec.udf_calls();
        let varying = calls.iter().find(|call| !call.description.is_deterministic);
        let cause = match semantics.depends_on {
            DependsOn::ExternalTable => Some(format!(
                "{} sees its table as it is during the replay",
                label(node)
            )),
            _ => varying.map(|call| format!("the function '{}' is not deterministic", call.function.name)),
        };
        let mut expressions = semantics.expressions.into_iter();
        let cause = cause.or_else(|| expressions.find(|value| !value.is_deterministic()).map(evaluates));
        let of_rows = |known: Uncertainty| Uncertainty::of_rows(known.cause);
        self.moment = self
            .moment
            .take()
            .map(of_rows)
            .or(cause.map(Uncertainty::of_rows));
        self.order = self.order.take().map(of_rows);
        self.unique_key = None;
    }

    fn store(&mut self, node: &OperatorNode) {
        let (name, semantics) = (label(node), node.spec.semantics());
        let mut expressions = semantics.expressions.iter();
        let own = expressions
            .find(|value| !value.is_deterministic())
            .map(|value| evaluates(value));
        if let Some(cause) = self.moment.take().map(|moment| moment.cause).or(own) {
            self.differs(format!("{cause}, so {name} may get other state than in Flink"));
        }
        let shape = node.spec.properties().state_shape();
        if shape
            .iter()
            .flat_map(|shape| &shape.inputs)
            .any(|input| input.ttl_ms.is_some())
        {
            self.differs(format!(
                "{name} has a TTL, and the replay keeps the keys that have expired in Flink"
            ));
        }
        let goes_by_arrival = semantics.depends_on == DependsOn::ArrivalOrder
            && matches!(semantics.event_time, EventTimeRole::Ignores)
            && !matches!(node.spec, OperatorSpec::Rank(_));
        if goes_by_arrival || node.spec.has_processing_time_bounds() {
            self.differs(format!(
                "{name} goes by processing time, so its results around the switch miss Flink's rows or include history"
            ));
        }
        if let ChangelogRole::Updates {
            key: ResultKey::Window(..),
            ..
        } = semantics.changelog
        {
            self.differs(format!(
                "{name} fires early or late, and may not repeat a result that it has fired during the replay"
            ));
        }
        let keeps_results = !matches!(semantics.event_time, EventTimeRole::ClosesAssignedWindows)
            && !matches!(semantics.changelog, ChangelogRole::Materializes(_));
        if let Some(dropping) = self.drops_late.take_if(|_| keeps_results) {
            self.differs(format!(
                "late rows: {dropping} may drop other rows in the replay than in Flink, and {name} keeps its results"
            ));
        }
        let input_order = self.order.take().map(|order| match semantics.changelog {
            ChangelogRole::Materializes(key) if order.spares(key) => order,
            _ => {
                self.needs_backfill = true;
                Uncertainty::of_rows(order.cause)
            }
        });
        let own_order = self.order_of(node);
        self.order = input_order.or(own_order);
        self.unique_key = semantics.changelog.own_key(node.schema.fields().len());
    }

    /// How an operator's own results depend on the order of its input.
    fn order_of(&mut self, node: &OperatorNode) -> Option<Uncertainty> {
        use AggregateFunction::{First, Last, List};
        let width = node.schema.fields().len();
        let cause = format!(
            "{} depends on the order in which partitions are read",
            label(node)
        );
        match &node.spec {
            OperatorSpec::Rank(rank) if !matches!(rank.emit, RankEmit::AtWindowEnd { .. }) => {
                self.order_of_rank(node, rank, cause)
            }
            OperatorSpec::GroupAggregate(groups) => {
                let calls = (groups.keys.len()..).zip(&groups.aggregates);
                let ordered = calls.filter(|(_, call)| matches!(call.function, First | Last | List));
                Uncertainty::of_columns(cause, ordered.map(|(column, _)| column))
            }
            OperatorSpec::UserAggregate(_) => match node.spec.semantics().changelog {
                ChangelogRole::Updates {
                    key: ResultKey::Group(keys),
                    ..
                } => Uncertainty::of_columns(
                    format!("{} may depend on the order of its rows", label(node)),
                    keys..width,
                ),
                _ => None,
            },
            _ => None,
        }
    }

    fn order_of_rank(
        &mut self,
        node: &OperatorNode,
        rank: &RankSpec,
        by_arrival: String,
    ) -> Option<Uncertainty> {
        let is_sorted =
            |column: &usize| rank.keys.contains(column) || rank.order.iter().any(|key| key.column == *column);
        if self
            .unique_key
            .as_ref()
            .is_some_and(|key| key.iter().all(is_sorted))
        {
            return None;
        }
        let input_width = node.schema.fields().len() - usize::from(rank.numbered);
        let cause = match rank.order.is_empty() {
            true => by_arrival,
            false => format!("{} may prefer another of two rows that tie", label(node)),
        };
        let order = Uncertainty::of_columns(cause, (0..input_width).filter(|column| !is_sorted(column)))?;
        self.needs_backfill |= rank.last > 1 || rank.retracts;
        Some(order)
    }
}

fn is_keyed(table: &TableSpec) -> bool {
    !table.primary_key.is_empty() && table.descriptor.sink != Some(SinkKind::Append)
}

impl PlanAnalysis {
    pub fn of(graph: &JobGraph) -> Self {
        let mut analysis = Self::default();
        let mut outputs: Vec<AnalyzedRows> = Vec::new();
        for vertex in &graph.vertices {
            let edges = graph.inputs(vertex.id);
            let mut inputs: Vec<_> = edges
                .map(|edge| (edge.input, outputs[edge.from.0 as usize].clone()))
                .collect();
            for node in &vertex.chain {
                inputs = vec![(0, analysis.visit(graph, node, inputs))];
            }
            outputs.push(inputs.pop().map(|(_, rows)| rows).unwrap_or_default());
        }
        analysis
    }

    fn visit(
        &mut self,
        graph: &JobGraph,
        node: &OperatorNode,
        inputs: Vec<(u32, AnalyzedRows)>,
    ) -> AnalyzedRows {
        let inputs = inputs.into_iter().map(|(input, mut rows)| {
            let own = RequiredHistory::of(&node.spec, input);
            rows.history
                .values_mut()
                .for_each(|history| *history = history.before(own));
            rows
        });
        let mut rows = inputs.reduce(AnalyzedRows::merge).unwrap_or_default();
        match &node.spec {
            OperatorSpec::Source(source) => rows = AnalyzedRows::of_source(node, source),
            OperatorSpec::Calc(calc) => rows.project(calc),
            OperatorSpec::Sink(table) => self.write(graph, node, table, &mut rows),
            // It appends columns, which are certain if the event time is.
            OperatorSpec::WindowAssign(_) => {
                rows.unique_key = None;
                rows.are_windowed = false;
            }
            spec if spec.is_stateful() => rows.store(node),
            _ => rows.enrich(node),
        }
        self.follow_watermark(node, &mut rows);
        rows
    }

    fn follow_watermark(&mut self, node: &OperatorNode, rows: &mut AnalyzedRows) {
        let semantics = node.spec.semantics();
        let is_join = matches!(
            semantics.changelog,
            ChangelogRole::Joins(_) | ChangelogRole::JoinsVersions
        );
        let (fires, is_window) = match semantics.event_time {
            EventTimeRole::Ignores | EventTimeRole::AssignsWindows(..) => {
                if semantics.expressions.iter().any(|value| value.reads_watermark()) {
                    self.timed_sources.extend(rows.history.keys().cloned());
                }
                return;
            }
            EventTimeRole::ClosesWindows { .. } | EventTimeRole::ClosesAssignedWindows => (true, !is_join),
            EventTimeRole::DropsBehind | EventTimeRole::DropsReached | EventTimeRole::OrdersRows => {
                (true, false)
            }
            EventTimeRole::CleansUp { .. } => {
                let is_outer = matches!(semantics.changelog, ChangelogRole::Joins(join)
                    if !matches!(join.kind, JoinKind::Inner | JoinKind::Semi));
                (is_outer, false)
            }
        };
        self.timed_sources.extend(rows.history.keys().cloned());
        if fires {
            self.firing.push(FiringOperator {
                sources: rows.history.keys().cloned().collect(),
                delay_ms: rows.delay_ms,
                follows_windows: rows.are_windowed,
                is_window,
            });
            let name = label(node);
            if matches!(semantics.event_time, EventTimeRole::CleansUp { .. }) {
                // Flink has one timer for each key, so it may still hold a row that the watermark has passed.
                rows.differs(format!(
                    "Flink emits the unmatched rows of {name} at times that its savepoint does not show, so some may be missed"
                ));
            }
            if let Some(table) = rows.snapshot.clone() {
                rows.differs(format!(
                    "{name} goes by event time, and the new snapshot of '{table}' lacks the earlier versions of its rows"
                ));
            }
            if matches!(semantics.changelog, ChangelogRole::JoinsVersions) {
                rows.differs(format!(
                    "late rows: one that still waits in {name} at Flink's stop is in Flink's savepoint, and is never written"
                ));
            }
            if RequiredHistory::of(&node.spec, 0) == RequiredHistory::All {
                rows.differs(format!(
                    "late rows: {name} may drop other rows in the replay than in Flink, and so get other state"
                ));
            } else if !is_join || matches!(semantics.event_time, EventTimeRole::ClosesAssignedWindows) {
                rows.drops_late = Some(name);
            }
        }
        if is_window {
            rows.are_early = None;
        } else if matches!(semantics.event_time, EventTimeRole::ClosesAssignedWindows) && !rows.are_windowed {
            rows.are_early = Some(label(node));
        }
        rows.are_windowed |= is_window;
        if let EventTimeRole::CleansUp { watermark_delay_ms } = semantics.event_time {
            rows.delay_ms = rows.delay_ms.saturating_add(watermark_delay_ms);
        }
    }

    fn write(&mut self, graph: &JobGraph, node: &OperatorNode, table: &TableSpec, rows: &mut AnalyzedRows) {
        if let Some(join) = rows.are_early.take() {
            rows.differs(format!(
                "{join} emits a match at once, and Flink at the end of its window, so the matches of the open windows are lost"
            ));
        }
        match rows.snapshot.take() {
            Some(source) if is_keyed(table) => rows.note(format!(
                "'{source}' starts with a new snapshot, which writes all rows again; aggregates are too low until it is \
                 complete, and a row stays in the table if it is deleted in the source between Flink's stop and the snapshot"
            )),
            Some(source) => rows.differs(format!(
                "the table has no primary key, so the new snapshot of '{source}' writes its rows a second time"
            )),
            None => {}
        }
        if let Some(order) = rows.order.take() {
            let uid = BTreeSet::from([node.uid.clone()]);
            let is_backfilled = rows.needs_backfill && !backfillable_sinks(graph, &uid).is_empty();
            self.backfills.extend(uid.into_iter().filter(|_| is_backfilled));
            let has_same_keys = match is_keyed(table) {
                true => order.spares(&table.primary_key),
                false => table.gets_only_inserts && !order.has_other_rows,
            };
            let cause = order.cause;
            match (has_same_keys, rows.needs_backfill, is_backfilled) {
                (true, false, _) => rows.note(format!("{cause}, as in any restart; either result is valid")),
                (true, true, true) => rows.note(format!(
                    "{cause}, so the switch writes all rows of the table again"
                )),
                _ => rows.differs(format!(
                    "{cause}, so rows that Flink has written may never be retracted"
                )),
            }
        }
        let has_option = |key: &str| {
            table
                .options
                .get(key)
                .is_some_and(|value| !value.eq_ignore_ascii_case("false"))
        };
        if table.connector == "elasticsearch-8" {
            rows.differs(
                "`flink stop` keeps the buffered rows of this sink in its savepoint, so they are lost unless the input was quiet"
                    .to_owned(),
            );
        }
        if table.checks_conflicts {
            rows.differs(
                "with ON CONFLICT DO ERROR or DO NOTHING, Flink keeps the rows since its last watermark in its savepoint, so they \
                 are lost even if the input was quiet"
                    .to_owned(),
            );
        }
        if has_option("auto-compaction") {
            rows.differs("`flink stop` leaves its last files uncompacted, and so hidden".to_owned());
        }
        if has_option("sink.partition-commit.policy.kind") {
            rows.note(
                "a partition that Flink has not committed is committed only if it gets further rows"
                    .to_owned(),
            );
        }
        let mut history = BTreeMap::new();
        for (source, spec) in graph.sources() {
            let Some(needed) = rows.history.get(&source.uid).copied() else {
                continue;
            };
            let known = self.history.entry(source.uid.clone()).or_insert(needed);
            *known = needed.max(*known);
            let of_table = history.entry(spec.table.name.clone()).or_insert(needed);
            *of_table = needed.max(*of_table);
        }
        self.queries.push(QueryAssessment {
            sink: table.name.clone(),
            history,
            findings: rows.findings.iter().cloned().collect(),
        });
    }
}
