//! The text of rows, for query results and dead letters.

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::{DataType, Field, TimeUnit};
use arrow::record_batch::RecordBatch;
use holdfast_dataflow::connector::{Cells, ConnectorError};
use holdfast_dataflow::text::member::{self, SHOWN_ZONE};
use holdfast_dataflow::variant::is_variant;
use holdfast_dataflow::zone::Zone;
use holdfast_formats::{TextColumn, TextStyle};

/// Rows as Flink's SQL client shows them.
pub fn cells(batch: &RecordBatch) -> Result<Vec<Cells>, ConnectorError> {
    let mut rows: Vec<Cells> = (0..batch.num_rows())
        .map(|_| Vec::with_capacity(batch.num_columns()))
        .collect();
    for column in batch.columns() {
        rows.iter_mut()
            .zip(texts(column)?)
            .for_each(|(row, text)| row.push(text));
    }
    Ok(rows)
}

/// The values of a column; `None` for NULL. Fails for a type that has no text.
pub fn texts(array: &ArrayRef) -> Result<Vec<Option<String>>, ConnectorError> {
    if array.data_type().is_null() {
        return Ok(vec![None; array.len()]);
    }
    if array.data_type().is_nested() && !is_variant(array.data_type()) {
        return nested_texts(array);
    }
    let column = TextColumn::new(array)?;
    let written = |row| {
        let mut out = Vec::new();
        column.write(&mut out, row, TextStyle::Sql);
        String::from_utf8_lossy(&out).into_owned()
    };
    let text = |row| match array.data_type() {
        DataType::Boolean => written(row).to_uppercase(),
        DataType::Binary => {
            let bytes = array.as_binary::<i32>().value(row).iter();
            format!(
                "x'{}'",
                bytes.map(|byte| format!("{byte:02x}")).collect::<String>()
            )
        }
        DataType::Timestamp(unit, _) => with_all_digits(&written(row), *unit),
        _ => written(row),
    };
    Ok((0..array.len())
        .map(|row| (!column.is_null(row)).then(|| text(row)))
        .collect())
}

/// `(1, a)`, `[1, NULL]`, `{a=1, b=2}`
fn nested_texts(array: &ArrayRef) -> Result<Vec<Option<String>>, ConnectorError> {
    let (all, open, close) = match array.data_type() {
        DataType::Struct(_) => (joined_fields(array, ", ")?, '(', ')'),
        DataType::List(element) => {
            let list = array.as_list::<i32>();
            (
                joined_ranges(list.values(), list.value_offsets(), |used| {
                    member_texts(element, used)
                })?,
                '[',
                ']',
            )
        }
        DataType::Map(..) => {
            let map = array.as_map();
            (
                joined_ranges(map.entries(), map.value_offsets(), |used| {
                    joined_fields(used, "=")
                })?,
                '{',
                '}',
            )
        }
        other => {
            return Err(ConnectorError::definition(format!(
                "columns of type {other} cannot be written as text"
            )));
        }
    };
    let enclosed = |(row, text)| array.is_valid(row).then(|| format!("{open}{text}{close}"));
    Ok(all.into_iter().enumerate().map(enclosed).collect())
}

fn joined_fields(rows: &ArrayRef, between: &str) -> Result<Vec<String>, ConnectorError> {
    let rows = rows.as_struct();
    let mut all = vec![Vec::new(); rows.len()];
    for (field, column) in rows.fields().iter().zip(rows.columns()) {
        all.iter_mut()
            .zip(member_texts(field, column)?)
            .for_each(|(row, text)| row.push(text));
    }
    Ok(all.iter().map(|row| row.join(between)).collect())
}

/// The members between each offset and the next.
fn joined_ranges(
    members: &dyn Array,
    offsets: &[i32],
    to_texts: impl Fn(&ArrayRef) -> Result<Vec<String>, ConnectorError>,
) -> Result<Vec<String>, ConnectorError> {
    let index = |offset: i32| (offset - offsets[0]) as usize;
    let all = to_texts(&members.slice(offsets[0] as usize, index(offsets[offsets.len() - 1])))?;
    Ok(offsets
        .windows(2)
        .map(|pair| all[index(pair[0])..index(pair[1])].join(", "))
        .collect())
}

/// The texts of a field or of elements, as the planner has marked them.
fn member_texts(field: &Field, array: &ArrayRef) -> Result<Vec<String>, ConnectorError> {
    let zone = field
        .metadata()
        .get(SHOWN_ZONE)
        .and_then(|name| Zone::parse(name).ok());
    let local = |text: String| {
        zone.and_then(|zone| member::local_time(&text, zone))
            .unwrap_or(text)
    };
    let shown = |text: Option<String>| member::shown(field, text.map(local));
    Ok(texts(array)?.into_iter().map(shown).collect())
}

/// The timestamps of a column have one width.
fn with_all_digits(timestamp: &str, unit: TimeUnit) -> String {
    let digits = match unit {
        TimeUnit::Second => return timestamp.to_owned(),
        TimeUnit::Millisecond => 3,
        TimeUnit::Microsecond => 6,
        TimeUnit::Nanosecond => 9,
    };
    let (time, zone) = timestamp.split_at(timestamp.trim_end_matches('Z').len());
    let (seconds, fraction) = time.split_once('.').unwrap_or((time, ""));
    format!("{seconds}.{fraction:0<digits$}{zone}")
}
