//! Variances, standard deviations and percentiles.

use super::{AggregateSite, udf};
use crate::bind::{Typed, operator};
use crate::error::Result;
use crate::functions::nested::{self, Lists};
use crate::functions::registry::{Category, aggregate};
use crate::functions::{BoundFunction, FunctionError, Invocation, KernelResult};
use crate::types::{self, SqlType};
use DispersionMeasure::{StandardDeviation, Variance};
use Estimator::{Population, Sample};
use arrow::array::{Array, AsArray, Float64Array};
use arrow::datatypes::{DataType, Float64Type, Int64Type};
use holdfast_dataflow::operator::AggregateFunction;
use std::sync::Arc;

#[rustfmt::skip]
pub(crate) const CATEGORY: Category = Category {
    title: "Statistical aggregate functions",
    functions: &[
        aggregate("VAR_POP", "VAR_POP(number)", |site| bind_dispersion(site, Variance, Population))
            .doc("Returns the population variance, in the type of `AVG`.")
            .example("VAR_POP(n)", "6"),
        aggregate("VAR_SAMP", "VAR_SAMP(number)", |site| bind_dispersion(site, Variance, Sample))
            .aliases(&["VARIANCE"])
            .doc("Returns the sample variance, in the type of `AVG`.")
            .example("VAR_SAMP(n)", "9"),
        aggregate("STDDEV_POP", "STDDEV_POP(number)", |site| bind_dispersion(site, StandardDeviation, Population))
            .doc("Returns the population standard deviation, in the type of `AVG`.")
            .example("ROUND(STDDEV_POP(CAST(n AS DOUBLE)), 3)", "2.449"),
        aggregate("STDDEV_SAMP", "STDDEV_SAMP(number)", |site| bind_dispersion(site, StandardDeviation, Sample))
            .aliases(&["STDDEV"])
            .doc("Returns the sample standard deviation, in the type of `AVG`.")
            .example("STDDEV_SAMP(n)", "3"),
        aggregate("PERCENTILE", "PERCENTILE(number, fraction DOUBLE or ARRAY<DOUBLE>)", bind_percentile)
            .fallible()
            .doc("Returns the exact percentile for each fraction from 0 to 1, interpolated between the two nearest values.")
            .example("PERCENTILE(n, 0.25)", "2.5"),
    ],
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum DispersionMeasure {
    Variance,
    StandardDeviation,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Estimator {
    Population,
    Sample,
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Dispersion {
    measure: DispersionMeasure,
    estimator: Estimator,
    /// Whether the result is then cast to an integer.
    is_truncated: bool,
}

/// Computes the measure from the sum of the squared deviations and the number of values.
fn bind_dispersion(
    site: &mut AggregateSite<'_>,
    measure: DispersionMeasure,
    estimator: Estimator,
) -> Result<Typed> {
    let value = site.value()?;
    let name = site.call.name;
    let result =
        udf::result_type(AggregateFunction::Avg, &value.ty).ok_or_else(|| udf::invalid_type(name, &value))?;
    let value = operator::coerce(value, &DataType::Float64)?;
    let squares = site
        .input
        .aggregate(AggregateFunction::SquaredDeviations, Some(value.clone()))?;
    let count = site.input.aggregate(AggregateFunction::Count, Some(value))?;
    let parameters = Dispersion {
        measure,
        estimator,
        is_truncated: types::is_integer(&result),
    };
    let function = BoundFunction::with_parameters(name, DataType::Float64, parameters, dispersion);
    let dispersion = Typed::call(function, vec![squares, count], site.call.pos);
    Ok(match result {
        DataType::Float64 => dispersion,
        other => operator::cast_to(dispersion, &SqlType::plain(other), false),
    })
}

fn dispersion(call: &Invocation<'_>, parameters: &Dispersion) -> KernelResult {
    let squares = call.args[0].as_primitive::<Float64Type>().iter();
    let values = squares
        .zip(call.args[1].as_primitive::<Int64Type>())
        .map(|(squares, count)| {
            let degrees_of_freedom =
                Some(count? - i64::from(parameters.estimator == Sample)).filter(|degrees| *degrees > 0)?;
            let variance = squares? / degrees_of_freedom as f64;
            let value = match parameters.measure {
                Variance => variance,
                StandardDeviation => variance.sqrt(),
            };
            // An integral result that is slightly too small after rounding must not be truncated to the integer below.
            Some(if parameters.is_truncated {
                value + 1e-9
            } else {
                value
            })
        });
    Ok(Arc::new(values.collect::<Float64Array>()))
}

fn bind_percentile(site: &mut AggregateSite<'_>) -> Result<Typed> {
    let call = site.call;
    let [value, fraction]: [Typed; 2] = site.values()?.try_into().map_err(|_| call.wrong_count())?;
    let result = match fraction.ty.is_nested() {
        true => holdfast_dataflow::nested::array(DataType::Float64),
        false => DataType::Float64,
    };
    if !types::is_numeric(&value.ty) || !types::implicit(&fraction.ty, &result) {
        return Err(call.invalid(call.pos, "invalid argument types"));
    }
    let list = site.list_of(operator::coerce(value, &DataType::Float64)?)?;
    let args = vec![list, operator::coerce(fraction, &result)?];
    Ok(Typed::call(call.function(result, percentile), args, call.pos))
}

/// `PERCENTILE` of DOUBLEs, between the two nearest values. The second argument is a fraction, or an array of them.
fn percentile(call: &Invocation<'_>) -> KernelResult {
    let lists = Lists::of(&call.args[0])?;
    let fractions = match call.result.is_nested() {
        true => Lists::of(&call.args[1])?,
        false => Lists::new(&vec![Some(1); call.rows], Arc::clone(&call.args[1])),
    };
    let (values, wanted) = (
        lists.values.as_primitive::<Float64Type>(),
        fractions.values.as_primitive::<Float64Type>(),
    );
    let (mut lengths, mut results) = (Vec::new(), Vec::new());
    for (range, of_row) in lists.ranges().zip(fractions.ranges()) {
        let present = range.unwrap_or_default().filter(|index| values.is_valid(*index));
        let mut sorted: Vec<f64> = present.map(|index| values.value(index)).collect();
        sorted.sort_by(f64::total_cmp);
        let of_row = of_row.filter(|_| !sorted.is_empty());
        lengths.push(of_row.as_ref().map(ExactSizeIterator::len));
        for fraction in of_row.unwrap_or_default().map(|index| wanted.value(index)) {
            if !(0.0..=1.0).contains(&fraction) {
                return Err(FunctionError::InvalidArgument(format!(
                    "invalid percentage {fraction} for PERCENTILE; expected 0 to 1"
                )));
            }
            let index = fraction * (sorted.len() - 1) as f64;
            let (below, above) = (sorted[index.floor() as usize], sorted[index.ceil() as usize]);
            results.push(if below == above {
                below
            } else {
                (index.ceil() - index) * below + index.fract() * above
            });
        }
    }
    let results = Lists::new(&lengths, Arc::new(Float64Array::from(results)));
    match call.result.is_nested() {
        true => results.arrays(call.result),
        false => nested::pick(
            &results.values,
            results.ranges().map(|range| range.map(|range| range.start)),
        ),
    }
}
