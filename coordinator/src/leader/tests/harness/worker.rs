//! Fake workers, which execute the leader's commands and report on their tasks.

use super::*;

/// A worker process.
#[derive(Debug, Clone, Default)]
pub struct FakeWorker {
    pub name: String,
    pub incarnation: Incarnation,
    pub slots: u32,
    /// The fingerprint of its version's plan, if it is of another one than the leader may be.
    pub plan: Option<String>,
    pub alive: bool,
    /// Paused, but not dead: it sends and does nothing.
    pub frozen: bool,
    /// It waits for its jobs to move.
    pub leaving: bool,
    /// Connections to its address time out instead of being refused.
    pub unreachable: bool,
    /// It never gets done with a deployment.
    pub is_slow: bool,
    pub started_ms: u64,
    pub session: Option<SessionId>,
    pub attempts: BTreeMap<(JobId, AttemptId), FakeAttempt>,
    pub inbox: VecDeque<Body>,
    pub outbox: VecDeque<FromWorker>,
    pub epoch: u64,
    pub next_heartbeat_ms: u64,
    pub memory: Option<MemoryReport>,
    pub locality: crate::leader::placement::Locality,
    pub health: FakeHealth,
    /// They outlive the process.
    pub local_states: crate::leader::input::LocalStates,
    /// It never gets done with a copy of a checkpoint.
    pub copies_slowly: bool,
    /// It has no memory for hot standbys.
    pub is_full: bool,
    /// Of each of its tasks, beyond one byte.
    pub state_bytes: u64,
    /// That each of its tasks has read.
    pub records_in: u64,
    /// The scripts that it was asked to plan before their deployment.
    pub cached_plans: Vec<String>,
    /// What it finds at the path of the job's output directory.
    pub directory: Option<holdfast_proto::snapshot::OutputDirectory>,
    /// The output directory is below each mount point that any worker has.
    pub mount_points: Vec<String>,
}

#[derive(Debug, Clone, Default)]
pub struct FakeAttempt {
    pub tasks: BTreeSet<TaskKey>,
    pub started: bool,
    pub finished: bool,
    pub seen: u64,
    /// The first checkpoint at which its sources were paused.
    pub held: Option<u64>,
    pub plan: String,
    /// The checkpoint that its fallback skips.
    pub skipped: Option<u64>,
}
impl LeaderHarness {
    pub(super) fn run_worker(&mut self, i: usize) -> bool {
        let now_ms = self.now_ms;
        if !self.workers[i].alive || self.workers[i].frozen {
            return false;
        }
        let mut busy = false;
        for body in self.workers[i].health.resumed(now_ms) {
            // The agent discards the result of a deployment that was cancelled meanwhile.
            if !matches!(&body, Body::Deploy(m) if Some(m.attempt) != self.attempt()) {
                self.obey(i, body);
            }
        }
        while let Some(body) = self.workers[i].inbox.pop_front() {
            busy = true;
            if let Some(body) = self.workers[i].health.unless_hung(now_ms, body) {
                self.obey(i, body);
            }
        }
        let ends = self.ends;
        let worker = &mut self.workers[i];
        if ends {
            worker.finish_tasks();
        }
        if worker.session.is_some() && now_ms >= worker.next_heartbeat_ms {
            worker.next_heartbeat_ms = now_ms + 200;
            let heartbeat = FromWorker::Heartbeat {
                reports: worker.reports(),
                sequence: now_ms / 200,
                local_states: worker.local_states.clone(),
                memory_used_bytes: 0,
                cpu_time_ms: now_ms,
                memory: worker.memory.clone(),
                health: Some(Box::new(worker.health.report(now_ms))),
            };
            worker.outbox.push_back(heartbeat);
        }
        if let Some(session) = worker.session {
            for message in std::mem::take(&mut worker.outbox) {
                busy = true;
                self.inputs.push_back(LeaderInput::Message {
                    session,
                    message: Box::new(message),
                });
            }
        }
        busy
    }

    fn obey(&mut self, i: usize, body: Body) {
        if self.deadly_commits && matches!(body, Body::Commit(_)) {
            self.died_of_commits += 1;
            return self.kill(i);
        }
        match &body {
            Body::HeartbeatReply(reply) => return self.probe(i, reply.probe.as_ref()),
            Body::Deploy(deploy) if !self.connects(i, deploy) => return,
            _ => {}
        }
        let outage = self.storage_outage(i);
        let storage_up = outage.is_none();
        let worker = &mut self.workers[i];
        match body {
            Body::CacheCheckpoint(m) => crate::leader::tests::standbys::follow(worker, m, &self.state),
            Body::CachePlan(m) => worker.cached_plans.push(m.sql),
            Body::Deploy(_) if worker.is_slow => {}
            Body::Deploy(m) => {
                let (job, attempt) = (JOB, AttemptId(m.attempt));
                if self.unmounted == Some(i) {
                    worker.outbox.push_back(FromWorker::DeployFailed {
                        job,
                        attempt,
                        reason: "no such directory".into(),
                        damaged: false,
                        plan_mismatch: false,
                        unreachable_peer: None,
                        missing_directory: false,
                    });
                    return;
                }
                if worker
                    .plan
                    .as_ref()
                    .is_some_and(|plan| *plan != m.plan_fingerprint)
                {
                    worker.outbox.push_back(FromWorker::DeployFailed {
                        job,
                        attempt,
                        reason: "this worker plans the script differently".into(),
                        damaged: false,
                        plan_mismatch: true,
                        unreachable_peer: None,
                        missing_directory: false,
                    });
                    return;
                }
                let mut directories = worker.directory.iter().zip(&m.output_directories);
                let is_bare = (m.mount_points.iter()).any(|point| !worker.mount_points.contains(point));
                if is_bare || directories.any(|(own, known)| own.id != known.id) {
                    worker.outbox.push_back(FromWorker::DeployFailed {
                        job,
                        attempt,
                        reason: "the directory is not mounted".into(),
                        damaged: false,
                        plan_mismatch: false,
                        unreachable_peer: None,
                        missing_directory: true,
                    });
                    return;
                }
                let restored_path = m.restore.as_ref().map(|r| r.manifest_path.clone());
                if let Some(path) = restored_path.filter(|p| self.damaged.contains(p)) {
                    worker.outbox.push_back(FromWorker::DeployFailed {
                        job,
                        attempt,
                        reason: format!("{path} is damaged"),
                        damaged: true,
                        plan_mismatch: false,
                        unreachable_peer: None,
                        missing_directory: false,
                    });
                    return;
                }
                let own = worker.incarnation.to_bytes();
                let vertices = &self.shape.vertices;
                let is_here = |(vertex, subtask): &TaskKey| {
                    let slot = m
                        .slots
                        .get((vertices[vertex.0 as usize].first_slot + subtask) as usize);
                    slot.is_some_and(|slot| slot.incarnation[..] == own)
                };
                let tasks = self.shape.tasks().into_iter().filter(is_here).collect();
                worker.attempts.retain(|(j, a), _| *j != job || *a > attempt);
                worker.attempts.insert(
                    (job, attempt),
                    FakeAttempt {
                        tasks,
                        plan: m.plan_fingerprint,
                        skipped: m.skipped.map(|skipped| skipped.checkpoint),
                        ..FakeAttempt::default()
                    },
                );
                if worker.directory.is_some() {
                    worker.outbox.push_back(FromWorker::Heartbeat {
                        reports: worker.reports(),
                        sequence: self.now_ms / 200,
                        local_states: worker.local_states.clone(),
                        memory_used_bytes: 0,
                        cpu_time_ms: 0,
                        memory: None,
                        health: None,
                    });
                }
                worker.outbox.push_back(FromWorker::Deployed { job, attempt });
            }
            Body::Start(m) => {
                if let Some(a) = worker.attempts.get_mut(&(JOB, AttemptId(m.attempt))) {
                    a.started = true;
                    if let Some((fault, task)) = worker.health.tasks_fail.zip(a.tasks.first()) {
                        worker.outbox.push_back(FromWorker::TaskState {
                            permanent: fault == TaskFault::Permanent,
                            failed_record: String::new(),
                            job: JOB,
                            attempt: AttemptId(m.attempt),
                            task: *task,
                            status: TaskStatus::Failed,
                            error: "the sink failed to write rows".into(),
                        });
                    }
                }
            }
            Body::Trigger(m) => {
                let attempt = AttemptId(m.attempt);
                let Some(a) = worker.attempts.get_mut(&(JOB, attempt)) else {
                    return;
                };
                if a.seen >= m.checkpoint {
                    return;
                }
                a.seen = m.checkpoint;
                self.excluded.push(m.missing_objects.clone());
                self.stateless.extend(m.omits_state.then_some(m.checkpoint));
                a.held = m.pause_sources.then(|| a.held.unwrap_or(m.checkpoint));
                if worker.health.tasks_hang {
                    return;
                }
                if let Some(task) = a.tasks.first().filter(|_| worker.health.is_disk_full) {
                    return worker.outbox.push_back(FromWorker::TaskState {
                        permanent: false,
                        failed_record: String::new(),
                        job: JOB,
                        attempt,
                        task: *task,
                        status: TaskStatus::Failed,
                        error: worker.health.fail_on_disk(attempt),
                    });
                }
                worker.health.uploaded(outage);
                let is_rejected = worker.health.are_uploads_rejected;
                if is_rejected || outage == Some(Outage::Refuses) {
                    worker.health.fail_upload(attempt);
                }
                let storage_up = storage_up && !is_rejected;
                if outage == Some(Outage::Hangs) {
                    return;
                }
                let said: Vec<FromWorker> = a
                    .tasks
                    .iter()
                    .map(|t| {
                        answer_trigger(
                            attempt,
                            m.checkpoint,
                            *t,
                            storage_up,
                            &self.prepared,
                            worker.state_bytes,
                            self.commit_within_ms,
                        )
                    })
                    .collect();
                worker.outbox.extend(said);
            }
            Body::AbortCheckpoint(m) => {
                self.aborted.insert((i, m.checkpoint));
            }
            Body::Cancel(m) => {
                let attempt = AttemptId(m.attempt);
                worker.health.cancelled();
                self.paused_at
                    .extend(worker.attempts.get(&(JOB, attempt)).map(|a| a.held));
                worker.attempts.retain(|(_, a), _| *a > attempt);
                worker
                    .outbox
                    .push_back(FromWorker::Cancelled { job: JOB, attempt });
            }
            Body::Commit(m) => {
                let is_cleanup = m.removes_markers && m.sinks.is_empty();
                if self.hold_commits || m.slice >= self.slices_until || (self.hold_cleanup && is_cleanup) {
                    return;
                }
                let part = CommitPart {
                    slice: m.slice,
                    slices: m.slices,
                    recover: m.recover,
                };
                if worker
                    .plan
                    .as_ref()
                    .is_some_and(|plan| *plan != m.plan_fingerprint)
                {
                    worker.outbox.push_back(FromWorker::CommitFailed {
                        job: JOB,
                        attempt: AttemptId(m.attempt),
                        checkpoint: CheckpointId(m.checkpoint),
                        part,
                        reason: "this worker plans the script differently".into(),
                        retryable: true,
                        loss: TransactionLoss::None,
                        plan_mismatch: true,
                    });
                    return;
                }
                let lost = self.lost.get(&m.checkpoint).copied();
                let lost = lost.filter(|_| m.checkpoint > m.output_kept_through);
                if self.refuse_commits || self.refuse_slice == Some(m.slice) || lost.is_some() {
                    worker.outbox.push_back(FromWorker::CommitFailed {
                        job: JOB,
                        attempt: AttemptId(m.attempt),
                        checkpoint: CheckpointId(m.checkpoint),
                        part,
                        reason: "the directory must be shared".into(),
                        retryable: false,
                        loss: lost.filter(|_| m.reports_loss).unwrap_or_default(),
                        plan_mismatch: false,
                    });
                    return;
                }
                if m.recover {
                    self.recovered.insert(m.attempt);
                }
                let parts = self.commit_parts.entry(m.checkpoint).or_default();
                parts.insert(m.slice);
                if parts.len() == m.slices as usize {
                    self.committed.insert(m.checkpoint);
                }
                let has_output = m.slice > 0 || m.sinks.iter().any(|sink| !sink.committables.is_empty());
                self.has_commit_record = has_output || self.has_commit_record && !m.removes_markers;
                worker.outbox.push_back(FromWorker::CommitDone {
                    job: JOB,
                    attempt: AttemptId(m.attempt),
                    checkpoint: CheckpointId(m.checkpoint),
                    part,
                    replaced_sink_failure: self.replaced_sink_failure.clone().filter(|_| m.sql == "new"),
                    needs_cleanup: m.removes_markers && has_output,
                });
            }
            _ => {}
        }
    }
}

fn answer_trigger(
    attempt: AttemptId,
    checkpoint: u64,
    task: TaskKey,
    storage_up: bool,
    prepared: &(usize, bytes::Bytes),
    state_bytes: u64,
    commit_within_ms: Option<u64>,
) -> FromWorker {
    let checkpoint_id = CheckpointId(checkpoint);
    if !storage_up {
        return FromWorker::Declined {
            job: JOB,
            attempt,
            checkpoint: checkpoint_id,
            task,
            reason: "no route to storage".into(),
            busy: false,
        };
    }
    FromWorker::Ack {
        job: JOB,
        attempt,
        checkpoint: checkpoint_id,
        task,
        ack: TaskAck {
            holds_changes: false,
            row_totals: None,
            keyed: Vec::new(),
            part: Some(ObjectRef {
                path: format!("{}-{}-{checkpoint}", task.0, task.1),
                size: 1,
                ..ObjectRef::default()
            }),
            committables: vec![SinkCommittables {
                uid: "sink".into(),
                committables: vec![
                    Committable {
                        checkpoint,
                        subtask: task.1,
                        data: prepared.1.clone(),
                    };
                    prepared.0
                ],
            }],
            state_bytes: 1 + state_bytes,
            commit_within_ms,
        },
    }
}

impl FakeWorker {
    pub fn reports(&self) -> Vec<ReportedAttempt> {
        self.attempts
            .iter()
            .map(|((job, attempt), a)| ReportedAttempt {
                job: *job,
                attempt: *attempt,
                checkpoint_seen: CheckpointId(a.seen),
                started: a.started,
                plan: a.plan.clone(),
                is_partial: false,
                directories: self.directory.iter().cloned().collect(),
                outages: self.health.outages(),
                tasks: a
                    .tasks
                    .iter()
                    .map(|task| {
                        let status = match (a.started, a.finished) {
                            (false, _) => TaskStatus::Initializing,
                            (true, false) => TaskStatus::Running,
                            (true, true) => TaskStatus::Finished,
                        };
                        let report = TaskReport {
                            vertex: task.0.0,
                            subtask: task.1,
                            status: status.into(),
                            records_in: self.records_in,
                            busy_ms: self.health.busy_ms,
                            cpu_time_ms: self.health.cpu_ms,
                            ..TaskReport::default()
                        };
                        (*task, report)
                    })
                    .collect(),
            })
            .collect()
    }

    pub(super) fn finish_tasks(&mut self) {
        for ((job, attempt), a) in &mut self.attempts {
            if a.started && !a.finished {
                a.finished = true;
                for task in &a.tasks {
                    self.outbox.push_back(FromWorker::TaskState {
                        permanent: false,
                        failed_record: String::new(),
                        job: *job,
                        attempt: *attempt,
                        task: *task,
                        status: TaskStatus::Finished,
                        error: String::new(),
                    });
                }
            }
        }
    }
}
