//! The registry of operators: one line for each, which leads from its specification to its [`OperatorFactory`].

use super::inspector::StateInspector;
use super::unknown_retractions::UnknownRetractions;
use super::{FailedRows, LaterState, Operator, OperatorError};
use crate::flow::debloat::Debloating;
use crate::state::StateBackend;
use arrow::datatypes::SchemaRef;
use holdfast_common::JobId;
use holdfast_dataflow::connector::{ConnectorError, ConnectorRegistry, SinkContext};
use holdfast_dataflow::expr::RuntimeContext;
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::loss::Loss;
use holdfast_dataflow::operator as specs;
use holdfast_dataflow::operator::OperatorSpec;
use holdfast_dataflow::retractions::RetractionRule;
use holdfast_dataflow::udf::{
    CallContext, FunctionChannel, FunctionRuntime, UdfCall, UdfError, UdfErrorKind,
};
use holdfast_dataflow::warnings::Warnings;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

/// What one subtask of an operator is built in.
pub struct OperatorContext<'a> {
    pub inputs: &'a [SchemaRef],
    /// The schema of what it emits.
    pub output: &'a SchemaRef,
    pub retractions: &'a RetractionRule,
    /// [`holdfast_dataflow::graph::JobGraph::closing_inputs`] of its vertex.
    pub closing_inputs: Vec<usize>,
    /// Its job, if that blocks at a retraction which finds no row ([`holdfast_dataflow::outdated_state`]).
    pub blocked_job: Option<JobId>,
    /// The loss that such a retraction is otherwise, if nothing explains it ([`holdfast_dataflow::unknown_retractions`]).
    pub unknown_retraction_loss: Option<Loss>,
    /// See [`holdfast_dataflow::outdated_state::OutdatedState::has_former_values`].
    pub has_former_values: bool,
    /// Takes the rows on which it fails, if they become dead letters.
    pub failed_rows: Option<FailedRows>,
    pub backend: &'a StateBackend,
    /// The state that the replaced job had later, if the operator holds the rows of an upsert table.
    pub later: Option<LaterState>,
    /// See [`crate::engine::VertexRestore::lookups`].
    pub lookup_states: &'a [Vec<u8>],
    /// The clock and random source of its expressions.
    pub runtime: RuntimeContext,
    pub registry: &'a dyn ConnectorRegistry,
    pub functions: Option<Arc<dyn FunctionRuntime>>,
    /// Who it is, for connectors.
    pub subtask: SinkContext,
    pub label: String,
    /// Counts the rows that a sink writes.
    pub written: Arc<AtomicU64>,
    /// The changes that a sink holds until their checkpoint is complete.
    pub held_changes: Arc<AtomicU64>,
    /// The time between two checkpoints while it holds any.
    pub held_interval: Duration,
    /// How a file sink makes rows durable between barriers.
    pub early_writes: holdfast_dataflow::connector::EarlyWrites,
    /// `None` if buffers are bounded by bytes alone.
    pub debloating: Option<Debloating>,
    /// Takes warnings for the user.
    pub warnings: Arc<Warnings>,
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

impl OperatorContext<'_> {
    pub(super) fn input(&self, number: usize) -> Result<&SchemaRef, OperatorError> {
        let missing = || OperatorError::invalid_plan(format!("the operator has no input {number}"));
        self.inputs.get(number).ok_or_else(missing)
    }

    /// Creates this subtask's instance of a user-defined function. Its replies wake the task.
    pub(super) fn open_function(&self, call: &UdfCall) -> Result<Box<dyn FunctionChannel>, OperatorError> {
        let Some(functions) = &self.functions else {
            let name = &call.function.name;
            let message =
                format!("cannot call function '{name}': this worker runs no user code; set 'user-code.mode'");
            return Err(UdfError::new(UdfErrorKind::Disabled, message).into());
        };
        let context = CallContext {
            subtask: self.subtask.subtask,
            parallelism: self.subtask.parallelism,
            wake: self.subtask.wake.clone(),
        };
        Ok(functions.open(call, context)?)
    }

    /// Reports retractions of rows that the operator's state does not hold.
    pub(super) fn unknown_retractions(&self, has_ttl: bool) -> UnknownRetractions {
        let loss = self.unknown_retraction_loss.clone();
        UnknownRetractions::new(
            self.warnings.clone(),
            &self.label,
            has_ttl,
            self.blocked_job,
            loss,
        )
    }
}

/// Implemented by each operator's specification, beside the operator.
pub(super) trait OperatorFactory {
    /// Reads the operator's state from a savepoint, if it has keyed state.
    const STATE_INSPECTOR: Option<StateInspector> = None;

    /// Creates one subtask of the operator, with empty state.
    fn create(&self, context: OperatorContext<'_>) -> Result<Box<dyn Operator>, BuildError>;
}

/// Declares the dispatch to [`OperatorFactory`] for each variant of [`OperatorSpec`].
macro_rules! register_operators {
    ($($variant:ident($spec:ty),)*) => {
        /// Creates one subtask of an operator, with empty state.
        ///
        /// # Errors
        /// See [`BuildError`].
        pub fn build(spec: &OperatorSpec, context: OperatorContext<'_>) -> Result<Box<dyn Operator>, BuildError> {
            match spec {
                OperatorSpec::Source(_) => Err(OperatorError::invalid_plan("a source must be first in its chain").into()),
                $(OperatorSpec::$variant(spec) => spec.create(context),)*
            }
        }

        /// The inspector of the operators whose uids begin with `kind`.
        pub(super) fn state_inspector(kind: &str) -> Option<StateInspector> {
            let mut inspectors = [$(<$spec>::STATE_INSPECTOR,)*].into_iter().flatten();
            inspectors.find(|inspector| inspector.kinds.contains(&kind))
        }
    };
}

register_operators! {
    Calc(specs::CalcSpec),
    WindowAssign(specs::WindowAssignSpec),
    SessionAssign(specs::SessionAssignSpec),
    WindowAggregate(specs::WindowAggregateSpec),
    FiringWindow(specs::FiringWindowSpec),
    GroupAggregate(specs::GroupAggregateSpec),
    UserAggregate(specs::UserAggregateSpec),
    Join(specs::JoinSpec),
    LookupJoin(specs::LookupJoinSpec),
    TemporalJoin(specs::TemporalJoinSpec),
    Rank(specs::RankSpec),
    RankWithTies(specs::RankWithTiesSpec),
    OverAggregate(specs::OverAggregateSpec),
    UpdatingOver(specs::UpdatingOverSpec),
    TemporalSort(specs::TemporalSortSpec),
    BatchSort(specs::BatchSortSpec),
    Unnest(specs::UnnestSpec),
    FunctionCall(specs::FunctionCallSpec),
    MatchRecognize(specs::MatchSpec),
    Normalize(specs::NormalizeSpec),
    Materialize(specs::MaterializeSpec),
    Recall(specs::RecallSpec),
    Sink(TableSpec),
}
