//! Parses and binds a stored definition when a statement uses it. It sees only persistent catalogs, so it means the same in
//! every script.
//!
//! Positions tell tables and random calls apart, so each text gets lines of its own, beyond those of any script.

use super::PersistentCatalogs;
use crate::bind::query::{Binder, rename};
use crate::bind::{table, user_function};
use crate::catalog::CatalogDescription;
use crate::catalog::{Catalog, ClassFunction, DeclaredFunction, FullName, Relation};
use crate::error::{PlanError, Pos, Result};
use crate::parse::ddl::CreateTable;
use crate::parse::script::{parse, parse_after};
use crate::parse::statement::{Definition, StatementKind};
use crate::warning::PlanWarning;
use holdfast_common::catalog::{DefinitionKey, DefinitionKind};
use holdfast_common::limits::{SCRIPT_STEPS_BYTES_MAX, SQL_NESTING_MAX, SQL_PARTS_MAX, SQL_TEXT_BYTES_MAX};
use holdfast_dataflow::dead_letter::SideOutput;
use holdfast_dataflow::udf::{ArtifactKind, FunctionPins};
use std::rc::Rc;
use std::sync::Arc;

/// Lines from here on are in stored definitions.
pub(crate) const FIRST_STORED_LINE: u32 = 2 * SQL_TEXT_BYTES_MAX as u32;

/// The texts that a script has bound.
#[derive(Debug, Default)]
pub(super) struct LoadedTexts {
    texts: Vec<LoadedText>,
    bytes: usize,
    function_parts: usize,
}

#[derive(Debug)]
struct LoadedText {
    lines_before: u32,
    key: DefinitionKey,
    sql: Arc<str>,
    /// The script's statement that has needed it.
    used_at: Pos,
}

fn definition_of(kind: StatementKind) -> Option<Definition> {
    match kind {
        StatementKind::Define(definition) => Some(*definition),
        StatementKind::OrReplace(kind) => definition_of(*kind),
        _ => None,
    }
}

fn other_statement(pos: Pos) -> PlanError {
    PlanError::new(pos, "expected the CREATE statement of a stored definition")
}

pub(crate) struct ParsedDefinition {
    pub definition: Definition,
    /// It has only the persistent catalogs, the statement's hints, and the database in which the definition was written.
    pub scope: Catalog,
    pos: Pos,
}

impl PersistentCatalogs {
    /// The database that `USE CATALOG` selects.
    pub(crate) fn default_database(&self, catalog: &str) -> Option<String> {
        self.description(catalog)?.options.remove("default-database")
    }

    pub(crate) fn description(&self, catalog: &str) -> Option<CatalogDescription> {
        let sql = self.get(&DefinitionKey::new(DefinitionKind::Catalog, &[catalog]))?;
        let Definition::CreateCatalog { comment, options, .. } = definition_of(parse(&sql).0.pop()?.kind)?
        else {
            return None;
        };
        Some(CatalogDescription::new(comment.as_deref(), &options))
    }

    /// Parses a text: `USE` if it was not written in its own database, then `CREATE`.
    pub(crate) fn parsed(
        self: &Rc<Self>,
        name: &FullName,
        key: &DefinitionKey,
        sql: &Arc<str>,
    ) -> Result<ParsedDefinition> {
        let used_at = self.statement.borrow().pos;
        let mut loaded = self.loaded.borrow_mut();
        if loaded.bytes > SCRIPT_STEPS_BYTES_MAX || loaded.function_parts > SQL_PARTS_MAX {
            let text = "the stored definitions that the script's statements use are too large together: split the script";
            return Err(PlanError::new(used_at, text));
        }
        // A text has no more line breaks than bytes.
        let lines_before = FIRST_STORED_LINE + loaded.bytes as u32;
        loaded.bytes += sql.len() + 1;
        loaded.texts.push(LoadedText {
            lines_before,
            key: key.clone(),
            sql: Arc::clone(sql),
            used_at,
        });
        let mut scope = Catalog::default();
        scope.databases.persistent = Rc::clone(self);
        scope.databases.current = name.database.clone();
        for statement in parse_after(lines_before, sql)? {
            let pos = statement.pos;
            match definition_of(statement.kind).ok_or_else(|| other_statement(pos))? {
                Definition::UseDatabase(name) => scope.databases.current = scope.databases.database(&name)?,
                definition => {
                    scope.hints = statement.hints;
                    return Ok(ParsedDefinition {
                        definition,
                        scope,
                        pos,
                    });
                }
            }
        }
        Err(other_statement(used_at))
    }

    fn load<T>(
        self: &Rc<Self>,
        name: &FullName,
        key: &DefinitionKey,
        sql: &Arc<str>,
        bind: impl FnOnce(&Catalog, Definition, Pos) -> Result<T>,
    ) -> Result<T> {
        let ParsedDefinition {
            definition,
            scope,
            pos,
        } = self.parsed(name, key, sql)?;
        if self.statement.borrow().loading.contains(key) {
            return Err(PlanError::new(pos, "the view reads itself"));
        }
        if self.statement.borrow().loading.len() >= SQL_NESTING_MAX {
            let text = format!("stored views and functions are nested more than {SQL_NESTING_MAX} deep");
            return Err(PlanError::new(pos, text));
        }
        self.statement.borrow_mut().loading.push(key.clone());
        let bound = bind(&scope, definition, pos);
        self.statement.borrow_mut().loading.pop();
        bound
    }

    /// The stored table or view of a name.
    pub(crate) fn relation(self: &Rc<Self>, name: &FullName) -> Result<Option<Relation>> {
        let Some((key, sql)) = self.find_relation(name) else {
            return Ok(None);
        };
        if let Some(bound) = self.statement.borrow().relations.get(&key) {
            return Ok(Some(bound.clone()));
        }
        let bound = self.load(name, &key, &sql, |scope, definition, pos| match definition {
            Definition::CreateTable(definition) => bind_table(name, *definition, scope, pos),
            Definition::CreateView(view) => {
                let plan = Binder::new(scope).table(&view.query, pos)?;
                scope.hints.check_taken()?;
                Ok(Relation::View {
                    plan: Arc::new(rename(plan, &view.columns, pos)?),
                    query_text: view.query_text.into(),
                })
            }
            _ => Err(other_statement(pos)),
        })?;
        self.statement.borrow_mut().relations.insert(key, bound.clone());
        Ok(Some(bound))
    }

    /// The stored function of a name. In its own body the name means the built-in function, if there is one.
    pub(crate) fn function(self: &Rc<Self>, name: &FullName) -> Result<Option<DeclaredFunction>> {
        if !self.has_catalog(&name.database.catalog) {
            return Ok(None);
        }
        let key = name.key(DefinitionKind::Function);
        let Some(sql) = self
            .get(&key)
            .filter(|_| !self.statement.borrow().loading.contains(&key))
        else {
            return Ok(None);
        };
        if let Some(bound) = self.statement.borrow().functions.get(&key) {
            return Ok(Some(bound.clone()));
        }
        let bound = self.load(name, &key, &sql, |scope, definition, pos| match definition {
            Definition::CreateFunction(function) => match user_function::define(scope, &function)? {
                DeclaredFunction::Class(class) => with_stored_jars(&class, name, &sql, pos),
                in_sql => Ok(in_sql),
            },
            _ => Err(other_statement(pos)),
        })?;
        self.loaded.borrow_mut().function_parts += bound.parts();
        if bound.parts() > SQL_PARTS_MAX {
            let text = format!(
                "the {key} has more than {SQL_PARTS_MAX} constants and operators: nest fewer functions"
            );
            return Err(PlanError::new(self.statement.borrow().pos, text));
        }
        self.statement.borrow_mut().functions.insert(key, bound.clone());
        Ok(Some(bound))
    }

    /// For a line of a stored definition: the script's statement that has used it, and the message with the definition's name.
    fn origin(&self, line: u32, message: &str) -> Option<(Pos, String)> {
        let loaded = self.loaded.borrow();
        let text = loaded.texts.iter().rfind(|text| text.lines_before < line)?;
        Some((text.used_at, format!("in the stored {}: {message}", text.key)))
    }

    /// The error with a position in the script, and without the secrets of stored definitions.
    pub(crate) fn located_error(&self, mut error: PlanError) -> PlanError {
        if let Some((pos, message)) = self.origin(error.line, &error.message) {
            (error.line, error.column, error.message) = (pos.line, pos.column, message);
        }
        let loaded = self.loaded.borrow();
        loaded
            .texts
            .iter()
            .fold(error, |error, text| error.without_secrets(&text.sql))
    }

    /// The warning with a position in the script.
    pub(crate) fn located_warning(&self, warning: PlanWarning) -> PlanWarning {
        let origin = self.origin(warning.pos.line, &warning.message);
        origin.map_or(warning, |(pos, message)| PlanWarning::new(pos, message))
    }
}

/// A function whose jars are those that its definition `sql` pins, whatever has become of their files.
fn with_stored_jars(
    function: &ClassFunction,
    name: &FullName,
    sql: &str,
    pos: Pos,
) -> Result<DeclaredFunction> {
    let pins = FunctionPins::split(sql).1;
    let stored = function.jars.iter().map(|jar| {
        let key = FunctionPins::artifact_key(ArtifactKind::Jar, jar, &name.jar_owner());
        let artifact = pins.artifacts.get(&key).cloned().flatten();
        artifact.ok_or_else(|| {
            PlanError::new(
                pos,
                format!("the jar '{jar}' has no stored copy: create the function again"),
            )
        })
    });
    Ok(DeclaredFunction::Class(Rc::new(ClassFunction {
        name: function.name.clone(),
        class: function.class.clone(),
        jars: Vec::new(),
        stored: stored.collect::<Result<_>>()?,
        ..*function
    })))
}

fn bind_table(name: &FullName, mut definition: CreateTable, scope: &Catalog, pos: Pos) -> Result<Relation> {
    let written_in = &scope.databases.current;
    // The statement that uses the table resolves this name, and may have another current database.
    for option in definition
        .options
        .iter_mut()
        .filter(|option| SideOutput::ALL.iter().any(|kind| option.key == kind.option()))
    {
        match option.value.split('.').count() {
            1 => option.value = format!("{}.{}.{}", written_in.catalog, written_in.name, option.value),
            2 => option.value = format!("{}.{}", written_in.catalog, option.value),
            _ => {}
        }
    }
    Ok(Relation::Table {
        table: Arc::new(table::bind(scope, &definition, name.short(), pos)?),
        definition: Arc::new(definition),
    })
}
