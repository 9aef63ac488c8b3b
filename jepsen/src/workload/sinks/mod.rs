//! The workload `sinks`: [random queries](crate::model::sinks) from Kafka into the keyed sinks of five stores. After healing
//! the input ends, and [`crate::check::sinks`] compares each table with the result of its query in PostgreSQL.

mod script;
mod stores;

use super::client::{Command, Reply, values};
use super::endless::submit;
use super::process::ClientProcess;
use super::tool::Tool;
use super::{Workload, judges};
use crate::check::events::{UNENDED, note};
use crate::check::operations::Operations;
use crate::check::sinks::{CHANGING_LOOKUPS, SINKS, SinkContent, TABLE, TableContent};
use crate::context::RunContext;
use crate::history::Checker;
use crate::model::changelog::Multiset;
use crate::model::sinks::input::{Input, LOOKUP_KEYS, LookupTable, PARTITIONS, TOPICS};
use crate::model::sinks::jobs::{self, SinkJob, SinkStore, SinkTable};
use crate::model::sinks::query::declared_name;
use crate::model::sinks::{multiset, sums_by_id};
use anyhow::{Context, Result};
use holdfast_drill::seed::Stream;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;
use stores::{Stores, select};
use tokio::task::block_in_place;
use tokio::time::{Instant, sleep};

/// The input advances this often. Each time wakes every task, so a shorter period costs much processor time.
const TICK: Duration = Duration::from_millis(500);
/// The positions of a tick, and of one in twenty.
const STEP: u64 = 8;
const BURST: u64 = 40;
/// The positions that the topics have before the jobs start.
const BACKLOG: u64 = 500;
/// A round of faults waits for one checkpoint of each job, unless its interval is longer than this.
const AWAITED_INTERVAL_MS_MAX: u64 = 1000;
/// The observer's pause between two polls of all jobs.
const OBSERVE_MS: u64 = 1500;
/// For all jobs to reach the end of their input.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(100);
/// A wrong table is final once it has not changed for this long and for this many completed checkpoints.
const QUIET: Duration = Duration::from_secs(15);
const QUIET_CHECKPOINTS: u64 = 3;
/// For a job to end after its cancel, and for the observer to end.
const TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct SinksWorkload {
    jobs: Vec<SinkJob>,
    input: Input,
    random: Stream,
    running: Option<Running>,
}

/// What the setup has started.
struct Running {
    observer: ClientProcess,
    producer: Tool,
    psql: Tool,
    stores: Stores,
}

/// A table while its job catches up.
struct Draining<'a> {
    table: &'a SinkTable,
    content: TableContent,
    changed_at: Instant,
    checkpoints_then: u64,
}

fn lines(records: Vec<Value>) -> String {
    records.iter().map(|record| format!("{record}\n")).collect()
}

fn read(stores: &Stores, table: &SinkTable) -> Result<Multiset> {
    let rows = block_in_place(|| stores.read(table)).with_context(|| format!("reading {}", table.name()))?;
    Ok(multiset(match table.query.invariant {
        Some(_) => sums_by_id(rows),
        None => rows,
    }))
}

impl SinksWorkload {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            jobs: jobs::draw(seed),
            input: Input::new(seed),
            random: Stream::new(seed, SINKS),
            running: None,
        }
    }

    fn create_inputs(&mut self, stores: &Stores) -> Result<()> {
        for table in LookupTable::all() {
            let view = format!(
                "CREATE VIEW {} AS TABLE {}",
                declared_name(table, true),
                table.name()
            );
            stores.postgres.sql(&(table.create(&mut self.random) + &view))?;
        }
        TOPICS
            .iter()
            .try_for_each(|topic| stores.kafka.create(topic, PARTITIONS))
    }

    /// Reads every table until it is right or no longer changes.
    async fn drain(&self, context: &RunContext, stores: &Stores) -> Result<Vec<Draining<'_>>> {
        let submitted = context.jobs();
        let mut tables = Vec::new();
        for job in &self.jobs {
            for table in &job.tables {
                let expected = block_in_place(|| select(&stores.postgres, &table.query.reference()))?;
                tables.push(Draining {
                    table,
                    content: TableContent {
                        description: format!("{} of {}.sql, {}", table.name(), job.name, table.query.shape),
                        store: table.store,
                        job: submitted
                            .get(&job.name)
                            .context("a job was not submitted")?
                            .id
                            .clone(),
                        expected: multiset(expected),
                        actual: Multiset::default(),
                        is_final: false,
                        failure: None,
                    },
                    changed_at: Instant::now(),
                    checkpoints_then: u64::MAX,
                });
            }
        }
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        while Instant::now() < deadline && tables.iter().any(|table| !table.content.is_final) {
            sleep(2 * TICK).await;
            for draining in tables.iter_mut().filter(|table| !table.content.is_final) {
                let content = &mut draining.content;
                let checkpoints = context.completed_checkpoints(&content.job);
                let rows = read(stores, draining.table)?;
                if rows != content.actual || checkpoints < draining.checkpoints_then {
                    content.actual = rows;
                    draining.changed_at = Instant::now();
                    draining.checkpoints_then = checkpoints;
                }
                let is_quiet = draining.changed_at.elapsed() > QUIET
                    && checkpoints >= draining.checkpoints_then + QUIET_CHECKPOINTS;
                content.is_final = content.actual == content.expected || is_quiet;
            }
        }
        Ok(tables)
    }
}

/// Cancels all jobs, and returns how each has ended, by its id.
async fn cancel_all(context: &RunContext, observer: &mut ClientProcess) -> Result<BTreeMap<String, Reply>> {
    let jobs = context.jobs();
    for job in jobs.values() {
        observer
            .send_command(&Command::Cancel { job: job.id.clone() })
            .await?;
    }
    let mut ends = BTreeMap::new();
    while ends.len() < jobs.len()
        && let Some(end) = observer.reply(TIMEOUT).await
    {
        ends.insert(end.job.clone(), end);
    }
    for job in jobs.values().filter(|job| !ends.contains_key(&job.id)) {
        context.record(note(context.now(), "reader", SINKS, UNENDED).with("job", job.id.as_str()));
    }
    Ok(ends)
}

#[tonic::async_trait]
impl Workload for SinksWorkload {
    fn name(&self) -> &'static str {
        SINKS
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        let mut checkers = judges(&["commands", "catalogue"]);
        checkers.push(Box::new(SinkContent(SINKS)));
        checkers.push(Box::new(SinkContent(CHANGING_LOOKUPS)));
        checkers.push(Box::new(Operations));
        checkers
    }

    async fn setup(&mut self, context: &RunContext) -> Result<()> {
        let stores = block_in_place(|| Stores::start(context.seed()))?;
        for store in SinkStore::ALL {
            context.set_store_pid(store, stores.pid(store).context("a server does not run")?);
        }
        block_in_place(|| self.create_inputs(&stores))?;
        let mut producer = Tool::start(stores.kafka.producer(), context)?;
        producer.write(&lines(self.input.advance(BACKLOG))).await?;
        // It gets no snapshot storage: reading the checkpoints of all jobs would delay its polls by many seconds.
        let mut observer =
            ClientProcess::start(context, "observe", 10, values([("period_ms", OBSERVE_MS.into())]))?;
        let prepare = |job| block_in_place(|| script::prepare(job, &stores));
        let scripts = self.jobs.iter().map(prepare).collect::<Result<Vec<_>>>()?;
        for (job, script) in self.jobs.iter().zip(scripts) {
            let mut submitted = submit(context, &job.name, script, &mut observer).await?;
            submitted.awaited_checkpoints = usize::from(job.checkpoint_ms <= AWAITED_INTERVAL_MS_MAX);
            context.set_job(&job.name, submitted);
        }
        self.running = Some(Running {
            observer,
            producer,
            psql: Tool::start(stores.postgres.session()?, context)?,
            stores,
        });
        Ok(())
    }

    async fn run(&mut self, context: &RunContext) -> Result<()> {
        let running = self.running.as_mut().context("not set up")?;
        while !context.stopping() {
            let positions = if self.random.per_mille(50) { BURST } else { STEP };
            running
                .producer
                .write(&lines(self.input.advance(positions)))
                .await?;
            let changing = LookupTable::all().filter(|table| table.is_changing);
            let changes: String = changing
                .map(|table| table.replace(self.random.below(LOOKUP_KEYS), &mut self.random))
                .collect();
            running.psql.write(&changes).await?;
            sleep(TICK).await;
        }
        Ok(())
    }

    async fn finish(&mut self, context: &RunContext) -> Result<()> {
        let mut running = self.running.take().context("not set up")?;
        running.producer.write(&lines(self.input.end())).await?;
        running.producer.close().await?;
        let tables = self.input.as_tables();
        std::fs::write(context.dir().join("input.sql"), &tables)?;
        running.psql.write(&tables).await?;
        running.psql.close().await?;
        let drained = self.drain(context, &running.stores).await?;
        let ends = cancel_all(context, &mut running.observer).await?;
        for Draining {
            table, mut content, ..
        } in drained
        {
            let own_end = ends
                .get(&content.job)
                .filter(|end| end.state.as_deref() != Some("CANCELED"));
            content.failure = own_end.map(|end| end.reason.clone().unwrap_or_default());
            let checker = match table.query.invariant {
                Some(_) => CHANGING_LOOKUPS,
                None => SINKS,
            };
            let event = note(context.now(), "reader", checker, TABLE);
            context.record(event.with("content", serde_json::to_value(content)?));
        }
        running.observer.send_command(&Command::Final).await?;
        running.observer.end(TIMEOUT).await
    }
}
