//! Aggregate calls in the job graph, and their texts in plans and state signatures.

use super::{list, name, names, type_of, types, when};
use crate::identity::type_text;
use arrow::datatypes::SchemaRef;

/// One aggregate over one input column.
#[derive(Debug, Clone)]
pub struct AggregateSpec {
    /// The function.
    pub function: AggregateFunction,
    /// Input column; `None` for COUNT(*).
    pub argument: Option<usize>,
    /// A boolean input column; only rows where it is true count (`FILTER (WHERE ...)`).
    pub filter: Option<usize>,
    /// `DISTINCT`.
    pub distinct: bool,
    /// Type of the result.
    pub result: arrow::datatypes::DataType,
}

/// Aggregate functions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum AggregateFunction {
    /// Rows, or rows whose argument is not null.
    Count,
    /// Sum; NULL if there is no value.
    Sum,
    /// Mean; NULL if there is no value. Of integers, an integer rounded towards zero, as in Flink.
    Avg,
    /// Least value.
    Min,
    /// Greatest value.
    Max,
    /// The first value to arrive that is not null.
    First,
    /// The last value to arrive that is not null.
    Last,
    /// All values as an array, NULLs too, in the order of their arrival.
    List,
    /// The sum of the squared distances of DOUBLEs from their mean, from which variances are computed.
    SquaredDeviations,
}

/// The two spellings of an aggregate function. Both are stored or hashed, and must never change.
struct AggregateNames {
    /// In SQL text.
    sql: &'static str,
    /// In operator texts and state signatures.
    stored: &'static str,
}

impl AggregateFunction {
    fn names(self) -> AggregateNames {
        let names = |sql, stored| AggregateNames { sql, stored };
        match self {
            Self::Count => names("COUNT", "Count"),
            Self::Sum => names("SUM", "Sum"),
            Self::Avg => names("AVG", "Avg"),
            Self::Min => names("MIN", "Min"),
            Self::Max => names("MAX", "Max"),
            Self::First => names("FIRST_VALUE", "First"),
            Self::Last => names("LAST_VALUE", "Last"),
            Self::List => names("ARRAY_AGG", "List"),
            Self::SquaredDeviations => names("SQUARED_DEVIATIONS", "SquaredDeviations"),
        }
    }

    /// Its name in plans and errors.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.names().sql
    }
}

impl AggregateSpec {
    /// The call, with `column` for its argument.
    fn call(&self, function: &str, column: impl Fn(usize) -> String) -> String {
        let argument = self.argument.map_or_else(|| "*".to_owned(), column);
        format!("{function}({}{argument})", when(self.distinct, "DISTINCT "))
    }

    pub(super) fn text(&self) -> String {
        let call = self.call(self.function.names().stored, |column| format!("${column}"));
        let filter = self.filter.map(|f| format!(" FILTER ${f}")).unwrap_or_default();
        format!("{call}{filter}: {}", type_text(&self.result))
    }

    pub(super) fn explain(&self, inputs: &[SchemaRef]) -> String {
        let filter = self
            .filter
            .map(|f| format!(" FILTER (WHERE {})", name(inputs, f)));
        self.call(self.function.name(), |column| name(inputs, column)) + &filter.unwrap_or_default()
    }
}

/// Keys and calls by their types, and by their names.
pub(super) fn state_signature(
    inputs: &[SchemaRef],
    keys: &[usize],
    calls: &[AggregateSpec],
) -> (String, String) {
    let typed = |a: &AggregateSpec| a.call(a.function.names().stored, |column| type_of(inputs, column));
    let named = |a: &AggregateSpec| {
        let filter = a.filter.map(|f| format!(" FILTER {}", name(inputs, f)));
        a.call(a.function.names().stored, |column| name(inputs, column)) + &filter.unwrap_or_default()
    };
    (
        format!("by [{}] of [{}]", types(inputs, keys), list(calls, typed)),
        format!("by [{}] of [{}]", names(inputs, keys), list(calls, named)),
    )
}
