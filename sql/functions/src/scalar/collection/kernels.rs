//! The kernels of the array and map functions. Among elements, NULL is an ordinary value that equals itself.

use crate::identities::{Identities, IdentitySet};
use crate::nested::{self, Lists, pick};
use crate::text_column::{value_at, write_joined, write_text};
use crate::{FunctionError, Invocation, KernelResult, floats, int_at, strings};
use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Int32Array};
use arrow::datatypes::DataType;
use std::cmp::Ordering;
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
    let (values, wanted) = (Identities::of(&lists.values)?, Identities::of(&call.args[1])?);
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

/// Arrays of those elements that `choose` leaves in a list of the row's elements, in the order in which it leaves them.
fn chosen(
    call: &Invocation<'_>,
    lists: &Lists,
    mut choose: impl FnMut(usize, &mut Vec<usize>) -> Option<()>,
) -> KernelResult {
    let mut elements = Vec::new();
    let chosen = Lists::gather(&[&lists.values], call.rows, |row, picks| {
        elements.clear();
        elements.extend(lists.range(row)?);
        choose(row, &mut elements)?;
        picks.extend(elements.iter().map(|i| (0, *i)));
        Some(())
    });
    chosen?.arrays(call.result)
}

pub(super) fn reverse(call: &Invocation<'_>) -> KernelResult {
    chosen(call, &Lists::of(&call.args[0])?, |_, elements| {
        elements.reverse();
        Some(())
    })
}

pub(super) fn remove(call: &Invocation<'_>) -> KernelResult {
    let lists = Lists::of(&call.args[0])?;
    let (values, unwanted) = (Identities::of(&lists.values)?, Identities::of(&call.args[1])?);
    chosen(call, &lists, |row, elements| {
        elements.retain(|i| values[*i] != unwanted[row]);
        Some(())
    })
}

/// `ARRAY_SLICE(array, first [, last])`: from 1, negative from the end; 0 is the first, too.
pub(super) fn slice(call: &Invocation<'_>) -> KernelResult {
    chosen(call, &Lists::of(&call.args[0])?, |row, elements| {
        let length = elements.len() as i64;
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
        let skipped = position(int_at(&call.args[1], row)?).saturating_sub(1);
        elements.truncate(position(last));
        elements.drain(..skipped.min(elements.len()));
        Some(())
    })
}

/// The elements of all arguments, one after the other.
fn joined(call: &Invocation<'_>) -> Result<Lists, FunctionError> {
    let all = call.args.iter().map(Lists::of).collect::<Result<Vec<_>, _>>()?;
    let picks = |row, picks: &mut Vec<_>| {
        for (source, lists) in all.iter().enumerate() {
            picks.extend(lists.range(row)?.map(|i| (source, i)));
        }
        Some(())
    };
    let sources: Vec<&ArrayRef> = all.iter().map(|lists| &lists.values).collect();
    Lists::gather(&sources, call.rows, picks)
}

pub(super) fn concat(call: &Invocation<'_>) -> KernelResult {
    joined(call)?.arrays(call.result)
}

/// `ARRAY_DISTINCT` and `ARRAY_UNION`.
pub(super) fn distinct(call: &Invocation<'_>) -> KernelResult {
    let lists = joined(call)?;
    let values = Identities::of(&lists.values)?;
    let mut seen = IdentitySet::default();
    chosen(call, &lists, |_, elements| {
        seen.clear();
        elements.retain(|i| seen.insert(&values[*i]).is_none());
        Some(())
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
    let (values, other_values) = (Identities::of(&lists.values)?, Identities::of(&others.values)?);
    let mut other = IdentitySet::default();
    let mut seen = IdentitySet::default();
    chosen(call, &lists, |row, elements| {
        other.clear();
        for i in others.range(row)? {
            other.insert(&other_values[i]);
        }
        seen.clear();
        elements
            .retain(|i| other.find(&values[*i]).is_some() == shared && seen.insert(&values[*i]).is_none());
        Some(())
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
    let picks = |row, picks: &mut Vec<_>| {
        picks.extend(lists.range(row)?.map(|i| (0, i)));
        picks.insert(if at_end { picks.len() } else { 0 }, (1, row));
        Some(())
    };
    Lists::gather(&[&lists.values, &call.args[1]], call.rows, picks)?.arrays(call.result)
}

/// `ARRAY_SORT(array [, ascending [, nulls first]])`; by default NULL is the least.
pub(super) fn sort(call: &Invocation<'_>) -> KernelResult {
    let lists = Lists::of(&call.args[0])?;
    let order = floats::comparator(&lists.values, &lists.values)?;
    chosen(call, &lists, |row, elements| {
        let flag = |n: usize, default| match call.args.get(n) {
            Some(flags) => flags.is_valid(row).then(|| flags.as_boolean().value(row)),
            None => Some(default),
        };
        let ascending = flag(1, true)?;
        // The comparator puts NULLs first.
        elements.sort_unstable_by(|a, b| if ascending { order(*a, *b) } else { order(*b, *a) });
        let nulls = || elements.iter().filter(|i| lists.values.is_null(**i)).count();
        let moved = if flag(2, ascending)? == ascending {
            0
        } else {
            nulls()
        };
        if ascending {
            elements.rotate_left(moved);
        } else {
            elements.rotate_right(moved);
        }
        Some(())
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
    let (texts, delimiters) = (strings(&lists.values), strings(&call.args[1]));
    let replacements = call.args.get(2).map(strings);
    write_text(call.rows, |row, out| {
        let null = match replacements {
            Some(replacements) => Some(value_at(replacements, row)?),
            None => None,
        };
        let parts = lists.range(row)?.filter_map(|i| value_at(texts, i).or(null));
        write_joined(parts, value_at(delimiters, row)?, out);
        Some(())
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
