//! Who an operator is. Its uid is the name of its state in checkpoints and of its output in files, so it must come out the
//! same in every version: a uid is a digest of a text, and this file spells out that text. Nothing in it may change, and no
//! name of a Rust type or field stands in it. `sql/golden/uids.txt` holds it to that.
//!
//! Where another version plans a script differently, operators have other uids all the same: [`crate::adopt`].

use crate::expr::ExprRef;
use crate::graph::{
    AggregateFunction, AggregateSpec, CalcSpec, JobGraph, OperatorSpec, SourceSpec, TableSpec, Vertex,
    WindowKind, WindowOutput,
};
use crate::zone::Zone;
use arrow::datatypes::{DataType, Schema, TimeUnit};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::fmt::Write;

/// What [`Identity::state`] says of an operator that keeps nothing.
pub const STATELESS: &str = "none";

/// An operator as checkpoints know it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Identity {
    /// The name of its state.
    pub uid: String,
    /// What its state is: operators with equal texts read each other's. Empty if that is not known, as of checkpoints of the
    /// first release; [`STATELESS`] if there is none.
    pub state: String,
    /// Which columns it is about. Tells operators with equal state apart.
    pub about: String,
}

impl Identity {
    /// One that only the uid is known of.
    #[must_use]
    pub fn unknown(uid: &str) -> Self {
        Self {
            uid: uid.to_owned(),
            ..Self::default()
        }
    }

    /// The kind of operator: `source`, `sink` and so on.
    #[must_use]
    pub fn kind(&self) -> &str {
        self.uid.rsplit_once('-').map_or(&self.uid, |(kind, _)| kind)
    }
}

/// Gives the operators of one graph their uids, inputs before their consumers.
#[derive(Debug, Default)]
pub struct Uids {
    seen: BTreeMap<String, u32>,
}

impl Uids {
    /// The uid of the next operator. It depends on what the operator does and on what comes before it, not on its place in
    /// the script; of equal operators the first comes first.
    pub fn next(&mut self, spec: &OperatorSpec, schema: &Schema, inputs: &[&str]) -> String {
        let (kind, inputs) = (kind(spec), inputs.join(","));
        let text = format!("{kind}|{}|{}|{inputs}", text(spec), schema_text(schema));
        let ordinal = self.seen.entry(text.clone()).or_insert(0);
        let digest = Sha256::digest(format!("{text}|{ordinal}").as_bytes());
        *ordinal += 1;
        let mut uid = format!("{kind}-");
        for byte in digest.iter().take(6) {
            let _ = write!(uid, "{byte:02x}");
        }
        uid
    }
}

/// The kind of an operator.
fn kind(spec: &OperatorSpec) -> &'static str {
    match spec {
        OperatorSpec::Source(_) => "source",
        OperatorSpec::Calc(_) => "calc",
        OperatorSpec::WindowAssign(_) => "window-assign",
        OperatorSpec::WindowAggregate(_) => "window-aggregate",
        OperatorSpec::Sink(_) => "sink",
    }
}

/// What an operator does. A property that an operator gets later adds nothing here where it has the value that stands for
/// how operators were before.
#[must_use]
pub fn text(spec: &OperatorSpec) -> String {
    match spec {
        OperatorSpec::Source(source) => source_text(source),
        OperatorSpec::Calc(calc) => format!("Calc {}", calc_text(calc)),
        OperatorSpec::WindowAssign(w) => {
            format!(
                "WindowAssign {} on {}",
                windows_text(w.kind, w.zone),
                w.time_column
            )
        }
        OperatorSpec::WindowAggregate(w) => format!(
            "WindowAggregate {} on {} keys [{}] [{}] output [{}]",
            windows_text(w.kind, w.zone),
            w.time_column,
            list(&w.keys, usize::to_string),
            list(&w.aggregates, aggregate_text),
            list(&w.output, |output| output_text(*output))
        ),
        OperatorSpec::Sink(table) => format!("Sink {}", table_text(table)),
    }
}

fn list<T>(items: &[T], text: impl Fn(&T) -> String) -> String {
    items.iter().map(text).collect::<Vec<_>>().join(", ")
}

fn source_text(source: &SourceSpec) -> String {
    let mut text = format!("Source {}", table_text(&source.table));
    if let Some(computed) = &source.computed {
        let _ = write!(text, " computed[{}]", calc_text(computed));
    }
    if let Some(w) = &source.watermark {
        let _ = write!(text, " watermark[{} AS {}]", w.column, w.expression.describe());
    }
    text
}

fn table_text(table: &TableSpec) -> String {
    let options: Vec<String> = table
        .options
        .iter()
        .map(|(k, v)| format!("'{k}'='{v}'"))
        .collect();
    format!("{} '{}' ({})", table.name, table.connector, options.join(", "))
}

fn calc_text(calc: &CalcSpec) -> String {
    let mut text = String::new();
    if let Some(projection) = &calc.projection {
        let column = |(e, name): (&ExprRef, &String)| format!("{} AS {name}", e.describe());
        let names = calc.schema.fields().iter().map(|field| field.name());
        let columns: Vec<String> = projection.iter().zip(names).map(column).collect();
        let _ = write!(text, "select[{}]", columns.join(", "));
    }
    if let Some(filter) = &calc.filter {
        let _ = write!(text, " where[{}]", filter.describe());
    }
    text
}

fn windows_text(kind: WindowKind, zone: Zone) -> String {
    let text = match kind {
        WindowKind::Tumble { size_ms, offset_ms } => {
            format!("Tumble {{ size_ms: {size_ms}, offset_ms: {offset_ms} }}")
        }
        WindowKind::Hop {
            slide_ms,
            size_ms,
            offset_ms,
        } => format!("Hop {{ slide_ms: {slide_ms}, size_ms: {size_ms}, offset_ms: {offset_ms} }}"),
    };
    if zone.is_utc() {
        text
    } else {
        format!("{text} in {zone}")
    }
}

fn output_text(output: WindowOutput) -> String {
    match output {
        WindowOutput::Key(i) => format!("Key({i})"),
        WindowOutput::Start => "Start".to_owned(),
        WindowOutput::End => "End".to_owned(),
        WindowOutput::Time => "Time".to_owned(),
        WindowOutput::Aggregate(i) => format!("Aggregate({i})"),
    }
}

fn function_text(function: AggregateFunction) -> &'static str {
    match function {
        AggregateFunction::Count => "Count",
        AggregateFunction::Sum => "Sum",
        AggregateFunction::Avg => "Avg",
        AggregateFunction::Min => "Min",
        AggregateFunction::Max => "Max",
        AggregateFunction::First => "First",
        AggregateFunction::Last => "Last",
        AggregateFunction::List => "List",
        AggregateFunction::SquaredDeviations => "SquaredDeviations",
    }
}

fn aggregate_text(aggregate: &AggregateSpec) -> String {
    let distinct = if aggregate.distinct { "DISTINCT " } else { "" };
    let argument = aggregate
        .argument
        .map_or_else(|| "*".to_owned(), |a| format!("${a}"));
    let filter = aggregate
        .filter
        .map(|f| format!(" FILTER ${f}"))
        .unwrap_or_default();
    let function = function_text(aggregate.function);
    format!(
        "{function}({distinct}{argument}){filter}: {}",
        type_text(&aggregate.result)
    )
}

/// A schema as text.
#[must_use]
pub fn schema_text(schema: &Schema) -> String {
    let field = |f: &arrow::datatypes::FieldRef| {
        format!("{} {} {}", f.name(), type_text(f.data_type()), f.is_nullable())
    };
    list(schema.fields(), field)
}

/// The types that SQL has; Arrow's own text, which another version of it may word differently, for all others.
fn type_text(data: &DataType) -> String {
    let unit = |unit: &TimeUnit| match unit {
        TimeUnit::Second => "s",
        TimeUnit::Millisecond => "ms",
        TimeUnit::Microsecond => "µs",
        TimeUnit::Nanosecond => "ns",
    };
    let word = match data {
        DataType::Null => "Null",
        DataType::Boolean => "Boolean",
        DataType::Int8 => "Int8",
        DataType::Int16 => "Int16",
        DataType::Int32 => "Int32",
        DataType::Int64 => "Int64",
        DataType::Float32 => "Float32",
        DataType::Float64 => "Float64",
        DataType::Utf8 => "Utf8",
        DataType::Binary => "Binary",
        DataType::Date32 => "Date32",
        DataType::Time32(u) => return format!("Time32({})", unit(u)),
        DataType::Timestamp(u, None) => return format!("Timestamp({})", unit(u)),
        DataType::Timestamp(u, Some(zone)) => return format!("Timestamp({}, \"{zone}\")", unit(u)),
        DataType::Decimal128(digits, scale) => return format!("Decimal128({digits}, {scale})"),
        DataType::List(element) => return format!("Array({})", type_text(element.data_type())),
        DataType::Map(entries, _) => return format!("Map({})", type_text(entries.data_type())),
        DataType::Struct(fields) => return format!("Row({})", schema_text(&Schema::new(fields.clone()))),
        other => return other.to_string(),
    };
    word.to_owned()
}

impl JobGraph {
    /// Every operator, vertex by vertex and first to last.
    #[must_use]
    pub fn identities(&self) -> Vec<Identity> {
        self.vertices.iter().flat_map(|v| self.identities_of(v)).collect()
    }

    /// Every operator of a vertex, first to last.
    #[must_use]
    pub fn identities_of(&self, vertex: &Vertex) -> Vec<Identity> {
        let mut input = self.inputs(vertex.id).next().map(|edge| &edge.schema);
        let mut identities = Vec::with_capacity(vertex.chain.len());
        for node in &vertex.chain {
            let (state, about) = meaning(&node.spec, input.map(|schema| &**schema));
            identities.push(Identity {
                uid: node.uid.clone(),
                state,
                about,
            });
            input = Some(&node.schema);
        }
        identities
    }
}

/// What [`Identity::state`] and [`Identity::about`] say. Stored with checkpoints: what changes here is only found again
/// by uid.
fn meaning(spec: &OperatorSpec, input: Option<&Schema>) -> (String, String) {
    let w = match spec {
        OperatorSpec::Source(source) => return (format!("source {}", source.table.name), String::new()),
        OperatorSpec::Sink(table) => return (format!("sink {}", table.name), String::new()),
        OperatorSpec::Calc(_) | OperatorSpec::WindowAssign(_) => {
            return (STATELESS.to_owned(), String::new());
        }
        OperatorSpec::WindowAggregate(aggregate) => aggregate,
    };
    let field = |column: &usize| input.and_then(|schema| schema.fields().get(*column));
    let type_of = |column: &usize| field(column).map_or_else(String::new, |f| type_text(f.data_type()));
    let name = |column: &usize| field(column).map_or_else(String::new, |f| f.name().clone());
    let aggregate = |a: &AggregateSpec, column: &dyn Fn(&usize) -> String| {
        let distinct = if a.distinct { "DISTINCT " } else { "" };
        let argument = a.argument.as_ref().map_or_else(|| "*".to_owned(), column);
        format!("{}({distinct}{argument})", function_text(a.function))
    };
    let state = format!(
        "windows {} by [{}] of [{}]",
        windows_text(w.kind, w.zone),
        list(&w.keys, type_of),
        list(&w.aggregates, |a| aggregate(a, &type_of))
    );
    let about = format!(
        "by [{}] of [{}]",
        list(&w.keys, name),
        list(&w.aggregates, |a| {
            let filter = a.filter.as_ref().map(|f| format!(" FILTER {}", name(f)));
            aggregate(a, &name) + &filter.unwrap_or_default()
        })
    );
    (state, about)
}
