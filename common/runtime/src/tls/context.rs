//! The TLS context of one endpoint, for both accepting and connecting.

use super::configs::{LoadedConfig, StoreFiles};
use super::issued::{IssuedTls, OwnCertificate};
use crate::security::keys::KeyRing;
use crate::security::{self, Endpoint, SecurityError, exposure};
use crate::{ByteStream, NetStream};
use holdfast_common::config::address::bare;
use holdfast_common::config::{Configuration, options};
use holdfast_common::limits::CONNECT_DEADLINE;
use parking_lot::Mutex;
use rustls::pki_types::{ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier as _;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// At most one failed handshake is logged per interval, so that unauthenticated peers cannot flood the log.
const HANDSHAKE_LOG_INTERVAL: Duration = Duration::from_secs(10);
/// A peer with an expired certificate counts for so long after its last attempt. It tries again within seconds.
const EXPIRED_PEER_AGE_MAX: Duration = Duration::from_secs(15);

/// What the peer of an internal connection may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PeerRights {
    /// It has the cluster key, or the cluster does not distinguish its processes.
    All,
    Worker,
}

/// The certificate that is shown at an endpoint, and those that are accepted there.
pub struct TlsContext {
    pub(crate) endpoint: Endpoint,
    pub(crate) is_mutual: bool,
    /// The certificates follow from the cluster's key alone.
    pub(crate) is_issued: bool,
    config: Configuration,
    loaded: Mutex<LoadedConfig>,
    last_logged: Mutex<Option<Instant>>,
    /// When a peer last showed an expired certificate, and its host.
    expired_peer: Mutex<Option<(Instant, String)>>,
}

impl TlsContext {
    fn new(
        endpoint: Endpoint,
        config: &Configuration,
        stores: Option<StoreFiles>,
        issued: Option<IssuedTls>,
    ) -> Result<Arc<Self>, SecurityError> {
        let is_mutual = match endpoint {
            Endpoint::Internal => true,
            Endpoint::Rest => config.get(&options::SSL_REST_MUTUAL)?,
            Endpoint::ZooKeeper => config.get(&options::SSL_ZOOKEEPER_MUTUAL)?,
        };
        Ok(Arc::new(Self {
            endpoint,
            is_mutual,
            is_issued: stores.is_none(),
            config: config.clone(),
            loaded: Mutex::new(LoadedConfig::new(endpoint, is_mutual, config, stores, issued)?),
            last_logged: Mutex::default(),
            expired_peer: Mutex::default(),
        }))
    }

    /// Reads the files that the settings name for an endpoint.
    ///
    /// # Errors
    /// If one cannot be used, or the own certificate is not valid now.
    pub fn load(endpoint: Endpoint, config: &Configuration) -> Result<Arc<Self>, SecurityError> {
        Self::new(endpoint, config, Some(StoreFiles::read(config, endpoint)?), None)
    }

    /// For a client that trusts only the cluster of these keys.
    ///
    /// # Errors
    /// If they are tokens, and the endpoint needs a certificate.
    pub fn of_keys(endpoint: Endpoint, keys: &KeyRing) -> Result<Arc<Self>, SecurityError> {
        let issued = IssuedTls::new(keys, OwnCertificate::of_client(endpoint, keys), UnixTime::now())?;
        Self::new(endpoint, &Configuration::new(), None, Some(issued))
    }

    /// For a client with a process's settings, if they give the endpoint certificates or a key.
    ///
    /// # Errors
    /// As [`Self::load`].
    pub fn if_enabled(
        endpoint: Endpoint,
        config: &Configuration,
    ) -> Result<Option<Arc<Self>>, SecurityError> {
        let keys = security::configured_keys(config)?;
        let own = keys
            .as_ref()
            .map(|keys| (keys, OwnCertificate::of_client(endpoint, keys)));
        Self::of_process(endpoint, config, own)
    }

    /// `None` if the endpoint is plain. ZooKeeper's clients know nothing of the key.
    pub(crate) fn of_process(
        endpoint: Endpoint,
        config: &Configuration,
        own: Option<(&KeyRing, OwnCertificate)>,
    ) -> Result<Option<Arc<Self>>, SecurityError> {
        let (has_stores, uses_key) = match endpoint {
            Endpoint::Internal => {
                let has_stores = config.get(&options::SSL_INTERNAL)?;
                (has_stores, !has_stores)
            }
            Endpoint::Rest => (config.get(&options::SSL_REST)?, true),
            Endpoint::ZooKeeper => (config.is_set(options::ZOOKEEPER_SECURE_PORT.info.key), false),
        };
        let stores = has_stores
            .then(|| StoreFiles::read(config, endpoint))
            .transpose()?;
        let issue = |(keys, own)| IssuedTls::new(keys, own, UnixTime::now());
        let issued = own.filter(|_| uses_key).map(issue).transpose()?;
        (stores.is_some() || issued.is_some())
            .then(|| Self::new(endpoint, config, stores, issued))
            .transpose()
    }

    /// Renews an issued certificate that is old at `now`. Compares the files' contents: Kubernetes renews a Secret by swapping
    /// links.
    pub(crate) fn reload(&self, keys: Option<&KeyRing>, now: UnixTime) -> Result<(), SecurityError> {
        let read = || StoreFiles::read(&self.config, self.endpoint);
        let stores = (!self.is_issued).then(read).transpose()?;
        let issued = self.loaded.lock().issued.clone();
        let renew = |(issued, keys): (&IssuedTls, _)| issued.renewed(keys, now);
        let renewed = issued.as_ref().zip(keys).map(renew).transpose()?.flatten();
        if renewed.is_some() || self.loaded.lock().stores != stores {
            let issued = renewed.or(issued);
            let loaded = LoadedConfig::new(self.endpoint, self.is_mutual, &self.config, stores, issued)?;
            *self.loaded.lock() = loaded;
            tracing::info!("reloaded the {} certificates", self.endpoint.name());
        }
        Ok(())
    }

    /// Whether the endpoint also serves and dials peers that have no key.
    #[must_use]
    pub fn accepts_plain_text(&self) -> bool {
        self.is_issued && exposure::is_key_optional()
    }

    /// What the peer of an established connection may do by the present keys; `None` if it is no longer accepted.
    pub(crate) fn rights_of(&self, stream: &NetStream) -> Option<PeerRights> {
        let NetStream::Tls(stream) = stream.ungated() else {
            return self.accepts_plain_text().then_some(PeerRights::All);
        };
        let issued = self.loaded.lock().issued.clone();
        let Some(issued) = issued else {
            return Some(PeerRights::All);
        };
        let (certificate, intermediates) = stream.get_ref().1.peer_certificates()?.split_first()?;
        let verifiers = [
            (issued.coordinators, PeerRights::All),
            (issued.peers, PeerRights::Worker),
        ];
        verifiers.into_iter().find_map(|(verifier, rights)| {
            let verified = verifier.verify_client_cert(certificate, intermediates, UnixTime::now());
            verified.ok().map(|_| rights)
        })
    }

    pub(crate) fn expires_ms(&self) -> Option<u64> {
        self.loaded.lock().expires.map(|at| at.as_secs() * 1000)
    }

    pub(crate) fn acceptor(&self) -> Option<TlsAcceptor> {
        self.loaded.lock().server.clone().map(TlsAcceptor::from)
    }

    /// The dialling side's handshake. Where plain text is accepted, a peer without TLS is dialled again.
    pub(crate) async fn connect(&self, host: &str, tcp: TcpStream) -> io::Result<NetStream> {
        tcp.set_nodelay(true)?;
        let peer = tcp.peer_addr()?;
        match self.handshake(host, tcp).await {
            Ok(stream) => Ok(NetStream::Tls(Box::new(stream.into()))),
            Err(error) if self.falls_back_after(&error) => {
                let tcp = tokio::time::timeout(CONNECT_DEADLINE, TcpStream::connect(peer)).await??;
                tcp.set_nodelay(true)?;
                Ok(NetStream::Tcp(tcp))
            }
            Err(error) => Err(error),
        }
    }

    /// Whether the peer has only gone away. With the cluster's key, a mismatch ends otherwise.
    pub(crate) fn is_cut(&self, error: &io::Error) -> bool {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
        self.is_issued && matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof)
    }

    fn falls_back_after(&self, error: &io::Error) -> bool {
        self.accepts_plain_text()
            && error.kind() != io::ErrorKind::TimedOut
            && !is_certificate_rejection(error)
    }

    /// As [`Self::connect`], and refuses a worker at a coordinator's address.
    pub(crate) async fn connect_to_coordinator(&self, host: &str, tcp: TcpStream) -> io::Result<NetStream> {
        let stream = self.connect(host, tcp).await?;
        match self.endpoint != Endpoint::Internal || self.rights_of(&stream) == Some(PeerRights::All) {
            true => Ok(stream),
            false => Err(io::Error::other(
                "the process there has no coordinator's certificate",
            )),
        }
    }

    /// The dialling side's handshake with `host`, over a stream that is no socket.
    ///
    /// # Errors
    /// If the handshake fails or times out.
    pub async fn connect_over(
        &self,
        host: &str,
        stream: Box<dyn ByteStream>,
    ) -> io::Result<Box<dyn ByteStream>> {
        Ok(Box::new(self.handshake(host, stream).await?))
    }

    async fn handshake<S: ByteStream>(
        &self,
        host: &str,
        stream: S,
    ) -> io::Result<tokio_rustls::client::TlsStream<S>> {
        let name = ServerName::try_from(bare(host).to_owned()).map_err(io::Error::other)?;
        let connector = TlsConnector::from(self.loaded.lock().client.clone());
        tokio::time::timeout(CONNECT_DEADLINE, connector.connect(name, stream))
            .await
            .map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "the TLS handshake timed out"))?
            .inspect_err(|error| {
                self.note_if_expired(host, error);
                if !self.falls_back_after(error) && !self.is_cut(error) {
                    self.log_failed_handshake(host, error);
                }
            })
    }

    /// Remembers a peer whose handshake has failed because its certificate has expired.
    pub(crate) fn note_if_expired(&self, host: &str, error: &io::Error) {
        use rustls::CertificateError::{Expired, ExpiredContext};
        let cause = error.get_ref().and_then(|inner| inner.downcast_ref());
        if let Some(rustls::Error::InvalidCertificate(Expired | ExpiredContext { .. })) = cause {
            *self.expired_peer.lock() = Some((Instant::now(), host.to_owned()));
        }
    }

    pub(crate) fn expired_peer(&self) -> Option<String> {
        let (at, host) = self.expired_peer.lock().clone()?;
        (at.elapsed() < EXPIRED_PEER_AGE_MAX).then_some(host)
    }

    pub(crate) fn log_failed_handshake(&self, peer: &str, error: &dyn std::fmt::Display) {
        let mut last = self.last_logged.lock();
        if last.is_none_or(|at| at.elapsed() > HANDSHAKE_LOG_INTERVAL) {
            *last = Some(Instant::now());
            drop(last);
            let settings = match self.is_issued {
                true => options::KEY_FILE.info.key.to_owned(),
                false => format!("security.ssl.{}.*", self.endpoint.name()),
            };
            tracing::warn!(peer, %error, "a TLS handshake failed: compare '{settings}' on both sides");
        }
    }
}

/// Whether a request failed because one side refuses the other's certificate, so that it had no effect. In TLS 1.3 a client
/// learns of that only after it has sent the request.
#[must_use]
pub fn is_certificate_rejection(error: &(dyn std::error::Error + 'static)) -> bool {
    use rustls::AlertDescription::{
        AccessDenied, BadCertificate, CertificateExpired, CertificateRequired, DecryptError, UnknownCA,
    };
    let inner = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
    match inner.and_then(|inner| inner.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(_)) => true,
        Some(rustls::Error::AlertReceived(alert)) => [
            AccessDenied,
            BadCertificate,
            CertificateExpired,
            CertificateRequired,
            DecryptError,
            UnknownCA,
        ]
        .contains(alert),
        _ => error.source().is_some_and(is_certificate_rejection),
    }
}
