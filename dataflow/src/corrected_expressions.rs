//! Finds the expressions over updating rows that have been corrected since their job's release. A row from before the upgrade
//! has passed the former expression, and its retraction would pass today's. That retraction could hit another group, be filtered
//! out or reach a sink with other values, and no operator would notice. So the job blocks with a loss at the first one.
//!
//! An operator's *segment* is the operator itself and the stateless ones before it. Checkpoints keep only the uids of the
//! operators with state and of the sinks, so a correction is known by the uid of its segment's last operator. The leader finds
//! these uids, updates carry them in their history, and workers guard the expressions of those segments.

use crate::compatibility::table::takes_upserts;
use crate::expr::{CallMeaning, CallTerm, ExprRef, Term};
use crate::graph::{JobGraph, OperatorNode};
use crate::identity::UidRecipe;
use crate::loss::Loss;
use crate::operator::{CalcSpec, ChangelogRole, OperatorSpec};
use holdfast_common::JobId;
use holdfast_common::plan_rules::PlanRelease;
use std::collections::BTreeSet;

/// The loss by which a retraction blocks such a job. One acceptance covers all rows and operators.
#[must_use]
pub fn corrected_retraction_loss(job: JobId) -> Loss {
    let message = format!(
        "a retraction passes an expression that has been corrected since the job's release. If its row is from before the \
         upgrade, it can miss that row or retract another, so the result would be wrong. Compute the result again with \
         `holdfast update {job} FILE --reset-state --allow-non-restored-state`. After an acceptance, all such retractions pass"
    );
    Loss::new("jobs that retract rows by a corrected expression", "", message)
}

/// Whether a call may have had another result in a release. Since 0.3.0, only the precision of `TIME` has been corrected.
fn may_be_corrected(call: &CallTerm, release: PlanRelease) -> bool {
    let names_time = || call.text.split([' ', '<']).any(|word| word.starts_with("TIME("));
    call.meaning != CallMeaning::Copy && (release != PlanRelease::V0_3 || names_time())
}

fn has_call(expr: &ExprRef, is_suspect: &dyn Fn(&CallTerm) -> bool) -> bool {
    (expr.terms().iter()).any(|term| matches!(term, Term::Call(call) if is_suspect(call)))
}

/// The output columns of a Calc whose expressions may give other values.
fn differing_columns(calc: &CalcSpec, differs: &dyn Fn(&ExprRef) -> bool) -> BTreeSet<usize> {
    let columns = calc.projection.iter().flatten().enumerate();
    columns
        .filter(|(_, expr)| differs(expr))
        .map(|(column, _)| column)
        .collect()
}

struct FlatOperator<'a> {
    node: &'a OperatorNode,
    /// In the order in which its uid names them.
    inputs: Vec<usize>,
    takes_changes: bool,
    emits_changes: bool,
}

impl FlatOperator<'_> {
    fn ends_segment(&self) -> bool {
        self.node.spec.properties().state_shape().is_some()
    }
}

/// The operators of a graph, vertex by vertex and first to last. Inputs come before their consumers.
struct FlatPlan<'a>(Vec<FlatOperator<'a>>);

impl<'a> FlatPlan<'a> {
    fn of(graph: &'a JobGraph) -> Self {
        let mut operators: Vec<FlatOperator<'a>> = Vec::new();
        let mut last_of_vertex: Vec<usize> = Vec::new();
        for vertex in &graph.vertices {
            for (position, node) in vertex.chain.iter().enumerate() {
                let inputs: Vec<usize> = match position {
                    0 => (graph.inputs(vertex.id))
                        .filter_map(|edge| last_of_vertex.get(edge.from.0 as usize).copied())
                        .collect(),
                    _ => vec![operators.len() - 1],
                };
                let takes_changes = inputs.iter().any(|input| operators[*input].emits_changes);
                operators.push(FlatOperator {
                    node,
                    inputs,
                    takes_changes,
                    emits_changes: node.spec.properties().changes(takes_changes),
                });
            }
            last_of_vertex.push(operators.len().saturating_sub(1));
        }
        Self(operators)
    }

    fn segment(&self, last: usize) -> BTreeSet<usize> {
        let mut segment = BTreeSet::from([last]);
        for index in (0..=last).rev() {
            if segment.contains(&index) {
                let inputs = self.0[index].inputs.iter();
                segment.extend(inputs.filter(|input| !self.0[**input].ends_segment()));
            }
        }
        segment
    }

    /// Whether a retraction could miss its row if the suspect calls of an operator gave it other values.
    fn could_miss(&self, index: usize, is_suspect: &dyn Fn(&CallTerm) -> bool) -> bool {
        let operator = &self.0[index];
        let differs = |expr: &ExprRef| has_call(expr, is_suspect);
        match &operator.node.spec {
            OperatorSpec::Source(source) => (source.computed.as_ref())
                .is_some_and(|calc| source.changes && self.calc_matters(index, calc, &differs)),
            _ if !operator.takes_changes => false,
            OperatorSpec::Calc(calc) => self.calc_matters(index, calc, &differs),
            spec => spec.semantics().expressions.into_iter().any(differs),
        }
    }

    /// Whether the expressions that differ decide which rows a Calc passes, or by which values they are retracted after it.
    fn calc_matters(&self, index: usize, calc: &CalcSpec, differs: &dyn Fn(&ExprRef) -> bool) -> bool {
        calc.filter.as_ref().is_some_and(differs)
            || self.columns_matter(index, &differing_columns(calc, differs))
    }

    /// Whether a retraction needs its row's values in any of these output columns of an operator.
    fn columns_matter(&self, index: usize, columns: &BTreeSet<usize>) -> bool {
        let reads = |expr: &ExprRef| {
            (expr.terms().iter()).any(|term| matches!(term, Term::Column(column) if columns.contains(column)))
        };
        let are_in = |keys: &[usize]| keys.iter().any(|key| columns.contains(key));
        let needs_them = |(consumer, operator): (usize, &FlatOperator<'_>)| {
            let spec = &operator.node.spec;
            match (spec, spec.semantics().changelog) {
                (OperatorSpec::Calc(calc), _) => {
                    self.calc_matters(consumer, calc, &reads)
                        || calc.projection.is_none() && self.columns_matter(consumer, columns)
                }
                // It retracts the row that it has stored.
                (_, ChangelogRole::Normalizes { keys, ttl_ms: None }) => are_in(keys),
                (_, ChangelogRole::Writes(table)) if takes_upserts(table) => are_in(&table.primary_key),
                _ => true,
            }
        };
        let mut consumers =
            (self.0.iter().enumerate()).filter(|(_, operator)| operator.inputs.contains(&index));
        !columns.is_empty() && consumers.any(needs_them)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct CorrectionCandidate {
    uid: String,
    /// `None` if the uid is not the planned one.
    recipe: Option<UidRecipe>,
    inputs: Vec<usize>,
    ends_segment: bool,
    /// A correction in its segment could make a retraction miss its row.
    is_exposed: bool,
    /// Its segment has such a correction, although the uid does not show it.
    has_hidden_correction: bool,
}

/// The segments of a plan that may have a corrected expression over updating rows. A job of release 0.4.0 or later has none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CorrectionCandidates(Vec<CorrectionCandidate>);

impl CorrectionCandidates {
    #[must_use]
    pub fn of(graph: &JobGraph) -> Self {
        let release = PlanRelease::of_job(&graph.settings);
        if release >= PlanRelease::V0_4 {
            return Self::default();
        }
        let plan = FlatPlan::of(graph);
        let could_miss = |last: usize, is_suspect: &dyn Fn(&CallTerm) -> bool| {
            let mut segment = plan.segment(last).into_iter();
            plan.0[last].ends_segment() && segment.any(|index| plan.could_miss(index, is_suspect))
        };
        let candidate = |(index, operator): (usize, &FlatOperator<'_>)| {
            let inputs = Vec::from_iter(
                operator
                    .inputs
                    .iter()
                    .map(|input| plan.0[*input].node.uid.as_str()),
            );
            CorrectionCandidate {
                uid: operator.node.uid.clone(),
                recipe: UidRecipe::of(operator.node, &inputs, plan.0.len()),
                inputs: operator.inputs.clone(),
                ends_segment: operator.ends_segment(),
                is_exposed: could_miss(index, &|call| may_be_corrected(call, release)),
                has_hidden_correction: release == PlanRelease::V0_1
                    && could_miss(index, &|call| call.hidden_precision.is_some()),
            }
        };
        let candidates: Vec<CorrectionCandidate> = plan.0.iter().enumerate().map(candidate).collect();
        match candidates.iter().any(|candidate| candidate.is_exposed) {
            true => Self(candidates),
            false => Self::default(),
        }
    }

    /// Those of the uids that the operators adopt ([`crate::adopt`]) whose segments have such an expression.
    ///
    /// A correction changes all uids after it. A segment is unchanged itself if it gives the stored uid again when it begins
    /// at the stored uids of its origins.
    #[must_use]
    pub fn corrected(&self, adopted: &[String]) -> BTreeSet<String> {
        let mut corrected = BTreeSet::new();
        let mut former: Vec<String> = Vec::new();
        for (candidate, adopted) in self.0.iter().zip(adopted) {
            let inputs = Vec::from_iter(candidate.inputs.iter().map(|input| former[*input].as_str()));
            let recomputed = candidate.recipe.as_ref().map(|recipe| recipe.uid(&inputs));
            let is_changed = *adopted != candidate.uid && recomputed.as_ref() != Some(adopted);
            if candidate.has_hidden_correction || candidate.is_exposed && is_changed {
                corrected.insert(adopted.clone());
            }
            former.push(
                recomputed
                    .filter(|_| !candidate.ends_segment)
                    .unwrap_or_else(|| adopted.clone()),
            );
        }
        corrected
    }
}

impl JobGraph {
    /// Sets [`crate::outdated_state::OutdatedState::guards_retractions`] in the segments that end at these uids.
    pub fn guard_corrected_expressions(&mut self, uids: &BTreeSet<String>) {
        let (plan, release) = (FlatPlan::of(self), PlanRelease::of_job(&self.settings));
        let mut guarded = BTreeSet::new();
        for (last, operator) in plan.0.iter().enumerate() {
            if uids.contains(&operator.node.uid) {
                let segment = plan.segment(last).into_iter();
                guarded.extend(
                    segment.filter(|index| plan.could_miss(*index, &|call| may_be_corrected(call, release))),
                );
                // An update may have moved a computed column out of the source.
                guarded.extend((operator.inputs.is_empty() && operator.emits_changes).then_some(last));
            }
        }
        let nodes = self.vertices.iter_mut().flat_map(|vertex| &mut vertex.chain);
        for (index, node) in nodes.enumerate() {
            node.outdated.guards_retractions = guarded.contains(&index);
        }
    }
}
