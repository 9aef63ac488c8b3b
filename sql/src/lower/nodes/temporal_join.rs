//! Event-time temporal joins. The versioned table reaches the join as its source emits it: a delete keeps its own time, and
//! no second copy of the table is kept.

use super::Lower;
use super::join::{compiled, over_pair};
use crate::columns::ColumnResolver;
use crate::error::{PlanError, Pos, Result};
use crate::lower::Lowering;
use crate::lower::branch::{
    Branch, Branches, Upstream, column, distinct_names, ordered_conjunction, plain_index, substitute,
    typed_fields,
};
use crate::lower::dag::{DagNode, Exchange};
use crate::lower::input::{append_fields, key};
use crate::lower::sink::SinkPath;
use crate::plan::nodes::function_call::LogicalFunctionCall;
use crate::plan::nodes::join::{EquiJoinKey, JoinInfo};
use crate::plan::nodes::non_deterministic::LogicalNonDeterministic;
use crate::plan::nodes::rank::LogicalRank;
use crate::plan::nodes::temporal_join::{LogicalTemporalJoin, version_key};
use crate::plan::{self, ExtensionNode, KeyContext};
use arrow::datatypes::Schema;
use datafusion_common::DFSchema;
use datafusion_expr::expr::Case;
use datafusion_expr::{Expr, LogicalPlan};
use holdfast_dataflow::operator::{OperatorSpec, RecallSpec, TemporalJoinSpec};
use holdfast_functions::floats;
use holdfast_functions::typing;
use std::sync::Arc;

impl Lower for LogicalTemporalJoin {
    fn lower(&self, lowering: &mut Lowering<'_>, _output: &DFSchema, _pos: Pos) -> Result<Branches> {
        if lowering.is_batch {
            return Err(PlanError::new(
                self.join.pos,
                "an event-time temporal join does not run in batch mode: set 'execution.runtime-mode' to STREAMING",
            ));
        }
        let branch = lowering.temporal_join(self)?;
        Ok(lowering.with_lines(branch, &self.expressions()))
    }
}

/// The right input: the plan's columns, then those that are computed for the join.
struct VersionedInput {
    upstream: Upstream,
    keys: Vec<usize>,
    /// The column that says whether a version meets the WHERE of its view.
    is_selected: Option<usize>,
}

impl Lowering<'_> {
    fn temporal_join(&mut self, node: &LogicalTemporalJoin) -> Result<Branch> {
        let (join, pos) = (&node.join, node.join.pos);
        let (keys, rest) = primary_key_equalities(node, self.key_context())?;
        let rules = self.rules;
        let values = |side: usize| -> Vec<Expr> {
            let value = |pair: &EquiJoinKey| {
                key(
                    &pair.values[side],
                    &join.inputs[side],
                    floats::as_nested_key,
                    rules,
                )
            };
            keys.iter().map(value).collect()
        };
        let time = |side: usize| {
            plain_index(
                &node.times[side],
                &ColumnResolver::new(join.inputs[side].schema()),
                pos,
            )
        };
        let times = [time(0)?, time(1)?];
        self.path = SinkPath::ThroughState;
        let left = self.input(&join.inputs[0], plan::columns(&join.inputs[0]), &values(0), pos)?;
        self.path = SinkPath::Versions;
        let right = self.versioned_input(&join.inputs[1], &values(1), pos)?;
        self.path = SinkPath::ThroughState;

        let left_width = left.upstream.schema.fields().len();
        let pair = append_fields(&left.upstream.schema, right.upstream.schema.fields());
        let [left_shown, right_shown] = join.inputs.each_ref().map(|input| input.schema().fields().len());
        let shown = (0..left_shown).chain(left_width..left_width + right_shown);
        let columns: Vec<Expr> = shown.map(|index| column(&pair, index)).collect();
        let mut conditions = Vec::from_iter(right.is_selected.map(|index| column(&pair, left_width + index)));
        conditions.extend(over_pair(join, &rest, &columns)?);

        let retracts = self.dag.update_cause(&left.upstream.inputs).is_some();
        let is_outer = join.options.pads(1);
        let ttl_ms = self.exec_options.ttl_ms(None);
        let keys_by_side = [left.indexes, right.keys];
        let spec = TemporalJoinSpec {
            outer: is_outer || retracts,
            keys: keys_by_side.clone(),
            nulls_equal: keys.iter().map(|key| key.nulls_equal).collect(),
            times,
            condition: compiled(conditions, &pair, pos)?,
            retracts,
            ttl_ms,
        };
        let operator = DagNode {
            spec: OperatorSpec::TemporalJoin(spec),
            schema: Arc::clone(&pair),
            exchange: Exchange::Sides {
                left_inputs: left.upstream.inputs.len(),
                keys: keys_by_side,
            },
            inputs: [&left.upstream.inputs[..], &right.upstream.inputs[..]].concat(),
        };
        let mut branch = self.operator(operator, "the temporal join", pos);
        branch.columns = columns;
        if retracts {
            // A retraction may come when the version that its row was joined with is gone.
            let keys: Vec<usize> = (0..left_width).collect();
            let recall = OperatorSpec::Recall(RecallSpec {
                keys: keys.clone(),
                ttl_ms,
            });
            branch.upstream = self.by_key(recall, branch.upstream, &keys);
            branch
                .filters
                .extend((!is_outer).then(|| column(&pair, left_width + times[1]).is_not_null()));
        }
        Ok(branch)
    }

    fn versioned_input(&mut self, versions: &LogicalPlan, keys: &[Expr], pos: Pos) -> Result<VersionedInput> {
        let mut branch = self.versions(versions, pos)?;
        let input = ColumnResolver::new(versions.schema());
        let mut names: Vec<String> = versions
            .schema()
            .fields()
            .iter()
            .map(|field| field.name().clone())
            .collect();
        let mut indexes = Vec::with_capacity(keys.len());
        for key in keys {
            let value = substitute(key, &input, &branch.columns, pos)?;
            indexes.push(
                branch
                    .columns
                    .iter()
                    .position(|known| *known == value)
                    .unwrap_or_else(|| {
                        branch.columns.push(value);
                        branch.columns.len() - 1
                    }),
            );
        }
        names.resize(branch.columns.len(), "$value".to_owned());
        // An update that fails the view's WHERE must still end the version before it.
        let mut is_selected = None;
        if self.dag.update_cause(&branch.upstream.inputs).is_some()
            && let Some(selected) = ordered_conjunction(std::mem::take(&mut branch.filters))
        {
            for (index, value) in branch.columns.iter_mut().enumerate() {
                if typing::fallible(value) && !indexes.contains(&index) {
                    let when_then = vec![(Box::new(selected.clone()), Box::new(value.clone()))];
                    *value = Expr::Case(Case::new(None, when_then, None));
                }
            }
            is_selected = Some(branch.columns.len());
            branch.columns.push(selected);
            names.push("$selected".to_owned());
        }
        let fields = typed_fields(
            &branch.columns,
            distinct_names(names.into_iter()),
            &branch.upstream.schema,
            pos,
        )?;
        Ok(VersionedInput {
            upstream: self.flush_as(vec![branch], &Arc::new(Schema::new(fields)), pos)?,
            keys: indexes,
            is_selected,
        })
    }

    /// Like `lower_plan`, but every filter above the table or the deduplication stays pending.
    fn versions(&mut self, plan: &LogicalPlan, pos: Pos) -> Result<Branch> {
        match plan {
            LogicalPlan::SubqueryAlias(alias) => self.versions(&alias.input, pos),
            LogicalPlan::Filter(filter) => {
                let mut branch = self.versions(&filter.input, pos)?;
                let input = ColumnResolver::new(filter.input.schema());
                branch.filter(&filter.predicate, &input, self.rules, pos)?;
                Ok(branch)
            }
            LogicalPlan::Projection(projection) => {
                let mut branch = self.versions(&projection.input, pos)?;
                let input = ColumnResolver::new(projection.input.schema());
                branch.project(&projection.expr, &input, self.rules, pos)?;
                Ok(branch)
            }
            _ if let Some(call) = LogicalFunctionCall::scalar(plan) => {
                let input = self.versions(&call.input, pos)?;
                self.call_beside_filters(call, input)
            }
            _ if let Some(node) = plan::downcast::<LogicalNonDeterministic>(plan)
                && self.rules.filtered_versions
                && has_filter(&node.input) =>
            {
                let input = self.versions(&node.input, pos)?;
                self.non_deterministic_beside_filters(node, input, pos)
            }
            _ => match <[Branch; 1]>::try_from(self.lower_plan(plan, pos)?) {
                Ok([branch]) => Ok(branch),
                Err(branches) => self.flush(branches, plan.schema(), pos),
            },
        }
    }
}

/// Whether there is a filter above the table or the deduplication of a versioned view.
fn has_filter(versions: &LogicalPlan) -> bool {
    match (versions, &versions.inputs()[..]) {
        (LogicalPlan::Filter(_), _) => true,
        (_, [input]) => plan::downcast::<LogicalRank>(versions).is_none() && has_filter(input),
        _ => false,
    }
}

/// The equalities with the versioned table's key, and all other conditions.
fn primary_key_equalities(
    node: &LogicalTemporalJoin,
    context: KeyContext<'_>,
) -> Result<(Vec<EquiJoinKey>, Vec<Expr>)> {
    let (join, versions) = (&node.join, &node.join.inputs[1]);
    let Some(primary_key) = version_key(versions, context) else {
        return Err(PlanError::new(
            join.pos,
            "the right table of an event-time temporal join has no primary key: declare a PRIMARY KEY, or join a view that \
             keeps the rows with ROW_NUMBER() OVER (PARTITION BY key ORDER BY time DESC) = 1",
        ));
    };
    let JoinInfo { keys, mut rest, .. } = JoinInfo::without_bound(join);
    let values: Vec<Expr> = keys.iter().map(|key| key.values[1].clone()).collect();
    let Some(used) = primary_key
        .projected(&values, &ColumnResolver::new(versions.schema()), context.rules)
        .columns()
    else {
        return Err(PlanError::new(
            join.pos,
            "the condition of a temporal join must compare every column of the right table's primary key with the left \
             table: add `left.column = right.key` to ON",
        ));
    };
    let unused = keys.iter().enumerate().filter(|(index, _)| !used.contains(index));
    for (_, key) in unused {
        if !rest.contains(&key.condition) {
            rest.push(key.condition.clone());
        }
    }
    Ok((used.into_iter().map(|index| keys[index].clone()).collect(), rest))
}
