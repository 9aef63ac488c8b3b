//! Runs blocking work on another thread or, in a simulator, inline.

use std::panic::{AssertUnwindSafe, catch_unwind};
use tokio::runtime::Handle;

/// Why blocking work returned no result.
#[derive(Debug, thiserror::Error)]
pub enum BlockingError {
    /// The work panicked with this message.
    #[error("{0}")]
    Panicked(String),
    /// The work panicked on a tokio thread, or the runtime shut down.
    #[error(transparent)]
    Join(#[from] tokio::task::JoinError),
    /// The thread could not be started.
    #[error("failed to start a thread: {0}")]
    Spawn(#[source] std::io::Error),
    /// The thread ended before it sent the result.
    #[error("the thread ended without a result")]
    NoResult,
}

/// Runs `work` on a thread for blocking work of the current runtime.
///
/// # Errors
/// If it panics.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, BlockingError> {
    blocking_on(&Handle::current(), work).await
}

/// Runs `work` on a thread for blocking work of the given runtime.
///
/// # Errors
/// If it panics.
pub async fn blocking_on<T: Send + 'static>(
    runtime: &Handle,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, BlockingError> {
    if crate::is_simulated() {
        // Other tasks run first, as they would if this went to another thread.
        tokio::task::yield_now().await;
        return catch_unwind(AssertUnwindSafe(work))
            .map_err(|panic| BlockingError::Panicked(panic_message(panic.as_ref())));
    }
    runtime.spawn_blocking(work).await.map_err(BlockingError::Join)
}

/// Runs `work` on a new thread with a low priority: long background work must
/// not take processor time from consensus. With the processors idle it runs at full speed.
///
/// # Errors
/// If it panics, or there can be no thread.
pub async fn background<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, BlockingError> {
    if crate::is_simulated() {
        return blocking(work).await;
    }
    let (done, outcome) = tokio::sync::oneshot::channel();
    let run = move || {
        lower_priority();
        // The caller may have stopped waiting.
        let _ = done.send(catch_unwind(AssertUnwindSafe(work)));
    };
    let thread = std::thread::Builder::new().name(name.to_owned());
    thread.spawn(run).map_err(BlockingError::Spawn)?;
    match outcome.await {
        Ok(outcome) => outcome.map_err(|panic| BlockingError::Panicked(panic_message(panic.as_ref()))),
        Err(_) => Err(BlockingError::NoResult),
    }
}

/// Lowers the calling thread's priority permanently: on Linux a thread has one of its own. It still gets about a tenth of
/// what a thread at normal priority gets, so that it ends on a busy machine too.
#[cfg(target_os = "linux")]
fn lower_priority() {
    const NICE: i32 = 10;
    let this = Some(rustix::thread::gettid());
    // A process that was started further back stays there.
    if rustix::process::getpriority_process(this).is_ok_and(|now| now < NICE) {
        // Lowering it is never refused; were it, the work would just be done at normal priority.
        let _ = rustix::process::setpriority_process(this, NICE);
    }
}

#[cfg(not(target_os = "linux"))]
fn lower_priority() {}

fn panic_message(panic: &(dyn std::any::Any + Send)) -> String {
    let message = panic
        .downcast_ref::<&str>()
        .copied()
        .or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    message.unwrap_or("a panic without a message").to_owned()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test]
    async fn work_is_done_and_a_panic_is_reported() {
        assert_eq!(blocking(|| 7).await.unwrap(), 7);
        let error = blocking(|| -> u32 { panic!("broken") }).await.unwrap_err();
        assert!(error.to_string().contains("broken"), "{error}");
        assert_eq!(background("seven", || 7).await.unwrap(), 7);
        let error = background("broken", || -> u32 { panic!("broken") })
            .await
            .unwrap_err();
        assert!(error.to_string().contains("broken"), "{error}");
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn only_the_background_thread_has_a_low_priority() {
        let nice = || rustix::process::getpriority_process(Some(rustix::thread::gettid())).unwrap();
        let before = nice();
        assert_eq!(background("nice", nice).await.unwrap(), 10.max(before));
        assert_eq!(nice(), before);
        assert_eq!(blocking(nice).await.unwrap(), before);
    }
}
