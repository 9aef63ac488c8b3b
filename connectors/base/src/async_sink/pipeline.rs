//! Requests of several items, each with its own outcome: a bulk request, or a pipeline of commands.
//!
//! A server applies the items one by one, and goes on after a failed one. Repeating only that one would put an old row over a
//! newer one. So the later items of the same key are repeated with it, before any others are sent.

use super::{SinkRetries, WriteObstacle, WriteReport, reject};
use holdfast_dataflow::connector::{ConnectorError, SinkContext};
use holdfast_dataflow::rejection::{RecordOrigin, Rejected};
use std::collections::{HashSet, VecDeque};

/// What became of an item, and why.
#[derive(Debug, Clone)]
pub enum ItemOutcome {
    /// The server has applied it.
    Written,
    /// The server is busy or unreachable.
    Retriable(String),
    /// The row is at fault.
    BadRow(String),
    /// No row is at fault: the login, the table's options or the server's state.
    BadTable(String),
}

/// A table that is written by such requests.
pub trait PipelinedTable: std::fmt::Display {
    /// An encoded row.
    type Item;
    /// What messages call the server.
    const SERVER: &str;

    /// How [`ItemOutcome::Retriable`] is retried.
    fn retries(&self) -> SinkRetries;

    /// What an item overwrites; `None` if it must not be repeated once it is applied, like an increment.
    fn key<'a>(&self, item: &'a Self::Item) -> Option<&'a [u8]>;

    /// The rejection for [`ItemOutcome::BadRow`], or `None` to skip the row.
    fn bad_row(&self, item: &Self::Item, reason: &str, context: &SinkContext) -> Option<Rejected>;
}

/// Applies the `outcomes` of the first `pending` items. Those that must be sent again stay first.
pub fn settle<T: PipelinedTable>(
    table: &T,
    context: &SinkContext,
    pending: &mut VecDeque<T::Item>,
    outcomes: Vec<ItemOutcome>,
    mut on_written: impl FnMut(&T::Item),
) -> Result<WriteReport, ConnectorError> {
    let mut report = WriteReport::default();
    let mut repeated = Vec::new();
    let mut repeated_keys: HashSet<Vec<u8>> = HashSet::new();
    let mut is_blocked = false;
    for (item, outcome) in pending.drain(..outcomes.len()).zip(outcomes) {
        let is_repeated = match outcome {
            _ if table.key(&item).is_some_and(|key| repeated_keys.contains(key)) => true,
            ItemOutcome::Written => {
                on_written(&item);
                false
            }
            ItemOutcome::Retriable(reason) => {
                report.obstacle = Some(WriteObstacle::Unavailable(reason, table.retries()));
                true
            }
            // The sink reports the first row on which it is blocked.
            _ if is_blocked => true,
            ItemOutcome::BadRow(reason) => {
                if let Some(record) = table.bad_row(&item, &reason, context) {
                    is_blocked = reject(context, record)?;
                }
                is_blocked
            }
            ItemOutcome::BadTable(reason) => {
                let record = Rejected {
                    reason: format!("{table}: {} does not accept writes: {reason}", T::SERVER),
                    origin: RecordOrigin::Table,
                    key: None,
                    value: None,
                };
                is_blocked = reject(context, record)?;
                true
            }
        };
        if is_repeated {
            repeated_keys.extend(table.key(&item).map(<[u8]>::to_vec));
            repeated.push(item);
        } else {
            report.settled += 1;
        }
    }
    while let Some(item) = repeated.pop() {
        pending.push_front(item);
    }
    if is_blocked {
        report.obstacle = Some(WriteObstacle::Blocked);
    }
    Ok(report)
}
