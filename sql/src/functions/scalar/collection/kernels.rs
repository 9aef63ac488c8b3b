//! The kernels of the array and map functions. Among elements, NULL is an ordinary value that equals itself.

use crate::functions::nested::{self, Lists, identities, pick};
use crate::functions::{FunctionError, Invocation, KernelResult, collect_text, floats, int_at, string_at};
use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Int32Array};
use arrow::datatypes::DataType;
use std::cmp::Ordering;
use std::collections::HashSet;
use std::ops::Range;
use std::sync::Arc;

pub(super) fn cardinality(call: &Invocation<'_>) -> KernelResult {
    let lengths: Int32Array = Lists::of(&call.args[0])?
        .ranges()
        .map(|range| Some(range?.len() as i32))
        .collect();
    Ok(Arc::new(lengths))
}

/// `ELEMENT`: the only one, or NULL.
pub(super) fn element(call: &Invocation<'_>) -> KernelResult {
    let lists = Lists::of(&call.args[0])?;
    if let Some(many) = lists.ranges().flatten().find(|range| range.len() > 1) {
        return Err(FunctionError::InvalidArgument(format!(
            "the array has {} elements, but ELEMENT allows at most one; use array[1]",
            many.len()
        )));
    }
    pick(&lists.values, lists.ranges().map(|range| range?.next()))
}

/// The position of the second argument in the first, from 1; 0 if it is not found.
fn positions(call: &Invocation<'_>) -> Result<Vec<Option<i32>>, FunctionError> {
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

pub(super) fn contains(call: &Invocation<'_>) -> KernelResult {
    Ok(Arc::new(
        positions(call)?
            .into_iter()
            .map(|n| Some(n? > 0))
            .collect::<BooleanArray>(),
    ))
}

pub(super) fn position(call: &Invocation<'_>) -> KernelResult {
    let positions = positions(call)?.into_iter().enumerate();
    Ok(Arc::new(
        positions
            .map(|(row, n)| n.filter(|_| call.args[1].is_valid(row)))
            .collect::<Int32Array>(),
    ))
}

/// Arrays of those elements that `choose` names for each row.
fn chosen(
    call: &Invocation<'_>,
    lists: &Lists,
    choose: impl Fn(usize, Range<usize>) -> Option<Vec<usize>>,
) -> KernelResult {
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

pub(super) fn reverse(call: &Invocation<'_>) -> KernelResult {
    chosen(call, &Lists::of(&call.args[0])?, |_, range| {
        Some(range.rev().collect())
    })
}

pub(super) fn remove(call: &Invocation<'_>) -> KernelResult {
    let lists = Lists::of(&call.args[0])?;
    let (values, unwanted) = (identities(&lists.values)?, identities(&call.args[1])?);
    chosen(call, &lists, |row, range| {
        Some(range.filter(|i| values[*i] != unwanted[row]).collect())
    })
}

/// `ARRAY_SLICE(array, first [, last])`: from 1, negative from the end; 0 is the first, too.
pub(super) fn slice(call: &Invocation<'_>) -> KernelResult {
    chosen(call, &Lists::of(&call.args[0])?, |row, range| {
        let length = range.len() as i64;
        let position = |n: i32| {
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
                .take(position(last))
                .skip(position(int_at(&call.args[1], row)?).saturating_sub(1))
                .collect(),
        )
    })
}

/// The elements of all arguments, one after the other.
fn joined(call: &Invocation<'_>) -> Result<Lists, FunctionError> {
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

pub(super) fn concat(call: &Invocation<'_>) -> KernelResult {
    joined(call)?.arrays(call.result)
}

/// `ARRAY_DISTINCT` and `ARRAY_UNION`.
pub(super) fn distinct(call: &Invocation<'_>) -> KernelResult {
    let lists = joined(call)?;
    let values = identities(&lists.values)?;
    chosen(call, &lists, |_, range| {
        let mut seen = HashSet::new();
        Some(range.filter(|i| seen.insert(&values[*i])).collect())
    })
}

pub(super) fn intersect(call: &Invocation<'_>) -> KernelResult {
    filter_by_other(call, true)
}

pub(super) fn except(call: &Invocation<'_>) -> KernelResult {
    filter_by_other(call, false)
}

/// The distinct elements of the first array that the second one has, or those that it lacks.
fn filter_by_other(call: &Invocation<'_>, shared: bool) -> KernelResult {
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

pub(super) fn append(call: &Invocation<'_>) -> KernelResult {
    add(call, true)
}

pub(super) fn prepend(call: &Invocation<'_>) -> KernelResult {
    add(call, false)
}

fn add(call: &Invocation<'_>, at_end: bool) -> KernelResult {
    let lists = Lists::of(&call.args[0])?;
    let picks = |row| {
        let mut picks: Vec<_> = lists.range(row)?.map(|i| (0, i)).collect();
        picks.insert(if at_end { picks.len() } else { 0 }, (1, row));
        Some(picks)
    };
    Lists::gather(&[&lists.values, &call.args[1]], (0..call.rows).map(picks))?.arrays(call.result)
}

/// `ARRAY_SORT(array [, ascending [, nulls first]])`; by default NULL is the least.
pub(super) fn sort(call: &Invocation<'_>) -> KernelResult {
    let lists = Lists::of(&call.args[0])?;
    let order = floats::comparator(&lists.values, &lists.values)?;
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

pub(super) fn max(call: &Invocation<'_>) -> KernelResult {
    extreme(call, Ordering::Greater)
}

pub(super) fn min(call: &Invocation<'_>) -> KernelResult {
    extreme(call, Ordering::Less)
}

/// Skips NULLs.
fn extreme(call: &Invocation<'_>, better: Ordering) -> KernelResult {
    let lists = Lists::of(&call.args[0])?;
    let order = floats::comparator(&lists.values, &lists.values)?;
    let best = |best, next| if order(next, best) == better { next } else { best };
    pick(
        &lists.values,
        lists
            .ranges()
            .map(|range| range?.filter(|i| lists.values.is_valid(*i)).reduce(best)),
    )
}

/// `ARRAY_JOIN(array, delimiter [, text for NULL])`
pub(super) fn join(call: &Invocation<'_>) -> KernelResult {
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

pub(super) fn map_keys(call: &Invocation<'_>) -> KernelResult {
    entry_field(call, 0)
}

pub(super) fn map_values(call: &Invocation<'_>) -> KernelResult {
    entry_field(call, 1)
}

fn entry_field(call: &Invocation<'_>, index: usize) -> KernelResult {
    let maps = Lists::of(&call.args[0])?;
    maps.with(nested::field(&maps.values, index)?).arrays(call.result)
}

pub(super) fn map_entries(call: &Invocation<'_>) -> KernelResult {
    let DataType::List(entry) = call.result else {
        return Err(FunctionError::Internal(format!(
            "expected an ARRAY, found {}",
            call.result
        )));
    };
    let maps = Lists::of(&call.args[0])?;
    let entries = nested::rows(
        maps.values.as_struct().columns().to_vec(),
        None,
        entry.data_type(),
    )?;
    maps.with(entries).arrays(call.result)
}

pub(super) fn map_union(call: &Invocation<'_>) -> KernelResult {
    let all = joined(call)?;
    let (keys, values) = all.entries();
    all.with(Arc::clone(keys)).maps(values, call.result)
}

pub(super) fn map_from_arrays(call: &Invocation<'_>) -> KernelResult {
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
        return Err(FunctionError::InvalidArgument(format!(
            "the arrays differ in length: {} keys and {} values",
            keys.len(),
            values.len()
        )));
    }
    let lengths: Vec<_> = pairs().map(|pair| Some(pair?.0.len())).collect();
    let all_keys = pick(&keys.values, pairs().flatten().flat_map(|pair| pair.0).map(Some))?;
    let all_values = pick(
        &values.values,
        pairs().flatten().flat_map(|pair| pair.1).map(Some),
    )?;
    Lists::new(&lengths, all_keys).maps(&all_values, call.result)
}
