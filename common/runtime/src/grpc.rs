//! gRPC's clients over the process's sockets.

use crate::net::{BoxFuture, SimulatedStream};
use crate::security;
use crate::tls::TlsContext;
use crate::{HttpDialer, simulated};
use holdfast_common::limits::CONNECT_DEADLINE;
use hyper_util::rt::TokioIo;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use tonic::codegen::Service;
use tonic::codegen::http::Uri;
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
