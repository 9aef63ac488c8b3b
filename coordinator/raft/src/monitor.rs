//! Samples every member's health, logs their faults, and moves leadership away from a member that cannot do its work.
//!
//! Every member probes every other one. A probe involves neither openraft nor the disk, so a member whose disk hangs still
//! reports that, and followers know the delays that their next election will meet.

use crate::core::RaftCore;
use crate::handle::RaftHandle;
use crate::handover::{Handover, HandoverCandidates, HandoverCause, Handovers};
use crate::health::{
    DiskSpace, HUNG_SYNC, MemberFault, MemberHealth, Report, Resource, SAMPLE_INTERVAL, Sample, StorageProbe,
};
use crate::log_retention::DiskUsage;
use crate::net::ConnectionKind;
use crate::peer_list::KnownMembers;
use crate::timing::RESPONSE_DEADLINE;
use crate::work::{report_from, try_commit};
use holdfast_common::NodeId;
use holdfast_common::clock::millis;
use holdfast_common::histogram::DurationHistogram;
use holdfast_proto::raft as pb;
use holdfast_runtime::log_queue;
use holdfast_runtime::security::exposure::ProcessSecurity;
use holdfast_runtime::security::{self, Endpoint};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::ErrorKind;
use std::mem::discriminant;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::Instant;

const SYNC_TEST_FILE: &str = "sync-test";
const SYNC_TEST_TEXT: &str = "Holdfast writes this file to measure the disk while its Raft log is idle.\n";

#[derive(Debug, Clone, Copy)]
pub struct DiskMetrics {
    /// The times from writes to the log until they were durable.
    pub syncs: DurationHistogram,
    /// The last of them, or that of a write which has already waited longer.
    pub sync: Duration,
    pub log_bytes: u64,
    /// Of the data directory, if it is known.
    pub space: Option<DiskSpace>,
}

/// The faults that were current at the last [`log_changes`].
type LoggedFaults = Arc<Mutex<Vec<(NodeId, MemberFault)>>>;

/// A task that is started again only once it has ended.
#[derive(Default)]
struct Repeated(Option<JoinHandle<()>>);

impl Repeated {
    fn is_idle(&self) -> bool {
        self.0.as_ref().is_none_or(JoinHandle::is_finished)
    }

    fn start(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        if self.is_idle() {
            self.0 = Some(tokio::spawn(task));
        }
    }
}

pub(crate) async fn run(core: Weak<RaftCore>) {
    let mut probes: BTreeMap<u64, Repeated> = BTreeMap::new();
    let mut trials: BTreeMap<u64, Repeated> = BTreeMap::new();
    let mut saved_members = KnownMembers::default();
    let mut saving_members = Repeated::default();
    let mut idle_sync = Repeated::default();
    let mut transfer = Repeated::default();
    let mut handovers = Handovers::default();
    let logged = LoggedFaults::default();
    loop {
        {
            let Some(core) = core.upgrade().filter(|core| !core.has_failed()) else {
                return;
            };
            let membership = core.raft_metrics().membership_config;
            let is_member = |id: u64| id == core.id() || membership.get_node(&id).is_some();
            probes.retain(|id, _| is_member(*id));
            trials.retain(|id, _| is_member(*id));
            let leader = core.leadership.borrow().leader;
            for (id, node) in membership.nodes().filter(|(id, _)| **id != core.id()) {
                let addr = core.peers.addr(*id, node);
                if let Some(bytes) = leader.and_then(|leader| core.work.due_trial(leader.0, *id)) {
                    let trial = try_commit(Arc::clone(&core), *id, addr.clone(), bytes);
                    trials.entry(*id).or_default().start(trial);
                }
                probes.entry(*id).or_default().start(probe(
                    Arc::clone(&core),
                    *id,
                    addr,
                    Arc::clone(&logged),
                ));
            }
            // A simulated log is not on the real disk.
            if core.log.syncs().is_idle() && !holdfast_runtime::is_simulated() {
                idle_sync.start(test_idle_disk(Arc::clone(&core)));
            }
            let members = KnownMembers::of(&core.view.membership.load());
            if members != saved_members && saving_members.is_idle() && !holdfast_runtime::is_simulated() {
                saved_members = members.clone();
                saving_members.start(save_members(members, core.config.data_dir.clone()));
            }
            core.observe_work();
            let own = sample(core.own_health(), core.clock.now_ms(), Duration::ZERO);
            let (round_trip, quorum_sync) = {
                let mut health = core.health.lock();
                health.add(core.id(), own);
                health.expire(own.at, is_member);
                (health.round_trip(), health.quorum_sync())
            };
            core.timing.observe_members(round_trip, quorum_sync);
            log_changes(&core, &logged);
            if transfer.is_idle()
                && let Some(handover) = due_handover(&core, &mut handovers)
            {
                transfer.start(hand_over(Arc::clone(&core), handover));
            }
        }
        tokio::time::sleep(SAMPLE_INTERVAL).await;
    }
}

/// Uses the heartbeats' connection: no entries delay it, and it is open when this coordinator becomes the leader.
async fn probe(core: Arc<RaftCore>, id: u64, addr: String, logged: LoggedFaults) {
    let Ok(mut client) = core.peers.client(&addr, ConnectionKind::Heartbeat) else {
        return;
    };
    let request = pb::ProbeRequest {
        cluster_name: core.config.cluster_name.clone(),
        from: core.id(),
        log: core.log_report(id),
        ..pb::ProbeRequest::default()
    };
    let began = Instant::now();
    match tokio::time::timeout(RESPONSE_DEADLINE, client.probe(request)).await {
        Ok(Ok(response)) if response.get_ref().node_id == id => {
            core.on_log_report(id, response.get_ref().log.as_ref());
            core.work.record_probe(id, Some(response.get_ref()));
            let Some(health) = response.into_inner().health else {
                return;
            };
            let sample = sample(health, core.clock.now_ms(), began.elapsed());
            core.health.lock().add(id, sample);
            // An operator who sees a problem finds it in the log too.
            log_changes(&core, &logged);
        }
        _ => {
            core.work.record_probe(id, None);
            // The name may resolve to the right process by now.
            core.peers
                .discard_old(&addr, ConnectionKind::Heartbeat, RESPONSE_DEADLINE);
        }
    }
}

async fn save_members(members: KnownMembers, data_dir: PathBuf) {
    // Consensus reports a disk that fails.
    if let Ok(Err(error)) = holdfast_runtime::blocking(move || members.write(&data_dir)).await {
        tracing::debug!(%error, "failed to save the list of members");
    }
}

fn sample(health: pb::Health, now_ms: u64, round_trip: Duration) -> Sample {
    let sent_ms = now_ms.saturating_sub(millis(round_trip) / 2);
    let report = Report {
        sync: Duration::from_micros(health.sync_micros),
        pending_sync: Duration::from_micros(health.pending_sync_micros),
        space: (health.total_bytes > 0).then_some(DiskSpace {
            free_bytes: health.free_bytes,
            total_bytes: health.total_bytes,
        }),
        clock_offset_ms: health.clock_ms.wrapping_sub(sent_ms).cast_signed(),
        since_step: Duration::from_micros(health.since_step_micros),
        storage: health.storage.map(|probe| StorageProbe {
            delay: Duration::from_micros(probe.delay_micros),
            works: probe.works,
        }),
        certificate: Endpoint::named(&health.certificate)
            .map(|endpoint| (endpoint, health.certificate_expires_ms)),
        log_lines_dropped: health.log_lines_dropped,
        security: ProcessSecurity::reported(health.exposure, health.key_id),
        work: health.work.as_ref().map(report_from),
    };
    Sample {
        at: Instant::now(),
        round_trip,
        report,
    }
}

/// Writes a file of its own, because the sync of an unchanged log need not reach the disk.
async fn test_idle_disk(core: Arc<RaftCore>) {
    let (syncs, path) = (
        Arc::clone(core.log.syncs()),
        core.config.data_dir.join(SYNC_TEST_FILE),
    );
    let write = move || {
        let file = File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)?;
        file.write_all_at(SYNC_TEST_TEXT.as_bytes(), 0)?;
        file.sync_data().inspect(|()| crate::sync_delay::wait())
    };
    // The log reports a full disk, and may still have room in its last block.
    if let Ok(Err(error)) = holdfast_runtime::blocking(move || syncs.time_blocking(write)).await
        && error.kind() != ErrorKind::StorageFull
    {
        let dir = core.config.data_dir.display();
        core.fail(format!(
            "storage failed: failed to write {SYNC_TEST_FILE} in {dir}: {error}"
        ));
    }
}

fn due_handover(core: &RaftCore, handovers: &mut Handovers) -> Option<Handover> {
    if !core.leadership.borrow().quorum_ok {
        return None;
    }
    let metrics = core.raft_metrics();
    let voters: Vec<u64> = metrics.membership_config.voter_ids().collect();
    let targets = crate::membership::targets(core, &metrics);
    let candidates = HandoverCandidates {
        leader: core.id(),
        voters: &voters,
        targets: &targets,
    };
    handovers.decide(Instant::now(), &core.health.lock(), &candidates)
}

async fn hand_over(core: Arc<RaftCore>, handover: Handover) {
    let reason = match handover.cause {
        HandoverCause::Waits(Resource::Disk) => "the leader's disk is slow to sync",
        HandoverCause::Waits(Resource::Storage) => {
            "the leader cannot write to snapshot storage, and a follower can"
        }
        HandoverCause::Waits(Resource::EventLoop) => "the leader's event loop is stalled",
        HandoverCause::Waits(Resource::Quorum) => {
            "the leader's entries reach no majority, and a follower's do"
        }
        HandoverCause::Callers => "workers or ZooKeeper gateways reach a follower, but not the leader",
        HandoverCause::Followers => {
            "most coordinators cannot connect to the leader, or send it a large request"
        }
        HandoverCause::Rest => "the leader has no 'rest.address', so its REST port is on loopback",
    };
    let delay_ms = handover.delay.as_millis();
    tracing::warn!(delay_ms, to = handover.to, "{reason}; transferring leadership");
    if let Err(error) = core.transfer_to(handover.to).await {
        tracing::warn!(%error, "failed to transfer leadership");
    }
}

/// Logs the faults that have begun or ended since the last call.
fn log_changes(core: &RaftCore, logged: &LoggedFaults) {
    let mut before = logged.lock();
    let members = core.member_health().into_iter();
    let faults = members.flat_map(|member| member.faults.into_iter().map(move |fault| (member.id, fault)));
    let now: Vec<(NodeId, MemberFault)> = faults.collect();
    let is_among = |(id, fault): &(NodeId, MemberFault), all: &[(NodeId, MemberFault)]| {
        all.iter()
            .any(|(of, other)| of == id && discriminant(other) == discriminant(fault))
    };
    for (id, fault) in now.iter().filter(|fault| !is_among(fault, &before)) {
        tracing::warn!("coordinator {id} {fault}");
    }
    for (id, fault) in before.iter().filter(|fault| !is_among(fault, &now)) {
        tracing::info!("no longer observed: coordinator {id} {fault}");
    }
    *before = now;
}

impl RaftCore {
    /// This coordinator's response to probes.
    pub(crate) fn own_health(&self) -> pb::Health {
        let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let space = self.disk_usage.lock().space;
        let last_step = *self.last_step.lock();
        let storage = *self.storage_probe.lock();
        let certificate = security::first_expiry();
        let own = ProcessSecurity::own();
        pb::Health {
            exposure: own.exposure as u32,
            key_id: own.key_id,
            sync_micros: micros(self.log.syncs().current()),
            pending_sync_micros: micros(self.log.syncs().pending()),
            free_bytes: space.map_or(0, |space| space.free_bytes),
            total_bytes: space.map_or(0, |space| space.total_bytes),
            clock_ms: self.clock.now_ms(),
            since_step_micros: last_step.map_or(0, |at| micros(at.elapsed())),
            storage: storage.map(|probe| pb::StorageProbe {
                works: probe.works,
                delay_micros: micros(probe.delay),
            }),
            certificate: certificate.map_or("", |(endpoint, _)| endpoint.name()).to_owned(),
            certificate_expires_ms: certificate.map_or(0, |(_, at_ms)| at_ms),
            log_lines_dropped: log_queue::dropped_lines(),
            work: Some(self.work.own()),
        }
    }

    fn member_health(&self) -> Vec<MemberHealth> {
        self.health
            .lock()
            .members(NodeId(self.id()), self.config.profile.slow_link())
    }
}

impl RaftHandle {
    /// Records that the event loop which leads, or waits to lead, is running. After the first call, a leader that makes none for
    /// seconds hands over.
    pub fn report_step(&self) {
        *self.core.last_step.lock() = Some(Instant::now());
    }

    /// Records the outcome of this coordinator's recent probes. A leader whose probes fail hands over to a member whose
    /// probes work.
    pub fn report_storage(&self, probe: Option<StorageProbe>) {
        *self.core.storage_probe.lock() = probe;
    }

    /// This coordinator, and the members that have responded to it in the last seconds.
    #[must_use]
    pub fn member_health(&self) -> Vec<MemberHealth> {
        self.core.member_health()
    }

    /// The median of the responding members' clocks, in milliseconds since the Unix epoch.
    #[must_use]
    pub fn median_time_ms(&self) -> u64 {
        let offset_ms = self.core.health.lock().median_clock_offset_ms();
        self.core.clock.now_ms().saturating_add_signed(offset_ms)
    }

    /// Whether a write to this coordinator's log has waited for seconds.
    #[must_use]
    pub fn is_disk_hung(&self) -> bool {
        self.core.log.syncs().pending() >= HUNG_SYNC
    }

    /// Whether nothing commits because of hung disks. Their members still respond to heartbeats, so there may be a leader.
    #[must_use]
    pub fn do_hung_disks_block(&self) -> bool {
        let voters: Vec<u64> = self.core.raft_metrics().membership_config.voter_ids().collect();
        self.core.health.lock().do_hung_disks_block(&voters)
    }

    #[must_use]
    pub fn disk_metrics(&self) -> DiskMetrics {
        let DiskUsage { log_bytes, space } = *self.core.disk_usage.lock();
        DiskMetrics {
            syncs: self.core.log.syncs().histogram(),
            sync: self.core.log.syncs().current(),
            log_bytes,
            space,
        }
    }

    /// What this coordinator knows that delays or prevents an election, as clauses of a sentence.
    #[must_use]
    pub fn election_obstacles(&self) -> Vec<String> {
        let responding = self.member_health();
        let obstacles = |id: u64| match responding.iter().find(|member| member.id.0 == id) {
            None => vec![format!("coordinator {id} is not responding")],
            Some(member) => {
                let faults = member.faults.iter();
                let delays = faults.filter(|fault| {
                    !matches!(
                        fault,
                        MemberFault::WrongClock { .. }
                            | MemberFault::StorageFails(_)
                            | MemberFault::Stalled(_)
                            | MemberFault::CommitsStalled(_)
                    )
                });
                delays.map(|fault| format!("coordinator {id} {fault}")).collect()
            }
        };
        let membership = self.core.raft_metrics().membership_config;
        membership.voter_ids().flat_map(obstacles).collect()
    }

    /// The round-trip time to the farthest member that responds.
    #[must_use]
    pub fn round_trip(&self) -> Duration {
        self.core.timing.timeouts().round_trip
    }

    /// How much longer than on fast machines a response of the leader, or an election, may take.
    #[must_use]
    pub fn expected_delay(&self) -> Duration {
        self.core.timing.timeouts().commit_deadline(Duration::ZERO)
    }
}
