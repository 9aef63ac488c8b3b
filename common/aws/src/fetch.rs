//! Gets the keys of a plan from STS, a container's agent or the instance's metadata service.

use crate::chain::{KeyIssuer, LoginPlan};
use crate::login::without_secret;
use crate::profile::read_text;
use crate::sigv4::encode_pairs;
use crate::{AwsEnvironment, AwsError, AwsIdentity, AwsKeys, AwsRole, SigV4, is_region};
use holdfast_common::clock::Clock;
use holdfast_runtime::external_http::{failure_reason, sts_client_builder};
use holdfast_runtime::tls::{ClientTls, StoreSource};
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE};
use reqwest::{Client, RequestBuilder, StatusCode};
use serde_json::Value;
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// For an agent on this machine. Outside AWS, nothing answers at its address.
const LOCAL_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Credentials have a few kilobytes.
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// STS gives these the status 400, although they pass.
const TRANSIENT_CODES: [&str; 3] = ["Throttling", "RequestLimitExceeded", "IDPCommunicationError"];

/// The text of the first element of this name. The responses of STS and the errors of S3 need no more of XML.
#[must_use]
pub fn xml_text(xml: &str, name: &str) -> Option<String> {
    let (_, rest) = xml.split_once(&format!("<{name}>"))?;
    let (text, _) = rest.split_once(&format!("</{name}>"))?;
    let entities = [
        ("&lt;", "<"),
        ("&gt;", ">"),
        ("&quot;", "\""),
        ("&apos;", "'"),
        ("&amp;", "&"),
    ];
    let unescape = |text: String, (entity, character): &(&str, &str)| text.replace(entity, character);
    Some(entities.iter().fold(text.trim().to_owned(), unescape))
}

/// One run through a plan.
pub(crate) struct KeyFetcher<'a> {
    pub plan: &'a LoginPlan,
    pub environment: &'a AwsEnvironment,
    pub clock: &'a dyn Clock,
}

impl KeyFetcher<'_> {
    pub(crate) async fn run(&self) -> Result<AwsIdentity, AwsError> {
        let mut identity = match &self.plan.issuer {
            KeyIssuer::Given(keys) => AwsIdentity {
                keys: keys.clone(),
                region: self.plan.region.clone(),
                expires_ms: None,
            },
            KeyIssuer::WebIdentity { token_file, role } => {
                let origin = format!("{role}, assumed with the web identity in {token_file}");
                let issued = self.web_identity(role, token_file, &origin).await;
                issued.map_err(|error| error.within(&format!("cannot assume {role} with the web identity in {token_file}")))?
            }
            KeyIssuer::Container { url, variable } => {
                let origin = format!("the container's role ({variable})");
                let issued = self.container(url, &origin).await;
                issued.map_err(|error| error.within(&format!("cannot get AWS credentials for {origin}")))?
            }
            KeyIssuer::Instance { endpoint } => self.instance(endpoint).await.map_err(|error| {
                error.within(&format!(
                    "no AWS credentials are in the options, the environment or a profile (SSO and credential_process are not \
                     supported), and the instance metadata service at {endpoint} gives none"
                ))
            })?,
        };
        for role in &self.plan.roles {
            let assumed = self.assume(role, &identity.keys).await;
            identity = assumed
                .map_err(|error| error.within(&format!("cannot assume {role} with {}", identity.keys)))?;
        }
        Ok(identity)
    }

    async fn web_identity(
        &self,
        role: &AwsRole,
        token_file: &str,
        origin: &str,
    ) -> Result<AwsIdentity, AwsError> {
        // The file is replaced before its token expires.
        let token = read_token(token_file).await?;
        let request = self
            .sts_request(
                role,
                "AssumeRoleWithWebIdentity",
                ("WebIdentityToken", Some(token.as_str())),
            )
            .await?;
        self.sts_identity(request, role, Some(token.as_str()), origin)
            .await
    }

    async fn assume(&self, role: &AwsRole, keys: &AwsKeys) -> Result<AwsIdentity, AwsError> {
        let request = self
            .sts_request(role, "AssumeRole", ("ExternalId", role.external_id.as_deref()))
            .await?;
        let (client, request) = request.build_split();
        let mut request = request.map_err(|error| AwsError::Settings(failure_reason(error)))?;
        let signer = SigV4 {
            keys,
            region: self.sts_region(role),
            service: "sts",
            time_ms: self.clock.now_ms(),
        };
        signer.sign_request(&mut request)?;
        let origin = format!("{role}, assumed with {keys}");
        self.sts_identity(
            RequestBuilder::from_parts(client, request),
            role,
            keys.token.as_deref(),
            &origin,
        )
        .await
    }

    fn sts_region<'r>(&'r self, role: &'r AwsRole) -> &'r str {
        let region = role.sts_region.as_deref().or(self.plan.region.as_deref());
        region
            .filter(|region| *region != "aws-global")
            .unwrap_or("us-east-1")
    }

    fn sts_address(&self, role: &AwsRole) -> Result<String, AwsError> {
        let named = role
            .sts_endpoint
            .as_deref()
            .or(self.environment.get("AWS_ENDPOINT_URL_STS"));
        sts_url(named, self.sts_region(role))
    }

    async fn sts_request(
        &self,
        role: &AwsRole,
        action: &str,
        parameter: (&str, Option<&str>),
    ) -> Result<RequestBuilder, AwsError> {
        let url = self.sts_address(role)?;
        let seconds = role
            .duration
            .map_or(3600, |duration| duration.as_secs())
            .to_string();
        let parameters = [
            ("Action", Some(action)),
            ("Version", Some("2011-06-15")),
            ("RoleArn", Some(role.arn.as_str())),
            (
                "RoleSessionName",
                role.session_name.as_deref().or(Some("holdfast")),
            ),
            ("DurationSeconds", Some(seconds.as_str())),
            parameter,
        ];
        let form = encode_pairs(
            parameters
                .into_iter()
                .filter_map(|(name, value)| Some((name, value?))),
        );
        let client = client(&url, false, self.environment).await?;
        Ok(client
            .post(url)
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded; charset=utf-8")
            .body(form))
    }

    /// `secret` is in the request, and must not get into an error.
    async fn sts_identity(
        &self,
        request: RequestBuilder,
        role: &AwsRole,
        secret: Option<&str>,
        origin: &str,
    ) -> Result<AwsIdentity, AwsError> {
        let address = holdfast_common::secrets::shown("uri", &self.sts_address(role)?);
        let (status, body) = send(request)
            .await
            .map_err(|error| error.within(&format!("STS at {address} does not answer")))?;
        if status.is_success() {
            return self.issued(|name| xml_text(&body, name), "SessionToken", origin);
        }
        let code = without_secret(&xml_text(&body, "Code").unwrap_or_default(), secret);
        let message = without_secret(&xml_text(&body, "Message").unwrap_or_default(), secret);
        let text = format!("STS at {address} answers {status}: {code}: {message}");
        Err(
            match is_transient(status) || TRANSIENT_CODES.contains(&code.as_str()) {
                true => AwsError::Unavailable(text),
                false => AwsError::Denied(text),
            },
        )
    }

    async fn container(&self, url: &str, origin: &str) -> Result<AwsIdentity, AwsError> {
        let token = match self.environment.get("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE") {
            Some(file) => Some(read_token(file).await?),
            None => self
                .environment
                .get("AWS_CONTAINER_AUTHORIZATION_TOKEN")
                .map(str::to_owned),
        };
        let mut request = client(url, true, self.environment).await?.get(url);
        if let Some(token) = token {
            request = request.header(AUTHORIZATION, token);
        }
        self.issued_as_json(&successful(send(request).await?)?, origin)
    }

    async fn instance(&self, endpoint: &str) -> Result<AwsIdentity, AwsError> {
        let client = client(endpoint, true, self.environment).await?;
        let session = client.put(format!("{endpoint}/latest/api/token"));
        let session = session
            .header("x-aws-ec2-metadata-token-ttl-seconds", "600")
            .header("content-length", "0");
        let token = match send(session).await? {
            (StatusCode::FORBIDDEN, _) if self.environment.is_true("AWS_IMDSV1_FALLBACK") => None,
            response => Some(successful(response)?),
        };
        let get = |role: &str| {
            let request = client.get(format!(
                "{endpoint}/latest/meta-data/iam/security-credentials/{role}"
            ));
            match &token {
                Some(token) => request.header("x-aws-ec2-metadata-token", token.trim()),
                None => request,
            }
        };
        let roles = successful(send(get("")).await?)?;
        let role = without_secret(roles.trim(), None);
        let body = successful(send(get(&role)).await?)?;
        self.issued_as_json(&body, &format!("the instance's role '{role}'"))
    }

    fn issued_as_json(&self, body: &str, origin: &str) -> Result<AwsIdentity, AwsError> {
        let json: Value = serde_json::from_str(body).unwrap_or_default();
        self.issued(|name| json[name].as_str().map(str::to_owned), "Token", origin)
    }

    /// The temporary keys in the fields of a response.
    fn issued(
        &self,
        field: impl Fn(&str) -> Option<String>,
        token_field: &str,
        origin: &str,
    ) -> Result<AwsIdentity, AwsError> {
        let [id, secret, token] = ["AccessKeyId", "SecretAccessKey", token_field].map(&field);
        let keys = AwsKeys::from_parts(id.as_deref(), secret.as_deref(), token.as_deref(), origin);
        let expiry = field("Expiration").and_then(|text| chrono::DateTime::parse_from_rfc3339(&text).ok());
        let expires_ms = expiry.and_then(|time| u64::try_from(time.timestamp_millis()).ok());
        match keys {
            Ok(Some(keys)) if expires_ms.is_some() => Ok(AwsIdentity {
                keys,
                region: self.plan.region.clone(),
                expires_ms,
            }),
            _ => Err(AwsError::Unavailable(
                "the response has no credentials with an expiration".to_owned(),
            )),
        }
    }
}

pub(crate) fn sts_url(named: Option<&str>, region: &str) -> Result<String, AwsError> {
    match named {
        Some(url) if url.contains("://") => Ok(url.to_owned()),
        Some(host) => Ok(format!("https://{host}")),
        None if !is_region(region) => Err(AwsError::Settings(format!("'{region}' is not an AWS region"))),
        None if region.starts_with("cn-") => Ok(format!("https://sts.{region}.amazonaws.com.cn")),
        None => Ok(format!("https://sts.{region}.amazonaws.com")),
    }
}

/// A client for one fetch. Fetches are rare, and run on the runtimes of their callers, which cannot share connections.
/// An agent that `is_local` identifies its caller by the connection, so no proxy comes between.
async fn client(url: &str, is_local: bool, environment: &AwsEnvironment) -> Result<Client, AwsError> {
    let unusable = |reason: &dyn std::fmt::Display| AwsError::Settings(reason.to_string());
    let mut tls = None;
    if url.starts_with("https://") {
        let of_proxy = environment.get("AWS_PROXY_CA_CERTIFICATE");
        let stores = ClientTls {
            truststore: of_proxy.map(|pem| StoreSource::Text(pem.to_owned())),
            ..ClientTls::default()
        };
        let loaded = holdfast_runtime::blocking(move || stores.load_with_system_roots()).await;
        let loaded = loaded.map_err(|error| AwsError::Unavailable(error.to_string()))?;
        tls = Some(loaded.map_err(|error| unusable(&error))?);
    }
    let mut builder = sts_client_builder(tls).map_err(|error| unusable(&error))?;
    if is_local {
        builder = builder.no_proxy().connect_timeout(LOCAL_CONNECT_TIMEOUT);
    }
    builder
        .timeout(REQUEST_TIMEOUT)
        .build()
        .map_err(|error| unusable(&error))
}

async fn send(request: RequestBuilder) -> Result<(StatusCode, String), AwsError> {
    let failed = |error: reqwest::Error| match error.is_builder() {
        true => AwsError::Settings(failure_reason(error)),
        false => AwsError::Unavailable(failure_reason(error)),
    };
    let mut response = request.send().await.map_err(failed)?;
    let mut body = Vec::new();
    while body.len() < RESPONSE_BYTES_MAX
        && let Some(chunk) = response.chunk().await.map_err(failed)?
    {
        body.extend_from_slice(&chunk);
    }
    Ok((response.status(), String::from_utf8_lossy(&body).into_owned()))
}

fn successful((status, body): (StatusCode, String)) -> Result<String, AwsError> {
    match status {
        _ if status.is_success() => Ok(body),
        _ if is_transient(status) => Err(AwsError::Unavailable(format!("HTTP status {status}"))),
        _ => Err(AwsError::Denied(format!("HTTP status {status}"))),
    }
}

fn is_transient(status: StatusCode) -> bool {
    matches!(status.as_u16(), 408 | 429 | 500..)
}

async fn read_token(path: &str) -> Result<String, AwsError> {
    let file = path.to_owned();
    let text = holdfast_runtime::blocking(move || read_text(&file)).await;
    let text = text.map_err(|error| AwsError::Unavailable(error.to_string()))?;
    let text =
        text.map_err(|error| AwsError::Settings(format!("cannot read the token file {path}: {error}")))?;
    Ok(text.trim().to_owned())
}
