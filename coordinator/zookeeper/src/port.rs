//! The clients' ports: accepts connections, and moves bytes between their sockets and the server's state machine.

use crate::ZooKeeperError;
use crate::gateway::client_process;
use crate::gateway::session_end::EarlySessionEnd;
use crate::server::{ClientPeer, ConnectionId, ConnectionOutput};
use crate::settings::ServerSettings;
use crate::shared::{ConnectionWakers, SharedServer};
use bytes::BytesMut;
use holdfast_common::config::address::{is_loopback, join};
use holdfast_common::config::options;
use holdfast_runtime::security::{self, Endpoint};
use holdfast_runtime::{BoundListener, Listener, NetStream};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

/// The interval of the state machine's timeouts and heartbeats.
const TICK: Duration = Duration::from_millis(50);
/// The most that one read takes, and so the most work before another connection has its turn.
const READ_BYTES: usize = 32 << 10;
/// How long the input of a closed connection is still read. Unread input would reset it, and discard the last replies.
const LINGER: Duration = Duration::from_secs(1);

/// Which sessions end when their client's process exits. Without it all wait for their timeout.
type SessionEnd = Option<Arc<EarlySessionEnd>>;

struct ClientPort {
    listener: BoundListener,
    is_secure: bool,
}

pub(crate) struct ClientPorts {
    ports: Vec<ClientPort>,
    /// `host:port` of the plain port, or else of the secure one.
    pub(crate) address: String,
}

impl ClientPorts {
    pub(crate) async fn bind(settings: &ServerSettings) -> Result<Self, ZooKeeperError> {
        if settings.secure_port.is_some() && security::tls(Endpoint::ZooKeeper).is_none() {
            return Err(ZooKeeperError::NoCertificate);
        }
        let host = &settings.bind_address;
        if settings.port.is_some() && !is_loopback(host) && !settings.requires_sasl {
            tracing::warn!(
                host,
                "the ZooKeeper port is open to other machines without authentication; see 'zookeeper.secure-port' and \
                 'zookeeper.sasl.required'"
            );
        }
        let mut ports = Vec::new();
        for (port, option, is_secure) in [
            (settings.port, &options::ZOOKEEPER_PORT, false),
            (settings.secure_port, &options::ZOOKEEPER_SECURE_PORT, true),
        ] {
            let Some(address) = port.map(|port| join(host, port)) else {
                continue;
            };
            let key = option.info.key;
            let listener =
                bind(&address)
                    .await
                    .map_err(|source| ZooKeeperError::Listen { address, key, source })?;
            ports.push(ClientPort { listener, is_secure });
        }
        let address = join(host, settings.port.or(settings.secure_port).unwrap_or_default());
        Ok(Self { ports, address })
    }

    /// Serves until a task panics.
    pub(crate) async fn serve(self, server: Arc<SharedServer>, session_end: SessionEnd) -> ZooKeeperError {
        let mut tasks = JoinSet::new();
        for port in self.ports {
            let listener = match port.listener.into_listener() {
                Ok(listener) if port.is_secure => listener.with_tls(Endpoint::ZooKeeper),
                Ok(listener) => listener,
                Err(error) => return ZooKeeperError::Thread(error),
            };
            tasks.spawn(accept(listener, Arc::clone(&server), session_end.clone()));
        }
        tasks.spawn(serve_costly_reads(Arc::clone(&server)));
        tasks.spawn(verify_tokens(Arc::clone(&server)));
        tasks.spawn(async move {
            loop {
                tokio::time::sleep(TICK).await;
                server.with(|core| core.on_tick());
            }
        });
        tasks.join_next().await;
        ZooKeeperError::Stopped
    }
}

/// Never returns. Between two rounds the sockets are polled, and every other task that is ready runs.
async fn serve_costly_reads(server: Arc<SharedServer>) {
    loop {
        server.has_costly_reads.notified().await;
        server.with(|core| core.serve_round());
        tokio::task::yield_now().await;
    }
}

/// Never returns. It verifies one Kerberos token at a time, so clients that have not authenticated occupy one thread at most.
async fn verify_tokens(server: Arc<SharedServer>) {
    loop {
        server.has_unverified_token.notified().await;
        let Some(token) = server.with(|core| core.next_unverified_token()) else {
            continue;
        };
        let (id, xid) = (token.connection, token.xid);
        let step = holdfast_runtime::blocking(move || token.verify()).await;
        let step = step.unwrap_or_else(|error| Err(error.into()));
        server.with(|core| core.on_verified(id, xid, step));
    }
}

async fn bind(address: &str) -> io::Result<BoundListener> {
    match holdfast_runtime::bind_simulated(address).await {
        Some(bound) => bound,
        None => std::net::TcpListener::bind(holdfast_runtime::resolver::own_address(address)?)
            .map(BoundListener::from),
    }
}

/// Ends if a connection's task panics: the state machine that they share may be broken then.
async fn accept(listener: Listener, server: Arc<SharedServer>, session_end: SessionEnd) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            Some(ended) = connections.join_next() => if ended.is_err() {
                return;
            },
            stream = listener.next(|error| tracing::warn!(%error, "failed to accept a ZooKeeper connection")) => {
                let stream = stream.gated(holdfast_runtime::faults::ConnectionPeer::Client);
                connections.spawn(serve_connection(stream, Arc::clone(&server), session_end.clone()));
            }
        }
    }
}

async fn serve_connection(stream: NetStream, server: Arc<SharedServer>, session_end: SessionEnd) {
    let addresses = stream.socket().map(|socket| {
        socket
            .peer_addr()
            .and_then(|peer| Ok((peer, socket.local_addr()?)))
    });
    // The client has left already.
    let Ok(addresses) = addresses
        .transpose()
        .and_then(|addresses| stream.set_nodelay().map(|()| addresses))
    else {
        return;
    };
    let peer = ClientPeer {
        address: addresses.map_or(SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)), |(peer, _)| peer),
        subject: stream.peer_subject(),
    };
    let Some(id) = server.with(|core| core.on_accepted(peer)) else {
        return;
    };
    let wakers = server.register(id);
    let (report_session, session) = oneshot::channel();
    let (report_closed, closed) = oneshot::channel();
    let exchanging = async {
        let (mut reader, writer) = tokio::io::split(stream);
        let is_closed_here = tokio::select! {
            biased;
            () = wakers.aborted.notified() => false,
            // Before the writer, which then sends what this read has caused without being woken.
            () = read(&mut reader, &server, id, &wakers) => false,
            written = write(writer, &server, id, &wakers, report_session) => written.is_ok(),
        };
        server.unregister(id);
        let _ = report_closed.send(());
        if is_closed_here {
            let _ = tokio::time::timeout(LINGER, tokio::io::copy(&mut reader, &mut tokio::io::sink())).await;
        }
    };
    let watching = async {
        if let (Some(sessions), Some((client, local)), Ok(session)) = (session_end, addresses, session.await)
        {
            client_process::end_session_at_exit(&server, &sessions, id, session, (client, local), closed)
                .await;
        }
    };
    tokio::join!(exchanging, watching);
}

/// Returns when the client has closed the connection.
async fn read(
    reader: &mut (impl AsyncRead + Unpin),
    server: &SharedServer,
    id: ConnectionId,
    wakers: &ConnectionWakers,
) {
    let mut buffer = BytesMut::new();
    loop {
        if buffer.capacity() < READ_BYTES / 8 {
            buffer.reserve(READ_BYTES);
        }
        if !reader.read_buf(&mut buffer).await.is_ok_and(|bytes| bytes > 0) {
            // `echo ruok | nc` closes its half of the connection, and then reads the answer.
            if server.with(|core| core.is_closing(id)) {
                std::future::pending::<()>().await;
            }
            return;
        }
        if !server.with(|core| core.on_input(id, buffer.split())) {
            wakers.readable.notified().await;
        }
    }
}

/// Returns when the server has closed the connection. `report_session` gets the session before the client does.
async fn write(
    mut writer: impl AsyncWrite + Unpin,
    server: &SharedServer,
    id: ConnectionId,
    wakers: &ConnectionWakers,
    report_session: oneshot::Sender<(i64, i32)>,
) -> io::Result<()> {
    let mut report_session = Some(report_session);
    let mut buffer = ConnectionOutput::default();
    while let Some(has_more) =
        server.with(|core| core.take_output(id, &mut buffer).then(|| core.has_output(id)))
    {
        if buffer.is_empty() {
            wakers.writable.notified().await;
            continue;
        }
        if let Some(report) = report_session.take()
            && let Some(session) = server.with(|core| core.session_of(id))
        {
            let _ = report.send(session);
        }
        for slice in buffer.slices() {
            writer.write_all(slice).await?;
        }
        writer.flush().await?;
        buffer.clear();
        if has_more {
            tokio::task::yield_now().await;
        }
    }
    writer.shutdown().await
}
