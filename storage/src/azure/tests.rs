//! Endpoints and logins. A server of the test's own plays both the store and the issuer of tokens.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::SnapshotStore;
use crate::hadoop::tests::properties;
use holdfast_common::config::Configuration;
use std::sync::{Arc, Mutex};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

const URL: &str = "abfs://c@a.dfs.core.windows.net/p";
/// In base 64, like an account key.
const SECRET: &str = "aHVudGVyMg==";

type Requests = Arc<Mutex<Vec<String>>>;

/// Issues tokens that expire at once, except to the secret `wrong`. It has no blobs.
async fn serve(stream: TcpStream, requests: Requests) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut request = String::new();
    while !request.ends_with("\r\n\r\n") && stream.read_line(&mut request).await? > 0 {}
    let length = request
        .lines()
        .find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
    stream.read_exact(&mut body).await?;
    request.push_str(&String::from_utf8_lossy(&body));
    let (status, body) = if request.starts_with("GET /a/c/p/") {
        (404, "<Error><Code>BlobNotFound</Code></Error>")
    } else if request.contains("client_secret=wrong") {
        (401, r#"{"error": "invalid_client"}"#)
    } else {
        (
            200,
            r#"{"access_token": "issued", "expires_in": 0, "expires_on": "0"}"#,
        )
    };
    requests.lock().unwrap().push(request);
    let length = body.len();
    let response =
        format!("HTTP/1.1 {status} x\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}");
    stream.write_all(response.as_bytes()).await
}

/// Opens a store with an OAuth provider. `SERVER` in a value is the test's server.
async fn with_oauth(provider: &str, keys: &[(&str, &str)]) -> (SnapshotStore, Requests) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let requests = Requests::default();
    let recorded = Arc::clone(&requests);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream, Arc::clone(&recorded)));
        }
    });
    let empty = tempfile::tempdir().unwrap();
    let class = format!("org.apache.hadoop.fs.azurebfs.oauth2.{provider}");
    let common = [
        ("env.hadoop.conf.dir", empty.path().to_str().unwrap()),
        ("fs.azure.abfs.endpoint", "SERVER"),
        ("fs.azure.always.use.https", "false"),
        ("fs.azure.account.auth.type", "OAuth"),
        (PROVIDER, class.as_str()),
        (CLIENT_ID, "me"),
    ];
    let pairs = common
        .iter()
        .chain(keys)
        .map(|&(key, value)| (key, value.replace("SERVER", &address)));
    let config = Configuration::from_pairs(pairs).unwrap();
    (SnapshotStore::open(URL, &config).unwrap(), requests)
}

#[tokio::test]
async fn each_oauth_provider_obtains_a_token_and_renews_it() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "federated").unwrap();
    let client = vec![
        (CLIENT_SECRET, "right"),
        (CLIENT_ENDPOINT, "http://SERVER/t/oauth2/token"),
    ];
    let workload = vec![
        (TENANT, "t"),
        (TOKEN_FILE, file.path().to_str().unwrap()),
        ("fs.azure.account.oauth2.msi.authority", "http://SERVER/"),
    ];
    let managed = vec![("fs.azure.account.oauth2.msi.endpoint", "http://SERVER/identity")];
    let post = "POST /t/oauth2/v2.0/token ";
    for (provider, keys, start, proof) in [
        ("ClientCredsTokenProvider", client, post, "client_secret=right"),
        (
            "WorkloadIdentityTokenProvider",
            workload,
            post,
            "client_assertion=federated",
        ),
        ("MsiTokenProvider", managed, "GET /identity?", "metadata: true"),
    ] {
        let (store, requests) = with_oauth(provider, &keys).await;
        for _ in 0..2 {
            assert_eq!(store.exists("x").await, Ok(false), "{provider}");
        }
        let requests = requests.lock().unwrap();
        assert_eq!(requests.len(), 4, "{requests:?}");
        for pair in requests.chunks(2) {
            let is_login =
                pair[0].starts_with(start) && pair[0].contains(proof) && pair[0].contains("client_id=me");
            assert!(
                is_login && pair[1].contains("authorization: Bearer issued"),
                "{pair:?}"
            );
        }
    }
}

#[tokio::test]
async fn a_refused_login_names_the_client_and_is_retried() {
    let keys = [
        (CLIENT_SECRET, "wrong"),
        (CLIENT_ENDPOINT, "http://SERVER/t/oauth2/v2.0/token"),
    ];
    let (store, _) = with_oauth("ClientCredsTokenProvider", &keys).await;
    let error = store.exists("x").await.unwrap_err();
    let expected =
        format!("authentication failed for the OAuth client 'me' with the secret from '{CLIENT_SECRET}'");
    let is_explained =
        |text: &str| text.contains(&expected) && text.contains("invalid_client") && !text.contains("wrong");
    assert!(
        matches!(&error, StorageError::Unavailable(text) if is_explained(text)),
        "{error}"
    );
}

#[test]
fn the_most_specific_credential_applies() {
    let identity = |keys: &[&str], variables: &[(&str, &str)]| {
        let keys: Vec<(&str, &str)> = keys.iter().map(|key| (*key, SECRET)).collect();
        let opened = open(
            &Location::parse(URL).unwrap(),
            &properties(&keys, variables),
            &Default::default(),
        );
        opened.map(|(_, identity)| identity)
    };
    let of_account = "fs.azure.account.key.a.blob.core.windows.net";
    let of_container = "fs.azure.sas.c.a.blob.core.windows.net";
    let of_other = "fs.azure.account.key.other.dfs.core.windows.net";
    let variable = [(KEY_VARIABLE, SECRET)];
    assert_eq!(
        identity(&[KEY, of_account], &variable),
        Ok(format!("the account key from '{of_account}'"))
    );
    assert_eq!(
        identity(&[KEY, of_container], &[]),
        Ok(format!("the SAS token from '{of_container}'"))
    );
    let expected = "the account key from the environment variable AZURE_STORAGE_KEY";
    assert_eq!(identity(&[of_other], &variable).unwrap(), expected);
    let pod = [
        (TOKEN_FILE_VARIABLE, "/token"),
        ("AZURE_CLIENT_ID", "me"),
        ("AZURE_TENANT_ID", "t"),
    ];
    assert_eq!(
        identity(&[], &pod).unwrap(),
        "the workload identity 'me' with the token in /token"
    );

    let missing = identity(&[of_other], &[]).unwrap_err().to_string();
    assert!(
        missing.contains("set 'fs.azure.account.key.a.dfs.core.windows.net'"),
        "{missing}"
    );
    for key in [
        ENCRYPTION[0],
        "fs.azure.account.auth.type",
        "fs.azure.account.keyprovider",
    ] {
        let error = identity(&[KEY, key], &[]).unwrap_err();
        let is_explained = |text: &str| text.contains(key) && !text.contains(SECRET);
        assert!(
            matches!(&error, StorageError::Invalid(text) if is_explained(text)),
            "{error}"
        );
    }
}

#[test]
fn the_blob_endpoint_has_tls_unless_it_is_switched_off() {
    let plain = [("fs.azure.always.use.https", "false")];
    for (url, keys, expected) in [
        (URL, &plain[..0], "https://a.blob.core.windows.net"),
        (URL, &plain[..], "http://a.blob.core.windows.net"),
        (
            "abfss://c@a.dfs.core.usgovcloudapi.net",
            &plain[..],
            "https://a.blob.core.usgovcloudapi.net",
        ),
        ("wasbs://c@a", &plain[..], "https://a.blob.core.windows.net"),
    ] {
        let location = Location::parse(url).unwrap();
        let hadoop = properties(keys, &[]);
        assert_eq!(
            AzureContainer::new(&location, &hadoop).endpoint().unwrap(),
            expected
        );
    }
}
