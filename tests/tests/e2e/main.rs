//! End-to-end suites: each file is one story of a user, on real processes of the release binary.
//!
//! `cargo build --release && cargo test --release -p tests --test e2e STORY` runs one of them.
#![allow(clippy::unwrap_used)]

mod bad_files;
mod bad_input;
mod bad_process;
mod bind_address;
mod cancel;
mod changes;
mod commands;
mod connectors;
mod container;
mod corrupt_snapshot;
mod dead_letters;
mod drawn;
mod first_run;
mod full_disk;
mod handover;
mod host_names;
mod hung;
mod idempotent_submit;
mod jdbc;
mod jdbc_connections;
mod jdbc_lookups;
mod jdbc_steps;
mod jdbc_writes;
mod kafka;
mod kafka_avro;
mod kafka_changes;
mod kafka_examples;
mod kafka_offsets;
mod kafka_security;
mod kill_everything;
mod leader_kill;
mod leader_sigterm;
mod members;
mod moved;
mod operators;
mod partitions;
mod queries;
mod query_rows;
mod quorum_lost;
mod random_faults;
mod s3;
mod secrets;
mod security;
mod sql_client;
mod standstill;
mod storage_outage;
mod timeline;
mod up_interrupted;
mod upgrade;
mod wire;
mod worker_kill;
mod worker_sigstop;
mod worker_sigterm;
