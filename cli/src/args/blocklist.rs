//! The arguments of `blocklist`.

use super::ClusterTarget;
use clap::Subcommand;

/// The arguments of `blocklist`.
#[derive(Debug, Subcommand)]
pub enum BlocklistCommand {
    /// List the blocked workers, with the evidence
    List(ClusterTarget),
    /// Block a worker: its jobs move to other workers, if those have free slots
    Add {
        /// Its resource id
        worker: String,
        /// How long the block lasts, like 30min [default: cluster.resource-blocklist.item.timeout]
        #[arg(long, value_name = "DURATION")]
        timeout: Option<String>,
        /// Why, for other operators
        #[arg(long, value_name = "TEXT")]
        cause: Option<String>,
        /// Which cluster
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// Unblock a worker
    Remove {
        /// Its resource id
        worker: String,
        /// Which cluster
        #[command(flatten)]
        target: ClusterTarget,
    },
}
