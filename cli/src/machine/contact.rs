//! Requests to a cluster with a token that may be wrong, which a user must learn at once.

use crate::error::CliError;
use holdfast_common::config::{Configuration, options};
use holdfast_rest::client::{
    AttemptOutcome, Idempotency, Method, RestClient, RestCredentials, RestRequest, StatusCode,
};
use holdfast_runtime::security::Endpoint;
use holdfast_runtime::security::keys::KeyRing;
use holdfast_runtime::tls::TlsContext;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::path::Path;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Longer than a coordinator waits for a leader.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(4);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How long a command waits for a coordinator that is starting, or for an election.
pub(super) const CONTACT_TIMEOUT: Duration = Duration::from_secs(10);

/// The credentials of a key. The key also proves the cluster, unless the settings have a truststore for own certificates.
///
/// # Errors
/// If the truststore cannot be read.
pub fn credentials(keys: &KeyRing, config: &Configuration) -> Result<RestCredentials, CliError> {
    if !config.is_set(options::SSL_REST_TRUSTSTORE.info.key) {
        return Ok(RestCredentials::from_keys(keys)?);
    }
    Ok(RestCredentials {
        tls: Some(TlsContext::load(Endpoint::Rest, config)?),
        token: Some(keys.bearer()),
    })
}

pub(super) fn read_token(path: &Path) -> Result<KeyRing, CliError> {
    let hint =
        "--token-file needs a copy of a token from the keys directory of one of the cluster's machines";
    KeyRing::read(path).map_err(|error| CliError::invalid(error).context(hint))
}

pub(super) fn post(path: &str, body: &impl Serialize) -> Result<RestRequest, CliError> {
    let body = serde_json::to_vec(body).map_err(CliError::failed)?;
    let request = RestRequest::new(Method::POST, path, Idempotency::Idempotent);
    Ok(request.header("content-type", "application/json").body(body))
}

/// Why no coordinator has answered.
#[derive(Debug, thiserror::Error)]
pub(super) enum ContactError {
    #[error(
        "wrong secret: the token is not of the cluster at {0}, or its key was retired. Copy the current token from the keys \
         directory of one of the cluster's machines"
    )]
    WrongSecret(String),
    #[error(
        "no coordinator is reachable ({0}). Check the address, that `holdfast init` has run there, and that the firewall \
         admits this machine to the REST port"
    )]
    Unreachable(String),
    #[error("the cluster cannot serve ({0}). Start its other coordinators, and repeat the command")]
    NoLeader(String),
    #[error("{0}")]
    Rejected(String),
}

impl From<ContactError> for CliError {
    fn from(error: ContactError) -> Self {
        match error {
            ContactError::WrongSecret(_) => Self::invalid(error),
            _ => Self::failed(error),
        }
    }
}

/// The coordinators to ask.
pub(super) struct ClusterContact<'a> {
    pub(super) client: &'a RestClient,
    /// Those that the user has named. They are asked first, and only they can prove the secret wrong.
    pub(super) named: &'a [String],
    pub(super) remembered: &'a [String],
}

impl ClusterContact<'_> {
    /// The first answer to a GET, with the address that has given it. Each address is tried at least once.
    pub(super) async fn get<T: DeserializeOwned>(
        &self,
        path: &str,
        timeout: Duration,
    ) -> Result<(String, T), ContactError> {
        let deadline = Instant::now() + timeout;
        loop {
            match self.round(&RestRequest::get(path)).await {
                Err(ContactError::Unreachable(_) | ContactError::NoLeader(_))
                    if Instant::now() < deadline =>
                {
                    sleep(RETRY_PAUSE).await;
                }
                outcome => return outcome,
            }
        }
    }

    async fn round<T: DeserializeOwned>(&self, request: &RestRequest) -> Result<(String, T), ContactError> {
        let (mut refusal, mut unavailable) = (None, None);
        let mut failures = Vec::new();
        let others = self
            .remembered
            .iter()
            .filter(|endpoint| !self.named.contains(endpoint));
        for endpoint in self.named.iter().chain(others) {
            let is_named = self.named.contains(endpoint);
            if !is_named && refusal.is_some() {
                break;
            }
            let outcome = self.client.send_once(endpoint, request, ATTEMPT_TIMEOUT).await;
            let described = format!("{endpoint}: {outcome}");
            match outcome {
                AttemptOutcome::Response { status, body, .. } if status.is_success() => {
                    let unexpected =
                        |error| ContactError::Rejected(format!("unexpected response of {endpoint}: {error}"));
                    return Ok((
                        endpoint.clone(),
                        serde_json::from_slice(&body).map_err(unexpected)?,
                    ));
                }
                AttemptOutcome::Response {
                    status: StatusCode::SERVICE_UNAVAILABLE,
                    ..
                } => unavailable = Some(described),
                AttemptOutcome::Response {
                    status: StatusCode::UNAUTHORIZED,
                    ..
                }
                | AttemptOutcome::Untrusted(_)
                    if is_named =>
                {
                    refusal = Some(ContactError::WrongSecret(endpoint.clone()));
                }
                AttemptOutcome::Response { .. } if is_named => {
                    refusal = Some(ContactError::Rejected(described))
                }
                _ => failures.push(described),
            }
        }
        let unavailable = unavailable.map(ContactError::NoLeader);
        Err(refusal
            .or(unavailable)
            .unwrap_or_else(|| ContactError::Unreachable(failures.join("; "))))
    }
}

/// The keys of the token and of this machine that the cluster has, in the cluster's order.
pub(super) fn keys_in_force(local: Option<&KeyRing>, token: &KeyRing, ids: &[String]) -> Option<KeyRing> {
    let local = local
        .filter(|local| local.kind() == token.kind())
        .unwrap_or(token);
    let all = local.merged(token);
    let each = ids.iter().filter_map(|id| all.only(std::slice::from_ref(id)));
    each.reduce(|older, newer| older.merged(&newer))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_machine_keeps_the_keys_in_force_in_their_order() {
        let [retired, old, new] = [(); 3].map(|()| KeyRing::generate().unwrap());
        let both = old.merged(&new);
        let kept = |local, token| keys_in_force(local, token, &both.ids());
        assert!(kept(Some(&both), &old) == Some(both.clone()));
        assert!(kept(Some(&retired), &new) == Some(new.clone()));
        assert!(kept(None, &retired).is_none());
    }
}
