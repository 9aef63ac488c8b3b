//! Tests of the leader: its core against a small world of fake workers, and its services over a log in memory with
//! workers that attach over gRPC.
#![allow(clippy::unwrap_used)]

mod damage;
mod failures;
pub(crate) mod fakes;
mod harness;
mod memory;
mod operations;
mod random;
mod records;
mod returning;
mod runtime;
mod scenarios;
mod standbys;
mod stops;
mod sweeps;
mod upgrade;
