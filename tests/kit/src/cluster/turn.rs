//! Which clusters of one program run at the same time.

use tokio::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};

/// It is fair, so a test that waits to be alone is not starved, and a failing test does not poison it.
static MACHINE: RwLock<()> = RwLock::const_new(());

/// The right to run a cluster, until it is dropped. A thread that holds one must not wait for another.
#[derive(Debug)]
pub enum Turn {
    /// Other clusters may run too.
    Shared(RwLockReadGuard<'static, ()>),
    /// No other cluster of this program runs.
    Alone(RwLockWriteGuard<'static, ()>),
}

impl Turn {
    /// Waits until no cluster runs alone.
    #[must_use]
    pub fn shared() -> Self {
        Self::Shared(MACHINE.blocking_read())
    }

    /// Waits until no cluster runs. For what measures time, or depends on the default ports or timeouts.
    #[must_use]
    pub fn alone() -> Self {
        Self::Alone(MACHINE.blocking_write())
    }
}
