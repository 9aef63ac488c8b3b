//! Tests of the leader: its core in a harness with fake workers, and its services with an in-memory log and workers over
//! gRPC.
#![allow(clippy::unwrap_used)]

mod autoscaler;
mod blocklist;
mod costs;
mod damage;
mod directories;
mod failures;
pub(crate) mod fakes;
mod final_state;
mod harness;
mod last_commit;
mod losses;
mod lost_transactions;
mod memory;
mod moves;
mod operations;
mod placement;
mod random;
mod records;
mod replays;
mod returning;
mod runtime;
mod scenarios;
mod schedule;
mod stalls;
mod standbys;
mod stops;
mod suspects;
mod sweeps;
mod upgrade;
