//! Options, without a broker.
#![allow(clippy::unwrap_used)]

mod broker;
mod changelog_gaps;
mod edits;
mod growth;
mod harness;
mod missed_input;
mod mock;
mod reading;
mod writing;

use super::KafkaSink;
use super::KafkaSource;
use super::source::{Discovery, OffsetSpec};
use arrow::datatypes::DataType;
use holdfast_base::testing::test_table;
use holdfast_dataflow::graph::TableSpec;
use holdfast_kafka_client::{At, Sasl, TokenSource};
use holdfast_runtime::kerberos::KerberosLogin;

/// A table with the options `key=value|key=value` on top of the usual ones.
fn spec(more: &str) -> TableSpec {
    let all = format!(
        "topic=a|properties.bootstrap.servers=localhost:9092|value.format=json|properties.group.id=g|{more}"
    );
    let options: Vec<_> = all.split('|').filter_map(|pair| pair.split_once('=')).collect();
    test_table(
        "kafka",
        &options,
        &[("id", DataType::Int64), ("n", DataType::Int64)],
    )
}

fn upsert(table: TableSpec) -> TableSpec {
    TableSpec {
        connector: "upsert-kafka".into(),
        primary_key: vec![0],
        ..table
    }
}

#[test]
fn options_are_flinks() {
    let reading = |more| KafkaSource::new(&spec(more)).unwrap().reading;
    assert_eq!(
        reading("value.json.ignore-parse-errors=true").begin,
        OffsetSpec::Group
    );
    assert_eq!(
        reading("properties.auto.offset.reset=EARLIEST").reset,
        Some(At::Earliest)
    );
    assert_eq!(
        reading("scan.topic-partition-discovery.interval=0").discovery,
        Discovery::Off
    );
    assert_eq!(
        reading("scan.bounded.mode=timestamp|scan.bounded.timestamp-millis=7").end,
        Some(OffsetSpec::At(At::Time(7)))
    );
    let specific = reading(
        "scan.startup.mode=specific-offsets|scan.startup.specific-offsets=partition:0,offset:42; partition:1,offset:3",
    );
    assert_eq!(specific.begin, OffsetSpec::Offsets([(0, 42), (1, 3)].into()));
    for carried in [
        "ssl.keystore.type",
        "client.rack",
        "max.poll.records",
        "transaction.max.timeout.ms",
        "zookeeper.connect",
    ] {
        assert!(
            KafkaSink::new(&spec(&format!("properties.{carried}=1"))).is_ok(),
            "{carried}"
        );
    }
}

#[test]
fn wrong_tables_are_refused_with_the_reason() {
    let with_metadata = |name: &str| TableSpec {
        metadata: [(1, name.to_owned())].into(),
        ..spec("")
    };
    let of_debezium = |name: &str| TableSpec {
        metadata: [(1, name.to_owned())].into(),
        ..spec("value.format=debezium-json")
    };
    for (table, reason) in [
        (spec("properties.group.id="), "set another 'scan.startup.mode'"),
        (
            spec("scan.startup.mode=timestamp"),
            "scan.startup.timestamp-millis",
        ),
        (spec("scan.start.mode=x"), "did you mean 'scan.startup.mode'?"),
        (
            spec("properties.isolation-level=x"),
            "did you mean 'properties.isolation.level'?",
        ),
        (spec("properties.bootstrap.servers=kafka"), "9092"),
        (spec("properties.security.protocol=SASL_SSL"), "Kerberos"),
        (spec("topic-pattern=a.*"), "together with 'topic'"),
        (spec("topic=a,b"), "a;b"),
        (spec("format=csv"), "set only the second"),
        (
            spec("format=json|value.json.ignore-parse-errors=true"),
            "set only the second",
        ),
        (spec("key.fields=id"), "'key.format'"),
        (spec("key.format=json|key.fields=x"), "not a physical column"),
        (
            spec("key.format=json|key.fields=id|key.fields-prefix=i"),
            "EXCEPT_KEY",
        ),
        (
            upsert(spec("key.format=json|value.format=canal-json")),
            "needs an insert-only format",
        ),
        (
            spec("key.format=debezium-json|key.fields=id"),
            "not supported for keys",
        ),
        (
            TableSpec {
                primary_key: vec![0],
                ..spec("")
            },
            "does not support a PRIMARY KEY",
        ),
        (
            spec("value.format=debezium-json|value.debezium-json.schema-include=true"),
            "'value.debezium-json.schema-include' = 'true' is not supported for sinks",
        ),
        (
            of_debezium("value.source.tabel"),
            "debezium-json has schema, ingestion-timestamp",
        ),
        (of_debezium("value.source.table"), "declare it as STRING"),
        (of_debezium("value.source.table"), "declare it VIRTUAL"),
        (with_metadata("ofset"), "Kafka has topic, partition"),
        (with_metadata("headers"), "MAP<STRING, BYTES>"),
        (with_metadata("offset"), "VIRTUAL"),
        (spec("topic=a;b"), "METADATA"),
        (
            spec("sink.delivery-guarantee=exactly-once"),
            "sink.transactional-id-prefix",
        ),
        (spec("properties.partitioner.class=my.Own"), "names a Java class"),
        (
            upsert(spec("key.format=json|sink.buffer-flush.max-rows=5")),
            "or neither",
        ),
    ] {
        let errors = [KafkaSource::new(&table).err(), KafkaSink::new(&table).err()];
        assert!(
            errors.iter().flatten().any(|e| e.to_string().contains(reason)),
            "{reason}: {errors:?}"
        );
    }
}

#[test]
fn logins_are_read_as_people_paste_them() {
    let login = |mechanism: &str, pairs: &str| {
        let options = format!(
            "properties.security.protocol=SASL_SSL|properties.sasl.mechanism={mechanism}|properties.sasl.jaas.config=a.Module required {pairs};"
        );
        KafkaSource::new(&spec(&options))
            .unwrap()
            .reading
            .settings
            .sasl
            .clone()
            .unwrap()
    };
    for (pairs, password) in [
        ("\n username=\"u\"  password='a \\'b'", "a 'b"),
        (
            "password = \"Endpoint=sb://x; username=v\" username=u",
            "Endpoint=sb://x; username=v",
        ),
        (r#"username=\"u\" password=\"p\""#, "p"),
    ] {
        assert_eq!(
            login("PLAIN", pairs),
            Sasl::Plain {
                user: "u".into(),
                password: password.into()
            },
            "{pairs}"
        );
    }
    let (source, extensions) = (TokenSource::Given("t".into()), vec![("pool".into(), "p".into())]);
    assert_eq!(
        login("OAUTHBEARER", "token='t' extension_pool='p'"),
        Sasl::OAuthBearer { source, extensions }
    );
}

#[test]
fn logins_to_msk_are_read_as_scripts_for_flink_write_them() {
    use holdfast_aws::msk::MskMechanism;
    use holdfast_aws::{AwsLogin, AwsSource};
    use holdfast_base::factory::ConnectorFactory as _;
    let login = |mechanism: &str, handler: &str, pairs: &str| {
        let table = spec(&format!(
            "properties.security.protocol=SASL_SSL|properties.sasl.mechanism={mechanism}|properties.sasl.{handler}|\
             properties.sasl.jaas.config=software.amazon.msk.auth.iam.IAMLoginModule required {pairs};"
        ));
        let ignored = crate::KAFKA.ineffective_options(&table);
        assert!(
            ignored.iter().all(|option| !option.key.contains("sasl")),
            "{ignored:?}"
        );
        match KafkaSource::new(&table).unwrap().reading.settings.sasl.clone() {
            Some(Sasl::MskIam { mechanism, login }) => (mechanism, *login),
            other => panic!("{other:?}"),
        }
    };
    let for_iam = "client.callback.handler.class=software.amazon.msk.auth.iam.IAMClientCallbackHandler";
    assert_eq!(
        login("AWS_MSK_IAM", for_iam, ""),
        (MskMechanism::Iam, AwsLogin::default())
    );
    let for_tokens =
        "login.callback.handler.class=software.amazon.msk.auth.iam.IAMOAuthBearerLoginCallbackHandler";
    let pairs = r#"awsProfileName="p" awsRoleArn="arn:r" awsRoleExternalId=x awsStsRegion="eu-west-1""#;
    let (mechanism, with_role) = login("OAUTHBEARER", for_tokens, pairs);
    assert_eq!(
        (mechanism, with_role.source),
        (MskMechanism::OAuthBearer, AwsSource::Profile("p".into()))
    );
    let role = with_role.role.unwrap();
    assert_eq!(
        [
            Some(role.arn),
            role.session_name,
            role.external_id,
            role.sts_region
        ]
        .map(Option::unwrap),
        ["arn:r", "aws-msk-iam-auth", "x", "eu-west-1"]
    );
}

#[test]
fn kerberos_is_the_default_mechanism_and_needs_a_service_name() {
    let sasl = |more: &str| {
        let source = KafkaSource::new(&spec(&format!("properties.security.protocol=SASL_SSL|{more}")));
        source.map(|source| source.reading.settings.sasl.clone())
    };
    let gssapi = |login| {
        let service = "kafka".to_owned();
        Some(Sasl::Gssapi { login, service })
    };
    let service = "properties.sasl.kerberos.service.name=kafka";
    assert_eq!(sasl(service).unwrap(), gssapi(None));
    let jaas = "properties.sasl.jaas.config=a.Krb5LoginModule required";
    let keytab = KerberosLogin::Keytab {
        principal: "ann@R".to_owned(),
        path: "/k".to_owned(),
    };
    let own = format!(r#"{jaas} useKeyTab=true keyTab="/k" principal="ann@R" serviceName=kafka;"#);
    assert_eq!(sasl(&own).unwrap(), gssapi(Some(keytab)));
    for (more, advice) in [
        (
            String::new(),
            "needs the option 'properties.sasl.kerberos.service.name'",
        ),
        (
            format!("{service}|{jaas} username=u password=hidden;"),
            "set 'properties.sasl.mechanism'",
        ),
        (
            format!("{service}|{jaas} useTicketCache=true serviceName=other;"),
            "differs from serviceName",
        ),
    ] {
        let error = sasl(&more).unwrap_err().to_string();
        assert!(error.contains(advice) && !error.contains("hidden"), "{error}");
    }
}

#[test]
fn the_format_may_be_named_by_both_options() {
    let table = spec("format=json|json.ignore-parse-errors=true");
    assert!(super::table::options(&table).is_ok());
}
