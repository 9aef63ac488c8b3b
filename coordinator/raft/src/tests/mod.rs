//! Tests that run whole coordinators, and tests of released data.

mod cluster;
pub(crate) mod harness;
mod partitions;
mod released;
mod services;
mod stalls;
