//! `bench` measures a Holdfast binary, beside its peers or beside another binary, and generates the manual's figures from the
//! stored runs. docs/internals/benchmarks.md has the methods. No benchmark fails because a machine is slow.

mod age;
mod back_pressure;
mod cdc;
mod commands;
mod detection;
mod expressions;
mod failover;
mod functions;
mod hogs;
mod jdbc_sink;
mod job_lists;
mod kafka;
mod nexmark;
mod object_server;
mod raft;
mod random;
mod remote_files;
mod report;
mod rocksdb;
mod rounds;
mod run;
mod scale;
mod slices;
mod slow;
mod state;
mod system;
mod tls;
mod tpch;
mod usage;
mod views;
mod watch;
mod zookeeper;

use anyhow::Result;
use clap::{Parser, Subcommand};
use rounds::{Bench, CommonArgs};

/// Measures Holdfast. The results go to standard output, and the progress to standard error.
#[derive(Parser)]
#[command(name = "bench")]
struct Args {
    #[command(subcommand)]
    benchmark: Benchmark,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Subcommand)]
enum Benchmark {
    /// The cost of further rows in Nexmark's queries, beside Flink or another binary
    Nexmark(nexmark::Args),
    /// CPU time, checkpoint bytes and memory of stateful queries over fixed slices of input, beside another binary or dbsp
    Slices(slices::Args),
    /// The CPU time of single expressions, beside DuckDB or another binary
    Expressions(expressions::Args),
    /// The CPU time of TPC-H's queries as batch jobs, beside DuckDB
    Tpch(tpch::Args),
    /// The wall time of `holdfast run` with a tiny job and of `holdfast down`, beside another binary
    Commands(commands::Args),
    /// Rows per CPU-second of user-defined functions, beside Flink and PyFlink, and the output gap after a killed runner
    Functions(functions::Args),
    /// CPU time and checkpoint bytes for each row of a user-defined aggregate, with a large view beside a small one
    Views(views::Args),
    /// Throughput and latency from Kafka to Kafka, beside Flink or another binary
    Kafka(kafka::Args),
    /// The costs of wide jobs, many jobs, skew and backfills
    Scale(scale::Args),
    /// How the requests that cover all jobs grow with ten times the jobs, beside another binary
    JobLists(job_lists::Args),
    /// Whether a cluster grows over many checkpoints, jobs and replaced workers
    Soak(age::soak::Args),
    /// The costs of a source with many files, and of restarting a sink with many partitions
    OldTables(age::tables::Args),
    /// Change data capture, beside Debezium
    Cdc(cdc::Args),
    /// The CPU time of PostgreSQL and of the worker for each row of the `jdbc` sink, beside COPY
    JdbcSink(jdbc_sink::Args),
    /// Throughput and peak memory with state of ten times the memory, beside Flink or another binary
    Rocksdb(rocksdb::Args),
    /// Checkpoint durations of jobs that write to a slow table
    BackPressure(back_pressure::Args),
    /// Throughput of a shuffle with and without TLS
    Tls(tls::Args),
    /// Throughput of the filesystem source from a slow object store, beside local files
    RemoteFiles(remote_files::Args),
    /// The gaps that failures cause, beside Flink
    Failover(failover::Args),
    /// Failover time on slow disks and networks, beside ZooKeeper and etcd
    SlowFailover(slow::Args),
    /// The output gap and the time to catch up after a killed worker, over the size of state, beside Flink or another binary
    Recovery(state::Args),
    /// The delay of results when a busy job loses or leaves a worker, over that of a rollback
    RecoveryUnderLoad(state::under_load::Args),
    /// The output gaps of rescales, updates and savepoints, beside Flink or another binary
    Rescale(state::Args),
    /// Memory, CPU time and bytes written of checkpoints with many keys
    Checkpoints(state::checkpoints::Args),
    /// The bytes of a checkpoint after one new row, when one key has all rows
    LargeKey(state::large_key::Args),
    /// Commits per second, beside etcd
    Raft(raft::Args),
    /// Needless moves of a job, and false elections, on a busy machine
    NeedlessMoves(detection::MovesArgs),
    /// The CPU time of a cluster without jobs, beside another binary
    Idle(detection::IdleArgs),
    /// Requests, memory and a killed leader, beside ZooKeeper
    Zookeeper(zookeeper::Args),
    /// Flink's failover on ZooKeeper, on the coordinators, and behind the ZooKeeper gateway
    FlinkHa(zookeeper::flink::Args),
    /// Rewrite the tables, figures and charts of the README and the manual from docs/data
    Report(report::Args),
}

fn main() -> Result<()> {
    let Args { benchmark, common } = Args::parse();
    match benchmark {
        Benchmark::Nexmark(args) => Bench::measure(common, &args, nexmark::measure),
        Benchmark::Slices(args) => Bench::measure(common, &args, slices::measure),
        Benchmark::Expressions(args) => Bench::measure(common, &args, expressions::measure),
        Benchmark::Tpch(args) => Bench::measure(common, &args, tpch::measure),
        Benchmark::Commands(args) => Bench::measure(common, &args, commands::measure),
        Benchmark::Functions(args) => Bench::measure(common, &args, functions::measure),
        Benchmark::Views(args) => Bench::measure(common, &args, views::measure),
        Benchmark::Kafka(args) => Bench::measure(common, &args, kafka::measure),
        Benchmark::Scale(args) => Bench::measure(common, &args, scale::measure),
        Benchmark::JobLists(args) => Bench::measure(common, &args, job_lists::measure),
        Benchmark::Soak(args) => Bench::measure(common, &args, age::soak::measure),
        Benchmark::OldTables(args) => Bench::measure(common, &args, age::tables::measure),
        Benchmark::Cdc(args) => Bench::measure(common, &args, cdc::measure),
        Benchmark::JdbcSink(args) => Bench::measure(common, &args, jdbc_sink::measure),
        Benchmark::Rocksdb(args) => Bench::measure(common, &args, rocksdb::measure),
        Benchmark::BackPressure(args) => Bench::measure(common, &args, back_pressure::measure),
        Benchmark::Tls(args) => Bench::measure(common, &args, tls::measure),
        Benchmark::RemoteFiles(args) => Bench::measure(common, &args, remote_files::measure),
        Benchmark::Failover(args) => Bench::measure(common, &args, failover::measure),
        Benchmark::SlowFailover(args) => Bench::measure(common, &args, slow::measure),
        Benchmark::Recovery(args) => Bench::measure(common, &args, state::recovery::measure),
        Benchmark::RecoveryUnderLoad(args) => Bench::measure(common, &args, state::under_load::measure),
        Benchmark::Rescale(args) => Bench::measure(common, &args, state::rescale::measure),
        Benchmark::Checkpoints(args) => Bench::measure(common, &args, state::checkpoints::measure),
        Benchmark::LargeKey(args) => Bench::measure(common, &args, state::large_key::measure),
        Benchmark::Raft(args) => Bench::measure(common, &args, raft::measure),
        Benchmark::NeedlessMoves(args) => Bench::measure(common, &args, detection::measure_moves),
        Benchmark::Idle(args) => Bench::measure(common, &args, detection::measure_idle),
        Benchmark::Zookeeper(args) => Bench::measure(common, &args, zookeeper::measure),
        Benchmark::FlinkHa(args) => Bench::measure(common, &args, zookeeper::flink::measure),
        Benchmark::Report(args) => report::update(&args),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_arguments_are_consistent() {
        <super::Args as clap::CommandFactory>::command().debug_assert();
    }
}
