//! The tree and its protocol, through the crate's public interface. The end-to-end test `zookeeper_differential` compares the
//! same rules with a real ZooKeeper.
#![allow(clippy::unwrap_used)]

mod access;
mod codec;
mod harness;
mod limits;
mod memory;
mod model;
mod replication;
mod rules;
