//! A job of two subtasks, and the leader's steps around each of its checkpoints.

use crate::subtask::{KEYS, Model, Subtask};
use bytes::Bytes;
use holdfast_agent::snapshots::write::SnapshotOwner;
use holdfast_common::config::Configuration;
use holdfast_common::features::FEATURE_LEVEL;
use holdfast_common::{AttemptId, CheckpointId, ClusterId, Incarnation, JobId, NodeId, VertexId, layout};
use holdfast_coordinator::leader::cleaner::{Retention, to_collect, to_retire};
use holdfast_coordinator::leader::collect::collect;
use holdfast_coordinator::leader::independent;
use holdfast_coordinator::leader::input::EVERYTHING;
use holdfast_coordinator::leader::io::ManifestCache;
use holdfast_coordinator::leader::ports::Snapshots;
use holdfast_machine::state::{Checkpoint, CheckpointStatus, Job, JobStatus, SlotAssignment};
use holdfast_machine::{Command, Proposal, Response, State};
use holdfast_proto::snapshot::{Manifest, SubtaskPart, VertexState};
use holdfast_storage::{SnapshotStore, StorageError, manifest_encode, manifest_sha256};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicI64, Ordering};
use tokio::runtime::Runtime;

const CLUSTER: ClusterId = ClusterId(1);
const JOB: JobId = JobId(2);
const SUBTASKS: usize = 2;
const RETENTION: Retention = Retention {
    retained: 3,
    keep_on_cancel: false,
};

/// What becomes of a checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    Completes,
    /// A worker dies when one subtask has uploaded its state.
    WorkerDiesBefore,
    /// A worker dies before it hears that the checkpoint is complete.
    WorkerDiesAfter,
    /// The leader dies between the manifest and the log's entry.
    LeaderDiesBefore,
    /// The leader dies after so many of the collector's deletions.
    LeaderDiesCollecting(i64),
}

/// Storage that stops after some deletions.
struct Mortal {
    store: SnapshotStore,
    deletions_left: AtomicI64,
}

#[async_trait::async_trait]
impl Snapshots for Mortal {
    async fn put_new(&self, path: &str, body: Bytes) -> Result<(), StorageError> {
        Snapshots::put_new(&self.store, path, body).await
    }

    async fn get(&self, path: &str) -> Result<Bytes, StorageError> {
        self.store.get_by_path(path).await
    }

    async fn list(&self, prefix: &str) -> Result<Vec<String>, StorageError> {
        self.store.list(prefix).await
    }

    async fn delete(&self, paths: Vec<String>) -> Result<(), StorageError> {
        for path in paths {
            if self.deletions_left.fetch_sub(1, Ordering::Relaxed) <= 0 {
                return Err(StorageError::Unavailable("the leader is dead".to_owned()));
            }
            self.store.delete(vec![path]).await?;
        }
        Ok(())
    }

    async fn mark(&self, _: ClusterId, _: Vec<String>) -> Result<(), StorageError> {
        Ok(())
    }
}

/// A complete checkpoint, as the test has seen it.
struct Completed {
    parts: Vec<SubtaskPart>,
    models: Vec<Model>,
    /// By path, the sizes of its objects and its manifest.
    objects: BTreeMap<String, u64>,
}

pub struct SimulatedJob {
    runtime: Runtime,
    store: SnapshotStore,
    state: State,
    manifests: ManifestCache,
    random: StdRng,
    subtasks: Vec<Subtask>,
    completed: BTreeMap<CheckpointId, Completed>,
    /// As the leader has it after a failed checkpoint, a new attempt or its election.
    wants_sweep: bool,
    bytes_written: u64,
    /// Of the first checkpoint, which has every key once.
    state_bytes: u64,
}

impl SimulatedJob {
    /// Every key has a value.
    pub fn new(name: &str, seed: u64) -> Self {
        let mut job = Self {
            runtime: tokio::runtime::Builder::new_multi_thread()
                .worker_threads(1)
                .enable_all()
                .build()
                .unwrap(),
            store: SnapshotStore::open(&format!("memory://collection-{name}"), &Configuration::new())
                .unwrap(),
            state: State::default(),
            manifests: ManifestCache::default(),
            random: StdRng::seed_from_u64(seed),
            subtasks: (0..SUBTASKS).map(|_| Subtask::empty()).collect(),
            completed: BTreeMap::new(),
            wants_sweep: false,
            bytes_written: 0,
            state_bytes: 0,
        };
        job.log(Command::InitCluster {
            cluster_id: CLUSTER,
            name: name.to_owned(),
            feature_level: FEATURE_LEVEL,
        });
        job.elect();
        job.log(Command::SubmitJob {
            job: JOB,
            name: name.to_owned(),
            sql: String::new(),
            settings: BTreeMap::new(),
            fingerprint: String::new(),
            parallelism: 1,
            max_parallelism: 1,
            idempotency_key: None,
            options: Default::default(),
        });
        job.start_attempt();
        job.subtasks
            .iter_mut()
            .for_each(|subtask| subtask.visit(0..KEYS, true));
        job
    }

    fn log(&mut self, command: Command) -> Response {
        let proposal = Proposal {
            proposed_ms: 0,
            session: None,
            command,
        };
        let response = self.state.apply(self.state.applied + 1, &proposal);
        assert!(!matches!(response, Response::Rejected(_)), "{response:?}");
        response
    }

    fn job(&self) -> &Job {
        &self.state.jobs[&JOB]
    }

    fn attempt(&self) -> Option<AttemptId> {
        self.job().attempt.as_ref().map(|attempt| attempt.id)
    }

    pub fn completed(&self) -> u64 {
        self.job().checkpoint_stats.completed
    }

    pub fn bytes_written(&self) -> u64 {
        self.bytes_written
    }

    fn elect(&mut self) {
        self.log(Command::ClaimLeader {
            node: NodeId(1),
            incarnation: Incarnation(1),
        });
        self.manifests = ManifestCache::default();
        self.wants_sweep = true;
    }

    fn start_attempt(&mut self) {
        let (epoch, job) = (self.state.epoch(), JOB);
        let slot = SlotAssignment {
            resource_id: "worker".to_owned(),
            incarnation: Incarnation(1),
            data_addr: String::new(),
        };
        self.log(Command::StartAttempt {
            epoch,
            job,
            replaces: self.attempt(),
            assignment: vec![slot],
            restore: self.job().latest_restorable().map(|c| c.id),
        });
        let attempt = self.attempt().unwrap();
        self.log(Command::AttemptRunning { epoch, job, attempt });
        self.wants_sweep = true;
    }

    /// One subtask loads the newest checkpoint lazily, and the other rolls back.
    fn kill_worker(&mut self) {
        let dead = self.random.random_range(0..SUBTASKS);
        self.subtasks[dead] = Subtask::empty();
        self.start_attempt();
        self.restore(self.job().latest_restorable().unwrap().id);
    }

    fn restore(&mut self, id: CheckpointId) {
        let completed = &self.completed[&id];
        for (index, subtask) in self.subtasks.iter_mut().enumerate() {
            subtask.restore(
                (&self.runtime, &self.store),
                id,
                completed.parts[index].part.as_ref().unwrap(),
            );
            subtask.model.clone_from(&completed.models[index]);
        }
    }

    pub fn random_fate(&mut self) -> Fate {
        match self.random.random_range(0..40) {
            _ if self.completed() < 2 => Fate::Completes,
            0 => Fate::WorkerDiesBefore,
            1 => Fate::WorkerDiesAfter,
            2 => Fate::LeaderDiesBefore,
            3 | 4 => Fate::LeaderDiesCollecting(self.random.random_range(0..6)),
            _ => Fate::Completes,
        }
    }

    /// Changes a share of each subtask's keys. The answer is their bytes.
    pub fn change(&mut self, shares: &[f64]) -> f64 {
        let mut changed = 0;
        for (subtask, share) in self.subtasks.iter_mut().zip(shares) {
            let (first, count) = (
                self.random.random_range(0..KEYS),
                (f64::from(KEYS) * share) as u32,
            );
            subtask.visit((first..first + count).map(|key| key % KEYS), true);
            subtask.load(24);
            changed += count;
        }
        f64::from(changed) * self.state_bytes as f64 / (SUBTASKS as f64 * f64::from(KEYS))
    }

    fn write_part(&mut self, checkpoint: CheckpointId, index: usize) -> SubtaskPart {
        let origin = SnapshotOwner {
            job: JOB,
            attempt: self.attempt().unwrap(),
            checkpoint,
            vertex: VertexId(0),
            subtask: index as u32,
        };
        let rewrite_before = independent::rewrite_before(self.job());
        let subtask = &mut self.subtasks[index];
        subtask.writer.exclude(rewrite_before, &[]);
        let (state, over) = (subtask.capture(checkpoint), Default::default());
        let written = self
            .runtime
            .block_on(subtask.writer.write(&self.store, CLUSTER, origin, state, &over));
        let written = written.unwrap();
        SubtaskPart {
            subtask: origin.subtask,
            part: written.part,
            keyed: written.keyed,
        }
    }

    /// Takes a checkpoint. True if the collector has come to its end afterwards.
    pub fn checkpoint(&mut self, fate: Fate) -> bool {
        let (epoch, job, attempt) = (self.state.epoch(), JOB, self.attempt().unwrap());
        let Response::Checkpoints(id) = self.log(Command::ReserveCheckpoints { epoch, job, count: 1 }) else {
            panic!("a number is reserved");
        };
        let mut parts = vec![self.write_part(id, 0)];
        if fate == Fate::WorkerDiesBefore {
            self.kill_worker();
            return false;
        }
        // A sweep may run while a checkpoint is in flight.
        self.collect(id, i64::MAX);
        parts.push(self.write_part(id, 1));
        let checkpoint = self.write_manifest(id, parts);
        if fate == Fate::LeaderDiesBefore {
            self.elect();
            self.subtasks.iter().for_each(|subtask| subtask.notify(id, false));
            return false;
        }
        self.log(Command::CompleteCheckpoint {
            details: Default::default(),
            epoch,
            job,
            attempt,
            checkpoint,
        });
        match fate {
            Fate::WorkerDiesAfter => self.kill_worker(),
            _ => self.subtasks.iter().for_each(|subtask| subtask.notify(id, true)),
        }
        match fate {
            Fate::LeaderDiesCollecting(deletions) => {
                self.wants_sweep |= !self.collect(CheckpointId(id.0 + 1), deletions);
                self.elect();
                false
            }
            _ => self.collect(CheckpointId(id.0 + 1), i64::MAX),
        }
    }

    fn write_manifest(&mut self, id: CheckpointId, parts: Vec<SubtaskPart>) -> Checkpoint {
        let attempt = self.attempt().unwrap();
        let vertex = VertexState {
            parts: parts.clone(),
            ..VertexState::default()
        };
        let body = manifest_encode(&Manifest {
            vertices: vec![vertex],
            ..Manifest::default()
        });
        let keyed = parts
            .iter()
            .flat_map(|part| &part.keyed)
            .flat_map(|keyed| &keyed.object);
        let named = keyed.chain(parts.iter().flat_map(|part| &part.part));
        let mut objects: BTreeMap<String, u64> =
            named.map(|object| (object.path.clone(), object.size)).collect();
        let checkpoint = Checkpoint {
            id,
            attempt,
            manifest_path: layout::manifest(CLUSTER, JOB, id, attempt),
            manifest_sha256: manifest_sha256(&body),
            state_bytes: objects.values().sum(),
            triggered_ms: 0,
            completed_ms: 0,
            needs_commit: false,
            status: CheckpointStatus::Committed,
            is_final: false,
            sharing: Some(independent::sharing(self.job(), id, &parts, 0)),
        };
        let own = objects
            .iter()
            .filter(|(path, _)| layout::writer_of(path) == Some(id) && layout::is_keyed(path));
        self.bytes_written += own.map(|(_, bytes)| bytes).sum::<u64>();
        if self.state_bytes == 0 {
            self.state_bytes = self.bytes_written;
        }
        // Parts and manifests only list objects. They would weigh in a state that is as small as this.
        objects
            .iter_mut()
            .filter(|(path, _)| !layout::is_keyed(path))
            .for_each(|(_, bytes)| *bytes = 0);
        objects.insert(checkpoint.manifest_path.clone(), 0);
        self.runtime
            .block_on(self.store.put_new(&checkpoint.manifest_path, body))
            .unwrap();
        let models = self
            .subtasks
            .iter()
            .map(|subtask| subtask.model.clone())
            .collect();
        self.completed.insert(
            id,
            Completed {
                parts,
                models,
                objects,
            },
        );
        checkpoint
    }

    /// Retires, deletes and forgets. Every number below `floor` is decided. False if the leader dies meanwhile.
    fn collect(&mut self, floor: CheckpointId, deletions: i64) -> bool {
        let (epoch, job) = (self.state.epoch(), JOB);
        let checkpoints = to_retire(self.job(), RETENTION);
        self.log(Command::RetireCheckpoints {
            epoch,
            job,
            checkpoints,
        });
        let sweeps = std::mem::take(&mut self.wants_sweep);
        let Some(work) = to_collect(
            self.job(),
            &BTreeSet::new(),
            &BTreeSet::new(),
            sweeps.then_some(floor),
        ) else {
            return true;
        };
        let store = Mortal {
            store: self.store.clone(),
            deletions_left: AtomicI64::new(deletions),
        };
        let gone = self
            .runtime
            .block_on(collect(&store, &self.manifests, CLUSTER, JOB, &work));
        if store.deletions_left.into_inner() < 0 {
            return false;
        }
        let checkpoints = gone.unwrap().into_iter().collect();
        self.log(Command::ForgetCheckpoints {
            epoch,
            job,
            checkpoints,
        });
        true
    }

    fn listed(&self) -> BTreeSet<String> {
        self.runtime
            .block_on(self.store.list(""))
            .unwrap()
            .into_iter()
            .collect()
    }

    /// Storage has exactly what the catalogue's checkpoints name, and one of them shares nothing with the newest. The answer is
    /// the bytes of keyed objects over those of a full checkpoint.
    pub fn check_storage(&mut self) -> f64 {
        let catalogue = &self.state.jobs[&JOB].checkpoints;
        self.completed.retain(|id, _| catalogue.contains_key(id));
        let objects = self.completed.values().flat_map(|completed| &completed.objects);
        let named: BTreeMap<&String, &u64> = objects.collect();
        let listed = self.listed();
        let orphans: Vec<_> = listed.iter().filter(|path| !named.contains_key(path)).collect();
        let missing: Vec<_> = named.keys().filter(|path| !listed.contains(**path)).collect();
        assert!(
            orphans.is_empty() && missing.is_empty(),
            "orphans {orphans:?}, missing {missing:?}"
        );
        if self.completed() > 1 {
            let newest = &self.completed.values().next_back().unwrap().objects;
            let independent = &self.completed[&independent::independent(self.job()).unwrap().id];
            assert!(independent.objects.keys().all(|path| !newest.contains_key(path)));
        }
        assert!(
            catalogue.len() <= 30,
            "{} checkpoints are retained",
            catalogue.len()
        );
        named.into_values().sum::<u64>() as f64 / self.state_bytes as f64
    }

    /// The newest checkpoint and the independent one give every key its value of that time.
    pub fn check_restores(&mut self) {
        let checkpoints = [
            self.job().latest_restorable(),
            independent::independent(self.job()),
        ];
        for id in checkpoints.map(|checkpoint| checkpoint.unwrap().id) {
            self.subtasks.fill_with(Subtask::empty);
            self.restore(id);
            self.subtasks
                .iter_mut()
                .for_each(|subtask| subtask.visit(0..KEYS, false));
        }
    }

    /// Nothing stays of a job that is cancelled.
    pub fn cancel(mut self) {
        self.log(Command::CancelJob { job: JOB });
        self.log(Command::EndJob {
            epoch: self.state.epoch(),
            job: JOB,
            status: JobStatus::Canceled,
            reason: String::new(),
            last_reports: Bytes::new(),
        });
        self.collect(EVERYTHING, i64::MAX);
        assert_eq!(self.listed(), BTreeSet::new());
    }
}
