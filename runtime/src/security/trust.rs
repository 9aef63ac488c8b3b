//! Which certificates a door accepts. webpki checks chains and signatures; this adds Flink's ways: a self-signed certificate
//! that is its own truststore, fingerprints, and hosts that no certificate names.

use super::{SecurityError, keystore};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
};
use std::sync::Arc;

#[derive(Debug)]
pub(super) struct Trust {
    provider: Arc<CryptoProvider>,
    roots: Arc<RootCertStore>,
    webpki: Arc<dyn ClientCertVerifier>,
    listed: Vec<CertificateDer<'static>>,
    /// A peer with this process's own certificate is one of its cluster, at any address.
    own: Option<CertificateDer<'static>>,
    /// In small letters without colons. If there are any, no other certificate is accepted.
    fingerprints: Vec<String>,
    checks_host: bool,
}

impl Trust {
    pub(super) fn new(
        provider: Arc<CryptoProvider>,
        listed: Vec<CertificateDer<'static>>,
        own: Option<CertificateDer<'static>>,
        fingerprints: &str,
        checks_host: bool,
    ) -> Result<Self, SecurityError> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(listed.iter().cloned());
        let roots = Arc::new(roots);
        let webpki = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
            .build()
            .map_err(|e| SecurityError::setup(format!("{e}; name a truststore with certificates in it")))?;
        let fingerprints = fingerprints.to_ascii_lowercase().replace([':', ' '], "");
        let fingerprints = fingerprints.split_terminator(',').map(str::to_owned).collect();
        Ok(Self {
            provider,
            roots,
            webpki,
            listed,
            own,
            fingerprints,
            checks_host,
        })
    }

    /// Checks what every certificate must meet, and says whether this one is trusted without an authority.
    fn is_known(&self, certificate: &CertificateDer<'_>, now: UnixTime) -> Result<bool, Error> {
        let is_pinned = |algorithm| {
            let hash = digest(algorithm, certificate);
            let text = hash.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
            self.fingerprints.contains(&text)
        };
        if !(self.fingerprints.is_empty() || is_pinned(&SHA256) || is_pinned(&SHA1_FOR_LEGACY_USE_ONLY)) {
            return Err(CertificateError::ApplicationVerificationFailure.into());
        }
        let (from, until) = keystore::validity(certificate).ok_or(CertificateError::BadEncoding)?;
        if now.as_secs() < from.as_secs() {
            return Err(CertificateError::NotValidYet.into());
        }
        if now.as_secs() > until.as_secs() {
            return Err(CertificateError::Expired.into());
        }
        Ok(self
            .listed
            .iter()
            .chain(&self.own)
            .any(|known| known == certificate))
    }
}

/// Both sides prove in the same way that they have their certificate's key.
macro_rules! signatures_by_webpki {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.webpki
                .verify_tls12_signature(message, certificate, signature)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.webpki
                .verify_tls13_signature(message, certificate, signature)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.webpki.supported_verify_schemes()
        }
    };
}

impl ServerCertVerifier for Trust {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(certificate)?;
        if !self.is_known(certificate, now)? {
            let algorithms = self.provider.signature_verification_algorithms.all;
            verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, issuers, now, algorithms)?;
        }
        if self.checks_host && self.own.as_ref() != Some(certificate) {
            verify_server_name(&parsed, host)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    signatures_by_webpki!();
}

impl ClientCertVerifier for Trust {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.webpki.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        match self.is_known(certificate, now)? {
            true => Ok(ClientCertVerified::assertion()),
            false => self.webpki.verify_client_cert(certificate, issuers, now),
        }
    }

    signatures_by_webpki!();
}
