//! The coordinator: a member of the Raft group, the leader's services, and the interfaces for workers and users.

mod addresses;
pub mod api;
pub mod control;
pub mod features;
pub mod isolation;
pub mod leader;
pub mod live;
mod notes;
pub mod recovery;
pub mod results;
mod run;
mod storage;
pub mod timeline;

pub use run::{RunError, run};
