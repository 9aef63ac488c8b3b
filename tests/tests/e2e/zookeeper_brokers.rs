//! Two brokers of Kafka 3.9 keep their metadata on three coordinators. `KAFKA_CLASSPATH` names Kafka's jars.
//!
//! The names in this file leave out "kafka", which selects the tests of Kafka tables.

use crate::zookeeper::ensemble;
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use test_kit::binary;
use test_kit::cluster::{Cluster, with_cluster};
use test_kit::daemon::Daemon;
use test_kit::flink::JVM_DEADLINE;
use test_kit::kafka::{Broker, QUICK_JVM};
use test_kit::ports::free_port;
use test_kit::wait;

#[test]
#[ignore = "needs Kafka 3.9: .ci/suite zookeeper"]
fn brokers_create_topics_and_elect_a_new_controller() {
    with_cluster("brokers", ensemble().no_restart(), |cluster| {
        let quorum = cluster.zookeeper_addresses()?.join(",");
        let ports = [free_port()?, free_port()?];
        let addresses: Vec<String> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let mut brokers = Vec::new();
        for (id, address) in addresses.iter().enumerate() {
            brokers.push(start_broker(cluster.home(), id, address, &quorum)?);
        }
        use_brokers(cluster, &mut brokers, &addresses)
            .inspect_err(|_| brokers.iter().for_each(Daemon::report))
    });
}

fn use_brokers(cluster: &Cluster, brokers: &mut [Daemon], addresses: &[String]) -> Result<()> {
    // A broker opens its port after it has registered.
    wait::until_true("the brokers' ports", JVM_DEADLINE, || {
        Ok(addresses
            .iter()
            .all(|address| TcpStream::connect(address).is_ok()))
    })?;
    let commands = [
        "create first 2",
        "produce first 0 100",
        "consume first 100",
        "controller",
    ];
    let [topics, produced, consumed, controller] = run_clients(&addresses.join(","), commands)?;
    ensure!(topics == json!(["first"]), "the topics are {topics}");
    ensure!(produced == 100 && consumed == numbers(100), "read {consumed}");

    // Only the expiry of its session removes the controller, and a new leader must see to that.
    let controller: usize = serde_json::from_value(controller)?;
    brokers[controller].kill();
    cluster.kill_9(&cluster.leader()?)?;

    let survivor = 1 - controller;
    let commands = [
        "create second 1",
        "controller",
        "produce first 100 100",
        "consume first 200",
    ];
    let [topics, controller, produced, consumed] = run_clients(&addresses[survivor], commands)?;
    ensure!(topics == json!(["first", "second"]), "the topics are {topics}");
    ensure!(controller == survivor, "the controller is {controller}");
    ensure!(produced == 100 && consumed == numbers(200), "read {consumed}");
    Ok(())
}

fn numbers(count: u32) -> Value {
    (0..count).collect()
}

fn java() -> Result<Command> {
    let classpath = std::env::var("KAFKA_CLASSPATH").context("KAFKA_CLASSPATH is not set")?;
    let mut command = Command::new("java");
    command.args(QUICK_JVM).args(["-cp", &classpath]);
    Ok(command)
}

fn start_broker(home: &Path, id: usize, address: &str, quorum: &str) -> Result<Daemon> {
    let broker = Broker(home.join(format!("broker-{id}")));
    broker.configure(&format!(
        "broker.id={id}
         listeners=PLAINTEXT://{address}
         zookeeper.connect={quorum}/kafka
         offsets.topic.replication.factor=2
         offsets.topic.num.partitions=1"
    ))?;
    broker.start(java()?)
}

/// Runs commands of `tests/java/KafkaUser.java`, and returns what each has printed.
fn run_clients<const N: usize>(brokers: &str, commands: [&str; N]) -> Result<[Value; N]> {
    let mut client = java()?;
    client
        .arg("-Dorg.slf4j.simpleLogger.defaultLogLevel=error")
        .arg(binary::workspace().join("tests/java/KafkaUser.java"))
        .arg(brokers)
        .args(commands);
    let said =
        binary::run_command(client, format!("KafkaUser {commands:?}"), JVM_DEADLINE)?.expect_code(0)?;
    let lines = said.stdout.lines().map(serde_json::from_str);
    let answers: Vec<Value> = lines.collect::<Result<_, _>>()?;
    answers.try_into().ok().with_context(|| said.to_string())
}
