//! Aggregates that are functions of the list of a group's values.

use super::json::write::{braces, brackets};
use super::nested::{self, Lists};
use super::{Call, Evaluated, collect_text, int_at, string_at};
use arrow::array::{Array, AsArray, Float64Array, Int32Array};
use arrow::datatypes::Float64Type;
use std::collections::BTreeMap;
use std::sync::Arc;

/// `COLLECT`: each value that is not NULL with its number.
pub(crate) fn multiset(call: &Call<'_>) -> Evaluated {
    let lists = Lists::of(&call.args[0])?;
    let identities = nested::identities(&lists.values)?;
    let (mut lengths, mut places, mut counts) = (Vec::new(), Vec::new(), Vec::new());
    for range in lists.ranges() {
        // In one order, whatever that of the rows was: equal multisets are equal maps.
        let mut counted = BTreeMap::new();
        for place in range
            .unwrap_or_default()
            .filter(|place| lists.values.is_valid(*place))
        {
            counted.entry(&identities[place]).or_insert((place, 0)).1 += 1;
        }
        lengths.push(Some(counted.len()));
        for (place, count) in counted.into_values() {
            places.push(Some(place));
            counts.push(count);
        }
    }
    let values = Lists::new(&lengths, nested::pick(&lists.values, places.into_iter())?);
    values.maps(&(Arc::new(Int32Array::from(counts)) as _), call.result)
}

/// The reverse: each value of a multiset as often as it is there.
pub(crate) fn elements(call: &Call<'_>) -> Evaluated {
    let multisets = Lists::of(&call.args[0])?;
    let (values, counts) = multisets.entries();
    let copies = |place| std::iter::repeat_n((0, place), int_at(counts, place).unwrap_or(0).max(0) as usize);
    let rows = multisets
        .ranges()
        .map(|range| Some(range?.flat_map(copies).collect()));
    Lists::gather(&[values], rows)?.arrays(call.result)
}

/// `JSON_ARRAYAGG` of values that are JSON already. `params[0]` = 1 is NULL ON NULL.
pub(crate) fn json_array(call: &Call<'_>) -> Evaluated {
    let lists = Lists::of(&call.args[0])?;
    let value = |place| string_at(&lists.values, place).or((call.params[0] == 1).then_some("null"));
    collect_text(call, |row| {
        Some(brackets(
            &lists
                .range(row)
                .unwrap_or_default()
                .filter_map(value)
                .collect::<Vec<_>>(),
        ))
    })
}

/// `JSON_OBJECTAGG` of ROWs of a key and such a value. Of equal keys the last one's value counts.
pub(crate) fn json_object(call: &Call<'_>) -> Evaluated {
    let lists = Lists::of(&call.args[0])?;
    let (keys, values) = lists.entries();
    if keys.null_count() > 0 {
        return Err("a key of JSON_OBJECTAGG is NULL: leave such rows out with FILTER or WHERE".into());
    }
    let member = |place| {
        string_at(keys, place).zip(string_at(values, place).or((call.params[0] == 1).then_some("null")))
    };
    collect_text(call, |row| {
        Some(braces(
            lists.range(row).unwrap_or_default().filter_map(member).collect(),
        ))
    })
}

/// `PERCENTILE` of DOUBLEs, between the two nearest values. The second argument is a fraction, or an array of them.
pub(crate) fn percentile(call: &Call<'_>) -> Evaluated {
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
        let present = range.unwrap_or_default().filter(|place| values.is_valid(*place));
        let mut sorted: Vec<f64> = present.map(|place| values.value(place)).collect();
        sorted.sort_by(f64::total_cmp);
        let of_row = of_row.filter(|_| !sorted.is_empty());
        lengths.push(of_row.as_ref().map(ExactSizeIterator::len));
        for fraction in of_row.unwrap_or_default().map(|place| wanted.value(place)) {
            if !(0.0..=1.0).contains(&fraction) {
                return Err(format!("the percentage of PERCENTILE is 0 to 1, not {fraction}"));
            }
            let place = fraction * (sorted.len() - 1) as f64;
            let (below, above) = (sorted[place.floor() as usize], sorted[place.ceil() as usize]);
            results.push(if below == above {
                below
            } else {
                (place.ceil() - place) * below + place.fract() * above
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
