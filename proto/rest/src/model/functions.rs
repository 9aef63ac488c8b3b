//! The bodies of `/artifacts` and `/functions`.

use holdfast_dataflow::udf::{ArtifactKind, UdfError};
use serde::{Deserialize, Serialize};

/// How the location of an uploaded file begins in a script: `artifact:SHA256/name`.
pub const ARTIFACT_SCHEME: &str = "artifact:";

/// A file that snapshot storage holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredArtifact {
    /// Its digest.
    pub sha256: String,
    /// Its size.
    pub bytes: u64,
}

/// `POST /v1/functions/artifact`: asks for the artifact of a location that the cluster can read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArtifactRequest {
    /// How the file is used.
    pub kind: ArtifactKind,
    /// A URL in a store, or one with the [`ARTIFACT_SCHEME`].
    pub location: String,
    /// The savepoint whose file of the same name is taken instead. The location may then be any path.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub savepoint: Option<String>,
}

/// The answer of `/functions`. An error is part of it, because its kind decides what a session does next.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FunctionAnswer<T> {
    /// What was asked for.
    Found(T),
    /// Why there is none.
    Error(UdfError),
}

impl<T> FunctionAnswer<T> {
    /// The answer with this outcome.
    #[must_use]
    pub fn of(result: Result<T, UdfError>) -> Self {
        result.map_or_else(Self::Error, Self::Found)
    }

    /// The inverse of [`Self::of`].
    ///
    /// # Errors
    /// The one that it holds.
    pub fn into_result(self) -> Result<T, UdfError> {
        match self {
            Self::Found(found) => Ok(found),
            Self::Error(error) => Err(error),
        }
    }
}
