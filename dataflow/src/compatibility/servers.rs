//! Whether an update takes a job off one of its servers or stores. Such an update must not wait for that server.

use crate::descriptor::{ConnectorDescriptor, LocationOption, OptionRole};
use crate::graph::{JobGraph, OperatorNode, TableSpec};
use crate::operator::OperatorSpec;
use std::collections::{BTreeMap, BTreeSet};

/// The options of one table that say where its servers are, with their values.
type ServerOptions<'a> = Vec<(&'a str, &'a str)>;

/// Whether a table of `former` has a server, a store's path or a schema registry that `updated` no longer names in that way.
#[must_use]
pub fn replaces_server(former: &JobGraph, updated: &JobGraph) -> bool {
    !servers(former).is_subset(&servers(updated))
}

fn servers(graph: &JobGraph) -> BTreeSet<ServerOptions<'_>> {
    let nodes = graph.vertices.iter().flat_map(|vertex| &vertex.chain);
    let beside = graph.vertices.iter().flat_map(|vertex| graph.side_sinks(vertex));
    let tables = nodes
        .filter_map(table_of)
        .chain(beside.map(|(_, _, table)| table));
    let servers = tables.map(|table| server_options(table.descriptor, &table.options));
    servers.filter(|options| !options.is_empty()).collect()
}

fn table_of(node: &OperatorNode) -> Option<&TableSpec> {
    match &node.spec {
        OperatorSpec::LookupJoin(lookup) => Some(&lookup.table),
        _ => node.table(),
    }
}

fn server_options<'a>(
    descriptor: &ConnectorDescriptor,
    options: &'a BTreeMap<String, String>,
) -> ServerOptions<'a> {
    let names_server = |key: &str| {
        let mut locations = descriptor.location_options.iter();
        descriptor.role_of(key) == Some(OptionRole::Server)
            || locations.any(|option| matches!(option, LocationOption::Path(path) if *path == key))
            // A format's schema registry and a table's store have no role, because no position depends on them.
            || key.ends_with(".url")
            || key.ends_with(".endpoint")
    };
    let pairs = options.iter().map(|(key, value)| (key.as_str(), value.as_str()));
    pairs.filter(|(key, _)| names_server(key)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_and_paths_name_a_server() {
        let descriptor = ConnectorDescriptor {
            option_roles: &[
                ("hosts", OptionRole::Server),
                ("scan.startup.", OptionRole::Start),
            ],
            location_options: &[LocationOption::Path("path"), LocationOption::Name("topic")],
            ..ConnectorDescriptor::new("test")
        };
        for (key, is_server) in [
            ("hosts", true),
            ("path", true),
            ("value.avro-confluent.url", true),
            ("s3.endpoint", true),
            ("topic", false),
            ("scan.startup.mode", false),
            ("sink.buffer-flush.interval", false),
        ] {
            let options = BTreeMap::from([(key.to_owned(), "x".to_owned())]);
            assert_eq!(
                server_options(&descriptor, &options).len(),
                usize::from(is_server),
                "{key}"
            );
        }
    }
}
