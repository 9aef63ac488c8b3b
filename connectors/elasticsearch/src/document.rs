//! Rows as the actions of a bulk request, with the document ids that Flink's connector forms. Pure.

use super::index::IndexPattern;
use arrow::array::{Array, ArrayRef, make_array};
use arrow::datatypes::{DataType, Schema};
use arrow::error::ArrowError;
use arrow::record_batch::RecordBatch;
use holdfast_dataflow::connector::{Changelog, ConnectorError, RowKind, Wake};
use holdfast_dataflow::options::Options;
use holdfast_formats::{MessageCodec, TextColumn, TextStyle, sql_name};
use serde_json::Value;
use std::sync::Arc;

/// The servers' limit. They refuse a whole request for one longer id.
const ID_BYTES_MAX: usize = 512;
/// Removes from a stored document the entries that the row's columns with a `MAP` no longer have.
const PRUNING_SCRIPT: &str = "boolean prune(def stored, def row) { \
    if (!(stored instanceof Map) || !(row instanceof Map)) { return false; } \
    Map entries = (Map) stored; Map kept = (Map) row; \
    boolean changed = entries.keySet().retainAll(kept.keySet()); \
    for (def key : entries.keySet()) { if (prune(entries.get(key), kept.get(key))) { changed = true; } } \
    return changed; } \
    boolean changed = false; \
    for (def column : params.columns) { if (prune(ctx._source.get(column), params.doc.get(column))) { changed = true; } } \
    if (!changed) { ctx.op = 'none'; }";

/// What an action does to its document.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BulkOperation {
    /// Adds a document, whose id the server chooses.
    Add,
    Upsert,
    Delete,
    /// Precedes an upsert, which merges objects and so would keep the entries that a `MAP` has lost. The script writes no value,
    /// because the index's ingest pipeline would not see it.
    Prune,
}

/// One item of a bulk request. Most actions have one.
pub(super) struct BulkStep {
    /// The position of its action in the request.
    pub action: usize,
    pub operation: BulkOperation,
    /// The index that has the document, in place of the action's alias.
    pub index: Option<String>,
    /// The routing that the alias has in that index.
    pub routing: Option<String>,
}

/// The bulk action for [`BulkOperation::Add`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AddAction {
    /// The only one that a data stream takes.
    Create,
    /// For Elasticsearch 6 and early versions of 7, where `create` needs an id.
    Index,
}

/// One row on its way to the server.
pub(super) struct BulkAction {
    /// How many rows the writer was given before this one.
    pub ordinal: u64,
    pub operation: BulkOperation,
    pub index: String,
    pub id: Option<String>,
    /// The index and the id, as members of a JSON object. With a key, equal targets are the same document.
    pub target: Arc<str>,
    /// The row as JSON.
    pub document: Vec<u8>,
    /// Whether the row is an update or a delete, so that an earlier row has written its document.
    pub expects_document: bool,
    /// Why the action must not be sent.
    pub defect: Option<&'static str>,
}

impl BulkAction {
    /// About its share of a request.
    pub(super) fn bytes(&self) -> usize {
        self.target.len() + self.document.len() + 50
    }
}

/// How the rows of a table become documents.
pub(super) struct DocumentLayout {
    pub index: IndexPattern,
    key: Vec<usize>,
    key_delimiter: String,
    /// Elasticsearch 6 has types within an index.
    document_type: Option<String>,
    retries_on_conflict: Option<i64>,
    codec: MessageCodec,
    /// An upsert leaves out its NULL columns, so it does not replace the previous one.
    omits_nulls: bool,
    /// The body of [`BulkOperation::Prune`] up to the row, if the table has a `MAP`.
    pruning: Option<String>,
}

impl DocumentLayout {
    pub(super) fn new(options: &Options<'_>) -> Result<Self, ConnectorError> {
        let table = options.table();
        if let Some(index) = table.metadata.keys().next() {
            let reason = format!("is METADATA, and connector '{}' has none", table.connector);
            return Err(options.invalid_column(table.schema.field(*index).name(), &reason));
        }
        for field in table.primary_key.iter().map(|column| table.schema.field(*column)) {
            if field.data_type().is_nested() || *field.data_type() == DataType::Binary {
                let reason = format!(
                    "has type {}, which cannot be part of a document's id",
                    sql_name(field.data_type())
                );
                return Err(options.invalid_column(field.name(), &reason));
            }
        }
        let document_type = match table.connector.as_str() {
            "elasticsearch-6" => {
                Some(options.required("document-type", "the type of the documents, such as _doc")?)
            }
            _ => None,
        };
        let codec = MessageCodec::new(table, "", table.schema.clone(), None)?;
        codec.check_sink(options)?;
        Ok(Self {
            index: IndexPattern::new(options)?,
            key: table.primary_key.clone(),
            key_delimiter: options
                .text("document-id.key-delimiter")
                .unwrap_or("_")
                .to_owned(),
            document_type: document_type.map(str::to_owned),
            retries_on_conflict: options
                .value("sink.retry-on-conflicts")?
                .filter(|retries| *retries > 0),
            codec,
            omits_nulls: options.flag("json.encode.ignore-null-fields")?,
            pruning: pruning(&table.schema),
        })
    }

    pub(super) fn has_key(&self) -> bool {
        !self.key.is_empty()
    }

    pub(super) fn has_map(&self) -> bool {
        self.pruning.is_some()
    }

    pub(super) fn changelog(&self) -> Changelog {
        if self.index.reads_clock() {
            return Changelog::Append;
        }
        // Where a change can move a document, only the old row tells from which index.
        match self.has_key() && self.index.columns().all(|column| self.key.contains(&column)) {
            true => Changelog::Upsert,
            false => Changelog::Retract,
        }
    }

    /// Whether this action makes an earlier one for the same document needless.
    pub(super) fn supersedes(&self, action: &BulkAction) -> bool {
        match action.operation {
            BulkOperation::Add | BulkOperation::Prune => false,
            BulkOperation::Upsert => !self.omits_nulls,
            BulkOperation::Delete => true,
        }
    }

    /// One action for each row. `kinds` is empty for inserts.
    pub(super) fn actions(
        &self,
        rows: &RecordBatch,
        kinds: &[RowKind],
        first_ordinal: u64,
        now_ms: u64,
    ) -> Result<Vec<BulkAction>, ConnectorError> {
        let encoder = self.codec.encoder(Wake::default())?;
        let documents = encoder.batch(rows, &[])?;
        let key_arrays = self
            .key
            .iter()
            .map(|column| java_text_source(rows.column(*column)));
        let key_arrays: Vec<ArrayRef> = key_arrays.collect::<Result<_, _>>().map_err(|error| {
            ConnectorError::data(format!("cannot compute the id of a document: {error}")).caused_by(error)
        })?;
        let key: Vec<TextColumn<'_>> = key_arrays.iter().map(TextColumn::new).collect::<Result<_, _>>()?;
        let action = |(row, index): (usize, String)| {
            let id = self.has_key().then(|| self.id(&key, row));
            let mut document = Vec::new();
            documents.write(&mut document, row)?;
            Ok(BulkAction {
                ordinal: first_ordinal + row as u64,
                operation: match kinds.get(row) {
                    Some(RowKind::UpdateBefore | RowKind::Delete) => BulkOperation::Delete,
                    _ if self.has_key() => BulkOperation::Upsert,
                    _ => BulkOperation::Add,
                },
                expects_document: kinds.get(row).is_some_and(|kind| *kind != RowKind::Insert),
                defect: defect(&index, id.as_deref()),
                target: self.target(&index, id.as_deref()).into(),
                index,
                id,
                document,
            })
        };
        self.index
            .names(rows, now_ms)?
            .into_iter()
            .enumerate()
            .map(action)
            .collect()
    }

    fn id(&self, key: &[TextColumn<'_>], row: usize) -> String {
        let mut id = Vec::new();
        for (position, column) in key.iter().enumerate() {
            if position > 0 {
                id.extend_from_slice(self.key_delimiter.as_bytes());
            }
            match column.is_null(row) {
                true => id.extend_from_slice(b"null"),
                false => column.write(&mut id, row, TextStyle::Java),
            }
        }
        String::from_utf8_lossy(&id).into_owned()
    }

    fn target(&self, index: &str, id: Option<&str>) -> String {
        let mut target = format!(r#""_index":{}"#, Value::from(index));
        for (name, value) in [("_type", self.document_type.as_deref()), ("_id", id)] {
            target.extend(value.map(|value| format!(r#","{name}":{}"#, Value::from(value))));
        }
        target
    }

    /// Appends the lines of one of an action's steps to the body of a request.
    pub(super) fn write(&self, body: &mut Vec<u8>, action: &BulkAction, step: &BulkStep, add: AddAction) {
        let document = action.document.as_slice();
        let pruning = self.pruning.as_deref().unwrap_or_default().as_bytes();
        let (name, source): (&str, &[&[u8]]) = match step.operation {
            BulkOperation::Add if add == AddAction::Create => ("create", &[document, b"\n"]),
            BulkOperation::Add => ("index", &[document, b"\n"]),
            BulkOperation::Delete => ("delete", &[]),
            BulkOperation::Prune => ("update", &[pruning, document, b"}}}\n"]),
            // Like Flink's, an update keeps the fields that the table does not have.
            BulkOperation::Upsert => ("update", &[br#"{"doc_as_upsert":true,"doc":"#, document, b"}\n"]),
        };
        let other_target = step
            .index
            .as_deref()
            .map(|index| self.target(index, action.id.as_deref()));
        let target = other_target.as_deref().unwrap_or(&*action.target);
        let retries = self.retries_on_conflict.filter(|_| name == "update");
        let retries = retries
            .map(|count| format!(r#","retry_on_conflict":{count}"#))
            .unwrap_or_default();
        let routing = step.routing.as_deref().map(Value::from);
        let routing = routing
            .map(|routing| format!(r#","routing":{routing}"#))
            .unwrap_or_default();
        for text in ["{\"", name, "\":{", target, &routing, &retries, "}}\n"] {
            body.extend_from_slice(text.as_bytes());
        }
        source.iter().for_each(|bytes| body.extend_from_slice(bytes));
    }
}

fn defect(index: &str, id: Option<&str>) -> Option<&'static str> {
    match id {
        _ if index.is_empty() => Some("the name of its index is empty"),
        Some("") => Some("its id is empty"),
        Some(id) if id.len() > ID_BYTES_MAX => Some("its id is longer than 512 bytes"),
        _ => None,
    }
}

fn pruning(schema: &Schema) -> Option<String> {
    let fields = schema.fields().iter().filter(|field| has_map(field.data_type()));
    let columns: Vec<&str> = fields.map(|field| field.name().as_str()).collect();
    if columns.is_empty() {
        return None;
    }
    let (source, columns) = (Value::from(PRUNING_SCRIPT), Value::from(columns));
    Some(format!(
        r#"{{"script":{{"source":{source},"params":{{"columns":{columns},"doc":"#
    ))
}

/// An update replaces an array as a whole, so the maps within one do not count.
fn has_map(data_type: &DataType) -> bool {
    match data_type {
        DataType::Map(..) => true,
        DataType::Struct(fields) => fields.iter().any(|field| has_map(field.data_type())),
        _ => false,
    }
}

/// The array whose [`TextStyle::Java`] is the text of Flink's internal values, in which a `TIMESTAMP_LTZ` has no zone.
pub(super) fn java_text_source(values: &ArrayRef) -> Result<ArrayRef, ArrowError> {
    let DataType::Timestamp(unit, Some(_)) = values.data_type() else {
        return Ok(values.clone());
    };
    let data = values
        .to_data()
        .into_builder()
        .data_type(DataType::Timestamp(*unit, None));
    data.build().map(make_array)
}
