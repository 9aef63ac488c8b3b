//! Connects the worker's runners to snapshot storage, and answers the leader's questions about user-defined functions.

use bytes::Bytes;
use holdfast_common::ClusterId;
use holdfast_dataflow::udf::{Artifact, DescribeRequest, UdfError, UdfErrorKind};
use holdfast_proto::control::{DescribeFunction, FunctionDescribed};
use holdfast_runner::{FetchArtifact, RunnerHost};
use holdfast_runtime::BoxFuture;
use holdfast_storage::{SnapshotStore, StorageError};
use std::sync::Arc;
use tokio::runtime::Handle;

async fn download(
    store: SnapshotStore,
    cluster: Option<ClusterId>,
    artifact: Artifact,
) -> Result<Bytes, UdfError> {
    let read = match cluster {
        Some(cluster) => store.get_artifact(cluster, &artifact.sha256).await,
        None => Err(StorageError::Unavailable(
            "the cluster id is not known yet".to_owned(),
        )),
    };
    read.map_err(|error| {
        let name = &artifact.name;
        match error {
            StorageError::NotFound(_) => UdfError::new(
                UdfErrorKind::MissingArtifact,
                format!(
                    "artifact '{name}' is missing from snapshot storage ({error}); upload the file again"
                ),
            ),
            _ => UdfError::new(
                UdfErrorKind::Unavailable,
                format!("cannot download artifact '{name}' from snapshot storage: {error}"),
            ),
        }
    })
}

/// Downloads on the agent's runtime, which has the connections to snapshot storage.
pub(super) fn artifact_fetcher(store: &SnapshotStore, cluster: Option<ClusterId>) -> FetchArtifact {
    let store = store.clone();
    let runtime = Handle::current();
    Arc::new(
        move |artifact: Artifact| -> BoxFuture<'static, Result<Bytes, UdfError>> {
            let downloading = runtime.spawn(download(store.clone(), cluster, artifact));
            Box::pin(async move {
                match downloading.await {
                    Ok(downloaded) => downloaded,
                    Err(error) => Err(UdfError::new(
                        UdfErrorKind::Unavailable,
                        format!("the download of an artifact has failed: {error}"),
                    )),
                }
            })
        },
    )
}

pub(super) async fn describe(
    runners: &RunnerHost,
    command: DescribeFunction,
    fetch: FetchArtifact,
) -> FunctionDescribed {
    let result = match serde_json::from_slice::<DescribeRequest>(&command.request) {
        Ok(request) => runners.describe(request, fetch).await,
        Err(error) => Err(UdfError::new(
            UdfErrorKind::Invalid,
            format!("the worker cannot read the request to describe a function: {error}"),
        )),
    };
    FunctionDescribed {
        id: command.id,
        result: serde_json::to_vec(&result).unwrap_or_default().into(),
    }
}
