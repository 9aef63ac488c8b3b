//! `COPY` and array parameters, and what PostgreSQL's catalog says about their use for a table.

use super::{Postgres, TextParameter, literal};
use crate::connection::with_timeout;
use crate::write::bulk::{BulkSupport, parses_as_cast};
use crate::write::target::TargetTable;
use crate::{DeclaredType, Error, JdbcErrorKind, TableDefinition};
use bytes::Bytes;
use futures::{SinkExt, TryFutureExt};
use std::time::Duration;
use tokio_postgres::types::{Kind, Type};

/// Name and array type of each column, whether it is of a domain, and whether the table has row-level security. An array of
/// `box` has another delimiter, and an array has no array type.
const COLUMNS: &str = "SELECT a.attname::text, (CASE WHEN t.typdelim = ',' THEN t.typarray ELSE 0 END)::text,
        (t.typtype = 'd')::text, c.relrowsecurity::text
    FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid JOIN pg_type t ON t.oid = a.atttypid
    WHERE a.attnum > 0 AND NOT a.attisdropped";

fn object_id(table: &TableDefinition) -> String {
    format!("{}::regclass::oid", literal(&table.sql_name()))
}

/// What `COPY` and arrays would miss in silence: a rule, and a changed column, whose catalog row then has a new version. Both
/// fire a new trigger, and `COPY` fails under new row-level security.
fn version_query(table: &TableDefinition) -> String {
    let id = object_id(table);
    format!(
        "SELECT concat(relhasrules, (SELECT sum(xmin::text::int8) FROM pg_attribute WHERE attrelid = {id})) \
         FROM pg_class WHERE oid = {id}"
    )
}

/// As [`super::type_of`], for an array. `stored` is the array type of the database's column.
fn array_type(kind: DeclaredType, stored: u32) -> Type {
    match kind {
        DeclaredType::Boolean => Type::BOOL_ARRAY,
        DeclaredType::Integer { .. } => Type::INT8_ARRAY,
        DeclaredType::Float => Type::FLOAT4_ARRAY,
        DeclaredType::Double => Type::FLOAT8_ARRAY,
        DeclaredType::Decimal { .. } => Type::NUMERIC_ARRAY,
        DeclaredType::Bytes => Type::BYTEA_ARRAY,
        DeclaredType::Text
        | DeclaredType::DateOrTime
        | DeclaredType::Timestamp { .. }
        | DeclaredType::Array => Type::new(String::new(), stored, Kind::Simple, String::new()),
    }
}

impl Postgres {
    /// The rows of a query. There are none for a missing table, and on a server that only speaks the protocol.
    async fn catalog_texts(&self, sql: &str) -> Result<Vec<Vec<String>>, Error> {
        match self.texts(sql).await {
            Err(error) if error.kind.is_permanent() => Ok(Vec::new()),
            rows => rows,
        }
    }

    /// [`Self::known_definition`] with its [`TargetTable::bulk`].
    pub(super) async fn definition_for_bulk(&self, table: &TableDefinition) -> Result<TargetTable, Error> {
        // First, so that a change during the other queries shows as another version.
        let version = self.catalog_texts(&version_query(table)).await?.concat().pop();
        let mut target = self.known_definition(table).await?;
        let Some(version) = version else {
            return Ok(target);
        };
        let parses =
            |index: usize| parses_as_cast(table.columns[index].kind, &target.columns[index].type_name);
        let mut has_copy =
            table.key.is_empty() && !target.has_side_effects && (0..table.columns.len()).all(parses);
        let mut array_types = vec![None; table.columns.len()];
        let columns = self
            .catalog_texts(&format!("{COLUMNS} AND c.oid = {}", object_id(table)))
            .await?;
        has_copy &= !columns.is_empty();
        for row in &columns {
            let [name, array_type, is_domain, has_policies] = &row[..] else {
                return Ok(target);
            };
            has_copy &= has_policies == "false";
            match table.index_of(name) {
                Some(index) => array_types[index] = array_type.parse::<u32>().ok().filter(|id| *id != 0),
                // `COPY` does not check the NULL that it puts there against the domain.
                None => has_copy &= is_domain == "false",
            }
        }
        target.bulk = Some(BulkSupport {
            version,
            has_copy,
            array_types: array_types.into_iter().collect(),
        });
        Ok(target)
    }

    /// Fails if the table's definition is no longer the one of `bulk`. The caller's transaction must have locked the table.
    pub(crate) async fn require_version(
        &self,
        table: &TableDefinition,
        bulk: &BulkSupport,
    ) -> Result<(), Error> {
        let mut is_same = false;
        let compare = |row: Vec<Option<Vec<u8>>>| {
            is_same = row
                .iter()
                .flatten()
                .any(|version| version == bulk.version.as_bytes());
            Ok(())
        };
        self.query(&version_query(table), &[], compare).await?;
        match is_same {
            true => Ok(()),
            false => Err(Error::new(
                JdbcErrorKind::Schema,
                "the table's definition has changed",
            )),
        }
    }

    /// Runs `COPY … FROM STDIN` within the caller's transaction. Each piece of the data has the `deadline`.
    ///
    /// The client prepares a named statement, and closes it before the transaction ends. If the server fails before it reads
    /// the data, it answers once too often, and the connection's next statement with parameters fails as for a lost connection.
    pub(crate) async fn copy(
        &self,
        sql: &str,
        pieces: impl Iterator<Item = Vec<u8>>,
        deadline: Duration,
    ) -> Result<(), Error> {
        let begun = self.client.copy_in::<str, Bytes>(sql).err_into::<Error>();
        let mut sink = std::pin::pin!(with_timeout(deadline, begun).await?);
        for piece in pieces {
            with_timeout(deadline, sink.send(Bytes::from(piece)).err_into::<Error>()).await?;
        }
        with_timeout(deadline, sink.as_mut().finish().err_into::<Error>()).await?;
        Ok(())
    }

    /// As [`Self::execute`], with the text of one array for each column. `array_types` are [`BulkSupport::array_types`].
    pub(crate) async fn execute_arrays(
        &self,
        sql: &str,
        table: &TableDefinition,
        array_types: &[u32],
        arrays: &[Vec<u8>],
    ) -> Result<(), Error> {
        let types = table.columns.iter().zip(array_types);
        let types = types.map(|(column, stored)| array_type(column.kind, *stored));
        let values = arrays.iter().map(|text| TextParameter(Some(text.as_slice())));
        self.execute_typed(sql, values.zip(types)).await
    }
}
