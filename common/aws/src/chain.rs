//! Gets the keys of a login from the providers of `aws-config`, in the order of AWS's Java library, which Flink uses.
//!
//! The first source that is configured is the only one that is tried. If it fails, the login fails: it never becomes another
//! identity.

use crate::http::IssuerClient;
use crate::profile::AwsProfiles;
use crate::{AwsEnvironment, AwsError, AwsIdentity, AwsKeys, AwsLogin, AwsRole, AwsSource};
use aws_config::ecs::EcsCredentialsProvider;
use aws_config::imds::credentials::ImdsCredentialsProvider;
use aws_config::profile::ProfileFileCredentialsProvider;
use aws_config::provider_config::ProviderConfig;
use aws_config::retry::RetryConfig;
use aws_config::sts::AssumeRoleProvider;
use aws_config::web_identity_token::{StaticConfiguration, WebIdentityTokenCredentialsProvider};
use aws_config::{BehaviorVersion, Region, SdkConfig};
use aws_credential_types::provider::ProvideCredentials;
use aws_credential_types::provider::error::CredentialsError;
use aws_smithy_async::rt::sleep::TokioSleep;
use aws_smithy_async::time::{SharedTimeSource, StaticTimeSource};
use holdfast_common::clock::{UnixMillis, millis};
use std::error::Error as _;
use std::time::{Duration, UNIX_EPOCH};

/// For one source with all its requests, or its `credential_process`.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(30);
const CONTAINER_VARIABLES: [&str; 2] = [
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
];

/// One fetch of a login's keys.
pub(crate) struct CredentialChain<'a> {
    login: &'a AwsLogin,
    environment: AwsEnvironment,
    client: IssuerClient,
    time: SharedTimeSource,
    region: Option<String>,
}

impl<'a> CredentialChain<'a> {
    pub(crate) fn new(login: &'a AwsLogin, now_ms: UnixMillis) -> Self {
        let environment = AwsEnvironment::of_process();
        Self {
            login,
            client: IssuerClient::new(&environment),
            time: SharedTimeSource::new(StaticTimeSource::new(UNIX_EPOCH + Duration::from_millis(now_ms))),
            region: login
                .region
                .as_deref()
                .or(environment.region())
                .map(str::to_owned),
            environment,
        }
    }

    pub(crate) async fn fetch(mut self) -> Result<AwsIdentity, AwsError> {
        let first = match &self.login.source {
            AwsSource::Keys(keys) => self.given(keys.clone()),
            AwsSource::Profile(name) => {
                let identity = self.profile(Some(name), true).await?;
                identity.ok_or_else(|| {
                    AwsError::Settings(format!("the AWS profile '{name}' has no credentials"))
                })?
            }
            AwsSource::DefaultChain => self.first_configured().await?,
        };
        match &self.login.role {
            Some(role) => self.assume(role, &first.keys).await,
            None => Ok(first),
        }
    }

    async fn first_configured(&mut self) -> Result<AwsIdentity, AwsError> {
        let environment = self.environment.clone();
        if let Some(keys) = environment.keys()? {
            return Ok(self.given(keys));
        }
        if let Some(token_file) = environment.get("AWS_WEB_IDENTITY_TOKEN_FILE")
            && let Some(role) = environment.get("AWS_ROLE_ARN")
        {
            return self.web_identity(role, token_file).await;
        }
        if let Some(identity) = self.profile(environment.get("AWS_PROFILE"), false).await? {
            return Ok(identity);
        }
        match CONTAINER_VARIABLES
            .iter()
            .find(|name| environment.get(name).is_some())
        {
            Some(variable) => {
                let provider = EcsCredentialsProvider::builder()
                    .configure(&self.config())
                    .build();
                self.require(&provider, format!("the container's role ({variable})"))
                    .await
            }
            None => self.instance().await,
        }
    }

    fn given(&self, keys: AwsKeys) -> AwsIdentity {
        AwsIdentity {
            keys,
            region: self.region.clone(),
            expires_ms: None,
        }
    }

    async fn web_identity(&self, role: &str, token_file: &str) -> Result<AwsIdentity, AwsError> {
        // A trust policy can depend on the default name, so it stays the same in every release.
        let session_name = self
            .environment
            .get("AWS_ROLE_SESSION_NAME")
            .unwrap_or("WebIdentitySession");
        let provider = WebIdentityTokenCredentialsProvider::builder()
            .static_configuration(StaticConfiguration {
                web_identity_token_file: token_file.into(),
                role_arn: role.to_owned(),
                session_name: session_name.to_owned(),
            })
            .configure(&self.config())
            .build();
        let origin = format!("the role {role} (AWS_ROLE_ARN), assumed with the web identity in {token_file}");
        self.require(&provider, origin).await
    }

    /// `None` if the profile says nothing about credentials. Its region applies all the same.
    async fn profile(
        &mut self,
        named: Option<&str>,
        is_required: bool,
    ) -> Result<Option<AwsIdentity>, AwsError> {
        let environment = self.environment.clone();
        let is_named = named.is_some();
        let profiles = holdfast_runtime::blocking(move || AwsProfiles::read(&environment, is_named)).await;
        let mut profiles = profiles
            .map_err(|error| AwsError::Unavailable(format!("cannot read AWS profiles: {error}")))??;
        let parsed = profiles.parse().await?;
        let name = named.unwrap_or("default");
        let profile = match parsed.get_profile(name) {
            Some(profile) => profile,
            None if !is_named => {
                return profiles
                    .require_all_credential_settings(&parsed, name)
                    .map(|()| None);
            }
            // A container inherits the variable, but not the files.
            None if !is_required && !profiles.has_content => {
                tracing::warn!(
                    name,
                    "AWS_PROFILE is ignored, because this machine has no AWS profiles"
                );
                return Ok(None);
            }
            None => {
                let paths = profiles.paths.join(", ");
                return Err(AwsError::Settings(format!(
                    "the AWS profile '{name}' is not in these files: [{paths}]; its section is `[profile NAME]` in the \
                     config file or `[NAME]` in the credentials file, and its name has only letters, digits and `_-/.%@:+`"
                )));
            }
        };
        profiles.require_all_credential_settings(&parsed, name)?;
        let origin = format!("the profile '{name}'");
        let region = profile.get("region");
        if region.is_some_and(|region| region.contains('\n')) {
            return Err(AwsError::Settings(format!(
                "{origin} has indented lines after its region; remove the indentation"
            )));
        }
        self.region = self.region.take().or(region.map(str::to_owned));
        // As in AWS's command line, keys come before a `credential_process`. The library has the other order.
        let [id, secret, token] =
            ["aws_access_key_id", "aws_secret_access_key", "aws_session_token"].map(|key| profile.get(key));
        if profile.get("role_arn").is_none()
            && let Some(keys) = AwsKeys::from_parts(id, secret, token, &origin)?
        {
            return Ok(Some(self.given(keys)));
        }
        // The same holds for a role that is its own `source_profile`.
        if id.is_some() {
            profiles.remove_setting(name, "credential_process");
        }
        let provider = ProfileFileCredentialsProvider::builder()
            .configure(&self.config())
            .profile_files(profiles.files())
            .profile_name(name)
            .build();
        let identity = self.ask(&provider, origin).await?;
        let unused = profiles
            .credential_settings(name)
            .next()
            .filter(|_| identity.is_none());
        match unused {
            Some(setting) => Err(AwsError::Settings(format!(
                "the AWS profile '{name}' has the setting '{setting}', but no credentials; check the names of its settings, such \
                 as aws_access_key_id and aws_secret_access_key"
            ))),
            None => Ok(identity),
        }
    }

    async fn instance(&self) -> Result<AwsIdentity, AwsError> {
        let missing = "no AWS credentials are configured";
        if self.environment.is_true("AWS_EC2_METADATA_DISABLED") {
            return Err(AwsError::Settings(format!(
                "{missing}, and AWS_EC2_METADATA_DISABLED rules out the instance's role; set AWS_ACCESS_KEY_ID and \
                 AWS_SECRET_ACCESS_KEY, or AWS_PROFILE"
            )));
        }
        let client = aws_config::imds::Client::builder().configure(&self.config());
        let provider = ImdsCredentialsProvider::builder()
            .configure(&self.config())
            .imds_client(
                client
                    .max_attempts(1)
                    .operation_attempt_timeout(SOURCE_TIMEOUT)
                    .build(),
            )
            .build();
        let identity = self.require(&provider, "the instance's role".to_owned()).await;
        identity.map_err(|error| error.within(missing))
    }

    async fn assume(&self, role: &AwsRole, keys: &AwsKeys) -> Result<AwsIdentity, AwsError> {
        let endpoint = role
            .sts_endpoint
            .as_deref()
            .or(self.environment.get("AWS_ENDPOINT_URL_STS"));
        let mut config = SdkConfig::builder()
            .behavior_version(BehaviorVersion::latest())
            .region(sts_region(role.sts_region.as_deref().or(self.region.as_deref())))
            .http_client(self.client.clone())
            .sleep_impl(TokioSleep::new())
            .time_source(self.time.clone())
            .retry_config(RetryConfig::disabled());
        config.set_endpoint_url(endpoint.map(|endpoint| match endpoint.contains("://") {
            true => endpoint.to_owned(),
            false => format!("https://{endpoint}"),
        }));
        let mut provider = AssumeRoleProvider::builder(&role.arn)
            .configure(&config.build())
            .session_name(role.session_name.as_deref().unwrap_or("holdfast"))
            .session_length(role.duration.unwrap_or(Duration::from_secs(3600)));
        if let Some(external_id) = &role.external_id {
            provider = provider.external_id(external_id);
        }
        let provider = provider.build_from_provider(keys.credentials()).await;
        self.require(&provider, format!("{role}, assumed with {keys}"))
            .await
    }

    /// [`crate::AwsCredentials`] retries, because it knows whether the previous keys are still valid.
    fn config(&self) -> ProviderConfig {
        ProviderConfig::without_region()
            .with_region(Some(sts_region(self.region.as_deref())))
            .with_http_client(self.client.clone())
            .with_time_source(self.time.clone())
            .with_retry_config(RetryConfig::disabled())
    }

    async fn require(
        &self,
        provider: &dyn ProvideCredentials,
        origin: String,
    ) -> Result<AwsIdentity, AwsError> {
        let missing = AwsError::Settings(format!("there are no AWS credentials for {origin}"));
        self.ask(provider, origin).await?.ok_or(missing)
    }

    /// `None` if nothing has failed, and the provider has no credentials.
    async fn ask(
        &self,
        provider: &dyn ProvideCredentials,
        origin: String,
    ) -> Result<Option<AwsIdentity>, AwsError> {
        let outcome = tokio::time::timeout(SOURCE_TIMEOUT, provider.provide_credentials()).await;
        let error = match (outcome, self.client.take_failure()) {
            (Ok(Ok(issued)), _) => {
                let (id, secret) = (issued.access_key_id(), issued.secret_access_key());
                let keys = AwsKeys::from_parts(Some(id), Some(secret), issued.session_token(), &origin)?;
                let keys = keys.ok_or_else(|| {
                    AwsError::Settings(format!("the AWS credentials from {origin} are empty"))
                })?;
                let expiry = issued
                    .expiry()
                    .and_then(|time| time.duration_since(UNIX_EPOCH).ok());
                return Ok(Some(AwsIdentity {
                    expires_ms: expiry.map(millis),
                    ..self.given(keys)
                }));
            }
            (_, Some(failure)) => failure,
            (Err(_), None) => {
                AwsError::Unavailable(format!("timed out after {} s", SOURCE_TIMEOUT.as_secs()))
            }
            // A profile without credentials is the one case without a cause.
            (Ok(Err(error @ CredentialsError::CredentialsNotLoaded(_))), None)
                if error.source().is_none() =>
            {
                return Ok(None);
            }
            (Ok(Err(error)), None) => AwsError::of_library(&error),
        };
        Err(error.within(&format!("cannot get AWS credentials for {origin}")))
    }
}

fn sts_region(region: Option<&str>) -> Region {
    let region = region.filter(|region| *region != "aws-global");
    Region::new(region.unwrap_or("us-east-1").to_owned())
}
