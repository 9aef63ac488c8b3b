//! The agent is the worker's control plane: it connects to the leader, deploys attempts, uploads snapshots, commits sinks,
//! and sends heartbeats. Tasks keep running while there is no leader.
//!
//! It accepts only commands of the newest leader epoch that it has seen, for attempts that have not ended. Others are
//! rejected and logged. Messages that a leader may have missed are resent to the next one.
//!
//! `core/` makes these decisions without IO, and `actor.rs` executes them.
//!
//! It is a crate apart from the engine because it works for each command or checkpoint, and so needs little optimisation.

mod actor;
mod checkpoints;
mod clock;
mod commits;
mod connection;
pub mod core;
mod deploy;
mod directories;
mod discovery;
mod faults;
mod functions;
mod health;
pub mod inspect;
mod job_faults;
pub mod leases;
mod members_file;
mod nested_results;
mod offsets;
mod open_cluster;
mod pings;
mod plans;
mod probes;
mod results;
mod run;
mod services;
pub mod snapshots;
mod source_pause;
mod suspicions;
mod table_checks;
pub mod uploads;

pub use open_cluster::is_cluster_upgrading;
pub use run::{WorkerError, run};

#[cfg(test)]
mod released_tests;
