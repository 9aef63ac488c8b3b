//! Table identity: two tables are the same if they name the same data, whatever their names and connection options.

use super::StatePart;
use super::lineage::digest;
use crate::descriptor::{LocationOption, SinkKind};
use crate::graph::TableSpec;
use holdfast_common::secrets::is_secret;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Identifies the data of a table. It stores digests instead of option values.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TableIdentity {
    /// Its name in the script.
    pub name: String,
    /// One for each topic, path or database table. Empty for generated and printed rows.
    pub locations: BTreeSet<String>,
    /// Of a table without locations, all options.
    pub options: String,
}

impl TableIdentity {
    pub(crate) fn of(table: &TableSpec) -> Self {
        let url = table
            .descriptor
            .database_option
            .and_then(|key| table.options.get(key));
        let database = url.map_or("", |url| database_of(url));
        let mut locations = BTreeSet::new();
        for option in table.descriptor.location_options {
            let (LocationOption::Name(key) | LocationOption::List(key) | LocationOption::Path(key)) = *option;
            let Some(value) = table.options.get(key) else {
                continue;
            };
            let names = match option {
                LocationOption::List(_) => value.split(';').map(|name| name.trim().to_owned()).collect(),
                LocationOption::Path(_) => vec![plain_path(value)],
                LocationOption::Name(_) => vec![value.clone()],
            };
            locations.extend(names.iter().map(|name| digest([key, database, name])));
        }
        let public = table.options.iter().filter(|(key, _)| !is_secret(key));
        let options = digest(public.flat_map(|(key, value)| [key.as_str(), value]));
        Self {
            name: table.name.clone(),
            options: if locations.is_empty() {
                options
            } else {
                String::new()
            },
            locations,
        }
    }

    /// Whether this table has all the data of a stored one.
    pub(super) fn continues(&self, stored: &Self) -> bool {
        match stored.locations.is_empty() {
            true => self.locations.is_empty() && (self.name == stored.name || self.options == stored.options),
            false => stored.locations.is_subset(&self.locations),
        }
    }
}

/// `shop` of `jdbc:postgresql://host:5432/shop?ssl=true`.
fn database_of(url: &str) -> &str {
    let address = url.split(['?', ';']).next().unwrap_or_default();
    let path = address
        .split_once("://")
        .and_then(|(_, rest)| rest.rsplit_once('/'));
    path.map_or("", |(_, database)| database)
}

/// One spelling of a directory or a file.
fn plain_path(path: &str) -> String {
    let path = path.trim_end_matches('/');
    match (path.strip_prefix("file:"), path.split_once("://")) {
        (Some(local), _) => format!("/{}", local.trim_start_matches('/')),
        (None, Some(("s3a" | "s3p", rest))) => format!("s3://{rest}"),
        _ => path.to_owned(),
    }
}

/// The connector of a source, with the options that its positions depend on.
pub(crate) fn source_form(table: &TableSpec) -> String {
    let is_split_option = |key: &str| {
        table
            .descriptor
            .split_options
            .iter()
            .any(|option| key.starts_with(option))
    };
    let options = table.options.iter().filter(|(key, _)| is_split_option(key));
    format!(
        "{} {}",
        table.connector,
        digest(options.flat_map(|(key, value)| [key.as_str(), value]))
    )
}

/// What a column is read from: the field of its name, or metadata.
pub(super) fn column_label(table: &TableSpec, column: usize) -> String {
    match table.metadata.get(&column) {
        Some(key) => format!("METADATA FROM '{key}'"),
        None => table.schema.field(column).name().clone(),
    }
}

/// For each column of a source, the stored one that had the same values. CSV has no names, so its columns can be renamed.
pub(super) fn same_columns(table: &TableSpec, own: &[StatePart], stored: &[StatePart]) -> Vec<Option<usize>> {
    let mut formats = ["format", "value.format"]
        .into_iter()
        .filter_map(|key| table.options.get(key));
    let is_positional = formats.any(|format| format == "csv") && own.len() >= stored.len();
    let is_named = |parts: &[StatePart], label: &str| parts.iter().any(|part| part.label == label);
    let same = |(index, column): (usize, &StatePart)| {
        let was_renamed = |former: &StatePart| {
            former.ty == column.ty && !is_named(own, &former.label) && !is_named(stored, &column.label)
        };
        let by_name = stored.iter().position(|former| former == column);
        by_name.or((is_positional && stored.get(index).is_some_and(was_renamed)).then_some(index))
    };
    own.iter().enumerate().map(same).collect()
}

/// Whether a sink keeps one row for each key, so that it may get a row twice.
pub(super) fn takes_upserts(table: &TableSpec) -> bool {
    !table.primary_key.is_empty() && table.descriptor.sink != Some(SinkKind::Append)
}
