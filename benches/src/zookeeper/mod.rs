//! ZooKeeper's protocol, served by real ZooKeepers and by coordinators, under one load generator.

mod connection;
pub mod ensemble;
pub mod leader_kill;
pub mod load;
pub mod report;
