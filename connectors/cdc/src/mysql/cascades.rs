//! The foreign keys whose actions change rows, and what a change of a parent does through them. Pure.
//!
//! InnoDB applies those actions without logging the rows. The binlog has only the parent's change, which does not name the keys
//! of the referring rows.

use crate::core::log::UnloggedEffect;
use crate::core::shape::SourceTableName;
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

/// What a parent's change may have done to one table.
pub(super) struct Cascade {
    pub table: SourceTableName,
    pub effect: UnloggedEffect,
    /// Continues a sentence whose subject is the table.
    pub how: String,
}

/// Those of the captured tables, of their parents, and so on.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CascadingKeys(Vec<CascadingKey>);

impl CascadingKeys {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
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

    /// What these changes of a table may have done to the tables below it, at any depth.
    pub(super) fn follow(&self, parent: &SourceTableName, changes: Vec<ParentChange>) -> Vec<Cascade> {
        let mut open: Vec<_> = changes.into_iter().map(|change| (parent, change)).collect();
        let mut reached = Vec::new();
        let mut cascades = Vec::new();
        while let Some((table, change)) = open.pop() {
            for key in self.0.iter().filter(|key| key.parent == *table) {
                for action in key.actions(&change) {
                    let step = (&key.child, action.clone());
                    if reached.contains(&step) {
                        continue;
                    }
                    reached.push(step.clone());
                    open.push(step);
                    let cause = format!(
                        "when a change of {parent} cascaded through the foreign key '{}'",
                        key.name
                    );
                    let (effect, how) = match action {
                        ParentChange::Deleted => (
                            UnloggedEffect::CascadedDeletion,
                            format!("may have lost rows {cause}"),
                        ),
                        ParentChange::Updated(column) => {
                            let how = format!("may have got other values in its column '{column}' {cause}");
                            (UnloggedEffect::CascadedValues(column), how)
                        }
                    };
                    cascades.push(Cascade {
                        table: key.child.clone(),
                        effect,
                        how,
                    });
                }
            }
        }
        cascades
    }
}

#[cfg(test)]
mod tests {
    use super::super::statement::cascading_keys;
    use super::*;

    fn name(table: &str) -> SourceTableName {
        SourceTableName {
            schema: "shop".to_owned(),
            table: table.to_owned(),
        }
    }

    #[test]
    fn a_change_cascades_at_any_depth_and_only_by_its_own_action() {
        let mut keys = CascadingKeys::default();
        for (table, column, reference) in [
            ("orders", "customer", "customers (id) ON DELETE CASCADE"),
            (
                "lines",
                "`order`",
                "shop.orders (id) ON DELETE CASCADE ON UPDATE CASCADE",
            ),
            (
                "notes",
                "line",
                "`lines` (id) ON DELETE SET NULL ON UPDATE RESTRICT",
            ),
            ("bills", "customer", "customers (id) ON DELETE NO ACTION"),
            ("tree", "up", "tree (id) ON DELETE CASCADE"),
        ] {
            let sql = format!(
                "CREATE TABLE t (a timestamp ON UPDATE now() COMMENT 'ON DELETE CASCADE', KEY k (a),
                 CONSTRAINT `fk` FOREIGN KEY ({column}) REFERENCES {reference}) ENGINE=InnoDB"
            );
            for key in cascading_keys(&sql, &name(table), false) {
                keys.add(key);
            }
        }
        let updated = |column: &str| ParentChange::Updated(column.to_owned());
        for (table, change, expected) in [
            (
                "customers",
                ParentChange::Deleted,
                r#"orders CascadedDeletion, lines CascadedDeletion, notes CascadedValues("line")"#,
            ),
            ("customers", updated("id"), ""),
            ("orders", updated("ID"), r#"lines CascadedValues("order")"#),
            ("orders", updated("customer"), ""),
            ("tree", ParentChange::Deleted, "tree CascadedDeletion"),
        ] {
            let cascades = keys.follow(&name(table), vec![change]).into_iter();
            let shown = cascades.map(|cascade| format!("{} {:?}", cascade.table.table, cascade.effect));
            assert_eq!(shown.collect::<Vec<_>>().join(", "), expected, "{table}");
        }
    }
}
