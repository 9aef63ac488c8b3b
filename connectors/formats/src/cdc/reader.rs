//! Reads the envelope of a change event, and passes its rows to the JSON decoder with their row kinds. Pure.

use super::complete_rows::CompleteRows;
use super::connect::{self, ConnectSchemas, SourceDatabase, ValueEncoding};
use super::envelope::{CdcDialect, ChangeAction, EnvelopeBody, EnvelopeOptions, MetadataType};
use super::images::{self, Image, ImageRules};
use super::partial_images::{FieldContent, ImageFields, ImageWriter};
use super::truncation::{TruncateRule, is_truncate, table_of, text_of};
use super::{ChangeRun, SnapshotPart, SnapshotRow};
use crate::builder::batch::RowBatchBuilder;
use crate::builder::column::ColumnValues;
use crate::builder::nested::inner_fields;
use crate::error::DecodeError;
use crate::json::decoder::JsonDecoder;
use crate::json::names::are_similar;
use crate::json::object::{JsonObjectReader, JsonValue, ObjectError, members};
use arrow::datatypes::{DataType, FieldRef, Schema, TimeUnit};
use holdfast_dataflow::connector::RowKind;
use holdfast_dataflow::text::{Leniency, time};
use std::cell::RefCell;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Indexes among the fields that are read. Those of `*.include` and of metadata follow.
const ACTION: usize = 0;
const NEW: usize = 1;
const OLD: usize = 2;
const PAYLOAD: usize = 3;
/// Debezium's `schema`, or Canal's `mysqlType`.
const TYPES: usize = 4;
const SOURCE: usize = 5;
/// Only the dialects without `source` have these three.
const DATABASE: usize = 6;
const TABLE: usize = 7;
const TIME: usize = 8;
/// The nine above, and the rest of Canal's metadata.
const FIELDS_MAX: usize = 12;
/// The fields in which Debezium's connectors name their position in the log.
const POSITION_FIELDS: [&[u8]; 5] = [b"lsn", b"file", b"pos", b"scn", b"commit_lsn"];
const FULL_IMAGES: &str =
    "MySQL has not logged whole rows; set binlog_row_image = FULL, and send the table's rows again";
const ALL_COLUMNS: &str = "GoldenGate has left out unchanged columns; make the database log all columns";

pub(crate) struct EnvelopeReader {
    options: EnvelopeOptions,
    names: Vec<&'static str>,
    fields: JsonObjectReader,
    rules: ImageRules,
    schemas: ConnectSchemas,
    /// The table has a column whose encoding depends on the message's writer: `TIME` for Debezium, `BYTES` for Canal.
    depends_on_writer: bool,
    complete_rows: RefCell<CompleteRows>,
    /// Buffer for a row that is put together.
    merged: Vec<u8>,
}

/// The fields of one envelope, by their indexes in [`EnvelopeReader::names`].
type EnvelopeParts<'j> = [Option<JsonValue<'j>>; FIELDS_MAX];

impl EnvelopeReader {
    pub(crate) fn new(options: EnvelopeOptions, schema: &Schema, unread: &[usize]) -> Self {
        let envelope = options.envelope;
        let mut names = match envelope.body {
            EnvelopeBody::BeforeAndAfter => vec![
                envelope.action_field,
                "after",
                "before",
                "payload",
                "schema",
                "source",
            ],
            EnvelopeBody::Data | EnvelopeBody::DataArrays => vec![
                envelope.action_field,
                "data",
                "old",
                "payload",
                "mysqlType",
                "source",
            ],
        };
        names.extend_from_slice(match envelope.dialect {
            CdcDialect::Debezium => &[],
            CdcDialect::Canal => &["database", "table", "es"],
            CdcDialect::Maxwell => &["database", "table", "ts"],
            CdcDialect::GoldenGate => &["database", "table", "op_ts"],
        });
        let included = options.includes.iter().map(|(field, _)| *field);
        for name in included.chain(options.metadata.iter().map(|(_, metadata)| metadata.field)) {
            if !names.contains(&name) {
                names.push(name);
            }
        }
        let metadata = options.metadata.iter().map(|(index, _)| *index);
        let ignored: Vec<usize> = metadata.chain(unread.iter().copied()).collect();
        Self {
            fields: JsonObjectReader::new(names.iter().map(|name| (*name).to_owned()).zip(0..).collect()),
            rules: ImageRules::new(options.images.clone(), schema, &ignored),
            schemas: ConnectSchemas::new(schema.fields().clone(), true),
            depends_on_writer: match envelope.dialect {
                CdcDialect::Debezium => has_type(schema.fields(), |ty| {
                    matches!(ty, DataType::Time32(_) | DataType::Time64(_))
                }),
                CdcDialect::Canal => has_type(schema.fields(), |ty| *ty == DataType::Binary),
                CdcDialect::Maxwell | CdcDialect::GoldenGate => false,
            },
            options,
            names,
            complete_rows: RefCell::default(),
            merged: Vec::new(),
        }
    }

    /// Takes the rows of the envelope at `at`, and returns the offset after it. The caller rolls back what an error leaves.
    pub(crate) fn read(
        &mut self,
        json: &[u8],
        at: usize,
        rows: &mut JsonDecoder,
    ) -> Result<usize, ObjectError> {
        let mut parts: EnvelopeParts<'_> = [None; FIELDS_MAX];
        let end = self.open(json, at, &mut parts)?;
        match (parts[ACTION], parts[PAYLOAD]) {
            // Kafka Connect wraps a message with its schema, and a tombstone too.
            (None, Some(JsonValue::Nested(payload @ [b'{', ..]))) => drop(self.open(payload, 0, &mut parts)?),
            (None, Some(JsonValue::Null)) => return Ok(end),
            _ => {}
        }
        let is_included = |(name, pattern): &(&str, regex::bytes::Regex)| match self.field(&parts, name) {
            JsonValue::Text(text) => pattern.is_match(text),
            JsonValue::Escaped(text) => pattern.is_match(crate::json::object::plain(text).as_bytes()),
            _ => false,
        };
        if !self.options.includes.iter().all(is_included) {
            return Ok(end);
        }
        if !self.depends_on_writer && parts[TYPES].is_none() {
            return self.read_changes(&parts, rows).map(|()| end);
        }
        let followed = self
            .set_encodings(&parts, rows)
            .and_then(|()| self.read_changes(&parts, rows));
        connect::reset(&mut rows.columns.columns);
        followed.map(|()| end)
    }

    fn open<'j>(
        &mut self,
        json: &'j [u8],
        at: usize,
        parts: &mut EnvelopeParts<'j>,
    ) -> Result<usize, ObjectError> {
        self.fields.object(json, at, |position, value| {
            parts[position].get_or_insert(value);
            Ok(())
        })
    }

    fn field<'j>(&self, parts: &EnvelopeParts<'j>, name: &str) -> JsonValue<'j> {
        let position = self.names.iter().position(|known| *known == name);
        position
            .and_then(|position| parts[position])
            .unwrap_or(JsonValue::Null)
    }

    /// Sets the columns' encodings from the message's schema or source.
    fn set_encodings(
        &mut self,
        parts: &EnvelopeParts<'_>,
        rows: &mut JsonDecoder,
    ) -> Result<(), ObjectError> {
        let columns = &mut rows.columns.columns;
        let encoding = match (self.options.envelope.dialect, object(parts[TYPES])) {
            (CdcDialect::Debezium, Some(schema)) => {
                return self.schemas.apply(schema, columns).map_err(ObjectError::Rejected);
            }
            (CdcDialect::Debezium, None) => ValueEncoding::Inferred(database(parts)),
            // Flink's and Holdfast's own canal-json has no `mysqlType`, and bytes in base64.
            (CdcDialect::Canal, Some(_)) => ValueEncoding::Latin1,
            _ => return Ok(()),
        };
        connect::for_each_column(columns, &mut |column| {
            if matches!(
                column.values,
                ColumnValues::Time32(..) | ColumnValues::Time64(..) | ColumnValues::Bytes(_)
            ) {
                column.encoding.current = encoding;
            }
        });
        Ok(())
    }

    fn read_changes(&mut self, parts: &EnvelopeParts<'_>, rows: &mut JsonDecoder) -> Result<(), ObjectError> {
        let envelope = self.options.envelope;
        let Some(JsonValue::Text(op_code)) = parts[ACTION] else {
            let (field, name) = (envelope.action_field, envelope.name);
            let reason = DecodeError::InvalidChange(format!(
                "the message has no '{field}', which {name} requires; 'format' = 'json' reads plain rows"
            ));
            return Err(ObjectError::Rejected(reason));
        };
        if is_truncate(op_code)
            && let Some(rule) = self.note_table(parts)
        {
            return Err(ObjectError::Rejected(rule.outcome()));
        }
        let action = envelope.action(op_code).map_err(ObjectError::Rejected)?;
        if action == ChangeAction::Nothing {
            return Ok(());
        }
        self.note_table(parts);
        match envelope.body {
            EnvelopeBody::BeforeAndAfter => return self.change(action, parts[NEW], parts[OLD], parts, rows),
            EnvelopeBody::Data => return self.data_change(action, parts[NEW], parts[OLD], parts, rows),
            EnvelopeBody::DataArrays => {}
        }
        let Some(JsonValue::Nested(new @ [b'[', ..])) = parts[NEW] else {
            return Err(ObjectError::Rejected(DecodeError::InvalidChange(
                "the message's 'data' is not an array".to_owned(),
            )));
        };
        let mut old = members(match parts[OLD] {
            Some(JsonValue::Nested(old @ [b'[', ..])) => old,
            _ => b"[]",
        });
        members(new).try_for_each(|(_, new)| {
            let old = old.next().map(|(_, old)| old);
            self.data_change(action, Some(new), old, parts, rows)
        })
    }

    /// Notes the table that a message names, if the job applies truncate events.
    fn note_table(&mut self, parts: &EnvelopeParts<'_>) -> Option<&TruncateRule> {
        self.options.truncates.as_ref().filter(|rule| rule.is_enabled())?;
        if self.options.envelope.dialect != CdcDialect::Debezium {
            let [database, table] = table_names(parts);
            self.options.truncates.as_mut()?.note([b"", database, b"", table]);
        } else if let Some(source) = object(parts[SOURCE]) {
            self.options.truncates.as_mut()?.note_source(source);
        }
        self.options.truncates.as_ref()
    }

    /// What happens to one row of Canal or Maxwell, which leave out the columns that the binlog lacks.
    fn data_change(
        &mut self,
        action: ChangeAction,
        new: Option<JsonValue<'_>>,
        old: Option<JsonValue<'_>>,
        parts: &EnvelopeParts<'_>,
        rows: &mut JsonDecoder,
    ) -> Result<(), ObjectError> {
        let missing = rows.missing_fields;
        let changed = self.change(action, new, old, parts, rows);
        let Some(data) = object(new).filter(|_| rows.missing_fields > missing) else {
            return changed;
        };
        // Flink's and Holdfast's own messages have no `mysqlType`, and may leave out NULLs.
        let has_types = object(parts[TYPES]).is_some();
        let is_canal = self.options.envelope.dialect == CdcDialect::Canal;
        let key_fields = members(data).filter(|(name, _)| self.rules.is_key(name)).count();
        let lacks_key = key_fields < self.rules.key.len();
        let is_minimal = match action {
            // The binlog has only updates that change a value, whose old one a full image has.
            ChangeAction::Update => {
                (is_canal && lacks_key) || object(old).is_none_or(|old| inner(old).is_empty())
            }
            ChangeAction::Delete if !lacks_key && !self.rules.needs_whole_before() => return changed,
            ChangeAction::Delete if !lacks_key && key_fields == members(data).count() && !has_types => {
                if self.rules.trusts_before() {
                    self.rules.report_partial_before(&mut rows.columns);
                }
                return changed;
            }
            ChangeAction::Delete => has_types && key_fields == members(data).count(),
            _ if has_types => false,
            _ => return changed,
        };
        if is_minimal && action == ChangeAction::Delete && !lacks_key {
            let reason = self.rules.incomplete_before("has only the key");
            return Err(ObjectError::Rejected(reason.with_advice(FULL_IMAGES)));
        }
        if is_minimal {
            return Err(ObjectError::Rejected(DecodeError::InvalidChange(format!(
                "the message's 'data' lacks columns that the query reads; {FULL_IMAGES}"
            ))));
        }
        self.report_missing_columns(FULL_IMAGES, parts, rows);
        changed
    }

    /// A change lacks a column that the query reads. Unless an earlier row has had that column, it may be newer than the change.
    #[cold]
    fn report_missing_columns(&self, cause: &str, parts: &EnvelopeParts<'_>, rows: &mut JsonDecoder) {
        let advice = format!("unless the database's table lacks the column too, {cause}");
        let complete_rows = self.complete_rows.borrow();
        match complete_rows.precede(table_hash(parts), rows.columns.input_part, change_time(parts)) {
            true => rows.columns.loss(images::LOST_COLUMNS, "", || {
                format!("a change lacks a column that earlier rows had, so it would be NULL; {advice}")
            }),
            false => rows
                .columns
                .warning("changes without a column that no earlier row has had", || advice),
        }
    }

    /// What happens to one row.
    fn change(
        &mut self,
        action: ChangeAction,
        new: Option<JsonValue<'_>>,
        old: Option<JsonValue<'_>>,
        parts: &EnvelopeParts<'_>,
        rows: &mut JsonDecoder,
    ) -> Result<(), ObjectError> {
        let lacking = || {
            ObjectError::Rejected(DecodeError::InvalidChange(format!(
                "the message has no row in '{}'",
                self.names[NEW]
            )))
        };
        let no_before = || ObjectError::Rejected(self.rules.incomplete_before("is missing"));
        let new = object(new).ok_or_else(lacking);
        let has_images = self.options.envelope.body == EnvelopeBody::BeforeAndAfter;
        // GoldenGate writes an empty `before` where the old values are not logged.
        let old = object(old).filter(|old| !inner(old).is_empty());
        if action == ChangeAction::Update {
            self.rules.has_full_identity.set(old.is_some());
        }
        let dialect = self.options.envelope.dialect;
        let snapshot_op = self.options.envelope.snapshot_op.as_bytes();
        let is_snapshot = matches!(parts[ACTION], Some(JsonValue::Text(op_code)) if op_code == snapshot_op);
        let is_declared = is_snapshot && matches!(dialect, CdcDialect::Debezium | CdcDialect::Maxwell);
        let snapshot_row = is_declared.then(|| snapshot_row(parts));
        if dialect == CdcDialect::Debezium {
            note_run(&mut rows.columns, snapshot_row, parts);
        }
        match (action, old) {
            (ChangeAction::Nothing, _) => Ok(()),
            (ChangeAction::Insert, _) => {
                self.after(new?, None, parts, rows)?;
                rows.columns.snapshot_rows += u64::from(is_snapshot);
                if is_declared {
                    rows.columns.snapshot_row = snapshot_row;
                }
                Ok(())
            }
            (ChangeAction::Delete, _) if !has_images => self.before(new?, RowKind::Delete, parts, rows),
            (ChangeAction::Delete, old) => {
                self.before(old.ok_or_else(no_before)?, RowKind::Delete, parts, rows)
            }
            // Without `before` the key has not changed: Debezium sends that as a delete and an insert.
            (ChangeAction::Update, None) if has_images && !self.rules.retracts_by_key() => Err(no_before()),
            (ChangeAction::Update, None) => {
                let new = new?;
                self.update(new, new, parts, rows)
            }
            (ChangeAction::Update, Some(old)) if self.options.envelope.dialect == CdcDialect::Debezium => {
                self.update(old, new?, parts, rows)
            }
            (ChangeAction::Update, Some(old)) => {
                let new = new?;
                let mut merged = std::mem::take(&mut self.merged);
                let result = self.partial_update(old, new, &mut merged, parts, rows);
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
        parts: &EnvelopeParts<'_>,
        rows: &mut JsonDecoder,
    ) -> Result<(), ObjectError> {
        merged.clear();
        if self.options.envelope.dialect != CdcDialect::GoldenGate {
            merge(merged, old, new);
            return self.update(merged, new, parts, rows);
        }
        // Either of GoldenGate's images may be the shorter one. Mostly both are complete.
        let first = rows.columns.rows();
        let missing = rows.missing_fields;
        let as_written = self.update(old, new, parts, rows);
        if as_written.is_ok() && rows.missing_fields == missing {
            return Ok(());
        }
        rows.columns.truncate(first);
        merge(merged, old, new);
        if self.rules.trusts_before() && members(old).count() < members(new).count() {
            self.rules.report_partial_before(&mut rows.columns);
        }
        let before_length = merged.len();
        merge(merged, new, old);
        let (before, after) = merged.split_at(before_length);
        let missing = rows.missing_fields;
        self.update(before, after, parts, rows)?;
        if rows.missing_fields > missing {
            self.report_missing_columns(ALL_COLUMNS, parts, rows);
        }
        Ok(())
    }

    fn update(
        &self,
        before: &[u8],
        after: &[u8],
        parts: &EnvelopeParts<'_>,
        rows: &mut JsonDecoder,
    ) -> Result<(), ObjectError> {
        let row = rows.columns.rows();
        self.before(before, RowKind::UpdateBefore, parts, rows)?;
        self.after(after, Some(before), parts, rows)?;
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
        parts: &EnvelopeParts<'_>,
        rows: &mut JsonDecoder,
    ) -> Result<(), ObjectError> {
        let row = rows.columns.rows();
        let missing = rows.missing_fields;
        if let Err(error) = self.fill(object, parts, rows) {
            self.fill_key_only(object, parts, rows).map_err(|_| error)?;
            if !self.rules.retracts_by_key() {
                return Err(ObjectError::Rejected(
                    self.rules.incomplete_before("lacks a NOT NULL column"),
                ));
            }
        }
        self.rules
            .check_before(image(rows, row))
            .map_err(ObjectError::Rejected)?;
        let missing = usize::try_from(rows.missing_fields - missing).unwrap_or(0);
        if self.options.envelope.body == EnvelopeBody::BeforeAndAfter
            && self.misses_row(object, missing, kind, parts, image(rows, row))
        {
            self.rules.report_partial_before(&mut rows.columns);
        }
        rows.columns.end_change(kind);
        Ok(())
    }

    /// As [`Self::fill`], with zero for a NULL in a `NOT NULL` column outside the key.
    #[cold]
    fn fill_key_only(
        &self,
        object: &[u8],
        parts: &EnvelopeParts<'_>,
        rows: &mut JsonDecoder,
    ) -> Result<(), ObjectError> {
        let allow_nulls = |rows: &mut JsonDecoder, allowed: bool| {
            for index in &self.rules.others {
                rows.columns.columns[*index].null_is_zero = allowed;
            }
        };
        rows.columns.roll_back();
        allow_nulls(rows, true);
        let result = self.fill(object, parts, rows);
        allow_nulls(rows, false);
        result
    }

    /// Whether a `before` that lacks `missing` columns of the query would miss its row.
    fn misses_row(
        &self,
        before: &[u8],
        missing: usize,
        kind: RowKind,
        parts: &EnvelopeParts<'_>,
        decoded: Image<'_>,
    ) -> bool {
        if kind == RowKind::UpdateBefore {
            // Debezium has no `before` in an update whose old values were not logged. GoldenGate's images are merged first.
            let names_fewer = |after: &[u8]| members(before).count() < members(after).count();
            return missing > 0
                && self.rules.trusts_before()
                && self.options.envelope.dialect == CdcDialect::Debezium
                && object(parts[NEW]).is_some_and(names_fewer);
        }
        let has_blank_key = self.rules.has_blank_key(decoded);
        if !self.rules.trusts_before() && !has_blank_key {
            return false;
        }
        let writer = match (self.options.envelope.dialect, database(parts)) {
            (CdcDialect::Debezium, SourceDatabase::Postgres) => ImageWriter::Postgres,
            _ => ImageWriter::OmitsFields,
        };
        let present = members(before).filter(|(name, _)| !self.rules.is_key(name));
        let contents = present
            .map(|(_, value)| content(value))
            .chain(std::iter::repeat_n(FieldContent::Absent, missing));
        let fields = ImageFields::of(contents, self.rules.has_key());
        self.rules.misses_row(&fields, writer, has_blank_key)
    }

    /// Appends an inserted row, or the new row of an update whose `before` is the last row.
    fn after(
        &self,
        object: &[u8],
        before: Option<&[u8]>,
        parts: &EnvelopeParts<'_>,
        rows: &mut JsonDecoder,
    ) -> Result<(), ObjectError> {
        let row = rows.columns.rows();
        let missing = rows.missing_fields;
        self.fill(object, parts, rows)?;
        if rows.missing_fields == missing && self.options.envelope.dialect != CdcDialect::Debezium {
            let mut complete_rows = self.complete_rows.borrow_mut();
            complete_rows.note(table_hash(parts), rows.columns.input_part, || change_time(parts));
        }
        let old = before.map(|_| image(rows, row - 1));
        let unchanged = self
            .rules
            .columns_to_restore(old, image(rows, row))
            .map_err(ObjectError::Rejected)?;
        if let Some(before) = before.filter(|_| !unchanged.is_empty()) {
            let names = unchanged
                .iter()
                .map(|index| rows.columns.columns[*index].name.as_str());
            let mut restored = Vec::new();
            merge(&mut restored, &select(before, &names.collect::<Vec<_>>()), object);
            rows.columns.roll_back();
            self.fill(&restored, parts, rows)?;
        }
        rows.columns
            .end_change(before.map_or(RowKind::Insert, |_| RowKind::UpdateAfter));
        Ok(())
    }

    /// Appends a row's values and metadata, and does not end the row.
    fn fill(
        &self,
        object: &[u8],
        parts: &EnvelopeParts<'_>,
        rows: &mut JsonDecoder,
    ) -> Result<(), ObjectError> {
        for (position, metadata) in &self.options.metadata {
            let value = match (self.field(parts, metadata.field), metadata.inner_field.as_bytes()) {
                (value, b"") => value,
                (JsonValue::Nested(outer), inner) => member(outer, inner),
                _ => JsonValue::Null,
            };
            put_metadata(rows, *position, value, metadata.form).map_err(ObjectError::Rejected)?;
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

fn database(parts: &EnvelopeParts<'_>) -> SourceDatabase {
    match object(parts[SOURCE]).map(|source| member(source, b"connector")) {
        Some(JsonValue::Text(name)) => SourceDatabase::of_connector(name),
        _ => SourceDatabase::Other,
    }
}

fn snapshot_row(parts: &EnvelopeParts<'_>) -> SnapshotRow {
    let source = object(parts[SOURCE]).unwrap_or(b"{}");
    let mark = match member(source, b"snapshot") {
        JsonValue::Boolean(mark) => mark,
        other => text_of(other),
    };
    SnapshotRow::new(mark, table_of(source))
}

/// Begins a [`ChangeRun`] at the next row, unless that row continues the last run.
#[inline]
fn note_run(columns: &mut RowBatchBuilder, snapshot_row: Option<SnapshotRow>, parts: &EnvelopeParts<'_>) {
    let snapshot_row = snapshot_row.filter(|row| row.part != SnapshotPart::Unmarked);
    let may_continue = snapshot_row.is_none_or(|row| row.part == SnapshotPart::Further);
    let last = columns.change_runs.last();
    if may_continue && last.is_some_and(|run| run.snapshot_row == snapshot_row) {
        return;
    }
    let mut run = ChangeRun {
        row: columns.rows(),
        line: columns.line,
        snapshot_row,
        log_position: None,
        time_ms: None,
    };
    for (name, value) in members(object(parts[SOURCE]).unwrap_or(b"{}")) {
        match value {
            // A connector that does not know the time writes 0.
            JsonValue::Number(_, time_ms) if *name == *b"ts_ms" => {
                run.time_ms = time_ms.filter(|time_ms| *time_ms > 0)
            }
            JsonValue::Number(text, _) | JsonValue::Text(text) if POSITION_FIELDS.contains(&&*name) => {
                let hash = xxh3_64_with_seed(text, 0) as u32;
                run.log_position = Some(run.log_position.unwrap_or(0).wrapping_add(hash));
            }
            _ => {}
        }
    }
    columns.change_runs.push(run);
}

/// The database and the table that a message of Canal, Maxwell or GoldenGate names.
fn table_names<'j>(parts: &EnvelopeParts<'j>) -> [&'j [u8]; 2] {
    [DATABASE, TABLE].map(|field| text_of(parts[field].unwrap_or(JsonValue::Null)))
}

fn table_hash(parts: &EnvelopeParts<'_>) -> u64 {
    let [database, table] = table_names(parts);
    xxh3_64_with_seed(table, xxh3_64_with_seed(database, 0))
}

/// A number that grows with the time of such a message's change.
fn change_time(parts: &EnvelopeParts<'_>) -> Option<i64> {
    /// Those from the year to the second.
    const DIGITS: usize = 14;
    match parts[TIME]? {
        JsonValue::Number(_, time) => time,
        JsonValue::Text(text) => {
            let digits = text.iter().filter(|byte| byte.is_ascii_digit()).take(DIGITS);
            Some(digits.fold(0, |time, digit| time * 10 + i64::from(digit - b'0')))
        }
        _ => None,
    }
}

/// The zeros are what Debezium writes for a `NOT NULL` column that the database has not logged.
fn content(value: JsonValue<'_>) -> FieldContent {
    match value {
        JsonValue::Null => FieldContent::Null,
        JsonValue::Number(b"0", _) => FieldContent::Zero,
        JsonValue::Boolean(b"false")
        | JsonValue::Number(b"0.0", _)
        | JsonValue::Text(b"" | b"AA==" | b"0" | b"1970-01-01T00:00:00Z") => FieldContent::Empty,
        JsonValue::Nested(nested) if inner(nested).is_empty() => FieldContent::Empty,
        _ => FieldContent::Value,
    }
}

fn object(value: Option<JsonValue<'_>>) -> Option<&[u8]> {
    match value {
        Some(JsonValue::Nested(object @ [b'{', ..])) => Some(object),
        _ => None,
    }
}

fn member<'j>(object: &'j [u8], name: &[u8]) -> JsonValue<'j> {
    let found = members(object).find(|(own, _)| **own == *name);
    found.map_or(JsonValue::Null, |(_, value)| value)
}

/// The bytes between the braces or brackets.
fn inner(nested: &[u8]) -> &[u8] {
    nested[1..nested.len() - 1].trim_ascii()
}

/// An object with those strings and nested values of `object` that have one of these names.
#[cold]
fn select(object: &[u8], names: &[&str]) -> Vec<u8> {
    let mut out = vec![b'{'];
    for name in names {
        // Writing to memory does not fail.
        let _ = serde_json::to_writer(&mut out, name);
        let exact = members(object).find(|(own, _)| **own == *name.as_bytes());
        let found = exact
            .or_else(|| members(object).find(|(own, _)| are_similar(&String::from_utf8_lossy(own), name)));
        out.extend(match found.map_or(JsonValue::Null, |(_, value)| value) {
            JsonValue::Text(text) | JsonValue::Escaped(text) => [b":\"", text, b"\","].concat(),
            JsonValue::Nested(raw) | JsonValue::Number(raw, _) | JsonValue::Boolean(raw) => {
                [b":", raw, b","].concat()
            }
            JsonValue::Null => b":null,".to_vec(),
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

fn put_metadata(
    rows: &mut JsonDecoder,
    position: usize,
    value: JsonValue<'_>,
    form: MetadataType,
) -> Result<(), DecodeError> {
    let column = &mut rows.columns.columns[position];
    if column.unread {
        return Ok(());
    }
    let result = match (form, value, &mut column.values) {
        (
            MetadataType::Time(step_ms),
            JsonValue::Number(text, number),
            ColumnValues::Timestamp(times, unit, _),
        ) => {
            let ms = number.and_then(|number| number.checked_mul(step_ms));
            let time = ms.and_then(|ms| time::convert(ms, TimeUnit::Millisecond, *unit));
            time.map(|time| times.push(time))
                .ok_or_else(|| column.invalid_value(text))
        }
        // GoldenGate writes one of its times with a `T`, and the other without.
        (MetadataType::Time(_), JsonValue::Text(text), _) => column.text(text, Leniency::Csv),
        _ => return rows.put_from_envelope(position, value),
    };
    rows.mark_filled(position);
    rows.columns.handle_error(position, result)
}
