//! Random queries with `OVER`. Each result is computed from the row's whole partition.

use crate::batch;
use crate::expression::{Aggregate, Expression, Scope};
use crate::query::{Composer, Relation, select, sql_list};
use crate::tables::{Mode, TIME, TYPES};
use crate::value::{Row, Type, Value};
use std::ops::RangeInclusive;
use std::rc::Rc;

/// The result of the row at an index of its sorted partition.
type OfRow = Rc<dyn Fn(&[Row], usize) -> Value>;

/// `PARTITION BY` and `ORDER BY` one number or time.
#[derive(Clone)]
struct Window {
    keys: Vec<Expression>,
    order: Expression,
    descending: bool,
}

impl Window {
    fn sql(&self, frame: &str) -> String {
        let partition = match self.keys.is_empty() {
            true => String::new(),
            false => format!("PARTITION BY {} ", sql_list(&self.keys)),
        };
        let direction = if self.descending { "DESC" } else { "ASC" };
        format!(
            " OVER ({partition}ORDER BY {} {direction} {frame})",
            self.order.sql
        )
    }

    /// Ascends with the rows. NULL is so far off that no distance leads to or from it.
    fn position(&self, row: &Row) -> i64 {
        let value = (self.order.value)(row).int().unwrap_or(-1_000_000_000);
        if self.descending { -value } else { value }
    }
}

impl Composer<'_> {
    /// A window by the unique event time of a table.
    pub fn over_by_time(&self) -> Relation {
        let table = self.table(Mode::Append, true);
        let scope = self.scope("", &TYPES, 0);
        let window = Window {
            keys: self
                .random
                .some(scope.columns[1..4].to_vec(), self.random.below(3)),
            order: scope.columns[TIME].clone(),
            descending: self.is_batch && self.random.one_in(3),
        };
        self.over(
            &self.scope("", &TYPES[..TIME], 0),
            &window,
            &table.name,
            &table.rows,
        )
    }

    /// A window by a number, which has ties and NULLs.
    pub fn over_by_number(&self, input: &Relation) -> Relation {
        let scope = self.scope("", &input.types, 0);
        let is_plain = |column: &&Expression| matches!(column.ty, Type::Int | Type::Text);
        let keys = scope.columns.iter().filter(is_plain).cloned().collect();
        let window = Window {
            keys: self.random.some(keys, self.random.below(2)),
            order: scope.column(Type::Int),
            descending: self.random.one_in(2),
        };
        self.over(&scope, &window, &input.from("t"), &input.rows)
    }

    fn over(&self, scope: &Scope<'_>, window: &Window, from: &str, rows: &[Row]) -> Relation {
        let bound = (window.order.ty != Type::Time && self.random.one_in(2)).then(|| {
            let (sql, rank) = self.rank(window);
            let first: i64 = self.random.pick(&[1, 1, 1, 2]);
            (sql, rank, first..=first + self.random.pick(&[0, 1, 2, 5]))
        });
        let call = |_| match bound.is_some() && self.random.one_in(2) {
            true => {
                let (sql, rank) = self.rank(window);
                (sql, Type::Int, rank)
            }
            false => self.call(scope, window),
        };
        let calls: Vec<_> = (0..self.random.below(3) + usize::from(bound.is_none()))
            .map(call)
            .collect();
        let mut extended = Vec::new();
        for mut partition in batch::groups(rows, &window.keys).into_values() {
            partition.sort_by_key(|row| window.position(row));
            for (index, row) in partition.iter().enumerate() {
                let is_beyond = |(_, rank, allowed): &(String, OfRow, RangeInclusive<i64>)| {
                    !rank(&partition, index)
                        .int()
                        .is_some_and(|rank| allowed.contains(&rank))
                };
                if bound.as_ref().is_some_and(is_beyond) {
                    continue;
                }
                let results: Row = calls
                    .iter()
                    .map(|(.., of_row)| of_row(&partition, index))
                    .collect();
                extended.push(batch::pair(row, &results));
            }
        }
        let mut shown: Vec<_> = scope.columns.iter().take(2).cloned().collect();
        for (from_end, (sql, ty, _)) in (1..=calls.len()).rev().zip(calls) {
            let value = Rc::new(move |row: &[Value]| row[row.len() - from_end].clone());
            shown.push(Expression { sql, ty, value });
        }
        let qualify = bound.map(|(sql, _, allowed)| {
            format!(" QUALIFY {sql} BETWEEN {} AND {}", allowed.start(), allowed.end())
        });
        select(
            &shown,
            &format!("{from}{}", qualify.unwrap_or_default()),
            &extended,
        )
    }

    /// `RANK` or `DENSE_RANK`.
    fn rank(&self, window: &Window) -> (String, OfRow) {
        let is_dense = self.random.one_in(2);
        let own = window.clone();
        let rank = move |rows: &[Row], index: usize| {
            let mut before: Vec<i64> = rows.iter().map(|row| own.position(row)).collect();
            before.retain(|position| *position < own.position(&rows[index]));
            if is_dense {
                before.dedup();
            }
            Value::Int(before.len() as i64 + 1)
        };
        let name = if is_dense { "DENSE_RANK" } else { "RANK" };
        (format!("{name}(){}", window.sql("")), Rc::new(rank))
    }

    /// Only the time is unique, so only its windows have calls that depend on the order of ties.
    fn call(&self, scope: &Scope<'_>, window: &Window) -> (String, Type, OfRow) {
        let is_by_time = window.order.ty == Type::Time;
        let over = window.sql("");
        match self.random.below(if is_by_time { 7 } else { 5 }) {
            0 => {
                let (sql, rank) = self.rank(window);
                (sql, Type::Int, rank)
            }
            5 => {
                let number = |_: &[Row], index: usize| Value::Int(index as i64 + 1);
                (format!("ROW_NUMBER(){over}"), Type::Int, Rc::new(number))
            }
            6 => {
                let Expression { sql, ty, value } = scope.column(self.random.pick(&[Type::Int, Type::Text]));
                let (leads, offset) = (self.is_batch && self.random.one_in(2), self.random.below(4));
                let shifted = move |rows: &[Row], index: usize| {
                    let other = if leads {
                        Some(index + offset)
                    } else {
                        index.checked_sub(offset)
                    };
                    other
                        .and_then(|other| rows.get(other))
                        .map_or(Value::Null, |row| value(row))
                };
                let name = if leads { "LEAD" } else { "LAG" };
                (format!("{name}({sql}, {offset}){over}"), ty, Rc::new(shifted))
            }
            _ => self.framed_aggregate(scope, window, is_by_time),
        }
    }

    fn framed_aggregate(
        &self,
        scope: &Scope<'_>,
        window: &Window,
        is_by_time: bool,
    ) -> (String, Type, OfRow) {
        let by_rows = is_by_time && self.random.one_in(2);
        let distance = || (!self.random.one_in(3)).then(|| self.random.pick(&[-9, -3, -1, 0, 1, 4]));
        let (start, end): (Option<i64>, Option<i64>) = match (self.is_batch, distance(), distance()) {
            (true, Some(a), Some(b)) => (Some(a.min(b)), Some(a.max(b))),
            (true, start, end) => (start, end),
            // A stream has bounded frames only while its time attribute is intact, which no call here changes.
            (false, start, _) => (start.filter(|_| is_by_time).map(|start| -start.abs()), Some(0)),
        };
        let bound = |distance: Option<i64>, unbounded: &str| {
            let side = if distance < Some(0) {
                "PRECEDING"
            } else {
                "FOLLOWING"
            };
            match distance.map(i64::abs) {
                None => format!("UNBOUNDED {unbounded}"),
                Some(0) => "CURRENT ROW".to_owned(),
                Some(seconds) if is_by_time && !by_rows => format!("INTERVAL '{seconds}' SECOND {side}"),
                Some(length) => format!("{length} {side}"),
            }
        };
        let unit = if by_rows { "ROWS" } else { "RANGE" };
        let frame = format!(
            "{unit} BETWEEN {} AND {}",
            bound(start, "PRECEDING"),
            bound(end, "FOLLOWING")
        );
        let Aggregate { sql, ty, value } = scope.aggregate_over(&window.sql(&frame));
        let window = window.clone();
        let of_frame = move |rows: &[Row], index: usize| {
            let position = |at: usize| {
                if by_rows {
                    at as i64
                } else {
                    window.position(&rows[at])
                }
            };
            // Any distance from NULL leads to its peers.
            let scale = i64::from(!(window.order.value)(&rows[index]).is_null());
            let frame = start.map_or(i64::MIN, |by| by * scale)..=end.map_or(i64::MAX, |by| by * scale);
            let inside = (0..rows.len()).filter(|at| frame.contains(&(position(*at) - position(index))));
            value(&inside.map(|at| rows[at].clone()).collect::<Vec<_>>())
        };
        (sql, ty, Rc::new(of_frame))
    }
}
