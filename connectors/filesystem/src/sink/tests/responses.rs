//! The sink against responses that S3, Azure and Google give and the store in memory does not, from the test's own server.
#![allow(clippy::unwrap_used)]

use super::{COLUMNS, JOB, SinkHarness, prepare, rows};
use crate::sink::names::WriterNames;
use holdfast_base::testing::test_table;
use holdfast_common::config::Configuration;
use holdfast_common::{AttemptId, CheckpointId};
use holdfast_dataflow::connector::{Committable, ConnectorErrorKind, Sink};
use holdfast_storage::StoreSettings;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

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

fn refusal(status: u16, code: &str) -> (u16, String) {
    (status, format!("<Error><Code>{code}</Code></Error>"))
}

/// The committable of a file with two rows, as if it had been prepared at `path`.
fn prepared_at(path: &str) -> Vec<Committable> {
    let harness = SinkHarness::new(Some("memory://"), &[]);
    let mut writer = harness.writer(1, 0);
    writer.write(&rows(0..2)).unwrap();
    let mut committables = prepare(&mut *writer, 1);
    let record = String::from_utf8_lossy(&committables[0].data).replace(&harness.path, path);
    committables[0].data = record.into();
    committables
}

/// Each store refuses a lost upload in the words of its documentation.
#[test]
fn a_lost_upload_is_repeated_only_if_the_store_has_its_copy_and_no_object() {
    for (path, status, no_upload, no_object) in [
        (S3, 404, "NoSuchUpload", "NoSuchKey"),
        (S3, 400, "InvalidPart", "NoSuchKey"),
        ("gs://b/out", 404, "NoSuchUpload", "NoSuchKey"),
        (
            "abfs://b@a.dfs.core.windows.net/out",
            400,
            "InvalidBlockList",
            "BlobNotFound",
        ),
    ] {
        let (missing, found) = (refusal(404, no_object), (200, "0,\"a,0\"\n1,\n".to_owned()));
        let of_proxy = (404, "a proxy's page".to_owned());
        for (object, copy, is_repeated, is_done) in [
            (&missing, &found, true, false),
            (&found, &found, false, true),
            (&missing, &missing, false, true),
            (&of_proxy, &found, false, false),
            (&missing, &of_proxy, false, false),
        ] {
            let requests = Arc::new(Mutex::new(Vec::new()));
            let (object, copy, seen) = (object.clone(), copy.clone(), requests.clone());
            let sink = sink(path, move |request| {
                let mut seen = seen.lock().unwrap();
                seen.push(request.to_owned());
                let is_read = request.starts_with("GET") || request.starts_with("HEAD");
                match (is_read, request.contains("staged")) {
                    _ if seen.len() == 1 => refusal(status, no_upload),
                    (true, true) => copy.clone(),
                    (true, false) => object.clone(),
                    // The test ends at the first write after the completion: the new upload, or the copy's deletion.
                    (false, _) => refusal(400, "Refused"),
                }
            });
            let error = sink.commit(CheckpointId(1), &prepared_at(path)).unwrap_err();
            let text = format!("{error} after {:?}", requests.lock().unwrap());
            assert_eq!(error.kind, ConnectorErrorKind::Io, "{text}");
            assert_eq!(error.message.contains("delete"), is_done, "{text}");
            // Azure begins an upload without a request, and so first reads a range of the copy.
            let reads_of_copy = requests
                .lock()
                .unwrap()
                .iter()
                .filter(|r| r.starts_with("GET") && r.contains("staged"))
                .count();
            assert_eq!(
                error.message.contains("begin the upload") || reads_of_copy > 1,
                is_repeated,
                "{text}"
            );
        }
    }
}
