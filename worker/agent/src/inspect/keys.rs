//! The keys that a scan filter selects, so that a state query reads only those.

use arrow::array::{ArrayRef, BooleanArray, Decimal128Array, Int64Array, RecordBatch, StringArray};
use arrow::datatypes::{DataType, Schema};
use holdfast_dataflow::scan_filter::{ColumnCondition, ColumnTest, FilterValue, ScanFilter};
use holdfast_worker::keys::canonical::KeyBatch;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Lists of values for several columns multiply. Beyond so many combinations, reading all keys is hardly slower.
const KEYS_MAX: usize = 100_000;

/// Values of some columns, by the columns' indexes.
type RequiredValues<'a> = BTreeMap<usize, &'a FilterValue>;

/// Whether a condition can select keys that have these columns. Equal floats may have different bytes.
pub(super) fn selects_keys(condition: &ColumnCondition, key_columns: &[usize]) -> bool {
    key_columns.contains(&condition.column)
        && matches!(condition.test, ColumnTest::In(_))
        && !condition.field.data_type().is_floating()
}

/// Every row that passes the filter has the values of one of the results.
fn alternatives(filter: &ScanFilter) -> Vec<RequiredValues<'_>> {
    match filter {
        ScanFilter::Column(ColumnCondition {
            column,
            test: ColumnTest::In(values),
            ..
        }) => values.iter().map(|value| [(*column, value)].into()).collect(),
        ScanFilter::Column(_) => vec![RequiredValues::new()],
        ScanFilter::Any(parts) => parts.iter().flat_map(alternatives).collect(),
        ScanFilter::All(parts) => parts
            .iter()
            .map(alternatives)
            .fold(vec![RequiredValues::new()], combined),
    }
}

/// The alternatives of a conjunction. If those are too many, the second part counts as true.
fn combined<'a>(first: Vec<RequiredValues<'a>>, second: Vec<RequiredValues<'a>>) -> Vec<RequiredValues<'a>> {
    if first.len().saturating_mul(second.len()) > KEYS_MAX {
        return first;
    }
    let mut all = Vec::new();
    for known in &first {
        for further in &second {
            if further
                .iter()
                .all(|(column, value)| known.get(column).is_none_or(|own| own == value))
            {
                all.push(
                    known
                        .iter()
                        .chain(further)
                        .map(|(column, value)| (*column, *value))
                        .collect(),
                );
            }
        }
    }
    all
}

/// A value that the type cannot hold becomes NULL. That key's rows fail the query's own filter.
fn column_of(values: &[&FilterValue], ty: &DataType) -> Option<ArrayRef> {
    let numbers = values.iter().map(|value| match value {
        FilterValue::Exact(number) => Some(*number),
        _ => None,
    });
    Some(match ty {
        DataType::Utf8 => {
            let texts = values.iter().map(|value| match value {
                FilterValue::Text(bytes) => std::str::from_utf8(bytes).ok(),
                _ => None,
            });
            Arc::new(StringArray::from_iter(texts))
        }
        DataType::Boolean => Arc::new(BooleanArray::from_iter(numbers.map(|number| Some(number? != 0)))),
        DataType::Decimal128(..) => Arc::new(Decimal128Array::from_iter(numbers).with_data_type(ty.clone())),
        DataType::Date32
        | DataType::Timestamp(..)
        | DataType::Int8
        | DataType::Int16
        | DataType::Int32
        | DataType::Int64 => {
            let wide = Int64Array::from_iter(numbers.map(|number| i64::try_from(number?).ok()));
            arrow::compute::cast(&wide, ty).ok()?
        }
        _ => return None,
    })
}

/// The canonical bytes of all keys whose rows can pass the filter of a table; `None` if the filter does not list them.
pub(super) fn selected_keys(
    filter: &ScanFilter,
    schema: &Schema,
    key_columns: &[usize],
) -> Option<BTreeSet<Vec<u8>>> {
    let alternatives = alternatives(filter);
    let mut columns = Vec::new();
    for column in key_columns {
        let values = alternatives.iter().map(|values| values.get(column).copied());
        let values: Vec<&FilterValue> = values.collect::<Option<_>>()?;
        let field = schema.fields().get(*column)?;
        columns.push((field.name(), column_of(&values, field.data_type())?));
    }
    // It fails without columns, so a table without a key is read whole.
    let batch = RecordBatch::try_from_iter(columns).ok()?;
    let mut keys = KeyBatch::default();
    keys.fill(&batch, &Vec::from_iter(0..key_columns.len())).ok()?;
    Some((0..batch.num_rows()).map(|row| keys.key(row).to_vec()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow::datatypes::Field;
    use holdfast_common::keys::{put_bytes, put_i64};

    fn schema() -> Schema {
        let fields = [("shop", DataType::Utf8), ("day", DataType::Int32)];
        Schema::new(fields.map(|(name, ty)| Field::new(name, ty, true)).to_vec())
    }

    fn is_in(column: usize, values: Vec<FilterValue>) -> ScanFilter {
        ScanFilter::Column(ColumnCondition {
            column,
            field: Arc::clone(&schema().fields()[column]),
            test: ColumnTest::In(values),
        })
    }

    fn shops(names: &[&str]) -> ScanFilter {
        is_in(
            0,
            Vec::from_iter(
                names
                    .iter()
                    .map(|name| FilterValue::Text(name.as_bytes().to_vec())),
            ),
        )
    }

    fn days(numbers: &[i128]) -> ScanFilter {
        is_in(1, Vec::from_iter(numbers.iter().copied().map(FilterValue::Exact)))
    }

    fn keys(pairs: &[(i64, &str)]) -> Option<BTreeSet<Vec<u8>>> {
        let key = |(day, shop): &(i64, &str)| {
            let mut bytes = Vec::new();
            put_i64(&mut bytes, *day);
            put_bytes(&mut bytes, shop.as_bytes());
            bytes
        };
        Some(pairs.iter().map(key).collect())
    }

    #[test]
    fn a_filter_selects_keys_only_if_it_lists_every_column_of_each() {
        use ScanFilter::{All, Any};
        let cases = [
            (
                All(vec![shops(&["a", "b", "a"]), days(&[7])]),
                keys(&[(7, "a"), (7, "b")]),
            ),
            (
                Any(vec![
                    All(vec![shops(&["a"]), days(&[1])]),
                    All(vec![days(&[2]), shops(&["b"])]),
                ]),
                keys(&[(1, "a"), (2, "b")]),
            ),
            (
                All(vec![shops(&["a"]), days(&[1, 2]), days(&[2, 3])]),
                keys(&[(2, "a")]),
            ),
            (All(vec![shops(&["a"]), days(&[1]), days(&[3])]), keys(&[])),
            (shops(&["a"]), None),
            (Any(vec![All(vec![shops(&["a"]), days(&[1])]), days(&[2])]), None),
        ];
        for (filter, expected) in cases {
            assert_eq!(
                selected_keys(&filter, &schema(), &[1, 0]),
                expected,
                "{}",
                filter.describe()
            );
        }
        assert_eq!(selected_keys(&shops(&["a"]), &schema(), &[]), None);
    }
}
