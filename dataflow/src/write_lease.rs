//! Whether an attempt may still write to a server that shows its rows at once. The worker's agent decides that.

use std::sync::Arc;

type LeaseCheck = Arc<dyn Fn() -> bool + Send + Sync>;

/// An attempt's permission to write. It begins with the attempt's start, and ends with the attempt. It is suspended while the
/// attempt may have been replaced without its knowledge, as after a pause of its process.
#[derive(Clone)]
pub struct WriteLease {
    is_valid: LeaseCheck,
    has_leader: LeaseCheck,
}

impl WriteLease {
    /// Calls `is_valid`, from any thread. The lease is confirmed whenever it is valid.
    pub fn new(is_valid: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self {
            is_valid: Arc::new(is_valid),
            has_leader: Arc::new(|| true),
        }
    }

    /// Calls `has_leader` for [`Self::is_confirmed`], from any thread.
    #[must_use]
    pub fn confirmed_by(self, has_leader: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self {
            has_leader: Arc::new(has_leader),
            ..self
        }
    }

    /// Whether the attempt may write now.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        (self.is_valid)()
    }

    /// Whether the attempt may overwrite keys now: a leader has heard from the worker so recently that no successor can run.
    #[must_use]
    pub fn is_confirmed(&self) -> bool {
        (self.has_leader)() && self.is_valid()
    }

    /// A lease that is valid only while this one is confirmed.
    #[must_use]
    pub fn while_confirmed(self) -> Self {
        Self::new(move || self.is_confirmed())
    }
}

/// Always valid: for tasks that run without a cluster.
impl Default for WriteLease {
    fn default() -> Self {
        Self::new(|| true)
    }
}

impl std::fmt::Debug for WriteLease {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("WriteLease").field(&self.is_valid()).finish()
    }
}
