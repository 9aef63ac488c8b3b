//! Java's JKS format.

use super::asn1::descend;
use super::{KeyStoreContents, KeyStoreError};
use der::Decode;
use der::asn1::AnyRef;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

const SHA1_BYTES: usize = 20;

impl KeyStoreContents {
    pub(super) fn read_jks(
        &mut self,
        bytes: &[u8],
        password: &str,
        key_password: Option<&str>,
    ) -> Result<(), KeyStoreError> {
        let rest = &mut &*bytes;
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
        // As in Java, what follows the checksum is ignored.
        let entries = &bytes[..bytes.len() - rest.len()];
        let checksum = take(rest, SHA1_BYTES)?;
        // The two words are part of the format. Java, too, reads certificates without a password.
        if !password.is_empty() && jks_hash(password, &[b"Mighty Aphrodite", entries].concat()) != checksum {
            return Err(KeyStoreError::Password);
        }
        Ok(())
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
