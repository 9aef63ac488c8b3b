//! The only access to openraft from the crate's tasks and services. It makes no call after openraft has stopped.
//!
//! A call that finds openraft's core gone waits for that task to end, and the first such call takes the task's handle. If
//! that call is dropped before the task has ended, by a timeout or a cancelled caller, the handle is lost and every later
//! call panics (openraft 0.10.0-alpha.37, `RaftInner::join_core_task`). So each poll of a call first checks openraft's
//! metrics, which report the stop before its channels close. A race remains if openraft stops between the check and the poll
//! and the call is dropped just then; the process is exiting in that case.

use crate::types::{OpenraftMetrics, Raft, TypeConfig};
use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use openraft::async_runtime::WatchReceiver;
use openraft::errors::Fatal;
use openraft::raft::{AppendEntriesRequest, StreamAppendResult};
use openraft::type_config::alias::WatchReceiverOf;
use std::pin::pin;
use std::task::Poll;

/// openraft, running or stopped.
pub(crate) struct GuardedRaft {
    raft: Raft,
    metrics: WatchReceiverOf<TypeConfig, OpenraftMetrics>,
}

impl GuardedRaft {
    pub(crate) fn new(raft: Raft) -> Self {
        let metrics = raft.metrics();
        Self { raft, metrics }
    }

    /// Makes a call, which may be dropped at any time.
    ///
    /// # Errors
    /// The call's own; and why openraft has stopped, as soon as it has.
    pub(crate) async fn ask<'a, T, E, F>(&'a self, call: impl FnOnce(&'a Raft) -> F) -> Result<T, E>
    where
        E: From<Fatal<TypeConfig>>,
        F: Future<Output = Result<T, E>> + 'a,
    {
        let mut asked = pin!(call(&self.raft));
        std::future::poll_fn(|cx| match stopped(&self.metrics) {
            Some(fatal) => Poll::Ready(Err(fatal.into())),
            None => asked.as_mut().poll(cx),
        })
        .await
    }

    /// Appends a leader's messages; answered in their order. Why openraft has stopped is the last answer.
    pub(crate) fn append(
        &self,
        requests: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + 'static,
    ) -> BoxStream<'static, Result<StreamAppendResult<TypeConfig>, Fatal<TypeConfig>>> {
        let (mut answers, metrics) = (self.raft.stream_append(requests).boxed(), self.metrics.clone());
        let mut ended = false;
        let answers = futures::stream::poll_fn(move |cx| match stopped(&metrics) {
            Some(_) if ended => Poll::Ready(None),
            Some(fatal) => {
                ended = true;
                Poll::Ready(Some(Err(fatal)))
            }
            None => answers.poll_next_unpin(cx),
        });
        answers.boxed()
    }

    /// openraft's current metrics. They are cloned, because holding the borrow would block consensus.
    pub(crate) fn metrics(&self) -> OpenraftMetrics {
        self.metrics.borrow_watched().clone()
    }

    /// To wait for any change.
    pub(crate) fn watch(&self) -> WatchReceiverOf<TypeConfig, OpenraftMetrics> {
        self.metrics.clone()
    }

    /// To wait for changes of who leads.
    pub(crate) fn watch_leader(
        &self,
    ) -> WatchReceiverOf<TypeConfig, openraft::metrics::RaftServerMetrics<TypeConfig>> {
        self.raft.server_metrics()
    }

    /// Why it has stopped, if it has.
    pub(crate) fn stopped(&self) -> Option<Fatal<TypeConfig>> {
        stopped(&self.metrics)
    }

    /// Stops openraft, and waits until it has.
    pub(crate) async fn stop(&self) {
        // An earlier stop is not an error.
        let _ = self.raft.shutdown().await;
    }
}

fn stopped(metrics: &WatchReceiverOf<TypeConfig, OpenraftMetrics>) -> Option<Fatal<TypeConfig>> {
    metrics.borrow_watched().running_state.clone().err()
}
