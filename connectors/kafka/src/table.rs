//! What source and sink share: the option keys, the topics, and which columns are in the key, the value and the metadata.
//! Pure.

use super::metadata::KafkaMetadata;
use super::properties;
use crate::option_tables::{COMMON, SINK, SOURCE};
use arrow::datatypes::{Field, Schema, SchemaRef};
use holdfast_dataflow::connector::{Changelog, ConnectorError};
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::option_table::keys_of;
use holdfast_dataflow::options::Options;
use holdfast_formats::MessageCodec;
use regex::Regex;
use std::sync::Arc;

/// The declared options that only `kafka` has.
const APPEND_KEYS: &[&str] = &[
    "format",
    "key.fields",
    "scan.snapshot.missing-rows",
    "scan.startup.mode",
    "scan.startup.specific-offsets",
    "scan.startup.timestamp-millis",
    "sink.partitioner",
];
/// Those that only `upsert-kafka` has.
const UPSERT_KEYS: &[&str] = &["sink.buffer-flush.max-rows", "sink.buffer-flush.interval"];

pub(super) fn is_upsert(table: &TableSpec) -> bool {
    table.connector == "upsert-kafka"
}

pub(super) fn refuse(table: &TableSpec, reason: &str) -> ConnectorError {
    ConnectorError::definition(format!("table '{}': {reason}", table.name))
}

/// How the values' options begin: `value.format` has `value.json.…` beside it.
fn value_prefix(table: &TableSpec) -> &'static str {
    match is_upsert(table)
        || table.options.contains_key("value.format") && !table.options.contains_key("format")
    {
        true => "value.",
        false => "",
    }
}

/// Checks the names of all options, and hands them out.
pub(super) fn options(table: &TableSpec) -> Result<Options<'_>, ConnectorError> {
    let has = |key: &str| table.options.contains_key(key);
    // Flink takes both, and reads only 'format' and its options.
    if let (Some(format), Some(other)) = (table.options.get("format"), table.options.get("value.format"))
        && (format != other
            || table
                .options
                .keys()
                .any(|key| key.starts_with(&format!("value.{format}."))))
    {
        return Err(refuse(
            table,
            "'format' and 'value.format' mean the same; set only the second",
        ));
    }
    let foreign = if is_upsert(table) {
        APPEND_KEYS
    } else {
        UPSERT_KEYS
    };
    // One job may write a table and another read it, so each side accepts the options of both.
    let mut own = keys_of(&[COMMON, SOURCE, SINK]);
    own.retain(|key| !foreign.contains(key));
    let mut known: Vec<String> = own.into_iter().map(str::to_owned).collect();
    known.extend(
        properties::properties(table.options.keys().cloned()).map_err(|e| refuse(table, &e.to_string()))?,
    );
    known.extend(MessageCodec::option_keys(table, value_prefix(table))?);
    if has("key.format") {
        known.extend(MessageCodec::option_keys(table, "key.")?);
    }
    Options::new(table, &known)
}

/// `a;b`, as options spell lists.
pub(super) fn list(text: &str) -> Vec<String> {
    text.split(';')
        .map(str::trim)
        .filter(|item| !item.is_empty())
        .map(str::to_owned)
        .collect()
}

/// Which topics are read, or may be written.
#[derive(Debug, Clone)]
pub(super) enum Topics {
    Named(Vec<String>),
    Pattern(Regex),
}

impl Topics {
    pub(super) fn new(options: &Options<'_>) -> Result<Self, ConnectorError> {
        if let Some(pattern) = options.text("topic-pattern") {
            if options.text("topic").is_some() {
                return Err(options.invalid("topic-pattern", "cannot be set together with 'topic'"));
            }
            return Regex::new(&format!("^(?:{pattern})$"))
                .map(Self::Pattern)
                .map_err(|e| {
                    options.invalid(
                        "topic-pattern",
                        &format!("is not a valid regular expression: {e}"),
                    )
                });
        }
        let mut names = list(options.required("topic", "the topic, or a list like a;b")?);
        names.sort();
        names.dedup();
        if names.is_empty() || !names.iter().all(|name| is_topic_name(name)) {
            return Err(options.invalid(
                "topic",
                "is not a valid topic name; expected letters, digits, '.', '_' and '-', or a list like a;b",
            ));
        }
        Ok(Self::Named(names))
    }

    pub(super) fn single(&self) -> Option<&str> {
        match self {
            Self::Named(names) if names.len() == 1 => Some(&names[0]),
            _ => None,
        }
    }

    pub(super) fn contains(&self, topic: &str) -> bool {
        match self {
            Self::Named(names) => names.iter().any(|name| name == topic),
            Self::Pattern(pattern) => is_topic_name(topic) && pattern.is_match(topic),
        }
    }
}

fn is_topic_name(name: &str) -> bool {
    (1..250).contains(&name.len())
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
}

/// A record's key or value.
#[derive(Clone)]
pub(super) struct RecordPart {
    /// Its columns, by their indexes in the table.
    pub(super) columns: Vec<usize>,
    pub(super) format: MessageCodec,
}

/// Where a table's columns are in a record.
#[derive(Clone)]
pub(super) struct RecordLayout {
    pub(super) schema: SchemaRef,
    /// With upserts a record without a value deletes its key. Other changes are in the values.
    pub(super) changelog: Changelog,
    pub(super) key: Option<RecordPart>,
    pub(super) value: RecordPart,
    pub(super) metadata: Vec<(usize, KafkaMetadata)>,
}

impl RecordLayout {
    pub(super) fn new(
        table: &TableSpec,
        options: &Options<'_>,
        topics: &Topics,
        is_sink: bool,
    ) -> Result<Self, ConnectorError> {
        let changelog = changelog(table, options)?;
        let key = key_columns(table, options, changelog)?;
        let prefix = options.text("key.fields-prefix").unwrap_or_default();
        let all = options.choice("value.fields-include", &["ALL", "EXCEPT_KEY"])? == "ALL";
        if all && !prefix.is_empty() {
            return Err(options.invalid("key.fields-prefix", "needs 'value.fields-include' = 'EXCEPT_KEY'"));
        }
        // Metadata that the value's format has.
        let of_value = |column: &usize| {
            let name = table.metadata.get(column)?.strip_prefix("value.")?;
            (changelog == Changelog::Retract).then_some(name)
        };
        let in_value = |column: &usize| {
            of_value(column).is_some()
                || (!table.metadata.contains_key(column) && (all || !key.contains(column)))
        };
        let value = (0..table.schema.fields().len()).filter(in_value).collect();
        let part = |columns: Vec<usize>,
                    options_prefix: &str,
                    name_prefix: &str,
                    role: &str|
         -> Result<RecordPart, ConnectorError> {
            let field = |column: &usize| {
                let field = table.schema.field(*column);
                match field.name().strip_prefix(name_prefix) {
                    Some(name) => Ok(field.clone().with_name(name)),
                    None => Err(options.invalid_column(
                        field.name(),
                        "is in the key, but does not begin with 'key.fields-prefix'",
                    )),
                }
            };
            let fields = columns.iter().map(field).collect::<Result<Vec<Field>, _>>()?;
            let subject = topics.single().map(|topic| format!("{topic}-{role}"));
            let mut format =
                MessageCodec::new(table, options_prefix, Arc::new(Schema::new(fields)), subject)?;
            for (index, column) in columns.iter().enumerate() {
                let read = match of_value(column) {
                    Some(name) if is_sink => Err(format!(
                        "has the metadata 'value.{name}', which cannot be written; declare it VIRTUAL"
                    )),
                    Some(name) => format
                        .read_metadata(index, name)
                        .map_err(|error| error.to_string()),
                    None => Ok(()),
                };
                read.map_err(|reason| options.invalid_column(table.schema.field(*column).name(), &reason))?;
            }
            if is_sink {
                format.check_sink(&Options::with_prefix(table, options_prefix))?;
            }
            Ok(RecordPart { columns, format })
        };
        let mut metadata = Vec::new();
        for (column, name) in table
            .metadata
            .iter()
            .filter(|(column, _)| of_value(column).is_none())
        {
            let field = table.schema.field(*column);
            let found = KafkaMetadata::find(name, field.data_type(), is_sink);
            metadata.push((
                *column,
                found.map_err(|error| options.invalid_column(field.name(), &error.to_string()))?,
            ));
        }
        Ok(Self {
            schema: table.schema.clone(),
            changelog,
            key: (!key.is_empty())
                .then(|| part(key, "key.", prefix, "key"))
                .transpose()?,
            value: part(value, value_prefix(table), "", "value")?,
            metadata,
        })
    }

    /// The place of the column that has some metadata.
    pub(super) fn column_of(&self, wanted: KafkaMetadata) -> Option<usize> {
        self.metadata
            .iter()
            .find(|(_, metadata)| *metadata == wanted)
            .map(|(column, _)| *column)
    }
}

fn changelog(table: &TableSpec, options: &Options<'_>) -> Result<Changelog, ConnectorError> {
    if MessageCodec::is_changelog(table, "key.") {
        return Err(options.invalid(
            "key.format",
            "is a changelog format, which is not supported for keys; use json or avro-confluent",
        ));
    }
    match (
        is_upsert(table),
        MessageCodec::is_changelog(table, value_prefix(table)),
    ) {
        (true, true) => Err(options.invalid(
            "value.format",
            "is a changelog format, but connector 'upsert-kafka' needs an insert-only format; use connector \
             'kafka'",
        )),
        (true, false) => Ok(Changelog::Upsert),
        (false, true) => Ok(Changelog::Retract),
        (false, false) => Ok(Changelog::Append),
    }
}

fn key_columns(
    table: &TableSpec,
    options: &Options<'_>,
    changelog: Changelog,
) -> Result<Vec<usize>, ConnectorError> {
    if changelog == Changelog::Upsert {
        options.required("key.format", "the format of the PRIMARY KEY")?;
        if table.primary_key.is_empty() {
            return Err(refuse(
                table,
                "connector 'upsert-kafka' needs a PRIMARY KEY, which becomes the records' key",
            ));
        }
        return Ok(table.primary_key.clone());
    }
    if changelog == Changelog::Append && !table.primary_key.is_empty() {
        return Err(refuse(
            table,
            "connector 'kafka' is append-only with this format and does not support a PRIMARY KEY; use \
             'upsert-kafka' or a format like debezium-json, or name the records' key in 'key.fields'",
        ));
    }
    let names = list(options.text("key.fields").unwrap_or_default());
    if names.is_empty() && options.text("key.format").is_none() {
        return Ok(Vec::new());
    }
    options.required("key.format", "the format of 'key.fields'")?;
    options.required("key.fields", "the columns of the key, as a;b")?;
    let column = |name: &String| {
        let found = table
            .schema
            .index_of(name)
            .ok()
            .filter(|column| !table.metadata.contains_key(column));
        found.ok_or_else(|| {
            options.invalid(
                "key.fields",
                &format!("names '{name}', which is not a physical column; separate columns like a;b"),
            )
        })
    };
    names.iter().map(column).collect()
}
