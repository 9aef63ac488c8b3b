//! From an operator's specification to the operator. The only place of a worker that knows them all.

use super::group_aggregate::GroupAggregate;
use super::join::Join;
use super::lookup_join::LookupJoin;
use super::rank::Rank;
use super::unknown_retractions::UnknownRetractions;
use super::unnest::Unnest;
use super::upsert::{ByKey, Materialize, Normalize, Recall, UpsertBuffer};
use super::window::KeyedWindows;
use super::{Calc, Operator, OperatorError, SinkOperator, WindowAggregate, WindowAssign};
use crate::state::StateBackend;
use arrow::datatypes::SchemaRef;
use holdfast_dataflow::connector::{ConnectorError, ConnectorRegistry, LookupContext, SinkContext};
use holdfast_dataflow::expr::RuntimeContext;
use holdfast_dataflow::operator::OperatorSpec;
use holdfast_dataflow::retractions::RetractionRule;
use holdfast_dataflow::rows::Changelog;
use holdfast_dataflow::warnings::Warnings;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

/// What one subtask of an operator is built in.
pub struct OperatorContext<'a> {
    /// The schemas of its inputs.
    pub inputs: &'a [SchemaRef],
    /// The schema of what it emits.
    pub output: &'a SchemaRef,
    /// How it treats retractions.
    pub retractions: &'a RetractionRule,
    /// Where its state lies.
    pub backend: &'a StateBackend,
    /// What its expressions draw from.
    pub world: RuntimeContext,
    /// Connectors.
    pub registry: &'a dyn ConnectorRegistry,
    /// Who it is, for connectors.
    pub subtask: SinkContext,
    /// How messages name it.
    pub label: String,
    /// Counts the rows that a sink writes.
    pub written: Arc<AtomicU64>,
    /// What the people who run the job should know.
    pub notes: Arc<Warnings>,
}

/// Why an operator cannot be built.
#[derive(Debug, thiserror::Error)]
pub enum BuildError {
    /// Its table cannot be opened.
    #[error(transparent)]
    Connector(#[from] ConnectorError),
    /// Its specification is not possible, or its backend fails.
    #[error(transparent)]
    Operator(#[from] OperatorError),
}

/// An operator without state.
///
/// # Errors
/// See [`BuildError`].
pub fn build(spec: &OperatorSpec, setting: OperatorContext<'_>) -> Result<Box<dyn Operator>, BuildError> {
    let (output, backend) = (setting.output.clone(), setting.backend);
    let retractions = setting.retractions;
    let input = |number: usize| {
        let missing = || OperatorError::invalid_plan(format!("it has no input {number}"));
        setting.inputs.get(number).ok_or_else(missing)
    };
    let feature_level = setting.subtask.feature_level;
    let unknown = |has_ttl| UnknownRetractions::new(setting.notes.clone(), &setting.label, has_ttl);
    Ok(match spec {
        OperatorSpec::Source(_) => {
            return Err(OperatorError::invalid_plan("a source stands inside a chain".to_owned()).into());
        }
        OperatorSpec::Calc(spec) => Box::new(
            Calc::new(spec.clone())
                .with_rule(retractions)
                .with_runtime_context(&setting.world),
        ),
        OperatorSpec::WindowAssign(spec) => Box::new(WindowAssign::new(spec, output)?),
        OperatorSpec::SessionAssign(spec) => Box::new(KeyedWindows::assigning(
            spec,
            input(0)?,
            output,
            backend,
            unknown(false),
        )?),
        OperatorSpec::WindowAggregate(spec) if spec.pane_ms().is_none() => Box::new(
            KeyedWindows::aggregating(spec, input(0)?, output, backend, feature_level, unknown(false))?,
        ),
        OperatorSpec::WindowAggregate(spec) => Box::new(
            WindowAggregate::new(spec, input(0)?, output, backend.groups)?.on(backend, feature_level)?,
        ),
        OperatorSpec::GroupAggregate(spec) => Box::new(GroupAggregate::new(
            spec,
            input(0)?,
            output,
            backend,
            feature_level,
            unknown(spec.ttl_ms.is_some()),
        )?),
        OperatorSpec::Join(spec) => Box::new(Join::new(
            spec,
            [input(0)?, input(1)?],
            output,
            backend,
            &setting.world,
            unknown(spec.sides.iter().any(|side| side.ttl_ms.is_some())),
        )?),
        OperatorSpec::LookupJoin(spec) => {
            let SinkContext { clock, wake, .. } = setting.subtask;
            let table = setting.registry.source(&spec.table)?;
            let lookup = table.lookup(&spec.table_keys, LookupContext { clock, wake })?;
            let join = LookupJoin::new(spec, output, lookup).with_rule(retractions, setting.notes);
            Box::new(join.with_runtime_context(&setting.world))
        }
        OperatorSpec::Rank(spec) => Box::new(Rank::new(
            spec,
            input(0)?,
            output,
            backend,
            unknown(spec.ttl_ms.is_some()),
        )?),
        OperatorSpec::Unnest(spec) => Box::new(Unnest::new(spec, output)),
        OperatorSpec::Normalize(spec) => {
            let rule = Normalize::new(retractions, feature_level, setting.notes);
            Box::new(ByKey::new(rule, &spec.keys, spec.ttl_ms, output, backend)?)
        }
        OperatorSpec::Recall(spec) => Box::new(ByKey::new(Recall, &spec.keys, spec.ttl_ms, output, backend)?),
        OperatorSpec::Materialize(spec) => {
            let rule = Materialize::new(retractions, setting.notes);
            Box::new(ByKey::new(rule, &spec.keys, spec.ttl_ms, output, backend)?)
        }
        OperatorSpec::Sink(table) => {
            let sink = setting.registry.sink(table)?;
            let operator = SinkOperator::new(sink.writer(setting.subtask)?, sink.commits(), setting.written);
            let upserts = (sink.changelog() == Changelog::Upsert)
                .then(|| UpsertBuffer::new(&table.primary_key, retractions, feature_level, setting.notes));
            Box::new(operator.with_upserts(upserts).staging(sink.stages_output()))
        }
    })
}
