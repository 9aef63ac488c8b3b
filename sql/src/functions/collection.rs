//! Functions over arrays and maps. Among elements NULL is a value like any other, and equal to itself.

use super::nested::{self, Lists, identities, pick};
use super::{Call, Evaluated, collect_text, int_at, string_at};
use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Int32Array};
use arrow::datatypes::DataType;
use std::cmp::Ordering;
use std::collections::HashSet;
use std::ops::Range;
use std::sync::Arc;

pub(crate) fn cardinality(call: &Call<'_>) -> Evaluated {
    let lengths: Int32Array = Lists::of(&call.args[0])?
        .ranges()
        .map(|range| Some(range?.len() as i32))
        .collect();
    Ok(Arc::new(lengths))
}

/// `ELEMENT`: the only one, or NULL.
pub(crate) fn element(call: &Call<'_>) -> Evaluated {
    let lists = Lists::of(&call.args[0])?;
    if let Some(many) = lists.ranges().flatten().find(|range| range.len() > 1) {
        return Err(format!(
            "the array has {} elements, ELEMENT takes one at most: write array[1]",
            many.len()
        ));
    }
    pick(&lists.values, lists.ranges().map(|range| range?.next()))
}

/// Where the second argument stands in the first, from 1; 0 if nowhere.
fn positions(call: &Call<'_>) -> Result<Vec<Option<i32>>, String> {
    let lists = Lists::of(&call.args[0])?;
    let (values, wanted) = (identities(&lists.values)?, identities(&call.args[1])?);
    let position = |row| {
        Some(
            lists
                .range(row)?
                .position(|i| values[i] == wanted[row])
                .map_or(0, |n| n as i32 + 1),
        )
    };
    Ok((0..call.rows).map(position).collect())
}

pub(crate) fn contains(call: &Call<'_>) -> Evaluated {
    Ok(Arc::new(
        positions(call)?
            .into_iter()
            .map(|n| Some(n? > 0))
            .collect::<BooleanArray>(),
    ))
}

pub(crate) fn position(call: &Call<'_>) -> Evaluated {
    let positions = positions(call)?.into_iter().enumerate();
    Ok(Arc::new(
        positions
            .map(|(row, n)| n.filter(|_| call.args[1].is_valid(row)))
            .collect::<Int32Array>(),
    ))
}

/// Arrays of those elements that `choose` names for each row.
fn chosen(
    call: &Call<'_>,
    lists: &Lists,
    choose: impl Fn(usize, Range<usize>) -> Option<Vec<usize>>,
) -> Evaluated {
    let picks = |row| {
        Some(
            choose(row, lists.range(row)?)?
                .into_iter()
                .map(|i| (0, i))
                .collect(),
        )
    };
    Lists::gather(&[&lists.values], (0..call.rows).map(picks))?.arrays(call.result)
}

pub(crate) fn reverse(call: &Call<'_>) -> Evaluated {
    chosen(call, &Lists::of(&call.args[0])?, |_, range| {
        Some(range.rev().collect())
    })
}

pub(crate) fn remove(call: &Call<'_>) -> Evaluated {
    let lists = Lists::of(&call.args[0])?;
    let (values, unwanted) = (identities(&lists.values)?, identities(&call.args[1])?);
    chosen(call, &lists, |row, range| {
        Some(range.filter(|i| values[*i] != unwanted[row]).collect())
    })
}

/// `ARRAY_SLICE(array, first [, last])`: from 1, negative from the end; 0 is the first, too.
pub(crate) fn slice(call: &Call<'_>) -> Evaluated {
    chosen(call, &Lists::of(&call.args[0])?, |row, range| {
        let length = range.len() as i64;
        let place = |n: i32| {
            if n < 0 {
                (i64::from(n) + length + 1).max(0) as usize
            } else {
                n.max(1) as usize
            }
        };
        let last = call
            .args
            .get(2)
            .map_or(Some(i32::MAX), |last| int_at(last, row))?;
        Some(
            range
                .take(place(last))
                .skip(place(int_at(&call.args[1], row)?).saturating_sub(1))
                .collect(),
        )
    })
}

/// The elements of all arguments, one after the other.
fn joined(call: &Call<'_>) -> Result<Lists, String> {
    let all = call.args.iter().map(Lists::of).collect::<Result<Vec<_>, _>>()?;
    let picks = |row| {
        let mut picks = Vec::new();
        for (source, lists) in all.iter().enumerate() {
            picks.extend(lists.range(row)?.map(|i| (source, i)));
        }
        Some(picks)
    };
    let sources: Vec<&ArrayRef> = all.iter().map(|lists| &lists.values).collect();
    Lists::gather(&sources, (0..call.rows).map(picks))
}

pub(crate) fn concat(call: &Call<'_>) -> Evaluated {
    joined(call)?.arrays(call.result)
}

/// `ARRAY_DISTINCT` and `ARRAY_UNION`.
pub(crate) fn distinct(call: &Call<'_>) -> Evaluated {
    let lists = joined(call)?;
    let values = identities(&lists.values)?;
    chosen(call, &lists, |_, range| {
        let mut seen = HashSet::new();
        Some(range.filter(|i| seen.insert(&values[*i])).collect())
    })
}

/// The distinct elements of the first array that the second one has, or those that it lacks.
pub(crate) fn sift(call: &Call<'_>, shared: bool) -> Evaluated {
    let (lists, others) = (Lists::of(&call.args[0])?, Lists::of(&call.args[1])?);
    let (values, other_values) = (identities(&lists.values)?, identities(&others.values)?);
    chosen(call, &lists, |row, range| {
        let other: HashSet<_> = other_values[others.range(row)?].iter().collect();
        let mut seen = HashSet::new();
        Some(
            range
                .filter(|i| other.contains(&values[*i]) == shared && seen.insert(&values[*i]))
                .collect(),
        )
    })
}

/// `ARRAY_APPEND` and `ARRAY_PREPEND`.
pub(crate) fn add(call: &Call<'_>, at_end: bool) -> Evaluated {
    let lists = Lists::of(&call.args[0])?;
    let picks = |row| {
        let mut picks: Vec<_> = lists.range(row)?.map(|i| (0, i)).collect();
        picks.insert(if at_end { picks.len() } else { 0 }, (1, row));
        Some(picks)
    };
    Lists::gather(&[&lists.values, &call.args[1]], (0..call.rows).map(picks))?.arrays(call.result)
}

/// `ARRAY_SORT(array [, ascending [, nulls first]])`; by default NULL is the least.
pub(crate) fn sort(call: &Call<'_>) -> Evaluated {
    let lists = Lists::of(&call.args[0])?;
    let order = super::floats::comparator(&lists.values, &lists.values)?;
    chosen(call, &lists, |row, range| {
        let flag = |n: usize, default| match call.args.get(n) {
            Some(flags) => flags.is_valid(row).then(|| flags.as_boolean().value(row)),
            None => Some(default),
        };
        let ascending = flag(1, true)?;
        let (nulls, mut values): (Vec<usize>, Vec<usize>) = range.partition(|i| lists.values.is_null(*i));
        values.sort_by(|a, b| if ascending { order(*a, *b) } else { order(*b, *a) });
        Some(
            if flag(2, ascending)? {
                [nulls, values]
            } else {
                [values, nulls]
            }
            .concat(),
        )
    })
}

/// `ARRAY_MAX` and `ARRAY_MIN`, which pass over NULL.
pub(crate) fn extreme(call: &Call<'_>, better: Ordering) -> Evaluated {
    let lists = Lists::of(&call.args[0])?;
    let order = super::floats::comparator(&lists.values, &lists.values)?;
    let best = |best, next| if order(next, best) == better { next } else { best };
    pick(
        &lists.values,
        lists
            .ranges()
            .map(|range| range?.filter(|i| lists.values.is_valid(*i)).reduce(best)),
    )
}

/// `ARRAY_JOIN(array, delimiter [, text for NULL])`
pub(crate) fn join(call: &Call<'_>) -> Evaluated {
    let lists = Lists::of(&call.args[0])?;
    collect_text(call, |row| {
        let null = match call.args.get(2) {
            Some(null) => Some(string_at(null, row)?),
            None => None,
        };
        let texts: Vec<&str> = lists
            .range(row)?
            .filter_map(|i| string_at(&lists.values, i).or(null))
            .collect();
        Some(texts.join(string_at(&call.args[1], row)?))
    })
}

/// `MAP_KEYS` (0) and `MAP_VALUES` (1).
pub(crate) fn map_side(call: &Call<'_>, side: usize) -> Evaluated {
    let maps = Lists::of(&call.args[0])?;
    maps.with(nested::field(&maps.values, side)?).arrays(call.result)
}

pub(crate) fn map_entries(call: &Call<'_>) -> Evaluated {
    let DataType::List(entry) = call.result else {
        return Err(format!("{} is no ARRAY", call.result));
    };
    let maps = Lists::of(&call.args[0])?;
    let entries = nested::rows(
        maps.values.as_struct().columns().to_vec(),
        None,
        entry.data_type(),
    )?;
    maps.with(entries).arrays(call.result)
}

pub(crate) fn map_union(call: &Call<'_>) -> Evaluated {
    let all = joined(call)?;
    let (keys, values) = all.entries();
    all.with(Arc::clone(keys)).maps(values, call.result)
}

pub(crate) fn map_from_arrays(call: &Call<'_>) -> Evaluated {
    let (keys, values) = (Lists::of(&call.args[0])?, Lists::of(&call.args[1])?);
    let pairs = || {
        keys.ranges()
            .zip(values.ranges())
            .map(|(keys, values)| keys.zip(values))
    };
    if let Some((keys, values)) = pairs()
        .flatten()
        .find(|(keys, values)| keys.len() != values.len())
    {
        return Err(format!(
            "there are {} keys and {} values",
            keys.len(),
            values.len()
        ));
    }
    let lengths: Vec<_> = pairs().map(|pair| Some(pair?.0.len())).collect();
    let all_keys = pick(&keys.values, pairs().flatten().flat_map(|pair| pair.0).map(Some))?;
    let all_values = pick(
        &values.values,
        pairs().flatten().flat_map(|pair| pair.1).map(Some),
    )?;
    Lists::new(&lengths, all_keys).maps(&all_values, call.result)
}
