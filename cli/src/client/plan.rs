//! The plan of a job: from the cluster if one is running, because its settings count, and otherwise planned in this process.

use super::connect;
use super::script::SqlScript;
use crate::args::ClusterTarget;
use crate::error::CliError;
use holdfast_common::config::Configuration;
use holdfast_rest::client::{Idempotency, Method, RestClient, RestError, RestRequest};
use holdfast_rest::model::{JobExplanation, explain_job};

/// The plan of one job of a script. It is made here unless a cluster runs or is named.
///
/// # Errors
/// If the job is rejected, or a cluster that is named does not answer.
pub async fn planned(
    cluster: &ClusterTarget,
    script: &SqlScript,
    sql: &str,
    query: &str,
) -> Result<JobExplanation, CliError> {
    let named = connect::is_named(cluster);
    match connect::connect(cluster) {
        Ok(client) => match plan_on_cluster(&client, sql, query).await {
            // The default directory may be left over from a dead cluster.
            Err(RestError::Unreachable { .. }) if !named => plan_locally(script, sql),
            answer => answer.map_err(|error| script.locate(error.into())),
        },
        Err(_) if !named => plan_locally(script, sql),
        Err(failure) => Err(failure),
    }
}

/// The plan as the cluster makes it: with its settings, and with relative paths from where its processes run.
///
/// # Errors
/// If the script is rejected or no coordinator responds.
pub async fn plan_on_cluster(
    client: &RestClient,
    sql: &str,
    query: &str,
) -> Result<JobExplanation, RestError> {
    let call = RestRequest::new(
        Method::POST,
        format!("/v1/sql/explain{query}"),
        Idempotency::Idempotent,
    )
    .header("content-type", "application/sql")
    .body(sql.to_owned());
    client.read(&call).await
}

/// Plans without a cluster, with the settings of the script's flags.
///
/// # Errors
/// With exit code 2, file, line and column if the script is wrong.
pub fn plan_locally(script: &SqlScript, sql: &str) -> Result<JobExplanation, CliError> {
    let registry = crate::setup::connectors(&Configuration::new());
    let mut graph = holdfast_sql::plan(sql, &script.flag_settings()?, registry.as_ref())
        .map_err(|error| script.locate(error.into()))?;
    graph.choose_key_groups();
    let text = holdfast_sql::explain(&graph);
    Ok(explain_job(&graph, registry.as_ref(), text))
}
