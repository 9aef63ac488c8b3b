//! The read-only and admin tokens of the REST interface, from files with one token per line. Does not know which request
//! needs which role.

use super::{SecurityError, SecurityFileError};
use crate::tls::keystore;
use holdfast_common::config::{Configuration, options};
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};

/// Nothing slows guessing down, so a token must be too long for it.
pub(super) const TOKEN_BYTES_MIN: usize = 16;

/// What a token allows. The greater includes the lesser.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TokenRole {
    /// To see the state of the cluster and its jobs.
    ReadOnly,
    /// Everything.
    Admin,
}

struct TokenFile {
    role: TokenRole,
    key: &'static str,
    path: String,
    tokens: Mutex<Vec<String>>,
}

/// The tokens that a coordinator accepts.
pub struct Tokens(Vec<TokenFile>);

impl Tokens {
    /// `None` if the settings name no file.
    pub(super) fn load(config: &Configuration) -> Result<Option<Self>, SecurityError> {
        let mut files = Vec::new();
        for (role, option) in [
            (TokenRole::Admin, &options::REST_ADMIN_TOKENS),
            (TokenRole::ReadOnly, &options::REST_READ_ONLY_TOKENS),
        ] {
            if let Some(path) = config.get_optional(option)? {
                let key = option.info.key;
                let tokens = Mutex::new(read_tokens(key, &path)?);
                files.push(TokenFile {
                    role,
                    key,
                    path,
                    tokens,
                });
            }
        }
        Ok((!files.is_empty()).then_some(Self(files)))
    }

    /// A file that cannot be read does not keep the other one's tokens from being withdrawn.
    pub(super) fn reload(&self) -> Result<(), SecurityError> {
        let mut outcome = Ok(());
        for file in &self.0 {
            match read_tokens(file.key, &file.path) {
                Ok(tokens) => *file.tokens.lock() = tokens,
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }

    /// What a token allows; `None` for an unknown one.
    #[must_use]
    pub fn role_of(&self, token: &str) -> Option<TokenRole> {
        // The time that a comparison of hashes takes says nothing about a token.
        let given = digest(&SHA256, token.as_bytes());
        let matches = |known: &String| digest(&SHA256, known.as_bytes()).as_ref() == given.as_ref();
        let files = self
            .0
            .iter()
            .filter(|file| file.tokens.lock().iter().any(matches));
        files.map(|file| file.role).max()
    }

    /// The token with which this coordinator looks at the others: the first of the least right.
    #[must_use]
    pub fn internal_token(&self) -> Option<String> {
        self.0
            .iter()
            .rev()
            .find_map(|file| file.tokens.lock().first().cloned())
    }
}

/// The tokens of the file that `key` names. Empty lines and those that begin with `#` are skipped.
///
/// # Errors
/// If it cannot be read, or a line is no token.
pub fn read_tokens(key: &'static str, path: &str) -> Result<Vec<String>, SecurityError> {
    let bytes = keystore::read(path).map_err(|e| SecurityError::file(key, path, e))?;
    parse(&String::from_utf8_lossy(&bytes))
        .map_err(|line| SecurityError::file(key, path, SecurityFileError::InvalidToken { line }))
}

/// The error is the number of a wrong line.
fn parse(text: &str) -> Result<Vec<String>, usize> {
    let is_token = |line: &str| line.len() >= TOKEN_BYTES_MIN && line.bytes().all(|b| b.is_ascii_graphic());
    let lines = text.lines().map(str::trim).zip(1..);
    lines
        .filter(|(line, _)| !line.is_empty() && !line.starts_with('#'))
        .map(|(line, number)| is_token(line).then(|| line.to_owned()).ok_or(number))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_empty_lines_and_short_words_are_no_tokens() {
        assert_eq!(
            parse("#for-the-dashboards\n\n 0123456789abcdef\r\n"),
            Ok(vec!["0123456789abcdef".to_owned()])
        );
        assert_eq!(parse("\nshort"), Err(2));
        assert_eq!(parse("0123456789 abcdef"), Err(1));
    }
}
