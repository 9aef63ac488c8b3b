//! Decides whether a truncate event is about all rows that a source has read. JSON and Avro share this rule. Pure.

use crate::error::DecodeError;
use crate::json::object::{JsonValue, members};
use holdfast_dataflow::options::Options;
use holdfast_dataflow::truncate_events::TruncateEvents;
use memchr::memmem::Finder;
use std::sync::Arc;

/// The fields of Debezium's `source` that name a table. `name` is the server's, by which alone shards often differ.
pub(crate) const SOURCE_FIELDS: [&str; 4] = ["name", "db", "schema", "table"];

/// The server, the database, the schema and the table of a message. Those that it does not name are empty.
pub(crate) type TableName<'m> = [&'m [u8]; SOURCE_FIELDS.len()];

/// Whether an operation code is that of a truncate event: Debezium's, GoldenGate's or Canal's.
pub(crate) fn is_truncate(op_code: &[u8]) -> bool {
    matches!(op_code, b"t" | b"T" | b"TRUNCATE")
}

/// The text of a JSON string as it is written, or nothing.
pub(crate) fn text_of(value: JsonValue<'_>) -> &[u8] {
    match value {
        JsonValue::Text(text) | JsonValue::Escaped(text) => text,
        _ => b"",
    }
}

/// The table in the JSON object `source` of Debezium.
pub(crate) fn table_of(source: &[u8]) -> TableName<'_> {
    let mut name: TableName<'_> = Default::default();
    for (field, value) in members(source) {
        if let Some(index) = SOURCE_FIELDS.iter().position(|known| *known.as_bytes() == *field) {
            name[index] = text_of(value);
        }
    }
    name
}

/// Follows the tables that one decoder's messages name.
#[derive(Debug, Clone)]
pub(crate) struct TruncateRule {
    events: Arc<TruncateEvents>,
    last: [Vec<u8>; SOURCE_FIELDS.len()],
    /// The members of `source` that name the last table. Searching for them is quicker than parsing that object.
    last_members: Vec<Finder<'static>>,
    /// Then no further name matters.
    has_several_tables: bool,
}

impl TruncateRule {
    /// `None` for a table that applies no truncate event.
    pub(crate) fn of(options: &Options<'_>) -> Option<Self> {
        Some(Self {
            events: options.table().truncate_events.clone()?,
            last: Default::default(),
            last_members: Vec::new(),
            has_several_tables: false,
        })
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.events.is_enabled()
    }

    /// Notes the table of a message. Returns whether that is another one than the last.
    pub(crate) fn note(&mut self, name: TableName<'_>) -> bool {
        let is_last = name
            .iter()
            .zip(&self.last)
            .all(|(part, last)| *part == last.as_slice());
        if is_last || self.has_several_tables {
            return false;
        }
        self.last = name.map(<[u8]>::to_vec);
        let parts: Vec<&[u8]> = name.into_iter().filter(|part| !part.is_empty()).collect();
        if !parts.is_empty() {
            let joined = parts.join(&b'.');
            self.has_several_tables = !self.events.note_table(&String::from_utf8_lossy(&joined));
        }
        true
    }

    /// Notes the table in the JSON object `source` of Debezium.
    pub(crate) fn note_source(&mut self, source: &[u8]) {
        let has = |member: &Finder<'_>| member.find(source).is_some();
        if self.has_several_tables || (!self.last_members.is_empty() && self.last_members.iter().all(has)) {
            return;
        }
        let name = table_of(source);
        if self.note(name) {
            let named = SOURCE_FIELDS
                .iter()
                .zip(name)
                .filter(|(_, part)| !part.is_empty());
            let member = |(field, part): (&&str, &[u8])| {
                let text = format!("\"{field}\":\"{}\"", String::from_utf8_lossy(part));
                Finder::new(text.as_bytes()).into_owned()
            };
            self.last_members = named.map(member).collect();
        }
    }

    /// The outcome of a truncate event, whose table was noted.
    #[cold]
    pub(crate) fn outcome(&self) -> DecodeError {
        match self.events.tables().as_slice() {
            [first, second, ..] => DecodeError::InvalidChange(format!(
                "the message truncates a table, but the source has read changes of both {first} and {second}, and the job \
                 cannot tell their rows apart; read each table from its own topic or directory, or skip the message \
                 with a 'dead-letter.table'"
            )),
            _ => DecodeError::Truncate,
        }
    }
}
