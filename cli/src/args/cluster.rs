//! The arguments of the commands that start, stop and administer clusters.

use super::{ClusterTarget, DEFAULT_DIR};
use clap::{Args, Subcommand};
use holdfast_common::{ClusterId, JobId};
use std::path::PathBuf;

/// A cluster's directory.
#[derive(Debug, Args)]
pub struct DirArgs {
    /// The cluster's directory
    #[arg(long, value_name = "DIR", default_value = DEFAULT_DIR)]
    pub dir: PathBuf,
}

/// The arguments of `up`.
#[derive(Debug, Args)]
pub struct UpArgs {
    /// Number of coordinators, preferably odd [default: 3, or that of the existing cluster]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=9))]
    pub coordinators: Option<u32>,
    /// Number of workers [default: 3, or that of the existing cluster]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=256))]
    pub workers: Option<u32>,
    /// Slots per worker [default: from --config or the existing cluster, otherwise 2]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=256))]
    pub slots: Option<u32>,
    /// Data directory; an existing cluster in it is restarted with its jobs
    #[arg(long, value_name = "DIR", default_value = DEFAULT_DIR)]
    pub dir: PathBuf,
    /// SQL script to submit and follow; may be repeated. The cluster stops when all jobs have ended. With --detach the jobs
    /// are only submitted, and the cluster keeps running
    #[arg(long = "job", value_name = "FILE")]
    pub jobs: Vec<PathBuf>,
    /// Leave the cluster running in the background
    #[arg(long)]
    pub detach: bool,
    /// Configuration file for all processes (YAML)
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Do not restart processes that exit
    #[arg(long)]
    pub no_restart: bool,
    /// Route connections to coordinators through relays, which `drill partition-leader` and `drill blip` can cut
    #[arg(long)]
    pub relays: bool,
    /// Use TLS on every port and tokens for REST, from DIR/conf/certificates; later starts stay secure
    #[arg(long)]
    pub secure: bool,
    /// Serve ZooKeeper's clients at a port of each coordinator, with TLS if the cluster is secure; later starts keep the ports
    #[arg(long)]
    pub zookeeper: bool,
    /// Let scripts upload and run functions in Java and Python, without a sandbox; later starts without --config keep this
    #[arg(long)]
    pub user_code: bool,
}

/// The arguments of `certificates`.
#[derive(Debug, Args)]
pub struct CertificatesArgs {
    /// Target directory; existing CAs and tokens are kept. The read-only token is in look.token, the admin token in change.token
    pub dir: PathBuf,
    /// A name or IP address by which clients reach REST or a ZooKeeper port, besides localhost; may be repeated
    /// [default: those of the last run]
    #[arg(long = "host", value_name = "HOST", value_delimiter = ',')]
    pub hosts: Vec<String>,
    /// Lets this group read what the processes need, such as `holdfast` for the services; renewals keep it
    #[arg(long, value_name = "GROUP")]
    pub group: Option<String>,
    /// Validity of the certificates in days
    #[arg(long, value_name = "N", default_value_t = holdfast_local::certificates::DEFAULT_VALIDITY_DAYS, value_parser = clap::value_parser!(u32).range(1..=3650))]
    pub days: u32,
}

/// The arguments of the hidden `supervise`.
#[derive(Debug, Args)]
pub struct SuperviseArgs {
    /// The cluster's directory
    #[arg(long, value_name = "DIR")]
    pub dir: PathBuf,
    /// Do not restart processes that exit
    #[arg(long)]
    pub no_restart: bool,
    /// Route connections to coordinators through relays
    #[arg(long)]
    pub relays: bool,
}

/// The arguments of `coordinator`.
#[derive(Debug, Args)]
pub struct CoordinatorArgs {
    /// The configuration
    #[command(flatten)]
    pub process: ProcessArgs,
    /// ZooKeeper's configuration file: take its place in the ensemble, with the id in its myid. Other settings override it
    #[arg(long, value_name = "FILE")]
    pub zoo_cfg: Option<PathBuf>,
    /// For `drill slow-disk` only: delay every sync of the Raft log by the milliseconds in this file
    #[arg(long, value_name = "FILE", hide = true)]
    pub drill_sync_delay_file: Option<PathBuf>,
    /// For `drill` only
    #[command(flatten)]
    pub drill: DrillFlags,
}

/// The arguments of `worker`.
#[derive(Debug, Args)]
pub struct WorkerArgs {
    /// The configuration
    #[command(flatten)]
    pub process: ProcessArgs,
    /// For `drill` only
    #[command(flatten)]
    pub drill: DrillFlags,
}

/// The hidden flags of a drill's own coordinators and workers.
#[derive(Debug, Default, Args)]
pub struct DrillFlags {
    /// Exit once this process is no longer the parent
    #[arg(long, value_name = "PID", hide = true)]
    pub drill_parent: Option<u32>,
    /// Read and write all tables as the files of the run in this directory
    #[arg(long, value_name = "DIR", hide = true, requires = "drill_process")]
    pub drill_fixtures: Option<PathBuf>,
    /// The name by which that run cuts this process off from its tables
    #[arg(long, value_name = "NAME", hide = true, requires = "drill_fixtures")]
    pub drill_process: Option<String>,
}

/// The arguments of every server process.
#[derive(Debug, Args)]
pub struct ProcessArgs {
    /// Configuration file (YAML)
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// A setting that overrides the file and the environment; may be repeated
    #[arg(short = 'D', value_name = "KEY=VALUE")]
    pub define: Vec<String>,
}

/// The arguments of `backup`.
#[derive(Debug, Args)]
#[command(
    after_help = "The file contains the secrets of scripts and all znodes, whatever their ACLs. Only its owner can read it."
)]
pub struct BackupArgs {
    /// The file to write, or - for standard output. An existing file is replaced once the new one is complete
    pub file: PathBuf,
    /// Copy the state of the first coordinator that responds, which may be behind. This works without a leader
    #[arg(long)]
    pub stale: bool,
    /// Which cluster
    #[command(flatten)]
    pub target: ClusterTarget,
}

/// The arguments of `recover`.
#[derive(Debug, Args)]
pub struct RecoverArgs {
    /// List what would be recovered, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// The lost cluster's id [default: the one in snapshot storage that has this cluster's name]
    #[arg(long, value_name = "ID")]
    pub cluster: Option<ClusterId>,
    /// The original of a script with secrets, which are masked in snapshot storage; may be repeated
    #[arg(long = "script", value_name = "FILE.sql")]
    pub scripts: Vec<PathBuf>,
    /// The data directory of a stopped coordinator of the lost cluster
    #[arg(long, value_name = "DIR", conflicts_with = "cluster")]
    pub from_disk: Option<PathBuf>,
    /// A file that `holdfast backup` has written
    #[arg(long, value_name = "FILE", conflicts_with_all = ["cluster", "from_disk"])]
    pub from_backup: Option<PathBuf>,
    /// Do not commit this job's newest checkpoint again: its output is visible, and was moved away since; may be repeated
    #[arg(long, value_name = "JOB_ID")]
    pub assume_committed: Vec<JobId>,
    /// Confirm that the lost cluster's coordinators never run again; needed if snapshot storage cannot fence them
    #[arg(long)]
    pub old_coordinators_gone: bool,
    /// Recover nothing, and let the new cluster serve clients; the lost cluster's objects stay in snapshot storage
    #[arg(long, conflicts_with_all = ["dry_run", "cluster", "scripts", "from_disk", "from_backup", "assume_committed", "old_coordinators_gone"])]
    pub start_empty: bool,
    /// The new cluster
    #[command(flatten)]
    pub target: ClusterTarget,
}

/// The arguments of `members`.
#[derive(Debug, Subcommand)]
pub enum MembersCommand {
    /// List the coordinators with their roles and addresses
    List(ClusterTarget),
    /// Add a coordinator that is already running with an empty data directory
    Add {
        /// Its id
        id: u64,
        /// Its RPC address, host:port
        addr: String,
        /// Its REST address, if it differs from the one that it advertises
        rest_addr: Option<String>,
        /// Which cluster
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// Replace a coordinator that lost its disk by one that is running with an empty data directory
    Replace {
        /// The id of the old and the new coordinator
        id: u64,
        /// The new one's RPC address, host:port, if it differs from the old one's
        addr: Option<String>,
        /// Its REST address, if it differs from the one that it advertises
        rest_addr: Option<String>,
        /// Which cluster
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// Remove a coordinator: its data directory can never join again
    Remove {
        /// Its id
        id: u64,
        /// Which cluster
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// Transfer leadership to another coordinator
    Transfer {
        /// The new leader's id
        id: u64,
        /// Which cluster
        #[command(flatten)]
        target: ClusterTarget,
    },
}

/// The arguments of `features`.
#[derive(Debug, Subcommand)]
pub enum FeaturesCommand {
    /// Enable the new version's features, once every process runs it. A downgrade is not possible afterwards
    Enable(ClusterTarget),
}

/// The arguments of `config`.
#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Print docs/reference/configuration.md: every key with its type, default and meaning
    Docs,
    /// Validate a configuration file, and print the settings from it, the environment and -D
    Check(ConfigCheckArgs),
}

/// The arguments of `config check`.
#[derive(Debug, Args)]
pub struct ConfigCheckArgs {
    /// The configuration
    #[command(flatten)]
    pub coordinator: CoordinatorArgs,
    /// Also write, read, list and delete a test object in these locations, by default in execution.checkpointing.dir
    #[arg(long, value_name = "LOCATION", num_args = 0..)]
    pub try_storage: Option<Vec<String>>,
}
