//! Finds the operators whose state an earlier release has computed otherwise than this one would.
//!
//! A retraction can miss its row in such state, although the input is complete. The operator then fails with a permanent error
//! instead of counting the retraction, so that the job blocks (docs/internals/adr/0015).

use crate::compatibility::replanning::sides_with_null_keys;
use crate::expr::Term;
use crate::graph::{JobGraph, OperatorNode, TableSpec};
use crate::loss::Loss;
use crate::operator::{
    AggregateFunction, AggregateSpec, BuiltInAggregation, OperatorSpec, OverFunction, OverWindowSpec,
};
use crate::resnapshot::SnapshotSupport;
use crate::retractions::PartialImages;
use holdfast_common::JobId;
use holdfast_common::plan_rules::{PlanRelease, PlanRules};
use std::collections::{BTreeMap, BTreeSet};

/// The values of `scan.startup.mode` with which a source reads all rows of its table.
const COMPLETE_STARTUP_MODES: [&str; 3] = ["earliest-offset", "initial", "snapshot"];

/// What is wrong with the state of an operator that [`has_rounded_sums`].
pub(crate) const ROUNDED_SUMS: &str = "its sums of floats keep the rounding errors of values that were retracted before release \
                                       0.4.0, until their group or frame is empty";

/// Why a retraction may miss its row in an operator's state. By default there is no such reason.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct OutdatedState {
    /// The job goes without a rule that would change the retractions of the operator or of its input.
    pub misses_rule: bool,
    /// Expressions that have been corrected since may have computed the stored values.
    pub has_former_values: bool,
    /// It may evaluate such an expression for a retraction, which blocks the job ([`crate::corrected_expressions`]).
    pub guards_retractions: bool,
}

/// These rules, and all those that keep a retraction from missing its row.
#[must_use]
pub fn with_retraction_rules(rules: PlanRules) -> PlanRules {
    PlanRules {
        normalized_sources: true,
        recalled_lookups: true,
        collected_lookups: true,
        null_join_keys: true,
        ..rules
    }
}

/// Whether a release has subtracted floats from an operator's stored sums with rounding. An error then outlasts the value that
/// has caused it, and the state does not show how large it is.
#[must_use]
pub fn has_rounded_sums(stored_by: PlanRelease, spec: &OperatorSpec) -> bool {
    stored_by < PlanRelease::V0_4 && retracts_float_sums(spec)
}

/// The loss by which such state blocks its job. One acceptance covers all operators.
#[must_use]
pub fn rounded_sums_loss(job: JobId, operator: &str) -> Loss {
    let message = format!(
        "{operator}: {ROUNDED_SUMS}. For exact sums, compute them again with `holdfast update {job} FILE --reset-state \
         --allow-non-restored-state`"
    );
    Loss::new("restores of sums with old rounding errors", "", message)
}

fn retracts_float_sums(spec: &OperatorSpec) -> bool {
    let sums_floats = |call: &AggregateSpec| {
        use AggregateFunction::{Avg, SquaredDeviations, Sum};
        matches!(call.function, Sum | Avg | SquaredDeviations) && call.result.is_floating()
    };
    let in_groups = |retracts: bool, calls: &[AggregateSpec]| retracts && calls.iter().any(sums_floats);
    let in_frames = |window: &OverWindowSpec| {
        let mut calls = window.calls.iter();
        window.frame.start.is_some()
            && calls.any(|call| matches!(call, OverFunction::Aggregate(call) if sums_floats(call)))
    };
    match spec {
        OperatorSpec::GroupAggregate(groups) => in_groups(groups.retracts, &groups.aggregates),
        OperatorSpec::WindowAggregate(windows) => in_groups(windows.retracts, &windows.aggregates),
        OperatorSpec::FiringWindow(firing) => {
            in_groups(firing.aggregate.retracts, &firing.aggregate.aggregates)
        }
        OperatorSpec::OverAggregate(over) => in_frames(&over.window),
        OperatorSpec::UpdatingOver(over) => in_frames(&over.window),
        OperatorSpec::UserAggregate(user) => match &user.built_in {
            BuiltInAggregation::Groups { spec, .. } => in_groups(spec.retracts, &spec.aggregates),
            BuiltInAggregation::Windows { spec, .. } => in_groups(spec.retracts, &spec.aggregates),
            BuiltInAggregation::FiringWindows(firing) => {
                in_groups(firing.aggregate.retracts, &firing.aggregate.aggregates)
            }
            BuiltInAggregation::Frames(_) => false,
        },
        _ => false,
    }
}

/// Whether an operator reads or writes digits of a second that its uid does not show.
fn has_hidden_precision(node: &OperatorNode) -> bool {
    let expressions = node.spec.semantics().expressions;
    let mut terms = expressions.iter().flat_map(|expr| expr.terms());
    terms.any(|term| matches!(term, Term::Call(call) if call.hidden_precision.is_some()))
}

/// Whether the script makes an operator forget rows, or a source begin in the middle of its changelog.
fn omits_rows(node: &OperatorNode) -> bool {
    let OperatorSpec::Source(source) = &node.spec else {
        let shape = node.spec.properties().state_shape();
        return shape.is_some_and(|shape| shape.inputs.iter().any(|input| input.ttl_ms.is_some()));
    };
    let table = &source.table;
    source.changes && table.starts_mid_input()
}

impl TableSpec {
    /// Whether a source without state may begin after the first row of its input.
    #[must_use]
    pub fn starts_mid_input(&self) -> bool {
        let by_mode = match self.options.get("scan.startup.mode") {
            Some(mode) => !COMPLETE_STARTUP_MODES.contains(&mode.to_ascii_lowercase().as_str()),
            None => self.descriptor.starts_mid_input,
        };
        by_mode || self.snapshots == SnapshotSupport::OnRequest
    }
}

impl JobGraph {
    /// The uids of the operators that satisfy `is_first`, and of all operators after them.
    pub(crate) fn uids_from(&self, is_first: impl Fn(&OperatorNode) -> bool) -> BTreeSet<String> {
        let (mut uids, mut vertices) = (BTreeSet::new(), BTreeSet::new());
        // Vertices are in topological order.
        for vertex in &self.vertices {
            let is_reached = self.inputs(vertex.id).any(|edge| vertices.contains(&edge.from));
            for node in vertex
                .chain
                .iter()
                .skip_while(|node| !is_reached && !is_first(node))
            {
                uids.insert(node.uid.clone());
                vertices.insert(vertex.id);
            }
        }
        uids
    }

    /// Whether the key of a retraction is enough for every source of this table.
    fn tolerates_partial_images(&self, table: &str) -> bool {
        self.sources()
            .filter(|(_, source)| source.table.name == table)
            .all(|(_, source)| source.table.partial_images == PartialImages::Harmless)
    }

    /// Sets [`OperatorNode::outdated`] and [`PartialImages::WrongInOutdatedPlan`].
    /// `corrected` is the plan of the script [`with_retraction_rules`], if the job lacks one.
    /// [`Self::adopt`] marks the operators whose corrected expressions have changed their uids.
    pub fn mark_outdated_state(&mut self, corrected: Option<&Self>) {
        let without_rule = corrected.map_or_else(BTreeSet::new, |corrected| {
            let nodes = corrected.vertices.iter().flat_map(|vertex| &vertex.chain);
            let null_keys: BTreeMap<&str, usize> = nodes
                .map(|node| (node.uid.as_str(), sides_with_null_keys(&node.spec)))
                .collect();
            self.uids_from(|node| null_keys.get(node.uid.as_str()) != Some(&sides_with_null_keys(&node.spec)))
        });
        let with_former_values = match PlanRelease::of_job(&self.settings) {
            PlanRelease::V0_1 => self.uids_from(has_hidden_precision),
            _ => BTreeSet::new(),
        };
        for node in self.vertices.iter_mut().flat_map(|vertex| &mut vertex.chain) {
            node.outdated = OutdatedState {
                misses_rule: without_rule.contains(&node.uid),
                has_former_values: with_former_values.contains(&node.uid),
                guards_retractions: false,
            };
            if let OperatorSpec::Source(source) = &mut node.spec
                && source.table.partial_images == PartialImages::Wrong
                && corrected.is_some_and(|corrected| corrected.tolerates_partial_images(&source.table.name))
            {
                source.table.partial_images = PartialImages::WrongInOutdatedPlan;
            }
        }
    }

    /// Whether the script explains a retraction that finds no row in an operator: by a state TTL, or by a changelog that is
    /// read from its middle.
    #[must_use]
    pub fn expects_unknown_retractions(&self, node: &OperatorNode) -> bool {
        self.uids_from(omits_rows).contains(&node.uid)
    }
}
