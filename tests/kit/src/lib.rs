//! The test kit: starts Holdfast and the servers around it, for the end-to-end tests, the fault harness and the benchmarks.
//!
//! Nothing here may know how Holdfast works inside: it sees what a user sees (commands, files, REST) and nothing else,
//! so that a suite that passes says something about the product and not about the harness.

pub mod azure;
pub mod back_pressure;
pub mod binary;
pub mod cluster;
pub mod daemon;
pub mod database;
pub mod disk;
pub mod etcd;
pub mod flights;
pub mod flink;
pub mod functions;
pub mod google;
pub mod hdfs;
pub mod job;
pub mod kafka;
pub mod kdc;
pub mod lan;
pub mod opensearch;
pub mod operations;
pub mod oracle;
pub mod output;
pub mod ports;
pub mod probe;
pub mod process;
pub mod program;
pub mod redis;
pub mod registry;
pub mod rest;
pub mod s3;
pub mod scenario;
pub mod script;
pub mod store;
pub mod timeline;
pub mod wait;
pub mod zookeeper;
