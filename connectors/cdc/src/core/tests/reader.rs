//! A table's reader and what comes after it, with the oracle: each delivery is compared with the model's history.

use super::model::{Dice, Model, Row, Rows, TABLES, Write, cascade, table_of};
use super::world::Scenario;
use crate::core::position::{CdcCatalog, CdcPosition, LogPosition};
use crate::core::shape::SourceTableName;
use crate::core::subscription::{CdcDelivery, CheckpointTrail};
use crate::core::table::CdcTable;
use arrow::array::{Array, AsArray};
use arrow::datatypes::{DataType, Int64Type};
use holdfast_base::testing::test_table;
use holdfast_common::loss::LossId;
use holdfast_dataflow::cascade::{CascadeAction, CascadeBatch, CascadeRoute, CascadeRoutes, SinkCascade};
use holdfast_dataflow::connector::RowKind;
use holdfast_dataflow::resnapshot::{ResnapshotEffect, SnapshotMarker, WrittenRows};
use holdfast_sql_client::SqlDialect;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

pub(super) const COLUMNS: [&str; 3] = ["id", "version", "body"];

/// What the oracle has found wrong.
pub(super) type Verdict = Result<(), String>;

macro_rules! demand {
    ($holds:expr, $($message:tt)+) => {
        let holds: bool = $holds;
        if !holds {
            return Err(format!($($message)+));
        }
    };
}

/// The number of transactions before it.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) struct Offset(pub usize);

impl LogPosition for Offset {
    type Catalog = Catalog;

    fn includes(&self, other: &Self) -> bool {
        self.0 >= other.0
    }

    fn retention_offset(&self) -> u64 {
        self.0 as u64
    }

    fn referring_columns(&self, _: &CdcTable) -> Vec<&str> {
        vec!["body"]
    }
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Catalog {
    pub is_checked: bool,
}

impl CdcCatalog for Catalog {
    fn table_id(&self, name: &SourceTableName) -> Option<u32> {
        self.is_checked.then(|| number_of(name) as u32)
    }

    fn begin_resnapshot(&mut self) {}
}

pub(super) fn name_of(table: i64) -> SourceTableName {
    SourceTableName {
        schema: "shop".to_owned(),
        table: format!("t{table}"),
    }
}

pub(super) fn number_of(name: &SourceTableName) -> i64 {
    name.table[1..].parse().unwrap()
}

pub(super) fn integer(text: &[u8]) -> i64 {
    str::from_utf8(text).unwrap().parse().unwrap()
}

/// What a checkpoint has of a reader and its operators, and a restore rolls back.
#[derive(Clone, Default)]
pub(super) struct ReaderState {
    pub position: Option<CdcPosition<Offset>>,
    rows: Rows,
    /// The keys that a resnapshot has yet to bring again.
    stale: BTreeSet<i64>,
    emitted_versions: BTreeSet<i64>,
}

pub(super) struct Reader {
    pub table: Arc<CdcTable>,
    /// The model's tables that it matches.
    pub tables: Vec<i64>,
    pub accepted_losses: BTreeSet<LossId>,
    pub queue: VecDeque<CdcDelivery<Offset>>,
    pub checkpoints: CheckpointTrail,
    pub state: ReaderState,
    /// The table of a plain copy. It is written at once, and keeps the rows of failed attempts.
    sink: Rows,
    /// Whether values come from the table, which may be ahead of the log, or from cascades. Rows are then right only in the end.
    looks_up: bool,
    has_cascades: bool,
    /// A resnapshot emits such a table as its query saw it, and then the later changes once more.
    keyless_table: Option<i64>,
}

impl Reader {
    pub(super) fn new(index: usize, effect: ResnapshotEffect, scenario: Scenario, dice: &mut Dice) -> Self {
        let pattern = dice.pick(&["t0", "t0", "t0", "t1", "t[01]", "t[0-2]"]);
        let is_keyed = effect != ResnapshotEffect::Duplicates;
        let options = [
            ("hostname", "model"),
            ("username", "model"),
            ("database-name", "shop"),
            ("schema-name", "shop"),
            ("table-name", pattern),
            (
                "changelog-mode",
                if is_keyed && dice.one_in(2) {
                    "upsert"
                } else {
                    "all"
                },
            ),
        ];
        let mut spec = test_table("cdc", &options, &COLUMNS.map(|name| (name, DataType::Int64)));
        spec.name = format!("r{index}");
        spec.primary_key = vec![0];
        spec.retracts_by_key = is_keyed;
        spec.resnapshot = effect;
        let (table, _) = CdcTable::parse(&spec, SqlDialect::Postgres).unwrap();
        Self {
            tables: (0..TABLES).filter(|own| table.matches(&name_of(*own))).collect(),
            table: Arc::new(table),
            accepted_losses: BTreeSet::new(),
            queue: VecDeque::new(),
            checkpoints: CheckpointTrail::default(),
            state: ReaderState::default(),
            sink: Rows::new(),
            looks_up: scenario.omits_unchanged_bodies || scenario.has_cascades,
            has_cascades: scenario.has_cascades,
            keyless_table: scenario.keyless_table,
        }
    }

    pub(super) fn is_plain_copy(&self) -> bool {
        self.table.resnapshot == ResnapshotEffect::Overwrites
    }

    pub(super) fn cascade_routes(&self) -> CascadeRoutes {
        let route = vec![CascadeRoute::unchanged(COLUMNS.len())];
        match self.is_plain_copy() {
            true => CascadeRoutes {
                state: Vec::new(),
                sinks: route,
            },
            false => CascadeRoutes {
                state: route,
                sinks: Vec::new(),
            },
        }
    }

    /// Returns the hashes of the deleted keys, as `jdbc` does. The model's sink has no other writer.
    pub(super) fn cascade_sink(&mut self, request: &SinkCascade) -> Vec<u64> {
        let before: Vec<i64> = self.sink.keys().copied().collect();
        apply_cascades(&mut self.sink, &request.batch, &BTreeSet::new());
        before
            .iter()
            .filter(|key| !self.sink.contains_key(key))
            .map(key_hash)
            .collect()
    }

    /// Whether its user has accepted that deleted rows stay in the sink.
    pub(super) fn may_keep_rows(&self) -> bool {
        !self.accepted_losses.is_empty()
    }

    /// Takes the next delivery, if there is one. Returns its marker.
    pub(super) fn poll(&mut self, model: &Model) -> Result<Option<SnapshotMarker>, String> {
        let Some(delivery) = self.queue.pop_front() else {
            return Ok(None);
        };
        let former = std::mem::replace(&mut self.state.position, delivery.position);
        let is_repeating = |position: &Option<CdcPosition<Offset>>| {
            position.as_ref().is_some_and(|own| own.resnapshot.is_some())
        };
        // A resnapshot of a table without a key has no position.
        let may_repeat = is_repeating(&former) || is_repeating(&self.state.position);
        let may_repeat = may_repeat || self.state.position.is_none() && self.table.retracts_by_key;
        if let Some((batch, kinds)) = delivery.rows {
            let columns = [0, 1, 2].map(|index| batch.column(index).as_primitive::<Int64Type>());
            for (index, kind) in kinds.into_iter().enumerate() {
                let [key, version, body] = columns.map(|column| {
                    if column.is_null(index) {
                        -1
                    } else {
                        column.value(index)
                    }
                });
                self.apply(model, kind, Row { key, version, body }, may_repeat)?;
            }
        }
        let state = &mut self.state;
        if let Some(batch) = &delivery.cascades {
            apply_cascades(&mut state.rows, batch, &state.stale);
        }
        match delivery.marker {
            Some(SnapshotMarker::Begin) => state.stale = state.rows.keys().copied().collect(),
            Some(SnapshotMarker::End) if self.table.resnapshot == ResnapshotEffect::Differences => {
                state.rows.retain(|key, _| !state.stale.contains(key));
            }
            Some(SnapshotMarker::Truncate) => state.rows.clear(),
            _ => {}
        }
        self.check_position(model, former.filter(|_| !may_repeat))?;
        Ok(delivery.marker)
    }

    /// The changelog must be valid at every row.
    fn apply(&mut self, model: &Model, kind: RowKind, row: Row, may_repeat: bool) -> Verdict {
        let is_exact = !(may_repeat || self.looks_up);
        let held = self.state.rows.get(&row.key).copied();
        if !kind.is_accumulate() {
            demand!(
                self.table.retracts_by_key || held == Some(row),
                "{kind:?} of {row:?} meets {held:?}"
            );
            self.state.rows.remove(&row.key);
            self.sink
                .retain(|key, _| *key != row.key || kind != RowKind::Delete);
            return Ok(());
        }
        let written = model.versions.get(row.version as usize);
        let is_real =
            |real: &Row| real.key == row.key && (real.body == row.body || self.looks_up && row.body >= 0);
        demand!(written.is_some_and(is_real), "{row:?} was never written");
        let may_go_back = may_repeat && self.keyless_table == Some(table_of(row.key));
        demand!(
            may_go_back || held.is_none_or(|held| held.version <= row.version),
            "{row:?} replaces the newer {held:?}"
        );
        let is_first = self.state.emitted_versions.insert(row.version);
        demand!(is_first || !is_exact, "{row:?} is repeated");
        let replaces = kind == RowKind::UpdateAfter && self.table.retracts_by_key;
        demand!(
            held.is_none() || replaces || !is_exact || self.may_keep_rows(),
            "{kind:?} of {row:?} meets {held:?}"
        );
        self.state.stale.remove(&row.key);
        self.state.rows.insert(row.key, row);
        self.sink.insert(row.key, row);
        Ok(())
    }

    /// The writes of its tables before a position.
    fn history<'m>(&self, model: &'m Model, position: &CdcPosition<Offset>) -> Vec<&'m Write> {
        let (done, rest) = model.log.split_at(position.log.unwrap().0);
        let is_own = |write: &&Write| self.tables.contains(&write.table());
        let begun = rest.iter().take(1).flatten().filter(is_own);
        let done = done.iter().flatten().filter(is_own);
        done.chain(begun.take(position.rows_skipped as usize)).collect()
    }

    /// The rows must be the model's at the position, and no write since the former position may be left out.
    fn check_position(&self, model: &Model, former: Option<CdcPosition<Offset>>) -> Verdict {
        let is_exact = |position: &&CdcPosition<Offset>| position.resnapshot.is_none() && !self.looks_up;
        let Some(position) = self.state.position.as_ref().filter(is_exact) else {
            return Ok(());
        };
        let history = self.history(model, position);
        let mut expected = Rows::new();
        history.iter().for_each(|write| write.apply(&mut expected));
        expected.retain(|key, _| is_passed(model, position, *key));
        self.compare("the changelog's result", &self.state.rows, &expected)?;
        let Some(former) = former else { return Ok(()) };
        for write in history.iter().skip(self.history(model, &former).len()) {
            if let Write::Row(_, Some(row)) = write {
                let is_emitted = self.state.emitted_versions.contains(&row.version);
                demand!(
                    is_emitted || !is_passed(model, &former, row.key),
                    "{row:?} is lost"
                );
            }
        }
        Ok(())
    }

    fn compare(&self, what: &str, rows: &Rows, expected: &Rows) -> Verdict {
        for (key, row) in expected {
            demand!(
                rows.get(key) == Some(row),
                "{what} has {:?} for {row:?}",
                rows.get(key)
            );
        }
        let extra = rows.values().find(|row| !expected.contains_key(&row.key));
        demand!(extra.is_none() || self.may_keep_rows(), "{what} keeps {extra:?}");
        Ok(())
    }

    pub(super) fn has_read_all(&self, model: &Model) -> bool {
        let is_at_end = |position: &CdcPosition<Offset>| {
            let has_snapshot = position.resnapshot.is_some() || !position.snapshot.tables.is_empty();
            position.log == Some(Offset(model.log.len())) && !has_snapshot
        };
        self.queue.is_empty() && self.state.position.as_ref().is_some_and(is_at_end)
    }

    /// In the end, the state and the sink must equal the model's tables.
    pub(super) fn check_result(&self, model: &Model) -> Verdict {
        let rows = self.tables.iter().flat_map(|table| model.query(*table));
        let expected = rows.map(|row| (row.key, row)).collect();
        if !(self.has_cascades && self.is_plain_copy()) {
            self.compare("the final state", &self.state.rows, &expected)?;
        }
        match self.is_plain_copy() {
            true => self.compare("the sink", &self.sink, &expected),
            false => Ok(()),
        }
    }

    /// Empties the sink as `jdbc` does. Returns false if it refuses, for which the job must have given a reason.
    pub(super) fn truncate_sink(&mut self, written: &WrittenRows) -> Result<bool, String> {
        let sum = self.sink.keys().map(key_hash).fold(0, u64::wrapping_add);
        let has_keys = written.keys.as_ref().is_some_and(|keys| keys.sum == sum);
        if self.sink.is_empty() || self.sink.len() as u64 == written.count && has_keys {
            self.sink.clear();
            return Ok(true);
        }
        demand!(
            self.may_keep_rows() || self.looks_up,
            "TRUNCATE of {written:?} meets {:?}",
            self.sink.keys()
        );
        Ok(false)
    }
}

fn key_hash(key: &i64) -> u64 {
    holdfast_jdbc::key_hash::of([Some(key.to_string().as_bytes())].into_iter())
}

fn apply_cascades(rows: &mut Rows, batch: &CascadeBatch, stale: &BTreeSet<i64>) {
    for own in batch.cascades() {
        let new = match own.action {
            CascadeAction::Set(key) => Some(key[0]),
            CascadeAction::Delete | CascadeAction::SetNull => None,
        };
        cascade(
            rows,
            |row| row.body == own.referenced[0] && !stale.contains(&row.key),
            new,
        );
    }
}

/// Whether the snapshot has passed a key.
fn is_passed(model: &Model, position: &CdcPosition<Offset>, key: i64) -> bool {
    let snapshot = &position.snapshot;
    let place = snapshot
        .tables
        .iter()
        .position(|name| number_of(name) == table_of(key));
    match (place, &snapshot.last_key) {
        (None, _) => true,
        (Some(0), Some((_, last))) => model.rank(key) <= model.rank(integer(&last[0])),
        _ => false,
    }
}
