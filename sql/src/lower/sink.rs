//! Writing a table: checks that the sink accepts the query's changelog, and adds the upsert materializer where it is needed.

use super::Lowering;
use super::dag::{DagNode, Exchange};
use super::exec_options::UpsertMaterialize;
use super::retractions::OperatorLineage;
use crate::bind::insert::BoundInsert;
use crate::catalog::CatalogTable;
use crate::error::{PlanError, Pos, Result};
use crate::parse::statement::OnConflict;
use crate::plan::{UpsertKey, upsert_key};
use holdfast_dataflow::connector::{Changelog, ConnectorRegistry};
use holdfast_dataflow::descriptor::{SinkKind, alternatives, descriptor_of};
use holdfast_dataflow::graph::{SINK_PARALLELISM, TableSpec};
use holdfast_dataflow::operator::{MaterializeSpec, NormalizeSpec, OperatorSpec, RankEmit, RankSpec};
use std::sync::Arc;

/// What is between some rows and their sink. It decides which operators a retraction needs to find its row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SinkPath {
    /// The sink takes no upserts, and no operator keeps state before it.
    ByValue,
    /// An upsert sink has the key of the rows, and no operator reads the other values of a retraction.
    ByKey,
    /// An upsert sink has the key of the rows, but a filter or a lookup may drop a row because of its other values.
    FilteredByKey,
    /// An upsert sink has another key, and no operator keeps state before its materializer.
    OtherKey,
    /// The rows go into a join, an aggregate or a rank.
    ThroughState,
    /// The rows are the versions of a temporal join, which needs only the key and the time of a retraction.
    Versions,
}

impl Lowering<'_> {
    /// Adds the operators of one INSERT.
    pub(super) fn insert(&mut self, insert: &BoundInsert) -> Result<()> {
        let BoundInsert {
            table,
            plan,
            pos,
            on_conflict,
        } = insert;
        let keeps_first = *on_conflict == OnConflict::Nothing;
        let connector = self
            .registry
            .sink(&table.spec)
            .map_err(|error| table.invalid_sink(error))?;
        let descriptor = descriptor_of(self.registry, &table.spec);
        let skipped_retractions = descriptor
            .skipped_retractions
            .filter(|(condition, _)| self.rules.append_only_sinks && condition.holds_for(&table.spec));
        let (takes, append_only_advice) = match (connector.properties().changelog, skipped_retractions) {
            (Changelog::Retract, Some((_, advice))) => (Changelog::Append, Some(advice)),
            (takes, _) => (takes, descriptor.append_only_advice),
        };
        let key = &connector
            .properties()
            .own_key
            .unwrap_or_else(|| table.spec.primary_key.clone());
        if keeps_first && *key != table.spec.primary_key {
            let text = format!(
                "ON CONFLICT DO NOTHING is not supported for the table '{}', whose connector does not keep rows by that \
                 PRIMARY KEY: deduplicate in the query with ROW_NUMBER",
                table.name
            );
            return Err(PlanError::new(*pos, text));
        }
        let upserts = takes == Changelog::Upsert && !key.is_empty();
        let rows_key = upsert_key(plan, self.key_context()).filter(|rows_key| rows_key.is(key));
        let may_conflict = !key.is_empty() && rows_key.is_none();
        if *on_conflict == OnConflict::Error && may_conflict && !self.ignores_conflicts {
            let text = format!(
                "ON CONFLICT DO ERROR is not supported if the query may give conflicting rows for one key of the table '{}': \
                 write DO DEDUPLICATE to keep the last row or DO NOTHING to keep the first, or group the rows by that key",
                table.name
            );
            return Err(PlanError::new(*pos, text));
        }
        let has_key = rows_key.clone().and_then(UpsertKey::unfiltered).is_some();
        let keeps_first = keeps_first && !has_key;
        let keeps_key = !keeps_first && rows_key.is_some();
        self.path = match (upserts, has_key, keeps_key) {
            (false, ..) => SinkPath::ByValue,
            (true, true, _) if self.exec_options.upsert_materialize != UpsertMaterialize::Force => {
                SinkPath::ByKey
            }
            (true, _, true) => SinkPath::FilteredByKey,
            (true, _, false) => SinkPath::OtherKey,
        };
        self.choose_final_rows(plan, upserts || takes == Changelog::Retract);
        self.dag.statement_line = pos.line;
        self.has_added_normalize = false;
        let branches = self.lower_plan(plan, *pos)?;
        // The sink itself deletes a row that leaves the filter. Plans of earlier releases keep their materializer for its state.
        let needs_materializer = !(has_key || keeps_key && self.has_added_normalize);
        let materializes = !keeps_first
            && match self.exec_options.upsert_materialize {
                UpsertMaterialize::Auto => needs_materializer,
                UpsertMaterialize::None => false,
                UpsertMaterialize::Force => true,
            };
        let mut upstream = self.flush_as(branches, &table.physical, *pos)?;
        let cause = self.dag.update_cause(&upstream.inputs);
        if let Some(cause) = cause.filter(|_| takes != Changelog::Retract && !upserts) {
            return Err(rejection(self.registry, table, append_only_advice, cause, *pos));
        }
        let changes = cause.is_some();
        let ttl_ms = self.exec_options.ttl_ms(None);
        // A sink that keeps a row per key may still need the old row of a change, as a dynamic index does to find it.
        let retracts_by_key = takes == Changelog::Retract
            && !key.is_empty()
            && descriptor_of(self.registry, &table.spec).sink == Some(SinkKind::Upsert);
        let before = if keeps_first {
            Some(OperatorSpec::Rank(RankSpec {
                keys: key.clone(),
                order: Vec::new(),
                newest_first: false,
                first: 1,
                last: 1,
                numbered: false,
                retracts: changes,
                emit: RankEmit::Changes,
                ttl_ms,
            }))
        } else {
            let keys = key.clone();
            ((upserts || retracts_by_key) && changes && materializes)
                .then_some(OperatorSpec::Materialize(MaterializeSpec { keys, ttl_ms }))
        };
        // One subtask writes all rows of a key: they stay in order, and two writers never wait for each other's locks.
        let is_flat = key
            .iter()
            .all(|column| !upstream.schema.field(*column).data_type().is_nested());
        let mut by_key = if changes {
            !key.is_empty()
        } else {
            (upserts || retracts_by_key) && is_flat
        };
        if let Some(spec) = before {
            upstream = self.by_key(spec, upstream, key);
            // The materializer emits no old rows.
            if retracts_by_key && !keeps_first {
                let keys = key.clone();
                upstream = self.by_key(
                    OperatorSpec::Normalize(NormalizeSpec { keys, ttl_ms }),
                    upstream,
                    key,
                );
            }
            by_key = table.spec.options.contains_key(SINK_PARALLELISM);
        }
        self.dag.add_line(pos.line);
        self.dag.add_line(table.declared.line);
        let sink = self.dag.add(DagNode {
            spec: OperatorSpec::Sink(TableSpec {
                zone: self.zone,
                late_filters: self.late_filters.clone(),
                gets_only_inserts: !changes,
                needs_old_rows: retracts_by_key,
                checks_conflicts: *on_conflict != OnConflict::Deduplicate,
                primary_key: key.clone(),
                ..table.spec.clone()
            }),
            schema: Arc::clone(&table.physical),
            inputs: upstream.inputs,
            exchange: if by_key {
                Exchange::Hash(key.clone())
            } else {
                Exchange::Forward
            },
        });
        if upserts {
            self.dag.set_lineage(sink, OperatorLineage::UpsertSink);
        } else if descriptor_of(self.registry, &table.spec).sink == Some(SinkKind::Discard) {
            self.dag.set_lineage(sink, OperatorLineage::DiscardingSink);
        }
        Ok(())
    }
}

fn rejection(
    registry: &dyn ConnectorRegistry,
    table: &CatalogTable,
    advice: Option<&str>,
    cause: &str,
    pos: Pos,
) -> PlanError {
    let advice = match advice {
        Some(advice) => advice.to_owned(),
        None => format!(
            "write to {} with a PRIMARY KEY, or in the format 'debezium-json'",
            alternatives(registry, |connector| connector.sink == Some(SinkKind::Upsert))
        ),
    };
    let name = &table.name;
    PlanError::new(
        pos,
        format!("the table '{name}' is append-only, but {cause} produces updates or deletes: {advice}"),
    )
}
