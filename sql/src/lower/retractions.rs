//! Chooses each operator's [`RetractionRule`], once all operators of the job are known: an operator that several INSERTs share
//! must suit all of them.
//!
//! A forward pass applies each operator's [`KeyRule`]. A backward pass finds the operators whose consumers all end in an upsert
//! sink with their key.

use super::branch::{ordered_conditions, ordered_conjunction};
use super::dag::{Dag, DagNode};
use crate::columns::ColumnResolver;
use crate::error::{self, Pos, Result};
use crate::physical::Compiler;
use crate::plan::{KeyRule, UpsertKey};
use datafusion_common::DFSchema;
use datafusion_expr::Expr;
use holdfast_common::plan_rules::PlanRules;
use holdfast_dataflow::connector::Changelog;
use holdfast_dataflow::operator::ChangelogRole::*;
use holdfast_dataflow::operator::{CallOutput, ChangelogRole, OperatorSpec, ResultKey};
use holdfast_dataflow::retractions::{
    CalcByKey, InexactRetractions, PartialImages, RepeatedRows, RetractionRule,
};
use std::sync::Arc;

/// What the lowering knows of an operator beyond its specification.
#[derive(Debug, Clone, Default)]
pub(super) enum OperatorLineage {
    /// The specification says all.
    #[default]
    None,
    /// A source, with its primary key among the columns that it emits.
    Source { key: Vec<usize>, changelog: Changelog },
    /// A Calc, with its expressions over the columns of its input.
    Calc {
        columns: Vec<Expr>,
        filters: Vec<Expr>,
        pos: Pos,
    },
    /// A sink that takes upserts.
    UpsertSink,
    /// A sink that discards its rows.
    DiscardingSink,
    /// A ChangelogNormalize that the planner has added for an upsert sink with another key than the source's. It passes on
    /// the retraction of an unknown row, whose values name the sink's key, so the source must still check those values.
    NormalizeForOtherKey,
    /// A ChangelogNormalize with a time to live that the planner has added before other state. It passes on the retraction of
    /// an expired row, so the source must still check its values.
    ExpiringNormalize,
    /// The operator that assigns sessions, with the columns of its PARTITION BY. Its keys may be canonical copies of those.
    Sessions { partitioned_by: Vec<usize> },
}

/// The changes that an operator emits.
#[derive(Clone, Default)]
struct ChangelogTraits {
    /// At most one row has each value of this key, or all rows with it come and go together. Its changes are in order.
    key: Option<UpsertKey>,
    inexact: Option<InexactRetractions>,
    /// Whether every `-U` is followed by the `+U` of its key, and there is no `-D`.
    only_updates: bool,
    /// Whether a `-D` is never half of an update.
    deletes_are_final: bool,
    /// Whether the rows come from sources through operators without state.
    are_source_rows: bool,
    /// Whether this operator drops rows because of values outside the key.
    filters_values: bool,
}

/// What all consumers of an operator need of its retractions.
#[derive(Clone, Copy, Default)]
struct RetractionNeeds {
    /// They end in upsert sinks with its key, and can delete by that key.
    by_key: bool,
    /// They read nothing but the key, not even of `-U`.
    key_only: bool,
    /// A `-D` with only the key removes its row, unless that has expired or precedes the job's start position.
    key_suffices: bool,
    /// They are joins that forward the deletion of an unknown row to an upsert sink.
    forwards_deletes: bool,
    /// They end in upsert sinks with any key, which can take the retraction of a row that they never had.
    takes_unknown: bool,
}

pub(super) fn role(node: &DagNode) -> ChangelogRole<'_> {
    node.spec.semantics().changelog
}

/// Sets the rule of each operator of the graph. Returns for each the output columns that depend on its key alone, if its
/// consumers can delete a row by those.
pub(super) fn choose_rules(dag: &mut Dag, rules: PlanRules) -> Result<Vec<Option<Vec<usize>>>> {
    let mut changes: Vec<ChangelogTraits> = Vec::with_capacity(dag.nodes.len());
    for id in 0..dag.nodes.len() {
        changes.push(changes_of(dag, id, &changes, rules)?);
    }
    let mut needs = vec![RetractionNeeds::default(); dag.nodes.len()];
    for id in (0..dag.nodes.len()).rev() {
        let of_consumers = dag
            .consumer_ids(id)
            .map(|consumer| needs_of(dag, consumer, id, &changes, needs[consumer]));
        let of_all = of_consumers.reduce(|a, b| RetractionNeeds {
            by_key: a.by_key && b.by_key,
            key_only: a.key_only && b.key_only,
            key_suffices: a.key_suffices && b.key_suffices,
            forwards_deletes: a.forwards_deletes && b.forwards_deletes,
            takes_unknown: a.takes_unknown && b.takes_unknown,
        });
        needs[id] = of_all.unwrap_or_default();
    }
    let delete_key = |(changes, needs): (&ChangelogTraits, &RetractionNeeds)| {
        let key = changes.key.as_ref().filter(|_| needs.by_key || needs.key_only);
        key.map(UpsertKey::determined_columns)
    };
    let delete_keys = changes.iter().zip(&needs).map(delete_key).collect();
    let repeated_rows = repeated_rows(dag, &changes);
    let needs_order = feeds_versioned_view(dag);
    for (id, needs) in needs.into_iter().enumerate() {
        if let OperatorSpec::Source(source) = &mut dag.nodes[id].spec {
            source.table.retracts_by_key = needs.key_only;
            source.table.partial_images = match source.changes && !needs.key_suffices {
                true => PartialImages::Wrong,
                false => PartialImages::Harmless,
            };
            source.table.needs_order = needs_order[id];
            source.table.repeated_rows = repeated_rows[id];
        } else if dag.update_cause(&dag.nodes[id].inputs).is_some() {
            let rule = rule_of(dag, id, &changes, needs)?;
            dag.set_retractions(id, rule);
        } else if let Updates { key, .. } = role(&dag.nodes[id])
            && !matches!(key, ResultKey::Window(..))
            && drops_update_before(dag, id, &changes)
        {
            dag.set_retractions(id, RetractionRule::OmitUpdateBefore);
        }
    }
    Ok(delete_keys)
}

/// Whether every `-U` of an operator reaches, through Calcs alone, a sink that ignores it.
fn drops_update_before(dag: &Dag, id: usize, changes: &[ChangelogTraits]) -> bool {
    let drops = |consumer: usize| match (role(&dag.nodes[consumer]), dag.lineage(consumer)) {
        _ if dag.nodes[consumer].inputs != [id] => false,
        (Writes(table), OperatorLineage::UpsertSink) => has_key(&changes[id], &table.primary_key),
        (_, OperatorLineage::DiscardingSink) => true,
        (_, OperatorLineage::Calc { .. }) => drops_update_before(dag, consumer, changes),
        _ => false,
    };
    changes[id].only_updates && dag.consumer_ids(id).all(drops)
}

/// For each operator: the worst that its consumers do with a row that it inserts twice.
fn repeated_rows(dag: &Dag, changes: &[ChangelogTraits]) -> Vec<RepeatedRows> {
    let mut all = vec![RepeatedRows::Harmless; dag.nodes.len()];
    for (id, node) in dag.nodes.iter().enumerate().rev() {
        let downstream = all[id];
        let here = match role(node) {
            Writes(_) => RepeatedRows::Harmless,
            Materializes(keys) if has_key(&input_of(node, changes), keys) => RepeatedRows::Harmless,
            Normalizes { ttl_ms, .. } => match ttl_ms {
                Some(ttl_ms) if downstream != RepeatedRows::Harmless => {
                    RepeatedRows::CountAfterTtl { ttl_ms }
                }
                _ => RepeatedRows::Harmless,
            },
            Recalls(_) => downstream,
            _ if node.spec.is_stateful() => RepeatedRows::Count,
            _ => downstream,
        };
        // A repeated version replaces itself.
        let counted = (0..node.inputs.len()).filter(|index| !is_versions(node, *index));
        for input in counted.map(|index| node.inputs[index]) {
            all[input] = all[input].max(here);
        }
    }
    all
}

/// For each operator: whether its rows reach a deduplication that gives a temporal join its versions. That skips a version which
/// comes after a newer one.
fn feeds_versioned_view(dag: &Dag) -> Vec<bool> {
    let mut feeds = vec![false; dag.nodes.len()];
    for (id, node) in dag.nodes.iter().enumerate().rev() {
        for (index, input) in node.inputs.iter().enumerate() {
            let origin = before_calcs(dag, *input);
            feeds[origin] |= is_versions(node, index)
                && matches!(
                    role(&dag.nodes[origin]),
                    Updates {
                        key: ResultKey::Rank { .. },
                        ..
                    }
                );
            feeds[*input] |= feeds[id];
        }
    }
    feeds
}

/// The operator itself, or for a Calc or a scalar function's call with one input the first one upstream that is something else.
fn before_calcs(dag: &Dag, mut id: usize) -> usize {
    while let &[input] = &dag.nodes[id].inputs[..]
        && (matches!(role(&dag.nodes[id]), Projects) || is_scalar_call(&dag.nodes[id]))
    {
        id = input;
    }
    id
}

fn is_scalar_call(node: &DagNode) -> bool {
    matches!(&node.spec, OperatorSpec::FunctionCall(spec) if spec.output == CallOutput::Value)
}

/// Whether the upstream operator with this index feeds the versioned table of a temporal join.
fn is_versions(node: &DagNode, index: usize) -> bool {
    matches!(role(node), JoinsVersions) && node.exchange.of(index).0 == 1
}

/// The changes that reach an operator. Those of a union have no key.
fn input_of(node: &DagNode, changes: &[ChangelogTraits]) -> ChangelogTraits {
    if let [input] = node.inputs[..] {
        return changes[input].clone();
    }
    let mut inputs = node.inputs.iter().map(|input| &changes[*input]);
    ChangelogTraits {
        deletes_are_final: inputs.clone().all(|input| input.deletes_are_final),
        are_source_rows: inputs.all(|input| input.are_source_rows),
        ..ChangelogTraits::default()
    }
}

fn has_key(changes: &ChangelogTraits, columns: &[usize]) -> bool {
    changes.key.as_ref().is_some_and(|key| key.is(columns))
}

fn input_schema(dag: &Dag, id: usize, pos: Pos) -> Result<DFSchema> {
    let input = &dag.nodes[dag.nodes[id].inputs[0]];
    DFSchema::try_from(Arc::clone(&input.schema)).map_err(error::at(pos))
}

/// The key by which an operator itself keeps or reads one row, whatever its input has.
pub(super) fn own_key(dag: &Dag, id: usize) -> Option<UpsertKey> {
    let width = dag.nodes[id].schema.fields().len();
    match (role(&dag.nodes[id]), dag.lineage(id)) {
        (_, OperatorLineage::Source { key, .. }) => UpsertKey::primary(key, width),
        (Updates { key, .. }, _) => UpsertKey::of_results(key, width),
        (other, _) => Some(UpsertKey::at(&other.own_key(width)?, width)),
    }
}

fn changes_of(
    dag: &Dag,
    id: usize,
    changes: &[ChangelogTraits],
    rules: PlanRules,
) -> Result<ChangelogTraits> {
    let node = &dag.nodes[id];
    let input = input_of(node, changes);
    let unknown = ChangelogTraits::default();
    if dag.update_cause(&[id]).is_none() {
        return Ok(ChangelogTraits {
            deletes_are_final: true,
            ..unknown
        });
    }
    let schema;
    let rule = match (role(node), dag.lineage(id)) {
        (
            _,
            OperatorLineage::Calc {
                columns,
                filters,
                pos,
            },
        ) => {
            schema = input_schema(dag, id, *pos)?;
            KeyRule::Computes {
                input: &schema,
                filters,
                columns: Some(columns),
            }
        }
        (Enriches { is_outer }, _) => KeyRule::Appends { is_filter: !is_outer },
        (Recalls(keys), _) if has_key(&input, keys) => KeyRule::Appends { is_filter: false },
        _ => KeyRule::Own(own_key(dag, id)),
    };
    let filters_values = input.key.as_ref().is_some_and(|key| rule.filters_values(key));
    let key = rule.apply(|| input.key.clone(), node.schema.fields().len(), rules);
    let output = match (role(node), dag.lineage(id)) {
        (_, OperatorLineage::Source { changelog, .. }) => ChangelogTraits {
            inexact: Some(InexactRetractions::Deletes),
            deletes_are_final: true,
            are_source_rows: *changelog == Changelog::Retract,
            ..unknown
        },
        (_, OperatorLineage::Calc { .. }) => input,
        (Enriches { .. }, _) => ChangelogTraits {
            inexact: Some(InexactRetractions::All),
            ..input
        },
        (Expands, _) => ChangelogTraits {
            deletes_are_final: input.deletes_are_final,
            ..unknown
        },
        (Recalls(_), _) if key.is_some() => ChangelogTraits {
            are_source_rows: false,
            ..input
        },
        (Normalizes { ttl_ms, .. }, _) => ChangelogTraits {
            inexact: Some(InexactRetractions::Deletes),
            // It emits `-D` for a `-U` at the end of a batch, and before a row that may have expired.
            deletes_are_final: !input.are_source_rows && ttl_ms.is_none(),
            ..unknown
        },
        (Materializes(keys), _) => ChangelogTraits {
            only_updates: input.only_updates && has_key(&input, keys),
            ..unknown
        },
        (Updates { retracts, .. }, _) => ChangelogTraits {
            only_updates: key.is_some() && !retracts,
            ..unknown
        },
        (ByValue | Reads(_) | Projects | Recalls(_) | Joins(_) | JoinsVersions | Writes(_), _) => unknown,
    };
    Ok(ChangelogTraits {
        key,
        only_updates: output.only_updates && !filters_values,
        filters_values,
        ..output
    })
}

/// What an operator needs of the retractions of one of its inputs, given what its own consumers need.
fn needs_of(
    dag: &Dag,
    id: usize,
    input: usize,
    changes: &[ChangelogTraits],
    downstream: RetractionNeeds,
) -> RetractionNeeds {
    let node = &dag.nodes[id];
    let ends_at = |key: &[usize]| {
        let by_key = has_key(&input_of(node, changes), key);
        RetractionNeeds {
            by_key,
            key_only: by_key,
            key_suffices: by_key,
            takes_unknown: true,
            ..RetractionNeeds::default()
        }
    };
    match (role(node), dag.lineage(id)) {
        (Writes(table), OperatorLineage::UpsertSink) => ends_at(&table.primary_key),
        (Materializes(keys), _) => ends_at(keys),
        (
            _,
            OperatorLineage::NormalizeForOtherKey
            | OperatorLineage::ExpiringNormalize
            | OperatorLineage::DiscardingSink,
        ) => RetractionNeeds {
            key_suffices: true,
            ..RetractionNeeds::default()
        },
        (Normalizes { .. }, _) => RetractionNeeds {
            key_only: true,
            key_suffices: true,
            ..RetractionNeeds::default()
        },
        (JoinsVersions, _) => {
            let key_only =
                (0..node.inputs.len()).all(|index| node.inputs[index] != input || is_versions(node, index));
            RetractionNeeds {
                key_only,
                key_suffices: key_only,
                ..RetractionNeeds::default()
            }
        }
        (Joins(spec), _) => {
            let mut indexes = (0..node.inputs.len()).filter(|index| node.inputs[*index] == input);
            let side = |index: usize| &spec.sides[node.exchange.of(index).0 as usize];
            RetractionNeeds {
                forwards_deletes: indexes.all(|index| side(index).forwards_deletes.is_some()),
                ..RetractionNeeds::default()
            }
        }
        (Projects | Enriches { .. } | Recalls(_), _) if changes[id].key.is_some() => RetractionNeeds {
            by_key: downstream.by_key,
            key_only: downstream.key_only && !changes[id].filters_values,
            // A filter before a sink with the key lets every `-D` pass, and a Recall restores the values.
            key_suffices: downstream.by_key
                || downstream.key_suffices && !changes[id].filters_values
                || matches!(role(node), Recalls(_)),
            forwards_deletes: downstream.forwards_deletes && picks_columns(dag.lineage(id)),
            takes_unknown: downstream.takes_unknown,
        },
        (Projects | Enriches { .. } | Recalls(_) | Expands, _) => RetractionNeeds {
            takes_unknown: downstream.takes_unknown,
            ..RetractionNeeds::default()
        },
        (ByValue | Reads(_) | Updates { .. } | Writes(_), _) => RetractionNeeds::default(),
    }
}

/// Whether an operator is a Calc that can neither drop a row nor fail.
fn picks_columns(lineage: &OperatorLineage) -> bool {
    matches!(lineage, OperatorLineage::Calc { columns, filters, .. }
        if filters.is_empty() && columns.iter().all(|column| matches!(column, Expr::Column(_))))
}

fn rule_of(
    dag: &Dag,
    id: usize,
    changes: &[ChangelogTraits],
    needs: RetractionNeeds,
) -> Result<RetractionRule> {
    let node = &dag.nodes[id];
    let input = input_of(node, changes);
    let forwards_deletes = |input: &usize| match role(&dag.nodes[before_calcs(dag, *input)]) {
        Joins(join) => join.sides.iter().any(|side| side.forwards_deletes.is_some()),
        _ => false,
    };
    let is_recall = |consumer: usize| matches!(role(&dag.nodes[consumer]), Recalls(_));
    Ok(match (role(node), dag.lineage(id)) {
        (_, OperatorLineage::Calc { filters, pos, .. }) if needs.by_key => {
            let (Some(input_key), Some(key)) = (&input.key, &changes[id].key) else {
                return Ok(RetractionRule::ByValue);
            };
            let schema = input_schema(dag, id, *pos)?;
            let input_columns = ColumnResolver::new(&schema);
            let of_key = filters
                .iter()
                .filter(|filter| input_key.determines(filter, &input_columns));
            let compiler = Compiler::new(schema.inner());
            let key_filter = ordered_conjunction(of_key.cloned().collect())
                .map(|filter| compiler.compile(&filter, *pos))
                .transpose()?;
            RetractionRule::CalcByKey(CalcByKey {
                key_columns: key.determined_columns(),
                inexact: input.inexact,
                key_filter,
                conditions: compiler.all(&ordered_conditions(filters.clone()), *pos)?,
            })
        }
        (Enriches { .. }, _) if needs.by_key => RetractionRule::LookupByKey,
        // The delete of a version may have only its key, and a function must not get NULLs for the other values.
        (Enriches { .. }, _) if needs.key_only && is_scalar_call(node) => RetractionRule::LookupByKey,
        (Enriches { .. }, _) if dag.consumer_ids(id).all(is_recall) => RetractionRule::LookupRecalled,
        (Normalizes { .. }, _) if needs.by_key => RetractionRule::NormalizeByKey {
            is_filtered: !needs.key_only,
        },
        (_, OperatorLineage::ExpiringNormalize) => RetractionRule::NormalizeWhileKnown,
        (_, OperatorLineage::NormalizeForOtherKey) if needs.takes_unknown => {
            RetractionRule::NormalizeByKey { is_filtered: true }
        }
        (Normalizes { .. }, _) if needs.forwards_deletes => RetractionRule::NormalizeBeforeJoin,
        (Materializes(keys), _) if has_key(&input, keys) => RetractionRule::MaterializeByKey,
        (Materializes(_), _) if input.are_source_rows => RetractionRule::MaterializeSourceRows,
        (Materializes(_), _) if node.inputs.iter().any(forwards_deletes) => {
            RetractionRule::MaterializePaddedDeletes
        }
        (Writes(table), OperatorLineage::UpsertSink)
            if !(input.only_updates && has_key(&input, &table.primary_key)) =>
        {
            RetractionRule::SinkDeletes {
                deletes_are_final: input.deletes_are_final,
            }
        }
        _ => RetractionRule::ByValue,
    })
}
