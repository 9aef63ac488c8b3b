//! The JSON formats that carry changes, as data: what each calls the fields of its envelope, and its options. Pure.
//!
//! ```text
//! debezium-json   {"before":{"id":1,"n":2},"after":{"id":1,"n":3},"op":"u"}
//! canal-json      {"data":[{"id":1,"n":3}],"old":[{"n":2}],"type":"UPDATE"}
//! ```

use super::connect::{Database, Encoding};
use super::images::ImageOptions;
use crate::{MetadataError, json};
use arrow::datatypes::{DataType, Field};
use holdfast_dataflow::connector::ConnectorError;
use holdfast_dataflow::options::Options;
use regex::bytes::Regex;

/// What a message does to its table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    Insert,
    Update,
    Delete,
    Nothing,
}

/// Where an envelope has its rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Body {
    /// `before` and `after` are whole rows.
    BeforeAndAfter,
    /// `data` is the row, also one that is deleted. `old` has the fields that an update has changed.
    Data,
    /// The same, and both are arrays.
    DataArrays,
}

/// The program whose messages a format reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Dialect {
    Debezium,
    Canal,
    Maxwell,
    GoldenGate,
}

impl Dialect {
    /// How it writes values where the message does not say.
    pub(crate) fn encoding(self) -> Encoding {
        match self {
            Self::Debezium => Encoding::Inferred(Database::Other),
            Self::Canal | Self::Maxwell => Encoding::MySql,
            Self::GoldenGate => Encoding::Plain,
        }
    }
}

/// The type of metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    Text,
    Texts,
    TextMap,
    NumberMap,
    /// A number counts this many milliseconds since 1970.
    Time(i64),
}

/// Flink's name for metadata, the envelope's field, the field within that one or `""`, and the type.
pub(crate) type Metadata = (&'static str, &'static str, &'static str, Form);

/// One format.
#[derive(Debug)]
pub(crate) struct Envelope {
    pub name: &'static str,
    pub dialect: Dialect,
    pub body: Body,
    /// The field that names the action, and its words. The first word of an action is the one that is written.
    pub action_field: &'static str,
    pub actions: &'static [(&'static str, Action)],
    /// The word with which the rows of a snapshot come. Canal and GoldenGate have none apart from that of any insert.
    pub snapshot_word: &'static str,
    pub metadata: &'static [Metadata],
    /// Options beside those of `json`.
    own_keys: &'static [&'static str],
}

pub(crate) const DEBEZIUM: &Envelope = &Envelope {
    name: "debezium-json",
    dialect: Dialect::Debezium,
    body: Body::BeforeAndAfter,
    action_field: "op",
    actions: &[
        ("c", Action::Insert),
        ("r", Action::Insert),
        ("u", Action::Update),
        ("d", Action::Delete),
    ],
    snapshot_word: "r",
    metadata: &[
        ("schema", "schema", "", Form::Text),
        ("ingestion-timestamp", "ts_ms", "", Form::Time(1)),
        ("source.timestamp", "source", "ts_ms", Form::Time(1)),
        ("source.database", "source", "db", Form::Text),
        ("source.schema", "source", "schema", Form::Text),
        ("source.table", "source", "table", Form::Text),
        ("source.properties", "source", "", Form::TextMap),
    ],
    own_keys: &["json.schema-include", "json.unavailable-value.mode"],
};

pub(crate) const CANAL: &Envelope = &Envelope {
    name: "canal-json",
    dialect: Dialect::Canal,
    body: Body::DataArrays,
    action_field: "type",
    actions: &[
        ("INSERT", Action::Insert),
        ("UPDATE", Action::Update),
        ("DELETE", Action::Delete),
        ("CREATE", Action::Nothing),
        ("ALTER", Action::Nothing),
        ("CINDEX", Action::Nothing),
        ("DINDEX", Action::Nothing),
        ("QUERY", Action::Nothing),
    ],
    snapshot_word: "INSERT",
    metadata: &[
        ("database", "database", "", Form::Text),
        ("table", "table", "", Form::Text),
        ("sql-type", "sqlType", "", Form::NumberMap),
        ("pk-names", "pkNames", "", Form::Texts),
        ("ingestion-timestamp", "ts", "", Form::Time(1)),
        ("event-timestamp", "es", "", Form::Time(1)),
    ],
    own_keys: &["json.database.include", "json.table.include"],
};

pub(crate) const MAXWELL: &Envelope = &Envelope {
    name: "maxwell-json",
    dialect: Dialect::Maxwell,
    body: Body::Data,
    action_field: "type",
    actions: &[
        ("insert", Action::Insert),
        ("update", Action::Update),
        ("delete", Action::Delete),
        ("bootstrap-insert", Action::Insert),
        ("bootstrap-start", Action::Nothing),
        ("bootstrap-complete", Action::Nothing),
        ("database-create", Action::Nothing),
        ("database-alter", Action::Nothing),
        ("table-create", Action::Nothing),
        ("table-alter", Action::Nothing),
    ],
    snapshot_word: "bootstrap-insert",
    metadata: &[
        ("database", "database", "", Form::Text),
        ("table", "table", "", Form::Text),
        ("primary-key-columns", "primary_key_columns", "", Form::Texts),
        ("ingestion-timestamp", "ts", "", Form::Time(1000)),
    ],
    own_keys: &[],
};

pub(crate) const OGG: &Envelope = &Envelope {
    name: "ogg-json",
    dialect: Dialect::GoldenGate,
    body: Body::BeforeAndAfter,
    action_field: "op_type",
    actions: &[
        ("I", Action::Insert),
        ("U", Action::Update),
        ("D", Action::Delete),
    ],
    snapshot_word: "I",
    metadata: &[
        ("table", "table", "", Form::Text),
        ("primary-keys", "primary_keys", "", Form::Texts),
        ("ingestion-timestamp", "current_ts", "", Form::Time(1)),
        ("event-timestamp", "op_ts", "", Form::Time(1)),
    ],
    own_keys: &[],
};

impl Envelope {
    /// Its options, which are those of `json` under its own name.
    pub(crate) fn keys(&self) -> Vec<String> {
        let keys = json::options::KEYS.iter().chain(self.own_keys);
        let keys = keys.filter(|key| **key != "json.fail-on-missing-field");
        keys.map(|key| key.replacen("json", self.name, 1)).collect()
    }

    /// The action of a word, or why there is none.
    pub(crate) fn action(&self, word: &[u8]) -> Result<Action, String> {
        let known = self.actions.iter().find(|(known, _)| known.as_bytes() == word);
        known.map(|(_, action)| *action).ok_or_else(|| {
            let words: Vec<&str> = self.actions.iter().map(|(word, _)| *word).collect();
            let (field, word) = (self.action_field, String::from_utf8_lossy(word));
            if matches!(&*word, "t" | "T" | "TRUNCATE") {
                return format!(
                    "the message's '{field}' is '{word}': the table was truncated, and the message does not name the rows to retract; \
                     empty the results, and start the job from a position after this message"
                );
            }
            format!(
                "the message's '{field}' is '{word:.60}', and only {} can be followed",
                words.join(", ")
            )
        })
    }

    /// The word for a row that comes or goes. As in Flink an update is written as a deletion and an insertion.
    pub(crate) fn word(&self, adds: bool) -> &'static str {
        let wanted = if adds { Action::Insert } else { Action::Delete };
        let found = self.actions.iter().find(|(_, action)| *action == wanted);
        found.map_or("", |(word, _)| word)
    }
}

/// A format that carries changes, as a table has set it up.
#[derive(Debug, Clone)]
pub(crate) struct EnvelopeOptions {
    pub envelope: &'static Envelope,
    /// A reader sees by itself whether a schema stands beside the payload.
    pub includes_schema: bool,
    /// Fields of the envelope, and what they must match for the message to count.
    pub includes: Vec<(&'static str, Regex)>,
    /// Columns that hold metadata, by their places.
    pub metadata: Vec<(usize, Metadata)>,
    pub images: ImageOptions,
}

impl EnvelopeOptions {
    /// `options` take `json` for the envelope's name.
    pub(crate) fn new(envelope: &'static Envelope, options: &Options<'_>) -> Result<Self, ConnectorError> {
        let mut includes = Vec::new();
        for field in ["database", "table"] {
            let key = format!("json.{field}.include");
            if let Some(pattern) = options.text(&key) {
                let wrong = |e| options.invalid(&key, &format!("is no regular expression: {e}"));
                includes.push((field, Regex::new(&format!("^(?:{pattern})$")).map_err(wrong)?));
            }
        }
        Ok(Self {
            envelope,
            includes_schema: options.flag("json.schema-include")?,
            includes,
            metadata: Vec::new(),
            images: ImageOptions::new(options, (envelope.dialect == Dialect::Debezium).then_some("json"))?,
        })
    }

    /// Has the column at `place` filled with metadata, or says why it cannot be.
    pub(crate) fn read_metadata(
        &mut self,
        place: usize,
        column: &Field,
        name: &str,
    ) -> Result<(), MetadataError> {
        let Envelope {
            metadata,
            name: format,
            ..
        } = self.envelope;
        let Some(found @ (.., form)) = metadata.iter().find(|known| known.0 == name) else {
            return Err(MetadataError::UnknownKey {
                key: name.to_owned(),
                format,
                known: metadata.iter().map(|known| known.0).collect(),
            });
        };
        let declared = column.data_type();
        let (fits, own) = match form {
            Form::Text => (*declared == DataType::Utf8, "STRING"),
            Form::Texts => (matches!(declared, DataType::List(_)), "ARRAY<STRING>"),
            Form::TextMap => (matches!(declared, DataType::Map(..)), "MAP<STRING, STRING>"),
            Form::NumberMap => (matches!(declared, DataType::Map(..)), "MAP<STRING, INT>"),
            Form::Time(_) => (matches!(declared, DataType::Timestamp(..)), "TIMESTAMP_LTZ(3)"),
        };
        if !fits {
            return Err(MetadataError::TypeMismatch {
                key: name.to_owned(),
                expected: own,
            });
        }
        self.metadata.push((place, *found));
        Ok(())
    }
}
