//! Decides by a footer's statistics which row groups have no row that passes a filter. Pure.
//!
//! Statistics are in the stored type and order, and a filter is in the declared type. A bound counts only if the writer's
//! order is certain, and if the conversion to the declared type keeps that order.

use super::spark_calendar::SparkCalendar;
use crate::conform::find_field;
use arrow::datatypes::{DataType, Fields};
use holdfast_dataflow::scan_filter::{ColumnCondition, ColumnTest, FilterValue, ScanFilter, units_of_one};
use holdfast_dataflow::text::time;
use parquet::basic::{ColumnOrder, SortOrder};
use parquet::file::metadata::{FileMetaData, RowGroupMetaData};
use parquet::file::statistics::{Statistics, ValueStatistics};
use std::collections::BTreeMap;

/// Its releases, which precede Arrow 4.0, compare the bytes of decimals wrongly (PARQUET-1655).
const OLD_CPP_WRITER: &str = "parquet-cpp version";

/// For each of `groups`, whether none of its rows passes `filter`. `fields` are the file's columns in their decoded types.
pub(super) fn excluded_groups(
    footer: &FileMetaData,
    fields: &Fields,
    groups: &[RowGroupMetaData],
    filter: &ScanFilter,
) -> Vec<bool> {
    let mut columns = BTreeMap::new();
    for condition in filter.conditions() {
        let find = || StoredValues::of(footer, fields, condition.field.name());
        columns.entry(condition.column).or_insert_with(find);
    }
    let is_excluded = |group: &RowGroupMetaData| {
        !filter.may_match(&|condition| match &columns[&condition.column] {
            // The rows report a missing column that is declared NOT NULL.
            StoredValues::Missing => condition.test == ColumnTest::IsNull || !condition.field.is_nullable(),
            StoredValues::Unknown => true,
            StoredValues::Leaf(leaf) => leaf.may_hold(group, condition),
        })
    };
    groups.iter().map(is_excluded).collect()
}

/// Where a file has the values of a declared column.
enum StoredValues<'a> {
    /// They are NULL.
    Missing,
    /// They have no statistics of their own.
    Unknown,
    Leaf(StoredLeaf<'a>),
}

struct StoredLeaf<'a> {
    index: usize,
    data_type: &'a DataType,
    order: ColumnOrder,
    is_old_cpp_writer: bool,
    has_legacy_calendar: bool,
}

impl<'a> StoredValues<'a> {
    fn of(footer: &FileMetaData, fields: &'a Fields, name: &str) -> Self {
        let Some(root) = find_field(fields, name) else {
            return Self::Missing;
        };
        let data_type = fields[root].data_type();
        let schema = footer.schema_descr();
        match (0..schema.num_columns()).find(|leaf| schema.get_column_root_idx(*leaf) == root) {
            Some(index) if !data_type.is_nested() && !data_type.is_null() => Self::Leaf(StoredLeaf {
                index,
                data_type,
                order: footer.column_order(index),
                is_old_cpp_writer: footer
                    .created_by()
                    .is_some_and(|name| name.starts_with(OLD_CPP_WRITER)),
                has_legacy_calendar: SparkCalendar::of(footer).is_some(),
            }),
            _ => Self::Unknown,
        }
    }
}

impl StoredLeaf<'_> {
    fn may_hold(&self, group: &RowGroupMetaData, condition: &ColumnCondition) -> bool {
        let Some(statistics) = group
            .columns()
            .get(self.index)
            .and_then(|chunk| chunk.statistics())
        else {
            return true;
        };
        let nulls = statistics.null_count_opt();
        if condition.test == ColumnTest::IsNull {
            return nulls != Some(0);
        }
        if nulls == Some(group.num_rows().unsigned_abs()) {
            return false;
        }
        let declared = |bound| self.as_declared(bound, condition.field.data_type());
        // NaN is not ordered.
        let bounds = self.bounds(statistics).filter(|[min, max]| min <= max);
        match bounds.map(|bounds| bounds.map(declared)) {
            Some([Some(min), Some(max)]) => condition.test.may_hold_between(&min, &max),
            _ => true,
        }
    }

    /// The least and the greatest value in the stored type. A text may be shortened, and is still a bound.
    fn bounds(&self, statistics: &Statistics) -> Option<[FilterValue; 2]> {
        use {DataType as D, FilterValue as V, Statistics as S};
        // Before column orders existed, writers compared everything as signed numbers or signed bytes.
        let has_order = !statistics.is_min_max_deprecated()
            && matches!(
                self.order,
                ColumnOrder::TYPE_DEFINED_ORDER(SortOrder::SIGNED | SortOrder::UNSIGNED)
                    | ColumnOrder::IEEE_754_TOTAL_ORDER
            );
        let is_signed = !self.data_type.is_unsigned_integer() && self.order != ColumnOrder::UNKNOWN;
        let exact = |number: i128| Some(V::Exact(number));
        match (statistics, self.data_type) {
            // The decoder cuts a number that is too large for its annotation.
            (S::Int32(all), D::Int8) if is_signed => both(all, |n| exact(i8::try_from(*n).ok()?.into())),
            (S::Int32(all), D::Int16) if is_signed => both(all, |n| exact(i16::try_from(*n).ok()?.into())),
            (S::Int32(all), _) if is_signed => both(all, |n| exact((*n).into())),
            (S::Int64(all), _) if is_signed => both(all, |n| exact((*n).into())),
            (S::Boolean(all), _) if is_signed => both(all, |value| exact((*value).into())),
            _ if !has_order => None,
            (S::Int32(all), D::UInt8) => both(all, |n| exact(u8::try_from(*n).ok()?.into())),
            (S::Int32(all), D::UInt16) => both(all, |n| exact(u16::try_from(*n).ok()?.into())),
            (S::Int32(all), D::UInt32) => both(all, |n| exact(n.cast_unsigned().into())),
            (S::Int64(all), D::UInt64) => both(all, |n| exact(n.cast_unsigned().into())),
            (S::Float(all), _) => both(all, |n| Some(V::Float((*n).into()))),
            (S::Double(all), _) => both(all, |n| Some(V::Float(*n))),
            (S::ByteArray(all), D::Utf8 | D::Binary) => {
                both(all, |bytes| Some(V::Text(bytes.data().to_vec())))
            }
            (S::FixedLenByteArray(all), D::Decimal128(..)) if !self.is_old_cpp_writer => {
                both(all, |bytes| exact(unscaled(bytes.data())?))
            }
            _ => None,
        }
    }

    /// A bound as a value of `declared`. Finer digits are truncated: the reader does that to times, and rejects such numbers.
    fn as_declared(&self, bound: FilterValue, declared: &DataType) -> Option<FilterValue> {
        use {DataType as D, FilterValue as V};
        match (&bound, self.data_type, declared) {
            // The reader rebases old dates.
            (V::Exact(..0), stored, _) if self.has_legacy_calendar && stored.is_temporal() => None,
            (V::Text(_), _, D::Utf8)
            | (V::Float(_), _, D::Float32 | D::Float64)
            | (_, D::Boolean, D::Boolean)
            | (_, D::Date32, D::Date32) => Some(bound),
            (V::Exact(stamp), D::Timestamp(from, _), D::Timestamp(to, _)) => Some(V::Exact(
                time::convert(i64::try_from(*stamp).ok()?, *from, *to)?.into(),
            )),
            (V::Exact(number), stored, _) => {
                let from = units_of_one(stored)?;
                let to = units_of_one(declared)?;
                Some(V::Exact(match to >= from {
                    true => number.checked_mul(to / from)?,
                    false => number.div_euclid(from / to),
                }))
            }
            _ => None,
        }
    }
}

fn both<T>(
    statistics: &ValueStatistics<T>,
    value: impl Fn(&T) -> Option<FilterValue>,
) -> Option<[FilterValue; 2]> {
    Some([value(statistics.min_opt()?)?, value(statistics.max_opt()?)?])
}

/// A big-endian two's complement.
fn unscaled(bytes: &[u8]) -> Option<i128> {
    let (first, rest) = bytes.split_first().filter(|_| bytes.len() <= size_of::<i128>())?;
    let append = |number: i128, byte: &u8| (number << 8) | i128::from(*byte);
    Some(rest.iter().fold(first.cast_signed().into(), append))
}
