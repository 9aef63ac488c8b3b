//! Logins to AWS, for S3, Kafka, Iceberg and OpenSearch alike: one chain of credentials, and Signature Version 4.
//!
//! A caller turns its options into an [`AwsLogin`]. `chain` decides without IO where that login's keys come from, `fetch` gets
//! them, and [`AwsCredentials`] keeps and renews them. [`SigV4`] signs with them.
//!
//! The chain of `object_store` has neither profiles nor `AssumeRole`, and its signer makes no presigned URL for another service
//! than S3. AWS's SDK would bring a second HTTP client, with TLS and proxy settings of its own.

mod chain;
mod credentials;
mod environment;
mod fetch;
mod login;
pub mod msk;
mod profile;
mod signing;
mod sigv4;
#[cfg(test)]
mod tests;

pub use credentials::{AwsCredentials, AwsIdentity};
pub use environment::{AwsEnvironment, is_region};
pub use fetch::xml_text;
pub use login::{AwsKeys, AwsLogin, AwsRole, AwsSource};
pub use signing::AwsSigning;
pub use sigv4::SigV4;

/// Why there are no credentials or no signature. The text names the identity and its origin, and has no secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AwsError {
    /// The options, the environment or a profile are wrong.
    #[error("{0}")]
    Settings(String),
    /// The issuer of credentials refuses the identity.
    #[error("{0}")]
    Denied(String),
    /// The issuer does not answer, or is busy. Another try may help.
    #[error("{0}")]
    Unavailable(String),
}

impl AwsError {
    /// The same kind, with `context` before its text.
    fn within(self, context: &str) -> Self {
        match self {
            Self::Settings(text) => Self::Settings(format!("{context}: {text}")),
            Self::Denied(text) => Self::Denied(format!("{context}: {text}")),
            Self::Unavailable(text) => Self::Unavailable(format!("{context}: {text}")),
        }
    }
}
