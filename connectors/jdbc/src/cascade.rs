//! Applies a source's cascades to a sink's table, on a connection of their own.

use super::key_hash;
use super::table::{self, JdbcTable};
use holdfast_base::lease::{confirmation, until_suspended};
use holdfast_dataflow::cascade::{CascadeAction, SinkCascade};
use holdfast_dataflow::connector::ConnectorError;
use holdfast_dataflow::resnapshot::TruncateContext;
use holdfast_runtime::io_pool;
use holdfast_sql_client::{CascadeStatement, TableCascade};
use std::time::Duration;

/// Without an index of the foreign key, a statement takes as long as the table is large.
const CASCADE_TIMEOUT: Duration = Duration::from_secs(3600);

fn statements(request: &SinkCascade, rows_max: Option<u64>) -> TableCascade {
    let mut columns = request.batch.columns.to_vec();
    columns.dedup();
    let width = columns.len();
    let mut statements: Vec<CascadeStatement> = Vec::new();
    for cascade in request.batch.cascades() {
        let assigned = match cascade.action {
            CascadeAction::Delete => None,
            CascadeAction::SetNull => Some(vec![None; width]),
            CascadeAction::Set(key) => Some(key[..width].iter().copied().map(Some).collect()),
        };
        let parent = cascade.referenced[..width].to_vec();
        match statements.last_mut().filter(|last| last.assigned == assigned) {
            Some(last) => last.parents.push(parent),
            None => statements.push(CascadeStatement {
                parents: vec![parent],
                assigned,
            }),
        }
    }
    TableCascade {
        columns,
        statements,
        hashed: request.hashed.clone(),
        hash: |values| key_hash::of(values.iter().map(Option::as_deref)),
        rows_max,
    }
}

/// See [`holdfast_dataflow::connector::Sink::cascade`]. `is_exclusive` is the option `sink.truncate.enabled`.
pub(crate) fn apply(
    sink: &JdbcTable,
    is_exclusive: Option<bool>,
    request: &SinkCascade,
    context: &TruncateContext,
) -> Result<Vec<u64>, ConnectorError> {
    if !is_exclusive.unwrap_or(!context.has_constant_key) {
        return Err(ConnectorError::data(format!(
            "{sink} may have rows of another writer; if it has none, set 'sink.truncate.enabled' = 'true' with `holdfast update`"
        )));
    }
    let cascade = statements(request, request.rows_max.filter(|_| is_exclusive.is_none()));
    let remote = sink.remote.clone();
    let fence = table::fence(context.job, context.attempt, &format!("cascade {sink}"));
    let lease = context.lease.clone();
    let outcome = io_pool::block_on(CASCADE_TIMEOUT, move || async move {
        // A suspended transaction would keep its locks, also after its attempt has ended. So it is dropped and retried.
        let transaction = async {
            confirmation(&lease).await;
            remote.cascade(&cascade, fence, || lease.is_confirmed()).await
        };
        until_suspended(&lease, Box::pin(transaction).as_mut()).await
    });
    outcome
        .map_err(|error| ConnectorError::io(format!("{sink}: {error}")).caused_by(error))?
        .ok_or_else(|| {
            ConnectorError::io(format!("{sink}: the worker was paused, or its attempt has ended"))
        })?
        .map_err(|error| sink.failed(&error))
}
