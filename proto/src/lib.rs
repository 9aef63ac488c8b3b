//! The protobuf messages that are sent between processes or stored on disk. `proto/generate` generates them from
//! `proto/proto/*.proto`. The result is committed, so that a build needs no protobuf compiler.
//!
//! Beside the message types, this crate only merges split entries and adds row totals. Receivers interpret and validate
//! messages.
#![allow(clippy::doc_markdown, clippy::large_enum_variant)]

mod row_totals;
mod split_entries;

/// Between coordinators and workers.
pub mod control {
    /// First version.
    pub mod v1 {
        include!("generated/holdfast.control.v1.rs");
    }
    pub use v1::*;
}

/// What lies in snapshot storage.
pub mod snapshot {
    /// First version.
    pub mod v1 {
        include!("generated/holdfast.snapshot.v1.rs");
    }
    pub use v1::*;
}

/// The replicated log's entries and the replicated state's snapshots.
pub mod command {
    /// First version.
    pub mod v1 {
        include!("generated/holdfast.command.v1.rs");
    }
    pub use v1::*;
}

/// Between coordinators, and on their disks.
pub mod raft {
    /// First version.
    pub mod v1 {
        include!("generated/holdfast.raft.v1.rs");
    }
    pub use v1::*;
}

/// The coordinators' key-value space, for users and drills.
pub mod client {
    /// First version.
    pub mod v1 {
        include!("generated/holdfast.client.v1.rs");
    }
    pub use v1::*;
}

/// ZooKeeper's data tree in the log and in snapshots, and between its servers and the leader.
pub mod zookeeper {
    /// First version.
    pub mod v1 {
        include!("generated/holdfast.zookeeper.v1.rs");
    }
    pub use v1::*;
}
