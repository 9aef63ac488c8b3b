//! Random values. With a seed they are those of `java.util.Random`, as in Flink.

use super::clock::without_arguments;
use crate::error::{Pos, Result};
use crate::nondeterministic::{JavaRandom, NonDeterministic};
use crate::registry::{Category, FunctionCall, generic};
use crate::signature::ArgType::Int;
use crate::signature::{arg, coerce_arguments};
use crate::typing::Typed;
use crate::{BoundFunction, FunctionError, Invocation, KernelResult, int_at};
use arrow::array::{AsArray, Int32Array};
use arrow::datatypes::{DataType, Float64Type, Int32Type};
use datafusion_common::ScalarValue;
use std::sync::Arc;

#[rustfmt::skip]
pub(crate) const CATEGORY: Category = Category {
    title: "Random values",
    functions: &[
        generic("RAND", "RAND([seed INT])", rand)
            .doc("Returns a DOUBLE from 0 to below 1; a seed makes the sequence repeatable.")
            .example("RAND(42)", "0.7275636800328681"),
        generic("RAND_INTEGER", "RAND_INTEGER([seed INT,] bound INT)", rand_integer)
            .fallible()
            .doc("Returns an INT from 0 to below `bound`; a seed makes the sequence repeatable.")
            .example("RAND_INTEGER(42, 100)", "30"),
        generic("UUID", "UUID()", |call| without_arguments(call, NonDeterministic::Uuid))
            .doc("Returns a random (version 4) UUID as STRING.")
            .example("CHAR_LENGTH(UUID())", "36"),
    ],
};

/// Values from one sequence if the seed is absent or constant, and otherwise from a new sequence for each row.
fn seeded(
    seed: Option<&Typed>,
    sequence: fn(Option<i32>) -> NonDeterministic,
    per_row_name: &'static str,
    pos: Pos,
) -> Typed {
    let constant = match seed {
        None => None,
        Some(seed) => match seed.as_literal() {
            Some(ScalarValue::Int32(Some(constant))) => Some(*constant),
            _ => {
                let function = BoundFunction::new(per_row_name, sequence(None).data_type(), first_of_seed);
                return Typed::call(function, vec![seed.clone()], pos);
            }
        },
    };
    Typed::call(sequence(constant).at(pos), Vec::new(), pos)
}

fn rand(call: &FunctionCall) -> Result<Typed> {
    let args = coerce_arguments(call, &[arg("seed", Int).optional()])?;
    Ok(seeded(
        args.first(),
        NonDeterministic::Fraction,
        "RAND_OF",
        call.pos,
    ))
}

fn rand_integer(call: &FunctionCall) -> Result<Typed> {
    let mut args = coerce_arguments(call, &[arg("seed", Int), arg("bound", Int).optional()])?;
    let bound = args.pop().ok_or_else(|| call.wrong_count())?;
    let bits = seeded(args.first(), NonDeterministic::Bits, "RAND_BITS_OF", call.pos);
    Ok(Typed::call(
        call.function(DataType::Int32, bounded),
        vec![bits, bound],
        call.pos,
    ))
}

/// The first value of the sequence of each row's seed.
fn first_of_seed(call: &Invocation<'_>) -> KernelResult {
    let seeds = call.args[0].as_primitive::<Int32Type>();
    Ok(match call.result {
        DataType::Int32 => {
            Arc::new(seeds.unary::<_, Int32Type>(|seed| JavaRandom::new(seed.into()).bits(31)))
        }
        _ => Arc::new(seeds.unary::<_, Float64Type>(|seed| JavaRandom::new(seed.into()).fraction())),
    })
}

fn bounded(call: &Invocation<'_>) -> KernelResult {
    let row = |i| Some(below(int_at(&call.args[0], i)?, int_at(&call.args[1], i)?));
    let values: std::result::Result<Int32Array, _> = (0..call.rows).map(|i| row(i).transpose()).collect();
    Ok(Arc::new(values?))
}

/// A number below a bound from 31 random bits, each as likely as the others.
fn below(mut bits: i32, bound: i32) -> std::result::Result<i32, FunctionError> {
    if bound <= 0 {
        return Err(FunctionError::InvalidArgument(format!(
            "invalid bound {bound} for RAND_INTEGER; expected at least 1"
        )));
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
