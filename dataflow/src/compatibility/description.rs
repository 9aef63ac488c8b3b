//! The description of its operators' state that a checkpoint stores, so that a changed script can be compared with it.

use super::lineage::TracedPlan;
use super::values::LineageRules;
use super::{ColumnType, FunctionCode, TableIdentity, UpdateHistory};
use crate::corrected_expressions::CorrectionCandidates;
use crate::graph::JobGraph;
use crate::identity::OperatorIdentity;
use crate::operator::AggregateFunction;
use crate::zone::Zone;
use holdfast_common::config::options;
use holdfast_common::plan_rules::{PlanRelease, PlanRules};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Every manifest has the description. A larger one, as of a union of a hundred wide tables, is stored with less lineage or none.
const ENCODED_BYTES_MAX: usize = 1 << 20;

/// The operators of a plan, vertex by vertex and first to last. It holds no secrets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobDescription {
    /// `pipeline.plan-level`; `None` for a job of release 0.1.0.
    pub plan_level: Option<u32>,
    /// The names of the rules of that level that the plan goes without. Releases up to 0.5.0 do not store them.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub disabled_rules: String,
    /// `table.local-time-zone`; `None` in a description of release 0.3.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    pub operators: Vec<OperatorDescription>,
    /// [`super::StateMapping::history`] of the update or the restore that has led to the plan.
    #[serde(skip_serializing_if = "UpdateHistory::is_empty")]
    pub history: UpdateHistory,
    /// The user-defined functions that the plan calls.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub functions: BTreeSet<FunctionCode>,
    /// [`JobGraph::is_muted`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_muted: bool,
    /// Those of [`Self::corrected_uids`] that a restart has found. After an update or a restore, the history has them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub corrected: BTreeSet<String>,
    /// For [`Self::adopt`].
    #[serde(skip)]
    pub correction_candidates: CorrectionCandidates,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct OperatorDescription {
    /// The name of its state in the checkpoint.
    pub uid: String,
    pub name: String,
    /// Its lines of the script.
    pub lines: Vec<u32>,
    /// [`OperatorIdentity::state`].
    pub state: String,
    /// What its state is made of. Without it, only an operator with the same uid takes the state.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub details: Option<StateDescription>,
    /// [`crate::outdated_state::OutdatedState::has_former_values`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_former_values: bool,
    /// [`JobGraph::closing_inputs`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub closing_inputs: Vec<usize>,
    /// The checkpoint is a final one that lacks its state.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_omitted: bool,
}

/// The state of an operator, or the rows that a sink has written.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StateDescription {
    /// The kind of operator with all that decides what its state means, such as the size of windows.
    pub form: String,
    /// The columns of its key.
    pub keys: Vec<StatePart>,
    /// By their numbers. A source has one without paths.
    pub inputs: Vec<InputDescription>,
    /// The lineage of a join's condition or of a source's event time; empty without one.
    pub condition: String,
    /// For each input, `table.exec.state.ttl`.
    pub ttl_ms: Vec<Option<i64>>,
    /// The length of the panes, if it keeps windows in panes.
    pub pane_ms: Option<i64>,
    /// Of a source or a sink.
    pub table: Option<TableIdentity>,
    /// Of a source: its input ends. A description of release 0.3.0 does not say so.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_bounded: bool,
    /// Of a sink: [`crate::graph::TableSpec::late_filters`]; `None` in a description of release 0.3.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub late_filters: Option<String>,
    /// `None` in a description of release 0.3.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub canonical: Option<CanonicalLineage>,
}

/// An operator's lineage once more, in a form that ignores the order of conditions and the width of types. Release 0.3.0 reads
/// and writes only the literal form, which is in the other fields of a [`StateDescription`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CanonicalLineage {
    /// [`InputDescription::paths`] of each input.
    pub paths: Vec<Vec<PathDescription>>,
    /// [`StateDescription::condition`].
    pub condition: String,
}

/// One input of an operator.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct InputDescription {
    /// The aggregates or columns that are kept of its rows, in their stored order.
    pub parts: Vec<StatePart>,
    /// Where its rows come from; a union has several.
    pub paths: Vec<PathDescription>,
}

/// An aggregate or a column.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StatePart {
    /// Like `SUM(price)` or `price`.
    pub label: String,
    /// Of the column, or of the aggregate's result.
    #[serde(rename = "type")]
    pub ty: ColumnType,
    /// Present for an aggregate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub aggregate: Option<AggregateDescription>,
}

/// What decides how an aggregate is stored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AggregateDescription {
    /// [`AggregateFunction::name`].
    pub function: String,
    /// `None` for `COUNT(*)`.
    pub argument: Option<ColumnType>,
    pub distinct: bool,
}

/// The way from a source or a stateful operator through stateless ones. Lineages name the columns of its origin by their
/// stored positions, so that no name or option of the script is part of them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PathDescription {
    /// Its origin, as an index of [`JobDescription::operators`].
    pub from: usize,
    /// Whether rows are also retracted.
    pub changes: bool,
    /// The lineage of all that decides which rows arrive: filters, `UNNEST`, lookups.
    pub conditions: String,
    /// The lineage of each of those conditions that `AND` joins, sorted. Only a [`CanonicalLineage`] has them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub conjuncts: Vec<String>,
    /// The lineage of the keys, and of the columns that the operator sorts or keeps time by.
    pub keys: Vec<String>,
    /// The lineage of each part.
    pub parts: Vec<String>,
}

impl PathDescription {
    /// How many conditions only one of two paths has; 0 if the same rows pass both.
    pub(super) fn distance(&self, other: &Self) -> usize {
        if self.conditions == other.conditions {
            return 0;
        }
        let missing = |all: &[String], from: &[String]| all.iter().filter(|id| !from.contains(id)).count();
        (missing(&self.conjuncts, &other.conjuncts) + missing(&other.conjuncts, &self.conjuncts)).max(1)
    }
}

impl StateDescription {
    /// The same with its inputs in reverse order.
    pub(super) fn mirrored(&self) -> Self {
        let mut mirrored = self.clone();
        mirrored.inputs.reverse();
        mirrored.ttl_ms.reverse();
        mirrored
    }
}

impl StatePart {
    /// Whether a stored part can be converted to `own`, which is computed alike. `retracts`: the operator's input does.
    pub(super) fn converts_to(&self, own: &Self, retracts: bool) -> bool {
        use AggregateFunction::{Count, First, Last, Max, Min, Sum};
        let Some((stored, call)) = self.aggregate.as_ref().zip(own.aggregate.as_ref()) else {
            return self.ty.converts_to(&own.ty);
        };
        let Some((from, to)) = stored.argument.as_ref().zip(call.argument.as_ref()) else {
            return true;
        };
        let has_same_bytes = from.encoding() == to.encoding() && self.ty.encoding() == own.ty.encoding();
        match call.function().filter(|_| !call.distinct) {
            Some(Count) => true,
            // Over inserts, such an aggregate can go on from its result.
            Some(Sum | Min | Max | First | Last) if !retracts && matches!(to, ColumnType::Scalar(_)) => {
                from.converts_to(to)
            }
            _ => has_same_bytes && from.converts_to(to),
        }
    }

    /// Whether it is a sum of integers that has overflowed at fewer bits than an exact one of this type does.
    #[must_use]
    pub fn wraps_before(&self, result: &ColumnType) -> bool {
        let function = self.aggregate.as_ref().and_then(AggregateDescription::function);
        function == Some(AggregateFunction::Sum)
            && matches!((self.ty.data_type(), result.data_type()), (Ok(from), Ok(to))
                if from != to && from.is_signed_integer() && !to.is_floating())
    }
}

impl AggregateDescription {
    /// The function, if this build has it.
    #[must_use]
    pub fn function(&self) -> Option<AggregateFunction> {
        AggregateFunction::from_name(&self.function)
    }
}

impl OperatorDescription {
    /// The kind of operator: `source`, `sink`, `group-aggregate` and so on.
    #[must_use]
    pub fn kind(&self) -> &str {
        self.uid.rsplit_once('-').map_or(&self.uid, |(kind, _)| kind)
    }

    /// Whether it keeps state, or is a sink.
    #[must_use]
    pub fn has_state(&self) -> bool {
        crate::adopt::is_stateful(&OperatorIdentity {
            uid: self.uid.clone(),
            state: self.state.clone(),
            about: String::new(),
        })
    }
}

impl JobDescription {
    #[must_use]
    pub fn of(graph: &JobGraph) -> Self {
        let nodes = graph.vertices.iter().flat_map(|vertex| {
            let closing_inputs =
                std::iter::once(graph.closing_inputs(vertex)).chain(std::iter::repeat(Vec::new()));
            vertex.chain.iter().zip(closing_inputs)
        });
        let [literal, canonical] = [false, true].map(|is_canonical| {
            let rules = LineageRules {
                is_canonical,
                has_search_paths: PlanRelease::of_job(&graph.settings) >= PlanRelease::V0_5,
                ..LineageRules::default()
            };
            TracedPlan::of(graph, rules).describe()
        });
        let details = literal.into_iter().zip(canonical).map(|(literal, canonical)| {
            let canonical = canonical.map(|details| CanonicalLineage {
                paths: details.inputs.into_iter().map(|input| input.paths).collect(),
                condition: details.condition,
            });
            Some(StateDescription {
                canonical,
                ..literal?
            })
        });
        let operators = nodes.zip(graph.identities()).zip(details).map(
            |(((node, closing_inputs), identity), details)| OperatorDescription {
                details,
                uid: identity.uid,
                name: node.name.clone(),
                lines: node.lines.clone(),
                state: identity.state,
                has_former_values: node.outdated.has_former_values,
                closing_inputs,
                is_omitted: false,
            },
        );
        let plan_level = graph.settings.get(options::PLAN_LEVEL.info.key);
        let plan_level = plan_level.and_then(|level| level.parse().ok());
        let rules_of_level = PlanRules::from_stored(plan_level, true, "");
        let operators: Vec<OperatorDescription> = operators.collect();
        let uids = Vec::from_iter(operators.iter().map(|operator| operator.uid.clone()));
        let correction_candidates = CorrectionCandidates::of(graph);
        Self {
            corrected: correction_candidates.corrected(&uids),
            correction_candidates,
            plan_level,
            disabled_rules: PlanRules::of_job(&graph.settings).names_missing_from(rules_of_level),
            time_zone: Some(Self::time_zone_of(&graph.settings)),
            operators,
            history: UpdateHistory::default(),
            functions: FunctionCode::all(graph),
            is_muted: graph.is_muted(),
        }
    }

    /// The same with its canonical lineage in the place of the literal one; `None` if it has only that.
    pub(super) fn canonical(&self) -> Option<Self> {
        let mut description = self.clone();
        for details in description
            .operators
            .iter_mut()
            .flat_map(|operator| &mut operator.details)
        {
            let canonical = details.canonical.take()?;
            details.condition = canonical.condition;
            for (input, paths) in details.inputs.iter_mut().zip(canonical.paths) {
                input.paths = paths;
            }
        }
        Some(description)
    }

    #[must_use]
    pub fn rules(&self) -> PlanRules {
        PlanRules::from_stored(self.plan_level, true, &self.disabled_rules)
    }

    /// The release that the plan's level stands for.
    #[must_use]
    pub fn release(&self) -> PlanRelease {
        PlanRelease::from_stored(self.plan_level)
    }

    /// Whether it may need [`Self::complete`]: releases up to 0.3.0 stored less lineage, and that of expressions which have been
    /// corrected since.
    #[must_use]
    pub fn is_incomplete(&self) -> bool {
        let mut details = self.operators.iter().flat_map(|operator| &operator.details);
        self.release() < PlanRelease::V0_5 || details.any(|details| details.canonical.is_none())
    }

    /// The uids of the operators whose segments have [`crate::corrected_expressions`] over updating rows. Such a job cannot be
    /// rolled back: the previous release would compute retractions with the former expressions.
    #[must_use]
    pub fn corrected_uids(&self) -> BTreeSet<String> {
        &self.corrected | &self.history.corrected_uids()
    }

    /// Describes the state as a restart would continue it. `restarted` describes this build's plan of the script that has taken
    /// the checkpoint, and has adopted the checkpoint's uids.
    pub fn complete(&mut self, mut restarted: Self) {
        for own in &mut restarted.operators {
            let Some(stored) = self.operators.iter().find(|stored| stored.uid == own.uid) else {
                continue;
            };
            own.has_former_values |= stored.has_former_values;
            own.is_omitted = stored.is_omitted;
            own.closing_inputs.clone_from(&stored.closing_inputs);
            // A savepoint's script hides its secrets, so only the stored description identifies the tables.
            if let Some((own, stored)) = own.details.as_mut().zip(stored.details.as_ref()) {
                own.table.clone_from(&stored.table);
            }
        }
        *self = Self {
            time_zone: self.time_zone.take().or(restarted.time_zone),
            history: std::mem::take(&mut self.history),
            corrected: &self.corrected | &restarted.corrected,
            ..restarted
        };
    }

    /// [`Self::time_zone`] of a job with these settings.
    #[must_use]
    pub fn time_zone_of(settings: &BTreeMap<String, String>) -> String {
        let name = settings.get(options::LOCAL_TIME_ZONE.info.key);
        let zone = name.and_then(|name| Zone::parse(name).ok());
        zone.unwrap_or_default().to_string()
    }

    /// What is known of a checkpoint of release 0.1.0, which stores no description.
    #[must_use]
    pub fn of_identities(identities: impl IntoIterator<Item = OperatorIdentity>) -> Self {
        let operators = identities.into_iter().map(|identity| OperatorDescription {
            name: identity.kind().to_owned(),
            uid: identity.uid,
            state: identity.state,
            ..OperatorDescription::default()
        });
        Self {
            operators: operators.collect(),
            ..Self::default()
        }
    }

    /// The same for a plan that has taken its state by this encoded [`super::StateMapping`].
    #[must_use]
    pub fn after_mapping(mut self, mapping: &[u8]) -> Self {
        self.history = super::StateMapping::decode(mapping).unwrap_or_default().history;
        self
    }

    /// The same for a final checkpoint that omits the state of operators with [`crate::graph::OperatorNode::has_keyed_state`].
    #[must_use]
    pub fn without_keyed_state(mut self) -> Self {
        for operator in &mut self.operators {
            let details = operator.details.as_ref();
            operator.is_omitted =
                details.is_some_and(|details| details.table.is_none() && !details.keys.is_empty());
        }
        self
    }

    /// The operators take over other uids, in their order ([`crate::adopt`]).
    pub fn adopt(&mut self, uids: &[String]) {
        self.corrected = self.correction_candidates.corrected(uids);
        for (operator, uid) in self.operators.iter_mut().zip(uids) {
            operator.has_former_values |= operator.uid != *uid;
            operator.uid.clone_from(uid);
        }
    }

    /// As a manifest holds it.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let whole = serde_json::to_vec(self).unwrap_or_default();
        if whole.len() <= ENCODED_BYTES_MAX {
            return whole;
        }
        let mut short = self.clone();
        for details in short
            .operators
            .iter_mut()
            .flat_map(|operator| &mut operator.details)
        {
            details.canonical = None;
        }
        let literal = serde_json::to_vec(&short).unwrap_or_default();
        if literal.len() <= ENCODED_BYTES_MAX {
            return literal;
        }
        for operator in &mut short.operators {
            operator.details = None;
        }
        serde_json::to_vec(&short).unwrap_or_default()
    }

    /// The reverse.
    ///
    /// # Errors
    /// If it is not the JSON of a description.
    pub fn decode(bytes: &[u8]) -> Result<Self, serde_json::Error> {
        serde_json::from_slice(bytes)
    }
}
