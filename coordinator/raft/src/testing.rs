//! The simulator's access to the coordinators in its process and to their disks (feature `testing`).

use crate::api::{AppliedProposal, MembershipError, ProposeError, RaftMetrics};
use crate::codec::membership_to;
use crate::core::RaftCore;
use crate::handle::RaftHandle;
use crate::offline::copy_tree;
use crate::store::LogEnd;
use crate::store::simulated::{DiskWrite, SimulatedDisk, disk};
use crate::types::{self, LogCommand, RaftPayload};
use holdfast_common::NodeId;
use holdfast_machine::{Proposal, State};
use parking_lot::Mutex;
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// A coordinator that was started in this process; it may have died since.
#[derive(Clone)]
pub struct Node {
    core: Weak<RaftCore>,
    host: Handle,
}

static NODES: Mutex<BTreeMap<NodeId, Node>> = Mutex::new(BTreeMap::new());

/// Called by a coordinator that has started in a simulator.
pub(crate) fn register(handle: &RaftHandle) {
    let node = Node {
        core: Arc::downgrade(&handle.core),
        host: Handle::current(),
    };
    NODES.lock().insert(handle.core.config.id, node);
}

/// The coordinator that was last started under this number, if it lives.
#[must_use]
pub fn node(id: NodeId) -> Option<Node> {
    let node = NODES.lock().get(&id).cloned();
    node.filter(|node| node.core.strong_count() > 0)
}

impl Node {
    /// Its metrics.
    #[must_use]
    pub fn metrics(&self) -> Option<RaftMetrics> {
        self.core.upgrade().map(|core| core.metrics())
    }

    /// Its state.
    #[must_use]
    pub fn state(&self) -> Option<Arc<State>> {
        self.core.upgrade().map(|core| core.view.state.load_full())
    }

    /// Its directory identity.
    #[must_use]
    pub fn dir(&self) -> Option<u128> {
        self.core.upgrade().map(|core| core.identity.dir().0)
    }

    /// Whether it has applied a membership that is not joint, and in which it votes under its current directory identity.
    #[must_use]
    pub fn is_settled_voter(&self) -> bool {
        let Some(core) = self.core.upgrade() else {
            return false;
        };
        let applied = core.view.membership.load_full();
        let is_named = applied
            .get_node(&core.id())
            .is_some_and(|node| node.dir == core.identity.dir());
        let configs = applied.membership().get_joint_config();
        is_named && configs.len() == 1 && configs[0].contains(&core.id())
    }

    /// Why it takes no part in the cluster: its log has gone back, or has entries that the leader has lost.
    #[must_use]
    pub fn log_refusal(&self) -> Option<String> {
        self.core.upgrade()?.log_refusal()
    }

    /// Whether this process has seen the log of coordinator `id` at a later position than the copy's.
    #[must_use]
    pub fn has_seen_beyond(&self, id: NodeId, copy: &DiskCopy) -> bool {
        let seen = self.core.upgrade().and_then(|core| core.position_seen(id.0));
        seen.is_some_and(|seen| copy.end.is_behind(seen))
    }

    /// Proposes on its own runtime. The receiver ends without an answer if it dies.
    #[must_use]
    pub fn propose(&self, proposal: Proposal) -> oneshot::Receiver<Result<AppliedProposal, ProposeError>> {
        let (sender, receiver) = oneshot::channel();
        if let Some(core) = self.core.upgrade() {
            self.host.spawn(async move {
                let _ = sender.send(core.propose(proposal).await);
            });
        }
        receiver
    }

    /// Replaces a member, in the same way.
    #[must_use]
    pub fn replace(&self, id: NodeId) -> oneshot::Receiver<Result<bool, MembershipError>> {
        let (sender, receiver) = oneshot::channel();
        if let Some(core) = self.core.upgrade() {
            self.host.spawn(async move {
                let _ = sender.send(core.replace_member(id, None).await);
            });
        }
        receiver
    }
}

fn log_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("log-simulated")
}

/// The machine under a data directory loses its power: of the unsynced writes of its log, `keep` chooses how many of the
/// first survive. Answers how many are lost.
pub fn lose_power(data_dir: &Path, keep: impl FnOnce(usize) -> usize) -> usize {
    disk(&log_dir(data_dir)).lock().lose_power(keep)
}

/// As [`lose_power`], but any sectors of the unsynced writes are missing. `random` returns a number below its argument.
///
/// # Errors
/// If a write cannot be encoded.
pub fn tear_log(data_dir: &Path, random: impl FnMut(usize) -> usize) -> std::io::Result<usize> {
    disk(&log_dir(data_dir)).lock().tear(random)
}

/// A snapshot of a data directory and its simulated log.
pub struct DiskCopy {
    files: tempfile::TempDir,
    log: SimulatedDisk,
    end: LogEnd,
}

/// Copies what is durable in the data directory of a running coordinator.
///
/// # Errors
/// If the coordinator does not run, or its files cannot be copied.
pub fn copy_disk(node: &Node) -> std::io::Result<DiskCopy> {
    let core = node.core.upgrade().ok_or(std::io::ErrorKind::NotFound)?;
    let data_dir = &core.config.data_dir;
    let files = tempfile::tempdir_in(data_dir.parent().unwrap_or(data_dir))?;
    copy_tree(data_dir, files.path())?;
    let snapshot = core
        .view
        .snapshots
        .current_meta()
        .and_then(|meta| meta.last_log_id);
    // The copy's log ends here or earlier.
    let written = core.log.written();
    Ok(DiskCopy {
        files,
        log: disk(&log_dir(data_dir)).lock().copy(),
        end: LogEnd {
            last: written.last.max(core.log.durable().last).max(snapshot),
            ..written
        },
    })
}

/// A data directory whose coordinator is down goes back to a copy. Readers of its log keep the old one.
///
/// # Errors
/// If its files cannot be replaced.
pub fn revert_disk(data_dir: &Path, copy: DiskCopy) -> std::io::Result<()> {
    lose_disk(data_dir)?;
    *disk(&log_dir(data_dir)).lock() = copy.log;
    std::fs::create_dir(data_dir)?;
    copy_tree(copy.files.path(), data_dir)
}

/// A data directory whose coordinator is down gets an empty disk. Readers of its log keep the old one.
///
/// # Errors
/// If its files cannot be removed.
pub fn lose_disk(data_dir: &Path) -> std::io::Result<()> {
    crate::store::simulated::discard(&log_dir(data_dir));
    std::fs::remove_dir_all(data_dir)
}

/// Sets the durations of the log's next syncs, used in rotation; at least one.
pub fn set_sync_times(data_dir: &Path, times: Vec<Duration>) {
    if !times.is_empty() {
        disk(&log_dir(data_dir)).lock().sync_takes = times;
    }
}

/// Makes the log's syncs fail until [`lose_power`] resets the disk.
pub fn fail_syncs(data_dir: &Path) {
    disk(&log_dir(data_dir)).lock().sync_fails = true;
}

/// Makes the log's next sync fail. Its writes stay in the page cache, and no later sync writes them.
pub fn fail_next_sync(data_dir: &Path) {
    disk(&log_dir(data_dir)).lock().next_sync_fails = true;
}

/// Syncs of the log so far.
#[must_use]
pub fn syncs(data_dir: &Path) -> u64 {
    disk(&log_dir(data_dir)).lock().syncs
}

/// Who was elected when. In openraft a coordinator that has voted may vote again in the same term, for a greater number
/// only: so a term can have several leaders, one after the other, in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Leader {
    /// The term.
    pub term: u64,
    /// The coordinator.
    pub id: NodeId,
}

impl fmt::Display for Leader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "coordinator {} in term {}", self.id, self.term)
    }
}

/// What an entry is known by: its leader proposes one for each place.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct EntryId {
    /// Who proposed it.
    pub leader: Leader,
    /// Its place in the log.
    pub index: u64,
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "entry {} of {}", self.index, self.leader)
    }
}

/// Whom a coordinator has promised itself to; a later promise is greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Vote {
    /// To whom.
    pub leader: Leader,
    /// A quorum has done the same.
    pub committed: bool,
}

/// A write to a coordinator's log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogWrite {
    /// A promise.
    Vote(Vote),
    /// An entry, behind the last one.
    Entry {
        /// Its name.
        id: EntryId,
        /// A checksum of what is in it.
        content: u64,
        /// Of an entry that changes the membership: the voters, in two sets while they change.
        voters: Option<Vec<BTreeSet<NodeId>>>,
    },
    /// Everything up to this entry is known to be committed.
    Committed(EntryId),
    /// Everything behind this entry is gone.
    Truncated(Option<EntryId>),
    /// A snapshot covers everything up to this entry, which may be beyond the log's end.
    Purged(EntryId),
}

/// The changes of a log since the last read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogChanges {
    /// So many of the last writes that were known then are gone, with the machine's power.
    pub lost: usize,
    /// New writes, in order.
    pub writes: Vec<LogWrite>,
    /// Of all writes, so many of the last ones are not synced.
    pub unsynced: usize,
}

/// Reads a coordinator's log from its disk and changes nothing, whether the coordinator lives or not.
pub struct LogReader {
    disk: Arc<Mutex<SimulatedDisk>>,
    seen: Seen,
}

/// How much there was of everything.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Seen {
    losses: usize,
    writes: usize,
    synced: usize,
}

/// The log under a data directory.
#[must_use]
pub fn read_log(data_dir: &Path) -> LogReader {
    LogReader {
        disk: disk(&log_dir(data_dir)),
        seen: Seen::default(),
    }
}

impl LogReader {
    /// What has happened since the last call, if anything has.
    pub fn news(&mut self) -> Option<LogChanges> {
        let disk = self.disk.lock();
        let now = Seen {
            losses: disk.losses.len(),
            writes: disk.writes.len(),
            synced: disk.synced,
        };
        if now == self.seen {
            return None;
        }
        let before = std::mem::replace(&mut self.seen, now);
        let losses = disk.losses[before.losses..].iter().copied();
        let kept = losses.fold(before.writes, usize::min);
        Some(LogChanges {
            lost: before.writes - kept,
            writes: disk.writes[kept..].iter().map(log_write).collect(),
            unsynced: now.writes.saturating_sub(now.synced),
        })
    }
}

fn log_write(write: &DiskWrite) -> LogWrite {
    match write {
        DiskWrite::Vote(vote) => LogWrite::Vote(Vote {
            leader: leader(&vote.leader_id),
            committed: vote.committed,
        }),
        DiskWrite::Entry(entry) => LogWrite::Entry {
            id: entry_id(&entry.log_id),
            content: content(&entry.payload),
            voters: voters(&entry.payload),
        },
        DiskWrite::Committed(id) => LogWrite::Committed(entry_id(id)),
        DiskWrite::Truncate(last) => LogWrite::Truncated(last.as_ref().map(entry_id)),
        DiskWrite::Purge(upto) => LogWrite::Purged(entry_id(upto)),
    }
}

fn leader(id: &types::LeaderId) -> Leader {
    Leader {
        term: id.term,
        id: NodeId(id.node_id),
    }
}

fn entry_id(id: &types::LogId) -> EntryId {
    EntryId {
        leader: leader(id.committed_leader_id()),
        index: id.index(),
    }
}

/// The kind, and a checksum of the rest.
fn content(payload: &RaftPayload) -> u64 {
    let (kind, checksum) = match payload {
        RaftPayload::Blank => (0, 0),
        RaftPayload::Normal(LogCommand(bytes)) => (1, crc32c::crc32c(bytes)),
        RaftPayload::Membership(membership) => {
            (2, crc32c::crc32c(&membership_to(membership).encode_to_vec()))
        }
    };
    (kind << 32) | u64::from(checksum)
}

fn voters(payload: &RaftPayload) -> Option<Vec<BTreeSet<NodeId>>> {
    let RaftPayload::Membership(membership) = payload else {
        return None;
    };
    let sets = membership.get_joint_config().iter();
    Some(
        sets.map(|set| set.iter().copied().map(NodeId).collect())
            .collect(),
    )
}
