//! Proof on real processes: a cluster in network namespaces with disk images of its own, faults by seed, workloads whose
//! histories are checked, and a harness that is itself proven to catch bugs.

mod administer;
pub mod check;
pub mod cli;
pub mod cluster;
pub mod context;
pub mod env;
pub mod fault;
pub mod history;
mod http;
mod joins;
pub mod judge;
pub mod kafka;
pub mod model;
pub mod mutant_recipes;
pub mod mutants;
pub mod objd;
pub mod plan;
pub mod platform;
pub mod report;
mod resources;
pub mod runner;
mod sinks;
mod slow;
mod stateful;
pub mod sweep;
pub mod workload;
