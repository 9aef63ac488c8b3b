//! A date or time plus a constant interval.

use crate::time::{add_parts, from_instants, instant_at, ticks};
use crate::{BoundFunction, FunctionError, Invocation, KernelResult};
use arrow::array::{Array, ArrayData, ArrayRef, make_array};
use arrow::buffer::Buffer;
use arrow::datatypes::DataType;

/// The interval that is added. Either part may be negative.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ConstantInterval {
    /// Calendar months.
    pub months: i64,
    /// Milliseconds.
    pub millis: i64,
}

/// `time + interval`, for a time of type `ty`.
pub fn add(ty: DataType, interval: ConstantInterval) -> BoundFunction {
    BoundFunction::with_parameters("INTERVAL", ty, interval, add_interval)
        .text(interval_text(interval.months, interval.millis))
        .fallible(true)
}

/// `interval * n`. It has no value of its own: the binder rewrites its sum with a time to TIMESTAMPADD.
pub(crate) fn multiple(ty: DataType) -> BoundFunction {
    BoundFunction::new("*", ty, |_| {
        Err(FunctionError::NotEvaluable(
            "a multiple of an INTERVAL can only be added to a time",
        ))
    })
}

/// `- INTERVAL '24' HOUR`, in the largest unit that divides it.
fn interval_text(months: i64, millis: i64) -> String {
    let sign = if months < 0 || millis < 0 { "-" } else { "+" };
    let (months, millis) = (months.abs(), millis.abs());
    if months > 0 {
        return format!("{sign} INTERVAL '{months}' MONTH");
    }
    for (size, unit) in [(86_400_000, "DAY"), (3_600_000, "HOUR"), (60_000, "MINUTE")] {
        if millis > 0 && millis % size == 0 {
            return format!("{sign} INTERVAL '{}' {unit}", millis / size);
        }
    }
    let fraction = match millis % 1000 {
        0 => String::new(),
        rest => format!(".{rest:03}"),
    };
    format!("{sign} INTERVAL '{}{fraction}' SECOND", millis / 1000)
}

fn add_interval(call: &Invocation<'_>, interval: &ConstantInterval) -> KernelResult {
    let ConstantInterval { months, millis } = *interval;
    let array = &call.args[0];
    if months == 0
        && let Some((values, per_second)) = ticks(array)
    {
        return shift(array, values, millis, per_second);
    }
    let mut out = Vec::with_capacity(call.rows);
    for i in 0..call.rows {
        out.push(match instant_at(array, i) {
            Some(at) => Some(
                add_parts(at, months, millis)
                    .ok_or_else(|| FunctionError::OutOfRange(format!("{at} plus the interval overflows")))?,
            ),
            None => None,
        });
    }
    from_instants(out.into_iter(), call.result)
}

fn shift(array: &ArrayRef, values: &[i64], millis: i64, per_second: i64) -> KernelResult {
    let delta = if per_second >= 1000 {
        millis.checked_mul(per_second / 1000)
    } else {
        Some(millis / 1000)
    };
    // The value under a NULL may overflow without harm, so validity is checked only after an overflow.
    let mut overflows = delta.is_none();
    let step = delta.unwrap_or(0);
    let out: Vec<i64> = values.iter().map(|value| value.wrapping_add(step)).collect();
    // A sum has overflowed if its sign is that of neither operand. Unlike `overflowing_add`, this takes vector instructions.
    overflows |= values
        .iter()
        .zip(&out)
        .fold(0, |signs, (value, sum)| signs | (value ^ sum) & (step ^ sum))
        < 0;
    if overflows {
        let is_lost = |(i, value): (usize, &i64)| {
            !array.is_null(i) && delta.and_then(|delta| value.checked_add(delta)).is_none()
        };
        if values.iter().enumerate().any(is_lost) {
            return Err(FunctionError::OutOfRange(
                "a timestamp plus the interval overflows".into(),
            ));
        }
    }
    let data = ArrayData::builder(array.data_type().clone())
        .len(out.len())
        .add_buffer(Buffer::from_vec(out))
        .nulls(array.nulls().cloned());
    Ok(make_array(data.build()?))
}
