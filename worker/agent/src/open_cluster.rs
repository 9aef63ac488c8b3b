//! Asks the coordinators whether a worker without a key may still open its data port to other machines.

use futures::future::join_all;
use holdfast_common::config::{ConfigError, Configuration, validation};
use holdfast_common::features::FEATURE_LEVEL;
use holdfast_common::limits::RPC_DEADLINE;
use holdfast_proto::raft::ProbeRequest;
use holdfast_proto::raft::raft_client::RaftClient;
use tonic::transport::Endpoint;

/// Whether the cluster is from release 0.5.0, and has not finished its upgrade. `None` if no coordinator responds.
///
/// # Errors
/// If the settings name no coordinators.
pub async fn is_cluster_upgrading(config: &Configuration) -> Result<Option<bool>, ConfigError> {
    let (peers, cluster_name) = (validation::peers(config)?, validation::cluster_name(config)?);
    let questions = peers
        .values()
        .map(|addr| tokio::time::timeout(RPC_DEADLINE, ask(addr, &cluster_name)));
    Ok(join_all(questions).await.into_iter().flatten().flatten().max())
}

async fn ask(addr: &str, cluster_name: &str) -> Option<bool> {
    let endpoint = Endpoint::from_shared(format!("http://{addr}")).ok()?;
    let request = ProbeRequest {
        cluster_name: cluster_name.to_owned(),
        ..ProbeRequest::default()
    };
    match RaftClient::new(holdfast_runtime::channel(&endpoint))
        .probe(request)
        .await
    {
        Ok(response) => {
            Some(response.get_ref().is_upgrading || response.get_ref().feature_level < FEATURE_LEVEL)
        }
        // A cluster of another name.
        Err(status) if status.code() == tonic::Code::FailedPrecondition => Some(false),
        Err(_) => holdfast_runtime::tls::requires_tls(addr)
            .await
            .ok()?
            .then_some(false),
    }
}
