//! The sink against responses that S3, Azure and Google give and the store in memory does not, from the test's own server.
#![allow(clippy::unwrap_used)]

use super::{COLUMNS, JOB, SinkHarness, prepare, rows, scope};
use crate::sink::names::WriterNames;
use holdfast_base::testing::{sink_context, test_table};
use holdfast_common::config::Configuration;
use holdfast_common::{AttemptId, CheckpointId};
use holdfast_dataflow::connector::{Committable, ConnectorErrorKind, Sink, SinkContext};
use holdfast_storage::StoreSettings;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

const S3: &str = "s3://b/out";
const AZURE: &str = "abfs://b@a.dfs.core.windows.net/out";
const VERSION_HEADERS: &str = "ETag: \"1\"\r\nLast-Modified: Mon, 01 Jan 2024 00:00:00 GMT";

/// A sink into a store that answers by a request's first line.
fn sink(path: &str, answer: impl Fn(&str) -> (u16, String) + Send + 'static) -> Arc<dyn Sink> {
    sink_by_body(path, move |request, _| answer(request))
}

/// The same by a request's first line and its body. A request for a range gets the whole answer as that range.
fn sink_by_body(path: &str, answer: impl Fn(&str, &str) -> (u16, String) + Send + 'static) -> Arc<dyn Sink> {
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
            let mut sent = vec![0; length.unwrap_or(0)];
            stream.read_exact(&mut sent).unwrap();
            let (status, body) = answer(&head[0], &String::from_utf8_lossy(&sent));
            let length = body.len();
            let status = match status == 200 && head.iter().any(|line| line.starts_with("range: ")) {
                true => format!("206 x\r\nContent-Range: bytes 0-{}/{length}", length - 1),
                false => format!("{status} x"),
            };
            let body = if head[0].starts_with("HEAD") { "" } else { &body };
            let answer = format!(
                "HTTP/1.1 {status}\r\nConnection: close\r\n{VERSION_HEADERS}\r\nContent-Length: {length}\r\n\r\n{body}"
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
        (AZURE, 400, "InvalidBlockList", "BlobNotFound"),
    ] {
        let (missing, found) = (refusal(404, no_object), (200, "0,\"a,0\"\n1,\n".to_owned()));
        let of_proxy = (404, "a proxy's page".to_owned());
        for (object, copy, is_repeated, is_done) in [
            (&missing, &found, true, false),
            (&found, &found, false, true),
            (&missing, &missing, false, false),
            (&of_proxy, &found, false, false),
            (&missing, &of_proxy, false, false),
        ] {
            let kind = match *object == missing && *copy == missing {
                true => ConnectorErrorKind::TransactionLost { is_partial: true },
                false => ConnectorErrorKind::Io,
            };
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
            let error = sink.commit(CheckpointId(1), &prepared_at(path)).err();
            let requests = requests.lock().unwrap();
            let text = format!("{error:?} after {requests:?}");
            assert_eq!(error.is_none(), is_done, "{text}");
            assert_eq!(
                requests.iter().any(|request| is_deletion(request)),
                is_done,
                "{text}"
            );
            assert!(error.iter().all(|error| error.kind == kind), "{text}");
            // Azure begins an upload without a request.
            let is_upload =
                |request: &String| request.contains("?uploads") || request.contains("comp=block&");
            assert_eq!(requests.iter().any(is_upload), is_repeated, "{text}");
        }
    }
}

fn is_deletion(request: &str) -> bool {
    request.starts_with("DELETE") || request.contains("?delete") || request.contains("comp=batch")
}

#[test]
fn lost_blocks_of_a_blob_are_sent_again_and_committed() {
    const CONTENT: &str = "0,\"a,0\"\n1,\n";
    let writes = Arc::new(Mutex::new(Vec::new()));
    let seen = writes.clone();
    let sink = sink_by_body(AZURE, move |request, body| {
        let mut seen = seen.lock().unwrap();
        if request.starts_with("GET") || request.starts_with("HEAD") {
            return match request.contains("staged") {
                true => (200, CONTENT.to_owned()),
                false => refusal(404, "BlobNotFound"),
            };
        }
        seen.push((request.to_owned(), body.to_owned()));
        match seen.len() {
            1 => refusal(400, "InvalidBlockList"),
            _ if is_deletion(request) => refusal(403, "AuthorizationPermissionMismatch"),
            _ => (201, String::new()),
        }
    });
    sink.commit(CheckpointId(1), &prepared_at(AZURE)).unwrap();
    let writes = writes.lock().unwrap();
    let [lost, block, list, deletion] = &writes[..] else {
        panic!("{writes:?}");
    };
    assert!(block.0.contains("comp=block&") && block.1 == CONTENT, "{block:?}");
    assert!(list.0 == lost.0 && list.1 != lost.1, "{list:?}");
    assert_eq!(list.1.matches("<Uncommitted>").count(), 1, "{list:?}");
    assert!(is_deletion(&deletion.0), "{deletion:?}");
}

#[test]
fn a_bucket_that_refuses_deletions_gets_no_copies_and_stops_no_commit_or_recovery() {
    let hidden = Arc::new(Mutex::new(Vec::new()));
    let written = hidden.clone();
    let sink = sink_by_body(S3, move |request, body| {
        let mut written = written.lock().unwrap();
        let answer = if is_deletion(request) {
            return refusal(403, "AccessDenied");
        } else if request.starts_with("PUT") && request.contains("staged") {
            written.push((request.split(' ').nth(1).unwrap().replace("/b/", ""), body.len()));
            String::new()
        } else if request.contains("list-type") {
            let listed = written
                .iter()
                .filter(|_| request.contains("staged") && !request.contains("ledger"));
            let entry = |(key, _): &(String, usize)| {
                format!(
                    "<Contents><Key>{key}</Key><Size>0</Size><LastModified>2024-01-01T00:00:00Z</LastModified></Contents>"
                )
            };
            format!(
                "<ListBucketResult>{}</ListBucketResult>",
                String::from_iter(listed.map(entry))
            )
        } else {
            "<Result><UploadId>u</UploadId><ETag>1</ETag></Result>".to_owned()
        };
        (200, answer)
    });
    let tmp_dir = tempfile::tempdir().unwrap();
    let context = SinkContext {
        job: JOB,
        attempt: AttemptId(1),
        tmp_dir: tmp_dir.path().to_owned(),
        ..sink_context()
    };
    let mut writer = sink.writer(context.clone()).unwrap();
    for checkpoint in [1, 2] {
        writer.write(&rows(0..2)).unwrap();
        sink.commit_in(&scope(checkpoint), &prepare(&mut *writer, checkpoint))
            .unwrap();
    }
    let hidden = hidden.lock().unwrap().clone();
    let [(probe, 0)] = &hidden[..] else {
        panic!("{hidden:?}");
    };
    let warnings = context.warnings.list();
    assert!(warnings[0].example.contains(probe), "{warnings:?}");
    // The permission was revoked after this copy had been written.
    sink.commit_in(&scope(3), &prepared_at(S3)).unwrap();
    assert_eq!(sink.recover(JOB, AttemptId(2), Some(CheckpointId(3))), Ok(()));
}
