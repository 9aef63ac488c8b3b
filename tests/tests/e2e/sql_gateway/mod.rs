//! The REST API of Flink's SQL Gateway on real clusters.

mod catalog;
mod client;
mod failures;
mod flink_clients;
mod job_state;
mod rows;
mod statements;
mod tokens;

use test_kit::cluster::Options;

const ENDLESS: &str = "CREATE TABLE endless (n INT) WITH ('connector' = 'datagen', 'rows-per-second' = '10')";
const NOWHERE: &str = "CREATE TABLE nowhere (n INT) WITH ('connector' = 'blackhole')";
const INSERT: &str = "INSERT INTO nowhere SELECT n FROM endless";

fn options(coordinators: u32) -> Options {
    Options::sized(coordinators, 1).slots(6)
}
