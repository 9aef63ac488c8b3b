//! Asks a table's server for its index, without writing a document.

use super::client::BulkClient;
use super::options::ElasticsearchTable;
use holdfast_dataflow::connector::ConnectorError;
use holdfast_dataflow::table_check::{CheckResult, TableFinding};

/// See [`holdfast_dataflow::connector::Sink::check`]. The rows of a table with a dynamic index name their indexes.
pub(super) async fn check(table: &ElasticsearchTable) -> CheckResult {
    let mut client = BulkClient::new(&table.endpoint, 0)
        .await
        .map_err(|error| ConnectorError::definition(error.to_string()).caused_by(error))?;
    let index = table.layout.index.fixed_name();
    let path = index
        .as_deref()
        .map(|index| vec![index, "_alias"])
        .unwrap_or_default();
    let finding = match (client.read(&path, None).await, &index) {
        (Ok(found), Some(index)) if found.is_null() => TableFinding::warning(format!(
            "the index '{index}' does not exist; the job would create it, if the server allows that"
        )),
        (Ok(found), None) if found.is_null() => TableFinding::error(
            "the server responds with 404 Not Found; check 'hosts' and 'connection.path-prefix'",
        ),
        (Ok(_), _) => return Ok(Vec::new()),
        // A writer needs no right to read.
        (Err(error), _) if client.was_forbidden => {
            TableFinding::unchecked(format!("the login may not read: {error}"))
        }
        (Err(error), _) => TableFinding::error(format!("{table}: {error}")),
    };
    Ok(vec![finding])
}
