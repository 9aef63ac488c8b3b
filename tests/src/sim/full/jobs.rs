//! The job that the cluster runs. It is submitted to the current leader with one idempotency key until the log has it.

use super::checks::Observer;
use super::determinism::SeededRng;
use super::keyed::KeyedQueries;
use super::shape::ClusterSpec;
use super::trace;
use holdfast_common::config::Configuration;
use holdfast_common::markers::REPLACES_VISIBLE_FILES;
use holdfast_common::{JobId, NodeId};
use holdfast_dataflow::corrected_expressions::corrected_retraction_loss;
use holdfast_machine::command::{Command, Proposal, Response};
use holdfast_machine::state::{Job, JobStatus};
use holdfast_raft::{AppliedProposal, ProposeError, testing};
use std::path::Path;
use std::time::Duration;
use test_kit::script::Numbers;
use tokio::sync::oneshot;

type Answer = oneshot::Receiver<Result<AppliedProposal, ProposeError>>;

/// The answer to a block that the faults cause. Any other block stays, and fails the run.
///
/// After a corrupt checkpoint, the job may replace its visible files. The job has no plan level, like one of release 0.1.0, so
/// the uids that an upgrade changes count as corrected expressions. None has changed, and the rows must still be exact.
fn acceptance(job: &Job) -> Option<Command> {
    if let Some(fallback) = job.blocked.fallback().filter(|fallback| fallback.is_waiting()) {
        let mut obstacles = fallback.obstacles.iter();
        let only_replaces_files = obstacles.all(|obstacle| obstacle.contains(REPLACES_VISIBLE_FILES));
        return only_replaces_files.then(|| Command::AcceptRestore {
            job: job.id,
            checkpoint: job.latest_restorable().map(|c| c.id),
        });
    }
    let loss = job.blocked.loss()?.id;
    (loss == corrected_retraction_loss(job.id).id()).then_some(Command::AcceptLoss { job: job.id, loss })
}

/// `None` if no coordinator leads.
fn propose(now_ms: u64, ids: &[NodeId], command: Command) -> Option<Answer> {
    let leads = |id: &&NodeId| {
        let metrics = testing::node(**id).and_then(|node| node.metrics());
        metrics.is_some_and(|m| m.leadership.is_leader)
    };
    let node = ids.iter().find(leads).and_then(|id| testing::node(*id))?;
    Some(node.propose(Proposal {
        proposed_ms: super::determinism::EPOCH_MS + now_ms,
        session: None,
        command,
    }))
}

/// A job and how far its submission is.
pub struct Submission {
    /// What it computes.
    pub numbers: Numbers,
    /// And beside that, in some seeds.
    pub keyed: Option<KeyedQueries>,
    command: Command,
    job: JobId,
    waiting: Option<Answer>,
    submitted: bool,
    next_try_ms: u64,
    tries: u64,
}

impl Submission {
    /// Plans the job, as the REST interface does.
    ///
    /// # Errors
    /// If it cannot be planned.
    pub fn new(seed: u64, shape: &ClusterSpec, dir: &Path, seconds: u64) -> Result<Self, String> {
        Self::plan(seed, shape, dir, (seconds, 400), "3 s")
    }

    /// Plans a job of few rows that outlasts the seed, and whose checkpoints may take long.
    ///
    /// # Errors
    /// If it cannot be planned.
    pub fn endless(seed: u64, shape: &ClusterSpec, dir: &Path) -> Result<Self, String> {
        Self::plan(seed, shape, dir, (3600, 10), "10 min")
    }

    fn plan(
        seed: u64,
        shape: &ClusterSpec,
        dir: &Path,
        (seconds, rate): (u64, u64),
        checkpoint_timeout: &str,
    ) -> Result<Self, String> {
        let mut rng = SeededRng::new(seed, "job");
        let numbers = Numbers {
            rows: seconds * rate,
            rate,
            parallelism: 2,
            checkpoint: Duration::from_millis(*rng.choose(&[100, 250, 700])),
            settings: Vec::new(),
            printed: false,
            raw: dir.join("raw"),
            windows: dir.join("windows"),
        };
        let numbers = numbers
            .set("restart-strategy.type", "fixed-delay")
            .set("restart-strategy.fixed-delay.attempts", "1000000")
            .set("restart-strategy.fixed-delay.delay", "50 ms")
            .set("execution.checkpointing.timeout", checkpoint_timeout);
        let numbers = match shape.has_standby {
            true if shape.is_standby_hot => numbers.set("execution.state-recovery.standby.hot", "true"),
            true => numbers.set("execution.state-recovery.standby.enabled", "true"),
            false => numbers,
        };
        let keyed = shape.has_many_keys.then(|| KeyedQueries::below(dir));
        let sql = match &keyed {
            Some(keyed) => keyed.add_to(&numbers.sql()),
            None => numbers.sql(),
        };
        let registry = holdfast_connectors::registry();
        let graph = holdfast_sql::plan(&sql, &Configuration::new(), registry.as_ref())
            .map_err(|error| error.to_string())?;
        let job = JobId((u128::from(rng.roll()) << 64) | u128::from(rng.roll()));
        let command = Command::SubmitJob {
            job,
            name: graph.name.clone(),
            sql,
            settings: graph.settings.clone(),
            fingerprint: graph.fingerprint(),
            parallelism: graph.parallelism,
            max_parallelism: graph.max_parallelism,
            idempotency_key: Some("the job".to_owned()),
            options: Default::default(),
        };
        Ok(Self {
            numbers,
            keyed,
            command,
            job,
            waiting: None,
            submitted: false,
            next_try_ms: 0,
            tries: 0,
        })
    }

    /// Advances the submission.
    pub fn act(&mut self, now_ms: u64, ids: &[NodeId], observer: &mut Observer) {
        if self.submitted {
            return self.accept(now_ms, ids, observer);
        }
        if let Some(waiting) = &mut self.waiting {
            match waiting.try_recv() {
                Err(oneshot::error::TryRecvError::Empty) => return,
                Ok(Ok(applied)) => match applied.response {
                    Response::Submitted { job, existing } => {
                        trace::event(&format!(
                            "job submitted at {}, existing: {existing}",
                            applied.index
                        ));
                        if job != self.job {
                            observer.violate("submitted-once", format!("{job} instead of {}", self.job));
                        }
                        self.submitted = true;
                    }
                    other => observer.violate("submitted-once", format!("{other:?}")),
                },
                Ok(Err(_)) | Err(oneshot::error::TryRecvError::Closed) => {}
            }
            self.waiting = None;
            self.next_try_ms = now_ms + 50;
            return;
        }
        if now_ms < self.next_try_ms {
            return;
        }
        self.waiting = propose(now_ms, ids, self.command.clone());
        self.tries += u64::from(self.waiting.is_some());
    }

    /// Accepts what a fault makes the job ask, as its user would.
    fn accept(&mut self, now_ms: u64, ids: &[NodeId], observer: &Observer) {
        let job = observer.newest().and_then(|state| state.jobs.get(&self.job));
        let command = job.and_then(|job| acceptance(job));
        if let Some(command) = command.filter(|_| now_ms >= self.next_try_ms) {
            self.next_try_ms = now_ms + 50;
            self.waiting = propose(now_ms, ids, command);
        }
    }

    /// The job's status, as the newest state has it.
    #[must_use]
    pub fn status(&self, observer: &Observer) -> Option<JobStatus> {
        observer.newest()?.jobs.get(&self.job).map(|job| job.status)
    }
}
