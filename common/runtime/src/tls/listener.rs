//! A listener that yields a connection only after its TLS handshake.
//!
//! Handshakes run concurrently on a dedicated thread, each with a timeout. At the limit the oldest is dropped, so idle
//! connections cannot lock clients out. The port still accepts and keeps plain TCP connections: followers use one to monitor
//! the leader's process.

use super::TlsContext;
use crate::security::{self, Endpoint, local_users};
use crate::{Listener, NetStream};
use holdfast_common::limits::{HANDSHAKE_DEADLINE, HANDSHAKES_MAX};
use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::Mutex;
use tokio::task::{AbortHandle, JoinSet};

/// How a TLS connection begins.
const HANDSHAKE_RECORD: [u8; 2] = [22, 3];
/// HTTP/2's empty SETTINGS, and a GOAWAY with `INADEQUATE_SECURITY`.
const USE_TLS: &[u8] = b"\0\0\0\x04\0\0\0\0\0\0\0\x08\x07\0\0\0\0\0\0\0\0\0\0\0\0\x0c";
/// What is read of a refused peer: closing with unread bytes resets the connection, and the peer would not learn the reason.
const DRAINED_BYTES_MAX: u64 = 64 << 10;
const USE_HTTPS: &[u8] =
    b"HTTP/1.1 400 Bad Request\r\nconnection: close\r\n\r\n{\"errors\":[\"this port requires TLS: use https://\"]}";

/// A socket with its handshakes.
pub struct TlsListener {
    pub(crate) socket: TcpListener,
    is_on_loopback: bool,
    tls: Arc<TlsContext>,
    runtime: Handle,
    pending: Mutex<PendingHandshakes>,
}

#[derive(Default)]
struct PendingHandshakes {
    tasks: JoinSet<Option<NetStream>>,
    oldest_first: VecDeque<AbortHandle>,
}

impl Listener {
    /// This listener behind the process's TLS for `endpoint`, if it has any. Warns if it stays open to other machines.
    /// An internal port on loopback without TLS checks the client's user instead. REST does that for each request.
    #[must_use]
    pub fn with_tls(self, endpoint: Endpoint) -> Self {
        let Self::Tcp(socket) = self else { return self };
        let address = socket.local_addr().ok();
        if let Some(address) = address {
            security::warn_if_open(endpoint, address);
        }
        let is_loopback = address.is_some_and(|address| address.ip().to_canonical().is_loopback());
        match security::handshake_runtime().zip(security::tls(endpoint)) {
            Some((runtime, tls)) => Self::Tls(Box::new(TlsListener {
                socket,
                is_on_loopback: is_loopback,
                tls,
                runtime,
                pending: Mutex::default(),
            })),
            None if is_loopback && endpoint == Endpoint::Internal => Self::Local(socket),
            None => Self::Tcp(socket),
        }
    }
}

impl TlsListener {
    pub(crate) async fn accept(&self) -> io::Result<NetStream> {
        let mut pending = self.pending.lock().await;
        loop {
            let (tcp, peer) = tokio::select! {
                biased;
                Some(ended) = pending.tasks.join_next() => match ended {
                    Ok(Some(stream)) => return Ok(stream),
                    Ok(None) | Err(_) => continue,
                },
                // An aborted handshake holds its socket until its thread gets to it.
                accepted = self.socket.accept(), if pending.tasks.len() < 2 * HANDSHAKES_MAX => accepted?,
            };
            pending.oldest_first.retain(|task| !task.is_finished());
            if pending.oldest_first.len() >= HANDSHAKES_MAX
                && let Some(oldest) = pending.oldest_first.pop_front()
            {
                oldest.abort();
            }
            let (tls, is_on_loopback) = (self.tls.clone(), self.is_on_loopback);
            let in_time = async move {
                tokio::time::timeout(HANDSHAKE_DEADLINE, handshake(&tls, tcp, peer, is_on_loopback))
                    .await
                    .ok()?
            };
            let task = pending.tasks.spawn_on(in_time, &self.runtime);
            pending.oldest_first.push_back(task);
        }
    }
}

async fn handshake(
    tls: &TlsContext,
    mut tcp: TcpStream,
    peer: SocketAddr,
    is_on_loopback: bool,
) -> Option<NetStream> {
    tcp.set_nodelay(true).ok()?;
    let mut first = [0; HANDSHAKE_RECORD.len()];
    // A peer that leaves without a word has only looked whether this process lives.
    let bytes = tcp.peek(&mut first).await.ok().filter(|bytes| *bytes > 0)?;
    if first[..bytes] == HANDSHAKE_RECORD[..bytes] {
        match tls.acceptor()?.accept(tcp).into_fallible().await {
            Ok(stream) => return Some(NetStream::Tls(Box::new(stream.into()))),
            Err((error, refused)) => {
                tls.note_if_expired(&peer.ip().to_canonical().to_string(), &error);
                if !tls.is_cut(&error) {
                    tls.log_failed_handshake(&peer.to_string(), &error);
                }
                tcp = refused;
            }
        }
    } else if tls.endpoint == Endpoint::Rest && tls.is_issued {
        // REST decides for each request, so that health checks need no TLS.
        return Some(NetStream::Tcp(tcp));
    } else if tls.accepts_plain_text() {
        return (!is_on_loopback || local_users::admits(&tcp)).then_some(NetStream::Tcp(tcp));
    } else {
        tls.log_failed_handshake(&peer.to_string(), &"the peer does not use TLS");
        match tls.endpoint {
            Endpoint::Rest => tcp.write_all(USE_HTTPS).await.ok()?,
            Endpoint::Internal => tcp.write_all(USE_TLS).await.ok()?,
            Endpoint::ZooKeeper => {}
        }
    }
    tcp.shutdown().await.ok()?;
    let _ = tokio::io::copy(&mut tcp.take(DRAINED_BYTES_MAX), &mut tokio::io::sink()).await;
    None
}

/// Whether the RPC port at `host:port` refuses plain text. The caller sets the deadline.
///
/// # Errors
/// If it does not respond.
pub async fn requires_tls(addr: &str) -> io::Result<bool> {
    let mut stream = crate::connect(addr).await?;
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await?;
    let mut response = [0; USE_TLS.len()];
    stream.read_exact(&mut response).await?;
    Ok(response == USE_TLS)
}
