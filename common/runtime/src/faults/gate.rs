//! A connection whose bytes wait while a fault holds them.

use super::{ByteDirection, ConnectionPeer, FaultInjector};
use crate::NetStream;
use std::io;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep_until};

/// See [`NetStream::gated`].
pub struct GatedStream {
    pub(super) stream: NetStream,
    peer: ConnectionPeer,
    injector: Arc<FaultInjector>,
    /// For each direction, the timer that wakes its task when the fault ends.
    timers: [Option<Pin<Box<Sleep>>>; 2],
}

impl GatedStream {
    pub(super) fn new(stream: NetStream, peer: ConnectionPeer, injector: Arc<FaultInjector>) -> Self {
        Self {
            stream,
            peer,
            injector,
            timers: [None, None],
        }
    }

    /// The stream, once no fault holds this direction.
    fn poll_open(&mut self, cx: &mut Context<'_>, direction: ByteDirection) -> Poll<Pin<&mut NetStream>> {
        let timer = &mut self.timers[direction as usize];
        if let Some(end) = self.injector.held_until(&self.peer, direction) {
            timer.take_if(|timer| timer.deadline() != end);
            let timer = timer.get_or_insert_with(|| Box::pin(sleep_until(end)));
            ready!(timer.as_mut().poll(cx));
        }
        Poll::Ready(Pin::new(&mut self.stream))
    }
}

impl Drop for GatedStream {
    /// Keeps the socket open until the fault ends: the peer of a silent process does not learn that it has hung up.
    fn drop(&mut self) {
        if let Some(end) = self.injector.held_until(&self.peer, ByteDirection::Sent)
            && let Some(Ok(socket)) = self.stream.socket().map(|tcp| tcp.as_fd().try_clone_to_owned())
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(async move {
                sleep_until(end).await;
                drop(socket);
            });
        }
    }
}

impl AsyncRead for GatedStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(self.get_mut().poll_open(cx, ByteDirection::Received)).poll_read(cx, buf)
    }
}

impl AsyncWrite for GatedStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.get_mut().poll_open(cx, ByteDirection::Sent)).poll_write(cx, buf)
    }

    /// Never waits for the fault: these bytes were written before it. HTTP/2 flushes before it reads, so waiting would hold
    /// both directions.
    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.get_mut().poll_open(cx, ByteDirection::Sent)).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::SimulatedStream;
    use crate::faults::{START_DELAY, SelfFault};
    use std::time::Duration;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::time::Instant;

    #[tokio::test(start_paused = true)]
    async fn held_bytes_arrive_when_the_fault_ends_by_itself() {
        const DURATION: Duration = Duration::from_secs(3);
        for (fault, holds_sent, holds_received) in [
            (SelfFault::Silence, true, true),
            (SelfFault::HoldSent, true, false),
            (SelfFault::HoldReceived, false, true),
            (SelfFault::Cut(vec!["other:1".to_owned()]), false, false),
        ] {
            let injector = FaultInjector::new(Box::new(|| Ok(())), || {});
            let (near, mut far) = tokio::io::duplex(16);
            let near = NetStream::Simulated(SimulatedStream(Box::new(near)));
            let gated = GatedStream::new(near, ConnectionPeer::Accepted, Arc::clone(&injector));
            let (mut reader, mut writer) = tokio::io::split(gated);
            injector.admit(&fault, DURATION, false).unwrap();
            tokio::time::advance(START_DELAY).await;
            let began = Instant::now();
            far.write_u8(1).await.unwrap();
            let receive = async { (reader.read_u8().await.unwrap(), began.elapsed() >= DURATION) };
            let send = async {
                writer.write_u8(2).await.unwrap();
                (far.read_u8().await.unwrap(), began.elapsed() >= DURATION)
            };
            let arrived = tokio::join!(receive, send);
            assert_eq!(arrived, ((1, holds_received), (2, holds_sent)), "{fault:?}");
        }
    }
}
