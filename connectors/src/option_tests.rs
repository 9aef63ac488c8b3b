//! The warnings that follow from the declarations of options, and their tables in `docs/reference/`. `HOLDFAST_UPDATE_GOLDEN=1`
//! rewrites the rows of those.
#![allow(clippy::unwrap_used)]

use holdfast_base::testing::test_table;
use holdfast_dataflow::option_table::{DeclaredOption, OptionEffect, OptionTable};
use holdfast_dataflow::watermark_alignment::ALIGNMENT_OPTIONS;
use regex::{Captures, Regex};

const TABLES: &[&[OptionTable]] = &[
    &[
        crate::datagen::OPTIONS,
        crate::faker::OPTIONS,
        crate::print::OPTIONS,
    ],
    &[crate::nexmark::OPTIONS, crate::nexmark::stream::OPTIONS],
    &[ALIGNMENT_OPTIONS],
    &[
        crate::cdc::OTHER_OPTIONS,
        holdfast_jdbc::URL_LOGIN,
        holdfast_jdbc::URL_PARAMETERS,
    ],
    holdfast_cdc::OPTION_TABLES,
    holdfast_elasticsearch::OPTION_TABLES,
    holdfast_filesystem::OPTION_TABLES,
    holdfast_formats::OPTION_TABLES,
    holdfast_iceberg::OPTION_TABLES,
    holdfast_jdbc::OPTION_TABLES,
    holdfast_kafka::OPTION_TABLES,
    holdfast_redis::OPTION_TABLES,
];

fn rows(table: OptionTable) -> String {
    let has_defaults = table.options.iter().any(|option| !option.default.is_empty());
    let row = |option: &DeclaredOption| {
        let default = has_defaults.then(|| format!(" {} |", option.default));
        let keys = option.keys.join("`, `");
        let description = option.description;
        format!("| `{keys}` |{} {description} |\n", default.unwrap_or_default()).replace("  |", " |")
    };
    table.options.iter().map(row).collect()
}

#[test]
fn the_reference_has_the_declared_options() {
    // The comment and the table's header are kept.
    let generated = r"(<!-- Generated from the option table (\S+) -->\n\n\|.*\n\|.*\n)(\|.*\n)*";
    let generated = Regex::new(generated).unwrap();
    let mut left = TABLES.concat();
    let pages = |folder| std::fs::read_dir(format!("../docs/reference/{folder}")).unwrap();
    for entry in pages("connectors").chain(pages("formats")) {
        let path = entry.unwrap().path();
        let page = std::fs::read_to_string(&path).unwrap();
        let current = generated.replace_all(&page, |found: &Captures<'_>| {
            let name = &found[2];
            let index = left.iter().position(|table| table.name == name);
            let index = index.unwrap_or_else(|| panic!("{name} is not declared, or is shown twice"));
            format!("{}{}", &found[1], rows(left.remove(index)))
        });
        if current != page {
            let updates = std::env::var_os("HOLDFAST_UPDATE_GOLDEN").is_some();
            assert!(updates, "{path:?} is outdated: run with HOLDFAST_UPDATE_GOLDEN=1");
            std::fs::write(&path, &*current).unwrap();
        }
    }
    assert!(left.is_empty(), "no page shows the table {}", left[0].name);
}

/// The warnings for options that are written as `key=value key=value`.
fn warnings(connector: &str, options: &str) -> Vec<String> {
    let options: Vec<_> = options
        .split(' ')
        .map(|pair| pair.split_once('=').unwrap())
        .collect();
    let found = crate::registry().ineffective_options(&test_table(connector, &options, &[]));
    found.iter().map(ToString::to_string).collect()
}

#[test]
fn every_declaration_of_an_option_without_effect_reaches_the_planner() {
    let mut reached = holdfast_formats::OPTION_TABLES.to_vec();
    // The planner reads this one itself.
    reached.push(ALIGNMENT_OPTIONS);
    reached.extend(
        crate::registry::FACTORIES
            .iter()
            .flat_map(|factory| factory.option_tables()),
    );
    let warns =
        |option: &DeclaredOption| option.effect == OptionEffect::Ignored || !option.needs_keys.is_empty();
    for table in TABLES.concat() {
        let is_reached = reached.iter().any(|other| other.name == table.name);
        assert!(is_reached || !table.options.iter().any(warns), "{}", table.name);
    }
}

#[test]
fn an_option_without_effect_gets_a_warning_with_the_reason() {
    for (connector, options, expected) in [
        (
            "filesystem",
            "sink.rolling-policy.check-interval=1",
            "the option 'sink.rolling-policy.check-interval' has no effect without a rollover or inactivity interval",
        ),
        (
            "filesystem",
            "format=parquet parquet.batch-size=1",
            "the option 'parquet.batch-size' has no effect",
        ),
        (
            "kafka",
            "value.format=canal-json value.canal-json.map-null-key.mode=DROP",
            "the option 'value.canal-json.map-null-key.mode' has no effect, because a map key is never NULL",
        ),
        (
            "upsert-kafka",
            "properties.group.id=g properties.acks=1 properties.max.poll.records=5",
            "the option 'properties.max.poll.records' has no effect",
        ),
        (
            "kafka",
            "scan.startup.timestamp-millis=1",
            "the option 'scan.startup.timestamp-millis' has no effect unless 'scan.startup.mode' is timestamp",
        ),
        (
            "kafka",
            "properties.ssl.keystore.type=JKS",
            "the option 'properties.ssl.keystore.type' has no effect, because the type is detected from the content",
        ),
        (
            "kafka",
            "format=avro-confluent avro-confluent.properties=bearer.auth.token:t,use.latest.version:true",
            "the option 'avro-confluent.properties.use.latest.version' has no effect",
        ),
        (
            "jdbc",
            "url=jdbc:mysql://h/db?USESSL=false&user=u&serverTimezone=UTC",
            "the parameter 'serverTimezone' in 'url' has no effect",
        ),
        (
            "postgres-cdc",
            "debezium.max.batch.size=9",
            "the option 'debezium.max.batch.size' has no effect",
        ),
        (
            "opensearch",
            "document-type=_doc",
            "the option 'document-type' has no effect unless 'connector' is elasticsearch-6",
        ),
        (
            "opensearch",
            "json.decode.json-parser.enabled=true",
            "the option 'json.decode.json-parser.enabled' has no effect, because there is only one parser",
        ),
        ("redis", "maxIdle=1", "the option 'maxIdle' has no effect"),
        (
            "nexmark",
            "rate.shape=sine",
            "the option 'rate.shape' has no effect",
        ),
        (
            "iceberg",
            "catalog-type=hadoop sink.parallelism=2 hadoop.fs.s3a.secret.key=k clients=5",
            "the option 'clients' has no effect. As a property of a table, it can matter to other engines",
        ),
    ] {
        assert_eq!(warnings(connector, options), [expected]);
    }
}

#[test]
fn an_option_for_encryption_or_authentication_takes_effect_or_is_refused() {
    let refusals = |connector, options| {
        let found = warnings(connector, options);
        found.iter().filter(|text| text.contains("is refused")).count()
    };
    for (connector, options) in [
        ("kafka", "properties.ssl.truststore.location=/ca.pem"),
        (
            "kafka",
            "properties.security.protocol=SSL properties.sasl.jaas.config=x",
        ),
        (
            "kafka",
            "properties.security.protocol=SSL properties.ssl.cipher.suites=x",
        ),
        (
            "kafka",
            "properties.security.protocol=SSL properties.ssl.enabled.protocols=TLSv1.3",
        ),
        (
            "kafka",
            "format=avro-confluent avro-confluent.properties.bearer.auth.client.id=x",
        ),
        (
            "kafka",
            "format=avro-confluent avro-confluent.url=http://h avro-confluent.ssl.keystore.location=/k",
        ),
        ("filesystem", "format=parquet parquet.encryption.footer.key=k"),
        ("jdbc", "url=jdbc:postgresql://h/db?gssEncMode=require"),
        ("mysql-cdc", "jdbc.properties.tlsVersions=TLSv1.3"),
        ("postgres-cdc", "debezium.database.password=x"),
        ("opensearch", "hosts=http://h ssl.truststore.location=/ca.pem"),
        (
            "opensearch",
            "hosts=https://h allow-insecure=true ssl.keystore.location=/k",
        ),
        (
            "jdbc",
            "url=jdbc:postgresql://h/db?sslmode=require&sslrootcert=/ca.pem",
        ),
        ("mysql-cdc", "jdbc.properties.sslrootcert=/ca.pem"),
        ("redis", "sentinels.password=x"),
        (
            "iceberg",
            "catalog-type=hadoop warehouse=/lake client.assume-role.arn=x",
        ),
        ("iceberg", "catalog-type=rest client.assume-role.tags.team=x"),
        ("iceberg", "catalog-type=rest rest.secret-access-key=x"),
        ("opensearch", "aws.credentials.role.arn=x"),
        ("redis", "ssl.truststore.location=/ca.pem"),
        ("kafka", "properties.sasl.client.callback.handler.class=a.B"),
        ("iceberg", "catalog-type=rest rest.auth.type=google"),
        ("iceberg", "warehouse=s3://lake s3.sse.type=custom"),
        ("iceberg", "warehouse=s3://lake s3.sse.type=my-kms"),
        ("iceberg", "warehouse=/lake s3.sse.type=kms"),
    ] {
        assert_eq!(refusals(connector, options), 1, "{options}");
    }
    for (connector, options) in [
        (
            "kafka",
            "properties.security.protocol=sasl_ssl properties.sasl.mechanism=PLAIN properties.ssl.keystore.key=k",
        ),
        (
            "kafka",
            "properties.sasl.mechanism=GSSAPI properties.ssl.keymanager.algorithm=SunX509",
        ),
        (
            "jdbc",
            "url=jdbc:mysql://h/db?useSSL=true&enabledTLSProtocols=TLSv1.2",
        ),
        ("jdbc", "url=jdbc:postgresql://h/db?gssEncMode=disable"),
        ("iceberg", "warehouse=s3://lake s3.sse.type=aws:kms"),
        (
            "kafka",
            "properties.security.protocol=${env:P} properties.ssl.truststore.location=/ca.pem",
        ),
        (
            "kafka",
            "properties.ssl.endpoint.identification.algorithm= properties.ssl.enabled.protocols=TLSv1.2",
        ),
        (
            "kafka",
            "format=avro-confluent avro-confluent.properties.schema.registry.ssl.key.password=x",
        ),
        (
            "jdbc",
            "url=jdbc:postgresql://h/db?sslmode=verify-full&sslrootcert=/ca.pem&password=x",
        ),
        (
            "postgres-cdc",
            "password=x debezium.database.ssl.mode=verify-ca jdbc.properties.sslRootCert=/ca.pem",
        ),
        (
            "opensearch",
            "hosts=http://a;https://b ssl.truststore.location=/ca.pem",
        ),
        (
            "iceberg",
            "catalog-type=rest credential=a:b rest.sigv4-enabled=false",
        ),
        ("iceberg", "warehouse=s3://lake s3.sse.type=kms s3.sse.key=k"),
        (
            "iceberg",
            "warehouse=s3://lake client.assume-role.arn=arn:r client.assume-role.external-id=x",
        ),
        (
            "iceberg",
            "catalog-type=rest rest.auth.type=sigv4 rest.secret-access-key=x",
        ),
        ("opensearch", "aws.service=es aws.credentials.role.arn=x"),
        ("redis", "ssl=true ssl.truststore.location=/ca.pem"),
    ] {
        assert_eq!(refusals(connector, options), 0, "{options}");
    }
}
