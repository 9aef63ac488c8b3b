//! The statements that make a job: INSERTs, a query for the client, and `CREATE TABLE … AS`.

use super::{JobKind, display};
use crate::bind::insert::{self, BoundInsert};
use crate::bind::query::Binder;
use crate::bind::size;
use crate::catalog::{Catalog, CatalogTable, scanned_table};
use crate::error::{PlanError, PlanErrorKind, Pos, Result};
use crate::lower::state_query::{JobStateModel, reads_job_state};
use crate::parse::ddl::{ColumnDef, ColumnKind, CreateTable};
use crate::parse::position::Locate;
use crate::parse::statement::{Insert, OnConflict};
use crate::plan::nodes::group_aggregate::LogicalGroupAggregate;
use crate::settings::SessionSettings;
use crate::types::SqlType;
use crate::warning::PlanWarning;
use crate::{lower, plan};
use arrow::datatypes::DataType;
use datafusion_common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion_expr::LogicalPlan;
use holdfast_common::config::{Configuration, options};
use holdfast_common::plan_rules::PlanRules;
use holdfast_dataflow::connector::{COLLECT, ConnectorRegistry};
use holdfast_dataflow::graph::JobGraph;
use holdfast_dataflow::operator::OperatorSpec;
use holdfast_dataflow::watermark_alignment::WatermarkAlignment;
use holdfast_dataflow::zone::Zone;
use sqlparser::ast::{Ident, LimitClause, Query};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A job with its names and types resolved.
#[derive(Clone)]
pub(super) struct BoundJob {
    rules: PlanRules,
    inserts: Vec<BoundInsert>,
    pub settings: SessionSettings,
    pub kind: JobKind,
}

impl BoundJob {
    pub(super) fn of_inserts(
        catalog: &Catalog,
        settings: &SessionSettings,
        inserts: &[Insert],
    ) -> Result<Self> {
        let mut all = Vec::new();
        let mut parts = 0_usize;
        for insert in inserts {
            if settings.queried_job().is_some() {
                return Err(insert_of_job_state(insert.pos));
            }
            let bound = insert::bind(catalog, insert, settings)?;
            if reads_job_state(&bound.plan) {
                return Err(insert_of_job_state(insert.pos));
            }
            parts = parts.saturating_add(size::check_optimized(&bound.plan, bound.pos, catalog.rules())?);
            size::check_parts(parts, bound.pos)?;
            all.push(bound);
        }
        Ok(BoundJob {
            rules: catalog.rules(),
            inserts: all,
            settings: settings.clone(),
            kind: JobKind::Insert {
                waits: settings.waits(),
            },
        })
    }

    pub(super) fn of_query(
        catalog: &Catalog,
        settings: &SessionSettings,
        mut query: Query,
        pos: Pos,
    ) -> Result<Self> {
        let whole = query.clone();
        let mut limit = take_limit(&mut query, pos)?;
        let mut plan = Binder::new(catalog).query(&query, pos)?;
        // The client counts what it is sent. Where rows change, the job has to count them.
        if limit.is_some() && plan::has_updating_node(&plan) {
            (plan, limit) = (Binder::new(catalog).query(&whole, pos)?, None);
        }
        size::check_optimized(&plan, pos, catalog.rules())?;
        let column_width = settings.column_width();
        Ok(BoundJob {
            rules: catalog.rules(),
            inserts: vec![display::to_client(plan, pos)?],
            settings: settings.clone(),
            kind: JobKind::Query {
                limit,
                column_width,
                as_table: settings.shows_table(),
            },
        })
    }

    /// The options of its tables that have no effect.
    fn option_warnings(&self, registry: &dyn ConnectorRegistry) -> Vec<PlanWarning> {
        let mut warnings = Vec::new();
        let mut check = |table: &CatalogTable, is_read: bool| {
            let mut options = registry.ineffective_options(&table.spec);
            if is_read {
                let has_watermark = table.watermark.is_some();
                options.extend(WatermarkAlignment::ineffective_options(
                    &table.spec,
                    has_watermark,
                ));
            }
            warnings.extend(options.iter().map(|option| PlanWarning::of_option(table, option)));
        };
        for insert in &self.inserts {
            check(&insert.table, false);
            let _ = insert.plan.apply(|plan| {
                if let LogicalPlan::TableScan(scan) = plan
                    && let Some(table) = scanned_table(&scan.source)
                {
                    check(table, true);
                }
                Ok(TreeNodeRecursion::Continue)
            });
        }
        warnings
    }

    /// What has no effect on it, its joins without a key and the state that nothing bounds, as far as the script alone
    /// tells. Its errors are reported when it is planned.
    pub(super) fn warnings(self, registry: &dyn ConnectorRegistry) -> Vec<PlanWarning> {
        let mut warnings = self.option_warnings(registry);
        let sinks = self.inserts.iter().map(|insert| &insert.table);
        warnings.extend(sinks.filter_map(|table| PlanWarning::of_delayed_rows(table, registry)));
        // The optimizer may still find a key.
        let may_lack_key = |insert: &BoundInsert| !lower::keyless_joins::warnings(&insert.plan).is_empty();
        // It may also find the bound of a rank.
        let may_lack_bound =
            |insert: &BoundInsert| !lower::unbounded_ranks::warnings(&insert.plan).is_empty();
        // The connectors may still allow an interval join.
        let may_be_unbounded =
            |insert: &BoundInsert| !lower::unbounded_subqueries::warnings(&insert.plan).is_empty();
        let hints_ttl = |insert: &BoundInsert| {
            let has_ttl = |node: &LogicalPlan| {
                plan::downcast::<LogicalGroupAggregate>(node).is_some_and(|group| group.ttl_ms.is_some())
            };
            insert.plan.exists(|node| Ok(has_ttl(node))).unwrap_or(false)
        };
        if let Ok(config) = self.settings.over(&Configuration::new())
            && (self.settings.has_emit_strategy()
                || config.get(&options::STATE_TTL).is_ok_and(|ttl| !ttl.is_zero())
                || self.inserts.iter().any(|insert| {
                    may_lack_key(insert)
                        || may_lack_bound(insert)
                        || may_be_unbounded(insert)
                        || hints_ttl(insert)
                }))
        {
            let _ = lower::lower(self.inserts, &config, registry, &mut warnings, self.rules);
        }
        warnings
    }

    /// What the job stores, for a query of its state. `views` are those of its script.
    pub(super) fn state_model(
        self,
        views: BTreeMap<String, Arc<LogicalPlan>>,
        base: &Configuration,
        registry: &dyn ConnectorRegistry,
    ) -> Result<JobStateModel> {
        JobStateModel::of(
            self.inserts,
            views,
            &self.settings.over(base)?,
            registry,
            self.rules,
        )
    }

    pub(super) fn lower(
        mut self,
        base: &Configuration,
        registry: &dyn ConnectorRegistry,
    ) -> Result<JobGraph> {
        let mut config = self.settings.over(base)?;
        let is_query = matches!(self.kind, JobKind::Query { .. });
        if is_query {
            state_query_defaults(&mut config, &self.settings)?;
            query_defaults(&mut config)?;
            // Lowering reports an invalid zone.
            let zone = Zone::of(&config).unwrap_or_default();
            for insert in &mut self.inserts {
                display::mark_members(insert, zone)?;
            }
        }
        let pos = self.inserts.first().map(|insert| insert.pos).unwrap_or_default();
        let mut graph = lower::lower(self.inserts, &config, registry, &mut Vec::new(), self.rules)?;
        apply_runtime_mode(
            &mut graph,
            &config.get(&options::RUNTIME_MODE).map_err(PlanError::config)?,
            pos,
        )?;
        let restarts = config.get(&options::RESTART_TYPE).map_err(PlanError::config)?;
        let never_restarts = matches!(restarts.to_ascii_lowercase().as_str(), "none" | "off" | "disable");
        for operator in graph.vertices.iter_mut().flat_map(|vertex| &mut vertex.chain) {
            if let OperatorSpec::Source(source) = &mut operator.spec {
                source.table.is_never_resumed = is_query && never_restarts;
                // Lowering has reported the table's errors.
                let checked = registry.source(&source.table).ok();
                source.table.leftover = checked.and_then(|checked| checked.properties().leftover);
            }
        }
        Ok(graph)
    }
}

fn insert_of_job_state(pos: Pos) -> PlanError {
    let text = "only a SELECT can read the state of a job: to run an INSERT, RESET 'state.query.job' and read other tables";
    PlanError::new(pos, text)
}

/// A query of a job's state gives only final rows, unless it also reads an unbounded table or sets another mode.
fn state_query_defaults(config: &mut Configuration, settings: &SessionSettings) -> Result<()> {
    let (job, mode) = (options::QUERIED_JOB.info.key, options::RUNTIME_MODE.info.key);
    match (config.is_set(job), settings.queried_job()) {
        (_, Some(_)) if !config.is_set(mode) => config.set(mode, "AUTOMATIC").map_err(PlanError::config),
        // Names were resolved without it.
        (true, None) => {
            let text =
                format!("'{job}' works only in a SET statement: write one, or use `holdfast sql --job`");
            Err(PlanError::of_kind(
                PlanErrorKind::Configuration,
                Pos::default(),
                text,
            ))
        }
        _ => Ok(()),
    }
}

/// Flink's name of a query. As there, a failure ends a query unless checkpoints or restarts are configured.
fn query_defaults(config: &mut Configuration) -> Result<()> {
    let name = options::JOB_NAME.info.key;
    let restarts = options::RESTART_TYPE.info.key;
    if !config.is_set(name) {
        config.set(name, COLLECT).map_err(PlanError::config)?;
    }
    if !config.is_set(restarts) && !config.is_set(options::CHECKPOINT_INTERVAL.info.key) {
        config.set(restarts, "none").map_err(PlanError::config)?;
    }
    Ok(())
}

/// A batch job has no watermarks: its windows close at the end of the input, so no row is late.
fn apply_runtime_mode(graph: &mut JobGraph, mode: &str, pos: Pos) -> Result<()> {
    if mode.eq_ignore_ascii_case("STREAMING") {
        return Ok(());
    }
    let operators = graph.vertices.iter_mut().flat_map(|vertex| &mut vertex.chain);
    let sources = operators.filter_map(|operator| match &mut operator.spec {
        OperatorSpec::Source(source) => Some(source),
        _ => None,
    });
    let sources: Vec<_> = sources.collect();
    match sources.iter().find(|source| !source.bounded) {
        None => sources.into_iter().for_each(|source| source.watermark = None),
        Some(endless) if mode.eq_ignore_ascii_case("BATCH") => {
            return Err(PlanError::new(
                pos,
                format!(
                    "the table '{}' is unbounded, but 'execution.runtime-mode' is BATCH: make the table bounded, \
                     or set STREAMING",
                    endless.table.name
                ),
            ));
        }
        Some(_) => {}
    }
    Ok(())
}

/// Takes `LIMIT n` or `FETCH FIRST n ROWS ONLY` off a query. With ORDER BY or OFFSET they stay, and become a rank.
fn take_limit(query: &mut Query, pos: Pos) -> Result<Option<u64>> {
    let count = match (&query.limit_clause, &query.fetch) {
        _ if query.order_by.is_some() => return Ok(None),
        (
            Some(LimitClause::LimitOffset {
                limit: Some(count),
                offset: None,
                limit_by,
            }),
            None,
        ) if limit_by.is_empty() => Some(count),
        (None, Some(fetch)) if !fetch.percent && !fetch.with_ties => fetch.quantity.as_ref(),
        _ => return Ok(None),
    };
    let rows = count.map_or(Ok(1), |count| {
        let rows = count.to_string().parse();
        rows.map_err(|_| {
            PlanError::new(
                pos.at(count),
                format!("LIMIT takes a number of rows, not {count}"),
            )
        })
    })?;
    (query.limit_clause, query.fetch) = (None, None);
    Ok(Some(rows))
}

/// Gives the table of `CREATE TABLE … AS` the query's columns, and makes the INSERT that fills it. As in Flink, declared
/// columns come first, unless the query has one of the same name.
pub(super) fn complete_table(
    catalog: &Catalog,
    table: &mut CreateTable,
    query: Query,
    pos: Pos,
) -> Result<Insert> {
    let plan = Binder::new(catalog).query(&query, pos)?;
    let mut selected = Vec::new();
    for field in plan.schema().fields() {
        let declared = table
            .columns
            .iter()
            .position(|column| column.name.value == *field.name());
        selected.push(match declared {
            Some(place) => table.columns.remove(place),
            None if *field.data_type() == DataType::Null => {
                return Err(PlanError::new(
                    pos,
                    format!(
                        "the column '{}' has no type: write CAST(NULL AS ...)",
                        field.name()
                    ),
                ));
            }
            None => ColumnDef {
                name: Ident::new(field.name()),
                kind: ColumnKind::Physical(SqlType {
                    data: field.data_type().clone(),
                    nullable: true,
                    length: None,
                }),
                comment: None,
            },
        });
    }
    let columns = selected.iter().map(|column| column.name.clone()).collect();
    table.columns.extend(selected);
    Ok(Insert {
        pos,
        table: table.name.clone(),
        partition: Vec::new(),
        columns,
        query,
        on_conflict: OnConflict::default(),
    })
}
