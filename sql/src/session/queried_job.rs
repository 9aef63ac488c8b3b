//! Reads the script of the job whose state is queried (ADR 0132).

use super::script::ScriptAnalyzer;
use crate::catalog::Catalog;
use crate::error::{PlanError, PlanErrorKind, Pos, Result};
use crate::lower::state_query::JobStateModel;
use crate::{settings, stack};
use holdfast_common::config::{Configuration, options};
use holdfast_common::plan_rules::UNRECORDED_LEVEL;
use holdfast_dataflow::connector::ConnectorRegistry;
use holdfast_dataflow::state_query::{QueriedJob, QueryableState};
use std::collections::BTreeMap;

/// The tables and views that can be queried of the job with this script and these settings. `is_inherited`: an update
/// or a restore has given it state that another script may have stored.
///
/// # Errors
/// If the job cannot be planned.
pub fn queryable_state(
    sql: &str,
    settings: &BTreeMap<String, String>,
    is_inherited: bool,
    registry: &dyn ConnectorRegistry,
) -> Result<QueryableState> {
    stack::deep(|| -> Result<QueryableState> {
        let mut model = state_model(sql, settings, registry)?;
        if is_inherited {
            model.mark_inherited();
        }
        Ok(model.queryable(registry))
    })?
}

/// The job that the leader has resolved for a state query with these settings.
pub(crate) fn queried_job(config: &Configuration) -> Result<Option<QueriedJob>> {
    let encoded = config
        .get_optional(&options::QUERIED_PLAN)
        .map_err(PlanError::config)?;
    let decoded = encoded.as_deref().map(QueriedJob::decode).transpose();
    decoded.map_err(|error| {
        PlanError::of_kind(PlanErrorKind::Configuration, Pos::default(), error.to_string()).caused_by(error)
    })
}

/// Plans a job of the log. It needs a deep stack.
pub(crate) fn state_model(
    sql: &str,
    settings: &BTreeMap<String, String>,
    registry: &dyn ConnectorRegistry,
) -> Result<JobStateModel> {
    let plan = || -> Result<JobStateModel> {
        let mut settings = settings.clone();
        let level = settings.entry(options::PLAN_LEVEL.info.key.to_owned());
        level.or_insert_with(|| UNRECORDED_LEVEL.to_string());
        let base = Configuration::from_pairs(&settings).map_err(PlanError::config)?;
        let mut script = ScriptAnalyzer::default();
        script.catalog = Catalog::with_rules(settings::plan_rules(&base));
        script.read(sql)?;
        script
            .only_job()?
            .state_model(script.catalog.views(), &base, registry)
    };
    // The error's position is none of the query's.
    plan().map_err(|error| {
        let text = format!("cannot plan the queried job: {}", error.without_secrets(sql));
        PlanError::new(Pos::default(), text)
    })
}
