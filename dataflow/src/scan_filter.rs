//! Filter pushdown: comparisons of a source's columns with constants, which hold for every row that its job keeps.
//!
//! A scan filter is a hint. The job's own filters stay in the plan, so a source may return any row that fails it.

use crate::text::decimal::write_decimal;
use crate::text::time;
use arrow::datatypes::{DataType, FieldRef};

/// A condition without negations, so a source may take any part of it for true.
#[derive(Debug, Clone, PartialEq)]
pub enum ScanFilter {
    All(Vec<Self>),
    Any(Vec<Self>),
    Column(ColumnCondition),
}

/// A test of one column, as the table declares it.
#[derive(Debug, Clone, PartialEq)]
pub struct ColumnCondition {
    /// The index in the table's physical schema.
    pub column: usize,
    pub field: FieldRef,
    pub test: ColumnTest,
}

/// NULL passes only [`Self::IsNull`], and NaN only [`Self::IsNotNull`].
#[derive(Debug, Clone, PartialEq)]
pub enum ColumnTest {
    IsNull,
    IsNotNull,
    /// The list is not empty.
    In(Vec<FilterValue>),
    /// The column is on the left.
    Compare(FilterOperator, FilterValue),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FilterOperator {
    /// Never of floats.
    NotEq,
    Lt,
    LtEq,
    Gt,
    GtEq,
}

/// A constant of its column's type. Only values of one variant are compared.
#[derive(Debug, Clone, PartialEq, PartialOrd)]
pub enum FilterValue {
    /// The number that Arrow stores for a boolean, an integer, a decimal, a date or a timestamp. It may exceed the type's range.
    Exact(i128),
    /// Never NaN. The two zeros are equal.
    Float(f64),
    /// UTF-8, ordered by its bytes.
    Text(Vec<u8>),
}

impl ScanFilter {
    /// The conjunction of the parts that are known.
    pub fn all(parts: impl IntoIterator<Item = Option<Self>>) -> Option<Self> {
        let flat = parts.into_iter().flatten().flat_map(|part| match part {
            Self::All(parts) => parts,
            other => vec![other],
        });
        Self::joined(flat.collect(), Self::All)
    }

    /// The disjunction of the parts, if all are known.
    pub fn any(parts: impl IntoIterator<Item = Option<Self>>) -> Option<Self> {
        let parts: Vec<Self> = parts.into_iter().collect::<Option<_>>()?;
        let flat = parts.into_iter().flat_map(|part| match part {
            Self::Any(parts) => parts,
            other => vec![other],
        });
        Self::joined(flat.collect(), Self::Any)
    }

    fn joined(mut parts: Vec<Self>, join: fn(Vec<Self>) -> Self) -> Option<Self> {
        parts.dedup();
        if parts.len() > 1 {
            Some(join(parts))
        } else {
            parts.pop()
        }
    }

    /// Whether a row can pass, if `may_hold` says which of the conditions it can meet.
    pub fn may_match(&self, may_hold: &dyn Fn(&ColumnCondition) -> bool) -> bool {
        match self {
            Self::All(parts) => parts.iter().all(|part| part.may_match(may_hold)),
            Self::Any(parts) => parts.iter().any(|part| part.may_match(may_hold)),
            Self::Column(condition) => may_hold(condition),
        }
    }

    /// All of its conditions.
    #[must_use]
    pub fn conditions(&self) -> Vec<&ColumnCondition> {
        match self {
            Self::All(parts) | Self::Any(parts) => parts.iter().flat_map(Self::conditions).collect(),
            Self::Column(condition) => vec![condition],
        }
    }

    /// The filter as SQL. A condition that `sql_of` has no text for counts as true, and `None` means that all rows pass.
    pub fn to_sql(&self, sql_of: &dyn Fn(&ColumnCondition) -> Option<String>) -> Option<String> {
        let (mut texts, operator): (Vec<String>, _) = match self {
            Self::Column(condition) => return sql_of(condition),
            Self::All(parts) => (
                parts.iter().filter_map(|part| part.to_sql(sql_of)).collect(),
                " AND ",
            ),
            Self::Any(parts) => (
                parts
                    .iter()
                    .map(|part| part.to_sql(sql_of))
                    .collect::<Option<_>>()?,
                " OR ",
            ),
        };
        match texts.len() {
            0 | 1 => texts.pop(),
            _ => Some(format!("({})", texts.join(operator))),
        }
    }

    /// Its text in EXPLAIN.
    #[must_use]
    pub fn describe(&self) -> String {
        let sql_of = |ColumnCondition { field, test, .. }: &ColumnCondition| {
            test.to_sql(field.name(), &|value| {
                let text = value.to_text(field.data_type())?;
                let is_quoted = field.data_type().is_temporal() || matches!(value, FilterValue::Text(_));
                Some(if is_quoted {
                    format!("'{}'", text.replace('\'', "''"))
                } else {
                    text
                })
            })
        };
        self.to_sql(&sql_of).unwrap_or_default()
    }
}

impl ColumnTest {
    /// Whether a value from `min` to `max` can pass.
    #[must_use]
    pub fn may_hold_between(&self, min: &FilterValue, max: &FilterValue) -> bool {
        match self {
            Self::IsNull => false,
            Self::IsNotNull => true,
            Self::In(values) => values.iter().any(|value| min <= value && value <= max),
            Self::Compare(FilterOperator::NotEq, value) => min != value || max != value,
            Self::Compare(FilterOperator::Lt, value) => min < value,
            Self::Compare(FilterOperator::LtEq, value) => min <= value,
            Self::Compare(FilterOperator::Gt, value) => max > value,
            Self::Compare(FilterOperator::GtEq, value) => max >= value,
        }
    }

    /// The test of the column `name` as SQL, if each of its values has a `literal`.
    pub fn to_sql(&self, name: &str, literal: &dyn Fn(&FilterValue) -> Option<String>) -> Option<String> {
        Some(match self {
            Self::IsNull => format!("{name} IS NULL"),
            Self::IsNotNull => format!("{name} IS NOT NULL"),
            Self::In(values) => match &values.iter().map(literal).collect::<Option<Vec<_>>>()?[..] {
                [only] => format!("{name} = {only}"),
                all => format!("{name} IN ({})", all.join(", ")),
            },
            Self::Compare(operator, value) => {
                let symbol = match operator {
                    FilterOperator::NotEq => "<>",
                    FilterOperator::Lt => "<",
                    FilterOperator::LtEq => "<=",
                    FilterOperator::Gt => ">",
                    FilterOperator::GtEq => ">=",
                };
                format!("{name} {symbol} {}", literal(value)?)
            }
        })
    }
}

impl FilterValue {
    /// Its text as a value of `data_type`, without quotes. A timestamp with a time zone is in UTC.
    #[must_use]
    pub fn to_text(&self, data_type: &DataType) -> Option<String> {
        let mut text = Vec::new();
        match (self, data_type) {
            (Self::Text(bytes), _) => text.clone_from(bytes),
            (Self::Float(number), _) => return Some(format!("{number:e}")),
            (Self::Exact(number), DataType::Boolean) => {
                return Some(if *number == 0 { "FALSE" } else { "TRUE" }.to_owned());
            }
            (Self::Exact(unscaled), DataType::Decimal128(_, scale)) => {
                write_decimal(&mut text, *unscaled, u32::try_from(*scale).ok()?);
            }
            (Self::Exact(days), DataType::Date32) => {
                time::write_date(&mut text, i32::try_from(*days).ok()?.into())
            }
            (Self::Exact(stamp), DataType::Timestamp(unit, _)) => {
                time::write_timestamp(&mut text, i64::try_from(*stamp).ok()?, *unit, b' ');
            }
            (Self::Exact(number), _) => return Some(number.to_string()),
        }
        String::from_utf8(text).ok()
    }
}

/// The [`FilterValue::Exact`] of the number 1 in an integer or a decimal type.
#[must_use]
pub fn units_of_one(data_type: &DataType) -> Option<i128> {
    match data_type {
        DataType::Decimal128(_, scale) => 10_i128.checked_pow(u32::try_from(*scale).ok()?),
        other => other.is_integer().then_some(1),
    }
}
