//! The coordinator: a member of the Raft group, the leader's services, and the interfaces for workers and users.

mod addresses;
pub mod api;
mod clock_watch;
pub mod control;
mod describer;
pub mod features;
pub mod isolation;
mod known_hosts;
pub mod leader;
pub mod live;
pub mod recovery;
pub mod results;
mod run;
mod storage;
mod storage_watch;
pub mod timeline;
mod warnings;

pub use run::{CoordinatorError, run};

use holdfast_common::histogram;
