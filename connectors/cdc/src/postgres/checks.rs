//! Finds what keeps PostgreSQL from logging a table's changes for a job. Nothing here changes the database.

use super::server::{PostgresSource, literal};
use super::stream::ANY_STANDBY_COUNTS;
use crate::core::error::{CdcError, CdcResult};
use crate::core::shape::TableShape;
use crate::core::table::CdcTable;
use crate::options::PublicationMode;
use crate::position::ServerSubscription;
use holdfast_sql_client::SqlDialect;

impl PostgresSource {
    /// Checks the server's settings, and the replica identities of a subscription's tables.
    pub(crate) async fn check_server(
        &mut self,
        subscription: &ServerSubscription,
        tables: &[TableShape],
    ) -> CdcResult<()> {
        let sql = format!("SELECT current_setting('wal_level'), pg_is_in_recovery(), {ANY_STANDBY_COUNTS}");
        let [level, is_standby, would_be_standby] = self.control.query_row(&sql).await?;
        if is_standby == "t" {
            return Err(CdcError::transient(
                "the server is a standby; 'hostname' must name the primary".to_owned(),
            ));
        }
        if level != "logical" {
            return Err(CdcError::permanent(format!(
                "the server has wal_level = {level}; run ALTER SYSTEM SET wal_level = logical, and restart it"
            )));
        }
        self.warnings = subscription.warnings.clone();
        if would_be_standby == "t" {
            let text = "synchronous_standby_names has *, so the job reports no flush_lsn and reconnects once a minute to advance \
                        its slot; list the standbys by name";
            let what = "servers that would take the job for a synchronous standby";
            self.warn_once(subscription, what, text.to_owned());
        }
        for shape in tables {
            self.check_shape(subscription, shape, subscription.position.is_none())
                .await?;
        }
        Ok(())
    }

    /// Checks how the publication has the tables that it has.
    pub(super) async fn check_published(&mut self, table: &CdcTable) -> CdcResult<()> {
        let published = self.published().await?;
        let mut own = published.iter().filter(|listed| table.matches(&listed.name));
        own.try_for_each(|listed| listed.check(table, &self.access.publication))
    }

    /// Checks that the publication has these tables, or that a job could add them.
    pub(crate) async fn check_publication(
        &mut self,
        table: &CdcTable,
        shapes: &[TableShape],
    ) -> CdcResult<()> {
        self.check_published(table).await?;
        let names: Vec<_> = shapes.iter().map(|shape| shape.name.clone()).collect();
        let missing = self.unpublished(&names).await?;
        let Some(first) = missing.first() else {
            return Ok(());
        };
        if self.access.publication_mode == PublicationMode::Disabled {
            return Err(self.not_published(first));
        }
        let statement = self.publishing_statement(&missing).await?;
        let oids = missing
            .iter()
            .map(|name| format!("to_regclass({})", literal(&name.sql(SqlDialect::Postgres))));
        let sql = format!(
            "SELECT bool_and(pg_has_role(relowner, 'USAGE')) AND coalesce( \
               (SELECT pg_has_role(pubowner, 'USAGE') FROM pg_publication WHERE pubname = {}), \
               has_database_privilege(current_database(), 'CREATE')) \
             FROM pg_class WHERE oid IN ({})",
            literal(&self.access.publication),
            oids.collect::<Vec<_>>().join(", ")
        );
        let [may_publish] = self.control.query_row(&sql).await?;
        match may_publish.as_str() {
            "t" => Ok(()),
            _ => Err(CdcError::permanent(format!(
                "the user may not publish {first}; have the table's owner or a superuser run {statement}"
            ))),
        }
    }

    /// Checks that the user may replicate, and that the slot exists or has room. A running job keeps its slot.
    pub(crate) async fn check_slot(&mut self) -> CdcResult<()> {
        self.identify().await?;
        let sql = format!(
            "SELECT count(*) < current_setting('max_replication_slots')::int OR bool_or(slot_name = {}) \
             FROM pg_replication_slots",
            literal(&self.access.slot)
        );
        let [has_room] = self.control.query_row(&sql).await?;
        match has_room.as_str() {
            "t" => Ok(()),
            _ => Err(CdcError::permanent(format!(
                "the server has no room for the replication slot '{}'; drop an unused slot, or raise max_replication_slots",
                self.access.slot
            ))),
        }
    }
}
