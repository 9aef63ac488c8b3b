//! The task that sends a subtask's actions, one request at a time, and deals with those that fail.
//!
//! A server applies the actions of a request one by one, and goes on after a failed one. Repeating only that one would put an
//! old row over a newer one. So the later actions of the same document are repeated with it, before any others are sent.

use super::client::{BulkClient, BulkError, BulkItem, is_retriable};
use super::document::{AddAction, BulkAction, BulkOperation};
use super::options::ElasticsearchTable;
use holdfast_dataflow::connector::{ConnectorError, SinkContext};
use holdfast_dataflow::rejection::{BLOCKED_RETRY_INTERVAL, RecordOrigin, Rejected, RejectionAction};
use std::collections::{HashSet, VecDeque};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::Sender;
use tokio::sync::mpsc::UnboundedReceiver;

const RETRIED: &str = "bulk requests that were retried because the server was busy or unreachable";
const DUPLICATES: &str = "rows that were skipped because the id that the server computed for them exists";
const IGNORED: &str = "rows that the server rejected and 'failure-handler' = 'ignore' skipped";

pub(super) struct BulkFlush {
    pub actions: Vec<BulkAction>,
    /// Answered when these actions and all before them are written or dead-lettered.
    pub barrier: Option<Sender<()>>,
}

/// What the task reports to the slot.
#[derive(Default)]
pub(super) struct BulkProgress {
    /// Flushes that were sent and are not finished.
    pub in_flight: AtomicUsize,
    pub failure: OnceLock<ConnectorError>,
}

/// What became of an action.
#[derive(Clone)]
enum BulkOutcome {
    Written,
    Retriable(String),
    /// The row is at fault.
    BadRow(String),
    /// No row is at fault: the login, or the state of the index.
    BadTable(String),
}

/// Runs until the writer is dropped or the attempt has to fail, which it reports in `progress`.
pub(super) async fn run(
    table: &ElasticsearchTable,
    context: &SinkContext,
    mut flushes: UnboundedReceiver<BulkFlush>,
    progress: &BulkProgress,
) {
    // The failure is set before a barrier is dropped, whose receiver then reads it.
    let fail = |error: ConnectorError| {
        progress.failure.get_or_init(|| error);
        context.wake.wake();
    };
    let client = match BulkClient::new(&table.endpoint, context.subtask).await {
        Ok(client) => client,
        Err(error) => return fail(ConnectorError::definition(format!("{table}: {error}")).caused_by(error)),
    };
    let mut flusher = BulkFlusher {
        table,
        context,
        client,
        request_bytes: table.flush_bytes,
        add_action: AddAction::Create,
    };
    while let Some(BulkFlush { actions, barrier }) = flushes.recv().await {
        if let Err(error) = flusher.write(actions.into()).await {
            return fail(error);
        }
        if let Some(barrier) = barrier {
            // The receiver is gone if the checkpoint was aborted.
            let _ = barrier.send(());
        }
        progress.in_flight.fetch_sub(1, Ordering::SeqCst);
        context.wake.wake();
    }
}

struct BulkFlusher<'a> {
    table: &'a ElasticsearchTable,
    context: &'a SinkContext,
    client: BulkClient<'a>,
    /// Shrinks when the server finds a request too large.
    request_bytes: usize,
    add_action: AddAction,
}

/// What is left of a request.
#[derive(Default)]
struct BulkRemainder {
    actions: Vec<BulkAction>,
    last_error: Option<String>,
    is_blocked: bool,
}

impl BulkFlusher<'_> {
    async fn write(&mut self, mut pending: VecDeque<BulkAction>) -> Result<(), ConnectorError> {
        let mut retries = 0;
        while !pending.is_empty() {
            let count = self.request_length(&pending);
            let Some(outcomes) = self.send(&pending.make_contiguous()[..count]).await else {
                continue;
            };
            let remainder = self.sort_out(pending.drain(..count).zip(outcomes))?;
            if remainder.actions.len() < count {
                retries = 0;
            }
            remainder
                .actions
                .into_iter()
                .rev()
                .for_each(|action| pending.push_front(action));
            if remainder.is_blocked {
                tokio::time::sleep(BLOCKED_RETRY_INTERVAL).await;
                continue;
            }
            self.context.rejections.resume();
            let Some(reason) = remainder.last_error else {
                continue;
            };
            let table = self.table;
            if retries >= table.retries_max {
                return Err(ConnectorError::io(format!(
                    "{table}: a bulk request failed after {retries} retries: {reason}; check the server, or raise \
                     'sink.bulk-flush.backoff.max-retries'"
                )));
            }
            self.context
                .warnings
                .report(RETRIED, 1, || format!("{table}: {reason}"));
            tokio::time::sleep(table.backoff.delay(retries)).await;
            retries += 1;
        }
        Ok(())
    }

    /// How many actions the next request has: at least one. One with a defect stays alone.
    fn request_length(&self, pending: &VecDeque<BulkAction>) -> usize {
        let mut bytes = 0;
        let fits = |action: &&BulkAction| {
            bytes += action.bytes();
            action.defect.is_none() && bytes <= self.request_bytes
        };
        pending
            .iter()
            .take(self.table.flush_actions)
            .take_while(fits)
            .count()
            .max(1)
    }

    /// The outcome of each action, or `None` if they must be sent again in another form.
    async fn send(&mut self, actions: &[BulkAction]) -> Option<Vec<BulkOutcome>> {
        if let Some(defect) = actions[0].defect {
            return Some(vec![match actions[0].operation {
                // No such document was ever written.
                BulkOperation::Delete => BulkOutcome::Written,
                _ => BulkOutcome::BadRow(defect.to_owned()),
            }]);
        }
        let mut body = Vec::new();
        actions
            .iter()
            .for_each(|action| self.table.layout.write(&mut body, action, self.add_action));
        let of_all = match self.client.send(body.into(), actions.len()).await {
            Ok(items) => {
                return Some(
                    actions
                        .iter()
                        .zip(&items)
                        .map(|(action, item)| self.outcome(action, item))
                        .collect(),
                );
            }
            Err(BulkError::TooLarge) if actions.len() > 1 => {
                self.request_bytes = actions.iter().map(BulkAction::bytes).sum::<usize>() / 2;
                return None;
            }
            Err(error @ BulkError::TooLarge) => BulkOutcome::BadRow(error.to_string()),
            Err(BulkError::Unavailable(reason)) => BulkOutcome::Retriable(reason),
            Err(BulkError::Invalid(_))
                if self.add_action == AddAction::Create && !self.table.layout.has_key() =>
            {
                self.add_action = AddAction::Index;
                return None;
            }
            Err(BulkError::Invalid(reason) | BulkError::Refused(reason)) => BulkOutcome::BadTable(reason),
        };
        Some(vec![of_all; actions.len()])
    }

    fn outcome(&self, action: &BulkAction, item: &BulkItem) -> BulkOutcome {
        if let Some(advice) = item.table_advice() {
            return BulkOutcome::BadTable(format!("{}; {advice}", item.reason()));
        }
        let has_one_index = self.table.layout.index.columns().next().is_none();
        match (item.status, item.error_type()) {
            (200..300, _) => BulkOutcome::Written,
            (404, _) | (_, "invalid_index_name_exception") if action.operation == BulkOperation::Delete => {
                BulkOutcome::Written
            }
            // A time series data stream or an ingest pipeline computes the id, so every replay meets its own documents.
            (409, _) if action.operation == BulkOperation::Add => {
                self.context
                    .warnings
                    .report(DUPLICATES, 1, || format!("{}: {}", self.table, item.reason()));
                BulkOutcome::Written
            }
            // Another writer has changed the document during the update.
            (status, _) if status == 409 || is_retriable(status) => BulkOutcome::Retriable(item.reason()),
            (401 | 403, _) | (_, "index_closed_exception" | "validation_exception") => {
                BulkOutcome::BadTable(item.reason())
            }
            (_, "index_not_found_exception" | "invalid_index_name_exception") if has_one_index => {
                BulkOutcome::BadTable(item.reason())
            }
            // The id that the server has chosen would make the same error look new in every attempt.
            _ => BulkOutcome::BadRow(
                match item
                    .id
                    .as_deref()
                    .filter(|_| action.operation == BulkOperation::Add)
                {
                    Some(id) => item.reason().replace(id, ""),
                    None => item.reason(),
                },
            ),
        }
    }

    /// Rejects the actions that can never be written, and returns those that must be sent again.
    fn sort_out(
        &self,
        results: impl Iterator<Item = (BulkAction, BulkOutcome)>,
    ) -> Result<BulkRemainder, ConnectorError> {
        let mut remainder = BulkRemainder::default();
        let mut repeated_documents = HashSet::new();
        for (action, outcome) in results {
            let is_repeated = match outcome {
                _ if repeated_documents.contains(&action.target) => true,
                BulkOutcome::Written => false,
                BulkOutcome::Retriable(reason) => {
                    remainder.last_error = Some(reason);
                    true
                }
                // The sink reports the first row on which it is blocked.
                BulkOutcome::BadRow(_) | BulkOutcome::BadTable(_) if remainder.is_blocked => true,
                BulkOutcome::BadRow(reason) => {
                    remainder.is_blocked = self.reject_row(&action, &reason)?;
                    remainder.is_blocked
                }
                BulkOutcome::BadTable(reason) => {
                    let reason = format!("{}: the server does not accept writes: {reason}", self.table);
                    remainder.is_blocked = self.reject(reason, RecordOrigin::Table, None)?;
                    true
                }
            };
            if is_repeated {
                repeated_documents.extend(self.table.layout.has_key().then(|| action.target.clone()));
                remainder.actions.push(action);
            }
        }
        Ok(remainder)
    }

    /// Returns whether the sink is blocked on the row. Otherwise the row is skipped.
    fn reject_row(&self, action: &BulkAction, reason: &str) -> Result<bool, ConnectorError> {
        let target: String = action.target.chars().take(200).collect();
        let reason = format!(
            "{}: cannot write the document {{{target}}}: {reason}; correct or filter out the row in the query, or change \
             the index's mapping",
            self.table
        );
        if self.table.ignores_failures && !self.context.rejections.has_dead_letter_table() {
            self.context.warnings.report(IGNORED, 1, || reason);
            return Ok(false);
        }
        self.reject(
            reason,
            RecordOrigin::Row(action.ordinal),
            Some(action.document.clone()),
        )
    }

    fn reject(
        &self,
        reason: String,
        origin: RecordOrigin,
        value: Option<Vec<u8>>,
    ) -> Result<bool, ConnectorError> {
        let verdict = self.context.rejections.reject(Rejected {
            reason: reason.clone(),
            origin,
            key: None,
            value,
        });
        self.context.wake.wake();
        match verdict {
            RejectionAction::Fail => Err(ConnectorError::data(reason)),
            RejectionAction::DeadLettered => Ok(false),
            RejectionAction::Block => Ok(true),
        }
    }
}
