//! Composes random queries. Each part comes with the rows that [`crate::batch`] computes for it.

use crate::batch;
use crate::expression::{Aggregate, Condition, Expression, Scope, columns};
use crate::tables::{self, Mode, TYPES, Table};
use crate::value::{Random, Row, Type, Value, list};
use std::cell::RefCell;

/// A part with more rows is made anew: joins of joins grow fast.
const ROWS_MAX: usize = 250;

/// A `SELECT` whose columns are `c0`, `c1` and so on.
#[derive(Clone)]
pub struct Relation {
    pub sql: String,
    pub types: Vec<Type>,
    pub rows: Vec<Row>,
}

/// Makes the queries of one script.
pub struct Composer<'a> {
    pub random: &'a Random,
    /// Whether the script runs in batch mode. Its tables are then append-only.
    pub is_batch: bool,
    /// The tables that they read.
    pub definitions: RefCell<Vec<String>>,
    /// Earlier parts: one that is used twice is computed once.
    pub parts: RefCell<Vec<Relation>>,
}

pub fn declared(types: &[Type]) -> String {
    list(types.iter().enumerate(), |(at, ty)| format!("c{at} {}", ty.sql()))
}

fn select_list<'a>(items: impl IntoIterator<Item = &'a String>) -> String {
    list(items.into_iter().enumerate(), |(at, sql)| {
        format!("{sql} AS c{at}")
    })
}

pub fn sql_list(expressions: &[Expression]) -> String {
    list(expressions, |expression| expression.sql.clone())
}

/// `SELECT expressions FROM from`, where `from` has these rows.
pub fn select(expressions: &[Expression], from: &str, rows: &[Row]) -> Relation {
    Relation {
        sql: format!(
            "SELECT {} FROM {from}",
            select_list(expressions.iter().map(|e| &e.sql))
        ),
        types: expressions.iter().map(|expression| expression.ty).collect(),
        rows: batch::project(rows, expressions),
    }
}

/// The same with `GROUP BY`.
pub fn grouped(keys: &[Expression], aggregates: &[Aggregate], from: &str, rows: &[Row]) -> Relation {
    let items = keys
        .iter()
        .map(|key| &key.sql)
        .chain(aggregates.iter().map(|call| &call.sql));
    let clause = if keys.is_empty() {
        String::new()
    } else {
        format!(" GROUP BY {}", sql_list(keys))
    };
    Relation {
        sql: format!("SELECT {} FROM {from}{clause}", select_list(items)),
        types: keys
            .iter()
            .map(|key| key.ty)
            .chain(aggregates.iter().map(|call| call.ty))
            .collect(),
        rows: batch::aggregate(rows, keys, aggregates),
    }
}

impl Relation {
    pub fn from(&self, alias: &str) -> String {
        format!("({}) AS {alias}", self.sql)
    }
}

impl Composer<'_> {
    pub fn scope(&self, prefix: &str, types: &[Type], first: usize) -> Scope<'_> {
        Scope {
            random: self.random,
            columns: columns(prefix, types, first),
        }
    }

    pub fn table(&self, mode: Mode, has_watermark: bool) -> Table {
        let name = format!("t{}", self.definitions.borrow().len());
        let mode = if self.is_batch { Mode::Append } else { mode };
        let table = tables::table(self.random, name, mode, has_watermark);
        self.definitions.borrow_mut().push(table.definition.clone());
        table
    }

    pub fn aggregates(&self, scope: &Scope<'_>) -> Vec<Aggregate> {
        (0..=self.random.below(3)).map(|_| scope.aggregate()).collect()
    }

    /// A query of up to `depth` operators above one another, beside those of a window.
    pub fn relation(&self, depth: usize) -> Relation {
        if !self.parts.borrow().is_empty() && self.random.one_in(10) {
            return self.random.pick(&self.parts.borrow());
        }
        let input = || self.relation(depth - 1);
        let relation = match if depth == 0 {
            12 + self.random.below(4)
        } else {
            self.random.below(13)
        } {
            0..12 if self.random.one_in(if self.is_batch { 4 } else { 12 }) => self.over_by_number(&input()),
            12 if self.random.one_in(3) => self.over_by_time(),
            0..12 if self.random.one_in(8) => self.shared_view(&input()),
            0 => self.filter(&input()),
            1 => self.projection(&input()),
            2..=4 => self.join(&input(), &input()),
            5 => self.subquery(&input(), &input()),
            6 | 7 => self.aggregation(&input()),
            8 => self.distinct(&input()),
            9 | 10 => self.top_n(&input()),
            11 => self.set_operation(&input(), &input()),
            12 => self.timed(),
            _ => {
                let mode = self.random.pick(&[
                    Mode::Append,
                    Mode::Retract,
                    Mode::Retract,
                    Mode::Upsert,
                    Mode::Upsert,
                ]);
                let table = self.table(mode, false);
                select(&columns("", &TYPES[..tables::TIME], 0), &table.name, &table.rows)
            }
        };
        if relation.rows.len() > ROWS_MAX {
            return self.relation(depth);
        }
        self.parts.borrow_mut().push(relation.clone());
        relation
    }

    fn filter(&self, input: &Relation) -> Relation {
        let scope = self.scope("", &input.types, 0);
        let condition = scope.condition();
        let from = format!("{} WHERE {}", input.from("t"), condition.sql);
        select(&scope.columns, &from, &batch::filter(&input.rows, &condition))
    }

    fn projection(&self, input: &Relation) -> Relation {
        let scope = self.scope("", &input.types, 0);
        let mut expressions = vec![scope.of(Type::Int)];
        expressions.extend((0..=self.random.below(4)).map(|_| scope.any()));
        select(&expressions, &input.from("t"), &input.rows)
    }

    /// The union of several readers of one WITH query. Each has its own columns, and some of the same conditions.
    fn shared_view(&self, input: &Relation) -> Relation {
        let scope = self.scope("", &input.types, 0);
        let conditions = [scope.condition(), scope.condition()];
        let reader = |_| {
            let mut from = "shared WHERE TRUE".to_owned();
            let mut rows = input.rows.clone();
            for condition in conditions.iter().filter(|_| self.random.one_in(3)) {
                from += &format!(" AND ({})", condition.sql);
                rows = batch::filter(&rows, condition);
            }
            select(&[scope.of(Type::Int), scope.of(Type::Text)], &from, &rows)
        };
        let readers: Vec<Relation> = (0..2 + self.random.below(2)).map(reader).collect();
        let union = Vec::from_iter(readers.iter().map(|reader| reader.sql.as_str())).join(" UNION ALL ");
        Relation {
            sql: format!("SELECT * FROM (WITH shared AS ({}) {union}) AS t", input.sql),
            types: vec![Type::Int, Type::Text],
            rows: readers.into_iter().flat_map(|reader| reader.rows).collect(),
        }
    }

    /// The columns of `l` and those of `r`.
    pub fn sides(&self, left: &[Type], right: &[Type]) -> [Scope<'_>; 2] {
        [self.scope("l.", left, 0), self.scope("r.", right, left.len())]
    }

    /// Mostly an equality, and sometimes more or less than that.
    fn join_condition(&self, [left, right]: &[Scope<'_>; 2]) -> Condition {
        let ty = self.random.pick(&[Type::Int, Type::Int, Type::Int, Type::Text]);
        let equal = left.of(ty).compared(
            self.random.pick(&["=", "=", "=", "IS NOT DISTINCT FROM"]),
            right.column(ty),
        );
        let unequal = left
            .column(Type::Int)
            .compared(self.random.pick(&["<", ">=", "<>"]), right.column(Type::Int));
        match self.random.below(10) {
            0 => unequal,
            1 | 2 => equal.and(unequal),
            3 => equal.and(self.random.pick(&[left, right]).condition()),
            _ => equal,
        }
    }

    pub fn join_kind(&self) -> &'static str {
        self.random.pick(&["INNER", "LEFT", "RIGHT", "FULL"])
    }

    fn join(&self, left: &Relation, right: &Relation) -> Relation {
        let (sides, kind) = (self.sides(&left.types, &right.types), self.join_kind());
        let on = self.join_condition(&sides);
        let from = format!("{} {kind} JOIN {} ON {}", left.from("l"), right.from("r"), on.sql);
        let rows = batch::join(
            kind,
            [&left.rows, &right.rows],
            [left.types.len(), right.types.len()],
            &on,
        );
        // The first column is often a key.
        let mut shown = vec![sides[0].columns[0].clone()];
        shown.extend(
            sides
                .into_iter()
                .flat_map(|side| self.random.some(side.columns, 2)),
        );
        select(&shown, &from, &rows)
    }

    fn subquery(&self, left: &Relation, right: &Relation) -> Relation {
        let sides = self.sides(&left.types, &right.types);
        let negation = self.random.pick(&["", "NOT "]);
        let (test, sql) = if self.random.one_in(2) {
            let on = self.join_condition(&sides);
            let sql = format!(
                "{negation}EXISTS (SELECT * FROM {} WHERE {})",
                right.from("r"),
                on.sql
            );
            (
                crate::expression::condition(String::new(), move |row| Some(on.holds(row))),
                sql,
            )
        } else {
            let (value, candidate) = (sides[0].column(Type::Int), sides[1].column(Type::Int));
            let sql = format!(
                "{} {negation}IN (SELECT {} FROM {})",
                value.sql,
                candidate.sql,
                right.from("r")
            );
            (value.compared("=", candidate), sql)
        };
        let passes = |row: &&Row| {
            let mut truths = right
                .rows
                .iter()
                .map(|other| (test.truth)(&batch::pair(row, other)));
            match negation {
                "" => truths.any(|truth| truth == Some(true)),
                _ => truths.all(|truth| truth == Some(false)),
            }
        };
        let rows: Vec<Row> = left.rows.iter().filter(passes).cloned().collect();
        select(
            &sides[0].columns,
            &format!("{} WHERE {sql}", left.from("l")),
            &rows,
        )
    }

    fn aggregation(&self, input: &Relation) -> Relation {
        let scope = self.scope("", &input.types, 0);
        let keys = self
            .random
            .some(scope.columns.clone(), self.random.pick(&[0, 1, 1, 1, 2]));
        let aggregates = self.aggregates(&scope);
        let mut groups = grouped(&keys, &aggregates, &input.from("t"), &input.rows);
        if self.is_batch && keys.is_empty() && groups.rows.is_empty() {
            groups
                .rows
                .push(aggregates.iter().map(|call| (call.value)(&[])).collect());
        }
        groups
    }

    fn distinct(&self, input: &Relation) -> Relation {
        let keys = self
            .random
            .some(columns("", &input.types, 0), 1 + self.random.below(3));
        let all = select(&keys, &input.from("t"), &input.rows);
        Relation {
            sql: all.sql.replacen("SELECT", "SELECT DISTINCT", 1),
            rows: batch::aggregate(&input.rows, &keys, &[]),
            ..all
        }
    }

    fn top_n(&self, input: &Relation) -> Relation {
        let scope = self.scope("", &input.types, 0);
        // The two zeros are one partition, and a tie would decide which of them is shown.
        let columns = scope.columns.iter().filter(|column| column.ty != Type::Doubles);
        let columns = columns.cloned().map(Expression::sortable).collect();
        let keys = self.random.some(columns, self.random.below(2));
        self.ranked(&scope, keys, &input.from("t"), &input.rows)
    }

    /// A top-N that shows only what it partitions and sorts by, so that ties do not decide its result.
    pub fn ranked(&self, scope: &Scope<'_>, keys: Vec<Expression>, from: &str, rows: &[Row]) -> Relation {
        let sorted = |_| {
            scope
                .column(
                    self.random
                        .pick(&[Type::Int, Type::Int, Type::Text, Type::Double]),
                )
                .sortable()
        };
        let mut sorted: Vec<_> = (0..=self.random.below(3)).map(sorted).collect();
        sorted.push(scope.column(Type::Int));
        let mut all = select(&[keys.clone(), sorted].concat(), from, rows);
        let mut shown = columns("", &all.types, 0);
        let (keys, sorted) = shown.split_at(keys.len());
        let order: Vec<_> = sorted
            .iter()
            .map(|key| (key.clone(), self.random.one_in(2)))
            .collect();
        let order_by = list(&order, |(key, descending)| {
            format!("{} {}", key.sql, if *descending { "DESC" } else { "ASC" })
        });
        let first = self.random.pick(&[1, 1, 1, 2, 3]);
        let last = first + self.random.pick(&[0, 0, 1, 2, 6]);
        let rows = batch::top(&all.rows, keys, &order, first, last);
        if keys.is_empty() && self.random.one_in(2) {
            let from = format!(
                "{} ORDER BY {order_by} LIMIT {} OFFSET {}",
                all.from("t"),
                last + 1 - first,
                first - 1
            );
            return select(&shown, &from, &rows);
        }
        let partition = if keys.is_empty() {
            String::new()
        } else {
            format!("PARTITION BY {}", sql_list(keys))
        };
        let number = format!("c{}", shown.len());
        let from = format!(
            "(SELECT *, ROW_NUMBER() OVER ({partition} ORDER BY {order_by}) AS {number} FROM {}) AS t \
             WHERE {number} BETWEEN {first} AND {last}",
            all.from("t")
        );
        if self.random.one_in(2) {
            all.types.push(Type::Int);
            shown = columns("", &all.types, 0);
        }
        select(&shown, &from, &rows)
    }

    fn set_operation(&self, left: &Relation, right: &Relation) -> Relation {
        let operation = self.random.pick(&[
            "UNION ALL",
            "UNION ALL",
            "UNION ALL",
            "UNION",
            "INTERSECT",
            "EXCEPT",
        ]);
        let types: &[Type] = match operation {
            "UNION ALL" => &[Type::Int, Type::Int, Type::Text, Type::Double, Type::Ints],
            _ => &[Type::Int, Type::Text],
        };
        let [left, right] = [left, right].map(|input| {
            let scope = self.scope("", &input.types, 0);
            let expressions: Vec<_> = types.iter().map(|ty| scope.of(*ty)).collect();
            select(&expressions, &input.from("t"), &input.rows)
        });
        let mut rows: Vec<Vec<Value>> = left.rows.clone();
        match operation {
            "INTERSECT" => rows.retain(|row| right.rows.contains(row)),
            "EXCEPT" => rows.retain(|row| !right.rows.contains(row)),
            _ => rows.extend(right.rows),
        }
        if operation != "UNION ALL" {
            rows.sort();
            rows.dedup();
        }
        Relation {
            sql: format!("({}) {operation} ({})", left.sql, right.sql),
            types: left.types,
            rows,
        }
    }
}
