//! Asks the cluster which tables and views of a job can be queried.

use super::{connect, resolve};
use crate::args::ClusterTarget;
use crate::error::CliError;
use holdfast_dataflow::state_query::QueryableState;
use holdfast_rest::client::RestRequest;
use std::sync::Arc;

/// The tables of the job that a value of `state.query.job` means.
pub(super) async fn fetch(target: &ClusterTarget, job: &str) -> Result<Arc<QueryableState>, CliError> {
    let client = connect::connect(target)?;
    let id = resolve::resolve(&client, job).await?;
    let request = RestRequest::get(format!("/v1/jobs/{id}/state-tables")).slow();
    Ok(Arc::new(client.read(&request).await?))
}
