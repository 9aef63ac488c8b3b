//! Flink SQL: from a script's text to a [`JobGraph`].
//!
//! The stages are `parse` (statements with positions), `catalog` and `bind` (names and types resolved), `plan` (logical nodes
//! and their streaming properties) and `lower` (optimizer, operators, vertices). `physical` compiles the graph's expressions,
//! and `terms` describes them for updates.
//! `session` drives a script through these stages, and splits it into one script for each job.
//! Planning is a pure function of its arguments: the same script gives the same graph in every process.
//!
//! The quick profile does not optimise this crate, so whatever runs for a row or a batch belongs in [`holdfast_functions`].
//!
//! The binder is our own rather than `datafusion-sql`'s: every error has a position, constants and decimals have Flink's types,
//! and functions have Flink's names and results. Logical plans use DataFusion's expressions, optimizer rules and evaluation.
//!
//! An unsupported feature is rejected with its name and position; nothing is ignored silently. This crate uses no process,
//! network or clock.

mod bind;
mod catalog;
mod columns;
mod common_subexpressions;
mod completion;
mod explain;
mod lazy_calls;
mod lower;
mod parse;
mod physical;
mod plan;
mod session;
mod settings;
mod stack;
mod terms;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod warning;

#[cfg(test)]
mod tests;

pub use error::{PlanError, PlanErrorKind, Pos};
pub use explain::explain;
pub use parse::boundary::{Boundary, boundary};
pub use parse::encoding::decode;
pub use parse::outline::{StatementOutline, outline};
pub use parse::statement::StopMode;
pub use parse::variables::{ColumnShifts, SubstitutedScript, is_variable_name, substitute};
pub use session::{
    AnalyzedScript, CatalogScript, JobKind, JobScript, ScriptStep, SqlSession, StopJob, ensure_catalog,
    export_catalogs, functions, queryable_state, with_function_pins, with_stored_secrets,
    without_stored_definitions,
};
pub use settings::setting_has_effect;
pub use types::name as type_name;
pub use warning::PlanWarning;

use error::Result;
use holdfast_common::config::Configuration;
use holdfast_common::config::options::PLAN_LEVEL;
use holdfast_common::features::FEATURE_LEVEL;
use holdfast_common::limits::SQL_TEXT_BYTES_MAX;
use holdfast_common::plan_rules::PlanRules;
use holdfast_dataflow::connector::ConnectorRegistry;
use holdfast_dataflow::graph::JobGraph;
use holdfast_dataflow::outdated_state::with_retraction_rules;
use holdfast_functions::{error, invisible, members, sqltext, types};
use session::script::ScriptAnalyzer;

/// Plans the one job of a script. `SET` statements override `base`; the graph's settings are all explicit job settings
/// of both. A [`SqlSession`] takes a script with several jobs apart.
///
/// # Errors
/// If the script is wrong, or asks for what is not supported: with line and column wherever there are some.
pub fn plan(
    sql: &str,
    base: &Configuration,
    registry: &dyn ConnectorRegistry,
) -> std::result::Result<JobGraph, PlanError> {
    let mut graph = plan_once(sql, base, registry)?;
    // A script that is planned outside of a cluster has no state.
    if base.is_set(PLAN_LEVEL.info.key) {
        graph.mark_outdated_state(corrected_plan(sql, base, registry).as_ref());
    }
    Ok(graph)
}

/// The plan with all rules that keep a retraction from missing its row, if the job goes without one of them.
fn corrected_plan(sql: &str, base: &Configuration, registry: &dyn ConnectorRegistry) -> Option<JobGraph> {
    let mut settings = base.to_pairs();
    let rules = PlanRules::of_job(&settings);
    let corrected = Some(with_retraction_rules(rules)).filter(|corrected| *corrected != rules)?;
    corrected.store(&mut settings, FEATURE_LEVEL).ok()?;
    plan_once(sql, &Configuration::from_pairs(&settings).ok()?, registry).ok()
}

fn plan_once(sql: &str, base: &Configuration, registry: &dyn ConnectorRegistry) -> Result<JobGraph> {
    with_script(sql, registry, |script| {
        script.catalog = catalog::Catalog::with_rules(settings::plan_rules(base));
        if let Some(job) = session::queried_job::queried_job(base)? {
            script
                .catalog
                .queried
                .known
                .insert(job.reference, job.state.into());
        }
        script.read(sql)?;
        script.finish(base, registry)
    })
}

/// Lets `work` read `sql` into a new script, on a deep stack. An error leaves without the text's secrets.
fn with_script<T: Send>(
    sql: &str,
    registry: &dyn ConnectorRegistry,
    work: impl FnOnce(&mut ScriptAnalyzer) -> Result<T> + Send,
) -> Result<T> {
    if sql.len() > SQL_TEXT_BYTES_MAX {
        return Err(PlanError::new(
            Pos::default(),
            format!(
                "the script has {} bytes, the limit is {SQL_TEXT_BYTES_MAX}",
                sql.len()
            ),
        ));
    }
    stack::deep(|| {
        let mut script = ScriptAnalyzer::default();
        work(&mut script).map_err(|error| {
            let error = script.catalog.databases.persistent.located_error(error);
            script.earliest_error(sql, registry, error).without_secrets(sql)
        })
    })?
}
