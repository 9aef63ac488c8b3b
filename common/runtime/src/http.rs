//! Connections for clients of HTTP and gRPC, with TLS or without.

use crate::faults::{self, ConnectionPeer};
use crate::resolver::HostResolver;
use crate::tls::TlsContext;
use crate::{AddressBook, BoxFuture, ByteStream, NetStream};
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::rt::TokioIo;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tonic::codegen::http::Uri;
use tonic::codegen::{Service, StdError};

/// Dials `http://` addresses. Whether it speaks TLS depends on how it was made, never on the address.
#[derive(Clone)]
pub struct HttpDialer {
    tcp: HttpConnector<HostResolver>,
    tls: Option<Arc<TlsContext>>,
    deadline: Duration,
}

impl HttpDialer {
    /// `deadline` is for the TCP connection; the handshake has its own.
    #[must_use]
    pub fn new(tls: Option<Arc<TlsContext>>, deadline: Duration) -> Self {
        let mut tcp = HttpConnector::new_with_resolver(HostResolver);
        tcp.set_connect_timeout(Some(deadline));
        tcp.set_nodelay(true);
        Self { tcp, tls, deadline }
    }
}

impl Connection for NetStream {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl Connection for Box<dyn ByteStream> {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl Service<Uri> for HttpDialer {
    type Response = TokioIo<NetStream>;
    type Error = StdError;
    type Future = BoxFuture<'static, Result<TokioIo<NetStream>, StdError>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        self.tcp.poll_ready(cx).map_err(Into::into)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let (connecting, tls) = (self.tcp.call(uri.clone()), self.tls.clone());
        let deadline = self.deadline;
        Box::pin(async move {
            let addr = uri.authority().map(ToString::to_string).unwrap_or_default();
            faults::before_dialling(&addr).await;
            let host = uri.host().unwrap_or_default();
            let tcp = match AddressBook::with(host).zip(uri.port_u16()) {
                Some((names, port)) => {
                    let tcp = tokio::time::timeout(deadline, names.connect(host, port)).await;
                    let tcp = tcp.map_err(|_| std::io::Error::from(std::io::ErrorKind::TimedOut))??;
                    tcp.set_nodelay(true)?;
                    tcp
                }
                None => connecting.await?.into_inner(),
            };
            let stream = match tls {
                Some(tls) => tls.connect_to_coordinator(host, tcp).await?,
                None => NetStream::Tcp(tcp),
            };
            Ok(TokioIo::new(stream.gated(ConnectionPeer::Dialled(addr))))
        })
    }
}
