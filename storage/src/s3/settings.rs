//! The `s3.*` keys of a configuration, for all buckets and for single ones. Pure.

use super::with_scheme;
use holdfast_aws::{AwsEnvironment, AwsError, AwsKeys, AwsLogin, AwsRole, AwsSource};
use holdfast_common::config::{ConfigError, ConfigOption, Configuration, hadoop, options};
use std::collections::BTreeMap;
use std::fmt;

/// How to reach an S3-compatible store: the `s3.*` keys.
#[derive(Clone, PartialEq, Eq)]
pub struct S3Settings {
    /// `s3.endpoint`, with its scheme.
    pub endpoint: Option<String>,
    /// `s3.access-key`.
    pub access_key: Option<String>,
    /// `s3.secret-key`.
    pub secret_key: Option<String>,
    /// `s3.session.token`.
    pub session_token: Option<String>,
    /// Where these three are set, for messages.
    pub keys_origin: String,
    /// `s3.assumed.role.*`.
    pub role: Option<AwsRole>,
    /// `s3.path.style.access`.
    pub path_style: bool,
    /// `s3.endpoint.region`; without it the environment's, as other programs have it.
    pub region: Option<String>,
    /// The value of the header `x-amz-server-side-encryption` of uploads, if an Iceberg catalog asks for one.
    pub encryption: Option<&'static str>,
    /// The KMS key of that encryption; without it the account's default key.
    pub kms_key: Option<String>,
    /// The complete settings of the buckets that have keys of their own, `s3.bucket.NAME.*`.
    pub buckets: BTreeMap<String, S3Settings>,
}

impl Default for S3Settings {
    fn default() -> Self {
        Self {
            endpoint: None,
            access_key: None,
            secret_key: None,
            session_token: None,
            keys_origin: "'s3.access-key'".to_owned(),
            role: None,
            path_style: true,
            region: None,
            encryption: None,
            kms_key: None,
            buckets: BTreeMap::new(),
        }
    }
}

impl fmt::Debug for S3Settings {
    /// Without the keys.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("S3Settings")
            .field("endpoint", &self.endpoint)
            .field("region", &self.region)
            .field("role", &self.role)
            .field("buckets", &self.buckets)
            .finish_non_exhaustive()
    }
}

impl S3Settings {
    /// From the process's configuration.
    ///
    /// # Errors
    /// If an endpoint is none, or a value for one bucket has the wrong type.
    pub fn from_config(config: &Configuration) -> Result<Self, ConfigError> {
        let mut of_buckets: BTreeMap<&str, Configuration> = BTreeMap::new();
        for (name, value) in config.iter() {
            if let Some((bucket, key)) = hadoop::bucket_setting(name) {
                of_buckets.entry(bucket).or_default().set(key, value)?;
            }
        }
        let mut settings = Self::parse(config, "s3.")?;
        for (bucket, own) in of_buckets {
            let own = settings.with_bucket_keys(config, &own, &format!("s3.bucket.{bucket}."))?;
            settings.buckets.insert(bucket.to_owned(), own);
        }
        Ok(settings)
    }

    /// A bucket inherits each setting that it does not have. Its own keys, however, are a whole login: they get neither the
    /// token nor the role that belong to other keys.
    fn with_bucket_keys(
        &self,
        common: &Configuration,
        own: &Configuration,
        prefix: &str,
    ) -> Result<Self, ConfigError> {
        let mut merged = common.clone();
        merged.merge(own);
        let mut settings = Self::parse(&merged, prefix)?;
        let alone = Self::parse(own, prefix)?;
        let has_keys = alone.access_key.is_some() || alone.secret_key.is_some();
        if has_keys {
            settings.access_key = alone.access_key;
            settings.secret_key = alone.secret_key;
            settings.session_token = alone.session_token;
        } else {
            settings.keys_origin.clone_from(&self.keys_origin);
        }
        if !own.is_set(options::S3_ROLE_ARN.info.key) {
            settings.role =
                settings
                    .role
                    .zip(self.role.as_ref())
                    .filter(|_| !has_keys)
                    .map(|(role, inherited)| AwsRole {
                        origin: inherited.origin.clone(),
                        ..role
                    });
        }
        Ok(settings)
    }

    /// `prefix` is how the keys begin in messages.
    fn parse(config: &Configuration, prefix: &str) -> Result<Self, ConfigError> {
        let text = |option: &ConfigOption<String>| -> Result<Option<String>, ConfigError> {
            Ok(config.get_optional(option)?.filter(|text| !text.is_empty()))
        };
        let encrypted = config.get(&options::S3_SSL)?;
        let endpoint = text(&options::S3_ENDPOINT)?.map(|text| {
            with_scheme(&text, encrypted).map_err(|reason| ConfigError::Invalid {
                key: options::S3_ENDPOINT.info.key,
                value: text,
                reason: reason.to_string(),
            })
        });
        let role = match text(&options::S3_ROLE_ARN)? {
            Some(arn) => Some(AwsRole {
                arn,
                origin: format!("'{prefix}assumed.role.arn'"),
                session_name: text(&options::S3_ROLE_SESSION_NAME)?,
                external_id: text(&options::S3_ROLE_EXTERNAL_ID)?,
                duration: config.get_optional(&options::S3_ROLE_DURATION)?,
                sts_region: text(&options::S3_STS_REGION)?,
                sts_endpoint: text(&options::S3_STS_ENDPOINT)?,
            }),
            None => None,
        };
        Ok(Self {
            endpoint: endpoint.transpose()?,
            access_key: text(&options::S3_ACCESS_KEY)?,
            secret_key: text(&options::S3_SECRET_KEY)?,
            session_token: text(&options::S3_SESSION_TOKEN)?,
            keys_origin: format!("'{prefix}access-key'"),
            role,
            path_style: config.get(&options::S3_PATH_STYLE)?,
            region: text(&options::S3_REGION)?.filter(|_| config.is_set(options::S3_REGION.info.key)),
            ..Self::default()
        })
    }

    /// One half of an access key may be in the environment. A token is never taken from there for configured keys.
    pub(crate) fn login(&self, environment: &AwsEnvironment) -> Result<AwsLogin, AwsError> {
        let mut keys = None;
        if self.access_key.is_some() || self.secret_key.is_some() || self.session_token.is_some() {
            keys = AwsKeys::from_parts(
                self.access_key
                    .as_deref()
                    .or(environment.get("AWS_ACCESS_KEY_ID")),
                self.secret_key
                    .as_deref()
                    .or(environment.get("AWS_SECRET_ACCESS_KEY")),
                self.session_token.as_deref(),
                &self.keys_origin,
            )?;
        }
        Ok(AwsLogin {
            source: keys.map_or(AwsSource::DefaultChain, AwsSource::Keys),
            role: self.role.clone(),
            region: self.region.clone(),
        })
    }
}
