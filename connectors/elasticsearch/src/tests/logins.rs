//! API keys and AWS signatures. The crate `holdfast-aws` checks the signatures' values.

use super::mock::{MockReply, MockSearchServer};
use super::requests::TestWriter;
use super::table;
use crate::options::ElasticsearchTable;
use arrow::datatypes::DataType;
use holdfast_base::factory::ConnectorFactory as _;
use holdfast_dataflow::table_reload::TableReload;

const SIGNED: [(&str, &str); 5] = [
    ("aws.service", "es"),
    ("aws.region", "eu-west-1"),
    ("aws.credentials.basic.accesskeyid", "AKIDEXAMPLE"),
    ("aws.credentials.basic.secretkey", "sesame"),
    ("aws.credentials.basic.sessiontoken", "session-token"),
];

#[test]
fn an_api_key_is_sent_encoded_and_is_in_no_error() {
    for key in ["id:sesame", "aWQ6c2VzYW1l"] {
        let refusal = MockReply::Whole(401, r#"{"error":{"type":"security_exception"}}"#);
        let server = MockSearchServer::start([refusal], None);
        let mut sink = TestWriter::keyed(&server, &[("api-key", key)]);
        let error = sink.write("+1=a").checkpoint().unwrap_err().to_string();
        assert!(
            error.contains("'api-key' has not expired, and its privileges (its id ends in 'id')")
                && !error.contains(key),
            "{error}"
        );
        let head = &server.requests()[0].head;
        assert!(head.contains("authorization: ApiKey aWQ6c2VzYW1l\r\n"), "{head}");
    }
}

#[test]
fn a_refused_request_is_repeated_with_a_rotated_key() {
    let refusal = MockReply::Whole(401, r#"{"error":{"type":"security_exception"}}"#);
    let server = MockSearchServer::start([refusal, MockReply::Items(vec![(200, "")])], None);
    let (url, columns) = (server.url(), [("k", DataType::Utf8), ("v", DataType::Utf8)]);
    let with_key = |key: &str| table(&[("hosts", url.as_str()), ("api-key", key)], &columns, 1);
    let (mut spec, rotated) = (with_key("id:old"), with_key("id:sesame"));
    spec.reload = Some(TableReload::new(move || Some(rotated.clone())));
    let context = holdfast_base::testing::sink_context();
    let sink = crate::ELASTICSEARCH_7.sink(&spec, &Default::default()).unwrap();
    let writer = sink.writer(context.clone()).unwrap();
    TestWriter { writer, context }.write("+1=a").checkpoint().unwrap();
    let head = &server.requests()[1].head;
    assert!(head.contains("authorization: ApiKey aWQ6c2VzYW1l\r\n"), "{head}");
}

#[test]
fn requests_to_aws_are_signed_and_a_refusal_names_the_identity() {
    let refusal = r#"{"message":"The signature does not match.\n\nx-amz-security-token:session-token"}"#;
    let server = MockSearchServer::start(
        [MockReply::Items(vec![(200, "")]), MockReply::Whole(403, refusal)],
        None,
    );
    let mut sink = TestWriter::keyed(&server, &SIGNED);
    sink.write("+1=a").checkpoint().unwrap();
    let head = &server.requests()[0].head;
    for part in [
        "POST /_bulk?filter_path=error%2Citems.%2A.status",
        "authorization: AWS4-HMAC-SHA256 Credential=AKIDEXAMPLE/",
        "/eu-west-1/es/aws4_request, SignedHeaders=content-type;host;x-amz-content-sha256;x-amz-date;x-amz-security-token,",
    ] {
        assert!(head.contains(part), "{head}");
    }
    let error = sink.write("+2=a").checkpoint().unwrap_err().to_string();
    let expected = "does not match; the request was signed with the access key ****MPLE from the options";
    assert!(
        error.contains(expected) && !error.contains("session-token"),
        "{error}"
    );
}

#[test]
fn a_table_has_one_complete_login() {
    for (options, expected) in [
        (&[SIGNED[0], ("api-key", "sesame")][..], "together with 'api-key'"),
        (&[SIGNED[0], SIGNED[3]][..], "have no access key id"),
        (&[("aws.service", "s3")][..], "aoss"),
        (
            &[("hosts", "http://ann@host.invalid"), ("api-key", "sesame")][..],
            "must have no user",
        ),
        (&[("api-key", "sesame\nopen")][..], "must be the encoded key"),
    ] {
        let spec = table(options, &[("k", DataType::Utf8)], 0);
        let error = ElasticsearchTable::new(&spec).err().unwrap().to_string();
        assert!(error.contains(expected) && !error.contains("sesame"), "{error}");
    }
}

#[test]
fn a_check_tells_a_refused_login_from_one_that_may_only_write() {
    use holdfast_dataflow::table_check::FindingKind;
    for (status, expected) in [
        (200, None),
        (404, Some(FindingKind::Warning)),
        (403, Some(FindingKind::Unchecked)),
        (401, Some(FindingKind::Error)),
    ] {
        let server = MockSearchServer::start([MockReply::Whole(status, "{}")], None);
        let spec = table(&[("hosts", server.url().as_str())], &[("k", DataType::Utf8)], 0);
        let sink = crate::ELASTICSEARCH_7.sink(&spec, &Default::default()).unwrap();
        assert_eq!(
            sink.check().unwrap().first().map(|finding| finding.kind),
            expected
        );
        assert!(
            server
                .requests()
                .iter()
                .all(|request| request.head.starts_with("GET "))
        );
    }
}
