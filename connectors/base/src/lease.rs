//! Runs a sink's task only while its attempt may write. The task is checked whenever it continues, so also between connecting
//! and sending, and between a transaction's statements and its commit.

use holdfast_dataflow::write_lease::WriteLease;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

/// Short, because every sink waits for its lease once, at the attempt's start.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// Waits for [`WriteLease::is_confirmed`].
pub async fn confirmation(lease: &WriteLease) {
    while !lease.is_confirmed() {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Runs `task` until it ends, or returns `None` as soon as the lease is not valid.
pub async fn until_suspended<F: Future>(lease: &WriteLease, mut task: Pin<&mut F>) -> Option<F::Output> {
    let polled = poll_fn(|context| match lease.is_valid() {
        true => task.as_mut().poll(context).map(Some),
        false => Poll::Ready(None),
    });
    polled.await
}

/// Runs `task`, which does not advance while the lease is not valid. The owner drops it when the attempt ends.
pub async fn while_leased<F: Future>(lease: WriteLease, task: F) -> F::Output {
    let mut task = Box::pin(task);
    loop {
        match until_suspended(&lease, task.as_mut()).await {
            Some(output) => return output,
            None => tokio::time::sleep(CHECK_INTERVAL).await,
        }
    }
}
