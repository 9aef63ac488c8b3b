//! Decides whether each sink is compatible. A sink stores no rows, but later changes must match the rows that its table already
//! has. Where they would not, a backfill brings the table to what the new script gives.

use super::decision::{BackfillRequests, OperatorDecision, StartState};
use super::fit::pair;
use super::lineage::{InputRoute, TracedOperator};
use super::matching::Matcher;
use super::{InputDescription, PathDescription, StateEntry, StatePart, table};
use crate::descriptor::{OptionRole, SinkKind};
use crate::graph::TableSpec;
use crate::operator::{ChangelogRole, OperatorSpec};
use crate::retractions::RetractionRule;

const STALE_ROWS: &str = "rows that were written before stay in the table, and will never be retracted";
const REPEATED_ROWS: &str = "the table gets rows a second time; write to a new table instead";
const MISSED_ROWS: &str =
    "retractions will not match the rows that were written before; write to a new table instead";
const MISSED_RETRACTIONS: &str =
    "an earlier script has written its table, which has missed the retractions since then";
const EMPTIED_COLUMN: &str = "a column gets its values from an aggregate or column that starts empty";
const INCOMPLETE_VIEW: &str = "it shares a view whose stored rows lack a column or aggregate that it reads";
const HELD_ROWS: &str = "the table will not get the rows that its former input still holds";
const ADDED_COLUMNS: &str = "rows that were written before lack the new values until they change";
const ONLY_NEW_ROWS: &str = "it gets only the rows that come from now on";
const ONLY_CHANGES: &str = "it gets only the changes from now on, also retractions of rows that it never had";
const NEW_SERVER: &str = "it may write to another server, which gets all rows";
const NEW_SERVER_REPEATS: &str = "it may write to another server, and is backfilled; if it is the same server, the \
     table gets rows a second time";
const CORRECTED: &str = "the rows that are no longer valid are retracted";
const RECOMPUTED: &str = "its rows are recomputed, and those that no longer belong to the result are deleted";
const REFILTERED: &str = "its rows are recomputed, and the key of each row that fails the changed filter is deleted, whichever \
                          job has written it";
const REWRITTEN: &str = "all its rows are deleted, and then recomputed";

/// Whether a sink's table is missing rows or values that only its source still has.
pub(super) fn is_incomplete(sink: &StateEntry) -> bool {
    let note = sink.note.as_deref().unwrap_or_default();
    note.starts_with(ADDED_COLUMNS) || note.starts_with(ONLY_CHANGES)
}

/// What an edit does to a sink's table.
#[derive(Default)]
struct SinkEffects {
    requests: BackfillRequests,
    is_filled: bool,
    loss: Option<&'static str>,
    note: Option<&'static str>,
}

impl SinkEffects {
    /// The first reason stays.
    fn lose_if(&mut self, is_lost: bool, reason: &'static str) {
        self.loss = self.loss.or(is_lost.then_some(reason));
    }
}

/// The rows that a sink gets and those that its table has got. A materializer that only one of the plans has does not count.
struct SinkInput<'a> {
    routes: &'a [InputRoute],
    paths: &'a [PathDescription],
    /// The materializer to which the routes lead. It is recomputed.
    materializer: Option<usize>,
    /// The paths have led to a materializer, or the routes do, so several of their rows may share a key of the table.
    is_materialized: bool,
    /// Another sink of the job writes the table too.
    is_shared: bool,
}

/// A route with the stored path that it continues.
struct ContinuedRoute<'a> {
    route: &'a InputRoute,
    path: &'a PathDescription,
    origin: &'a OperatorDecision,
    /// All its rows come again, whatever the sink requests.
    is_replayed: bool,
    columns: ColumnChanges,
}

/// How the values of a sink's columns differ from those that it got before.
#[derive(Default)]
struct ColumnChanges {
    has_changed: bool,
    /// A column that the table had gets other values.
    is_replaced: bool,
    /// Such a column gets values that start empty.
    is_emptied: bool,
    /// A backfill would write values that the table lacks.
    has_news: bool,
}

impl ColumnChanges {
    /// A column has changed if the sink did not get its values before: under the same name, or for a new name under any.
    fn of(route: &InputRoute, columns: &[StatePart], path: &PathDescription, stored: &[StatePart]) -> Self {
        let mut changes = Self::default();
        for (value, column) in route.parts.iter().zip(columns) {
            let namesake = stored.iter().position(|part| part.label == column.label);
            let has_changed = match namesake {
                Some(namesake) => path.parts.get(namesake) != Some(&value.id),
                None => !path.parts.contains(&value.id),
            };
            changes.has_changed |= has_changed;
            changes.is_replaced |= has_changed && namesake.is_some();
            changes.is_emptied |= (value.is_added || has_changed && value.is_late()) && namesake.is_some();
            // An aggregate that starts empty emits nothing for a group that does not change.
            changes.has_news |= (has_changed || namesake.is_none()) && !value.is_added;
        }
        changes
    }
}

impl Matcher<'_> {
    /// `stored` is the sink that wrote the same table.
    pub(super) fn decide_sink(
        &self,
        table: &TableSpec,
        traced: TracedOperator,
        stored: Option<usize>,
    ) -> OperatorDecision {
        let mut effects = SinkEffects::default();
        let details = stored.map(|stored| self.stored.operators[stored].details.as_ref());
        match details {
            None => self.add_table(table, &traced, &mut effects),
            Some(Some(details)) if table.descriptor.sink != Some(SinkKind::Discard) => {
                self.continue_table(table, &traced, &details.inputs[0], &mut effects);
                let mut former = details.table.iter();
                if former.any(|former| !former.edited_options(table, OptionRole::Server).is_empty()) {
                    self.move_table(table, &traced, &mut effects);
                }
            }
            Some(_) => {}
        }
        OperatorDecision {
            start: match (effects.is_filled, stored) {
                (true, _) => StartState::Filled,
                (false, Some(_)) => StartState::Kept,
                (false, None) => StartState::Empty,
            },
            stored,
            requests: effects.requests,
            is_loss: effects.loss.is_some(),
            note: effects.loss.or(effects.note).map(str::to_owned),
            ..OperatorDecision::empty(traced)
        }
    }

    /// A sink that the stored plan does not have. A script before that one may have written its table.
    fn add_table(&self, table: &TableSpec, own: &TracedOperator, effects: &mut SinkEffects) {
        for route in &own.routes[0] {
            self.add_route(route, effects);
        }
        let has_table = table.descriptor.sink != Some(SinkKind::Discard);
        effects.lose_if(has_table && self.shares_incomplete_view(own), INCOMPLETE_VIEW);
        let mut identity = own.details.table.iter();
        if identity.any(|identity| self.stored.history.has_written(identity)) {
            let has_retractions = own.routes[0].iter().any(|route| route.path.changes);
            effects.lose_if(effects.is_filled && !table::takes_upserts(table), REPEATED_ROWS);
            effects.lose_if(has_retractions, MISSED_RETRACTIONS);
        }
    }

    /// Whether a new sink reads a part that starts empty, from an operator that an older sink reads too. It would get NULL for
    /// the stored rows. As a loss, this makes [`super::RuleSearch`] plan the job without shared views.
    fn shares_incomplete_view(&self, sink: &TracedOperator) -> bool {
        let mut values = sink.routes[0].iter().flat_map(|route| &route.parts);
        let is_shared = |(&index, decision): (&usize, &OperatorDecision)| {
            let operator = self.plan.nodes[index].operator;
            // The report has a loss of its own for a copy of a table, unless a snapshot fills the column.
            let is_table = operator.table().is_some()
                || matches!(
                    operator.spec.semantics().changelog,
                    ChangelogRole::Normalizes { .. }
                );
            let has_older_sink = |stored: usize| {
                let mut sinks = self.planned_sinks.from(index);
                sinks.any(|other| self.stored_sinks.reaches(stored, other))
            };
            !is_table
                && decision.start == StartState::Kept
                && decision.layout.iter().flatten().any(Option::is_none)
                && self.planned_sinks.reaches(index, &sink.details)
                && decision.stored.is_some_and(has_older_sink)
        };
        self.planned.rules().shared_views
            && values.any(|value| value.is_added)
            && self.decisions.iter().any(is_shared)
    }

    /// The sink is to have all rows of a route.
    fn add_route(&self, route: &InputRoute, effects: &mut SinkEffects) {
        if self.can_fill(route) {
            effects.requests.fills.push(route.id());
            effects.is_filled = true;
        } else if self.start_of(route) == StartState::Filled {
            effects.is_filled = true;
        } else if self.start_of(route) == StartState::Kept {
            effects.note = Some(if route.path.changes {
                ONLY_CHANGES
            } else {
                ONLY_NEW_ROWS
            });
        }
    }

    /// A sink whose address has changed is backfilled as a new one is. The address may still be that of the same server, so the
    /// sink also keeps its prepared output, and the losses of its table.
    fn move_table(&self, table: &TableSpec, own: &TracedOperator, effects: &mut SinkEffects) {
        let routes = &own.routes[0];
        let has_added_value = routes
            .iter()
            .flat_map(|route| &route.parts)
            .any(|part| part.is_added);
        // A backfill never overwrites a column with values that start empty.
        if effects.loss.is_some() && has_added_value {
            return;
        }
        effects.requests.fills.clear();
        let deletes = effects.note.take().filter(|note| *note == REFILTERED);
        for route in routes {
            self.add_route(route, effects);
        }
        if !effects.is_filled {
            return;
        }
        effects.note = effects.note.or(deletes).or(Some(NEW_SERVER));
        if !table::takes_upserts(table) {
            // Another server has no rows that could be retracted.
            effects.requests.retractions.clear();
            effects.lose_if(true, NEW_SERVER_REPEATS);
        }
    }

    fn sink_input<'a>(&'a self, own: &'a TracedOperator, stored: &'a InputDescription) -> SinkInput<'a> {
        let mut input = SinkInput {
            routes: &own.routes[0],
            paths: &stored.paths,
            materializer: None,
            is_materialized: false,
            is_shared: self.planned_sinks.writer_count(&own.details) > 1,
        };
        if let [route] = input.routes
            && matches!(
                self.plan.nodes[route.path.from].operator.spec,
                OperatorSpec::Materialize(_)
            )
        {
            let Some(origin) = self
                .origin_of(route)
                .filter(|origin| origin.is_exact && origin.stored.is_none())
            else {
                return input;
            };
            input.routes = &origin.traced.routes[0];
            input.materializer = Some(route.path.from);
            input.is_materialized = true;
        }
        if let [path] = input.paths
            && let Some(former) = self
                .stored
                .operators
                .get(path.from)
                .filter(|former| former.kind() == "materialize")
            && let Some(rows) = former.details.as_ref().and_then(|details| details.inputs.first())
        {
            input.paths = &rows.paths;
            input.is_materialized = true;
        }
        input
    }

    fn continue_table(
        &self,
        table: &TableSpec,
        own: &TracedOperator,
        stored: &InputDescription,
        effects: &mut SinkEffects,
    ) {
        let (takes_upserts, input) = (table::takes_upserts(table), self.sink_input(own, stored));
        let pairing = pair(input.routes, input.paths, &self.decisions, false);
        effects.lose_if(pairing.ended.iter().any(|path| path.changes), STALE_ROWS);
        // An origin that no operator continues is reported as dropped.
        let is_held = |origin: usize| {
            self.stored.operators[origin].kind() != "source"
                && self
                    .decisions
                    .values()
                    .any(|decision| decision.continued() == Some(origin))
        };
        effects.lose_if(pairing.replaced_origins().any(is_held), HELD_ROWS);
        for &(route, path) in &pairing.routes {
            let is_replayed = input.materializer.is_some() || self.start_of(route) == StartState::Filled;
            effects.is_filled |= is_replayed;
            let Some((path, origin)) = path.zip(self.origin_of(route)) else {
                // The rows of a new route may be those that one which has ended wrote.
                let may_repeat = !takes_upserts && !pairing.ended.is_empty();
                effects.lose_if(may_repeat && is_replayed, REPEATED_ROWS);
                if !may_repeat && !is_replayed {
                    self.add_route(route, effects);
                }
                continue;
            };
            let continued = ContinuedRoute {
                route,
                path,
                origin,
                is_replayed,
                columns: ColumnChanges::of(route, &own.details.inputs[0].parts, path, &stored.parts),
            };
            effects.lose_if(continued.columns.is_emptied, EMPTIED_COLUMN);
            if path.changes && continued.columns.has_changed && !is_replayed {
                effects.note = Some(ADDED_COLUMNS);
            }
            if !takes_upserts {
                self.continue_changelog(&continued, effects);
            } else if path.changes {
                self.continue_upserts(&input, &continued, effects);
            }
        }
    }

    /// A table that keeps every change.
    fn continue_changelog(&self, continued: &ContinuedRoute<'_>, effects: &mut SinkEffects) {
        let ContinuedRoute {
            route, path, origin, ..
        } = *continued;
        let is_same = path.distance(&route.path) == 0 && !continued.columns.is_replaced;
        if !continued.is_replayed {
            effects.lose_if(path.changes && !is_same, MISSED_ROWS);
            if origin.corrects {
                effects.requests.retractions.push(route.id());
                effects.note = Some(CORRECTED);
            }
        } else if path.changes && is_same && origin.has_other_rows && self.is_exclusive(route) {
            effects.requests.retractions.push(route.id());
            effects.requests.retracts_all = true;
            effects.note = Some(REWRITTEN);
        } else {
            effects.lose_if(true, REPEATED_ROWS);
        }
    }

    /// A table that keeps one row for each key, and has got retractions.
    fn continue_upserts(
        &self,
        input: &SinkInput<'_>,
        continued: &ContinuedRoute<'_>,
        effects: &mut SinkEffects,
    ) {
        let ContinuedRoute {
            route, path, origin, ..
        } = *continued;
        let has_same_path = path.distance(&route.path) == 0 && path.keys == route.path.keys;
        // A backfill never overwrites a column with values that start empty.
        let fills = (continued.columns.has_news || !has_same_path)
            && !continued.is_replayed
            && !continued.columns.is_emptied
            && self.can_fill(route);
        if fills {
            effects.note = None;
            self.add_route(route, effects);
        }
        if origin.corrects {
            // The retraction of one row would delete the key that it shares with another.
            if input.is_materialized {
                return effects.lose_if(true, STALE_ROWS);
            }
            effects.requests.retractions.push(route.id());
            effects.note = Some(CORRECTED);
        }
        if has_same_path && !origin.has_other_rows {
            return;
        }
        let gets_all_rows = (fills || continued.is_replayed) && origin.is_exact && !route.selects_by_added;
        let has_same_keys = path.keys == route.path.keys;
        let is_repaired = gets_all_rows && has_same_keys && self.delete_stale_rows(input, continued, effects);
        effects.lose_if(!is_repaired, STALE_ROWS);
    }

    /// Has the keys deleted that a backfill does not write again. False if that cannot be done.
    fn delete_stale_rows(
        &self,
        input: &SinkInput<'_>,
        continued: &ContinuedRoute<'_>,
        effects: &mut SinkEffects,
    ) -> bool {
        let ContinuedRoute {
            route, path, origin, ..
        } = *continued;
        let has_same_conditions = path.distance(&route.path) == 0;
        if !has_same_conditions && !self.plan.rules.is_canonical {
            return false;
        }
        let has_more = |own: &PathDescription, other: &PathDescription| {
            own.conjuncts.iter().any(|id| !other.conjuncts.contains(id))
        };
        let (is_narrowed, is_widened) = (has_more(&route.path, path), has_more(path, &route.path));
        // It then also deletes the keys of rows that pass neither filter.
        let deletes_unwritten = is_narrowed && is_widened;
        if is_narrowed || origin.has_other_rows {
            let is_by_key = |index: usize| {
                matches!(
                    self.plan.nodes[index].operator.retractions,
                    RetractionRule::MaterializeByKey
                )
            };
            let can_delete = input.materializer.is_none_or(is_by_key)
                && !(deletes_unwritten && input.is_shared)
                && (!route.through.is_empty() || self.keeps_result_key(route))
                && self.is_exclusive(route);
            let Some(calcs) = self.deleting_calcs(continued).filter(|_| can_delete) else {
                return false;
            };
            effects.requests.deleting_calcs.extend(calcs);
            effects
                .requests
                .retractions
                .extend(origin.has_other_rows.then(|| route.id()));
        }
        effects.note = Some(if deletes_unwritten { REFILTERED } else { RECOMPUTED });
        true
    }

    /// Whether an operator's key identifies the results that it gets straight from the route's origin. Without a materializer it
    /// does, unless the script forbids one.
    pub(super) fn keeps_result_key(&self, route: &InputRoute) -> bool {
        let origin = self.plan.nodes[route.path.from].operator;
        let width = origin.schema.fields().len();
        let Some(result_key) = origin.spec.semantics().changelog.own_key(width) else {
            return false;
        };
        let shape = self.plan.nodes[route.consumer].shape.as_ref();
        shape.is_some_and(|shape| {
            result_key
                .iter()
                .all(|column| shape.inputs[0].keys.contains(column))
        })
    }

    /// [`BackfillRequests::deleting_calcs`] of a route; `None` unless it passes only Calcs that keep the table's key.
    fn deleting_calcs(&self, continued: &ContinuedRoute<'_>) -> Option<Vec<(usize, Vec<usize>)>> {
        let ContinuedRoute { route, path, .. } = *continued;
        let has_same_conditions = path.distance(&route.path) == 0;
        let mut calcs = Vec::new();
        for &calc in &route.through {
            let RetractionRule::CalcByKey(by_key) = &self.plan.nodes[calc].operator.retractions else {
                return None;
            };
            // Only the first one reads the origin's columns.
            if !calcs.is_empty() && !by_key.conditions.is_empty() {
                return None;
            }
            let is_unchanged = |index: &usize| {
                let ids = self.plan.conjuncts(route.path.from, &by_key.conditions[*index]);
                has_same_conditions || ids.iter().all(|id| path.conjuncts.contains(id))
            };
            calcs.push((calc, (0..by_key.conditions.len()).filter(is_unchanged).collect()));
        }
        Some(calcs)
    }
}
