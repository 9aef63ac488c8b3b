//! Losses: events after which a table would be wrong, and which the script has not asked for. A loss blocks its job before the
//! next row, until a user accepts that one occurrence (docs/internals/adr/0098). Costs, and losses that the script has asked
//! for, are [warnings](crate::warnings).
//!
//! ```
//! use holdfast_dataflow::loss::Loss;
//! use holdfast_dataflow::warnings::Warnings;
//!
//! let loss = Loss::new("files that were removed before their end", "in/a.csv at byte 4096", "the rest of in/a.csv is missing");
//! assert!(Warnings::default().block_unless_accepted(&loss).is_err());
//!
//! let after_acceptance = Warnings::accepting([loss.id()].into());
//! assert!(after_acceptance.block_unless_accepted(&loss).is_ok());
//! assert_eq!(after_acceptance.list()[0].what, "files that were removed before their end");
//! ```

use crate::connector::{ConnectorError, ConnectorErrorKind};
use holdfast_common::loss::LossId;

/// One occurrence of a loss.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Loss {
    pub(crate) kind: &'static str,
    id: LossId,
    pub(crate) message: String,
}

impl Loss {
    /// - `kind` is a plural that a number can follow. An accepted loss is counted as a warning of this text.
    /// - `occurrence` distinguishes this loss from all others of its kind in the job, such as a table and a log position. It must
    ///   be the same when the job meets the loss again after its restart, at any parallelism, and differ for a later event.
    /// - `message` says what happened, to what, what the table lacks if the job goes on, and how to repair it.
    #[must_use]
    pub fn new(kind: &'static str, occurrence: &str, message: impl Into<String>) -> Self {
        Self {
            kind,
            id: LossId::of(kind, occurrence),
            message: message.into(),
        }
    }

    /// Marks a loss that the next attempt cannot meet again, so that an update does not take the place of its acceptance.
    #[must_use]
    pub fn past(mut self) -> Self {
        self.id = self.id.past();
        self
    }

    /// Marks a loss that [may recur](LossId::may_recur). The task must look for it before its first checkpoint, and report any
    /// later occurrence with [`Self::to_error`], since the acceptances of a running task do not change.
    #[must_use]
    pub fn recurring(mut self) -> Self {
        self.id = self.id.recurring();
        self
    }

    #[must_use]
    pub fn id(&self) -> LossId {
        self.id
    }

    /// The error that blocks the job.
    #[must_use]
    pub fn to_error(&self) -> ConnectorError {
        let message = format!("{}: {}", self.id.code(), self.message);
        ConnectorError::new(ConnectorErrorKind::Loss, message)
    }
}
