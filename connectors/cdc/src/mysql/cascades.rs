//! The foreign keys whose actions change rows, and what a change of a parent does through them. Pure.
//!
//! InnoDB applies those actions without logging the rows. The binlog has only the parent's change. That has the values by which
//! the children refer to the parent, but not their keys, so the next level is known only if it refers to the same values.

use crate::core::cascade::{LoggedCascade, describe_cascade};
use crate::core::log::{ChangeLogEvent, UnloggedEffect};
use crate::core::shape::{SourceColumn, SourceTableName, find_column};
use crate::core::table::CdcTable;
use holdfast_dataflow::cascade::CascadeAction;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum KeyAction {
    #[serde(rename = "restrict")]
    Restrict,
    #[serde(rename = "cascade")]
    Cascade,
    #[serde(rename = "set-null")]
    SetNull,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CascadingKey {
    pub name: String,
    pub child: SourceTableName,
    pub columns: Vec<String>,
    pub parent: SourceTableName,
    pub parent_columns: Vec<String>,
    pub on_delete: KeyAction,
    pub on_update: KeyAction,
    /// Whether the catalog may have got it from a statement that the log has yet to reach. Its actions are then gaps.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_be_later: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ParentValue {
    Integer(i64),
    Null,
    /// It has another type, or the log lacks it.
    Other,
}

/// A deleted or updated row, with a value for each column of its table.
pub(super) struct ParentRow {
    pub before: Vec<ParentValue>,
    pub after: Option<Vec<ParentValue>>,
}

/// The rows of one event.
pub(super) struct ParentRows<'a> {
    pub columns: &'a [SourceColumn],
    pub rows: Vec<ParentRow>,
}

impl ParentRows<'_> {
    /// The rows as changes by their values in the columns to which a key refers. `None` if those are not one or two integers.
    fn by_key(&self, key: &CascadingKey) -> Option<LoggedCascade> {
        use ParentValue::{Integer, Null};
        let columns = match &key.parent_columns[..] {
            [only] => [only.clone(), only.clone()],
            [first, second] => [first.clone(), second.clone()],
            _ => return None,
        };
        let places = [
            find_column(self.columns, &columns[0])?,
            find_column(self.columns, &columns[1])?,
        ];
        let values = |row: &[ParentValue]| places.map(|place| row[place]);
        let mut changes = Vec::new();
        for row in &self.rows {
            let old = match values(&row.before) {
                [Integer(first), Integer(second)] => [first, second],
                [Null, _] | [_, Null] => continue,
                _ => return None,
            };
            let action = match row.after.as_deref().map(values) {
                None => CascadeAction::Delete,
                Some([Integer(first), Integer(second)]) => CascadeAction::Set([first, second]),
                Some([Null, Null]) => CascadeAction::SetNull,
                Some(_) => return None,
            };
            changes.extend((action != CascadeAction::Set(old)).then_some((old, action)));
        }
        Some(LoggedCascade {
            table: key.parent.clone(),
            columns,
            required: Vec::new(),
            changes,
            cause: String::new(),
        })
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ParentChange {
    Deleted,
    /// This column has got another value.
    Updated(String),
}

fn is_same_name(one: &str, other: &str) -> bool {
    one.to_lowercase() == other.to_lowercase()
}

impl CascadingKey {
    fn cause(&self, origin: &SourceTableName) -> String {
        format!(
            "when a change of {origin} cascaded through the foreign key '{}'",
            self.name
        )
    }

    /// What the child gets of changes that select the parent's rows by their values. `None` if that does not select its rows.
    fn pass_on(&self, parent: &LoggedCascade, origin: &SourceTableName) -> Option<LoggedCascade> {
        if self.may_be_later || !parent.required.is_empty() {
            return None;
        }
        let referring = |column: &String| {
            let place = self
                .parent_columns
                .iter()
                .position(|own| is_same_name(own, column));
            self.columns.get(place?).cloned()
        };
        let columns = [referring(&parent.columns[0])?, referring(&parent.columns[1])?];
        let mut required = self.columns.clone();
        required.retain(|column| !columns.contains(column));
        let mut changes = Vec::new();
        for (referenced, action) in parent.changes.iter().copied() {
            let is_deleted = action == CascadeAction::Delete;
            let own = match if is_deleted {
                self.on_delete
            } else {
                self.on_update
            } {
                KeyAction::Restrict => continue,
                KeyAction::Cascade => action,
                KeyAction::SetNull if required.is_empty() => CascadeAction::SetNull,
                KeyAction::SetNull => return None,
            };
            changes.push((referenced, own));
        }
        Some(LoggedCascade {
            table: self.child.clone(),
            columns,
            required,
            changes,
            cause: self.cause(origin),
        })
    }

    /// The changes of the child that follow from one of the parent.
    fn actions(&self, change: &ParentChange) -> Vec<ParentChange> {
        let all_columns = || self.columns.iter().cloned().map(ParentChange::Updated).collect();
        let ParentChange::Updated(column) = change else {
            return match self.on_delete {
                KeyAction::Restrict => Vec::new(),
                KeyAction::Cascade => vec![ParentChange::Deleted],
                KeyAction::SetNull => all_columns(),
            };
        };
        let mut pairs = self.parent_columns.iter().zip(&self.columns);
        match (self.on_update, pairs.find(|(own, _)| is_same_name(own, column))) {
            (KeyAction::Restrict, _) | (_, None) => Vec::new(),
            (KeyAction::Cascade, Some((_, referring))) => vec![ParentChange::Updated(referring.clone())],
            (KeyAction::SetNull, Some(_)) => all_columns(),
        }
    }
}

/// Follows the changes of one table through the foreign keys below it.
struct CascadeWalk<'a> {
    keys: &'a CascadingKeys,
    origin: &'a SourceTableName,
    /// The keys through which it has passed known values on the way to the current one.
    path: Vec<&'a CascadingKey>,
    /// The changes whose rows are not known, and that it has reported.
    reached: Vec<(&'a SourceTableName, ParentChange)>,
    gaps: Vec<ChangeLogEvent>,
    by_key: Vec<ChangeLogEvent>,
}

impl<'a> CascadeWalk<'a> {
    /// `changes` are those of the key's parent, and `known` tells which rows they are about.
    fn pass(&mut self, key: &'a CascadingKey, changes: &[ParentChange], known: Option<&LoggedCascade>) {
        let mut actions: Vec<_> = changes.iter().flat_map(|change| key.actions(change)).collect();
        let known = known.filter(|_| !self.path.contains(&key));
        let cascade = known.and_then(|parent| key.pass_on(parent, self.origin));
        if cascade.is_none() {
            actions.retain(|action| self.report_gap(key, action));
        }
        if actions.is_empty() || cascade.as_ref().is_some_and(|own| own.changes.is_empty()) {
            return;
        }
        self.path.push(key);
        let keys = self.keys;
        for next in keys.0.iter().filter(|next| next.parent == key.child) {
            self.pass(next, &actions, cascade.as_ref());
        }
        self.path.pop();
        self.by_key
            .extend(cascade.map(|own| ChangeLogEvent::Cascade(Box::new(own))));
    }

    /// Returns false if it has been reported.
    fn report_gap(&mut self, key: &'a CascadingKey, action: &ParentChange) -> bool {
        let step = (&key.child, action.clone());
        if self.reached.contains(&step) {
            return false;
        }
        self.reached.push(step);
        let effect = match action {
            ParentChange::Deleted => UnloggedEffect::CascadedDeletion,
            ParentChange::Updated(column) => UnloggedEffect::CascadedValues(column.clone()),
        };
        let how = describe_cascade(&effect, &key.cause(self.origin));
        self.gaps
            .push(ChangeLogEvent::Unlogged(key.child.clone(), effect, how));
        true
    }
}

/// Those of the captured tables, of their parents, and so on.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CascadingKeys(Vec<CascadingKey>);

impl CascadingKeys {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn contains(&self, key: &CascadingKey) -> bool {
        self.0.contains(key)
    }

    /// The columns by which the tables that a script's table matches refer to their parents.
    pub(crate) fn referring_columns(&self, table: &CdcTable) -> impl Iterator<Item = &str> {
        let keys: Vec<_> = self.0.iter().filter(|key| table.matches(&key.child)).collect();
        keys.into_iter().flat_map(|key| &key.columns).map(String::as_str)
    }

    pub(super) fn has_parent(&self, table: &SourceTableName) -> bool {
        self.0.iter().any(|key| key.parent == *table)
    }

    pub(super) fn children(&self, table: &SourceTableName) -> Vec<SourceTableName> {
        let keys = self.0.iter().filter(|key| key.parent == *table);
        keys.map(|key| key.child.clone()).collect()
    }

    /// The columns of a table whose updates change other rows.
    pub(super) fn updated_columns(&self, table: &SourceTableName) -> impl Iterator<Item = &String> {
        let keys = self.0.iter();
        keys.filter(move |key| key.parent == *table && key.on_update != KeyAction::Restrict)
            .flat_map(|key| &key.parent_columns)
    }

    /// Adds a key of the catalog, unless it is known. The catalog may be ahead of the log, so only the log removes keys.
    pub(super) fn add(&mut self, key: CascadingKey) {
        let is_known = |own: &CascadingKey| own.child == key.child && is_same_name(&own.name, &key.name);
        if !self.0.iter().any(is_known) {
            self.0.push(key);
        }
    }

    /// As [`Self::add`], after a statement that may have renamed the key or its columns.
    pub(super) fn replace(&mut self, key: CascadingKey) {
        self.0.retain(|own| {
            let is_renamed = own.parent == key.parent && own.columns == key.columns;
            own.child != key.child || !(is_renamed || is_same_name(&own.name, &key.name))
        });
        self.0.push(key);
    }

    pub(super) fn drop_key(&mut self, child: &SourceTableName, name: &str) {
        self.0
            .retain(|key| key.child != *child || !is_same_name(&key.name, name));
    }

    pub(super) fn drop_table(&mut self, child: &SourceTableName) {
        self.0.retain(|key| key.child != *child);
    }

    pub(super) fn rename_table(&mut self, old: &SourceTableName, new: &SourceTableName) {
        let names = self
            .0
            .iter_mut()
            .flat_map(|key| [&mut key.child, &mut key.parent]);
        for name in names.filter(|name| **name == *old) {
            name.clone_from(new);
        }
    }

    /// What these changes of a table may have done to the tables below it, at any depth. `rows` are the changed ones.
    pub(super) fn follow(
        &self,
        parent: &SourceTableName,
        changes: &[ParentChange],
        rows: Option<&ParentRows<'_>>,
    ) -> Vec<ChangeLogEvent> {
        let mut walk = CascadeWalk {
            keys: self,
            origin: parent,
            path: Vec::new(),
            reached: Vec::new(),
            gaps: Vec::new(),
            by_key: Vec::new(),
        };
        for key in self.0.iter().filter(|key| key.parent == *parent) {
            walk.pass(key, changes, rows.and_then(|rows| rows.by_key(key)).as_ref());
        }
        // A job that must block does so before it changes a sink.
        walk.gaps.extend(walk.by_key);
        walk.gaps
    }
}

#[cfg(test)]
mod tests {
    use super::super::statement::cascading_keys;
    use super::*;
    use crate::core::shape::SourceValueKind;

    fn name(table: &str) -> SourceTableName {
        SourceTableName {
            schema: "shop".to_owned(),
            table: table.to_owned(),
        }
    }

    fn shown(event: ChangeLogEvent) -> String {
        match event {
            ChangeLogEvent::Unlogged(table, effect, _) => format!("{} {effect:?}", table.table),
            ChangeLogEvent::Cascade(own) => {
                let (referenced, action) = own.changes[0];
                format!(
                    "{}.{} = {} {action:?}",
                    own.table.table, own.columns[0], referenced[0]
                )
            }
            _ => String::new(),
        }
    }

    #[test]
    fn a_change_cascades_by_key_as_far_as_its_values_select_the_rows() {
        let mut keys = CascadingKeys::default();
        for (table, column, reference) in [
            ("orders", "customer", "customers (id) ON DELETE CASCADE"),
            (
                "lines",
                "`order`",
                "shop.orders (id) ON DELETE CASCADE ON UPDATE CASCADE",
            ),
            (
                "parts",
                "o, l",
                "`lines` (`order`, n) ON DELETE CASCADE ON UPDATE CASCADE",
            ),
            (
                "notes",
                "line",
                "`lines` (id) ON DELETE SET NULL ON UPDATE RESTRICT",
            ),
            ("bills", "customer", "customers (id) ON DELETE NO ACTION"),
            ("tree", "up", "tree (id) ON DELETE CASCADE"),
            ("staff", "boss", "staff (id) ON DELETE SET NULL"),
        ] {
            let sql = format!(
                "CREATE TABLE t (a timestamp ON UPDATE now() COMMENT 'ON DELETE CASCADE', KEY k (a),
                 CONSTRAINT `fk` FOREIGN KEY ({column}) REFERENCES {reference}) ENGINE=InnoDB"
            );
            for key in cascading_keys(&sql, &name(table), false) {
                keys.add(key);
            }
        }
        use ParentValue::{Integer, Null, Other};
        let columns = [SourceColumn {
            name: "ID".to_owned(),
            kind: SourceValueKind::Plain,
            is_identity: true,
        }];
        let note = r#"notes CascadedValues("line")"#;
        for (table, before, after, expected) in [
            (
                "customers",
                Integer(1),
                None,
                &[
                    "lines CascadedDeletion",
                    "parts CascadedDeletion",
                    note,
                    "orders.customer = 1 Delete",
                ][..],
            ),
            ("customers", Integer(1), Some(Integer(2)), &[]),
            ("customers", Null, None, &[]),
            (
                "orders",
                Integer(1),
                None,
                &[note, "parts.o = 1 Delete", "lines.order = 1 Delete"],
            ),
            (
                "orders",
                Other,
                None,
                &["lines CascadedDeletion", "parts CascadedDeletion", note],
            ),
            (
                "orders",
                Integer(1),
                Some(Integer(2)),
                &["parts.o = 1 Set([2, 2])", "lines.order = 1 Set([2, 2])"],
            ),
            (
                "tree",
                Integer(1),
                None,
                &["tree CascadedDeletion", "tree.up = 1 Delete"],
            ),
            ("staff", Integer(1), None, &["staff.boss = 1 SetNull"]),
        ] {
            let change = after.map_or(ParentChange::Deleted, |_| ParentChange::Updated("ID".to_owned()));
            let row = ParentRow {
                before: vec![before],
                after: after.map(|value| vec![value]),
            };
            let rows = ParentRows {
                columns: &columns,
                rows: vec![row],
            };
            let events = keys.follow(&name(table), &[change], Some(&rows));
            assert_eq!(
                events.into_iter().map(shown).collect::<Vec<_>>(),
                expected,
                "{table}"
            );
        }
    }
}
