//! The command line: names, flags and help. Does nothing.

use crate::commands::lifecycle::args::{
    ApplyArgs, CancelArgs, CheckpointArgs, RescaleArgs, RestoreFlags, SavepointArgs, SettingFlags, StopArgs,
    UpdateArgs,
};
use clap::{Args, Parser, Subcommand, ValueEnum};
use holdfast_common::config::{ConfigValue, MemorySize};
use std::path::PathBuf;

/// Where `up` keeps a cluster if nobody says otherwise.
pub const DEFAULT_DIR: &str = "./holdfast-data";

/// A stream-processing cluster in one binary: no ZooKeeper, nothing beside it.
#[derive(Debug, Parser)]
#[command(name = "holdfast", version, max_term_width = 100, after_help = crate::exit::CODES)]
pub struct Cli {
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// All commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Start a cluster on this machine: coordinators and workers as processes of this binary
    Up(UpArgs),
    /// Stop the cluster of a directory: workers, then followers, then the leader
    Down(DirArgs),
    /// Write example scripts and their data, a year of flights, into DIR/examples
    Example {
        /// Where to write; it is made if it is missing
        #[arg(default_value = ".")]
        dir: PathBuf,
    },
    /// Make certificates and tokens for a cluster, or renew the certificates
    Certificates(CertificatesArgs),
    /// Run one coordinator
    Coordinator(ProcessArgs),
    /// Run one worker
    Worker(ProcessArgs),
    /// Submit a script's jobs and follow them until they end
    Run(RunArgs),
    /// Type SQL statements at a prompt, or run those of a file or of standard input
    Sql(SqlArgs),
    /// List jobs
    Jobs(Target),
    /// Show a job
    Job(ShowJobArgs),
    /// Cancel a job
    Cancel(CancelArgs),
    /// Replace a running job's script and settings, and keep its state
    Update(UpdateArgs),
    /// Create the jobs of scripts, update them, or leave them alone, by their 'pipeline.name'
    Apply(ApplyArgs),
    /// Change a running job's parallelism
    Rescale(RescaleArgs),
    /// Take a savepoint of a job, or delete one
    Savepoint(SavepointArgs),
    /// Stop a job with a savepoint
    Stop(StopArgs),
    /// Take a checkpoint of a job now
    Checkpoint(CheckpointArgs),
    /// Show a job's checkpoints, check their objects, or go back past damaged ones
    Checkpoints(CheckpointsArgs),
    /// Show what went wrong with a job
    Exceptions(JobArgs),
    /// Show the plan of a script without running it
    Explain(ExplainArgs),
    /// Look into savepoints and retained checkpoints
    #[command(subcommand)]
    State(StateCommand),
    /// Show leader, coordinators, workers and slots
    Status(Target),
    /// Change the set of coordinators, or hand leadership over
    #[command(subcommand)]
    Members(MembersCommand),
    /// Take over the jobs of a cluster whose coordinators have lost their disks, from snapshot storage
    Recover(crate::commands::RecoverArgs),
    /// End an upgrade
    #[command(subcommand)]
    Features(FeaturesCommand),
    /// About the configuration
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Make a cluster fail, again and again, and measure what its clients and its output notice of it
    Drill(DrillArgs),
    /// Print the version
    Version,
    /// What `up --detach` leaves running
    #[command(hide = true)]
    Supervise(SuperviseArgs),
}

/// Of `state`.
#[derive(Debug, Subcommand)]
pub enum StateCommand {
    /// List the operators with their keys and bytes, and the tables with which SQL reads their rows
    Inspect(InspectArgs),
}

/// Of `state inspect`.
#[derive(Debug, Args)]
pub struct InspectArgs {
    /// The directory of a savepoint, or the external path of a checkpoint
    pub path: String,
    /// How to answer
    #[arg(long, short, value_enum, default_value = "table")]
    pub output: Output,
    /// For the `s3.*` keys.
    #[command(flatten)]
    pub settings: ProcessArgs,
}

/// How an answer is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// For people.
    Table,
    /// For programs: the REST interface's JSON.
    Json,
}

/// Which cluster, and how to answer.
#[derive(Debug, Clone, Args)]
pub struct Target {
    /// Directory of a cluster that `up` started [default: ./holdfast-data]
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// REST addresses of coordinators, separated by commas; otherwise HOLDFAST_REST
    #[arg(long, value_name = "URL[,URL…]", conflicts_with = "dir")]
    pub rest: Option<String>,
    /// How to answer
    #[arg(long, short, value_enum, default_value = "table")]
    pub output: Output,
}

/// What `drill` does to a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum DrillCase {
    /// kill -9 of the leading coordinator
    Leader,
    /// SIGTERM to the leading coordinator
    LeaderGraceful,
    /// kill -9 of a coordinator that follows
    Follower,
    /// kill -9 of a worker that has tasks
    Worker,
    /// SIGTERM to a worker that has tasks
    WorkerGraceful,
    /// A worker that has tasks falls silent (SIGSTOP), its connections stay open
    WorkerSilent,
    /// The leader is cut off from all coordinators and workers for 3 s
    PartitionLeader,
    /// The leader stands still (SIGSTOP) for 3 s
    PauseLeader,
    /// Every case of this list
    All,
    /// Snapshot storage fails for 5 s
    StorageOutage,
    /// One link is cut for 1 s: from the leader to a follower or to a worker, in turn
    Blip,
    /// The job is rescaled from 2 subtasks to 4 and back, in turn; an odd number of runs is rounded up
    Rescale,
    /// The job's script is updated with a filter that drops no row, and keeps all state
    Update,
}

/// Of `drill`.
#[derive(Debug, Clone, Args)]
pub struct DrillArgs {
    /// What is to fail
    #[arg(value_enum, default_value = "leader")]
    pub case: DrillCase,
    /// Failures of each case
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub runs: u32,
    /// Rows per second of the job that runs meanwhile
    #[arg(long, value_name = "ROWS_PER_S", default_value_t = 1000, value_parser = clap::value_parser!(u64).range(16..=1_000_000))]
    pub load: u64,
    /// Fill the job with about so much keyed state first, such as `100mb` or `1gb`. Output then counts only as results of
    /// restored keys [default: a few kilobytes]
    #[arg(long, value_name = "SIZE", value_parser = size)]
    pub state: Option<u64>,
    /// Directory of a cluster that `up` started and that nobody needs right now; partition-leader and blip need one that was
    /// started with `up --relays` [default: a cluster of its own]
    #[arg(long, value_name = "DIR")]
    pub against: Option<PathBuf>,
    /// Where to write a page with all distributions and a timeline of every failure (HTML)
    #[arg(long, value_name = "FILE")]
    pub report: Option<PathBuf>,
    /// Where to write everything that was measured (JSON)
    #[arg(long, value_name = "FILE")]
    pub details: Option<PathBuf>,
    /// Settings of its own cluster's processes (YAML)
    #[arg(long, value_name = "FILE", conflicts_with = "against")]
    pub config: Option<PathBuf>,
    /// A setting of its own cluster's processes; may be repeated
    #[arg(long, value_name = "KEY=VALUE", conflicts_with = "against")]
    pub set: Vec<String>,
    /// Directory below which its own cluster lives, for as long as the drill does [default: the system's]
    #[arg(long, value_name = "DIR", conflicts_with = "against")]
    pub scratch: Option<PathBuf>,
    /// Start its own cluster as `up --secure` does
    #[arg(long, conflicts_with = "against")]
    pub secure: bool,
    /// How to answer
    #[arg(long, short, value_enum, default_value = "table")]
    pub output: Output,
}

/// Bytes, written as in a setting.
fn size(text: &str) -> Result<u64, String> {
    let size = MemorySize::parse(text).map_err(|error| error.to_string())?;
    Ok(size.0)
}

/// A cluster's directory.
#[derive(Debug, Args)]
pub struct DirArgs {
    /// The cluster's directory
    #[arg(long, value_name = "DIR", default_value = DEFAULT_DIR)]
    pub dir: PathBuf,
}

/// Of `up`.
#[derive(Debug, Args)]
pub struct UpArgs {
    /// Number of coordinators, an odd one [default: 3, or as the directory has it]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=9))]
    pub coordinators: Option<u32>,
    /// Number of workers [default: 3, or as the directory has it]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=256))]
    pub workers: Option<u32>,
    /// Slots of each worker [default: 2, or as the settings or the directory have it]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=256))]
    pub slots: Option<u32>,
    /// Where the cluster keeps everything; one that holds a cluster is started again with its jobs
    #[arg(long, value_name = "DIR", default_value = DEFAULT_DIR)]
    pub dir: PathBuf,
    /// SQL script to submit and follow; may be repeated. When all have ended the cluster is stopped; with --detach they are
    /// only submitted, and it stays
    #[arg(long = "job", value_name = "FILE")]
    pub jobs: Vec<PathBuf>,
    /// Leave the cluster running in the background
    #[arg(long)]
    pub detach: bool,
    /// Settings for all processes (YAML)
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Do not start processes again that die
    #[arg(long)]
    pub no_restart: bool,
    /// Lead the coordinators' connections through relays, so that `drill partition-leader` and `drill blip` can cut them; the
    /// death of a process is then noticed later, since its relay still answers
    #[arg(long)]
    pub relays: bool,
    /// Use TLS on every port and tokens for REST, from DIR/conf/certificates; later starts stay secure
    #[arg(long)]
    pub secure: bool,
}

/// Of `certificates`.
#[derive(Debug, Args)]
pub struct CertificatesArgs {
    /// Where to write; authorities and tokens that are there are kept
    pub dir: PathBuf,
    /// A name or IP address by which clients reach REST, besides localhost; may be repeated [default: those of the last run]
    #[arg(long = "host", value_name = "HOST", value_delimiter = ',')]
    pub hosts: Vec<String>,
    /// How long the certificates are valid
    #[arg(long, value_name = "N", default_value_t = crate::certificates::DAYS, value_parser = clap::value_parser!(u32).range(1..=3650))]
    pub days: u32,
}

/// Of the hidden `supervise`.
#[derive(Debug, Args)]
pub struct SuperviseArgs {
    /// The cluster's directory
    #[arg(long, value_name = "DIR")]
    pub dir: PathBuf,
    /// Do not start processes again that die
    #[arg(long)]
    pub no_restart: bool,
    /// Lead the coordinators' connections through relays
    #[arg(long)]
    pub relays: bool,
}

/// Of `coordinator` and `worker`.
#[derive(Debug, Args)]
pub struct ProcessArgs {
    /// Configuration file (YAML)
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// A setting that overrides the file and the environment; may be repeated
    #[arg(short = 'D', value_name = "KEY=VALUE")]
    pub define: Vec<String>,
}

/// Of `run`.
#[derive(Debug, Args)]
pub struct RunArgs {
    /// The SQL script; - for standard input
    #[arg(value_name = "FILE.sql")]
    pub file: PathBuf,
    /// Submit only
    #[arg(long, short = 'd', alias = "detached")]
    pub detach: bool,
    /// The jobs' settings
    #[command(flatten)]
    pub settings: SettingFlags,
    /// The state to start from
    #[command(flatten)]
    pub restore: RestoreFlags,
    /// Key under which a repeated submission is recognised [default: a fresh one]
    #[arg(long, value_name = "KEY")]
    pub idempotency_key: Option<String>,
    /// Which cluster
    #[command(flatten)]
    pub target: Target,
}

/// Of `sql`.
#[derive(Debug, Args)]
pub struct SqlArgs {
    /// A script to run instead of the prompt; the jobs of its INSERTs stay running
    #[arg(long, short, value_name = "FILE.sql")]
    pub file: Option<PathBuf>,
    /// A script of definitions and settings that is read first
    #[arg(long, short, value_name = "FILE.sql")]
    pub init: Option<PathBuf>,
    /// A job setting; a SET overrides it; may be repeated
    #[arg(short = 'D', value_name = "KEY=VALUE")]
    pub define: Vec<String>,
    /// Which cluster
    #[command(flatten)]
    pub target: Target,
}

/// Of commands on one job.
#[derive(Debug, Args)]
pub struct JobArgs {
    /// The job's name, its id, or enough of the id's beginning
    #[arg(value_name = "JOB")]
    pub id: String,
    /// Which cluster
    #[command(flatten)]
    pub target: Target,
}

/// Of `checkpoints`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct CheckpointsArgs {
    /// What to do instead of showing them
    #[command(subcommand)]
    pub command: Option<CheckpointsCommand>,
    /// The job's name, its id, or enough of the id's beginning
    #[arg(value_name = "JOB", required = true)]
    pub id: Option<String>,
    /// Which cluster
    #[command(flatten)]
    pub target: Target,
}

/// Of `checkpoints`.
#[derive(Debug, Subcommand)]
pub enum CheckpointsCommand {
    /// Read all retained checkpoints, and list missing, corrupt and orphaned objects (exit code 6; 7 for orphans alone)
    Fsck {
        /// The job's name, its id, or enough of the id's beginning [default: all jobs]
        #[arg(value_name = "JOB")]
        id: Option<String>,
        /// Which cluster
        #[command(flatten)]
        target: Target,
    },
    /// Let a job that waits with damaged checkpoints go back, although its result will not be exact
    Restore {
        /// The checkpoint that `holdfast job` names, or 'nothing' to start without state
        #[arg(long, value_name = "CHECKPOINT|nothing")]
        from: String,
        /// Which job
        #[command(flatten)]
        job: JobArgs,
    },
}

/// Of `job`.
#[derive(Debug, Args)]
pub struct ShowJobArgs {
    /// Which job
    #[command(flatten)]
    pub job: JobArgs,
    /// Show its restarts, updates and rescales and the leader changes in its life, with their phases and what they have cost
    #[arg(long)]
    pub timeline: bool,
}

/// Of `explain`.
#[derive(Debug, Args)]
pub struct ExplainArgs {
    /// The SQL script; - for standard input
    #[arg(value_name = "FILE.sql")]
    pub file: PathBuf,
    /// Also show which state of this savepoint or retained checkpoint is kept, starts empty or is dropped; needs a cluster
    #[arg(long, short = 's', aliases = ["from-savepoint", "fromSavepoint"], value_name = "PATH")]
    pub from: Option<String>,
    /// Which cluster; without a running one, the plan is made here
    #[command(flatten)]
    pub target: Target,
}

/// Of `members`.
#[derive(Debug, Subcommand)]
pub enum MembersCommand {
    /// Add a coordinator that you have started already, with an empty data directory
    Add {
        /// Its number
        id: u64,
        /// Its RPC address, host:port
        addr: String,
        /// Its REST address, if others reach it by another than it has itself
        rest_addr: Option<String>,
        /// Which cluster
        #[command(flatten)]
        target: Target,
    },
    /// Put a coordinator that runs with an empty data directory in the place of the one that lost its disk
    Replace {
        /// The number of both
        id: u64,
        /// The new one's RPC address, host:port, if it is another than the old one's
        addr: Option<String>,
        /// Its REST address, if others reach it by another than it has itself
        rest_addr: Option<String>,
        /// Which cluster
        #[command(flatten)]
        target: Target,
    },
    /// Remove a coordinator: its data directory can never join again
    Remove {
        /// Its number
        id: u64,
        /// Which cluster
        #[command(flatten)]
        target: Target,
    },
    /// Hand leadership over
    Transfer {
        /// The new leader's number
        id: u64,
        /// Which cluster
        #[command(flatten)]
        target: Target,
    },
}

/// Of `features`.
#[derive(Debug, Subcommand)]
pub enum FeaturesCommand {
    /// Switch on what the new version can do, once every process runs it. There is no way back to the old one afterwards
    Enable(Target),
}

/// Of `config`.
#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Print docs/reference/configuration.md: every key with its type, default and meaning
    Docs,
    /// Check a configuration file and print what it, the environment and -D set, without defaults
    Check(ProcessArgs),
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn the_definition_is_sound() {
        Cli::command().debug_assert();
    }

    #[test]
    fn the_contracts_commands_parse() {
        for line in [
            "up",
            "up --coordinators 3 --workers 3 --slots 2 --dir d --job a.sql --job b.sql --detach --config f --no-restart --relays",
            "down --dir d",
            "coordinator --config f -D rest.port=1",
            "worker --config f",
            "run a.sql --detach --dir d",
            "run a.sql --rest http://127.0.0.1:8081,http://127.0.0.1:8082",
            "jobs --output json",
            "job abc --dir d --output json",
            "cancel abc",
            "checkpoints abc --output json",
            "checkpoints --dir d -o json abc",
            "checkpoints fsck",
            "checkpoints fsck abc --dir d --output json",
            "checkpoints restore abc --from nothing",
            "exceptions abc",
            "explain a.sql",
            "status --output json",
            "members add 4 127.0.0.1:7104",
            "members remove 4",
            "members transfer 2 --dir d",
            "config docs",
            "drill",
            "drill worker-silent --runs 3 --load 20000 --against d --report r.html --output json",
            "drill all --config f --set high-availability.raft.profile=fast",
            "version",
        ] {
            let words = std::iter::once("holdfast").chain(line.split(' '));
            Cli::try_parse_from(words).unwrap_or_else(|e| panic!("{line}: {e}"));
        }
    }
}
