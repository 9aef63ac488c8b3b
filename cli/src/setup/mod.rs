//! What servers and commands both set up: configuration, log, signals and connectors.

pub mod config;
mod log_rate_limit;
pub mod logging;
pub mod signals;
pub mod zoo_cfg;

use crate::args::DrillFlags;
use crate::error::CliError;
use holdfast_agent::inspect::ConnectorRegistry;
use holdfast_common::config::Configuration;
use holdfast_fixtures::{FixtureRegistry, FixtureRun};
use std::sync::Arc;

/// All connectors, with the storage keys of a configuration.
#[must_use]
pub fn connectors(config: &Configuration) -> Arc<dyn ConnectorRegistry> {
    let stores = holdfast_storage::StoreSettings::from_config(config).unwrap_or_default();
    holdfast_agent::inspect::with_savepoints(holdfast_connectors::registry_with(config), stores)
}

/// The connectors of a coordinator or a worker: the real ones, unless the process belongs to a `drill --job`.
///
/// # Errors
/// If the flags name no run. The process must not go on with the real connectors then.
pub fn server_connectors(
    config: &Configuration,
    flags: &DrillFlags,
) -> Result<Arc<dyn ConnectorRegistry>, CliError> {
    let real = connectors(config);
    let Some(dir) = &flags.drill_fixtures else {
        return Ok(real);
    };
    let run = FixtureRun::open(dir).map_err(|error| CliError::invalid(error).context("--drill-fixtures"))?;
    tracing::warn!(run = %dir.display(), "this process belongs to a drill, and its connectors are replaced by files");
    let process = flags.drill_process.as_deref().unwrap_or_default();
    Ok(Arc::new(FixtureRegistry::new(real, run, process)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_dataflow::graph::TableSpec;

    #[test]
    fn a_process_of_a_drill_does_not_start_without_its_run() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let flags = DrillFlags {
            drill_parent: None,
            drill_fixtures: Some(dir.path().to_owned()),
            drill_process: Some("worker-1".to_owned()),
        };
        assert!(server_connectors(&Configuration::new(), &flags).is_err());
        FixtureRun::create(dir.path(), dir.path()).expect("a run");
        assert!(server_connectors(&Configuration::new(), &flags).is_ok());
    }

    #[test]
    fn errors_list_the_connector_savepoint_with_the_others() {
        let registry = connectors(&Configuration::new());
        let error = |connector: &str| {
            let table = TableSpec {
                connector: connector.to_owned(),
                ..TableSpec::default()
            };
            registry
                .source(&table)
                .err()
                .map(|error| error.to_string())
                .unwrap_or_default()
        };
        assert!(
            error("pigeon").ends_with("redis, savepoint, upsert-kafka)"),
            "{}",
            error("pigeon")
        );
        assert!(error("savepont").contains("did you mean 'savepoint'?"));
        assert!(error("print").ends_with("postgres-cdc, savepoint, upsert-kafka"));
    }
}
