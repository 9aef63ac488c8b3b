//! ZooKeeper's data tree as a pure state machine, and the encoding of its client protocol. It has no clock and no IO.
//!
//! [`DataTree::apply`] applies the log's batches, identically on every coordinator. Each server answers reads from a clone of
//! the tree, and keeps its own connections' watches in a [`WatchTable`]. Results, `Stat`s, events and the order in which errors
//! are detected are those of ZooKeeper 3.9.
//!
//! Unlike ZooKeeper, the tree has [`limits`], refuses quota nodes, and always lets a sequence number wrap around after
//! 2147483647, as ZooKeeper's manual says. ZooKeeper does so only while the parent has other writes in progress.

pub mod acl;
mod apply;
mod import;
pub mod limits;
mod node;
mod path;
mod read;
mod records;
mod replay;
mod restore;
mod store;
mod tree;
mod watches;
pub mod wire;
mod write;

pub use acl::Acl;
pub use apply::{BatchOutcome, OperationResult, SubmissionOutcome, SubmissionStatus};
pub use limits::TreeLimits;
pub use read::TreeReader;
pub use records::{TreeLoadError, TreeLoader};
pub use replay::BatchReplay;
pub use restore::RestoredNodes;
pub use tree::{DataTree, TreeSession, TreeStats};
pub use watches::{NodeChange, WatchTable};
