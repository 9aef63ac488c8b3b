//! The formats `avro`, for container files and messages, and `avro-confluent` and `debezium-avro-confluent`, for messages.

mod connect;
mod container;
mod debezium;
mod file;
mod input;
mod json;
mod message;
mod read;
mod registry;
mod registry_lag;
mod schema;
#[cfg(test)]
pub(crate) mod tests;
mod writer_schema;

pub(crate) use debezium::{DebeziumAvroDecoder, DebeziumAvroFormat};
pub(crate) use message::{AvroDecoder, AvroMessages};
pub(crate) use read::SQL_MILLIS;

use crate::BinaryCodec;
use crate::format::{Format, Medium, owned_keys};
use crate::message::{EncodeMessages, MessageFactory, MessageSpec};
use crate::registry::AnyDecoder;
use holdfast_dataflow::connector::{ConnectorError, Wake};
use holdfast_dataflow::option_table;
use holdfast_dataflow::option_table::OptionTable;
use holdfast_dataflow::options::Options;
use message::{AvroCodec, AvroEncoder};
use std::sync::Arc;

pub(crate) const MESSAGE_OPTIONS: OptionTable = option_table! { "avro-messages":
    Used ["avro.encoding"] = "`binary`", "`binary`, or `json` for Avro's JSON encoding";
    Used ["avro.timestamp_mapping.legacy"] = "`true`", "With `false`, a `TIMESTAMP` maps to `local-timestamp-*`.";
};

pub(crate) const CONFLUENT_OPTIONS: OptionTable = option_table! { "avro-confluent":
    Used ["url", "schema-registry.url"] = "Required",
        "The registry's `http` or `https` URL. Several comma-separated URLs are tried in order, also if one is missing a schema.";
    Used ["subject", "schema-registry.subject"] = "`TOPIC-value` or `TOPIC-key`",
        "The subject under which a sink registers its schema at startup";
    Used ["schema", "schema-registry.schema"] = "[Derived from the table](#avro-in-kafka-records)",
        "The schema that a sink registers and writes. Its fields must be the table's columns. A source takes field \
        defaults and aliases from it.";
    Used ["basic-auth.credentials-source", "basic-auth.user-info"], "`USER_INFO` together with `user:password`, or `URL`";
    Used ["bearer-auth.credentials-source", "bearer-auth.token"], "`STATIC_TOKEN` together with the token";
    Used ["ssl.truststore.location", "ssl.truststore.password", "ssl.keystore.location", "ssl.keystore.password",
        "ssl.key.password"] = "The machine's CA certificates",
        "PEM, JKS or PKCS#12 files on the workers", needs ["url", "schema-registry.url"] = ["https://…"];
    Used ["properties"], "The settings of Confluent's client below, as `NAME:value,NAME:value` or each as `properties.NAME`";
}
.under("avro-confluent.");

pub(crate) const CONFLUENT_PROPERTIES: OptionTable = option_table! { "avro-confluent-properties":
    Used ["basic.auth.user.info", "bearer.auth.token", "ssl.truststore.location", "ssl.truststore.password",
        "ssl.keystore.location", "ssl.keystore.password", "ssl.key.password"], "The same as the options above";
    Used ["auto.register.schemas"],
        "With `false`, a sink looks its schema up under the subject instead of registering it, so it needs no write permission.";
    Used ["bearer.auth.logical.cluster", "bearer.auth.identity.pool.id"], "What Confluent Cloud needs beside a token";
    Used ["basic.auth.credentials.source"], "`USER_INFO` or `URL`",
        needs ["basic.auth.credentials.source"] = ["USER_INFO", "URL"];
    Used ["bearer.auth.credentials.source"], "`STATIC_TOKEN`", needs ["bearer.auth.credentials.source"] = ["STATIC_TOKEN"];
    Ignored ["ssl.truststore.type", "ssl.keystore.type"], "Ignored, because the type is detected from the file";
    Ignored ["NAME"], "Ignored";
}
.under("avro-confluent.properties.");

pub(crate) const FILE_OPTIONS: OptionTable = option_table! { "avro-files":
    Used ["avro.codec"] = "`snappy`", "The compression for writing: `snappy`, `null`, `deflate` or `zstandard`";
    Used ["avro.timestamp_mapping.legacy"] = "`true`", "The same as [for Kafka records](#avro-in-kafka-records)";
    Used ["avro.encoding"] = "`binary`", "Files are always binary.";
};

pub(crate) struct AvroFormat;

impl Format for AvroFormat {
    fn identifier(&self) -> &'static str {
        "avro"
    }

    fn media(&self) -> &'static [Medium] {
        &[Medium::Files, Medium::Messages]
    }

    fn option_keys(&self, _: Medium, _: &Options<'_>) -> Vec<String> {
        // Flink accepts the options of files for messages too.
        [MESSAGE_OPTIONS, FILE_OPTIONS].map(owned_keys).concat()
    }

    fn binary_codec(&self) -> Option<Arc<dyn BinaryCodec>> {
        Some(Arc::new(file::AvroFileCodec))
    }

    fn message_factory(&self, spec: MessageSpec<'_>) -> Result<Arc<dyn MessageFactory>, ConnectorError> {
        Ok(Arc::new(AvroMessageFactory {
            codec: AvroCodec::plain(&spec.options.table().name, spec.options, &spec.schema)?,
            reports_placeholders: false,
        }))
    }
}

pub(crate) struct ConfluentAvroFormat;

impl Format for ConfluentAvroFormat {
    fn identifier(&self) -> &'static str {
        "avro-confluent"
    }

    fn media(&self) -> &'static [Medium] {
        &[Medium::Messages]
    }

    fn option_keys(&self, _: Medium, options: &Options<'_>) -> Vec<String> {
        confluent_keys(self.identifier(), options)
    }

    fn message_factory(&self, spec: MessageSpec<'_>) -> Result<Arc<dyn MessageFactory>, ConnectorError> {
        let table = &spec.options.table().name;
        Ok(Arc::new(AvroMessageFactory {
            codec: AvroCodec::confluent(table, spec.options, &spec.schema, spec.subject)?,
            reports_placeholders: true,
        }))
    }
}

/// The option keys of `avro-confluent` under the name `identifier`, with the table's properties for Confluent's client.
fn confluent_keys(identifier: &str, options: &Options<'_>) -> Vec<String> {
    let properties = format!("{identifier}.properties.");
    let given = options.keys().filter(|key| key.starts_with(&properties));
    let fixed = CONFLUENT_OPTIONS.keys().map(|key| format!("{identifier}.{key}"));
    given.map(str::to_owned).chain(fixed).collect()
}

struct AvroMessageFactory {
    codec: Arc<AvroCodec>,
    /// The records may be Debezium's rows without their envelope.
    reports_placeholders: bool,
}

impl MessageFactory for AvroMessageFactory {
    fn decoder(&self, unread: &[usize], wake: Wake) -> AnyDecoder {
        let mut decoder = AvroDecoder::new(self.codec.clone(), unread, wake);
        decoder.columns.reports_placeholders = self.reports_placeholders;
        AnyDecoder::Avro(decoder)
    }

    fn encoder(&self, wake: Wake) -> Result<Box<dyn EncodeMessages>, ConnectorError> {
        Ok(Box::new(AvroEncoder::new(self.codec.clone(), wake)?))
    }
}
