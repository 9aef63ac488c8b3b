//! Storage errors, in the few kinds that callers handle differently.

use holdfast_common::error::Retry;

/// Why an operation on storage failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StorageError {
    /// There is no such object.
    #[error("object '{0}' does not exist")]
    NotFound(String),
    /// The object is there, but not as it was written.
    #[error("object '{path}' is damaged: {reason}")]
    Damaged {
        /// The object.
        path: String,
        /// What does not fit.
        reason: String,
    },
    /// A different object exists at the path of a new one.
    #[error("{0}")]
    Conflict(String),
    /// The store does not answer, or refuses for now: full disk, missing mount, missing rights, network.
    #[error("{0}")]
    Unavailable(String),
    /// The request or the configuration is wrong.
    #[error("{0}")]
    Invalid(String),
}

impl StorageError {
    /// Whether the same call may succeed later. Creating is idempotent, so an unknown outcome is safe to retry.
    #[must_use]
    pub fn retry(&self) -> Retry {
        match self {
            Self::Unavailable(_) => Retry::Unknown,
            _ => Retry::Never,
        }
    }

    /// From the store's own error.
    #[must_use]
    pub fn from_store(path: &str, action: &str, error: &object_store::Error) -> Self {
        use object_store::Error as E;
        let text = with_advice(describe(error));
        match error {
            E::NotFound { .. } => Self::NotFound(path.to_owned()),
            E::AlreadyExists { .. } | E::Precondition { .. } => {
                Self::Conflict(format!("cannot {action} '{path}': {text}"))
            }
            E::InvalidPath { .. }
            | E::NotSupported { .. }
            | E::NotImplemented { .. }
            | E::UnknownConfigurationKey { .. } => Self::Invalid(format!("cannot {action} '{path}': {text}")),
            _ => Self::Unavailable(format!("cannot {action} '{path}': {text}")),
        }
    }
}

/// Whether "not found" comes from the store itself. Whatever precedes an object store may say so too, and that passes;
/// only the store names its reason: S3's code, what the one in memory says, a file system's error.
#[must_use]
pub fn is_confirmed_not_found(error: &object_store::Error) -> bool {
    let text = describe(error);
    ["NoSuchKey", "No data in memory", "os error"]
        .iter()
        .any(|known| text.contains(known))
}

/// The text of an error, with what to do where the text does not tell it.
fn with_advice(text: String) -> String {
    let hints = [
        (
            "RequestTimeTooSkewed",
            "this machine's clock and the store's are more than 15 minutes apart: set the clock",
        ),
        (
            "InvalidContentType",
            "the store does not use TLS: write http:// before 's3.endpoint'",
        ),
    ];
    match hints.iter().find(|(mark, _)| text.contains(mark)) {
        Some((_, hint)) => format!("{text}; {hint}"),
        None => text,
    }
}

/// The error with its causes, except those that the outer message already contains.
fn describe(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(inner) = cause {
        let inner_text = inner.to_string();
        if !text.contains(&inner_text) {
            text.push_str(": ");
            text.push_str(&inner_text);
        }
        cause = inner.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_is_off_is_named() {
        let answer = "<Error><Code>RequestTimeTooSkewed</Code></Error>";
        let error = object_store::Error::PermissionDenied {
            path: "a".to_owned(),
            source: answer.into(),
        };
        let error = StorageError::from_store("a", "write", &error);
        assert!(error.to_string().contains("set the clock"), "{error}");
    }
}
