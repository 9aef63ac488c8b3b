//! Writes a scan filter as a `WHERE` clause that selects at least the rows whose decoded values pass it. Pure.

use arrow::datatypes::DataType;
use holdfast_dataflow::scan_filter::{ColumnCondition, ColumnTest, FilterOperator, FilterValue, ScanFilter};
use holdfast_sql_client::{ComparableColumn, ComparableType, SqlDialect};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// A statement must fit a packet of MySQL, and the position of each running split has the clause.
const CONDITION_BYTES_MAX: usize = 256 << 10;
/// The years that all servers compare.
const YEARS: RangeInclusive<u32> = 1000..=9999;
const UNIX_YEARS: RangeInclusive<u32> = 1971..=2037;

/// Whether a server can evaluate a condition, if its column has a type like the declared one.
pub(super) fn is_supported(condition: &ColumnCondition) -> bool {
    match (&condition.test, condition.field.data_type()) {
        (ColumnTest::IsNull | ColumnTest::IsNotNull, _) => true,
        // A collation has its own order, and may take different texts for equal.
        (ColumnTest::Compare(..), DataType::Utf8) => false,
        // The text of a float is read as another number than the server compares.
        (_, declared) => *declared != DataType::Float32,
    }
}

/// `columns` has those that the server can compare, by their indexes. `None` selects all rows.
pub(super) fn where_clause(
    filter: &ScanFilter,
    columns: &BTreeMap<usize, ComparableColumn>,
) -> Option<String> {
    let sql = filter.to_sql(&|condition| condition_sql(condition, columns.get(&condition.column)?));
    sql.filter(|sql| sql.len() <= CONDITION_BYTES_MAX)
}

fn condition_sql(condition: &ColumnCondition, column: &ComparableColumn) -> Option<String> {
    use {ComparableType as C, DataType as D};
    let declared = condition.field.data_type();
    let ColumnCondition { test, .. } = condition;
    let name = &column.name;
    let plain = |value: &FilterValue| value.to_text(declared);
    let time = |value: &FilterValue| {
        let text = plain(value)?;
        let years = if column.data_type == C::UnixTime {
            UNIX_YEARS
        } else {
            YEARS
        };
        let year: u32 = text.split('-').next()?.parse().ok()?;
        years.contains(&year).then(|| format!("'{text}'"))
    };
    match (test, declared, column.data_type) {
        _ if !is_supported(condition) => None,
        // A zero date may be read as NULL.
        (ColumnTest::IsNull, _, C::DateTime | C::UnixTime) if column.dialect == SqlDialect::MySql => None,
        (ColumnTest::IsNull | ColumnTest::IsNotNull, ..) | (_, D::Boolean, C::Boolean) => {
            test.to_sql(name, &plain)
        }
        (ColumnTest::In(values), D::Boolean, C::Integer) => match values[..] {
            [FilterValue::Exact(0)] => Some(format!("{name} = 0")),
            [FilterValue::Exact(1)] => Some(format!("{name} <> 0")),
            _ => None,
        },
        (_, D::Int8 | D::Int16 | D::Int32 | D::Int64 | D::Decimal128(..), C::Integer) => {
            test.to_sql(name, &plain)
        }
        (_, D::Int8 | D::Int16 | D::Int32 | D::Int64 | D::Decimal128(..), C::Decimal) => {
            within_one_unit(test, name, &plain)
        }
        (_, D::Float64, C::Double) => test.to_sql(name, &|value| {
            plain(value).filter(|_| matches!(value, FilterValue::Float(number) if number.is_finite()))
        }),
        (_, D::Date32, C::DateTime | C::UnixTime) => test.to_sql(name, &time),
        (_, D::Timestamp(..), C::DateTime | C::UnixTime) => within_one_unit(test, name, &time),
        (_, D::Utf8, C::Text | C::Uuid) => test.to_sql(name, &|value| {
            let is_valid =
                |text: &String| !text.contains('\0') && (column.data_type == C::Text || is_uuid(text));
            plain(value)
                .filter(is_valid)
                .map(|text| column.text_literal(&text))
        }),
        _ => None,
    }
}

/// The test of a column that may have more fractional digits than its declared type. The reader rounds or truncates those, so
/// a stored value is less than one unit from the decoded one. All bounds are inclusive, because the server may round them too.
fn within_one_unit(
    test: &ColumnTest,
    name: &str,
    literal: &dyn Fn(&FilterValue) -> Option<String>,
) -> Option<String> {
    let moved = |value: &FilterValue, units: i128| match value {
        FilterValue::Exact(number) => literal(&FilterValue::Exact(number.checked_add(units)?)),
        _ => None,
    };
    Some(match test {
        ColumnTest::In(values) => {
            let around = |value| {
                Some(format!(
                    "{name} BETWEEN {} AND {}",
                    moved(value, -1)?,
                    moved(value, 1)?
                ))
            };
            let ranges: Vec<String> = values.iter().map(around).collect::<Option<_>>()?;
            format!("({})", ranges.join(" OR "))
        }
        ColumnTest::Compare(FilterOperator::Lt, value) => format!("{name} <= {}", moved(value, 0)?),
        ColumnTest::Compare(FilterOperator::LtEq, value) => format!("{name} <= {}", moved(value, 1)?),
        ColumnTest::Compare(FilterOperator::Gt, value) => format!("{name} >= {}", moved(value, 0)?),
        ColumnTest::Compare(FilterOperator::GtEq, value) => format!("{name} >= {}", moved(value, -1)?),
        ColumnTest::Compare(FilterOperator::NotEq, _) | ColumnTest::IsNull | ColumnTest::IsNotNull => {
            return None;
        }
    })
}

/// Whether a text is a UUID as servers write it.
fn is_uuid(text: &str) -> bool {
    let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f' | b'-');
    text.split('-').map(str::len).eq([8, 4, 4, 4, 12]) && text.bytes().all(is_digit)
}
