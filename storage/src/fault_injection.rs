//! The hook through which a simulator injects faults into snapshot storage. Without a simulator it costs one atomic load per
//! request.

use crate::StorageError;
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

/// What becomes of one call.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct InjectedFault {
    /// It takes so much longer.
    pub delay: Duration,
    /// It fails without having had an effect.
    pub fails_before: bool,
    /// It does what was asked and fails.
    pub fails_after: bool,
}

type Decide = Box<dyn FnMut(&str, &str) -> InjectedFault + Send>;

static DECIDE: OnceLock<Mutex<Option<Decide>>> = OnceLock::new();

/// From now on `decide` is asked what becomes of a call, by its action and path; `None` leaves them alone again.
#[doc(hidden)]
pub fn set_faults(decide: Option<Decide>) {
    let hook = DECIDE.get_or_init(Mutex::default);
    *hook.lock().unwrap_or_else(PoisonError::into_inner) = decide;
}

pub(crate) fn fault(action: &str, path: &str) -> InjectedFault {
    let Some(hook) = DECIDE.get() else {
        return InjectedFault::default();
    };
    let mut decide = hook.lock().unwrap_or_else(PoisonError::into_inner);
    decide
        .as_mut()
        .map_or_else(InjectedFault::default, |decide| decide(action, path))
}

pub(crate) fn failed(action: &str, path: &str) -> StorageError {
    StorageError::Unavailable(format!("cannot {action} '{path}': the simulated storage fails"))
}
