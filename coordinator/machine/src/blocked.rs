//! Why a job is blocked, and what ends each reason.
//!
//! A reason can interrupt another one: the dry run after a permanent error can run out of memory, and any attempt can find its
//! checkpoint corrupt. The interrupted reason applies again afterwards, so [`Blocked`] keeps it behind the first.

use crate::state::JobFailure;
use holdfast_common::CheckpointId;
use holdfast_common::clock::UnixMillis;
use holdfast_common::loss::LossId;
use std::collections::BTreeSet;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BlockReason {
    /// Its newest checkpoint is corrupt. The leader searches for an intact one.
    CorruptCheckpoint(Fallback),
    /// A transaction of its newest checkpoint is lost, and other output may be committed. Only a user ends this wait.
    LostTransaction(Fallback),
    /// It waits for workers with more memory.
    OutOfMemory(OutOfMemory),
    /// The same error has failed it twice. Its attempts are dry runs until one gets past the error. They share the number of
    /// the attempt that failed.
    PermanentError(JobFailure),
    /// A table would be wrong if it went on. It gets no attempt, because a restart may not meet the loss again.
    Loss(BlockingLoss),
}

/// A loss that no user has accepted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlockingLoss {
    pub id: LossId,
    pub failure: JobFailure,
}

/// A job's newest checkpoints are unusable. Until an attempt falls back to an older one, their output is visible and they can
/// become restorable again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fallback {
    /// When the first defect was found.
    pub since_ms: UnixMillis,
    /// The checkpoint that the job would restore without the defects.
    pub newest: CheckpointId,
    /// The unusable checkpoints, `newest` among them.
    pub checkpoints: BTreeSet<CheckpointId>,
    /// Descriptions of the missing and corrupt objects, or of the lost transaction.
    pub objects: Vec<String>,
    /// Why falling back would not give the exact result. The job waits while there are any.
    pub obstacles: Vec<String>,
    /// A user has chosen to fall back all the same.
    pub is_accepted: bool,
}

impl Fallback {
    /// Whether the job waits for its objects or for a user.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        !self.obstacles.is_empty() && !self.is_accepted
    }
}

/// A worker has stopped a job for lack of memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutOfMemory {
    /// With the operator and its size.
    pub failure: JobFailure,
    /// The memory that each slot of the next attempt needs.
    pub slot_bytes: u64,
}

/// An event that can end a [`BlockReason`].
#[derive(Debug, Clone, Copy)]
pub(crate) enum Unblock {
    AttemptStarted,
    /// All tasks of an attempt have run, perhaps in a dry run.
    TasksRan,
    /// An attempt has got past the permanent error.
    ErrorPassed,
    /// The job's newest checkpoint is a restorable one again.
    CheckpointRestorable,
    /// By a rescale, an update or its rollback.
    PlanReplaced,
    /// By an update or its rollback.
    ScriptReplaced,
    LossAccepted,
    JobEnded,
}

impl BlockReason {
    /// The order in which reasons are resolved. A job has at most one reason of each rank.
    fn rank(&self) -> u8 {
        match self {
            Self::CorruptCheckpoint(_) | Self::LostTransaction(_) => 0,
            Self::Loss(_) => 1,
            Self::OutOfMemory(_) => 2,
            Self::PermanentError(_) => 3,
        }
    }

    pub(crate) fn is_ended_by(&self, event: Unblock) -> bool {
        use Unblock::*;
        match self {
            Self::CorruptCheckpoint(_) | Self::LostTransaction(_) => {
                matches!(event, AttemptStarted | CheckpointRestorable | JobEnded)
            }
            // An ended job keeps this reason, because it is part of the digest that released versions compute.
            Self::OutOfMemory(_) => matches!(event, TasksRan | PlanReplaced),
            Self::PermanentError(_) => matches!(event, ErrorPassed | ScriptReplaced | JobEnded),
            Self::Loss(_) => matches!(event, LossAccepted | ScriptReplaced | JobEnded),
        }
    }
}

/// The reasons that block a job. It has none while it is healthy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Blocked(Vec<BlockReason>);

impl Blocked {
    /// The reason that must be resolved first, and then those that it has interrupted.
    pub fn reasons(&self) -> impl Iterator<Item = &BlockReason> {
        self.0.iter()
    }

    /// Adds a reason, in place of an earlier one of its kind.
    pub fn set(&mut self, reason: BlockReason) {
        match self.0.binary_search_by_key(&reason.rank(), BlockReason::rank) {
            Ok(at) => self.0[at] = reason,
            Err(at) => self.0.insert(at, reason),
        }
    }

    /// Removes the reasons that `event` ends.
    pub(crate) fn lift(&mut self, event: Unblock) {
        self.0.retain(|reason| !reason.is_ended_by(event));
    }

    /// Whether the job needs no slots until something outside it changes.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.reasons().any(|reason| match reason {
            BlockReason::CorruptCheckpoint(fallback) | BlockReason::LostTransaction(fallback) => {
                fallback.is_waiting()
            }
            BlockReason::OutOfMemory(_) | BlockReason::Loss(_) => true,
            BlockReason::PermanentError(_) => false,
        })
    }

    /// Whether the job's tasks have failed in a way that the next attempt is likely to repeat.
    #[must_use]
    pub fn fails_tasks(&self) -> bool {
        self.reasons().any(|reason| match reason {
            BlockReason::CorruptCheckpoint(_) | BlockReason::LostTransaction(_) => false,
            BlockReason::OutOfMemory(_) | BlockReason::PermanentError(_) | BlockReason::Loss(_) => true,
        })
    }

    /// Whether the job's attempts are dry runs.
    #[must_use]
    pub fn needs_dry_run(&self) -> bool {
        self.permanent_error().is_some()
    }

    #[must_use]
    pub fn permanent_error(&self) -> Option<&JobFailure> {
        self.reasons().find_map(|reason| match reason {
            BlockReason::PermanentError(failure) => Some(failure),
            _ => None,
        })
    }

    #[must_use]
    pub fn loss(&self) -> Option<&BlockingLoss> {
        self.reasons().find_map(|reason| match reason {
            BlockReason::Loss(loss) => Some(loss),
            _ => None,
        })
    }

    #[must_use]
    pub fn out_of_memory(&self) -> Option<&OutOfMemory> {
        self.reasons().find_map(|reason| match reason {
            BlockReason::OutOfMemory(stop) => Some(stop),
            _ => None,
        })
    }

    /// Whether [`Self::fallback`] is that of [`BlockReason::LostTransaction`].
    #[must_use]
    pub fn is_transaction_lost(&self) -> bool {
        self.reasons()
            .any(|reason| matches!(reason, BlockReason::LostTransaction(_)))
    }

    /// The pending fallback from a corrupt checkpoint or a lost transaction.
    #[must_use]
    pub fn fallback(&self) -> Option<&Fallback> {
        self.reasons().find_map(|reason| match reason {
            BlockReason::CorruptCheckpoint(fallback) | BlockReason::LostTransaction(fallback) => {
                Some(fallback)
            }
            _ => None,
        })
    }

    pub(crate) fn fallback_mut(&mut self) -> Option<&mut Fallback> {
        self.0.iter_mut().find_map(|reason| match reason {
            BlockReason::CorruptCheckpoint(fallback) | BlockReason::LostTransaction(fallback) => {
                Some(fallback)
            }
            _ => None,
        })
    }
}
