//! The factories of `postgres-cdc` and `mysql-cdc`. Without the feature `jdbc` they say how to get the connectors.

use crate::factory::{ConnectorFactory, FactoryContext};
use holdfast_dataflow::connector::{ConnectorError, Source};
use holdfast_dataflow::descriptor::ConnectorDescriptor;
use holdfast_dataflow::descriptor::LocationOption::Name;
use holdfast_dataflow::graph::TableSpec;
#[cfg(feature = "jdbc")]
use holdfast_sql_client::SqlDialect;
use std::sync::Arc;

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
                ..ConnectorDescriptor::new("postgres-cdc")
            }
        }
    }

    fn source(&self, table: &TableSpec, _: &FactoryContext) -> Result<Arc<dyn Source>, ConnectorError> {
        #[cfg(feature = "jdbc")]
        return Ok(Arc::new(super::source::CdcSource::new(
            table,
            SqlDialect::Postgres,
        )?));
        #[cfg(not(feature = "jdbc"))]
        Err(not_built(table))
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
                ..ConnectorDescriptor::new("mysql-cdc")
            }
        }
    }

    fn source(&self, table: &TableSpec, _: &FactoryContext) -> Result<Arc<dyn Source>, ConnectorError> {
        #[cfg(feature = "jdbc")]
        return Ok(Arc::new(super::source::CdcSource::new(table, SqlDialect::MySql)?));
        #[cfg(not(feature = "jdbc"))]
        Err(not_built(table))
    }
}

#[cfg(not(feature = "jdbc"))]
fn not_built(table: &TableSpec) -> ConnectorError {
    ConnectorError::Definition(format!(
        "table '{}': this binary has no connector '{}'; build it with `--features jdbc`",
        table.name, table.connector
    ))
}
