//! What happens to the requests of `object_store`'s S3 client: they get the keys of the AWS login, go to the bucket's own
//! region, and name their identity if they are refused.
//!
//! The library fixes a client's region when the client is built, which must not wait for the network.

use crate::http::StoreConnector;
use crate::rotation::newer_s3_keys;
use async_trait::async_trait;
use holdfast_aws::{AwsCredentials, AwsLogin, AwsSource, SigV4, is_region, xml_text};
use holdfast_common::clock::{Clock, SystemClock};
use object_store::aws::AwsCredential;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse,
    HttpService,
};
use object_store::{ClientOptions, CredentialProvider};
use reqwest::header::AUTHORIZATION;
use reqwest::{Method, StatusCode, Url};
use std::sync::{Arc, OnceLock};

/// The login with which a bucket was opened.
#[derive(Debug, Clone)]
pub(super) struct BucketLogin {
    login: AwsLogin,
    credentials: Arc<AwsCredentials>,
}

impl BucketLogin {
    pub(super) fn new(login: AwsLogin) -> Self {
        let credentials = AwsCredentials::shared(&login);
        Self { login, credentials }
    }

    /// Those of the keys that the process's configuration has now.
    fn credentials(&self) -> Arc<AwsCredentials> {
        if let AwsSource::Keys(keys) = &self.login.source
            && let Some(keys) = newer_s3_keys(keys)
        {
            return AwsCredentials::shared(&AwsLogin {
                source: AwsSource::Keys(keys),
                ..self.login.clone()
            });
        }
        Arc::clone(&self.credentials)
    }
}

/// How one bucket is reached.
#[derive(Debug, Clone)]
pub(super) struct BucketAccess {
    pub login: BucketLogin,
    pub connector: StoreConnector,
    /// The region for which the library signs.
    pub region: String,
    /// The bucket's URL, if it is to be asked for its own region.
    pub region_url: Option<String>,
}

#[async_trait]
impl CredentialProvider for BucketAccess {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let identity = self.login.credentials().identity().await;
        let identity = identity.map_err(|error| object_store::Error::Generic {
            store: "S3",
            source: Box::new(error),
        })?;
        Ok(Arc::new(AwsCredential {
            key_id: identity.keys.id.clone(),
            secret_key: identity.keys.secret.clone(),
            token: identity.keys.token.clone(),
        }))
    }
}

impl HttpConnector for BucketAccess {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(BucketRequests {
            access: self.clone(),
            client: self.connector.connect(options)?,
            other_region: OnceLock::new(),
        }))
    }
}

#[derive(Debug)]
struct BucketRequests {
    access: BucketAccess,
    client: HttpClient,
    /// Set once the bucket has answered: its region, unless the library signs for that.
    other_region: OnceLock<Option<String>>,
}

#[async_trait]
impl HttpService for BucketRequests {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_signed = request.headers().contains_key(AUTHORIZATION);
        if let Some(region) = self.other_region().await? {
            self.redirect(&mut request, region, is_signed).await?;
        }
        let response = self.client.execute(request).await?;
        match is_signed && matches!(response.status().as_u16(), 400 | 403) {
            true => self.with_identity(response).await,
            false => Ok(response),
        }
    }
}

impl BucketRequests {
    /// Asks before the first request: S3 may close the connection at an upload to the wrong region, and name none.
    async fn other_region(&self) -> Result<Option<&str>, HttpError> {
        if let (Some(url), None) = (&self.access.region_url, self.other_region.get()) {
            let mut probe = HttpRequest::new(HttpRequestBody::empty());
            *probe.method_mut() = Method::HEAD;
            *probe.uri_mut() = url.parse().map_err(unsendable)?;
            // Every region's endpoint names the region of any bucket, also in a redirect or a refusal.
            let response = self.client.execute(probe).await?;
            let named = response.headers().get("x-amz-bucket-region");
            let named = named
                .and_then(|value| value.to_str().ok())
                .filter(|name| is_region(name));
            let may_change =
                response.status() == StatusCode::NOT_FOUND || response.status().is_server_error();
            if named.is_some() || !may_change {
                let other = named.filter(|name| *name != self.access.region);
                self.other_region.get_or_init(|| other.map(str::to_owned));
            }
        }
        Ok(self.other_region.get().and_then(Option::as_deref))
    }

    async fn redirect(
        &self,
        request: &mut HttpRequest,
        region: &str,
        is_signed: bool,
    ) -> Result<(), HttpError> {
        let mut url = Url::parse(&request.uri().to_string()).map_err(unsendable)?;
        if let Some(host) = url.host_str().and_then(|host| host_in_region(host, region)) {
            url.set_host(Some(&host)).map_err(unsendable)?;
            *request.uri_mut() = url.as_str().parse().map_err(unsendable)?;
        }
        if !is_signed {
            return Ok(());
        }
        let identity = self
            .access
            .login
            .credentials()
            .identity()
            .await
            .map_err(unsendable)?;
        let signer = SigV4 {
            keys: &identity.keys,
            region,
            service: "s3",
            time_ms: SystemClock.now_ms(),
        };
        let method = request.method().clone();
        signer
            .sign_headers(method.as_str(), &url, request.headers_mut())
            .map_err(unsendable)
    }

    /// Adds the identity to a refusal of the login, and drops the elements in which S3 repeats the session token.
    async fn with_identity(&self, response: HttpResponse) -> Result<HttpResponse, HttpError> {
        let (parts, body) = response.into_parts();
        let body = body.bytes().await?;
        let text = String::from_utf8_lossy(&body).into_owned();
        let code = xml_text(&text, "Code").unwrap_or_default();
        // The response to HEAD has no body, and that of a proxy has no code.
        let is_of_login = match parts.status {
            StatusCode::FORBIDDEN => body.is_empty() || !code.is_empty(),
            _ => code.contains("Token"),
        };
        if is_of_login && let Ok(identity) = self.access.login.credentials().identity().await {
            let message = xml_text(&text, "Message").unwrap_or_else(|| parts.status.to_string());
            let message = identity.keys.explain_refusal(&message).replace('<', "&lt;");
            let explained = format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>");
            return Ok(HttpResponse::from_parts(parts, explained.into()));
        }
        Ok(HttpResponse::from_parts(parts, body.into()))
    }
}

fn unsendable<E: std::error::Error + Send + Sync + 'static>(error: E) -> HttpError {
    HttpError::new(HttpErrorKind::Unknown, error)
}

/// The same endpoint of AWS in another region. `None` for a host that has only one region, such as a VPC endpoint.
pub(super) fn host_in_region(host: &str, region: &str) -> Option<String> {
    let (name, domain) = host.rsplit_once(".amazonaws.")?;
    let without_region = name.rsplit_once('.').map(|(service, _)| service);
    let mut candidates = [Some(name), without_region].into_iter().flatten();
    let service = candidates.find(|name| *name == "s3" || name.ends_with(".s3"))?;
    Some(format!("{service}.{region}.amazonaws.{domain}"))
}
