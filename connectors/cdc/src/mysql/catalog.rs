//! Asks the catalog through what a write of one table can change another: foreign keys, triggers and views.

use super::binlog::{BinlogDecoder, CatalogQuestion};
use super::cascades::CascadingKey;
use super::server::{MySqlSource, literal};
use super::statement;
use crate::core::error::CdcResult;
use crate::core::shape::SourceTableName;
use crate::sql::query_if_possible;
use holdfast_sql_client::SqlDialect;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Whether tables have a trigger or are views. A session in statement format may write one table very often.
#[derive(Default)]
pub(super) struct KnownSideEffects {
    /// The answers hold for the statements before this file number and offset.
    until: (u64, u64),
    tables: BTreeMap<SourceTableName, bool>,
}

impl MySqlSource {
    /// MySQL 9.6 and later apply the actions of foreign keys outside InnoDB, and log their rows.
    pub(super) fn logs_cascades(&self) -> bool {
        self.variable("innodb_native_foreign_keys") == "OFF"
    }

    /// Those of these tables, of their parents, and so on.
    async fn cascading_keys(&mut self, mut open: Vec<SourceTableName>) -> CdcResult<Vec<CascadingKey>> {
        let mut keys = Vec::new();
        let mut seen = BTreeSet::new();
        while let Some(name) = open.pop() {
            if self.logs_cascades() || !seen.insert(name.clone()) {
                continue;
            }
            // MariaDB hides `information_schema.REFERENTIAL_CONSTRAINTS` from a user who may only `SELECT`.
            let sql = format!("SHOW CREATE TABLE {}", name.sql(SqlDialect::MySql));
            for [_, definition] in query_if_possible::<2>(&mut self.control, &sql).await? {
                let own = statement::cascading_keys(&definition, &name, self.server.folds_case);
                open.extend(own.iter().map(|key| key.parent.clone()));
                keys.extend(own);
            }
        }
        Ok(keys)
    }

    /// The keys of these tables and their ancestors that the decoder does not know to exist at its cursor.
    async fn unknown_keys(
        &mut self,
        tables: Vec<SourceTableName>,
        decoder: &BinlogDecoder,
    ) -> CdcResult<Vec<CascadingKey>> {
        let mut keys = self.cascading_keys(tables).await?;
        keys.retain(|key| !decoder.cascading_keys.contains(key));
        if !keys.is_empty() {
            let ahead = self.read_ahead(decoder).await?;
            for key in &mut keys {
                key.may_be_later = ahead.redefines(&key.child, decoder.cursor());
            }
        }
        Ok(keys)
    }

    /// Gives a new decoder the keys of the described tables.
    pub(super) async fn add_cascading_keys(&mut self, decoder: &mut BinlogDecoder) -> CdcResult<()> {
        let tables = self.described.keys().cloned().collect();
        for key in self.unknown_keys(tables, decoder).await? {
            Arc::make_mut(&mut decoder.cascading_keys).add(key);
        }
        decoder.position.cascading_keys = decoder.cascading_keys.clone();
        Ok(())
    }

    async fn has_side_effects(&mut self, name: &SourceTableName, cursor: (u64, u64)) -> CdcResult<bool> {
        if cursor > self.side_effects.until {
            self.side_effects = KnownSideEffects {
                until: self.binlog_end().await?.coordinates(),
                tables: BTreeMap::new(),
            };
        }
        if let Some(known) = self.side_effects.tables.get(name) {
            return Ok(*known);
        }
        let sql = format!(
            "SELECT 1 FROM information_schema.TRIGGERS WHERE EVENT_OBJECT_SCHEMA = {0} AND EVENT_OBJECT_TABLE = {1} \
             UNION ALL SELECT 1 FROM information_schema.TABLES WHERE TABLE_SCHEMA = {0} AND TABLE_NAME = {1} \
             AND TABLE_TYPE = 'VIEW'",
            literal(&name.schema),
            literal(&name.table)
        );
        let has_any = !self.control.rows(&sql).await?.is_empty();
        self.side_effects.tables.insert(name.clone(), has_any);
        Ok(has_any)
    }

    pub(super) async fn answer_questions(&mut self, decoder: &mut BinlogDecoder) -> CdcResult<()> {
        for question in std::mem::take(&mut decoder.questions) {
            match question {
                CatalogQuestion::ForeignKeys(name) => {
                    // The keys of its children name its columns.
                    let mut tables = decoder.cascading_keys.children(&name);
                    tables.push(name);
                    let keys = self.unknown_keys(tables, decoder).await?;
                    decoder.replace_cascading_keys(keys);
                }
                CatalogQuestion::SideEffects(name) => {
                    let has_any = self.has_side_effects(&name, decoder.cursor()).await?;
                    decoder.explain_side_effects(&name, has_any);
                }
            }
        }
        Ok(())
    }
}
