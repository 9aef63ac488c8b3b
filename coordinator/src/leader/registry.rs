//! The worker registry: each worker is expected, attached, disconnected or lost. A pure state machine over registrations,
//! heartbeats, closed streams, refused connections and time. It holds no durable state: the core also proposes registrations
//! and removals to the log.
//!
//! `heartbeat.timeout` is the least silence after which a worker is lost. The timeout grows with the delays of its heartbeats and
//! of the leader's own steps. A silence that has reached the timeout, or has failed a job, was not a delay and does not count.
//! A worker can be a suspect long before that (`suspicion.rs`).
//!
//! A lost worker that was replaced under its name and returns after a leader change evicts its replacement, because only the
//! former leader knew which incarnation was older.

mod reports;

use super::delay::MeasuredDelay;
use super::input::{LocalStates, Registration, ReportedAttempt, SessionId};
use super::placement::Locality;
use super::suspicion::{ReturnedSuspect, SuspicionDetector};
use crate::live::WorkerHardware;
use holdfast_common::clock::UnixMillis;
use holdfast_common::delay::MISSED_HEARTBEATS;
use holdfast_common::markers::{HEARTBEAT_TIMED_OUT, RECONNECT_TIMED_OUT};
use holdfast_common::memory::{format_bytes, format_usage};
use holdfast_common::{Incarnation, JobId};
use holdfast_machine::state::RegisteredWorker;
use holdfast_proto::control::MemoryReport;
use std::collections::{BTreeMap, BTreeSet};

/// Incarnations remembered as replaced by another process under the same name.
const SUPERSEDED_MAX: usize = 1024;

/// For how long after a worker has started a registration of its predecessor may still arrive.
const JUST_STARTED_MS: u64 = 10_000;
/// Shorter heartbeat intervals count as this, because timers and ticks are not more exact.
const INTERVAL_MS_MIN: u64 = 50;
/// How long a new leader waits for a worker whose address refuses connections, once the living workers are known to search for
/// it ([`WorkerRegistry::are_workers_searching`]). The worker may still register, because a
/// firewall may block coordinators from workers' data ports. After a full cluster restart it may also just be starting, and
/// the job is better spread over all workers than placed on the first.
const RETURN_WAIT_MS: u64 = 300;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WorkerConnection {
    /// The log knows it; it has not come to this leader yet.
    Expected,
    /// Its stream is open.
    Attached(SessionId),
    /// Its stream has ended.
    Disconnected,
}

#[derive(Debug, Clone, PartialEq)]
pub struct WorkerEntry {
    /// Stable name.
    pub resource_id: String,
    pub incarnation: Incarnation,
    /// Where other workers reach it.
    pub data_addr: String,
    pub slots: u32,
    pub version: String,
    pub pid: u32,
    pub machine: WorkerHardware,
    /// Where it runs; empty until it has registered with this leader.
    pub locality: Locality,
    /// Its memory, if it knows a limit.
    pub memory: Option<MemoryReport>,
    /// When its process started, by this leader's wall clock; 0 if not reported.
    pub started_ms: UnixMillis,
    /// It is being stopped, and waits until its jobs have moved.
    pub leaving: bool,
    /// It runs functions in Java and Python; false until it has registered with this leader.
    pub allows_user_code: bool,
    /// Where it had file systems mounted when it registered with this leader.
    pub mount_points: Vec<String>,
    /// Until when its jobs may stay while their next workers load their state. `None` if they may not.
    pub preload_until_ms: Option<u64>,
    pub link: WorkerConnection,
    /// When its last message arrived.
    pub last_contact_ms: u64,
    /// The same on the wall clock.
    pub last_contact_wall_ms: UnixMillis,
    pub reports: BTreeMap<JobId, ReportedAttempt>,
    /// The copies of checkpoints on its disk.
    pub local_states: LocalStates,
    /// The jobs whose sources were paused there when it registered.
    pub paused_jobs: BTreeSet<JobId>,
    /// How late its messages have been, or how long its round trips.
    pub delay: MeasuredDelay,
    /// When a job last failed while it was silent.
    pub failed_ms: Option<u64>,
}

#[derive(Debug, Clone, PartialEq)]
pub enum RegistryChange {
    /// It is attached on this stream now (again).
    Attached(Incarnation, SessionId),
    Lost(Box<LostWorker>),
    /// It has become a suspect after this silence in milliseconds.
    Suspected(Incarnation, u64),
    /// It is no longer a suspect.
    Returned(ReturnedSuspect),
    /// Find out whether it still listens.
    Redial(Incarnation, String),
    /// Check whether its address accepts connections.
    Probe(Incarnation, String),
    Close(SessionId),
    /// Reject it permanently, then close the stream.
    Refuse(SessionId, String),
}

#[derive(Debug, Clone, PartialEq)]
pub struct LostWorker {
    /// Stable name.
    pub resource_id: String,
    pub incarnation: Incarnation,
    pub reason: String,
    /// It was stopped in order, or was gone before this leader came: no failure of the job's.
    pub is_exempt: bool,
    /// It was stopped in order.
    pub was_stopped: bool,
    /// What it reported last.
    pub memory: Option<MemoryReport>,
}

#[derive(Debug, Clone, Default)]
pub struct WorkerRegistry {
    workers: BTreeMap<Incarnation, WorkerEntry>,
    /// Indexes of `workers`, so that no message visits them all: by resource id, the expected ones, those that wait to leave, and
    /// by the jobs of which they have copies.
    names: BTreeMap<String, Incarnation>,
    expected: BTreeSet<Incarnation>,
    waiting_to_leave: BTreeSet<Incarnation>,
    copies: BTreeSet<(JobId, Incarnation)>,
    /// No worker times out before this. A message only postpones a timeout, so it leaves this alone.
    earliest_loss_ms: Option<u64>,
    sessions: BTreeMap<SessionId, Incarnation>,
    superseded: BTreeSet<Incarnation>,
    /// The last process of each name that was given up. If another one has taken its place, it may not come back.
    given_up: BTreeMap<String, Incarnation>,
    /// Expected workers whose address refuses this leader, and until when they are waited for.
    refusing: BTreeMap<Incarnation, u64>,
    /// A known worker has come without waiting for a silent leader, so the others' streams have ended too. Until then they may
    /// be attached to the former leader, and a refusal may be a firewall's.
    are_workers_searching: bool,
    /// Workers whose address accepts connections.
    listening: BTreeSet<Incarnation>,
    /// Workers whose address has refused this leader while they were attached. A later refusal does not show their death.
    firewalled: BTreeSet<Incarnation>,
    /// Workers whose silence has cost them their jobs and that have returned, and when.
    returned: BTreeMap<Incarnation, UnixMillis>,
    /// Workers of new names that have come while others were expected: they may be their replacements.
    newcomers: BTreeSet<Incarnation>,
    last_step_ms: u64,
    /// When [`Self::tick`] was last called. Other steps must not postpone the next tick, at which the core polls jobs.
    ticked_ms: u64,
    interval_ms: u64,
    timeout_ms: u64,
    /// How late this leader's steps have been.
    own_delay: MeasuredDelay,
    /// How long this leader's claim took. It is the only measure of the network before workers have registered.
    claim_ms: u64,
    /// Early suspicion. The registry feeds it.
    pub suspicion: SuspicionDetector,
}

impl WorkerRegistry {
    #[must_use]
    pub fn new(interval_ms: u64, timeout_ms: u64) -> Self {
        Self {
            interval_ms: interval_ms.max(1),
            timeout_ms: timeout_ms.max(1),
            ..Self::default()
        }
    }

    /// For a leader whose claim took so long.
    #[must_use]
    pub fn after_claim(self, claim_ms: u64) -> Self {
        Self { claim_ms, ..self }
    }

    /// Called in every step, which is due at least once per heartbeat interval. While this process was stalled (stopped,
    /// suspended or starved) it could not receive heartbeats, so all deadlines are extended by that time.
    pub fn wake(&mut self, now_ms: u64) {
        let gap_ms = now_ms.saturating_sub(std::mem::replace(&mut self.last_step_ms, now_ms));
        let late_ms = gap_ms.saturating_sub(self.interval_ms.max(INTERVAL_MS_MIN));
        if late_ms == 0 || self.workers.is_empty() {
            return;
        }
        for entry in self.workers.values_mut() {
            entry.last_contact_ms = entry.last_contact_ms.saturating_add(late_ms).min(now_ms);
        }
        for until_ms in self.refusing.values_mut() {
            *until_ms = until_ms.saturating_add(late_ms);
        }
        if late_ms < self.own_delay.timeout_ms(now_ms, self.timeout_ms) {
            self.own_delay.observe(now_ms, late_ms);
        }
    }

    /// Records by how much a worker's message was late, or how long a round trip of it took.
    pub fn delayed(&mut self, incarnation: Incarnation, now_ms: u64, delay_ms: u64) {
        let timeout_ms = self
            .get(incarnation)
            .map(|entry| self.timeout_of(entry, entry.last_contact_ms));
        let began_ms = now_ms.saturating_sub(delay_ms.saturating_add(self.interval_ms));
        if let Some(entry) = self.workers.get_mut(&incarnation)
            && Some(delay_ms) < timeout_ms
            && entry.failed_ms.is_none_or(|failed_ms| failed_ms < began_ms)
        {
            entry.delay.observe(now_ms, delay_ms);
        }
    }

    /// An attempt on this worker has failed. If the worker is silent, its peers have given up on it before this leader did.
    pub fn attempt_failed(&mut self, incarnation: Incarnation, now_ms: u64) {
        if self.is_silent(incarnation, now_ms)
            && let Some(entry) = self.workers.get_mut(&incarnation)
        {
            entry.failed_ms = Some(now_ms);
        }
    }

    fn timeout_of(&self, entry: &WorkerEntry, now_ms: u64) -> u64 {
        entry
            .delay
            .timeout_ms(now_ms, self.own_delay.timeout_ms(now_ms, self.timeout_ms))
    }

    /// The longest heartbeat timeout that any worker has now.
    #[must_use]
    pub fn longest_timeout_ms(&self, now_ms: u64) -> u64 {
        self.iter()
            .map(|entry| self.timeout_of(entry, now_ms))
            .fold(self.timeout_ms, u64::max)
    }

    /// The longest recent delay of any worker.
    #[must_use]
    pub fn longest_delay_ms(&self, now_ms: u64) -> u64 {
        self.iter()
            .map(|entry| entry.delay.peak_ms(now_ms))
            .max()
            .unwrap_or(0)
    }

    /// The time within which a worker's next heartbeat is expected to arrive and be answered.
    #[must_use]
    pub fn reply_ms(&self, incarnation: Incarnation, now_ms: u64) -> u64 {
        let delay_ms = self
            .get(incarnation)
            .map_or(0, |entry| entry.delay.peak_ms(now_ms));
        2 * (self.interval_ms.max(INTERVAL_MS_MIN) + delay_ms.max(self.own_delay.peak_ms(now_ms)))
    }

    /// See [`RETURN_WAIT_MS`]. A registration takes about twice as many round trips as the claim did.
    fn return_wait_ms(&self) -> u64 {
        RETURN_WAIT_MS.max(2 * self.claim_ms)
    }

    /// A worker that the log knows when the leader begins.
    pub fn expect(&mut self, worker: &RegisteredWorker, now_ms: u64) -> Vec<RegistryChange> {
        let entry = WorkerEntry {
            resource_id: worker.resource_id.clone(),
            incarnation: worker.incarnation,
            data_addr: worker.data_addr.clone(),
            slots: worker.slots,
            version: worker.version.clone(),
            pid: worker.pid,
            machine: WorkerHardware::default(),
            locality: Locality::default(),
            memory: None,
            started_ms: 0,
            leaving: false,
            allows_user_code: false,
            mount_points: Vec::new(),
            preload_until_ms: None,
            link: WorkerConnection::Expected,
            last_contact_ms: now_ms,
            last_contact_wall_ms: 0,
            reports: BTreeMap::new(),
            local_states: LocalStates::new(),
            paused_jobs: BTreeSet::new(),
            delay: MeasuredDelay::default(),
            failed_ms: None,
        };
        self.insert(entry);
        vec![
            RegistryChange::Redial(worker.incarnation, worker.data_addr.clone()),
            RegistryChange::Probe(worker.incarnation, worker.data_addr.clone()),
        ]
    }

    /// A worker has registered on a new stream.
    pub fn attach(&mut self, hello: Registration, now_ms: u64, wall_ms: UnixMillis) -> Vec<RegistryChange> {
        let mut changes = Vec::new();
        if self.superseded.contains(&hello.incarnation) {
            let reason = format!(
                "another process has registered as '{}' since; give every worker its own taskmanager.resource-id",
                hello.resource_id
            );
            return vec![RegistryChange::Refuse(hello.session, reason)];
        }
        let given_up = self.given_up.remove(&hello.resource_id);
        let is_known = given_up.is_some() || self.names.contains_key(&hello.resource_id);
        if !is_known && self.awaits_any() {
            self.newcomers.insert(hello.incarnation);
        }
        if is_known
            && !hello.follows_silent_leader
            && !std::mem::replace(&mut self.are_workers_searching, true)
        {
            let until_ms = now_ms.saturating_add(self.return_wait_ms());
            self.refusing
                .values_mut()
                .for_each(|refusing_ms| *refusing_ms = until_ms);
            self.find_earliest_loss();
        }
        if given_up == Some(hello.incarnation) {
            self.returned.insert(hello.incarnation, wall_ms);
        }
        if let Some(old) = given_up.filter(|old| *old != hello.incarnation) {
            self.supersede(old);
        }
        if let Some(old) = self.other_process(&hello) {
            // Of two processes with one address only one lives. If the attached one has just started, this registration may be
            // a late one of its dead predecessor. It must then be able to register again: a refusal would end it for good.
            let may_be_newer = old.data_addr == hello.data_addr
                && old.started_ms > 0
                && wall_ms.saturating_sub(old.started_ms) < JUST_STARTED_MS;
            match old.link {
                WorkerConnection::Attached(session) if may_be_newer => {
                    changes.push(RegistryChange::Close(session))
                }
                WorkerConnection::Attached(session) => {
                    self.supersede(old.incarnation);
                    let name = &old.resource_id;
                    let reason = format!(
                        "another process has registered as '{name}'; give every worker its own taskmanager.resource-id"
                    );
                    changes.push(RegistryChange::Refuse(session, reason));
                }
                _ => self.supersede(old.incarnation),
            }
            changes.extend(self.lose(old.incarnation, "it was restarted as a new process"));
        }
        if let Some(WorkerConnection::Attached(session)) =
            self.workers.get(&hello.incarnation).map(|e| e.link)
        {
            self.sessions.remove(&session);
            changes.push(RegistryChange::Close(session));
        }
        let entry = WorkerEntry {
            resource_id: hello.resource_id,
            incarnation: hello.incarnation,
            data_addr: hello.data_addr,
            slots: hello.slots,
            version: hello.version,
            pid: hello.pid,
            machine: hello.machine,
            locality: hello.locality,
            memory: hello.memory,
            started_ms: match hello.age_ms {
                0 => 0,
                age_ms => wall_ms.saturating_sub(age_ms),
            },
            leaving: hello.leaving,
            allows_user_code: hello.allows_user_code,
            mount_points: hello.mount_points,
            preload_until_ms: None,
            local_states: hello.local_states,
            paused_jobs: hello.paused_jobs,
            delay: self
                .get(hello.incarnation)
                .map(|entry| entry.delay)
                .unwrap_or_default(),
            failed_ms: None,
            link: WorkerConnection::Attached(hello.session),
            last_contact_ms: now_ms,
            last_contact_wall_ms: wall_ms,
            reports: hello.reports.into_iter().map(|r| (r.job, r)).collect(),
        };
        self.refusing.remove(&entry.incarnation);
        self.sessions.insert(hello.session, entry.incarnation);
        if !self.listening.contains(&entry.incarnation) {
            changes.push(RegistryChange::Probe(entry.incarnation, entry.data_addr.clone()));
        }
        self.suspicion
            .attached(entry.incarnation, hello.follows_silent_leader, now_ms);
        changes.extend(self.heard(hello.session, now_ms, wall_ms));
        changes.push(RegistryChange::Attached(entry.incarnation, hello.session));
        self.insert(entry);
        self.expect_replacements();
        changes
    }

    fn other_process(&self, hello: &Registration) -> Option<WorkerEntry> {
        let named = self.named(&hello.resource_id);
        named.filter(|e| e.incarnation != hello.incarnation).cloned()
    }

    fn insert(&mut self, entry: WorkerEntry) {
        let id = entry.incarnation;
        self.remove(id);
        self.names.insert(entry.resource_id.clone(), id);
        self.expected
            .extend((entry.link == WorkerConnection::Expected).then_some(id));
        self.waiting_to_leave.extend(entry.leaving.then_some(id));
        self.copies
            .extend(entry.local_states.keys().map(|job| (*job, id)));
        self.expect_loss(self.lost_at(&entry, &BTreeSet::new()));
        self.workers.insert(id, entry);
    }

    fn remove(&mut self, id: Incarnation) -> Option<WorkerEntry> {
        let entry = self.workers.remove(&id)?;
        self.names.remove(&entry.resource_id);
        self.expected.remove(&id);
        self.waiting_to_leave.remove(&id);
        for job in entry.local_states.keys() {
            self.copies.remove(&(*job, id));
        }
        Some(entry)
    }

    fn expect_loss(&mut self, at_ms: u64) {
        self.earliest_loss_ms = Some(
            self.earliest_loss_ms
                .map_or(at_ms, |known_ms| known_ms.min(at_ms)),
        );
    }

    /// Expected workers are lost sooner once newcomers have replaced them.
    fn expect_replacements(&mut self) {
        if !self.newcomers.is_empty() && self.awaits_any() {
            self.find_earliest_loss();
        }
    }

    fn find_earliest_loss(&mut self) {
        let replaced = self.replaced();
        self.earliest_loss_ms = self.iter().map(|e| self.lost_at(e, &replaced)).min();
    }

    /// Records a sign of life on a stream, which ends a suspicion. Unlike [`Self::on_message`], it postpones no timeout.
    pub fn heard(&mut self, session: SessionId, now_ms: u64, wall_ms: UnixMillis) -> Option<RegistryChange> {
        let returned = self.suspicion.heard(*self.sessions.get(&session)?, now_ms)?;
        if returned.has_lost_jobs {
            self.returned.insert(returned.worker, wall_ms);
        }
        Some(RegistryChange::Returned(returned))
    }

    /// Records a message on a stream. Returns the worker's incarnation if the stream is current.
    pub fn on_message(
        &mut self,
        session: SessionId,
        now_ms: u64,
        wall_ms: UnixMillis,
    ) -> Option<Incarnation> {
        let incarnation = *self.sessions.get(&session)?;
        let gap_ms = now_ms.saturating_sub(self.get(incarnation)?.last_contact_ms);
        self.delayed(incarnation, now_ms, gap_ms.saturating_sub(self.interval_ms));
        let entry = self.workers.get_mut(&incarnation)?;
        entry.last_contact_ms = now_ms;
        entry.last_contact_wall_ms = wall_ms;
        Some(incarnation)
    }

    /// A stream has ended: the worker is redialled at once.
    pub fn closed(&mut self, session: SessionId) -> Vec<RegistryChange> {
        let Some(incarnation) = self.sessions.remove(&session) else {
            return Vec::new();
        };
        let Some(entry) = self.workers.get_mut(&incarnation) else {
            return Vec::new();
        };
        entry.link = WorkerConnection::Disconnected;
        vec![RegistryChange::Redial(incarnation, entry.data_addr.clone())]
    }

    /// The result of a redial. If it was refused the worker is lost, unless it has registered meanwhile, may still register
    /// with this new leader, or is behind a firewall.
    pub fn redialed(&mut self, incarnation: Incarnation, refused: bool) -> Vec<RegistryChange> {
        match self.workers.get(&incarnation).map(|entry| entry.link) {
            Some(WorkerConnection::Expected) if refused => {
                let until_ms = self.last_step_ms.saturating_add(self.return_wait_ms());
                self.refusing.entry(incarnation).or_insert(until_ms);
                self.expect_loss(until_ms);
                Vec::new()
            }
            Some(WorkerConnection::Attached(_)) if refused && !self.listening.contains(&incarnation) => {
                self.firewalled.insert(incarnation);
                Vec::new()
            }
            Some(WorkerConnection::Disconnected) if refused && !self.firewalled.contains(&incarnation) => {
                self.lose(incarnation, "its connection broke and a new one was refused")
            }
            _ => Vec::new(),
        }
    }

    pub fn listens(&mut self, incarnation: Incarnation) {
        self.listening
            .extend(self.workers.contains_key(&incarnation).then_some(incarnation));
        self.firewalled.remove(&incarnation);
        self.expect_replacements();
    }

    /// A worker is being stopped, and waits until its jobs have moved.
    pub fn waits_to_leave(&mut self, incarnation: Incarnation, preload_until_ms: Option<u64>) {
        if let Some(entry) = self.workers.get_mut(&incarnation)
            && !std::mem::replace(&mut entry.leaving, true)
        {
            entry.preload_until_ms = preload_until_ms;
            self.waiting_to_leave.insert(incarnation);
        }
    }

    /// Whether a worker waits to leave.
    #[must_use]
    pub fn is_leaving(&self, incarnation: Incarnation) -> bool {
        self.waiting_to_leave.contains(&incarnation)
    }

    pub fn leaving_workers(&self) -> impl Iterator<Item = &WorkerEntry> {
        self.waiting_to_leave.iter().filter_map(|id| self.get(*id))
    }

    /// A worker leaves in order.
    pub fn leaving(&mut self, session: SessionId, reason: &str) -> Vec<RegistryChange> {
        let Some(incarnation) = self.sessions.get(&session).copied() else {
            return Vec::new();
        };
        let mut changes = self.lose(incarnation, &format!("it was stopped: {reason}"));
        for change in &mut changes {
            if let RegistryChange::Lost(lost) = change {
                lost.is_exempt = true;
                lost.was_stopped = true;
            }
        }
        changes.push(RegistryChange::Close(session));
        changes
    }

    /// The timeout of a silent worker. An expected worker may still have a stream to the former leader, which is partitioned
    /// or frozen. It searches for a new leader only after `heartbeat.timeout`, and then needs time to find it.
    fn silence_timeout_ms(&self, entry: &WorkerEntry) -> u64 {
        // As of the last contact, so that it does not shrink during the silence.
        let timeout_ms = self.timeout_of(entry, entry.last_contact_ms);
        match entry.link {
            WorkerConnection::Expected => timeout_ms.saturating_add((timeout_ms / 2).max(2 * self.claim_ms)),
            WorkerConnection::Attached(_) | WorkerConnection::Disconnected => timeout_ms,
        }
    }

    /// Expected workers that others have replaced. The address of a deleted container refuses nothing: it is silent, as
    /// that of a worker that is cut off for a moment, or a new worker has it. So silence counts only when workers of new
    /// names have brought as many slots as all silent ones had.
    fn replaced(&self) -> BTreeSet<Incarnation> {
        if self.newcomers.is_empty() || !self.awaits_any() {
            return BTreeSet::new();
        }
        let newcomers = || self.newcomers.iter().filter_map(|worker| self.get(*worker));
        let taken: BTreeSet<&str> = newcomers().map(|e| e.data_addr.as_str()).collect();
        let answers = |e: &WorkerEntry| {
            self.listening.contains(&e.incarnation) && !taken.contains(e.data_addr.as_str())
        };
        let silent = || {
            self.iter()
                .filter(|e| e.link == WorkerConnection::Expected && !answers(e))
        };
        let slots = |e: &WorkerEntry| u64::from(e.slots);
        if newcomers().map(slots).sum::<u64>() < silent().map(slots).sum() {
            return BTreeSet::new();
        }
        silent().map(|e| e.incarnation).collect()
    }

    fn lost_at(&self, entry: &WorkerEntry, replaced: &BTreeSet<Incarnation>) -> u64 {
        let mut silence_timeout_ms = self.silence_timeout_ms(entry);
        if replaced.contains(&entry.incarnation) {
            silence_timeout_ms = silence_timeout_ms.min(self.return_wait_ms());
        }
        let silent_ms = entry.last_contact_ms.saturating_add(silence_timeout_ms);
        let refusing_ms = self.refusing.get(&entry.incarnation).copied();
        let refusing_ms = refusing_ms.filter(|_| self.are_workers_searching);
        refusing_ms.map_or(silent_ms, |until_ms| until_ms.min(silent_ms))
    }

    /// Marks workers that have timed out as lost.
    pub fn tick(&mut self, now_ms: u64) -> Vec<RegistryChange> {
        self.ticked_ms = now_ms;
        let replaced = self.replaced();
        let silent: Vec<(Incarnation, WorkerConnection, u64)> = self
            .workers
            .values()
            .filter(|e| now_ms >= self.lost_at(e, &replaced))
            .map(|e| (e.incarnation, e.link, self.silence_timeout_ms(e)))
            .collect();
        let mut changes = Vec::new();
        for (incarnation, link, timeout_ms) in silent {
            let reason = match link {
                WorkerConnection::Expected if self.refusing.contains_key(&incarnation) => {
                    "it was down when the new leader was elected: its address refuses connections".to_owned()
                }
                WorkerConnection::Expected if replaced.contains(&incarnation) => {
                    "it was down when the new leader was elected: it is not responding, and other workers \
                     have replaced it"
                        .to_owned()
                }
                WorkerConnection::Expected => {
                    format!("it did not register with the new leader within {timeout_ms} ms")
                }
                WorkerConnection::Attached(_) => format!("{HEARTBEAT_TIMED_OUT} {timeout_ms} ms"),
                WorkerConnection::Disconnected => format!("{RECONNECT_TIMED_OUT} {timeout_ms} ms"),
            };
            changes.extend(self.lose(incarnation, &reason));
            if let WorkerConnection::Attached(session) = link {
                changes.push(RegistryChange::Close(session));
            }
        }
        self.find_earliest_loss();
        changes
    }

    /// Suspects the silent workers that may have tasks. Follows each [`Self::tick`].
    pub fn suspect(&mut self, now_ms: u64) -> Vec<RegistryChange> {
        let floor_ms = self.suspicion.timeout_ms();
        if floor_ms == 0 {
            return Vec::new();
        }
        let floor_ms = self.own_delay.timeout_ms(now_ms, floor_ms);
        let candidate = |entry: &WorkerEntry| match entry.link {
            // See `return_wait_ms`.
            WorkerConnection::Expected => Some((entry.incarnation, floor_ms.max(4 * self.claim_ms))),
            _ if entry.reports.is_empty() => None,
            _ => Some((
                entry.incarnation,
                entry.delay.timeout_ms(entry.last_contact_ms, floor_ms),
            )),
        };
        let candidates = self.iter().filter_map(candidate).collect();
        let suspects = self.suspicion.review(now_ms, self.workers.len(), candidates);
        let change = |(worker, silence_ms)| RegistryChange::Suspected(worker, silence_ms);
        suspects.into_iter().map(change).collect()
    }

    fn supersede(&mut self, old: Incarnation) {
        if self.superseded.len() >= SUPERSEDED_MAX {
            self.superseded.pop_first();
        }
        self.superseded.insert(old);
    }

    fn lose(&mut self, incarnation: Incarnation, reason: &str) -> Vec<RegistryChange> {
        let Some(entry) = self.remove(incarnation) else {
            return Vec::new();
        };
        if self.given_up.len() >= SUPERSEDED_MAX {
            self.given_up.pop_first();
        }
        self.given_up.insert(entry.resource_id.clone(), incarnation);
        self.refusing.remove(&incarnation);
        self.newcomers.remove(&incarnation);
        self.listening.remove(&incarnation);
        self.firewalled.remove(&incarnation);
        self.returned.remove(&incarnation);
        self.suspicion.forget(incarnation);
        if let WorkerConnection::Attached(session) = entry.link {
            self.sessions.remove(&session);
        }
        vec![RegistryChange::Lost(Box::new(LostWorker {
            reason: format!("{reason}{}", last_memory(&entry)),
            resource_id: entry.resource_id,
            incarnation,
            is_exempt: entry.leaving || entry.link == WorkerConnection::Expected,
            was_stopped: entry.leaving,
            memory: entry.memory,
        }))]
    }

    /// When [`Self::tick`] may have something to do next.
    #[must_use]
    pub fn next_deadline(&self) -> Option<u64> {
        // At least one tick per interval, so that a longer gap shows that this process was stalled.
        let look = (!self.workers.is_empty()).then_some(self.ticked_ms.saturating_add(self.interval_ms));
        let deadlines = [self.earliest_loss_ms, self.suspicion.next_deadline(), look];
        deadlines.into_iter().flatten().min()
    }

    #[must_use]
    pub fn get(&self, incarnation: Incarnation) -> Option<&WorkerEntry> {
        self.workers.get(&incarnation)
    }

    /// When a worker has returned that this leader had given up, or that a job had left as a suspect.
    #[must_use]
    pub fn returned_ms(&self, incarnation: Incarnation) -> Option<UnixMillis> {
        self.returned.get(&incarnation).copied()
    }

    #[must_use]
    pub fn named(&self, resource_id: &str) -> Option<&WorkerEntry> {
        self.get(*self.names.get(resource_id)?)
    }

    /// How many workers there are, attached or not.
    #[must_use]
    pub fn worker_count(&self) -> usize {
        self.workers.len()
    }

    pub fn iter(&self) -> impl Iterator<Item = &WorkerEntry> {
        self.workers.values()
    }

    #[must_use]
    pub fn session(&self, incarnation: Incarnation) -> Option<SessionId> {
        match self.workers.get(&incarnation)?.link {
            WorkerConnection::Attached(session) => Some(session),
            WorkerConnection::Expected | WorkerConnection::Disconnected => None,
        }
    }

    /// The time of [`MISSED_HEARTBEATS`]. A worker's sinks overwrite no key for longer after its last heartbeat.
    #[must_use]
    pub fn missed_heartbeats_ms(&self) -> u64 {
        u64::from(MISSED_HEARTBEATS) * self.interval_ms.max(INTERVAL_MS_MIN)
    }

    /// Whether it is attached and its last heartbeat is recent enough for it to get work.
    #[must_use]
    pub fn is_fit(&self, entry: &WorkerEntry, now_ms: u64) -> bool {
        let usual_ms = self.missed_heartbeats_ms();
        let delayed_ms = self.interval_ms + 2 * entry.delay.peak_ms(entry.last_contact_ms);
        let bearable_ms = usual_ms
            .max(delayed_ms)
            .min(self.timeout_of(entry, entry.last_contact_ms).div_ceil(2));
        matches!(entry.link, WorkerConnection::Attached(_))
            && now_ms.saturating_sub(entry.last_contact_ms) < bearable_ms
            && !self.suspicion.is_doubtful(entry.incarnation, now_ms)
    }

    /// Whether it is lost or about to be, with no recent heartbeat. Its peers may notice that before the leader does.
    #[must_use]
    pub fn is_silent(&self, incarnation: Incarnation, now_ms: u64) -> bool {
        self.get(incarnation)
            .is_none_or(|entry| !self.is_fit(entry, now_ms))
    }

    /// Workers of the log may still come to this leader.
    #[must_use]
    pub fn awaits_any(&self) -> bool {
        !self.expected.is_empty()
    }

    /// As [`Self::awaits_any`], but suspects do not count.
    #[must_use]
    pub fn awaits_unsuspected(&self) -> bool {
        self.expected
            .iter()
            .any(|worker| !self.suspicion.is_suspect(*worker))
    }
}

/// For the message about a lost worker: one that the kernel kills for its memory logs nothing.
fn last_memory(entry: &WorkerEntry) -> String {
    let usage = match (&entry.memory, entry.machine.memory_used_bytes) {
        _ if entry.leaving => return String::new(),
        (Some(memory), _) => format_usage(memory.used_bytes, memory.limit_bytes, &memory.limit_source),
        (None, 0) => return String::new(),
        (None, used_bytes) => format_bytes(used_bytes),
    };
    format!("; its last reported memory was {usage}")
}

#[cfg(test)]
mod tests;
