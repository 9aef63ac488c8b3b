//! Kafka's own command-line tools. They write the input and read the evidence, so that no verdict rests on Holdfast's client.

use super::java::Java;
use anyhow::{Context, Result};
use std::fs::File;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use test_kit::binary::output_of;
use test_kit::wait::LATER;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, ChildStdout};

/// Settings with which a client soon turns from a silent broker to another one.
const IMPATIENT: [&str; 6] = [
    "request.timeout.ms=1500",
    "socket.connection.setup.timeout.ms=500",
    "socket.connection.setup.timeout.max.ms=1000",
    "reconnect.backoff.max.ms=200",
    "retry.backoff.max.ms=200",
    "metadata.max.age.ms=1000",
];

/// The tools, pointed at one cluster.
#[derive(Debug, Clone)]
pub struct Toolbox {
    pub(super) java: Java,
    /// The namespace and address of the node where the tools run.
    pub(crate) namespace: String,
    pub(crate) ip: IpAddr,
    pub(crate) bootstrap: String,
    /// The first broker's logs. Every broker has a replica of every partition.
    pub(super) data: PathBuf,
}

/// What a running consumer prints. Dropping it kills the consumer.
pub struct Lines {
    _child: Child,
    lines: tokio::io::Lines<BufReader<ChildStdout>>,
}

impl Lines {
    /// The next record, as `Partition:P\tOffset:O\tVALUE`. Safe to cancel.
    pub(crate) async fn next(&mut self) -> Result<String> {
        self.lines
            .next_line()
            .await?
            .context("ConsoleConsumer has ended; see logs/tools.log")
    }
}

impl Toolbox {
    fn tool(&self, class: &str, args: &[&str]) -> Command {
        let mut command = self.java.command(&self.namespace);
        command.arg(format!("org.apache.kafka.tools.{class}"));
        command.args(["--bootstrap-server", &self.bootstrap]).args(args);
        command
    }

    fn client(&self, class: &str, args: &[&str], settings: &[&str], log: &Path) -> Result<Child> {
        let mut command = tokio::process::Command::from(self.tool(class, args));
        for setting in IMPATIENT.iter().chain(settings) {
            command.args(["--command-property", setting]);
        }
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(File::options().create(true).append(true).open(log)?)
            .process_group(0)
            .kill_on_drop(true);
        command.spawn().with_context(|| format!("cannot start {class}"))
    }

    pub(crate) async fn create_topic(&self, topic: &str) -> Result<String> {
        run(self.tool("TopicCommand", &["--create", "--topic", topic])).await
    }

    /// An idempotent producer that never gives up. It reads lines of `KEY\tVALUE`; the value `tombstone` stands for none.
    pub(crate) fn producer(&self, topic: &str, tombstone: Option<&str>, log: &Path) -> Result<Child> {
        let mut args = vec!["--topic", topic, "--reader-property", "parse.key=true"];
        let null_marker = tombstone.map(|text| format!("null.marker={text}"));
        if let Some(property) = &null_marker {
            args.extend(["--reader-property", property]);
        }
        let settings = [
            "enable.idempotence=true",
            "acks=all",
            "retries=2147483647",
            "delivery.timeout.ms=3600000",
            "max.block.ms=3600000",
            "max.in.flight.requests.per.connection=1",
            "linger.ms=20",
        ];
        self.client("ConsoleProducer", &args, &settings, log)
    }

    /// A consumer of committed records. `what` names topics and where to begin.
    pub(crate) fn consumer(&self, what: &[&str], log: &Path) -> Result<Lines> {
        let mut args = vec!["--isolation-level", "read_committed"];
        args.extend(["--formatter-property", "print.partition=true"]);
        args.extend(["--formatter-property", "print.offset=true"]);
        args.extend(what);
        let mut child = self.client(
            "consumer.ConsoleConsumer",
            &args,
            &["enable.auto.commit=false"],
            log,
        )?;
        let lines = BufReader::new(child.stdout.take().context("no output of a consumer")?).lines();
        Ok(Lines { _child: child, lines })
    }

    /// The rows of the table that `TransactionsCommand` prints, without its head.
    pub(crate) async fn transactions(&self, args: &[&str]) -> Result<Vec<String>> {
        let table = run(self.tool("TransactionsCommand", args)).await?;
        let mut lines = table.lines().skip_while(|line| !line.contains("ProducerId"));
        lines
            .next()
            .with_context(|| format!("TransactionsCommand {args:?} printed no table: {table}"))?;
        let rows = lines.map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
        Ok(rows.filter(|row| !row.is_empty()).collect())
    }

    /// How many transactions were committed and how many aborted in a topic's partition 0, by the markers in its log.
    pub(crate) async fn markers(&self, topic: &str) -> Result<(usize, usize)> {
        let mut command = self.java.command(&self.namespace);
        command.args([
            "org.apache.kafka.tools.DumpLogSegments",
            "--deep-iteration",
            "--files",
        ]);
        command.arg(self.data.join(format!("{topic}-0/{:020}.log", 0)));
        let dump = run(command).await?;
        let count = |marker| dump.matches(marker).count();
        Ok((count("endTxnMarker: COMMIT"), count("endTxnMarker: ABORT")))
    }
}

async fn run(command: Command) -> Result<String> {
    tokio::task::spawn_blocking(|| output_of(command, LATER)).await?
}
