//! Random tables: a changelog, and the rows that it leaves. All have the columns of [`TYPES`].

use crate::value::{Random, Row, Type, Value, row_text};

/// An id, two small numbers, a text, a double and a time.
pub const TYPES: [Type; 6] = [
    Type::Int,
    Type::Int,
    Type::Int,
    Type::Text,
    Type::Double,
    Type::Time,
];
pub const TIME: usize = 5;
/// Sums of these are exact in any order.
const DOUBLES: [f64; 10] = [
    0.0,
    -0.0,
    0.0,
    -0.0,
    1.5,
    -2.25,
    8.0,
    f64::NAN,
    f64::INFINITY,
    f64::NEG_INFINITY,
];
/// Seconds by which rows are out of order at most. No row is late.
const DISORDER: usize = 12;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    Append,
    /// Without a key, and with equal rows.
    Retract,
    /// By the id, which updates may change.
    Upsert,
}

pub struct Table {
    pub name: String,
    pub definition: String,
    pub rows: Vec<Row>,
}

/// `has_watermark`: whether the time is a time attribute. Times are then unique, and only recent rows change.
pub fn table(random: &Random, name: String, mode: Mode, has_watermark: bool) -> Table {
    let nullable = |value: Value| if random.one_in(7) { Value::Null } else { value };
    // Some tables have a hot key, whose state is large enough to be indexed.
    let (keys, steps) = match (random.one_in(12), mode) {
        (true, Mode::Append) => (1, 200),
        (true, _) => (1, 500),
        _ => (random.pick(&[2, 4, 4, 8]), random.pick(&[3, 15, 30, 50])),
    };
    let (mut rows, mut changes) = (Vec::<Row>::new(), Vec::new());
    let mut times = Vec::new();
    for step in 0..steps {
        let now = 2 * step as i64;
        let mut time = now + random.below(DISORDER) as i64;
        while times.contains(&time) {
            time += 1;
        }
        times.push(time);
        let mut new = vec![
            Value::Int(step as i64),
            nullable(Value::Int(random.below(keys) as i64)),
            nullable(Value::Int(random.below(7) as i64 - 2)),
            nullable(Value::Text(random.pick(&["a", "b", "ab", "é"]).to_owned())),
            nullable(Some(random.pick(&DOUBLES)).into()),
            Value::Int(time),
        ];
        let may_change =
            |row: &usize| !has_watermark || rows[*row][TIME].int() >= Some(now - DISORDER as i64);
        let changeable: Vec<usize> = (0..rows.len()).filter(may_change).collect();
        if mode == Mode::Append || changeable.is_empty() || random.one_in(2) {
            if mode == Mode::Retract && !changeable.is_empty() && random.one_in(5) {
                new = rows[random.pick(&changeable)].clone();
            }
            let kind = if mode == Mode::Append { "" } else { "+I " };
            changes.push(format!("{kind}{}", row_text(&new)));
            rows.push(new);
            continue;
        }
        let old = rows.swap_remove(random.pick(&changeable));
        if random.one_in(3) {
            // The delete of an upsert table may have only its key.
            let shown = if mode == Mode::Upsert && random.one_in(2) {
                1
            } else {
                old.len()
            };
            changes.push(format!("-D {}", row_text(&old[..shown])));
            continue;
        }
        // An update keeps most columns.
        for (new, old) in new.iter_mut().zip(&old).filter(|_| !random.one_in(3)) {
            new.clone_from(old);
        }
        match mode {
            Mode::Upsert if new[0] == old[0] => {}
            Mode::Upsert => changes.push(format!("-D {}", row_text(&old))),
            _ => changes.push(format!("-U {}", row_text(&old))),
        }
        changes.push(format!("+U {}", row_text(&new)));
        rows.push(new);
    }
    let columns = crate::query::declared(&TYPES);
    let key = if mode == Mode::Upsert {
        ", PRIMARY KEY (c0) NOT ENFORCED"
    } else {
        ""
    };
    let watermark = if has_watermark {
        ", WATERMARK FOR c5 AS c5 - INTERVAL '40' SECOND"
    } else {
        ""
    };
    Table {
        definition: format!(
            "CREATE TABLE {name} ({columns}{key}{watermark}) ROWS('{}');",
            changes.join(", ")
        ),
        name,
        rows,
    }
}
