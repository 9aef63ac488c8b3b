//! The certificate verifier. webpki checks chains and signatures; a policy adds what each kind of peer needs.
//!
//! - A cluster process or REST client may also present a certificate that is itself in the truststore, or this
//!   process's own. Its fingerprint must match, if one is pinned.
//! - An external server may also present what libpq accepts (`legacy_certificate.rs`).

use super::keystore;
use super::legacy_certificate::LegacyCertificate;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, VerifierBuilderError, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
};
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

#[derive(Debug)]
pub(super) struct CertificateVerifier {
    check: ServerCheck,
    roots: Arc<RootCertStore>,
    /// The certificates that `roots` was built from.
    trusted: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
    /// `None` for external servers.
    cluster: Option<ClusterPolicy>,
}

/// Flink's rules for `security.ssl.*`.
#[derive(Debug)]
struct ClusterPolicy {
    client_chains: Arc<dyn ClientCertVerifier>,
    /// A peer with this process's own certificate belongs to its cluster, at any address.
    own: Option<CertificateDer<'static>>,
    /// Lower case, without colons. If there are any, no other certificate is accepted.
    fingerprints: Vec<String>,
}

impl CertificateVerifier {
    pub(super) fn for_external_server(check: ServerCheck, trusted: Vec<CertificateDer<'static>>) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());
        Self {
            check,
            roots: Arc::new(roots),
            trusted,
            algorithms: super::crypto_provider().signature_verification_algorithms,
            cluster: None,
        }
    }

    pub(super) fn for_cluster(
        trusted: Vec<CertificateDer<'static>>,
        own: Option<CertificateDer<'static>>,
        fingerprints: &str,
        checks_host: bool,
    ) -> Result<Self, VerifierBuilderError> {
        let check = if checks_host {
            ServerCheck::ChainAndHost
        } else {
            ServerCheck::Chain
        };
        let mut verifier = Self::for_external_server(check, trusted);
        let client_chains =
            WebPkiClientVerifier::builder_with_provider(verifier.roots.clone(), super::crypto_provider());
        let fingerprints = fingerprints.to_ascii_lowercase().replace([':', ' '], "");
        verifier.cluster = Some(ClusterPolicy {
            client_chains: client_chains.build()?,
            own,
            fingerprints: fingerprints.split_terminator(',').map(str::to_owned).collect(),
        });
        Ok(verifier)
    }

    /// Checks a cluster peer's fingerprint and validity period, and returns whether it is trusted without an authority.
    fn is_trusted_directly(&self, certificate: &CertificateDer<'_>, now: UnixTime) -> Result<bool, Error> {
        let Some(ClusterPolicy {
            own, fingerprints, ..
        }) = &self.cluster
        else {
            return Ok(false);
        };
        let is_pinned = |algorithm| {
            let hash = digest(algorithm, certificate);
            let text = hash.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
            fingerprints.contains(&text)
        };
        if !(fingerprints.is_empty() || is_pinned(&SHA256) || is_pinned(&SHA1_FOR_LEGACY_USE_ONLY)) {
            return Err(CertificateError::ApplicationVerificationFailure.into());
        }
        let (from, until) = keystore::validity(certificate).ok_or(CertificateError::BadEncoding)?;
        if now.as_secs() < from.as_secs() {
            return Err(CertificateError::NotValidYet.into());
        }
        if now.as_secs() > until.as_secs() {
            return Err(CertificateError::Expired.into());
        }
        Ok(self.trusted.iter().chain(own).any(|known| known == certificate))
    }

    fn checks_host(&self, certificate: &CertificateDer<'_>) -> bool {
        let own = self.cluster.as_ref().and_then(|cluster| cluster.own.as_ref());
        self.check == ServerCheck::ChainAndHost && own != Some(certificate)
    }

    /// The legacy rules never apply to cluster peers.
    fn parse_legacy(&self, certificate: &CertificateDer<'_>) -> Option<LegacyCertificate> {
        self.cluster
            .is_none()
            .then(|| LegacyCertificate::parse(certificate))?
    }

    fn as_version_1(&self, certificate: &CertificateDer<'_>) -> Option<LegacyCertificate> {
        self.parse_legacy(certificate)
            .filter(LegacyCertificate::is_version_1)
    }
}

impl ServerCertVerifier for CertificateVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.check == ServerCheck::Nothing {
            return Ok(ServerCertVerified::assertion());
        }
        let checks_host = self.checks_host(certificate);
        let legacy = self.parse_legacy(certificate).filter(|legacy| {
            legacy.is_version_1() || legacy.is_authority() || (checks_host && !legacy.has_alternative_names())
        });
        let algorithms = self.algorithms.all;
        if let Some(legacy) = &legacy {
            legacy.verify_chain(intermediates, &self.trusted, algorithms, now)?;
        } else {
            let parsed = ParsedCertificate::try_from(certificate)?;
            if !self.is_trusted_directly(certificate, now)? {
                verify_server_cert_signed_by_trust_anchor(
                    &parsed,
                    &self.roots,
                    intermediates,
                    now,
                    algorithms,
                )?;
            }
        }
        match legacy.filter(|legacy| !legacy.has_alternative_names()) {
            _ if !checks_host => {}
            Some(legacy) => legacy.verify_common_name(host)?,
            None => verify_server_name(&ParsedCertificate::try_from(certificate)?, host)?,
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(legacy) = self.as_version_1(certificate) else {
            return crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms);
        };
        let is_valid = self.algorithms.mapping.iter().any(|(scheme, algorithms)| {
            *scheme == signature.scheme && legacy.has_signed(message, signature.signature(), algorithms)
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
    ) -> Result<HandshakeSignatureValid, Error> {
        match self.as_version_1(certificate) {
            Some(legacy) => crypto::verify_tls13_signature_with_raw_key(
                message,
                &legacy.public_key()?,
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

impl ClientCertVerifier for CertificateVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.cluster
            .as_ref()
            .map_or(&[], |cluster| cluster.client_chains.root_hint_subjects())
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        // Only the cluster's ports accept clients.
        let cluster = self.cluster.as_ref().ok_or(CertificateError::UnknownIssuer)?;
        match self.is_trusted_directly(certificate, now)? {
            true => Ok(ClientCertVerified::assertion()),
            false => cluster
                .client_chains
                .verify_client_cert(certificate, intermediates, now),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        ServerCertVerifier::verify_tls12_signature(self, message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        ServerCertVerifier::verify_tls13_signature(self, message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests;
