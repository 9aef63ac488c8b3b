//! What lies between the socket and the protocol: nothing, or TLS.

use crate::error::Error;
use holdfast_runtime::security::keystore::{self, Contents};
use holdfast_runtime::{Io, Stream};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::SingleCertAndKey;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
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
        let provider = Arc::new(ring::default_provider());
        let roots = roots(self.truststore.as_ref(), self.truststore.is_none())?;
        if roots.is_empty() {
            return Err(Error::Settings(
                "there are no trusted certificates: install the system's ca-certificates, or name a file with some in \
                 'properties.ssl.truststore.location'"
                    .to_owned(),
            ));
        }
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider.clone())
            .build()
            .map_err(|e| wrong("the trusted certificates", e))?;
        let builder = match self.any_host {
            false => builder()?.with_webpki_verifier(verifier),
            true => builder()?
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(AnyHost { verifier, provider })),
        };
        let Some(store) = &self.keystore else {
            return Ok(builder.with_no_client_auth());
        };
        let contents = store.open("keystore", Some(&self.key_password))?;
        let identity = SingleCertAndKey::from(contents.identity().map_err(|e| wrong("the keystore", e))?);
        Ok(builder.with_client_cert_resolver(Arc::new(identity)))
    }
}

fn builder() -> Result<rustls::ConfigBuilder<ClientConfig, rustls::WantsVerifier>, Error> {
    ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(|e| wrong("TLS", e))
}

/// An authorisation server has a public certificate, or one of the brokers' authority.
pub(crate) fn for_token_endpoint(tls: Option<&Tls>) -> Result<ClientConfig, Error> {
    let roots = roots(tls.and_then(|tls| tls.truststore.as_ref()), true)?;
    Ok(builder()?.with_root_certificates(roots).with_no_client_auth())
}

fn roots(truststore: Option<&Store>, of_machine: bool) -> Result<RootCertStore, Error> {
    let mut roots = RootCertStore::empty();
    if let Some(store) = truststore {
        roots.add_parsable_certificates(store.open("truststore", None)?.certificates);
    }
    if of_machine {
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    }
    Ok(roots)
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

/// For an empty `ssl.endpoint.identification.algorithm`: the certificate must be good, whatever host it names.
#[derive(Debug)]
struct AnyHost {
    verifier: Arc<WebPkiServerVerifier>,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for AnyHost {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let verdict =
            self.verifier
                .verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now);
        match verdict {
            Err(rustls::Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => Ok(ServerCertVerified::assertion()),
            verdict => verdict,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verifier
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.verifier
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider
            .signature_verification_algorithms
            .supported_schemes()
    }
}
