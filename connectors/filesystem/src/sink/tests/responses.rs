//! The sink against responses that S3, Azure and Google give and the store in memory does not, from the test's own server.
#![allow(clippy::unwrap_used)]

use super::{COLUMNS, JOB, SinkHarness, prepare, rows};
use crate::sink::names::WriterNames;
use holdfast_base::testing::test_table;
use holdfast_common::config::Configuration;
use holdfast_common::{AttemptId, CheckpointId};
use holdfast_dataflow::connector::{CommitScope, ConnectorErrorKind, Sink};
use holdfast_storage::StoreSettings;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

const S3: &str = "s3://b/out";
const VERSION_HEADERS: &str = "ETag: \"1\"\r\nLast-Modified: Mon, 01 Jan 2024 00:00:00 GMT";

/// A sink into a store that answers by a request's first line.
fn sink(path: &str, answer: impl Fn(&str) -> (u16, String) + Send + 'static) -> Arc<dyn Sink> {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten().map(BufReader::new) {
            let head: Vec<String> = stream
                .by_ref()
                .lines()
                .map(Result::unwrap)
                .take_while(|line| !line.is_empty())
                .collect();
            let length = head
                .iter()
                .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            stream.read_exact(&mut vec![0; length.unwrap_or(0)]).unwrap();
            let (status, body) = answer(&head[0]);
            let length = body.len();
            let body = if head[0].starts_with("HEAD") { "" } else { &body };
            let answer = format!(
                "HTTP/1.1 {status} x\r\nConnection: close\r\n{VERSION_HEADERS}\r\nContent-Length: {length}\r\n\r\n{body}"
            );
            stream.get_mut().write_all(answer.as_bytes()).unwrap();
        }
    });
    let endpoint = format!("http://{address}");
    let settings = [
        ("s3.endpoint", endpoint.as_str()),
        ("s3.access-key", "k"),
        ("s3.secret-key", "s"),
        ("s3.region", "us-east-1"),
        ("fs.azure.abfs.endpoint", address.as_str()),
        ("fs.azure.always.use.https", "false"),
        ("fs.azure.account.key", "a2V5"),
        ("fs.gs.storage.root.url", endpoint.as_str()),
        ("fs.gs.auth.type", "UNAUTHENTICATED"),
    ];
    let table = test_table("filesystem", &[("path", path), ("format", "csv")], &COLUMNS);
    let stores = StoreSettings::from_config(&Configuration::from_pairs(settings).unwrap());
    crate::sink::create(&table, &stores.unwrap()).unwrap()
}

#[test]
fn a_foreign_object_with_an_invalid_path_does_not_stop_a_recovery() {
    static LISTED: AtomicBool = AtomicBool::new(false);
    let sink = sink(S3, |request| {
        LISTED.store(true, Ordering::SeqCst);
        let prefix = request
            .split(['?', '&', ' '])
            .find_map(|part| part.strip_prefix("prefix="));
        let contents = match "out%2Fraw%2F%2Fx".starts_with(prefix.unwrap_or_default()) {
            true => {
                "<Contents><Key>out/raw//x</Key><Size>1</Size><LastModified>2024-01-01T00:00:00Z</LastModified></Contents>"
            }
            false => "",
        };
        (200, format!("<ListBucketResult>{contents}</ListBucketResult>"))
    });
    assert_eq!(sink.recover(JOB, AttemptId(2), Some(CheckpointId(1))), Ok(()));
    assert!(LISTED.load(Ordering::SeqCst));
}

#[test]
fn a_recovery_ends_although_the_store_ignores_the_offset_of_a_listing() {
    static CONTINUED: AtomicBool = AtomicBool::new(false);
    let known = WriterNames::new(JOB, "sink", AttemptId(1), 0, "csv").committed(CheckpointId(1), 0);
    let sink = sink(S3, move |request| {
        if request.contains("continuation-token=") {
            CONTINUED.store(true, Ordering::SeqCst);
            return (200, "<ListBucketResult></ListBucketResult>".to_owned());
        }
        let page = format!(
            "<ListBucketResult><Contents><Key>out/{known}</Key><Size>1</Size><LastModified>2024-01-01T00:00:00Z</LastModified>\
             </Contents><NextContinuationToken>t</NextContinuationToken></ListBucketResult>"
        );
        (200, page)
    });
    assert_eq!(sink.recover(JOB, AttemptId(2), Some(CheckpointId(1))), Ok(()));
    assert!(CONTINUED.load(Ordering::SeqCst));
}

/// Each store refuses to complete an upload twice, in the words of its documentation.
#[test]
fn an_upload_that_the_store_is_still_completing_is_not_called_lost() {
    let harness = SinkHarness::new(Some("memory://"), &[]);
    let mut writer = harness.writer(1, 0);
    writer.write(&rows(0..2)).unwrap();
    let committables = prepare(&mut *writer, 1);
    harness.sink.commit(CheckpointId(1), &committables).unwrap();
    for (path, status, no_upload, no_object) in [
        (S3, 404, "NoSuchUpload", "NoSuchKey"),
        ("gs://b/out", 404, "NoSuchUpload", "NoSuchKey"),
        (
            "abfs://b@a.dfs.core.windows.net/out",
            400,
            "InvalidBlockList",
            "BlobNotFound",
        ),
    ] {
        let is_complete = Arc::new(AtomicBool::new(false));
        let (content, has_object) = (harness.content(), is_complete.clone());
        let sink = sink(path, move |request| {
            let is_completion = request.contains("uploadId=") || request.contains("comp=blocklist");
            match (is_completion, has_object.load(Ordering::SeqCst)) {
                (true, _) => (status, format!("<Error><Code>{no_upload}</Code></Error>")),
                (false, false) => (404, format!("<Error><Code>{no_object}</Code></Error>")),
                (false, true) => (200, content.clone()),
            }
        });
        let error = sink.commit(CheckpointId(1), &committables).unwrap_err();
        assert!(
            error.kind == ConnectorErrorKind::Io && error.message.contains("may still be completing it"),
            "{error}"
        );
        is_complete.store(true, Ordering::SeqCst);
        assert_eq!(sink.commit(CheckpointId(1), &committables), Ok(()), "{path}");
    }
}

#[test]
fn an_upload_without_its_parts_is_lost_only_if_the_store_has_no_object() {
    let harness = SinkHarness::new(Some("memory://"), &[]);
    let mut writer = harness.writer(1, 0);
    writer.write(&rows(0..2)).unwrap();
    let committables = prepare(&mut *writer, 1);
    harness.sink.commit(CheckpointId(1), &committables).unwrap();
    let missing = "<Error><Code>NoSuchKey</Code></Error>".to_owned();
    for (object, expected) in [
        (
            (404, missing),
            Err(ConnectorErrorKind::TransactionLost { is_partial: false }),
        ),
        ((404, "a proxy's page".to_owned()), Err(ConnectorErrorKind::Io)),
        ((200, harness.content()), Ok(())),
    ] {
        let sink = sink(S3, move |request| match request.contains("uploadId=") {
            true => (400, "<Error><Code>InvalidPart</Code></Error>".to_owned()),
            false => object.clone(),
        });
        let result = sink.commit(CheckpointId(1), &committables);
        assert_eq!(result.map_err(|error| error.kind), expected);
    }
}

#[test]
fn an_upload_that_minio_no_longer_knows_is_lost_unless_its_commit_may_be_old() {
    let harness = SinkHarness::new(Some("memory://"), &[]);
    let mut writer = harness.writer(1, 0);
    writer.write(&rows(0..2)).unwrap();
    let mut committables = prepare(&mut *writer, 1);
    let mut record: serde_json::Value = serde_json::from_slice(&committables[0].data).unwrap();
    record["upload"] =
        "MDgxODVkYjQtM2EyZC00NzlmLTk3N2ItYjdlMGJhODE3MmIyLmJmNzU3MGY5LThjMWEtNDkxMS1iZmYyLWY4YWM5ZGNhZjExOA"
            .into();
    committables[0].data = record.to_string().into();
    let sink = sink(S3, |request| match request.contains("uploadId=") {
        true => (404, "<Error><Code>NoSuchUpload</Code></Error>".to_owned()),
        false => (404, "<Error><Code>NoSuchKey</Code></Error>".to_owned()),
    });
    let lost = ConnectorErrorKind::TransactionLost { is_partial: false };
    for (is_newest, expected) in [(true, lost), (false, ConnectorErrorKind::Io)] {
        let scope = CommitScope {
            is_newest,
            ..CommitScope::default()
        };
        assert_eq!(sink.commit_in(&scope, &committables).unwrap_err().kind, expected);
    }
}
