//! What a sender tells its writer: how much still waits, which checkpoints' rows the brokers have, and its failure.

use super::commit::Prepared;
use holdfast_common::CheckpointId;
use holdfast_dataflow::connector::{ConnectorError, Wake};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// How long a checkpoint waits for rows that brokers do not take. Then it is given up, and the next one has them.
const CHECKPOINT_PATIENCE: Duration = Duration::from_secs(30);

pub(super) struct Outbox {
    state: Mutex<State>,
    changed: Condvar,
    wake: Wake,
    bytes_max: usize,
}

#[derive(Default)]
struct State {
    bytes: usize,
    /// Whether the writer waits for room.
    is_full: bool,
    flushed: CheckpointId,
    /// Transactions that no checkpoint has picked up yet.
    prepared: Vec<Prepared>,
    failed: Option<ConnectorError>,
}

impl Outbox {
    pub(super) fn new(bytes_max: usize, wake: Wake) -> Self {
        Self {
            state: Mutex::default(),
            changed: Condvar::new(),
            wake,
            bytes_max,
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn has_room(&self) -> Result<bool, ConnectorError> {
        let state = self.lock();
        state.failed.clone().map_or(Ok(!state.is_full), Err)
    }

    pub(super) fn charge(&self, bytes: usize) {
        let mut state = self.lock();
        state.bytes += bytes;
        state.is_full |= state.bytes >= self.bytes_max;
    }

    pub(super) fn release(&self, bytes: usize) {
        let mut state = self.lock();
        state.bytes -= bytes;
        // A writer that is woken for each batch would only fall asleep again.
        if state.is_full && state.bytes <= self.bytes_max / 4 * 3 {
            state.is_full = false;
            drop(state);
            self.wake.wake();
        }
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
        let waited = self
            .changed
            .wait_timeout_while(self.lock(), CHECKPOINT_PATIENCE, is_left);
        let (mut state, timeout) = waited.unwrap_or_else(PoisonError::into_inner);
        state.failed.clone().map_or(Ok(()), Err)?;
        if timeout.timed_out() {
            return Err(ConnectorError::Later(format!(
                "Kafka has not taken all rows after {} s",
                CHECKPOINT_PATIENCE.as_secs()
            )));
        }
        Ok(state
            .prepared
            .extract_if(.., |one| one.checkpoint() <= checkpoint)
            .collect())
    }
}
