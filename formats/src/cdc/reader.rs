//! Opens the envelope of a change, and hands the rows in it to the JSON decoder with their kinds. Pure.

use super::connect::{self, Database, Encoding, Schemas};
use super::envelope::{Action, Body, Dialect, EnvelopeOptions, Form};
use super::images::{self, Image, ImageRules};
use crate::builder::column::Values;
use crate::builder::nested::inner_fields;
use crate::json::decoder::JsonDecoder;
use crate::json::object::{Fields, Trouble, Value, members};
use arrow::datatypes::{DataType, FieldRef, Schema, TimeUnit};
use holdfast_dataflow::connector::RowKind;
use holdfast_dataflow::text::time::{self, Separator};

/// Indexes among the fields that are looked at. Those of `*.include` and of metadata follow.
const ACTION: usize = 0;
const NEW: usize = 1;
const OLD: usize = 2;
const PAYLOAD: usize = 3;
/// Debezium's `schema`, or Canal's `mysqlType`.
const TYPES: usize = 4;
const SOURCE: usize = 5;
/// The six above, and the six of Canal's metadata.
const FIELDS_MAX: usize = 12;

/// Reads the envelopes of one table.
pub(crate) struct EnvelopeReader {
    options: EnvelopeOptions,
    names: Vec<&'static str>,
    fields: Fields,
    rules: ImageRules,
    schemas: Schemas,
    /// The table has a column whose encoding depends on the message's writer: `TIME` for Debezium, `BYTES` for Canal.
    depends_on_writer: bool,
    /// Buffer for a row that is put together.
    merged: Vec<u8>,
}

/// The fields of one envelope, by their indexes in [`EnvelopeReader::names`].
type OpenedEnvelope<'j> = [Option<Value<'j>>; FIELDS_MAX];

impl EnvelopeReader {
    pub(crate) fn new(options: EnvelopeOptions, schema: &Schema, unread: &[usize]) -> Self {
        let envelope = options.envelope;
        let mut names = match envelope.body {
            Body::BeforeAndAfter => vec![
                envelope.action_field,
                "after",
                "before",
                "payload",
                "schema",
                "source",
            ],
            Body::Data | Body::DataArrays => vec![
                envelope.action_field,
                "data",
                "old",
                "payload",
                "mysqlType",
                "source",
            ],
        };
        let included = options.includes.iter().map(|(field, _)| *field);
        for name in included.chain(options.metadata.iter().map(|(_, metadata)| metadata.1)) {
            if !names.contains(&name) {
                names.push(name);
            }
        }
        let metadata = options.metadata.iter().map(|(index, _)| *index);
        let ignored: Vec<usize> = metadata.chain(unread.iter().copied()).collect();
        Self {
            fields: Fields::new(names.iter().map(|name| (*name).to_owned()).zip(0..).collect()),
            rules: ImageRules::new(options.images.clone(), schema, &ignored),
            schemas: Schemas::new(schema.fields().clone(), true),
            depends_on_writer: match envelope.dialect {
                Dialect::Debezium => has_type(schema.fields(), |ty| {
                    matches!(ty, DataType::Time32(_) | DataType::Time64(_))
                }),
                Dialect::Canal => has_type(schema.fields(), |ty| *ty == DataType::Binary),
                Dialect::Maxwell | Dialect::GoldenGate => false,
            },
            options,
            names,
            merged: Vec::new(),
        }
    }

    /// Takes the rows of the envelope at `at`, and returns the place behind it. The caller takes back what an error leaves.
    pub(crate) fn read(&mut self, json: &[u8], at: usize, rows: &mut JsonDecoder) -> Result<usize, Trouble> {
        let mut opened: OpenedEnvelope<'_> = [None; FIELDS_MAX];
        let end = self.open(json, at, &mut opened)?;
        match (opened[ACTION], opened[PAYLOAD]) {
            // Kafka Connect wraps a message with its schema, and a tombstone too.
            (None, Some(Value::Nested(payload @ [b'{', ..]))) => drop(self.open(payload, 0, &mut opened)?),
            (None, Some(Value::Null)) => return Ok(end),
            _ => {}
        }
        let is_included = |(name, pattern): &(&str, regex::bytes::Regex)| match self.field(&opened, name) {
            Value::Text(text) => pattern.is_match(text),
            Value::Escaped(text) => pattern.is_match(crate::json::object::plain(text).as_bytes()),
            _ => false,
        };
        if !self.options.includes.iter().all(is_included) {
            return Ok(end);
        }
        if !self.depends_on_writer && opened[TYPES].is_none() {
            return self.follow(&opened, rows).map(|()| end);
        }
        let followed = self
            .set_encodings(&opened, rows)
            .and_then(|()| self.follow(&opened, rows));
        connect::reset(&mut rows.columns.columns);
        followed.map(|()| end)
    }

    fn open<'j>(
        &mut self,
        json: &'j [u8],
        at: usize,
        opened: &mut OpenedEnvelope<'j>,
    ) -> Result<usize, Trouble> {
        self.fields.object(json, at, |place, value| {
            opened[place].get_or_insert(value);
            Ok(())
        })
    }

    fn field<'j>(&self, opened: &OpenedEnvelope<'j>, name: &str) -> Value<'j> {
        let place = self.names.iter().position(|known| *known == name);
        place.and_then(|place| opened[place]).unwrap_or(Value::Null)
    }

    /// Tells the columns what the message says of its values.
    fn set_encodings(&mut self, opened: &OpenedEnvelope<'_>, rows: &mut JsonDecoder) -> Result<(), Trouble> {
        let columns = &mut rows.columns.columns;
        let encoding = match (self.options.envelope.dialect, object(opened[TYPES])) {
            (Dialect::Debezium, Some(schema)) => {
                return self.schemas.apply(schema, columns).map_err(Trouble::Refused);
            }
            (Dialect::Debezium, None) => Encoding::Inferred(database(opened)),
            // Flink's and Holdfast's own canal-json has no `mysqlType`, and bytes in base64.
            (Dialect::Canal, Some(_)) => Encoding::Latin1,
            _ => return Ok(()),
        };
        connect::for_each_column(columns, &mut |column| {
            if matches!(
                column.values,
                Values::Time32(..) | Values::Time64(..) | Values::Bytes(_)
            ) {
                column.encoding.current = encoding;
            }
        });
        Ok(())
    }

    fn follow(&mut self, opened: &OpenedEnvelope<'_>, rows: &mut JsonDecoder) -> Result<(), Trouble> {
        let envelope = self.options.envelope;
        let Some(Value::Text(word)) = opened[ACTION] else {
            let (field, name) = (envelope.action_field, envelope.name);
            let reason = format!(
                "the message has no '{field}', as those of {name} do; 'format' = 'json' reads plain rows"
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
        opened: &OpenedEnvelope<'_>,
        rows: &mut JsonDecoder,
    ) -> Result<(), Trouble> {
        let lacking = || Trouble::Refused(format!("the message has no row in '{}'", self.names[NEW]));
        let no_before = || Trouble::Refused(images::incomplete_before("is missing"));
        let new = object(new).ok_or_else(lacking);
        let has_images = self.options.envelope.body == Body::BeforeAndAfter;
        // GoldenGate writes an empty `before` where the old values are not logged.
        let old = object(old).filter(|old| !inner(old).is_empty());
        match (action, old) {
            (Action::Nothing, _) => Ok(()),
            (Action::Insert, _) => {
                self.after(new?, None, opened, rows)?;
                let snapshot_word = self.options.envelope.snapshot_word.as_bytes();
                let is_snapshot = matches!(opened[ACTION], Some(Value::Text(word)) if word == snapshot_word);
                rows.columns.snapshot_rows += u64::from(is_snapshot);
                Ok(())
            }
            (Action::Delete, _) if !has_images => self.before(new?, RowKind::Delete, opened, rows),
            (Action::Delete, old) => self.before(old.ok_or_else(no_before)?, RowKind::Delete, opened, rows),
            // Without `before` the key has not changed: Debezium sends that as a delete and an insert.
            (Action::Update, None) if has_images && !self.rules.retracts_by_key() => Err(no_before()),
            (Action::Update, None) => {
                let new = new?;
                self.update(new, new, opened, rows)
            }
            (Action::Update, Some(old)) if self.options.envelope.dialect == Dialect::Debezium => {
                self.update(old, new?, opened, rows)
            }
            (Action::Update, Some(old)) => {
                let new = new?;
                let mut merged = std::mem::take(&mut self.merged);
                let result = self.partial_update(old, new, &mut merged, opened, rows);
                self.merged = merged;
                result
            }
        }
    }

    /// An update whose images may leave out the columns that it does not change.
    fn partial_update(
        &self,
        old: &[u8],
        new: &[u8],
        merged: &mut Vec<u8>,
        opened: &OpenedEnvelope<'_>,
        rows: &mut JsonDecoder,
    ) -> Result<(), Trouble> {
        merged.clear();
        if self.options.envelope.dialect != Dialect::GoldenGate {
            merge(merged, old, new);
            return self.update(merged, new, opened, rows);
        }
        // Either of GoldenGate's images may be the shorter one. Mostly both are complete.
        let first = rows.columns.rows();
        let missing = rows.missing_fields;
        let as_written = self.update(old, new, opened, rows);
        if as_written.is_ok() && rows.missing_fields == missing {
            return Ok(());
        }
        rows.columns.truncate(first);
        merge(merged, old, new);
        if self.rules.needs_whole_before() && members(old).count() < members(new).count() {
            rows.columns
                .warning(images::PARTIAL_BEFORE, images::partial_before);
        }
        let before_length = merged.len();
        merge(merged, new, old);
        let (before, after) = merged.split_at(before_length);
        let missing = rows.missing_fields;
        self.update(before, after, opened, rows)?;
        if rows.missing_fields > missing {
            rows.columns.warning(
                "updates that lack a column in both images, which is NULL now",
                || "GoldenGate sends unchanged columns only if the database logs all columns".to_owned(),
            );
        }
        Ok(())
    }

    fn update(
        &self,
        before: &[u8],
        after: &[u8],
        opened: &OpenedEnvelope<'_>,
        rows: &mut JsonDecoder,
    ) -> Result<(), Trouble> {
        let row = rows.columns.rows();
        self.before(before, RowKind::UpdateBefore, opened, rows)?;
        self.after(after, Some(before), opened, rows)?;
        if self.rules.changes_key(image(rows, row), image(rows, row + 1)) {
            rows.columns.kinds[row..].copy_from_slice(&[RowKind::Delete, RowKind::Insert]);
        }
        Ok(())
    }

    /// Appends a retraction.
    fn before(
        &self,
        object: &[u8],
        kind: RowKind,
        opened: &OpenedEnvelope<'_>,
        rows: &mut JsonDecoder,
    ) -> Result<(), Trouble> {
        let row = rows.columns.rows();
        let missing = rows.missing_fields;
        if let Err(error) = self.fill(object, opened, rows) {
            self.fill_key_only(object, opened, rows).map_err(|_| error)?;
            if !self.rules.retracts_by_key() {
                return Err(Trouble::Refused(images::incomplete_before(
                    "lacks a NOT NULL column",
                )));
            }
        }
        self.rules
            .check_before(image(rows, row))
            .map_err(Trouble::Refused)?;
        let may_be_wrong = self.rules.needs_whole_before()
            || (kind == RowKind::Delete && self.rules.has_blank_key(image(rows, row)));
        if may_be_wrong && self.options.envelope.body == Body::BeforeAndAfter {
            // An update's `before` is mostly complete or absent, and its decoded columns are quicker to look at.
            let is_blank = |index: &usize| images::is_blank(&rows.columns.columns[*index], row);
            let missing = usize::try_from(rows.missing_fields - missing).unwrap_or(usize::MAX);
            let may_be_partial =
                kind == RowKind::Delete || missing > 0 || self.rules.others.iter().all(is_blank);
            let names_fewer = |after: &[u8]| members(object).count() < members(after).count();
            let lacks_columns = missing > 0 && self::object(opened[NEW]).is_some_and(names_fewer);
            if lacks_columns || (may_be_partial && self.looks_partial(object, missing, opened)) {
                rows.columns
                    .warning(images::PARTIAL_BEFORE, images::partial_before);
            }
        }
        rows.columns.end_change(kind);
        Ok(())
    }

    /// As [`Self::fill`], with zero for a NULL in a `NOT NULL` column outside the key.
    #[cold]
    fn fill_key_only(
        &self,
        object: &[u8],
        opened: &OpenedEnvelope<'_>,
        rows: &mut JsonDecoder,
    ) -> Result<(), Trouble> {
        let allow_nulls = |rows: &mut JsonDecoder, allowed: bool| {
            for index in &self.rules.others {
                rows.columns.columns[*index].null_is_zero = allowed;
            }
        };
        rows.columns.take_back();
        allow_nulls(rows, true);
        let result = self.fill(object, opened, rows);
        allow_nulls(rows, false);
        result
    }

    /// Looks at all of the message's fields, also those that the query does not read.
    fn looks_partial(&self, before: &[u8], missing: usize, opened: &OpenedEnvelope<'_>) -> bool {
        let (mut blanks, mut fields) = (missing, missing);
        for (_, value) in members(before).filter(|(name, _)| !self.rules.is_key(name)) {
            fields += 1;
            blanks += usize::from(is_blank(value));
        }
        self.rules.looks_partial(blanks, fields, false)
            || (self.rules.looks_partial(blanks, fields, true) && database(opened) == Database::Postgres)
    }

    /// Appends an inserted row, or the new row of an update whose `before` is the last row.
    fn after(
        &self,
        object: &[u8],
        before: Option<&[u8]>,
        opened: &OpenedEnvelope<'_>,
        rows: &mut JsonDecoder,
    ) -> Result<(), Trouble> {
        let row = rows.columns.rows();
        self.fill(object, opened, rows)?;
        let old = before.map(|_| image(rows, row - 1));
        let unchanged = self
            .rules
            .columns_to_restore(old, image(rows, row))
            .map_err(Trouble::Refused)?;
        if let Some(before) = before.filter(|_| !unchanged.is_empty()) {
            let names = unchanged
                .iter()
                .map(|index| rows.columns.columns[*index].name.as_str());
            let mut restored = Vec::new();
            merge(&mut restored, &select(before, &names.collect::<Vec<_>>()), object);
            rows.columns.take_back();
            self.fill(&restored, opened, rows)?;
        }
        rows.columns
            .end_change(before.map_or(RowKind::Insert, |_| RowKind::UpdateAfter));
        Ok(())
    }

    /// Appends a row's values and metadata, and does not end the row.
    fn fill(
        &self,
        object: &[u8],
        opened: &OpenedEnvelope<'_>,
        rows: &mut JsonDecoder,
    ) -> Result<(), Trouble> {
        for (place, (_, field, inner, form)) in &self.options.metadata {
            let value = match (self.field(opened, field), inner.as_bytes()) {
                (value, b"") => value,
                (Value::Nested(outer), inner) => member(outer, inner),
                _ => Value::Null,
            };
            put_metadata(rows, *place, value, *form).map_err(Trouble::Refused)?;
        }
        rows.fill(object, 0)?;
        rows.columns.report_assumptions();
        Ok(())
    }
}

fn has_type(fields: &[FieldRef], is_wanted: fn(&DataType) -> bool) -> bool {
    let mut types = fields.iter().map(|field| field.data_type());
    types.any(|ty| is_wanted(ty) || has_type(inner_fields(ty), is_wanted))
}

fn image(rows: &JsonDecoder, row: usize) -> Image<'_> {
    Image {
        columns: &rows.columns.columns,
        row,
    }
}

fn database(opened: &OpenedEnvelope<'_>) -> Database {
    match object(opened[SOURCE]).map(|source| member(source, b"connector")) {
        Some(Value::Text(name)) => Database::of_connector(name),
        _ => Database::Other,
    }
}

/// Whether a value is NULL, or what Debezium writes for a `NOT NULL` column that the database has not logged.
fn is_blank(value: Value<'_>) -> bool {
    match value {
        Value::Null | Value::Boolean(b"false") | Value::Number(b"0" | b"0.0", _) => true,
        Value::Text(text) => matches!(text, b"" | b"AA==" | b"0" | b"1970-01-01T00:00:00Z"),
        Value::Nested(nested) => inner(nested).is_empty(),
        _ => false,
    }
}

fn object(value: Option<Value<'_>>) -> Option<&[u8]> {
    match value {
        Some(Value::Nested(object @ [b'{', ..])) => Some(object),
        _ => None,
    }
}

fn member<'j>(object: &'j [u8], name: &[u8]) -> Value<'j> {
    let found = members(object).find(|(own, _)| **own == *name);
    found.map_or(Value::Null, |(_, value)| value)
}

/// What stands between the braces or brackets.
fn inner(nested: &[u8]) -> &[u8] {
    nested[1..nested.len() - 1].trim_ascii()
}

/// An object with those texts and nested values of `object` that have one of these names.
#[cold]
fn select(object: &[u8], names: &[&str]) -> Vec<u8> {
    let mut out = vec![b'{'];
    for name in names {
        // Writing to memory does not fail.
        let _ = serde_json::to_writer(&mut out, name);
        out.extend(match member(object, name.as_bytes()) {
            Value::Text(text) | Value::Escaped(text) => [b":\"", text, b"\","].concat(),
            Value::Nested(raw) | Value::Number(raw, _) | Value::Boolean(raw) => [b":", raw, b","].concat(),
            Value::Null => b":null,".to_vec(),
        });
    }
    crate::json::encoder::close(&mut out, b'}');
    out
}

/// Appends one object with the fields of two. Of a field that is there twice the decoder takes the first.
fn merge(out: &mut Vec<u8>, first: &[u8], second: &[u8]) {
    out.push(b'{');
    for fields in [first, second].map(inner) {
        if !fields.is_empty() {
            out.extend_from_slice(fields);
            out.push(b',');
        }
    }
    crate::json::encoder::close(out, b'}');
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
