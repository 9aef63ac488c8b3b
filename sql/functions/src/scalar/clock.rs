//! Functions that read the clock or the watermark. Each of the former is [`NonDeterministic::Now`] or a cast of it.

use crate::error::{Pos, Result};
use crate::nondeterministic::NonDeterministic;
use crate::registry::{Category, FunctionBody, FunctionCall, SyntaxFunction, declare, generic};
use crate::signature::{ArgType, arg, coerce_arguments};
use crate::types;
use crate::typing::{self, Typed};
use crate::{BoundFunction, Invocation, KernelResult};
use arrow::array::AsArray;
use arrow::datatypes::{DataType, Int64Type, TimeUnit, TimestampMillisecondType};
use datafusion_common::ScalarValue;
use std::sync::Arc;

#[rustfmt::skip]
pub(crate) const CATEGORY: Category = Category {
    title: "Current time",
    functions: &[
        generic("NOW", "NOW()", |call| without_arguments(call, NonDeterministic::Now))
            .aliases(&["CURRENT_ROW_TIMESTAMP"])
            .doc("Returns the current time as TIMESTAMP_LTZ(3).")
            .example("NOW()", "2024-07-03 22:50:00.123"),
        generic("CURRENT_TIMESTAMP", "CURRENT_TIMESTAMP or CURRENT_TIMESTAMP(precision)", current_timestamp)
            .doc("Returns the current time as TIMESTAMP_LTZ, by default with precision 3.")
            .example("CURRENT_TIMESTAMP", "2024-07-03 22:50:00.123"),
        generic("LOCALTIMESTAMP", "LOCALTIMESTAMP or LOCALTIMESTAMP(precision)", |call| local_timestamp(call, 3))
            .doc("Returns the current time in the job's time zone as TIMESTAMP, by default with precision 3.")
            .example("LOCALTIMESTAMP", "2024-07-03 22:50:00.123"),
        generic("CURRENT_DATE", "CURRENT_DATE", current_date)
            .doc("Returns the current date in the job's time zone.")
            .example("CURRENT_DATE", "2024-07-03"),
        generic("CURRENT_TIME", "CURRENT_TIME or CURRENT_TIME(precision)", current_time)
            .aliases(&["LOCALTIME"])
            .doc("Returns the current time of day in the job's time zone.")
            .example("CURRENT_TIME", "22:50:00"),
        generic("PROCTIME", "PROCTIME()", |call| without_arguments(call, NonDeterministic::Proctime))
            .doc("Returns the current time as a processing-time attribute.")
            .example("PROCTIME()", "2024-07-03 22:50:00.123"),
        declare("CURRENT_WATERMARK", "CURRENT_WATERMARK(rowtime)", FunctionBody::Syntax(SyntaxFunction::CurrentWatermark))
            .doc("Returns the [watermark](event-time.md#current_watermark) that precedes the row, or NULL before the first one.")
            .example("SELECT COUNT(CURRENT_WATERMARK(ts)) FROM one_event", "0"),
    ],
};

/// Binds a call that only generates a value.
pub(super) fn without_arguments(call: &FunctionCall, value: NonDeterministic) -> Result<Typed> {
    coerce_arguments(call, &[])?;
    Ok(Typed::call(value.at(call.pos), Vec::new(), call.pos))
}

fn now(pos: Pos) -> Typed {
    Typed::call(NonDeterministic::Now.at(pos), Vec::new(), pos)
}

/// The optional argument, which must be a constant.
fn precision(call: &FunctionCall) -> Result<Option<u64>> {
    let args = coerce_arguments(call, &[arg("precision", ArgType::Int).optional()])?;
    match args.first().map(Typed::as_literal) {
        None => Ok(None),
        Some(Some(ScalarValue::Int32(Some(digits)))) => Ok(Some(digits.unsigned_abs().into())),
        Some(_) => Err(call.invalid(call.pos, "the precision must be a constant integer")),
    }
}

fn current_timestamp(call: &FunctionCall) -> Result<Typed> {
    Ok(match precision(call)? {
        None => now(call.pos),
        Some(digits) => typing::cast_to(now(call.pos), &types::timestamp(digits, true, call.pos)?, false),
    })
}

fn local_timestamp(call: &FunctionCall, default_digits: u64) -> Result<Typed> {
    let ty = types::timestamp(precision(call)?.unwrap_or(default_digits), false, call.pos)?;
    Ok(typing::cast_to(now(call.pos), &ty, false))
}

fn current_date(call: &FunctionCall) -> Result<Typed> {
    typing::coerce_atomic(without_arguments(call, NonDeterministic::Now)?, &DataType::Date32)
}

fn current_time(call: &FunctionCall) -> Result<Typed> {
    typing::coerce_atomic(
        local_timestamp(call, 0)?,
        &DataType::Time32(TimeUnit::Millisecond),
    )
}

/// `UNIX_TIMESTAMP()`
pub(super) fn unix_seconds(pos: Pos) -> Typed {
    Typed::call(
        BoundFunction::new("UNIX_SECONDS", DataType::Int64, seconds),
        vec![now(pos)],
        pos,
    )
}

fn seconds(call: &Invocation<'_>) -> KernelResult {
    let now = call.args[0].as_primitive::<TimestampMillisecondType>();
    Ok(Arc::new(now.unary::<_, Int64Type>(|now_ms| now_ms / 1000)))
}
