//! Resolves a script's user-defined functions. A cluster gets their files and describes their calls, so a client needs neither
//! Java nor Python. Without a cluster, runners on this machine describe them.

use super::connect;
use super::submit::{absolute, setting_of};
use crate::args::ClusterTarget;
use crate::error::CliError;
use bytes::Bytes;
use holdfast_common::config::options::{
    PIPELINE_JARS, PYTHON_ARCHIVES, PYTHON_EXECUTABLE, PYTHON_FILES, RECOVERY_PATH,
};
use holdfast_common::limits::{ARTIFACT_REQUEST_DEADLINE, FUNCTIONS_REQUEST_DEADLINE};
use holdfast_common::location::{Location, StoreKind};
use holdfast_dataflow::udf::{Artifact, ArtifactKind, FunctionResolver, UdfError, UdfErrorKind};
use holdfast_rest::client::{Idempotency, Method, RestClient, RestError, RestRequest, StatusCode};
use holdfast_rest::model::{ARTIFACT_SCHEME, ArtifactRequest, FunctionAnswer};
use holdfast_rest::resolver::{ResolverQuestion, relay_questions};
use holdfast_runner::{LocalResolver, RunnerConfig, read_location};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Where the functions of a session come from, besides its own statements.
#[derive(Debug, Clone, Default)]
pub struct FunctionSources {
    /// `SET` statements for the `-D` flags that name files. Only a script with functions gets them.
    pub(super) statements: String,
    /// The savepoint that the job starts from. It has the files that this machine is missing.
    savepoint: Option<String>,
    /// It keeps the files of earlier statements.
    local: Arc<OnceLock<Arc<LocalResolver>>>,
    /// No cluster is asked, even if one runs.
    is_offline: bool,
}

impl FunctionSources {
    /// From job settings as `KEY=VALUE`.
    #[must_use]
    pub fn of(flags: &[String]) -> Self {
        let options = [
            &PIPELINE_JARS,
            &PYTHON_FILES,
            &PYTHON_ARCHIVES,
            &PYTHON_EXECUTABLE,
        ];
        let statements = options.into_iter().filter_map(|option| {
            let key = option.info.key;
            let value = setting_of(flags, key)?.replace('\'', "''");
            Some(format!("SET '{key}' = '{value}';\n"))
        });
        Self {
            statements: statements.collect(),
            savepoint: setting_of(flags, RECOVERY_PATH.info.key).map(|path| absolute(&path)),
            local: Arc::default(),
            is_offline: false,
        }
    }

    /// Leaves all questions to this resolver.
    #[must_use]
    pub(super) fn offline(self, resolver: Arc<LocalResolver>) -> Self {
        Self {
            local: Arc::new(OnceLock::from(resolver)),
            is_offline: true,
            ..self
        }
    }

    /// Runs `read` on a blocking thread, with the resolver of the cluster if one runs or is named.
    pub(super) async fn resolve<T: Send + 'static>(
        &self,
        target: &ClusterTarget,
        read: impl FnOnce(Arc<dyn FunctionResolver>) -> T + Send + 'static,
    ) -> Result<T, CliError> {
        let cluster = match self.is_offline {
            true => None,
            false => running_cluster(target).await?,
        };
        let Some(client) = cluster else {
            let config = RunnerConfig::from_configuration(&crate::setup::config::load(None, &[])?.config)?;
            let local = Arc::clone(self.local.get_or_init(|| Arc::new(LocalResolver::new(config))));
            return tokio::task::spawn_blocking(move || read(local))
                .await
                .map_err(CliError::failed);
        };
        let cluster = ClusterFunctions {
            client,
            working_dir: connect::working_dir(target),
            savepoint: self.savepoint.clone(),
        };
        let (mut questions, reading) = relay_questions(false, read);
        while let Some(question) = questions.recv().await {
            // The session's thread waits for each answer, unless it has panicked.
            match question {
                ResolverQuestion::Artifact(kind, location, reply) => {
                    let _ = reply.send(cluster.artifact(kind, &location).await);
                }
                ResolverQuestion::DescriptorFile(location, reply) => {
                    let read = cluster.read(ArtifactKind::Jar, &location).await;
                    let _ = reply.send(read.map(|(_, content)| content));
                }
                ResolverQuestion::Describe(request, reply) => {
                    let described = cluster
                        .ask("describe", &request, FUNCTIONS_REQUEST_DEADLINE)
                        .await;
                    let _ = reply.send(described);
                }
            }
        }
        reading.await.map_err(CliError::failed)
    }
}

async fn running_cluster(target: &ClusterTarget) -> Result<Option<RestClient>, CliError> {
    if connect::is_named(target) {
        return connect::connect(target).map(Some);
    }
    let Ok(client) = connect::connect(target) else {
        return Ok(None);
    };
    // The default directory may be left over from a dead cluster.
    let answer = client.call(&RestRequest::get("/v1/config")).await;
    Ok((!matches!(answer, Err(RestError::Unreachable { .. }))).then_some(client))
}

fn request_failed(error: RestError) -> UdfError {
    let kind = match &error {
        RestError::Rejected { status, .. } => match *status {
            StatusCode::FORBIDDEN => UdfErrorKind::Disabled,
            _ => UdfErrorKind::Invalid,
        },
        _ => UdfErrorKind::Unavailable,
    };
    UdfError::new(kind, error.to_string())
}

/// A relative path starts where a local cluster's processes run, like the paths of its tables, if the file is there.
fn local_location(working_dir: Option<&Path>, location: &str) -> String {
    let file = location.split('#').next().unwrap_or_default();
    match working_dir.filter(|directory| directory.join(file).exists()) {
        Some(directory) => directory.join(location).display().to_string(),
        None => location.to_owned(),
    }
}

/// Uploads a file, unless the cluster has it.
///
/// # Errors
/// If the cluster refuses it, or does not respond.
pub async fn store_artifact(client: &RestClient, artifact: &Artifact, body: Bytes) -> Result<(), RestError> {
    let path = format!("/v1/artifacts/{}", artifact.sha256);
    let check = RestRequest::get(format!("{path}?bytes={}", artifact.bytes)).long(ARTIFACT_REQUEST_DEADLINE);
    let stored = match client.call(&check).await {
        Err(RestError::Rejected { status, .. }) if status == StatusCode::NOT_FOUND => {
            let put = RestRequest::new(Method::PUT, path, Idempotency::Idempotent).body(body);
            client.call(&put.long(ARTIFACT_REQUEST_DEADLINE)).await
        }
        checked => checked,
    };
    stored.map(drop)
}

struct ClusterFunctions {
    client: RestClient,
    working_dir: Option<PathBuf>,
    savepoint: Option<String>,
}

impl ClusterFunctions {
    async fn ask<T: DeserializeOwned>(
        &self,
        subject: &str,
        question: &impl Serialize,
        deadline: Duration,
    ) -> Result<T, UdfError> {
        let body = serde_json::to_vec(question).map_err(|error| request_failed(error.into()))?;
        let request = RestRequest::new(
            Method::POST,
            format!("/v1/functions/{subject}"),
            Idempotency::Idempotent,
        );
        let answer: Result<FunctionAnswer<T>, RestError> =
            self.client.read(&request.body(body).long(deadline)).await;
        answer.map_err(request_failed)?.into_result()
    }

    /// Has the cluster read a file: with its own credentials, or from a savepoint.
    async fn locate(
        &self,
        kind: ArtifactKind,
        location: &str,
        savepoint: Option<String>,
    ) -> Result<Artifact, UdfError> {
        let request = ArtifactRequest {
            kind,
            location: location.to_owned(),
            savepoint,
        };
        self.ask("artifact", &request, ARTIFACT_REQUEST_DEADLINE).await
    }

    async fn artifact(&self, kind: ArtifactKind, location: &str) -> Result<Artifact, UdfError> {
        let location = location.trim();
        let is_in_store = Location::parse(location).is_ok_and(|parsed| parsed.kind() != StoreKind::Local);
        let found = match is_in_store || location.starts_with(ARTIFACT_SCHEME) {
            true => self.locate(kind, location, None).await,
            false => self.upload(kind, location).await,
        };
        match found {
            Err(missing) if missing.kind == UdfErrorKind::MissingArtifact && self.savepoint.is_some() => {
                match self.locate(kind, location, self.savepoint.clone()).await {
                    Err(error) if error.kind == UdfErrorKind::MissingArtifact => Err(missing),
                    saved => saved.inspect(|_| notify!("note: {missing}; the savepoint's copy is used")),
                }
            }
            found => found,
        }
    }

    async fn read(&self, kind: ArtifactKind, location: &str) -> Result<(Artifact, Vec<u8>), UdfError> {
        let local = local_location(self.working_dir.as_deref(), location);
        // This thread may be supervising a cluster.
        let read = holdfast_runtime::blocking(move || read_location(kind, &local)).await;
        read.map_err(|error| UdfError::new(UdfErrorKind::Invalid, error.to_string()))?
    }

    async fn upload(&self, kind: ArtifactKind, location: &str) -> Result<Artifact, UdfError> {
        let (artifact, body) = self.read(kind, location).await?;
        let stored = store_artifact(&self.client, &artifact, body.into()).await;
        stored.map(|()| artifact).map_err(|error| {
            let UdfError { kind, message } = request_failed(error);
            UdfError::new(kind, format!("cannot upload '{location}': {message}"))
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_relative_path_starts_where_the_cluster_runs_if_the_file_is_there() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("data.zip"), "").unwrap();
        let found = local_location(Some(directory.path()), "data.zip#models");
        assert_eq!(found, format!("{}/data.zip#models", directory.path().display()));
        for same in ["other.jar", "/opt/f.jar", "file:///opt/f.jar"] {
            assert_eq!(local_location(Some(directory.path()), same), same);
        }
        assert_eq!(local_location(None, "data.zip"), "data.zip");
    }

    #[test]
    fn only_flags_that_a_session_needs_become_statements() {
        let flags = ["parallelism.default=2", "pipeline.jars=it's.jar"].map(str::to_owned);
        assert_eq!(
            FunctionSources::of(&flags).statements,
            "SET 'pipeline.jars' = 'it''s.jar';\n"
        );
    }
}
