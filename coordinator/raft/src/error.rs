//! Errors of the files in a coordinator's data directory, and the errors that stop consensus.

use crate::codec::RaftDecodeError;
use crate::setup::MemberSetup;
use holdfast_common::ids::ParseIdError;
use holdfast_common::{ClusterId, NodeId};
use std::io;

/// Why consensus has stopped on this coordinator. The process must exit.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FatalError {
    /// This coordinator is no longer a member.
    #[error(
        "coordinator {id} was removed from the cluster (reported by coordinator {reported_by}, as of log entry {index}). To \
         use this machine again, {}",
        setup.reuse_advice(*id)
    )]
    Removed {
        id: NodeId,
        /// The member that reported the removal.
        reported_by: NodeId,
        /// The log index of that member's membership.
        index: u64,
        setup: MemberSetup,
    },
    /// The disk, the network service or openraft has failed.
    #[error("{0}")]
    Failed(String),
}

/// Why the identity file or a snapshot file cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FileFormatError {
    #[error("not a Holdfast {0} file")]
    WrongMagic(&'static str),
    #[error("unsupported format version {found}; this build reads version {supported}")]
    UnsupportedVersion { found: u32, supported: u32 },
    #[error("the header is truncated")]
    TruncatedHeader,
    #[error("checksum mismatch in the {0}")]
    ChecksumMismatch(&'static str),
    #[error("the file belongs to cluster '{found}', not '{expected}'")]
    WrongCluster { found: String, expected: String },
    #[error("the file has {found} bytes of state; expected {expected}")]
    WrongLength { found: u64, expected: u64 },
    #[error(transparent)]
    Protobuf(#[from] prost::DecodeError),
    #[error(transparent)]
    Field(#[from] RaftDecodeError),
    #[error(transparent)]
    Id(#[from] ParseIdError),
}

impl From<FileFormatError> for io::Error {
    fn from(error: FileFormatError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// Why this coordinator cannot form a cluster, or record which one it belongs to.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BootstrapError {
    #[error("no address is configured for coordinator {0}")]
    MissingAddress(u64),
    #[error("failed to form the cluster: {0}")]
    Initialize(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("failed to write the identity file: {0}")]
    IdentityFile(#[source] io::Error),
    #[error("the data directory belongs to cluster {directory}, but its log belongs to cluster {log}")]
    ClusterMismatch { directory: ClusterId, log: ClusterId },
}

/// A peer's address is not a valid `host:port`.
#[derive(Debug, thiserror::Error)]
#[error("invalid address '{addr}': {source}")]
pub(crate) struct InvalidPeerAddress {
    pub(crate) addr: String,
    pub(crate) source: tonic::transport::Error,
}
