//! What lies between the socket and the protocol: nothing, or TLS.

use crate::error::Error;
use holdfast_runtime::security::client::{self, ServerCheck};
use holdfast_runtime::security::keystore::{self, Contents};
use holdfast_runtime::{Io, Stream};
use rustls::ClientConfig;
use rustls::pki_types::{CertificateDer, ServerName};
use std::sync::Arc;
use tokio_rustls::TlsConnector;

/// Certificates, perhaps with a key.
#[derive(Clone, PartialEq, Eq)]
pub enum Store {
    /// PEM itself.
    Text(String),
    /// A file of PEM, JKS or PKCS#12, which is read before the first connection.
    File {
        /// Where it lies.
        path: String,
        /// Empty if it has none.
        password: String,
    },
}

/// What TLS is made of.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Tls {
    /// The authorities that are trusted; without it those of the machine.
    pub truststore: Option<Store>,
    /// Our certificate chain and key, where brokers want one.
    pub keystore: Option<Store>,
    /// The password of that key; empty if it has none.
    pub key_password: String,
    /// Whether the certificate may be of another host.
    pub any_host: bool,
}

fn wrong(what: &str, why: impl std::fmt::Display) -> Error {
    Error::Settings(format!("{what} cannot be used: {why}"))
}

impl Store {
    fn open(&self, role: &str, key_password: Option<&str>) -> Result<Contents, Error> {
        match self {
            Self::Text(pem) => keystore::open(pem.as_bytes(), "", key_password)
                .map_err(|e| wrong(&format!("the PEM in 'properties.ssl.{role}.*'"), e)),
            Self::File { path, password } => {
                let what = format!("the {role} {path}");
                let bytes = keystore::read(path).map_err(|e| wrong(&what, e))?;
                keystore::open(&bytes, password, key_password).map_err(|e| wrong(&what, e))
            }
        }
    }
}

impl Tls {
    /// Reads the stores.
    ///
    /// # Errors
    /// If one cannot be opened, or lacks what it is there for.
    pub fn load(&self) -> Result<ClientConfig, Error> {
        let trusted = trusted(self.truststore.as_ref(), self.truststore.is_none())?;
        if trusted.is_empty() {
            return Err(Error::Settings(
                "there are no trusted certificates: install the system's ca-certificates, or name a file with some in \
                 'properties.ssl.truststore.location'"
                    .to_owned(),
            ));
        }
        let check = match self.any_host {
            true => ServerCheck::Chain,
            false => ServerCheck::ChainAndHost,
        };
        let identity = self.keystore.as_ref().map(|store| {
            let contents = store.open("keystore", Some(&self.key_password))?;
            contents.identity().map_err(|e| wrong("the keystore", e))
        });
        client::config(check, trusted, identity.transpose()?).map_err(|e| wrong("TLS", e))
    }
}

/// An authorisation server has a public certificate, or one of the brokers' authority.
pub(crate) fn for_token_endpoint(tls: Option<&Tls>) -> Result<ClientConfig, Error> {
    let trusted = trusted(tls.and_then(|tls| tls.truststore.as_ref()), true)?;
    client::config(ServerCheck::ChainAndHost, trusted, None).map_err(|e| wrong("TLS", e))
}

fn trusted(truststore: Option<&Store>, of_machine: bool) -> Result<Vec<CertificateDer<'static>>, Error> {
    let mut trusted = match truststore {
        Some(store) => store.open("truststore", None)?.certificates,
        None => Vec::new(),
    };
    if of_machine {
        trusted.extend(client::machine_authorities());
    }
    Ok(trusted)
}

/// Whether one side does not accept the other's certificate or ciphers, which is no passing trouble.
pub(crate) fn is_refusal(error: &std::io::Error) -> bool {
    error.get_ref().is_some_and(|e| e.is::<rustls::Error>())
}

pub(crate) async fn wrap(
    tls: Option<Arc<ClientConfig>>,
    stream: Stream,
    address: &str,
) -> Result<Box<dyn Io>, Error> {
    let Some(config) = tls else {
        return Ok(Box::new(stream));
    };
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let name = ServerName::try_from(host.to_owned())
        .map_err(|e| Error::Settings(format!("'{host}' cannot have a certificate: {e}")))?;
    match TlsConnector::from(config).connect(name, stream).await {
        Ok(tls) => Ok(Box::new(tls)),
        Err(error) if is_refusal(&error) => Err(Error::Settings(format!(
            "no TLS with Kafka at {address}: {error}; its certificate must name '{host}' and come from an authority in \
             'properties.ssl.truststore.location'"
        ))),
        Err(error) => Err(Error::Unreachable(format!(
            "no TLS with Kafka at {address}: {error}; does it speak TLS ('properties.security.protocol')?"
        ))),
    }
}
