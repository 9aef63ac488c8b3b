//! Plan rules in updates and restores: which ones a job gets, whether they change its plan, and what that does to the state.

use super::steps::operators;
use super::{ChangedSetting, Comparison, JobDescription, StateOutcome};
use crate::graph::JobGraph;
use crate::operator::{JoinKind, JoinSpec, OperatorSpec};
use crate::outdated_state::{ROUNDED_SUMS, has_rounded_sums};
use holdfast_common::config::options::PLAN_DISABLED_RULES;
use holdfast_common::features::{FEATURE_LEVEL, LEVEL_MIN};
use holdfast_common::plan_rules::{PlanRelease, PlanRule, PlanRules};
use std::collections::{BTreeSet, VecDeque};

const NULL_KEYS: &str =
    "its former plan has not stored the rows with a NULL key, so their retractions will be missed";
const CORRECTED: &str = "the job keeps rows that an expression has computed before its correction, so a retraction that passes \
                         this expression blocks it until that loss is accepted; --reset-state computes the rows again";
const NO_KEY: &str = "the join has no key as it is written, so it runs in a single subtask and compares every pair of rows: unless \
                      one side has few rows, give each table an equality with those before it, outside of any OR";

/// Finds the rules with which a script takes stored state: each wanted rule, unless it loses state. The caller plans the script
/// with each candidate, and reports its losses.
#[derive(Debug)]
pub struct RuleSearch {
    cluster_level: u32,
    /// The sets of rules to begin with, of which the first one with the fewest losses wins.
    starts: VecDeque<PlanRules>,
    /// The rules to add to the winner, one after the other.
    untried: VecDeque<PlanRule>,
    is_adding: bool,
    tried: BTreeSet<PlanRules>,
    /// With its losses.
    best: Option<(PlanRules, usize)>,
}

impl RuleSearch {
    /// `former` are the rules of the state. The first candidate is `wanted`.
    #[must_use]
    pub fn new(former: PlanRules, wanted: PlanRules, cluster_level: u32) -> Self {
        let former = former.shared_with(wanted);
        // An edit can make the planner order the joins differently, and an old checkpoint does not say if they were rewritten.
        let written_joins = former.shared_with(PlanRules::from_stored(Some(FEATURE_LEVEL), false, ""));
        // A new reader of a shared view may need columns or rows that the view's state lacks.
        let separate_views = former.with(PlanRule::SharedViews, false);
        let untried = PlanRule::ALL.iter().copied().filter(|rule| wanted.has(*rule));
        Self {
            cluster_level,
            starts: [wanted, former, separate_views, written_joins].into(),
            untried: untried.collect(),
            is_adding: false,
            tried: BTreeSet::new(),
            best: None,
        }
    }

    /// The next rules to try, or `None` at the end.
    pub fn next_candidate(&mut self) -> Option<PlanRules> {
        if self.best.is_some_and(|(_, losses)| losses == 0) {
            self.starts.clear();
        }
        while let Some(start) = self.starts.pop_front() {
            if self.tried.insert(start) {
                return Some(start);
            }
        }
        self.is_adding = true;
        let (mut rules, _) = self.best?;
        // Before `holdfast features enable`, rules can be stored only in groups.
        while let Some(rule) = self.untried.pop_front() {
            rules = rules.with(rule, true);
            if rules.can_be_stored(self.cluster_level) && self.tried.insert(rules) {
                return Some(rules);
            }
            if self.tried.contains(&rules) {
                (rules, _) = self.best?;
            }
        }
        None
    }

    /// Records the losses of a candidate. Returns whether it is the best so far.
    pub fn record(&mut self, rules: PlanRules, losses: usize) -> bool {
        let is_best = self
            .best
            .is_none_or(|(_, least)| losses < least || self.is_adding && losses == least);
        if is_best {
            self.best = Some((rules, losses));
        }
        is_best
    }
}

/// A sink's [`crate::graph::TableSpec::late_filters`], given the digest of the `written` ones.
///
/// A *held* filter stays after a shared view, into which the planner would otherwise push it. The view's state has the rows that
/// the filter drops. So an update that holds other filters counts as an edit of the late ones.
#[must_use]
pub fn with_held_filters(written: String, held: &BTreeSet<String>) -> String {
    held.iter().fold(written, |text, id| text + " " + id)
}

/// The ids of a plan's held filters. With them as `pipeline.plan-held-filters`, a script keeps the state of a view that it no
/// longer shares.
#[must_use]
pub fn held_filters(description: &JobDescription) -> BTreeSet<String> {
    let details = description
        .operators
        .iter()
        .flat_map(|operator| &operator.details);
    let texts = details.flat_map(|details| &details.late_filters);
    texts
        .flat_map(|text| text.split(' ').skip(1))
        .map(str::to_owned)
        .collect()
}

/// Whether a side of a join emits the rows that have no partner.
fn is_outer(join: &JoinSpec, side: usize) -> bool {
    matches!(
        (join.kind, side),
        (JoinKind::Full, _) | (JoinKind::Left | JoinKind::Anti, 0) | (JoinKind::Right, 1)
    )
}

/// How many sides of an operator store their rows with a NULL key. Neither fingerprints nor lineage show that.
pub(crate) fn sides_with_null_keys(spec: &OperatorSpec) -> usize {
    let OperatorSpec::Join(join) = spec else {
        return 0;
    };
    let sides = join.sides.iter().enumerate();
    sides
        .filter(|(index, side)| {
            side.checks_null_keys && (is_outer(join, *index) || side.forwards_deletes.is_some())
        })
        .count()
}

/// Whether other rules give a script another plan.
#[must_use]
pub fn has_other_plan(former: &JobGraph, planned: &JobGraph) -> bool {
    let null_keys = |graph| Vec::from_iter(operators(graph).map(|node| sides_with_null_keys(&node.spec)));
    PlanRules::of_job(&former.settings) != PlanRules::of_job(&planned.settings)
        && (former.fingerprint() != planned.fingerprint() || null_keys(former) != null_keys(planned))
}

/// The script's own warnings are those of its rewritten joins, which may have keys that the written ones lack.
fn keyless_join_warnings(planned: &JobGraph) -> Vec<String> {
    operators(planned)
        .filter(|node| matches!(&node.spec, OperatorSpec::Join(join) if join.sides[0].keys.is_empty() && join.time.is_none()))
        .filter_map(|node| node.lines.first())
        .map(|line| format!("line {line}: {NO_KEY}"))
        .collect()
}

/// Reports a change of the rules, those that the job goes without, and the state that a new rule needs and has not got.
pub(super) fn mark(comparison: &mut Comparison, stored: &JobDescription, planned: &JobGraph) {
    let (from, to) = (stored.rules(), PlanRules::of_job(&planned.settings));
    // A job may lack a later rule only because its cluster cannot store it yet.
    let available = match planned.settings.contains_key(PLAN_DISABLED_RULES.info.key) {
        true => PlanRules::ALL,
        false => PlanRules::of_new_job(LEVEL_MIN),
    };
    let missing =
        |rules: PlanRules| Some(rules.names_missing_from(available)).filter(|names| !names.is_empty());
    if let Some(names) = missing(to) {
        comparison.report.warnings.push(format!(
            "the job keeps its state, and so goes without these plan rules: {names}; --reset-state gives it all of them"
        ));
    }
    if !to.join_rewrites {
        comparison.report.warnings.extend(keyless_join_warnings(planned));
    }
    if missing(from) != missing(to) {
        comparison.report.settings.push(ChangedSetting {
            key: PLAN_DISABLED_RULES.info.key.to_owned(),
            from: missing(from),
            to: missing(to),
        });
    }
    if !comparison.mapping.history.corrected_uids().is_empty() {
        comparison.report.warnings.push(CORRECTED.to_owned());
    }
    mark_rounded_sums(comparison, stored.release(), planned);
    if !from.null_join_keys {
        mark_missing_null_keys(comparison, planned);
    }
}

fn mark_rounded_sums(comparison: &mut Comparison, stored_by: PlanRelease, planned: &JobGraph) {
    for node in operators(planned).filter(|node| has_rounded_sums(stored_by, &node.spec)) {
        let entry = comparison.entry_of(planned, node);
        if let Some(entry) = entry.filter(|entry| entry.outcome == StateOutcome::Kept) {
            entry.is_loss = true;
            entry.append_note(ROUNDED_SUMS);
        }
    }
}

fn mark_missing_null_keys(comparison: &mut Comparison, planned: &JobGraph) {
    for (node, inputs) in planned
        .vertices
        .iter()
        .flat_map(|vertex| planned.operators(vertex))
    {
        let OperatorSpec::Join(join) = &node.spec else {
            continue;
        };
        let mut sides = join.sides.iter().zip(&inputs).enumerate();
        let misses_rows = sides.any(|(index, (side, schema))| {
            let has_nullable_key = side.keys.iter().any(|key| schema.field(*key).is_nullable());
            side.checks_null_keys && is_outer(join, index) && has_nullable_key
        });
        let entry = comparison.entry_of(planned, node);
        if let Some(entry) = entry.filter(|entry| misses_rows && entry.outcome == StateOutcome::Kept) {
            entry.is_loss = true;
            entry.append_note(NULL_KEYS);
        }
    }
}
