//! Opens the envelope of a change, and hands the rows in it to the JSON decoder with their kinds. Pure.

use super::column::Values;
use super::envelope::{Action, Body, EnvelopeOptions, Form, NO_ROW_BEFORE};
use super::json_object::{Fields, Trouble, Value, members};
use super::json_read::JsonDecoder;
use super::time::{self, Separator};
use arrow::datatypes::TimeUnit;
use holdfast_dataflow::connector::RowKind;

/// Places among the fields that are looked at. Those of `*.include` and of metadata follow.
const ACTION: usize = 0;
const NEW: usize = 1;
const OLD: usize = 2;
const PAYLOAD: usize = 3;
/// The four above, and the six of Canal's metadata.
const FIELDS_MAX: usize = 10;

/// Reads the envelopes of one table.
pub(super) struct EnvelopeReader {
    options: EnvelopeOptions,
    names: Vec<&'static str>,
    fields: Fields,
    /// Room for a row that is put together.
    merged: Vec<u8>,
}

/// The fields of one envelope, by their places in [`EnvelopeReader::names`].
type Opened<'j> = [Option<Value<'j>>; FIELDS_MAX];

impl EnvelopeReader {
    pub(super) fn new(options: EnvelopeOptions) -> Self {
        let mut names = match options.envelope.body {
            Body::BeforeAndAfter => vec![options.envelope.action_field, "after", "before", "payload"],
            Body::Data | Body::DataArrays => vec![options.envelope.action_field, "data", "old", "payload"],
        };
        let included = options.includes.iter().map(|(field, _)| *field);
        for name in included.chain(options.metadata.iter().map(|(_, metadata)| metadata.1)) {
            if !names.contains(&name) {
                names.push(name);
            }
        }
        Self {
            fields: Fields::new(names.iter().map(|name| (*name).to_owned()).zip(0..).collect()),
            options,
            names,
            merged: Vec::new(),
        }
    }

    /// Takes the rows of the envelope at `at`, and returns the place behind it. The caller takes back what an error leaves.
    pub(super) fn read(&mut self, json: &[u8], at: usize, rows: &mut JsonDecoder) -> Result<usize, Trouble> {
        let mut opened: Opened<'_> = [None; FIELDS_MAX];
        let end = self.open(json, at, &mut opened)?;
        match (opened[ACTION], opened[PAYLOAD]) {
            // Kafka Connect wraps a message with its schema, and a tombstone too.
            (None, Some(Value::Nested(payload @ [b'{', ..]))) => drop(self.open(payload, 0, &mut opened)?),
            (None, Some(Value::Null)) => return Ok(end),
            _ => {}
        }
        let is_included = |(name, pattern): &(&str, regex::bytes::Regex)| match self.field(&opened, name) {
            Value::Text(text) => pattern.is_match(text),
            Value::Escaped(text) => pattern.is_match(super::json_object::plain(text).as_bytes()),
            _ => false,
        };
        if self.options.includes.iter().all(is_included) {
            self.follow(&opened, rows)?;
        }
        Ok(end)
    }

    fn open<'j>(&mut self, json: &'j [u8], at: usize, opened: &mut Opened<'j>) -> Result<usize, Trouble> {
        self.fields.object(json, at, |place, value| {
            opened[place].get_or_insert(value);
            Ok(())
        })
    }

    fn field<'j>(&self, opened: &Opened<'j>, name: &str) -> Value<'j> {
        let place = self.names.iter().position(|known| *known == name);
        place.and_then(|place| opened[place]).unwrap_or(Value::Null)
    }

    fn follow(&mut self, opened: &Opened<'_>, rows: &mut JsonDecoder) -> Result<(), Trouble> {
        let envelope = self.options.envelope;
        let Some(Value::Text(word)) = opened[ACTION] else {
            let (field, name) = (envelope.action_field, envelope.name);
            let reason = format!(
                "the message has no '{field}', as those of {name} do; the format json reads plain rows"
            );
            return Err(Trouble::Refused(reason));
        };
        let action = envelope.action(word).map_err(Trouble::Refused)?;
        if action == Action::Nothing {
            return Ok(());
        }
        if envelope.body != Body::DataArrays {
            return self.change(action, opened[NEW], opened[OLD], opened, rows);
        }
        let Some(Value::Nested(new @ [b'[', ..])) = opened[NEW] else {
            return Err(Trouble::Refused("the message's 'data' is no array".to_owned()));
        };
        let mut old = members(match opened[OLD] {
            Some(Value::Nested(old @ [b'[', ..])) => old,
            _ => b"[]",
        });
        members(new).try_for_each(|(_, new)| {
            let old = old.next().map(|(_, old)| old);
            self.change(action, Some(new), old, opened, rows)
        })
    }

    /// What happens to one row.
    fn change(
        &mut self,
        action: Action,
        new: Option<Value<'_>>,
        old: Option<Value<'_>>,
        opened: &Opened<'_>,
        rows: &mut JsonDecoder,
    ) -> Result<(), Trouble> {
        let lacking = || Trouble::Refused(format!("the message has no row in '{}'", self.names[NEW]));
        let new = object(new).ok_or_else(lacking);
        if action != Action::Insert {
            let kind = match action {
                Action::Update => RowKind::UpdateBefore,
                _ => RowKind::Delete,
            };
            let before = match (self.options.envelope.body, object(old)) {
                (Body::BeforeAndAfter, old) => {
                    old.ok_or_else(|| Trouble::Refused(NO_ROW_BEFORE.to_owned()))?
                }
                (_, Some(old)) if action == Action::Update => {
                    merge(&mut self.merged, old, new.clone()?);
                    &self.merged
                }
                _ => new.clone()?,
            };
            self.row(before, kind, opened, rows)?;
        }
        match action {
            Action::Insert => self.row(new?, RowKind::Insert, opened, rows),
            Action::Update => self.row(new?, RowKind::UpdateAfter, opened, rows),
            Action::Delete | Action::Nothing => Ok(()),
        }
    }

    fn row(
        &self,
        object: &[u8],
        kind: RowKind,
        opened: &Opened<'_>,
        rows: &mut JsonDecoder,
    ) -> Result<(), Trouble> {
        for (place, (_, field, inner, form)) in &self.options.metadata {
            let value = match (self.field(opened, field), inner.as_bytes()) {
                (value, b"") => value,
                (Value::Nested(outer), inner) => {
                    let found = members(outer).find(|(name, _)| **name == *inner);
                    found.map_or(Value::Null, |(_, value)| value)
                }
                _ => Value::Null,
            };
            put_metadata(rows, *place, value, *form).map_err(Trouble::Refused)?;
        }
        rows.fill(object, 0)?;
        rows.columns.end_change(kind);
        Ok(())
    }
}

fn object(value: Option<Value<'_>>) -> Option<&[u8]> {
    match value {
        Some(Value::Nested(object @ [b'{', ..])) => Some(object),
        _ => None,
    }
}

/// One object with the fields of two. Of a field that is there twice the decoder takes the first.
fn merge(out: &mut Vec<u8>, first: &[u8], second: &[u8]) {
    out.clear();
    out.push(b'{');
    for fields in [first, second].map(|object| object[1..object.len() - 1].trim_ascii()) {
        if !fields.is_empty() {
            out.extend_from_slice(fields);
            out.push(b',');
        }
    }
    super::json_write::close(out, b'}');
}

fn put_metadata(rows: &mut JsonDecoder, place: usize, value: Value<'_>, form: Form) -> Result<(), String> {
    let column = &mut rows.columns.columns[place];
    if column.unread {
        return Ok(());
    }
    let result = match (form, value, &mut column.values) {
        (Form::Time(step_ms), Value::Number(text, number), Values::Timestamp(times, unit, _)) => {
            let ms = number.and_then(|number| number.checked_mul(step_ms));
            let time = ms.and_then(|ms| time::convert(ms, TimeUnit::Millisecond, *unit));
            time.map(|time| times.push(time))
                .ok_or_else(|| column.refuse(text))
        }
        // GoldenGate writes one of its times with a `T`, and the other without.
        (Form::Time(_), Value::Text(text), _) => column.text(text, Separator::Any),
        _ => return rows.put_beside(place, value),
    };
    rows.has_beside(place);
    rows.columns.settle(place, result)
}
