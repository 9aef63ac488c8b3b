//! Certificates from plain `openssl` commands, which libpq accepts and rustls's verifier does not: those of version 1, those
//! that are marked as an authority, and those that name their host only in the subject.
//!
//! Chains are checked as RFC 5280, section 6 says, with one simplification: a chain with name constraints or any other
//! critical extension that is not checked here is refused.

use rustls::pki_types::{
    CertificateDer, ServerName, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::{CertificateError, Error};
use std::net::IpAddr;
use x509_cert::der::oid::{AssociatedOid, ObjectIdentifier};
use x509_cert::der::{Any, Decode, Encode};
use x509_cert::ext::pkix::{BasicConstraints, ExtendedKeyUsage, KeyUsage, NameConstraints, SubjectAltName};
use x509_cert::spki::AlgorithmIdentifierOwned;
use x509_cert::{Certificate, Version};

/// As in rustls's verifier.
const INTERMEDIATES_MAX: u8 = 6;
const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");
const SERVER_AUTH: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.5.5.7.3.1");

type Algorithms<'a> = &'a [&'static dyn SignatureVerificationAlgorithm];

#[derive(Debug, PartialEq, Eq)]
pub(super) struct LegacyCertificate(Certificate);

/// rustls names an algorithm by the contents of its identifier.
fn is_algorithm(identifier: &AlgorithmIdentifierOwned, contents: &[u8]) -> bool {
    Any::encode_from(identifier).is_ok_and(|encoded| encoded.value() == contents)
}

impl LegacyCertificate {
    pub(super) fn parse(der: &CertificateDer<'_>) -> Option<Self> {
        Certificate::from_der(der).ok().map(Self)
    }

    /// rustls cannot even read the key of such a certificate.
    pub(super) fn is_version_1(&self) -> bool {
        self.0.tbs_certificate.version == Version::V1
    }

    pub(super) fn public_key(&self) -> Result<SubjectPublicKeyInfoDer<'static>, Error> {
        let encoded = self.0.tbs_certificate.subject_public_key_info.to_der();
        Ok(encoded.map_err(|_| CertificateError::BadEncoding)?.into())
    }

    fn extension<'a, T: Decode<'a> + AssociatedOid>(&'a self) -> Option<T> {
        Some(self.0.tbs_certificate.get().ok()??.1)
    }

    fn extension_ids(&self) -> impl Iterator<Item = (ObjectIdentifier, bool)> {
        let extensions = self.0.tbs_certificate.extensions.iter().flatten();
        extensions.map(|extension| (extension.extn_id, extension.critical))
    }

    fn has_extension<T: AssociatedOid>(&self) -> bool {
        self.extension_ids().any(|(id, _)| id == T::OID)
    }

    pub(super) fn is_authority(&self) -> bool {
        self.extension::<BasicConstraints>()
            .is_some_and(|constraints| constraints.ca)
    }

    pub(super) fn has_alternative_names(&self) -> bool {
        self.has_extension::<SubjectAltName>()
    }

    /// Whether this certificate's key has made the signature, by one of the algorithms.
    pub(super) fn has_signed(&self, message: &[u8], signature: &[u8], algorithms: Algorithms<'_>) -> bool {
        let key = &self.0.tbs_certificate.subject_public_key_info;
        algorithms.iter().any(|algorithm| {
            is_algorithm(&key.algorithm, &algorithm.public_key_alg_id())
                && algorithm
                    .verify_signature(key.subject_public_key.raw_bytes(), message, signature)
                    .is_ok()
        })
    }

    fn has_issued(&self, other: &Self, algorithms: Algorithms<'_>) -> bool {
        let mut algorithms = algorithms.to_vec();
        algorithms
            .retain(|algorithm| is_algorithm(&other.0.signature_algorithm, &algorithm.signature_alg_id()));
        let signed = &other.0.tbs_certificate;
        signed.issuer == self.0.tbs_certificate.subject
            && signed
                .to_der()
                .is_ok_and(|message| self.has_signed(&message, other.0.signature.raw_bytes(), &algorithms))
    }

    /// Whether it may issue certificates with so many authorities between it and the server's.
    fn may_issue(&self, authorities_below: u8) -> bool {
        let allows_depth = |constraints: BasicConstraints| {
            constraints.ca
                && constraints
                    .path_len_constraint
                    .is_none_or(|max| authorities_below <= max)
        };
        self.extension().is_some_and(allows_depth)
            && (!self.has_extension::<KeyUsage>()
                || self
                    .extension()
                    .is_some_and(|usage: KeyUsage| usage.key_cert_sign()))
    }

    /// What every certificate of a server's chain must satisfy.
    fn check(&self, now: UnixTime) -> Result<(), CertificateError> {
        let validity = self.0.tbs_certificate.validity;
        if now.as_secs() < validity.not_before.to_unix_duration().as_secs() {
            return Err(CertificateError::NotValidYet);
        }
        if now.as_secs() > validity.not_after.to_unix_duration().as_secs() {
            return Err(CertificateError::Expired);
        }
        let known = [
            BasicConstraints::OID,
            KeyUsage::OID,
            ExtendedKeyUsage::OID,
            SubjectAltName::OID,
        ];
        let is_unchecked =
            |(id, is_critical)| id == NameConstraints::OID || (is_critical && !known.contains(&id));
        if self.extension_ids().any(is_unchecked) {
            return Err(CertificateError::UnhandledCriticalExtension);
        }
        let serves = |usage: ExtendedKeyUsage| usage.0.contains(&SERVER_AUTH);
        if self.has_extension::<ExtendedKeyUsage>() && !self.extension().is_some_and(serves) {
            return Err(CertificateError::InvalidPurpose);
        }
        Ok(())
    }

    /// Checks that it is trusted itself, or issued by a trusted certificate, directly or through `intermediates`.
    pub(super) fn verify_chain(
        &self,
        intermediates: &[CertificateDer<'_>],
        trusted: &[CertificateDer<'_>],
        algorithms: Algorithms<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let intermediates = intermediates.iter().take(INTERMEDIATES_MAX.into());
        let intermediates: Vec<_> = intermediates.filter_map(Self::parse).collect();
        let trusted: Vec<_> = trusted.iter().filter_map(Self::parse).collect();
        let mut current = self;
        for depth in 0..=INTERMEDIATES_MAX {
            current.check(now)?;
            if trusted.contains(current) {
                return Ok(());
            }
            // Version 1 cannot mark an authority. Such a certificate is one if it is trusted and signed by itself.
            let is_root = |root: &Self| root.is_version_1() && root.has_issued(root, algorithms);
            let roots = trusted
                .iter()
                .filter(|root| root.may_issue(depth) || is_root(root));
            let others = intermediates.iter().filter(|other| other.may_issue(depth));
            match roots
                .chain(others)
                .find(|issuer| issuer.has_issued(current, algorithms))
            {
                Some(issuer) if trusted.contains(issuer) => return Ok(issuer.check(now)?),
                Some(issuer) => current = issuer,
                None => break,
            }
        }
        Err(CertificateError::UnknownIssuer.into())
    }

    /// Compares the host with the subject's first common name, in which `*.` means one label, as libpq does.
    pub(super) fn verify_common_name(&self, server: &ServerName<'_>) -> Result<(), Error> {
        let subject = &self.0.tbs_certificate.subject;
        let mut attributes = subject.0.iter().flat_map(|part| part.0.iter());
        let name = attributes.find(|attribute| attribute.oid == COMMON_NAME);
        let name = name
            .and_then(|name| str::from_utf8(name.value.value()).ok())
            .unwrap_or_default();
        let is_match = match server {
            ServerName::IpAddress(address) => name.parse() == Ok(IpAddr::from(*address)),
            ServerName::DnsName(host) => match (name.strip_prefix("*."), host.as_ref().split_once('.')) {
                (Some(domain), Some((_, rest))) => domain.eq_ignore_ascii_case(rest),
                _ => name.eq_ignore_ascii_case(host.as_ref()),
            },
            _ => false,
        };
        is_match
            .then_some(())
            .ok_or(CertificateError::NotValidForName.into())
    }
}
