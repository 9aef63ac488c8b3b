//! What a sender tells its writer: how much still waits, which checkpoints' rows the brokers have, whether it holds a
//! rejected row, and its failure.

use super::backlog::Backlog;
use super::commit::Prepared;
use holdfast_common::CheckpointId;
use holdfast_dataflow::connector::{ConnectorError, Wake};
use holdfast_dataflow::rejection::{Rejected, RejectionAction, Rejections};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// How long a checkpoint waits for rows that brokers do not take. Then it is given up, and the next one has them.
const CHECKPOINT_PATIENCE: Duration = Duration::from_secs(30);

pub(super) struct Outbox {
    state: Mutex<State>,
    changed: Condvar,
    wake: Wake,
    rejections: Arc<Rejections>,
}

#[derive(Default)]
struct State {
    backlog: Backlog,
    /// Rows and calls that were rejected and are tried again.
    holds: usize,
    /// When the last of them was accepted.
    resumed: Option<Instant>,
    flushed: CheckpointId,
    /// Transactions that no checkpoint has picked up yet.
    prepared: Vec<Prepared>,
    failed: Option<ConnectorError>,
}

impl State {
    fn last_hold(&self, now: Instant) -> Option<Instant> {
        if self.holds > 0 { Some(now) } else { self.resumed }
    }
}

impl Outbox {
    pub(super) fn new(bytes_max: usize, wake: Wake, rejections: Arc<Rejections>) -> Self {
        Self {
            state: Mutex::new(State {
                backlog: Backlog::new(bytes_max),
                ..State::default()
            }),
            changed: Condvar::new(),
            wake,
            rejections,
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn has_room(&self) -> Result<bool, ConnectorError> {
        let state = self.lock();
        state
            .failed
            .clone()
            .map_or(Ok(!state.backlog.is_full() && state.holds == 0), Err)
    }

    pub(super) fn debloat(&self, target: Duration) {
        self.lock().backlog.debloat(target);
    }

    pub(super) fn charge(&self, bytes: usize) {
        self.lock().backlog.add(bytes, Instant::now());
    }

    pub(super) fn release(&self, bytes: usize) {
        let has_room_again = self.lock().backlog.remove(bytes, Instant::now());
        if has_room_again {
            self.wake.wake();
        }
    }

    /// Asks what becomes of a row. `is_held` is the caller's record of whether it holds one.
    pub(super) fn reject(&self, rejected: Rejected, is_held: &mut bool) -> RejectionAction {
        let mut state = self.lock();
        let verdict = self.rejections.reject(rejected);
        if verdict == RejectionAction::Block && !std::mem::replace(is_held, true) {
            state.holds += 1;
        }
        drop(state);
        self.wake.wake();
        verdict
    }

    /// What the caller held, if anything, is accepted.
    pub(super) fn resume(&self, is_held: &mut bool) {
        if !std::mem::take(is_held) {
            return;
        }
        let mut state = self.lock();
        state.holds -= 1;
        state.resumed = Some(Instant::now());
        if state.holds == 0 {
            self.rejections.resume();
        }
        drop(state);
        self.wake.wake();
    }

    /// When something was last held. Timeouts count from then.
    pub(super) fn last_hold(&self, now: Instant) -> Option<Instant> {
        self.lock().last_hold(now)
    }

    /// Brokers have everything before a checkpoint's barrier.
    pub(super) fn flushed(&self, checkpoint: CheckpointId, prepared: Option<Prepared>) {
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
    pub(super) fn wait(&self, checkpoint: CheckpointId) -> Result<Vec<Prepared>, ConnectorError> {
        let is_left = |state: &mut State| state.failed.is_none() && state.flushed < checkpoint;
        let mut state = self.lock();
        loop {
            let began = Instant::now();
            let waited = self
                .changed
                .wait_timeout_while(state, CHECKPOINT_PATIENCE, is_left);
            let timeout;
            (state, timeout) = waited.unwrap_or_else(PoisonError::into_inner);
            state.failed.clone().map_or(Ok(()), Err)?;
            if !timeout.timed_out() {
                break;
            }
            if state.last_hold(Instant::now()) < Some(began) {
                return Err(ConnectorError::Postponed(format!(
                    "Kafka has not taken all rows after {} s",
                    CHECKPOINT_PATIENCE.as_secs()
                )));
            }
        }
        Ok(state
            .prepared
            .extract_if(.., |one| one.checkpoint() <= checkpoint)
            .collect())
    }
}
