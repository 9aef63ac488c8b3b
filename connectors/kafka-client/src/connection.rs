//! One connection to one broker: a request, then its answer. What is sent and when is decided by callers.

use crate::error::Error;
use crate::oauth::TokenSource;
use crate::sasl::{self, Sasl};
use crate::security;
use bytes::{BufMut, Bytes, BytesMut};
use holdfast_runtime::ByteStream;
use holdfast_runtime::tls::ClientTls;
use kafka_protocol::messages::{ApiVersionsRequest, RequestHeader, ResponseHeader};
use kafka_protocol::protocol::{
    Decodable, HeaderVersion, Request, StrBytes, VersionRange, encode_request_header_into_buffer,
};
use rustls::ClientConfig;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

/// Largest answer that is read: a fetch with `fetch.max.bytes` and one record above it, with room.
const ANSWER_BYTES_MAX: usize = 1 << 30;
/// Largest first answer. A TLS alert or a line of HTTP reads as a length of hundreds of megabytes.
const GREETING_BYTES_MAX: usize = 1 << 20;
/// Brokers close a connection after ten idle minutes, load balancers after four.
const IDLE_MAX: Duration = Duration::from_secs(180);

/// How brokers are reached.
#[derive(Clone, PartialEq, Eq)]
pub struct Settings {
    /// `host:port` of some brokers.
    pub bootstrap: Vec<String>,
    /// What brokers log.
    pub client_id: String,
    /// Time for an answer, and for opening a connection.
    pub request_timeout: Duration,
    /// TLS, if it is spoken.
    pub tls: Option<ClientTls>,
    /// The login, if there is one.
    pub sasl: Option<Sasl>,
}

impl Settings {
    /// As `security.protocol` names it.
    fn protocol(&self) -> &'static str {
        match (&self.tls, &self.sasl) {
            (None, None) => "PLAINTEXT",
            (None, Some(_)) => "SASL_PLAINTEXT",
            (Some(_), None) => "SSL",
            (Some(_), Some(_)) => "SASL_SSL",
        }
    }
}

/// Settings, with what the first connection has read or fetched for them.
pub(crate) struct Access {
    pub(crate) settings: Arc<Settings>,
    tls: Mutex<Option<Arc<ClientConfig>>>,
    /// A token, and when the next one is due.
    token: Mutex<Option<(String, Instant)>>,
}

impl Access {
    pub(crate) fn new(settings: Arc<Settings>) -> Self {
        Self {
            settings,
            tls: Mutex::default(),
            token: Mutex::default(),
        }
    }

    async fn tls(&self) -> Result<Option<Arc<ClientConfig>>, Error> {
        let mut config = self.tls.lock().await;
        if let (None, Some(tls)) = (&*config, &self.settings.tls) {
            *config = Some(Arc::new(security::load(tls.clone(), ClientTls::load).await?));
        }
        Ok(config.clone())
    }

    pub(crate) async fn token(&self, source: &TokenSource) -> Result<String, Error> {
        let mut kept = self.token.lock().await;
        if let Some((token, _)) = kept.as_ref().filter(|(_, due)| Instant::now() < *due) {
            return Ok(token.clone());
        }
        let asked = Instant::now();
        let (token, lifetime) = source.issue(self.settings.tls.as_ref()).await?;
        *kept = Some((token.clone(), asked + lifetime / 2));
        Ok(token)
    }
}

/// See the module. After an error it is of no further use.
pub(crate) struct Connection {
    io: Box<dyn ByteStream>,
    address: String,
    client_id: StrBytes,
    protocol: &'static str,
    versions: BTreeMap<i16, VersionRange>,
    correlation: i32,
    used: Instant,
    /// From when on a new connection, with a new login, takes its place.
    retires: Option<Instant>,
    muted_until: Instant,
}

impl Connection {
    /// Connects, asks which versions the broker speaks, and logs in.
    pub(crate) async fn open(address: &str, access: &Access) -> Result<Self, Error> {
        let settings = &access.settings;
        let tls = access.tls().await?;
        let origin = match settings.bootstrap.iter().any(|given| given == address) {
            true => "'properties.bootstrap.servers'",
            false => "the broker's advertised.listeners",
        };
        let opening = async {
            let stream = holdfast_runtime::connect(address).await.map_err(|e| {
                Error::Unreachable(format!(
                    "cannot connect to Kafka at {address} (from {origin}): {e}"
                ))
            })?;
            // Requests are written whole; waiting for more would only delay them.
            let _ = stream.set_nodelay();
            let mut connection = Self {
                io: security::wrap(tls, stream, address).await?,
                address: address.to_owned(),
                client_id: StrBytes::from_string(settings.client_id.clone()),
                protocol: settings.protocol(),
                versions: BTreeMap::new(),
                correlation: 0,
                used: Instant::now(),
                retires: None,
                muted_until: Instant::now(),
            };
            // Version 0 is understood by every broker, and has all that is asked for.
            for api in connection
                .exchange(&ApiVersionsRequest::default(), 0)
                .await?
                .api_keys
            {
                let (min, max) = (api.min_version, api.max_version);
                connection.versions.insert(api.api_key, VersionRange { min, max });
            }
            if let Some(sasl) = &settings.sasl {
                sasl::log_in(&mut connection, sasl, access).await?;
            }
            Ok(connection)
        };
        timeout(settings.request_timeout, opening).await.unwrap_or_else(|_| {
            Err(Error::Unreachable(format!(
                "Kafka at {address} (from {origin}) did not answer within {} s; does a listener there speak {}?",
                settings.request_timeout.as_secs_f64(),
                settings.protocol(),
            )))
        })
    }

    /// Sends a request and waits for its answer. `newest` is the newest version whose fields the caller fills in.
    pub(crate) async fn call<R: Request>(
        &mut self,
        request: &R,
        newest: i16,
        deadline: Duration,
    ) -> Result<R::Response, Error> {
        let version = self.version::<R>(newest)?;
        self.used = Instant::now();
        let answer = timeout(deadline, self.exchange(request, version)).await;
        answer.unwrap_or_else(|_| {
            let (address, seconds) = (&self.address, deadline.as_secs_f64());
            Err(Error::Unreachable(format!(
                "Kafka at {address} did not answer within {seconds} s"
            )))
        })
    }

    /// The broker closes the connection at the first request after this time (`connections.max.reauth.ms`).
    pub(crate) fn login_lasts(&mut self, lifetime: Duration) {
        self.retires = self.used.checked_add(lifetime / 4 * 3);
    }

    /// Whether the broker will take another request on it.
    pub(crate) fn is_fresh(&self) -> bool {
        self.used.elapsed() < IDLE_MAX && self.retires.is_none_or(|at| Instant::now() < at)
    }

    /// The broker reads no request for this long, to enforce a quota.
    pub(crate) fn mute(&mut self, throttle: Duration) {
        self.muted_until = Instant::now() + throttle;
    }

    pub(crate) fn is_muted(&self) -> bool {
        Instant::now() < self.muted_until
    }

    pub(crate) fn supports<R: Request>(&self) -> bool {
        self.version::<R>(i16::MAX).is_ok()
    }

    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    fn version<R: Request>(&self, newest: i16) -> Result<i16, Error> {
        let ours = VersionRange {
            min: R::VERSIONS.min,
            max: R::VERSIONS.max.min(newest),
        };
        let theirs = self.versions.get(&R::KEY);
        match theirs.map(|theirs| ours.intersect(theirs)) {
            Some(both) if !both.is_empty() => Ok(both.max),
            _ => Err(Error::Settings(format!(
                "Kafka at {} does not speak request {} in versions {} to {}; Holdfast needs Kafka 2.4 or later",
                self.address,
                R::KEY,
                ours.min,
                ours.max
            ))),
        }
    }

    async fn exchange<R: Request>(&mut self, request: &R, version: i16) -> Result<R::Response, Error> {
        self.correlation = self.correlation.wrapping_add(1);
        let header = RequestHeader::default()
            .with_request_api_key(R::KEY)
            .with_request_api_version(version)
            .with_correlation_id(self.correlation)
            .with_client_id(Some(self.client_id.clone()));
        let internal = |e| Error::Damaged(format!("a Kafka request cannot be written: {e}"));
        let mut out = BytesMut::new();
        out.put_i32(0);
        encode_request_header_into_buffer(&mut out, &header).map_err(internal)?;
        request.encode(&mut out, version).map_err(internal)?;
        let length = i32::try_from(out.len() - 4)
            .map_err(|_| Error::Damaged("a Kafka request is larger than 2 GiB".to_owned()))?;
        out[..4].copy_from_slice(&length.to_be_bytes());
        self.io.write_all(&out).await.map_err(|e| self.gone(&e))?;
        self.io.flush().await.map_err(|e| self.gone(&e))?;
        let mut answer = self.receive().await?;
        let strange = |e| {
            Error::Damaged(format!(
                "the answer of Kafka at {} cannot be read: {e}",
                self.address
            ))
        };
        let header =
            ResponseHeader::decode(&mut answer, R::Response::header_version(version)).map_err(strange)?;
        if header.correlation_id != self.correlation {
            return Err(Error::Damaged(format!(
                "Kafka at {} answered another request than the last one",
                self.address
            )));
        }
        R::Response::decode(&mut answer, version).map_err(strange)
    }

    async fn receive(&mut self) -> Result<Bytes, Error> {
        let length = self.io.read_i32().await.map_err(|e| self.gone(&e))?;
        let limit = if self.versions.is_empty() {
            GREETING_BYTES_MAX
        } else {
            ANSWER_BYTES_MAX
        };
        let length = usize::try_from(length)
            .ok()
            .filter(|length| *length <= limit)
            .ok_or_else(|| {
                Error::Damaged(format!(
                    "what answers at {} is no Kafka, or wants TLS ('properties.security.protocol')",
                    self.address
                ))
            })?;
        let mut answer = BytesMut::with_capacity(length);
        while answer.len() < length {
            let missing = length - answer.len();
            let read = (&mut self.io)
                .take(missing as u64)
                .read_buf(&mut answer)
                .await
                .map_err(|e| self.gone(&e))?;
            if read == 0 {
                return Err(self.gone(&std::io::ErrorKind::UnexpectedEof.into()));
            }
        }
        Ok(answer.freeze())
    }

    fn gone(&self, error: &std::io::Error) -> Error {
        let Self {
            address, protocol, ..
        } = self;
        if security::is_refusal(error) {
            return Error::Settings(format!(
                "no TLS with Kafka at {address}: {error}; if it wants a client's certificate, see 'properties.ssl.keystore.location'"
            ));
        }
        Error::Unreachable(match self.correlation {
            // A listener that wants a login tells its versions and then hangs up.
            1 | 2 => format!(
                "Kafka at {address} closes a new connection ({error}); does it speak {protocol} ('properties.security.protocol')?"
            ),
            _ => format!("the connection to Kafka at {address} is gone: {error}"),
        })
    }
}
