//! Decides whether the retraction of a row that an operator does not have is a loss (docs/internals/adr/0015). It is if the
//! operator has seen all of its input: the input then repeats a change, or misses one.

use crate::compatibility::StateHistory;
use crate::graph::{JobGraph, OperatorNode, TableSpec};
use crate::loss::Loss;
use crate::operator::{EventTimeRole, OperatorSpec};
use crate::retractions::RetractionRule;
use holdfast_common::config::options::PLAN_LEVEL;
use holdfast_common::features::LOSSES;
use std::collections::BTreeSet;

const KIND: &str = "changelogs that retract rows which they have not inserted";

/// Whether the script lets a source skip records.
fn skips_records(table: &TableSpec) -> bool {
    let ignores_errors = |(key, value): (&String, &String)| {
        key.ends_with("ignore-parse-errors") && value.trim().eq_ignore_ascii_case("true")
    };
    table.dead_letter.is_some() || table.options.iter().any(ignores_errors)
}

impl JobGraph {
    /// Whether an operator is the first of its vertex, as a stateful one is, and gets retractions.
    pub(crate) fn takes_changes(&self, node: &OperatorNode) -> bool {
        let mut vertices = self.vertices.iter();
        let own = vertices.find(|vertex| vertex.chain.first().is_some_and(|first| first.uid == node.uid));
        own.is_some_and(|vertex| self.inputs(vertex.id).any(|edge| edge.changes))
    }

    /// Whether an operator may drop a row and pass its retraction, or passes a deletion that needs no row.
    fn explains_unknown_retractions(&self, node: &OperatorNode) -> bool {
        let drops_late_rows = !matches!(node.spec.semantics().event_time, EventTimeRole::Ignores);
        match &node.spec {
            OperatorSpec::Source(source) => source.changes && skips_records(&source.table),
            OperatorSpec::Join(join) if join.sides.iter().any(|side| side.forwards_deletes.is_some()) => true,
            _ if matches!(node.retractions, RetractionRule::NormalizeBeforeJoin) => true,
            _ => node.failed_rows.is_some() || drops_late_rows && self.takes_changes(node),
        }
    }

    /// The loss that an unknown retraction is in an operator with this history. `None` if the script or an update explains it,
    /// and in a plan without a level, which no cluster runs. The history does not show the updates of earlier releases.
    ///
    /// The occurrence is that of the changelogs upstream, so one acceptance covers all their rows in all operators.
    #[must_use]
    pub fn unknown_retraction_loss(&self, node: &OperatorNode, history: &StateHistory) -> Option<Loss> {
        let level: u32 = self.settings.get(PLAN_LEVEL.info.key)?.parse().ok()?;
        let is_explained = !self.takes_changes(node)
            || history.misses_rows
            || history.expired_ms.iter().any(Option::is_some)
            || self.expects_unknown_retractions(node)
            || (self.uids_from(|first| self.explains_unknown_retractions(first))).contains(&node.uid);
        if is_explained {
            return None;
        }
        let mut tables = BTreeSet::new();
        for first in self.vertices.iter().filter_map(|vertex| vertex.chain.first()) {
            if let OperatorSpec::Source(source) = &first.spec
                && source.changes
                && self.uids_from(|other| other.uid == first.uid).contains(&node.uid)
            {
                tables.insert(format!(" of table '{}'", source.table.name));
            }
        }
        let tables = Vec::from_iter(tables).join(" or");
        let earlier_update = match level < LOSSES {
            true => " An update or a restore with an earlier release may also have dropped that row's state.",
            false => "",
        };
        let message = format!(
            "a retraction matches no row in the state, although the job reads all changes{tables}. The input repeats or misses \
             a change, as after a topic's retention, or a before image is incomplete, so the result would be \
             wrong.{earlier_update} Declare the source's \
             PRIMARY KEY (in PostgreSQL, also set REPLICA IDENTITY FULL), and update the job with --reset-state \
             --allow-non-restored-state. After an acceptance, the job ignores and counts all such retractions"
        );
        Some(Loss::new(KIND, &tables, message))
    }
}
