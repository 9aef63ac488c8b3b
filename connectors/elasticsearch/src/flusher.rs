//! Sends a subtask's actions, one bulk request at a time, and classifies those that fail.

use super::client::{BulkClient, BulkError, BulkItem, is_retriable};
use super::document::{AddAction, BulkAction, BulkOperation, BulkStep};
use super::options::ElasticsearchTable;
use super::rollover::Rollovers;
use super::sink::BulkBuffer;
use holdfast_base::async_sink::pipeline::{self, ItemOutcome, PipelinedTable};
use holdfast_base::async_sink::{FlushQueue, Flusher, SinkRetries, WriteObstacle, WriteReport};
use holdfast_dataflow::connector::{ConnectorError, SinkContext};
use holdfast_dataflow::rejection::{RecordOrigin, Rejected};
use std::collections::VecDeque;

const DUPLICATES: &str = "rows that were skipped because the id that the server computed for them exists";
const IGNORED: &str = "rows that the server rejected and 'failure-handler' = 'ignore' skipped";

pub(super) struct BulkFlusher<'a> {
    pub table: &'a ElasticsearchTable,
    pub context: &'a SinkContext,
    pub client: BulkClient<'a>,
    pub rollovers: Rollovers<'a>,
    pub pending: VecDeque<BulkAction>,
    /// Shrinks until the document that the server cannot parse is alone.
    pub request_actions: usize,
    /// Shrinks when the server finds a request too large.
    pub request_bytes: usize,
    pub add_action: AddAction,
}

impl Flusher<BulkBuffer> for BulkFlusher<'_> {
    fn accept(&mut self, buffer: BulkBuffer) {
        self.pending.extend(buffer.actions);
        self.request_actions = self.table.flush.rows_max;
        self.rollovers.begin_flush();
    }

    fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    async fn write(
        &mut self,
        rows_max: usize,
        _: &mut FlushQueue<BulkBuffer>,
    ) -> Result<WriteReport, ConnectorError> {
        match self.send(self.request_length().min(rows_max)).await? {
            Some(outcomes) => pipeline::settle(self.table, self.context, &mut self.pending, outcomes, |_| {}),
            None => Ok(WriteObstacle::Handled.into()),
        }
    }

    /// The client replaces a broken connection by itself.
    fn disconnect(&mut self) {}
}

impl BulkFlusher<'_> {
    /// How many actions the next request has: at least one. One with a defect stays alone.
    fn request_length(&self) -> usize {
        let mut bytes = 0;
        let fits = |action: &&BulkAction| {
            bytes += action.bytes();
            action.defect.is_none() && bytes <= self.request_bytes
        };
        self.pending
            .iter()
            .take(self.request_actions)
            .take_while(fits)
            .count()
            .max(1)
    }

    /// The outcome of each of the first `count` actions, or `None` if they must be sent again in another form.
    async fn send(&mut self, count: usize) -> Result<Option<Vec<ItemOutcome>>, ConnectorError> {
        let first = &self.pending[0];
        if let Some(defect) = first.defect {
            return Ok(Some(vec![match first.operation {
                // No such document was ever written.
                BulkOperation::Delete => ItemOutcome::Written,
                _ => ItemOutcome::BadRow(defect.to_owned()),
            }]));
        }
        let of_all = match self.request(count).await {
            Ok(outcomes) => return Ok(outcomes),
            Err(BulkError::Loss(error)) => return Err(error),
            Err(BulkError::TooLarge) if count > 1 => {
                self.request_bytes = self
                    .pending
                    .iter()
                    .take(count)
                    .map(BulkAction::bytes)
                    .sum::<usize>()
                    / 2;
                return Ok(None);
            }
            Err(BulkError::Unparsable(_)) if count > 1 => {
                self.request_actions = count / 2;
                return Ok(None);
            }
            Err(error @ (BulkError::TooLarge | BulkError::Unparsable(_))) => {
                self.request_actions = self.table.flush.rows_max;
                ItemOutcome::BadRow(error.to_string())
            }
            Err(BulkError::Unavailable(reason)) => ItemOutcome::Retriable(reason),
            Err(BulkError::Invalid(_))
                if self.add_action == AddAction::Create && !self.table.layout.has_key() =>
            {
                self.add_action = AddAction::Index;
                return Ok(None);
            }
            Err(BulkError::Invalid(reason) | BulkError::Refused(reason)) => ItemOutcome::BadTable(reason),
        };
        Ok(Some(vec![of_all; count]))
    }

    /// As [`Self::send`], for actions without a defect.
    async fn request(&mut self, count: usize) -> Result<Option<Vec<ItemOutcome>>, BulkError> {
        self.pending.make_contiguous();
        let actions = &self.pending.as_slices().0[..count];
        let located = self.rollovers.locate(&mut self.client, actions).await;
        if let Err(BulkError::Loss(_)) = &located {
            // The next attempt could not tell a second document from the key's own.
            let deletes = self.rollovers.stray_deletes(actions);
            if !deletes.is_empty() {
                let body = self.body(actions, &deletes);
                self.client.send(body.into(), deletes.len()).await?;
            }
        }
        let steps = self.steps(actions, located?);
        let body = self.body(actions, &steps);
        let sent = self.client.send(body.into(), steps.len()).await;
        if self.table.layout.has_key() && matches!(sent, Err(BulkError::Unavailable(_))) {
            self.rollovers.miss_answer(actions, &steps);
        }
        let items = sent?;
        if self.table.layout.has_key()
            && self
                .rollovers
                .observe(&mut self.client, actions, &steps, &items)
                .await?
        {
            return Ok(None);
        }
        let mut outcomes = vec![ItemOutcome::Written; count];
        for (step, item) in steps.iter().zip(&items) {
            match self.outcome(step, item) {
                ItemOutcome::Written => {}
                failure => outcomes[step.action] = failure,
            }
        }
        Ok(Some(outcomes))
    }

    fn body(&self, actions: &[BulkAction], steps: &[BulkStep]) -> Vec<u8> {
        let mut body = Vec::new();
        for step in steps {
            let layout = &self.table.layout;
            layout.write(&mut body, &actions[step.action], step, self.add_action);
        }
        body
    }

    /// `holders` has for each action the indexes that take the place of its alias.
    fn steps(&self, actions: &[BulkAction], holders: Vec<Vec<String>>) -> Vec<BulkStep> {
        let mut steps = Vec::with_capacity(actions.len());
        for (position, (action, indexes)) in actions.iter().zip(holders).enumerate() {
            let as_named = indexes.is_empty().then_some(None);
            for index in indexes.into_iter().map(Some).chain(as_named) {
                let is_stray = index
                    .as_ref()
                    .is_some_and(|index| self.rollovers.is_stray(action, index));
                let routing = index
                    .as_ref()
                    .and_then(|index| self.rollovers.routing(action, index));
                let operation = if is_stray {
                    BulkOperation::Delete
                } else {
                    action.operation
                };
                if operation == BulkOperation::Upsert && self.table.layout.has_map() {
                    steps.push(BulkStep {
                        action: position,
                        operation: BulkOperation::Prune,
                        index: index.clone(),
                        routing: routing.clone(),
                    });
                }
                steps.push(BulkStep {
                    action: position,
                    operation,
                    index,
                    routing,
                });
            }
        }
        steps
    }

    fn outcome(&self, step: &BulkStep, item: &BulkItem) -> ItemOutcome {
        if let Some(advice) = item.table_advice() {
            return ItemOutcome::BadTable(format!("{}; {advice}", item.reason()));
        }
        let adds = step.operation == BulkOperation::Add;
        let removes = matches!(step.operation, BulkOperation::Delete | BulkOperation::Prune);
        // Other rows go to other indexes then.
        let has_own_index = step.index.is_some() || self.table.layout.index.columns().next().is_some();
        // The id that the server has chosen would make the same error look new in every attempt.
        let bad_row = || {
            ItemOutcome::BadRow(match item.id.as_deref().filter(|_| adds) {
                Some(id) => item.reason().replace(id, ""),
                None => item.reason(),
            })
        };
        match (item.status, item.error_type()) {
            (200..300, _) => ItemOutcome::Written,
            (404, _) | (_, "invalid_index_name_exception") if removes => ItemOutcome::Written,
            // A time series data stream or an ingest pipeline computes the id, so every replay meets its own documents.
            (409, _) if adds => {
                self.context
                    .warnings
                    .report(DUPLICATES, 1, || format!("{}: {}", self.table, item.reason()));
                ItemOutcome::Written
            }
            _ if item.is_pipeline_fault() || (has_own_index && item.is_index_retired()) => bad_row(),
            // With 409, another writer has changed the document during the update.
            (status, _) if status == 409 || is_retriable(status) || item.is_disk_full() => {
                ItemOutcome::Retriable(item.reason())
            }
            (401 | 403, _) | (_, "index_closed_exception" | "validation_exception") => {
                ItemOutcome::BadTable(item.reason())
            }
            (_, "index_not_found_exception" | "invalid_index_name_exception") if !has_own_index => {
                ItemOutcome::BadTable(item.reason())
            }
            _ => bad_row(),
        }
    }
}

impl PipelinedTable for ElasticsearchTable {
    type Item = BulkAction;
    const SERVER: &str = "the server";

    fn retries(&self) -> SinkRetries {
        SinkRetries {
            backoff: self.backoff,
            retries_max: self.retries_max,
            option: "sink.bulk-flush.backoff.max-retries",
            action: "a bulk request",
            warning: "bulk requests that were retried because the server was busy or unreachable",
        }
    }

    fn key<'a>(&self, action: &'a BulkAction) -> Option<&'a [u8]> {
        self.layout.has_key().then_some(action.target.as_bytes())
    }

    fn bad_row(&self, action: &BulkAction, reason: &str, context: &SinkContext) -> Option<Rejected> {
        let target: String = action.target.chars().take(200).collect();
        let reason = format!(
            "{self}: cannot write the document {{{target}}}: {reason}; correct or filter out the row in the query, or change \
             the index's mapping, pipeline or settings"
        );
        if self.ignores_failures && !context.rejections.has_dead_letter_table() {
            context.warnings.report(IGNORED, 1, || reason);
            return None;
        }
        Some(Rejected {
            reason,
            origin: RecordOrigin::Row(action.ordinal),
            key: None,
            value: Some(action.document.clone()),
        })
    }
}
