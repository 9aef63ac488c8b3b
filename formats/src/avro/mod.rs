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
use holdfast_dataflow::options::Options;
use message::{AvroCodec, AvroEncoder};
use std::sync::Arc;

/// The codec is for files. Flink takes the option for messages too.
const KEYS: &[&str] = &["avro.encoding", "avro.timestamp_mapping.legacy", "avro.codec"];

const CONFLUENT_KEYS: [&str; 15] = [
    "avro-confluent.url",
    "avro-confluent.subject",
    "avro-confluent.schema",
    "avro-confluent.schema-registry.url",
    "avro-confluent.schema-registry.subject",
    "avro-confluent.schema-registry.schema",
    "avro-confluent.basic-auth.credentials-source",
    "avro-confluent.basic-auth.user-info",
    "avro-confluent.bearer-auth.credentials-source",
    "avro-confluent.bearer-auth.token",
    "avro-confluent.ssl.keystore.location",
    "avro-confluent.ssl.keystore.password",
    "avro-confluent.ssl.truststore.location",
    "avro-confluent.ssl.truststore.password",
    "avro-confluent.properties",
];

pub(crate) struct AvroFormat;

impl Format for AvroFormat {
    fn identifier(&self) -> &'static str {
        "avro"
    }

    fn media(&self) -> &'static [Medium] {
        &[Medium::Files, Medium::Messages]
    }

    fn option_keys(&self, _: Medium, _: &Options<'_>) -> Vec<String> {
        owned_keys(KEYS)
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
    let fixed = CONFLUENT_KEYS.map(|key| key.replacen("avro-confluent", identifier, 1));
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
