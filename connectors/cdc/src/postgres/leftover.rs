//! Finds and drops the replication slot of a job that has ended. A slot of another database or plugin is never the job's.

use super::server::literal;
use crate::core::error::{CdcError, CdcResult};
use crate::options::LogAccess;
use holdfast_dataflow::connector::{ConnectorError, ServerLeftover};
use holdfast_runtime::io_pool;
use holdfast_sql_client::WireConnection;
use std::time::Duration;

/// A user's request waits for it.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Selects `columns` of the slot, if it exists.
fn select<const N: usize>(access: &LogAccess, columns: &str) -> Result<Option<[String; N]>, ConnectorError> {
    let sql = format!(
        "SELECT {columns} FROM pg_replication_slots WHERE slot_name = {} AND plugin = 'pgoutput' \
         AND database = current_database()",
        literal(&access.slot)
    );
    let database = access.database.clone();
    let answer = io_pool::block_on(TIMEOUT, move || async move {
        let mut connection = WireConnection::open(&database, "holdfast", false).await?;
        CdcResult::Ok(connection.query::<N>(&sql).await?.pop())
    });
    let answer = answer.unwrap_or_else(|error| Err(CdcError::transient(error.to_string())));
    answer.map_err(|error| error.about(&description(access)))
}

fn description(access: &LogAccess) -> String {
    format!("the replication slot '{}' of {}", access.slot, access.database)
}

pub(crate) fn find_slot(access: &LogAccess) -> Result<Option<ServerLeftover>, ConnectorError> {
    let columns = "(SELECT system_identifier FROM pg_control_system()), active, \
                   pg_wal_lsn_diff(pg_current_wal_lsn(), restart_lsn)";
    let found = select::<3>(access, columns)?;
    Ok(found.map(|[server, is_active, bytes]| ServerLeftover {
        identity: format!("{server} {}", access.slot),
        description: description(access),
        // An invalidated slot has no position, and retains nothing.
        bytes: bytes.parse().unwrap_or(0),
        is_in_use: is_active == "t",
    }))
}

/// The server refuses if the slot is in use.
pub(crate) fn drop_slot(access: &LogAccess) -> Result<(), ConnectorError> {
    select::<1>(access, "pg_drop_replication_slot(slot_name)").map(drop)
}
