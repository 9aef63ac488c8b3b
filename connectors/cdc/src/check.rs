//! Tries what a session does first, without creating a slot or a publication, and without reading the log.

use crate::core::database::CdcDatabase;
use crate::core::error::{CdcError, CdcResult};
use crate::core::session::{matching_shapes, missing_columns};
use crate::core::shape::TableShape;
use crate::core::table::{CdcStartup, CdcTable};
use crate::mysql::MySqlSource;
use crate::options::LogAccess;
use crate::position::ServerSubscription;
use crate::postgres::PostgresSource;
use holdfast_dataflow::table_check::{CHECK_REQUEST_TIMEOUT, CheckResult, TableFinding};
use holdfast_runtime::io_pool;
use holdfast_sql_client::SqlDialect;
use std::sync::Arc;

const LABEL: &str = "holdfast check";

/// See [`holdfast_dataflow::connector::Source::check`].
pub(super) fn check(table: &Arc<CdcTable>, access: &LogAccess) -> CheckResult {
    let (table, own_access) = (Arc::clone(table), access.clone());
    let outcome = io_pool::block_on(2 * CHECK_REQUEST_TIMEOUT, move || async move {
        Box::pin(findings(table, &own_access)).await
    });
    let outcome = outcome.unwrap_or_else(|error| Err(CdcError::transient(error.to_string())));
    outcome.map_err(|error| error.about(access.database.to_string().trim_end_matches('/')))
}

/// The database's tables that match. What is wrong with them is added to `errors`.
async fn shapes(
    database: &mut impl CdcDatabase,
    table: &CdcTable,
    errors: &mut Vec<CdcError>,
) -> Vec<TableShape> {
    let shapes = matching_shapes(database, table, true)
        .await
        .unwrap_or_else(|error| {
            errors.push(error);
            Vec::new()
        });
    errors.extend(missing_columns(table, &shapes));
    shapes
}

async fn findings(table: Arc<CdcTable>, access: &LogAccess) -> CdcResult<Vec<TableFinding>> {
    let has_log = table.startup != CdcStartup::SnapshotOnly;
    let subscription = ServerSubscription::new(Arc::clone(&table), None, Arc::default());
    let mut errors = Vec::new();
    match access.database.dialect {
        SqlDialect::Postgres => {
            let mut database = PostgresSource::connect(access, LABEL, Vec::new()).await?;
            let shapes = shapes(&mut database, &table, &mut errors).await;
            if has_log {
                errors.extend(database.check_server(&subscription, &shapes).await.err());
                errors.extend(database.check_publication(&table, &shapes).await.err());
                errors.extend(database.check_slot().await.err());
            }
        }
        SqlDialect::MySql => {
            let mut database = MySqlSource::connect(access, LABEL).await?;
            let shapes = shapes(&mut database, &table, &mut errors).await;
            // For MySQL, both only read settings.
            if has_log {
                errors.extend(database.capture(&subscription, &shapes).await.err());
                errors.extend(database.prepare_log(false).await.err());
            }
        }
    }
    let errors = errors.iter().map(|error| TableFinding::error(error.to_string()));
    let warnings = subscription.warnings.list().into_iter();
    let warnings =
        warnings.map(|warning| TableFinding::warning(format!("{} ({})", warning.example, warning.what)));
    Ok(errors.chain(warnings).collect())
}
