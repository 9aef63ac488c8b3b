//! What servers and commands both set up: configuration, log, signals and connectors.

pub mod config;
pub mod logging;
pub mod signals;

use holdfast_common::config::Configuration;
use holdfast_worker::inspect::ConnectorRegistry;
use std::sync::Arc;

/// All connectors, with the `s3.*` keys of a configuration.
#[must_use]
pub fn connectors(config: &Configuration) -> Arc<dyn ConnectorRegistry> {
    let s3 = holdfast_storage::S3Settings::from_config(config).unwrap_or_default();
    holdfast_worker::inspect::with_savepoints(holdfast_connectors::registry_with(config), s3)
}
