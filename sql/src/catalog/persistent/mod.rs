//! Catalogs of the type `holdfast`, whose definitions are kept in the cluster's log (ADR 0038).
//!
//! A script works on a copy of the store. Each statement records the definitions that it reads. They become its *pins*: when
//! the statement is read again, as part of a job's script or of a session, it sees those and not what the store has by then.

mod load;

pub(crate) use load::FIRST_STORED_LINE;

use super::databases::DEFAULT_CATALOG;
use super::{DatabaseName, DeclaredFunction, FullName, Relation, UserCode};
use crate::error::Pos;
use holdfast_common::catalog::{CatalogStore, DefinitionKey, DefinitionKind, StoredDefinitions};
use holdfast_common::plan_rules::PlanRules;
use holdfast_common::secrets::{hide_script, is_masked};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The value of the option `type`.
pub(crate) const PERSISTENT_TYPE: &str = "holdfast";

/// Definitions with their texts. One may be there in several versions.
pub(crate) type DefinitionVersions = BTreeSet<(DefinitionKey, Arc<str>)>;

/// The persistent catalogs as one script sees them. Binders share it, and load what a name refers to when they meet it.
#[derive(Debug, Default)]
pub(crate) struct PersistentCatalogs {
    /// The plan rules of the script, by which the stored definitions that it uses are bound too.
    pub(super) rules: PlanRules,
    /// That of the script, by which the calls in stored definitions are resolved too.
    pub(super) user_code: RefCell<UserCode>,
    /// With the script's changes so far.
    pub store: RefCell<CatalogStore>,
    /// Whether the script might mean something else with another store.
    pub is_consulted: Cell<bool>,
    /// The script's own catalogs. They hide persistent ones, so that a new persistent catalog breaks no script.
    pub(super) hidden: RefCell<BTreeSet<String>>,
    /// The stored views that the script has read, by their short names.
    pub(super) read_views: RefCell<BTreeMap<String, Arc<datafusion_expr::LogicalPlan>>>,
    statement: RefCell<StatementLookups>,
    loaded: RefCell<load::LoadedTexts>,
}

/// The lookups of the statement that is being read.
#[derive(Debug, Default)]
struct StatementLookups {
    pos: Pos,
    /// It is from an earlier text of the session, and sees only its pins.
    is_replayed: bool,
    pinned: StoredDefinitions,
    /// An empty text says that there was no such catalog.
    used: StoredDefinitions,
    /// What the script's own tables and views in it were built on.
    inherited: DefinitionVersions,
    relations: BTreeMap<DefinitionKey, Relation>,
    functions: BTreeMap<DefinitionKey, DeclaredFunction>,
    /// The definitions that are being bound, the innermost last.
    loading: Vec<DefinitionKey>,
}

impl DatabaseName {
    pub(crate) fn key(&self) -> DefinitionKey {
        DefinitionKey::new(DefinitionKind::Database, &[&self.catalog, &self.name])
    }
}

impl FullName {
    pub(crate) fn key(&self, kind: DefinitionKind) -> DefinitionKey {
        let name = match kind {
            DefinitionKind::Function => self.name.to_lowercase(),
            _ => self.name.clone(),
        };
        DefinitionKey::new(kind, &[&self.database.catalog, &self.database.name, &name])
    }

    /// The owner in the keys of a stored function's jars.
    pub(crate) fn jar_owner(&self) -> String {
        self.key(DefinitionKind::Function).name.join(".")
    }
}

impl PersistentCatalogs {
    pub(super) fn with_rules(rules: PlanRules) -> Self {
        Self {
            rules,
            ..Self::default()
        }
    }

    /// Begins the lookups of a statement.
    pub(crate) fn begin(&self, pos: Pos, pinned: StoredDefinitions, is_replayed: bool) {
        self.statement.replace(StatementLookups {
            pos,
            is_replayed,
            pinned,
            ..StatementLookups::default()
        });
    }

    /// What the statement has read.
    pub(crate) fn used(&self) -> StoredDefinitions {
        self.statement.borrow().used.clone()
    }

    /// What the statement has read, also through the script's own tables and views.
    pub(crate) fn dependencies(&self) -> DefinitionVersions {
        let used = self.used().into_iter();
        let used =
            used.filter(|(key, _)| !matches!(key.kind, DefinitionKind::Catalog | DefinitionKind::Database));
        used.chain(self.statement.borrow().inherited.clone()).collect()
    }

    pub(super) fn inherit(&self, versions: &DefinitionVersions) {
        self.statement
            .borrow_mut()
            .inherited
            .extend(versions.iter().cloned());
    }

    /// The definitions that have changed since a table or view of the statement was built on them.
    pub(crate) fn outdated(&self) -> Vec<DefinitionKey> {
        let statement = self.statement.borrow();
        let outdated = statement
            .inherited
            .iter()
            .filter(|(key, sql)| self.stored(key).as_ref() != Some(sql));
        outdated.map(|(key, _)| key.clone()).collect()
    }

    pub(crate) fn is_pinned(&self, key: &DefinitionKey) -> bool {
        self.statement.borrow().pinned.contains_key(key)
    }

    fn stored(&self, key: &DefinitionKey) -> Option<Arc<str>> {
        self.is_consulted.set(true);
        self.store.borrow().definitions.get(key).cloned()
    }

    /// The text of a definition, which is recorded as used.
    pub(crate) fn get(&self, key: &DefinitionKey) -> Option<Arc<str>> {
        let mut statement = self.statement.borrow_mut();
        if !statement.used.contains_key(key) {
            let stored = self.stored(key);
            let sql = match statement.pinned.get(key) {
                // Clients get no secrets. The coordinator puts them back into what is otherwise the same definition.
                Some(pin) => stored
                    .filter(|stored| is_masked(pin) && hide_script(stored) == hide_script(pin))
                    .or_else(|| Some(Arc::clone(pin))),
                None => stored.filter(|_| !statement.is_replayed),
            };
            let sql = sql.or_else(|| (key.kind == DefinitionKind::Catalog).then(|| Arc::from("")))?;
            statement.used.insert(key.clone(), sql);
        }
        statement.used.get(key).filter(|sql| !sql.is_empty()).cloned()
    }

    /// Writes or removes a definition in the script's copy of the store.
    pub(crate) fn set(&self, key: &DefinitionKey, sql: Option<&str>) {
        let pos = self.statement.borrow().pos;
        self.begin(pos, StoredDefinitions::new(), false);
        let mut store = self.store.borrow_mut();
        let definitions = Arc::make_mut(&mut store.definitions);
        match sql {
            Some(sql) => definitions.insert(key.clone(), sql.into()),
            None => definitions.remove(key),
        };
    }

    /// Whether a name means a persistent catalog.
    pub(crate) fn has_catalog(&self, name: &str) -> bool {
        let is_hidden = self.hidden.borrow().contains(name) && self.statement.borrow().loading.is_empty();
        name != DEFAULT_CATALOG
            && !is_hidden
            && self
                .get(&DefinitionKey::new(DefinitionKind::Catalog, &[name]))
                .is_some()
    }

    /// The key and the text of a table or view.
    pub(crate) fn find_relation(&self, name: &FullName) -> Option<(DefinitionKey, Arc<str>)> {
        if !self.has_catalog(&name.database.catalog) {
            return None;
        }
        let mut keys = [DefinitionKind::Table, DefinitionKind::View].map(|kind| name.key(kind));
        keys.sort_by_key(|key| !self.is_pinned(key));
        keys.into_iter()
            .find_map(|key| self.get(&key).map(|sql| (key, sql)))
    }

    /// The definitions of these kinds whose full names begin with `within`.
    pub(crate) fn keys(&self, kinds: &[DefinitionKind], within: &[&str]) -> Vec<DefinitionKey> {
        if within.first().is_some_and(|catalog| !self.has_catalog(catalog)) {
            return Vec::new();
        }
        let store = self.store.borrow();
        let of_kind = |kind: &DefinitionKind| {
            let first = DefinitionKey::new(*kind, within);
            let keys = store
                .definitions
                .range(first.clone()..)
                .map(|(key, _)| key.clone());
            keys.take_while(move |key| key.kind == first.kind && key.name.starts_with(&first.name))
        };
        kinds.iter().flat_map(of_kind).collect()
    }

    /// The bare names of [`Self::keys`].
    pub(crate) fn names(&self, kinds: &[DefinitionKind], within: &[&str]) -> Vec<String> {
        self.keys(kinds, within)
            .into_iter()
            .filter_map(|mut key| key.name.pop())
            .collect()
    }

    /// The bare names in a database.
    pub(crate) fn names_in(&self, kinds: &[DefinitionKind], database: &DatabaseName) -> Vec<String> {
        self.names(kinds, &[&database.catalog, &database.name])
    }
}
