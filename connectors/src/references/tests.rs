//! Tests of references in table options.
#![allow(clippy::unwrap_used)]
use super::*;
use arrow::datatypes::DataType;
use holdfast_base::testing::test_table;

fn table(connector: &str, options: &[(&str, &str)]) -> TableSpec {
    test_table(connector, options, &[("a", DataType::Int32)])
}

#[test]
fn references_are_replaced_once_and_other_text_stays() {
    let replaced = |value| substitute(value, |reference| Ok(format!("<{reference}>")));
    assert_eq!(
        replaced("a${env:A}${file:/b c}ü").unwrap(),
        "a<${env:A}><${file:/b c}>ü"
    );
    assert_eq!(
        replaced("$${env:A} ${A} $${A} $").unwrap(),
        "${env:A} ${A} $${A} $"
    );
    for wrong in ["${env:A", "${env:}", "${env:A:-b}", "${file:relative}"] {
        assert!(replaced(wrong).is_err(), "{wrong}");
    }
}

#[test]
fn values_are_read_and_stay_out_of_errors() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "x://h?password=hunter2\r\n").unwrap();
    let url = format!("${{file:{}}}", file.path().display());
    let options = [("url", url.as_str()), ("username", "a-${env:CARGO_PKG_NAME}")];
    let (real, resolved) = ResolvedValues::table(&table("jdbc", &options)).unwrap();
    assert_eq!(real.options["url"], "x://h?password=hunter2");
    assert_eq!(real.options["username"], "a-holdfast-connectors");
    let error = |text: &str| ConnectorResult::<()>::Err(ConnectorError::io(text.to_owned()));
    let hidden = resolved.redact(error("x://h?password=****** refuses hunter2"));
    assert_eq!(hidden, error(&format!("{url} refuses ******")));
}

#[test]
fn a_table_is_planned_without_its_values_and_does_not_run_without() {
    let unset = "${env:NOBODY_SETS_THIS}";
    let kafka = |topic| {
        let mut options = vec![
            ("topic", topic),
            ("format", "json"),
            ("properties.security.protocol", "SASL_SSL"),
        ];
        let keys = [
            "properties.bootstrap.servers",
            "properties.sasl.jaas.config",
            "properties.ssl.keystore.key",
        ];
        options.extend(keys.map(|key| (key, unset)));
        crate::registry().sink(&table("kafka", &options))
    };
    let error = kafka("t").unwrap().commit(CheckpointId(1), &[]).unwrap_err();
    assert!(
        error
            .to_string()
            .contains("no environment variable NOBODY_SETS_THIS"),
        "{error}"
    );
    let error = kafka(unset).err().unwrap();
    assert!(
        error.to_string().contains("'topic': plans or checkpoints"),
        "{error}"
    );
}

#[test]
fn a_sink_with_a_reference_keeps_its_deadline_and_its_directory() {
    let sink =
        |connector, options: &[(&str, &str)]| crate::registry().sink(&table(connector, options)).unwrap();
    let kafka = [
        ("topic", "t"),
        ("format", "json"),
        ("properties.bootstrap.servers", "${env:BROKERS}"),
        ("sink.delivery-guarantee", "exactly-once"),
        ("sink.transactional-id-prefix", "p"),
    ];
    assert!(sink("kafka", &kafka).properties().has_commit_deadline);
    let iceberg = [
        ("catalog-name", "lake"),
        ("catalog-type", "hadoop"),
        ("warehouse", "file:///lake"),
        ("s3.secret-access-key", "${env:KEY}"),
    ];
    assert_eq!(
        sink("iceberg", &iceberg).properties().shared_directory,
        Some("/lake".into())
    );
    assert!(
        sink("iceberg", &[("uri", "${env:METASTORE}")])
            .properties()
            .commits
    );
}

#[test]
fn a_reference_that_nothing_resolves_refuses_a_new_job() {
    for (connector, key, value, reference) in [
        ("filesystem", "path", "${env:LAKE}/daily", Some("${env:LAKE}")),
        ("filesystem", "path", "/a/${file:/b}", Some("${file:/b}")),
        ("filesystem", "path", "/a/${LAKE", Some("${LAKE")),
        ("filesystem", "path", "/a/$b/{c}/$${d}", None),
        ("print", "print-identifier", "${env:A}", Some("${env:A}")),
        ("kafka", "topic", "orders-${STAGE}", Some("${STAGE}")),
        (
            "kafka",
            "properties.group.id",
            "${env:A}-${env.B}",
            Some("${env.B}"),
        ),
        ("kafka", "properties.group.id", "${env:A}", None),
        ("kafka", "properties.client.rack", "${RACK}", None),
        ("jdbc", "password", "${PASSWORD}", Some("${…}")),
        ("jdbc", "password", "a${b}", None),
        ("jdbc", "password", "${env:A}", None),
        ("jdbc", "url", "jdbc:mysql://h/db?password=a${b}", None),
        ("jdbc", "url", "jdbc:mysql://h/db?password=${PW}", Some("${…}")),
        ("jdbc", "url", "jdbc:mysql://h/db?password=${env:PW}", None),
        ("faker", "fields.a.expression", "${#{Name.name}}", None),
    ] {
        let found = crate::registry().ineffective_options(&table(connector, &[(key, value)]));
        let refusal = found
            .iter()
            .find(|option| option.is_refused)
            .map(ToString::to_string);
        let start = refusal
            .as_deref()
            .and_then(|text| text.split(" is not resolved").next());
        let expected = reference.map(|reference| format!("the reference {reference} in '{key}'"));
        assert_eq!(start, expected.as_deref(), "{value}");
    }
}

#[test]
fn stored_jobs_of_the_first_releases_connectors_take_the_text_as_it_is() {
    let files = table("filesystem", &[("path", "/out/${env:HOME}"), ("format", "csv")]);
    assert_eq!(
        crate::registry()
            .sink(&files)
            .unwrap()
            .properties()
            .location
            .unwrap(),
        "/out/${env:HOME}"
    );
}
