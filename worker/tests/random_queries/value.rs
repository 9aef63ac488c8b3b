//! Values, their types, and the random numbers from which everything else is made.

use holdfast_common::keygroup::key_hash;
use std::cell::Cell;
use std::cmp::Ordering;
use std::fmt;

/// Numbers that follow from a seed.
pub struct Random {
    first: u64,
    drawn: Cell<u64>,
    /// The one random choice that is changed.
    changed: Option<u64>,
}

impl Random {
    pub fn new(seed: u64) -> Self {
        Self {
            first: key_hash(&seed.to_le_bytes()),
            drawn: Cell::new(0),
            changed: None,
        }
    }

    /// The same numbers, but for one.
    pub fn changed_at(self, draw: u64) -> Self {
        Self {
            changed: Some(draw),
            ..self
        }
    }

    /// How many numbers it has given.
    pub fn drawn(&self) -> u64 {
        self.drawn.get()
    }

    pub fn below(&self, end: usize) -> usize {
        let draw = self.drawn.replace(self.drawn.get() + 1);
        let number = key_hash(&self.first.wrapping_add(draw).to_le_bytes());
        (number.wrapping_add(u64::from(self.changed == Some(draw))) % end as u64) as usize
    }

    pub fn one_in(&self, cases: usize) -> bool {
        self.below(cases) == 0
    }

    pub fn pick<T: Clone>(&self, items: &[T]) -> T {
        items[self.below(items.len())].clone()
    }

    /// Up to `count` different items, in a random order.
    pub fn some<T>(&self, mut items: Vec<T>, count: usize) -> Vec<T> {
        let count = count.min(items.len());
        (0..count)
            .map(|_| items.swap_remove(self.below(items.len())))
            .collect()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Type {
    Int,
    Double,
    Text,
    /// Whole seconds, as a [`Value::Int`].
    Time,
    Ints,
    Doubles,
    Row,
    Map,
}

impl Type {
    pub fn sql(self) -> &'static str {
        match self {
            Self::Int => "BIGINT",
            Self::Double => "DOUBLE",
            Self::Text => "STRING",
            Self::Time => "TIMESTAMP(3)",
            Self::Ints => "ARRAY<BIGINT>",
            Self::Doubles => "ARRAY<DOUBLE>",
            Self::Row => "ROW<a BIGINT, b STRING>",
            Self::Map => "MAP<STRING, BIGINT>",
        }
    }
}

/// Equal as texts are: NaN equals NaN, and -0.0 does not equal 0.0.
#[derive(Debug, Clone, Copy)]
pub struct Double(pub f64);

impl Ord for Double {
    fn cmp(&self, other: &Self) -> Ordering {
        let unsigned = |value: f64| if value.is_nan() { f64::NAN.abs() } else { value };
        unsigned(self.0).total_cmp(&unsigned(other.0))
    }
}

impl PartialOrd for Double {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Double {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Double {}

/// NULL sorts first, NaN last.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Value {
    Null,
    Int(i64),
    Double(Double),
    Text(String),
    Array(Vec<Value>),
    /// A `ROW` or a map.
    Named(Vec<(&'static str, Value)>),
}

pub type Row = Vec<Value>;

impl Value {
    pub fn int(&self) -> Option<i64> {
        match self {
            Self::Int(value) => Some(*value),
            _ => None,
        }
    }

    pub fn double(&self) -> Option<f64> {
        match self {
            Self::Double(value) => Some(value.0),
            _ => None,
        }
    }

    /// As a group's key, which has one zero.
    pub fn as_key(&self) -> Self {
        match self {
            Self::Double(value) => Self::Double(Double(value.0 + 0.0)),
            Self::Array(values) => Self::Array(values.iter().map(Self::as_key).collect()),
            other => other.clone(),
        }
    }

    pub fn is_null(&self) -> bool {
        *self == Self::Null
    }
}

impl From<Option<i64>> for Value {
    fn from(value: Option<i64>) -> Self {
        value.map_or(Self::Null, Self::Int)
    }
}

impl From<Option<f64>> for Value {
    fn from(value: Option<f64>) -> Self {
        value.map_or(Self::Null, |value| Self::Double(Double(value)))
    }
}

/// As the test harness reads and writes it.
impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Null => write!(f, "null"),
            Self::Int(value) => write!(f, "{value}"),
            Self::Double(value) => write!(f, "{:?}", value.0),
            Self::Text(text) => write!(f, "{text}"),
            Self::Array(values) => write!(f, "[{}]", list(values, Self::to_string)),
            Self::Named(fields) => write!(
                f,
                "{{{}}}",
                list(fields, |(name, value)| format!("{name}: {value}"))
            ),
        }
    }
}

pub fn row_text(row: &[Value]) -> String {
    row.iter().map(Value::to_string).collect::<Vec<_>>().join(" ")
}

pub fn list<T>(items: impl IntoIterator<Item = T>, text: impl FnMut(T) -> String) -> String {
    items.into_iter().map(text).collect::<Vec<_>>().join(", ")
}
