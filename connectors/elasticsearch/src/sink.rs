//! The table as an asynchronous sink: rows become the actions of bulk requests.

use super::client::BulkClient;
use super::document::{AddAction, BulkAction, BulkOperation};
use super::flusher::BulkFlusher;
use super::options::ElasticsearchTable;
use super::rollover::Rollovers;
use arrow::record_batch::RecordBatch;
use holdfast_base::async_sink::{AsyncTable, BufferFill, FlushPolicy, FlushQueue};
use holdfast_dataflow::connector::{Changelog, CheckResult, ConnectorError, RowKind, SinkContext};
use holdfast_dataflow::loss::Loss;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

const NOT_RETRACTED: &str = "batches with updated or deleted rows whose old documents remain";
pub(super) const NEEDS_KEY: &str =
    "give the table a PRIMARY KEY (...) NOT ENFORCED, so that a change finds its document";

/// More retractions than this wait only if a filter drops their new rows.
const HELD_RETRACTIONS_MAX: usize = 10_000;

/// The first half of an update. It deletes the document only if the second half is in another index, or does not come: otherwise
/// the fields of other writers would be lost.
struct HeldRetraction {
    action: BulkAction,
    /// It was held at the last release already.
    is_old: bool,
}

/// The actions of the next flush. A hot key has only its last one here.
#[derive(Default)]
pub(super) struct BulkBuffer {
    pub actions: Vec<BulkAction>,
    /// The index in `actions` of each document's last action.
    last_actions: HashMap<Arc<str>, usize>,
    bytes: usize,
    /// By their ids.
    held: HashMap<String, HeldRetraction>,
}

impl BulkBuffer {
    fn push(&mut self, mut action: BulkAction, supersedes: bool) {
        self.bytes += action.bytes();
        if supersedes && let Some(last) = self.last_actions.get(&action.target) {
            action.expects_document = self.actions[*last].expects_document;
            self.bytes -= std::mem::replace(&mut self.actions[*last], action).bytes();
            return;
        }
        if action.operation != BulkOperation::Add {
            self.last_actions
                .insert(action.target.clone(), self.actions.len());
        }
        self.actions.push(action);
    }
}

impl AsyncTable for ElasticsearchTable {
    type Buffer = BulkBuffer;
    const TASK_ENDED: &str = "the task that sends bulk requests has ended";

    fn changelog(&self) -> Changelog {
        self.layout.changelog()
    }

    fn own_key(&self) -> Option<Vec<usize>> {
        None
    }

    fn needs_confirmed_lease(&self) -> bool {
        self.layout.has_key()
    }

    fn flush_policy(&self) -> FlushPolicy {
        self.flush
    }

    fn buffer(&self) -> BulkBuffer {
        BulkBuffer::default()
    }

    fn fill(buffer: &BulkBuffer) -> BufferFill {
        BufferFill {
            rows: buffer.actions.len(),
            bytes: buffer.bytes,
        }
    }

    fn holds_rows(buffer: &BulkBuffer) -> bool {
        !buffer.held.is_empty()
    }

    fn release(&self, buffer: &mut BulkBuffer, all: bool) {
        let released = buffer
            .held
            .extract_if(|_, held| std::mem::replace(&mut held.is_old, true) || all);
        let mut actions: Vec<BulkAction> = released.map(|(_, held)| held.action).collect();
        actions.sort_unstable_by_key(|action| action.ordinal);
        for action in actions {
            buffer.push(action, true);
        }
    }

    fn take(&self, buffer: &mut BulkBuffer) -> BulkBuffer {
        let rest = BulkBuffer {
            held: std::mem::take(&mut buffer.held),
            ..BulkBuffer::default()
        };
        std::mem::replace(buffer, rest)
    }

    fn encode(
        &self,
        buffer: &mut BulkBuffer,
        rows: &RecordBatch,
        kinds: &[RowKind],
        ordinal: u64,
        context: &SinkContext,
    ) -> Result<(), ConnectorError> {
        let layout = &self.layout;
        let mut actions = layout.actions(rows, kinds, ordinal, context.clock.now_ms())?;
        if !layout.has_key() {
            actions.retain(|action| action.operation != BulkOperation::Delete);
        }
        if actions.len() < rows.num_rows() {
            let message = format!(
                "{self}: a row was updated or deleted, and its old document cannot be removed: {NEEDS_KEY}. If the job goes \
                 on, the old documents of this and all later changes remain"
            );
            let loss = Loss::new(NOT_RETRACTED, &self.to_string(), message);
            context.warnings.block_unless_accepted(&loss)?;
        }
        for action in actions {
            if let Some(held) = action.id.as_ref().and_then(|id| buffer.held.remove(id))
                && (action.operation != BulkOperation::Upsert || action.target != held.action.target)
            {
                buffer.push(held.action, true);
            }
            let is_retraction =
                kinds.get((action.ordinal - ordinal) as usize) == Some(&RowKind::UpdateBefore);
            if is_retraction && let Some(id) = action.id.clone() {
                buffer.held.insert(
                    id,
                    HeldRetraction {
                        action,
                        is_old: false,
                    },
                );
            } else {
                let supersedes = layout.supersedes(&action);
                buffer.push(action, supersedes);
            }
        }
        if buffer.held.len() > HELD_RETRACTIONS_MAX {
            self.release(buffer, false);
        }
        Ok(())
    }

    async fn check(&self) -> CheckResult {
        super::check::check(self).await
    }

    async fn run(
        &self,
        context: &SinkContext,
        queue: &mut FlushQueue<BulkBuffer>,
    ) -> Result<(), ConnectorError> {
        let client = BulkClient::new(&self.endpoint, context.subtask)
            .await
            .map_err(|error| ConnectorError::definition(format!("{self}: {error}")).caused_by(error))?;
        let flusher = BulkFlusher {
            table: self,
            context,
            client,
            rollovers: Rollovers::new(self, context),
            pending: VecDeque::new(),
            request_actions: self.flush.rows_max,
            request_bytes: self.flush.bytes_max,
            add_action: AddAction::Create,
        };
        queue.serve(flusher).await
    }
}
