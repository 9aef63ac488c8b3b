//! Reads and changes the cluster's persistent catalogs, and changes external ones.

use super::connect;
use super::script::SqlScript;
use super::submit::new_idempotency_key;
use crate::args::ClusterTarget;
use crate::error::CliError;
use holdfast_common::catalog::CatalogStore;
use holdfast_dataflow::catalog::CatalogRequest;
use holdfast_rest::client::{Idempotency, Method, RestClient, RestRequest};
use holdfast_rest::model::CatalogListing;
use holdfast_sql::{CatalogScript, ScriptStep};

/// The catalogs, with their secrets masked. There are none unless a cluster runs or is named.
pub async fn fetch(target: &ClusterTarget) -> Result<CatalogStore, CliError> {
    let client = match connect::connect(target) {
        Err(_) if !connect::is_named(target) => return Ok(CatalogStore::default()),
        connected => connected?,
    };
    let listing: CatalogListing = client.read(&RestRequest::get("/v1/catalog")).await?;
    Ok(listing.into())
}

/// Has the leader execute one change of a script, exactly once.
pub async fn change(client: &RestClient, script: &SqlScript, change: &CatalogScript) -> Result<(), CliError> {
    let key = change.idempotency_key.clone().unwrap_or_else(new_idempotency_key);
    let request = RestRequest::new(Method::POST, "/v1/catalog", Idempotency::Idempotent)
        .header("content-type", "application/sql")
        .header("idempotency-key", &key)
        .body(change.sql.clone())
        .slow();
    client
        .call(&request)
        .await
        .map(drop)
        .map_err(|error| script.locate(error.into()))
}

/// Has the leader execute all changes of a script.
pub async fn change_all(client: &RestClient, script: &SqlScript) -> Result<(), CliError> {
    for one in script.analyzed.catalog_scripts() {
        change(client, script, one).await?;
    }
    Ok(())
}

/// Applies changes of external catalogs from this machine.
pub fn change_external(script: &SqlScript, changes: &[CatalogRequest]) -> Result<(), CliError> {
    let registry = crate::setup::connectors(&Default::default());
    for change in changes {
        let changed = registry.catalog(change);
        changed.map_err(|error| script.locate(CliError::error(error.to_string())))?;
    }
    Ok(())
}

/// Executes the changes of init files, in persistent and external catalogs. No job's script repeats them.
pub async fn change_for_init(client: &RestClient, init: &SqlScript) -> Result<(), CliError> {
    for step in &init.analyzed.steps {
        match step {
            ScriptStep::ChangePersistentCatalog(one) => change(client, init, one).await?,
            ScriptStep::ChangeCatalogs(changes) => change_external(init, changes)?,
            _ => {}
        }
    }
    Ok(())
}
