//! A database with row locks, whose commits are in its log before queries see them. It uses nothing of the core.

use std::collections::BTreeMap;
use std::rc::{Rc, Weak};

pub(super) const TABLES: i64 = 3;
/// The keys of table `t` begin at `100 * t`.
const KEYS_PER_TABLE: i64 = 13;

/// The random choices of one seed.
pub(super) struct Dice {
    seed: u64,
    throws: u64,
}

impl Dice {
    pub(super) fn new(seed: u64) -> Self {
        Self { seed, throws: 0 }
    }

    pub(super) fn below(&mut self, end: usize) -> usize {
        self.throws += 1;
        xxhash_rust::xxh3::xxh3_64_with_seed(&self.throws.to_le_bytes(), self.seed) as usize % end
    }

    pub(super) fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    pub(super) fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Row {
    pub key: i64,
    /// Each write has a higher one.
    pub version: i64,
    /// A long value, which most updates leave as it is.
    pub body: i64,
}

/// By key.
pub(super) type Rows = BTreeMap<i64, Row>;

pub(super) fn table_of(key: i64) -> i64 {
    key / 100
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Write {
    /// The old and the new row.
    Row(Option<Row>, Option<Row>),
    Truncate(i64),
    /// The rows of a table whose body is `parent` get a new one, or else are deleted.
    Cascade {
        table: i64,
        parent: i64,
        new: Option<i64>,
    },
}

/// In a model with cascades, a body is the key of one of so few parents.
pub(super) const PARENTS: usize = 5;

pub(super) fn cascade(rows: &mut Rows, is_reached: impl Fn(&Row) -> bool, new: Option<i64>) {
    rows.retain(|_, row| !is_reached(row) || new.map(|new| row.body = new).is_some());
}

impl Write {
    pub(super) fn table(&self) -> i64 {
        match *self {
            Self::Row(before, after) => table_of(before.or(after).unwrap().key),
            Self::Truncate(table) | Self::Cascade { table, .. } => table,
        }
    }

    fn locks(&self, key: i64) -> bool {
        match *self {
            Self::Row(before, after) => before.iter().chain(&after).any(|row| row.key == key),
            Self::Truncate(table) | Self::Cascade { table, .. } => table == table_of(key),
        }
    }

    pub(super) fn apply(&self, rows: &mut Rows) {
        match *self {
            Self::Row(before, after) => {
                before.and_then(|row| rows.remove(&row.key));
                rows.extend(after.map(|row| (row.key, row)));
            }
            Self::Truncate(table) => rows.retain(|key, _| table_of(*key) != table),
            Self::Cascade { table, parent, new } => {
                cascade(rows, |row| table_of(row.key) == table && row.body == parent, new);
            }
        }
    }
}

#[derive(Default)]
pub(super) struct Model {
    /// The committed transactions. A transaction's id is its index.
    pub log: Vec<Vec<Write>>,
    /// The committed transactions that queries do not see yet. They still have their locks.
    pub invisible: Vec<usize>,
    pub open: Vec<Vec<Write>>,
    /// The first transaction that the log can still send.
    pub purged_to: usize,
    /// Every row that was ever written, by its version.
    pub versions: Vec<Row>,
    /// Whether a key's place in the index differs from its number's.
    pub is_collated: bool,
    has_cascades: bool,
    /// With uncommitted writes.
    newest: Rows,
    /// The tables that open queries have locked against `TRUNCATE`.
    scanned: Vec<Weak<i64>>,
}

impl Model {
    pub(super) fn new(dice: &mut Dice, has_cascades: bool) -> Self {
        let mut model = Self {
            is_collated: dice.one_in(2),
            has_cascades,
            open: vec![Vec::new()],
            ..Self::default()
        };
        (0..dice.pick(&[0, 20, 60, 60])).for_each(|_| model.write_in(0, dice));
        model.log.append(&mut model.open);
        model
    }

    /// The place of a key in its table's index.
    pub(super) fn rank(&self, key: i64) -> i64 {
        if self.is_collated {
            key * 7 % KEYS_PER_TABLE
        } else {
            key
        }
    }

    /// The writes that hold locks, except those of one open transaction.
    fn locking(&self, except: Option<usize>) -> impl Iterator<Item = &Write> {
        let others = (0..self.open.len()).filter(move |index| Some(*index) != except);
        let committing = self.invisible.iter().flat_map(|id| &self.log[*id]);
        others.flat_map(|index| &self.open[index]).chain(committing)
    }

    fn write_in(&mut self, transaction: usize, dice: &mut Dice) {
        let table = dice.pick(&[0, 0, 0, 1, 2]);
        let [key, other] = [(); 2].map(|()| 100 * table + dice.below(KEYS_PER_TABLE as usize) as i64);
        let before = self.newest.get(&key).copied();
        let moves = before.is_some() && !self.newest.contains_key(&other) && dice.one_in(2);
        let new_key = if moves { other } else { key };
        if self
            .locking(Some(transaction))
            .any(|write| write.locks(key) || write.locks(new_key))
        {
            return;
        }
        let version = self.versions.len() as i64;
        let new_body = if self.has_cascades {
            dice.below(PARENTS) as i64
        } else {
            version
        };
        let body = before
            .filter(|_| !dice.one_in(3))
            .map_or(new_body, |row| row.body);
        let is_deleted = before.is_some() && dice.one_in(4);
        let after = (!is_deleted).then_some(Row {
            key: new_key,
            version,
            body,
        });
        self.versions.extend(after);
        let write = Write::Row(before, after);
        write.apply(&mut self.newest);
        self.open[transaction].push(write);
    }

    /// Writes a row in one of up to three concurrent transactions.
    pub(super) fn write(&mut self, dice: &mut Dice) {
        let transaction = dice.below(3).min(self.open.len());
        if transaction == self.open.len() {
            self.open.push(Vec::new());
        }
        self.write_in(transaction, dice);
    }

    fn append(&mut self, writes: Vec<Write>) {
        self.invisible.push(self.log.len());
        self.log.push(writes);
    }

    pub(super) fn commit(&mut self, dice: &mut Dice) {
        if !self.open.is_empty() {
            let writes = self.open.remove(dice.below(self.open.len()));
            self.append(writes);
        }
    }

    /// Makes any one commit visible, not necessarily the oldest.
    pub(super) fn reveal(&mut self, dice: &mut Dice) {
        if !self.invisible.is_empty() {
            self.invisible.remove(dice.below(self.invisible.len()));
        }
    }

    /// Does nothing if the statement would wait for a lock.
    pub(super) fn truncate(&mut self, table: i64) {
        let is_scanned = self
            .scanned
            .iter()
            .filter_map(Weak::upgrade)
            .any(|own| *own == table);
        if !is_scanned && self.locking(None).all(|write| write.table() != table) {
            Write::Truncate(table).apply(&mut self.newest);
            self.append(vec![Write::Truncate(table)]);
        }
    }

    /// Deletes or renumbers some parents in one transaction, unless that would wait for a lock.
    pub(super) fn change_parents(&mut self, dice: &mut Dice) {
        let table = dice.pick(&[0, 0, 1]);
        if self.locking(None).any(|write| write.table() == table) {
            return;
        }
        let mut writes = Vec::new();
        for _ in 0..=dice.below(3) {
            let [parent, new] = [(); 2].map(|()| dice.below(PARENTS) as i64);
            let new = Some(new).filter(|new| *new != parent && !dice.one_in(3));
            let write = Write::Cascade { table, parent, new };
            write.apply(&mut self.newest);
            writes.push(write);
        }
        self.append(writes);
    }

    /// Waits for a `TRUNCATE` of the table, and keeps the next one out until the result is dropped.
    pub(super) fn lock(&mut self, table: i64) -> Rc<i64> {
        let log = &self.log;
        self.invisible
            .retain(|id| !matches!(log[*id][..], [Write::Truncate(own)] if own == table));
        let lock = Rc::new(table);
        self.scanned.retain(|lock| lock.strong_count() > 0);
        self.scanned.push(Rc::downgrade(&lock));
        lock
    }

    /// For each transaction of the log, whether a query that begins now sees it.
    pub(super) fn visible(&self) -> Vec<bool> {
        (0..self.log.len())
            .map(|id| !self.invisible.contains(&id))
            .collect()
    }

    /// A table's rows for a query that begins now, in the order of its index.
    pub(super) fn query(&self, table: i64) -> Vec<Row> {
        let mut rows = Rows::new();
        let seen = self
            .log
            .iter()
            .zip(self.visible())
            .filter(|(_, is_seen)| *is_seen);
        let writes = seen
            .flat_map(|(writes, _)| writes)
            .filter(|write| write.table() == table);
        writes.for_each(|write| write.apply(&mut rows));
        let mut rows: Vec<_> = rows.into_values().collect();
        rows.sort_by_key(|row| self.rank(row.key));
        rows
    }
}
