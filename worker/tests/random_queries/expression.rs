//! Random expressions, conditions and aggregates, each as SQL and as a function that evaluates it.

use crate::value::{Random, Row, Type, Value};
use std::collections::BTreeSet;
use std::rc::Rc;

type Function<I, O> = Rc<dyn Fn(&[I]) -> O>;

#[derive(Clone)]
pub struct Expression {
    pub sql: String,
    pub ty: Type,
    pub value: Function<Value, Value>,
}

/// `None` is UNKNOWN.
#[derive(Clone)]
pub struct Condition {
    pub sql: String,
    pub truth: Function<Value, Option<bool>>,
}

pub struct Aggregate {
    pub sql: String,
    pub ty: Type,
    pub value: Function<Row, Value>,
}

fn expression(sql: String, ty: Type, value: impl Fn(&[Value]) -> Value + 'static) -> Expression {
    Expression {
        sql,
        ty,
        value: Rc::new(value),
    }
}

pub fn condition(sql: String, truth: impl Fn(&[Value]) -> Option<bool> + 'static) -> Condition {
    Condition {
        sql,
        truth: Rc::new(truth),
    }
}

/// The columns `c0`, `c1`, … of a table with this prefix, which begin at `first` in the rows that are evaluated.
pub fn columns(prefix: &str, types: &[Type], first: usize) -> Vec<Expression> {
    let column = |(at, ty): (usize, &Type)| {
        expression(format!("{prefix}c{at}"), *ty, move |row| row[first + at].clone())
    };
    types.iter().enumerate().map(column).collect()
}

impl Expression {
    fn map(self, sql: String, ty: Type, function: impl Fn(Value) -> Value + 'static) -> Self {
        expression(sql, ty, move |row| function((self.value)(row)))
    }

    fn with(
        self,
        other: Self,
        sql: String,
        ty: Type,
        function: impl Fn(Value, Value) -> Value + 'static,
    ) -> Self {
        expression(sql, ty, move |row| {
            function((self.value)(row), (other.value)(row))
        })
    }

    /// Without -0.0, of which SQL does not say whether it sorts before 0.0.
    pub fn sortable(self) -> Self {
        if self.ty != Type::Double {
            return self;
        }
        let sql = format!("CASE WHEN {0} = 0 THEN 0e0 ELSE {0} END", self.sql);
        self.map(sql, Type::Double, |value| {
            value.double().map(|value| value + 0.0).into()
        })
    }

    pub fn compared(self, operator: &'static str, other: Self) -> Condition {
        condition(format!("{} {operator} {}", self.sql, other.sql), move |row| {
            let (left, right) = ((self.value)(row), (other.value)(row));
            if operator == "IS NOT DISTINCT FROM" {
                return Some(left == right);
            }
            (!left.is_null() && !right.is_null()).then(|| match operator {
                "=" => left == right,
                "<>" => left != right,
                "<" => left < right,
                _ => left >= right,
            })
        })
    }
}

impl Condition {
    pub fn holds(&self, row: &[Value]) -> bool {
        (self.truth)(row) == Some(true)
    }

    pub fn and(self, other: Self) -> Self {
        self.combined("AND", false, other)
    }

    /// All conditions with `AND` or `OR` between them. Of none, `AND` is TRUE.
    pub fn chain(word: &'static str, conditions: Vec<Self>) -> Self {
        let texts: Vec<String> = conditions.iter().map(|term| format!("({})", term.sql)).collect();
        let sql = match texts.is_empty() {
            true => "TRUE".to_owned(),
            false => texts.join(&format!(" {word} ")),
        };
        condition(sql, move |row| {
            let truths: Vec<_> = conditions.iter().map(|term| (term.truth)(row)).collect();
            Self::decided(&truths, word == "OR")
        })
    }

    /// OR of the truths if TRUE is `decisive`, and otherwise AND.
    pub fn decided(truths: &[Option<bool>], decisive: bool) -> Option<bool> {
        match truths.contains(&Some(decisive)) {
            true => Some(decisive),
            false => (!truths.contains(&None)).then_some(!decisive),
        }
    }

    fn combined(self, word: &str, decisive: bool, other: Self) -> Self {
        condition(format!("(({}) {word} ({}))", self.sql, other.sql), move |row| {
            Self::decided(&[(self.truth)(row), (other.truth)(row)], decisive)
        })
    }
}

/// Makes expressions over some columns.
pub struct Scope<'a> {
    pub random: &'a Random,
    pub columns: Vec<Expression>,
}

impl Scope<'_> {
    /// A column of this type, or a constant if there is none.
    pub fn column(&self, ty: Type) -> Expression {
        let fitting: Vec<_> = self.columns.iter().filter(|column| column.ty == ty).collect();
        match ty {
            _ if !fitting.is_empty() => self.random.pick(&fitting).clone(),
            Type::Int => self.number(),
            Type::Text => expression("CAST('b' AS STRING)".to_owned(), ty, |_| {
                Value::Text("b".to_owned())
            }),
            Type::Double => expression("1.5e0".to_owned(), ty, |_| Some(1.5).into()),
            _ => expression(format!("CAST(NULL AS {})", ty.sql()), ty, |_| Value::Null),
        }
    }

    fn number(&self) -> Expression {
        let number = self.random.below(4) as i64;
        expression(format!("CAST({number} AS BIGINT)"), Type::Int, move |_| {
            Value::Int(number)
        })
    }

    /// Mostly a column.
    pub fn of(&self, ty: Type) -> Expression {
        let column = self.column(ty);
        let has_column = self.columns.iter().any(|column| column.ty == ty);
        if has_column && !self.random.one_in(3) {
            return column;
        }
        let (a, b) = (self.column(Type::Int), self.column(Type::Int));
        let (text, double) = (self.column(Type::Text), self.column(Type::Double));
        let (x, y, s, d) = (a.sql.clone(), b.sql.clone(), text.sql.clone(), double.sql.clone());
        match (ty, self.random.below(4)) {
            (Type::Int, 0) => a.with(b, format!("({x} + {y})"), ty, |a, b| {
                a.int().zip(b.int()).map(|(a, b)| a + b).into()
            }),
            (Type::Int, 1) => a.map(format!("CAST(MOD({x}, 3) AS BIGINT)"), ty, |a| {
                a.int().map(|a| a % 3).into()
            }),
            (Type::Int | Type::Text, 2) => {
                let other = self.column(ty);
                let sql = format!("COALESCE({}, {})", column.sql, other.sql);
                column.with(other, sql, ty, |a, b| if a.is_null() { b } else { a })
            }
            (Type::Int, _) => {
                let test = self.condition();
                expression(
                    format!("CASE WHEN {} THEN {x} ELSE {y} END", test.sql),
                    ty,
                    move |row| (if test.holds(row) { &a } else { &b }.value)(row),
                )
            }
            (Type::Double, 0 | 1) => {
                let sql = format!("({d} + {})", column.sql);
                double.with(column, sql, ty, |a, b| {
                    a.double().zip(b.double()).map(|(a, b)| a + b).into()
                })
            }
            (Type::Double, _) => double.map(format!("(-{d})"), ty, |d| d.double().map(|d| -d).into()),
            (Type::Ints, _) => a.with(b, format!("ARRAY[{x}, {y}]"), ty, |a, b| Value::Array(vec![a, b])),
            (Type::Doubles, _) => double.map(format!("ARRAY[{d}]"), ty, |d| Value::Array(vec![d])),
            (Type::Row, _) => {
                let sql = format!("CAST(ROW({x}, {s}) AS {})", ty.sql());
                a.with(text, sql, ty, |a, b| Value::Named(vec![("a", a), ("b", b)]))
            }
            (Type::Map, _) => a.map(format!("MAP[CAST('m' AS STRING), {x}]"), ty, |a| {
                Value::Named(vec![("m", a)])
            }),
            _ => column,
        }
    }

    pub fn any(&self) -> Expression {
        if self.random.one_in(4) {
            return self.of(self
                .random
                .pick(&[Type::Ints, Type::Doubles, Type::Row, Type::Map]));
        }
        self.of(self.random.pick(&self.columns).ty)
    }

    pub fn condition(&self) -> Condition {
        match self.random.below(8) {
            0 => self.condition().combined("OR", true, self.condition()),
            1 => {
                let inner = self.condition().and(self.condition());
                condition(format!("NOT {}", inner.sql), move |row| {
                    (inner.truth)(row).map(|truth| !truth)
                })
            }
            2 => {
                let column = self.random.pick(&self.columns);
                condition(format!("{} IS NOT NULL", column.sql), move |row| {
                    Some(!(column.value)(row).is_null())
                })
            }
            3 => {
                let column = self.column(Type::Int);
                condition(format!("{} NOT IN (1, 2)", column.sql), move |row| {
                    (column.value)(row).int().map(|value| value != 1 && value != 2)
                })
            }
            4 => self
                .column(Type::Text)
                .compared("<>", self.column(Type::Text))
                .combined("OR", true, self.condition()),
            5 => self
                .column(Type::Int)
                .compared(self.random.pick(&["<", ">="]), self.column(Type::Int)),
            _ => self
                .column(Type::Int)
                .compared(self.random.pick(&["<", ">=", "<>"]), self.number()),
        }
    }

    /// One whose result does not depend on the order of rows.
    pub fn aggregate(&self) -> Aggregate {
        self.aggregate_over("")
    }

    /// The same with an `OVER` clause.
    pub fn aggregate_over(&self, over: &str) -> Aggregate {
        fn sum(values: &[Value]) -> Option<i64> {
            values.iter().filter_map(Value::int).reduce(|a, b| a + b)
        }
        fn distinct(values: &[Value]) -> Vec<Value> {
            values
                .iter()
                .cloned()
                .collect::<BTreeSet<_>>()
                .into_iter()
                .collect()
        }
        fn count(values: &[Value]) -> Value {
            Value::Int(values.len() as i64)
        }
        fn least(values: &[Value]) -> Value {
            values.iter().min().cloned().unwrap_or(Value::Null)
        }
        fn greatest(values: &[Value]) -> Value {
            let numbers = values
                .iter()
                .filter(|value| !value.double().is_some_and(f64::is_nan));
            numbers.max().cloned().unwrap_or_else(|| least(values))
        }
        let int = self.of(Type::Int);
        let sortable = self
            .of(self.random.pick(&[Type::Int, Type::Text, Type::Double]))
            .sortable();
        let mut filter = self.random.one_in(5).then(|| self.condition());
        type Function = fn(&[Value]) -> Value;
        // `#` stands for the argument and `?` for the filter. Each function gets the values that are not NULL.
        let (form, argument, function): (&str, Expression, Function) = match self.random.below(12) {
            0 => ("COUNT(*)?", self.number(), count),
            1 => ("COUNT(#)?", self.random.pick(&self.columns), count),
            2 => ("COUNT(DISTINCT #)?", sortable, |values| count(&distinct(values))),
            3 => ("SUM(#)?", int, |values| sum(values).into()),
            4 => ("SUM(DISTINCT #)?", int, |values| sum(&distinct(values)).into()),
            5 => ("AVG(#)?", int, |values| {
                sum(values).map(|sum| sum / values.len() as i64).into()
            }),
            6 => ("SUM(#)?", self.of(Type::Double), |values| {
                let sum = values.iter().filter_map(Value::double).fold(0.0, |a, b| a + b);
                (!values.is_empty()).then_some(sum).into()
            }),
            7 => ("MIN(#)?", sortable, least),
            8 => ("MAX(#)?", sortable, greatest),
            9 => (
                "CAST(CARDINALITY(ARRAY_AGG(DISTINCT (#) IGNORE NULLS)?) AS BIGINT)",
                int,
                |values| {
                    if values.is_empty() {
                        Value::Null
                    } else {
                        count(&distinct(values))
                    }
                },
            ),
            10 => (
                "CAST((COLLECT(#)?)[CAST(1 AS BIGINT)] AS BIGINT)",
                int,
                |values| {
                    let ones = values.iter().filter(|value| value.int() == Some(1)).count();
                    (ones > 0).then_some(ones as i64).into()
                },
            ),
            _ => {
                filter = Some(int.clone().compared("=", self.number()));
                (
                    self.random.pick(&["FIRST_VALUE(#)?", "LAST_VALUE(#)?"]),
                    int,
                    least,
                )
            }
        };
        let clause = filter
            .as_ref()
            .map_or_else(String::new, |filter| format!(" FILTER (WHERE {})", filter.sql));
        Aggregate {
            sql: form.replace('?', &(clause + over)).replace('#', &argument.sql),
            ty: if form.starts_with("COUNT") {
                Type::Int
            } else {
                argument.ty
            },
            value: Rc::new(move |rows| {
                let counted = rows
                    .iter()
                    .filter(|row| filter.as_ref().is_none_or(|filter| filter.holds(row)));
                let values = counted
                    .map(|row| (argument.value)(row))
                    .filter(|value| !value.is_null());
                function(&values.collect::<Vec<_>>())
            }),
        }
    }
}
