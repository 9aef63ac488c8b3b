//! The agent is the worker's control plane: it connects to the leader, deploys attempts, uploads snapshots, commits sinks,
//! and sends heartbeats. Tasks keep running while there is no leader.
//!
//! It accepts only commands of the newest leader epoch that it has seen, for attempts that have not ended. Others are
//! rejected and logged. Messages that a leader may have missed are resent to the next one.

pub mod actor;
mod commands;
pub mod commits;
pub mod deploy;
pub mod discovery;
pub mod fencing;
mod health;
mod leaderless;
mod nested_results;
mod offsets;
pub mod plans;
mod reported_warnings;
mod results;
pub mod run;
mod shutdown;
pub mod snapshots;
pub mod source_pause;
mod takeover;
mod uploads;
