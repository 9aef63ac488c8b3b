//! Which source a login has.

use super::mock::MockIssuer;
use super::{assert_contains, keys};
use crate::environment::region_of_host;
use crate::{AwsError, AwsLogin, AwsSource};
use std::sync::Arc;

const CONFIG: &str = "\u{feff}\
[default]
region = eu-north-1
aws_access_key_id = OVERRIDDEN
s3 =
    region = nested
# region = comment
[profile own]
role_arn = OWN
source_profile = own
credential_process = false
[profile chained]
role_arn = OUTER
source_profile = web
[profile web]
role_arn = WEB
web_identity_token_file = HOME/token
[profile of-environment]
role_arn = E
credential_source = Environment
[profile region-only]
region = sa-east-1
[profile loop]
role_arn = L
source_profile = loop-back
[profile loop-back]
role_arn = B
source_profile = loop
[profile dangling]
role_arn = D
source_profile = region-only
[profile orphan]
role_arn = O
source_profile = deleted
[profile sourceless]
role_arn = S
[profile process]
credential_process = cat HOME/process.json
[profile failing-process]
credential_process = echo the vault is sealed >&2 && false
[profile person]
sso_start_url = https://company.test/start
sso_region = eu-west-1
sso_account_id = 1
sso_role_name = reader
[unprefixed]
aws_access_key_id = U
";
const CREDENTIALS: &str = "[default] ; mine\r\nAWS_ACCESS_KEY_ID = DEFAULT\r\naws_secret_access_key = a=b\r\n\
                           [own]\naws_access_key_id = OWN-KEY\naws_secret_access_key = s\n";
const KEYS: [(&str, &str); 2] = [
    ("AWS_ACCESS_KEY_ID", "ENVIRONMENT"),
    ("AWS_SECRET_ACCESS_KEY", "s"),
];
/// The SHA-1 of the start URL names the token that `aws sso login` has stored.
const SSO_TOKEN_FILE: &str = ".aws/sso/cache/370cf953453c0994f451195c3b0066b8fc921545.json";

struct Machine {
    issuer: Arc<MockIssuer>,
    home: tempfile::TempDir,
}

impl Machine {
    async fn with_profiles(config: &str, credentials: &str) -> Self {
        let machine = Self {
            issuer: MockIssuer::start().await,
            home: tempfile::tempdir().unwrap(),
        };
        machine.write(".aws/config", &config.replace("HOME", &machine.path("")));
        machine.write(".aws/credentials", credentials);
        machine.write("token", "web-token");
        machine
    }

    fn path(&self, name: &str) -> String {
        self.home.path().join(name).to_str().unwrap().to_owned()
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.home.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }

    /// The steps of a login, and its region. A step is a key that no issuer has made, a role, or the path of a request.
    async fn login(&self, source: AwsSource, variables: &[(&str, &str)]) -> Result<String, AwsError> {
        let login = AwsLogin {
            source,
            ..AwsLogin::default()
        };
        let home = self.path("");
        let variables = [&[("HOME", home.as_str())], variables].concat();
        let identity = self.issuer.credentials(login, &variables).identity().await?;
        let mut steps = Vec::new();
        for request in self.issuer.requests.lock().drain(..) {
            let after = |marker: &str| request.split_once(marker)?.1.split(['&', '/', ' ', '?']).next();
            steps.extend(
                after("Credential=")
                    .filter(|id| !id.starts_with("ISSUED"))
                    .map(str::to_owned),
            );
            steps.extend(after("RoleArn=").or(after("GET /")).map(str::to_owned));
        }
        if steps.is_empty() {
            steps.push(identity.keys.id.clone() + identity.keys.token.as_deref().unwrap_or_default());
        }
        steps.extend(identity.region.clone());
        Ok(steps.join(" "))
    }

    async fn profile(&self, name: &str) -> Result<String, AwsError> {
        self.login(AwsSource::Profile(name.to_owned()), &KEYS).await
    }
}

#[tokio::test]
async fn the_first_configured_source_counts() {
    let machine = Machine::with_profiles(CONFIG, CREDENTIALS).await;
    let default = async |variables: &[(&str, &str)]| machine.login(AwsSource::DefaultChain, variables).await;
    let (token_file, agent) = (machine.path("token"), format!("{}/agent", machine.issuer.url));
    let container = ("AWS_CONTAINER_CREDENTIALS_FULL_URI", agent.as_str());
    let all = [
        KEYS[0],
        KEYS[1],
        ("AWS_SESSION_TOKEN", "+token"),
        ("AWS_ROLE_ARN", "POD"),
        ("AWS_WEB_IDENTITY_TOKEN_FILE", &token_file),
        container,
    ];
    for (variables, expected) in [
        (&all[..], "ENVIRONMENT+token"),
        (&all[2..], "POD"),
        (&[container], "DEFAULT eu-north-1"),
        (&[container, ("AWS_PROFILE", "region-only")], "agent sa-east-1"),
        (
            &[("AWS_DEFAULT_REGION", "x"), ("AWS_ACCESS_KEY_ID", "")],
            "DEFAULT x",
        ),
    ] {
        assert_eq!(default(variables).await.unwrap(), expected);
    }
    // Keys of one source are not mixed with a token of another.
    let given = machine
        .login(AwsSource::Keys(keys("GIVEN", "s", None)), &all)
        .await;
    assert_eq!(given.unwrap(), "GIVEN");

    let without_profiles = ("HOME", "/nonexistent");
    let inherited = default(&[without_profiles, container, ("AWS_PROFILE", "laptop")]).await;
    assert_eq!(inherited.unwrap(), "agent");
    let error = default(&[without_profiles]).await.unwrap_err();
    assert_contains(&error.to_string(), &["no AWS credentials are configured"]);
}

#[tokio::test]
async fn a_profile_leads_to_its_keys() {
    let machine = Machine::with_profiles(CONFIG, CREDENTIALS).await;
    machine.write(
        "process.json",
        r#"{"Version": 1, "AccessKeyId": "PROCESS", "SecretAccessKey": "s"}"#,
    );
    machine.write(
        SSO_TOKEN_FILE,
        r#"{"accessToken": "t", "expiresAt": "2100-01-01T00:00:00Z"}"#,
    );
    for (name, expected) in [
        ("own", "OWN-KEY OWN"),
        ("chained", "WEB OUTER"),
        ("of-environment", "ENVIRONMENT E"),
        ("process", "PROCESS"),
        ("person", "federation"),
    ] {
        assert_eq!(machine.profile(name).await.unwrap(), expected);
    }
}

#[tokio::test]
async fn a_profile_that_fails_is_named_and_no_other_identity_replaces_it() {
    let machine = Machine::with_profiles(CONFIG, CREDENTIALS).await;
    let container = ("AWS_CONTAINER_CREDENTIALS_FULL_URI", machine.issuer.url.as_str());
    for (name, cause) in [
        ("unprefixed", "is not in these files"),
        ("loop", "infinite loop"),
        ("dangling", "`region-only` did not contain credential"),
        ("orphan", "could not find source profile deleted"),
        ("sourceless", "`source_profile` or `credential_source`"),
        ("failing-process", "the vault is sealed"),
        ("person", ".aws/sso/cache"),
    ] {
        let error = machine
            .login(AwsSource::DefaultChain, &[container, ("AWS_PROFILE", name)])
            .await;
        assert_contains(&error.unwrap_err().to_string(), &[&format!("'{name}'"), cause]);
    }
    assert_eq!(*machine.issuer.requests.lock(), [""; 0]);
    let error = machine.profile("region-only").await.unwrap_err();
    assert_contains(&error.to_string(), &["'region-only' has no credentials"]);

    machine.write(".aws/credentials", "[default]\naws_secret_access_key sesame");
    let error = machine
        .login(AwsSource::DefaultChain, &[container])
        .await
        .unwrap_err()
        .to_string();
    assert_contains(&error, &["invalid AWS profiles", ".aws/credentials", "line 2"]);
    assert!(!error.contains("sesame"), "{error}");
}

#[tokio::test]
async fn a_profile_as_people_save_it_is_used_or_refused_and_never_skipped() {
    const OWN_KEYS: &str = "aws_access_key_id = OWN\naws_secret_access_key = s\n";
    let machine = Machine::with_profiles("", "").await;
    let container = ("AWS_CONTAINER_CREDENTIALS_FULL_URI", machine.issuer.url.as_str());
    let login = async |name: &str, config: &str, credentials: &[u8]| {
        machine.write(".aws/config", config);
        std::fs::write(machine.path(".aws/credentials"), credentials).unwrap();
        machine
            .login(AwsSource::DefaultChain, &[container, ("AWS_PROFILE", name)])
            .await
    };
    let plain = format!("[p]\n{OWN_KEYS}");
    let utf16 = Vec::from_iter(
        format!("\u{feff}{plain}")
            .encode_utf16()
            .flat_map(u16::to_le_bytes),
    );
    for (config, credentials) in [
        ("", utf16),
        ("", [b"# M\xfcller\n", plain.as_bytes()].concat()),
        ("", format!("{plain}  # rotated in May\n").into_bytes()),
        (
            "[profile p]\ncredential_process = false",
            plain.clone().into_bytes(),
        ),
    ] {
        assert_eq!(login("p", config, &credentials).await.unwrap(), "OWN");
    }
    let empty_keys = r#"[profile p]
credential_process = echo '{"Version": 1, "AccessKeyId": "", "SecretAccessKey": ""}'"#;
    for (name, config, credentials, cause) in [
        ("my prof", "", format!("[my prof]\n{OWN_KEYS}"), "only letters"),
        (
            "p",
            "",
            format!("[profile p]\n{OWN_KEYS}"),
            "`[NAME]` in the credentials file",
        ),
        (
            "p",
            plain.as_str(),
            String::new(),
            "`[profile NAME]` in the config file",
        ),
        (
            "p",
            "",
            "[p]\nregion = r\n  aws_access_key_id = OWN".to_owned(),
            "remove the indentation",
        ),
        ("p", empty_keys, String::new(), "are empty"),
        (
            "p",
            "",
            "[p]\naws_access_key = OWN\naws_secret_key = s".to_owned(),
            "'aws_access_key', but no credentials",
        ),
    ] {
        let error = login(name, config, credentials.as_bytes()).await.unwrap_err();
        assert_contains(&error.to_string(), &[cause]);
    }

    machine.write(".aws/config", "[profile p]\nregion = r");
    std::fs::remove_file(machine.path(".aws/credentials")).unwrap();
    machine.write(".aws/credentials/is-a-directory", "");
    let unreadable = machine
        .login(AwsSource::DefaultChain, &[container, ("AWS_PROFILE", "p")])
        .await;
    assert_contains(
        &unreadable.unwrap_err().to_string(),
        &["cannot read", ".aws/credentials"],
    );
    assert_eq!(*machine.issuer.requests.lock(), [""; 0]);
}

#[tokio::test]
async fn a_credential_setting_that_the_library_drops_is_refused() {
    const KEY: &str = "aws_access_key_id";
    for (config, credentials, setting) in [
        (
            "[default]\naws_access_key_id = K\n[profile default]\nregion = r",
            "",
            KEY,
        ),
        ("[profile \"default\"]\naws_access_key_id = K", "", KEY),
        ("[default]\noutput = json\n  aws_access_key_id = K", "", KEY),
        (
            "",
            "[other]\nregion = r\n  [default]\n  aws_access_key_id = K",
            KEY,
        ),
        (
            "",
            "[default]\ncredential_process: vault --role=sesame",
            "credential_process",
        ),
        (
            "[default]\noutput = json\n  role_arn = R",
            CREDENTIALS,
            "role_arn",
        ),
        (
            "[default]\nrole_arn = R\nsource_profile = own\n[own]\nrole_arn = INNER",
            CREDENTIALS,
            "role_arn",
        ),
    ] {
        let machine = Machine::with_profiles(config, credentials).await;
        let container = ("AWS_CONTAINER_CREDENTIALS_FULL_URI", machine.issuer.url.as_str());
        let error = machine
            .login(AwsSource::DefaultChain, &[container])
            .await
            .unwrap_err()
            .to_string();
        assert_contains(&error, &[&format!("cannot read the setting '{setting}'")]);
        assert!(!error.contains("sesame"), "{error}");
        assert_eq!(*machine.issuer.requests.lock(), [""; 0]);
    }
}

#[test]
fn a_host_name_has_its_region() {
    for (host, region) in [
        (
            "b-1.my-big-1.c2.kafka.us-gov-west-1.amazonaws.com",
            Some("us-gov-west-1"),
        ),
        ("search-my-logs-1.eu-west-1.es.amazonaws.com", Some("eu-west-1")),
        ("glue.cn-north-1.amazonaws.com.cn", Some("cn-north-1")),
        ("my-big-1.some.service.amazonaws.com", None),
        ("kafka.eu-west-1.example.test", None),
    ] {
        assert_eq!(region_of_host(host), region, "{host}");
    }
}
