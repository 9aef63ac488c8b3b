//! How a connector wakes the task that polls it.

use std::sync::Arc;

/// Wakes the slot that a reader or writer is stepped by. A connector that waits for something elsewhere calls it when there
/// is more to do, so that the slot need not busy-poll.
#[derive(Clone)]
pub struct Wake(Arc<dyn Fn() + Send + Sync>);

impl Wake {
    /// Calls `wake`, from any thread.
    pub fn new(wake: impl Fn() + Send + Sync + 'static) -> Self {
        Self(Arc::new(wake))
    }

    /// There is something to do.
    pub fn wake(&self) {
        (self.0)();
    }
}

/// Does nothing: for callers that poll by themselves.
impl Default for Wake {
    fn default() -> Self {
        Self::new(|| {})
    }
}
