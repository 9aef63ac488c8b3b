//! PEM: certificates, and keys that are plain or encrypted in PKCS#8.

use super::asn1::children;
use super::{KeyStoreContents, KeyStoreError};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use der::asn1::AnyRef;
use der::{Decode, Encode};
use pkcs5::EncryptionScheme;

impl KeyStoreContents {
    /// Line ends do not count: scripts hold PEM on one line, with spaces or `\n` in their place.
    pub(super) fn read_pem(&mut self, text: &str, key_password: Option<&str>) -> Result<(), KeyStoreError> {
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
