//! Lowering: from bound logical plans to the job graph. `rewrite/` optimises the plans; `nodes/` turns each logical node into
//! operators; `dag` holds them, shares equal ones and tracks which emit retractions; `graph` chains them into vertices.

mod batch;
mod branch;
mod dag;
mod emit;
mod exec_options;
mod failed_rows;
mod forwarded_deletes;
mod graph;
mod inline_calls;
mod input;
pub(crate) mod keyless_joins;
mod late_filters;
mod nodes;
mod partition_pruning;
mod pushdown;
mod reads;
mod retractions;
mod rewrite;
mod scan_filter;
mod side_tables;
mod sink;
mod slots;
pub(crate) mod state_query;
mod time_precision;
mod ttl_warnings;
pub(crate) mod unbounded_ranks;
pub(crate) mod unbounded_subqueries;

pub(crate) use rewrite::split_calls;

use crate::bind::insert::BoundInsert;
use crate::error::{self, PlanError, PlanErrorKind, Pos, Result};
use crate::parse::statement::OnConflict;
use crate::plan::nodes::join::{LogicalJoin, has_rewritten_join, with_early_filters};
use crate::settings;
use crate::warning::PlanWarning;
use dag::Dag;
use datafusion_common::tree_node::TreeNode;
use datafusion_expr::LogicalPlan;
use emit::EmitStrategy;
use exec_options::ExecOptions;
use holdfast_common::config::{Configuration, options};
use holdfast_common::keygroup;
use holdfast_common::limits::NAME_BYTES_MAX;
use holdfast_common::plan_rules::PlanRules;
use holdfast_dataflow::compatibility::with_held_filters;
use holdfast_dataflow::connector::{Changelog, ConnectorRegistry};
use holdfast_dataflow::graph::JobGraph;
use holdfast_dataflow::zone::Zone;
use reads::ReadColumns;
use rewrite::sharing::{self, OptimizedPlan, SharingOptions};
use sink::SinkPath;
use std::collections::{BTreeMap, BTreeSet};

/// Builds the operators of a job.
struct Lowering<'a> {
    rules: PlanRules,
    registry: &'a dyn ConnectorRegistry,
    dag: Dag,
    read: ReadColumns,
    /// The sources by their ids.
    sources: BTreeMap<usize, pushdown::ScannedSource>,
    /// `table.local-time-zone`.
    zone: Zone,
    exec_options: ExecOptions,
    emit: EmitStrategy,
    /// What is between the rows that are being lowered and their sink.
    path: SinkPath,
    /// Whether the INSERT that is being lowered normalizes a source because of [`PlanRules::normalized_sources`].
    has_added_normalize: bool,
    /// [`late_filters::of`] the INSERT that is being lowered.
    late_filters: String,
    /// Whether the job is from a release that ignored `ON CONFLICT DO ERROR`, and so must still be planned.
    ignores_conflicts: bool,
    /// Whether the job runs in batch mode.
    is_batch: bool,
    /// Whether only the final rows of each updating operator go on.
    emits_final_rows: bool,
    /// The sources that the table which is being lowered does not share, if it can be read again.
    unshared_sources: BTreeSet<usize>,
}

/// The job of a script's INSERTs. `warnings` gets the settings that have no effect on it, its joins without a key, and the
/// state that its TTL does not bound.
pub(crate) fn lower(
    inserts: Vec<BoundInsert>,
    config: &Configuration,
    registry: &dyn ConnectorRegistry,
    warnings: &mut Vec<PlanWarning>,
    rules: PlanRules,
) -> Result<JobGraph> {
    lower_with_dag(inserts, config, registry, warnings, rules).map(|(graph, _)| graph)
}

/// As [`lower`], with the operators that the graph is made of.
fn lower_with_dag(
    inserts: Vec<BoundInsert>,
    config: &Configuration,
    registry: &dyn ConnectorRegistry,
    warnings: &mut Vec<PlanWarning>,
    rules: PlanRules,
) -> Result<(JobGraph, Dag)> {
    let parallelism = match config
        .get_optional(&options::PARALLELISM_OVERRIDE)
        .map_err(PlanError::config)?
    {
        Some(rescaled) => rescaled,
        None => config
            .get(&options::PARALLELISM)
            .map_err(PlanError::config)?
            .max(1),
    };
    let max_parallelism = config
        .get_optional(&options::MAX_PARALLELISM)
        .map_err(PlanError::config)?
        .unwrap_or_else(|| keygroup::default_max_parallelism(parallelism));
    if parallelism > max_parallelism {
        return Err(PlanError::new(
            Pos::default(),
            format!(
                "parallelism.default ({parallelism}) exceeds pipeline.max-parallelism ({max_parallelism})"
            ),
        ));
    }
    let sinks: Vec<&str> = inserts.iter().map(|insert| insert.table.name.as_str()).collect();
    let name = match config
        .get_optional(&options::JOB_NAME)
        .map_err(PlanError::config)?
    {
        Some(name) => name,
        None => generated_name(&sinks),
    };
    let zone = Zone::of(config).map_err(|reason| {
        PlanError::of_kind(PlanErrorKind::Configuration, Pos::default(), reason.to_string()).caused_by(reason)
    })?;
    let is_batch = batch::is_batch(&inserts, config, registry, rules)?;
    if !is_batch {
        inserts.iter().try_for_each(batch::check_streaming)?;
    }
    let has_ttl = config.get(&options::STATE_TTL).is_ok_and(|ttl| !ttl.is_zero());
    let mut known_calls = Vec::new();
    let call_numbers = rewrite::CallNumbers::default();
    // All INSERTs of a job share their views, so they guard the same ones.
    let guards_updating = rules.updating_view_guards || !inserts.iter().any(|insert| has_join(&insert.plan));
    let guards_views = |node: &LogicalPlan| {
        rules.view_guards && (guards_updating || !rewrite::subquery_bounds::may_update(node, registry))
    };
    let mut queries = Vec::new();
    for insert in &inserts {
        let bounded = match rules.bounded_subqueries && !is_batch {
            true => rewrite::subquery_bounds::apply(&insert.plan, registry, insert.pos)?,
            false => insert.plan.clone(),
        };
        if rules.bounded_subqueries && !is_batch && !has_ttl {
            warnings.extend(unbounded_subqueries::warnings(&bounded));
        }
        let plan = rewrite::prepare(
            bounded,
            zone,
            &mut known_calls,
            &call_numbers,
            &guards_views,
            insert.pos,
            rules,
        )?;
        let plan = state_query::expand(plan, config, registry, insert.pos)?;
        queries.push((plan, insert.pos));
    }
    let optimized = sharing::optimize_together(queries, &sharing_options(&inserts, config, rules)?)?;
    let mut plans = Vec::new();
    let mut read = ReadColumns::new();
    for (insert, OptimizedPlan { plan, held_filters }) in inserts.into_iter().zip(optimized) {
        let plan = match is_batch && rules.batch_plans {
            true => with_early_filters(plan).map_err(error::at(insert.pos))?,
            false => plan,
        };
        let written =
            late_filters::of(&insert.plan, has_rewritten_join(&plan)).map_err(error::at(insert.pos))?;
        let late_filters = with_held_filters(written, &held_filters);
        warnings.extend(keyless_joins::warnings(&plan));
        if rules.bounded_ranks && !is_batch {
            warnings.extend(unbounded_ranks::warnings(&plan));
        }
        reads::collect_reads(&mut read, &plan, insert.pos)?;
        plans.push((BoundInsert { plan, ..insert }, late_filters));
    }
    let plan_level = config
        .get_optional(&options::PLAN_LEVEL)
        .map_err(PlanError::config)?;
    let ignores_conflicts = plan_level.is_some_and(|level| level < holdfast_common::features::LOSSES);
    for (insert, _) in &plans {
        if ignores_conflicts && insert.on_conflict == OnConflict::Error {
            let text = "ON CONFLICT DO ERROR has no effect in this job: the last row of a key wins";
            warnings.push(PlanWarning::new(insert.pos, text));
        }
    }
    let mut lowering = Lowering {
        rules,
        registry,
        dag: Dag::default(),
        read,
        sources: BTreeMap::new(),
        zone,
        exec_options: match is_batch {
            true => ExecOptions::of(config)?.without_ttl(),
            false => ExecOptions::of(config)?,
        },
        emit: match plans.first().filter(|_| !is_batch) {
            Some((first, _)) => EmitStrategy::of(config, first.pos, rules)?,
            None => EmitStrategy::default(),
        },
        path: SinkPath::ByValue,
        has_added_normalize: false,
        late_filters: String::new(),
        ignores_conflicts,
        is_batch,
        emits_final_rows: false,
        unshared_sources: BTreeSet::new(),
    };
    for (insert, late_filters) in &plans {
        lowering.late_filters.clone_from(late_filters);
        lowering.insert_with_firing(insert)?;
    }
    warnings.append(&mut lowering.emit.warnings);
    let mut dag = lowering.dag;
    pushdown::mark(&mut dag, &lowering.sources);
    dag.absorb_projections();
    warnings.extend(ttl_warnings::warnings(
        &dag,
        lowering.exec_options.ttl_ms(None).is_some(),
    ));
    let takes_upserts = |table: &_| {
        registry
            .sink(table)
            .is_ok_and(|sink| sink.properties().changelog == Changelog::Upsert)
    };
    forwarded_deletes::mark(&mut dag, takes_upserts, rules);
    let delete_keys = retractions::choose_rules(&mut dag, rules)?;
    failed_rows::choose_rules(&mut dag, &delete_keys, registry);
    nodes::session_window::check_append_only(&dag)?;
    inline_calls::check(&dag)?;
    let settings = settings::job_settings(config);
    let mut graph = graph::build(&dag, name, parallelism, max_parallelism, settings)?;
    if graph.udf_calls().is_empty() {
        // Earlier releases ignored these keys, and the plans of their jobs must not change.
        graph.settings.retain(|key, _| !options::concerns_user_code(key));
    }
    if !rules.shared_views {
        // The previous release ignores the key, and may have to run the job.
        graph.settings.remove(options::REUSE_SUB_PLANS.info.key);
    }
    graph.attach_descriptors(registry);
    graph.attach_queried_checkpoint();
    if rules.local_placement {
        slots::spread_narrow_vertices(&mut graph);
    }
    graph.attach_resnapshot_effects();
    graph.attach_other_writers();
    let may_hold = config.get(&options::SINK_HOLD).map_err(PlanError::config)?;
    graph.attach_guarantees(registry, may_hold);
    side_tables::check(&graph, registry)?;
    graph.attach_cut().map_err(|reason| {
        PlanError::of_kind(PlanErrorKind::Configuration, Pos::default(), reason.to_string()).caused_by(reason)
    })?;
    Ok((graph, dag))
}

fn sharing_options(
    inserts: &[BoundInsert],
    config: &Configuration,
    rules: PlanRules,
) -> Result<SharingOptions> {
    let held_filters = config
        .get_optional(&options::PLAN_HELD_FILTERS)
        .map_err(PlanError::config)?;
    let has_dead_letters = |insert: &BoundInsert| {
        let mut sources = sharing::scanned_tables(&insert.plan).into_iter();
        insert.table.spec.dead_letter.is_some() || sources.any(|table| table.spec.dead_letter.is_some())
    };
    Ok(SharingOptions {
        rules,
        merges_readers: rules.shared_views
            && config.get(&options::REUSE_SUB_PLANS).map_err(PlanError::config)?,
        held_filters: held_filters
            .iter()
            .flat_map(|ids| ids.split(','))
            .map(str::to_owned)
            .collect(),
        has_dead_letters: inserts.iter().any(has_dead_letters),
    })
}

fn has_join(plan: &LogicalPlan) -> bool {
    let is_join = |node: &LogicalPlan| Ok(crate::plan::downcast::<LogicalJoin>(node).is_some());
    plan.exists(is_join).unwrap_or(true)
}

/// As Flink names a job that has no name, cut to what the log takes.
fn generated_name(sinks: &[&str]) -> String {
    const MORE: &str = "…";
    let mut name = format!("insert-into_{}", sinks.join(","));
    if name.len() > NAME_BYTES_MAX {
        name.truncate(name.floor_char_boundary(NAME_BYTES_MAX - MORE.len()));
        name.push_str(MORE);
    }
    name
}
