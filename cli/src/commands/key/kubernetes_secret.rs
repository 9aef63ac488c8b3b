//! `key create --kubernetes-secret`: keeps a cluster key, and the files that follow from it, in a Secret of the pod's namespace.

use crate::error::CliError;
use crate::output::console::print;
use base64::prelude::{BASE64_STANDARD, Engine};
use holdfast_common::config::address;
use holdfast_local::keys;
use holdfast_runtime::external_http;
use holdfast_runtime::security::keys::{KeyKind, KeyRing};
use holdfast_runtime::tls::{ClientTls, StoreSource};
use reqwest::header::CONTENT_TYPE;
use reqwest::{Client, Method, StatusCode};
use serde_json::{Value, json};
use std::time::Duration;

/// Where Kubernetes mounts the credentials of a pod's service account.
const SERVICE_ACCOUNT_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const CLUSTER_KEY_FILE: &str = "join.token";
/// The manifests set this variable if the Secret with a cluster's own certificates exists, as in clusters of release 0.5.0.
const OWN_AUTHORITY_VARIABLE: &str = "POD_OWN_AUTHORITY";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// A write conflicts only if another one has succeeded since the read, and the next attempt then has little left to do.
const ATTEMPTS_MAX: usize = 5;

/// Creates the Secret `name` with a new cluster key. An existing Secret keeps its key, and gets the derived files.
pub(super) async fn create(name: &str) -> Result<(), CliError> {
    check_name(name)?;
    let api = SecretsApi::of_pod()?;
    let path = format!("/{name}");
    for _ in 0..ATTEMPTS_MAX {
        let (status, mut secret) = api.send(Method::GET, &path, None).await?;
        let (written, outcome) = match status {
            StatusCode::NOT_FOUND if std::env::var_os(OWN_AUTHORITY_VARIABLE).is_some() => {
                return Err(CliError::usage(format!(
                    "Secret {name} is not created: this cluster has its own certificates, and pods with a cluster key \
                     could not reach its running pods. To keep the certificates, set the chart's security.existingSecret, \
                     or follow the comment on them in kustomization.yaml; see docs/guides/kubernetes.md"
                )));
            }
            StatusCode::NOT_FOUND => {
                let mut secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}});
                set_files(&mut secret, &KeyRing::generate().map_err(CliError::failed)?)?;
                (
                    api.send(Method::POST, "", Some(&secret)).await?,
                    "has a new cluster key",
                )
            }
            StatusCode::OK => {
                if !complete(&mut secret).map_err(|error| error.context(format!("Secret {name}")))? {
                    print(&format!("Secret {name} already has a cluster key\n"));
                    return Ok(());
                }
                // The Secret carries its resourceVersion, so this write cannot undo a concurrent one.
                let written = api.send(Method::PUT, &path, Some(&secret)).await?;
                (written, "keeps its cluster key, and has new derived files")
            }
            _ => return Err(refusal(name, status, &secret)),
        };
        match written {
            (StatusCode::CONFLICT, _) => {}
            (status, _) if status.is_success() => {
                print(&format!("Secret {name} {outcome}\n"));
                return Ok(());
            }
            (status, body) => return Err(refusal(name, status, &body)),
        }
    }
    Err(CliError::error(format!(
        "failed to write Secret {name}: another program keeps changing it; repeat the command"
    )))
}

/// The name becomes part of a URL. The API server checks the remaining rules.
fn check_name(name: &str) -> Result<(), CliError> {
    let is_alphanumeric = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    if name.starts_with(is_alphanumeric) && name.chars().all(|c| is_alphanumeric(c) || "-.".contains(c)) {
        return Ok(());
    }
    Err(CliError::usage(format!(
        "invalid Secret name '{name}'; use lower-case letters, digits, dashes and dots, like holdfast-key"
    )))
}

/// Derives the other files of a Secret from its cluster key. Returns whether any has changed.
fn complete(secret: &mut Value) -> Result<bool, CliError> {
    let invalid = |reason: String| {
        CliError::usage(format!(
            "{CLUSTER_KEY_FILE} {reason}; put the cluster key there, or delete the Secret to get a new key"
        ))
    };
    let stored = secret["data"][CLUSTER_KEY_FILE].clone();
    let encoded = stored.as_str().ok_or_else(|| invalid("is missing".into()))?;
    let bytes = BASE64_STANDARD.decode(encoded).map_err(CliError::failed)?;
    let ring = KeyRing::parse(&String::from_utf8_lossy(&bytes))
        .map_err(|error| invalid(format!("is invalid ({error})")))?;
    if ring.kind() != KeyKind::Cluster {
        return Err(invalid("is not a cluster key".into()));
    }
    let before = secret["data"].clone();
    set_files(secret, &ring)?;
    // The user's own line ends stay, so that a tool that manages this file sees no drift.
    secret["data"][CLUSTER_KEY_FILE] = stored;
    // Each signature of the authority differs, so its file stays while the keys are the same.
    let derived = KeyKind::Worker.file_name();
    let has_same_keys = before[derived] == secret["data"][derived];
    if let Some(former) = before.get(keys::AUTHORITY_FILE).filter(|_| has_same_keys) {
        secret["data"][keys::AUTHORITY_FILE] = former.clone();
    }
    Ok(secret["data"] != before)
}

fn set_files(secret: &mut Value, ring: &KeyRing) -> Result<(), CliError> {
    for (file, text) in keys::files(ring)? {
        secret["data"][file] = BASE64_STANDARD.encode(text).into();
    }
    Ok(())
}

fn refusal(name: &str, status: StatusCode, body: &Value) -> CliError {
    let reason = body["message"].as_str().unwrap_or("no reason given");
    let remedy = match status {
        StatusCode::FORBIDDEN => "; the pod's service account needs get, create and update on the Secret",
        _ => "",
    };
    CliError::error(format!(
        "the Kubernetes API refuses access to Secret {name} with {status}: {reason}{remedy}"
    ))
}

/// The Secrets of the pod's namespace. Three requests do not justify a Kubernetes library.
struct SecretsApi {
    client: Client,
    url: String,
    token: String,
}

impl SecretsApi {
    fn of_pod() -> Result<Self, CliError> {
        let host = std::env::var("KUBERNETES_SERVICE_HOST").ok();
        let port = std::env::var("KUBERNETES_SERVICE_PORT").ok();
        let Some((host, port)) = host.zip(port.and_then(|port| port.parse().ok())) else {
            return Err(CliError::usage(
                "--kubernetes-secret works only in a pod; elsewhere run `holdfast key create DIR`, \
                 and then `kubectl create secret generic NAME --from-file=DIR`",
            ));
        };
        let read = |file: &str| {
            let path = format!("{SERVICE_ACCOUNT_DIR}/{file}");
            let text = std::fs::read_to_string(&path).map_err(|error| {
                let context =
                    format!("failed to read {path}, which needs automountServiceAccountToken: true");
                CliError::failed(error).context(context)
            })?;
            Ok::<_, CliError>(text.trim().to_owned())
        };
        let stores = ClientTls {
            truststore: Some(StoreSource::Text(read("ca.crt")?)),
            ..ClientTls::default()
        };
        let tls = stores.load().map_err(CliError::failed)?;
        // HTTPS_PROXY is for servers outside of Kubernetes.
        let builder = external_http::client_builder(Some(tls)).map_err(CliError::failed)?;
        let client = builder.no_proxy().timeout(REQUEST_TIMEOUT).build();
        let server = address::join(&host, port);
        Ok(Self {
            client: client.map_err(CliError::failed)?,
            url: format!(
                "https://{server}/api/v1/namespaces/{}/secrets",
                read("namespace")?
            ),
            token: read("token")?,
        })
    }

    /// The response's status and JSON object. Any other body counts as null.
    async fn send(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<(StatusCode, Value), CliError> {
        let unreachable = |error| {
            let reason = external_http::failure_reason(error);
            CliError::error(format!(
                "failed to reach the Kubernetes API at {}: {reason}",
                self.url
            ))
        };
        let mut request = self.client.request(method, format!("{}{path}", self.url));
        if let Some(body) = body {
            request = request
                .header(CONTENT_TYPE, "application/json")
                .body(body.to_string());
        }
        let response = request
            .bearer_auth(&self.token)
            .send()
            .await
            .map_err(unreachable)?;
        let status = response.status();
        let bytes = response.bytes().await.map_err(unreachable)?;
        Ok((
            status,
            serde_json::from_slice(&bytes).map_or(Value::Null, Value::Object),
        ))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn secret_with(text: &str) -> Value {
        json!({"data": {CLUSTER_KEY_FILE: BASE64_STANDARD.encode(text), "other": "AA=="}})
    }

    #[test]
    fn a_secret_keeps_its_key_and_gets_the_derived_files_once() {
        let text = KeyRing::generate().unwrap().text().replace('\n', "\r\n");
        let mut secret = secret_with(&text);
        assert!(complete(&mut secret).unwrap());
        assert_eq!(secret["data"][CLUSTER_KEY_FILE], BASE64_STANDARD.encode(&text));
        assert_eq!(secret["data"].as_object().unwrap().len(), 6);
        assert!(!complete(&mut secret).unwrap());
    }

    #[test]
    fn a_secret_without_a_cluster_key_is_refused() {
        let worker = KeyRing::generate().unwrap().derive(KeyKind::Worker).unwrap();
        for mut secret in [json!({}), secret_with("password"), secret_with(&worker.text())] {
            assert!(complete(&mut secret).is_err());
        }
    }

    #[test]
    fn a_name_cannot_leave_the_secrets_path() {
        assert!(check_name("blue-holdfast-key.2").is_ok());
        for name in ["", "..", "a/b", "a?b", "Key"] {
            assert!(check_name(name).is_err(), "{name}");
        }
    }
}
