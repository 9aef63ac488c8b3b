//! Table identity: two tables are the same if they name the same data, whatever their names and connection options. The
//! identity also shows which options with an [`OptionRole`] were edited.

use super::StatePart;
use super::search_path::SearchPath;
use super::values::digest;
use crate::descriptor::{LocationOption, OptionRole, SinkKind};
use crate::graph::TableSpec;
use holdfast_common::config::address::is_loopback;
use holdfast_common::location::{Location, StoreKind};
use holdfast_common::secrets::is_secret;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Identifies the data of a table. It stores digests instead of option values.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TableIdentity {
    pub name: String,
    /// One for each topic, path or database table. Empty for generated and printed rows.
    pub locations: BTreeSet<String>,
    /// Of a table without locations, all options.
    pub options: String,
    /// Its locations are a list, whose members have positions of their own.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_list: bool,
    /// For each option that has a role, its value or its addresses; `None` in a description of release 0.3.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub role_options: Option<BTreeMap<String, BTreeSet<String>>>,
    /// Of a table in a database: what else in its URL decides which table its name means, or nothing. `None` for other tables,
    /// and in a description of release 0.4.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub search_path: Option<String>,
    /// Of a source that does not read all partitions: [`TableSpec::partition_filter`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partition_filter: Option<String>,
}

impl TableIdentity {
    pub(crate) fn of(table: &TableSpec) -> Self {
        let locations: BTreeSet<String> = locations(table).into_keys().collect();
        let public = table.options.iter().filter(|(key, _)| !is_secret(key));
        let options = digest(public.flat_map(|(key, value)| [key.as_str(), value]));
        let is_set_list = |option: &LocationOption| match option {
            LocationOption::List(key) => table.options.contains_key(*key),
            LocationOption::Name(_) | LocationOption::Path(_) => false,
        };
        Self {
            name: table.name.clone(),
            options: if locations.is_empty() {
                options
            } else {
                String::new()
            },
            locations,
            is_list: table.descriptor.location_options.iter().any(is_set_list),
            role_options: Some(role_options(table)),
            search_path: SearchPath::of(table).map(|path| path.digest()),
            partition_filter: partition_filter(table),
        }
    }

    /// Whether this table has the data of a stored one: all of it, or some members of a list.
    pub(crate) fn continues(&self, stored: &Self) -> bool {
        let search_paths = self.search_path.as_ref().zip(stored.search_path.as_ref());
        self.has_names_of(stored) && search_paths.is_none_or(|(own, stored)| own == stored)
    }

    /// As [`Self::continues`], whatever the search paths are.
    pub(crate) fn has_names_of(&self, stored: &Self) -> bool {
        if stored.locations.is_empty() {
            return self.locations.is_empty() && (self.name == stored.name || self.options == stored.options);
        }
        stored.locations.is_subset(&self.locations)
            || self.is_list && !stored.locations.is_disjoint(&self.locations)
    }

    /// The keys of the options with this role that `table` has added, changed or removed since it had this identity. Two lists
    /// that share an address name the same server.
    pub(super) fn edited_options(&self, table: &TableSpec, role: OptionRole) -> BTreeSet<String> {
        let Some(former) = &self.role_options else {
            return BTreeSet::new();
        };
        let own = role_options(table);
        let is_edited = |key: &&String| {
            let values = own.get(*key).zip(former.get(*key));
            // Release 0.5.0 has not stored the options of columns, and an added sequence gives a source no further rows.
            table.descriptor.role_of(key) == Some(role)
                && (former.contains_key(*key) || !table.descriptor.has_role_in_column(key))
                && values.is_none_or(|(own, former)| own != former && own.is_disjoint(former))
        };
        own.keys()
            .chain(former.keys())
            .filter(is_edited)
            .cloned()
            .collect()
    }
}

/// Whether two tables have the same data, or may name it in two spellings.
#[must_use]
pub fn may_share_data(one: &TableSpec, other: &TableSpec) -> bool {
    if !may_share_server(one, other) {
        return false;
    }
    if TableIdentity::of(one).continues(&TableIdentity::of(other)) {
        return true;
    }
    let url = |table: &TableSpec| table.options.get(table.descriptor.database_option?).cloned();
    let is_path = |table: &TableSpec| matches!(table.descriptor.location_options, [LocationOption::Path(_)]);
    let (names, other_names) = (locations(one), locations(other));
    let (Some(name), Some(other_name)) = (names.values().next(), other_names.values().next()) else {
        return false;
    };
    match url(one).zip(url(other)) {
        Some((url, other_url)) => {
            // Equal names have been compared with their search paths.
            name != other_name
                && database_of(&url) == database_of(&other_url)
                && end_alike(&name.to_lowercase(), &other_name.to_lowercase(), '.')
        }
        None => is_path(one) && is_path(other) && end_alike(name, other_name, '/'),
    }
}

/// Whether two tables may be on one server: no option that both have gives them different addresses.
#[must_use]
pub fn may_share_server(one: &TableSpec, other: &TableSpec) -> bool {
    one.options.iter().all(|(key, own)| {
        let is_server = one.descriptor.role_of(key) == Some(OptionRole::Server);
        let theirs = other.options.get(key).filter(|_| is_server);
        theirs.is_none_or(|theirs| may_share_address(own, theirs))
    })
}

/// Whether two values of an option may have an address in common. A reference may be any address.
fn may_share_address(one: &str, other: &str) -> bool {
    let is_unknown =
        |value: &str| addresses(value).next().is_none() || addresses(value).any(|own| own.contains("${"));
    let is_same = |one: &str, other: &str| {
        let (host, port) = host_and_port(one);
        let (other_host, other_port) = host_and_port(other);
        let is_same_host =
            host.eq_ignore_ascii_case(other_host) || (is_loopback(host) && is_loopback(other_host));
        is_same_host
            && port
                .zip(other_port)
                .is_none_or(|(port, other_port)| port == other_port)
    };
    is_unknown(one)
        || is_unknown(other)
        || addresses(one).any(|own| addresses(other).any(|theirs| is_same(own, theirs)))
}

fn host_and_port(address: &str) -> (&str, Option<&str>) {
    match address.rsplit_once(':') {
        Some((host, port)) if !host.contains(':') || host.ends_with(']') => (host, Some(port)),
        _ => (address, None),
    }
}

/// Whether two names may be one, of which either leaves out its schema or its working directory.
fn end_alike(one: &str, other: &str, separator: char) -> bool {
    let parts = |name: &'_ str| -> Vec<String> {
        let (first, rest) = name.split_once(separator).unwrap_or((name, ""));
        // An empty first part is the root directory.
        let rest = rest.split(separator).filter(|part| !part.is_empty());
        let parts = std::iter::once(first).chain(rest).filter(|part| *part != ".");
        parts
            .map(|part| part.trim_matches(['"', '`']).to_owned())
            .collect()
    };
    let (one, other) = (parts(one), parts(other));
    let is_same_store = one.iter().chain(&other).all(|part| !part.ends_with(':')) || one == other;
    is_same_store && (one.ends_with(&other) || other.ends_with(&one))
}

/// The names of a table's data, by their digests.
pub(super) fn locations(table: &TableSpec) -> BTreeMap<String, String> {
    let url = table
        .descriptor
        .database_option
        .and_then(|key| table.options.get(key));
    let database = url.map_or("", |url| database_of(url));
    let mut locations = BTreeMap::new();
    for option in table.descriptor.location_options {
        let (LocationOption::Name(key) | LocationOption::List(key) | LocationOption::Path(key)) = *option;
        let Some(value) = table.options.get(key) else {
            continue;
        };
        let names: Vec<String> = match option {
            LocationOption::List(_) => value.split(';').map(|name| name.trim().to_owned()).collect(),
            LocationOption::Path(_) => vec![plain_path(value)],
            LocationOption::Name(_) => vec![value.clone()],
        };
        // A list may end in its separator.
        let is_list = matches!(option, LocationOption::List(_));
        for name in names.into_iter().filter(|name| !(is_list && name.is_empty())) {
            locations.insert(digest([key, database, name.as_str()]), name);
        }
    }
    locations
}

/// See [`TableIdentity::partition_filter`].
pub(super) fn partition_filter(table: &TableSpec) -> Option<String> {
    let filter = table.partition_filter.as_ref()?;
    Some(digest([filter.describe().as_str()]))
}

/// See [`TableIdentity::role_options`].
fn role_options(table: &TableSpec) -> BTreeMap<String, BTreeSet<String>> {
    let digests = |(key, value): (&String, &String)| {
        let values: BTreeSet<String> = match table.descriptor.role_of(key)? {
            OptionRole::Server => addresses(value).map(|address| digest([address])).collect(),
            _ => BTreeSet::from([digest([value.as_str()])]),
        };
        Some((key.clone(), values))
    };
    table.options.iter().filter_map(digests).collect()
}

/// `a:1` and `b:2` of `jdbc:postgresql://user:password@a:1,b:2/shop?ssl=true`, or of `http://a:1;http://b:2`.
fn addresses(value: &str) -> impl Iterator<Item = &str> {
    let items = value.split('?').next().unwrap_or_default().split([',', ';']);
    items.filter_map(|item| {
        let rest = item.split_once("://").map_or(item, |(_, rest)| rest);
        let address = rest.rsplit('@').next()?.split('/').next()?.trim();
        (!address.is_empty() && !address.contains('=')).then_some(address)
    })
}

/// `shop` of `jdbc:postgresql://host:5432/shop?ssl=true`.
pub(super) fn database_of(url: &str) -> &str {
    let address = url.split(['?', ';']).next().unwrap_or_default();
    let path = address
        .split_once("://")
        .and_then(|(_, rest)| rest.rsplit_once('/'));
    path.map_or("", |(_, database)| database)
}

/// One spelling of a directory or a file. Its digest is stored, so `s3n://` and repeated slashes stay as they are.
fn plain_path(path: &str) -> String {
    let trimmed = path.trim_end_matches('/');
    match (Location::parse(path), trimmed.split_once(':')) {
        (Ok(location), Some(("file", _))) => format!("/{}", location.path()),
        (Ok(location), Some((scheme, rest))) if location.kind() == StoreKind::S3 && scheme != "s3n" => {
            format!("s3:{rest}")
        }
        _ => trimmed.to_owned(),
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
/// `may_widen`: a column may have a wider type or other fields.
pub(super) fn same_columns(
    table: &TableSpec,
    own: &[StatePart],
    stored: &[StatePart],
    may_widen: bool,
) -> Vec<Option<usize>> {
    let mut formats = ["format", "value.format"]
        .into_iter()
        .filter_map(|key| table.options.get(key));
    let is_positional = formats.any(|format| format == "csv") && own.len() >= stored.len();
    let is_named = |parts: &[StatePart], label: &str| parts.iter().any(|part| part.label == label);
    let same = |(index, column): (usize, &StatePart)| {
        let was_renamed = |former: &StatePart| {
            former.ty == column.ty && !is_named(own, &former.label) && !is_named(stored, &column.label)
        };
        let is_widened =
            |former: &StatePart| former.label == column.label && former.ty.continues_as(&column.ty);
        let by_name = stored.iter().position(|former| former == column);
        let by_name = by_name.or_else(|| stored.iter().position(|former| may_widen && is_widened(former)));
        by_name.or((is_positional && stored.get(index).is_some_and(was_renamed)).then_some(index))
    };
    own.iter().enumerate().map(same).collect()
}

/// Whether a sink keeps one row for each key, so that it may get a row twice.
pub(crate) fn takes_upserts(table: &TableSpec) -> bool {
    !table.primary_key.is_empty() && table.descriptor.sink != Some(SinkKind::Append)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_address_is_another_server() {
        for (one, other, expected) in [
            (
                "jdbc:postgresql://localhost/shop",
                "jdbc:postgresql://127.0.0.1:5432/shop?ssl=true",
                true,
            ),
            (
                "jdbc:postgresql://db:5432/shop",
                "jdbc:postgresql://db:5433/shop",
                false,
            ),
            ("jdbc:mysql://staging/shop", "jdbc:mysql://production/shop", false),
            ("a:9092,b:9092", "B:9092,c:9092", true),
            ("[::1]:9092", "localhost:9092", true),
            ("${env:BROKERS}", "a:9092", true),
            ("6379", "6380", false),
        ] {
            assert_eq!(may_share_address(one, other), expected, "{one} and {other}");
        }
    }

    #[test]
    fn a_name_may_leave_out_its_schema_or_its_working_directory() {
        for (one, other, separator, expected) in [
            ("totals", "public.\"totals\"", '.', true),
            ("a.totals", "b.totals", '.', false),
            ("./out", "out", '/', true),
            ("out", "/data//out", '/', true),
            ("/out", "/data/out", '/', false),
            ("out", "s3://bucket/out", '/', false),
            ("a/out", "b/out", '/', false),
        ] {
            assert_eq!(end_alike(one, other, separator), expected, "{one} and {other}");
        }
    }
}
