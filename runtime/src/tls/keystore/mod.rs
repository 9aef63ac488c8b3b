//! Certificates and keys from PEM, JKS and PKCS#12. The content tells the kind, as in Java, where a file called `.jks` is
//! usually PKCS#12. The crate `pkcs5` decrypts; libraries for whole stores would add fifty crates to the build.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use der::asn1::{AnyRef, GeneralizedTime, UtcTime};
use der::{Decode, Encode, Reader, SliceReader};
use pkcs5::{EncryptionScheme, ObjectIdentifier};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use std::io::{self, Read};
use std::time::Duration;

/// A store with all public authorities has some 200 KiB.
const STORE_BYTES_MAX: u64 = 16 << 20;
const JKS_MAGIC: &[u8] = b"\xfe\xed\xfe\xed";
const SHA1_BYTES: usize = 20;
const ENCRYPTED_DATA: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.7.6");
const KEY_BAG: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.12.10.1.1");
const SHROUDED_KEY_BAG: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.12.10.1.2");
const CERTIFICATE_BAG: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.12.10.1.3");

/// Why a store does not open.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum KeyStoreError {
    /// Its bytes make no sense.
    #[error("it is damaged, or not in PEM, JKS or PKCS#12 format")]
    Damaged,
    /// It does not decrypt.
    #[error("its password is wrong or missing")]
    Password,
    /// It uses DES or RC2.
    #[error(
        "it is encrypted with an old cipher instead of AES; write it anew with a current `keytool -importkeystore` or `openssl pkcs8 -topk8`"
    )]
    Cipher,
    /// A keystore has no key.
    #[error("it has no private key")]
    NoKey,
    /// The key is of a type that rustls cannot sign with.
    #[error(transparent)]
    UnsupportedKey(rustls::Error),
    /// No certificate matches the key.
    #[error("it has no certificate for its key")]
    NoCertificate,
}

impl From<der::Error> for KeyStoreError {
    fn from(_: der::Error) -> Self {
        Self::Damaged
    }
}

/// What a store holds: all certificates, and its first key.
#[derive(Default)]
pub struct KeyStoreContents {
    /// In the store's order.
    pub certificates: Vec<CertificateDer<'static>>,
    /// Decrypted.
    pub key: Option<PrivateKeyDer<'static>>,
}

/// The bytes of a store's file.
///
/// # Errors
/// Those of the operating system, and for what is not a regular file: opening a pipe could wait for ever.
pub fn read(path: &str) -> io::Result<Vec<u8>> {
    if !std::fs::metadata(path)?.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    let mut bytes = Vec::new();
    std::fs::File::open(path)?
        .take(STORE_BYTES_MAX)
        .read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Opens a store. Without a `key_password` keys are skipped.
///
/// # Errors
/// See [`KeyStoreError`].
pub fn open(
    bytes: &[u8],
    password: &str,
    key_password: Option<&str>,
) -> Result<KeyStoreContents, KeyStoreError> {
    let mut contents = KeyStoreContents::default();
    let text = String::from_utf8_lossy(bytes);
    if bytes.starts_with(JKS_MAGIC) {
        contents.read_jks(bytes, password, key_password)?;
    } else if text.contains("-----BEGIN ") {
        contents.read_pem(&text, key_password)?;
    } else {
        contents.read_pkcs12(bytes, password, key_password)?;
    }
    Ok(contents)
}

impl KeyStoreContents {
    /// The key with its certificate and that one's issuers.
    ///
    /// # Errors
    /// What the store lacks.
    pub fn identity(&self) -> Result<CertifiedKey, KeyStoreError> {
        let key = self.key.as_ref().ok_or(KeyStoreError::NoKey)?;
        let key =
            rustls::crypto::ring::sign::any_supported_type(key).map_err(KeyStoreError::UnsupportedKey)?;
        let chain = key
            .public_key()
            .map(|public| self.chain(&public))
            .unwrap_or_default();
        if chain.is_empty() {
            return Err(KeyStoreError::NoCertificate);
        }
        Ok(CertifiedKey::new(chain, key))
    }

    fn set_key(&mut self, der: Vec<u8>) -> Result<(), KeyStoreError> {
        self.key = Some(PrivateKeyDer::try_from(der).map_err(|_| KeyStoreError::Damaged)?);
        Ok(())
    }

    /// Line ends do not count: scripts hold PEM on one line, with spaces or `\n` in their place.
    fn read_pem(&mut self, text: &str, key_password: Option<&str>) -> Result<(), KeyStoreError> {
        for block in text.replace("\\n", "\n").split("-----BEGIN ").skip(1) {
            let (label, rest) = block.split_once("-----").ok_or(KeyStoreError::Damaged)?;
            let (body, _) = rest.split_once("-----END ").ok_or(KeyStoreError::Damaged)?;
            if body.contains("DEK-Info") {
                return Err(KeyStoreError::Cipher);
            }
            let der = STANDARD
                .decode(body.split_whitespace().collect::<String>())
                .map_err(|_| KeyStoreError::Damaged)?;
            match (label, key_password.filter(|_| self.key.is_none())) {
                ("CERTIFICATE", _) => self.certificates.push(der.into()),
                ("ENCRYPTED PRIVATE KEY", Some(password)) => {
                    self.set_key(decrypt(AnyRef::from_der(&der)?, password)?)?
                }
                (_, Some(_)) if label.ends_with("PRIVATE KEY") => self.set_key(der)?,
                _ => {}
            }
        }
        Ok(())
    }

    /// RFC 7292. The store's MAC is not checked: a wrong password shows when a part is decrypted.
    fn read_pkcs12(
        &mut self,
        bytes: &[u8],
        password: &str,
        key_password: Option<&str>,
    ) -> Result<(), KeyStoreError> {
        // PFX, authSafe, [0], OCTET STRING, AuthenticatedSafe.
        for part in children(descend(AnyRef::from_der(bytes)?, &[1, 1, 0, 0])?)? {
            let content = descend(part, &[1, 0])?;
            let bags = match kind(part)? == ENCRYPTED_DATA {
                true => decrypt(descend(content, &[1])?, password)?,
                false => content.value().to_vec(),
            };
            for bag in children(AnyRef::from_der(&bags)?)? {
                let (kind, value) = (kind(bag)?, descend(bag, &[1, 0])?);
                match key_password.filter(|_| self.key.is_none()) {
                    _ if kind == CERTIFICATE_BAG => self
                        .certificates
                        .push(descend(value, &[1, 0])?.value().to_vec().into()),
                    Some(password) if kind == SHROUDED_KEY_BAG => self.set_key(decrypt(value, password)?)?,
                    Some(_) if kind == KEY_BAG => self.set_key(value.to_der()?)?,
                    _ => {}
                }
            }
        }
        Ok(())
    }

    fn read_jks(
        &mut self,
        bytes: &[u8],
        password: &str,
        key_password: Option<&str>,
    ) -> Result<(), KeyStoreError> {
        let (mut rest, checksum) = bytes
            .split_last_chunk::<SHA1_BYTES>()
            .ok_or(KeyStoreError::Damaged)?;
        // The two words are part of the format. Java, too, reads certificates without a password.
        if !password.is_empty() && jks_hash(password, &[b"Mighty Aphrodite", rest].concat()) != checksum {
            return Err(KeyStoreError::Password);
        }
        let rest = &mut rest;
        let _magic_and_version = take(rest, 8)?;
        for _ in 0..number(rest, 4)? {
            let has_key = number(rest, 4)? == 1;
            let (_alias, _date) = (sized(rest, 2)?, take(rest, 8)?);
            let mut certificates = 1;
            if has_key {
                let protected = sized(rest, 4)?;
                if let Some(password) = key_password.filter(|_| self.key.is_none()) {
                    self.set_key(jks_key(protected, password)?)?;
                }
                certificates = number(rest, 4)?;
            }
            for _ in 0..certificates {
                let _kind = sized(rest, 2)?;
                self.certificates.push(sized(rest, 4)?.to_vec().into());
            }
        }
        Ok(())
    }

    /// The certificate of a public key, followed by its issuers. Stores hold them in any order, among others.
    fn chain(&self, public_key: &[u8]) -> Vec<CertificateDer<'static>> {
        let find = |field, wanted: &[u8]| {
            self.certificates
                .iter()
                .find(|c| certificate_field(c, field).is_some_and(|found| found == wanted))
        };
        let (issuer, subject, key) = (2, 4, 5);
        let mut chain = Vec::new();
        let mut next = find(key, public_key);
        while let Some(certificate) = next.filter(|c| !chain.contains(*c)) {
            chain.push(certificate.clone());
            next = certificate_field(certificate, issuer).and_then(|name| find(subject, &name));
        }
        chain
    }
}

/// The first and the last moment of a certificate, since the epoch.
pub(super) fn validity(certificate: &[u8]) -> Option<(Duration, Duration)> {
    let field = certificate_field(certificate, 3)?;
    let moment = |index| {
        let time = descend(AnyRef::from_der(&field).ok()?, &[index]).ok()?;
        let short = time.decode_as::<UtcTime>().map(|at| at.to_unix_duration());
        short
            .or_else(|_| {
                time.decode_as::<GeneralizedTime>()
                    .map(|at| at.to_unix_duration())
            })
            .ok()
    };
    moment(0).zip(moment(1))
}

pub(crate) fn date(since_epoch: Duration) -> der::DateTime {
    der::DateTime::from_unix_duration(since_epoch).unwrap_or(der::DateTime::INFINITY)
}

/// A field of an X.509 certificate, counted from its serial number; a version may precede that.
fn certificate_field(certificate: &[u8], field: usize) -> Option<Vec<u8>> {
    let signed = descend(AnyRef::from_der(certificate).ok()?, &[0]).ok()?;
    let has_version = signed.value().first() == Some(&0xa0);
    descend(signed, &[field + usize::from(has_version)])
        .ok()?
        .to_der()
        .ok()
}

fn children(parent: AnyRef<'_>) -> Result<Vec<AnyRef<'_>>, KeyStoreError> {
    let mut reader = SliceReader::new(parent.value())?;
    let mut children = Vec::new();
    while !reader.is_finished() {
        children.push(AnyRef::decode(&mut reader)?);
    }
    Ok(children)
}

fn descend<'a>(from: AnyRef<'a>, path: &[usize]) -> Result<AnyRef<'a>, KeyStoreError> {
    path.iter().try_fold(from, |parent, index| {
        children(parent)?
            .get(*index)
            .copied()
            .ok_or(KeyStoreError::Damaged)
    })
}

fn kind(sequence: AnyRef<'_>) -> Result<ObjectIdentifier, KeyStoreError> {
    Ok(descend(sequence, &[0])?.decode_as::<ObjectIdentifier>()?)
}

/// Decrypts a sequence that ends with an algorithm and what it has encrypted.
fn decrypt(sequence: AnyRef<'_>, password: &str) -> Result<Vec<u8>, KeyStoreError> {
    let [.., algorithm, encrypted] = children(sequence)?[..] else {
        return Err(KeyStoreError::Damaged);
    };
    let scheme = EncryptionScheme::from_der(&algorithm.to_der()?).map_err(|_| KeyStoreError::Cipher)?;
    match scheme.decrypt(password, encrypted.value()) {
        // One wrong password in 256 leaves a valid padding.
        Ok(plain) if AnyRef::from_der(&plain).is_ok() => Ok(plain),
        Err(pkcs5::Error::UnsupportedAlgorithm { .. } | pkcs5::Error::NoPbes1CryptSupport) => {
            Err(KeyStoreError::Cipher)
        }
        _ => Err(KeyStoreError::Password),
    }
}

fn take<'a>(rest: &mut &'a [u8], length: usize) -> Result<&'a [u8], KeyStoreError> {
    rest.split_off(..length).ok_or(KeyStoreError::Damaged)
}

fn number(rest: &mut &[u8], bytes: usize) -> Result<usize, KeyStoreError> {
    Ok(take(rest, bytes)?
        .iter()
        .fold(0, |sum, byte| (sum << 8) | usize::from(*byte)))
}

fn sized<'a>(rest: &mut &'a [u8], length_bytes: usize) -> Result<&'a [u8], KeyStoreError> {
    let length = number(rest, length_bytes)?;
    take(rest, length)
}

fn jks_hash(password: &str, bytes: &[u8]) -> Vec<u8> {
    let mut input: Vec<u8> = password.encode_utf16().flat_map(u16::to_be_bytes).collect();
    input.extend_from_slice(bytes);
    digest(&SHA1_FOR_LEGACY_USE_ONLY, &input).as_ref().to_vec()
}

/// JKS keeps a salt, the key under a chain of hashes that begins at the salt, and a hash of the key.
fn jks_key(protected: &[u8], password: &str) -> Result<Vec<u8>, KeyStoreError> {
    let mut rest = descend(AnyRef::from_der(protected)?, &[1])?.value();
    let mut mask = take(&mut rest, SHA1_BYTES)?.to_vec();
    let (masked, checksum) = rest
        .split_last_chunk::<SHA1_BYTES>()
        .ok_or(KeyStoreError::Damaged)?;
    let mut key = Vec::new();
    for block in masked.chunks(SHA1_BYTES) {
        mask = jks_hash(password, &mask);
        key.extend(block.iter().zip(&mask).map(|(byte, mask)| byte ^ mask));
    }
    (jks_hash(password, &key) == checksum)
        .then_some(key)
        .ok_or(KeyStoreError::Password)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn pem_is_read_whatever_became_of_its_line_ends() {
        for end in ["\n", "\r\n", " ", "\\n"] {
            let pem = [
                "-----BEGIN CERTIFICATE-----",
                "AQID",
                "BA==",
                "-----END CERTIFICATE-----",
                "",
            ]
            .join(end);
            let contents = open(pem.repeat(2).as_bytes(), "", None).unwrap();
            assert_eq!(
                contents.certificates,
                vec![CertificateDer::from(vec![1, 2, 3, 4]); 2]
            );
        }
    }

    #[test]
    fn invalid_stores_are_rejected() {
        let endless = [JKS_MAGIC, &[0xff; 40]].concat();
        for bytes in [
            &b""[..],
            b"text",
            b"\x30\x03\x02\x01\x03",
            b"-----BEGIN CERTIFICATE",
            JKS_MAGIC,
            &endless,
        ] {
            assert_eq!(open(bytes, "", Some("")).err(), Some(KeyStoreError::Damaged));
        }
    }
}
