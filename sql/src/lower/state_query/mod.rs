//! State queries (ADR 0132): which tables and views of a job's script follow from the job's state, and the plans that read them.
//!
//! `stored` lists the rows that each operator stores, and `answer` rewrites a view over them. Both describe rows by `lineage`,
//! which numbers values with `terms`.

mod answer;
mod lineage;
mod stored;
mod terms;

use super::branch::distinct_names;
use super::rewrite::sharing::scanned_tables;
use super::{batch, graph, rewrite};
use crate::bind::insert::BoundInsert;
use crate::catalog::{CatalogTable, QUERIED_CONNECTOR, ScanSource, scanned_table};
use crate::error::{self, DataFusionResult, PlanError, Pos, Result};
use crate::plan::{self, KeyContext};
use crate::session::queried_job::{queried_job, state_model};
use answer::{ColumnAccess, StateAnswer, StateRewriter};
use datafusion_common::TableReference;
use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_expr::{Expr, LogicalPlan, LogicalPlanBuilder, TableScan};
use holdfast_common::config::Configuration;
use holdfast_common::plan_rules::PlanRules;
use holdfast_dataflow::compatibility::ColumnType;
use holdfast_dataflow::connector::ConnectorRegistry;
use holdfast_dataflow::state_query::{
    QueriedJob, QueryableColumn, QueryableState, QueryableTable, STATE_SUFFIX,
};
use holdfast_dataflow::zone::Zone;
use holdfast_functions::typing::{self, Typed};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use stored::{INHERITED, NOT_YET_EMITTED, PlannedOperator, StoredRelation};
use terms::TermTable;

const ALL_INSERTED_ROWS: &str = "every row of its INSERT, although the table keeps one for each primary key";

/// What a name of the job's script stands for.
enum ScriptRelation {
    /// A table that the job reads, or a view.
    Read(LogicalPlan),
    /// A table that the job only writes, with the INSERTs that do.
    Written(Vec<BoundInsert>),
}

/// The names of a job's script, and what the job stores.
pub(crate) struct JobStateModel {
    rules: PlanRules,
    zone: Zone,
    is_batch: bool,
    relations: BTreeMap<String, ScriptRelation>,
    stored: Vec<StoredRelation>,
    terms: TermTable,
}

impl JobStateModel {
    /// Plans the job of these INSERTs. `views` are those of its script, by their names.
    pub(crate) fn of(
        inserts: Vec<BoundInsert>,
        views: BTreeMap<String, Arc<LogicalPlan>>,
        config: &Configuration,
        registry: &dyn ConnectorRegistry,
        rules: PlanRules,
    ) -> Result<Self> {
        let mut model = Self {
            rules,
            // Lowering reports an invalid zone.
            zone: Zone::of(config).unwrap_or_default(),
            is_batch: batch::is_batch(&inserts, config, registry, rules)?,
            relations: named_relations(&inserts, views).map_err(error::at(Pos::default()))?,
            stored: Vec::new(),
            terms: TermTable::default(),
        };
        let (graph, dag) = super::lower_with_dag(inserts, config, registry, &mut Vec::new(), rules)?;
        let mut closing_inputs = BTreeMap::new();
        for vertex in &graph.vertices {
            closing_inputs.extend(
                vertex
                    .chain
                    .first()
                    .map(|node| (&node.uid, graph.closing_inputs(vertex))),
            );
        }
        for (id, uid) in graph::uids(&dag).iter().enumerate() {
            let operator = PlannedOperator {
                dag: &dag,
                id,
                uid,
                closing_inputs: closing_inputs.get(uid).map(Vec::as_slice).unwrap_or_default(),
            };
            for plan in dag.plans(id) {
                let relations = operator.relations(plan, &mut model.terms);
                model.stored.extend(relations.map_err(error::at(Pos::default()))?);
            }
        }
        if model.is_batch {
            model.add_difference(NOT_YET_EMITTED);
        }
        Ok(model)
    }

    fn add_difference(&mut self, difference: &str) {
        for relation in &mut self.stored {
            relation.differences.push(difference.to_owned());
        }
    }

    /// The job's state may come from another script. No record shows every edit since, such as a removed filter, so no operator
    /// is known to have all rows.
    pub(crate) fn mark_inherited(&mut self) {
        self.add_difference(INHERITED);
    }

    /// A plan as it is optimized if a job reads all of it.
    fn optimized(&self, plan: &LogicalPlan, registry: &dyn ConnectorRegistry) -> Result<LogicalPlan> {
        let (rules, pos) = (self.rules, Pos::default());
        let bounded = match rules.bounded_subqueries && !self.is_batch {
            true => rewrite::subquery_bounds::apply(plan, registry, pos)?,
            false => plan.clone(),
        };
        let call_numbers = rewrite::CallNumbers::default();
        let guards_views = |_: &LogicalPlan| rules.view_guards;
        let prepared = rewrite::prepare(
            bounded,
            self.zone,
            &mut Vec::new(),
            &call_numbers,
            &guards_views,
            pos,
            rules,
        )?;
        rewrite::optimized(prepared, pos, rules)
    }

    /// The plan over the state of `job` for a name of the script. It has at least one column. The error says why there is none.
    fn answer(
        &mut self,
        name: &str,
        job: &QueriedJob,
        registry: &dyn ConnectorRegistry,
    ) -> Result<StateAnswer> {
        let unavailable = |reason: &str| PlanError::new(Pos::default(), reason);
        let (bound, primary_key) = match self.relations.get(name) {
            Some(ScriptRelation::Read(plan)) => (plan, &[][..]),
            Some(ScriptRelation::Written(inserts)) => match &inserts[..] {
                [only] => (&only.plan, &only.table.spec.primary_key[..]),
                _ => return Err(unavailable("several INSERTs write it")),
            },
            None => return Err(unavailable("the job's script has no such name")),
        };
        let plan = self.optimized(bound, registry)?;
        let context = KeyContext {
            registry,
            fires_windows: false,
            rules: self.rules,
        };
        let replaces_rows = !primary_key.is_empty()
            && !plan::upsert_key(&plan, context).is_some_and(|key| key.is(primary_key));
        let reason = match bound {
            LogicalPlan::TableScan(_) => "no join, Top-N or changelog normalization stores its rows",
            _ => {
                "no built-in aggregation or Top-N stores its rows, and the stored rows do not suffice to compute them"
            }
        };
        let mut rewriter = StateRewriter {
            job,
            stored: &self.stored,
            terms: &mut self.terms,
        };
        let answer = rewriter
            .answer(&plan, &BTreeSet::new())
            .map_err(error::at(Pos::default()))?;
        let has_column = |answer: &StateAnswer| {
            answer
                .columns
                .iter()
                .any(|access| *access != ColumnAccess::Omitted)
        };
        let mut answer = answer.filter(has_column).ok_or_else(|| unavailable(reason))?;
        if replaces_rows && answer.differences.is_empty() {
            answer.differences.insert(ALL_INSERTED_ROWS.to_owned());
        }
        Ok(answer)
    }

    /// What a query can read of the job.
    pub(crate) fn queryable(&mut self, registry: &dyn ConnectorRegistry) -> QueryableState {
        let mut state = QueryableState::default();
        for name in Vec::from_iter(self.relations.keys().cloned()) {
            match self.answer(&name, &QueriedJob::default(), registry) {
                Ok(answer) => {
                    let table = described(&name, answer);
                    if table.name != name {
                        let (differences, other) = (table.differences.join(", and "), &table.name);
                        let reason = format!("the state has {differences}; query `{other}` for these rows");
                        state.unavailable.insert(name, reason);
                    }
                    state.tables.push(table);
                }
                Err(reason) => {
                    state.unavailable.insert(name, reason.message);
                }
            }
        }
        state
    }

    /// The plan that takes the place of a scan of the table `name`.
    fn rows_of(
        &mut self,
        scan: &TableScan,
        name: &str,
        job: &QueriedJob,
        registry: &dyn ConnectorRegistry,
        pos: Pos,
    ) -> Result<LogicalPlan> {
        let changed = || {
            let text = format!(
                "this process and the leader disagree on the state of '{name}'; run one version everywhere"
            );
            PlanError::new(pos, text)
        };
        let listed = job
            .state
            .tables
            .iter()
            .find(|table| table.name == name)
            .ok_or_else(changed)?;
        let answer = self.answer(listed.script_name(), job, registry)?;
        let plan = answer.plan.clone();
        let stored = Vec::from_iter(
            answer
                .columns
                .iter()
                .map(|access| *access != ColumnAccess::Omitted),
        );
        if described(listed.script_name(), answer) != *listed {
            return Err(changed());
        }
        let values = plan
            .schema()
            .iter()
            .zip(stored)
            .filter(|(_, is_stored)| *is_stored);
        let mut outputs = Vec::new();
        for (((table, field), _), (scanned, wanted)) in values.zip(scan.projected_schema.iter()) {
            // The listed type of a nested column lacks the details of its members.
            let value = Typed::new(Expr::from((table, field)), field.data_type().clone(), pos);
            let value = typing::coerce(value, wanted.data_type())?.expr;
            outputs.push(value.alias_qualified(scanned.cloned(), wanted.name()));
        }
        plan::projection(outputs, plan).map_err(error::at(pos))
    }
}

/// Replaces the tables of the queried job in a query by plans over its state. Those are optimized already, with the job's time
/// zone and plan rules, so the query must have been prepared before.
pub(super) fn expand(
    query: LogicalPlan,
    config: &Configuration,
    registry: &dyn ConnectorRegistry,
    pos: Pos,
) -> Result<LogicalPlan> {
    if !reads_job_state(&query) {
        return Ok(query);
    }
    let unresolved = || PlanError::new(pos, "only a cluster can plan a query of a job's state");
    let job = queried_job(config)?.ok_or_else(unresolved)?;
    let mut model = state_model(&job.sql, &job.settings, registry)?;
    // Only the leader knows the job's history, and it has noted that on every table.
    let mut differences = job.state.tables.iter().flat_map(|table| &table.differences);
    if differences.any(|difference| difference == INHERITED) {
        model.mark_inherited();
    }
    let mut failure = None;
    let expanded = query.transform_up(|node| {
        let LogicalPlan::TableScan(scan) = &node else {
            return Ok(Transformed::no(node));
        };
        let Some(table) = scanned_table(&scan.source).filter(|table| is_queried(table)) else {
            return Ok(Transformed::no(node));
        };
        Ok(match model.rows_of(scan, &table.name, &job, registry, pos) {
            Ok(rows) => Transformed::yes(rows),
            Err(error) => {
                failure = Some(error);
                Transformed::no(node)
            }
        })
    });
    let expanded = expanded.map_err(error::at(pos))?;
    failure.map_or(Ok(expanded.data), Err)
}

fn is_queried(table: &CatalogTable) -> bool {
    table.spec.connector == QUERIED_CONNECTOR
}

/// Whether a bound plan reads a table of a queried job.
pub(crate) fn reads_job_state(plan: &LogicalPlan) -> bool {
    scanned_tables(plan).into_iter().any(is_queried)
}

/// The tables that a job reads or writes, and its script's views. A table that it does both with stands for the rows that it
/// reads.
fn named_relations(
    inserts: &[BoundInsert],
    views: BTreeMap<String, Arc<LogicalPlan>>,
) -> DataFusionResult<BTreeMap<String, ScriptRelation>> {
    let mut relations = BTreeMap::new();
    for (name, plan) in views {
        relations.insert(name, ScriptRelation::Read(Arc::unwrap_or_clone(plan)));
    }
    for table in inserts.iter().flat_map(|insert| scanned_tables(&insert.plan)) {
        // The planner's own tables, such as that of VALUES, begin with this sign.
        if !table.name.starts_with('$') && !relations.contains_key(&table.name) {
            let source = Arc::new(ScanSource(Arc::new(table.clone())));
            let scan = LogicalPlanBuilder::scan(TableReference::bare(table.name.as_str()), source, None)?;
            relations.insert(table.name.clone(), ScriptRelation::Read(scan.build()?));
        }
    }
    for insert in inserts {
        let relation = relations.entry(insert.table.name.clone());
        if let ScriptRelation::Written(writers) = relation.or_insert(ScriptRelation::Written(Vec::new())) {
            writers.push(insert.clone());
        }
    }
    Ok(relations)
}

/// The table that a session gets for the answer to a name of the script.
fn described(name: &str, answer: StateAnswer) -> QueryableTable {
    let fields = answer.plan.schema().fields();
    let names = distinct_names(fields.iter().map(|field| field.name().clone()));
    let mut table = QueryableTable {
        name: match answer.differences.is_empty() {
            true => name.to_owned(),
            false => format!("{name}{STATE_SUFFIX}"),
        },
        columns: Vec::new(),
        omitted_columns: Vec::new(),
        differences: Vec::from_iter(answer.differences),
    };
    for ((name, field), access) in names.into_iter().zip(fields).zip(answer.columns) {
        match access {
            ColumnAccess::Omitted => table.omitted_columns.push(name),
            ColumnAccess::Stored | ColumnAccess::Key => table.columns.push(QueryableColumn {
                name,
                ty: ColumnType::of(field.data_type()),
                is_key: access == ColumnAccess::Key,
            }),
        }
    }
    table
}
