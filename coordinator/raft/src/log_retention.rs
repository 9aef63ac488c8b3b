//! Bounds the Raft log in bytes. openraft keeps a number of entries behind each snapshot, whatever their size, so that a follower
//! that was away briefly needs no snapshot. They are purged when the log is large or the disk is nearly full.

use crate::core::RaftCore;
use crate::disk::disk_space;
use crate::health::DiskSpace;
use crate::store::log_dir_of;
use std::path::Path;
use std::sync::Weak;
use std::time::Duration;

/// The log may exceed the size of a snapshot by this much: twice what makes the next snapshot due.
const LOG_BYTES_MAX: u64 = 128 << 20;
/// With less free space, and less than half of the disk, the log is kept as short as possible. A second of the fastest writers
/// fits into it.
const FREE_BYTES_WANTED: u64 = 256 << 20;
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// What the last check has found.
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

    fn is_short_of_space(&self) -> bool {
        self.space
            .is_some_and(|space| space.free_bytes < FREE_BYTES_WANTED.min(space.total_bytes / 2))
    }
}

/// Checks for as long as consensus runs, from its start on.
pub(crate) async fn run(core: Weak<RaftCore>) {
    loop {
        {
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
            let is_large = usage.log_bytes > LOG_BYTES_MAX.saturating_add(snapshots.snapshot_bytes());
            if is_large || usage.is_short_of_space() {
                purge_to_snapshot(&core).await;
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

async fn purge_to_snapshot(core: &RaftCore) {
    let metrics = core.raft_metrics();
    if let Some(snapshot) = metrics.snapshot.filter(|_| metrics.purged < metrics.snapshot) {
        // It fails only when consensus has stopped, which is reported elsewhere.
        let _ = core
            .raft
            .ask(async |raft| raft.trigger().purge_log(snapshot.index()).await)
            .await;
    }
}
