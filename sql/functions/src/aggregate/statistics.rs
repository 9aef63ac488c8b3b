//! Variances, standard deviations and percentiles.

use super::{AggregateSite, udf};
use crate::error::Result;
use crate::registry::{Category, aggregate};
use crate::types::{self, SqlType};
use crate::typing::{self, Typed};
use crate::{BoundFunction, Invocation, KernelResult};
use DispersionMeasure::{StandardDeviation, Variance};
use Estimator::{Population, Sample};
use arrow::array::{AsArray, Float64Array};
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
        aggregate(
            "PERCENTILE",
            "PERCENTILE(number, fraction DOUBLE or ARRAY<DOUBLE> [, frequency BIGINT])",
            super::percentile::bind,
        )
            .fallible()
            .doc("Returns the exact percentile for each fraction from 0 to 1, interpolated between the two nearest values. \
                  Each value counts `frequency` times.")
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
    let value = typing::coerce_atomic(value, &DataType::Float64)?;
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
        other => typing::cast_to(dispersion, &SqlType::plain(other), false),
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
