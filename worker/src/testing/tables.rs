//! Tables whose rows are text: `CREATE TABLE t (k INT, s STRING) ROWS('1 x, 2 null, -D 1 x')`.
//!
//! Commas or line ends part the rows, and spaces the values. A row may begin with its kind; a table with any has retractions,
//! as upserts if it has a primary key and lacks the option `'changelog' = 'retract'`. Timestamps are seconds since 1970, and
//! a `ROW` is like `a=1|b=x`. A sink, `ROWS('')`, takes upserts if it has a primary key, and else all changes. It
//! commits its output with each checkpoint, unless it has the option `writes-at-once`.
//!
//! With the option `has-origins`, the origins of a table's rows are `#1`, `#2` and so on.
//!
//! A table of the connector `cdc` can read its snapshot again. Its rows `BEGIN`, `END`, `TRUNCATE` and `DOUBTFUL-N` are markers.

use crate::engine::{RestoreState, VertexRestore, remap};
use arrow::array::{Array, ArrayRef, AsArray, StringArray, StructArray};
use arrow::compute::{CastOptions, cast, cast_with_options};
use arrow::datatypes::{DataType, Float64Type, Int64Type, SchemaRef, TimeUnit};
use arrow::error::ArrowError;
use arrow::record_batch::RecordBatch;
use arrow::util::display::{ArrayFormatter, FormatOptions};
use holdfast_common::CheckpointId;
use holdfast_dataflow::cascade::{CascadeAction, RowCascade};
use holdfast_dataflow::connector::*;
use holdfast_dataflow::descriptor::{ConnectorDescriptor, LocationOption, OptionRole, SinkKind};
use holdfast_dataflow::graph::{JobGraph, TableSpec};
use holdfast_dataflow::rejection::RowOrigins;
use holdfast_dataflow::resnapshot::{SnapshotMarker, SnapshotSupport};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const KINDS: [RowKind; 4] = [
    RowKind::Insert,
    RowKind::UpdateBefore,
    RowKind::UpdateAfter,
    RowKind::Delete,
];

/// What the tables of one job share.
#[derive(Default)]
pub struct TextTables {
    /// Rows of the tables that have the option `fed`, and never end.
    fed: Mutex<BTreeMap<String, Vec<String>>>,
    written: Mutex<Vec<String>>,
    /// Replaces the text of every source table.
    source: Option<Arc<dyn Source>>,
}

impl TextTables {
    /// Tables whose sinks are text, and whose rows all come from `source`.
    pub fn with_source(source: Arc<dyn Source>) -> Arc<Self> {
        Arc::new(Self {
            source: Some(source),
            ..Self::default()
        })
    }

    /// The connectors of these tables.
    pub fn registry(self: Arc<Self>) -> Arc<dyn ConnectorRegistry> {
        Arc::new(TestConnectors(self))
    }

    /// Appends rows to a table.
    pub fn feed(&self, table: &str, rows: &str) {
        self.fed
            .lock()
            .entry(table.to_owned())
            .or_default()
            .extend(split(rows));
    }

    /// Removes the rows that were fed after the first `len`.
    pub fn truncate(&self, table: &str, len: usize) {
        self.fed.lock().entry(table.to_owned()).or_default().truncate(len);
    }

    /// Replaces all rows of a table that is only looked up.
    pub fn replace(&self, table: &str, rows: &str) {
        self.fed.lock().insert(table.to_owned(), split(rows).collect());
    }

    /// What sinks were given since the last call, committed or not.
    pub fn take_written(&self) -> Vec<String> {
        std::mem::take(&mut self.written.lock())
    }
}

/// Spells `ROWS('…')` out.
pub(super) fn expand(script: &str) -> String {
    script.replace(" ROWS('", " WITH ('connector' = 'rows', 'rows' = '")
}

/// The state of a checkpoint for a graph that is chained differently, as one of another parallelism may be.
pub(super) fn by_uid(state: &RestoreState, graph: &JobGraph) -> Result<RestoreState, remap::RemapError> {
    let stored: Vec<&VertexRestore> = state.vertices.values().collect();
    let uids_of = |former: &&VertexRestore| {
        former.parts[0]
            .1
            .operators
            .iter()
            .map(|operator| operator.uid.clone())
            .collect()
    };
    let uids: Vec<Vec<String>> = stored.iter().map(uids_of).collect();
    let uids: Vec<&[String]> = uids.iter().map(Vec::as_slice).collect();
    let vertices = graph.vertices.iter().map(|vertex| {
        let former = remap::former_vertex(&uids, vertex, state.mapping.as_deref())?;
        let mut restore = former.map(|index| stored[index].clone()).unwrap_or_default();
        remap::adapt(&mut restore, graph, vertex, state.mapping.as_deref());
        if let Some(index) = remap::former_sink_vertex(&uids, vertex, state.mapping.as_deref(), former) {
            restore.sink =
                remap::take_sink_states(&mut stored[index].clone(), vertex, state.mapping.as_deref());
        }
        Ok((vertex.id, restore))
    });
    Ok(RestoreState {
        vertices: vertices.collect::<Result<_, remap::RemapError>>()?,
        ..state.clone()
    })
}

/// The rows that changes leave, sorted. With `key` they are upserts by that many first columns.
///
/// # Errors
/// If a row is retracted that was never inserted.
pub fn fold(changes: &[String], key: Option<usize>) -> Result<Vec<String>, String> {
    let mut counts: BTreeMap<String, (&str, i64)> = BTreeMap::new();
    for change in changes {
        let (kind, row) = parse_kind(change);
        let name = row
            .split(' ')
            .take(key.unwrap_or(usize::MAX))
            .collect::<Vec<_>>()
            .join(" ");
        let (kept, count) = counts.entry(name).or_insert((row, 0));
        *kept = row;
        *count = match (key, kind.is_none_or(RowKind::is_accumulate)) {
            (Some(_), adds) => i64::from(adds),
            (None, adds) => *count + if adds { 1 } else { -1 },
        };
    }
    let mut rows = Vec::new();
    for (row, count) in counts.into_values() {
        let count = usize::try_from(count).map_err(|_| format!("'{row}' is taken back too often"))?;
        rows.extend(std::iter::repeat_n(row.to_owned(), count));
    }
    rows.sort();
    Ok(rows)
}

fn split(rows: &str) -> impl Iterator<Item = String> {
    rows.split([',', '\n'])
        .map(str::trim)
        .filter(|row| !row.is_empty())
        .map(str::to_owned)
}

fn parse_kind(row: &str) -> (Option<RowKind>, &str) {
    let kind = KINDS.into_iter().find(|kind| row.starts_with(kind.short()));
    (
        kind,
        if kind.is_some() {
            row[2..].trim_start()
        } else {
            row
        },
    )
}

fn parse_marker(row: &str) -> Option<SnapshotMarker> {
    match row {
        "BEGIN" => Some(SnapshotMarker::Begin),
        "END" => Some(SnapshotMarker::End),
        "DOUBTFUL-1" => Some(SnapshotMarker::DoubtfulEnd(1)),
        "DOUBTFUL-2" => Some(SnapshotMarker::DoubtfulEnd(2)),
        "TRUNCATE" => Some(SnapshotMarker::Truncate),
        _ => parse_cascade(row.strip_prefix("CASCADE ")?),
    }
}

/// Reads the index of a column, the parent's key, and `DELETE`, `NULL` or its new key.
fn parse_cascade(text: &str) -> Option<SnapshotMarker> {
    let mut words = text.split(' ');
    let cascade = RowCascade {
        columns: [words.next()?.parse().ok()?; 2],
        referenced: [words.next()?.parse().ok()?; 2],
        action: match words.next()? {
            "DELETE" => CascadeAction::Delete,
            "NULL" => CascadeAction::SetNull,
            key => CascadeAction::Set([key.parse().ok()?; 2]),
        },
    };
    Some(SnapshotMarker::Cascade {
        cascade,
        is_last: true,
    })
}

fn parse(rows: &[String], schema: &SchemaRef) -> Result<RecordBatch, ArrowError> {
    let column = |at: usize| {
        let texts = rows
            .iter()
            .map(|row| parse_kind(row).1.split_whitespace().nth(at));
        parse_values(texts.collect(), schema.field(at).data_type())
    };
    let columns = (0..schema.fields().len()).map(column).collect::<Result<_, _>>()?;
    RecordBatch::try_new(schema.clone(), columns)
}

fn parse_values(texts: Vec<Option<&str>>, ty: &DataType) -> Result<ArrayRef, ArrowError> {
    let strict = CastOptions {
        safe: false,
        ..CastOptions::default()
    };
    let texts: StringArray = texts
        .into_iter()
        .map(|text| text.filter(|text| *text != "null"))
        .collect();
    match ty {
        DataType::Struct(fields) => {
            let mut columns = Vec::new();
            for field in fields {
                let prefix = format!("{}=", field.name());
                let values = texts.iter().map(|text| {
                    text?
                        .split('|')
                        .find_map(|part| part.strip_prefix(prefix.as_str()))
                });
                columns.push(parse_values(values.collect(), field.data_type())?);
            }
            Ok(Arc::new(StructArray::try_new(
                fields.clone(),
                columns,
                texts.nulls().cloned(),
            )?))
        }
        DataType::Timestamp(_, zone) => {
            let seconds = cast_with_options(&texts, &DataType::Float64, &strict)?;
            let millis = seconds
                .as_primitive::<Float64Type>()
                .unary::<_, Int64Type>(|s| (s * 1000.0).round() as i64);
            cast(
                &cast(&millis, &DataType::Timestamp(TimeUnit::Millisecond, zone.clone()))?,
                ty,
            )
        }
        _ => cast_with_options(&texts, ty, &strict),
    }
}

fn texts(column: &ArrayRef) -> Result<Vec<String>, ArrowError> {
    if let DataType::Timestamp(_, zone) = column.data_type() {
        let millis = cast(
            &cast(column, &DataType::Timestamp(TimeUnit::Millisecond, zone.clone()))?,
            &DataType::Int64,
        )?;
        let text =
            |ms: Option<i64>| ms.map_or_else(|| "null".to_owned(), |ms| (ms as f64 / 1000.0).to_string());
        return Ok(millis.as_primitive::<Int64Type>().iter().map(text).collect());
    }
    let format = ArrayFormatter::try_new(column, &FormatOptions::default().with_null("null"))?;
    Ok((0..column.len())
        .map(|row| format.value(row).to_string())
        .collect())
}

fn bad(error: ArrowError) -> ConnectorError {
    ConnectorError::data(error.to_string()).caused_by(error)
}

/// The connectors of the harness.
pub(super) struct TestConnectors(pub Arc<TextTables>);

/// A table in each of its roles.
#[derive(Clone)]
struct TextTable {
    spec: TableSpec,
    shared: Arc<TextTables>,
    rows: Vec<String>,
    subtask: u32,
    /// The next row that is read.
    next: usize,
    /// The first row of the last batch.
    batch_start: usize,
}

impl TextTable {
    fn is_bounded(&self) -> bool {
        !self.spec.options.contains_key("fed")
    }
}

impl TestConnectors {
    fn table(&self, spec: &TableSpec) -> Arc<TextTable> {
        Arc::new(TextTable {
            spec: spec.clone(),
            shared: self.0.clone(),
            rows: spec
                .options
                .get("rows")
                .into_iter()
                .flat_map(|rows| split(rows))
                .collect(),
            subtask: 0,
            next: 0,
            batch_start: 0,
        })
    }
}

impl ConnectorRegistry for TestConnectors {
    fn descriptors(&self) -> Vec<&'static ConnectorDescriptor> {
        const CONNECTORS: &[ConnectorDescriptor] = &[
            ConnectorDescriptor {
                is_source: true,
                is_lookup: true,
                sink: Some(SinkKind::Upsert),
                location_options: &[LocationOption::Path("path"), LocationOption::Name("table-name")],
                database_option: Some("url"),
                option_roles: &[("server", OptionRole::Server)],
                ..ConnectorDescriptor::new("rows")
            },
            ConnectorDescriptor {
                sink: Some(SinkKind::Append),
                location_options: &[LocationOption::List("topic")],
                option_roles: &[
                    ("properties.bootstrap.servers", OptionRole::Server),
                    ("scan.startup.specific-offsets", OptionRole::Offsets),
                    ("scan.startup.", OptionRole::Start),
                    ("scan.bounded.", OptionRole::End),
                    ("fields.*.end", OptionRole::End),
                ],
                ..ConnectorDescriptor::new("kafka")
            },
            ConnectorDescriptor {
                sink: Some(SinkKind::Append),
                location_options: &[LocationOption::Path("path")],
                ..ConnectorDescriptor::new("filesystem")
            },
            ConnectorDescriptor {
                sink: Some(SinkKind::Append),
                ..ConnectorDescriptor::new("print")
            },
            ConnectorDescriptor {
                sink: Some(SinkKind::Discard),
                ..ConnectorDescriptor::new("blackhole")
            },
            ConnectorDescriptor {
                is_lookup: true,
                sink: Some(SinkKind::Upsert),
                truncates: true,
                ..ConnectorDescriptor::new("jdbc")
            },
            ConnectorDescriptor {
                is_source: true,
                location_options: &[LocationOption::Name("table-name")],
                option_roles: &[("table-name", OptionRole::Selection)],
                ..ConnectorDescriptor::new("cdc")
            },
        ];
        CONNECTORS.iter().collect()
    }

    fn source(&self, table: &TableSpec) -> Result<Arc<dyn Source>, ConnectorError> {
        Ok(self.0.source.clone().unwrap_or_else(|| self.table(table)))
    }

    fn sink(&self, table: &TableSpec) -> Result<Arc<dyn Sink>, ConnectorError> {
        Ok(self.table(table))
    }
}

impl Source for TextTable {
    fn properties(&self) -> SourceProperties {
        let changes = match self.spec.options.get("fed") {
            Some(mode) => mode != "append",
            None => self.rows.iter().any(|row| parse_kind(row).0.is_some()),
        };
        let changelog = match (changes, self.spec.options.get("changelog").map(String::as_str)) {
            (false, _) => Changelog::Append,
            (true, Some("retract")) => Changelog::Retract,
            (true, _) => Sink::properties(self).changelog,
        };
        SourceProperties {
            is_bounded: self.is_bounded(),
            changelog,
            snapshots: match self.spec.connector.as_str() {
                "cdc" if changes => SnapshotSupport::Initial,
                _ => SnapshotSupport::None,
            },
            idle_timeout: None,
            watermark_interval: None,
            commits_offsets: false,
            leftover: None,
            has_lookup: Ok(true),
        }
    }

    fn can_read_twice(&self) -> bool {
        Source::properties(self).changelog == Changelog::Append
    }

    fn size_bytes(&self) -> Option<u64> {
        Some(self.rows.iter().map(|row| row.len() as u64).sum())
    }

    fn reader(
        &self,
        context: SourceContext,
        restored: Vec<SplitState>,
    ) -> Result<Box<dyn SourceReader>, ConnectorError> {
        let position = restored.first().and_then(|split| split.position.first_chunk());
        Ok(Box::new(Self {
            subtask: context.subtask,
            next: position.map_or(0, |bytes| usize::from_le_bytes(*bytes)),
            ..self.clone()
        }))
    }

    fn lookup(&self, keys: &[usize], _: LookupContext) -> Result<Box<dyn Lookup>, ConnectorError> {
        Ok(Box::new(TextLookup {
            table: self.clone(),
            keys: keys.to_vec(),
            found: None,
        }))
    }
}

/// A table that is looked up. It has all its rows, whatever their kinds.
struct TextLookup {
    table: TextTable,
    keys: Vec<usize>,
    found: Option<LookupResult>,
}

impl Lookup for TextLookup {
    fn request(&mut self, keys: &[ArrayRef]) -> Result<(), ConnectorError> {
        let TextTable {
            spec, shared, rows, ..
        } = &self.table;
        let all = shared.fed.lock().get(&spec.name).unwrap_or(rows).clone();
        let table = parse(&all, &spec.schema).map_err(bad)?;
        let (mut rows, mut ranges) = (Vec::new(), Vec::new());
        for key in 0..keys[0].len() {
            let has_key = |row: &usize| {
                let mut columns = keys
                    .iter()
                    .zip(self.keys.iter().map(|index| table.column(*index)));
                columns.all(|(asked, own)| asked.is_valid(key) && *asked.slice(key, 1) == *own.slice(*row, 1))
            };
            let first = rows.len();
            rows.extend((0..all.len()).filter(has_key).map(|row| all[row].clone()));
            ranges.push(first..rows.len());
        }
        let rows = parse(&rows, &spec.schema).map_err(bad)?;
        self.found = Some(LookupResult { rows, ranges });
        Ok(())
    }

    fn poll_result(&mut self) -> Result<Option<LookupResult>, ConnectorError> {
        Ok(self.found.take())
    }
}

/// The first subtask reads all rows, which keeps their order.
impl SourceReader for TextTable {
    fn poll(&mut self, _max_rows: usize) -> Result<SourcePoll, ConnectorError> {
        let fed = self.shared.fed.lock();
        let left = &fed.get(&self.spec.name).unwrap_or(&self.rows)[self.next..];
        if self.subtask > 0 || left.is_empty() && self.is_bounded() {
            return Ok(SourcePoll::End);
        }
        if left.is_empty() {
            return Ok(SourcePoll::Pending(Duration::from_secs(1)));
        }
        if let Some(marker) = parse_marker(&left[0]) {
            self.next += 1;
            return Ok(SourcePoll::Marker(marker));
        }
        // Short tables come in many batches, so that checkpoints fall between their rows.
        let most = if self.is_bounded() {
            1 + self.next % 3 + self.rows.len() / 16
        } else {
            usize::MAX
        };
        let unmarked = left
            .iter()
            .take(most)
            .take_while(|row| parse_marker(row).is_none());
        let rows = &left[..unmarked.count()];
        self.batch_start = self.next;
        self.next += rows.len();
        let kinds = rows
            .iter()
            .map(|row| parse_kind(row).0.unwrap_or(RowKind::Insert))
            .collect();
        let rows = parse(rows, &self.spec.schema).map_err(bad)?;
        Ok(SourcePoll::Changes(SourceBatch { split: 0, rows }, kinds))
    }

    fn origins(&self) -> Option<RowOrigins> {
        let first = self.batch_start + 1;
        let origins: RowOrigins = Arc::new(move |row| format!("#{}", first + row));
        self.spec.options.contains_key("has-origins").then_some(origins)
    }

    fn splits(&self) -> Vec<String> {
        (self.subtask == 0)
            .then(|| "all".to_owned())
            .into_iter()
            .collect()
    }

    fn snapshot(&mut self) -> Result<Vec<SplitState>, ConnectorError> {
        let state = |split_id| SplitState {
            split_id,
            position: self.next.to_le_bytes().to_vec(),
            finished: false,
        };
        Ok(self.splits().into_iter().map(state).collect())
    }
}

impl Sink for TextTable {
    fn properties(&self) -> SinkProperties {
        let has = |option: &str| self.spec.options.contains_key(option);
        SinkProperties {
            changelog: match self.spec.primary_key.is_empty() || has("needs-old-rows") {
                true => Changelog::Retract,
                false => Changelog::Upsert,
            },
            own_key: None,
            commits: !has("writes-at-once"),
            has_commit_deadline: false,
            stages_output: false,
            retracts_output: false,
            rejects_rows: false,
            pace: match has("writes-to-server") {
                true => SinkPace::Server,
                false => SinkPace::Unlimited,
            },
            shared_directory: None,
            location: None,
        }
    }

    fn writer(&self, context: SinkContext) -> Result<Box<dyn SinkWriter>, ConnectorError> {
        let subtask = context.subtask;
        Ok(Box::new(Self {
            subtask,
            ..self.clone()
        }))
    }

    /// The harness reads the committables itself.
    fn commit(&self, _: CheckpointId, _: &[Committable]) -> Result<(), ConnectorError> {
        Ok(())
    }
}

impl SinkWriter for TextTable {
    fn write(&mut self, rows: &RecordBatch) -> Result<(), ConnectorError> {
        self.write_changelog(rows, &vec![RowKind::Insert; rows.num_rows()])
    }

    fn write_changelog(&mut self, rows: &RecordBatch, kinds: &[RowKind]) -> Result<(), ConnectorError> {
        let columns = rows
            .columns()
            .iter()
            .map(texts)
            .collect::<Result<Vec<_>, _>>()
            .map_err(bad)?;
        for (row, kind) in kinds.iter().enumerate() {
            let words: Vec<&str> = [kind.short()]
                .into_iter()
                .chain(columns.iter().map(|texts| &*texts[row]))
                .collect();
            self.rows.push(words.join(" "));
            self.shared.written.lock().push(words.join(" "));
        }
        Ok(())
    }

    fn prepare(&mut self, checkpoint: CheckpointId) -> Result<PrepareJob, ConnectorError> {
        let committable = Committable {
            checkpoint,
            subtask: self.subtask,
            deadline: None,
            data: std::mem::take(&mut self.rows).join("\n").into_bytes(),
        };
        Ok(Box::new(move || Ok(vec![committable])))
    }
}
