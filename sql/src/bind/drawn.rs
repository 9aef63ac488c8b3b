//! `NOW()`, `UUID()`, `RAND()` and their like: each is a [`Draw`], or is computed from one.

use super::{Typed, operator};
use crate::error::{PlanError, Pos, Result};
use crate::functions::drawn::{self, Draw, JavaRandom};
use crate::functions::{Call, Evaluated, Native, int_at};
use crate::types;
use arrow::array::{AsArray, Int32Array};
use arrow::datatypes::{DataType, Float64Type, Int32Type, Int64Type, TimeUnit, TimestampMillisecondType};
use datafusion_common::ScalarValue;
use std::sync::Arc;

/// The functions of this file; `UNIX_TIMESTAMP` without arguments is one, too.
pub(crate) const NAMES: &[&str] = &[
    "NOW",
    "CURRENT_TIMESTAMP",
    "CURRENT_ROW_TIMESTAMP",
    "CURRENT_DATE",
    "CURRENT_TIME",
    "LOCALTIME",
    "LOCALTIMESTAMP",
    "PROCTIME",
    "RAND",
    "RAND_INTEGER",
    "UUID",
];

/// Binds a call of one of them.
pub(super) fn bind(name: &str, args: Vec<Typed>, pos: Pos) -> Result<Typed> {
    if let Some(arg) = args
        .iter()
        .find(|arg| !types::implicit(&arg.ty, &DataType::Int32))
    {
        return Err(PlanError::new(
            arg.pos,
            format!("{name} does not take {}", types::name(&arg.ty)),
        ));
    }
    let args = args
        .into_iter()
        .map(|arg| operator::coerce(arg, &DataType::Int32))
        .collect::<Result<Vec<_>>>()?;
    let constant = match args.first().and_then(Typed::as_literal) {
        Some(ScalarValue::Int32(value)) => *value,
        _ => None,
    };
    let draw = |draw: Draw| Typed::call(draw.at(pos), Vec::new(), pos);
    let now = |digits: i32, is_instant| {
        let ty = types::timestamp(constant.unwrap_or(digits).unsigned_abs().into(), is_instant, pos)?;
        Ok(operator::cast_to(draw(Draw::Now), &ty, false))
    };
    let below = |bits, bound: &Typed| {
        Typed::call(
            Native::new("RAND_INTEGER", DataType::Int32, below).fallible(true),
            vec![bits, bound.clone()],
            pos,
        )
    };
    let at_most_digits = args.len() == usize::from(constant.is_some());
    Ok(match (name, args.as_slice()) {
        ("NOW" | "CURRENT_TIMESTAMP" | "CURRENT_ROW_TIMESTAMP", []) => draw(Draw::Now),
        ("CURRENT_TIMESTAMP", _) if at_most_digits => now(3, true)?,
        ("LOCALTIMESTAMP", _) if at_most_digits => now(3, false)?,
        ("CURRENT_TIME" | "LOCALTIME", _) if at_most_digits => {
            operator::coerce(now(0, false)?, &DataType::Time32(TimeUnit::Millisecond))?
        }
        ("CURRENT_DATE", []) => operator::coerce(draw(Draw::Now), &DataType::Date32)?,
        ("UNIX_TIMESTAMP", []) => Typed::call(
            Native::new("UNIX_SECONDS", DataType::Int64, seconds),
            vec![draw(Draw::Now)],
            pos,
        ),
        ("PROCTIME", []) => draw(Draw::Proctime),
        ("UUID", []) => draw(Draw::Uuid),
        ("RAND", [_]) if constant.is_none() => Typed::call(
            Native::new("RAND_OF", DataType::Float64, first_of_seed),
            args,
            pos,
        ),
        ("RAND", [] | [_]) => draw(Draw::Fraction(constant)),
        ("RAND_INTEGER", [bound]) => below(draw(Draw::Bits(None)), bound),
        ("RAND_INTEGER", [_, bound]) if constant.is_some() => below(draw(Draw::Bits(constant)), bound),
        ("RAND_INTEGER", [seed, bound]) => below(
            Typed::call(
                Native::new("RAND_BITS_OF", DataType::Int32, first_of_seed),
                vec![seed.clone()],
                pos,
            ),
            bound,
        ),
        _ => {
            return Err(PlanError::new(
                pos,
                format!("{name} does not take these {} arguments", args.len()),
            ));
        }
    })
}

fn seconds(call: &Call<'_>) -> Evaluated {
    let now = call.args[0].as_primitive::<TimestampMillisecondType>();
    Ok(Arc::new(now.unary::<_, Int64Type>(|now_ms| now_ms / 1000)))
}

/// A seed that is no constant begins a sequence for each row.
fn first_of_seed(call: &Call<'_>) -> Evaluated {
    let seeds = call.args[0].as_primitive::<Int32Type>();
    Ok(match call.result {
        DataType::Int32 => {
            Arc::new(seeds.unary::<_, Int32Type>(|seed| JavaRandom::new(seed.into()).bits(31)))
        }
        _ => Arc::new(seeds.unary::<_, Float64Type>(|seed| JavaRandom::new(seed.into()).fraction())),
    })
}

fn below(call: &Call<'_>) -> Evaluated {
    let row = |i| Some(drawn::below(int_at(&call.args[0], i)?, int_at(&call.args[1], i)?));
    let values: std::result::Result<Int32Array, _> = (0..call.rows).map(|i| row(i).transpose()).collect();
    Ok(Arc::new(values?))
}
