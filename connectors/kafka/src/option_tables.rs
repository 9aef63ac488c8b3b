//! The declarations of the options of `kafka` and `upsert-kafka`.

use holdfast_dataflow::option_table;
use holdfast_dataflow::option_table::OptionTable;

/// All tables of this crate.
pub const OPTION_TABLES: &[OptionTable] = &[COMMON, SOURCE, SINK, SECURITY, CLIENT, IGNORED];

pub(crate) const COMMON: OptionTable = option_table! { "kafka-common":
    Used ["properties.bootstrap.servers"] = "Required", "The brokers, as `host:port,host:port`";
    Used ["topic", "topic-pattern"] = "One is required",
        "A list of topics such as `a;b`, or a regular expression. A sink with several topics needs the metadata column \
        `topic`.";
    Used ["format", "value.format"] = "One is required",
        "The [format](../formats/README.md) of the record value. With `value.format`, the format's options have the prefix \
        `value.`.";
    Used ["key.format", "key.fields"] = "No key", "The format of the record key, and its columns as `a;b`";
    Used ["key.fields-prefix"] = "None",
        "A prefix that is removed from the names of the key columns. It requires `EXCEPT_KEY`.";
    Used ["value.fields-include"] = "`ALL`", "With `EXCEPT_KEY`, the value does not contain the key columns.";
};

pub(crate) const SOURCE: OptionTable = option_table! { "kafka-source":
    Used ["scan.startup.mode"] = "`group-offsets`",
        "Where a new job starts: `group-offsets`, `earliest-offset`, `latest-offset`, `timestamp` or `specific-offsets`";
    Used ["scan.startup.timestamp-millis"], "The start time for the mode `timestamp`",
        needs ["scan.startup.mode"] = ["timestamp"];
    Used ["scan.startup.specific-offsets"],
        "The offsets for the mode `specific-offsets`, such as `partition:0,offset:42;partition:1,offset:300`",
        needs ["scan.startup.mode"] = ["specific-offsets"];
    Used ["scan.bounded.mode"] = "`unbounded`",
        "Where the source finishes: `unbounded`, `latest-offset`, `group-offsets`, `timestamp` or `specific-offsets`";
    Used ["scan.bounded.timestamp-millis", "scan.bounded.specific-offsets"], "The end position for those modes",
        needs ["scan.bounded.mode"] = ["timestamp", "specific-offsets"];
    Used ["properties.group.id"] = "None", "The consumer group for `group-offsets`";
    Used ["properties.commit.offsets.on.checkpoint"] = "`true`",
        "Whether the job [commits its offsets](#consumer-group-offsets) to that group";
    Used ["properties.auto.offset.reset"] = "`none`",
        "Where a new job starts if its group has no offset, or if its start offset is beyond the topic's end: \
        `earliest` or `latest`. With `none`, that is a permanent error. It never skips \
        [deleted records](#records-that-retention-has-deleted).";
    Used ["properties.isolation.level"] = "`read_committed`",
        "With `read_uncommitted`, the source also reads open and aborted [transactions](#transactions).";
    Used ["scan.topic-partition-discovery.interval"] = "`1 s`",
        "How often to [look for new partitions and topics](#partition-discovery)";
    Used ["scan.snapshot.missing-rows"] = "`block`",
        "For `kafka` only. What happens to the rows that a [repeated snapshot](../formats/cdc.md#repeated-snapshots) of Debezium \
        does not have: `block`, `delete` or `keep`";
    Used ["scan.watermark.idle-timeout"] = "`table.exec.source.idle-timeout`",
        "A partition without records for this long no longer holds the watermark back.";
    Used ["scan.watermark.emit.strategy"] = "`on-periodic`", "With `on-event`, the source emits watermarks every 5 ms.";
};

pub(crate) const SINK: OptionTable = option_table! { "kafka-sink":
    Used ["sink.delivery-guarantee", "sink.semantic"] = "`at-least-once`",
        "`at-least-once` or `exactly-once`. The second key is the former name. With `at-least-once`, a restart writes the \
        rows since the last checkpoint again. `none` behaves like `at-least-once`.";
    Used ["sink.transactional-id-prefix"] = "None", "Required for `exactly-once`. Several jobs can share a prefix.",
        needs ["sink.delivery-guarantee", "sink.semantic"] = ["exactly-once", "exactly_once"];
    Used ["properties.transaction.timeout.ms"] = "15 minutes", "The broker aborts a transaction after this time.";
    Used ["sink.partitioner"] = "`default`",
        "`default` partitions by the hash of the key, like Kafka's Java client, or batch by batch if there is no key. \
        `fixed` uses one partition per subtask. `round-robin` rotates through the partitions. \
        [Changelogs](#changelogs-and-upsert-kafka) are always partitioned by key.";
    Used ["sink.buffer-flush.max-rows", "sink.buffer-flush.interval"] = "0",
        "For `upsert-kafka` only; set both or neither. The sink buffers the last row of each key, and flushes at this many \
        keys, after this time, or at a checkpoint.";
    Ignored ["sink.transaction-naming-strategy"], "Ignored";
};

pub(crate) const SECURITY: OptionTable = option_table! { "kafka-security":
    Used ["security.protocol"], "`PLAINTEXT`, `SSL`, `SASL_PLAINTEXT` or `SASL_SSL`";
    Used ["ssl.truststore.location", "ssl.truststore.password"],
        "A PEM, JKS or PKCS#12 truststore. The default is the machine's CA certificates.",
        needs ["security.protocol"] = ["SSL", "SASL_SSL"];
    Used ["ssl.keystore.location", "ssl.keystore.password", "ssl.key.password"],
        "The [keystore](../../guides/security.md#supported-keystores) for mutual TLS",
        needs ["security.protocol"] = ["SSL", "SASL_SSL"];
    Used ["ssl.truststore.certificates", "ssl.keystore.certificate.chain", "ssl.keystore.key"],
        "PEM text, in place of those stores",
        needs ["security.protocol"] = ["SSL", "SASL_SSL"];
    Used ["ssl.endpoint.identification.algorithm"],
        "An empty value disables host name verification. Otherwise the broker's certificate must name its host in a \
        `subjectAltName` or, if it has none, in its common name.",
        needs ["security.protocol"] = ["SSL", "SASL_SSL"];
    Used ["sasl.mechanism"],
        "[`GSSAPI`](../../guides/stores.md#kerberos-for-kafka) (Kerberos, the default), `PLAIN`, `SCRAM-SHA-256`, `SCRAM-SHA-512`, \
        `OAUTHBEARER` or [`AWS_MSK_IAM`](../../guides/stores.md#amazon-msk)",
        needs ["security.protocol"] = ["SASL_SSL", "SASL_PLAINTEXT"];
    Used ["sasl.jaas.config"],
        "For `PLAIN` and SCRAM, `… required username=\"…\" password=\"…\";`. For `OAUTHBEARER`, either `clientId`, \
        `clientSecret`, `scope` and `extension_…`, or a `token`. For `GSSAPI`, `keyTab` and `principal`, or \
        `useTicketCache=true`.",
        needs ["security.protocol"] = ["SASL_SSL", "SASL_PLAINTEXT"];
    Used ["sasl.kerberos.service.name"], "For `GSSAPI`, the first part of the brokers' principal, usually `kafka`",
        needs ["security.protocol"] = ["SASL_SSL", "SASL_PLAINTEXT"];
    Used ["sasl.client.callback.handler.class"],
        "Only the handlers of `aws-msk-iam-auth`. With `IAMOAuthBearerLoginCallbackHandler`, here or in \
        `sasl.login.callback.handler.class`, `OAUTHBEARER` logs in to Amazon MSK.",
        needs ["sasl.client.callback.handler.class"] = ["IAMClientCallbackHandler", "IAMOAuthBearerLoginCallbackHandler"];
    Used ["sasl.oauthbearer.token.endpoint.url"], "The endpoint that exchanges client credentials for tokens",
        needs ["security.protocol"] = ["SASL_SSL", "SASL_PLAINTEXT"];
    Used ["sasl.oauthbearer.client.credentials.client.id", "sasl.oauthbearer.client.credentials.client.secret",
        "sasl.oauthbearer.scope"], "An alternative to giving the client credentials in `sasl.jaas.config`",
        needs ["security.protocol"] = ["SASL_SSL", "SASL_PLAINTEXT"];
}
.under("properties.");

pub(crate) const CLIENT: OptionTable = option_table! { "kafka-client":
    Used ["batch.size"], "The default is 512 KiB.";
    Used ["buffer.memory"],
        "The default is 16 MiB. The sink uses less under \
        [backpressure](../../guides/operations.md#backpressure-and-buffer-debloating).";
    Used ["linger.ms"], "The default is 5, or 25 in transactions.";
    Used ["max.request.size"], "The default is 4 MiB. A larger record is sent on its own, with a warning.";
    Used ["fetch.max.bytes"], "The default is 16 MiB.";
    Used ["request.timeout.ms"], "The default is 30 s for writes and 15 s for other requests.";
    Used ["partitioner.class"], "Only Kafka's own partitioners are supported.";
    Used ["acks", "client.id", "compression.type", "delivery.timeout.ms", "enable.idempotence", "fetch.max.wait.ms",
        "fetch.min.bytes", "max.partition.fetch.bytes", "partition.discovery.interval.ms", "partitioner.ignore.keys"], "";
}
.under("properties.");

const IGNORED: OptionTable = option_table! { "kafka-ignored":
    Ignored ["ssl.truststore.type", "ssl.keystore.type"], "Ignored, because the type is detected from the content";
    Ignored ["ssl.protocol"], "Ignored, because the client offers TLS 1.2 and 1.3";
    Ignored ["ssl.enabled.protocols"], "Ignored, because the client offers TLS 1.2 and 1.3",
        needs ["ssl.enabled.protocols"] = ["TLSv1.2"];
    Ignored ["sasl.login.callback.handler.class"], "Ignored, because the client fetches OAuth tokens itself";
    Ignored ["sasl.kerberos.kinit.cmd", "sasl.kerberos.min.time.before.relogin", "sasl.kerberos.ticket.renew.jitter",
        "sasl.kerberos.ticket.renew.window.factor"], "Ignored, because a keytab's tickets are renewed when they are needed";
    Ignored ["NAME"], "Ignored";
}
.under("properties.");
