//! The cluster key, and what HKDF-SHA256 derives from it: two certificate authorities, the workers' key and the REST tokens
//! (docs/internals/adr/0121). The labels and the format of a line are stored data: they never change.

use super::SecurityError;
use crate::tls::keystore;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use holdfast_common::config::file::decode;
use rcgen::KeyPair;
use ring::digest::{SHA256, digest};
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::rand::{SecureRandom as _, SystemRandom};
use ring::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair};
use std::path::Path;

/// How every line of a key file begins.
const LINE_PREFIX: &str = "holdfast-";
const SECRET_BYTES: usize = 32;
/// An uncompressed point of P-256.
const PUBLIC_KEY_BYTES: usize = 65;

/// What a key allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyKind {
    /// Everything. The other kinds are derived from it, and do not lead back to it.
    Cluster,
    /// To be a worker.
    Worker,
    /// Every REST request but those of joining machines.
    Admin,
    /// To read over REST.
    ReadOnly,
}

impl KeyKind {
    /// The strongest first.
    pub const ALL: [Self; 4] = [Self::Cluster, Self::Worker, Self::Admin, Self::ReadOnly];

    fn word(self) -> &'static str {
        match self {
            Self::Cluster => "cluster",
            Self::Worker => "worker",
            Self::Admin => "admin",
            Self::ReadOnly => "read-only",
        }
    }

    /// The name under which `holdfast key create` writes it.
    #[must_use]
    pub fn file_name(self) -> &'static str {
        match self {
            Self::Cluster => "join.token",
            Self::Worker => "worker.token",
            Self::Admin => "admin.token",
            Self::ReadOnly => "read-only.token",
        }
    }
}

/// Why a text has no usable key.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error("it has no key; copy the file that `holdfast init` or `holdfast key create` has written")]
    Empty,
    /// The number is counted from 1.
    #[error(
        "line {0} is not a Holdfast key, or is cut short; copy the whole file that `holdfast init` or `holdfast key create` \
         has written"
    )]
    InvalidLine(usize),
    #[error("it has keys of different kinds; keep only those of one kind")]
    MixedKinds,
    /// The key is too weak for its use.
    #[error("it is the cluster's {}, but this process needs its {}", found.file_name(), needed.file_name())]
    WrongKind { found: KeyKind, needed: KeyKind },
    #[error("failed to derive a key")]
    Derivation,
    #[error("failed to issue a certificate: {0}")]
    Certificate(#[from] rcgen::Error),
}

impl From<ring::error::Unspecified> for KeyError {
    fn from(_: ring::error::Unspecified) -> Self {
        Self::Derivation
    }
}

fn hkdf(secret: &[u8], label: &str) -> Result<[u8; SECRET_BYTES], KeyError> {
    let mut derived = [0; SECRET_BYTES];
    let key = Salt::new(HKDF_SHA256, b"holdfast").extract(secret);
    key.expand(&[label.as_bytes()], HKDF_SHA256)?.fill(&mut derived)?;
    Ok(derived)
}

/// The P-256 key whose private scalar is derived with this label. Browsers accept no Ed25519.
#[expect(deprecated, reason = "ring has no other way from a scalar to its public key")]
fn key_pair(secret: &[u8], label: &str) -> Result<KeyPair, KeyError> {
    let scalar = ring::test::rand::FixedSliceRandom {
        bytes: &hkdf(secret, label)?,
    };
    let pkcs8 = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, &scalar)?;
    Ok(KeyPair::try_from(pkcs8.as_ref())?)
}

/// One line of a key file.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct ClusterSecret {
    kind: KeyKind,
    line: String,
    secret: Vec<u8>,
    /// The public key of the coordinators' authority. It proves the cluster to the holder of a derived key.
    pub(crate) authority: Vec<u8>,
    /// Its bearer token for REST, from which no certificate follows.
    bearer: String,
}

impl ClusterSecret {
    fn parse(line: &str) -> Option<Self> {
        let rest = line.strip_prefix(LINE_PREFIX)?;
        let split = |kind: KeyKind| Some((kind, rest.strip_prefix(kind.word())?.strip_prefix('-')?));
        let (kind, body) = KeyKind::ALL.into_iter().find_map(split)?;
        let (secret, authority) = match kind {
            KeyKind::Cluster => {
                (body.len() >= SECRET_BYTES && body.bytes().all(|byte| byte.is_ascii_graphic()))
                    .then_some(())?;
                let authority = key_pair(body.as_bytes(), "coordinator authority").ok()?;
                (body.as_bytes().to_vec(), authority.public_key_raw().to_vec())
            }
            _ => {
                let mut secret = URL_SAFE_NO_PAD.decode(body).ok()?;
                (secret.len() == SECRET_BYTES + PUBLIC_KEY_BYTES).then_some(())?;
                let authority = secret.split_off(SECRET_BYTES);
                (secret, authority)
            }
        };
        let bearer = match kind {
            KeyKind::Cluster | KeyKind::Worker => URL_SAFE_NO_PAD.encode(hkdf(&secret, "bearer").ok()?),
            KeyKind::Admin | KeyKind::ReadOnly => line.to_owned(),
        };
        Some(Self {
            kind,
            line: line.to_owned(),
            secret,
            authority,
            bearer,
        })
    }

    fn derive(&self, kind: KeyKind) -> Option<Self> {
        if kind == self.kind {
            return Some(self.clone());
        }
        (self.kind == KeyKind::Cluster).then_some(())?;
        let secret = hkdf(&self.secret, kind.word()).ok()?;
        let body = URL_SAFE_NO_PAD.encode([&secret[..], &self.authority].concat());
        Self::parse(&format!("{LINE_PREFIX}{}-{body}", kind.word()))
    }

    /// Public, and the same for all kinds of one cluster key.
    pub(crate) fn id(&self) -> u32 {
        let hash = digest(&SHA256, &self.authority);
        hash.as_ref()
            .first_chunk()
            .map_or(0, |bytes| u32::from_be_bytes(*bytes))
    }

    /// The key of the authority that certifies the holders of `kind`: coordinators or workers.
    pub(crate) fn signing_key(&self, kind: KeyKind) -> Result<KeyPair, KeyError> {
        let key = self.derive(kind).ok_or(KeyError::WrongKind {
            found: self.kind,
            needed: kind,
        })?;
        match kind {
            KeyKind::Cluster => key_pair(&key.secret, "coordinator authority"),
            _ => key_pair(&key.secret, "worker authority"),
        }
    }
}

/// A key's id as people see it.
#[must_use]
pub fn format_key_id(id: u32) -> String {
    format!("{id:08x}")
}

/// The keys of one file: all of one kind, the oldest first, and at least one. There are two during a rotation.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyRing {
    pub(crate) older: Vec<ClusterSecret>,
    pub(crate) newest: ClusterSecret,
}

impl std::fmt::Debug for KeyRing {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{:?} keys {:?}", self.kind(), self.ids())
    }
}

impl KeyRing {
    /// A new cluster key.
    ///
    /// # Errors
    /// If the system provides no random bytes.
    pub fn generate() -> Result<Self, KeyError> {
        let mut bytes = [0; SECRET_BYTES];
        SystemRandom::new().fill(&mut bytes)?;
        Self::parse(&format!("{LINE_PREFIX}cluster-{}", URL_SAFE_NO_PAD.encode(bytes)))
    }

    /// # Errors
    /// If the file cannot be read, or as [`Self::parse`].
    pub fn read(path: &Path) -> Result<Self, SecurityError> {
        Self::read_named("key file", &path.to_string_lossy())
    }

    /// `key` is the setting that names the file.
    pub(crate) fn read_named(key: &'static str, path: &str) -> Result<Self, SecurityError> {
        let bytes = keystore::read(path).map_err(|error| SecurityError::file(key, path, error))?;
        let text = decode(&bytes).map_err(|_| KeyError::InvalidLine(1));
        text.and_then(|text| Self::parse(&text))
            .map_err(|error| SecurityError::file(key, path, error))
    }

    /// Skips empty lines, and those that begin with `#`.
    ///
    /// # Errors
    /// Unless the other lines are keys of one kind.
    pub fn parse(text: &str) -> Result<Self, KeyError> {
        let lines = text.lines().map(str::trim).zip(1..);
        let keys: Vec<ClusterSecret> = lines
            .filter(|(line, _)| !line.is_empty() && !line.starts_with('#'))
            .map(|(line, number)| ClusterSecret::parse(line).ok_or(KeyError::InvalidLine(number)))
            .collect::<Result<_, _>>()?;
        let ring = Self::of(keys).ok_or(KeyError::Empty)?;
        match ring.older.iter().all(|key| key.kind == ring.kind()) {
            true => Ok(ring),
            false => Err(KeyError::MixedKinds),
        }
    }

    fn of(keys: impl IntoIterator<Item = ClusterSecret>) -> Option<Self> {
        let mut older = Vec::from_iter(keys);
        let newest = older.pop()?;
        older.retain(|key| *key != newest);
        Some(Self { older, newest })
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &ClusterSecret> {
        self.older.iter().chain([&self.newest])
    }

    #[must_use]
    pub fn kind(&self) -> KeyKind {
        self.newest.kind
    }

    /// The public ids of its keys, which are the same for all kinds of one cluster key.
    #[must_use]
    pub fn ids(&self) -> Vec<String> {
        self.keys().map(|key| format_key_id(key.id())).collect()
    }

    /// Its keys that `newer` does not have, and then those of `newer`. Keys of another kind are dropped.
    #[must_use]
    pub fn merged(&self, newer: &Self) -> Self {
        let is_kept = |key: &&ClusterSecret| key.kind == newer.kind() && newer.keys().all(|new| new != *key);
        Self {
            older: self.keys().filter(is_kept).chain(&newer.older).cloned().collect(),
            newest: newer.newest.clone(),
        }
    }

    /// Its keys with these ids; `None` if it has none of them.
    #[must_use]
    pub fn only(&self, ids: &[String]) -> Option<Self> {
        Self::of(
            self.keys()
                .filter(|key| ids.contains(&format_key_id(key.id())))
                .cloned(),
        )
    }

    /// Only its newest key.
    #[must_use]
    pub fn without_older(&self) -> Self {
        Self {
            older: Vec::new(),
            newest: self.newest.clone(),
        }
    }

    /// The keys of another kind; `None` unless these are cluster keys, or of that kind.
    #[must_use]
    pub fn derive(&self, kind: KeyKind) -> Option<Self> {
        Self::of(self.keys().filter_map(|key| key.derive(kind)))
    }

    /// What [`Self::parse`] reads.
    #[must_use]
    pub fn text(&self) -> String {
        self.keys().map(|key| format!("{}\n", key.line)).collect()
    }

    /// The bearer tokens of its keys, separated by commas: during a rotation a coordinator may know only one of them.
    #[must_use]
    pub fn bearer(&self) -> String {
        Vec::from_iter(self.keys().map(|key| key.bearer.as_str())).join(",")
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const KEY: &str = "holdfast-cluster-0123456789abcdef0123456789abcdef";

    /// The values are those of OpenSSL and Python's `hmac`.
    #[test]
    fn a_stored_key_always_gives_the_same_authority_and_tokens() {
        let ring = KeyRing::parse(KEY).unwrap();
        assert_eq!(ring.ids(), ["6fdf25f0"]);
        assert_eq!(ring.bearer(), "BzOEE4OFIzrsH7GoUKe9_qIVJ6oQF9EwS0qKz6IdonA");
        let admin = ring.derive(KeyKind::Admin).unwrap();
        assert!(
            admin
                .text()
                .starts_with("holdfast-admin-5_tkJB4owzkX5Yhk_u-QpJj9s4fCGLENIvh3qV5SN0IEivv0")
        );
    }

    #[test]
    fn a_derived_key_leads_to_no_other_kind() {
        let ring = KeyRing::generate().unwrap();
        for kind in &KeyKind::ALL[1..] {
            let derived = KeyRing::parse(&ring.derive(*kind).unwrap().text()).unwrap();
            assert_eq!((derived.kind(), derived.ids()), (*kind, ring.ids()));
            assert_ne!(derived.bearer(), ring.bearer());
            for other in KeyKind::ALL {
                assert_eq!(derived.derive(other).is_some(), other == *kind);
            }
        }
    }

    #[test]
    fn files_as_people_save_them_have_the_same_key_and_others_name_their_fault() {
        let dir = tempfile::tempdir().unwrap();
        let read = |text: &str| {
            std::fs::write(dir.path().join("key"), text).unwrap();
            KeyRing::read(&dir.path().join("key")).map_err(|error| error.to_string())
        };
        let ring = KeyRing::parse(KEY).unwrap();
        assert_eq!(
            read(&format!("\u{feff}# prod\r\n\r\n {KEY} \r\n{KEY}")),
            Ok(ring.clone())
        );
        let worker = ring.derive(KeyKind::Worker).unwrap().text();
        for (text, cause) in [
            ("\n", "has no key"),
            (&KEY[..40], "line 1 is not a Holdfast key"),
            (&worker[..100], "line 1 is not a Holdfast key"),
            (&format!("{worker}{KEY}"), "different kinds"),
        ] {
            assert!(read(text).unwrap_err().contains(cause), "{cause}");
        }
    }

    #[test]
    fn a_merge_keeps_older_keys_first() {
        let (old, new) = (KeyRing::generate().unwrap(), KeyRing::generate().unwrap());
        let both = old.merged(&new);
        assert_eq!(both.ids(), [old.ids(), new.ids()].concat());
        assert_eq!(
            (old.merged(&both), both.merged(&new)),
            (both.clone(), both.clone())
        );
        assert_eq!((both.only(&old.ids()), both.without_older()), (Some(old), new));
    }
}
