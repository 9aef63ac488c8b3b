//! Reads a table's definition from PostgreSQL's catalog.

use super::{Postgres, literal};
use crate::sql::Sql;
use crate::stored::StoredColumn;
use crate::table::Parameter;
use crate::write::target::{SelfReference, TargetTable, UniqueIndex};
use crate::{DeclaredType, Error, JdbcErrorKind, SqlDialect, TableDefinition};

/// Name, type and nondeterministic collation of each column. A domain counts as its base type, and the collation may be that
/// of a unique index. `to_jsonb` reads a column that versions before 12 lack.
const COLUMNS: &str = "SELECT a.attname::text,
        CASE WHEN b.typname = 'citext' THEN 'citext'
            ELSE format_type(b.oid, CASE WHEN t.typtype = 'd' THEN t.typtypmod ELSE a.atttypmod END) END,
        (SELECT min(c.collname::text) FROM pg_collation c
            WHERE c.oid IN (SELECT a.attcollation UNION ALL SELECT k.collation_id
                FROM pg_index i, unnest(i.indkey::int2[], i.indcollation::oid[]) AS k(number, collation_id)
                WHERE i.indrelid = a.attrelid AND i.indisunique AND k.number = a.attnum)
            AND CASE WHEN c.collprovider = 'i' THEN to_jsonb(c) ->> 'collisdeterministic' = 'false' END)
    FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid
        JOIN pg_type b ON b.oid = CASE WHEN t.typtype = 'd' THEN t.typbasetype ELSE t.oid END
    WHERE a.attrelid = (SELECT id FROM root) AND a.attnum > 0 AND NOT a.attisdropped";

/// A row for each column of each unique index: the index, whether it is partial, the column, whether a sequence fills it.
/// The indexes that partitions have from their parent are left out.
const INDEXES: &str =
    "SELECT i.indexrelid::regclass::text, (i.indpred IS NOT NULL OR i.indisexclusion)::text,
        a.attname::text, (a.attidentity <> '' OR pg_get_expr(d.adbin, d.adrelid) LIKE 'nextval(%')::text
    FROM pg_index i CROSS JOIN generate_series(0, i.indnkeyatts - 1) AS k
        LEFT JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = i.indkey[k]
        LEFT JOIN pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum = a.attnum
    WHERE i.indrelid IN (SELECT id FROM tree) AND (i.indisunique OR i.indisexclusion)
        AND NOT EXISTS (SELECT FROM pg_inherits WHERE inhrelid = i.indexrelid)
    ORDER BY 1, k";

/// Whether changes have side effects, and whether constraints can be deferred. A foreign key that points to another table only
/// reads that table, so it cannot observe an order.
const EFFECTS: &str = "SELECT (EXISTS (SELECT FROM pg_class WHERE oid IN (SELECT id FROM tree)
                AND (relkind NOT IN ('r', 'p') OR relhasrules))
            OR EXISTS (SELECT FROM pg_trigger WHERE tgrelid IN (SELECT id FROM tree) AND NOT tgisinternal)
            OR EXISTS (SELECT FROM pg_constraint WHERE confrelid IN (SELECT id FROM tree)))::text,
        EXISTS (SELECT FROM pg_trigger WHERE tgrelid IN (SELECT id FROM tree) AND tgdeferrable)::text";

/// The referring and the referenced columns of each foreign key by which a delete changes other rows of the same table.
const SELF_REFERENCES: &str = "SELECT
        (SELECT string_agg(quote_ident(attname), ', ' ORDER BY array_position(conkey, attnum)) FROM pg_attribute
            WHERE attrelid = conrelid AND attnum = ANY (conkey)),
        (SELECT string_agg(quote_ident(attname), ', ' ORDER BY array_position(confkey, attnum)) FROM pg_attribute
            WHERE attrelid = conrelid AND attnum = ANY (confkey))
    FROM pg_constraint WHERE conrelid = (SELECT id FROM root) AND confrelid = conrelid AND confdeltype IN ('c', 'n', 'd')";

/// The columns of a primary key, and whether the login may read each.
const PRIMARY_KEY: &str = "SELECT a.attname::text, has_column_privilege(a.attrelid, a.attnum, 'SELECT')::text
    FROM pg_index i CROSS JOIN generate_series(0, i.indnkeyatts - 1) AS k
        JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = i.indkey[k]
    WHERE i.indisprimary";

impl Postgres {
    /// The rows of a query; NULL is empty.
    pub(crate) async fn texts(&self, sql: &str) -> Result<Vec<Vec<String>>, Error> {
        let mut rows = Vec::new();
        let text = |value: Option<Vec<u8>>| String::from_utf8_lossy(&value.unwrap_or_default()).into_owned();
        let keep = |row: Vec<_>| {
            rows.push(row.into_iter().map(text).collect());
            Ok(())
        };
        self.read(sql, &[], keep).await?;
        Ok(rows)
    }

    /// The table's definition, as far as the server shows it.
    pub(crate) async fn known_definition(&self, table: &TableDefinition) -> Result<TargetTable, Error> {
        match self.definition(table).await {
            Err(error) if error.kind.is_permanent() => {
                // A missing table is reported by its first use. Servers that only speak the protocol have other catalogs.
                tracing::warn!(table = table.name, %error, "cannot read the table's definition");
                Ok(TargetTable::unknown(table))
            }
            target => target,
        }
    }

    /// Reads the table's definition and has the server plan a write, which finds what is missing before the first row.
    pub(crate) async fn inspect(&self, table: &TableDefinition) -> Result<TargetTable, Error> {
        let target = self.definition_for_bulk(table).await?;
        let nulls: Vec<Parameter<'_>> = table.columns.iter().map(|column| (column, None)).collect();
        let explain = format!("EXPLAIN {}", target.sql(table).put(1));
        match self.read(&explain, &nulls, |_| Ok(())).await {
            Err(error) if error.kind == JdbcErrorKind::Schema || error.kind.is_retriable() => Err(error),
            // A domain may refuse the NULL.
            _ => Ok(target),
        }
    }

    async fn definition(&self, table: &TableDefinition) -> Result<TargetTable, Error> {
        let with = format!(
            "WITH RECURSIVE root(id) AS (SELECT {}::regclass::oid), tree(id) AS (SELECT id FROM root
                UNION SELECT inhrelid FROM pg_inherits JOIN tree ON inhparent = tree.id)",
            literal(&table.sql_name())
        );
        let mut target = TargetTable::unknown(table);
        let columns = self.texts(&format!("{with} {COLUMNS}")).await?;
        target.has_other_columns = columns.len() != table.columns.len();
        for row in columns {
            if let [name, type_name, collation] = &row[..]
                && let Some(index) = table.index_of(name)
            {
                let loose = [
                    collation.as_str(),
                    if type_name == "citext" { "citext" } else { "" },
                ];
                target.columns[index] = StoredColumn {
                    loose_collation: loose.into_iter().find(|name| !name.is_empty()).map(str::to_owned),
                    ..StoredColumn::new(type_name, SqlDialect::Postgres)
                };
            }
        }
        let index_columns = self.texts(&format!("{with} {INDEXES}")).await?;
        for rows in index_columns.chunk_by(|a, b| a.first() == b.first()) {
            let mut index = UniqueIndex::default();
            let mut is_generated = false;
            for row in rows {
                if let [name, is_partial, column, has_sequence] = &row[..] {
                    let declared = table.index_of(column);
                    index.name.clone_from(name);
                    index.is_partial = is_partial == "true";
                    index.columns.push(declared);
                    is_generated |= declared.is_none() && has_sequence == "true";
                }
            }
            target.unique_indexes.extend((!is_generated).then_some(index));
        }
        if let [has_side_effects, has_deferrable] =
            &self.texts(&format!("{with} {EFFECTS}")).await?.concat()[..]
        {
            target.has_side_effects = has_side_effects == "true";
            target.has_deferrable_constraints = has_deferrable == "true";
        }
        for row in self.texts(&format!("{with} {SELF_REFERENCES}")).await? {
            if let Ok([referring, referenced]) = <[String; 2]>::try_from(row) {
                target.self_references.push(SelfReference {
                    referring,
                    referenced,
                });
            }
        }
        Ok(target)
    }

    /// The names of the primary key's columns. Empty unless the server shows one that the login may read.
    pub(crate) async fn primary_key(&self, table: &TableDefinition) -> Result<Vec<String>, Error> {
        let name = literal(&table.sql_name());
        let sql = format!("{PRIMARY_KEY} AND i.indrelid = to_regclass({name}) ORDER BY k");
        let rows = match self.texts(&sql).await {
            Err(error) if error.kind.is_permanent() => Vec::new(),
            rows => rows?,
        };
        let readable = |row: Vec<String>| match &row[..] {
            [name, may_read] if may_read == "true" => Some(name.clone()),
            _ => None,
        };
        let names: Option<Vec<_>> = rows.into_iter().map(readable).collect();
        Ok(names.unwrap_or_default())
    }

    /// The types of the columns `key`, also of a query; nothing is known of the other columns.
    pub(crate) async fn key_types(
        &self,
        table: &TableDefinition,
        key: &[usize],
    ) -> Result<Vec<StoredColumn>, Error> {
        // `COALESCE` turns a domain into its base type.
        let type_of = |index: &usize| {
            let value = format!(
                "(SELECT {} FROM {}\nLIMIT 0)",
                table.column(*index),
                table.relation()
            );
            format!("pg_typeof(COALESCE({value}, NULL))::text")
        };
        let types: Vec<_> = key.iter().map(type_of).collect();
        let names = self
            .texts(&format!("SELECT {}", types.join(", ")))
            .await?
            .concat();
        let mut columns = vec![StoredColumn::default(); table.columns.len()];
        for (index, name) in key.iter().zip(names) {
            columns[*index] = StoredColumn::new(&name, SqlDialect::Postgres);
        }
        Ok(columns)
    }

    /// The error of the first of a row's values that its column refuses, with the column's name, which PostgreSQL leaves out.
    /// Planning converts the values, so a plan for each column finds it without writing anything.
    pub(crate) async fn name_column(
        &self,
        sql: Sql<'_>,
        values: Vec<(usize, Parameter<'_>)>,
    ) -> Result<Option<Error>, Error> {
        let has_nul = |(_, (_, value)): &&(usize, Parameter<'_>)| value.is_some_and(|text| text.contains(&0));
        if let Some((_, (column, _))) = values.iter().find(has_nul) {
            let name = &column.name;
            let advice = match column.kind {
                DeclaredType::Text => format!("; REPLACE(`{name}`, CHR(0), '') removes it"),
                _ => String::new(),
            };
            let text = format!("column '{name}': PostgreSQL cannot store the character NUL (0x00){advice}");
            return Ok(Some(Error::new(JdbcErrorKind::Value, text)));
        }
        for (index, value) in values {
            let explain = format!("EXPLAIN {}", sql.insert(&[index], 1));
            match self.read(&explain, &[value], |_| Ok(())).await {
                Err(error) if error.kind == JdbcErrorKind::Value => {
                    return Ok(Some(error.about(&format!("column '{}'", value.0.name))));
                }
                Err(error) if error.kind == JdbcErrorKind::Transient => return Err(error),
                _ => {}
            }
        }
        Ok(None)
    }
}
