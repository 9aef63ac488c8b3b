//! Carries a connection to a coordinator's REST port through its RPC port, for a coordinator that reaches only the second.
//!
//! The tunnel copies bytes, and ends at the REST listener. So REST's own TLS, client certificates, tokens and limits apply as on
//! any connection, and a response streams. A REST port on loopback gets no tunnel from an RPC port that other machines
//! reach (ADR 0117).

use bytes::{Bytes, BytesMut};
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use holdfast_common::limits::CONNECT_DEADLINE;
use holdfast_proto::raft::TunnelData;
use holdfast_proto::raft::rest_tunnel_client::RestTunnelClient;
use holdfast_proto::raft::rest_tunnel_server::{RestTunnel, RestTunnelServer};
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::transport::Endpoint;
use tonic::{Request, Response, Status, Streaming};

/// The most bytes of one message. The receiving end runs on the threads of consensus, which it yields between messages.
const CHUNK_BYTES: usize = 32 << 10;
/// A silent tunnel is pinged after this time, and closed after as much again.
const KEEPALIVE: Duration = Duration::from_secs(5);

/// The receiving end of tunnels.
#[derive(Debug, Clone)]
pub(crate) struct RestTunnelExit {
    cluster_name: Arc<str>,
    /// `None` refuses all tunnels.
    rest: Option<SocketAddr>,
}

impl RestTunnelExit {
    /// `rest` is the address to which the REST listener is bound. `is_rpc_local`: no other machine reaches the RPC port.
    pub(crate) fn new(cluster_name: &str, rest: Option<SocketAddr>, is_rpc_local: bool) -> Self {
        // The internal certificate does not justify an exception: workers have it too.
        let offered = rest.filter(|bound| is_rpc_local || !bound.ip().to_canonical().is_loopback());
        Self {
            cluster_name: cluster_name.into(),
            rest: offered.map(address_to_dial),
        }
    }

    pub(crate) fn service(self) -> RestTunnelServer<Self> {
        RestTunnelServer::new(self)
    }
}

fn address_to_dial(bound: SocketAddr) -> SocketAddr {
    match bound {
        _ if !bound.ip().is_unspecified() => bound,
        SocketAddr::V4(_) => SocketAddr::from((Ipv4Addr::LOCALHOST, bound.port())),
        SocketAddr::V6(_) => SocketAddr::from((Ipv6Addr::LOCALHOST, bound.port())),
    }
}

#[tonic::async_trait]
impl RestTunnel for RestTunnelExit {
    type OpenStream = BoxStream<'static, Result<TunnelData, Status>>;

    async fn open(
        &self,
        request: Request<Streaming<TunnelData>>,
    ) -> Result<Response<Self::OpenStream>, Status> {
        let mut incoming = request.into_inner();
        let first = timeout(CONNECT_DEADLINE, incoming.message()).await;
        let first =
            first.map_err(|_| Status::deadline_exceeded("timed out waiting for the first message"))??;
        if first.is_none_or(|first| first.cluster_name != *self.cluster_name) {
            let reason = format!("the coordinator there belongs to cluster '{}'", self.cluster_name);
            return Err(Status::failed_precondition(reason));
        }
        let rest = self.rest.ok_or_else(|| {
            Status::failed_precondition(
                "its REST port listens only on loopback; set its 'rest.address' to an address that the other \
                 coordinators reach",
            )
        })?;
        let connecting = async {
            let tcp = timeout(CONNECT_DEADLINE, TcpStream::connect(rest)).await??;
            tcp.set_nodelay(true).map(|()| tcp)
        };
        let failed =
            |error: io::Error| Status::unavailable(format!("failed to connect to REST at {rest}: {error}"));
        let (reader, writer) = connecting.await.map_err(failed)?.into_split();
        tokio::spawn(write_messages(incoming, writer));
        Ok(Response::new(read_messages(reader).map(Ok).boxed()))
    }
}

/// Opens a connection to the REST port of the coordinator with this RPC address. Each tunnel has a connection of its own, so it
/// delays no message of consensus.
///
/// # Errors
/// If that coordinator is not reached in time, refuses, or runs release 0.5.0.
pub async fn open(rpc: &str, cluster_name: &str) -> io::Result<DuplexStream> {
    let endpoint = Endpoint::from_shared(format!("http://{rpc}")).map_err(io::Error::other)?;
    let endpoint = endpoint
        .http2_keep_alive_interval(KEEPALIVE)
        .keep_alive_timeout(KEEPALIVE);
    let mut client = RestTunnelClient::new(holdfast_runtime::channel(&endpoint));
    let (near, far) = tokio::io::duplex(CHUNK_BYTES);
    let (reader, writer) = tokio::io::split(far);
    let first = TunnelData {
        cluster_name: cluster_name.to_owned(),
        data: Bytes::new(),
    };
    let outgoing = stream::iter([first]).chain(read_messages(reader));
    let opened = timeout(CONNECT_DEADLINE * 2, client.open(outgoing)).await?;
    let incoming = opened.map_err(|status| io::Error::other(status.message().to_owned()))?;
    tokio::spawn(write_messages(incoming.into_inner(), writer));
    Ok(near)
}

/// A connection's bytes until its end. HTTP has lengths, and notices an end that an error has caused.
fn read_messages(
    reader: impl AsyncRead + Send + Unpin + 'static,
) -> impl Stream<Item = TunnelData> + Send + 'static {
    stream::unfold(reader, |mut reader| async move {
        let mut data = BytesMut::with_capacity(CHUNK_BYTES);
        reader.read_buf(&mut data).await.ok().filter(|bytes| *bytes > 0)?;
        let message = TunnelData {
            cluster_name: String::new(),
            data: data.freeze(),
        };
        Some((message, reader))
    })
}

async fn write_messages(mut messages: Streaming<TunnelData>, mut writer: impl AsyncWrite + Unpin) {
    while let Ok(Some(message)) = messages.message().await {
        if writer.write_all(&message.data).await.is_err() {
            break;
        }
    }
    // It fails only if the connection has ended already.
    let _ = writer.shutdown().await;
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use tokio::net::TcpListener;
    use tokio_stream::wrappers::TcpListenerStream;

    /// Serves an exit, and returns its RPC address.
    async fn serve(exit: RestTunnelExit) -> String {
        let rpc = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = rpc.local_addr().unwrap().to_string();
        let server = tonic::transport::Server::builder().add_service(exit.service());
        tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(rpc)));
        addr
    }

    #[test]
    fn a_rest_port_on_loopback_is_not_offered_to_other_machines() {
        let parse = |text: &str| text.parse::<SocketAddr>().unwrap();
        for (bound, is_rpc_local, expected) in [
            ("127.0.0.1:1", false, None),
            ("127.0.1.1:1", false, None),
            ("[::1]:1", false, None),
            ("[::ffff:127.0.0.1]:1", false, None),
            ("127.0.0.1:1", true, Some("127.0.0.1:1")),
            ("192.0.2.1:1", false, Some("192.0.2.1:1")),
            ("0.0.0.0:1", false, Some("127.0.0.1:1")),
            ("[::]:1", false, Some("[::1]:1")),
        ] {
            let exit = RestTunnelExit::new("test", Some(parse(bound)), is_rpc_local);
            assert_eq!(exit.rest, expected.map(parse), "{bound}");
        }
    }

    #[tokio::test]
    async fn a_tunnel_carries_bytes_and_their_end_unless_it_is_refused() {
        let rest = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let bound = rest.local_addr().ok();
        let closed = serve(RestTunnelExit::new("test", bound, false)).await;
        let refusal = open(&closed, "test").await.unwrap_err().to_string();
        assert!(refusal.contains("'rest.address'"), "{refusal}");
        let addr = serve(RestTunnelExit::new("test", bound, true)).await;
        let refusal = open(&addr, "other").await.unwrap_err().to_string();
        assert!(refusal.contains("cluster 'test'"), "{refusal}");

        let mut near = open(&addr, "test").await.unwrap();
        let (mut far, _) = rest.accept().await.unwrap();
        near.write_all(b"?").await.unwrap();
        assert_eq!(far.read_u8().await.unwrap(), b'?');
        let response = vec![7; 100 * CHUNK_BYTES];
        let sent = response.clone();
        tokio::spawn(async move { far.write_all(&sent).await });
        let mut received = Vec::new();
        near.read_to_end(&mut received).await.unwrap();
        assert!(received == response, "{} bytes", received.len());
    }
}
