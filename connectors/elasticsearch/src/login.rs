//! How requests show who sends them: a password, an API key, or a signature for Amazon OpenSearch Service.

use base64::Engine as _;
use holdfast_aws::{AwsKeys, AwsLogin, AwsRole, AwsSigning, AwsSource};
use holdfast_dataflow::connector::ConnectorError;
use holdfast_dataflow::options::Options;
use reqwest::header::HeaderValue;

const ACCESS_KEY: &str = "aws.credentials.basic.accesskeyid";
const PROFILE: &str = "aws.credentials.profile.name";
const ROLE: &str = "aws.credentials.role.arn";

pub(super) enum SearchLogin {
    /// None, unless a host's URL has one.
    Anonymous,
    Basic {
        username: String,
        password: String,
    },
    /// The value of the header `Authorization`.
    ApiKey(HeaderValue),
    Aws(Box<AwsSigning>),
}

impl SearchLogin {
    pub(super) fn new(options: &Options<'_>) -> Result<Self, ConnectorError> {
        let text = |key: &str| given(options, key);
        let mut ways = ["username", "api-key", "aws.service"]
            .into_iter()
            .filter(|key| text(key).is_some());
        if let (Some(first), Some(second)) = (ways.next(), ways.next()) {
            return Err(options.invalid(
                second,
                &format!("cannot be used together with '{first}'; remove one"),
            ));
        }
        match (text("username"), text("password"), text("api-key")) {
            (Some(username), Some(password), _) => Ok(Self::Basic { username, password }),
            (Some(_), None, _) => Err(options.invalid("username", "needs a 'password'")),
            (None, Some(_), _) => Err(options.invalid("password", "needs a 'username'")),
            (None, None, Some(key)) => api_key(key.trim())
                .map(Self::ApiKey)
                .ok_or_else(|| options.invalid("api-key", "must be the encoded key, or ID:KEY")),
            (None, None, None) if text("aws.service").is_some() => {
                Ok(Self::Aws(Box::new(aws_signing(options)?)))
            }
            (None, None, None) => Ok(Self::Anonymous),
        }
    }

    /// Whether this is a rotated password or API key.
    pub(super) fn replaces(&self, earlier: &Self) -> bool {
        match (self, earlier) {
            (
                Self::Basic { username, password },
                Self::Basic {
                    username: user,
                    password: secret,
                },
            ) => username != user || password != secret,
            (Self::ApiKey(key), Self::ApiKey(old)) => key != old,
            _ => false,
        }
    }

    /// What to do when the server refuses this login.
    pub(super) fn advice(&self) -> String {
        match self {
            Self::Anonymous => "check 'username' and 'password', 'api-key' or 'aws.service'".to_owned(),
            Self::Basic { username, .. } => {
                format!("check 'username', 'password' and the privileges of the user '{username}'")
            }
            Self::ApiKey(value) => {
                let id = end_of_id(value).map(|end| format!(" (its id ends in '{end}')"));
                format!(
                    "check that the 'api-key' has not expired, and its privileges{}",
                    id.unwrap_or_default()
                )
            }
            Self::Aws(_) => "check its IAM permissions and the server's access policy".to_owned(),
        }
    }
}

fn given(options: &Options<'_>, key: &str) -> Option<String> {
    options
        .text(key)
        .filter(|text| !text.is_empty())
        .map(str::to_owned)
}

/// Elasticsearch returns a key both as `encoded`, which has no colon, and as its `id` and `api_key`.
fn api_key(key: &str) -> Option<HeaderValue> {
    let encoded = match key.contains(':') {
        true => base64::engine::general_purpose::STANDARD.encode(key),
        false => key.to_owned(),
    };
    let mut value = HeaderValue::from_str(&format!("ApiKey {encoded}")).ok()?;
    value.set_sensitive(true);
    Some(value)
}

/// The last four characters of the id in such a header.
fn end_of_id(value: &HeaderValue) -> Option<String> {
    let encoded = value.as_bytes().strip_prefix(b"ApiKey ")?;
    let key = base64::engine::general_purpose::STANDARD.decode(encoded).ok()?;
    let (id, _) = std::str::from_utf8(&key).ok()?.split_once(':')?;
    id.get(id.len().saturating_sub(4)..).map(str::to_owned)
}

/// Flink's OpenSearch connector cannot sign. The names are those of its connectors for AWS, such as Kinesis.
fn aws_signing(options: &Options<'_>) -> Result<AwsSigning, ConnectorError> {
    let text = |key: &str| given(options, key);
    let keys = AwsKeys::from_parts(
        options.text(ACCESS_KEY),
        options.text("aws.credentials.basic.secretkey"),
        options.text("aws.credentials.basic.sessiontoken"),
        "the options 'aws.credentials.basic.*'",
    );
    let keys = keys
        .map_err(|error| ConnectorError::definition(format!("table '{}': {error}", options.table().name)))?;
    let source = match (keys, text(PROFILE)) {
        (Some(_), Some(_)) => {
            return Err(options.invalid(
                PROFILE,
                &format!("cannot be used together with '{ACCESS_KEY}'; remove one"),
            ));
        }
        (Some(keys), None) => AwsSource::Keys(keys),
        (None, Some(name)) => AwsSource::Profile(name),
        (None, None) => AwsSource::DefaultChain,
    };
    let role = text(ROLE).map(|arn| AwsRole {
        arn,
        origin: format!("'{ROLE}'"),
        session_name: text("aws.credentials.role.sessionName"),
        external_id: text("aws.credentials.role.externalId"),
        ..AwsRole::default()
    });
    Ok(AwsSigning {
        login: AwsLogin {
            source,
            role,
            region: text("aws.region"),
        },
        service: options.choice("aws.service", &["es", "aoss"])?.to_owned(),
        region_option: "'aws.region'",
    })
}
