//! The table that a name without a schema means in PostgreSQL. The search path can change while a job's script stays the same,
//! so a job keeps to the table that it has found first.

use crate::connection::SqlConnection;
use crate::postgres::{Postgres, literal};
use crate::{Error, SqlDialect, TableDefinition};

/// A table of PostgreSQL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableLocation {
    pub oid: u32,
    /// As SQL.
    pub schema: String,
}

impl TableLocation {
    /// `ALTER TABLE SET SCHEMA` keeps a table's object id, and the restore of a dump keeps its schema.
    #[must_use]
    pub fn is_same_table(&self, other: &Self) -> bool {
        self.oid == other.oid || self.schema == other.schema
    }

    /// As checkpoints store it.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        format!("{} {}", self.oid, self.schema).into_bytes()
    }

    #[must_use]
    pub fn decode(state: &[u8]) -> Option<Self> {
        let (oid, schema) = str::from_utf8(state).ok()?.split_once(' ')?;
        Some(Self {
            oid: oid.parse().ok()?,
            schema: schema.to_owned(),
        })
    }
}

/// The tables whose rows of `pg_class` meet a condition. Servers that only speak the protocol have none.
async fn tables_where(postgres: &Postgres, condition: &str) -> Result<Vec<TableLocation>, Error> {
    let sql = format!("SELECT oid || ' ' || relnamespace::regnamespace FROM pg_class WHERE {condition}");
    let rows = match postgres.texts(&sql).await {
        Err(error) if error.kind.is_permanent() => Vec::new(),
        rows => rows?,
    };
    let texts = rows.iter().flatten();
    Ok(texts
        .filter_map(|text| TableLocation::decode(text.as_bytes()))
        .collect())
}

impl TableDefinition {
    fn follows_search_path(&self) -> bool {
        !self.is_query() && self.database.dialect.parts(&self.name).len() == 1
    }

    /// The same table with the schema of `location` in its name.
    pub(crate) fn at(&self, location: Option<&TableLocation>) -> Self {
        let mut table = self.clone();
        if let Some(location) = location {
            table.name = format!("{}.{}", location.schema, self.name);
        }
        table
    }

    async fn location(&self, postgres: &Postgres) -> Result<Option<TableLocation>, Error> {
        let condition = format!("oid = to_regclass({})", literal(&self.sql_name()));
        Ok(tables_where(postgres, &condition).await?.pop())
    }

    /// The table that the job has found `first` if it still exists, and else the one that the search path leads to. `None` if
    /// there is none, or if the name does not depend on a search path.
    pub(crate) async fn locate(
        &self,
        connection: &SqlConnection,
        first: Option<&TableLocation>,
    ) -> Result<Option<TableLocation>, Error> {
        let SqlConnection::Postgres(postgres) = connection else {
            return Ok(None);
        };
        if !self.follows_search_path() {
            return Ok(None);
        }
        let visible = self.location(postgres).await?;
        let is_first = |first: &TableLocation| visible.as_ref().is_some_and(|own| own.is_same_table(first));
        if first.is_none_or(is_first) {
            return Ok(visible);
        }
        Ok(self.at(first).location(postgres).await?.or(visible))
    }

    /// The other tables that the name may have meant under an earlier default search path, and that the login may empty.
    pub(crate) async fn namesakes(&self, connection: &SqlConnection) -> Result<Vec<TableLocation>, Error> {
        let SqlConnection::Postgres(postgres) = connection else {
            return Ok(Vec::new());
        };
        let parameters = &self.database.parameters;
        let options = parameters.text("options").unwrap_or_default();
        let url_has_path = parameters.text("currentSchema").is_some() || options.contains("search_path");
        if url_has_path || !self.follows_search_path() {
            return Ok(Vec::new());
        }
        let condition = format!(
            "relname = {} AND oid <> to_regclass({}) AND relkind IN ('r', 'p') \
             AND has_schema_privilege(relnamespace, 'USAGE') AND has_table_privilege(oid, 'DELETE')",
            literal(&SqlDialect::Postgres.unquote(&self.sql_name())),
            literal(&self.sql_name())
        );
        tables_where(postgres, &condition).await
    }
}
