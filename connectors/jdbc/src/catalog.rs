//! The catalog `jdbc`: a database's tables with the SQL types that Flink's catalog gives their columns.

use holdfast_dataflow::catalog::{CatalogAction, CatalogResponse, ExternalColumn, ExternalTable};
use holdfast_dataflow::connector::ConnectorError;
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::options::Options;
use holdfast_runtime::io_pool;
use holdfast_sql_client::{CatalogClient, DatabaseUrl, DescribedColumn, SqlDialect};
use std::time::Duration;

/// For the connection and the query. It is below the deadline of planning, whose message would not name the catalog.
const TIMEOUT: Duration = Duration::from_secs(45);

/// Answers a request to a JDBC catalog. It blocks until the database has answered.
pub fn respond(table: &TableSpec, action: &CatalogAction) -> Result<CatalogResponse, ConnectorError> {
    let options = Options::with_prefix(table, "");
    let url = options.text("url").unwrap_or_default();
    let database =
        DatabaseUrl::parse(url, options.text("username"), options.text("password")).map_err(|reason| {
            ConnectorError::definition(format!("'{}': the catalog's 'base-url' {reason}", table.name))
                .caused_by(reason)
        })?;
    let about = format!("'{}': the JDBC catalog at {database}", table.name);
    let name = options.text("table-name").unwrap_or_default().to_owned();
    let action = action.clone();
    let response = io_pool::block_on(TIMEOUT, async move || -> Result<_, holdfast_sql_client::Error> {
        let dialect = database.dialect;
        let mut client = CatalogClient::open(database).await?;
        Ok(match action {
            CatalogAction::ListDatabases => Some(CatalogResponse::Names(client.databases().await?)),
            CatalogAction::ListTables => Some(CatalogResponse::Names(client.tables().await?)),
            CatalogAction::DescribeTable => Some(CatalogResponse::Table(describe(
                client.columns(&name).await?,
                dialect,
            ))),
            _ => None,
        })
    });
    match response.map_err(|error| ConnectorError::io(format!("{about}: {error}")).caused_by(error))? {
        Ok(Some(response)) => Ok(response),
        Ok(None) => Err(ConnectorError::definition(format!("{about} is read-only"))),
        Err(error) if error.kind.is_permanent() => {
            Err(ConnectorError::definition(format!("{about}: {error}")).caused_by(error))
        }
        Err(error) => Err(ConnectorError::io(format!("{about}: {error}")).caused_by(error)),
    }
}

fn describe(columns: Vec<DescribedColumn>, dialect: SqlDialect) -> Option<ExternalTable> {
    let key = columns
        .iter()
        .filter_map(|column| Some((column.key_position?, column.name.clone())));
    let mut key: Vec<_> = key.collect();
    key.sort();
    let columns = columns.into_iter().map(|column| ExternalColumn {
        sql_type: sql_type(&column.type_name, dialect),
        name: column.name,
        is_nullable: column.is_nullable,
    });
    let table = ExternalTable {
        columns: columns.collect(),
        primary_key: key.into_iter().map(|(_, name)| name).collect(),
        ..ExternalTable::default()
    };
    (!table.columns.is_empty()).then_some(table)
}

/// A type without a counterpart in SQL, such as `uuid`, `jsonb` or an enum, is read and written as its text.
fn sql_type(stored: &str, dialect: SqlDialect) -> String {
    if let Some(element) = stored.strip_suffix("[]") {
        return format!("ARRAY<{}>", sql_type(element, dialect));
    }
    let (before, rest) = stored.split_once('(').unwrap_or((stored, ""));
    let (arguments, after) = rest.rsplit_once(')').unwrap_or_default();
    let arguments: Vec<u32> = arguments
        .split(',')
        .map_while(|number| number.trim().parse().ok())
        .collect();
    let name = format!("{before}{after}").to_lowercase();
    let is_unsigned = name.contains(" unsigned");
    let name = name.trim_end_matches(" zerofill").trim_end_matches(" unsigned");
    let is_mysql = dialect == SqlDialect::MySql;
    let digits = arguments.first().copied().unwrap_or(if is_mysql { 0 } else { 6 });
    let plain = match (name, &arguments[..]) {
        ("boolean", _) | ("tinyint" | "bit", [1]) if is_mysql || name == "boolean" => "BOOLEAN",
        ("tinyint", _) if is_unsigned => "SMALLINT",
        ("tinyint", _) => "TINYINT",
        ("smallint", _) if !is_unsigned => "SMALLINT",
        ("int", _) if is_unsigned => "BIGINT",
        ("smallint" | "mediumint" | "int" | "integer" | "year", _) => "INT",
        ("bigint", _) if is_unsigned => "DECIMAL(20, 0)",
        ("bigint", _) => "BIGINT",
        ("real" | "float", _) => "FLOAT",
        ("double" | "double precision", _) => "DOUBLE",
        ("numeric" | "decimal", []) => "DECIMAL(38, 18)",
        ("numeric" | "decimal", [precision @ ..=38, scale]) if scale <= precision => {
            return format!("DECIMAL({precision}, {scale})");
        }
        ("character" | "char", [length @ 1..=65_535]) => return format!("CHAR({length})"),
        ("character varying" | "varchar", [length @ 1..=u32::MAX]) => return format!("VARCHAR({length})"),
        ("bytea" | "binary" | "varbinary" | "tinyblob" | "blob" | "mediumblob" | "longblob", _) => "BYTES",
        ("bit" | "geometry" | "point" | "linestring" | "polygon", _) if is_mysql => "BYTES",
        ("date", _) => "DATE",
        ("time" | "time without time zone", _) => return format!("TIME({})", digits.min(3)),
        ("timestamp with time zone", _) => return format!("TIMESTAMP_LTZ({digits})"),
        ("datetime" | "timestamp" | "timestamp without time zone", _) => {
            return format!("TIMESTAMP({digits})");
        }
        _ => "STRING",
    };
    plain.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use SqlDialect::{MySql, Postgres};

    #[test]
    fn columns_get_types_that_hold_their_values() {
        for (dialect, stored, expected) in [
            (Postgres, "numeric(10,2)", "DECIMAL(10, 2)"),
            (Postgres, "numeric", "DECIMAL(38, 18)"),
            (Postgres, "numeric(60,2)", "STRING"),
            (Postgres, "character varying(20)[]", "ARRAY<VARCHAR(20)>"),
            (Postgres, "character varying", "STRING"),
            (Postgres, "timestamp(3) with time zone", "TIMESTAMP_LTZ(3)"),
            (Postgres, "timestamp without time zone", "TIMESTAMP(6)"),
            (Postgres, "bit(1)", "STRING"),
            (Postgres, "boolean", "BOOLEAN"),
            (MySql, "tinyint(1)", "BOOLEAN"),
            (MySql, "tinyint(3) unsigned", "SMALLINT"),
            (MySql, "int unsigned zerofill", "BIGINT"),
            (MySql, "bigint(20) unsigned", "DECIMAL(20, 0)"),
            (MySql, "datetime", "TIMESTAMP(0)"),
            (MySql, "enum('a (b)','c')", "STRING"),
        ] {
            assert_eq!(sql_type(stored, dialect), expected, "{stored}");
        }
    }
}
