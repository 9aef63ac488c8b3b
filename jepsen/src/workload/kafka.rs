//! The workload `kafka`: one endless job reads numbers from a topic, sums them up in windows and writes the results to another
//! topic in transactions. [`crate::check::kafka`] says what goes on record.

use super::client::Reply;
use super::endless::ObservedJob;
use super::process::ClientProcess;
use super::{Workload, judges};
use crate::check::events::{UNENDED, note};
use crate::check::kafka::{self, ENDED, KEYS, READ, Record, SEEN, TRANSACTIONS, WINDOW, WORKLOAD};
use crate::check::operations::Operations;
use crate::context::RunContext;
use crate::history::{Checker, Event};
use crate::kafka::{Lines, Toolbox};
use crate::model::script::{Edit, Script};
use anyhow::{Context, Result};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::process::Child;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

/// One window of numbers is written this often, so that nearly every checkpoint has rows to commit.
const PERIOD: Duration = Duration::from_millis(100);
/// Lines of the consumer that come within this time make one event.
const LOOK: Duration = Duration::from_millis(20);
/// For the job to end, and for its transactions to end after it.
const TIMEOUT: Duration = Duration::from_secs(20);
/// For the next due row after healing. Far below the transactions' timeout: Kafka must not clean up for the job.
const DRAINED: Duration = Duration::from_secs(40);
/// A consumer that has printed nothing for so long after the job's end has read everything.
const SILENCE: Duration = Duration::from_secs(2);

/// Another option of both tables, and a filter that drops nothing.
const EDITS: &[Edit] = &[
    (
        "'properties.request.timeout.ms' = '2000'",
        "'properties.request.timeout.ms' = '2100'",
    ),
    (
        "AS SELECT * FROM all_numbers;",
        "AS SELECT * FROM all_numbers WHERE n >= 0;",
    ),
];

#[derive(Default)]
pub(super) struct KafkaWorkload(Option<Running>);

struct Running {
    toolbox: Toolbox,
    /// How the names of the run's topics and transactions begin.
    name: String,
    job: ObservedJob,
    /// Numbers that the producer was given.
    written: Arc<AtomicU64>,
    feeder: JoinSet<Result<()>>,
    watcher: Lines,
}

fn script(context: &RunContext, name: &str, bootstrap: &str) -> Result<Script> {
    let kafka = format!(
        "'connector' = 'kafka', 'properties.bootstrap.servers' = '{bootstrap}', 'format' = 'json',
  'properties.request.timeout.ms' = '2000'"
    );
    let (parallelism, checkpoint_ms, step_ms) =
        (2 + context.seed() % 2, context.checkpoint_ms(), 1000 / WINDOW);
    let statements = format!(
        "SET 'pipeline.name' = '{name}';
SET 'execution.checkpointing.interval' = '{checkpoint_ms} ms';
SET 'pipeline.auto-watermark-interval' = '50 ms';
SET 'restart-strategy.exponential-delay.max-backoff' = '100 ms';
CREATE TABLE all_numbers (
  n BIGINT,
  k AS MOD(n, {KEYS}),
  ts AS TO_TIMESTAMP_LTZ(n * {step_ms}, 3),
  WATERMARK FOR ts AS ts - INTERVAL '1' SECOND
) WITH ({kafka}, 'topic' = '{name}-in', 'scan.startup.mode' = 'earliest-offset');
CREATE VIEW numbers AS SELECT * FROM all_numbers;
CREATE TABLE windows (f BIGINT, c BIGINT, s BIGINT) WITH (
  {kafka}, 'topic' = '{name}-out', 'sink.partitioner' = 'round-robin',
  'sink.delivery-guarantee' = 'exactly-once', 'sink.transactional-id-prefix' = '{name}'
);
INSERT INTO windows SELECT MIN(n), COUNT(*), SUM(n)
  FROM TABLE(TUMBLE(TABLE numbers, DESCRIPTOR(ts), INTERVAL '1' SECOND)) GROUP BY window_start, window_end, k;
"
    );
    Script::new(statements, EDITS, parallelism)
}

fn event(context: &RunContext, f: &str) -> Event {
    note(context.now(), "reader", WORKLOAD, f)
}

fn log(context: &RunContext) -> PathBuf {
    context.dir().join("logs/tools.log")
}

/// Writes numbers until it is aborted. Each is its own key, which spreads them over the partitions.
async fn feed(mut producer: Child, written: Arc<AtomicU64>) -> Result<()> {
    let mut input = producer.stdin.take().context("no input of the producer")?;
    loop {
        let first = written.fetch_add(WINDOW, Ordering::SeqCst);
        let lines: String = (first..first + WINDOW)
            .map(|n| format!("{n}\t{{\"n\":{n}}}\n"))
            .collect();
        input
            .write_all(lines.as_bytes())
            .await
            .context("ConsoleProducer has ended; see logs/tools.log")?;
        tokio::time::sleep(PERIOD).await;
    }
}

impl Running {
    /// Reads both topics from their beginning, and cancels the job once the due rows are there.
    async fn read_and_cancel(&mut self, context: &RunContext) -> Result<()> {
        let due = self.written.load(Ordering::SeqCst);
        let topics = format!("{}-(in|out)", self.name);
        let mut consumer = self
            .toolbox
            .consumer(&["--include", &topics, "--from-beginning"], &log(context))?;
        let mut missing: BTreeSet<u64> = kafka::due_results(due).collect();
        let mut lines = Vec::new();
        // The first line also waits for the consumer to start and to join its group.
        let mut deadline = Instant::now() + 2 * DRAINED;
        while !missing.is_empty()
            && let Ok(line) = timeout_at(deadline, consumer.next()).await
        {
            let line = line?;
            let is_due = match Record::read(&line) {
                Some(Record::Output { f, .. }) => missing.remove(&f),
                // A slow consumer may read all input before any output.
                Some(Record::Input { n }) => n < due,
                None => false,
            };
            if is_due {
                deadline = Instant::now() + DRAINED;
            }
            lines.push(line);
        }
        // Rows that appear only with the cancel were behind an open transaction. They must not count as delivered.
        let delivered = missing.is_empty();
        let ended = self.cancel(context).await?;
        self.feeder.try_join_next().transpose()?.transpose()?;
        self.feeder.shutdown().await;
        while delivered
            && ended
            && let Ok(line) = timeout(SILENCE, consumer.next()).await
        {
            lines.push(line?);
        }
        context.record(event(context, READ).with("due", due).with("lines", lines));
        Ok(())
    }

    /// Answers whether the job has ended.
    async fn cancel(&mut self, context: &RunContext) -> Result<bool> {
        self.job.cancel(TIMEOUT).await?;
        let Some(Reply { state, reason, .. }) = self.job.end.take() else {
            context.record(event(context, UNENDED).with("job", self.job.id.as_str()));
            return Ok(false);
        };
        context.record(Event {
            error: reason,
            ..event(context, ENDED).with("state", state)
        });
        Ok(true)
    }

    async fn list_transactions(&self, context: &RunContext) -> Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        let list = loop {
            let mut list = self.toolbox.transactions(&["list"]).await?;
            list.retain(|row| row.starts_with(&self.name));
            if !list.iter().any(|row| kafka::is_open(row)) || Instant::now() > deadline {
                break list;
            }
            tokio::time::sleep(SILENCE).await;
        };
        let output = format!("{}-out", self.name);
        let find = async |topic: &str| {
            // Without the 0 the tool passes over transactions that are younger than 15 minutes.
            let args = ["find-hanging", "--max-transaction-timeout", "0", "--topic", topic];
            self.toolbox.transactions(&args).await
        };
        // Each transaction also writes its checkpoint's number as a group's offset.
        let (of_rows, of_marks, (commits, aborts)) = tokio::try_join!(
            find(&output),
            find("__consumer_offsets"),
            self.toolbox.markers(&output)
        )?;
        let completion = event(context, TRANSACTIONS)
            .with("list", list)
            .with("hanging", [of_rows, of_marks].concat());
        context.record(completion.with("commits", commits).with("aborts", aborts));
        Ok(())
    }
}

#[tonic::async_trait]
impl Workload for KafkaWorkload {
    fn name(&self) -> &'static str {
        WORKLOAD
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        let mut checkers = judges(&["commands"]);
        checkers.push(Box::new(kafka::Transactions));
        checkers.push(Box::new(Operations));
        checkers
    }

    async fn setup(&mut self, context: &RunContext) -> Result<()> {
        let toolbox = context.kafka().context("the plan has no brokers")?.clone();
        let name = format!("run{}", context.epoch_ns());
        let (input, output) = (format!("{name}-in"), format!("{name}-out"));
        tokio::try_join!(toolbox.create_topic(&input), toolbox.create_topic(&output))?;
        let (written, mut feeder) = (Arc::default(), JoinSet::new());
        feeder.spawn(feed(
            toolbox.producer(&input, None, &log(context))?,
            Arc::clone(&written),
        ));
        // A consumer of one partition joins no group, whose rebalancing would hold it up after each fault of a broker.
        let partition = ["--topic", &output, "--partition", "0", "--offset", "earliest"];
        let watcher = toolbox.consumer(&partition, &log(context))?;
        let observer = ClientProcess::start(context, "observe", 0, BTreeMap::new())?;
        let job = ObservedJob::submit(
            context,
            WORKLOAD,
            script(context, &name, &toolbox.bootstrap)?,
            observer,
        )
        .await?;
        self.0 = Some(Running {
            toolbox,
            name,
            job,
            written,
            feeder,
            watcher,
        });
        Ok(())
    }

    async fn run(&mut self, context: &RunContext) -> Result<()> {
        let running = self.0.as_mut().context("not set up")?;
        while !context.stopping() {
            let (mut lines, deadline) = (Vec::new(), Instant::now() + LOOK);
            while let Ok(line) = timeout_at(deadline, running.watcher.next()).await {
                lines.push(line?);
            }
            running.job.follow(context).await?;
            if !lines.is_empty() {
                context.record(event(context, SEEN).with("lines", lines));
            }
        }
        Ok(())
    }

    async fn finish(&mut self, context: &RunContext) -> Result<()> {
        let mut running = self.0.take().context("not set up")?;
        running.job.follow(context).await?;
        running.read_and_cancel(context).await?;
        running.list_transactions(context).await?;
        running.job.close(context).await
    }
}
