//! gRPC over the process's sockets.

use crate::net::{self, BoxFuture, Listener, SimulatedStream};
use crate::security;
use crate::tls::TlsContext;
use crate::{HttpDialer, simulated};
use holdfast_common::limits::CONNECT_DEADLINE;
use hyper_util::rt::TokioIo;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tonic::codegen::Service;
use tonic::codegen::http::Uri;
use tonic::codegen::tokio_stream::Stream;
use tonic::transport::server::Connected;
use tonic::transport::{Channel, Endpoint};

/// A channel that dials when it is first used.
#[must_use]
pub fn channel(endpoint: &Endpoint) -> Channel {
    channel_with(endpoint, security::tls(security::Endpoint::Internal))
}

/// As [`channel`], for a client that is not a process of the cluster and brings its own TLS.
#[must_use]
pub fn channel_with(endpoint: &Endpoint, tls: Option<Arc<TlsContext>>) -> Channel {
    match simulated() {
        Some(_) => endpoint.connect_with_connector_lazy(Dial),
        None => endpoint.connect_with_connector_lazy(HttpDialer::new(tls, CONNECT_DEADLINE)),
    }
}

impl Connected for net::NetStream {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

/// Dials over the simulated network.
#[derive(Clone)]
struct Dial;

impl Service<Uri> for Dial {
    type Response = TokioIo<SimulatedStream>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<TokioIo<SimulatedStream>>>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        Box::pin(async move {
            let addr = uri.authority().map(ToString::to_string).unwrap_or_default();
            let network = simulated().ok_or_else(|| io::Error::other("not in a simulator"))?;
            network
                .connect(addr)
                .await
                .map(|io| TokioIo::new(SimulatedStream(io)))
        })
    }
}

/// The connections of a listener, for a gRPC server. It gets no errors: tonic would ask again at once, however long the process
/// is out of descriptors. They are passed to `refused`.
pub fn incoming(
    listener: Listener,
    refused: impl Fn(&io::Error) + Send + Sync + 'static,
) -> impl Stream<Item = io::Result<net::NetStream>> + Send {
    Incoming {
        accepting: None,
        listener: Arc::new(listener.with_tls(security::Endpoint::Internal)),
        refused: Arc::new(refused),
    }
}

struct Incoming<F> {
    accepting: Option<BoxFuture<'static, net::NetStream>>,
    listener: Arc<Listener>,
    refused: Arc<F>,
}

impl<F: Fn(&io::Error) + Send + Sync + 'static> Stream for Incoming<F> {
    type Item = io::Result<net::NetStream>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let mut accepting = self.accepting.take().unwrap_or_else(|| {
            let (listener, refused) = (Arc::clone(&self.listener), Arc::clone(&self.refused));
            Box::pin(async move {
                let stream = listener.next(|error| refused(error)).await;
                // Without it small answers wait for others; one that is refused it is closed already.
                let _ = stream.set_nodelay();
                stream
            })
        });
        match accepting.as_mut().poll(cx) {
            Poll::Ready(stream) => Poll::Ready(Some(Ok(stream))),
            Poll::Pending => {
                self.accepting = Some(accepting);
                Poll::Pending
            }
        }
    }
}
