//! The workload `resources`: three light jobs without an end, each of which writes every number once into a directory of its own.

use super::client::{Command, values};
use super::output::Output;
use super::process::ClientProcess;
use super::reader::{Reader, SinkSpec};
use super::sql::{self, NumberPath, Shape};
use super::stream::look;
use super::{Workload, endless, judges};
use crate::check::events::{UNENDED, note};
use crate::check::resources::{BrokenResources, RESOURCES};
use crate::context::RunContext;
use crate::history::Checker;
use crate::model::script::{Edit, Script};
use anyhow::{Context, Result, ensure};
use std::collections::BTreeSet;
use std::time::Duration;

/// Each job's name, query and parallelism. Four tasks on three workers leave most faults a job that does not use the worker.
const JOBS: [(&str, NumberPath, u32); 3] = [
    ("running-count", NumberPath::RunningCount, 2),
    ("processing-time", NumberPath::ProcessingTimeWindow, 1),
    ("copy", NumberPath::Copy, 1),
];
/// No run comes to the end of these.
const ROWS: u64 = 1_000_000_000;
const ROWS_PER_SECOND: u64 = 16;
const EDITS: &[Edit] = &[("'rows-per-second' = '16'", "'rows-per-second' = '17'")];
/// The reader's looks at the sinks in each interval of checkpoints, which give the precision of a measured pause.
const LOOKS_PER_CHECKPOINT: u64 = 3;
/// For a cancelled job to end, and for the observer.
const ENDED: Duration = Duration::from_secs(45);

/// The workload.
#[derive(Default)]
pub(super) struct ResourcesWorkload {
    observer: Option<ClientProcess>,
    readers: Vec<Reader>,
}

#[tonic::async_trait]
impl Workload for ResourcesWorkload {
    fn name(&self) -> &'static str {
        RESOURCES
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        let mut checkers = judges(&["eos", "attempts", "commands"]);
        checkers.push(Box::new(BrokenResources));
        checkers
    }

    async fn setup(&mut self, context: &RunContext) -> Result<()> {
        let params = values([
            ("snapshots", context.snapshot_url().into()),
            ("endpoint", context.snapshot_endpoint().into()),
            ("period_ms", (2 * context.checkpoint_ms()).into()),
        ]);
        let observer = self
            .observer
            .insert(ClientProcess::start(context, "observe", 0, params)?);
        for (name, path, parallelism) in JOBS {
            let shape = Shape {
                name: name.to_owned(),
                rows: ROWS,
                rate: ROWS_PER_SECOND,
                parallelism,
                checkpoint_ms: context.checkpoint_ms(),
                is_aligned: false,
            };
            let out = Output::below(context.sinks(), name);
            let text = sql::every_number(&shape, path, context.state_backend(), &out.path());
            let script = Script::new(text, EDITS, parallelism.into())?;
            let job = endless::submit(context, name, script, observer).await?;
            let reader = Reader::new(SinkSpec {
                workload: "eos",
                job: job.id.clone(),
                sink: "copied".to_owned(),
                oracle: "numbers",
                rows: ROWS,
                output: out.of("copied"),
            });
            context.record(reader.expect(context.now()).with("endless", true));
            self.readers.push(reader);
            context.set_job(name, job);
        }
        Ok(())
    }

    async fn run(&mut self, context: &RunContext) -> Result<()> {
        while !context.stopping() {
            look(context, &mut self.readers).await?;
            tokio::time::sleep(Duration::from_millis(
                context.checkpoint_ms() / LOOKS_PER_CHECKPOINT,
            ))
            .await;
        }
        Ok(())
    }

    async fn finish(&mut self, context: &RunContext) -> Result<()> {
        let mut observer = self.observer.take().context("no observer")?;
        let mut running = BTreeSet::from_iter(context.jobs().into_values().map(|job| job.id));
        for job in running.clone() {
            observer.send_command(&Command::Cancel { job }).await?;
        }
        while !running.is_empty()
            && let Some(reply) = observer.reply(ENDED).await
        {
            // The look that decides begins after the end was known.
            ensure!(
                look(context, &mut self.readers).await?,
                "sinks cannot be read after healing"
            );
            running.remove(&reply.job);
            let mut ended = note(context.now(), "reader", "eos", "ended")
                .with("job", reply.job)
                .with("state", reply.state)
                .with("whole", true)
                .with("drained", false);
            ended.error = reply.reason;
            context.record(ended);
        }
        for job in running {
            context.record(note(context.now(), "reader", "eos", UNENDED).with("job", job));
        }
        observer.send_command(&Command::Final).await?;
        observer.end(ENDED).await
    }
}
