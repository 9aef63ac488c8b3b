//! Decides where the keys of a login come from. Pure.
//!
//! The first source that is configured is the only one that is tried. If it fails, the login fails: it never becomes another
//! identity.

use crate::profile::{AwsProfile, AwsProfiles};
use crate::{AwsEnvironment, AwsError, AwsKeys, AwsLogin, AwsRole, AwsSource};
use std::time::Duration;

const CONTAINER_AGENT: &str = "http://169.254.170.2";
const INSTANCE_METADATA: &str = "http://169.254.169.254";
/// Settings of a profile that need a person or another program.
const UNSUPPORTED: [&str; 5] = [
    "sso_session",
    "sso_start_url",
    "login_session",
    "credential_process",
    "mfa_serial",
];

/// The issuer of the first keys.
#[derive(Debug, PartialEq)]
pub(crate) enum KeyIssuer {
    Given(AwsKeys),
    /// STS, in exchange for the token in a file. EKS sets this up for a service account.
    WebIdentity {
        token_file: String,
        role: AwsRole,
    },
    /// The agent of ECS or of EKS Pod Identity, and the variable that names it.
    Container {
        url: String,
        variable: &'static str,
    },
    /// The metadata service of EC2.
    Instance {
        endpoint: String,
    },
}

/// The steps of a login.
#[derive(Debug, PartialEq)]
pub(crate) struct LoginPlan {
    pub issuer: KeyIssuer,
    /// Each is assumed with the keys of the step before.
    pub roles: Vec<AwsRole>,
    pub region: Option<String>,
}

impl LoginPlan {
    /// The plan of a login that does not depend on profiles.
    pub(crate) fn without_profiles(
        login: &AwsLogin,
        environment: &AwsEnvironment,
    ) -> Result<Option<Self>, AwsError> {
        let issuer = match &login.source {
            AwsSource::Keys(keys) => Some(KeyIssuer::Given(keys.clone())),
            AwsSource::Profile(_) => None,
            AwsSource::DefaultChain => environment_keys(environment)?.or_else(|| web_identity(environment)),
        };
        Ok(issuer.map(|issuer| Self::from(issuer).completed(login, environment, None)))
    }

    /// The plan of any other login.
    pub(crate) fn with_profiles(
        login: &AwsLogin,
        environment: &AwsEnvironment,
        profiles: &AwsProfiles,
    ) -> Result<Self, AwsError> {
        let (named, is_required) = match &login.source {
            AwsSource::Profile(name) => (Some(name.as_str()), true),
            _ => (environment.get("AWS_PROFILE"), false),
        };
        let name = named.unwrap_or("default");
        let profile = profiles.get(name);
        let of_profile = match profile.map(unsupported_setting) {
            None if named.is_none() => None,
            // A container inherits the variable, but not the files. Earlier releases use the machine's role there.
            None if !is_required && profiles.is_empty() => {
                tracing::warn!(
                    name,
                    "AWS_PROFILE is ignored, because this machine has no AWS profiles"
                );
                None
            }
            // It is a person's login on this machine, and nothing asks for it.
            Some(Some(setting)) if named.is_none() => {
                tracing::warn!(
                    setting,
                    "the AWS profile 'default' is skipped, because this setting is not supported"
                );
                None
            }
            _ => follow_profiles(name, environment, profiles)?,
        };
        let plan = match of_profile {
            Some(plan) => plan,
            None if is_required => return Err(invalid_profile(name, "has no credentials")),
            None => Self::from(container(environment).map_or_else(|| instance(environment), Ok)?),
        };
        Ok(plan.completed(login, environment, profile))
    }

    fn completed(
        mut self,
        login: &AwsLogin,
        environment: &AwsEnvironment,
        profile: Option<&AwsProfile>,
    ) -> Self {
        self.roles.extend(login.role.clone());
        let of_profile = profile
            .and_then(|profile| profile.get("region"))
            .map(String::as_str);
        self.region = login
            .region
            .as_deref()
            .or(environment.region())
            .or(of_profile)
            .map(str::to_owned);
        self
    }
}

impl From<KeyIssuer> for LoginPlan {
    fn from(issuer: KeyIssuer) -> Self {
        Self {
            issuer,
            roles: Vec::new(),
            region: None,
        }
    }
}

fn environment_keys(environment: &AwsEnvironment) -> Result<Option<KeyIssuer>, AwsError> {
    let id = environment.get("AWS_ACCESS_KEY_ID");
    let secret = environment.get("AWS_SECRET_ACCESS_KEY");
    // A token that is left over in a shell names no identity.
    let token = environment
        .get("AWS_SESSION_TOKEN")
        .or(environment.get("AWS_TOKEN"));
    let token = token.filter(|_| id.is_some() || secret.is_some());
    let keys = AwsKeys::from_parts(id, secret, token, "the environment (AWS_ACCESS_KEY_ID)")?;
    Ok(keys.map(KeyIssuer::Given))
}

fn web_identity(environment: &AwsEnvironment) -> Option<KeyIssuer> {
    Some(KeyIssuer::WebIdentity {
        token_file: environment.get("AWS_WEB_IDENTITY_TOKEN_FILE")?.to_owned(),
        role: AwsRole {
            arn: environment.get("AWS_ROLE_ARN")?.to_owned(),
            origin: "AWS_ROLE_ARN".to_owned(),
            // Earlier releases have this name, on which a trust policy can depend.
            session_name: Some(
                environment
                    .get("AWS_ROLE_SESSION_NAME")
                    .unwrap_or("WebIdentitySession")
                    .to_owned(),
            ),
            ..AwsRole::default()
        },
    })
}

fn container(environment: &AwsEnvironment) -> Option<KeyIssuer> {
    let variables = [
        ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", CONTAINER_AGENT),
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", ""),
    ];
    variables.into_iter().find_map(|(variable, base)| {
        let url = format!("{base}{}", environment.get(variable)?);
        Some(KeyIssuer::Container { url, variable })
    })
}

fn instance(environment: &AwsEnvironment) -> Result<KeyIssuer, AwsError> {
    if environment.is_true("AWS_EC2_METADATA_DISABLED") {
        return Err(AwsError::Settings(
            "no AWS credentials are configured, and AWS_EC2_METADATA_DISABLED rules out the instance's role; set \
             AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE (SSO and credential_process are not supported)"
                .to_owned(),
        ));
    }
    let named = environment
        .get("AWS_EC2_METADATA_SERVICE_ENDPOINT")
        .or(environment.get("AWS_METADATA_ENDPOINT"));
    let endpoint = named
        .unwrap_or(INSTANCE_METADATA)
        .trim_end_matches('/')
        .to_owned();
    Ok(KeyIssuer::Instance { endpoint })
}

fn invalid_profile(name: &str, reason: &str) -> AwsError {
    AwsError::Settings(format!("the AWS profile '{name}' {reason}"))
}

/// A setting that the profile's login depends on, and that is not supported.
fn unsupported_setting(profile: &AwsProfile) -> Option<&'static str> {
    let has_plain_keys = profile.contains_key("aws_access_key_id") && !profile.contains_key("role_arn");
    UNSUPPORTED
        .into_iter()
        .find(|setting| !has_plain_keys && profile.contains_key(*setting))
}

/// Follows `source_profile` from a profile to the first keys. `None` if that profile says nothing about credentials.
fn follow_profiles(
    first: &str,
    environment: &AwsEnvironment,
    profiles: &AwsProfiles,
) -> Result<Option<LoginPlan>, AwsError> {
    let mut name = first;
    let mut visited: Vec<&str> = Vec::new();
    let mut roles = Vec::new();
    let issuer = loop {
        let Some(profile) = profiles.get(name) else {
            return Err(invalid_profile(
                name,
                &format!("is not in these files: [{}]", profiles.paths.join(", ")),
            ));
        };
        let setting = |key: &str| profile.get(key).map(String::as_str);
        let origin = format!("the profile '{name}'");
        let keys = AwsKeys::from_parts(
            setting("aws_access_key_id"),
            setting("aws_secret_access_key"),
            setting("aws_session_token"),
            &origin,
        )?;
        // The keys of a source come before its role, so a profile can be its own source.
        if let Some(keys) = keys.filter(|_| !visited.is_empty() || setting("role_arn").is_none()) {
            break KeyIssuer::Given(keys);
        }
        if let Some(key) = unsupported_setting(profile) {
            let advice = "export its keys with `aws configure export-credentials`, or use a role";
            return Err(invalid_profile(
                name,
                &format!("has '{key}', which is not supported; {advice}"),
            ));
        }
        let role = match setting("role_arn") {
            Some(_) if visited.contains(&name) => {
                return Err(invalid_profile(
                    name,
                    "leads back to itself through 'source_profile'",
                ));
            }
            Some(arn) => profile_role(name, arn, profile)?,
            None if visited.is_empty() => return Ok(None),
            None => {
                return Err(invalid_profile(
                    name,
                    "is a 'source_profile', but has no credentials",
                ));
            }
        };
        visited.push(name);
        if let Some(file) = setting("web_identity_token_file") {
            let token_file = file.to_owned();
            break KeyIssuer::WebIdentity { token_file, role };
        }
        roles.insert(0, role);
        match (setting("source_profile"), setting("credential_source")) {
            (Some(source), None) => name = source,
            (None, Some(kind)) => break credential_source(name, kind, environment)?,
            _ => {
                let reason = "needs either 'source_profile' or 'credential_source' for its 'role_arn'";
                return Err(invalid_profile(name, reason));
            }
        }
    };
    Ok(Some(LoginPlan {
        issuer,
        roles,
        region: None,
    }))
}

fn profile_role(name: &str, arn: &str, profile: &AwsProfile) -> Result<AwsRole, AwsError> {
    let seconds = profile
        .get("duration_seconds")
        .map(|text| text.parse::<u64>())
        .transpose();
    let seconds =
        seconds.map_err(|_| invalid_profile(name, "has a 'duration_seconds' that is not a number"))?;
    Ok(AwsRole {
        arn: arn.to_owned(),
        origin: format!("the profile '{name}'"),
        session_name: profile.get("role_session_name").cloned(),
        external_id: profile.get("external_id").cloned(),
        duration: seconds.map(Duration::from_secs),
        ..AwsRole::default()
    })
}

fn credential_source(name: &str, kind: &str, environment: &AwsEnvironment) -> Result<KeyIssuer, AwsError> {
    let issuer = match kind.to_lowercase().as_str() {
        "environment" => environment_keys(environment)?,
        "ecscontainer" => container(environment),
        "ec2instancemetadata" => Some(instance(environment)?),
        _ => {
            let reason =
                "has an invalid 'credential_source'; write Environment, EcsContainer or Ec2InstanceMetadata";
            return Err(invalid_profile(name, reason));
        }
    };
    issuer.ok_or_else(|| {
        invalid_profile(
            name,
            &format!("has the 'credential_source' {kind}, whose variables are not set"),
        )
    })
}
