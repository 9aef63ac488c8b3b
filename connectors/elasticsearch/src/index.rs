//! The option `index`: a name, or a pattern such as `orders-{ts|yyyy-MM-dd}` that gives each row its index. Pure.

use super::document::java_text_source;
use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::{DataType, Int64Type, TimeUnit};
use arrow::error::ArrowError;
use arrow::record_batch::RecordBatch;
use chrono::{DateTime, NaiveDateTime};
use holdfast_dataflow::connector::ConnectorError;
use holdfast_dataflow::options::{Options, nearest};
use holdfast_dataflow::text::pattern::{Formatter, Pattern};
use holdfast_dataflow::text::time;
use holdfast_dataflow::zone::Zone;
use holdfast_formats::{TextColumn, TextStyle};

const NOW: [&str; 2] = ["now()", "current_timestamp"];
const ZONED_PATTERN: &str = "yyyy_MM_dd_HH_mm_ssX";

pub(super) struct IndexPattern {
    parts: Vec<IndexPart>,
    zone: Zone,
}

enum IndexPart {
    Text(String),
    /// A column's text, or its first `length` characters.
    Column {
        column: usize,
        length: usize,
    },
    Time {
        column: usize,
        pattern: Pattern,
    },
    Now(Pattern),
}

impl IndexPattern {
    pub(super) fn new(options: &Options<'_>) -> Result<Self, ConnectorError> {
        let mut rest = options.required("index", "the name of the index to write to")?;
        let mut parts = Vec::new();
        while let Some((text, inner)) = rest.split_once('{') {
            let unclosed = || options.invalid("index", "has a '{' without its '}'");
            let (placeholder, after) = inner.split_once('}').ok_or_else(unclosed)?;
            parts.extend([
                IndexPart::Text(text.to_owned()),
                placeholder_part(options, placeholder)?,
            ]);
            rest = after;
        }
        parts.push(IndexPart::Text(rest.to_owned()));
        if let Some(name) = options.text("index.suffix.field.name") {
            let length = options
                .value::<i64>("index.suffix.field.length")?
                .filter(|length| *length > 0);
            parts.push(IndexPart::Column {
                column: column_named(options, "index.suffix.field.name", name)?,
                length: length.map_or(usize::MAX, |length| length as usize),
            });
        }
        Ok(Self {
            parts,
            zone: options.table().zone,
        })
    }

    /// The columns that decide a row's index.
    pub(super) fn columns(&self) -> impl Iterator<Item = usize> {
        self.parts.iter().filter_map(|part| match part {
            IndexPart::Column { column, .. } | IndexPart::Time { column, .. } => Some(*column),
            IndexPart::Text(_) | IndexPart::Now(_) => None,
        })
    }

    /// The index of all rows, unless their values or the clock decide it.
    pub(super) fn fixed_name(&self) -> Option<String> {
        let text = |part: &IndexPart| match part {
            IndexPart::Text(text) => Some(text.clone()),
            _ => None,
        };
        self.parts.iter().map(text).collect()
    }

    pub(super) fn reads_clock(&self) -> bool {
        self.parts.iter().any(|part| matches!(part, IndexPart::Now(_)))
    }

    /// The index of each row.
    pub(super) fn names(&self, rows: &RecordBatch, now_ms: u64) -> Result<Vec<String>, ConnectorError> {
        let failed = |error: ArrowError| {
            ConnectorError::data(format!("cannot compute the index of a row: {error}")).caused_by(error)
        };
        let mut names = vec![String::new(); rows.num_rows()];
        for part in &self.parts {
            match part {
                IndexPart::Text(text) => names.iter_mut().for_each(|name| name.push_str(text)),
                IndexPart::Now(pattern) => {
                    let now = DateTime::from_timestamp_millis(now_ms.cast_signed()).unwrap_or_default();
                    names
                        .iter_mut()
                        .for_each(|name| pattern.write(now.naive_utc(), self.zone, name));
                }
                IndexPart::Column { column, length } => {
                    let values = rows.column(*column);
                    // Flink writes its internal number for these.
                    let values = match values.data_type() {
                        DataType::Date32 | DataType::Time32(_) => {
                            arrow::compute::cast(values, &DataType::Int32)
                        }
                        _ => java_text_source(values),
                    };
                    append_texts(&mut names, &values.map_err(failed)?, *length)?;
                }
                IndexPart::Time { column, pattern } => {
                    let values = rows.column(*column);
                    let is_instant = matches!(values.data_type(), DataType::Timestamp(_, Some(_)));
                    let zone = if is_instant { self.zone } else { Zone::UTC };
                    for (name, time) in names.iter_mut().zip(times(values).map_err(failed)?) {
                        match time {
                            Some(time) => pattern.write(time, zone, name),
                            None => name.push_str("null"),
                        }
                    }
                }
            }
        }
        Ok(names)
    }
}

fn append_texts(names: &mut [String], values: &ArrayRef, length: usize) -> Result<(), ConnectorError> {
    let column = TextColumn::new(values)?;
    let mut text = Vec::new();
    for (row, name) in names.iter_mut().enumerate() {
        text.clear();
        match column.is_null(row) {
            true => text.extend_from_slice(b"null"),
            false => column.write(&mut text, row, TextStyle::Java),
        }
        name.extend(String::from_utf8_lossy(&text).chars().take(length));
    }
    Ok(())
}

/// Dates, times or timestamps as points in time since 1970.
fn times(values: &ArrayRef) -> Result<Vec<Option<NaiveDateTime>>, ArrowError> {
    let (unit, factor) = match values.data_type() {
        DataType::Timestamp(unit, _) | DataType::Time32(unit) => (*unit, 1),
        _ => (TimeUnit::Second, time::SECONDS_PER_DAY),
    };
    let numbers = match values.data_type() {
        DataType::Timestamp(..) => values.clone(),
        _ => arrow::compute::cast(values, &DataType::Int32)?,
    };
    let numbers = arrow::compute::cast(&numbers, &DataType::Int64)?;
    let at = |number: Option<i64>| {
        let (seconds, nanos) = time::from_unit(number? * factor, unit);
        Some(DateTime::from_timestamp(seconds, nanos)?.naive_utc())
    };
    Ok(numbers.as_primitive::<Int64Type>().iter().map(at).collect())
}

fn column_named(options: &Options<'_>, key: &str, name: &str) -> Result<usize, ConnectorError> {
    let fields = options.table().schema.fields();
    match fields.find(name) {
        Some((_, field)) if field.data_type().is_nested() || *field.data_type() == DataType::Binary => {
            Err(options.invalid(
                key,
                &format!("names the column '{name}', which is not a text, a number or a time"),
            ))
        }
        Some((column, _)) => Ok(column),
        None => {
            let hint = nearest(name, fields.iter().map(|field| field.name().as_str()));
            let hint = hint
                .map(|known| format!("; did you mean '{known}'?"))
                .unwrap_or_default();
            Err(options.invalid(key, &format!("names the unknown column '{name}'{hint}")))
        }
    }
}

/// What stands between the braces.
fn placeholder_part(options: &Options<'_>, placeholder: &str) -> Result<IndexPart, ConnectorError> {
    let Some((name, pattern)) = placeholder.split_once('|') else {
        let column = column_named(options, "index", placeholder)?;
        return Ok(IndexPart::Column {
            column,
            length: usize::MAX,
        });
    };
    let compile = |default: &str| {
        Pattern::compile(if pattern.is_empty() { default } else { pattern }, Formatter::New)
            .map_err(|error| options.invalid("index", &format!("has an {error}")))
    };
    if NOW.contains(&name.replace(' ', "").to_ascii_lowercase().as_str()) {
        return compile(ZONED_PATTERN).map(IndexPart::Now);
    }
    let column = column_named(options, "index", name)?;
    let pattern = compile(match options.table().schema.field(column).data_type() {
        DataType::Date32 => "yyyy_MM_dd",
        DataType::Time32(_) => "HH_mm_ss",
        DataType::Timestamp(_, None) => "yyyy_MM_dd_HH_mm_ss",
        DataType::Timestamp(_, Some(_)) => ZONED_PATTERN,
        _ => {
            let reason = format!(
                "has a date pattern for the column '{name}', which is not a DATE, a TIME or a TIMESTAMP"
            );
            return Err(options.invalid("index", &reason));
        }
    })?;
    Ok(IndexPart::Time { column, pattern })
}
