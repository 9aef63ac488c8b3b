//! Mathematical functions.

use crate::error::{PlanError, Pos, Result};
use crate::operators::decimal::ArithmeticOp;
use crate::registry::{Category, FunctionCall, generic, kernel};
use crate::signature::ArgType::{Double, Long, TextOrLong};
use crate::signature::{ArgDef, Returns, arg};
use crate::text_column::{value_at, write_text};
use crate::typing::{self, Typed, interval};
use crate::{BoundFunction, FunctionError, Invocation, Kernel, KernelResult, long_at, string_at};
use crate::{float_rounding, types};
use arrow::array::{Array, ArrayRef, AsArray, Decimal128Array, Float64Array, Int64Array, PrimitiveArray};
use arrow::datatypes::{
    ArrowPrimitiveType, DataType, Decimal128Type, Float32Type, Float64Type, Int8Type, Int16Type, Int32Type,
    Int64Type,
};
use datafusion_common::ScalarValue;
use std::fmt::Write as _;
use std::sync::Arc;

const X: ArgDef = arg("x", Double);

#[rustfmt::skip]
pub(crate) const CATEGORY: Category = Category {
    title: "Mathematical functions",
    functions: &[
        generic("ABS", "ABS(number or interval)", bind_abs)
            .doc("Returns the absolute value, in the type of the argument.")
            .example("ABS(-7)", "7"),
        generic("SIGN", "SIGN(number)", |call| bind_same_type(call, sign))
            .doc("Returns -1, 0 or 1, in the type of the argument.")
            .example("SIGN(-7)", "-1"),
        generic("MOD", "MOD(dividend, divisor)", bind_modulo)
            .doc("Returns the remainder of the division, which has the sign of the dividend.")
            .example("MOD(-7, 3)", "-1"),
        generic("FLOOR", "FLOOR(number) or FLOOR(time TO unit)", |call| bind_whole(call, Rounding::Floor))
            .doc("Rounds a number down to an integer, or a date or time down to the start of its unit.")
            .example("FLOOR(TIMESTAMP '2024-07-03 22:50:10' TO HOUR)", "2024-07-03 22:00:00"),
        generic("CEIL", "CEIL(number) or CEIL(time TO unit)", |call| bind_whole(call, Rounding::Ceil))
            .aliases(&["CEILING"])
            .doc("Rounds a number up to an integer, or a date or time up to the start of a unit.")
            .example("CEIL(2.1)", "3"),
        generic("ROUND", "ROUND(number [, digits INT])", |call| bind_round(call, |c| round(c, false)))
            .doc("Rounds half away from zero to `digits` decimal places (default 0).")
            .example("ROUND(2.675, 2)", "2.68"),
        generic("TRUNCATE", "TRUNCATE(number [, digits INT])", |call| bind_round(call, |c| round(c, true)))
            .doc("Truncates to `digits` decimal places (default 0).")
            .example("TRUNCATE(42.329, 2)", "42.32"),
        kernel("SQRT", &[X], Returns::Double, |c| map(c, f64::sqrt))
            .doc("Returns the square root.")
            .example("SQRT(16)", "4.0"),
        kernel("EXP", &[X], Returns::Double, |c| map(c, f64::exp))
            .doc("Returns e raised to the power of `x`.")
            .example("EXP(0)", "1.0"),
        kernel("LN", &[X], Returns::Double, |c| map(c, f64::ln))
            .doc("Returns the natural logarithm.")
            .example("LN(1)", "0.0"),
        kernel("LOG10", &[X], Returns::Double, |c| map(c, f64::log10))
            .doc("Returns the logarithm to base 10.")
            .example("LOG10(1000)", "3.0"),
        kernel("LOG2", &[X], Returns::Double, |c| map(c, |x| x.ln() / std::f64::consts::LN_2))
            .doc("Returns the logarithm to base 2.")
            .example("LOG2(8)", "3.0"),
        kernel("LOG", &[X, arg("y", Double).optional()], Returns::Double, log)
            .doc("Returns the natural logarithm of `x`, or with two arguments the logarithm of `y` to base `x`.")
            .example("LOG(2, 16)", "4.0"),
        kernel("POWER", &[X, arg("exponent", Double)], Returns::Double, |c| map2(c, f64::powf))
            .doc("Returns `x` raised to the power of `exponent`.")
            .example("POWER(2, 10)", "1024.0"),
        kernel("SIN", &[X], Returns::Double, |c| map(c, f64::sin))
            .doc("Returns the sine of an angle in radians.")
            .example("SIN(PI() / 2)", "1.0"),
        kernel("COS", &[X], Returns::Double, |c| map(c, f64::cos))
            .doc("Returns the cosine of an angle in radians.")
            .example("COS(0)", "1.0"),
        kernel("TAN", &[X], Returns::Double, |c| map(c, f64::tan))
            .doc("Returns the tangent of an angle in radians.")
            .example("ROUND(TAN(1), 4)", "1.5574"),
        kernel("COT", &[X], Returns::Double, |c| map(c, |x| 1.0 / x.tan()))
            .doc("Returns the cotangent of an angle in radians.")
            .example("ROUND(COT(1), 4)", "0.6421"),
        kernel("SINH", &[X], Returns::Double, |c| map(c, f64::sinh))
            .doc("Returns the hyperbolic sine.")
            .example("ROUND(SINH(1), 4)", "1.1752"),
        kernel("COSH", &[X], Returns::Double, |c| map(c, f64::cosh))
            .doc("Returns the hyperbolic cosine.")
            .example("COSH(0)", "1.0"),
        kernel("TANH", &[X], Returns::Double, |c| map(c, f64::tanh))
            .doc("Returns the hyperbolic tangent.")
            .example("ROUND(TANH(1), 4)", "0.7616"),
        kernel("ASIN", &[X], Returns::Double, |c| map(c, f64::asin))
            .doc("Returns the arc sine in radians.")
            .example("ASIN(1)", "1.5707963267948966"),
        kernel("ACOS", &[X], Returns::Double, |c| map(c, f64::acos))
            .doc("Returns the arc cosine in radians.")
            .example("ACOS(1)", "0.0"),
        kernel("ATAN", &[X], Returns::Double, |c| map(c, f64::atan))
            .doc("Returns the arc tangent in radians.")
            .example("ATAN(1)", "0.7853981633974483"),
        kernel("ATAN2", &[arg("y", Double), X], Returns::Double, |c| map2(c, f64::atan2))
            .doc("Returns the angle of the point (`x`, `y`) in radians.")
            .example("ATAN2(1, 0)", "1.5707963267948966"),
        kernel("RADIANS", &[X], Returns::Double, |c| map(c, f64::to_radians))
            .doc("Converts degrees to radians.")
            .example("RADIANS(180)", "3.141592653589793"),
        kernel("DEGREES", &[X], Returns::Double, |c| map(c, f64::to_degrees))
            .doc("Converts radians to degrees.")
            .example("DEGREES(PI())", "180.0"),
        kernel("PI", &[], Returns::Double, |c| constant(c, std::f64::consts::PI))
            .doc("Returns π; the parentheses are optional.")
            .example("PI()", "3.141592653589793"),
        kernel("E", &[], Returns::Double, |c| constant(c, std::f64::consts::E))
            .doc("Returns Euler's number.")
            .example("E()", "2.718281828459045"),
        kernel("BIN", &[arg("n", Long)], Returns::Text, bin)
            .doc("Returns the binary digits of an integer.")
            .example("BIN(12)", "1100"),
        kernel("HEX", &[arg("value", TextOrLong)], Returns::Text, hex)
            .doc("Returns the hexadecimal digits of an integer, or of the UTF-8 bytes of a string.")
            .example("HEX(255)", "FF"),
    ],
};

/// The direction of FLOOR and CEIL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Rounding {
    Floor,
    Ceil,
}

impl Rounding {
    pub fn name(self) -> &'static str {
        match self {
            Self::Floor => "FLOOR",
            Self::Ceil => "CEIL",
        }
    }
}

/// A numeric argument; an untyped NULL becomes an INT.
fn number(name: &str, arg: Typed) -> Result<Typed> {
    if arg.ty == DataType::Null {
        return typing::coerce_atomic(arg, &DataType::Int32);
    }
    if types::is_numeric(&arg.ty) {
        return Ok(arg);
    }
    let message = format!(
        "invalid argument type {} for {name}; expected a number",
        types::name(&arg.ty)
    );
    Err(PlanError::new(arg.pos, message))
}

fn bind_same_type(call: &FunctionCall, kernel: Kernel) -> Result<Typed> {
    let [value] = call.exactly()?;
    let value = number(call.name, value)?;
    Ok(Typed::call(
        call.function(value.ty.clone(), kernel),
        vec![value],
        call.pos,
    ))
}

fn bind_abs(call: &FunctionCall) -> Result<Typed> {
    match &call.args[..] {
        [value] if types::is_interval(&value.ty) => {
            let count = Typed::call(
                call.function(DataType::Int64, abs),
                vec![interval::count(value.clone())],
                call.pos,
            );
            Ok(interval::from_count(count, value.ty.clone()))
        }
        _ => bind_same_type(call, abs),
    }
}

fn bind_modulo(call: &FunctionCall) -> Result<Typed> {
    let [dividend, divisor] = call.exactly()?;
    typing::arithmetic(dividend, ArithmeticOp::Modulo, divisor, call.pos, call.rules)
}

fn bind_whole(call: &FunctionCall, rounding: Rounding) -> Result<Typed> {
    let [value] = call.exactly()?;
    bind_floor_ceil(rounding, value, call.pos)
}

/// `FLOOR(number)` and `CEIL(number)`
pub fn bind_floor_ceil(rounding: Rounding, arg: Typed, pos: Pos) -> Result<Typed> {
    let name = rounding.name();
    if types::is_temporal(&arg.ty) {
        let message =
            format!("{name} of a DATE or TIMESTAMP requires a time unit, such as {name}(ts TO HOUR)");
        return Err(PlanError::new(pos, message));
    }
    let arg = number(name, arg)?;
    if types::is_integer(&arg.ty) {
        return Ok(arg);
    }
    let ty = match &arg.ty {
        DataType::Decimal128(p, s) => {
            DataType::Decimal128((*p - s.unsigned_abs() + 1).clamp(1, types::DECIMAL_MAX), 0)
        }
        other => other.clone(),
    };
    let function = BoundFunction::with_parameters(name, ty, rounding, floor_ceil);
    Ok(Typed::call(function, vec![arg], pos))
}

fn bind_round(call: &FunctionCall, kernel: Kernel) -> Result<Typed> {
    call.check_count(1..=2)?;
    let value = number(call.name, call.args[0].clone())?;
    let digits = match call.args.get(1) {
        Some(digits) if types::implicit(&digits.ty, &DataType::Int32) => {
            typing::coerce_atomic(digits.clone(), &DataType::Int32)?
        }
        Some(digits) => return Err(call.invalid_type(digits)),
        None => Typed::literal(ScalarValue::Int32(Some(0)), call.pos),
    };
    let result = round_type(&value.ty, digits.as_literal());
    // The kernel knows DECIMAL, BIGINT and DOUBLE.
    let (kernel_input, kernel_result) = match &result {
        DataType::Decimal128(..) => (value.ty.clone(), result.clone()),
        ty if types::is_integer(ty) => (DataType::Int64, DataType::Int64),
        _ => (DataType::Float64, DataType::Float64),
    };
    let args = vec![typing::coerce(value, &kernel_input)?, digits];
    let rounded = Typed::call(call.function(kernel_result, kernel), args, call.pos);
    typing::coerce(rounded, &result)
}

fn round_type(ty: &DataType, digits: Option<&ScalarValue>) -> DataType {
    match (ty, digits) {
        (DataType::Decimal128(p, s), Some(ScalarValue::Int32(Some(digits)))) if *digits < i32::from(*s) => {
            let scale = i8::try_from((*digits).max(0)).unwrap_or(0);
            let whole = *p - s.unsigned_abs() + 1;
            DataType::Decimal128((whole + scale.unsigned_abs()).min(types::DECIMAL_MAX), scale)
        }
        (ty, _) => ty.clone(),
    }
}

fn bin(call: &Invocation<'_>) -> KernelResult {
    write_text(call.rows, |i, out| {
        write!(out, "{:b}", long_at(&call.args[0], i)?).ok()
    })
}

/// A string is written as its UTF-8 bytes, two digits each.
fn hex(call: &Invocation<'_>) -> KernelResult {
    let array = &call.args[0];
    write_text(call.rows, |i, out| match array.data_type() {
        DataType::Utf8 => string_at(array, i)?
            .bytes()
            .try_for_each(|byte| write!(out, "{byte:02X}").ok()),
        _ => write!(out, "{:X}", long_at(array, i)?).ok(),
    })
}

fn doubles(array: &ArrayRef) -> &Float64Array {
    array.as_primitive::<Float64Type>()
}

fn map(call: &Invocation<'_>, f: impl Fn(f64) -> f64) -> KernelResult {
    Ok(Arc::new(doubles(&call.args[0]).unary::<_, Float64Type>(f)))
}

fn map2(call: &Invocation<'_>, f: impl Fn(f64, f64) -> f64) -> KernelResult {
    let (a, b) = (doubles(&call.args[0]), doubles(&call.args[1]));
    let values: Float64Array = a.iter().zip(b).map(|(a, b)| Some(f(a?, b?))).collect();
    Ok(Arc::new(values))
}

fn constant(call: &Invocation<'_>, value: f64) -> KernelResult {
    Ok(Arc::new(Float64Array::from(vec![value; call.rows])))
}

/// `LOG(x)` is natural, `LOG(base, x)` is not.
fn log(call: &Invocation<'_>) -> KernelResult {
    if call.args.len() == 1 {
        map(call, f64::ln)
    } else {
        map2(call, |base, x| x.ln() / base.ln())
    }
}

fn each<T: ArrowPrimitiveType>(call: &Invocation<'_>, f: impl Fn(T::Native) -> T::Native) -> KernelResult {
    let array: PrimitiveArray<T> = call.args[0].as_primitive::<T>().unary(f);
    Ok(Arc::new(array.with_data_type(call.result.clone())))
}

fn not_numeric(call: &Invocation<'_>) -> KernelResult {
    Err(FunctionError::Internal(format!(
        "expected a number, found {}",
        call.args[0].data_type()
    )))
}

/// `-x` of a DECIMAL, in its own type: 0 - x would need one digit more.
pub fn negate_decimal(call: &Invocation<'_>) -> KernelResult {
    each::<Decimal128Type>(call, i128::wrapping_neg)
}

/// `ABS`, of the argument's type.
fn abs(call: &Invocation<'_>) -> KernelResult {
    match call.result {
        DataType::Int8 => each::<Int8Type>(call, i8::wrapping_abs),
        DataType::Int16 => each::<Int16Type>(call, i16::wrapping_abs),
        DataType::Int32 => each::<Int32Type>(call, i32::wrapping_abs),
        DataType::Int64 => each::<Int64Type>(call, i64::wrapping_abs),
        DataType::Float32 => each::<Float32Type>(call, f32::abs),
        DataType::Float64 => each::<Float64Type>(call, f64::abs),
        DataType::Decimal128(..) => each::<Decimal128Type>(call, i128::wrapping_abs),
        _ => not_numeric(call),
    }
}

/// `SIGN`, of the argument's type.
fn sign(call: &Invocation<'_>) -> KernelResult {
    let float = |x: f64| if x == 0.0 || x.is_nan() { x } else { x.signum() };
    match call.result {
        DataType::Int8 => each::<Int8Type>(call, i8::signum),
        DataType::Int16 => each::<Int16Type>(call, i16::signum),
        DataType::Int32 => each::<Int32Type>(call, i32::signum),
        DataType::Int64 => each::<Int64Type>(call, i64::signum),
        DataType::Float32 => each::<Float32Type>(call, |x| float(f64::from(x)) as f32),
        DataType::Float64 => each::<Float64Type>(call, float),
        DataType::Decimal128(_, s) => {
            let one = 10i128.pow(u32::from(s.unsigned_abs()));
            let signs = call.args[0]
                .as_primitive::<Decimal128Type>()
                .unary(|x| x.signum() * one);
            Ok(null_on_overflow(&signs, call.result))
        }
        _ => not_numeric(call),
    }
}

/// `FLOOR` and `CEIL`: integers are unchanged, decimals lose their scale.
fn floor_ceil(call: &Invocation<'_>, rounding: &Rounding) -> KernelResult {
    let up = *rounding == Rounding::Ceil;
    let float = |x: f64| if up { x.ceil() } else { x.floor() };
    match call.args[0].data_type() {
        DataType::Float32 => each::<Float32Type>(call, |x| float(f64::from(x)) as f32),
        DataType::Float64 => each::<Float64Type>(call, float),
        DataType::Decimal128(_, s) => {
            let one = 10i128.pow(u32::from(s.unsigned_abs()));
            let whole = |x: i128| {
                let down = x.div_euclid(one);
                if up && x.rem_euclid(one) != 0 {
                    down + 1
                } else {
                    down
                }
            };
            let array: Decimal128Array = call.args[0].as_primitive::<Decimal128Type>().unary(whole);
            Ok(Arc::new(array.with_data_type(call.result.clone())))
        }
        _ => Ok(Arc::clone(&call.args[0])),
    }
}

/// `ROUND(x [, digits])`: half away from zero, on the decimal digits. `TRUNCATE` sets `truncates`.
fn round(call: &Invocation<'_>, truncates: bool) -> KernelResult {
    let given = call.args.get(1).map(|digits| digits.as_primitive::<Int32Type>());
    let digits = |i: usize| given.map_or(Some(0), |given| value_at(given, i));
    match call.args[0].data_type() {
        DataType::Float64 => {
            let values = doubles(&call.args[0]);
            let rounded = |x: f64, digits: i32| {
                float_rounding::rounded(x, digits, truncates)
                    .unwrap_or_else(|| round_as_text(x, digits, truncates))
            };
            let out: Float64Array = match given {
                Some(given) => arrow::compute::binary(values, given, rounded)?,
                None => values.unary(|x| rounded(x, 0)),
            };
            Ok(Arc::new(out))
        }
        DataType::Decimal128(_, s) => {
            let from = i32::from(*s);
            let to = match call.result {
                DataType::Decimal128(_, s) => i32::from(*s),
                _ => 0,
            };
            let values = call.args[0].as_primitive::<Decimal128Type>();
            let out: Decimal128Array = (0..call.rows)
                .map(|i| {
                    let value = (!values.is_null(i)).then(|| values.value(i))?;
                    let rounded = round_integer(value, from.saturating_sub(digits(i)?.min(from)), truncates);
                    Some(rescale(rounded, from, to))
                })
                .collect();
            Ok(null_on_overflow(&out, call.result))
        }
        DataType::Int64 => {
            let values = call.args[0].as_primitive::<Int64Type>();
            let out: Int64Array = (0..call.rows)
                .map(|i| {
                    let value = (!values.is_null(i)).then(|| values.value(i))?;
                    Some(round_integer(i128::from(value), digits(i)?.saturating_neg(), truncates) as i64)
                })
                .collect();
            Ok(Arc::new(out))
        }
        _ => not_numeric(call),
    }
}

/// Decimals in their type; NULL where one has too many digits for it.
fn null_on_overflow(values: &Decimal128Array, ty: &DataType) -> ArrayRef {
    let precision = types::as_decimal(ty).map_or(types::DECIMAL_MAX, |(precision, _)| precision);
    Arc::new(
        values
            .null_if_overflow_precision(precision)
            .with_data_type(ty.clone()),
    )
}

fn rescale(value: i128, from: i32, to: i32) -> i128 {
    let factor = 10i128.pow((from - to).unsigned_abs());
    if from > to { value / factor } else { value * factor }
}

/// Rounds the last `places` digits away, half away from zero.
fn round_integer(value: i128, places: i32, truncates: bool) -> i128 {
    if places <= 0 {
        return value;
    }
    if places > 38 {
        return 0;
    }
    let unit = 10i128.pow(places.unsigned_abs());
    let rest = value % unit;
    let down = value - rest;
    if !truncates && rest.abs() >= unit - rest.abs() {
        down + unit * value.signum()
    } else {
        down
    }
}

/// Rounds the shortest decimal form of a double, so that 2.675 becomes 2.68 as its reader expects.
fn round_as_text(value: f64, digits: i32, truncates: bool) -> f64 {
    if !value.is_finite() {
        return value;
    }
    let text = format!("{}", value.abs());
    let (whole, fraction) = text.split_once('.').unwrap_or((&text, ""));
    let places = i32::try_from(fraction.len())
        .unwrap_or(i32::MAX)
        .saturating_sub(digits);
    let Ok(unscaled) = format!("{whole}{fraction}").parse::<i128>() else {
        return value;
    };
    let rounded = round_integer(unscaled, places, truncates);
    if rounded == 0 {
        return 0.0;
    }
    let sign = if value.is_sign_negative() { "-" } else { "" };
    format!("{sign}{rounded}e-{}", fraction.len())
        .parse()
        .unwrap_or(value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(20_000))]
        #[test]
        fn rounding_without_text_gives_the_same_bits(
            (value, digits) in float_rounding::tests::doubles_with_scales(),
            truncates in any::<bool>(),
        ) {
            if let Some(rounded) = float_rounding::rounded(value, digits, truncates) {
                prop_assert_eq!(rounded.to_bits(), round_as_text(value, digits, truncates).to_bits());
            }
        }
    }

    #[test]
    #[allow(clippy::float_cmp)]
    fn doubles_round_by_their_decimal_digits() {
        for (value, digits, expected) in [
            (2.675, 2, 2.68),
            (-2.5, 0, -3.0),
            (1234.5678, -2, 1200.0),
            (0.1, 5, 0.1),
            (1e300, 2, 1e300),
        ] {
            assert_eq!(round_as_text(value, digits, false), expected, "{value} {digits}");
        }
        assert_eq!(round_integer(15, 1, false), 20);
        assert_eq!(round_integer(-14, 1, false), -10);
    }
}
