//! The metrics of a file in its manifest: sizes, counts and bounds. Engines skip files by them, and delete whole files by them.

use super::file::{FILE_PATH_ID, POSITION_ID};
use super::layout::TableLayout;
use crate::schema::field_id;
use arrow::array::AsArray;
use arrow::datatypes::{DataType, Float32Type, Float64Type};
use arrow::record_batch::RecordBatch;
use iceberg::spec::{DataFileBuilder, Datum, PrimitiveLiteral, PrimitiveType};
use parquet::file::metadata::{ColumnChunkMetaData, ParquetMetaData};
use parquet::file::statistics::Statistics;
use std::collections::HashMap;

/// The length of Iceberg's default mode, `truncate(16)`.
pub(super) const TRUNCATE_DEFAULT: usize = 16;

/// What manifests tell about a column. They are readable where the data may not be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MetricsMode {
    None,
    Counts,
    /// Also the least and the greatest value, with so many characters or bytes at most.
    Bounds(usize),
}

impl MetricsMode {
    /// As in Iceberg's Java library, a text that is no mode counts as absent.
    pub(super) fn parse(text: &str) -> Option<Self> {
        match text.to_lowercase().as_str() {
            "none" => Some(Self::None),
            "counts" => Some(Self::Counts),
            "full" => Some(Self::Bounds(usize::MAX)),
            other => {
                let length: usize = other.strip_prefix("truncate(")?.strip_suffix(')')?.parse().ok()?;
                (length > 0).then_some(Self::Bounds(length))
            }
        }
    }
}

/// Counts by the ids of the columns. Engines take a file without a count for one without NaN.
pub(super) fn count_nans(rows: &RecordBatch, counts: &mut HashMap<i32, u64>) {
    for (field, column) in rows.schema_ref().fields().iter().zip(rows.columns()) {
        let nans = match field.data_type() {
            DataType::Float32 => column
                .as_primitive::<Float32Type>()
                .iter()
                .flatten()
                .filter(|x| x.is_nan())
                .count(),
            DataType::Float64 => column
                .as_primitive::<Float64Type>()
                .iter()
                .flatten()
                .filter(|x| x.is_nan())
                .count(),
            _ => continue,
        };
        if let Some(id) = field_id(field) {
            *counts.entry(id).or_default() += nans as u64;
        }
    }
}

/// Only the size is kept of a nested column.
pub(super) fn add_metrics(
    file: &mut DataFileBuilder,
    footer: &ParquetMetaData,
    mut nans: HashMap<i32, u64>,
    layout: &TableLayout,
) {
    let mut sizes: HashMap<i32, u64> = HashMap::new();
    let mut values: HashMap<i32, u64> = HashMap::new();
    let mut nulls: HashMap<i32, u64> = HashMap::new();
    let mut lower: HashMap<i32, Datum> = HashMap::new();
    let mut upper: HashMap<i32, Datum> = HashMap::new();
    for (index, column) in footer.file_metadata().schema_descr().columns().iter().enumerate() {
        let id = column.self_type().get_basic_info().id();
        // The columns of a position delete file are not the table's.
        let mode = layout
            .settings
            .metrics
            .get(&id)
            .copied()
            .unwrap_or(MetricsMode::Bounds(usize::MAX));
        if mode == MetricsMode::None {
            nans.remove(&id);
            continue;
        }
        let chunks = || footer.row_groups().iter().map(|group| group.column(index));
        sizes.insert(
            id,
            chunks()
                .map(|chunk| chunk.compressed_size().cast_unsigned())
                .sum(),
        );
        let ty = match id {
            FILE_PATH_ID => Some(&PrimitiveType::String),
            POSITION_ID => Some(&PrimitiveType::Long),
            _ => layout
                .schema
                .as_struct()
                .field_by_id(id)
                .and_then(|field| field.field_type.as_primitive_type()),
        };
        let Some(ty) = ty else { continue };
        values.insert(id, chunks().map(|chunk| chunk.num_values().cast_unsigned()).sum());
        let null_count = |chunk: &ColumnChunkMetaData| chunk.statistics()?.null_count_opt();
        nulls.extend(
            chunks()
                .map(null_count)
                .sum::<Option<u64>>()
                .map(|count| (id, count)),
        );
        let MetricsMode::Bounds(length) = mode else {
            continue;
        };
        let with_values =
            chunks().filter(|chunk| null_count(chunk) != Some(chunk.num_values().cast_unsigned()));
        let bounds: Option<Vec<_>> = with_values.map(|chunk| bounds(chunk.statistics()?, ty)).collect();
        let widest = |a: (Datum, Datum), b: (Datum, Datum)| {
            (
                if b.0 < a.0 { b.0 } else { a.0 },
                if b.1 > a.1 { b.1 } else { a.1 },
            )
        };
        if let Some((least, greatest)) = bounds.into_iter().flatten().reduce(widest) {
            lower.insert(id, lower_bound(&least, length));
            upper.extend(upper_bound(&greatest, length).map(|bound| (id, bound)));
        }
    }
    file.column_sizes(sizes)
        .value_counts(values)
        .null_value_counts(nulls)
        .nan_value_counts(nans)
        .lower_bounds(lower)
        .upper_bounds(upper);
}

fn bounds(statistics: &Statistics, ty: &PrimitiveType) -> Option<(Datum, Datum)> {
    let datum = |bytes: &[u8]| {
        let mut bytes = bytes.to_vec();
        // Iceberg has a decimal in big-endian order, also where Parquet has an integer.
        if matches!(ty, PrimitiveType::Decimal { .. })
            && matches!(statistics, Statistics::Int32(_) | Statistics::Int64(_))
        {
            bytes.reverse();
        }
        Datum::try_from_bytes(&bytes, ty.clone())
            .ok()
            .filter(|datum| !datum.is_nan())
    };
    datum(statistics.min_bytes_opt()?).zip(datum(statistics.max_bytes_opt()?))
}

fn lower_bound(least: &Datum, length: usize) -> Datum {
    match (least.data_type(), least.literal()) {
        (_, PrimitiveLiteral::String(text)) => Datum::string(text.chars().take(length).collect::<String>()),
        (PrimitiveType::Binary, PrimitiveLiteral::Binary(bytes)) => {
            Datum::binary(bytes.iter().copied().take(length))
        }
        _ => least.clone(),
    }
}

/// `None` if no value of that length is greater.
fn upper_bound(greatest: &Datum, length: usize) -> Option<Datum> {
    match (greatest.data_type(), greatest.literal()) {
        (_, PrimitiveLiteral::String(text)) => {
            let chars = rounded_up(text.chars().collect(), length, |c| (c..=char::MAX).nth(1))?;
            Some(Datum::string(chars.into_iter().collect::<String>()))
        }
        (PrimitiveType::Binary, PrimitiveLiteral::Binary(bytes)) => {
            rounded_up(bytes.clone(), length, |byte| byte.checked_add(1)).map(Datum::binary)
        }
        _ => Some(greatest.clone()),
    }
}

/// The least sequence of at most `length` items that is not less than this one.
fn rounded_up<T>(mut items: Vec<T>, length: usize, successor: impl Fn(T) -> Option<T>) -> Option<Vec<T>> {
    if items.len() <= length {
        return Some(items);
    }
    items.truncate(length);
    loop {
        if let Some(greater) = successor(items.pop()?) {
            items.push(greater);
            return Some(items);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_bounds_enclose_their_value() {
        for (text, lower, upper) in [
            ("ab", "ab", Some("ab")),
            ("äöü", "äö", Some("ä÷")),
            ("a\u{d7ff}c", "a\u{d7ff}", Some("a\u{e000}")),
            ("a\u{10ffff}c", "a\u{10ffff}", Some("b")),
            ("\u{10ffff}\u{10ffff}c", "\u{10ffff}\u{10ffff}", None),
        ] {
            assert_eq!(lower_bound(&Datum::string(text), 2), Datum::string(lower));
            assert_eq!(upper_bound(&Datum::string(text), 2), upper.map(Datum::string));
        }
        assert_eq!(
            upper_bound(&Datum::binary([1, 255, 0]), 2),
            Some(Datum::binary([2]))
        );
    }
}
