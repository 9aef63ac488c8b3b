//! The replicated state machine, which every coordinator computes from the log.
//!
//! [`State::apply`] is a pure function of (state, log index, proposal): no clock, no randomness, no IO, no floats, no
//! iteration over unordered maps. Time enters only as the proposer's timestamp, and may go back ([`time`]). Texts that `apply`
//! stores in the state (exceptions, failures of operations, and rejections of key-value requests, which sessions cache) are
//! part of the digest that coordinators of different versions compare. Rewording one needs a feature level.

pub mod ancestry;
mod apply;
pub mod backup;
pub mod blocked;
pub mod blocklist;
mod catalog;
pub mod changes;
mod checkpoint_status;
mod checkpoints;
mod codec;
pub mod command;
mod ended;
mod fallback;
pub mod invariants;
mod jobs;
mod kv;
mod levels;
mod losses;
pub mod operations;
pub mod queries;
pub mod recovery;
pub mod recovery_wait;
pub mod restore;
mod sessions;
pub mod state;
pub mod time;
mod timeline;
mod workers;
mod zookeeper;

pub use codec::{CodecError, SnapshotReadError, StateDigest};
pub use command::{Command, KvChange, KvWrite, Proposal, Rejection, Response, SessionSeq};
pub use state::State;
pub use zookeeper::AppliedBatch;
