//! What a sender reports to its writer: the backlog, the checkpoints whose rows are acknowledged, whether it is blocked on a
//! rejected row, and its failure.

use super::backlog::Backlog;
use super::commit::PreparedTransaction;
use holdfast_common::CheckpointId;
use holdfast_dataflow::connector::{ConnectorError, Wake};
use holdfast_dataflow::rejection::{Rejected, RejectionAction, Rejections};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// How long a checkpoint waits for rows that brokers do not take. Then it is given up, and the next one has them.
const CHECKPOINT_FLUSH_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct SenderStatus {
    state: Mutex<StatusState>,
    changed: Condvar,
    wake: Wake,
    rejections: Arc<Rejections>,
}

#[derive(Default)]
struct StatusState {
    backlog: Backlog,
    /// Whether to wake the writer when the backlog is empty.
    is_empty_awaited: bool,
    /// Rows and calls that were rejected and are tried again.
    blocked_count: usize,
    /// When the last of them was accepted, or the sender last waited for its lease.
    resumed: Option<Instant>,
    flushed: CheckpointId,
    /// Transactions that no checkpoint has picked up yet.
    prepared: Vec<PreparedTransaction>,
    failed: Option<ConnectorError>,
}

impl StatusState {
    fn last_blocked(&self, now: Instant) -> Option<Instant> {
        if self.blocked_count > 0 {
            Some(now)
        } else {
            self.resumed
        }
    }
}

impl SenderStatus {
    pub(super) fn new(bytes_max: usize, wake: Wake, rejections: Arc<Rejections>) -> Self {
        Self {
            state: Mutex::new(StatusState {
                backlog: Backlog::new(bytes_max),
                ..StatusState::default()
            }),
            changed: Condvar::new(),
            wake,
            rejections,
        }
    }

    fn lock(&self) -> MutexGuard<'_, StatusState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn has_room(&self) -> Result<bool, ConnectorError> {
        let state = self.lock();
        state
            .failed
            .clone()
            .map_or(Ok(!state.backlog.is_full() && state.blocked_count == 0), Err)
    }

    pub(super) fn debloat(&self, target: Duration) {
        self.lock().backlog.debloat(target);
    }

    pub(super) fn charge(&self, bytes: usize) {
        self.lock().backlog.add(bytes, Instant::now());
    }

    pub(super) fn release(&self, bytes: usize) {
        let mut state = self.lock();
        let has_room_again = state.backlog.remove(bytes, Instant::now());
        let has_emptied = state.backlog.is_empty() && std::mem::take(&mut state.is_empty_awaited);
        drop(state);
        if has_room_again || has_emptied {
            self.wake.wake();
        }
    }

    /// Whether records are unacknowledged. If so, their acknowledgement wakes the writer.
    pub(super) fn has_backlog(&self) -> bool {
        let mut state = self.lock();
        state.is_empty_awaited = !state.backlog.is_empty();
        state.is_empty_awaited
    }

    pub(super) fn backlog_bytes(&self) -> usize {
        self.lock().backlog.bytes()
    }

    /// Lets timeouts count from now, as after a rejected row.
    pub(super) fn restart_timeouts(&self) {
        self.lock().resumed = Some(Instant::now());
    }

    /// Asks what becomes of a row. `is_blocked` is the caller's record of whether it is blocked.
    pub(super) fn reject(&self, rejected: Rejected, is_blocked: &mut bool) -> RejectionAction {
        let mut state = self.lock();
        let verdict = self.rejections.reject(rejected);
        if verdict == RejectionAction::Block && !std::mem::replace(is_blocked, true) {
            state.blocked_count += 1;
        }
        drop(state);
        self.wake.wake();
        verdict
    }

    /// What the caller was blocked on, if anything, is accepted.
    pub(super) fn resume(&self, is_blocked: &mut bool) {
        if !std::mem::take(is_blocked) {
            return;
        }
        let mut state = self.lock();
        state.blocked_count -= 1;
        state.resumed = Some(Instant::now());
        if state.blocked_count == 0 {
            self.rejections.resume();
        }
        drop(state);
        self.wake.wake();
    }

    /// When the sink was last blocked. Timeouts count from then.
    pub(super) fn last_blocked(&self, now: Instant) -> Option<Instant> {
        self.lock().last_blocked(now)
    }

    /// Brokers have everything before a checkpoint's barrier.
    pub(super) fn flushed(&self, checkpoint: CheckpointId, prepared: Option<PreparedTransaction>) {
        let mut state = self.lock();
        state.flushed = checkpoint;
        state.prepared.extend(prepared);
        self.changed.notify_all();
    }

    /// The first failure counts.
    pub(super) fn fail(&self, error: ConnectorError) {
        self.lock().failed.get_or_insert(error);
        self.changed.notify_all();
        self.wake.wake();
    }

    /// Waits for [`Self::flushed`], on a thread that may block.
    pub(super) fn wait(&self, checkpoint: CheckpointId) -> Result<Vec<PreparedTransaction>, ConnectorError> {
        let is_left = |state: &mut StatusState| state.failed.is_none() && state.flushed < checkpoint;
        let mut state = self.lock();
        loop {
            let began = Instant::now();
            let waited = self
                .changed
                .wait_timeout_while(state, CHECKPOINT_FLUSH_TIMEOUT, is_left);
            let timeout;
            (state, timeout) = waited.unwrap_or_else(PoisonError::into_inner);
            state.failed.clone().map_or(Ok(()), Err)?;
            if !timeout.timed_out() {
                break;
            }
            if state.last_blocked(Instant::now()) < Some(began) {
                return Err(ConnectorError::postponed(format!(
                    "timed out after {} s waiting for Kafka to acknowledge all rows",
                    CHECKPOINT_FLUSH_TIMEOUT.as_secs()
                )));
            }
        }
        Ok(state
            .prepared
            .extract_if(.., |one| one.checkpoint() <= checkpoint)
            .collect())
    }
}
