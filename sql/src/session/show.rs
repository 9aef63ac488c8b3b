//! The results of SHOW and DESCRIBE, with Flink's column headers.

use super::ScriptStep;
use crate::catalog::{Catalog, CatalogDescription, CatalogTable, FullName, Relation};
use crate::error::{PlanError, Pos, Result};
use crate::members;
use crate::parse::ddl::{ColumnDef, ColumnKind, CreateTable};
use crate::parse::position::Locate;
use crate::parse::statement::{ShowListing, ShowPattern, ShowStatement};
use crate::settings::SessionSettings;
use crate::types::{self, Length, SqlType};
use arrow::array::StringArray;
use arrow::compute::kernels::comparison::{ilike, like};
use arrow::datatypes::{Field, Fields};
use holdfast_common::catalog::DefinitionKind::{Function, Table, View};
use holdfast_common::secrets;
use holdfast_dataflow::state_query::QueryableState;
use holdfast_functions::registry;
use sqlparser::ast::Ident;
use std::collections::{BTreeMap, BTreeSet};

type ResultTable = (Vec<&'static str>, Vec<Vec<String>>);

pub(super) fn result(
    catalog: &Catalog,
    settings: &SessionSettings,
    what: &ShowStatement,
    pos: Pos,
) -> Result<ScriptStep> {
    let current = &catalog.databases.current;
    let (columns, rows) = match what {
        ShowStatement::List(listing, None) => list(catalog, listing, pos)?,
        ShowStatement::List(listing, Some(pattern)) => matching(list(catalog, listing, pos)?, pattern, pos)?,
        ShowStatement::CurrentCatalog => sorted("current catalog name", [current.catalog.as_str()]),
        ShowStatement::CurrentDatabase => sorted("current database name", [current.name.as_str()]),
        ShowStatement::Settings => {
            let rows = settings
                .written
                .iter()
                .map(|(key, value)| vec![key.clone(), secrets::shown(key, value)]);
            (vec!["key", "value"], rows.collect())
        }
        ShowStatement::CreateCatalog(name) => {
            let description = catalog.databases.description(&name.value, pos.ident(name))?;
            return Ok(ScriptStep::Text(create_catalog(&name.value, &description)));
        }
        ShowStatement::DescribeCatalog { name, is_extended } => {
            let description = catalog.databases.description(&name.value, pos.ident(name))?;
            describe_catalog(&name.value, &description, *is_extended)
        }
        ShowStatement::Create(name) => {
            let (key, relation) = &match catalog.relation(name) {
                Ok(found) => found,
                // A stored view whose table is gone is shown all the same, so that it can be fixed.
                Err(error) => {
                    let stored = catalog
                        .databases
                        .persistent
                        .find_relation(&catalog.databases.full_name(name)?);
                    return Ok(ScriptStep::Text(secrets::hide_script(&stored.ok_or(error)?.1)));
                }
            };
            let (kind, body) = match relation {
                Relation::Table { definition, .. } => ("TABLE", table_body(definition, "\n")),
                Relation::View { query_text, .. } => {
                    let names: Vec<String> = fields(relation).iter().map(|f| quoted(f.name())).collect();
                    ("VIEW", format!("({})\nAS {query_text}", names.join(", ")))
                }
            };
            let text = format!(
                "{} {kind} {} {body};",
                create(key.temporary),
                qualified(&key.name)
            );
            return Ok(ScriptStep::Text(secrets::hide_script(&text)));
        }
    };
    Ok(ScriptStep::Rows { columns, rows })
}

fn create_catalog(name: &str, description: &CatalogDescription) -> String {
    let option = |(key, value): (&String, &String)| format!("  {} = {}", string(key), string(value));
    let options: Vec<String> = description.options.iter().map(option).collect();
    format!(
        "CREATE CATALOG {}{} WITH (\n{}\n);",
        quoted(name),
        comment_clause(description.comment.as_deref()),
        options.join(",\n")
    )
}

/// Nothing, or the clause after a space.
pub(super) fn comment_clause(comment: Option<&str>) -> String {
    comment.map_or_else(String::new, |text| format!(" COMMENT {}", string(text)))
}

fn describe_catalog(name: &str, description: &CatalogDescription, is_extended: bool) -> ResultTable {
    let mut options = description.options.clone();
    let mut rows = vec![
        vec!["name".to_owned(), name.to_owned()],
        vec!["type".to_owned(), options.remove("type").unwrap_or_default()],
        vec![
            "comment".to_owned(),
            description.comment.clone().unwrap_or_default(),
        ],
    ];
    if is_extended {
        rows.extend(
            options
                .into_iter()
                .map(|(key, value)| vec![format!("option:{key}"), value]),
        );
    }
    (vec!["info name", "info value"], rows)
}

fn sorted<'a>(header: &'static str, names: impl IntoIterator<Item = &'a str>) -> ResultTable {
    let names: BTreeSet<&str> = names.into_iter().collect();
    (
        vec![header],
        names.into_iter().map(|name| vec![name.to_owned()]).collect(),
    )
}

fn list(catalog: &Catalog, listing: &ShowListing, pos: Pos) -> Result<ResultTable> {
    let databases = &catalog.databases;
    if matches!(listing, ShowListing::Tables(None))
        && let Some((_, state)) = catalog.queried.state(pos)?
    {
        return Ok(queried_tables(catalog, state));
    }
    Ok(match listing {
        ShowListing::Catalogs => {
            databases.persistent.is_consulted.set(true);
            sorted("catalog name", databases.catalogs().iter().map(String::as_str))
        }
        ShowListing::Databases(of) => {
            let of = of.as_ref().map_or(&databases.current.catalog, |name| &name.value);
            let declared = databases.of_catalog(of, pos)?;
            sorted(
                "database name",
                declared
                    .iter()
                    .map(String::as_str)
                    .chain(catalog.external.databases(of, pos)?),
            )
        }
        ShowListing::Tables(of) | ShowListing::Views(of) => {
            let named = of.as_ref().map(|name| databases.existing(name)).transpose()?;
            // As in Flink, views are among the tables.
            let all = matches!(listing, ShowListing::Tables(_));
            let database = named.as_ref().unwrap_or(&databases.current);
            let stored = all.then(|| catalog.external.tables(database, pos)).transpose()?;
            let kinds: &[_] = if all { &[Table, View] } else { &[View] };
            let persistent = databases.persistent.names_in(kinds, database);
            let within = catalog.within(database);
            let wanted = within.filter(|(_, relation)| all || matches!(relation, Relation::View { .. }));
            sorted(
                if all { "table name" } else { "view name" },
                wanted
                    .map(|(name, _)| name)
                    .chain(stored.into_iter().flatten())
                    .chain(persistent.iter().map(String::as_str)),
            )
        }
        ShowListing::Columns(name) => describe(&catalog.relation(name)?.1),
        ShowListing::Functions(of) | ShowListing::UserFunctions(of) => {
            let named = of.as_ref().map(|name| databases.existing(name)).transpose()?;
            let database = named.as_ref().unwrap_or(&databases.current);
            let mut own = catalog.functions.names(database);
            own.extend(databases.persistent.names_in(&[Function], database));
            let built_in = registry::names().filter(|_| matches!(listing, ShowListing::Functions(_)));
            sorted("function name", built_in.chain(own.iter().map(String::as_str)))
        }
        ShowListing::Jars => {
            let jars = catalog.user_code().jars.clone();
            (
                vec!["jars"],
                jars.iter().map(|jar| vec![secrets::shown("", jar)]).collect(),
            )
        }
        ShowListing::Modules => sorted("module name", ["core"]),
    })
}

/// The tables of the queried job, then the session's own.
fn queried_tables(catalog: &Catalog, state: &QueryableState) -> ResultTable {
    let of_job = state.tables.iter().map(|table| {
        let keys = table.columns.iter().filter(|column| column.is_key);
        let mut notes = table.differences.clone();
        if !table.omitted_columns.is_empty() {
            notes.push(format!("without {}", table.omitted_columns.join(", ")));
        }
        let keys = Vec::from_iter(keys.map(|column| column.name.as_str()));
        vec![table.name.clone(), keys.join(", "), notes.join("; ")]
    });
    let own = catalog.within(&catalog.databases.current);
    let own = own.map(|(name, _)| {
        vec![
            name.to_owned(),
            String::new(),
            "defined in this session".to_owned(),
        ]
    });
    (vec!["table name", "key", "note"], of_job.chain(own).collect())
}

/// The rows whose first cell fits a pattern.
fn matching((columns, rows): ResultTable, pattern: &ShowPattern, pos: Pos) -> Result<ResultTable> {
    let names = StringArray::from_iter_values(rows.iter().map(|row| &row[0]));
    let compare = if pattern.ignores_case { ilike } else { like };
    let fits = compare(&names, &StringArray::new_scalar(&pattern.text))
        .map_err(|error| PlanError::new(pos, format!("invalid LIKE pattern: {error}")))?;
    let rows = rows
        .into_iter()
        .zip(fits.values())
        .filter(|(_, fits)| *fits != pattern.negated);
    Ok((columns, rows.map(|(row, _)| row).collect()))
}

#[must_use]
pub fn functions() -> Vec<&'static str> {
    registry::names().collect()
}

/// Names that a statement can use without a qualifier.
pub(super) fn names(catalog: &Catalog) -> BTreeSet<String> {
    let databases = &catalog.databases;
    let mut names = BTreeSet::new();
    names.extend(databases.catalogs());
    names.extend(
        databases
            .persistent
            .names_in(&[Function, Table, View], &databases.current),
    );
    names.extend(catalog.functions.names(&databases.current));
    names.extend(
        databases
            .of_catalog(&databases.current.catalog, Pos::default())
            .into_iter()
            .flatten(),
    );
    for (name, relation) in catalog.within(&databases.current) {
        names.insert(name.to_owned());
        names.extend(fields(relation).iter().map(|field| field.name().clone()));
    }
    for table in catalog.queried.tables() {
        names.insert(table.name.clone());
        names.extend(table.columns.iter().map(|column| column.name.clone()));
    }
    names
}

fn fields(relation: &Relation) -> &Fields {
    match relation {
        Relation::Table { table, .. } => table.schema.fields(),
        Relation::View { plan, .. } => plan.schema().fields(),
    }
}

fn describe(relation: &Relation) -> ResultTable {
    let mut columns = vec!["name", "type", "null", "key", "extras", "watermark"];
    let mut rows: Vec<Vec<String>> = match relation {
        Relation::Table { table, definition } => {
            if definition.columns.iter().any(|column| column.comment.is_some()) {
                columns.push("comment");
            }
            (0..definition.columns.len())
                .map(|index| describe_column(table, definition, index))
                .collect()
        }
        Relation::View { .. } => {
            let fields = fields(relation).iter();
            fields
                .map(|f| vec![f.name().clone(), types::name(f.data_type()), nullable(f)])
                .collect()
        }
    };
    rows.iter_mut()
        .for_each(|row| row.resize(columns.len(), String::new()));
    (columns, rows)
}

fn nullable(field: &Field) -> String {
    field.is_nullable().to_string().to_uppercase()
}

fn describe_column(table: &CatalogTable, definition: &CreateTable, index: usize) -> Vec<String> {
    let column = &definition.columns[index];
    let field = table.schema.field(index);
    let ty = column
        .kind
        .declared()
        .map_or_else(|| types::name(field.data_type()), type_text);
    let watermark = definition
        .watermark
        .as_ref()
        .filter(|mark| mark.column.value == *field.name());
    let key = definition.primary_key.iter().flat_map(|(_, key)| key);
    let key: Vec<&str> = key.map(|name| name.value.as_str()).collect();
    vec![
        field.name().clone(),
        ty + watermark.map_or("", |_| " *ROWTIME*"),
        nullable(field),
        match key.contains(&field.name().as_str()) {
            true => format!("PRI({})", key.join(", ")),
            false => String::new(),
        },
        extras(&column.kind).unwrap_or_default(),
        watermark.map(|mark| mark.text.clone()).unwrap_or_default(),
        column.comment.clone().unwrap_or_default(),
    ]
}

fn type_text(ty: &SqlType) -> String {
    match (&ty.data, &ty.length) {
        (_, Some(Length::Fixed(_) | Length::Max(_) | Length::Members(_))) => types::declared_name(ty),
        (other, _) => types::name(other),
    }
}

fn extras(kind: &ColumnKind) -> Option<String> {
    match kind {
        ColumnKind::Physical(_) => None,
        ColumnKind::Metadata { key, is_virtual, .. } => Some(format!(
            "METADATA FROM {}{}",
            string(key),
            if *is_virtual { " VIRTUAL" } else { "" }
        )),
        ColumnKind::Computed { text, .. } => Some(format!("AS {text}")),
    }
}

pub(super) fn quoted(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

pub(super) fn string(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

pub(super) fn qualified(name: &FullName) -> String {
    [&name.database.catalog, &name.database.name, &name.name]
        .map(|part| quoted(part))
        .join(".")
}

fn create(temporary: bool) -> &'static str {
    if temporary { "CREATE TEMPORARY" } else { "CREATE" }
}

/// The statement that declares a table, on one line and with its secrets.
pub(super) fn declaration(name: &FullName, table: &CreateTable) -> String {
    let condition = if table.if_not_exists { "IF NOT EXISTS " } else { "" };
    format!(
        "{} TABLE {condition}{} {};",
        create(table.temporary),
        qualified(name),
        table_body(table, "")
    )
}

/// A type in a definition. A TIME that `CREATE TABLE … AS` took from its query has no precision, and keeps all digits.
fn definition_text(ty: &SqlType) -> String {
    let all_digits = || members::of_times(&ty.data, None, |_| Some(types::TIME_DIGITS_MAX));
    let name = types::declared_name(&SqlType {
        length: ty.length.clone().or_else(all_digits),
        ..ty.clone()
    });
    name + if ty.nullable { "" } else { " NOT NULL" }
}

fn column_text(column: &ColumnDef) -> String {
    let ty = column.kind.declared();
    let mut words = vec![quoted(&column.name.value)];
    words.extend(ty.map(definition_text));
    words.extend(extras(&column.kind));
    words.extend(
        column
            .comment
            .iter()
            .map(|text| format!("COMMENT {}", string(text))),
    );
    words.join(" ")
}

/// What follows a table's name in CREATE TABLE.
pub(super) fn table_body(table: &CreateTable, line_end: &str) -> String {
    let names = |names: &[Ident]| {
        names
            .iter()
            .map(|name| quoted(&name.value))
            .collect::<Vec<_>>()
            .join(", ")
    };
    let block = |items: Vec<String>| {
        format!(
            "({line_end}  {}{line_end})",
            items.join(&format!(",{line_end}  "))
        )
    };
    let mut elements: Vec<String> = table.columns.iter().map(column_text).collect();
    if let Some(mark) = &table.watermark {
        elements.push(format!(
            "WATERMARK FOR {} AS {}",
            quoted(&mark.column.value),
            mark.text
        ));
    }
    if let Some((_, key)) = &table.primary_key {
        elements.push(format!("PRIMARY KEY ({}) NOT ENFORCED", names(key)));
    }
    let mut clauses = vec![block(elements)];
    clauses.extend(
        table
            .comment
            .iter()
            .map(|text| format!("COMMENT {}", string(text))),
    );
    if let Some(distribution) = &table.distribution {
        clauses.push("DISTRIBUTED".to_owned());
        if !distribution.columns.is_empty() {
            clauses.push(format!(
                "BY {}({})",
                distribution.algorithm.unwrap_or_default(),
                names(&distribution.columns)
            ));
        }
        clauses.extend(distribution.buckets.map(|count| format!("INTO {count} BUCKETS")));
    }
    if !table.partitioned_by.is_empty() {
        clauses.push(format!("PARTITIONED BY ({})", names(&table.partitioned_by)));
    }
    let options: BTreeMap<&String, &String> = table.options.iter().map(|o| (&o.key, &o.value)).collect();
    if !options.is_empty() {
        let pairs = options
            .iter()
            .map(|(key, value)| format!("{} = {}", string(key), string(value)));
        clauses.push(format!("WITH {}", block(pairs.collect())));
    }
    clauses.join(" ")
}
