//! What administrators and other writers do: ingest pipelines, read-only indexes, rollovers, shared documents, and stalls.

use super::mock::{MockReply, MockSearchServer};
use super::requests::{DEAD_LETTERS, OK, TestWriter};
use super::table;
use arrow::array::{Array, ArrayRef, MapArray, StringArray};
use arrow::record_batch::RecordBatch;
use holdfast_base::factory::ConnectorFactory as _;
use holdfast_base::testing::sink_context;
use holdfast_common::CheckpointId;
use holdfast_dataflow::connector::{ConnectorErrorKind, Readiness};
use holdfast_dataflow::rejection::RecordOrigin;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

fn reply(body: Value) -> MockReply {
    MockReply::Whole(200, body.to_string().leak())
}

/// A bulk response with these items.
fn items(items: &[Value]) -> MockReply {
    let items: Vec<Value> = items.iter().map(|item| json!({"any": item})).collect();
    reply(json!({"items": items}))
}

fn failed(status: u16, kind: &str, reason: &str) -> Value {
    json!({"status": status, "error": {"type": kind, "reason": reason}})
}

fn answered(index: &str, status: u16, result: &str) -> Value {
    json!({"status": status, "_index": index, "result": result})
}

/// The alias `i` after a rollover to `i-000002`.
fn rolled_over(older: &str) -> MockReply {
    reply(json!({older: {"aliases": {"i": {}}}, "i-000002": {"aliases": {"i": {"is_write_index": true}}}}))
}

/// The response to lookups.
fn lookups(found: &[bool]) -> MockReply {
    let documents: Vec<Value> = found.iter().map(|found| json!({"found": found})).collect();
    reply(json!({"docs": documents}))
}

fn dead_letters(sink: &TestWriter) -> Vec<RecordOrigin> {
    let letters = sink.context.rejections.take_dead_letters(u64::MAX);
    letters.into_iter().map(|letter| letter.origin).collect()
}

#[test]
fn a_fault_of_one_document_is_a_dead_letter_and_an_outage_is_retried() {
    let blocked = |block: &str| failed(403, "cluster_block_exception", &format!("blocked by: [{block}];"));
    let of_processor =
        json!({"status": 500, "error": {"type": "exception", "header": {"processor_type": "grok"}}});
    for (item, is_dead_letter) in [
        (failed(500, "fail_processor_exception", "negative"), true),
        (of_processor, true),
        (blocked("FORBIDDEN/8/index write (api)"), true),
        (failed(400, "index_closed_exception", "closed"), true),
        (failed(500, "node_disconnected_exception", "gone"), false),
        (
            blocked("FORBIDDEN/12/index read-only / allow delete (api)"),
            false,
        ),
    ] {
        let server = MockSearchServer::start([items(&[item.clone(), json!({"status": 201})])], None);
        let mut sink = TestWriter::new(&server.url(), 0, &[("index", "i-{v}")], DEAD_LETTERS);
        sink.write("+1=a +2=b").checkpoint().unwrap();
        let found = (dead_letters(&sink), server.summary()[1..].join(";"));
        let expected = match is_dead_letter {
            true => (vec![RecordOrigin::Row(0)], String::new()),
            false => (Vec::new(), "create i-a/=a".to_owned()),
        };
        assert_eq!(found, expected, "{item}");
    }
}

#[test]
fn a_block_of_the_only_index_or_of_the_cluster_skips_no_row() {
    for (index, block) in [
        ("i", "FORBIDDEN/8/index write (api)"),
        ("i-{v}", "FORBIDDEN/6/cluster read-only (api)"),
    ] {
        let server = MockSearchServer::start([items(&[failed(403, "cluster_block_exception", block)])], None);
        let mut sink = TestWriter::new(&server.url(), 1, &[("index", index)], DEAD_LETTERS);
        sink.write("+1=a").checkpoint().unwrap_err();
        assert_eq!(sink.context.rejections.failed(), Some(RecordOrigin::Table));
    }
}

#[test]
fn a_document_for_which_the_whole_request_is_refused_is_found_by_halving() {
    let refusal = || MockReply::Whole(400, r#"{"error":{"type":"x_content_parse_exception"}}"#);
    let server = MockSearchServer::start([refusal(), MockReply::Items(vec![OK]), refusal()], None);
    let mut sink = TestWriter::new(&server.url(), 1, &[], DEAD_LETTERS);
    sink.write("+1=a +2=b +3=c").checkpoint().unwrap();
    assert_eq!(
        server.summary()[1..],
        ["update i/1=a", "update i/2=b", "update i/3=c"]
    );
    assert_eq!(dead_letters(&sink), [RecordOrigin::Row(1)]);
}

#[test]
fn the_values_of_a_row_with_a_map_are_written_by_an_update_that_pipelines_see() {
    let values = StringArray::from(vec!["paid"]);
    let tags = MapArray::new_from_strings(["step"].into_iter(), &values, &[0, 1]).unwrap();
    let key: ArrayRef = Arc::new(StringArray::from(vec!["1"]));
    let server = MockSearchServer::start(
        [MockReply::Items(vec![(404, "document_missing_exception"), OK])],
        None,
    );
    let columns = [("k", key.data_type().clone()), ("tags", tags.data_type().clone())];
    let spec = table(&[("hosts", server.url().as_str())], &columns, 1);
    let sink = crate::ELASTICSEARCH_7.sink(&spec, &Default::default()).unwrap();
    let mut writer = sink.writer(sink_context()).unwrap();
    let rows = RecordBatch::try_new(spec.schema.clone(), vec![key, Arc::new(tags)]).unwrap();
    writer.write(&rows).unwrap();
    writer.prepare(CheckpointId(1)).unwrap()().unwrap();
    let requests = server.requests();
    let lines = requests.iter().flat_map(|request| request.body.lines());
    let lines: Vec<Value> = lines.map(|line| serde_json::from_str(line).unwrap()).collect();
    let row = json!({"k": "1", "tags": {"step": "paid"}});
    assert_eq!(lines.len(), 4);
    assert_eq!(
        lines[1]["script"]["params"],
        json!({"columns": ["tags"], "doc": row})
    );
    assert_eq!(lines[1].get("upsert"), None);
    assert_eq!(lines[3], json!({"doc_as_upsert": true, "doc": row}));
}

#[test]
fn an_update_deletes_its_document_only_if_it_leaves_the_index() {
    let server = MockSearchServer::start([], None);
    let options = [
        ("index", "i-{v}"),
        ("json.encode.ignore-null-fields", "true"),
        ("sink.bulk-flush.max-actions", "1"),
    ];
    let mut sink = TestWriter::keyed(&server, &options);
    // A flush comes between the halves of the first update.
    sink.write("+0=a <1=a").writer.poll(0).unwrap();
    sink.write("+1=a <2=a +2=b <3=a").checkpoint().unwrap();
    assert_eq!(
        server.summary(),
        [
            "update i-a/0=a",
            "update i-a/1=a",
            "delete i-a/2=",
            "update i-b/2=b",
            "delete i-a/3="
        ]
    );
}

#[test]
fn a_retraction_without_a_new_row_does_not_wait_for_a_checkpoint() {
    let server = MockSearchServer::start([], None);
    let mut sink = TestWriter::keyed(&server, &[("index", "i-{v}")]);
    let due_in = |ms| Ok(Readiness::Ready(Some(Duration::from_millis(ms))));
    assert_eq!(sink.write("<1=a").writer.poll(0), due_in(250));
    assert_eq!(sink.writer.poll(250), due_in(250));
    assert_eq!(sink.writer.poll(500), due_in(1_000));
    assert_eq!(sink.writer.poll(1_500), Ok(Readiness::Ready(None)));
    sink.write("+2=a").checkpoint().unwrap();
    assert_eq!(server.summary(), ["delete i-a/1=", "update i-a/2=a"]);
}

#[test]
fn after_a_rollover_a_change_finds_its_document_in_the_older_index() {
    let replies = [
        items(&[
            answered("i-000002", 201, "created"),
            answered("i-000002", 404, "not_found"),
            answered("i-000002", 201, "created"),
        ]),
        rolled_over("i-000001"),
        lookups(&[true, true, true, false, false, true]),
    ];
    let server = MockSearchServer::start(replies, None);
    let mut sink = TestWriter::keyed(&server, &[]);
    sink.write("+1=b -2=a +3=a").checkpoint().unwrap();
    assert_eq!(
        server.summary()[1..],
        [
            "GET /_alias/i",
            "POST /_mget",
            "update i-000001/1=b, delete i-000002/1=, delete i-000001/2=, update i/3=a"
        ]
    );
    assert_eq!(sink.warnings(), [0; 0]);
}

#[test]
fn a_change_finds_its_document_in_the_shrunk_index_that_has_replaced_the_older_one() {
    let replies = [
        items(&[answered("i-000002", 201, "created")]),
        rolled_over("i-000001"),
        reply(json!({"docs": [{"error": {"type": "index_not_found_exception"}}, {"found": true}]})),
        rolled_over("shrink-i-000001"),
        lookups(&[true, true]),
    ];
    let server = MockSearchServer::start(replies, None);
    let mut sink = TestWriter::keyed(&server, &[]);
    sink.write("+1=b").checkpoint().unwrap();
    assert_eq!(
        server.summary()[3..],
        [
            "GET /_alias/i",
            "POST /_mget",
            "update shrink-i-000001/1=b, delete i-000002/1="
        ]
    );
    assert_eq!(sink.warnings(), [0; 0]);
}

#[test]
fn a_second_document_from_a_request_without_an_answer_is_deleted() {
    let replies = [
        MockReply::Nothing,
        // The first request has created it.
        items(&[answered("i-000002", 200, "noop")]),
        rolled_over("i-000001"),
        lookups(&[true, true]),
    ];
    let server = MockSearchServer::start(replies, None);
    TestWriter::keyed(&server, &[])
        .write("+1=b")
        .checkpoint()
        .unwrap();
    assert_eq!(server.summary()[4..], ["update i-000001/1=b, delete i-000002/1="]);
}

#[test]
fn a_change_that_a_read_only_older_index_refuses_blocks_until_it_is_accepted() {
    let blocked = failed(
        403,
        "cluster_block_exception",
        "blocked by: [FORBIDDEN/8/index write (api)];",
    );
    let refused = || {
        [
            items(&[
                answered("i-000002", 201, "created"),
                answered("i-000002", 404, "not_found"),
            ]),
            rolled_over("i-000001"),
            lookups(&[true, true, true, false]),
            items(&[
                blocked.clone(),
                answered("i-000002", 200, "deleted"),
                blocked.clone(),
            ]),
        ]
    };
    let server = MockSearchServer::start(refused(), None);
    let error = TestWriter::keyed(&server, &[])
        .write("+1=b -2=a")
        .checkpoint()
        .unwrap_err();
    // The last request has deleted the second document.
    assert_eq!(
        server.summary()[3..],
        ["update i-000001/1=b, delete i-000002/1=, delete i-000001/2="]
    );
    let later = [
        lookups(&[false, false]),
        MockReply::Items(vec![OK; 2]),
        lookups(&[true, true]),
    ];
    let server = MockSearchServer::start(refused().into_iter().chain(later), None);
    let mut sink = TestWriter::accepting(&server, 1, &error);
    sink.write("+1=b -2=a").checkpoint().unwrap();
    // The block is lifted.
    sink.write("+1=c").checkpoint().unwrap();
    assert_eq!(
        server.summary()[3..],
        [
            "update i-000001/1=b, delete i-000002/1=, delete i-000001/2=",
            "POST /_mget",
            "update i/1=b, delete i/2=",
            "POST /_mget",
            "update i-000001/1=c, update i-000002/1=c"
        ]
    );
    assert_eq!(sink.warnings(), [2]);
    let example = sink.context.warnings.list().remove(0).example;
    assert!(
        example.contains("remove the write block of 'i-000001'"),
        "{example}"
    );
    assert!(example.contains("the document '1'"), "{example}");
}

#[test]
fn a_change_finds_its_document_in_the_oldest_of_many_indexes_behind_a_filter_and_a_routing() {
    let member = |number: usize| {
        let alias =
            json!({"is_write_index": number == 40, "filter": {"term": {"k": "1"}}, "index_routing": "r"});
        (format!("i-{number:06}"), json!({"aliases": {"i": alias}}))
    };
    let replies = [
        items(&[answered("i-000040", 201, "created")]),
        reply(Value::Object((1..=40).map(member).collect())),
        lookups(&Vec::from_iter(
            (1..=40).map(|number| number == 1 || number == 40),
        )),
    ];
    let server = MockSearchServer::start(replies, None);
    let mut sink = TestWriter::keyed(&server, &[]);
    sink.write("+1=b").checkpoint().unwrap();
    assert_eq!(server.summary()[3..], ["update i-000001/1=b, delete i-000040/1="]);
    let requests = server.requests();
    let routed = requests
        .iter()
        .map(|request| request.body.matches(r#""routing":"r""#).count());
    assert_eq!(Vec::from_iter(routed), [0, 0, 40, 2]);
    assert_eq!(sink.warnings(), [0; 0]);
}

#[test]
fn a_change_that_misses_its_document_blocks_if_a_rollover_has_left_indexes_that_cannot_be_searched() {
    for (changes, index, status, result, blocks) in [
        (">1=b", "i-000002", 201, "created", true),
        ("-1=b", "i-000002", 404, "not_found", true),
        (">1=b", "i-000002", 200, "updated", false),
        ("+1=a >1=b", "i-000002", 201, "created", false),
        (">1=b", "i-000001", 201, "created", false),
        (">1=b", "i-202401", 201, "created", false),
    ] {
        let without_write_index = reply(json!({index: {"aliases": {"i": {}}}}));
        for listing in [MockReply::Whole(403, ""), without_write_index] {
            let server = MockSearchServer::start([items(&[answered(index, status, result)]), listing], None);
            let outcome = TestWriter::keyed(&server, &[]).write(changes).checkpoint();
            let kind = outcome.err().map(|error| error.kind);
            assert_eq!(
                kind,
                blocks.then_some(ConnectorErrorKind::Loss),
                "{changes}: {index} {result}"
            );
        }
    }
}

#[test]
fn an_alias_that_has_rolled_over_without_is_write_index_gets_a_warning() {
    for (index, alias, expected) in [
        ("i-000002", json!({}), 1),
        ("i-000002", json!({"is_write_index": true}), 0),
        ("i-000001", json!({}), 0),
        ("i_v2", json!({}), 0),
    ] {
        let replies = [
            items(&[answered(index, 201, "created")]),
            reply(json!({index: {"aliases": {"i": alias}}})),
        ];
        let server = MockSearchServer::start(replies, None);
        let mut sink = TestWriter::keyed(&server, &[]);
        sink.write("+1=b").checkpoint().unwrap();
        let listings = if index == "i-000002" { 2 } else { 1 };
        let requests = ["update i/1=b", "GET /_alias/i", "GET /i-*/_alias"];
        assert_eq!(server.summary(), requests[..=listings]);
        let warnings = sink.context.warnings.list();
        assert_eq!(warnings.len(), expected, "{index}: {alias}");
        for warning in warnings {
            let advice = "set is_write_index for 'i-000002', and add the older indexes to the alias";
            assert!(warning.example.ends_with(advice), "{warning}");
        }
    }
}

#[test]
fn behind_an_unnumbered_write_index_an_update_of_an_older_document_blocks_until_it_is_accepted() {
    let start = |result: &str, found: [bool; 2]| {
        let members =
            json!({"i_v1": {"aliases": {"i": {}}}, "i_v2": {"aliases": {"i": {"is_write_index": true}}}});
        let replies = [
            items(&[answered("i_v2", 200, result)]),
            reply(members),
            lookups(&found),
        ];
        MockSearchServer::start(replies, None)
    };
    for (change, result, found, expected) in [
        ("+1=b", "created", [false, true], "update i/1=b"),
        // A reindex has copied the document.
        (
            "+1=b",
            "updated",
            [true, true],
            "update i_v1/1=b, update i_v2/1=b",
        ),
        ("-1=b", "not_found", [true, false], "delete i_v1/1="),
    ] {
        let server = start(result, found);
        TestWriter::keyed(&server, &[])
            .write(change)
            .checkpoint()
            .unwrap();
        assert_eq!(server.summary()[3..], [expected]);
    }
    let server = start("created", [true, true]);
    let error = TestWriter::keyed(&server, &[])
        .write("+1=b")
        .checkpoint()
        .unwrap_err();
    assert_eq!(server.summary()[3..], ["delete i_v2/1="]);
    let server = start("created", [true, true]);
    TestWriter::accepting(&server, 1, &error)
        .write("+1=b")
        .checkpoint()
        .unwrap();
    assert_eq!(server.summary()[3..], ["update i_v1/1=b, delete i_v2/1="]);
}

#[test]
fn a_change_whose_document_has_left_the_alias_blocks_until_it_is_accepted() {
    const WRITE_INDEX: &str = "i-2025.02.01-000002";
    let start = |result: &str, found: [bool; 2]| {
        let replies = [
            items(&[answered(WRITE_INDEX, 200, result)]),
            reply(json!({WRITE_INDEX: {"aliases": {"i": {}}}})),
            reply(json!({"i-2025.01.01-000001": {}, WRITE_INDEX: {}, "i-other-000001": {}})),
            lookups(&found),
        ];
        MockSearchServer::start(replies, None)
    };
    // A new key, and a document that was copied.
    for (result, found) in [("created", [false, true]), ("updated", [true, true])] {
        let server = start(result, found);
        TestWriter::keyed(&server, &[])
            .write(">1=b")
            .checkpoint()
            .unwrap();
        assert_eq!(
            server.summary()[2..],
            ["GET /i-*/_alias", "POST /_mget", "update i/1=b"]
        );
    }
    let server = start("created", [true, true]);
    let error = TestWriter::keyed(&server, &[])
        .write("+1=b")
        .checkpoint()
        .unwrap_err();
    assert!(
        error.message.contains("'i-2025.01.01-000001', which has left"),
        "{error}"
    );
    assert_eq!(server.summary()[4..], [format!("delete {WRITE_INDEX}/1=")]);
    let server = start("created", [true, true]);
    TestWriter::accepting(&server, 1, &error)
        .write("+1=b")
        .checkpoint()
        .unwrap();
    assert_eq!(server.summary()[4..], ["update i/1=b"]);
}

#[test]
fn an_alias_that_cannot_be_listed_gets_a_warning() {
    let replies = [
        items(&[answered("i-000002", 201, "created")]),
        MockReply::Whole(403, ""),
    ];
    let server = MockSearchServer::start(replies, None);
    let mut sink = TestWriter::keyed(&server, &[]);
    sink.write("+1=a").checkpoint().unwrap();
    assert_eq!((server.requests().len(), sink.warnings()), (2, vec![1]));
}

#[test]
fn after_a_timeout_no_document_is_sent_until_the_server_answers() {
    let server = MockSearchServer::start([MockReply::Silence, MockReply::Silence], None);
    let mut sink = TestWriter::new(&server.url(), 0, &[("socket.timeout", "300 ms")], DEAD_LETTERS);
    sink.write("+1=a").checkpoint().unwrap();
    let summary = server.summary();
    assert_eq!(summary[1..3], ["HEAD /", "HEAD /"]);
    assert_eq!(summary.last().unwrap(), "create i/=a");
}
