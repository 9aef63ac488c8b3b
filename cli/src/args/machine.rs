//! The arguments of the commands that make a machine part of a cluster, or a client of one.

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use std::path::PathBuf;

/// What `init` and `join` have in common.
#[derive(Debug, Args)]
pub struct MachineArgs {
    /// Number of voting coordinators that the cluster grows to [default: 3, or that of the cluster]
    #[arg(long, value_name = "N", value_parser = PossibleValuesParser::new(["1", "3", "5"]).try_map(|n| n.parse::<u32>()))]
    pub coordinators: Option<u32>,
    /// The IP address or name by which the other machines reach this one [default: from the routing table]
    #[arg(long, value_name = "HOST")]
    pub address: Option<String>,
    /// Keep everything in this directory, and run the processes without systemd [default: the package's services for root,
    /// otherwise ./holdfast-data]
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Settings to copy into this machine's configuration file (YAML)
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// A setting to copy into this machine's configuration file; may be repeated
    #[arg(short = 'D', value_name = "KEY=VALUE")]
    pub define: Vec<String>,
}

/// The arguments of `init`.
#[derive(Debug, Args)]
pub struct InitArgs {
    /// Snapshot storage that every machine reaches: s3://, hdfs://, abfss://, gs://, or a shared directory [default:
    /// execution.checkpointing.dir of the settings]
    #[arg(long, value_name = "URL")]
    pub storage: Option<String>,
    #[command(flatten)]
    pub machine: MachineArgs,
}

/// The arguments of `join`.
#[derive(Debug, Args)]
pub struct JoinArgs {
    /// Coordinators of the cluster, with their REST port unless it is 8081; one is enough
    #[arg(value_name = "HOST[:PORT][,…]")]
    pub hosts: String,
    /// A copy of the cluster's join.token, or of worker.token for a machine that runs only a worker
    #[arg(long, value_name = "FILE")]
    pub token_file: PathBuf,
    /// Replace a dead machine, named by its address or its coordinator's id
    #[arg(long, value_name = "NAME")]
    pub replace: Option<String>,
    #[command(flatten)]
    pub machine: MachineArgs,
}

/// The arguments of `connect`.
#[derive(Debug, Args)]
pub struct ConnectArgs {
    /// Coordinators of the cluster, with their REST port unless it is 8081; one is enough
    #[arg(value_name = "HOST[:PORT][,…]")]
    pub hosts: String,
    /// A copy of the cluster's admin.token or read-only.token
    #[arg(long, value_name = "FILE")]
    pub token_file: PathBuf,
}

/// The arguments of the hidden `probe-storage`.
#[derive(Debug, Args)]
pub struct ProbeStorageArgs {
    /// Become this user first
    #[arg(long, value_name = "USER")]
    pub user: Option<String>,
}
