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
            _ if is_missing_bucket(error) => Self::Unavailable(format!(
                "cannot {action} '{path}': the bucket does not exist; create it, or correct the path ({text})"
            )),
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

/// Whether the store's response has one of these marks. `object_store` has one kind for every "not found" and passes S3's error
/// code on only as text, so this is the one place that decides by that text.
fn mentions(error: &object_store::Error, marks: &[&str]) -> bool {
    let text = describe(error);
    marks.iter().any(|mark| text.contains(mark))
}

/// Whether "not found" comes from the store itself. Whatever precedes an object store may say so too, and that passes;
/// only the store names its reason: S3's code, what the one in memory says, a file system's error.
#[must_use]
pub fn is_confirmed_not_found(error: &object_store::Error) -> bool {
    mentions(error, &["NoSuchKey", "No data in memory", "os error"])
}

/// Whether S3 reports that the bucket does not exist.
#[must_use]
pub fn is_missing_bucket(error: &object_store::Error) -> bool {
    mentions(error, &["NoSuchBucket"])
}

/// Whether the store does not know a multipart upload, now or ever: S3's code, or what the store in memory says. "Not found"
/// alone may come from whatever precedes the store, and pass.
#[must_use]
pub fn is_missing_upload(error: &object_store::Error) -> bool {
    mentions(error, &["NoSuchUpload", "MultipartUpload not found"])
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
    fn a_missing_bucket_is_not_a_missing_object() {
        let from_code = |code: &str| {
            let error = object_store::Error::NotFound {
                path: "o".to_owned(),
                source: format!("<Error><Code>{code}</Code></Error>").into(),
            };
            StorageError::from_store("s3://b/o", "write", &error)
        };
        assert_eq!(
            from_code("NoSuchKey"),
            StorageError::NotFound("s3://b/o".to_owned())
        );
        let error = from_code("NoSuchBucket");
        let expected = "cannot write 's3://b/o': the bucket does not exist; create it";
        assert!(
            matches!(&error, StorageError::Unavailable(text) if text.starts_with(expected)),
            "{error}"
        );
    }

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
