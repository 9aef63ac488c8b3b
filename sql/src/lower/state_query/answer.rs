//! Rewrites the optimized plan of a view into one that reads stored relations.
//!
//! A node is read from a relation with the same origin. Otherwise it is computed again over its inputs, if that gives the
//! job's result: filters, projections, unions, `UNNEST` and regular joins are.

use super::lineage::{RowLineage, only_appends_columns};
use super::stored::{StoredRelation, null_key_filters};
use super::terms::{TermId, TermTable, is_repeatable};
use crate::columns::ColumnResolver;
use crate::error::{DataFusionResult, Pos};
use crate::plan::nodes::join::{JoinOptions, LogicalJoin};
use crate::plan::nodes::unnest::LogicalUnnest;
use crate::plan::{self, ExtensionNode, pushdown};
use crate::sqltext;
use datafusion_common::ScalarValue;
use datafusion_common::tree_node::TreeNode;
use datafusion_expr::{Expr, LogicalPlan, Union, lit};
use holdfast_dataflow::state_query::QueriedJob;
use holdfast_functions::BoundFunction;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

/// How the state has a column. A later variant is better.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ColumnAccess {
    /// The column is NULL in the rewritten plan, and nothing may read it.
    Omitted,
    Stored,
    Key,
}

/// A plan over state, with the schema of the plan that it stands for.
pub(super) struct StateAnswer {
    pub plan: LogicalPlan,
    pub columns: Vec<ColumnAccess>,
    /// How its rows differ from those of that plan.
    pub differences: BTreeSet<String>,
}

impl StateAnswer {
    /// Whether it has any column, whether it has all rows, and how many columns it has.
    fn quality(&self) -> (bool, bool, usize) {
        let stored = self
            .columns
            .iter()
            .filter(|access| **access != ColumnAccess::Omitted);
        let count = stored.count();
        (count > 0, self.differences.is_empty(), count)
    }

    /// The columns of `wanted`, computed from this answer's. A column without an expression is omitted.
    fn projected(self, wanted: &LogicalPlan, exprs: Vec<Option<Expr>>) -> DataFusionResult<Self> {
        let input = ColumnResolver::new(self.plan.schema());
        let (mut outputs, mut columns) = (Vec::new(), Vec::new());
        for ((table, field), expr) in wanted.schema().iter().zip(exprs) {
            let expr = expr.map(without_null_check);
            let access = match &expr {
                Some(expr) => access_of(expr, &input, &self.columns),
                None => ColumnAccess::Omitted,
            };
            let value = match expr.filter(|_| access != ColumnAccess::Omitted) {
                Some(expr) => expr,
                None => lit(ScalarValue::try_from(field.data_type())?),
            };
            outputs.push(value.alias_qualified(table.cloned(), field.name()));
            columns.push(access);
        }
        Ok(Self {
            plan: plan::projection(outputs, self.plan)?,
            columns,
            differences: self.differences,
        })
    }
}

/// The value in a sink's `NOT_NULL` call, which the job has checked already. The call would hide that the value is a key.
fn without_null_check(expr: Expr) -> Expr {
    let is_check = BoundFunction::of(&expr).is_some_and(|function| function.name == "NOT_NULL");
    match expr {
        Expr::ScalarFunction(mut call) if is_check => call.args.swap_remove(0),
        other => other,
    }
}

/// How the state has the value of an expression over an input with these columns.
fn access_of(expr: &Expr, input: &ColumnResolver<'_>, columns: &[ColumnAccess]) -> ColumnAccess {
    let of_column = |column: &Expr| {
        let index = input.index_of(column.try_as_col()?);
        Some(index.map_or(ColumnAccess::Omitted, |index| columns[index]))
    };
    let is_unavailable =
        |part: &Expr| Ok(!is_repeatable(part) || of_column(part) == Some(ColumnAccess::Omitted));
    match expr.exists(is_unavailable).unwrap_or(true) {
        true => ColumnAccess::Omitted,
        false => of_column(expr).unwrap_or(ColumnAccess::Stored),
    }
}

pub(super) struct StateRewriter<'a> {
    pub job: &'a QueriedJob,
    pub stored: &'a [StoredRelation],
    pub terms: &'a mut TermTable,
}

impl StateRewriter<'_> {
    /// The best plan over state for `plan`, if there is any. The reader drops the rows that fail one of the `implied` filters.
    pub(super) fn answer(
        &mut self,
        plan: &LogicalPlan,
        implied: &BTreeSet<TermId>,
    ) -> DataFusionResult<Option<StateAnswer>> {
        let wanted = RowLineage::of(plan, self.terms)?;
        let mut answers = Vec::new();
        for number in 0..self.stored.len() {
            answers.extend(self.read(number, plan, &wanted, implied)?);
        }
        answers.extend(self.recompute(plan, implied)?);
        // Of equal ones the first, which reads a single relation.
        Ok(answers.into_iter().rev().max_by_key(StateAnswer::quality))
    }

    /// Reads `plan`, which has the `wanted` rows, from the stored relation with this number.
    fn read(
        &self,
        number: usize,
        plan: &LogicalPlan,
        wanted: &RowLineage,
        implied: &BTreeSet<TermId>,
    ) -> DataFusionResult<Option<StateAnswer>> {
        let stored = &self.stored[number];
        if stored.rows.origin != wanted.origin {
            return Ok(None);
        }
        let uid = self.job.stored_uids.get(&stored.uid).unwrap_or(&stored.uid);
        let scan = stored.scan(&format!("{uid}#{number}"), &self.job.id, uid)?;
        let mut columns = vec![ColumnAccess::Stored; scan.schema().fields().len()];
        stored
            .keys
            .iter()
            .for_each(|key| columns[*key] = ColumnAccess::Key);
        let mut known: HashMap<TermId, Expr> = HashMap::new();
        for (index, (id, column)) in stored.rows.columns.iter().zip(plan::columns(&scan)).enumerate() {
            if columns[index] == ColumnAccess::Key || !known.contains_key(id) {
                known.insert(*id, column);
            }
        }
        let mut conditions = Vec::new();
        for id in wanted.filters.keys() {
            match self.terms.express(*id, &known) {
                // State from before an update may have rows that the job's filter drops now.
                Some(condition) => conditions.push(condition),
                None if stored.rows.filters.contains_key(id) => {}
                None => return Ok(None),
            }
        }
        let mut differences = BTreeSet::from_iter(stored.differences.iter().cloned());
        for (id, written) in &stored.rows.filters {
            if !wanted.filters.contains_key(id) && !implied.contains(id) {
                differences.insert(self.filter_difference(*id, written));
            }
        }
        let rows = StateAnswer {
            plan: pushdown::filter_above(scan, conditions)?,
            columns,
            differences,
        };
        let exprs = wanted.columns.iter().map(|id| self.terms.express(*id, &known));
        rows.projected(plan, exprs.collect()).map(Some)
    }

    /// The difference that a filter makes. It names no column of the planner's own, which begin with `$`.
    fn filter_difference(&self, id: TermId, written: &Expr) -> String {
        let is_internal = written
            .column_refs()
            .iter()
            .any(|column| column.name.starts_with('$'));
        let condition = match is_internal {
            true => self.terms.over_table_columns(id),
            false => Some(written.clone()),
        };
        match condition {
            Some(condition) => format!("only the rows where {}", sqltext::text(&condition)),
            None => "only the rows that pass a condition on a computed value".to_owned(),
        }
    }

    /// Computes the root of `plan` over the answers for its inputs.
    fn recompute(
        &mut self,
        plan: &LogicalPlan,
        implied: &BTreeSet<TermId>,
    ) -> DataFusionResult<Option<StateAnswer>> {
        if let LogicalPlan::Union(union) = plan {
            return self.union(union);
        }
        if let Some(join) = plan::downcast::<LogicalJoin>(plan) {
            return self.join(join);
        }
        let unnest = plan::downcast::<LogicalUnnest>(plan);
        let is_plain = matches!(
            plan,
            LogicalPlan::Projection(_) | LogicalPlan::Filter(_) | LogicalPlan::SubqueryAlias(_)
        );
        if !is_plain && unnest.is_none() && !only_appends_columns(plan) {
            return Ok(None);
        }
        let Some(input) = self.answer(plan.inputs()[0], implied)? else {
            return Ok(None);
        };
        if let Some(unnest) = unnest {
            return unnested(unnest, input);
        }
        if let LogicalPlan::Filter(filter) = plan {
            let columns = ColumnResolver::new(input.plan.schema());
            if access_of(&filter.predicate, &columns, &input.columns) == ColumnAccess::Omitted {
                return Ok(None);
            }
            let plan = pushdown::filter_above(input.plan, vec![filter.predicate.clone()])?;
            return Ok(Some(StateAnswer { plan, ..input }));
        }
        let mut exprs: Vec<Option<Expr>> = match plan {
            LogicalPlan::Projection(projection) => {
                let values = projection.expr.iter().cloned().map(Expr::unalias);
                values.map(Some).collect()
            }
            _ => plan::columns(&input.plan).into_iter().map(Some).collect(),
        };
        exprs.resize(plan.schema().fields().len(), None);
        input.projected(plan, exprs).map(Some)
    }

    fn union(&mut self, union: &Union) -> DataFusionResult<Option<StateAnswer>> {
        let mut columns = vec![ColumnAccess::Key; union.schema.fields().len()];
        let (mut inputs, mut differences) = (Vec::new(), BTreeSet::new());
        for input in &union.inputs {
            let Some(answer) = self.answer(input, &BTreeSet::new())? else {
                return Ok(None);
            };
            for (access, of_input) in columns.iter_mut().zip(answer.columns) {
                *access = of_input.min(*access);
            }
            differences.extend(answer.differences);
            inputs.push(Arc::new(answer.plan));
        }
        let schema = Arc::clone(&union.schema);
        Ok(Some(StateAnswer {
            plan: LogicalPlan::Union(Union { inputs, schema }),
            columns,
            differences,
        }))
    }

    /// The answer for one input of a join.
    fn join_input(&mut self, join: &LogicalJoin, side: usize) -> DataFusionResult<Option<StateAnswer>> {
        let input = &join.inputs[side];
        let columns = RowLineage::of(input, self.terms)?.columns;
        let null_keys = null_key_filters(join, side, &columns, self.terms)?;
        // Without all of its partners, a row of the other side would wrongly appear as unmatched.
        let needs_all_rows = join.options.emits_unmatched(1 - side);
        let suffices = |answer: &StateAnswer| !needs_all_rows || answer.differences.is_empty();
        let emits_null_keys = join.options.emits_unmatched(side);
        if emits_null_keys && let Some(answer) = self.answer(input, &BTreeSet::new())?.filter(suffices) {
            return Ok(Some(answer));
        }
        // A row with a NULL key never matches, so the result lacks at most that row itself.
        let implied = BTreeSet::from_iter(null_keys.keys().copied());
        let mut answer = self.answer(input, &implied)?.filter(suffices);
        if emits_null_keys && let Some(answer) = &mut answer {
            let missing = null_keys
                .iter()
                .map(|(id, written)| self.filter_difference(*id, written));
            answer.differences.extend(missing);
        }
        Ok(answer)
    }

    fn join(&mut self, join: &LogicalJoin) -> DataFusionResult<Option<StateAnswer>> {
        let (Some(left), Some(right)) = (self.join_input(join, 0)?, self.join_input(join, 1)?) else {
            return Ok(None);
        };
        let pair = left.plan.schema().join(right.plan.schema())?;
        let mut columns = [left.columns, right.columns].concat();
        let resolver = ColumnResolver::new(&pair);
        let is_unavailable =
            |condition: &Expr| access_of(condition, &resolver, &columns) == ColumnAccess::Omitted;
        if join.conditions.iter().any(is_unavailable) {
            return Ok(None);
        }
        let regular = LogicalJoin {
            inputs: [left.plan, right.plan],
            conditions: join.conditions.clone(),
            // The optimizer may rewrite the join again, so that a condition on its key reaches both inputs.
            options: JoinOptions::of(join.options.kind),
            pos: Pos::default(),
        };
        columns.truncate(regular.width());
        Ok(Some(StateAnswer {
            plan: regular.into_plan()?,
            columns,
            differences: &left.differences | &right.differences,
        }))
    }
}

fn unnested(unnest: &LogicalUnnest, input: StateAnswer) -> DataFusionResult<Option<StateAnswer>> {
    let resolver = ColumnResolver::new(input.plan.schema());
    if access_of(&unnest.array, &resolver, &input.columns) == ColumnAccess::Omitted {
        return Ok(None);
    }
    let passed = unnest.passed_columns()?.into_iter();
    let mut columns = Vec::from_iter(passed.map(|column| input.columns[column.index]));
    columns.resize(unnest.width(), ColumnAccess::Stored);
    let over_state = LogicalUnnest {
        input: input.plan,
        ..unnest.clone()
    };
    Ok(Some(StateAnswer {
        plan: over_state.into_plan()?,
        columns,
        differences: input.differences,
    }))
}
