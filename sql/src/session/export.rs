//! The persistent catalogs as a script that creates them again.

use super::persistent::database_text;
use crate::catalog::{DatabaseName, FullName, PersistentCatalogs};
use crate::error::PlanError;
use holdfast_common::catalog::{CatalogStore, DefinitionKey, DefinitionKind};
use holdfast_common::secrets::hide_script;
use std::rc::Rc;

/// The DDL of all definitions, each after those that it uses, with secrets masked. Invalid ones come last.
///
/// # Errors
/// If no planning thread can be started.
pub fn export_catalogs(store: &CatalogStore) -> Result<String, PlanError> {
    let mut definitions = Vec::from_iter(store.definitions.iter());
    crate::stack::deep(|| definitions.sort_by_cached_key(|(key, _)| rank(store, key)))?;
    let mut script = String::new();
    let mut current = None;
    for (key, sql) in definitions {
        let database = full_name(key).map(|name| name.database);
        if sql.starts_with("USE ") {
            current = None;
        } else if let Some(database) = database.filter(|database| current.as_ref() != Some(database)) {
            script += &database_text("USE", &database);
            script.push('\n');
            current = Some(database);
        }
        script += &match key.kind {
            // A catalog is created with its default database.
            DefinitionKind::Database => sql.replacen("DATABASE", "DATABASE IF NOT EXISTS", 1),
            _ => hide_script(sql),
        };
        script.push('\n');
    }
    Ok(script)
}

/// The name of a table, view or function.
fn full_name(key: &DefinitionKey) -> Option<FullName> {
    let [catalog, database, name] = &key.name[..] else {
        return None;
    };
    Some(FullName {
        database: DatabaseName {
            catalog: catalog.clone(),
            name: database.clone(),
        },
        name: name.clone(),
    })
}

/// How many definitions are read to bind this one. It is greater than the rank of each that it uses.
fn rank(store: &CatalogStore, key: &DefinitionKey) -> usize {
    let Some(name) = full_name(key) else {
        return 0;
    };
    let catalogs = Rc::new(PersistentCatalogs::default());
    catalogs.store.replace(store.clone());
    let bound = match key.kind {
        DefinitionKind::Function => catalogs.function(&name).map(drop),
        _ => catalogs.relation(&name).map(drop),
    };
    bound.map_or(usize::MAX, |()| catalogs.dependencies().len())
}
