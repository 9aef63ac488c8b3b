//! CAST and TRY_CAST with Flink's rules: strings are trimmed before they are read, integers wrap and floats saturate
//! when they are narrowed, a decimal that does not fit is NULL, an invalid string fails (or is NULL in TRY_CAST).

use super::java_time::{self, parse_date, parse_time, parse_timestamp};
use super::length::fit;
use super::operators::decimal::decimals;
use super::operators::interval_value;
use super::scalar::variant;
use super::text_column::{value_at, write_text};
use super::{BoundFunction, FunctionError, Invocation, KernelResult, cast_nested, strings, time};
use crate::types::{self, Length, SqlType};
use crate::{float_rounding, members};
use arrow::array::{
    Array, ArrayAccessor, ArrayRef, AsArray, BinaryArray, BooleanArray, Decimal128Array, Float32Array,
    Float64Array, Int8Array, Int16Array, Int32Array, Int64Array, StringArray,
};
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::{
    DataType, Decimal128Type, Float32Type, Float64Type, Int8Type, Int16Type, Int32Type, Int64Type, TimeUnit,
};
use chrono::{DateTime, NaiveDateTime, SubsecRound as _, Timelike as _};
use datafusion_expr::Expr;
use holdfast_common::text::may_be_float;
use holdfast_dataflow::text::decimal::{DecimalError, try_parse_decimal};
use holdfast_dataflow::text::float::{Float, TieRounding, write_float};
use holdfast_dataflow::variant::is_variant;
use holdfast_dataflow::zone::Zone;
use std::sync::Arc;

/// What the planner fixes for a cast, in addition to its result type.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct CastParameters {
    is_try: bool,
    /// The declared length or precision of the target type.
    length: Option<Length>,
    /// Marks [`widened`].
    is_widening: bool,
    /// Marks [`implicit`].
    is_implicit: bool,
    /// For a cast to text, the declared precision of its argument, or what is declared inside that.
    source_digits: Option<Length>,
}

impl CastParameters {
    fn new(to: &SqlType, is_try: bool) -> Self {
        Self {
            is_try,
            length: to.length.clone(),
            is_widening: false,
            is_implicit: false,
            source_digits: None,
        }
    }

    fn bind(self, result: DataType) -> BoundFunction {
        let name = if self.is_try { "TRY_CAST" } else { "CAST" };
        BoundFunction::with_parameters(name, result, self, evaluate)
    }
}

pub(crate) fn cast(from: &DataType, to: &SqlType, is_try: bool) -> BoundFunction {
    CastParameters::new(to, is_try)
        .bind(to.data.clone())
        .text(types::declared_name(to))
        .fallible(!is_try && (*from == DataType::Utf8 || from.is_nested()) && to.data != DataType::Utf8)
}

/// A cast between nested types that the query does not write. It keeps what is declared inside its argument's type.
pub(crate) fn implicit(from: &DataType, to: &DataType) -> BoundFunction {
    let to = SqlType::plain(to.clone());
    let parameters = CastParameters {
        is_implicit: true,
        ..CastParameters::new(&to, false)
    };
    cast(from, &to, false).with_kernel(parameters, evaluate)
}

/// Whether a function is an implicit cast between nested types.
pub fn is_implicit(function: &BoundFunction) -> bool {
    function
        .parameters::<CastParameters>()
        .is_some_and(|cast| cast.is_implicit)
}

/// The cast of a timestamp to all digits of the Arrow type that it has already. It changes no value, only the precision with
/// which that is written.
pub fn widened(value: Expr, ty: &DataType) -> Expr {
    let to = SqlType::plain(ty.clone());
    let parameters = CastParameters {
        is_widening: true,
        ..CastParameters::new(&to, false)
    };
    parameters
        .bind(ty.clone())
        .text(types::declared_name(&to))
        .call(vec![value])
}

/// The argument of [`widened`], if the expression is one.
pub fn widened_value(expr: &Expr) -> Option<&Expr> {
    let (Expr::ScalarFunction(call), Some(function)) = (expr, BoundFunction::of(expr)) else {
        return None;
    };
    let is_widening = function.parameters::<CastParameters>()?.is_widening;
    call.args.first().filter(|_| is_widening)
}

/// The length or precision that a cast's target type declares.
pub fn target_length(function: &BoundFunction) -> Option<Length> {
    function.parameters::<CastParameters>()?.length.clone()
}

/// The fractional digits that a cast keeps, if its target type declares them.
pub fn target_digits(function: &BoundFunction) -> Option<Length> {
    target_length(function).filter(|length| matches!(length, Length::Digits(_) | Length::Members(_)))
}

/// What [`with_source_digits`] has given a cast.
pub fn source_digits(function: &BoundFunction) -> Option<Length> {
    function.parameters::<CastParameters>()?.source_digits.clone()
}

/// The argument of a cast to text, or to a type with text inside.
pub fn written_value(expr: &Expr) -> Option<&Expr> {
    let (Expr::ScalarFunction(call), Some(function)) = (expr, BoundFunction::of(expr)) else {
        return None;
    };
    function.parameters::<CastParameters>()?;
    call.args.first().filter(|_| types::has_text(&function.result))
}

/// Gives a cast to text the declared precision of its TIME or TIMESTAMP, which Arrow's types do not carry. Any other
/// expression is returned unchanged.
pub fn with_source_digits(expr: Expr, digits: &Length) -> Expr {
    let (Some(value), Some(function)) = (written_value(&expr), BoundFunction::of(&expr)) else {
        return expr;
    };
    let Some(parameters) = function.parameters::<CastParameters>() else {
        return expr;
    };
    let parameters = CastParameters {
        source_digits: members::merge(parameters.source_digits.as_ref(), Some(digits), Option::or),
        ..parameters.clone()
    };
    function
        .clone()
        .with_kernel(parameters, evaluate)
        .call(vec![value.clone()])
}

/// The texts of times as Flink writes them for a precision. A timestamp has that many digits, and no further trailing zeros.
/// A TIME with a precision has at least one digit.
fn in_precision(texts: &ArrayRef, of: &DataType, digits: usize) -> KernelResult {
    let texts = strings(texts);
    write_text(texts.len(), |i, out| {
        let text = value_at(texts, i)?;
        match (of, text.split_once('.')) {
            (DataType::Time32(_), None) if digits > 0 => out.extend([text, ".0"]),
            (DataType::Time32(_), Some((seconds, fraction))) => {
                let point = if digits > 0 { "." } else { "" };
                out.extend([seconds, point, &fraction[..digits.min(fraction.len())]]);
            }
            (DataType::Timestamp(..), Some((seconds, fraction))) => {
                let fraction = fraction.trim_end_matches('0');
                out.extend([seconds, ".", fraction]);
                out.extend(std::iter::repeat_n('0', digits.saturating_sub(fraction.len())));
            }
            _ => out.push_str(text),
        }
        Some(())
    })
}

/// A cast that writes times and structured values as `length` declares them, wherever they become text.
fn written(values: &ArrayRef, to: &DataType, length: Option<&Length>, zone: Zone) -> KernelResult {
    let from = values.data_type();
    let inner = |index, member: &ArrayRef, to: &DataType| {
        written(member, to, members::inside(from, length, index), zone)
    };
    match length {
        Some(_) if !types::inner(from).is_empty() => match to {
            DataType::Utf8 => {
                cast_nested::to_text(values, members::class(length).is_some(), &|index, member| {
                    inner(index, member, to)
                })
            }
            _ => cast_nested::map_inner(values, to, &inner),
        },
        Some(Length::Digits(digits)) if *to == DataType::Utf8 => {
            in_precision(&convert(values, to, false, zone)?, from, *digits as usize)
        }
        _ => convert(values, to, false, zone),
    }
}

/// Values whose times have no more digits of a second than `length` declares.
fn truncated(values: &ArrayRef, length: Option<&Length>) -> KernelResult {
    let ty = values.data_type();
    match length {
        Some(_) if ty.is_nested() => cast_nested::map_inner(values, ty, &|index, member, _| {
            truncated(member, members::inside(ty, length, index))
        }),
        Some(Length::Digits(digits)) => {
            let cut = |i| Some(time::instant_at(values, i)?.trunc_subsecs(*digits as u16));
            time::from_instants((0..values.len()).map(cut), ty)
        }
        _ => Ok(Arc::clone(values)),
    }
}

fn evaluate(call: &Invocation<'_>, parameters: &CastParameters) -> KernelResult {
    let out = match parameters.source_digits.as_ref() {
        None => convert(&call.args[0], call.result, parameters.is_try, call.zone)?,
        length => cast_nested::or_null(&call.args[0], call.result, parameters.is_try, &|values| {
            written(values, call.result, length, call.zone)
        })?,
    };
    let characters = |length: &u64| usize::try_from(*length).unwrap_or(usize::MAX);
    Ok(match parameters.length.as_ref() {
        Some(Length::Fixed(length)) => fit(&out, true, characters(length)),
        Some(Length::Max(length)) => fit(&out, false, characters(length)),
        length => truncated(&out, length)?,
    })
}

pub(super) fn convert(array: &ArrayRef, to: &DataType, is_try: bool, zone: Zone) -> KernelResult {
    // An instant stays the same one, also when its local time is ambiguous.
    let zone = if time::is_instant(array.data_type()) && time::is_instant(to) {
        Zone::UTC
    } else {
        zone
    };
    Ok(match (array.data_type(), to) {
        (from, to) if from == to => Arc::clone(array),
        (DataType::Null, to) => arrow::array::new_null_array(to, array.len()),
        (from, DataType::Utf8) if is_variant(from) => variant::to_json(array)?,
        (from, DataType::Utf8) if types::is_interval(from) => interval_value::to_text(array),
        (from, to) if from.is_nested() => cast_nested::convert(array, to, is_try, zone)?,
        (DataType::Utf8, to) => from_text(array, to, is_try, zone)?,
        (_, DataType::Utf8) => to_text(array, zone)?,
        (from, to) if types::is_numeric(from) && types::is_integer(to) => to_integer(array, to)?,
        (from, DataType::Boolean) if types::is_numeric(from) => to_boolean(array)?,
        (DataType::Decimal128(p, s), to) if types::is_float(to) => {
            let values = array.as_primitive::<Decimal128Type>().iter();
            let doubles: Float64Array = values.map(|v| v.map(|v| decimal_to_double(v, *p, *s))).collect();
            arrow_cast(&(Arc::new(doubles) as ArrayRef), to, true)?
        }
        (from, DataType::Decimal128(p, s)) if types::is_float(from) => float_to_decimal(array, *p, *s)?,
        (DataType::Boolean, to @ DataType::Decimal128(..)) => {
            arrow_cast(&arrow_cast(array, &DataType::Int8, true)?, to, true)?
        }
        (from, DataType::Decimal128(p, s @ 0..=18)) if types::is_integer(from) => {
            integer_to_decimal(array, *p, *s)?
        }
        (DataType::Timestamp(..), DataType::Date32) => time::local_dates(array, zone),
        (_, to @ DataType::Decimal128(..)) => arrow_cast(array, to, true)?,
        (DataType::Timestamp(..), to @ DataType::Timestamp(TimeUnit::Second, _)) => {
            let cut = |i| time::local_at(array, i, zone).and_then(time::whole_seconds);
            time::from_locals((0..array.len()).map(cut), to, zone)?
        }
        (from, to) if types::is_temporal(from) && types::is_temporal(to) => {
            time::from_locals((0..array.len()).map(|i| time::local_at(array, i, zone)), to, zone)?
        }
        (_, to) => arrow_cast(array, to, is_try)?,
    })
}

/// With a scale of at most 18, no product overflows 128 bits.
fn integer_to_decimal(array: &ArrayRef, precision: u8, scale: i8) -> KernelResult {
    let longs = to_integer(array, &DataType::Int64)?;
    let values: &[i64] = longs.as_primitive::<Int64Type>().values();
    let factor = 10i64.pow(scale.unsigned_abs().into());
    let value = |row: usize| Some(i128::from(values[row]) * i128::from(factor));
    Ok(decimals(
        values.len(),
        array.nulls().cloned(),
        (precision, scale),
        value,
    ))
}

/// The double nearest to a decimal. Up to 18 digits Flink divides, which may be off by one unit in the last place.
pub(crate) fn decimal_to_double(unscaled: i128, precision: u8, scale: i8) -> f64 {
    /// Whole numbers up to here, and powers of ten up to that one, are doubles: their quotient is rounded once.
    const EXACT: u128 = 1 << 53;
    const POWER_MAX: i8 = 22;
    const POWERS: [f64; 10] = [1e0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9];
    let exact = unscaled.unsigned_abs() <= EXACT && scale <= POWER_MAX;
    // The conversion of 128 bits and `powi` are calls, and take several times as long as the division.
    if let (true, Ok(unscaled), Some(power)) = (exact, i64::try_from(unscaled), POWERS.get(scale as usize)) {
        return unscaled as f64 / power;
    }
    if exact || precision <= 18 {
        return unscaled as f64 / 10f64.powi(i32::from(scale));
    }
    format!("{unscaled}e-{scale}").parse().unwrap_or(f64::NAN)
}

fn arrow_cast(array: &ArrayRef, to: &DataType, safe: bool) -> KernelResult {
    let options = CastOptions {
        safe,
        ..CastOptions::default()
    };
    cast_with_options(array, to, &options).map_err(FunctionError::from)
}

/// Reads every string; an invalid one fails, or is NULL with `is_try`.
fn read<T>(
    array: &ArrayRef,
    to: &DataType,
    is_try: bool,
    f: impl Fn(&str) -> Option<T>,
) -> Result<Vec<Option<T>>, FunctionError> {
    let mut out = Vec::with_capacity(array.len());
    for text in strings(array) {
        let Some(text) = text else {
            out.push(None);
            continue;
        };
        // Flink rejects a timestamp with surrounding spaces, and a date may have them where no time follows.
        let keeps_spaces = matches!(to, DataType::Timestamp(..) | DataType::Date32);
        let value = f(if keeps_spaces { text } else { text.trim() });
        if value.is_none() && !is_try {
            return Err(FunctionError::InvalidArgument(format!(
                "cannot cast '{text}' to {}, for which TRY_CAST returns NULL",
                types::name(to)
            )));
        }
        out.push(value);
    }
    Ok(out)
}

fn from_text(array: &ArrayRef, to: &DataType, is_try: bool, zone: Zone) -> KernelResult {
    let instants = |f: fn(&str) -> Option<NaiveDateTime>| {
        read(array, to, is_try, f).and_then(|values| time::from_locals(values.into_iter(), to, zone))
    };
    Ok(match to {
        DataType::Boolean => Arc::new(BooleanArray::from(read(array, to, is_try, parse_bool)?)),
        DataType::Int8 => Arc::new(Int8Array::from(read(array, to, is_try, parse_integer)?)),
        DataType::Int16 => Arc::new(Int16Array::from(read(array, to, is_try, parse_integer)?)),
        DataType::Int32 => Arc::new(Int32Array::from(read(array, to, is_try, parse_integer)?)),
        DataType::Int64 => Arc::new(Int64Array::from(read(array, to, is_try, parse_integer)?)),
        DataType::Float32 => Arc::new(Float32Array::from(read(array, to, is_try, parse_float)?)),
        DataType::Float64 => Arc::new(Float64Array::from(read(array, to, is_try, parse_float)?)),
        DataType::Decimal128(p, s) => {
            let values = read(array, to, is_try, |text| {
                match try_parse_decimal(text.as_bytes(), *p, (*s).into()) {
                    Err(DecimalError::Invalid) => None,
                    // A number that is out of range is NULL.
                    number => Some(number.ok()),
                }
            })?;
            Arc::new(
                Decimal128Array::from_iter(values.into_iter().map(Option::flatten))
                    .with_data_type(to.clone()),
            )
        }
        DataType::Binary => Arc::new(
            array
                .as_string::<i32>()
                .iter()
                .map(|t| t.map(str::as_bytes))
                .collect::<BinaryArray>(),
        ),
        DataType::Date32 => instants(|t| Some(parse_date(t)?.and_time(chrono::NaiveTime::MIN)))?,
        DataType::Time32(_) => {
            instants(|t| Some(DateTime::UNIX_EPOCH.date_naive().and_time(parse_time(t)?)))?
        }
        DataType::Timestamp(..) => instants(parse_timestamp)?,
        other => {
            return Err(FunctionError::Internal(format!(
                "cannot cast STRING to {}",
                types::name(other)
            )));
        }
    })
}

fn parse_bool(text: &str) -> Option<bool> {
    let is_one_of = |words: [&str; 5]| words.iter().any(|word| word.eq_ignore_ascii_case(text));
    let is_true = is_one_of(["t", "true", "y", "yes", "1"]);
    (is_true || is_one_of(["f", "false", "n", "no", "0"])).then_some(is_true)
}

pub(super) fn parse_float<T: std::str::FromStr>(text: &str) -> Option<T> {
    may_be_float(text.as_bytes()).then(|| text.parse().ok())?
}

/// A whole number; a fraction is checked and truncated.
fn parse_integer<T: std::str::FromStr>(text: &str) -> Option<T> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    if !fraction.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    whole.parse().ok()
}

fn to_text(array: &ArrayRef, zone: Zone) -> KernelResult {
    let rows = 0..array.len();
    let texts: StringArray = match array.data_type() {
        DataType::Boolean => array
            .as_boolean()
            .iter()
            .map(|b| b.map(|b| if b { "TRUE" } else { "FALSE" }))
            .collect(),
        DataType::Float32 => return float_texts(array.as_primitive::<Float32Type>()),
        DataType::Float64 => return float_texts(array.as_primitive::<Float64Type>()),
        DataType::Timestamp(unit, _) => {
            let digits = types::precision(*unit);
            return write_ascii(array.len(), |i, out| {
                time::local_at(array, i, zone).map(|at| java_time::write_timestamp(out, at, digits))
            });
        }
        DataType::Date32 => {
            return write_ascii(array.len(), |i, out| {
                time::instant_at(array, i).map(|at| java_time::write_date(out, at.date()))
            });
        }
        // TIME(0) and TIME(3) are one type here: a fraction is written if there is one.
        DataType::Time32(_) => rows
            .map(|i| {
                let time = time::instant_at(array, i)?.time();
                if time.nanosecond() == 0 {
                    return Some(java_time::format_time(time, 0));
                }
                Some(java_time::format_time(time, 3).trim_end_matches('0').to_owned())
            })
            .collect(),
        DataType::Binary => array
            .as_binary::<i32>()
            .iter()
            .map(|b| b.map(|b| String::from_utf8_lossy(b).into_owned()))
            .collect(),
        _ => return arrow_cast(array, &DataType::Utf8, false),
    };
    Ok(Arc::new(texts))
}

/// Strings from the writers that the formats use, which append ASCII to bytes.
fn write_ascii(rows: usize, write: impl Fn(usize, &mut Vec<u8>) -> Option<()>) -> KernelResult {
    let mut bytes = Vec::new();
    write_text(rows, |row, out| {
        bytes.clear();
        write(row, &mut bytes)?;
        std::str::from_utf8(&bytes).ok().map(|text| out.push_str(text))
    })
}

/// FLOAT or DOUBLE as Java prints them: `0.1`, `100.0`, `1.0E10`.
fn float_texts(values: impl ArrayAccessor<Item: Float> + Copy) -> KernelResult {
    write_ascii(values.len(), |i, out| {
        value_at(values, i).map(|value| write_float(out, value, TieRounding::AwayFromZero))
    })
}

/// Numbers as integers: Java's narrowing.
fn to_integer(array: &ArrayRef, to: &DataType) -> KernelResult {
    let wide: Int64Array = match array.data_type() {
        DataType::Int8 => array.as_primitive::<Int8Type>().unary(i64::from),
        DataType::Int16 => array.as_primitive::<Int16Type>().unary(i64::from),
        DataType::Int32 => array.as_primitive::<Int32Type>().unary(i64::from),
        DataType::Int64 => array.as_primitive::<Int64Type>().clone(),
        DataType::Float32 => array
            .as_primitive::<Float32Type>()
            .unary(|x| saturate(f64::from(x), to)),
        DataType::Float64 => array.as_primitive::<Float64Type>().unary(|x| saturate(x, to)),
        DataType::Decimal128(_, s) => {
            let one = 10i128.pow(u32::from(s.unsigned_abs()));
            array.as_primitive::<Decimal128Type>().unary(|x| (x / one) as i64)
        }
        other => {
            return Err(FunctionError::Internal(format!(
                "expected a number, found {other}"
            )));
        }
    };
    Ok(match to {
        DataType::Int8 => Arc::new(wide.unary::<_, Int8Type>(|x| x as i8)),
        DataType::Int16 => Arc::new(wide.unary::<_, Int16Type>(|x| x as i16)),
        DataType::Int32 => Arc::new(wide.unary::<_, Int32Type>(|x| x as i32)),
        _ => Arc::new(wide),
    })
}

fn saturate(x: f64, to: &DataType) -> i64 {
    if *to == DataType::Int64 {
        x as i64
    } else {
        i64::from(x as i32)
    }
}

/// Rounds the shortest decimal form of a double, as BigDecimal does: 1.005 becomes 1.01, though the double is less.
fn float_to_decimal(array: &ArrayRef, precision: u8, scale: i8) -> KernelResult {
    let doubles = arrow_cast(array, &DataType::Float64, false)?;
    let values: &[f64] = doubles.as_primitive::<Float64Type>().values();
    let unscaled = |row: usize| {
        let as_text =
            || try_parse_decimal(format!("{:e}", values[row]).as_bytes(), precision, scale.into()).ok();
        let short = float_rounding::unscaled(values[row], scale.into(), false);
        short.map(i128::from).or_else(as_text)
    };
    Ok(decimals(
        values.len(),
        array.nulls().cloned(),
        (precision, scale),
        unscaled,
    ))
}

fn to_boolean(array: &ArrayRef) -> KernelResult {
    let doubles = arrow_cast(array, &DataType::Float64, false)?;
    let values: BooleanArray = doubles
        .as_primitive::<Float64Type>()
        .iter()
        .map(|x| x.map(|x| x != 0.0))
        .collect();
    Ok(Arc::new(values))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_are_widened_as_arrow_does_it() -> Result<(), FunctionError> {
        use DataType::{Decimal128, Float64, Int64};
        let values = [
            Some(0),
            Some(i32::MIN),
            None,
            Some(-999),
            Some(1000),
            Some(i32::MAX),
        ];
        let array: ArrayRef = Arc::new(Int32Array::from(values.to_vec()).slice(1, 5));
        for to in [
            Int64,
            Float64,
            Decimal128(10, 0),
            Decimal128(5, 2),
            Decimal128(38, 18),
            Decimal128(38, 30),
        ] {
            let (own, arrows) = (
                convert(&array, &to, false, Zone::UTC)?,
                arrow_cast(&array, &to, true)?,
            );
            assert_eq!(own.to_data(), arrows.to_data(), "{to}");
        }
        Ok(())
    }

    #[test]
    fn integers_are_read_with_their_fraction_truncated() {
        assert_eq!(parse_integer::<i32>("42.9"), Some(42));
        assert_eq!(parse_integer::<i32>("42.x"), None);
        assert_eq!(parse_integer::<i8>("300"), None);
    }
}
