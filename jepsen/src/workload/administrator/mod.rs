//! Carries out an [administrator's plan](crate::plan::administration) beside one job that copies tables from or to the server.
//!
//! The administrator, the application and the job's owner take turns, so a seed repeats all but the job's timing. The first
//! comparison that does not end with an equal copy ends the run. [`crate::check::administrator`] judges it.

mod database;
mod iceberg;
mod job;

use crate::check::administrator::{ADMINISTRATOR, COMPARE, Comparison, Complaint, OPERATE, WRITE};
use crate::check::events::{event, note};
use crate::cluster::{Cluster, Start};
use crate::history::{Event, Kind, Nanos};
use crate::model::advice::{Remedy, remedies};
use crate::model::changelog::Multiset;
use crate::model::schema::Migration;
use crate::plan::Plan;
use crate::plan::administration::{JobCondition, Round, ServerKind};
use crate::runner::Runner;
use anyhow::{Context, Result, ensure};
use holdfast_drill::seed::Stream;
use job::CopyJob;
use nix::sys::signal::Signal;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};
use test_kit::database::Product;

/// The plan's only worker.
const WORKER: &str = "w1";
const POLL: Duration = Duration::from_millis(50);
/// For the copy to become equal, or the job to complain. A CDC job checks its tables every 10 s.
const CATCH_UP: Duration = Duration::from_secs(40);
/// A copy that differs for less than this is taken to lag, whatever the job warns of.
const LAG: Duration = Duration::from_secs(3);
/// For so long an operation can be the cause of a complaint in a later round.
const CAUSE_AGE_MAX: Duration = Duration::from_secs(20);
/// A paused worker may hold a lock that the administrator waits for.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// The owner gives up after so many complaints in one round.
const COMPLAINTS_MAX: usize = 5;

/// A server with its application. Its own clients read its rows.
trait AdministeredServer {
    /// The statements of a job that copies the tables as they are now.
    fn script(&self) -> String;
    /// Does what an operation needs earlier, while the job runs. True if the job has to read further writes first.
    fn prepare(&mut self, _operation: &str) -> Result<bool> {
        Ok(false)
    }
    /// Runs an operation, and says what it consisted of.
    fn operate(&mut self, operation: &str, random: &mut Stream) -> Result<Migration>;
    /// Lets the application write.
    fn write(&mut self, random: &mut Stream) -> Result<()>;
    /// The copy minus the source.
    fn surplus(&mut self) -> Result<Multiset>;
    /// Undoes what a job that has ended has set up on the server.
    fn remove_job(&mut self) -> Result<()> {
        Ok(())
    }
}

pub(crate) struct Administrator<'a> {
    cluster: &'a Cluster,
    interrupted: &'a AtomicBool,
    rounds: &'a [Round],
    server: Box<dyn AdministeredServer>,
    job: CopyJob<'a>,
    writes: Stream,
    choices: Stream,
    condition: JobCondition,
    /// The terms for recent operations that may stop the job.
    causes: Vec<(Instant, &'static str)>,
    /// The complaints that were acted on.
    followed: BTreeSet<String>,
    faults: u32,
    /// After a violation nothing more is done.
    has_failed: bool,
}

impl<'a> Administrator<'a> {
    /// Starts the server, if the plan has an administrator.
    pub(crate) fn start(cluster: &'a Cluster, plan: &'a Plan, runner: &'a Runner) -> Result<Option<Self>> {
        let Some(administration) = &plan.administration else {
            return Ok(None);
        };
        let (context, kind) = (cluster.context(), administration.server);
        let database = |product| database::Database::start(context, kind, product);
        let server: Box<dyn AdministeredServer> = match kind {
            ServerKind::Postgres => Box::new(database(Product::Postgres)?),
            ServerKind::Mysql => Box::new(database(Product::MySql)?),
            ServerKind::Mariadb => Box::new(database(Product::MariaDb)?),
            ServerKind::Iceberg => Box::new(iceberg::Lake::start(context, &cluster.env().shared_dir())?),
        };
        Ok(Some(Self {
            cluster,
            interrupted: &runner.interrupted,
            rounds: &administration.rounds,
            server,
            job: CopyJob::new(cluster, &runner.binary),
            writes: Stream::new(plan.seed, "writes"),
            choices: Stream::new(plan.seed, "operations"),
            condition: JobCondition::Running,
            causes: Vec::new(),
            followed: BTreeSet::new(),
            faults: 0,
            has_failed: false,
        }))
    }

    /// Starts the job, and plays all rounds.
    pub(crate) fn run(&mut self) -> Result<()> {
        self.job.apply(self.server.script())?;
        self.write()?;
        self.compare()?;
        for round in self.rounds {
            self.play(round)?;
        }
        Ok(())
    }

    /// After the faults: compares once more, and cancels the job.
    pub(crate) fn finish(mut self) -> Result<()> {
        self.condition = JobCondition::Running;
        self.write()?;
        self.compare()?;
        self.job.end("cancel")
    }

    fn play(&mut self, round: &Round) -> Result<()> {
        self.condition = JobCondition::Running;
        self.causes.retain(|(at, _)| at.elapsed() < CAUSE_AGE_MAX);
        for name in &round.operations {
            if !self.has_failed
                && self
                    .server
                    .prepare(name)
                    .with_context(|| format!("preparing {name}"))?
            {
                self.write()?;
                self.compare()?;
            }
        }
        if self.has_failed {
            return Ok(());
        }
        self.condition = round.condition;
        let operations = round.operations.as_slice();
        match round.condition {
            JobCondition::Running => self.operate(operations)?,
            JobCondition::Crashing => {
                let (before, after) = operations.split_at(operations.len() / 2);
                self.operate(before)?;
                self.operate_while_down(&[])?;
                self.operate(after)?;
            }
            JobCondition::Down => self.operate_while_down(operations)?,
            JobCondition::Paused => self.operate_while_paused(operations)?,
            JobCondition::Stopped => {
                self.job.end("stop")?;
                self.operate(operations)?;
                self.job.apply(self.server.script())?;
            }
        }
        self.compare()
    }

    /// Records an operation that began at `began`, and returns its answer, which is not recorded yet.
    fn answer(&self, f: &str, began: Nanos, kind: Kind) -> Event {
        let context = self.cluster.context();
        let op = context.next_op();
        context.record(event(began, ADMINISTRATOR, Kind::Invoke, ADMINISTRATOR, f, op));
        event(context.now(), ADMINISTRATOR, kind, ADMINISTRATOR, f, op)
    }

    /// Runs operations, each followed by a write.
    fn operate(&mut self, operations: &[String]) -> Result<()> {
        let context = self.cluster.context();
        for name in operations {
            if self.has_failed {
                break;
            }
            ensure!(!self.interrupted.load(Ordering::SeqCst), "interrupted");
            let began = context.now();
            let done = self.server.operate(name, &mut self.choices);
            let migration = done.with_context(|| format!("the operation {name}"))?;
            self.causes
                .extend(migration.causes.iter().map(|cause| (Instant::now(), *cause)));
            let answer = self.answer(OPERATE, began, Kind::Ok).with("name", name.as_str());
            let answer = answer.with("job", format!("{:?}", self.condition));
            context.record(answer.with("statements", migration.statements));
            self.write()?;
        }
        Ok(())
    }

    /// Puts a fault of the worker on record while `work` runs.
    fn with_fault(&mut self, name: &str, work: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        self.faults += 1;
        let (context, step) = (self.cluster.context(), self.faults);
        let fault = || {
            let fault = note(context.now(), "nemesis", "nemesis", name).with("step", step);
            fault.with("outcome", "installed").with("targets", vec![WORKER])
        };
        context.record(fault());
        work(self)?;
        context.record(fault().with("phase", "heal").with("effect", true));
        Ok(())
    }

    fn operate_while_down(&mut self, operations: &[String]) -> Result<()> {
        self.with_fault("kill-worker", |this| {
            this.cluster.kill(WORKER)?;
            this.operate(operations)?;
            this.cluster.start_node(WORKER, Start::default())
        })
    }

    fn operate_while_paused(&mut self, operations: &[String]) -> Result<()> {
        let cluster = self.cluster;
        self.with_fault("pause-worker", |this| {
            cluster.signal(WORKER, Signal::SIGSTOP)?;
            let (pause, end_of_pause) = mpsc::channel::<()>();
            std::thread::scope(|scope| {
                // A worker that has died meanwhile is a finding of its own.
                scope.spawn(move || {
                    let _ = end_of_pause.recv_timeout(PAUSE_MAX);
                    let _ = cluster.signal(WORKER, Signal::SIGCONT);
                });
                let done = this.operate(operations);
                drop(pause);
                done
            })
        })
    }

    /// A write that fails is the job's fault if the next one succeeds without the job, and else the harness's.
    fn write(&mut self) -> Result<()> {
        if self.has_failed {
            return Ok(());
        }
        let context = self.cluster.context();
        let began = context.now();
        let Err(error) = self.server.write(&mut self.writes) else {
            context.record(self.answer(WRITE, began, Kind::Ok));
            return Ok(());
        };
        self.has_failed = true;
        let without_job = self
            .job
            .end("cancel")
            .and_then(|()| self.server.remove_job())
            .and_then(|()| self.server.write(&mut self.writes));
        without_job.with_context(|| format!("a write has failed ({error:#}), and then without the job"))?;
        context.record(
            self.answer(WRITE, began, Kind::Fail)
                .because(format!("{error:#}")),
        );
        Ok(())
    }

    /// Waits until the copy is equal, and meanwhile does what the job advises.
    fn compare(&mut self) -> Result<()> {
        let context = self.cluster.context();
        let began = context.now();
        let mut comparison = Comparison {
            causes: self.causes.iter().map(|(_, cause)| (*cause).to_owned()).collect(),
            ..Comparison::default()
        };
        let mut acted_at = Instant::now();
        while !self.has_failed {
            ensure!(!self.interrupted.load(Ordering::SeqCst), "interrupted");
            comparison.surplus = self.server.surplus()?;
            let status = self.job.status()?;
            comparison.is_running = status.is_running;
            if comparison.is_settled() {
                let answer = self.answer(COMPARE, began, Kind::Ok);
                context.record(answer.with("outcome", serde_json::to_value(&comparison)?));
                break;
            }
            if acted_at.elapsed() > CATCH_UP {
                self.has_failed = true;
                comparison.job = self.job.describe()?;
                let answer = self.answer(COMPARE, began, Kind::Fail);
                context.record(answer.with("outcome", serde_json::to_value(&comparison)?));
                break;
            }
            // A warning stays for the whole attempt, so only one that is about a recent operation explains a difference.
            let is_late = !comparison.surplus.is_empty() && acted_at.elapsed() > LAG;
            let warnings = status.warnings.into_iter().filter(|warning| {
                is_late && comparison.names_cause(&warning.text) && !remedies(&warning.text).is_empty()
            });
            let new = status
                .error
                .into_iter()
                .chain(warnings)
                .find(|message| !self.followed.contains(&message.identity));
            match new.filter(|_| comparison.complaints.len() < COMPLAINTS_MAX) {
                Some(message) => {
                    self.followed.insert(message.identity);
                    let complaint = self.follow(message.text)?;
                    // A snapshot is taken among writes and kills too.
                    self.write()?;
                    if self.condition == JobCondition::Crashing && comparison.complaints.is_empty() {
                        self.operate_while_down(&[])?;
                    }
                    comparison.complaints.push(complaint);
                    acted_at = Instant::now();
                }
                None => std::thread::sleep(POLL),
            }
        }
        Ok(())
    }

    /// Runs the commands that a message advises until one succeeds. Without any, the job is left to resume by itself.
    fn follow(&mut self, text: String) -> Result<Complaint> {
        let mut commands = Vec::new();
        for remedy in remedies(&text) {
            let script = self.server.script();
            let has_succeeded = match remedy {
                Remedy::Update if script == self.job.statements => continue,
                Remedy::Update => self.job.update(script)?,
                Remedy::Resnapshot(argument) => self.job.resnapshot(&argument)?,
            };
            commands.push(self.job.output.clone());
            if has_succeeded {
                break;
            }
        }
        Ok(Complaint { text, commands })
    }
}
