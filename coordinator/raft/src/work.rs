//! Observes this coordinator's work for the measures of `progress.rs`, and keeps what the other members report of theirs.
//! Readiness and the number of tolerated failures follow from both (ADR 0117).

use crate::core::RaftCore;
use crate::handle::RaftHandle;
use crate::health::{HUNG_SYNC, SAMPLE_INTERVAL};
use crate::net::ConnectionKind;
use crate::peer_list::KnownMembers;
use crate::progress::{
    CallerCounts, CatchUp, CommitWait, ServedCallers, WorkReport, failures_tolerated, majority_time,
};
use crate::timing::RESPONSE_DEADLINE;
use crate::types::LogId;
use holdfast_common::NodeId;
use holdfast_common::features::{LEVEL_MIN, manifest_version};
use holdfast_proto::raft as pb;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// On fast machines, a ready member applies a committed entry within this time.
const LAG_MAX: Duration = Duration::from_secs(2);
/// On a fast network, a member responds if it has answered a probe within this time.
const ANSWER_AGE_MAX: Duration = Duration::from_secs(2);
/// Followers try commits of their own once their leader has waited for this long.
const TRIALS_AFTER: Duration = Duration::from_secs(1);
/// A gateway without a leader asks every coordinator several times within this time.
const REDIRECT_GAP_MAX: Duration = Duration::from_secs(1);
/// The size of a trial: several jumbo frames, and little for a slow link.
static TRIAL_PADDING: [u8; 64 << 10] = [0; 64 << 10];
/// Followers pass their clients' requests on, so they keep trying the leader: at this interval, with more than one jumbo frame.
const LEADER_TRIAL_INTERVAL: Duration = Duration::from_secs(2);
const LEADER_TRIAL_BYTES: usize = 10 << 10;

/// A member as its last response to a probe shows it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MemberStanding {
    /// `None` if it has never responded.
    pub version: Option<String>,
    /// It can count towards the next commit.
    pub is_ready: bool,
    /// How its `high-availability.raft.peers` differs from the membership, as a clause about that list.
    pub peer_list_difference: Option<String>,
    /// See [`RaftHandle::report_closed_rest`].
    pub is_rest_closed: bool,
    /// It runs release 0.5.0, and the cluster has enabled later features.
    pub is_outdated: bool,
}

/// Why a coordinator that knows its leader cannot count towards the next commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NotReady {
    #[error("this coordinator is not a voter yet; it becomes one when it has caught up with the log")]
    Learner,
    #[error("this coordinator has not yet shown that it keeps up with its leader")]
    Unproven,
    #[error("this coordinator is catching up with the Raft log: it is {0} entries behind")]
    Behind(u64),
    #[error("no majority stores the leader's entries: nothing has been committed for {} s", .0.as_secs())]
    CommitsStalled(Duration),
}

#[derive(Debug, Default)]
struct PeerWork {
    /// `None` since a probe has failed.
    answered: Option<Instant>,
    /// `None` of release 0.5.0.
    report: Option<WorkReport>,
    version: Option<String>,
    peer_list_difference: Option<String>,
    /// When the last trial has succeeded, and how long it took with the member's sync.
    trial: Option<(Instant, Duration)>,
    /// The last trial has got no response.
    has_failed_trial: bool,
}

impl PeerWork {
    fn has_answered(&self, age_max: Duration) -> bool {
        self.answered.is_some_and(|at| at.elapsed() <= age_max)
    }
}

#[derive(Debug, Default)]
struct WorkRecords {
    commit_wait: CommitWait,
    catch_up: CatchUp,
    served: ServedCallers,
    callers: CallerCounts,
    gateway_redirected: Option<Instant>,
    is_rest_closed: bool,
    own: WorkReport,
    peer_list_difference: Option<String>,
    peers: BTreeMap<u64, PeerWork>,
}

#[derive(Debug, Default)]
pub(crate) struct WorkWatch {
    /// The highest commit index that a leader has sent; 0 before the first. openraft's own is not raised by a heartbeat that
    /// conflicts with the log.
    announced_commit: AtomicU64,
    /// No other lock is taken under it.
    records: Mutex<WorkRecords>,
}

impl WorkWatch {
    pub(crate) fn record_commit(&self, committed: Option<&LogId>) {
        let index = committed.map_or(0, |id| id.index());
        self.announced_commit.fetch_max(index, Ordering::Relaxed);
    }

    /// Records a member's response to a probe, or that it has given none.
    pub(crate) fn record_probe(&self, id: u64, response: Option<&pb::ProbeResponse>) {
        let mut records = self.records.lock();
        let peer = records.peers.entry(id).or_default();
        peer.answered = response.map(|_| Instant::now());
        let Some(response) = response else { return };
        let work = response.health.as_ref().and_then(|health| health.work.as_ref());
        peer.report = work.map(report_from);
        peer.version = match work {
            Some(work) => Some(work.version.clone()),
            None => (response.feature_level == LEVEL_MIN).then(|| manifest_version(LEVEL_MIN).to_owned()),
        };
        peer.peer_list_difference = work.and_then(|work| work.peer_list_difference.clone());
    }

    /// The result of the last [`RaftCore::observe_work`].
    pub(crate) fn own(&self) -> pb::MemberWork {
        let records = self.records.lock();
        let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let own = records.own;
        pb::MemberWork {
            version: VERSION.to_owned(),
            is_ready: own.is_ready,
            entries_behind: own.entries_behind,
            commit_wait_micros: micros(own.commit_wait),
            trial_commit_micros: own.trial_commit.map(micros),
            missed_leader: own.missed_leader,
            reached_followers: own.reached_followers,
            attached_callers: own.callers.attached,
            waiting_callers: own.callers.waiting,
            attached_as_leader: own.attached_as_leader,
            peer_list_difference: records.peer_list_difference.clone(),
            is_rest_closed: own.is_rest_closed,
        }
    }

    /// The size of the trial that a follower of `leader` should send to member `id` now, if any. Followers try each other while
    /// the leader's commits wait, or while it gets only their small messages.
    pub(crate) fn due_trial(&self, leader: u64, id: u64) -> Option<usize> {
        let records = self.records.lock();
        let peer = records
            .peers
            .get(&leader)
            .filter(|peer| peer.answered.is_some())?;
        if id == leader {
            let is_due = peer
                .trial
                .is_none_or(|(at, _)| at.elapsed() >= LEADER_TRIAL_INTERVAL);
            return is_due.then_some(LEADER_TRIAL_BYTES);
        }
        let waits = peer
            .report
            .is_some_and(|report| report.commit_wait >= TRIALS_AFTER);
        (waits || peer.has_failed_trial).then_some(TRIAL_PADDING.len())
    }
}

pub(crate) fn report_from(work: &pb::MemberWork) -> WorkReport {
    WorkReport {
        is_ready: work.is_ready,
        entries_behind: work.entries_behind,
        commit_wait: Duration::from_micros(work.commit_wait_micros),
        trial_commit: work.trial_commit_micros.map(Duration::from_micros),
        missed_leader: work.missed_leader,
        reached_followers: work.reached_followers,
        callers: CallerCounts {
            attached: work.attached_callers,
            waiting: work.waiting_callers,
        },
        attached_as_leader: work.attached_as_leader,
        is_rest_closed: work.is_rest_closed,
    }
}

/// Sends another member a probe of an entry's size. It uses the snapshots' connection, which followers have no other use for:
/// a trial that hangs must delay no vote and no heartbeat.
pub(crate) async fn try_commit(core: Arc<RaftCore>, id: u64, addr: String, bytes: usize) {
    let Ok(mut client) = core.peers.client(&addr, ConnectionKind::Snapshot) else {
        return;
    };
    let request = pb::ProbeRequest {
        cluster_name: core.config.cluster_name.clone(),
        from: core.id(),
        log: None,
        padding: prost::bytes::Bytes::from_static(&TRIAL_PADDING[..bytes]),
    };
    let began = Instant::now();
    let health = match tokio::time::timeout(RESPONSE_DEADLINE, client.probe(request)).await {
        Ok(Ok(response)) if response.get_ref().node_id == id => response.into_inner().health,
        _ => {
            core.peers.discard(&addr, ConnectionKind::Snapshot);
            None
        }
    };
    let took = health.map(|health| began.elapsed() + Duration::from_micros(health.sync_micros));
    let mut records = core.work.records.lock();
    let peer = records.peers.entry(id).or_default();
    peer.trial = took.map(|took| (Instant::now(), took));
    peer.has_failed_trial = took.is_none();
}

impl RaftCore {
    fn answer_age_max(&self) -> Duration {
        ANSWER_AGE_MAX + self.timing.timeouts().round_trip * 2
    }

    /// Measures this coordinator's work now, for the following probes.
    pub(crate) fn observe_work(&self) -> WorkReport {
        let (now, me) = (Instant::now(), self.id());
        let metrics = self.metrics();
        let leadership = &metrics.leadership;
        let leader = leadership.leader.map(|id| id.0);
        let voters: Vec<u64> = metrics
            .members
            .iter()
            .filter(|m| m.voter)
            .map(|m| m.id.0)
            .collect();
        let own_commit = self.raft_metrics().local_committed.map(|id| id.index());
        let applied = metrics.applied;
        let committed = match leadership.is_leader {
            true => leadership.quorum_ok.then_some(applied),
            false => {
                let announced = self.work.announced_commit.load(Ordering::Relaxed);
                (leader.is_some() && announced > 0).then_some(announced)
            }
        };
        let lag_max = self.timing.timeouts().commit_deadline(LAG_MAX);
        let age_max = self.answer_age_max();
        let own_sync = self.log.syncs().current();
        let is_hung = self.log.syncs().pending() >= HUNG_SYNC;
        let peers = self.config.peers.iter();
        let listed: BTreeMap<NodeId, String> = peers.map(|(id, addr)| (*id, addr.rpc.clone())).collect();
        let membership = self.view.membership.load();
        let difference = KnownMembers::of(&membership).difference(&listed);

        let mut guard = self.work.records.lock();
        let records = &mut *guard;
        records
            .peers
            .retain(|id, _| metrics.members.iter().any(|member| member.id.0 == *id));
        let responding = |id: &u64| records.peers.get(id).filter(|peer| peer.has_answered(age_max));
        let followers = voters.iter().filter(|id| Some(**id) != leader);
        let trial_time = |id: &u64| match *id == me {
            true => Some(own_sync),
            false => {
                let (at, took) = responding(id)?.trial?;
                (now < at + RESPONSE_DEADLINE + SAMPLE_INTERVAL).then_some(took)
            }
        };
        let reached = followers
            .clone()
            .filter(|id| **id == me || responding(id).is_some());
        let mut callers = records.callers;
        callers.waiting += u32::from(
            records
                .gateway_redirected
                .is_some_and(|at| now <= at + REDIRECT_GAP_MAX),
        );
        let reports = voters.iter().filter_map(|id| responding(id)?.report);
        let waiting = reports
            .map(|report| report.callers.waiting)
            .chain([callers.waiting])
            .max();
        let keeps_up = records.catch_up.observe(now, committed, applied, lag_max);
        let last = leadership.quorum_ok.then_some(metrics.last_log);
        let trial_commit = majority_time(followers.filter_map(trial_time).collect(), voters.len());
        // A size that reaches no member is not the leader's fault.
        let is_missed =
            |id: &u64| responding(id).is_none_or(|peer| peer.has_failed_trial && trial_commit.is_some());
        let report = WorkReport {
            is_ready: keeps_up && voters.contains(&me) && !is_hung,
            entries_behind: committed
                .filter(|_| !keeps_up)
                .map_or(0, |index| index.saturating_sub(applied)),
            commit_wait: records.commit_wait.observe(now, last, own_commit),
            trial_commit,
            missed_leader: leader.filter(|id| *id != me && is_missed(id)),
            reached_followers: u32::try_from(reached.count()).unwrap_or(u32::MAX),
            callers,
            attached_as_leader: records.served.observe(now, callers.attached, waiting > Some(0)),
            is_rest_closed: records.is_rest_closed,
        };
        records.own = report;
        // The list may have a member's newer address, so only one that does not lead to a living member is wrong.
        let wrong_address = report.missed_leader.and_then(|id| {
            let (listed, known) = (listed.get(&NodeId(id))?, &membership.get_node(&id)?.rpc);
            (listed != known)
                .then(|| format!("has the address {listed} for member {id}, which is at {known}"))
        });
        // A member that catches up passes through old memberships.
        records.peer_list_difference = difference.or(wrong_address).filter(|_| report.is_ready);
        report
    }

    /// The reports of the voters that can count towards the next commit. A member of release 0.5.0 sends none, and counts while
    /// it responds and can read the log.
    fn ready_voters(&self, silent: &[NodeId]) -> BTreeMap<u64, Option<WorkReport>> {
        let own = self.observe_work();
        let (membership, age_max) = (self.raft_metrics().membership_config, self.answer_age_max());
        let records = self.work.records.lock();
        let report = |id: u64| match id == self.id() {
            true => Some(Some(own)),
            false => {
                let peer = records.peers.get(&id).filter(|peer| peer.has_answered(age_max));
                peer.map(|peer| peer.report)
            }
        };
        let heard = membership.voter_ids().filter(|id| !silent.contains(&NodeId(*id)));
        let reports = heard.filter_map(|id| Some((id, report(id)?)));
        reports
            .filter(|(_, report)| report.map_or(self.admits_last_release(), |report| report.is_ready))
            .collect()
    }

    fn admits_last_release(&self) -> bool {
        self.view.state.load().feature_level <= LEVEL_MIN
    }

    /// For how long the leader has committed nothing, if that is a fault.
    fn commit_stall(&self) -> Option<Duration> {
        let leader = self.leadership.borrow().leader?;
        self.health.lock().commit_stall(leader.0)
    }
}

impl RaftHandle {
    /// Records whom this coordinator serves. A leader hands over to a follower that can serve more.
    pub fn report_callers(&self, callers: CallerCounts) {
        self.core.work.records.lock().callers = callers;
    }

    /// Records that a ZooKeeper gateway has asked for the leader. Requests have no name, so all such gateways count as one.
    pub fn report_gateway_redirect(&self) {
        self.core.work.records.lock().gateway_redirected = Some(Instant::now());
    }

    /// Records that the other coordinators cannot forward requests to this one. As the leader it then hands over to one that
    /// they reach.
    pub fn report_closed_rest(&self) {
        self.core.work.records.lock().is_rest_closed = true;
    }

    /// Why this coordinator cannot count towards the next commit, although it has a leader and its disk works.
    #[must_use]
    pub fn not_ready(&self) -> Option<NotReady> {
        let (own, me) = (self.core.observe_work(), self.core.id());
        let membership = self.core.raft_metrics().membership_config;
        if !membership.voter_ids().any(|id| id == me) {
            return Some(NotReady::Learner);
        }
        match own.is_ready {
            true => self.core.commit_stall().map(NotReady::CommitsStalled),
            false if own.entries_behind == 0 => Some(NotReady::Unproven),
            false => Some(NotReady::Behind(own.entries_behind)),
        }
    }

    /// How many more coordinators may fail now, with a leader that still commits.
    #[must_use]
    pub fn failures_tolerated(&self) -> usize {
        let leader = self.core.metrics().leadership.leader;
        let Some(leader) = leader.filter(|_| self.core.commit_stall().is_none()) else {
            return 0;
        };
        let ready = self.core.ready_voters(&self.silent_members());
        let voters = self.core.raft_metrics().membership_config.voter_ids().count();
        let followers = ready.iter().filter(|(id, _)| **id != leader.0);
        let reached =
            followers.map(|(_, report)| report.map_or(voters, |report| report.reached_followers as usize));
        failures_tolerated(voters, ready.len().min(voters), reached.max().unwrap_or(0))
    }

    /// This coordinator, and the members that it has probed.
    #[must_use]
    pub fn member_standings(&self) -> BTreeMap<NodeId, MemberStanding> {
        let ready = self.core.ready_voters(&self.silent_members());
        let is_committing = self.core.commit_stall().is_none();
        let records = self.core.work.records.lock();
        let standing = |id: u64, version: Option<String>, difference: &Option<String>| {
            let is_ready = is_committing && ready.contains_key(&id);
            let report = ready.get(&id).copied().flatten();
            let standing = MemberStanding {
                is_outdated: version.as_deref() == Some(manifest_version(LEVEL_MIN))
                    && !self.core.admits_last_release(),
                version,
                is_ready,
                peer_list_difference: difference.clone().filter(|_| is_ready),
                is_rest_closed: report.is_some_and(|report| report.is_rest_closed),
            };
            (NodeId(id), standing)
        };
        let own = standing(
            self.core.id(),
            Some(VERSION.to_owned()),
            &records.peer_list_difference,
        );
        let peers = records.peers.iter();
        let peers = peers.map(|(id, peer)| standing(*id, peer.version.clone(), &peer.peer_list_difference));
        peers.chain([own]).collect()
    }

    /// Whether a member has answered one of its last two probes at its RPC port.
    #[must_use]
    pub fn has_just_responded(&self, id: NodeId) -> bool {
        let age_max = (SAMPLE_INTERVAL + self.round_trip()) * 2;
        let records = self.core.work.records.lock();
        records
            .peers
            .get(&id.0)
            .is_some_and(|peer| peer.has_answered(age_max))
    }
}
