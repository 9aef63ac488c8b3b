//! The streaming workloads: one bounded job after the other while faults go on, each with sinks whose directories are
//! read all the time (`eos`, `bank`, `attempts`), one job after the other that reads growing files and is cancelled (`files`), or
//! one endless job whose checkpoints are watched (`catalogue`).

use super::client::{Command, values};
use super::input::Input;
use super::output::Output;
use super::process::ClientProcess;
use super::reader::{Reader, SinkSpec};
use super::sql::{self, Shape};
use super::{Workload, judges};
use crate::check::events::{UNACCEPTED, UNENDED, note};
use crate::context::RunContext;
use crate::history::Checker;
use crate::model::oracle;
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::time::Duration;
use tokio::time::Instant;

/// Between two looks at the sinks.
const LOOK: Duration = Duration::from_millis(15);
/// Rows per second of real time: windows of 1000 rows close several times a second, and two cores are enough for a debug
/// build.
const RATE: u64 = 4000;
/// For the first job to be accepted.
const TIMEOUT: Duration = Duration::from_secs(60);
/// For the last job's end after healing, beyond its own length.
const ENDED: Duration = Duration::from_secs(90);
/// For a job that was submitted before the end, which was long after healing.
const ACCEPTED: Duration = Duration::from_secs(30);
/// For the last look at all sinks.
const VISIBLE: Duration = Duration::from_secs(10);
/// Before a job that goes on is cancelled once more.
const CANCELLED: Duration = Duration::from_secs(10);
/// Where the files lie that jobs read, in the run's directory.
const INPUTS: &str = "inputs";
/// For the observer's own end.
const FAREWELL: Duration = Duration::from_secs(10);

/// Which of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Eos,
    Bank,
    Catalogue,
    Attempts,
    Files,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Self::Eos => "eos",
            Self::Bank => "bank",
            Self::Catalogue => "catalogue",
            Self::Attempts => "attempts",
            Self::Files => "files",
        }
    }

    /// Under which name the history has what the reader sees.
    fn history(self) -> &'static str {
        if [Self::Attempts, Self::Files].contains(&self) {
            "eos"
        } else {
            self.name()
        }
    }

    fn sinks(self) -> &'static [(&'static str, &'static str)] {
        match self {
            Self::Eos | Self::Attempts => &[
                ("filtered", "filtered"),
                ("windows", "windows"),
                ("sliding", "sliding"),
            ],
            Self::Files => &[("filtered", "filtered")],
            Self::Bank => &[("balances", "balances"), ("totals", "totals")],
            Self::Catalogue => &[],
        }
    }
}

/// The workload.
pub(super) struct StreamWorkload {
    kind: Kind,
    seed: u64,
    observer: Option<ClientProcess>,
    jobs: u64,
    current: Option<Current>,
    /// A job that was submitted when the phase ended, and not accepted yet.
    pending: Option<String>,
    /// Those of jobs that have ended: what is visible must stay.
    past: Vec<Reader>,
}

/// The job that runs.
struct Current {
    job: String,
    rows: u64,
    readers: Vec<Reader>,
    endless: Option<Endless>,
}

/// What only a job has that does not end by itself.
struct Endless {
    input: Input,
    /// It is cancelled when so many rows were written, or all of its output is there.
    cancel_at: u64,
    /// When it was last cancelled, and whether all of its output had been seen before the first time.
    cancelled: Option<(Instant, bool)>,
}

impl StreamWorkload {
    pub(super) fn new(kind: Kind, seed: u64) -> Self {
        Self {
            kind,
            seed,
            observer: None,
            jobs: 0,
            current: None,
            pending: None,
            past: Vec::new(),
        }
    }

    /// Between 6 and 12 s of rows, never a whole number of windows.
    fn rows(&self) -> u64 {
        if self.kind == Kind::Catalogue {
            return 1_000_000_000;
        }
        RATE * (6 + (self.seed / 7 + self.jobs) % 7) + 37
    }

    /// Every other job that reads files is cancelled before it has read them all.
    fn cancel_at(&self, rows: u64) -> u64 {
        let turn = self.seed / 3 + self.jobs;
        if turn.is_multiple_of(2) {
            u64::MAX
        } else {
            rows * (20 + turn % 80 * 17 % 80) / 100
        }
    }

    fn out(&self, context: &RunContext) -> Output {
        Output::below(context.sinks(), &format!("{}-{}", self.kind.name(), self.jobs))
    }

    /// Submits the next job and waits until it is accepted, or the phase ends before.
    async fn submit(&mut self, context: &RunContext, deadline: Option<Instant>) -> Result<bool> {
        self.jobs += 1;
        let (rows, out) = (self.rows(), self.out(context));
        let cancel_at = self.cancel_at(rows);
        let usual_parallelism = if context.slots() >= 4 { 2 } else { 1 };
        let shape = Shape {
            name: format!("{}-{}", self.kind.name(), self.jobs),
            rows,
            rate: RATE,
            parallelism: context.parallelism().unwrap_or(usual_parallelism),
            checkpoint_ms: context.checkpoint_ms(),
            is_aligned: context.features().aligned,
        };
        let input = context.dir().join(INPUTS).join(&shape.name);
        let sql = match self.kind {
            Kind::Eos | Kind::Attempts => sql::eos(&shape, &out.path()),
            Kind::Bank => sql::bank(&shape, &out.path()),
            Kind::Catalogue => sql::idle(&shape),
            Kind::Files => {
                std::fs::create_dir_all(&input)?;
                sql::files(&shape, &input.display().to_string(), &out.path())
            }
        };
        let tag = shape.name;
        let bounded = self.kind != Kind::Catalogue;
        let observer = self.observer.as_mut().context("no observer")?;
        observer
            .send_command(&Command::Submit {
                tag: tag.clone(),
                sql,
                bounded,
            })
            .await?;
        loop {
            if let Some(reply) = observer.reply(LOOK).await
                && reply.tag == tag
            {
                let spec = |(sink, oracle): &(&'static str, &'static str)| SinkSpec {
                    workload: self.kind.history(),
                    job: reply.job.clone(),
                    sink: (*sink).to_owned(),
                    oracle,
                    rows,
                    output: out.of(sink),
                };
                let readers: Vec<Reader> = self.kind.sinks().iter().map(spec).map(Reader::new).collect();
                let endless = match self.kind {
                    Kind::Files => Some(Endless {
                        input: Input::begin(&input, rows, RATE)?,
                        cancel_at,
                        cancelled: None,
                    }),
                    _ => None,
                };
                for reader in &readers {
                    let expected = reader.expect(context.now());
                    context.record(expected.with("endless", endless.is_some()));
                }
                self.current = Some(Current {
                    job: reply.job,
                    rows,
                    readers,
                    endless,
                });
                return Ok(true);
            }
            let over = deadline.map_or_else(|| context.stopping(), |at| Instant::now() >= at);
            if over {
                self.pending = Some(tag);
                return Ok(false);
            }
        }
    }

    /// Reads on until the job ends or `over` says so; `true` if it has ended.
    async fn follow(&mut self, context: &RunContext, over: impl Fn() -> bool) -> Result<bool> {
        loop {
            let observer = self.observer.as_mut().context("no observer")?;
            let reply = observer.reply(LOOK).await;
            let Some(current) = &mut self.current else {
                return Ok(true);
            };
            look(context, &mut current.readers).await?;
            current.cancel_when_due(observer).await?;
            let ended = reply
                .filter(|r| r.job == current.job)
                .and_then(|r| Some((r.state?, r.reason)));
            if let Some((state, reason)) = ended {
                // The look that decides begins after the end was known.
                let whole = look(context, &mut current.readers).await?;
                let mut event = note(context.now(), "reader", self.kind.history(), "ended")
                    .with("job", current.job.as_str())
                    .with("state", state)
                    .with("whole", whole);
                if let Some((_, drained)) = current.endless.as_ref().and_then(|endless| endless.cancelled) {
                    event = event.with("drained", drained);
                }
                event.error = reason;
                context.record(event);
                let ended = self.current.take();
                self.past.extend(ended.into_iter().flat_map(|job| job.readers));
                return Ok(true);
            }
            if over() {
                return Ok(false);
            }
        }
    }
}

impl Current {
    /// Cancels a job that does not end by itself, once it is time, and again if it goes on.
    async fn cancel_when_due(&mut self, observer: &mut ClientProcess) -> Result<()> {
        let Some(endless) = &mut self.endless else {
            return Ok(());
        };
        let all = oracle::filtered_count(self.rows);
        let drained = self.readers.iter().all(|reader| reader.rows() >= all);
        let due = match endless.cancelled {
            None => drained || endless.input.written()? >= endless.cancel_at,
            Some((at, _)) => at.elapsed() > CANCELLED,
        };
        if due {
            let (_, drained) = endless.cancelled.unwrap_or((Instant::now(), drained));
            endless.cancelled = Some((Instant::now(), drained));
            let job = self.job.clone();
            observer.send_command(&Command::Cancel { job }).await?;
        }
        Ok(())
    }
}

impl StreamWorkload {
    /// Everything was healed long ago: a job that was submitted before has to be accepted. It is not followed any more.
    async fn settle_pending(&mut self, context: &RunContext) -> Result<()> {
        let Some(tag) = self.pending.take() else {
            return Ok(());
        };
        let observer = self.observer.as_mut().context("no observer")?;
        let deadline = Instant::now() + ACCEPTED;
        while Instant::now() < deadline {
            if let Some(reply) = observer.reply(LOOK).await
                && reply.tag == tag
            {
                return observer.send_command(&Command::Cancel { job: reply.job }).await;
            }
        }
        let event = note(context.now(), "reader", self.kind.history(), UNACCEPTED);
        context.record(event.with("name", tag));
        Ok(())
    }
}

/// Looks at every sink, away from the threads that carry everything else. Answers whether all could be seen.
pub(super) async fn look(context: &RunContext, readers: &mut Vec<Reader>) -> Result<bool> {
    let (mut mine, context) = (std::mem::take(readers), context.clone());
    let event_producer = context.event_producer();
    let seen;
    (*readers, seen) = tokio::task::spawn_blocking(move || {
        let _until_it_is_told = event_producer;
        let seen = mine
            .iter_mut()
            .filter_map(|reader| reader.look(&context).then_some(()));
        let seen = seen.count() == mine.len();
        (mine, seen)
    })
    .await?;
    Ok(seen)
}

#[tonic::async_trait]
impl Workload for StreamWorkload {
    fn name(&self) -> &'static str {
        self.kind.name()
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        match self.kind {
            Kind::Eos => judges(&[
                "eos",
                "commits",
                "commands",
                "catalogue",
                "attempts",
                "undisturbed",
            ]),
            Kind::Bank => judges(&["bank", "commits", "commands", "catalogue"]),
            Kind::Catalogue => judges(&["catalogue", "commands", "attempts", "undisturbed"]),
            Kind::Attempts => judges(&["attempts", "commands", "commits", "undisturbed", "eos"]),
            Kind::Files => judges(&["eos", "commits", "commands", "undisturbed"]),
        }
    }

    async fn setup(&mut self, context: &RunContext) -> Result<()> {
        let params = values([
            ("snapshots", Value::from(context.snapshot_url())),
            ("endpoint", Value::from(context.snapshot_endpoint())),
        ]);
        // Observers share the clients' namespaces with others.
        let index = 3 + self.kind as u32;
        self.observer = Some(ClientProcess::start(context, "observe", index, params)?);
        let deadline = Instant::now() + TIMEOUT;
        self.submit(context, Some(deadline)).await?;
        Ok(())
    }

    async fn run(&mut self, context: &RunContext) -> Result<()> {
        while !context.stopping() {
            if self.current.is_some() {
                self.follow(context, || context.stopping()).await?;
            } else {
                self.submit(context, None).await?;
            }
        }
        Ok(())
    }

    async fn finish(&mut self, context: &RunContext) -> Result<()> {
        if let Some(current) = &self.current {
            let length = if self.kind == Kind::Catalogue {
                // Long enough for a few checkpoints more; then it is cancelled.
                let job = current.job.clone();
                let wait = Duration::from_millis(context.checkpoint_ms() * 3) + Duration::from_secs(3);
                tokio::time::sleep(wait).await;
                let observer = self.observer.as_mut().context("no observer")?;
                observer.send_command(&Command::Cancel { job }).await?;
                Duration::ZERO
            } else {
                Duration::from_secs(current.rows / RATE)
            };
            let deadline = Instant::now() + length + ENDED;
            let ended = self.follow(context, || Instant::now() >= deadline).await?;
            if let Some(current) = self.current.as_ref().filter(|_| !ended) {
                // An endless one was cancelled.
                let what = match self.kind {
                    Kind::Catalogue => UNENDED,
                    _ => "overdue",
                };
                let event = note(context.now(), "reader", self.kind.history(), what);
                context.record(event.with("job", current.job.as_str()));
            }
        }
        self.settle_pending(context).await?;
        // The look that decides: everything was healed long ago, so that all must be there to be seen.
        let deadline = Instant::now() + VISIBLE;
        while !look(context, &mut self.past).await? {
            ensure!(Instant::now() < deadline, "sinks cannot be read after healing");
            tokio::time::sleep(LOOK).await;
        }
        if let Some(mut observer) = self.observer.take() {
            observer.send_command(&Command::Final).await?;
            observer.end(FAREWELL).await?;
        }
        if self.kind == Kind::Files {
            self.current = None;
            std::fs::remove_dir_all(context.dir().join(INPUTS))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The sweep of crash points takes its seeds from a hash.
    #[test]
    fn every_seed_has_a_row_at_which_to_cancel() {
        let workload = StreamWorkload::new(Kind::Files, u64::MAX);
        assert_eq!(workload.cancel_at(100), 25);
    }
}
