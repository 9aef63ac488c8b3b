//! A test harness for the leader's core: an in-memory log, fake workers and faults. It has virtual time and no IO, and one
//! seed determines everything.
//!
//! It ticks only at the leader's deadlines, and fails if the leader's full pass finds work.

mod effects;
mod health;
mod worker;

pub use health::{FakeHealth, Outage, TaskFault};
pub use worker::FakeWorker;

use crate::leader::blocklist::BlocklistSettings;
use crate::leader::core::{CoreConfig, LeaderCore};
use crate::leader::input::{
    CollectWork, CommitPart, Effect, FromWorker, LeaderInput, Now, Registration, ReportedAttempt, SessionId,
    TaskAck, TaskKey,
};
use crate::leader::inspect::{Audit, Inspection, InspectionResult, SearchResult};
use crate::leader::inventory::ObjectFault;
use crate::leader::suspicion::SuspicionConfig;
use crate::leader::topology::{JobTopology, PlannedTopology, VertexTopology};
use holdfast_common::{
    AttemptId, CheckpointId, ClusterId, Incarnation, JobId, LeaderEpoch, NodeId, VertexId,
};
use holdfast_dataflow::identity::OperatorIdentity;
use holdfast_machine::command::{Command, Proposal, Response};
use holdfast_machine::state::{Job, JobStatus, State};
use holdfast_proto::control::coordinator_message::Body;
use holdfast_proto::control::{MemoryReport, TaskReport, TaskStatus, TransactionLoss};
use holdfast_proto::snapshot::{Committable, Manifest, ObjectRef, SinkCommittables};
use holdfast_storage::StorageError;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

pub const JOB: JobId = JobId(77);
pub const FINGERPRINT: &str = "f";
pub const BLOCKLIST: BlocklistSettings = BlocklistSettings {
    is_enabled: true,
    timeout_ms: 600_000,
    move_timeout_ms: 20_000,
};

pub struct LeaderHarness {
    pub state: State,
    pub core: Option<LeaderCore>,
    pub epoch: u64,
    pub blocklist: BlocklistSettings,
    /// Of the next leader. Workers with an entry in `searching` come from a silent leader.
    pub suspicion: SuspicionConfig,
    pub now_ms: u64,
    pub workers: Vec<FakeWorker>,
    pub inputs: VecDeque<LeaderInput>,
    pub storage_up: bool,
    /// Storage results are delayed until [`LeaderHarness::release`].
    pub storage_slow: bool,
    held: Vec<LeaderInput>,
    /// If set, the test itself executes the effects on snapshot storage, which gather here.
    pub storage_effects: Option<Vec<Effect>>,
    /// When storage was searched for orphans, and below which number.
    pub sweeps: Vec<(u64, CheckpointId)>,
    pub manifests: BTreeMap<String, Manifest>,
    pub records: Vec<holdfast_machine::recovery::JobRecord>,
    pub damaged: BTreeSet<String>,
    /// Manifests that are listed, and whose content is wrong.
    pub corrupt: BTreeSet<String>,
    /// Why the job cannot go back past a damaged checkpoint.
    pub obstacles: Vec<String>,
    /// The missing objects that each trigger has named.
    pub excluded: Vec<Vec<String>>,
    /// The checkpoints whose triggers have asked for no keyed state.
    pub stateless: Vec<u64>,
    pub ends: bool,
    pub shape: JobTopology,
    /// What the leader's version makes of the script, if not that.
    pub planned: Option<PlannedTopology>,
    /// Checkpoints whose sinks some worker has committed.
    pub committed: BTreeSet<u64>,
    pub recovered: BTreeSet<u64>,
    pub deployed: Vec<u64>,
    /// The checkpoint at which the sources of each cancelled deployment were paused.
    pub paused_at: Vec<Option<u64>>,
    pub log_lines: Vec<String>,
    /// Proposals wait here while the log has no quorum.
    pub quorum: bool,
    pub stalled: Vec<(u64, Command)>,
    pub hold_commits: bool,
    /// A last commit without committables gets no response.
    pub hold_cleanup: bool,
    /// The sinks have what a repetition of their latest commit needs.
    pub has_commit_record: bool,
    /// This worker cannot build its tasks.
    pub unmounted: Option<usize>,
    /// Sinks fail every commit permanently.
    pub refuse_commits: bool,
    /// What the sink of a replaced script reports.
    pub replaced_sink_failure: Option<String>,
    /// The same for one slice of each commit.
    pub refuse_slice: Option<u32>,
    /// What sinks have lost of a checkpoint's transactions.
    pub lost: BTreeMap<u64, TransactionLoss>,
    /// The deadline of the committables in each acknowledgement.
    pub commit_within_ms: Option<u64>,
    /// Workers die of being asked to commit.
    pub deadly_commits: bool,
    pub died_of_commits: u32,
    /// Commits of this slice and later ones are not answered.
    pub slices_until: u32,
    /// How many committables every task prepares per checkpoint, and what each holds.
    pub prepared: (usize, bytes::Bytes),
    /// The checkpoints that were aborted, by worker.
    pub aborted: BTreeSet<(usize, u64)>,
    /// Slices of commits that some worker has done.
    pub commit_parts: BTreeMap<u64, BTreeSet<u32>>,
    seed: u64,
    next_session: SessionId,
    next_incarnation: u128,
}

impl LeaderHarness {
    pub fn new(workers: usize, slots: u32, parallelism: u32, seed: u64) -> Self {
        let shape = JobTopology {
            description: Default::default(),
            has_fixed_parallelism: false,
            commits_offsets: false,
            is_query: false,
            commits_output: true,
            needs_initial_checkpoint: false,
            needs_newest_positions: false,
            may_omit_final_state: false,
            fingerprint: FINGERPRINT.to_owned(),
            max_parallelism: 128,
            vertices: (0..2)
                .map(|v| VertexTopology {
                    id: VertexId(v),
                    name: format!("v{v}"),
                    parallelism: if v == 0 { parallelism } else { 1 },
                    first_slot: 0,
                    operators: vec![OperatorIdentity::unknown(&format!("op{v}"))],
                })
                .collect(),
        };
        let mut harness = Self {
            state: State::default(),
            core: None,
            epoch: 0,
            blocklist: BLOCKLIST,
            suspicion: SuspicionConfig::default(),
            now_ms: 1_000_000,
            workers: Vec::new(),
            inputs: VecDeque::new(),
            storage_up: true,
            storage_slow: false,
            held: Vec::new(),
            storage_effects: None,
            sweeps: Vec::new(),
            manifests: BTreeMap::new(),
            records: Vec::new(),
            damaged: BTreeSet::new(),
            corrupt: BTreeSet::new(),
            obstacles: Vec::new(),
            excluded: Vec::new(),
            stateless: Vec::new(),
            ends: false,
            shape,
            planned: None,
            committed: BTreeSet::new(),
            recovered: BTreeSet::new(),
            deployed: Vec::new(),
            paused_at: Vec::new(),
            log_lines: Vec::new(),
            quorum: true,
            stalled: Vec::new(),
            hold_commits: false,
            unmounted: None,
            refuse_commits: false,
            hold_cleanup: false,
            has_commit_record: false,
            replaced_sink_failure: None,
            refuse_slice: None,
            lost: BTreeMap::new(),
            commit_within_ms: None,
            deadly_commits: false,
            died_of_commits: 0,
            slices_until: u32::MAX,
            prepared: (1, bytes::Bytes::new()),
            aborted: BTreeSet::new(),
            commit_parts: BTreeMap::new(),
            seed,
            next_session: 0,
            next_incarnation: 0,
        };
        harness.apply(Command::InitCluster {
            cluster_id: ClusterId(1),
            name: "test".into(),
            feature_level: holdfast_common::features::FEATURE_LEVEL,
        });
        for i in 0..workers {
            harness.workers.push(FakeWorker {
                name: format!("w{i}"),
                slots,
                ..FakeWorker::default()
            });
            harness.start_worker(i);
        }
        harness
    }

    pub fn submit(&mut self, parallelism: u32, settings: &[(&str, &str)]) {
        self.submit_as(JOB, parallelism, settings);
    }

    /// Workers know one job only: others may wait, but not run.
    pub fn submit_as(&mut self, job: JobId, parallelism: u32, settings: &[(&str, &str)]) {
        self.apply(Command::SubmitJob {
            job,
            name: "job".into(),
            sql: "select".into(),
            settings: settings
                .iter()
                .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
                .collect(),
            fingerprint: FINGERPRINT.into(),
            parallelism,
            max_parallelism: 128,
            idempotency_key: None,
            options: Default::default(),
        });
        self.inputs.push_back(LeaderInput::Applied);
    }

    pub fn random(&mut self) -> u64 {
        self.seed ^= self.seed << 13;
        self.seed ^= self.seed >> 7;
        self.seed ^= self.seed << 17;
        self.seed
    }

    pub fn apply(&mut self, command: Command) -> Response {
        let index = self.state.applied + 1;
        let proposal = Proposal {
            proposed_ms: self.now_ms,
            session: None,
            command,
        };
        let response = self.state.apply(index, &proposal);
        if let Some(job) = self.state.jobs.get(&JOB).filter(|job| job.revision > 0) {
            self.shape.vertices[0].parallelism = job.parallelism;
        }
        response
    }

    pub fn job(&self) -> &Job {
        &self.state.jobs[&JOB]
    }

    pub fn attempt(&self) -> Option<u64> {
        self.job().attempt.as_ref().map(|a| a.id.0)
    }

    pub fn status(&self) -> JobStatus {
        self.job().status
    }

    /// A (new) leader: streams of the old one end.
    pub fn lead(&mut self) {
        self.depose();
        let Response::Epoch(LeaderEpoch(epoch)) = self.apply(Command::ClaimLeader {
            node: NodeId(1),
            incarnation: Incarnation(9),
        }) else {
            panic!("a claim is never refused");
        };
        self.epoch = epoch;
        let config = CoreConfig {
            node: NodeId(1),
            epoch: LeaderEpoch(epoch),
            cluster: ClusterId(1),
            heartbeat_interval_ms: 200,
            heartbeat_timeout_ms: 2000,
            suspicion: self.suspicion.clone(),
            claim_ms: 0,
            blocklist: self.blocklist,
        };
        let (core, effects) = LeaderCore::new(config, self.now(), &self.state);
        self.core = Some(core);
        self.carry_out(effects);
    }

    pub fn depose(&mut self) {
        self.core = None;
        self.inputs.clear();
        self.stalled.clear();
        for worker in &mut self.workers {
            worker.session = None;
            worker.inbox.clear();
        }
    }

    pub fn now(&mut self) -> Now {
        let bits = self.random();
        Now {
            mono_ms: self.now_ms,
            wall_ms: self.now_ms,
            bits,
        }
    }

    pub fn start_worker(&mut self, i: usize) {
        self.next_incarnation += 1;
        let worker = &mut self.workers[i];
        worker.incarnation = Incarnation(self.next_incarnation);
        worker.alive = true;
        worker.frozen = false;
        worker.leaving = false;
        worker.started_ms = self.now_ms;
        worker.session = None;
        worker.attempts.clear();
        worker.inbox.clear();
        worker.outbox.clear();
        worker.epoch = 0;
    }

    pub fn kill(&mut self, i: usize) {
        self.workers[i].alive = false;
        self.break_stream(i);
        // Tasks that talked to it fail.
        if !self.workers[i].attempts.is_empty() {
            self.fail_peers(i);
        }
    }

    /// A planned stop.
    pub fn stop(&mut self, i: usize) {
        self.stop_with_preload(i, 0);
    }

    /// The same with remote storage.
    pub fn stop_with_preload(&mut self, i: usize, preload_ms: u64) {
        self.workers[i].leaving = true;
        self.workers[i]
            .outbox
            .push_back(FromWorker::WaitsToLeave { preload_ms });
    }

    /// One more worker.
    pub fn add_worker(&mut self, slots: u32) {
        let i = self.workers.len();
        self.workers.push(FakeWorker {
            name: format!("w{i}"),
            slots,
            ..FakeWorker::default()
        });
        self.start_worker(i);
    }

    /// Tasks that talk to a worker fail.
    pub fn fail_peers(&mut self, i: usize) {
        for (j, worker) in self.workers.iter_mut().enumerate() {
            if i == j || !worker.alive {
                continue;
            }
            let failed: Vec<(JobId, AttemptId)> = worker.attempts.keys().copied().collect();
            for (job, attempt) in failed {
                if let Some(task) = worker.attempts[&(job, attempt)].tasks.first().copied() {
                    worker.outbox.push_back(FromWorker::TaskState {
                        permanent: false,
                        failed_record: String::new(),
                        job,
                        attempt,
                        task,
                        status: TaskStatus::Failed,
                        error: "connection reset by peer".into(),
                    });
                }
            }
        }
    }

    pub fn break_stream(&mut self, i: usize) {
        if let Some(session) = self.workers[i].session.take() {
            self.inputs.push_back(LeaderInput::Closed { session });
        }
        self.workers[i].inbox.clear();
    }

    /// Until nothing happens at this instant.
    pub fn run_until_idle(&mut self) {
        for _ in 0..10_000 {
            self.attach_workers();
            let mut busy = false;
            while let Some(input) = self.inputs.pop_front() {
                busy = true;
                self.step(input);
            }
            for i in 0..self.workers.len() {
                busy |= self.run_worker(i);
            }
            if !busy {
                return;
            }
        }
        panic!(
            "the world does not come to rest: {:#?}",
            self.log_lines.iter().rev().take(20).collect::<Vec<_>>()
        );
    }

    pub fn advance(&mut self, ms: u64) {
        let until = self.now_ms + ms;
        while self.now_ms < until {
            self.run_until_idle();
            let due = self.core.as_ref().map(LeaderCore::next_tick);
            let next = due
                .unwrap_or(until)
                .max(self.now_ms + 1)
                .min(until)
                .min(self.now_ms + 20);
            self.now_ms = next;
            // Only when the leader has asked for it: ticks for nothing would hide what it forgets.
            if due.is_some_and(|due| due <= next) {
                self.inputs.push_back(LeaderInput::Tick);
            }
        }
        self.run_until_idle();
    }

    pub fn until(&mut self, ms: u64, what: &str, done: impl Fn(&Self) -> bool) {
        let end = self.now_ms + ms;
        while !done(self) {
            assert!(
                self.now_ms < end,
                "not within {ms} ms: {what}; notes {:#?}",
                self.log_lines
            );
            self.advance(5);
        }
    }

    fn attach_workers(&mut self) {
        if self.core.is_none() {
            return;
        }
        for i in 0..self.workers.len() {
            let epoch = self.epoch;
            let worker = &mut self.workers[i];
            if !worker.alive || worker.frozen || worker.session.is_some() || worker.epoch > epoch {
                continue;
            }
            self.next_session += 1;
            worker.session = Some(self.next_session);
            worker.epoch = epoch;
            worker.health.attached();
            let paused = worker
                .attempts
                .iter()
                .filter(|(_, attempt)| attempt.held.is_some());
            let hello = Registration {
                session: self.next_session,
                resource_id: worker.name.clone(),
                incarnation: worker.incarnation,
                data_addr: format!("127.0.0.1:{}", worker.incarnation.0),
                slots: worker.slots,
                version: "test".into(),
                pid: 1,
                age_ms: self.now_ms - worker.started_ms + 1,
                leaving: worker.leaving,
                memory: worker.memory.clone(),
                locality: worker.locality.clone(),
                mount_points: worker.mount_points.clone(),
                local_states: worker.local_states.clone(),
                reports: worker.reports(),
                paused_jobs: paused.map(|((job, _), _)| *job).collect(),
                follows_silent_leader: self.suspicion.searching.contains_key(&worker.incarnation),
                ..Registration::default()
            };
            self.inputs.push_back(LeaderInput::Attached(Box::new(hello)));
        }
    }

    fn step(&mut self, input: LeaderInput) {
        let now = self.now();
        let Some(core) = self.core.as_mut() else {
            return;
        };
        let effects = core.step(now, &self.state, input);
        assert!(!core.is_deposed(), "nobody else claimed");
        assert_eq!(
            core.missed_work(),
            None,
            "only the full pass has found this: {:#?}",
            self.log_lines
        );
        self.carry_out(effects);
    }
}
