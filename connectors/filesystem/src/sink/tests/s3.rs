//! The sink against answers that S3 gives and the store in memory does not, from a server of the test's own.
#![allow(clippy::unwrap_used)]

use super::{COLUMNS, JOB, SinkHarness, prepare, rows};
use holdfast_base::testing::test_table;
use holdfast_common::config::Configuration;
use holdfast_common::{AttemptId, CheckpointId};
use holdfast_dataflow::connector::{ConnectorErrorKind, Sink};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A sink into `s3://b/out` of a store that answers by a request's first line.
fn sink(answer: impl Fn(&str) -> (u16, String) + Send + 'static) -> Arc<dyn Sink> {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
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
            let answer =
                format!("HTTP/1.1 {status} x\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}");
            stream.get_mut().write_all(answer.as_bytes()).unwrap();
        }
    });
    let settings = [
        ("s3.endpoint", endpoint.as_str()),
        ("s3.access-key", "k"),
        ("s3.secret-key", "s"),
    ];
    let table = test_table(
        "filesystem",
        &[("path", "s3://b/out"), ("format", "csv")],
        &COLUMNS,
    );
    let s3 = holdfast_storage::S3Settings::from_config(&Configuration::from_pairs(settings).unwrap());
    crate::sink::create(&table, &s3.unwrap()).unwrap()
}

#[test]
fn a_foreign_object_with_an_invalid_path_does_not_stop_a_recovery() {
    static LISTED: AtomicBool = AtomicBool::new(false);
    let sink = sink(|request| {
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
fn an_upload_that_the_store_is_still_completing_is_not_called_lost() {
    static MADE: AtomicBool = AtomicBool::new(false);
    let harness = SinkHarness::new(Some("memory://"), &[]);
    let mut writer = harness.writer(1, 0);
    writer.write(&rows(0..2)).unwrap();
    let committables = prepare(&mut *writer, 1);
    harness.sink.commit(CheckpointId(1), &committables).unwrap();
    let content: String = harness.visible().into_values().collect();
    let sink = sink(
        move |request| match (request.starts_with("POST"), MADE.load(Ordering::SeqCst)) {
            (true, _) => (404, "<Error><Code>NoSuchUpload</Code></Error>".to_owned()),
            (false, false) => (404, "<Error><Code>NoSuchKey</Code></Error>".to_owned()),
            (false, true) => (200, content.clone()),
        },
    );
    let error = sink.commit(CheckpointId(1), &committables).unwrap_err();
    assert!(
        error.kind == ConnectorErrorKind::Io && error.message.contains("may still be completing it"),
        "{error}"
    );
    MADE.store(true, Ordering::SeqCst);
    assert_eq!(sink.commit(CheckpointId(1), &committables), Ok(()));
}
