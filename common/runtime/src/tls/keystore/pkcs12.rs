//! PKCS#12 (RFC 7292), with AES, 3DES or RC2. The crate `p12-keystore` decrypts and parses the bags.
//!
//! That crate opens a whole file with one password, but Java and Flink allow a key to have its own. So each part of the file is
//! passed to it separately, without the MAC: a wrong password shows when a part is decrypted.

use super::asn1::{children, descend};
use super::{KeyStoreContents, KeyStoreError};
use der::asn1::AnyRef;
use der::{Decode, Encode, SliceReader, Tagged};
use p12_keystore::Pkcs12Archive;
use p12_keystore::error::Error;
use pkcs5::pbes2::PBES2_OID;
use pkcs5::{EncryptionScheme, ObjectIdentifier};

/// The type of a part that is encrypted as a whole, with the store's password. Keys are encrypted one by one in other parts.
const ENCRYPTED_DATA: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.7.6");

impl KeyStoreContents {
    pub(super) fn read_pkcs12(
        &mut self,
        bytes: &[u8],
        password: &str,
        key_password: Option<&str>,
    ) -> Result<(), KeyStoreError> {
        // As in Java, what follows the store is ignored: editors and secret managers append a newline.
        let file = AnyRef::decode(&mut SliceReader::new(bytes)?)?;
        // PFX, authSafe, [0], OCTET STRING, AuthenticatedSafe.
        for part in children(descend(file, &[1, 1, 0, 0])?)? {
            let is_encrypted = descend(part, &[0])?.decode_as::<ObjectIdentifier>()? == ENCRYPTED_DATA;
            let key_password = key_password.filter(|_| self.key.is_none());
            let part_password = key_password.filter(|_| !is_encrypted).unwrap_or(password);
            let archive = Pkcs12Archive::from_pkcs12(&with_only(file, part)?, part_password);
            let archive = match archive.map_err(|error| classify(&error, part, is_encrypted)) {
                // A key that is not needed.
                Err(KeyStoreError::Password | KeyStoreError::Cipher)
                    if !is_encrypted && key_password.is_none() =>
                {
                    continue;
                }
                archive => archive?,
            };
            let certificates = archive.certs.iter().map(|bag| bag.cert.as_der().to_vec().into());
            self.certificates.extend(certificates);
            if let Some(bag) = archive.keys.first().filter(|_| key_password.is_some()) {
                self.set_key(bag.key.as_der().to_vec())?;
            }
        }
        Ok(())
    }
}

/// A PKCS#12 file with one part of `file`, and no MAC.
fn with_only(file: AnyRef<'_>, part: AnyRef<'_>) -> Result<Vec<u8>, KeyStoreError> {
    let wrap = |path: &[usize], content: &[u8]| -> Result<Vec<u8>, KeyStoreError> {
        Ok(AnyRef::new(descend(file, path)?.tag(), content)?.to_der()?)
    };
    let parts = wrap(&[1, 1, 0, 0], &part.to_der()?)?;
    let content = wrap(&[1, 1], &wrap(&[1, 1, 0], &parts)?)?;
    let auth_safe = wrap(&[1], &[descend(file, &[1, 0])?.to_der()?, content].concat())?;
    wrap(&[], &[descend(file, &[0])?.to_der()?, auth_safe].concat())
}

/// Whether a part names a cipher under PBES2 that `pkcs5` lacks, such as 3DES. `p12-keystore` reports that with the same error
/// as a wrong password.
fn has_unsupported_cipher(part: AnyRef<'_>, is_encrypted: bool) -> bool {
    let is_unsupported = |algorithm: AnyRef<'_>| -> Result<bool, KeyStoreError> {
        let is_pbes2 = descend(algorithm, &[0])?.decode_as::<ObjectIdentifier>()? == PBES2_OID;
        Ok(is_pbes2 && EncryptionScheme::from_der(&algorithm.to_der()?).is_err())
    };
    if is_encrypted {
        // [0], EncryptedData, EncryptedContentInfo, its algorithm.
        return descend(part, &[1, 0, 1, 1]).and_then(is_unsupported) == Ok(true);
    }
    // [0], OCTET STRING, SafeContents; and in each bag [0], EncryptedPrivateKeyInfo, its algorithm.
    let bags = descend(part, &[1, 0, 0]).and_then(children).unwrap_or_default();
    bags.into_iter()
        .any(|bag| descend(bag, &[1, 0, 0]).and_then(is_unsupported) == Ok(true))
}

fn classify(error: &Error, part: AnyRef<'_>, is_encrypted: bool) -> KeyStoreError {
    match error {
        _ if has_unsupported_cipher(part, is_encrypted) => KeyStoreError::Cipher,
        Error::UnsupportedEncryptionScheme => KeyStoreError::Cipher,
        // One wrong password in 256 leaves a valid padding, and fails only when the result is parsed.
        Error::UnpadError | Error::Pkcs5Error(_) | Error::DerError(_) | Error::InvalidPrivateKey => {
            KeyStoreError::Password
        }
        _ => KeyStoreError::Damaged,
    }
}
