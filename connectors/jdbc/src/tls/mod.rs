//! How much a connection is protected, and the certificates for it.

mod plain;

use crate::{Cause, Error};
use plain::PlainCertificate;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{self, WebPkiSupportedAlgorithms, ring};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use std::io::Read;
use std::sync::Arc;

/// Several times the bundle of all public authorities.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// PostgreSQL's `sslmode`, from the weakest to the strongest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Mode {
    Disable,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

#[derive(Clone)]
pub(crate) struct Tls {
    pub mode: Mode,
    /// The file of trusted certificates; without it those of the machine count.
    pub authorities: Option<String>,
    /// The files of the client's certificate and key.
    pub identity: Option<(String, String)>,
}

fn unusable(what: &str, why: impl std::fmt::Display) -> Error {
    Error::new(Cause::Refused, format!("cannot use {what} for TLS: {why}"))
}

/// The remedy for a failed handshake, to be appended to its error.
pub(crate) fn advice(error: &rustls::Error) -> &'static str {
    use CertificateError::{BadSignature, NotValidForName, NotValidForNameContext, Other, UnknownIssuer};
    match error {
        rustls::Error::InvalidCertificate(UnknownIssuer | BadSignature) => {
            "; name the certificate of the server's authority in the URL's parameter sslrootcert"
        }
        rustls::Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. }) => {
            "; connect by a name that the server's certificate has, or add the host to its subjectAltName"
        }
        rustls::Error::InvalidCertificate(Other(_)) => {
            "; issue the server's certificate with the extensions basicConstraints=CA:FALSE and subjectAltName"
        }
        _ => "",
    }
}

pub(crate) fn read(path: &str) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    let read = std::fs::File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
    read.map(|_| bytes).map_err(|e| unusable(path, e))
}

fn certificates(path: &str) -> Result<Vec<CertificateDer<'static>>, Error> {
    let found: Option<Vec<_>> = CertificateDer::pem_slice_iter(&read(path)?)
        .map(Result::ok)
        .collect();
    found
        .filter(|found| !found.is_empty())
        .ok_or_else(|| unusable(path, "it holds no certificates as PEM"))
}

impl Tls {
    /// The trusted certificates; none if the mode checks nothing.
    pub(crate) fn trusted(&self) -> Result<Vec<CertificateDer<'static>>, Error> {
        match &self.authorities {
            _ if self.mode < Mode::VerifyCa => Ok(Vec::new()),
            Some(path) => certificates(path),
            None => Ok(rustls_native_certs::load_native_certs().certs),
        }
    }

    pub(crate) fn config(&self) -> Result<ClientConfig, Error> {
        let provider = Arc::new(ring::default_provider());
        let mut roots = RootCertStore::empty();
        let trusted = self.trusted()?;
        roots.add_parsable_certificates(trusted.iter().cloned());
        let verifier = Verifier {
            mode: self.mode,
            roots,
            trusted,
            algorithms: provider.signature_verification_algorithms,
        };
        let builder = ClientConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .map_err(|e| unusable("the protocol versions", e))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let Some((chain, key_path)) = &self.identity else {
            return Ok(builder.with_no_client_auth());
        };
        // PostgreSQL's driver wants keys as DER, so its users have them that way.
        let bytes = read(key_path)?;
        let key = PrivateKeyDer::from_pem_slice(&bytes).or_else(|_| PrivateKeyDer::try_from(bytes));
        let key = key.map_err(|_| unusable(key_path, "it holds no key without a password"))?;
        let key = provider.key_provider.load_private_key(key);
        let identity = CertifiedKey::new(certificates(chain)?, key.map_err(|e| unusable(key_path, e))?);
        // The other errors are those of a certificate of version 1, which the server may well accept.
        if let Err(error @ rustls::Error::InconsistentKeys(rustls::InconsistentKeys::KeyMismatch)) =
            identity.keys_match()
        {
            return Err(unusable(key_path, error));
        }
        Ok(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity))))
    }
}

/// Checks as much of a certificate as the mode asks for.
#[derive(Debug)]
struct Verifier {
    mode: Mode,
    roots: RootCertStore,
    /// The certificates that `roots` was made of.
    trusted: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.mode < Mode::VerifyCa {
            return Ok(ServerCertVerified::assertion());
        }
        let checks_name = self.mode == Mode::VerifyFull;
        let plain = PlainCertificate::parse(end_entity).filter(|plain| {
            plain.is_version_1() || plain.is_authority() || (checks_name && !plain.has_alternative_names())
        });
        match &plain {
            Some(plain) => plain.verify_chain(intermediates, &self.trusted, self.algorithms.all, now)?,
            None => verify_server_cert_signed_by_trust_anchor(
                &ParsedCertificate::try_from(end_entity)?,
                &self.roots,
                intermediates,
                now,
                self.algorithms.all,
            )?,
        }
        match plain.filter(|plain| !plain.has_alternative_names()) {
            _ if !checks_name => {}
            Some(plain) => plain.verify_common_name(server_name)?,
            None => verify_server_name(&ParsedCertificate::try_from(end_entity)?, server_name)?,
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let Some(plain) = PlainCertificate::parse(certificate).filter(PlainCertificate::is_version_1) else {
            return crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms);
        };
        let is_valid = self.algorithms.mapping.iter().any(|(scheme, algorithms)| {
            *scheme == signature.scheme && plain.has_signed(message, signature.signature(), algorithms)
        });
        match is_valid {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        match PlainCertificate::parse(certificate).filter(PlainCertificate::is_version_1) {
            Some(plain) => crypto::verify_tls13_signature_with_raw_key(
                message,
                &plain.public_key()?,
                signature,
                &self.algorithms,
            ),
            None => crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
