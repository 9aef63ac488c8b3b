//! The factories of `postgres-cdc` and `mysql-cdc`. Without the feature `jdbc` they say how to get the connectors.

use holdfast_base::factory::{ConnectorFactory, FactoryContext};
use holdfast_dataflow::connector::{ConnectorError, Source};
use holdfast_dataflow::descriptor::LocationOption::Name;
use holdfast_dataflow::descriptor::{ConnectorDescriptor, OptionRole};
use holdfast_dataflow::graph::TableSpec;
#[cfg(feature = "jdbc")]
use holdfast_dataflow::{option_table, option_table::OptionTable};
use std::sync::Arc;

const OPTION_ROLES: &[(&str, OptionRole)] = &[
    ("hostname", OptionRole::Server),
    ("port", OptionRole::Server),
    ("scan.startup.", OptionRole::Start),
    ("debezium.snapshot.mode", OptionRole::Start),
    ("schema-name", OptionRole::Selection),
    ("table-name", OptionRole::Selection),
];

#[cfg(feature = "jdbc")]
pub(crate) const OTHER_OPTIONS: OptionTable = option_table! { "cdc-other":
    Used ["debezium.database.ssl.mode", "jdbc.properties.ssl.mode"], "Other names of `sslmode`";
    Ignored ["debezium.NAME"], "Ignored";
};

/// The declarations of one connector: all but the table that is named after the other one.
#[cfg(feature = "jdbc")]
fn option_tables_without(other: &str) -> Vec<OptionTable> {
    let mut tables = holdfast_cdc::OPTION_TABLES.to_vec();
    tables.retain(|table| table.name != other);
    tables.push(OTHER_OPTIONS);
    tables.extend(
        ["jdbc.properties.", "debezium.database."].map(|prefix| holdfast_jdbc::URL_PARAMETERS.under(prefix)),
    );
    tables
}

/// `'connector' = 'postgres-cdc'`.
pub(crate) struct PostgresCdcFactory;

impl ConnectorFactory for PostgresCdcFactory {
    fn descriptor(&self) -> &'static ConnectorDescriptor {
        const {
            &ConnectorDescriptor {
                is_source: true,
                needs_initial_checkpoint: true,
                feature_level: 3,
                location_options: &[Name("database-name"), Name("schema-name"), Name("table-name")],
                option_roles: OPTION_ROLES,
                ..ConnectorDescriptor::new("postgres-cdc")
            }
        }
    }

    #[cfg(feature = "jdbc")]
    fn option_tables(&self) -> Vec<OptionTable> {
        option_tables_without("mysql-cdc")
    }

    fn source(&self, table: &TableSpec, _: &FactoryContext) -> Result<Arc<dyn Source>, ConnectorError> {
        #[cfg(feature = "jdbc")]
        return holdfast_cdc::postgres_source(table);
        #[cfg(not(feature = "jdbc"))]
        Err(crate::jdbc::not_built(table))
    }
}

/// `'connector' = 'mysql-cdc'`.
pub(crate) struct MySqlCdcFactory;

impl ConnectorFactory for MySqlCdcFactory {
    fn descriptor(&self) -> &'static ConnectorDescriptor {
        const {
            &ConnectorDescriptor {
                is_source: true,
                needs_initial_checkpoint: true,
                feature_level: 3,
                location_options: &[Name("database-name"), Name("table-name")],
                option_roles: OPTION_ROLES,
                ..ConnectorDescriptor::new("mysql-cdc")
            }
        }
    }

    #[cfg(feature = "jdbc")]
    fn option_tables(&self) -> Vec<OptionTable> {
        option_tables_without("postgres-cdc")
    }

    fn source(&self, table: &TableSpec, _: &FactoryContext) -> Result<Arc<dyn Source>, ConnectorError> {
        #[cfg(feature = "jdbc")]
        return holdfast_cdc::mysql_source(table);
        #[cfg(not(feature = "jdbc"))]
        Err(crate::jdbc::not_built(table))
    }
}
