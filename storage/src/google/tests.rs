//! Which identity the properties select. No request is sent; the conformance suite has a mock of the store.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::hadoop::tests::properties;

const FLINK_KEY: &str = "gs.auth.service.account.json.keyfile";

fn identity(keys: &[(&str, &str)], variables: &[(&str, &str)]) -> Result<String, StorageError> {
    let location = Location::parse("gs://b/p").unwrap();
    open(&location, &properties(keys, variables), &Default::default()).map(|(_, identity)| identity)
}

#[test]
fn a_key_file_comes_from_the_properties_before_the_environment() {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("user.json");
    let user = r#"{"type": "authorized_user", "client_id": "i", "client_secret": "s", "refresh_token": "t"}"#;
    std::fs::write(&file, user).unwrap();
    let file = file.to_str().unwrap();
    let variables = [("GOOGLE_APPLICATION_CREDENTIALS", file)];
    let hadoops = "flink.hadoop.google.cloud.auth.service.account.json.keyfile";
    for (keys, origin) in [
        (
            vec![(FLINK_KEY, file)],
            "'fs.gs.auth.service.account.json.keyfile'",
        ),
        (
            vec![(hadoops, file)],
            "'google.cloud.auth.service.account.json.keyfile'",
        ),
        (vec![], "the environment variable GOOGLE_APPLICATION_CREDENTIALS"),
    ] {
        let expected = format!("the user in the key file {file} from {origin}");
        assert_eq!(identity(&keys, &variables), Ok(expected));
    }
    let anonymous = identity(&[("gs.auth.type", "UNAUTHENTICATED")], &variables);
    assert_eq!(anonymous.unwrap(), "the anonymous user");
}

#[test]
fn what_cannot_be_followed_is_refused_without_its_value() {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("external.json");
    let missing = identity(&[(FLINK_KEY, file.to_str().unwrap())], &[]);
    assert!(
        matches!(missing, Err(StorageError::Unavailable(_))),
        "{missing:?}"
    );
    std::fs::write(&file, r#"{"type": "external_account", "token": "hunter2"}"#).unwrap();
    for (key, value, reason) in [
        (
            FLINK_KEY,
            file.to_str().unwrap(),
            "has the type 'external_account'",
        ),
        ("gs.encryption.key", "hunter2", "give the bucket a default key"),
        (
            "gs.auth.service.account.private.key",
            "hunter2",
            "name a JSON key file",
        ),
        ("gs.auth.type", "SERVICE_ACCOUNT_JSON_KEYFILE", "it needs"),
        ("gs.storage.root.url", "store:4443", "write https://host:port"),
    ] {
        let error = identity(&[(key, value)], &[]).unwrap_err();
        let is_explained = |text: &str| text.contains(reason) && !text.contains("hunter2");
        assert!(
            matches!(&error, StorageError::Invalid(text) if is_explained(text)),
            "{error}"
        );
    }
}
