//! The outgoing requests of a replication stream. The stream ends when the reader of its responses is dropped.

use super::ConnectionKind;
use crate::codec::append_to;
use crate::types::TypeConfig;
use futures::{Stream, StreamExt};
use holdfast_proto::raft as pb;
use openraft::raft::AppendEntriesRequest;
use openraft::{OptionalSend, OptionalSync};
use parking_lot::Mutex;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};

/// Ends a stream of requests when it is dropped, and drops what they come from.
///
/// HTTP/2 keeps sending a request whose responses are no longer read. openraft feeds all successive replication streams to
/// one follower from the same source, so an abandoned stream could take entries from its successor, and their responses would
/// be lost.
pub(super) struct RequestStreamGuard {
    _source: Box<dyn Send + Sync>,
}

/// The requests as messages; the first one identifies the caller. `sent` counts them.
pub(super) fn outgoing<S>(
    input: S,
    caller: pb::Caller,
    lane: ConnectionKind,
    sent: Arc<AtomicU64>,
) -> (
    impl Stream<Item = pb::AppendRequest> + OptionalSend + OptionalSync + 'static,
    RequestStreamGuard,
)
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
{
    let mut caller = Some(caller);
    until_dropped(input.map(move |request| {
        sent.fetch_add(1, Ordering::Relaxed);
        pb::AppendRequest {
            caller: caller.take(),
            heartbeat: lane == ConnectionKind::Heartbeat,
            ..append_to(&request)
        }
    }))
}

fn until_dropped<S>(source: S) -> (UntilDropped<S>, RequestStreamGuard)
where
    S: Stream + OptionalSend + Unpin + 'static,
{
    let shared = Arc::new(Mutex::new(SharedRequests {
        stream: Some(source),
        reader: None,
    }));
    let ends = RequestStreamGuard {
        _source: Box::new(DropSource(Arc::clone(&shared))),
    };
    (UntilDropped(shared), ends)
}

/// A stream that its [`RequestStreamGuard`] can take away. Only one task polls it; tonic wants it to be shareable all the same.
struct UntilDropped<S>(Arc<Mutex<SharedRequests<S>>>);

struct SharedRequests<S> {
    stream: Option<S>,
    /// Who waits for the next request.
    reader: Option<Waker>,
}

impl<S: Stream + Unpin> Stream for UntilDropped<S> {
    type Item = S::Item;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<S::Item>> {
        let mut source = self.0.lock();
        let Some(stream) = &mut source.stream else {
            return Poll::Ready(None);
        };
        let next = stream.poll_next_unpin(context);
        if next.is_pending() {
            source.reader = Some(context.waker().clone());
        }
        next
    }
}

struct DropSource<S>(Arc<Mutex<SharedRequests<S>>>);

impl<S> Drop for DropSource<S> {
    fn drop(&mut self) {
        let (stream, reader) = {
            let mut source = self.0.lock();
            (source.stream.take(), source.reader.take())
        };
        drop(stream);
        if let Some(reader) = reader {
            reader.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::time::Duration;

    /// A follower's disk hung, so its stream was abandoned and a new one opened. When the disk recovered, the two streams
    /// competed for the follower's entries.
    #[tokio::test]
    async fn an_abandoned_stream_takes_no_further_requests() {
        let (send, receive) = futures::channel::mpsc::unbounded::<u64>();
        let (mut requests, ends) = until_dropped(receive);
        send.unbounded_send(1).unwrap();
        assert_eq!(requests.next().await, Some(1));
        let reader = tokio::spawn(async move { requests.next().await });
        tokio::task::yield_now().await;
        drop(ends);
        assert!(send.is_closed(), "what the requests come from is gone at once");
        let end = tokio::time::timeout(Duration::from_secs(10), reader).await;
        assert_eq!(end.unwrap().unwrap(), None, "whoever waits is told");
    }
}
