//! EC keys as Java stores them: without their public key, which `ring` requires. The key's certificate has it.

use super::asn1::{children, descend};
use super::{KeyStoreError, PUBLIC_KEY_FIELD, certificate_field};
use der::asn1::AnyRef;
use der::{Decode, Encode, Tag, TagNumber, Tagged};
use pkcs5::ObjectIdentifier;
use rustls::pki_types::PrivateKeyDer;

/// P-256 and P-384.
const SUPPORTED_CURVES: [ObjectIdentifier; 2] = [
    ObjectIdentifier::new_unwrap("1.2.840.10045.3.1.7"),
    ObjectIdentifier::new_unwrap("1.3.132.0.34"),
];
/// The optional last field of an `ECPrivateKey` (RFC 5915).
const PUBLIC_KEY_TAG: Tag = Tag::ContextSpecific {
    constructed: true,
    number: TagNumber(1),
};

/// A PKCS#8 key on a supported curve that lacks its public key.
pub(super) struct IncompleteEcKey<'a> {
    version: AnyRef<'a>,
    algorithm: AnyRef<'a>,
    /// The `ECPrivateKey`.
    private_key: AnyRef<'a>,
}

impl<'a> IncompleteEcKey<'a> {
    /// `None` for every other key.
    pub(super) fn parse(key: &'a [u8]) -> Option<Self> {
        let [version, algorithm, wrapped, ..] = children(AnyRef::from_der(key).ok()?).ok()?[..] else {
            return None;
        };
        let curve = descend(algorithm, &[1])
            .ok()?
            .decode_as::<ObjectIdentifier>()
            .ok()?;
        let private_key = AnyRef::from_der(wrapped.value()).ok()?;
        let has_public_key = children(private_key).ok()?.last()?.tag() == PUBLIC_KEY_TAG;
        (SUPPORTED_CURVES.contains(&curve) && !has_public_key).then_some(Self {
            version,
            algorithm,
            private_key,
        })
    }

    /// The key with a certificate's public key. `ring` rejects the result unless the two belong together.
    pub(super) fn with_public_key_of(
        &self,
        certificate: &[u8],
    ) -> Result<PrivateKeyDer<'static>, KeyStoreError> {
        let wrap = |tag: Tag, parts: &[&[u8]]| -> der::Result<Vec<u8>> {
            AnyRef::new(tag, &parts.concat())?.to_der()
        };
        let key_info = certificate_field(certificate, PUBLIC_KEY_FIELD).ok_or(KeyStoreError::Damaged)?;
        let point = descend(AnyRef::from_der(&key_info)?, &[1])?.to_der()?;
        let public_key = wrap(PUBLIC_KEY_TAG, &[&point])?;
        let pair = wrap(Tag::Sequence, &[self.private_key.value(), &public_key])?;
        let wrapped = wrap(Tag::OctetString, &[&pair])?;
        let key = wrap(
            Tag::Sequence,
            &[&self.version.to_der()?, &self.algorithm.to_der()?, &wrapped],
        )?;
        Ok(PrivateKeyDer::Pkcs8(key.into()))
    }
}
