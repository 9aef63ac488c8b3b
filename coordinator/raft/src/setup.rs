//! The difference between a fixed list of peers and the machines of `holdfast init` and `holdfast join`.
//!
//! Such a machine's peers are the members of the day on which it was set up, so they must never found a cluster: the first
//! machine lists only itself. `init` permits one founding with a file in the data directory, which is lost with the disk.

use crate::api::{RaftConfig, StartError};
use crate::identity::was_started;
use holdfast_common::NodeId;
use holdfast_common::config::peers::host_of;
use std::io;
use std::path::Path;

const PERMIT_FILE: &str = "may-found";
const JOIN_COMMAND: &str = "holdfast join OTHER_HOST --token-file join.token";

/// Who has written a coordinator's list of peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberSetup {
    /// The operator, who keeps the list current and changes the members with `holdfast members`.
    PeerList,
    /// `holdfast init` or `holdfast join`. The Raft log has the current addresses.
    Commands,
}

impl MemberSetup {
    /// What to do with the machine of a removed coordinator.
    pub(crate) fn reuse_advice(self, id: NodeId) -> String {
        match self {
            Self::PeerList => {
                format!("empty its data directory, start it and run `holdfast members replace {id}`")
            }
            Self::Commands => format!("run `{JOIN_COMMAND}` on it"),
        }
    }
}

/// Lets the coordinator of `holdfast init` found one cluster in this existing directory.
///
/// # Errors
/// If the directory is not writable.
pub fn permit_founding(data_dir: &Path) -> io::Result<()> {
    std::fs::write(data_dir.join(PERMIT_FILE), "")
}

impl RaftConfig {
    pub(crate) fn may_found(&self) -> bool {
        self.setup == MemberSetup::PeerList || self.data_dir.join(PERMIT_FILE).exists()
    }

    /// Deletes the permit. One that stays is harmless, because a directory with a log founds no cluster.
    pub(crate) fn end_founding(&self) {
        if self.setup == MemberSetup::Commands {
            let _ = std::fs::remove_file(self.data_dir.join(PERMIT_FILE));
        }
    }

    /// Refuses a first machine that has lost its data, and has no peer to wait for. It runs before the first write, because the
    /// directory may be a mount point without its disk.
    pub(crate) fn check_founding(&self) -> Result<(), StartError> {
        if self.may_found() || self.peers.len() > 1 || was_started(&self.data_dir) {
            return Ok(());
        }
        Err(StartError::Identity(format!(
            "the data directory {} is empty, and only the first `holdfast init` founds a cluster. Mount its disk, or run `{}`. \
             If this was the only voter, `holdfast init` explains how to start a new cluster",
            self.data_dir.display(),
            self.replace_command()
        )))
    }

    fn own_rpc(&self) -> &str {
        self.peers
            .get(&self.id)
            .map_or("ADDRESS", |addr| addr.rpc.as_str())
    }

    /// The command that makes this coordinator a member.
    pub(crate) fn add_command(&self) -> String {
        match self.setup {
            MemberSetup::PeerList => format!("holdfast members add {} {}", self.id, self.own_rpc()),
            MemberSetup::Commands => JOIN_COMMAND.to_owned(),
        }
    }

    /// The command that replaces this coordinator's lost data. `join` gets the host, because the id may have a living owner.
    pub(crate) fn replace_command(&self) -> String {
        match self.setup {
            MemberSetup::PeerList => format!("holdfast members replace {}", self.id),
            MemberSetup::Commands => {
                format!(
                    "{JOIN_COMMAND} --replace {}",
                    host_of(self.own_rpc()).unwrap_or("HOST")
                )
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::tests::harness::{Cluster, wait_until};

    const REPLACE_COMMAND: &str = "holdfast join OTHER_HOST --token-file join.token --replace 127.0.0.1";

    #[tokio::test]
    async fn a_first_machine_founds_one_cluster_for_each_permit() {
        let mut cluster = Cluster::start(1).await;
        let first = cluster.leader().await;
        cluster.setup = MemberSetup::Commands;
        cluster.crash(first).await;
        cluster.wipe(first);
        let refusal = cluster.restart(first).await.unwrap_err().to_string();
        assert!(refusal.contains(REPLACE_COMMAND), "{refusal}");
        let dir = cluster.dir(first);
        assert!(!was_started(&dir));

        std::fs::create_dir_all(&dir).unwrap();
        permit_founding(&dir).unwrap();
        cluster.restart(first).await.unwrap();
        cluster.write("a").await;
        wait_until("the permit is used", || !dir.join(PERMIT_FILE).exists()).await;
        cluster.crash(first).await;
        cluster.restart(first).await.unwrap();
        cluster.write("b").await;
        cluster.stop().await;
    }

    #[tokio::test]
    async fn joined_machines_that_have_all_lost_their_disks_found_no_cluster() {
        let mut cluster = Cluster::start(3).await;
        cluster.setup = MemberSetup::Commands;
        for id in cluster.all() {
            cluster.crash(id).await;
            cluster.wipe(id);
        }
        // The lowest id starts last, so that its first round finds all others.
        for id in cluster.all().into_iter().rev() {
            cluster.restart(id).await.unwrap();
        }
        let waiting = || cluster.node(NodeId(1)).waiting_to_join();
        wait_until("the lowest id waits", || waiting().is_some()).await;
        assert!(waiting().unwrap().contains("only `holdfast init` founds"));
        assert_eq!(cluster.node(NodeId(1)).metrics().last_log, 0);
        cluster.stop().await;
    }

    #[tokio::test]
    async fn a_joined_machine_is_advised_to_join() {
        let mut cluster = Cluster::start(3).await;
        cluster.setup = MemberSetup::Commands;
        let new = NodeId(4);
        cluster.start_node(new).await.unwrap();
        wait_until("the newcomer names `join`", || {
            let advice = cluster.node(new).waiting_to_join();
            advice.is_some_and(|advice| advice.contains(JOIN_COMMAND))
        })
        .await;
        cluster.crash(new).await;

        let lost = cluster.others(cluster.leader().await)[0];
        cluster.crash(lost).await;
        cluster.wipe(lost);
        cluster.restart(lost).await.unwrap();
        wait_until("the empty disk names `join --replace`", || {
            let advice = cluster.node(lost).replacement_wanted();
            advice.is_some_and(|advice| advice.contains(REPLACE_COMMAND))
        })
        .await;
        cluster.stop().await;
    }
}
