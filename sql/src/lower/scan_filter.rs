//! Finds in the filters that follow a source the comparisons of its columns with constants.

use crate::physical::Compiler;
use arrow::datatypes::{DataType, Schema};
use datafusion_common::ScalarValue;
use datafusion_expr::utils::split_binary;
use datafusion_expr::{Expr, Operator};
use holdfast_dataflow::connector::Source;
use holdfast_dataflow::scan_filter::{
    ColumnCondition, ColumnTest, FilterOperator, FilterValue, ScanFilter, units_of_one,
};
use holdfast_functions::BoundFunction;
use holdfast_functions::operators::logic;
use std::sync::Arc;

/// Levels of AND, OR and NOT. Sources walk a filter on small stacks, and servers limit its depth.
const DEPTH_MAX: usize = 32;

/// What the `connector` can use of the conditions that follow from the filters of any of its `readers`.
pub(super) fn filter_of(
    schema: &Schema,
    connector: &dyn Source,
    readers: &[Vec<Expr>],
) -> Option<ScanFilter> {
    let finder = ConditionFinder {
        schema,
        columns: Compiler::new(schema),
        connector,
    };
    let of_reader =
        |filters: &Vec<Expr>| ScanFilter::all(filters.iter().map(|filter| finder.implied(filter, true, 0)));
    ScanFilter::any(readers.iter().map(of_reader))
}

struct ConditionFinder<'a> {
    schema: &'a Schema,
    columns: Compiler<'a>,
    connector: &'a dyn Source,
}

/// A column, or a cast of one that changes no value.
struct TestedColumn {
    index: usize,
    /// The type in which it is compared.
    data_type: DataType,
    /// The units of that type in one unit of the column, such as 100 for an INT that is compared as a DECIMAL(12, 2).
    factor: i128,
}

impl ConditionFinder<'_> {
    /// A filter that passes every row for which `expr` has the value `truth`.
    fn implied(&self, expr: &Expr, truth: bool, depth: usize) -> Option<ScanFilter> {
        if depth > DEPTH_MAX {
            return None;
        }
        let chain = |is_and: bool, parts: Vec<&Expr>| {
            let parts = parts.into_iter().map(|part| self.implied(part, truth, depth + 1));
            if is_and == truth {
                ScanFilter::all(parts)
            } else {
                ScanFilter::any(parts)
            }
        };
        match expr {
            Expr::Not(inner) => self.implied(inner, !truth, depth + 1),
            Expr::IsTrue(inner) if truth => self.implied(inner, true, depth + 1),
            Expr::IsFalse(inner) if truth => self.implied(inner, false, depth + 1),
            Expr::IsNull(value) => self.null_test(value, truth),
            Expr::IsNotNull(value) => self.null_test(value, !truth),
            Expr::Column(_) => self.is_in(&self.compared(expr)?, &[datafusion_expr::lit(truth)]),
            Expr::BinaryExpr(binary) if matches!(binary.op, Operator::And | Operator::Or) => {
                chain(binary.op == Operator::And, split_binary(expr, binary.op))
            }
            Expr::BinaryExpr(binary) => {
                let op = if truth { binary.op } else { binary.op.negate()? };
                self.comparison(&binary.left, op, &binary.right, false)
            }
            Expr::InList(list) => {
                let column = self
                    .compared(&list.expr)
                    .filter(|column| !column.data_type.is_floating())?;
                if list.negated != truth {
                    return self.is_in(&column, &list.list);
                }
                ScanFilter::all(
                    list.list
                        .iter()
                        .map(|item| self.compare(&column, FilterOperator::NotEq, item)),
                )
            }
            Expr::ScalarFunction(call) => {
                let function = BoundFunction::of(expr)?;
                match logic::is_and(function) {
                    Some(is_and) => chain(is_and, call.args.iter().collect()),
                    // A comparison with NaN is false, so a false one says nothing about the order.
                    None if truth => self.float_comparison(function.name, &call.args),
                    None => None,
                }
            }
            _ => None,
        }
    }

    /// Floats are compared by functions, because the operators order NaN and tell the zeros apart.
    fn float_comparison(&self, name: &str, arguments: &[Expr]) -> Option<ScanFilter> {
        let (left, op, right) = match (name, arguments) {
            ("IN", [value, items @ ..]) => return self.is_in(&self.compared(value)?, items),
            ("=", [left, right]) => (left, Operator::Eq, right),
            ("<", [left, right]) => (left, Operator::Lt, right),
            ("<=", [left, right]) => (left, Operator::LtEq, right),
            (">", [left, right]) => (left, Operator::Gt, right),
            (">=", [left, right]) => (left, Operator::GtEq, right),
            _ => return None,
        };
        self.comparison(left, op, right, true)
    }

    fn comparison(&self, left: &Expr, op: Operator, right: &Expr, is_of_floats: bool) -> Option<ScanFilter> {
        let (value, op, constant) = match left {
            Expr::Literal(..) => (right, op.swap()?, left),
            _ => (left, op, right),
        };
        let column = self
            .compared(value)
            .filter(|column| column.data_type.is_floating() == is_of_floats)?;
        let operator = match op {
            Operator::Eq | Operator::IsNotDistinctFrom if !constant.as_literal()?.is_null() => {
                return self.is_in(&column, std::slice::from_ref(constant));
            }
            Operator::NotEq => FilterOperator::NotEq,
            Operator::Lt => FilterOperator::Lt,
            Operator::LtEq => FilterOperator::LtEq,
            Operator::Gt => FilterOperator::Gt,
            Operator::GtEq => FilterOperator::GtEq,
            _ => return None,
        };
        self.compare(&column, operator, constant)
    }

    fn compare(
        &self,
        column: &TestedColumn,
        operator: FilterOperator,
        constant: &Expr,
    ) -> Option<ScanFilter> {
        let test = match column.constant(constant)? {
            FilterValue::Exact(number) => {
                let below = FilterValue::Exact(number.div_euclid(column.factor));
                match operator {
                    _ if number % column.factor == 0 => ColumnTest::Compare(operator, below),
                    FilterOperator::NotEq => ColumnTest::IsNotNull,
                    FilterOperator::Lt | FilterOperator::LtEq => {
                        ColumnTest::Compare(FilterOperator::LtEq, below)
                    }
                    FilterOperator::Gt | FilterOperator::GtEq => {
                        ColumnTest::Compare(FilterOperator::Gt, below)
                    }
                }
            }
            other => ColumnTest::Compare(operator, other),
        };
        self.condition(column.index, test)
    }

    fn is_in(&self, column: &TestedColumn, items: &[Expr]) -> Option<ScanFilter> {
        let mut values = Vec::new();
        for item in items
            .iter()
            .filter(|item| !item.as_literal().is_some_and(ScalarValue::is_null))
        {
            match column.constant(item)? {
                FilterValue::Exact(number) if number % column.factor != 0 => {}
                FilterValue::Exact(number) => values.push(FilterValue::Exact(number / column.factor)),
                other => values.push(other),
            }
        }
        if values.is_empty() {
            return None;
        }
        self.condition(column.index, ColumnTest::In(values))
    }

    fn null_test(&self, value: &Expr, is_null: bool) -> Option<ScanFilter> {
        let (index, _) = self.columns.column(&value.try_as_col()?.name)?;
        self.condition(
            index,
            if is_null {
                ColumnTest::IsNull
            } else {
                ColumnTest::IsNotNull
            },
        )
    }

    fn condition(&self, column: usize, test: ColumnTest) -> Option<ScanFilter> {
        let field = Arc::clone(&self.schema.fields()[column]);
        let condition = ColumnCondition { column, field, test };
        self.connector
            .can_filter(&condition)
            .then_some(ScanFilter::Column(condition))
    }

    fn compared(&self, value: &Expr) -> Option<TestedColumn> {
        let (column, cast) = match (value, BoundFunction::of(value)) {
            (Expr::ScalarFunction(call), Some(function)) if function.name == "CAST" => {
                (call.args.first()?, Some(&function.result))
            }
            _ => (value, None),
        };
        let (index, own_type) = self.columns.column(&column.try_as_col()?.name)?;
        let factor = match (own_type, cast) {
            (_, None) | (DataType::Float32, Some(DataType::Float64)) => 1,
            // A number that is too large for a decimal becomes NULL, which passes no comparison.
            (from, Some(to @ DataType::Decimal128(..))) => units_of_one(to)? / units_of_one(from)?,
            (from, Some(to))
                if from.is_integer() && to.is_integer() && from.primitive_width() <= to.primitive_width() =>
            {
                1
            }
            _ => return None,
        };
        // Zero if the cast drops digits.
        (factor > 0).then(|| TestedColumn {
            index,
            data_type: cast.unwrap_or(own_type).clone(),
            factor,
        })
    }
}

impl TestedColumn {
    /// The value of a constant in the compared type, unless it is NULL or NaN.
    fn constant(&self, expr: &Expr) -> Option<FilterValue> {
        use ScalarValue as S;
        let float = |number: f64| (!number.is_nan()).then_some(FilterValue::Float(number));
        let exact: i128 = match expr
            .as_literal()
            .filter(|value| value.data_type() == self.data_type)?
        {
            S::Utf8(Some(text)) => return Some(FilterValue::Text(text.clone().into_bytes())),
            S::Float32(Some(number)) => return float((*number).into()),
            S::Float64(Some(number)) => return float(*number),
            S::Boolean(Some(value)) => (*value).into(),
            S::Int8(Some(number)) => (*number).into(),
            S::Int16(Some(number)) => (*number).into(),
            S::Int32(Some(number)) | S::Date32(Some(number)) => (*number).into(),
            S::Int64(Some(number))
            | S::TimestampSecond(Some(number), _)
            | S::TimestampMillisecond(Some(number), _)
            | S::TimestampMicrosecond(Some(number), _)
            | S::TimestampNanosecond(Some(number), _) => (*number).into(),
            S::Decimal128(Some(unscaled), ..) => *unscaled,
            _ => return None,
        };
        Some(FilterValue::Exact(exact))
    }
}
