//! Records that a connector can never read or write, and what becomes of them.
//!
//! A connector calls [`Rejections::reject`] and obeys the [`RejectionAction`]. The worker sets the policy, writes the dead
//! letters and reports a sink that is blocked on a row.
//!
//! ```
//! use holdfast_dataflow::rejection::{RecordOrigin, RejectionPolicy, Rejected, Rejections, RejectionAction};
//!
//! let bad = Rejected {
//!     reason: "'x' is not an INT".to_owned(),
//!     origin: RecordOrigin::Position("in/a.csv, line 3".to_owned()),
//!     key: None,
//!     value: Some(b"x,1".to_vec()),
//! };
//! assert_eq!(Rejections::default().reject(bad.clone()), RejectionAction::Fail);
//! let rejections = Rejections::new(RejectionPolicy { dead_letters: true, blocks_sink: false });
//! assert_eq!(rejections.reject(bad.clone()), RejectionAction::DeadLettered);
//! assert_eq!(rejections.take_dead_letters(u64::MAX), [bad]);
//! ```

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

/// The pause before a sink retries the row on which it is blocked.
pub const BLOCKED_RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// For the index of a row in a source's batch: where it came from, such as `topic 'orders', partition 2, offset 17` or
/// `in/a.csv, line 3`. Called only after an error, from any thread.
pub type RowOrigins = Arc<dyn Fn(usize) -> String + Send + Sync>;

/// Where a rejected record is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RecordOrigin {
    /// Of a source or an operator: topic, partition and offset, or file and line. Empty if the operator does not know them.
    Position(String),
    /// Of a sink: how many rows the writer was given before this one, by `write` and `change` together.
    Row(u64),
    /// Of a sink: no single row is at fault, as with a missing table or permission. Never dead-lettered.
    Table,
}

/// A record that can never be read or written as things are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejected {
    /// What is wrong and what to do about it.
    pub reason: String,
    pub origin: RecordOrigin,
    /// The key of a Kafka record.
    pub key: Option<Vec<u8>>,
    /// The record as it was read; of a sink, the row as it would be written, or as JSON.
    pub value: Option<Vec<u8>>,
}

/// What the connector does with a rejected record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub enum RejectionAction {
    /// The dead-letter table takes it: skip the record and continue.
    DeadLettered,
    /// Return [`crate::connector::ConnectorError::data`].
    Fail,
    /// Sinks only. Keep the row, write nothing after it and try it again after [`BLOCKED_RETRY_INTERVAL`]. Call
    /// [`Rejections::resume`] once it is accepted.
    Block,
}

/// Which actions a connector gets besides [`RejectionAction::Fail`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RejectionPolicy {
    /// The table names a dead-letter table.
    pub dead_letters: bool,
    /// A sink blocks on a rejected row instead of failing the attempt.
    pub blocks_sink: bool,
}

/// Removes secrets from a text.
pub type Redact = Box<dyn Fn(&mut String) + Send + Sync>;

/// The rejected records of one reader or writer. The default fails on each.
#[derive(Default)]
pub struct Rejections {
    policy: RejectionPolicy,
    /// Added to the reason of a row that blocks its sink.
    advice: &'static str,
    record_remedy: OnceLock<&'static str>,
    redact: OnceLock<Redact>,
    earlier_failures: OnceLock<Vec<String>>,
    awaits_checkpoint: AtomicBool,
    state: Mutex<RejectionState>,
}

#[derive(Debug, Default)]
struct RejectionState {
    dead_letters: Vec<Rejected>,
    dead_letter_bytes: usize,
    blocked_on: Option<(RecordOrigin, String)>,
    failed: Option<RecordOrigin>,
}

impl fmt::Debug for Rejections {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rejections")
            .field("policy", &self.policy)
            .finish_non_exhaustive()
    }
}

impl Rejected {
    fn bytes(&self) -> usize {
        let len = |bytes: &Option<Vec<u8>>| bytes.as_ref().map_or(0, Vec::len);
        size_of::<Self>() + self.reason.len() + len(&self.key) + len(&self.value)
    }
}

impl Rejections {
    #[must_use]
    pub fn new(policy: RejectionPolicy) -> Self {
        Self {
            policy,
            ..Self::default()
        }
    }

    /// For a sink that holds its changes, whose rejected rows a checkpoint has already.
    #[must_use]
    pub fn of_held_changes(self, holds: bool) -> Self {
        let advice = "; a checkpoint has the row already, so an update replaces it only if it backfills the table, and \
                      otherwise needs a 'dead-letter.table'";
        Self {
            advice: if holds { advice } else { "" },
            ..self
        }
    }

    /// Has secrets removed from every reason. Only the first call counts.
    pub fn redact_with(&self, redact: Redact) {
        self.redact.get_or_init(|| redact);
    }

    /// A source says how a user gets past one of its records on which the job fails. Only the first call counts.
    pub fn set_record_remedy(&self, remedy: &'static str) {
        self.record_remedy.get_or_init(|| remedy);
    }

    /// See [`Self::set_record_remedy`].
    #[must_use]
    pub fn record_remedy(&self) -> Option<&'static str> {
        self.record_remedy.get().copied()
    }

    /// Sets [`Self::earlier_failures`]. Only the first call counts.
    pub fn set_earlier_failures(&self, origins: Vec<String>) {
        self.earlier_failures.get_or_init(|| origins);
    }

    /// The origins of the input records on which the job's earlier attempts have failed with a permanent error, as their readers
    /// have named them. A reader may wait for a checkpoint before such a record, so that deleting it loses no other record.
    #[must_use]
    pub fn earlier_failures(&self) -> &[String] {
        self.earlier_failures.get().map_or(&[], Vec::as_slice)
    }

    /// Begins or ends that wait. The leader takes checkpoints early meanwhile.
    pub fn set_awaits_checkpoint(&self, is_waiting: bool) {
        self.awaits_checkpoint.store(is_waiting, Ordering::Relaxed);
    }

    /// See [`Self::set_awaits_checkpoint`].
    #[must_use]
    pub fn awaits_checkpoint(&self) -> bool {
        self.awaits_checkpoint.load(Ordering::Relaxed)
    }

    fn lock(&self) -> MutexGuard<'_, RejectionState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a rejected record is dead-lettered.
    #[must_use]
    pub fn has_dead_letter_table(&self) -> bool {
        self.policy.dead_letters
    }

    /// Decides about a record. A source calls this within the `poll` that moves its position past the record, and a sink
    /// before the prepare job of the next checkpoint returns: the dead letter then belongs to the same checkpoint as the
    /// record.
    pub fn reject(&self, mut record: Rejected) -> RejectionAction {
        if let Some(redact) = self.redact.get() {
            redact(&mut record.reason);
        }
        let mut state = self.lock();
        if self.policy.dead_letters && record.origin != RecordOrigin::Table {
            state.dead_letter_bytes += record.bytes();
            state.dead_letters.push(record);
            return RejectionAction::DeadLettered;
        }
        if self.policy.blocks_sink && !matches!(record.origin, RecordOrigin::Position(_)) {
            if record.origin != RecordOrigin::Table {
                record.reason += self.advice;
            }
            state.blocked_on = Some((record.origin, record.reason));
            return RejectionAction::Block;
        }
        state.failed.get_or_insert(record.origin);
        RejectionAction::Fail
    }

    /// The row on which the sink was blocked is written.
    pub fn resume(&self) {
        self.lock().blocked_on = None;
    }

    /// The row on which the sink is blocked, and why.
    #[must_use]
    pub fn blocked_on(&self) -> Option<(RecordOrigin, String)> {
        self.lock().blocked_on.clone()
    }

    /// Where the first record is that got [`RejectionAction::Fail`].
    #[must_use]
    pub fn failed(&self) -> Option<RecordOrigin> {
        self.lock().failed.clone()
    }

    /// Memory taken by the dead letters that wait to be written.
    #[must_use]
    pub fn dead_letter_bytes(&self) -> usize {
        self.lock().dead_letter_bytes
    }

    /// Takes the dead letters, except those of a sink's rows from `rows_end` on.
    #[must_use]
    pub fn take_dead_letters(&self, rows_end: u64) -> Vec<Rejected> {
        let mut state = self.lock();
        let is_due =
            |record: &mut Rejected| !matches!(record.origin, RecordOrigin::Row(row) if row >= rows_end);
        let due: Vec<Rejected> = state.dead_letters.extract_if(.., is_due).collect();
        state.dead_letter_bytes -= due.iter().map(Rejected::bytes).sum::<usize>();
        due
    }
}
