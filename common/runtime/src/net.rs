//! Listening, accepting, connecting.

use crate::faults::{self, ConnectionPeer, GatedStream};
use crate::security::{self, Endpoint, local_users};
use crate::tls::listener::TlsListener;
use crate::{address_book, simulated};
use holdfast_common::config::address::is_loopback;
use holdfast_common::config::peers::host_of;
use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};

/// Pause after a connection that could not be accepted. The usual reason is that the process is out of descriptors: the system
/// says so at once, again and again, until others are closed.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Bytes in both directions.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for T {}

pub trait SimulatedListener: Send + Sync {
    fn accept(&self) -> BoxFuture<'_, io::Result<Box<dyn ByteStream>>>;
    fn port(&self) -> u16;
}

pub struct SimulatedStream(pub(crate) Box<dyn ByteStream>);

pub enum NetStream {
    Tcp(TcpStream),
    /// Over TLS. What is written may wait until it is flushed.
    Tls(Box<tokio_rustls::TlsStream<TcpStream>>),
    Simulated(SimulatedStream),
    /// One of the others, in a process that allows drills: see [`Self::gated`].
    Gated(Box<GatedStream>),
}

/// A listener that belongs to no runtime yet.
pub enum BoundListener {
    Tcp(std::net::TcpListener),
    Simulated(Box<dyn SimulatedListener>),
}

pub enum Listener {
    /// A socket of the current runtime.
    Tcp(TcpListener),
    /// Such a socket on loopback, which serves only [some users](local_users).
    Local(TcpListener),
    /// Such a socket behind TLS: see [`Self::with_tls`].
    Tls(Box<TlsListener>),
    Simulated(Box<dyn SimulatedListener>),
}

impl From<std::net::TcpListener> for BoundListener {
    fn from(listener: std::net::TcpListener) -> Self {
        Self::Tcp(listener)
    }
}

impl From<TcpListener> for Listener {
    fn from(listener: TcpListener) -> Self {
        Self::Tcp(listener)
    }
}

impl BoundListener {
    /// A listener on the current runtime.
    ///
    /// # Errors
    /// Those of the operating system.
    pub fn into_listener(self) -> io::Result<Listener> {
        match self {
            Self::Tcp(listener) => {
                listener.set_nonblocking(true)?;
                TcpListener::from_std(listener).map(Listener::Tcp)
            }
            Self::Simulated(listener) => Ok(Listener::Simulated(listener)),
        }
    }
}

impl Listener {
    /// The next connection. Errors of `accept` are passed to `refused`, with a pause after each.
    pub async fn next(&self, refused: impl Fn(&io::Error)) -> NetStream {
        loop {
            match self.accept().await {
                Ok(stream) => return stream,
                Err(error) => refused(&error),
            }
            tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
        }
    }

    async fn accept(&self) -> io::Result<NetStream> {
        match self {
            Self::Tcp(listener) => listener.accept().await.map(|(stream, _)| NetStream::Tcp(stream)),
            Self::Local(listener) => loop {
                let (stream, _) = listener.accept().await?;
                if local_users::admits(&stream) {
                    return Ok(NetStream::Tcp(stream));
                }
            },
            Self::Tls(listener) => listener.accept().await,
            Self::Simulated(listener) => listener
                .accept()
                .await
                .map(|io| NetStream::Simulated(SimulatedStream(io))),
        }
    }

    /// The port.
    ///
    /// # Errors
    /// Those of the operating system.
    pub fn port(&self) -> io::Result<u16> {
        match self {
            Self::Tcp(listener) | Self::Local(listener) => listener.local_addr().map(|addr| addr.port()),
            Self::Tls(listener) => listener.socket.local_addr().map(|addr| addr.port()),
            Self::Simulated(listener) => Ok(listener.port()),
        }
    }
}

/// The address to bind of `host:port`: of a name with several an IPv4 one, as Java does. `localhost` often has both kinds, and
/// clients of 127.0.0.1 expect to reach it.
///
/// # Errors
/// If the name has none.
pub fn address_to_bind(addr: impl ToSocketAddrs) -> io::Result<SocketAddr> {
    preferred(addr.to_socket_addrs()?).ok_or_else(|| {
        io::Error::new(
            io::ErrorKind::NotFound,
            "the host name does not resolve to any address",
        )
    })
}

/// Warns if the name of a host that is bound stands for loopback, as with `127.0.1.1 node1` in /etc/hosts. `bind_key` is the
/// setting that binds another address.
pub fn warn_if_loopback(host: &str, bound: IpAddr, bind_key: &str) {
    if !is_loopback(host) && bound.is_loopback() {
        tracing::warn!(
            host,
            at = %bound,
            "this name resolves to a loopback address here, which other machines cannot reach; set '{bind_key}' to 0.0.0.0"
        );
    }
}

fn preferred(addresses: impl Iterator<Item = SocketAddr>) -> Option<SocketAddr> {
    // The first of equals is kept.
    addresses.min_by_key(SocketAddr::is_ipv6)
}

/// Listens at `host:port`; port 0 picks a free one.
///
/// # Errors
/// Those of the operating system.
pub async fn listen(addr: &str) -> io::Result<Listener> {
    match simulated() {
        Some(network) => network.listen(addr.to_owned()).await.map(Listener::Simulated),
        None => TcpListener::bind(addr).await.map(Listener::Tcp),
    }
}

/// Connects to `host:port`. The caller sets the deadline.
///
/// # Errors
/// Those of the operating system.
pub async fn connect(addr: &str) -> io::Result<NetStream> {
    match simulated() {
        Some(network) => {
            let io = network.connect(addr.to_owned()).await?;
            Ok(NetStream::Simulated(SimulatedStream(io)))
        }
        None => address_book::connect(addr).await.map(NetStream::Tcp),
    }
}

/// As [`connect`], to another process of the cluster: with TLS if this one has it.
///
/// # Errors
/// Those of the operating system, or if the handshake fails.
pub async fn connect_internal(addr: &str) -> io::Result<NetStream> {
    faults::before_dialling(addr).await;
    let stream = match security::tls(Endpoint::Internal) {
        Some(tls) => {
            tls.connect(host_of(addr).unwrap_or(addr), address_book::connect(addr).await?)
                .await?
        }
        None => connect(addr).await?,
    };
    Ok(stream.gated(ConnectionPeer::Dialled(addr.to_owned())))
}

impl NetStream {
    /// The socket below, for setting its options; `None` in a simulator.
    #[must_use]
    pub fn socket(&self) -> Option<&TcpStream> {
        match self {
            Self::Tcp(stream) => Some(stream),
            Self::Tls(stream) => Some(stream.get_ref().0),
            Self::Simulated(_) => None,
            Self::Gated(_) => self.ungated().socket(),
        }
    }

    /// Small writes go out at once.
    ///
    /// # Errors
    /// Those of the operating system.
    pub fn set_nodelay(&self) -> io::Result<()> {
        self.socket().map_or(Ok(()), |tcp| tcp.set_nodelay(true))
    }
}

impl AsyncRead for SimulatedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for SimulatedStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.0).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.0).poll_shutdown(cx)
    }
}

impl AsyncRead for NetStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_read(cx, buf),
            // A killed process does not close its TLS. Every protocol above has lengths, and notices a cut by itself.
            Self::Tls(stream) => Pin::new(stream).poll_read(cx, buf).map(|read| match read {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
                read => read,
            }),
            Self::Simulated(pipe) => Pin::new(pipe).poll_read(cx, buf),
            Self::Gated(gated) => Pin::new(gated).poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for NetStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_write(cx, buf),
            Self::Tls(stream) => Pin::new(stream).poll_write(cx, buf),
            Self::Simulated(pipe) => Pin::new(pipe).poll_write(cx, buf),
            Self::Gated(gated) => Pin::new(gated).poll_write(cx, buf),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_flush(cx),
            Self::Tls(stream) => Pin::new(stream).poll_flush(cx),
            Self::Simulated(pipe) => Pin::new(pipe).poll_flush(cx),
            Self::Gated(gated) => Pin::new(gated).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Simulated(pipe) => Pin::new(pipe).poll_shutdown(cx),
            Self::Gated(gated) => Pin::new(gated).poll_shutdown(cx),
        }
    }
}

/// As [`listen`], for a listener that is handed on; `None` outside of simulators, where the caller binds.
pub async fn bind_simulated(addr: &str) -> Option<io::Result<BoundListener>> {
    let network = simulated()?;
    Some(
        network
            .listen(addr.to_owned())
            .await
            .map(BoundListener::Simulated),
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::sync::atomic::{AtomicU32, Ordering};

    #[test]
    fn a_name_with_both_kinds_of_addresses_is_bound_at_ipv4() {
        let first = |list: &[&str]| preferred(list.iter().map(|text| text.parse().unwrap()));
        let expected = |text: &str| Some(text.parse().unwrap());
        assert_eq!(
            first(&["[::1]:1", "127.0.0.1:1", "127.0.0.2:1"]),
            expected("127.0.0.1:1")
        );
        assert_eq!(first(&["[::1]:1"]), expected("[::1]:1"));
        assert_eq!(first(&[]), None);
    }

    /// A listener without descriptors for a while.
    struct Exhausted(AtomicU32);

    impl SimulatedListener for Exhausted {
        fn accept(&self) -> BoxFuture<'_, io::Result<Box<dyn ByteStream>>> {
            let left = self.0.fetch_sub(1, Ordering::Relaxed);
            Box::pin(async move {
                match left {
                    0 => Ok(Box::new(tokio::io::duplex(1).0) as Box<dyn ByteStream>),
                    _ => Err(io::Error::from_raw_os_error(24)),
                }
            })
        }

        fn port(&self) -> u16 {
            0
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_listener_without_descriptors_pauses() {
        let listener = Listener::Simulated(Box::new(Exhausted(AtomicU32::new(3))));
        let (began, failures) = (tokio::time::Instant::now(), AtomicU32::new(0));
        listener
            .next(|_| {
                failures.fetch_add(1, Ordering::Relaxed);
            })
            .await;
        assert_eq!(failures.load(Ordering::Relaxed), 3);
        assert!(began.elapsed() >= ACCEPT_RETRY_DELAY * 3);
    }
}
