//! What each sink's table contains after a failure, and which sinks must hold their changes for that.
//!
//! A keyed sink without transactions keeps what a failed attempt has written. That is harmless if the replay writes all those
//! keys again. This file proves that for a few plans. Every other such sink holds its changes until their checkpoint is
//! complete (docs/internals/adr/0065).

use crate::connector::{Changelog, ConnectorRegistry};
use crate::descriptor::SinkKind;
use crate::expr::{ExprRef, Term};
use crate::graph::{JobGraph, OperatorNode, TableSpec};
use crate::operator::{AggregateFunction, CalcSpec, ChangelogRole, JoinKind, OperatorSpec, RankEmit};
use crate::resnapshot::SnapshotSupport;
use crate::retractions::RetractionRule;

/// What a failure and its replay do to a sink's table.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum SinkGuarantee {
    /// The sink keeps no rows.
    #[default]
    None,
    /// Output becomes visible when its checkpoint is committed.
    Transactional,
    /// The sink writes by key at once, and a replay writes every key of the failed attempt again.
    Overwritten,
    /// The sink writes by key, and only changes whose checkpoint is complete.
    Held,
    /// The sink would have to hold its changes, but the job's settings forbid that.
    Unprotected,
    /// A replay adds its rows a second time.
    AtLeastOnce,
    /// The same, and its rows are held because they may refer to those of a sink that holds its changes.
    HeldAtLeastOnce,
}

impl SinkGuarantee {
    /// Whether the sink writes only rows whose checkpoint is complete.
    #[must_use]
    pub fn holds(self) -> bool {
        matches!(self, Self::Held | Self::HeldAtLeastOnce)
    }

    /// Its text in `EXPLAIN`.
    #[must_use]
    pub fn describe(self) -> Option<&'static str> {
        Some(match self {
            Self::None => return None,
            Self::Transactional => "exactly-once, committed with each checkpoint",
            Self::Overwritten => "exact by key, because a replay rewrites the same keys",
            Self::Held => "exact by key, because changes are held until their checkpoint completes",
            Self::Unprotected => "at-least-once, and rows of a failed attempt can stay in the table",
            Self::AtLeastOnce => "at-least-once, so a replay writes rows again",
            Self::HeldAtLeastOnce => "at-least-once, and rows are held like those of the job's other tables",
        })
    }
}

/// The output of an operator that, in a replay, emits a change for every row that it has changed in the failed attempt.
#[derive(Debug, Clone)]
struct RepeatedOutput {
    /// For each column, whether it has the same values again.
    same: Vec<bool>,
    is_append_only: bool,
    /// The rows come from a table's snapshot, which may have changed when it is read again. Its source then deletes the rows
    /// that are gone, but nothing deletes a row that no longer passes a filter.
    is_snapshot: bool,
}

impl RepeatedOutput {
    fn has_same(&self, mut columns: impl Iterator<Item = usize>) -> bool {
        columns.all(|column| self.same.get(column) == Some(&true))
    }

    fn has_same_key(&self, key: &[usize]) -> bool {
        self.has_same(key.iter().copied())
    }

    fn has_same_rows(&self) -> bool {
        self.same.iter().all(|is_same| *is_same)
    }

    fn has_same_value(&self, expression: &ExprRef) -> bool {
        let columns = expression.terms().into_iter().filter_map(|term| match term {
            Term::Column(column) => Some(column),
            Term::Call(_) | Term::BeginBody(_) | Term::Argument(_) | Term::EndBody => None,
        });
        is_deterministic(expression) && self.has_same(columns)
    }

    fn through(self, calc: &CalcSpec) -> Option<Self> {
        let mut filters = calc.filter.iter();
        if filters.any(|filter| self.is_snapshot || !self.has_same_value(filter)) {
            return None;
        }
        let Some(projection) = &calc.projection else {
            return Some(self);
        };
        let same = projection
            .iter()
            .map(|value| self.has_same_value(value))
            .collect();
        Some(Self { same, ..self })
    }

    /// The rows of two inputs together.
    fn union(self, other: &Self) -> Self {
        Self {
            same: (self.same.iter().zip(&other.same).map(|(a, b)| *a && *b)).collect(),
            is_append_only: self.is_append_only && other.is_append_only,
            is_snapshot: self.is_snapshot || other.is_snapshot,
        }
    }
}

/// An inline call is not trusted, whatever its function says.
fn is_deterministic(expression: &ExprRef) -> bool {
    expression.is_deterministic() && expression.udf_calls().is_empty()
}

/// `None` unless the operator provably repeats its output. `inputs` has one entry for each edge, or the operator before it.
fn repeated_output(node: &OperatorNode, inputs: &[RepeatedOutput]) -> Option<RepeatedOutput> {
    let width = node.schema.fields().len();
    if let OperatorSpec::Source(source) = &node.spec {
        let table = &source.table;
        // A row of a table that is scanned again may have other values, or be gone.
        let is_repeated = !table.descriptor.scans_mutable_rows;
        let is_same = |column: usize| is_repeated || table.primary_key.contains(&column);
        let read = RepeatedOutput {
            same: (0..table.schema.fields().len()).map(is_same).collect(),
            is_append_only: is_repeated && !source.changes,
            is_snapshot: table.snapshots != SnapshotSupport::None,
        };
        return source.computed.iter().try_fold(read, RepeatedOutput::through);
    }
    let (first, others) = inputs.split_first()?;
    let input = others.iter().fold(first.clone(), RepeatedOutput::union);
    let has_same_inserts = inputs
        .iter()
        .all(|input| input.is_append_only && input.has_same_rows());
    let output = |is_same: &dyn Fn(usize) -> bool| RepeatedOutput {
        same: (0..width).map(is_same).collect(),
        is_append_only: !node.spec.properties().changes(!input.is_append_only),
        is_snapshot: input.is_snapshot,
    };
    let passed_on = || output(&|column| input.has_same_key(&[column]));
    match (&node.spec, node.spec.semantics().changelog) {
        (OperatorSpec::Calc(calc), _) => input.clone().through(calc),
        (_, ChangelogRole::Enriches { is_outer: true } | ChangelogRole::Writes(_)) => Some(passed_on()),
        (
            _,
            ChangelogRole::Recalls(key)
            | ChangelogRole::Normalizes {
                keys: key,
                ttl_ms: None,
            },
        ) => input.has_same_key(key).then(passed_on),
        (_, ChangelogRole::Materializes(key)) => {
            (matches!(node.retractions, RetractionRule::MaterializeByKey) && input.has_same_key(key))
                .then(passed_on)
        }
        (OperatorSpec::Unnest(unnest), _) => {
            let is_same = |column: usize| {
                unnest
                    .kept
                    .get(column)
                    .is_none_or(|kept| input.has_same_key(&[*kept]))
            };
            (!input.is_snapshot && input.has_same_key(&[unnest.column])).then(|| output(&is_same))
        }
        // A group changes with each row. In a mini-batch, or beside a long list, the changes of several rows can cancel out.
        (OperatorSpec::GroupAggregate(groups), _) => {
            let mut functions = groups.aggregates.iter().map(|call| call.function);
            let coalesces =
                groups.mini_batch.is_some() || functions.any(|function| function == AggregateFunction::List);
            (has_same_inserts && !coalesces).then(|| output(&|column| column < groups.keys.len()))
        }
        // Deduplication: a key's row is replaced, and never deleted.
        (OperatorSpec::Rank(rank), _) => {
            let is_deduplication = rank.last == 1 && rank.emit == RankEmit::Changes && rank.ttl_ms.is_none();
            let selects_alike =
                input.has_same_key(&rank.keys) && input.has_same(rank.order.iter().map(|key| key.column));
            (is_deduplication && input.is_append_only && selects_alike)
                .then(|| output(&|column| rank.keys.contains(&column)))
        }
        // The same pairs come in another order.
        (OperatorSpec::Join(join), _) => {
            let keeps_rows = join.time.is_none() && join.sides.iter().all(|side| side.ttl_ms.is_none());
            let is_inner = join.kind == JoinKind::Inner && join.condition.iter().all(is_deterministic);
            (has_same_inserts && keeps_rows && is_inner).then(|| output(&|_| true))
        }
        _ => None,
    }
}

/// `rows` is what reaches the sink, if a replay repeats it.
fn guarantee_of(
    table: &TableSpec,
    rows: Option<&RepeatedOutput>,
    registry: &dyn ConnectorRegistry,
    may_hold: bool,
) -> SinkGuarantee {
    let (Some(kind @ (SinkKind::Append | SinkKind::Upsert)), Ok(sink)) =
        (table.descriptor.sink, registry.sink(table))
    else {
        return SinkGuarantee::None;
    };
    if sink.properties().commits {
        return SinkGuarantee::Transactional;
    }
    let is_overwritten = match sink.properties().changelog {
        _ if kind == SinkKind::Append || table.primary_key.is_empty() => return SinkGuarantee::AtLeastOnce,
        Changelog::Append => return SinkGuarantee::AtLeastOnce,
        Changelog::Upsert => rows.is_some_and(|rows| rows.has_same_key(&table.primary_key)),
        // Other values than the key choose where a row goes, as with a dynamic index.
        Changelog::Retract => rows.is_some_and(RepeatedOutput::has_same_rows),
    };
    match (is_overwritten, may_hold) {
        (true, _) => SinkGuarantee::Overwritten,
        (false, true) => SinkGuarantee::Held,
        (false, false) => SinkGuarantee::Unprotected,
    }
}

/// A row that is written at once could need a held parent row, and so block the checkpoint that releases it.
fn hold_together(constrained: Vec<&mut SinkGuarantee>) {
    if !constrained.iter().any(|guarantee| guarantee.holds()) {
        return;
    }
    for guarantee in constrained {
        *guarantee = match *guarantee {
            SinkGuarantee::Overwritten => SinkGuarantee::Held,
            SinkGuarantee::AtLeastOnce => SinkGuarantee::HeldAtLeastOnce,
            other => other,
        };
    }
}

impl JobGraph {
    /// Sets [`TableSpec::guarantee`] of every sink, [`TableSpec::precedes_held_sink`] of every source, and
    /// [`TableSpec::needs_order`] of a scan with a watermark. The tables must have their descriptors.
    pub fn attach_guarantees(&mut self, registry: &dyn ConnectorRegistry, may_hold: bool) {
        let mut outputs: Vec<Option<RepeatedOutput>> = Vec::new();
        let mut constrained = Vec::new();
        for vertex in &mut self.vertices {
            let edges = self.edges.iter().filter(|edge| edge.to == vertex.id);
            let mut inputs: Option<Vec<_>> =
                edges.map(|edge| outputs[edge.from.0 as usize].clone()).collect();
            let mut output = None;
            for node in &mut vertex.chain {
                output = inputs.and_then(|inputs| repeated_output(node, &inputs));
                inputs = output.clone().map(|output| vec![output]);
                if let OperatorSpec::Sink(table) = &mut node.spec {
                    table.guarantee = guarantee_of(table, output.as_ref(), registry, may_hold);
                    // A copy of a CDC table applies `TRUNCATE` itself, which needs its changes written.
                    let is_copy =
                        !table.guarantee.holds() && output.as_ref().is_some_and(|rows| rows.is_snapshot);
                    if table.descriptor.has_constraints && !is_copy {
                        constrained.push(&mut table.guarantee);
                    }
                }
            }
            outputs.push(output);
        }
        hold_together(constrained);
        let has_held_sink = self.held_sinks() > 0;
        for node in self.vertices.iter_mut().flat_map(|vertex| &mut vertex.chain) {
            if let OperatorSpec::Source(source) = &mut node.spec {
                source.table.precedes_held_sink = has_held_sink;
                // A scan sorts its rows by a key to resume by, which would make them late.
                source.table.needs_order |=
                    source.table.descriptor.scans_mutable_rows && source.watermark.is_some();
            }
        }
    }

    /// How many of its sinks hold their changes.
    #[must_use]
    pub fn held_sinks(&self) -> usize {
        let sinks = self.sinks();
        sinks.filter(|(_, table)| table.guarantee.holds()).count()
    }
}
