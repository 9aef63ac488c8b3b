//! From Kafka to Kafka on one broker: rows per CPU-second, and the time from a record to its committed result.

use crate::rounds::{Bench, Readings, positive};
use crate::system::{Contender, PeerArgs, RATE, Setup, System, names};
use anyhow::Result;
use holdfast_drill::stats;
use std::process::Command;
use test_kit::kafka::{self, KafkaServer};
use test_kit::program::Program;

const CONNECTOR: &str = "org.apache.flink:flink-sql-connector-kafka:5.0.0-2.2";
const WALL_RATE: &str = "Rows per second";

#[derive(clap::Args)]
pub struct Args {
    /// Rows of a turn
    #[arg(long, default_value_t = 2_000_000, value_parser = clap::value_parser!(u64).range(1000..))]
    rows: u64,
    /// Rounds of each query that do not count
    #[arg(long, default_value_t = 3)]
    warm_up: usize,
    /// Length of a turn for latency
    #[arg(long, default_value_t = 12, value_parser = positive().range(1..=120))]
    seconds: usize,
    #[command(flatten)]
    peers: PeerArgs,
}

/// A measured query. `peers/KafkaLoad.java` writes its input, and reads its results' last two columns by place.
struct Query {
    /// Its name.
    name: &'static str,
    event_time: &'static str,
    results: &'static str,
    select: &'static str,
}

/// The name of the query whose latency is measured too.
const PROJECTION: &str = "projection";

/// The queries.
const QUERIES: [Query; 2] = [
    Query {
        name: PROJECTION,
        event_time: "",
        results: "auction BIGINT, bidder BIGINT, channel STRING, ms BIGINT, cents BIGINT",
        select: "SELECT auction, bidder, channel, ms, price * 100 FROM bids",
    },
    Query {
        name: "tumble",
        event_time: ", ts AS TO_TIMESTAMP_LTZ(ms, 3), WATERMARK FOR ts AS ts - INTERVAL '1' SECOND",
        results: "window_start TIMESTAMP(3), auction BIGINT, bids BIGINT, cents BIGINT",
        select: "SELECT window_start, auction, COUNT(*), SUM(price) * 100 \
                 FROM TABLE(TUMBLE(TABLE bids, DESCRIPTOR(ts), INTERVAL '2' SECOND)) \
                 GROUP BY window_start, window_end, auction",
    },
];

impl Query {
    /// The script for either system, in one line. It reads `TOPICS-in` and writes `TOPICS-out`.
    fn script(&self, broker: &str, topics: &str) -> String {
        let Self {
            event_time,
            results,
            select,
            ..
        } = self;
        let kafka =
            format!("'connector' = 'kafka', 'properties.bootstrap.servers' = '{broker}', 'format' = 'json'");
        // Kafka's defaults for batches and polls are small, and would cost Flink alone.
        format!(
            "CREATE TABLE bids (auction BIGINT, bidder BIGINT, price BIGINT, channel STRING, url STRING, ms BIGINT{event_time}) \
             WITH ({kafka}, 'topic' = '{topics}-in', 'scan.startup.mode' = 'earliest-offset', \
             'properties.isolation.level' = 'read_committed', 'properties.max.poll.records' = '5000'); \
             CREATE TABLE results ({results}) WITH ({kafka}, 'topic' = '{topics}-out', 'sink.partitioner' = 'fixed', \
             'sink.delivery-guarantee' = 'exactly-once', 'sink.transactional-id-prefix' = '{topics}', \
             'properties.transaction.timeout.ms' = '600000', 'properties.batch.size' = '524288', 'properties.linger.ms' = '5'); \
             INSERT INTO results {select};"
        )
    }
}

#[derive(serde::Deserialize)]
struct Latency {
    p50_ms: f64,
    p99_ms: f64,
    producer_lag_ms: f64,
}

pub fn measure(bench: &mut Bench, args: &Args) -> Result<()> {
    let libs = kafka::libs()?;
    let broker = KafkaServer::start(&libs, &["-Xmx1g"])?;
    let mut java = Command::new("java");
    java.args(["-Xms512m", "-Xmx512m", "-XX:+UseSerialGC", "-cp"])
        .arg(libs.join("*"))
        .arg(test_kit::binary::workspace().join("benches/peers/KafkaLoad.java"))
        .arg(&broker.address);
    let mut load = Program::start(&mut java, bench.directory("load")?.join("log"))?;
    let mut setup = Setup::for_throughput(1, 256);
    if args.peers.contenders().contains(&Contender::Flink) {
        setup.flink_jars = Some(bench.jars("flink-kafka", &[CONNECTOR.to_owned()])?);
    }
    let mut systems = args.peers.start(bench, &setup)?;
    let names = names(&systems);
    for query in &QUERIES {
        let topics: Vec<String> = names
            .iter()
            .map(|name| format!("{}-{name}", query.name))
            .collect();
        // One job serves all rounds: Flink generates classes for each job, which the JIT has to compile again.
        let mut jobs = Vec::new();
        for (system, topics) in systems.iter_mut().zip(&topics) {
            load.ask::<()>(&format!("create {topics}"))?;
            jobs.push(system.submit(&query.script(&broker.address, topics))?);
        }
        let mut turn = |at: usize| backlog(&mut load, &systems[at], &topics[at], query, args.rows);
        for warm_up in 0..args.warm_up * names.len() {
            turn(warm_up % names.len())?;
        }
        bench.in_turns(query.name, &names, turn)?;
        if query.name == PROJECTION {
            let median = |name: &&str| stats::p50(bench.run.samples(PROJECTION, name, WALL_RATE));
            let slowest = names.iter().filter_map(median).fold(f64::INFINITY, f64::min);
            let rate = (slowest / 2.0).ceil();
            // The backlogs' dirty pages would delay the checkpoints of whichever system goes first.
            nix::unistd::sync();
            for topics in &topics {
                latency(&mut load, topics, rate, args.seconds.div_ceil(3))?;
            }
            bench.in_turns(PROJECTION, &names, |at| {
                latency(&mut load, &topics[at], rate, args.seconds)
            })?;
        }
        for (job, topics) in jobs.iter().zip(&topics) {
            job.cancel()?;
            load.ask::<()>(&format!("delete {topics}"))?;
        }
    }
    Ok(())
}

fn backlog(load: &mut Program, system: &System, topics: &str, query: &Query, rows: u64) -> Result<Readings> {
    load.ask::<()>(&format!("fill {topics} {rows} {}", query.name))?;
    let before = system.cpu_seconds()?;
    let seconds: f64 = load.ask(&format!("release {topics}"))?;
    Ok(vec![
        (RATE, rows as f64 / (system.cpu_seconds()? - before)),
        (WALL_RATE, rows as f64 / seconds),
    ])
}

fn latency(load: &mut Program, topics: &str, rate: f64, seconds: usize) -> Result<Readings> {
    let latency: Latency = load.ask(&format!("pace {topics} {rate} {seconds}"))?;
    Ok(vec![
        ("Load for latency, rows/s", rate),
        ("Latency p50, ms", latency.p50_ms),
        ("Latency p99, ms", latency.p99_ms),
        ("Producer's lag, ms", latency.producer_lag_ms),
    ])
}
