//! `ExecuteStream`: many key-value writes of one client, whose requests and results share messages.
//!
//! Outstanding requests are concurrent, like concurrent calls of `Execute`. Only their results are ordered.

use crate::client_service::{ClientService, write_of};
use crate::kv_queue::{KvResult, QueuedWrite};
use futures::stream::{BoxStream, StreamExt};
use holdfast_proto::client as pb;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::sync::oneshot;
use tonic::Status;

/// Requests of one stream that are submitted and unanswered. Beyond it the stream is not read, so that one client cannot
/// fill the queue.
pub(crate) const STREAM_OUTSTANDING_MAX: usize = 1024;

enum OutstandingWrite {
    Queued(oneshot::Receiver<KvResult>),
    Invalid(Box<Status>),
}

struct KvStream {
    service: ClientService,
    /// `None` after its end.
    incoming: Option<BoxStream<'static, Result<pb::ExecuteRequests, Status>>>,
    /// The rest of the last message.
    unsubmitted: std::vec::IntoIter<pb::ExecuteRequest>,
    outstanding: VecDeque<OutstandingWrite>,
}

/// Executes a stream of requests. It is read only while the results are, and it ends when every request is answered.
pub(crate) fn execute(
    service: ClientService,
    incoming: BoxStream<'static, Result<pb::ExecuteRequests, Status>>,
) -> BoxStream<'static, Result<pb::ExecuteResults, Status>> {
    let stream = KvStream {
        service,
        incoming: Some(incoming),
        unsubmitted: Vec::new().into_iter(),
        outstanding: VecDeque::new(),
    };
    let results = futures::stream::try_unfold(stream, |mut stream| async move {
        let results = poll_fn(|cx| stream.poll_results(cx)).await?;
        Ok(results.map(|results| (results, stream)))
    });
    results.boxed()
}

impl KvStream {
    /// All results that are ready; `None` at the end.
    fn poll_results(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<pb::ExecuteResults>, Status>> {
        self.submit_arrived(cx)?;
        let mut results = Vec::new();
        while let Some(first) = self.outstanding.front_mut() {
            let response = match first {
                OutstandingWrite::Invalid(status) => Err(Status::clone(status)),
                // Unlike a poll, `try_recv` does not use up the task's budget, which would cut the message short.
                OutstandingWrite::Queued(receiver) => match receiver.try_recv() {
                    Ok(result) => self.service.response_to(Some(result)),
                    Err(oneshot::error::TryRecvError::Closed) => self.service.response_to(None),
                    Err(oneshot::error::TryRecvError::Empty) => match Pin::new(receiver).poll(cx) {
                        Poll::Ready(result) => self.service.response_to(result.ok()),
                        Poll::Pending => break,
                    },
                },
            };
            self.outstanding.pop_front();
            results.push(result_of(response));
        }
        if !results.is_empty() {
            Poll::Ready(Ok(Some(pb::ExecuteResults { results })))
        } else if self.incoming.is_none() && self.outstanding.is_empty() {
            Poll::Ready(Ok(None))
        } else {
            Poll::Pending
        }
    }

    /// Submits the requests that have arrived, as far as the limit allows, and together, so that they share an entry.
    fn submit_arrived(&mut self, cx: &mut Context<'_>) -> Result<(), Status> {
        let mut writes = Vec::new();
        while self.outstanding.len() < STREAM_OUTSTANDING_MAX {
            if let Some(request) = self.unsubmitted.next() {
                self.outstanding.push_back(match write_of(request) {
                    Ok(write) => {
                        let (queued, result) = QueuedWrite::new(write);
                        writes.push(queued);
                        OutstandingWrite::Queued(result)
                    }
                    Err(status) => OutstandingWrite::Invalid(Box::new(status)),
                });
                continue;
            }
            match self
                .incoming
                .as_mut()
                .map(|incoming| incoming.poll_next_unpin(cx))
            {
                Some(Poll::Ready(Some(message))) => self.unsubmitted = message?.requests.into_iter(),
                Some(Poll::Ready(None)) => self.incoming = None,
                Some(Poll::Pending) | None => break,
            }
        }
        self.service.queue.submit(writes);
        Ok(())
    }
}

fn result_of(response: Result<pb::ExecuteResponse, Status>) -> pb::ExecuteResult {
    use pb::execute_result::Outcome as Wire;
    let outcome = match response {
        Ok(response) => Wire::Response(response),
        Err(status) => Wire::Failure(pb::CallFailure {
            code: status.code().into(),
            message: status.message().to_owned(),
        }),
    };
    pb::ExecuteResult {
        outcome: Some(outcome),
    }
}
