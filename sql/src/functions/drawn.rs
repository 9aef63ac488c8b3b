//! Values that are drawn from the world instead of computed from a row: the time, and random numbers.
//!
//! A draw is a function without arguments. Equal draws in one expression have one value for a row, so binding may repeat
//! one as it repeats a column. Two random calls differ by their places in the script, which no plan's text shows.

use super::Native;
use crate::error::Pos;
use crate::types;
use arrow::array::{ArrayRef, Float64Array, Int32Array, StringArray, TimestampMillisecondArray};
use arrow::datatypes::{DataType, TimeUnit};
use datafusion_common::Column;
use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_expr::Expr;
use holdfast_dataflow::expr::World;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

/// What is drawn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Draw {
    Now,
    /// The time as well, under the name that makes it a time attribute.
    Proctime,
    Uuid,
    /// A DOUBLE from 0 to below 1; with a seed, the next one of Java's sequence.
    Fraction(Option<i32>),
    /// An INT that is not negative, likewise.
    Bits(Option<i32>),
}

impl Draw {
    /// The call that stands at a place.
    pub(crate) fn at(self, pos: Pos) -> Native {
        let name = match self {
            Draw::Now => "NOW",
            Draw::Proctime => "PROCTIME",
            Draw::Uuid => "UUID",
            Draw::Fraction(_) => "RAND",
            Draw::Bits(_) => "RAND_BITS",
        };
        let mut function = Native::new(name, self.data_type(), |_| Err(NO_WORLD.into()));
        function.draw = Some(self);
        if matches!(self, Draw::Now | Draw::Proctime) {
            return function;
        }
        let seed = self.seed().map(|seed| seed.to_string());
        function
            .params(vec![pos.line.into(), pos.column.into()])
            .text(seed.unwrap_or_default())
    }

    /// The draw that an expression is.
    pub(crate) fn of(expr: &Expr) -> Option<Draw> {
        Native::of(expr)?.draw
    }

    pub(crate) fn data_type(self) -> DataType {
        match self {
            Draw::Now | Draw::Proctime => DataType::Timestamp(TimeUnit::Millisecond, Some(types::UTC.into())),
            Draw::Uuid => DataType::Utf8,
            Draw::Fraction(_) => DataType::Float64,
            Draw::Bits(_) => DataType::Int32,
        }
    }

    fn seed(self) -> Option<i32> {
        match self {
            Draw::Fraction(seed) | Draw::Bits(seed) => seed,
            _ => None,
        }
    }
}

/// Why a draw has no value outside of a task.
pub(crate) const NO_WORLD: &str = "only a running job has the time and random values";

/// The name of the column for the `n`-th draw.
pub(crate) fn column_name(n: usize) -> String {
    format!("$drawn{n}")
}

/// Puts columns in the places of an expression's draws. They are numbered as they stand in `known`, which gets the new ones.
pub(crate) fn as_columns(expr: Expr, known: &mut Vec<Expr>) -> datafusion_common::Result<Expr> {
    let replaced = expr.transform_up(|e| {
        if Draw::of(&e).is_none() {
            return Ok(Transformed::no(e));
        }
        let n = known.iter().position(|draw| *draw == e).unwrap_or(known.len());
        if n == known.len() {
            known.push(e);
        }
        Ok(Transformed::yes(Expr::Column(Column::new_unqualified(
            column_name(n),
        ))))
    });
    Ok(replaced?.data)
}

/// Draws values for one subtask.
pub(crate) struct Drawer {
    draw: Draw,
    world: World,
    sequence: Mutex<JavaRandom>,
}

impl fmt::Debug for Drawer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.draw.fmt(f)
    }
}

impl Drawer {
    pub(crate) fn new(draw: Draw, world: &World) -> Self {
        let seed = draw
            .seed()
            .map_or_else(|| world.random.next_u64() as i64, i64::from);
        Drawer {
            draw,
            world: world.clone(),
            sequence: Mutex::new(JavaRandom::new(seed)),
        }
    }

    /// The values of the next rows. Rows of one batch have one time.
    pub(crate) fn next(&self, rows: usize) -> ArrayRef {
        let mut sequence = self.sequence.lock().unwrap_or_else(PoisonError::into_inner);
        match self.draw {
            Draw::Now | Draw::Proctime => {
                let now_ms = i64::try_from(self.world.clock.now_ms()).unwrap_or(i64::MAX);
                Arc::new(TimestampMillisecondArray::from_value(now_ms, rows).with_timezone(types::UTC))
            }
            Draw::Uuid => Arc::new(StringArray::from_iter_values(
                (0..rows).map(|_| uuid(self.world.random.next_u128())),
            )),
            Draw::Fraction(_) => Arc::new(Float64Array::from_iter_values(
                (0..rows).map(|_| sequence.fraction()),
            )),
            Draw::Bits(_) => Arc::new(Int32Array::from_iter_values((0..rows).map(|_| sequence.bits(31)))),
        }
    }
}

/// Version 4 of RFC 9562.
fn uuid(bits: u128) -> String {
    let bits = bits & !(0xf << 76 | 0x3 << 62) | 0x4 << 76 | 0x2 << 62;
    let hex = format!("{bits:032x}");
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
}

/// The sequence that Java's specification gives `java.util.Random`, so that a seed has Flink's numbers.
pub(crate) struct JavaRandom(u64);

impl JavaRandom {
    const FACTOR: u64 = 0x5_DEEC_E66D;

    pub(crate) fn new(seed: i64) -> Self {
        JavaRandom(seed as u64 ^ Self::FACTOR)
    }

    pub(crate) fn bits(&mut self, count: u32) -> i32 {
        self.0 = self.0.wrapping_mul(Self::FACTOR).wrapping_add(11) & ((1 << 48) - 1);
        (self.0 >> (48 - count)) as i32
    }

    pub(crate) fn fraction(&mut self) -> f64 {
        ((i64::from(self.bits(26)) << 27) + i64::from(self.bits(27))) as f64 / (1u64 << 53) as f64
    }
}

/// A number below a bound from 31 random bits, each as likely as the others.
pub(crate) fn below(mut bits: i32, bound: i32) -> Result<i32, String> {
    if bound <= 0 {
        return Err(format!("the bound of RAND_INTEGER is at least 1, not {bound}"));
    }
    if bound.unsigned_abs().is_power_of_two() {
        return Ok(((i64::from(bound) * i64::from(bits)) >> 31) as i32);
    }
    // Bits in the last, incomplete run of `bound` numbers would favour the small ones.
    let mut more = JavaRandom::new(bits.into());
    while (bits - bits % bound).checked_add(bound - 1).is_none() {
        bits = more.bits(31);
    }
    Ok(bits % bound)
}
