//! TLS towards brokers: loads the configuration and performs the handshake.

use crate::error::Error;
use holdfast_runtime::tls::ClientTlsError;
use holdfast_runtime::{ByteStream, NetStream};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use std::sync::Arc;
use tokio_rustls::TlsConnector;

/// Reads the stores off the IO pool: a file may be on a slow mount.
pub(crate) async fn load<S: Send + 'static, T: Send + 'static>(
    tls: S,
    read: fn(&S) -> Result<T, ClientTlsError>,
) -> Result<T, Error> {
    let loaded = holdfast_runtime::blocking(move || read(&tls)).await;
    let loaded = loaded.map_err(|e| Error::Unreachable(format!("failed to read the TLS stores: {e}")))?;
    loaded.map_err(|e| Error::Settings(e.to_string()))
}

/// Whether one side rejects the other's certificate or ciphers, which is not retriable.
pub(crate) fn is_tls_error(error: &std::io::Error) -> bool {
    error.get_ref().is_some_and(|e| e.is::<rustls::Error>())
}

pub(crate) async fn wrap(
    tls: Option<Arc<ClientConfig>>,
    stream: NetStream,
    address: &str,
) -> Result<Box<dyn ByteStream>, Error> {
    let Some(config) = tls else {
        return Ok(Box::new(stream));
    };
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let name = ServerName::try_from(host.to_owned())
        .map_err(|e| Error::Settings(format!("invalid TLS server name '{host}': {e}")))?;
    match TlsConnector::from(config).connect(name, stream).await {
        Ok(tls) => Ok(Box::new(tls)),
        Err(error) if is_tls_error(&error) => Err(Error::Settings(format!(
            "TLS handshake with Kafka at {address} failed: {error}; its certificate must name '{host}' and come \
             from an authority in 'properties.ssl.truststore.location'"
        ))),
        Err(error) => Err(Error::Unreachable(format!(
            "TLS handshake with Kafka at {address} failed: {error}; check that its listener uses TLS \
             ('properties.security.protocol')"
        ))),
    }
}
