//! Bounds the Raft log in bytes. openraft keeps a number of entries behind each snapshot, whatever their size, so that a follower
//! that was away briefly needs no snapshot. They are purged when the log is large or the disk is nearly full.
//!
//! openraft purges no entry that it is still sending to a follower. So the stream to a follower that stays far behind is ended,
//! and that follower gets a snapshot.

use crate::core::RaftCore;
use crate::disk::disk_space;
use crate::health::DiskSpace;
use crate::store::log_dir_of;
use crate::types::LogId;
use std::path::Path;
use std::sync::Weak;
use std::time::Duration;

/// The log may exceed the size of a snapshot by this much: twice what makes the next snapshot due.
const LOG_BYTES_MAX: u64 = 128 << 20;
/// With less free space, and less than half of the disk, the log is kept as short as possible. A second of the fastest writers
/// fits into it.
const FREE_BYTES_WANTED: u64 = 256 << 20;
/// A follower loses its stream only for a log of this size. Below it, little space would be won.
const WORTH_A_SNAPSHOT_BYTES: u64 = 64 << 20;
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// While a large log waits for its purge. On a fast disk, it grows by 100 MB in one [`CHECK_INTERVAL`].
const PURGE_CHECK_INTERVAL: Duration = Duration::from_millis(25);

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct DiskUsage {
    pub(crate) log_bytes: u64,
    pub(crate) space: Option<DiskSpace>,
}

impl DiskUsage {
    /// Files that vanish meanwhile count as empty.
    fn measure(log_dir: &Path) -> Self {
        let files = std::fs::read_dir(log_dir).into_iter().flatten().flatten();
        Self {
            log_bytes: files
                .filter_map(|file| file.metadata().ok())
                .map(|file| file.len())
                .sum(),
            space: disk_space(log_dir),
        }
    }

    /// Whether the log must not grow further for a slow follower. Until then it may catch up without a snapshot.
    fn is_critical(&self, log_bytes_max: u64) -> bool {
        self.log_bytes > log_bytes_max.saturating_mul(2)
            || (self.is_short_of_space() && self.log_bytes > WORTH_A_SNAPSHOT_BYTES)
    }

    fn is_short_of_space(&self) -> bool {
        self.space
            .is_some_and(|space| space.free_bytes < FREE_BYTES_WANTED.min(space.total_bytes / 2))
    }
}

/// Checks for as long as consensus runs, from its start on.
pub(crate) async fn run(core: Weak<RaftCore>) {
    // The entry up to which the last check has asked for a purge.
    let mut asked = None;
    loop {
        let interval = {
            let Some(core) = core.upgrade() else { return };
            let log_dir = log_dir_of(&core.config.data_dir, core.config.log_store);
            let Ok(usage) = holdfast_runtime::blocking(move || DiskUsage::measure(&log_dir)).await else {
                return;
            };
            *core.disk_usage.lock() = usage;
            let snapshots = &core.view.snapshot_policy;
            if usage.is_short_of_space() {
                snapshots.hasten();
            }
            let log_bytes_max = LOG_BYTES_MAX.saturating_add(snapshots.snapshot_bytes());
            if let Some(upto) = asked.take().filter(|_| usage.is_critical(log_bytes_max)) {
                interrupt_followers_before(&core, upto);
            }
            if usage.log_bytes > log_bytes_max || usage.is_short_of_space() {
                asked = purge_to_snapshot(&core).await;
            }
            match asked.is_some() && usage.log_bytes > log_bytes_max {
                true => PURGE_CHECK_INTERVAL,
                false => CHECK_INTERVAL,
            }
        };
        tokio::time::sleep(interval).await;
    }
}

/// Returns the snapshot's last entry, unless the log is purged up to it already.
async fn purge_to_snapshot(core: &RaftCore) -> Option<LogId> {
    let metrics = core.raft_metrics();
    let snapshot = metrics.snapshot.filter(|_| metrics.purged < metrics.snapshot)?;
    // It fails only when consensus has stopped, which is reported elsewhere.
    let _ = core.raft.trigger().purge_log(snapshot.index()).await;
    Some(snapshot)
}

fn interrupt_followers_before(core: &RaftCore, upto: LogId) {
    let progress = core.raft_metrics().replication.unwrap_or_default();
    let behind = progress.into_iter().filter(|(_, matched)| *matched < Some(upto));
    core.peers.interrupt(behind.map(|(id, _)| id).collect());
}
