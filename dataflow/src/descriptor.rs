//! What a connector declares about itself, so that the planner, state compatibility and diagnostics need not know its name.
//!
//! The planner attaches a descriptor to every table of a job graph ([`JobGraph::attach_descriptors`]). What depends on a table's
//! options, such as its changelog mode, is asked of the table's `Source` or `Sink` instead.

use crate::compatibility::TableIdentity;
use crate::compatibility::table::takes_upserts;
use crate::connector::{ConnectorError, ConnectorRegistry, SAVEPOINT_METADATA};
use crate::graph::{JobGraph, TableSpec};
use crate::operator::OperatorSpec;
use std::sync::Arc;

/// The static description of a connector.
///
/// `location_options`, `database_option` and `split_options` are hashed into checkpoints: changing them for a released connector
/// makes its stored positions unusable.
#[derive(Debug, PartialEq, Eq)]
pub struct ConnectorDescriptor {
    /// The value of the option `connector`.
    pub identifier: &'static str,
    /// The lowest feature level at which a job may use it.
    pub feature_level: u32,
    /// Whether its tables can be scanned.
    pub is_source: bool,
    /// Whether a scan without `scan.startup.mode` may begin behind the first record of its input.
    pub starts_mid_input: bool,
    /// Whether a scan reads rows that others update, and not a log or files.
    pub scans_mutable_rows: bool,
    /// Whether its tables can be the right side of a lookup join.
    pub is_lookup: bool,
    /// Whether its readers wait for a checkpoint of their start position, so that a new job takes one at once.
    pub needs_initial_checkpoint: bool,
    /// A fallback needs its newest positions to notice deleted input, so each checkpoint stores them twice.
    pub needs_newest_positions: bool,
    /// Whether the first subtasks of a job's sources share a connection, so that they must run in one process.
    pub shares_connection: bool,
    /// How it applies rows; `None` if its tables cannot be written.
    pub sink: Option<SinkKind>,
    /// Whether its sinks have [`crate::connector::Sink::truncate`].
    pub truncates: bool,
    /// Whether its tables can refuse a row because of another row, so that its upsert sinks must know when a replay ends.
    pub has_constraints: bool,
    /// What to do when an updating query writes to an append-only table of this connector.
    pub append_only_advice: Option<&'static str>,
    /// The tables that cannot apply a retraction, and what to do instead. New jobs treat them as append-only. Their sinks still
    /// take retractions for the jobs of earlier releases, and report a [`crate::loss::Loss`].
    pub skipped_retractions: Option<(TableCondition, &'static str)>,
    /// Options with which a sink's rows become visible later than their checkpoint, and the notice that says when.
    pub delaying_options: Option<(&'static [&'static str], &'static str)>,
    /// The options that name a table's data. Server addresses are not among them.
    pub location_options: &'static [LocationOption],
    /// The option with a URL whose path is the database that those names are relative to.
    pub database_option: Option<&'static str>,
    /// Prefixes of the options that decide what a source's positions mean.
    pub split_options: &'static [&'static str],
    /// The options whose edits need more than a restart, by the prefixes of their keys. The first prefix that fits counts.
    /// One with `*` is a whole key, in which that stands for a column.
    pub option_roles: &'static [(&'static str, OptionRole)],
    /// What a source's splits are.
    pub splits: SplitKind,
}

/// Selects some tables of a connector.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TableCondition {
    WithoutKey,
    /// An option has one of these values, in any letter case.
    OptionIn(&'static str, &'static [&'static str]),
}

impl TableCondition {
    #[must_use]
    pub fn holds_for(self, table: &TableSpec) -> bool {
        match self {
            Self::WithoutKey => table.primary_key.is_empty(),
            Self::OptionIn(key, values) => {
                let written = table.options.get(key);
                written.is_some_and(|written| {
                    values
                        .iter()
                        .any(|value| value.eq_ignore_ascii_case(written.trim()))
                })
            }
        }
    }
}

/// How a sink applies rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SinkKind {
    /// Every row or change is a new record, even with a PRIMARY KEY.
    Append,
    /// With a PRIMARY KEY it keeps one row per key, so writing a row twice is harmless.
    Upsert,
    Discard,
}

/// An option that names a table's data, by its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LocationOption {
    Name(&'static str),
    /// Names separated by `;`.
    List(&'static str),
    /// A path or the URL of an object store.
    Path(&'static str),
}

/// What an option means for a job that has state. An option without a role takes effect when the job restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OptionRole {
    /// The addresses of a server, or a part of that server, such as a numbered database.
    Server,
    /// Where a source without positions starts.
    Start,
    /// Offsets at which a source continues once they are edited ([`crate::connector::Source::adapt_splits`]).
    Offsets,
    /// Where a source ends. Its reader applies an edit.
    End,
    /// Which splits a source reads. A bounded source selects them once, and a CDC source reads its snapshot again.
    Selection,
}

/// What the splits of a source are, for messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SplitKind {
    /// The id is a file's name, optionally followed by `//` and a position within the file.
    File,
    /// The id is `TOPIC-PARTITION`.
    TopicPartition,
    /// The id has no structure.
    Opaque,
}

impl SplitKind {
    /// Names a split in a message.
    #[must_use]
    pub fn describe(self, split_id: &str) -> String {
        match (self, split_id.rsplit_once('-')) {
            (Self::TopicPartition, Some((topic, partition))) => {
                format!("partition {partition} of topic '{topic}'")
            }
            (Self::File, _) => format!(
                "file '{}'",
                split_id.split_once("//").map_or(split_id, |(file, _)| file)
            ),
            _ => format!("split '{split_id}'"),
        }
    }
}

impl ConnectorDescriptor {
    /// For tables whose connector is not listed by the registry, such as the sink of a bare `SELECT`.
    pub const UNLISTED: &'static Self = &Self::new("");

    /// A connector that declares nothing; the base for a struct update.
    #[must_use]
    pub const fn new(identifier: &'static str) -> Self {
        Self {
            identifier,
            feature_level: holdfast_common::features::LEVEL_MIN,
            is_source: false,
            starts_mid_input: false,
            scans_mutable_rows: false,
            is_lookup: false,
            needs_initial_checkpoint: false,
            needs_newest_positions: false,
            shares_connection: false,
            sink: None,
            truncates: false,
            has_constraints: false,
            append_only_advice: None,
            skipped_retractions: None,
            delaying_options: None,
            location_options: &[],
            database_option: None,
            split_options: &[],
            option_roles: &[],
            splits: SplitKind::Opaque,
        }
    }

    /// The role of the option with this key, if it has one.
    #[must_use]
    pub fn role_of(&self, key: &str) -> Option<OptionRole> {
        self.role_entry(key).map(|(_, role)| role)
    }

    /// Whether the option with this key has a role, and belongs to one column.
    pub(crate) fn has_role_in_column(&self, key: &str) -> bool {
        self.role_entry(key)
            .is_some_and(|(pattern, _)| pattern.contains('*'))
    }

    fn role_entry(&self, key: &str) -> Option<(&'static str, OptionRole)> {
        let fits = |pattern: &str| match pattern.split_once('*') {
            Some((prefix, suffix)) => key
                .strip_prefix(prefix)
                .is_some_and(|rest| rest.ends_with(suffix)),
            None => key.starts_with(pattern),
        };
        self.option_roles
            .iter()
            .copied()
            .find(|(pattern, _)| fits(pattern))
    }
}

/// The identifiers of the connectors that satisfy `filter`, for messages: `'a' or 'b'`.
#[must_use]
pub fn alternatives(
    registry: &dyn ConnectorRegistry,
    filter: impl Fn(&ConnectorDescriptor) -> bool,
) -> String {
    let matching = registry
        .descriptors()
        .into_iter()
        .filter(|descriptor| filter(descriptor));
    let quoted: Vec<String> = matching
        .map(|descriptor| format!("'{}'", descriptor.identifier))
        .collect();
    quoted.join(" or ")
}

#[must_use]
pub fn descriptor_of(registry: &dyn ConnectorRegistry, table: &TableSpec) -> &'static ConnectorDescriptor {
    let mut descriptors = registry.descriptors().into_iter();
    let found = descriptors.find(|descriptor| descriptor.identifier == table.connector);
    found.unwrap_or(ConnectorDescriptor::UNLISTED)
}

/// Whether a table is read or written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TableDirection {
    Source,
    Sink,
}

/// Checks that a registry has a table's connector, and that the connector works in this direction.
///
/// # Errors
/// [`ConnectorError::definition`], which lists the connectors that would do.
pub fn require_connector(
    registry: &dyn ConnectorRegistry,
    table: &TableSpec,
    direction: TableDirection,
) -> Result<(), ConnectorError> {
    let descriptors = registry.descriptors();
    let serves = |known: &ConnectorDescriptor| match direction {
        TableDirection::Source => known.is_source,
        TableDirection::Sink => known.sink.is_some(),
    };
    let identifiers = |filter: &dyn Fn(&ConnectorDescriptor) -> bool| {
        // Scripts call that one as a function.
        let listed = descriptors
            .iter()
            .filter(|known| filter(known) && known.identifier != SAVEPOINT_METADATA);
        let mut names: Vec<&str> = listed.map(|known| known.identifier).collect();
        names.sort_unstable();
        names
    };
    let connector = &table.connector;
    let reason = match descriptors.iter().find(|known| known.identifier == *connector) {
        Some(known) if serves(known) => return Ok(()),
        Some(_) => {
            let limit = match direction {
                TableDirection::Source => "written to; sources",
                TableDirection::Sink => "read from; sinks",
            };
            format!(
                "connector '{connector}' can only be {limit} are {}",
                identifiers(&serves).join(", ")
            )
        }
        None => {
            let names = identifiers(&|_| true);
            let hint = crate::options::nearest(connector, names.iter().copied())
                .map(|name| format!("; did you mean '{name}'?"))
                .unwrap_or_default();
            format!(
                "unknown connector '{connector}'{hint} (available connectors: {})",
                names.join(", ")
            )
        }
    };
    Err(ConnectorError::definition(format!(
        "table '{}': {reason}",
        table.name
    )))
}

impl JobGraph {
    /// Sets [`TableSpec::descriptor`] of every table.
    pub fn attach_descriptors(&mut self, registry: &dyn ConnectorRegistry) {
        for operator in self.vertices.iter_mut().flat_map(|vertex| &mut vertex.chain) {
            if let Some(rule) = &mut operator.failed_rows {
                let table = Arc::make_mut(&mut rule.dead_letter_table);
                table.descriptor = descriptor_of(registry, table);
            }
            let table = match &mut operator.spec {
                OperatorSpec::Source(source) => &mut source.table,
                OperatorSpec::LookupJoin(lookup) => &mut lookup.table,
                OperatorSpec::Sink(table) => table,
                _ => continue,
            };
            table.descriptor = descriptor_of(registry, table);
            for side_table in table.side_tables_mut() {
                side_table.descriptor = descriptor_of(registry, side_table);
            }
        }
    }

    /// Whether a sink must know when a replay ends ([`ConnectorDescriptor::has_constraints`]).
    #[must_use]
    pub fn has_constrained_sink(&self) -> bool {
        let mut operators = self.vertices.iter().flat_map(|vertex| &vertex.chain);
        operators.any(|operator| {
            matches!(&operator.spec, OperatorSpec::Sink(table) if table.descriptor.has_constraints && takes_upserts(table))
        })
    }

    /// Sets [`TableSpec::has_other_writer`] of every sink. The tables must have their descriptors. Different search paths may
    /// lead to one table, so only the names count.
    pub fn attach_other_writers(&mut self) {
        let operators = self.vertices.iter_mut().flat_map(|vertex| &mut vertex.chain);
        let sinks = operators.filter_map(|operator| match &mut operator.spec {
            OperatorSpec::Sink(table) => Some(table),
            _ => None,
        });
        let sinks: Vec<&mut TableSpec> = sinks.collect();
        let tables: Vec<TableIdentity> = sinks.iter().map(|sink| TableIdentity::of(sink)).collect();
        for (sink, own) in sinks.into_iter().zip(&tables) {
            sink.has_other_writer = tables.iter().filter(|other| own.has_names_of(other)).count() > 1;
        }
    }
}
