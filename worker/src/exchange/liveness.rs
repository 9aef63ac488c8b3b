//! Detects dead peers: a connection that receives nothing for too long is lost, even if it is never reset.

use parking_lot::Mutex;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::{Instant, sleep_until};

/// Signs of life in one bearable silence, so that a lost one or two do no harm.
const KEEPALIVES_PER_TIMEOUT: u32 = 4;
/// Longest time between two.
const PACE_MAX: Duration = Duration::from_millis(500);

/// When bytes were last received from a peer.
#[derive(Clone)]
pub struct LastActivity(Arc<Mutex<Instant>>);

/// A reader that records the time of each read.
pub struct ActivityReader<R> {
    inner: R,
    last_activity: LastActivity,
}

impl LastActivity {
    /// Just now.
    pub fn new() -> Self {
        Self(Arc::new(Mutex::new(Instant::now())))
    }

    /// Wraps a reader so that it records its activity here.
    pub fn listen<R>(&self, inner: R) -> ActivityReader<R> {
        ActivityReader {
            inner,
            last_activity: self.clone(),
        }
    }

    /// Sends keepalives through `sign`; returns when nothing was received for `heartbeat_timeout`.
    pub async fn lost(&self, heartbeat_timeout: Duration, sign: impl Fn()) {
        // The peer may have a shorter timeout.
        let pace = (heartbeat_timeout / KEEPALIVES_PER_TIMEOUT).clamp(Duration::from_millis(1), PACE_MAX);
        let mut next_sign = Instant::now() + pace;
        loop {
            let until = *self.0.lock() + heartbeat_timeout;
            let wake = until.min(next_sign);
            sleep_until(wake).await;
            let now = Instant::now();
            if now.duration_since(wake) >= pace {
                // This process was paused itself, and has not yet read what arrived meanwhile.
                *self.0.lock() = now;
            } else if *self.0.lock() + heartbeat_timeout <= now {
                return;
            }
            if now >= next_sign {
                sign();
                next_sign = now + pace;
            }
        }
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for ActivityReader<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let polled = Pin::new(&mut self.inner).poll_read(cx, buf);
        if buf.filled().len() > before {
            *self.last_activity.0.lock() = Instant::now();
        }
        polled
    }
}
