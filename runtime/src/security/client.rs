//! TLS towards servers outside the cluster, such as databases and Kafka brokers. It accepts the certificates that their own
//! clients accept (`plain_certificate.rs`).

use super::plain_certificate::PlainCertificate;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{self, WebPkiSupportedAlgorithms, ring};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use std::sync::Arc;

/// How much of a server's certificate is checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServerCheck {
    /// Only that the server has its key.
    Nothing,
    /// It comes from a trusted authority, whatever host it names.
    Chain,
    /// It also names the host.
    ChainAndHost,
}

/// The authorities that this machine trusts.
#[must_use]
pub fn machine_authorities() -> Vec<CertificateDer<'static>> {
    rustls_native_certs::load_native_certs().certs
}

/// The settings of a client that trusts these certificates, and shows `identity` to a server that asks.
///
/// # Errors
/// If the library has no cipher for its own protocol versions.
pub fn config(
    check: ServerCheck,
    trusted: Vec<CertificateDer<'static>>,
    identity: Option<CertifiedKey>,
) -> Result<ClientConfig, rustls::Error> {
    let provider = Arc::new(ring::default_provider());
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(trusted.iter().cloned());
    let verifier = Verifier {
        check,
        roots,
        trusted,
        algorithms: provider.signature_verification_algorithms,
    };
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    Ok(match identity {
        Some(identity) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity))),
        None => builder.with_no_client_auth(),
    })
}

/// Checks as much of a certificate as `check` asks for.
#[derive(Debug)]
struct Verifier {
    check: ServerCheck,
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
        if self.check == ServerCheck::Nothing {
            return Ok(ServerCertVerified::assertion());
        }
        let checks_name = self.check == ServerCheck::ChainAndHost;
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
