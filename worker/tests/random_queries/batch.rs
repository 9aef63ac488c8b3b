//! The relational operators over complete tables, as plainly as they can be written. Uses nothing of the engine.

use crate::expression::{Aggregate, Condition, Expression};
use crate::value::{Row, Value};
use std::cmp::Ordering;
use std::collections::BTreeMap;

pub fn values(row: &[Value], expressions: &[Expression]) -> Row {
    expressions
        .iter()
        .map(|expression| (expression.value)(row))
        .collect()
}

pub fn project(rows: &[Row], expressions: &[Expression]) -> Vec<Row> {
    rows.iter().map(|row| values(row, expressions)).collect()
}

pub fn filter(rows: &[Row], condition: &Condition) -> Vec<Row> {
    rows.iter().filter(|row| condition.holds(row)).cloned().collect()
}

pub fn groups(rows: &[Row], keys: &[Expression]) -> BTreeMap<Row, Vec<Row>> {
    let mut groups = BTreeMap::<Row, Vec<Row>>::new();
    for row in rows {
        let key = values(row, keys).iter().map(Value::as_key).collect();
        groups.entry(key).or_default().push(row.clone());
    }
    groups
}

/// As in a streaming query, no rows give no group, even without keys.
pub fn aggregate(rows: &[Row], keys: &[Expression], aggregates: &[Aggregate]) -> Vec<Row> {
    let result = |(mut key, rows): (Row, Vec<Row>)| {
        key.extend(aggregates.iter().map(|aggregate| (aggregate.value)(&rows)));
        key
    };
    groups(rows, keys).into_iter().map(result).collect()
}

pub fn pair(left: &[Value], right: &[Value]) -> Row {
    [left, right].concat()
}

/// `kind` is `INNER`, `LEFT`, `RIGHT` or `FULL`.
pub fn join(kind: &str, [left, right]: [&[Row]; 2], widths: [usize; 2], on: &Condition) -> Vec<Row> {
    let meet = |left: &Row, right: &Row| on.holds(&pair(left, right));
    let mut rows = Vec::new();
    for row in left {
        let before = rows.len();
        rows.extend(
            right
                .iter()
                .filter(|other| meet(row, other))
                .map(|other| pair(row, other)),
        );
        if rows.len() == before && matches!(kind, "LEFT" | "FULL") {
            rows.push(pair(row, &vec![Value::Null; widths[1]]));
        }
    }
    if matches!(kind, "RIGHT" | "FULL") {
        let alone = right
            .iter()
            .filter(|row| !left.iter().any(|other| meet(other, row)));
        rows.extend(alone.map(|row| pair(&vec![Value::Null; widths[0]], row)));
    }
    rows
}

/// The rows of each partition whose numbers are in `first..=last`, each with its number. An order's flag is `DESC`.
pub fn top(
    rows: &[Row],
    keys: &[Expression],
    order: &[(Expression, bool)],
    first: usize,
    last: usize,
) -> Vec<Row> {
    let compare = |a: &Row, b: &Row| {
        let by_key = order.iter().map(|(key, descending)| {
            let ordering = (key.value)(a).cmp(&(key.value)(b));
            if *descending { ordering.reverse() } else { ordering }
        });
        by_key.fold(Ordering::Equal, Ordering::then)
    };
    let mut ranked = Vec::new();
    for mut partition in groups(rows, keys).into_values() {
        partition.sort_by(compare);
        let numbered = partition
            .iter()
            .zip(1..)
            .map(|(row, number)| pair(row, &[Value::Int(number)]));
        ranked.extend(numbered.take(last).skip(first - 1));
    }
    ranked
}

/// Each row once for each of its windows, with the window's start and end.
pub fn windows(rows: &[Row], time: usize, bounds: impl Fn(i64) -> Vec<(i64, i64)>) -> Vec<Row> {
    let mut assigned = Vec::new();
    for row in rows {
        let bounds = row[time].int().map(&bounds).unwrap_or_default().into_iter();
        assigned.extend(bounds.map(|(start, end)| pair(row, &[Value::Int(start), Value::Int(end)])));
    }
    assigned
}

/// The same for sessions. Those that touch are one.
pub fn sessions(rows: &[Row], keys: &[Expression], time: usize, gap: i64) -> Vec<Row> {
    let of_key = |rows: Vec<Row>| {
        let mut times: Vec<i64> = rows.iter().filter_map(|row| row[time].int()).collect();
        times.sort_unstable();
        let runs = times.chunk_by(|a, b| b - a <= gap);
        let sessions: Vec<_> = runs.map(|run| (run[0], run[run.len() - 1] + gap)).collect();
        windows(&rows, time, |time| {
            sessions
                .iter()
                .copied()
                .filter(|(start, end)| (*start..*end).contains(&time))
                .collect()
        })
    };
    groups(rows, keys).into_values().flat_map(of_key).collect()
}
