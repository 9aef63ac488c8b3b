//! The read-only and admin tokens of the REST interface, from files with one token per line, optionally followed by its
//! name, and from the cluster's key. Does not know which request needs which role.

use super::keys::{KeyKind, KeyRing};
use super::{SecurityError, SecurityFileError, exposure};
use crate::tls::keystore;
use holdfast_common::config::{Configuration, options};
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};

/// Nothing slows guessing down, so a token must be too long for it.
pub(super) const TOKEN_BYTES_MIN: usize = 16;
/// The most tokens of one request that are compared. A client sends one for each of its keys.
const BEARERS_MAX: usize = 8;

/// What a token allows. The greater includes the lesser.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TokenRole {
    /// That of the workers' key: only to join as a worker, which the next two do not include.
    Worker,
    /// To see the state of the cluster and its jobs.
    ReadOnly,
    Admin,
    /// That of the cluster key: also to join.
    Cluster,
}

/// Who has sent a token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenHolder {
    pub role: TokenRole,
    /// The name behind the token in its file, or else its line, such as `line 3`.
    pub name: String,
}

#[derive(Debug, PartialEq, Eq)]
struct NamedToken {
    secret: String,
    name: String,
}

struct TokenFile {
    role: TokenRole,
    key: &'static str,
    path: String,
    tokens: Mutex<Vec<NamedToken>>,
}

/// The tokens that a coordinator accepts.
pub struct Tokens {
    files: Vec<TokenFile>,
    /// Those of the cluster's keys.
    derived: Mutex<Vec<(TokenRole, NamedToken)>>,
}

impl Tokens {
    /// `None` if the settings name no file, and there is no key.
    pub(super) fn load(
        config: &Configuration,
        keys: Option<&KeyRing>,
    ) -> Result<Option<Self>, SecurityError> {
        let mut files = Vec::new();
        for (role, option) in [
            (TokenRole::Admin, &options::REST_ADMIN_TOKENS),
            (TokenRole::ReadOnly, &options::REST_READ_ONLY_TOKENS),
        ] {
            if let Some(path) = config.get_optional(option)? {
                let key = option.info.key;
                let tokens = Mutex::new(read_named(key, &path)?);
                files.push(TokenFile {
                    role,
                    key,
                    path,
                    tokens,
                });
            }
        }
        let tokens = Self {
            files,
            derived: Mutex::default(),
        };
        keys.inspect(|keys| tokens.derive_from(keys));
        Ok((!tokens.files.is_empty() || keys.is_some()).then_some(tokens))
    }

    pub(super) fn derive_from(&self, keys: &KeyRing) {
        let mut derived = Vec::new();
        for (kind, role) in [
            (KeyKind::Cluster, TokenRole::Cluster),
            (KeyKind::Admin, TokenRole::Admin),
            (KeyKind::ReadOnly, TokenRole::ReadOnly),
            (KeyKind::Worker, TokenRole::Worker),
        ] {
            let bearers = keys.derive(kind).map(|keys| keys.bearer()).unwrap_or_default();
            derived.extend(bearers.split_terminator(',').map(|secret| {
                let (secret, name) = (secret.to_owned(), kind.file_name().to_owned());
                (role, NamedToken { secret, name })
            }));
        }
        *self.derived.lock() = derived;
    }

    /// Clients that had no token before the cluster got its key need none while that is optional.
    pub(super) fn are_required(&self) -> bool {
        !self.files.is_empty() || !exposure::is_key_optional()
    }

    /// A file that cannot be read does not keep the other one's tokens from being withdrawn.
    pub(super) fn reload(&self) -> Result<(), SecurityError> {
        let mut outcome = Ok(());
        for file in &self.files {
            match read_named(file.key, &file.path) {
                Ok(tokens) => *file.tokens.lock() = tokens,
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }

    /// `None` for an unknown token. A token that is in both files has the greater role.
    #[must_use]
    pub fn holder_of(&self, token: &str) -> Option<TokenHolder> {
        // The time that a comparison of hashes takes says nothing about a token.
        let holder = |role, known: &NamedToken, given: &str| {
            let hashes = [known.secret.as_str(), given].map(|text| digest(&SHA256, text.as_bytes()));
            (hashes[0].as_ref() == hashes[1].as_ref()).then(|| TokenHolder {
                role,
                name: known.name.clone(),
            })
        };
        let mut holders = Vec::new();
        for file in &self.files {
            holders.extend(
                file.tokens
                    .lock()
                    .iter()
                    .find_map(|known| holder(file.role, known, token)),
            );
        }
        let derived = self.derived.lock();
        for given in token.split(',').take(BEARERS_MAX) {
            holders.extend(
                derived
                    .iter()
                    .find_map(|(role, known)| holder(*role, known, given)),
            );
        }
        holders.into_iter().max_by_key(|holder| holder.role)
    }

    /// The token with which this coordinator looks at the others: the first of the least right.
    #[must_use]
    pub fn internal_token(&self) -> Option<String> {
        let mut files = self.files.iter().rev();
        let of_file = files.find_map(|file| Some(file.tokens.lock().first()?.secret.clone()));
        of_file.or_else(|| {
            let derived = self.derived.lock();
            let read_only = derived.iter().filter(|(role, _)| *role == TokenRole::ReadOnly);
            let secrets = Vec::from_iter(read_only.map(|(_, token)| token.secret.as_str()));
            (!secrets.is_empty()).then(|| secrets.join(","))
        })
    }
}

/// The tokens of the file that `key` names. Empty lines and those that begin with `#` are skipped.
///
/// # Errors
/// If it cannot be read, or a line is no token.
pub fn read_tokens(key: &'static str, path: &str) -> Result<Vec<String>, SecurityError> {
    Ok(read_named(key, path)?
        .into_iter()
        .map(|token| token.secret)
        .collect())
}

fn read_named(key: &'static str, path: &str) -> Result<Vec<NamedToken>, SecurityError> {
    let bytes = keystore::read(path).map_err(|e| SecurityError::file(key, path, e))?;
    parse(&String::from_utf8_lossy(&bytes))
        .map_err(|line| SecurityError::file(key, path, SecurityFileError::InvalidToken { line }))
}

/// The error is the number of a wrong line.
fn parse(text: &str) -> Result<Vec<NamedToken>, usize> {
    let token = |(line, number): (&str, usize)| {
        let (secret, name) = match line.split_once([' ', '\t']) {
            Some((secret, name)) => (secret, name.trim().to_owned()),
            None => (line, format!("line {number}")),
        };
        let is_valid = secret.len() >= TOKEN_BYTES_MIN && secret.bytes().all(|b| b.is_ascii_graphic());
        let secret = secret.to_owned();
        is_valid.then_some(NamedToken { secret, name }).ok_or(number)
    };
    let lines = text.lines().map(str::trim).zip(1..);
    lines
        .filter(|(line, _)| !line.is_empty() && !line.starts_with('#'))
        .map(token)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_has_a_long_token_and_optionally_its_name() {
        let named = |name: &str| NamedToken {
            secret: "0123456789abcdef".to_owned(),
            name: name.to_owned(),
        };
        assert_eq!(
            parse("#for-the-dashboards\n\n 0123456789abcdef\r\n0123456789abcdef \tdeploy pipeline\n"),
            Ok(vec![named("line 3"), named("deploy pipeline")])
        );
        assert_eq!(parse("\nshort"), Err(2));
        assert_eq!(parse("0123456789 abcdef"), Err(1));
    }
}
