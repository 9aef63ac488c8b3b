//! The command line: commands, flags and help texts.

mod blocklist;
mod cluster;
mod drill;
mod help;
mod jobs;
mod key;
mod lifecycle;
mod machine;
mod monitoring;
mod script;
mod takeover;
mod test;
#[cfg(test)]
mod tests;
mod zookeeper;

pub use blocklist::*;
pub use cluster::*;
pub use drill::*;
pub use help::definition;
pub use jobs::*;
pub use key::*;
pub use lifecycle::*;
pub use machine::*;
pub use monitoring::*;
pub use script::*;
pub use takeover::*;
pub use test::*;
pub use zookeeper::*;

use clap::{Args, Parser, Subcommand, ValueEnum};
use std::path::PathBuf;

/// The default directory of a local cluster.
pub const DEFAULT_DIR: &str = "./holdfast-data";

/// A highly available stream-processing cluster for Flink SQL, in one binary and without ZooKeeper
#[derive(Debug, Parser)]
#[command(name = "holdfast", version = crate::commands::version::VERSION_AND_COMMIT)]
#[command(max_term_width = 100, after_help = holdfast_local::exit::EXIT_CODES_HELP)]
pub struct Cli {
    /// What to do.
    #[command(subcommand)]
    pub command: CliCommand,
}

/// All commands.
#[derive(Debug, Subcommand)]
pub enum CliCommand {
    /// Start a local cluster of coordinator and worker processes
    Up(UpArgs),
    /// Stop a local cluster, or the processes of a machine's directory
    Down(DirArgs),
    /// Start a cluster on its first machine, and print how to join
    Init(InitArgs),
    /// Add this machine to a cluster, or replace a dead one
    Join(JoinArgs),
    /// Remember a cluster and its token for this user's later commands
    Connect(ConnectArgs),
    /// Create or rotate a cluster's key
    #[command(subcommand)]
    Key(KeyCommand),
    /// Write example scripts and their data, a year of flights, into DIR/examples
    Example {
        /// Target directory; created if it is missing
        #[arg(default_value = ".")]
        dir: PathBuf,
    },
    /// Generate TLS certificates and REST tokens for a cluster, or renew the certificates
    Certificates(CertificatesArgs),
    /// Run one coordinator
    Coordinator(CoordinatorArgs),
    /// Run one worker
    Worker(WorkerArgs),
    /// Run a gateway for ZooKeeper's clients, or import or export the data tree
    #[command(name = "zookeeper", subcommand)]
    ZooKeeper(ZooKeeperCommand),
    /// Submit a script's jobs and follow them until they end
    Run(RunArgs),
    /// Type SQL statements at a prompt, or run those of a file or of standard input
    Sql(SqlArgs),
    /// List jobs
    #[command(alias = "list")]
    Jobs(ListJobsArgs),
    /// Show a job
    Job(ShowJobArgs),
    /// Cancel a job
    Cancel(CancelArgs),
    /// Replace a running job's script and settings, and keep its state
    Update(UpdateArgs),
    /// Create or update the jobs of scripts, matched by their 'pipeline.name'
    Apply(ApplyArgs),
    /// Change a running job's parallelism
    Rescale(RescaleArgs),
    /// Read a CDC table's rows again while the job runs, and keep its state
    Resnapshot(ResnapshotArgs),
    /// Accept the loss that blocks a job, and resume the job
    Accept(AcceptArgs),
    /// Continue a Flink job without losing or repeating a row
    Takeover(TakeoverArgs),
    /// Take a savepoint of a job, or delete one
    Savepoint(SavepointArgs),
    /// Stop a job with a savepoint
    Stop(StopArgs),
    /// Take a checkpoint of a job now
    Checkpoint(CheckpointArgs),
    /// Show a job's checkpoints, verify their objects, or restore an older one if they are corrupt
    Checkpoints(CheckpointsArgs),
    /// Show a job's exception history
    Exceptions(JobArgs),
    /// Show the plan of a script without running it
    Explain(ExplainArgs),
    /// Run a script on input files without a cluster, and compare its sinks with expected rows
    Test(TestArgs),
    /// Inspect savepoints and retained checkpoints
    #[command(subcommand)]
    State(StateCommand),
    /// Show leader, coordinators, workers, slots and current problems
    Status(StatusArgs),
    /// Watch jobs live: rates, lag, backpressure, state and checkpoints
    Top(TopArgs),
    /// Print or follow the log of a job, a process or the whole cluster
    Logs(LogsArgs),
    /// List, add, replace or remove coordinators, or transfer leadership
    #[command(subcommand)]
    Members(MembersCommand),
    /// List blocked workers, block one so that its jobs move, or unblock it
    #[command(subcommand)]
    Blocklist(BlocklistCommand),
    /// Write a consistent copy of the jobs, the catalogs, the key-value store and ZooKeeper's tree to a file
    Backup(BackupArgs),
    /// Recover a lost cluster in a new one, from snapshot storage, a backup or a surviving disk
    Recover(RecoverArgs),
    /// Finalize an upgrade by raising the feature level
    #[command(subcommand)]
    Features(FeaturesCommand),
    /// Validate a configuration, or list all configuration keys
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Inject faults while a job runs, check its rows, and measure the failover
    Drill(DrillArgs),
    /// Print the completion script for a shell
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Write a man page for each command into DIR
    Man {
        /// Target directory; created if it is missing
        dir: PathBuf,
    },
    /// Print the version, the commit, the feature level and the features
    Version,
    /// The background supervisor of `up --detach`
    #[command(hide = true)]
    Supervise(SuperviseArgs),
    /// The storage check of `init` and `join`
    #[command(hide = true)]
    ProbeStorage(ProbeStorageArgs),
}

/// The output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    /// Text and tables
    Table,
    /// JSON, as in the REST API
    Json,
}

/// The cluster to connect to, and the output format.
#[derive(Debug, Clone, Args)]
pub struct ClusterTarget {
    /// Directory of a cluster that `up`, `init` or `join` started [default: ./holdfast-data, else the cluster of `connect`,
    /// else that of /etc/holdfast]
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// REST addresses of coordinators, separated by commas [default: HOLDFAST_REST, if it is set]
    #[arg(long, value_name = "URL[,URL…]", conflicts_with = "dir")]
    pub rest: Option<String>,
    /// Output format
    #[arg(long, short, value_enum, default_value = "table")]
    pub output: OutputFormat,
}
