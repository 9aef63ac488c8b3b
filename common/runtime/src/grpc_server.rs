//! The connections of a coordinator's RPC port, and which services each of them may call.

use crate::faults::ConnectionPeer;
use crate::net::{BoxFuture, Listener, NetStream};
use crate::security::{self, Endpoint, exposure};
use crate::tls::PeerRights;
use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response};
use tonic::codegen::tokio_stream::Stream;
use tonic::service::Routes;
use tonic::transport::server::Connected;

/// The services that a worker's key allows. All others need the cluster key.
const WORKER_SERVICES: &str = "/holdfast.control.v1.";

/// A connection that ends once its peer's key is retired, or plain text is no longer accepted.
pub struct RpcConnection {
    stream: NetStream,
    /// `None` once the peer is refused.
    rights: Option<PeerRights>,
    /// The number of changes to the process's trust at which `rights` were found.
    checked_at: u64,
}

/// The rights of a request's connection.
#[derive(Debug, Clone, Copy)]
pub struct RpcCallerRights(Option<PeerRights>);

impl RpcConnection {
    fn rights_of(stream: &NetStream) -> Option<PeerRights> {
        security::tls(Endpoint::Internal).map_or(Some(PeerRights::All), |tls| tls.rights_of(stream))
    }
}

impl Connected for RpcConnection {
    type ConnectInfo = RpcCallerRights;

    fn connect_info(&self) -> RpcCallerRights {
        RpcCallerRights(self.rights)
    }
}

impl AsyncRead for RpcConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let changes = exposure::trust_changes();
        if changes != self.checked_at {
            self.rights = Self::rights_of(&self.stream);
            self.checked_at = changes;
        }
        match self.rights {
            Some(_) => Pin::new(&mut self.stream).poll_read(cx, buf),
            None => Poll::Ready(Err(io::ErrorKind::PermissionDenied.into())),
        }
    }
}

impl AsyncWrite for RpcConnection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// The connections of a listener, for a gRPC server. It gets no errors: tonic would ask again at once, however long the process
/// is out of descriptors. They are passed to `refused`.
pub fn incoming(
    listener: Listener,
    refused: impl Fn(&io::Error) + Send + Sync + 'static,
) -> impl Stream<Item = io::Result<RpcConnection>> + Send {
    Incoming {
        accepting: None,
        listener: Arc::new(listener.with_tls(Endpoint::Internal)),
        refused: Arc::new(refused),
    }
}

struct Incoming<F> {
    accepting: Option<BoxFuture<'static, NetStream>>,
    listener: Arc<Listener>,
    refused: Arc<F>,
}

impl<F: Fn(&io::Error) + Send + Sync + 'static> Stream for Incoming<F> {
    type Item = io::Result<RpcConnection>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Self {
            accepting,
            listener,
            refused,
        } = self.get_mut();
        let next = accepting.get_or_insert_with(|| {
            let (listener, refused) = (Arc::clone(listener), Arc::clone(refused));
            Box::pin(async move { listener.next(|error| refused(error)).await })
        });
        let stream = ready!(next.as_mut().poll(cx)).gated(ConnectionPeer::Accepted);
        *accepting = None;
        // Without it small answers wait for others; one that is refused it is closed already.
        let _ = stream.set_nodelay();
        Poll::Ready(Some(Ok(RpcConnection {
            checked_at: exposure::trust_changes(),
            rights: RpcConnection::rights_of(&stream),
            stream,
        })))
    }
}

/// Services that serve only the connections of [`incoming`] with the right to call them.
#[derive(Clone)]
pub struct AuthorizedRoutes(pub Routes);

impl Service<Request<Body>> for AuthorizedRoutes {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let caller = request.extensions().get::<RpcCallerRights>();
        match caller.and_then(|caller| caller.0) {
            Some(PeerRights::All) => Box::pin(self.0.call(request)),
            Some(PeerRights::Worker) if request.uri().path().starts_with(WORKER_SERVICES) => {
                Box::pin(self.0.call(request))
            }
            _ => {
                let refusal =
                    Status::permission_denied("this service needs the cluster key, which is in join.token");
                Box::pin(std::future::ready(Ok(refusal.into_http())))
            }
        }
    }
}
