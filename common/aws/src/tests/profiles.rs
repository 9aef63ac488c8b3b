//! Which source a login has. Nothing is fetched here.

use super::{environment, keys};
use crate::chain::{KeyIssuer, LoginPlan};
use crate::environment::region_of_host;
use crate::fetch::sts_url;
use crate::profile::AwsProfiles;
use crate::{AwsError, AwsLogin, AwsSource};

const CONFIG: &str = "\
[default]
region = eu-north-1
aws_access_key_id = OVERRIDDEN
s3 =
    region = nested
# region = comment
[profile own]
  role_arn = OWN
  source_profile = own
[profile chained]
role_arn = OUTER
source_profile = web
[profile web]
role_arn = WEB
web_identity_token_file = /token
[profile of-environment]
role_arn = E
credential_source = Environment
[profile region-only]
region = sa-east-1
[profile loop]
role_arn = L
source_profile = loop
[profile dangling]
role_arn = D
source_profile = region-only
[profile sourceless]
role_arn = S
[profile person]
sso_session = company
[unprefixed]
aws_access_key_id = U
";
const CREDENTIALS: &str = "[default] ; mine\r\nAWS_ACCESS_KEY_ID = DEFAULT\r\naws_secret_access_key = a=b\r\n\
                           [own]\naws_access_key_id: OWN-KEY\naws_secret_access_key = s\n";
const KEYS: [(&str, &str); 2] = [
    ("AWS_ACCESS_KEY_ID", "ENVIRONMENT"),
    ("AWS_SECRET_ACCESS_KEY", "s"),
];
const WEB: [(&str, &str); 2] = [("AWS_ROLE_ARN", "POD"), ("AWS_WEB_IDENTITY_TOKEN_FILE", "/token")];
const CONTAINER: (&str, &str) = ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "agent");

/// The steps of a plan, and its region.
fn planned(source: AwsSource, variables: &[(&str, &str)], files: [&str; 2]) -> Result<String, AwsError> {
    let login = AwsLogin {
        source,
        ..AwsLogin::default()
    };
    let environment = environment(variables);
    let mut profiles = AwsProfiles::default();
    profiles.add(files[0], true);
    profiles.add(files[1], false);
    let plan = match LoginPlan::without_profiles(&login, &environment)? {
        Some(plan) => plan,
        None => LoginPlan::with_profiles(&login, &environment, &profiles)?,
    };
    let mut steps = vec![match plan.issuer {
        KeyIssuer::Given(keys) => keys.id + &keys.token.unwrap_or_default(),
        KeyIssuer::WebIdentity { role, .. } => role.arn,
        KeyIssuer::Container { url, .. } => url,
        KeyIssuer::Instance { endpoint } => endpoint,
    }];
    steps.extend(plan.roles.into_iter().map(|role| role.arn));
    steps.extend(plan.region);
    Ok(steps.join(" "))
}

#[test]
fn the_first_configured_source_counts() {
    let files = [CONFIG, CREDENTIALS];
    let default = |variables: &[(&str, &str)]| planned(AwsSource::DefaultChain, variables, files).unwrap();
    let all = [
        KEYS[0],
        KEYS[1],
        ("AWS_SESSION_TOKEN", "+token"),
        WEB[0],
        WEB[1],
        CONTAINER,
    ];
    assert_eq!(default(&all), "ENVIRONMENT+token");
    assert_eq!(default(&all[2..]), "POD");
    assert_eq!(default(&[CONTAINER]), "DEFAULT eu-north-1");
    assert_eq!(
        default(&[("AWS_DEFAULT_REGION", "x"), ("AWS_ACCESS_KEY_ID", "")]),
        "DEFAULT x"
    );
    assert_eq!(
        default(&[CONTAINER, ("AWS_PROFILE", "region-only")]),
        "agent sa-east-1"
    );
    // Keys of one source are not mixed with a token of another.
    assert_eq!(
        planned(AwsSource::Keys(keys("GIVEN", "s", None)), &all, files).unwrap(),
        "GIVEN"
    );

    let inherited = [CONTAINER, ("AWS_PROFILE", "laptop")];
    assert_eq!(
        planned(AwsSource::DefaultChain, &inherited, ["", ""]).unwrap(),
        "agent"
    );

    let of_person = ["[default]\nsso_session = company", ""];
    assert_eq!(
        planned(AwsSource::DefaultChain, &[CONTAINER], of_person).unwrap(),
        "agent"
    );
    let error = planned(AwsSource::DefaultChain, &[], ["", ""]).unwrap_err();
    assert!(
        error.to_string().contains("no AWS credentials are configured"),
        "{error}"
    );
}

#[test]
fn a_profile_leads_to_its_keys_or_to_an_error_that_names_it() {
    let profile = |name: &str| planned(AwsSource::Profile(name.to_owned()), &KEYS, [CONFIG, CREDENTIALS]);
    for (name, expected) in [
        ("own", "OWN-KEY OWN"),
        ("chained", "WEB OUTER"),
        ("of-environment", "ENVIRONMENT E"),
    ] {
        assert_eq!(profile(name).unwrap(), expected);
    }
    for (name, expected) in [
        ("unprefixed", "'unprefixed' is not in these files"),
        ("region-only", "'region-only' has no credentials"),
        ("loop", "'loop' leads back to itself"),
        (
            "dangling",
            "'region-only' is a 'source_profile', but has no credentials",
        ),
        (
            "sourceless",
            "'sourceless' needs either 'source_profile' or 'credential_source'",
        ),
        ("person", "'person' has 'sso_session', which is not supported"),
    ] {
        let error = profile(name).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    let misspelled = [CONTAINER, ("AWS_PROFILE", "onw")];
    let error = planned(AwsSource::DefaultChain, &misspelled, [CONFIG, CREDENTIALS]).unwrap_err();
    assert!(
        error.to_string().contains("'onw' is not in these files"),
        "{error}"
    );
}

#[test]
fn regions_and_host_names_follow_from_each_other() {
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
    assert_eq!(
        sts_url(None, "cn-north-1").unwrap(),
        "https://sts.cn-north-1.amazonaws.com.cn"
    );
    assert_eq!(sts_url(Some("sts.test"), "x").unwrap(), "https://sts.test");
    assert!(sts_url(None, "example.test/").is_err());
}
