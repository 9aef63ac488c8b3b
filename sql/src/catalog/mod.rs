//! The script's tables and views by their names. Knows nothing of connectors beyond the options' text.

mod alter;
mod databases;
mod dead_letter;
mod external;
mod functions;
mod legacy_options;
mod like;
mod persistent;
mod protobuf;
mod queried;
mod replace;
mod table;
mod user_code;

pub(crate) use databases::{CatalogDescription, DatabaseName, FullName, default_database_of};
pub(crate) use external::{CatalogAnswers, CatalogQuestion, CatalogSubject, DEFINITION_COMMENT};
pub(crate) use functions::{ClassFunction, DeclaredFunction, UserFunction, UserFunctions};
pub(crate) use persistent::{FIRST_STORED_LINE, PERSISTENT_TYPE, PersistentCatalogs};
pub(crate) use queried::QUERIED_CONNECTOR;
pub(crate) use table::{CatalogTable, ScanSource, scanned_table};
pub(crate) use user_code::{FunctionAnswers, UserCode};

use crate::error::{self, PlanError, Pos, Result, did_you_mean};
use crate::parse::ddl::CreateTable;
use crate::parse::hints::Hints;
use crate::parse::name::QualifiedName;
use crate::parse::statement::{Alteration, CreateView};
use databases::Databases;
use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_expr::LogicalPlan;
use external::ExternalCatalogs;
use holdfast_common::catalog::DefinitionKind;
use holdfast_common::limits::SQL_PARTS_MAX;
use holdfast_common::plan_rules::PlanRules;
use holdfast_dataflow::catalog::CatalogAction;
use persistent::DefinitionVersions;
use std::cell::{RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Binds the definition of a table under a name. The caller passes it in, because the binder depends on the catalog.
pub(crate) type BindTable = fn(&Catalog, &CreateTable, String, Pos) -> Result<CatalogTable>;

/// What a name refers to.
#[derive(Debug, Clone)]
pub(crate) enum Relation {
    Table {
        table: Arc<CatalogTable>,
        definition: Arc<CreateTable>,
    },
    View {
        plan: Arc<LogicalPlan>,
        query_text: Arc<str>,
    },
}

/// Under what a relation is kept. A temporary one hides a permanent one of the same name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RelationKey {
    pub name: FullName,
    pub temporary: bool,
}

/// Tables and views by name.
#[derive(Debug, Default)]
pub(crate) struct Catalog {
    pub databases: Databases,
    pub external: ExternalCatalogs,
    /// The hints of the statement that is being bound.
    pub hints: Hints,
    /// Whether that statement is a `CREATE OR REPLACE`.
    pub replaces: bool,
    pub functions: UserFunctions,
    pub queried: queried::QueriedTables,
    relations: BTreeMap<RelationKey, Relation>,
    /// The stored definitions that each relation has used.
    built_on: BTreeMap<RelationKey, DefinitionVersions>,
    /// Columns and options that LIKE has copied: few words can make many.
    copied: usize,
    dropped: BTreeSet<FullName>,
    /// Tables to which a hint or LIKE has added options, by [`CatalogTable::declared`].
    completed: RefCell<BTreeSet<Pos>>,
}

impl Catalog {
    /// An empty catalog for a script with these plan rules.
    pub(crate) fn with_rules(rules: PlanRules) -> Self {
        let mut catalog = Self::default();
        catalog.databases.persistent = PersistentCatalogs::with_rules(rules).into();
        catalog
    }

    pub(crate) fn rules(&self) -> PlanRules {
        self.databases.persistent.rules
    }

    /// The script's files of user code, and the answers about them.
    pub(crate) fn user_code(&self) -> RefMut<'_, UserCode> {
        self.databases.persistent.user_code.borrow_mut()
    }

    /// The relation of a name; of two, the one that is `temporary` or not.
    fn find(&self, name: &QualifiedName, temporary: bool) -> Result<Option<(&RelationKey, &Relation)>> {
        let name = self.databases.full_name(name)?;
        let get = |temporary| {
            self.relations.get_key_value(&RelationKey {
                name: name.clone(),
                temporary,
            })
        };
        Ok(get(temporary).or_else(|| get(!temporary)))
    }

    /// Whether the script itself has a table or view of this name.
    pub(crate) fn declares(&self, name: &QualifiedName) -> bool {
        matches!(self.find(name, true), Ok(Some(_)))
    }

    pub(crate) fn relation(&self, name: &QualifiedName) -> Result<(RelationKey, Relation)> {
        self.relation_or_suggest(name, std::iter::empty())
    }

    /// As [`Self::relation`]. If no name in the catalog is similar to an unknown one, the error suggests one of `others`.
    pub(crate) fn relation_or_suggest<'a>(
        &self,
        name: &QualifiedName,
        others: impl Iterator<Item = &'a str>,
    ) -> Result<(RelationKey, Relation)> {
        if let Some(relation) = self.queried_relation(name)? {
            let key = RelationKey {
                name: self.databases.full_name(name)?,
                temporary: true,
            };
            return Ok((key, relation));
        }
        let persistent = &self.databases.persistent;
        if let Some((key, relation)) = self.find(name, true)? {
            if let Some(versions) = self.built_on.get(key) {
                persistent.inherit(versions);
            }
            return Ok((key.clone(), relation.clone()));
        }
        let wanted = self.databases.full_name(name)?;
        if let Some(stored) = persistent.relation(&wanted)? {
            if let Relation::View { plan, .. } = &stored {
                persistent
                    .read_views
                    .borrow_mut()
                    .insert(wanted.short(), Arc::clone(plan));
            }
            let key = RelationKey {
                name: wanted,
                temporary: false,
            };
            return Ok((key, stored));
        }
        self.databases.check(&wanted.database, name.pos)?;
        self.external.ask_for_table(&wanted, name.pos);
        let mut hint = match self.relations.keys().find(|key| key.name.name == wanted.name) {
            Some(key) => {
                let DatabaseName { catalog, name } = &key.name.database;
                format!("; did you mean '{catalog}.{name}.{}'?", wanted.name)
            }
            None => did_you_mean(&wanted.name, self.within(&wanted.database).map(|(name, _)| name)),
        };
        if hint.is_empty() {
            let stored =
                persistent.names_in(&[DefinitionKind::Table, DefinitionKind::View], &wanted.database);
            hint = did_you_mean(&wanted.name, stored.iter().map(String::as_str));
        }
        if hint.is_empty() {
            hint = did_you_mean(&wanted.name, others);
        }
        if hint.is_empty() {
            hint = self.queried_hint(&wanted.name);
        }
        Err(PlanError::new(name.pos, format!("unknown table '{name}'{hint}")))
    }

    /// The relations of a database, in the order of their names.
    pub(crate) fn within<'a>(
        &'a self,
        database: &'a DatabaseName,
    ) -> impl Iterator<Item = (&'a str, &'a Relation)> {
        let within = self
            .relations
            .iter()
            .filter(move |(key, _)| key.name.database == *database);
        within.map(|(key, relation)| (key.name.name.as_str(), relation))
    }

    /// All tables, with their bare names.
    pub(crate) fn tables(&self) -> impl Iterator<Item = (&str, &CatalogTable)> {
        self.relations
            .iter()
            .filter_map(|(key, relation)| match relation {
                Relation::Table { table, .. } => Some((key.name.name.as_str(), table.as_ref())),
                Relation::View { .. } => None,
            })
    }

    /// A table as a query or an INSERT uses it: with the options of the hint after its name.
    pub(crate) fn used(&self, table: &Arc<CatalogTable>, name: &QualifiedName) -> Result<Arc<CatalogTable>> {
        let table = match self.hints.take(&name.last) {
            Some(options) => {
                self.completed.borrow_mut().insert(table.declared);
                Arc::new(table.hinted(options))
            }
            None => Arc::clone(table),
        };
        table.check_connector()?;
        self.with_side_tables(self.with_descriptors(table)?)
    }

    /// Whether a table may be right although no connector takes its own options.
    pub(crate) fn may_be_incomplete(&self, table: &CatalogTable) -> bool {
        table.spec.connector.is_empty() || self.completed.borrow().contains(&table.declared)
    }

    fn table(&self, name: &QualifiedName, wanted_by: &str) -> Result<(Arc<CatalogTable>, Arc<CreateTable>)> {
        match self.relation(name)?.1 {
            Relation::Table { table, definition } => Ok((table, definition)),
            Relation::View { .. } => Err(PlanError::new(
                name.pos,
                format!("'{name}' is a view: {wanted_by} needs a table"),
            )),
        }
    }

    /// The target of an INSERT.
    pub(crate) fn sink(&self, name: &QualifiedName) -> Result<Arc<CatalogTable>> {
        let (table, definition) = self.table(name, "INSERT INTO")?;
        if definition.distribution.is_some() {
            let text = format!(
                "the table '{name}' is distributed into buckets, which its connector cannot write: remove its DISTRIBUTED clause"
            );
            return Err(PlanError::new(name.pos, text));
        }
        Ok(Arc::new(self.used(&table, name)?.written()))
    }

    /// The key of a new relation; with IF NOT EXISTS, none if the name is taken.
    fn free(
        &self,
        name: &QualifiedName,
        temporary: bool,
        if_not_exists: bool,
    ) -> Result<Option<RelationKey>> {
        let key = RelationKey {
            name: self.databases.full_name(name)?,
            temporary,
        };
        // As in Flink, a temporary relation needs no database.
        if !temporary {
            self.databases.check(&key.name.database, name.pos)?;
        }
        match self.find(name, temporary)? {
            Some(_) if if_not_exists => Ok(None),
            Some((taken, _)) if *taken == key && !self.replaces => Err(taken_already(name)),
            _ => Ok(Some(key)),
        }
    }

    /// Adds a view whose query is bound.
    pub(crate) fn add_view(&mut self, view: CreateView, plan: LogicalPlan) -> Result<()> {
        if let Some(key) = self.free(&view.name, view.temporary, view.if_not_exists)? {
            let plan = Arc::new(plan);
            let query_text = view.query_text.into();
            self.built_on
                .insert(key.clone(), self.databases.persistent.dependencies());
            self.relations.insert(key, Relation::View { plan, query_text });
        }
        Ok(())
    }

    pub(crate) fn add_table(&mut self, mut definition: CreateTable, bind: BindTable, pos: Pos) -> Result<()> {
        let Some(key) = self.free(&definition.name, definition.temporary, definition.if_not_exists)? else {
            return Ok(());
        };
        definition = self.without_like(definition, pos)?;
        let properties = self.external.adopt(&key, &mut definition)?;
        let table = Arc::new(bind(self, &definition, key.name.short(), pos)?);
        self.built_on
            .insert(key.clone(), self.databases.persistent.dependencies());
        if let Some(properties) = properties {
            self.external
                .create_table(&key.name, &table, &definition, properties);
        }
        let definition = Arc::new(definition);
        self.relations.insert(key, Relation::Table { table, definition });
        Ok(())
    }

    /// A definition with what its LIKE takes over.
    pub(crate) fn without_like(&mut self, mut definition: CreateTable, pos: Pos) -> Result<CreateTable> {
        if let Some(like) = &definition.like {
            let (table, base) = self.table(&like.base, "LIKE")?;
            self.completed.borrow_mut().insert(table.declared);
            definition = like::merge(&base, &definition, like)?;
            self.count_copy(&definition, pos)?;
        }
        Ok(definition)
    }

    fn count_copy(&mut self, definition: &CreateTable, pos: Pos) -> Result<()> {
        self.copied += definition.parts();
        if self.copied > SQL_PARTS_MAX {
            let text = format!(
                "LIKE and ALTER copy more than {SQL_PARTS_MAX} columns, operators and options: split the script"
            );
            return Err(PlanError::new(pos, text));
        }
        Ok(())
    }

    /// Forgets a table or view. What has been planned over it stays.
    pub(crate) fn drop(&mut self, name: &QualifiedName, temporary: bool, if_exists: bool) -> Result<()> {
        let key = self.find(name, temporary)?.map(|(key, _)| key.clone());
        self.dropped.extend(key.iter().map(|key| key.name.clone()));
        if key.and_then(|key| self.relations.remove(&key)).is_some() || if_exists {
            return Ok(());
        }
        Err(PlanError::new(
            name.pos,
            format!(
                "there is no table or view '{name}' to drop: a script starts with an empty catalog; write IF \
                 EXISTS before the name"
            ),
        ))
    }

    /// The views that still read a dropped table of this name. Flink's would read a new one; stored scripts count on ours.
    pub(crate) fn views_of_dropped(&mut self, name: &QualifiedName) -> Result<Vec<String>> {
        let Some(name) = self
            .dropped
            .take(&self.databases.full_name(name)?)
            .map(|name| name.short())
        else {
            return Ok(Vec::new());
        };
        Ok(self.views_reading(|table| table.name == name))
    }

    fn views_reading(&self, is_wanted: impl Fn(&CatalogTable) -> bool) -> Vec<String> {
        let reads = |node: &LogicalPlan| match node {
            LogicalPlan::TableScan(scan) => {
                Ok(scanned_table(&scan.source).is_some_and(|table| is_wanted(table.as_ref())))
            }
            _ => Ok(false),
        };
        let views = self.relations.iter().filter(|(_, relation)| match relation {
            Relation::View { plan, .. } => plan.exists(reads).unwrap_or_default(),
            Relation::Table { .. } => false,
        });
        views.map(|(key, _)| key.name.short()).collect()
    }

    pub(crate) fn alter(
        &mut self,
        name: &QualifiedName,
        if_exists: bool,
        change: &Alteration,
        bind: BindTable,
    ) -> Result<()> {
        if if_exists
            && self.find(name, true)?.is_none()
            && !self
                .external
                .ask_for_table(&self.databases.full_name(name)?, name.pos)
        {
            return Ok(());
        }
        self.alter_external(name, change)?;
        match change {
            Alteration::Rename(to) => self.rename(name, to),
            Alteration::Schema(change) => {
                let (table, definition) = self.table(name, "ALTER TABLE")?;
                // A view's plan is bound to the old columns.
                if let Some(view) = self.views_reading(|read| read.declared == table.declared).first() {
                    let text = format!(
                        "the view {view} reads the table {name}: drop the view, and create it again after ALTER TABLE"
                    );
                    return Err(PlanError::new(name.pos, text));
                }
                let mut changed = Arc::unwrap_or_clone(definition);
                changed.change_schema(change, name.pos)?;
                self.redefine(name, bind, |table| *table = changed)
            }
            Alteration::Set(options) => self.redefine(name, bind, |table| table.set_options(options)),
            Alteration::Reset(keys) => self.redefine(name, bind, |table| {
                table.options.retain(|o| !keys.contains(&o.key))
            }),
        }
    }

    /// The full name after `RENAME TO`.
    pub(crate) fn renamed(&self, name: &QualifiedName, to: &QualifiedName) -> Result<FullName> {
        let mut new = self.databases.full_name(name)?;
        new.name.clone_from(&to.last.value);
        if !to.qualifiers.is_empty() && self.databases.full_name(to)? != new {
            return Err(PlanError::new(
                to.pos,
                format!(
                    "'{name}' cannot be renamed into another database: write the new name without a database"
                ),
            ));
        }
        Ok(new)
    }

    fn rename(&mut self, name: &QualifiedName, to: &QualifiedName) -> Result<()> {
        let (old, mut relation) = self.relation(name)?;
        let new = RelationKey {
            name: self.renamed(name, to)?,
            temporary: old.temporary,
        };
        if self.relations.contains_key(&new) {
            return Err(taken_already(to));
        }
        if let Relation::Table { table, definition } = &mut relation {
            self.count_copy(definition, name.pos)?;
            let table = Arc::make_mut(table);
            (table.name, table.spec.name) = (new.name.short(), new.name.short());
        }
        self.relations.remove(&old);
        self.built_on
            .insert(new.clone(), self.databases.persistent.dependencies());
        self.relations.insert(new, relation);
        Ok(())
    }

    /// Changes a table's options, also for the views that read it.
    fn redefine(
        &mut self,
        name: &QualifiedName,
        bind: BindTable,
        change: impl FnOnce(&mut CreateTable),
    ) -> Result<()> {
        let key = self.relation(name)?.0;
        let (old, definition) = self.table(name, "ALTER TABLE")?;
        let declared = old.declared;
        let mut definition = CreateTable::clone(&definition);
        change(&mut definition);
        self.count_copy(&definition, name.pos)?;
        let table = Arc::new(bind(self, &definition, key.name.short(), declared)?);
        for relation in self.relations.values_mut() {
            if let Relation::View { plan, .. } = relation {
                *plan = Arc::new(reading(plan, &table, name.pos)?);
            }
        }
        let definition = Arc::new(definition);
        self.relations.insert(key, Relation::Table { table, definition });
        Ok(())
    }

    pub(crate) fn drop_database(
        &mut self,
        name: &QualifiedName,
        if_exists: bool,
        cascade: bool,
    ) -> Result<()> {
        let database = match self.databases.existing(name) {
            Err(_) if if_exists => return Ok(()),
            found => found?,
        };
        let belongs = |key: &RelationKey| key.name.database == database && !key.temporary;
        if !cascade && self.relations.keys().any(belongs) {
            return Err(PlanError::new(
                name.pos,
                format!("the database '{name}' is not empty: write CASCADE to drop its tables, too"),
            ));
        }
        self.databases.remove(&database, name.pos)?;
        self.relations.retain(|key, _| !belongs(key));
        let action = CatalogAction::DropDatabase { if_exists, cascade };
        self.external.change_database(&database, action, name.pos)
    }

    pub(crate) fn drop_catalog(&mut self, name: &str, if_exists: bool, pos: Pos) -> Result<()> {
        self.databases.remove_catalog(name, if_exists, pos)?;
        self.external.forget_catalog(name);
        self.relations
            .retain(|key, _| key.temporary || key.name.database.catalog != name);
        Ok(())
    }
}

fn taken_already(name: &QualifiedName) -> PlanError {
    PlanError::new(name.pos, format!("a table or view '{name}' already exists"))
}

/// A view's plan that reads `table` where it read the table's earlier definition.
fn reading(plan: &LogicalPlan, table: &CatalogTable, pos: Pos) -> Result<LogicalPlan> {
    let replaced = plan.clone().transform(|mut node| {
        if let LogicalPlan::TableScan(scan) = &mut node
            && let Some(old) = scanned_table(&scan.source).filter(|old| old.declared == table.declared)
        {
            scan.source = Arc::new(ScanSource(Arc::new(table.hinted(&old.hint))));
            return Ok(Transformed::yes(node));
        }
        Ok(Transformed::no(node))
    });
    replaced.map(|plan| plan.data).map_err(error::at(pos))
}
